//! Reads the environment variables of the tests.

use std::ffi::OsString;

/// Returns the value of a variable.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place where tests read their environment"
)]
pub fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name)
}

fn is_on(name: &str) -> bool {
    variable(name).is_some_and(|value| !value.is_empty() && value != "0")
}

/// Returns whether tests run for hours instead of minutes (`EVENKEEL_SOAK=1`).
pub fn is_soak() -> bool {
    is_on("EVENKEEL_SOAK")
}

/// Returns whether tests allow only the promised times (`EVENKEEL_TEST_EXACT_TIMES=1`).
pub(crate) fn has_exact_times() -> bool {
    is_on("EVENKEEL_TEST_EXACT_TIMES")
}
