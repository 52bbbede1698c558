//! Compares transcripts: each line has an input and the resulting state of the node.

use std::fmt::Write as _;

use evenkeel_core::model::{PostgresRole, TcpCheck};
use evenkeel_core::sys;

use super::*;

/// The reason of a check that started after the suspicion.
const AFTER_SUSPICION: CheckReason = CheckReason {
    suspicion: true,
    hint: false,
};

fn finding(word: &str) -> Finding {
    let (result, connect) = match word {
        "good" => (Ok(Health::Up), Some(Duration::from_millis(8))),
        "degraded" => (Ok(Health::Degraded), Some(Duration::from_millis(8))),
        "refused" => (Err(CheckFailure::Hard), None),
        "other" => (Err(CheckFailure::OtherServer), Some(Duration::from_millis(8))),
        "503" => (Err(CheckFailure::Soft), Some(Duration::from_millis(8))),
        "ours" => (Err(CheckFailure::Ours), None),
        _ => panic!("{word}"),
    };
    Finding {
        connect,
        ..Finding::new(result, word.to_owned())
    }
}

fn format_interval(interval: Option<Duration>) -> String {
    interval.map_or_else(|| "never".to_owned(), |interval| format!("{} ms", interval.as_millis()))
}

/// Runs `script` and returns the transcript. Most words are results of a check, after which the time advances by the
/// check interval. `suspect`, `silent`, `60s`, `left` and `ours-again` are no checks.
fn run_script(check: &Check, script: &str) -> String {
    let mut now = sys::now();
    let mut state = CheckState::new(check);
    let mut transcript = String::new();
    for word in script.split_whitespace() {
        match word {
            "suspect" | "silent" => {
                let at_once = state.mark_suspected(if word == "silent" {
                    SuspicionCause::Silent
                } else {
                    SuspicionCause::Gone
                });
                writeln!(
                    transcript,
                    "{word}: {}",
                    if at_once { "ask at once" } else { "asked anyway" }
                )
                .unwrap();
                continue;
            }
            "60s" => {
                now += Duration::from_secs(60);
                continue;
            }
            "left" => {
                state.set_observing(false);
                let left = state.observation();
                writeln!(transcript, "left: {:?}, {}", left.vote, left.last_result).unwrap();
                continue;
            }
            "ours-again" => {
                state.set_observing(true);
                continue;
            }
            "gone" => state.mark_unresolved("name does not resolve".into(), now),
            _ => {
                let (word, hint) = word.strip_suffix("-on-hint").map_or((word, false), |word| (word, true));
                match state.apply_finding(
                    &finding(word),
                    CheckReason {
                        hint,
                        ..AFTER_SUSPICION
                    },
                    now,
                ) {
                    Some(SuspicionChange::Disproved) => writeln!(transcript, "suspicion disproved").unwrap(),
                    Some(SuspicionChange::Reconnected) => writeln!(transcript, "reconnected").unwrap(),
                    Some(SuspicionChange::Raised) => writeln!(transcript, "suspicion raised").unwrap(),
                    Some(SuspicionChange::Silent | SuspicionChange::Confirmed) | None => {}
                }
            }
        }
        let vote = state
            .vote
            .map_or_else(|| "none".to_owned(), |vote| format!("{vote:?}").to_lowercase());
        writeln!(
            transcript,
            "{word}: {vote}, streak {}, next {}",
            state.streak,
            format_interval(state.check_interval(now))
        )
        .unwrap();
        now += state.check_interval(now).unwrap_or_default();
    }
    transcript
}

fn assert_transcript(check: &Check, script: &str, expected: &str) {
    let actual = run_script(check, script);
    let expected: String = expected
        .trim()
        .lines()
        .map(|line| format!("{}\n", line.trim()))
        .collect();
    assert_eq!(actual, expected, "\n{actual}");
}

fn tcp() -> Check {
    Check::of(CheckKind::Tcp(TcpCheck::default()))
}

#[test]
fn the_first_successful_check_marks_a_node_up() {
    assert_transcript(
        &tcp(),
        "good good",
        "good: up, streak 1, next 5000 ms\n good: up, streak 2, next 5000 ms",
    );
}

#[test]
fn a_refused_first_check_marks_a_node_down() {
    assert_transcript(&tcp(), "refused", "refused: down, streak -1, next 250 ms");
}

#[test]
fn a_new_node_with_soft_failures_is_down_after_fall_checks() {
    assert_transcript(
        &tcp(),
        "503 503 503",
        "503: none, streak -1, next 250 ms
         503: none, streak -2, next 250 ms
         503: down, streak -3, next 250 ms",
    );
}

