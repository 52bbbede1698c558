//! The wait for a response through another peer, whose trunk may be the cause of a delay.

use std::task::Context;
use std::time::Instant;

use evenkeel_core::sys;

use super::{RequestSender, SendResult, UploadState};
use crate::http::retry::{AttemptError, RetryTarget};
use crate::http::silent_nodes::SilenceMonitor;
use crate::http::status_reply::StatusReply;
use crate::stream::AbortOnClose;
use crate::trunk_watch::{STALL_LOOK_INTERVAL, TrunkWatch};

impl RequestSender<'_, '_> {
    /// Ends the attempt if its trunk is silent, and the request can take another way or has waited for long enough.
    pub(super) fn poll_silent_trunk(&mut self, cx: &mut Context<'_>) -> Option<SendResult> {
        let mut watch = self.trunk_watch.take()?;
        let left = watch.poll_leave(cx, |watch| self.must_leave_silent_trunk(watch));
        self.trunk_watch = Some(watch);

        if left.is_pending() {
            return None;
        }
        Some(self.leave_trunk())
    }

    /// Ends the attempt if its carrier has lost the node, and another carrier can take the request.
    pub(super) fn leave_carrier_without_node(&self) -> Option<SendResult> {
        let watch = self.trunk_watch.as_ref()?;
        if watch.has_lost_node(&self.upstream.picked.node().live) && self.may_repeat() {
            return Some(self.leave_trunk());
        }
        None
    }

    /// Returns the time until which a wait that began at `since` may be due to the trunk through another peer, and not
    /// to the node; `None`: it is over, or the connection is direct.
    pub(super) fn trunk_doubted_until(&self, since: Instant, now: Instant) -> Option<Instant> {
        let until = since + self.trunk_watch.as_ref()?.trunk.detection_time();
        (now < until).then_some(until)
    }

    /// Postpones a timeout until the peer in between shows that it lives, or its trunk is lost. After a stall, the node
    /// gets the lost time again. Returns true if the timeout is postponed.
    pub(super) fn postpone_timeout_for_trunk(&mut self) -> bool {
        let Some(watch) = &mut self.trunk_watch else {
            return false;
        };
        if watch.trunk.is_lost() {
            return false;
        }

        let now = sys::now();
        if !watch.shows_life(now) {
            self.postpone_until(now + STALL_LOOK_INTERVAL);
            return true;
        }

        // The data that was lost in a stall has to be sent again.
        let mut next_check = now + watch.trunk.detection_time();
        if !self.discount_stall(now) {
            return false;
        }

        if let UploadState::Ended(sent_at) = self.upload {
            let node = self.upstream.picked.node();
            if self.silence.is_some() {
                let is_in_session = self.elsewhere.is_in_session_at(node);
                self.silence = Some(SilenceMonitor::for_response(now, &node.live).for_session(is_in_session));
            } else {
                next_check = next_check.max(sent_at + self.response_timeout);
            }
        }
        self.postpone_until(next_check);
        true
    }

    fn postpone_until(&mut self, until: Instant) {
        self.postponed_until = until;
        self.connection.timer.set_deadline(until);
    }

    /// Takes the silence of the trunk out of the time that the node has had. Returns false if there was none.
    pub(super) fn discount_stall(&mut self, now: Instant) -> bool {
        let Some(watch) = &mut self.trunk_watch else {
            return false;
        };
        let stall = watch.take_stall();
        if let UploadState::Ended(sent_at) = &mut self.upload {
            *sent_at = now.min(*sent_at + stall);
        }
        !stall.is_zero()
    }

    fn must_leave_silent_trunk(&self, watch: &TrunkWatch) -> bool {
        let picked = &self.upstream.picked;
        let worker = self.connection.context.worker;
        watch.is_overdue(&picked.node().live, sys::now())
            || (self.may_repeat() && self.elsewhere.has_other_way(worker, picked))
    }

    fn may_repeat(&self) -> bool {
        let exchange = &self.connection.exchange;
        AttemptError::Trunk.permitted_retry(&exchange.request.method, exchange.is_upload_replayable())
            != RetryTarget::No
    }

    fn leave_trunk(&self) -> SendResult {
        // Otherwise the trunk would still deliver the request when the line returns.
        self.upstream.connection.stream.io.abort_on_close();

        if self.may_repeat() {
            return SendResult::Failed(AttemptError::Trunk, StatusReply::NO_NODE);
        }
        // The reply must not suggest that no node has received the request.
        self.handle_failure(AttemptError::Trunk)
    }
}
