//! The client of an OpenID provider: the authorization code flow (OpenID Connect Core 1.0 section 3.1) with PKCE (RFC
//! 7636). It keeps nothing of a login, so any peer can finish one that another has begun.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use hyper::Request;
use hyper::http::request::Builder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::account::ProviderAccount;
use super::cached_document::CachedDocument;
use super::credential::new_token;
use super::identity::{Claims, Identity};
use super::settings::{ALGORITHMS, OidcSettings, parse_safe_url};
use super::token::{KeySet, read_header, request_json};
use crate::http_client::percent_encode;
use crate::model::sanitize_line;
use crate::sys;
use crate::tls::NodeTlsCell;

/// Maximum number of logins for which a peer waits for one provider.
const LOGINS_MAX: usize = 64;
/// Time for which a login that has failed because of the provider counts as its failure, unless another one succeeds.
const FAILURE_LASTS: Duration = Duration::from_secs(600);

/// The random secret of one login. The state, the nonce and the PKCE challenge are derived from it.
#[derive(Debug, Deserialize, Serialize)]
pub struct CodeVerifier(String);

impl CodeVerifier {
    /// Creates a secret; `None` if the system has no random numbers.
    pub fn generate() -> Option<Self> {
        new_token().ok().map(|(token, _)| Self(token.to_string()))
    }

    /// Returns the value by which the answer of the provider names this login.
    pub fn state(&self) -> String {
        self.derive("state ")
    }

    fn derive(&self, label: &str) -> String {
        URL_SAFE_NO_PAD.encode(digest(&SHA256, format!("{label}{}", self.0).as_bytes()))
    }
}

/// The discovery document of a provider.
#[derive(Deserialize)]
struct ProviderMetadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    end_session_endpoint: Option<String>,
    scopes_supported: Option<Vec<String>>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct TokenResponse {
    id_token: String,
    access_token: String,
}

/// An OpenID provider.
pub struct OidcProvider {
    settings: OidcSettings,
    metadata: CachedDocument<ProviderMetadata>,
    logins: Semaphore,
    /// True if a browser was sent to the provider since the last refresh.
    has_visitors: AtomicBool,
    /// The error of the last exchange of a code, if no visitor can have caused it, and its time.
    exchange_failure: ArcSwapOption<(Arc<String>, Instant)>,
    tls: NodeTlsCell,
}

impl OidcProvider {
    pub(super) fn new(settings: &OidcSettings, tls: &NodeTlsCell) -> Self {
        Self {
            settings: settings.clone(),
            metadata: CachedDocument::new(&format!("oidc {}", settings.name)),
            logins: Semaphore::new(LOGINS_MAX),
            has_visitors: AtomicBool::new(false),
            exchange_failure: ArcSwapOption::empty(),
            tls: tls.clone(),
        }
    }

    /// Returns a secret text that changes with the provider and the client. Cookies are signed together with it.
    pub fn binding(&self) -> String {
        let OidcSettings {
            issuer,
            client_id,
            secret,
            ..
        } = &self.settings;
        format!("{issuer}\n{client_id}\n{}", *secret.0)
    }

    /// Returns the URL at which a browser logs in; `None`: the provider has never responded.
    pub async fn login_url(&self, redirect_uri: &str, verifier: &CodeVerifier) -> Option<String> {
        self.has_visitors.store(true, Relaxed);
        let metadata = self.metadata().await?;

        let has_groups = metadata
            .scopes_supported
            .iter()
            .flatten()
            .any(|scope| scope == "groups");
        let scopes = match &self.settings.scopes {
            Some(scopes) => scopes.join(" "),
            None if has_groups => "profile email groups".to_owned(),
            None => "profile email".to_owned(),
        };

        let parameters = [
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", redirect_uri),
            ("scope", &format!("openid {scopes}")),
            ("state", &verifier.state()),
            ("nonce", &verifier.derive("nonce ")),
            // Without a label, this is the plain SHA-256 of the verifier, as PKCE requires (RFC 7636 section 4.2).
            ("code_challenge", &verifier.derive("")),
            ("code_challenge_method", "S256"),
        ];
        with_query(&metadata.authorization_endpoint, &parameters)
    }

    /// Returns the URL at which a browser logs out of the provider, if there is one.
    pub async fn logout_url(&self) -> Option<String> {
        with_query(
            self.metadata().await?.end_session_endpoint.as_ref()?,
            &[("client_id", &self.settings.client_id)],
        )
    }

