//! A call that has no response yet. Picks its nodes, and makes the retries that a worker would make.

use std::pin::pin;

use evenkeel_core::sys;
use evenkeel_core::view::{PickRequest, PickedNode};
use http::header::{ACCEPT, HeaderValue, UPGRADE};
use http::request::Parts;
use http::{Response, StatusCode};
use tokio::time::sleep;

use super::active_response::{ActiveResponse, ResponseContent, ResponseProgress};
use super::attempt::AnsweredAttempt;
use super::failure_record::CallRecord;
use super::grpc::CallDeadline;
use super::request_body::RequestBody;
use super::{CallError, CallTarget, PoolResponseBody};
use crate::attempts::{Attempts, RetryDecision};
use crate::http::exchange::count_response;
use crate::http::message::Method;
use crate::http::pick_inputs::describe_work;
use crate::http::retry::{AttemptError, LOST_TRUNKS_MAX, REFUSALS_MAX, RetryTarget, retry_pause};
use crate::http::timeline::Timeline;
use crate::pick_source::PickSource;

/// A request that has no response yet.
pub(super) struct PendingCall<'s> {
    pub(super) target: &'s CallTarget,
    pub(super) is_grpc: bool,
    pub(super) head: Parts,
    pub(super) method: Method,
    pub(super) body: RequestBody,
    pub(super) deadline: CallDeadline,
    pub(super) pick: PickRequest<'s>,
    pub(super) attempts: Attempts,
    pub(super) record: CallRecord,
}

/// The next step of a call after a failed attempt.
enum AfterFailure {
    GiveUp,
    RetrySameNode,
    RetryOtherNode { counted_as: AttemptError },
}

