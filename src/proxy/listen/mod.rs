//! Listening sockets. They are bound when the peer starts or a reload adds a listener, one for each worker, so that the
//! kernel distributes connections over the workers. The socket of a failed worker is closed, or the kernel would go on
//! giving connections to it.
//!
//! A process that replaces another one inherits its sockets. It accepts from each of them, however many workers it has:
//! the kernel goes on giving connections to all, and resets those that wait at a socket when it is closed.
//!
//! A connection keeps the [`OpenListener`] with which it was accepted, also after a reload.

use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use evenkeel_core::model::{FolderName, ListenerName, PoolName};
use evenkeel_core::sys::{self, SharedSockets, StreamListener};
use evenkeel_core::view::View;
use socket2::SockRef;

use super::access_log::{self, AccessLog, LogOpenError, LogWriter};
use super::listener_counters::{FailureCounts, ListenerCounts};
use super::settings::{ListenerSettings, Protocol, StaticFolder};

/// Maximum number of earlier pools of a listener that are remembered while the catalog does not contain its newest one.
const PREVIOUS_POOLS_MAX: usize = 8;

/// The reason why a listener cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The socket of the listener cannot be bound.
    #[error("listener {name} cannot listen on {address}: {error}{}", bind_hint(.error))]
    Socket {
        /// The name of the listener.
        name: String,
        /// The configured address of the listener.
        address: SocketAddr,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The access log of the listener cannot be written.
    #[error("listener {name}: {error}")]
    Log {
        /// The name of the listener.
        name: String,
        /// The reason why the access log cannot be written.
        error: LogOpenError,
    },
}

fn bind_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "; stop the other process, or choose another port",
        io::ErrorKind::PermissionDenied => "; ports below 1024 need CAP_NET_BIND_SERVICE",
        io::ErrorKind::AddrNotAvailable => "; no interface of this machine has that address",
        _ => "",
    }
}

/// The errors of all listeners that cannot be opened. There is at least one.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
pub struct ListenersError(pub Vec<BindError>);

/// A listener with its sockets, one for each worker.
#[derive(Debug)]
pub struct OpenListener {
    /// The settings of the listener.
    pub listener: ListenerSettings,
    /// The actual address of the listener, with the port that the kernel chose for port 0.
    pub address: SocketAddr,
    /// The traffic counters of the listener.
    pub counts: Arc<ListenerCounts>,
    /// The failure counters of the listener.
    pub failures: Arc<FailureCounts>,
    /// The access log of the listener; `None`: its traffic is not logged.
    pub log: Option<Arc<AccessLog>>,
    sockets: Arc<Mutex<ListenerSockets>>,
    /// The pools in earlier settings of the listener, the newest first. One of them is used until the catalog contains
    /// the new pool.
    previous_pools: Vec<PoolName>,
    /// True once the catalog has contained the newest pool of the listener. Earlier pools need not be remembered then.
    was_pool_in_catalog: AtomicBool,
    /// True if the listener was removed, or if settings that matter to open connections have changed.
    is_retired: AtomicBool,
    /// The same listener with newer settings, if a reload has changed them.
    successor: OnceLock<Arc<Self>>,
}

/// The listeners of a peer at one moment.
pub type Listeners = Arc<[Arc<OpenListener>]>;

#[derive(Debug)]
enum ListenerSockets {
    /// The sockets of the listener by worker: one, or several after a restart with fewer workers. None: the worker has
    /// failed, or the peer accepts no connections yet; the kernel uses the others meanwhile.
    Open(Vec<Vec<StreamListener>>),
    /// The peer accepts no more connections.
    Closed,
}

impl OpenListener {
    /// Returns a listener with the same sockets and other settings. Its counters continue unless the name changes.
    fn with_settings(&self, listener: ListenerSettings, log: Option<Arc<AccessLog>>) -> Self {
        let is_renamed = listener.name != self.listener.name;
        let (counts, failures) = if is_renamed {
            (Arc::default(), Arc::default())
        } else {
            (Arc::clone(&self.counts), Arc::clone(&self.failures))
        };

        let previous_pools = self.previous_pools_for(&listener.pool);

        Self {
            address: self.address,
            counts,
            failures,
            log,
            sockets: Arc::clone(&self.sockets),
            previous_pools,
            was_pool_in_catalog: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            successor: OnceLock::new(),
            listener,
        }
    }

