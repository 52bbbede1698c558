//! The peers of the cluster as the API shows them, and the addresses of their dashboards.

use std::net::SocketAddr;

use axum::http::Uri;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A peer, with the fields of `/api/v1/peers`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PeerInfo {
    /// The id; `None` for a peer whose connection was refused.
    pub(crate) id: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) state: String,
    pub(crate) this: bool,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) api: Option<String>,
    pub(crate) software: Option<String>,
    pub(crate) leaving: bool,
    pub(crate) doubtful: bool,
    pub(crate) catalog_version: Option<u64>,
    pub(crate) last_heard_ms: Option<u64>,
    pub(crate) link: Option<LinkInfo>,
    pub(crate) refused: Option<RefusalInfo>,
}

impl PeerInfo {
    /// Returns a text that no other peer on a page has, and that stays the same when the page updates itself. The id of
    /// a peer whose connection was refused is unknown, and its port may change.
    pub(crate) fn key(&self) -> String {
        match (&self.id, &self.refused) {
            (Some(id), _) => id.clone(),
            (None, Some(refused)) => format!("{}:{}:{}", self.machine_address(), refused.reason, refused.by),
            (None, None) => self.machine_address(),
        }
    }

    /// Returns the name for readers: the id, or the address if the id is unknown.
    pub(crate) fn name(&self) -> String {
        self.id.clone().unwrap_or_else(|| format!("unknown ({})", self.machine_address()))
    }

    fn machine_address(&self) -> String {
        self.addresses.first().map(|address| address.ip().to_string()).unwrap_or_default()
    }
}

/// The connection to a peer.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LinkInfo {
    pub(crate) state: String,
    pub(crate) since_ms: u64,
    pub(crate) rtt_ms: Option<f64>,
}

/// The reason why a connection to a peer was refused.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RefusalInfo {
    pub(crate) reason: String,
    pub(crate) hint: String,
    pub(crate) by: String,
}

/// Returns the fields of a response of the API that a page needs, so that both show the same values.
pub(crate) fn convert_response<T: DeserializeOwned + Default>(response: &impl Serialize) -> T {
    serde_json::to_value(response).and_then(serde_json::from_value).unwrap_or_default()
}

/// Returns the address of a peer's dashboard; `None` if browsers that reach the dashboard of `own` may not reach it.
pub(crate) fn dashboard_address(peer: &PeerInfo, own: &PeerInfo) -> Option<String> {
    let address: Uri = peer.api.as_deref()?.parse().ok()?;
    let scheme = address.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
    let authority: SocketAddr = address.authority()?.as_str().parse().ok()?;
    let machine = |peer: &PeerInfo| peer.addresses.first().map(|address| address.ip().to_canonical());
    let is_same_machine = machine(peer).is_some() && machine(peer) == machine(own);
    let ip = match authority.ip().to_canonical() {
        ip if ip.is_loopback() => Some(ip).filter(|_| is_same_machine),
        ip => Some(ip),
    }?;
    Some(format!("{scheme}://{}", SocketAddr::new(ip, authority.port())))
}

/// The leader and the electors, with the fields of `/api/v1/leader`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LeaderInfo {
    pub(crate) leader: Option<LeadingPeerInfo>,
    pub(crate) term: u64,
    pub(crate) since: String,
    pub(crate) electors: Vec<LeadingPeerInfo>,
    pub(crate) warnings: Vec<String>,
}

/// A leader or an elector.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LeadingPeerInfo {
    pub(crate) id: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(address: &str, api: &str) -> PeerInfo {
        PeerInfo { addresses: vec![address.parse().unwrap()], api: Some(api.to_owned()), ..PeerInfo::default() }
    }

    #[test]
    fn only_dashboards_that_a_browser_can_reach_are_linked() {
        let own = peer("10.0.0.1:7940", "https://10.0.0.1:8080");
        for (address, api, expected) in [
            ("10.0.0.2:7940", "https://10.0.0.2:8080", Some("https://10.0.0.2:8080")),
            ("10.0.0.2:7940", "http://127.0.0.1:8080", None),
            ("10.0.0.1:7941", "http://127.0.0.1:8081", Some("http://127.0.0.1:8081")),
            ("10.0.0.2:7940", "unix:/run/evenkeel/api.sock", None),
            ("10.0.0.2:7940", "javascript://127.0.0.1:8080", None),
            ("10.0.0.2:7940", "", None),
        ] {
            assert_eq!(dashboard_address(&peer(address, api), &own).as_deref(), expected, "{api}");
        }
    }
}
