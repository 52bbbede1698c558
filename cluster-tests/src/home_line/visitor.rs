//! The requests, sessions and downloads of a visitor of the site at home.

use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::HOST;
use crate::head::Framing;
use crate::pattern::Pattern;
use crate::raw::{RawClient, ResponseError};
use crate::wait::WAIT_TIMEOUT;

/// More than any test reads.
const DOWNLOAD_BYTES: u64 = 4_000_000_000;
/// Longer than any stall, so that only a peer can end a download.
const DOWNLOAD_SILENCE_MAX: Duration = Duration::from_secs(180);

/// Returns a request for the site without a body. `start` has its method and its path.
pub fn request_head(start: &str) -> String {
    format!("{start} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 0\r\n\r\n")
}

/// Sends such a request on a new connection, and returns the status of the response.
pub fn status_of(address: SocketAddr, start: &str) -> Result<u16, ResponseError> {
    let mut client = RawClient::try_connect(address).map_err(|_| ResponseError::Closed)?;
    client.set_timeout(WAIT_TIMEOUT);
    Ok(client.request(request_head(start))?.status)
}

/// Opens a WebSocket on which the app sends all bytes back.
#[track_caller]
pub fn open_echo(address: SocketAddr) -> RawClient {
    let request = format!(
        "GET /upgrade HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    let mut client = RawClient::connect(address);
    client.send(request).expect("the connection is open");
    assert_eq!(client.head().expect("a response").status(), Ok(101));
    client
}

/// A download that goes on until it is dropped, or gets a wrong byte.
#[derive(Debug)]
pub struct EndlessDownload {
    socket: TcpStream,
    received: Arc<AtomicU64>,
    reader: JoinHandle<Result<Vec<String>, ResponseError>>,
}

impl EndlessDownload {
    /// Starts a download, and waits for the head of the response.
    #[track_caller]
    pub fn start(address: SocketAddr) -> Self {
        let mut client = RawClient::connect(address);
        client
            .send(request_head(&format!("GET /bytes/{DOWNLOAD_BYTES}")))
            .expect("the connection is open");
        assert_eq!(client.head().expect("a response").status(), Ok(200));
        client.set_timeout(DOWNLOAD_SILENCE_MAX);

        let socket = client.stream().try_clone().expect("can duplicate a socket");
        let received = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&received);
        let reader = thread::spawn(move || {
            client.body(Framing::Counted(DOWNLOAD_BYTES), &mut |part| {
                let offset = counter.fetch_add(part.len() as u64, Ordering::Relaxed);
                assert_eq!(Pattern::shared().difference(offset, part), None);
            })
        });
        Self {
            socket,
            received,
            reader,
        }
    }

    /// Returns the bytes of the body so far.
    pub fn bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Returns true if the download has failed.
    pub fn has_ended(&self) -> bool {
        self.reader.is_finished()
    }
}

impl Drop for EndlessDownload {
    fn drop(&mut self) {
        // An error means that the connection is already closed.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}
