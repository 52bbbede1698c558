//! The body of a request of a program. What an attempt has read is kept for the next one, up to a limit.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use evenkeel_core::model::bounds::REPLAY_BYTES_MAX;
use evenkeel_core::sys;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use tower::BoxError;

/// The body of a request, as one attempt reads it. Without an upload, it is empty.
pub(super) struct RequestBody {
    upload: Option<Arc<Mutex<Upload>>>,
    /// The number of the attempt.
    attempt: u32,
    /// The number of frames that the attempt has read.
    read: usize,
}

struct Upload {
    source: Pin<Box<dyn Body<Data = Bytes, Error = BoxError> + Send>>,
    size: SizeHint,
    /// The frames that the source has given, while their size is at most [`REPLAY_BYTES_MAX`].
    kept: Vec<Frame<Bytes>>,
    /// The size of all frames so far. Each counts for its place in the list too.
    bytes: usize,
    has_ended: bool,
    error: Option<BoxError>,
    /// The number of the attempt that may read.
    attempt: u32,
    /// True if that attempt waits for the program.
    is_waiting: bool,
    /// True if it has read a frame since the last look.
    has_moved: bool,
}

impl RequestBody {
    pub(super) fn new(body: impl Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static) -> Self {
        let upload = if body.is_end_stream() {
            None
        } else {
            Some(Arc::new(Mutex::new(Upload {
                size: body.size_hint(),
                source: Box::pin(body.map_err(Into::<BoxError>::into)),
                kept: Vec::new(),
                bytes: 0,
                has_ended: false,
                error: None,
                attempt: 0,
                is_waiting: false,
                has_moved: false,
            })))
        };

        Self {
            upload,
            attempt: 0,
            read: 0,
        }
    }

    /// Returns the body for the current attempt.
    pub(super) fn for_attempt(&self) -> Self {
        Self {
            upload: self.upload.clone(),
            attempt: self.lock().map_or(0, |upload| upload.attempt),
            read: 0,
        }
    }

    /// Lets the current attempt read nothing more.
    pub(super) fn end_attempt(&self) {
        if let Some(mut upload) = self.lock() {
            upload.attempt += 1;
            upload.is_waiting = false;
        }
    }

    /// Returns true if all that was read so far can be sent again.
    pub(super) fn is_replayable(&self) -> bool {
        self.lock().is_none_or(|upload| upload.bytes <= REPLAY_BYTES_MAX)
    }

    /// Returns true if the node has read a part of the body since the last call, or waits for one.
    pub(super) fn take_progress(&self) -> bool {
        self.lock()
            .is_some_and(|mut upload| std::mem::take(&mut upload.has_moved) || upload.is_waiting)
    }

    /// Returns the error with which the body of the program has failed.
    pub(super) fn take_error(&self) -> Option<BoxError> {
        self.lock()?.error.take()
    }

    fn lock(&self) -> Option<MutexGuard<'_, Upload>> {
        self.upload.as_deref().map(sys::lock)
    }
}

impl Upload {
    /// Returns the frame at `index`: a copy if an earlier attempt has read it already, or else the next frame of the
    /// program's body.
    fn poll_frame(&mut self, index: usize, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(frame) = self.kept.get(index) {
            return Poll::Ready(copy_frame(frame).map(Ok));
        }
        if self.has_ended {
            return Poll::Ready(None);
        }

        self.is_waiting = true;
        let frame = ready!(self.source.as_mut().poll_frame(cx));
        self.is_waiting = false;
        self.has_moved = true;

        match frame {
            Some(Ok(frame)) => {
                self.keep_copy(&frame);
                Poll::Ready(Some(Ok(frame)))
            }
            Some(Err(error)) => {
                // The program gets its own error back, so the connection gets only the text.
                let text = error.to_string();
                self.error = Some(error);
                Poll::Ready(Some(Err(text.into())))
            }
            None => {
                self.has_ended = true;
                Poll::Ready(None)
            }
        }
    }

    /// Keeps a frame for the next attempt, or drops all frames if the body is too large for that.
    fn keep_copy(&mut self, frame: &Frame<Bytes>) {
        let frame_bytes = frame.data_ref().map_or(0, Bytes::len).max(size_of_val(frame));
        self.bytes = self.bytes.saturating_add(frame_bytes);

        self.kept.extend(copy_frame(frame));
        if self.bytes > REPLAY_BYTES_MAX {
            self.kept.clear();
        }
    }
}

fn copy_frame(frame: &Frame<Bytes>) -> Option<Frame<Bytes>> {
    frame
        .data_ref()
        .cloned()
        .map(Frame::data)
        .or_else(|| frame.trailers_ref().cloned().map(Frame::trailers))
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(match self.lock() {
            None => Poll::Ready(None),
            // An earlier attempt may have read on after the decision to repeat the request.
            Some(upload) if upload.attempt != self.attempt || (self.read == 0 && upload.bytes > REPLAY_BYTES_MAX) => {
                Poll::Ready(Some(Err("another attempt has read the body".into())))
            }
            Some(mut upload) => upload.poll_frame(self.read, cx),
        });
        self.read += 1;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let Some(upload) = self.lock() else { return true };
        let has_read_all = self.read > 0 && self.read >= upload.kept.len() && upload.attempt == self.attempt;
        has_read_all && upload.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.lock().map_or(SizeHint::with_exact(0), |upload| upload.size)
    }
}
