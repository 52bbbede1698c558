//! Combines the votes of many observers into one verdict. Every peer computes it with this function from the reports
//! that it has received; no leader is involved.

use std::time::Duration;

use crate::model::{Health, Verdict};

/// Time for which the last verdict on a node remains valid without any votes. A peer that loses contact with all others
/// for a moment keeps their verdict; after a longer time it relies on its own observations.
pub const HOLD: Duration = Duration::from_secs(30);

/// Minimum number of nodes that a peer must observe before its votes can be ignored as doubtful.
const DOUBTFUL_NODES_MIN: usize = 3;

/// The vote of an observer on the health of a node. It is fresh, and the observer is not doubtful.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HealthVote {
    /// Health of the node according to this observer.
    pub health: Health,
    /// True if the observer has ever received a good response from this address.
    pub reached_before: bool,
}

/// Last verdict on a node that was based on votes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LastVerdict {
    /// The last verdict that was based on votes.
    pub verdict: Verdict,
    /// Time since the last vote on the node.
    pub silent: Duration,
}

/// Returns the verdict on a node: the lower median of the votes, with up < degraded < down. A tie favors the node, so
/// among two or more votes a single vote of down never takes a node down. A vote of down counts only from a peer that
/// has reached the address before, unless no peer has: a peer that never reached it may have no route to it.
///
/// Without votes the last verdict remains valid for [`HOLD`]. After that only `local` counts, the result of this peer's
/// own traffic and probes.
pub fn combine_votes(votes: &[HealthVote], last: Option<LastVerdict>, local: Option<Health>) -> Verdict {
    if let Some(verdict) = lower_median(votes) {
        return verdict;
    }

    match last {
        Some(last) if last.silent < HOLD => last.verdict,
        _ => local.map_or(Verdict::Unknown, Verdict::from),
    }
}

/// Returns the best verdict that at least half of the valid votes support, or `None` if there are no votes.
fn lower_median(votes: &[HealthVote]) -> Option<Verdict> {
    let any_peer_reached = votes.iter().any(|vote| vote.reached_before);
    let mut up = 0;
    let mut degraded = 0;
    let mut down = 0;
    for vote in votes {
        let may_lack_route = any_peer_reached && !vote.reached_before;
        match vote.health {
            Health::Up => up += 1,
            Health::Degraded => degraded += 1,
            Health::Down if may_lack_route => {}
            Health::Down => down += 1,
        }
    }

    if up + degraded + down == 0 {
        None
    } else if up >= degraded + down {
        Some(Verdict::Up)
    } else if up + degraded >= down {
        Some(Verdict::Degraded)
    } else {
        Some(Verdict::Down)
    }
}

/// Counts how often each peer's votes contradict those of the others, over many nodes. Tallies of pools can be added
/// up, so a changed vote requires a recount of its own pool only.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct VoteTally(Vec<ObserverRecord>);

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct ObserverRecord {
    observed: usize,
    contradicted: usize,
}

impl VoteTally {
    /// Counts the votes on one node: pairs of a peer, by its slot, and its vote.
    pub fn add_votes(&mut self, votes: &[(usize, Health)]) {
        for (peer, contradicted) in contradictions_by_peer(votes) {
            let record = self.record_mut(peer);
            record.observed += 1;
            record.contradicted += contradicted;
        }
    }

    /// Reverses [`VoteTally::add_votes`] for the votes on one node.
    pub fn remove_votes(&mut self, votes: &[(usize, Health)]) {
        for (peer, contradicted) in contradictions_by_peer(votes) {
            let record = self.record_mut(peer);
            record.observed -= 1;
            record.contradicted -= contradicted;
        }
        while self.0.pop_if(|last| *last == ObserverRecord::default()).is_some() {}
    }

    /// Adds the tally of another pool's votes.
    pub fn add(&mut self, part: &Self) {
        for (peer, theirs) in part.0.iter().enumerate() {
            let record = self.record_mut(peer);
            record.observed += theirs.observed;
            record.contradicted += theirs.contradicted;
        }
    }

    /// Returns the peers whose votes are ignored because they contradict all others: a peer observes at least three
    /// nodes, and votes down on more than half of them while a majority of the other votes says up. If that applies to
    /// more than half of the peers, returns none, because the nodes are then more likely to be at fault.
    pub fn doubtful(&self) -> Vec<usize> {
        let contradicts_all = |record: &ObserverRecord| {
            record.observed >= DOUBTFUL_NODES_MIN && record.contradicted * 2 > record.observed
        };
        let peers = self.0.iter().filter(|record| record.observed > 0).count();
        let records = self.0.iter().enumerate();
        let doubtful: Vec<usize> = records
            .filter(|(_, record)| contradicts_all(record))
            .map(|(peer, _)| peer)
            .collect();
        if doubtful.len() * 2 > peers {
            Vec::new()
        } else {
            doubtful
        }
    }

    fn record_mut(&mut self, peer: usize) -> &mut ObserverRecord {
        if peer >= self.0.len() {
            self.0.resize(peer + 1, ObserverRecord::default());
        }
        &mut self.0[peer]
    }
}

