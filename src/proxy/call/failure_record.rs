//! Lists the failed and slow calls of a program for `evenkeel requests`.

use std::time::Instant;

use evenkeel_core::model::PoolName;
use evenkeel_core::route::path;
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::telemetry::failed_requests::FailedRequest;
use evenkeel_core::view::PickedNode;
use http::{Method, Uri};

use super::{CallError, ProgramCaller};
use crate::http::failure_record::{cause_of_response, printable_line};
use crate::http::status_reply::StatusReply;
use crate::http::timeline::{Timeline, ms_between};
use crate::pick_source::PickSource;

/// The facts about a call that are listed if it fails.
pub(super) struct CallRecord {
    pub(super) method: Method,
    pub(super) uri: Uri,
    pub(super) began: Instant,
    pub(super) timeline: Timeline,
}

impl CallRecord {
    /// Lists a call whose response is an error or late, or comes after another node has failed.
    pub(super) fn record_response(&self, caller: &ProgramCaller, picked: &PickedNode, status: u16) {
        let response_time = self.timeline.response_time(self.began);
        let is_slow = caller.failed_requests.is_slow(picked.pool().settings(), response_time);
        if let Some(cause) = cause_of_response(status, &self.timeline, picked, is_slow) {
            self.record_at_node(caller, picked, status, cause);
        }
    }

    /// Lists a call to which this node has responded.
    pub(super) fn record_at_node(&self, caller: &ProgramCaller, picked: &PickedNode, status: u16, cause: &'static str) {
        self.add(caller, &picked.pool().settings().name, status, cause, Some(picked));
    }

    /// Lists a call without a response, with the status that the client of a listener would get.
    pub(super) fn record_error(&mut self, caller: &ProgramCaller, pool: &PoolName, error: &CallError) {
        let reply = match error {
            CallError::NoPool(_) | CallError::NoNode(_) | CallError::Unreachable { .. } => StatusReply::NO_NODE,
            CallError::Busy(_) => StatusReply::FULL,
            CallError::Connect { .. } => StatusReply::NOT_REACHED,
            CallError::Timeout(_) => StatusReply::TIMEOUT,
            CallError::Response { .. } => StatusReply::BROKEN,
            CallError::Deadline => StatusReply {
                reason: "the deadline of the call has passed",
                ..StatusReply::TIMEOUT
            },
            // The program has ended the call itself.
            CallError::Name(_) | CallError::RequestBody(_) | CallError::Stopped => return,
        };

        if self.timeline.failed.is_empty() {
            self.timeline.record_no_node(pool, &error.to_string());
        }
        self.add(caller, pool, reply.status, reply.reason, None);
    }

    #[cold]
    fn add(
        &self,
        caller: &ProgramCaller,
        pool: &PoolName,
        status: u16,
        cause: &'static str,
        responding: Option<&PickedNode>,
    ) {
        let now = sys::now();
        let path = self.uri.path().as_bytes();

        caller.failed_requests.keep((pool, status, cause), path, now, || {
            let host = self.uri.host().unwrap_or(pool.as_str());
            let last_attempt = responding.map(|node| self.timeline.describe_attempt(node, format!("status {status}")));
            let elapsed_ms = now.saturating_duration_since(self.began).as_millis();
            FailedRequest {
                id: FailedRequest::format_id(caller.with_rng(Rng::bits)),
                at_ms: sys::wall_now_ms().saturating_sub(u64::try_from(elapsed_ms).unwrap_or_default()),
                client: caller.address.to_canonical(),
                method: printable_line(self.method.as_str().as_bytes()),
                host: printable_line(host.as_bytes()).to_ascii_lowercase(),
                path: printable_line(&path::without_secrets(path)),
                site: None,
                route: None,
                status: Some(status),
                cause: cause.to_owned(),
                duration_ms: ms_between(self.began, now),
                attempts: self.timeline.failed.iter().cloned().chain(last_attempt).collect(),
            }
        });
    }
}
