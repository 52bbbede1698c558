//! Tests of `evenkeel` as the first process of a container, for which the system ignores signals without a handler.

use std::process::Command;

use cluster_tests::process::Spawn;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for};
use cluster_tests::{binary, need, procfs};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process};

/// Arguments of `unshare` for a program that is the first process, as in a container.
const AS_FIRST_PROCESS: [&str; 3] = ["--pid", "--fork", "--kill-child"];

#[test]
#[ignore = "system: needs unshare"]
fn a_signal_ends_the_first_process_of_a_container_while_it_loads_its_settings() {
    let unshare = need::program("unshare");
    let result = Command::new(&unshare).args(AS_FIRST_PROCESS).arg("true").output();
    assert!(
        result.is_ok_and(|ended| ended.status.success()),
        "the machine does not allow a new process namespace"
    );
    for (signal, exit_code) in [(Signal::TERM, 143), (Signal::INT, 130)] {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        // Reading the settings lasts until the other end of this pipe is closed.
        let file = folder.path().join("evenkeel.toml");
        assert!(
            Command::new("mkfifo")
                .arg(&file)
                .status()
                .expect("mkfifo runs")
                .success()
        );
        let spawn = Spawn::new("unshare", &unshare, Signal::KILL)
            .args(AS_FIRST_PROCESS)
            .arg(binary::evenkeel());
        let mut process = spawn.args(["run", "--config"]).arg(&file).start(folder);
        let (_writer, _) = wait_for("the program to read its settings", WAIT_TIMEOUT, || {
            // This fails as long as no process reads.
            rustix::fs::open(&file, OFlags::WRONLY | OFlags::NONBLOCK, Mode::empty()).ok()
        });
        let first = procfs::children(process.pid())
            .into_iter()
            .find_map(|pid| Pid::from_raw(pid.try_into().ok()?));
        kill_process(first.expect("the program is running"), signal).expect("the program gets the signal");
        assert_eq!(process.wait(WAIT_TIMEOUT).code(), Some(exit_code), "{signal:?}");
    }
}
