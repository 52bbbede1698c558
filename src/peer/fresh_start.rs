//! The cases in which a peer starts without the cluster that its data folder has: it is unused and gets a `[cluster]`,
//! or `evenkeel join` or `evenkeel leave` has asked for it. Both happen before anything else reads the folder.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use evenkeel_cluster::catalog::CatalogBody;
use evenkeel_cluster::election::{ElectionStore, Founders, StoredState};
use evenkeel_cluster::shared_entries::load_entries;
use evenkeel_control::history::KNOWN_STORES;
use evenkeel_control::limits::SavedClients;
use evenkeel_core::sys::{self, DataFolder, DurableFile, spawn_blocking};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::handles::Handles;
use super::settings::ClusterSettings;

pub(super) const ELECTION_FOLDER: &str = "election";
/// The file in which the process keeps the shared settings that the peer uses.
pub(crate) const SHARED_SETTINGS_FILE: &str = "shared-settings.json";
/// The place for the election files of an unused peer.
const UNUSED_FOLDER: &str = "election.unused";
/// The file with the request of a command: the name of the folder for the copy, or nothing if there is to be none.
const REQUEST_FILE: &str = "next-start";
/// Beginning of the name of that folder.
const COPY_PREFIX: &str = "discarded-";
/// Everything in a data folder that belongs to its cluster.
const OF_THE_CLUSTER: [&str; 13] = [
    ELECTION_FOLDER,
    "catalog",
    "secrets",
    "driver",
    "cookie.key",
    "alerts.json",
    "clients.json",
    "discovered.json",
    "electors.json",
    KNOWN_STORES.name,
    "names.json",
    "timelines.json",
    SHARED_SETTINGS_FILE,
];

/// The fate of the cluster in the data folder at the next start.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NextStart {
    /// It stays even if it is unused, because others are going to join it.
    Keep,
    /// It is moved to a folder of its own, if the settings then have `cluster.existing`.
    Discard,
    /// It is deleted, if the settings then have no `[cluster]`.
    Delete,
}

impl Handles {
    /// Saves a request for the next start. It replaces an earlier one.
    pub(crate) async fn prepare_next_start(&self, next: NextStart) -> io::Result<()> {
        let folder = self.data_folder.path().to_owned();
        let save = move || match next {
            NextStart::Keep => {
                ElectionStore::new(folder.join(ELECTION_FOLDER)).mark_as_linked()?;
                remove(&folder.join(REQUEST_FILE))
            }
            NextStart::Discard => write_request(&folder, &format!("{COPY_PREFIX}{}", sys::wall_now_ms())),
            NextStart::Delete => write_request(&folder, ""),
        };
        spawn_blocking(save).await.map_err(io::Error::other)??;

        self.context()
            .state
            .update(|state| state.report.has_left_cluster = next == NextStart::Delete);
        Ok(())
    }
}

fn request_file(folder: &Path) -> DurableFile {
    DurableFile::new(folder, REQUEST_FILE, 64)
}

fn write_request(folder: &Path, copy: &str) -> io::Result<()> {
    request_file(folder).replace(copy.as_bytes()).map_err(io::Error::other)
}

/// Removes the previous cluster from a locked data folder, if one of the cases applies. Blocks.
pub(super) fn prepare_folder(folder: &DataFolder, cluster: Option<&ClusterSettings>) -> io::Result<()> {
    execute_request(folder.path(), cluster)?;

    // Without seeds, it would only create another cluster of its own.
    let meets_others = cluster.is_some_and(|cluster| !cluster.seeds.is_empty() || cluster.founders != Founders::Seeds);
    if meets_others && is_unused(folder) {
        let path = folder.path();
        let aside = path.join(UNUSED_FOLDER);
        remove(&aside)?;
        fs::rename(path.join(ELECTION_FOLDER), aside)?;
        File::open(path)?.sync_all()?;
        tracing::info!("This peer has run alone and was never used, so it starts as a new peer of its cluster");
    }
    Ok(())
}

