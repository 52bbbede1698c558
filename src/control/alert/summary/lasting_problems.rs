//! The text of an alert about all problems with one code.

use evenkeel_core::model::{AlertSubject, PeerId, ProblemCode};

use super::{Affected, names_of};
use crate::alert::conditions::AlertInputs;
use crate::alert::conditions::lasting_problems::problems_of;
use crate::problems::{Problem, describe_at_peers, describe_subject, describe_unserved, join_names};

/// Maximum number of messages of problems that an alert quotes.
const MESSAGES_MAX: usize = 3;

/// Describes the cause, the peers and the unserved sites of the problems, and what to do.
pub(super) fn describe_problems(
    code: ProblemCode,
    subject: &AlertSubject,
    affected: &[Affected],
    inputs: &AlertInputs<'_>,
) -> String {
    let problems = problems_of(subject, &names_of(affected), inputs);
    let peers: Vec<PeerId> = sorted(problems.iter().flat_map(|problem| problem.peers.clone()).collect());
    let subjects = sorted(problems.iter().copied().map(describe_subject).collect());
    let (message, advice) = describe_at_peers(code, &peers, &subjects)
        .unwrap_or_else(|| describe_cluster_problems(code, &problems, affected, inputs));

    // Summaries count more sites than they name.
    let count_at = |peer: &PeerId| {
        let at_peer = problems.iter().filter(|problem| problem.peers.contains(peer));
        at_peer
            .map(|problem| problem.unserved_count())
            .fold(0, usize::saturating_add)
    };
    let unserved = sorted(problems.iter().flat_map(|problem| problem.unserved.clone()).collect());
    let count = peers.iter().map(count_at).fold(unserved.len(), usize::max);

    let mut sentences = vec![message, describe_unserved(&[], &unserved, count), advice];
    sentences.retain(|sentence| !sentence.is_empty());
    sentences.join(" ")
}

/// Returns the message and the advice for problems of the whole cluster.
fn describe_cluster_problems(
    code: ProblemCode,
    problems: &[&Problem],
    affected: &[Affected],
    inputs: &AlertInputs<'_>,
) -> (String, String) {
    let advice = problems
        .first()
        .map(|problem| problem.advice.clone())
        .unwrap_or_default();
    if code == ProblemCode::NodesMissing {
        // The messages quote the results of checks.
        let nodes = join_names(names_of(affected), affected.len());
        return (format!("No peer can confirm that these nodes are up: {nodes}."), advice);
    }

    let mut messages: Vec<String> = problems
        .iter()
        .take(MESSAGES_MAX)
        .map(|problem| problem.message.clone())
        .collect();
    if problems.len() > MESSAGES_MAX {
        messages.push(format!(
            "`evenkeel health` lists {} more.",
            problems.len() - MESSAGES_MAX
        ));
    }
    if code == ProblemCode::ServerDown {
        let spares = inputs
            .problems
            .current
            .iter()
            .filter(|problem| problem.code == ProblemCode::NoSpareServer);
        messages.extend(spares.take(MESSAGES_MAX).map(|problem| problem.message.clone()));
    }
    (messages.join(" "), advice)
}

fn sorted<T: Ord>(mut values: Vec<T>) -> Vec<T> {
    values.sort();
    values.dedup();
    values
}
