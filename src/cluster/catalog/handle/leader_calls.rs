//! Requests to the leader, directly or through another peer.

use std::time::{Duration, Instant};

use evenkeel_core::model::PeerId;
use evenkeel_core::sys;
use tokio::time::sleep;

use super::{CatalogHandle, DIRECT_WAIT, LEADER_WAIT, RETRY_DELAY};
use crate::link::{CallError, Forwarded, PeerCall, PeerRequestError};
use crate::wire::QueryResponse;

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
        self.context.call_any(&Forwarded(request), limit).await.unwrap_or(Err(CallError::NoLeader))
    }

    /// Forwards the request of a peer that knows no leader to the leader, which does not forward it again. Returns
    /// `None` if it certainly had no effect.
    pub async fn forward_to_leader(&self, request: Vec<u8>) -> Option<QueryResponse> {
        let leader = self.context.state.load().leader().filter(|leader| **leader != self.context.own.id)?.clone();
        self.context.pass_on(leader, request.into()).await
    }
}
