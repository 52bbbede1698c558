//! Tries to break each guarantee of the runner, with a part that does whatever a test sends to it.

use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use evenkeel_core::model::{Member, RegionName, Term};
use evenkeel_core::sys::{self, Rng};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::run::TIME_SLICE;
use super::*;
use crate::catalog::AppliedCatalog;
use crate::election::Leadership;
use crate::supervise::{ChildSpec, ChildStatus, ChildStatusBoard, Supervisor};

/// The longest wait for a condition. Only a failure reaches it.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An event that says what the part does with it.
struct Order(Box<Action>);
type Action = dyn FnOnce(&mut Step<Order>) + Send;

fn order(run: impl FnOnce(&mut Step<Order>) + Send + 'static) -> Order {
    Order(Box::new(run))
}

/// Everything that has happened, in order.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<&'static str>>>);

impl Log {
    fn add(&self, entry: &'static str) {
        self.0.lock().unwrap().push(entry);
    }

    /// Returns an event that adds an entry when the part handles it.
    fn event(&self, entry: &'static str) -> Order {
        let log = self.clone();
        order(move |_| log.add(entry))
    }

    fn entries(&self) -> Vec<&'static str> {
        self.0.lock().unwrap().clone()
    }

    async fn wait_for(&self, count: usize) -> Vec<&'static str> {
        let waiting = async {
            while self.entries().len() < count {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(TIMEOUT, waiting)
            .await
            .unwrap_or_else(|_| panic!("only {:?} has happened", self.entries()));
        self.entries()
    }
}

struct Obedient;

impl Part for Obedient {
    const NAME: &'static str = "obedient";
    type Setup = Log;
    type Event = Order;

    async fn start(_: PeerContext, log: Log) -> Result<Self, String> {
        log.add("started");
        Ok(Self)
    }

    fn on_event(&mut self, Order(run): Order, step: &mut Step<Order>) {
        run(step);
    }

    fn advance(&mut self, _: &mut Step<Order>) -> Option<Instant> {
        None
    }
}

/// A running part with two queues.
struct Fixture {
    context: PeerContext,
    log: Log,
    queues: [mpsc::Sender<Order>; 2],
    board: ChildStatusBoard,
    supervisor: Supervisor,
}

impl Fixture {
    async fn start(capacity: usize) -> Self {
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let ((context, _), log, inbox) = (
            PeerContext::new(own, AppliedCatalog::default()),
            Log::default(),
            Inbox::default(),
        );
        let queues = [(); 2].map(|()| inbox.add_queue(capacity, |order| order));
        let board = ChildStatusBoard::default();
        let supervisor = Supervisor::start(board.clone(), Rng::from_seed(1)).await.unwrap();
        supervisor
            .add(ChildSpec::part::<Obedient>(&context, log.clone(), inbox))
            .await
            .unwrap();
        Self {
            context,
            log,
            queues,
            board,
            supervisor,
        }
    }

    async fn send(&self, order: Order) {
        assert!(self.queues[0].send(order).await.is_ok());
    }

    fn status(&self) -> ChildStatus {
        self.board.children().remove(0)
    }

    /// Begins a write that hangs until the returned sender is dropped.
    async fn begin_write(&self) -> oneshot::Sender<()> {
        let ((release, released), log) = (oneshot::channel(), self.log.clone());
        let write = move || {
            log.add("writing");
            let _ = released.blocking_recv();
            log.add("written");
            log.event("sent")
        };
        self.send(order(|step| step.write(write))).await;
        self.log.wait_for(2).await;
        release
    }
}

#[tokio::test]
async fn an_effect_that_depends_on_a_write_follows_it_and_other_events_do_not_wait() {
    let part = Fixture::start(8).await;
    let release = part.begin_write().await;
    part.send(part.log.event("heartbeat")).await;
    assert_eq!(part.log.wait_for(3).await, ["started", "writing", "heartbeat"]);
    drop(release);
    assert_eq!(part.log.wait_for(5).await[3..], ["written", "sent"]);
}

