//! The context that all parts of a peer share, with requests to several peers at the same time.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::model::bounds::VIEW_EVENTS_MAX;
use evenkeel_core::model::{Member, Members, PeerId, PeerState};
use evenkeel_core::route::MaintenanceCell;
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::telemetry::events::EventLog;
use evenkeel_core::telemetry::failed_requests::FailedRequests;
use evenkeel_core::tls::SharedTls;
use evenkeel_core::view::{self, TrafficCounter, ViewCell};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::catalog::{AppliedCatalog, UpcomingCatalog};
use crate::gossip::PeerRow;
use crate::link::{CallError, Link, LinkState, PeerCall, PeerRequestError, Relayed};
use crate::readiness::Readiness;
use crate::state::StateCell;
use crate::supervise::next_change;
use crate::wire::QueryResponse;

/// Maximum number of peers that are asked in turn to pass on a request. It may have the size of a catalog.
const FORWARDERS_MAX: usize = 3;
/// Timeout of a request that this peer passes on. Its sender may give up earlier.
const FORWARD_LIMIT: Duration = Duration::from_secs(15);

/// The responses of the peers that received a request, and the peers that did not respond. Both are sorted by peer.
pub type Responses<T> = (Vec<(PeerId, T)>, Vec<PeerId>);

/// The context that all parts of a peer share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PeerContext {
    /// Id and region of this peer.
    pub own: Member,
    /// The state of the cluster.
    pub state: StateCell,
    /// The state of all nodes.
    pub view: ViewCell,
    /// Queue of the part that writes the view.
    pub view_events: mpsc::Sender<view::Event>,
    /// The link to the other peers; `None`: a cluster of one.
    pub link: Option<Arc<dyn Link>>,
    /// The recent events of this peer.
    pub events: EventLog,
    /// The recent failed and slow requests of this peer.
    pub failed_requests: FailedRequests,
    /// The hosts that are in maintenance.
    pub maintenance: MaintenanceCell,
    /// Counter of this peer's traffic.
    pub traffic: TrafficCounter,
    /// Readiness for traffic.
    pub readiness: Readiness,
    /// Ordered certificates, answers to challenges, and keys for session tickets.
    pub tls: SharedTls,
    /// Notified when the peer applies a committed catalog, for threads that the other changes of `state` must not wake.
    pub applied_revisions: watch::Sender<()>,
    /// Queue of the process that applies shared settings. An embedded peer has none.
    pub upcoming_catalogs: Arc<OnceLock<mpsc::Sender<UpcomingCatalog>>>,
}

impl PeerContext {
    /// Creates the context of a peer without a link. Also returns the other end of [`Self::view_events`].
    pub fn new(own: Member, applied: AppliedCatalog) -> (Self, mpsc::Receiver<view::Event>) {
        let state = StateCell::new(own.clone(), applied);
        let view = view::first_view(
            &state.load().applied.catalog,
            Arc::new(Members::alone(own.clone())),
            sys::now(),
        );
        let (view_events, view_queue) = mpsc::channel(VIEW_EVENTS_MAX);

        let context = Self {
            failed_requests: FailedRequests::new(&state.load().applied.catalog),
            maintenance: MaintenanceCell::default(),
            state,
            own,
            view: ViewCell::new(view),
            view_events,
            link: None,
            events: EventLog::default(),
            traffic: TrafficCounter::default(),
            readiness: Readiness::default(),
            tls: SharedTls::default(),
            applied_revisions: watch::Sender::default(),
            upcoming_catalogs: Arc::default(),
        };
        (context, view_queue)
    }

    /// Waits until the view has the catalog that this peer applies.
    pub async fn wait_until_view_has_catalog(&self) {
        let mut catalogs = self.view.catalogs();
        while !self.view.load().is_of(&self.state.load().applied.catalog) {
            next_change(&mut catalogs).await;
        }
    }

