//! Creates the health checks of a peer, and the children that watch its nodes in other ways.

use std::sync::Arc;

use evenkeel_cluster::link::ReceivedMessage;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_control::containers::address_problems_child;
use evenkeel_control::health::{
    CheckBackend, HOST_ADDRESSES, HealthSetup, NodeChecker, dead_nodes_child, far_regions_child, health_child,
    outliers_child, role_changes_child,
};
use evenkeel_core::model::TrafficFailure;
use evenkeel_core::sys::{ProcessMonitor, Rng};
use tokio::sync::{mpsc, watch};

use super::consensus_handles::ConsensusHandles;
use super::resources::PeerResources;

/// Creates the health checks, and adds their children. Returns what runs single checks, and the queue for signs of
/// failed nodes. `hints` are those of other peers.
pub(super) fn build_health(
    PeerResources { context, saved, tls, .. }: &PeerResources,
    agreed: &ConsensusHandles,
    hints: mpsc::Receiver<ReceivedMessage>,
    children: &mut Vec<ChildSpec>,
) -> (CheckBackend, mpsc::Sender<TrafficFailure>) {
    let backend = CheckBackend::Nodes(NodeChecker {
        tls: tls.clone(),
        containers: Arc::new(agreed.containers.clone()),
        commands: agreed.alerts.notifier.commands.clone(),
        processes: ProcessMonitor::default(),
    });
    let executor = agreed.failover.executor().clone();
    let (address_problems, addresses) = address_problems_child(context, executor, Arc::clone(&saved.containers));
    let (saved_names, names) = watch::channel(Arc::clone(&saved.names));
    let setup = HealthSetup { address_problems, saved_names, ..HealthSetup::new(context, backend.clone(), Rng::new()) };
    let (suspects, checks) = health_child(context, setup, hints);
    children.extend([addresses, HOST_ADDRESSES.child("host-names", &saved.folder, names), checks]);
    children.extend([outliers_child(context), dead_nodes_child(context.view.clone()), role_changes_child(context)]);
    children.extend(context.link.is_some().then(|| far_regions_child(context.view.clone(), backend.clone())));
    (backend, suspects)
}
