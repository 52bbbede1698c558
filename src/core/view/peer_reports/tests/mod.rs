//! Tests of the view of one peer that receives reports of others: `own` is this peer, the others are `b`, `c` and so
//! on. The tests set the time.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU32;

use super::*;
use crate::model::{
    Catalog, Check, Health, Member, Node, NodeAddress, NodeId, NodeKey, Observation, ObserverPolicy, PanicMode, Pool,
    PostgresRole, RegionName, RegionStrategy, ReplicationState, ResourceUsage, Strategy, Verdict,
};
use crate::sys::{self, Rng};
use crate::view::verdict::{HealthVote, combine_votes};
use crate::view::{
    AttemptedNodes, Event, LocalStatus, PickContext, PickRequest, UnavailableError, View, ViewChanges, first_view,
};

mod load;
mod measurements;
mod updates;

const SECOND: Duration = Duration::from_secs(1);

/// A view with its time and the ids of the other peers.
struct Stage {
    view: View,
    now: Instant,
    peers: Vec<PeerId>,
}

fn peer(text: &str) -> PeerId {
    text.parse().unwrap()
}

fn members(peers: &[PeerId]) -> Arc<Members> {
    let member = |id: &PeerId| Member {
        id: id.clone(),
        region: RegionName::default(),
    };
    Arc::new(Members::new(member(&peer("own")), peers.iter().map(member)))
}

fn health(letter: char) -> Option<Health> {
    match letter {
        'U' => Some(Health::Up),
        'G' => Some(Health::Degraded),
        'D' => Some(Health::Down),
        '-' => None,
        _ => panic!("{letter}"),
    }
}

fn report(letter: char) -> NodeHealthReport {
    NodeHealthReport {
        vote: health(letter),
        reached_before: letter != '-',
        ejected: letter == 'D',
        ..NodeHealthReport::default()
    }
}

fn letter(verdict: Verdict) -> char {
    match verdict {
        Verdict::Up => 'U',
        Verdict::Degraded => 'G',
        Verdict::Down => 'D',
        Verdict::Unknown => '?',
    }
}

fn pool(nodes: usize) -> Pool {
    let mut pool = Pool::new("p".parse().unwrap());
    pool.checks = Check {
        interval: SECOND,
        ..Check::default()
    }
    .into();
    pool.strategy = Strategy::LeastConnections;
    for number in 0..nodes {
        pool.nodes.push(Node::new(
            format!("n{number}").parse().unwrap(),
            "192.0.2.1:80".parse().unwrap(),
        ));
    }
    pool
}

impl Stage {
    /// Creates a view from one line per peer with one letter per node. The first line is of this peer.
    fn new(lines: &[&str]) -> Self {
        let peers: Vec<PeerId> = ["b", "c", "d", "e", "f", "g"][..lines.len() - 1]
            .iter()
            .map(|id| peer(id))
            .collect();
        Self::of(pool(lines[0].len()), peers, lines)
    }

    fn of(pool: Pool, peers: Vec<PeerId>, lines: &[&str]) -> Self {
        let now = sys::now();
        let view = first_view(&Catalog::new(vec![pool]).unwrap(), members(&peers), now);
        let mut stage = Self { view, now, peers };
        stage.votes(lines);
        stage
    }

    fn tell(&mut self, events: impl IntoIterator<Item = Event>) {
        let mut changes = ViewChanges::default();
        events.into_iter().for_each(|event| changes.add(&self.view, event));
        self.view = self.view.with_changes(changes, self.now);
    }

    fn votes(&mut self, lines: &[&str]) {
        let mut events: Vec<Event> = lines[0]
            .chars()
            .enumerate()
            .map(|(number, letter)| Event::Observed {
                node: self.key(number),
                observation: observation(letter),
            })
            .collect();
        for (observer, line) in self.peers.iter().zip(&lines[1..]) {
            let nodes = line
                .chars()
                .enumerate()
                .map(|(number, letter)| (self.key(number), report(letter)))
                .collect();
            events.push(Event::Heard {
                observer: observer.clone(),
                page: 0,
                nodes,
            });
            events.push(Event::Swept {
                observer: observer.clone(),
                at: self.now,
            });
        }
        events.push(Event::OwnSwept { at: self.now });
        self.tell(events);
    }

