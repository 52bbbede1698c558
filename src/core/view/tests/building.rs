//! Tests of how views are built from events.

use super::*;

#[test]
fn the_first_view_has_only_literal_addresses() {
    let catalog = catalog(pool_with(Strategy::Random), &[("a", "?"), ("b", "n")]);
    let now = sys::now();
    let view = first_view(&catalog, single_member(), now);
    let states: Vec<(Verdict, usize)> = view.pools[0]
        .nodes
        .iter()
        .map(|node| (node.state.verdict, node.addresses.len()))
        .collect();
    assert_eq!(states, [(Verdict::Unknown, 1), (Verdict::Unknown, 0)]);
    assert_eq!(
        picked_ids(&view, &AttemptedNodes::default()).as_deref(),
        Ok("a"),
        "an unchecked node is the last resort"
    );

    let address: SocketAddr = "192.0.2.9:80".parse().unwrap();
    let resolved = Event::Resolved {
        node: at("b", "no.such.name:80"),
        addresses: vec![address; 99],
    };
    assert!(view.affects_picks(&resolved));
    let view = after(&view, resolved, now);
    assert_eq!(view.node(&id("b")).unwrap().1.addresses, [address; 64]);
    assert!(view.pool(&"p".parse::<PoolName>().unwrap()).is_some() && view.node(&id("c")).is_none());
}

#[test]
fn nodes_without_checks_are_up_at_once() {
    let mut settings = pool_with(Strategy::Random);
    settings.checks = Check::of(CheckKind::None).into();
    let view = first_view(
        &catalog(settings, &[("a", "U"), ("b", "n")]),
        single_member(),
        sys::now(),
    );
    assert!(view.pools[0].nodes.iter().all(|node| node.state.verdict == Verdict::Up));
    assert_eq!(picked_ids(&view, &AttemptedNodes::default()).as_deref(), Ok("a"));
}

#[test]
fn the_last_verdict_expires_30_seconds_after_the_last_vote() {
    let now = sys::now();
    let at = |seconds| now + Duration::from_secs(seconds);
    let verdict = |view: &View| view.pools[0].nodes[0].state.verdict;
    let up = view_of(pool_with(Strategy::Random), &[("a", "U")]);
    let silent = after(&up, observed(&id("a"), None), at(100));
    assert_eq!((verdict(&silent), silent.due()), (Verdict::Up, Some(at(130))));
    let gone = silent.with_changes(ViewChanges::default(), at(130));
    assert_eq!((verdict(&gone), gone.due()), (Verdict::Unknown, None));
}

#[test]
fn unchanged_pools_and_nodes_are_not_copied() {
    let mut other_pool = pool_with(Strategy::ConsistentHash);
    other_pool.name = "q".parse().unwrap();
    let pools = [
        catalog(pool_with(Strategy::ConsistentHash), &[("a", "U"), ("b", "U")]).pools()[0].clone(),
        catalog(other_pool, &[("c", "U")]).pools()[0].clone(),
    ];
    let now = sys::now();
    let view = first_view(&Catalog::new(pools.to_vec()).unwrap(), single_member(), now);
    let mut observation = Observation {
        vote: Some(Health::Up),
        ..Observation::default()
    };
    let up = after(
        &view,
        Event::Observed {
            node: key("a"),
            observation: observation.clone(),
        },
        now,
    );
    assert!(Arc::ptr_eq(&view.pools[1], &up.pools[1]) && !Arc::ptr_eq(&view.pools[0], &up.pools[0]));
    assert!(!up.pools[0].picks_like(&view.pools[0]));

    // A new latency changes the node, but not the hash table of the pool.
    observation.latency = Some(Duration::from_millis(3));
    let event = Event::Observed {
        node: key("a"),
        observation,
    };
    assert!(!up.affects_picks(&event));
    let shown = after(&up, event, now);
    assert_eq!(shown.node(&id("a")).unwrap().1.latency, Some(Duration::from_millis(3)));
    assert!(shown.pools[0].picks_like(&up.pools[0]));
    assert!(Arc::ptr_eq(&shown.pools[0].nodes[1], &up.pools[0].nodes[1]));
    assert!(
        Arc::ptr_eq(&shown.pools[0].nodes[0].live, &view.pools[0].nodes[0].live),
        "the counters are kept"
    );
}

#[test]
fn only_the_first_failed_check_of_a_node_that_stays_up_is_published_at_once() {
    let now = sys::now();
    let view = first_view(
        &catalog(pool_with(Strategy::ConsistentHash), &[("a", "U")]),
        single_member(),
        now,
    );
    let checked = |streak| Event::Observed {
        node: key("a"),
        observation: Observation {
            vote: Some(Health::Up),
            streak,
            ..Observation::default()
        },
    };
    for (before, next, expected) in [(3, -1, true), (3, 4, false), (-1, -2, false)] {
        assert_eq!(
            after(&view, checked(before), now).affects_picks(&checked(next)),
            expected,
            "{before}, {next}"
        );
    }
}
