//! The catalog as a whole: the desired state, the managed changes on top of it, its history, and rollbacks.
//!
//! `text/` has the text that people wrote, and its edits. `authors.rs` searches the history for the authors of
//! keys, for conflicts of edits and for `undone_work.rs`.

#[cfg(feature = "cli")]
pub(crate) mod apply_command;
mod authors;
#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "cli")]
mod draft;
#[cfg(feature = "cli")]
pub(crate) mod edit_command;
#[cfg(feature = "cli")]
mod editor;
pub(crate) mod hazards;
#[cfg(feature = "cli")]
mod new_nodes;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
pub(crate) mod remote_access;
mod renames;
pub(crate) mod resources;
mod shared_changes;
#[cfg(feature = "dashboard")]
mod summary;
pub(crate) mod text;
#[cfg(feature = "cli")]
mod text_losses;
mod undone_work;
pub(crate) mod visible;

use std::sync::Arc;

use evenkeel_cluster::catalog::schema::is_about_filled_pool;
use evenkeel_cluster::catalog::{
    AppliedCatalog, CatalogChange, CatalogDiff, CatalogHistoryEntry, CatalogSource, CatalogWriteError, Etag,
    JsonObject, ManagedState, SavedRuntimeState, WriteReceipt, common_level, compare_documents, encode_canonical,
    limit_counts,
};
use evenkeel_control::problems::PeerSetups;
use evenkeel_core::model::bounds::VALUE_BODY_BYTES_MAX;
use evenkeel_core::model::{Catalog, Revision};
use evenkeel_core::settings::{CatalogLevel, Warning};
use evenkeel_core::sys;
use evenkeel_core::telemetry::metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::text::{EditText, GetText, PreparedText};
use self::visible::visible_catalog;
use super::access::Caller;
use super::metrics::writer::{EncodeResult, MetricsWriter};
use super::operation::write::{WriteHeaders, write_error};
use super::operation::{
    Admin, ApiError, ApiRoute, Call, Endpoint, ListResponse, Operation, Viewer, endpoints_of, now_rfc3339,
    rfc3339_from_ms, run_blocking,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let own = endpoints_of![
        GetCatalog,
        PutCatalog,
        DiffCatalog,
        ListRevisions,
        GetRevision,
        RollBack,
        GetText,
        EditText
    ];
    own.into_iter().chain(resources::endpoints()).collect()
}

/// Keys in the response of `GET /api/v1/catalog` other than `desired`. A `PUT` request may send them back; they are
/// ignored.
const SHOWN: [&str; 9] = [
    "revision", "etag", "source", "managed", "behind", "warnings", "file", "level", "as_of",
];

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetCatalog {}

impl Operation for GetCatalog {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/catalog", "Get the catalog, and runtime state such as drains");
    type Response = CatalogResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let caller = call.caller.as_ref();
        let desired = visible_catalog(caller, applied.desired());

        let nothing_managed = ManagedState::default();
        let (source, managed, etag) = match &applied.source {
            CatalogSource::File { .. } => ("file", &nothing_managed, None),
            CatalogSource::Committed { body, etag, .. } => {
                // The real ETag is a hash that includes passwords, so a caller could use it to test guesses.
                let visible_etag = if Caller::can_see_secrets(caller) {
                    *etag
                } else {
                    Etag::of(&desired)
                };
                ("cluster", &body.managed, Some(visible_etag))
            }
        };

        let response = CatalogResponse {
            revision: applied.last_change_number(),
            etag,
            source: source.to_owned(),
            desired: desired.into_owned(),
            managed: json!(managed),
            behind: unusable_revision(&applied),
            warnings: format_catalog_warnings(&call.handles, &applied.catalog, &applied.warnings),
            file: CatalogFileResponse::from_handles(&call.handles, &applied),
            level: Some(common_level(&call.handles.state())),
            as_of: now_rfc3339(),
        };
        call.set_etag(etag);
        Ok(response)
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Catalog")]
pub(crate) struct CatalogResponse {
    /// `null` until the cluster has committed a catalog.
    revision: Option<Revision>,
    pub(crate) etag: Option<Etag>,
    /// `cluster`, or `file` until the cluster has committed a catalog.
    source: String,
    /// Pools, regions, servers, routes, policies and shared settings, with the same keys as in a settings file.
    desired: JsonObject,
    /// The changes that operators and the cluster have made on top of `desired`, such as drains.
    #[schemars(with = "JsonObject")]
    managed: Value,
    behind: Option<UnusableRevision>,
    warnings: Vec<String>,
    pub(crate) file: CatalogFileResponse,
    /// The keys that all peers understand: 3 for those of version 0.3, and 4 for those of 0.4.
    #[serde(default)]
    #[schemars(with = "Option<u16>")]
    pub(crate) level: Option<CatalogLevel>,
    as_of: String,
}

/// A revision of the catalog that is committed, but that the peer cannot use.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct UnusableRevision {
    revision: Revision,
    why: String,
}

