//! Tests which hints peers send, and the effect of a hint.

use super::*;
use crate::health::hints::Hint;
use crate::health::monitor::node_check::RESPONSE_MIN;

impl Fixture {
    /// The hints that are due within 20 ms, as `peer: nodes`.
    fn hints(&mut self) -> Vec<String> {
        let hints = self.monitor.take_due_hints(self.now + 20 * MS);
        let nodes = |hint: &Hint| hint.nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(" ");
        hints
            .iter()
            .map(|hint| format!("{}: {}", hint.to, nodes(hint)))
            .collect()
    }
}

#[test]
fn failures_are_hinted_at_once_and_at_most_once_a_second() {
    let nodes = [("a", "10.0.0.1:80"), ("z", "10.0.0.2:80")];
    let mut fixture = Fixture::with_peers(&catalog(tcp(), &nodes), HashMap::new(), &FEW);
    // A node that was never up causes no hint.
    fixture.check(Err(CheckFailure::Hard));
    assert_eq!(fixture.hints(), Vec::<String>::new());
    fixture.check(Ok(Health::Up));
    fixture.check(Ok(Health::Up));
    fixture.check(Ok(Health::Up));
    assert_eq!(
        (fixture.vote("a"), fixture.vote("z")),
        (Some(Health::Up), Some(Health::Up))
    );
    // Traffic raises a suspicion, and the check confirms it.
    fixture.suspect("a", SuspicionCause::Gone);
    assert_eq!(fixture.hints(), ["b: a", "c: a"]);
    fixture.now += PAUSE_MIN;
    let request = fixture.take_check();
    fixture.finish_check(&request, fixture.now, Err(CheckFailure::Hard), 0);
    assert_eq!(fixture.vote("a"), Some(Health::Down));
    assert_eq!(
        fixture.hints(),
        Vec::<String>::new(),
        "a hint was sent within the last second"
    );
    // The first failed check of a node without a suspicion also causes a hint.
    loop {
        let request = fixture.next_check();
        fixture.finish_check(&request, fixture.now, Err(CheckFailure::Soft), 0);
        if request.index == 1 {
            break;
        }
    }
    assert_eq!(
        (fixture.vote("z"), fixture.hints()),
        (Some(Health::Up), vec!["b: z".to_owned(), "c: z".to_owned()])
    );
    fixture.now += Duration::from_secs(5);
    while let Some(request) = fixture.monitor.take_due_check(fixture.now) {
        fixture.finish_check(&request, fixture.now, Err(CheckFailure::Soft), 0);
    }
    assert_eq!(
        fixture.hints(),
        Vec::<String>::new(),
        "repeated failures cause no more hints"
    );
}

#[test]
fn hints_go_to_the_observers_of_a_node_and_never_to_this_peer() {
    let (mut fixture, here, elsewhere) = divided();
    fixture.check(Ok(Health::Up));
    for node in [&here, &elsewhere] {
        fixture.suspect(node, SuspicionCause::Gone);
    }
    let hints = fixture.hints();
    let about = |node: &str| hints.iter().filter(|hint| hint.contains(node)).count();
    assert_eq!((about(&here), about(&elsewhere)), (2, 3), "{hints:?}");
    assert!(hints.iter().all(|hint| !hint.starts_with("own:")));
}

#[test]
fn a_single_peer_sends_no_hints() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    fixture.check(Ok(Health::Up));
    fixture.suspect("a", SuspicionCause::Gone);
    fixture.now += PAUSE_MIN;
    fixture.check(Err(CheckFailure::Hard));
    assert_eq!(fixture.hints(), Vec::<String>::new());
}

