//! Tests the health monitor in virtual time with simulated results, without connections.

use evenkeel_core::model::{AdminState, Check, CheckKind, Health, Member, Node, Pool, RegionName, Revision, TcpCheck};
use evenkeel_core::sys::{self, NameError, ResolvedName};
use evenkeel_core::view::Event;

use super::*;
use crate::health::vote::SuspicionCause;

mod address_problems;
mod change;
mod claims;
mod divided;
mod hints;
mod instances;
mod roles;
mod several;

const MS: Duration = Duration::from_millis(1);

/// A catalog with one pool, which has this check and a node for each (id, address).
fn catalog(check: Check, nodes: &[(&str, &str)]) -> Catalog {
    let mut pool = Pool::new("web".parse().unwrap());
    pool.checks = check.into();
    pool.nodes = nodes
        .iter()
        .map(|(id, address)| Node::new(id.parse().unwrap(), address.parse().unwrap()))
        .collect();
    Catalog::new(vec![pool]).unwrap()
}

fn tcp() -> Check {
    Check::of(CheckKind::Tcp(TcpCheck::default()))
}

fn id(text: &str) -> NodeId {
    text.parse().unwrap()
}

fn key(text: &str, address: &str) -> NodeKey {
    NodeKey::of(&id(text), &address.parse().unwrap())
}

/// The members of the cluster. The first one is the local peer.
fn members(ids: &[&str]) -> Arc<Members> {
    let member = |id: &&str| Member {
        id: id.parse().unwrap(),
        region: RegionName::default(),
    };
    Arc::new(Members::new(member(&ids[0]), ids[1..].iter().map(member)))
}

/// A health monitor, its clock, and its latest outputs about each node.
struct Fixture {
    monitor: HealthMonitor,
    now: Instant,
    observed: HashMap<NodeId, Observation>,
    resolved: HashMap<NodeId, Vec<SocketAddr>>,
    machines: HashMap<NodeId, Vec<Instance>>,
    swept: Option<Instant>,
    /// The ids of all nodes that there have been.
    ids: HashMap<NodeKey, NodeId>,
    /// The number of hints that were sent. Only some tests count them.
    hint_count: usize,
}

impl Fixture {
    fn new(catalog: &Catalog) -> Self {
        Self::resumed(catalog, HashMap::new())
    }

    fn resumed(catalog: &Catalog, saved: HashMap<NodeKey, SavedNodeState>) -> Self {
        Self::with_peers(catalog, saved, &["own"])
    }

    /// Creates a monitor. The first of `peers` is the local peer.
    fn with_peers(catalog: &Catalog, saved: HashMap<NodeKey, SavedNodeState>, peers: &[&str]) -> Self {
        let now = sys::now();
        let monitor = HealthMonitor::new(catalog, saved, members(peers), now, Rng::from_seed(1), now);
        Self {
            monitor,
            now,
            observed: HashMap::new(),
            resolved: HashMap::new(),
            machines: HashMap::new(),
            swept: None,
            ids: catalog
                .nodes()
                .map(|(_, node)| (NodeKey::of(&node.id, &node.address), node.id.clone()))
                .collect(),
            hint_count: 0,
        }
    }

    /// Returns the key of a node; that of its id alone if it does not exist.
    fn key_of(&self, node: &str) -> NodeKey {
        let number = self.monitor.numbers.get(&id(node));
        number.map_or(NodeKey::of_name(&id(node)), |number| self.monitor.nodes[*number].key)
    }

    /// Returns whether this is one of several machines behind a host name.
    fn is_machine(&self, key: NodeKey) -> bool {
        self.monitor
            .keys
            .get(&key)
            .is_some_and(|number| self.monitor.nodes[*number].expansion.machine.is_some())
    }

    fn suspect(&mut self, node: &str, cause: SuspicionCause) {
        self.monitor.on_suspicion(self.key_of(node), cause, self.now);
    }

    fn is_suspected(&self, node: &str) -> bool {
        self.monitor.is_suspected(self.key_of(node))
    }

    fn break_exchange(&mut self, node: &str) {
        self.monitor.on_broken_exchange(self.key_of(node), self.now);
    }