    /// Exchanges the code of a login for the identity of its user, with the account unless the name is its subject.
    /// `issuer`: the provider that the answer names (RFC 9207). The error is for the log.
    pub async fn finish_login(
        &self,
        code: &str,
        issuer: Option<&str>,
        redirect_uri: &str,
        verifier: &CodeVerifier,
    ) -> Result<(Identity, Option<ProviderAccount>), String> {
        let _permit = self
            .logins
            .try_acquire()
            .map_err(|_| "too many logins wait for the provider")?;
        let metadata = self.metadata().await.ok_or("its configuration cannot be read")?;
        if issuer.is_some_and(|issuer| issuer != metadata.issuer) {
            return Err("the answer is from another provider".to_owned());
        }

        let (head, body) = self.token_request(&metadata, code, redirect_uri, verifier);
        let exchanged = self.exchange_code(&metadata, head, body).await;
        // Remember failures of the provider. A rejected code does not count, because any visitor can send a wrong code.
        match &exchanged {
            Err(error) if is_code_rejected(error) => {}
            Err(error) => {
                let failure = (Arc::new(error.clone()), sys::now());
                self.exchange_failure.store(Some(Arc::new(failure)));
            }
            Ok(_) => self.exchange_failure.store(None),
        }
        let (tokens, keys) = exchanged?;

        let mut claims = self.verify_id_token(tokens.id_token.as_bytes(), &keys, &metadata.issuer, verifier)?;
        if let Some(endpoint) = &metadata.userinfo_endpoint
            && self.needs_userinfo(&claims)
        {
            claims = self.add_userinfo(claims, endpoint, &tokens.access_token).await?;
        }

        let user = claims.to_identity(&self.settings.shared);
        let account = (&*self.settings.shared.user_claim != "sub").then(|| ProviderAccount {
            issuer: metadata.issuer.clone(),
            client_id: self.settings.client_id.to_string(),
            subject: claims.values("sub").concat(),
            name: ProviderAccount::normalize_name(&user.name),
        });
        Ok((user, account))
    }

    /// Returns the claims of an ID token, if it is valid and belongs to the login with this secret.
    fn verify_id_token(
        &self,
        token: &[u8],
        keys: &KeySet,
        issuer: &str,
        verifier: &CodeVerifier,
    ) -> Result<Claims, String> {
        let client_id = &self.settings.client_id;
        let algorithms: Vec<_> = ALGORITHMS.iter().map(|(_, algorithm)| *algorithm).collect();
        let claims = read_header(token, &algorithms)
            .and_then(|header| keys.verify(token, &header, issuer, "aud", client_id))
            .map_err(|error| format!("ID token: {error}"))?;

        let is_for_others = claims.values("azp").iter().any(|party| **party != **client_id);
        if claims.values("nonce") != [verifier.derive("nonce ")] || is_for_others || claims.values("sub").is_empty() {
            return Err("the ID token is not for this login".to_owned());
        }
        Ok(claims)
    }

    /// Returns whether the claims of an ID token lack something that describes the user.
    fn needs_userinfo(&self, claims: &Claims) -> bool {
        let shared = &self.settings.shared;
        let wanted: [&str; 3] = [&shared.user_claim, "email", &shared.groups_claim];
        let lacks_some = wanted.iter().any(|name| claims.values(name).is_empty());
        // Okta says only there whether an address is verified.
        lacks_some || claims.is_email_verified().is_none()
    }

    /// Adds the claims of the userinfo endpoint to those of an ID token, which take precedence.
    async fn add_userinfo(&self, mut claims: Claims, endpoint: &str, access_token: &str) -> Result<Claims, String> {
        let head = Request::builder().header("authorization", format!("Bearer {access_token}"));
        let response = self
            .request::<Claims>("userinfo endpoint", endpoint, head, Bytes::new())
            .await;
        let mut userinfo = match response {
            Ok(userinfo) => userinfo,
            // The login can go on without userinfo only if the ID token names the user.
            Err(error) if claims.values(&self.settings.shared.user_claim).is_empty() => return Err(error),
            Err(error) => {
                tracing::warn!(oidc = %self.settings.name, error, "A login has only the claims of its ID token");
                return Ok(claims);
            }
        };
        if userinfo.values("sub") != claims.values("sub") {
            return Err("the userinfo endpoint describes another user".to_owned());
        }

        // The email address of the ID token wins. A verification counts only beside the address that it is about.
        match (claims.0.get("email"), userinfo.0.get("email")) {
            (Some(email), other) if other != Some(email) => userinfo.remove_email_verification(),
            (None, Some(_)) if userinfo.is_email_verified().is_some() => claims.remove_email_verification(),
            _ => {}
        }
        userinfo.0.extend(claims.0);
        Ok(userinfo)
    }

