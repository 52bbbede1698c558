//! Provides the keys that sign session cookies.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::election::Founders;
use evenkeel_cluster::link::TrustSource;
use evenkeel_cluster::shared_entries::{EntryChange, EntryScope, SharedEntries};
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::keys::{ClusterKey, KeyRing};
use evenkeel_core::model::bounds::KEY_FILE_BYTES_MAX;
use evenkeel_core::sys::{self, DataFolder, DurableError, DurableFile};
use evenkeel_proxy::{CookieKeys, CookieKeysCell};
use tokio::sync::watch;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::settings::ClusterSettings;

/// Name of the file in the data folder with the key for session cookies, if a peer shares no such key with others.
const FILE: &str = "cookie.key";
/// Name of the shared secret with the key of a cluster whose settings have none.
const SECRET: &str = "cookie-key";
/// Interval at which a peer without that key checks whether it may offer its own.
const OFFER_PAUSE: Duration = Duration::from_millis(50);

/// Returns the keys for session cookies that all peers of the cluster share; `None`: they share none. Blocks.
pub(super) fn shared_cookie_keys(cluster: Option<&ClusterSettings>, folder: &DataFolder) -> Option<KeyRing> {
    let cluster = cluster?;
    match (&cluster.cookie_keys, &cluster.trust) {
        // This peer may have served clients before `evenkeel invite`.
        (None, TrustSource::Keys(ring)) if cluster.founders == Founders::Nobody => Some(with_earlier_key(ring, folder)),
        (Some(ring), _) | (None, TrustSource::Keys(ring)) => Some(ring.clone()),
        (None, TrustSource::Authority(_)) => None,
    }
}

/// Returns the `shared` keys plus the key that this peer used before it had them, so that old session cookies stay
/// valid. Blocks.
///
/// The first call appends `# replaced by FINGERPRINT` to the file of the earlier key, naming the shared key that signs
/// at that time. The earlier key expires when that shared key is removed.
fn with_earlier_key(shared: &KeyRing, folder: &DataFolder) -> KeyRing {
    const NOTE: &str = "# replaced by ";

    let file = DurableFile::new(folder.path(), FILE, KEY_FILE_BYTES_MAX);
    let bytes = file.read().ok().flatten().unwrap_or_default();
    let text = Zeroizing::new(String::from_utf8(bytes).unwrap_or_default());
    let Ok(earlier) = KeyRing::parse(&text) else {
        return shared.clone();
    };

    let keeps_earlier_key = match text.split_once(NOTE) {
        Some((_, successor)) => shared
            .trusted()
            .any(|key| key.fingerprint().to_string() == successor.trim()),
        None => {
            // If the note cannot be saved, the earlier key would never expire, so it is left out.
            let text_with_note = format!("{}\n{NOTE}{}\n", text.trim(), shared.issuing().fingerprint());
            let saved = file.replace(text_with_note.as_bytes());
            saved.is_ok()
        }
    };

    // The key that is added last signs new cookies, so the shared signing key is added again at the end.
    let ring = if keeps_earlier_key {
        shared.with_issuing(earlier.issuing().clone())
    } else {
        shared.clone()
    };
    ring.with_issuing(shared.issuing().clone())
}

/// Returns the keys for session cookies after a reload of the settings; `None`: the current ones stay. `own_key` has
/// the key of this peer while its settings have no key for all peers. Blocks.
pub(super) fn cookie_keys_after_reload(
    cluster: &ClusterSettings,
    own_key: &watch::Sender<Option<KeyRing>>,
    folder: &DataFolder,
) -> Option<KeyRing> {
    if let Some(shared) = shared_cookie_keys(Some(cluster), folder) {
        own_key.send_replace(None);
        return Some(shared);
    }

    // A key that could not be saved cannot be loaded again, so the current one stays.
    if own_key.borrow().is_some() {
        return None;
    }

    let own = load_or_create_own_cookie_key(folder);
    own_key.send_replace(own.clone());
    own
}

