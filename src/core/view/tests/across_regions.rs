//! Tests of picks in pools whose nodes are in several regions.

use super::*;

/// Returns the view after its nodes were moved to these regions, among which `strategy` chooses.
fn with_regions(view: &View, strategy: RegionStrategy, regions: &[&str]) -> View {
    let mut pool = Pool::clone(view.pools[0].settings());
    pool.region_strategy = strategy;
    for (node, region) in pool.nodes.iter_mut().zip(regions) {
        node.region = Some(region.parse().unwrap());
    }
    after(
        view,
        Event::Catalog(Arc::new(Catalog::new(vec![pool]).unwrap())),
        sys::now(),
    )
}

#[test]
fn a_route_can_name_regions_although_the_pool_treats_all_alike() {
    let settings = Pool {
        sticky: Some(Sticky::Key(HashKey::ClientIp).into()),
        ..pool_with(Strategy::Random)
    };
    let together = view_of(settings, &[("a", "U"), ("b", "U"), ("c", "U")]);
    let view = with_regions(&together, RegionStrategy::Any, &["eu", "us", "us"]);
    let name = view.pools[0].settings().name.clone();
    let in_eu = |strict| RegionChoice {
        prefer: vec!["eu".parse().unwrap()],
        strict,
    };
    let picked = |view: &View, regions: Option<&RegionChoice>| {
        let mut rng = Rng::from_seed(1);
        let sessions = (0..100_u32).map(|number| Affinity::Key(hash::hash_bytes(&number.to_be_bytes())));
        let mut ids = BTreeMap::new();
        for stick in sessions.chain([Affinity::Free; 100]) {
            let context = PickContext { stick, ..client(1) };
            let request = PickRequest {
                regions,
                ..PickRequest::one_of(&name, context)
            };
            let picked = view.pick_node(&request, &AttemptedNodes::default(), &mut rng)?;
            ids.insert(picked.node().settings().id.clone(), ());
        }
        Ok::<String, UnavailableError>(ids.keys().map(NodeId::as_str).collect::<Vec<_>>().join(" "))
    };
    assert_eq!(picked(&view, None).as_deref(), Ok("a b c"));
    assert_eq!(picked(&view, Some(&in_eu(false))).as_deref(), Ok("a"));
    assert_eq!(picked(&view, Some(&in_eu(true))).as_deref(), Ok("a"));
    let without_eu = after(&view, observed(&id("a"), Some(Health::Down)), sys::now());
    assert_eq!(picked(&without_eu, Some(&in_eu(false))).as_deref(), Ok("b c"));
    assert_eq!(
        picked(&without_eu, Some(&in_eu(true))).as_deref(),
        Ok("a"),
        "the only one that is allowed"
    );
}

/// Returns the nodes that are picked for 100 requests of clients in the region `home`.
fn picked_for_home(view: &View, attempted: &AttemptedNodes) -> String {
    let (home, mut rng) = ("home".parse().unwrap(), Rng::from_seed(1));
    let request = PickRequest {
        client_region: Some(&home),
        ..PickRequest::one_of(&view.pools[0].settings().name, client(1))
    };
    let pick = |_| {
        view.pick_node(&request, attempted, &mut rng)
            .unwrap()
            .node()
            .settings()
            .id
            .to_string()
    };
    Vec::from_iter((0..100).map(pick).collect::<BTreeSet<String>>()).join(" ")
}

#[test]
fn requests_that_leave_their_region_go_to_the_nearest_one() {
    let together = view_of(
        pool_with(Strategy::Random),
        &[("a", "D"), ("b", "U"), ("c", "U"), ("d", "U")],
    );
    for (distances, down, expected) in [
        (&[][..], "a", "b c d"),
        (&[("ap", 210), ("eu", 95), ("us", 30)], "a", "d"),
        (&[("ap", 210), ("eu", 95), ("us", 30)], "d", "c"),
        (&[("ap", 33), ("eu", 36), ("us", 30)], "a", "b c d"),
        (&[("ap", 210)], "a", "b"),
    ] {
        let distances = distances
            .iter()
            .map(|(name, ms)| (name.parse().unwrap(), Duration::from_millis(*ms)));
        let measured = after(&together, Event::Distances(distances.collect()), sys::now());
        let view = with_regions(&measured, RegionStrategy::Nearest, &["home", "ap", "eu", "us"]);
        let view = after(&view, observed(&id(down), Some(Health::Down)), sys::now());
        assert_eq!(picked_for_home(&view, &AttemptedNodes::default()), expected);
    }
}

#[test]
fn a_shift_sends_no_request_to_nodes_that_this_peer_cannot_reach() {
    let together = view_of(pool_with(Strategy::Random), &[("a", "U"), ("b", "U"), ("c", "U")]);
    let mut view = with_regions(&together, RegionStrategy::Nearest, &["home", "eu", "eu"]);
    let shift = Shift {
        region: "home".parse().unwrap(),
        to: None,
        stays: RetainedShare::NONE,
    };
    let parts = CatalogParts {
        pools: vec![Pool::clone(view.pools[0].settings())],
        shifts: vec![shift],
        ..Default::default()
    };
    view = after(&view, Event::Catalog(Arc::new(Catalog::of(parts).unwrap())), sys::now());
    let observation = Observation {
        vote: Some(Health::Up),
        ..Observation::default()
    };
    view = after(
        &view,
        Event::Observed {
            node: key("c"),
            observation,
        },
        sys::now(),
    );
    let (first, mut retry) = (AttemptedNodes::default(), AttemptedNodes::default());
    let b = id("b");
    let at_b = PickRequest {
        node: Some(PreferredNode { id: &b, strict: true }),
        ..PickRequest::one_of(&view.pools[0].settings().name, client(1))
    };
    retry.add(&view.pick_node(&at_b, &first, &mut Rng::from_seed(1)).unwrap());
    assert_eq!(picked_for_home(&view, &first), "b c");
    assert_eq!(picked_for_home(&view, &retry), "a", "this peer has never reached c");
    view.pools[0].nodes[2].live.counts.bytes_received.store(1, Relaxed);
    assert_eq!(picked_for_home(&view, &retry), "c");
    view.pools[0].nodes[1..]
        .iter()
        .for_each(|node| assert!(node.live.suspect()));
    assert_eq!(picked_for_home(&view, &first), "a");
}

#[test]
fn round_robin_reaches_every_node_when_regions_take_turns() {
    let together = view_of(
        pool_with(Strategy::RoundRobin),
        &[("a", "U"), ("b", "U"), ("c", "U"), ("d", "U")],
    );
    let mut view = with_regions(&together, RegionStrategy::RoundRobin, &["eu", "eu", "us", "us"]);
    let name = view.pools[0].settings().name.clone();
    let mut rng = Rng::from_seed(1);
    let mut counts: BTreeMap<NodeId, u32> = BTreeMap::new();
    for number in 0..200 {
        let request = PickRequest::one_of(&name, client(number));
        let picked = view.pick_node(&request, &AttemptedNodes::default(), &mut rng).unwrap();
        *counts.entry(picked.node().settings().id.clone()).or_default() += 1;
        drop(picked);
        // The turns continue although the nodes get other weights.
        let vote = if number % 2 == 0 { Health::Degraded } else { Health::Up };
        view = after(&view, observed(&id("a"), Some(vote)), sys::now());
    }
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|node| counts[&id(node)]);
    assert!((a + b, c, d) == (100, 50, 50) && a >= 25 && b >= 25, "{counts:?}");
}
