//! Handles the frames that arrive on a connection. An error in one message resets its stream. An error in the frames
//! themselves ends the connection.

use std::time::Instant;

use evenkeel_core::model::bounds::{H2_CONNECTION_WINDOW_BYTES, HEAD_BYTES_MAX, INTERIM_ANSWERS_MAX};

use super::{Phase, Role, Session, StreamError};
use crate::http::h1::error::ProtocolError;
use crate::http::h1::framing;
use crate::http::h2::block::HeaderBlock;
use crate::http::h2::floods::IdleFrameAllowance;
use crate::http::h2::frame::{ErrorCode, Frame, PREFACE, flag, kind};

/// Maximum size of an encoded header block in bytes. Up to this size, a head that is too large fails only its request.
const BLOCK_BYTES_MAX: usize = 4 * HEAD_BYTES_MAX;

/// The first frames of a header block.
#[derive(Debug)]
pub(super) struct PartialBlock {
    id: u32,
    ends_stream: bool,
    bytes: Vec<u8>,
}

/// The effect of a received frame.
pub(super) enum Effect {
    /// It has carried a part of a message, permits more of one, or cancels a request that has taken long.
    Useful,
    /// It has only cost work.
    Idle,
}

impl Session {
    /// Handles the complete frames at the start of `input`, and returns their length. An error ends the connection.
    pub(crate) fn receive(&mut self, input: &[u8], now: Instant) -> Result<usize, ErrorCode> {
        let mut rest = input;
        if self.phase == Phase::Preface {
            if !input.starts_with(&PREFACE[..input.len().min(PREFACE.len())]) {
                return Err(ErrorCode::Protocol);
            }
            let Some(frames) = input.get(PREFACE.len()..) else {
                return Ok(0);
            };
            rest = frames;
            self.phase = Phase::Settings;
        }

        while let Some(frame) = Frame::take(&mut rest)? {
            self.batch_at_input = self.batch;
            if let Effect::Idle = self.receive_frame(frame, now)? {
                self.count_idle_frame(frame, now)?;
            }
        }
        Ok(input.len() - rest.len())
    }

    /// Counts an idle frame. A client that only cancels too many requests is asked to use another connection, and gets
    /// one more allowance with which its open streams can finish.
    fn count_idle_frame(&mut self, frame: Frame<'_>, now: Instant) -> Result<(), ErrorCode> {
        let counted = self.idle_frames.count(now);
        let may_finish = self.role == Role::Server && self.is_open() && self.open_streams > 0;
        if counted.is_err() && frame.kind == kind::RST_STREAM && may_finish {
            self.idle_frames = IdleFrameAllowance::new();
            self.announce_shutdown();
            return Ok(());
        }
        counted
    }

    /// Returns true if a frame of this kind may arrive now, and with this stream id.
    fn is_permitted(&self, frame: Frame<'_>) -> bool {
        // Only clients open streams, and their ids are odd.
        let is_known_stream = frame.id % 2 == 1 && frame.id <= self.last_id;
        match frame.kind {
            _ if self.phase == Phase::Settings => {
                frame.kind == kind::SETTINGS && frame.id == 0 && !frame.has(flag::ACK)
            }
            kind::CONTINUATION => self.partial_block.as_ref().is_some_and(|block| block.id == frame.id),
            _ if self.partial_block.is_some() => false,
            kind::HEADERS => is_known_stream || (self.role == Role::Server && frame.id % 2 == 1),
            kind::DATA | kind::RST_STREAM => is_known_stream,
            kind::WINDOW_UPDATE => is_known_stream || frame.id == 0,
            kind::SETTINGS | kind::PING | kind::GOAWAY => frame.id == 0,
            kind::PRIORITY => frame.id != 0,
            kind::PUSH_PROMISE => false,
            _ => true,
        }
    }

    fn receive_frame(&mut self, frame: Frame<'_>, now: Instant) -> Result<Effect, ErrorCode> {
        if !self.is_permitted(frame) {
            return Err(ErrorCode::Protocol);
        }

        match frame.kind {
            kind::DATA => return self.receive_data(frame, now),
            kind::HEADERS | kind::CONTINUATION => return self.receive_fragment(frame, now),
            kind::WINDOW_UPDATE => return self.receive_window_update(frame),
            kind::RST_STREAM => return self.receive_reset(frame, now),
            kind::SETTINGS => self.receive_settings(frame, now)?,
            kind::PING => self.receive_ping(frame)?,
            kind::GOAWAY => self.receive_goaway(frame)?,
            // Priorities are deprecated, and unknown frames must be ignored (RFC 9113 sections 5.3.2 and 5.5).
            kind::PRIORITY => frame.fixed_payload::<5>().map(drop)?,
            _ => {}
        }
        Ok(Effect::Idle)
    }

