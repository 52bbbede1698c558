//! Downloads and uploads of speed tests. Downloaded data is discarded, and uploaded data is random. The size of a
//! transfer is limited, whatever a server sends.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel_core::http_client::tunnel::TunnelRefusal;
use evenkeel_core::http_client::{self, HttpConnection};
use evenkeel_core::model::NodeAddress;
use evenkeel_core::model::bounds::HEAD_BYTES_MAX;
use evenkeel_core::sys::{self, Rng};
use http_body_util::{BodyExt, Empty};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{
    ACCEPT_ENCODING, CONTENT_TYPE, HOST, HeaderValue, LOCATION, PROXY_AUTHORIZATION, SERVER, USER_AGENT,
};
use hyper::{Method, Request, Response, StatusCode};
use tokio::time::timeout_at;

use super::connect::{ConnectionPath, TestConnectError, TestConnection, TlsParameters, connect_tls, with_deadline};
use super::progress::{ProgressSender, SpeedTestStage};
use super::statistics::{SpeedMeter, compute_mbps};

/// Size in bytes of the random block that uploads repeat. It is larger than the window of common compression
/// algorithms.
const BLOCK_BYTES: usize = 256 * 1024;
/// Divisor for the first part of an upload, a quarter. The speed test does not count it, because TCP still adapts to
/// the path.
const WARM_UP_DIVISOR: u64 = 4;

/// The HTTP request for a download or upload.
#[derive(Clone, Debug)]
pub(super) struct TransferRequest {
    /// Value of the request's `Host` header.
    pub authority: String,
    /// Path and query of the request.
    pub path: String,
    /// Checked address of the target. Requests that a proxy forwards have it in their request line.
    pub at: SocketAddr,
    /// Value of the `Proxy-Authorization` header, for requests that a proxy forwards.
    pub authorization: Option<String>,
    /// TLS for the connection to the target.
    pub tls: Option<TlsParameters>,
}

impl TransferRequest {
    /// Creates a request for `path` at this target, whose checked address is `at`. `connection_path`: how the
    /// connection is opened.
    pub(super) fn new(
        path: String,
        target: &NodeAddress,
        at: SocketAddr,
        connection_path: &ConnectionPath,
        tls: Option<TlsParameters>,
    ) -> Self {
        Self {
            authority: target.authority(),
            path,
            at,
            authorization: connection_path.proxy_authorization(),
            tls,
        }
    }
}

/// Size and speed of a download or upload.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct TransferStats {
    pub bytes: u64,
    pub mbps: Option<f64>,
}

/// The outcome of a download or upload.
#[derive(Debug)]
pub(super) enum TransferOutcome {
    /// Transferred bytes, with the reason if the transfer is incomplete.
    Bytes(TransferStats, Option<String>),
    /// The server redirects the transfer to this location.
    Elsewhere(String),
}

async fn open_client<B: Body<Data = Bytes, Error = Infallible> + Send + 'static>(
    opened: TestConnection,
    tls: Option<&TlsParameters>,
    deadline: Instant,
) -> Result<HttpConnection<B>, TestConnectError> {
    // Without a tunnel, the handshake would reach the proxy instead of the target.
    if tls.is_some()
        && let Some(TunnelRefusal { status, .. }) = &opened.refused
    {
        return Err(TestConnectError::Target(format!("the proxy responds with {status}")));
    }

    let stream = match tls {
        Some(tls) => with_deadline(deadline, TestConnectError::Target, connect_tls(opened.stream, tls)).await?,
        None => opened.stream,
    };
    HttpConnection::open(stream).await.map_err(exchange_error)
}

fn exchange_error(error: impl std::fmt::Display) -> TestConnectError {
    TestConnectError::Target(format!("the request failed: {error}"))
}

