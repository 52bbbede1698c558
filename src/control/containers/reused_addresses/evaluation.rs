//! Finds the nodes to whose addresses no requests may go, from all that a peer knows about containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use evenkeel_cluster::catalog::NodeContainer;
use evenkeel_cluster::gossip::ContainerReport;
use evenkeel_core::model::bounds::LOCATED_CONTAINERS_MAX;
use evenkeel_core::model::{AdminState, NodeId, NodeKey, Pool};
use evenkeel_core::view::{NodeView, View};
use evenkeel_driver::{
    AddressProblem, ConnectionHistory, ContainerDriver, ContainerLocations, ContainerPresence, ContainerSigns,
    LocatedContainers, RestartWatch,
};

/// All that this peer knows about containers at one moment.
#[derive(Debug)]
pub(super) struct KnownContainers<'k> {
    /// The containers of this peer's drivers.
    pub(super) own: &'k ContainerLocations,
    /// The reports of living peers. Of peers that were alive shortly before, they have only the list `gone`.
    pub(super) reported: ContainerReport,
    /// The containers of nodes that the catalog has recorded.
    pub(super) recorded: &'k BTreeMap<NodeId, NodeContainer>,
    /// The connections that show whether containers restart.
    pub(super) connections: &'k RestartWatch,
    /// True if this peer has just started, so that its drivers and the other peers may not have responded yet.
    pub(super) is_starting: bool,
}

/// The result of an evaluation.
#[derive(Debug, Default)]
pub(super) struct AddressFindings {
    /// The nodes to whose addresses no requests may go.
    pub(super) problems: BTreeMap<NodeKey, AddressProblem>,
    /// The report that other peers need.
    pub(super) report: ContainerReport,
    /// The containers to watch for restarts, because no driver can locate them now, or only at intervals.
    pub(super) watched: BTreeMap<NodeKey, SocketAddr>,
    /// True if a node may have moved since its driver last looked for it.
    pub(super) is_location_outdated: bool,
}

/// The evidence on whether the container of a node is still at the node's address.
struct NodeEvidence {
    address: SocketAddr,
    /// True if a driver of this peer has found the container at the address.
    is_located_here: bool,
    /// True if this peer or another peer has seen that the container has left the address.
    is_gone: bool,
    connection: ConnectionHistory,
}

/// Merges the reports of other peers. The addresses of containers that are gone count as located only if another peer
/// locates them.
pub(super) fn merge_reports<'r>(
    living: impl Iterator<Item = &'r ContainerReport>,
    recent: impl Iterator<Item = &'r ContainerReport>,
) -> ContainerReport {
    let mut merged = ContainerReport::default();
    for report in living {
        merged.located.extend(report.located.difference(&report.gone));
        merged.unchanged.extend(report.unchanged.difference(&report.gone));
    }
    for report in recent {
        merged.gone.extend(&report.gone);
    }
    merged
}

