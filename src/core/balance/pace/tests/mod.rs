//! Scenarios in virtual time. Most compare the default strategy with `least_connections` on the same requests.

mod servers;
mod world;

use std::time::Duration;

use self::servers::Behavior;
use self::world::{Experience, Traffic, simulate};
use super::{NodePace, PoolPace, Work};
use crate::model::{NodeKey, RequestKind, Strategy};
use crate::sys;

/// Five nodes of three workers at 70 % of their capacity.
const USUAL: Traffic = Traffic {
    peers: 3,
    shares_reports: true,
    weights: &[],
    nodes: 5,
    behavior: |_, _| Behavior::with_workers(3),
    rate: |_| 130.0,
    duration: 30.0,
    mean_work: 0.08,
    spread: 0.6,
    costly: 0.0,
    has_telling_paths: true,
    polls: 0.0,
    polls_from: 0.0,
    broken: 0.0,
    poll_time: 2.0,
    nested: 0.0,
    reads_in_ten: 9,
    patience: 8.0,
};
/// The requests per second that these nodes can serve.
const CAPACITY: f64 = 187.5;

const UNLIMITED: Traffic = Traffic {
    behavior: |_, _| Behavior::with_workers(usize::MAX),
    ..USUAL
};

const OVERLOAD: Traffic = Traffic {
    rate: |time| if time < 6.0 { 130.0 } else { 300.0 },
    patience: 1.5,
    ..USUAL
};

fn by_pace(traffic: Traffic) -> Experience {
    simulate(traffic, Strategy::HealthScore, 1)
}

/// Returns the experience with the default strategy, and with least connections.
fn compare(traffic: Traffic) -> (Experience, Experience) {
    (by_pace(traffic), simulate(traffic, Strategy::LeastConnections, 1))
}

/// Checks that no request fails, and that the slowest ones take at most this multiple of their time with least
/// connections.
#[track_caller]
fn assert_p99_within(traffic: Traffic, times: f64) -> Experience {
    let (ours, plain) = compare(traffic);
    assert!(
        ours.failed_percent <= 0.0 && ours.p99_ms <= times * plain.p99_ms,
        "{ours:?}\n{plain:?}"
    );
    ours
}

#[test]
fn the_workers_of_busy_nodes_are_learned() {
    let busy = assert_p99_within(
        Traffic {
            rate: |_| 160.0,
            ..USUAL
        },
        1.05,
    );
    assert!(busy.limits.iter().all(|limit| matches!(limit, Some(3 | 4))), "{busy:?}");
}

#[test]
fn nodes_without_a_limit_show_none_and_get_their_weights() {
    let weighted = by_pace(Traffic {
        nodes: 3,
        weights: &[6.0, 3.0, 1.0],
        ..UNLIMITED
    });
    assert_eq!(weighted.limits, [None; 3]);
    for (share, weight) in weighted.shares.iter().zip([0.6, 0.3, 0.1]) {
        assert!((share - weight).abs() < 0.07, "{weighted:?}");
    }
}

#[test]
fn cheap_requests_do_not_wait_behind_costly_ones_whether_or_not_the_path_tells() {
    for has_telling_paths in [true, false] {
        let single_workers = Traffic {
            nodes: 10,
            behavior: |_, _| Behavior::with_workers(1),
            rate: |_| 100.0,
            mean_work: 0.04,
            spread: 0.3,
            costly: 0.02,
            has_telling_paths,
            duration: 60.0,
            ..USUAL
        };
        assert_p99_within(single_workers, 0.5);
    }
}

#[test]
fn a_slow_or_pausing_node_hurts_few_requests() {
    let slow: fn(usize, f64) -> Behavior =
        |node, time| Behavior::with_workers(3).slowed(if node == 2 && time > 7.0 { 8.0 } else { 1.0 });
    let pausing: fn(usize, f64) -> Behavior = |node, time| {
        let is_paused = node == 2 && time > 7.0 && time % 5.0 < 1.5;
        Behavior::with_workers(3).slowed(if is_paused { f64::INFINITY } else { 1.0 })
    };
    for behavior in [slow, pausing] {
        let (ours, plain) = compare(Traffic {
            behavior,
            rate: |_| 110.0,
            ..USUAL
        });
        assert!(ours.hurt_percent <= 0.5 * plain.hurt_percent, "{ours:?}\n{plain:?}");
    }
}

