use std::collections::BTreeSet;
use std::path::Path;
use std::sync::LazyLock;
use std::{fs, io};

use async_trait::async_trait;
use evenkeel_core::sys::spawn_blocking;
use tempfile::TempDir;
use tokio::task::{JoinHandle, yield_now};
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

use super::nodes::UNDELIVERED_FOR;
use super::*;
use crate::fence::FenceFile;
use crate::fence::samples::{effect, node, plan_id, server, term};
use crate::{DriverList, NodeUsage};

mod sequences;

/// A driver that records its calls. Actions finish when the test lets them.
#[derive(Debug, Default)]
struct Recorder {
    events: StdMutex<Vec<DriverEvent>>,
    is_held: watch::Sender<bool>,
    failing: StdMutex<BTreeSet<DriverAction>>,
    panics: AtomicBool,
}

#[derive(Clone, Debug, PartialEq)]
enum DriverEvent {
    Started(Effect),
    Ended { effect: Effect, succeeded: bool },
}

#[async_trait]
impl Driver for Recorder {
    async fn act(&self, effect: &Effect) -> Result<EffectResult, EffectError> {
        sys::lock(&self.events).push(DriverEvent::Started(effect.clone()));
        assert!(!self.panics.load(Ordering::Relaxed), "the test makes the driver panic");
        let _ = self.is_held.subscribe().wait_for(|is_held| !is_held).await;
        let succeeded = !sys::lock(&self.failing).contains(&effect.action);
        sys::lock(&self.events).push(DriverEvent::Ended {
            effect: effect.clone(),
            succeeded,
        });
        if succeeded {
            Ok(done(effect))
        } else {
            Err(EffectError::new(format!("no {}", effect.action)))
        }
    }

    async fn usage(&self) -> Result<Vec<NodeUsage>, EffectError> {
        assert!(!self.panics.load(Ordering::Relaxed), "the test makes the driver panic");
        Ok(Vec::new())
    }
}

impl Recorder {
    fn hold(&self, is_held: bool) {
        self.is_held.send_replace(is_held);
    }

    fn fail(&self, actions: &[DriverAction]) {
        *sys::lock(&self.failing) = actions.iter().copied().collect();
    }

    /// Returns the term and action of every started run, and whether it was marked as repeated.
    fn started(&self) -> Vec<(u64, DriverAction, bool)> {
        let events = sys::lock(&self.events);
        let started = events.iter().filter_map(|event| match event {
            DriverEvent::Started(effect) => Some((effect.term.get(), effect.action, effect.again)),
            DriverEvent::Ended { .. } => None,
        });
        started.collect()
    }

    fn start_count(&self) -> usize {
        self.started().len()
    }
}

fn done(effect: &Effect) -> EffectResult {
    EffectResult {
        address: Some("10.0.1.11:8000".to_owned()),
        note: format!("{} of {}", effect.action, effect.plan_id),
    }
}

fn drivers(driver: &Arc<Recorder>) -> Drivers {
    BTreeMap::from([(name("vpn"), Arc::clone(driver) as Arc<dyn Driver>)])
}

fn name(text: &str) -> DriverName {
    text.parse().unwrap()
}

fn act(effect: &Effect) -> ExecutorRequest {
    ExecutorRequest::Act {
        driver: name("vpn"),
        effect: Box::new(effect.clone()),
    }
}

fn node_effect(id: &str, of: (u64, u64), action: DriverAction) -> Effect {
    let mut effect = effect(of, action);
    effect.node.id = node(id);
    effect
}

/// An executor, its folder and its driver.
struct Setup {
    folder: TempDir,
    driver: Arc<Recorder>,
    executor: Executor,
}

impl Setup {
    /// Creates an executor with a fence of term 1 for each of these nodes.
    fn new(nodes: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        for id in nodes {
            FenceFile::new(folder.path(), &node(id))
                .write(&Fence::new(node(id), term(1)))
                .unwrap();
        }
        let driver = Arc::new(Recorder::default());
        let executor = executor(&driver, folder.path());
        Self {
            folder,
            driver,
            executor,
        }
    }

    async fn request(&self, of: (u64, u64), action: DriverAction) -> ExecutorResponse {
        self.executor.order(act(&effect(of, action))).await
    }

