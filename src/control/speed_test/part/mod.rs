//! Speed tests as a part. It runs the scheduled and requested tests of a peer one at a time. While its peer is the
//! leader, it also grants the slots for the tests of all peers.

mod running_test;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::election::Leadership;
use evenkeel_cluster::link::ReceivedMessage;
use evenkeel_cluster::part::{Part, Step};
use evenkeel_cluster::state::State;
use evenkeel_core::model::{Electors, NodeKey, PeerId, PeerState, SpeedTestResult, Term};
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::view::View;
use tokio::sync::oneshot;

use self::running_test::{RunningTest, running_test_time_left};
use super::assignment::{list_regular_tests, may_be_metered};
use super::handle::{ANSWER_LIMIT, SpeedHandle, SpeedPartRequest};
use super::messages::{SpeedTestRequest, SpeedTestResponse};
use super::queue::{QueueAction, TestQueue, TestRequest, TestStatus};
use super::results::{report_download_speeds, report_latencies_through};
use super::schedule::TestSchedule;
use super::setup::SpeedSetup;
use super::slots::{SLOT_LASTS, SlotFence, SlotResponse, SpeedTestSlots, TestTarget};

/// Interval at which scheduled speed tests become due, and at which their results reach the view.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a new leader repeats its request to peers that have not reported their running speed test.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which the queue is looked at, whose tests may wait for a slot or for their client.
const QUEUE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct SpeedTests {
    context: PeerContext,
    handle: SpeedHandle,
    setup: SpeedSetup,
    queue: TestQueue,
    schedule: TestSchedule,
    /// Source of the current schedule: the view, and the interval for speed tests of links between peers.
    schedule_source: Option<(Arc<View>, Option<Duration>)>,
    fence: SlotFence,
    /// Slots for speed tests that this peer grants as the leader; `None` if it is not the leader.
    slots: Option<SpeedTestSlots>,
    request_reports_at: Instant,
    running: Option<RunningTest>,
    schedule_at: Instant,
    /// Start time of this part, in milliseconds since 1970. With the number of tests since then, it makes the ids of
    /// test results.
    began_ms: u64,
    tests: u64,
    rng: Rng,
}

pub(super) enum SpeedEvent {
    Request(SpeedPartRequest),
    /// A message of another peer during the test of a link.
    Message(ReceivedMessage),
    /// Response of the leader to a request for a speed test slot, with the time of the request.
    Slot(SlotResponse, Instant),
    Measured(Box<Result<SpeedTestResult, String>>),
    /// Running speed tests of another peer with their remaining milliseconds, requested as the leader of this term.
    RunningTestsReported(Term, PeerId, Vec<(TestTarget, u64)>),
}

type SpeedStep = Step<SpeedEvent>;

impl Part for SpeedTests {
    const NAME: &'static str = "speed";
    type Setup = (SpeedHandle, SpeedSetup);
    type Event = SpeedEvent;

    async fn start(context: PeerContext, (handle, setup): Self::Setup) -> Result<Self, String> {
        Ok(Self {
            context,
            handle,
            setup,
            queue: TestQueue::default(),
            schedule: TestSchedule::default(),
            schedule_source: None,
            fence: SlotFence::default(),
            slots: None,
            request_reports_at: sys::now(),
            running: None,
            schedule_at: sys::now(),
            began_ms: sys::wall_now_ms(),
            tests: 0,
            rng: Rng::new(),
        })
    }

    fn on_wake(&mut self, step: &mut SpeedStep) {
        if self.schedule_source.is_none() {
            step.perform(
                self.handle
                    .results
                    .clone()
                    .restore_from(self.setup.history.clone(), self.context.own.id.clone()),
            );
        }
        self.update_leader_slots(&step.state, step.now);
    }

    fn on_event(&mut self, event: SpeedEvent, step: &mut SpeedStep) {
        let now = step.now;
        match event {
            SpeedEvent::Request(request) => self.handle_request(request, step),
            SpeedEvent::Message(message) => self.handle_link_message(message),
            SpeedEvent::RunningTestsReported(term, peer, running_tests) => {
                if let Some(slots) = self.slots.as_mut().filter(|slots| slots.term() == term) {
                    let times_left = running_tests
                        .into_iter()
                        .map(|(subject, ms)| (subject, Duration::from_millis(ms)));
                    slots.add_report(&peer, times_left.collect(), now);
                }
            }
            SpeedEvent::Slot(response, requested_at) => self.handle_slot_response(response, requested_at, step),
            SpeedEvent::Measured(result) => self.finish_test(*result, step),
        }
    }

