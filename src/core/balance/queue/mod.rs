//! Queue of requests that wait for a slot when every node is full or at its learned limit: bounded, first in first out,
//! shared by all workers.
//!
//! A queued request gets a *turn*: permission to try for a slot. Each released slot makes one turn, for the first
//! request in the queue without one. If a request cannot use the slot, because it is at a node that this request may
//! not use, the turn goes on to the next request behind it, and the request keeps its position. After the last request
//! it goes to those in front that tried before the slot was released. So no request overtakes another one, no slot
//! stays free while a queued request could use it, and one slot wakes one request.
//!
//! Thousands of requests may wait for one node, because their sessions belong to it. They name it with
//! [`QueuePosition::keep_waiting_for`], and get no turns for slots at other nodes. If such a request finds its node
//! full in its turn, another request has taken the slot, and the turn ends.
//!
//! A request that a learned limit holds back says so with [`QueuePosition::keep_held`]. Those behind it have waited less,
//! so the limit holds them too, and its turn passes them over.
//!
//! A request that finds a queue, or every node full, calls [`RequestQueue::wait`]. Then, until it is served or its
//! timeout has expired, it awaits the [`QueuePosition`], loads the current view and tries to take a slot. On success it
//! calls [`QueuePosition::finish`], otherwise [`QueuePosition::keep_waiting`].
//!
//! No wake-up is lost: [`RequestQueue::wait`] increases the length of the queue before the request looks for a slot, a
//! slot is released before that length is read, and both are sequentially consistent. For the same reason every request
//! gets a first turn after it has entered the queue.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use super::node_activity::NodeActivity;
use crate::sys;

/// The queue of a pool.
#[derive(Debug, Default)]
pub struct RequestQueue {
    shared: Arc<SharedQueue>,
    /// True once a request has waited. Most pools never have one, and their requests then do not load `shared` from memory.
    was_used: AtomicBool,
}

#[derive(Debug, Default)]
struct SharedQueue {
    /// Length of the queue, readable without the lock.
    length: AtomicUsize,
    state: Mutex<QueueState>,
}

/// The queued requests, by ticket.
#[derive(Debug, Default)]
struct QueueState {
    waiting: BTreeMap<u64, Waiter>,
    ticket_next: u64,
    /// No request before this ticket is [`WaiterState::Fresh`], so that a search for one can skip a long queue.
    fresh_from: u64,
    /// Every request before this ticket has a turn, so that a search for one without can skip them.
    turnless_from: u64,
    /// Number of turns in use.
    turns: usize,
    /// Number of requests with a [`Waiter::held_since`].
    held: usize,
    /// Number of slots that were released so far while requests waited. A change of the usable nodes counts as one.
    releases: u64,
    /// Number of the last released slot that no request without a turn could use; 0: there is none. A request whose
    /// turn began before tries again when its turn fails. If it waits for a certain node, only slots there count.
    last_unclaimed_release: u64,
    /// Number of such slots for which no new request has got a turn yet.
    unclaimed_count: usize,
}

#[derive(Debug)]
struct Waiter {
    state: WaiterState,
    /// Number of slots that had been released when the last turn of the request began.
    releases_before_turn: u64,
    /// Arrival of the request, if a learned limit has held it back in its last turn.
    held_since: Option<Instant>,
    waker: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum WaiterState {
    /// Has not tried since it was queued, or since the usable nodes changed.
    Fresh,
    /// May try now, because this slot was released. `None`: it tries for the first time.
    Turn(Option<SlotOffer>),
    /// Has tried and found no slot. Waits for this one.
    Tried(ReleasedSlot),
}

/// The node of a released slot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ReleasedSlot {
    /// The slot is at any node.
    Anywhere,
    /// The slot is at the node whose counters have this address.
    At(usize),
}

