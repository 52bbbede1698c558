//! Tells the soak tier from the others.

/// Returns whether tests run at their larger sizes (`EVENKEEL_SOAK=1`).
#[expect(clippy::disallowed_methods, reason = "the size of tests comes from the environment")]
pub fn is_soak() -> bool {
    std::env::var_os("EVENKEEL_SOAK").is_some_and(|value| !value.is_empty())
}
