//! Changes the catalog of a running health monitor.

use evenkeel_core::model::HttpCheck;

use super::*;

fn http() -> Check {
    Check::of(CheckKind::Http(HttpCheck::of("/")))
}

impl Fixture {
    fn change(&mut self, catalog: &Catalog) {
        self.monitor.apply_catalog(catalog, |_| false, self.now);
    }

    /// Completes all checks that are due now, with success. Returns their addresses, sorted.
    fn finish_all_checks(&mut self) -> Vec<String> {
        let requests: Vec<CheckRequest> = std::iter::from_fn(|| self.monitor.take_due_check(self.now)).collect();
        requests
            .iter()
            .for_each(|request| drop(self.finish_check(request, self.now, Ok(Health::Up), 0)));
        let mut addresses: Vec<String> = requests
            .iter()
            .map(|request| request.targets[0].address.to_string())
            .collect();
        addresses.sort_unstable();
        addresses
    }
}

#[test]
fn unchanged_nodes_keep_their_state_and_new_ones_are_checked_at_once() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80"), ("b", "10.0.0.2:80")]));
    assert_eq!(fixture.finish_all_checks(), ["10.0.0.1:80", "10.0.0.2:80"]);
    fixture.drain_outputs();
    assert!(fixture.monitor.is_first_round_done());
    fixture.now += 100 * MS;
    fixture.observed.clear();
    fixture.change(&catalog(tcp(), &[("c", "10.0.0.3:80"), ("b", "10.0.0.2:80")]));
    assert_eq!(fixture.vote("c"), None);
    assert!(
        !fixture.observed.contains_key(&id("b")),
        "the observation of an unchanged node is not sent again"
    );
    assert_eq!(fixture.finish_all_checks(), ["10.0.0.3:80"]);
    assert_eq!(fixture.vote("c"), Some(Health::Up));
    // A removed node is never checked again, even after a suspicion or a hint.
    fixture.suspect("a", SuspicionCause::Gone);
    fixture.monitor.on_hint(&id("a"), fixture.now);
    for _ in 0..20 {
        let request = fixture.next_check();
        assert_ne!(request.targets[0].address, "10.0.0.1:80".parse().unwrap());
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
    }
    assert!(!fixture.observed.contains_key(&id("a")));
}

#[test]
fn a_late_result_of_a_removed_node_is_ignored() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "10.0.0.1:80")]));
    let late = fixture.take_check();
    // During the check, the address of the node changes twice and other nodes are added.
    fixture.change(&catalog(tcp(), &[("a", "10.0.0.9:80"), ("b", "10.0.0.2:80")]));
    fixture.change(&catalog(
        tcp(),
        &[("a", "10.0.0.8:80"), ("b", "10.0.0.2:80"), ("c", "10.0.0.3:80")],
    ));
    assert_eq!(fixture.finish_check(&late, fixture.now, Ok(Health::Up), 0), None);
    assert_eq!(
        (fixture.vote("a"), fixture.vote("b"), fixture.vote("c")),
        (None, None, None)
    );
    assert!(!fixture.monitor.is_first_round_done());
    assert_eq!(
        fixture.finish_all_checks(),
        ["10.0.0.2:80", "10.0.0.3:80", "10.0.0.8:80"]
    );
    assert_eq!(
        (fixture.vote("a"), fixture.vote("b"), fixture.vote("c")),
        (Some(Health::Up), Some(Health::Up), Some(Health::Up))
    );
    assert!(fixture.monitor.is_first_round_done());
    // Slots of removed nodes are reused, so changes do not grow the monitor.
    for number in 0..100 {
        let address = format!("10.0.1.{number}:80");
        fixture.change(&catalog(tcp(), &[("a", &address)]));
        assert_eq!(fixture.finish_all_checks(), [address]);
    }
    let lengths = (fixture.monitor.nodes.len(), fixture.monitor.checks.len());
    assert!(lengths.0 <= 5 && lengths.1 <= 5, "{lengths:?}");
}