fn build_request<B>(
    transfer: &TransferRequest,
    method: Method,
    is_forwarded_by_proxy: bool,
    body: B,
) -> Result<Request<B>, TestConnectError> {
    let target = if is_forwarded_by_proxy {
        format!("http://{}{}", transfer.at, transfer.path)
    } else {
        transfer.path.clone()
    };
    let request = Request::builder()
        .method(method)
        .uri(target)
        .header(USER_AGENT, http_client::USER_AGENT);

    // The `Host` header must match the target in the request line (RFC 9112 section 3.2.2).
    let authority = if is_forwarded_by_proxy {
        transfer.at.to_string()
    } else {
        transfer.authority.clone()
    };
    let mut request = request.header(HOST, authority).header(ACCEPT_ENCODING, "identity");
    if is_forwarded_by_proxy && let Some(authorization) = &transfer.authorization {
        request = request.header(PROXY_AUTHORIZATION, authorization);
    }
    request.body(body).map_err(exchange_error)
}

async fn send_request<B: Body + 'static>(
    client: &mut HttpConnection<B>,
    request: Request<B>,
    deadline: Instant,
) -> Result<Response<Incoming>, TestConnectError> {
    match timeout_at(deadline.into(), client.sender.send_request(request)).await {
        Ok(answer) => answer.map_err(exchange_error),
        Err(_) => Err(TestConnectError::Target("no response before the timeout".to_owned())),
    }
}

/// Measures the time of a HEAD request through a proxy that refuses tunnels.
pub(super) async fn measure_request(
    opened: TestConnection,
    transfer: &TransferRequest,
    deadline: Instant,
) -> Result<Duration, TestConnectError> {
    let tunnel_refusal = opened.refused.clone();
    let mut client = open_client(opened, None, deadline).await?;
    let is_forwarded_by_proxy = true;
    let request = build_request(transfer, Method::HEAD, is_forwarded_by_proxy, Empty::<Bytes>::new())?;
    let began = sys::now();
    let response = send_request(&mut client, request, deadline).await?;
    let took = sys::now().saturating_duration_since(began);

    let status = response.status();
    let server = response.headers().get(SERVER).map(|server| server.as_bytes().to_vec());
    // If the status and the `Server` header equal those with which the proxy refused the tunnel, this response also
    // comes from the proxy, and the request never reached the target.
    let is_refused_again = tunnel_refusal
        == Some(TunnelRefusal {
            status: status.as_u16(),
            server,
        });
    let is_gateway_error = matches!(
        status,
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
    );
    if is_refused_again || is_gateway_error {
        return Err(TestConnectError::Target(format!(
            "the proxy responds with {}",
            status.as_u16()
        )));
    }
    if status == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
        return Err(TestConnectError::Node(
            "the proxy rejects the user or the password (407)".to_owned(),
        ));
    }
    Ok(took)
}

/// Sends a GET request and measures the download of its body, or returns the location if the server redirects.
pub(super) async fn download(
    opened: TestConnection,
    transfer: &TransferRequest,
    bytes_max: u64,
    deadline: Instant,
    progress: &ProgressSender,
) -> Result<TransferOutcome, TestConnectError> {
    let is_forwarded_by_proxy = opened.proxy_refused_tunnel();
    let mut client = open_client(opened, transfer.tls.as_ref(), deadline).await?;
    let request = build_request(transfer, Method::GET, is_forwarded_by_proxy, Empty::<Bytes>::new())?;
    // On a busy machine, the whole body may have arrived by the time that the head is read.
    let meter = SpeedMeter::new(sys::now());
    let response = send_request(&mut client, request, deadline).await?;

    let status = response.status();
    if status.is_redirection() {
        let location = response
            .headers()
            .get(LOCATION)
            .and_then(|location| location.to_str().ok());
        let Some(location) = location else {
            return Err(TestConnectError::Target(format!(
                "the server responds with redirect {} without a Location header",
                status.as_u16()
            )));
        };
        return Ok(TransferOutcome::Elsewhere(location.to_owned()));
    }
    if !status.is_success() {
        return Err(TestConnectError::Target(format!(
            "the server responds with {}",
            status.as_u16()
        )));
    }

    Ok(measure_body(response.into_body(), meter, bytes_max, deadline, progress).await)
}

