//! The router, and the layers that all requests pass: checks of host and origin, authentication, and limits for size
//! and time.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Request};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_request};
use axum::response::Response;
use axum::routing::{MethodFilter, any, on};
use evenkeel_core::model::bounds::API_BODY_BYTES_MAX;
use tower::{ServiceBuilder, ServiceExt};
use tower_http::limit::RequestBodyLimitLayer;
use tower_http::timeout::TimeoutLayer;

use super::BoundApi;
use super::request_body::read_body;
use crate::api::access::gate::{ApiClient, confine_clients_of_listeners};
use crate::api::access::{Authenticator, RequiredAccess, UserRole, authorize, reject_cross_site_requests};
use crate::api::operation::endpoint::Endpoint;
use crate::api::operation::error::{ApiError, unify_error_format};
use crate::api::operation::{ApiRoute, ApiState, REQUEST_TIMEOUT};
use crate::api::problems::finder::Problems;
use crate::api::subjects::{endpoints, public_endpoints};
#[cfg(feature = "dashboard")]
use crate::api::{dashboard, pages};
use crate::peer::Handles;

/// Creates the router of the API and the dashboard. `gate` authenticates the callers.
pub(crate) fn create_router(api: ApiState, gate: Authenticator) -> Router {
    route_by_socket(endpoints, api, gate)
}

/// Creates the router for a program that serves the API itself. Its clients are known by their [`ConnectInfo`].
pub(crate) fn router_for_program(handles: &Handles, bound: &BoundApi) -> Router {
    let gate = Authenticator::new(Arc::clone(bound.settings()), Arc::clone(&handles.limits.limiter));
    let api = ApiState::new(
        Problems::new(handles.clone()),
        bound.shown_settings(),
        bound.restart_cell(),
    );

    create_router(api, gate).layer(map_request(async |mut request: Request| {
        let from = request
            .extensions()
            .get::<ConnectInfo<SocketAddr>>()
            .map(|from| from.ip());
        request
            .extensions_mut()
            .insert(ApiClient::Ip(from.unwrap_or(Ipv4Addr::UNSPECIFIED.into())));
        request
    }))
}

/// Returns a router that passes each request to one of two inner routers. Clients of the command socket
/// (`ApiClient::Owner`) get all operations. Other clients get a router without the operations of that socket, so that
/// not even an `Allow` header reveals them.
fn route_by_socket(endpoints: fn() -> Vec<Endpoint>, api: ApiState, gate: Authenticator) -> Router {
    let pages = Router::new();
    #[cfg(feature = "dashboard")]
    let pages = dashboard::add_pages(
        pages,
        pages::pages(),
        dashboard::Dashboard::new(api.clone(), gate.clone(), &pages::ACTIONS),
    );

    let public_endpoints = endpoints()
        .into_iter()
        .filter(|endpoint| endpoint.route.access != RequiredAccess::CommandSocket);
    let public_router = route_requests(public_endpoints, pages.clone(), &api, &gate);
    let owner_router = Arc::new(OnceLock::new());

    let dispatch = move |request: Request| match ApiClient::from_extensions(request.extensions()) {
        ApiClient::Owner => owner_router
            .get_or_init(|| route_requests(endpoints(), pages, &api, &gate))
            .clone()
            .oneshot(request),
        _ => public_router.oneshot(request),
    };

    // `finish_response` needs the `Allow` header, which axum adds only when a response leaves an inner router.
    Router::new().fallback(dispatch).layer(from_fn(finish_response))
}

/// Creates the router for a site. Each request must come with the `Caller` of its token. Browsers add no token by
/// themselves, so host and origin need no check.
pub(super) fn router_for_site(api: &ApiState, gate: &Authenticator) -> Router {
    let operations = route_operations(public_endpoints().collect(), Router::new(), api, gate);
    Router::new()
        .fallback_service(operations)
        .layer(from_fn(finish_response))
}

fn route_requests(
    endpoints: impl IntoIterator<Item = Endpoint>,
    pages: Router,
    api: &ApiState,
    gate: &Authenticator,
) -> Router {
    route_operations(endpoints.into_iter().collect(), pages, api, gate)
        .layer(from_fn_with_state(gate.clone(), reject_cross_site_requests))
        .layer(from_fn_with_state(gate.clone(), confine_clients_of_listeners))
}