    fn spawn_request(&self, effect: &Effect) -> JoinHandle<ExecutorResponse> {
        let (executor, order) = (self.executor.clone(), act(effect));
        tokio::spawn(async move { executor.order(order).await })
    }

    /// Replaces the executor with a new one on the same folder, as after a crash.
    fn restart(&mut self) {
        self.executor = executor(&self.driver, self.folder.path());
    }

    fn saved_fence(&self) -> Fence {
        FenceFile::new(self.folder.path(), &node("web-1"))
            .read()
            .unwrap()
            .unwrap()
    }

    /// Makes writes of the fence of `web-1` fail or succeed: a folder in place of the temporary file stops even root.
    fn break_disk(&self, is_broken: bool) {
        let beside = self.folder.path().join("fence-web-1.record.new");
        if is_broken {
            fs::create_dir(beside).unwrap();
        } else {
            fs::remove_dir(beside).unwrap();
        }
    }
}

fn executor(driver: &Arc<Recorder>, folder: &Path) -> Executor {
    Executor::new(drivers(driver), folder.to_owned(), Rng::from_seed(1))
}

async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        yield_now().await;
    }
}

fn failure_reason(response: &ExecutorResponse) -> &str {
    match response {
        ExecutorResponse::Failed { why } | ExecutorResponse::Unable { why } => why,
        other => panic!("the response is no failure: {other:?}"),
    }
}

fn is_unable(response: &ExecutorResponse) -> bool {
    matches!(response, ExecutorResponse::Unable { .. })
}

