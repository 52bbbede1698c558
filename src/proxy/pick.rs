//! Picks a node for a request or connection, and hands it to `queueing.rs` if it has to wait.

use std::ptr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, fence};
use std::time::Duration;

use evenkeel_core::balance::{PoolActivity, QueueFullError};
use evenkeel_core::sys;
use evenkeel_core::view::{AttemptedNodes, PickRequest, PickedNode, PoolView, UnavailableError, View};
use tokio::time::sleep_until;

use super::listen::OpenListener;
use super::listener_counters::increment;
use super::queueing::{CHECK_INTERVAL, wait_for_node};
use super::worker::Worker;
use crate::pick_source::PickSource;

/// The reason why no node was picked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum NoNodeError {
    /// No node may be used, or all usable ones were tried.
    Unusable,
    /// The queue for a node has reached its maximum length.
    QueueFull,
    /// The request waited for a node for longer than `queue_timeout`.
    QueueTimeout,
    /// The nodes have more requests than they can serve before the clients give up.
    Overload,
    /// Every region that the request may use is at its capacity.
    OverCapacity,
    /// The connection waited for `queue_timeout`, and still no node accepts writes.
    NoPrimary,
    /// The first node of the pool is starting, and the client gets a page that says so.
    Waking,
}

impl NoNodeError {
    /// Describes the reason for operators.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Unusable => "no node is usable",
            Self::QueueFull => "all nodes are at max_connections, and the queue is full",
            Self::QueueTimeout => "no node became free within queue_timeout",
            Self::Overload => "the nodes are overloaded, and clients are giving up",
            Self::OverCapacity => "all regions are at capacity",
            Self::NoPrimary => "no node accepts writes",
            Self::Waking => "the first node is starting",
        }
    }
}

/// Picks a node like [`pick_or_queue`], and counts a failure for the listener.
pub(crate) async fn pick_or_wait(
    worker: &Worker,
    listener: &OpenListener,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
    is_browser: impl FnOnce() -> bool,
) -> Result<PickedNode, NoNodeError> {
    let error = match pick_or_queue(worker, pick_request, attempted, is_browser).await {
        Ok(picked) => return Ok(picked),
        Err(error) => error,
    };

    let counts = &listener.failures;
    match error {
        NoNodeError::Unusable if !worker.was_pool_replaced(listener, pick_request.pool) => {
            increment(&counts.no_node);
        }
        NoNodeError::QueueFull | NoNodeError::Overload => increment(&counts.queue_full),
        NoNodeError::QueueTimeout => increment(&counts.timeouts_queue),
        NoNodeError::OverCapacity => increment(&counts.over_capacity),
        NoNodeError::NoPrimary => increment(&counts.no_primary),
        NoNodeError::Unusable | NoNodeError::Waking => {}
    }
    Err(error)
}

/// Picks a node of the pool. If necessary, waits for a slot, for a node that accepts writes,
/// or for the first node of a pool that is asleep. The function `is_browser` says whether the client can show a page.
pub(crate) async fn pick_or_queue(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
    is_browser: impl FnOnce() -> bool,
) -> Result<PickedNode, NoNodeError> {
    let mut pick_result = pick_now(source, pick_request, attempted);

    // A pool that is asleep has no running node. Setting `is_wanted` asks the control plane to start one.
    if matches!(pick_result, Err(UnavailableError::NoNode))
        && let Some(pool) = source.current_pool(pick_request.pool)
        && pool.settings().is_asleep()
        && let Some(scaling) = &pool.settings().scaling
    {
        pool.live.is_wanted.store(true, Relaxed);
        if scaling.wake_page && is_browser() {
            return Err(NoNodeError::Waking);
        }
        pick_result = Box::pin(wait_for_first_node(
            source,
            &pool,
            scaling.wake_timeout,
            pick_request,
            attempted,
        ))
        .await;
    }

    match pick_result {
        Ok(picked) => Ok(picked),
        Err(UnavailableError::NoNode) => {
            // A failed attempt has been counted as an error of its node.
            if attempted.is_empty()
                && let Some(pool) = source.current_pool(pick_request.pool)
            {
                increment(&pool.live.without_node);
            }
            Err(NoNodeError::Unusable)
        }
        Err(UnavailableError::OverCapacity) => {
            if let Some(pool) = source.current_pool(pick_request.pool) {
                count_rejection(&pool.live, &pool.live.turned_away_over_capacity);
            }
            Err(NoNodeError::OverCapacity)
        }
        Err(lacking @ (UnavailableError::Full | UnavailableError::Busy | UnavailableError::NoPrimary)) => {
            Box::pin(wait_for_node(source, pick_request, attempted, lacking)).await
        }
    }
}

