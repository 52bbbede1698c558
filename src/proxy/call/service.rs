//! Sends the HTTP requests of a program to the nodes of a pool, each with the attempts that a worker would make.

use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel_core::balance::SUSPECTED_MIN;
use evenkeel_core::model::{HostHeaderSource, TrafficFailure, Transport};
use evenkeel_core::peer_trunk::CarryError;
use evenkeel_core::sys;
use evenkeel_core::view::{PickRequest, PickedNode};
use http::header::{HOST, HeaderValue};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Request, Response, Uri, Version};
use hyper::body::{Body, Incoming};
use hyper::client::conn::TrySendError;
use tokio::time::{sleep, timeout_at};
use tower::{BoxError, Service};

use super::http_connections::{CallConnection, Sender};
use super::request_body::RequestBody;
use super::response_body::{PoolResponseBody, grpc_failure};
use super::{CallError, CallTarget};
use crate::attempts::{Attempts, RetryDecision};
use crate::http::message::Method;
use crate::http::retry::{AttemptError, LOST_TRUNKS_MAX, REFUSALS_MAX, RetryTarget, retry_pause};
use crate::http::silent_nodes::{SilenceAction, SilenceMonitor};
use crate::listener_counters::increment;
use crate::pick_source::PickSource;

/// Maximum interval at which a request without a response looks at its upload and at the state of its node.
const LOOK_INTERVAL: Duration = SUSPECTED_MIN;

/// A [`tower::Service`] that sends each request to a node of a pool. Cheap to clone; all clones share connections.
#[derive(Clone, Debug)]
pub struct PoolService {
    target: CallTarget,
    /// True if requests use HTTP/2 whatever the pool says.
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
    pub fn send<B>(
        &self,
        request: Request<B>,
    ) -> impl Future<Output = Result<Response<PoolResponseBody>, CallError>> + Send + use<B>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let service = self.clone();
        let (head, body) = request.into_parts();
        let method = Method::from_token(head.method.as_str().as_bytes());
        let body = RequestBody::new(body);

        async move {
            let pick = service.target.request()?;
            let mut call = PendingCall {
                service: &service,
                head,
                method,
                body,
                pick,
                attempts: Attempts::default(),
            };
            call.run().await
        }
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

/// A request that has no response yet.
struct PendingCall<'s> {
    service: &'s PoolService,
    head: Parts,
    method: Method,
    body: RequestBody,
    pick: PickRequest<'s>,
    attempts: Attempts,
}

/// A failed attempt, with the error for the program if no other one follows.
type Failure = (AttemptError, CallError);

/// The next step of a call after a failed attempt.
enum AfterFailure {
    GiveUp,
    RetrySameNode,
    RetryOtherNode { counted_as: AttemptError },
}

/// The timers of a request that waits for the head of its response.
struct ResponseWait {
    sent_at: Instant,
    /// The end of `response_timeout`, which starts again whenever the upload makes progress.
    deadline: Instant,
    next_check: Instant,
    silence: SilenceMonitor,
}

