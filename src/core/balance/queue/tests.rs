use std::sync::atomic::AtomicU32;
use std::task::Wake;
use std::thread::Thread;
use std::time::Duration;

use super::*;
use crate::balance::{NodeActivity, PoolActivity};

/// Maximum number of slots of a node without any in use, so that the node counts as full.
const ALL_TAKEN: u32 = 0;

/// Queues requests that have each used their first turn without success.
fn queue_requests(queue: &RequestQueue, count: usize) -> Vec<QueuePosition> {
    (0..count)
        .map(|_| {
            let mut position = queue.wait(u32::MAX).unwrap();
            assert!(has_turn(&mut position), "a new request gets its first turn");
            position.keep_waiting();
            position
        })
        .collect()
}

fn has_turn(position: &mut QueuePosition) -> bool {
    Pin::new(position)
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_ready()
}

fn turns(positions: &mut [QueuePosition]) -> Vec<bool> {
    positions.iter_mut().map(has_turn).collect()
}

#[test]
fn requests_get_turns_in_order_of_arrival() {
    let queue = RequestQueue::default();
    let mut positions = queue_requests(&queue, 3);
    assert_eq!(turns(&mut positions), [false; 3]);
    queue.wake_one_for(&NodeActivity::default());
    assert_eq!(turns(&mut positions), [true, false, false]);
    queue.wake_one_for(&NodeActivity::default());
    assert_eq!(turns(&mut positions), [true, true, false]);
    positions.remove(0).finish();
    assert_eq!(turns(&mut positions), [true, false]);
    assert_eq!(queue.len(), 2);
}

#[test]
fn the_queue_is_bounded_and_dropped_requests_leave_it() {
    let queue = RequestQueue::default();
    let positions = [queue.wait(2).unwrap(), queue.wait(2).unwrap()];
    assert_eq!(queue.wait(2).unwrap_err(), QueueFullError);
    assert!(!queue.is_empty());
    drop(positions);
    assert!(queue.is_empty());
    assert_eq!(queue.wait(0).unwrap_err(), QueueFullError);
    queue.wake_one_for(&NodeActivity::default());
    queue.wake_all();
}

#[test]
fn new_requests_get_their_first_turn_one_at_a_time() {
    let queue = RequestQueue::default();
    let mut positions: Vec<QueuePosition> = (0..3).map(|_| queue.wait(9).unwrap()).collect();
    assert_eq!(turns(&mut positions), [true, false, false]);
    positions[0].keep_waiting();
    assert_eq!(turns(&mut positions), [false, true, false]);
    positions.remove(1).finish();
    assert_eq!(turns(&mut positions), [false, true]);
    positions[1].keep_waiting();
    assert_eq!(turns(&mut positions), [false, false]);
}

#[test]
fn a_dropped_turn_passes_to_the_next_request() {
    let queue = RequestQueue::default();
    let mut positions = queue_requests(&queue, 3);
    queue.wake_one_for(&NodeActivity::default());
    drop(positions.remove(0));
    assert_eq!(turns(&mut positions), [true, false]);
}

#[test]
fn after_a_failed_turn_the_next_request_tries_and_the_order_is_kept() {
    let queue = RequestQueue::default();
    let mut positions = queue_requests(&queue, 3);
    queue.wake_one_for(&NodeActivity::default());
    positions[0].keep_waiting();
    assert_eq!(turns(&mut positions), [false, true, false]);
    positions[1].keep_waiting();
    positions[2].keep_waiting();
    assert_eq!(turns(&mut positions), [false; 3]);
    queue.wake_one_for(&NodeActivity::default());
    assert_eq!(turns(&mut positions), [true, false, false]);
}

#[test]
fn a_slot_released_during_a_turn_is_not_lost() {
    let queue = RequestQueue::default();
    let mut positions = queue_requests(&queue, 1);
    queue.wake_one_for(&NodeActivity::default());
    queue.wake_one_for(&NodeActivity::default());
    positions[0].keep_waiting();
    assert_eq!(turns(&mut positions), [true]);
    positions[0].keep_waiting();
    assert_eq!(turns(&mut positions), [false]);
}

/// Queues two requests with a turn each. The first one may have found every node full before the slot was released for
/// which the second one has its turn.
fn queue_requests_with_turns(queue: &RequestQueue) -> Vec<QueuePosition> {
    let mut positions = queue_requests(queue, 2);
    queue.wake_one_for(&NodeActivity::default());
    assert_eq!(turns(&mut positions), [true, false]);
    queue.wake_one_for(&NodeActivity::default());
    assert_eq!(turns(&mut positions), [true, true]);
    positions
}

