//! Records the requests to a test node, and stores its behavior.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use super::behavior::Behavior;

/// Greatest number of requests and faults to keep; older ones are only counted.
const KEPT_MAX: usize = 10_000;
/// The path of health checks, which are counted but not kept.
const CHECK_PATH: &str = "/health";

/// Everything that a node has received.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Seen {
    /// Number of accepted connections.
    pub connections: u64,
    /// Number of open connections.
    pub connections_open: u64,
    /// Greatest number of concurrent requests.
    pub in_flight_max: u64,
    /// Number of active requests.
    pub in_flight: u64,
    /// Number of requests to `/health`.
    pub checks: u64,
    /// Number of other requests.
    pub requests_total: u64,
    /// The latest of these requests.
    pub requests: VecDeque<SeenRequest>,
    /// Descriptions of invalid HTTP/1.1 requests. A proxy must never forward one.
    pub faults: VecDeque<String>,
}

/// A recorded request.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct SeenRequest {
    /// Number of the connection within this node, from 1 on.
    pub connection: u64,
    /// The request line.
    pub line: String,
    /// The exact header fields.
    pub fields: Vec<(String, String)>,
    /// Length of the body received so far.
    pub body_bytes: u64,
    /// Digest of the body received so far.
    pub body_digest: u64,
    /// Trailer lines.
    pub trailers: Vec<String>,
    /// Whether the body is complete.
    pub whole: bool,
}

impl SeenRequest {
    /// Returns the value of the first header field with this name.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields
            .iter()
            .find(|(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }
}

/// The recorded requests and the behavior of a node, shared by its connections.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) name: String,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    seen: Seen,
    /// Number of the first request that is still kept, from 0 on.
    first_kept: u64,
    behaviors: HashMap<String, Behavior>,
    default_behavior: Option<Behavior>,
}

impl Record {
    pub(super) fn new(name: String) -> Self {
        Self {
            name,
            inner: Mutex::default(),
        }
    }

    fn with<T>(&self, access: impl FnOnce(&mut Inner) -> T) -> T {
        access(&mut self.inner.lock().expect("no thread panics while holding the lock"))
    }

    pub(super) fn seen(&self) -> Seen {
        self.with(|inner| inner.seen.clone())
    }

    pub(super) fn inspect<T>(&self, read: impl FnOnce(&Seen) -> T) -> T {
        self.with(|inner| read(&inner.seen))
    }

    /// Forgets requests and faults, but keeps the connection counts.
    pub(super) fn forget(&self) {
        self.with(|inner| {
            inner.first_kept += inner.seen.requests.len() as u64;
            inner.seen.requests.clear();
            inner.seen.faults.clear();
        });
    }

    /// Sets the behavior for requests with this target; `*` applies to all targets without their own behavior.
    pub(super) fn set_behavior(&self, target: &str, behavior: Behavior) {
        self.with(|inner| {
            if target == "*" {
                inner.default_behavior = Some(behavior);
            } else {
                inner.behaviors.insert(target.to_owned(), behavior);
            }
        });
    }

    /// Restores the default behavior for all targets.
    pub(super) fn reset_behavior(&self) {
        self.with(|inner| {
            inner.behaviors.clear();
            inner.default_behavior = None;
        });
    }

    pub(super) fn behavior(&self, target: &str) -> Behavior {
        self.with(|inner| inner.behaviors.get(target).or(inner.default_behavior.as_ref()).cloned())
            .unwrap_or_else(|| Behavior::of_target(target))
    }

    pub(super) fn opened(&self) -> u64 {
        self.with(|inner| {
            inner.seen.connections += 1;
            inner.seen.connections_open += 1;
            inner.seen.connections
        })
    }

    pub(super) fn closed(&self) {
        self.with(|inner| inner.seen.connections_open -= 1);
    }

    /// Records a request when its head has arrived, and returns its number for [`Self::amend`].
    pub(super) fn began(&self, request: SeenRequest) -> u64 {
        self.with(|inner| {
            inner.seen.in_flight += 1;
            inner.seen.in_flight_max = inner.seen.in_flight_max.max(inner.seen.in_flight);
            if request.line.split(' ').nth(1) == Some(CHECK_PATH) {
                inner.seen.checks += 1;
                return u64::MAX;
            }
            inner.seen.requests_total += 1;
            inner.seen.requests.push_back(request);
            if inner.seen.requests.len() > KEPT_MAX {
                inner.seen.requests.pop_front();
                inner.first_kept += 1;
            }
            inner.first_kept + inner.seen.requests.len() as u64 - 1
        })
    }

    /// Updates a recorded request, if it is still kept.
    pub(super) fn amend(&self, number: u64, amend: impl FnOnce(&mut SeenRequest)) {
        self.with(|inner| {
            let kept = number
                .checked_sub(inner.first_kept)
                .and_then(|index| usize::try_from(index).ok());
            if let Some(request) = kept.and_then(|index| inner.seen.requests.get_mut(index)) {
                amend(request);
            }
        });
    }

    pub(super) fn ended(&self) {
        self.with(|inner| inner.seen.in_flight -= 1);
    }

    pub(super) fn fault(&self, fault: String) {
        self.with(|inner| {
            inner.seen.faults.push_back(fault);
            if inner.seen.faults.len() > KEPT_MAX {
                inner.seen.faults.pop_front();
            }
        });
    }
}