/// Reads and discards a body until it ends, `bytes_max` bytes have arrived, or the deadline passes. The last read may
/// exceed `bytes_max`. Returns the size and speed, with the reason if the download was interrupted.
async fn measure_body(
    mut body: Incoming,
    mut meter: SpeedMeter,
    bytes_max: u64,
    deadline: Instant,
    progress: &ProgressSender,
) -> TransferOutcome {
    let interruption = loop {
        if meter.bytes() >= bytes_max {
            break None;
        }
        let Ok(next_frame) = timeout_at(deadline.into(), body.frame()).await else {
            break Some("stopped at the timeout, before the download was complete".to_owned());
        };
        let frame = match next_frame {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => break Some(format!("the download was interrupted: {error}")),
            None => break None,
        };

        let length = frame.data_ref().map_or(0, Bytes::len) as u64;
        meter.add(length, sys::now());
        progress.send_progress(SpeedTestStage::Download, meter.bytes(), bytes_max);
    };

    let stats = TransferStats {
        bytes: meter.bytes(),
        mbps: meter.mbps(),
    };
    TransferOutcome::Bytes(stats, interruption)
}

/// Uploads `bytes` before the deadline, and returns the size and speed. A first request lets TCP adapt to the path, and
/// a second request with the rest is measured. Without a successful second request, the speed of the first counts.
pub(super) async fn upload(
    opened: TestConnection,
    transfer: &TransferRequest,
    bytes: u64,
    deadline: Instant,
    progress: &ProgressSender,
) -> Result<TransferOutcome, TestConnectError> {
    let is_forwarded_by_proxy = opened.proxy_refused_tunnel();
    let latency = opened.latency;
    let client = open_client(opened, transfer.tls.as_ref(), deadline).await?;
    let progress = progress.clone();
    let mut uploading = UploadSession {
        client,
        transfer,
        is_forwarded_by_proxy,
        deadline,
        block: random_block(),
        sent: 0,
        of: bytes,
        progress,
    };

    // An HTTP proxy that forwards requests closes the connection after each, so the first request carries everything.
    let first_bytes = if is_forwarded_by_proxy {
        bytes
    } else {
        bytes / WARM_UP_DIVISOR
    };
    // The time of a request includes one round trip for the response, which is subtracted. At most half of the time is
    // subtracted, so the speed of a very short request is a rough estimate.
    let transfer_time = |took: Duration| took.saturating_sub(latency.min(took / 2));
    let took = uploading.upload_part(first_bytes).await?;
    let first_part = TransferStats {
        bytes: first_bytes,
        mbps: compute_mbps(first_bytes, transfer_time(took)),
    };

    // If the server closes the connection after one request, the speed of the first part is the result.
    if first_bytes == bytes || uploading.client.sender.ready().await.is_err() {
        return Ok(TransferOutcome::Bytes(first_part, None));
    }
    let rest_bytes = bytes - first_bytes;
    match uploading.upload_part(rest_bytes).await {
        Ok(took) => {
            let mbps = compute_mbps(rest_bytes, transfer_time(took));
            Ok(TransferOutcome::Bytes(TransferStats { bytes, mbps }, None))
        }
        Err(error) => Ok(TransferOutcome::Bytes(first_part, Some(error.to_string()))),
    }
}

/// An upload of a speed test in progress.
struct UploadSession<'a> {
    client: HttpConnection<RandomBody>,
    transfer: &'a TransferRequest,
    is_forwarded_by_proxy: bool,
    deadline: Instant,
    block: Bytes,
    sent: u64,
    of: u64,
    progress: ProgressSender,
}

