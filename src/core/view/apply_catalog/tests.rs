//! Tests of catalog changes in a view that also receives reports of other peers.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::*;
use crate::model::{AdminState, Check, Member, NodeHealthReport, NodeId, PeerId, RegionName, Revision, Weight};
use crate::sys::{self, Rng};
use crate::view::{AttemptedNodes, Event, PickContext, PickedNode, UnavailableError, ViewChanges, first_view};

const SECOND: Duration = Duration::from_secs(1);

fn id(text: &str) -> NodeId {
    text.parse().unwrap()
}

fn peer(text: &str) -> PeerId {
    text.parse().unwrap()
}

/// Nodes written as `id` or `id@last part of the address`.
fn pool(name: &str, nodes: &[&str]) -> Pool {
    let mut pool = Pool::new(name.parse().unwrap());
    pool.checks = Check::default().into();
    pool.strategy = Strategy::IpHash;
    pool.nodes = nodes
        .iter()
        .map(|text| {
            let (id, host) = text.split_once('@').unwrap_or((text, "1"));
            Node::new(id.parse().unwrap(), format!("192.0.2.{host}:80").parse().unwrap())
        })
        .collect();
    pool
}

fn catalog(pools: &[Pool]) -> Catalog {
    Catalog::new(pools.to_vec()).unwrap()
}

fn members() -> Arc<Members> {
    let member = |id: &str| Member {
        id: peer(id),
        region: RegionName::default(),
    };
    Arc::new(Members::new(member("own"), [member("b"), member("c")]))
}

fn new_view(pools: &[Pool], now: Instant) -> View {
    first_view(&catalog(pools), members(), now)
}

fn after(view: &View, events: impl IntoIterator<Item = Event>, now: Instant) -> View {
    let mut changes = ViewChanges::default();
    events.into_iter().for_each(|event| changes.add(view, event));
    view.with_changes(changes, now)
}

fn with_catalog(view: &View, pools: &[Pool], now: Instant) -> View {
    after(view, [Event::Catalog(Arc::new(catalog(pools)))], now)
}

fn key(text: &str, host: u8) -> NodeKey {
    NodeKey::of(&id(text), &format!("192.0.2.{host}:80").parse().unwrap())
}

/// Returns a page of health reports by `observer`: `U` is up, `D` is down.
fn report_event(observer: &str, page: u16, nodes: &[(NodeKey, char)]) -> Event {
    let report = |letter: char| {
        let vote = if letter == 'U' { Health::Up } else { Health::Down };
        NodeHealthReport {
            vote: Some(vote),
            reached_before: true,
            ..NodeHealthReport::default()
        }
    };
    let nodes = nodes.iter().map(|(key, letter)| (*key, report(*letter))).collect();
    Event::Heard {
        observer: peer(observer),
        page,
        nodes,
    }
}

fn sweep_event(observer: &str, at: Instant) -> Event {
    Event::Swept {
        observer: peer(observer),
        at,
    }
}

fn up_event(key: NodeKey) -> Event {
    let observation = Observation {
        vote: Some(Health::Up),
        reached_before: true,
        checks_total: 3,
        ..Observation::default()
    };
    Event::Observed { node: key, observation }
}

fn verdict(view: &View, node: &str) -> Option<Verdict> {
    view.node(&id(node)).map(|(_, node)| node.state.verdict)
}

fn pick(view: &View, client: u32) -> Result<PickedNode, UnavailableError> {
    let pool = view.pool(&"web".parse().unwrap()).unwrap();
    let context = PickContext::of(IpAddr::V4(Ipv4Addr::from_bits(client)), sys::now());
    pool.pick_node(&context, &AttemptedNodes::default(), &mut Rng::from_seed(1))
}

/// Returns the nodes that are picked for 500 clients.
fn pick_for_clients(view: &View) -> Vec<NodeId> {
    (0..500)
        .map(|client| pick(view, client).unwrap().node().settings().id.clone())
        .collect()
}

