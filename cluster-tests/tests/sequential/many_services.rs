//! Runs many services with embedded peers, with calls and restarts, and measures what each peer costs.
//!
//! `EVENKEEL_SOAK_PEERS` (50), `EVENKEEL_SOAK_PRESET` (`wan` or `lan`) and `EVENKEEL_SOAK_MINUTES` (10) set the size.
//! `EVENKEEL_TEST_BINARY` and `EVENKEEL_TEST_SERVICE` name optimized programs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::{Duration, Instant};

use cluster_tests::loopback::Loopback;
use cluster_tests::peer::Peer;
use cluster_tests::process::{Process, Spawn};
use cluster_tests::raw::get_once;
use cluster_tests::turns::run_alone;
use cluster_tests::wait::{pause, wait_for};
use cluster_tests::{binary, environment, ports, procfs, report};
use evenkeel::sys;
use rustix::process::Signal;

const RESTART_INTERVAL: Duration = Duration::from_secs(15);
const CALL_PAUSE: Duration = Duration::from_millis(20);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
/// The beginning of the id of a service. Four digits follow.
const ID_PREFIX: &str = "soak-";

fn setting<T: FromStr>(name: &str, default: T) -> T {
    let Some(value) = environment::variable(name) else {
        return default;
    };
    value
        .to_string_lossy()
        .parse()
        .unwrap_or_else(|_| panic!("{name} is invalid"))
}

struct SoakService {
    id: String,
    address: SocketAddr,
    process: Process,
}

impl SoakService {
    fn is_serving(&self) -> bool {
        self.process.log().contains("Serving at")
    }
}

/// What one peer has logged about services. A log has every removal, however short.
#[derive(Default)]
struct ObserverLog {
    read_bytes: usize,
    services: BTreeSet<String>,
}

/// The resources of one peer since its first sample.
struct PeerCost {
    since: Instant,
    cpu_before: Duration,
    span: Duration,
    cpu: Duration,
    resident_bytes: u64,
    own_bytes: u64,
}

#[derive(Default)]
struct ServiceFleet {
    settings: String,
    ordinary: Vec<(String, Peer)>,
    services: VecDeque<SoakService>,
    /// Services that were told to stop.
    leaving: Vec<SoakService>,
    started: usize,
    logs: BTreeMap<String, ObserverLog>,
    costs: BTreeMap<String, PeerCost>,
    /// The last count of bytes by sender and receiver.
    link_bytes: BTreeMap<(String, String), u64>,
    sent_bytes: BTreeMap<String, u64>,
    calls: usize,
    failed_calls: Vec<String>,
    false_deaths: Vec<String>,
    dropped: Vec<String>,
}

impl ServiceFleet {
    fn start_service(&mut self) {
        self.started += 1;
        let id = format!("{ID_PREFIX}{:04}", self.started);
        let address = ports::free();
        let process = Spawn::new(id.clone(), &binary::test_service(), Signal::KILL)
            .args([id.as_str(), "stock", &address.to_string(), &self.settings])
            .start(tempfile::tempdir().expect("a folder"));
        self.services.push_back(SoakService { id, address, process });
    }

    /// Replaces the oldest service. Every second one is killed.
    fn restart_service(&mut self) {
        self.read_logs();
        let mut old = self.services.pop_front().expect("a service");
        if self.started.is_multiple_of(2) {
            old.process.kill();
        } else {
            old.process.signal(Signal::TERM);
        }
        self.leaving.push(old);
        self.leaving.retain_mut(|service| service.process.exited().is_none());
        self.start_service();
    }

    /// Lets the services call their pool in turn.
    fn call_until(&mut self, end: Instant) {
        let callers: Vec<_> = self.services.iter().filter(|service| service.is_serving()).collect();
        while sys::now() < end {
            let caller = callers[self.calls % callers.len()];
            self.calls += 1;
            let text = get_once(caller.address, "/stock").map(|response| response.text());
            let expected = format!("{} {ID_PREFIX}", caller.id);
            if !text.as_ref().is_some_and(|text| text.starts_with(&expected)) {
                self.failed_calls.push(format!("{}: {text:?}", caller.id));
            }
            pause(CALL_PAUSE);
        }
    }

    /// Reads the new lines of all logs. Returns true if every peer has exactly the living services.
    fn read_logs(&mut self) -> bool {
        let living: BTreeSet<String> = self.services.iter().map(|service| service.id.clone()).collect();
        let of_ordinary = self.ordinary.iter().map(|(id, peer)| (id, peer.log()));
        let of_services = self.services.iter().map(|service| (&service.id, service.process.log()));

        let mut is_agreed = true;
        for (observer, text) in of_ordinary.chain(of_services) {
            let log = self.logs.entry(observer.clone()).or_default();
            let end = text.rfind('\n').unwrap_or_default();
            for line in text[log.read_bytes..end].lines() {
                let service = line
                    .rfind(ID_PREFIX)
                    .and_then(|at| line.get(at..at + ID_PREFIX.len() + 4));
                // Ordinary peers never stop.
                let is_living = service.is_none_or(|id| living.contains(id));
                if is_living && line.contains("A peer is dead") {
                    self.false_deaths.push(format!("{observer}: {line}"));
                }

                let Some(service) = service else { continue };
                if line.contains("Discovered a node") {
                    log.services.insert(service.to_owned());
                } else if line.contains("A discovered node is gone") {
                    log.services.remove(service);
                    if is_living {
                        self.dropped.push(format!("{observer}: {line}"));
                    }
                }
            }
            log.read_bytes = end;
            is_agreed &= log.services == living;
        }
        is_agreed
    }

