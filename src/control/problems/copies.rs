//! Problems of peers whose machines were copied, restored or renamed, and of addresses that allow no link.

use evenkeel_cluster::election::DisownReason;
use evenkeel_cluster::link::LinkObstacle;
use evenkeel_cluster::state::State;
use evenkeel_core::model::PeerState;

use super::problem::{Problem, ProblemCode};

/// Finds these problems of this peer.
pub(super) fn copy_problems(state: &State) -> impl Iterator<Item = Problem> {
    let of_folder = [disowned_folder(state), renamed_elector(state), other_catalog(state)];
    let of_links = state.link_obstacles.iter().map(describe_obstacle);
    of_links.chain(of_folder.into_iter().flatten())
}

fn describe_obstacle(obstacle: &LinkObstacle) -> Problem {
    let (code, name) = match obstacle {
        LinkObstacle::TakenId(taken) => (ProblemCode::IdTaken, taken.id.to_string()),
        LinkObstacle::SameAddress(peer, _) => (ProblemCode::LinkImpossible, peer.to_string()),
        LinkObstacle::SmallMtu { address, .. } => (ProblemCode::LinkImpossible, address.to_string()),
    };
    let message = format!("Peers cannot work together: {}.", obstacle.cause());
    Problem::new(code, message, obstacle.remedy()).named(name)
}

fn disowned_folder(state: &State) -> Option<Problem> {
    let reason = state.election.disowned()?;
    let message = format!(
        "The data folder of this peer {}. The peer serves the catalog in it until that of the cluster arrives.",
        reason.describe()
    );
    Some(Problem::new(
        ProblemCode::DataFolderCopied,
        message,
        advise_disowned(reason),
    ))
}

/// Returns the remedy for a peer that waits for its cluster because of its data folder.
pub(super) fn advise_disowned(reason: &DisownReason) -> String {
    match reason {
        DisownReason::OtherPeer(former) => format!(
            "Start the other peers. If {former} was only renamed and there are none, set `peer.id` to \"{former}\" again."
        ),
        DisownReason::Outdated { .. } | DisownReason::Unused => "Start the other peers.".to_owned(),
    }
}

/// Finds that the peer which has written the data folder is an elector, and does not run.
fn renamed_elector(state: &State) -> Option<Problem> {
    let former = state.election.origin.former_peer.as_ref()?;
    let is_elector = state.election.electors.as_ref()?.contains(former);
    let is_running = state
        .peers
        .iter()
        .any(|row| row.id == *former && row.state != PeerState::Dead);
    if !is_elector || is_running || state.peers.is_empty() {
        return None;
    }

    let message = format!("The data folder of this peer was written by the elector {former}, which does not run.");
    let advice = if state.leader_known_anywhere().is_some() {
        format!("If this machine was renamed, run `evenkeel retire {former}` to give its vote to another peer.")
    } else {
        format!("If this machine was renamed, set `peer.id` to \"{former}\" again.")
    };
    Some(Problem::new(ProblemCode::ElectorRenamed, message, advice).named(former.as_str()))
}

fn other_catalog(state: &State) -> Option<Problem> {
    state.election.has_other_catalog.then(|| {
        Problem::new(
            ProblemCode::CatalogDiffers,
            "The leader lacks changes of the catalog that this peer serves. Its data folder may be an old copy.",
            "To keep them, save `evenkeel catalog show` of this peer and apply it. Then restart this peer.",
        )
    })
}
