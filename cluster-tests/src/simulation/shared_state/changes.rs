//! The changes of one user, ban or maintenance, and the values that may result from them. It knows only what clients have seen.

use std::fmt;
use std::time::Duration;

/// A request to set a value, or to remove it.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) value: Option<u32>,
    pub(super) peer: usize,
    /// The value at that peer just before.
    pub(super) shown: Option<u32>,
    pub(super) began: Duration,
    /// The time of the confirmation; `None`: the change may or may not have taken effect.
    pub(super) ended: Option<Duration>,
    /// The wall clock of the peer.
    pub(super) clock_ms: u64,
    /// The peers on whose disks the change is, if it was confirmed.
    pub(super) holders: Vec<usize>,
}

/// The rules that apply, and the state of the peers.
pub(super) struct Rules<'a> {
    /// True if a removal wins over a change that has not seen it.
    pub(super) removal_wins: bool,
    /// True if otherwise the later change by the clocks wins.
    pub(super) later_wins: bool,
    pub(super) is_connected: &'a dyn Fn(usize) -> bool,
    pub(super) was_wiped_since: &'a dyn Fn(usize, Duration) -> bool,
    /// The peer that knows of changes, and does not have their values.
    pub(super) witness: Option<usize>,
}

impl Rules<'_> {
    /// Returns the peers whose disks still have a change.
    fn holders(&self, change: &Change) -> impl Iterator<Item = usize> {
        let holders = change.holders.iter().copied().filter(|_| change.ended.is_some());
        holders.filter(|peer| !(self.was_wiped_since)(*peer, change.began))
    }

    /// Returns true if the connected peers have to know of a change.
    fn is_known(&self, change: &Change) -> bool {
        self.holders(change).any(self.is_connected)
    }
}

/// All changes of one key in a round, in the order of their requests.
#[derive(Debug, Default)]
pub(super) struct Changes(pub(super) Vec<Change>);

impl Changes {
    /// Returns true if the connected peers may agree on this value.
    pub(super) fn allow(&self, value: Option<u32>, rules: &Rules<'_>) -> bool {
        // A user is refused if the peers have only heard of the password from the witness.
        let may_lack_value = |change: &Change| {
            let has_value = |peer: usize| (rules.is_connected)(peer) && Some(peer) != rules.witness;
            rules.witness.is_some() && !rules.holders(change).any(has_value)
        };
        let gives = |change: &Change| change.value == value || value.is_none() && may_lack_value(change);
        let is_unset = value.is_none() && !self.0.iter().any(|change| rules.is_known(change));
        is_unset || (0..self.0.len()).any(|at| gives(&self.0[at]) && !self.must_lose(at, rules))
    }

    fn must_lose(&self, position: usize, rules: &Rules<'_>) -> bool {
        let change = &self.0[position];
        let known = || {
            self.0
                .iter()
                .enumerate()
                .filter(|(at, other)| *at != position && rules.is_known(other))
        };
        if self
            .successors(position, rules)
            .iter()
            .any(|successor| rules.is_known(successor))
        {
            return true;
        }
        if rules.removal_wins && change.value.is_none() {
            return false;
        }
        // Only a peer that shows no user can have seen the removal.
        let stands = |at: usize| {
            !self.0[at + 1..]
                .iter()
                .any(|later| later.value.is_some() && later.shown.is_none())
        };
        if rules.removal_wins && known().any(|(at, other)| other.value.is_none() && stands(at)) {
            return true;
        }
        // A later change may be replaced by one from a peer whose clock is behind.
        let is_later = |at: usize| self.0[at..].iter().all(|later| later.clock_ms > change.clock_ms);
        rules.later_wins && known().any(|(at, _)| at > position && is_later(at))
    }

    /// Returns the changes that have certainly seen this one, or one of its successors.
    fn successors(&self, position: usize, rules: &Rules<'_>) -> Vec<&Change> {
        let is_unique =
            |value: Option<u32>| value.is_some() && self.0.iter().filter(|of| of.value == value).count() == 1;
        let mut chain = vec![&self.0[position]];
        for later in &self.0[position + 1..] {
            let has_seen = |earlier: &&Change| {
                let has_arrived =
                    earlier.ended <= Some(later.began) && rules.holders(earlier).any(|of| of == later.peer);
                has_arrived || later.shown == earlier.value && is_unique(earlier.value)
            };
            if chain.iter().any(has_seen) {
                chain.push(later);
            }
        }
        chain.split_off(1)
    }
}

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|change| write!(f, "\n    {change:?}"))
    }
}