#[test]
fn a_node_that_keeps_pausing_is_avoided_between_its_pauses() {
    let pausing = Traffic {
        behavior: |node, time| {
            let is_paused = node == 0 && time > 1.0 && time % 3.0 < 0.7;
            Behavior::with_workers(8).slowed(if is_paused { f64::INFINITY } else { 1.0 })
        },
        rate: |_| 300.0,
        ..USUAL
    };
    for seed in 1..=6 {
        let shares = simulate(pausing, Strategy::HealthScore, seed).shares;
        assert!(shares[0] < 0.06, "{shares:?}");
    }
}

#[test]
fn a_node_that_has_paused_gets_its_share_again_and_is_not_spared_in_overload() {
    let paused_once: fn(usize, f64) -> Behavior = |node, time| {
        let is_paused = node == 0 && (5.0..6.0).contains(&time);
        Behavior::with_workers(3).slowed(if is_paused { f64::INFINITY } else { 1.0 })
    };
    let recovered = by_pace(Traffic {
        behavior: paused_once,
        duration: 120.0,
        ..USUAL
    });
    assert!(recovered.shares[0] > 0.16, "{recovered:?}");

    let overloaded = by_pace(Traffic {
        behavior: paused_once,
        ..OVERLOAD
    });
    assert!(overloaded.goodput > 0.9 * CAPACITY, "{overloaded:?}");
}

#[test]
fn a_node_that_was_slow_gets_its_share_again() {
    let recovered = by_pace(Traffic {
        behavior: |node, time| {
            Behavior::with_workers(3).slowed(if node == 0 && (3.0..6.0).contains(&time) {
                8.0
            } else {
                1.0
            })
        },
        rate: |_| 60.0,
        duration: 150.0,
        ..USUAL
    });
    assert!(recovered.shares[0] > 0.14, "{recovered:?}");
}

#[test]
fn hiccups_of_the_machine_leave_fast_nodes_their_shares() {
    let stalling = Traffic {
        peers: 1,
        nodes: 3,
        behavior: |_, time| {
            Behavior::with_workers(usize::MAX).slowed(if time % 0.7 > 0.68 { f64::INFINITY } else { 1.0 })
        },
        rate: |_| 1_000.0,
        duration: 2.0,
        mean_work: 0.001,
        spread: 0.3,
        ..USUAL
    };
    for seed in 1..=6 {
        let shares = simulate(stalling, Strategy::HealthScore, seed).shares;
        assert!(shares.iter().all(|share| (0.28..0.39).contains(share)), "{shares:?}");
    }
}

#[test]
fn a_pool_of_short_requests_avoids_its_slow_and_failing_nodes_even_if_they_are_many() {
    let ailing = by_pace(Traffic {
        peers: 1,
        nodes: 8,
        behavior: |node, _| Behavior {
            refusals: f64::from(node < 2),
            ..Behavior::with_workers(usize::MAX).slowed(if node < 4 { 10.0 } else { 1.0 })
        },
        rate: |_| 2_000.0,
        duration: 4.0,
        mean_work: 0.002,
        patience: 0.5,
        ..USUAL
    });
    assert!(ailing.shares[..4].iter().sum::<f64>() < 0.05, "{ailing:?}");
}

#[test]
fn a_node_that_becomes_slow_is_noticed_among_routine_responses() {
    let slowed = by_pace(Traffic {
        peers: 1,
        nodes: 4,
        behavior: |node, time| {
            Behavior::with_workers(usize::MAX).slowed(if node == 0 && time > 1.0 { 20.0 } else { 1.0 })
        },
        rate: |_| 500.0,
        duration: 5.0,
        mean_work: 0.002,
        patience: 0.5,
        ..USUAL
    });
    assert!(slowed.hurt_percent < 2.0, "{slowed:?}");
}

#[test]
fn a_node_that_fails_at_once_hurts_hardly_any_request() {
    let flaky = by_pace(Traffic {
        behavior: |node, time| Behavior {
            refusals: if node == 1 && time > 7.0 { 0.4 } else { 0.0 },
            ..Behavior::with_workers(3)
        },
        rate: |_| 110.0,
        ..USUAL
    });
    assert!(flaky.failed_percent <= 0.1, "{flaky:?}");
}

