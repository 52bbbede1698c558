use std::num::NonZeroU32;

use evenkeel_cluster::catalog::ManagedState;
use evenkeel_core::model::{AdminState, Capacity, Catalog, CatalogParts, Node, Region, Revision};
use evenkeel_core::sys;
use serde_json::json;

use super::*;
use crate::alert::conditions::tests::{first_view_of, view_of_outage, with_inputs};
use crate::alert::conditions::{build_alert, evaluate_conditions};
use crate::alert::traffic::{ClusterReport, PoolTraffic};

/// Returns a catalog with a pool `web` of nodes `web-0`, `web-1` and so on, in these regions.
fn catalog(regions: &[Option<&str>], queue: u32) -> Catalog {
    let node = |(at, region): (usize, &Option<&str>)| Node {
        region: region.map(|region| region.parse().unwrap()),
        ..Node::new(format!("web-{at}").parse().unwrap(), "192.0.2.1:80".parse().unwrap())
    };
    let pool = Pool {
        nodes: regions.iter().enumerate().map(node).collect(),
        queue,
        ..Pool::new("web".parse().unwrap())
    };
    let region = |(name, capacity): (&str, u32)| Region {
        capacity: NonZeroU32::new(capacity).map(Capacity),
        ..Region::new(name.parse().unwrap())
    };
    let regions = [("eu", 1_000), ("us", 1), ("jp", 0)].map(region).into();
    Catalog::of(CatalogParts {
        pools: vec![pool],
        regions,
        ..CatalogParts::default()
    })
    .unwrap()
}

fn subject(condition: AlertCondition, region: Option<&str>) -> AlertSubject {
    let is_of_pool = !matches!(
        condition,
        AlertCondition::PeerLost
            | AlertCondition::HistoryFailing
            | AlertCondition::CertificateExpiring
            | AlertCondition::CertificateLate
            | AlertCondition::DiscoveryFailing
            | AlertCondition::PlanAbandoned
            | AlertCondition::DuplicateNode
            | AlertCondition::NoLeader
    );
    let region = region.map(|region| region.parse().unwrap());
    AlertSubject {
        condition,
        pool: is_of_pool.then(|| "web".parse().unwrap()),
        region,
    }
}

