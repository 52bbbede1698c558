//! A missing leader, and the reason for it.

use evenkeel_cluster::catalog::{describe_leader_elsewhere, electors_without_votes};
use evenkeel_cluster::election::ElectionStatus;
use evenkeel_cluster::gossip::{PeerRow, leader_known_elsewhere};
use evenkeel_cluster::link::LinkObstacle;
use evenkeel_cluster::state::State;
use evenkeel_cluster::wire::BallotMemory;
use evenkeel_core::model::{Electors, Members, PeerId, PeerState};
use evenkeel_core::report::format_count;

use super::copies::advise_disowned;
use super::now::Now;
use super::problem::{Problem, ProblemCode, Severity};

/// An elector, as this peer sees it.
struct Elector {
    id: PeerId,
    is_reachable: bool,
}

/// Describes the consequences of a missing leader, and what the cluster is waiting for.
pub fn no_leader(state: &State, now: Now) -> Problem {
    let (severity, consequence) = match leader_known_elsewhere(&state.members.own().id, &state.peers) {
        Some(_) => (Severity::Warning, "Changes go through other peers"),
        None => (Severity::Critical, "Failover, scaling and changes are unavailable"),
    };
    let traffic = if is_cut_off_carrier(&state.members, &elector_ids(state), &state.peers) {
        "visitors may not reach the nodes behind this peer"
    } else {
        "traffic is not affected"
    };
    let reason = missing_leader_reason(state);
    let message = format!(
        "No leader is known. {consequence}; {traffic}. Waiting: {}.",
        reason.trim_end_matches('.')
    );
    let problem = Problem::new(
        ProblemCode::NobodyLeads,
        message,
        "To see the electors, run `evenkeel leader`.",
    );
    Problem {
        severity,
        since_ms: Some(now.ms_at(state.election.since)),
        ..problem
    }
}

/// Returns the reason why there is no leader, as far as this peer can tell.
pub fn missing_leader_reason(state: &State) -> String {
    let own = &state.members.own().id;
    let status = &state.election;
    let rows = &state.peers;
    // A refused copy of another peer does not keep this one from anything.
    let is_own_obstacle =
        |obstacle: &&LinkObstacle| obstacle.is_own_id_taken() || !matches!(obstacle, LinkObstacle::TakenId(_));
    if let Some(obstacle) = state.link_obstacles.iter().find(is_own_obstacle) {
        return format!("{}. {}", obstacle.cause(), obstacle.remedy());
    }
    if let Some(reason) = describe_leader_elsewhere(own, rows) {
        return reason;
    }
    if let Some(reason) = status.disowned() {
        return format!(
            "the data folder of this peer {}. {}",
            reason.describe(),
            advise_disowned(reason)
        );
    }
    if is_cut_off_carrier(&state.members, &elector_ids(state), rows) {
        return "this peer reaches no elector. Check its line, and then whether the electors are running.".to_owned();
    }

    let is_reachable = |id: &PeerId| {
        id == own
            || rows
                .iter()
                .any(|row| row.id == *id && matches!(row.state, PeerState::Alive | PeerState::Suspect))
    };
    let electors = status.electors.iter().flat_map(Electors::iter);
    let electors: Vec<_> = electors
        .map(|id| Elector {
            id: id.clone(),
            is_reachable: is_reachable(id),
        })
        .collect();

    let without_votes = electors_without_votes(own, status, rows);
    explain_election(status, &electors, state.founding.clone(), &without_votes)
}

fn elector_ids(state: &State) -> Vec<PeerId> {
    state
        .election
        .electors
        .iter()
        .flat_map(Electors::iter)
        .cloned()
        .collect()
}

/// Returns true if this peer only carries traffic, has no vote, and hears neither an elector nor another region.
fn is_cut_off_carrier(members: &Members, electors: &[PeerId], rows: &[PeerRow]) -> bool {
    let own = members.own();
    let has_no_vote = !electors.is_empty() && !electors.contains(&own.id);
    let has_contact = rows
        .iter()
        .filter(|row| row.state == PeerState::Alive)
        .any(|row| electors.contains(&row.id) || row.region.as_ref() != Some(&own.region));

    members.is_guarded(&own.id) && has_no_vote && !has_contact
}

