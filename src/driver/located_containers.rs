//! Decides whether the address of a container may be used while no driver can locate the container.
//!
//! An engine changes the address of a container only when the container restarts. So during an outage of the driver, an
//! address stays valid until there is a sign of a restart. A peer that has just started did not see such signs, and
//! relies on other peers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_core::model::NodeKey;

use super::restart_watch::ConnectionHistory;

/// Time for which a connection of this peer to the container must last while another peer also sees no restart. Then
/// both are connected to the same container. The other peer may need several seconds to notice a restart and report it.
const PROOF_TIME: Duration = Duration::from_secs(15);
/// Time before the outage of a driver in which a failure of the node is a sign of a restart: the driver may have had no
/// time to report it.
const FAILURE_COUNTS_FOR: Duration = Duration::from_secs(10);

/// Signs of the location of a container, and of its restarts, at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct ContainerSigns {
    /// True if a driver finds the container at the address of the node now.
    pub is_located: bool,
    /// True if a driver reports that the container is not at this address.
    pub is_gone: bool,
    /// True if another peer has seen no restart since a driver located the container.
    pub is_unchanged_elsewhere: bool,
    /// True if health checks or requests of this peer fail.
    pub is_failing: bool,
    /// The connection that watches the container for a restart.
    pub connection: ConnectionHistory,
}

/// Certainty of this peer about the address of a container.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Knowledge {
    /// No driver has located the container since this peer started.
    #[default]
    None,
    /// The container has not restarted since a driver located it.
    Unchanged,
    /// The container may have restarted since a driver located it, and may have another address.
    Uncertain,
}

#[derive(Clone, Copy, Debug, Default)]
struct RememberedContainer {
    knowledge: Knowledge,
    /// True if a driver located the container in the last round.
    was_located: bool,
    /// Last time at which the node was seen failing.
    failed: Option<Instant>,
}

/// The containers that drivers located, by the key of their node at its address.
#[derive(Clone, Debug, Default)]
pub struct LocatedContainers(BTreeMap<NodeKey, RememberedContainer>);

impl LocatedContainers {
    /// Records the current signs about a node's container. Returns true if the address of the node may be used: a
    /// driver finds the container there, or the container has not restarted since a driver last did.
    pub fn update_and_check_address(&mut self, node: NodeKey, signs: ContainerSigns, now: Instant) -> bool {
        let container = self.0.entry(node).or_default();
        if signs.is_failing {
            container.failed = Some(now);
        }

        if signs.is_located {
            container.knowledge = Knowledge::Unchanged;
        } else if container.may_have_restarted(&signs, now) {
            container.knowledge = Knowledge::Uncertain;
        } else if signs.is_confirmed_by_other_peer(now) {
            container.knowledge = Knowledge::Unchanged;
        }
        container.was_located = signs.is_located;

        match container.knowledge {
            Knowledge::None => signs.is_unchanged_elsewhere,
            Knowledge::Unchanged => true,
            Knowledge::Uncertain => false,
        }
    }

    /// Returns true if the container has not restarted since a driver located it.
    pub fn has_not_restarted(&self, node: NodeKey) -> bool {
        self.0
            .get(&node)
            .is_some_and(|container| container.knowledge == Knowledge::Unchanged)
    }

    /// Returns true if this peer has not seen a driver locate the container, nor a sign of a restart.
    pub fn is_unknown(&self, node: NodeKey) -> bool {
        self.0
            .get(&node)
            .is_none_or(|container| container.knowledge == Knowledge::None)
    }

    /// Forgets the containers of all other nodes.
    pub fn retain(&mut self, is_kept: impl Fn(&NodeKey) -> bool) {
        self.0.retain(|node, _| is_kept(node));
    }
}

impl RememberedContainer {
    /// Returns true if there is a sign that this container, which no driver locates now, has restarted.
    fn may_have_restarted(&self, signs: &ContainerSigns, now: Instant) -> bool {
        if signs.is_gone || signs.connection.was_broken {
            return true;
        }

        // Only an unbroken connection to the container shows that a failure is not a restart.
        if signs.is_failing && signs.connection.unbroken_since.is_none() {
            return true;
        }

        // A failure just before the driver lost sight of the container may be a restart that it could not report.
        let failed_recently = self
            .failed
            .is_some_and(|time| now.saturating_duration_since(time) < FAILURE_COUNTS_FOR);
        self.was_located && failed_recently
    }
}