impl PendingCall<'_> {
    /// Tries nodes until one gives a usable response or no retry is allowed. Returns the last response or error.
    async fn run(&mut self) -> Result<Response<PoolResponseBody>, CallError> {
        let caller = &self.service.target.caller;
        let mut picked = self.service.target.pick_first(&self.pick).await?;
        // True for a retry at the same node, which must not reuse an idle connection.
        let mut fresh_only = false;
        let mut same_node_retries = 0;

        loop {
            match self.try_node(&picked, fresh_only).await {
                Ok((response, connection, status)) => {
                    let retry_node = self
                        .pick_retry_if_unavailable(&picked, response.status().as_u16())
                        .await;
                    let response = response.map(|body| PoolResponseBody {
                        body,
                        caller: Arc::clone(caller),
                        exchange: Some((picked, connection)),
                        status,
                    });
                    let Some(retry_node) = retry_node else {
                        return Ok(response);
                    };

                    // The node has responded with 502 or 503, and another node gets the request.
                    drop(response);
                    self.body.end_attempt();
                    sleep(caller.with_rng(retry_pause)).await;
                    picked = retry_node;
                    fresh_only = false;
                }
                Err((_, error @ CallError::RequestBody(_))) => return Err(error),
                Err((failure, error)) => match self.decide_retry(&picked, failure, &mut same_node_retries) {
                    AfterFailure::GiveUp => return Err(error),
                    AfterFailure::RetrySameNode => fresh_only = true,
                    AfterFailure::RetryOtherNode { counted_as } => {
                        let retry_node = Box::pin(self.pick_after_failure(picked, counted_as)).await;
                        picked = retry_node.ok_or(error)?;
                        fresh_only = false;
                    }
                },
            }
        }
    }

    /// Decides where to retry after a failure. Increments `same_node_retries` if the failure calls for the same node.
    fn decide_retry(&self, picked: &PickedNode, failure: AttemptError, same_node_retries: &mut u32) -> AfterFailure {
        match failure.permitted_retry(&self.method, self.body.is_replayable()) {
            RetryTarget::No => AfterFailure::GiveUp,
            RetryTarget::OtherNode => AfterFailure::RetryOtherNode { counted_as: failure },
            RetryTarget::SameNode => {
                *same_node_retries += 1;
                if self.may_repeat_at(picked, failure, *same_node_retries) {
                    return AfterFailure::RetrySameNode;
                }
                // Give up on this node as if it were unreachable, so that the retry needs no permit.
                AfterFailure::RetryOtherNode {
                    counted_as: AttemptError::Connect,
                }
            }
        }
    }

    /// Returns true if the same node may get the request again. `repeats` includes that attempt.
    fn may_repeat_at(&self, picked: &PickedNode, failure: AttemptError, repeats: u32) -> bool {
        let caller = &self.service.target.caller;
        let node = picked.node();
        let has_trunk = !node.settings().is_carried || node.live.best_trunk().is_some();
        let repeats_max = if failure == AttemptError::Trunk {
            LOST_TRUNKS_MAX
        } else {
            REFUSALS_MAX
        };
        has_trunk && repeats <= u32::from(repeats_max) && caller.may_still_use(node, &self.pick.ask)
    }

    /// Returns true if the method, the body and the setting `retries` allow another attempt after this failure.
    fn may_retry(&self, picked: &PickedNode, failure: AttemptError) -> bool {
        failure.permitted_retry(&self.method, self.body.is_replayable()) != RetryTarget::No
            && self.attempts.has_retry_left(picked.pool())
    }

    /// Returns the node for another attempt, if the response says that this node cannot serve the request.
    async fn pick_retry_if_unavailable(&mut self, picked: &PickedNode, status: u16) -> Option<PickedNode> {
        if !matches!(status, 502 | 503) || !self.may_retry(picked, AttemptError::Unavailable) {
            return None;
        }

        self.attempts.add_node(picked);
        self.attempts.count_retry();
        let next = Box::pin(self.service.target.pick_next(&self.pick, self.attempts.nodes())).await?;

        // The upload has gone on if the pick took a while.
        if !self.body.is_replayable() {
            return None;
        }
        let has_permit = self.attempts.take_retry_permit(picked.pool());
        has_permit.then_some(next)
    }

    async fn pick_after_failure(&mut self, picked: PickedNode, failure: AttemptError) -> Option<PickedNode> {
        let caller = &*self.service.target.caller;
        let may_retry = self
            .attempts
            .record_failure_and_wait_for_retry(caller, picked, failure, &self.pick)
            .await;
        if !may_retry {
            return None;
        }

        let next = self.service.target.pick_next(&self.pick, self.attempts.nodes()).await?;
        match self
            .attempts
            .decide_and_count_retry(&next, failure, &self.pick, sys::now())
        {
            RetryDecision::No => return None,
            RetryDecision::AtOnce => {}
            RetryDecision::AfterPause => sleep(self.service.target.caller.with_rng(retry_pause)).await,
        }
        Some(next)
    }

    /// Sends the request to one node. Returns the response, its connection, and the status for the node's statistics,
    /// which differs from the HTTP status if gRPC reports a failure.
    async fn try_node(
        &self,
        picked: &PickedNode,
        fresh_only: bool,
    ) -> Result<(Response<Incoming>, CallConnection, u16), Failure> {
        let caller = &self.service.target.caller;
        let node = picked.node();
        let is_http2 = self.service.is_grpc || picked.pool().settings().http2;
        let mut connection = match caller.reuse_or_connect(picked, is_http2, fresh_only).await {
            Ok(connection) => connection,
            Err(error) => {
                let failure = AttemptError::from(&error);
                let call_error = caller.report_connect_failure(node, error);
                return Err((failure, call_error));
            }
        };

        let request = Request::from_parts(self.head_for(picked, &connection), self.body.for_attempt());
        picked.count_request();
        let sent_at = sys::now();
        let wait_result = match &mut connection.sender {
            Sender::Http1(sender) => {
                self.wait_for_head(picked, sent_at, sender.try_send_request(request))
                    .await
            }
            Sender::Http2(sender) => {
                self.wait_for_head(picked, sent_at, sender.try_send_request(request))
                    .await
            }
        };

        let send_result = match wait_result {
            Ok(send_result) => send_result,
            Err(failure) => {
                // No response came in time. A firewall may have dropped this connection, while health checks pass on
                // new connections.
                caller.connections.discard(node, &connection.setup);
                self.end_failed_attempt(picked, &connection, failure, sent_at);
                return Err((failure, CallError::Timeout(node.settings().id.clone())));
            }
        };
        let response = match send_result {
            Ok(response) => response,
            Err(error) => return Err(self.handle_send_error(picked, &connection, error, sent_at)),
        };

        let now = sys::now();
        let status = grpc_failure(response.headers()).unwrap_or(response.status().as_u16());
        node.live.record_response_time(status, now - sent_at);
        node.live.note_response(sent_at, now);
        picked.pool().live.times.note(now - sent_at);
        Ok((response, connection, status))
    }

    /// Returns the failure for an error of hyper. Unless the program's own body is the cause, also ends the attempt and
    /// discards a broken connection.
    fn handle_send_error(
        &self,
        picked: &PickedNode,
        connection: &CallConnection,
        mut error: TrySendError<Request<RequestBody>>,
        sent_at: Instant,
    ) -> Failure {
        let is_unsent = error.take_message().is_some();
        let error = error.into_error();
        let failure = if is_unsent {
            AttemptError::Unprocessed
        } else {
            classify(&error, connection)
        };
        if let Some(body_error) = self.body.take_error() {
            return (failure, CallError::RequestBody(body_error));
        }

        let node = picked.node();
        // After the reset of one HTTP/2 stream, the connection still works for other streams.
        let is_stream_reset = h2_error(&error).is_some_and(h2::Error::is_reset);
        if !is_stream_reset {
            self.service.target.caller.connections.discard(node, &connection.setup);
        }

        let call_error = CallError::from_hyper(&node.settings().id, &error);
        self.end_failed_attempt(picked, connection, failure, sent_at);
        (failure, call_error)
    }

    /// Stops the upload of a failed attempt, and reports the node if it may be at fault.
    fn end_failed_attempt(
        &self,
        picked: &PickedNode,
        connection: &CallConnection,
        failure: AttemptError,
        sent_at: Instant,
    ) {
        self.body.end_attempt();

        let idle_time = connection
            .used_at
            .map(|used_at| sent_at.saturating_duration_since(used_at));
        if failure.is_node_failure(&self.method, self.body.is_replayable(), idle_time) {
            let caller = &self.service.target.caller;
            let node = picked.node();
            picked.count_exchange_failure();
            // The request may be the cause, so a health check decides.
            let _ = caller.suspects.try_send(TrafficFailure::Soft(node.key));
        }
    }

    /// Waits for the `head` of a response. Fails when `response_timeout` has passed since the last progress of the
    /// upload, or at the drain deadline of the node. A request that another node can take times out early if its own
    /// node is silent, down or removed.
    async fn wait_for_head<T>(
        &self,
        picked: &PickedNode,
        sent_at: Instant,
        head: impl Future<Output = T>,
    ) -> Result<T, AttemptError> {
        let mut head = pin!(head);
        let mut wait = ResponseWait {
            sent_at,
            deadline: sent_at + picked.pool().settings().response_timeout,
            next_check: sent_at + LOOK_INTERVAL,
            silence: SilenceMonitor::for_call(sent_at, &picked.node().live),
        };

        loop {
            let wake_at = wait.next_check.min(wait.deadline);
            if let Ok(head) = timeout_at(wake_at.into(), head.as_mut()).await {
                return Ok(head);
            }

            let now = sys::now();
            let has_upload_progressed = self.body.take_progress();
            if has_upload_progressed {
                wait.deadline = now + picked.pool().settings().response_timeout;
                wait.silence = SilenceMonitor::for_call(now, &picked.node().live);
            }
            wait.next_check = now + LOOK_INTERVAL;
            self.end_wait_if_due(picked, &mut wait, now)?;
        }
    }

    /// Fails if the request must stop waiting for its node, and counts the reason for that node.
    fn end_wait_if_due(&self, picked: &PickedNode, wait: &mut ResponseWait, now: Instant) -> Result<(), AttemptError> {
        let caller = &*self.service.target.caller;
        let node = picked.node();
        let is_silent = self.monitor_silence(picked, wait, now);

        // `picked` is a snapshot: the node may have gone down, begun to drain or been removed since.
        let (may_work, drain_deadline) = caller.with_view(|view| match view.node_by_key(node.key) {
            Some((_, current)) => (current.may_work(), current.drain_deadline()),
            None => (false, None),
        });
        if drain_deadline.is_some_and(|cut_at| cut_at <= now) {
            increment(&node.live.counts.drains_cut);
            return Err(AttemptError::Drained);
        }

        if now >= wait.deadline {
            count_timeout(picked, now - wait.sent_at);
            return Err(AttemptError::Timeout);
        }

        let is_node_failing = is_silent || !may_work;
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
        let caller = &*self.service.target.caller;
        let node = picked.node();
        let pool = picked.pool();
        let is_monitored = pool.settings().avoid_silent_nodes && caller.with_view(|view| view.is_still_checked(node));
        if !is_monitored {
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
        let caller = &*self.service.target.caller;
        picked.pool().settings().avoid_silent_nodes
            && self.may_retry(picked, AttemptError::Timeout)
            && self.attempts.can_switch_node(caller, picked, &self.pick)
            && picked.pool().live.try_acquire_retry_uncounted().is_some()
    }

    /// Returns the head of the request for a connection. Its host is that of the program, or else that of the node.
    fn head_for(&self, picked: &PickedNode, connection: &CallConnection) -> Parts {
        let pool = picked.pool().settings();
        let mut head = self.head.clone();
        let mut uri = std::mem::take(&mut head.uri).into_parts();

        let header_host = head
            .headers
            .remove(HOST)
            .and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let uri_host = uri.authority.take();
        let host = match header_host.or(uri_host) {
            Some(host) if pool.host_sent == HostHeaderSource::Client => host,
            _ => connection.setup.authority.clone(),
        };

        uri.path_and_query.get_or_insert(PathAndQuery::from_static("/"));
        if matches!(connection.sender, Sender::Http2(_)) {
            let is_plain = pool.transport(picked.node().settings()) == Transport::Plain;
            uri.scheme = Some(if is_plain { Scheme::HTTP } else { Scheme::HTTPS });
            uri.authority = Some(host);
            head.version = Version::HTTP_2;
        } else {
            if let Ok(host) = HeaderValue::from_str(host.as_str()) {
                head.headers.append(HOST, host);
            }
            uri.scheme = None;
            head.version = Version::HTTP_11;
        }

        // It has a path, and either both a scheme and a host or neither.
        head.uri = Uri::from_parts(uri).unwrap_or_default();
        head
    }
}

