//! Sends a request to a node and waits for the head of the response. `node_statistics.rs` records the result for the
//! node, and `through_peer.rs` handles delays of a peer in between.

mod node_statistics;
mod through_peer;

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use evenkeel_core::balance::{RetryPermit, SUSPECTED_MIN};
use evenkeel_core::model::bounds::{INTERIM_ANSWERS_MAX, REPLAY_BYTES_MAX};
use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;

use super::client_connection::ClientConnection;
use super::exchange::{Exchange, UpstreamRequest};
use super::forward;
use super::h1::error::ProtocolError;
use super::hedging::{AlternativeFinder, HedgedRequest, HedgedRequests};
use super::retry::AttemptError;
use super::silent_nodes::{SilenceAction, SilenceMonitor};
use super::status_reply::StatusReply;
use super::upload::{BodyDeadlines, prepare_upload, reply_for_body_error};
use super::upstream_connection::{UpstreamConnection, reject_response};
use crate::client_disconnect::{ClientPresence, HALF_CLOSED_TIMEOUT};
use crate::copy::{PumpError, PumpSide};
use crate::drains::count_closed_by_drain;
use crate::listener_counters::increment;
use crate::request_limits::is_near_capacity;
use crate::trunk_watch::TrunkWatch;

/// Time that a node has for 100 (Continue). Some never send it, so the peer does after this time.
const CONTINUE_WAIT: Duration = Duration::from_secs(1);

/// The result of sending a request.
pub(crate) enum SendResult {
    /// The head of a final response was received.
    Answered,
    /// The node accepted the change of protocol.
    Switched,
    /// There is no usable response. Another node may get the request.
    Failed(AttemptError, StatusReply),
    /// The node responds to no request, so this one is now sent to this other node. The time is when the silent node
    /// had received the request completely.
    Silent(Instant, PickedNode, RetryPermit),
    /// The request body is malformed or too slow, as the reply says.
    ClientFault(StatusReply),
    /// The client has disconnected.
    ClientGone,
}

/// Sends the request and reads up to the head of the final response.
///
/// `elsewhere` finds another node if this one responds to no request. `hedged` contains the silent nodes that already
/// have the request. If one of them responds first, its connection replaces the one in `upstream`.
pub(super) async fn send_request(
    connection: &mut ClientConnection<'_>,
    upstream: &mut UpstreamRequest,
    elsewhere: &AlternativeFinder<'_>,
    hedged: &mut HedgedRequests,
) -> SendResult {
    let started = sys::now();
    if let Some(call) = connection.exchange.grpc {
        call.lower_timeout(&mut connection.exchange.request, started);
    }
    prepare_upload(&connection.context, &mut connection.exchange, upstream);
    upstream.picked.count_request();

    let response_timeout = connection.exchange.routed.response_timeout(&upstream.picked);
    let expects_continue = connection.exchange.request.expects_continue;
    let continue_by = expects_continue.then(|| started + CONTINUE_WAIT);
    let carrier = upstream.connection.setup.carrier.as_deref();
    let mut sending = RequestSender {
        started,
        response_timeout,
        clock: BodyDeadlines::new(started, continue_by),
        upload: UploadState::Running,
        silence: None,
        trunk_watch: carrier.map(|carrier| Box::new(TrunkWatch::new(carrier, started))),
        postponed_until: started,
        elsewhere,
        hedged,
        winning_hedge: None,
        interim: Vec::new(),
        interim_count: 0,
        client_ended: false,
        connection,
        upstream,
    };

    let mut sent = poll_fn(|cx| sending.poll(cx)).await;
    if !sending.interim.is_empty() && !matches!(sent, SendResult::Answered | SendResult::Switched) {
        // The client has received a part of an interim response, so no other response can follow.
        sent = SendResult::ClientGone;
    }
    sending.record_result(&sent);
    sent
}

enum UploadState {
    Running,
    /// The request was written completely at this time.
    Ended(Instant),
    /// The node no longer reads the request, but it may have responded.
    Broken,
}

/// The result of checking whether a node is silent.
enum SilenceCheck {
    /// The node is not monitored, or the deadline of the request has passed. The ordinary timeouts decide.
    NotApplicable,
    /// The request stays at the node, and the timer is set again.
    KeepWaiting,
    /// The attempt ends with this result, and another node gets the request.
    LeaveNode(SendResult),
}