/// A released slot that one request after the other may try to take.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct SlotOffer {
    slot: ReleasedSlot,
    /// Number of slots that were released so far, with this one.
    number: u64,
    /// True if a request was held back in spite of the slot.
    skips_held: bool,
}

/// The error if the queue has reached its maximum length.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the queue is full")]
pub struct QueueFullError;

/// The position of a request in a queue. This future resolves when the request may try for a slot. Afterwards call
/// [`Self::finish`], or [`Self::keep_waiting`] to keep the position. Dropping it leaves the queue, and passes an unused
/// turn on to the next request.
#[derive(Debug)]
#[must_use = "a request that drops its position leaves the queue"]
pub struct QueuePosition {
    queue: Arc<SharedQueue>,
    ticket: u64,
}

impl RequestQueue {
    /// Adds a request at the end of the queue, unless `max` requests wait already.
    pub fn wait(&self, max: u32) -> Result<QueuePosition, QueueFullError> {
        self.join(max, None)
    }

    /// Adds a request like [`Self::wait`]. `held_since`: its arrival, if a learned limit holds it back.
    pub fn join(&self, max: u32, held_since: Option<Instant>) -> Result<QueuePosition, QueueFullError> {
        let mut state = self.shared.lock();
        if state.waiting.len() >= usize::try_from(max).unwrap_or(usize::MAX) {
            return Err(QueueFullError);
        }

        let ticket = state.ticket_next;
        state.ticket_next += 1;
        state.waiting.insert(
            ticket,
            Waiter {
                state: WaiterState::Fresh,
                releases_before_turn: 0,
                held_since,
                waker: None,
            },
        );
        state.held += usize::from(held_since.is_some());

        // A turn is the permission to try for a slot. The new request gets a turn at once only if no request is trying,
        // or if a released slot is left over. Otherwise it could take the slot that an earlier request was woken for.
        if state.turns == 0 || state.unclaimed_count > 0 {
            state.unclaimed_count = state.unclaimed_count.saturating_sub(1);
            state.give_turn(ticket, None);
        }

        self.was_used.store(true, Ordering::SeqCst);
        self.shared.length.store(state.waiting.len(), Ordering::SeqCst);
        // Orders the new length before the caller's next look at the nodes. The counterpart is
        // `PoolActivity::release_slot`.
        fence(Ordering::SeqCst);
        Ok(QueuePosition {
            queue: Arc::clone(&self.shared),
            ticket,
        })
    }

    /// Gives a slot that was released at `node` to the first request without a turn that may use it. Takes no lock if
    /// the queue is empty.
    pub fn wake_one_for(&self, node: &NodeActivity) {
        if self.is_empty() {
            return;
        }
        let waker = self.shared.lock().offer_slot(ReleasedSlot::at(node));
        wake(waker);
    }

    /// Gives a turn to the first request without one, if a learned limit holds any back: a worker may be free now.
    pub fn wake_held(&self) {
        if self.is_empty() {
            return;
        }
        let mut state = self.shared.lock();
        // A request that has a turn may be about to be held.
        let waker = (state.held > 0 || state.turns > 0).then(|| state.offer_slot(ReleasedSlot::Anywhere));
        drop(state);
        wake(waker.flatten());
    }

    /// Returns the arrival of the first request that a learned limit holds back.
    pub fn held_since(&self) -> Option<Instant> {
        let state = self.shared.lock();
        let mut arrivals = state.waiting.values().filter_map(|waiter| waiter.held_since);
        (state.held > 0).then(|| arrivals.next()).flatten()
    }

    /// Returns the number of requests that wait for a slot, and not for a learned limit.
    pub fn waiting_for_slots(&self) -> usize {
        if self.is_empty() {
            return 0;
        }
        let state = self.shared.lock();
        state.waiting.len() - state.held
    }