#[test]
fn remaining_nodes_keep_their_state_and_get_new_settings() {
    let start = sys::now();
    let view = new_view(&[pool("web", &["a", "b"]), pool("old", &["c"])], start);
    let view = after(
        &view,
        [up_event(key("a", 1)), up_event(key("b", 1)), up_event(key("c", 1))],
        start,
    );
    let picked = pick(&view, 1).unwrap();
    picked.node().live.note_response_time(SECOND);

    let mut web = pool("web", &["new@7", "b", "a"]);
    web.retries = 9;
    web.nodes[2].weight = Weight::new(5).unwrap();
    let later = start + SECOND;
    let changed = with_catalog(&view, &[pool("more", &["c"]), web], later);
    assert!(!changed.has_same_catalog_and_instances_as(&view));
    for name in ["a", "b", "c"] {
        let (before, now) = (view.node(&id(name)).unwrap().1, changed.node(&id(name)).unwrap().1);
        assert!(Arc::ptr_eq(&before.live, &now.live), "{name}: its counters are kept");
        assert_eq!(
            (&before.observation, before.usable_since),
            (&now.observation, now.usable_since),
            "{name}"
        );
        assert_eq!(now.state.verdict, Verdict::Up, "{name}");
    }
    let (web, a) = changed.node(&id("a")).unwrap();
    assert_eq!((web.settings().retries, a.settings().weight.get()), (9, 5));
    assert!(
        Arc::ptr_eq(&web.live, &view.pool(&"web".parse().unwrap()).unwrap().live),
        "the request queue is kept"
    );
    let new = changed.node(&id("new")).unwrap().1;
    assert_eq!((new.state.verdict, new.addresses.len()), (Verdict::Unknown, 1));
    assert!(changed.pool(&"old".parse().unwrap()).is_none());
    assert_eq!(picked.node().live.in_flight(), 1);
    drop(picked);
    assert_eq!(
        a.live.in_flight() + changed.node(&id("b")).unwrap().1.live.in_flight(),
        0
    );
}

#[test]
fn removed_nodes_and_nodes_with_a_new_address_get_no_requests() {
    let now = sys::now();
    let view = new_view(&[pool("web", &["a", "b", "c"])], now);
    let view = after(
        &view,
        [up_event(key("a", 1)), up_event(key("b", 1)), up_event(key("c", 1))],
        now,
    );
    let picked: Vec<PickedNode> = (0..50).map(|client| pick(&view, client).unwrap()).collect();
    let changed = with_catalog(&view, &[pool("web", &["a@9", "c"])], now);
    assert!(
        pick_for_clients(&changed).iter().all(|node| *node == id("c")),
        "the health at the new address is unknown"
    );
    assert_eq!(verdict(&changed, "a"), Some(Verdict::Unknown));
    assert_eq!(verdict(&changed, "b"), None);
    let moved = changed.node(&id("a")).unwrap().1;
    assert_eq!(moved.addresses, ["192.0.2.9:80".parse().unwrap()]);
    assert!(!Arc::ptr_eq(&moved.live, &view.node(&id("a")).unwrap().1.live));
    // Late observations of the old address do not affect the new one.
    let late = after(&changed, [up_event(key("a", 1)), up_event(key("b", 1))], now);
    assert_eq!(verdict(&late, "a"), Some(Verdict::Unknown));
    assert_eq!(late.dropped_reports(), 2);
    drop(picked);
    assert!(
        view.pools()
            .flat_map(|pool| &pool.nodes)
            .all(|node| node.live.in_flight() == 0)
    );
}

