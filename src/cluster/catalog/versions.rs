//! Desired states and texts of the last catalog revisions, for rollbacks. Each is stored in a file that is named after
//! its hash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use evenkeel_core::model::bounds::VALUE_BODY_BYTES_MAX;
use evenkeel_core::sys::{self, DurableError, DurableFile};

use super::json::{self, Etag, JsonObject};
use super::replicated_value::{CatalogBody, CatalogHistoryEntry};
use super::secret::hide_secrets;
use super::text::{CatalogText, TextHash};
use crate::link::PeerCall;
use crate::wire::{Query, QueryResponse};

/// The name of the folder of a [`VersionStore`] inside the data folder.
pub const VERSIONS_FOLDER: &str = "catalog";
/// The file with the catalog of the settings file that this peer has applied last.
const FOLLOWED: &str = "followed";
const DESIRED: &str = "desired-";
const TEXT: &str = "text-";

/// A request to another peer for a part of an earlier revision, as JSON. The response is `None` if the peer does not
/// have it.
pub(super) enum SavedVersionRequest {
    Desired(Etag),
    Text(TextHash),
}

impl PeerCall for SavedVersionRequest {
    type Response = Option<Vec<u8>>;

    fn query(&self) -> serde_json::Result<Query> {
        Ok(match self {
            Self::Desired(etag) => Query::Desired(etag.bytes()),
            Self::Text(hash) => Query::Text(hash.0.bytes()),
        })
    }

    fn read_response(response: QueryResponse) -> Option<Self::Response> {
        if let QueryResponse::Bytes(bytes) = response {
            Some(bytes)
        } else {
            None
        }
    }
}

/// Store for the desired states and texts of the last catalog revisions, on disk or yet to be written there.
#[derive(Clone, Debug, Default)]
pub struct VersionStore {
    /// `None`: the peer keeps nothing, and gets earlier states from others.
    folder: Option<PathBuf>,
    /// Desired states that are not on disk yet. They are limited to those in the newest history.
    unwritten: Arc<Mutex<BTreeMap<Etag, Arc<CatalogBody>>>>,
    /// Texts that are not on disk yet, with the same limit.
    unwritten_texts: Arc<Mutex<Vec<CatalogText>>>,
    /// Results of the last call of [`Self::etags_without_secrets`].
    without_secrets: Arc<Mutex<BTreeMap<Etag, Etag>>>,
}

impl VersionStore {
    /// Creates a store for desired states in this folder.
    pub fn new(folder: PathBuf) -> Self {
        Self {
            folder: Some(folder),
            ..Self::default()
        }
    }

    /// Makes the desired state and the text of a body available until they are saved, and drops unwritten ones that are
    /// no longer in its history.
    pub fn add(&self, etag: Etag, body: &Arc<CatalogBody>) {
        let mut unwritten = sys::lock(&self.unwritten);
        unwritten.insert(etag, Arc::clone(body));
        unwritten.retain(|etag, _| body.history.iter().any(|record| record.etag == *etag));

        let mut texts = sys::lock(&self.unwritten_texts);
        if let Some(text) = &body.text
            && !texts.contains(text)
        {
            texts.push(text.clone());
        }
        texts.retain(|text| body.history.iter().any(|record| record.text == Some(text.hash())));
    }

    /// Writes the added desired states to disk, and removes all files that are not in `etags_to_keep`. Blocks.
    pub fn save_and_prune(&self, etags_to_keep: &BTreeSet<Etag>) -> Result<(), String> {
        self.remove_other_files(DESIRED, etags_to_keep);
        let mut outcome = Ok(());
        while let Some((etag, body)) = self.first_unwritten() {
            if let Some(file) = self.file(DESIRED, etag)
                && self.read_from_disk(etag).is_none()
            {
                let written = file.replace(&json::encode_canonical(&body.desired));
                outcome = outcome.and(written.map_err(|error| error.to_string()));
            }
            sys::lock(&self.unwritten).remove(&etag);
        }
        outcome
    }

    /// Writes the added texts to disk, and removes the files of all texts that are not in `history`. Blocks.
    pub(super) fn save_and_prune_texts(&self, history: &[CatalogHistoryEntry]) -> Result<(), String> {
        let hashes_to_keep = history
            .iter()
            .filter_map(|record| record.text)
            .map(|hash| hash.0)
            .collect();
        self.remove_other_files(TEXT, &hashes_to_keep);

        let mut outcome = Ok(());
        let texts = sys::lock(&self.unwritten_texts).clone();
        for text in texts {
            let hash = text.hash();
            if let Some(file) = self.file(TEXT, hash.0)
                && self.read_text_from_disk(hash).is_none()
                && let Err(error) = file.replace(&text.encode())
            {
                // The error goes to the log, and the name of the file has the hash.
                outcome = Err(error.to_string().replace(&hash.0.to_string(), "*"));
            }
            sys::lock(&self.unwritten_texts).retain(|unwritten| *unwritten != text);
        }
        outcome
    }