    fn drain_outputs(&mut self) {
        self.ids.extend(
            self.monitor
                .keys
                .iter()
                .map(|(key, number)| (*key, self.monitor.nodes[*number].id.clone())),
        );
        while let Some(output) = self.monitor.take_output() {
            match output {
                Event::Observed { node, .. } if self.is_machine(node) => None,
                Event::Observed { node, observation } => {
                    self.observed.insert(self.ids[&node].clone(), observation).map(drop)
                }
                Event::Resolved { node, addresses } => {
                    self.resolved.insert(self.ids[&node].clone(), addresses).map(drop)
                }
                Event::Instances { node, instances } => {
                    self.machines.insert(self.ids[&node].clone(), instances).map(drop)
                }
                Event::OwnSwept { at } => self.swept.replace(at).map(drop),
                other => panic!("not an output of health checks: {other:?}"),
            };
        }
        assert!(!self.monitor.has_output());
    }

    fn vote(&mut self, node: &str) -> Option<Health> {
        self.drain_outputs();
        self.observed[&id(node)].vote
    }

    fn last_result(&mut self, node: &str) -> String {
        self.drain_outputs();
        self.observed[&id(node)].last_result.clone()
    }

    /// Advances the clock to the next due time. Returns the elapsed time.
    fn skip(&mut self) -> Duration {
        let next = self.monitor.next_due().unwrap();
        let waited = next.saturating_duration_since(self.now);
        self.now = self.now.max(next);
        waited
    }

    fn take_check(&mut self) -> CheckRequest {
        self.monitor.take_due_check(self.now).expect("a check is due")
    }

    /// Advances the clock to the next check and discards the hints that are due before it.
    fn next_check(&mut self) -> CheckRequest {
        loop {
            self.skip();
            self.monitor.take_due_hints(self.now);
            if let Some(request) = self.monitor.take_due_check(self.now) {
                return request;
            }
        }
    }

    fn finish_check(
        &mut self,
        request: &CheckRequest,
        began: Instant,
        result: Result<Health, CheckFailure>,
        responding: usize,
    ) -> Option<(NodeId, SuspicionChange)> {
        let text = format!("{result:?} from {}", request.targets[responding].address);
        let finding = Finding {
            connect: Some(MS),
            ..Finding::new(result, text)
        };
        let responding = result.is_ok().then_some(responding);
        let changed = self.monitor.on_check_result(
            request.index,
            CheckResult {
                began,
                finding,
                responding,
            },
            self.now,
        );
        changed.map(|(node, suspicion)| (self.monitor.nodes[self.monitor.keys[&node]].id.clone(), suspicion))
    }

    /// Advances the clock to the next check and completes it at once. Returns the elapsed time.
    fn check(&mut self, result: Result<Health, CheckFailure>) -> Duration {
        let waited = self.skip();
        let request = self.take_check();
        self.finish_check(&request, self.now, result, 0);
        waited
    }

    /// Runs all checks for this time. `is_up` returns whether the node of a check responds. Returns how often each node
    /// was checked.
    fn run_checks(&mut self, time: Duration, is_up: impl Fn(usize) -> bool) -> Vec<usize> {
        let (end, mut counts) = (self.now + time, vec![0; self.monitor.nodes.len()]);
        while self.monitor.next_due().is_some_and(|due| due <= end) {
            let request = self.next_check();
            counts[request.index] += 1;
            let result = if is_up(request.index) {
                Ok(Health::Up)
            } else {
                Err(CheckFailure::Hard)
            };
            self.finish_check(&request, self.now, result, 0);
        }
        self.now = end;
        counts
    }

    fn name(&mut self, answer: &[&str]) {
        let (number, _) = self.monitor.take_due_name(self.now).expect("a name is due");
        let answer = if answer.is_empty() {
            Err(NameError::TimedOut {
                name: "web.test".into(),
            })
        } else {
            let addresses = answer.iter().map(|ip| ip.parse().unwrap()).collect();
            Ok(ResolvedName {
                addresses,
                valid_for: Duration::from_secs(1),
                ..ResolvedName::default()
            })
        };
        self.monitor.on_name_resolved(number, answer, self.now);
    }
}

