//! Peers in the API: this one, those known from gossip, and those whose connection was refused.

pub(crate) mod cluster;
#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod metrics;
#[cfg(feature = "dashboard")]
pub(crate) mod page;

use std::env;
use std::net::SocketAddr;
use std::time::Instant;

use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::link::{LinkState, PeerLink, SeenRefusal};
use evenkeel_core::model::{PeerId, PeerState, RegionName, Revision};
use evenkeel_core::peer_trunk::TrunkStatus;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, Open, Operation, endpoints_of, to_ms, whole_ms,
};
use crate::peer::{ClusterHandles, Handles};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![cluster::GetCluster, ListPeers, GetPeer]
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListPeers {}

impl Operation for ListPeers {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/peers", "List peers, including refused ones");
    type Response = ListResponse<PeerResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(call.paginate(all_peers(&call.handles), |peer| peer.key.clone(), |peer| peer))
    }
}

#[derive(Deserialize, JsonSchema)]
struct GetPeer {
    id: String,
}

impl Operation for GetPeer {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/peers/{id}", "Get a peer");
    type Response = PeerResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let peers = all_peers(&call.handles);
        let found = peers.iter().find(|peer| peer.key == self.id).cloned();
        found.ok_or_else(|| ApiError::unknown("peer", &self.id, peers.iter().map(|peer| peer.key.as_str())))
    }
}

/// A peer. Unknown values are `null`.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Peer")]
pub(crate) struct PeerResponse {
    /// Key in the list: the id, or the address and reason of a refused connection, and the side that refused it.
    #[serde(skip)]
    pub(crate) key: String,
    pub(crate) id: Option<PeerId>,
    pub(crate) region: Option<RegionName>,
    pub(crate) state: Open<PeerState>,
    /// True for the peer that responds.
    pub(crate) this: bool,
    /// The addresses at which other peers reach it.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The address of its API.
    pub(crate) api: Option<String>,
    pub(crate) software: Option<String>,
    pub(crate) incarnation: Option<u64>,
    /// True if it has no data folder, like most peers that programs embed.
    #[serde(default)]
    pub(crate) transient: bool,
    /// True while it shuts down.
    pub(crate) leaving: bool,
    /// True if it is retired, so that its machine may go.
    #[serde(default)]
    pub(crate) retired: bool,
    /// True if its health votes do not count, because they contradict most other peers.
    pub(crate) doubtful: bool,
    /// The revision of the catalog that it uses; `null` if it uses its settings file, or if unknown.
    pub(crate) catalog_version: Option<Revision>,
    /// The time since it was last heard from; `null` for the peer that responds.
    pub(crate) last_heard_ms: Option<u64>,
    pub(crate) link: Option<LinkResponse>,
    /// The paths on which one of the two peers carries connections to nodes for the other.
    #[serde(default)]
    pub(crate) paths: Vec<PathResponse>,
    /// Why the connection was refused, if it was.
    pub(crate) refused: Option<RefusalResponse>,
}

/// The connection to a peer.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Link")]
pub(crate) struct LinkResponse {
    /// `up`, `dialing` or `lost`.
    pub(crate) state: String,
    /// The time since the state changed.
    pub(crate) since_ms: u64,
    pub(crate) rtt_ms: Option<f64>,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) messages_dropped: u64,
}

/// A path for traffic between the peer that responds and another one.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Path")]
pub(crate) struct PathResponse {
    /// `out` if the other peer connects to the nodes, and `in` if the peer that responds does.
    pub(crate) direction: String,
    /// The number of open connections to nodes.
    pub(crate) connections: usize,
    /// The time since the last sign of life, if the path is silent. It then gets no new requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) silent_ms: Option<f64>,
    pub(crate) rtt_ms: f64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
}

impl PathResponse {
    fn from_status(trunk: &TrunkStatus) -> Self {
        Self {
            direction: trunk.direction().to_owned(),
            connections: trunk.streams,
            silent_ms: trunk.silence.map(to_ms),
            rtt_ms: to_ms(trunk.round_trip),
            bytes_sent: trunk.bytes_sent,
            bytes_received: trunk.bytes_received,
        }
    }
}

/// Why a connection between two peers was refused.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "PeerRefused")]
pub(crate) struct RefusalResponse {
    pub(crate) reason: String,
    pub(crate) hint: String,
    /// The side that refused: `this` or `other`.
    pub(crate) by: String,
    pub(crate) count: u64,
    pub(crate) last_ms_ago: u64,
}

/// Returns all peers, this one first.
pub(crate) fn all_peers(handles: &Handles) -> Vec<PeerResponse> {
    let all_doubtful = handles.view.load().doubtful();
    let doubtful = |id: &PeerId| all_doubtful.contains(id);
    let Some(cluster) = &handles.cluster else {
        return vec![own_peer(handles, None, doubtful(&handles.id))];
    };

    let now = sys::now();
    let applied = handles.catalog.applied();
    let links = cluster.link.known();
    let trunks = handles.trunk_statuses();

    let mut peers = vec![own_peer(handles, Some(cluster), doubtful(&handles.id))];
    let state = handles.state();
    for row in state.peers.iter() {
        let link = links.peers.iter().find(|link| link.id == row.id);
        let catalog_version = row.catalog.map(|revision| applied.change_number_at(revision));
        let paths = trunks
            .iter()
            .filter(|trunk| trunk.peer == row.id)
            .map(PathResponse::from_status)
            .collect();
        peers.push(PeerResponse {
            retired: state.is_retired(&row.id),
            catalog_version,
            paths,
            ..known_peer(row, link, doubtful(&row.id), now)
        });
    }

    peers.extend(links.refusals.iter().map(|refusal| refused_peer(refusal, now)));
    peers
}