#[test]
fn an_unused_slot_goes_to_a_request_in_front_that_tried_before_its_release() {
    for leaves in [false, true] {
        let queue = RequestQueue::default();
        let mut positions = queue_requests_with_turns(&queue);
        positions[0].keep_waiting();
        assert_eq!(turns(&mut positions), [false, true]);
        if leaves {
            drop(positions.remove(1));
        } else {
            positions[1].keep_waiting();
        }
        assert!(has_turn(&mut positions[0]), "the second request leaves: {leaves}");
        positions[0].keep_waiting();
        assert!(
            !turns(&mut positions).contains(&true),
            "each request tries once for a slot"
        );
    }
}

#[test]
fn a_slot_that_nobody_takes_during_a_turn_gives_another_turn() {
    let queue = RequestQueue::default();
    let mut positions = queue_requests_with_turns(&queue);
    drop(positions.remove(1));
    positions[0].keep_waiting();
    assert_eq!(turns(&mut positions), [true]);
    positions[0].keep_waiting();
    assert_eq!(turns(&mut positions), [false]);
}

#[test]
fn a_slot_that_nobody_takes_gives_a_turn_to_one_new_request() {
    let queue = RequestQueue::default();
    let mut positions = queue_requests_with_turns(&queue);
    queue.wake_one_for(&NodeActivity::default());
    positions.extend([queue.wait(9).unwrap(), queue.wait(9).unwrap()]);
    assert_eq!(turns(&mut positions), [true, true, true, false]);
    positions.remove(2).finish();
    positions.remove(0).finish();
    positions.remove(0).finish();
    assert_eq!(turns(&mut positions), [true], "the last request tries after the others");
}

#[test]
fn a_slot_gives_no_turn_to_requests_that_wait_for_another_node() {
    let (home, other) = (NodeActivity::default(), NodeActivity::default());
    let queue = RequestQueue::default();
    let mut positions = queue_requests(&queue, 3);
    queue.wake_all();
    positions[0].keep_waiting_for(&home, ALL_TAKEN);
    positions[1].keep_waiting_for(&home, ALL_TAKEN);
    positions[2].keep_waiting();
    queue.wake_one_for(&other);
    assert_eq!(turns(&mut positions), [false, false, true]);
    positions[2].keep_waiting();
    assert_eq!(turns(&mut positions), [false; 3]);

    queue.wake_one_for(&home);
    assert_eq!(turns(&mut positions), [true, false, false]);
    positions[0].keep_waiting_for(&home, ALL_TAKEN);
    assert_eq!(turns(&mut positions), [false; 3], "another request has taken the slot");
    queue.wake_one_for(&home);
    positions.remove(0).finish();
    assert_eq!(turns(&mut positions), [false; 2]);
    positions[0].request_another_turn();
    assert_eq!(
        turns(&mut positions),
        [true, false],
        "its session may have left the node"
    );
}

#[test]
fn a_request_that_waits_for_a_node_does_not_try_again_because_of_a_slot_elsewhere() {
    let (home, other) = (NodeActivity::default(), NodeActivity::default());
    let queue = RequestQueue::default();
    let mut positions = queue_requests(&queue, 1);
    queue.wake_one_for(&home);
    queue.wake_one_for(&other);
    positions[0].keep_waiting_for(&home, ALL_TAKEN);
    assert_eq!(turns(&mut positions), [false]);
}

#[test]
fn a_slot_of_the_wanted_node_that_is_released_during_a_turn_is_not_lost() {
    let (home, pool) = (NodeActivity::default(), PoolActivity::default());
    assert!(pool.try_take_slot(&home, 1));
    let mut positions = queue_requests(&pool.queue, 1);
    pool.queue.wake_one_for(&home);
    // The request finds its node full. Before it waits again, the slot is released.
    pool.release_slot(&home);
    positions[0].keep_waiting_for(&home, 1);
    assert_eq!(turns(&mut positions), [true]);
    assert!(pool.try_take_slot(&home, 1));
    positions[0].keep_waiting_for(&home, 1);
    assert_eq!(turns(&mut positions), [false]);
}

#[test]
fn wake_all_gives_each_request_one_turn_in_order() {
    let queue = RequestQueue::default();
    let mut positions = queue_requests(&queue, 3);
    queue.wake_all();
    assert_eq!(turns(&mut positions), [true, false, false]);
    positions.remove(0).finish();
    assert_eq!(turns(&mut positions), [true, false]);
    positions[0].keep_waiting();
    assert_eq!(turns(&mut positions), [false, true]);
    positions[1].keep_waiting();
    assert_eq!(turns(&mut positions), [false, false]);
}

