//! Runs health checks on request: from this peer, from another one, or from each peer that observes the nodes.

use std::time::Duration;

use evenkeel_control::health::{ManualCheckReport, ManualChecker, NodeFilter};
use evenkeel_core::model::PeerId;

use super::handles::Handles;

/// Time that another peer has to respond to a request for health checks, slightly longer than its checks may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The peers that run a health check on request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum CheckOrigin {
    /// The check runs on the peer that received the request, unless only others reach one of the nodes.
    Here,
    /// The check runs on the peer with this ID.
    Peer(PeerId),
    /// The check runs on each peer that observes the nodes.
    Observers,
}

impl Handles {
    /// Runs health checks of nodes now. Returns the results of each peer, and the peers that did not respond.
    pub(crate) async fn check_now(
        &self,
        filter: NodeFilter,
        from: CheckOrigin,
    ) -> (Vec<(PeerId, ManualCheckReport)>, Vec<PeerId>) {
        // If only other peers can reach a selected node, the peers that observe the nodes run the checks instead.
        let origin = match from {
            CheckOrigin::Here if filter.selects_carried(&self.view.load()) => CheckOrigin::Observers,
            requested => requested,
        };
        // To reach the observers, all peers are asked, and each checks only the nodes that it observes.
        let filter = NodeFilter {
            observed: origin == CheckOrigin::Observers,
            ..filter
        };

        let is_asked = |id: &PeerId| match &origin {
            CheckOrigin::Here => *id == self.id,
            CheckOrigin::Peer(peer) => peer == id,
            CheckOrigin::Observers => true,
        };
        let check_locally = async {
            let checker = ManualChecker::new(self.checker.clone());
            Some(checker.check_nodes(&self.view.load(), &filter).await)
        };
        self.context()
            .call_all(&filter, is_asked, RESPONSE_TIMEOUT, check_locally)
            .await
    }
}
