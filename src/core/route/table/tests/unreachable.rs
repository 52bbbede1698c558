//! Tests of the search for routes that never match.

use super::*;
use crate::model::RouteName;

/// Returns the routes that never match, each with the routes that match its requests first.
fn unreachable(routes: &[Route]) -> Vec<String> {
    let table = Table::of(routes);
    let found = table.find_unreachable(|listener| listener.as_str() == "mqtt");
    let describe = |(name, reason): (&RouteName, UnreachableReason<'_>)| match reason {
        UnreachableReason::Contradiction => name.to_string(),
        UnreachableReason::Taken(takers) => {
            let takers: Vec<&str> = takers.into_iter().map(RouteName::as_str).collect();
            format!("{name} by {}", takers.join(" "))
        }
    };
    found.into_iter().map(describe).collect()
}

fn at(listener: &str, when: Conditions) -> Conditions {
    Conditions {
        listeners: vec![listener.parse().unwrap()],
        ..when
    }
}

#[test]
fn a_route_after_a_wider_one_is_unreachable() {
    let no_end = |route: Route| Route {
        then: Actions {
            end: None,
            ..Actions::default()
        },
        ..route
    };
    for (routes, found) in [
        (
            vec![
                route("api", 1, when(&[], &["/api/*"])),
                route("v2", 1, when(&[], &["/api/v2/*"])),
            ],
            &["v2 by api"][..],
        ),
        (
            vec![
                route("api", 2, when(&[], &["/api/*"])),
                route("v2", 1, when(&[], &["/api/v2/*"])),
            ],
            &[],
        ),
        (
            vec![
                route("all", 1, Conditions::default()),
                route("host", 1, when(&["a.example"], &[])),
            ],
            &["host by all"],
        ),
        (
            vec![
                route("host", 1, when(&["a.example"], &[])),
                route("all", 1, Conditions::default()),
            ],
            &[],
        ),
        (
            vec![
                route("root", 1, when(&[], &["/*"])),
                no_end(route("fields", 1, Conditions::default())),
            ],
            &["fields by root"],
        ),
        (
            vec![
                no_end(route("fields", 1, when(&[], &["/*"]))),
                route("a", 1, when(&[], &["/a"])),
            ],
            &[],
        ),
        (
            vec![
                route("a", 1, when(&["*.example"], &["/a/*"])),
                route("b", 2, when(&[], &["/b/*"])),
                route("both", 3, when(&["x.example"], &["/b/1", "/a/1"])),
                route("more", 3, when(&["x.example"], &["/b/1", "/a/1", "/c"])),
            ],
            &["both by a b"],
        ),
        (
            vec![
                route("a", 1, when(&[], &["/a/*"])),
                route(
                    "any",
                    1,
                    Conditions {
                        any: vec![when(&[], &["/a/1"]), when(&[], &["/a/2"])],
                        ..Conditions::default()
                    },
                ),
            ],
            &["any by a"],
        ),
        (
            vec![route(
                "never",
                1,
                Conditions {
                    not: vec![when(&[], &["/a/*"])],
                    ..when(&[], &["/a/b"])
                },
            )],
            &["never"],
        ),
        (
            vec![
                Route {
                    enabled: false,
                    ..route("off", 1, Conditions::default())
                },
                route("a", 1, when(&[], &["/a"])),
                Route {
                    enabled: false,
                    ..route("also-off", 2, when(&[], &["/a"]))
                },
            ],
            &[],
        ),
    ] {
        assert_eq!(unreachable(&routes), found, "{routes:?}");
    }
}

#[test]
fn a_route_for_connections_is_reachable_after_one_for_requests() {
    let clients = |range: &str| Conditions {
        clients: vec![range.parse().unwrap()],
        ..Conditions::default()
    };
    let after = |first: Conditions, listener: &str| {
        unreachable(&[
            route("first", 1, first),
            route("second", 2, at(listener, clients("10.1.0.0/16"))),
        ])
    };
    assert_eq!(after(clients("10.0.0.0/8"), "web"), ["second by first"]);
    assert_eq!(
        after(clients("10.0.0.0/8"), "mqtt"),
        [""; 0],
        "the first route only matches HTTP requests"
    );
    assert_eq!(after(at("mqtt", clients("10.0.0.0/8")), "mqtt"), ["second by first"]);
    assert_eq!(after(at("mqtt", when(&[], &["/*"])), "mqtt"), [""; 0]);
}

#[test]
fn routes_can_cover_all_requests_of_a_listener() {
    let routes = [
        route("health", 1, at("status", when(&[], &["/health"]))),
        route("closed", 2, at("status", Conditions::default())),
        route("api", 3, at("web", when(&[], &["/api/*"]))),
    ];
    let table = Table::of(&routes);
    let takes_all_of = |listener: &str| table.covers_listener(&listener.parse().unwrap());
    assert_eq!(["status", "web", "other"].map(takes_all_of), [true, false, false]);
    assert!(!table.covers_every_request());

    // A route that names no listener applies to HTTP requests only.
    let table = Table::of(&[
        route("all", 1, Conditions::default()),
        route("mqtt", 2, at("mqtt", Conditions::default())),
    ]);
    let takes_connections_of = |listener: &str| table.covers_tcp_listener(&listener.parse().unwrap());
    assert_eq!(["mqtt", "db"].map(takes_connections_of), [true, false]);
    assert!(table.covers_every_request() && table.covers_listener(&"web".parse().unwrap()));
}

#[test]
fn the_search_ends_early_with_many_routes() {
    let by_client = |number: u16| Conditions {
        clients: vec![format!("10.0.{}.{}", number / 250, number % 250).parse().unwrap()],
        ..Conditions::default()
    };
    let routes: Vec<Route> = (0..3_000)
        .map(|number| route(&format!("r{number}"), 1, by_client(number)))
        .collect();
    assert_eq!(unreachable(&routes), [""; 0]);
}

fn nested() -> impl Strategy<Value = Conditions> {
    let few = || prop::collection::vec(conditions(), 0..3);
    (conditions(), few(), few()).prop_map(|(when, any, not)| Conditions { any, not, ..when })
}

proptest! {
    #[test]
    fn no_request_matches_an_unreachable_route(
        written in prop::collection::vec((nested(), 0u16..3, prop::bool::weighted(0.8)), 1..10),
        host in prop::sample::select(vec!["a.example", "b.example", "x.b.example", "10.0.0.1", "c.test"]),
        target in prop::sample::select(vec!["/", "/a", "/a/", "/a/b", "/a/x/c", "/x/b", "/ab"]),
        method in prop::sample::select(vec!["GET", "POST", "PUT"]),
        listener in prop::sample::select(vec!["web", "tls", "other"]),
        is_http in any::<bool>(),
    ) {
        let routes = numbered_routes(written);
        let request = Request::get(&format!("{host}{target}")).with(|request| {
            request.listener = listener.parse().unwrap();
            request.method = method.into();
            request.is_http = is_http;
        });
        let table = Table::of(&routes);
        let matched = found(&table, &request);
        for (name, reason) in table.find_unreachable(|_| true) {
            prop_assert!(matched.split(' ').all(|matched| matched != name.as_str()), "{} {:?} {:?}", name, reason, request);
        }
    }
}