struct RequestSender<'s, 'a> {
    silence: Option<SilenceMonitor>,
    /// `None`: the connection is direct.
    trunk_watch: Option<Box<TrunkWatch>>,
    /// The upload is not checked before this time, because its trunk may be the cause of a delay.
    postponed_until: Instant,
    elsewhere: &'s AlternativeFinder<'s>,
    hedged: &'s mut HedgedRequests,
    /// The request at a silent node that has responded before this one.
    winning_hedge: Option<Box<HedgedRequest>>,
    connection: &'s mut ClientConnection<'a>,
    upstream: &'s mut UpstreamRequest,
    started: Instant,
    response_timeout: Duration,
    clock: BodyDeadlines,
    upload: UploadState,
    /// Interim responses that the client has not received yet.
    interim: Vec<u8>,
    interim_count: usize,
    client_ended: bool,
}

impl RequestSender<'_, '_> {
    /// Drives the upload, and watches the nodes, the client and the timer. Ready once the attempt has a result.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<SendResult> {
        let context = &self.connection.context;
        let live = &self.upstream.picked.node().live;
        if context.worker.is_drain_expired(live) {
            count_closed_by_drain(context.listener, live);
            return Poll::Ready(SendResult::Failed(AttemptError::Drained, StatusReply::DRAINED));
        }

