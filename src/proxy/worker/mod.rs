//! A worker of the data plane: a thread with its own runtime, sockets and connections to nodes. Only its own tasks
//! share its state, so there are no locks.
//!
//! Some connections have to close early: the drain deadline of their node has passed, the role of their PostgreSQL
//! server has changed, or connections are rebalanced. The worker then wakes the tasks of all client connections once,
//! and each checks whether this concerns its own node. At all other times, the check reads only the state of the worker
//! and costs almost nothing.

mod accept;
pub(crate) mod context;
mod main_loop;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant, SystemTime};

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::model::{ListenerRole, PoolName, TrafficFailure};
use evenkeel_core::sys::{self, NameResolver, Rng};
use evenkeel_core::view::{ConnectionClosure, NodeView, PickedNode, PoolView, View, ViewCache};
use tokio::sync::{Notify, Semaphore};
use tokio::task::AbortHandle;

use self::context::{TrafficPhase, WorkerContext};
use super::buffer::BufferPool;
use super::http::compress::CodecLimiter;
use super::http::static_files::FileCache;
use super::listen::OpenListener;
use super::log_limit::LogThrottle;
use super::relay::RelayEnd;
use super::settings::IDLE_CONNECTIONS_DEFAULT;
use super::tls_stream::ScratchBuffer;
use super::upstream_pool::{ConnectionPool, IdleLimits, NodeConnection};
use crate::http::buffer_disk::BufferDisk;
use crate::pick_source::PickSource;

pub(crate) use main_loop::run;

/// Maximum number of requests to cancel PostgreSQL queries that one worker sends at the same time. The others follow.
const CANCELS_MAX: usize = 256;

/// The state that the tasks of one worker share.
pub(crate) struct Worker {
    pub(crate) shared: WorkerContext,
    pub(crate) buffers: BufferPool,
    pub(crate) scratch: ScratchBuffer,
    pub(crate) idle: RefCell<ConnectionPool>,
    pub(crate) codecs: CodecLimiter,
    pub(crate) files: Rc<FileCache>,
    pub(crate) buffer_disk: Rc<BufferDisk>,
    pub(crate) rng: RefCell<Rng>,
    /// Resolves the destinations that the clients of proxy listeners reach directly.
    pub(crate) names: NameResolver,
    /// Limits the log messages about connections to nodes that this peer itself could not open.
    pub(crate) connects_failed: LogThrottle,
    accepts_failed: LogThrottle,
    /// Limits the log messages about connections that are closed because of their PROXY header.
    pub(crate) proxy_headers_rejected: LogThrottle,
    /// Limits the log messages about exits that do not work as proxies.
    pub(crate) exits_failed: LogThrottle,
    /// Limits the log messages about routes to folders that this peer does not have.
    pub(crate) folders_missing: LogThrottle,
    /// Limits the log messages about static files that cannot be read.
    pub(crate) files_unreadable: LogThrottle,
    /// Limits the log messages about requests to which this peer responds with an error, by its reason.
    pub(crate) requests_failed: RefCell<BTreeMap<&'static str, LogThrottle>>,
    phase: Cell<TrafficPhase>,
    view: RefCell<ViewCache>,
    /// Nodes whose drain deadline has passed. Nearly always empty.
    over: RefCell<Vec<Arc<NodeActivity>>>,
    /// True if the drain deadline of a node has passed. Every connection checks this flag.
    is_any_over: Cell<bool>,
    /// True if nodes have connections to close for a rebalance. Only then are their counters checked.
    is_rebalancing: Cell<bool>,
    /// Connections to close because the PostgreSQL role of their node has changed.
    role_closures: RefCell<Vec<ConnectionClosure>>,
    /// The wakers of the tasks that serve client connections, by the number of the task.
    wakers: RefCell<BTreeMap<u64, Waker>>,
    next_task: Cell<u64>,
    connections: Cell<usize>,
    connection_tasks: ConnectionTasks,
    /// Number of copies of requests that are in flight to other pools.
    pub(super) mirrors: Cell<usize>,
    /// Limits the number of requests to cancel PostgreSQL queries that are in flight.
    pub(super) cancels: Arc<Semaphore>,
    connection_ended: Notify,
    date: RefCell<DateCache>,
}

