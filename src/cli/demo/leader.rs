//! Messages about the leader, at the start and after each change.

use evenkeel_core::model::{PeerId, Term};

/// Number of consecutive checks without a leader after which the demo reports that there is none. An election takes
/// fewer.
const ROUNDS_WITHOUT_LEADER: u32 = 20;

/// Reports changes of the leader in the demo.
#[derive(Debug, Default)]
pub(super) struct LeaderReporter {
    last_reported: Option<(Term, PeerId)>,
    rounds_without_leader: u32,
}

impl LeaderReporter {
    /// Returns a message if the current leader, as known to any peer, differs from the last reported one.
    pub(super) fn message_if_changed(&mut self, leader: Option<(Term, PeerId)>) -> Option<String> {
        match leader {
            Some((term, id)) => self.record_leader(term, id),
            None => self.record_missing_leader(),
        }
    }

    /// Counts a round without a leader. Returns a message only once, after `ROUNDS_WITHOUT_LEADER` rounds.
    fn record_missing_leader(&mut self) -> Option<String> {
        self.rounds_without_leader = self.rounds_without_leader.saturating_add(1);
        if self.rounds_without_leader != ROUNDS_WITHOUT_LEADER {
            return None;
        }
        Some("no leader: the catalog cannot be changed; traffic is not affected".to_owned())
    }

    /// Records a round with a leader. Returns a message if the term is new, or if the last message was "no leader".
    fn record_leader(&mut self, term: Term, id: PeerId) -> Option<String> {
        let has_reported_no_leader = self.rounds_without_leader >= ROUNDS_WITHOUT_LEADER;
        self.rounds_without_leader = 0;

        // A peer that does not know the latest leader yet may still report the previous one.
        let is_new_term = self
            .last_reported
            .as_ref()
            .is_none_or(|(last_term, _)| term > *last_term);
        let needs_message = is_new_term || has_reported_no_leader;
        if !needs_message {
            return None;
        }

        let line = match &self.last_reported {
            Some((_, previous)) if *previous != id => format!("{id}  is the leader in term {term}, after {previous}"),
            _ => format!("{id}  is the leader in term {term}"),
        };
        self.last_reported = Some((term, id));
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader_of_term(term: u64, id: &str) -> Option<(Term, PeerId)> {
        Some((Term::new(term)?, id.parse().unwrap()))
    }

    #[test]
    fn each_leader_is_reported_once_with_its_predecessor() {
        let mut reporter = LeaderReporter::default();
        assert_eq!(reporter.message_if_changed(None), None);
        assert_eq!(
            reporter.message_if_changed(leader_of_term(1, "a")).as_deref(),
            Some("a  is the leader in term 1")
        );
        assert_eq!(reporter.message_if_changed(leader_of_term(1, "a")), None);
        assert_eq!(reporter.message_if_changed(None), None, "an election is running");
        assert_eq!(
            reporter.message_if_changed(leader_of_term(2, "b")).as_deref(),
            Some("b  is the leader in term 2, after a")
        );
        assert_eq!(
            reporter.message_if_changed(leader_of_term(1, "a")),
            None,
            "the report of a peer that is behind"
        );
        assert_eq!(
            reporter.message_if_changed(leader_of_term(3, "b")).as_deref(),
            Some("b  is the leader in term 3")
        );
    }

    #[test]
    fn a_long_time_without_a_leader_is_reported_once() {
        let mut reporter = LeaderReporter::default();
        reporter.message_if_changed(leader_of_term(1, "a"));
        let lines: Vec<String> = (0..10 * ROUNDS_WITHOUT_LEADER)
            .filter_map(|_| reporter.message_if_changed(None))
            .collect();
        assert_eq!(
            lines,
            ["no leader: the catalog cannot be changed; traffic is not affected"]
        );
        assert_eq!(
            reporter.message_if_changed(leader_of_term(1, "a")).as_deref(),
            Some("a  is the leader in term 1")
        );
    }
}
