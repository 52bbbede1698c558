//! What a limit costs a request: a check of a rate and a count of a connection, for few clients and for a million, from
//! one thread and from two at once. Prints nanoseconds a check, the mean of a run.
//!
//! `cargo bench --bench limit`

#![expect(clippy::print_stdout, reason = "it is there to print")]

use std::hash::RandomState;
use std::hint::black_box;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use evenkeel::sys::now;
use evenkeel_core::model::{ConnectionLimit, Ipv6Prefix, LimitKeySource, LimitPolicy, RateLimit};
use evenkeel_core::rate_limit::{CounterScope, LimitKey, Limiter};

const CHECKS: u32 = 2_000_000;
const ROUTE: CounterScope<'_> = CounterScope::Route(7);

fn main() {
    let per = LimitKeySource::Client(Ipv6Prefix::DEFAULT);
    let burst = NonZeroU32::new(20).expect("not 0");
    let rate = RateLimit::new(per.clone(), "10/s".parse().expect("a rate"), burst, 429).expect("a limit");
    let whole = RateLimit::new(
        LimitKeySource::Route,
        "1000000/s".parse().expect("a rate"),
        NonZeroU32::MIN,
        429,
    )
    .expect("a limit");
    let connections = ConnectionLimit {
        per,
        max: NonZeroU32::new(100).expect("not 0"),
        status: 429,
        policy: LimitPolicy::default(),
    };
    println!("limit: ns a check, mean of {CHECKS}");
    println!("{:34}{:>14}{:>14}", "", "one thread", "two threads");
    for (name, clients) in [("1 client", 1), ("1000 clients", 1_000), ("1000000 clients", 1_000_000)] {
        row(&format!("rate, {name}"), &|limiter, turn, now| {
            let _ = black_box(limiter.pass(ROUTE, &rate, client(turn, clients), now));
        });
    }
    let shared = RateLimit {
        policy: LimitPolicy {
            is_shared: true,
            ban: None,
        },
        ..rate.clone()
    };
    let open = RateLimit {
        rate: whole.rate,
        burst: NonZeroU32::new(1_000_000).expect("not 0"),
        ..shared.clone()
    };
    for (name, limit, clients) in [("1 client", &open, 1), ("1000000 clients", &shared, 1_000_000)] {
        row(&format!("rate of 3 peers, {name}"), &|limiter, turn, now| {
            if turn == 0 {
                limiter.set_peers(3);
            }
            let _ = black_box(limiter.pass(ROUTE, limit, client(turn, clients), now));
        });
    }
    row("rate of a route", &|limiter, _, now| {
        let _ = black_box(limiter.pass(ROUTE, &whole, LimitKey::All, now));
    });
    for (name, clients) in [("1 client", 1), ("1000 clients", 1_000)] {
        row(&format!("connections in and out, {name}"), &|limiter, turn, _| {
            drop(black_box(limiter.enter(ROUTE, &connections, client(turn, clients))));
        });
    }
    print_cost_of_reports(&shared);
}

/// Prints the time in which one peer takes a report of 10,000 clients and another one counts it, if both know a
/// million.
fn print_cost_of_reports(limit: &RateLimit) {
    const REPORTS: u32 = 50;
    let began = now();
    let peers = [(); 2].map(|()| Limiter::new(RandomState::new(), began));
    for limiter in &peers {
        limiter.set_peers(3);
        (0..1_000_000).for_each(|turn| _ = limiter.pass(ROUTE, limit, client(turn, 1_000_000), began));
    }
    let mut spent = Duration::ZERO;
    for report in 0..REPORTS {
        let at = began + Duration::from_millis(200) * report;
        (0..40_000).for_each(|turn| _ = peers[0].pass(ROUTE, limit, client(turn % 10_000, 1_000_000), at));
        let taking = now();
        for counts in peers[0].take_recent_use().rates {
            peers[1].charge(&counts, at);
        }
        spent += taking.elapsed();
    }
    println!("a report of 10000 clients, taken and counted: {:?}", spent / REPORTS);
}

fn client(turn: u32, clients: u32) -> LimitKey<'static> {
    // Scattered, as clients are.
    let number = turn.wrapping_mul(2_654_435_761) % clients;
    LimitKey::client(
        IpAddr::V6(Ipv6Addr::from(u128::from(number) << 64)),
        Ipv6Prefix::DEFAULT,
    )
}

type Check<'a> = &'a (dyn Fn(&Arc<Limiter>, u32, Instant) + Sync);

fn row(name: &str, check: Check<'_>) {
    println!("{name:34}{:>14}{:>14}", ns(check, 1), ns(check, 2));
}

/// Nanoseconds a check, where so many threads check at once.
fn ns(check: Check<'_>, threads: u32) -> u128 {
    let limiter = Arc::new(Limiter::new(RandomState::new(), now()));
    let start = Barrier::new(threads as usize);
    let times = std::thread::scope(|scope| {
        let of_thread = |thread: u32| {
            let (limiter, start) = (&limiter, &start);
            scope.spawn(move || {
                // As many clients are known as will be.
                (0..1_000_000).for_each(|turn| check(limiter, turn, now()));
                start.wait();
                let began = now();
                (0..CHECKS).for_each(|turn| check(limiter, turn.wrapping_add(thread), began));
                began.elapsed().as_nanos() / u128::from(CHECKS)
            })
        };
        let running: Vec<_> = (0..threads).map(of_thread).collect();
        running
            .into_iter()
            .map(|thread| thread.join().expect("a thread"))
            .collect::<Vec<_>>()
    });
    times.iter().sum::<u128>() / u128::from(threads)
}
