//! A node that numbers its requests, and can hold its responses back.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use cluster_tests::head::{self, Head};
use cluster_tests::ports;
use cluster_tests::wait::wait_until;

use super::header_lines;

type Handler = dyn Fn(&mut Call<'_>) -> io::Result<()> + Send + Sync;

pub(super) struct Origin {
    address: SocketAddr,
    shared: Arc<SharedState>,
}

struct SharedState {
    state: Mutex<State>,
    released: Condvar,
    handler: Box<Handler>,
}

#[derive(Default)]
struct State {
    requests: Vec<Head>,
    /// The number of the first request whose response is held back.
    held_from: Option<usize>,
    connections: Vec<Arc<TcpStream>>,
    is_stopped: bool,
}

impl SharedState {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread has panicked")
    }

    fn serve(&self, stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut reader = BufReader::new(stream);
        loop {
            let mut bytes = Vec::new();
            while head::length(&bytes).is_none() {
                if reader.read_until(b'\n', &mut bytes)? == 0 {
                    return Ok(());
                }
            }
            let head = Head::parse(&bytes).expect("a valid request");

            // The peer checks a node that holds responses back.
            if head.method() == "OPTIONS" {
                return reader
                    .get_mut()
                    .write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n");
            }

            let mut state = self.lock();
            state.requests.push(head.clone());
            let number = state.requests.len();
            drop(state);

            (self.handler)(&mut Call {
                head,
                number,
                stream,
                shared: self,
            })?;
        }
    }
}

/// One request, which has no body.
pub(super) struct Call<'c> {
    pub(super) head: Head,
    /// The first request has number 1.
    pub(super) number: usize,
    stream: &'c TcpStream,
    shared: &'c SharedState,
}

impl Call<'_> {
    /// Waits for as long as the response is held back.
    pub(super) fn wait(&self) {
        let is_held = |state: &mut State| state.held_from.is_some_and(|first| self.number >= first);
        drop(self.shared.released.wait_while(self.shared.lock(), is_held));
    }

    pub(super) fn send(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.stream.write_all(bytes.as_ref())
    }

    /// Sends a head whose headers are separated by `|`.
    pub(super) fn send_head(&mut self, status: u16, headers: &str) -> io::Result<()> {
        self.send(format!("HTTP/1.1 {status} Status\r\n{}\r\n", header_lines(headers)))
    }

    /// Waits, and then sends a whole response.
    pub(super) fn respond(&mut self, status: u16, headers: &str, body: impl AsRef<[u8]>) -> io::Result<()> {
        self.wait();
        self.send_head(status, &format!("{headers} | Content-Length: {}", body.as_ref().len()))?;
        if self.head.method() == "HEAD" {
            return Ok(());
        }
        self.send(body)
    }

    /// Waits, and then sends a whole response without its length.
    pub(super) fn respond_in_chunks(&mut self, headers: &str, body: &[u8]) -> io::Result<()> {
        self.wait();
        self.send_head(200, &format!("{headers} | Transfer-Encoding: chunked"))?;
        for chunk in body.chunks(30_000) {
            self.send([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat())?;
        }
        self.send("0\r\n\r\n")
    }

    pub(super) fn close(&mut self) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Both)
    }
}

impl Origin {
    pub(super) fn start(handler: impl Fn(&mut Call<'_>) -> io::Result<()> + Send + Sync + 'static) -> Self {
        let address = ports::free();
        let listener = TcpListener::bind(address).expect("the port is free");
        let shared = Arc::new(SharedState {
            state: Mutex::default(),
            released: Condvar::new(),
            handler: Box::new(handler),
        });

        let accepting = Arc::clone(&shared);
        thread::spawn(move || {
            for stream in listener.incoming().flatten().map(Arc::new) {
                let mut state = accepting.lock();
                if state.is_stopped {
                    return;
                }
                state.connections.push(Arc::clone(&stream));

                let serving = Arc::clone(&accepting);
                thread::spawn(move || {
                    // The peer may close a connection at any time.
                    let _ = serving.serve(&stream);
                    serving.lock().connections.retain(|other| !Arc::ptr_eq(other, &stream));
                });
            }
        });
        Self { address, shared }
    }

    /// Starts a node whose responses have these headers, and the number of their request as their body.
    pub(super) fn numbering(headers: &'static str) -> Self {
        Self::start(move |call| call.respond(200, headers, call.number.to_string()))
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn count(&self) -> usize {
        self.shared.lock().requests.len()
    }

    pub(super) fn last_request(&self) -> Head {
        self.shared.lock().requests.last().expect("a request").clone()
    }

    #[track_caller]
    pub(super) fn wait_for_requests(&self, count: usize) {
        wait_until(&format!("{count} requests at the node"), || self.count() >= count);
    }

    /// Holds back the responses from this request on, and releases the earlier ones.
    pub(super) fn hold_from(&self, number: usize) {
        self.shared.lock().held_from = Some(number);
        self.shared.released.notify_all();
    }

    pub(super) fn release(&self) {
        self.hold_from(usize::MAX);
    }
}

impl Drop for Origin {
    /// Closes the port and all connections.
    fn drop(&mut self) {
        self.release();
        let mut state = self.shared.lock();
        state.is_stopped = true;
        for connection in state.connections.drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
        drop(state);

        // This wakes the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}
