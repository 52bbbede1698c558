//! Changes of the electors, the peers that vote in elections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::{Electors, PeerId, Term};
use evenkeel_core::sys;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::super::elector_candidates::{DialedCandidates, ElectorFitness, elector_candidates, is_founding_period};
use super::super::elector_faults::{ELECTORS_MIN, advise_more_electors};
use super::super::elector_planner::{ElectorPlanner, ElectorStep};
use super::super::write::{Author, CatalogChange, ChangeElectorsError};
use super::{CatalogHandle, LEADER_WAIT, RETRY_DELAY};
use crate::election::SeedResolver;
use crate::election::{ElectionRequest, ElectionRequestError, ProposalError};
use crate::gossip::{PeerRow, Seed};
use crate::state::State;
use crate::supervise::{ChildSpec, next_change};
use crate::wire::ElectorsChange;

/// Timeout of a change of electors at the leader.
const ELECTORS_LIMIT: Duration = Duration::from_secs(6);
/// Maximum time for retries of a change of electors that is declined because another write is undecided, or because
/// the new elector has not received the last value yet.
const ELECTORS_READY_WAIT: Duration = Duration::from_secs(3);
/// Timeout for the history entry of a change of electors.
const NOTE_LIMIT: Duration = Duration::from_secs(1);

/// Shortest time between two checks of the electors.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type ChangeElectorsResult = Result<Electors, ChangeElectorsError>;
/// Dials of candidates. Each returns its peer, and true if the peer has accepted it.
type TrialDials = JoinSet<(PeerRow, bool)>;

impl CatalogHandle {
    /// Adds or removes an elector through the leader, and records the change in the history with `by` as its author.
    pub async fn change_electors(
        &self,
        change: ElectorsChange,
        by: Author,
        sudo_user: Option<Author>,
    ) -> ChangeElectorsResult {
        let electors = match self.send_electors_change(&change).await {
            // A leader that removes itself steps down before it can respond.
            Err(ChangeElectorsError::OutcomeUnknown) => self.wait_for_electors_change(&change).await?,
            decided => decided?,
        };
        self.record_electors_change(change, by, sudo_user).await;
        Ok(electors)
    }

    /// Adds a change of electors that was made to the history, with `by` as its author.
    async fn record_electors_change(&self, change: ElectorsChange, by: Author, sudo_user: Option<Author>) {
        let mut note = self.new_write(CatalogChange::Electors { change }, by);
        note.sudo_user = sudo_user;

        // The change is made already, so a missing history entry is only logged.
        match timeout(NOTE_LIMIT, self.write(note)).await {
            Ok(Ok(_)) => {}
            Ok(Err(refused)) => {
                tracing::warn!(%refused, "The electors were changed, but the history of the catalog does not show it");
            }
            Err(_) => tracing::warn!(
                "The electors were changed, but the history of the catalog may not show it, because the entry timed out"
            ),
        }
    }

    /// Returns the child that checks the electors while this peer is the leader, and changes them if necessary.
    pub fn electors_child(&self, seeds: &[Seed]) -> ChildSpec {
        let state = (self.clone(), seeds.to_vec());
        ChildSpec::task("electors", state, |(catalog, seeds)| async move {
            catalog.maintain_electors(&seeds).await;
        })
    }

