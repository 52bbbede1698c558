//! One client connection, or one stream of it in HTTP/2. Closes it so that the client still receives the last response.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::model::ConnectionInfo;
use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;
use tokio::io::AsyncWrite;

use super::exchange::Exchange;
use super::origin::RequestOrigin;
use crate::buffer::BufferSize;
use crate::deadline_timer::DeadlineTimer;
use crate::listen::OpenListener;
use crate::settings::HttpSettings;
use crate::stream::{AbortOnClose, BufferedStream, Stream};
use crate::worker::Worker;

/// Maximum time without data from a client that has received its last response. Then the connection is closed, even if
/// the client has not closed its side.
const LINGER_SILENCE_MAX: Duration = Duration::from_secs(5);
/// Maximum time for reading and discarding data from a client that has received its last response. Without that, a
/// reset could overtake the response.
const LINGER_MAX: Duration = Duration::from_secs(30);

/// The properties that all requests on a client connection share. No request changes them.
pub(crate) struct ConnectionContext<'a> {
    pub(crate) worker: &'a Rc<Worker>,
    pub(crate) listener: &'a Arc<OpenListener>,
    pub(crate) settings: &'a HttpSettings,
    pub(crate) origin: RequestOrigin,
    pub(super) info: &'a ConnectionInfo,
    pub(super) own_connections: OwnNodeConnections<'a>,
    /// The IP address of the sender as text, which nodes get with each request.
    pub(crate) sender: Box<str>,
}

impl<'a> ConnectionContext<'a> {
    pub(crate) fn new(
        worker: &'a Rc<Worker>,
        listener: &'a Arc<OpenListener>,
        settings: &'a HttpSettings,
        origin: RequestOrigin,
        info: &'a ConnectionInfo,
    ) -> Self {
        let own_connections = OwnNodeConnections::new(worker, info);
        Self {
            worker,
            listener,
            settings,
            origin,
            info,
            own_connections,
            sender: origin.client.ip().to_string().into(),
        }
    }

    /// Returns true if this peer can keep the connection open for another request.
    pub(crate) fn keeps_connection(&self) -> bool {
        self.worker.keeps_connections() && !self.listener.is_retired()
    }
}

/// One client connection, and the current request on it. Functions that need only parts of it take these parts.
pub(crate) struct ClientConnection<'a> {
    pub(crate) context: ConnectionContext<'a>,
    pub(crate) client: BufferedStream<Stream>,
    pub(crate) timer: DeadlineTimer,
    pub(crate) exchange: Exchange,
}

/// The next action on a client connection after a request.
pub(crate) enum ConnectionAction {
    /// Read the next request.
    Request,
    /// Close the connection after the client has received everything.
    Close,
    /// Reset the connection, so that the client does not take an incomplete response for a complete one.
    Abort,
    /// Relay bytes, because the protocol was changed.
    Tunnel(Box<BufferedStream<Stream>>, PickedNode),
}

impl<'a> ClientConnection<'a> {
    /// Creates the state of a client connection, before the first request is read.
    pub(super) fn new(context: ConnectionContext<'a>, client: BufferedStream<Stream>) -> Self {
        let now = sys::now();
        let timer = DeadlineTimer::new(now + context.settings.head_timeout);
        let is_recorded = context.listener.log.is_some() || context.worker.shared.traces.is_some();
        Self {
            context,
            client,
            timer,
            exchange: Exchange::new(now, is_recorded),
        }
    }

    /// Makes this the last request of a client that sends no more, unless it has already sent another one.
    pub(super) fn end_after_pipelined_requests(&mut self) {
        self.exchange.request.persistent &= !self.client.input.is_empty();
    }