/// Returns the URL of a peer's API, with the address of the peer instead of `0.0.0.0` or `[::]`, on which the API
/// listens but to which nothing can connect.
fn reachable_api(api: &str, peer: SocketAddr) -> String {
    let listen = api
        .split_once("://")
        .and_then(|(scheme, listen)| Some((scheme, listen.parse::<SocketAddr>().ok()?)));
    match listen.filter(|(_, listen)| listen.ip().is_unspecified()) {
        Some((scheme, listen)) => format!(
            "{scheme}://{}",
            SocketAddr::new(peer.ip().to_canonical(), listen.port())
        ),
        None => api.to_owned(),
    }
}

fn own_peer(handles: &Handles, cluster: Option<&ClusterHandles>, doubtful: bool) -> PeerResponse {
    PeerResponse {
        key: handles.id.to_string(),
        id: Some(handles.id.clone()),
        region: Some(handles.region.clone()),
        state: PeerState::Alive.into(),
        this: true,
        addresses: cluster.map(|cluster| cluster.advertise).into_iter().collect(),
        api: cluster
            .filter(|cluster| !cluster.api.is_empty())
            .map(|cluster| reachable_api(&cluster.api, cluster.advertise)),
        software: Some(concat!("evenkeel ", env!("CARGO_PKG_VERSION")).to_owned()),
        incarnation: cluster.map(|cluster| cluster.incarnation),
        transient: handles.data_folder.is_none(),
        leaving: handles.readiness.check() == Err(crate::peer::NotReadyError::Draining),
        retired: handles.state().is_retired(&handles.id),
        doubtful,
        catalog_version: handles.catalog.applied().last_change_number(),
        last_heard_ms: None,
        link: None,
        paths: Vec::new(),
        refused: None,
    }
}

fn known_peer(row: &PeerRow, link: Option<&PeerLink>, doubtful: bool, now: Instant) -> PeerResponse {
    PeerResponse {
        key: row.id.to_string(),
        id: Some(row.id.clone()),
        region: row.region.clone(),
        state: row.state.into(),
        this: false,
        addresses: vec![row.address],
        api: row.api.as_deref().map(|api| reachable_api(api, row.address)),
        software: row.software.clone(),
        incarnation: Some(row.incarnation),
        transient: row.is_transient,
        leaving: row.leaving,
        retired: false,
        doubtful,
        catalog_version: None,
        last_heard_ms: Some(whole_ms(now.saturating_duration_since(row.heard))),
        link: link.map(|link| LinkResponse::from_link(link, now)),
        paths: Vec::new(),
        refused: None,
    }
}

fn refused_peer(refusal: &SeenRefusal, now: Instant) -> PeerResponse {
    PeerResponse {
        // Both sides may have refused the other one for the same reason.
        key: format!(
            "{} {}{}",
            refusal.address,
            refusal.reason,
            if refusal.by_other { " by other" } else { "" }
        ),
        id: None,
        region: None,
        state: PeerState::Refused.into(),
        this: false,
        addresses: vec![refusal.address],
        api: None,
        software: None,
        incarnation: None,
        transient: false,
        leaving: false,
        retired: false,
        doubtful: false,
        catalog_version: None,
        last_heard_ms: Some(whole_ms(now.saturating_duration_since(refusal.last))),
        link: None,
        paths: Vec::new(),
        refused: Some(RefusalResponse {
            reason: refusal.reason.name().to_owned(),
            hint: refusal.reason.hint().to_owned(),
            by: if refusal.by_other { "other" } else { "this" }.to_owned(),
            count: refusal.count,
            last_ms_ago: whole_ms(now.saturating_duration_since(refusal.last)),
        }),
    }
}

impl LinkResponse {
    fn from_link(link: &PeerLink, now: Instant) -> Self {
        Self {
            state: match link.state {
                LinkState::Up => "up",
                LinkState::Dialing => "dialing",
                LinkState::Lost => "lost",
            }
            .to_owned(),
            since_ms: whole_ms(now.saturating_duration_since(link.since)),
            rtt_ms: link.rtt.map(to_ms),
            bytes_sent: link.bytes_sent,
            bytes_received: link.bytes_received,
            messages_dropped: link.dropped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_api_on_all_addresses_is_shown_with_the_address_of_its_peer() {
        for (peer, api, expected) in [
            ("10.0.0.2:7940", "https://0.0.0.0:8080", "https://10.0.0.2:8080"),
            ("[2001:db8::2]:7940", "https://[::]:8443", "https://[2001:db8::2]:8443"),
            ("[::ffff:10.0.0.3]:7940", "http://[::]:8080", "http://10.0.0.3:8080"),
            ("10.0.0.2:7940", "http://127.0.0.1:8080", "http://127.0.0.1:8080"),
            (
                "10.0.0.2:7940",
                "unix:/run/evenkeel/api.sock",
                "unix:/run/evenkeel/api.sock",
            ),
        ] {
            assert_eq!(reachable_api(api, peer.parse().unwrap()), expected, "{api} of {peer}");
        }
    }
}
