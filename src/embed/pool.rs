//! A pool, as a program calls and watches it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use evenkeel_core::balance::hash::hash_bytes;
use evenkeel_core::model::{IdError, ListenerRole, NodeAddress, NodeId, PoolName, RegionName};
use evenkeel_core::telemetry::events::SkippedError;
use evenkeel_core::view::{NodeView, ViewCell};
use evenkeel_proxy::call::{CallError, CallTarget, Node, PoolService};
use tokio::runtime;
use tokio::sync::broadcast;
use tokio_stream::wrappers::BroadcastStream;
use tokio_stream::wrappers::errors::BroadcastStreamRecvError;
use tokio_stream::{Stream, StreamExt};

use crate::start::Peer;

/// Number of lists of nodes that a stream keeps for a slow reader.
const LISTS_MAX: usize = 16;

/// A pool whose nodes a program calls. [`Peer::pool`] returns it. It is cheap to clone.
///
/// Use [`http`](Self::http) and [`grpc`](Self::grpc) for requests, and [`pick`](Self::pick) for other protocols.
///
/// # Examples
///
/// ```no_run
/// # async fn example(peer: &evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
/// use axum::body::Body;
/// use http::Request;
///
/// let stock = peer.pool("stock");
/// let request = Request::get("/items").body(Body::empty())?;
/// let response = stock.http().send(request).await?;
/// println!("{}", response.status());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Pool {
    target: CallTarget,
    view: ViewCell,
    runtime: runtime::Handle,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("target", &self.target)
            .finish_non_exhaustive()
    }
}

/// A node of a pool, as a peer sees it. [`Pool::nodes`] lists the nodes, and has an example.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct PoolNode {
    /// Id of the node.
    pub id: NodeId,
    /// Address of the node. In another private region, it may lead elsewhere from here.
    pub address: NodeAddress,
    /// Region of the node; `None`: its settings name none.
    pub region: Option<RegionName>,
    /// True if the node passes its health checks, is ready, and is not drained.
    pub is_usable: bool,
    /// Share of traffic relative to the other nodes, from the settings or the registration of the node.
    pub weight: u32,
    /// Labels from the settings or the registration of the node.
    pub labels: BTreeMap<String, String>,
}

impl Peer {
    /// Returns the pool with this name. It need not exist yet. If the name is invalid, each call fails.
    pub fn pool(&self, name: &str) -> Pool {
        let pool = name.parse().map_err(|error: IdError| error.to_string());
        let target = CallTarget {
            caller: Arc::clone(&self.caller),
            pool,
            session: None,
            role: ListenerRole::Writer,
        };
        Pool {
            target,
            view: self.handles().view.clone(),
            runtime: self.peer().runtime().clone(),
        }
    }
}

