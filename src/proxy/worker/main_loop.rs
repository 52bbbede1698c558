//! The main loop of a worker, which follows the phase of the traffic, and its background tasks.
//!
//! It ends the connections to a floating address that another peer has taken. Their packets do not arrive here any
//! more, so without a reset their clients and nodes could wait for each other for hours.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::sys;
use evenkeel_core::view::View;
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::{sleep, sleep_until};

use super::Worker;
use super::accept::WorkerListeners;
use super::context::{TrafficPhase, WorkerContext};
use crate::drains::DrainDeadlines;

/// Interval at which idle connections are checked.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which a worker that shuts down checks whether its old connections have ended.
const RELIEF_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Runs worker number `index` until the peer ends. The caller then has to drop the tasks that the worker has spawned.
///
/// `actor_ended` completes when the actor that supervises the worker is gone. That stops the worker while the peer
/// starts or serves. During a handover or shutdown, the worker goes on without its actor to finish its requests.
pub(crate) async fn run(index: usize, shared: WorkerContext, actor_ended: oneshot::Receiver<()>) -> io::Result<()> {
    let phase = shared.phase.clone();
    let stopped_with_actor = async {
        let _ = actor_ended.await;
        let ends_with_actor = matches!(
            *phase.borrow(),
            TrafficPhase::Starting | TrafficPhase::Serving | TrafficPhase::Vacating
        );
        if !ends_with_actor {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        result = serve(index, shared) => result,
        () = stopped_with_actor => Ok(()),
    }
}

/// Opens and closes the worker's listeners as the traffic phase and the settings change. Returns when the worker has
/// drained or the peer ends, and fails if a listener fails.
async fn serve(index: usize, shared: WorkerContext) -> io::Result<()> {
    let mut phases = shared.phase.clone();
    let mut listeners = shared.listeners.clone();
    let worker = Rc::new(Worker::new(shared));
    let mut acceptors = WorkerListeners::new(index);
    let mut last_announcement = None;
    spawn_local(close_unusable_connections(Rc::clone(&worker)));
    spawn_local(end_moved_connections(Rc::clone(&worker)));

    loop {
        let phase = *phases.borrow_and_update();
        worker.phase.set(phase);
        match phase {
            TrafficPhase::Starting => {}
            TrafficPhase::Serving | TrafficPhase::Vacating | TrafficPhase::HandingOver | TrafficPhase::Announcing => {
                let listeners_now = Arc::clone(&listeners.borrow_and_update());
                acceptors.update(&worker, &listeners_now)?;
                if phase == TrafficPhase::Vacating {
                    worker.wake_tasks();
                }
            }
            TrafficPhase::Finishing(_) => {
                // `Finishing` is announced several times with different numbers. Each announcement gets one report.
                if last_announcement != Some(phase) {
                    last_announcement = Some(phase);
                    worker.wake_tasks();
                    spawn_local(report_when_connections_end(Rc::clone(&worker)));
                }
            }
            TrafficPhase::HandedOver | TrafficPhase::Draining => {
                acceptors.close();
                // HTTP/2 connections notify their clients immediately, and idle ones close if the peer drains.
                worker.wake_tasks();

                tokio::select! {
                    () = wait_until_drained(&worker, &mut acceptors) => return Ok(()),
                    changed = phases.changed() => match changed {
                        Ok(()) => continue,
                        Err(_) => return Ok(()),
                    }
                }
            }
            TrafficPhase::Ending => return Ok(()),
        }

        tokio::select! {
            changed = phases.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
            }
            // Woken HTTP/2 connections of retired listeners notify their clients. An error means that the peer is gone,
            // which the branch above handles.
            Ok(()) = listeners.changed() => worker.wake_tasks(),
            failed = acceptors.wait_for_failure() => return Err(io::Error::other(failed)),
        }
    }
}

/// Waits until the closed accept loops and all connections of the worker have ended.
async fn wait_until_drained(worker: &Worker, acceptors: &mut WorkerListeners) {
    acceptors.wait_for_closing_accept_loops().await;
    while worker.connections.get() > 0 {
        worker.connection_ended.notified().await;
    }
}

/// Reports when all connections of a worker have ended that are open now.
async fn report_when_connections_end(worker: Rc<Worker>) {
    let first_new_task = worker.next_task.get();
    let oldest_task = || worker.wakers.borrow().keys().next().copied();
    while oldest_task().is_some_and(|task| task < first_new_task) {
        sleep(RELIEF_CHECK_INTERVAL).await;
    }
    worker.shared.relieved.send_modify(|count| *count += 1);
}

/// Closes idle connections that are no longer useful, and connections to nodes whose drain deadline has passed or whose
/// role has changed. Runs after every change of the catalog and of roles, and at regular intervals.
async fn close_unusable_connections(worker: Rc<Worker>) {
    let mut catalogs = worker.shared.view.catalogs();
    let mut roles = worker.shared.view.roles();
    let mut relay_checks = worker.shared.view.relay_check_requests();
    let mut silences = worker.shared.silences.subscribe();
    let mut drains = DrainDeadlines::default();

    loop {
        let now = sys::now();
        let view = worker.shared.view.load();
        let idle_limits = |pool: &_, node: &_| worker.idle_limits(pool, node);
        worker
            .idle
            .borrow_mut()
            .close_unusable(now, &worker.shared.settings.idle, &view, idle_limits);

        drains.update(&view);
        worker.set_expired_drains(drains.expired_nodes(now));
        let next_role_deadline = apply_due_role_closures(&worker, &view, now);

        drop(view);
        // Refreshes the cached view. Otherwise a worker without requests would keep the memory of an old one.
        worker.with_view(|_| ());

        let deadlines = [next_role_deadline, drains.next_deadline(now)];
        let wake_at = deadlines.into_iter().flatten().fold(now + SWEEP_INTERVAL, Instant::min);
        tokio::select! {
            // `changed` cannot fail, because `worker.shared` holds the senders.
            Ok(()) = catalogs.changed() => {}
            Ok(()) = roles.changed() => {}
            Ok(()) = silences.changed() => worker.idle.borrow_mut().close_to_silent_nodes(),
            Ok(()) = relay_checks.changed() => {
                let is_rebalancing = *relay_checks.borrow_and_update() > 0;
                worker.is_rebalancing.set(is_rebalancing);
                if is_rebalancing {
                    worker.wake_tasks();
                }
            }
            () = sleep_until(wake_at.into()) => {}
        }
    }
}

/// Tells the worker which connections have to close now, because their node has lost its PostgreSQL role. Returns the
/// time at which further connections have to close, if any do.
fn apply_due_role_closures(worker: &Worker, view: &View, now: Instant) -> Option<Instant> {
    let closures = view.pools().flat_map(|pool| pool.connection_closures());
    let (due, upcoming) = closures.partition::<Vec<_>, _>(|closure| closure.at.is_none_or(|time| time <= now));
    worker.set_role_closures(due);
    upcoming.iter().filter_map(|closure| closure.at).min()
}

/// Ends the connections to each address that moves, for as long as the worker runs.
pub(super) async fn end_moved_connections(worker: Rc<Worker>) {
    let mut moves = worker.shared.moved_addresses.clone();
    while moves.changed().await.is_ok() {
        let moved = moves.borrow_and_update();
        let mut tasks = worker.connection_tasks.0.borrow_mut();
        for (_, (_, task)) in tasks.extract_if(|_, (address, _)| moved.contains(address)) {
            task.abort();
        }
    }
}