#[test]
fn a_pool_without_reads_avoids_a_failing_node_and_uses_it_again_within_a_minute() {
    let of_writes = |behavior| {
        by_pace(Traffic {
            nodes: 3,
            behavior,
            rate: |_| 10.0,
            reads_in_ten: 0,
            duration: 300.0,
            ..USUAL
        })
    };
    let failing = of_writes(|node, time| Behavior {
        refusals: f64::from(node == 1 && time > 5.0),
        ..Behavior::with_workers(9)
    });
    assert!(failing.failed_percent < 1.0, "{failing:?}");

    let recovered = of_writes(|node, time| Behavior {
        refusals: f64::from(node == 1 && (5.0..10.0).contains(&time)),
        ..Behavior::with_workers(9)
    });
    assert!(recovered.shares[1] > 0.25, "{recovered:?}");
}

#[test]
fn a_node_that_refuses_at_once_attracts_no_traffic() {
    let refusing = by_pace(Traffic {
        behavior: |node, _| Behavior {
            refusals: if node == 1 { 1.0 } else { 0.0 },
            status: 429,
            ..Behavior::with_workers(3)
        },
        rate: |_| 110.0,
        ..USUAL
    });
    assert!(refusing.failed_percent < 5.0, "{refusing:?}");
}

#[test]
fn requests_that_fail_everywhere_make_no_node_look_bad() {
    assert_p99_within(
        Traffic {
            broken: 0.08,
            rate: |_| 150.0,
            ..USUAL
        },
        1.05,
    );
}

#[test]
fn in_overload_the_nodes_work_for_clients_that_still_wait() {
    for peers in [1, 3] {
        let (ours, plain) = compare(Traffic { peers, ..OVERLOAD });
        assert!(
            ours.goodput > 0.9 * CAPACITY && ours.median_ms < 1_000.0 * OVERLOAD.patience / 3.0,
            "{ours:?}"
        );
        assert!(plain.goodput < 0.4 * CAPACITY, "{plain:?}");
    }
}

#[test]
fn peers_that_hear_nothing_of_each_other_keep_the_nodes_useful_in_a_long_overload() {
    let apart = by_pace(Traffic {
        shares_reports: false,
        duration: 60.0,
        ..OVERLOAD
    });
    assert!(apart.goodput > 0.9 * CAPACITY, "{apart:?}");
}

#[test]
fn peers_that_start_in_an_overload_serve_at_capacity_after_two_seconds() {
    for rate in [|_| 300.0, |_| 600.0] {
        let from_the_start = by_pace(Traffic {
            rate,
            patience: 1.0,
            duration: 12.0,
            ..USUAL
        });
        assert!(from_the_start.goodput > 0.85 * CAPACITY, "{from_the_start:?}");
    }
}

#[test]
fn no_request_is_refused_once_an_overload_is_over() {
    let earlier = by_pace(Traffic {
        rate: |time| if (3.0..8.0).contains(&time) { 400.0 } else { 150.0 },
        duration: 60.0,
        ..OVERLOAD
    });
    assert!(earlier.failed_percent <= 0.0, "{earlier:?}");
}

#[test]
fn the_refusals_of_a_small_pool_do_not_keep_an_overload_going() {
    let earlier = by_pace(Traffic {
        peers: 1,
        nodes: 2,
        behavior: |_, _| Behavior::with_workers(1),
        rate: |time| if (5.0..8.0).contains(&time) { 300.0 } else { 80.0 },
        mean_work: 0.02,
        patience: 0.6,
        duration: 80.0,
        ..USUAL
    });
    assert!(earlier.failed_percent <= 0.1, "{earlier:?}");
}

#[test]
fn one_browser_that_leaves_a_page_is_no_overload() {
    let is_overloaded_after = |gap: Duration| {
        let pace = PoolPace::default();
        let mut now = sys::now();
        for _ in 0..100 {
            now += gap;
            pace.count_departure_from_queue(Duration::from_millis(300), now);
        }
        pace.is_overloaded(now)
    };
    assert!(!is_overloaded_after(Duration::from_micros(100)));
    assert!(is_overloaded_after(Duration::from_millis(1)));
}

