//! Finds out whether the data folder of this peer is older than other peers remember it.
//!
//! On each new link, the peer announces its lineage, and the other peer responds with what it remembers. Until then,
//! no message of the election passes between the two. So an old copy neither votes nor leads with the help of a peer
//! that knows better. An elector also announces each new term and revision, so that the others remember them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::PEERS_MAX;
use evenkeel_core::model::{self, ClusterId, EventKind, PeerId, Revision};
use evenkeel_core::sys;

use super::{Elector, ElectorEvent, ElectorStep};
use crate::context::PeerContext;
use crate::election::event::Event;
use crate::election::folder_origin::{BallotClaim, DisownReason};
use crate::election::store::RememberedMarks;
use crate::wire::{BallotMemory, ElectionMessage, Lineage, LineageMessage, RunMark, SoftwareVersion};

/// Delay before new marks of other peers are written, so that they do not compete with the ballot for the disk.
const SAVE_DELAY: Duration = Duration::from_secs(1);
/// Minimum time between two announcements to a peer that has not responded.
const REPEAT_AFTER: Duration = Duration::from_millis(50);

/// The lineage of this peer, and what it remembers of the others.
pub(super) struct CopyCheck {
    lineage: Lineage,
    links: BTreeMap<PeerId, LinkCheck>,
    remembered: RememberedMarks,
    save_at: Option<Instant>,
    is_saving: bool,
    disowning: Option<Disowning>,
}

/// The check of this peer by the peer at the other end of a link.
enum LinkCheck {
    Pending {
        announced_at: Option<Instant>,
        /// The last message of the other peer. A leader would not repeat it for seconds to a peer without a vote.
        held: Option<Box<ElectionMessage>>,
    },
    Passed,
    /// The other peer has version 0.3, and remembers nothing.
    Impossible,
}

/// The progress of an elector that gives up its ballot.
struct Disowning {
    reason: DisownReason,
    /// The time of the next attempt to record it; `None` during an attempt.
    write_at: Option<Instant>,
}

impl CopyCheck {
    pub(super) fn new(lineage: Lineage, remembered: RememberedMarks) -> Self {
        Self {
            lineage,
            links: BTreeMap::new(),
            remembered,
            save_at: None,
            is_saving: false,
            disowning: None,
        }
    }

    pub(super) fn is_disowning(&self) -> bool {
        self.disowning.is_some()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.is_saving { None } else { self.save_at }
    }

    pub(super) fn on_marks_saved(&mut self) {
        self.is_saving = false;
    }

    /// Requires a new check on the next link: a machine can also be restored together with its memory.
    pub(super) fn forget_link(&mut self, peer: &PeerId) {
        self.links.remove(peer);
    }

    pub(super) fn hold(&mut self, from: &PeerId, message: ElectionMessage) {
        if let Some(LinkCheck::Pending { held, .. }) = self.links.get_mut(from) {
            *held = Some(Box::new(message));
        }
    }

    fn remember(&mut self, peer: &PeerId, cluster: ClusterId, mark: RunMark, now: Instant) {
        let before = self.remembered.insert(peer.clone(), (cluster, mark));
        if before == Some((cluster, mark)) {
            return;
        }
        // A new run is rare, and outdates every snapshot of the stopped machine.
        if before.is_some_and(|(_, before)| before.run == mark.run) {
            self.save_at.get_or_insert(now + SAVE_DELAY);
        } else {
            self.save_at = Some(now);
        }

        if self.remembered.len() > PEERS_MAX {
            let oldest = self.remembered.iter().min_by_key(|(_, (_, mark))| mark.run);
            if let Some(oldest) = oldest.map(|(peer, _)| peer.clone()) {
                self.remembered.remove(&oldest);
            }
        }
    }
}

impl Elector {
    /// Returns true if the ballot on disk has promises that an old copy would break.
    fn has_promises(&self) -> bool {
        let ballot = self.machine.ballots.durable();
        ballot.memory == BallotMemory::Whole && ballot.committed.is_some()
    }

    fn is_elector(&self, peer: &PeerId) -> bool {
        self.machine.electors().is_some_and(|electors| electors.contains(peer))
    }

