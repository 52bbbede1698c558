//! A call from the head of its response to the end of its body, or of its upgraded connection. It counts for its node
//! during that time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;
use hyper::body::{Body, Frame, Incoming};

use super::failure_record::CallRecord;
use super::frozen_nodes::FROZEN;
use super::grpc::{CallDeadline, grpc_failure};
use super::http_connections::CallConnection;
use super::request_body::UploadHandle;
use super::{CallError, ProgramCaller};
use crate::http::exchange::count_response;
use crate::http::status_reply::StatusReply;
use crate::listener_counters::increment;
use crate::settings::HttpSettings;

/// The kind of data after the head of a response.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ResponseContent {
    Body,
    GrpcMessages,
    Upgrade,
}

/// The reason why the peer ends a response.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum CutReason {
    Drained,
    /// The node is dead, or has too many upgraded connections.
    Moved,
    Idle,
}

/// The time since which no data of a response has moved.
#[derive(Debug, Default)]
pub(super) struct ResponseProgress {
    frames: u64,
    /// The amount of progress at the last check, and the time of the first check with that amount.
    seen: Option<(u64, Instant)>,
    /// The task of the program, while it waits for a frame.
    reader: Option<Waker>,
}

impl ResponseProgress {
    /// Records the amount of progress, and returns the time for which it has been the same.
    fn measure_idle_time(&mut self, amount: u64, now: Instant) -> Duration {
        match self.seen {
            Some((seen, since)) if seen == amount => now.saturating_duration_since(since),
            _ => {
                self.seen = Some((amount, now));
                Duration::ZERO
            }
        }
    }
}

/// A response that has not ended.
pub(super) struct ActiveResponse {
    pub(super) body: Incoming,
    pub(super) content: ResponseContent,
    pub(super) picked: PickedNode,
    pub(super) connection: CallConnection,
    pub(super) upload: UploadHandle,
    /// The status that counts for the node.
    pub(super) status: u16,
    pub(super) record: CallRecord,
    /// Ends no response, as in tonic. But a node may end the response at this time without being at fault.
    pub(super) deadline: CallDeadline,
    pub(super) drain_deadline: Option<Instant>,
    pub(super) progress: ResponseProgress,
}

impl ActiveResponse {
    pub(super) fn poll_frame(
        &mut self,
        caller: &ProgramCaller,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, CallError>>> {
        let Poll::Ready(next) = Pin::new(&mut self.body).poll_frame(cx) else {
            self.progress.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        self.progress.reader = None;
        self.progress.frames += 1;

        if let Some(Ok(frame)) = &next
            && let Some(status) = frame.trailers_ref().and_then(grpc_failure)
            && !self.deadline.has_passed(sys::now())
        {
            self.status = status;
            self.record_failure(caller, "the gRPC call ended with a server error");
        }
        Poll::Ready(next.map(|frame| frame.map_err(|error| self.report_broken_body(caller, error))))
    }

    /// Counts and lists a body that has ended early, unless the program is the cause. Returns the error for it.
    fn report_broken_body(&self, caller: &ProgramCaller, error: hyper::Error) -> CallError {
        let setup = &self.connection.setup;
        let is_ended_by_program = self.upload.has_failed() || self.deadline.has_passed(sys::now());
        if !is_ended_by_program {
            if setup.carry_error().is_none() {
                self.picked.count_incomplete_response(self.status);
            }
            let cause = if setup.is_frozen() {
                FROZEN
            } else {
                StatusReply::BROKEN.reason
            };
            self.record_failure(caller, cause);
        }
        setup.to_call_error(error)
    }

    /// Returns the reason to end the response now, if there is one. The caller must then end it.
    pub(super) fn check(
        &mut self,
        caller: &Arc<ProgramCaller>,
        limits: &HttpSettings,
        now: Instant,
    ) -> Option<CutReason> {
        let node = self.picked.node();
        self.drain_deadline = caller.drain_deadline(node, self.drain_deadline);
        if self.drain_deadline.is_some_and(|cut_at| cut_at <= now) {
            return Some(CutReason::Drained);
        }

        let is_upgrade = self.content == ResponseContent::Upgrade;
        if is_upgrade && node.live.claim_connection_to_close() {
            return Some(CutReason::Moved);
        }
        if !is_upgrade && self.progress.reader.is_none() {
            // The program does not read, so the node may be waiting for it.
            return None;
        }

        let setup = &self.connection.setup;
        caller.probe_if_quiet(&self.picked, setup, now);

        let (amount, idle_max) = match self.content {
            ResponseContent::Body => (self.progress.frames + self.upload.frames(), limits.stream_idle_timeout),
            ResponseContent::Upgrade => (setup.socket.transfers(), limits.tunnel_idle_timeout),
            // A watch may have nothing to say for days.
            ResponseContent::GrpcMessages => return None,
        };
        // Calls have no listener whose limits could be raised, so the pool raises them.
        let idle_max = idle_max.max(self.picked.pool().settings().response_timeout);
        (self.progress.measure_idle_time(amount, now) >= idle_max).then_some(CutReason::Idle)
    }

    /// Ends the response in both directions, and returns the error for the program.
    pub(super) fn cut(mut self, caller: &ProgramCaller, reason: CutReason) -> CallError {
        let node = self.picked.node();
        let id = node.settings().id.clone();
        let cause = match reason {
            CutReason::Drained => "the drain of the node has timed out",
            CutReason::Moved => "the node is down or has too many connections",
            CutReason::Idle => StatusReply::IDLE.reason,
        };

        if reason == CutReason::Drained {
            increment(&node.live.counts.drains_cut);
        }
        if self.content != ResponseContent::Upgrade {
            // A response without a length may be a stream that has nothing to send.
            if reason == CutReason::Idle && self.body.size_hint().exact().is_some() {
                increment(&node.live.counts.timeouts);
                self.picked.count_incomplete_response(self.status);
            }
            self.record_failure(caller, cause);
        }
        count_response(self.status, &self.picked);

        self.upload.cancel();
        if !self.connection.setup.is_http2 {
            self.connection.setup.abort(cause);
        }
        if let Some(reader) = self.progress.reader.take() {
            reader.wake();
        }

        if reason == CutReason::Idle {
            return CallError::Timeout(id);
        }
        CallError::Response {
            node: id,
            error: cause.into(),
        }
    }

    /// Returns true if the program has dropped its upgraded connection.
    pub(super) fn is_closed_upgrade(&self) -> bool {
        self.content == ResponseContent::Upgrade && self.connection.setup.socket.is_closed()
    }

    /// Counts the response, and releases its node and its connection.
    pub(super) fn finish(self, caller: &ProgramCaller) {
        count_response(self.status, &self.picked);
        caller.connections.release(&self.picked, self.connection);
    }

    fn record_failure(&self, caller: &ProgramCaller, cause: &'static str) {
        self.record.record_at_node(caller, &self.picked, self.status, cause);
    }
}
