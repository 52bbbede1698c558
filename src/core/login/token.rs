//! Verifies JSON Web Tokens (RFC 7519) with the key set of their issuer (RFC 7517).

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use hyper::Request;
use hyper::http::request::Builder;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::cached_document::CachedDocument;
use super::identity::{Claims, Identity};
use super::settings::{JwtSettings, SharedProviderKeys};
use crate::http_client::{SecretUrl, request_url};
use crate::model::sanitize_line;
use crate::tls::NodeTlsCell;

/// Maximum size of a token from a client. An ID token comes from the provider, and may fill its response.
const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of a response of a provider.
const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of keys with which a token is tried, if it names none.
const CANDIDATES_MAX: usize = 8;
/// Time by which the clocks of the issuer and the peer may differ, in seconds.
const LEEWAY_S: u64 = 30;

/// The reason why a token is not accepted.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TokenError {
    /// The token is not valid, for this reason.
    #[error("{0}")]
    Invalid(&'static str),
    /// The token cannot be verified.
    #[error("the keys of the issuer cannot be read")]
    NoKeys,
}

/// The public keys of an issuer, each with its description in the key set.
pub(super) struct KeySet(Vec<(Value, DecodingKey)>);

impl KeySet {
    /// Reads the key set at a URL. Keys that are not for signatures, or of an unknown type, are ignored.
    pub(super) async fn read(url: &SecretUrl, tls: &NodeTlsCell, shared: &SharedProviderKeys) -> Result<Self, String> {
        let document: Value = request_json(url, tls, Request::builder(), Bytes::new(), shared).await?;
        let signing = document["keys"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|key| key["use"] != "enc");
        let parse = |key: &Value| DecodingKey::from_jwk(&serde_json::from_value::<Jwk>(key.clone()).ok()?).ok();
        let keys: Vec<_> = signing.filter_map(|key| Some((key.clone(), parse(key)?))).collect();
        if keys.is_empty() {
            Err("it has no key for signatures".to_owned())
        } else {
            Ok(Self(keys))
        }
    }

    /// Returns the keys that may have signed a token with this header.
    fn candidates<'a>(&'a self, header: &'a Header) -> impl Iterator<Item = &'a DecodingKey> {
        let fits = |(about, key): &&(Value, DecodingKey)| {
            header.kid.as_ref().is_none_or(|id| about["kid"] == **id)
                && key.family() == header.alg.family()
                && about.get("alg").is_none_or(|algorithm| *algorithm == json!(header.alg))
        };
        self.0.iter().filter(fits).map(|(_, key)| key).take(CANDIDATES_MAX)
    }

    /// Returns the claims of a token with this header, if its signature, time, issuer and audience are right.
    pub(super) fn verify(
        &self,
        token: &[u8],
        header: &Header,
        issuer: &str,
        audience_claim: &str,
        audience: &str,
    ) -> Result<Claims, TokenError> {
        let mut rules = Validation::new(header.alg);
        rules.leeway = LEEWAY_S;
        rules.validate_nbf = true;
        // The audience may be in another claim than `aud`, so it is checked below.
        rules.validate_aud = false;
        rules.set_required_spec_claims(&["exp", "iss"]);
        rules.set_issuer(&[issuer]);
        let claims = self.decode(token, header, &rules).map_err(TokenError::Invalid)?;

        let audiences = claims.values(audience_claim);
        if audiences.is_empty() {
            return Err(TokenError::Invalid(
                "the token has no audience in the claim `audience_claim`",
            ));
        }
        if !audiences.iter().any(|named| named == audience) {
            return Err(TokenError::Invalid("the token has another audience"));
        }
        Ok(claims)
    }

    /// Decodes a token with the first key that fits its signature. The error is the reason why it is not valid.
    fn decode(&self, token: &[u8], header: &Header, rules: &Validation) -> Result<Claims, &'static str> {
        let mut reason = "the key of the token is unknown";
        for key in self.candidates(header) {
            let error = match jsonwebtoken::decode::<Claims>(token, key, rules) {
                Ok(decoded) => return Ok(decoded.claims),
                Err(error) => error,
            };

            match error.into_kind() {
                // Another key may fit.
                ErrorKind::InvalidSignature => reason = "the signature of the token is wrong",
                ErrorKind::ExpiredSignature => return Err("the token has expired"),
                ErrorKind::ImmatureSignature => return Err("the token is not valid yet"),
                ErrorKind::InvalidIssuer => return Err("the token has another issuer"),
                ErrorKind::MissingRequiredClaim(_) => {
                    return Err("the token needs an issuer, an audience and an expiry");
                }
                _ => return Err("the token is malformed"),
            }
        }
        Err(reason)
    }
}

