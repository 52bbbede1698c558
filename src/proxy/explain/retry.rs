//! Explains whether a request is sent to another node if its node does not respond.

use evenkeel_core::model::Pool;
use evenkeel_core::model::bounds::REPLAY_BYTES_MAX;

use super::NoRetryReason;
use crate::http::message::{Length, RequestHead};
use crate::http::retry::{AttemptError, RetryTarget};

/// Returns the reason why this request never leaves a node of the pool that does not respond. `None`: it is sent to
/// another node if one is available.
pub(super) fn find_no_retry_reason(request: &RequestHead, pool: &Pool) -> Option<NoRetryReason> {
    let is_permitted =
        |is_replayable| AttemptError::Timeout.permitted_retry(&request.method, is_replayable) == RetryTarget::OtherNode;
    // Only the real request shows whether a body without `Content-Length` is too long.
    let is_too_long = matches!(request.length, Length::Counted(length) if length > REPLAY_BYTES_MAX as u64);
    if !pool.avoid_silent_nodes {
        Some(NoRetryReason::Disabled)
    } else if pool.retries == 0 {
        Some(NoRetryReason::NoRetries)
    } else if request.expects_continue && !request.may_buffer_body(pool) {
        // The client sends its body only after 100 (Continue), so a node that does not respond has nothing of it.
        None
    } else if !is_permitted(true) {
        Some(NoRetryReason::Method)
    } else if !is_permitted(!is_too_long) {
        Some(NoRetryReason::Body)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::message::Method;

    #[test]
    fn a_request_leaves_a_silent_node_if_its_method_body_and_pool_permit_it() {
        use NoRetryReason::{Body, Disabled, NoRetries};
        let pool = |avoid_silent_nodes, retries| {
            let pool = Pool::new("web".parse().unwrap());
            Pool { avoid_silent_nodes, retries, ..pool }
        };
        let usual = pool(true, 2);
        let (short, long) = (Length::Counted(65_536), Length::Counted(65_537));
        for (method, length, expects_continue, pool, expected) in [
            (Method::Get, Length::None, false, &usual, None),
            (Method::Put, short, false, &usual, None),
            (Method::Put, Length::Chunked, false, &usual, None),
            (Method::Put, long, false, &usual, Some(Body)),
            (Method::Put, long, true, &usual, Some(Body)),
            (Method::Post, Length::None, false, &usual, Some(NoRetryReason::Method)),
            (Method::Post, short, true, &usual, Some(NoRetryReason::Method)),
            (Method::Post, Length::Counted(usual.buffer + 1), true, &usual, None),
            (Method::Post, Length::Chunked, true, &usual, Some(NoRetryReason::Method)),
            (Method::Get, Length::None, false, &pool(false, 2), Some(Disabled)),
            (Method::Get, Length::None, false, &pool(true, 0), Some(NoRetries)),
        ] {
            let description = format!("{method:?} {length:?} {expects_continue}");
            let request = RequestHead { method, length, expects_continue, ..RequestHead::default() };
            assert_eq!(find_no_retry_reason(&request, pool), expected, "{description}");
        }
    }
}