/// Returns the child that makes all peers sign cookies with one key, if their settings have none. A peer that finds no
/// shared key offers its own, and the oldest offer wins. Cookies that were signed with any other offer stay valid, and
/// this peer also accepts cookies that were signed with its own key.
pub(super) fn cookie_key_child(
    shared_entries: SharedEntries,
    own_key: watch::Receiver<Option<KeyRing>>,
    keys: CookieKeysCell,
) -> ChildSpec {
    ChildSpec::task(
        "cookie-key",
        (shared_entries, own_key, keys),
        |(shared_entries, mut own_key, keys)| async move {
            let mut tables = shared_entries.subscribe();
            loop {
                let own_ring = own_key.borrow_and_update().clone();
                let key_to_offer = match &own_ring {
                    Some(ring) if lacks_shared_key(&shared_entries) => Some(ring),
                    _ => None,
                };
                if let Some(key) = key_to_offer
                    && has_asked_other_peers(&shared_entries)
                {
                    shared_entries.share(vec![key_offer(key)]).await;
                }

                let table = Arc::clone(&tables.borrow_and_update());
                // `own_key` stays borrowed until `keys` is replaced, so that a reload cannot change the keys meanwhile.
                if let Some(own_ring) = own_key.borrow().as_ref()
                    && let Some(winner) = table.get(SECRET)
                {
                    // The winner comes last, because the key that is added last signs new cookies.
                    let offers = winner.losers.iter().chain([winner]);
                    let offered_keys = offers.filter_map(|offer| offer.value.parse().ok());
                    let ring = offered_keys.fold(own_ring.clone(), |ring, key| ring.with_issuing(key));
                    keys.replace(CookieKeys::from_key_ring(&ring));
                }

                tokio::select! {
                    () = next_change(&mut tables) => {}
                    () = next_change(&mut own_key) => {}
                    () = sleep(OFFER_PAUSE), if key_to_offer.is_some() => {}
                }
            }
        },
    )
}

/// Returns true if this peer stores the shared entries, and they contain no key for cookies.
fn lacks_shared_key(shared_entries: &SharedEntries) -> bool {
    shared_entries.is_kept_here() && shared_entries.table().get(SECRET).is_none()
}

/// Returns the change that offers this peer's key to the cluster. An older offer has a higher precedence.
fn key_offer(own: &KeyRing) -> EntryChange {
    EntryChange {
        name: SECRET.to_owned(),
        value: own.issuing().to_text(),
        scope: EntryScope::Saved,
        expires_ms: u64::MAX,
        precedence: u64::MAX - sys::wall_now_ms(),
    }
}

/// Returns true if this peer would have the key of its cluster by now.
fn has_asked_other_peers(shared_entries: &SharedEntries) -> bool {
    let state = shared_entries.context().state.load();
    let knows_cluster = match state.leader() {
        Some(leader) => state.members.contains(leader),
        None => state.election.is_leaderless(&state.members.own().id, sys::now()),
    };
    knows_cluster && shared_entries.keepers().is_some()
}

/// Returns the key for session cookies that only this peer has, and creates it on first use. If it cannot be saved,
/// sessions end with the process. Blocks.
pub(super) fn load_or_create_own_cookie_key(folder: &DataFolder) -> Option<KeyRing> {
    if folder.is_none() {
        return ClusterKey::generate().map(KeyRing::of);
    }

    let file = DurableFile::new(folder.path(), FILE, KEY_FILE_BYTES_MAX);
    match file.read() {
        Ok(None) => {}
        Ok(Some(bytes)) => match parse_key_file(&bytes) {
            Some(ring) => return Some(ring),
            None => tracing::warn!(
                file = %file.path().display(),
                "The file has no valid key for session cookies. This peer creates a new key and ignores existing \
                    cookies."
            ),
        },
        Err(error @ DurableError::TooLong { .. }) => {
            tracing::warn!(%error, "Cannot use the saved key for session cookies. This peer creates a new key and \
                ignores existing cookies.");
        }
        // The file may still have the key, and be readable at the next start.
        Err(error) => {
            tracing::warn!(%error, "Cannot read the key for session cookies. This peer uses a temporary key until it \
                restarts, and leaves the file unchanged.");
            return ClusterKey::generate().map(KeyRing::of);
        }
    }

    create_and_save_key(&file)
}

fn parse_key_file(bytes: &[u8]) -> Option<KeyRing> {
    let text = std::str::from_utf8(bytes).ok()?;
    KeyRing::parse(text).ok()
}

