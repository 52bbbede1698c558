//! The summary in which a peer tells the others what it offers to clients, and what is wrong with it.
//!
//! It has codes and names, and no messages: those may quote settings, or the response of a server.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::model::{PoolName, RegionName, Severity};

/// The summary of one peer. Readers ignore fields that they do not know.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct PeerSummary {
    /// The listeners and folders of the peer; `None` if they are too many for a summary.
    pub setup: Option<ServingSetup>,
    /// The problems that other peers cannot find themselves.
    pub problems: Vec<ProblemSummary>,
}

impl PeerSummary {
    /// Returns the text that gossip publishes.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// The parts of a peer's own settings that sites need.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct ServingSetup {
    /// The listeners of the peer.
    pub listeners: Vec<ListenerSummary>,
    /// The floating addresses that the peer may hold.
    pub addresses: Vec<IpAddr>,
    /// The names of its `[[files]]`, without the shared ones.
    pub folders: Vec<String>,
    /// The pools of its proxy listeners, whose nodes are exits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exit_pools: Vec<PoolName>,
    /// A hash of the shared listeners and addresses in its catalog; `None` if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_version: Option<String>,
}

impl ServingSetup {
    /// Returns true if a listener accepts HTTP requests, with or without TLS.
    pub fn has_http(&self) -> bool {
        self.listeners.iter().any(|listener| listener.http)
    }

    /// Returns true if a listener gets the requests of HTTPS clients.
    pub fn has_https(&self) -> bool {
        self.listeners.iter().any(|listener| listener.https)
    }

    /// Returns true if a listener has this name.
    pub fn has_listener(&self, name: &str) -> bool {
        self.listeners.iter().any(|listener| listener.name == name)
    }
}

/// A listener in the summary of its peer.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ListenerSummary {
    /// The name of the listener.
    pub name: String,
    /// The address in its settings.
    pub address: SocketAddr,
    /// True if its protocol is HTTP, with or without TLS.
    pub http: bool,
    /// True if it gets the requests of HTTPS clients, directly or from a trusted proxy.
    pub https: bool,
}

/// A problem in the summary of its peer.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ProblemSummary {
    /// The name of the code. It is text, because later versions have more codes.
    pub code: String,
    /// The importance of the problem at its peer.
    pub severity: Severity,
    /// True if the peer is not healthy because of the problem.
    pub degrades: bool,
    /// The affected pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolName>,
    /// The affected region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<RegionName>,
    /// The affected listener, folder, provider or component; may be empty.
    pub name: String,
    /// The first of the sites, listeners and routes that are not served because of the problem.
    pub unserved: Vec<String>,
    /// The number of the other unserved ones.
    pub more_unserved: usize,
}