pub(crate) fn unusable_revision(applied: &AppliedCatalog) -> Option<UnusableRevision> {
    applied.behind.as_ref().map(|behind| UnusableRevision {
        revision: behind.revision,
        why: behind.why.clone(),
    })
}

/// State of the catalog in this peer's own settings file.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CatalogFile")]
pub(crate) struct CatalogFileResponse {
    /// True if the catalog in the file is applied each time this peer starts.
    pub(crate) follow: bool,
    /// True if the catalog in the file differs from the one in use.
    differs: bool,
}

impl CatalogFileResponse {
    fn from_handles(handles: &Handles, applied: &AppliedCatalog) -> Self {
        let in_file = limit_counts::complete_file(&handles.catalog_file.last_read(), applied.desired());
        let differs = encode_canonical(&in_file) != encode_canonical(applied.desired());
        Self {
            follow: handles.catalog_file.is_followed,
            differs,
        }
    }
}

/// The new catalog. The other keys in the response of `GET` are allowed, and ignored.
#[derive(Deserialize, JsonSchema, Serialize)]
#[schemars(deny_unknown_fields, rename = "Desired")]
pub(crate) struct CatalogRequest {
    /// Pools, regions, servers, routes, policies and shared settings, with the same keys as in a settings file.
    desired: JsonObject,
    /// The TOML that `desired` was made from. Only its sections of the catalog are stored. An empty string removes the
    /// stored text; without this key, that text stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    source_text: Option<String>,
    /// True if the text does not fit in the request. The stored text is removed, with a warning.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    source_too_large: bool,
    /// True if `desired` comes from a backup. What needs a decision, such as a second way, is then not refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) restore: bool,
    /// The moves and drains that `evenkeel restore` adds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub(crate) runtime_state: Option<Box<SavedRuntimeState>>,
    #[serde(flatten)]
    #[schemars(skip)]
    other: JsonObject,
}

impl CatalogRequest {
    pub(crate) fn new(desired: JsonObject) -> Self {
        Self {
            desired,
            source_text: None,
            source_too_large: false,
            restore: false,
            runtime_state: None,
            other: JsonObject::new(),
        }
    }

    /// Replaces the stored text too; `None` removes it.
    pub(crate) fn with_text(mut self, text: Option<String>) -> Self {
        self.source_text = Some(text.unwrap_or_default());
        if serde_json::to_vec(&self).is_ok_and(|body| body.len() > VALUE_BODY_BYTES_MAX) {
            self.source_text = None;
            self.source_too_large = true;
        }
        self
    }

    async fn take_text(&mut self) -> Result<PreparedText, ApiError> {
        match self.source_text.take() {
            Some(file) => run_blocking(move || PreparedText::from_file(&file)).await,
            None if self.source_too_large => Ok(PreparedText::not_stored("it does not fit beside the catalog")),
            None => Ok(PreparedText::default()),
        }
    }

