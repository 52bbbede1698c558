//! The control plane of a peer: the list of the parts that decide where traffic goes.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::gossip::GossipTiming;
use evenkeel_cluster::link::Inboxes;
use evenkeel_cluster::supervise::{ChildStatusBoard, Supervisor};
use evenkeel_cluster::view_part::view_child;
use evenkeel_control::health::CheckBackend;
use evenkeel_control::history::{ClusterEventRecorder, History};
use evenkeel_core::model::TrafficFailure;
use evenkeel_core::sys::{self, spawn_blocking};
use evenkeel_core::view;
use tokio::sync::mpsc;
use tokio::time::{Sleep, sleep};

use super::cluster::ClusterLink;
use super::cluster_thread::ClusterThread;
use super::consensus::build_catalog;
use super::consensus_handles::ConsensusHandles;
use super::health::build_health;
use super::resources::PeerResources;
use super::rpc_server::queries_child;
use super::services::build_services;
use super::settings::PeerSettings;
use super::start_error::PeerStartError;

/// The control plane of a running peer.
#[derive(Debug)]
pub(super) struct ControlPlane {
    pub(super) context: PeerContext,
    pub(super) agreed: ConsensusHandles,
    /// Runs single health checks of nodes.
    pub(super) checker: CheckBackend,
    /// Queue for signs of failed nodes, which are then checked at once.
    pub(super) suspects: mpsc::Sender<TrafficFailure>,
    pub(super) history: History,
    recorder: ClusterEventRecorder,
    pub(super) board: ChildStatusBoard,
    pub(super) supervisor: Supervisor,
    /// The link to the other peers; `None`: a cluster of one.
    pub(super) cluster: Option<ClusterLink>,
    pub(super) thread: ClusterThread,
}

impl ControlPlane {
    /// Creates and starts all parts of the control plane. They stop in the reverse order.
    pub(super) async fn start(
        settings: &PeerSettings,
        api: &str,
        resources: &mut PeerResources,
        view_queue: mpsc::Receiver<view::Event>,
    ) -> Result<Self, PeerStartError> {
        let board = ChildStatusBoard::default();
        let (thread, supervisor) = ClusterThread::start(board.clone()).await?;
        let (cluster, inboxes) = ClusterLink::start(&thread.runtime, settings, api).await?;
        let Inboxes { gossip, hint, query, election, speed, .. } = inboxes;
        resources.context.link = cluster.as_ref().map(|cluster| Arc::clone(&cluster.handles.link));
        let (context, history) = (resources.context.clone(), resources.history.clone());
        let incarnation = cluster.as_ref().map_or_else(sys::wall_now_ms, |cluster| cluster.handles.incarnation);
        let recorder = ClusterEventRecorder::new(&context, incarnation);

        let mut children = vec![view_child(&context, view_queue)];
        let catalog = build_catalog(settings, resources, election, &mut children);
        let advertised = cluster.as_ref().map(|cluster| cluster.handles.advertise);
        let agreed = build_services(settings, resources, catalog, (api, advertised), speed, &mut children);
        let (checker, suspects) = build_health(resources, &agreed, hint, &mut children);
        if let Some((cluster, of_cluster)) = cluster.as_ref().zip(settings.cluster.as_ref()) {
            children.extend(cluster.children(&context, (settings, of_cluster), gossip));
            children.push(queries_child(&agreed, (checker.clone(), cluster.handles.paths.clone()), query));
        }
        children.extend(recorder.children(&history));
        for child in children {
            supervisor.add(child).await?;
        }
        Ok(Self { context, agreed, checker, suspects, history, recorder, board, supervisor, cluster, thread })
    }

    /// Tells the other peers that this one shuts down. If it is the leader, it resigns. The returned timer ends when
    /// gossip has had the time to spread the news. If it stopped earlier, the others would take this peer for lost.
    pub(super) async fn announce_shutdown(&self) -> Sleep {
        self.recorder.record_shutdown();
        self.agreed.catalog.resign().await;
        self.context.state.update(|state| state.report.is_leaving = true);
        let timing = self.cluster.as_ref().map(|cluster| GossipTiming::from_preset(cluster.handles.preset));
        sleep(timing.map_or(Duration::ZERO, |timing| timing.interval * 2))
    }

    /// Stops all parts of the control plane, then the link to the other peers, and then the cluster thread.
    pub(super) async fn stop(self) {
        self.history.end().await;
        self.supervisor.stop().await;
        // The children have logged a disk that fails.
        let _ = tokio::join!(self.agreed.limits.save(), self.agreed.certificates.secrets.save());
        let ClusterThread { alive, runtime, thread } = self.thread;
        if let Some(ClusterLink { handles, .. }) = self.cluster {
            // The other peers notice this at once, and need not wait for missing heartbeats.
            let _ = runtime.spawn(async move { handles.link.close().await }).await;
        }
        drop(alive);
        // The thread has nothing left to do, and if it panicked, that was logged.
        let _ = spawn_blocking(move || thread.map(JoinHandle::join)).await;
    }
}