    fn key(&self, number: usize) -> NodeKey {
        self.view.node(&id(number)).unwrap().1.key
    }

    /// Advances the time, and records a sweep of each named peer.
    fn pass(&mut self, time: Duration, sweeping: &[&str]) {
        self.now += time;
        let at = self.now;
        self.tell(sweeping.iter().map(|name| match *name {
            "own" => Event::OwnSwept { at },
            name => Event::Swept {
                observer: peer(name),
                at,
            },
        }));
    }

    /// Returns the verdicts, one letter per node.
    fn verdicts(&self) -> String {
        self.view.pools[0]
            .nodes
            .iter()
            .map(|node| letter(node.state.verdict))
            .collect()
    }

    fn doubtful(&self) -> Vec<String> {
        self.view.doubtful().iter().map(ToString::to_string).collect()
    }

    /// Returns the nodes that are picked for 100 requests, each of which ends at once.
    fn picked(&self) -> Vec<String> {
        let mut rng = Rng::from_seed(1);
        let mut ids = std::collections::BTreeSet::new();
        for number in 0..100 {
            let context = PickContext::of(IpAddr::V4(Ipv4Addr::from_bits(number)), sys::now());
            let picked = self.view.pools[0]
                .pick_node(&context, &AttemptedNodes::default(), &mut rng)
                .unwrap();
            ids.insert(picked.node().settings().id.to_string());
        }
        ids.into_iter().collect()
    }
}

fn id(number: usize) -> NodeId {
    format!("n{number}").parse().unwrap()
}

/// Returns the key of a node of [`pool`].
fn key_of(number: usize) -> NodeKey {
    NodeKey::of(&id(number), &"192.0.2.1:80".parse().unwrap())
}

fn observation(letter: char) -> Observation {
    let NodeHealthReport {
        vote,
        reached_before,
        latency,
        ..
    } = report(letter);
    Observation {
        vote,
        reached_before,
        latency,
        ..Observation::default()
    }
}

#[test]
fn only_the_peer_that_cannot_reach_a_node_avoids_it() {
    // The view of a peer that reaches the node ...
    let stage = Stage::new(&["UUUUU", "DUUUU", "UUUUU", "UUUUU", "UUUUU"]);
    assert_eq!(stage.verdicts(), "UUUUU");
    assert_eq!(stage.picked(), ["n0", "n1", "n2", "n3", "n4"]);
    // ... and of the peer that does not.
    let stage = Stage::new(&["DUUUU", "UUUUU", "UUUUU", "UUUUU", "UUUUU"]);
    assert_eq!(stage.verdicts(), "UUUUU");
    assert_eq!(stage.picked(), ["n1", "n2", "n3", "n4"]);
    assert_eq!(stage.view.pools[0].nodes[0].local(), LocalStatus::Ejected);
    assert_eq!(stage.doubtful(), Vec::<String>::new());
    // If no other node is usable, the unreachable node is still picked.
    let mut stage = Stage::new(&["DDDDD", "UDDDD", "UDDDD", "UDDDD", "UDDDD"]);
    assert_eq!(
        (stage.verdicts(), stage.picked()),
        ("UDDDD".to_owned(), vec!["n0".to_owned()])
    );
    stage.votes(&["DDDDD"; 5]);
    assert_eq!(stage.picked().len(), 5);
}

#[test]
fn a_locally_unreachable_node_is_used_after_backups_unless_panic_is_closed() {
    for panic in [PanicMode::Open, PanicMode::Closed] {
        let mut settings = pool(3);
        settings.panic = panic;
        settings.nodes[1].backup = true;
        let mut stage = Stage::of(settings, vec![peer("b"), peer("c")], &["DUD", "UUD", "UUD"]);
        assert_eq!(
            (stage.verdicts(), stage.picked()),
            ("UUD".to_owned(), vec!["n1".to_owned()])
        );
        stage.votes(&["DDD", "UDD", "UDD"]);
        let context = PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now());
        let picked = stage.view.pools[0].pick_node(&context, &AttemptedNodes::default(), &mut Rng::from_seed(1));
        let expected = if panic == PanicMode::Open {
            Ok(id(0))
        } else {
            Err(UnavailableError::NoNode)
        };
        assert_eq!(picked.map(|picked| picked.node().settings().id.clone()), expected);
    }
}

