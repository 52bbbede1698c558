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

/// Returns whether tests run for hours instead of minutes (`EVENKEEL_SOAK=1`).
pub fn is_soak() -> bool {
    variable("EVENKEEL_SOAK").is_some_and(|value| !value.is_empty())
}

/// Returns whether tests allow only the promised times (`EVENKEEL_TEST_EXACT_TIMES=1`).
pub(crate) fn has_exact_times() -> bool {
    variable("EVENKEEL_TEST_EXACT_TIMES").is_some_and(|value| !value.is_empty())
}
