//! Lets a starting peer wait for the services in its region. Each peer reports its own services, so those of other
//! regions may be known earlier, and would get the first calls.
//!
//! A new peer cannot know what it has not heard of yet, so it asks peers that have run for longer.

use std::time::Duration;

use evenkeel_cluster::link::{LinkState, LinksSnapshot};
use evenkeel_cluster::state::State;
use evenkeel_control::discovery::DiscoveryRequest;
use evenkeel_core::model::{PeerId, PoolName, Preset};
use evenkeel_core::view::NodeView;
use tokio::time::{sleep, timeout};

use crate::peer::Handles;

/// Longest wait. It is reached if a service works for other peers, but not for this one.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Value of [`WAIT_MAX`] if the peers send their state less often.
const WAIT_MAX_WAN: Duration = Duration::from_secs(6);
/// Number of peers that are asked, because one may be busy or new itself.
const ASKED_MAX: usize = 2;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the peer has a usable node of its region in each pool in which other peers know one. A service that is
/// down or not ready causes no delay.
pub(super) async fn wait_for_local_services(handles: &Handles) {
    let Some(cluster) = &handles.cluster else { return };
    let limit = if cluster.preset == Preset::Wan {
        WAIT_MAX_WAN
    } else {
        WAIT_MAX
    };
    let asked = peers_to_ask(&handles.state(), &cluster.link.known());

    let informed = async {
        while is_pool_missing(handles, &asked).await {
            sleep(ASK_INTERVAL).await;
        }
    };
    let _ = timeout(limit, informed).await;
}

/// Returns some linked peers: those with a data folder first, and then those that have started earliest.
fn peers_to_ask(state: &State, links: &LinksSnapshot) -> Vec<PeerId> {
    let is_ordinary = |id: &PeerId| state.peers.iter().any(|row| row.id == *id && !row.is_transient);
    let mut linked: Vec<_> = links.peers.iter().filter(|link| link.state == LinkState::Up).collect();
    linked.sort_by_key(|link| (!is_ordinary(&link.id), link.incarnation));
    linked.iter().take(ASKED_MAX).map(|link| link.id.clone()).collect()
}

async fn is_pool_missing(handles: &Handles, asked: &[PeerId]) -> bool {
    let request = DiscoveryRequest::HasMorePools(handles.region.clone(), locally_served_pools(handles));
    let calls = handles.context().call_each(&request, asked.iter(), RESPONSE_TIMEOUT);
    let responses = calls.join_all().await;
    responses.iter().any(|(_, response)| *response == Some(true))
}

/// Returns the pools that have a usable node in the region of this peer.
fn locally_served_pools(handles: &Handles) -> Vec<PoolName> {
    let serves = |node: &NodeView| node.is_usable() && node.settings().region.as_ref() == Some(&handles.region);
    let view = handles.view.load();
    let served = view.pools().filter(|pool| pool.nodes.iter().any(|node| serves(node)));
    served.map(|pool| pool.settings().name.clone()).collect()
}
