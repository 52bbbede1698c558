//! Moves bytes in one direction from one connection to another, with backpressure: nothing is read while earlier bytes
//! are not written. Bodies, upgraded connections and TCP relays use it.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::yield_now;

use super::buffer::{BufferPool, BufferSize};
use super::http::body::{DecodeStep, Decoder, Encoder};
use super::http::buffer_disk::UploadFile;
use super::http::compress::Codec;
use super::http::fields::Fields;
use super::http::h1::error::ProtocolError;
use super::splice::splice_bytes;
use super::stream::{BufferedStream, Framed};

/// Maximum size of data that is copied behind other pending output. Larger data is written directly from the input
/// buffer.
const COPY_BYTES_MAX: usize = 2 * 1024;
/// Size of the pending output from which on the output is written.
const OUT_BYTES_MAX: usize = 16 * 1024;
/// Initial size of the output of a message. Most heads fit.
const OUT_BYTES_FIRST: usize = 1024;
/// Maximum size of the rest of a body that is read although the sink accepts nothing.
const SHORT_REST_BYTES_MAX: u64 = 64 * 1024;
/// Number of consecutive reads that fill the input buffer, while all bytes are written immediately, after which the
/// kernel moves the bytes, or a larger buffer is used.
const BULK_READS: u8 = 2;
/// Number of bytes after which a pump that never has to wait lets the other tasks of its worker run.
const TURN_BYTES: u64 = 1024 * 1024;
/// The same for bytes that are compressed, which takes about as long.
const COMPRESSED_TURN_BYTES: u64 = 64 * 1024;

/// Moves bytes in one direction, from a source connection to a sink connection.
#[derive(Debug)]
pub(crate) struct Pump {
    decoder: Decoder,
    encoder: Encoder,
    /// Output that is written first: heads, framing and small data.
    out: Vec<u8>,
    out_written: usize,
    /// Length of the head at the front of `out`, until an HTTP/2 stream has got it.
    head_length: usize,
    /// The trailers of the body. They stay for the next attempt.
    trailers: Fields,
    /// Output that is written after `out`: this many bytes at the front of the input buffer.
    direct: usize,
    /// A copy of the body so far, to send it again; `None`: the body is too long, or no copy is needed.
    replay_copy: Option<Vec<u8>>,
    /// The beginning of the body, which is written before anything is taken from the source.
    file: Option<Box<UploadFile>>,
    state: State,
    /// True if the end of the body is an error, and does not reach the sink.
    forbids_end: bool,
    /// True if the trailers of the body are dropped.
    drops_trailers: bool,
    /// Bytes of data taken from the source connection.
    bytes_moved: u64,
    /// True once bytes of a body, or of its framing, were consumed.
    has_read: bool,
    /// Bytes written to the sink connection, including framing.
    bytes_written: u64,
    /// Bytes that the sink has accepted, but not yet passed on to its connection.
    bytes_buffered: u64,
    /// Number of consecutive reads that filled the buffer and whose bytes the sink accepted immediately.
    full_reads: u8,
    /// The connection for which the pump last had to wait.
    waits_for: PumpSide,
    /// The compressor for the data; `None`: no compression.
    codec: Option<Box<Codec>>,
    /// Compressed data without framing.
    packed: Vec<u8>,
    /// Number of compressed bytes; `None`: no compression.
    bytes_packed: Option<u64>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum State {
    Moving,
    /// All input is consumed, but not all output is written.
    Flushing,
    Done,
}

/// The connection from which a pump reads, or the one to which it writes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PumpSide {
    Source,
    Sink,
}

/// The reason why moving bytes from one connection to another stopped before the end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PumpError {
    /// Reading from the source connection failed.
    #[error("reading: {0}")]
    Read(io::Error),
    /// The framing of the body is invalid.
    #[error(transparent)]
    Body(#[from] ProtocolError),
    /// Writing to the sink connection failed.
    #[error("writing: {0}")]
    Write(io::Error),
    /// Compressing the data failed.
    #[error("compressing: {0}")]
    Compress(io::Error),
}

