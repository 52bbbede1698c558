use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::*;
use crate::model::{
    AdminState, Catalog, Check, CheckKind, Health, KnownTimeline, Member, Members, Node, NodeId, NodeKey, Observation,
    PanicMode, Pool, PoolName, PostgresCheck, PostgresRole, RegionName, RetainedShare, Shift,
};
use crate::sys::{self, Rng};
use crate::view::{Event, PickContext, ViewChanges, first_view};

const S: Duration = Duration::from_secs(1);

fn pool(nodes: usize) -> Pool {
    let mut pool = Pool::new("db".parse().unwrap());
    pool.checks = Check::of(CheckKind::Postgres(PostgresCheck {
        lag_max: 10 * S,
        ..PostgresCheck::default()
    }))
    .into();
    for at in 0..nodes {
        pool.nodes.push(Node::new(id(at), "192.0.2.1:5432".parse().unwrap()));
    }
    pool
}

fn id(at: usize) -> NodeId {
    format!("db-{at}").parse().unwrap()
}

fn view(pool: Pool, now: Instant) -> View {
    let own = Member {
        id: "own".parse().unwrap(),
        region: RegionName::default(),
    };
    first_view(&Catalog::new(vec![pool]).unwrap(), Arc::new(Members::alone(own)), now)
}