#[test]
fn a_node_is_down_if_most_peers_say_so() {
    for (downs, expected) in [(1, 'U'), (2, 'U'), (3, 'D'), (4, 'D'), (5, 'D')] {
        for cut_off in [true, false] {
            // If `cut_off` is set, this peer is among those that cannot reach the node.
            let mut lines = vec!["DUUUU"; downs];
            lines.resize(5, "UUUUU");
            if !cut_off {
                lines.reverse();
            }
            let stage = Stage::new(&lines);
            assert_eq!(stage.verdicts(), format!("{expected}UUUU"), "{lines:?}");
        }
    }
    // A tie favors the node.
    assert_eq!(Stage::new(&["D", "U"]).verdicts(), "U");
    assert_eq!(Stage::new(&["D", "D"]).verdicts(), "D");
    // The first nodes have Unix sockets, on which only the vote of this peer counts.
    for (sockets, lines, expected) in [
        (1, ["UUUUU", "DUUUU", "DUUUU"], "UUUUU"),
        (1, ["DUUUU", "UUUUU", "UUUUU"], "DUUUU"),
        // The other votes of this peer are doubtful.
        (1, ["UDDDD", "DUUUU", "DUUUU"], "UUUUU"),
        // Different votes on sockets do not make a peer doubtful.
        (3, ["UUUUU", "DDDDU", "UUUDU"], "UUUDU"),
    ] {
        let mut pool = pool(5);
        for node in &mut pool.nodes[..sockets] {
            node.address = NodeAddress::from_text_without_port("unix:/run/app.sock").unwrap();
        }
        let stage = Stage::of(pool, vec![peer("b"), peer("c")], &lines);
        assert_eq!(stage.verdicts(), expected, "{sockets} {lines:?}");
    }
}

#[test]
fn votes_of_a_peer_that_reaches_no_node_do_not_count() {
    for lines in [["DDDD", "UUUU", "UUUU"], ["UUUU", "DDDD", "UUUU"]] {
        let stage = Stage::new(&lines);
        let expected = if lines[0] == "DDDD" { "own" } else { "b" };
        assert_eq!(
            (stage.verdicts(), stage.doubtful()),
            ("UUUU".to_owned(), vec![expected.to_owned()])
        );
        assert_eq!(stage.picked().len(), 4);
    }
    // The vote of a doubtful peer would take the first node down, but does not count.
    let mut stage = Stage::new(&["UUUU", "DDDD", "DUUU"]);
    assert_eq!(stage.verdicts(), "UUUU");
    // The peer reaches nodes again, and its vote counts again.
    stage.votes(&["UUUU", "DUUU", "DUUU"]);
    assert_eq!(
        (stage.verdicts(), stage.doubtful()),
        ("DUUU".to_owned(), Vec::<String>::new())
    );
}

#[test]
fn a_peer_without_a_route_to_some_nodes_is_not_doubtful() {
    // Only b checks the last node.
    let mut stage = Stage::new(&["UUU-", "---U"]);
    let unreached = |number| {
        (
            key_of(number),
            NodeHealthReport {
                reached_before: false,
                ..report('D')
            },
        )
    };
    let nodes = (0..3).map(unreached).chain([(key_of(3), report('U'))]).collect();
    stage.tell([Event::Heard {
        observer: peer("b"),
        page: 0,
        nodes,
    }]);
    assert_eq!(stage.doubtful(), Vec::<String>::new());
    stage.pass(31 * SECOND, &["own", "b"]);
    assert_eq!(stage.verdicts(), "UUUU");
}

#[test]
fn votes_expire_without_sweeps() {
    let mut stage = Stage::new(&["U", "D", "D"]);
    assert_eq!(stage.verdicts(), "D");
    assert_eq!(stage.view.due(), Some(stage.now + FRESH_MIN));
    stage.pass(2 * SECOND, &["own", "c"]);
    assert_eq!(stage.verdicts(), "D");
    // `b` has been silent for three seconds now, and one vote of two is not enough.
    stage.pass(SECOND, &["own", "c"]);
    assert_eq!(stage.verdicts(), "U");
    let opinions = stage.view.opinions(&id(0)).unwrap();
    let shown: Vec<(&str, bool)> = opinions.iter().map(|of| (of.peer.as_str(), of.fresh)).collect();
    assert_eq!(shown, [("b", false), ("c", true), ("own", true)]);
    let event = Event::Swept {
        observer: peer("b"),
        at: stage.now,
    };
    assert!(
        stage.view.affects_picks(&event),
        "a sweep of a silent peer changes the view"
    );
    stage.pass(SECOND, &["b"]);
    assert_eq!(stage.verdicts(), "D");
}

