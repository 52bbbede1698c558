//! Authenticates and authorizes API requests.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use arc_swap::ArcSwap;
use axum::extract::{Request, State};
use axum::http::{Extensions, HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use evenkeel_core::login::{LoginAttempt, PasswordChecker, PasswordError, parse_basic};
use evenkeel_core::model::{Ipv6Prefix, UserName};
use evenkeel_core::rate_limit::{LimitKey, Limiter};
use evenkeel_core::sys;
use zeroize::Zeroizing;

use super::session::SessionList;
use super::shared_token::TokenLogin;
use super::{Credential, RegisterScope, TokenHash, User, UserList, UserRole};
use crate::api::operation::error::{ApiError, ServerErrorCode};
use crate::config::api_settings::ApiSettings;

/// The client that sent a request. The accept loop adds it to the request's extensions.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ApiClient {
    /// A client connected over TCP, with its address.
    Ip(IpAddr),
    /// A client on loopback whose socket belongs to root or to the user that runs the peer.
    OwnAccount(IpAddr),
    /// A client connected through the Unix socket.
    Unix,
    /// A command of root or of the user that runs the peer, through the socket for commands. It needs no login.
    Owner,
}

impl ApiClient {
    /// The client of a request that did not come through the accept loop, as in tests.
    pub(crate) const LOCAL: Self = Self::OwnAccount(IpAddr::V4(Ipv4Addr::LOCALHOST));
    /// A client of a listener whose node is this API.
    pub(crate) const OF_LISTENER: Self = Self::Ip(sys::LISTENER_CLIENT);

    /// Returns the key under which the connections and failed logins of this client are counted.
    pub(crate) fn limit_key(self) -> LimitKey<'static> {
        match self {
            Self::Ip(ip) | Self::OwnAccount(ip) => LimitKey::client(ip, Ipv6Prefix::DEFAULT),
            Self::Unix | Self::Owner => LimitKey::All,
        }
    }

    /// Returns the role of this client while the API has no users, unless the settings name one for everybody.
    fn default_role(self) -> UserRole {
        match self {
            Self::Ip(_) => UserRole::Viewer,
            // The permissions of a Unix socket have let the client in.
            Self::OwnAccount(_) | Self::Unix | Self::Owner => UserRole::Admin,
        }
    }

    /// Returns the client of the request with these extensions.
    pub(crate) fn from_extensions(request: &Extensions) -> Self {
        request.get::<Self>().copied().unwrap_or(Self::LOCAL)
    }
}

impl fmt::Display for ApiClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) | Self::OwnAccount(ip) => ip.to_canonical().fmt(f),
            Self::Unix | Self::Owner => f.write_str("unix"),
        }
    }
}

/// Access that an API request needs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RequiredAccess {
    /// No login is needed.
    Nothing,
    /// A user with at least this role.
    Role(UserRole),
    /// Root or the user that runs the peer, at the socket for commands. Everywhere else, the path does not exist.
    CommandSocket,
}

/// The authenticated user of a request.
#[derive(Clone)]
pub(crate) struct Caller {
    /// Name of the user; `None` if the client needs no login.
    pub(crate) user: Option<String>,
    pub(crate) role: UserRole,
    /// The limits of the role `register`; `None` for other roles.
    pub(crate) registers: Option<RegisterScope>,
    /// The token of a caller at a site; `None` everywhere else.
    pub(super) token_login: Option<Arc<TokenLogin>>,
    expires_at: Option<SystemTime>,
    /// The API settings with which the user was authenticated, and the current ones.
    settings: (Arc<ApiSettings>, Arc<ArcSwap<ApiSettings>>),
}

impl Caller {
    /// Returns an error unless the role of the caller is enough for this access.
    pub(crate) fn require(&self, access: RequiredAccess) -> Result<(), ApiError> {
        let role = match access {
            RequiredAccess::Nothing => return Ok(()),
            RequiredAccess::Role(role) => role,
            RequiredAccess::CommandSocket => UserRole::Admin,
        };
        if self.role.includes(role) {
            return Ok(());
        }

        if let Some(token) = self.shared_token() {
            return Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "forbidden",
                format!(
                    "Token \"{}\" has the role {}; this request requires {role}.",
                    token.name, self.role
                ),
                format!("Nothing was changed. Use a token from `evenkeel tokens create NAME --role {role}`."),
            ));
        }
        match &self.user {
            Some(user) => Err(ApiError::forbidden(user, self.role, role)),
            None => Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "forbidden",
                format!(
                    "Without a login, you have the role {}; this request requires {role}.",
                    self.role
                ),
                "Run `evenkeel` with sudo on the machine of the peer, without --api. For the dashboard or a program, add \
                 a user with `evenkeel passwd` or `evenkeel token`.",
            )),
        }
    }

    /// Returns true if the caller may see passwords in the catalog, which only admins may. `None`: the request was not
    /// authenticated.
    pub(crate) fn can_see_secrets(caller: Option<&Self>) -> bool {
        caller.is_some_and(|caller| caller.role == UserRole::Admin)
    }

    /// Returns true while the authentication is still valid: the settings are unchanged and the credentials have not
    /// expired. Long responses, such as event streams, check it again.
    pub(crate) fn is_still_valid(&self) -> bool {
        if let Some(login) = &self.token_login {
            return login.is_valid();
        }

        let (then, now) = &self.settings;
        Arc::ptr_eq(then, &now.load()) && self.expires_at.is_none_or(|at| sys::wall_now() < at)
    }
}

