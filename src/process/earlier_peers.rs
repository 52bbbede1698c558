//! Peers from before a restart, which still finish their connections.

use std::future::pending;
use std::time::Instant;

use evenkeel_core::view::ViewCell;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout_at};

use super::successor::REPORT_INTERVAL;
use crate::peer::{EarlierRequests, ReleasedPeer, count_active_requests};

/// The peers from before a restart. This process must not end before they have.
#[derive(Debug, Default)]
pub(crate) struct EarlierPeers {
    /// Peers of this process, each released for a restart that failed.
    released: JoinSet<bool>,
    /// Ends with the process that this one has replaced, if systemd would end it together with this one.
    predecessor: Option<JoinHandle<()>>,
    /// True if one in this process closed connections that were still active after its drain time.
    has_cut: bool,
}

impl EarlierPeers {
    /// Lets a released peer finish its connections, because another one in this process accepts new ones.
    /// `current`: the view of that one, which counts them too.
    pub(crate) fn add(&mut self, peer: ReleasedPeer, current: ViewCell) {
        let view = peer.view().clone();
        let reports = async move {
            let mut requests = EarlierRequests::new(current);
            loop {
                requests.set(&count_active_requests(&view));
                sleep(REPORT_INTERVAL).await;
            }
        };
        self.released.spawn(finish_with_reports(peer.finish(), reports));
    }

    /// Sets the task that ends with the process that this one has replaced.
    pub(crate) fn set_predecessor(&mut self, ended: JoinHandle<()>) {
        self.predecessor = Some(ended);
    }

    /// Waits until all of them have ended.
    pub(crate) async fn wait_ended(&mut self) {
        while let Some(finished) = self.released.join_next().await {
            self.has_cut |= !finished.unwrap_or(false);
        }
        if let Some(ended) = &mut self.predecessor {
            // The task does not panic, and nothing cancels it.
            let _ = ended.await;
            self.predecessor = None;
        }
    }

    /// Waits until all of them have ended, or until `until`. Returns true if all of their connections finished.
    pub(crate) async fn finish(&mut self, until: Instant) -> bool {
        timeout_at(until.into(), self.wait_ended()).await.is_ok() && !self.has_cut
    }
}

/// Waits until a peer has finished its connections, and runs `reports` about them until then.
pub(crate) async fn finish_with_reports(
    finished: impl Future<Output = bool>,
    reports: impl Future<Output = ()>,
) -> bool {
    let reports = async {
        reports.await;
        pending().await
    };
    tokio::select! {
        finished = finished => finished,
        finished = reports => finished,
    }
}
