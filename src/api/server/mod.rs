//! Accept loop of the API. It is part of this project because it limits what a client can occupy: the number of
//! connections, the time to send a request head, and the time to read a response.

pub(crate) mod actor;
pub(crate) mod command_socket;
#[cfg(feature = "dashboard")]
mod dashboard_site;
pub(crate) mod lingering_close;
pub(crate) mod request_body;
pub(crate) mod router;
#[cfg(feature = "simulation")]
pub(crate) mod simulation;
#[cfg(feature = "dashboard")]
mod site_api;
pub(crate) mod write_timeout;

use std::fs::{self, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener as StdUnixListener, UnixStream as StdUnixStream};
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::middleware::AddExtension;
use axum::{Extension, Router};
use evenkeel_core::model::bounds::{API_CONNECTIONS_MAX, API_CONNECTIONS_OF_ONE_MAX, HEAD_BYTES_MAX};
use evenkeel_core::model::{ConnectionLimit, Ipv6Prefix, LIMITED_STATUS_DEFAULT, LimitKeySource, LimitPolicy};
use evenkeel_core::rate_limit::{ConcurrencyPermit, CounterScope, Limiter};
use evenkeel_core::settings::Setting;
use evenkeel_core::sys::{self, SharedSockets};
use evenkeel_core::tls::UnrecognizedNameError;
use evenkeel_proxy::ListenerTls;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::server::Acceptor;
use socket2::Type;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tower::Layer;

use self::command_socket::{CommandSocket, accept_command};
use self::lingering_close::LingeringStream;
use self::write_timeout::WriteTimeoutStream;
use super::access::ApiClient;
use super::access::socket_owner::is_own_account;
use super::operation::SettingsCell;
use super::restart::control::{RestartCell, RestartControl};
use crate::config::api_settings::{ApiSettings, InsecureSettingsError, ListenAddress};

/// Time limit for a request head, which includes the wait for the next request on a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a write while the client does not read. Without it, such clients could occupy all connections
/// forever.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that active requests have to finish when the API stops. It is shorter than the time limit of the actor.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after an accept failed because there were not enough file descriptors or memory. An immediate retry would fail
/// again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of connections that wait in the kernel to be accepted.
const BACKLOG: i32 = 128;
/// Permissions of a Unix socket: its owner and group may connect.
const SOCKET_MODE: u32 = 0o660;
/// Purpose by which [`SharedSockets`] know the socket of the API.
const PURPOSE: &str = "api";

/// Bound address of the API. It stays bound while the actor of the API restarts, so that no client is refused
/// meanwhile.
#[derive(Clone, Debug)]
pub struct BoundApi {
    socket: Arc<ApiSocket>,
    /// Actual address; the port is never 0.
    listen: ListenAddress,
    settings: Arc<ArcSwap<ApiSettings>>,
    shown_settings: SettingsCell,
    restarts: RestartCell,
    commands: Arc<OnceLock<CommandSocket>>,
}

#[derive(Debug)]
enum ApiSocket {
    Ip(std::net::TcpListener),
    Unix(StdUnixListener, SocketPath),
    /// The peer is embedded, and its program has asked for no socket.
    None,
}

/// The path of a Unix socket, which is removed with the socket.
#[derive(Debug)]
struct SocketPath {
    path: Arc<Path>,
    /// True if the path belongs to another process, which replaces this one or is replaced by it.
    is_shared: AtomicBool,
}