#[test]
fn a_delayed_peer_sends_no_hints_and_no_sweep() {
    let mut fixture = Fixture::with_peers(&catalog(tcp(), &[("a", "10.0.0.1:80")]), HashMap::new(), &FEW);
    fixture.check(Ok(Health::Up));
    fixture.monitor.run_periodic_tasks(fixture.now);
    fixture.drain_outputs();
    let swept = fixture.swept;
    assert_eq!(swept, Some(fixture.now));
    fixture.skip();
    let (request, began) = (fixture.take_check(), fixture.now);
    fixture.now += Duration::from_secs(3);
    assert!(fixture.monitor.record_wakeup(began + 100 * MS, fixture.now));
    fixture.suspect("a", SuspicionCause::Gone);
    fixture.finish_check(&request, began, Err(CheckFailure::Hard), 0);
    fixture.monitor.run_periodic_tasks(fixture.now);
    fixture.drain_outputs();
    assert_eq!((fixture.hints(), fixture.swept), (Vec::new(), swept));
    // Later results are sent.
    fixture.now += PAUSE_MIN;
    fixture.check(Err(CheckFailure::Hard));
    fixture.monitor.run_periodic_tasks(fixture.now);
    fixture.drain_outputs();
    assert_eq!(fixture.hints(), ["b: a", "c: a"]);
    assert_eq!(fixture.swept, Some(fixture.now));
}

#[test]
fn a_sweep_is_sent_after_the_observations_it_covers() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    fixture.drain_outputs();
    fixture.check(Ok(Health::Up));
    fixture.monitor.run_periodic_tasks(fixture.now);
    assert!(matches!(fixture.monitor.take_output(), Some(Event::Observed { .. })));
    assert_eq!(fixture.monitor.take_output(), Some(Event::OwnSwept { at: fixture.now }));
    assert_eq!(fixture.monitor.take_output(), None);
}

#[test]
fn a_hint_triggers_a_check_and_only_its_result_counts() {
    let mut fixture = Fixture::with_peers(&catalog(tcp(), &[("a", "10.0.0.1:80")]), HashMap::new(), &FEW);
    fixture.check(Ok(Health::Up));
    for (result, vote) in [
        (Ok(Health::Up), Health::Up),
        (Err(CheckFailure::Soft), Health::Up),
        (Ok(Health::Up), Health::Up),
        (Err(CheckFailure::Hard), Health::Down),
    ] {
        fixture.now += PAUSE_MIN;
        fixture.monitor.on_hint(&id("a"), fixture.now);
        assert_eq!(fixture.vote("a"), Some(Health::Up), "a hint alone changes no vote");
        assert_eq!(fixture.check(result), Duration::ZERO);
        assert_eq!(
            (fixture.vote("a"), fixture.hints()),
            (Some(vote), Vec::new()),
            "{result:?}"
        );
    }
    fixture.monitor.on_hint(&id("nobody"), fixture.now);
    // The node is already checked frequently.
    let next = fixture.monitor.next_due();
    fixture.monitor.on_hint(&id("a"), fixture.now);
    assert_eq!(fixture.monitor.next_due(), next);
}

#[test]
fn peers_share_the_checks_of_many_nodes_that_are_down() {
    for (count, hints) in [(19, &[][..]), (90, &["b: n15", "c: n15"])] {
        let mut fixture = Fixture::with_peers(&large_catalog(count), HashMap::new(), &FEW);
        fixture.run_checks(Duration::from_secs(20), |_| false);
        fixture.hints();
        let request = loop {
            let request = fixture.next_check();
            if request.index == 15 {
                break request;
            }
            fixture.finish_check(&request, fixture.now, Err(CheckFailure::Hard), 0);
        };
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
        assert_eq!(fixture.hints(), hints, "{count} nodes are down");
    }
    // This peer checks few of the nodes frequently, and each of them after a hint.
    let mut fixture = Fixture::with_peers(&large_catalog(90), HashMap::new(), &FEW);
    fixture.run_checks(Duration::from_secs(20), |_| false);
    (0..90).for_each(|node| fixture.monitor.on_hint(&id(&format!("n{node}")), fixture.now));
    let counts = fixture.run_checks(Duration::from_millis(300), |_| true);
    assert!(counts.iter().all(|count| *count >= 1), "{counts:?}");
    assert_eq!(fixture.hints(), Vec::<String>::new());
}

