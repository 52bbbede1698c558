//! Sample server: a web server that responds with the name of its node, has few workers, offers a download at a limited
//! speed, and can be stopped.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::sys;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Interval, interval, sleep};

/// Number of pages on which a server works at a time, the time for each, and the factor for that at a slow server.
const WORKERS: usize = 2;
const PAGE_TIME: Duration = Duration::from_millis(120);
pub(super) const SLOW_TIMES: u32 = 10;
/// Pause after an error while accepting a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Time between two chunks of a download.
const CHUNK_INTERVAL: Duration = Duration::from_millis(4);
/// Size of the chunks of a download at 1 Mbit/s.
const CHUNK_BYTES_PER_MBPS: usize = 500;
/// Maximum size of a download: that of the largest speed test.
const DOWNLOAD_BYTES_MAX: usize = 100_000_000;

/// The names and the speed of a sample server.
#[derive(Clone, Copy, Debug)]
pub(super) struct ServerProfile {
    pub(super) name: &'static str,
    /// The node that runs on the server, or can move to it.
    pub(super) node: &'static str,
    /// Speed of downloads in Mbit/s.
    pub(super) mbps: usize,
}

/// A sample server: a web server on loopback. Dropping it closes its socket and its connections.
pub(super) struct SampleServer {
    profile: ServerProfile,
    address: SocketAddr,
    pages: Arc<PageWork>,
    serving: Option<ServerTask>,
}

/// The work of a server on pages. Health checks and speed tests need no worker.
struct PageWork {
    workers: Semaphore,
    is_slow: AtomicBool,
    /// Number of pages since the first start of the server.
    count: AtomicU64,
}

