//! The tower service through which a program sends HTTP requests and gRPC calls to a pool.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Request, Response, Version};
use hyper::body::Body;
use tower::{BoxError, Service};

use super::grpc::to_status_fields;
use super::pending_call::PendingCall;
use super::request_body::RequestBody;
use super::{CallError, CallTarget, PoolResponseBody};

/// A [`tower::Service`] that sends each request to a node of a pool. Cheap to clone; all clones share connections.
///
/// `Pool::http` and `Pool::grpc` return it. The timeouts and retries of the pool apply. Each response of a node has a
/// [`RespondingNode`](super::RespondingNode) in its extensions. `evenkeel requests` lists the calls that fail.
///
/// # gRPC
///
/// The service of `Pool::grpc` takes the place of tonic's `Channel`, and gives a client these status codes:
///
/// | failure | code |
/// | --- | --- |
/// | the deadline passes before the response begins | `Cancelled` |
/// | there is no pool or no node, or no node accepts a connection | `Unavailable` |
/// | the node is frozen, or exceeds `response_timeout` or the timeout of its drain | `Unavailable` |
/// | the connection breaks during the call | `Unknown` |
/// | the response breaks off in the middle of a message, also for a freeze or a drain | `Unknown` |
///
/// `response_timeout` does not apply to gRPC calls in a pool that exists only because programs have registered in it.
///
/// The deadline includes the wait for a node, connecting and retries. It does not extend `response_timeout`. As with
/// `Channel`, only the server enforces the deadline after the response has begun.
///
/// # Examples
///
/// An HTTP request:
///
/// ```no_run
/// # async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
/// use axum::body::{Body, to_bytes};
///
/// let stock = peer.pool("stock").http();
/// let response = stock.send(http::Request::get("/items").body(Body::empty())?).await?;
/// let items = to_bytes(Body::new(response.into_body()), 1_000_000).await?;
/// println!("{} bytes", items.len());
/// # Ok(())
/// # }
/// ```
///
/// A call with a client that tonic has generated:
///
/// ```no_run
/// # async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
/// use tonic_health::pb::HealthCheckRequest;
/// use tonic_health::pb::health_client::HealthClient;
///
/// let mut client = HealthClient::new(peer.pool("stock").grpc());
/// let response = client.check(HealthCheckRequest::default()).await?;
/// println!("{:?}", response.get_ref());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct PoolService {
    target: CallTarget,
    /// True if requests use HTTP/2 whatever the pool says, have deadlines, and fail with a `grpc-status`.
    is_grpc: bool,
}

impl CallTarget {
    /// Returns the service for requests to the pool. With `is_grpc`, they always use HTTP/2.
    pub fn service(&self, is_grpc: bool) -> PoolService {
        PoolService {
            target: self.clone(),
            is_grpc,
        }
    }
}

impl PoolService {
    /// Sends a request, and waits for the head of its response. Its URI needs only a path.
    ///
    /// Dropping the future cancels the request. That does not count against the node, and affects no other request.
    ///
    /// # Errors
    ///
    /// Returns a [`CallError`] if no node has responded. A response with a status such as 500 is no error.
    ///
    /// The service of `Pool::grpc` returns a response with a `grpc-status` instead. It fails only with an error of the
    /// request's body or an error code of HTTP/2, which tonic converts to a status by itself.
    pub fn send<B>(
        &self,
        request: Request<B>,
    ) -> impl Future<Output = Result<Response<PoolResponseBody>, CallError>> + Send + use<B>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let service = self.clone();
        let (head, body) = request.into_parts();
        let body = RequestBody::new(body);

        async move {
            let result = PendingCall::send(&service.target, service.is_grpc, head, body).await;
            match result {
                Err(error) if service.is_grpc => service.to_grpc_response(error),
                result => result,
            }
        }
    }

    /// Converts an error to a response that consists of a gRPC status.
    fn to_grpc_response(&self, error: CallError) -> Result<Response<PoolResponseBody>, CallError> {
        let mut fields = to_status_fields(error)?;
        fields.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));

        let mut response = Response::new(PoolResponseBody::empty(&self.target.caller));
        *response.version_mut() = Version::HTTP_2;
        *response.headers_mut() = fields;
        Ok(response)
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static> Service<Request<B>> for PoolService {
    type Response = Response<PoolResponseBody>;
    type Error = CallError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, CallError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), CallError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        Box::pin(self.send(request))
    }
}
