//! Makes a simulation deterministic: compiles a small library (`system.c`) and preloads it into a new process, where
//! all random numbers come from a seed and the clocks stand still.
//!
//! Without it, the same seed would produce different traces: hash maps, `select!` and chitchat get random numbers from
//! the system, and tokio's virtual clocks start at the real time.

use std::io;
use std::process::{Command, ExitStatus};

use rustix::process::{Signal, set_parent_process_death_signal};

use crate::environment::variable;

const SOURCE: &str = include_str!("system.c");
/// Environment variable with the seed; set only in a process that has the library preloaded.
const SEED_VARIABLE: &str = "EVENKEEL_SIMULATION_SYSTEM";

/// Returns whether random numbers and clocks of this process are deterministic.
pub fn is_fixed() -> bool {
    let is_second_run = variable(SEED_VARIABLE).is_some();
    let is_loaded = || std::fs::read_to_string("/proc/self/maps").is_ok_and(|maps| maps.contains("/system.so"));
    assert!(
        !is_second_run || is_loaded(),
        "cannot load system.so; set TMPDIR to a folder that allows programs"
    );
    is_second_run
}

/// Makes this process end with the one that has started it. A long simulation would otherwise go on unnoticed.
pub fn end_with_parent() {
    set_parent_process_death_signal(Some(Signal::KILL)).expect("Linux has this setting");
}

/// Runs this program again with a deterministic system, and with `more_arguments` after its own. Returns its exit status.
pub fn run_again_fixed(seed: u64, more_arguments: &[&str]) -> io::Result<ExitStatus> {
    let folder = tempfile::tempdir()?;
    let (source, library) = (folder.path().join("system.c"), folder.path().join("system.so"));
    std::fs::write(&source, SOURCE)?;
    let compiled = Command::new("cc")
        .args(["-O1", "-shared", "-fPIC", "-o"])
        .args([&library, &source])
        .status();
    match compiled {
        Ok(status) if status.success() => {}
        Ok(status) => return Err(io::Error::other(format!("cc failed: {status}"))),
        Err(error) => {
            return Err(io::Error::other(format!(
                "the simulation needs a C compiler, and cc failed to start: {error}"
            )));
        }
    }
    let arguments = std::env::args_os().skip(1);
    let mut command = Command::new(std::env::current_exe()?);
    // The loader splits a path at spaces and colons, which the path of the folder may have.
    command.current_dir(folder.path()).env("LD_PRELOAD", "./system.so");
    // The names of temporary folders come from the seed too, and finding one taken would use up random numbers.
    command.env("TMPDIR", folder.path());
    command.args(arguments).args(more_arguments);
    command.env(SEED_VARIABLE, seed.to_string()).status()
}
