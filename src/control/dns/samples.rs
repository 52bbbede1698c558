//! Messages and views for the tests of DNS answers.

use std::net::IpAddr;
use std::sync::Arc;

use evenkeel_cluster::catalog::AppliedCatalog;
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::gossip::PeerRow;
use evenkeel_core::model::{
    AdminState, Catalog, CatalogParts, Check, Health, Member, Members, Node, NodeKey, Observation, PeerState, Pool,
    Region, RegionName, Shift,
};
use evenkeel_core::sys;
use evenkeel_core::view::{Event, View, ViewCell, ViewChanges, first_view};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};

use super::peers::{DnsCandidate, PeerAvailability};
use super::settings::{DnsSettings, NameSettings};

/// An EDNS record without options: the sender accepts 1,232 bytes.
pub(super) const EDNS: &[u8] = &[0, 0, 41, 0x04, 0xd0, 0, 0, 0, 0, 0, 0];

/// Returns a query as a resolver sends it, without EDNS.
pub(super) fn query_bytes(name: &str, record_type: RecordType) -> Vec<u8> {
    let mut message = Message::query();
    message.metadata.id = 7;
    let mut name = Name::from_ascii(name).unwrap();
    name.set_fqdn(true);
    message.add_query(Query::query(name, record_type));
    message.to_vec().unwrap()
}

/// Adds an EDNS record with this client subnet to a query.
pub(super) fn with_edns(query: &[u8], subnet: &[u8]) -> Vec<u8> {
    let length = u8::try_from(subnet.len()).unwrap();
    let mut message = [query, &EDNS[..9], &[0, length + 4, 0, 8, 0, length], subnet].concat();
    message[11] = 1;
    message
}

pub(super) fn region(name: &str) -> RegionName {
    name.parse().unwrap()
}

/// Returns the settings of a name with one address in each answer.
pub(super) fn listed(name: &str, pool: Option<&str>) -> NameSettings {
    NameSettings {
        name: name.parse().unwrap(),
        pool: pool.map(|pool| pool.parse().unwrap()),
        ttl: std::time::Duration::from_secs(20),
        count: std::num::NonZeroUsize::MIN,
    }
}

/// Returns settings with these names.
pub(super) fn settings(names: Vec<NameSettings>) -> DnsSettings {
    DnsSettings {
        listen: Vec::new(),
        public_addresses: Vec::new(),
        rate_limit: "1000/s".parse().unwrap(),
        names,
    }
}

/// Returns a living peer with this address.
pub(super) fn peer(id: &str, in_region: &str, address: &str) -> DnsCandidate {
    DnsCandidate {
        id: id.parse().unwrap(),
        region: region(in_region),
        addresses: vec![address.parse().unwrap()],
        status: PeerAvailability::Alive,
        round_trip: None,
    }
}

/// Returns what gossip knows of a peer in region `eu`.
pub(super) fn row(id: &str, state: PeerState, leaving: bool) -> PeerRow {
    PeerRow {
        region: Some(region("eu")),
        state,
        public_addresses: vec!["203.0.113.10".parse().unwrap()],
        leaving,
        ..PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now())
    }
}

/// A node for a view: id, region, address, and a state: `U` is up, `D` down, `x` draining, and `h` was up when the last
/// observer disappeared.
pub(super) type SampleNode<'n> = (&'n str, &'n str, &'n str, char);

/// Returns the regions `eu`, `us` and `ap`. Clients in 203.0.113.0/24 belong to `eu`, those in 198.51.100.0/24 to `us`.
pub(super) fn regions() -> Vec<Region> {
    let mut all = ["eu", "us", "ap"].map(|name| Region::new(region(name)));
    all[0].clients = vec!["203.0.113.0/24".parse().unwrap(), "2001:db8:1::/48".parse().unwrap()];
    all[0].prefer = vec![region("us")];
    all[1].clients = vec!["198.51.100.0/24".parse().unwrap()];
    all.into()
}

/// Returns the view of a peer in region `ap` with the pool `web`. `change` adapts the pool. The state of each node is
/// `U` (up), `D` (down), `x` (draining) or `h` (was up when its last observer disappeared).
pub(super) fn view(
    nodes: &[SampleNode<'_>],
    regions: Vec<Region>,
    shifts: Vec<Shift>,
    change: impl Fn(&mut Pool),
) -> Arc<View> {
    let mut pool = Pool::new("web".parse().unwrap());
    pool.checks = Check::default().into();
    for (id, region_name, address, state) in nodes {
        let mut node = Node::new(id.parse().unwrap(), address.parse().unwrap());
        node.region = Some(region(region_name));
        if *state == 'x' {
            node.admin = AdminState::Draining {
                begun: evenkeel_core::model::Revision::ZERO,
                timeout: None,
            };
        }
        pool.nodes.push(node);
    }
    change(&mut pool);

    let mut catalog = Catalog::of(CatalogParts {
        pools: vec![pool],
        regions,
        ..CatalogParts::default()
    })
    .unwrap();
    catalog.set_shifts(shifts);
    let own = Member {
        id: "own".parse().unwrap(),
        region: region("ap"),
    };
    let view = first_view(&catalog, Arc::new(Members::alone(own)), sys::now());

    let mut changes = ViewChanges::default();
    for (id, _, address, state) in nodes {
        let vote = Some(if *state == 'D' { Health::Down } else { Health::Up });
        let observation = Observation {
            vote,
            reached_before: true,
            ..Observation::default()
        };
        let node = NodeKey::of(&id.parse().unwrap(), &address.parse().unwrap());
        changes.add(&view, Event::Observed { node, observation });
    }
    let view = view.with_changes(changes, sys::now());

    // The nodes in state `h` are up now. An empty observation withdraws their only vote.
    let mut changes = ViewChanges::default();
    for (id, _, address, _) in nodes.iter().filter(|(.., state)| *state == 'h') {
        let node = NodeKey::of(&id.parse().unwrap(), &address.parse().unwrap());
        changes.add(
            &view,
            Event::Observed {
                node,
                observation: Observation::default(),
            },
        );
    }
    Arc::new(view.with_changes(changes, sys::now()))
}

pub(super) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Returns the context of the peer `own`, which is ready and knows the regions but no nodes.
pub(super) fn peer_context(region: RegionName) -> PeerContext {
    let (context, _) = PeerContext::new(
        Member {
            id: "own".parse().unwrap(),
            region,
        },
        AppliedCatalog::default(),
    );
    context.readiness.set_ready();
    PeerContext {
        view: ViewCell::new(Arc::unwrap_or_clone(view(&[], regions(), Vec::new(), |_| ()))),
        ..context
    }
}
