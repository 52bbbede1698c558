//! Tests nodes with several checks.

use evenkeel_core::model::{Checks, PostgresCheck, PostgresRole, ReplicationState, ResourceUsage};

use super::*;

fn check(name: &str, port: u16, critical: bool) -> Check {
    let port = std::num::NonZeroU16::new(port);
    Check {
        name: name.parse().unwrap(),
        port,
        critical,
        fall: std::num::NonZeroU8::MIN,
        ..tcp()
    }
}

/// A catalog with node `a` at port 80 and these checks.
fn catalog_with_checks(checks: &[Check]) -> Catalog {
    let mut pool = catalog(tcp(), &[("a", "10.0.0.1:80")]).pools()[0].clone();
    pool.checks = Checks::new(checks.to_vec()).unwrap();
    Catalog::new(vec![pool]).unwrap()
}

impl Fixture {
    /// Completes checks until each of these ports was checked. Checks of other ports succeed.
    fn finish_checks(&mut self, answers: &[(u16, Result<Health, CheckFailure>)]) {
        let mut remaining = answers.to_vec();
        while !remaining.is_empty() {
            let request = self.next_check();
            let port = request.targets[0].address.port();
            let found = answers
                .iter()
                .find(|(checked_port, _)| *checked_port == port)
                .map_or(Ok(Health::Up), |(_, found)| *found);
            self.finish_check(&request, self.now, found, 0);
            remaining.retain(|(checked_port, _)| *checked_port != port);
        }
    }

    /// Completes the checks that are due, with success. Those of type `postgres` report this state.
    fn report_replication(&mut self, state: ReplicationState) {
        while let Some(request) = self.monitor.take_due_check(self.now) {
            let replication = matches!(request.check.kind, CheckKind::Postgres(_)).then_some(state);
            let finding = Finding {
                replication,
                ..Finding::new(Ok(Health::Up), String::new())
            };
            let check_result = CheckResult {
                began: self.now,
                finding,
                responding: Some(0),
            };
            self.monitor.on_check_result(request.index, check_result, self.now);
        }
        self.drain_outputs();
    }
}

#[test]
fn each_check_uses_its_port_and_the_worst_result_counts() {
    let checks = [
        check("web", 0, true),
        check("queue", 9_000, true),
        check("disk", 9_001, false),
    ];
    let mut fixture = Fixture::new(&catalog_with_checks(&checks));
    let (well, bad) = (Ok(Health::Up), Err(CheckFailure::Hard));
    let first = fixture.take_check();
    assert_eq!(first.targets[0].address, "10.0.0.1:80".parse().unwrap());
    assert_eq!(&*first.targets[0].authority, "10.0.0.1");
    fixture.finish_check(&first, fixture.now, well, 0);
    assert_eq!(fixture.vote("a"), None, "the queue was not checked yet");
    assert!(!fixture.monitor.is_first_round_done());
    let (queue, disk) = (fixture.take_check(), fixture.take_check());
    assert_eq!(&*queue.targets[0].authority, "10.0.0.1:9000");
    fixture.finish_check(&queue, fixture.now, well, 0);
    assert_eq!(
        fixture.vote("a"),
        Some(Health::Up),
        "a noncritical check does not delay the vote"
    );
    fixture.finish_check(&disk, fixture.now, bad, 0);
    assert_eq!(fixture.vote("a"), Some(Health::Degraded));
    assert!(fixture.last_result("a").starts_with("disk: ") && fixture.monitor.is_first_round_done());
    fixture.finish_checks(&[(80, well), (9_000, bad), (9_001, bad)]);
    assert_eq!(fixture.vote("a"), Some(Health::Down));
    assert!(fixture.last_result("a").starts_with("queue: "));
    for _ in 0..2 {
        fixture.finish_checks(&[(80, well), (9_000, well), (9_001, well)]);
    }
    assert_eq!(fixture.vote("a"), Some(Health::Up));
}

