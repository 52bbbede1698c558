//! The upload of a request to a node: its start, and the deadlines for the body.

use std::time::{Duration, Instant};

use super::body::{Decoder, Encoder};
use super::client_connection::ConnectionContext;
use super::exchange::{Exchange, Replay, UpstreamRequest};
use super::forward;
use super::h1::error::ProtocolError;
use super::head_writer::HeadWriter;
use super::message::Length;
use super::silent_nodes::SilenceMonitor;
use super::status_reply::StatusReply;
use crate::client_disconnect::LOOK_INTERVAL;
use crate::copy::{Pump, PumpError, PumpSide};
use crate::listener_counters::increment;
use crate::settings::HttpSettings;

/// Prepares the upload of a request to a node: writes the head for this node and the part of the body that was kept.
pub(super) fn prepare_upload(context: &ConnectionContext<'_>, exchange: &mut Exchange, upstream: &UpstreamRequest) {
    let Exchange {
        request,
        routed,
        upload,
        replay,
        upload_file,
        must_take_body,
        ..
    } = exchange;
    let node_version = upstream.connection.stream.io.http_version();
    let edits = routed.request_edits(context.listener, request);
    let target = routed.target_for_node(request);

    let (replay_copy, decoder) = match std::mem::replace(replay, Replay::Lost) {
        Replay::Whole | Replay::Lost => (None, Decoder::for_request(request, routed.max_body)),
        Replay::Kept(replay_copy, decoder) => (Some(replay_copy), decoder),
    };
    upload.restart(decoder, Encoder::new(request.length, node_version), |out| {
        let writer = HeadWriter::new(node_version, out);
        forward::write_head_for_node(context, request, &upstream.picked, target, edits.as_ref(), writer);
    });
    // A trailer of the client could override a field that a route, a login or an authorization check controls.
    if edits.is_some() || routed.requires_authorization || routed.has_logins {
        upload.drop_trailers();
    }

    // An HTTP/2 node may refuse any request without processing it, and a peer that carries the connection may fail to
    // reach the node. Sending the request again then needs a copy of the body.
    let is_carried = upstream.connection.setup.carrier.is_some();
    let may_be_refused = node_version.is_http2() || (is_carried && request.has_short_body());
    let keeps_copy = routed.keeps_body_copy(request) || (may_be_refused && request.length != Length::None);
    match (replay_copy, upload_file.take()) {
        (Some(tail), Some(mut file)) => {
            file.set_tail(tail);
            upload.continue_from_file(file);
        }
        (Some(body), None) => upload.continue_body(body, keeps_copy),
        (None, _) if keeps_copy => upload.start_replay_copy(0),
        (None, _) => {}
    }

    // A body that only waits in the socket would pass for one that the node has taken.
    if *must_take_body {
        upstream.connection.stream.io.limit_unsent_bytes();
    }
}

/// Counts a request whose body could not be read, and returns its reply; `None`: the client has disconnected.
pub(super) fn reply_for_body_error(context: &ConnectionContext<'_>, error: &PumpError) -> Option<StatusReply> {
    let reply = match error {
        PumpError::Body(ProtocolError::Incomplete) => return None,
        PumpError::Body(ProtocolError::BodyTooLarge) => StatusReply::BODY_TOO_LARGE,
        PumpError::Body(_) => StatusReply::BODY_MALFORMED,
        PumpError::Read(_) | PumpError::Write(_) | PumpError::Compress(_) => return None,
    };
    tracing::debug!(client = %context.origin.client, %error, "A malformed request body was rejected.");
    increment(&context.listener.counts.requests_refused);
    Some(reply)
}

/// The deadlines for a request body.
pub(super) struct BodyDeadlines {
    /// Start of the period over which the data rate is measured.
    rate_from: Instant,
    /// Time since which the body has been delayed by the node and not by the client.
    pub(super) held_up_since: Option<Instant>,
    /// Deadline of the node for 100 (Continue), while the client waits for it.
    pub(super) continue_by: Option<Instant>,
    pub(super) progressed: Instant,
    /// Time of the last check of the client and the node, while the node reads nothing.
    pub(super) checked_at: Instant,
    /// The last time that the client was too slow and was allowed to continue.
    pub(super) tolerated: Option<Instant>,
    pub(super) progress: u64,
}

impl BodyDeadlines {
    /// Creates the deadlines for the body of a request whose upload begins now. `continue_by`: the deadline of the node
    /// for 100 (Continue), if the client waits for it.
    pub(super) fn new(now: Instant, continue_by: Option<Instant>) -> Self {
        Self {
            rate_from: now,
            held_up_since: None,
            continue_by,
            progressed: now,
            checked_at: now,
            tolerated: None,
            progress: 0,
        }
    }

    /// Restarts the deadlines of the request body, because the client sends it only from now on.
    pub(super) fn restart(&mut self, now: Instant) {
        self.rate_from = now;
        self.progressed = now;
        self.continue_by = None;
    }

    /// Returns the time at which the upload ends if no more bytes move.
    pub(super) fn idle_deadline(&self, settings: &HttpSettings) -> Instant {
        self.progressed + settings.stream_idle_timeout
    }

    /// Returns the time at which the client has to send the next byte of the body, by `body_rate_min`. `None` means
    /// that any rate is sufficient.
    pub(super) fn rate_deadline(&self, settings: &HttpSettings, upload: &Pump) -> Option<Instant> {
        let earned_ms = upload
            .bytes_moved()
            .saturating_mul(1_000)
            .checked_div(settings.body_rate_min)?;
        Some(self.rate_from + settings.body_rate_grace + Duration::from_millis(earned_ms))
    }

    /// Returns the time at which to check the data rate of the client: when the next byte is due, and at intervals
    /// while a slow client is tolerated.
    fn next_rate_check(&self, settings: &HttpSettings, upload: &Pump) -> Option<Instant> {
        let due = self.rate_deadline(settings, upload)?;
        match self.tolerated {
            Some(tolerated) => Some(due.max(tolerated + LOOK_INTERVAL)),
            None => Some(due),
        }
    }

    /// Updates the deadlines of the request body after bytes have moved, or after the upload has begun to wait for the
    /// other side. Delays by the node do not count against the client.
    pub(super) fn record_progress(&mut self, progress: u64, waits_for: PumpSide, now: Instant) {
        if progress != self.progress {
            self.progress = progress;
            self.progressed = now;
        }
        if let Some(since) = self.held_up_since.take() {
            self.rate_from += now.saturating_duration_since(since);
        }
        self.held_up_since = (waits_for == PumpSide::Sink).then_some(now);
    }

    /// Returns the time at which to check the upload again. `silence` monitors a node that owes 100 (Continue).
    pub(super) fn next_check(
        &self,
        settings: &HttpSettings,
        upload: &Pump,
        silence: Option<&SilenceMonitor>,
    ) -> Instant {
        let idle = self.idle_deadline(settings);
        match (upload.waits_for(), self.continue_by) {
            (PumpSide::Source, Some(continue_by)) => {
                silence.map_or(continue_by, |silence| silence.next_check().min(continue_by))
            }
            (PumpSide::Source, None) => self
                .next_rate_check(settings, upload)
                .map_or(idle, |rate| rate.min(idle)),
            (PumpSide::Sink, _) => idle.min(self.progressed.max(self.checked_at) + LOOK_INTERVAL),
        }
    }
}
