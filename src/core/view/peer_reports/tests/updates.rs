//! Tests of the result and the cost of incremental updates.

use super::*;
use crate::view::verdict::VoteTally;

#[test]
fn a_report_copies_only_the_changed_node() {
    let other_pool = Pool {
        name: "q".parse().unwrap(),
        nodes: vec![Node::new("z".parse().unwrap(), "192.0.2.2:80".parse().unwrap())],
        ..pool(0)
    };
    let now = sys::now();
    let peers = vec![peer("b"), peer("c")];
    let view = first_view(
        &Catalog::new(vec![pool(100), other_pool]).unwrap(),
        members(&peers),
        now,
    );
    let mut stage = Stage { view, now, peers };
    let all = "U".repeat(100);
    stage.votes(&[&all, &all, &all]);
    let before = stage.view.clone();
    let nodes: Vec<_> = (0..100)
        .map(|number| (stage.key(number), report(if number == 7 { 'D' } else { 'U' })))
        .collect();
    stage.tell([Event::Heard {
        observer: peer("b"),
        page: 0,
        nodes: nodes.clone(),
    }]);
    let changed_nodes = |stage: &Stage| -> Vec<usize> {
        let pairs = before.pools[0].nodes.iter().zip(&stage.view.pools[0].nodes).enumerate();
        pairs
            .filter(|(_, (old, new))| !Arc::ptr_eq(old, new))
            .map(|(at, _)| at)
            .collect()
    };
    assert_eq!(changed_nodes(&stage), [7]);
    assert!(Arc::ptr_eq(&before.pools[1], &stage.view.pools[1]));
    assert!(
        stage.view.pools[0].picks_like(&before.pools[0]),
        "the verdict has not changed"
    );
    let pool = Arc::clone(&stage.view.pools[0]);
    stage.tell([Event::Heard {
        observer: peer("b"),
        page: 0,
        nodes,
    }]);
    stage.pass(SECOND, &["own", "b", "c"]);
    assert!(
        Arc::ptr_eq(&pool, &stage.view.pools[0]),
        "repeated reports and sweeps do not copy the pool"
    );
}

/// Applies random events, and compares each verdict and the tally with values that are computed from all current votes.
#[test]
fn incremental_updates_equal_a_full_computation() {
    let mut rng = Rng::from_seed(0x5eed);
    let peers = ["b", "c", "d", "e", "f"].map(peer);
    let mut stage = Stage::new(&["UUUUUU"; 6]);
    let (mut unanimous, mut doubtful_peers) = (0, 0);
    for _ in 0..3_000 {
        let number = rng.below(6);
        let letter = ['U', 'U', 'U', 'G', 'D', 'D', '-'][rng.below(7)];
        let observer = peers[rng.below(5)].clone();
        let event = match rng.below(8) {
            0 | 1 => Event::Observed {
                node: key_of(number),
                observation: observation(letter),
            },
            2..=4 => {
                let page = u16::try_from(number).unwrap();
                Event::Heard {
                    observer,
                    page,
                    nodes: vec![(stage.key(number), report(letter))],
                }
            }
            5 => Event::Swept {
                observer,
                at: stage.now,
            },
            6 => Event::OwnSwept { at: stage.now },
            _ if rng.below(4) == 0 => Event::Forgotten { observer },
            _ => Event::Members(members(&peers[..3 + rng.below(3)])),
        };
        stage.now += Duration::from_millis(50 * rng.below(4) as u64);
        stage.tell([event]);
        let pool = &stage.view.pools[0];
        for node in &pool.nodes {
            let opinions = stage.view.opinions(&node.settings().id).unwrap();
            let counting = opinions.iter().filter(|of| of.fresh && !of.doubtful).map(|of| of.heard);
            let votes: Vec<HealthVote> = counting
                .filter_map(|report| {
                    Some(HealthVote {
                        health: report.vote?,
                        reached_before: report.reached_before,
                    })
                })
                .collect();
            if votes.is_empty() {
                assert!(node.silent_since.is_some());
            } else {
                assert_eq!(node.state.verdict, combine_votes(&votes, None, None), "{opinions:?}");
                unanimous += usize::from(votes.windows(2).all(|two| two[0].health == two[1].health));
            }
        }
        assert_eq!(
            *pool.tally,
            crate::view::builder::tally_contradictions(&pool.nodes, pool.observers.fresh)
        );
        doubtful_peers += stage.view.doubtful().len();
    }
    assert!(
        unanimous < 15_000 && doubtful_peers > 10,
        "the events cover too few cases: {unanimous} {doubtful_peers}"
    );
}

/// Prints the duration of an update. The design allows 2 ms.
#[test]
fn doubtful_peers_are_found_among_20_peers_and_1000_nodes() {
    let mut many = pool(1_000);
    many.observe = ObserverPolicy::Everywhere;
    let peers: Vec<PeerId> = (0..19).map(|number| peer(&format!("p{number}"))).collect();
    let all = "U".repeat(1_000);
    let none = "D".repeat(1_000);
    let mut lines = vec![all.as_str(); 20];
    lines[7] = &none;
    let mut stage = Stage::of(many, peers, &lines);
    assert_eq!(stage.doubtful(), ["p6"]);
    let mut times: Vec<Duration> = (0..20)
        .map(|round| {
            let nodes = vec![(stage.key(round), report('D'))];
            let event = Event::Heard {
                observer: peer("p3"),
                page: 1,
                nodes,
            };
            let began = sys::now();
            stage.tell([event]);
            sys::now() - began
        })
        .collect();
    times.sort_unstable();
    println!(
        "next view of 1,000 nodes with 20 observers each, doubt included: {} us",
        times[10].as_micros()
    );
    let began = sys::now();
    let votes: Vec<(usize, Health)> = (0..20).map(|peer| (peer, Health::Up)).collect();
    let mut tally = VoteTally::default();
    (0..1_000).for_each(|_| tally.add_votes(&votes));
    assert!(tally.doubtful().is_empty());
    println!(
        "doubt alone, 20 peers and 1,000 nodes: {} us",
        (sys::now() - began).as_micros()
    );
}
