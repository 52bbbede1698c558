//! Turns the listings of all peers into parts of the catalog. All peers decide alike between two claims to a host.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use evenkeel_cluster::catalog::Discovered;
use evenkeel_core::model::{
    AdminState, Node, NodeAddress, NodeId, NodeOrigin, NodeScope, PeerId, PoolName, Revision, Weight,
};
use evenkeel_core::model::{Check, PanicMode, Pool};
use serde_json::json;

use super::instance::{ListedInstance, Place, Site, Source, read_parts};
use super::lease::Lease;

/// Interval of the health check in a pool that nobody has declared.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An instance, as this peer sees it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InstanceStatus {
    /// Id of the instance, and of its node.
    pub id: NodeId,
    /// The pool that the instance wants to join; `None`: its labels are invalid.
    pub pool: Option<PoolName>,
    /// The address of the instance; `None`: its labels are invalid.
    pub address: Option<NodeAddress>,
    /// The source that has found the instance.
    pub source: Source,
    /// The peer that has the source.
    pub peer: PeerId,
    /// True if only that peer can reach the instance.
    pub is_local: bool,
    /// The end of the lease; `None`: the instance counts for as long as its source lists it.
    pub until: Option<Instant>,
    /// The reason why the instance is no node at this peer.
    pub refusal: Option<String>,
}

