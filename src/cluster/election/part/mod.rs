//! The elector as a part: it feeds events to the state machine, turns its outputs into effects, and publishes the
//! status.
//!
//! `request.rs` handles the requests of the rest of the peer, and `tasks.rs` the results of effects. `values.rs`
//! fetches, reads and removes values, and `copies.rs` finds out whether the data folder is an old copy.
//! The decisions are in `election/machine.rs` and the files beside it, and the files
//! on disk in `election/store.rs`.

mod copies;
mod request;
mod tasks;
mod values;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use evenkeel_core::model::{Electors, EntryHeader, PeerId, Term, ValueHash};
use evenkeel_core::sys::{self, Rng, spawn_blocking};
use tokio::sync::{mpsc, oneshot};

use self::copies::CopyCheck;
use self::tasks::ElectionTaskResult;
use self::values::ValueFetch;
use super::event::{Event, Leadership, Output, ProposalError};
use super::folder_origin::{FolderOrigin, FolderUser};
use super::leader::new_cluster_id;
use super::quorum::QuorumSize;
use super::status::ElectionStatus;
use crate::context::PeerContext;
use crate::election::clock::ClockReading;
use crate::election::event::ElectorsChange;
use crate::election::machine::Election;
use crate::election::settings::{ElectionSettings, ElectionTiming};
use crate::election::store::{ElectionStore, ValuePin};
use crate::gossip::{ElectionReport, PeerRow};
use crate::link::{Channel, LinkEvent, LinkEvents, LinkState, MessageTarget, ReceivedMessage};
use crate::part::{Inbox, Part, Step};
use crate::supervise::ChildSpec;
use crate::wire::{ElectionMessage, LineageMessage, Message, WireError};

pub use request::{ElectionRequest, ElectionRequestError};

/// Capacity of the queue for requests to the elector.
const REQUESTS_MAX: usize = 64;

/// Creates the elector of a peer: the queue for its requests, and its child. `messages` are those of other peers.
pub fn election_child(
    context: &PeerContext,
    timing: ElectionTiming,
    store: Arc<ElectionStore>,
    messages: mpsc::Receiver<ReceivedMessage>,
) -> (mpsc::Sender<ElectionRequest>, ChildSpec) {
    if context.link.is_none() {
        // A peer without a cluster is the only elector.
        context
            .state
            .update(|state| state.founders = Some(Electors::alone(context.own.id.clone())));
    }

    let inbox = Inbox::default().with(messages, ElectorEvent::Message);
    let requests = inbox.add_queue(REQUESTS_MAX, ElectorEvent::Request);
    (requests, ChildSpec::part::<Elector>(context, (timing, store), inbox))
}

struct Elector {
    context: PeerContext,
    machine: Election,
    store: Arc<ElectionStore>,
    rng: Rng,
    /// The status in the state of the cluster.
    published: Arc<ElectionStatus>,
    /// The first electors that the machine has got.
    founders: Option<Electors>,
    is_first_step: bool,
    timing: ElectionTiming,
    /// The deadline of the next step; `None` while there is no timer.
    steps_at: Option<Instant>,
    /// The committed value that is being read.
    reading: Option<EntryHeader>,
    /// True if the last read failed.
    is_unreadable: bool,
    changing: Option<(ElectorsChange, oneshot::Sender<Result<Electors, ElectionRequestError>>)>,
    /// The removal of a lost elector, with the number of the ballot that contains it.
    forgetting: Option<(u64, oneshot::Sender<Result<(), ElectionRequestError>>)>,
    /// Number of the last ballot on disk.
    written: u64,
    fetch: ValueFetch,
    kept_values: BTreeSet<ValueHash>,
    /// Pins of new values. Each stays until a cleanup that can see whether the machine names the value.
    new_pins: Vec<ValuePin>,
    /// True while a cleanup is running. There is only one at a time: a late one must not remove values that are newer
    /// than it.
    is_cleaning: bool,
    /// Start of the active write of the ballot, and of a value; `None`: there is none, or it was reported as too slow.
    ballot_write_began: Option<Instant>,
    value_write_began: Option<Instant>,
    /// The last error while writing a value or the ballot; `None`: the last write succeeded.
    disk_error: Option<String>,
    /// Sender and term of the last rejected heartbeat of an earlier term.
    last_rejected: Option<(PeerId, Term)>,
    damage: Arc<[String]>,
    /// Path of the previous ballot, which could not be read.
    put_aside: Option<PathBuf>,
    catch_up_at: Option<Instant>,
    /// True while the data folder says that this peer has never had a link. It may then be emptied at the next start,
    /// so no other peer may learn of its values.
    is_unlinked: bool,
    /// True while a ballot is being written, however long that takes.
    is_writing_ballot: bool,
    origin: Arc<FolderOrigin>,
    copies: CopyCheck,
}

