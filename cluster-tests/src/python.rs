//! Runs the Python servers in `apps/`, which use widespread libraries.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use crate::need;
use crate::process::{Process, Spawn};
use crate::wait::WAIT_TIMEOUT;

/// The Python interpreter with the required libraries, installed by `.ci/run`.
const PYTHON: &str = "python/bin/python";
const APPS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/apps");

/// Starts a program from `apps/` and waits until it prints `ready`.
pub fn start<A: AsRef<OsStr>>(program: &str, arguments: impl IntoIterator<Item = A>) -> Process {
    let spawn = Spawn::new(program, &need::installed(PYTHON), Signal::TERM)
        .arg(Path::new(APPS).join(program))
        .args(arguments);
    let mut process = spawn.start(tempfile::tempdir().expect("can create a temporary folder"));
    process.wait_log("readiness", WAIT_TIMEOUT, |log| {
        log.lines().any(|line| line == "ready").then_some(())
    });
    process
}

/// Returns a command that runs a Python script.
pub fn script(text: &str) -> Command {
    let mut command = Command::new(need::installed(PYTHON));
    command.args(["-c", text]);
    command
}

/// Returns the path of a file in a Python package that `.ci/run` installs.
#[track_caller]
pub fn package_file(file: &str) -> PathBuf {
    let environment = need::installed("python");
    // The folder between them has the version in its name.
    let versions = std::fs::read_dir(environment.join("lib"))
        .into_iter()
        .flatten()
        .flatten();
    let found = versions
        .map(|version| version.path().join("site-packages").join(file))
        .find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("there is no {file} in target/python; `.ci/run system` installs it"))
}