    /// Returns true if messages of the election may pass between this peer and another one.
    pub(super) fn is_checked_by(&mut self, peer: &PeerId) -> bool {
        if !self.copies.links.contains_key(peer) {
            let links = self.context.link.iter().flat_map(|link| link.known().peers);
            // A message to a peer that was never linked is dropped anyway.
            let Some(link) = links.into_iter().find(|link| link.id == *peer) else {
                return !self.has_promises();
            };

            let check = if SoftwareVersion::is_previous_release(&link.software) {
                LinkCheck::Impossible
            } else if self.has_promises() {
                LinkCheck::Pending {
                    announced_at: None,
                    held: None,
                }
            } else {
                LinkCheck::Passed
            };
            self.copies.links.insert(peer.clone(), check);
        }
        !matches!(self.copies.links.get(peer), Some(LinkCheck::Pending { .. }))
    }

    pub(super) fn on_linked(&mut self, peer: PeerId, step: &mut ElectorStep) {
        // The link may lead to another version than the one before. A check that has just begun on it goes on.
        if !matches!(
            self.copies.links.get(&peer),
            Some(LinkCheck::Pending { held: Some(_), .. })
        ) {
            self.copies.forget_link(&peer);
        }

        // Two peers without a vote exchange no messages of the election while they have a leader.
        let involves_elector = self.is_elector(&peer) || self.is_elector(&self.context.own.id);
        if involves_elector && !self.is_checked_by(&peer) {
            self.announce_lineage(peer.clone(), step.now);
        }
        self.handle_event(Event::Linked(peer), step);
    }

    /// Sends the lineage to a peer, unless its response to the last one may still be on its way.
    pub(super) fn announce_lineage(&mut self, to: PeerId, now: Instant) {
        // A peer that remembers the run of a clone would take the original for an old copy.
        if self.machine.is_id_taken {
            return;
        }
        if let Some(LinkCheck::Pending { announced_at, .. }) = self.copies.links.get_mut(&to) {
            if announced_at.is_some_and(|at| now < at + REPEAT_AFTER) {
                return;
            }
            *announced_at = Some(now);
        }
        let Some(cluster) = self.machine.cluster() else { return };

        let announcement = LineageMessage::Announcement {
            cluster,
            lineage: self.current_lineage().0.clone(),
            is_elector: self.is_elector(&self.context.own.id),
        };
        self.send(to, announcement.encode());
    }

    /// Returns the lineage up to the ballot on disk, and true if that has changed since the last call.
    fn current_lineage(&mut self) -> (&Lineage, bool) {
        let ballot = self.machine.ballots.durable();
        let has_changed = self.has_promises() && self.copies.lineage.advance(ballot.term, ballot.committed_revision());
        (&self.copies.lineage, has_changed)
    }

    /// Announces a new term or revision of this elector, and saves the marks of the others when that is due.
    pub(super) fn share_progress(&mut self, step: &mut ElectorStep) {
        let (_, has_changed) = self.current_lineage();
        if has_changed && self.is_elector(&self.context.own.id) {
            for peer in self.machine.linked.clone() {
                let is_transient = step.state.peers.iter().any(|row| row.id == peer && row.is_transient);
                let is_previous_release =
                    self.is_checked_by(&peer) && matches!(self.copies.links.get(&peer), Some(LinkCheck::Impossible));
                if !is_transient && !is_previous_release {
                    self.announce_lineage(peer, step.now);
                }
            }
        }

        if self.copies.next_deadline().is_some_and(|at| at <= step.now) {
            self.copies.save_at = None;
            self.copies.is_saving = true;
            let store = Arc::clone(&self.store);
            let marks = self.copies.remembered.clone();
            step.write(move || {
                // The next write of the ballot reports a disk that fails.
                let _ = store.write_remembered(&marks);
                ElectorEvent::MarksSaved
            });
        }
    }

    pub(super) fn on_lineage_message(&mut self, from: &PeerId, message: LineageMessage, step: &mut ElectorStep) {
        match message {
            LineageMessage::Announcement {
                cluster,
                lineage,
                is_elector,
            } => self.on_announcement(from, cluster, &lineage, is_elector, step.now),
            LineageMessage::Recollection { run, mark } => self.on_recollection(from, run, mark, step),
        }
    }