impl PendingCall<'_> {
    /// Sends a request to the pool of `target`, and lists it if it fails.
    pub(super) async fn send(
        target: &CallTarget,
        is_grpc: bool,
        head: Parts,
        body: RequestBody,
    ) -> Result<Response<PoolResponseBody>, CallError> {
        let method = Method::from_token(head.method.as_str().as_bytes());
        let mut pick = target.request()?;
        if !head.headers.contains_key(UPGRADE) {
            let accept = head.headers.get(ACCEPT).map(HeaderValue::as_bytes);
            let work = describe_work(&method, head.uri.path().as_bytes(), accept, target.session.is_some());
            pick.ask.work = Some(work);
        }
        let began = pick.ask.now;
        let deadline = if is_grpc {
            CallDeadline::from_headers(&head.headers, began)
        } else {
            CallDeadline::default()
        };
        let mut call = PendingCall {
            target,
            is_grpc,
            method,
            record: CallRecord {
                method: head.method.clone(),
                uri: head.uri.clone(),
                began,
                timeline: Timeline::default(),
            },
            head,
            body,
            deadline,
            pick,
            attempts: Attempts::default(),
        };

        let result = call.try_nodes().await;
        match result {
            Ok((picked, answered)) => Ok(call.into_response(picked, answered)),
            Err(error) => {
                call.record.record_error(&target.caller, call.pick.pool, &error);
                Err(error)
            }
        }
    }

    /// Tries nodes until one gives a usable response or no retry is allowed. Returns the last response or error.
    async fn try_nodes(&mut self) -> Result<(PickedNode, AnsweredAttempt), CallError> {
        let deadline = self.deadline;
        let first = deadline.limit(pin!(self.target.pick_first(&self.pick))).await;
        let mut picked = first.ok_or_else(|| self.target.explain_deadline_in_pick(&self.pick))??;
        // True for a retry at the same node, which must not reuse an idle connection.
        let mut fresh_only = false;
        let mut same_node_retries = 0;

        loop {
            self.record.timeline.begin_attempt();
            let attempt = deadline.limit(pin!(self.try_node(&picked, fresh_only))).await;
            fresh_only = false;

            let (failure, error) = match attempt {
                Some(Ok(answered)) => {
                    let status = answered.response.status().as_u16();
                    let Some(next) = self.pick_retry_after_status(&picked, status) else {
                        return Ok((picked, answered));
                    };
                    self.discard_response(&picked, answered);
                    picked = next;

                    if self.attempts.count_retry_after_status(status) == RetryDecision::AfterPause {
                        let pause = self.target.caller.with_rng(retry_pause);
                        deadline.limit(pin!(sleep(pause))).await.ok_or(CallError::Deadline)?;
                    }
                    continue;
                }
                Some(Err(failure)) => failure,
                None => (AttemptError::Timeout, CallError::Deadline),
            };

            self.record.timeline.record_failure(&picked, error.describe_attempt());
            if matches!(error, CallError::RequestBody(_) | CallError::Deadline) {
                return Err(error);
            }
            match self.decide_retry(&picked, failure, &mut same_node_retries) {
                AfterFailure::GiveUp => return Err(error),
                AfterFailure::RetrySameNode => fresh_only = true,
                AfterFailure::RetryOtherNode { counted_as } => {
                    let mut picking = Box::pin(self.pick_after_failure(picked, counted_as));
                    picked = deadline.limit(picking.as_mut()).await.flatten().ok_or(error)?;
                }
            }
        }
    }

    /// Returns the response for the program.
    fn into_response(self, picked: PickedNode, answered: AnsweredAttempt) -> Response<PoolResponseBody> {
        let caller = &self.target.caller;
        self.record.record_response(caller, &picked, answered.status);

        let (mut head, body) = answered.response.into_parts();
        head.extensions.insert(answered.connection.setup.node.clone());
        let content = if self.is_grpc {
            ResponseContent::GrpcMessages
        } else if head.status == StatusCode::SWITCHING_PROTOCOLS {
            ResponseContent::Upgrade
        } else {
            ResponseContent::Body
        };

        let active = ActiveResponse {
            body,
            content,
            picked,
            connection: answered.connection,
            upload: self.body.handle(),
            status: answered.status,
            record: self.record,
            deadline: self.deadline,
            drain_deadline: answered.drain_deadline,
            progress: ResponseProgress::default(),
        };
        Response::from_parts(head, PoolResponseBody::new(caller, active))
    }

    /// Counts a response that the program does not get, because another node gets the request.
    fn discard_response(&mut self, picked: &PickedNode, answered: AnsweredAttempt) {
        self.body.end_attempt();
        count_response(answered.status, picked);
        self.record
            .timeline
            .record_failure(picked, format!("status {}", answered.status));
        self.target.caller.connections.release(picked, answered.connection);
    }

    /// Decides where to retry after a failure. Increments `same_node_retries` if the failure calls for the same node.
    fn decide_retry(
        &mut self,
        picked: &PickedNode,
        failure: AttemptError,
        same_node_retries: &mut u32,
    ) -> AfterFailure {
        let caller = &*self.target.caller;
        if failure == AttemptError::Connect && self.attempts.claim_other_carrier(caller, picked, &self.pick) {
            return AfterFailure::RetrySameNode;
        }

        match failure.permitted_retry(&self.method, self.body.is_replayable()) {
            RetryTarget::No => AfterFailure::GiveUp,
            RetryTarget::OtherNode => AfterFailure::RetryOtherNode { counted_as: failure },
            RetryTarget::SameNode => {
                *same_node_retries += 1;
                if self.may_repeat_at(picked, failure, *same_node_retries) {
                    return AfterFailure::RetrySameNode;
                }
                // Give up on this node as if it were unreachable, so that the retry needs no permit.
                AfterFailure::RetryOtherNode {
                    counted_as: AttemptError::Connect,
                }
            }
        }
    }

    /// Returns true if the same node may get the request again. `repeats` includes that attempt.
    fn may_repeat_at(&self, picked: &PickedNode, failure: AttemptError, repeats: u32) -> bool {
        let caller = &self.target.caller;
        let node = picked.node();
        let has_trunk = !node.settings().is_carried || node.live.best_trunk().is_some();
        let repeats_max = if failure == AttemptError::Trunk {
            LOST_TRUNKS_MAX
        } else {
            REFUSALS_MAX
        };
        has_trunk && repeats <= u32::from(repeats_max) && caller.may_still_use(node, &self.pick.ask)
    }

    /// Returns true if the method, the body and the setting `retries` allow another attempt after this failure.
    pub(super) fn may_retry(&self, picked: &PickedNode, failure: AttemptError) -> bool {
        failure.permitted_retry(&self.method, self.body.is_replayable()) != RetryTarget::No
            && self.attempts.has_retry_left(picked.pool())
    }

    /// Returns the node for another attempt, if the response says that this node cannot serve the request.
    fn pick_retry_after_status(&mut self, picked: &PickedNode, status: u16) -> Option<PickedNode> {
        let is_repeated = self.attempts.repeats_status(picked, status, &self.method);
        if !is_repeated || !self.may_retry(picked, AttemptError::from_status(status)) {
            return None;
        }

        self.attempts.add_node(picked);
        let next = self.target.pick_next_at_once(&self.pick, self.attempts.nodes())?;
        let has_permit = self.attempts.take_retry_permit(picked.pool());
        has_permit.then_some(next)
    }

    async fn pick_after_failure(&mut self, picked: PickedNode, failure: AttemptError) -> Option<PickedNode> {
        let caller = &*self.target.caller;
        let may_retry = self
            .attempts
            .record_failure_and_wait_for_retry(caller, picked, failure, &self.pick)
            .await;
        if !may_retry {
            return None;
        }

        let next = self.target.pick_next(&self.pick, self.attempts.nodes()).await?;
        match self
            .attempts
            .decide_and_count_retry(&next, failure, &self.pick, sys::now())
        {
            RetryDecision::No => return None,
            RetryDecision::AtOnce => {}
            RetryDecision::AfterPause => sleep(self.target.caller.with_rng(retry_pause)).await,
        }
        Some(next)
    }
}
