//! The queue of writes at the leader. Only one value is undecided at a time.
//!
//! A write with a known id is not executed again. If the first one is waiting or undecided, the repeated one waits for
//! the same result. If it is completed, the response comes from the committed value. An id that belongs to another
//! write is rejected. These checks come before all others.

use std::collections::VecDeque;

use evenkeel_core::model::Revision;
use evenkeel_core::model::bounds::WRITES_WAITING_MAX;

use crate::election::completed_writes::{CompletedWrite, WriteKey, WriteOutcomes};

/// The writes of a leader. `W` is a write, and `R` the means to respond to its sender.
#[derive(Debug)]
pub struct WriteQueue<W, R> {
    undecided: Option<QueuedWrite<W, R>>,
    waiting: VecDeque<QueuedWrite<W, R>>,
}

#[derive(Debug)]
struct QueuedWrite<W, R> {
    key: Option<WriteKey>,
    write: W,
    senders: Vec<R>,
}

/// The result of adding a write to the queue.
#[derive(Debug, Eq, PartialEq)]
pub enum EnqueueResult<R> {
    /// The write waits, or its sender waits for an earlier write with the same id.
    Waits,
    /// The write was completed before, with this revision.
    Done(Revision, R),
    /// The id belongs to another write, which is completed or waits.
    Other(R),
    /// Too many writes wait.
    Full(R),
}

impl<W, R> WriteQueue<W, R> {
    /// Returns an empty queue.
    pub fn new() -> Self {
        Self {
            undecided: None,
            waiting: VecDeque::new(),
        }
    }

    /// Queues a write, unless the queue is full or a write with the same id is queued or completed. A retry gets the
    /// result of the original write. `completed` comes from the newest value of this leader, so it includes writes
    /// under previous leaders.
    pub fn enqueue(
        &mut self,
        key: Option<WriteKey>,
        write: W,
        sender: R,
        completed: &WriteOutcomes,
    ) -> EnqueueResult<R> {
        let is_full = self.count_waiting_senders() >= WRITES_WAITING_MAX;

        if let Some(key) = &key
            && let Some(original) = self.find_with_same_id(key)
        {
            // The key also has a fingerprint, which tells a retry from a different write that reuses the id.
            let is_retry = original.key.as_ref() == Some(key);
            if !is_retry {
                return EnqueueResult::Other(sender);
            }
            if is_full {
                return EnqueueResult::Full(sender);
            }
            original.senders.push(sender);
            return EnqueueResult::Waits;
        }

        match key.as_ref().and_then(|key| completed.get(key)) {
            Some(CompletedWrite::Done(revision)) => EnqueueResult::Done(revision, sender),
            Some(CompletedWrite::Other) => EnqueueResult::Other(sender),
            None if is_full => EnqueueResult::Full(sender),
            None => {
                let senders = vec![sender];
                self.waiting.push_back(QueuedWrite { key, write, senders });
                EnqueueResult::Waits
            }
        }
    }

    /// Returns the undecided or waiting write that has the id of `key`.
    fn find_with_same_id(&mut self, key: &WriteKey) -> Option<&mut QueuedWrite<W, R>> {
        let mut queued = self.undecided.iter_mut().chain(&mut self.waiting);
        queued.find(|entry| entry.key.as_ref().is_some_and(|queued_key| queued_key.id == key.id))
    }

    /// Returns the next write to propose, unless one is undecided. It is undecided from now on.
    pub fn start_next(&mut self) -> Option<&W> {
        if self.undecided.is_some() {
            return None;
        }
        self.undecided = Some(self.waiting.pop_front()?);
        self.undecided()
    }

    /// Returns the undecided write.
    pub fn undecided(&self) -> Option<&W> {
        self.undecided.as_ref().map(|entry| &entry.write)
    }

    /// Removes the undecided write, because it was committed or declined. Returns the senders to respond to.
    pub fn finish_undecided(&mut self) -> Vec<R> {
        self.undecided.take().map(|entry| entry.senders).unwrap_or_default()
    }

    /// Removes all writes, because this peer is no longer the leader. Returns first the senders of the undecided write,
    /// whose result is unknown, and then those of writes that were never begun.
    pub fn remove_all(&mut self) -> (Vec<R>, Vec<R>) {
        let unknown = self.finish_undecided();
        let waiting = std::mem::take(&mut self.waiting);
        let never_begun = waiting.into_iter().flat_map(|entry| entry.senders).collect();
        (unknown, never_begun)
    }

