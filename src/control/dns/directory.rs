//! The answers to DNS queries at one moment: which addresses each listed name has, and which of them a client gets.
//! Pure: the time, the random numbers and the location of the client are passed in.
//!
//! Most clients ask for both families, and use IPv6 if there is any. So a client gets no IPv6 address if there is none
//! in its region, rather than one far away. A client without IPv6 needs an IPv4 address, so it gets one in the next
//! region that has any.
//!
//! A directory is built again when nodes, peers or regions change. So an answer costs the same with three nodes and
//! with ten thousand.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{GeoLocation, PanicMode, PoolName, Rate, RegionName, RegionStrategy};
use evenkeel_core::sys::Rng;
use evenkeel_core::view::{NodeRank, NodeView, RegionLoad, View};

use super::addresses::{AddressTable, WeightedTarget};
use super::name::{DnsName, WireName, name_and_parents};
use super::peers::{DnsCandidate, dead_or_silent_regions, silent_regions};
use super::region_choice::{RegionConditions, RegionOutcome, choose_region, region_order};
use super::region_distances::RegionDistances;
use super::settings::{DnsSettings, NameSettings};

/// The family of the addresses in an answer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum AddressFamily {
    /// IPv4: record type `A`.
    V4,
    /// IPv6: record type `AAAA`.
    V6,
}

/// The listed names with their addresses, at one moment.
#[derive(Debug)]
pub struct Directory {
    /// Maximum rate of responses to one network over UDP.
    pub(super) rate_limit: Rate,
    view: Arc<View>,
    peers: Vec<DnsCandidate>,
    loads: BTreeMap<RegionName, RegionLoad>,
    lost: BTreeSet<RegionName>,
    dead: BTreeSet<RegionName>,
    distances: Arc<RegionDistances>,
    /// The listed names by their form in messages.
    names: HashMap<Vec<u8>, ListedName>,
    /// Names above the listed ones, with the shortest TTL of those. They exist, but have no records.
    parents: HashMap<Vec<u8>, Duration>,
    /// The lengths of the listed names in messages. Other names need not be looked up.
    lengths: BTreeSet<usize>,
}

/// A listed name with its addresses.
#[derive(Debug)]
pub(super) struct ListedName {
    pub(super) settings: NameSettings,
    strategy: RegionStrategy,
    /// Nodes or peers with IPv4 addresses.
    v4: AddressTable,
    /// All nodes or peers, with their IPv6 addresses.
    v6: AddressTable,
}

