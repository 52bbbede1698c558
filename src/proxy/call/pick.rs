//! Picks a node for a program, and records the outcome that it reports.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use evenkeel_core::balance::hash::hash_bytes;
use evenkeel_core::model::{ListenerRole, NodeId, Pool, PoolName, RegionName, Sticky, Strategy};
use evenkeel_core::sys;
use evenkeel_core::tls::InnerProtocol;
use evenkeel_core::view::{
    Affinity, AttemptedNodes, NodeView, PickContext, PickRequest, PickedNode, PreferredNode, UnavailableError,
};
use tokio::time::sleep;

use super::{CallError, NodeStream, ProgramCaller};
use crate::attempts::is_healthy;
use crate::http::exchange::count_response;
use crate::pick::{NoNodeError, pick_next_now, pick_or_queue};
use crate::pick_source::PickSource;

/// Interval at which a call that has no node looks for one.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// Time for which a call waits for a better node before it takes one that has just failed or is down. So a program
/// that tries again at once does not flood a pool whose nodes have all failed.
const LAST_RESORT_AFTER: Duration = Duration::from_secs(1);

/// A pool as the target of calls.
#[derive(Clone)]
pub struct CallTarget {
    /// The state of all calls through the peer.
    pub caller: Arc<ProgramCaller>,
    /// The name of the pool, or the reason why it is invalid.
    pub pool: Result<PoolName, String>,
    /// The hash of the key whose calls stay at one node.
    pub session: Option<u64>,
    /// The servers that picks get in a pool of PostgreSQL servers.
    pub role: ListenerRole,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for CallTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallTarget")
            .field("pool", &self.pool)
            .finish_non_exhaustive()
    }
}

impl CallTarget {
    /// Picks a node for a connection of the program.
    pub async fn pick(&self) -> Result<Node, CallError> {
        let mut picked = self.pick_in_role().await?;
        picked.begin_relay();
        picked.count_request();
        Ok(Node {
            picked: Arc::new(picked),
            caller: Arc::clone(&self.caller),
        })
    }

    /// Picks as a listener with the role of this target does, if the nodes of the pool have roles.
    async fn pick_in_role(&self) -> Result<PickedNode, CallError> {
        loop {
            let mut request = self.request()?;
            let pool = self.caller.current_pool(request.pool);
            let has_roles = pool.is_some_and(|pool| pool.has_roles());
            request.role = has_roles.then_some(self.role);

            // The pool may have appeared, or got its check, during the wait for a node.
            let picked = self.pick_first(&request).await?;
            if has_roles || !picked.pool().has_roles() {
                return Ok(picked);
            }
        }
    }