    /// Returns the pools that may take the listener's traffic until the catalog contains `new_pool`, the newest first.
    fn previous_pools_for(&self, new_pool: &PoolName) -> Vec<PoolName> {
        if new_pool.is_none() {
            return Vec::new();
        }

        let mut pools = vec![self.listener.pool.clone()];
        if !self.was_pool_in_catalog.load(Relaxed) {
            // An even older pool may still be in use.
            pools.extend_from_slice(&self.previous_pools);
        }
        pools.retain(|pool| pool != new_pool);
        pools.truncate(PREVIOUS_POOLS_MAX);
        pools
    }

    /// Returns the settings of the listener.
    pub(crate) fn settings(&self) -> &ListenerSettings {
        &self.listener
    }

    /// Returns this listener with its newest settings.
    pub(crate) fn with_latest_settings(&self) -> &Self {
        let mut newest = self;
        while let Some(next) = newest.successor.get() {
            newest = next;
        }
        newest
    }

    /// Returns the pool for the listener's traffic by the newest settings, also for connections that were accepted
    /// earlier. While the catalog does not contain that pool yet, the previous one is used: a file that renames a pool
    /// changes both, and the catalog follows a moment later.
    pub(crate) fn current_pool_name(&self, view: &View) -> &PoolName {
        let latest = self.with_latest_settings();
        // Other routes apply to a renamed listener, so earlier connections do not follow its settings.
        let is_renamed = latest.listener.name != self.listener.name;
        let effective = if is_renamed { self } else { latest };

        let pool = &effective.listener.pool;
        if effective.previous_pools.is_empty() {
            return pool;
        }
        if view.pool(pool).is_some() {
            effective.was_pool_in_catalog.store(true, Relaxed);
            return pool;
        }

        effective
            .previous_pools
            .iter()
            .find(|previous| view.pool(previous).is_some())
            .unwrap_or(pool)
    }

    /// Returns a folder by the newest settings, also for connections that were accepted earlier.
    pub(crate) fn current_folder(&self, name: &FolderName) -> Option<&StaticFolder> {
        // If the listener has changed its protocol, an earlier connection may still send its last request.
        for open in [self.with_latest_settings(), self] {
            if let Protocol::Http(http) = &open.listener.protocol {
                return http.folders.iter().find(|folder| folder.name == *name);
            }
        }
        None
    }