/// Returns the header of a token, if it names one of these algorithms.
pub(super) fn read_header(token: &[u8], algorithms: &[Algorithm]) -> Result<Header, TokenError> {
    let header = jsonwebtoken::decode_header(token).ok();
    // `crit` lists extensions that have to be understood (RFC 7515 section 4.1.11).
    match header.filter(|header| header.crit.is_none()) {
        Some(header) if algorithms.contains(&header.alg) => Ok(header),
        Some(_) => Err(TokenError::Invalid("the algorithm of the token is not allowed")),
        None => Err(TokenError::Invalid("the token is malformed")),
    }
}

/// Sends a request to a provider, and returns the JSON in its response.
pub(super) async fn request_json<T: DeserializeOwned>(
    url: &SecretUrl,
    tls: &NodeTlsCell,
    head: Builder,
    body: Bytes,
    shared: &SharedProviderKeys,
) -> Result<T, String> {
    let head = head.header("accept", "application/json");
    let tls = tls.load();
    let time_max = shared.timeout;
    let request = request_url(url, (&*tls, shared.tls.as_ref()), head, body, DOCUMENT_BYTES_MAX);
    let response = timeout(time_max, request).await;
    let (status, body) = response.map_err(|_| format!("no response within {time_max:?}"))??;

    if status != 200 {
        let error = serde_json::from_slice::<Value>(&body).unwrap_or_default();
        let code = error["error"]
            .as_str()
            .map(|code| format!(": {}", sanitize_line(code)))
            .unwrap_or_default();
        return Err(format!("the server responded with {status}{code}"));
    }

    // The error of the parser could quote a token.
    serde_json::from_slice(&body).map_err(|_| "the response is not the expected JSON".to_owned())
}

/// An issuer of tokens, with its keys.
pub struct TokenIssuer {
    settings: JwtSettings,
    keys: CachedDocument<KeySet>,
    tls: NodeTlsCell,
}

impl TokenIssuer {
    pub(super) fn new(settings: &JwtSettings, tls: &NodeTlsCell) -> Self {
        Self {
            settings: settings.clone(),
            keys: CachedDocument::new(&format!("jwt {}", settings.name)),
            tls: tls.clone(),
        }
    }

    /// Returns true if a token says that it is from this issuer, which is not verified.
    pub(super) fn is_named_in(&self, token: &[u8]) -> bool {
        let claims = jsonwebtoken::dangerous::insecure_decode_claims::<Claims>(token);
        claims.is_ok_and(|claims| claims.values("iss") == [&*self.settings.issuer])
    }

    /// Returns the user of a valid token.
    pub async fn identify(&self, token: &[u8]) -> Result<Identity, TokenError> {
        Ok(self.verify(token).await?.to_identity(&self.settings.shared))
    }

    /// Returns the claims of a valid token.
    pub(super) async fn verify(&self, token: &[u8]) -> Result<Claims, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::Invalid("the token is larger than 16 KiB"));
        }

        let header = read_header(token, &self.settings.algorithms)?;
        let keys = self.keys(|keys| keys.candidates(&header).next().is_some()).await;
        let JwtSettings {
            issuer,
            audience_claim,
            audience,
            ..
        } = &self.settings;
        keys.ok_or(TokenError::NoKeys)?
            .verify(token, &header, issuer, audience_claim, audience)
    }

    /// Reads the keys if they are missing or old, or their last read has failed.
    pub async fn refresh(&self) {
        self.keys(|_| self.failure().is_none()).await;
    }

    /// Returns true if tokens can be verified, perhaps with the keys of an earlier read.
    pub fn has_keys(&self) -> bool {
        self.keys.has_document()
    }

    /// Returns the reason why the last read of the keys has failed.
    pub fn failure(&self) -> Option<Arc<String>> {
        self.keys.failure()
    }

    async fn keys(&self, is_enough: impl Fn(&KeySet) -> bool) -> Option<Arc<KeySet>> {
        let read = || {
            let JwtSettings { keys_url, shared, .. } = self.settings.clone();
            let tls = self.tls.clone();
            async move {
                KeySet::read(&keys_url, &tls, &shared)
                    .await
                    .map_err(|why| format!("keys_url: {why}"))
            }
        };
        self.keys.get(is_enough, read).await
    }
}

impl fmt::Debug for TokenIssuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}
