use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::{
    Check, CheckKind, Health, Instance, Member, Members, NodeId, NodeKey, Observation, PostgresCheck, PostgresRole,
    ReplicationState, ResourceUsage, Scaling, SpeedTestSettings,
};
use evenkeel_core::sys;
use evenkeel_core::view::{Event, TrafficSums, ViewChanges, first_view};
use serde_json::json;

use super::*;
use crate::alert::traffic::{PeerStatusReport, PoolTraffic, TrafficWindow};

const S: Duration = Duration::from_secs(1);
/// 2026-11-21T16:00:00.250Z.
const NOW_MS: u64 = 1_795_276_800_250;

fn id(at: usize) -> NodeId {
    format!("db-{at}").parse().unwrap()
}

/// A view of a pool `db` with two PostgreSQL servers, and its catalog.
fn database(now: Instant) -> (View, Catalog) {
    let mut pool = Pool::new("db".parse().unwrap());
    pool.checks = Check::of(CheckKind::Postgres(PostgresCheck::default())).into();
    pool.nodes = (0..2)
        .map(|at| Node::new(id(at), "192.0.2.1:5432".parse().unwrap()))
        .collect();
    let catalog = Catalog::new(vec![pool]).unwrap();
    (first_view_of(&catalog, now), catalog)
}

/// Returns the view of a single peer before its first health checks.
pub(in crate::alert) fn first_view_of(catalog: &Catalog, now: Instant) -> View {
    let own = Member {
        id: "own".parse().unwrap(),
        region: RegionName::default(),
    };
    first_view(catalog, Arc::new(Members::alone(own)), now)
}

/// Returns the view of a single peer in which all nodes are down.
pub(in crate::alert) fn view_of_outage(catalog: &Catalog, now: Instant) -> View {
    let (view, mut changes) = (first_view_of(catalog, now), ViewChanges::default());
    for node in view.pools().flat_map(|pool| &pool.nodes) {
        let last_result = "a text of the node, which no alert may have".to_owned();
        let observation = Observation {
            vote: Some(Health::Down),
            reached_before: true,
            last_result,
            ..Observation::default()
        };
        changes.add(
            &view,
            Event::Observed {
                node: node.key,
                observation,
            },
        );
    }
    view.with_changes(changes, now)
}

/// Returns the view after checks of both servers with these results: `P1` is a primary of timeline 1, `R1` a replica,
/// and `!` means that the server is down.
fn after_checks(view: &View, found: [&str; 2], now: Instant) -> View {
    let mut changes = ViewChanges::default();
    for (at, found) in found.iter().enumerate() {
        let vote = if found.ends_with('!') { Health::Down } else { Health::Up };
        let role = if found.starts_with('P') {
            PostgresRole::Primary
        } else {
            PostgresRole::Replica { lag_ms: Some(0) }
        };
        let replication = Some(ReplicationState {
            role,
            timeline: found[1..2].parse().unwrap(),
        });
        let observation = Observation {
            vote: Some(vote),
            reached_before: true,
            replication,
            ..Observation::default()
        };
        let node = NodeKey::of(&id(at), &"192.0.2.1:5432".parse().unwrap());
        changes.add(view, Event::Observed { node, observation });
    }
    view.with_changes(changes, now)
}

