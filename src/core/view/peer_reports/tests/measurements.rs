//! Tests of how the latency, resource usage and PostgreSQL role of a node follow from the reports of its observers.

use super::*;

#[test]
fn the_latency_of_a_node_is_the_median_over_observers() {
    let mut stage = Stage::new(&["U", "U", "U", "U"]);
    let ms = |ms| Some(Duration::from_millis(ms));
    let own = Observation {
        latency: ms(40),
        ..observation('U')
    };
    let mut events = vec![Event::Observed {
        node: key_of(0),
        observation: own,
    }];
    for (name, latency) in [("b", ms(10)), ("c", ms(900)), ("d", None)] {
        let nodes = vec![(stage.key(0), NodeHealthReport { latency, ..report('U') })];
        events.push(Event::Heard {
            observer: peer(name),
            page: 0,
            nodes,
        });
    }
    stage.tell(events);
    assert_eq!(stage.view.pools[0].nodes[0].latency, ms(40));
    stage.tell([Event::Members(members(&["c", "d"].map(peer)))]);
    assert_eq!(
        stage.view.pools[0].nodes[0].latency,
        ms(40),
        "the lower of two latencies is used"
    );
    stage.pass(40 * SECOND, &[]);
    assert_eq!(
        stage.view.pools[0].nodes[0].latency,
        ms(40),
        "without new reports, the last value is kept"
    );
}

#[test]
fn the_region_with_the_lowest_latency_is_measured_from_this_peer() {
    let member = |id: &str, region: &str| Member {
        id: peer(id),
        region: region.parse().unwrap(),
    };
    let mut pool = pool(2);
    pool.region_strategy = RegionStrategy::LeastLatency;
    pool.nodes[0].region = Some("eu".parse().unwrap());
    pool.nodes[1].region = Some("us".parse().unwrap());
    let mut stage = Stage::of(pool, vec![peer("b")], &["-U", "U-"]);
    let ms = |ms| Some(Duration::from_millis(ms));
    let observed = |number, latency| {
        let observation = Observation {
            latency,
            ..observation('U')
        };
        Event::Observed {
            node: key_of(number),
            observation,
        }
    };
    let nodes = vec![(
        key_of(0),
        NodeHealthReport {
            latency: ms(1),
            ..report('U')
        },
    )];
    stage.tell([
        Event::Members(Arc::new(Members::new(member("own", "us"), [member("b", "eu")]))),
        Event::Heard {
            observer: peer("b"),
            page: 0,
            nodes,
        },
        observed(1, ms(5)),
    ]);
    let picked = |stage: &Stage| {
        let (pool, context) = (
            "p".parse().unwrap(),
            PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), stage.now),
        );
        let request = PickRequest::one_of(&pool, context);
        let picked = stage
            .view
            .pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(1))
            .unwrap();
        picked.node().settings().id.clone()
    };
    assert_eq!(
        picked(&stage),
        id(1),
        "the latency within the other region does not matter"
    );
    stage.tell([observed(0, ms(2))]);
    assert_eq!(picked(&stage), id(0));
}

#[test]
fn the_resource_usage_of_a_node_is_the_median_over_observers() {
    let mut stage = Stage::new(&["U", "U", "U"]);
    let usage_report = |cpu: f64, letter| NodeHealthReport {
        usage: ResourceUsage {
            cpu_percent: Some(cpu),
            memory_mb: None,
        },
        ..report(letter)
    };
    let events = [("b", 90.0), ("c", 30.0)].map(|(name, cpu)| {
        let nodes = vec![(stage.key(0), usage_report(cpu, 'U'))];
        Event::Heard {
            observer: peer(name),
            page: 0,
            nodes,
        }
    });
    stage.tell(events);
    assert_eq!(
        stage.view.pools[0].nodes[0].usage,
        ResourceUsage {
            cpu_percent: Some(30.0),
            memory_mb: None
        }
    );
}

#[test]
fn the_newest_timeline_determines_the_postgres_role() {
    let (primary, replica) = (PostgresRole::Primary, |lag_ms| PostgresRole::Replica { lag_ms });
    let role_after = |reported: &[(PostgresRole, u32)]| {
        let mut stage = Stage::new(&["U", "U", "U", "U"]);
        let events: Vec<Event> = reported
            .iter()
            .zip(["b", "c", "d"])
            .map(|(&(role, timeline), name)| {
                let report = NodeHealthReport {
                    replication: Some(ReplicationState { role, timeline }),
                    ..report('U')
                };
                Event::Heard {
                    observer: peer(name),
                    page: 0,
                    nodes: vec![(stage.key(0), report)],
                }
            })
            .collect();
        stage.tell(events);
        stage.view.pools[0].nodes[0]
            .replication
            .map(|reported| (reported.role, reported.timeline))
    };
    assert_eq!(role_after(&[]), None);
    let behind = replica(Some(900));
    // Only one observer has seen the promotion so far.
    assert_eq!(
        role_after(&[(behind, 3), (primary, 4), (behind, 3)]),
        Some((primary, 4))
    );
    assert_eq!(role_after(&[(primary, 4), (behind, 4)]), Some((behind, 4)));
    assert_eq!(
        role_after(&[(primary, 4), (behind, 4), (primary, 4)]),
        Some((primary, 4))
    );
    assert_eq!(
        role_after(&[(replica(None), 4), (replica(Some(7)), 4), (behind, 4)]),
        Some((replica(Some(7)), 4))
    );
}