/// Returns what the election is waiting for. `founding_reason`: what a new cluster is waiting for.
/// `without_votes`: the electors that lost their record of votes; none in a new cluster.
fn explain_election(
    status: &ElectionStatus,
    electors: &[Elector],
    founding_reason: Option<String>,
    without_votes: &[PeerId],
) -> String {
    let unreachable: Vec<&str> = electors
        .iter()
        .filter(|elector| !elector.is_reachable)
        .map(|elector| elector.id.as_str())
        .collect();
    if status.needs_all_electors && !unreachable.is_empty() && without_votes.is_empty() {
        return missing_founders_text(&unreachable, status.cluster.is_some());
    }
    // Once the cluster has proposed a catalog, the settings that name the first electors have no effect.
    if status.cluster.is_none()
        && let Some(founding_reason) = founding_reason
    {
        return founding_reason;
    }

    let quorum = (electors.len() / 2 + 1).min(electors.len());
    let reachable_count = electors.len() - unreachable.len();
    if reachable_count < quorum {
        return missing_majority_text(&unreachable, electors.len());
    }
    let voter_count = reachable_count - without_votes.len();
    if voter_count < quorum {
        return lost_majority_text(electors, &unreachable, without_votes);
    }
    if status.memory == BallotMemory::Lost && !without_votes.is_empty() {
        let text = "this peer lost its record of votes, and must hear from all other electors before it votes again.";
        return text.to_owned();
    }
    "the election is not finished. If this does not change, check /api/v1/leader on every elector.".to_owned()
}

/// Describes the electors that lost their record of votes, so that there is no majority. `gone`: the unreachable ones.
fn lost_majority_text(electors: &[Elector], gone: &[&str], without_votes: &[PeerId]) -> String {
    let lost = without_votes.len();
    let total = format_count(electors.len(), "elector");
    let cause = format!(
        "no majority: {lost} of {total} lost the record of votes ({})",
        join_ids(without_votes)
    );
    if !gone.is_empty() {
        let gone = gone.join(", ");
        return format!(
            "{cause}, and cannot vote until {gone} can be reached. Start the missing peers. If they are lost for \
                good, see `evenkeel electors forget --help`."
        );
    }

    let voters = electors
        .iter()
        .map(|elector| &elector.id)
        .filter(|id| !without_votes.contains(id))
        .cloned();
    let mut voters: Vec<PeerId> = voters.collect();
    if voters.is_empty() {
        // As after a restore of all machines, when a peer without a vote has kept running.
        voters.extend(without_votes.first().cloned());
    }
    let voters = join_ids(&voters);
    // One elector without votes can stay: once the others are forgotten, it no longer waits for them and votes again.
    let commands: Vec<String> = without_votes
        .iter()
        .skip(1)
        .map(|id| format!("`evenkeel electors forget {id}`"))
        .collect();
    format!(
        "{cause}. Run {} on {voters}. Then there is a leader again, and you can add them.",
        commands.join(" and ")
    )
}

/// Describes the electors that a new cluster is waiting for. `is_proposed`: this peer has accepted the first catalog.
/// Since then, the electors in the settings have no effect.
fn missing_founders_text(gone: &[&str], is_proposed: bool) -> String {
    let (peers, they_are) = if gone.len() == 1 {
        ("peer", "it is")
    } else {
        ("peers", "they are")
    };
    let remedy = if is_proposed {
        "see `evenkeel electors forget --help`"
    } else {
        "change the electors in the settings of all peers (`cluster.seeds`, `cluster.electors` or `cluster.expect`)"
    };
    format!(
        "a new cluster needs all electors, and {} cannot be reached. Start the missing {peers}. If {they_are} lost for \
            good, {remedy}.",
        gone.join(", ")
    )
}

/// Describes the electors without which there is no majority. `total`: the number of all electors.
fn missing_majority_text(gone: &[&str], total: usize) -> String {
    let (are, them, they_are) = if gone.len() == 1 {
        ("is", "it", "it is")
    } else {
        ("are", "them", "they are")
    };
    format!(
        "no majority: {} of {} {are} unreachable ({}). Start {them}. If {they_are} lost for good, see `evenkeel \
            electors forget --help`.",
        gone.len(),
        format_count(total, "elector"),
        gone.join(", ")
    )
}