impl KnownContainers<'_> {
    /// Finds the nodes to whose addresses no requests may go. `memory` has the containers that were located before.
    pub(super) fn find_address_problems(
        &self,
        view: &View,
        memory: &mut LocatedContainers,
        now: Instant,
    ) -> AddressFindings {
        if self.has_no_containers() {
            memory.retain(|_| false);
            return AddressFindings::default();
        }

        let mut findings = AddressFindings::default();
        let mut to_remember = BTreeSet::new();
        let mut located = LocatedNodeKeys::default();
        let polled = self.own.polled_nodes();
        for pool in view.pools() {
            let checks_identify_nodes = pool.settings().checks.identify_nodes();
            let has_driver = uses_driver(pool.settings());

            // A carried node is reached through another peer. Only that peer can use and check the node's address.
            for node in pool.nodes.iter().filter(|node| !node.settings().is_carried) {
                let Some(address) = node.settings().address.literal() else {
                    continue;
                };
                let evidence = self.examine_node(node, address, has_driver, &polled, &mut findings);

                let record = self.current_record(node);
                if evidence.is_located_here {
                    located.add(node.key, record);
                }

                if let Some(record) = record
                    && must_be_located(node, checks_identify_nodes)
                {
                    to_remember.insert(node.key);
                    self.check_recorded_address(node, record, &evidence, memory, now, &mut findings);
                } else if evidence.is_gone {
                    findings.problems.insert(node.key, AddressProblem::ContainerGone);
                }
            }
        }

        memory.retain(|node| to_remember.contains(node));
        findings.report.located = located.select_reported();
        findings
    }

    /// Returns the catalog's record of a node's container, unless the record is for another address.
    fn current_record(&self, node: &NodeView) -> Option<&NodeContainer> {
        let settings = node.settings();
        self.recorded
            .get(&settings.id)
            .filter(|record| record.is_at(&settings.address))
    }

    /// Returns what the drivers, the connections and other peers show about the container of a node. Notes in
    /// `findings` whether this peer sees it gone, or has to watch it. `polled`: the node that drivers last found at
    /// each address.
    fn examine_node(
        &self,
        node: &NodeView,
        address: SocketAddr,
        has_driver: bool,
        polled: &BTreeMap<SocketAddr, &NodeId>,
        findings: &mut AddressFindings,
    ) -> NodeEvidence {
        let id = &node.settings().id;
        let connection = self.connections.take_history(node.key);
        let has_moved = self.watch_for_move(node, address, &connection, findings);

        let is_located_here = self.own.is_located(id, address) && !has_moved;
        // A driver has found a different node at this address.
        let is_taken = has_driver && polled.get(&address).is_some_and(|other| *other != id);
        let is_gone_here =
            has_moved || is_taken || self.own.node_presence(id, address) == Some(ContainerPresence::Gone);
        // For its own containers this peer ignores the reports of others, because the engines of two machines
        // may assign the same addresses.
        let is_gone = is_gone_here || (!is_located_here && self.reported.gone.contains(&node.key));
        if is_gone_here {
            findings.report.gone.insert(node.key);
        }

        NodeEvidence {
            address,
            is_located_here,
            is_gone,
            connection,
        }
    }

    /// Updates `memory` for a node whose container the catalog has recorded, and adds a problem to `findings` if its
    /// address cannot be trusted.
    fn check_recorded_address(
        &self,
        node: &NodeView,
        record: &NodeContainer,
        evidence: &NodeEvidence,
        memory: &mut LocatedContainers,
        now: Instant,
        findings: &mut AddressFindings,
    ) {
        let signs = self.signs_of(node, evidence.is_located_here, evidence.is_gone, evidence.connection);
        let is_address_valid = memory.update_and_check_address(node.key, signs, now);

        // While no driver locates the container, the peers watch it for a restart, which may change its address.
        if !signs.is_located {
            if memory.has_not_restarted(node.key) {
                findings.report.unchanged.insert(node.key);
            }
            if is_address_valid || signs.is_unchanged_elsewhere {
                findings.watched.insert(node.key, evidence.address);
            }
        }

        if !is_address_valid {
            let is_awaited = self.is_starting && memory.is_unknown(node.key);
            let problem = problem_of(record, evidence.is_gone, is_awaited);
            findings.problems.insert(node.key, problem);
        }
    }

    /// Watches a node that a driver of this peer has located. Returns whether the node has refused a connection since,
    /// so that it may have moved.
    fn watch_for_move(
        &self,
        node: &NodeView,
        address: SocketAddr,
        connection: &ConnectionHistory,
        findings: &mut AddressFindings,
    ) -> bool {
        let Some(located_at) = self.own.located_at(&node.settings().id, address) else {
            return false;
        };
        findings.watched.insert(node.key, address);

        // Whatever accepts connections now may be another node.
        let has_moved = connection.refused_at.is_some_and(|refused| refused >= located_at);
        findings.is_location_outdated |= has_moved && connection.unbroken_since.is_some();
        has_moved
    }

    /// Returns true if no peer knows a container of a node, as in most clusters. Then there is nothing to compare.
    fn has_no_containers(&self) -> bool {
        self.own.is_empty() && self.recorded.is_empty() && self.reported == ContainerReport::default()
    }

    fn signs_of(
        &self,
        node: &NodeView,
        is_located: bool,
        is_gone: bool,
        connection: ConnectionHistory,
    ) -> ContainerSigns {
        ContainerSigns {
            is_located: !is_gone && (is_located || self.reported.located.contains(&node.key)),
            is_gone,
            is_unchanged_elsewhere: self.reported.unchanged.contains(&node.key),
            is_failing: node.is_out_of_reach() || node.observation.streak < 0 || node.live.is_suspect(),
            connection,
        }
    }
}

