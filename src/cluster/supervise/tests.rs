//! Supervises real actors that panic, on a current-thread runtime like that of the cluster thread. The clock is paused:
//! it advances to the next timer only when all tasks are idle, so tests do not wait for real time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::*;

/// Behavior of a test actor when it starts and stops.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    Good,
    PanicsInPreStart,
    FailsInPostStart,
    NeverStarts,
    NeverStops,
}

/// An actor that counts its starts, records its stop, and panics on request.
struct TestChild(Behavior);

enum Command {
    Panic,
    End,
    Reply(oneshot::Sender<()>),
}

#[derive(Clone)]
struct ChildLog {
    name: &'static str,
    starts: Arc<AtomicUsize>,
    current: Arc<Mutex<Option<ActorRef<Command>>>>,
    stopped: Arc<Mutex<Vec<&'static str>>>,
}

impl ChildLog {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            starts: Arc::default(),
            current: Arc::default(),
            stopped: Arc::default(),
        }
    }

    fn starts(&self) -> usize {
        self.starts.load(Ordering::SeqCst)
    }

    fn send(&self, command: Command) {
        let current = self.current.lock().unwrap().clone();
        assert!(current.unwrap().send_message(command).is_ok());
    }

    fn spec(&self, behavior: Behavior) -> ChildSpec {
        let log = self.clone();
        ChildSpec::new(self.name, move || (TestChild(behavior), log.clone()))
    }
}

impl Actor for TestChild {
    type Msg = Command;
    type State = ChildLog;
    type Arguments = ChildLog;

    async fn pre_start(&self, myself: ActorRef<Command>, log: ChildLog) -> Result<ChildLog, ActorProcessingErr> {
        log.starts.fetch_add(1, Ordering::SeqCst);
        assert!(self.0 != Behavior::PanicsInPreStart, "no start today");
        if self.0 == Behavior::NeverStarts {
            std::future::pending::<()>().await;
        }
        *log.current.lock().unwrap() = Some(myself);
        Ok(log)
    }

    async fn post_start(&self, _myself: ActorRef<Command>, _log: &mut ChildLog) -> Result<(), ActorProcessingErr> {
        if self.0 == Behavior::FailsInPostStart {
            Err("not after all".into())
        } else {
            Ok(())
        }
    }

    async fn handle(
        &self,
        myself: ActorRef<Command>,
        command: Command,
        _: &mut ChildLog,
    ) -> Result<(), ActorProcessingErr> {
        match command {
            Command::Panic => panic!("as it was told"),
            Command::End => myself.stop(None),
            Command::Reply(reply) => reply.send(()).unwrap(),
        }
        Ok(())
    }

    async fn post_stop(&self, _myself: ActorRef<Command>, log: &mut ChildLog) -> Result<(), ActorProcessingErr> {
        log.stopped.lock().unwrap().push(log.name);
        if self.0 == Behavior::NeverStops {
            std::future::pending::<()>().await;
        }
        Ok(())
    }
}

async fn until(mut holds: impl FnMut() -> bool) {
    for _ in 0..1_000_000 {
        if holds() {
            return;
        }
        tokio::time::advance(Duration::from_millis(1)).await;
    }
    panic!("timed out waiting for the condition");
}