impl PageWork {
    /// Waits for a worker, occupies it for one page, and returns the number of that page.
    async fn make_page(&self) -> u64 {
        let _worker = self.workers.acquire().await;
        let is_slow = self.is_slow.load(Ordering::Relaxed);
        sleep(PAGE_TIME * if is_slow { SLOW_TIMES } else { 1 }).await;
        self.count.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// Task of a running server, which is aborted on drop.
struct ServerTask(JoinHandle<()>);

impl Drop for ServerTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl SampleServer {
    /// Starts a sample server on a free port, which it keeps for later starts.
    pub(super) async fn start_new(profile: ServerProfile) -> io::Result<Self> {
        let mut server = Self {
            profile,
            address: (Ipv4Addr::LOCALHOST, 0).into(),
            pages: Arc::new(PageWork {
                workers: Semaphore::new(WORKERS),
                is_slow: AtomicBool::new(false),
                count: AtomicU64::new(0),
            }),
            serving: None,
        };
        server.start().await?;
        Ok(server)
    }

    pub(super) fn name(&self) -> &'static str {
        self.profile.name
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn is_running(&self) -> bool {
        self.serving.is_some()
    }

    /// Makes the server slow, or fast again. Returns true if it is slow now.
    pub(super) fn toggle_slowness(&self) -> bool {
        !self.pages.is_slow.fetch_not(Ordering::Relaxed)
    }

    /// Binds the socket and starts to serve requests.
    pub(super) async fn start(&mut self) -> io::Result<()> {
        let listener = TcpListener::bind(self.address).await?;
        self.address = listener.local_addr()?;
        self.serving = Some(ServerTask(sys::spawn(serve(
            listener,
            self.profile,
            Arc::clone(&self.pages),
        ))));
        Ok(())
    }

    /// Closes the socket and all connections, and waits until this is done.
    pub(super) async fn stop(&mut self) {
        if let Some(mut serving) = self.serving.take() {
            serving.0.abort();
            // The result is always that the task was aborted.
            let _ = (&mut serving.0).await;
        }
    }
}

async fn serve(listener: TcpListener, profile: ServerProfile, pages: Arc<PageWork>) {
    // Dropping this future also closes all connections.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((stream, _)) = accepted else {
                    // There are not enough file descriptors, so an immediate retry would fail again.
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                // Without this option, a download is only less steady.
                let _ = stream.set_nodelay(true);
                let pages = Arc::clone(&pages);
                let answer = service_fn(move |request| respond(request, profile, Arc::clone(&pages)));
                connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn respond(
    request: Request<Incoming>,
    profile: ServerProfile,
    pages: Arc<PageWork>,
) -> Result<Response<SampleBody>, Infallible> {
    let path = request.uri().path();
    let download_bytes = path.strip_prefix("/download/").and_then(|bytes| bytes.parse().ok());

    let body = if let Some(bytes) = download_bytes {
        SampleBody::download(bytes, profile.mbps)
    } else if path == "/health" {
        SampleBody::text("ok\n".to_owned())
    } else {
        let count = pages.make_page().await;
        SampleBody::text(format!(
            "{} served its request {count} on server {}\n",
            profile.node, profile.name
        ))
    };
    Ok(Response::new(body))
}

/// The body of a response, which repeats one chunk until it has its length.
struct SampleBody {
    chunk: Bytes,
    bytes_left: usize,
    /// The timer that releases each chunk; `None`: the speed is not limited.
    pace: Option<Interval>,
}

impl SampleBody {
    fn text(text: String) -> Self {
        Self {
            bytes_left: text.len(),
            chunk: Bytes::from(text),
            pace: None,
        }
    }

    fn download(bytes: usize, mbps: usize) -> Self {
        Self {
            chunk: Bytes::from(vec![0; mbps * CHUNK_BYTES_PER_MBPS]),
            bytes_left: bytes.min(DOWNLOAD_BYTES_MAX),
            pace: Some(interval(CHUNK_INTERVAL)),
        }
    }
}

impl Body for SampleBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.bytes_left == 0 {
            return Poll::Ready(None);
        }
        if let Some(pace) = &mut self.pace {
            ready!(pace.poll_tick(cx));
        }

        let length = self.bytes_left.min(self.chunk.len());
        self.bytes_left -= length;
        Poll::Ready(Some(Ok(Frame::data(self.chunk.slice(..length)))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes_left as u64)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    use super::*;

    async fn send_request(stream: &mut TcpStream) -> String {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        let mut response = vec![0; 1_024];
        let length = stream.read(&mut response).await.unwrap();
        String::from_utf8_lossy(&response[..length]).into_owned()
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_has_the_speed_of_its_server() {
        let mut clock = interval(Duration::from_secs(1));
        let began = clock.tick().await;
        let download = SampleBody::download(1_000_001, 20).collect().await.unwrap();
        assert_eq!(download.to_bytes().len(), 1_000_001);
        assert_eq!(began.elapsed().as_millis(), 400);
    }

    #[tokio::test]
    async fn a_stopped_server_closes_its_sockets_and_restarts_at_the_same_address() {
        let profile = ServerProfile {
            name: "eu-1",
            node: "web-1",
            mbps: 1,
        };
        let mut server = SampleServer::start_new(profile).await.unwrap();
        let address = server.address();
        let mut connection = TcpStream::connect(address).await.unwrap();
        assert!(
            send_request(&mut connection)
                .await
                .ends_with("web-1 served its request 1 on server eu-1\n")
        );

        server.stop().await;
        assert!(!server.is_running());
        assert!(
            matches!(connection.read(&mut [0; 16]).await, Ok(0) | Err(_)),
            "the server has closed its connections"
        );
        // A process that another test starts has the listening socket for a moment, too.
        let end = async { while TcpStream::connect(address).await.is_ok() {} };
        timeout(Duration::from_secs(10), end)
            .await
            .expect("the server has closed its listening socket");

        server.start().await.unwrap();
        assert_eq!(server.address(), address);
        assert!(
            send_request(&mut TcpStream::connect(address).await.unwrap())
                .await
                .ends_with("web-1 served its request 2 on server eu-1\n")
        );
    }
}