/// The owner of a host: the first container that has claimed it.
type Owners<'a> = BTreeMap<&'a str, (&'a NodeId, &'a Place, &'a Site)>;

/// Returns the nodes, pools, routes and servers that the listings add to the catalog.
pub(super) fn merge(own: &PeerId, leases: &[Lease<'_>]) -> Discovered {
    let mut host_owners = Owners::new();
    let mut discovered = Discovered::default();
    let mut speaks_http2 = BTreeMap::new();
    for (status, place) in decide(own, leases, &mut host_owners) {
        let Some(place) = place else { continue };
        if status.refusal.is_some() {
            continue;
        }

        if let Some(node) = to_node(&status, place) {
            discovered.nodes.push((place.pool.clone(), node));
        }
        if let Some(program) = place.program {
            // A pool uses HTTP/2 only if all programs in it do.
            *speaks_http2.entry(&place.pool).or_insert(true) &= program.is_http2;
            if status.peer == *own {
                discovered.own_services.push(status.id);
            }
        }
    }

    add_sites(&host_owners, &mut discovered);
    for (name, http2) in speaks_http2 {
        discovered.pools.push(undeclared_pool(name.clone(), http2));
    }
    add_servers(leases, &mut discovered);
    discovered
}

/// Adds the pools and routes for the hosts that containers have claimed.
fn add_sites(host_owners: &Owners<'_>, discovered: &mut Discovered) {
    for (host, (_, place, site)) in host_owners {
        let Ok(catalog) = site.to_catalog(host, &place.pool) else {
            continue;
        };
        discovered.pools.extend_from_slice(catalog.pools());
        discovered.routes.extend_from_slice(catalog.routes());
    }
}

/// Adds the servers of all listings. Skips a listing whose servers are invalid.
fn add_servers(leases: &[Lease<'_>], discovered: &mut Discovered) {
    let with_servers = leases.iter().filter(|lease| !lease.listing.servers.is_empty());
    for catalog in with_servers.filter_map(|lease| read_parts(json!({ "server": lease.listing.servers })).ok()) {
        discovered.servers.extend_from_slice(catalog.servers());
    }
}

/// Returns all instances that run, in the order of their creation.
pub(super) fn list_instances(own: &PeerId, leases: &[Lease<'_>]) -> Vec<InstanceStatus> {
    decide(own, leases, &mut Owners::new())
        .into_iter()
        .map(|(status, _)| status)
        .collect()
}

/// Decides which of the running instances become nodes, and fills in the owners of hosts. Returns the status of each
/// instance, which has a `refusal` unless it becomes a node, and its place if its labels are valid. An instance whose
/// place has no address is left out.
fn decide<'a>(
    own: &PeerId,
    leases: &'a [Lease<'a>],
    owners: &mut Owners<'a>,
) -> Vec<(InstanceStatus, Option<&'a Place>)> {
    let mut statuses = Vec::new();
    for (lease, instance) in distinct_instances(own, leases) {
        let claimed = match &instance.place {
            Ok(place) => claim_hosts(&instance.id, place, owners),
            Err(reason) => Err(reason.clone()),
        };

        let place = instance.place.as_ref().ok();
        // An instance without an address gets no status, but keeps the hosts that it has just claimed.
        if place.is_some_and(|place| place.address.is_none()) {
            continue;
        }

        let is_local = place.is_some_and(|place| place.is_local && !place.through_peer);
        let refusal = match claimed {
            Err(reason) => Some(reason),
            Ok(()) if is_local && lease.peer != own => {
                let advice = "publish its port, or set through_peer = true in [[discover]] there";
                Some(format!("only peer {} can reach it; {advice}", lease.peer))
            }
            Ok(()) => None,
        };

        let status = InstanceStatus {
            id: instance.id.clone(),
            pool: place.map(|place| place.pool.clone()),
            address: place.and_then(|place| place.address.clone()),
            source: lease.listing.source.clone(),
            peer: lease.peer.clone(),
            is_local,
            until: lease.until,
            refusal,
        };
        statuses.push((status, place));
    }
    statuses
}

/// Returns each instance once, the oldest containers first. Several peers may read one engine, and a command may
/// list an instance that has registered.
fn distinct_instances<'a>(own: &PeerId, leases: &'a [Lease<'a>]) -> Vec<(&'a Lease<'a>, &'a ListedInstance)> {
    let mut all: Vec<_> = leases
        .iter()
        .flat_map(|lease| lease.listing.instances.iter().map(move |instance| (lease, instance)))
        .collect();

    all.sort_by_key(|(lease, instance)| {
        let place = instance.place.as_ref().ok();
        let created_s = place
            .and_then(|place| place.site.as_ref())
            .map_or(i64::MAX, |site| site.created_s);
        (
            created_s,
            &instance.id,
            Reverse(EntryPreference::new(own, lease, place)),
        )
    });

    // Of the entries with one id, the first is kept: the oldest, and among equally old entries the preferred one.
    let mut seen = BTreeSet::new();
    all.retain(|(_, instance)| seen.insert(&instance.id));
    all
}

/// Decides between entries for the same instance. `true` is preferred, and an earlier field outweighs all later ones.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct EntryPreference {
    is_draining: bool,
    is_reachable: bool,
    /// False if the listing may be outdated, like that of a silent peer.
    has_no_expiry: bool,
}

impl EntryPreference {
    fn new(own: &PeerId, lease: &Lease<'_>, place: Option<&Place>) -> Self {
        Self {
            is_draining: place.is_some_and(|place| place.is_draining),
            is_reachable: place.is_some_and(|place| !place.is_local || place.through_peer || lease.peer == own),
            has_no_expiry: lease.until.is_none(),
        }
    }
}

/// Gives a container its hosts, unless another service has one of them.
fn claim_hosts<'a>(id: &'a NodeId, place: &'a Place, owners: &mut Owners<'a>) -> Result<(), String> {
    let Some(site) = &place.site else { return Ok(()) };
    for host in &site.hosts {
        if let Some((owner, owner_place, owner_site)) = owners.get(host.as_str())
            && (owner_site.service != site.service || owner_place.pool != place.pool)
        {
            return Err(format!(
                "{owner} was created earlier and has the host {host}; remove that container, or give both the same \
                 labels, including evenkeel.service"
            ));
        }
    }

    for host in &site.hosts {
        owners.entry(host).or_insert((id, place, site));
    }
    Ok(())
}

