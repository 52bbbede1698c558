//! Admits a service that has refused a connection, once its own peer has reported it again.
//!
//! A report that arrives after the refusal may have been sent before it, and the clocks of peers cannot be compared. So
//! this peer asks for reports. A response shows that the other peer has outlived the refusal. That peer sends one report
//! at a time, so the second one after its response is newer than the refusal.

use std::collections::BTreeMap;
use std::time::Instant;

use evenkeel_core::model::{NodeId, PeerId};
use evenkeel_core::view::View;

use super::lease::LeaseTable;

/// The listed services that wait for a report.
#[derive(Debug, Default)]
pub(super) struct Readmissions {
    waiting: BTreeMap<NodeId, Readmission>,
}

impl Readmissions {
    /// Admits the services that were reported again. Returns those whose peers have to be asked for a report now.
    pub(super) fn advance(&mut self, own: &PeerId, table: &LeaseTable, view: &View) -> Vec<(NodeId, PeerId)> {
        let mut earlier = std::mem::take(&mut self.waiting);
        let mut requests = Vec::new();

        for service in table.services() {
            let Some((pool, node)) = view.node(service.id) else {
                continue;
            };
            let refusals = node.live.refusals();
            if refusals == 0 {
                continue;
            }

            let mut readmission = earlier.remove(service.id).unwrap_or(Readmission::new(refusals));
            let step = if service.peer == own {
                ReadmissionStep::Admit
            } else {
                readmission.next_step(refusals, service.reported_before_at)
            };

            if step == ReadmissionStep::Admit && node.live.clear_refusals(refusals) {
                pool.live.wake_all();
                continue;
            }
            if step == ReadmissionStep::Ask {
                requests.push((service.id.clone(), service.peer.clone()));
            }
            self.waiting.insert(service.id.clone(), readmission);
        }
        requests
    }

    /// Records the end of a request for a report. `responded_at` is `None` if it has failed.
    pub(super) fn end_request(&mut self, id: &NodeId, responded_at: Option<Instant>) {
        if let Some(readmission) = self.waiting.get_mut(id) {
            readmission.end_request(responded_at);
        }
    }
}

/// The progress of one service.
#[derive(Debug)]
struct Readmission {
    /// Number of refusals that the report has to follow.
    refusals: u32,
    /// True while a request is in flight.
    is_asking: bool,
    /// Time of the first response to a request that was sent after these refusals.
    responded_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ReadmissionStep {
    Wait,
    Ask,
    Admit,
}

impl Readmission {
    fn new(refusals: u32) -> Self {
        Self {
            refusals,
            is_asking: false,
            responded_at: None,
        }
    }

    /// Decides by the current number of refusals, and by the arrival of the report before the last one.
    fn next_step(&mut self, refusals: u32, reported_before_at: Option<Instant>) -> ReadmissionStep {
        if self.is_asking {
            return ReadmissionStep::Wait;
        }

        // While the service keeps refusing, any report would be outdated at once.
        if refusals != self.refusals {
            *self = Self::new(refusals);
            return ReadmissionStep::Wait;
        }

        if self.responded_at.is_some() && reported_before_at > self.responded_at {
            return ReadmissionStep::Admit;
        }
        self.is_asking = true;
        ReadmissionStep::Ask
    }

    fn end_request(&mut self, responded_at: Option<Instant>) {
        self.is_asking = false;
        self.responded_at = self.responded_at.or(responded_at);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::ReadmissionStep::{Admit, Ask, Wait};
    use super::*;

    #[test]
    fn only_a_report_that_is_newer_than_the_last_refusal_admits_a_service() {
        let start = evenkeel_core::sys::now();
        let at = |ms| Some(start + Duration::from_millis(ms));
        let mut readmission = Readmission::new(1);

        assert_eq!(readmission.next_step(1, None), Ask);
        assert_eq!(readmission.next_step(1, at(10)), Wait, "one request at a time");
        readmission.end_request(None);
        assert_eq!(readmission.next_step(1, at(20)), Ask, "late reports of a dead peer");

        readmission.end_request(at(30));
        assert_eq!(
            readmission.next_step(1, at(20)),
            Ask,
            "one report may have been under way"
        );
        readmission.end_request(at(50));
        assert_eq!(readmission.next_step(2, at(40)), Wait, "another refusal");
        assert_eq!(readmission.next_step(2, at(60)), Ask);

        readmission.end_request(at(70));
        assert_eq!(readmission.next_step(2, at(60)), Ask);
        readmission.end_request(at(90));
        assert_eq!(readmission.next_step(2, at(80)), Admit);
    }
}