    /// Observes the other peers forever. While this peer is the leader, also warns about too few electors, and
    /// executes the steps of the [`ElectorPlanner`].
    async fn maintain_electors(&self, seeds: &[Seed]) {
        let own = &self.context.own.id;
        let mut resolver = None;
        let mut planner = ElectorPlanner::new(self.context.own.region.clone());
        let mut dialed = DialedCandidates::default();
        let mut dials = TrialDials::new();
        let mut last_warning = None;
        let mut states = self.context.state.subscribe();
        let mut has_timed_work = true;

        loop {
            if !has_timed_work && dials.is_empty() {
                next_change(&mut states).await;
            }
            sleep(CHECK_INTERVAL).await;
            let state = Arc::clone(&states.borrow_and_update());
            let now = sys::now();

            let missing_count = count_electors_to_choose(&state);
            let candidates = if missing_count > 0 {
                elector_candidates(&state)
            } else {
                Vec::new()
            };
            let can_choose = missing_count > 0 && candidates.len() >= missing_count;
            // Tenures end, dials become due, and new listeners of a peer wake nobody.
            has_timed_work = missing_count > 0 && state.peers.len() > 1;

            let seed_addresses = if can_choose {
                let resolver = resolver.get_or_insert_with(SeedResolver::new);
                resolver.resolve(seeds, now).await.concat()
            } else {
                Vec::new()
            };
            self.dial_candidates(&state, &candidates, &mut dialed, &mut dials);

            let at_seeds = self.peers_at(&seed_addresses);
            let counts_as_seed = |row: &PeerRow| at_seeds.contains(&row.id) || dialed.has_joined_early(row);
            let fitness = |row: &PeerRow| {
                if candidates.contains(&&row.id) {
                    dialed.fitness(row)
                } else {
                    ElectorFitness::Unfit
                }
            };
            planner.observe(&state.peers, counts_as_seed, fitness, now);

            let Some(term) = state.election.leads() else { continue };
            let Some(electors) = &state.election.electors else {
                continue;
            };
            has_timed_work |= planner.awaits_votes(electors);

            let target = state
                .applied
                .managed()
                .and_then(|managed| managed.target_electors.as_ref());
            if let Some(step) = planner.next_step(own, electors, target, now) {
                self.execute_elector_step(step, term).await;
                // A step that fails does not change the state.
                has_timed_work = true;
                continue;
            }

            // The warning asks the user to add electors, which a dial may be about to make unnecessary.
            if !dials.is_empty() {
                continue;
            }
            let warning = advise_more_electors(&state);
            if warning != last_warning {
                if let Some(warning) = &warning {
                    tracing::warn!("{warning}");
                }
                last_warning = warning;
            }
        }
    }

    /// Returns the peers that answer at these addresses.
    fn peers_at(&self, addresses: &[SocketAddr]) -> Vec<PeerId> {
        let Some(link) = &self.context.link else {
            return Vec::new();
        };
        addresses.iter().filter_map(|address| link.identify(*address)).collect()
    }

    /// Records the results of earlier dials, and starts the dials that are due.
    fn dial_candidates(
        &self,
        state: &State,
        candidates: &[&PeerId],
        dialed: &mut DialedCandidates,
        dials: &mut TrialDials,
    ) {
        while let Some(result) = dials.try_join_next() {
            let Ok((row, is_accepted)) = result else { continue };
            if !is_accepted && dialed.fitness(&row) == ElectorFitness::Untested {
                tracing::info!(
                    peer = %row.id,
                    address = %row.address,
                    "Cannot dial a peer, so it does not become an elector. If it should, open its UDP port."
                );
            }
            dialed.record_dial(&row, is_accepted);
        }
        dialed.prune(&state.peers);

        let Some(link) = &self.context.link else { return };
        let founded_at_ms = state.applied.managed().and_then(|managed| managed.founded_at_ms);
        let is_early = is_founding_period(founded_at_ms, sys::wall_now_ms());

        for row in state.peers.iter().filter(|row| candidates.contains(&&row.id)) {
            if dialed.start_dial(row, is_early, sys::now()) {
                let link = Arc::clone(link);
                let row = row.clone();
                dials.spawn(async move {
                    let is_accepted = link.can_dial(row.id.clone(), row.address).await;
                    (row, is_accepted)
                });
            }
        }
    }

    /// Executes a step that the leader `term` makes by itself.
    async fn execute_elector_step(&self, step: ElectorStep, term: Term) {
        let change = match step {
            ElectorStep::Aim(target) => {
                if let Err(error) = self.write_as_leader(CatalogChange::TargetElectors(target), term).await {
                    tracing::warn!(%error, "Cannot prepare a change of the electors; trying again");
                }
                return;
            }
            ElectorStep::Change(change) => change,
        };

        match self.propose_electors_change(&change).await {
            Ok(electors) => {
                tracing::info!(?change, %electors, "The leader has changed the electors by itself");
                self.record_electors_change(change, Author::new("leader"), None).await;
            }
            Err(error) => tracing::warn!(?change, %error, "Cannot change the electors; trying again"),
        }
    }