#[test]
fn each_summary_says_what_happened_to_what_and_what_to_do() {
    let now = sys::now();
    let summary = |nodes: usize, condition, affected: &[(&str, f64)]| {
        let catalog = catalog(&vec![None; nodes], 9);
        let affected = affected
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Some(*value)))
            .collect();
        with_inputs(
            &view_of_outage(&catalog, now),
            &catalog,
            &ClusterReport::default(),
            now,
            |inputs| build_alert(&subject(condition, None), affected, inputs).summary,
        )
    };
    let two = [("web-0", 7.0), ("web-1", 9.04)];
    let four = [("web-0", 95.0), ("web-1", 81.0), ("web-2", 93.46), ("web-3", 82.0)];
    for (nodes, condition, affected, expected) in [
        (
            1,
            AlertCondition::NodeDown,
            &two[..1],
            "1 of 1 node of pool web is down: web-0. To see why, run `evenkeel check-node web-0`.",
        ),
        (
            2,
            AlertCondition::NodeDown,
            &two[..1],
            "1 of 2 nodes of pool web is down: web-0. To see why, run `evenkeel check-node web-0`.",
        ),
        (
            5,
            AlertCondition::NodeDown,
            &four,
            "4 of 5 nodes of pool web are down: web-0, web-1, web-2 and 1 more. To see why, run `evenkeel check-node \
                web-0`.",
        ),
        (
            2,
            AlertCondition::PoolDown,
            &[("", 0.0)],
            "Pool web has no usable node. Requests are still sent to its nodes, and fail if none of them responds. \
                Unavailable: web-0, web-1. To see why, run `evenkeel check-node web-0`.",
        ),
        (
            1,
            AlertCondition::Connections,
            &[("web-0", 1.0)],
            "Node web-0 of pool web: 1 connection from one peer; the limit is 100 from all peers together and 819 from \
                one peer (80 % of `max_connections`). Add nodes to share the load.",
        ),
        (
            2,
            AlertCondition::Connections,
            &[("web-0", 120.0), ("web-1", 101.0)],
            "2 nodes of pool web: 120 connections (web-0), 101 connections (web-1); the limit is 100 from all peers \
                together and 819 from one peer (80 % of `max_connections`). Add nodes to share the load.",
        ),
        (
            2,
            AlertCondition::Connections,
            &[("web-0", 3.0), ("web-1", 120.0)],
            "2 nodes of pool web: 120 connections (web-1), 3 connections from one peer (web-0); the limit is 100 from \
                all peers together and 819 from one peer (80 % of `max_connections`). Add nodes to share the load.",
        ),
        (
            1,
            AlertCondition::Cpu,
            &four[2..3],
            "Node web-2 of pool web: CPU usage is 93.5 %; the limit is 80 %. Check what uses the CPU, or add nodes.",
        ),
        (
            4,
            AlertCondition::Cpu,
            &four,
            "4 nodes of pool web: CPU usage is 95 % (web-0), 93.5 % (web-2), 82 % (web-3) and 1 more; the limit is \
                80 %. Check what uses the CPU, or add nodes.",
        ),
        (
            2,
            AlertCondition::Speed,
            &two,
            "2 nodes of pool web: measured speed is 7 Mbit/s (web-0), 9 Mbit/s (web-1); the minimum is 10 Mbit/s. \
                Check the network connection.",
        ),
        (
            0,
            AlertCondition::PeerLost,
            &[("waw-1", 0.0)],
            "Peer waw-1 has stopped or is unreachable. Check its machine and network, and start it again.",
        ),
        (
            0,
            AlertCondition::PeerLost,
            &[("ams-1", 0.0), ("waw-1", 0.0)],
            "2 peers have stopped or are unreachable: ams-1, waw-1. Check their machines and network, and start them \
                again.",
        ),
        (
            0,
            AlertCondition::HistoryFailing,
            &[("waw-1", 0.0)],
            "Peer waw-1 cannot write history to disk. Check the free space and permissions of its data folder.",
        ),
    ] {
        assert_eq!(summary(nodes, condition, affected), expected);
    }
}

#[test]
fn a_value_over_its_limit_is_never_shown_as_equal_to_it() {
    let (now, catalog) = (sys::now(), catalog(&[None], 9));
    let shown = |condition, value: f64| {
        let affected = vec![("web-0".to_owned(), Some(value))];
        with_inputs(
            &first_view_of(&catalog, now),
            &catalog,
            &ClusterReport::default(),
            now,
            |inputs| {
                let alert = build_alert(&subject(condition, Some("eu")), affected, inputs);
                (alert.value, alert.summary)
            },
        )
    };
    for (condition, measured, value, expected) in [
        // 104 errors in 10,000 responses.
        (
            AlertCondition::Errors,
            1.04,
            1.04,
            "1.04 % of the responses of pool web in eu are errors",
        ),
        (
            AlertCondition::Errors,
            1.14,
            1.1,
            "1.1 % of the responses of pool web in eu are errors",
        ),
        (
            AlertCondition::Cpu,
            80.04,
            80.04,
            "Node web-0 of pool web in eu: CPU usage is 80.04 %; the limit is 80 %.",
        ),
        (
            AlertCondition::HealthScore,
            69.996,
            69.996,
            "Node web-0 of pool web in eu: health score is 69.996; the",
        ),
    ] {
        let (shown_value, summary) = shown(condition, measured);
        assert_eq!(shown_value, Some(value));
        assert!(summary.starts_with(expected), "{summary}");
    }
}