/// Returns each peer that voted on a node, with 1 if the other votes contradict its vote of down, else with 0.
fn contradictions_by_peer(votes: &[(usize, Health)]) -> impl Iterator<Item = (usize, usize)> {
    let up = votes.iter().filter(|(_, health)| *health == Health::Up).count();
    // A vote of down is no vote of up, so all votes of up come from other peers.
    let others_vote_up = up * 2 > votes.len().saturating_sub(1);
    votes
        .iter()
        .map(move |&(peer, health)| (peer, usize::from(health == Health::Down && others_vote_up)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses votes: `U` is up, `G` degraded and `D` down. Lower case letters are votes of peers that
    /// never reached the node.
    fn votes(text: &str) -> Vec<HealthVote> {
        text.chars()
            .map(|c| HealthVote {
                health: match c.to_ascii_uppercase() {
                    'U' => Health::Up,
                    'G' => Health::Degraded,
                    _ => Health::Down,
                },
                reached_before: c.is_ascii_uppercase(),
            })
            .collect()
    }

    #[test]
    fn the_majority_of_votes_determines_the_verdict() {
        for (text, expected) in [
            ("U", Verdict::Up),
            ("G", Verdict::Degraded),
            ("D", Verdict::Down),
            // The only observer has never reached the node.
            ("d", Verdict::Down),
            // Ties favor the node.
            ("UD", Verdict::Up),
            ("GD", Verdict::Degraded),
            ("UG", Verdict::Up),
            ("DD", Verdict::Down),
            ("UDD", Verdict::Down),
            ("UUD", Verdict::Up),
            ("UGD", Verdict::Degraded),
            ("UUDD", Verdict::Up),
            // Peers that never reached the node do not outvote one that did.
            ("Udd", Verdict::Up),
            ("Gddd", Verdict::Degraded),
            ("Dd", Verdict::Down),
            ("dd", Verdict::Down),
        ] {
            assert_eq!(combine_votes(&votes(text), None, None), expected, "{text}");
        }
    }

    #[test]
    fn the_verdict_down_needs_a_majority() {
        for peers in 1..=7_usize {
            for downs in 0..=peers {
                let text: String = (0..peers).map(|i| if i < downs { 'D' } else { 'U' }).collect();
                let expected = if downs * 2 > peers && downs >= peers.min(2) {
                    Verdict::Down
                } else {
                    Verdict::Up
                };
                assert_eq!(combine_votes(&votes(&text), None, None), expected, "{text}");
            }
        }
    }

    #[test]
    fn without_votes_the_last_verdict_expires_after_30_seconds() {
        let last = |seconds| {
            Some(LastVerdict {
                verdict: Verdict::Up,
                silent: Duration::from_secs(seconds),
            })
        };
        for (last, local, expected) in [
            (None, None, Verdict::Unknown),
            (last(0), Some(Health::Down), Verdict::Up),
            (last(29), None, Verdict::Up),
            (last(30), None, Verdict::Unknown),
            (last(30), Some(Health::Down), Verdict::Down),
        ] {
            assert_eq!(combine_votes(&[], last, local), expected, "{last:?} {local:?}");
        }
    }

    /// Returns the doubtful peers. Each peer has one line with a vote for each node; `-` is no vote.
    fn doubtful_of(peers: &[&str]) -> Vec<usize> {
        let mut total = VoteTally::default();
        for node in 0..peers[0].len() {
            let votes = peers.iter().map(|line| line.as_bytes()[node] as char).enumerate();
            let votes: Vec<(usize, Health)> = votes
                .filter(|(_, c)| *c != '-')
                .map(|(peer, c)| (peer, health_of(c)))
                .collect();
            // Each node has its own tally, as if it were the only one in its pool.
            let mut tally = VoteTally::default();
            tally.add_votes(&votes);
            total.add(&tally);
        }
        total.doubtful()
    }

    fn health_of(c: char) -> Health {
        votes(&c.to_string())[0].health
    }

    #[test]
    fn a_peer_that_disagrees_on_most_nodes_is_doubtful() {
        for (peers, expected) in [
            (&["UUUU", "UUUU", "DDDU"][..], &[2][..]),
            // The peer disagrees on only half of its nodes.
            (&["UUUU", "UUUU", "DDUU"], &[]),
            // Two nodes are too few.
            (&["UU", "UU", "DD"], &[]),
            // Most peers agree that the nodes are down.
            (&["DDDD", "DDDD", "DDDD"], &[]),
            (&["UUUU", "DDDD", "DDDD"], &[]),
            // If two peers disagree, one of them is doubtful.
            (&["UUU", "DDD"], &[1]),
            // No other peer votes on these nodes.
            (&["DDD---", "---UUU"], &[]),
            (&["DDD"], &[]),
        ] {
            assert_eq!(doubtful_of(peers), expected, "{peers:?}");
        }
    }

    #[test]
    fn no_peer_is_doubtful_if_most_would_be() {
        // Each of the first three peers is the only one with three votes for down.
        assert_eq!(doubtful_of(&["DDDUU----", "UUUUUUUUU", "UUUUUUUUU", "UUUUUUUUU"]), [0]);
        assert!(doubtful_of(&["DDDUU----", "---DDDUU-", "UU----DDD", "UUUUUUUUU"]).is_empty());
    }

    #[test]
    fn only_the_peer_that_reaches_no_node_is_doubtful() {
        for peers in 2..=7 {
            let mut lines = vec!["UUUUUUUU"; peers];
            lines[peers - 1] = "DDDDDDDD";
            assert_eq!(doubtful_of(&lines), [peers - 1], "{peers} peers");
        }
    }
}