/// Counts a timeout for the node, and records `waited` as its response time.
fn count_timeout(picked: &PickedNode, waited: Duration) {
    let live = &picked.node().live;
    increment(&live.counts.timeouts);
    live.note_response_time(waited);
}

/// Returns the kind of failure of a request that was sent.
fn classify(error: &hyper::Error, connection: &CallConnection) -> AttemptError {
    let carrier_error = connection.setup.carrier.as_ref().and_then(|carrier| carrier.error());
    let is_reused = connection.used_at.is_some();

    if h2_error(error).is_some_and(is_refusal) {
        AttemptError::Unprocessed
    } else if matches!(carrier_error, Some(CarryError::Lost)) {
        AttemptError::Trunk
    } else if error.is_parse() {
        AttemptError::Malformed
    } else if is_reused && !h2_error(error).is_some_and(h2::Error::is_reset) {
        AttemptError::StaleConnection
    } else {
        AttemptError::Broken
    }
}

/// Returns true if the node says that it has not processed the request (RFC 9113 section 8.7).
fn is_refusal(error: &h2::Error) -> bool {
    let refusal = if error.is_go_away() {
        h2::Reason::NO_ERROR
    } else {
        h2::Reason::REFUSED_STREAM
    };
    error.is_remote() && error.reason() == Some(refusal)
}

fn h2_error(error: &hyper::Error) -> Option<&h2::Error> {
    error.source()?.downcast_ref()
}
