use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::samples::{effect, node, plan_id, term};
use super::*;

const WEB: &str = "web-1";

fn fence(of_term: u64) -> Fence {
    Fence::new(node(WEB), term(of_term))
}

/// Returns the fence after these steps, each with its plan, action and result.
fn with_steps(mut fence: Fence, steps: &[(u64, DriverAction, Result<&str, &str>)]) -> Fence {
    for (of_plan, action, outcome) in steps {
        fence.record_start(plan_id(*of_plan), *action);
        fence.record_result(plan_id(*of_plan), *action, &outcome.map(done).map_err(EffectError::new));
    }
    fence
}

fn done(note: &str) -> EffectResult {
    EffectResult {
        address: None,
        note: note.to_owned(),
    }
}

fn run(again: bool) -> FenceDecision {
    FenceDecision::Run { again }
}

fn failed(decision: &FenceDecision) -> &str {
    match decision {
        FenceDecision::Respond(ExecutorResponse::Failed { why }) => why,
        other => panic!("not a failure: {other:?}"),
    }
}

fn stale(of_term: u64, of_plan: Option<u64>) -> FenceDecision {
    FenceDecision::Respond(ExecutorResponse::Stale {
        term: term(of_term),
        plan_id: of_plan.map(plan_id),
    })
}

#[test]
fn a_new_fence_allows_every_action() {
    for action in DriverAction::ALL {
        assert_eq!(
            fence(3).decide_effect(&effect((3, 1), action), false),
            run(false),
            "{action}"
        );
    }
}

#[test]
fn every_action_of_an_earlier_term_is_rejected() {
    let fence = with_steps(fence(3), &[(7, DriverAction::Switch, Ok("moved"))]);
    for action in DriverAction::ALL {
        for of_plan in [6, 7, 8] {
            assert_eq!(
                fence.decide_effect(&effect((2, of_plan), action), false),
                stale(3, Some(7)),
                "{action} {of_plan}"
            );
        }
    }
    assert_eq!(
        self::fence(3).decide_effect(&effect((2, 9), DriverAction::Switch), false),
        stale(3, None)
    );
}

#[test]
fn an_earlier_plan_is_rejected_even_in_a_later_term() {
    let mut fence = with_steps(fence(3), &[(7, DriverAction::Switch, Ok("moved"))]);
    fence.raise_term(term(5));
    for action in DriverAction::ALL {
        assert_eq!(
            fence.decide_effect(&effect((5, 6), action), false),
            stale(5, Some(7)),
            "{action}"
        );
    }
}

#[test]
fn a_later_plan_discards_the_steps_of_the_earlier_one() {
    let mut fence = with_steps(
        fence(3),
        &[
            (7, DriverAction::Switch, Ok("moved")),
            (7, DriverAction::Undo, Err("no")),
        ],
    );
    assert_eq!(
        fence.decide_effect(&effect((3, 8), DriverAction::Switch), false),
        run(false)
    );
    fence.record_start(plan_id(8), DriverAction::Switch);
    assert_eq!(
        fence.decide_effect(&effect((3, 8), DriverAction::Undo), false),
        run(false),
        "the steps of plan 7 must not count"
    );
    assert_eq!(
        fence.decide_effect(&effect((3, 7), DriverAction::Undo), false),
        stale(3, Some(8))
    );
}

#[test]
fn a_completed_action_returns_its_result_again() {
    for action in [
        DriverAction::Switch,
        DriverAction::Finish,
        DriverAction::Undo,
        DriverAction::Start,
        DriverAction::Stop,
    ] {
        let fence = with_steps(fence(3), &[(7, action, Ok("as asked"))]);
        for is_busy in [false, true] {
            let decision = fence.decide_effect(&effect((4, 7), action), is_busy);
            assert_eq!(
                decision,
                FenceDecision::Respond(ExecutorResponse::Done(done("as asked"))),
                "{action}"
            );
        }
    }
}

#[test]
fn only_cleanup_actions_are_retried_after_a_failure() {
    for action in [DriverAction::Switch, DriverAction::Start] {
        let fence = with_steps(fence(3), &[(7, action, Err("no disk"))]);
        assert_eq!(failed(&fence.decide_effect(&effect((4, 7), action), false)), "no disk");
    }
    for action in [DriverAction::Undo, DriverAction::Finish, DriverAction::Stop] {
        let fence = with_steps(fence(3), &[(7, action, Err("no disk"))]);
        assert_eq!(
            fence.decide_effect(&effect((4, 7), action), false),
            run(true),
            "{action}"
        );
    }
}

