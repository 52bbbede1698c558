//! Instances, and the lists in which sources report them. Peers exchange and save them as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use evenkeel_cluster::catalog::schema::{UnknownKeys, read_catalog};
use evenkeel_core::balance::hash::hash_bytes;
use evenkeel_core::model::Route;
use evenkeel_core::model::bounds::ID_BYTES_MAX;
use evenkeel_core::model::{Catalog, CommandName, IdError, NodeAddress, NodeId, PeerId, PoolName, RegionName};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Returns true if a route is that of a host in the label of a container.
pub fn is_route_of_label(route: &Route) -> bool {
    route.priority == Route::PRIORITY_OF_HOSTS && route.name.as_str().starts_with("docker.")
}

/// The listings of each peer.
pub type Reports = BTreeMap<PeerId, Vec<Listing>>;

/// The place from which a peer has a listing. Of the listings of one source at several peers, the newest counts.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// The Docker engine of a peer, with its address.
    Docker(PeerId, String),
    /// The command with this name.
    Exec(CommandName),
    /// The instance with this id itself.
    Registered(NodeId),
}

impl Source {
    /// Returns the name of the kind of source in settings and in the API.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Docker(..) => "docker",
            Self::Exec(_) => "exec",
            Self::Registered(_) => "registered",
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Docker(_, engine) => write!(f, "the Docker engine at {engine}"),
            Self::Exec(command) => write!(f, "command {command}"),
            Self::Registered(_) => f.write_str("its registration"),
        }
    }
}

/// Everything that one source has found.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Listing {
    pub(super) source: Source,
    /// Time of the last news from the source, in milliseconds since 1970, by the clock of the peer that has it.
    pub(super) renewed_ms: u64,
    /// Time for which the listing counts without a renewal; `None`: until the source replaces it.
    pub(super) ttl_ms: Option<u64>,
    pub(super) instances: Vec<ListedInstance>,
    /// Servers with the keys of `[[server]]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) servers: Vec<Value>,
    /// The private region of the peer that has run a command. Commands of the same name elsewhere list other machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) private_region: Option<RegionName>,
    /// The address of the peer of a service. The receiver adds it, so that it can dial that peer after a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) peer_address: Option<SocketAddr>,
}

impl Listing {
    pub(super) fn new(source: Source, instances: Vec<ListedInstance>, renewed_ms: u64) -> Self {
        Self {
            source,
            renewed_ms,
            ttl_ms: None,
            instances,
            servers: Vec::new(),
            private_region: None,
            peer_address: None,
        }
    }

    /// Returns what the listings of several peers have in common if only the newest of them counts.
    pub(super) fn rivalry(&self) -> (&Source, Option<&RegionName>) {
        (&self.source, self.private_region.as_ref())
    }

    /// Returns the number of instances and servers.
    pub(super) fn size(&self) -> usize {
        self.instances.len() + self.servers.len()
    }

    /// Returns the pool of a registration; `None`: the listing has another source.
    pub(super) fn registered_pool(&self) -> Option<&PoolName> {
        let Source::Registered(_) = self.source else {
            return None;
        };
        let instance = self.instances.first()?;
        instance.place.as_ref().ok().map(|place| &place.pool)
    }

    /// Returns the node of the service that the program of a peer has registered; `None`: the listing is another one.
    pub(super) fn service(&self) -> Option<&NodeId> {
        let instance = self.instances.first()?;
        instance.place.as_ref().ok()?.program.map(|_| &instance.id)
    }

    /// Returns true if another listing is at most a renewal of this one.
    pub(super) fn has_same_content(&self, other: &Self) -> bool {
        (self.rivalry(), self.ttl_ms, &self.instances, &self.servers)
            == (other.rivalry(), other.ttl_ms, &other.instances, &other.servers)
            && self.peer_address == other.peer_address
    }
}

/// One address that a source has found, which becomes a node.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct ListedInstance {
    pub(super) id: NodeId,
    /// The place of the instance, or the reason why it has none.
    pub(super) place: Result<Place, String>,
}

