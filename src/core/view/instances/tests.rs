//! Tests of nodes whose host name stands for several instances.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::changes::LEAVING_MIN;
use super::*;
use crate::balance::hash;
use crate::model::{
    AdminState, Capacity, Catalog, CatalogParts, Check, CheckKind, HashKey, Health, Member, Members, Node,
    NodeHealthReport, NodeId, NodeKey, Observation, PanicMode, PeerId, Pool, PoolName, PostgresCheck, PostgresRole,
    Region, RegionName, ReplicationState, Revision, Sticky, Strategy, Verdict, Weight,
};
use crate::sys;
use crate::view::{
    Affinity, AttemptedNodes, Event, LocalStatus, PickContext, PickRequest, PickedNode, PreferredNode, TrafficCounter,
    UnavailableError, View, ViewChanges, first_view,
};

const NAME: &str = "web.internal:80";

/// Returns a pool with the node `web`, which has a host name, and the node `other` with a literal address.
fn pool() -> Pool {
    let mut pool = Pool::new("web".parse().unwrap());
    (pool.strategy, pool.panic, pool.checks) = (Strategy::RoundRobin, PanicMode::Closed, Check::default().into());
    pool.nodes = [("web", NAME), ("other", "192.0.2.99:80")]
        .map(|(id, address)| Node::new(id.parse().unwrap(), address.parse().unwrap()))
        .into();
    pool
}

fn instance(last: u8) -> Instance {
    Instance {
        addresses: vec![SocketAddr::from(([192, 0, 2, last], 80))],
        rank: None,
    }
}

/// Returns the key of the instance `192.0.2.<last>`.
fn key(last: u8) -> NodeKey {
    instance(last).key(&"web".parse().unwrap(), &NAME.parse().unwrap())
}

fn node_key() -> NodeKey {
    NodeKey::of(&"web".parse().unwrap(), &NAME.parse().unwrap())
}

fn leads_to(instances: &[u8]) -> Event {
    Event::Instances {
        node: node_key(),
        instances: instances.iter().map(|last| instance(*last)).collect(),
    }
}

/// Returns the event that the name leads to the instance `192.0.2.<last>` alone.
fn resolved_to(last: u8) -> Event {
    Event::Resolved {
        node: node_key(),
        addresses: instance(last).addresses,
    }
}

fn observed(node: NodeKey, vote: Health) -> Event {
    let observation = Observation {
        vote: Some(vote),
        reached_before: true,
        ..Observation::default()
    };
    Event::Observed { node, observation }
}

fn after(view: &View, events: impl IntoIterator<Item = Event>, now: Instant) -> View {
    let mut changes = ViewChanges::default();
    events.into_iter().for_each(|event| changes.add(view, event));
    let view = view.with_changes(changes, now);
    view.pools().for_each(|pool| pool.instances.collect_counts());
    view
}

fn new_view(now: Instant) -> View {
    let own = Member {
        id: "own".parse().unwrap(),
        region: RegionName::default(),
    };
    first_view(&Catalog::new(vec![pool()]).unwrap(), Arc::new(Members::alone(own)), now)
}

/// Returns a view in which the name leads to these instances, which are up.
fn view_of(instances: &[u8], now: Instant) -> View {
    let view = after(&new_view(now), [leads_to(instances)], now);
    after(
        &view,
        instances.iter().map(|last| observed(key(*last), Health::Up)),
        now,
    )
}

fn node<'v>(view: &'v View, id: &str) -> &'v NodeView {
    view.node(&id.parse().unwrap()).unwrap().1
}

fn request(pool: &PoolName) -> PickRequest<'_> {
    PickRequest::one_of(pool, PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now()))
}

/// Picks a node for a request of a session at this node or instance.
fn pick_session(view: &View, home: NodeKey) -> Result<PickedNode, UnavailableError> {
    let name = "web".parse().unwrap();
    let mut request = request(&name);
    request.ask.stick = Affinity::Node(home);
    view.pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(1))
}

/// Returns how many of 120 requests each address gets.
fn shares(view: &View) -> BTreeMap<String, u32> {
    shares_of(view, Affinity::Free, None)
}

