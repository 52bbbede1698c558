//! The requests that workers pass to the API of their process, for sites with `dashboard.api`.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use tokio::sync::{mpsc, oneshot};

/// The header in which a peer names the internal revision of its catalog. A client sends the highest one back, because
/// its next request may reach a peer that is a moment behind.
pub const REVISION_FIELD: &str = "evenkeel-log-revision";

/// A request for the API. Nobody has checked its token yet.
#[derive(Debug)]
pub struct SiteApiRequest {
    /// The request, without cookies and without the headers that name an author.
    pub request: http::Request<SiteApiUpload>,
    /// The address of the client.
    pub client: IpAddr,
    /// True if the client uses HTTPS.
    pub is_secure: bool,
    /// Receives the response.
    pub reply: oneshot::Sender<http::Response<SiteApiContent>>,
}

/// The body of a response of the API.
#[derive(Debug)]
pub enum SiteApiContent {
    /// A complete body.
    Whole(Bytes),
    /// A body that ends when its sender is dropped.
    Stream(mpsc::Receiver<Bytes>),
}

/// The body of a request. The worker reads nothing from the client until this is polled.
#[derive(Debug)]
pub struct SiteApiUpload {
    wanted: Option<oneshot::Sender<()>>,
    parts: mpsc::Receiver<UploadPart>,
}

/// The side of a [`SiteApiUpload`] that stays at the worker.
pub(crate) struct UploadSender {
    pub(crate) wanted: oneshot::Receiver<()>,
    pub(crate) parts: mpsc::Sender<UploadPart>,
}

pub(crate) enum UploadPart {
    Data(Bytes),
    /// The body is complete. Without this mark, a body that was cut short could take effect.
    End,
}

impl SiteApiUpload {
    pub(crate) fn channel() -> (UploadSender, Self) {
        let (wanted_sender, wanted) = oneshot::channel();
        let (parts, parts_receiver) = mpsc::channel(1);
        let upload = Self {
            wanted: Some(wanted_sender),
            parts: parts_receiver,
        };
        (UploadSender { wanted, parts }, upload)
    }
}

impl Body for SiteApiUpload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(wanted) = self.wanted.take() {
            // If the worker has given up, `parts` is closed too.
            let _ = wanted.send(());
        }

        Poll::Ready(match ready!(self.parts.poll_recv(cx)) {
            Some(UploadPart::Data(data)) => Some(Ok(Frame::data(data))),
            Some(UploadPart::End) => None,
            None => Some(Err(io::ErrorKind::UnexpectedEof.into())),
        })
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn a_body_is_wanted_only_when_it_is_read_and_fails_without_its_end() {
        for has_end in [true, false] {
            let (UploadSender { mut wanted, parts }, upload) = SiteApiUpload::channel();
            assert!(wanted.try_recv().is_err());

            let send = async move {
                wanted.await.unwrap();
                parts.send(UploadPart::Data("{}".into())).await.unwrap();
                if has_end {
                    parts.send(UploadPart::End).await.unwrap();
                }
            };
            let (received, ()) = tokio::join!(upload.collect(), send);
            let body = received.ok().map(http_body_util::Collected::to_bytes);
            assert_eq!(body, has_end.then_some(Bytes::from_static(b"{}")));
        }
    }
}