#[test]
fn votes_stay_fresh_for_two_check_intervals() {
    let mut rare = pool(1);
    rare.checks = Check {
        interval: 10 * SECOND,
        ..Check::default()
    }
    .into();
    let mut stage = Stage::of(rare, vec![peer("b"), peer("c")], &["U", "D", "D"]);
    stage.pass(19 * SECOND, &["own"]);
    assert_eq!(stage.verdicts(), "D");
    stage.pass(SECOND, &["own"]);
    assert_eq!(stage.verdicts(), "U");
}

#[test]
fn reports_do_not_count_before_the_first_sweep() {
    let mut stage = Stage::new(&["U", "-", "-"]);
    stage.tell([Event::Members(members(&["b", "c", "x", "y"].map(peer)))]);
    for name in ["x", "y"] {
        let nodes = vec![(stage.key(0), report('D'))];
        stage.tell([Event::Heard {
            observer: peer(name),
            page: 0,
            nodes,
        }]);
    }
    assert_eq!(stage.verdicts(), "U");
    stage.pass(SECOND, &["x", "y"]);
    assert_eq!(stage.verdicts(), "D");
}

#[test]
fn a_peer_with_outdated_checks_uses_the_votes_of_others() {
    let mut stage = Stage::new(&["D", "D", "U"]);
    assert_eq!(stage.verdicts(), "D");
    stage.pass(FRESH_MIN, &["b", "c"]);
    assert_eq!(stage.verdicts(), "U", "the outdated vote of this peer does not count");
}

#[test]
fn a_single_peer_keeps_its_last_verdicts() {
    let mut stage = Stage::new(&["UD"]);
    stage.pass(3_600 * SECOND, &[]);
    assert_eq!((stage.verdicts(), stage.view.due()), ("UD".to_owned(), None));
}

#[test]
fn votes_of_a_dead_peer_do_not_count_until_it_returns() {
    let mut stage = Stage::new(&["U", "D", "D"]);
    stage.tell([Event::Members(members(&[peer("b")]))]);
    assert_eq!(stage.verdicts(), "U");
    stage.tell([Event::Members(members(&[peer("b"), peer("c")]))]);
    assert_eq!(stage.verdicts(), "D");
    // The reports of a restarted peer are dropped.
    stage.tell([
        Event::Forgotten { observer: peer("c") },
        Event::Swept {
            observer: peer("c"),
            at: stage.now,
        },
    ]);
    assert_eq!(stage.verdicts(), "U");
    assert_eq!(stage.view.opinions(&id(0)).unwrap().len(), 2);
}

#[test]
fn without_votes_the_last_verdict_holds_for_30_seconds() {
    let mut stage = Stage::new(&["-", "D", "D"]);
    stage.pass(FRESH_MIN, &["own"]);
    assert_eq!(stage.verdicts(), "D");
    assert_eq!(
        stage.view.due(),
        Some(stage.now + FRESH_MIN),
        "the vote of this peer expires next"
    );
    stage.pass(29 * SECOND, &["own"]);
    assert_eq!(stage.verdicts(), "D");
    stage.pass(SECOND, &["own"]);
    assert_eq!(stage.verdicts(), "?");
    stage.pass(SECOND, &["b", "c"]);
    assert_eq!(stage.verdicts(), "D");
}

