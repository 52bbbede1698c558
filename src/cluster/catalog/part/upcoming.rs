//! Lets the process of a peer prepare for changed shared settings, before the routes of the same change take effect.
//! Otherwise a route would lack its new folder for a moment, or a listener its renamed pool.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::Catalog;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::catalog::AppliedCatalog;
use crate::context::PeerContext;

/// Longest time for which a catalog is held back. A process that hangs must not stop a rollback or a failover.
const PREPARATION_MAX: Duration = Duration::from_secs(1);

/// A catalog with changed shared settings that this peer is about to apply.
#[derive(Debug)]
pub struct UpcomingCatalog {
    /// The catalog.
    pub catalog: Arc<Catalog>,
    /// The peer applies the catalog when this is dropped.
    _hold: oneshot::Sender<()>,
}

/// Waits until the process has prepared for `next`, if its shared settings differ from those in use.
pub(super) async fn wait_until_prepared(context: &PeerContext, next: &AppliedCatalog) {
    let Some(process) = context.upcoming_catalogs.get() else {
        return;
    };
    if next.behind.is_some() || next.catalog.shared() == context.state.load().applied.catalog.shared() {
        return;
    }

    let (hold, released) = oneshot::channel();
    let upcoming = UpcomingCatalog {
        catalog: Arc::clone(&next.catalog),
        _hold: hold,
    };
    if process.try_send(upcoming).is_ok() {
        let _ = timeout(PREPARATION_MAX, released).await;
    }
}
