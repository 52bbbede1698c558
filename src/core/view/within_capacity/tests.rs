//! Tests of region capacities in a view, for example after a region fails.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use super::*;
use crate::model::{
    Capacity, Catalog, CatalogParts, Check, HashKey, Health, Member, Members, Node, NodeKey, Observation, Pool,
    PoolName, Region, RetainedShare, Shift, Sticky,
};
use crate::sys;
use crate::view::{Affinity, Event, PickContext, View, ViewChanges, first_view};

const STEP: Duration = Duration::from_millis(250);

fn name(text: &str) -> RegionName {
    text.parse().unwrap()
}

fn catalog(capacities: &[(&str, Option<u32>)], of_pool: impl FnOnce(&mut Pool)) -> Catalog {
    let mut pool = Pool::new("web".parse().unwrap());
    pool.checks = Check::default().into();
    let mut regions = Vec::new();
    for (text, capacity) in capacities {
        let mut node = Node::new(format!("{text}-1").parse().unwrap(), "192.0.2.1:80".parse().unwrap());
        node.region = Some(name(text));
        pool.nodes.push(node);
        let mut region = Region::new(name(text));
        region.capacity = capacity.map(|capacity| Capacity(capacity.try_into().unwrap()));
        regions.push(region);
    }
    of_pool(&mut pool);
    Catalog::of(CatalogParts {
        pools: vec![pool],
        regions,
        ..CatalogParts::default()
    })
    .unwrap()
}

fn after(view: &View, events: impl IntoIterator<Item = Event>, now: Instant) -> View {
    let mut changes = ViewChanges::default();
    events.into_iter().for_each(|event| changes.add(view, event));
    view.with_changes(changes, now)
}

fn node_key(region: &str) -> NodeKey {
    NodeKey::of(
        &format!("{region}-1").parse().unwrap(),
        &"192.0.2.1:80".parse().unwrap(),
    )
}

fn observed(region: &str, vote: Health) -> Event {
    let observation = Observation {
        vote: Some(vote),
        reached_before: true,
        ..Observation::default()
    };
    Event::Observed {
        node: node_key(region),
        observation,
    }
}

fn checked_view(capacities: &[(&str, Option<u32>)], now: Instant) -> View {
    checked_view_with(capacities, now, |_| {})
}

fn checked_view_with(capacities: &[(&str, Option<u32>)], now: Instant, of_pool: impl FnOnce(&mut Pool)) -> View {
    let own = Member {
        id: "own".parse().unwrap(),
        region: name(capacities[0].0),
    };
    let view = first_view(&catalog(capacities, of_pool), Arc::new(Members::alone(own)), now);
    let up = capacities.iter().map(|(region, _)| observed(region, Health::Up));
    after(&view, up, now)
}

/// Sends requests at these rates per second from clients in these regions. Returns how many each node served,
/// and how many were rejected.
fn send_requests(view: &View, from: Instant, seconds: u32, rates: &[(&str, u32)]) -> (Vec<(String, u32)>, u32) {
    send_session_requests(view, from, seconds, rates, |_| Affinity::Free)
}

/// Does the same with sessions, which `stick` returns for the number of a request.
fn send_session_requests(
    view: &View,
    from: Instant,
    seconds: u32,
    rates: &[(&str, u32)],
    stick: impl Fn(u32) -> Affinity,
) -> (Vec<(String, u32)>, u32) {
    let pool: PoolName = "web".parse().unwrap();
    let mut rng = Rng::from_seed(1);
    let mut served: std::collections::BTreeMap<String, u32> = std::collections::BTreeMap::new();
    let (mut number, mut rejected) = (0, 0);
    for step in 0..seconds * 4 {
        let now = from + STEP * step;
        for (region, rate) in rates {
            let region = name(region);
            for at in 0..rate / 4 {
                let now = now + STEP * at / (rate / 4);
                number += 1;
                let context = PickContext {
                    stick: stick(number),
                    ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), now)
                };
                let request = PickRequest {
                    client_region: Some(&region),
                    ..PickRequest::one_of(&pool, context)
                };
                match view.pick_node(&request, &AttemptedNodes::default(), &mut rng) {
                    Ok(picked) => {
                        *served
                            .entry(picked.node().settings().id.as_str().to_owned())
                            .or_default() += 1;
                    }
                    Err(UnavailableError::OverCapacity) => rejected += 1,
                    Err(other) => panic!("{other:?}"),
                }
            }
        }
        view.measure_demand(STEP);
        view.update_region_quotas(now + STEP);
    }
    (served.into_iter().collect(), rejected)
}

