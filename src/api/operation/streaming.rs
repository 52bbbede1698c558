//! Streaming responses.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Maximum number of chunks of a streaming response that wait for a slow client.
const PARTS_MAX: usize = 64;

/// Body of a streaming response. It is dropped when the client disconnects, which stops the task that writes it.
struct StreamingBody {
    parts: mpsc::Receiver<Bytes>,
    _writing: JoinSet<()>,
}

/// Creates a streaming response with the content type `kind`. The function `write` sends the chunks.
pub(crate) fn streaming_response<F>(kind: &'static str, write: impl FnOnce(mpsc::Sender<Bytes>) -> F) -> Response
where
    F: Future<Output = ()> + Send + 'static,
{
    let (out, parts) = mpsc::channel(PARTS_MAX);
    let mut writing = JoinSet::new();
    writing.spawn(write(out));
    let mut response = Response::new(Body::new(StreamingBody { parts, _writing: writing }));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

impl hyper::body::Body for StreamingBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.parts.poll_recv(cx).map(|part| part.map(|part| Ok(Frame::data(part))))
    }
}