/// A catalog with this number of nodes: `n0`, `n1`, …
fn large_catalog(count: usize) -> Catalog {
    let nodes: Vec<_> = (0..count)
        .map(|number| (format!("n{number}"), format!("10.0.1.1:{}", 8_000 + number)))
        .collect();
    catalog(
        tcp(),
        &nodes
            .iter()
            .map(|(id, address)| (id.as_str(), address.as_str()))
            .collect::<Vec<_>>(),
    )
}

fn sockets(addresses: &[&str]) -> Vec<SocketAddr> {
    addresses.iter().map(|address| address.parse().unwrap()).collect()
}

#[test]
fn the_first_round_checks_every_node_at_once() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80"), ("b", "10.0.0.2:80")]));
    let (first, second) = (fixture.take_check(), fixture.take_check());
    assert_eq!(first.targets[0].address, "10.0.0.1:80".parse().unwrap());
    assert_eq!(&*first.targets[0].authority, "10.0.0.1");
    assert!(fixture.monitor.take_due_check(fixture.now).is_none());
    fixture.finish_check(&first, fixture.now, Ok(Health::Up), 0);
    fixture.drain_outputs();
    assert!(!fixture.monitor.is_first_round_done());
    fixture.finish_check(&second, fixture.now, Err(CheckFailure::Hard), 0);
    assert!(
        !fixture.monitor.is_first_round_done(),
        "the round ends only when the observations were sent"
    );
    assert_eq!(
        (fixture.vote("a"), fixture.vote("b")),
        (Some(Health::Up), Some(Health::Down))
    );
    assert!(fixture.monitor.is_first_round_done());
}

#[test]
fn a_recovered_node_is_up_within_a_second() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    fixture.check(Ok(Health::Up));
    for _ in 0..3 {
        fixture.check(Err(CheckFailure::Hard));
    }
    assert_eq!(fixture.vote("a"), Some(Health::Down));
    for _ in 0..100 {
        assert!(fixture.check(Err(CheckFailure::Hard)) <= 275 * MS);
    }
    // The node responds from now on. Its next two checks are at most 275 ms apart.
    let back = fixture.now;
    fixture.check(Ok(Health::Up));
    fixture.check(Ok(Health::Up));
    assert_eq!(fixture.vote("a"), Some(Health::Up));
    assert!(fixture.now - back <= Duration::from_secs(1));
}

#[test]
fn the_first_and_the_latest_of_many_nodes_that_are_down_are_checked_most() {
    const LAST: usize = 699;
    const TIME: Duration = Duration::from_secs(10);
    let mut fixture = Fixture::new(&large_catalog(LAST + 1));
    // One node fails later than the others, and one fails again and again.
    fixture.run_checks(2 * TIME, |node| node == LAST);
    for _ in 0..50 {
        fixture.run_checks(Duration::from_secs(1), |node| node == LAST || node == 300);
        fixture.run_checks(Duration::from_secs(1), |node| node == LAST);
    }
    fixture.run_checks(TIME, |_| false);
    let counts = fixture.run_checks(TIME, |_| false);
    let total: usize = counts.iter().sum();
    // Each node is checked twice in this time if all are up.
    assert!(total <= 2 * counts.len() + 1_900, "{total}");
    assert!(counts.iter().all(|count| *count >= 1));
    assert_eq!(counts.iter().filter(|count| **count >= 17).count(), 40, "{counts:?}");
    assert!(counts[LAST] >= 36);
    fixture.run_checks(Duration::from_secs(1), |node| node == LAST);
    assert_eq!(fixture.vote("n699"), Some(Health::Up));
}

#[test]
fn suspicions_trigger_checks_at_a_limited_rate() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    fixture.check(Ok(Health::Up));
    fixture.now += 200 * MS;
    fixture.suspect("a", SuspicionCause::Gone);
    assert_eq!(fixture.skip(), Duration::ZERO);
    let request = fixture.take_check();
    assert_eq!(
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0),
        Some((id("a"), SuspicionChange::Disproved)),
        "a successful check clears the suspicion"
    );
    assert!(!fixture.is_suspected("a"));
    fixture.suspect("a", SuspicionCause::Gone);
    assert_eq!(fixture.skip(), PAUSE_MIN);
    let request = fixture.take_check();
    assert_eq!(
        fixture.finish_check(&request, fixture.now, Err(CheckFailure::Soft), 0),
        None
    );
    assert_eq!(
        fixture.vote("a"),
        Some(Health::Down),
        "one failed check marks a suspected node down"
    );
    fixture.suspect("nobody", SuspicionCause::Gone);
}