/// Executes the request file that `evenkeel join` or `evenkeel leave` has written: moves the old cluster's data aside,
/// or deletes it. The request file is removed last, so that the next start continues after a crash.
fn execute_request(folder: &Path, cluster: Option<&ClusterSettings>) -> io::Result<()> {
    let Some(request) = request_file(folder).read().map_err(io::Error::other)? else {
        return Ok(());
    };

    // A request to join names the folder for the old data. A request to leave is empty.
    let copy_name = String::from_utf8_lossy(&request);
    let joins_other_cluster =
        copy_name.starts_with(COPY_PREFIX) && cluster.is_some_and(|cluster| cluster.founders == Founders::Nobody);
    let has_left_cluster = copy_name.is_empty() && cluster.is_none();

    let cluster_files = OF_THE_CLUSTER.iter().filter(|name| folder.join(name).exists());
    if joins_other_cluster {
        let copy = folder.join(&*copy_name);
        fs::create_dir_all(&copy)?;
        for name in cluster_files {
            fs::rename(folder.join(name), copy.join(name))?;
        }
        File::open(&copy)?.sync_all()?;
        tracing::info!(copy = %copy.display(), "This peer joins another cluster, and has moved its own data aside");
    } else if has_left_cluster {
        for name in cluster_files {
            remove(&folder.join(name))?;
        }
        tracing::info!("This peer has left its cluster, and has deleted its catalog and its secrets");
    }

    File::open(folder)?.sync_all()?;
    remove(&folder.join(REQUEST_FILE))?;
    File::open(folder)?.sync_all()
}

/// Returns true if the folder proves that its peer has never been connected to another peer, and has nothing to lose:
/// no catalog changes, no shared entries such as secrets, and no bans.
fn is_unused(folder: &DataFolder) -> bool {
    let store = ElectionStore::new(folder.path().join(ELECTION_FOLDER));
    if !store.is_unlinked() {
        return false;
    }

    let StoredState { ballot, damage, .. } = store.load();
    // A change that is accepted but not committed counts too: its author may have been told that it is done.
    let catalog_versions = || ballot.accepted.iter().chain(&ballot.committed);
    let has_no_changes = |hash| {
        let Ok(value) = store.read(hash) else { return false };
        CatalogBody::parse(&value.body).is_ok_and(|body| is_untouched(&body))
    };

    // A peer that was stopped before its first catalog would otherwise go on founding a cluster of its own.
    let is_founding_alone = ballot.founding.as_ref().is_some_and(|electors| electors.len() == 1);
    let has_own_cluster = is_founding_alone || catalog_versions().next().is_some();

    damage.is_empty()
        && has_own_cluster
        && catalog_versions().all(|version| version.electors.len() == 1 && has_no_changes(version.hash))
        && load_entries(folder).is_empty()
        && !SavedClients::load(folder).has_bans()
}

/// Returns true if a catalog is empty, and was never changed.
pub(super) fn is_untouched(body: &CatalogBody) -> bool {
    body.desired.is_empty() && body.history.len() <= 1
}

/// Removes a file or a folder, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_cluster::election::Ballot;
    use evenkeel_cluster::wire::BallotMemory;
    use evenkeel_core::model::{Electors, MinElectionTimeout};

    use super::*;

    #[test]
    fn a_peer_that_was_stopped_before_its_first_catalog_is_unused_until_it_has_had_a_link() {
        let path = tempfile::tempdir().unwrap();
        let folder = DataFolder::open_and_lock(path.path()).unwrap();
        let store = ElectionStore::new(folder.create_subfolder(ELECTION_FOLDER));
        store.mark_if_new();
        assert!(!is_unused(&folder), "a new folder has no cluster to forget");

        let ballot = Ballot {
            memory: BallotMemory::Whole,
            founding: Some(Electors::alone("ams".parse().unwrap())),
            ..Ballot::lost(MinElectionTimeout::default())
        };
        store.write_ballot(&ballot).unwrap();
        assert!(is_unused(&folder));

        store.mark_as_linked().unwrap();
        assert!(!is_unused(&folder));
    }
}
