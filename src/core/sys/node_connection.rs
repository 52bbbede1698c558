//! Connections to nodes, at their IP addresses or Unix sockets.
//!
//! A node on a Unix socket comes from the catalog, and so from any peer. Each machine decides by itself which of its
//! sockets a peer may use.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::time::sleep;

use super::simulation::is_simulated;
#[cfg(feature = "simulation")]
use super::simulation::{SimulatedTcp, simulated};
use super::stream_socket::StreamSocket;
use crate::model::Host;

/// Names of sockets that control containers, and so the whole machine.
const ENGINES: [&str; 4] = ["containerd.sock", "crio.sock", "docker.sock", "podman.sock"];
/// Pause before the next attempt to connect to a program whose queue of new connections is full.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(10);
/// Idle time after which the kernel sends TCP keep-alive probes.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// The rules of this process.
static RULES: RwLock<Option<Arc<NodeSocketRules>>> = RwLock::new(None);
/// Paths of the APIs of this process. No node may have them, whatever is permitted.
static API_SOCKETS: RwLock<BTreeSet<PathBuf>> = RwLock::new(BTreeSet::new());
/// Loopback addresses of the APIs of this process.
static API_ADDRESSES: RwLock<BTreeSet<SocketAddr>> = RwLock::new(BTreeSet::new());

/// The address from which a peer connects to a node that is its own API. The API would otherwise take the clients of
/// listeners for the peer's own account. Unlike a list of connections, an address also tells the next process.
pub const LISTENER_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 101, 107, 1));

/// Rules for Unix sockets of nodes on this machine.
#[derive(Clone, Debug, Default)]
pub struct NodeSocketRules {
    /// Sockets that nodes may have, and folders with such sockets.
    pub permitted: Vec<PathBuf>,
    /// Sockets of container engines. No node may have them, whatever is permitted.
    pub engines: Vec<PathBuf>,
}

/// Replaces the rules for connections to Unix sockets. Without rules, none is permitted.
pub fn set_node_socket_rules(rules: NodeSocketRules) {
    *RULES.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(rules));
}

/// Excludes the Unix socket of an API of this process from those that nodes may have. After a restart, the kernel still
/// says that the socket belongs to the previous process.
pub fn exclude_api_socket(path: &Path) {
    API_SOCKETS
        .write()
        .unwrap_or_else(PoisonError::into_inner)
        .insert(path.to_owned());
}

/// Makes connections to a node at this address, which is that of an API of this process, come from
/// [`LISTENER_CLIENT`].
pub fn mark_api_address(address: SocketAddr) {
    API_ADDRESSES
        .write()
        .unwrap_or_else(PoisonError::into_inner)
        .insert(reached_address(address));
}

/// Returns the address at which a connection arrives: 0.0.0.0 and `::ffff:127.0.0.1` both lead to 127.0.0.1.
fn reached_address(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip().to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

/// Creates the socket for a connection to a node, and returns it with the address to connect to.
fn socket_for_node(address: SocketAddr) -> io::Result<(TcpSocket, SocketAddr)> {
    let reached = reached_address(address);
    let api_addresses = || API_ADDRESSES.read().unwrap_or_else(PoisonError::into_inner);
    if !reached.ip().is_loopback() || !api_addresses().contains(&reached) {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        };
        return Ok((socket?, address));
    }

    // IPv6 has no second loopback address.
    if reached.is_ipv6() {
        let reason = "an API at ::1 cannot be a node; set api.listen to an address such as 127.0.0.1:8080";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::new(LISTENER_CLIENT, 0))?;
    Ok((socket, reached))
}

/// Opens a connection to a node. `address` does not matter if the host is a Unix socket. Has no time limit of its own.
pub async fn connect_to_node(host: &Host, address: SocketAddr) -> io::Result<StreamSocket> {
    #[cfg(feature = "simulation")]
    if let Some(tcp) = simulated::<Arc<dyn SimulatedTcp>>() {
        return tcp.connect(address).await.map(StreamSocket::Memory);
    }

    let Some(path) = host.socket_path() else {
        let (socket, address) = socket_for_node(address)?;
        return socket.connect(address).await.map(StreamSocket::Kernel);
    };
    let rules = RULES
        .read()
        .unwrap_or_else(PoisonError::into_inner)
        .clone()
        .unwrap_or_default();
    let stream = rules.connect(path).await?;
    TcpStream::from_std(OwnedFd::from(stream.into_std()?).into()).map(StreamSocket::Kernel)
}

/// Sets the options of a connection that carries traffic, to a node or from a client: heads and small bodies leave
/// immediately, and the kernel notices if the other side has vanished. A listening socket passes them on to the
/// connections that arrive afterwards.
pub fn tune_connection(socket: &impl AsFd) {
    // Best effort, because a failure only costs time or memory.
    let _ = SockRef::from(socket).set_tcp_nodelay(true);
    let _ = SockRef::from(socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));
}

/// Opens a connection to a node like [`connect_to_node`], for a caller that sends data or closes it at once. The last
/// packet of the handshake waits for that one, which saves both machines a packet and a wakeup.
pub async fn connect_with_delayed_ack(host: &Host, address: SocketAddr) -> io::Result<StreamSocket> {
    if host.socket_path().is_some() || is_simulated() {
        return Box::pin(connect_to_node(host, address)).await;
    }
    let (socket, address) = socket_for_node(address)?;
    // Best effort: this only saves time.
    let _ = SockRef::from(&socket).set_tcp_quickack(false);
    socket.connect(address).await.map(StreamSocket::Kernel)
}