    /// Lets each queued request try once more, one after the other, after the set of usable nodes has changed.
    pub fn wake_all(&self) {
        // Orders the change before the look at the length. The counterpart is in `Self::wait`.
        fence(Ordering::SeqCst);
        if self.is_empty() {
            return;
        }

        let mut state = self.shared.lock();
        if state.turns > 0 {
            // Requests that are trying right now may have missed the change. Count the change as a released slot that
            // nobody has claimed, which makes them try again if they fail.
            state.releases += 1;
            state.last_unclaimed_release = state.releases;
        }

        for waiter in state.waiting.values_mut() {
            waiter.allow_another_try();
        }
        state.fresh_from = 0;
        let waker = state.give_turn_to_untried();
        drop(state);
        wake(waker);
    }

    /// Returns the number of queued requests.
    pub fn len(&self) -> usize {
        if self.was_used.load(Ordering::SeqCst) {
            self.shared.length.load(Ordering::SeqCst)
        } else {
            0
        }
    }

    /// Returns true if no request waits. Otherwise a new request has to queue before it tries for a slot.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl QueuePosition {
    /// Ends a turn without success. The request keeps its position, and the future resolves again at its next turn.
    pub fn keep_waiting(&mut self) {
        self.end_turn_without_slot(None, None);
    }

    /// Ends a turn like [`Self::keep_waiting`], for a request that a learned limit has held back since its arrival. The
    /// limit yields with time, so call [`Self::try_now`] at intervals.
    pub fn keep_held(&mut self, arrived_at: Instant) {
        self.end_turn_without_slot(None, Some(arrived_at));
    }

    /// Gives the request a turn, whatever the others do.
    pub fn try_now(&mut self) {
        let mut state = self.queue.lock();
        let waiter = state.waiting.get(&self.ticket);
        if waiter.is_some_and(|waiter| !matches!(waiter.state, WaiterState::Turn(_))) {
            state.give_turn(self.ticket, None);
        }
    }

    /// Ends a turn like [`Self::keep_waiting`], for a request that can only use slots at `node`, all `max_in_flight` of
    /// which are taken. If another node becomes possible, call [`Self::request_another_turn`].
    pub fn keep_waiting_for(&mut self, node: &NodeActivity, max_in_flight: u32) {
        self.end_turn_without_slot(Some((node, max_in_flight)), None);
    }

    /// Ends the turn of a request that has found no slot, and wakes the next request. If a slot may have become free
    /// meanwhile, the request keeps its turn instead, and tries again.
    ///
    /// `required_node`: the only node that the request can use, with its number of slots; `None`: any node will do.
    fn end_turn_without_slot(&mut self, required_node: Option<(&NodeActivity, u32)>, held_since: Option<Instant>) {
        let mut state = self.queue.lock();
        let releases = state.releases;
        let last_unclaimed_release = state.last_unclaimed_release;
        let Some(waiter) = state.waiting.get_mut(&self.ticket) else {
            return;
        };
        let WaiterState::Turn(offer) = waiter.state else { return };

        let may_be_free = match required_node {
            Some((node, max_in_flight)) => node.has_free_slot(max_in_flight),
            // Releases are numbered. If this turn began after release 7 and no request has claimed release 8, that slot
            // may have become free just after this request looked for one.
            None => waiter.releases_before_turn < last_unclaimed_release,
        };
        if may_be_free {
            waiter.releases_before_turn = releases;
            return;
        }

        let awaited_slot = required_node.map_or(ReleasedSlot::Anywhere, |(node, _)| ReleasedSlot::at(node));
        waiter.state = WaiterState::Tried(awaited_slot);
        let was_held = std::mem::replace(&mut waiter.held_since, held_since).is_some();
        state.held = state.held + usize::from(held_since.is_some()) - usize::from(was_held);
        let offer = offer.map(|offer| SlotOffer {
            skips_held: offer.skips_held || held_since.is_some(),
            ..offer
        });
        // The next search for a request without a turn must not skip this request.
        state.turnless_from = state.turnless_from.min(self.ticket);
        state.end_turn();

        // If the offered slot was at the required node, which is full, the slot is gone and cannot be passed on.
        let is_offer_gone = required_node.is_some() && offer.is_some_and(|offer| offer.slot == awaited_slot);
        let waker = if is_offer_gone {
            state.give_turn_to_untried()
        } else {
            state.pass_on_turn(self.ticket, offer)
        };
        drop(state);
        wake(waker);
    }