/// Returns the view after an observation of each node: `P3` is a primary of timeline 3, `R3` a replica without lag,
/// `R3~60` a replica with a lag of 60 s, and `R3~` one with an unknown lag. A node with `!` at the end is down.
fn observe(view: &View, states: &[&str], now: Instant) -> View {
    let mut changes = ViewChanges::default();
    for (at, state) in states.iter().enumerate() {
        let (state, vote) = state
            .strip_suffix('!')
            .map_or((*state, Health::Up), |state| (state, Health::Down));
        let (role_text, lag) = state.split_once('~').unwrap_or((state, "0"));
        let role = match &role_text[..1] {
            "P" => PostgresRole::Primary,
            _ => PostgresRole::Replica {
                lag_ms: lag.parse::<u32>().ok().map(|seconds| seconds * 1_000),
            },
        };
        let replication = Some(ReplicationState {
            role,
            timeline: role_text[1..].parse().unwrap(),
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

fn view_of(found: &[&str]) -> View {
    let now = sys::now();
    observe(&view(pool(found.len()), now), found, now)
}

fn take(view: &View, role: ListenerRole, rng: &mut Rng) -> Result<String, UnavailableError> {
    let pool: PoolName = "db".parse().unwrap();
    let context = PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now());
    let request = PickRequest {
        role: Some(role),
        ..PickRequest::one_of(&pool, context)
    };
    view.pick_node(&request, &AttemptedNodes::default(), rng)
        .map(|picked| picked.node().settings().id.to_string())
}

/// Returns the nodes that are picked for 100 readers.
fn readers(view: &View) -> Vec<String> {
    let mut rng = Rng::from_seed(5);
    let picked = (0..100).filter_map(|_| take(view, ListenerRole::Reader, &mut rng).ok());
    picked
        .map(|node| (node, ()))
        .collect::<BTreeMap<_, _>>()
        .into_keys()
        .collect()
}

#[test]
fn writers_get_only_the_primary_of_the_newest_timeline() {
    for (states, expected) in [
        (&["P1", "R1", "R1"][..], Some("db-0")),
        (&["R2", "P2"], Some("db-1")),
        (&["P1"], Some("db-0")),
        // `db-1` was promoted, and `db-0` still reports to be the primary.
        (&["P1", "P2", "R2"], Some("db-1")),
        // The newest primary is down, and the others lack its writes.
        (&["P1", "P2!"], None),
        (&["P1", "R2"], None),
        // Two nodes claim the same timeline.
        (&["P2", "P2"], None),
        (&["P2", "P2", "P1"], None),
        // One of the two is down, so the other one is the primary.
        (&["P2", "P2!"], Some("db-0")),
        (&["P1!", "R1"], None),
        (&["R1", "R1"], None),
    ] {
        let picked = take(&view_of(states), ListenerRole::Writer, &mut Rng::from_seed(1));
        assert_eq!(
            picked.as_deref(),
            expected.ok_or(&UnavailableError::NoPrimary),
            "{states:?}"
        );
    }
}

#[test]
fn a_running_primary_is_a_former_one_after_another_was_promoted() {
    let former = |found: &[&str]| -> Vec<String> {
        let view = view_of(found);
        let pool = view.pools().next().unwrap();
        let former = pool.nodes.iter().filter(|node| pool.is_outdated_primary(node));
        former.map(|node| node.settings().id.to_string()).collect()
    };
    assert_eq!(former(&["P2", "P3", "R3"]), ["db-0"]);
    assert_eq!(former(&["P2", "P3!"]), ["db-0"], "the promoted server has failed");
    for found in [&["P3", "R2"][..], &["P3", "P3"], &["P2!", "P3"], &["R2", "P3"]] {
        assert_eq!(former(found), [""; 0], "{found:?}");
    }
}

#[test]
fn readers_get_replicas_with_little_lag_or_else_the_primary() {
    for (states, expected) in [
        (&["P1", "R1", "R1"][..], &["db-1", "db-2"][..]),
        (&["P1", "R1", "R1~11"], &["db-1"]),
        (&["P1", "R1~11", "R1~"], &["db-0"]),
        (&["P1", "R1!"], &["db-0"]),
        (&["P1"], &["db-0"]),
        // Without a primary, a lagging replica is used.
        (&["P1!", "R1~60"], &["db-1"]),
        // A replaced primary gets no readers, nor do replicas that may still follow it.
        (&["P1", "P2", "R1"], &["db-1"]),
        (&["P1", "P2", "R2"], &["db-2"]),
        // The newest primary is tried although it is down, because the other one was replaced.
        (&["P1", "P2!"], &["db-1"]),
        // A replica may not have reported the new timeline yet.
        (&["R1", "P2", "R2"], &["db-0", "db-2"]),
        (&["P2", "P2", "R1"], &["db-2"]),
        (&["P2", "P2"], &[]),
    ] {
        assert_eq!(readers(&view_of(states)), expected, "{states:?}");
    }
    let now = sys::now();
    let closed = view(
        Pool {
            panic: PanicMode::Closed,
            ..pool(2)
        },
        now,
    );
    assert_eq!(readers(&observe(&closed, &["P1!", "R1~60"], now)), [""; 0]);
}

#[test]
fn only_readers_follow_regions_and_traffic_shifts() {
    let mut pool = pool(4);
    for (node, region) in pool.nodes.iter_mut().zip(["us", "eu", "us", "eu"]) {
        node.region = Some(region.parse().unwrap());
    }
    let mut catalog = Catalog::new(vec![pool]).unwrap();
    let (own, now) = (
        Member {
            id: "own".parse().unwrap(),
            region: "eu".parse().unwrap(),
        },
        sys::now(),
    );
    let states = ["R1", "P1", "R1", "R1"];
    let unshifted = observe(
        &first_view(&catalog, Arc::new(Members::alone(own.clone())), now),
        &states,
        now,
    );
    assert_eq!(readers(&unshifted), ["db-3"]);
    catalog.set_shifts(vec![Shift {
        region: "eu".parse().unwrap(),
        stays: RetainedShare::NONE,
        to: None,
    }]);
    let shifted = observe(&first_view(&catalog, Arc::new(Members::alone(own)), now), &states, now);
    assert_eq!(readers(&shifted), ["db-0", "db-2"]);
    assert_eq!(
        take(&shifted, ListenerRole::Writer, &mut Rng::from_seed(1)).as_deref(),
        Ok("db-1")
    );
}

/// Returns the connections that are closed by then, like `db-0 writer`.
fn closed_connections(view: &View, by: Instant) -> Vec<String> {
    let pool = view.pools().next().unwrap();
    let closed = pool
        .connection_closures()
        .filter(|ending| ending.at.is_none_or(|at| at <= by));
    let name = |ending: &ConnectionClosure| {
        pool.nodes
            .iter()
            .find(|node| Arc::ptr_eq(&node.live, &ending.live))
            .unwrap()
            .settings()
            .id
            .clone()
    };
    closed
        .map(|ending| format!("{} {}", name(&ending), ending.of.name()))
        .collect()
}

#[test]
fn only_writers_are_disconnected_from_a_replaced_primary() {
    assert_eq!(
        closed_connections(&view_of(&["P1", "R1"]), sys::now()),
        ["db-1 writer"],
        "writers are disconnected from a replica"
    );
    assert_eq!(closed_connections(&view_of(&["P1", "P2"]), sys::now()), ["db-0 writer"]);
    assert_eq!(closed_connections(&view_of(&["R2", "P2"]), sys::now()), ["db-0 writer"]);
    assert_eq!(closed_connections(&view_of(&["P2", "P2"]), sys::now()), [""; 0]);
    assert_eq!(
        closed_connections(&view_of(&["P1!", "R1"]), sys::now()),
        ["db-1 writer"],
        "the primary may return"
    );
}

#[test]
fn readers_leave_a_lagging_replica_only_after_a_configured_time() {
    let now = sys::now();
    let lagging = |cut_lagging_after: Option<Duration>| {
        let view = view(
            Pool {
                cut_lagging_after,
                ..pool(3)
            },
            now,
        );
        observe(&view, &["P1", "R1", "R1~11"], now)
    };
    assert_eq!(
        closed_connections(&lagging(None), now + 3_600 * S),
        ["db-1 writer", "db-2 writer"]
    );
    let first = lagging(Some(60 * S));
    let still = observe(&first, &["P1", "R1", "R1~50"], now + 40 * S);
    assert!(!closed_connections(&still, now + 59 * S).contains(&"db-2 reader".to_owned()));
    assert!(closed_connections(&still, now + 60 * S).contains(&"db-2 reader".to_owned()));
    let caught_up = observe(&still, &["P1", "R1", "R1"], now + 50 * S);
    let again = observe(&caught_up, &["P1", "R1", "R1~11"], now + 55 * S);
    assert!(
        !closed_connections(&again, now + 100 * S).contains(&"db-2 reader".to_owned()),
        "the timeout starts again"
    );
    let alone = observe(&again, &["P1!", "R1!", "R1~50"], now + 60 * S);
    assert!(
        !closed_connections(&alone, now + 3_600 * S).contains(&"db-2 reader".to_owned()),
        "no better node is available"
    );
}

#[test]
fn a_pool_is_headless_until_it_has_a_new_primary() {
    let now = sys::now();
    let since = |view: &View| view.pools().next().unwrap().headless_since();
    let replicas = observe(&view(pool(2), now), &["R1", "R1"], now);
    assert_eq!(since(&replicas), None, "it never had one: it may be a pool of replicas");
    let with_primary = observe(&replicas, &["P1", "R1"], now + S);
    assert_eq!(since(&with_primary), None);
    let headless = observe(&with_primary, &["P1!", "R1"], now + 2 * S);
    assert_eq!(since(&headless), Some(now + 2 * S));
    assert_eq!(
        since(&observe(&headless, &["P1!", "R1~5"], now + 7 * S)),
        Some(now + 2 * S)
    );
    assert_eq!(since(&observe(&headless, &["P1!", "P2"], now + 8 * S)), None);
}

#[test]
fn a_lost_primary_blocks_writes_until_it_is_removed() {
    let now = sys::now();
    let pick_writer = |view: &View, pool: Pool| {
        let mut changes = ViewChanges::default();
        changes.add(view, Event::Catalog(Arc::new(Catalog::new(vec![pool]).unwrap())));
        take(
            &view.with_changes(changes, now),
            ListenerRole::Writer,
            &mut Rng::from_seed(1),
        )
    };
    let drained = || {
        let mut drained = pool(2);
        drained.nodes[1].admin = AdminState::Draining {
            begun: crate::model::Revision::ZERO,
            timeout: None,
        };
        drained
    };
    let without_primary = observe(&view(pool(2), now), &["P1", "P2!"], now);
    assert_eq!(pick_writer(&without_primary, pool(2)), Err(UnavailableError::NoPrimary));
    assert_eq!(
        pick_writer(&without_primary, drained()),
        Err(UnavailableError::NoPrimary),
        "no other node has the writes of the lost primary"
    );
    assert_eq!(pick_writer(&without_primary, pool(1)).as_deref(), Ok("db-0"));
    let two_primaries = observe(&view(pool(2), now), &["P2", "P2"], now);
    assert_eq!(pick_writer(&two_primaries, pool(2)), Err(UnavailableError::NoPrimary));
    assert_eq!(pick_writer(&two_primaries, drained()).as_deref(), Ok("db-0"));
}

#[test]
fn writes_wait_for_a_draining_or_suspect_primary() {
    let now = sys::now();
    let mut drained = pool(2);
    drained.nodes[0].admin = AdminState::Draining {
        begun: crate::model::Revision::ZERO,
        timeout: None,
    };
    let drained = observe(&view(drained, now), &["P1", "R1"], now);
    assert_eq!(
        take(&drained, ListenerRole::Writer, &mut Rng::from_seed(1)),
        Err(UnavailableError::NoPrimary)
    );
    let refused = view_of(&["P1", "R1"]);
    refused.pools().next().unwrap().nodes[0].live.suspect();
    assert_eq!(
        take(&refused, ListenerRole::Writer, &mut Rng::from_seed(1)),
        Err(UnavailableError::NoPrimary)
    );
}

/// Returns the view after `db-0` has reported to be the primary of timeline 4, of the database with this id.
fn observe_first_primary(view: &View, system_id: Option<i64>, now: Instant) -> View {
    let observation = Observation {
        vote: Some(Health::Up),
        reached_before: true,
        replication: Some(ReplicationState {
            role: PostgresRole::Primary,
            timeline: 4,
        }),
        system_id,
        ..Observation::default()
    };
    let mut changes = ViewChanges::default();
    changes.add(
        view,
        Event::Observed {
            node: key(0),
            observation,
        },
    );
    view.with_changes(changes, now)
}

fn key(at: usize) -> NodeKey {
    NodeKey::of(&id(at), &"192.0.2.1:5432".parse().unwrap())
}

#[test]
fn a_saved_timeline_counts_until_its_server_reports_or_is_removed() {
    let now = sys::now();
    let writer = |view: &View| take(view, ListenerRole::Writer, &mut Rng::from_seed(1)).ok();
    let restarted = |saved_id, reported_id| {
        let known = KnownTimeline {
            timeline: 5,
            system_id: saved_id,
        };
        let first = view(pool(2), now).with_saved_timelines([(key(1), known)].into());
        observe_first_primary(&first, reported_id, now)
    };
    for (saved_id, reported_id, expected) in [
        (Some(-7), Some(-7), None),
        (None, Some(-7), None),
        (Some(-7), None, None),
        (Some(-7), Some(8), Some("db-0")),
    ] {
        let view = restarted(saved_id, reported_id);
        assert_eq!(writer(&view).as_deref(), expected, "{saved_id:?} {reported_id:?}");
        assert_eq!(
            view.known_timelines()[&key(1)].timeline,
            5,
            "it outlasts another restart"
        );
    }

    let waiting = restarted(Some(-7), Some(-7));
    let rebuilt = observe(&waiting, &["P4", "R4"], now);
    assert_eq!(writer(&rebuilt).as_deref(), Some("db-0"));
    assert_eq!(rebuilt.known_timelines()[&key(1)].timeline, 4);

    let with_nodes = |view: &View, count| {
        let mut changes = ViewChanges::default();
        changes.add(view, Event::Catalog(Arc::new(Catalog::new(vec![pool(count)]).unwrap())));
        view.with_changes(changes, now)
    };
    let removed = with_nodes(&waiting, 1);
    assert_eq!(writer(&removed).as_deref(), Some("db-0"));
    assert_eq!(writer(&with_nodes(&removed, 2)).as_deref(), Some("db-0"));
}
