//! The status of every supervised child of a peer, for display. Only the supervisor writes it.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The status of all supervised children, in the order in which they were added. Cheap to clone; all clones share the
/// same data.
#[derive(Clone, Debug, Default)]
pub struct ChildStatusBoard(Arc<Mutex<Vec<BoardRow>>>);

type BoardRow = (ChildStatus, Option<Arc<ChildMeter>>);

/// The status of one child.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
#[schemars(rename = "Component")]
pub struct ChildStatus {
    /// Name of the child, such as `health`, `view` or `proxy-0`.
    pub name: String,
    /// Current state of the child.
    pub state: ChildState,
    /// True if the peer is unhealthy, and not only degraded, without this child.
    pub critical: bool,
    /// Number of restarts.
    pub restarts: u64,
    /// Error message of the last failure.
    pub last_failure: Option<String>,
    /// Longest time for which the child has occupied the thread `cluster` or `checks` at once; `None`: it works on other threads.
    pub longest_step_ms: Option<f64>,
    /// Number of events that a part has handled; `None`: the child is not a part.
    pub events: Option<u64>,
    /// Number of events that wait for a part.
    pub queue: Option<usize>,
}

impl ChildStatus {
    /// Returns the status of a child before its first start.
    pub fn starting(name: &str, critical: bool) -> Self {
        Self {
            name: name.to_owned(),
            state: ChildState::Starting,
            critical,
            restarts: 0,
            last_failure: None,
            longest_step_ms: None,
            events: None,
            queue: None,
        }
    }
}

/// The work of a child since the peer started.
#[derive(Default)]
pub(crate) struct ChildMeter {
    longest_step_us: AtomicU64,
    events: AtomicU64,
    /// Counts the events that wait; `None`: the child is not a part.
    queue: Option<Box<dyn Fn() -> usize + Send + Sync>>,
}

impl ChildMeter {
    pub(crate) fn with_queue(count: impl Fn() -> usize + Send + Sync + 'static) -> Self {
        Self {
            queue: Some(Box::new(count)),
            ..Self::default()
        }
    }

    pub(crate) fn count_events(&self, events: u64) {
        self.events.fetch_add(events, Relaxed);
    }

    pub(super) fn record_step(&self, took: Duration) {
        self.longest_step_us
            .fetch_max(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }

    /// Returns a status with the current figures.
    fn add_to(&self, status: ChildStatus) -> ChildStatus {
        let queue = self.queue.as_ref().map(|count| count());
        let longest_step_ms = Some(self.longest_step_us.load(Relaxed) as f64 / 1e3);
        ChildStatus {
            longest_step_ms,
            events: queue.map(|_| self.events.load(Relaxed)),
            queue,
            ..status
        }
    }
}

impl fmt::Debug for ChildMeter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChildMeter").finish_non_exhaustive()
    }
}

/// The state of a child.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ComponentState")]
pub enum ChildState {
    /// The child is being started for the first time.
    Starting,
    /// The child is running.
    Running,
    /// The child failed, and is restarted after a pause.
    Restarting,
    /// The child failed too often, and is not restarted.
    GivenUp,
    /// The child ended because the peer shuts down.
    Stopped,
}

impl ChildStatusBoard {
    /// Returns the status of all children, in the order in which they were added.
    pub fn children(&self) -> Vec<ChildStatus> {
        let rows = self.lock().clone().into_iter();
        rows.map(|(status, meter)| match meter {
            Some(meter) => meter.add_to(status),
            None => status,
        })
        .collect()
    }

    /// Returns true if a critical child was given up.
    pub fn lacks_critical(&self) -> bool {
        self.lock()
            .iter()
            .any(|(child, _)| child.critical && child.state == ChildState::GivenUp)
    }

    /// Adds the status of a child. Returns its position, which identifies the child from then on.
    pub fn add(&self, status: ChildStatus) -> usize {
        self.add_with_meter(status, None)
    }

    pub(super) fn add_with_meter(&self, status: ChildStatus, meter: Option<Arc<ChildMeter>>) -> usize {
        let mut children = self.lock();
        children.push((status, meter));
        children.len() - 1
    }

    /// Changes the status of the child at `position`.
    pub(super) fn update(&self, position: usize, change: impl FnOnce(&mut ChildStatus)) {
        if let Some((status, _)) = self.lock().get_mut(position) {
            change(status);
        }
    }

    /// Locks the list of children. Nothing panics while it holds the lock, so the list is complete even if the lock is
    /// poisoned.
    fn lock(&self) -> MutexGuard<'_, Vec<BoardRow>> {
        sys::lock(&self.0)
    }
}
