//! Runs the Python servers in `apps/`, which use widespread libraries.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use crate::need;
use crate::process::{Process, Spawn};
use crate::wait::WAIT_TIMEOUT;

/// The Python interpreter with the required libraries, installed by `.ci/run`.
const PYTHON: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/python/bin/python");
const APPS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/apps");

/// Starts a program from `apps/` and waits until it prints `ready`. If the interpreter is missing, reports it and
/// returns `None`.
pub fn start<A: AsRef<OsStr>>(program: &str, arguments: impl IntoIterator<Item = A>) -> Option<Process> {
    let spawn = Spawn::new(program, interpreter()?, Signal::TERM).arg(Path::new(APPS).join(program)).args(arguments);
    let mut process = spawn.start(tempfile::tempdir().expect("can create a temporary folder"));
    process.wait_log("readiness", WAIT_TIMEOUT, |log| log.lines().any(|line| line == "ready").then_some(()));
    Some(process)
}

/// Returns a command that runs a Python script. If the interpreter is missing, reports it and returns `None`.
pub fn script(text: &str) -> Option<Command> {
    let mut command = Command::new(interpreter()?);
    command.args(["-c", text]);
    Some(command)
}

fn interpreter() -> Option<&'static Path> {
    let found = Some(Path::new(PYTHON)).filter(|path| path.exists());
    if found.is_none() {
        need::missing("there is no Python in target/python; .ci/run installs it");
    }
    found
}

/// Returns the path of a file in a Python package that `.ci/run` installs. If it is missing, reports it and returns
/// `None`.
#[track_caller]
pub fn package_file(file: &str) -> Option<PathBuf> {
    let environment = Path::new(PYTHON).ancestors().nth(2).expect("the interpreter is two folders deep");
    // The folder between them has the version in its name.
    let versions = std::fs::read_dir(environment.join("lib")).into_iter().flatten().flatten();
    let found = versions.map(|version| version.path().join("site-packages").join(file)).find(|file| file.is_file());
    if found.is_none() {
        need::missing(&format!("there is no {file} in target/python; .ci/run installs it"));
    }
    found
}
