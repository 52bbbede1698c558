//! Runs test nodes.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsAcceptor;

use super::behavior::Behavior;
use super::exchange::{End, serve};
use super::record::{Record, Seen};
use crate::ports;
use crate::wait::{WAIT_TIMEOUT, wait_for};

/// A test node that runs on the runtime of its caller.
#[derive(Debug)]
pub struct Node {
    listener: TcpListener,
    record: Arc<Record>,
    tls: Option<Arc<ServerConfig>>,
}

impl Node {
    /// Creates a node that listens on `address`; port 0 selects a free port.
    pub async fn bind(name: &str, address: SocketAddr, tls: Option<Arc<ServerConfig>>) -> std::io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self {
            listener,
            record: Arc::new(Record::new(name.to_owned())),
            tls,
        })
    }

    /// Returns the address on which the node listens.
    pub fn address(&self) -> SocketAddr {
        self.listener.local_addr().expect("a bound socket has an address")
    }

    pub(super) fn record(&self) -> Arc<Record> {
        Arc::clone(&self.record)
    }

    /// Serves requests until `stop` completes, then closes the listener and all connections.
    pub async fn run(self, stop: impl Future<Output = ()>) {
        let mut connections = JoinSet::new();
        tokio::pin!(stop);
        loop {
            tokio::select! {
                () = &mut stop => break,
                accepted = self.listener.accept() => if let Ok((stream, _)) = accepted {
                    connections.spawn(connection(stream, Arc::clone(&self.record), self.tls.clone()));
                },
                Some(_) = connections.join_next() => {}
            }
        }
        connections.shutdown().await;
    }
}

async fn connection(mut stream: TcpStream, record: Arc<Record>, tls: Option<Arc<ServerConfig>>) {
    let _ = stream.set_nodelay(true);
    let end = match tls {
        None => serve(&mut stream, record).await,
        Some(tls) => match TlsAcceptor::from(tls).accept(&mut stream).await {
            Ok(mut stream) => {
                let end = serve(&mut stream, record).await;
                if end == End::Close {
                    let _ = tokio::io::AsyncWriteExt::shutdown(&mut stream).await;
                }
                end
            }
            Err(error) => {
                record.fault(format!("TLS handshake failed: {error}"));
                End::Close
            }
        },
    };
    if end == End::Reset {
        let _ = socket2::SockRef::from(&stream).set_linger(Some(std::time::Duration::ZERO));
    }
}

/// A test node in the process of the test, on its own thread; it stops when dropped. Its port stays free then, so that
/// connections to it fail, and another node can start there.
#[derive(Debug)]
pub struct TestNode {
    address: SocketAddr,
    record: Arc<Record>,
    /// Stops the node when dropped.
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
    /// The runtime, shared by nodes that were started together.
    runtime: Arc<BackgroundRuntime>,
}

/// A runtime that shuts down in the background when dropped.
#[derive(Debug)]
struct BackgroundRuntime(Option<Runtime>);

impl Drop for BackgroundRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl TestNode {
    /// Starts a node on a free port.
    pub fn start(name: &str) -> Self {
        Self::start_at(name, ports::free())
    }

    /// Starts a node at this address.
    pub fn start_at(name: &str, address: SocketAddr) -> Self {
        Self::start_all(&[name.to_owned()], || address, None).remove(0)
    }

    /// Starts a node with TLS on a free port.
    pub fn start_tls(name: &str, tls: &Arc<ServerConfig>) -> Self {
        Self::start_all(&[name.to_owned()], ports::free, Some(tls)).remove(0)
    }

    /// Starts nodes `node-1`, `node-2` and so on, which share one thread.
    pub fn start_many(count: usize) -> Vec<Self> {
        Self::start_all(
            &(1..=count).map(|number| format!("node-{number}")).collect::<Vec<_>>(),
            ports::free,
            None,
        )
    }

    fn start_all(names: &[String], address: impl Fn() -> SocketAddr, tls: Option<&Arc<ServerConfig>>) -> Vec<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("test-node")
            .enable_all()
            .build()
            .expect("can start a runtime");
        let bound: Vec<Node> = names
            .iter()
            .map(|name| {
                let address = address();
                // A process that another test starts has the files of this one for a moment, and so may keep a port
                // in use that was only tried.
                let bind = || match runtime.block_on(Node::bind(name, address, tls.cloned())) {
                    Err(error) if error.kind() == ErrorKind::AddrInUse => None,
                    bound => Some(bound.expect("can listen on loopback")),
                };
                wait_for(&format!("port {} to be free", address.port()), WAIT_TIMEOUT, bind).0
            })
            .collect();
        let started: Vec<_> = bound
            .into_iter()
            .map(|node| {
                let (stop, stopped) = oneshot::channel();
                let (address, record) = (node.address(), node.record());
                let task = runtime.spawn(node.run(async {
                    // A dropped sender also means stop.
                    let _ = stopped.await;
                }));
                (address, record, stop, task)
            })
            .collect();
        let runtime = Arc::new(BackgroundRuntime(Some(runtime)));
        let node = |(address, record, stop, task)| {
            let runtime = Arc::clone(&runtime);
            Self {
                address,
                record,
                stop: Some(stop),
                task,
                runtime,
            }
        };
        started.into_iter().map(node).collect()
    }

    /// Returns the address on which the node listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the name that the node sends in its responses.
    pub fn name(&self) -> &str {
        &self.record.name
    }

    /// Sets the behavior for requests with this target; `*` applies to all targets without their own behavior.
    pub fn set_behavior(&self, target: &str, behavior: impl Into<Behavior>) {
        self.record.set_behavior(target, behavior.into());
    }

    /// Restores the default behavior for all targets.
    pub fn reset_behavior(&self) {
        self.record.reset_behavior();
    }

    /// Returns a copy of everything that the node has received.
    pub fn seen(&self) -> Seen {
        self.record.seen()
    }

    /// Passes everything that the node has received to `read`, without copying it.
    pub fn inspect<T>(&self, read: impl FnOnce(&Seen) -> T) -> T {
        self.record.inspect(read)
    }

    /// Forgets the recorded requests.
    pub fn forget(&self) {
        self.record.forget();
    }
}

impl Drop for TestNode {
    /// Waits until the node has stopped: the next connection to it is refused.
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(runtime) = &self.runtime.0 {
            let _ = runtime.block_on(&mut self.task);
        }
    }
}