#[test]
fn a_broken_exchange_triggers_a_check_but_no_suspicion() {
    let check = Check {
        fall: 3.try_into().unwrap(),
        ..tcp()
    };
    let mut fixture = Fixture::new(&catalog(check, &[("a", "10.0.0.1:80")]));
    fixture.check(Ok(Health::Up));
    for bad in 1..=3 {
        fixture.now += PAUSE_MIN;
        fixture.break_exchange("a");
        assert_eq!(fixture.check(Err(CheckFailure::Soft)), Duration::ZERO);
        let vote = if bad < 3 { Health::Up } else { Health::Down };
        assert_eq!(fixture.vote("a"), Some(vote), "after {bad} of 3 failed checks");
        assert!(!fixture.is_suspected("a"));
    }
    fixture.break_exchange("nobody");
}

#[test]
fn a_broken_exchange_during_a_check_triggers_another_check() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    fixture.check(Ok(Health::Up));
    fixture.skip();
    let request = fixture.take_check();
    fixture.break_exchange("a");
    fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
    assert_eq!(fixture.skip(), PAUSE_MIN);
    fixture.take_check();
}

#[test]
fn a_suspicion_during_a_check_triggers_another_check() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    fixture.check(Ok(Health::Up));
    fixture.skip();
    let request = fixture.take_check();
    fixture.suspect("a", SuspicionCause::Gone);
    assert!(
        fixture.monitor.take_due_check(fixture.now).is_none(),
        "a node has one check at a time"
    );
    assert_eq!(
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0),
        None,
        "the check started before the suspicion"
    );
    let request = fixture.take_check();
    assert_eq!(
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0),
        Some((id("a"), SuspicionChange::Disproved))
    );
}

#[test]
fn failures_while_this_peer_was_delayed_do_not_count() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    fixture.check(Ok(Health::Up));
    fixture.suspect("a", SuspicionCause::Gone);
    fixture.skip();
    let (request, began) = (fixture.take_check(), fixture.now);
    // The process was suspended for three seconds.
    fixture.now += Duration::from_secs(3);
    assert!(fixture.monitor.record_wakeup(began + 100 * MS, fixture.now));
    fixture.finish_check(&request, began, Err(CheckFailure::Soft), 0);
    assert_eq!(fixture.vote("a"), Some(Health::Up));
    assert!(
        fixture
            .last_result("a")
            .starts_with("not counted, because this peer itself was delayed")
    );
    fixture.now += MS;
    assert!(
        fixture.check(Err(CheckFailure::Soft)) <= Duration::from_millis(1_100),
        "the check is repeated soon"
    );
    assert_eq!(
        fixture.vote("a"),
        Some(Health::Down),
        "the result of the repeated check counts"
    );
}

#[test]
fn an_aborted_check_changes_no_vote_and_is_repeated() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    let request = fixture.take_check();
    fixture.monitor.on_check_aborted(request.index, fixture.now);
    assert_eq!(fixture.vote("a"), None);
    assert!(fixture.last_result("a").contains("internal error"));
    assert!(!fixture.monitor.is_first_round_done());
    fixture.check(Ok(Health::Up));
    fixture.drain_outputs();
    assert!(fixture.monitor.is_first_round_done());
}

#[test]
fn disabled_nodes_are_not_checked_and_draining_ones_are() {
    let mut pool = Pool::new("web".parse().unwrap());
    for (name, admin) in [
        ("off", AdminState::Disabled),
        (
            "leaving",
            AdminState::Draining {
                begun: Revision::ZERO,
                timeout: None,
            },
        ),
    ] {
        pool.nodes.push(Node {
            admin,
            ..Node::new(id(name), "10.0.0.1:80".parse().unwrap())
        });
    }
    let mut fixture = Fixture::new(&Catalog::new(vec![pool]).unwrap());
    fixture.check(Ok(Health::Up));
    fixture.drain_outputs();
    assert!(fixture.monitor.is_first_round_done());
    assert_eq!((fixture.vote("off"), fixture.vote("leaving")), (None, Some(Health::Up)));
    assert!(fixture.last_result("off").contains("disabled"));
}

