//! Tells the soak tier from the others.

/// Returns whether tests run at their larger sizes (`EVENKEEL_SOAK=1`).
#[expect(clippy::disallowed_methods, reason = "the size of tests comes from the environment")]
pub fn is_soak() -> bool {
    std::env::var_os("EVENKEEL_SOAK").is_some_and(|value| !value.is_empty())
}

/// Returns the size of a test: `soak` in the soak tier, otherwise `usual`.
pub fn size<T>(usual: T, soak: T) -> T {
    if is_soak() { soak } else { usual }
}
