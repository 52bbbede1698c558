//! Delays datagrams between peers on one machine, as if the peers were far from each other. The kernel can do this too,
//! with `netem`, but many machines lack that module.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use evenkeel::sys;

use crate::wait::pause_until;

/// Greatest number of datagrams on the way.
const QUEUE_MAX: usize = 10_000;
/// Greatest length of a datagram.
const DATAGRAM_BYTES_MAX: usize = 64 * 1024;
/// Time between two checks whether the path has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A path to a UDP server on which each datagram takes the same time, in both directions. It ends when dropped.
#[derive(Debug)]
pub struct DelayedPath {
    address: SocketAddr,
    has_ended: Arc<AtomicBool>,
}

/// A datagram on its way.
struct DelayedDatagram {
    due: Instant,
    from: Arc<UdpSocket>,
    to: SocketAddr,
    bytes: Vec<u8>,
}

/// The datagrams of a path, in the order in which they are due.
#[derive(Clone)]
struct DelayQueue {
    sender: SyncSender<DelayedDatagram>,
    delay: Duration,
    has_ended: Arc<AtomicBool>,
}

impl DelayedPath {
    /// Creates a path to the server at `target`.
    pub fn new(target: SocketAddr, delay: Duration) -> Self {
        let (sender, datagrams) = sync_channel(QUEUE_MAX);
        let queue = DelayQueue {
            sender,
            delay,
            has_ended: Arc::default(),
        };
        let front = open_socket();
        let address = front.local_addr().expect("a bound socket has an address");
        let path = Self {
            address,
            has_ended: Arc::clone(&queue.has_ended),
        };
        thread::spawn(move || send_when_due(&datagrams));
        thread::spawn(move || forward_clients(&front, target, &queue));
        path
    }

    /// Returns the address that clients use in place of the server's.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for DelayedPath {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }
}

impl DelayQueue {
    /// Delays everything that `socket` receives, until the path ends. `route` returns the socket that sends the
    /// datagrams of a sender on, and their destination.
    fn forward(&self, socket: &UdpSocket, mut route: impl FnMut(SocketAddr) -> (Arc<UdpSocket>, SocketAddr)) {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        while !self.has_ended.load(Ordering::Relaxed) {
            // Nothing was received in time.
            let Ok((length, sender)) = socket.recv_from(&mut buffer) else {
                continue;
            };
            let due = sys::now() + self.delay;
            let (from, to) = route(sender);
            let datagram = DelayedDatagram {
                due,
                from,
                to,
                bytes: buffer[..length].to_vec(),
            };
            if self.sender.send(datagram).is_err() {
                return;
            }
        }
    }
}

/// Forwards the datagrams of all clients to the server. Each client has a socket of its own there, on which it gets the
/// responses.
fn forward_clients(front: &Arc<UdpSocket>, target: SocketAddr, queue: &DelayQueue) {
    let mut clients: HashMap<SocketAddr, Arc<UdpSocket>> = HashMap::new();
    queue.forward(front, |client| {
        let back = clients.entry(client).or_insert_with(|| {
            let back = open_socket();
            let (socket, front, queue) = (Arc::clone(&back), Arc::clone(front), queue.clone());
            thread::spawn(move || queue.forward(&socket, |_| (Arc::clone(&front), client)));
            back
        });
        (Arc::clone(back), target)
    });
}

fn send_when_due(datagrams: &Receiver<DelayedDatagram>) {
    for DelayedDatagram { due, from, to, bytes } in datagrams {
        pause_until(due);
        // The receiver may have ended.
        let _ = from.send_to(&bytes, to);
    }
}

fn open_socket() -> Arc<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    socket
        .set_read_timeout(Some(POLL_INTERVAL))
        .expect("can set a socket timeout");
    Arc::new(socket)
}