#[test]
fn a_node_can_move_between_pages_that_arrive_in_any_order() {
    let page = |stage: &Stage, page: u16, nodes: &[usize]| Event::Heard {
        observer: peer("b"),
        page,
        nodes: nodes.iter().map(|&number| (stage.key(number), report('D'))).collect(),
    };
    let report_counts = |stage: &Stage| -> Vec<usize> {
        stage.view.pools[0]
            .nodes
            .iter()
            .map(|node| node.reports.len())
            .collect()
    };
    for together in [true, false] {
        for order in [[0, 1], [1, 0]] {
            let mut stage = Stage::new(&["UUU", "DDD"]);
            let pages = [page(&stage, 0, &[0]), page(&stage, 1, &[1, 2])];
            let events = order.map(|at: usize| pages[at].clone());
            if together {
                stage.tell(events);
            } else {
                events.into_iter().for_each(|event| stage.tell([event]));
            }
            assert_eq!(report_counts(&stage), [1, 1, 1], "{order:?} {together}");
            let empty_page = page(&stage, 1, &[]);
            assert!(stage.view.affects_picks(&empty_page));
            stage.tell([empty_page]);
            assert_eq!(report_counts(&stage), [1, 0, 0], "{order:?} {together}");
        }
    }
}

#[test]
fn invalid_reports_are_dropped_and_counted() {
    let mut stage = Stage::new(&["UU", "UU"]);
    let unknown = NodeKey::from_bytes([7; 6]);
    let nodes = vec![
        (unknown, report('D')),
        (stage.key(0), report('D')),
        (stage.key(0), report('D')),
    ];
    stage.tell([Event::Heard {
        observer: peer("b"),
        page: 0,
        nodes: nodes.clone(),
    }]);
    assert_eq!(
        stage.view.dropped_reports(),
        2,
        "an unknown node and a duplicate are dropped"
    );
    stage.tell([Event::Heard {
        observer: peer("b"),
        page: u16::MAX,
        nodes: nodes.clone(),
    }]);
    assert_eq!(stage.view.dropped_reports(), 5);
    stage.tell([Event::Heard {
        observer: peer("own"),
        page: 0,
        nodes,
    }]);
    assert_eq!(
        stage.view.dropped_reports(),
        8,
        "reports in the name of this peer are dropped"
    );
    assert_eq!(
        stage.view.pools[0].nodes[1].reports.len(),
        0,
        "the new page no longer contains the node"
    );
}

#[test]
fn a_live_observer_replaces_a_dead_one_when_the_table_is_full() {
    let mut stage = Stage::new(&["U", "U"]);
    for number in 0..300 {
        let nodes = vec![(stage.key(0), report('D'))];
        stage.tell([Event::Heard {
            observer: peer(&format!("x{number}")),
            page: 0,
            nodes,
        }]);
    }
    assert_eq!(stage.view.observers.iter().count(), PEERS_MAX);
    assert_eq!(stage.view.pools[0].nodes[0].reports.len(), PEERS_MAX - 1);
    assert!(stage.view.dropped_reports() >= 300 - PEERS_MAX as u64);
    let late = peer("x299");
    stage.tell([Event::Members(members(&[peer("b"), late.clone()]))]);
    stage.tell([Event::Swept {
        observer: late.clone(),
        at: stage.now,
    }]);
    assert!(stage.view.observers.find(&late).is_some());
    assert_eq!(stage.view.pools[0].nodes[0].reports.len(), PEERS_MAX - 2);
}

#[test]
fn nodes_count_as_checked_after_reports_of_other_peers() {
    let mut checked = Stage::new(&["---", "---", "---", "---", "---", "---", "---"]);
    checked.pass(FRESH_MIN, &["own"]);
    assert!(!checked.view.is_checked());
    let observation = Observation {
        checks_total: 1,
        ..observation('D')
    };
    checked.tell([Event::Observed {
        node: key_of(0),
        observation,
    }]);
    assert!(!checked.view.is_checked(), "the health of the other nodes is unknown");
    let nodes = (0..3).map(|number| (checked.key(number), report('U'))).collect();
    checked.tell([Event::Heard {
        observer: peer("b"),
        page: 0,
        nodes,
    }]);
    assert!(
        !checked.view.is_checked(),
        "reports of a peer without a sweep do not count"
    );
    checked.pass(Duration::ZERO, &["b"]);
    assert!(checked.view.is_checked());
}