impl UploadSession<'_> {
    /// Uploads so many random bytes in one request, and returns the time until the server has confirmed them.
    ///
    /// Written bytes may still be in the kernel's buffer, so only a response shows that they have arrived. But some
    /// servers respond before they have read the whole body. A HEAD request therefore follows: responses come in the
    /// order of the requests (RFC 9112 section 9.3.2), so its response proves that the upload was read completely.
    async fn upload_part(&mut self, bytes: u64) -> Result<Duration, TestConnectError> {
        let body = self.random_body(bytes);
        let unsent_bytes = Arc::clone(&body.left);
        let mut request = build_request(self.transfer, Method::POST, self.is_forwarded_by_proxy, body)?;
        request
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));

        let began = sys::now();
        let response = send_request(&mut self.client, request, self.deadline).await?;
        let response_time = sys::now().saturating_duration_since(began);
        self.sent += bytes;
        if !response.status().is_success() {
            return Err(TestConnectError::Target(format!(
                "the server responds to the upload with {}",
                response.status().as_u16()
            )));
        }

        let was_sent_before_response = unsent_bytes.load(Relaxed) == 0;
        // The connection accepts another request only after the response was read completely.
        discard_body(response.into_body(), self.deadline).await;

        let confirming_since = sys::now();
        let confirmation = self.confirm_upload().await;
        if confirmation.is_err() {
            self.check_unconfirmed_upload(was_sent_before_response)?;
            return Ok(response_time);
        }

        // If an empty request takes longer than the upload, the server responded early and was still reading the body.
        let confirmation_time = sys::now().saturating_duration_since(confirming_since);
        if confirmation_time > response_time {
            Ok(sys::now().saturating_duration_since(began))
        } else {
            Ok(response_time)
        }
    }

    /// Checks that the response to an upload can serve as its confirmation, when the HEAD request has failed or could
    /// not be sent. Proxies that forward requests, and some servers, close the connection after one response.
    fn check_unconfirmed_upload(&self, was_sent_before_response: bool) -> Result<(), TestConnectError> {
        if sys::now() >= self.deadline {
            // The upload may still be in a buffer, so the time of an early response would inflate the speed.
            return Err(TestConnectError::Target("no response before the timeout".to_owned()));
        }
        if !was_sent_before_response {
            return Err(TestConnectError::Target(
                "the server responds before it has read the whole upload".to_owned(),
            ));
        }
        Ok(())
    }

    /// Sends a second request after an upload. Its response shows that the server has read the first one completely.
    async fn confirm_upload(&mut self) -> Result<(), TestConnectError> {
        if self.is_forwarded_by_proxy {
            return Err(TestConnectError::Target(
                "the proxy closes the connection after each request".to_owned(),
            ));
        }
        timeout_at(self.deadline.into(), self.client.sender.ready())
            .await
            .map_err(exchange_error)?
            .map_err(exchange_error)?;
        let no_body = RandomBody {
            left: Arc::default(),
            ..self.random_body(0)
        };
        let request = build_request(self.transfer, Method::HEAD, false, no_body)?;
        send_request(&mut self.client, request, self.deadline).await.map(drop)
    }

    fn random_body(&self, bytes: u64) -> RandomBody {
        let left = Arc::new(AtomicU64::new(bytes));
        RandomBody {
            block: self.block.clone(),
            left,
            sent: self.sent,
            of: self.of,
            progress: self.progress.clone(),
        }
    }
}

/// Reads and discards a body until it ends, fails or exceeds `HEAD_BYTES_MAX`, or until the deadline passes.
async fn discard_body(mut body: Incoming, deadline: Instant) {
    let mut read = 0;
    while read <= HEAD_BYTES_MAX
        && let Ok(Some(Ok(frame))) = timeout_at(deadline.into(), body.frame()).await
    {
        read += frame.data_ref().map_or(0, Bytes::len);
    }
}

/// Returns random bytes, which cannot be compressed.
fn random_block() -> Bytes {
    let mut rng = Rng::new();
    (0..BLOCK_BYTES / 8).flat_map(|_| rng.bits().to_ne_bytes()).collect()
}

/// A request body of random bytes with a given size.
struct RandomBody {
    block: Bytes,
    /// Number of bytes of the body that have not been handed to the connection yet.
    left: Arc<AtomicU64>,
    /// Number of bytes of the whole upload that were sent so far, including earlier requests.
    sent: u64,
    of: u64,
    progress: ProgressSender,
}