    /// Closes the connection so that the client receives everything that was written. This side is closed first, and
    /// further data from the client is read and discarded. Otherwise the kernel would respond to it with a reset that
    /// overtakes the response (RFC 9112 section 9.6). Only the time is limited and not the number of bytes, because an
    /// upload with an early response can have any size.
    pub(crate) async fn close(&mut self) {
        let Self {
            context: ConnectionContext { settings, .. },
            client,
            timer,
            ..
        } = self;

        // Over TLS there may be more to write, and the client may not read it.
        timer.set_deadline(sys::now() + settings.stream_idle_timeout);
        let shutdown = poll_fn(|cx| match Pin::new(&mut client.io).poll_shutdown(cx) {
            Poll::Pending if timer.poll(cx).is_ready() => Poll::Ready(false),
            result => result.map(|result| result.is_ok()),
        });
        let is_shut_down = shutdown.await;
        if !is_shut_down {
            client.io.abort_on_close();
            return;
        }

        let began = sys::now();
        timer.set_deadline(began + LINGER_SILENCE_MAX);
        poll_fn(|cx| self.poll_discard_input(cx, began + LINGER_MAX)).await;
    }

    /// Reads and discards input. Ready once the client closes its side, is silent for [`LINGER_SILENCE_MAX`], or the
    /// time `until` has come.
    fn poll_discard_input(&mut self, cx: &mut Context<'_>, until: Instant) -> Poll<()> {
        let buffers = &self.context.worker.buffers;
        loop {
            let input = &mut self.client.input;
            let was_full = input.is_full();
            input.consume(input.len());
            if was_full {
                input.resize_if_empty(BufferSize::Large, buffers);
            }

            match self.client.poll_fill(cx, buffers) {
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(()),
                Poll::Ready(Ok(_)) => self.timer.set_deadline((sys::now() + LINGER_SILENCE_MAX).min(until)),
                Poll::Pending => return self.timer.poll(cx),
            }
            if self.timer.poll(cx).is_ready() {
                return Poll::Ready(());
            }
        }
    }
}

/// Maximum number of nodes and clients for which one client connection keeps idle connections. That of a trusted proxy
/// has many clients.
const HEADERS_MAX: usize = 16;

/// The PROXY headers that a client connection has used lately. Dropping this closes the idle connections with them,
/// which would otherwise occupy their nodes.
pub(crate) struct OwnNodeConnections<'a> {
    worker: &'a Worker,
    info: &'a ConnectionInfo,
    headers: RefCell<VecDeque<UsedHeader>>,
}

struct UsedHeader {
    node: Arc<NodeActivity>,
    header: Box<[u8]>,
}

impl<'a> OwnNodeConnections<'a> {
    fn new(worker: &'a Worker, info: &'a ConnectionInfo) -> Self {
        Self {
            worker,
            info,
            headers: RefCell::default(),
        }
    }

    /// Returns the PROXY header for a request of this client, if the picked node expects one.
    pub(super) fn proxy_header(&self, picked: &PickedNode, client: IpAddr) -> Option<Box<[u8]>> {
        let version = picked.pool().settings().proxy_protocol?;

        // A client other than the sender comes from `X-Forwarded-For`, which has no port.
        let port = if client == self.info.client.ip() {
            self.info.client.port()
        } else {
            0
        };
        let info = ConnectionInfo {
            client: SocketAddr::new(client, port),
            ..self.info.clone()
        };
        let header: Box<[u8]> = version.header(Some(&info)).into();

        self.remember_header(&picked.node().live, &header);
        Some(header)
    }

    /// Records that a connection to `node` begins with `header`, to close it when the client leaves. If the
    /// list is full, closes the idle connections with the oldest header.
    fn remember_header(&self, node: &Arc<NodeActivity>, header: &[u8]) {
        let mut headers = self.headers.borrow_mut();
        let is_known = headers
            .iter()
            .any(|used| Arc::ptr_eq(&used.node, node) && *used.header == *header);
        if !is_known {
            if headers.len() == HEADERS_MAX
                && let Some(oldest) = headers.pop_front()
            {
                self.close(&oldest);
            }
            headers.push_back(UsedHeader {
                node: Arc::clone(node),
                header: Box::from(header),
            });
        }
    }

    fn close(&self, UsedHeader { node, header }: &UsedHeader) {
        // It is borrowed only if this is the end of a task that panicked.
        if let Ok(mut idle) = self.worker.idle.try_borrow_mut() {
            idle.close_with_header(node, header);
        }
    }
}

impl Drop for OwnNodeConnections<'_> {
    fn drop(&mut self) {
        for used in self.headers.borrow().iter() {
            self.close(used);
        }
    }
}