/// The current value of the `Date` field, formatted once a second.
struct DateCache {
    text: String,
    valid_until: Instant,
}

impl Worker {
    fn new(shared: WorkerContext) -> Self {
        let now = sys::now();
        let phase = *shared.phase.borrow();
        Self {
            view: RefCell::new(shared.view.cache()),
            buffers: BufferPool::default(),
            scratch: ScratchBuffer::default(),
            idle: RefCell::default(),
            codecs: CodecLimiter::default(),
            files: FileCache::new(shared.settings.workers),
            buffer_disk: BufferDisk::new(&shared.buffer_space),
            rng: RefCell::new(Rng::new()),
            names: NameResolver::from_system_files(),
            connects_failed: LogThrottle::default(),
            accepts_failed: LogThrottle::default(),
            proxy_headers_rejected: LogThrottle::default(),
            exits_failed: LogThrottle::default(),
            folders_missing: LogThrottle::default(),
            files_unreadable: LogThrottle::default(),
            requests_failed: RefCell::default(),
            phase: Cell::new(phase),
            over: RefCell::default(),
            is_any_over: Cell::new(false),
            is_rebalancing: Cell::new(false),
            role_closures: RefCell::default(),
            wakers: RefCell::default(),
            next_task: Cell::new(0),
            connections: Cell::new(0),
            connection_tasks: ConnectionTasks::default(),
            mirrors: Cell::new(0),
            cancels: Arc::new(Semaphore::new(CANCELS_MAX)),
            connection_ended: Notify::new(),
            date: RefCell::new(DateCache {
                text: String::new(),
                valid_until: now,
            }),
            shared,
        }
    }

    /// Calls the function `ask` with the current view of the nodes.
    pub(crate) fn with_view<T>(&self, ask: impl FnOnce(&View) -> T) -> T {
        ask(self.view.borrow_mut().load())
    }

    /// Returns true if all requests and connections of this client are rejected.
    pub(crate) fn is_banned(&self, client: IpAddr) -> bool {
        self.with_view(|view| view.client_lists().banned.contains(client))
    }

    /// Returns true if a decision by an earlier view has to be made again: this pool no longer exists, and the current
    /// pool of the listener does.
    pub(crate) fn was_pool_replaced(&self, listener: &OpenListener, pool: &PoolName) -> bool {
        let is_valid = |view: &View, of_listener: &PoolName| of_listener.is_none() || view.pool(of_listener).is_some();
        self.with_view(|view| view.pool(pool).is_none() && is_valid(view, listener.current_pool_name(view)))
    }

    /// Returns true if connections are kept open for another request.
    pub(crate) fn keeps_connections(&self) -> bool {
        self.phase.get().keeps_connections()
    }

    /// Returns true if this process is certain to learn of purges. One that ends or is replaced may have stopped to.
    pub(crate) fn hears_purges(&self) -> bool {
        matches!(self.phase.get(), TrafficPhase::Serving | TrafficPhase::Vacating)
    }

    /// Returns a reference for a task that serves clients of other workers, so that a shutdown waits for it.
    pub(crate) fn keep_running(self: &Rc<Self>) -> RunningWorker {
        self.connections.set(self.connections.get() + 1);
        RunningWorker(Rc::clone(self))
    }

    /// Returns true if clients should use another peer.
    pub(crate) fn is_going_out_of_service(&self) -> bool {
        self.phase.get().is_going_out_of_service()
    }

    /// Returns true if an HTTP/2 connection has to end after its current requests. If another process serves the next
    /// connection, one that had no request yet gets a response first.
    pub(crate) fn must_close_http2(&self, had_request: bool) -> bool {
        match self.phase.get() {
            TrafficPhase::Vacating | TrafficPhase::HandedOver | TrafficPhase::Finishing(_) => had_request,
            _ => self.is_draining(),
        }
    }

    /// Returns true if the peer drains, so that idle connections have to close.
    pub(crate) fn is_draining(&self) -> bool {
        use TrafficPhase::{Draining, Ending, Finishing, Vacating};
        matches!(self.phase.get(), Vacating | Finishing(_) | Draining | Ending)
    }