/// Waits until the first node of a pool that is asleep is up. Meanwhile, the control plane asks the leader for it.
async fn wait_for_first_node(
    source: &impl PickSource,
    pool: &PoolView,
    max_wait: Duration,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
) -> Result<PickedNode, UnavailableError> {
    let deadline = sys::now() + max_wait;
    let _position = pool
        .live
        .waking
        .wait(pool.settings().queue)
        .map_err(|QueueFullError| UnavailableError::NoNode)?;

    loop {
        sleep_until(deadline.min(sys::now() + CHECK_INTERVAL).into()).await;
        match pick_now(source, pick_request, attempted) {
            Err(UnavailableError::NoNode) if sys::now() < deadline => pool.live.is_wanted.store(true, Relaxed),
            picked => return picked,
        }
    }
}

/// Counts a request or connection that no node could take: in total, and with the counter of its cause.
pub(crate) fn count_rejection(pool: &PoolActivity, of_cause: &AtomicU64) {
    increment(&pool.turned_away);
    increment(of_cause);
}

/// Picks a node without waiting. Fails while other requests wait for slots, because a new request must not overtake
/// them. It cannot overtake those that a learned limit holds back, because the limit is strictest for new ones.
pub(crate) fn pick_now(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
) -> Result<PickedNode, UnavailableError> {
    try_pick(source, pick_request, attempted, |view| {
        let pool = view.pool(pick_request.pool).ok_or(UnavailableError::NoNode)?;
        if pool.live.queue.waiting_for_slots() == 0 {
            Ok(())
        } else {
            Err(UnavailableError::Full)
        }
    })
}

/// Picks a node without waiting, for a request that had one before. It does not yield to queued requests: most of them
/// came later, and all of them may wait for the same node, because their sessions belong to it.
pub(crate) fn pick_next_now(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
) -> Result<PickedNode, UnavailableError> {
    try_pick(source, pick_request, attempted, |_| Ok(()))
}

/// Picks a node and takes a slot there, unless the function `check` returns an error for the view.
///
/// A removed or drained node is stopped once it has no requests in flight, which may be found just before this function
/// takes its slot. So if the view changed during the pick and no longer allows the node, the pick is repeated.
fn try_pick(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
    check: impl Fn(&View) -> Result<(), UnavailableError>,
) -> Result<PickedNode, UnavailableError> {
    loop {
        let (picked, used_view) = source.with_view(|view| {
            check(view)?;
            let picked = source.with_rng(|rng| view.pick_node_with_clock(pick_request, attempted, rng, sys::now))?;
            Ok::<_, UnavailableError>((picked, ptr::from_ref(view)))
        })?;

        // Either this slot is visible when a view without this node is published, or that view is visible here.
        fence(SeqCst);
        let is_view_current = source.with_view(|current| ptr::eq(current, used_view));
        if is_view_current || source.may_still_use(picked.node(), &pick_request.ask) {
            tracing::debug!(
                pool = %pick_request.pool,
                node = %picked.node().settings().id,
                score = picked.node().health_score(),
                in_flight = picked.node().live.in_flight(),
                "Picked a node"
            );
            return Ok(picked);
        }
    }
}