#[test]
fn a_change_of_the_nodes_during_a_turn_gives_another_turn() {
    let queue = RequestQueue::default();
    let mut positions = queue_requests(&queue, 2);
    queue.wake_one_for(&NodeActivity::default());
    // The first request tries with the nodes from before the change, and then waits again.
    queue.wake_all();
    positions[0].keep_waiting();
    assert_eq!(turns(&mut positions), [true, false]);
    positions[0].keep_waiting();
    assert_eq!(turns(&mut positions), [false, true]);
    positions[1].keep_waiting();
    assert_eq!(turns(&mut positions), [false, false]);
}

/// Wakes a thread that is parked.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn block_on(position: &mut QueuePosition) {
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let started = sys::now();
    while Pin::new(&mut *position)
        .poll(&mut Context::from_waker(&waker))
        .is_pending()
    {
        std::thread::park_timeout(Duration::from_secs(20));
        assert!(started.elapsed() < Duration::from_secs(20), "a wake-up was lost");
    }
}

#[test]
fn threads_lose_no_wake_up_and_never_exceed_the_slots() {
    const SLOTS: u32 = 2;
    const ROUNDS: u32 = 3_000;
    let (node, pool) = (NodeActivity::default(), PoolActivity::default());
    let (max_in_flight, waits) = (AtomicU32::new(0), AtomicU32::new(0));
    std::thread::scope(|scope| {
        for thread in 0..6_u32 {
            let (node, pool, max_in_flight, waits) = (&node, &pool, &max_in_flight, &waits);
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    if !pool.queue.is_empty() || !pool.try_take_slot(node, SLOTS) {
                        waits.fetch_add(1, Ordering::Relaxed);
                        let mut position = pool.queue.wait(u32::MAX).unwrap();
                        // Some requests are canceled while they wait or while they have a turn.
                        if (round + thread) % 7 == 0 {
                            has_turn(&mut position);
                            continue;
                        }
                        loop {
                            block_on(&mut position);
                            if pool.try_take_slot(node, SLOTS) {
                                break;
                            }
                            position.keep_waiting();
                        }
                        position.finish();
                    }
                    max_in_flight.fetch_max(node.in_flight(), Ordering::Relaxed);
                    if round % 3 == 0 {
                        std::thread::yield_now();
                    }
                    pool.release_slot(node);
                }
            });
        }
    });
    assert_eq!((node.in_flight(), pool.queue.len()), (0, 0));
    assert!(max_in_flight.load(Ordering::Relaxed) <= SLOTS);
    assert!(waits.load(Ordering::Relaxed) > 0, "no request waited in the queue");
}

#[test]
fn a_turn_passes_over_the_requests_behind_one_that_is_held() {
    let queue = RequestQueue::default();
    let arrived_at = sys::now();
    let has_turn = |position: &mut QueuePosition| {
        Pin::new(position)
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    };
    let mut positions: Vec<QueuePosition> = Vec::new();
    for is_held in [true, true, false] {
        let mut position = queue.wait(9).unwrap();
        assert!(has_turn(&mut position));
        if is_held {
            position.keep_held(arrived_at);
        } else {
            position.keep_waiting();
        }
        positions.push(position);
    }
    assert_eq!((queue.held_since(), queue.waiting_for_slots()), (Some(arrived_at), 1));
    let turns = |positions: &mut [QueuePosition]| positions.iter_mut().map(has_turn).collect::<Vec<bool>>();

    queue.wake_held();
    assert_eq!(turns(&mut positions), [true, false, false]);
    positions[0].keep_held(arrived_at);
    assert_eq!(turns(&mut positions), [false, false, true]);
    positions[2].keep_waiting();

    positions[0].try_now();
    positions.remove(0).finish();
    assert_eq!(turns(&mut positions), [true, false], "there may be room for two");
    positions.clear();
    assert_eq!(queue.held_since(), None);
}

#[test]
fn a_request_that_a_learned_limit_holds_never_counts_as_waiting_for_a_slot() {
    let queue = RequestQueue::default();
    let position = queue.join(9, Some(sys::now())).unwrap();
    assert_eq!((queue.len(), queue.waiting_for_slots()), (1, 0));
    drop(position);
    assert_eq!(queue.held_since(), None);
}
