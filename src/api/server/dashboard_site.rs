//! Serves the requests that workers pass on for sites that show the dashboard.

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Request, Response};
use axum::middleware::from_fn;
use evenkeel_proxy::{DashboardRequest, DashboardSenders};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tower::ServiceExt;

use super::router::finish_response;
use super::site_api;
use crate::api::access::Authenticator;
use crate::api::dashboard::visitor::Visitor;
use crate::api::dashboard::{Dashboard, pages_of_site};
use crate::api::operation::ApiState;
use crate::api::pages;

/// Maximum number of requests that are served at the same time, and of those that wait.
const REQUESTS_MAX: usize = 64;
const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Responds to the requests that proxy workers pass on from sites that show the dashboard. Runs until it is dropped.
pub(super) async fn serve_sites(api: ApiState, gate: Authenticator) {
    let (page_queue, page_requests) = mpsc::channel(REQUESTS_MAX);
    let (api_queue, api_requests) = mpsc::channel(site_api::REQUESTS_MAX);
    let senders = DashboardSenders {
        pages: page_queue,
        api: api_queue,
    };
    api.problems.handles().dashboard.store(Some(senders.into()));

    tokio::join!(
        serve_pages(&api, &gate, page_requests),
        site_api::serve_requests(&api, &gate, api_requests),
    );
}

async fn serve_pages(api: &ApiState, gate: &Authenticator, mut requests: mpsc::Receiver<DashboardRequest>) {
    let mut router = None;
    let mut running = JoinSet::new();
    while let Some(DashboardRequest { request, user, reply }) = requests.recv().await {
        // Finished tasks must not count toward the limit.
        while running.try_join_next().is_some() {}
        if running.len() >= REQUESTS_MAX {
            running.join_next().await;
        }

        // The router is built on the first request, because most peers have no site with the dashboard.
        let router: &Router = router.get_or_insert_with(|| {
            let dashboard = Dashboard::new(api.clone(), gate.clone(), &pages::ACTIONS);
            pages_of_site(pages::pages(), dashboard).layer(from_fn(finish_response))
        });

        let mut request = request.map(Body::from);
        request.extensions_mut().insert(Visitor::from_site(user, gate));
        running.spawn(respond(router.clone(), request, reply));
    }
}

/// Handles one request, and sends the response with its whole body to the worker that waits for `reply`.
async fn respond(router: Router, request: Request<Body>, reply: oneshot::Sender<Response<Bytes>>) {
    let Ok(response) = router.oneshot(request).await;
    let (head, body) = response.into_parts();
    // If the body cannot be read, `reply` is dropped, and the worker responds with 503.
    if let Ok(body) = to_bytes(body, PAGE_BYTES_MAX).await {
        // Sending fails if the client has disconnected, because the worker then stops waiting.
        let _ = reply.send(Response::from_parts(head, body));
    }
}