#[test]
fn a_suspicion_is_checked_at_the_port_of_the_node() {
    let mut fixture = Fixture::new(&catalog_with_checks(&[check("agent", 9_000, true)]));
    fixture.finish_checks(&[(9_000, Ok(Health::Up))]);
    assert_eq!(fixture.vote("a"), Some(Health::Up));
    fixture.suspect("a", SuspicionCause::Gone);
    let request = fixture.take_check();
    assert_eq!(request.targets[0].address, "10.0.0.1:80".parse().unwrap());
    fixture.finish_check(&request, fixture.now, Err(CheckFailure::Hard), 0);
    assert_eq!(
        fixture.vote("a"),
        Some(Health::Down),
        "the agent is healthy, but the node refuses connections"
    );
    assert!(fixture.last_result("a").starts_with("connection: "));
    fixture.finish_checks(&[(80, Ok(Health::Up))]);
    fixture.finish_checks(&[(80, Ok(Health::Up))]);
    assert_eq!(fixture.vote("a"), Some(Health::Up));
}

#[test]
fn added_checks_start_from_the_known_state_and_removed_ones_stop() {
    let mut fixture = Fixture::new(&catalog_with_checks(&[check("web", 0, true)]));
    fixture.check(Ok(Health::Up));
    let both = catalog_with_checks(&[
        check("web", 0, true),
        Check {
            fall: 2.try_into().unwrap(),
            ..check("queue", 9_000, true)
        },
    ]);
    fixture.monitor.apply_catalog(&both, |_| true, fixture.now);
    assert_eq!(
        fixture.vote("a"),
        Some(Health::Up),
        "a new check does not interrupt the node"
    );
    fixture.finish_checks(&[(9_000, Err(CheckFailure::Soft))]);
    assert_eq!(fixture.vote("a"), Some(Health::Up));
    fixture.finish_checks(&[(9_000, Err(CheckFailure::Soft))]);
    assert_eq!(fixture.vote("a"), Some(Health::Down));
    fixture
        .monitor
        .apply_catalog(&catalog_with_checks(&[check("web", 0, true)]), |_| true, fixture.now);
    for _ in 0..5 {
        fixture.finish_checks(&[(80, Ok(Health::Up))]);
    }
    assert_eq!(fixture.vote("a"), Some(Health::Up));
}

#[test]
fn an_added_check_does_not_hide_the_role_that_another_one_reports() {
    let postgres = Check::of(CheckKind::Postgres(PostgresCheck::default()));
    let mut fixture = Fixture::new(&catalog_with_checks(std::slice::from_ref(&postgres)));
    let primary = ReplicationState {
        role: PostgresRole::Primary,
        timeline: 1,
    };
    fixture.report_replication(primary);
    assert_eq!(fixture.observed[&id("a")].replication, Some(primary));
    let both = catalog_with_checks(&[check("port", 0, true), postgres]);
    fixture.monitor.apply_catalog(&both, |_| true, fixture.now);
    // Another server was promoted.
    let replica = ReplicationState {
        role: PostgresRole::Replica { lag_ms: Some(0) },
        timeline: 2,
    };
    fixture.report_replication(replica);
    assert_eq!(fixture.observed[&id("a")].replication, Some(replica));
    // Without a check that reads the role, the last one is outdated.
    fixture.monitor.apply_catalog(
        &catalog_with_checks(&[check("port", 0, true), check("other", 0, true)]),
        |_| true,
        fixture.now,
    );
    fixture.drain_outputs();
    assert_eq!(fixture.observed[&id("a")].replication, None);
}

#[test]
fn the_usage_at_the_time_of_a_failure_is_not_reported_later() {
    let mut fixture = Fixture::new(&catalog_with_checks(&[check("agent", 9_000, true)]));
    fixture.finish_checks(&[(9_000, Ok(Health::Up))]);
    fixture.suspect("a", SuspicionCause::Gone);
    let request = fixture.take_check();
    assert_eq!(request.targets[0].address.port(), 80);
    let usage = ResourceUsage {
        cpu_percent: Some(97.0),
        memory_mb: None,
    };
    let finding = Finding {
        usage,
        connect: Some(MS),
        ..Finding::new(Ok(Health::Up), String::new())
    };
    let check_result = CheckResult {
        began: fixture.now,
        finding,
        responding: Some(0),
    };
    fixture
        .monitor
        .on_check_result(request.index, check_result, fixture.now);
    fixture.drain_outputs();
    let observation = &fixture.observed[&id("a")];
    assert_eq!(
        (observation.vote, observation.usage),
        (Some(Health::Up), ResourceUsage::default())
    );
}
