//! The inputs with which the health checks of a peer start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::PeerContext;
use evenkeel_core::model::NodeKey;
use evenkeel_core::sys::{self, Rng};
use evenkeel_driver::AddressProblem;
use tokio::sync::watch;

use super::check_addresses::CheckBackend;
use super::saved_names::SavedHostAddresses;

/// Time that a starting peer waits to find other peers, with which it shares the health checks of nodes. It allows some
/// round trips, and takes little of the second within which the peer is to be ready.
const COMPANY_WAIT_MAX: Duration = Duration::from_millis(400);

/// Everything that health checks need beside the context of their peer.
#[derive(Clone, Debug)]
pub struct HealthSetup {
    /// Nodes whose containers are not at the node's address.
    pub address_problems: watch::Receiver<Arc<BTreeMap<NodeKey, AddressProblem>>>,
    /// Time from which nodes are checked even if no other peer is alive.
    pub start_by: Instant,
    /// Random number generator.
    pub rng: Rng,
    /// The last addresses of host names. The initial value is from before the start of this peer.
    pub saved_names: watch::Sender<Arc<SavedHostAddresses>>,
    /// Runs the checks, on real or on simulated nodes.
    pub backend: CheckBackend,
}

impl HealthSetup {
    /// Creates the setup of a peer that knows no containers and no addresses of host names yet.
    pub fn new(context: &PeerContext, backend: CheckBackend, rng: Rng) -> Self {
        let start_by = sys::now() + if context.link.is_some() { COMPANY_WAIT_MAX } else { Duration::ZERO };
        let (saved_names, address_problems) = (watch::Sender::default(), watch::channel(Arc::default()).1);
        Self { address_problems, start_by, rng, saved_names, backend }
    }
}
