//! The children that fill the history of a peer: with samples, and with what the peer observes about its cluster.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::model::{Event, Revision};
use evenkeel_core::sys;
use tokio::time::timeout_at;

use super::cluster_events::ClusterEventDetector;
use super::handle::History;

/// Interval at which a peer checks how long the cluster has had no leader. It notices all other changes at once.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Records in the history what a peer observes about its cluster.
#[derive(Clone, Debug)]
pub struct ClusterEventRecorder {
    context: PeerContext,
    notices: Arc<Mutex<ClusterEventDetector>>,
}

impl ClusterEventRecorder {
    /// Records the start of a peer, which `incarnation` identifies.
    pub fn new(context: &PeerContext, incarnation: u64) -> Self {
        let revision = context.state.load().applied.revision().map_or(0, Revision::get);
        let notices = ClusterEventDetector::new(context.own.clone(), incarnation, revision);
        context.events.keep(notices.own_start_event(sys::wall_now_ms()));
        Self {
            context: context.clone(),
            notices: Arc::new(Mutex::new(notices)),
        }
    }

    /// Records that this peer shuts down.
    pub fn record_shutdown(&self) {
        self.record(|notices| [notices.own_stop_event(sys::wall_now_ms())]);
    }

    /// Returns the children that write the history, take samples for it, and record changes of the cluster.
    pub fn children(&self, history: &History) -> [ChildSpec; 3] {
        let sampled = (history.clone(), self.context.clone());
        [
            ChildSpec::task("history", history.clone(), |history| async move {
                if let Err(error) = history.write().await {
                    tracing::error!(%error, "Cannot start the thread that writes the history");
                }
            }),
            ChildSpec::task("samples", sampled, |(history, context)| async move {
                let is_retired = || context.state.load().is_retired(&context.own.id);
                history.sample(context.view.clone(), is_retired).await;
            }),
            ChildSpec::task("notices", self.clone(), Self::record_changes),
        ]
    }

    async fn record_changes(self) {
        let mut states = self.context.state.subscribe();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            let now_ms = sys::wall_now_ms();
            self.record(|notices| notices.on_election_status(&state.election, sys::now(), now_ms));
            self.record(|notices| notices.on_peer_list(&state.peers, now_ms));
            self.record(|notices| notices.on_catalog(&state.applied));

            let check_at = sys::next_tick(sys::now(), LEADER_CHECK_INTERVAL);
            let _ = timeout_at(check_at.into(), states.changed()).await;
        }
    }

    fn record<N: IntoIterator<Item = Event>>(&self, notice: impl FnOnce(&mut ClusterEventDetector) -> N) {
        let events = notice(&mut sys::lock(&self.notices));
        // The part that caused the event has already logged it.
        for event in events {
            self.context.events.keep(event);
        }
    }
}
