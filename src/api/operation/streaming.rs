//! Streaming responses.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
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

/// Creates the channel for the chunks of a streaming response.
pub(crate) fn stream_channel() -> (mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>) {
    mpsc::channel(PARTS_MAX)
}

/// Creates a streaming response with the content type `kind`. The future `write` sends the chunks.
pub(crate) fn streaming_response(
    kind: &'static str,
    parts: mpsc::Receiver<Bytes>,
    write: impl Future<Output = ()> + Send + 'static,
) -> Response {
    // With one type for all streams, the program has the code of only one task.
    let write: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(write);
    let body = Body::new(StreamingBody {
        parts,
        _writing: JoinSet::from_iter([write]),
    });
    ([(header::CONTENT_TYPE, kind)], body).into_response()
}

impl hyper::body::Body for StreamingBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.parts
            .poll_recv(cx)
            .map(|part| part.map(|part| Ok(Frame::data(part))))
    }
}