    fn lock_sockets(&self) -> MutexGuard<'_, ListenerSockets> {
        sys::lock(&self.sockets)
    }

    /// Returns the sockets of one worker, and binds one if it has none. Once the listener is closed, there are none.
    pub(crate) fn get_or_bind_sockets(&self, worker: usize) -> io::Result<Vec<StreamListener>> {
        let mut sockets = self.lock_sockets();
        let ListenerSockets::Open(sockets) = &mut *sockets else {
            return Ok(Vec::new());
        };
        let Some(sockets) = sockets.get_mut(worker) else {
            return Ok(Vec::new());
        };

        if sockets.is_empty() {
            sockets.push(StreamListener::open(self.address)?);
        }
        sockets.iter().map(StreamListener::try_clone).collect()
    }

    /// Opens the sockets of all workers that have none, so that clients can connect.
    pub fn open_sockets(&self) -> io::Result<()> {
        if let ListenerSockets::Open(sockets) = &mut *self.lock_sockets() {
            for sockets in sockets.iter_mut().filter(|sockets| sockets.is_empty()) {
                sockets.push(StreamListener::open(self.address)?);
            }
        }
        Ok(())
    }

    /// Lets new connections to these addresses wait, and accepts all others.
    pub fn pause_connections(&self, addresses: &[IpAddr]) -> io::Result<()> {
        let ListenerSockets::Open(sockets) = &*self.lock_sockets() else {
            return Ok(());
        };
        for socket in sockets.iter().flatten().filter_map(StreamListener::kernel) {
            sys::pause_connections(&SockRef::from(socket), addresses)?;
        }
        Ok(())
    }

    /// Closes the sockets of a failed worker. Otherwise the kernel would go on giving them connections that are never
    /// accepted.
    pub(crate) fn close_worker_sockets(&self, worker: usize) {
        if let ListenerSockets::Open(sockets) = &mut *self.lock_sockets()
            && let Some(sockets) = sockets.get_mut(worker)
        {
            for socket in std::mem::take(sockets).iter().filter_map(StreamListener::kernel) {
                // Closing it is not enough if systemd has a copy. Without SO_REUSEPORT, all workers have the same
                // socket.
                let socket = SockRef::from(socket);
                if socket.reuse_port().unwrap_or(false) {
                    // This fails only if the socket is not connected, and then there is nothing to do.
                    let _ = socket.shutdown(Shutdown::Both);
                }
            }
        }
    }

    /// Adds copies of all sockets, for the process that replaces this one.
    pub fn copy_to(&self, copies: &mut SharedSockets) -> io::Result<()> {
        if let ListenerSockets::Open(sockets) = &*self.lock_sockets() {
            for socket in sockets.iter().flatten().filter_map(StreamListener::kernel) {
                copies.add(socket_purpose(&self.listener.name), socket.try_clone()?);
            }
        }
        Ok(())
    }

    /// Returns true if both are the same listener, possibly with different settings: they share their sockets.
    pub fn shares_sockets_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.sockets, &other.sockets)
    }

    /// Returns true if persistent connections of this listener have to close after their next response, because it was
    /// removed or its settings have changed, perhaps after it got a new certificate.
    pub(crate) fn is_retired(&self) -> bool {
        let mut listener = self;
        while !listener.is_retired.load(Relaxed) {
            let Some(next) = listener.successor.get() else {
                return false;
            };
            listener = next;
        }
        true
    }

    /// Reopens the file of the listener's access log.
    pub fn reopen_log(&self) {
        if let Some(log) = &self.log {
            log.writer.request_reopen();
        }
    }

    /// Waits until the access log of the listener is written, up to a timeout.
    pub async fn flush_log(&self) {
        if let Some(log) = &self.log {
            log.writer.flush().await;
        }
    }

    /// Closes the sockets of the listener that the peer itself holds. Each worker closes its own.
    pub fn close(&self) {
        *self.lock_sockets() = ListenerSockets::Closed;
    }
}

/// Returns the purpose by which [`SharedSockets`] know the sockets of this listener.
fn socket_purpose(listener: &ListenerName) -> String {
    format!("listener {listener}")
}

/// Binds the sockets of listeners. `open_listeners` has the listeners that are open already: those that are unchanged
/// are kept, and a changed one keeps its sockets if its address is the same, with the connections that wait there. If
/// any listener fails, nothing has changed.
pub fn bind(
    listeners: &[ListenerSettings],
    workers: usize,
    open_listeners: &[Arc<OpenListener>],
) -> Result<Listeners, ListenersError> {
    bind_with_existing(listeners, workers, open_listeners, &mut SharedSockets::default())
}

/// Binds the sockets of a starting peer's listeners. Uses inherited ones where there are any.
pub fn bind_inherited(
    listeners: &[ListenerSettings],
    workers: usize,
    inherited: &mut SharedSockets,
) -> Result<Listeners, ListenersError> {
    bind_with_existing(listeners, workers, &[], inherited)
}

/// Opens all `listeners`, with open or inherited sockets where possible. Fails with the errors of all that fail.
fn bind_with_existing(
    listeners: &[ListenerSettings],
    workers: usize,
    open_listeners: &[Arc<OpenListener>],
    inherited: &mut SharedSockets,
) -> Result<Listeners, ListenersError> {
    let ports = UsedPorts {
        own: open_listeners
            .iter()
            .map(|open| open.address.port())
            .chain(inherited.tcp_ports())
            .collect(),
        served: inherited.served_tcp_ports(),
    };
    let logs = access_log::open_logs(listeners, open_listeners);

    let mut bound_listeners = Vec::new();
    let mut errors = Vec::new();
    for (listener, log) in listeners.iter().zip(logs) {
        match log.and_then(|log| reuse_or_bind(listener, workers, &ports, log, open_listeners, inherited)) {
            Ok(bound) => bound_listeners.push(bound),
            Err(error) => errors.push(error),
        }
    }

    if errors.is_empty() {
        Ok(bound_listeners.into())
    } else {
        Err(ListenersError(errors))
    }
}