#[test]
fn an_interrupted_action_runs_again_and_is_marked_as_repeated() {
    for action in [
        DriverAction::Switch,
        DriverAction::Finish,
        DriverAction::Undo,
        DriverAction::Start,
        DriverAction::Stop,
    ] {
        let mut fence = fence(3);
        fence.record_start(plan_id(7), action);
        assert_eq!(
            fence.decide_effect(&effect((4, 7), action), false),
            run(true),
            "{action}"
        );
        assert_eq!(
            fence.decide_effect(&effect((4, 7), action), true),
            FenceDecision::Respond(ExecutorResponse::Running),
            "{action}"
        );
    }
}

#[test]
fn no_action_starts_while_another_one_is_running() {
    let mut fence = fence(3);
    fence.record_start(plan_id(7), DriverAction::Switch);
    for action in DriverAction::ALL {
        for of_plan in [7, 8] {
            let decision = fence.decide_effect(&effect((4, of_plan), action), true);
            assert_eq!(
                decision,
                FenceDecision::Respond(ExecutorResponse::Running),
                "{action} of {of_plan}"
            );
        }
    }
}

#[test]
fn switch_start_and_finish_fail_after_undo() {
    let started = |mut fence: Fence| {
        fence.record_start(plan_id(7), DriverAction::Undo);
        fence
    };
    for undone in [
        started(fence(3)),
        with_steps(fence(3), &[(7, DriverAction::Undo, Ok("back"))]),
        with_steps(fence(3), &[(7, DriverAction::Undo, Err("no"))]),
        with_steps(
            fence(3),
            &[
                (7, DriverAction::Switch, Ok("moved")),
                (7, DriverAction::Undo, Ok("back")),
            ],
        ),
        with_steps(
            fence(3),
            &[
                (7, DriverAction::Switch, Err("no")),
                (7, DriverAction::Undo, Ok("back")),
            ],
        ),
    ] {
        for action in [DriverAction::Switch, DriverAction::Start, DriverAction::Finish] {
            let decision = undone.decide_effect(&effect((4, 7), action), false);
            assert!(failed(&decision).contains("the plan was rolled back"), "{decision:?}");
        }
    }
}

#[test]
fn a_switch_does_not_run_after_finish() {
    let both = with_steps(
        fence(3),
        &[
            (7, DriverAction::Switch, Ok("moved")),
            (7, DriverAction::Finish, Ok("for good")),
        ],
    );
    let decision = both.decide_effect(&effect((4, 7), DriverAction::Switch), false);
    assert_eq!(decision, FenceDecision::Respond(ExecutorResponse::Done(done("moved"))));
    // The fence was lost between the two actions.
    let finished = with_steps(fence(3), &[(7, DriverAction::Finish, Ok("for good"))]);
    assert!(
        failed(&finished.decide_effect(&effect((4, 7), DriverAction::Switch), false)).contains("the plan was finished")
    );
}

#[test]
fn undo_is_rejected_only_after_a_successful_finish() {
    let finished = with_steps(
        fence(3),
        &[
            (7, DriverAction::Switch, Ok("moved")),
            (7, DriverAction::Finish, Ok("for good")),
        ],
    );
    assert!(
        failed(&finished.decide_effect(&effect((3, 7), DriverAction::Undo), false)).contains("the plan was finished")
    );
    let half = with_steps(
        fence(3),
        &[
            (7, DriverAction::Switch, Ok("moved")),
            (7, DriverAction::Finish, Err("no")),
        ],
    );
    assert_eq!(
        half.decide_effect(&effect((3, 7), DriverAction::Undo), false),
        run(false)
    );
}

#[test]
fn start_fails_after_stop() {
    let stopped = with_steps(
        fence(3),
        &[
            (7, DriverAction::Start, Ok("there")),
            (7, DriverAction::Stop, Ok("gone")),
        ],
    );
    assert!(
        failed(&stopped.decide_effect(&effect((3, 7), DriverAction::Start), false)).contains("the node was stopped")
    );
}

#[test]
fn probes_are_fenced_by_term_and_not_recorded() {
    let before = with_steps(fence(3), &[(7, DriverAction::Switch, Ok("moved"))]);
    let mut fence = before.clone();
    fence.record_start(plan_id(9), DriverAction::Probe);
    fence.record_result(plan_id(9), DriverAction::Probe, &Ok(done("there")));
    assert_eq!(fence, before);
    fence.raise_term(term(5));
    assert_eq!(
        fence.decide_effect(&effect((4, 9), DriverAction::Probe), false),
        stale(5, Some(7))
    );
    assert_eq!(
        fence.decide_effect(&effect((5, 9), DriverAction::Probe), false),
        run(false)
    );
}

