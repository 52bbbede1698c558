//! A peer whose place another process takes: it has stopped everything that uses the data folder or talks to other
//! peers, and only its workers and its trunks go on.

use std::future::ready;

use evenkeel_core::sys::{self, DataFolder};
use evenkeel_core::view::ViewCell;
use tokio::task::JoinSet;

use super::Peer;
use super::data_plane::DataPlane;
use super::trunks::TrunksGuard;

/// The workers of a released peer. They accept connections, with the last state of the nodes that the peer knew.
/// Dropping it closes all connections immediately.
#[derive(Debug)]
pub(crate) struct ReleasedPeer {
    data: DataPlane,
    trunks: TrunksGuard,
    view: ViewCell,
    /// The task that keeps the floating addresses until the next peer does.
    addresses: JoinSet<()>,
}

impl Peer {
    /// Separates the workers from the rest of the peer. The returned future stops that rest, for as long as the disk
    /// needs, and returns the data folder. The caller releases the folder when nothing uses the handles of the peer any
    /// more.
    pub(crate) fn release(self) -> (ReleasedPeer, impl Future<Output = DataFolder>) {
        let Self {
            handles,
            control,
            data,
            trunks,
            dns,
            ..
        } = self;
        let folder = handles.data_folder.clone();
        let view = handles.view.clone();
        let addresses = JoinSet::from_iter([handles.addresses.clone().keep_held()]);
        drop((handles, dns));

        data.detach_workers();
        if let Some(trunks) = trunks.get() {
            trunks.hand_over();
        }

        let stopped = async move {
            let announced = control.announce_shutdown().await;
            announced.await;
            control.history.release_folder().await;
            control.stop().await;
            folder
        };
        let released = ReleasedPeer {
            data,
            trunks,
            view,
            addresses,
        };
        (released, stopped)
    }
}

impl ReleasedPeer {
    /// Returns the last view of the peer, whose nodes still count its requests.
    pub(crate) fn view(&self) -> &ViewCell {
        &self.view
    }

    /// Finishes the remaining requests and connections, because another process accepts connections now. Returns true
    /// if all of them finished in time.
    pub(crate) async fn finish(self) -> bool {
        drop(self.addresses);
        let deadline = sys::now() + self.data.settings.drain;
        let workers_finished = self.data.finish().await;
        let trunks_finished = self.trunks.finish(deadline).await;
        workers_finished && trunks_finished
    }

    /// Shuts the workers down, because no process takes their place. Returns true if all requests and connections
    /// finished in time.
    pub(crate) async fn stop(self) -> bool {
        // Another peer takes the addresses.
        drop(self.addresses);
        if let Some(trunks) = self.trunks.get() {
            trunks.withdraw();
        }

        let deadline = sys::now() + self.data.settings.announce + self.data.settings.drain;
        let workers_finished = self.data.stop(false, ready(())).await;
        let trunks_finished = self.trunks.finish(deadline).await;
        workers_finished && trunks_finished
    }
}