fn to_node(InstanceStatus { id, peer, is_local, .. }: &InstanceStatus, place: &Place) -> Option<Node> {
    // A service gets its deadline only when that has passed: with a deadline ahead, a node still gets sessions by hash.
    let is_drain_over = place.program.is_some_and(|program| program.is_drain_over);
    let draining = AdminState::Draining {
        begun: Revision::ZERO,
        timeout: is_drain_over.then_some(Duration::ZERO),
    };
    let labels = place
        .labels
        .iter()
        .map(|(key, value)| (Arc::from(key.as_str()), Arc::from(value.as_str())));

    Some(Node {
        weight: Weight::new(place.weight)?,
        labels: Arc::new(labels.collect()),
        is_service: place.program.is_some(),
        region: place.region.clone(),
        admin: match place.program {
            Some(program) if program.is_unready => AdminState::Disabled,
            _ if place.is_draining => draining,
            _ => AdminState::Enabled,
        },
        origin: if *is_local {
            NodeOrigin::DiscoveredLocally
        } else {
            NodeOrigin::Discovered
        },
        scope: match place.program {
            Some(program) if program.is_private => NodeScope::Region,
            _ if place.through_peer => NodeScope::Peer(peer.clone()),
            _ => NodeScope::Cluster,
        },
        ..Node::new(id.clone(), place.address.clone()?)
    })
}

/// Returns the pool for services, if the catalog has none with this name. A service gets no request before its first
/// good check.
pub(super) fn undeclared_pool(name: PoolName, http2: bool) -> Pool {
    let checks = Check {
        interval: CHECK_INTERVAL,
        ..Check::default()
    }
    .into();
    Pool {
        http2,
        checks,
        panic: PanicMode::Closed,
        ..Pool::new(name)
    }
}

#[cfg(test)]
mod tests {
    use super::super::instance::Listing;
    use super::*;

    /// Reads `id peer service created flags`: `s` for a stopped container, `l` for one without a published port.
    fn listing(text: &str) -> (PeerId, Listing) {
        let [id, peer, service, created, flags] = text.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{text}")
        };
        let (hosts, created_s) = (vec!["wiki.example".to_owned()], created.parse().unwrap());
        let site = Some(Site {
            hosts,
            service: service.to_owned(),
            created_s,
            health_path: None,
        });
        let address = (!flags.contains('s')).then(|| "10.0.0.1:80".parse().unwrap());
        let place = Place {
            site,
            is_local: flags.contains('l'),
            ..Place::new("wiki".parse().unwrap(), address, None)
        };
        let instances = vec![ListedInstance {
            id: id.parse().unwrap(),
            place: Ok(place),
        }];
        (
            peer.parse().unwrap(),
            Listing::new(Source::Docker(peer.parse().unwrap(), id.to_owned()), instances, 0),
        )
    }

    #[test]
    fn the_first_service_gets_a_host() {
        for (containers, nodes, refused) in [
            (["a own wiki 1 -", "b other wiki 2 -"], "a b", ""),
            (["a own blog 2 -", "b other wiki 1 -"], "b", "a"),
            (["b own blog 1 -", "a other wiki 1 -"], "a", "b"),
            (["a own blog 2 -", "b other wiki 1 s"], "", "a"),
            (["a own wiki 1 l", "b other wiki 1 l"], "a", "b"),
            (["a other wiki 1 l", "a own wiki 1 l"], "a", ""),
        ] {
            let listings = containers.map(listing);
            let leases = listings.each_ref().map(|(peer, listing)| Lease {
                peer,
                listing,
                until: None,
            });
            let own = "own".parse().unwrap();
            let (statuses, found) = (list_instances(&own, &leases), merge(&own, &leases));
            let used: Vec<_> = found.nodes.iter().map(|(_, node)| node.id.as_str()).collect();
            let unused: Vec<_> = statuses
                .iter()
                .filter(|of| of.refusal.is_some())
                .map(|of| of.id.as_str())
                .collect();
            assert_eq!(
                (&*used.join(" "), &*unused.join(" ")),
                (nodes, refused),
                "{containers:?}"
            );
            assert_eq!(
                (found.pools.len(), found.routes[0].name.as_str()),
                (1, "docker.wiki.example")
            );
        }
    }
}
