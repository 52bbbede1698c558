//! Sends a call to one node, and counts the outcome for that node.

use std::error::Error;
use std::io;
use std::pin::pin;
use std::time::Instant;

use evenkeel_core::model::{HostHeaderSource, TrafficFailure, Transport};
use evenkeel_core::peer_trunk::CarryError;
use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;
use http::header::{HOST, HeaderValue};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Request, Response, Uri, Version};
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;

use super::CallError;
use super::frozen_nodes::MissedDeadlineGuard;
use super::grpc::grpc_failure;
use super::http_connections::{CallConnection, Sender};
use super::pending_call::PendingCall;
use super::request_body::RequestBody;
use super::response_wait::ResponseWait;
use crate::connect::ConnectError;
use crate::http::retry::{AttemptError, LOST_TRUNKS_MAX, is_machine_silent};
use crate::trunk_watch::leave_stalled_node;

/// A failed attempt, with the error for the program if no other one follows.
type Failure = (AttemptError, CallError);

/// An attempt whose node has sent the head of a response.
pub(super) struct AnsweredAttempt {
    pub(super) response: Response<Incoming>,
    pub(super) connection: CallConnection,
    /// The status for the node's statistics, which differs from the HTTP status if gRPC reports a failure.
    pub(super) status: u16,
    pub(super) drain_deadline: Option<Instant>,
}

/// A node with the time at which it got a call. If this is dropped with them, the program has given up on the call.
struct DepartureGuard<'p>(Option<(&'p PickedNode, Instant)>);

impl Drop for DepartureGuard<'_> {
    fn drop(&mut self) {
        if let Some((picked, sent_at)) = self.0 {
            let now = sys::now();
            picked.record_departure(now.saturating_duration_since(sent_at), now);
        }
    }
}

impl PendingCall<'_> {
    /// Sends the request to one node, and waits for the head of its response.
    pub(super) async fn try_node(&mut self, picked: &PickedNode, fresh_only: bool) -> Result<AnsweredAttempt, Failure> {
        let caller = &self.target.caller;
        let node = picked.node();
        let mut connection = match self.connect(picked, fresh_only).await {
            Ok(connection) => connection,
            Err(error) => {
                let failure = AttemptError::from(&error);
                let call_error = caller.report_connect_failure(node, error);
                return Err((failure, call_error));
            }
        };

        let sent_at = sys::now();
        let mut head = self.head_for(picked, &connection);
        self.deadline.lower_timeout(&mut head.headers, sent_at);
        let request = Request::from_parts(head, self.body.for_attempt(connection.stream.clone()));
        picked.count_request();
        self.record.timeline.record_sending(sent_at);

        let setup = &connection.setup;
        let reads_before = setup.socket.reads();
        let guard = MissedDeadlineGuard {
            caller,
            node,
            setup,
            deadline: self.deadline,
            sent_at,
            reads_before,
        };
        let mut departure = DepartureGuard(Some((picked, sent_at)));
        let mut wait = ResponseWait::new(picked, setup, sent_at);
        let wait_result = match &mut connection.sender {
            Sender::Http1(sender) => {
                self.wait_for_head(picked, setup, &mut wait, sender.try_send_request(request))
                    .await
            }
            Sender::Http2(sender) => {
                self.wait_for_head(picked, setup, &mut wait, sender.try_send_request(request))
                    .await
            }
        };
        drop(guard);
        if !matches!(wait_result, Err(AttemptError::Timeout)) && !self.deadline.has_passed(sys::now()) {
            departure.0 = None;
        }
        drop(departure);

        let now = sys::now();
        self.record.timeline.record_times([sent_at, wait.uploaded_at, now]);

        // The node knows the deadline too, and may end the call just before the timer here does.
        let is_late = self.deadline.has_passed(now);
        let response = match wait_result {
            Ok(Ok(response)) if !is_late || grpc_failure(response.headers()).is_none() => response,
            Ok(Err(error)) if !is_late => return Err(self.handle_send_error(picked, &connection, error, sent_at)),
            Ok(_) => return Err((AttemptError::Timeout, CallError::Deadline)),
            Err(failure) => {
                self.leave_connection(picked, &connection, failure, reads_before);
                self.end_failed_attempt(picked, &connection, failure, sent_at);
                return Err((failure, CallError::Timeout(node.settings().id.clone())));
            }
        };

        let status = grpc_failure(response.headers()).unwrap_or(response.status().as_u16());
        let is_awaited = true;
        picked.record_response(status, sent_at, now, is_awaited);
        Ok(AnsweredAttempt {
            response,
            connection,
            status,
            drain_deadline: wait.drain_deadline,
        })
    }

    /// Gives up a connection on which no response has come in time, unless it works for other calls. The calls that are
    /// on it go on in any case.
    fn leave_connection(
        &self,
        picked: &PickedNode,
        connection: &CallConnection,
        failure: AttemptError,
        reads_before: u64,
    ) {
        let setup = &connection.setup;
        let is_trunk_failure = failure == AttemptError::Trunk;

        // A firewall may have dropped a silent connection, while health checks pass on new connections.
        if is_trunk_failure || setup.socket.reads() == reads_before {
            self.target.caller.connections.discard(picked.node(), setup);
        }

        // A silent trunk must not deliver the request when its line returns. This takes effect after the last call.
        if let Some(carrier) = &setup.carrier
            && (is_trunk_failure || !setup.is_http2)
        {
            carrier.abort_on_close();
        }
    }

    /// Returns a connection to the node. Does not wait for a silent trunk if there is another way.
    async fn connect(&self, picked: &PickedNode, fresh_only: bool) -> Result<CallConnection, ConnectError> {
        let caller = &self.target.caller;
        let node = picked.node();
        let is_http2 = self.is_grpc || picked.pool().settings().http2;
        if !node.settings().is_carried {
            return caller.reuse_or_connect(picked, is_http2, fresh_only).await;
        }

        let mut lost_trunks = 0;
        loop {
            let connecting = pin!(caller.reuse_or_connect(picked, is_http2, fresh_only));
            let has_other_way = || self.attempts.has_other_way(&**caller, picked, &self.pick);
            match leave_stalled_node(&node.live, has_other_way, connecting).await {
                Ok(Err(ConnectError::Trunk(CarryError::Lost))) if lost_trunks < LOST_TRUNKS_MAX => lost_trunks += 1,
                Ok(connected) => return connected,
                Err(error) => return Err(ConnectError::Trunk(error)),
            }
        }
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
            self.target.caller.connections.discard(node, &connection.setup);
        }

        let call_error = connection.setup.to_call_error(error);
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
            let caller = &self.target.caller;
            let node = picked.node();
            picked.count_exchange_failure(sys::now());
            // The request may be the cause, so a health check decides.
            let _ = caller.suspects.try_send(TrafficFailure::Soft(node.key));
        }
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
        if connection.setup.is_http2 {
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

/// Returns the kind of failure of a request that was sent.
fn classify(error: &hyper::Error, connection: &CallConnection) -> AttemptError {
    let carrier_error = connection.setup.carry_error();
    let is_reused = connection.used_at.is_some();

    if h2_error(error).is_some_and(is_refusal) {
        AttemptError::Unprocessed
    } else if matches!(carrier_error, Some(CarryError::Lost)) {
        AttemptError::Trunk
    } else if connection.setup.is_frozen() || io_error(error).is_some_and(is_machine_silent) {
        AttemptError::Timeout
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

fn io_error(error: &hyper::Error) -> Option<&io::Error> {
    match h2_error(error) {
        Some(error) => error.get_io(),
        None => error.source()?.downcast_ref(),
    }
}