#[test]
fn nodes_without_checks_are_checked_only_on_suspicion() {
    let mut fixture = Fixture::new(&catalog(Check::of(CheckKind::None), &[("a", "10.0.0.1:80")]));
    assert!(fixture.monitor.is_first_round_done());
    assert_eq!(fixture.monitor.next_due(), None);
    assert_eq!(fixture.vote("a"), Some(Health::Up));
    fixture.suspect("a", SuspicionCause::Gone);
    fixture.check(Err(CheckFailure::Hard));
    assert_eq!(fixture.vote("a"), Some(Health::Down));
    assert!(fixture.check(Err(CheckFailure::Hard)) <= 275 * MS);
    fixture.check(Ok(Health::Up));
    fixture.check(Ok(Health::Up));
    assert_eq!(fixture.vote("a"), Some(Health::Up));
    assert_eq!(fixture.monitor.next_due(), None);
}

#[test]
fn the_first_round_waits_for_the_names_of_nodes_without_checks() {
    for (ips, address) in [(&["10.0.0.1"][..], true), (&[], false)] {
        let mut fixture = Fixture::new(&catalog(
            Check::of(CheckKind::None),
            &[("a", "web.test:80"), ("b", "10.0.0.2:80")],
        ));
        fixture.drain_outputs();
        assert!(
            !fixture.monitor.is_first_round_done(),
            "the address of node a is unknown"
        );
        fixture.name(ips);
        assert!(
            !fixture.monitor.is_first_round_done(),
            "the address was not sent to the view yet"
        );
        fixture.drain_outputs();
        assert!(fixture.monitor.is_first_round_done());
        assert_eq!(
            fixture
                .resolved
                .get(&id("a"))
                .is_some_and(|addresses| !addresses.is_empty()),
            address
        );
    }
}

#[test]
fn names_are_resolved_before_checks_and_the_responding_address_comes_first() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "web.test:80"), ("b", "web.test:81")]));
    assert!(fixture.monitor.take_due_check(fixture.now).is_none());
    fixture.name(&["10.0.0.1", "fd00::1"]);
    assert!(
        fixture.monitor.take_due_name(fixture.now).is_none(),
        "two nodes with the same name need one lookup"
    );
    fixture.drain_outputs();
    assert_eq!(fixture.resolved[&id("b")], sockets(&["10.0.0.1:81", "[fd00::1]:81"]));
    let request = fixture.take_check();
    assert_eq!(request.targets.len(), 2, "both addresses belong to one machine");
    fixture.finish_check(&request, fixture.now, Ok(Health::Up), 1);
    fixture.drain_outputs();
    assert_eq!(fixture.resolved[&id("a")], sockets(&["[fd00::1]:80", "10.0.0.1:80"]));
    // One address has changed. The responding address stays first.
    fixture.now += Duration::from_secs(1);
    fixture.name(&["10.0.0.4", "fd00::1"]);
    fixture.drain_outputs();
    assert_eq!(fixture.resolved[&id("a")], sockets(&["[fd00::1]:80", "10.0.0.4:80"]));
    assert!(fixture.observed[&id("a")].reached_before);
}

#[test]
fn a_node_moves_at_once_if_its_former_address_fails() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "web.test:80")]));
    fixture.name(&["10.0.0.1"]);
    fixture.check(Ok(Health::Up));
    fixture.suspect("a", SuspicionCause::Gone);
    fixture.now += Duration::from_secs(1);
    let old = fixture.take_check();
    fixture.name(&["10.9.9.9"]);
    fixture.finish_check(&old, fixture.now, Err(CheckFailure::Hard), 0);
    fixture.now += Duration::from_secs(1);
    assert_eq!(fixture.take_check().targets[0].address, "10.9.9.9:80".parse().unwrap());
}

