//! Passes the requests for the API of a site with `dashboard.api` to the API of the same process.
//!
//! The API gets the head first. It asks for the body only after it has checked the token and its role, and it limits
//! the size of the body and the time for it.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::route::RouteDecision;
use evenkeel_core::route::path::without_query;
use evenkeel_core::sys;
use http::HeaderValue;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::body::{DecodeStep, Decoder, Encoder};
use super::body_buffer::ask_for_body;
use super::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use super::dashboard::{begin_request, convert_fields};
use super::encoded_message::{EncodedMessage, write_while_read};
use super::fields::Fields;
use super::forward::{ResponsePlan, write_response_head};
use super::local_reply::{AuthorizationResponse, LocalReply};
use super::message::{Length, Method, RequestHead, ResponseHead};
use super::reply::{Reply, record_disconnect};
use super::status_reply::{StatusReply, reason_phrase};
use crate::client_disconnect::run_until_disconnect;
use crate::listener_counters::increment;
use crate::site_api_request::{
    REVISION_FIELD, SiteApiContent, SiteApiRequest, SiteApiUpload, UploadPart, UploadSender,
};
use crate::stream::Framed;

/// The headers that the API gets, beside `Host` and `Content-Length`. Only the token names the caller.
const PASSED_FIELDS: [&str; 8] = [
    "accept",
    "authorization",
    "content-type",
    "idempotency-key",
    "if-match",
    "if-none-match",
    "last-event-id",
    REVISION_FIELD,
];
/// Time limit for the head of a response. It is above the API's own limits for a body and a response together.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);
/// Interval at which a silent stream checks whether the peer shuts down.
const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REASON: &str = "response of the API";

const NOT_QUEUED: &str = concat!(
    r#"{"error":{"code":"busy","message":"The API of this peer is off or overloaded","#,
    r#""hint":"Nothing was changed. Try again in a second."}}"#
);
const NO_RESPONSE: &str = concat!(
    r#"{"error":{"code":"too_slow","message":"The API of this peer has not responded","#,
    r#""hint":"Check with GET whether a change was made, and try again."}}"#
);

/// A response of the API whose body is still being produced.
pub(crate) struct ApiStream {
    pub(super) head: ResponseHead,
    parts: mpsc::Receiver<Bytes>,
}

/// Returns true if a request ends at a dashboard with `api`, and has a path of the API. Whatever else the path may
/// mean, such a request reaches neither a page nor a node.
pub(crate) fn is_for_api(decision: &RouteDecision, request: &RequestHead) -> bool {
    let dashboard = decision.dashboard().and_then(|route| route.then.dashboard.as_ref());
    dashboard.is_some_and(|dashboard| dashboard.api) && is_api_path(without_query(&request.target))
}

fn is_api_path(path: &[u8]) -> bool {
    path.starts_with(b"/api/") || path == b"/metrics" || path == b"/health"
}

/// Returns the response of the API to the current request.
pub(super) async fn call(connection: &mut ClientConnection<'_>) -> Reply {
    let ClientConnection { context, exchange, .. } = &*connection;
    let (upload, body) = SiteApiUpload::channel();
    let Ok(request) = convert_request(&exchange.request, body) else {
        return StatusReply::NO_FILE.into();
    };

    let (reply, response) = oneshot::channel();
    let request = SiteApiRequest {
        request,
        client: exchange.routed.client,
        is_secure: exchange.routed.scheme(context.listener).is_secure(),
        reply,
    };
    let queues = context.worker.shared.dashboard.load_full();
    let is_queued = queues.is_some_and(|queues| queues.api.try_send(request).is_ok());
    if !is_queued {
        return unavailable(NOT_QUEUED);
    }

    // The API responds to a broken body too, so only its response ends the wait.
    let uploading = async {
        pass_body(connection, upload).await;
        pending().await
    };
    let received = tokio::select! {
        biased;
        received = timeout(RESPONSE_TIMEOUT, response) => received,
        never = uploading => never,
    };
    match received {
        Ok(Ok(response)) => convert_response(response, &connection.exchange.request),
        _ => unavailable(NO_RESPONSE),
    }
}

/// Passes the body of the request to the API, once that wants it. Returns `None` if the API has not got all of it.
async fn pass_body(connection: &mut ClientConnection<'_>, upload: UploadSender) -> Option<()> {
    upload.wanted.await.ok()?;

    // The response may come in the middle of the body, whose rest must not be taken for the next request.
    let was_persistent = std::mem::take(&mut connection.exchange.request.persistent);
    if connection.exchange.request.expects_continue {
        ask_for_body(connection).await.continue_value()?;
    }

    let ClientConnection {
        context,
        client,
        exchange,
        ..
    } = connection;
    let mut decoder = Decoder::for_request(&exchange.request, None);
    let mut trailers = Fields::default();
    loop {
        match decoder.decode_next(client.input.filled(), &mut trailers).ok()? {
            DecodeStep::Data { skip, len } => {
                let data = Bytes::copy_from_slice(&client.input.filled()[skip..skip + len]);
                client.input.consume(skip + len);
                upload.parts.send(UploadPart::Data(data)).await.ok()?;
            }
            DecodeStep::More { skip } => {
                client.input.consume(skip);
                let count = poll_fn(|cx| client.poll_fill(cx, &context.worker.buffers)).await.ok()?;
                if count == 0 {
                    decoder.end_input().ok()?;
                }
            }
            DecodeStep::End { skip } => {
                client.input.consume(skip);
                break;
            }
        }
    }

    exchange.request.length = Length::None;
    exchange.request.persistent = was_persistent;
    upload.parts.send(UploadPart::End).await.ok()
}

