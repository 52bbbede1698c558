//! The wait of a request or connection in the queue of its pool: for a slot, for a worker of a node with a learned limit,
//! or for a primary.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::balance::pace::Work;
use evenkeel_core::balance::{PoolActivity, QueueFullError, QueuePosition};
use evenkeel_core::model::NodeKey;
use evenkeel_core::sys;
use evenkeel_core::view::{
    AttemptedNodes, NodeView, PickContext, PickRequest, PickedNode, PoolView, UnavailableError, View,
};
use tokio::time::{timeout, timeout_at};

use crate::attempts::is_healthy;
use crate::pick::{NoNodeError, count_rejection, pick_next_now};
use crate::pick_source::PickSource;

/// Interval at which a queued request checks whether it still has to wait, if regions have a maximum rate, or if its
/// session stays at a full node. The capacity of regions becomes available with time, and sessions leave a node after a
/// failed connection, without a notification.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Queues a request for what it is `lacking`, a free slot or a primary, and then picks a node. Each has its own queue,
/// and a request may move between them: a new primary may be full, for example. `queue_timeout` limits the total wait.
pub(crate) async fn wait_for_node(
    source: &impl PickSource,
    pick_request: &PickRequest<'_>,
    attempted: &AttemptedNodes,
    lacking: UnavailableError,
) -> Result<PickedNode, NoNodeError> {
    let Some(pool) = source.current_pool(pick_request.pool) else {
        return Err(NoNodeError::Unusable);
    };
    let may_be_held = pick_request.ask.work.is_some_and(|work| pool.may_hold(&work));
    let mut request = QueuedRequest {
        source,
        pick_request,
        attempted,
        pool: &pool,
        since: sys::now(),
        may_be_held,
        has_ended: false,
    };
    let result = request.wait(lacking).await;
    request.has_ended = true;
    result
}

/// A request that waits for a node. If it is dropped before its wait has ended, its client has given up.
struct QueuedRequest<'r, Source> {
    source: &'r Source,
    pick_request: &'r PickRequest<'r>,
    attempted: &'r AttemptedNodes,
    pool: &'r PoolView,
    since: Instant,
    /// True if learned limits and the rules for overload apply to it.
    may_be_held: bool,
    has_ended: bool,
}

impl<Source> Drop for QueuedRequest<'_, Source> {
    fn drop(&mut self) {
        let pace = &self.pool.live.pace;
        if self.may_be_held && !self.has_ended {
            let now = sys::now();
            pace.count_departure_from_queue(now.saturating_duration_since(self.since), now);
        }
        pace.note_changed_queue();
    }
}

