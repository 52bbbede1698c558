//! Records the result of a request in the statistics of its node.

use std::time::Instant;

use evenkeel_core::sys;

use super::{RequestSender, SendResult, UploadState};
use crate::http::grpc;
use crate::http::invalid_responses::log_tolerated_response;
use crate::http::retry::AttemptError;
use crate::listener_counters::increment;

impl RequestSender<'_, '_> {
    /// Updates the statistics of the node and the state of the client connection.
    pub(super) fn record_result(&mut self, sent: &SendResult) {
        let now = sys::now();
        let sent_at = match self.upload {
            UploadState::Ended(ended) => ended,
            UploadState::Running | UploadState::Broken => now,
        };
        let timeline = &mut self.connection.exchange.timeline;
        timeline.record_times([self.started, sent_at, now]);
        if self.client_ended {
            self.connection.end_after_pipelined_requests();
        }

        // After a 5xx response, earlier attempts at silent nodes stay open, because they may still succeed.
        let has_response = matches!(sent, SendResult::Answered | SendResult::Switched);
        if has_response && self.connection.exchange.response.status < 500 {
            self.hedged.cancel_after_response();
        }
        if let Some(winner) = self.winning_hedge.take() {
            // The node of an earlier attempt has responded first. Its connection replaces that of the current node,
            // which has only lost the race, so nothing is counted against the current node.
            *self.upstream = winner.resume(&mut self.connection.exchange, &mut self.connection.client);
            return;
        }

        if let Some(error) = self.upstream.connection.tolerated_error() {
            log_tolerated_response(&self.upstream.picked, error);
        }
        self.discount_stall(now);
        self.update_node_statistics(sent, now);
    }

    /// Records the response time or the failure of the current node.
    fn update_node_statistics(&mut self, sent: &SendResult, now: Instant) {
        if matches!(sent, SendResult::Answered)
            && let UploadState::Ended(ended) = &self.upload
        {
            let status = grpc::status_for_node(&self.connection.exchange);
            self.upstream
                .picked
                .record_response(status, *ended, now, !self.client_ended);
            return;
        }

        match sent {
            SendResult::Answered | SendResult::Switched => self.upstream.picked.end_work(),
            SendResult::ClientGone | SendResult::Failed(AttemptError::Timeout, _) if !self.client_ended => {
                self.record_departure(now);
            }
            _ => {}
        }

        let node = self.upstream.picked.node();
        match (sent, &self.upload) {
            // The response came before the end of the upload, so its time says nothing about the node.
            (SendResult::Answered | SendResult::Switched, _) => {
                node.live.note_response(now, now);
            }
            // If `client_ended`, `poll_client_disconnect` has already checked for a hanging node.
            (SendResult::ClientGone, _) if !self.client_ended => self.count_failure_if_hanging(now),
            (SendResult::Silent(..), _) => {
                increment(&node.live.counts.timeouts);
                increment(&node.live.counts.taken_over);
                if let Some(silence) = &self.silence {
                    silence.record_retry(now, &node.live);
                }
            }
            (SendResult::Failed(failure, _), _) if self.is_node_failure(*failure) => {
                self.upstream.picked.count_exchange_failure(now);
                // A connection that breaks after it was established is no proof of a failure. Otherwise a single bad
                // request could take every node out of service. A health check decides.
                if *failure == AttemptError::Broken && !self.upstream.connection.has_received {
                    self.connection.context.worker.request_health_check(node);
                }
            }
            _ => {}
        }
    }

    /// Records that the response comes too late for the client, if the node has the whole request.
    pub(super) fn record_departure(&self, now: Instant) {
        if let UploadState::Ended(sent_at) = self.upload {
            self.upstream
                .picked
                .record_departure(now.saturating_duration_since(sent_at), now);
        }
    }

    fn is_node_failure(&self, failure: AttemptError) -> bool {
        let is_replayable = self.connection.exchange.is_upload_replayable();
        failure.is_node_failure(
            &self.connection.exchange.request.method,
            is_replayable,
            self.upstream.connection.idle_time,
        )
    }
}
