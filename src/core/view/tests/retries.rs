//! Tests of the nodes that retries get.

use super::*;

#[test]
fn a_rehearsal_with_a_retry_also_returns_the_next_suitable_node() {
    for (nodes, expected) in [
        (&[("a", "U"), ("b+backup", "U")][..], Ok(id("b"))),
        (&[("a", "U"), ("b", "D")], Err(UnavailableError::NoNode)),
        (&[("a", "U")], Err(UnavailableError::NoNode)),
    ] {
        let view = view_of(pool_with(Strategy::RoundRobin), nodes);
        let pool: PoolName = "p".parse().unwrap();
        let request = PickRequest::one_of(&pool, client(1));
        let rehearsed = view.rehearse_with_retry(&request, NodeView::is_usable, &mut Rng::from_seed(1));
        assert_eq!(rehearsed, Ok((id("a"), expected)), "{nodes:?}");
    }
}

#[test]
fn each_retry_uses_another_node_even_if_the_view_changes() {
    for (_, strategy) in Strategy::ALL {
        let mut view = view_of(
            pool_with(strategy),
            &[("a", "U"), ("b", "U"), ("c", "U"), ("d+backup", "U"), ("e", "D")],
        );
        let mut rng = Rng::from_seed(9);
        let mut attempted = AttemptedNodes::default();
        let mut order = Vec::new();
        for round in 0..5 {
            let picked = view.pools[0].pick_node(&client(7), &attempted, &mut rng).unwrap();
            attempted.add(&picked);
            order.push(picked.node().settings().id.to_string());
            drop(picked);
            let vote = if round % 2 == 0 { Health::Degraded } else { Health::Up };
            view = after(&view, observed(&id("b"), Some(vote)), sys::now());
        }
        order[..3].sort_unstable();
        assert_eq!(order, ["a", "b", "c", "d", "e"], "{strategy}");
        assert_eq!(
            picked_ids(&view, &attempted),
            Err(UnavailableError::NoNode),
            "{strategy}"
        );
    }
}

#[test]
fn a_request_tries_each_node_at_most_once() {
    let ids: Vec<String> = (0..40).map(|number| format!("node-{number}")).collect();
    let nodes: Vec<(&str, &str)> = ids.iter().map(|id| (id.as_str(), "U")).collect();
    for (_, strategy) in Strategy::ALL {
        let view = view_of(pool_with(strategy), &nodes);
        let (mut attempted, mut rng) = (AttemptedNodes::default(), Rng::from_seed(3));
        for number in 0..nodes.len() {
            let picked = view.pools[0].pick_node(&client(7), &attempted, &mut rng).unwrap();
            assert!(
                !attempted.contains_node(picked.node()),
                "{strategy}: {} after {number} others",
                picked.node().settings().id
            );
            attempted.add(&picked);
            assert!(attempted.contains_node(picked.node()));
        }
        assert_eq!(
            picked_ids(&view, &attempted),
            Err(UnavailableError::NoNode),
            "{strategy}"
        );
    }
}

#[test]
fn excluded_nodes_are_not_picked() {
    let nodes = [("a", "U"), ("b", "U"), ("c+backup", "U")];
    for (_, strategy) in Strategy::ALL {
        let view = view_of(pool_with(strategy), &nodes);
        let mut attempted = AttemptedNodes::default();
        attempted.exclude(&id("a"));
        assert_eq!(picked_ids(&view, &attempted).as_deref(), Ok("b"), "{strategy}");
        assert!(attempted.is_empty(), "the first attempt is not a retry");
        attempted.exclude(&id("b"));
        assert_eq!(picked_ids(&view, &attempted).as_deref(), Ok("c"), "{strategy}");
        attempted.exclude(&id("c"));
        assert_eq!(
            picked_ids(&view, &attempted),
            Err(UnavailableError::NoNode),
            "{strategy}"
        );
    }
}