/// Returns the requests per second that a node served.
fn rate(served: &[(String, u32)], node: &str, seconds: u32) -> f64 {
    f64::from(served.iter().find(|(id, _)| id == node).map_or(0, |(_, count)| *count)) / f64::from(seconds)
}

#[test]
fn a_failed_region_fills_others_to_90_percent() {
    let now = sys::now();
    let view = checked_view(&[("a", Some(1_000)), ("b", Some(600)), ("c", Some(600))], now);
    let rates = [("a", 1_000), ("b", 200), ("c", 240)];
    send_requests(&view, now, 8, &rates);
    let later = now + Duration::from_secs(8);
    let (before, rejected) = send_requests(&view, later, 4, &rates);
    assert_eq!(
        (before, rejected),
        (vec![("a-1".into(), 4_000), ("b-1".into(), 800), ("c-1".into(), 960)], 0)
    );

    let dead = after(&view, [observed("a", Health::Down)], later + STEP);
    dead.update_region_quotas(later + STEP);
    let (after, rejected) = send_requests(&dead, later + Duration::from_secs(4), 10, &rates);
    let rate_of = |node: &str| f64::from(after.iter().find(|(id, _)| id == node).map_or(0, |(_, count)| *count)) / 10.0;
    assert_eq!(rate_of("a-1"), 0.0);
    assert!(
        (530.0..=545.0).contains(&rate_of("b-1")) && (530.0..=545.0).contains(&rate_of("c-1")),
        "{after:?}"
    );
    let rejected = f64::from(rejected) / 10.0;
    assert!((355.0..=375.0).contains(&rejected), "{rejected}");
}

#[test]
fn excess_requests_go_to_a_region_without_a_capacity() {
    let now = sys::now();
    let view = checked_view(&[("a", Some(100)), ("b", None)], now);
    send_requests(&view, now, 8, &[("a", 400)]);
    let (served, rejected) = send_requests(&view, now + Duration::from_secs(8), 10, &[("a", 400)]);
    assert_eq!(rejected, 0);
    assert!(
        (980..=1_030).contains(&served[0].1) && served[0].1 + served[1].1 == 4_000,
        "{served:?}"
    );
}

#[test]
fn requests_are_not_limited_without_capacities() {
    let now = sys::now();
    let view = checked_view(&[("a", None), ("b", None)], now);
    let (served, rejected) = send_requests(&view, now, 1, &[("a", 1_000)]);
    assert_eq!((served, rejected), (vec![("a-1".to_owned(), 1_000)], 0));
    assert!(view.demand().is_none() && !view.limits_regions());
}

#[test]
fn a_pool_in_one_region_is_limited_to_the_capacity() {
    let now = sys::now();
    let view = checked_view(&[("a", Some(100))], now);
    send_requests(&view, now, 8, &[("a", 400)]);
    let (served, rejected) = send_requests(&view, now + Duration::from_secs(8), 10, &[("a", 400)]);
    assert!(
        (980..=1_030).contains(&served[0].1) && served[0].1 + rejected == 4_000,
        "{served:?} {rejected}"
    );
    // If no node is usable, the panic mode of the pool applies instead of the capacity.
    let dead = after(&view, [observed("a", Health::Down)], now);
    dead.update_region_quotas(now);
    assert_eq!(
        send_requests(&dead, now + Duration::from_secs(20), 1, &[("a", 400)]).1,
        0
    );
}

#[test]
fn the_capacity_of_the_only_region_does_not_limit_backup_nodes() {
    let now = sys::now();
    let view = checked_view_with(&[("a", Some(100))], now, |pool| {
        let mut spare = Node::new("spare-1".parse().unwrap(), "192.0.2.1:80".parse().unwrap());
        (spare.region, spare.backup) = (Some(name("a")), true);
        pool.nodes.push(spare);
    });
    let dead = after(&view, [observed("spare", Health::Up), observed("a", Health::Down)], now);
    let served = send_requests(&dead, now, 4, &[("a", 400)]);
    assert_eq!(served, (vec![("spare-1".to_owned(), 1_600)], 0));
}