    /// Lets the request try once more when no other one does, for capacity that becomes available with time.
    pub fn request_another_turn(&mut self) {
        let mut state = self.queue.lock();
        if let Some(waiter) = state.waiting.get_mut(&self.ticket) {
            waiter.allow_another_try();
            state.fresh_from = state.fresh_from.min(self.ticket);
        }
        let waker = state.give_turn_to_untried();
        drop(state);
        wake(waker);
    }

    /// Leaves the queue after the turn was used.
    pub fn finish(self) {
        self.leave(true);
    }

    /// Removes the request from the queue. If it had a turn to try for a slot, another request may get a turn: unless
    /// this request `is_served`, the slot that it was offered is passed on.
    fn leave(&self, is_served: bool) {
        let mut state = self.queue.lock();
        let Some(waiter) = state.waiting.remove(&self.ticket) else {
            return;
        };

        let was_held = waiter.held_since.is_some();
        state.held -= usize::from(was_held);

        let mut waker = None;
        if let WaiterState::Turn(offer) = waiter.state {
            state.end_turn();
            waker = if was_held {
                // The requests behind this one were passed over, and there may be room for more than one.
                state
                    .offer_slot(ReleasedSlot::Anywhere)
                    .or_else(|| state.give_turn_to_untried())
            } else if is_served {
                state.give_turn_to_untried()
            } else {
                state.pass_on_turn(self.ticket, offer)
            };
        }

        self.queue.length.store(state.waiting.len(), Ordering::SeqCst);
        drop(state);
        wake(waker);
    }
}

impl Future for QueuePosition {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.queue.lock();
        match state.waiting.get_mut(&self.ticket) {
            Some(waiter) if !matches!(waiter.state, WaiterState::Turn(_)) => {
                waiter.waker = Some(context.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(()),
        }
    }
}

impl Drop for QueuePosition {
    fn drop(&mut self) {
        self.leave(false);
    }
}

impl ReleasedSlot {
    fn at(node: &NodeActivity) -> Self {
        Self::At(std::ptr::from_ref(node).addr())
    }
}

impl Waiter {
    /// Lets the request try again, unless it does so already.
    fn allow_another_try(&mut self) {
        if matches!(self.state, WaiterState::Tried(_)) {
            self.state = WaiterState::Fresh;
        }
    }

    /// Returns true if the request can get a turn for this slot; `None`: a turn to try for the first time.
    fn may_get_turn(&self, offer: Option<SlotOffer>) -> bool {
        match (self.state, offer) {
            (WaiterState::Fresh, _) => true,
            (WaiterState::Tried(wanted), Some(offer)) => {
                let is_wanted = wanted == offer.slot || wanted == ReleasedSlot::Anywhere;
                let is_skipped = offer.skips_held && self.held_since.is_some();
                is_wanted && !is_skipped && self.releases_before_turn < offer.number
            }
            (WaiterState::Tried(_), None) | (WaiterState::Turn(_), _) => false,
        }
    }
}

impl SharedQueue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        // No code panics in the middle of a change under this lock.
        sys::lock(&self.state)
    }
}

impl QueueState {
    fn give_turn(&mut self, ticket: u64, offer: Option<SlotOffer>) -> Option<Waker> {
        let waiter = self.waiting.get_mut(&ticket)?;
        waiter.state = WaiterState::Turn(offer);
        waiter.releases_before_turn = self.releases;
        self.turns += 1;
        waiter.waker.take()
    }

