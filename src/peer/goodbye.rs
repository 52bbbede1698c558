//! Says goodbye for a transient peer that is dropped, as when `?` ends its program early.

use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, thread};

use evenkeel_cluster::link::Link;
use evenkeel_core::sys::simulation::is_simulated;
use tokio::runtime::Handle;

use super::running_peer::Peer;

/// Maximum time for which the drop blocks its thread. The process may end as soon as it returns.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Closes the links of a transient peer when it is dropped, so that the other peers do not miss it. After a panic, they
/// should.
pub(crate) struct Goodbye {
    link: Weak<dyn Link>,
    runtime: Handle,
}

impl Goodbye {
    /// Returns the guard for a peer; `None`: it has a data folder, or no cluster.
    pub(crate) fn for_peer(peer: &Peer) -> Option<Self> {
        let is_transient = peer.handles().data_folder.is_none();
        // A simulation has one thread, which must not wait for itself.
        if !is_transient || is_simulated() {
            return None;
        }

        let cluster = peer.handles().cluster.as_ref()?;
        Some(Self {
            link: Arc::downgrade(&cluster.link),
            runtime: peer.runtime().clone(),
        })
    }
}

impl Drop for Goodbye {
    fn drop(&mut self) {
        if thread::panicking() {
            return;
        }
        let Some(link) = self.link.upgrade() else {
            return;
        };

        let (done, is_done) = sync_channel(1);
        // If the peer has stopped, its runtime drops the task at once.
        self.runtime.spawn(async move {
            link.close().await;
            done.send(())
        });
        let _ = is_done.recv_timeout(WAIT_MAX);
    }
}

impl fmt::Debug for Goodbye {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Goodbye").finish_non_exhaustive()
    }
}