#[test]
fn quotas_use_the_time_of_the_pick() {
    let now = sys::now();
    let view = checked_view(&[("a", Some(100)), ("b", Some(100))], now);
    let dead = after(&view, [observed("a", Health::Down)], now);
    send_requests(&dead, now, 6, &[("a", 20)]);
    let later = now + Duration::from_secs(12);
    dead.update_region_quotas(later);
    let (pool, region) = ("web".parse().unwrap(), name("a"));
    let mut rng = Rng::from_seed(1);
    let mut pick = |received: Instant, picked_at: Instant| {
        let context = PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), received);
        let request = PickRequest {
            client_region: Some(&region),
            ..PickRequest::one_of(&pool, context)
        };
        dead.pick_node_with_clock(&request, &AttemptedNodes::default(), &mut rng, || picked_at)
            .map(|_| ())
    };
    assert_eq!(pick(later, later), Ok(()), "a new request is admitted");
    assert_eq!(
        pick(later - Duration::from_secs(5), later),
        Ok(()),
        "a request that was received five seconds ago is admitted"
    );
    // At an earlier time, the quota is already used up.
    assert_eq!(
        pick(later, later - Duration::from_secs(5)),
        Err(UnavailableError::OverCapacity)
    );
}

#[test]
fn one_peer_with_guests_gets_all_spare_capacity() {
    let now = sys::now();
    let view = checked_view(&[("a", Some(100)), ("b", Some(100))], now);
    let peers = ["own", "second", "third"].map(|id| Member {
        id: id.parse().unwrap(),
        region: name("a"),
    });
    let view = after(
        &view,
        [Event::Members(Arc::new(Members::new(
            peers[0].clone(),
            peers[1..].to_vec(),
        )))],
        now,
    );
    // A suspect node is not down, and does not reduce the capacity of its region.
    view.node(&"a-1".parse().unwrap()).unwrap().1.live.suspect();
    send_requests(&view, now, 3, &[("a", 60)]);
    let (served, rejected) = send_requests(&view, now + Duration::from_secs(3), 10, &[("a", 60)]);
    assert_eq!((served, rejected), (vec![("b-1".to_owned(), 600)], 0));
    assert!(view.demand().guests >= 59.0, "{:?}", view.demand());
}

#[test]
fn hashed_sessions_of_a_failed_region_are_guests() {
    let now = sys::now();
    let sticky = |pool: &mut Pool| pool.sticky = Some(Sticky::Key(HashKey::ClientIp).into());
    let view = checked_view_with(&[("a", Some(100)), ("b", Some(100))], now, sticky);
    let rates = [("a", 100), ("b", 48)];
    let session = |number: u32| Affinity::Key(crate::balance::hash::hash_bytes(&number.to_be_bytes()));
    send_session_requests(&view, now, 8, &rates, session);
    let (before, rejected) = send_session_requests(&view, now + Duration::from_secs(8), 4, &rates, session);
    assert_eq!((before, rejected), (vec![("a-1".into(), 400), ("b-1".into(), 192)], 0));
    let demand = view.demand().by_region;
    assert!(
        demand
            .iter()
            .all(|(region, rate)| (rate - if *region == name("a") { 100.0 } else { 48.0 }).abs() < 2.0),
        "{demand:?}"
    );

    let later = now + Duration::from_secs(12);
    let dead = after(&view, [observed("a", Health::Down)], later);
    dead.update_region_quotas(later);
    let (served, rejected) = send_session_requests(&dead, later, 10, &rates, session);
    let b = rate(&served, "b-1", 10);
    assert!((84.0..=92.0).contains(&b), "{served:?}");
    assert!(f64::from(rejected) >= 10.0 * (148.0 - 92.0), "{rejected}");
}

#[test]
fn a_cookie_session_uses_the_capacity_of_its_node() {
    let now = sys::now();
    let view = checked_view(&[("a", Some(100)), ("b", Some(100))], now);
    // Every second request belongs to a session in b, although its client is in a.
    let half = |number: u32| {
        if number.is_multiple_of(2) {
            Affinity::Node(node_key("b"))
        } else {
            Affinity::Free
        }
    };
    send_session_requests(&view, now, 8, &[("a", 120)], half);
    let demand = view.demand().by_region;
    assert!(
        demand.iter().all(|(_, rate)| (58.0..=62.0).contains(rate)) && demand.len() == 2,
        "{demand:?}"
    );
    let later = now + Duration::from_secs(8);
    let dead = after(&view, [observed("a", Health::Down)], later);
    dead.update_region_quotas(later);
    let (served, _) = send_session_requests(&dead, later, 10, &[("a", 120)], half);
    let b = rate(&served, "b-1", 10);
    assert!((84.0..=92.0).contains(&b), "{served:?}");
}

