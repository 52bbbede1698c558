//! Tests of `evenkeel demo`. They press keys on a terminal, and compare the lines of the demo with the API.

use std::fs::File;
use std::io::Write;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cluster_tests::peer::evenkeel;
use cluster_tests::process::{Process, Spawn};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, need};
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;

/// Longer than the demo itself waits for a reaction of its cluster.
const LINE_TIMEOUT: Duration = Duration::from_secs(60);
const ALL_UP: &str = "3 of 3 peers and 3 of 3 nodes are up";

/// Only one demo runs at a time, because a second one would take the ports of a killed peer.
static PORTS: Mutex<()> = Mutex::new(());

/// A demo on a pseudo-terminal.
struct TerminalDemo {
    process: Process,
    keyboard: File,
    /// Length of the output before the last key.
    seen: usize,
}

impl TerminalDemo {
    fn start() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let keys = folder.path().join("keys");
        mkfifoat(CWD, &keys, Mode::RUSR | Mode::WUSR).expect("can create a pipe");
        let keyboard = File::options()
            .read(true)
            .write(true)
            .open(&keys)
            .expect("can open the pipe");

        let process = Spawn::new("the demo", &need::program("sh"), Signal::TERM)
            .args(["-c", r#"exec "$0" -qefc 'exec "$PROGRAM" demo' /dev/null < "$1""#])
            .args([need::program("script"), keys])
            .env("PROGRAM", binary::evenkeel())
            .env("TMPDIR", folder.path())
            .start(folder);
        let mut demo = Self {
            process,
            keyboard,
            seen: 0,
        };
        demo.wait_line(ALL_UP);
        demo
    }

    /// Waits for this text in a line since the last key, and returns the rest of the line.
    #[track_caller]
    fn wait_line(&mut self, text: &str) -> String {
        let seen = self.seen;
        self.process.wait_log(text, LINE_TIMEOUT, |log| {
            let (_, rest) = log[seen..].split_once(text)?;
            Some(rest.split_once('\n')?.0.trim().to_owned())
        })
    }

    /// Presses keys, and then waits like [`Self::wait_line`].
    #[track_caller]
    fn press(&mut self, keys: &str, text: &str) -> String {
        self.seen = self.process.log().len();
        self.keyboard.write_all(keys.as_bytes()).expect("can press keys");
        self.wait_line(text)
    }

    /// Runs a command at a peer, and returns its output.
    fn ask(&self, peer: &str, command: &str) -> String {
        let log = self.process.log();
        let row = log
            .lines()
            .find(|line| line.contains(peer))
            .expect("the peer is listed");
        let (_, api) = row.split_once("API http://").expect("the peer has an API");
        evenkeel(&[command, "--api", api.trim().trim_end_matches('/')], &[]).out
    }
}

fn first_word(text: &str) -> &str {
    text.split([' ', '.']).next().unwrap_or_default()
}

#[test]
#[ignore = "system: needs script"]
fn the_demo_shows_speeds_a_move_an_election_and_a_shift() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut demo = TerminalDemo::start();
    for server in ["eu-1", "us-1", "asia-1"] {
        let speed = demo.wait_line(&format!("speed test on server {server}:"));
        assert!(first_word(&speed).parse::<u32>().unwrap() > 0, "{speed}");
    }
    wait_until("a healthy cluster", || {
        demo.ask("demo-1", "health").to_lowercase().starts_with("healthy")
    });
    assert!(demo.ask("demo-1", "alerts").contains("No active alerts"));

    for (key, spare) in [("1", "eu-2"), ("2", "us-2"), ("3", "asia-2")] {
        demo.press(key, &format!("the leader moved web-{key} to the spare server {spare}"));
        assert!(demo.ask("demo-1", "failover").contains(spare));
        demo.press(key, ALL_UP);
    }

    let killed = demo.press("l", "Killed the leader");
    let elected = demo.wait_line("the peers elected");
    let leader = first_word(&elected);
    assert_ne!(leader, first_word(&killed));
    assert!(demo.ask(leader, "leader").contains(&format!("Leader: {leader}")));
    demo.press("s", ALL_UP);

    let requests = demo.press(
        "r",
        "asia is down, and the leader has shifted its traffic to eu and us.",
    );
    assert!(requests.starts_with("Failed requests: 0 of "), "{requests}");
    demo.press("s", ALL_UP);
    demo.wait_line("region asia  gets 100 % of its traffic");

    demo.press("hq", "kill the leader");
    assert_eq!(demo.process.wait(WAIT_TIMEOUT).code(), Some(0));
}

#[test]
#[ignore = "system: needs script"]
fn the_demo_explains_a_lost_quorum_and_returns_from_a_total_loss() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut demo = TerminalDemo::start();
    demo.press("s", "Nothing to start");
    demo.press("aa", ALL_UP);

    demo.press("ab", "gossip reports demo-2 dead; one peer alone cannot elect a leader");
    demo.press("l", "No leader to kill: an election needs two peers");
    demo.press("3", "web-3 is down, and is not moved");
    demo.press("c", "no peer is running, so all requests fail");
    demo.press("rrrr", "No region is left to kill");
    demo.press("s", ALL_UP);
}

#[test]
#[ignore = "system: needs script"]
fn the_demo_avoids_a_slow_node_and_refuses_only_the_excess_of_an_overload() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut demo = TerminalDemo::start();
    demo.press("d", "Doubled the load to 20 requests a second");
    demo.wait_line("=> In 5 s:");

    demo.press("w", "Made web-1 10 times slower");
    demo.wait_line("=> In 5 s:");
    let line = demo.press("", "=> In 5 s:");
    let number_after = |text: &str| -> u32 {
        let rest = line.split_once(text).map_or("0", |(_, rest)| rest);
        rest.split([',', ')', ' ']).next().unwrap().parse().unwrap()
    };
    assert!(number_after("web-1: ") < 10 && number_after("web-2: ") > 30, "{line}");
    assert!(line.ends_with("0 refused, 0 failed."), "{line}");

    demo.press("wdd", "Doubled the load to 80 requests a second");
    let is_refusing = |line: String| !line.contains(" 0 refused") && line.ends_with(" 0 failed.");
    assert!((0..6).any(|_| is_refusing(demo.press("", "=> In 5 s:"))));
}

#[test]
fn a_demo_without_a_terminal_lists_no_keys() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let demo = Spawn::new("the demo", &binary::evenkeel(), Signal::KILL).arg("demo");
    let mut demo = demo.start(tempfile::tempdir().unwrap());
    demo.wait_log("the line that says how to stop the demo", WAIT_TIMEOUT, |log| {
        log.contains("To stop the demo").then_some(())
    });
    assert_eq!(demo.terminate().code(), Some(0));
    assert!(
        demo.log().contains("curl") && !demo.log().contains("Keys"),
        "{}",
        demo.log()
    );
    assert!(
        demo.log().contains("in a browser to see the dashboard"),
        "{}",
        demo.log()
    );
}