#[test]
fn fall_and_rise_count_consecutive_results() {
    assert_transcript(
        &tcp(),
        "good 503 good 503 503 refused good 503 good good good",
        "good: up, streak 1, next 5000 ms
         503: up, streak -1, next 1000 ms
         good: up, streak 1, next 5000 ms
         503: up, streak -1, next 1000 ms
         503: up, streak -2, next 1000 ms
         refused: down, streak -3, next 250 ms
         good: down, streak 1, next 250 ms
         503: down, streak -1, next 250 ms
         good: down, streak 1, next 250 ms
         good: up, streak 2, next 5000 ms
         good: up, streak 3, next 5000 ms",
    );
}

#[test]
fn a_node_is_down_at_once_when_another_server_responds_at_its_address() {
    assert_transcript(
        &tcp(),
        "good other good good",
        "good: up, streak 1, next 5000 ms
         other: down, streak -1, next 250 ms
         good: down, streak 1, next 250 ms
         good: up, streak 2, next 5000 ms",
    );
}

#[test]
fn a_dead_node_is_checked_less_often_after_a_minute() {
    assert_transcript(
        &tcp(),
        "refused 60s refused refused good good",
        "refused: down, streak -1, next 250 ms
         refused: down, streak -2, next 500 ms
         refused: down, streak -3, next 500 ms
         good: down, streak 1, next 250 ms
         good: up, streak 2, next 5000 ms",
    );
}

#[test]
fn a_suspected_node_is_down_after_one_failed_check() {
    assert_transcript(
        &tcp(),
        "good suspect refused suspect good good",
        "good: up, streak 1, next 5000 ms
         suspect: ask at once
         refused: down, streak -1, next 250 ms
         suspect: asked anyway
         reconnected
         good: down, streak 1, next 250 ms
         good: up, streak 2, next 5000 ms",
    );
}

#[test]
fn a_successful_check_clears_a_suspicion() {
    assert_transcript(
        &tcp(),
        "good suspect good 503",
        "good: up, streak 1, next 5000 ms
         suspect: ask at once
         suspicion disproved
         good: up, streak 2, next 5000 ms
         503: up, streak -1, next 1000 ms",
    );
}

#[test]
fn a_silent_node_is_checked_at_once_and_down_after_fall_checks() {
    assert_transcript(
        &tcp(),
        "good silent 503 503 503 silent good good",
        "good: up, streak 1, next 5000 ms
         silent: ask at once
         503: up, streak -1, next 1000 ms
         503: up, streak -2, next 1000 ms
         503: down, streak -3, next 250 ms
         silent: asked anyway
         suspicion disproved
         good: down, streak 1, next 250 ms
         good: up, streak 2, next 5000 ms",
    );
}

#[test]
fn a_check_started_before_a_suspicion_does_not_clear_it() {
    let mut state = CheckState::new(&tcp());
    let now = sys::now();
    state.apply_finding(&finding("good"), AFTER_SUSPICION, now);
    state.mark_suspected(SuspicionCause::Gone);
    assert_eq!(state.apply_finding(&finding("good"), CheckReason::default(), now), None);
    assert!(state.is_suspected());
    state.apply_finding(&finding("refused"), AFTER_SUSPICION, now);
    assert_eq!(state.observation().vote, Some(Health::Down));
}

#[test]
fn a_node_without_checks_is_up_until_a_suspicion_is_confirmed() {
    assert_transcript(
        &Check::of(CheckKind::None),
        "suspect good suspect refused refused good good",
        "suspect: ask at once
         suspicion disproved
         good: up, streak 1, next never
         suspect: ask at once
         refused: down, streak -1, next 250 ms
         refused: down, streak -2, next 250 ms
         reconnected
         good: down, streak 1, next 250 ms
         good: up, streak 2, next never",
    );
    assert_eq!(
        CheckState::new(&Check::of(CheckKind::None)).observation().vote,
        Some(Health::Up)
    );
}

#[test]
fn local_errors_change_no_vote() {
    assert_transcript(
        &tcp(),
        "ours good ours ours ours ours suspect ours",
        "ours: none, streak 0, next 1000 ms
         good: up, streak 1, next 5000 ms
         ours: up, streak 1, next 1000 ms
         ours: up, streak 1, next 1000 ms
         ours: up, streak 1, next 1000 ms
         ours: up, streak 1, next 1000 ms
         suspect: ask at once
         ours: up, streak 1, next 1000 ms",
    );
}