#[test]
fn guests_are_limited_with_every_region_strategy() {
    for strategy in [
        RegionStrategy::RoundRobin,
        RegionStrategy::Weighted,
        RegionStrategy::LeastLatency,
    ] {
        let now = sys::now();
        let capacities = [("a", Some(100)), ("b", Some(100)), ("c", Some(100))];
        let view = checked_view_with(&capacities, now, |pool| pool.region_strategy = strategy);
        send_requests(&view, now, 8, &[("a", 200)]);
        let (before, rejected) = send_requests(&view, now + Duration::from_secs(8), 4, &[("a", 200)]);
        assert_eq!(rejected, 0, "{strategy:?}: {before:?}");
        let later = now + Duration::from_secs(12);
        let dead = after(&view, [observed("a", Health::Down)], later);
        dead.update_region_quotas(later);
        send_requests(&dead, later, 4, &[("a", 200)]);
        let (served, rejected) = send_requests(&dead, later + Duration::from_secs(4), 10, &[("a", 200)]);
        for node in ["b-1", "c-1"] {
            let rate = rate(&served, node, 10);
            assert!((82.0..=92.0).contains(&rate), "{strategy:?}: {served:?}");
        }
        assert!(rejected >= 160, "{strategy:?}: {rejected}");
    }
}

#[test]
fn a_region_that_was_never_up_is_not_the_first_choice_by_latency() {
    let now = sys::now();
    let least_latency = |pool: &mut Pool| pool.region_strategy = RegionStrategy::LeastLatency;
    let own = Member {
        id: "own".parse().unwrap(),
        region: name("b"),
    };
    let catalog = catalog(&[("a", Some(100)), ("b", Some(100))], least_latency);
    let started = first_view(&catalog, Arc::new(Members::alone(own)), now);
    let view = after(&started, [observed("a", Health::Down), observed("b", Health::Up)], now);
    // As guests, only 90 per second would be admitted.
    assert_eq!(
        send_requests(&view, now, 20, &[("b", 96)]),
        (vec![("b-1".to_owned(), 1_920)], 0)
    );
}

#[test]
fn shifted_requests_are_guests_in_the_target_region() {
    let free: fn(u32) -> Affinity = |_| Affinity::Free;
    let hashed: fn(u32) -> Affinity = |number| Affinity::Key(crate::balance::hash::hash_bytes(&number.to_be_bytes()));
    for (case, stick, to) in [
        ("free", free, Some("b")),
        ("hashed", hashed, Some("b")),
        ("no target", hashed, None),
    ] {
        let now = sys::now();
        let sticky = |pool: &mut Pool| pool.sticky = Some(Sticky::Key(HashKey::ClientIp).into());
        let mut catalog = catalog(&[("a", Some(100)), ("b", Some(100))], sticky);
        catalog.set_shifts(vec![Shift {
            region: name("a"),
            stays: RetainedShare::NONE,
            to: to.map(name),
        }]);
        let own = Member {
            id: "own".parse().unwrap(),
            region: name("a"),
        };
        let started = first_view(&catalog, Arc::new(Members::alone(own)), now);
        let view = after(&started, ["a", "b"].map(|region| observed(region, Health::Up)), now);
        let rates = [("a", 60), ("b", 60)];
        send_session_requests(&view, now, 8, &rates, stick);
        let later = now + Duration::from_secs(8);
        let (served, rejected) = send_session_requests(&view, later, 10, &rates, stick);
        let b = rate(&served, "b-1", 10);
        assert!(
            (84.0..=94.0).contains(&b) && rejected == 0,
            "{case}: {served:?} {rejected}"
        );
    }
}

#[test]
fn simulated_picks_do_not_count_as_demand() {
    let now = sys::now();
    let view = checked_view(&[("a", Some(100)), ("b", Some(100))], now);
    let rates = [("a", 400), ("b", 40)];
    send_requests(&view, now, 10, &rates);
    let demand_of_a = |view: &View| {
        view.demand()
            .by_region
            .iter()
            .find(|(region, _)| *region == name("a"))
            .map(|of| of.1)
    };
    let before = demand_of_a(&view);
    let later = now + Duration::from_secs(10);
    let pool: PoolName = "web".parse().unwrap();
    let mut rng = Rng::from_seed(1);
    for _ in 0..10_000 {
        let request = PickRequest::one_of(&pool, PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), later));
        let _ = view.rehearse_with_retry(&request, |_| true, &mut rng);
    }
    view.measure_demand(STEP);
    assert!(
        demand_of_a(&view) < before,
        "{:?} a second after {before:?}",
        demand_of_a(&view)
    );
    let (served, _) = send_requests(&view, later, 4, &rates);
    assert!(rate(&served, "a-1", 4) > 95.0, "{served:?}");
}