#[test]
fn hints_trigger_one_check_at_a_time_and_one_per_100_ms() {
    let mut fixture = Fixture::with_peers(&catalog(tcp(), &[("a", "10.0.0.1:80")]), HashMap::new(), &FEW);
    let mut checks = 0;
    let mut in_flight: Option<(CheckRequest, Instant)> = None;
    for _ in 0..1_000 {
        fixture.now += MS;
        (0..10).for_each(|_| fixture.monitor.on_hint(&id("a"), fixture.now));
        if let Some((request, began)) = in_flight.take_if(|(_, began)| fixture.now - *began >= 7 * MS) {
            fixture.finish_check(&request, began, Ok(Health::Up), 0);
        }
        if let Some(request) = fixture.monitor.take_due_check(fixture.now) {
            assert!(in_flight.is_none());
            checks += 1;
            in_flight = Some((request, fixture.now));
        }
    }
    assert!((8..=10).contains(&checks), "{checks} checks in a second");
}

#[test]
fn a_hint_during_a_check_triggers_another_check() {
    let mut fixture = Fixture::with_peers(&catalog(tcp(), &[("a", "10.0.0.1:80")]), HashMap::new(), &FEW);
    fixture.check(Ok(Health::Up));
    fixture.skip();
    let request = fixture.take_check();
    fixture.monitor.on_hint(&id("a"), fixture.now);
    fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
    assert_eq!(fixture.skip(), PAUSE_MIN);
    let request = fixture.take_check();
    fixture.finish_check(&request, fixture.now, Err(CheckFailure::Hard), 0);
    assert_eq!(fixture.vote("a"), Some(Health::Down));
}

#[test]
fn a_hint_about_an_unreachable_node_of_other_observers_raises_a_suspicion() {
    let (mut fixture, _, elsewhere) = divided();
    fixture.check(Ok(Health::Up));
    fixture.monitor.on_hint(&id(&elsewhere), fixture.now);
    let request = fixture.take_check();
    let changed = fixture.finish_check(&request, fixture.now, Err(CheckFailure::Hard), 0);
    assert_eq!(changed, Some((id(&elsewhere), SuspicionChange::Raised)));
    assert_eq!((fixture.vote(&elsewhere), fixture.hints()), (None, Vec::new()));
    assert!(fixture.is_suspected(&elsewhere));
    assert_eq!(fixture.next_check().index, 1, "the node is checked until it responds");
}

#[test]
fn a_broken_exchange_with_an_unreachable_node_of_other_observers_raises_a_suspicion() {
    let (mut fixture, _, elsewhere) = divided();
    fixture.check(Ok(Health::Up));
    fixture.break_exchange(&elsewhere);
    let request = fixture.take_check();
    assert_eq!(
        fixture.finish_check(&request, fixture.now, Err(CheckFailure::Soft), 0),
        None
    );
    fixture.now += PAUSE_MIN;
    fixture.break_exchange(&elsewhere);
    let request = fixture.take_check();
    let changed = fixture.finish_check(&request, fixture.now, Err(CheckFailure::Hard), 0);
    assert_eq!(changed, Some((id(&elsewhere), SuspicionChange::Raised)));
    assert!(
        fixture.hints().iter().all(|hint| hint.ends_with(&elsewhere)),
        "hints go to the observers of the node"
    );
    assert!(fixture.is_suspected(&elsewhere));
}