fn convert_request(head: &RequestHead, body: SiteApiUpload) -> http::Result<http::Request<SiteApiUpload>> {
    let mut request = begin_request(head);
    if let Length::Counted(length) = head.length {
        request = request.header("content-length", HeaderValue::from(length));
    }

    // Repeated fields stay repeated, so that the API rejects them as it does at its own address.
    for field in head.fields.iter().filter(|field| !field.dropped) {
        let has_name = |name: &&str| field.name.eq_ignore_ascii_case(name.as_bytes());
        if let Some(name) = PASSED_FIELDS.into_iter().find(has_name) {
            let mut value = HeaderValue::from_bytes(field.value)?;
            value.set_sensitive(true);
            request = request.header(name, value);
        }
    }
    request.body(body)
}

fn convert_response(response: http::Response<SiteApiContent>, request: &RequestHead) -> Reply {
    let status = response.status().as_u16();
    let fields = convert_fields(response.headers());

    match response.into_body() {
        SiteApiContent::Whole(body) => whole_reply(status, fields, body.into()),
        SiteApiContent::Stream(_) if request.method == Method::Head => whole_reply(status, fields, Vec::new()),
        SiteApiContent::Stream(parts) => {
            let head = ResponseHead {
                status,
                reason: reason_phrase(status).into(),
                fields,
                length: Length::Chunked,
                ..ResponseHead::default()
            };
            Reply::ApiStream(Box::new(ApiStream { head, parts }))
        }
    }
}

fn unavailable(error: &str) -> Reply {
    let mut fields = Fields::default();
    fields.push(b"Content-Type", b"application/json");
    fields.push(b"Retry-After", b"1");
    // Commands recognize a site by this header, and then try another peer.
    fields.push(REVISION_FIELD.as_bytes(), b"0");
    whole_reply(503, fields, error.into())
}

fn whole_reply(status: u16, fields: Fields, body: Vec<u8>) -> Reply {
    let reason = match status {
        401 => "the API needs a valid token",
        403 => "refused by the API",
        _ => REASON,
    };
    Reply::Local(LocalReply::Checked(AuthorizationResponse {
        status,
        fields,
        body,
        reason,
    }))
}

/// Sends a stream until the API ends it, the client disconnects or stops reading, or the peer shuts down.
pub(super) async fn send_stream(connection: &mut ClientConnection<'_>, stream: ApiStream) -> ConnectionAction {
    let ApiStream { head, mut parts } = stream;
    let ClientConnection {
        context,
        client,
        timer,
        exchange,
    } = &mut *connection;
    increment(&context.listener.counts.answers_own);
    exchange.record(|note| note.record_local_reply(head.status, REASON, 0));

    let plan = ResponsePlan::new(&exchange.request, &head, false);
    let message = context.worker.with_date(sys::now(), |date| {
        let edits = exchange
            .routed
            .response_edits(context.listener, &exchange.request, head.status);
        let write = |out: &mut Vec<u8>| write_response_head(&exchange.request, &head, plan, date, edits.as_ref(), out);
        EncodedMessage::new(write, &[], Encoder::Plain)
    });

    let mut is_connected = message.send_without_end(&mut client.io).await;
    while is_connected {
        let next = pin!(next_part(context, &mut parts));
        let Some(part) = run_until_disconnect(client, timer, &context.worker.buffers, next).await else {
            break;
        };

        let mut out = Vec::new();
        match &part {
            Some(data) => plan.encoder.write_data(data, &mut out),
            None => plan.encoder.write_end(&Fields::default(), &mut out),
        }
        is_connected = write_while_read(&mut client.io, &out).await;
        exchange.record(|note| note.record_local_reply(head.status, REASON, out.len() as u64));

        if part.is_none() {
            if is_connected && client.io.send_end(&Fields::default()).is_ok() {
                return ConnectionAction::Close;
            }
            break;
        }
    }
    record_disconnect(connection)
}

/// Returns the next part of a stream, or `None` at its end. A stream never delays a shutdown: its client resumes at
/// another peer.
async fn next_part(context: &ConnectionContext<'_>, parts: &mut mpsc::Receiver<Bytes>) -> Option<Bytes> {
    while !context.worker.is_draining() {
        if let Ok(part) = timeout(SHUTDOWN_CHECK_INTERVAL, parts.recv()).await {
            return part;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_api_gets_no_cookie_and_no_claimed_author() {
        let mut head = RequestHead {
            target: b"/api/v1/nodes".to_vec(),
            authority: b"lb.test".to_vec(),
            ..RequestHead::default()
        };
        for name in [
            "Cookie",
            "Evenkeel-User",
            "Evenkeel-Sudo-User",
            "Authorization",
            "AUTHORIZATION",
        ] {
            head.fields.push(name.as_bytes(), b"secret");
        }

        let request = convert_request(&head, SiteApiUpload::channel().1).unwrap();
        assert_eq!(request.headers().get_all("authorization").iter().count(), 2);
        assert_eq!(request.headers().len(), 3);
        assert!(!format!("{request:?}").contains("secret"));
    }

    #[test]
    fn errors_of_the_worker_have_the_format_of_the_api() {
        for (text, code) in [(NOT_QUEUED, "busy"), (NO_RESPONSE, "too_slow")] {
            let json: serde_json::Value = serde_json::from_str(text).unwrap();
            assert_eq!(json["error"]["code"], code);
            assert!(json["error"]["message"].is_string() && json["error"]["hint"].is_string());
        }
    }
}
