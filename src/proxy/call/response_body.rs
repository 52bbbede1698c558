//! The body of a response to a program. The request counts for its node until the body has ended.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use evenkeel_core::model::GrpcStatus;
use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;
use http::HeaderMap;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use super::http_connections::{CallConnection, Sender};
use super::{CallError, ProgramCaller};
use crate::http::exchange::count_response;

/// The body of a response from a node.
pub struct PoolResponseBody {
    pub(super) body: Incoming,
    pub(super) caller: Arc<ProgramCaller>,
    /// The node and the connection, until the body has ended.
    pub(super) exchange: Option<(PickedNode, CallConnection)>,
    /// The status that counts for the node.
    pub(super) status: u16,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for PoolResponseBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PoolResponseBody")
            .field("status", &self.status)
            .finish_non_exhaustive()
    }
}

/// Returns the HTTP status for a gRPC call that has failed at its server, which responds with 200 all the same.
pub(super) fn grpc_failure(fields: &HeaderMap) -> Option<u16> {
    GrpcStatus::parse(fields.get("grpc-status")?.as_bytes()).server_error()
}

impl PoolResponseBody {
    /// Counts the response, and releases its node and its connection. hyper closes one whose body was not read.
    pub(super) fn finish(&mut self) {
        let Some((picked, mut connection)) = self.exchange.take() else {
            return;
        };
        count_response(self.status, &picked);
        if matches!(connection.sender, Sender::Http1(_)) {
            connection.used_at = Some(sys::now());
            self.caller.connections.keep(&picked, connection);
        }
    }
}

impl Body for PoolResponseBody {
    type Data = Bytes;
    type Error = CallError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, CallError>>> {
        let this = &mut *self;
        let Some((picked, connection)) = &this.exchange else {
            return Poll::Ready(None);
        };

        match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
            Some(Ok(frame)) => {
                if let Some(status) = frame.trailers_ref().and_then(grpc_failure) {
                    this.status = status;
                }
                if this.body.is_end_stream() {
                    this.finish();
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Some(Err(error)) => {
                let carrier = connection.setup.carrier.as_ref();
                let is_fault_of_node = carrier.is_none_or(|carrier| carrier.error().is_none());
                if is_fault_of_node {
                    picked.count_incomplete_response(this.status);
                }

                let error = CallError::from_hyper(&picked.node().settings().id, &error);
                this.finish();
                Poll::Ready(Some(Err(error)))
            }
            None => {
                this.finish();
                Poll::Ready(None)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for PoolResponseBody {
    fn drop(&mut self) {
        self.finish();
    }
}
