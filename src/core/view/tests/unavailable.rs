//! Tests of the texts that say why nodes and pools get no requests.

use super::*;

#[test]
fn a_silent_node_has_another_reason_than_one_with_failed_connections() {
    let view = view_of(
        pool_with(Strategy::RoundRobin),
        &[("frozen", "U"), ("refused", "U!"), ("well", "U")],
    );
    view.node(&"frozen".parse().unwrap()).unwrap().1.live.suspect_silent();
    let reasons = |id: &str| -> Vec<&'static str> {
        let chances = view.rank_nodes(&view.pools[0], None);
        let chance = chances
            .into_iter()
            .find(|chance| chance.node.settings().id.as_str() == id)
            .unwrap();
        chance.against.iter().map(|reason| reason.reason).collect()
    };
    assert_eq!(reasons("frozen"), ["not_responding"]);
    assert_eq!(reasons("refused"), ["connection_failed"]);
    assert!(reasons("well").is_empty());
    view.node(&"refused".parse().unwrap()).unwrap().1.live.clear_suspicion();
    let ranks: Vec<NodeRank> = view
        .rank_nodes(&view.pools[0], None)
        .iter()
        .map(|chance| chance.rank)
        .collect();
    assert_eq!(ranks, [NodeRank::OutOfReach, NodeRank::Usable, NodeRank::Usable]);
}

#[test]
fn the_text_about_a_pool_without_usable_nodes_agrees_with_the_picks() {
    const TRIED: &str = "Requests are still sent to its nodes, and fail if none of them responds.";
    const REJECTED: &str = "New requests are rejected.";
    for (panic, nodes, expected) in [
        (PanicMode::Open, &[("a", "D"), ("b", "x")][..], TRIED),
        (PanicMode::Open, &[("a", "?")], TRIED),
        (PanicMode::Open, &[("a", "x"), ("b", "o"), ("c", "n")], REJECTED),
        (PanicMode::Open, &[], REJECTED),
        (PanicMode::Closed, &[("a", "D"), ("b", "?")], REJECTED),
    ] {
        let view = view_of(
            Pool {
                panic,
                ..pool_with(Strategy::RoundRobin)
            },
            nodes,
        );
        assert_eq!(
            view.outage_handling(&view.pools[0]).to_string(),
            expected,
            "{panic:?} {nodes:?}"
        );
        let is_tried = picked_ids(&view, &AttemptedNodes::default()).is_ok();
        assert_eq!(is_tried, expected == TRIED, "{panic:?} {nodes:?}");
    }
}

#[test]
fn the_text_about_a_pool_without_usable_nodes_names_pools_that_take_over() {
    let pool = |name: &str, panic: PanicMode| {
        let nodes = vec![Node::new(id(&format!("{name}-1")), "192.0.2.1:80".parse().unwrap())];
        Pool {
            nodes,
            panic,
            ..Pool::new(name.parse().unwrap())
        }
    };
    let text = |panic: PanicMode, spare: Health, status: u16| {
        let statuses = vec![StatusRange::new(status, status).unwrap()];
        let fallback = Some(Fallback {
            pool: "spare".parse().unwrap(),
            statuses,
        });
        let forward = Forward {
            to: ForwardTarget::Pool("web".parse().unwrap()),
            regions: None,
            fallback,
            passthrough: false,
        };
        let then = Actions {
            end: Some(FinalAction::Forward(forward)),
            ..Actions::default()
        };
        let (name, when) = ("all".parse().unwrap(), Conditions::default());
        let routes = vec![Route {
            name,
            site: None,
            priority: 1,
            enabled: true,
            when,
            then,
        }];
        let pools = vec![pool("web", panic), pool("spare", PanicMode::Open)];
        let catalog = Catalog::of(CatalogParts {
            pools,
            routes,
            ..CatalogParts::default()
        })
        .unwrap();
        let view = first_view(&catalog, single_member(), sys::now());
        let view = after(&view, observed(&id("web-1"), Some(Health::Down)), sys::now());
        let view = after(&view, observed(&id("spare-1"), Some(spare)), sys::now());
        view.outage_handling(&view.pools[0]).to_string()
    };
    let rejected = "New requests go to the fallback pool of their route (spare), and are rejected if it has none.";
    assert_eq!(text(PanicMode::Closed, Health::Up, 503), rejected);
    let tried = text(PanicMode::Open, Health::Up, 502);
    assert!(
        tried.starts_with("Requests are still sent to its nodes. If") && tried.contains("(spare)"),
        "{tried}"
    );
    assert_eq!(
        text(PanicMode::Closed, Health::Down, 503),
        "New requests are rejected.",
        "the other pool is down too"
    );
    assert_eq!(
        text(PanicMode::Closed, Health::Up, 500),
        "New requests are rejected.",
        "the fallback is for others"
    );
}

#[test]
fn the_text_about_a_drained_pool_mentions_sessions_that_stay() {
    let text = |sticky: Option<crate::model::StickySettings>, timeout: Option<Duration>| {
        let before = view_of(
            Pool {
                sticky,
                ..pool_with(Strategy::RoundRobin)
            },
            &[("a", "U")],
        );
        let mut pool = Pool::clone(before.pools[0].settings());
        pool.nodes[0].admin = AdminState::Draining {
            begun: Revision::ZERO,
            timeout,
        };
        let drained = Event::Catalog(Arc::new(Catalog::new(vec![pool]).unwrap()));
        let view = after(&before, drained, sys::now());
        view.outage_handling(&view.pools[0]).to_string()
    };
    let by_address = || Some(Sticky::Key(HashKey::ClientIp).into());
    let minute = Some(Duration::from_secs(60));
    assert_eq!(
        text(by_address(), minute),
        "Draining nodes still serve their sessions. New requests are rejected."
    );
    assert_eq!(
        text(by_address(), None),
        "New requests are rejected.",
        "such sessions move at once"
    );
    assert_eq!(text(None, minute), "New requests are rejected.");
}