#[test]
fn results_of_drivers_are_validated_and_sanitized() {
    let good = EffectResult {
        address: Some("https://Web.Example".to_owned()),
        note: "a\0b".to_owned(),
    };
    let sanitized = EffectResult {
        address: Some("https://web.example:443".to_owned()),
        note: "a?b".to_owned(),
    };
    assert_eq!(sanitize_result(Ok(good), &[]), Ok(sanitized));
    let bad = sanitize_result(
        Ok(EffectResult {
            address: Some("nowhere".to_owned()),
            note: String::new(),
        }),
        &[],
    );
    assert!(bad.unwrap_err().why.contains("an invalid address: the port is missing"));
}

#[test]
fn fences_of_any_size_survive_a_round_trip() {
    let longest = |action| {
        let host = format!("{}.{}", "h".repeat(63), "h.".repeat(94));
        let result = EffectResult {
            address: Some(format!("https://{host}h:65535")),
            note: "\u{10ffff}\"".repeat(10_000),
        };
        (plan_id(u64::MAX), action, sanitize_result(Ok(result), &[]))
    };
    let mut full = Fence::new(node(&"x".repeat(63)), Term::MAX);
    for (of_plan, action, outcome) in DriverAction::ALL.map(longest) {
        assert!(outcome.is_ok(), "{outcome:?}");
        full.record_start(of_plan, action);
        full.record_result(of_plan, action, &outcome);
    }
    let some = with_steps(
        fence(3),
        &[
            (7, DriverAction::Switch, Ok("moved")),
            (7, DriverAction::Undo, Err("no")),
        ],
    );
    for fence in [fence(0), some, full] {
        assert_eq!(Fence::decode(fence.node(), &fence.encode().unwrap()), Ok(fence));
    }
}

/// The format is frozen: later versions must read the files of this one.
#[test]
fn the_file_format_is_stable() {
    let mut fence = with_steps(
        fence(3),
        &[
            (7, DriverAction::Switch, Ok("moved")),
            (7, DriverAction::Undo, Err("no")),
        ],
    );
    fence.record_start(plan_id(7), DriverAction::Stop);
    let steps = r#"{"switch":{"done":{"address":null,"note":"moved"}},"undo":{"failed":{"why":"no"}},"stop":"begun"}"#;
    let body = format!(r#"{{"node":"web-1","term":3,"plan":{{"intent":"i7","steps":{steps}}}}}"#).into_bytes();
    let length = u32::try_from(body.len()).unwrap().to_be_bytes();
    assert_eq!(
        fence.encode().unwrap(),
        [&b"ekfence1"[..], &length, &checksum(&body), &body].concat()
    );
}

#[test]
fn truncated_extended_and_corrupt_files_are_rejected() {
    let whole = with_steps(fence(3), &[(7, DriverAction::Switch, Ok("moved"))])
        .encode()
        .unwrap();
    for cut in 0..whole.len() {
        assert!(Fence::decode(&node(WEB), &whole[..cut]).is_err(), "cut to {cut}");
    }
    assert!(Fence::decode(&node(WEB), &[&whole[..], &[0]].concat()).is_err());
    for at in 0..whole.len() {
        for bit in 0..8 {
            let mut corrupt = whole.clone();
            corrupt[at] ^= 1 << bit;
            assert!(Fence::decode(&node(WEB), &corrupt).is_err(), "bit {bit} of byte {at}");
        }
    }
}

#[test]
fn inconsistent_files_and_files_of_other_nodes_are_rejected() {
    let bytes = fence(3).encode().unwrap();
    assert_eq!(Fence::decode(&node("web-2"), &bytes), Err(FenceError::Node(node(WEB))));
    for steps in [
        BTreeMap::new(),
        BTreeMap::from([(DriverAction::Probe, ActionStatus::Begun)]),
    ] {
        let invalid = Fence {
            plan: Some(FencedPlan {
                plan_id: plan_id(7),
                steps,
            }),
            ..fence(3)
        };
        assert_eq!(
            Fence::decode(&node(WEB), &invalid.encode().unwrap()),
            Err(FenceError::Contradiction)
        );
    }
}

#[test]
fn a_damaged_file_is_set_aside_and_a_missing_one_is_no_error() {
    let folder = tempfile::tempdir().unwrap();
    let inner = folder.path().join("driver");
    let file = FenceFile::new(&inner, &node(WEB));
    assert_eq!(file.read(), Ok(None));
    file.write(&fence(3)).unwrap();
    assert_eq!(file.read(), Ok(Some(fence(3))));
    for damage in [&b""[..], b"ekfence1", &[0; HEAD_BYTES + BODY_BYTES_MAX + 1]] {
        fs::write(file.file.path(), damage).unwrap();
        assert_eq!(file.read(), Ok(None));
        assert!(!file.file.path().exists());
        assert_eq!(fs::read(inner.join("fence-web-1.record.damaged")).unwrap(), damage);
    }
}

#[test]
fn a_read_error_does_not_count_as_damage() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("fence-web-1.record")).unwrap();
    let error = FenceFile::new(folder.path(), &node(WEB)).read().unwrap_err();
    assert!(error.contains("cannot be read"), "{error}");
}