    fn on_announcement(
        &mut self,
        from: &PeerId,
        cluster: ClusterId,
        lineage: &Lineage,
        is_elector: bool,
        now: Instant,
    ) {
        let remembered = self.copies.remembered.get(from).filter(|(of, _)| *of == cluster);
        let mark = remembered.map(|(_, mark)| *mark);

        // A transient peer may outlive the restore of its whole cluster, and must not stop all its electors then.
        let remembers = (is_elector || mark.is_some()) && !self.store.is_in_memory();
        if let Some(newest) = lineage.last()
            && remembers
            && mark.is_none_or(|mark| lineage.includes(mark))
        {
            self.copies.remember(from, cluster, newest, now);
        }

        let run = lineage.last().map_or(0, |newest| newest.run);
        self.send(from.clone(), LineageMessage::Recollection { run, mark }.encode());
    }

    fn on_recollection(&mut self, from: &PeerId, run: u64, mark: Option<RunMark>, step: &mut ElectorStep) {
        let lineage = &self.copies.lineage;
        if run != lineage.last().map_or(0, |newest| newest.run) {
            return;
        }
        if let Some(mark) = mark
            && !lineage.includes(mark)
        {
            let witness = from.clone();
            return self.start_disowning(DisownReason::Outdated { witness, run: mark.run }, step);
        }

        let Some(check @ LinkCheck::Pending { .. }) = self.copies.links.get_mut(from) else {
            return;
        };
        let LinkCheck::Pending { held, .. } = std::mem::replace(check, LinkCheck::Passed) else {
            return;
        };
        // The announcement of a leader for the new link was dropped.
        self.machine.repeat_announcement(step.now);
        if let Some(message) = held {
            let from = from.clone();
            self.handle_event(
                Event::Received {
                    from,
                    message: *message,
                },
                step,
            );
        }
    }

    pub(super) fn abandon_unused(&mut self, revision: Revision, step: &mut ElectorStep) {
        let accepted = self.machine.ballots.latest.accepted_entry_id();
        if self.is_unlinked && accepted.revision == revision {
            self.start_disowning(DisownReason::Unused, step);
        }
    }

    /// Stops the election for good. It starts again once the data folder says that the ballot is disowned.
    fn start_disowning(&mut self, reason: DisownReason, step: &mut ElectorStep) {
        if self.copies.is_disowning() {
            return;
        }
        self.handle_event(Event::Stop, step);
        self.copies.disowning = Some(Disowning {
            reason,
            write_at: Some(step.now),
        });
    }

    /// Writes the reason when that is due. Returns the time of the next attempt.
    pub(super) fn continue_disowning(&mut self, step: &mut ElectorStep) -> Option<Instant> {
        let disowning = self.copies.disowning.as_mut()?;
        // A late write of the old ballot would count as the first one of the next elector.
        if self.is_writing_ballot {
            return None;
        }
        if disowning.write_at.take_if(|at| *at <= step.now).is_some() {
            let store = Arc::clone(&self.store);
            let reason = disowning.reason.clone();
            step.write(move || ElectorEvent::Disowned(store.disown(reason)));
        }
        disowning.write_at
    }

    pub(super) fn on_disowned(&mut self, result: Result<(), String>, step: &mut ElectorStep) {
        match result {
            Ok(()) => self.context.state.update(|state| state.forget_cluster(step.now)),
            Err(error) => {
                self.record_disk_error(error);
                if let Some(disowning) = &mut self.copies.disowning {
                    disowning.write_at = Some(step.now + sys::WRITE_AGAIN_AFTER);
                }
            }
        }
    }
}

/// Records an event if the peer does not simply go on with its data folder.
pub(super) fn report_claim(context: &PeerContext, claim: &BallotClaim) {
    let why = match claim {
        BallotClaim::Own | BallotClaim::Left | BallotClaim::Foreign => return,
        BallotClaim::Disowned(DisownReason::Unused) => {
            tracing::info!("This peer has run alone and was never used, so it joins the cluster that has dialed it");
            return;
        }
        BallotClaim::Renamed(former) => {
            format!("was written by the lone peer {former}; it keeps the catalog, in a cluster with a new id")
        }
        BallotClaim::Disowned(reason) => {
            format!(
                "{}; it takes the catalog of the cluster, and votes as after a lost disk",
                reason.describe()
            )
        }
    };

    let own = &context.own.id;
    let at_ms = sys::wall_now_ms();
    context.events.push(model::Event {
        id: format!("copy-{own}-{at_ms}"),
        at_ms,
        peer: own.clone(),
        happened: EventKind::DataFolderCopied {
            member: own.clone(),
            why,
        },
    });
}
