//! Revokes a certificate with its own key (RFC 8555 section 7.6).
//!
//! `instant_acme` can sign this request only with an account, and the account that ordered the certificate is closed.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use evenkeel_core::http_client::BoxError;
use evenkeel_core::tls::{read_certificates, read_private_keys};
use hyper::header::CONTENT_TYPE;
use hyper::{Request, Response};
use instant_acme::{Error, Problem, RevocationReason, RevocationRequest};
use serde::{Deserialize, Serialize};

use super::authority::AuthorityClient;
use super::failure::OrderError;

/// An authority may reject any nonce, and expects another attempt then (RFC 8555 section 6.5).
const ATTEMPTS_MAX: usize = 3;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AcmeDirectory {
    new_nonce: String,
    revoke_cert: String,
}

/// A JSON Web Signature (RFC 7515 section 7.2.2).
#[derive(Serialize)]
struct SignedRequest {
    protected: String,
    payload: String,
    signature: String,
}

#[derive(Serialize)]
struct ProtectedHeader<'h> {
    alg: &'static str,
    jwk: PublicKey,
    nonce: &'h str,
    url: &'h str,
}

/// A JSON Web Key on an elliptic curve (RFC 7518 section 6.2.1).
#[derive(Serialize)]
struct PublicKey {
    kty: &'static str,
    crv: &'static str,
    x: String,
    y: String,
}

/// Revokes an ordered certificate because its key is compromised. `pem` has the chain and the key.
pub(super) async fn revoke(client: &AuthorityClient, directory: &str, pem: &str) -> Result<(), OrderError> {
    let mut attempts = 1;
    loop {
        let response = send_revocation(client, directory, pem).await.map_err(Error::Other)?;
        if response.status().is_success() {
            return Ok(());
        }

        let problem: Problem = serde_json::from_slice(response.body()).map_err(Error::from)?;
        let error = OrderError::Authority(problem.into());
        match error.acme_type() {
            Some("alreadyRevoked") => return Ok(()),
            Some("badNonce") if attempts < ATTEMPTS_MAX => attempts += 1,
            _ => return Err(error),
        }
    }
}

async fn send_revocation(client: &AuthorityClient, directory: &str, pem: &str) -> Result<Response<Bytes>, BoxError> {
    let response = client.send(Request::get(directory).body(Bytes::new())?).await?;
    let urls: AcmeDirectory = serde_json::from_slice(response.body())?;

    let response = client.send(Request::head(&urls.new_nonce).body(Bytes::new())?).await?;
    let nonce = response
        .headers()
        .get("replay-nonce")
        .ok_or("it sent no nonce")?
        .to_str()?;

    let body = serde_json::to_vec(&sign_revocation(pem, nonce, &urls.revoke_cert)?)?;
    let request = Request::post(&urls.revoke_cert)
        .header(CONTENT_TYPE, "application/jose+json")
        .body(body.into())?;
    client.send(request).await
}

fn sign_revocation(pem: &str, nonce: &str, url: &str) -> Result<SignedRequest, BoxError> {
    let chain = read_certificates(pem.as_bytes())?;
    let keys = read_private_keys(pem.as_bytes())?;
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, keys[0].secret_der())?;

    // The public key is the byte 4, followed by both coordinates.
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let jwk = PublicKey {
        kty: "EC",
        crv: "P-256",
        x: URL_SAFE_NO_PAD.encode(x),
        y: URL_SAFE_NO_PAD.encode(y),
    };
    let header = ProtectedHeader {
        alg: "ES256",
        jwk,
        nonce,
        url,
    };
    let request = RevocationRequest {
        certificate: &chain[0],
        reason: Some(RevocationReason::KeyCompromise),
    };

    let protected = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&header)?);
    let payload = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&request)?);
    let signature = key.sign(&SystemRandom::new(), format!("{protected}.{payload}").as_bytes())?;
    Ok(SignedRequest {
        protected,
        payload,
        signature: URL_SAFE_NO_PAD.encode(signature),
    })
}