#[tokio::test(start_paused = true)]
async fn repeated_requests_get_the_result_of_one_run() {
    let setup = Setup::new(&["web-1"]);
    let switch = effect((2, 7), DriverAction::Switch);
    for _ in 0..3 {
        assert_eq!(
            setup.request((2, 7), DriverAction::Switch).await,
            ExecutorResponse::Done(done(&switch))
        );
    }
    assert_eq!(
        setup.request((3, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(done(&switch)),
        "the next leader gets the same result"
    );
    assert_eq!(setup.driver.started(), [(2, DriverAction::Switch, false)]);
    assert_eq!(setup.saved_fence().term(), term(3));
}

#[tokio::test(start_paused = true)]
async fn a_slow_action_is_running_until_it_is_done() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.hold(true);
    let requested_at = sys::now();
    for _ in 0..3 {
        assert_eq!(
            setup.request((2, 7), DriverAction::Start).await,
            ExecutorResponse::Running
        );
    }
    assert!(sys::now() - requested_at <= 3 * RESPONSE_TIME_MAX);
    setup.driver.hold(false);
    assert_eq!(
        setup.request((2, 7), DriverAction::Start).await,
        ExecutorResponse::Done(done(&effect((2, 7), DriverAction::Start)))
    );
    assert_eq!(setup.driver.started(), [(2, DriverAction::Start, false)]);
}

#[tokio::test(start_paused = true)]
async fn an_action_continues_after_its_request_is_canceled() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.hold(true);
    let pending = setup.spawn_request(&effect((2, 7), DriverAction::Switch));
    wait_until(|| setup.driver.start_count() == 1).await;
    pending.abort();
    setup.driver.hold(false);
    assert_eq!(
        setup.request((2, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(done(&effect((2, 7), DriverAction::Switch)))
    );
    assert_eq!(setup.driver.start_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn requests_of_an_earlier_term_are_rejected_and_logged() {
    let (log, _guard) = capture_log();
    let setup = Setup::new(&["web-1"]);
    setup.request((5, 7), DriverAction::Switch).await;
    let stale = ExecutorResponse::Stale {
        term: term(5),
        plan_id: Some(plan_id(7)),
    };
    assert_eq!(setup.request((4, 8), DriverAction::Switch).await, stale);
    assert_eq!(
        setup
            .executor
            .order(ExecutorRequest::Fence {
                node: node("web-1"),
                term: term(4),
                challenge: 0
            })
            .await,
        stale
    );
    assert_eq!(setup.driver.started(), [(5, DriverAction::Switch, false)]);
    let log = log.text();
    let lines: Vec<_> = log
        .lines()
        .filter(|line| line.contains("Rejected a driver action from an earlier term"))
        .collect();
    assert_eq!(lines.len(), 2, "{log}");
    for part in ["WARN", "node=web-1", "term=4", "highest=5"] {
        assert!(lines.iter().all(|line| line.contains(part)), "{part}: {lines:?}");
    }
    assert!(
        lines[0].contains("intent=i8") && lines[0].contains("action=switch"),
        "{lines:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_rejected_for_its_plan_still_raises_the_term() {
    let (log, _guard) = capture_log();
    let setup = Setup::new(&["web-1"]);
    setup.request((5, 7), DriverAction::Switch).await;
    let stale = |of| ExecutorResponse::Stale {
        term: term(of),
        plan_id: Some(plan_id(7)),
    };
    assert_eq!(setup.request((6, 6), DriverAction::Undo).await, stale(6));
    assert_eq!(setup.saved_fence().term(), term(6));
    assert_eq!(setup.request((5, 7), DriverAction::Undo).await, stale(6));
    assert!(log.text().contains("Rejected a driver action of an earlier plan"));
}

#[tokio::test(start_paused = true)]
async fn a_missing_fence_is_created_only_with_the_right_challenge() {
    let setup = Setup::new(&[]);
    let fence = |challenge| ExecutorRequest::Fence {
        node: node("web-1"),
        term: term(4),
        challenge,
    };
    let ExecutorResponse::NoFence { challenge } = setup.request((4, 7), DriverAction::Switch).await else {
        panic!("there must be no fence")
    };
    let refused = ExecutorResponse::NoFence { challenge };
    assert_eq!(
        setup.request((4, 7), DriverAction::Probe).await,
        refused,
        "the challenge must stay the same until a leader repeats it"
    );
    assert_eq!(setup.executor.order(fence(challenge ^ 1)).await, refused);
    assert_eq!(setup.driver.start_count(), 0);
    assert_eq!(setup.executor.order(fence(challenge)).await, ExecutorResponse::Fenced);
    assert_eq!(setup.saved_fence(), Fence::new(node("web-1"), term(4)));
    assert_eq!(
        setup.executor.order(fence(challenge)).await,
        ExecutorResponse::Fenced,
        "a repeated request must succeed, because the first response may have been lost"
    );
    assert!(matches!(
        setup.request((3, 7), DriverAction::Switch).await,
        ExecutorResponse::Stale { .. }
    ));
    assert!(matches!(
        setup.request((4, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(_)
    ));
}

#[tokio::test(start_paused = true)]
async fn each_process_and_each_node_has_its_own_challenge() {
    let mut setup = Setup::new(&[]);
    let mut challenges = BTreeSet::new();
    for seed in 0..2 {
        setup.executor = Executor::new(
            drivers(&setup.driver),
            setup.folder.path().to_owned(),
            Rng::from_seed(seed),
        );
        for id in ["web-1", "web-2"] {
            let response = setup
                .executor
                .order(act(&node_effect(id, (4, 7), DriverAction::Switch)))
                .await;
            let ExecutorResponse::NoFence { challenge } = response else {
                panic!("{response:?}")
            };
            challenges.insert(challenge);
        }
    }
    assert_eq!(challenges.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_fence_is_set_aside_and_replaced() {
    let setup = Setup::new(&["web-1"]);
    let file = setup.folder.path().join("fence-web-1.record");
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&file, &bytes).unwrap();
    let ExecutorResponse::NoFence { challenge } = setup.request((4, 7), DriverAction::Switch).await else {
        panic!("a damaged fence must not be used")
    };
    assert_eq!(
        fs::read(setup.folder.path().join("fence-web-1.record.damaged")).unwrap(),
        bytes
    );
    let fenced = setup
        .executor
        .order(ExecutorRequest::Fence {
            node: node("web-1"),
            term: term(4),
            challenge,
        })
        .await;
    assert_eq!(fenced, ExecutorResponse::Fenced);
    assert!(matches!(
        setup.request((4, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(_)
    ));
}

#[tokio::test(start_paused = true)]
async fn while_an_action_runs_later_terms_are_saved_and_no_other_action_starts() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.hold(true);
    assert_eq!(
        setup.request((2, 7), DriverAction::Switch).await,
        ExecutorResponse::Running
    );
    assert_eq!(
        setup.request((4, 7), DriverAction::Undo).await,
        ExecutorResponse::Running
    );
    assert_eq!(setup.saved_fence().term(), term(4));
    assert!(
        matches!(
            setup.request((2, 7), DriverAction::Switch).await,
            ExecutorResponse::Stale { .. }
        ),
        "requests of the old leader must be rejected"
    );
    assert_eq!(
        setup.request((5, 8), DriverAction::Switch).await,
        ExecutorResponse::Running
    );
    assert_eq!(setup.saved_fence().term(), term(5));
    setup.driver.hold(false);
    assert!(
        matches!(
            setup.request((5, 7), DriverAction::Switch).await,
            ExecutorResponse::Done(_)
        ),
        "plan 8 must not have started"
    );
    assert!(matches!(
        setup.request((5, 7), DriverAction::Undo).await,
        ExecutorResponse::Done(_)
    ));
    assert!(matches!(
        setup.request((5, 8), DriverAction::Switch).await,
        ExecutorResponse::Done(_)
    ));
    let started = [
        (2, DriverAction::Switch, false),
        (5, DriverAction::Undo, false),
        (5, DriverAction::Switch, false),
    ];
    assert_eq!(setup.driver.started(), started);
}

#[tokio::test(start_paused = true)]
async fn a_switch_does_not_run_after_its_undo() {
    let setup = Setup::new(&["web-1"]);
    assert!(matches!(
        setup.request((2, 7), DriverAction::Undo).await,
        ExecutorResponse::Done(_)
    ));
    assert!(failure_reason(&setup.request((2, 7), DriverAction::Switch).await).contains("the plan was rolled back"));
    assert_eq!(setup.driver.started(), [(2, DriverAction::Undo, false)]);
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_only_interrupted_actions_run_again() {
    let mut setup = Setup::new(&["web-1"]);
    setup.request((2, 7), DriverAction::Switch).await;
    setup.restart();
    assert_eq!(
        setup.request((3, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(done(&effect((2, 7), DriverAction::Switch)))
    );
    setup.driver.hold(true);
    assert_eq!(
        setup.request((3, 7), DriverAction::Finish).await,
        ExecutorResponse::Running
    );
    setup.restart();
    setup.driver.hold(false);
    assert!(matches!(
        setup.request((3, 7), DriverAction::Finish).await,
        ExecutorResponse::Done(_)
    ));
    let started = [
        (2, DriverAction::Switch, false),
        (3, DriverAction::Finish, false),
        (3, DriverAction::Finish, true),
    ];
    assert_eq!(setup.driver.started(), started);
}

#[tokio::test(start_paused = true)]
async fn an_old_executor_does_not_overwrite_the_fence_of_a_new_one() {
    let mut setup = Setup::new(&["web-1"]);
    setup.driver.hold(true);
    assert_eq!(
        setup.request((2, 7), DriverAction::Switch).await,
        ExecutorResponse::Running
    );
    let old_driver = Arc::clone(&setup.driver);
    setup.driver = Arc::new(Recorder::default());
    setup.restart();
    assert!(matches!(
        setup.request((4, 8), DriverAction::Switch).await,
        ExecutorResponse::Done(_)
    ));
    let written = setup.saved_fence();
    old_driver.hold(false);
    wait_until(|| matches!(sys::lock(&old_driver.events).last(), Some(DriverEvent::Ended { .. }))).await;
    // The old task needs less time than this to notice.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(setup.saved_fence(), written);
}

#[tokio::test(start_paused = true)]
async fn the_leader_can_mark_an_action_as_repeated() {
    let setup = Setup::new(&["web-1"]);
    setup
        .executor
        .order(act(&Effect {
            again: true,
            ..effect((2, 7), DriverAction::Switch)
        }))
        .await;
    assert_eq!(setup.driver.started(), [(2, DriverAction::Switch, true)]);
}

#[tokio::test(start_paused = true)]
async fn no_action_starts_if_the_fence_cannot_be_saved() {
    let setup = Setup::new(&["web-1"]);
    setup.break_disk(true);
    for action in DriverAction::ALL {
        let response = setup.request((2, 7), action).await;
        assert!(
            is_unable(&response) && failure_reason(&response).contains("cannot be written"),
            "{response:?}"
        );
    }
    assert_eq!(setup.driver.start_count(), 0);
    setup.break_disk(false);
    assert!(matches!(
        setup.request((2, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(_)
    ));
    assert_eq!(setup.driver.started(), [(2, DriverAction::Switch, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_result_that_cannot_be_saved_is_returned_and_saved_later() {
    let (log, _guard) = capture_log();
    let mut setup = Setup::new(&["web-1"]);
    setup.driver.hold(true);
    assert_eq!(
        setup.request((2, 7), DriverAction::Switch).await,
        ExecutorResponse::Running
    );
    setup.break_disk(true);
    setup.driver.hold(false);
    let outcome = ExecutorResponse::Done(done(&effect((2, 7), DriverAction::Switch)));
    for _ in 0..2 {
        assert_eq!(setup.request((2, 7), DriverAction::Switch).await, outcome);
    }
    assert!(log.text().contains("Cannot save the result of a driver action to disk"));
    assert!(
        is_unable(&setup.request((2, 7), DriverAction::Finish).await),
        "no new action may start"
    );
    setup.break_disk(false);
    assert_eq!(setup.request((2, 7), DriverAction::Switch).await, outcome);
    setup.restart();
    assert_eq!(setup.request((2, 7), DriverAction::Switch).await, outcome);
    assert_eq!(setup.driver.start_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn probes_are_fenced_and_each_result_is_returned_once() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.hold(true);
    let other_probe = Effect {
        to: Some(server("host-3", "10.0.0.3")),
        ..effect((2, 7), DriverAction::Probe)
    };
    assert_eq!(
        setup.request((2, 7), DriverAction::Probe).await,
        ExecutorResponse::Running
    );
    assert_eq!(setup.executor.order(act(&other_probe)).await, ExecutorResponse::Running);
    setup.driver.hold(false);
    let outcome = ExecutorResponse::Done(done(&other_probe));
    wait_until(|| sys::lock(&setup.driver.events).len() == 2).await;
    // The result for another server does not replace the first one.
    assert_eq!(setup.executor.order(act(&other_probe)).await, outcome);
    assert_eq!(setup.driver.start_count(), 2);
    assert_eq!(setup.request((2, 7), DriverAction::Probe).await, outcome);
    assert_eq!(
        setup.driver.start_count(),
        2,
        "the result of the finished probe is returned"
    );
    assert_eq!(setup.request((2, 7), DriverAction::Probe).await, outcome);
    assert_eq!(
        setup.driver.start_count(),
        3,
        "the result was returned already, so there is a new probe"
    );
    let started = setup.driver.started();
    assert!(started.iter().all(|(_, _, again)| !again), "{started:?}");
    assert!(matches!(
        setup.request((1, 7), DriverAction::Probe).await,
        ExecutorResponse::Stale { plan_id: None, .. }
    ));
}

#[tokio::test(start_paused = true)]
async fn an_old_probe_result_is_discarded() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.hold(true);
    assert_eq!(
        setup.request((2, 7), DriverAction::Probe).await,
        ExecutorResponse::Running
    );
    setup.driver.hold(false);
    tokio::time::sleep(UNDELIVERED_FOR + Duration::from_secs(1)).await;
    assert!(matches!(
        setup.request((2, 7), DriverAction::Probe).await,
        ExecutorResponse::Done(_)
    ));
    assert_eq!(setup.driver.start_count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_failed_undo_is_reported_and_then_retried() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.fail(&[DriverAction::Undo, DriverAction::Switch]);
    setup.driver.hold(true);
    assert_eq!(
        setup.request((2, 7), DriverAction::Undo).await,
        ExecutorResponse::Running
    );
    setup.driver.hold(false);
    assert_eq!(
        failure_reason(&setup.request((2, 7), DriverAction::Undo).await),
        "no undo"
    );
    assert_eq!(setup.driver.start_count(), 1);
    setup.driver.fail(&[]);
    assert!(matches!(
        setup.request((2, 7), DriverAction::Undo).await,
        ExecutorResponse::Done(_)
    ));
    assert!(matches!(
        setup.request((2, 7), DriverAction::Undo).await,
        ExecutorResponse::Done(_)
    ));
    assert_eq!(
        setup.driver.started(),
        [(2, DriverAction::Undo, false), (2, DriverAction::Undo, true)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_failed_switch_is_not_retried() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.fail(&[DriverAction::Switch]);
    for _ in 0..3 {
        assert_eq!(
            failure_reason(&setup.request((2, 7), DriverAction::Switch).await),
            "no switch"
        );
    }
    assert_eq!(setup.driver.start_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_the_driver_is_a_failure() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.panics.store(true, Ordering::Relaxed);
    for _ in 0..2 {
        assert!(
            failure_reason(&setup.request((2, 7), DriverAction::Switch).await)
                .contains("the driver failed unexpectedly")
        );
    }
    setup.driver.panics.store(false, Ordering::Relaxed);
    assert!(
        matches!(
            setup.request((2, 7), DriverAction::Undo).await,
            ExecutorResponse::Done(_)
        ),
        "the node must not stay locked"
    );
    assert_eq!(setup.driver.start_count(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_driver_is_an_error_and_records_no_action() {
    let setup = Setup::new(&["web-1"]);
    let elsewhere = ExecutorRequest::Act {
        driver: name("docker"),
        effect: Box::new(effect((3, 7), DriverAction::Switch)),
    };
    let response = setup.executor.order(elsewhere).await;
    assert!(
        is_unable(&response) && failure_reason(&response).contains("no driver docker"),
        "{response:?}"
    );
    assert_eq!(
        setup.saved_fence(),
        Fence::new(node("web-1"), term(3)),
        "the term must be saved"
    );
    assert!(matches!(
        setup.request((3, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(_)
    ));
    assert_eq!(setup.driver.started(), [(3, DriverAction::Switch, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_running_action_keeps_its_driver_when_drivers_change() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.hold(true);
    assert_eq!(
        setup.request((2, 7), DriverAction::Switch).await,
        ExecutorResponse::Running
    );
    let next = Arc::new(Recorder::default());
    setup.executor.set_drivers(drivers(&next));
    setup.driver.hold(false);
    assert!(matches!(
        setup.request((2, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(_)
    ));
    assert!(matches!(
        setup.request((2, 7), DriverAction::Finish).await,
        ExecutorResponse::Done(_)
    ));
    assert_eq!(setup.driver.started(), [(2, DriverAction::Switch, false)]);
    assert_eq!(next.started(), [(2, DriverAction::Finish, false)]);
}

#[tokio::test(start_paused = true)]
async fn actions_on_different_nodes_run_concurrently_up_to_a_limit() {
    let names: Vec<String> = (0..=EFFECTS_MAX).map(|number| format!("web-{number}")).collect();
    let setup = Setup::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
    setup.driver.hold(true);
    for id in &names[..EFFECTS_MAX] {
        assert_eq!(
            setup
                .executor
                .order(act(&node_effect(id, (2, 7), DriverAction::Switch)))
                .await,
            ExecutorResponse::Running
        );
    }
    assert_eq!(setup.driver.start_count(), EFFECTS_MAX);
    let one_more = node_effect(&names[EFFECTS_MAX], (2, 7), DriverAction::Switch);
    let response = setup.executor.order(act(&one_more)).await;
    assert!(
        is_unable(&response) && failure_reason(&response).contains("this peer is busy"),
        "{response:?}"
    );
    assert_eq!(setup.driver.start_count(), EFFECTS_MAX);
    setup.driver.hold(false);
    for id in &names[..EFFECTS_MAX] {
        assert!(matches!(
            setup
                .executor
                .order(act(&node_effect(id, (2, 7), DriverAction::Switch)))
                .await,
            ExecutorResponse::Done(_)
        ));
    }
    assert!(matches!(
        setup.executor.order(act(&one_more)).await,
        ExecutorResponse::Done(_)
    ));
    assert_eq!(setup.driver.started().last(), Some(&(2, DriverAction::Switch, false)));
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_are_limited() {
    let setup = Setup::new(&["web-1"]);
    setup.driver.hold(true);
    let pending: Vec<_> = (0..=ORDERS_MAX)
        .map(|_| setup.spawn_request(&effect((2, 7), DriverAction::Switch)))
        .collect();
    let mut rejected = 0;
    for response in pending {
        let response = response.await.unwrap();
        rejected +=
            usize::from(is_unable(&response) && failure_reason(&response).contains("commands for drivers are waiting"));
    }
    assert_eq!(rejected, 1);
    assert_eq!(setup.driver.start_count(), 1);
    assert_eq!(
        setup.request((2, 7), DriverAction::Switch).await,
        ExecutorResponse::Running,
        "there must be room for new requests"
    );
}

#[tokio::test(start_paused = true)]
async fn fences_evicted_from_memory_stay_on_disk() {
    let setup = Setup::new(&["web-1", "busy"]);
    assert!(matches!(
        setup.request((5, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(_)
    ));
    setup.driver.hold(true);
    let busy = node_effect("busy", (5, 7), DriverAction::Switch);
    assert_eq!(setup.executor.order(act(&busy)).await, ExecutorResponse::Running);
    for number in 0..NODES_REMEMBERED_MAX {
        let unknown = node_effect(&format!("stranger-{number}"), (2, 7), DriverAction::Switch);
        assert!(matches!(
            setup.executor.order(act(&unknown)).await,
            ExecutorResponse::NoFence { .. }
        ));
    }
    {
        let nodes = sys::lock(&setup.executor.0.nodes);
        assert_eq!(nodes.nodes.len(), NODES_REMEMBERED_MAX);
        assert!(!nodes.nodes.contains_key(&node("web-1")) && nodes.nodes.contains_key(&node("busy")));
    }
    assert!(matches!(
        setup.request((4, 7), DriverAction::Switch).await,
        ExecutorResponse::Stale { .. }
    ));
    assert_eq!(setup.executor.order(act(&busy)).await, ExecutorResponse::Running);
    assert_eq!(setup.driver.start_count(), 2);
}

/// Runs in real time. The hanging disk is a named pipe, which cannot be opened before another process writes to it.
#[tokio::test]
async fn a_request_fails_if_the_disk_hangs_and_does_not_run_later() {
    let setup = Setup::new(&[]);
    let file = setup.folder.path().join("fence-web-1.record");
    let made = std::process::Command::new("mkfifo").arg(&file).status().unwrap();
    assert!(made.success());
    let response = setup.request((2, 7), DriverAction::Switch).await;
    assert!(
        is_unable(&response) && failure_reason(&response).contains("is too slow"),
        "{response:?}"
    );
    let fence = Fence::new(node("web-1"), term(1)).encode().unwrap();
    spawn_blocking(move || fs::write(file, fence)).await.unwrap().unwrap();
    let orders = || setup.executor.0.orders.available_permits();
    while orders() < ORDERS_MAX {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(setup.driver.start_count(), 0);
    // This is a real disk, which may be slow.
    while !matches!(
        setup.request((2, 7), DriverAction::Switch).await,
        ExecutorResponse::Done(_)
    ) {}
    assert_eq!(setup.driver.start_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_panic_is_reported_in_the_driver_list() {
    let setup = Setup::new(&[]);
    setup.driver.panics.store(true, Ordering::Relaxed);
    let response = setup.executor.order(ExecutorRequest::Describe).await;
    let ExecutorResponse::Described(DriverList { drivers }) = response else {
        panic!("the response must be a driver list")
    };
    assert!(drivers[0].failing.as_ref().unwrap().contains("failed unexpectedly"));
}

#[tokio::test(start_paused = true)]
async fn new_drivers_are_described_at_once() {
    let setup = Setup::new(&[]);
    setup.executor.order(ExecutorRequest::Describe).await;
    setup.executor.set_drivers(BTreeMap::new());
    assert_eq!(
        setup.executor.order(ExecutorRequest::Describe).await,
        ExecutorResponse::Described(DriverList::default())
    );
}

/// Collects the log of this thread while the guard is held.
#[derive(Clone, Default)]
struct Log(Arc<StdMutex<Vec<u8>>>);

impl Log {
    fn text(&self) -> String {
        String::from_utf8(sys::lock(&self.0).clone()).unwrap()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        sys::lock(&self.0).extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn capture_log() -> (Log, tracing::subscriber::DefaultGuard) {
    // With a single subscriber, tracing caches for all threads whether a log line is enabled. A test on another thread
    // could then disable the lines that this one expects.
    static OTHERS: LazyLock<[Dispatch; 2]> = LazyLock::new(|| [(); 2].map(|()| Dispatch::new(NoSubscriber::new())));
    LazyLock::force(&OTHERS);
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(move || writer.clone())
        .finish();
    (log, tracing::subscriber::set_default(subscriber))
}
