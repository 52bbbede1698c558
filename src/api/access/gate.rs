//! Authenticates and authorizes API requests. A verified password is remembered for five minutes, only two passwords
//! are verified at a time, and failed logins are limited: one verification takes as much CPU time as a thousand
//! responses.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use arc_swap::ArcSwap;
use aws_lc_rs::digest::{Context, SHA256};
use axum::extract::{Request, State};
use axum::http::{Extensions, HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::session::SessionList;
use super::{Credential, PasswordHash, RegisterScope, TokenHash, User, UserList, UserRole};
use crate::api::error::ApiError;
use crate::api::server_error_code::ServerErrorCode;
use crate::api::settings::Settings;
use crate::model::bounds::API_PASSWORDS_KNOWN_MAX;
use crate::model::{Ipv6Prefix, LimitKeySource, Rate, RateLimit, RatePeriod, UserName};
use crate::rate_limit::{CounterScope, LimitKey, Limiter};
use crate::sys;

/// Time for which a verified password is accepted without another check.
const VERIFIED_PASSWORD_LIFETIME: Duration = Duration::from_secs(300);
/// Number of passwords that are verified at the same time.
const CHECKS_MAX: usize = 2;
/// Longest time that a request waits for its password to be verified.
const CHECK_WAITS_MAX: Duration = Duration::from_secs(3);
/// Maximum number of failed logins per minute from one client address as one user.
const WRONG_A_USER: u32 = 5;
/// Maximum number of failed logins per minute from one client address, as any user.
const WRONG_AN_ADDRESS: u32 = 20;

/// The client that sent a request. The accept loop adds it to the request's extensions.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::api) enum ApiClient {
    /// A client connected over TCP, with its address.
    Ip(IpAddr),
    /// A client connected through the Unix socket.
    Unix,
    /// A command of root or of the user that runs the peer, through the socket for commands. It needs no login.
    Owner,
}

impl ApiClient {
    /// The client of a request that did not come through the accept loop, as in tests.
    pub(in crate::api) const LOCAL: Self = Self::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST));

    /// Returns the key under which the connections and failed logins of this client are counted.
    pub(in crate::api) fn limit_key(self) -> LimitKey<'static> {
        match self {
            Self::Ip(ip) => LimitKey::client(ip, Ipv6Prefix::DEFAULT),
            Self::Unix | Self::Owner => LimitKey::All,
        }
    }

    /// Returns the client of the request with these extensions.
    pub(in crate::api) fn from_extensions(request: &Extensions) -> Self {
        request.get::<Self>().copied().unwrap_or(Self::LOCAL)
    }
}

impl fmt::Display for ApiClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.to_canonical().fmt(f),
            Self::Unix | Self::Owner => f.write_str("unix"),
        }
    }
}

/// Access that an API request needs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::api) enum RequiredAccess {
    /// No login is needed.
    Nothing,
    /// A user with at least this role.
    Role(UserRole),
}

/// The authenticated user of a request.
#[derive(Clone)]
pub(in crate::api) struct Caller {
    /// Name of the user; `None` if the client needs no login, so that it has full access.
    pub(in crate::api) user: Option<UserName>,
    pub(in crate::api) role: UserRole,
    /// The limits of the role `register`; `None` for other roles.
    pub(in crate::api) registers: Option<RegisterScope>,
    expires_at: Option<SystemTime>,
    /// The API settings with which the user was authenticated, and the current ones.
    settings: (Arc<Settings>, Arc<ArcSwap<Settings>>),
}

impl Caller {
    /// Returns true if the caller may see passwords in the catalog, which only admins may. `None`: the request was not
    /// authenticated.
    pub(in crate::api) fn can_see_secrets(caller: Option<&Self>) -> bool {
        caller.is_some_and(|caller| caller.role == UserRole::Admin)
    }

    /// Returns true while the authentication is still valid: the settings are unchanged and the credentials have not
    /// expired. Long responses, such as event streams, check it again.
    pub(in crate::api) fn is_still_valid(&self) -> bool {
        let (then, now) = &self.settings;
        Arc::ptr_eq(then, &now.load()) && self.expires_at.is_none_or(|at| sys::wall_now() < at)
    }
}

/// Authenticates the callers of the API. Cheap to clone.
#[derive(Clone)]
pub(in crate::api) struct Authenticator(pub(super) Arc<AuthenticatorInner>);