enum ElectorEvent {
    Message(ReceivedMessage),
    Link(LinkEvent, LinkEvents),
    Request(ElectionRequest),
    Task(ElectionTaskResult),
    /// The data folder no longer says that this peer has never had a link, or cannot be changed.
    MarkedAsLinked,
    /// The marks of the other peers were written, or cannot be.
    MarksSaved,
    /// The data folder says that its ballot is disowned, or cannot be changed.
    Disowned(Result<(), String>),
}

type ElectorStep = Step<ElectorEvent>;

impl Elector {
    fn other_founders_have_no_pools(&self, peers: &[PeerRow]) -> bool {
        let has_no_pools = |id: &PeerId| {
            peers
                .iter()
                .any(|row| row.id == *id && row.setup.is_some_and(|setup| !setup.has_pools))
        };
        self.founders
            .as_ref()
            .is_some_and(|founders| founders.others(&self.context.own.id).all(has_no_pools))
    }

    /// Sets the periodic timers, and returns the earliest time at which there is work.
    fn plan_next_step(&mut self, now: Instant) -> Option<Instant> {
        // On the grid of the process, heartbeats share their wake-ups and packets with gossip. The last heartbeat may
        // be later than `now`, so read the clock again.
        self.machine
            .align_heartbeats(|interval| sys::next_tick(sys::now(), interval));

        if let Some(interval) = self.machine.catch_up_interval() {
            self.catch_up_at.get_or_insert_with(|| sys::next_tick(now, interval));
        } else {
            self.catch_up_at = None;
        }

        let deadlines = [
            self.machine.next_deadline(),
            self.machine.next_pause_check(now),
            self.catch_up_at,
            self.write_deadline(),
            self.copies.next_deadline(),
        ];
        let earliest = deadlines.into_iter().flatten().min()?;
        Some(earliest.max(now))
    }
}

impl Part for Elector {
    const NAME: &'static str = "election";
    const ENDS_WITH_CLUSTER: bool = true;
    type Setup = (ElectionTiming, Arc<ElectionStore>);
    type Event = ElectorEvent;

    /// Loads the ballot from the disk, and creates the state machine of the election from it.
    async fn start(context: PeerContext, (timing, store): Self::Setup) -> Result<Self, String> {
        let mut rng = Rng::new();
        let user = FolderUser {
            id: context.own.id.clone(),
            is_standalone: context.link.is_none(),
        };
        let new_cluster = new_cluster_id(&mut rng);
        let files = Arc::clone(&store);
        let loaded = spawn_blocking(move || {
            let mut stored = files.begin();
            let claimed = files.claim(&user, &mut stored.ballot, new_cluster);
            (stored, claimed, files.is_unlinked())
        });
        let (stored, claimed, is_unlinked) = loaded.await.map_err(|error| error.to_string())?;

        copies::report_claim(&context, &claimed.claim);
        if let Some(link) = &context.link
            && claimed.origin.disowned.is_some()
        {
            link.set_cluster_id(claimed.cluster);
        }
        for damage in &stored.damage {
            tracing::error!(
                damage,
                "An election file of this peer is damaged. The peer does not vote until it has heard from all other \
                    electors."
            );
        }

        let settings = ElectionSettings {
            own: context.own.id.clone(),
            timing,
        };
        let mut machine = Election::new(settings, stored.ballot, now(), &mut rng);
        // A peer without files forgets its votes. That is harmless only without a cluster, where nobody relies on them.
        machine.never_votes = store.is_in_memory() && context.link.is_some();

        Ok(Self {
            machine,
            published: Arc::clone(&context.state.load().election),
            context,
            store,
            rng,
            founders: None,
            is_first_step: true,
            timing,
            steps_at: None,
            reading: None,
            is_unreadable: false,
            changing: None,
            forgetting: None,
            written: 0,
            fetch: ValueFetch::default(),
            kept_values: BTreeSet::new(),
            new_pins: Vec::new(),
            is_cleaning: false,
            ballot_write_began: None,
            value_write_began: None,
            disk_error: None,
            last_rejected: None,
            damage: stored.damage.into(),
            put_aside: stored.put_aside,
            catch_up_at: None,
            is_unlinked,
            is_writing_ballot: false,
            copies: CopyCheck::new(claimed.origin.lineage.clone(), claimed.remembered),
            origin: Arc::new(claimed.origin),
        })
    }

