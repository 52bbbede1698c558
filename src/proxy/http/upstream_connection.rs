//! A connection to a node while one request uses it: reads the heads of the responses, and keeps the connection for
//! the next request afterwards.

use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::H2_STREAM_WINDOW_BYTES;
use evenkeel_core::view::PickedNode;

use super::body::Decoder;
use super::h1::error::{ProtocolError, Tolerance};
use super::h1::response::ResponseReader;
use super::h2::StreamError;
use super::invalid_responses::log_rejected_response;
use super::message::{Length, RequestHead, ResponseHead};
use super::retry::{AttemptError, is_machine_silent};
use crate::buffer::{BufferPool, BufferSize};
use crate::stream::{BufferedStream, Stream};
use crate::upstream_pool::{ConnectionSetup, NodeConnection};
use crate::worker::Worker;

/// A connection to a node while one request uses it.
pub(crate) struct UpstreamConnection {
    pub(crate) stream: BufferedStream<Stream>,
    pub(crate) setup: ConnectionSetup,
    /// Time for which the connection was idle before; `None`: it is new. The node may have closed an idle one since.
    pub(crate) idle_time: Option<Duration>,
    /// True if the node has sent any part of a response.
    pub(crate) has_received: bool,
    heads: ResponseReader,
}

impl UpstreamConnection {
    /// Begins to use this connection to the picked node.
    pub(super) fn new(picked: &PickedNode, connection: NodeConnection, idle_time: Option<Duration>) -> Self {
        let NodeConnection { stream, setup } = connection;
        Self {
            stream: BufferedStream::new(stream),
            setup,
            idle_time,
            has_received: false,
            heads: ResponseReader::for_pool(picked.pool().settings()),
        }
    }

    /// Reads the head of the next response, interim or final, into `response`. Logs and returns an error if the
    /// connection ends first, or if the head is invalid.
    pub(super) fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        picked: &PickedNode,
        buffers: &BufferPool,
        request: &RequestHead,
        response: &mut ResponseHead,
    ) -> Poll<Result<(), AttemptError>> {
        if let Stream::Http2(stream) = &mut self.stream.io {
            let polled = ready!(stream.poll_response(cx, request, response));
            self.has_received |= polled.is_ok();
            return Poll::Ready(polled.map_err(|error| self.report_stream_error(picked, error)));
        }

        // A large buffer holds the head and the body of most responses, so they need only one read and one write.
        self.stream.input.resize_if_empty(BufferSize::Large, buffers);
        loop {
            match self.heads.read_head(self.stream.input.filled(), request, response) {
                Ok(Some(length)) => {
                    self.stream.input.consume(length);
                    return Poll::Ready(Ok(()));
                }
                Ok(None) => match ready!(self.stream.poll_fill(cx, buffers)) {
                    Ok(1..) => self.has_received = true,
                    Err(error) if self.setup.carrier.is_none() && is_machine_silent(&error) => {
                        return Poll::Ready(Err(AttemptError::Timeout));
                    }
                    Ok(0) | Err(_) => return Poll::Ready(Err(self.report_loss(picked))),
                },
                Err(error) => return Poll::Ready(Err(reject_response(picked, error))),
            }
        }
    }

    /// Returns the failure that an error of the HTTP/2 stream is, before the head of a response was complete.
    fn report_stream_error(&self, picked: &PickedNode, error: StreamError) -> AttemptError {
        match error {
            StreamError::Unprocessed if !self.has_received => AttemptError::Unprocessed,
            StreamError::Unprocessed | StreamError::Reset => {
                log_rejected_response(picked, ProtocolError::Reset);
                AttemptError::Broken
            }
            StreamError::Lost => self.report_loss(picked),
            StreamError::Malformed(error) => reject_response(picked, error),
        }
    }

    /// Returns the failure that the loss of the connection is, before the head of a response was complete.
    pub(super) fn report_loss(&self, picked: &PickedNode) -> AttemptError {
        if self.setup.carry_error().is_some() {
            return AttemptError::Trunk;
        }
        if matches!(&self.stream.io, Stream::Http2(stream) if stream.is_machine_silent()) {
            return AttemptError::Timeout;
        }
        if self.idle_time.is_some() && !self.has_received {
            return AttemptError::StaleConnection;
        }
        log_rejected_response(picked, ProtocolError::Incomplete);
        AttemptError::Broken
    }

    /// Returns the reason why the response cannot be read to its end.
    pub(super) fn read_error(&self) -> ProtocolError {
        let Stream::Http2(stream) = &self.stream.io else {
            return ProtocolError::Incomplete;
        };
        match stream.error() {
            Some(StreamError::Reset | StreamError::Unprocessed) => ProtocolError::Reset,
            Some(StreamError::Malformed(error)) => error,
            Some(StreamError::Lost) | None => ProtocolError::Incomplete,
        }
    }

    /// Returns the memory that this connection can fill with data of the node that nobody reads, in bytes. The growth
    /// of an HTTP/2 window has a limit of its own.
    pub(super) fn input_capacity(&self) -> usize {
        let window = if self.stream.io.is_http2() {
            H2_STREAM_WINDOW_BYTES as usize
        } else {
            0
        };
        self.stream.input.capacity() + window
    }

    /// Returns the first error that was tolerated in the heads of responses so far.
    pub(super) fn tolerated_error(&self) -> Option<ProtocolError> {
        self.heads.tolerated_error()
    }

    /// Returns the decoder for the body of the response whose head was received. Over HTTP/2, trailers can follow a
    /// body with a length too, and are read if `with_trailers` is true.
    pub(super) fn body_decoder(&self, picked: &PickedNode, response: &ResponseHead, with_trailers: bool) -> Decoder {
        match response.length {
            Length::Counted(_) if self.stream.io.is_http2() && with_trailers => Decoder::UntilEnd(None),
            length => Decoder::for_response(length, Tolerance::for_pool(picked.pool().settings())),
        }
    }

    /// Keeps the connection for the next request, after a complete request and a complete response that permits it.
    /// `may_receive_more`: the node may still send data that belongs to no response.
    pub(super) fn keep(self, worker: &Worker, picked: &PickedNode, now: Instant, may_receive_more: bool) {
        let Self { mut stream, setup, .. } = self;
        // Bytes after a response belong to no request. No other client may get them.
        if stream.input.is_empty() {
            stream.input.release_if_empty(&worker.buffers);
            let connection = NodeConnection {
                stream: stream.io,
                setup,
            };
            worker.keep_idle_connection(picked, connection, now, may_receive_more);
        }
    }
}

/// Logs that the response of a node is rejected, and returns the failure.
pub(super) fn reject_response(picked: &PickedNode, error: ProtocolError) -> AttemptError {
    log_rejected_response(picked, error);
    AttemptError::Malformed
}
