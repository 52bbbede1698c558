//! Tests how soon the monitor finds the primary of a database.

use evenkeel_core::model::{PostgresCheck, PostgresRole, ReplicationState};

use super::*;

const NODES: [(&str, &str); 2] = [("a", "10.0.0.1:5432"), ("b", "10.0.0.2:5432")];
const PRIMARY: Option<PostgresRole> = Some(PostgresRole::Primary);
const REPLICA: Option<PostgresRole> = Some(PostgresRole::Replica { lag_ms: Some(0) });

/// Creates a monitor in a cluster of three peers, with two database servers that are checked every five seconds.
fn fixture() -> Fixture {
    let check = Check::of(CheckKind::Postgres(PostgresCheck::default()));
    Fixture::with_peers(&catalog(check, &NODES), HashMap::new(), &["own", "b", "c"])
}

impl Fixture {
    /// Completes all checks until `until`. Each server reports its role and this timeline; a server without a role does
    /// not respond. Returns the times of the checks of each server.
    fn serve(&mut self, until: Instant, roles: [Option<PostgresRole>; 2], timeline: u32) -> [Vec<Instant>; 2] {
        let mut checked_at = [Vec::new(), Vec::new()];
        while self.monitor.next_due().is_some_and(|next| next <= until) {
            self.skip();
            while let Some(request) = self.monitor.take_due_check(self.now) {
                checked_at[request.index].push(self.now);
                let finding = match roles[request.index] {
                    Some(role) => {
                        let replication = Some(ReplicationState { role, timeline });
                        Finding {
                            connect: Some(MS),
                            replication,
                            ..Finding::new(Ok(Health::Up), String::new())
                        }
                    }
                    None => Finding::new(Err(CheckFailure::Soft), String::new()),
                };
                let responding = finding.result.is_ok().then_some(0);
                self.monitor.on_check_result(
                    request.index,
                    CheckResult {
                        began: self.now,
                        finding,
                        responding,
                    },
                    self.now,
                );
            }
            self.hint_count += self.monitor.take_due_hints(self.now).len();
        }
        self.now = until;
        checked_at
    }
}

#[test]
fn only_changed_roles_are_hinted() {
    let mut fixture = fixture();
    let end = fixture.now + Duration::from_secs(30);
    fixture.serve(end, [PRIMARY, REPLICA], 1);
    assert_eq!(fixture.hint_count, 0);
    fixture.serve(end + Duration::from_secs(10), [PRIMARY, PRIMARY], 2);
    assert_eq!(
        fixture.hint_count, 4,
        "two peers get a hint about each server: one was promoted, and the other has a new timeline"
    );
}

#[test]
fn replicas_are_checked_often_only_while_the_primary_fails() {
    let mut fixture = fixture();
    let fails = fixture.now + Duration::from_secs(30);
    fixture.serve(fails, [PRIMARY, REPLICA], 1);
    let ends = fails + Duration::from_secs(20);
    let [first, of_replica] = fixture.serve(ends, [None, REPLICA], 1);
    let since = of_replica.iter().filter(|at| **at >= first[0]).count();
    assert!(since >= 50, "{since} checks");
    fixture.serve(ends + Duration::from_secs(1), [PRIMARY, REPLICA], 1);
    let [_, of_replica] = fixture.serve(ends + Duration::from_secs(21), [PRIMARY, REPLICA], 1);
    assert!(of_replica.len() <= 6, "{} checks", of_replica.len());
}

#[test]
fn a_pool_without_a_primary_is_checked_often_and_less_after_a_minute() {
    let mut fixture = fixture();
    let lost = fixture.now + Duration::from_secs(30);
    fixture.serve(lost, [REPLICA, REPLICA], 1);
    fixture.monitor.expedite_database_checks(|_| Some(lost), lost);
    let [first, _] = fixture.serve(lost + Duration::from_secs(60), [REPLICA, REPLICA], 1);
    assert!(
        first[0] - lost <= PAUSE_MIN && first.len() >= 200,
        "{} checks",
        first.len()
    );
    let [first, _] = fixture.serve(lost + Duration::from_secs(120), [REPLICA, REPLICA], 1);
    assert!((100..=140).contains(&first.len()), "{} checks", first.len());
    fixture.monitor.expedite_database_checks(|_| None, fixture.now);
    let [first, _] = fixture.serve(lost + Duration::from_secs(180), [PRIMARY, REPLICA], 2);
    assert!(first.len() <= 14, "{} checks", first.len());
}