#[test]
fn node_names_that_look_like_file_suffixes_do_not_collide() {
    let folder = tempfile::tempdir().unwrap();
    let names = [
        "a",
        "a.new",
        "a.record",
        "a.record.new",
        "a.damaged",
        "a.record.damaged",
    ];
    for round in 1..=2 {
        for name in names {
            FenceFile::new(folder.path(), &node(name))
                .write(&Fence::new(node(name), term(round)))
                .unwrap();
        }
        for name in names {
            assert_eq!(
                FenceFile::new(folder.path(), &node(name)).read(),
                Ok(Some(Fence::new(node(name), term(round)))),
                "{name}"
            );
        }
    }
}

/// An event in the life of an executor.
#[derive(Clone, Debug)]
enum Event {
    Order {
        term: u64,
        plan_id: u64,
        action: DriverAction,
    },
    End {
        is_ok: bool,
    },
    Restart,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let order = (1..5_u64, 1..4_u64, 0..DriverAction::ALL.len()).prop_map(|(term, plan_id, action)| Event::Order {
        term,
        plan_id,
        action: DriverAction::ALL[action],
    });
    let event =
        prop_oneof![6 => order, 3 => any::<bool>().prop_map(|is_ok| Event::End { is_ok }), 1 => Just(Event::Restart)];
    prop::collection::vec(event, 1..80)
}

proptest! {
    #[test]
    fn arbitrary_bytes_give_an_error_or_a_valid_fence(bytes: Vec<u8>) {
        let head = [&MAGIC[..], &u32::try_from(bytes.len()).unwrap().to_be_bytes(), &checksum(&bytes)].concat();
        if let Ok(fence) = Fence::decode(&node(WEB), &[head, bytes].concat()) {
            prop_assert_eq!(Fence::decode(&node(WEB), &fence.encode().unwrap()), Ok(fence));
        }
    }

    /// The checksum is valid, but another program wrote the content.
    #[test]
    fn modified_json_gives_an_error_or_a_valid_fence(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<char>()), 1..8),
    ) {
        let steps = [(7, DriverAction::Switch, Ok("moved")), (7, DriverAction::Undo, Err("no"))];
        let mut text: Vec<char> = serde_json::to_string(&with_steps(fence(3), &steps)).unwrap().chars().collect();
        for (at, character) in changes {
            let at = at.index(text.len());
            text[at] = character;
        }
        let body = text.into_iter().collect::<String>().into_bytes();
        let head = [&MAGIC[..], &u32::try_from(body.len()).unwrap().to_be_bytes(), &checksum(&body)].concat();
        if let Ok(fence) = Fence::decode(&node(WEB), &[head, body].concat()) {
            prop_assert_eq!(Fence::decode(&node(WEB), &fence.encode().unwrap()), Ok(fence));
        }
    }

    /// Runs the requests of several leaders for several plans: late, repeated and in any order, with crashes in
    /// between.
    #[test]
    fn no_action_completes_twice_or_runs_for_an_earlier_term_or_plan(events in events()) {
        let mut disk = fence(0).encode().unwrap();
        let mut running: Option<(u64, DriverAction)> = None;
        let (mut highest_term, mut latest_plan) = (0, 0);
        let mut started = BTreeSet::new();
        let mut completed = BTreeSet::new();
        for event in events {
            let mut fence = Fence::decode(&node(WEB), &disk).unwrap();
            match event {
                Event::Restart => running = None,
                Event::End { is_ok } => {
                    if let Some((plan, action)) = running.take() {
                        fence.record_result(
                            plan_id(plan),
                            action,
                            &if is_ok { Ok(done("")) } else { Err(EffectError::new("no")) },
                        );
                        if is_ok && action != DriverAction::Probe {
                            prop_assert!(completed.insert((plan, action)), "{action} of plan {plan} completes twice");
                        }
                    }
                }
                Event::Order { term: of_term, plan_id: plan, action } => {
                    let order = effect((of_term, plan), action);
                    fence.raise_term(order.term);
                    match fence.decide_effect(&order, running.is_some()) {
                        FenceDecision::Run { again } => {
                            prop_assert_eq!(running, None);
                            prop_assert!(of_term >= highest_term, "term {of_term} after term {highest_term}");
                            prop_assert!(plan >= latest_plan, "plan {plan} after plan {latest_plan}");
                            let is_first = action == DriverAction::Probe || started.insert((plan, action));
                            prop_assert_eq!(again, !is_first);
                            prop_assert!(!completed.contains(&(plan, action)));
                            if matches!(action, DriverAction::Switch | DriverAction::Start | DriverAction::Finish) {
                                prop_assert!(!started.contains(&(plan, DriverAction::Undo)), "{action} after undo");
                            }
                            if action != DriverAction::Probe {
                                latest_plan = plan;
                            }
                            fence.record_start(plan_id(plan), action);
                            running = Some((plan, action));
                        }
                        FenceDecision::Respond(ExecutorResponse::Done(_)) => {
                            prop_assert!(completed.contains(&(plan, action)));
                        }
                        FenceDecision::Respond(_) => {}
                    }
                    highest_term = highest_term.max(of_term);
                }
            }
            disk = fence.encode().unwrap();
        }
    }
}

