//! Tests that no acknowledged write is lost or repeated while clients write through different peers and peers are
//! killed and cut off. Each write is conditional on what the client has read. The test compares only what the clients
//! were told.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Mutex, RwLock};
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use cluster_tests::api::{Api, ApiResponse, Request};
use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::environment::is_soak;
use cluster_tests::report;
use cluster_tests::turns::run_alone;
use cluster_tests::wait::{StopOnDrop, WAIT_TIMEOUT, pause, wait_for};
use evenkeel::sys;
use serde_json::json;

const PEERS: u8 = 5;
const CLIENTS: usize = 5;
/// Minimum number of kills and cuts.
const FAULTS_MIN: usize = 4;
/// Minimum number of acknowledged writes.
const WRITES: usize = 100;
const WRITES_SOAK: usize = 1_000;
/// Resource that all clients increment: a region, of which each client reads the capacity and writes the next number.
const COUNTER: &str = "/api/v1/regions/counter";
/// Time limit of a request, because a peer may be cut off or dead.
const RESPONSE_WITHIN: Duration = Duration::from_secs(7);
/// Time for which a write with an unknown outcome is repeated before the test fails.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);

/// Write that was acknowledged to a client.
#[derive(Clone, Debug)]
struct AcknowledgedWrite {
    client: usize,
    /// The written number, which is one more than the client had read.
    value: u64,
    revision: u64,
    /// Number of times that the request was sent.
    sent: usize,
}

/// API of each peer, or `None` while the peer is down.
type Apis = RwLock<Vec<Option<Api>>>;

struct Client<'s> {
    number: usize,
    apis: &'s Apis,
    rng: fastrand::Rng,
}

impl Client<'_> {
    /// Sends a request to a random peer. Returns `None` if there is no response.
    fn send(&mut self, request: &Request<'_>) -> Option<ApiResponse> {
        let peer = self.rng.usize(0..usize::from(PEERS));
        let api = self.apis.read().expect("no thread panics with the lock")[peer].clone()?;
        api.request(request, RESPONSE_WITHIN).ok()
    }

    /// Reads the counter: its value and its ETag.
    fn read(&mut self) -> Option<(u64, String)> {
        let response = self
            .send(&Request::get(COUNTER))
            .filter(|response| response.status == 200)?;
        let value = response.json["capacity"].as_str()?.strip_suffix("/s")?.parse().ok()?;
        Some((value, response.etag?))
    }

    /// Increments the counter if no other client did. Returns `None` if another client was faster, or the counter could
    /// not be read.
    fn increment(&mut self) -> Option<AcknowledgedWrite> {
        let (current, etag) = self.read()?;
        let value = current + 1;
        let id = format!("{}-{:x}", self.number, self.rng.u128(..));
        let request = Request::write("PUT", COUNTER, json!({ "capacity": format!("{value}/s") }))
            .field("If-Match", &etag)
            .field("Idempotency-Key", &id);
        let began_at = sys::now();
        // After the first attempt the client does not know whether the write was committed. It finds out by sending it
        // again, through any peer.
        for sent in 1.. {
            match self.send(&request) {
                Some(response) if response.status == 200 => {
                    let revision = response.json["revision"].as_u64().expect("a write has a revision");
                    return Some(AcknowledgedWrite {
                        client: self.number,
                        value,
                        revision,
                        sent,
                    });
                }
                Some(response) if response.status == 412 => return None,
                Some(response) => assert_eq!(response.status, 503, "{}", response.json),
                None => {}
            }
            assert!(
                began_at.elapsed() < SETTLED_WITHIN,
                "no peer knows the outcome of write {id}"
            );
            pause(Duration::from_millis(50));
        }
        None
    }
}

