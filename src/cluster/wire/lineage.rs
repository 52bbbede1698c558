//! The lineage of a data folder: the runs of its peer, and how far each has come. A folder that was restored from a
//! snapshot or copied from another machine lacks something that the other peers remember.

use evenkeel_core::model::bounds::ELECTION_BYTES_MAX;
use evenkeel_core::model::{ClusterId, Revision, Term};
use serde::{Deserialize, Serialize};

use super::codec::{WireError, decode, encode};
use super::frame::Kind;

/// Number of runs that a lineage keeps. A copy is noticed if it meets its cluster within this many starts.
const RUNS_MAX: usize = 24;

/// The progress of one run of a peer, as its ballot on disk shows it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RunMark {
    /// The number of the run: its start in milliseconds since 1970, but higher than that of the run before.
    pub run: u64,
    /// The term of the ballot.
    pub term: Term,
    /// The committed revision of the ballot.
    pub revision: Revision,
}

/// The last runs on one data folder, the oldest first.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Lineage(Vec<RunMark>);

impl Lineage {
    /// Returns the mark of the last run.
    pub fn last(&self) -> Option<RunMark> {
        self.0.last().copied()
    }

    /// Records how far the last run has come. Returns true if that has changed.
    pub fn advance(&mut self, term: Term, revision: Revision) -> bool {
        let Some(last) = self.0.last_mut() else { return false };
        let before = std::mem::replace(
            last,
            RunMark {
                term,
                revision,
                ..*last
            },
        );
        before != *last
    }

    /// Adds a mark for the runs before the first recorded one, such as those of version 0.3. Otherwise a snapshot of that
    /// time would look like a new disk, which has forgotten all runs.
    pub fn add_unrecorded_runs(&mut self) {
        if self.0.is_empty() {
            self.begin_run(0);
        }
    }

    /// Adds a run, which begins where the last one has ended.
    pub fn begin_run(&mut self, now_ms: u64) {
        let last = self.last();
        self.0.push(RunMark {
            run: last.map_or(now_ms, |last| now_ms.max(last.run.saturating_add(1))),
            term: last.map(|last| last.term).unwrap_or_default(),
            revision: last.map(|last| last.revision).unwrap_or_default(),
        });
        self.0.drain(..self.0.len().saturating_sub(RUNS_MAX));
    }

    /// Replaces all runs by a new one, because the ballot has begun again. Its number is above `remembered`.
    pub fn begin_again(&mut self, remembered: u64, now_ms: u64) {
        self.begin_run(now_ms.max(remembered.saturating_add(1)));
        self.0.drain(..self.0.len() - 1);
        self.advance(Term::ZERO, Revision::ZERO);
    }

    /// Returns false if another peer remembers something that this folder has not seen.
    pub fn includes(&self, remembered: RunMark) -> bool {
        match self.0.iter().find(|mark| mark.run == remembered.run) {
            Some(mark) => mark.term >= remembered.term && mark.revision >= remembered.revision,
            // An earlier run was on a disk that is lost, or has left the list.
            None => self.0.first().is_none_or(|first| remembered.run < first.run),
        }
    }
}

/// A message about the lineage of a data folder. Add new variants at the end.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum LineageMessage {
    /// The lineage of the sender.
    Announcement {
        /// The cluster of the sender.
        cluster: ClusterId,
        /// The runs of the sender, up to the present one.
        lineage: Lineage,
        /// True if the sender votes. Only then is its progress worth remembering.
        is_elector: bool,
    },
    /// The response to an announcement.
    Recollection {
        /// The last run in the announcement.
        run: u64,
        /// The newest mark that the sender remembers of the receiver.
        mark: Option<RunMark>,
    },
}

impl LineageMessage {
    /// Encodes the message about a lineage.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::Lineage.encode_message(&encode::<ELECTION_BYTES_MAX>(self)?))
    }

    /// Decodes a message about a lineage.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, ELECTION_BYTES_MAX>(Kind::Lineage.expect_body(message)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a lineage after one more run, which has reached this revision in term 1.
    fn after_run(mut lineage: Lineage, now_ms: u64, revision: u64) -> Lineage {
        lineage.begin_run(now_ms);
        lineage.advance(Term::new(1).unwrap(), Revision::new(revision).unwrap());
        lineage
    }

    #[test]
    fn a_snapshot_lacks_later_revisions_and_later_runs() {
        let snapshot = after_run(Lineage::default(), 100, 7);
        let later_revision = after_run(Lineage::default(), 100, 8).last().unwrap();
        let later_run = after_run(snapshot.clone(), 200, 7).last().unwrap();

        // The copy makes changes of its own, which must not hide what it has missed.
        let restored = after_run(snapshot.clone(), 300, 50);
        assert!(restored.includes(snapshot.last().unwrap()));
        assert!(!restored.includes(later_revision));
        assert!(!restored.includes(later_run));
    }

    #[test]
    fn a_folder_includes_its_own_past_whatever_its_clock_does() {
        let mut lineage = Lineage::default();
        let mut marks = Vec::new();
        for revision in 1..100 {
            lineage = after_run(lineage, 1_000 - revision * 7 % 13, revision);
            marks.extend(lineage.last());
            assert!(marks.iter().all(|mark| lineage.includes(*mark)), "{lineage:?}");
        }
        assert_eq!(lineage.0.len(), RUNS_MAX);
    }

    #[test]
    fn a_new_beginning_includes_what_was_remembered() {
        let remembered = after_run(Lineage::default(), 5_000, 9).last().unwrap();
        let mut lineage = after_run(Lineage::default(), 100, 1);
        assert!(!lineage.includes(remembered));

        lineage.begin_again(remembered.run, 200);
        assert!(lineage.includes(remembered));
    }
}