fn uses_driver(pool: &Pool) -> bool {
    pool.scaling.is_some()
        || pool
            .failover
            .as_ref()
            .is_some_and(|policy| policy.by.driver().is_some())
}

/// Returns true if a driver has to locate the recorded container of a node before the node's address can be trusted.
fn must_be_located(node: &NodeView, checks_identify_nodes: bool) -> bool {
    // A health check that compares the id of the node detects a reused address without a driver.
    if checks_identify_nodes {
        return false;
    }

    // A disabled node gets no requests. When it is enabled again, its container has to be located first.
    node.settings().admin != AdminState::Disabled
}

/// The nodes whose containers the drivers of this peer have located, with and without a record in the catalog.
#[derive(Default)]
struct LocatedNodeKeys {
    recorded: Vec<NodeKey>,
    unrecorded: Vec<NodeKey>,
}

impl LocatedNodeKeys {
    fn add(&mut self, node: NodeKey, record: Option<&NodeContainer>) {
        match record {
            Some(_) => self.recorded.push(node),
            None => self.unrecorded.push(node),
        }
    }

    /// Returns the nodes that fit into a report. Other peers need the recorded nodes, so these come first.
    fn select_reported(mut self) -> BTreeSet<NodeKey> {
        self.recorded.sort_unstable();
        self.unrecorded.sort_unstable();
        self.recorded
            .into_iter()
            .chain(self.unrecorded)
            .take(LOCATED_CONTAINERS_MAX)
            .collect()
    }
}