/// Authenticates the callers of the API. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Authenticator(pub(crate) Arc<AuthenticatorInner>);

pub(crate) struct AuthenticatorInner {
    /// The current settings of the API.
    pub(crate) settings: Arc<ArcSwap<ApiSettings>>,
    passwords: PasswordChecker,
    /// Random key of CSRF tokens.
    pub(crate) secret: [u8; 32],
    /// The sessions of users who logged in with the form of the dashboard.
    pub(crate) sessions: Mutex<SessionList>,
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
        if let Some(token) = bearer_token(fields) {
            return Some(Self::Token(TokenHash::of(token)));
        }

        let field = single_authorization(fields)?;
        parse_basic(field.as_bytes()).map(|(user, password)| Self::Password { user, password })
    }
}

fn single_authorization(fields: &HeaderMap) -> Option<&str> {
    let mut all = fields.get_all(header::AUTHORIZATION).iter();
    match (all.next(), all.next()) {
        (Some(field), None) => field.to_str().ok(),
        _ => None,
    }
}

/// Returns the token in the `Authorization` header, unless that header is repeated.
pub(super) fn bearer_token(fields: &HeaderMap) -> Option<&str> {
    let (scheme, token) = single_authorization(fields)?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

impl Authenticator {
    pub(crate) fn new(settings: Arc<ArcSwap<ApiSettings>>, limiter: Arc<Limiter>) -> Self {
        let mut secret = [0; 32];
        // This fails only on a system without random numbers, where no session can begin either.
        let _ = aws_lc_rs::rand::fill(&mut secret);
        let passwords = PasswordChecker::for_api(limiter);
        Self(Arc::new(AuthenticatorInner {
            settings,
            passwords,
            secret,
            sessions: Mutex::default(),
        }))
    }

    /// Returns true if the settings define no users, so that no client logs in.
    pub(crate) fn needs_no_login(&self) -> bool {
        self.0.settings.load().access().is_open()
    }

    /// Returns true if the API is reachable only over TLS.
    pub(crate) fn has_tls(&self) -> bool {
        self.0.settings.load().tls().is_some()
    }

    /// Returns the caller that was authenticated as `user` with these settings; `None`: no login is needed.
    pub(crate) fn create_caller(&self, settings: &Arc<ApiSettings>, user: Option<&User>) -> Caller {
        Caller {
            user: user.map(|user| user.name.to_string()),
            role: user.map_or(UserRole::Viewer, |user| user.role),
            registers: user.and_then(|user| user.registers.clone()),
            token_login: None,
            expires_at: user.and_then(|user| user.expires_at),
            settings: (Arc::clone(settings), Arc::clone(&self.0.settings)),
        }
    }

    /// Returns the caller for a user of a site that shows the dashboard.
    pub(crate) fn create_caller_of_site(&self, name: String, role: UserRole) -> Caller {
        Caller {
            user: Some(name),
            role,
            ..self.create_caller(&self.0.settings.load_full(), None)
        }
    }

    /// Authenticates the sender of a request.
    pub(crate) async fn authenticate(&self, fields: &HeaderMap, client: ApiClient) -> Result<Caller, ApiError> {
        let settings = self.0.settings.load_full();
        let access = settings.access();

        // The owner of the command socket is an admin, unless the request logs in as a user.
        let is_login_attempt = !access.is_open() && fields.contains_key(header::AUTHORIZATION);
        if client == ApiClient::Owner && !is_login_attempt {
            return Ok(Caller {
                role: UserRole::Admin,
                ..self.create_caller(&settings, None)
            });
        }
        if access.is_open() {
            return Ok(Caller {
                role: settings.role_without_users().unwrap_or(client.default_role()),
                ..self.create_caller(&settings, None)
            });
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
        let has_token = |user: &&User| matches!(&user.credential, Credential::Token(hash) if hash.is_same(token));
        if let Some(user) = access.users().iter().find(has_token) {
            return Ok(user);
        }

        self.record_wrong_token(client)?;
        Err(ApiError::unauthenticated("Invalid token", true))
    }

    /// Counts and logs a wrong token. Returns an error instead if the client has sent too many.
    pub(super) fn record_wrong_token(&self, client: ApiClient) -> Result<(), ApiError> {
        // Random tokens of 256 bits cannot be guessed, so this limit does not apply to valid tokens or to passwords.
        let passwords = &self.0.passwords;
        passwords
            .check_limits(client.limit_key(), LoginAttempt::Token)
            .map_err(|error| to_api_error(error.into()))?;
        passwords.record_failure(client.limit_key(), LoginAttempt::Token);
        log_failed_login(client, None);
        Ok(())
    }

    /// Returns the user with this name if the password is correct, and the client is within its limit of failed logins.
    pub(crate) async fn authenticate_password<'a>(
        &self,
        access: &'a UserList,
        name: &str,
        password: Zeroizing<String>,
        client: ApiClient,
    ) -> Result<&'a User, ApiError> {
        let user = access.users().iter().find(|user| user.name.as_str() == name);
        let hash = user.and_then(|user| match &user.credential {
            Credential::Password(hash) => Some(hash.clone()),
            Credential::Token(_) => None,
        });

        // An unknown user name is not logged, because it may be a token or a password in the wrong field.
        let known_name = user.map(|user| user.name.clone());
        let log_failure = move || log_failed_login(client, known_name.as_ref());
        let passwords = &self.0.passwords;
        passwords
            .check(client.limit_key(), name, hash, password, log_failure)
            .await
            .map_err(to_api_error)?;
        user.ok_or_else(|| to_api_error(PasswordError::Wrong))
    }
}