impl<Source: PickSource> QueuedRequest<'_, Source> {
    async fn wait(&self, mut lacking: UnavailableError) -> Result<PickedNode, NoNodeError> {
        let live = &self.pool.live;
        let deadline = self.since + self.pool.settings().queue_timeout;
        loop {
            // A worker is awaited in the queue for slots.
            let held_since = (lacking == UnavailableError::Busy).then_some(self.since);
            if held_since.is_some() {
                lacking = UnavailableError::Full;
            }
            let Ok((position, turns)) = join_queue(self.pool, lacking, held_since) else {
                return self
                    .pick_beyond_limits()
                    .ok_or_else(|| reject_as_queue_full(live, lacking));
            };

            let Ok(pick_result) = timeout_at(deadline.into(), self.pick_in_turn(position, lacking, turns)).await else {
                if lacking == UnavailableError::NoPrimary {
                    return Err(NoNodeError::NoPrimary);
                }
                return self.pick_beyond_limits().ok_or_else(|| {
                    count_rejection(live, &live.turned_away_queue_timeout);
                    NoNodeError::QueueTimeout
                });
            };

            match pick_result {
                Ok(picked) => return Ok(picked),
                // Only a request with `Turns::Single` stops waiting for what it lacks. The queue has no room for it.
                Err(error) if error == lacking => {
                    return self
                        .pick_beyond_limits()
                        .ok_or_else(|| reject_as_queue_full(live, lacking));
                }
                Err(UnavailableError::Busy) => {
                    count_rejection(live, &live.turned_away_overload);
                    return Err(NoNodeError::Overload);
                }
                Err(UnavailableError::NoNode) => return Err(NoNodeError::Unusable),
                Err(UnavailableError::OverCapacity) => {
                    count_rejection(live, &live.turned_away_over_capacity);
                    return Err(NoNodeError::OverCapacity);
                }
                Err(now_lacking @ (UnavailableError::Full | UnavailableError::NoPrimary)) => lacking = now_lacking,
            }
        }
    }

    /// Picks a node for a request that can wait no longer. Without overload, a learned limit must not fail it.
    fn pick_beyond_limits(&self) -> Option<PickedNode> {
        let now = sys::now();
        if !self.may_be_held || self.pool.live.pace.is_overloaded(now) {
            return None;
        }
        self.pick(self.context(now).never_held()).ok()
    }

    fn context(&self, now: Instant) -> PickContext {
        let queued_for = Some(now.saturating_duration_since(self.since));
        let ask = self.pick_request.ask;
        PickContext {
            work: ask.work.map(|work| Work { queued_for, ..work }),
            ..ask
        }
    }

    fn pick(&self, ask: PickContext) -> Result<PickedNode, UnavailableError> {
        let request = PickRequest {
            ask,
            ..*self.pick_request
        };
        pick_next_now(self.source, &request, self.attempted)
    }

    /// Waits for the turn of the request, and tries to pick a node. With [`Turns::Unlimited`], the request waits for
    /// further turns as long as the pick fails with `lacking`. Fails with `Busy` if it is refused because of overload.
    async fn pick_in_turn(
        &self,
        mut position: QueuePosition,
        lacking: UnavailableError,
        turns: Turns,
    ) -> Result<PickedNode, UnavailableError> {
        let pace = &self.pool.live.pace;
        // The key of the full node to which the request's session was bound in its last turn.
        let mut awaited_node = None;
        // The time after which the request tries again without a turn.
        let mut pause = None;

        loop {
            match pause.take() {
                Some(pause) if timeout(pause, &mut position).await.is_err() => position.try_now(),
                Some(_) => {}
                None => self.wait_for_turn(&mut position, awaited_node).await,
            }

            let now = sys::now();
            let waited = now.saturating_duration_since(self.since);
            let keep_or_refuse = || pace.keep_or_refuse(waited, now).ok_or(UnavailableError::Busy);
            if self.may_be_held && pace.is_too_late(waited, now) {
                keep_or_refuse()?;
            }

            // The view may have changed meanwhile, and the state of this pool with it.
            match self.pick(self.context(now)) {
                Ok(picked) => {
                    position.finish();
                    return Ok(picked);
                }
                Err(UnavailableError::Busy) if turns == Turns::Single => return Err(lacking),
                Err(UnavailableError::Busy) => {
                    pause = Some(keep_or_refuse()?);
                    position.keep_held(self.since);
                    pace.note_changed_queue();
                }
                Err(error) if error == lacking && turns == Turns::Unlimited => {
                    let node = full_session_node(self.source, self.pick_request, self.attempted);
                    awaited_node = node.as_ref().map(|node| node.key);
                    match node {
                        Some(node) => position.keep_waiting_for(&node.live, node.settings().max_connections.get()),
                        None => position.keep_waiting(),
                    }
                    if self.may_be_held && pace.is_overloaded(now) {
                        pause = Some(keep_or_refuse()?);
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until the request may try to pick a node. `awaited_node` is the full node to which its session is bound.
    async fn wait_for_turn(&self, position: &mut QueuePosition, awaited_node: Option<NodeKey>) {
        // Nothing notifies the queue when a session moves to another node, or when a region has capacity again.
        let needs_periodic_check = awaited_node.is_some() || self.source.with_view(View::limits_regions);
        if !needs_periodic_check {
            position.await;
            return;
        }

        while timeout(CHECK_INTERVAL, &mut *position).await.is_err() {
            let is_still_awaited = |key: NodeKey| {
                full_session_node(self.source, self.pick_request, self.attempted).is_some_and(|node| node.key == key)
            };
            let has_session_moved = awaited_node.is_some_and(|key| !is_still_awaited(key));
            if has_session_moved || self.source.with_view(View::limits_regions) {
                position.request_another_turn();
            }
        }
    }
}

/// Adds a request to the queue for what it is `lacking`. Returns its position, and how often it may try to pick a node.
fn join_queue(
    pool: &PoolView,
    lacking: UnavailableError,
    held_since: Option<Instant>,
) -> Result<(QueuePosition, Turns), QueueFullError> {
    let queue = if lacking == UnavailableError::NoPrimary {
        &pool.live.writers
    } else {
        &pool.live.queue
    };
    let length_max = pool.settings().queue;
    match queue.join(length_max, held_since) {
        Ok(position) => Ok((position, Turns::Unlimited)),
        // The queued requests may all wait for one full node, because their sessions belong to it. So the new request
        // may exceed the length of the queue for a single turn, in which it can find the free slot.
        Err(QueueFullError) if has_free_slot(pool) => {
            let position = queue.join(length_max.saturating_mul(2), held_since)?;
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
