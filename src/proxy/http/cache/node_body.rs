//! The body of a response that a fetch reads from its node.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;

use crate::buffer::BufferSize;
use crate::drains::count_closed_by_drain;
use crate::http::body::{DecodeStep, Decoder};
use crate::http::client_connection::ConnectionContext;
use crate::http::exchange::{Exchange, UpstreamRequest, count_response};
use crate::http::fields::Fields;
use crate::http::h1::error::ProtocolError;
use crate::http::invalid_responses::{log_rejected_response, log_tolerated_response};
use crate::http::upstream_connection::UpstreamConnection;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::worker::Worker;

/// A body that comes from a node. The response is counted for that node when this is dropped.
pub(super) struct NodeBody {
    worker: Rc<Worker>,
    listener: Arc<OpenListener>,
    picked: PickedNode,
    /// `None` after the end of the body.
    connection: Option<Box<UpstreamConnection>>,
    decoder: Decoder,
    /// Number of bytes at the front of the input that are decoded, and not consumed yet.
    decoded: usize,
    status: u16,
    may_keep_connection: bool,
    may_receive_more: bool,
}

impl NodeBody {
    /// Takes over the body of the response whose head `exchange` has.
    pub(super) fn new(context: &ConnectionContext<'_>, exchange: &Exchange, upstream: UpstreamRequest) -> Self {
        let UpstreamRequest { picked, connection, .. } = upstream;
        let response = &exchange.response;
        let with_trailers = false;

        Self {
            worker: Rc::clone(context.worker),
            listener: Arc::clone(context.listener),
            decoder: connection.body_decoder(&picked, response, with_trailers),
            picked,
            connection: Some(connection),
            decoded: 0,
            status: response.status,
            may_keep_connection: response.persistent && exchange.upload.is_done(),
            may_receive_more: response.may_precede_stray_body(&exchange.request),
        }
    }

    /// Waits until [`Self::data`] has the next bytes, or the body has ended.
    pub(super) fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let live = &self.picked.node().live;
        if self.connection.is_some() && self.worker.is_drain_expired(live) {
            count_closed_by_drain(&self.listener, live);
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }

        let decoded = ready!(self.poll_decode(cx));
        Poll::Ready(decoded.map_err(|error| self.report_cut(error)))
    }

    /// Returns the bytes that have arrived and are not consumed. There are none at the end of the body.
    pub(super) fn data(&self) -> &[u8] {
        let input = self.connection.as_ref().map(|node| node.stream.input.filled());
        &input.unwrap_or_default()[..self.decoded]
    }

    pub(super) fn consume(&mut self, count: usize) {
        if let Some(node) = &mut self.connection {
            node.stream.input.consume(count);
            self.decoded -= count;
            self.picked
                .node()
                .live
                .counts
                .bytes_received
                .fetch_add(count as u64, Relaxed);
        }
    }

    /// Counts that the node has stopped in the middle of the body.
    pub(super) fn report_timeout(&self) {
        increment(&self.listener.failures.timeouts_stream_idle);
        increment(&self.picked.node().live.counts.timeouts);
        self.picked.count_incomplete_response(self.status);
    }

    fn poll_decode(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ProtocolError>> {
        while self.decoded == 0
            && let Some(node) = &mut self.connection
        {
            // Trailers that were not announced are dropped (RFC 9110 section 6.5.1).
            match self
                .decoder
                .decode_next(node.stream.input.filled(), &mut Fields::default())?
            {
                DecodeStep::Data { skip, len } => {
                    node.stream.input.consume(skip);
                    self.decoded = len;
                }
                DecodeStep::End { skip } => {
                    node.stream.input.consume(skip);
                    self.release_node();
                }
                DecodeStep::More { skip } => {
                    node.stream.input.consume(skip);
                    node.stream
                        .input
                        .resize_if_empty(BufferSize::Large, &self.worker.buffers);
                    match ready!(node.stream.poll_fill(cx, &self.worker.buffers)) {
                        Ok(0) => self.decoder.end_input()?,
                        Ok(_) => {}
                        Err(_) => return Poll::Ready(Err(node.read_error())),
                    }
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Frees the node after the end of the body, and keeps its connection open where possible.
    fn release_node(&mut self) {
        let Some(node) = self.connection.take() else { return };
        match self.decoder.tolerated_error() {
            Some(error) => log_tolerated_response(&self.picked, error),
            None if self.may_keep_connection => {
                node.keep(&self.worker, &self.picked, sys::now(), self.may_receive_more);
            }
            None => {}
        }
        self.picked.release();
    }

    /// Counts and logs a body that has ended early or is malformed.
    fn report_cut(&self, error: ProtocolError) -> io::Error {
        let failures = &self.listener.failures;
        if matches!(error, ProtocolError::Incomplete | ProtocolError::Reset) {
            increment(&failures.answers_cut);
        } else {
            increment(&failures.answers_malformed);
        }

        // The node is not to blame if a peer in between has lost the connection.
        let carry_error = self.connection.as_ref().and_then(|node| node.setup.carry_error());
        if carry_error.is_none() {
            self.picked.count_incomplete_response(self.status);
            log_rejected_response(&self.picked, error);
        }
        io::Error::other(error)
    }
}

impl Drop for NodeBody {
    fn drop(&mut self) {
        count_response(self.status, &self.picked);
    }
}
