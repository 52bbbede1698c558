//! Checks whether the folders of `[[files]]` can be opened. A disk may hang, so no search for problems waits for this.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use evenkeel_core::model::FolderName;
use evenkeel_core::sys;
use evenkeel_proxy::{ListenerSettings, Protocol, StaticFolder};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::peer::Handles;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Time after which a disk counts as hanging.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The folders that could not be opened at the last check, each with the reason.
#[derive(Clone, Debug, Default)]
pub(super) struct ClosedFolders(Vec<(FolderName, String)>);

impl ClosedFolders {
    pub(super) fn reason(&self, folder: &FolderName) -> Option<&str> {
        let (_, reason) = self.0.iter().find(|(name, _)| name == folder)?;
        Some(reason)
    }
}

/// Returns the folders of a peer. All of its HTTP listeners have the same.
pub(super) fn folders_of(listeners: &[ListenerSettings]) -> &[StaticFolder] {
    for listener in listeners {
        if let Protocol::Http(http) = &listener.protocol {
            return &http.folders;
        }
    }
    &[]
}

/// Checks the folders for as long as the peer runs. Notifies `changed` if a check has a new result.
pub(super) async fn keep_checked(handles: &Handles, published: &ArcSwap<ClosedFolders>, changed: &Notify) {
    loop {
        if let Some(status) = handles.settings.load_full() {
            let mut closed = ClosedFolders::default();
            for folder in folders_of(&status.settings.proxy.listeners) {
                if let Some(reason) = check(folder, published).await {
                    closed.0.push((folder.name.clone(), reason));
                }
            }
            if published.load().0 != closed.0 {
                published.store(Arc::new(closed));
                changed.notify_one();
            }
        }
        sys::sleep_until_tick(CHECK_INTERVAL).await;
    }
}

/// Returns why a folder cannot be opened. If its disk hangs, publishes that and goes on waiting, so that at most one
/// thread is stuck.
async fn check(folder: &StaticFolder, published: &ArcSwap<ClosedFolders>) -> Option<String> {
    let to_check = folder.clone();
    let mut checking = sys::spawn_blocking(move || to_check.find_obstacle());
    if let Ok(result) = timeout(CHECK_TIMEOUT, &mut checking).await {
        return result.ok()?;
    }

    let mut closed = ClosedFolders::clone(&published.load());
    closed
        .0
        .push((folder.name.clone(), "its disk does not respond".to_owned()));
    published.store(Arc::new(closed));
    checking.await.ok()?
}