    /// Returns true if the drain deadline of a node has passed. Its connections are then closed, and their tasks are
    /// woken.
    pub(crate) fn is_drain_expired(&self, live: &Arc<NodeActivity>) -> bool {
        self.is_any_over.get() && self.over.borrow().iter().any(|over| Arc::ptr_eq(over, live))
    }

    /// Returns the reason to close a connection to a node now, if there is one. The caller must then close it,
    /// because this call may count it as closed for a rebalance. `role` is the role of the connection's listener.
    /// The worker wakes the tasks of connections when a new reason arises.
    pub(crate) fn take_closing_reason(&self, live: &Arc<NodeActivity>, role: Option<ListenerRole>) -> Option<RelayEnd> {
        if self.is_drain_expired(live) {
            return Some(RelayEnd::Drained);
        }
        if self.is_rebalancing.get() && live.claim_connection_to_close() {
            return Some(RelayEnd::Moved);
        }

        let role = role?;
        let has_lost_role = self
            .role_closures
            .borrow()
            .iter()
            .any(|closure| closure.of == role && Arc::ptr_eq(&closure.live, live));
        // `role_closures` may be outdated: the node may have regained its role, so the current view decides.
        let must_close = has_lost_role && self.with_view(|view| view.must_close_connections(live, role, sys::now()));
        must_close.then_some(match role {
            ListenerRole::Writer => RelayEnd::Demoted,
            ListenerRole::Reader => RelayEnd::Behind,
        })
    }

    /// Registers the current task. It is woken when a connection to a node has to close, when the settings of listeners
    /// change, and when the peer drains.
    pub(crate) async fn register_task(&self) -> TaskRegistration<'_> {
        let id = self.next_task.get();
        self.next_task.set(id + 1);

        // The waker of a task does not change.
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        self.wakers.borrow_mut().insert(id, waker);
        TaskRegistration { worker: self, id }
    }

    fn wake_tasks(&self) {
        for waker in self.wakers.borrow().values() {
            waker.wake_by_ref();
        }
    }

    /// Sets the nodes whose drain deadline has passed. Wakes all tasks if one of these nodes is new and has traffic.
    fn set_expired_drains(&self, over: Vec<Arc<NodeActivity>>) {
        let is_new = |live: &Arc<NodeActivity>| !self.over.borrow().iter().any(|existing| Arc::ptr_eq(existing, live));
        let wakes = over.iter().any(|live| is_new(live) && live.in_flight() > 0);

        self.is_any_over.set(!over.is_empty());
        *self.over.borrow_mut() = over;
        if wakes {
            self.wake_tasks();
        }
    }

    /// Sets the connections to close because of a changed role. Wakes all tasks if some of them are new.
    fn set_role_closures(&self, ended: Vec<ConnectionClosure>) {
        let is_new = |new: &ConnectionClosure| {
            let is_same = |old: &ConnectionClosure| old.of == new.of && Arc::ptr_eq(&old.live, &new.live);
            !self.role_closures.borrow().iter().any(is_same)
        };
        let wakes = ended.iter().any(|ending| ending.live.in_flight() > 0 && is_new(ending));

        *self.role_closures.borrow_mut() = ended;
        if wakes {
            self.wake_tasks();
        }
    }

    /// Reports hard evidence against a node: it is skipped from now on, and checked immediately. If the channel is
    /// full, the health part finds the suspicion itself a little later.
    pub(crate) fn report_failed_node(&self, node: &NodeView) {
        if node.live.suspect() {
            let _ = self.shared.suspects.try_send(TrafficFailure::Hard(node.key));
        }
    }

    /// Returns whether health checks of this node continue. They end when it is removed.
    pub(crate) fn is_still_checked(&self, node: &NodeView) -> bool {
        self.with_view(|view| view.is_still_checked(node))
    }

    /// Reports a node that does not respond: it is skipped while others are available, and checked immediately. Returns
    /// false without a report if no check can show that it is only slow, because the node was removed.
    pub(crate) fn report_silent_node(&self, node: &NodeView) -> bool {
        let is_checked = self.is_still_checked(node);
        if is_checked && node.live.suspect_silent() {
            let _ = self.shared.suspects.try_send(TrafficFailure::Silent(node.key));
            self.shared.silences.send_replace(());
        }
        is_checked
    }

    /// Reports soft evidence against a node: it is checked immediately, and used as before until the check fails.
    pub(crate) fn request_health_check(&self, node: &NodeView) {
        // A full channel means that enough checks are requested already.
        let _ = self.shared.suspects.try_send(TrafficFailure::Soft(node.key));
    }

    /// Calls the function `use_date` with the current value of the `Date` field.
    pub(crate) fn with_date<T>(&self, now: Instant, use_date: impl FnOnce(&str) -> T) -> T {
        let mut date = self.date.borrow_mut();
        if date.text.is_empty() || now >= date.valid_until {
            let wall = sys::wall_now();
            date.text = httpdate::fmt_http_date(wall);
            let into_second = wall
                .duration_since(SystemTime::UNIX_EPOCH)
                .map_or(0, |time| time.subsec_nanos());
            date.valid_until = now + Duration::from_secs(1) - Duration::from_nanos(u64::from(into_second));
        }
        use_date(&date.text)
    }

    /// Keeps a connection to a node for the next request.
    pub(crate) fn keep_idle_connection(
        &self,
        picked: &PickedNode,
        connection: NodeConnection,
        now: Instant,
        may_receive_more: bool,
    ) {
        let node = picked.node();
        // The idle connections to a silent node were closed when it became silent, and nothing would close this one.
        if !self.is_draining() && !node.live.is_silent() && !node.live.take_close() {
            let count_max = self.idle_limits(picked.pool(), node).brief;
            self.idle
                .borrow_mut()
                .keep(&node.live, connection, now, may_receive_more, count_max);
        }
    }

    /// Returns the numbers of idle connections that this worker may keep to a node.
    fn idle_limits(&self, pool: &PoolView, node: &NodeView) -> IdleLimits {
        let settings = &self.shared.settings;
        let count_max = pool
            .settings()
            .idle_connections
            .map_or(settings.idle.connections_max, |count| count as usize);

        if node.settings().max_connections_total.is_some() {
            // Idle connections occupy a server too. One slot stays free for other workers and for health checks.
            return IdleLimits::fixed(count_max.min((node.slots_max() as usize - 1) / settings.workers));
        }
        if count_max < IDLE_CONNECTIONS_DEFAULT {
            // A lower limit than the default may protect a server that serves few connections at a time.
            return IdleLimits::fixed(count_max);
        }

        // Under load, many responses end at once, just before the next requests come. A fixed limit would close most of
        // their connections only to reopen them.
        IdleLimits {
            lasting: count_max,
            brief: count_max + node.slots_max() as usize / settings.workers,
        }
    }
}