#[test]
fn the_end_of_an_alert_is_never_described_as_an_active_problem() {
    let end = |condition, names: &[&str]| {
        let alert = Alert {
            subject: subject(condition, None),
            level: condition.level(),
            of: names.iter().map(|name| (*name).to_owned()).collect(),
            count: u32::try_from(names.len()).unwrap(),
            value: None,
            summary: "it burns".to_owned(),
        };
        summarize_end(&alert)
    };
    for (condition, names, expected) in [
        (
            AlertCondition::NodeDown,
            &["web-0"][..],
            "node web-0 of pool web is up again, or no longer in use",
        ),
        (
            AlertCondition::NodeDown,
            &["web-0", "web-1"],
            "nodes web-0, web-1 of pool web are up again, or no longer in use",
        ),
        // The node may also be down now.
        (
            AlertCondition::Memory,
            &["web-0"],
            "the memory usage of node web-0 of pool web is below the limit again, or no longer checked",
        ),
        (
            AlertCondition::PeerLost,
            &["p1"],
            "peer p1 is back, or was removed from the cluster",
        ),
        (
            AlertCondition::PeerLost,
            &["p1", "p2", "p3", "p4", "p5"],
            "peers p1, p2, p3 and 2 more are back, or were removed from the cluster",
        ),
    ] {
        assert_eq!(end(condition, names), expected);
    }
    for condition in AlertCondition::ALL {
        let text = end(condition, &["a", "b"]);
        let is_clear = ["again", "no longer", "ended", "are back"]
            .iter()
            .any(|words| text.contains(words));
        assert!(is_clear && !text.contains("it burns"), "{condition:?}: {text}");
    }
}

#[test]
fn the_alert_about_a_pool_without_working_nodes_names_a_drained_one() {
    let now = sys::now();
    let mut pool = Pool::new("web".parse().unwrap());
    pool.nodes = ["web-0", "web-1"]
        .map(|id| Node::new(id.parse().unwrap(), "192.0.2.1:80".parse().unwrap()))
        .into();
    pool.nodes[1].admin = AdminState::Draining {
        begun: Revision::ZERO,
        timeout: None,
    };
    let catalog = Catalog::new(vec![pool]).unwrap();
    let summary = |managed: &ManagedState| {
        with_inputs(
            &first_view_of(&catalog, now),
            &catalog,
            &ClusterReport::default(),
            now,
            |inputs| {
                let inputs = AlertInputs { managed, ..*inputs };
                build_alert(
                    &subject(AlertCondition::PoolDown, None),
                    vec![(String::new(), None)],
                    &inputs,
                )
                .summary
            },
        )
    };
    let of_operator = summary(&ManagedState::default());
    let expected = "Unavailable: web-0. To see why, run `evenkeel check-node web-0`. Node web-1 is drained. To use it again, \
        run `evenkeel undrain web-1`.";
    assert!(of_operator.ends_with(expected), "{of_operator}");
    let plan = json!({
        "plan": "stop", "node": "web-1", "pool": "web", "region": "eu", "step": "drain", "trigger": "forced",
    });
    let of_plan = summary(&serde_json::from_value(json!({ "intents": { "i42": plan } })).unwrap());
    assert!(
        of_plan.ends_with("To see why, run `evenkeel check-node web-0`."),
        "{of_plan}"
    );
}

