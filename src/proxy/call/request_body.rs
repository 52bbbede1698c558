//! The body of a request of a program. What an attempt has read is kept for the next one, up to a limit.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use evenkeel_core::model::bounds::REPLAY_BYTES_MAX;
use evenkeel_core::sys;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use tower::BoxError;

use super::grpc::h2_reason;
use super::http_connections::StreamPermit;

/// The body of a request, as one attempt reads it. Without an upload, it is empty.
pub(super) struct RequestBody {
    upload: Option<Arc<Mutex<Upload>>>,
    /// The number of the attempt.
    attempt: u32,
    /// The number of frames that the attempt has read.
    read: usize,
    handle: UploadHandle,
    _stream: Option<Arc<StreamPermit>>,
}

/// The access of a response to its upload, if there is one. It never waits for the program's body, nor keeps it alive.
#[derive(Clone)]
pub(super) struct UploadHandle(Option<Arc<Mutex<UploadActivity>>>);

#[derive(Default)]
struct UploadActivity {
    frames: u64,
    has_failed: bool,
    is_canceled: bool,
    /// The task that waits for the next frame.
    sender: Option<Waker>,
}

impl UploadHandle {
    /// Returns a number that grows while the upload goes on.
    pub(super) fn frames(&self) -> u64 {
        self.lock().map_or(0, |activity| activity.frames)
    }

    /// Returns true if the program's body has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.lock().is_some_and(|activity| activity.has_failed)
    }

    /// Ends the upload with an error. An HTTP/2 stream would otherwise stay open without its response.
    pub(super) fn cancel(&self) {
        let Some(mut activity) = self.lock() else { return };
        activity.is_canceled = true;
        if let Some(sender) = activity.sender.take() {
            sender.wake();
        }
    }

    /// Records the result of reading the program's body. Returns that result, unless the upload is canceled.
    fn record(&self, cx: &Context<'_>, next: Poll<NextFrame>) -> Poll<NextFrame> {
        let Some(mut activity) = self.lock() else { return next };
        if activity.is_canceled {
            return Poll::Ready(Some(Err(h2::Error::from(h2::Reason::CANCEL).into())));
        }

        match &next {
            Poll::Pending => activity.sender = Some(cx.waker().clone()),
            Poll::Ready(Some(Err(_))) => activity.has_failed = true,
            Poll::Ready(_) => activity.frames += 1,
        }
        next
    }

    fn lock(&self) -> Option<MutexGuard<'_, UploadActivity>> {
        self.0.as_deref().map(sys::lock)
    }
}

type NextFrame = Option<Result<Frame<Bytes>, BoxError>>;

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
            handle: UploadHandle(upload.is_some().then(Arc::default)),
            _stream: None,
            upload,
            attempt: 0,
            read: 0,
        }
    }

    /// Returns the body for the current attempt.
    pub(super) fn for_attempt(&self, stream: Option<Arc<StreamPermit>>) -> Self {
        Self {
            handle: self.handle(),
            _stream: stream,
            upload: self.upload.clone(),
            attempt: self.lock().map_or(0, |upload| upload.attempt),
            read: 0,
        }
    }

    pub(super) fn handle(&self) -> UploadHandle {
        self.handle.clone()
    }

    /// Returns true if the node has got all of the body so far, and more may follow.
    pub(super) fn is_waiting_for_program(&self) -> bool {
        self.lock().is_some_and(|upload| upload.is_waiting)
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
    fn poll_frame(&mut self, index: usize, cx: &mut Context<'_>) -> Poll<NextFrame> {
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
                // The program gets its own error back, so the connection gets only the code for the reset, or the text.
                let copy: BoxError = match h2_reason(&*error) {
                    Some(reason) => h2::Error::from(reason).into(),
                    None => error.to_string().into(),
                };
                self.error = Some(error);
                Poll::Ready(Some(Err(copy)))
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

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let frame = ready!(match self.lock() {
            None => Poll::Ready(None),
            // An earlier attempt may have read on after the decision to repeat the request.
            Some(upload) if upload.attempt != self.attempt || (self.read == 0 && upload.bytes > REPLAY_BYTES_MAX) => {
                Poll::Ready(Some(Err("another attempt has read the body".into())))
            }
            Some(mut upload) => {
                let next = upload.poll_frame(self.read, cx);
                self.handle.record(cx, next)
            }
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
