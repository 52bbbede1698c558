//! The state of one HTTP/2 connection, with a client or with a node. Does no I/O: `receive.rs` takes the received
//! bytes, `control.rs` handles the frames that carry no message, and `send.rs` adds frames of messages to the output.
//!
//! Each stream has a slot, which stays the same from its beginning until its request has given it back.
//! `window.rs` decides how much data a stream may receive.

mod control;
mod receive;
mod send;
mod slot;
mod window;

use std::collections::VecDeque;
use std::task::Waker;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::{
    H2_CONNECTION_WINDOW_BYTES, H2_OUTPUT_BYTES_MAX, H2_STREAM_WINDOW_BYTES, H2_STREAMS_MAX, HEAD_BYTES_MAX,
};

use super::block::HeaderBlock;
use super::floods::IdleFrameAllowance;
use super::frame::{self, ErrorCode, U31_MAX, WINDOW_DEFAULT, kind, setting};
use super::hpack;
pub(super) use slot::Slot;
pub(crate) use slot::StreamError;

/// The payload of the PING that follows the announcement of a shutdown.
const SHUTDOWN_PING: [u8; 8] = *b"shutdown";

/// The side of an HTTP/2 connection that this peer is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Role {
    /// The other side is a client.
    Server,
    /// The other side is a node.
    Client,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Phase {
    /// The preface of the client has not arrived yet.
    Preface,
    /// The first settings of the other side have not arrived yet.
    Settings,
    Open,
    /// The client was told to open no more streams. Those that are on their way are still accepted.
    Announced,
    /// There are no new streams, and the connection ends with the last open one.
    Draining,
    Closed,
}

/// The state of one HTTP/2 connection.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) role: Role,
    phase: Phase,
    /// True if the kernel has given up the connection because the other machine does not respond.
    pub(super) is_machine_silent: bool,
    pub(super) slots: Vec<Slot>,
    /// The id of the stream in each slot, apart from it for a fast search; 0: it has none yet, or is closed.
    ids: Vec<u32>,
    free_slots: Vec<usize>,
    /// Number of streams that count against the limit of the connection.
    open_streams: u32,
    /// Number of streams whose request is not finished. A reset stream is no longer open, but may still cause work.
    requests: u32,
    /// The highest id of any stream so far, and the highest one that this side has accepted.
    last_id: u32,
    last_accepted_id: u32,
    /// The highest id of a stream that this side has reset. Frames for ids up to it may have crossed a reset.
    last_reset_id: u32,
    /// The slots of new requests that have no handler yet.
    accepted: VecDeque<usize>,

    /// Number of concurrent streams that the other side may open.
    accepted_max: u32,
    /// The limits that the other side has set.
    streams_max: u32,
    initial_window: i64,
    /// Number of bytes of data that all streams together may still send.
    send_window: i64,
    /// Number of received bytes of data for which the window of the connection was not raised yet.
    unacknowledged: u32,
    /// The time at which this side sent its settings.
    began: Instant,
    /// The time until the other side acknowledged them; `None`: it has not yet.
    round_trip: Option<Duration>,

    decoder: hpack::Decoder,
    /// The first frames of a header block whose last frame has not arrived.
    partial_block: Option<receive::PartialBlock>,
    #[expect(clippy::vec_box, reason = "blocks move between this list and the streams")]
    spare_blocks: Vec<Box<HeaderBlock>>,
    /// True if the next header block must confirm a change of the size of the HPACK table.
    must_clear_table: bool,
    idle_frames: IdleFrameAllowance,

    /// The frames that wait to be written. They are taken together, as one batch.
    output: Vec<u8>,
    /// Number of the batch in `output`.
    batch: usize,
    /// The value of `batch` when the last frame arrived.
    batch_at_input: usize,
    /// True if a stream may wait for the next batch or for the window of the connection.
    has_blocked_streams: bool,
    /// The task that writes the output; `None`: it runs or was woken.
    writer: Option<Waker>,
}

impl Session {
    /// Creates the state of a new connection. Its output begins with the settings of this side, which permit
    /// `accepted_max` concurrent streams.
    pub(super) fn new(role: Role, accepted_max: u32, now: Instant) -> Self {
        let (mut output, phase, role_setting) = match role {
            Role::Server => (Vec::new(), Phase::Preface, (setting::ENABLE_CONNECT_PROTOCOL, 1)),
            Role::Client => (frame::PREFACE.to_vec(), Phase::Settings, (setting::ENABLE_PUSH, 0)),
        };
        let settings = [
            (setting::MAX_CONCURRENT_STREAMS, accepted_max),
            (setting::INITIAL_WINDOW_SIZE, H2_STREAM_WINDOW_BYTES),
            (
                setting::MAX_HEADER_LIST_SIZE,
                u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX),
            ),
            role_setting,
        ];

