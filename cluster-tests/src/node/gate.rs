//! Holds responses back until a test releases them, and a gRPC service that does so.

use axum::Router;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

/// A point at which responses wait. It is closed at first, and all clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct ResponseGate(watch::Sender<bool>);

impl ResponseGate {
    /// The name of the service whose health calls wait at the gate before the head of their response.
    pub const HELD_SERVICE: &str = "held";

    /// Lets all responses go on.
    pub fn open(&self) {
        self.0.send_replace(true);
    }

    /// Returns the number of responses that wait. The response to a canceled request no longer counts.
    pub fn waiting(&self) -> usize {
        self.0.receiver_count()
    }

    /// Waits until the gate is open.
    pub async fn pass(&self) {
        let mut state = self.0.subscribe();
        state.wait_for(|is_open| *is_open).await.expect("the gate exists");
    }

    /// Returns a stream that yields `first` at once, and `last` when the gate is open.
    pub fn between<T: Copy>(&self, first: T, last: T) -> impl Stream<Item = T> + use<T> {
        let opening = WatchStream::new(self.0.subscribe()).filter(|is_open| *is_open).take(1);
        tokio_stream::once(first).chain(opening.map(move |_| last))
    }

    /// Returns a gRPC health service. `Check` responds with `Serving`. `Watch` sends `Serving`, waits at the gate,
    /// sends `NotServing`, and ends.
    pub fn health_service(&self) -> Router {
        Router::new().fallback_service(HealthServer::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl Health for ResponseGate {
    type WatchStream = BoxStream<HealthCheckResponse>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if request.get_ref().service == Self::HELD_SERVICE {
            self.pass().await;
        }
        Ok(Response::new(HealthCheckResponse {
            status: ServingStatus::Serving.into(),
        }))
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let first = self.check(request).await?.into_inner();
        let last = HealthCheckResponse {
            status: ServingStatus::NotServing.into(),
        };
        let messages: Self::WatchStream = Box::pin(self.between(first, last).map(Ok::<_, Status>));
        Ok(Response::new(messages))
    }
}