pub(in crate::api) struct AuthenticatorInner {
    /// The current settings of the API.
    pub(super) settings: Arc<ArcSwap<Settings>>,
    limiter: Arc<Limiter>,
    /// Digests of verified passwords with their hashes, and the time until which each is accepted without another
    /// check.
    verified_passwords: Mutex<HashMap<[u8; 32], Instant>>,
    /// Random key of the digests, so that a copy of the process memory does not reveal passwords.
    pub(super) secret: [u8; 32],
    checks: Arc<Semaphore>,
    /// The sessions of users who logged in with the form of the dashboard.
    pub(super) sessions: Mutex<SessionList>,
}

impl fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authenticator").finish_non_exhaustive()
    }
}

/// Credentials in an API request.
enum RequestCredentials {
    Password { user: String, password: Zeroizing<String> },
    Token(TokenHash),
}

impl RequestCredentials {
    /// Reads the `Authorization` header; `None`: it is missing, repeated or not in a supported form.
    fn from_headers(fields: &HeaderMap) -> Option<Self> {
        let mut all = fields.get_all(header::AUTHORIZATION).iter();
        let (Some(field), None) = (all.next(), all.next()) else { return None };
        let (scheme, rest) = field.to_str().ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Token(TokenHash::of(rest.trim())));
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let decoded = Zeroizing::new(STANDARD.decode(rest.trim()).ok()?);
        let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
        Some(Self::Password { user: user.to_owned(), password: Zeroizing::new(password.to_owned()) })
    }
}

impl Authenticator {
    pub(in crate::api) fn new(settings: Arc<ArcSwap<Settings>>, limiter: Arc<Limiter>) -> Self {
        let mut secret = [0; 32];
        // Without random numbers the digests are still kept in memory only.
        let _ = aws_lc_rs::rand::fill(&mut secret);
        Self(Arc::new(AuthenticatorInner {
            settings,
            limiter,
            verified_passwords: Mutex::default(),
            secret,
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            sessions: Mutex::default(),
        }))
    }

    /// Returns true if the settings define no users, so that every client has full access.
    pub(in crate::api) fn needs_no_login(&self) -> bool {
        self.0.settings.load().access().is_open()
    }

    /// Returns true if the API is reachable only over TLS.
    pub(super) fn has_tls(&self) -> bool {
        self.0.settings.load().tls().is_some()
    }

    /// Returns the caller that was authenticated as `user` with these settings; `None`: no login is needed.
    pub(super) fn create_caller(&self, settings: &Arc<Settings>, user: Option<&User>) -> Caller {
        Caller {
            user: user.map(|user| user.name.clone()),
            role: user.map_or(UserRole::Admin, |user| user.role),
            registers: user.and_then(|user| user.registers.clone()),
            expires_at: user.and_then(|user| user.expires_at),
            settings: (Arc::clone(settings), Arc::clone(&self.0.settings)),
        }
    }

    /// Authenticates the sender of a request.
    pub(in crate::api) async fn authenticate(&self, fields: &HeaderMap, client: ApiClient) -> Result<Caller, ApiError> {
        let settings = self.0.settings.load_full();
        let access = settings.access();
        if access.is_open() || (client == ApiClient::Owner && !fields.contains_key(header::AUTHORIZATION)) {
            return Ok(self.create_caller(&settings, None));
        }
        let user = match RequestCredentials::from_headers(fields) {
            None => {
                return Err(ApiError::unauthenticated(
                    "Authentication required",
                    fields.contains_key(header::AUTHORIZATION),
                ));
            }
            Some(RequestCredentials::Token(token)) => self.authenticate_token(access, &token, client)?,
            Some(RequestCredentials::Password { user, password }) => {
                self.authenticate_password(access, &user, password, client).await?
            }
        };
        check_expiry(user)?;
        Ok(self.create_caller(&settings, Some(user)))
    }

