//! Passes the requests of a site that shows the dashboard to the API of the same process, together with their user.
//! No header and no socket is involved, so no client can claim an identity.

use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::login::{Identity, is_named_in};
use evenkeel_core::model::{Actions, TextPattern};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::client_connection::ClientConnection;
use super::fields::Fields;
use super::local_reply::{AuthorizationResponse, LocalReply};
use super::login::read_form;
use super::message::{Length, Method, RequestHead};
use super::reply::Reply;
use super::status_reply::StatusReply;
use crate::dashboard_request::{DashboardQueue, DashboardRequest, DashboardRole, DashboardUser};

/// The headers that the dashboard gets, beside `Host`. It must not see the credentials of API users.
const PASSED_FIELDS: [&str; 3] = ["content-type", "origin", "sec-fetch-site"];
/// Maximum size of a form, as at the address of the API.
const FORM_BYTES_MAX: u64 = 64 * 1024;
/// Time limit for a page, which is above that of the dashboard itself.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const UNAVAILABLE: StatusReply = StatusReply {
    status: 503,
    reason: "the dashboard is unavailable at this peer",
    retry_after_s: Some(1),
};

/// Returns the highest role that a route gives to the user of its login.
pub(super) fn find_role(then: &Actions, user: &Identity) -> Option<DashboardRole> {
    let (roles, login) = then.dashboard.as_ref().zip(then.login.as_ref())?;
    let is_named = |names: &[TextPattern]| match login.oidc {
        Some(_) => user.groups.iter().any(|group| is_named_in(group, names)),
        None => is_named_in(&user.name, names),
    };

    let all = [
        (DashboardRole::Admin, &roles.admins),
        (DashboardRole::Operator, &roles.operators),
        (DashboardRole::Viewer, &roles.viewers),
    ];
    all.into_iter().find(|(_, names)| is_named(names)).map(|(role, _)| role)
}

/// Returns the response of the dashboard to the current request.
pub(super) async fn show(connection: &mut ClientConnection<'_>, user: DashboardUser) -> Reply {
    let body = match connection.exchange.request.length {
        Length::None => Vec::new(),
        _ => match read_form(connection, FORM_BYTES_MAX).await {
            Some(form) => form.to_vec(),
            None => return Reply::Last(StatusReply::BODY_TOO_LARGE),
        },
    };
    let Ok(request) = convert_request(&connection.exchange.request, body) else {
        return StatusReply::NO_FILE.into();
    };

    match ask_dashboard(&connection.context.worker.shared.dashboard, request, user).await {
        Some(response) => convert_response(&response),
        None => UNAVAILABLE.into(),
    }
}

/// Queues a request and waits for the response. Returns `None` if the dashboard is not running, is overloaded, or does
/// not respond in time.
async fn ask_dashboard(
    queue: &DashboardQueue,
    request: http::Request<Vec<u8>>,
    user: DashboardUser,
) -> Option<http::Response<Bytes>> {
    let (reply, response) = oneshot::channel();
    queue
        .load_full()?
        .pages
        .try_send(DashboardRequest { request, user, reply })
        .ok()?;

    let received = timeout(RESPONSE_TIMEOUT, response).await.ok()?;
    received.ok()
}

/// Returns the fields for a reply, which writes its length itself.
pub(super) fn convert_fields(headers: &http::HeaderMap) -> Fields {
    let mut fields = Fields::default();
    for (name, value) in headers {
        if name != http::header::CONTENT_LENGTH {
            fields.push(name.as_str().as_bytes(), value.as_bytes());
        }
    }
    fields
}

fn convert_response(response: &http::Response<Bytes>) -> Reply {
    let fields = convert_fields(response.headers());
    let status = response.status().as_u16();
    let body = response.body().to_vec();
    let reason = if status == 403 {
        "refused by the dashboard"
    } else {
        "page of the dashboard"
    };
    Reply::Local(LocalReply::Checked(AuthorizationResponse {
        status,
        fields,
        body,
        reason,
    }))
}

/// Begins a request with the method, the target and the host of this one.
pub(super) fn begin_request(head: &RequestHead) -> http::request::Builder {
    // The reply needs the length of the body, and leaves the body out itself.
    let method = if head.method == Method::Head {
        b"GET"
    } else {
        head.method.as_bytes()
    };

    http::Request::builder()
        .method(method)
        .uri(&head.target[..])
        .header("host", &head.authority[..])
}

fn convert_request(head: &RequestHead, body: Vec<u8>) -> http::Result<http::Request<Vec<u8>>> {
    let mut request = begin_request(head);
    for name in PASSED_FIELDS {
        if let Some(value) = head.fields.first_value(name.as_bytes()) {
            request = request.header(name, value);
        }
    }
    request.body(body)
}
