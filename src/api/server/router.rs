//! The router, and the layers that all requests pass: checks of host and origin, authentication, and limits for size
//! and time.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::any;
use evenkeel_core::model::bounds::{API_BODY_BYTES_MAX, API_STREAMS_MAX};
use evenkeel_core::sys;
use tokio::sync::Semaphore;
use tower::ServiceBuilder;
use tower_http::limit::RequestBodyLimitLayer;
use tower_http::timeout::TimeoutLayer;

use super::request_body::read_body;
use crate::api::access::{Authenticator, RequiredAccess, UserRole, authorize, reject_cross_site_requests};
use crate::api::dashboard::{Dashboard, add_pages, redirect_browser_to_dashboard, show_error_if_page};
use crate::api::events::stream::EventBroadcaster;
use crate::api::operation::ApiOperation;
use crate::api::operation::error::{ApiError, unify_error_format};
use crate::api::operation::state::{ApiState, SettingsCell};
use crate::api::paths::operations;
use crate::api::problems::Problems;
use crate::api::restart::RestartCell;
use crate::peer::Handles;

/// Time limit for a response, from the end of the request body.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the router of the API and the dashboard. `gate` authenticates the callers.
pub(crate) fn create_router(
    handles: Handles,
    gate: Authenticator,
    settings: SettingsCell,
    restarts: RestartCell,
    problems: Problems,
) -> Router {
    let uptime = sys::now().saturating_duration_since(handles.started);
    let wall_now = sys::wall_now();
    let streams = Arc::new(Semaphore::new(API_STREAMS_MAX));
    let state = ApiState {
        handles: handles.clone(),
        started: wall_now.checked_sub(uptime).unwrap_or(wall_now),
        settings,
        live: EventBroadcaster::default(),
        streams,
        problems: problems.clone(),
        restarts,
    };
    let guarded = |needs: RequiredAccess| from_fn_with_state((gate.clone(), needs), authorize);
    let in_time = TimeoutLayer::with_status_code(StatusCode::SERVICE_UNAVAILABLE, REQUEST_TIMEOUT);
    let api = operations().into_iter().fold(Router::new(), |router, ApiOperation { path, needs, answer, .. }| {
        // The body is read only after authentication, and only for methods that the path supports.
        let layers = ServiceBuilder::new().layer(from_fn(read_body)).layer(in_time);
        router.route(path, answer.route_layer(layers).layer(guarded(needs)))
    });
    let api: Router = api.with_state(state);
    let dashboard = Dashboard::new(handles, gate.clone(), api.clone(), problems);
    let no_path = any(path_not_found)
        // Clients that may not read anything do not learn which paths exist.
        .layer(guarded(RequiredAccess::Role(UserRole::Viewer)))
        .layer(from_fn(redirect_browser_to_dashboard));
    let router = add_pages(api, dashboard)
        .fallback_service(no_path)
        // The framework has a lower limit of its own, which is too small for a catalog.
        .layer(DefaultBodyLimit::disable())
        .layer(RequestBodyLimitLayer::new(API_BODY_BYTES_MAX))
        .layer(from_fn_with_state(gate, reject_cross_site_requests));
    // This needs a second router around the first: the `Allow` header is added only when a response leaves the inner
    // router.
    Router::new().fallback_service(router).layer(from_fn(finish_response))
}

/// Creates the router for a test.
#[cfg(test)]
pub(crate) fn router(handles: Handles, gate: Authenticator, settings: SettingsCell) -> Router {
    create_router(handles.clone(), gate, settings, RestartCell::default(), Problems::new(handles))
}

/// Creates the router for a test of restarts.
#[cfg(test)]
pub(crate) fn router_with_restarts(handles: Handles, gate: Authenticator, restarts: RestartCell) -> Router {
    create_router(handles.clone(), gate, SettingsCell::default(), restarts, Problems::new(handles))
}

async fn path_not_found(uri: Uri) -> ApiError {
    let paths: Vec<&str> = operations().iter().map(|operation| operation.path).collect();
    ApiError::unknown_path(uri.path(), &paths)
}

/// Gives all error responses the same format, and adds headers that keep browsers from caching or running a response.
async fn finish_response(request: Request, next: Next) -> Response {
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let response = unify_error_format(next.run(request).await, &method, uri.path());
    let mut response = show_error_if_page(uri.path(), response).await;
    for (name, value) in [
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; frame-ancestors 'none'"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        // Pages have policies of their own.
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