    /// Returns the desired states and the texts in `history` that this peer should have, and lacks. Blocks.
    pub(super) fn find_missing(&self, history: &[CatalogHistoryEntry]) -> (BTreeSet<Etag>, Vec<TextHash>) {
        let lacks_file = |prefix, etag| self.file(prefix, etag).is_some_and(|file| !file.path().exists());
        // What is not written yet is read first, because it leaves these lists only when its file exists.
        let unwritten: BTreeSet<Etag> = sys::lock(&self.unwritten).keys().copied().collect();
        let unwritten_texts: Vec<TextHash> = sys::lock(&self.unwritten_texts).iter().map(CatalogText::hash).collect();

        let etags = history.iter().map(|record| record.etag);
        let missing_states = etags.filter(|etag| !unwritten.contains(etag) && lacks_file(DESIRED, *etag));
        let hashes = history.iter().filter_map(|record| record.text);
        let mut missing_texts: Vec<TextHash> = hashes
            .filter(|hash| !unwritten_texts.contains(hash) && lacks_file(TEXT, hash.0))
            .collect();
        missing_texts.dedup();
        (missing_states.collect(), missing_texts)
    }

    /// Saves a desired state that another peer has sent. Blocks.
    pub(super) fn save_fetched(&self, etag: Etag, desired: &JsonObject) -> Result<(), DurableError> {
        self.file(DESIRED, etag)
            .map_or(Ok(()), |file| file.replace(&json::encode_canonical(desired)))
    }

    /// Saves a text that another peer has sent. Blocks.
    pub(super) fn save_fetched_text(&self, text: &CatalogText) -> Result<(), DurableError> {
        self.file(TEXT, text.hash().0)
            .map_or(Ok(()), |file| file.replace(&text.encode()))
    }

    /// Returns the text with this hash, or `None` if this peer does not have it. Blocks.
    pub(super) fn get_text(&self, hash: TextHash) -> Option<CatalogText> {
        let texts = sys::lock(&self.unwritten_texts).clone();
        let unwritten = texts.into_iter().find(|text| text.hash() == hash);
        unwritten.or_else(|| self.read_text_from_disk(hash))
    }

    fn read_text_from_disk(&self, hash: TextHash) -> Option<CatalogText> {
        CatalogText::decode(&self.file(TEXT, hash.0)?.read().ok()??, hash)
    }

    fn first_unwritten(&self) -> Option<(Etag, Arc<CatalogBody>)> {
        sys::lock(&self.unwritten)
            .first_key_value()
            .map(|(etag, body)| (*etag, Arc::clone(body)))
    }

    fn remove_other_files(&self, prefix: &str, etags_to_keep: &BTreeSet<Etag>) {
        if let Some(Ok(entries)) = self.folder.as_ref().map(fs::read_dir) {
            for entry in entries.flatten() {
                let name = entry.file_name();
                let etag = name
                    .to_str()
                    .and_then(|name| name.strip_prefix(prefix)?.parse::<Etag>().ok());
                if etag.is_some_and(|etag| !etags_to_keep.contains(&etag)) {
                    // If the file cannot be removed, the next call tries again.
                    let _ = fs::remove_file(entry.path());
                }
            }
        }
    }

    /// Returns the desired state with this ETag, or `None` if this peer does not have it. Blocks.
    pub fn get(&self, etag: Etag) -> Option<JsonObject> {
        let unwritten = sys::lock(&self.unwritten).get(&etag).map(Arc::clone);
        unwritten
            .map(|body| body.desired.clone())
            .or_else(|| self.read_from_disk(etag))
    }

    /// Returns the ETags that these desired states have with their secrets hidden, by the ETag of the whole state.
    /// States that this peer does not have are missing in the result. Blocks.
    pub fn etags_without_secrets(&self, etags: &BTreeSet<Etag>) -> BTreeMap<Etag, Etag> {
        let known = sys::lock(&self.without_secrets).clone();

        let mut found = BTreeMap::new();
        for etag in etags {
            let compute = || Some(Etag::of(&hide_secrets(&self.get(*etag)?)));
            if let Some(hidden) = known.get(etag).copied().or_else(compute) {
                found.insert(*etag, hidden);
            }
        }

        *sys::lock(&self.without_secrets) = found.clone();
        found
    }

    /// Returns the catalog of the settings file that this peer has applied last. Blocks.
    pub(super) fn read_followed(&self) -> Option<JsonObject> {
        json::parse_object(&self.followed_file()?.read().ok()??).ok()
    }

    /// Saves the catalog of a settings file that the cluster has committed. Blocks.
    pub(super) fn save_followed(&self, desired: &JsonObject) -> Result<(), String> {
        match self.followed_file() {
            Some(file) if self.read_followed().as_ref() != Some(desired) => file
                .replace(&json::encode_canonical(desired))
                .map_err(|error| error.to_string()),
            _ => Ok(()),
        }
    }

    fn followed_file(&self) -> Option<DurableFile> {
        Some(DurableFile::new(self.folder.as_ref()?, FOLLOWED, VALUE_BODY_BYTES_MAX))
    }

