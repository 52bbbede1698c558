//! Problems of peers and electors.

use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{AppliedCatalog, advise_more_electors, electors_without_votes};
use evenkeel_cluster::gossip::{ABSENCE_MAX, PeerRow};
use evenkeel_cluster::state::State;
use evenkeel_core::model::{PeerId, PeerState, RegionName};

use super::copies::copy_problems;
use super::leader::join_ids;
use super::names::join_names;
use super::now::Now;
use super::problem::{Problem, ProblemCode};

/// Time after its start in which a peer hears from all others that are running.
const FIRST_CONTACT_WITHIN: Duration = Duration::from_secs(10);

/// Finds the problems of the other peers, of the electors, and of the catalog of this peer, which runs since `started`.
pub fn peer_problems(state: &State, started: Instant, now: Now) -> Vec<Problem> {
    let problems = [
        missing_peers(state, started, now),
        lost_votes(state),
        few_electors(state),
        catalog_behind(&state.applied),
    ];
    let problems = problems.into_iter().flatten().chain(outdated_peers(state));
    copy_problems(state).chain(problems).collect()
}

/// Returns false if a peer is dead or has announced its shutdown. Its death may be noticed seconds after the shutdown.
pub(super) fn is_running(row: &PeerRow) -> bool {
    row.state != PeerState::Dead && !row.leaving
}

/// Finds peers of an earlier version that have joined a cluster whose catalog they misread.
fn outdated_peers(state: &State) -> Option<Problem> {
    let catalog = &state.applied.catalog;
    let levels = &state.levels;
    // Each settings key needs a minimum catalog level. A peer below that level misreads the key.
    let has_peer_below = |level| levels.below(level).next().is_some();
    let misread_keys: Vec<_> = catalog
        .key_levels()
        .iter()
        .filter(|(_, level)| has_peer_below(**level))
        .collect();
    let first_misread = misread_keys.first().copied()?;

    // A peer ignores a route with an unknown key, and so also the login of that route. Report such a key first.
    let login_routes = catalog.routes().iter().filter(|route| route.needs_identity());
    let login_prefixes: Vec<String> = login_routes.map(|route| format!("route \"{}\" ", route.name)).collect();
    let misread_login = misread_keys
        .into_iter()
        .find(|(key, _)| login_prefixes.iter().any(|prefix| key.starts_with(prefix)));
    let ((key, level), code, effect) = match misread_login {
        Some(login) => (
            login,
            ProblemCode::LoginsIgnored,
            ", so they may let everybody pass its login",
        ),
        None => (first_misread, ProblemCode::PeersOutdated, ""),
    };

    let peers: Vec<String> = levels.below(*level).map(PeerId::to_string).collect();
    let message = format!(
        "Peers of an earlier version misread {key}{effect}: {}.",
        join_names(&peers, peers.len())
    );
    let advice = format!("Upgrade them to version {}, or shut them down.", level.version());
    Some(Problem {
        of: peers,
        ..Problem::new(code, message, advice)
    })
}

/// Finds the peers that should be running and are not: unreachable peers, and also electors that shut down cleanly,
/// because their votes are missing.
fn missing_peers(state: &State, started: Instant, now: Now) -> Option<Problem> {
    let mut missing = state.lost_peers(now.at);
    missing.extend(dead_electors(state).cloned());
    // The others run, and refuse this peer.
    if missing.is_empty() || state.own_id_conflict().is_some() {
        return None;
    }

    let is_after_restart = missing
        .iter()
        .all(|id| is_explained_by_restart(id, &state.peers, started, now.at));
    let is_private = |region: &RegionName| state.applied.catalog.is_private(region);
    let may_be_cut_off = missing.len() > 1 && seems_cut_off(&state.members.own().region, &state.peers, is_private);

    let mut problem = peers_missing(missing.iter().map(PeerId::to_string).collect());
    if is_after_restart {
        // It is a problem all the same: whoever waits for `evenkeel health` must not restart the next peer yet.
        problem.message = format!(
            "No contact with {} yet after a restart.",
            join_names(&problem.of, missing.len())
        );
        problem.advice = "Wait a few seconds.".into();
    } else if may_be_cut_off {
        problem.advice = "This peer reaches no other one, and may be cut off. Check the network of its machine.".into();
    }

    let silent_since = state
        .peers
        .iter()
        .filter(|row| missing.contains(&row.id))
        .map(|row| row.heard)
        .min();
    Some(Problem {
        since_ms: silent_since.map(|since| now.ms_at(since)),
        ..problem
    })
}

/// Returns true if this peer hears no other one, and the lines of private regions are not the likelier cause.
fn seems_cut_off(own_region: &RegionName, rows: &[PeerRow], is_private: impl Fn(&RegionName) -> bool) -> bool {
    if rows.iter().any(|row| row.state == PeerState::Alive) {
        return false;
    }

    let are_all_private = !rows.is_empty() && rows.iter().all(|row| row.region.as_ref().is_some_and(&is_private));
    is_private(own_region) || !are_all_private
}

/// Returns the electors that are dead, including those that shut down cleanly.
fn dead_electors(state: &State) -> impl Iterator<Item = &PeerId> {
    let electors = state.election.electors.as_ref();
    state
        .peers
        .iter()
        .filter(|row| row.state == PeerState::Dead)
        .map(|row| &row.id)
        .filter(move |&id| electors.is_some_and(|electors| electors.contains(id)))
}

