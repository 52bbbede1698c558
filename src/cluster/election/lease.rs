//! The lease of the leader: its permission to act.

use evenkeel_core::model::{Revision, Term};

use crate::election::clock::{BootTime, ClockReading};
use crate::election::machine::{Election, ElectionRole};

/// The permission to act as the leader: until it expires, no other leader can be elected. It is requested again before
/// every effect, and the effect carries the term.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LeaderLease {
    /// Term of the leader. It fences the effects of this permission.
    pub term: Term,
    /// End of the permission, on the clock that includes suspended time.
    pub until: BootTime,
    /// The newest revision that this leader has accepted. Decisions based on an older one are outdated.
    pub accepted: Revision,
}

/// Share of the minimum election timeout that a leader uses. The rest allows for clocks that run at different speeds.
const SHARE: f64 = 0.9;

impl Election {
    /// Returns the permission to act as the leader now; `None` if this peer does not have it. A majority has responded
    /// to a heartbeat, and each of these peers grants no votes for the minimum election timeout after it received the
    /// heartbeat, which was after it was sent.
    pub fn leader_lease(&self, now: ClockReading) -> Option<LeaderLease> {
        let ElectionRole::Leader(leader) = &self.role else {
            return None;
        };
        if !leader.has_committed {
            return None;
        }

        let confirmed_at = if self.leads_as_sole_elector() {
            // This peer alone is the majority, and it grants no votes while it leads.
            now.boot_time()
        } else {
            self.acknowledged_heartbeat_sent_at(self.last_heartbeat_sent_at()?)?
        };
        let until = confirmed_at.after(self.settings.timing.min_timeout.get().mul_f64(SHARE));
        let accepted = self.ballots.latest.accepted_entry_id().revision;
        (now.boot_time() < until).then_some(LeaderLease {
            term: self.term(),
            until,
            accepted,
        })
    }
}
