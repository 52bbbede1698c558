//! Tests clusters in which each node is observed by some of the peers.

use std::collections::BTreeSet;

use super::*;

#[test]
fn nodes_observed_by_other_peers_are_not_checked() {
    let (mut fixture, here, elsewhere) = divided();
    fixture.check(Ok(Health::Up));
    fixture.drain_outputs();
    assert!(fixture.monitor.is_first_round_done());
    assert_eq!(
        (fixture.vote(&here), fixture.vote(&elsewhere)),
        (Some(Health::Up), None)
    );
    assert_eq!(fixture.last_result(&elsewhere), "observed by other peers");
    for _ in 0..20 {
        fixture.skip();
        let request = fixture.take_check();
        assert_eq!(request.index, 0);
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
    }
}

#[test]
fn a_suspected_node_of_other_observers_is_checked_without_a_vote() {
    let (mut fixture, _, elsewhere) = divided();
    fixture.check(Ok(Health::Up));
    fixture.suspect(&elsewhere, SuspicionCause::Gone);
    for _ in 0..3 {
        let request = fixture.next_check();
        assert_eq!(
            (
                request.index,
                fixture.finish_check(&request, fixture.now, Err(CheckFailure::Hard), 0)
            ),
            (1, None)
        );
        assert_eq!(fixture.vote(&elsewhere), None, "only observers vote");
    }
    let request = fixture.next_check();
    assert_eq!(
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0),
        Some((id(&elsewhere), SuspicionChange::Disproved))
    );
    assert_eq!(fixture.next_check().index, 0, "only the observed node is still checked");
}

#[test]
fn member_changes_update_the_schedule_and_keep_known_state() {
    let (mut fixture, here, elsewhere) = divided();
    fixture.check(Ok(Health::Up));
    // The other peers leave, so this peer checks the other node too. Its state is known, so the check is not urgent.
    fixture.monitor.set_members(members(&["own"]), |_| true, fixture.now);
    assert_eq!(fixture.vote(&here), Some(Health::Up));
    let mut waited = Duration::ZERO;
    loop {
        waited += fixture.skip();
        let request = fixture.take_check();
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
        if request.index == 1 {
            break;
        }
    }
    assert!(
        waited > Duration::ZERO && waited <= Check::default().interval,
        "{waited:?}"
    );
    assert_eq!(fixture.vote(&elsewhere), Some(Health::Up));
    // The other peers return, so this peer no longer votes on the node.
    fixture.monitor.set_members(members(&MANY), |_| true, fixture.now);
    assert_eq!(
        (fixture.vote(&here), fixture.vote(&elsewhere)),
        (Some(Health::Up), None)
    );
    assert!(fixture.observed[&id(&elsewhere)].reached_before);
    // The other peers leave again, and the state of the node is unknown, so it is checked at once.
    fixture.now += PAUSE_MIN;
    fixture.monitor.set_members(members(&["own"]), |_| false, fixture.now);
    assert_eq!(fixture.vote(&elsewhere), None, "an earlier observation is no vote");
    assert_eq!(fixture.skip(), Duration::ZERO);
    assert_eq!(fixture.take_check().index, 1);
}

#[test]
fn the_first_round_does_not_wait_for_nodes_handed_to_other_peers() {
    let (here, elsewhere) = here_and_elsewhere();
    let nodes = [(here.as_str(), "10.0.0.1:80"), (elsewhere.as_str(), "10.0.0.1:80")];
    let mut fixture = Fixture::new(&catalog(tcp(), &nodes));
    let (first, second) = (fixture.take_check(), fixture.take_check());
    fixture.finish_check(&first, fixture.now, Ok(Health::Up), 0);
    fixture.monitor.set_members(members(&MANY), |_| false, fixture.now);
    fixture.drain_outputs();
    assert!(fixture.monitor.is_first_round_done());
    fixture.finish_check(&second, fixture.now, Ok(Health::Up), 0);
    assert_eq!(fixture.vote(elsewhere.as_str()), None);
}