impl Drop for SocketPath {
    fn drop(&mut self) {
        if !self.is_shared.load(Relaxed) {
            // If the removal fails, something else has already removed the socket.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Binds the address of the API. Uses an inherited socket if there is one.
pub(crate) fn bind_inherited(settings: &ApiSettings, inherited: &mut SharedSockets) -> io::Result<BoundApi> {
    let (socket, listen) = match settings.listen() {
        ListenAddress::Ip(address) => {
            let listener = match inherited.take_tcp(PURPOSE, *address).pop() {
                Some(listener) => listener,
                None => {
                    let socket = sys::bind_socket(*address, Type::STREAM, |_| Ok(()))?;
                    socket.listen(BACKLOG)?;
                    socket.into()
                }
            };

            listener.set_nonblocking(true)?;
            let bound_address = listener.local_addr()?;
            sys::mark_api_address(bound_address);
            (ApiSocket::Ip(listener), ListenAddress::Ip(bound_address))
        }
        ListenAddress::Unix(path) => (bind_unix(path, inherited)?, settings.listen().clone()),
    };

    Ok(BoundApi {
        socket: Arc::new(socket),
        listen,
        ..BoundApi::without_socket(settings)
    })
}

/// Returns the inherited Unix socket at `path`, or binds a new one.
fn bind_unix(path: &Arc<Path>, inherited: &mut SharedSockets) -> io::Result<ApiSocket> {
    let inherited_listener = inherited.take_unix(path);
    let is_shared = AtomicBool::new(inherited_listener.is_some());
    let listener = match inherited_listener {
        Some(listener) => listener,
        None => {
            remove_stale_socket(path)?;
            StdUnixListener::bind(path)?
        }
    };

    sys::exclude_api_socket(path);
    // If a step below fails, dropping this guard removes a newly created socket file.
    let path_guard = SocketPath {
        path: Arc::clone(path),
        is_shared,
    };
    listener.set_nonblocking(true)?;
    fs::set_permissions(&path_guard.path, Permissions::from_mode(SOCKET_MODE))?;
    Ok(ApiSocket::Unix(listener, path_guard))
}

/// Removes the socket that a killed process left behind. Keeps a socket on which a process still listens, and files of
/// other types.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && StdUnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        fs::remove_file(path)?;
    }
    Ok(())
}

impl BoundApi {
    pub(crate) fn without_socket(settings: &ApiSettings) -> Self {
        Self {
            socket: Arc::new(ApiSocket::None),
            listen: settings.listen().clone(),
            settings: Arc::new(ArcSwap::from_pointee(settings.clone())),
            shown_settings: Arc::default(),
            restarts: Arc::default(),
            commands: Arc::default(),
        }
    }

    /// Returns false if the API is off.
    pub(crate) fn has_socket(&self) -> bool {
        !matches!(*self.socket, ApiSocket::None)
    }

    /// Returns the address as a URL: `http://127.0.0.1:8080`, `https://10.0.0.1:8080` or `unix:/run/evenkeel/api.sock`.
    /// It is empty if the API is off.
    pub fn url(&self) -> String {
        match &self.listen {
            _ if !self.has_socket() => String::new(),
            ListenAddress::Ip(address) if self.settings.load().tls().is_some() => format!("https://{address}"),
            ListenAddress::Ip(address) => format!("http://{address}"),
            listen @ ListenAddress::Unix(_) => listen.to_string(),
        }
    }

