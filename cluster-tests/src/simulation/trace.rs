//! A log of simulated events, one per line, with a hash of the whole log.

use std::fmt::Display;
use std::hash::Hasher;
use std::io::{self, Write};
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3Default;

/// A log of events that hashes and prints each line.
#[derive(Default)]
pub struct Trace {
    hash: Xxh3Default,
    is_quiet: bool,
}

impl Trace {
    /// Creates an empty trace. A quiet one prints only figures; the hash is the same.
    pub fn new(is_quiet: bool) -> Self {
        Self {
            is_quiet,
            ..Self::default()
        }
    }

    /// Records an event.
    pub fn event(&mut self, at: Duration, what: &impl Display) {
        let line = format!("{:>9} {what}", at.as_millis());
        self.hash.write(line.as_bytes());
        self.hash.write_u8(b'\n');
        if !self.is_quiet {
            print_line(&line);
        }
    }

    /// Records and prints a measured value.
    pub fn figure(&mut self, name: &str, value: &impl Display) {
        let line = format!("{name}: {value}");
        self.hash.write(line.as_bytes());
        print_line(&line);
    }

    /// Returns the hash of the trace combined with `more`.
    pub fn number(&self, more: u64) -> u64 {
        let mut hash = self.hash.clone();
        hash.write_u64(more);
        hash.finish()
    }
}

/// Prints a line, or ends the simulation if nobody reads it any more, as after `| head`.
#[expect(
    clippy::disallowed_methods,
    reason = "the parent process removes the files of a simulation"
)]
pub fn print_line(line: &str) {
    if writeln!(io::stdout(), "{line}").is_err() {
        std::process::exit(1);
    }
}
