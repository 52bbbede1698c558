//! Tests an executor with random requests of several leaders: in any order, repeated, and with crashes in between.

use evenkeel_core::model::PlanId;
use evenkeel_core::sys::Rng;
use proptest::prelude::*;
use tokio::runtime::Builder;

use super::*;

/// An event in the life of an executor.
#[derive(Clone, Debug)]
enum Event {
    /// A leader sends a request. `polls_max` is the number of polls after which it gives up; `None` means that it waits
    /// for the response.
    Order {
        of: (u64, u64),
        action: DriverAction,
        polls_max: Option<u8>,
    },
    /// Like `Order`, but the next event does not wait for the response.
    OrderAside { of: (u64, u64), action: DriverAction },
    /// The running action finishes.
    Release { succeeded: bool },
    /// The peer is killed and restarted.
    Restart,
}

/// An observed event. The order matters.
#[derive(Clone, Debug)]
enum Observation {
    Driver(DriverEvent),
    /// The response to a request.
    Answered(Effect, ExecutorResponse),
    Restart,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let order = || {
        (
            (1..5_u64, 1..4_u64),
            (0..DriverAction::ALL.len()).prop_map(|at| DriverAction::ALL[at]),
        )
    };
    let polls_max = prop_oneof![3 => Just(None), 1 => (0..12_u8).prop_map(Some)];
    let event = prop_oneof![
        4 => (order(), polls_max).prop_map(|((of, action), polls_max)| Event::Order { of, action, polls_max }),
        4 => order().prop_map(|(of, action)| Event::OrderAside { of, action }),
        3 => prop::bool::weighted(0.7).prop_map(|succeeded| Event::Release { succeeded }),
        1 => Just(Event::Restart),
    ];
    prop::collection::vec(event, 1..40)
}

/// A driver whose actions finish one by one, when the test lets them.
#[derive(Debug)]
struct ManualDriver {
    observations: Arc<StdMutex<Vec<Observation>>>,
    steps: Mutex<tokio::sync::mpsc::Receiver<bool>>,
}

#[async_trait]
impl Driver for ManualDriver {
    async fn act(&self, effect: &Effect) -> Result<EffectResult, EffectError> {
        sys::lock(&self.observations).push(Observation::Driver(DriverEvent::Started(effect.clone())));
        let succeeded = self.steps.lock().await.recv().await.unwrap_or(false);
        sys::lock(&self.observations).push(Observation::Driver(DriverEvent::Ended {
            effect: effect.clone(),
            succeeded,
        }));
        if succeeded {
            Ok(done(effect))
        } else {
            Err(EffectError::new("no"))
        }
    }
}

fn run_events(folder: &Path, events: &[Event]) -> Vec<Observation> {
    let observations = Arc::new(StdMutex::new(Vec::new()));
    for life in events.split(|event| matches!(event, Event::Restart)) {
        // Dropping the runtime cancels every task wherever it waits, like a kill.
        let runtime = Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(run_until_restart(folder, life, &observations));
        drop(runtime);
        sys::lock(&observations).push(Observation::Restart);
    }
    sys::lock(&observations).clone()
}

async fn run_until_restart(folder: &Path, events: &[Event], observations: &Arc<StdMutex<Vec<Observation>>>) {
    let (step, steps) = tokio::sync::mpsc::channel(64);
    let driver: Arc<dyn Driver> = Arc::new(ManualDriver {
        observations: Arc::clone(observations),
        steps: Mutex::new(steps),
    });
    let executor = Executor::new(
        BTreeMap::from([(name("vpn"), driver)]),
        folder.to_owned(),
        Rng::from_seed(1),
    );
    let send_request = |of, action| {
        let (executor, observations, effect) = (executor.clone(), Arc::clone(observations), effect(of, action));
        async move {
            let response = executor.order(act(&effect)).await;
            sys::lock(&observations).push(Observation::Answered(effect, response));
        }
    };
    for event in events {
        match *event {
            Event::Order {
                of,
                action,
                polls_max: None,
            } => send_request(of, action).await,
            Event::Order {
                of,
                action,
                polls_max: Some(polls),
            } => {
                let mut pending = pin!(send_request(of, action));
                for _ in 0..polls {
                    if poll_fn(|context| Poll::Ready(pending.as_mut().poll(context).is_ready())).await {
                        break;
                    }
                    yield_now().await;
                }
            }
            Event::OrderAside { of, action } => drop(tokio::spawn(send_request(of, action))),
            Event::Release { succeeded } => {
                let _ = step.try_send(succeeded);
                yield_now().await;
            }
            Event::Restart => {}
        }
    }
}

