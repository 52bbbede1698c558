//! Forwards a request to its pool and, if that fails, to the fallback pool of its route.

use std::ops::ControlFlow::{self, Break, Continue};

use super::client_connection::ClientConnection;
use super::reply::Reply;
use super::retry::RetryTarget;
use super::upstream::{PoolOutcome, forward_with_retries};
use crate::upstream_target::UpstreamTarget;

/// Forwards a request to its pool and, if that fails, to the fallback pool. There is no reply if nothing was sent and
/// the pool no longer exists.
pub(super) async fn forward_with_fallback(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
) -> ControlFlow<Reply> {
    connection.exchange.routed.is_forwarded = true;
    let fallback_target = target.fallback.map(|fallback| UpstreamTarget::new(&fallback.pool));
    let (mut current, mut first) = (target, None);
    loop {
        match forward_with_retries(connection, current, first.take()).await {
            PoolOutcome::Reply(reply) => return Break(reply),
            PoolOutcome::FallBack(next) => first = Some(next),
            PoolOutcome::Failed(failure, reply) => {
                let ClientConnection { context, exchange, .. } = &*connection;
                let is_replayable = exchange.replay.is_replayable();
                let is_unsent = failure.is_unsent() && is_replayable && std::ptr::eq(current, target);
                if is_unsent && context.worker.was_pool_replaced(context.listener, &target.pool) {
                    return Continue(());
                }
                let is_for = current.fallback.is_some_and(|fallback| fallback.is_for(reply.status));
                if !is_for || failure.permitted_retry(&exchange.request.method, is_replayable) == RetryTarget::No {
                    return Break(reply.into());
                }
            }
        }
        // The fallback pool has none of its own, so it is the last one.
        current = fallback_target.as_ref().unwrap_or(current);
    }
}