/// The result of a search for a name.
#[derive(Debug)]
pub(super) enum FoundName<'d> {
    /// The settings list the name.
    Listed(&'d ListedName),
    /// The name is above a listed one with this TTL.
    Parent(Duration),
    /// The name is below this listed one, which has no such name.
    Below(&'d ListedName),
    /// The name is neither listed, nor above or below a listed one.
    Unlisted,
}

/// The addresses for one client.
#[derive(Debug, Default, Eq, PartialEq)]
pub(super) struct ChosenAddresses {
    pub(super) addresses: Vec<IpAddr>,
    /// True if clients elsewhere may get other addresses.
    pub(super) depends_on_client: bool,
}

impl Directory {
    /// Builds the directory for the names in the settings, with the current state of nodes and peers.
    pub(super) fn new(settings: &DnsSettings, view: Arc<View>, peers: Vec<DnsCandidate>, now: Instant) -> Self {
        let parents = parent_names(settings);
        let dead = dead_or_silent_regions(&peers);
        let mut names = HashMap::with_capacity(settings.names.len());
        for entry in &settings.names {
            names.insert(entry.name.to_wire(), ListedName::new(entry, &view, &peers, &dead));
        }

        Self {
            rate_limit: settings.rate_limit,
            parents,
            lengths: names.keys().map(Vec::len).collect(),
            loads: view.region_loads(now),
            lost: silent_regions(&peers),
            dead,
            distances: Arc::default(),
            names,
            peers,
            view,
        }
    }

    /// Sets the distances between regions, which decide where the clients of a lost region go.
    pub(super) fn with_distances(self, distances: Arc<RegionDistances>) -> Self {
        Self { distances, ..self }
    }

    /// Returns the state of nodes and regions on which the answers are based.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns the priority of a node of this region in answers, and the reason if the region makes it worse.
    pub fn rank_node(&self, node: &NodeView, region: &RegionName) -> (NodeRank, Option<&'static str>) {
        rank_node(node, region, &self.dead)
    }

    /// Returns the listed names.
    pub(super) fn names(&self) -> impl Iterator<Item = &DnsName> {
        self.names.values().map(|name| &name.settings.name)
    }

    /// Returns whether answers for a listed name contain the addresses of this pool.
    pub(super) fn uses_pool(&self, pool: &PoolName) -> bool {
        self.names
            .values()
            .any(|name| name.settings.pool.as_ref() == Some(pool))
    }

    /// Returns the peers that answers can name.
    pub fn peers(&self) -> &[DnsCandidate] {
        &self.peers
    }

    /// Searches for the name of a query.
    pub(super) fn find(&self, name: &WireName<'_>) -> FoundName<'_> {
        let length_max = self.lengths.last().copied().unwrap_or_default();
        let end = name.last_labels(length_max).to_ascii_lowercase();
        let is_whole = end.len() == name.as_bytes().len();
        if is_whole {
            if let Some(listed) = self.names.get(&end) {
                return FoundName::Listed(listed);
            }
            if let Some(ttl) = self.parents.get(&end) {
                return FoundName::Parent(*ttl);
            }
        }

        let above = name_and_parents(&end).skip(usize::from(is_whole));
        let mut above = above.filter(|parent| self.lengths.contains(&parent.len()));
        above
            .find_map(|parent| self.names.get(parent))
            .map_or(FoundName::Unlisted, FoundName::Below)
    }

    /// Returns the region of a client: by its address, or else that of this peer.
    pub(super) fn client_region(
        &self,
        client: IpAddr,
        locate: impl FnOnce(IpAddr) -> Option<GeoLocation>,
    ) -> &RegionName {
        let regions = self.view.regions();
        regions
            .region_of_address(client, locate)
            .unwrap_or_else(|| regions.own())
    }

    /// Returns whether a region lists an address range with this address.
    pub(super) fn lists_address(&self, address: IpAddr) -> bool {
        self.view.regions().region_of_address(address, |_| None).is_some()
    }

    /// Chooses the addresses for a client in this region. Calls `note` for each region that is considered. If it gets
    /// `NoAddress`, [`Directory::explain_missing_region`] has the exact reason.
    pub(super) fn choose_addresses<'d>(
        &'d self,
        name: &'d ListedName,
        family: AddressFamily,
        client: &'d RegionName,
        rng: &mut Rng,
        note: impl FnMut(&'d RegionName, RegionOutcome),
    ) -> ChosenAddresses {
        let table = name.table(family);
        let regions = self.view.regions();
        let conditions = RegionConditions {
            regions,
            loads: &self.loads,
            lost: &self.lost,
        };

        let order = region_order(name.strategy, client, table, regions, &self.distances, rng);
        let chosen = choose_region(order, table, conditions, rng, note);
        ChosenAddresses {
            addresses: chosen
                .map(|region| region.draw_addresses(name.settings.count.get(), rng))
                .unwrap_or_default(),
            depends_on_client: name.strategy == RegionStrategy::Nearest && table.regions().len() > 1,
        }
    }

    /// Returns the reason why the table of a name lacks a region: it has only the nodes and peers of the best rank.
    pub(super) fn explain_missing_region(
        &self,
        name: &ListedName,
        family: AddressFamily,
        region: &RegionName,
    ) -> RegionOutcome {
        match &name.settings.pool {
            Some(pool_name) => self.explain_missing_nodes(pool_name, family, region),
            // A name without a pool stands for the peers.
            None => self.explain_missing_peers(family, region),
        }
    }

    /// Returns why answers have no node of a pool in `region`.
    fn explain_missing_nodes(&self, pool_name: &PoolName, family: AddressFamily, region: &RegionName) -> RegionOutcome {
        let Some(pool) = self.view.pool(pool_name) else {
            return RegionOutcome::NoAddress;
        };

        let own_region = self.view.regions().own();
        let mut outcome = RegionOutcome::NoAddress;
        for node in pool.instances.iter() {
            let is_in_region = node.settings().region.as_ref().unwrap_or(own_region) == region;
            if is_in_region && is_eligible_for_table(family, first_address(node).as_slice()) {
                let (_, lost_reason) = self.rank_node(node, region);
                if lost_reason.is_some() {
                    return RegionOutcome::Lost;
                }
                outcome = RegionOutcome::LowerRank;
            }
        }
        outcome
    }

    /// Returns why answers have no peer in `region`.
    fn explain_missing_peers(&self, family: AddressFamily, region: &RegionName) -> RegionOutcome {
        let has_peer = self
            .peers
            .iter()
            .any(|peer| peer.region == *region && is_eligible_for_table(family, &peer.addresses));
        if !has_peer {
            RegionOutcome::NoAddress
        } else if self.dead.contains(region) {
            RegionOutcome::Lost
        } else {
            RegionOutcome::LowerRank
        }
    }
}

/// Returns the names above the listed names, each with the shortest TTL below it: "example.com" for "www.example.com".
fn parent_names(settings: &DnsSettings) -> HashMap<Vec<u8>, Duration> {
    let mut parents = HashMap::new();
    for entry in &settings.names {
        let name = entry.name.to_wire();
        let above: Vec<&[u8]> = name_and_parents(&name).skip(1).collect();
        // The last two are a top-level domain and the root, which belong to others.
        for parent in above.iter().take(above.len().saturating_sub(2)) {
            let ttl = parents.entry(parent.to_vec()).or_insert(entry.ttl);
            *ttl = entry.ttl.min(*ttl);
        }
    }
    parents
}

/// Returns true if a node or peer with these addresses can be in the address table of `family`.
fn is_eligible_for_table(family: AddressFamily, addresses: &[IpAddr]) -> bool {
    match family {
        AddressFamily::V4 => addresses.iter().any(IpAddr::is_ipv4),
        // The IPv6 table also counts the nodes and peers that have only IPv4 addresses.
        AddressFamily::V6 => !addresses.is_empty(),
    }
}

/// Returns the address of a node that answers can have. A check succeeds if one address responds, and that one becomes
/// the first. The others may be dead.
fn first_address(node: &NodeView) -> Option<IpAddr> {
    if node.settings().has_placeholder_address() {
        return None;
    }
    node.addresses.first().map(|address| address.ip().to_canonical())
}

/// Returns the priority of a node in answers, and the reason if its region makes it worse. `dead`: the regions whose
/// peers are dead. They have probably lost their nodes too, but the last verdict on these remains valid until a peer
/// elsewhere has checked them.
fn rank_node(node: &NodeView, region: &RegionName, dead: &BTreeSet<RegionName>) -> (NodeRank, Option<&'static str>) {
    if node.is_unobserved() && dead.contains(region) {
        (node.rank().max(NodeRank::OutOfReach), Some("region_lost"))
    } else {
        (node.rank(), None)
    }
}

impl ListedName {
    fn new(settings: &NameSettings, view: &View, peers: &[DnsCandidate], dead: &BTreeSet<RegionName>) -> Self {
        let mut name = Self {
            settings: settings.clone(),
            strategy: RegionStrategy::Nearest,
            v4: AddressTable::default(),
            v6: AddressTable::default(),
        };

        match &settings.pool {
            Some(pool) => name.add_nodes(pool, view, dead),
            None => name.add_peers(peers),
        }
        name
    }

    fn add_peers(&mut self, peers: &[DnsCandidate]) {
        for peer in peers {
            let target = WeightedTarget {
                region: &peer.region,
                rank: peer.status.rank(),
                weight: 1.0,
                latency: peer.round_trip,
            };
            self.add_if_best_rank(&target, &peer.addresses);
        }
        self.drop_dead_ipv4_if_ipv6_lives();
    }

    /// Adds the nodes of a pool that its panic mode allows, and takes over its strategy for regions.
    fn add_nodes(&mut self, pool: &PoolName, view: &View, dead: &BTreeSet<RegionName>) {
        let Some(pool) = view.pool(pool) else { return };
        self.strategy = pool.settings().region_strategy;
        let worst_allowed_rank = match pool.settings().panic {
            PanicMode::Open => NodeRank::LastResort,
            PanicMode::Closed => NodeRank::OutOfReach,
        };

        // A former PostgreSQL primary would accept writes, and lose them.
        for node in pool.instances.iter().filter(|node| !pool.is_outdated_primary(node)) {
            let region = node.settings().region.as_ref().unwrap_or(view.regions().own());
            let (rank, _) = rank_node(node, region, dead);
            let target = WeightedTarget {
                region,
                rank,
                weight: node.effective_weight,
                latency: node.latency,
            };
            if target.rank <= worst_allowed_rank {
                self.add_if_best_rank(&target, first_address(node).as_slice());
            }
        }

        self.drop_dead_ipv4_if_ipv6_lives();
    }

    fn add_if_best_rank(&mut self, target: &WeightedTarget<'_>, addresses: &[IpAddr]) {
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = addresses.iter().partition(|address| address.is_ipv4());
        if !v4.is_empty() {
            self.v4.add_if_best_rank(target, &v4);
        }
        if !addresses.is_empty() {
            self.v6.add_if_best_rank(target, &v6);
        }
    }

    /// Removes IPv4 addresses that are dead if a node or peer with only IPv6 is alive.
    fn drop_dead_ipv4_if_ipv6_lives(&mut self) {
        if self.v4.has_only_dead_targets() && !self.v6.has_only_dead_targets() {
            self.v4 = AddressTable::default();
        }
    }

    pub(super) fn table(&self, family: AddressFamily) -> &AddressTable {
        match family {
            AddressFamily::V4 => &self.v4,
            AddressFamily::V6 => &self.v6,
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{RetainedShare, Shift, Weight};
    use evenkeel_core::sys;

    use super::super::peers::PeerAvailability;
    use super::super::region_distances::tests::distances;
    use super::super::samples::{SampleNode, ip, listed, peer, region, regions, settings, view};
    use super::*;

    const EU_CLIENT: &str = "203.0.113.7";
    const US_CLIENT: &str = "198.51.100.7";

    fn three_peers() -> Vec<DnsCandidate> {
        [
            ("ams", "eu", "192.0.2.1"),
            ("nyc", "us", "192.0.2.2"),
            ("own", "ap", "192.0.2.3"),
        ]
        .map(|(id, region, address)| peer(id, region, address))
        .into()
    }

    fn of_peers(peers: Vec<DnsCandidate>, shifts: Vec<Shift>) -> Directory {
        Directory::new(
            &settings(vec![listed("edge.example", None)]),
            view(&[], regions(), shifts, |_| ()),
            peers,
            sys::now(),
        )
    }

    fn of_nodes(nodes: &[SampleNode<'_>], change: impl Fn(&mut evenkeel_core::model::Pool)) -> Directory {
        let view = view(nodes, regions(), Vec::new(), change);
        Directory::new(
            &settings(vec![listed("edge.example", Some("web"))]),
            view,
            Vec::new(),
            sys::now(),
        )
    }

    fn find<'d>(directory: &'d Directory, name: &str) -> FoundName<'d> {
        let bytes = name.parse::<DnsName>().unwrap().to_wire();
        directory.find(&WireName::read(&bytes).unwrap())
    }

    /// Returns the addresses that 300 queries of a client get.
    fn answers(directory: &Directory, client: &str, family: AddressFamily) -> BTreeSet<String> {
        let FoundName::Listed(name) = find(directory, "Edge.example") else {
            panic!("the name is listed")
        };
        let (region, mut rng) = (directory.client_region(ip(client), |_| None), Rng::from_seed(1));
        let mut answer = || {
            directory
                .choose_addresses(name, family, region, &mut rng, |_, _| ())
                .addresses
        };
        (0..300)
            .flat_map(|_| answer())
            .map(|address| address.to_string())
            .collect()
    }

    fn v4(directory: &Directory, client: &str) -> Vec<String> {
        answers(directory, client, AddressFamily::V4).into_iter().collect()
    }

    #[test]
    fn a_client_gets_the_peer_of_its_region() {
        let directory = of_peers(three_peers(), Vec::new());
        assert_eq!(v4(&directory, EU_CLIENT), ["192.0.2.1"]);
        assert_eq!(v4(&directory, US_CLIENT), ["192.0.2.2"]);
        assert_eq!(
            v4(&directory, "192.0.2.200"),
            ["192.0.2.3"],
            "an unknown client is in the region of this peer"
        );
        assert!(answers(&directory, EU_CLIENT, AddressFamily::V6).is_empty());
    }

    #[test]
    fn clients_of_a_lost_region_get_the_region_that_is_nearest_to_them() {
        let mut peers = three_peers();
        peers[1].status = PeerAvailability::Silent;
        let directory = of_peers(peers, Vec::new());
        assert_eq!(
            v4(&directory, US_CLIENT),
            ["192.0.2.3"],
            "without measurements, the region of this peer"
        );
        for (eu_ms, ap_ms, expected) in [(85.0, 150.0, "192.0.2.1"), (150.0, 85.0, "192.0.2.3")] {
            let measured = distances(&[("eu", "us", Some(eu_ms)), ("ap", "us", Some(ap_ms))]);
            let directory = of_peers(directory.peers().to_vec(), Vec::new()).with_distances(Arc::new(measured));
            assert_eq!(v4(&directory, US_CLIENT), [expected]);
        }
    }

    #[test]
    fn answers_do_not_name_a_peer_that_is_gone_while_another_is_left() {
        for status in [
            PeerAvailability::Silent,
            PeerAvailability::Leaving,
            PeerAvailability::Dead,
            PeerAvailability::Starting,
        ] {
            let mut peers = three_peers();
            peers[0].status = status;
            assert_eq!(
                v4(&of_peers(peers.clone(), Vec::new()), EU_CLIENT),
                ["192.0.2.2"],
                "{status:?}"
            );
            peers.truncate(1);
            assert_eq!(v4(&of_peers(peers, Vec::new()), EU_CLIENT), ["192.0.2.1"], "{status:?}");
        }
        let mut hidden = three_peers();
        hidden[0].addresses.clear();
        assert_eq!(v4(&of_peers(hidden, Vec::new()), EU_CLIENT), ["192.0.2.2"]);
    }

    #[test]
    fn the_only_peer_with_ipv6_serves_only_clients_of_its_region() {
        let ipv6 = |peers: &[DnsCandidate], client| {
            let all = answers(&of_peers(peers.to_vec(), Vec::new()), client, AddressFamily::V6);
            all.into_iter().collect::<Vec<_>>()
        };
        let mut peers = three_peers();
        peers[0].addresses.push(ip("2001:db8::1"));
        assert_eq!(ipv6(&peers, EU_CLIENT), ["2001:db8::1"]);
        assert_eq!(ipv6(&peers, US_CLIENT), [""; 0], "IPv4 leads to the nearest region");
        for status in [PeerAvailability::Silent, PeerAvailability::Dead] {
            peers[0].status = status;
            assert_eq!(ipv6(&peers, EU_CLIENT), [""; 0], "{status:?}");
        }
        peers.truncate(1);
        assert_eq!(ipv6(&peers, EU_CLIENT), ["2001:db8::1"], "no other peer is left");
    }

    #[test]
    fn clients_without_ipv6_get_an_address_in_the_next_region_that_has_any() {
        let mut peers = three_peers();
        peers[0].addresses = vec![ip("2001:db8::1")];
        assert_eq!(v4(&of_peers(peers.clone(), Vec::new()), EU_CLIENT), ["192.0.2.2"]);
        for peer in &mut peers[1..] {
            peer.status = PeerAvailability::Dead;
        }
        assert_eq!(
            v4(&of_peers(peers, Vec::new()), EU_CLIENT),
            [""; 0],
            "a peer is alive, but not with IPv4"
        );
    }

    #[test]
    fn peers_of_a_shifted_region_get_no_new_clients() {
        let shift = Shift {
            region: region("eu"),
            stays: RetainedShare::NONE,
            to: Some(region("ap")),
        };
        assert_eq!(v4(&of_peers(three_peers(), vec![shift]), EU_CLIENT), ["192.0.2.3"]);
    }

    #[test]
    fn answers_name_usable_nodes_of_the_nearest_region() {
        let nodes = |eu: char, us: char| {
            of_nodes(
                &[("a", "eu", "192.0.2.1:80", eu), ("b", "us", "192.0.2.2:80", us)],
                |_| (),
            )
        };
        assert_eq!(v4(&nodes('U', 'U'), EU_CLIENT), ["192.0.2.1"]);
        assert_eq!(v4(&nodes('D', 'U'), EU_CLIENT), ["192.0.2.2"]);
        assert_eq!(
            v4(&nodes('x', 'U'), EU_CLIENT),
            ["192.0.2.2"],
            "a draining node gets no new clients"
        );
        assert_eq!(v4(&nodes('D', 'D'), EU_CLIENT), ["192.0.2.1"], "no better node is left");
        assert_eq!(v4(&nodes('x', 'x'), EU_CLIENT), [""; 0]);
        let closed = |pool: &mut evenkeel_core::model::Pool| pool.panic = PanicMode::Closed;
        assert_eq!(
            v4(&of_nodes(&[("a", "eu", "192.0.2.1:80", 'D')], closed), EU_CLIENT),
            [""; 0]
        );
    }

    #[test]
    fn a_former_primary_is_in_no_answer() {
        use evenkeel_core::model::{Check, CheckKind, Health, NodeKey, Observation};
        use evenkeel_core::model::{PostgresCheck, PostgresRole, ReplicationState};
        use evenkeel_core::view::{Event, ViewChanges};

        let nodes = [("a", "eu", "192.0.2.1:5432", 'U'), ("b", "us", "192.0.2.2:5432", 'U')];
        let view = view(&nodes, regions(), Vec::new(), |pool| {
            pool.checks = Check::of(CheckKind::Postgres(PostgresCheck::default())).into();
        });
        let mut changes = ViewChanges::default();
        for (timeline, (id, _, address, _)) in (1..).zip(nodes) {
            let observation = Observation {
                vote: Some(Health::Up),
                reached_before: true,
                replication: Some(ReplicationState {
                    role: PostgresRole::Primary,
                    timeline,
                }),
                ..Observation::default()
            };
            let node = NodeKey::of(&id.parse().unwrap(), &address.parse().unwrap());
            changes.add(&view, Event::Observed { node, observation });
        }

        let view = Arc::new(view.with_changes(changes, sys::now()));
        let directory = Directory::new(
            &settings(vec![listed("edge.example", Some("web"))]),
            view,
            Vec::new(),
            sys::now(),
        );
        assert_eq!(v4(&directory, EU_CLIENT), ["192.0.2.2"]);
    }

    #[test]
    fn nodes_of_a_region_whose_peers_fell_silent_are_avoided() {
        let view = view(
            &[("a", "eu", "192.0.2.1:80", 'U'), ("b", "us", "192.0.2.2:80", 'U')],
            regions(),
            Vec::new(),
            |_| (),
        );
        let mut peers = three_peers();
        peers[0].status = PeerAvailability::Silent;
        let directory = Directory::new(
            &settings(vec![listed("edge.example", Some("web"))]),
            view,
            peers,
            sys::now(),
        );
        assert_eq!(v4(&directory, EU_CLIENT), ["192.0.2.2"]);
    }

    #[test]
    fn nodes_of_a_dead_region_are_avoided_until_a_health_check_reaches_them() {
        let answer = |eu: char, status: PeerAvailability| {
            let nodes = [("a", "eu", "192.0.2.1:80", eu), ("b", "us", "192.0.2.2:80", 'U')];
            let view = view(&nodes, regions(), Vec::new(), |_| ());
            let mut peers = three_peers();
            peers[0].status = status;
            let settings = settings(vec![listed("edge.example", Some("web"))]);
            v4(&Directory::new(&settings, view, peers, sys::now()), EU_CLIENT)
        };
        assert_eq!(
            answer('h', PeerAvailability::Dead),
            ["192.0.2.2"],
            "the last verdict is from before the failure"
        );
        assert_eq!(
            answer('U', PeerAvailability::Dead),
            ["192.0.2.1"],
            "a peer elsewhere reaches the node"
        );
        assert_eq!(answer('h', PeerAvailability::Alive), ["192.0.2.1"]);
        assert_eq!(
            answer('h', PeerAvailability::Leaving),
            ["192.0.2.1"],
            "only the peer shuts down"
        );
    }

    #[test]
    fn nodes_are_named_by_weight_and_family() {
        let directory = of_nodes(
            &[
                ("a", "eu", "192.0.2.1:80", 'U'),
                ("b", "eu", "192.0.2.2:80", 'U'),
                ("c", "eu", "[2001:db8::3]:80", 'U'),
            ],
            |pool| pool.nodes[0].weight = Weight::new(3).unwrap(),
        );
        let FoundName::Listed(name) = find(&directory, "edge.example") else {
            panic!("the name is listed")
        };
        let (region, mut rng) = (region("eu"), Rng::from_seed(1));
        let mut first = || {
            directory
                .choose_addresses(name, AddressFamily::V4, &region, &mut rng, |_, _| ())
                .addresses[0]
        };
        let heavy = (0..1_000).filter(|_| first() == ip("192.0.2.1")).count();
        assert!((700..800).contains(&heavy), "{heavy} of 1000");
        assert!(
            answers(&directory, EU_CLIENT, AddressFamily::V6)
                .iter()
                .eq(["2001:db8::3"])
        );
    }

    #[test]
    fn names_above_and_below_a_listed_one_are_known() {
        let names = [listed("edge.example.com", None), listed("www.edge.example.com", None)];
        let directory = Directory::new(
            &settings(names.into()),
            view(&[], regions(), Vec::new(), |_| ()),
            three_peers(),
            sys::now(),
        );
        assert!(matches!(find(&directory, "example.com"), FoundName::Parent(_)));
        for (name, above) in [
            ("a.b.edge.example.com", "edge.example.com"),
            ("a.www.edge.example.com", "www.edge.example.com"),
        ] {
            let FoundName::Below(listed) = find(&directory, name) else {
                panic!("{name} is below a listed name")
            };
            assert_eq!(listed.settings.name.as_str(), above);
        }
        let deep = format!("{}edge.example.com", "a.".repeat(110));
        let FoundName::Below(listed) = find(&directory, &deep) else {
            panic!("{deep} is below a listed name")
        };
        assert_eq!(listed.settings.name.as_str(), "edge.example.com");
        let deep_elsewhere = format!("{}example.org", "a.".repeat(110));
        for name in [
            "com",
            "other.example.com",
            "edge.example.org",
            "xedge.example.com",
            deep_elsewhere.as_str(),
        ] {
            assert!(matches!(find(&directory, name), FoundName::Unlisted), "{name}");
        }
    }
}
