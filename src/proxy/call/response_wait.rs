//! The wait of a call for the head of its response, with the timeouts that a worker has.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use evenkeel_core::balance::SUSPECTED_MIN;
use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;
use tokio::time::timeout_at;

use super::http_connections::Setup;
use super::pending_call::PendingCall;
use crate::http::retry::{AttemptError, RetryTarget};
use crate::http::silent_nodes::{SilenceAction, SilenceMonitor};
use crate::listener_counters::increment;
use crate::pick_source::PickSource;
use crate::trunk_watch::{STALL_LOOK_INTERVAL, TrunkWatch};

/// Maximum interval at which a request without a response looks at its upload and at the state of its node.
const LOOK_INTERVAL: Duration = SUSPECTED_MIN;

/// The timers of a request that waits for the head of its response.
pub(super) struct ResponseWait {
    sent_at: Instant,
    /// The last time at which the upload was seen to wait for the program.
    pub(super) uploaded_at: Instant,
    pub(super) drain_deadline: Option<Instant>,
    /// The end of `response_timeout`, which starts again whenever the upload makes progress.
    deadline: Instant,
    next_check: Instant,
    silence: SilenceMonitor,
    /// `None`: the connection is direct.
    trunk_watch: Option<TrunkWatch>,
}

impl ResponseWait {
    pub(super) fn new(picked: &PickedNode, setup: &Setup, sent_at: Instant) -> Self {
        Self {
            sent_at,
            uploaded_at: sent_at,
            drain_deadline: picked.node().drain_deadline(),
            deadline: sent_at + picked.pool().settings().response_timeout,
            next_check: sent_at + LOOK_INTERVAL,
            silence: SilenceMonitor::for_call(sent_at, &picked.node().live),
            trunk_watch: setup
                .carrier
                .as_deref()
                .map(|carrier| TrunkWatch::new(carrier, sent_at)),
        }
    }

    /// Postpones the timers while the trunk may be the cause of the wait. Returns true if the node cannot be judged.
    fn postpone_for_trunk(&mut self, picked: &PickedNode, now: Instant) -> bool {
        let Some(watch) = &mut self.trunk_watch else {
            return false;
        };

        let stall = watch.take_stall();
        if !stall.is_zero() {
            // The data that was lost in a stall has to be sent again.
            let recovered_at = now + watch.trunk.detection_time();
            self.deadline = recovered_at.max(self.deadline + stall);
            self.silence = SilenceMonitor::for_call(recovered_at, &picked.node().live);
        }
        if watch.shows_life(now) || watch.trunk.is_lost() {
            return false;
        }

        self.next_check = now + STALL_LOOK_INTERVAL;
        self.deadline = self.deadline.max(self.next_check);
        true
    }
}