    /// Resets a stream because of an error of the other side.
    pub(super) fn reject_stream(&mut self, slot: usize, code: ErrorCode, error: ProtocolError) -> Effect {
        self.reset_stream(slot, code, StreamError::Malformed(error));
        Effect::Idle
    }

    /// Handles DATA: checks the frame against the state and the limits of its stream, and buffers its content.
    fn receive_data(&mut self, frame: Frame<'_>, now: Instant) -> Result<Effect, ErrorCode> {
        let data = frame.content()?;
        let padded_length = u32::try_from(frame.payload.len()).unwrap_or(u32::MAX);
        self.replenish_connection_window(padded_length);

        let effect = if data.is_empty() { Effect::Idle } else { Effect::Useful };
        let Some(slot) = self.find_stream(frame.id) else {
            // The frame may have been sent before a reset from this side arrived.
            if frame.id <= self.last_reset_id {
                return Ok(effect);
            }
            self.write_reset(frame.id, ErrorCode::StreamClosed);
            return Ok(Effect::Idle);
        };

        let stream = &mut self.slots[slot];
        if stream.has_received_end {
            return Ok(self.reject_stream(slot, ErrorCode::StreamClosed, ProtocolError::Frames));
        }
        if !stream.has_final_head {
            return Ok(self.reject_stream(slot, ErrorCode::Protocol, ProtocolError::Frames));
        }
        if padded_length > stream.receive_window.left() {
            return Ok(self.reject_stream(slot, ErrorCode::FlowControl, ProtocolError::Frames));
        }
        let exceeds_content_length = stream.missing.is_some_and(|missing| missing < data.len() as u64);
        if exceeds_content_length {
            return Ok(self.reject_stream(slot, ErrorCode::Protocol, ProtocolError::Length));
        }

        stream.missing = stream.missing.map(|missing| missing - data.len() as u64);
        stream.receive_window.consume(padded_length);
        stream.add_data(data);
        stream.wake();
        if frame.has(flag::END_STREAM) {
            return Ok(self.receive_end(slot));
        }

        // Reading data raises the window, but padding is never read, so its share is returned here.
        self.raise_receive_window(slot, now);
        Ok(effect)
    }

    /// Lets the other side send more on a stream, once enough of its data was read.
    pub(crate) fn raise_receive_window(&mut self, slot: usize, now: Instant) {
        let stream = &mut self.slots[slot];
        if !stream.is_open || stream.has_received_end {
            stream.release_grown_window();
            return;
        }

        let unread = u32::try_from(stream.data.len()).unwrap_or(u32::MAX);
        let capacity = u32::try_from(stream.data.capacity()).unwrap_or(u32::MAX);
        let more = stream.receive_window.raise(unread, capacity, self.round_trip, now);
        stream.shrink_buffer_to_window();

        if more > 0 {
            self.write_frame(kind::WINDOW_UPDATE, 0, self.ids[slot], &more.to_be_bytes());
        }
    }