    /// Returns the electors once this change is in effect and there is a leader. If that takes too long, the outcome
    /// is unknown.
    async fn wait_for_electors_change(&self, change: &ElectorsChange) -> ChangeElectorsResult {
        let is_done = |state: &State| {
            let Some(electors) = &state.election.electors else {
                return false;
            };
            let is_in_effect = match change {
                ElectorsChange::Add(peer) => electors.contains(peer),
                ElectorsChange::Remove(peer) => !electors.contains(peer),
            };
            is_in_effect && state.leader().is_some_and(|leader| electors.contains(leader))
        };

        let seen = timeout(LEADER_WAIT, self.context.state.wait_for(is_done)).await;
        let electors = seen.ok().and_then(|state| state.election.electors.clone());
        electors.ok_or(ChangeElectorsError::OutcomeUnknown)
    }

    /// Sends a change of electors to the leader. During an election, waits up to [`LEADER_WAIT`] for the next leader.
    async fn send_electors_change(&self, change: &ElectorsChange) -> ChangeElectorsResult {
        let deadline = sys::now() + LEADER_WAIT;
        loop {
            let here = async { Some(self.change_electors_as_leader(change.clone()).await) };
            // Longer than the timeout at the leader, so that the leader's response arrives first.
            let limit = ELECTORS_LIMIT + Duration::from_secs(1);
            let changed = match self.call_leader_until(deadline, change, limit, here).await {
                Ok(outcome) => outcome,
                Err(error) if error.had_no_effect() => Err(ChangeElectorsError::NoLeader),
                Err(_) => Err(ChangeElectorsError::OutcomeUnknown),
            };

            match changed {
                // The leader is changing, and nothing was done.
                Err(ChangeElectorsError::NoLeader) if sys::now() < deadline => sleep(RETRY_DELAY).await,
                changed => return changed,
            }
        }
    }

    /// Removes an elector that is permanently lost, on this peer only.
    pub async fn forget_elector(&self, peer: PeerId, by: Author) -> Result<(), ChangeElectorsError> {
        let forgotten = peer.clone();
        let by = by.as_str().to_owned();

        let (reply, answer) = oneshot::channel();
        let sent = self.setup.elector.send(ElectionRequest::Forget { peer, reply }).await;
        sent.map_err(|_| ChangeElectorsError::NoLeader)?;

        match timeout(ELECTORS_LIMIT, answer).await {
            Ok(Ok(Ok(()))) => {
                tracing::warn!(%forgotten, %by, "Removed a lost elector on this peer only");
                Ok(())
            }
            Ok(Ok(Err(refused))) => Err(ChangeElectorsError::Declined(describe_refusal(&refused, &forgotten))),
            Ok(Err(_)) | Err(_) => Err(ChangeElectorsError::OutcomeUnknown),
        }
    }

    /// Adds or removes an elector for a user, if this peer is the leader. From then on, only users choose the electors.
    pub async fn change_electors_as_leader(&self, change: ElectorsChange) -> ChangeElectorsResult {
        if let ElectorsChange::Add(peer) = &change
            && self.is_transient(peer)
        {
            let why = format!("{peer} has no data folder, so it cannot vote; add a peer that has one");
            return Err(ChangeElectorsError::Declined(why));
        }

        // The leader changes the electors by itself while the catalog has a target list, so clear that list first.
        let has_target = self
            .applied()
            .managed()
            .is_some_and(|managed| managed.target_electors.is_some());
        // A user who adds the second elector just after the leader did must not keep it from adding the third.
        let is_redundant = matches!(&change, ElectorsChange::Add(peer) if self.is_elector(peer));
        if has_target && !is_redundant {
            let term = self.context.state.load().election.leads();
            let term = term.ok_or(ChangeElectorsError::NoLeader)?;
            let written = self.write_as_leader(CatalogChange::TargetElectors(None), term).await;
            written.map_err(|error| ChangeElectorsError::Declined(error.to_string()))?;
        }

        self.propose_electors_change(&change).await
    }

    fn is_elector(&self, peer: &PeerId) -> bool {
        let state = self.context.state.load();
        state
            .election
            .electors
            .as_ref()
            .is_some_and(|electors| electors.contains(peer))
    }

    fn is_transient(&self, peer: &PeerId) -> bool {
        let state = self.context.state.load();
        state.peers.iter().any(|row| row.id == *peer && row.is_transient)
    }