#[test]
fn changed_check_settings_apply_to_existing_nodes() {
    let nodes = [("a", "10.0.0.1:80")];
    let rare = Check {
        interval: Duration::from_secs(600),
        ..tcp()
    };
    let mut fixture = Fixture::new(&catalog(rare, &nodes));
    fixture.finish_all_checks();
    // A shorter interval.
    fixture.change(&catalog(
        Check {
            interval: Duration::from_secs(2),
            ..tcp()
        },
        &nodes,
    ));
    assert!(fixture.skip() <= Duration::from_secs(2));
    let late = fixture.take_check();
    // Another kind of check: the result of the old one does not count.
    fixture.change(&catalog(
        Check {
            interval: Duration::from_secs(2),
            ..http()
        },
        &nodes,
    ));
    assert_eq!(
        fixture.finish_check(&late, fixture.now, Err(CheckFailure::Hard), 0),
        None
    );
    assert_eq!(fixture.vote("a"), Some(Health::Up));
    let request = fixture.take_check();
    assert!(matches!(request.check.kind, CheckKind::Http(_)));
    fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
    // Another `fall`.
    fixture.change(&catalog(
        Check {
            fall: std::num::NonZeroU8::MIN,
            ..http()
        },
        &nodes,
    ));
    fixture.check(Err(CheckFailure::Soft));
    assert_eq!(fixture.vote("a"), Some(Health::Down));
    // No checks, and then a check again.
    fixture.change(&catalog(Check::of(CheckKind::None), &nodes));
    assert_eq!(
        (fixture.vote("a"), fixture.monitor.next_due()),
        (Some(Health::Up), None)
    );
    fixture.change(&catalog(tcp(), &nodes));
    assert_eq!(fixture.vote("a"), None);
    assert_eq!(fixture.finish_all_checks(), ["10.0.0.1:80"]);
    assert_eq!(fixture.vote("a"), Some(Health::Up));
    assert!(fixture.monitor.is_first_round_done());
}

#[test]
fn a_disabled_node_is_not_checked_until_it_is_enabled() {
    let catalog_with = |admin: AdminState| {
        let mut pool = catalog(tcp(), &[("a", "10.0.0.1:80"), ("b", "10.0.0.2:80")]).pools()[0].clone();
        pool.nodes[0].admin = admin;
        Catalog::new(vec![pool]).unwrap()
    };
    let mut fixture = Fixture::new(&catalog_with(AdminState::Enabled));
    fixture.finish_all_checks();
    fixture.change(&catalog_with(AdminState::Disabled));
    assert!(fixture.last_result("a").contains("disabled"));
    assert_eq!(fixture.vote("a"), None);
    fixture.observed.clear();
    fixture.change(&catalog_with(AdminState::Disabled));
    fixture.drain_outputs();
    assert!(
        fixture.observed.is_empty(),
        "the observation of a disabled node is sent once"
    );
    for _ in 0..5 {
        let request = fixture.next_check();
        assert_eq!(request.targets[0].address, "10.0.0.2:80".parse().unwrap());
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
    }
    fixture.change(&catalog_with(AdminState::Enabled));
    assert_eq!(fixture.finish_all_checks(), ["10.0.0.1:80"]);
    assert_eq!(fixture.vote("a"), Some(Health::Up));
}