        loop {
            if let Some(sent) = self.poll_upload(cx) {
                return Poll::Ready(sent);
            }
            if let Some(sent) = self.poll_response(cx) {
                return Poll::Ready(sent);
            }
            if let Some(sent) = self.poll_client_disconnect(cx) {
                return Poll::Ready(sent);
            }

            // No other response can follow a part of an interim response.
            if !self.hedged.is_empty() && self.interim.is_empty() {
                let ClientConnection { context, exchange, .. } = &mut *self.connection;
                self.winning_hedge = self
                    .hedged
                    .poll(cx, context.worker, &exchange.request, &mut exchange.response);
                if self.winning_hedge.is_some() {
                    return Poll::Ready(SendResult::Answered);
                }
            }

            if let Some(sent) = self.poll_silent_trunk(cx) {
                return Poll::Ready(sent);
            }
            if self.connection.timer.poll(cx).is_pending() {
                return Poll::Pending;
            }
            if let Some(sent) = self.handle_timeout() {
                return Poll::Ready(sent);
            }
        }
    }

    /// Writes as much of the request as possible. Returns a result only if the client ends the attempt, by
    /// disconnecting or with an invalid body.
    fn poll_upload(&mut self, cx: &mut Context<'_>) -> Option<SendResult> {
        if !matches!(self.upload, UploadState::Running) {
            return None;
        }
        let ClientConnection {
            context,
            client,
            timer,
            exchange,
        } = &mut *self.connection;

        let node = &mut self.upstream.connection.stream.io;
        let buffers = &context.worker.buffers;
        match exchange.upload.poll(cx, client, node, buffers, REPLAY_BYTES_MAX) {
            Poll::Ready(Ok(())) => self.finish_upload(),
            Poll::Ready(Err(PumpError::Write(_))) => {
                timer.set_deadline(sys::now() + self.response_timeout);
                self.upload = UploadState::Broken;
                self.upstream.upload_broken = true;
            }
            Poll::Ready(Err(error)) => {
                let reply = reply_for_body_error(context, &error);
                return Some(reply.map_or(SendResult::ClientGone, SendResult::ClientFault));
            }
            Poll::Pending => self.update_upload_deadlines(),
        }
        None
    }

    /// Begins to wait for the response, after the whole request was written.
    fn finish_upload(&mut self) {
        let ClientConnection { timer, exchange, .. } = &mut *self.connection;
        let now = sys::now();
        self.upload = UploadState::Ended(now);

        let mut deadline = now + self.response_timeout;
        self.silence = None;
        if self.elsewhere.checks_for_silence() && self.interim_count == 0 {
            let node = self.upstream.picked.node();
            let is_in_session = self.elsewhere.is_in_session_at(node);
            let silence = SilenceMonitor::for_response(now, &node.live).for_session(is_in_session);
            deadline = deadline.min(silence.next_check());
            self.silence = Some(silence);
        }
        timer.set_deadline(deadline);

        if !exchange.upload.has_replay_copy() {
            exchange.body_memory.release();
        }
    }

    /// Sets the time of the next check of an upload that waits for the client or the node.
    fn update_upload_deadlines(&mut self) {
        let ClientConnection {
            context,
            timer,
            exchange,
            ..
        } = &mut *self.connection;
        let upload = &exchange.upload;
        let waits_for = upload.waits_for();
        if !upload.has_read_nothing() {
            self.clock.continue_by = None;
        }

        if waits_for == PumpSide::Source {
            // The client decides how long such a request takes, so it is a stream.
            self.upstream.picked.end_work();
        }

        let progress = upload.progress();
        let is_blocked_by_node = waits_for == PumpSide::Sink;
        let was_blocked_by_node = self.clock.held_up_since.is_some();
        if progress != self.clock.progress || is_blocked_by_node != was_blocked_by_node {
            let now = sys::now();
            self.clock.record_progress(progress, waits_for, now);

            // A client that waits for 100 (Continue) sends nothing, so a silent node may be the cause of the wait.
            let owes_continue = waits_for == PumpSide::Source && self.clock.continue_by.is_some();
            let monitors_silence = owes_continue && self.elsewhere.checks_for_silence() && self.interim_count == 0;
            self.silence =
                monitors_silence.then(|| SilenceMonitor::for_response(now, &self.upstream.picked.node().live));
        }

        let next_check = self.clock.next_check(context.settings, upload, self.silence.as_ref());
        timer.set_deadline(next_check.max(self.postponed_until));
    }

    /// Reads response heads from the node, and passes interim (1xx) responses to the client. Returns `None` until the
    /// final head arrives or the attempt fails.
    fn poll_response(&mut self, cx: &mut Context<'_>) -> Option<SendResult> {
        loop {
            while !self.interim.is_empty() {
                match self.connection.client.io.poll_write_head(cx, &self.interim) {
                    Poll::Ready(Ok(count)) => drop(self.interim.drain(..count)),
                    Poll::Ready(Err(_)) => return Some(SendResult::ClientGone),
                    // The next response of the node is read only after the client has received the previous one.
                    Poll::Pending => return None,
                }
            }

            let UpstreamRequest { connection, picked, .. } = &mut *self.upstream;
            let Exchange { request, response, .. } = &mut self.connection.exchange;
            match connection.poll_head(cx, picked, &self.connection.context.worker.buffers, request, response) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(failure)) => return Some(self.handle_failure(failure)),
                Poll::Pending => return None,
            }

            match response.status {
                101 => return Some(self.check_upgrade()),
                100..=199 => {
                    self.interim_count += 1;
                    if self.interim_count > INTERIM_ANSWERS_MAX {
                        return Some(self.reject_response(ProtocolError::TooManyInterimResponses));
                    }
                    // An interim response shows that the node is alive.
                    self.stop_silence_check();
                    self.forward_interim_response();
                }
                _ => return Some(SendResult::Answered),
            }
        }
    }

    /// Queues the received 1xx response for the client, if the client can use it. 100 (Continue) also restarts the
    /// deadlines of the request body.
    fn forward_interim_response(&mut self) {
        let ClientConnection {
            context,
            timer,
            exchange,
            ..
        } = &mut *self.connection;

        if exchange.response.status == 100 {
            // The client sends its body from now on.
            self.clock.restart(sys::now());
            if matches!(self.upload, UploadState::Running) {
                timer.set_deadline(self.clock.next_check(context.settings, &exchange.upload, None));
            }
            if !exchange.request.expects_continue {
                return;
            }
        }

        if !exchange.request.is_http10 && !exchange.routed.is_preflight {
            forward::write_interim_head(&exchange.request, &exchange.response, &mut self.interim);
        }
    }

    /// Accepts a 101 response only if the client offered the protocol that the node chose, and the request was sent
    /// completely.
    fn check_upgrade(&self) -> SendResult {
        let Exchange { request, response, .. } = &self.connection.exchange;
        if request.upgrade && request.offers_chosen_protocol(response) && matches!(self.upload, UploadState::Ended(_)) {
            SendResult::Switched
        } else {
            self.reject_response(ProtocolError::UnexpectedUpgrade)
        }
    }

    /// Returns `ClientGone` if the client has disconnected. If the client has only closed its sending side, shortens
    /// the wait for the response.
    fn poll_client_disconnect(&mut self, cx: &mut Context<'_>) -> Option<SendResult> {
        if self.connection.client.io.poll_http2_reset(cx).is_ready() {
            return Some(SendResult::ClientGone);
        }

        // A running upload reads from the client, and so notices a disconnect itself. See also `has_client_left`.
        if matches!(self.upload, UploadState::Running) || self.client_ended {
            return None;
        }

        let ClientConnection { context, client, .. } = &mut *self.connection;
        match client.poll_presence_by_reading(cx, &context.worker.buffers) {
            ClientPresence::Here => {}
            ClientPresence::Gone => return Some(SendResult::ClientGone),
            ClientPresence::Ended => {
                let now = sys::now();
                self.client_ended = true;
                self.record_departure(now);
                self.count_failure_if_hanging(now);
                self.stop_silence_check();
                self.connection.timer.set_deadline_if_earlier(now + HALF_CLOSED_TIMEOUT);
            }
        }
        None
    }

    /// Counts a failure of the node if the client leaves because the node hangs.
    fn count_failure_if_hanging(&self, now: Instant) {
        let live = &self.upstream.picked.node().live;
        if let UploadState::Ended(sent) = self.upload
            && self.interim_count == 0
            && self.elsewhere.checks_for_silence()
            && self.upstream.connection.setup.carrier.is_none()
            && SilenceMonitor::is_hanging(live, sent, now)
        {
            self.upstream.picked.count_exchange_failure(now);
        }
    }

    /// Returns true if the client has disconnected while the node reads nothing of the request body.
    fn has_client_left(&self, now: Instant) -> bool {
        match self.connection.client.last_known_presence() {
            ClientPresence::Here => false,
            ClientPresence::Gone => true,
            ClientPresence::Ended => now >= self.clock.progressed + HALF_CLOSED_TIMEOUT,
        }
    }

    /// Returns true if the client must reach `body_rate_min` now. The messages of a gRPC stream may be rare.
    fn enforces_body_rate(&self) -> bool {
        let ClientConnection { context, exchange, .. } = &*self.connection;
        let is_stream = exchange.grpc.is_some() && self.upstream.connection.stream.io.is_http2();
        !is_stream
            && (context.settings.body_rate_always
                || is_near_capacity(context.listener, &context.worker.shared.cap, &self.upstream.picked))
    }

    /// Handles the end of a timeout. Returns `None` if the request continues with a new timeout.
    fn handle_timeout(&mut self) -> Option<SendResult> {
        let is_uploading = matches!(self.upload, UploadState::Running);
        if self.client_ended || (self.has_unsent_interim() && !is_uploading) {
            return Some(SendResult::ClientGone);
        }

        // If the connection leads through another peer, that peer may have caused the timeout.
        if let Some(sent) = self.leave_carrier_without_node() {
            return Some(sent);
        }
        let is_postponed = self.postpone_timeout_for_trunk();
        if is_postponed {
            return None;
        }
        match self.check_silence() {
            SilenceCheck::NotApplicable => {}
            SilenceCheck::KeepWaiting => return None,
            SilenceCheck::LeaveNode(sent) => return Some(sent),
        }
        if is_uploading {
            return self.handle_upload_timeout();
        }

        let live = &self.upstream.picked.node().live;
        increment(&self.connection.context.listener.failures.timeouts_response);
        increment(&live.counts.timeouts);
        // A node that never responds must not look like a node without measurements.
        live.note_response_time(self.response_timeout);
        self.upstream.picked.pool().live.times.note(self.response_timeout);
        Some(SendResult::Failed(AttemptError::Timeout, StatusReply::TIMEOUT))
    }

    /// Returns true if the client has not yet accepted an interim response. Until then nothing more is read from the
    /// node, so the client is to blame for a timeout.
    fn has_unsent_interim(&self) -> bool {
        !self.interim.is_empty()
    }

    /// Checks the deadlines of a running upload after the timer has fired. Returns `None` if the upload continues.
    fn handle_upload_timeout(&mut self) -> Option<SendResult> {
        let now = sys::now();
        self.clock.checked_at = now;

        match (self.connection.exchange.upload.waits_for(), self.clock.continue_by) {
            (PumpSide::Sink, _) => self.check_wait_for_node(now),
            (PumpSide::Source, Some(continue_by)) => self.check_wait_for_continue(continue_by, now),
            (PumpSide::Source, None) => self.check_wait_for_client(now),
        }
    }

    /// Checks an upload that the node does not read. Returns `None` if the upload continues.
    fn check_wait_for_node(&mut self, now: Instant) -> Option<SendResult> {
        if self.has_client_left(now) {
            return Some(SendResult::ClientGone);
        }
        if !self.has_unsent_interim() {
            self.check_upload_silence(now);
        }

        let context = &self.connection.context;
        if now >= self.clock.idle_deadline(context.settings) {
            if self.has_unsent_interim() {
                return Some(SendResult::ClientGone);
            }
            increment(&context.listener.failures.timeouts_stream_idle);
            increment(&self.upstream.picked.node().live.counts.timeouts);
            return Some(SendResult::Failed(AttemptError::Timeout, StatusReply::TIMEOUT));
        }

        self.clock.tolerated = None;
        self.schedule_upload_check();
        None
    }

    /// Checks an upload whose client waits for 100 (Continue), which the node has to send by `continue_by`. Returns
    /// `None` if the upload continues.
    fn check_wait_for_continue(&mut self, continue_by: Instant, now: Instant) -> Option<SendResult> {
        if now < continue_by {
            self.schedule_upload_check();
            return None;
        }
        if self.has_unsent_interim() {
            return Some(SendResult::ClientGone);
        }

        self.handle_late_continue(now);
        None
    }

    /// Checks an upload that waits for more of the body from the client. Returns `None` if the upload continues.
    fn check_wait_for_client(&mut self, now: Instant) -> Option<SendResult> {
        let ClientConnection { context, exchange, .. } = &*self.connection;
        let rate_deadline = self.clock.rate_deadline(context.settings, &exchange.upload);
        let is_slow = rate_deadline.is_some_and(|deadline| now >= deadline);
        let is_idle = now >= self.clock.idle_deadline(context.settings);

        if is_idle && self.has_unsent_interim() {
            return Some(SendResult::ClientGone);
        }
        if is_slow && self.enforces_body_rate() {
            increment(&context.listener.failures.timeouts_body_rate);
            return Some(SendResult::ClientFault(StatusReply::BODY_TIMEOUT));
        }
        if is_idle {
            increment(&context.listener.failures.timeouts_stream_idle);
            return Some(SendResult::ClientFault(StatusReply::BODY_TIMEOUT));
        }

        // No limit applies, so the upload continues, even if the client is slow.
        self.clock.tolerated = is_slow.then_some(now);
        self.schedule_upload_check();
        None
    }

    /// Sets the timer to the next check of the running upload.
    fn schedule_upload_check(&mut self) {
        let settings = self.connection.context.settings;
        let upload = &self.connection.exchange.upload;
        let next_check = self.clock.next_check(settings, upload, self.silence.as_ref());
        self.connection.timer.set_deadline(next_check);
    }

    /// Asks the client for the body, because the node has not done so in time.
    fn handle_late_continue(&mut self, now: Instant) {
        forward::write_continue(&mut self.connection.exchange.request, &mut self.interim);
        self.clock.restart(now);
        self.silence = None;
    }

    /// Suspects the node if it neither continues the upload nor responds to any request. The upload stays there,
    /// because the part that was sent is lost.
    fn check_upload_silence(&mut self, now: Instant) {
        if !self.elsewhere.checks_for_silence() {
            return;
        }

        let node = self.upstream.picked.node();
        let since = self.clock.progressed;
        let silence = self
            .silence
            .get_or_insert_with(|| SilenceMonitor::for_upload(since, &node.live));
        let times = &self.upstream.picked.pool().live.times;
        if silence.check_node(now, &node.live, node.connect_time(), times) == SilenceAction::Suspect {
            self.connection.context.worker.report_silent_node(node);
        }
    }

    /// Stops checking whether the node is silent. Only the timeouts of this request remain.
    fn stop_silence_check(&mut self) {
        let was_checking = self.silence.take().is_some();
        if was_checking && let UploadState::Ended(ended) = &self.upload {
            self.connection.timer.set_deadline(*ended + self.response_timeout);
        }
    }

    /// Checks whether the node has stopped responding to all requests, while this request waits for its response or for
    /// 100 (Continue). Reports a silent node, and picks another node once the request may move.
    fn check_silence(&mut self) -> SilenceCheck {
        let waits_for_client = self.connection.exchange.upload.waits_for() == PumpSide::Source;
        let (fully_sent_at, deadline) = match (&self.upload, self.clock.continue_by) {
            (UploadState::Ended(fully_sent_at), _) => (Some(*fully_sent_at), *fully_sent_at + self.response_timeout),
            (UploadState::Running, Some(continue_by)) if waits_for_client => (None, continue_by),
            _ => return SilenceCheck::NotApplicable,
        };

        let now = sys::now();
        if now >= deadline {
            return SilenceCheck::NotApplicable;
        }
        let doubted_until = self.trunk_doubted_until(fully_sent_at.unwrap_or(self.started), now);
        let Some(silence) = &mut self.silence else {
            return SilenceCheck::NotApplicable;
        };
        // If the connection leads through another peer, that peer may be silent, so the node is not judged yet.
        if let Some(until) = doubted_until {
            return self.wait_until(until.min(deadline));
        }
        if fully_sent_at.is_some_and(|sent_at| self.upstream.picked.is_usual_wait(now - sent_at)) {
            return self.wait_until(deadline.min(now + SUSPECTED_MIN / 2));
        }

        let node = self.upstream.picked.node();
        let times = &self.upstream.picked.pool().live.times;
        let action = silence.check_node(now, &node.live, node.connect_time(), times);
        let next_check = silence.next_check().min(deadline);

        let worker = self.connection.context.worker;
        match action {
            SilenceAction::Wait => self.wait_until(next_check),
            SilenceAction::Suspect => {
                // A node that was removed gets no health check to wait for.
                let gets_health_check = worker.report_silent_node(node);
                if gets_health_check {
                    self.wait_until(next_check)
                } else {
                    self.wait_unmonitored_until(deadline)
                }
            }
            SilenceAction::Repeat => {
                // A node that has only the head may still carry out the request: gunicorn takes the body for empty.
                let Some(sent_at) = fully_sent_at.filter(|_| self.may_leave_silent_node()) else {
                    return self.wait_unmonitored_until(deadline);
                };
                match self.elsewhere.pick_other_node(worker, &self.upstream.picked) {
                    Some((next, permit)) => SilenceCheck::LeaveNode(SendResult::Silent(sent_at, next, permit)),
                    None => self.wait_until(next_check),
                }
            }
        }
    }

    /// Returns true if the request may move from its silent node to another node. A node that was removed before it
    /// failed a health check may be only slow, so its requests stay.
    fn may_leave_silent_node(&self) -> bool {
        let ClientConnection { context, exchange, .. } = &*self.connection;
        let picked = &self.upstream.picked;
        let node = picked.node();
        let is_silence_confirmed = node.live.is_unresponsive() || context.worker.is_still_checked(node);
        is_silence_confirmed && self.elsewhere.may_use_other_node(exchange, picked)
    }

    /// Keeps the request at its node, and sets the timer.
    fn wait_until(&mut self, until: Instant) -> SilenceCheck {
        self.connection.timer.set_deadline(until);
        SilenceCheck::KeepWaiting
    }

    /// Keeps the request at its node until `deadline`, without further checks for silence.
    fn wait_unmonitored_until(&mut self, deadline: Instant) -> SilenceCheck {
        self.silence = None;
        self.wait_until(deadline)
    }

    /// Ends the attempt because the node gives no usable response.
    fn handle_failure(&self, failure: AttemptError) -> SendResult {
        let context = &self.connection.context;
        if failure == AttemptError::Malformed {
            increment(&context.listener.failures.answers_malformed);
            return SendResult::Failed(failure, StatusReply::MALFORMED);
        }
        if failure == AttemptError::Unprocessed {
            return SendResult::Failed(failure, StatusReply::UNPROCESSED);
        }

        let UpstreamConnection { idle_time, stream, .. } = &*self.upstream.connection;
        if failure == AttemptError::StaleConnection
            && !stream.io.is_http2()
            && let Some(idle_time) = *idle_time
        {
            let mut idle = context.worker.idle.borrow_mut();
            idle.record_unexpected_close(&self.upstream.picked.node().live, idle_time);
        }

        let reply = StatusReply::for_response_error(self.upstream.connection.read_error());
        SendResult::Failed(failure, reply)
    }

    fn reject_response(&self, error: ProtocolError) -> SendResult {
        self.handle_failure(reject_response(&self.upstream.picked, error))
    }
}
