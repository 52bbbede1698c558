//! Requests to the leader, directly or through another peer.

use super::{CatalogHandle, DIRECT_WAIT, LEADER_WAIT, RETRY_DELAY};
use crate::link::{CallError, Forwarded, LinkState, PeerCall, PeerRequestError};
use crate::model::{PeerId, PeerState};
use crate::sys::{self, Rng};
use crate::wire::QueryResponse;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Maximum number of peers that are asked in turn to forward a request. It may have the size of a catalog.
const FORWARDERS_MAX: usize = 3;

/// Timeout of a request that this peer forwards to the leader. The other peer may give up earlier.
const FORWARD_LIMIT: Duration = Duration::from_secs(10);

impl CatalogHandle {
    /// Sends a request to the leader and returns its response. If this peer is the leader, returns the result of the
    /// future `local_response`, which is `None` if this peer cannot handle the request now. Waits for a leader if there
    /// is none.
    pub async fn call_leader<C: PeerCall>(
        &self,
        request: &C,
        limit: Duration,
        local_response: impl Future<Output = Option<C::Response>>,
    ) -> Result<C::Response, CallError> {
        self.call_leader_until(sys::now() + LEADER_WAIT, request, limit, local_response).await
    }

    pub(super) async fn call_leader_until<C: PeerCall>(
        &self,
        deadline: Instant,
        request: &C,
        limit: Duration,
        local_response: impl Future<Output = Option<C::Response>>,
    ) -> Result<C::Response, CallError> {
        loop {
            let leader = self.known_leader(DIRECT_WAIT).await;
            if leader.as_ref() == Some(&self.context.own.id) {
                return local_response.await.ok_or(CallError::Link(PeerRequestError::NotTaken));
            }
            match self.call_remote_leader(leader.as_ref(), request, limit).await {
                Err(CallError::NoLeader) if sys::now() < deadline => sleep(RETRY_DELAY).await,
                response => return response,
            }
        }
    }

    /// Sends a request to another peer that is the leader. If this peer knows no leader, another one forwards it.
    pub(super) async fn call_remote_leader<C: PeerCall>(
        &self,
        leader: Option<&PeerId>,
        request: &C,
        limit: Duration,
    ) -> Result<C::Response, CallError> {
        let link = self.context.link.as_ref().ok_or(CallError::NoLeader)?;
        if let Some(leader) = leader {
            return link.call(leader, request, limit).await;
        }
        // Gossip notices a partition before the link does. A request that is sent into one has an unknown outcome.
        let (mut peers, state) = (link.known().peers, self.context.state.load());
        let is_failing = |id: &PeerId| state.peers.iter().any(|row| row.id == *id && row.state != PeerState::Alive);
        peers.retain(|peer| peer.state == LinkState::Up && !is_failing(&peer.id));
        let first = Rng::new().below(peers.len().max(1));
        for peer in peers.iter().cycle().skip(first).take(FORWARDERS_MAX.min(peers.len())) {
            match link.call(&peer.id, &Forwarded(request), limit).await {
                Err(CallError::Link(error)) if CallError::Link(error).had_no_effect() => {}
                response => return response,
            }
        }
        Err(CallError::NoLeader)
    }

    /// Forwards the request of a peer that knows no leader to the leader, which does not forward it again. Returns
    /// `None` if it certainly had no effect.
    pub async fn forward_to_leader(&self, request: Vec<u8>) -> Option<QueryResponse> {
        let leader = self.context.state.load().leader().filter(|leader| **leader != self.context.own.id)?.clone();
        let response = match self.context.link.as_ref()?.ask(leader, request.into(), FORWARD_LIMIT).await {
            Err(error) if CallError::Link(error).had_no_effect() => return None,
            response => response.ok().and_then(|response| QueryResponse::decode(&response).ok()),
        };
        // An empty response is invalid for every request, so its sender does not know the outcome.
        Some(response.unwrap_or(QueryResponse::Outcome(Vec::new())))
    }
}
