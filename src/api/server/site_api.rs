//! Serves the API at sites with `dashboard.api`. No request reaches the router without HTTPS and a shared token.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use evenkeel_core::model::bounds::API_STREAMS_MAX;
use evenkeel_core::sys;
use evenkeel_proxy::{REVISION_FIELD, SiteApiContent, SiteApiRequest};
use http_body_util::BodyExt;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tower::ServiceExt;

use super::router::router_for_site;
use crate::api::access::{ApiClient, Authenticator, Caller};
use crate::api::operation::write::wait_for_current_view;
use crate::api::operation::{ApiError, ApiState, ServerErrorCode};
use crate::peer::Handles;

/// Maximum number of requests that are served at the same time, and of those that wait. Event streams take at most half
/// of the places, and requests without a valid token take none.
pub(super) const REQUESTS_MAX: usize = 2 * API_STREAMS_MAX;
/// Interval at which a stream checks whether its token is still valid.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for a revision that the client has seen at another peer. Then this peer responds with what it has.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);

type ReplySender = oneshot::Sender<Response<SiteApiContent>>;

/// Responds to the requests that workers pass on. Runs until it is dropped.
pub(super) async fn serve_requests(api: &ApiState, gate: &Authenticator, mut requests: mpsc::Receiver<SiteApiRequest>) {
    let handles = api.problems.handles();
    let mut router = None;
    let mut running = JoinSet::new();

    while let Some(passed) = requests.recv().await {
        // Finished tasks must not count toward the limit.
        while running.try_join_next().is_some() {}

        match admit(handles, gate, &passed, running.len()) {
            Ok(caller) => {
                // The router is built on the first request, because most peers have no site with the API.
                let router: &Router = router.get_or_insert_with(|| router_for_site(api, gate));
                running.spawn(respond(router.clone(), handles.clone(), caller, passed));
            }
            Err(error) => send_whole(with_site_headers(error.into_response(), handles), passed.reply).await,
        }
    }
}

/// Returns the caller of a request that may reach the router, while `active` other requests are served.
fn admit(handles: &Handles, gate: &Authenticator, passed: &SiteApiRequest, active: usize) -> Result<Caller, ApiError> {
    if !passed.is_secure {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "https_required",
            "The API of a site needs HTTPS",
            "Use https://. If this request had a token, others may have read it: use `evenkeel tokens revoke`.",
        ));
    }

    let caller = gate.authenticate_at_site(&handles.tokens, passed.request.headers(), ApiClient::Ip(passed.client))?;
    if active >= REQUESTS_MAX {
        return Err(ApiError::unavailable(
            ServerErrorCode::Busy,
            format!("This peer already serves {REQUESTS_MAX} requests for the API, the maximum"),
            "Nothing was changed. Try again in a second.",
        ));
    }
    Ok(caller)
}

async fn respond(router: Router, handles: Handles, caller: Caller, passed: SiteApiRequest) {
    let mut request: Request = passed.request.map(Body::new);
    request.extensions_mut().insert(ApiClient::Ip(passed.client));
    request.extensions_mut().insert(caller.clone());

    let seen_revision = revision_seen_by_client(request.headers());
    if let Some(revision) = seen_revision {
        catch_up(&handles, revision).await;
    }

    let Ok(response) = router.oneshot(request).await;
    let response = with_site_headers(response, &handles);
    let is_whole = response.body().size_hint().exact().is_some();
    if is_whole {
        send_whole(response, passed.reply).await;
    } else {
        send_stream(response, passed.reply, &caller).await;
    }
}

fn revision_seen_by_client(headers: &HeaderMap) -> Option<u64> {
    headers.get(REVISION_FIELD)?.to_str().ok()?.parse().ok()
}

fn applied_revision(handles: &Handles) -> u64 {
    match handles.catalog.applied().revision() {
        Some(revision) => revision.get(),
        None => 0,
    }
}

/// Waits until this peer uses a revision, so that a command does not see its own change disappear.
async fn catch_up(handles: &Handles, revision: u64) {
    let deadline = sys::now() + CATCH_UP_MAX;
    while applied_revision(handles) < revision && sys::now() < deadline {
        sleep(CATCH_UP_INTERVAL).await;
    }
    wait_for_current_view(handles).await;
}

fn with_site_headers(mut response: Response, handles: &Handles) -> Response {
    let headers = response.headers_mut();
    headers.insert(REVISION_FIELD, HeaderValue::from(applied_revision(handles)));
    // With `Basic`, browsers would ask for a password that cannot work.
    if headers.contains_key(header::WWW_AUTHENTICATE) {
        headers.insert(
            header::WWW_AUTHENTICATE,
            HeaderValue::from_static("Bearer realm=\"evenkeel\""),
        );
    }
    response
}

/// Sends a response whose body is already in memory.
async fn send_whole(response: Response, reply: ReplySender) {
    let (head, body) = response.into_parts();
    if let Ok(body) = to_bytes(body, usize::MAX).await {
        // Sending fails if the worker has stopped waiting.
        let _ = reply.send(Response::from_parts(head, SiteApiContent::Whole(body)));
    }
}

/// Sends a stream until it ends, its client disconnects, or its token is no longer valid.
async fn send_stream(response: Response, reply: ReplySender, caller: &Caller) {
    let (head, body) = response.into_parts();
    let (out, parts) = mpsc::channel(1);
    // If sending fails, `out` is closed.
    let _ = reply.send(Response::from_parts(head, SiteApiContent::Stream(parts)));

    let losing_client = async {
        while caller.is_still_valid() && !out.is_closed() {
            sleep(TOKEN_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = copy_body(body, &out) => {}
        () = losing_client => {}
    }
}

async fn copy_body(mut body: Body, out: &mpsc::Sender<Bytes>) {
    while let Some(Ok(frame)) = body.frame().await {
        let Ok(data) = frame.into_data() else { continue };
        if out.send(data).await.is_err() {
            return;
        }
    }
}