    fn read_from_disk(&self, etag: Etag) -> Option<JsonObject> {
        let desired = json::parse_object(&self.file(DESIRED, etag)?.read().ok()??).ok()?;
        (Etag::of(&desired) == etag).then_some(desired)
    }

    fn file(&self, prefix: &str, etag: Etag) -> Option<DurableFile> {
        Some(DurableFile::new(
            self.folder.as_ref()?,
            &format!("{prefix}{etag}"),
            VALUE_BODY_BYTES_MAX,
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Returns a body for the desired state `number`, with the `before` previous states in its history.
    fn body(number: u32, before: u32) -> Arc<CatalogBody> {
        let desired = |number: u32| json::parse_object(format!("{{\"x\":{number}}}").as_bytes()).unwrap();
        let first_body = |number: u32| CatalogBody::first(desired(number), &"ams-1".parse().unwrap(), 0);
        let history = (number - before..=number)
            .flat_map(|number| first_body(number).history)
            .collect();
        Arc::new(CatalogBody {
            history,
            ..first_body(number)
        })
    }

    fn etags_in_history(body: &CatalogBody) -> BTreeSet<Etag> {
        body.history.iter().map(|record| record.etag).collect()
    }

    #[test]
    fn versions_are_available_at_once_and_kept_while_the_history_lists_them() {
        let folder = tempfile::tempdir().unwrap();
        let versions = VersionStore::new(folder.path().to_path_buf());
        let bodies: Vec<Arc<CatalogBody>> = (0..6).map(|number| body(number, number.min(2))).collect();
        let available = |versions: &VersionStore| -> Vec<bool> {
            bodies
                .iter()
                .map(|body| versions.get(body.etag()) == Some(body.desired.clone()))
                .collect()
        };
        for body in &bodies[..2] {
            versions.add(body.etag(), body);
            versions.save_and_prune(&etags_in_history(body)).unwrap();
        }
        // These versions are added before the next call of `keep`.
        bodies[2..].iter().for_each(|body| versions.add(body.etag(), body));
        assert_eq!(
            available(&versions),
            [true, true, false, true, true, true],
            "versions 0 and 1 are on disk until the next call of `keep`"
        );
        versions.save_and_prune(&etags_in_history(&bodies[5])).unwrap();
        assert_eq!(available(&versions), [false, false, false, true, true, true]);
        assert_eq!(
            available(&VersionStore::new(folder.path().to_path_buf())),
            [false, false, false, true, true, true]
        );
    }

    #[test]
    fn etags_without_secrets_do_not_depend_on_passwords() {
        let folder = tempfile::tempdir().unwrap();
        let versions = VersionStore::new(folder.path().to_path_buf());
        let bodies = ["one", "two", "(not shown)"].map(|password| {
            let text = format!(r#"{{"pool":[{{"name":"a","health":{{"type":"mqtt","password":"{password}"}}}}]}}"#);
            Arc::new(CatalogBody::first(
                json::parse_object(text.as_bytes()).unwrap(),
                &"ams-1".parse().unwrap(),
                0,
            ))
        });
        let [one, two, hidden] = bodies.each_ref().map(|body| body.etag());
        for body in &bodies[..2] {
            versions.add(body.etag(), body);
            versions.save_and_prune(&BTreeSet::from([one, two])).unwrap();
        }
        for _ in 0..2 {
            let found = versions.etags_without_secrets(&BTreeSet::from([one, two, hidden]));
            assert_eq!(
                found,
                BTreeMap::from([(one, hidden), (two, hidden)]),
                "this peer does not have the third"
            );
        }
    }

    #[test]
    fn texts_are_kept_in_private_files_while_the_history_lists_them() {
        let folder = tempfile::tempdir().unwrap();
        let versions = VersionStore::new(folder.path().to_path_buf());
        let text = CatalogText::new("# one").unwrap();
        let mut first = Arc::unwrap_or_clone(body(1, 0));
        first.add_first_text(text.clone());
        let first = Arc::new(first);

        versions.add(first.etag(), &first);
        assert_eq!(versions.get_text(text.hash()).as_ref(), Some(&text));

        versions.save_and_prune_texts(&first.history).unwrap();
        let path = folder.path().join(format!("{TEXT}{}", text.hash().0));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(versions.get_text(text.hash()).as_ref(), Some(&text));

        fs::write(&path, CatalogText::new("# other").unwrap().encode()).unwrap();
        assert_eq!(versions.get_text(text.hash()), None);

        versions.save_and_prune_texts(&[]).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_damaged_version_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let versions = VersionStore::new(folder.path().to_path_buf());
        let body = body(1, 0);
        let add_and_keep = || {
            versions.add(body.etag(), &body);
            versions.save_and_prune(&etags_in_history(&body)).unwrap();
        };
        add_and_keep();
        let path = folder.path().join(format!("{DESIRED}{}", body.etag()));
        fs::write(&path, "{\"x\":2}").unwrap();
        assert_eq!(versions.get(body.etag()), None);
        add_and_keep();
        assert_eq!(
            versions.get(body.etag()),
            Some(body.desired.clone()),
            "the damaged file is written again"
        );
    }
}