impl Pool {
    /// Picks a node by the strategy of the pool and the region of the peer. If there is none, waits for up to
    /// `queue_timeout` of the pool, by default 5 s. A node that has failed is picked only after a second without a
    /// better one, so a loop that tries again needs no pause. A node in a private region counts as none until this peer
    /// has a path to it.
    ///
    /// In a pool with a `postgres` check, the node is the primary. [`for_reads`](Self::for_reads) picks replicas.
    ///
    /// # Errors
    ///
    /// Returns [`CallError::NoPool`], [`CallError::NoNode`] or [`CallError::Busy`] if the wait ends without a node,
    /// [`CallError::Name`] if the name of the pool is invalid, and [`CallError::Stopped`] if the peer has stopped.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(peer: &evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
    /// use tokio::io::AsyncWriteExt;
    ///
    /// let node = peer.pool("cache").pick().await?;
    /// let mut stream = node.connect().await?;
    /// match stream.write_all(b"PING\r\n").await {
    ///     Ok(()) => node.succeeded(),
    ///     Err(_) => node.failed(),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn pick(&self) -> Result<Node, CallError> {
        self.target.pick().await
    }

    /// Returns a service that sends each HTTP request to a node, in the version of HTTP that the pool has.
    ///
    /// A failed request returns a [`CallError`]. [`Pool`] has an example.
    pub fn http(&self) -> PoolService {
        self.target.service(false)
    }

    /// Returns a service that sends each request over HTTP/2, for gRPC clients such as those of tonic.
    ///
    /// The service takes the place of tonic's `Channel`. It observes the deadline of a call, and reports a failure as a
    /// `grpc-status`: 14 (`UNAVAILABLE`) if the pool is missing, or if no node can be reached.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(peer: &evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
    /// use tonic_health::pb::HealthCheckRequest;
    /// use tonic_health::pb::health_client::HealthClient;
    ///
    /// let mut client = HealthClient::new(peer.pool("stock").grpc());
    /// let response = client.check(HealthCheckRequest::default()).await?;
    /// println!("{:?}", response.get_ref().status());
    /// # Ok(())
    /// # }
    /// ```
    pub fn grpc(&self) -> PoolService {
        self.target.service(true)
    }

    /// Returns the pool for one session: picks and requests with the same key go to the same node while it works.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(peer: &evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
    /// let node = peer.pool("carts").session("ada").pick().await?;
    /// println!("Node {} has the cart of ada", node.id());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn session(&self, key: impl AsRef<[u8]>) -> Self {
        let mut pool = self.clone();
        pool.target.session = Some(hash_bytes(key.as_ref()));
        pool
    }

    /// Returns the pool for a PostgreSQL client that only reads. [`pick`](Self::pick) then returns a replica that does
    /// not lag, or else the primary. This changes nothing for a pool without a `postgres` check.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(peer: &evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
    /// let replica = peer.pool("db").for_reads().pick().await?;
    /// println!("Reports run on {}", replica.id());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn for_reads(&self) -> Self {
        let mut pool = self.clone();
        pool.target.role = ListenerRole::Reader;
        pool
    }

    /// Returns a stream with all nodes of the pool, sorted by id: now, and after each change. It ends with the peer.
    ///
    /// A slow reader gets a [`SkippedError`], and then the newer lists.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(peer: &evenkeel::Peer) {
    /// use tokio_stream::StreamExt;
    ///
    /// let mut lists = peer.pool("stock").nodes().filter_map(Result::ok);
    /// while let Some(nodes) = lists.next().await {
    ///     for node in nodes.iter().filter(|node| node.is_usable) {
    ///         println!("{}: weight {}, version {:?}", node.id, node.weight, node.labels.get("version"));
    ///     }
    /// }
    /// # }
    /// ```
    pub fn nodes(&self) -> impl Stream<Item = Result<Vec<PoolNode>, SkippedError>> + Send + Unpin + use<> {
        let (lists, receiver) = broadcast::channel(LISTS_MAX);
        let view = self.view.clone();
        let name = self.target.pool.clone();

        self.runtime.spawn(async move {
            let mut changes = view.changes();
            let mut last_sent = None;
            while lists.receiver_count() > 0 {
                let nodes = match &name {
                    Ok(name) => list_nodes(&view, name),
                    Err(_) => Vec::new(),
                };
                if last_sent.as_ref() != Some(&nodes) {
                    last_sent = Some(nodes.clone());
                    let _ = lists.send(nodes);
                }

                tokio::select! {
                    _ = changes.changed() => {}
                    () = lists.closed() => {}
                }
            }
        });

        let lists = BroadcastStream::new(receiver);
        lists.map(|list| list.map_err(|BroadcastStreamRecvError::Lagged(count)| SkippedError(count)))
    }
}

/// Returns the nodes of a pool, sorted by id.
fn list_nodes(view: &ViewCell, name: &PoolName) -> Vec<PoolNode> {
    let Some(pool) = view.read(|view| view.pool(name).cloned()) else {
        return Vec::new();
    };

    let mut nodes: Vec<_> = pool.nodes.iter().map(|node| describe(node)).collect();
    nodes.sort_unstable_by(|a, b| a.id.cmp(&b.id));
    nodes
}

fn describe(node: &NodeView) -> PoolNode {
    let labels = node.settings().labels.iter();
    PoolNode {
        id: node.settings().id.clone(),
        address: node.settings().address.clone(),
        region: node.settings().region.clone(),
        is_usable: node.is_usable(),
        weight: node.settings().weight.get().into(),
        labels: labels
            .map(|(key, value)| (key.as_ref().to_owned(), value.as_ref().to_owned()))
            .collect(),
    }
}
