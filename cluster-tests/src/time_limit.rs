//! Assertions about time. Theirs is the only failure after which [`crate::turns`] runs a test again.

use std::cell::RefCell;
use std::fmt;
use std::panic::Location;

/// Asserts that something was fast enough. It has the arguments of `assert!`, with a message.
///
/// The test goes on and fails at its end, so that a slow run cannot hide a wrong result. Outside the thread that has
/// taken a [turn](crate::turns), it panics at once.
#[macro_export]
macro_rules! assert_in_time {
    ($is_in_time:expr, $($message:tt)+) => {
        $crate::time_limit::check($is_in_time, || format!($($message)+))
    };
}

/// The time limits that a test has missed, each with its place in the source.
#[derive(Debug, Default)]
pub(crate) struct TooSlow(Vec<String>);

impl fmt::Display for TooSlow {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "too slow at {}", self.0.join("; "))
    }
}

thread_local! {
    /// `None` outside [`collect`].
    static MISSED: RefCell<Option<TooSlow>> = const { RefCell::new(None) };
}

/// The function behind [`assert_in_time!`].
#[track_caller]
pub fn check(is_in_time: bool, message: impl FnOnce() -> String) {
    if is_in_time {
        return;
    }
    let text = format!("{}: {}", Location::caller(), message());
    MISSED.with_borrow_mut(|missed| match missed {
        Some(missed) => missed.0.push(text),
        None => panic!("{}", TooSlow(vec![text])),
    });
}

/// Runs a test, and returns the limits that it has missed. A panic is not caught.
pub(crate) fn collect(test: impl FnOnce()) -> Result<(), TooSlow> {
    MISSED.set(Some(TooSlow::default()));
    test();
    MISSED.take().filter(|missed| !missed.0.is_empty()).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "took 3 s")]
    fn a_limit_that_another_thread_misses_is_not_lost() {
        let in_thread = || std::thread::spawn(|| assert_in_time!(false, "took {} s", 3)).join();
        let _ = super::collect(|| in_thread().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    }
}