/// Returns an error if the observations violate a rule.
fn check(observations: &[Observation]) -> Result<(), TestCaseError> {
    let mut highest_term = 0;
    let mut running: Option<Effect> = None;
    // Probes may run in parallel with other actions, but only one for each server.
    let mut probes: Vec<Effect> = Vec::new();
    // For each step of a plan: its last result, or `None` while it is unfinished; and the number of successful runs
    // that were not marked as repeated.
    let mut started: BTreeMap<(PlanId, DriverAction), Option<bool>> = BTreeMap::new();
    let mut completed: BTreeMap<(PlanId, DriverAction), u32> = BTreeMap::new();
    let mut reported_done = BTreeSet::new();
    let mut is_restarted: BTreeSet<(PlanId, DriverAction)> = BTreeSet::new();
    for event in observations {
        match event {
            Observation::Restart => {
                running = None;
                probes.clear();
                is_restarted.extend(started.keys());
            }
            Observation::Answered(effect, response) => {
                let step = (effect.plan_id, effect.action);
                match response {
                    // These responses promise nothing.
                    ExecutorResponse::Unable { .. } | ExecutorResponse::NoFence { .. } => continue,
                    // The result of a probe may go to any request for the same server.
                    ExecutorResponse::Done(_) if effect.action == DriverAction::Probe => {}
                    ExecutorResponse::Done(_) => {
                        prop_assert_eq!(started.get(&step).copied().flatten(), Some(true), "{:?}", step);
                        reported_done.insert(step);
                    }
                    _ => {}
                }
                highest_term = highest_term.max(effect.term.get());
            }
            Observation::Driver(DriverEvent::Started(effect)) if effect.action == DriverAction::Probe => {
                prop_assert!(
                    effect.term.get() >= highest_term,
                    "a probe of term {} starts after term {highest_term}",
                    effect.term
                );
                prop_assert!(
                    probes.iter().all(|probe| probe.to != effect.to),
                    "two probes of one server run at once"
                );
                probes.push(effect.clone());
            }
            Observation::Driver(DriverEvent::Ended { effect, .. }) if effect.action == DriverAction::Probe => {
                prop_assert!(probes.contains(effect), "a probe ends that did not start");
                probes.retain(|probe| probe != effect);
            }
            Observation::Driver(DriverEvent::Started(effect)) => {
                let step = (effect.plan_id, effect.action);
                prop_assert!(running.is_none(), "{step:?} starts while {running:?} is running");
                prop_assert!(
                    effect.term.get() >= highest_term,
                    "{step:?} of term {} starts after term {highest_term}",
                    effect.term
                );
                prop_assert!(
                    !reported_done.contains(&step),
                    "{step:?} starts after it was reported as done"
                );
                let later = started.keys().any(|(plan_id, _)| *plan_id > effect.plan_id);
                prop_assert!(!later, "{step:?} starts after a later plan");
                let undone = started.contains_key(&(effect.plan_id, DriverAction::Undo));
                let is_new = matches!(
                    effect.action,
                    DriverAction::Switch | DriverAction::Start | DriverAction::Finish
                );
                prop_assert!(!(undone && is_new), "{step:?} starts after undo");
                match started.get(&step) {
                    None => {}
                    Some(Some(false)) if is_retryable(effect.action) => prop_assert!(effect.again),
                    Some(_) => {
                        prop_assert!(effect.again && is_restarted.contains(&step), "{step:?} starts twice");
                    }
                }
                started.insert(step, None);
                is_restarted.remove(&step);
                running = Some(effect.clone());
            }
            Observation::Driver(DriverEvent::Ended { effect, succeeded }) => {
                let step = (effect.plan_id, effect.action);
                let ended = running.take();
                prop_assert_eq!(ended.as_ref(), Some(effect));
                started.insert(step, Some(*succeeded));
                if *succeeded && !effect.again {
                    *completed.entry(step).or_default() += 1;
                }
            }
        }
    }
    prop_assert!(completed.values().all(|times| *times == 1), "{completed:?}");
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn no_action_completes_twice_or_in_the_wrong_order(events in events()) {
        let folder = tempfile::tempdir().unwrap();
        FenceFile::new(folder.path(), &node("web-1")).write(&Fence::new(node("web-1"), term(0))).unwrap();
        check(&run_events(folder.path(), &events))?;
    }
}

/// Checks `check` itself with sequences that are not allowed.
#[test]
fn the_check_finds_every_violation() {
    let started = |of, action| Observation::Driver(DriverEvent::Started(effect(of, action)));
    let finished = |of, action| {
        Observation::Driver(DriverEvent::Ended {
            effect: effect(of, action),
            succeeded: true,
        })
    };
    let responded = |of| Observation::Answered(effect(of, DriverAction::Undo), ExecutorResponse::Running);
    let switch = |of| [started(of, DriverAction::Switch), finished(of, DriverAction::Switch)];
    for violation in [
        [&switch((2, 7))[..], &switch((2, 7))].concat(),
        [&switch((2, 7))[..], &[Observation::Restart], &switch((3, 7))].concat(),
        [&[responded((3, 7))][..], &switch((2, 7))].concat(),
        [
            started((2, 7), DriverAction::Switch),
            started((2, 7), DriverAction::Finish),
        ]
        .to_vec(),
        [&switch((2, 8))[..], &switch((2, 7))].concat(),
    ] {
        assert!(check(&violation).is_err(), "{violation:?}");
    }
    assert!(check(&[&switch((2, 7))[..], &switch((3, 8))].concat()).is_ok());
}