#[test]
fn a_starting_peer_waits_for_members_and_checks_only_its_share() {
    let nodes: Vec<String> = (0..200).map(|number| format!("n{number}")).collect();
    let nodes: Vec<(&str, &str)> = nodes.iter().map(|node| (node.as_str(), "10.0.0.1:80")).collect();
    let start = sys::now();
    let start_monitor = || {
        let alone = members(&["own"]);
        HealthMonitor::new(
            &catalog(tcp(), &nodes),
            HashMap::new(),
            alone,
            start + 400 * MS,
            Rng::from_seed(1),
            start,
        )
    };
    let count_due_checks = |monitor: &mut HealthMonitor, now: Instant| {
        assert!(monitor.next_due().is_none_or(|next| next <= now), "the checks are due");
        std::iter::from_fn(|| monitor.take_due_check(now)).count()
    };

    let mut monitor = start_monitor();
    assert_eq!(monitor.next_due(), Some(start + 400 * MS));
    assert!(monitor.take_due_check(start + 399 * MS).is_none());
    let alone = count_due_checks(&mut monitor, start + 400 * MS);
    assert!(
        alone >= 200.min(CHECKS_IN_FLIGHT_MAX),
        "without other members, only {alone} nodes are checked"
    );

    let mut monitor = start_monitor();
    monitor.set_members(members(&MANY[..2]), |_| false, start + 50 * MS);
    assert_eq!(
        monitor.next_due(),
        Some(start + 150 * MS),
        "the monitor waits for more members"
    );
    monitor.set_members(members(&MANY), |_| false, start + 100 * MS);
    assert_eq!(monitor.next_due(), Some(start + 200 * MS));
    let share = count_due_checks(&mut monitor, start + 200 * MS);
    assert!((1..150).contains(&share), "{share} of 200");

    let mut monitor = start_monitor();
    monitor.set_members(members(&MANY), |_| false, start + 390 * MS);
    assert_eq!(
        monitor.next_due(),
        Some(start + 400 * MS),
        "the wait for members is limited"
    );
}

/// Simulates twenty peers and ten healthy nodes.
#[test]
fn three_of_twenty_peers_observe_a_node_and_a_dead_observer_is_replaced() {
    let interval = Check::default().interval;
    let ids: Vec<String> = (0..20).map(|number| format!("p{number:02}")).collect();
    let nodes: Vec<String> = (0..10).map(|number| format!("n{number}")).collect();
    let nodes: Vec<(&str, &str)> = nodes.iter().map(|node| (node.as_str(), "10.0.0.1:80")).collect();
    let catalog = catalog(tcp(), &nodes);
    let start = sys::now();
    let members_of = |own: usize, dead: Option<usize>| {
        let other_ids = (0..20)
            .filter(|other| *other != own && Some(*other) != dead)
            .map(|other| ids[other].as_str());
        let all: Vec<&str> = std::iter::once(ids[own].as_str()).chain(other_ids).collect();
        members(&all)
    };
    let mut monitors: Vec<HealthMonitor> = (0..20)
        .map(|own| {
            HealthMonitor::new(
                &catalog,
                HashMap::new(),
                members_of(own, None),
                start,
                Rng::from_seed(own as u64),
                start,
            )
        })
        .collect();
    // Advances the time and returns all checks as (peer, node, time).
    let run = |monitors: &mut [HealthMonitor], dead: Option<usize>, from: Instant, until: Instant| {
        let mut checks = Vec::new();
        for (own, monitor) in monitors.iter_mut().enumerate().filter(|(own, _)| Some(*own) != dead) {
            let mut now = from;
            while now < until {
                while let Some(request) = monitor.take_due_check(now) {
                    checks.push((own, request.index, now));
                    let finding = Finding {
                        connect: Some(MS),
                        ..Finding::new(Ok(Health::Up), "ok".into())
                    };
                    monitor.on_check_result(
                        request.index,
                        CheckResult {
                            began: now,
                            finding,
                            responding: Some(0),
                        },
                        now,
                    );
                }
                now = monitor.next_due().map_or(until, |next| next.max(now));
            }
        }
        checks
    };
    let intervals = 40;
    let settled = start + interval;
    run(&mut monitors, None, start, settled);
    let end = settled + interval * intervals;
    let checks = run(&mut monitors, None, settled, end);
    for node in 0..10 {
        let rate = checks.iter().filter(|(_, index, _)| *index == node).count() as f64 / f64::from(intervals);
        assert!(
            (rate - 3.0).abs() <= 0.3,
            "n{node} is checked {rate} times per interval"
        );
    }

    let dead = checks.iter().find(|(_, index, _)| *index == 0).unwrap().0;
    let observers = |checks: &[(usize, usize, Instant)], node: usize| {
        let of = checks
            .iter()
            .filter(|(_, index, _)| *index == node)
            .map(|(own, _, _)| *own);
        of.collect::<BTreeSet<_>>()
    };
    for own in (0..20).filter(|own| *own != dead) {
        monitors[own].set_members(members_of(own, Some(dead)), |_| true, end);
    }
    let after = run(&mut monitors, Some(dead), end, end + interval * 2);
    for node in 0..10 {
        let (before, now_observing) = (observers(&checks, node), observers(&after, node));
        assert_eq!(now_observing.len(), 3, "n{node}");
        let stayed = before
            .iter()
            .filter(|own| **own != dead)
            .all(|own| now_observing.contains(own));
        assert!(
            stayed && (before == now_observing || before.contains(&dead)),
            "n{node}: {before:?} {now_observing:?}"
        );
    }
}