impl PickSource for Worker {
    fn with_view<T>(&self, ask: impl FnOnce(&View) -> T) -> T {
        Self::with_view(self, ask)
    }

    fn with_rng<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut self.rng.borrow_mut())
    }
}

/// A reference to a worker that counts like a client connection.
pub(crate) struct RunningWorker(Rc<Worker>);

impl std::ops::Deref for RunningWorker {
    type Target = Rc<Worker>;

    fn deref(&self) -> &Rc<Worker> {
        &self.0
    }
}

impl Drop for RunningWorker {
    fn drop(&mut self) {
        self.0.connections.set(self.0.connections.get() - 1);
        self.0.connection_ended.notify_one();
    }
}

/// The registration of a task that is woken when its connection may have to close. Ends when dropped.
pub(crate) struct TaskRegistration<'w> {
    worker: &'w Worker,
    id: u64,
}

impl Drop for TaskRegistration<'_> {
    fn drop(&mut self) {
        self.worker.wakers.borrow_mut().remove(&self.id);
    }
}

/// The tasks of the client connections of a worker, each with the address to which its client has connected. Empty if
/// the peer has no floating addresses.
#[derive(Default)]
struct ConnectionTasks(RefCell<HashMap<tokio::task::Id, (IpAddr, AbortHandle)>>);

impl ConnectionTasks {
    fn add(&self, address: IpAddr, task: AbortHandle) {
        self.0.borrow_mut().insert(task.id(), (address.to_canonical(), task));
    }

    /// Forgets the current task, which ends.
    fn remove_current(&self) {
        let mut tasks = self.0.borrow_mut();
        if !tasks.is_empty()
            && let Some(id) = tokio::task::try_id()
        {
            tasks.remove(&id);
        }
    }
}