/// Returns the same for requests with this session affinity, or for this node.
fn shares_of(view: &View, stick: Affinity, node: Option<&NodeId>) -> BTreeMap<String, u32> {
    let (name, mut rng) = ("web".parse().unwrap(), Rng::from_seed(1));
    let mut counts = BTreeMap::new();
    for _ in 0..120 {
        let mut request = request(&name);
        request.ask.stick = stick;
        request.node = node.map(|id| PreferredNode { id, strict: true });
        let Ok(picked) = view.pick_node(&request, &AttemptedNodes::default(), &mut rng) else {
            continue;
        };
        picked.count_request();
        *counts.entry(picked.node().addresses[0].ip().to_string()).or_default() += 1;
    }
    counts
}

fn counts(expected: &[(&str, u32)]) -> BTreeMap<String, u32> {
    expected.iter().map(|(ip, count)| ((*ip).to_owned(), *count)).collect()
}

#[test]
fn an_explanation_says_that_some_addresses_are_avoided() {
    let view = view_of(&[1, 2], sys::now());
    let reasons = || -> Vec<&'static str> {
        let ranked = view.rank_nodes(view.pools().next().unwrap(), None);
        let web = ranked
            .into_iter()
            .find(|ranked| ranked.node.settings().id.as_str() == "web")
            .unwrap();
        web.against.iter().map(|reason| reason.reason).collect()
    };
    assert_eq!(reasons(), [""; 0]);
    let second = view
        .pools()
        .flat_map(|pool| pool.instances.iter())
        .find(|instance| instance.key == key(2))
        .unwrap();
    second.live.set_excluded(true);
    assert_eq!(reasons(), ["some_addresses_avoided"]);
}

#[test]
fn each_instance_gets_its_share_and_the_node_counts_all_of_them() {
    let now = sys::now();
    let view = view_of(&[1, 2], now);
    let view = after(
        &view,
        [observed(
            NodeKey::of(&"other".parse().unwrap(), &"192.0.2.99:80".parse().unwrap()),
            Health::Up,
        )],
        now,
    );
    assert_eq!(
        shares(&view),
        counts(&[("192.0.2.1", 40), ("192.0.2.2", 40), ("192.0.2.99", 40)])
    );
    let view = after(&view, [], now);
    assert_eq!(node(&view, "web").live.counts.requests.load(Relaxed), 80);
    assert_eq!(
        (node(&view, "web").effective_weight, node(&view, "web").state.verdict),
        (2.0, Verdict::Up)
    );
    assert_eq!(
        view.pool(&"web".parse().unwrap()).unwrap().nodes.len(),
        2,
        "operators see the nodes of the catalog"
    );

    let view = after(&view, [observed(key(1), Health::Down)], now);
    assert_eq!(shares(&view), counts(&[("192.0.2.2", 60), ("192.0.2.99", 60)]));
    assert_eq!(node(&view, "web").state.verdict, Verdict::Degraded);
    let view = after(&view, [observed(key(2), Health::Down)], now);
    assert_eq!(node(&view, "web").state.verdict, Verdict::Down);
}

#[test]
fn an_instance_that_leaves_finishes_its_requests() {
    let now = sys::now();
    let view = view_of(&[1, 2], now);
    let name = "web".parse().unwrap();
    let picks: Vec<_> = (0..2)
        .map(|_| {
            view.pick_node(&request(&name), &AttemptedNodes::default(), &mut Rng::from_seed(1))
                .unwrap()
        })
        .collect();
    assert_eq!(node(&after(&view, [], now), "web").live.in_flight(), 2);
    let view = after(&view, [leads_to(&[2])], now);
    assert_eq!(shares(&view), counts(&[("192.0.2.2", 120)]));
    assert_eq!(
        node(&view, "web").live.in_flight(),
        2,
        "the node still has both requests"
    );
    assert_eq!(node(&view, "web").state.verdict, Verdict::Up);
    let is_right = |pick: &PickedNode| view.is_still_checked(pick.node()) == (pick.node().key != key(1));
    assert!(
        picks.iter().all(is_right),
        "checks of the instance that left have ended"
    );
    let later = now + LEAVING_MIN;
    let busy = after(&view, [], later);
    assert!(busy.node_by_key(key(1)).is_some(), "it has a request");
    drop(picks);
    let idle = after(&busy, [], later);
    assert!(idle.node_by_key(key(1)).is_none() && idle.node_by_key(key(2)).is_some());
    assert_eq!(node(&idle, "web").live.in_flight(), 0);
    assert_ne!(idle.due(), Some(later + LEAVING_STEP), "no instance is leaving");
    assert_eq!(node(&idle, "web").live.counts.requests.load(Relaxed), 120);
}