#[test]
fn only_pools_whose_counts_outlast_a_report_are_shared() {
    let is_shared = |time_ms: u64, rate: f32| {
        let pool = PoolPace::default();
        let node = NodePace::default();
        let now = sys::now();
        assert!(!pool.is_worth_sharing(rate, now));
        let work = pool.begin(&node, &Work::new(RequestKind::of(b"GET", b"/"), true), now);
        let sample = work.sample(200, Duration::from_millis(time_ms), false);
        pool.record_response(&node, NodeKey::of_name(&"n".parse().unwrap()), 1, sample, now);
        pool.is_worth_sharing(rate, now)
    };
    assert_eq!([2, 10, 80].map(|time_ms| is_shared(time_ms, 20.0)), [false, true, true]);
    assert_eq!(
        [2, 10, 80].map(|time_ms| is_shared(time_ms, 900.0)),
        [false, false, true]
    );
}

#[test]
fn a_slow_database_is_not_taken_for_a_limit() {
    let at_once: fn(usize, f64) -> Behavior =
        |_, time| Behavior::with_workers(usize::MAX).slowed(if time > 12.0 { 6.0 } else { 1.0 });
    let by_degrees: fn(usize, f64) -> Behavior =
        |_, time| Behavior::with_workers(usize::MAX).slowed(1.0 + (time - 10.0).max(0.0) / 3.0);
    for behavior in [at_once, by_degrees] {
        assert_p99_within(Traffic { behavior, ..USUAL }, 1.15);
    }
}

#[test]
fn long_polls_and_pages_that_call_their_own_pool_hold_nothing_back() {
    assert_p99_within(
        Traffic {
            polls: 0.25,
            rate: |_| 190.0,
            ..USUAL
        },
        1.1,
    );
    assert_p99_within(Traffic { nested: 0.6, ..USUAL }, 1.2);
}

#[test]
fn long_polls_that_begin_late_or_share_their_path_hold_nothing_back() {
    for peers in [1, 3] {
        let beginning_late = Traffic {
            peers,
            polls: 0.2,
            polls_from: 15.0,
            poll_time: 4.0,
            rate: |_| 140.0,
            patience: 1.0,
            ..USUAL
        };
        assert_p99_within(beginning_late, 1.2);
        let on_one_path = Traffic {
            polls_from: 0.0,
            has_telling_paths: false,
            patience: 10.0,
            ..beginning_late
        };
        assert_p99_within(on_one_path, 1.2);
    }
}

#[test]
fn nodes_that_get_more_workers_get_more_requests_at_once() {
    let growing = Traffic {
        behavior: |_, time| Behavior::with_workers(if time < 15.0 { 2 } else { 30 }),
        rate: |time| if time < 15.0 { 90.0 } else { 400.0 },
        patience: 0.7,
        ..USUAL
    };
    assert_p99_within(growing, 1.2);
}

#[test]
fn patient_clients_lose_nothing_in_a_burst() {
    let rate = |time| if (12.0..12.6).contains(&time) { 900.0 } else { 130.0 };
    assert_p99_within(Traffic { rate, ..USUAL }, 1.1);
}

#[test]
fn a_service_that_grows_with_its_load_is_not_held_at_its_former_size() {
    let growing = Traffic {
        nodes: 1,
        behavior: |_, time| Behavior::with_workers([4, 16, 48][usize::from(time > 10.0) + usize::from(time > 20.0)]),
        rate: |time| [44.0, 170.0, 500.0][usize::from(time > 10.0) + usize::from(time > 20.0)],
        ..USUAL
    };
    assert_p99_within(growing, 1.2);
}

#[test]
fn peers_that_hear_nothing_of_each_other_are_as_good_as_least_connections() {
    let apart = Traffic {
        shares_reports: false,
        rate: |_| 150.0,
        ..USUAL
    };
    assert_p99_within(apart, 1.1);
}

#[test]
fn long_polls_that_never_end_neither_skew_the_shares_nor_look_like_an_overload() {
    for polls in [0.02, 0.9] {
        let watched = by_pace(Traffic {
            polls,
            poll_time: 1_000.0,
            rate: |_| 40.0,
            patience: 3.0,
            ..UNLIMITED
        });
        assert!(watched.failed_percent <= 0.0, "{watched:?}");
        assert!(
            watched.shares.iter().all(|share| (0.1..0.33).contains(share)),
            "{watched:?}"
        );
    }
}