pub(super) fn join_ids(ids: &[PeerId]) -> String {
    ids.iter().map(PeerId::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{ClusterId, Member};
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn only_a_carrier_without_a_vote_and_without_contact_suspects_its_line() {
        for (guarded, elector, server_state, expected) in [
            ("attic", "vps", PeerState::Dead, true),
            ("attic", "vps", PeerState::Alive, false),
            ("attic", "attic", PeerState::Dead, false),
            ("cellar", "vps", PeerState::Dead, false),
        ] {
            let own = Member {
                id: "attic".parse().unwrap(),
                region: "home".parse().unwrap(),
            };
            let members = Members::alone(own).with_guarded([guarded.parse().unwrap()].into());
            let mut server = PeerRow::new("vps".parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now());
            server.state = server_state;

            assert_eq!(
                is_cut_off_carrier(&members, &[elector.parse().unwrap()], &[server]),
                expected
            );
        }
    }

    #[test]
    fn the_reason_for_a_missing_leader_says_what_to_do_about_a_lost_elector() {
        let without_disk = ElectionStatus::new(sys::now());
        let new = ElectionStatus {
            memory: BallotMemory::Whole,
            ..without_disk.clone()
        };
        let proposed = ElectionStatus {
            cluster: Some(ClusterId([1; 16])),
            ..new.clone()
        };
        let elector = |id: &str, state| Elector {
            id: id.parse().unwrap(),
            is_reachable: state == PeerState::Alive,
        };
        let (alive, dead) = (PeerState::Alive, PeerState::Dead);
        let electors = [elector("ams-1", alive), elector("fra-1", alive), elector("waw-1", dead)];
        for (status, without_votes, part) in [
            (
                &new,
                &[][..],
                "waw-1 cannot be reached. Start the missing peer. If it is lost for good, change the",
            ),
            (
                &proposed,
                &[],
                "waw-1 cannot be reached. Start the missing peer. If it is lost for good, see",
            ),
            (&without_disk, &[], "a new cluster needs all electors"),
            (
                &without_disk,
                &["ams-1"],
                "lost the record of votes (ams-1), and cannot vote until waw-1",
            ),
        ] {
            let without_votes: Vec<PeerId> = without_votes.iter().map(|id: &&str| id.parse().unwrap()).collect();
            let reason = explain_election(status, &electors, None, &without_votes);
            assert!(reason.contains(part), "{reason}");
        }
    }

    #[test]
    fn forgetting_electors_is_suggested_only_if_it_helps() {
        let lost = ElectionStatus::new(sys::now());
        let whole = ElectionStatus {
            memory: BallotMemory::Whole,
            needs_all_electors: false,
            ..lost.clone()
        };
        let elector = |id: &str| Elector {
            id: id.parse().unwrap(),
            is_reachable: true,
        };
        let electors = ["ams-1", "fra-1", "waw-1"].map(elector);
        for (status, without_votes, command) in [
            (
                &whole,
                &["fra-1", "waw-1"][..],
                Some("Run `evenkeel electors forget waw-1` on ams-1."),
            ),
            (&whole, &["waw-1"], None),
            (&whole, &[], None),
            (&lost, &["ams-1"], None),
            (&lost, &[], None),
        ] {
            let without_votes: Vec<PeerId> = without_votes.iter().map(|id| id.parse().unwrap()).collect();
            let reason = explain_election(status, &electors, None, &without_votes);
            assert_eq!(reason.contains("forget"), command.is_some(), "{reason}");
            assert!(reason.contains(command.unwrap_or_default()), "{reason}");
            assert_eq!(
                reason.contains("lost its record"),
                *status == lost && !without_votes.is_empty(),
                "{reason}"
            );
        }
    }

    /// A peer that lost its disk knows only of an undecided change if it recovered while that was proposed.
    #[test]
    fn a_peer_that_knows_only_of_an_undecided_change_is_not_waiting_for_a_new_cluster() {
        let status = ElectionStatus {
            memory: BallotMemory::Whole,
            cluster: Some(ClusterId([1; 16])),
            needs_all_electors: false,
            ..ElectionStatus::new(sys::now())
        };
        let elector = |(id, state): (&str, _)| Elector {
            id: id.parse().unwrap(),
            is_reachable: state == PeerState::Alive,
        };
        for (fra_state, part) in [
            (PeerState::Alive, "the election is not finished"),
            (
                PeerState::Dead,
                "no majority: 2 of 3 electors are unreachable (fra-1, waw-1)",
            ),
        ] {
            let electors = [
                ("ams-1", PeerState::Alive),
                ("fra-1", fra_state),
                ("waw-1", PeerState::Dead),
            ]
            .map(elector);
            let founding = Some("no peer has responded at seed 10.0.0.3:7940 yet".to_owned());
            let reason = explain_election(&status, &electors, founding, &[]);
            assert!(reason.contains(part), "{reason}");
        }
    }

    #[test]
    fn messages_about_missing_electors_use_the_singular_and_the_plural() {
        assert_eq!(
            missing_majority_text(&["waw-1"], 2),
            "no majority: 1 of 2 electors is unreachable (waw-1). Start it. If it is lost for good, see `evenkeel \
                electors forget --help`."
        );
        assert_eq!(
            missing_majority_text(&["ams-1", "waw-1"], 3),
            "no majority: 2 of 3 electors are unreachable (ams-1, waw-1). Start them. If they are lost for good, see \
                `evenkeel electors forget --help`."
        );
        for (missing, part) in [
            (
                &["waw-1"][..],
                "and waw-1 cannot be reached. Start the missing peer. If it is lost for good",
            ),
            (
                &["ams-1", "waw-1"],
                "and ams-1, waw-1 cannot be reached. Start the missing peers. If they are lost for good",
            ),
        ] {
            let text = missing_founders_text(missing, false);
            assert!(text.contains(part), "{text}");
        }
    }
}
