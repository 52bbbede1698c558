//! The API of a simulated peer, without sockets.

use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, header};
use serde_json::Value;
use tower::ServiceExt;

use super::router::create_router;
use crate::api::access::Authenticator;
use crate::api::operation::ApiState;
use crate::api::problems::finder::Problems;
use crate::config::{Settings, find_catalog_warnings};
use crate::peer::Peer;

/// The router of a peer, for a client on its machine.
#[derive(Clone, Debug)]
pub struct SimulatedApi(Router);

impl SimulatedApi {
    /// Creates the API of a peer, and starts the child that looks for its problems.
    pub async fn start(peer: &Peer, settings: Settings) -> Self {
        let handles = peer.handles();
        handles.set_settings(&settings.peer, Vec::new(), find_catalog_warnings);
        let gate = Authenticator::new(
            Arc::new(ArcSwap::from_pointee(settings.api)),
            Arc::clone(&handles.limits.limiter),
        );
        let problems = Problems::new(handles.clone());
        peer.add(problems.child()).await.expect("a new peer takes a child");

        Self(create_router(
            ApiState::new(problems, Default::default(), Default::default()),
            gate,
        ))
    }

    /// Sends a request, and returns the status and the body of its response. A `body` of `null` is left out.
    pub fn call(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> impl Future<Output = (u16, Value)> + Send + use<> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "localhost");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = match body {
            Value::Null => request.body(Body::empty()),
            body => request
                .header(header::CONTENT_TYPE, "application/json")
                .body(Body::from(body.to_string())),
        };

        let responding = self
            .0
            .clone()
            .oneshot(request.expect("a simulation sends valid requests"));
        async {
            let Ok(response) = responding.await;
            let (head, body) = response.into_parts();
            let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
            (head.status.as_u16(), serde_json::from_slice(&body).unwrap_or_default())
        }
    }
}