/// Returns true if a missing peer is restarting, or if this peer has not run long enough to hear from it.
fn is_explained_by_restart(missing: &PeerId, rows: &[PeerRow], started: Instant, now: Instant) -> bool {
    let row = rows.iter().find(|row| row.id == *missing);
    let is_restarting = row.is_some_and(|row| row.restarting && now.saturating_duration_since(row.heard) < ABSENCE_MAX);
    let is_too_early = row.is_none() && now.saturating_duration_since(started) < FIRST_CONTACT_WITHIN;

    is_restarting || is_too_early
}

/// Describes peers that should be running and are not.
pub fn peers_missing(peers: Vec<String>) -> Problem {
    let names = join_names(&peers, peers.len());
    let (message, advice) = match peers.len() {
        1 => (
            format!("Peer {names} has stopped or is unreachable."),
            "Check its machine and network, and start it again.",
        ),
        count => (
            format!("{count} peers have stopped or are unreachable: {names}."),
            "Check their machines and network, and start them again.",
        ),
    };
    Problem {
        of: peers,
        ..Problem::new(ProblemCode::PeersMissing, message, advice)
    }
}

/// Finds the electors that are running and do not vote.
fn lost_votes(state: &State) -> Option<Problem> {
    let lost = electors_without_votes(&state.members.own().id, &state.election, &state.peers);
    let (electors, they, have) = if lost.len() == 1 {
        ("Elector", "it", "has")
    } else {
        ("Electors", "they", "have")
    };
    (!lost.is_empty()).then(|| {
        let names = join_ids(&lost);
        let message = format!(
            "{electors} {names} lost the record of votes. Until {they} {have} heard from all others, {they} cannot \
                vote."
        );
        let advice = "Start all other electors, or remove those that are lost for good.";
        Problem::new(ProblemCode::VotesLost, message, advice)
    })
}

/// Finds that there are too few electors, although enough peers are running.
fn few_electors(state: &State) -> Option<Problem> {
    state.election.committed?;
    let message = advise_more_electors(state)?;
    Some(Problem::new(
        ProblemCode::FewElectors,
        message,
        "With three electors, one of them may fail.",
    ))
}

/// Describes an error of the disk of this peer.
pub fn disk_failing(error: &str) -> Problem {
    let message = format!(
        "This peer cannot write to its disk, so it does not vote: {}.",
        error.trim_end_matches('.')
    );
    Problem::new(
        ProblemCode::DiskFailing,
        message,
        "Free some space on the disk, or replace it.",
    )
}

/// Describes the latest catalog if this peer cannot use it, and names the one that it keeps; `None` if it can. The
/// number of the latest change is not known, because only a usable catalog has it.
fn catalog_behind(applied: &AppliedCatalog) -> Option<Problem> {
    let why = applied.behind.as_ref()?.why.trim_end_matches('.');
    let kept = match applied.last_change_number() {
        Some(revision) => format!("revision {revision}"),
        None => "the one in its settings file".to_owned(),
    };
    let message = format!("This peer cannot use the latest revision of the catalog, and keeps {kept}: {why}.");
    Some(Problem::new(
        ProblemCode::CatalogBehind,
        message,
        "Update this peer to the version of the others.",
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_cluster::catalog::{CatalogSource, Etag, JsonObject, RejectedCatalog};
    use evenkeel_core::model::Revision;

    use super::*;

    #[test]
    fn a_server_that_misses_only_home_machines_does_not_seem_cut_off() {
        for (own, other, expected) in [("eu", "home", false), ("eu", "us", true), ("home", "eu", true)] {
            let mut row = PeerRow::new(
                "other".parse().unwrap(),
                "192.0.2.1:7940".parse().unwrap(),
                Now::read().at,
            );
            row.state = PeerState::Dead;
            row.region = Some(other.parse().unwrap());

            let own: RegionName = own.parse().unwrap();
            assert_eq!(
                seems_cut_off(&own, &[row], |region| region.as_str() == "home"),
                expected
            );
        }
    }

    #[test]
    fn a_restart_explains_a_missing_peer_only_for_a_while() {
        let started = Now::read().at;
        let dead = |id: &str, restarting: bool| {
            let row = PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), started);
            PeerRow {
                state: PeerState::Dead,
                restarting,
                ..row
            }
        };
        let rows = [dead("restarting", true), dead("crashed", false)];

        for (id, seconds, is_explained) in [
            ("restarting", 29, true),
            ("restarting", 30, false),
            ("unknown", 9, true),
            ("unknown", 10, false),
            ("crashed", 1, false),
        ] {
            let now = started + Duration::from_secs(seconds);
            assert_eq!(
                is_explained_by_restart(&id.parse().unwrap(), &rows, started, now),
                is_explained,
                "{id} {seconds}"
            );
        }
    }

    #[test]
    fn a_peer_that_cannot_use_the_latest_catalog_names_the_one_that_it_keeps() {
        let desired = Arc::new(JsonObject::new());
        let (revision, etag) = (Revision::new(5).unwrap(), Etag::of(&desired));
        for (source, expected) in [
            (
                CatalogSource::Committed {
                    revision,
                    body: Arc::default(),
                    etag,
                },
                "and keeps revision 5: unknown strategy.",
            ),
            (
                CatalogSource::File { desired },
                "and keeps the one in its settings file: unknown strategy.",
            ),
        ] {
            let behind = RejectedCatalog {
                revision: Revision::new(57).unwrap(),
                why: "unknown strategy".to_owned(),
            };
            let mut applied = AppliedCatalog {
                source,
                catalog: Arc::default(),
                warnings: Arc::default(),
                behind: Some(behind),
            };
            let message = catalog_behind(&applied).unwrap().message;
            assert!(message.ends_with(expected) && !message.contains("57"), "{message}");
            applied.behind = None;
            assert_eq!(catalog_behind(&applied), None);
        }
    }
}
