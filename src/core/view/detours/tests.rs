//! Tests of picks while a region has a detour.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::*;
use crate::balance::PoolFailures;
use crate::balance::hash::hash_bytes;
use crate::model::{
    Capacity, Catalog, CatalogParts, HashKey, Health, Member, Members, Node, Observation, Pool, Region, RegionChoice,
    RetainedShare, Shift, Sticky,
};
use crate::sys;
use crate::view::pick::PreferredNode;
use crate::view::{Affinity, Event, PickContext, ViewChanges, first_view};

fn name(text: &str) -> RegionName {
    text.parse().unwrap()
}

/// Returns the view of a peer in `eu`, with two nodes in each of `eu`, `us` and `ap`, which it prefers in this order.
fn view(capacity_elsewhere: Option<u32>, shifted: &[&str]) -> View {
    let mut pool = Pool::new("web".parse().unwrap());
    pool.sticky = Some(Sticky::Key(HashKey::ClientIp).into());
    for id in ["eu-1", "eu-2", "us-1", "us-2", "ap-1", "ap-2"] {
        let mut node = Node::new(id.parse().unwrap(), "192.0.2.1:80".parse().unwrap());
        node.region = Some(name(&id[..2]));
        pool.nodes.push(node);
    }
    let mut regions = Vec::from(["eu", "us", "ap"].map(|text| Region::new(name(text))));
    regions[0].prefer = vec![name("us"), name("ap")];
    for region in &mut regions[1..] {
        region.capacity = capacity_elsewhere.map(|rate| Capacity(rate.try_into().unwrap()));
    }
    let mut catalog = Catalog::of(CatalogParts {
        pools: vec![pool],
        regions,
        ..CatalogParts::default()
    })
    .unwrap();
    let shifts = shifted.iter().map(|region| Shift {
        region: name(region),
        stays: RetainedShare::NONE,
        to: None,
    });
    catalog.set_shifts(shifts.collect());

    let own = Member {
        id: "own".parse().unwrap(),
        region: name("eu"),
    };
    let view = first_view(&catalog, Arc::new(Members::alone(own)), sys::now());
    let mut changes = ViewChanges::default();
    for node in &view.pools[0].nodes {
        let observation = Observation {
            vote: Some(Health::Up),
            reached_before: true,
            ..Observation::default()
        };
        changes.add(
            &view,
            Event::Observed {
                node: node.key,
                observation,
            },
        );
    }
    view.with_changes(changes, sys::now())
}

fn set_detour(view: &View, is_moved: bool, samples_max: u64) {
    let detour = Detour {
        region: name("eu"),
        is_moved,
        sample_interval: 4,
        samples_max,
        avoided: [name("eu")].into(),
        counts: Arc::default(),
    };
    view.pools[0].live.set_failures(PoolFailures {
        detours: vec![detour],
        ..PoolFailures::default()
    });
}

fn request(view: &View, stick: Affinity, now: Instant) -> PickRequest<'_> {
    let context = PickContext {
        stick,
        ..PickContext::of([192, 0, 2, 9].into(), now)
    };
    PickRequest {
        client_region: Some(view.regions.own()),
        ..PickRequest::one_of(&view.pools[0].settings().name, context)
    }
}

fn send(view: &View, request: &PickRequest<'_>, seed: u64) -> String {
    let picked = view
        .pick_node(request, &AttemptedNodes::default(), &mut Rng::from_seed(seed))
        .unwrap();
    picked.count_request();
    picked.node().settings().id.to_string()
}

#[test]
fn a_limited_number_of_samples_goes_to_the_next_region() {
    let view = view(None, &[]);
    set_detour(&view, false, 16);
    let request = request(&view, Affinity::Free, sys::now());
    let count_away = |requests| {
        (0..requests)
            .filter(|seed| send(&view, &request, *seed).starts_with("us"))
            .count()
    };
    assert_eq!(count_away(40), 10);
    assert_eq!(count_away(160), 6);

    let failures = view.pools[0].live.failures().unwrap();
    let counts = &failures.detours[0].counts;
    assert_eq!(
        [&counts.home, &counts.away].map(|side| side.requests.load(Relaxed)),
        [184, 16]
    );
    assert_eq!(view.pools[0].live.in_flight(), 0);
}

