//! Output of tests: measured values on standard output, which `cargo test -- --nocapture` shows, and important messages
//! on the standard error of the whole run.

use std::io::Write;

/// Prints one line.
#[expect(clippy::print_stdout, reason = "figures are what some tests are run for")]
pub fn line(text: &str) {
    println!("{text}");
}

/// Prints `name: value`.
pub fn figure(name: &str, value: impl std::fmt::Display) {
    line(&format!("{name}: {value}"));
}

/// Prints a line that explains a failure on standard error.
#[expect(clippy::print_stderr, reason = "a failure is explained where the harness shows it")]
pub fn print_error(text: &str) {
    eprintln!("{text}");
}

/// Writes a line to the standard error of the whole run. The test harness hides the output of macros while a test
/// passes.
pub fn print_notice(text: &str) {
    // A single write keeps lines of concurrent tests apart. Errors are ignored because there is nowhere to report them.
    let _ = std::io::stderr().write_all(format!("{text}\n").as_bytes());
}