impl ContainerSigns {
    /// Returns true if another peer has seen no restart. That peer needs time to report a restart, so its report counts
    /// only once this peer has been connected to the container for [`PROOF_TIME`].
    fn is_confirmed_by_other_peer(&self, now: Instant) -> bool {
        let Some(connected_since) = self.connection.unbroken_since else {
            return false;
        };
        self.is_unchanged_elsewhere && now.saturating_duration_since(connected_since) >= PROOF_TIME
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    const LOCATED: ContainerSigns = ContainerSigns {
        is_located: true,
        is_gone: false,
        is_unchanged_elsewhere: false,
        is_failing: false,
        connection: ConnectionHistory {
            unbroken_since: None,
            was_broken: false,
            refused_at: None,
        },
    };
    const OUTAGE: ContainerSigns = ContainerSigns {
        is_located: false,
        ..LOCATED
    };
    const BROKEN: ContainerSigns = ContainerSigns {
        connection: ConnectionHistory {
            was_broken: true,
            ..OUTAGE.connection
        },
        ..OUTAGE
    };

    fn node() -> NodeKey {
        NodeKey::from_bytes([1; 6])
    }

    /// Applies signs, each after a number of seconds, and returns whether the address may be used after each.
    fn run(steps: &[(u64, ContainerSigns)]) -> Vec<bool> {
        let (mut now, mut memory) = (sys::now(), LocatedContainers::default());
        let mut apply = |(after_s, signs): &(u64, ContainerSigns)| {
            now += Duration::from_secs(*after_s);
            memory.update_and_check_address(node(), *signs, now)
        };
        steps.iter().map(&mut apply).collect()
    }

    #[test]
    fn an_address_stays_valid_without_a_driver_until_a_sign_of_a_restart() {
        let failing = ContainerSigns {
            is_failing: true,
            ..OUTAGE
        };
        let gone = ContainerSigns {
            is_gone: true,
            ..OUTAGE
        };
        assert_eq!(
            run(&[(0, LOCATED), (1, OUTAGE), (9_999, OUTAGE)]),
            [true, true, true],
            "as during an upgrade"
        );
        for sign in [BROKEN, failing, gone] {
            let steps = [
                (0, LOCATED),
                (30, OUTAGE),
                (30, sign),
                (9_999, OUTAGE),
                (1, LOCATED),
                (30, OUTAGE),
            ];
            assert_eq!(run(&steps), [true, true, false, false, true, true], "{sign:?}");
        }
        let watched = ConnectionHistory {
            unbroken_since: Some(sys::now()),
            ..ConnectionHistory::default()
        };
        let busy = ContainerSigns {
            connection: watched,
            ..failing
        };
        assert_eq!(
            run(&[(0, LOCATED), (1, OUTAGE), (9, busy)]),
            [true, true, true],
            "its connection still works"
        );
    }

    #[test]
    fn a_failure_shortly_before_an_outage_is_a_sign_of_a_restart() {
        let failing = ContainerSigns {
            is_failing: true,
            ..LOCATED
        };
        assert_eq!(run(&[(0, failing), (9, OUTAGE)]), [true, false]);
        assert_eq!(
            run(&[(0, failing), (10, OUTAGE)]),
            [true, true],
            "the driver has located it since"
        );
    }

    #[test]
    fn a_new_peer_relies_on_the_knowledge_of_others_until_it_has_its_own() {
        let start = sys::now();
        let elsewhere = ContainerSigns {
            is_unchanged_elsewhere: true,
            ..OUTAGE
        };
        assert_eq!(run(&[(0, OUTAGE), (99, elsewhere), (1, OUTAGE)]), [false, true, false]);

        let unbroken = ConnectionHistory {
            unbroken_since: Some(start),
            ..ConnectionHistory::default()
        };
        let connected = ContainerSigns {
            connection: unbroken,
            ..elsewhere
        };
        let mut memory = LocatedContainers::default();
        let mut apply = |after: Duration, signs| memory.update_and_check_address(node(), signs, start + after);
        assert!(!apply(Duration::ZERO, BROKEN) && !apply(Duration::from_secs(1), elsewhere));
        assert!(
            !apply(Duration::from_secs(14), connected),
            "the other peer may not have noticed the restart yet"
        );
        assert!(apply(PROOF_TIME, connected) && apply(PROOF_TIME, OUTAGE));
        assert!(memory.has_not_restarted(node()));
        memory.retain(|_| false);
        assert!(!memory.has_not_restarted(node()));
    }
}
