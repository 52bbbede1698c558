use std::collections::BTreeMap;
use std::future::pending;
use std::net::TcpListener;
use std::sync::Barrier;

use evenkeel_core::sys::Rng;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::{advance, pause, resume};

use super::*;
use crate::DriverAction::{Probe, Start, Switch, Undo};
use crate::fence::samples::{effect, node, server, term};
use crate::fence::{Fence, FenceFile};
use crate::{Executor, ExecutorRequest, ExecutorResponse};

/// Only a test that advances the clock reaches this timeout.
const STEP_TIMEOUT: Duration = Duration::from_secs(900);
const WAIT_MAX: Duration = Duration::from_secs(60);

const SWITCH_THEN_UNDO: [&str; 4] = ["switch begins", "switch is dropped", "undo begins", "undo is dropped"];

/// The behavior of the program when it is called to switch `web-1`.
#[derive(Clone)]
enum SwitchBehavior {
    Succeed,
    Panic,
    Hang,
    Block(Arc<Barrier>),
}

/// Logs the end of a future.
struct DropLogger(watch::Sender<Vec<String>>, DriverAction);

impl Drop for DropLogger {
    fn drop(&mut self) {
        self.0.send_modify(|log| log.push(format!("{} is dropped", self.1)));
    }
}

async fn run_program(
    effect: Effect,
    behavior: SwitchBehavior,
    log: watch::Sender<Vec<String>>,
) -> Result<Option<EffectResult>, String> {
    if matches!(effect.action, Probe | Start) {
        return Ok(None);
    }
    if effect.node.id != node("web-1") {
        return Ok(Some(EffectResult::default()));
    }

    log.send_modify(|log| log.push(format!("{} begins", effect.action)));
    let _logger = DropLogger(log, effect.action);
    if effect.action == Switch {
        match behavior {
            SwitchBehavior::Succeed => {}
            SwitchBehavior::Panic => panic!("the test makes the driver panic"),
            SwitchBehavior::Hang => pending().await,
            SwitchBehavior::Block(barrier) => {
                barrier.wait();
            }
        }
    }
    Ok(Some(EffectResult::default()))
}

/// An executor with the driver of a program.
struct ProgramSetup {
    executor: Executor,
    log: watch::Receiver<Vec<String>>,
    _folder: TempDir,
}

impl ProgramSetup {
    fn new(behavior: SwitchBehavior) -> Self {
        let folder = tempfile::tempdir().unwrap();
        for id in ["web-1", "web-2"] {
            let fence = Fence::new(node(id), term(1));
            FenceFile::new(folder.path(), &node(id)).write(&fence).unwrap();
        }

        let (sender, log) = watch::channel(Vec::new());
        let function =
            move |effect: Effect| -> ActionFuture { Box::pin(run_program(effect, behavior.clone(), sender.clone())) };
        let settings = EmbeddedDriverSettings {
            function: EffectFunction(Arc::new(function)),
            runtime: Handle::current(),
            timeout: STEP_TIMEOUT,
            folder: folder.path().join("exec"),
        };
        let driver: Arc<dyn Driver> = Arc::new(EmbeddedDriver::new(settings, Arc::new(|_, _| Ok(()))));
        let drivers = BTreeMap::from([("own".parse().unwrap(), driver)]);
        Self {
            executor: Executor::new(drivers, folder.path().to_owned(), Rng::from_seed(1)),
            log,
            _folder: folder,
        }
    }

    /// Repeats an order like a leader, until the response is the awaited one.
    async fn order_until(&self, effect: &Effect, is_awaited: fn(&ExecutorResponse) -> bool) -> ExecutorResponse {
        let request = ExecutorRequest::Act {
            driver: "own".parse().unwrap(),
            effect: Box::new(effect.clone()),
        };
        let deadline = sys::now() + WAIT_MAX;
        loop {
            let response = self.executor.order(request.clone()).await;
            if is_awaited(&response) {
                return response;
            }
            assert!(sys::now() < deadline, "{response:?}");
        }
    }