    fn into_desired(mut self, handles: &Handles) -> Result<JsonObject, ApiError> {
        let level = common_level(&handles.state());
        limit_counts::complete_catalog(&mut self.desired, handles.catalog.applied().desired(), level);

        let error = |key| {
            ApiError::bad_body(format!(
                "Unexpected key {key:?} outside of `desired`. Move it into `desired`."
            ))
        };
        self.other
            .keys()
            .find(|key| !SHOWN.contains(&key.as_str()))
            .map_or(Ok(self.desired), |key| Err(error(key)))
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct PutCatalog {
    pub(crate) body: CatalogRequest,
}

impl Operation for PutCatalog {
    const ROUTE: ApiRoute = ApiRoute::put(
        "/api/v1/catalog",
        Admin,
        "Replace the catalog; drains and other runtime state are kept",
    )
    .idempotent();
    type Response = WriteReceipt;

    async fn run(mut self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let text = self.body.take_text().await?;
        let is_restore = self.body.restore;
        let runtime_state = self.body.runtime_state.take();
        let desired = self.body.into_desired(&call.handles)?;
        let applied = call.handles.catalog.applied();
        shared_changes::check_if_changed(call.caller.as_ref(), &applied, &desired).map_err(write_error)?;

        let headers = call
            .write_headers()?
            .restoring(is_restore)
            .with_runtime_state(runtime_state);
        replace_catalog(call, headers, CatalogChange::Apply { desired }, text).await
    }
}

/// Writes a change that replaces the whole desired state.
async fn replace_catalog(
    call: &mut Call,
    headers: WriteHeaders,
    change: CatalogChange,
    text: PreparedText,
) -> Result<WriteReceipt, ApiError> {
    let before = call.handles.catalog.applied();
    let mut written = headers.with_text(text.change).write(&call.handles, change).await?;
    written.warnings.extend(text.warning);

    let after = call.handles.catalog.applied();
    shared_changes::remove_outdated_warnings(&mut written.warnings, before.catalog.shared(), after.catalog.shared());
    Ok(call.with_catalog_etag(written))
}

/// The changes that a write would make, and the warnings about the new catalog.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Difference")]
pub(crate) struct DiffResponse {
    #[serde(flatten)]
    pub(crate) difference: CatalogDiff,
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
    /// Sentences that say whose work the new catalog would undo, and when it was done.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) undoes: Vec<String>,
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct DiffCatalog {
    pub(crate) body: CatalogRequest,
}

impl Operation for DiffCatalog {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/catalog/diff",
        Viewer,
        "Show what replacing the catalog would change",
    );
    type Response = DiffResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let is_restore = self.body.restore;
        let desired = Arc::new(self.body.into_desired(&call.handles)?);
        let applied = call.handles.catalog.applied();
        let deadline = sys::now() + authors::SEARCH_TIME_MAX;

        let handles = call.handles.clone();
        let caller = call.caller.clone();
        let current = Arc::clone(&applied);
        let next = Arc::clone(&desired);
        let review = move || review_catalog(&handles, caller.as_ref(), &current, &next, is_restore);
        let mut response = run_blocking(review).await?.map_err(write_error)?;

        if !response.difference.is_empty() {
            response.undoes = undone_work::describe_undone_work(call, &applied, desired, deadline).await;
        }
        Ok(response)
    }
}

/// Checks a catalog that would replace the `applied` one, and returns the difference and the warnings. Blocks.
fn review_catalog(
    handles: &Handles,
    caller: Option<&Caller>,
    applied: &AppliedCatalog,
    desired: &JsonObject,
    is_restore: bool,
) -> Result<DiffResponse, CatalogWriteError> {
    // A catalog that `PUT` would reject has no difference to show.
    let read = applied.check(desired)?;
    shared_changes::check_if_changed(caller, applied, desired)?;
    let found_hazards = hazards::find(handles, &read.catalog);
    if !is_restore {
        hazards::reject_new(handles, applied, &found_hazards)?;
    }

    let state = handles.state();
    let catalog = Arc::new(state.discovered.add_to(&read.catalog, None).unwrap_or(read.catalog));

    let mut warnings = renames::describe_renames(applied, &catalog);
    warnings.extend(format_catalog_warnings(handles, &catalog, &read.warnings));
    shared_changes::remove_outdated_warnings(&mut warnings, applied.catalog.shared(), catalog.shared());
    warnings.extend(hazards::format_warnings(&found_hazards));
    warnings.extend(evenkeel_proxy::warn_of_shared_groups(catalog.shared()));
    warnings.extend(shared_changes::describe_removed_webhooks(&applied.catalog, &catalog));
    warnings.extend(PeerSetups::from_state(&state).warn_of_missing_parts(&catalog));

    Ok(DiffResponse {
        difference: difference_to_current(applied, caller, desired),
        warnings,
        undoes: Vec::new(),
    })
}

/// Formats the warnings about a catalog: those from reading it, and those that need the settings of this peer.
fn format_catalog_warnings(handles: &Handles, catalog: &Arc<Catalog>, of_reading: &[Warning]) -> Vec<String> {
    let of_reading = of_reading
        .iter()
        .filter(|warning| !is_about_filled_pool(warning, catalog));
    of_reading
        .chain(&handles.catalog_warnings(catalog))
        .map(ToString::to_string)
        .collect()
}

/// Compares a catalog with the current one. The difference has no changes of passwords if the caller may not see them:
/// it would tell whether a guess is right.
fn difference_to_current(applied: &AppliedCatalog, caller: Option<&Caller>, desired: &JsonObject) -> CatalogDiff {
    let current = visible_catalog(caller, applied.desired());
    let desired = visible_catalog(caller, desired);
    compare_documents(
        &current,
        &desired,
        applied.managed().unwrap_or(&ManagedState::default()),
    )
}

/// A change of the catalog.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CatalogChange")]
struct ChangeResponse {
    revision: u64,
    at: String,
    by: String,
    /// The user who has run the command with `sudo`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sudo_user: Option<String>,
    /// The peer that has received the request.
    via: String,
    what: String,
    /// `null` if the peer that responds does not have the catalog of this revision.
    etag: Option<Etag>,
}

impl ChangeResponse {
    /// `etag` is the ETag of the catalog that the caller may know.
    fn new(record: &CatalogHistoryEntry, etag: Option<Etag>) -> Self {
        Self {
            revision: record.change_number(),
            at: rfc3339_from_ms(record.at_ms),
            by: record.by.as_str().to_owned(),
            sudo_user: record.sudo_user.as_ref().map(|user| user.as_str().to_owned()),
            via: record.via.to_string(),
            what: record.what.clone(),
            etag,
        }
    }

