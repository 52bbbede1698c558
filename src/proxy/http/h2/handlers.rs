//! The tasks that handle the requests of an HTTP/2 connection. Each handles one stream after the other, as the task of
//! an HTTP/1.1 connection does with its requests, so that a stream needs no new task, timer or buffer.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use evenkeel_core::model::ConnectionInfo;
use evenkeel_core::sys;
use tokio::task::JoinSet;

use super::block::HeaderBlock;
use super::head;
use super::stream::H2Stream;
use crate::http::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use crate::http::handle_request::handle_request;
use crate::http::origin::RequestOrigin;
use crate::http::reply::{Reply, send_reply};
use crate::http::tunnel::relay_tunnel;
use crate::http::{access_log_record, grpc};
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::settings::Protocol;
use crate::stream::{BufferedStream, Stream};
use crate::worker::Worker;

/// The handlers of one HTTP/2 connection. Dropping this aborts their requests.
pub(super) struct Handlers {
    tasks: JoinSet<()>,
    shared: Rc<SharedState>,
}

/// The state that a connection shares with its handlers.
struct SharedState {
    worker: Rc<Worker>,
    listener: Arc<OpenListener>,
    origin: RequestOrigin,
    info: ConnectionInfo,
    /// The handlers that wait for a stream.
    idle: RefCell<Vec<Rc<Mailbox>>>,
    /// Number of handlers that have a request.
    busy: Cell<usize>,
    /// The task of the connection, which is woken when no handler is busy any more.
    connection: RefCell<Waker>,
}

/// The place where an idle handler gets its next stream.
#[derive(Default)]
struct Mailbox {
    stream: Cell<Option<(H2Stream, BusyGuard)>>,
    waker: Cell<Option<Waker>>,
}

impl Mailbox {
    fn poll_next(&self, cx: &Context<'_>) -> Poll<(H2Stream, BusyGuard)> {
        if let Some(next) = self.stream.take() {
            return Poll::Ready(next);
        }
        self.waker.set(Some(cx.waker().clone()));
        Poll::Pending
    }
}

/// Counts a handler as busy until this is dropped.
struct BusyGuard(Rc<SharedState>);

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.busy.set(self.0.busy.get() - 1);
        if self.0.busy.get() == 0 {
            self.0.connection.borrow().wake_by_ref();
        }
    }
}

impl Handlers {
    /// Creates the handlers of a connection. There are none until it has a stream.
    pub(super) fn new(
        worker: &Rc<Worker>,
        listener: &Arc<OpenListener>,
        origin: RequestOrigin,
        info: ConnectionInfo,
    ) -> Self {
        let shared = SharedState {
            worker: Rc::clone(worker),
            listener: Arc::clone(listener),
            origin,
            info,
            idle: RefCell::default(),
            busy: Cell::new(0),
            connection: RefCell::new(Waker::noop().clone()),
        };

        Self {
            tasks: JoinSet::new(),
            shared: Rc::new(shared),
        }
    }

    /// Gives a new stream to an idle handler, or to a new one.
    pub(super) fn start_request(&mut self, stream: H2Stream) {
        self.shared.busy.set(self.shared.busy.get() + 1);
        let busy = BusyGuard(Rc::clone(&self.shared));
        if let Some(mailbox) = self.shared.idle.borrow_mut().pop() {
            mailbox.stream.set(Some((stream, busy)));
            if let Some(waker) = mailbox.waker.take() {
                waker.wake();
            }
            return;
        }

        while let Some(ended) = self.tasks.try_join_next() {
            if let Err(error) = ended
                && error.is_panic()
            {
                tracing::error!(%error, "The handling of a request panicked.");
            }
        }
        // Boxed here, because a future is moved several times on its way into a task, and this one has several KiB.
        self.tasks.spawn_local(Box::pin(handle_streams(stream, busy)));
    }

    /// Returns ready if no request is in progress.
    pub(super) fn poll_idle(&self, cx: &Context<'_>) -> Poll<()> {
        self.shared.connection.borrow_mut().clone_from(cx.waker());
        if self.shared.busy.get() == 0 {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Returns true if there is no handler, not even an idle one.
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Ends all handlers, and aborts their requests.
    pub(super) fn clear(&mut self) {
        self.shared.idle.take();
        self.tasks = JoinSet::new();
    }
}

/// Handles the request of this stream, and then those that the connection gives to this handler.
async fn handle_streams(stream: H2Stream, mut busy: BusyGuard) {
    let shared = Rc::clone(&busy.0);
    let mailbox = Rc::new(Mailbox::default());
    let SharedState {
        worker,
        listener,
        origin,
        info,
        idle,
        ..
    } = &*shared;
    let Protocol::Http(settings) = &listener.settings().protocol else {
        return;
    };

    let _registration = worker.register_task().await;
    let context = ConnectionContext::new(worker, listener, settings, *origin, info);
    let mut connection = ClientConnection::new(context, BufferedStream::new(Stream::Http2(stream)));
    loop {
        if let ConnectionAction::Tunnel(node, picked) = handle_stream(&mut connection).await {
            return Box::pin(relay_tunnel(connection, *node, picked)).await;
        }

        // Ending the stream resets it, and some common clients lose an early response if that happens while they are
        // still sending. So the rest of the request is discarded, as on an HTTP/1.1 connection that closes.
        if matches!(&connection.client.io, Stream::Http2(stream) if stream.is_answered_early()) {
            connection.close().await;
        }

        finish_stream(&mut connection, worker);
        drop(busy);

        idle.borrow_mut().push(Rc::clone(&mailbox));
        let (next_stream, next_busy) = poll_fn(|cx| mailbox.poll_next(cx)).await;
        busy = next_busy;
        connection.client.io = Stream::Http2(next_stream);
    }
}

/// Ends the current stream, and clears the input and the exchange for the next request.
fn finish_stream(connection: &mut ClientConnection<'_>, worker: &Worker) {
    let ClientConnection {
        client: BufferedStream { io, input },
        exchange,
        ..
    } = connection;
    if let Stream::Http2(stream) = io {
        stream.finish();
    }
    input.consume(input.len());
    input.release_if_empty(&worker.buffers);
    exchange.clear_and_shrink();
}

/// Handles the request of the stream that `connection` has.
async fn handle_stream(connection: &mut ClientConnection<'_>) -> ConnectionAction {
    let ClientConnection {
        context,
        client,
        exchange,
        ..
    } = &mut *connection;
    let Stream::Http2(stream) = &mut client.io else {
        return ConnectionAction::Abort;
    };

    let parse = |block: &mut HeaderBlock| {
        head::parse_request(block, &mut context.worker.rng.borrow_mut(), &mut exchange.request)
    };
    // A stream is accepted only once its head has arrived, so this poll never waits and needs no waker.
    let Poll::Ready(Ok(parsed)) = stream.poll_head(&Context::from_waker(Waker::noop()), parse) else {
        return ConnectionAction::Abort;
    };

    if let Err(refusal) = parsed {
        increment(&context.listener.counts.requests_refused);
        exchange.began = sys::now();
        exchange.timeline.is_unreadable = true;
        grpc::begin_call(connection);
        let next = Box::pin(send_reply(connection, Reply::Last(refusal.into()))).await;
        grpc::end_call(&connection.context.listener.counts, &mut connection.exchange);
        access_log_record::record_unreadable_request(&connection.context, &mut connection.exchange);
        return next;
    }

    increment(&context.listener.counts.requests_total);
    handle_request(connection).await
}
