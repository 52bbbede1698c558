//! Answers the requests of clients and other peers, and keeps the slots that the leader grants.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use evenkeel_cluster::election::Leadership;
use evenkeel_cluster::state::State;
use evenkeel_core::model::{Electors, PeerId, PeerState};

use super::running_test::running_test_time_left;
use super::{SpeedStep, SpeedTests};
use crate::speed_test::handle::{ANSWER_LIMIT, SpeedPartRequest};
use crate::speed_test::messages::{SpeedTestRequest, SpeedTestResponse};
use crate::speed_test::queue::{TestRequest, TestStatus};
use crate::speed_test::slots::{SlotResponse, SpeedTestSlots};

fn round_up_to_ms(time: Duration) -> u64 {
    // Rounded up, so that the time does not end too early.
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

impl SpeedTests {
    /// Handles a change of the election status: creates the slots when this peer becomes the leader, and drops them
    /// when it no longer is.
    pub(super) fn update_leader_slots(&mut self, state: &State, now: Instant) {
        let status = &state.election;
        let term = match status.leadership {
            Leadership::Own { term, .. } => Some(term),
            Leadership::Nobody | Leadership::Other { .. } => None,
        };
        if self.slots.as_ref().map(SpeedTestSlots::term) == term {
            return;
        }
        let own = &self.context.own.id;
        self.slots = term.map(|term| {
            // Any known peer may hold a slot of an earlier leader, even if it is unreachable now. Peers that left the
            // cluster do not.
            let listed =
                state.peers.iter().filter(|row| row.state != PeerState::Refused && !row.leaving).map(|row| &row.id);
            let electors = status.electors.iter().flat_map(Electors::iter);
            let all: BTreeSet<PeerId> = listed.chain(electors).chain([own]).cloned().collect();
            let mut slots = SpeedTestSlots::new(term, all.into_iter(), now);
            self.fence.raise_term(term);
            slots.add_report(own, running_test_time_left(self.running.as_ref(), now), now);
            slots
        });
        self.request_slot_at = now;
    }

    pub(super) fn handle_request(
        &mut self,
        SpeedPartRequest { request, from, reply }: SpeedPartRequest,
        step: &mut SpeedStep,
    ) {
        let now = step.now;
        let answer = match request {
            SpeedTestRequest::Take(subject) => {
                let slot =
                    self.slots.as_mut().map_or(SlotResponse::NoLeader, |slots| slots.grant_slot(&subject, &from, now));
                let SlotResponse::Given { term, .. } = slot else {
                    let _ = reply.send(SpeedTestResponse::Slot(slot));
                    return;
                };
                // The slot is valid only if this peer is still the leader after granting it.
                let catalog = self.handle.catalog.clone();
                step.perform(async move {
                    let is_leader = catalog.confirm_leadership(term, ANSWER_LIMIT).await;
                    let slot = if is_leader { slot } else { SlotResponse::NoLeader };
                    let _ = reply.send(SpeedTestResponse::Slot(slot));
                });
                return;
            }
            SpeedTestRequest::Free { term, number } => {
                if let Some(slots) = self.slots.as_mut().filter(|slots| slots.term() == term) {
                    slots.release_slot(number);
                }
                SpeedTestResponse::Noted
            }
            SpeedTestRequest::Measures { term } => {
                self.fence.raise_term(term);
                let measures = running_test_time_left(self.running.as_ref(), now);
                SpeedTestResponse::Measures(
                    measures.into_iter().map(|(subject, left)| (subject, round_up_to_ms(left))).collect(),
                )
            }
            SpeedTestRequest::Run { id, subject, size } => {
                let is_taken = self.queue.enqueue_test(TestRequest { id, subject, size }, true, now);
                if is_taken { SpeedTestResponse::Noted } else { SpeedTestResponse::Full }
            }
            SpeedTestRequest::Follow { id } => {
                let progress = self.running.as_ref().map(|running| *running.progress.borrow()).unwrap_or_default();
                match self.queue.follow_test(&id, progress, now) {
                    TestStatus::Goes(progress, behind) => SpeedTestResponse::Goes { progress, behind },
                    TestStatus::Over(result) => match *result {
                        Ok(result) => SpeedTestResponse::Over(Box::new(result)),
                        Err(why) => SpeedTestResponse::NotDone { why },
                    },
                    TestStatus::Unknown => SpeedTestResponse::Unknown,
                }
            }
            SpeedTestRequest::Results { .. } => SpeedTestResponse::Unknown,
        };
        // The client may be gone.
        let _ = reply.send(answer);
    }
}