#[test]
fn hints_tell_which_nodes_are_silent() {
    let mut fixture = Fixture::with_peers(
        &catalog(tcp(), &[("a", "10.0.0.1:80"), ("z", "10.0.0.2:80")]),
        HashMap::new(),
        &FEW,
    );
    fixture.check(Ok(Health::Up));
    fixture.check(Ok(Health::Up));
    fixture.suspect("a", SuspicionCause::Silent);
    fixture.suspect("z", SuspicionCause::Gone);
    let hints = fixture.monitor.take_due_hints(fixture.now + 20 * MS);
    assert_eq!(hints.len(), 2, "{hints:?}");
    assert!(
        hints
            .iter()
            .all(|hint| hint.nodes == [id("a"), id("z")] && hint.silent == [id("a")]),
        "{hints:?}"
    );
}

#[test]
fn a_silence_hint_raises_a_suspicion_unless_the_node_responds() {
    let mut fixture = Fixture::with_peers(&catalog(tcp(), &[("a", "10.0.0.1:80")]), HashMap::new(), &FEW);
    fixture.check(Ok(Health::Up));
    fixture.now += PAUSE_MIN;
    fixture.monitor.on_silence_hint(&id("a"), fixture.now);
    let (request, began) = (fixture.take_check(), fixture.now);
    assert!(
        request.check.needs_response(),
        "a frozen node still accepts connections"
    );
    assert_eq!(request.check.timeout, RESPONSE_MIN);
    // Peers also send a plain hint, for versions that do not know silence hints.
    fixture.monitor.on_hint(&id("a"), fixture.now);
    fixture.now += RESPONSE_MIN;
    assert_eq!(
        fixture.finish_check(&request, began, Err(CheckFailure::Soft), 0),
        Some((id("a"), SuspicionChange::Silent))
    );
    assert_eq!(
        (fixture.vote("a"), fixture.hints()),
        (Some(Health::Up), Vec::new()),
        "a suspected node is avoided but not down"
    );

    // The next check has the whole timeout of the configured check.
    assert_eq!(fixture.skip(), PAUSE_MIN);
    let request = fixture.take_check();
    assert_eq!(
        (request.check.needs_response(), request.check.timeout),
        (true, tcp().timeout)
    );
    assert_eq!(
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0),
        Some((id("a"), SuspicionChange::Disproved))
    );

    fixture.now += PAUSE_MIN;
    fixture.monitor.on_silence_hint(&id("a"), fixture.now);
    let request = fixture.take_check();
    assert_eq!(
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0),
        None,
        "a node that responds is not suspected"
    );
    assert!(!fixture.is_suspected("a"));
}

#[test]
fn a_failed_check_confirms_that_a_node_is_silent() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("db", "10.0.0.7:80")]));
    fixture.check(Ok(Health::Up));
    fixture.now += PAUSE_MIN;
    fixture.suspect("db", SuspicionCause::Silent);
    for (result, change) in [
        (Err(CheckFailure::Soft), Some(SuspicionChange::Confirmed)),
        (Err(CheckFailure::Ours), None),
        (Err(CheckFailure::Soft), Some(SuspicionChange::Confirmed)),
        (Ok(Health::Up), Some(SuspicionChange::Disproved)),
        (Err(CheckFailure::Soft), None),
    ] {
        let request = fixture.next_check();
        let changed = fixture.finish_check(&request, fixture.now, result, 0);
        assert_eq!(changed, change.map(|change| (id("db"), change)), "{result:?}");
    }
}

#[test]
fn a_silent_node_still_has_to_respond_with_the_expected_text() {
    let expected = TcpCheck {
        expect: b"{node}".as_slice().into(),
        ..TcpCheck::default()
    };
    let mut fixture = Fixture::new(&catalog(
        Check::of(CheckKind::Tcp(expected.clone())),
        &[("a", "10.0.0.1:80")],
    ));
    fixture.check(Ok(Health::Up));
    fixture.suspect("a", SuspicionCause::Silent);
    // Another server may have its address by now, and would respond to any request.
    assert_eq!(fixture.next_check().check.kind, CheckKind::Tcp(expected));
}
