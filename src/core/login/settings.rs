//! `[[oidc]]` and `[[jwt]]`: the servers that say who a user is.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::Algorithm;
use zeroize::Zeroizing;

use crate::http_client::SecretUrl;
use crate::model::bounds::PROVIDERS_MAX;
use crate::model::{Host, ProviderName, TlsName};
use crate::settings::{
    Bool, Choice, FILE, OneOrMore, SettingType, Text, ValueError, check_printable, duration, inline, list, parse_text,
    quote, section,
};
use crate::sys::NamedFile;

/// The algorithms with public keys. With the others, anybody who knows the key set could sign.
pub(super) const ALGORITHMS: &[(&str, Algorithm)] = &[
    ("RS256", Algorithm::RS256),
    ("RS384", Algorithm::RS384),
    ("RS512", Algorithm::RS512),
    ("PS256", Algorithm::PS256),
    ("PS384", Algorithm::PS384),
    ("PS512", Algorithm::PS512),
    ("ES256", Algorithm::ES256),
    ("ES384", Algorithm::ES384),
    ("EdDSA", Algorithm::EdDSA),
];

const WORD: Text<Arc<str>> = Text::new("a text", |text| Ok(check_printable(text, 1, 1_024)?.into()), quote);
const URL_ALLOWED: &str = "a URL with https://; on loopback also with http://";
const ISSUER: Text<Arc<str>> = Text::new(URL_ALLOWED, |text| parse_safe_url(text).map(|_| text.into()), quote);
const KEYS_URL: Text<SecretUrl> = Text::new(URL_ALLOWED, parse_safe_url, quote);

/// Parses a URL whose responses nobody on the network can change.
pub(super) fn parse_safe_url(text: &str) -> Result<SecretUrl, ValueError> {
    let url: SecretUrl = parse_text(text)?;
    let is_loopback = match &url.address.host {
        Host::Ip(ip) => ip.is_loopback(),
        Host::Name(name) => &**name == "localhost",
    };
    if url.address.tls || is_loopback {
        Ok(url)
    } else {
        Err(ValueError::new("it does not begin with https://"))
    }
}

section! {
    /// The OpenID providers and the issuers of tokens of a peer.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct ProviderSettings {
        /// An OpenID provider, for `login.oidc` of routes. Give every peer with listeners the same section. See
        /// docs/manual/login.md.
        oidc: Vec<OidcSettings> = list(OidcSettings::read).at_most(PROVIDERS_MAX),
        /// An issuer of JSON Web Tokens, for `login.jwt` and `when.claim` of routes. Give every peer with listeners the
        /// same section.
        jwt: Vec<JwtSettings> = list(JwtSettings::read).at_most(PROVIDERS_MAX),
    }
}

section! {
    /// An OpenID provider, and the client as which the peer is registered there.
    #[derive(Clone, Debug, PartialEq)]
    pub struct OidcSettings {
        /// Name by which routes refer to the provider.
        name: ProviderName = ProviderName::SETTING.required("company").unique(),
        /// Issuer URL of the provider, below which `/.well-known/openid-configuration` is.
        issuer: Arc<str> = ISSUER.required("https://id.example.com"),
        /// Client ID. Register `https://<host>/.evenkeel/callback` as its redirect URI, for each host.
        client_id: Arc<str> = WORD.required("evenkeel"),
        /// File with the client secret. Another secret ends all sessions.
        secret_file: PathBuf = FILE.required("/etc/evenkeel/oidc.secret"),
        /// The content of `secret_file`.
        secret: ClientSecret = inline(|s| {
            let parse = |text: &str| Ok(ClientSecret(check_printable(text, 1, 4_096)?.to_owned().into()));
            NamedFile::new("secret_file", secret_file.as_ref()?).parse_first_line(s, parse)
        }),
        /// Scopes to request in addition to `openid`.
        scopes: Option<Vec<Arc<str>>> =
            OneOrMore(WORD, 32).optional("`profile`, `email`, and `groups` if the provider lists it"),
        /// The claims that describe a user, and the settings of connections.
        shared: SharedProviderKeys = inline(|s| SharedProviderKeys::read(s, "preferred_username")),
    }
}

/// The secret of an OpenID client. `Debug` does not show it.
#[derive(Clone, Eq, PartialEq)]
pub struct ClientSecret(pub(super) Zeroizing<String>);

impl fmt::Debug for ClientSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientSecret(not shown)")
    }
}

section! {
    /// An issuer of JSON Web Tokens, and what its tokens must say. Each must also have an expiry.
    #[derive(Clone, Debug, PartialEq)]
    pub struct JwtSettings {
        /// Name by which routes refer to the issuer.
        name: ProviderName = ProviderName::SETTING.required("api").unique(),
        /// URL of the public keys (JWKS). They are read again after 10 minutes, and for an unknown key ID at most once
        /// a minute.
        keys_url: SecretUrl = KEYS_URL.required("https://id.example.com/jwks.json"),
        /// Required value of the claim `iss`.
        issuer: Arc<str> = WORD.required("https://id.example.com"),
        /// Value that the claim `audience_claim` must have or contain.
        audience: Arc<str> = WORD.required("https://api.example.com"),
        /// Claim with the audience. Access tokens of Amazon Cognito have it in `client_id`.
        audience_claim: Arc<str> = WORD.default("aud"),
        /// Algorithms with which tokens may be signed.
        algorithms: Vec<Algorithm> = OneOrMore(Choice::new(ALGORITHMS), ALGORITHMS.len())
            .default_value(vec![Algorithm::RS256, Algorithm::ES256]),
        /// The claims that describe a user, and the settings of connections.
        shared: SharedProviderKeys = inline(|s| SharedProviderKeys::read(s, "sub")),
    }
}

section! {
    /// The keys that both `[[oidc]]` and `[[jwt]]` have.
    #[derive(Clone, Debug, PartialEq)]
    pub struct SharedProviderKeys(user_default: &'static str) {
        /// Claim with the name of the user; if it is missing, `sub` is the name. In `[[oidc]]`, a name belongs to the
        /// first account that logs in with it. In `[[jwt]]`, it must be a claim that users cannot choose themselves.
        user_claim: Arc<str> = WORD.default(user_default),
        /// Claim with the groups of the user. A dot selects a nested claim: `realm_access.roles`.
        groups_claim: Arc<str> = WORD.default("groups"),
        /// Lets `user_claim = "email"` use an address that has neither `email_verified` nor `xms_edov`, and another
        /// `user_claim` repeat an unverified address. Set it only if users cannot choose their address at the provider.
        trust_email: bool = Bool.default(false),
        /// The `[[tls]]` profile for connections to URLs with `https://`.
        tls: Option<TlsName> = TlsName::SETTING.optional("the CA certificates of the system").refers_to(&["tls"]),
        /// Time that the server may take for a response.
        timeout: Duration = duration("100ms", "1m").default("5s"),
    }
}