impl Body for RandomBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        let left = this.left.load(Relaxed);
        let length = usize::try_from(left).map_or(this.block.len(), |left| left.min(this.block.len()));
        if length == 0 {
            return Poll::Ready(None);
        }
        this.left.store(left - length as u64, Relaxed);
        this.sent += length as u64;
        this.progress.send_progress(SpeedTestStage::Upload, this.sent, this.of);
        Poll::Ready(Some(Ok(Frame::data(this.block.slice(..length)))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::tls::ClientConfigs;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::net::TcpListener;
    use tokio::time::sleep;

    use super::*;

    /// Responds to each request right after its head, and then reads the body, at most 8 KiB per millisecond.
    async fn respond_early(listener: TcpListener) {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut read = Vec::new();
        let mut part = vec![0; 64 * 1024];
        loop {
            let Some(end) = memchr::memmem::find(&read, b"\r\n\r\n") else {
                match stream.read(&mut part).await {
                    Ok(length) if length > 0 => read.extend_from_slice(&part[..length]),
                    _ => return,
                }
                continue;
            };
            let head = String::from_utf8_lossy(&read[..end]).to_ascii_lowercase();
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())
                .unwrap_or(0);
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            read.drain(..end + 4);
            while read.len() < length {
                sleep(Duration::from_millis(8)).await;
                let got = stream.read(&mut part).await.unwrap();
                read.extend_from_slice(&part[..got]);
            }
            read.drain(..length);
        }
    }

    #[tokio::test]
    async fn an_early_response_does_not_inflate_the_upload_speed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(respond_early(listener));
        let deadline = sys::now() + Duration::from_secs(30);
        let request = TransferRequest {
            authority: address.to_string(),
            path: "/up".to_owned(),
            at: address,
            authorization: None,
            tls: None,
        };
        let connection = ConnectionPath::Straight
            .open_connection(address, deadline)
            .await
            .unwrap();
        let outcome = upload(connection, &request, 4_000_000, deadline, &ProgressSender::new().0)
            .await
            .unwrap();
        let TransferOutcome::Bytes(
            TransferStats {
                bytes,
                mbps: Some(mbps),
            },
            None,
        ) = outcome
        else {
            panic!("{outcome:?}")
        };
        assert_eq!(bytes, 4_000_000);
        assert!(mbps < 70.0, "{mbps} Mbit/s");
    }

    /// Returns a connection in memory, its other end, and a request to send over it.
    fn transfer_in_memory() -> (TestConnection, DuplexStream, TransferRequest) {
        let (client, server) = duplex(64 * 1024);
        let connection = TestConnection {
            stream: Box::new(client),
            latency: Duration::ZERO,
            refused: None,
        };
        let request = TransferRequest {
            authority: "localhost:8443".to_owned(),
            path: "/".to_owned(),
            at: "127.0.0.1:8443".parse().unwrap(),
            authorization: None,
            tls: None,
        };
        (connection, server, request)
    }

    #[tokio::test]
    async fn a_transfer_with_tls_reports_a_refused_tunnel() {
        let (mut connection, _, mut request) = transfer_in_memory();
        connection.refused = Some(TunnelRefusal {
            status: 403,
            server: None,
        });
        let configs = ClientConfigs::trusting([]).unwrap();
        request.tls = Some((configs.http, "localhost".try_into().unwrap()));

        let deadline = sys::now() + Duration::from_secs(5);
        let outcome = download(connection, &request, 1_000, deadline, &ProgressSender::new().0).await;
        assert_eq!(outcome.unwrap_err().to_string(), "the proxy responds with 403");
    }

    #[tokio::test]
    async fn an_upload_that_is_not_confirmed_in_time_fails() {
        let (connection, mut server, request) = transfer_in_memory();
        let deadline = sys::now() + Duration::from_millis(200);

        // The upload fits into the buffer of the connection, where it stays unread.
        tokio::spawn(async move {
            server.read_u8().await.unwrap();
            server.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            std::future::pending::<()>().await;
        });

        let outcome = upload(connection, &request, 4_000, deadline, &ProgressSender::new().0).await;
        assert_eq!(outcome.unwrap_err().to_string(), "no response before the timeout");
    }
}
