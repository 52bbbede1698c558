//! The queues of a part. They outlive it, so that a restarted part continues with the events that are left.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use evenkeel_core::sys;
use tokio::sync::mpsc;

/// The bounded queues from which a part gets its events. All clones share them.
pub struct Inbox<E>(Arc<Mutex<VecDeque<Box<dyn Queue<E>>>>>);

/// A queue whose messages become events of the type `E`.
trait Queue<E>: Send {
    /// Takes the next event. If there is none, `cx` is woken for the next one.
    fn poll(&mut self, cx: &mut Context<'_>) -> Option<E>;
    fn len(&self) -> usize;
}

impl<T: Send, E> Queue<E> for (mpsc::Receiver<T>, fn(T) -> E) {
    fn poll(&mut self, cx: &mut Context<'_>) -> Option<E> {
        let (receiver, to_event) = self;

        // `poll_recv` alone would pause after 128 messages. A queue without senders stays empty.
        if let Ok(message) = receiver.try_recv() {
            return Some(to_event(message));
        }
        match receiver.poll_recv(cx) {
            Poll::Ready(message) => message.map(*to_event),
            Poll::Pending => None,
        }
    }

    fn len(&self) -> usize {
        self.0.len()
    }
}

impl<E> Default for Inbox<E> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<E> Clone for Inbox<E> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<E: 'static> Inbox<E> {
    /// Adds a queue. The function `to_event` turns its messages into events.
    #[must_use]
    pub fn with<T: Send + 'static>(self, queue: mpsc::Receiver<T>, to_event: fn(T) -> E) -> Self {
        self.lock().push_back(Box::new((queue, to_event)));
        self
    }

    /// Adds a queue for `capacity` messages, and returns its sender.
    pub fn add_queue<T: Send + 'static>(&self, capacity: usize, to_event: fn(T) -> E) -> mpsc::Sender<T> {
        let (sender, queue) = mpsc::channel(capacity);
        self.lock().push_back(Box::new((queue, to_event)));
        sender
    }

    /// Takes the next event, from each queue in turn.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Option<E> {
        let mut queues = self.lock();
        for _ in 0..queues.len() {
            queues.rotate_left(1);
            if let Some(event) = queues[0].poll(cx) {
                return Some(event);
            }
        }
        None
    }

    /// Returns a function that counts the waiting events. It does not keep the queues open.
    pub(super) fn counter(&self) -> impl Fn() -> usize + Send + Sync + use<E> {
        let queues = Arc::downgrade(&self.0);
        move || {
            queues
                .upgrade()
                .map_or(0, |queues| Self(queues).lock().iter().map(|queue| queue.len()).sum())
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Box<dyn Queue<E>>>> {
        sys::lock(&self.0)
    }
}