/// Opens one listener. Reuses the sockets of an open listener with the same address, if there is one.
fn reuse_or_bind(
    listener: &ListenerSettings,
    workers: usize,
    ports: &UsedPorts,
    log: Option<Arc<AccessLog>>,
    open_listeners: &[Arc<OpenListener>],
    inherited: &mut SharedSockets,
) -> Result<Arc<OpenListener>, BindError> {
    if let Some(unchanged) = open_listeners.iter().find(|open| open.listener == *listener) {
        return Ok(Arc::clone(unchanged));
    }

    let at_same_address = open_listeners
        .iter()
        .find(|open| has_same_address(&open.listener, listener));
    if let Some(changed) = at_same_address {
        return Ok(Arc::new(changed.with_settings(listener.clone(), log)));
    }

    let inherited_sockets = inherited.take_tcp(&socket_purpose(&listener.name), listener.address);
    bind_listener(listener, workers, ports, log, inherited_sockets).map(Arc::new)
}

/// Returns true if both settings mean the same sockets. With port 0, only the name tells listeners apart.
fn has_same_address(old: &ListenerSettings, new: &ListenerSettings) -> bool {
    old.address == new.address && (new.address.port() != 0 || old.name == new.name)
}

/// Retires the listeners of `previous` that are not in `current`: closes them, or links them to their successor with
/// new settings.
pub fn retire(previous: &[Arc<OpenListener>], current: &[Arc<OpenListener>]) {
    for old in previous {
        let Some(new) = current.iter().find(|new| new.shares_sockets_with(old)) else {
            old.close();
            old.is_retired.store(true, Relaxed);
            continue;
        };
        if Arc::ptr_eq(old, new) {
            continue;
        }

        // This cannot fail: `old` is not in `current`, so no later call sees it again.
        let _ = old.successor.set(Arc::clone(new));

        if !may_keep_connections(&old.listener, &new.listener) {
            old.is_retired.store(true, Relaxed);
        }
    }
}

/// Returns true if open connections may stay when the settings of their listener change from `old` to `new`.
fn may_keep_connections(old: &ListenerSettings, new: &ListenerSettings) -> bool {
    // A new server certificate is no reason to close connections. But a client must not go on without TLS, or with a
    // client certificate that is not accepted any more.
    let accepts_same_clients = match (&old.tls, &new.tls) {
        (None, None) => true,
        (Some(old_tls), Some(new_tls)) => old_tls.server.accepts_same_clients(&new_tls.server),
        (None, Some(_)) | (Some(_), None) => false,
    };
    accepts_same_clients && without_tls_and_folders(old) == without_tls_and_folders(new)
}

/// Returns the settings that a connection keeps using. Each request for a file looks for the newest folders.
fn without_tls_and_folders(settings: &ListenerSettings) -> ListenerSettings {
    let mut settings = settings.clone();
    settings.tls = None;
    if let Protocol::Http(http) = &mut settings.protocol {
        http.folders = Arc::from([]);
    }
    settings
}

impl ListenerSettings {
    /// Tests whether [`bind`] could open the access log and the socket. Creates no file and never listens, but may wait
    /// for the disk. `own_addresses` are those at which this peer listens, or the peer that it replaces.
    pub fn probe(&self, own_addresses: &[SocketAddr]) -> Result<(), BindError> {
        if let Some(log) = &self.access_log {
            LogWriter::probe(&log.to).map_err(|error| BindError::Log {
                name: self.name.to_string(),
                error,
            })?;
        }
        if own_addresses.contains(&self.address) {
            return Ok(());
        }

        // Without SO_REUSEPORT, the peer's own sockets at another address would count as a conflict.
        let is_own_port = own_addresses.iter().any(|own| own.port() == self.address.port());
        StreamListener::test_address(self.address, is_own_port).map_err(|error| BindError::Socket {
            name: self.name.to_string(),
            address: self.address,
            error,
        })
    }
}