        let payload = settings
            .map(|(id, value)| [&id.to_be_bytes()[..], &value.to_be_bytes()].concat())
            .concat();
        frame::write(kind::SETTINGS, 0, 0, &payload, &mut output);
        let more = H2_CONNECTION_WINDOW_BYTES - WINDOW_DEFAULT;
        frame::write(kind::WINDOW_UPDATE, 0, 0, &more.to_be_bytes(), &mut output);

        Self {
            role,
            phase,
            is_machine_silent: false,
            slots: Vec::new(),
            ids: Vec::new(),
            free_slots: Vec::new(),
            open_streams: 0,
            requests: 0,
            last_id: 0,
            last_accepted_id: 0,
            last_reset_id: 0,
            accepted: VecDeque::new(),
            accepted_max,
            streams_max: H2_STREAMS_MAX,
            initial_window: WINDOW_DEFAULT.into(),
            send_window: WINDOW_DEFAULT.into(),
            unacknowledged: 0,
            began: now,
            round_trip: None,
            decoder: hpack::Decoder::new(),
            partial_block: None,
            spare_blocks: Vec::new(),
            must_clear_table: false,
            idle_frames: IdleFrameAllowance::new(),
            output,
            batch: 0,
            batch_at_input: 0,
            has_blocked_streams: false,
            writer: None,
        }
    }

    /// Returns true once the connection has ended, or has no stream and can get none.
    pub(super) fn has_ended(&self) -> bool {
        self.phase == Phase::Closed || (self.phase == Phase::Draining && self.open_streams == 0)
    }

    /// Returns true unless the other side reads so little that answers to further frames would pile up.
    pub(super) fn wants_input(&self) -> bool {
        self.output.len() < 2 * H2_OUTPUT_BYTES_MAX
    }

    /// Returns the size of the frames that wait to be written, in bytes.
    pub(super) fn output_bytes(&self) -> usize {
        self.output.len()
    }

    /// Exchanges the waiting frames for the empty buffer `batch`.
    pub(super) fn take_output(&mut self, batch: &mut Vec<u8>) {
        std::mem::swap(&mut self.output, batch);
        self.batch = self.batch.wrapping_add(1);
        self.wake_blocked_streams();
    }

    /// Sets the task that is woken when there is output or the connection ends.
    pub(super) fn set_writer(&mut self, writer: Option<Waker>) {
        self.writer = writer;
    }

    /// Frees the memory that only requests need, as far as none uses it.
    pub(super) fn shrink(&mut self) {
        self.output.shrink_to_fit();
        self.spare_blocks = Vec::new();
        if self.free_slots.len() == self.slots.len() {
            self.slots = Vec::new();
            self.ids = Vec::new();
            self.free_slots = Vec::new();
        }
    }

    /// Returns the slot of the next new request of the client. Those that were reset meanwhile are skipped.
    pub(super) fn accept(&mut self) -> Option<usize> {
        while let Some(slot) = self.accepted.pop_front() {
            if self.slots[slot].error.is_none() {
                return Some(slot);
            }
            self.release(slot);
        }
        None
    }

    /// Returns true once the other side has shown that it speaks HTTP/2.
    pub(super) fn has_settings(&self) -> bool {
        self.phase >= Phase::Open
    }

    /// Returns true if the connection may get new streams, now or later.
    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Returns the slot for a new request to the node, unless it would have to wait for others. The stream gets its id
    /// when its head is sent, because ids must grow.
    pub(super) fn open_stream(&mut self) -> Option<usize> {
        if self.last_id > U31_MAX - 2 * (H2_STREAMS_MAX + 1) {
            self.drain();
        }

        let is_blocked = self.open_streams > 0 && (self.send_window <= 0 || self.output.len() >= H2_OUTPUT_BYTES_MAX);
        if !self.is_open() || self.open_streams >= self.streams_max || is_blocked {
            return None;
        }
        Some(self.add_stream(0))
    }

    /// Tells the client to open no more streams. The response to a PING shows when all that it has opened have arrived
    /// (RFC 9113 section 6.8). Does nothing before the settings of the client, or a second time.
    pub(super) fn announce_shutdown(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Announced;
            self.write_goaway(U31_MAX, ErrorCode::NoError);
            self.write_frame(kind::PING, 0, 0, &SHUTDOWN_PING);
        }
    }

    /// Lets the connection end with its last open stream.
    pub(super) fn drain(&mut self) {
        self.phase = self.phase.max(Phase::Draining);
        self.wake_writer();
    }

    /// Ends the connection and its open streams.
    pub(super) fn close(&mut self, code: ErrorCode) {
        if self.phase == Phase::Closed {
            return;
        }
        self.phase = Phase::Closed;

        for slot in 0..self.slots.len() {
            // A request whose head is in the current batch is still in `self.output`, so the node has not seen it.
            let is_sent = self.slots[slot].first_batch.is_some_and(|batch| batch != self.batch);
            let error = if self.role == Role::Client && !is_sent {
                StreamError::Unprocessed
            } else {
                StreamError::Lost
            };
            self.close_stream(slot, Some(error));
        }

        if self.role == Role::Client {
            // The unsent requests are retried elsewhere, so this node must not get them too.
            self.output.clear();
        }
        self.write_goaway(self.last_accepted_id, code);
    }

    /// Returns the slot for a new stream.
    fn add_stream(&mut self, id: u32) -> usize {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.ids.push(0);
            self.slots.len() - 1
        });
        self.slots[slot].begin(self.initial_window);
        self.ids[slot] = id;
        self.open_streams += 1;
        self.requests += 1;
        slot
    }

    /// Returns the slot of the open stream with this id, which is not 0.
    fn find_stream(&self, id: u32) -> Option<usize> {
        self.ids.iter().position(|&open| open == id)
    }

    /// Closes a stream if it is open. It has failed if there is an error.
    fn close_stream(&mut self, slot: usize, error: Option<StreamError>) {
        let stream = &mut self.slots[slot];
        if !std::mem::take(&mut stream.is_open) {
            return;
        }

        stream.error = error;
        if error.is_some() {
            stream.wake();
        }
        self.ids[slot] = 0;
        self.open_streams -= 1;
        if self.has_ended() {
            self.wake_writer();
        }
    }

    /// Closes a stream if both of its messages are complete.
    fn close_stream_if_complete(&mut self, slot: usize) {
        if self.slots[slot].has_sent_end && self.slots[slot].has_received_end {
            self.close_stream(slot, None);
        }
    }

    fn reset_stream(&mut self, slot: usize, code: ErrorCode, error: StreamError) {
        if self.ids[slot] != 0 {
            self.write_reset(self.ids[slot], code);
        }
        self.close_stream(slot, Some(error));
    }

    /// Ends the request of a stream. An open stream is reset, so that nobody takes a part of a message for all of it.
    pub(super) fn finish(&mut self, slot: usize) {
        let stream = &mut self.slots[slot];
        if !stream.has_request {
            return;
        }
        stream.has_request = false;
        stream.discard_input();
        self.requests -= 1;

        // Batches of output are numbered in order. If no frame has arrived since the batch with the head of this
        // request was sent, the connection may be stuck, and must get no further requests.
        let may_be_stuck = stream.first_batch.is_some_and(|batch| batch >= self.batch_at_input);
        let code = match self.role {
            Role::Client => ErrorCode::Cancel,
            Role::Server if stream.has_sent_end => ErrorCode::NoError,
            Role::Server => ErrorCode::Internal,
        };
        self.reset_stream(slot, code, StreamError::Reset);
        if may_be_stuck {
            self.drain();
        }
    }

    /// Finishes the request of a stream, and frees its slot.
    pub(super) fn release(&mut self, slot: usize) {
        self.finish(slot);
        self.free_slots.push(slot);
        // Handlers keep their last slot until they end, so this happens only on a quiet connection.
        if self.role == Role::Server && self.free_slots.len() == self.slots.len() {
            self.shrink();
        }
    }

    /// Keeps the memory of a header block for a later one.
    pub(super) fn recycle(&mut self, mut block: Box<HeaderBlock>) {
        if self.spare_blocks.len() < 2 * H2_STREAMS_MAX as usize {
            block.clear();
            self.spare_blocks.push(block);
        }
    }

    fn write_reset(&mut self, id: u32, code: ErrorCode) {
        self.last_reset_id = self.last_reset_id.max(id);
        self.write_frame(kind::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
    }

    fn write_goaway(&mut self, last_id: u32, code: ErrorCode) {
        let payload = [last_id, code as u32].map(u32::to_be_bytes);
        self.write_frame(kind::GOAWAY, 0, 0, payload.as_flattened());
    }

    fn write_frame(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        frame::write(kind, flags, id, payload, &mut self.output);
        self.wake_writer();
    }

    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    /// Wakes the streams that wait to send. Each batch begins with another one, so that all get their turn.
    fn wake_blocked_streams(&mut self) {
        if std::mem::take(&mut self.has_blocked_streams) && !self.slots.is_empty() {
            let first = self.batch % self.slots.len();
            let (last_ones, first_ones) = self.slots.split_at_mut(first);
            for stream in first_ones.iter_mut().chain(last_ones) {
                stream.wake_if_blocked();
            }
        }
    }
}

#[cfg(test)]
mod tests;
