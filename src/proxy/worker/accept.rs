//! Accepts the connections of clients, and starts a task for each.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use evenkeel_core::model::ConnectionInfo;
use evenkeel_core::rate_limit::{ConcurrencyLimitError, ConcurrencyPermit};
use evenkeel_core::sys::{self, StreamAcceptor, StreamSocket};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use super::Worker;
use crate::first_bytes::{Arrival, ForbiddenBytes, needs_first_bytes};
use crate::listen::{Listeners, OpenListener};
use crate::listener_counters::increment;
use crate::request_limits::{ProcessConnectionPermit, acquire_client_permit};
use crate::settings::{Protocol, TcpSettings};
use crate::stream::{BufferedStream, Stream};
use crate::{forward_proxy, http, tcp};

/// Pause of an accept loop after an error, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The open listeners of one worker.
pub(super) struct WorkerListeners {
    /// The number of the worker.
    index: usize,
    /// The sockets. A listener can have several after a restart.
    open: Vec<(Rc<WorkerListener>, JoinHandle<()>)>,
    /// Accept loops that end after they have accepted the connections that wait in the kernel.
    closed: Vec<JoinHandle<()>>,
}

/// One socket of a listener, from which one worker accepts connections.
struct WorkerListener {
    /// The listener with its current settings, which may change while the socket stays open.
    listener: RefCell<Arc<OpenListener>>,
    closed: Notify,
}

impl WorkerListeners {
    /// Creates the listeners of worker number `index`. None is open yet.
    pub(super) fn new(index: usize) -> Self {
        Self {
            index,
            open: Vec::new(),
            closed: Vec::new(),
        }
    }

    /// Opens and closes listeners so that they match `listeners`. Connections that wait at a remaining listener are
    /// kept.
    pub(super) fn update(&mut self, worker: &Rc<Worker>, listeners: &Listeners) -> io::Result<()> {
        self.update_or_close_accept_loops(listeners);

        for listener in listeners.iter() {
            let is_open = self
                .open
                .iter()
                .any(|(acceptor, _)| acceptor.listener.borrow().shares_sockets_with(listener));
            if is_open {
                continue;
            }

            for socket in listener.get_or_bind_sockets(self.index)? {
                let socket = socket.into_acceptor()?;
                let acceptor = Rc::new(WorkerListener {
                    listener: RefCell::new(Arc::clone(listener)),
                    closed: Notify::new(),
                });
                let task = spawn_local(accept_connections(Rc::clone(worker), Rc::clone(&acceptor), socket));
                self.open.push((acceptor, task));
            }
        }
        Ok(())
    }

    /// Gives each accept loop the current settings of its listener, or closes the loop if the listener is gone.
    fn update_or_close_accept_loops(&mut self, listeners: &Listeners) {
        self.closed.retain(|task| !task.is_finished());
        for (acceptor, task) in std::mem::take(&mut self.open) {
            let current = listeners
                .iter()
                .find(|listener| listener.shares_sockets_with(&acceptor.listener.borrow()));
            if let Some(listener) = current {
                acceptor.listener.replace(Arc::clone(listener));
                self.open.push((acceptor, task));
            } else {
                acceptor.closed.notify_one();
                self.closed.push(task);
            }
        }
    }