    fn authenticate_token<'a>(
        &self,
        access: &'a UserList,
        token: &TokenHash,
        client: ApiClient,
    ) -> Result<&'a User, ApiError> {
        let of_it = |user: &&User| matches!(&user.credential, Credential::Token(hash) if hash.is_same(token));
        if let Some(user) = access.users().iter().find(of_it) {
            return Ok(user);
        }
        // Random tokens of 256 bits cannot be guessed, so this limit does not apply to valid tokens or to passwords.
        self.check_attempt_limits(client, LoginAttempt::Token)?;
        self.record_failed_login(client, LoginAttempt::Token);
        Err(ApiError::unauthenticated("Invalid token", true))
    }

    pub(super) async fn authenticate_password<'a>(
        &self,
        access: &'a UserList,
        name: &str,
        password: Zeroizing<String>,
        client: ApiClient,
    ) -> Result<&'a User, ApiError> {
        // A hash that matches no password: an unknown user takes as long as a known one.
        static NOBODY: LazyLock<Option<PasswordHash>> = LazyLock::new(|| PasswordHash::of("").ok());
        let found = access.users().iter().find_map(|user| match &user.credential {
            Credential::Password(hash) if user.name.as_str() == name => Some((user, hash.clone())),
            _ => None,
        });
        let digest = found.as_ref().map(|(_, hash)| self.digest(hash, &password));
        let remembered_user = || {
            found
                .as_ref()
                .filter(|_| digest.is_some_and(|digest| self.is_verified_password(&digest)))
                .map(|(user, _)| *user)
        };
        // This comes first: otherwise a blocked client could find out by guessing that a password is right.
        self.check_attempt_limits(client, LoginAttempt::Password(name))?;
        if let Some(user) = remembered_user() {
            return Ok(user);
        }
        let Ok(Ok(turn)) = timeout(CHECK_WAITS_MAX, Arc::clone(&self.0.checks).acquire_owned()).await else {
            return Err(ApiError::unavailable(
                ServerErrorCode::Busy,
                "Too many logins at the same time",
                "Try again in a second.",
            ));
        };
        // Meanwhile the limit may have been reached, or another request may have verified the same password.
        self.check_attempt_limits(client, LoginAttempt::Password(name))?;
        if let Some(user) = remembered_user() {
            return Ok(user);
        }
        let hash = found.as_ref().map(|(_, hash)| hash.clone()).or_else(|| NOBODY.clone());
        let (gate, tried) = (self.clone(), name.to_owned());
        // The task continues if the client disconnects, so it holds the permit and counts the failure itself.
        let checked = spawn_blocking(move || {
            let _turn = turn;
            let is_right = hash.is_some_and(|hash| hash.is_of(&password));
            match digest.filter(|_| is_right) {
                Some(digest) => gate.remember_verified_password(digest),
                None => gate.record_failed_login(client, LoginAttempt::Password(&tried)),
            }
            is_right
        });
        let is_right = checked.await.unwrap_or(false);
        let user = found.filter(|_| is_right).map(|(user, _)| user);
        user.ok_or_else(|| ApiError::unauthenticated("Wrong user name or password", true))
    }

    /// Rejects a client that has reached a limit of failed logins.
    fn check_attempt_limits(&self, client: ApiClient, tried: LoginAttempt<'_>) -> Result<(), ApiError> {
        let now = sys::now();
        let reached = tried.limits().filter_map(|(scope, limit)| {
            let left = self.0.limiter.left(scope, limit, client.limit_key(), now);
            (left.requests == 0).then_some((left.wait, scope, limit.burst()))
        });
        let Some((wait, scope, a_minute)) = reached.max_by_key(|(wait, ..)| *wait) else { return Ok(()) };
        let counted = match scope {
            CounterScope::Tokens => "requests with an invalid token from this client",
            CounterScope::Attempts("") => "failed logins from this client",
            _ => "failed logins as this user from this client",
        };
        Err(ApiError::too_many_failed_logins(counted, a_minute.get(), wait))
    }

    /// Counts and logs a failed login.
    fn record_failed_login(&self, client: ApiClient, tried: LoginAttempt<'_>) {
        let now = sys::now();
        for (scope, limit) in tried.limits() {
            // The result does not matter here: `check_attempt_limits` rejects the next attempt.
            let _ = self.0.limiter.pass(scope, limit, client.limit_key(), now);
        }
        let settings = self.0.settings.load();
        // An unknown user name is not logged, because it may be a token or a password in the wrong field.
        let is_tried = |user: &&User| matches!(tried, LoginAttempt::Password(name) if user.name.as_str() == name);
        let user = settings.access().users().iter().find(is_tried).map(|user| user.name.as_str());
        tracing::warn!(from = %client, user, "API login failed: wrong password or token");
    }

    fn digest(&self, hash: &PasswordHash, password: &str) -> [u8; 32] {
        let mut context = Context::new(&SHA256);
        for part in [self.0.secret.as_slice(), hash.to_string().as_bytes(), &[0], password.as_bytes()] {
            context.update(part);
        }
        let mut digest = [0; 32];
        digest.copy_from_slice(context.finish().as_ref());
        digest
    }

    fn is_verified_password(&self, digest: &[u8; 32]) -> bool {
        let verified = self.0.verified_passwords.lock().unwrap_or_else(PoisonError::into_inner);
        verified.get(digest).is_some_and(|until| sys::now() < *until)
    }

    fn remember_verified_password(&self, digest: [u8; 32]) {
        let now = sys::now();
        let mut verified = self.0.verified_passwords.lock().unwrap_or_else(PoisonError::into_inner);
        verified.retain(|_, until| now < *until);
        if verified.len() < API_PASSWORDS_KNOWN_MAX {
            verified.insert(digest, now + VERIFIED_PASSWORD_LIFETIME);
        }
    }
}