    /// Returns the actual TCP address; `None` if the API is off, or listens on a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match &self.listen {
            ListenAddress::Ip(address) => self.has_socket().then_some(*address),
            ListenAddress::Unix(_) => None,
        }
    }

    /// Returns true if there are no users, so that clients on this machine need no login.
    pub fn is_open(&self) -> bool {
        self.settings.load().access().is_open()
    }

    /// Returns the current settings of the API.
    pub(crate) fn settings(&self) -> &Arc<ArcSwap<ApiSettings>> {
        &self.settings
    }

    /// Sets the settings that `/api/config` shows. The list is empty until the first call.
    pub fn set_shown_settings(&self, settings: Vec<Setting>) {
        self.shown_settings.store(Arc::new(settings));
    }

    /// Replaces the settings that `/api/config` shows, except those for which the function `keeps_old_value` returns
    /// true, because they are not in effect yet.
    pub fn update_shown_settings(&self, settings: Vec<Setting>, keeps_old_value: impl Fn(&str) -> bool) {
        let before = self.shown_settings.load();
        let kept = before.iter().filter(|setting| keeps_old_value(&setting.key)).cloned();
        let applied = settings.into_iter().filter(|setting| !keeps_old_value(&setting.key));
        self.set_shown_settings(kept.chain(applied).collect());
    }

    /// Returns the settings that `/api/config` shows.
    pub(crate) fn shown_settings(&self) -> SettingsCell {
        Arc::clone(&self.shown_settings)
    }

    /// Applies new users and TLS settings of the API, and returns the settings now in effect. The address does not
    /// change: that needs a restart.
    pub fn set_users_and_tls(&self, settings: &ApiSettings) -> Result<ApiSettings, InsecureSettingsError> {
        let applied = settings.with_address_of(&self.settings.load())?;
        self.settings.store(Arc::new(applied.clone()));
        Ok(applied)
    }

    /// Adds a copy of the socket, for the process that replaces this one.
    pub(crate) fn copy_socket_to(&self, copies: &mut SharedSockets) -> io::Result<()> {
        match &*self.socket {
            ApiSocket::Ip(listener) => copies.add(PURPOSE, listener.try_clone()?),
            ApiSocket::Unix(listener, _) => copies.add(PURPOSE, listener.try_clone()?),
            ApiSocket::None => {}
        }
        Ok(())
    }

    /// Sets whether another process uses the path of the Unix socket too, so that this one must not remove it.
    pub(crate) fn set_socket_path_shared(&self, is_shared: bool) {
        if let ApiSocket::Unix(_, path) = &*self.socket {
            path.is_shared.store(is_shared, Relaxed);
        }
    }

    /// Lets the API restart this process: it passes the requests to `control`. Without it, the API rejects them.
    pub(crate) fn allow_restarts(&self, control: RestartControl) {
        // This is set once for each API.
        let _ = self.restarts.set(control);
    }

    /// Returns the means to restart this process; empty: a program embeds the peer.
    pub(crate) fn restart_cell(&self) -> RestartCell {
        Arc::clone(&self.restarts)
    }

    /// Lets commands on this machine use this socket.
    pub(crate) fn set_command_socket(&self, socket: CommandSocket) {
        // This is set once for each API.
        let _ = self.commands.set(socket);
    }

    /// Creates a listener for the API's sockets on the current runtime.
    pub(crate) fn to_listener(&self) -> io::Result<ApiListener> {
        let settings = Arc::clone(&self.settings);
        let accepting = match &*self.socket {
            ApiSocket::Ip(listener) => AsyncSocket::Ip(TcpListener::from_std(listener.try_clone()?)?),
            ApiSocket::Unix(listener, _) => AsyncSocket::Unix(UnixListener::from_std(listener.try_clone()?)?),
            ApiSocket::None => return Err(io::Error::other("the API is off")),
        };
        let commands = self.commands.get().map(CommandSocket::to_listener).transpose()?;
        Ok(ApiListener {
            accepting,
            commands,
            settings,
        })
    }
}

/// Accepts connections to the API.
pub(crate) struct ApiListener {
    accepting: AsyncSocket,
    commands: Option<UnixListener>,
    settings: Arc<ArcSwap<ApiSettings>>,
}

impl ApiListener {
    async fn accept(&self) -> io::Result<AcceptedStream> {
        let Some(commands) = &self.commands else {
            return self.accepting.accept().await;
        };
        tokio::select! {
            accepted = self.accepting.accept() => accepted,
            accepted = accept_command(commands) => Ok(AcceptedStream::Unix(accepted?, ApiClient::Owner)),
        }
    }
}

enum AsyncSocket {
    Ip(TcpListener),
    Unix(UnixListener),
}

enum AcceptedStream {
    Ip(TcpStream, SocketAddr),
    Unix(UnixStream, ApiClient),
}

impl AcceptedStream {
    /// Acquires a permit for the connection from the limit per client address, so that no client can occupy all
    /// connections; `None` if the limit is reached. Connections through the Unix socket are trusted and need no permit.
    fn acquire_permit(&self, limiter: &Arc<Limiter>, limit: &ConnectionLimit) -> Option<Option<ConcurrencyPermit>> {
        let Self::Ip(_, from) = self else { return Some(None) };
        let permit = limiter.enter(CounterScope::Api, limit, ApiClient::Ip(from.ip()).limit_key());
        if permit.is_err() {
            tracing::debug!(from = %from.ip(), "API connection rejected: the client has too many connections");
        }
        permit.ok().map(Some)
    }
}

impl AsyncSocket {
    async fn accept(&self) -> io::Result<AcceptedStream> {
        match self {
            Self::Ip(listener) => listener
                .accept()
                .await
                .map(|(stream, from)| AcceptedStream::Ip(stream, from)),
            Self::Unix(listener) => listener
                .accept()
                .await
                .map(|(stream, _)| AcceptedStream::Unix(stream, ApiClient::Unix)),
        }
    }
}