/// Tests whether a port accepts connections, without the program behind it getting one. Has no time limit of its own.
///
/// A reset takes the place of the last packet of the handshake. Programs count connections that end before a login:
/// MySQL and MariaDB refuse all clients of an address after 100 of them.
pub async fn test_port(host: &Host, address: SocketAddr) -> io::Result<()> {
    connect_with_delayed_ack(host, address).await?.abort_on_close();
    Ok(())
}

impl NodeSocketRules {
    /// Connects to the Unix socket of a node. Fails with `PermissionDenied` if the path is not permitted, or if the
    /// socket belongs to a container engine, to the API of a peer, or to this process.
    async fn connect(&self, path: &Path) -> io::Result<UnixStream> {
        let has_parent_dir = path.components().any(|part| part == Component::ParentDir);
        let is_permitted = !has_parent_dir && self.permitted.iter().any(|permitted| path.starts_with(permitted));
        if !is_permitted {
            let reason = "the settings of this peer do not permit this socket; add it to peer.node_sockets";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }

        let stream = loop {
            match UnixStream::connect(path).await {
                // The listener's queue is full. Unlike with TCP, the kernel does not wait for a place in it.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => sleep(FULL_QUEUE_PAUSE).await,
                connected => break connected?,
            }
        };

        self.check_socket_owner(&stream, path)?;
        Ok(stream)
    }

    /// Fails with `PermissionDenied` if `stream`, which is connected to `path`, leads to a container engine, to the API
    /// of a peer, or to this process.
    fn check_socket_owner(&self, stream: &UnixStream, path: &Path) -> io::Result<()> {
        let reject = |reason: &str| Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));

        // `path` may be a link, so the name is taken from the address that the listening process has bound.
        let bound = stream.peer_addr()?;
        let bound_name = bound.as_pathname().and_then(Path::file_name);
        let has_engine_name = ENGINES.iter().any(|engine| bound_name == Some(engine.as_ref()));
        if has_engine_name || self.engines.iter().any(|engine| is_same_file(engine, path)) {
            return reject("the socket of a container engine cannot be a node");
        }

        // Each peer creates its `commands.sock` as `commands.<process id>`, and renames it.
        let process_id = bound_name.and_then(|name| name.to_str()?.strip_prefix("commands."));
        let is_command_socket = process_id.is_some_and(|id| id.parse::<u32>().is_ok());
        if is_api_of_this_process(path) || is_command_socket {
            return reject("the API of a peer cannot be a node");
        }

        if stream.peer_cred()?.pid() == i32::try_from(std::process::id()).ok() {
            return reject("a socket of this peer cannot be a node");
        }
        Ok(())
    }
}

fn is_api_of_this_process(path: &Path) -> bool {
    let api_sockets = API_SOCKETS.read().unwrap_or_else(PoisonError::into_inner);
    api_sockets.iter().any(|socket| is_same_file(socket, path))
}

/// Returns true if both paths lead to the same existing file, perhaps through links.
fn is_same_file(a: &Path, b: &Path) -> bool {
    let file_id = |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    file_id(a).is_some_and(|id| file_id(b) == Some(id))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::{UnixListener, UnixStream as StdUnixStream};

    use socket2::SockRef;

    use super::*;

    #[tokio::test]
    async fn only_permitted_sockets_of_other_programs_can_be_nodes() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        std::fs::create_dir(at("apps")).unwrap();
        let _listeners = [
            "apps/own.sock",
            "apps/docker.sock",
            "apps/commands.7",
            "api",
            "engine",
            "other.sock",
        ]
        .map(|name| UnixListener::bind(at(name)).unwrap());
        std::fs::rename(at("apps/commands.7"), at("apps/commands.sock")).unwrap();
        exclude_api_socket(&at("api"));
        symlink(at("api"), at("apps/api.sock")).unwrap();
        symlink(at("apps/docker.sock"), at("apps/link.sock")).unwrap();
        symlink(at("engine"), at("apps/engine.sock")).unwrap();
        let rules = NodeSocketRules {
            permitted: vec![at("apps"), at("engine")],
            engines: vec![at("engine")],
        };
        for (name, expected) in [
            ("other.sock", "do not permit"),
            ("apps/../other.sock", "do not permit"),
            ("apps.sock", "do not permit"),
            ("apps/docker.sock", "container engine"),
            ("apps/link.sock", "container engine"),
            ("apps/engine.sock", "container engine"),
            ("engine", "container engine"),
            ("apps/api.sock", "the API of a peer"),
            ("apps/commands.sock", "the API of a peer"),
            ("apps/own.sock", "this peer"),
            ("apps/missing.sock", "No such file"),
        ] {
            let error = rules.connect(&at(name)).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{name}: {error}");
        }
        // The queue of this program is full until it accepts the first connection.
        let path = at("apps/busy.sock");
        let busy = UnixListener::bind(&path).unwrap();
        SockRef::from(&busy).listen(0).unwrap();
        let _first = StdUnixStream::connect(&path).unwrap();
        let (connected, _) = tokio::join!(rules.connect(&path), async { busy.accept().unwrap() });
        let error = connected.unwrap_err().to_string();
        assert!(error.contains("this peer"), "{error}");
    }
}