#[test]
fn secrets_are_removed_from_results() {
    let secrets = ["s3cr3t-t0k3n", "s3cr3t-t0k3n-2", "info"].map(str::to_owned);
    let sanitized = |note: &str| match sanitize_result(
        Ok(EffectResult {
            address: None,
            note: note.to_owned(),
        }),
        &secrets,
    ) {
        Ok(done) => done.note,
        Err(failed) => failed.why,
    };
    assert_eq!(
        sanitized("curl: https://u:s3cr3t-t0k3n-2@x failed"),
        "curl: https://u:(secret)@x failed"
    );
    assert_eq!(sanitized("info: as ever"), "info: as ever");
    let failed = sanitize_result(Err(EffectError::new("token s3cr3t-t0k3n is refused")), &secrets);
    assert_eq!(failed, Err(EffectError::new("token (secret) is refused")));
}

#[test]
fn only_old_files_of_removed_nodes_are_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let exec = folder.path().join("exec");
    fs::create_dir(&exec).unwrap();
    let done = || {
        Ok(EffectResult {
            address: None,
            note: String::new(),
        })
    };
    for (name, steps, outcome) in [
        ("stopped", &[DriverAction::Stop][..], done()),
        ("undone", &[DriverAction::Start, DriverAction::Undo], done()),
        ("started", &[DriverAction::Start], done()),
        ("moved", &[DriverAction::Switch, DriverAction::Undo], done()),
        ("failing", &[DriverAction::Stop], Err(EffectError::new("no"))),
    ] {
        let mut fence = Fence::new(node(name), term(3));
        for step in steps {
            fence.record_start(plan_id(7), *step);
            fence.record_result(plan_id(7), *step, &outcome);
        }
        FenceFile::new(folder.path(), &node(name)).write(&fence).unwrap();
        fs::write(exec.join(format!("command-{name}.json")), "{}").unwrap();
    }
    let beside = [exec.clone()];
    assert_eq!(
        remove_files_of_gone_nodes(folder.path(), Duration::from_secs(60), &beside),
        0,
        "the files are not old enough yet"
    );
    assert_eq!(remove_files_of_gone_nodes(folder.path(), Duration::ZERO, &beside), 2);
    let left = |folder: &Path| {
        fs::read_dir(folder)
            .unwrap()
            .filter(|of| of.as_ref().unwrap().path().is_file())
            .count()
    };
    assert_eq!((left(folder.path()), left(&exec)), (3, 3));
    assert!(
        FenceFile::new(folder.path(), &node("stopped"))
            .read()
            .unwrap()
            .is_none()
    );
}
