//! Finds out who a user is, by a password, an OpenID provider or a JSON Web Token. `proxy/http/login/` has the pages
//! and cookies of sites, and `api/access/` the users of the API.
//!
//! `credential.rs` and `htpasswd.rs` have the hashes, and `password_checker.rs` the limits of checks and of failures.
//! `token.rs` verifies tokens, `oidc.rs` talks to providers, and `identity.rs` reads the user from their claims.

mod account;
mod cached_document;
mod credential;
mod htpasswd;
mod identity;
mod oidc;
mod password_checker;
mod proxy_user_name;
mod settings;
mod token;
mod users;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use zeroize::Zeroizing;

pub use account::{NameRegistry, ProviderAccount};
pub use credential::{Credential, CredentialError, PasswordHash, TokenHash, new_token};
pub use identity::{Claims, Identity, is_named_in};
pub use oidc::{CodeVerifier, OidcProvider};
pub use password_checker::{LoginAttempt, PasswordChecker, PasswordError, TooManyFailuresError, parse_basic};
pub use proxy_user_name::ProxyUserName;
pub use settings::{JwtSettings, OidcSettings, ProviderSettings};
pub use token::{TokenError, TokenIssuer};
pub use users::{UserError, UserKind, UserLine, UserTable};

use crate::model::{Ipv6Prefix, LimitKeySource, ProviderName, Rate, RateLimit, RatePeriod, RouteName, sanitize_line};
use crate::rate_limit::{CounterScope, LimitKey, Limiter};
use crate::sys;
use crate::tls::NodeTlsCell;

/// The users of sites and proxies, and the providers of a peer. Workers read them without a lock.
pub struct Logins {
    users: ArcSwap<UserTable>,
    providers: ArcSwap<BTreeMap<ProviderName, Arc<OidcProvider>>>,
    issuers: ArcSwap<BTreeMap<ProviderName, Arc<TokenIssuer>>>,
    /// Workers outlive the control plane at a restart. They must not keep its links alive, whose port the next process
    /// needs.
    names: OnceLock<Weak<dyn NameRegistry>>,
    /// Checks passwords, and counts failed logins.
    pub passwords: PasswordChecker,
    limiter: Arc<Limiter>,
    tls: NodeTlsCell,
}

impl Logins {
    /// Creates the logins of a peer without users and providers.
    pub fn new(limiter: &Arc<Limiter>, tls: NodeTlsCell) -> Self {
        Self {
            users: ArcSwap::default(),
            providers: ArcSwap::default(),
            issuers: ArcSwap::default(),
            names: OnceLock::new(),
            passwords: PasswordChecker::for_clients(Arc::clone(limiter)),
            limiter: Arc::clone(limiter),
            tls,
        }
    }

    /// Replaces the users.
    pub fn set_users(&self, users: UserTable) {
        self.limiter.set_has_users(!users.is_empty());
        self.users.store(Arc::new(users));
    }

    /// Sets the place that binds names to accounts. Only the first call has an effect.
    pub fn set_name_registry(&self, names: Weak<dyn NameRegistry>) {
        self.names.get_or_init(|| names);
    }

    /// Runs [`NameRegistry::bind`] on a blocking thread. Returns false if the registry has ended.
    pub async fn bind_name(&self, account: ProviderAccount, is_listed: bool) -> bool {
        let Some(names) = self.names.get().and_then(Weak::upgrade) else {
            return false;
        };
        let bound = sys::spawn_blocking(move || names.bind(&account, is_listed));
        bound.await.unwrap_or(false)
    }

    /// Runs [`NameRegistry::is_taken`]. Returns true if the registry has ended.
    pub fn is_name_taken(&self, account: &ProviderAccount) -> bool {
        let names = self.names.get().and_then(Weak::upgrade);
        names.is_none_or(|names| names.is_taken(account))
    }

    /// Replaces the OpenID providers and the issuers of tokens.
    pub fn set_providers(&self, ProviderSettings { oidc, jwt }: &ProviderSettings) {
        let providers = oidc
            .iter()
            .map(|settings| (settings.name.clone(), Arc::new(OidcProvider::new(settings, &self.tls))));
        self.providers.store(Arc::new(providers.collect()));
        let issuers = jwt
            .iter()
            .map(|settings| (settings.name.clone(), Arc::new(TokenIssuer::new(settings, &self.tls))));
        self.issuers.store(Arc::new(issuers.collect()));
    }

    /// Returns the hash of a user's password; `None`: there is no such user.
    pub fn password_hash(&self, kind: UserKind, name: &str) -> Option<PasswordHash> {
        self.users.load().get(kind, name).cloned()
    }

    /// Returns the OpenID provider with this name.
    pub fn provider(&self, name: &str) -> Option<Arc<OidcProvider>> {
        self.providers.load().get(name).cloned()
    }

    /// Returns the issuer of tokens with this name.
    pub fn issuer(&self, name: &str) -> Option<Arc<TokenIssuer>> {
        self.issuers.load().get(name).cloned()
    }

    /// Checks the password that a client has sent for a user, and returns its hash.
    pub async fn check_password(
        &self,
        kind: UserKind,
        name: &str,
        password: Zeroizing<String>,
        client: IpAddr,
    ) -> Result<PasswordHash, PasswordError> {
        let hash = self.password_hash(kind, name);
        // An unknown user name is not logged, because it may be a password in the wrong field.
        let user = hash.as_ref().map(|_| name.to_owned());
        let log = move || tracing::info!(from = %client, user, kind = kind.as_str(), "Login failed: wrong password");

        let key = LimitKey::client(client, Ipv6Prefix::DEFAULT);
        self.passwords.check(key, name, hash, password, log).await
    }

    /// Logs that a route has refused a user, at most once in ten seconds for each user.
    pub fn log_refusal(&self, user: &Identity, route: &RouteName, reason: &str) {
        let rate = Rate::new(6, RatePeriod::Minute).expect("a legal rate");
        let limit = RateLimit::new(LimitKeySource::Route, rate, NonZeroU32::MIN, 429).expect("a legal limit");
        let key = LimitKey::Field(user.name.as_bytes());

        let passed = self.limiter.pass(CounterScope::Refusals, &limit, key, sys::now());
        if passed.is_ok() {
            let email = sanitize_line(&user.email);
            let user = sanitize_line(&user.name);
            tracing::info!(user, email, %route, reason, "Refused a user who has logged in");
        }
    }

    /// Returns the names of the issuers of tokens.
    pub fn issuer_names(&self) -> Vec<ProviderName> {
        self.issuers.load().keys().cloned().collect()
    }

    /// Returns the claims of a token that one of the issuers accepts.
    pub async fn verify_with_any_issuer(&self, token: &[u8]) -> Option<Claims> {
        let issuers = self.issuers.load_full();
        for issuer in issuers.values() {
            if issuer.is_named_in(token)
                && let Ok(claims) = issuer.verify(token).await
            {
                return Some(claims);
            }
        }
        None
    }
}

impl fmt::Debug for Logins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Logins").finish_non_exhaustive()
    }
}