    fn end_turn(&mut self) {
        self.turns -= 1;
        if self.turns == 0 {
            self.last_unclaimed_release = 0;
            self.unclaimed_count = 0;
        }
    }

    /// Gives a turn for a slot that was just released.
    fn offer_slot(&mut self, slot: ReleasedSlot) -> Option<Waker> {
        self.releases += 1;
        let offer = SlotOffer {
            slot,
            number: self.releases,
            skips_held: false,
        };
        self.give_next_turn(0, Some(offer))
    }

    /// Lets the next request that can use the offered slot try for it, and returns the waker of that request. Without
    /// an `offer`, only requests that have not tried yet qualify. The search begins at ticket `from` and wraps around.
    fn give_next_turn(&mut self, from: u64, offer: Option<SlotOffer>) -> Option<Waker> {
        let first_eligible = if offer.is_some() {
            self.advance_to_first_without_turn()
        } else {
            self.advance_to_first_fresh()?
        };

        if let Some(ticket) = self.find_next_in_turn(from, first_eligible, offer) {
            return self.give_turn(ticket, offer);
        }

        // No sleeping request can use the slot. Record it, so that the requests that are trying right now try again if
        // they fail: they may have looked before the slot was released.
        if let Some(SlotOffer { number, .. }) = offer
            && self.turns > 0
        {
            self.last_unclaimed_release = self.last_unclaimed_release.max(number);
            self.unclaimed_count += 1;
        }
        None
    }

    /// Returns the ticket of the first request that may get a turn for `offer`. The search begins at ticket `from`,
    /// wraps around at the end of the queue, and skips all tickets before `first_eligible`.
    fn find_next_in_turn(&self, from: u64, first_eligible: u64, offer: Option<SlotOffer>) -> Option<u64> {
        let start = from.max(first_eligible);
        let behind = self.waiting.range(start..);
        let in_front = self.waiting.range(first_eligible..start);
        let (&ticket, _) = behind.chain(in_front).find(|(_, waiter)| waiter.may_get_turn(offer))?;
        Some(ticket)
    }

    /// Passes an unsuccessful turn on to the next request behind `ticket`. It ends once every request that may use the
    /// slot has tried.
    fn pass_on_turn(&mut self, ticket: u64, offer: Option<SlotOffer>) -> Option<Waker> {
        // In overload, thousands are held, and a search through all of them would find nobody.
        let are_all_skipped = offer.is_some_and(|offer| offer.skips_held) && self.held == self.waiting.len();
        if are_all_skipped {
            return self.give_turn_to_untried();
        }
        self.give_next_turn(ticket + 1, offer)
    }

    /// If no turn is in use, gives one to the first request that has not tried yet: each tries once after it was
    /// queued.
    fn give_turn_to_untried(&mut self) -> Option<Waker> {
        if self.turns > 0 {
            return None;
        }
        let ticket = self.advance_to_first_fresh()?;
        self.give_turn(ticket, None)
    }

    /// Returns the ticket of the first request without a turn, or the next ticket if all have one.
    fn advance_to_first_without_turn(&mut self) -> u64 {
        let mut later = self.waiting.range(self.turnless_from..);
        let first = later.find(|(_, waiter)| !matches!(waiter.state, WaiterState::Turn(_)));
        self.turnless_from = first.map_or(self.ticket_next, |(&ticket, _)| ticket);
        self.turnless_from
    }

    /// Returns the ticket of the first request that has not tried yet.
    fn advance_to_first_fresh(&mut self) -> Option<u64> {
        let fresh = self
            .waiting
            .range(self.fresh_from..)
            .find(|(_, waiter)| waiter.state == WaiterState::Fresh);
        let ticket = fresh.map(|(&ticket, _)| ticket);
        self.fresh_from = ticket.unwrap_or(self.ticket_next);
        ticket
    }
}

/// Wakes a task. Call it without the lock, because a waker may run code of its own.
fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

#[cfg(test)]
mod tests;