#[tokio::test]
async fn no_write_of_a_killed_part_follows_the_start_of_its_successor() {
    let part = Fixture::start(8).await;
    let release = part.begin_write().await;
    assert!(part.supervisor.kill("obedient").await);
    let restarted = async {
        while part.status().restarts == 0 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, restarted).await.unwrap();
    part.send(part.log.event("waited")).await;
    // A successor that did not wait for the write would take the event in this time.
    sleep(Duration::from_millis(50)).await;
    assert_eq!(part.status().queue, Some(1));
    drop(release);
    // The result of the write is lost with the part that has made it.
    assert_eq!(
        part.log.wait_for(5).await,
        ["started", "writing", "written", "started", "waited"]
    );
}

#[tokio::test(start_paused = true)]
async fn no_event_is_dropped_by_a_full_queue_or_by_restarts() {
    let part = Fixture::start(2).await;
    let handled = Arc::new(AtomicUsize::new(0));
    for number in 0..300 {
        let handled = Arc::clone(&handled);
        part.send(order(move |step| {
            assert_eq!(handled.fetch_add(1, SeqCst), number);
            match number {
                50 => step.fail("on request".to_owned()),
                100 => step.perform(async { panic!("in an effect") }),
                150 => panic!("in a step"),
                _ => {}
            }
        }))
        .await;
    }
    sleep(Duration::from_secs(5)).await;
    assert_eq!(
        (handled.load(SeqCst), part.status().restarts, part.status().queue),
        (300, 3, Some(0))
    );
}

#[tokio::test]
async fn a_flood_in_one_queue_does_not_delay_another() {
    let part = Fixture::start(5_000).await;
    (0..5_000).for_each(|_| assert!(part.queues[0].try_send(part.log.event("request")).is_ok()));
    assert!(part.queues[1].try_send(part.log.event("vote")).is_ok());
    let entries = part.log.wait_for(5_002).await;
    assert!(
        entries[..3].contains(&"vote"),
        "{:?}",
        entries.iter().position(|entry| *entry == "vote")
    );
    assert_eq!(part.status().events, Some(5_001));
}

/// Counts events instead of time, so that a busy machine does not matter: each takes at least a millisecond.
#[tokio::test]
async fn a_busy_part_does_not_delay_the_timers_of_others() {
    let part = Fixture::start(300).await;
    let begun: Arc<Mutex<Vec<Instant>>> = Arc::default();
    for _ in 0..300 {
        let begun = Arc::clone(&begun);
        let slow = order(move |_| {
            begun.lock().unwrap().push(sys::now());
            #[expect(clippy::disallowed_methods, reason = "the step is to block its thread")]
            std::thread::sleep(Duration::from_millis(1));
        });
        assert!(part.queues[0].try_send(slow).is_ok());
    }
    while begun.lock().unwrap().len() < 300 {
        let deadline = sys::now() + Duration::from_millis(10);
        tokio::time::sleep_until(deadline.into()).await;
        let late = begun.lock().unwrap().iter().filter(|at| **at > deadline).count();
        assert!(
            late as u128 <= 3 * TIME_SLICE.as_millis(),
            "{late} events have gone before a timer that was due"
        );
    }
    assert!(part.status().longest_step_ms >= Some(1.0), "{:?}", part.status());
}

#[tokio::test(start_paused = true)]
async fn the_tasks_of_a_leader_end_with_its_term() {
    let part = Fixture::start(8).await;
    let lead = |term| {
        part.context.state.update(|state| {
            let status = Arc::make_mut(&mut state.election);
            (status.leadership, status.takes_changes) = (
                Leadership::Own {
                    term: Term::new(term).unwrap(),
                    first: false,
                },
                true,
            );
        });
    };
    for (term, of_leader, of_peer) in [(1, "leader 1", "peer 1"), (2, "leader 2", "peer 2")] {
        lead(term);
        let (of_leader, of_peer) = (
            later_event(part.log.event(of_leader)),
            later_event(part.log.event(of_peer)),
        );
        part.send(order(|step| step.spawn_as_leader(of_leader))).await;
        sleep(Duration::from_millis(500)).await;
        part.send(order(|step| step.spawn(of_peer))).await;
        sleep(Duration::from_millis(500)).await;
    }
    sleep(Duration::from_secs(5)).await;
    assert_eq!(part.log.entries(), ["started", "peer 1", "leader 2", "peer 2"]);
}

async fn later_event(event: Order) -> Order {
    sleep(Duration::from_secs(2)).await;
    event
}