    /// Proposes a change to the elector of this peer, and returns the new electors. While the elector is not ready for
    /// the change, retries for up to [`ELECTORS_READY_WAIT`].
    async fn propose_electors_change(&self, change: &ElectorsChange) -> ChangeElectorsResult {
        let began = sys::now();
        loop {
            let (reply, answer) = oneshot::channel();
            let request = ElectionRequest::Change {
                change: change.clone(),
                reply,
            };
            let sent = self.setup.elector.send(request).await;
            sent.map_err(|_| ChangeElectorsError::NoLeader)?;

            let time_left = ELECTORS_LIMIT.saturating_sub(began.elapsed());
            let Ok(Ok(decision)) = timeout(time_left, answer).await else {
                // The time is up, or the elector has dropped the request.
                return Err(ChangeElectorsError::OutcomeUnknown);
            };

            match decision {
                Ok(electors) => return Ok(electors),
                Err(ElectionRequestError::Unknown) => return Err(ChangeElectorsError::OutcomeUnknown),
                Err(ElectionRequestError::Declined(ProposalError::NotLeading)) => {
                    return Err(ChangeElectorsError::NoLeader);
                }
                Err(ElectionRequestError::Declined(ProposalError::Undecided | ProposalError::NotReady))
                    if began.elapsed() < ELECTORS_READY_WAIT =>
                {
                    sleep(RETRY_DELAY).await;
                }
                Err(refused) => {
                    let (ElectorsChange::Add(peer) | ElectorsChange::Remove(peer)) = change;
                    return Err(ChangeElectorsError::Declined(describe_refusal(&refused, peer)));
                }
            }
        }
    }
}

/// Returns the number of electors that this peer still has to choose: none unless it leads, and no user has chosen.
fn count_electors_to_choose(state: &State) -> usize {
    let has_target = state
        .applied
        .managed()
        .is_some_and(|managed| managed.target_electors.is_some());
    match &state.election.electors {
        Some(electors) if has_target && state.election.leads().is_some() => ELECTORS_MIN.saturating_sub(electors.len()),
        _ => 0,
    }
}

/// Returns the reason why `peer` could not be added or removed, with its name.
fn describe_refusal(refused: &ElectionRequestError, peer: &PeerId) -> String {
    match refused {
        ElectionRequestError::Declined(ProposalError::AlreadyElector) => format!("{peer} is already an elector"),
        ElectionRequestError::Declined(ProposalError::NoElector) => {
            format!("{peer} is not an elector, so it cannot be removed; name one of the electors")
        }
        ElectionRequestError::Declined(ProposalError::NotReady) => format!(
            "{peer} is not running, or cannot reach all electors; start it, or remove the lost electors, then try again"
        ),
        refused => refused.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Member, RegionName};
    use tokio::sync::mpsc;

    use super::*;
    use crate::catalog::{AppliedCatalog, CatalogSetup};
    use crate::context::PeerContext;
    use crate::election::Leadership;

    #[tokio::test(start_paused = true)]
    async fn electors_cannot_be_changed_without_a_leader() {
        let folder = tempfile::tempdir().unwrap();
        let own = Member {
            id: "ams".parse().unwrap(),
            region: RegionName::default(),
        };
        let (context, _) = PeerContext::new(own, AppliedCatalog::default());
        let leadership = Leadership::Own {
            term: Term::new(3).unwrap(),
            first: false,
        };
        context
            .state
            .update(|state| Arc::make_mut(&mut state.election).leadership = leadership);
        let (elector, mut requests) = mpsc::channel(1);
        let (handle, _) = CatalogHandle::new(&context, CatalogSetup::in_folder(folder.path(), elector));
        // The elector has lost its majority, and the status does not show it yet.
        let declining = tokio::spawn(async move {
            while let Some(ElectionRequest::Change { reply, .. }) = requests.recv().await {
                reply.send(Err(ProposalError::NotLeading.into())).unwrap();
            }
        });
        let began = sys::now();
        let changed = handle
            .change_electors(ElectorsChange::Remove("fra".parse().unwrap()), Author::new("ada"), None)
            .await;
        assert_eq!(changed, Err(ChangeElectorsError::NoLeader));
        assert!(sys::now() - began >= LEADER_WAIT, "it waits for the next leader");
        declining.abort();
    }
}