#[test]
fn verdicts_and_picks_do_not_depend_on_the_order_of_nodes() {
    let now = sys::now();
    let names: Vec<String> = (0..12).map(|number| format!("n{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let ordered = [pool("web", &names), pool("api", &["x", "y"])];
    let mut rng = Rng::from_seed(7);
    let mut shuffled_names = names.clone();
    (1..names.len()).for_each(|at| shuffled_names.swap(at, rng.below(at + 1)));
    let shuffled = [pool("api", &["y", "x"]), pool("web", &shuffled_names)];
    let letter = |number: usize| if number.is_multiple_of(4) { 'D' } else { 'U' };
    let pages = |at: Instant| {
        let page = |number: u16| -> Vec<(NodeKey, char)> {
            let nodes = names.iter().enumerate().filter(|(at, _)| at % 2 == usize::from(number));
            nodes.map(|(at, name)| (key(name, 1), letter(at))).collect()
        };
        let events_of = |observer| {
            [
                report_event(observer, 0, &page(0)),
                report_event(observer, 1, &page(1)),
                sweep_event(observer, at),
            ]
        };
        [events_of("b"), events_of("c")].concat()
    };
    let ordered_view = after(&new_view(&ordered, now), pages(now), now);
    let first_shuffled = after(&new_view(&shuffled, now), pages(now), now);
    let then_shuffled = with_catalog(&ordered_view, &shuffled, now);
    let ordered_again = with_catalog(&then_shuffled, &ordered, now);
    for view in [&first_shuffled, &then_shuffled, &ordered_again] {
        assert_eq!(pick_for_clients(view), pick_for_clients(&ordered_view));
        for name in &names {
            assert_eq!(verdict(view, name), verdict(&ordered_view, name), "{name}");
        }
    }
    // An empty page still withdraws the reports of its previous version after nodes were reordered.
    let silent = after(
        &then_shuffled,
        [report_event("b", 0, &[]), report_event("c", 0, &[])],
        now,
    );
    let votes = |view: &View, name: &str| {
        view.opinions(&id(name))
            .unwrap()
            .iter()
            .filter(|opinion| opinion.heard.vote.is_some())
            .count()
    };
    assert_eq!((votes(&silent, "n0"), votes(&silent, "n1")), (0, 2));
}

#[test]
fn in_flight_counts_of_other_peers_follow_reordered_nodes() {
    let now = sys::now();
    let view = new_view(&[pool("web", &["a", "b", "c"])], now);
    let load = Event::Load {
        observer: peer("b"),
        at: now,
        in_flight: vec![(key("a", 1), 5), (key("c", 1), 7)],
    };
    let changed = with_catalog(
        &after(&view, [load], now),
        &[pool("new", &["x"]), pool("web", &["c", "b"])],
        now,
    );
    changed.update_peer_load(Duration::ZERO, now);
    let load_of = |node: &str| changed.node(&id(node)).unwrap().1.live.in_flight_elsewhere();
    assert_eq!((load_of("c"), load_of("b"), load_of("x")), (7, 0, 0));
}

#[test]
fn verdicts_do_not_depend_on_the_order_of_reports_and_catalogs() {
    let now = sys::now();
    let old = [pool("web", &["a", "b"])];
    let new = [pool("web", &["n", "b", "m@4"])];
    let pages = || {
        let all = [
            (key("a", 1), 'U'),
            (key("b", 1), 'D'),
            (key("n", 1), 'U'),
            (key("m", 4), 'D'),
        ];
        [
            report_event("b", 0, &all),
            report_event("c", 3, &all),
            sweep_event("b", now),
            sweep_event("c", now),
        ]
    };
    // The catalog arrives first, then the reports.
    let after_catalog = after(&with_catalog(&new_view(&old, now), &new, now), pages(), now);
    // Reports of unknown nodes arrive first, then the catalog, then the same reports again.
    let before_catalog = with_catalog(&after(&new_view(&old, now), pages(), now), &new, now);
    assert_eq!(
        verdict(&before_catalog, "n"),
        Some(Verdict::Unknown),
        "reports of unknown nodes are dropped"
    );
    assert_eq!(
        verdict(&before_catalog, "b"),
        Some(Verdict::Down),
        "reports of remaining nodes are kept"
    );
    let before_catalog = after(&before_catalog, pages(), now);
    // Both arrive in one batch.
    let catalog = || Event::Catalog(Arc::new(catalog(&new)));
    let at_once = after(&new_view(&old, now), [catalog()].into_iter().chain(pages()), now);
    let at_once = after(&at_once, pages(), now);
    for node in ["n", "b", "m"] {
        let expected = verdict(&after_catalog, node);
        assert_ne!(expected, Some(Verdict::Unknown), "{node}");
        assert_eq!(verdict(&before_catalog, node), expected, "{node}");
        assert_eq!(verdict(&at_once, node), expected, "{node}");
    }
}

/// Returns a drain that began with this revision.
fn drain(revision: u64, timeout: Option<Duration>) -> AdminState {
    AdminState::Draining {
        begun: Revision::new(revision).unwrap(),
        timeout,
    }
}

#[test]
fn a_drain_timeout_starts_when_the_peer_learns_of_the_drain() {
    let start = sys::now();
    let with = |admin: AdminState| {
        let mut web = pool("web", &["a", "b"]);
        web.nodes[0].admin = admin;
        [web]
    };
    let view = after(
        &new_view(&with(AdminState::Enabled), start),
        [up_event(key("a", 1)), up_event(key("b", 1))],
        start,
    );
    let cut_at = |view: &View| view.node(&id("a")).unwrap().1.drain_deadline();
    assert_eq!(cut_at(&view), None);
    let learned = start + 5 * SECOND;
    let draining = with_catalog(&view, &with(drain(2, Some(10 * SECOND))), learned);
    assert_eq!(cut_at(&draining), Some(learned + 10 * SECOND));
    assert!(
        pick_for_clients(&draining).iter().all(|node| *node == id("b")),
        "a draining node gets no new requests"
    );
    // A changed timeout still counts from the same start.
    let longer = with_catalog(&draining, &with(drain(2, Some(60 * SECOND))), learned + SECOND);
    assert_eq!(cut_at(&longer), Some(learned + 60 * SECOND));
    assert_eq!(
        cut_at(&with_catalog(&longer, &with(drain(2, None)), learned + SECOND)),
        None
    );
    let canceled = with_catalog(&longer, &with(AdminState::Enabled), learned + 2 * SECOND);
    assert_eq!(cut_at(&canceled), None);
    assert_eq!(pick_for_clients(&canceled), pick_for_clients(&view));
    let again = with_catalog(&canceled, &with(drain(5, Some(SECOND))), learned + 9 * SECOND);
    assert_eq!(cut_at(&again), Some(learned + 10 * SECOND));
    // The drain was canceled and started again while this peer was disconnected.
    let restarted = with_catalog(&again, &with(drain(7, Some(SECOND))), learned + 90 * SECOND);
    assert_eq!(cut_at(&restarted), Some(learned + 91 * SECOND));
}

#[test]
fn a_new_peer_adopts_the_drain_start_of_other_peers() {
    let start = sys::now() + 60 * SECOND;
    let mut web = pool("web", &["a", "b"]);
    web.nodes[0].admin = drain(2, Some(10 * SECOND));
    let view = new_view(&[web], start);
    let cut_at = |view: &View| view.node(&id("a")).unwrap().1.drain_deadline();
    let with_drain_known = |view: &View, begun: u64, ago: u32| {
        let begun = Revision::new(begun).unwrap();
        after(
            view,
            [Event::DrainKnown {
                node: key("a", 1),
                begun,
                since: start - ago * SECOND,
            }],
            start,
        )
    };
    assert_eq!(cut_at(&view), Some(start + 10 * SECOND));
    let adopted = with_drain_known(&view, 2, 4);
    assert_eq!(cut_at(&adopted), Some(start + 6 * SECOND));
    assert_ne!(
        adopted.deadlines_moved, view.deadlines_moved,
        "workers are notified of the new deadline"
    );
    let status = adopted.node(&id("a")).unwrap().1.drain_seen(start + SECOND).unwrap();
    assert_eq!(
        (status.begun.get(), status.passed_ms),
        (2, 5_000),
        "the peer reports the original start to others"
    );
    assert_eq!(
        cut_at(&with_drain_known(&adopted, 2, 1)),
        Some(start + 6 * SECOND),
        "a later start does not replace an earlier one"
    );
    assert_eq!(
        cut_at(&with_drain_known(&adopted, 1, 9)),
        Some(start + 6 * SECOND),
        "a report of another drain is ignored"
    );
    let over = with_drain_known(&adopted, 2, 11);
    assert_eq!(over.node(&id("a")).unwrap().1.timed_drain_revision(), None);
    assert!(over.node(&id("a")).unwrap().1.drain_is_over);
}

#[test]
fn a_drain_moves_few_clients_of_other_nodes() {
    let now = sys::now();
    let names: Vec<String> = (0..10).map(|number| format!("n{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let view = new_view(&[pool("web", &names)], now);
    let view = after(&view, names.iter().map(|name| up_event(key(name, 1))), now);
    let mut web = pool("web", &names);
    web.nodes[3].admin = drain(2, None);
    let draining = with_catalog(&view, &[web], now);
    let before_and_after = pick_for_clients(&view)
        .into_iter()
        .zip(pick_for_clients(&draining))
        .filter(|(before, _)| *before != id("n3"));
    let moved = before_and_after.filter(|(before, after)| before != after).count();
    assert!(moved < 25, "{moved} of 450");
    assert!(!pick_for_clients(&draining).contains(&id("n3")));
}

#[test]
fn an_unchanged_pool_is_not_copied() {
    let now = sys::now();
    let pools = [pool("web", &["a", "b"]), pool("api", &["x"])];
    let view = new_view(&pools, now);
    let again = with_catalog(&view, &pools, now);
    assert!(again.has_same_catalog_and_instances_as(&view));
    assert!(view.pools().zip(again.pools()).all(|(a, b)| Arc::ptr_eq(a, b)));
    // A change in one pool does not copy the others.
    let changed = with_catalog(&view, &[pool("web", &["a"]), pool("api", &["x"])], now);
    assert!(Arc::ptr_eq(&view.pools[1], &changed.pools[1]) && !Arc::ptr_eq(&view.pools[0], &changed.pools[0]));
    assert!(with_catalog(&view, &[], now).pools().next().is_none());
}

#[test]
fn only_round_robin_counts_turns() {
    let now = sys::now();
    let pools_with = |strategy, of_region: Option<Strategy>| {
        let mut pool = pool("web", &["a@1", "b@2"]);
        pool.strategy = strategy;
        pool.strategies = of_region
            .map(|of_region| (RegionName::default(), of_region))
            .into_iter()
            .collect();
        [pool]
    };
    let mut view = new_view(&pools_with(Strategy::Random, None), now);
    let mut counted = Vec::new();
    for next in [
        pools_with(Strategy::RoundRobin, None),
        pools_with(Strategy::Random, Some(Strategy::RoundRobin)),
        pools_with(Strategy::RoundRobin, Some(Strategy::LeastConnections)),
        pools_with(Strategy::RoundRobin, None),
    ] {
        (0..7).for_each(|client| pick(&view, client).unwrap().count_request());
        view = with_catalog(&view, &next, now);
        (0..3).for_each(|client| pick(&view, client).unwrap().count_request());
        // A pick without a request is not a turn.
        drop(pick(&view, 1).unwrap());
        let live = |node| Arc::clone(&view.node(&id(node)).unwrap().1.live);
        counted.push(
            [live("a"), live("b")]
                .iter()
                .map(|live| live.counts.turns.load(Relaxed))
                .sum::<u64>(),
        );
    }
    // Round robin is active in the first two steps, inactive in the third, and starts again in the fourth.
    assert_eq!(counted, [3, 13, 20, 3]);
}