    fn on_wake(&mut self, step: &mut ElectorStep) {
        // A step that comes much later than planned shows that this process did not run in between.
        let was_paused = self.steps_at.is_some_and(|at| step.now > at + self.timing.pause_min());
        if was_paused {
            self.handle_event(Event::Paused, step);
        }

        let is_first_step = std::mem::take(&mut self.is_first_step);
        if is_first_step && let Some(entry) = self.machine.committed().cloned() {
            self.start_read(entry, step);
        }

        let is_id_taken = step.state.own_id_conflict().is_some();
        if is_id_taken != self.machine.is_id_taken {
            self.handle_event(Event::IdTaken(is_id_taken), step);
        }

        // A copy belongs to a cluster, and must not found another one while it waits.
        let may_found = self.origin.disowned.is_none();
        if may_found && (is_first_step || self.founders != step.state.founders) {
            self.founders.clone_from(&step.state.founders);
            self.handle_event(Event::FirstElectors(self.founders.clone()), step);
        }
        if self.machine.committed().is_none() && self.other_founders_have_no_pools(&step.state.peers) {
            self.handle_event(Event::NoFounderHasPools, step);
        }

        let wan_rows = step.state.peers.iter().filter(|row| row.has_wan_timers);
        let wan_peers: BTreeSet<PeerId> = wan_rows.map(|row| row.id.clone()).collect();
        if wan_peers != self.machine.wan_peers {
            self.handle_event(Event::WanPeers(wan_peers), step);
        }

        if is_first_step && let Some(link) = &self.context.link {
            step.spawn(link.events().into_next(ElectorEvent::Link));
            self.refresh_links(step);
        }
    }

    fn on_event(&mut self, event: ElectorEvent, step: &mut ElectorStep) {
        match event {
            ElectorEvent::Message(received) => self.on_message(&received, step),
            ElectorEvent::Link(event, events) => {
                self.on_link_event(event, step);
                step.spawn(events.into_next(ElectorEvent::Link));
            }
            ElectorEvent::Request(request) => self.on_request(request, step),
            ElectorEvent::Task(done) => self.on_task_result(done, step),
            ElectorEvent::MarkedAsLinked => {
                self.is_unlinked = false;
                // The announcement for the first link was dropped.
                self.machine.repeat_announcement(step.now);
            }
            ElectorEvent::MarksSaved => self.copies.on_marks_saved(),
            ElectorEvent::Disowned(result) => self.on_disowned(result, step),
        }
    }

    /// Handles the timers that are due, publishes the status, and returns the time of the next step. Runs after all
    /// waiting messages, so that a waiting heartbeat still prevents an election timeout.
    fn advance(&mut self, step: &mut ElectorStep) -> Option<Instant> {
        if self.copies.is_disowning() {
            self.publish_status();
            return self.continue_disowning(step);
        }

        let machine_deadline = self.machine.next_deadline();
        if machine_deadline.is_some_and(|deadline| deadline <= sys::now()) {
            self.handle_event(Event::DeadlineReached, step);
        }
        if self.catch_up_at.is_some_and(|at| at <= step.now) {
            self.catch_up_at = None;
            self.handle_event(Event::CatchUp, step);
        }

        self.resign_if_disk_hangs(step);
        self.share_progress(step);
        self.publish_status();

        // A request to forget an elector gets its reply once the ballot is on disk and the status is published.
        let persisted_request = self
            .forgetting
            .take_if(|(ballot_number, _)| *ballot_number <= self.written);
        if let Some((_, reply)) = persisted_request {
            send_reply(reply, Ok(()));
        }

        self.steps_at = self.plan_next_step(step.now);
        self.steps_at
    }
}

fn now() -> ClockReading {
    ClockReading {
        at: sys::now(),
        asleep: sys::suspended_time(),
    }
}

/// Sends a reply. If the receiver is gone, nothing needs it.
fn send_reply<T>(sender: oneshot::Sender<T>, reply: T) {
    let _ = sender.send(reply);
}

impl Elector {
    fn handle_event(&mut self, event: Event, step: &mut ElectorStep) {
        // Only requests are declined.
        let _ = self.try_handle_event(event, step);
    }