/// Accepts connections until `stop` changes or its sender is dropped, and then waits for the active requests.
pub(crate) async fn serve(listener: ApiListener, router: Router, limiter: Arc<Limiter>, mut stop: watch::Receiver<()>) {
    let limit_per_client = ConnectionLimit {
        per: LimitKeySource::Client(Ipv6Prefix::DEFAULT),
        max: API_CONNECTIONS_OF_ONE_MAX,
        status: LIMITED_STATUS_DEFAULT,
        policy: LimitPolicy::default(),
    };
    let connection_slots = Arc::new(Semaphore::new(API_CONNECTIONS_MAX));
    // Dropping this future also closes all connections.
    let mut connections = JoinSet::new();

    loop {
        // While all slots are taken, new clients wait in the backlog of the socket.
        let next_client = async {
            let slot = Arc::clone(&connection_slots).acquire_owned().await;
            (listener.accept().await, slot)
        };
        tokio::select! {
            (result, slot) = next_client => match result {
                Ok(accepted) => {
                    let Some(client_permit) = accepted.acquire_permit(&limiter, &limit_per_client) else { continue };
                    let settings = listener.settings.load_full();
                    let connection = serve_connection(accepted, settings, router.clone(), stop.clone());
                    connections.spawn(async move {
                        let _permits = (slot, client_permit);
                        connection.await;
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "Cannot accept a connection to the API");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            // Frees the tasks of closed connections.
            Some(_) = connections.join_next() => {}
            _ = stop.changed() => break,
        }
    }

    drop(listener);
    // Connections that remain after the timeout are dropped, which closes them.
    let _ = timeout(STOP_TIMEOUT, async { while connections.join_next().await.is_some() {} }).await;
}

async fn serve_connection(
    accepted: AcceptedStream,
    settings: Arc<ApiSettings>,
    router: Router,
    stop: watch::Receiver<()>,
) {
    let router_for = |client: ApiClient| Layer::layer(&Extension(client), router);
    let (stream, from) = match accepted {
        AcceptedStream::Unix(stream, client) => return serve_stream(stream, router_for(client), stop).await,
        AcceptedStream::Ip(stream, from) => (stream, from),
    };

    let router = router_for(identify_client(&stream, from, &settings).await);
    let Some(tls) = settings.tls() else {
        return serve_stream(stream, router, stop).await;
    };
    match timeout(tls.handshake_timeout, handshake(stream, tls)).await {
        Ok(Ok(stream)) => serve_stream(stream, router, stop).await,
        Ok(Err(error)) => tracing::debug!(%error, %from, "TLS handshake of an API client failed"),
        Err(_) => tracing::debug!(%from, "TLS handshake of an API client timed out"),
    }
}

/// Returns the client of a TCP connection. Its account is looked up only if the role depends on it.
async fn identify_client(stream: &TcpStream, from: SocketAddr, settings: &ApiSettings) -> ApiClient {
    // The socket belongs to the peer, but the requests are those of anybody.
    if from.ip().to_canonical() == sys::LISTENER_CLIENT {
        return ApiClient::OF_LISTENER;
    }

    if settings.access().is_open()
        && settings.role_without_users().is_none()
        && let Ok(own_address) = stream.local_addr()
        && is_own_account(from, own_address).await
    {
        return ApiClient::OwnAccount(from.ip());
    }
    ApiClient::Ip(from.ip())
}

async fn handshake(stream: TcpStream, tls: &ListenerTls) -> io::Result<tokio_rustls::server::TlsStream<TcpStream>> {
    let local = stream.local_addr().ok().map(|address| address.ip());
    let mut started = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let config = tls.server.choose(&started.client_hello(), || local).cloned();
    match config {
        Ok(config) => started.into_stream(config).await,
        Err(error) => {
            started.io.write_all(&UnrecognizedNameError::ALERT).await?;
            Err(io::Error::other(error))
        }
    }
}

async fn serve_stream<S>(stream: S, router: AddExtension<Router, ApiClient>, mut stop: watch::Receiver<()>)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let stream = LingeringStream::new(WriteTimeoutStream::new(stream, WRITE_TIMEOUT));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    let mut connection = pin!(connection);

    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        _ = stop.changed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "API connection ended with an error");
    }
}