#[test]
fn strict_routes_stay_within_their_regions() {
    let view = view(None, &[]);
    set_detour(&view, true, 0);
    for (prefer, strict, expected) in [("eu", true, "eu"), ("eu ap", true, "ap"), ("eu", false, "us")] {
        let choice = RegionChoice {
            prefer: prefer.split(' ').map(name).collect(),
            strict,
        };
        for stick in [
            Affinity::Free,
            Affinity::Key(7),
            Affinity::Node(view.pools[0].nodes[0].key),
        ] {
            let request = PickRequest {
                regions: Some(&choice),
                ..request(&view, stick, sys::now())
            };
            assert_eq!(&send(&view, &request, 1)[..2], expected, "{choice:?} {stick:?}");
            assert_eq!(view.region_order(&request)[0].as_str(), expected);
        }
    }
}

#[test]
fn relayed_connections_ignore_detours() {
    let view = view(None, &[]);
    set_detour(&view, true, 0);
    let request = request(&view, Affinity::Free, sys::now());
    let picked = view
        .pick_node(&request, &AttemptedNodes::for_relay(), &mut Rng::from_seed(1))
        .unwrap();
    assert_eq!(view.region_for_picks(picked.node()).as_str(), "eu");
}

#[test]
fn sessions_get_one_new_node_when_their_region_has_moved() {
    let view = view(None, &[]);
    let pool = &view.pools[0];
    let keeps_cookie = || view.keeps_session_at(&pool.settings().name, pool.nodes[0].key);
    set_detour(&view, false, 16);
    assert!(keeps_cookie());
    set_detour(&view, true, 0);
    assert!(!keeps_cookie());

    for session in 0..20 {
        let request = request(&view, Affinity::Key(hash_bytes(&[session])), sys::now());
        let node = send(&view, &request, 0);
        assert!(node.starts_with("us") && (1..10).all(|seed| send(&view, &request, seed) == node));
    }
}

#[test]
fn a_shifted_region_is_the_last_choice() {
    for (shifted, expected) in [(&["us"][..], "ap"), (&["us", "ap"][..], "us")] {
        let view = view(None, shifted);
        set_detour(&view, true, 0);
        assert_eq!(
            &send(&view, &request(&view, Affinity::Free, sys::now()), 1)[..2],
            expected
        );
    }
}

#[test]
fn moved_requests_fill_other_regions_to_90_percent_and_the_rest_stays() {
    let view = view(Some(100), &[]);
    set_detour(&view, true, 0);
    let step = Duration::from_millis(250);
    let mut now = sys::now();
    let mut count_away_in_ten_seconds = || {
        let mut away = 0;
        for _ in 0..40 {
            for seed in 0..100 {
                now += step / 100;
                away += u32::from(!send(&view, &request(&view, Affinity::Free, now), seed).starts_with("eu"));
            }
            view.measure_demand(step);
            view.update_region_quotas(now);
        }
        away
    };

    count_away_in_ten_seconds();
    let away = count_away_in_ten_seconds();
    assert!(away.abs_diff(1_800) <= 40, "{away} of 4,000");
}

#[test]
fn a_route_to_one_node_follows_the_detour_unless_it_is_strict() {
    let view = view(None, &[]);
    set_detour(&view, true, 0);
    let id = &view.pools[0].nodes[0].settings().id;
    for (strict, expected) in [(false, "us"), (true, "eu")] {
        let request = PickRequest {
            node: Some(PreferredNode { id, strict }),
            ..request(&view, Affinity::Free, sys::now())
        };
        assert_eq!(&send(&view, &request, 1)[..2], expected);
    }
}

#[test]
fn only_requests_that_leave_before_a_move_are_marked_as_samples() {
    let view = view(None, &[]);
    let request = request(&view, Affinity::Free, sys::now());
    for is_moved in [false, true] {
        set_detour(&view, is_moved, 16);
        for seed in 0..8 {
            let picked = view
                .pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(seed))
                .unwrap();
            let has_left = view.region_for_picks(picked.node()).as_str() != "eu";
            assert_eq!(picked.is_sample(), has_left && !is_moved);
        }
    }
}

#[test]
fn a_failing_region_is_known_without_a_detour() {
    let view = view(None, &[]);
    let pool = &view.pools[0];
    pool.live.set_failures(PoolFailures {
        failing_regions: vec![name("eu")],
        ..PoolFailures::default()
    });
    assert!(view.is_in_failing_region(pool, &pool.nodes[0]));
    assert!(!view.is_in_failing_region(pool, &pool.nodes[2]));
}
