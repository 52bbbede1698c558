//! Returns the text of a revision, and how the catalog differs from it.

use evenkeel_cluster::catalog::{CatalogDiff, CatalogHistoryEntry, CatalogText, JsonObject, common_level};
use evenkeel_core::model::Revision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::plan::StoredCatalog;
use crate::api::access::RequiredAccess;
use crate::api::catalog::{desired_at, entry_before};
use crate::api::operation::{Admin, ApiError, ApiRoute, Call, Operation, run_blocking};
use crate::config::catalog_text;
use crate::peer::Handles;

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetText {
    /// A revision in the history. The default is the catalog in use.
    #[schemars(range(max = u32::MAX))]
    pub(crate) revision: Option<u64>,
}

/// The catalog as people wrote it.
#[derive(Clone, Default, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CatalogSourceText")]
pub(crate) struct TextResponse {
    /// `null` until the cluster has committed a catalog.
    pub(crate) revision: Option<u64>,
    /// The text, in TOML.
    pub(crate) source: String,
    /// False if the revision has no text. Then `source` is the long form of the catalog.
    pub(crate) is_stored: bool,
    /// Always true.
    pub(crate) can_store: bool,
    /// A peer that applies the changes in its settings file at each start and reload.
    pub(crate) following_peer: Option<String>,
    /// The changes that applying `source` would make in this revision, because the API has changed the catalog.
    pub(crate) difference: CatalogDiff,
    /// The reason why the text cannot be read. Then the difference is unknown.
    pub(crate) error: Option<String>,
    /// The lines that the requested revision has changed in the text, as a unified diff.
    pub(crate) lines: Option<String>,
}

impl Operation for GetText {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/catalog/source",
        "Get the text of the catalog, with its comments",
    )
    .with_access(RequiredAccess::Role(Admin));
    type Response = TextResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = call.handles.clone();
        let Some(revision) = self.revision else {
            let applied = handles.catalog.applied();
            let revision = applied.last_change_number().map(Revision::get);
            return run_blocking(move || TextResponse::new(revision, applied.desired(), applied.text(), &handles))
                .await;
        };

        let (entry, desired) = desired_at(&handles, &revision.to_string()).await?;
        let mut text = None;
        let mut previous = None;
        if let Some(hash) = entry.text {
            let fetched = handles.catalog.fetch_text(hash).await;
            text = Some(fetched.ok_or_else(|| ApiError::revision_not_stored(revision))?);
            previous = fetch_source_before(&handles, &entry).await;
        }

        run_blocking(move || {
            let mut response = TextResponse::new(Some(revision), &desired, text.as_ref(), &handles);
            response.lines = previous.map(|previous| catalog_text::changed_lines(&previous, &response.source));
            response
        })
        .await
    }
}

impl TextResponse {
    /// Returns the text that people wrote, if the revision has one.
    #[cfg(feature = "cli")]
    pub(crate) fn stored_source(&self) -> Option<&str> {
        self.is_stored.then_some(&self.source)
    }

    /// Reads the text of a revision, and compares it with the catalog. Blocks.
    fn new(revision: Option<u64>, desired: &JsonObject, text: Option<&CatalogText>, handles: &Handles) -> Self {
        let text = text.and_then(CatalogText::read);
        let stored = StoredCatalog {
            desired,
            text: text.as_deref(),
            level: common_level(&handles.state()),
        };
        let mut response = Self {
            revision,
            is_stored: text.is_some(),
            can_store: true,
            following_peer: handles.peer_following_file().map(|peer| peer.to_string()),
            ..Self::default()
        };

        match stored.source() {
            Ok(source) => response.source = source,
            Err(error) => {
                return Self {
                    error: Some(error),
                    ..response
                };
            }
        }
        match stored.difference_to(&response.source) {
            Ok(difference) => response.difference = difference,
            Err(error) => response.error = Some(error.to_string()),
        }
        response
    }
}

/// Returns the text or the long form of the revision before this one, if it is still available.
async fn fetch_source_before(handles: &Handles, entry: &CatalogHistoryEntry) -> Option<String> {
    if entry.change_number() == 1 {
        return Some(String::new());
    }

    let previous = entry_before(handles, entry)?;
    if let Some(hash) = previous.text {
        let text = handles.catalog.fetch_text(hash).await?;
        return run_blocking(move || text.read()).await.ok()?;
    }
    let desired = handles.catalog.fetch_desired(previous.etag).await?;
    run_blocking(move || catalog_text::long_form(&desired).ok())
        .await
        .ok()?
}