/// A peer with a driver has failed together with its nodes. A leader in another region must not wait for their
/// addresses before it moves other nodes.
#[test]
fn a_node_without_an_address_counts_as_checked_if_other_peers_report_it_as_down() {
    let mut stage = Stage::new(&["-", "-", "-"]);
    stage.tell([Event::Resolved {
        node: key_of(0),
        addresses: Vec::new(),
    }]);
    assert!(!stage.view.is_checked());
    stage.votes(&["-", "D", "D"]);
    assert_eq!((stage.verdicts().as_str(), stage.view.is_checked()), ("D", true));
    stage.votes(&["-", "U", "U"]);
    assert!(
        !stage.view.is_checked(),
        "the node works, but its address is unknown here"
    );
}

#[test]
fn only_peers_in_the_region_of_a_node_vote_on_it() {
    let member = |id: &PeerId, region: &str| Member {
        id: id.clone(),
        region: region.parse().unwrap(),
    };
    let peers = [("b", "eu"), ("c", "us"), ("d", "us"), ("e", "us")];
    for (region, lines, expected) in [
        (Some("eu"), ["D", "D", "U", "U", "U"], "D"),
        (Some("us"), ["D", "D", "U", "U", "U"], "U"),
        (Some("us"), ["U", "U", "D", "D", "U"], "D"),
        // A node without a region is in the region of this peer. Other regions may reach another server at its address.
        (None, ["U", "U", "D", "D", "D"], "U"),
        // The region has no peers, so all votes count.
        (Some("asia"), ["U", "U", "D", "D", "D"], "D"),
        (Some("asia"), ["D", "D", "U", "U", "U"], "U"),
    ] {
        let mut pool = pool(1);
        pool.nodes[0].region = region.map(|region| region.parse().unwrap());
        let mut stage = Stage::of(pool, peers.map(|(id, _)| peer(id)).to_vec(), &lines);
        let regions = peers.map(|(id, region)| member(&peer(id), region));
        stage.tell([Event::Members(Arc::new(Members::new(
            member(&peer("own"), "eu"),
            regions,
        )))]);
        assert_eq!(stage.verdicts(), expected, "{region:?} {lines:?}");
        // All peers move to one region, and the verdict is updated.
        let here = peers.map(|(id, _)| member(&peer(id), "eu"));
        stage.tell([Event::Members(Arc::new(Members::new(member(&peer("own"), "eu"), here)))]);
        let downs = lines.iter().filter(|line| **line == "D").count();
        assert_eq!(
            stage.verdicts(),
            if downs > 2 { "D" } else { "U" },
            "{region:?} {lines:?}"
        );
    }
}

#[test]
fn the_reason_for_a_verdict_is_a_result_that_supports_it() {
    for (votes, reason) in [
        (["D", "D", "U"], "connect: refused"),
        (["U", "D", "D"], "according to the health checks of b, c"),
        (["-", "D", "U"], "according to the health checks of c"),
    ] {
        let mut stage = Stage::new(&votes);
        let observation = Observation {
            last_result: "connect: refused".into(),
            ..observation(votes[0].as_bytes()[0].into())
        };
        stage.tell([Event::Observed {
            node: key_of(0),
            observation,
        }]);
        let (pool, node) = stage.view.node(&id(0)).unwrap();
        assert_eq!(stage.view.verdict_reason(pool, node), reason, "{votes:?}");
    }
}

#[test]
fn a_carried_node_is_usable_as_soon_as_its_trunk_returns_from_a_stall() {
    let mut carried = pool(3);
    for node in &mut carried.nodes {
        node.scope = NodeScope::Peer(peer("b"));
        node.is_carried = true;
    }
    let mut stage = Stage::of(carried, vec![peer("b")], &["---", "UGD"]);
    stage.tell([Event::Members(members(&[]))]);
    stage.pass(29 * SECOND, &["own"]);
    assert_eq!(stage.verdicts(), "UGD");
    stage.pass(SECOND, &["own"]);
    assert_eq!(stage.verdicts(), "???");

    // The trunk responds, while its peer is still dead for gossip.
    for node in &stage.view.pools[0].nodes {
        node.live.set_lacks_trunk(false);
    }
    assert_eq!(stage.view.due(), Some(stage.now + SECOND / 4));
    stage.pass(SECOND / 4, &[]);
    assert_eq!(stage.verdicts(), "UG?");

    stage.pass(60 * SECOND, &["own"]);
    assert_eq!(stage.verdicts(), "???");
    assert_eq!(stage.view.due(), None);
}