/// Returns an error if the credentials of the user have expired.
pub(super) fn check_expiry(user: &User) -> Result<(), ApiError> {
    match user.expires_at {
        Some(at) if at <= sys::wall_now() => {
            Err(ApiError::unauthenticated(format!("The credentials of user \"{}\" have expired", user.name), true))
        }
        _ => Ok(()),
    }
}

/// Kind of a login attempt, which decides the limits of failed logins that apply.
#[derive(Clone, Copy)]
enum LoginAttempt<'a> {
    /// A password for the user with this name.
    Password(&'a str),
    Token,
}

impl<'a> LoginAttempt<'a> {
    /// Returns the limits of failed logins that apply: one for the client's address, and for a password also one for
    /// the user.
    fn limits(self) -> impl Iterator<Item = (CounterScope<'a>, &'static RateLimit)> {
        static LIMITS: LazyLock<[RateLimit; 2]> = LazyLock::new(|| {
            [WRONG_AN_ADDRESS, WRONG_A_USER].map(|a_minute| {
                let rate = Rate::new(a_minute, RatePeriod::Minute).expect("a legal rate");
                let burst = NonZeroU32::new(a_minute).expect("more than none");
                RateLimit::new(LimitKeySource::Client(Ipv6Prefix::DEFAULT), rate, burst, 429).expect("a legal limit")
            })
        });
        let [of_address, of_user] = &*LIMITS;
        let (all, for_user) = match self {
            Self::Token => (CounterScope::Tokens, None),
            Self::Password(name) => (CounterScope::Attempts(""), Some((CounterScope::Attempts(name), of_user))),
        };
        std::iter::once((all, of_address)).chain(for_user)
    }
}

/// A request to change something. It is written to the log when it is dropped: after the response, or when the client
/// disconnects.
struct ChangeRecord {
    method: Method,
    path: String,
    user: Option<UserName>,
    from: ApiClient,
    status: Option<u16>,
}

impl Drop for ChangeRecord {
    fn drop(&mut self) {
        let Self { method, path, user, from, status } = self;
        let user = user.as_ref().map(UserName::as_str);
        tracing::info!(%method, path, user, %from, status, "Change requested through the API");
    }
}

/// Authenticates the sender of a request, rejects it if the user's role is too low, and logs requests that change
/// something.
pub(in crate::api) async fn authorize(
    State((gate, needs)): State<(Authenticator, RequiredAccess)>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let RequiredAccess::Role(role) = needs else { return Ok(next.run(request).await) };
    let client = ApiClient::from_extensions(request.extensions());
    let caller = match request.extensions().get::<Caller>() {
        // The dashboard sends requests to the API within the process, for a user whom it has authenticated.
        Some(caller) => caller.clone(),
        None => gate.authenticate(request.headers(), client).await?,
    };
    // Instances renew their leases all the time. The log has the beginning and the end of each.
    let is_renewal = role == UserRole::Register && request.method() == Method::PUT;
    let mut change = (!request.method().is_safe() && !is_renewal).then(|| ChangeRecord {
        method: request.method().clone(),
        path: request.uri().path().to_owned(),
        user: caller.user.clone(),
        from: client,
        status: None,
    });
    let response = match &caller.user {
        Some(user) if !caller.role.includes(role) => ApiError::forbidden(user, caller.role, role).into_response(),
        _ => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
    };
    if let Some(change) = &mut change {
        change.status = Some(response.status().as_u16());
    }
    Ok(response)
}