fn log_failed_login(client: ApiClient, user: Option<&UserName>) {
    tracing::warn!(from = %client, user = user.map(UserName::as_str), "API login failed: wrong password or token");
}

fn to_api_error(error: PasswordError) -> ApiError {
    match error {
        PasswordError::Wrong => ApiError::unauthenticated("Wrong user name or password", true),
        PasswordError::Blocked(limit) => {
            ApiError::too_many_failed_logins(limit.counted, limit.max_per_minute, limit.wait)
        }
        PasswordError::Busy => ApiError::unavailable(
            ServerErrorCode::Busy,
            "Too many logins at the same time",
            "Try again in a second.",
        ),
    }
}

/// Returns an error if the credentials of the user have expired.
pub(crate) fn check_expiry(user: &User) -> Result<(), ApiError> {
    match user.expires_at {
        Some(at) if at <= sys::wall_now() => Err(ApiError::unauthenticated(
            format!("The credentials of user \"{}\" have expired", user.name),
            true,
        )),
        _ => Ok(()),
    }
}

/// A request to change something. It is written to the log when it is dropped: after the response, or when the client
/// disconnects.
pub(crate) struct ChangeRecord {
    method: Method,
    path: String,
    user: Option<String>,
    from: ApiClient,
    pub(crate) status: Option<u16>,
}

impl ChangeRecord {
    /// Begins the record of a request; `None`: it changes nothing.
    pub(crate) fn begin(method: &Method, path: &str, caller: &Caller, from: ApiClient) -> Option<Self> {
        if method.is_safe() {
            return None;
        }

        Some(Self {
            method: method.clone(),
            path: path.to_owned(),
            user: caller.user.clone(),
            from,
            status: None,
        })
    }
}

impl Drop for ChangeRecord {
    fn drop(&mut self) {
        let Self {
            method,
            path,
            user,
            from,
            status,
        } = self;
        let user = user.as_deref();
        tracing::info!(%method, path, user, %from, status, "Change requested through the API");
    }
}

/// Keeps the clients of listeners, who may be anywhere, to `/health` and `/metrics` unless they can log in.
pub(crate) async fn confine_clients_of_listeners(
    State(gate): State<Authenticator>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let client = ApiClient::from_extensions(request.extensions());
    let path = request.uri().path();
    if client != ApiClient::OF_LISTENER || matches!(path, "/health" | "/metrics") {
        return Ok(next.run(request).await);
    }

    if gate.needs_no_login() {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "forbidden",
            "Without a login, clients of a listener get only /health and /metrics.",
            "Use a site with `dashboard`, or add a user with `evenkeel passwd` or `evenkeel token`.",
        ));
    }
    // All other operations ask for the login themselves.
    if path == "/api/openapi.json" {
        gate.authenticate(request.headers(), client).await?;
    }
    Ok(next.run(request).await)
}

/// Authenticates the sender of a request, rejects it if the user's role is too low, and logs requests that change
/// something.
pub(crate) async fn authorize(
    State((gate, needs)): State<(Authenticator, RequiredAccess)>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    if needs == RequiredAccess::Nothing {
        return Ok(next.run(request).await);
    }

    let client = ApiClient::from_extensions(request.extensions());
    let caller = match request.extensions_mut().remove::<Caller>() {
        Some(caller_at_site) => caller_at_site,
        None => gate.authenticate(request.headers(), client).await?,
    };

    // Instances renew their leases all the time, so only the beginning and the end of a lease are logged.
    let is_renewal = needs == RequiredAccess::Role(UserRole::Register) && request.method() == Method::PUT;
    let mut log_on_drop = if is_renewal {
        None
    } else {
        ChangeRecord::begin(request.method(), request.uri().path(), &caller, client)
    };

    let response = match caller.require(needs) {
        Err(error) => error.into_response(),
        Ok(()) => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
    };

    if let Some(record) = &mut log_on_drop {
        record.status = Some(response.status().as_u16());
    }
    Ok(response)
}