/// Calls `evaluate` with the inputs that the leader has.
pub(in crate::alert) fn with_inputs<T>(
    view: &View,
    catalog: &Catalog,
    report: &ClusterReport,
    now: Instant,
    evaluate: impl FnOnce(&AlertInputs<'_>) -> T,
) -> T {
    evaluate(&AlertInputs {
        view,
        catalog,
        managed: &ManagedState::default(),
        cluster_report: Some(report),
        speed_of: &|_| None,
        problems: &ClusterProblems::default(),
        lost: &BTreeSet::new(),
        now: Now { at: now, ms: NOW_MS },
    })
}

/// Returns whether the condition `no_primary` holds (`None`: there is a primary), and the text of its alert.
fn no_primary(view: &View, catalog: &Catalog, receives_writes: bool, now: Instant) -> (Option<bool>, String) {
    let writer_pools = receives_writes.then(|| "db".parse().unwrap()).into_iter().collect();
    let report = ClusterReport {
        writer_pools,
        ..ClusterReport::default()
    };
    let subject = AlertSubject {
        condition: AlertCondition::NoPrimary,
        pool: Some("db".parse().unwrap()),
        region: None,
    };
    with_inputs(view, catalog, &report, now, |inputs| {
        let found = evaluate_conditions(inputs)
            .into_iter()
            .find(|observed| observed.subject == subject);
        let text = build_alert(&subject, vec![(String::new(), None)], inputs).summary;
        (found.map(|observed| observed.is_over), text)
    })
}

#[test]
fn a_lost_primary_is_an_alert_until_there_is_a_new_one() {
    let now = sys::now();
    let (view, catalog) = database(now);
    let alert_state = |view: &View| no_primary(view, &catalog, false, now + 60 * S).0;
    let with_primary = after_checks(&view, ["P1", "R1"], now);
    assert_eq!(alert_state(&with_primary), None);

    let lost = after_checks(&with_primary, ["P1!", "R1"], now + 10 * S);
    let (is_over, text) = no_primary(&lost, &catalog, false, now + 60 * S);
    assert_eq!(is_over, Some(true));
    assert_eq!(
        text,
        "Pool db has no primary since 2026-11-21T15:59:10Z, so new write connections wait or fail. \
         Promote a replica, or start or undrain the last primary."
    );

    // Other alerts report these cases; an active `no_primary` alert stays active.
    assert_eq!(
        alert_state(&after_checks(&lost, ["P1!", "R1!"], now + 20 * S)),
        Some(false),
        "all nodes are down"
    );
    assert_eq!(
        alert_state(&after_checks(&lost, ["P1", "P1"], now + 20 * S)),
        Some(false),
        "both accept writes"
    );
    assert_eq!(alert_state(&after_checks(&lost, ["P1!", "P2"], now + 20 * S)), None);
}

#[test]
fn a_pool_without_any_primary_is_an_alert_only_if_it_receives_writes() {
    let now = sys::now();
    let (view, catalog) = database(now);
    let replicas = after_checks(&view, ["R1", "R1"], now);
    assert_eq!(
        no_primary(&replicas, &catalog, false, now).0,
        Some(false),
        "the pool may consist of replicas on purpose"
    );
    let (is_over, text) = no_primary(&replicas, &catalog, true, now);
    assert_eq!(is_over, Some(true));
    assert!(text.starts_with("Pool db has no primary, so"), "{text}");
}

#[test]
fn an_address_that_is_down_is_named_unless_the_whole_node_is_down() {
    let now = sys::now();
    let node = Node::new("web".parse().unwrap(), "web.internal:80".parse().unwrap());
    let mut pool = Pool::new("web".parse().unwrap());
    (pool.checks, pool.nodes) = (Check::default().into(), vec![node.clone()]);
    let catalog = Catalog::new(vec![pool]).unwrap();
    let machine = |last: u8| Instance {
        addresses: vec![SocketAddr::from(([10, 0, 0, last], 80))],
        rank: None,
    };
    let instances = [1, 2, 3].map(machine);
    let after = |view: &View, events: Vec<Event>| {
        let mut changes = ViewChanges::default();
        events.into_iter().for_each(|event| changes.add(view, event));
        view.with_changes(changes, now)
    };
    let resolved = Event::Instances {
        node: NodeKey::of(&node.id, &node.address),
        instances: instances.to_vec(),
    };
    let view = after(&first_view_of(&catalog, now), vec![resolved]);
    let alert_with = |down: &[usize]| {
        let votes = instances.iter().enumerate().map(|(at, instance)| {
            let vote = Some(if down.contains(&at) { Health::Down } else { Health::Up });
            let observation = Observation {
                vote,
                reached_before: true,
                ..Observation::default()
            };
            Event::Observed {
                node: instance.key(&node.id, &node.address),
                observation,
            }
        });
        with_inputs(
            &after(&view, votes.collect()),
            &catalog,
            &ClusterReport::default(),
            now,
            |inputs| {
                let subject = AlertSubject {
                    condition: AlertCondition::NodeDown,
                    pool: Some("web".parse().unwrap()),
                    region: None,
                };
                let observed = evaluate_conditions(inputs)
                    .into_iter()
                    .filter(|observed| observed.subject == subject);
                let alert = build_alert(
                    &subject,
                    observed.map(|over| (over.affected, over.value)).collect(),
                    inputs,
                );
                (alert.of, alert.summary)
            },
        )
    };
    let advice = "To see why, run `evenkeel check-node web`.";
    assert!(alert_with(&[]).0.is_empty());
    let (of, summary) = alert_with(&[2]);
    assert_eq!(of, ["web at 10.0.0.3:80"]);
    assert_eq!(
        summary,
        format!("1 of 3 addresses of host names in pool web is down: web at 10.0.0.3:80. {advice}")
    );
    let (of, summary) = alert_with(&[0, 2]);
    assert_eq!(of.len(), 2);
    assert!(
        summary.ends_with(&format!("are down: web at 10.0.0.1:80, web at 10.0.0.3:80. {advice}")),
        "{summary}"
    );
    let (of, summary) = alert_with(&[0, 1, 2]);
    assert_eq!(of, ["web"]);
    assert_eq!(summary, format!("1 of 1 node of pool web is down: web. {advice}"));
}

#[test]
fn certificates_that_expire_soon_raise_an_alert_with_their_end() {
    let now = sys::now();
    let (view, catalog) = database(now);
    let certificates = [("cluster certificate".to_owned(), NOW_MS - 250 + 86_400_000)].into();
    let expiring_certificates = [("ams-1".parse().unwrap(), certificates)].into();
    let report = ClusterReport {
        expiring_certificates,
        ..ClusterReport::default()
    };
    let summaries = with_inputs(&view, &catalog, &report, now, |inputs| {
        let observed = evaluate_conditions(inputs).into_iter();
        let expiring = observed.filter(|of| of.subject.condition == AlertCondition::CertificateExpiring);
        expiring
            .map(|over| build_alert(&over.subject, vec![(over.affected, over.value)], inputs).summary)
            .collect::<Vec<_>>()
    });
    assert_eq!(
        summaries,
        [
            "Certificates have expired or expire soon: peer ams-1 (cluster certificate, 2026-11-22T16:00:00Z). Replace \
             their files, or import new ones. No restart is needed."
        ]
    );
}

#[test]
fn errors_of_earlier_requests_are_at_most_100_percent() {
    let now = sys::now();
    let (view, catalog) = database(now);
    let regions = [(RegionName::default(), Traffic { tries: 2, errors: 10 })].into();
    let pools = [(
        "db".parse().unwrap(),
        PoolTraffic {
            regions,
            ..PoolTraffic::default()
        },
    )]
    .into();
    let observed = with_inputs(
        &view,
        &catalog,
        &ClusterReport {
            pools,
            ..ClusterReport::default()
        },
        now,
        |inputs| {
            evaluate_conditions(inputs)
                .into_iter()
                .find(|observed| observed.subject.condition == AlertCondition::Errors)
        },
    );
    assert_eq!(observed.map(|observed| observed.value), Some(Some(100.0)));
}

#[test]
fn slow_responses_raise_an_alert_only_if_there_are_enough() {
    let now = sys::now();
    let mut times = vec![0; evenkeel_core::balance::response_times::BOUNDS_MS.len()];
    *times.last_mut().unwrap() = 5;
    let traffic = PoolTraffic {
        times,
        ..PoolTraffic::default()
    };
    let report = ClusterReport {
        pools: [("db".parse().unwrap(), traffic)].into(),
        ..ClusterReport::default()
    };
    for (responses_min, is_raised) in [(5, true), (6, false)] {
        let mut policy = AlertPolicy::default();
        policy.limits.responses_min = responses_min;
        let pool = Pool {
            alerts: Some(policy.into()),
            ..Pool::new("db".parse().unwrap())
        };
        let catalog = Catalog::new(vec![pool]).unwrap();
        let observed = with_inputs(
            &first_view_of(&catalog, now),
            &catalog,
            &report,
            now,
            evaluate_conditions,
        );
        assert_eq!(
            observed
                .iter()
                .any(|of| of.subject.condition == AlertCondition::ResponseTime),
            is_raised
        );
    }
}

/// Peers report the traffic of nodes without a region in the region of the first living peer: `eu`, and later `us`.
#[test]
fn an_alert_about_errors_of_nodes_without_a_region_has_no_region() {
    let now = sys::now();
    let alerts = |region_of_first_node: Option<&str>, errors: &[(&str, u64)], turned_away: u64| {
        let mut pool = Pool::new("db".parse().unwrap());
        pool.nodes = (0..2)
            .map(|at| Node::new(id(at), "192.0.2.1:5432".parse().unwrap()))
            .collect();
        pool.nodes[0].region = region_of_first_node.map(|region| region.parse().unwrap());
        let catalog = Catalog::new(vec![pool]).unwrap();
        let regions = errors.iter().map(|(region, errors)| {
            let traffic = Traffic {
                tries: 100,
                errors: *errors,
            };
            (region.parse::<RegionName>().unwrap(), traffic)
        });
        let traffic = PoolTraffic {
            regions: regions.collect(),
            turned_away,
            ..PoolTraffic::default()
        };
        let report = ClusterReport {
            pools: [("db".parse().unwrap(), traffic)].into(),
            ..ClusterReport::default()
        };
        with_inputs(&first_view_of(&catalog, now), &catalog, &report, now, |inputs| {
            let observed = evaluate_conditions(inputs).into_iter();
            let errors = observed.filter(|over| over.is_over && over.subject.condition == AlertCondition::Errors);
            let summaries =
                errors.map(|over| build_alert(&over.subject, vec![(over.affected, over.value)], inputs).summary);
            summaries
                .map(|text| text.split(" are ").next().unwrap().to_owned())
                .collect::<Vec<_>>()
        })
    };
    assert_eq!(alerts(None, &[("eu", 50)], 0), ["50 % of the responses of pool db"]);
    assert_eq!(
        alerts(None, &[("eu", 50), ("us", 30)], 0),
        ["40 % of the responses of pool db"]
    );
    assert_eq!(
        alerts(Some("eu"), &[("eu", 50), ("us", 30)], 0),
        [
            "30 % of the responses of pool db",
            "50 % of the responses of pool db in eu"
        ]
    );
    // The same alert reports rejected clients, if there are more of them.
    assert_eq!(alerts(None, &[("eu", 50)], 25), ["50 % of the responses of pool db"]);
    assert_eq!(
        alerts(None, &[("eu", 50)], 900),
        ["90 % of the requests and connections to pool db"]
    );
}

/// A new leader knows only the traffic since its election.
#[test]
fn a_new_leader_does_not_end_an_alert_about_errors_within_its_first_minute() {
    let begin = sys::now();
    let (view, catalog) = database(begin);
    let alert = json!({ "condition": "errors", "pool": "db", "region": "eu", "level": "warning", "summary": "errors" });
    let alert = json!({ "errors:db:eu": { "alert": alert, "begun": 1, "at_ms": 1 } });
    let managed = ManagedState {
        alerts: serde_json::from_value(alert).unwrap(),
        ..ManagedState::default()
    };
    let mut window = TrafficWindow::default();
    let mut continues_at = |second: u32| {
        let now = begin + second * S;
        window.add_report(&"own".parse().unwrap(), PeerStatusReport::default(), now);
        with_inputs(&view, &catalog, &window.cluster_report(now), now, |inputs| {
            let observed = evaluate_conditions(&AlertInputs {
                managed: &managed,
                ..*inputs
            });
            observed
                .iter()
                .any(|observed| observed.subject.condition == AlertCondition::Errors)
        })
    };
    assert_eq!([0, 30, 60, 61].map(&mut continues_at), [true, true, true, false]);
}

/// 1,940 of 2,000 requests within a minute find the only node full. The peer rejects them itself, so no response of a
/// node is an error.
#[test]
fn clients_that_a_full_node_rejects_raise_an_alert() {
    let now = sys::now();
    let (_, catalog) = database(now);
    let report = |view: &View, tries: u64| {
        let sums: TrafficSums = [(
            ("db".parse().unwrap(), "eu".parse().unwrap()),
            Traffic { tries, errors: 0 },
        )]
        .into();
        PeerStatusReport::new(view, sums, false, BTreeSet::new())
    };
    let observe = |rejected: u64, accepted: u64| {
        let (view, mut window, peer) = (
            first_view_of(&catalog, now),
            TrafficWindow::default(),
            "own".parse().unwrap(),
        );
        window.add_report(&peer, report(&view, 0), now);
        let live = &view.pools().next().unwrap().live;
        for counter in [&live.turned_away, &live.turned_away_queue_full] {
            counter.store(rejected, std::sync::atomic::Ordering::Relaxed);
        }
        window.add_report(&peer, report(&view, accepted), now + 30 * S);
        with_inputs(&view, &catalog, &window.cluster_report(now + 30 * S), now, |inputs| {
            let observed = evaluate_conditions(inputs)
                .into_iter()
                .filter(|observed| observed.is_over);
            let alerts = observed.map(|over| build_alert(&over.subject, vec![(over.affected, over.value)], inputs));
            alerts
                .map(|alert| (alert.subject.to_string(), alert.value, alert.summary))
                .collect::<Vec<_>>()
        })
    };
    let alerts = observe(1_940, 60);
    assert_eq!(alerts.len(), 1, "{alerts:?}");
    let (name, value, text) = &alerts[0];
    assert_eq!((name.as_str(), *value), ("errors:db", Some(97.0)));
    assert!(
        text.starts_with("97 % of the requests and connections to pool db are rejected"),
        "{text}"
    );
    assert!(text.contains("have reached `max_connections`"), "{text}");
    assert_eq!(observe(4, 60), [], "fewer than five rejections are no alert");
    assert_eq!(observe(19, 1_981), [], "less than 1 % is no alert");
}

/// The limit is 500 MB. The alert is about `db-0`, and `db-1` always uses 490 MB.
#[test]
fn a_node_close_to_its_limit_continues_only_alerts_about_itself() {
    let now = sys::now();
    let (view, catalog) = database(now);
    let alert = json!({
        "condition": "memory", "pool": "db", "level": "warning", "of": ["db-0"], "count": 1, "summary": "much memory",
    });
    let alert = json!({ "memory:db": { "alert": alert, "begun": 1, "at_ms": 1 } });
    let managed = ManagedState {
        alerts: serde_json::from_value(alert).unwrap(),
        ..ManagedState::default()
    };
    let observed_with = |memory_mb: [f64; 2]| {
        let mut changes = ViewChanges::default();
        for (at, memory_mb) in memory_mb.into_iter().enumerate() {
            let usage = ResourceUsage {
                memory_mb: Some(memory_mb),
                ..ResourceUsage::default()
            };
            let observation = Observation {
                vote: Some(Health::Up),
                reached_before: true,
                usage,
                ..Observation::default()
            };
            let node = NodeKey::of(&id(at), &"192.0.2.1:5432".parse().unwrap());
            changes.add(&view, Event::Observed { node, observation });
        }
        with_inputs(
            &view.with_changes(changes, now),
            &catalog,
            &ClusterReport::default(),
            now,
            |inputs| {
                let observed = evaluate_conditions(&AlertInputs {
                    managed: &managed,
                    ..*inputs
                })
                .into_iter();
                let of_memory = observed.filter(|observed| observed.subject.condition == AlertCondition::Memory);
                of_memory
                    .map(|observed| (observed.affected, observed.is_over))
                    .collect::<Vec<_>>()
            },
        )
    };
    assert_eq!(observed_with([700.0, 490.0]), [("db-0".to_owned(), true)]);
    assert_eq!(observed_with([460.0, 490.0]), [("db-0".to_owned(), false)]);
    assert_eq!(observed_with([90.0, 490.0]), []);
    assert_eq!(observed_with([90.0, 501.0]), [("db-1".to_owned(), true)]);
}

/// The image of the nodes may be missing, for example.
#[test]
fn a_scaled_pool_whose_first_node_does_not_start_is_down() {
    let now = sys::now();
    let observed_with = |change: fn(&mut Scaling)| {
        let regions = Some(vec!["cl".parse().unwrap()]);
        let mut scaling = Scaling {
            regions,
            verify_timeout: 40 * S,
            ..Scaling::new("vpn".parse().unwrap())
        };
        change(&mut scaling);
        let pool = Pool {
            scaling: Some(scaling),
            ..Pool::new("exits".parse().unwrap())
        };
        let catalog = Catalog::new(vec![pool]).unwrap();
        with_inputs(
            &first_view_of(&catalog, now),
            &catalog,
            &ClusterReport::default(),
            now,
            |inputs| {
                let observed = evaluate_conditions(inputs).into_iter();
                let alerts = observed.map(|over| {
                    (
                        over.lasts,
                        build_alert(&over.subject, vec![(over.affected, None)], inputs),
                    )
                });
                alerts
                    .map(|(lasts, alert)| (lasts, alert.subject.to_string(), alert.summary))
                    .collect::<Vec<_>>()
            },
        )
    };
    let text = "Pool exits has no usable node. New requests are rejected. Scaling has not started one. To see why, \
                run `evenkeel events`.";
    assert_eq!(
        observed_with(|_| {}),
        [(40 * S, "pool_down:exits".to_owned(), text.to_owned())]
    );
    assert_eq!(observed_with(|scaling| scaling.min_nodes = 0), []);
    assert_eq!(observed_with(|scaling| scaling.enabled = false), []);
}

/// A full disk may have stopped the peer.
#[test]
fn an_alert_about_the_disk_of_a_peer_stays_active_while_the_peer_is_lost() {
    let now = sys::now();
    let (view, catalog) = database(now);
    let alert = json!({ "condition": "history_failing", "level": "warning", "of": ["ams-1"], "summary": "full" });
    let alert = json!({ "history_failing": { "alert": alert, "begun": 1, "at_ms": 1 } });
    let managed = ManagedState {
        alerts: serde_json::from_value(alert).unwrap(),
        ..ManagedState::default()
    };
    let stays_active = |lost: &str| {
        let lost: BTreeSet<PeerId> = [lost.parse().unwrap()].into();
        with_inputs(&view, &catalog, &ClusterReport::default(), now, |inputs| {
            let observed = evaluate_conditions(&AlertInputs {
                managed: &managed,
                lost: &lost,
                ..*inputs
            });
            observed
                .iter()
                .any(|observed| observed.subject.condition == AlertCondition::HistoryFailing)
        })
    };
    assert!(stays_active("ams-1"));
    assert!(
        !stays_active("waw-1"),
        "the peer of the alert responds, and its disk works"
    );
}

/// A node with a few requests never has the score 100.
#[test]
fn an_alert_about_a_high_minimum_score_can_end() {
    let position =
        |score: f64, minimum: f64| under_or_near_minimum(score, Some(minimum), SCORE_MAX).map(|(_, position)| position);
    let (over, near) = (Some(LimitPosition::Over), Some(LimitPosition::Near));
    assert_eq!(
        [69.9, 77.0, 78.0].map(|score| position(score, 70.0)),
        [over, near, None]
    );
    assert_eq!(
        [89.9, 94.9, 95.0].map(|score| position(score, 90.0)),
        [over, near, None]
    );
    assert_eq!([99.9, 100.0].map(|score| position(score, 100.0)), [over, None]);
}

/// Another peer has measured the second node, and has restarted since.
#[test]
fn an_alert_about_speed_counts_a_node_whose_speed_is_unknown_now() {
    let now = sys::now();
    let mut pool = Pool::new("db".parse().unwrap());
    pool.speed_test = Some(SpeedTestSettings::default());
    pool.nodes = (0..2)
        .map(|at| Node::new(id(at), "192.0.2.1:5432".parse().unwrap()))
        .collect();
    let catalog = Catalog::new(vec![pool]).unwrap();
    let alert =
        json!({ "condition": "speed", "pool": "db", "level": "warning", "of": ["db-0", "db-1"], "summary": "slow" });
    let alert = json!({ "speed:db": { "alert": alert, "begun": 1, "at_ms": 1 } });
    let managed = ManagedState {
        alerts: serde_json::from_value(alert).unwrap(),
        ..ManagedState::default()
    };
    let subject = AlertSubject {
        condition: AlertCondition::Speed,
        pool: Some("db".parse().unwrap()),
        region: None,
    };
    let alert_with = |download_mbps: f64| {
        let speed = NodeSpeed {
            at_s: 1,
            latency_ms: None,
            download_mbps: Some(download_mbps),
            upload_mbps: None,
            reaches_endpoints: None,
        };
        let speed_of = |node: &Node| (node.id == id(0)).then_some(speed);
        with_inputs(
            &first_view_of(&catalog, now),
            &catalog,
            &ClusterReport::default(),
            now,
            |inputs| {
                let inputs = AlertInputs {
                    managed: &managed,
                    speed_of: &speed_of,
                    ..*inputs
                };
                let observed = evaluate_conditions(&inputs)
                    .into_iter()
                    .filter(|of| of.is_over && of.subject == subject);
                build_alert(
                    &subject,
                    observed.map(|over| (over.affected, over.value)).collect(),
                    &inputs,
                )
            },
        )
    };
    let slow = alert_with(5.0);
    assert_eq!((slow.count, slow.value), (2, Some(5.0)));
    let expected = "2 nodes of pool db: measured speed is 5 Mbit/s (db-0), unknown (db-1); the minimum is 10 Mbit/s.";
    assert!(slow.summary.starts_with(expected), "{}", slow.summary);
    assert_eq!(alert_with(50.0).count, 0, "no node is known to be slow");
}