/// Clients are rejected for different reasons, each of which needs another remedy.
#[test]
fn rejections_are_explained_by_their_most_frequent_cause() {
    let now = sys::now();
    let summary = |regions: &[Option<&str>], queue: u32, turned_away_by: RejectionCauses| {
        let catalog = catalog(regions, queue);
        let pools = [(
            "web".parse().unwrap(),
            PoolTraffic {
                turned_away_by,
                ..PoolTraffic::default()
            },
        )]
        .into();
        let report = ClusterReport {
            pools,
            ..ClusterReport::default()
        };
        with_inputs(&first_view_of(&catalog, now), &catalog, &report, now, |inputs| {
            build_alert(
                &subject(AlertCondition::Errors, None),
                vec![(String::new(), Some(97.0))],
                inputs,
            )
            .summary
        })
    };
    let none = RejectionCauses::default();
    for (regions, queue, causes, expected) in [
        (
            &[None][..],
            0,
            RejectionCauses { queue_full: 6, ..none },
            "Cause: its only node web-0 has reached `max_connections`, and it has no queue.",
        ),
        (
            &[None, None],
            1,
            RejectionCauses {
                queue_full: 6,
                queue_timeout: 5,
                ..none
            },
            "Main cause: all of its nodes that may serve these requests have reached `max_connections`, and its queue \
                is full (1 request).",
        ),
        (
            &[None, None],
            8,
            RejectionCauses {
                queue_full: 6,
                queue_timeout: 7,
                ..none
            },
            "Main cause: all of its nodes that may serve these requests have reached `max_connections`, and clients \
                waited in the queue for longer than `queue_timeout` (5 s).",
        ),
        (
            &[Some("eu"), Some("jp")],
            8,
            RejectionCauses {
                over_capacity: 9,
                ..none
            },
            "Cause: the region has reached its `capacity`: eu (1000 requests per second).",
        ),
        (
            &[Some("eu"), Some("us"), Some("us")],
            8,
            RejectionCauses {
                over_capacity: 9,
                ..none
            },
            "Cause: the regions have reached their `capacity`: eu (1000 requests per second), us (1 request per \
                second).",
        ),
        (
            &[None],
            8,
            RejectionCauses { no_primary: 9, ..none },
            "Cause: it has no PostgreSQL primary",
        ),
        (&[None], 8, none, "No node or region had room for them."),
    ] {
        let summary = summary(regions, queue, causes);
        let explanation = summary
            .strip_prefix("97 % of the requests and connections to pool web are rejected; the limit is 1 %. ")
            .unwrap_or_else(|| panic!("{summary}"));
        assert!(explanation.starts_with(expected), "{explanation}");
    }
}

#[test]
fn a_stuck_plan_is_reported_with_its_peer_and_the_command_that_closes_it() {
    let (now, catalog) = (sys::now(), catalog(&[None], 9));
    let plan = json!({
        "plan": "move", "node": "web-0", "pool": "web", "region": "eu", "step": "abandoned", "executor": "ams-1",
        "trigger": "forced",
    });
    let managed: ManagedState = serde_json::from_value(json!({ "intents": { "i42": plan } })).unwrap();
    let summary = with_inputs(
        &first_view_of(&catalog, now),
        &catalog,
        &ClusterReport::default(),
        now,
        |inputs| {
            let inputs = AlertInputs {
                managed: &managed,
                ..*inputs
            };
            build_alert(
                &subject(AlertCondition::PlanAbandoned, None),
                vec![("web-0".to_owned(), None)],
                &inputs,
            )
            .summary
        },
    );
    assert_eq!(
        summary,
        "A move, start or stop of node web-0 is stuck, because peer ams-1 does not respond. Start peer ams-1, or check \
            the node yourself and run `evenkeel failover resolve i42`."
    );
}

#[test]
fn a_node_that_runs_twice_is_reported_once_its_former_peer_is_back() {
    let (now, catalog) = (sys::now(), catalog(&[None], 9));
    let summary = |former: &str| {
        let container =
            json!({ "address": "192.0.2.1:80", "executor": "ams-1", "driver": "vm", "former": { former: "vm" } });
        let managed: ManagedState = serde_json::from_value(json!({ "containers": { "web-0": container } })).unwrap();
        with_inputs(
            &first_view_of(&catalog, now),
            &catalog,
            &ClusterReport::default(),
            now,
            |inputs| {
                let inputs = AlertInputs {
                    managed: &managed,
                    ..*inputs
                };
                let subject = subject(AlertCondition::DuplicateNode, None);
                let observed = evaluate_conditions(&inputs)
                    .into_iter()
                    .find(|observed| observed.subject == subject)?;
                Some(build_alert(&subject, vec![(observed.affected, None)], &inputs).summary)
            },
        )
    };
    assert_eq!(summary("fra-1"), None, "this peer is still away");
    let expected = "Node web-0 may run on two machines: own did not respond during a move, and has not stopped the old copy \
        since. Stop it there.";
    assert_eq!(summary("own").as_deref(), Some(expected));
}