    /// Feeds an event to the machine, and executes its outputs. Returns the reason if the event is declined.
    fn try_handle_event(&mut self, event: Event, step: &mut ElectorStep) -> Result<(), ProposalError> {
        if self.copies.is_disowning() {
            return Err(ProposalError::NotLeading);
        }

        // Record on disk that this peer has had its first link to another peer.
        if self.is_unlinked && matches!(event, Event::Linked(_)) {
            let store = Arc::clone(&self.store);
            step.write(move || {
                // The next write of the ballot reports a disk that fails.
                let _ = store.mark_as_linked();
                ElectorEvent::MarkedAsLinked
            });
        }

        self.machine.handle(event, now(), &mut self.rng);

        let mut result = Ok(());
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Persist { number, ballot } => {
                    let store = Arc::clone(&self.store);
                    self.ballot_write_began = Some(step.now);
                    self.is_writing_ballot = true;
                    step.write(move || {
                        ElectorEvent::Task(ElectionTaskResult::Persisted(number, store.write_ballot(&ballot)))
                    });
                }
                // Until the data folder is marked as linked, the next start may empty it, so no other peer may learn of
                // its values. Dropping the message is safe, because the machine repeats lost messages.
                Output::Send { .. } if self.is_unlinked && self.machine.committed().is_some() => {}
                // Two processes with one id could each form a majority, with the peers that are linked to it.
                Output::Send { .. } if self.machine.is_id_taken => {}
                Output::Send { to, .. } if !self.is_checked_by(&to) => self.announce_lineage(to, step.now),
                Output::Send { to, message } => self.send(to, message.encode()),
                Output::Fetch { value, from } => self.start_fetch(value, from, step),
                Output::Committed(entry) => self.start_read(entry, step),
                Output::LeaderChanged(leadership) => self.on_leader_change(&leadership),
                Output::Declined(why) => result = Err(why),
                Output::Stranger { peer, cluster } => {
                    tracing::error!(
                        %peer, %cluster, "A peer has the catalog of another cluster with the same name; the catalogs \
                            are not merged"
                    );
                }
            }
        }
        result
    }

    /// Logs the new leadership. If this peer does not lead, its pending change of electors ends with an unknown result.
    fn on_leader_change(&mut self, leadership: &Leadership) {
        let previous_leadership = self.published.leadership.clone();
        match (leadership, previous_leadership) {
            (Leadership::Nobody, _) => tracing::info!("This peer knows of no leader"),
            (Leadership::Other { leader, term }, _) => tracing::info!(%leader, %term, "Another peer is the leader"),
            // This peer was the leader already: the first commit of a new cluster has only cleared the flag `first`.
            (Leadership::Own { term, .. }, Leadership::Own { term: last_term, .. }) if *term == last_term => {}
            (Leadership::Own { term, .. }, _) => tracing::info!(%term, "This peer is the leader"),
        }

        let has_created_cluster = matches!(leadership, Leadership::Own { first: true, .. });
        if has_created_cluster && !self.damage.is_empty() {
            let folder = self.store.folder().display();
            let ballot = self.put_aside.as_ref();
            tracing::error!(
                %folder,
                damaged_ballot = ballot.map(|path| tracing::field::display(path.display())),
                "This peer has created a new cluster, because its files of the previous one were damaged. The previous \
                 catalogs stay in the folder until the next start of this peer."
            );
        }

        if !matches!(leadership, Leadership::Own { .. })
            && let Some((_, reply)) = self.changing.take()
        {
            send_reply(reply, Err(ElectionRequestError::Unknown));
        }
    }
}

impl Elector {
    fn on_message(&mut self, received: &ReceivedMessage, step: &mut ElectorStep) {
        if let Ok(message) = LineageMessage::decode(&received.bytes) {
            return self.on_lineage_message(&received.from, message, step);
        }

        match ElectionMessage::decode(&received.bytes) {
            Ok(message) if !self.is_checked_by(&received.from) => {
                self.copies.hold(&received.from, message);
                self.announce_lineage(received.from.clone(), step.now);
            }
            Ok(message) => {
                self.log_heartbeat_if_rejected(&received.from, &message);
                let from = received.from.clone();
                self.handle_event(Event::Received { from, message }, step);
            }
            Err(error) => {
                tracing::debug!(peer = %received.from, %error, "Cannot decode an election message from another peer");
            }
        }
    }