    /// Returns the author, with the user behind `sudo`: `ada (as root)`.
    fn author(&self) -> String {
        authors::format_author(&self.by, self.sudo_user.as_deref())
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct ListRevisions {}

impl Operation for ListRevisions {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/catalog/history",
        "List recent changes of the catalog, newest first",
    );
    type Response = ListResponse<ChangeResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let catalog = &call.handles.catalog;
        let history = catalog.history();
        let newest_first = history.iter().rev();

        let items = if call.sees_secrets() {
            newest_first
                .map(|record| ChangeResponse::new(record, Some(record.etag)))
                .collect()
        } else {
            let etags = history.iter().map(|record| record.etag).collect();
            let visible = catalog.etags_without_secrets(etags).await;
            newest_first
                .map(|record| ChangeResponse::new(record, visible.get(&record.etag).copied()))
                .collect()
        };
        Ok(ListResponse::new(items, None, call.handles.dead_peers()))
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CatalogRevision")]
struct RevisionResponse {
    #[serde(flatten)]
    change: ChangeResponse,
    /// The difference from the revision before; `null` if that one is no longer stored.
    difference: Option<CatalogDiff>,
    /// The changes that a rollback to this revision would make.
    #[schemars(with = "CatalogDiff")]
    rollback_difference: Option<CatalogDiff>,
    /// For admins: whose changes that rollback would undo, and whom it would lock out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rollback_warnings: Vec<String>,
    desired: JsonObject,
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct GetRevision {
    revision: String,
}

impl Operation for GetRevision {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/catalog/history/{revision}",
        "Get a change of the catalog, and what a rollback to it would change",
    );
    type Response = RevisionResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let (record, desired) = desired_at(&call.handles, &self.revision).await?;

        let catalog = &call.handles.catalog;
        let previous_desired = match entry_before(&call.handles, &record) {
            Some(previous) => catalog.fetch_desired(previous.etag).await,
            None => None,
        };

        let caller = call.caller.as_ref();
        let visible_desired = visible_catalog(caller, &desired);
        let difference = previous_desired.map(|previous| {
            let visible_previous = visible_catalog(caller, &previous);
            compare_documents(&visible_previous, &visible_desired, &ManagedState::default())
        });

        let applied = catalog.applied();
        let mut rollback_warnings = Vec::new();
        if call.sees_secrets() {
            rollback_warnings.extend(undone_work::describe_later_revisions(call, &applied, &record));
            rollback_warnings.extend(remote_access::describe_lockouts(applied.desired(), &desired));
        }

        Ok(RevisionResponse {
            change: ChangeResponse::new(&record, Some(Etag::of(&visible_desired))),
            difference,
            rollback_difference: Some(difference_to_current(&applied, caller, &desired)),
            rollback_warnings,
            desired: visible_desired.into_owned(),
        })
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Rollback")]
struct RollBack {
    revision: u64,
}

impl Operation for RollBack {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/catalog/rollback",
        Admin,
        "Roll back the catalog to an earlier revision",
    )
    .idempotent();
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let Self { revision } = self;
        let (record, desired) = desired_at(&call.handles, &revision.to_string()).await?;
        let text = PreparedText::from_revision(&call.handles, &record).await;

        let headers = call.write_headers()?;
        replace_catalog(call, headers, CatalogChange::Rollback { revision, desired }, text).await
    }
}

/// Returns the history entry and the desired state of a revision. `requested` is its number as the user wrote it.
async fn desired_at(handles: &Handles, requested: &str) -> Result<(CatalogHistoryEntry, JsonObject), ApiError> {
    let revision = requested.parse::<u64>().ok();
    let history = handles.catalog.history();
    let record = history
        .iter()
        .find(|record| Some(record.change_number()) == revision)
        .cloned();
    let record = record.ok_or_else(|| {
        let revisions: Vec<String> = history
            .iter()
            .map(|record| record.change_number().to_string())
            .collect();
        ApiError::unknown_revision(requested, &revisions)
    })?;

    let desired = handles.catalog.fetch_desired(record.etag).await;
    let desired = desired.ok_or_else(|| ApiError::revision_not_stored(record.change_number()))?;
    Ok((record, desired))
}

/// Returns the entry of the history that comes before this one.
fn entry_before(handles: &Handles, entry: &CatalogHistoryEntry) -> Option<CatalogHistoryEntry> {
    let history = handles.catalog.history();
    history.into_iter().rfind(|earlier| earlier.revision < entry.revision)
}

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let applied = handles.catalog.applied();
    page.write_single(
        metrics::CATALOG_REVISION,
        [applied.last_change_number().map_or(0, Revision::get)],
    )?;
    page.write_single(metrics::CATALOG_BEHIND, [applied.behind.is_some()])
}
