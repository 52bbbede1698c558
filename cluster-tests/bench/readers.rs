//! Measures how API reads and open dashboards affect traffic: the CPU time per request of the peer's worker, with and
//! without them.
//!
//! The worker has its own core. The peer's other threads share the second core with the load generator, the upstream
//! nodes and the readers. For the comparison, the readers read from another peer on that core. So the load generator
//! has the same CPU time in both cases, and the difference is what the worker loses.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::procfs;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::pause_until;
use evenkeel::sys;
use rustix::thread::Pid;
use serde_json::{Value, json};

use crate::contender::{Contender, Kind};
use crate::measure::Load;
use crate::origin::Origin;
use crate::table::Spread;
use crate::work::HTTP;
use crate::{Arguments, LOAD_CORE, PROXY_CORE, WARM_UP, machine};

/// The paths to read in turn, which scripts poll.
const PATHS: [&str; 4] = ["/api/v1/cluster", "/api/v1/nodes", "/api/v1/pools", "/api/v1/lb/status"];
/// Number of readers. Each has one kept connection and an equal share of the reads.
const READERS: u32 = 4;

/// The files that a browser loads with the first page.
const ASSETS: [&str; 2] = ["/ui/style.css", "/ui/script.js"];
/// The pages of a dashboard, in the order in which its reader opens them.
const PAGES: [&str; 5] = ["/ui/", "/ui/nodes", "/ui/pools/bench", "/ui/peers", "/ui/events"];
/// Interval at which an open page updates itself.
const PAGE_REFRESH: Duration = Duration::from_secs(2);
/// Number of updates after which a reader opens the next page.
const UPDATES_OF_PAGE: usize = 3;

/// The results of one round: with reads from the measured peer, and with reads from the other one.
struct Round {
    read_cpu_us: f64,
    quiet_cpu_us: f64,
    reads_per_second: f64,
    pages_per_second: f64,
}