impl PendingCall<'_> {
    /// Waits for the `head` of a response. Fails when `response_timeout` has passed since the last progress of the
    /// upload, or at the drain deadline of the node. A request that another node can take times out early if its own
    /// node is silent.
    pub(super) async fn wait_for_head<T>(
        &self,
        picked: &PickedNode,
        setup: &Arc<Setup>,
        wait: &mut ResponseWait,
        head: impl Future<Output = T>,
    ) -> Result<T, AttemptError> {
        let mut head = pin!(head);
        loop {
            let wake_at = wait.next_check.min(wait.deadline);
            let head_or_silence = poll_fn(|cx| {
                if let Poll::Ready(head) = head.as_mut().poll(cx) {
                    return Poll::Ready(Ok(head));
                }
                let Some(watch) = &mut wait.trunk_watch else {
                    return Poll::Pending;
                };
                let left = watch.poll_leave(cx, |watch| self.must_leave_silent_trunk(picked, watch));
                left.map(|()| Err(AttemptError::Trunk))
            });
            if let Ok(result) = timeout_at(wake_at.into(), head_or_silence).await {
                return result;
            }

            let now = sys::now();
            let has_upload_progressed = self.body.take_progress();
            if has_upload_progressed {
                wait.deadline = now + picked.pool().settings().response_timeout;
                wait.silence = SilenceMonitor::for_call(now, &picked.node().live);
            }
            let is_upload_open = self.body.is_waiting_for_program();
            if is_upload_open {
                // No timeout runs while the program's stream is open.
                wait.uploaded_at = now;
                // The program decides how long such a call takes, so it occupies no worker.
                picked.end_work();
            }
            // Some gRPC servers send the head only with the first message, so a quiet stream waits here.
            if is_upload_open || self.is_grpc {
                self.target.caller.probe_if_quiet(picked, setup, now);
            }

            wait.next_check = now + LOOK_INTERVAL;
            self.end_wait_if_due(picked, wait, now)?;
        }
    }

    fn must_leave_silent_trunk(&self, picked: &PickedNode, watch: &TrunkWatch) -> bool {
        let caller = &*self.target.caller;
        watch.is_overdue(&picked.node().live, sys::now())
            || (self.may_change_trunk() && self.attempts.has_other_way(caller, picked, &self.pick))
    }

    fn may_change_trunk(&self) -> bool {
        AttemptError::Trunk.permitted_retry(&self.method, self.body.is_replayable()) != RetryTarget::No
    }

    /// Fails if the request must stop waiting for its node, and counts the reason for that node.
    fn end_wait_if_due(&self, picked: &PickedNode, wait: &mut ResponseWait, now: Instant) -> Result<(), AttemptError> {
        let caller = &*self.target.caller;
        let node = picked.node();
        if let Some(watch) = &wait.trunk_watch
            && watch.has_lost_node(&node.live)
            && self.may_change_trunk()
        {
            return Err(AttemptError::Trunk);
        }

        let is_postponed = wait.postpone_for_trunk(picked, now);
        let is_silent = !is_postponed && self.monitor_silence(picked, wait, now);

        wait.drain_deadline = caller.drain_deadline(node, wait.drain_deadline);
        if let Some(cut_at) = wait.drain_deadline {
            if cut_at <= now {
                increment(&node.live.counts.drains_cut);
                return Err(AttemptError::Drained);
            }
            wait.next_check = wait.next_check.min(cut_at);
        }

        let pool = picked.pool().settings();
        if now >= wait.deadline && self.is_grpc && caller.is_undeclared(&pool.name) {
            // Nobody has chosen this timeout, and tonic's `Channel` has none.
            wait.deadline = now + pool.response_timeout;
        }
        if now >= wait.deadline {
            count_timeout(picked, now - wait.sent_at);
            return Err(AttemptError::Timeout);
        }

        // A node that was removed before it failed a health check may be only slow, so its requests stay.
        let is_node_failing = is_silent || (node.live.is_unresponsive() && caller.is_down_or_removed(node));
        if is_node_failing && self.may_retry_early(picked) {
            if is_silent {
                wait.silence.record_retry(now, &node.live);
            }
            count_timeout(picked, now - wait.sent_at);
            return Err(AttemptError::Timeout);
        }
        Ok(())
    }

    /// Reports the node if it has stopped responding, and moves the next check earlier if necessary. Returns true if
    /// the node has been silent for so long that the request may go to another node.
    fn monitor_silence(&self, picked: &PickedNode, wait: &mut ResponseWait, now: Instant) -> bool {
        let caller = &*self.target.caller;
        let node = picked.node();
        let pool = picked.pool();
        let is_monitored = pool.settings().avoid_silent_nodes && caller.with_view(|view| view.is_still_checked(node));
        if !is_monitored || picked.is_usual_wait(now - wait.sent_at) {
            return false;
        }

        let action = wait
            .silence
            .check_node(now, &node.live, node.connect_time(), &pool.live.times);
        if action == SilenceAction::Suspect {
            caller.report_silent_node(node);
        }
        wait.next_check = wait.next_check.min(wait.silence.next_check());
        action == SilenceAction::Repeat
    }

    /// Returns true if the request may give up on its node before the timeout, because another node can take it.
    fn may_retry_early(&self, picked: &PickedNode) -> bool {
        let caller = &*self.target.caller;
        picked.pool().settings().avoid_silent_nodes
            && self.may_retry(picked, AttemptError::Timeout)
            && self.attempts.can_switch_node(caller, picked, &self.pick)
            && picked.pool().live.try_acquire_retry_uncounted().is_some()
    }
}

/// Counts a timeout for the node, and records `waited` as its response time.
fn count_timeout(picked: &PickedNode, waited: Duration) {
    let live = &picked.node().live;
    increment(&live.counts.timeouts);
    live.note_response_time(waited);
}