impl Pump {
    /// Creates a pump, which moves a body from one connection to another. `decoder` reads the framing of the input, and
    /// `encoder` writes that of the output.
    pub(crate) fn new(decoder: Decoder, encoder: Encoder) -> Self {
        Self {
            decoder,
            encoder,
            out: Vec::new(),
            out_written: 0,
            head_length: 0,
            trailers: Fields::default(),
            direct: 0,
            replay_copy: None,
            file: None,
            state: State::Moving,
            forbids_end: false,
            drops_trailers: false,
            bytes_moved: 0,
            has_read: false,
            bytes_written: 0,
            bytes_buffered: 0,
            full_reads: 0,
            waits_for: PumpSide::Source,
            codec: None,
            packed: Vec::new(),
            bytes_packed: None,
        }
    }

    /// Makes the pump compress the body. Must be called before any data is moved.
    pub(crate) fn enable_compression(&mut self, codec: Codec) {
        self.codec = Some(Box::new(codec));
        self.bytes_packed = Some(0);
    }

    /// Drops the trailers of the body, also those that have arrived already (RFC 9110 section 6.5.1 allows that).
    pub(crate) fn drop_trailers(&mut self) {
        self.drops_trailers = true;
        self.trailers.clear();
    }

    /// Creates a pump that has no message yet.
    pub(crate) fn without_message() -> Self {
        Self::new(Decoder::Ended, Encoder::Plain)
    }

    /// Creates a pump that moves all bytes until the connection ends.
    pub(crate) fn until_close() -> Self {
        Self::new(Decoder::UntilEnd(None), Encoder::Plain)
    }

    /// Prepares the pump for an attempt to move a message. The function `head` writes its head.
    pub(crate) fn restart(&mut self, decoder: Decoder, encoder: Encoder, head: impl FnOnce(&mut Vec<u8>)) {
        let mut out = Vec::with_capacity(OUT_BYTES_FIRST);
        head(&mut out);
        let head_length = if encoder == Encoder::Frames { out.len() } else { 0 };
        *self = Self {
            out,
            head_length,
            trailers: std::mem::take(&mut self.trailers),
            ..Self::new(decoder, encoder)
        };
    }

    /// Makes the pump keep a copy of the body from here on, up to the limit that [`Pump::poll`] gets. `expected` is the
    /// number of bytes for which it gets memory at once; the system provides that only as it is used.
    pub(crate) fn start_replay_copy(&mut self, expected: usize) {
        self.replay_copy = Some(Vec::with_capacity(expected));
    }

    /// Continues a body that was partly read before. `body` is the data so far, which is empty if only framing was
    /// read. If `keeps_copy` is true, the pump keeps a copy, as after [`Pump::start_replay_copy`].
    pub(crate) fn continue_body(&mut self, body: Vec<u8>, keeps_copy: bool) {
        self.encoder.write_data(&body, &mut self.out);
        self.bytes_moved = body.len() as u64;
        self.has_read = true;
        self.replay_copy = keeps_copy.then_some(body);
    }

    /// Continues a body whose beginning is in `file`. The pump keeps no copy of it.
    pub(crate) fn continue_from_file(&mut self, file: Box<UploadFile>) {
        self.file = Some(file);
        self.has_read = true;
    }

    /// Sets whether the pump fails at the end of the body, before the sink has got all of it.
    pub(crate) fn forbid_end(&mut self, is_forbidden: bool) {
        self.forbids_end = is_forbidden;
    }

    /// Returns true if the body has ended although [`Pump::forbid_end`] forbids that.
    pub(crate) fn is_at_forbidden_end(&self) -> bool {
        self.forbids_end && self.decoder.remaining() == Some(0)
    }

    /// Returns the data that a pump with [`Encoder::Keep`] has collected. The caller may take it away.
    pub(crate) fn collected(&mut self) -> &mut Vec<u8> {
        self.replay_copy.get_or_insert_default()
    }

    /// Returns the trailers of the body that have arrived.
    pub(crate) fn trailers(&self) -> &Fields {
        &self.trailers
    }

    /// Returns true if the complete body so far was kept.
    pub(crate) fn has_replay_copy(&self) -> bool {
        self.replay_copy.is_some()
    }

    /// Returns the kept copy of the body, and removes it from the pump.
    pub(crate) fn take_replay_copy(&mut self) -> Option<Vec<u8>> {
        self.replay_copy.take()
    }

    pub(crate) fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// Returns true if the pump has read nothing of the body yet.
    pub(crate) fn has_read_nothing(&self) -> bool {
        !self.has_read
    }

    pub(crate) fn bytes_moved(&self) -> u64 {
        self.bytes_moved
    }