    /// Sends a request to another peer; `None`: it does not respond in time. If the peer is alive and has no link to
    /// this one, as when both are behind NAT, a third peer carries [some requests](crate::wire::Query::may_be_relayed).
    pub fn call<C: PeerCall + Send + Sync + 'static>(
        &self,
        peer: &PeerId,
        request: C,
        limit: Duration,
    ) -> impl Future<Output = Option<C::Response>> + Send + use<C> {
        let context = self.clone();
        let peer = peer.clone();

        async move {
            let link = context.link.as_ref()?;
            match link.call(&peer, &request, limit).await {
                // Without a direct link, try a relay below.
                Err(CallError::Link(PeerRequestError::NotLinked)) => {}
                response => return response.ok(),
            }

            let is_living = living_peers(&context.state.load().peers).any(|id| *id == peer);
            if !is_living || !request.query().ok()?.may_be_relayed() {
                return None;
            }

            let relayed = Relayed {
                from: &context.own.id,
                to: &peer,
                request: &request,
            };
            context.call_any(&relayed, limit).await?.ok()
        }
    }

    /// Asks linked peers in turn to forward a request, beginning with a random peer. Returns the response or
    /// the error that ended the attempts, or `None` if no peer took the request, so that it had no effect.
    pub(crate) async fn call_any<C: PeerCall>(
        &self,
        request: &C,
        limit: Duration,
    ) -> Option<Result<C::Response, CallError>> {
        let link = self.link.as_ref()?;

        // Skip peers that gossip reports as failing, even if their link is still up: gossip notices a partition first.
        // A request to such a peer could time out, and nobody would know whether it was executed.
        let mut peers = link.known().peers;
        let state = self.state.load();
        let is_failing = |id: &PeerId| {
            state
                .peers
                .iter()
                .any(|row| row.id == *id && row.state != PeerState::Alive)
        };
        peers.retain(|peer| peer.state == LinkState::Up && !is_failing(&peer.id));

        let first = Rng::new().below(peers.len().max(1));
        let attempts = FORWARDERS_MAX.min(peers.len());
        for peer in peers.iter().cycle().skip(first).take(attempts) {
            match link.call(&peer.id, request, limit).await {
                // This peer did not take the request, so it is safe to ask the next peer.
                Err(error @ CallError::Link(_)) if error.had_no_effect() => {}
                response => return Some(response),
            }
        }
        None
    }

    /// Passes on the encoded request of another peer. Returns `None` if it certainly had no effect.
    pub async fn pass_on(&self, to: PeerId, request: Bytes) -> Option<QueryResponse> {
        let response = match self.link.as_ref()?.ask(to, request, FORWARD_LIMIT).await {
            Err(error) if CallError::Link(error).had_no_effect() => return None,
            response => response.ok().and_then(|response| QueryResponse::decode(&response).ok()),
        };
        // An empty response is invalid for every request, so its sender does not know the outcome.
        Some(response.unwrap_or(QueryResponse::Outcome(Vec::new())))
    }

    /// Adds the peers that are gone without a shutdown to those that did not respond to a request.
    pub fn with_lost_peers(&self, missing: Vec<PeerId>) -> Vec<PeerId> {
        let mut lost = self.state.load().lost_peers(sys::now());
        lost.extend(missing);
        lost.into_iter().collect()
    }

    /// Sends a request to each of `peers`. The returned set yields `None` for a peer that does not respond in time.
    pub fn call_each<'p, C: PeerCall + Clone + Send + Sync + 'static>(
        &self,
        request: &C,
        peers: impl Iterator<Item = &'p PeerId>,
        limit: Duration,
    ) -> JoinSet<(PeerId, Option<C::Response>)> {
        let calls = peers.map(|peer| (peer.clone(), self.call(peer, request.clone(), limit)));
        calls.map(|(peer, call)| async move { (peer, call.await) }).collect()
    }

    /// Sends a request to all peers that `is_asked` selects. Returns the responses, and the peers that did not respond.
    /// The response of this peer comes from `own_response`.
    ///
    /// Dead peers count as missing without being called. Peers that were shut down are left out, unless they are
    /// restarting and so still serve their clients.
    pub async fn call_all<C: PeerCall + Clone + Send + Sync + 'static>(
        &self,
        request: &C,
        is_asked: impl Fn(&PeerId) -> bool,
        limit: Duration,
        own_response: impl Future<Output = Option<C::Response>>,
    ) -> Responses<C::Response> {
        let rows = Arc::clone(&self.state.load().peers);
        let mut calls = self.call_each(request, living_peers(&rows).filter(|peer| is_asked(peer)), limit);

        let mut outcomes: Vec<(PeerId, Option<C::Response>)> = missing_peers(&rows)
            .filter(|peer| is_asked(peer))
            .map(|id| (id.clone(), None))
            .collect();
        if is_asked(&self.own.id) {
            outcomes.push((self.own.id.clone(), own_response.await));
        }
        while let Some(called) = calls.join_next().await {
            let Ok(outcome) = called else { continue };
            outcomes.push(outcome);
        }

        split_responses(outcomes)
    }
}

/// Separates the responses from the peers without a response. Both lists are sorted by peer.
fn split_responses<T>(mut outcomes: Vec<(PeerId, Option<T>)>) -> Responses<T> {
    outcomes.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    let mut responses = Vec::new();
    let mut missing = Vec::new();
    for (peer, response) in outcomes {
        match response {
            Some(response) => responses.push((peer, response)),
            None => missing.push(peer),
        }
    }
    (responses, missing)
}

/// Returns the peers that are alive or only suspected to be dead, and so can respond to a request.
pub fn living_peers(rows: &[PeerRow]) -> impl Iterator<Item = &PeerId> {
    rows.iter()
        .filter(|row| matches!(row.state, PeerState::Alive | PeerState::Suspect))
        .map(|row| &row.id)
}

/// Returns the peers that cannot respond to a request, and may still serve clients.
fn missing_peers(rows: &[PeerRow]) -> impl Iterator<Item = &PeerId> {
    let is_missing = |row: &&PeerRow| row.state == PeerState::Dead && (row.restarting || !row.leaving);
    rows.iter().filter(is_missing).map(|row| &row.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarting_peer_is_missing_and_one_that_was_shut_down_is_not() {
        let row = |id: &str, state: PeerState, [leaving, restarting]: [bool; 2]| PeerRow {
            state,
            leaving,
            restarting,
            ..PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now())
        };
        let rows = [
            row("alive", PeerState::Alive, [false, false]),
            row("crashed", PeerState::Dead, [false, false]),
            row("restarting", PeerState::Dead, [true, true]),
            row("stopped", PeerState::Dead, [true, false]),
        ];
        assert_eq!(
            missing_peers(&rows).map(PeerId::as_str).collect::<Vec<_>>(),
            ["crashed", "restarting"]
        );
    }
}
