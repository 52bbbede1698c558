//! The memory that the windows of all streams may take.

use evenkeel_core::sys;

/// The budget is the memory divided by this number. A restart runs two processes for a while.
const MEMORY_DIVISOR: usize = 8;
/// The smallest budget, which lets two streams reach their largest windows.
const BUDGET_MIN: usize = 8 * 1024 * 1024;
/// The largest budget, which is also that of a machine whose memory is unknown.
const BUDGET_MAX: usize = 512 * 1024 * 1024;

/// Returns the unread bytes that all streams together may have sent beyond their smallest windows.
pub(super) fn window_budget_bytes() -> usize {
    budget_for(sys::memory_limit_bytes())
}

fn budget_for(memory_bytes: Option<u64>) -> usize {
    let memory_bytes = memory_bytes.and_then(|bytes| usize::try_from(bytes).ok());
    (memory_bytes.unwrap_or(usize::MAX) / MEMORY_DIVISOR).clamp(BUDGET_MIN, BUDGET_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_an_eighth_of_the_memory_within_limits() {
        assert_eq!(budget_for(Some(32 << 20)), 8 << 20);
        assert_eq!(budget_for(Some(512 << 20)), 64 << 20);
        assert_eq!(budget_for(Some(64 << 30)), 512 << 20);
        assert_eq!(budget_for(None), 512 << 20);
    }
}