    /// Returns the number of data bytes that the pump has passed on, after compression.
    pub(crate) fn body_bytes_sent(&self) -> u64 {
        self.bytes_packed
            .unwrap_or(self.bytes_moved)
            .saturating_sub(self.bytes_buffered)
    }

    /// Returns the number of bytes that the pump has written, including framing.
    pub(crate) fn bytes_written(&self) -> u64 {
        self.bytes_written - self.bytes_buffered
    }

    /// Records that this many of the written bytes still wait in a buffer of the sink.
    pub(crate) fn set_bytes_buffered(&mut self, bytes: u64) {
        self.bytes_buffered = bytes;
    }

    /// Returns the number of bytes that the pump has yet to write, if the length of the body is known.
    pub(crate) fn bytes_left(&self) -> Option<u64> {
        let unwritten = (self.out.len() + self.direct) as u64;
        Some(self.decoder.remaining()?.saturating_add(unwritten))
    }

    /// Returns true if the body has ended, so that the pump needs its source no longer.
    pub(crate) fn has_read_all(&self) -> bool {
        self.state != State::Moving
    }

    /// Returns a number that grows whenever the pump moves bytes.
    pub(crate) fn progress(&self) -> u64 {
        self.bytes_moved + self.bytes_written()
    }

    /// Returns the framing error of the body that was tolerated.
    pub(crate) fn tolerated_error(&self) -> Option<ProtocolError> {
        self.decoder.tolerated_error()
    }

    pub(crate) fn waits_for(&self) -> PumpSide {
        self.waits_for
    }

    /// Stops the pump before the end of the body, and returns the decoder for the rest. Data that was already decoded
    /// leaves the input buffer, so that it cannot be mistaken for the beginning of another message.
    pub(crate) fn stop<A>(&mut self, from: &mut BufferedStream<A>) -> Decoder {
        if !matches!(self.decoder, Decoder::Ended) && self.decoder.remaining() != Some(0) {
            // An incomplete copy must not pass for the complete body.
            self.replay_copy = None;
        }
        from.input.consume(std::mem::take(&mut self.direct));
        self.file = None;
        self.state = State::Done;
        std::mem::replace(&mut self.decoder, Decoder::Ended)
    }

    /// Ends the input, although its connection has failed. Returns an error if the body is incomplete then.
    pub(crate) fn end_input(&mut self) -> Result<(), ProtocolError> {
        self.decoder.end_input()
    }