    fn count_waiting_senders(&self) -> usize {
        let undecided_senders = self.undecided.as_ref().map_or(0, |entry| entry.senders.len());
        let waiting_senders: usize = self.waiting.iter().map(|entry| entry.senders.len()).sum();
        undecided_senders.saturating_sub(1) + waiting_senders
    }
}

impl<W, R> Default for WriteQueue<W, R> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::completed_writes::WriteFingerprint;

    fn key(id: &str, content: &str) -> Option<WriteKey> {
        Some(WriteKey {
            id: id.parse().unwrap(),
            fingerprint: WriteFingerprint::of(content.as_bytes()),
        })
    }

    #[test]
    fn writes_are_proposed_one_at_a_time_in_order() {
        let (mut writes, none) = (WriteQueue::new(), WriteOutcomes::default());
        assert_eq!(writes.start_next(), None);
        for (write, client) in [("first", 1), ("second", 2)] {
            assert_eq!(writes.enqueue(None, write, client, &none), EnqueueResult::Waits);
        }
        assert_eq!(writes.start_next(), Some(&"first"));
        assert_eq!(writes.start_next(), None, "the first write is still undecided");
        assert_eq!(writes.finish_undecided(), [1]);
        assert_eq!(writes.start_next(), Some(&"second"));
        assert_eq!(writes.finish_undecided(), [2]);
    }

    #[test]
    fn a_repeated_write_gets_the_result_of_the_first_one() {
        let (mut writes, mut done) = (WriteQueue::new(), WriteOutcomes::default());
        assert_eq!(
            writes.enqueue(key("x", "write"), "write", 1, &done),
            EnqueueResult::Waits
        );
        assert_eq!(
            writes.enqueue(key("x", "write"), "write", 2, &done),
            EnqueueResult::Waits
        );
        assert_eq!(writes.start_next(), Some(&"write"));
        assert_eq!(
            writes.enqueue(key("x", "write"), "write", 3, &done),
            EnqueueResult::Waits
        );
        // The accepted value has the write, but it is not committed: there must be no response yet.
        let revision = Revision::new(4).unwrap();
        done.push(key("x", "write").unwrap(), revision);
        assert_eq!(
            writes.enqueue(key("x", "write"), "write", 4, &done),
            EnqueueResult::Waits
        );
        assert_eq!(writes.finish_undecided(), [1, 2, 3, 4]);
        assert_eq!(writes.start_next(), None);
        assert_eq!(
            writes.enqueue(key("x", "write"), "write", 5, &done),
            EnqueueResult::Done(revision, 5)
        );
    }

    #[test]
    fn an_id_cannot_be_reused_for_another_write() {
        let (mut writes, mut done) = (WriteQueue::new(), WriteOutcomes::default());
        assert_eq!(
            writes.enqueue(key("x", "first"), "first", 1, &done),
            EnqueueResult::Waits
        );
        assert_eq!(
            writes.enqueue(key("x", "other"), "other", 2, &done),
            EnqueueResult::Other(2)
        );
        assert!(writes.start_next().is_some());
        assert_eq!(
            writes.enqueue(key("x", "other"), "other", 3, &done),
            EnqueueResult::Other(3)
        );
        done.push(key("x", "first").unwrap(), Revision::new(4).unwrap());
        assert_eq!(writes.finish_undecided(), [1]);
        assert_eq!(
            writes.enqueue(key("x", "other"), "other", 4, &done),
            EnqueueResult::Other(4)
        );
    }

    #[test]
    fn the_limit_of_the_queue_includes_repeated_writes() {
        let (mut writes, none) = (WriteQueue::new(), WriteOutcomes::default());
        for client in 0..WRITES_WAITING_MAX {
            let key = if client % 2 == 0 { key("same", "write") } else { None };
            assert_eq!(writes.enqueue(key, "write", client, &none), EnqueueResult::Waits);
        }
        assert_eq!(writes.enqueue(None, "write", 64, &none), EnqueueResult::Full(64));
        assert_eq!(
            writes.enqueue(key("same", "write"), "write", 65, &none),
            EnqueueResult::Full(65)
        );
        assert!(writes.start_next().is_some());
        assert_eq!(writes.enqueue(None, "write", 66, &none), EnqueueResult::Waits);
    }

    #[test]
    fn removing_all_writes_separates_the_proposed_one_from_the_rest() {
        let (mut writes, none) = (WriteQueue::new(), WriteOutcomes::default());
        (1..=3).for_each(|client| assert_eq!(writes.enqueue(None, "write", client, &none), EnqueueResult::Waits));
        assert!(writes.start_next().is_some());
        assert_eq!(writes.remove_all(), (vec![1], vec![2, 3]));
        assert_eq!(writes.start_next(), None);
    }
}