/// Runs the measurement and prints the result; returns `None` if a peer does not start.
pub(crate) fn run(reads: u32, arguments: &Arguments, binary: &Path, origin: &Origin) -> Option<Value> {
    let start = || Contender::start(Kind::Evenkeel, binary, HTTP, origin);
    let (measured, other) = (start()?, start()?);
    let (peer, other) = (measured.peer()?, other.peer()?);
    bind_threads(peer.pid(), PROXY_CORE);
    bind_threads(other.pid(), LOAD_CORE);
    let load = |time: Duration, read: SocketAddr| {
        let began = sys::now();
        let (is_over, done, pages) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
        let worker = || procfs::cpu_time_of_threads(peer.pid(), "worker-0");
        thread::scope(|scope| {
            for _ in 0..READERS {
                scope.spawn(|| reader(read, reads / READERS, &is_over, &done));
            }
            for number in 0..arguments.dashboards {
                let first = began + PAGE_REFRESH * number / arguments.dashboards;
                let (is_over, pages) = (&is_over, &pages);
                scope.spawn(move || dashboard(read, first, is_over, pages));
            }
            let before = worker();
            let load = Load {
                work: HTTP,
                origin,
                connections: arguments.connections,
                time,
                rate: None,
            };
            let requests = load.measure(&measured).requests;
            let cpu_us = (worker() - before).as_secs_f64() * 1e6 / requests as f64;
            is_over.store(true, Ordering::Relaxed);
            let per_second = |count: &AtomicU64| count.load(Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64();
            (cpu_us, per_second(&done), per_second(&pages))
        })
    };
    load(WARM_UP, other.api());
    let time = arguments.seconds;
    let rounds: Vec<Round> = (0..arguments.rounds)
        .map(|round| {
            // Alternate the order, as when proxies are compared.
            let first_quiet = (round % 2 == 0).then(|| load(time, other.api()));
            let (read_cpu_us, reads_per_second, pages_per_second) = load(time, peer.api());
            let (quiet_cpu_us, ..) = first_quiet.unwrap_or_else(|| load(time, other.api()));
            Round {
                read_cpu_us,
                quiet_cpu_us,
                reads_per_second,
                pages_per_second,
            }
        })
        .collect();
    let spread = |of: &dyn Fn(&Round) -> f64| Spread::of(rounds.iter().map(of).collect()).expect("there is a round");
    let (read, quiet) = (spread(&|round| round.read_cpu_us), spread(&|round| round.quiet_cpu_us));
    // The throughput of a core is the inverse of the CPU time per request.
    let lost = spread(&|round| 100.0 * (1.0 - round.quiet_cpu_us / round.read_cpu_us));
    let reached = spread(&|round| round.reads_per_second);
    let pages = spread(&|round| round.pages_per_second);
    cluster_tests::report::line(&format!(
        "\nreads of the API beside requests: {} rounds, median (least to greatest)\n\
         reads a second, of {reads}: {}\n\
         pages a second of {} open dashboards: {}\n\
         CPU of the worker a request, µs, while the API is read: {}\n\
         while that of another peer is: {}\n\
         what the worker's core loses, percent: {}",
        rounds.len(),
        reached.text(),
        arguments.dashboards,
        pages.text(),
        read.text(),
        quiet.text(),
        lost.text()
    ));
    Some(json!({
        "reads_per_second": reached.json(),
        "dashboards": arguments.dashboards,
        "pages_per_second": pages.json(),
        "worker_cpu_us_read": read.json(),
        "worker_cpu_us_quiet": quiet.json(),
        "lost_percent": lost.json(),
    }))
}

/// Binds a peer's worker to a core, and its other threads to the core of the load generator.
fn bind_threads(pid: u32, worker_core: usize) {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process is running");
    for thread in threads.filter_map(|thread| Some(thread.ok()?.path())) {
        let name = std::fs::read_to_string(thread.join("comm")).unwrap_or_default();
        let core = if name.starts_with("worker-") {
            worker_core
        } else {
            LOAD_CORE
        };
        let id = thread
            .file_name()
            .and_then(|id| id.to_str()?.parse().ok())
            .and_then(Pid::from_raw);
        // The thread may have ended.
        let _ = id.map(|id| machine::bind_thread(Some(id), core));
    }
}

/// Reads from the API at this rate until `is_over` is set. Late reads are made up for.
fn reader(api: SocketAddr, per_second: u32, is_over: &AtomicBool, done: &AtomicU64) {
    machine::bind_thread(None, LOAD_CORE).expect("can bind the thread to the core of the load");
    let mut raw = RawClient::connect(api);
    let began = sys::now();
    for number in 0_u32.. {
        if is_over.load(Ordering::Relaxed) {
            return;
        }
        pause_until(began + Duration::from_secs(1) * number / per_second.max(1));
        let path = PATHS[number as usize % PATHS.len()];
        let response = raw
            .request(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"))
            .expect("the API responds");
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        done.fetch_add(1, Ordering::Relaxed);
    }
}

/// Keeps a dashboard open until `is_over` is set: loads a page with its files at the time `first`, updates it at the
/// interval of the script, and opens the next page from time to time.
fn dashboard(api: SocketAddr, first: Instant, is_over: &AtomicBool, pages: &AtomicU64) {
    /// Longest time until the thread notices the end.
    const POLL_INTERVAL: Duration = Duration::from_millis(20);
    machine::bind_thread(None, LOAD_CORE).expect("can bind the thread to the core of the load");
    let mut raw = RawClient::connect(api);
    let mut get = |path: &str, fields: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{fields}\r\n");
        let response = raw.request(request).expect("the API responds");
        assert_eq!(response.status, 200, "{path}: {}", response.text());
    };
    let mut due = first;
    for update in 0.. {
        while sys::now() < due {
            if is_over.load(Ordering::Relaxed) {
                return;
            }
            pause_until(due.min(sys::now() + POLL_INTERVAL));
        }
        if update == 0 {
            ASSETS.iter().for_each(|file| get(file, ""));
        }
        let is_new = update % UPDATES_OF_PAGE == 0;
        get(
            PAGES[update / UPDATES_OF_PAGE % PAGES.len()],
            if is_new { "" } else { "evenkeel-refresh: 1\r\n" },
        );
        pages.fetch_add(1, Ordering::Relaxed);
        due += PAGE_REFRESH;
    }
}
