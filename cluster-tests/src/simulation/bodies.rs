//! The bodies that simulated clients and nodes send.

use std::convert::Infallible;

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;

/// The size of the chunks of a body without a length. It is no multiple of any buffer.
const CHUNK_BYTES: usize = 7_001;

pub(super) type MessageBody = BoxBody<Bytes, Infallible>;

/// Returns a body that is sent with its length.
pub(super) fn whole_body(bytes: Bytes) -> MessageBody {
    Full::new(bytes).boxed()
}

/// Returns a body whose length the receiver learns only from its end.
pub(super) fn chunked_body(bytes: &Bytes) -> MessageBody {
    let chunks = bytes
        .chunks(CHUNK_BYTES)
        .map(|chunk| Ok(Frame::data(bytes.slice_ref(chunk))));
    StreamBody::new(tokio_stream::iter(chunks.collect::<Vec<_>>())).boxed()
}

/// Returns a body that has no bytes and no end.
pub(super) fn silent_body() -> MessageBody {
    StreamBody::new(tokio_stream::pending()).boxed()
}