fn route_operations(endpoints: Vec<Endpoint>, pages: Router, api: &ApiState, gate: &Authenticator) -> Router {
    let time_limit = TimeoutLayer::with_status_code(StatusCode::SERVICE_UNAVAILABLE, REQUEST_TIMEOUT);

    let mut operations: Router = Router::new();
    for endpoint in endpoints.into_iter().map(Arc::new) {
        let ApiRoute {
            method, path, access, ..
        } = endpoint.route.clone();
        let api = api.clone();
        let method = MethodFilter::try_from(method).expect("operations have the usual methods");
        let handler = on(method, move |path, request| async move {
            endpoint.serve(api, path, request).await
        });

        // The body is read only after authentication, and only for methods that the path supports.
        let handler = handler.route_layer(ServiceBuilder::new().layer(from_fn(read_body)).layer(time_limit));
        let handler = handler.layer(from_fn_with_state((gate.clone(), access), authorize));
        operations = operations.route(path, handler);
    }

    let no_path = any(path_not_found)
        // Clients that may not read anything do not learn which paths exist.
        .layer(from_fn_with_state(
            (gate.clone(), RequiredAccess::Role(UserRole::Viewer)),
            authorize,
        ));
    #[cfg(feature = "dashboard")]
    let no_path = no_path.layer(from_fn(dashboard::redirect_browser_to_dashboard));

    operations
        .merge(pages)
        .fallback_service(no_path)
        // The framework has a lower limit of its own, which is too small for a catalog.
        .layer(DefaultBodyLimit::disable())
        .layer(RequestBodyLimitLayer::new(API_BODY_BYTES_MAX))
}

/// Creates the router for a test.
#[cfg(test)]
pub(crate) fn router(handles: Handles, gate: Authenticator) -> Router {
    create_router(crate::api::tests::api_state(handles), gate)
}

async fn path_not_found(uri: Uri) -> ApiError {
    let paths: Vec<&str> = public_endpoints().map(|endpoint| endpoint.route.path).collect();
    ApiError::unknown_path(uri.path(), &paths)
}

/// Gives all error responses the same format, and adds headers that keep browsers from caching or running a response.
pub(super) async fn finish_response(request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let uri = request.uri().clone();

    let mut response = unify_error_format(next.run(request).await, &method, uri.path());
    #[cfg(feature = "dashboard")]
    {
        response = dashboard::show_error_if_page(uri.path(), response).await;
    }

    for (name, value) in [
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; frame-ancestors 'none'",
        ),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        // Pages have policies of their own.
        response
            .headers_mut()
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {

    use axum::body::Body;
    use http_body_util::BodyExt;
    use schemars::JsonSchema;
    use serde::Deserialize;

    use super::*;
    use crate::api::access::UserList;
    use crate::api::dashboard::visitor::{LoginKind, Visitor};
    use crate::api::operation::{Call, Operation};
    use crate::api::tests::{api_state, gate, handles};

    #[derive(Deserialize, JsonSchema, serde::Serialize)]
    struct ShowKey {}

    impl Operation for ShowKey {
        const ROUTE: ApiRoute = ApiRoute::get("/api/v1/key", "Get a key").with_access(RequiredAccess::CommandSocket);
        type Response = &'static str;

        async fn run(self, _: &mut Call) -> Result<Self::Response, ApiError> {
            Ok("secret")
        }
    }

    #[tokio::test]
    async fn an_operation_for_the_command_socket_does_not_exist_elsewhere() {
        let send = async |router: Router, method: &str, client: ApiClient| {
            let request = Request::builder()
                .method(method)
                .uri("/api/v1/key")
                .header(header::HOST, "localhost");
            let response = router
                .oneshot(request.extension(client).body(Body::empty()).unwrap())
                .await
                .unwrap();
            let allow = response.headers().get(header::ALLOW).cloned();
            (
                response.status(),
                allow,
                response.into_body().collect().await.unwrap().to_bytes(),
            )
        };
        let gate = gate(UserList::default());
        let dashboard = dashboard::Dashboard::new(api_state(handles()), gate.clone(), &pages::ACTIONS);
        let with_key = route_by_socket(|| vec![Endpoint::of::<ShowKey>()], dashboard.api.clone(), gate.clone());
        let caller = gate.authenticate(&Default::default(), ApiClient::LOCAL).await.unwrap();
        let visitor = Visitor {
            caller,
            client: ApiClient::LOCAL,
            token: "".into(),
            login: LoginKind::Header,
            may_edit: false,
        };
        assert_eq!(
            dashboard.call(&visitor, ShowKey {}, None).await.unwrap_err().status,
            StatusCode::NOT_FOUND
        );
        assert_eq!(
            send(with_key.clone(), "GET", ApiClient::Owner).await,
            (StatusCode::OK, None, "\"secret\"".into())
        );
        for (method, client) in [
            ("GET", ApiClient::LOCAL),
            ("GET", ApiClient::Unix),
            ("POST", ApiClient::LOCAL),
        ] {
            let unknown_path = send(router(handles(), gate.clone()), method, client).await;
            assert_eq!(unknown_path.0, StatusCode::NOT_FOUND);
            assert_eq!(
                send(with_key.clone(), method, client).await,
                unknown_path,
                "{method} from {client}"
            );
        }
    }
}
