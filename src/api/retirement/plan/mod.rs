//! Finds the steps that are left to retire a peer, and what speaks against it. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use evenkeel_cluster::catalog::{ManagedState, Plan, elector_candidates, electors_without_votes};
use evenkeel_cluster::gossip::{HistoryMark, PeerRow, Retirement};
use evenkeel_cluster::state::State;
use evenkeel_control::history::{HandoverProgress, StoreDirectory};
use evenkeel_control::problems::join_names;
use evenkeel_core::model::{Electors, Host, Member, PeerId, PeerState, Server};

use super::{Refusal, RetirementResponse, RetirementStep};

/// All that decides how a peer is retired.
pub(super) struct RetirementFacts<'f> {
    pub(super) peer: PeerId,
    pub(super) state: &'f State,
    /// The address of the peer that makes the plan.
    pub(super) own_ip: IpAddr,
    pub(super) held_addresses: Vec<IpAddr>,
    pub(super) directories: &'f [(PeerId, StoreDirectory)],
    /// True if the cluster has users or certificates.
    pub(super) has_secrets: bool,
    /// The living peers that have them.
    pub(super) secret_keepers: Vec<PeerId>,
    pub(super) now_ms: u64,
}

/// A plan, with the record that begins it.
pub(super) struct RetirementPlan {
    pub(super) response: RetirementResponse,
    pub(super) retirement: Retirement,
}

/// Returns the peers that can be retired. Gossip forgets a dead one after ten minutes.
pub(super) fn known_peers(state: &State, directories: &[(PeerId, StoreDirectory)]) -> BTreeSet<PeerId> {
    let mut peers = BTreeSet::from([&state.members.own().id]);
    peers.extend(state.peers.iter().map(|row| &row.id));
    peers.extend(state.election.electors.iter().flat_map(Electors::iter));
    peers.extend(state.retired.keys());
    for (_, directory) in directories {
        peers.extend(directory.known.names().map(|name| &name.peer));
    }
    peers.into_iter().cloned().collect()
}