    /// Moves the bytes that can be moved now. Ready once the body has ended and everything is written. With
    /// [`Encoder::Keep`], it is also ready before the end, once it holds more than `replay_bytes_max` bytes.
    pub(crate) fn poll<A, B>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut BufferedStream<A>,
        to: &mut B,
        buffers: &BufferPool,
        replay_bytes_max: usize,
    ) -> Poll<Result<(), PumpError>>
    where
        A: AsyncRead + Framed + Unpin,
        B: AsyncWrite + Framed + Unpin,
    {
        if self.file.is_some() {
            ready!(self.poll_file(cx, to))?;
        }

        let turn_bytes = if self.codec.is_some() {
            COMPRESSED_TURN_BYTES
        } else {
            TURN_BYTES
        };
        let yield_at_bytes = self.bytes_moved + turn_bytes;

        loop {
            let wants_input = self.decode_input(from, OUT_BYTES_MAX, replay_bytes_max)?;
            let has_output = self.out_written < self.out.len() || self.direct > 0;
            if has_output {
                self.waits_for = PumpSide::Sink;
                let Poll::Ready(written) = self.poll_write(cx, from, to) else {
                    // The sink is slow, so this is no bulk transfer.
                    self.full_reads = 0;
                    return Poll::Pending;
                };
                written.map_err(PumpError::Write)?;
                continue;
            }

            match self.state {
                State::Done => return Poll::Ready(Ok(())),
                State::Flushing => ready!(self.poll_finish(cx, to))?,
                State::Moving if self.has_collected_over(replay_bytes_max) => return Poll::Ready(Ok(())),
                State::Moving if wants_input => {
                    // Written data must not stay in a TLS layer while the source is silent.
                    if let Poll::Ready(Err(error)) = Pin::new(&mut *to).poll_flush(cx) {
                        return Poll::Ready(Err(PumpError::Write(error)));
                    }

                    self.waits_for = PumpSide::Source;
                    if self.bytes_moved >= yield_at_bytes {
                        // Returns `Pending` and schedules this task again, so that other tasks get a turn.
                        ready!(pin!(yield_now()).poll(cx));
                    }
                    ready!(self.poll_source(cx, from, to, buffers))?;
                }
                // The decoder has stopped before the end of the buffered input, and continues.
                State::Moving => {}
            }
        }
    }

    fn has_collected_over(&self, bytes: usize) -> bool {
        self.encoder == Encoder::Keep && self.replay_copy.as_ref().is_some_and(|copy| copy.len() > bytes)
    }

    /// Writes the head and the part of the body that is in a file. Ready once the file has no more.
    fn poll_file<B: AsyncWrite + Framed + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut B,
    ) -> Poll<Result<(), PumpError>> {
        // A wait for the disk must not count against the client.
        self.waits_for = PumpSide::Sink;
        while let Some(file) = &mut self.file {
            if self.out_written < self.out.len() {
                ready!(self.poll_write_before(cx, &[], to)).map_err(PumpError::Write)?;
                continue;
            }

            let piece = ready!(file.poll_piece(cx)).map_err(PumpError::Read)?;
            if piece.is_empty() {
                self.file = None;
            }
            self.encoder.write_data(&piece, &mut self.out);
            self.bytes_moved += piece.len() as u64;
        }
        Poll::Ready(Ok(()))
    }

    /// Moves a body that is in memory, like [`Pump::poll`], but without copying it. The body must need neither chunks nor
    /// compression, and must be the same in each call.
    pub(crate) fn poll_from_memory<B: AsyncWrite + Framed + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        body: &[u8],
        to: &mut B,
    ) -> Poll<Result<(), PumpError>> {
        self.waits_for = PumpSide::Sink;
        loop {
            let rest = &body[usize::try_from(self.bytes_moved).unwrap_or(body.len())..];
            if rest.is_empty() && self.out_written == self.out.len() {
                return self.poll_finish(cx, to);
            }
            let written = ready!(self.poll_write_before(cx, rest, to)).map_err(PumpError::Write)?;
            self.bytes_moved += written as u64;
        }
    }

    /// Ends the body at the sink, and flushes the sink. When this succeeds, the pump is done.
    fn poll_finish<B: AsyncWrite + Framed + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut B,
    ) -> Poll<Result<(), PumpError>> {
        self.waits_for = PumpSide::Sink;
        if self.encoder == Encoder::Frames {
            to.send_end(&self.trailers).map_err(PumpError::Write)?;
        }
        ready!(Pin::new(to).poll_flush(cx)).map_err(PumpError::Write)?;
        // Thousands of requests may wait for their response, and need this memory no longer.
        self.out = Vec::new();
        self.state = State::Done;
        Poll::Ready(Ok(()))
    }

    /// Takes more bytes from the source. A fast transfer is spliced by the kernel or gets a larger buffer. Ready if the
    /// pump has more work to do.
    fn poll_source<A: AsyncRead + Framed + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut BufferedStream<A>,
        to: &impl Framed,
        buffers: &BufferPool,
    ) -> Poll<Result<(), PumpError>> {
        let is_bulk_transfer = self.full_reads >= BULK_READS && self.codec.is_none();
        if is_bulk_transfer {
            let has_spliced = self.splice(from, to, buffers).map_err(PumpError::Read)?;
            if has_spliced {
                return Poll::Ready(Ok(()));
            }
            from.input.resize_if_empty(BufferSize::Bulk, buffers);
        } else if self.bytes_moved >= COPY_BYTES_MAX as u64 {
            from.input.resize_if_empty(BufferSize::Large, buffers);
        }

        let read = self.poll_input(cx, from, buffers)?;
        if read.is_pending() {
            // While the source is silent, the client should get the data that the compressor still holds.
            if self.codec.as_ref().is_some_and(|codec| codec.has_pending_output()) {
                self.run_codec(Codec::flush).map_err(PumpError::Compress)?;
                return Poll::Ready(Ok(()));
            }
            return Poll::Pending;
        }

        self.full_reads = if from.input.is_full() {
            self.full_reads.saturating_add(1)
        } else {
            0
        };
        Poll::Ready(Ok(()))
    }

    /// Returns true if the rest of the body may be so short that [`Pump::read_short_rest`] takes it.
    pub(crate) fn may_have_short_rest(&self) -> bool {
        self.bytes_left().unwrap_or(self.bytes_moved) <= SHORT_REST_BYTES_MAX
    }

    /// Reads what has arrived of a short body, although the sink accepts nothing. Returns true if the body has ended,
    /// so that the pump needs its source no longer.
    pub(crate) fn read_short_rest<A: AsyncRead + Framed + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut BufferedStream<A>,
        buffers: &BufferPool,
    ) -> Result<bool, PumpError> {
        while self.state == State::Moving && self.may_have_short_rest() {
            if self.direct > 0 {
                // Output that still waits in the input buffer blocks the decoder, so it moves to `out`.
                self.out.extend_from_slice(&from.input.filled()[..self.direct]);
                from.input.consume(std::mem::take(&mut self.direct));
                self.encoder.write_suffix(&mut self.out);
            }

            let wants_input = self.decode_input(from, usize::MAX, 0)?;
            if wants_input && self.poll_input(cx, from, buffers)?.is_pending() {
                break;
            }
        }
        Ok(self.has_read_all())
    }

    /// Returns the memory for output that waits for the sink, in bytes.
    pub(crate) fn output_capacity(&self) -> usize {
        self.out.capacity()
    }

    /// Decodes the input buffer, until the output has `out_bytes_max` bytes. Returns true if more input is needed.
    fn decode_input<A>(
        &mut self,
        from: &mut BufferedStream<A>,
        out_bytes_max: usize,
        replay_bytes_max: usize,
    ) -> Result<bool, PumpError> {
        while self.state == State::Moving && self.direct == 0 && self.out.len() < out_bytes_max {
            let step = self.decoder.decode_next(from.input.filled(), &mut self.trailers)?;
            if self.is_at_forbidden_end() {
                return Err(ProtocolError::Incomplete.into());
            }

            match step {
                DecodeStep::Data { skip, len } => {
                    from.input.consume(skip);
                    self.has_read = true;
                    self.add_to_output(from, len, replay_bytes_max)
                        .map_err(PumpError::Compress)?;
                }
                DecodeStep::More { skip } => {
                    from.input.consume(skip);
                    self.has_read |= skip > 0;
                    return Ok(true);
                }
                DecodeStep::End { skip } => {
                    from.input.consume(skip);
                    self.has_read |= skip > 0;
                    if self.drops_trailers {
                        self.trailers.clear();
                    }
                    self.run_codec(Codec::finish).map_err(PumpError::Compress)?;
                    self.codec = None;
                    self.encoder.write_end(&self.trailers, &mut self.out);
                    self.state = State::Flushing;
                }
            }
        }
        Ok(false)
    }

    /// Lets the kernel move the bytes that have arrived, if they pass unchanged. Returns true if there were any.
    fn splice(
        &mut self,
        from: &mut BufferedStream<impl Framed>,
        to: &impl Framed,
        buffers: &BufferPool,
    ) -> io::Result<bool> {
        let ahead = self.decoder.plain_bytes_ahead();
        let is_unchanged = ahead > 0 && self.encoder == Encoder::Plain && self.replay_copy.is_none();
        if !is_unchanged || self.forbids_end {
            return Ok(false);
        }
        let (Some(source), Some(sink)) = (from.io.plain_socket(), to.plain_socket()) else {
            return Ok(false);
        };

        let written = splice_bytes(source, &mut from.input, sink, ahead, buffers)?;
        self.decoder.skip(written as u64);
        self.bytes_moved += written as u64;
        self.bytes_written += written as u64;
        let has_slowed_down = (1..COPY_BYTES_MAX).contains(&written);
        if has_slowed_down {
            // The pump returns to ordinary reads.
            self.full_reads = 0;
        }

        // Bytes that the sink did not accept are now in the input buffer.
        Ok(written > 0 || !from.input.is_empty())
    }

    /// Fills the input buffer, and handles the end of the source.
    fn poll_input<A: AsyncRead + Framed + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut BufferedStream<A>,
        buffers: &BufferPool,
    ) -> Poll<Result<(), PumpError>> {
        if ready!(from.poll_fill(cx, buffers)).map_err(PumpError::Read)? == 0 {
            self.decoder.end_input()?;
            self.has_read = true;
            from.io.take_trailers(&mut self.trailers)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Adds the first `len` bytes of the input buffer to the output, compressed and framed as necessary. Long data is
    /// not copied, but written from the input buffer later.
    fn add_to_output<A>(
        &mut self,
        from: &mut BufferedStream<A>,
        len: usize,
        replay_bytes_max: usize,
    ) -> io::Result<()> {
        let data = &from.input.filled()[..len];
        self.bytes_moved += len as u64;
        self.copy_for_replay(data, replay_bytes_max);

        if self.encoder == Encoder::Keep {
            // This encoder has no output: it only collects the body in the replay copy.
            from.input.consume(len);
            return Ok(());
        }
        if self.codec.is_some() {
            let packed = self.run_codec(|codec, out| codec.compress(&from.input.filled()[..len], out));
            from.input.consume(len);
            return packed;
        }

        self.encoder.write_prefix(len, &mut self.out);
        if len <= COPY_BYTES_MAX {
            self.out.extend_from_slice(data);
            from.input.consume(len);
            self.encoder.write_suffix(&mut self.out);
        } else {
            self.direct = len;
        }
        Ok(())
    }

    /// Appends `data` to the replay copy, or drops a copy that would exceed `replay_bytes_max`. With
    /// [`Encoder::Keep`], the copy is never dropped, because the data exists nowhere else.
    fn copy_for_replay(&mut self, data: &[u8], replay_bytes_max: usize) {
        let Some(replay_copy) = &mut self.replay_copy else {
            return;
        };
        let fits = replay_copy.len() + data.len() <= replay_bytes_max;
        if fits || self.encoder == Encoder::Keep {
            replay_copy.extend_from_slice(data);
        } else {
            self.replay_copy = None;
        }
    }

    /// Runs the compressor, and frames its output.
    fn run_codec(&mut self, work: impl FnOnce(&mut Codec, &mut Vec<u8>) -> io::Result<()>) -> io::Result<()> {
        let Some(codec) = &mut self.codec else { return Ok(()) };
        work(codec, &mut self.packed)?;
        if !self.packed.is_empty() {
            *self.bytes_packed.get_or_insert(0) += self.packed.len() as u64;
            self.encoder.write_data(&self.packed, &mut self.out);
            self.packed.clear();
        }
        Ok(())
    }

    /// Writes to the sink once, and removes the written bytes from the pending output. That output has two parts: the
    /// rest of `self.out`, followed by the first `self.direct` bytes of the input buffer.
    fn poll_write<A, B>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut BufferedStream<A>,
        to: &mut B,
    ) -> Poll<io::Result<()>>
    where
        B: AsyncWrite + Framed + Unpin,
    {
        let direct_written = ready!(self.poll_write_before(cx, &from.input.filled()[..self.direct], to))?;
        if direct_written > 0 {
            from.input.consume(direct_written);
            self.direct -= direct_written;
            if self.direct == 0 {
                self.encoder.write_suffix(&mut self.out);
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Writes the rest of `self.out` and then `direct` to the sink, once. Returns how many bytes of `direct` it took.
    #[inline]
    fn poll_write_before<B: AsyncWrite + Framed + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        direct: &[u8],
        to: &mut B,
    ) -> Poll<io::Result<usize>> {
        let buffered = &self.out[self.out_written..];
        let written = if self.head_length > 0 {
            // An HTTP/2 stream takes the head as a whole, apart from the body.
            to.send_head(&buffered[..self.head_length])?;
            std::mem::take(&mut self.head_length)
        } else if direct.is_empty() {
            ready!(Pin::new(to).poll_write(cx, buffered))?
        } else if buffered.is_empty() {
            ready!(Pin::new(to).poll_write(cx, direct))?
        } else {
            ready!(Pin::new(to).poll_write_vectored(cx, &[IoSlice::new(buffered), IoSlice::new(direct)]))?
        };
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        self.bytes_written += written as u64;

        let buffered_written = written.min(buffered.len());
        self.consume_out(buffered_written);
        Poll::Ready(Ok(written - buffered_written))
    }

    /// Marks `count` more bytes of `self.out` as written, and empties it once all are.
    fn consume_out(&mut self, count: usize) {
        self.out_written += count;
        if self.out_written == self.out.len() {
            self.out.clear();
            self.out_written = 0;
            if self.out.capacity() > 2 * OUT_BYTES_MAX {
                // Only a body that was read before its node was picked needs so much.
                self.out = Vec::new();
            }
        }
    }
}

#[cfg(test)]
mod tests;