#[test]
fn an_instance_that_leaves_does_not_reduce_the_capacity_of_its_region() {
    let now = sys::now();
    let mut region = Region::new(RegionName::default());
    region.capacity = Some(Capacity(NonZeroU32::new(300).unwrap()));
    let parts = CatalogParts {
        pools: vec![pool()],
        regions: vec![region],
        ..CatalogParts::default()
    };
    let view = after(
        &view_of(&[1, 2], now),
        [Event::Catalog(Arc::new(Catalog::of(parts).unwrap()))],
        now,
    );
    let capacity = |view: &View| view.region_loads(now)[&RegionName::default()].capacity.round();
    assert_eq!(capacity(&view), 200.0, "the node with a literal address is not up");
    let view = after(&view, [leads_to(&[2])], now);
    assert_eq!(capacity(&view), 150.0);
    let view = after(&view, [observed(key(2), Health::Down)], now);
    assert_eq!(capacity(&view), 0.0);
}

#[test]
fn sessions_by_hash_move_only_once_when_an_instance_leaves() {
    let now = sys::now();
    let with_sessions = |instances: &[u8]| {
        let sticky = Pool {
            sticky: Some(Sticky::Key(HashKey::ClientIp).into()),
            ..pool()
        };
        after(
            &view_of(instances, now),
            [Event::Catalog(Arc::new(Catalog::new(vec![sticky]).unwrap()))],
            now,
        )
    };
    let instances = |view: &View| -> Vec<SocketAddr> {
        let name = "web".parse().unwrap();
        let pick = |session: u32| {
            let mut request = request(&name);
            request.ask.stick = Affinity::Key(hash::hash_bytes(&session.to_be_bytes()));
            let picked = view
                .pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(1))
                .unwrap();
            picked.node().addresses[0]
        };
        (0..200).map(pick).collect()
    };
    let view = after(&with_sessions(&[1, 2, 3]), [leads_to(&[1, 2])], now);
    assert!(
        view.node_by_key(key(3)).unwrap().1.has_left(),
        "it may still have requests"
    );
    assert_eq!(
        instances(&view),
        instances(&with_sessions(&[1, 2])),
        "another peer may never have known this instance"
    );
}

#[test]
fn a_primary_that_leaves_is_no_rival_of_its_successor() {
    let now = sys::now();
    let reports = |last: u8, role: PostgresRole| {
        let replication = Some(ReplicationState { role, timeline: 1 });
        let vote = Some(Health::Up);
        let observation = Observation {
            vote,
            reached_before: true,
            replication,
            ..Observation::default()
        };
        Event::Observed {
            node: key(last),
            observation,
        }
    };
    let checks = Check::of(CheckKind::Postgres(PostgresCheck::default())).into();
    let catalog = Event::Catalog(Arc::new(Catalog::new(vec![Pool { checks, ..pool() }]).unwrap()));
    let primary = |view: &View| view.pools().next().unwrap().primary().map(|primary| primary.key);

    let view = after(&view_of(&[1, 2], now), [catalog], now);
    let replica = PostgresRole::Replica { lag_ms: Some(0) };
    let view = after(&view, [reports(1, PostgresRole::Primary), reports(2, replica)], now);
    assert_eq!(primary(&view), Some(key(1)));
    let moved = after(&view, [leads_to(&[2, 3])], now);
    let moved = after(&moved, [reports(3, PostgresRole::Primary)], now);
    assert_eq!(primary(&moved), Some(key(3)));
}

