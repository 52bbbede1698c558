use super::*;
use crate::model::{Scheme, ShareBasis, TrafficShare};

fn comparison() -> Comparison {
    Comparison::with_steps(10_000)
}

fn all<T: std::str::FromStr>(texts: &[&str]) -> Vec<T>
where
    T::Err: std::fmt::Debug,
{
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

fn paths(paths: &[&str]) -> Conditions {
    Conditions {
        paths: all(paths),
        ..Conditions::default()
    }
}

fn methods(methods: &[&str]) -> Conditions {
    Conditions {
        methods: all(methods),
        ..Conditions::default()
    }
}

fn clients(clients: &[&str]) -> Conditions {
    Conditions {
        clients: all(clients),
        ..Conditions::default()
    }
}

fn header(name: &str, values: &[&str], ignore_case: bool) -> Conditions {
    let named = NamedMatcher {
        name: name.parse().unwrap(),
        values: all(values),
        ignore_case,
    };
    Conditions {
        headers: vec![named],
        ..Conditions::default()
    }
}

fn time(from: &str, to: &str, days: &[&str]) -> Conditions {
    let window = TimeWindow {
        from: from.parse().unwrap(),
        to: to.parse().unwrap(),
        days: all(days),
        zone: "Europe/Paris".parse().unwrap(),
    };
    Conditions {
        times: vec![window],
        ..Conditions::default()
    }
}

fn share(percent: f64) -> Conditions {
    let share = TrafficShare {
        percent: Percent::new(percent).unwrap(),
        of: ShareBasis::Clients,
    };
    Conditions {
        share: Some(share),
        ..Conditions::default()
    }
}

fn any(any: Vec<Conditions>) -> Conditions {
    Conditions {
        any,
        ..Conditions::default()
    }
}

fn not(not: Vec<Conditions>, when: Conditions) -> Conditions {
    Conditions { not, ..when }
}

#[test]
fn a_condition_covers_only_narrower_ones() {
    let everything = Conditions::default;
    for (wider, narrower, is_covered) in [
        (everything(), paths(&["/a"]), true),
        (paths(&["/a"]), everything(), false),
        (paths(&["/*"]), methods(&["GET"]), true),
        (
            paths(&["/shop/*", "/blog/*"]),
            paths(&["/blog/2026/*", "/shop/cart"]),
            true,
        ),
        (paths(&["/shop/*"]), paths(&["/shop/cart", "/blog"]), false),
        (methods(&["GET", "HEAD"]), methods(&["HEAD"]), true),
        (clients(&["10.0.0.0/8"]), clients(&["10.1.0.0/16", "10.2.3.4"]), true),
        (clients(&["10.1.0.0/16"]), clients(&["10.0.0.0/8"]), false),
        (clients(&["::/0"]), clients(&["10.0.0.1"]), false),
        (header("x-tier", &[], false), header("x-tier", &["gold"], true), true),
        (
            header("x-tier", &["g*"], true),
            header("x-tier", &["GOLD"], false),
            true,
        ),
        (
            header("x-tier", &["gold"], false),
            header("x-tier", &["gold"], true),
            false,
        ),
        (header("x-tier", &[], false), header("x-plan", &["gold"], false), false),
        (time("08:00", "18:00", &[]), time("09:00", "17:00", &["mon"]), true),
        (time("08:00", "18:00", &["mon"]), time("09:00", "17:00", &[]), false),
        (time("22:00", "06:00", &[]), time("23:00", "05:00", &[]), false),
        (time("22:00", "06:00", &[]), time("22:00", "06:00", &[]), true),
        (share(100.0), everything(), true),
        (share(50.0), share(50.0), false),
        (paths(&["/a/*"]), any(vec![paths(&["/a/b"]), paths(&["/a/c"])]), true),
        (paths(&["/a/*"]), any(vec![paths(&["/a/b"]), paths(&["/c"])]), false),
        (any(vec![methods(&["GET"]), paths(&["/a/*"])]), paths(&["/a/b"]), true),
        (not(vec![paths(&["/a/*"])], everything()), paths(&["/b/*"]), true),
        (not(vec![paths(&["/a/*"])], everything()), paths(&["/*"]), false),
        (
            not(vec![paths(&["/a/b"])], everything()),
            not(vec![paths(&["/a/*"])], everything()),
            true,
        ),
    ] {
        assert_eq!(
            comparison().covers(&wider, &narrower),
            is_covered,
            "{wider:?} {narrower:?}"
        );
    }
}

#[test]
fn contradicting_conditions_are_impossible() {
    let scheme = |scheme| Conditions {
        scheme: Some(scheme),
        ..Conditions::default()
    };
    for (when, is_impossible) in [
        (not(vec![paths(&["/admin/*"])], paths(&["/admin/users"])), true),
        (not(vec![paths(&["/admin/users"])], paths(&["/admin/*"])), false),
        (not(vec![clients(&["10.0.0.0/8"])], paths(&["/admin/*"])), false),
        (
            Conditions {
                any: vec![scheme(Scheme::Http)],
                ..scheme(Scheme::Https)
            },
            true,
        ),
        (
            Conditions {
                any: vec![paths(&["/a/*"]), paths(&["/b/*"])],
                ..paths(&["/c/*"])
            },
            true,
        ),
        (
            Conditions {
                any: vec![paths(&["/a/*"]), paths(&["/b/*"])],
                ..paths(&["/b/*"])
            },
            false,
        ),
        (
            Conditions {
                any: vec![clients(&["10.0.0.0/8"])],
                ..clients(&["192.0.2.0/24"])
            },
            true,
        ),
        (
            Conditions {
                any: vec![header("a", &["1"], false)],
                ..header("a", &["2"], false)
            },
            false,
        ),
        (share(0.0), false),
        (Conditions::default(), false),
    ] {
        assert_eq!(comparison().is_impossible(&when), is_impossible, "{when:?}");
    }
}

#[test]
fn a_comparison_is_negative_after_its_step_limit() {
    let (wider, narrower) = (Conditions::default(), paths(&["/a"]));
    let comparison = Comparison::with_steps(2);
    let results = [(); 4].map(|()| comparison.covers(&wider, &narrower));
    assert_eq!(results, [true, true, false, false]);
}
