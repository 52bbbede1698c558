//! The trunks that lead to one node, and the choice among them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};

use crate::model::PeerId;
use crate::peer_trunk::{PeerTrunk, TRUNK_WAIT_MAX};

/// Time for which a carrier is avoided after it got no connection to the node. Its health checks take over meanwhile.
const AVOIDED_FOR: Duration = Duration::from_secs(30);

/// The trunks to the peers that carry connections to a node.
#[derive(Debug, Default)]
pub struct NodeTrunks {
    list: ArcSwap<Vec<Arc<dyn PeerTrunk>>>,
    avoided: ArcSwapOption<AvoidedCarrier>,
}

/// The last carrier that got no connection to the node.
#[derive(Debug)]
struct AvoidedCarrier {
    peer: PeerId,
    until: Instant,
}

impl NodeTrunks {
    pub(super) fn replace(&self, trunks: Vec<Arc<dyn PeerTrunk>>, now: Instant) {
        self.list.store(Arc::new(trunks));
        if self.avoided.load_full().is_some_and(|avoided| now >= avoided.until) {
            self.avoided.store(None);
        }
    }

    pub(super) fn best(&self) -> Option<Arc<dyn PeerTrunk>> {
        let list = self.list.load();
        list.iter()
            .filter(|trunk| trunk.takes_requests())
            .min_by_key(|trunk| (self.is_avoided(trunk.peer()), trunk.streams()))
            .cloned()
    }

    /// Returns true if no trunk takes requests, but a silent one is still worth waiting for.
    pub fn is_stalled(&self) -> bool {
        let may_return = |trunk: &Arc<dyn PeerTrunk>| {
            !trunk.is_retired() && trunk.silence().is_some_and(|silence| silence < TRUNK_WAIT_MAX)
        };
        let list = self.list.load();
        list.iter().any(may_return) && !list.iter().any(|trunk| trunk.takes_requests())
    }

    /// Returns the longest [`PeerTrunk::detection_time`] of the trunks.
    pub fn detection_time(&self) -> Duration {
        let list = self.list.load();
        list.iter()
            .map(|trunk| trunk.detection_time())
            .max()
            .unwrap_or_default()
    }

    /// Prefers other carriers for a while, because this one got no connection to the node.
    pub fn avoid(&self, carrier: &PeerId, now: Instant) {
        self.avoided.store(Some(Arc::new(AvoidedCarrier {
            peer: carrier.clone(),
            until: now + AVOIDED_FOR,
        })));
    }

    /// Returns true if a carrier got no connection to the node lately, and another one takes the next connection.
    pub fn has_spare_carrier(&self) -> bool {
        self.avoided
            .load_full()
            .is_some_and(|avoided| self.has_better_than(&avoided.peer))
    }

    /// Returns true if this carrier does not reach the node, and another one takes the next connection.
    pub fn has_better_than(&self, carrier: &PeerId) -> bool {
        let is_listed = self.list.load().iter().any(|trunk| trunk.peer() == carrier);
        if is_listed && !self.is_avoided(carrier) {
            return false;
        }
        self.best().is_some_and(|best| best.peer() != carrier)
    }

    fn is_avoided(&self, carrier: &PeerId) -> bool {
        self.avoided.load_full().is_some_and(|avoided| avoided.peer == *carrier)
    }
}