#[test]
fn a_single_instance_keeps_its_state_and_sessions_when_others_join() {
    let now = sys::now();
    let single = after(
        &new_view(now),
        [
            Event::Resolved {
                node: node_key(),
                addresses: vec![instance(1).addresses[0]],
            },
            observed(node_key(), Health::Up),
        ],
        now,
    );
    assert_eq!(shares(&single), counts(&[("192.0.2.1", 120)]));
    let id = "web".parse().unwrap();
    assert_eq!(
        single.node_of_cookie(&"web".parse().unwrap(), &id).unwrap().key,
        node_key()
    );
    let expanded = after(&single, [leads_to(&[1, 2])], now);
    assert_eq!(
        shares(&expanded),
        counts(&[("192.0.2.1", 120)]),
        "the new instance is not checked yet"
    );
    let home = expanded.node_of_cookie(&"web".parse().unwrap(), &id).unwrap();
    assert_eq!((home.key, home.cookie_id()), (key(1), key(1).encode_as_id()));
    let of_node = shares_of(&expanded, Affinity::Node(node_key()), None);
    assert_eq!(of_node, counts(&[("192.0.2.1", 120)]));
    assert_eq!(
        node(&after(&expanded, [], now), "web")
            .live
            .counts
            .requests
            .load(Relaxed),
        360
    );

    // The service has one instance again.
    let back = after(
        &expanded,
        [Event::Resolved {
            node: node_key(),
            addresses: vec![instance(1).addresses[0]],
        }],
        now + Duration::from_secs(1),
    );
    assert_eq!(
        back.node_of_cookie(&"web".parse().unwrap(), &key(1).encode_as_id())
            .unwrap()
            .key,
        node_key()
    );
    assert!(
        back.node_of_cookie(&"web".parse().unwrap(), &key(2).encode_as_id())
            .is_none()
    );
    let picked = back.pick_node(
        &request(&"web".parse().unwrap()),
        &AttemptedNodes::default(),
        &mut Rng::from_seed(1),
    );
    assert_eq!(picked.unwrap().node().key, node_key());
}

#[test]
fn a_suspicion_ends_when_the_name_leads_to_other_instances() {
    let now = sys::now();
    let single = after(&new_view(now), [resolved_to(1), observed(node_key(), Health::Up)], now);
    let live = Arc::clone(&node(&single, "web").live);
    assert!(live.suspect() && node(&single, "web").local() == LocalStatus::Ejected);
    let view = after(&single, [leads_to(&[2, 3])], now);
    let view = after(&view, [observed(key(2), Health::Up), observed(key(3), Health::Up)], now);
    assert_eq!(node(&view, "web").local(), LocalStatus::Admitted);
    // A request that began before fails now.
    live.suspect();
    assert_eq!(node(&after(&view, [], now), "web").local(), LocalStatus::Admitted);
    for last in [2, 3] {
        view.node_by_key(key(last)).unwrap().1.live.suspect();
    }
    assert_eq!(node(&after(&view, [], now), "web").local(), LocalStatus::Ejected);
}

#[test]
fn a_new_catalog_keeps_the_instances_and_a_drain_covers_them() {
    let now = sys::now();
    let view = view_of(&[1, 2], now);
    let mut changed = pool();
    changed.nodes.reverse();
    changed.nodes[1].weight = Weight::new(5).unwrap();
    let catalog = |pool: Pool| Event::Catalog(Arc::new(Catalog::new(vec![pool]).unwrap()));
    let view = after(&view, [catalog(changed.clone())], now);
    assert_eq!(shares(&view), counts(&[("192.0.2.1", 60), ("192.0.2.2", 60)]));
    assert_eq!(node(&view, "web").effective_weight, 10.0);

    let timeout = Some(Duration::from_secs(9));
    changed.nodes[1].admin = AdminState::Draining {
        begun: Revision::ZERO,
        timeout,
    };
    let drained = after(&view, [catalog(changed.clone())], now);
    assert_eq!(shares(&drained), counts(&[]));
    let deadlines: Vec<_> = drained
        .pools()
        .flat_map(|pool| pool.instances.iter())
        .filter_map(|node| node.drain_deadline())
        .collect();
    assert_eq!(deadlines, [now + Duration::from_secs(9); 2]);
    let in_session = shares_of(&drained, Affinity::Node(key(2)), None);
    assert_eq!(in_session, counts(&[("192.0.2.2", 120)]));

    changed.nodes[1].admin = AdminState::Disabled;
    let disabled = after(&drained, [catalog(changed)], now);
    assert!(!node(&disabled, "web").is_group() && disabled.node_by_key(key(1)).unwrap().1.has_left());
}

