//! Writes the problems of this peer into a summary of bounded size, and reads those of other peers from theirs.

use evenkeel_core::model::bounds::GOSSIP_VALUE_BYTES_MAX;
use evenkeel_core::model::{PeerId, PeerSummary, ProblemSummary, ServingSetup, Severity, sanitize_line};

use super::causes::{cause_at_peer, describe_at_peers, describe_subject};
use super::problem::{HealthStatus, Problem, ProblemCode};

/// Maximum number of unserved sites that a summary names for one code.
const NAMES_PER_CODE_MAX: usize = 256;
/// A summary has room for one problem of a code for each of so many names.
const NAMES_PER_PROBLEM: usize = 8;
/// Maximum size of the listeners and folders in a summary. The rest has room for a problem of every code.
const SETUP_BYTES_MAX: usize = 3 * 1024;

/// Returns the summary of a peer. If it would not fit into gossip, it names fewer problems and sites, but it keeps
/// every code and the number of unserved sites.
pub fn summarize_peer(setup: ServingSetup, problems: &[Problem]) -> PeerSummary {
    let mut summary = PeerSummary {
        setup: Some(setup),
        problems: Vec::new(),
    };
    if summary.to_json().len() > SETUP_BYTES_MAX {
        summary.setup = None;
    }

    let mut names_max = NAMES_PER_CODE_MAX;
    loop {
        summary.problems.clear();
        for code in ProblemCode::ALL {
            let of_code = problems
                .iter()
                .filter(|problem| problem.code == *code && is_published(problem));
            summary.problems.extend(summarize_code(of_code, names_max));
        }

        if names_max == 0 || summary.to_json().len() <= GOSSIP_VALUE_BYTES_MAX {
            return summary;
        }
        names_max /= 2;
    }
}

/// Returns true if other peers have to be told of a problem.
fn is_published(problem: &Problem) -> bool {
    match problem.code {
        // Unless clients fail, the other peers know as much, or the peer may be set up like this on purpose.
        ProblemCode::PoolWithoutUsableNodes | ProblemCode::RegionUnreachable | ProblemCode::ListenerWithoutAddress => {
            problem.is_outage()
        }
        code => cause_at_peer(code).is_some(),
    }
}

/// Summarizes problems with the same code. Those without room share one last entry, which has no subject.
fn summarize_code<'p>(problems: impl Iterator<Item = &'p Problem>, names_max: usize) -> Vec<ProblemSummary> {
    let subjects_max = names_max / NAMES_PER_PROBLEM;
    let mut names_left = names_max;
    let mut entries: Vec<ProblemSummary> = Vec::new();

    for (position, problem) in problems.enumerate() {
        if position <= subjects_max {
            entries.push(empty_entry(problem.code));
        }

        let entry = &mut entries[position.min(subjects_max)];
        if position < subjects_max {
            entry.pool.clone_from(&problem.pool);
            entry.region.clone_from(&problem.region);
            entry.name.clone_from(&problem.name);
        }
        entry.severity = entry.severity.min(problem.severity);
        entry.degrades |= problem.health > Some(HealthStatus::Healthy);

        let named = problem.unserved.len().min(names_left);
        names_left -= named;
        entry.unserved.extend_from_slice(&problem.unserved[..named]);
        entry.more_unserved += problem.unserved_count() - named;
    }
    entries
}

fn empty_entry(code: ProblemCode) -> ProblemSummary {
    ProblemSummary {
        code: code.name().to_owned(),
        severity: Severity::Notice,
        degrades: false,
        pool: None,
        region: None,
        name: String::new(),
        unserved: Vec::new(),
        more_unserved: 0,
    }
}

/// Returns a problem in the summary of another peer; `None` if only a later version knows its code.
pub(super) fn read_problem(peer: &PeerId, entry: &ProblemSummary) -> Option<Problem> {
    let mut problem = Problem {
        severity: entry.severity,
        // It never makes this peer unhealthy: a balancer in front would take all peers out.
        health: entry.degrades.then_some(HealthStatus::Degraded),
        pool: entry.pool.clone(),
        region: entry.region.clone(),
        name: sanitize_line(&entry.name),
        peers: vec![peer.clone()],
        is_remote: true,
        unserved: entry.unserved.iter().map(|name| sanitize_line(name)).collect(),
        more_unserved: entry.more_unserved,
        ..Problem::new(ProblemCode::from_name(&entry.code)?, "", "")
    };
    (problem.message, problem.advice) = describe_at_peers(problem.code, &problem.peers, &[describe_subject(&problem)])?;
    Some(problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_peer_learns_codes_and_names_but_no_message() {
        let own = Problem {
            health: Some(HealthStatus::Unhealthy),
            unserved: vec!["docs.example".to_owned()],
            ..Problem::new(ProblemCode::FolderMissing, "password = 1", "password = 2").named("public")
        };
        let summary = summarize_peer(ServingSetup::default(), &[own]);
        assert!(!summary.to_json().contains("password"));

        let read = read_problem(&"lb-2".parse().unwrap(), &summary.problems[0]).unwrap();
        assert_eq!(read.message, "At peer lb-2, a folder is missing or closed: public.");
        assert_eq!(read.unserved, ["docs.example"]);
        assert_eq!(read.health, Some(HealthStatus::Degraded));
    }

    #[test]
    fn a_summary_fits_into_gossip_and_keeps_every_code_and_count() {
        let codes: Vec<_> = ProblemCode::ALL
            .iter()
            .filter(|code| cause_at_peer(**code).is_some())
            .collect();
        let mut problems = Vec::new();
        for code in &codes {
            for number in 0..100 {
                let name = format!("{number:0250}");
                problems.push(Problem {
                    unserved: vec![name.clone(); 3],
                    ..Problem::new(**code, "", "").named(name)
                });
            }
        }
        let setup = ServingSetup {
            folders: vec!["f".repeat(SETUP_BYTES_MAX - 100)],
            ..ServingSetup::default()
        };

        let summary = summarize_peer(setup, &problems);

        assert!(summary.setup.is_some() && summary.to_json().len() <= GOSSIP_VALUE_BYTES_MAX);
        for code in codes {
            let entries = summary.problems.iter().filter(|entry| entry.code == code.name());
            assert_eq!(
                entries
                    .map(|entry| entry.unserved.len() + entry.more_unserved)
                    .sum::<usize>(),
                300
            );
        }
    }
}
