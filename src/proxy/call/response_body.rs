//! The body of a response to a program.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use evenkeel_core::sys;
use hyper::body::{Body, Frame, SizeHint};

use super::active_response::{ActiveResponse, ResponseContent};
use super::grpc::{MessagePosition, to_status_fields};
use super::response_watch::WatchedResponse;
use super::{CallError, ProgramCaller};

/// The body of a response from a node. The call counts for its node until the body has ended or is dropped.
///
/// Reading fails with a [`CallError`] if the connection breaks, the node is frozen, or its drain times out. Except for
/// gRPC, it also fails after five minutes without data, or after the pool's `response_timeout` if that is longer.
pub struct PoolResponseBody {
    caller: Arc<ProgramCaller>,
    /// `None`: the body has ended.
    response: Option<Arc<Mutex<WatchedResponse>>>,
    /// `None`: the call is not gRPC.
    position: Option<MessagePosition>,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for PoolResponseBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PoolResponseBody")
            .field("has_ended", &self.response.is_none())
            .finish_non_exhaustive()
    }
}

impl PoolResponseBody {
    pub(super) fn empty(caller: &Arc<ProgramCaller>) -> Self {
        Self {
            caller: Arc::clone(caller),
            response: None,
            position: None,
        }
    }

    pub(super) fn new(caller: &Arc<ProgramCaller>, mut active: ActiveResponse) -> Self {
        let mut body = Self::empty(caller);
        if active.content == ResponseContent::Upgrade {
            // The connection outlives the empty body.
            active.picked.begin_relay();
            caller.responses.add(active);
        } else if active.body.is_end_stream() {
            active.finish(caller);
        } else {
            body.position = (active.content == ResponseContent::GrpcMessages).then(MessagePosition::default);
            body.response = Some(caller.responses.add(active));
        }
        body
    }

    fn poll_node(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, CallError>>> {
        let Some(response) = &self.response else {
            return Poll::Ready(None);
        };

        let mut watched = sys::lock(response);
        let next = if let Some(active) = &mut watched.active {
            let next = ready!(active.poll_frame(&self.caller, cx));
            if matches!(next, Some(Ok(_))) && !active.body.is_end_stream() {
                return Poll::Ready(next);
            }
            next
        } else {
            watched.error.take().map(Err)
        };
        drop(watched);

        self.finish();
        Poll::Ready(next)
    }

    fn finish(&mut self) {
        let Some(response) = self.response.take() else { return };
        self.caller.responses.remove(&response);

        let active = sys::lock(&response).active.take();
        if let Some(active) = active {
            active.finish(&self.caller);
        }
    }
}

impl Body for PoolResponseBody {
    type Data = Bytes;
    type Error = CallError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, CallError>>> {
        let next = ready!(self.poll_node(cx));
        let Some(position) = &mut self.position else {
            return Poll::Ready(next);
        };

        Poll::Ready(match next {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    position.advance(data);
                }
                Some(Ok(frame))
            }
            Some(Err(error)) if position.is_between_messages() => Some(to_status_fields(error).map(Frame::trailers)),
            other => other,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.response.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        let Some(response) = &self.response else {
            return SizeHint::with_exact(0);
        };
        let watched = sys::lock(response);
        watched
            .active
            .as_ref()
            .map_or_else(SizeHint::default, |active| active.body.size_hint())
    }
}

impl Drop for PoolResponseBody {
    fn drop(&mut self) {
        self.finish();
    }
}
