//! The arithmetic of quorums. It does not depend on the subject of a vote.

use evenkeel_core::model::{Electors, PeerId};

/// The quorum that a decision needs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum QuorumSize {
    /// More than half of the electors, so that any two quorums have a member in common.
    Majority,
    /// All electors. Before the first commit, a new cluster looks the same as one that lost its disks.
    All,
}

impl QuorumSize {
    /// Returns the size of the quorum among this number of electors.
    pub(super) fn votes_needed(self, elector_count: usize) -> usize {
        match self {
            Self::Majority => elector_count / 2 + 1,
            Self::All => elector_count,
        }
    }
}

/// The vote of one elector.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ElectorVote {
    Yes,
    No,
    Silent,
}

/// The state of a vote.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum VoteOutcome {
    /// Enough electors have agreed.
    Won,
    /// Too many electors have declined.
    Lost,
    /// The vote is still open.
    Pending,
}

/// Returns the state of a vote among `electors`.
pub(super) fn count_votes(
    electors: &Electors,
    need: QuorumSize,
    mut ballot: impl FnMut(&PeerId) -> ElectorVote,
) -> VoteOutcome {
    let mut yes = 0;
    let mut no = 0;
    for id in electors.iter() {
        match ballot(id) {
            ElectorVote::Yes => yes += 1,
            ElectorVote::No => no += 1,
            ElectorVote::Silent => {}
        }
    }

    let needed = need.votes_needed(electors.len());
    if yes >= needed {
        VoteOutcome::Won
    } else if electors.len() - no < needed {
        VoteOutcome::Lost
    } else {
        VoteOutcome::Pending
    }
}

/// Returns the latest moment that a quorum has reached, given the moment of each elector; `None` if too few have one.
pub(super) fn moment_reached_by_quorum<T: Copy + Ord>(
    electors: &Electors,
    need: QuorumSize,
    moment: impl FnMut(&PeerId) -> Option<T>,
) -> Option<T> {
    let mut moments: Vec<T> = electors.iter().filter_map(moment).collect();
    moments.sort_unstable();
    moments.iter().rev().nth(need.votes_needed(electors.len()) - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn electors(count: usize) -> Electors {
        Electors::new((0..count).map(|at| format!("p{at}").parse().unwrap())).unwrap()
    }

    #[test]
    fn a_majority_is_more_than_half() {
        let needs: Vec<_> = (1..=7).map(|count| QuorumSize::Majority.votes_needed(count)).collect();
        assert_eq!(needs, [1, 2, 2, 3, 3, 4, 4]);
        assert!((1..=7).all(|count| QuorumSize::All.votes_needed(count) == count));
    }

    /// Tests every split of one to seven electors into yes, no and no response.
    #[test]
    fn every_split_of_votes_has_the_right_outcome() {
        for count in 1..=7 {
            let electors = electors(count);
            for yes in 0..=count {
                for no in 0..=count - yes {
                    let ballot = |id: &PeerId| match id.as_str()[1..].parse::<usize>().unwrap() {
                        at if at < yes => ElectorVote::Yes,
                        at if at < yes + no => ElectorVote::No,
                        _ => ElectorVote::Silent,
                    };
                    let silent = count - yes - no;
                    let majority = match (2 * yes > count, 2 * (yes + silent) > count) {
                        (true, _) => VoteOutcome::Won,
                        (false, false) => VoteOutcome::Lost,
                        (false, true) => VoteOutcome::Pending,
                    };
                    assert_eq!(
                        count_votes(&electors, QuorumSize::Majority, ballot),
                        majority,
                        "{yes}:{no} of {count}"
                    );
                    let all = match (yes == count, no > 0) {
                        (true, _) => VoteOutcome::Won,
                        (false, true) => VoteOutcome::Lost,
                        (false, false) => VoteOutcome::Pending,
                    };
                    assert_eq!(
                        count_votes(&electors, QuorumSize::All, ballot),
                        all,
                        "{yes}:{no} of {count}"
                    );
                }
            }
        }
    }

    #[test]
    fn majorities_before_and_after_a_change_of_one_elector_overlap() {
        for count in 1..=7_usize {
            assert!(
                QuorumSize::Majority.votes_needed(count) + QuorumSize::Majority.votes_needed(count + 1) > count + 1,
                "{count}"
            );
        }
    }

    #[test]
    fn the_quorum_moment_is_the_latest_that_a_quorum_has_reached() {
        for (moments, majority, all) in [
            (&[Some(5)][..], Some(5), Some(5)),
            (&[Some(5), None], None, None),
            (&[Some(5), Some(3)], Some(3), Some(3)),
            (&[Some(5), Some(3), None], Some(3), None),
            (&[Some(5), Some(3), Some(9)], Some(5), Some(3)),
            (&[None, Some(3), Some(9), Some(4)], Some(3), None),
            (&[Some(1), Some(2), Some(3), Some(4), Some(5)], Some(3), Some(1)),
        ] {
            let electors = electors(moments.len());
            let moment = |id: &PeerId| moments[id.as_str()[1..].parse::<usize>().unwrap()];
            assert_eq!(
                moment_reached_by_quorum(&electors, QuorumSize::Majority, moment),
                majority,
                "{moments:?}"
            );
            assert_eq!(
                moment_reached_by_quorum(&electors, QuorumSize::All, moment),
                all,
                "{moments:?}"
            );
        }
    }
}
