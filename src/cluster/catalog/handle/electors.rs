//! Changes of the electors, the peers that vote in elections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::{Electors, PeerId, Term};
use evenkeel_core::sys;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::super::early_joiners::{EarlyJoiners, is_founding_period};
use super::super::elector_faults::describe_few_electors;
use super::super::elector_planner::{ElectorPlanner, ElectorStep};
use super::super::write::{Author, CatalogChange, ChangeElectorsError};
use super::{CatalogHandle, LEADER_WAIT, RETRY_DELAY};
use crate::election::SeedResolver;
use crate::election::{ElectionRequest, ElectionRequestError, ProposalError};
use crate::gossip::{PeerRow, Seed};
use crate::state::State;
use crate::supervise::ChildSpec;
use crate::wire::ElectorsChange;

/// Timeout of a change of electors at the leader.
const ELECTORS_LIMIT: Duration = Duration::from_secs(6);
/// Maximum time for retries of a change of electors that is declined because another write is undecided, or because
/// the new elector has not received the last value yet.
const ELECTORS_READY_WAIT: Duration = Duration::from_secs(3);
/// Timeout for the history entry of a change of electors.
const NOTE_LIMIT: Duration = Duration::from_secs(1);

/// Interval at which the leader checks the electors.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type ChangeElectorsResult = Result<Electors, ChangeElectorsError>;
/// Dials of early joiners. A dial that succeeds returns the peer and its address.
type TrialDials = JoinSet<Option<(PeerId, SocketAddr)>>;

impl CatalogHandle {
    /// Adds or removes an elector through the leader, and records the change in the history with `by` as its author.
    pub async fn change_electors(&self, change: ElectorsChange, by: Author) -> ChangeElectorsResult {
        let electors = match self.send_electors_change(&change).await {
            // A leader that removes itself steps down before it can respond.
            Err(ChangeElectorsError::OutcomeUnknown) => self.wait_for_electors_change(&change).await?,
            decided => decided?,
        };
        self.record_electors_change(change, by).await;
        Ok(electors)
    }

    /// Adds a change of electors that was made to the history, with `by` as its author.
    async fn record_electors_change(&self, change: ElectorsChange, by: Author) {
        let note = self.new_write(CatalogChange::Electors { change }, by);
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
        let mut planner = ElectorPlanner::default();
        let mut early_joiners = EarlyJoiners::default();
        let mut dials = TrialDials::new();
        let mut last_warning = None;

        loop {
            sleep(CHECK_INTERVAL).await;
            let state = self.context.state.load();
            let now = sys::now();

            let seed_addresses = if needs_seed_addresses(&state) {
                let resolver = resolver.get_or_insert_with(SeedResolver::new);
                resolver.resolve(seeds, now).await.concat()
            } else {
                Vec::new()
            };
            let has_started_dials = self.dial_early_joiners(&state, &mut early_joiners, &mut dials);

            let counts_as_seed = |row: &PeerRow| {
                seed_addresses.contains(&row.address)
                    || early_joiners.counts_as_seed(row, |region| state.applied.catalog.is_private(region))
            };
            planner.observe(&state.peers, counts_as_seed, now);

            let Some(term) = state.election.leads() else { continue };
            let Some(electors) = &state.election.electors else {
                continue;
            };

            let target = state
                .applied
                .managed()
                .and_then(|managed| managed.target_electors.as_ref());
            if let Some(step) = planner.next_step(own, electors, target, now) {
                self.execute_elector_step(step, term).await;
                continue;
            }

            // The warning asks the user to add electors, which a dial may be about to make unnecessary.
            if has_started_dials {
                continue;
            }
            let warning = describe_few_electors(own, electors, &state.peers);
            if warning != last_warning {
                if let Some(warning) = &warning {
                    tracing::warn!("{warning}");
                }
                last_warning = warning;
            }
        }
    }

    /// Records the results of earlier dials, and starts the dials that are due. Returns true if it has started one.
    fn dial_early_joiners(&self, state: &State, joiners: &mut EarlyJoiners, dials: &mut TrialDials) -> bool {
        while let Some(result) = dials.try_join_next() {
            if let Ok(Some((peer, address))) = result {
                joiners.record_reachable(&peer, address);
            }
        }

        let Some(link) = &self.context.link else { return false };
        if !accepts_early_joiners(state) {
            return false;
        }

        let due = joiners.start_dials(&state.peers, sys::now());
        for row in &due {
            let link = Arc::clone(link);
            let peer = row.id.clone();
            let address = row.address;
            dials.spawn(async move { link.can_dial(peer.clone(), address).await.then_some((peer, address)) });
        }
        !due.is_empty()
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
                self.record_electors_change(change, Author::new("leader")).await;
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

/// Returns true if this peer leads a cluster in its founding period, and still has to choose electors.
fn accepts_early_joiners(state: &State) -> bool {
    let Some(managed) = state.applied.managed() else {
        return false;
    };
    let chooses_electors = state.election.leads().is_some() && managed.target_electors.is_some();
    chooses_electors && is_founding_period(managed.founded_at_ms, sys::wall_now_ms())
}

/// Returns true if this peer leads as the only elector, and has peers to choose a second and third from. Seeds matter
/// only for that choice.
fn needs_seed_addresses(state: &State) -> bool {
    let electors = state.election.electors.as_ref();
    let has_one_elector = electors.is_some_and(|electors| electors.len() == 1);
    has_one_elector && state.election.leads().is_some() && state.peers.len() > 1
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
            .change_electors(ElectorsChange::Remove("fra".parse().unwrap()), Author::new("ada"))
            .await;
        assert_eq!(changed, Err(ChangeElectorsError::NoLeader));
        assert!(sys::now() - began >= LEADER_WAIT, "it waits for the next leader");
        declining.abort();
    }
}