#[test]
fn a_node_without_an_address_is_down_and_recovers_after_rise_checks() {
    assert_transcript(
        &tcp(),
        "gone good good",
        "gone: down, streak -1, next 250 ms
         good: down, streak 1, next 250 ms
         good: up, streak 2, next 5000 ms",
    );
}

#[test]
fn a_short_check_interval_is_never_lengthened() {
    let quick = Check {
        interval: Duration::from_millis(100),
        ..tcp()
    };
    assert_transcript(
        &quick,
        "good 503 503 503 good",
        "good: up, streak 1, next 100 ms
         503: up, streak -1, next 100 ms
         503: up, streak -2, next 100 ms
         503: down, streak -3, next 100 ms
         good: down, streak 1, next 100 ms",
    );
}

#[test]
fn an_observation_is_complete_and_survives_a_restart() {
    let mut state = CheckState::new(&tcp());
    let now = sys::now();
    state.apply_finding(&finding("good"), AFTER_SUSPICION, now);
    let mut slow = finding("good");
    slow.connect = Some(Duration::from_millis(16));
    state.apply_finding(&slow, AFTER_SUSPICION, now);
    let observation = state.observation();
    let expected = Observation {
        vote: Some(Health::Up),
        reached_before: true,
        latency: Some(Duration::from_millis(9)),
        last_result: "good".into(),
        checks_total: 2,
        streak: 2,
        ..Observation::default()
    };
    assert_eq!(observation, expected);
    assert_eq!(
        CheckState::from_observation(&tcp(), &observation, now).observation(),
        observation
    );
    let unknown = CheckState::from_observation(&tcp(), &Observation::default(), now).observation();
    assert_eq!(unknown.last_result, "not checked yet");
}

#[test]
fn a_down_node_reports_no_usage_and_keeps_its_last_role() {
    let mut state = CheckState::new(&tcp());
    let now = sys::now();
    let primary = Some(ReplicationState {
        role: PostgresRole::Primary,
        timeline: 3,
    });
    let usage = ResourceUsage {
        cpu_percent: Some(12.0),
        memory_mb: None,
    };
    state.apply_finding(
        &Finding {
            usage,
            replication: primary,
            ..finding("good")
        },
        AFTER_SUSPICION,
        now,
    );
    assert_eq!(
        (state.observation().usage, state.observation().replication),
        (usage, primary)
    );
    for _ in 0..3 {
        state.apply_finding(&finding("503"), AFTER_SUSPICION, now);
    }
    assert_eq!(state.observation().vote, Some(Health::Down));
    assert_eq!(
        (state.observation().usage, state.observation().replication),
        (ResourceUsage::default(), primary)
    );
}

#[test]
fn check_times_are_spread_and_then_jittered_by_ten_percent() {
    let mut rng = Rng::from_seed(7);
    let now = sys::now();
    let mut firsts = Vec::new();
    for _ in 0..100 {
        let mut state = CheckState::new(&tcp());
        state.apply_finding(&finding("good"), AFTER_SUSPICION, now);
        firsts.push(
            state
                .next_check_interval(&mut Outage::default(), now, &mut rng)
                .unwrap(),
        );
        for _ in 0..10 {
            let wait = state
                .next_check_interval(&mut Outage::default(), now, &mut rng)
                .unwrap();
            assert!(
                (Duration::from_millis(4_500)..=Duration::from_millis(5_500)).contains(&wait),
                "{wait:?}"
            );
        }
    }
    let early = firsts
        .iter()
        .filter(|wait| **wait < Duration::from_millis(2_500))
        .count();
    assert!(
        (30..70).contains(&early),
        "{early} of 100 first checks are in the first half of the interval"
    );
}

#[test]
fn a_hinted_node_is_down_at_once_only_if_it_refuses_connections() {
    assert_transcript(
        &tcp(),
        "good good-on-hint 503-on-hint 503 good refused-on-hint",
        "good: up, streak 1, next 5000 ms
         good-on-hint: up, streak 2, next 5000 ms
         503-on-hint: up, streak -1, next 1000 ms
         503: up, streak -2, next 1000 ms
         good: up, streak 1, next 5000 ms
         refused-on-hint: down, streak -1, next 250 ms",
    );
}

#[test]
fn a_node_observed_by_other_peers_has_no_vote_and_is_checked_only_while_unreachable() {
    assert_transcript(
        &tcp(),
        "good left good 503-on-hint refused-on-hint refused 60s refused good suspect refused good",
        "good: up, streak 1, next 5000 ms
         left: None, observed by other peers
         good: none, streak 1, next never
         503-on-hint: none, streak -1, next never
         suspicion raised
         refused-on-hint: none, streak -2, next 250 ms
         refused: none, streak -3, next 250 ms
         refused: none, streak -4, next 500 ms
         reconnected
         good: none, streak 1, next never
         suspect: ask at once
         refused: none, streak -1, next 250 ms
         reconnected
         good: none, streak 1, next never",
    );
}

