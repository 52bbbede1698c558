//! The user of a page: from the session cookie, from Basic authentication, from the login of a site, or anyone if the
//! API has no users. Forms that change something also need the page token.

use std::sync::Arc;

use axum::extract::{Form, FromRequest, Request, State};
use axum::http::{HeaderMap, HeaderName, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use evenkeel_core::model::sanitize_line;
use evenkeel_proxy::{DashboardRole, DashboardUser};

use super::layout::PageError;
use super::{Dashboard, login};
use crate::api::access::{ApiClient, Authenticator, Caller, SessionUse, UserRole, session_id};
use crate::api::operation::{ApiError, ApiRoute};

/// Header of requests with which an open page updates itself. They do not keep a session alive.
const REFRESH: HeaderName = HeaderName::from_static("evenkeel-refresh");
/// Field of a form with the page token.
pub(crate) const TOKEN_FIELD: &str = "page_token";

/// The authenticated user of a page.
#[derive(Clone)]
pub(crate) struct Visitor {
    pub(crate) caller: Caller,
    pub(crate) client: ApiClient,
    /// Token that forms send back.
    pub(crate) token: Arc<str>,
    pub(crate) login: LoginKind,
    /// True if the page is at a site whose dashboard has `edit = true`. The role must also allow editing.
    pub(crate) may_edit: bool,
}

/// The way in which a user has logged in.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LoginKind {
    /// With the form of the dashboard.
    Session,
    /// With the login of a site that shows the dashboard.
    Site,
    /// With `Authorization`, or not at all because the API has no users. There is nothing to log out of.
    Header,
}

impl Visitor {
    /// Creates the visitor for a user whom a worker of this process has authenticated.
    pub(crate) fn from_site(user: DashboardUser, gate: &Authenticator) -> Self {
        let role = match user.role {
            DashboardRole::Admin => UserRole::Admin,
            DashboardRole::Operator => UserRole::Operator,
            DashboardRole::Viewer => UserRole::Viewer,
        };
        Self {
            caller: gate.create_caller_of_site(sanitize_line(&user.name), role),
            client: ApiClient::Ip(user.client),
            token: user.token.into(),
            login: LoginKind::Site,
            may_edit: user.may_edit,
        }
    }

    /// Returns true if the user may use the operation with this route.
    pub(crate) fn may(&self, route: &ApiRoute) -> bool {
        self.caller.require(route.access).is_ok()
    }

    /// Returns the name of the user, or the address of the client if the API has no users. The history of the catalog
    /// shows the same.
    pub(crate) fn name(&self) -> String {
        self.caller
            .user
            .as_ref()
            .map_or_else(|| self.client.to_string(), ToString::to_string)
    }
}

/// Lets only authenticated users see a page. Others get the login page.
pub(crate) async fn require_login(
    State(dashboard): State<Dashboard>,
    mut request: Request,
    next: Next,
) -> Result<Response, PageError> {
    let client = ApiClient::from_extensions(request.extensions());
    let headers = request.headers();
    let Some(sender) = authenticate(&dashboard, headers, client).await? else {
        return Ok(login::redirect_to_login(&request));
    };
    let caller = sender.caller;

    if let Some(user) = &caller.user
        && !caller.role.includes(UserRole::Viewer)
    {
        return Err(ApiError::forbidden(user, caller.role, UserRole::Viewer).into());
    }

    let token = dashboard.gate.csrf_token(&sender.csrf_identity).into();
    request.extensions_mut().insert(Visitor {
        caller,
        client,
        token,
        login: sender.login,
        may_edit: false,
    });
    Ok(next.run(request).await)
}

/// The sender of a request, whose role is not checked yet.
struct Authenticated {
    caller: Caller,
    /// The session or user from which the CSRF token is derived, so that the token is valid for nobody else.
    csrf_identity: String,
    login: LoginKind,
}

/// Identifies the sender of a request by the session cookie, or else as the API does. Returns `None` if the sender has
/// to log in.
async fn authenticate(
    dashboard: &Dashboard,
    headers: &HeaderMap,
    client: ApiClient,
) -> Result<Option<Authenticated>, PageError> {
    if let Some((caller, session_id)) = resume_session(dashboard, headers) {
        return Ok(Some(Authenticated {
            caller,
            csrf_identity: session_id.to_owned(),
            login: LoginKind::Session,
        }));
    }

    let works_without_session = dashboard.gate.needs_no_login() || headers.contains_key(header::AUTHORIZATION);
    if !works_without_session {
        return Ok(None);
    }

    let caller = match dashboard.gate.authenticate(headers, client).await {
        Ok(caller) => caller,
        Err(error) if error.is_unauthenticated() => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let csrf_identity = match &caller.user {
        Some(user) => format!("user {user}"),
        None => String::new(),
    };
    Ok(Some(Authenticated {
        caller,
        csrf_identity,
        login: LoginKind::Header,
    }))
}

/// Returns the user and the id of the session in the cookie of a request; `None` without a valid session. Keeps the
/// session alive, unless the request is an automatic refresh of a page.
fn resume_session<'h>(dashboard: &Dashboard, headers: &'h HeaderMap) -> Option<(Caller, &'h str)> {
    if dashboard.gate.needs_no_login() {
        return None;
    }

    let usage = if headers.contains_key(REFRESH) {
        SessionUse::Automatic
    } else {
        SessionUse::Active
    };
    let id = session_id(headers, &dashboard.handles.id)?;
    let caller = dashboard.gate.find_session_user(id, usage)?;
    Some((caller, id))
}

/// The fields of a form whose page token is right. Only pages that this peer sent to the same user have it.
pub(crate) struct ConfirmedForm(Vec<(String, String)>);

impl ConfirmedForm {
    /// Returns the value of a field; `None` if it is missing or empty.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.as_sent(name).map(str::trim).filter(|value| !value.is_empty())
    }

    /// Returns the value of a field with its spaces, also if it is empty.
    pub(crate) fn as_sent(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(other, _)| other == name)?;
        Some(value)
    }
}

impl<S: Send + Sync> FromRequest<S> for ConfirmedForm {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        debug_assert_eq!(request.method(), Method::POST);
        let token = request
            .extensions()
            .get::<Visitor>()
            .map(|visitor| Arc::clone(&visitor.token));

        let Form(fields) = Form::<Vec<(String, String)>>::from_request(request, state)
            .await
            .map_err(|_| {
                PageError::bad_request("The form could not be read", "Open the page again.").into_response()
            })?;
        let form = Self(fields);

        let has_valid_token =
            token.is_some_and(|token| form.get(TOKEN_FIELD).is_some_and(|sent| is_same_token(sent, &token)));
        if has_valid_token {
            Ok(form)
        } else {
            Err(PageError::outdated_page().into_response())
        }
    }
}

/// Compares two tokens in constant time.
fn is_same_token(sent: &str, token: &str) -> bool {
    aws_lc_rs::constant_time::verify_slices_are_equal(sent.as_bytes(), token.as_bytes()).is_ok()
}