    fn advance(&mut self, step: &mut SpeedStep) -> Option<Instant> {
        self.enqueue_due_tests(step);
        self.request_missing_reports(step);
        self.run_queue(step);

        let awaits_reports = self
            .slots
            .as_mut()
            .is_some_and(|slots| slots.unreported_peers(step.now).next().is_some());
        if self.queue.is_idle() && !awaits_reports {
            return Some(self.schedule_at);
        }
        Some(self.schedule_at.min(step.now + QUEUE_INTERVAL))
    }
}

impl SpeedTests {
    /// Updates the schedule at intervals, and queues the speed tests that are due.
    fn enqueue_due_tests(&mut self, step: &SpeedStep) {
        let now = step.now;
        if self.schedule_at <= now {
            self.schedule_at = sys::next_tick(now, SCHEDULE_INTERVAL);
            self.update_schedule(&step.state, now);
            report_latencies_through(&self.context, &step.state);
            report_download_speeds(&self.context, &step.state, sys::wall_now_ms());
            for subject in self.schedule.take_due_tests(now, &mut self.rng) {
                if may_be_metered(&subject, &step.state.members, &step.state.peers) {
                    continue;
                }

                let request = TestRequest {
                    id: self.next_test_id(),
                    subject: subject.clone(),
                    size: None,
                };
                if !self.queue.enqueue_test(request, false, now) {
                    self.schedule.reschedule_test(&subject, None, now, &mut self.rng);
                }
            }
        }
    }

    /// As a new leader, asks the peers for their running speed tests until all have responded.
    fn request_missing_reports(&mut self, step: &mut SpeedStep) {
        let now = step.now;
        if self.request_reports_at <= now
            && let Some(slots) = &mut self.slots
        {
            self.request_reports_at = now + REQUEST_INTERVAL;
            let term = slots.term();
            for peer in slots.unreported_peers(now).cloned() {
                let handle = self.handle.clone();
                step.spawn(async move {
                    match handle.send_request(&peer, SpeedTestRequest::Measures { term }).await? {
                        SpeedTestResponse::Measures(measures) => {
                            Some(SpeedEvent::RunningTestsReported(term, peer, measures))
                        }
                        _ => None,
                    }
                });
            }
        }
    }

    /// Takes the next action of the queue.
    fn run_queue(&mut self, step: &mut SpeedStep) {
        let now = step.now;
        let action = self.queue.next_action(now);
        for subject in self.queue.take_missed_tests() {
            self.schedule.reschedule_test(&subject, None, now, &mut self.rng);
        }

        match action {
            Some(QueueAction::Take(subject)) => {
                let handle = self.handle.clone();
                step.spawn(async move { SpeedEvent::Slot(handle.request_slot(subject).await, now) });
            }
            Some(QueueAction::End) => {
                // The task notices that the sender was dropped, and reports its end.
                if let Some(running) = &mut self.running {
                    running.canceler = None;
                }
            }
            None => {}
        }
    }

    /// Passes the leader's response to the queue, and starts the test if the leader has granted a valid slot.
    fn handle_slot_response(&mut self, mut response: SlotResponse, requested_at: Instant, step: &mut SpeedStep) {
        let now = step.now;
        // A late slot, or one of an earlier leader, may belong to another peer by now. The queue then asks again.
        let is_late = now.saturating_duration_since(requested_at) > ANSWER_LIMIT * 2;
        if let SlotResponse::Given { term, .. } = response
            && (is_late || !self.fence.accepts_term(term))
        {
            response = SlotResponse::Unsettled;
        }

        let test_to_start = self.queue.handle_slot_response(&response, now);
        if let Some(request) = test_to_start
            && let SlotResponse::Given { term, number } = response
        {
            self.start_test(request, term, number, requested_at + SLOT_LASTS, step);
        }
    }

    fn next_test_id(&mut self) -> String {
        self.tests += 1;
        format!("{}-{}-{}", self.context.own.id, self.began_ms, self.tests)
    }
}

