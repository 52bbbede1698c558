//! The state of one request and its response, while they are in progress.

use std::time::Instant;

use evenkeel_core::view::PickedNode;

use super::body::Decoder;
use super::body_memory::{BodyMemory, REQUEST_BUFFERS};
use super::buffer_disk::UploadFile;
use super::grpc::GrpcCall;
use super::message::{Length, RequestHead, ResponseHead};
use super::routing::RoutingResult;
use super::timeline::Timeline;
use super::upstream_connection::UpstreamConnection;
use crate::access_log::ExchangeNote;
use crate::copy::{Pump, PumpSide};
use crate::listener_counters::increment;
use crate::stream::{BufferedStream, Stream};

/// One request and its response. The next request on the connection uses the same memory for its heads.
pub(crate) struct Exchange {
    pub(crate) request: RequestHead,
    /// Head of the response of a node, or of the response with a static file.
    pub(crate) response: ResponseHead,
    /// The result of matching the request against the routes. Empty until then.
    pub(crate) routed: RoutingResult,
    /// The part of the request that the next attempt can send. During an attempt, `upload` has it.
    pub(crate) replay: Replay,
    /// The part of the body before that of `replay`, until the first attempt sends it.
    pub(super) upload_file: Option<Box<UploadFile>>,
    /// True if the body could not be buffered, so that a success counts only after the node has taken all of it.
    pub(super) must_take_body: bool,
    /// The memory of a body that was read before a node was picked.
    pub(crate) body_memory: BodyMemory,
    /// Moves the request from the client to the node.
    pub(crate) upload: Pump,
    /// Moves the response to the client.
    pub(crate) download: Pump,
    /// The state of a gRPC call; `None`: the request is none.
    pub(super) grpc: Option<GrpcCall>,
    /// The attempts of the request, in case it fails or is slow.
    pub(super) timeline: Timeline,
    /// Time at which the head of the request was complete.
    pub(crate) began: Instant,
    /// Data for the access log and traces. `None` if neither is enabled.
    pub(crate) note: Option<Box<ExchangeNote>>,
}

impl Exchange {
    /// Creates the state before the first request. `is_recorded` is true if the access log or traces are enabled.
    pub(super) fn new(now: Instant, is_recorded: bool) -> Self {
        Self {
            request: RequestHead::default(),
            response: ResponseHead::default(),
            routed: RoutingResult::default(),
            replay: Replay::Whole,
            upload_file: None,
            must_take_body: false,
            body_memory: BodyMemory::new(&REQUEST_BUFFERS),
            upload: Pump::without_message(),
            download: Pump::without_message(),
            grpc: None,
            timeline: Timeline::default(),
            began: now,
            note: is_recorded.then(Box::default),
        }
    }

    /// Returns the state with which a fetch for the cache sends this request, which has no body.
    pub(super) fn copy_for_fetch(&self) -> Self {
        Self {
            request: self.request.clone(),
            routed: self.routed.copy_for_fetch(),
            ..Self::new(self.began, self.note.is_some())
        }
    }

    /// Takes the attempts of a fetch and the head of its response, as if this request had been sent itself.
    pub(super) fn continue_from_fetch(&mut self, fetch: Self) {
        self.response = fetch.response;
        self.upload = fetch.upload;
        self.timeline = fetch.timeline;
        self.routed.is_forwarded = true;
        self.routed.cookie = fetch.routed.cookie;
        self.routed.permits = fetch.routed.permits;
        if let Some(attempts) = fetch.note {
            self.record(|note| note.copy_attempts(*attempts));
        }
    }

    /// Stops the upload of the request from this client, and keeps the part that can be sent again.
    pub(super) fn stop_upload(&mut self, client: &mut BufferedStream<Stream>) {
        self.replay = if self.request.length == Length::None || self.upload.has_read_nothing() {
            Replay::Whole
        } else {
            let replay_copy = self.upload.take_replay_copy();
            let decoder = self.upload.stop(client);
            replay_copy.map_or(Replay::Lost, |replay_copy| Replay::Kept(replay_copy, decoder))
        };
    }

    /// Returns true if [`Self::stop_upload`] would keep the whole request.
    pub(super) fn is_upload_replayable(&self) -> bool {
        self.request.length == Length::None || self.upload.has_read_nothing() || self.upload.has_replay_copy()
    }

    /// Records data about the request for the access log and traces, if they are enabled.
    pub(crate) fn record(&mut self, update: impl FnOnce(&mut ExchangeNote)) {
        if let Some(note) = &mut self.note {
            update(note);
        }
    }

    /// Returns true if the response does not continue because of the node, and not because the client reads or sends
    /// nothing.
    pub(super) fn is_waiting_for_node(&self, upload_broken: bool) -> bool {
        let sends_body = !self.upload.is_done() && !upload_broken;
        self.download.waits_for() == PumpSide::Source && !(sends_body && self.upload.waits_for() == PumpSide::Source)
    }

    /// Returns true if the response reports a success, and the node has yet to take a body that could not be buffered.
    /// Django responds in this way to a body without a length, which it takes for empty.
    pub(super) fn is_success_early(&self) -> bool {
        self.must_take_body && !self.upload.is_done() && (200..300).contains(&self.response.status)
    }

    /// Counts the response of this node, which is not forwarded to the client.
    pub(super) fn record_discarded_response(&mut self, picked: &PickedNode) {
        count_response(self.response.status, picked);
        self.timeline
            .record_failure(picked, format!("status {}", self.response.status));
        self.record(ExchangeNote::record_discarded_response);
    }

    /// Prepares the buffers for the next request, and frees memory that only a large one needed.
    pub(super) fn clear_and_shrink(&mut self) {
        self.request.clear_and_shrink();
        self.response.clear_and_shrink();
        self.routed = RoutingResult::default();
        self.replay = Replay::Whole;
        self.upload_file = None;
        self.must_take_body = false;
        self.body_memory.release();
        self.timeline = Timeline::default();
        self.upload = Pump::without_message();
        self.download = Pump::without_message();
    }
}

/// A picked node and the connection to it, while one request uses them.
pub(crate) struct UpstreamRequest {
    pub(crate) picked: PickedNode,
    /// Boxed, because each future that passes it on would hold its size again.
    pub(crate) connection: Box<UpstreamConnection>,
    /// True if the node no longer reads the request body.
    pub(crate) upload_broken: bool,
}

/// The part of a request that can be sent again.
pub(crate) enum Replay {
    /// The whole request. Nothing of the body was read from the client.
    Whole,
    /// The whole request. This part of the body was read and kept, and the decoder continues after it. For an empty
    /// body in chunks, nothing is kept and the decoder is at the end, because the input may already contain the next
    /// request.
    Kept(Vec<u8>, Decoder),
    /// A part of the request is lost, so it cannot be sent again.
    Lost,
}

impl Replay {
    pub(super) fn is_replayable(&self) -> bool {
        !matches!(self, Self::Lost)
    }
}

/// Counts a response by its status class, and status 501 separately.
pub(crate) fn count_response(status: u16, picked: &PickedNode) {
    let class = usize::from(status / 100).clamp(1, 5) - 1;
    picked.count(|counts| {
        increment(&counts.answers[class]);
        if status == 501 {
            increment(&counts.unsupported);
        }
    });
}
