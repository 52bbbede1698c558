//! CORS preflight requests, which browsers send without credentials.

use crate::http::client_connection::ClientConnection;
use crate::http::fields::Fields;
use crate::http::local_reply::{AuthorizationResponse, LocalReply};
use crate::http::message::{Length, Method, RequestHead};
use crate::http::reply::Reply;
use crate::http::upstream::drain_response;

/// Returns true if a request only asks whether a page of another origin may send one.
pub(super) fn is_preflight(request: &RequestHead) -> bool {
    let has = |name: &str| request.fields.first_value(name.as_bytes()).is_some();
    request.method == Method::Options
        && request.length == Length::None
        && !request.upgrade
        && has("origin")
        && has("access-control-request-method")
}

/// Returns only the status and the CORS headers of a reply, because some applications send their pages for any method.
pub(in crate::http) fn reduce_to_cors(connection: &mut ClientConnection<'_>, reply: Reply) -> Reply {
    let exchange = &mut connection.exchange;
    exchange.routed.cookie = None;
    exchange.routed.authorization_cookies.clear();

    let mut fields = Fields::default();
    let status = match reply {
        Reply::Local(LocalReply::Status(_)) | Reply::Last(_) | Reply::ClientGone => return reply,
        Reply::Local(local) => local.status(),
        Reply::File(file) => file.status(),
        Reply::Cached(cached) => cached.status(),
        Reply::ApiStream(stream) => stream.head.status,
        Reply::Node(upstream) => {
            for field in exchange.response.fields.iter().filter(|field| !field.dropped) {
                let name = field.name.to_ascii_lowercase();
                if name.starts_with(b"access-control-") || name == b"vary" {
                    fields.push(field.name, field.value);
                }
            }
            exchange.record_discarded_response(&upstream.picked);
            drain_response(connection, upstream);
            connection.exchange.response.status
        }
    };

    let reason = "CORS preflight without a login";
    Reply::Local(LocalReply::Checked(AuthorizationResponse {
        status,
        fields,
        body: Vec::new(),
        reason,
    }))
}