    pub(super) fn request(&self) -> Result<PickRequest<'_>, CallError> {
        let pool = self.pool.as_ref().map_err(|why| CallError::Name(why.clone()))?;
        let mut ask = PickContext {
            hash: self.session,
            ..PickContext::of(self.caller.address, sys::now())
        };
        if let Some(hash) = self.session
            && self
                .caller
                .current_pool(pool)
                .is_some_and(|current| has_session_tables(current.settings()))
        {
            ask.stick = Affinity::Key(hash);
        }
        Ok(PickRequest::one_of(pool, ask))
    }

    /// Picks the node for the first attempt. Waits for up to `queue_timeout` if there is none, because the program or
    /// the services that it calls may just have started.
    pub(super) async fn pick_first(&self, request: &PickRequest<'_>) -> Result<PickedNode, CallError> {
        let caller = &*self.caller;
        let attempted = AttemptedNodes::default();
        let began = request.ask.now;

        let mut request = *request;
        let mut waited = Duration::ZERO;
        while !caller.is_stopped.load(Relaxed) {
            let is_browser = || false;
            match pick_or_queue(caller, &request, &attempted, is_browser).await {
                Ok(picked) if waited >= wait_for_better_node(&picked, &request.ask) => {
                    return Ok(self.move_to_session_node(picked, &request, &attempted));
                }
                // The picked node has failed and is only a last resort. A healthy node may still appear.
                Ok(_) => {}
                Err(NoNodeError::Unusable) => self.check_queue_timeout(request.pool, waited)?,
                Err(NoNodeError::NoPrimary) => return Err(CallError::NoNode(request.pool.clone())),
                Err(_) => return Err(CallError::Busy(request.pool.clone())),
            }

            sleep(LOOK_INTERVAL).await;
            request.ask.now = sys::now();
            waited = request.ask.now.saturating_duration_since(began);
        }
        Err(CallError::Stopped)
    }

    /// Fails if a call has `waited` for a usable node for the whole `queue_timeout` of its pool.
    fn check_queue_timeout(&self, pool_name: &PoolName, waited: Duration) -> Result<(), CallError> {
        let queue_timeout = match self.caller.current_pool(pool_name) {
            Some(pool) => pool.settings().queue_timeout,
            // A pool that does not exist yet has the default timeout.
            None => Pool::new(pool_name.clone()).queue_timeout,
        };
        if waited >= queue_timeout {
            return Err(self.explain_missing_node(pool_name));
        }
        Ok(())
    }

    /// Returns the reason why a pool has no usable node.
    fn explain_missing_node(&self, pool_name: &PoolName) -> CallError {
        let pool = self.caller.current_pool(pool_name);
        if pool.as_ref().is_none_or(|pool| pool.nodes.is_empty())
            && let Some(find_unreachable) = self.caller.find_unreachable.upgrade()
            && let Some(peer) = find_unreachable(pool_name)
        {
            return CallError::Unreachable {
                pool: pool_name.clone(),
                peer,
            };
        }

        match pool {
            Some(_) => CallError::NoNode(pool_name.clone()),
            None => CallError::NoPool(pool_name.clone()),
        }
    }

    /// Returns the error for a call whose deadline has passed before it got a node. As with tonic's `Channel`, absent
    /// servers are unavailable, and slow ones miss the deadline.
    pub(super) fn explain_deadline_in_pick(&self, request: &PickRequest<'_>) -> CallError {
        let is_present = |node: &NodeView| !has_failed(node, &request.ask) || node.live.is_silent();
        match self.caller.current_pool(request.pool) {
            Some(pool) if pool.instances.iter().any(|node| is_present(node)) => CallError::Deadline,
            _ => self.explain_missing_node(request.pool),
        }
    }

    /// Picks the node for a further attempt, if one is free now.
    pub(super) fn pick_next_at_once(
        &self,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
    ) -> Option<PickedNode> {
        let picked = pick_next_now(&*self.caller, request, attempted).ok()?;
        Some(self.move_to_session_node(picked, request, attempted))
    }

    /// Picks the node for a further attempt.
    pub(super) async fn pick_next(&self, request: &PickRequest<'_>, attempted: &AttemptedNodes) -> Option<PickedNode> {
        let picked = match pick_next_now(&*self.caller, request, attempted) {
            Err(UnavailableError::Full) => pick_or_queue(&*self.caller, request, attempted, || false).await.ok(),
            picked => picked.ok(),
        };
        Some(self.move_to_session_node(picked?, request, attempted))
    }

    /// Returns the node of this target's session in place of `picked`, so that calls with the same key reach the same
    /// node even if the pool has no session affinity. That is the healthy node in the region of `picked` with the
    /// highest rendezvous hash. Returns `picked` if there is no session, or the session's node cannot take the call.
    fn move_to_session_node(
        &self,
        picked: PickedNode,
        request: &PickRequest<'_>,
        tried: &AttemptedNodes,
    ) -> PickedNode {
        let Some(session) = self.session else { return picked };
        let pool = picked.pool();
        let has_affinity = has_session_tables(pool.settings()) || pool.settings().strategy == Strategy::ConsistentHash;
        if has_affinity {
            return picked;
        }

        let picked_settings = picked.node().settings();
        let is_in_same_tier = |node: &NodeView| {
            node.settings().region == picked_settings.region && node.settings().backup == picked_settings.backup
        };
        let rendezvous_hash = |id: &&NodeId| hash_bytes(&(session ^ hash_bytes(id.as_str().as_bytes())).to_le_bytes());
        let session_node = pool
            .nodes
            .iter()
            .filter(|node| is_healthy(node) && is_in_same_tier(node) && !tried.contains_node(node))
            .filter(|node| pool.may_hold_session(node))
            .map(|node| &node.settings().id)
            .max_by_key(rendezvous_hash);
        let Some(id) = session_node.filter(|id| **id != picked_settings.id) else {
            return picked;
        };

        let preferred = PickRequest {
            node: Some(PreferredNode { id, strict: true }),
            ..*request
        };
        match pick_next_now(&*self.caller, &preferred, tried) {
            Ok(session_node) => picked.replace_with(session_node),
            Err(_) => picked,
        }
    }
}

fn has_session_tables(pool: &Pool) -> bool {
    matches!(pool.sticky_by(), Some(Sticky::Key(_))) || !pool.sticky_fallback().is_empty()
}

/// Returns the time for which a call looks for another node before it takes this one.
fn wait_for_better_node(picked: &PickedNode, ask: &PickContext) -> Duration {
    let node = picked.node();
    if !has_failed(node, ask) {
        Duration::ZERO
    } else if node.settings().is_carried && node.live.best_trunk().is_none() {
        // An attempt would fail for certain. A program that has just started gets its trunks within seconds.
        picked.pool().settings().queue_timeout.max(LAST_RESORT_AFTER)
    } else {
        LAST_RESORT_AFTER
    }
}

/// Returns whether a node was picked only as a last resort.
fn has_failed(node: &NodeView, ask: &PickContext) -> bool {
    !(node.is_usable() || ask.stays_at(node)) || node.is_out_of_reach() || node.live.must_move_sessions()
}