#[test]
fn an_instance_that_fails_fast_gets_only_its_reduced_share_of_the_requests_for_the_node() {
    let now = sys::now();
    let view = after(
        &view_of(&[1, 2], now),
        [Event::Share {
            node: key(1),
            share: 0.1,
        }],
        now,
    );
    // The other instance is busy.
    let (pool, busy) = view.node_by_key(key(2)).unwrap();
    assert!(pool.live.try_take_slot(&busy.live, 9));
    let (name, id, mut rng) = ("web".parse().unwrap(), "web".parse().unwrap(), Rng::from_seed(1));
    let request = PickRequest {
        node: Some(PreferredNode { id: &id, strict: true }),
        ..request(&name)
    };
    let mut pick = || {
        view.pick_node(&request, &AttemptedNodes::default(), &mut rng)
            .unwrap()
            .node()
            .key
    };
    let count = (0..1_000).filter(|_| pick() == key(1)).count();
    assert!((60..=140).contains(&count), "{count} of 1,000");
}

#[test]
fn a_request_for_the_node_gets_an_instance_that_is_up() {
    let now = sys::now();
    let view = after(&view_of(&[1, 2, 3], now), [observed(key(2), Health::Down)], now);
    let id = "web".parse().unwrap();
    let found = shares_of(&view, Affinity::Free, Some(&id));
    assert_eq!(
        found.keys().map(String::as_str).collect::<Vec<_>>(),
        ["192.0.2.1", "192.0.2.3"]
    );
    assert!(found.values().all(|count| *count > 30), "{found:?}");
}

/// Returns a view of this peer and the peers `b` and `c`.
fn view_with_peers(now: Instant) -> View {
    let member = |id: &str| Member {
        id: id.parse().unwrap(),
        region: RegionName::default(),
    };
    let members = Members::new(member("own"), [member("b"), member("c")]);
    first_view(&Catalog::new(vec![pool()]).unwrap(), Arc::new(members), now)
}

/// Returns the events that this peer reports these votes.
fn page(observer: &str, nodes: &[(NodeKey, Health)], now: Instant) -> [Event; 2] {
    let report = |vote| NodeHealthReport {
        vote: Some(vote),
        reached_before: true,
        ..NodeHealthReport::default()
    };
    let nodes = nodes.iter().map(|(node, vote)| (*node, report(*vote))).collect();
    let observer: PeerId = observer.parse().unwrap();
    [
        Event::Heard {
            observer: observer.clone(),
            page: 0,
            nodes,
        },
        Event::Swept { observer, at: now },
    ]
}

#[test]
fn peers_that_do_not_know_an_address_have_no_vote_on_it() {
    let now = sys::now();
    let view = view_with_peers(now);
    let page = |observer: &str, nodes: &[(NodeKey, Health)]| page(observer, nodes, now);
    let view = after(&view, [leads_to(&[1, 2])], now);
    // Peer b knows another address, and peer c has an earlier release, which reports only on the node.
    let of_b = page("b", &[(key(1), Health::Down), (key(7), Health::Up)]);
    let of_c = page("c", &[(node_key(), Health::Down)]);
    let view = after(&view, of_b.into_iter().chain(of_c), now);
    let verdict = |last| view.node_by_key(key(last)).unwrap().1.state.verdict;
    assert_eq!((verdict(1), verdict(2)), (Verdict::Down, Verdict::Unknown));
    assert!(view.node_by_key(key(7)).is_none());
    let view = after(&view, [observed(key(2), Health::Up)], now);
    assert_eq!(shares(&view), counts(&[("192.0.2.2", 120)]));
}