/// Creates a key and writes it to `file`. Returns the key even if it cannot be saved.
fn create_and_save_key(file: &DurableFile) -> Option<KeyRing> {
    let key = ClusterKey::generate()?;
    if let Err(error) = file.replace(format!("{}\n", *key.to_text()).as_bytes()) {
        tracing::warn!(%error, "Cannot save the key for session cookies. Existing cookies become invalid when this \
            peer restarts.");
    }
    Some(KeyRing::of(key))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use evenkeel_cluster::link::{AuthorityFiles, Protocols};
    use evenkeel_core::model::Preset;

    use super::*;

    #[test]
    fn the_own_key_survives_a_restart_and_is_replaced_if_its_file_is_corrupt() {
        let folder = tempfile::tempdir().unwrap();
        let folder = DataFolder::open_and_lock(folder.path()).unwrap();
        let first = load_or_create_own_cookie_key(&folder).unwrap();
        assert_eq!(load_or_create_own_cookie_key(&folder).unwrap(), first);
        fs::write(folder.path().join(FILE), b"\xff").unwrap();
        let second = load_or_create_own_cookie_key(&folder).unwrap();
        assert_ne!(second, first);
        assert_eq!(load_or_create_own_cookie_key(&folder).unwrap(), second);
    }

    #[test]
    fn a_reload_that_removes_the_shared_keys_changes_to_the_own_key() {
        let folder = tempfile::tempdir().unwrap();
        let folder = DataFolder::open_and_lock(folder.path()).unwrap();
        let shared = KeyRing::of(ClusterKey::generate().unwrap());
        let files = AuthorityFiles {
            authorities: Vec::new(),
            certificate: Vec::new(),
            key: Vec::new().into(),
        };
        let mut cluster = ClusterSettings {
            traffic_port: None,
            name: "prod".parse().unwrap(),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: None,
            seeds: Vec::new(),
            preset: Preset::Local,
            election_timeout: None,
            trust: TrustSource::Authority(files),
            cookie_keys: Some(shared.clone()),
            protocols: Protocols::OWN,
            founders: Founders::Seeds,
        };
        let has_own = watch::Sender::new(None);
        assert_eq!(
            cookie_keys_after_reload(&cluster, &has_own, &folder),
            Some(shared.clone())
        );
        cluster.cookie_keys = None;
        let own = cookie_keys_after_reload(&cluster, &has_own, &folder).unwrap();
        assert_eq!(own, load_or_create_own_cookie_key(&folder).unwrap());
        assert_eq!(
            cookie_keys_after_reload(&cluster, &has_own, &folder),
            None,
            "the own key stays in use"
        );
        cluster.cookie_keys = Some(shared.clone());
        assert_eq!(cookie_keys_after_reload(&cluster, &has_own, &folder), Some(shared));
    }

    #[test]
    fn an_unreadable_key_file_is_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let folder = DataFolder::open_and_lock(folder.path()).unwrap();
        let first = load_or_create_own_cookie_key(&folder).unwrap();
        let (file, elsewhere) = (folder.path().join(FILE), folder.path().join("elsewhere"));
        // Nobody can open a symbolic link to itself, not even root, but it could be overwritten.
        fs::rename(&file, &elsewhere).unwrap();
        std::os::unix::fs::symlink(&file, &file).unwrap();
        let temporary = load_or_create_own_cookie_key(&folder).unwrap();
        assert_ne!(temporary, first);
        assert!(
            fs::symlink_metadata(&file).unwrap().is_symlink(),
            "the unreadable file is not overwritten"
        );
        fs::rename(&elsewhere, &file).unwrap();
        assert_eq!(load_or_create_own_cookie_key(&folder).unwrap(), first);
    }

    #[test]
    fn the_own_key_stays_valid_until_the_shared_key_that_replaced_it_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let folder = DataFolder::open_and_lock(folder.path()).unwrap();
        let [first, second] = [(); 2].map(|()| ClusterKey::generate().unwrap());
        let keys = |ring: &KeyRing| Vec::from_iter(with_earlier_key(ring, &folder).trusted().cloned());
        let shared = KeyRing::of(first.clone());
        assert_eq!(with_earlier_key(&shared, &folder), shared);
        let own = load_or_create_own_cookie_key(&folder).unwrap().issuing().clone();
        assert_eq!(keys(&shared), [first.clone(), own.clone()]);
        assert_eq!(keys(&shared.with_issuing(second.clone())), [second.clone(), own, first]);
        assert_eq!(keys(&KeyRing::of(second.clone())), [second]);
    }
}