    /// Logs a heartbeat of a previous leader, which the machine rejects.
    fn log_heartbeat_if_rejected(&mut self, from: &PeerId, message: &ElectionMessage) {
        let is_late = matches!(message.content, Message::Heartbeat { .. }) && message.term < self.machine.term();
        let rejected = (from.clone(), message.term);
        if is_late && self.last_rejected.as_ref() != Some(&rejected) {
            let term = message.term;
            let own_term = self.machine.term();
            tracing::warn!(peer = %from, %term, %own_term, "Rejected a heartbeat from an earlier term");
            self.last_rejected = Some(rejected);
        }
    }

    fn on_link_event(&mut self, event: LinkEvent, step: &mut ElectorStep) {
        match event {
            LinkEvent::Up { peer, .. } => self.on_linked(peer, step),
            LinkEvent::Lost { peer, .. } | LinkEvent::Closed { peer, .. } => {
                self.copies.forget_link(&peer);
                self.handle_event(Event::Unlinked(peer), step);
            }
            LinkEvent::Missed => self.refresh_links(step),
            LinkEvent::RedialFailed { .. } | LinkEvent::Refused { .. } => {}
        }
    }

    fn refresh_links(&mut self, step: &mut ElectorStep) {
        let Some(link) = &self.context.link else { return };
        let links = link.known().peers;

        let is_known = |peer: &PeerId| links.iter().any(|link| link.id == *peer);
        let forgotten: Vec<PeerId> = self
            .machine
            .linked
            .iter()
            .filter(|peer| !is_known(peer))
            .cloned()
            .collect();
        for peer in forgotten {
            self.copies.forget_link(&peer);
            self.handle_event(Event::Unlinked(peer), step);
        }

        for link in links {
            self.copies.forget_link(&link.id);
            if link.state == LinkState::Up {
                self.on_linked(link.id, step);
            } else {
                self.handle_event(Event::Unlinked(link.id), step);
            }
        }
    }

    fn send(&self, to: PeerId, encoded: Result<Vec<u8>, WireError>) {
        let Some(link) = &self.context.link else { return };
        match encoded {
            Ok(bytes) => link.send(MessageTarget::Peer(to), Channel::Election, Bytes::from(bytes)),
            Err(error) => tracing::error!(%error, "Cannot encode an election message for another peer"),
        }
    }
}

impl Elector {
    fn publish_status(&mut self) {
        let before = Arc::clone(&self.published);
        let leadership = self.machine.leadership();
        let since = if leadership == before.leadership {
            before.since
        } else {
            sys::now()
        };

        let current_strangers = self.machine.strangers();
        let published_strangers = before.strangers.iter().map(|(peer, cluster)| (peer, cluster));
        let strangers = if current_strangers.iter().eq(published_strangers) {
            Arc::clone(&before.strangers)
        } else {
            current_strangers
                .iter()
                .map(|(peer, cluster)| (peer.clone(), *cluster))
                .collect()
        };

        let status = ElectionStatus {
            leadership,
            since,
            term: self.machine.term(),
            memory: self.machine.memory(),
            electors: self.machine.electors().cloned(),
            cluster: self.machine.cluster(),
            committed: self.machine.committed().map(|entry| entry.revision),
            announced: self.machine.announced_revision(),
            needs_all_electors: self.machine.required_quorum() == QuorumSize::All,
            takes_changes: self.machine.accepts_changes(),
            disk_failing: self.disk_error.as_deref().map(Arc::from),
            damage: Arc::clone(&self.damage),
            strangers,
            origin: Arc::clone(&self.origin),
            has_other_catalog: self.machine.contradicts_applied_value(),
        };
        let is_first = self.context.state.load().report.election.is_none();
        if status != *before || is_first {
            self.publish(status);
        }
    }

    fn publish(&mut self, status: ElectionStatus) {
        let report = ElectionReport {
            memory: status.memory,
            leader: status.leader(&self.context.own.id).cloned(),
        };
        self.published = Arc::new(status);
        self.context.state.update(|state| {
            state.election = Arc::clone(&self.published);
            state.report.election = Some(report);
        });
    }
}

impl Drop for Elector {
    /// Publishes that there is no known leader, however the elector ended, so that nothing waits for it. The rest of
    /// its status remains until the next elector replaces it.
    fn drop(&mut self) {
        let before = Arc::clone(&self.published);
        if before.leadership != Leadership::Nobody {
            let status = ElectionStatus {
                leadership: Leadership::Nobody,
                since: sys::now(),
                takes_changes: false,
                ..(*before).clone()
            };
            self.publish(status);
        }
    }
}

#[cfg(test)]
mod tests;