#[test]
fn requests_at_removed_addresses_take_no_slots_of_the_remaining_one() {
    let now = sys::now();
    let mut limited = pool();
    limited.nodes[0].max_connections = NonZeroU32::new(2).unwrap();
    let catalog = Event::Catalog(Arc::new(Catalog::new(vec![limited]).unwrap()));
    let view = after(&view_of(&[1, 2], now), [catalog], now);
    let picks: Vec<_> = (0..2).map(|_| pick_session(&view, key(2)).unwrap()).collect();
    assert!(pick_session(&view, key(2)).is_err(), "the address is full");
    let view = after(&view, [resolved_to(1)], now);
    assert_eq!(
        node(&view, "web").live.in_flight(),
        2,
        "the node shows the requests until they end"
    );
    let at_node = [(); 3].map(|()| pick_session(&view, node_key()));
    assert_eq!(at_node.each_ref().map(Result::is_ok), [true, true, false]);
    drop((picks, at_node));
    assert_eq!(node(&after(&view, [], now), "web").live.in_flight(), 0);
}

#[test]
fn an_address_keeps_its_requests_when_others_join_and_leave() {
    let now = sys::now();
    let mut limited = pool();
    limited.nodes[0].max_connections = NonZeroU32::new(2).unwrap();
    let catalog = Event::Catalog(Arc::new(Catalog::new(vec![limited]).unwrap()));
    let up = |node| observed(node, Health::Up);
    let single = after(
        &after(&new_view(now), [catalog], now),
        [resolved_to(1), up(node_key())],
        now,
    );
    let first = pick_session(&single, node_key()).unwrap();
    first.count_request();
    let requests = |view: &View| {
        let live = &node(view, "web").live;
        (live.in_flight(), live.counts.requests.load(Relaxed))
    };

    let several = after(&single, [leads_to(&[1, 2]), up(key(1)), up(key(2))], now);
    assert_eq!(requests(&several), (1, 1));
    let several = after(&several, [up(key(1)), up(key(2))], now);
    let second = pick_session(&several, key(1)).unwrap();
    second.count_request();
    assert!(
        pick_session(&several, key(1)).is_err(),
        "the request from before takes one of two slots"
    );
    let other = pick_session(&several, key(2)).unwrap();
    other.count_request();
    assert_eq!(requests(&after(&several, [], now)), (3, 3));

    let back = after(&several, [resolved_to(1)], now);
    assert_eq!(requests(&back), (3, 3));
    assert!(
        pick_session(&back, node_key()).is_err(),
        "both requests are still at this address"
    );
    drop((first, other));
    assert!(pick_session(&back, node_key()).is_ok());
    assert_eq!(requests(&after(&back, [], now)), (1, 3));
    drop(second);
    assert_eq!(requests(&after(&back, [], now + LEAVING_MIN)), (0, 3));
}

#[test]
fn peers_with_another_address_do_not_outvote_a_peer_that_reaches_its_own() {
    let now = sys::now();
    let resolved = after(&view_with_peers(now), [resolved_to(1)], now);
    let after_pages = |view: &View, b: &[(NodeKey, Health)], c: &[(NodeKey, Health)]| {
        after(view, page("b", b, now).into_iter().chain(page("c", c, now)), now)
    };
    let verdict = |view: &View| node(view, "web").state.verdict;
    let down = |key| (key, Health::Down);

    // Peers of an earlier release report only on the node, and this peer has no vote yet.
    assert_eq!(
        verdict(&after_pages(&resolved, &[down(node_key())], &[down(node_key())])),
        Verdict::Down
    );

    let reached = after(&resolved, [observed(node_key(), Health::Up)], now);
    let view = after_pages(
        &reached,
        &[down(node_key()), down(key(2))],
        &[down(node_key()), down(key(3))],
    );
    assert_eq!(verdict(&view), Verdict::Up);
    let votes = view.opinions(&"web".parse().unwrap()).unwrap();
    assert_eq!(votes.iter().filter(|opinion| opinion.heard.vote.is_some()).count(), 1);
    // They know the address now, and do not reach it.
    let view = after_pages(
        &view,
        &[down(node_key()), down(key(1))],
        &[down(node_key()), down(key(1))],
    );
    assert_eq!(verdict(&view), Verdict::Down);
    // The votes stay with the address when the name gets another one, and when it loses that.
    let view = after(&view, [leads_to(&[1, 2])], now);
    assert_eq!(view.node_by_key(key(1)).unwrap().1.state.verdict, Verdict::Down);
    let view = after(&view, [resolved_to(1), observed(node_key(), Health::Up)], now);
    assert_eq!(verdict(&view), Verdict::Down);
}