    async fn begin(&self, effect: &Effect) {
        self.order_until(effect, |response| *response == ExecutorResponse::Running)
            .await;
    }

    async fn finish(&self, effect: &Effect) -> ExecutorResponse {
        self.order_until(effect, |response| {
            !matches!(response, ExecutorResponse::Running | ExecutorResponse::Unable { .. })
        })
        .await
    }

    async fn let_switch_time_out(&mut self) {
        let switch = effect((2, 7), Switch);
        self.begin(&switch).await;
        timeout(WAIT_MAX, self.log.changed()).await.unwrap().unwrap();

        pause();
        advance(STEP_TIMEOUT).await;
        resume();
        assert_eq!(
            self.finish(&switch).await,
            failed(Switch, "it did not finish within 900 s")
        );
    }
}

fn done() -> ExecutorResponse {
    ExecutorResponse::Done(EffectResult::default())
}

fn failed(action: DriverAction, why: &str) -> ExecutorResponse {
    ExecutorResponse::Failed {
        why: format!("Rust driver, called to {action} node web-1: {why}"),
    }
}

#[tokio::test]
async fn a_panic_fails_only_its_step() {
    let setup = ProgramSetup::new(SwitchBehavior::Panic);
    let response = setup.finish(&effect((2, 7), Switch)).await;
    assert_eq!(response, failed(Switch, "it panicked; see the output of the program"));

    assert_eq!(setup.finish(&effect((2, 7), Undo)).await, done());
    assert_eq!(*setup.log.borrow(), SWITCH_THEN_UNDO);
}

#[tokio::test]
async fn a_step_that_hangs_is_dropped_before_its_rollback() {
    let mut setup = ProgramSetup::new(SwitchBehavior::Hang);
    setup.let_switch_time_out().await;

    assert_eq!(setup.finish(&effect((2, 7), Undo)).await, done());
    assert_eq!(*setup.log.borrow(), SWITCH_THEN_UNDO);
}

/// The runtime of this test has one thread, so the test would hang if the step blocked that thread.
#[tokio::test]
async fn a_step_that_blocks_fails_and_delays_only_its_own_node() {
    let barrier = Arc::new(Barrier::new(2));
    let mut setup = ProgramSetup::new(SwitchBehavior::Block(Arc::clone(&barrier)));
    setup.let_switch_time_out().await;

    let undo = effect((2, 7), Undo);
    setup.begin(&undo).await;
    let mut other = effect((2, 8), Switch);
    other.node.id = node("web-2");
    assert_eq!(setup.finish(&other).await, done());
    assert_eq!(*setup.log.borrow(), ["switch begins"]);

    barrier.wait();
    assert_eq!(setup.finish(&undo).await, done());
    assert_eq!(*setup.log.borrow(), SWITCH_THEN_UNDO);
}

#[tokio::test]
async fn repeated_and_stale_orders_do_not_reach_the_program() {
    let setup = ProgramSetup::new(SwitchBehavior::Succeed);
    assert_eq!(setup.finish(&effect((2, 7), Switch)).await, done());
    assert_eq!(setup.finish(&effect((3, 7), Switch)).await, done());

    let undo = effect((2, 7), Undo);
    let stale = ExecutorResponse::Stale {
        term: term(3),
        plan_id: Some(undo.plan_id),
    };
    assert_eq!(setup.finish(&undo).await, stale);
    assert_eq!(*setup.log.borrow(), ["switch begins", "switch is dropped"]);
}

#[tokio::test]
async fn a_missing_probe_connects_and_other_missing_actions_fail() {
    let setup = ProgramSetup::new(SwitchBehavior::Succeed);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let probe = Effect {
        to: Some(server("spare", &address)),
        ..effect((2, 7), Probe)
    };
    let connected = EffectResult {
        address: None,
        note: format!("server spare accepts connections at {address}"),
    };
    assert_eq!(setup.finish(&probe).await, ExecutorResponse::Done(connected));

    let response = setup.finish(&effect((2, 7), Start)).await;
    assert_eq!(
        response,
        failed(Start, "it has no such method; implement `NodeDriver::start`")
    );
}