/// Returns the picked node for a task, which must not hold the permit of a call.
pub(super) fn shared_node(picked: &PickedNode) -> Option<Arc<NodeView>> {
    picked
        .pool()
        .instances
        .iter()
        .find(|node| node.key == picked.node().key)
        .cloned()
}

/// Returns the address at which a program can connect to a node by itself.
pub(super) fn direct_address(node: &NodeView) -> Option<SocketAddr> {
    if node.settings().has_placeholder_address() {
        return None;
    }
    node.addresses.first().copied()
}

/// A node that was picked. It counts as one connection of the node, for strategies and drains, until it and its
/// streams are dropped. Until then, it delays a drain of the node like an active request, so drop it after use.
///
/// `Pool::pick` returns it, for protocols other than HTTP. Report the outcome, so that picks avoid a failing node.
///
/// # Examples
///
/// ```no_run
/// # async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
/// use tokio::io::AsyncWriteExt;
///
/// let node = peer.pool("logs").pick().await?;
/// let mut stream = node.connect().await?;
/// match stream.write_all(b"started\n").await {
///     Ok(()) => node.succeeded(),
///     Err(_) => node.failed(),
/// }
/// # Ok(())
/// # }
/// ```
pub struct Node {
    picked: Arc<PickedNode>,
    caller: Arc<ProgramCaller>,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl Node {
    /// Returns the id of the node.
    pub fn id(&self) -> &NodeId {
        &self.picked.node().settings().id
    }

    /// Returns the region of the node; `None`: its settings name none.
    pub fn region(&self) -> Option<&RegionName> {
        self.picked.node().settings().region.as_ref()
    }

    /// Returns the address for a client that connects by itself; `None`: the node is in another private region or on a
    /// Unix socket, so that only [`Self::connect`] reaches it.
    pub fn address(&self) -> Option<SocketAddr> {
        direct_address(self.picked.node())
    }

    /// Opens a connection with the timeout and the TLS settings of the pool, through another peer if the node is in a
    /// private region. A failure is reported for the node.
    ///
    /// # Errors
    ///
    /// Returns [`CallError::Connect`] if the connection is refused or times out, or if its TLS handshake fails.
    pub async fn connect(&self) -> Result<NodeStream, CallError> {
        let pool = self.picked.pool().settings();
        match self
            .caller
            .connect(pool, self.picked.node(), InnerProtocol::Bytes)
            .await
        {
            Ok((io, _)) => Ok(NodeStream {
                io,
                permit: Arc::clone(&self.picked),
            }),
            Err(error) => Err(self.caller.report_connect_failure(self.picked.node(), error)),
        }
    }

    /// Reports that the node has done its work.
    pub fn succeeded(&self) {
        count_response(200, &self.picked);
    }

    /// Reports that the node has failed. Picks avoid it until it passes a health check, which this peer and those that
    /// observe the node run at once. A node that fails much more often than the others is excluded for longer.
    pub fn failed(&self) {
        self.picked.count_exchange_failure(sys::now());
        self.caller.report_failed_node(self.picked.node());
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use evenkeel_core::model::{Catalog, Member, Members};
    use evenkeel_core::telemetry::failed_requests::FailedRequests;
    use evenkeel_core::tls::client_configs_with_system_roots;
    use evenkeel_core::view::{ViewCell, first_view};
    use tokio::sync::mpsc;

    use super::*;
    use crate::ConnectionPoolSettings;
    use crate::call::UnreachableServiceFinder;

    #[test]
    fn the_error_for_an_unreachable_service_names_its_peer() {
        let pools = ["declared", "empty"].map(|name| Pool::new(name.parse().unwrap()));
        let catalog = Catalog::new(pools.to_vec()).unwrap();
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = ViewCell::new(first_view(&catalog, Arc::new(Members::alone(own)), sys::now()));
        let finder: Arc<UnreachableServiceFinder> = Arc::new(|pool: &PoolName| {
            pool.as_str()
                .ends_with("declared")
                .then(|| "billing-7".parse().unwrap())
        });
        let caller = Arc::new(ProgramCaller::new(
            view,
            client_configs_with_system_roots().unwrap().into(),
            mpsc::channel(1).0,
            Ipv4Addr::LOCALHOST.into(),
            ConnectionPoolSettings::default(),
            FailedRequests::new(&catalog),
            Arc::downgrade(&finder),
        ));

        for (name, expected) in [
            ("declared", "only peer billing-7 can reach"),
            ("undeclared", "only peer billing-7 can reach"),
            ("empty", "has no usable node"),
            ("misspelled", "check its name"),
        ] {
            let pool: PoolName = name.parse().unwrap();
            let target = CallTarget {
                caller: Arc::clone(&caller),
                pool: Ok(pool.clone()),
                session: None,
                role: ListenerRole::Writer,
            };
            assert!(target.check_queue_timeout(&pool, Duration::from_secs(4)).is_ok());

            let error = target.check_queue_timeout(&pool, Duration::from_secs(5)).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