impl RetirementFacts<'_> {
    pub(super) fn plan(&self) -> RetirementPlan {
        let retirement = self.retirement();
        let managed = self.state.applied.managed();
        let mut response = RetirementResponse {
            peer: self.peer.clone(),
            running: self.is_running(&self.peer),
            retired: self.state.is_retired(&self.peer),
            steps: Vec::new(),
            busy: managed.is_some_and(|managed| managed.plans.values().any(Plan::is_under_way)),
            lost_samples: self.find_lost_samples(&retirement),
            warnings: Vec::new(),
            refusal: None,
        };

        let address_steps = self
            .held_addresses
            .iter()
            .map(|&address| RetirementStep::MoveAddress { address });
        response.steps.extend(address_steps);
        let steps_without_leader = response.steps.len();
        self.add_vote_steps(&retirement, &mut response);
        if let Some(managed) = managed {
            self.add_node_steps(retirement.ip, managed, &mut response);
        }

        let needs_leader = response.steps.len() > steps_without_leader;
        response.refusal = self.find_refusal(needs_leader, &response.steps);
        response.steps.extend(self.history_step(&retirement));
        response.warnings.extend(self.warn_of_full_heir(&retirement));
        RetirementPlan { response, retirement }
    }

    fn row(&self, peer: &PeerId) -> Option<&PeerRow> {
        self.state.peers.iter().find(|row| row.id == *peer)
    }

    fn is_own(&self, peer: &PeerId) -> bool {
        self.state.members.own().id == *peer
    }

    fn history_mark(&self, peer: &PeerId) -> Option<HistoryMark> {
        if self.is_own(peer) {
            self.state.report.history
        } else {
            self.row(peer)?.history
        }
    }

    /// A peer that restarts counts as running, because it is back in a moment.
    fn is_running(&self, peer: &PeerId) -> bool {
        let is_there = |row: &PeerRow| row.state != PeerState::Dead && (!row.leaving || row.restarting);
        self.is_own(peer) || self.row(peer).is_some_and(is_there)
    }

    /// Returns the running peers with a data folder that remain afterwards.
    fn remaining_peers(&self) -> impl Iterator<Item = &Member> {
        let stays = |member: &&Member| member.id != self.peer && !self.state.is_retired(&member.id);
        self.state.members.ordinary().filter(stays)
    }

    /// Returns the record of a retirement that has begun, or else a new one.
    fn retirement(&self) -> Retirement {
        let row = self.row(&self.peer);
        let mut retirement = self.state.retirement_of(&self.peer).cloned().unwrap_or_else(|| {
            let own_ip = self.is_own(&self.peer).then_some(self.own_ip);
            let count = self.state.election.electors.as_ref().map_or(0, Electors::len);
            Retirement {
                // Incarnations are times of starts. Without a row, the peer is this one or has been dead for long.
                incarnation: row.map_or(self.now_ms, |row| row.incarnation),
                ip: row.map(|row| row.address.ip().to_canonical()).or(own_ip),
                heir: None,
                // An even number means that somebody has added the successor already.
                electors: if count > 2 && count.is_multiple_of(2) {
                    count - 1
                } else {
                    count
                },
            }
        });

        let is_heir_left = self
            .remaining_peers()
            .any(|member| Some(&member.id) == retirement.heir.as_ref());
        if !is_heir_left && self.is_running(&self.peer) {
            retirement.heir = self.choose_heir();
        }
        retirement
    }

    /// Chooses the peer whose history began last. That is usually the replacement, so the samples spread evenly and do
    /// not move again soon.
    fn choose_heir(&self) -> Option<PeerId> {
        let with_history = self.remaining_peers().filter_map(|member| {
            let mark = self.history_mark(&member.id)?;
            let is_public = !self.state.applied.catalog.is_private(&member.region);
            Some((is_public, mark.since_ms, &member.id))
        });
        with_history.max().map(|(_, _, id)| id.clone())
    }

    fn handover(&self, retirement: &Retirement) -> Option<&HandoverProgress> {
        let (_, directory) = self
            .directories
            .iter()
            .find(|(peer, _)| Some(peer) == retirement.heir.as_ref())?;
        let handover = directory.handovers.get(&self.peer)?;
        (handover.incarnation == retirement.incarnation).then_some(handover)
    }

    fn history_step(&self, retirement: &Retirement) -> Option<RetirementStep> {
        if !self.is_running(&self.peer) {
            return None;
        }
        let heir = retirement.heir.clone()?;
        let handover = self.handover(retirement).cloned().unwrap_or_default();
        (!handover.is_complete).then_some(RetirementStep::HandOverHistory {
            heir,
            bytes: handover.bytes,
            error: handover.error,
        })
    }

    fn warn_of_full_heir(&self, retirement: &Retirement) -> Option<String> {
        let heir = retirement.heir.as_ref()?;
        let (_, directory) = self.directories.iter().find(|(peer, _)| peer == heir)?;
        let mut stores = directory.inherited.iter().filter(|store| store.name.peer == self.peer);
        stores.any(|store| store.trimmed_until_ms > 0).then(|| {
            format!(
                "the `history.quota` of {heir} has no room for the oldest samples of {}; keep a copy of its data folder \
                 if you need them",
                self.peer
            )
        })
    }

    /// Returns the peers whose samples are only on the machine: its own, and those that it has inherited.
    fn find_lost_samples(&self, retirement: &Retirement) -> Vec<PeerId> {
        let can_hand_over = self.history_mark(&self.peer).is_some();
        if can_hand_over && self.is_running(&self.peer) && retirement.heir.is_some() {
            return Vec::new();
        }

        let others = || self.directories.iter().filter(|(peer, _)| *peer != self.peer);
        let is_inherited = |peer: &PeerId, since_ms: u64| {
            let mut stores = others().flat_map(|(_, directory)| &directory.inherited);
            stores.any(|store| store.name.peer == *peer && store.name.since_ms == since_ms && store.until_ms > 0)
        };
        // Several machines may have had one id, each with a store of its own.
        let has_lost_store = |peer: &PeerId| {
            let known = others().flat_map(|(_, directory)| directory.known.names());
            let known_starts = known.filter(|name| name.peer == *peer).map(|name| name.since_ms);
            let last_start = known_starts
                .chain(self.history_mark(peer).map(|mark| mark.since_ms))
                .max();
            last_start.map_or(can_hand_over, |since_ms| !is_inherited(peer, since_ms))
        };

        let retired = self.state.retired.iter();
        let predecessors = retired.filter(|(_, earlier)| earlier.heir.as_ref() == Some(&self.peer));
        let peers = [&self.peer].into_iter().chain(predecessors.map(|(peer, _)| peer));
        peers.filter(|peer| has_lost_store(peer)).cloned().collect()
    }

    /// Returns the other electors, and those of them that can vote now.
    fn other_electors(&self) -> (Vec<&PeerId>, Vec<&PeerId>) {
        let electors = self.state.election.electors.iter().flat_map(Electors::iter);
        let others: Vec<&PeerId> = electors.filter(|id| **id != self.peer).collect();
        let without_votes =
            electors_without_votes(&self.state.members.own().id, &self.state.election, &self.state.peers);
        let can_vote = |id: &&PeerId| self.is_running(id) && without_votes.iter().all(|lost| *lost != **id);
        let voting = others.iter().copied().filter(can_vote).collect();
        (others, voting)
    }

    fn add_vote_steps(&self, retirement: &Retirement, response: &mut RetirementResponse) {
        let (others, voting) = self.other_electors();
        let electors = self.state.election.electors.as_ref();
        let is_elector = electors.is_some_and(|electors| electors.contains(&self.peer));
        // A peer without a vote has none to pass on, unless this retirement has taken it already.
        let needs_successor = (is_elector || response.retired) && others.len() < retirement.electors;

        // A new elector has to hear from all others before it votes.
        let can_add = needs_successor && voting.len() == others.len();
        let successor = if can_add { self.choose_successor() } else { None };
        if needs_successor && successor.is_none() && !others.is_empty() {
            response.warnings.push(format!(
                "no other peer can take the vote now, so {} of {} electors remain; add one with `evenkeel electors add`",
                others.len(),
                retirement.electors
            ));
        }

        let addition = successor.map(|peer| RetirementStep::AddElector { peer });
        let removal = is_elector.then(|| RetirementStep::RemoveElector {
            peer: self.peer.clone(),
        });
        // In this order, all electors run at each step that adds one.
        let steps = if response.running {
            [addition, removal]
        } else {
            [removal, addition]
        };
        response.steps.extend(steps.into_iter().flatten());
    }

    /// Chooses a peer of the region with the fewest other electors, and of these the one whose history began last.
    fn choose_successor(&self) -> Option<PeerId> {
        let candidates = elector_candidates(self.state);
        let (electors, _) = self.other_electors();
        let rank = |member: &&Member| {
            let neighbors = self.state.members.iter().filter(|other| other.region == member.region);
            let votes_in_region = neighbors.filter(|other| electors.contains(&&other.id)).count();
            let mark = self.history_mark(&member.id);
            (votes_in_region, std::cmp::Reverse(mark.map(|mark| mark.since_ms)))
        };
        let fit = self.remaining_peers().filter(|member| candidates.contains(&&member.id));
        fit.min_by_key(rank).map(|member| member.id.clone())
    }

    /// Adds the steps for the nodes that the peer has started, and for those on its machine.
    fn add_node_steps(&self, ip: Option<IpAddr>, managed: &ManagedState, response: &mut RetirementResponse) {
        // An address that another peer has too does not tell the machines apart.
        let shares_ip = |member: &Member| {
            let row = self.row(&member.id);
            Some(row.map_or(self.own_ip, |row| row.address.ip().to_canonical())) == ip
        };
        let is_shared = self.remaining_peers().any(shares_ip);
        let host = if is_shared { None } else { ip.map(Host::Ip) };
        let is_machine =
            |server: &&Server| server.id.as_str() == self.peer.as_str() || Some(&server.address.host) == host.as_ref();

        let catalog = &self.state.applied.catalog;
        let servers: Vec<_> = catalog
            .servers()
            .iter()
            .filter(is_machine)
            .map(|server| &server.id)
            .collect();
        for server in servers
            .iter()
            .filter(|server| !managed.is_blacklisted(server, self.now_ms))
        {
            let server = (*server).clone();
            response.steps.push(RetirementStep::BlacklistServer { server });
        }

        let mut staying = Vec::new();
        for (pool, node) in catalog.nodes() {
            let id = node.id.clone();
            let started = managed.started.get(&id);
            let started_here = started.filter(|started| *managed.locate_started_node(&id, started).1 == self.peer);
            let is_on_machine = node.server.as_ref().is_some_and(|server| servers.contains(&server))
                || Some(&node.address.host) == host.as_ref();

            match started_here {
                Some(started) if response.running => response.steps.push(RetirementStep::ReplaceNode {
                    node: id,
                    pool: pool.name.clone(),
                    region: node.region.clone().unwrap_or_else(|| started.region.clone()),
                }),
                Some(_) if is_on_machine || node.server.is_none() => {
                    response.steps.push(RetirementStep::ForgetNode { node: id });
                }
                _ if is_on_machine && pool.failover.is_some() => {
                    response.steps.push(RetirementStep::MoveNode { node: id });
                }
                _ if is_on_machine => staying.push(id),
                _ => {}
            }
        }
        if !staying.is_empty() {
            response.warnings.push(format!(
                "these nodes are on the machine, and their pools have no `failover` that could move them: {}",
                join_names(&staying, staying.len())
            ));
        }
    }

    fn find_refusal(&self, needs_leader: bool, steps: &[RetirementStep]) -> Option<Refusal> {
        let peer = &self.peer;
        let refuse = |message: String, hint: &str| {
            Some(Refusal {
                message,
                hint: hint.to_owned(),
                can_be_forced: false,
            })
        };

        if self.row(peer).is_some_and(|row| row.is_transient) {
            let hint = "Stop its program. It has nothing to hand over.";
            return refuse(format!("{peer} has no data folder"), hint);
        }
        if self.remaining_peers().next().is_none() {
            let hint = "Start another peer first. `evenkeel backup` saves the catalog in a file.";
            return refuse(format!("No other peer would have the catalog without {peer}"), hint);
        }
        if needs_leader && self.state.leader().is_none() {
            let hint = "`evenkeel leader` says why. If most electors are gone for good, see docs/manual/recovery.md.";
            return refuse(
                "There is no leader that could move its vote or its nodes".to_owned(),
                hint,
            );
        }

        let (others, voting) = self.other_electors();
        let gives_up_vote = steps
            .iter()
            .any(|step| matches!(step, RetirementStep::RemoveElector { .. }));
        let has_successor = steps
            .iter()
            .any(|step| matches!(step, RetirementStep::AddElector { .. }));
        if gives_up_vote && !has_successor && voting.len() * 2 <= others.len() {
            let absent: Vec<_> = others.iter().filter(|id| !voting.contains(id)).collect();
            return if absent.is_empty() {
                let hint = "Start a peer outside the private regions, or choose one with `evenkeel electors add`.";
                refuse(
                    format!("{peer} is the only elector, and no other peer can take its vote"),
                    hint,
                )
            } else {
                let names = join_names(&absent, absent.len());
                let hint = "Start these electors, or retire them first.";
                refuse(
                    format!("Without {peer}, the electors would have no majority, because of {names}"),
                    hint,
                )
            };
        }

        let are_secrets_kept = self
            .remaining_peers()
            .any(|member| self.secret_keepers.contains(&member.id));
        let is_running = self.is_running(peer);
        (self.has_secrets && !are_secrets_kept).then(|| Refusal {
            message: "No other running peer keeps the users and certificates".to_owned(),
            hint: if is_running {
                "Start a peer that has listeners first.".to_owned()
            } else {
                "Start a peer that has them. If they are gone for good, add --force.".to_owned()
            },
            can_be_forced: !is_running,
        })
    }
}

#[cfg(test)]
mod tests;