/// TCP ports that are in use, but not by another program. They can be bound at other addresses.
struct UsedPorts {
    /// The ports of this peer and of the one that it replaces.
    own: Vec<u16>,
    /// Those at which the peer that this one replaces accepts connections.
    served: Vec<u16>,
}

fn bind_listener(
    listener: &ListenerSettings,
    workers: usize,
    ports: &UsedPorts,
    log: Option<Arc<AccessLog>>,
    inherited: Vec<TcpListener>,
) -> Result<OpenListener, BindError> {
    let fail = |error| BindError::Socket {
        name: listener.name.to_string(),
        address: listener.address,
        error,
    };
    let (address, sockets) = match inherited.first() {
        Some(first) => {
            let address = first.local_addr().map_err(fail)?;
            (address, distribute_sockets(inherited, workers).map_err(fail)?)
        }
        None => bind_sockets(listener.address, workers, ports).map_err(fail)?,
    };

    Ok(OpenListener {
        listener: listener.clone(),
        address,
        counts: Arc::default(),
        failures: Arc::default(),
        log,
        sockets: Arc::new(Mutex::new(ListenerSockets::Open(sockets))),
        previous_pools: Vec::new(),
        was_pool_in_catalog: AtomicBool::new(false),
        is_retired: AtomicBool::new(false),
        successor: OnceLock::new(),
    })
}

/// Distributes inherited sockets over the workers. A worker without one binds its own when it begins to accept
/// connections. Until then, the previous process accepts them, and knows only its own sockets.
fn distribute_sockets(inherited: Vec<TcpListener>, workers: usize) -> io::Result<Vec<Vec<StreamListener>>> {
    let mut by_worker: Vec<Vec<StreamListener>> = (0..workers).map(|_| Vec::new()).collect();
    for (index, socket) in inherited.into_iter().enumerate() {
        socket.set_nonblocking(true)?;
        sys::tune_connection(&socket);
        by_worker[index % workers].push(StreamListener::Kernel(socket));
    }

    // A socket that systemd has bound itself may keep its port for itself. Then all workers accept from it.
    if let Some(only) = by_worker[0].first().and_then(StreamListener::kernel)
        && !SockRef::from(only).reuse_port()?
    {
        let copies: io::Result<Vec<TcpListener>> = (1..workers).map(|_| only.try_clone()).collect();
        for (sockets, copy) in by_worker.iter_mut().skip(1).zip(copies?) {
            sockets.push(StreamListener::Kernel(copy));
        }
    }
    Ok(by_worker)
}

/// Binds a socket for each worker. Returns them with their address, which has the actual port.
fn bind_sockets(
    mut address: SocketAddr,
    workers: usize,
    ports: &UsedPorts,
) -> io::Result<(SocketAddr, Vec<Vec<StreamListener>>)> {
    if ports.served.contains(&address.port()) {
        // The peer that is being replaced still serves this port. A socket with a more specific address would take its
        // clients before the new workers accept any. So only test the address now; each worker binds its socket later.
        StreamListener::test_address(address, true)?;
        return Ok((address, (0..workers).map(|_| Vec::new()).collect()));
    }

    // The workers' sockets use SO_REUSEPORT, so they could share the port with another process unnoticed. A test bind
    // without that option detects the conflict. It is skipped for ports that this peer itself uses at another address.
    if address.port() != 0 && !ports.own.contains(&address.port()) {
        StreamListener::test_address(address, false)?;
    }

    let mut sockets = Vec::with_capacity(workers);
    for _ in 0..workers {
        let bound = StreamListener::open(address)?;
        address = bound.local_addr()?;
        sockets.push(vec![bound]);
    }
    Ok((address, sockets))
}

#[cfg(test)]
mod tests;
