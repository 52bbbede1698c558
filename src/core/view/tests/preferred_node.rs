//! Tests of requests that prefer a specific node.

use super::*;

#[test]
fn a_preferred_node_is_replaced_unless_it_is_strict() {
    let pick = |state: &str, strict: bool, panic: PanicMode| {
        let mut settings = pool_with(Strategy::RoundRobin);
        settings.panic = panic;
        let (view, preferred) = (view_of(settings, &[("a", state), ("b", "U")]), id("a"));
        let name = view.pools[0].settings().name.clone();
        let node = Some(PreferredNode { id: &preferred, strict });
        let request = PickRequest {
            node,
            ..PickRequest::one_of(&name, client(1))
        };
        let picked = view.pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(1));
        picked
            .map(|picked| picked.node().settings().id.as_str().to_owned())
            .unwrap_or_default()
    };
    for (state, lenient, strict_open, strict_closed) in [
        ("U", "a", "a", "a"),
        ("G", "a", "a", "a"),
        // A suspect node is not down.
        ("U!", "b", "a", "a"),
        ("D", "b", "a", ""),
        ("?", "b", "a", ""),
        ("x", "b", "", ""),
        ("o", "b", "", ""),
    ] {
        let actual = [
            (false, PanicMode::Open),
            (true, PanicMode::Open),
            (true, PanicMode::Closed),
        ];
        let actual = actual.map(|(strict, panic)| pick(state, strict, panic));
        assert_eq!(actual, [lenient, strict_open, strict_closed], "{state}");
    }
}

#[test]
fn a_preferred_node_that_is_excluded_is_replaced_unless_it_is_strict() {
    let (view, preferred) = (
        view_of(pool_with(Strategy::RoundRobin), &[("a", "U"), ("b", "U")]),
        id("a"),
    );
    view.node(&preferred).unwrap().1.live.set_excluded(true);
    let name = view.pools[0].settings().name.clone();
    for (strict, expected) in [(false, "b"), (true, "a")] {
        let node = Some(PreferredNode { id: &preferred, strict });
        let request = PickRequest {
            node,
            ..PickRequest::one_of(&name, client(1))
        };
        let picked = view
            .pick_node(&request, &AttemptedNodes::default(), &mut Rng::from_seed(1))
            .unwrap();
        assert_eq!(picked.node().settings().id, id(expected), "strict: {strict}");
    }
}