    /// Waits until an accept loop ends, which is an error while the peer serves, and returns the reason.
    pub(super) async fn wait_for_failure(&mut self) -> String {
        poll_fn(|cx| {
            for (_, task) in &mut self.open {
                if let Poll::Ready(ended) = Pin::new(task).poll(cx) {
                    return Poll::Ready(match ended {
                        Ok(()) => "an accept loop ended".to_owned(),
                        Err(error) => format!("an accept loop ended: {error}"),
                    });
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Ends all accept loops, after they have accepted the connections that wait in the kernel.
    pub(super) fn close(&mut self) {
        for (acceptor, task) in self.open.drain(..) {
            acceptor.closed.notify_one();
            self.closed.push(task);
        }
    }

    /// Waits until the closed accept loops have ended.
    pub(super) async fn wait_for_closing_accept_loops(&mut self) {
        while let Some(task) = self.closed.last_mut() {
            // An accept loop that panicked has ended too, and only that matters here.
            let _ = task.await;
            self.closed.pop();
        }
    }
}

/// Accepts and serves connections from one socket until its listener is closed.
async fn accept_connections(worker: Rc<Worker>, acceptor: Rc<WorkerListener>, socket: StreamAcceptor) {
    let mut closed = pin!(acceptor.closed.notified());
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            () = &mut closed => break,
        };
        match accepted {
            Ok((stream, client)) => serve_connection(&worker, &acceptor.listener.borrow(), stream, client),
            Err(error) if concerns_one_connection(&error) => {}
            Err(error) => {
                if let Some(times) = worker.accepts_failed.count_and_take_if_due(sys::now()) {
                    tracing::warn!(listener = %acceptor.listener.borrow().settings().name, %error, times,
                        "cannot accept connections, retrying; check LimitNOFILE");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    // The clients that wait in the kernel are already connected.
    socket.accept_backlog(|stream, client| serve_connection(&worker, &acceptor.listener.borrow(), stream, client));
}

/// Returns true if the error concerns the accepted connection and not the listener (accept(2)).
fn concerns_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ConnectionAborted, ConnectionReset, HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut,
    };
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionReset | TimedOut | HostUnreachable | NetworkUnreachable | NetworkDown
    )
}

/// Counts a client connection until this guard is dropped, whatever ends the connection.
struct CountedConnection {
    worker: Rc<Worker>,
    listener: Arc<OpenListener>,
    permits: ConnectionPermits,
}

/// The permits of a connection for the limits of the process and of its client; `None`: no such limit applies.
#[derive(Default)]
struct ConnectionPermits {
    _process: Option<ProcessConnectionPermit>,
    client: Option<ConcurrencyPermit>,
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.listener.counts.connections_open.fetch_sub(1, Relaxed);
        self.worker.connections.set(self.worker.connections.get() - 1);
        self.worker.connection_tasks.remove_current();
        self.worker.connection_ended.notify_one();
    }
}

/// Counts an accepted connection and starts the task that serves it. Closes it instead if a limit is reached.
fn serve_connection(worker: &Rc<Worker>, listener: &Arc<OpenListener>, stream: StreamSocket, client: SocketAddr) {
    increment(&listener.counts.connections_total);
    let open_before = listener.counts.connections_open.fetch_add(1, Relaxed);
    worker.connections.set(worker.connections.get() + 1);
    let mut guard = CountedConnection {
        worker: Rc::clone(worker),
        listener: Arc::clone(listener),
        permits: ConnectionPermits::default(),
    };

    let listener_has_room = open_before < u64::from(listener.settings().connections_max);
    match acquire_permits(worker, listener, client) {
        Ok(permits) if listener_has_room => guard.permits = permits,
        _ => {
            increment(&listener.counts.connections_refused);
            return;
        }
    }

    let has_floating_addresses = worker.shared.has_floating_addresses.load(Relaxed);
    let needs_local = listener.address.ip().is_unspecified() || has_floating_addresses;
    let local = if needs_local { stream.local_addr().ok() } else { None };
    let info = ConnectionInfo::new(client, local.unwrap_or(listener.address));
    let arrival = Arrival {
        client: BufferedStream::new(Stream::Plain(stream)),
        info,
        forbidden: ForbiddenBytes::default(),
    };

    let task = spawn_connection_task(guard, arrival);

    // The task is aborted if its local address moves to another peer.
    if has_floating_addresses && let Some(local) = local {
        worker.connection_tasks.add(local.ip(), task.abort_handle());
    }
}

/// Starts the task that reads the first bytes of a connection, and then serves it with the protocol of its listener.
fn spawn_connection_task(mut guard: CountedConnection, mut arrival: Arrival) -> JoinHandle<()> {
    // Boxed here, because a future is moved several times on its way into a task, and this one has nearly 4 KiB.
    // With one byte beyond that, the allocator would take 5 KiB for each connection.
    spawn_local(Box::pin(async move {
        let CountedConnection {
            worker,
            listener,
            permits,
        } = &mut guard;
        let _registration = worker.register_task().await;

        if needs_first_bytes(worker, listener.settings()) {
            // Boxed, so that the state of the handshake does not enlarge the task for the rest of the connection.
            let reading = Box::pin(arrival.read_first_bytes(worker, listener, &mut permits.client));
            let Some(with_first_bytes) = reading.await else {
                return;
            };
            arrival = with_first_bytes;
        }

        // TLS that the listener has not decrypted is relayed as TCP, even by an HTTP listener.
        let is_passed_through = listener.settings().tls.is_some() && matches!(arrival.client.io, Stream::Plain(_));
        match &listener.settings().protocol {
            Protocol::Http(settings) if is_passed_through => {
                let settings = TcpSettings {
                    idle_timeout: settings.tunnel_idle_timeout,
                    role: None,
                };
                tcp::serve(worker, listener, &settings, arrival).await;
            }
            Protocol::Http(settings) => {
                http::h1::connection::serve(worker, listener, settings, arrival.client, &arrival.info).await;
            }
            Protocol::Tcp(settings) => tcp::serve(worker, listener, settings, arrival).await,
            // Boxed, so that other connections do not need its memory.
            Protocol::Proxy(settings) => Box::pin(forward_proxy::serve(worker, listener, settings, arrival)).await,
        }
    }))
}

/// Counts a connection against the limits of its client and of the process.
fn acquire_permits(
    worker: &Worker,
    listener: &OpenListener,
    client: SocketAddr,
) -> Result<ConnectionPermits, ConcurrencyLimitError> {
    let client_permit = acquire_client_permit(&worker.shared.limiter, listener.settings(), client.ip())?;
    let process_permit = worker.shared.cap.try_acquire()?;
    Ok(ConnectionPermits {
        _process: process_permit,
        client: client_permit,
    })
}
