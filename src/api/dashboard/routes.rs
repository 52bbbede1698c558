//! The paths of the dashboard, and the errors of the API's layers as pages.

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use http_body_util::{BodyExt, Limited};
use tower_http::limit::RequestBodyLimitLayer;
use tower_http::timeout::TimeoutLayer;

use super::layout::PageError;
use super::visitor::require_login;
use super::{Dashboard, action_pages, assets, login};
use crate::api::access::origin::check_origin;
use crate::api::operation::REQUEST_TIMEOUT;
use crate::api::server::request_body::read_body;

/// Maximum size of a form.
const FORM_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of an error response.
const ERROR_BYTES_MAX: usize = 1024 * 1024;

/// Adds the pages of the subjects to a router, with those for logins and actions.
pub(crate) fn add_pages(router: Router, pages: Router<Dashboard>, dashboard: Dashboard) -> Router {
    let pages = with_actions(pages)
        .route("/ui/logout", post(login::log_out))
        // Everything above needs a login, and everything below does not.
        .route_layer(from_fn_with_state(dashboard.clone(), require_login))
        .route("/ui/login", get(login::show).post(login::log_in));
    router.merge(with_assets_and_limits(pages).with_state(dashboard))
}

/// Returns the pages for a site, whose requests come with their visitor. It has neither the API nor its login.
pub(crate) fn pages_of_site(pages: Router<Dashboard>, dashboard: Dashboard) -> Router {
    let same_origin = async |request: Request, next: Next| {
        check_origin(&request, true)?;
        Ok::<_, PageError>(next.run(request).await)
    };
    let pages = with_actions(pages)
        .route("/", get(|| async { Redirect::to("/ui/") }))
        .fallback(page_not_found);
    with_assets_and_limits(pages)
        .layer(from_fn(same_origin))
        .with_state(dashboard)
}

fn with_actions(pages: Router<Dashboard>) -> Router<Dashboard> {
    pages
        .route(
            "/ui/actions/{action}",
            get(action_pages::show_form).post(action_pages::start),
        )
        .route("/ui/runs/{id}", get(action_pages::show_run))
        .route("/ui/{*path}", get(page_not_found))
}

fn with_assets_and_limits(pages: Router<Dashboard>) -> Router<Dashboard> {
    pages
        .route("/ui", get(|| async { Redirect::permanent("/ui/") }))
        .route("/ui/style.css", get(assets::style))
        .route("/ui/script.js", get(assets::script))
        .route("/ui/icon.svg", get(assets::icon))
        .layer(from_fn(read_body))
        .layer(RequestBodyLimitLayer::new(FORM_BYTES_MAX))
        .layer(TimeoutLayer::with_status_code(
            StatusCode::SERVICE_UNAVAILABLE,
            REQUEST_TIMEOUT,
        ))
}

async fn page_not_found(uri: Uri) -> PageError {
    PageError::not_found(
        &format!("There is no page {}", uri.path()),
        "The address may be misspelled.",
    )
}

/// Sends browsers from `/` to the dashboard. Programs get the same response as before.
pub(crate) async fn redirect_browser_to_dashboard(request: Request, next: Next) -> Response {
    if request.uri().path() == "/" && request.method() == Method::GET && accepts_html(request.headers()) {
        return Redirect::to("/ui/").into_response();
    }
    next.run(request).await
}

/// Returns true if the client asks for HTML by name, as browsers do.
fn accepts_html(fields: &HeaderMap) -> bool {
    let kinds = fields
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|field| field.to_str().ok());
    kinds
        .flat_map(|field| field.split(','))
        .any(|kind| kind.trim().starts_with("text/html"))
}

/// Converts an error response of the API's layers into a page, if the request was for one.
pub(crate) async fn show_error_if_page(path: &str, response: Response) -> Response {
    let is_page = path == "/ui" || path.starts_with("/ui/");
    let is_json = response
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/json");
    let status = response.status();
    let is_error = status.is_client_error() || status.is_server_error();
    let needs_error_page = is_page && is_json && is_error;
    if !needs_error_page {
        return response;
    }

    let (mut head, body) = response.into_parts();
    let bytes = Limited::new(body, ERROR_BYTES_MAX)
        .collect()
        .await
        .map(http_body_util::Collected::to_bytes);
    let error = bytes
        .ok()
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default();
    let page = PageError::from_json(status, &error).into_response();

    // The page keeps the other headers of the error, such as `Allow` and `Retry-After`.
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.remove(header::WWW_AUTHENTICATE);
    let (page_head, page_body) = page.into_parts();
    head.headers.extend(page_head.headers);
    Response::from_parts(head, Body::new(page_body))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn only_browsers_ask_for_html_by_name() {
        for (accept, expected) in [
            ("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", true),
            ("application/json, text/html", true),
            ("*/*", false),
            ("application/json", false),
        ] {
            let fields = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(accepts_html(&fields), expected, "{accept}");
        }
        assert!(!accepts_html(&HeaderMap::new()));
    }
}
