//! Picks a node for a request or connection, and queues it if every node is full.

use std::ptr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, fence};
use std::time::Duration;

use evenkeel_core::balance::{PoolActivity, QueueFullError, QueuePosition};
use evenkeel_core::model::NodeKey;
use evenkeel_core::sys;
use evenkeel_core::view::{AttemptedNodes, NodeView, PickRequest, PickedNode, PoolView, UnavailableError, View};
use tokio::time::{sleep_until, timeout, timeout_at};

use super::listen::OpenListener;
use super::listener_counters::increment;
use super::worker::Worker;
use crate::attempts::is_healthy;
use crate::pick_source::PickSource;

/// Interval at which a queued request checks whether it still has to wait, if regions have a maximum rate, or if its
/// session stays at a full node. The capacity of regions becomes available with time, and sessions leave a node after a
/// failed connection, without a notification.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The reason why no node was picked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum NoNodeError {
    /// No node may be used, or all usable ones were tried.
    Unusable,
    /// The queue for a node has reached its maximum length.
    QueueFull,
    /// The request waited for a node for longer than `queue_timeout`.
    QueueTimeout,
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
        NoNodeError::QueueFull => increment(&counts.queue_full),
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
        Err(lacking @ (UnavailableError::Full | UnavailableError::NoPrimary)) => {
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
fn count_rejection(pool: &PoolActivity, of_cause: &AtomicU64) {
    increment(&pool.turned_away);
    increment(of_cause);
}

/// Picks a node without waiting. Fails while other requests are queued, because a new request must not overtake them.
pub(crate) fn pick_now(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
) -> Result<PickedNode, UnavailableError> {
    try_pick(source, pick_request, attempted, |view| {
        let pool = view.pool(pick_request.pool).ok_or(UnavailableError::NoNode)?;
        if pool.live.queue.is_empty() {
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

/// Queues a request for what it is `lacking`, a free slot or a primary, and then picks a node. Each has its own queue,
/// and a request may move between them: a new primary may be full, for example. `queue_timeout` limits the total wait.
async fn wait_for_node(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
    mut lacking: UnavailableError,
) -> Result<PickedNode, NoNodeError> {
    let Some(pool) = source.current_pool(pick_request.pool) else {
        return Err(NoNodeError::Unusable);
    };

    let deadline = sys::now() + pool.settings().queue_timeout;
    loop {
        let Ok((position, turns)) = join_queue(&pool, lacking) else {
            return Err(reject_as_queue_full(&pool.live, lacking));
        };

        let picking = pick_in_turn(source, pick_request, attempted, position, lacking, turns);
        let Ok(pick_result) = timeout_at(deadline.into(), picking).await else {
            if lacking == UnavailableError::NoPrimary {
                return Err(NoNodeError::NoPrimary);
            }
            count_rejection(&pool.live, &pool.live.turned_away_queue_timeout);
            return Err(NoNodeError::QueueTimeout);
        };

        match pick_result {
            Ok(picked) => return Ok(picked),
            // Only a request with `Turns::Single` stops waiting for what it lacks. The queue has no room for it.
            Err(error) if error == lacking => return Err(reject_as_queue_full(&pool.live, lacking)),
            Err(UnavailableError::NoNode) => return Err(NoNodeError::Unusable),
            Err(UnavailableError::OverCapacity) => {
                count_rejection(&pool.live, &pool.live.turned_away_over_capacity);
                return Err(NoNodeError::OverCapacity);
            }
            Err(now_lacking @ (UnavailableError::Full | UnavailableError::NoPrimary)) => lacking = now_lacking,
        }
    }
}

/// Adds a request to the queue for what it is `lacking`. Returns its position, and how often it may try to pick a node.
fn join_queue(pool: &PoolView, lacking: UnavailableError) -> Result<(QueuePosition, Turns), QueueFullError> {
    let queue = if lacking == UnavailableError::NoPrimary {
        &pool.live.writers
    } else {
        &pool.live.queue
    };
    let length_max = pool.settings().queue;
    match queue.wait(length_max) {
        Ok(position) => Ok((position, Turns::Unlimited)),
        // The queued requests may all wait for one full node, because their sessions belong to it. So the new request
        // may exceed the length of the queue for a single turn, in which it can find the free slot.
        Err(QueueFullError) if has_free_slot(pool) => {
            let position = queue.wait(length_max.saturating_mul(2))?;
            Ok((position, Turns::Single))
        }
        Err(error) => Err(error),
    }
}

/// Counts that the queue for what a request is `lacking` has no room, and returns the error for the request.
fn reject_as_queue_full(pool: &PoolActivity, lacking: UnavailableError) -> NoNodeError {
    let rejections = if lacking == UnavailableError::NoPrimary {
        &pool.turned_away_no_primary
    } else {
        &pool.turned_away_queue_full
    };
    count_rejection(pool, rejections);
    NoNodeError::QueueFull
}

/// The number of times that a queued request may try to pick a node.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Turns {
    Single,
    Unlimited,
}

/// Waits for the turn of a queued request, and tries to pick a node. With [`Turns::Unlimited`], the request waits for
/// further turns as long as the pick fails with `lacking`.
async fn pick_in_turn(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
    mut position: QueuePosition,
    lacking: UnavailableError,
    turns: Turns,
) -> Result<PickedNode, UnavailableError> {
    // The key of the full node to which the request's session was bound in its last turn.
    let mut awaited_node = None;

    loop {
        wait_for_turn(source, pick_request, attempted, &mut position, awaited_node).await;

        // The view may have changed meanwhile, and the state of this pool with it.
        match pick_next_now(source, pick_request, attempted) {
            Ok(picked) => {
                position.finish();
                return Ok(picked);
            }
            Err(error) if error == lacking && turns == Turns::Unlimited => {
                let node = full_session_node(source, pick_request, attempted);
                awaited_node = node.as_ref().map(|node| node.key);
                match node {
                    Some(node) => position.keep_waiting_for(&node.live, node.settings().max_connections.get()),
                    None => position.keep_waiting(),
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// Waits until a queued request may try to pick a node. `awaited_node` is the full node to which its session is bound.
async fn wait_for_turn(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
    position: &mut QueuePosition,
    awaited_node: Option<NodeKey>,
) {
    // Nothing notifies the queue when a session moves to another node, or when a region has capacity again.
    let needs_periodic_check = awaited_node.is_some() || source.with_view(View::limits_regions);
    if !needs_periodic_check {
        position.await;
        return;
    }

    while timeout(CHECK_INTERVAL, &mut *position).await.is_err() {
        let is_still_awaited =
            |key: NodeKey| full_session_node(source, pick_request, attempted).is_some_and(|node| node.key == key);
        let has_session_moved = awaited_node.is_some_and(|key| !is_still_awaited(key));
        if has_session_moved || source.with_view(View::limits_regions) {
            position.request_another_turn();
        }
    }
}

/// Returns the node of the request's session, if that node is full and the request has to wait for it.
fn full_session_node(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
) -> Option<Arc<NodeView>> {
    source.with_view(|view| view.full_session_node(pick_request, attempted).map(Arc::clone))
}

/// Returns true if a healthy node of the pool has a free slot.
fn has_free_slot(pool: &PoolView) -> bool {
    pool.instances.iter().any(|node| is_healthy(node) && !node.is_full())
}
