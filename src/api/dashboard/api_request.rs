//! Requests to the API within the process, with the rights of the visitor. They pass the same router as requests of
//! programs, except for the login.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, Request, StatusCode, header};
use evenkeel_core::http_client::RESPONSE_BYTES_MAX;
use http_body_util::{BodyExt, Limited};
use serde_json::Value;
use tokio::time::timeout;
use tower::ServiceExt;

use super::Dashboard;
use super::layout::PageError;
use super::visitor::Visitor;

/// Time limit for a response. Speed tests and checks of slow nodes take the longest.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// A request to the API.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ApiRequest {
    pub(crate) method: Method,
    /// Path with its query.
    pub(crate) path: String,
    pub(crate) body: Option<Value>,
    /// Expected `ETag` with its quotes. If it has changed, the request changes nothing.
    pub(crate) if_match: Option<String>,
}

/// The response to a successful request.
#[derive(Clone, Debug)]
pub(crate) struct ApiReply {
    pub(crate) body: Value,
    pub(crate) etag: Option<String>,
}

impl ApiRequest {
    pub(crate) fn get(path: String) -> Self {
        Self { method: Method::GET, path, body: None, if_match: None }
    }
}

impl Dashboard {
    /// Sends a request to the API as the visitor, and returns the response, or the error that the API returned.
    pub(crate) async fn send_request(&self, visitor: &Visitor, request: ApiRequest) -> Result<ApiReply, PageError> {
        let ApiRequest { method, path, body, if_match } = request;
        let mut request = Request::builder().method(method).uri(&path);
        if let Some(if_match) = if_match {
            request = request.header(header::IF_MATCH, if_match);
        }
        let body = body.map_or_else(Body::empty, |body| Body::from(body.to_string()));
        let Ok(mut request) = request.body(body) else {
            return Err(PageError::bad_request("The request is not valid", "Check the values of the form."));
        };
        request.extensions_mut().insert(visitor.client);
        request.extensions_mut().insert(visitor.caller.clone());
        let answered = async {
            // The router never fails.
            let response = self.api.clone().oneshot(request).await.unwrap_or_else(|never| match never {});
            let (head, body) = response.into_parts();
            let bytes = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map(http_body_util::Collected::to_bytes);
            (head, bytes.ok().and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok()).unwrap_or_default())
        };
        let Ok((head, body)) = timeout(RESPONSE_TIMEOUT, answered).await else {
            return Err(PageError {
                status: StatusCode::SERVICE_UNAVAILABLE,
                message: "The response took too long".to_owned(),
                hint: "Check the state of the cluster before you try again.".to_owned(),
            });
        };
        if !head.status.is_success() {
            return Err(PageError::from_json(head.status, &body));
        }
        let etag = head.headers.get(header::ETAG).and_then(|etag| etag.to_str().ok()).map(str::to_owned);
        Ok(ApiReply { body, etag })
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::http::HeaderMap;
    use axum::routing::get;
    use evenkeel_core::model::bounds::API_BODY_BYTES_MAX;
    use serde_json::json;

    use super::*;
    use crate::api::access::{ApiClient, UserList};
    use crate::api::problems::Problems;
    use crate::api::tests::{gate, handles};

    #[tokio::test]
    async fn a_response_may_be_longer_than_the_longest_request() {
        // A revision has its whole catalog, and the differences from two others.
        let expected = json!({ "desired": "x".repeat(API_BODY_BYTES_MAX) });
        let text = expected.to_string();
        let api = Router::new().route("/revision", get(move || async move { text }));
        let gate = gate(UserList::default());
        let caller = gate.authenticate(&HeaderMap::new(), ApiClient::LOCAL).await.unwrap();
        let visitor = Visitor { caller, client: ApiClient::LOCAL, token: "".into(), has_session: false };
        let dashboard = Dashboard::new(handles(), gate, api, Problems::new(handles()));
        let reply = dashboard.send_request(&visitor, ApiRequest::get("/revision".to_owned())).await.unwrap();
        assert!(reply.body == expected, "the response is incomplete");
    }
}