#[test]
fn a_node_observed_again_has_no_vote_until_its_first_check() {
    assert_transcript(
        &tcp(),
        "good left ours-again refused",
        "good: up, streak 1, next 5000 ms
         left: None, observed by other peers
         refused: down, streak -1, next 250 ms",
    );
    let now = sys::now();
    let mut state = CheckState::new(&tcp());
    state.apply_finding(&finding("good"), AFTER_SUSPICION, now);
    assert!(state.set_observing(false) && !state.set_observing(false) && state.set_observing(true));
    let observation = state.observation();
    assert_eq!((observation.vote, observation.reached_before), (None, true));
    // A node without checks needs no first result.
    let mut unchecked = CheckState::new(&Check::of(CheckKind::None));
    assert!(unchecked.set_observing(false) && unchecked.set_observing(true));
    assert_eq!(unchecked.observation().vote, Some(Health::Up));
}

#[test]
fn degraded_results_follow_fall_and_rise() {
    let check = Check::of(CheckKind::Tcp(TcpCheck::default()));
    let mut now = sys::now();
    let mut state = CheckState::new(&check);
    let mut votes = |script: &str| {
        let mut votes = Vec::new();
        for word in script.split_whitespace() {
            state.apply_finding(&finding(word), AFTER_SUSPICION, now);
            now += Duration::from_secs(1);
            votes.push(state.observation().vote.map_or("none", |vote| match vote {
                Health::Up => "up",
                Health::Degraded => "degraded",
                Health::Down => "down",
            }));
        }
        votes.join(" ")
    };
    assert_eq!(
        votes("good degraded degraded good degraded degraded"),
        "up up up up up up",
        "alternating results change no vote"
    );
    assert_eq!(
        votes("degraded good degraded good good"),
        "degraded degraded degraded degraded up"
    );
    assert_eq!(
        votes("degraded 503 degraded degraded degraded"),
        "up up up up degraded",
        "only consecutive results count"
    );
    assert_eq!(
        votes("503 503 503 degraded degraded"),
        "degraded degraded down down degraded"
    );
    assert_eq!(votes("503 503 503 good good"), "degraded degraded down down up");
    let mut fresh = CheckState::new(&check);
    fresh.apply_finding(&finding("degraded"), AFTER_SUSPICION, now);
    assert_eq!(
        fresh.observation().vote,
        Some(Health::Degraded),
        "the first result counts at once"
    );
}

#[test]
fn a_changed_result_shortens_the_check_interval() {
    let check = Check::of(CheckKind::Tcp(TcpCheck::default()));
    let now = sys::now();
    let mut state = CheckState::new(&check);
    state.apply_finding(&finding("good"), AFTER_SUSPICION, now);
    assert_eq!(state.check_interval(now), Some(check.interval));
    state.apply_finding(&finding("degraded"), AFTER_SUSPICION, now);
    assert_eq!(state.check_interval(now), Some(CHANGING));
    state.apply_finding(&finding("degraded"), AFTER_SUSPICION, now);
    state.apply_finding(&finding("degraded"), AFTER_SUSPICION, now);
    assert_eq!(
        (state.observation().vote, state.check_interval(now)),
        (Some(Health::Degraded), Some(check.interval))
    );
    state.apply_finding(&finding("good"), AFTER_SUSPICION, now);
    assert_eq!(state.check_interval(now), Some(CHANGING));
}

#[test]
fn a_node_that_flaps_has_to_pass_its_checks_for_longer_each_time() {
    let mut state = CheckState::new(&Check::default());
    let mut now = sys::now();
    let mut seconds_until_return = |up_for: Duration| {
        now += up_for;
        while state.vote != Some(Health::Down) {
            state.apply_finding(&finding("503"), AFTER_SUSPICION, now);
        }
        let began = now;
        while state.vote == Some(Health::Down) {
            now += FAST;
            state.apply_finding(&finding("good"), AFTER_SUSPICION, now);
        }
        (now - began).as_secs()
    };

    let while_flapping = [4; 9].map(|up_s| seconds_until_return(Duration::from_secs(up_s)));
    assert_eq!(while_flapping, [0, 0, 2, 4, 8, 16, 32, 60, 60]);
    assert_eq!(seconds_until_return(FLAPS_WITHIN), 0);
}
