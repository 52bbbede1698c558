//! Tests of how picks count the requests and connections of other peers.

use super::*;

#[test]
fn the_load_of_a_peer_fades_after_its_last_sweep() {
    let mut stage = Stage::new(&["UU", "UU", "UU"]);
    let load = |stage: &Stage, name: &str, counts: &[(usize, u32)]| Event::Load {
        observer: peer(name),
        at: stage.now,
        in_flight: counts
            .iter()
            .map(|&(number, count)| (stage.key(number), count))
            .collect(),
    };
    let elsewhere = |stage: &Stage, after: Duration| {
        let has_load = stage.view.update_peer_load(Duration::ZERO, stage.now + after);
        let counts = [0, 1].map(|at| stage.view.pools[0].nodes[at].live.in_flight_elsewhere());
        assert_eq!(
            counts.iter().sum::<u32>(),
            stage.view.pools[0].live.in_flight_everywhere()
        );
        (has_load, counts)
    };
    assert_eq!(elsewhere(&stage, Duration::ZERO), (false, [0, 0]));
    let events = [load(&stage, "b", &[(0, 20), (1, 4)]), load(&stage, "c", &[(0, 10)])];
    stage.tell(events);
    for (ms, expected) in [
        (0, (true, [30, 4])),
        (3_000, (true, [30, 4])),
        (4_500, (true, [15, 2])),
        (6_000, (false, [0, 0])),
    ] {
        assert_eq!(elsewhere(&stage, Duration::from_millis(ms)), expected, "{ms} ms");
    }
    elsewhere(&stage, Duration::ZERO);
    assert_eq!(
        stage.picked(),
        ["n1"],
        "the node with the fewest connections of all peers is picked"
    );
    let opinions = stage.view.opinions(&id(0)).unwrap();
    assert_eq!(opinions.iter().map(|of| of.in_flight).collect::<Vec<_>>(), [20, 10, 0]);

    // A new report replaces the old one.
    let event = load(&stage, "b", &[(0, 2)]);
    stage.tell([event]);
    assert_eq!(elsewhere(&stage, Duration::ZERO), (true, [12, 0]));
    // A peer with an unchanged load sends no new report, only sweeps.
    stage.pass(3 * SECOND, &["c"]);
    assert_eq!(
        elsewhere(&stage, SECOND * 3 / 2),
        (true, [11, 0]),
        "b is silent for 4.5 s"
    );
    stage.pass(Duration::ZERO, &["b"]);
    assert_eq!(elsewhere(&stage, Duration::ZERO), (true, [12, 0]));
    stage.tell([Event::Members(members(&[peer("b")]))]);
    assert_eq!(elsewhere(&stage, Duration::ZERO), (true, [2, 0]));
}

#[test]
fn consistent_hashing_avoids_a_node_that_other_peers_overload() {
    let mut hashed = pool(4);
    hashed.strategy = Strategy::ConsistentHash;
    for node in &mut hashed.nodes {
        node.max_connections = NonZeroU32::MIN;
    }
    let mut stage = Stage::of(hashed, vec![peer("b")], &["UUUU", "UUUU"]);
    let context = PickContext {
        hash: Some(7),
        ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now())
    };
    let pick = |stage: &Stage| {
        let picked = stage.view.pools[0]
            .pick_node(&context, &AttemptedNodes::default(), &mut Rng::from_seed(1))
            .unwrap();
        picked.node().settings().id.clone()
    };
    let preferred = pick(&stage);
    let number = (0..4).find(|&number| id(number) == preferred).unwrap();
    let in_flight = vec![(stage.key(number), 1_000)];
    stage.tell([Event::Load {
        observer: peer("b"),
        at: stage.now,
        in_flight,
    }]);
    stage.view.update_peer_load(Duration::ZERO, stage.now);
    assert_ne!(pick(&stage), preferred);
    // If this peer has filled all other nodes, it still picks the overloaded node.
    let other_nodes = (0..4)
        .filter(|&other| other != number)
        .map(|other| &stage.view.pools[0].nodes[other].live);
    other_nodes.for_each(|live| assert!(stage.view.pools[0].live.try_take_slot(live, 1)));
    assert_eq!(pick(&stage), preferred);
}