/// The traffic that an instance wants, and where it gets it.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Place {
    pub(super) pool: PoolName,
    /// The hosts that a container claims for its pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) site: Option<Site>,
    /// The address of the instance; `None`: it does not run, and only keeps its claim.
    pub(super) address: Option<NodeAddress>,
    pub(super) weight: u16,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) labels: BTreeMap<String, String>,
    pub(super) region: Option<RegionName>,
    /// True if only the peer that reports the instance can reach it.
    pub(super) is_local: bool,
    pub(super) is_draining: bool,
    /// True if that peer carries the connections of the others to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) through_peer: bool,
    /// `None`: the instance is not the program that embeds that peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) program: Option<ProgramService>,
}

/// The facts about a service that only its own program knows.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct ProgramService {
    pub(super) is_http2: bool,
    /// True if it gets no requests at present. For peers of earlier releases, its place is draining then.
    pub(super) is_unready: bool,
    /// True if its region is private. A peer that has just started may not have the catalog, which says that too.
    pub(super) is_private: bool,
    /// True if its drain has timed out, so that peers end the requests that are left.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_drain_over: bool,
}

impl Place {
    /// Creates the place of an instance that all peers reach.
    pub(super) fn new(pool: PoolName, address: Option<NodeAddress>, region: Option<RegionName>) -> Self {
        Self {
            pool,
            site: None,
            address,
            weight: 1,
            labels: BTreeMap::new(),
            region,
            is_local: false,
            is_draining: false,
            through_peer: false,
            program: None,
        }
    }
}

/// The claim of a container to the requests for some hosts.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Site {
    pub(super) hosts: Vec<String>,
    /// Containers of the same service share their hosts.
    pub(super) service: String,
    /// Creation time of the container, in seconds since 1970.
    pub(super) created_s: i64,
    /// Path of the HTTP health check; `None`: the check only connects.
    pub(super) health_path: Option<String>,
}

impl Site {
    /// Returns a catalog with the pool and the route for one of the hosts. A container gets no request before its first
    /// good check, and the routes of users come first.
    pub(super) fn to_catalog(&self, host: &str, pool: &PoolName) -> Result<Catalog, String> {
        let mut health = json!({ "type": "tcp", "interval": "1s" });
        if let Some(path) = &self.health_path {
            health["type"] = json!("http");
            health["path"] = json!(path);
        }
        let name = to_name::<PoolName>(&format!("docker.{host}"))?;
        let when = json!({ "host": host });
        read_parts(json!({
            "pool": [{ "name": pool, "panic": "closed", "health": health }],
            "route": [{ "name": name, "priority": Route::PRIORITY_OF_HOSTS, "when": when, "then": { "pool": pool } }],
        }))
    }
}

/// The peer whose sources find instances.
#[derive(Clone, Debug)]
pub(super) struct OwnPeer {
    pub(super) peer: PeerId,
    /// Region of the peer; `None`: its settings name none.
    pub(super) region: Option<RegionName>,
    /// The address at which other peers reach this one; `None`: a cluster of one.
    pub(super) address: Option<IpAddr>,
}

impl OwnPeer {
    /// Returns true if this address leads to another program at the other peers.
    pub(super) fn is_local(&self, address: IpAddr) -> bool {
        address.is_loopback() && self.address.is_some_and(|own| !own.is_loopback())
    }
}

/// Reads a catalog in JSON. The error describes its first fault.
pub(super) fn read_parts(document: Value) -> Result<Catalog, String> {
    let Value::Object(document) = document else {
        return Err("it is not an object".to_owned());
    };
    let read = read_catalog(&document, UnknownKeys::Refused).map(|read| read.catalog);
    read.map_err(|error| {
        error
            .faults
            .first()
            .map(|fault| format!("{}: {}", fault.key, fault.wrong))
            .unwrap_or_default()
    })
}

/// Turns any text into a name. The end of a long text is replaced by its hash, so that names stay different.
pub(super) fn to_name<T: FromStr<Err = IdError>>(text: &str) -> Result<T, String> {
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() || c == '.' || c == '_' {
            c.to_ascii_lowercase()
        } else {
            '-'
        }
    };
    let mut name: String = text
        .chars()
        .map(plain)
        .skip_while(|c| !c.is_ascii_alphanumeric())
        .collect();

    if name.len() > ID_BYTES_MAX {
        let hash = hash_bytes(text.as_bytes()) >> 32;
        let suffix = format!("-{hash:08x}");
        name.truncate(ID_BYTES_MAX - suffix.len());
        name.push_str(&suffix);
    }
    name.parse().map_err(|error: IdError| error.to_string())
}