/// Returns why the address of a node that runs in a container must not be used.
fn problem_of(record: &NodeContainer, is_gone: bool, is_awaited: bool) -> AddressProblem {
    let driver = || ContainerDriver {
        executor: record.executor.clone(),
        driver: record.driver.clone(),
    };
    if is_gone {
        AddressProblem::ContainerGone
    } else if is_awaited {
        AddressProblem::Awaited(driver())
    } else {
        AddressProblem::Unconfirmed(driver())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use evenkeel_core::model::{Catalog, FailoverDriver, FailoverPolicy, Member, Members, Node, RegionName};
    use evenkeel_core::{sys, view};
    use evenkeel_driver::{ContainerAddresses, ContainerLocation};

    use super::*;

    /// Nodes `fr` and `de`, whose published ports an engine may swap, and node `jp` without a container.
    struct Peer {
        view: View,
        memory: LocatedContainers,
        own: ContainerLocations,
        reported: ContainerReport,
        recorded: BTreeMap<NodeId, NodeContainer>,
        connections: RestartWatch,
        is_starting: bool,
    }

    const FR: &str = "10.0.0.1:8000";
    const DE: &str = "10.0.0.1:8001";

    impl Peer {
        fn new() -> Self {
            Self::with_failover(None)
        }

        fn with_failover(failover: Option<FailoverPolicy>) -> Self {
            let mut pool = Pool {
                failover,
                ..Pool::new("exits".parse().unwrap())
            };
            for (id, address) in [("fr", FR), ("de", DE), ("jp", "10.0.0.2:8000")] {
                pool.nodes
                    .push(Node::new(id.parse().unwrap(), address.parse().unwrap()));
            }
            let own = Member {
                id: "own".parse().unwrap(),
                region: RegionName::default(),
            };
            let view = view::first_view(
                &Catalog::new(vec![pool]).unwrap(),
                Arc::new(Members::alone(own)),
                sys::now(),
            );
            Self {
                view,
                memory: LocatedContainers::default(),
                own: ContainerLocations::default(),
                reported: ContainerReport::default(),
                recorded: BTreeMap::new(),
                connections: RestartWatch::default(),
                is_starting: false,
            }
        }

        fn recorded() -> Self {
            let record = |(id, address): (&str, &str)| {
                let (executor, driver) = ("ams-1".parse().unwrap(), "exits".parse().unwrap());
                (
                    id.parse().unwrap(),
                    NodeContainer {
                        address: address.to_owned(),
                        executor,
                        driver,
                        former: BTreeMap::new(),
                    },
                )
            };
            Self {
                recorded: [("fr", FR), ("de", DE)].map(record).into(),
                ..Self::new()
            }
        }

        fn key(&self, id: &str) -> NodeKey {
            self.view.node(&id.parse().unwrap()).unwrap().1.key
        }

        fn keys(&self, ids: &[&str]) -> BTreeSet<NodeKey> {
            ids.iter().map(|id| self.key(id)).collect()
        }

        fn evaluate(&mut self, now: Instant) -> AddressFindings {
            let Self {
                own,
                recorded,
                connections,
                is_starting,
                ..
            } = self;
            let reported = self.reported.clone();
            let known = KnownContainers {
                own,
                reported,
                recorded,
                connections,
                is_starting: *is_starting,
            };
            known.find_address_problems(&self.view, &mut self.memory, now)
        }

        /// Returns the nodes that get no requests.
        fn excluded(&mut self, now: Instant) -> BTreeSet<NodeKey> {
            self.evaluate(now).problems.into_keys().collect()
        }
    }

    fn containers(all: &[(&str, &str)]) -> ContainerLocations {
        located_containers(all, None)
    }

    fn located_containers(all: &[(&str, &str)], located_at: Option<Instant>) -> ContainerLocations {
        let located = |(node, at): &(&str, &str)| ContainerLocation {
            node: node.parse().unwrap(),
            location: ContainerAddresses {
                networks: Vec::new(),
                published: vec![at.parse().unwrap()],
            },
            before: Vec::new(),
            shares_network: false,
            is_current: true,
            located_at,
        };
        all.iter().map(located).collect()
    }

    #[test]
    fn the_location_of_a_local_container_overrides_peer_reports() {
        let (mut peer, now) = (Peer::new(), sys::now());
        // The container engine has swapped the ports of two containers.
        peer.own = containers(&[("fr", DE), ("de", FR)]);
        let findings = peer.evaluate(now);
        let both = peer.keys(&["fr", "de"]);
        assert_eq!((&findings.report.gone, findings.report.located.len()), (&both, 0));
        assert_eq!(findings.problems.into_keys().collect::<BTreeSet<_>>(), both);

        peer.own = containers(&[("fr", FR)]);
        peer.reported.gone = peer.keys(&["fr", "jp"]);
        assert_eq!(peer.excluded(now), peer.keys(&["jp"]));
        assert_eq!(peer.evaluate(now).report.located, peer.keys(&["fr"]));
    }

    #[test]
    fn a_restart_during_an_outage_of_the_driver_excludes_the_node_until_the_driver_returns() {
        let (mut peer, start) = (Peer::recorded(), sys::now());
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        peer.reported.located = peer.keys(&["fr", "de"]);
        assert!(peer.excluded(at(0)).is_empty());

        // The peer with the driver stops. Its containers run on.
        peer.reported = ContainerReport::default();
        let findings = peer.evaluate(at(60));
        assert!(findings.problems.is_empty());
        assert_eq!(findings.report.unchanged, peer.keys(&["fr", "de"]));
        assert_eq!(
            findings.watched,
            [
                (peer.key("fr"), FR.parse().unwrap()),
                (peer.key("de"), DE.parse().unwrap())
            ]
            .into()
        );

        peer.view.node(&"fr".parse().unwrap()).unwrap().1.live.suspect();
        let findings = peer.evaluate(at(61));
        assert!(matches!(
            findings.problems[&peer.key("fr")],
            AddressProblem::Unconfirmed(_)
        ));
        assert_eq!(findings.report.unchanged, peer.keys(&["de"]));
        peer.view.node(&"fr".parse().unwrap()).unwrap().1.live.clear_suspicion();
        assert_eq!(
            peer.excluded(at(9_999)),
            peer.keys(&["fr"]),
            "another container may respond"
        );

        peer.reported.located = peer.keys(&["fr", "de"]);
        assert!(peer.excluded(at(10_000)).is_empty());
        // A report that the container is gone stays valid without the peer that sent it.
        peer.reported = ContainerReport {
            gone: peer.keys(&["de"]),
            ..ContainerReport::default()
        };
        assert_eq!(peer.excluded(at(10_100)), peer.keys(&["de"]));
        peer.reported = ContainerReport::default();
        assert_eq!(peer.excluded(at(10_200)), peer.keys(&["de"]));
    }

    #[tokio::test]
    async fn a_node_that_stopped_since_its_driver_looked_may_have_moved() {
        let (mut peer, name) = (Peer::recorded(), "exits".parse().unwrap());
        let located = || located_containers(&[("fr", FR), ("de", DE)], Some(sys::now()));
        peer.own = located();
        let findings = peer.evaluate(sys::now());
        assert_eq!((findings.problems.len(), findings.watched.len()), (0, 2));

        // The listener is closed at once, so connections are refused.
        let closed = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .unwrap()
            .local_addr()
            .unwrap();
        let fr = peer.key("fr");
        peer.connections.set_nodes(&[(fr, closed)].into());
        peer.connections.wait_for_possible_restart().await;
        let findings = peer.evaluate(sys::now());
        assert_eq!(findings.problems.keys().collect::<Vec<_>>(), [&fr]);
        assert_eq!(
            findings.report.gone,
            [fr].into(),
            "other peers must not use the address either"
        );
        peer.connections.set_nodes(&BTreeMap::new());
        peer.own = located();
        assert!(peer.excluded(sys::now()).is_empty());

        // The driver finds only one of them, at the address of the other.
        for (by, excluded) in [
            (FailoverDriver::Static, &[][..]),
            (FailoverDriver::Driver(name), &["fr"]),
        ] {
            peer = Peer::with_failover(Some(FailoverPolicy {
                by,
                ..FailoverPolicy::default()
            }));
            peer.own = located_containers(&[("de", FR)], Some(sys::now()));
            assert_eq!(peer.excluded(sys::now()), peer.keys(excluded));

            // In another private region, the same address is another machine.
            let mut pool = Pool::clone(peer.view.pools().next().unwrap().settings());
            pool.nodes[0].is_carried = true;
            peer.view = view::first_view(
                &Catalog::new(vec![pool]).unwrap(),
                Arc::clone(peer.view.members()),
                sys::now(),
            );
            assert_eq!(peer.excluded(sys::now()), BTreeSet::new());
        }
    }

    #[test]
    fn a_new_peer_uses_no_recorded_container_before_it_is_located() {
        let (mut peer, now) = (Peer::recorded(), sys::now());
        peer.is_starting = true;
        let findings = peer.evaluate(now);
        assert_eq!(findings.problems.len(), 2);
        assert!(
            findings
                .problems
                .values()
                .all(|problem| matches!(problem, AddressProblem::Awaited(_)))
        );
        assert!(findings.watched.is_empty() && findings.report == ContainerReport::default());

        // Another peer has seen no restart since the driver stopped.
        peer.reported.unchanged = peer.keys(&["fr"]);
        assert_eq!(peer.excluded(now), peer.keys(&["de"]));
        assert_eq!(
            peer.evaluate(now).report.unchanged,
            BTreeSet::new(),
            "it only repeats the other peer"
        );
        peer.own = containers(&[("de", DE)]);
        assert_eq!(peer.excluded(now), BTreeSet::new());

        peer.view.node(&"fr".parse().unwrap()).unwrap().1.live.suspect();
        let problem = peer.evaluate(now).problems.remove(&peer.key("fr"));
        assert!(
            matches!(problem, Some(AddressProblem::Unconfirmed(_))),
            "this peer saw a sign of a restart itself"
        );
    }

    #[test]
    fn only_living_peers_locate_containers() {
        let (a, b, c) = (
            NodeKey::from_bytes([1; 6]),
            NodeKey::from_bytes([2; 6]),
            NodeKey::from_bytes([3; 6]),
        );
        let living = ContainerReport {
            gone: [b].into(),
            located: [a, b].into(),
            unchanged: [b, c].into(),
        };
        let dead = ContainerReport {
            gone: [a].into(),
            located: [c].into(),
            unchanged: [a].into(),
        };
        let merged = merge_reports([&living].into_iter(), [&living, &dead].into_iter());
        assert_eq!(
            merged,
            ContainerReport {
                gone: [a, b].into(),
                located: [a].into(),
                unchanged: [c].into()
            }
        );
    }
}