/// Kills and cuts off random peers until the test is over. A majority always remains, or is back soon.
fn disturb_peers(cluster: &mut Cluster, apis: &Apis, is_over: impl Fn() -> bool) -> (usize, usize) {
    let mut rng = fastrand::Rng::with_seed(4);
    let (mut kills, mut cuts) = (0, 0);
    while kills + cuts < FAULTS_MIN || !is_over() {
        pause(Duration::from_millis(500));
        let victim = rng.usize(0..usize::from(PEERS));
        // Selects the leader half of the time.
        let victim = match rng.bool().then(|| cluster.leader_at(victim)).flatten() {
            Some((leader, _)) => leader,
            None => victim,
        };
        if rng.bool() {
            kills += 1;
            apis.write().expect("no thread panics with the lock")[victim] = None;
            cluster.restart_peer(victim);
            apis.write().expect("no thread panics with the lock")[victim] = Some(cluster.api(victim));
        } else {
            cuts += 1;
            let companion = (victim + 1) % usize::from(PEERS);
            for other in (0..usize::from(PEERS)).filter(|peer| *peer != victim && *peer != companion) {
                cluster.network().cut(victim, other);
                cluster.network().cut(companion, other);
            }
            pause(Duration::from_millis(1_500));
            cluster.network().heal();
        }
    }
    (kills, cuts)
}

#[test]
#[ignore = "system: needs root"]
fn no_conditional_write_is_lost_or_repeated_while_peers_are_killed_and_cut_off() {
    run_alone(|| {
        let mut cluster = Cluster::start(Shape {
            peers: PEERS,
            nodes: 1,
            preset: "lan",
            health: None,
        });
        let response = cluster.send(0, &Request::write("PUT", COUNTER, json!({ "capacity": "1/s" })));
        assert_eq!(response.status, 201, "{}", response.json);
        let apis: Apis = RwLock::new((0..usize::from(PEERS)).map(|peer| Some(cluster.api(peer))).collect());
        let acknowledged = Mutex::new(Vec::new());
        let (count, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
        let writes = if is_soak() { WRITES_SOAK } else { WRITES };
        let began_at = sys::now();
        let (kills, cuts) = std::thread::scope(|scope| {
            let stopping = StopOnDrop(&stop);
            let clients: Vec<_> = (0..CLIENTS)
                .map(|number| {
                    let (apis, acknowledged, count, stop) = (&apis, &acknowledged, &count, &stop);
                    scope.spawn(move || {
                        let mut client = Client {
                            number,
                            apis,
                            rng: fastrand::Rng::with_seed(number as u64),
                        };
                        while !stop.load(SeqCst) {
                            if let Some(written) = client.increment() {
                                count.fetch_add(1, SeqCst);
                                acknowledged
                                    .lock()
                                    .expect("no thread panics with the lock")
                                    .push(written);
                            }
                        }
                    })
                })
                .collect();
            // Only a client that has panicked is finished.
            let is_over = || count.load(SeqCst) >= writes || clients.iter().any(ScopedJoinHandle::is_finished);
            // Runs on this thread because a process ends with the thread that started it.
            let counts = disturb_peers(&mut cluster, &apis, is_over);
            drop(stopping);
            for client in clients {
                client.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            }
            counts
        });
        let took = began_at.elapsed();
        let acknowledged = acknowledged.into_inner().expect("no thread panics with the lock");

        // Orders the acknowledged writes by revision: each number must be one more than the one before.
        let by_revision: BTreeMap<u64, &AcknowledgedWrite> =
            acknowledged.iter().map(|written| (written.revision, written)).collect();
        assert_eq!(by_revision.len(), acknowledged.len(), "one revision is one write");
        let values: Vec<u64> = by_revision.values().map(|written| written.value).collect();
        let expected: Vec<u64> = (2..2 + acknowledged.len() as u64).collect();
        if let Some(at) = (0..values.len()).find(|&at| values[at] != expected[at]) {
            let nearby_writes: Vec<_> = by_revision.values().skip(at.saturating_sub(3)).take(7).collect();
            panic!("the history is not linear: {nearby_writes:?}");
        }
        // All peers must have the last number.
        let last = format!("{}/s", expected.last().expect("there were writes"));
        wait_for("all peers to have the last acknowledged number", WAIT_TIMEOUT, || {
            (0..usize::from(PEERS))
                .all(|peer| cluster.json(peer, COUNTER)["capacity"] == last.as_str())
                .then_some(())
        });
        let repeated = acknowledged.iter().filter(|written| written.sent > 1).count();
        let by_client: Vec<usize> = (0..CLIENTS)
            .map(|client| acknowledged.iter().filter(|written| written.client == client).count())
            .collect();
        report::figure(
            "writes acknowledged, by client",
            format!("{} {by_client:?} in {took:?}", acknowledged.len()),
        );
        report::figure(
            "peers killed, pairs of peers cut off; writes sent more than once",
            format!("{kills}, {cuts}; {repeated}"),
        );
    });
}