    /// Counts received data, and sends WINDOW_UPDATE for the connection once enough has accumulated. This does not wait
    /// until the data is read: the windows of the streams limit the memory, and a slow stream must not block others.
    fn replenish_connection_window(&mut self, padded_length: u32) {
        self.unacknowledged += padded_length;
        if self.unacknowledged >= H2_CONNECTION_WINDOW_BYTES / 8 {
            let more = std::mem::take(&mut self.unacknowledged);
            self.write_frame(kind::WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        }
    }

    fn receive_end(&mut self, slot: usize) -> Effect {
        let stream = &mut self.slots[slot];
        // A response to HEAD has a length and no body, so only the reader of a response can tell that data is missing.
        if self.role == Role::Server && stream.missing.is_some_and(|missing| missing > 0) {
            return self.reject_stream(slot, ErrorCode::Protocol, ProtocolError::Length);
        }

        stream.has_received_end = true;
        stream.release_grown_window();

        // If the response is complete before the request, curl 7 notices the end of both only with a further frame.
        if self.role == Role::Server && stream.has_sent_end {
            self.write_frame(kind::PING, 0, 0, &[0; 8]);
        }
        self.close_stream_if_complete(slot);
        Effect::Useful
    }

    /// Handles HEADERS and CONTINUATION.
    fn receive_fragment(&mut self, frame: Frame<'_>, now: Instant) -> Result<Effect, ErrorCode> {
        let (mut block, fragment) = match self.partial_block.take() {
            Some(block) => (block, frame.payload),
            None if frame.has(flag::END_HEADERS) => {
                return self.receive_block(frame.id, frame.content()?, frame.has(flag::END_STREAM), now);
            }
            None => {
                let block = PartialBlock {
                    id: frame.id,
                    ends_stream: frame.has(flag::END_STREAM),
                    bytes: Vec::new(),
                };
                (block, frame.content()?)
            }
        };

        block.bytes.extend_from_slice(fragment);
        if block.bytes.len() > BLOCK_BYTES_MAX {
            return Err(ErrorCode::EnhanceYourCalm);
        }

        if frame.has(flag::END_HEADERS) {
            return self.receive_block(block.id, &block.bytes, block.ends_stream, now);
        }
        self.partial_block = Some(block);
        Ok(Effect::Idle)
    }

    /// Handles a complete header block. It is decoded even if its stream is closed, because it may change the
    /// HPACK table.
    fn receive_block(&mut self, id: u32, encoded: &[u8], ends_stream: bool, now: Instant) -> Result<Effect, ErrorCode> {
        let mut block = self.spare_blocks.pop().unwrap_or_default();
        block.ends_stream = ends_stream;
        self.decoder
            .decode(encoded, |name, value| block.add(name, value))
            .ok_or(ErrorCode::Compression)?;

        let slot = if id > self.last_id {
            self.receive_new_stream(id, now)
        } else {
            self.find_stream(id)
        };
        let Some(slot) = slot else {
            // The stream is closed or was just refused. If this side may have reset it, the block is ignored. Otherwise
            // the client has used an old id again, which RFC 9113 section 5.1.1 forbids.
            let is_reused = self.role == Role::Server && id > self.last_reset_id;
            return if is_reused {
                Err(ErrorCode::Protocol)
            } else {
                Ok(Effect::Idle)
            };
        };

        if self.slots[slot].has_received_end {
            return Ok(self.reject_stream(slot, ErrorCode::StreamClosed, ProtocolError::Frames));
        }
        if let Err(error) = self.add_block(slot, block) {
            return Ok(self.reject_stream(slot, ErrorCode::Protocol, error));
        }
        self.slots[slot].wake();
        if ends_stream {
            return Ok(self.receive_end(slot));
        }
        Ok(Effect::Useful)
    }

    /// Returns the slot for a new stream of the client, unless it is refused.
    fn receive_new_stream(&mut self, id: u32, now: Instant) -> Option<usize> {
        self.last_id = id;
        if self.phase >= Phase::Draining
            || self.open_streams >= self.accepted_max
            || self.requests >= 2 * self.accepted_max
        {
            self.write_reset(id, ErrorCode::RefusedStream);
            return None;
        }

        self.last_accepted_id = id;
        let slot = self.add_stream(id);
        self.slots[slot].opened_at = Some(now);
        self.accepted.push_back(slot);
        Some(slot)
    }

    /// Adds a head or the trailers to the received message of a stream.
    fn add_block(&mut self, slot: usize, block: Box<HeaderBlock>) -> Result<(), ProtocolError> {
        let stream = &mut self.slots[slot];
        if stream.has_final_head {
            if block.is_too_large() {
                return Err(ProtocolError::TrailerTooLong);
            }
            if !block.is_trailer_section() {
                return Err(ProtocolError::Trailer);
            }
            stream.trailers = Some(block);
            return Ok(());
        }

        stream.has_final_head = match self.role {
            Role::Server if block.is_request() => true,
            Role::Server => return Err(ProtocolError::Head),
            Role::Client => {
                let status = check_response_head(&block, stream.heads.len())?;
                status >= 200
            }
        };

        // A malformed length is ignored here, and rejected later when the head is parsed.
        stream.missing = framing::content_length(&block.fields).ok().flatten();
        stream.heads.push_back(block);
        Ok(())
    }
}

/// Checks the head of an interim or final response, and returns its status. `unread_heads` is the number of earlier
/// heads that its stream still buffers.
fn check_response_head(head: &HeaderBlock, unread_heads: usize) -> Result<u16, ProtocolError> {
    if head.is_too_large() {
        return Err(ProtocolError::HeadTooLong);
    }
    if unread_heads > INTERIM_ANSWERS_MAX {
        return Err(ProtocolError::TooManyInterimResponses);
    }

    match head.status().ok_or(ProtocolError::Head)? {
        101 => Err(ProtocolError::UnexpectedUpgrade),
        // An interim response must leave the stream open for the final one.
        ..200 if head.ends_stream => Err(ProtocolError::Head),
        status => Ok(status),
    }
}