fn status(board: &ChildStatusBoard, name: &str) -> ChildStatus {
    board.children().into_iter().find(|child| child.name == name).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_panicking_child_restarts_without_affecting_its_sibling() {
    let board = ChildStatusBoard::default();
    let supervisor = Supervisor::start(board.clone(), Rng::from_seed(1)).await.unwrap();
    let (calm, wild) = (ChildLog::new("calm"), ChildLog::new("wild"));
    supervisor.add(calm.spec(Behavior::Good)).await.unwrap();
    supervisor.add(wild.spec(Behavior::Good)).await.unwrap();

    for round in 1..=3 {
        wild.send(Command::Panic);
        until(|| status(&board, "wild").state == ChildState::Restarting).await;
        let (reply, response) = oneshot::channel();
        calm.send(Command::Reply(reply));
        response.await.unwrap();
        until(|| status(&board, "wild").state == ChildState::Running).await;
        assert_eq!(wild.starts(), 1 + round);
    }

    let wild = status(&board, "wild");
    assert_eq!(
        (wild.restarts, wild.last_failure.as_deref()),
        (3, Some("as it was told"))
    );
    assert_eq!(calm.starts(), 1);
    assert_eq!(status(&board, "calm").restarts, 0);
    supervisor.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_child_that_exits_or_is_killed_restarts() {
    let board = ChildStatusBoard::default();
    let supervisor = Supervisor::start(board.clone(), Rng::from_seed(1)).await.unwrap();
    let child = ChildLog::new("child");
    supervisor.add(child.spec(Behavior::Good)).await.unwrap();

    child.send(Command::End);
    until(|| child.starts() == 2).await;
    assert_eq!(
        status(&board, "child").last_failure.as_deref(),
        Some("it stopped unexpectedly")
    );
    until(|| status(&board, "child").state == ChildState::Running).await;

    assert!(supervisor.kill("child").await);
    until(|| child.starts() == 3).await;
    assert_eq!(
        status(&board, "child").last_failure.as_deref(),
        Some("it ended: killed")
    );
    assert!(!supervisor.kill("nobody").await);
    supervisor.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_child_that_keeps_failing_is_given_up() {
    for (behavior, reason) in [
        (Behavior::PanicsInPreStart, "no start today"),
        (Behavior::FailsInPostStart, "not after all"),
    ] {
        let board = ChildStatusBoard::default();
        let supervisor = Supervisor::start(board.clone(), Rng::from_seed(1)).await.unwrap();
        let (calm, hopeless) = (ChildLog::new("calm"), ChildLog::new("hopeless"));
        supervisor.add(calm.spec(Behavior::Good)).await.unwrap();
        let first = supervisor.add(hopeless.spec(behavior)).await;
        if behavior == Behavior::PanicsInPreStart {
            assert_eq!(
                first,
                Err(AddChildError::NotStarted {
                    child: "hopeless".into(),
                    reason: reason.into()
                })
            );
        }
        until(|| status(&board, "hopeless").state == ChildState::GivenUp).await;
        let hopeless = (hopeless.starts(), status(&board, "hopeless"));
        assert_eq!(hopeless.0, 11);
        assert_eq!(
            (hopeless.1.restarts, hopeless.1.last_failure.as_deref()),
            (10, Some(reason))
        );
        let (reply, response) = oneshot::channel();
        calm.send(Command::Reply(reply));
        response.await.unwrap();
        supervisor.stop().await;
        assert_eq!(status(&board, "hopeless").state, ChildState::GivenUp);
        assert_eq!(status(&board, "calm").state, ChildState::Stopped);
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_a_child_factory_affects_no_sibling() {
    let board = ChildStatusBoard::default();
    let supervisor = Supervisor::start(board.clone(), Rng::from_seed(1)).await.unwrap();
    let spec = ChildSpec::new("unmade", || -> (TestChild, ChildLog) { panic!("cannot be made") });
    let reason = "cannot be made".to_owned();
    assert_eq!(
        supervisor.add(spec).await,
        Err(AddChildError::NotStarted {
            child: "unmade".into(),
            reason
        })
    );
    let sibling = ChildLog::new("sibling");
    supervisor.add(sibling.spec(Behavior::Good)).await.unwrap();
    supervisor.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_child_that_hangs_at_start_fails_and_delays_no_sibling() {
    let board = ChildStatusBoard::default();
    let supervisor = Supervisor::start(board.clone(), Rng::from_seed(1)).await.unwrap();
    let (hanging, sibling) = (ChildLog::new("hanging"), ChildLog::new("sibling"));
    let (first, second) = tokio::join!(supervisor.add(hanging.spec(Behavior::NeverStarts)), async {
        let added = supervisor.add(sibling.spec(Behavior::Good)).await;
        assert_eq!(status(&board, "hanging").state, ChildState::Starting);
        added
    });
    assert!(
        matches!(first, Err(AddChildError::NotStarted { reason, .. }) if reason.contains("did not start within 10s"))
    );
    assert_eq!(second, Ok(()));
    supervisor.stop().await;
    assert_eq!(status(&board, "hanging").state, ChildState::Stopped);
}

#[tokio::test(start_paused = true)]
async fn children_stop_in_reverse_order_and_hanging_ones_are_killed() {
    let board = ChildStatusBoard::default();
    let supervisor = Supervisor::start(board.clone(), Rng::from_seed(1)).await.unwrap();
    let stopped: Arc<Mutex<Vec<&'static str>>> = Arc::default();
    let mut children = Vec::new();
    for (name, behavior) in [
        ("first", Behavior::Good),
        ("second", Behavior::NeverStops),
        ("third", Behavior::Good),
    ] {
        let log = ChildLog {
            stopped: Arc::clone(&stopped),
            ..ChildLog::new(name)
        };
        supervisor
            .add(log.spec(behavior).stop_timeout(Duration::from_secs(30)))
            .await
            .unwrap();
        children.push(log);
    }
    supervisor.stop().await;
    assert_eq!(*stopped.lock().unwrap(), ["third", "second", "first"]);
    assert!(board.children().iter().all(|child| child.state == ChildState::Stopped));
    for child in &children {
        let current = child.current.lock().unwrap().clone().unwrap();
        assert_eq!(current.get_status(), ActorStatus::Stopped);
        assert_eq!(child.starts(), 1, "{} was started again", child.name);
    }
    assert_eq!(
        supervisor.add(ChildLog::new("late").spec(Behavior::Good)).await,
        Err(AddChildError::Stopping)
    );
    supervisor.stop().await;
}