#[test]
fn names_are_added_and_removed_with_their_nodes() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("a", "web.test:80")]));
    fixture.name(&["10.0.0.1"]);
    assert_eq!(fixture.finish_all_checks(), ["10.0.0.1:80"]);
    // A second node with a known name is checked without another lookup.
    fixture.change(&catalog(
        tcp(),
        &[("a", "web.test:80"), ("b", "web.test:81"), ("c", "other.test:80")],
    ));
    fixture.drain_outputs();
    assert_eq!(fixture.resolved[&id("b")], sockets(&["10.0.0.1:81"]));
    assert_eq!(fixture.finish_all_checks(), ["10.0.0.1:81"]);
    let (late, name) = fixture.monitor.take_due_name(fixture.now).unwrap();
    assert_eq!(&*name.name, "other.test");
    fixture.change(&catalog(tcp(), &[("a", "web.test:80")]));
    let resolved = ResolvedName {
        addresses: vec!["10.0.0.7".parse().unwrap()],
        valid_for: Duration::from_secs(60),
        ..ResolvedName::default()
    };
    fixture.monitor.on_name_resolved(late, Ok(resolved), fixture.now);
    assert_eq!(fixture.finish_all_checks(), [""; 0]);
    fixture.change(&catalog(tcp(), &[("c", "10.0.0.3:80")]));
    assert_eq!(
        fixture.monitor.take_due_name(fixture.now + Duration::from_secs(3_600)),
        None,
        "no name remains"
    );
    assert_eq!(fixture.finish_all_checks(), ["10.0.0.3:80"]);
}

#[test]
fn outdated_state_in_the_view_is_sent_again() {
    let nodes = catalog(
        tcp(),
        &[("a", "10.0.0.1:80"), ("b", "10.0.0.2:80"), ("c", "web.test:80")],
    );
    let mut fixture = Fixture::new(&nodes);
    fixture.name(&["10.0.0.3"]);
    fixture.finish_all_checks();
    fixture.drain_outputs();
    let state_of = |fixture: &Fixture, name: &str| SavedNodeState {
        observation: fixture.observed[&id(name)].clone(),
        addresses: fixture.resolved.get(&id(name)).cloned().unwrap_or_default(),
        machines: Vec::new(),
    };
    let with_address = |state: SavedNodeState, address: &str| SavedNodeState {
        addresses: sockets(&[address]),
        ..state
    };
    let mut view_state = HashMap::from([
        (
            key("a", "10.0.0.1:80"),
            with_address(state_of(&fixture, "a"), "10.0.0.1:80"),
        ),
        (
            key("b", "10.0.0.2:80"),
            with_address(SavedNodeState::default(), "10.0.0.2:80"),
        ),
        (key("c", "web.test:80"), state_of(&fixture, "c")),
        (key("x", "10.0.0.9:80"), SavedNodeState::default()),
    ]);
    fixture.observed.clear();
    fixture.monitor.resend_outdated_states(&view_state);
    fixture.drain_outputs();
    assert_eq!(fixture.observed.keys().collect::<Vec<_>>(), [&id("b")]);
    view_state.get_mut(&key("c", "web.test:80")).unwrap().addresses.clear();
    fixture.resolved.clear();
    fixture.monitor.resend_outdated_states(&view_state);
    fixture.drain_outputs();
    assert_eq!(fixture.resolved[&id("c")], sockets(&["10.0.0.3:80"]));
}

#[test]
fn a_new_pool_does_not_get_the_log_positions_of_a_removed_one() {
    let web = catalog(tcp(), &[("a", "10.0.0.1:80")]);
    let mut fixture = Fixture::new(&web);
    fixture.monitor.written.entry("web".parse().unwrap()).or_default();
    fixture.change(&web);
    assert_eq!(fixture.monitor.written.len(), 1, "the pool stays");
    fixture.change(&Catalog::default());
    assert!(fixture.monitor.written.is_empty());
}

#[test]
fn reordering_the_catalog_changes_nothing() {
    let (first, second) = (("a", "10.0.0.1:80"), ("b", "10.0.0.2:80"));
    let mut fixture = Fixture::new(&catalog(tcp(), &[first, second]));
    fixture.finish_all_checks();
    let due = fixture.monitor.next_due();
    fixture.drain_outputs();
    fixture.observed.clear();
    fixture.change(&catalog(tcp(), &[second, first]));
    fixture.drain_outputs();
    assert_eq!((fixture.monitor.next_due(), fixture.observed.len()), (due, 0));
}