#[test]
fn a_peer_does_not_use_its_dead_address_although_others_reach_the_node_at_theirs() {
    let now = sys::now();
    let other = NodeKey::of(&"other".parse().unwrap(), &"192.0.2.99:80".parse().unwrap());
    let own = [
        resolved_to(1),
        observed(node_key(), Health::Down),
        observed(other, Health::Up),
    ];
    let resolved = after(&view_with_peers(now), own, now);
    let reached_at = |b: u8, c: u8| {
        let of = |peer, last| page(peer, &[(node_key(), Health::Up), (key(last), Health::Up)], now);
        after(&resolved, of("b", b).into_iter().chain(of("c", c)), now)
    };
    let everywhere = |view: &View| {
        view.pool(&"web".parse().unwrap())
            .unwrap()
            .cluster_verdict(node(view, "web"))
    };

    let view = reached_at(2, 3);
    assert_eq!(
        (node(&view, "web").state.verdict, everywhere(&view)),
        (Verdict::Down, Verdict::Degraded)
    );
    let several = after(&view, [leads_to(&[1, 4])], now);
    let several = after(
        &several,
        [observed(key(1), Health::Down), observed(key(4), Health::Down)],
        now,
    );
    assert_eq!(
        (node(&several, "web").state.verdict, everywhere(&several)),
        (Verdict::Down, Verdict::Degraded)
    );
    assert!(node(&view, "web").resolves_differently_at_peers());
    assert_eq!(shares(&view), counts(&[("192.0.2.99", 120)]));
    // If they reach this address, only the path from here is broken.
    let view = reached_at(1, 1);
    assert_eq!(
        (node(&view, "web").state.verdict, everywhere(&view)),
        (Verdict::Up, Verdict::Up)
    );
    assert!(!node(&view, "web").resolves_differently_at_peers() && node(&view, "web").is_out_of_reach());
}

#[test]
fn peers_of_other_regions_vote_on_addresses_that_only_they_know() {
    let now = sys::now();
    let member = |id: &str, region: &str| Member {
        id: id.parse().unwrap(),
        region: region.parse().unwrap(),
    };
    let members = Members::new(member("own", "eu"), [member("b", "us")]);
    let mut american = pool();
    american.nodes[0].region = Some("us".parse().unwrap());
    let view = first_view(&Catalog::new(vec![american]).unwrap(), Arc::new(members), now);
    let view = after(&view, [leads_to(&[1, 2])], now);
    let view = after(&view, [observed(key(1), Health::Up), observed(key(2), Health::Up)], now);
    let verdict = |view: &View| view.node_by_key(key(1)).unwrap().1.state.verdict;
    // In the region of the node, the name leads elsewhere.
    let view = after(
        &view,
        page("b", &[(node_key(), Health::Up), (key(7), Health::Up)], now),
        now,
    );
    assert_eq!(verdict(&view), Verdict::Up);
    let view = after(
        &view,
        page("b", &[(node_key(), Health::Down), (key(1), Health::Down)], now),
        now,
    );
    assert_eq!(verdict(&view), Verdict::Down);
}

/// Otherwise, an alert about errors would not end while nobody sends requests.
#[test]
fn earlier_traffic_is_not_counted_again_when_a_name_gains_or_loses_instances() {
    let (now, counter) = (sys::now(), TrafficCounter::default());
    let mut view = after(&new_view(now), [resolved_to(1)], now);
    let counts = &node(&view, "web").live.counts;
    counts.requests.store(60, Relaxed);
    counts.answers[4].store(50, Relaxed);
    let traffic = |view: &View| {
        counter
            .count(view)
            .values()
            .map(|traffic| (traffic.tries, traffic.errors))
            .max()
    };
    assert_eq!(traffic(&view), Some((60, 50)));
    for event in [
        leads_to(&[1, 2]),
        resolved_to(1),
        leads_to(&[1, 2, 3]),
        leads_to(&[1, 3]),
        resolved_to(3),
    ] {
        let description = format!("{event:?}");
        view = after(&view, [event], now);
        assert_eq!(traffic(&view), Some((60, 50)), "{description}");
    }
}