fn round_up_to_ms(time: Duration) -> u64 {
    // Rounded up, so that the time does not end too early.
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

impl SpeedTests {
    /// Handles a change of the election status: creates the slots when this peer becomes the leader, and drops them
    /// when it no longer is.
    fn update_leader_slots(&mut self, state: &State, now: Instant) {
        let leading_term = match state.election.leadership {
            Leadership::Own { term, .. } => Some(term),
            Leadership::Nobody | Leadership::Other { .. } => None,
        };
        let slots_term = self.slots.as_ref().map(SpeedTestSlots::term);
        if slots_term == leading_term {
            return;
        }

        self.request_reports_at = now;
        let Some(term) = leading_term else {
            self.slots = None;
            return;
        };

        let own_id = &self.context.own.id;
        let possible_holders = Self::possible_slot_holders(state, own_id);
        let mut slots = SpeedTestSlots::new(term, possible_holders.into_iter(), now);
        self.fence.raise_term(term);
        slots.add_report(own_id, running_test_time_left(self.running.as_ref(), now), now);
        self.slots = Some(slots);
    }

    /// Returns the peers that may hold a slot of an earlier leader: this peer, all electors, and all known peers that
    /// are neither refused nor leaving, even if they are unreachable now. A new leader waits for their reports before
    /// it grants slots.
    fn possible_slot_holders(state: &State, own_id: &PeerId) -> BTreeSet<PeerId> {
        let known_peers = state
            .peers
            .iter()
            .filter(|row| row.state != PeerState::Refused && !row.leaving)
            .map(|row| &row.id);
        let electors = state.election.electors.iter().flat_map(Electors::iter);
        known_peers.chain(electors).chain([own_id]).cloned().collect()
    }

    /// Responds to a request from a peer, which may be this peer.
    fn handle_request(&mut self, SpeedPartRequest { request, from, reply }: SpeedPartRequest, step: &mut SpeedStep) {
        let now = step.now;
        let response = match request {
            SpeedTestRequest::Take(subject) => {
                self.handle_slot_request(&subject, &from, reply, step);
                return;
            }
            SpeedTestRequest::Free { term, number } => {
                if let Some(slots) = self.slots.as_mut().filter(|slots| slots.term() == term) {
                    slots.release_slot(number);
                }
                SpeedTestResponse::Noted
            }
            SpeedTestRequest::Measures { term } => {
                // A new leader asks which test this peer runs. From now on, slots of earlier leaders are rejected.
                self.fence.raise_term(term);
                let times_left = running_test_time_left(self.running.as_ref(), now);
                SpeedTestResponse::Measures(
                    times_left
                        .into_iter()
                        .map(|(subject, left)| (subject, round_up_to_ms(left)))
                        .collect(),
                )
            }
            SpeedTestRequest::Run { id, subject, size } => {
                let is_followed = true;
                let is_queued = self
                    .queue
                    .enqueue_test(TestRequest { id, subject, size }, is_followed, now);
                if is_queued {
                    SpeedTestResponse::Noted
                } else {
                    SpeedTestResponse::Full
                }
            }
            SpeedTestRequest::Follow { id } => self.follow_test(&id, now),
            SpeedTestRequest::Results { .. } => SpeedTestResponse::Unknown,
        };
        // The client may be gone.
        let _ = reply.send(response);
    }

    /// Grants or denies a slot. A denial is sent at once, and a grant only after this peer has confirmed that it leads.
    fn handle_slot_request(
        &mut self,
        subject: &TestTarget,
        from: &PeerId,
        reply: oneshot::Sender<SpeedTestResponse>,
        step: &mut SpeedStep,
    ) {
        let slot = self.slots.as_mut().map_or(SlotResponse::NoLeader, |slots| {
            slots.grant_slot(subject, from, step.now)
        });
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
    }

    /// Returns the progress or the result of a test, and notes that its client still waits for it.
    fn follow_test(&mut self, id: &str, now: Instant) -> SpeedTestResponse {
        let progress = self
            .running
            .as_ref()
            .map(|running| *running.progress.borrow())
            .unwrap_or_default();
        match self.queue.follow_test(id, progress, now) {
            TestStatus::Goes(progress, behind) => SpeedTestResponse::Goes { progress, behind },
            TestStatus::Over(result) => match *result {
                Ok(result) => SpeedTestResponse::Over(Box::new(result)),
                Err(why) => SpeedTestResponse::NotDone { why },
            },
            TestStatus::Unknown => SpeedTestResponse::Unknown,
        }
    }
}

impl SpeedTests {
    /// Updates the schedule of speed tests after a change of the catalog, of the peers or of the settings. Removes
    /// results of nodes that moved to another server or address, or no longer exist.
    fn update_schedule(&mut self, state: &State, now: Instant) {
        let view = self.context.view.load();
        let peers_every = self.setup.settings.borrow().peers_every;
        // Replaced every time, because an old view keeps the old state of every node in memory.
        let previous_source = self.schedule_source.replace((Arc::clone(&view), peers_every));
        if let Some((old_view, old_peers_every)) = previous_source
            && view.has_same_catalog_and_instances_as(&old_view)
            && Arc::ptr_eq(view.members(), old_view.members())
            && old_peers_every == peers_every
        {
            return;
        }

        self.schedule
            .replace_tests(list_regular_tests(&view, peers_every), now, &mut self.rng);

        let nodes = view.pools().flat_map(|pool| &pool.nodes).map(|node| node.settings());
        let current_placements: BTreeSet<NodeKey> = nodes
            .map(|node| NodeKey::of_placement(&node.id, &node.address, node.server.as_ref()))
            .collect();
        if state.report.speeds.keys().any(|key| !current_placements.contains(key)) {
            self.context.state.update(|state| {
                Arc::make_mut(&mut state.report.speeds).retain(|key, _| current_placements.contains(key));
            });
        }
    }
}