#[test]
fn an_unresolvable_node_is_down_until_its_name_resolves() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "web.test:80")]));
    fixture.name(&[]);
    assert_eq!(fixture.vote("a"), Some(Health::Down));
    assert!(fixture.last_result("a").starts_with("name does not resolve: "));
    assert_eq!(fixture.resolved[&id("a")], []);
    assert!(fixture.monitor.is_first_round_done());
    assert_eq!(
        fixture.skip(),
        Duration::from_secs(5),
        "only the lookup of the name is due"
    );
    fixture.name(&["10.0.0.1"]);
    fixture.check(Ok(Health::Up));
    fixture.check(Ok(Health::Up));
    assert_eq!(fixture.vote("a"), Some(Health::Up));
    // A later failure of the name servers does not affect the node.
    fixture.now += Duration::from_secs(1);
    fixture.name(&[]);
    assert_eq!(fixture.vote("a"), Some(Health::Up));
}

#[test]
fn a_restart_keeps_votes_and_addresses() {
    let nodes = catalog(
        tcp(),
        &[("a", "web.test:80"), ("b", "web.test:81"), ("c", "10.0.0.9:80")],
    );
    let up = Observation {
        vote: Some(Health::Up),
        checks_total: 9,
        streak: 9,
        ..Observation::default()
    };
    let saved = HashMap::from([
        (
            key("a", "web.test:80"),
            SavedNodeState {
                observation: up.clone(),
                addresses: sockets(&["[fd00::1]:80", "10.0.0.1:80"]),
                machines: Vec::new(),
            },
        ),
        (
            key("c", "10.0.0.9:80"),
            SavedNodeState {
                observation: up,
                addresses: sockets(&["10.0.0.9:80"]),
                machines: Vec::new(),
            },
        ),
    ]);
    let mut fixture = Fixture::resumed(&nodes, saved);
    assert_eq!(
        (fixture.vote("a"), fixture.vote("b"), fixture.vote("c")),
        (Some(Health::Up), None, Some(Health::Up))
    );
    assert_eq!(fixture.take_check().targets[0].address, "[fd00::1]:80".parse().unwrap());
    assert_eq!(
        fixture.take_check().targets[0].address,
        "10.0.0.1:81".parse().unwrap(),
        "node b uses the known address of its name"
    );
    fixture.take_check();
    fixture.name(&["10.0.0.1", "fd00::1"]);
    assert!(
        fixture.monitor.take_due_check(fixture.now).is_none(),
        "no address has changed"
    );
}

#[test]
fn only_the_latest_observation_of_a_node_is_sent() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    for _ in 0..50 {
        fixture.check(Ok(Health::Up));
    }
    let Some(Event::Observed { observation, .. }) = fixture.monitor.take_output() else {
        panic!()
    };
    assert_eq!(observation.checks_total, 50);
    assert_eq!(fixture.monitor.take_output(), None);
}

/// A cluster in which every peer observes every node.
const FEW: [&str; 3] = ["own", "b", "c"];

/// A cluster in which three of the peers observe each node.
const MANY: [&str; 8] = ["own", "b", "c", "d", "e", "f", "g", "h"];

/// Returns a node that the local peer observes in a large cluster, and one that it does not.
fn here_and_elsewhere() -> (NodeId, NodeId) {
    let many = members(&MANY);
    let here = |node: &NodeId| {
        let node = Node::new(node.clone(), "10.0.0.1:80".parse().unwrap());
        ObservedNode::new(&node, evenkeel_core::model::ObserverPolicy::Divided).is_observed_here(&many)
    };
    let nodes: Vec<NodeId> = (0..50).map(|number| id(&format!("n{number}"))).collect();
    let find = |is_here| nodes.iter().find(|node| here(node) == is_here).unwrap().clone();
    (find(true), find(false))
}

/// Creates a monitor in a large cluster, and returns a node that it observes and one that it does not.
fn divided() -> (Fixture, String, String) {
    let (here, elsewhere) = here_and_elsewhere();
    let nodes = [(here.as_str(), "10.0.0.1:80"), (elsewhere.as_str(), "10.0.0.1:80")];
    let fixture = Fixture::with_peers(&catalog(tcp(), &nodes), HashMap::new(), &MANY);
    (fixture, here.to_string(), elsewhere.to_string())
}