    fn wait_for_agreement(&mut self) {
        wait_for("exactly the living services at every peer", CHANGE_TIMEOUT, || {
            // Reading all logs more often would take CPU time from the peers.
            pause(Duration::from_secs(1));
            self.read_logs().then_some(())
        });
    }

    fn sample_costs(&mut self) {
        self.sample_traffic();

        let of_ordinary = self.ordinary.iter().map(|(id, peer)| (id, peer.pid()));
        let of_services = self.services.iter().map(|service| (&service.id, service.process.pid()));
        for (id, pid) in of_ordinary.chain(of_services) {
            let cpu = procfs::cpu_time(pid);
            if !self.costs.contains_key(id) {
                self.sent_bytes.insert(id.clone(), 0);
            }
            let cost = self.costs.entry(id.clone()).or_insert(PeerCost {
                since: sys::now(),
                cpu_before: cpu,
                span: Duration::ZERO,
                cpu: Duration::ZERO,
                resident_bytes: 0,
                own_bytes: 0,
            });
            cost.span = cost.since.elapsed();
            cost.cpu = cpu.saturating_sub(cost.cpu_before);
            cost.resident_bytes = procfs::resident_bytes(pid);
            cost.own_bytes = cost.resident_bytes.saturating_sub(procfs::resident_file_bytes(pid));
        }
    }

    /// Adds up the UDP payload that peers have sent. Of an ordinary peer, it counts what the services have received.
    fn sample_traffic(&mut self) {
        let mut record = |from: &str, to: &str, bytes: u64| {
            let before = self
                .link_bytes
                .insert((from.to_owned(), to.to_owned()), bytes)
                .unwrap_or_default();
            // A new connection counts from zero.
            *self.sent_bytes.entry(from.to_owned()).or_default() += bytes.checked_sub(before).unwrap_or(bytes);
        };

        for service in &self.services {
            let Some(response) = get_once(service.address, "/links") else {
                continue;
            };
            let links: Vec<(String, u64, u64)> = serde_json::from_str(&response.text()).expect("a list of links");
            for (other, sent, received) in links {
                record(&service.id, &other, sent);
                if !other.starts_with(ID_PREFIX) {
                    record(&other, &service.id, received);
                }
            }
        }
    }

    fn report(&self) {
        for (id, cost) in self.costs.iter().filter(|(_, cost)| cost.span >= RESTART_INTERVAL) {
            let seconds = cost.span.as_secs_f64();
            let figures = format!(
                "{:.1?} of CPU in {seconds:.0} s ({:.2} %), {} KiB resident, {} KiB without files, sends {:.0} B/s",
                cost.cpu,
                100.0 * cost.cpu.as_secs_f64() / seconds,
                cost.resident_bytes / 1_024,
                cost.own_bytes / 1_024,
                self.sent_bytes[id] as f64 / seconds
            );
            report::figure(id, figures);
        }

        report::figure("restarts", self.started - self.services.len());
        report::figure("calls", self.calls);
        for (name, cases) in [
            ("failed calls", &self.failed_calls),
            ("false deaths", &self.false_deaths),
            ("living services dropped", &self.dropped),
        ] {
            report::figure(name, cases.len());
            for case in cases.iter().take(10) {
                report::line(case);
            }
        }
    }
}

#[test]
#[ignore = "soak: takes ten minutes, and needs optimized programs"]
fn soak_many_services_with_calls_and_restarts_drop_no_living_one() {
    run_alone(|| {
        let cluster = Loopback::new(3).with_peer_lines("workers = 1\n");
        let cluster = match setting("EVENKEEL_SOAK_PRESET", "wan".to_owned()).as_str() {
            "wan" => cluster,
            "lan" => cluster.with_short_timers(),
            other => panic!("the preset is {other}; use wan or lan"),
        };
        let mut fleet = ServiceFleet {
            settings: cluster.settings_of_transient_peer(),
            ..ServiceFleet::default()
        };
        let program = binary::evenkeel();
        let sections =
            "[api]\nlisten = '127.0.0.1:0'\n[[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\npool = 'stock'\n";
        let peers = cluster.start(&[program.as_path(); 3], sections);
        for (number, peer) in peers.into_iter().enumerate() {
            peer.wait_for_first_commit();
            fleet.ordinary.push((cluster.id(number), peer));
        }

        for number in 0..setting("EVENKEEL_SOAK_PEERS", 50_usize) {
            // Five start at a time, as in a rollout.
            if let Some(earlier) = number.checked_sub(5) {
                wait_for("a start", CHANGE_TIMEOUT, || {
                    fleet.services[earlier].is_serving().then_some(())
                });
            }
            fleet.start_service();
        }
        fleet.wait_for_agreement();
        fleet.sample_costs();

        let end = sys::now() + Duration::from_secs(60 * setting("EVENKEEL_SOAK_MINUTES", 10_u64));
        while sys::now() < end {
            fleet.restart_service();
            fleet.call_until(sys::now() + RESTART_INTERVAL);
            fleet.sample_costs();
        }

        fleet.read_logs();
        fleet.report();
        // This also proves that the logs show removals.
        fleet.wait_for_agreement();
        assert_eq!(fleet.dropped.first(), None, "a living service was dropped");

        // Calls run one at a time, so a service that stops can break at most one.
        let restarts = fleet.started - fleet.services.len();
        let failed = fleet.failed_calls.len();
        assert!(failed <= restarts, "{failed} calls have failed in {restarts} restarts");
    });
}