    /// Returns the tokens for a code, and the keys of the provider. Logins are rare, and with new keys for each, their
    /// rotation needs no rule.
    async fn exchange_code(
        &self,
        metadata: &ProviderMetadata,
        head: Builder,
        body: Bytes,
    ) -> Result<(TokenResponse, KeySet), String> {
        let tokens = self
            .request("token endpoint", &metadata.token_endpoint, head, body)
            .await?;
        let keys_url = parse_safe_url(&metadata.jwks_uri).map_err(|error| format!("jwks_uri: {}", error.why))?;
        let keys = KeySet::read(&keys_url, &self.tls, &self.settings.shared).await;
        Ok((tokens, keys.map_err(|why| format!("jwks_uri: {why}"))?))
    }

    fn token_request(
        &self,
        metadata: &ProviderMetadata,
        code: &str,
        redirect_uri: &str,
        verifier: &CodeVerifier,
    ) -> (Builder, Bytes) {
        let id = &*self.settings.client_id;
        let secret = self.settings.secret.0.as_str();
        let mut head = Request::builder()
            .method("POST")
            .header("content-type", "application/x-www-form-urlencoded");
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_uri),
            ("code_verifier", verifier.0.as_str()),
        ];

        let methods = metadata.token_endpoint_auth_methods_supported.as_ref();
        if methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic")) {
            let login = STANDARD.encode(format!("{}:{}", percent_encode(id), percent_encode(secret)));
            head = head.header("authorization", format!("Basic {login}"));
        } else {
            form.extend([("client_id", id), ("client_secret", secret)]);
        }
        (head, encode_form(&form).into())
    }

    async fn request<T: DeserializeOwned>(
        &self,
        what: &str,
        url: &str,
        head: Builder,
        body: Bytes,
    ) -> Result<T, String> {
        let url = parse_safe_url(url).map_err(|error| format!("{what}: {}", error.why))?;
        request_json(&url, &self.tls, head, body, &self.settings.shared)
            .await
            .map_err(|why| format!("{what}: {why}"))
    }

    /// Reads the discovery document, at most once a minute if there is one, to find out whether the provider responds.
    pub async fn refresh(&self) {
        // A browser that is sent to a dead provider never returns, so only a read shows the outage, and its end.
        if self.has_visitors.swap(false, Relaxed) || self.metadata.failure().is_some() {
            self.metadata.end_pause().await;
        }

        self.metadata
            .get(|_| false, || read_metadata(self.settings.clone(), self.tls.clone()))
            .await;
    }

    /// Returns the reason why the last read of the discovery document has failed, or the last login.
    pub fn failure(&self) -> Option<Arc<String>> {
        let of_login = self
            .exchange_failure
            .load_full()
            .filter(|failure| sys::now() < failure.1 + FAILURE_LASTS);
        self.metadata
            .failure()
            .or(of_login.map(|failure| Arc::clone(&failure.0)))
    }

    async fn metadata(&self) -> Option<Arc<ProviderMetadata>> {
        self.metadata
            .get(|_| true, || read_metadata(self.settings.clone(), self.tls.clone()))
            .await
    }
}

/// Returns true if an error may only say that the code of a visitor is not valid (RFC 6749 section 5.2).
fn is_code_rejected(error: &str) -> bool {
    let is_client_rejected = ["invalid_client", "unauthorized_client"]
        .iter()
        .any(|code| error.ends_with(code));
    error.starts_with("token endpoint: the server responded with 4") && !is_client_rejected
}

async fn read_metadata(settings: OidcSettings, tls: NodeTlsCell) -> Result<ProviderMetadata, String> {
    let issuer = settings.issuer.trim_end_matches('/');
    let url = parse_safe_url(&format!("{issuer}/.well-known/openid-configuration")).map_err(|error| error.why)?;
    let metadata: ProviderMetadata =
        request_json(&url, &tls, Request::builder(), Bytes::new(), &settings.shared).await?;
    if metadata.issuer.trim_end_matches('/') != issuer {
        return Err(format!(
            "it has the issuer {}; write that as `issuer`",
            sanitize_line(&metadata.issuer)
        ));
    }
    parse_safe_url(&metadata.authorization_endpoint)
        .map_err(|error| format!("authorization_endpoint: {}", error.why))?;
    Ok(metadata)
}

fn encode_form(parameters: &[(&str, &str)]) -> String {
    let pairs: Vec<String> = parameters
        .iter()
        .map(|(name, value)| format!("{name}={}", percent_encode(value)))
        .collect();
    pairs.join("&")
}

/// Appends parameters to the URL of an endpoint; `None` if no browser may be sent there.
fn with_query(url: &str, parameters: &[(&str, &str)]) -> Option<String> {
    parse_safe_url(url).ok()?;
    let separator = if url.contains('?') { '&' } else { '?' };
    Some(format!("{url}{separator}{}", encode_form(parameters)))
}

impl fmt::Debug for OidcProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}
