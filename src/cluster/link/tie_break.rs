//! The choice between two connections to the same peer. Both peers must make the same decision without communication.

use evenkeel_core::model::PeerId;

use crate::wire::RejectReason;

/// The side that dialed a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ConnectionSide {
    /// This peer dialed.
    Dialed,
    /// The other peer dialed.
    Accepted,
}

/// The properties of a connection that decide whether it stays.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct CompetingConnection {
    pub(super) side: ConnectionSide,
    pub(super) incarnation: u64,
}

/// The decision about a new connection to a peer that is already linked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ConnectionChoice {
    /// The new connection replaces the old one.
    Replace,
    /// The old connection is pinged. If it still works, the new one is rejected for this reason; otherwise it replaces
    /// the old one.
    IfOldIsDead(RejectReason),
}

/// Decides between the connection `old` and the connection `new` to the peer `other`.
///
/// - Different incarnations: the one that is alive keeps the id. That may be the lower incarnation, if a process was
///   restarted on a machine without its data.
/// - Same incarnation, dialed from the same side again: that side has lost the old connection, so the new one stays.
/// - Same incarnation, dialed from both sides: the connection that the peer with the lower id dialed stays.
pub(super) fn choose_connection(
    own: &PeerId,
    other: &PeerId,
    old: CompetingConnection,
    new: CompetingConnection,
) -> ConnectionChoice {
    let preferred = if own < other {
        ConnectionSide::Dialed
    } else {
        ConnectionSide::Accepted
    };
    if old.incarnation != new.incarnation {
        ConnectionChoice::IfOldIsDead(RejectReason::IdTaken)
    } else if new.side == old.side || new.side == preferred {
        ConnectionChoice::Replace
    } else {
        ConnectionChoice::IfOldIsDead(RejectReason::Duplicate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_choice_between_two_connections_depends_on_side_and_incarnation() {
        use ConnectionSide::{Accepted, Dialed};
        let duplicate = ConnectionChoice::IfOldIsDead(RejectReason::Duplicate);
        let id_taken = ConnectionChoice::IfOldIsDead(RejectReason::IdTaken);
        let [ams, waw] = ["ams", "waw"].map(|id| id.parse::<PeerId>().unwrap());
        for (own, other, old, new, expected) in [
            (&ams, &waw, (Accepted, 1), (Dialed, 1), ConnectionChoice::Replace),
            (&ams, &waw, (Dialed, 1), (Accepted, 1), duplicate),
            (&waw, &ams, (Accepted, 1), (Dialed, 1), duplicate),
            (&waw, &ams, (Dialed, 1), (Accepted, 1), ConnectionChoice::Replace),
            (&ams, &waw, (Accepted, 1), (Accepted, 1), ConnectionChoice::Replace),
            (&waw, &ams, (Dialed, 1), (Dialed, 1), ConnectionChoice::Replace),
            (&ams, &waw, (Accepted, 1), (Accepted, 2), id_taken),
            (&ams, &waw, (Accepted, 2), (Accepted, 1), id_taken),
            (&waw, &ams, (Dialed, 1), (Accepted, 2), id_taken),
        ] {
            let connection = |(side, incarnation)| CompetingConnection { side, incarnation };
            assert_eq!(
                choose_connection(own, other, connection(old), connection(new)),
                expected,
                "{own} {other} {old:?} {new:?}"
            );
        }
    }

    /// Two peers that dial each other keep the same connection, whichever one each of them sees first.
    #[test]
    fn both_peers_keep_the_same_connection() {
        let [ams, waw] = ["ams", "waw"].map(|id| id.parse::<PeerId>().unwrap());
        let connection = |side| CompetingConnection { side, incarnation: 1 };
        let (by_ams, by_waw) = (
            (ConnectionSide::Dialed, ConnectionSide::Accepted),
            (ConnectionSide::Accepted, ConnectionSide::Dialed),
        );
        for (old, new, keeps_new) in [(by_ams, by_waw, false), (by_waw, by_ams, true)] {
            let at_ams = choose_connection(&ams, &waw, connection(old.0), connection(new.0));
            let at_waw = choose_connection(&waw, &ams, connection(old.1), connection(new.1));
            assert_eq!(at_ams == ConnectionChoice::Replace, keeps_new);
            assert_eq!(at_waw == ConnectionChoice::Replace, keeps_new);
        }
    }
}
