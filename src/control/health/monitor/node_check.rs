//! One check of one node: its settings, its state, and the reasons to run it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{Check, CheckKind, Transport};

use crate::health::vote::{CheckFailure, CheckReason, CheckState, Finding};

/// Minimum time from the end of a check to the start of the next one, regardless of suspicions and hints.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(100);

/// Timeout of a check that follows a hint about a node without responses: this multiple of the connect time, but at
/// least [`RESPONSE_MIN`]. The peer that sent the hint gives up on its own check after the same time, see
/// `proxy/http/silent_nodes/`.
const RESPONSE_TIMES: u32 = 10;
pub(super) const RESPONSE_MIN: Duration = Duration::from_millis(200);

/// A check of a node.
#[derive(Debug)]
pub(super) struct NodeCheck {
    /// Number of the checked node in the monitor.
    pub(super) node: usize,
    /// True if the check was removed.
    pub(super) is_gone: bool,
    pub(super) check: Arc<Check>,
    pub(super) transport: Transport,
    pub(super) authority: Arc<str>,
    pub(super) machine: CheckState,
    pub(super) round: FirstRoundStatus,
    /// True if traffic suspected the node after the current check had begun.
    pub(super) suspected_meanwhile: bool,
    /// True if an exchange with the node broke, and no check has begun since.
    pub(super) exchange_broke: bool,
    /// True if another peer saw the node fail, and no check has begun since.
    pub(super) hinted: bool,
    /// True if the node does not respond to another peer, and no check has begun since.
    pub(super) hinted_silent: bool,
    /// Value of `hinted` when the current or last check began.
    pub(super) is_for_hint: bool,
    /// Value of `hinted_silent` when the current or last check began.
    pub(super) is_for_silence: bool,
    /// True if the current or last check tests whether the node responds at all, which its regular check does not
    /// show.
    pub(super) is_for_response: bool,
    pub(super) finished: Option<Instant>,
    /// Addresses of the node when the current or last check began.
    pub(super) checked_addresses: Vec<SocketAddr>,
}

/// Progress of a check in the first round.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum FirstRoundStatus {
    /// The check has no result that counts yet, or the name of the node has not been resolved.
    Open,
    /// The check has a result that has not been sent yet.
    Unsent,
    /// The result was sent. Also the state of a check that this peer does not run, once the address of the node is
    /// known.
    Done,
}

impl NodeCheck {
    /// Notes that a check of these addresses begins, which covers all failures that were reported so far.
    pub(super) fn begin(&mut self, addresses: Vec<SocketAddr>) {
        self.suspected_meanwhile = false;
        self.exchange_broke = false;
        self.is_for_hint = std::mem::take(&mut self.hinted);
        self.is_for_silence = std::mem::take(&mut self.hinted_silent);
        self.checked_addresses = addresses;
    }

    /// Returns why the current or last check ran.
    pub(super) fn reason(&self) -> CheckReason {
        CheckReason {
            suspicion: !self.suspected_meanwhile,
            hint: self.is_for_hint,
        }
    }

    /// Returns the settings of the check that begins now. They differ from the configured ones for a node that seems
    /// not to respond: `is_for_response` makes the check wait for a response, and `is_for_silence` cuts its timeout.
    pub(super) fn effective_check(&self) -> Arc<Check> {
        if !self.is_for_response && !self.is_for_silence {
            return Arc::clone(&self.check);
        }

        let mut check = if self.is_for_response {
            self.check.to_response_check()
        } else {
            (*self.check).clone()
        };
        if self.is_for_silence
            && let Some(latency) = self.machine.latency()
        {
            // The addresses share the timeout.
            let per_address = latency.saturating_mul(RESPONSE_TIMES).max(RESPONSE_MIN);
            let address_count = u32::try_from(self.checked_addresses.len()).unwrap_or(u32::MAX);
            check.timeout = per_address.saturating_mul(address_count).min(check.timeout);
        }
        Arc::new(check)
    }

    /// Returns the earliest time at which the check may run again.
    pub(super) fn earliest_start(&self, now: Instant) -> Instant {
        self.finished.map_or(now, |finished| now.max(finished + PAUSE_MIN))
    }

    /// Returns whether this peer runs the check regularly.
    pub(super) fn runs_regularly(&self) -> bool {
        self.check.kind != CheckKind::None && self.machine.is_observing()
    }

    /// Returns whether this peer has a reason to run the check even if other peers observe the node.
    pub(super) fn has_reason_to_run(&self) -> bool {
        self.machine.is_suspected() || self.hinted || self.exchange_broke
    }

    /// Records the failure of a check that was stricter than the configured check. It must not take the node down, so
    /// it is recorded as [`CheckFailure::Ours`], which changes neither the vote nor the suspicion.
    pub(super) fn record_failure_of_stricter_check(&mut self, mut finding: Finding, now: Instant) {
        finding.result = Err(CheckFailure::Ours);
        let reason = self.reason();
        self.machine.apply_finding(&finding, reason, now);
    }

    /// Returns whether the check that has just failed supports a suspicion of silence: the node is suspected of not
    /// responding, and traffic has reported no new suspicion since the check began.
    pub(super) fn is_evidence_of_silence(&self) -> bool {
        self.reason().suspicion && self.machine.is_silent()
    }

    pub(super) fn record_first_result(&mut self) {
        if self.round == FirstRoundStatus::Open {
            self.round = FirstRoundStatus::Unsent;
        }
    }
}

/// State of a node before a check, as far as other nodes of its pool depend on it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct DatabaseStatus {
    pub(super) is_failing: bool,
    /// Role of the server: true for a primary, and its timeline; `None`: it is no database, or has not reported its
    /// role yet.
    pub(super) role: Option<(bool, u32)>,
}

impl DatabaseStatus {
    pub(super) fn from_check_state(machine: &CheckState) -> Self {
        let role = machine
            .replication()
            .map(|replication| (replication.is_primary(), replication.timeline));
        Self {
            is_failing: machine.is_failing(),
            role,
        }
    }
}
