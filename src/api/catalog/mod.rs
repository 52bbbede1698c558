//! The catalog as a whole: the desired state, the managed changes on top of it, its history, and rollbacks.

pub(crate) mod command;
pub(crate) mod page;
pub(crate) mod resources;
pub(crate) mod visible;

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use evenkeel_cluster::catalog::schema::is_about_filled_pool;
use evenkeel_cluster::catalog::{
    AppliedCatalog, CatalogChange, CatalogDiff, CatalogHistoryEntry, CatalogSource, Etag, JsonObject, ManagedState,
    compare_documents, encode_canonical,
};
use evenkeel_core::model::Catalog;
use evenkeel_core::settings::Warning;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::visible::visible_catalog;
use super::access::Caller;
use super::operation::error::ApiError;
use super::operation::list::QueryParams;
use super::operation::values::{rfc3339, rfc3339_from_ms};
use super::operation::write::{WriteHeaders, parse_body, parse_object, with_etag, write_error, write_response};
use crate::peer::Handles;

/// Keys in the response of `GET /api/v1/catalog` other than `desired`. A `PUT` request may send them back; they are
/// ignored.
const SHOWN: [&str; 8] = ["revision", "etag", "source", "managed", "behind", "warnings", "file", "as_of"];

/// `GET /api/v1/catalog`: returns the catalog, with the changes that the cluster manages itself.
pub(crate) async fn get(
    State(handles): State<Handles>,
    uri: Uri,
    caller: Option<Extension<Caller>>,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let applied = handles.catalog.applied();
    let unmanaged = ManagedState::default();
    let caller = caller.as_deref();
    let desired = visible_catalog(caller, applied.desired());
    let (source, managed, etag) = match &applied.source {
        CatalogSource::File { .. } => ("file", &unmanaged, None),
        CatalogSource::Committed { body, etag, .. } => {
            ("cluster", &body.managed, Some(if Caller::can_see_secrets(caller) { *etag } else { Etag::of(&desired) }))
        }
    };
    let shown = json!({
        "revision": applied.last_change_number(),
        "etag": etag,
        "source": source,
        "desired": desired,
        "managed": managed,
        "behind": unusable_revision(&applied),
        "warnings": format_warnings(&handles, &applied.catalog, &applied.warnings),
        "file": CatalogFileResponse::from_handles(&handles, &applied),
        "as_of": rfc3339(sys::wall_now()),
    });
    Ok(with_etag(Json(shown).into_response(), etag))
}

/// Returns the revision of the catalog that is committed but cannot be used by this peer, with the reason; `null` if
/// there is none.
pub(crate) fn unusable_revision(applied: &AppliedCatalog) -> Option<Value> {
    applied.behind.as_ref().map(|behind| json!({ "revision": behind.revision, "why": behind.why }))
}

/// State of the catalog in this peer's own settings file.
#[derive(Serialize)]
struct CatalogFileResponse {
    /// True if the catalog in the file is applied each time this peer starts.
    follow: bool,
    /// True if the catalog in the file differs from the one in use.
    differs: bool,
}

impl CatalogFileResponse {
    fn from_handles(handles: &Handles, applied: &AppliedCatalog) -> Self {
        let differs = encode_canonical(&handles.catalog_file.last_read()) != encode_canonical(applied.desired());
        Self { follow: handles.catalog_file.is_followed, differs }
    }
}

/// `PUT /api/v1/catalog`: replaces the catalog.
pub(crate) async fn put(
    State(handles): State<Handles>,
    uri: Uri,
    headers: WriteHeaders,
    body: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let desired = parse_desired(&body)?;
    Ok(write_response(headers.write(&handles, CatalogChange::Apply { desired }).await?))
}

/// `POST /api/v1/catalog/diff`: the changes that a `PUT` of the same body would make.
pub(crate) async fn diff(
    State(handles): State<Handles>,
    uri: Uri,
    caller: Option<Extension<Caller>>,
    body: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let desired = parse_desired(&body)?;
    // A catalog that `PUT` would reject has no difference to show.
    let read = handles.catalog.applied().check(&desired).map_err(write_error)?;
    let catalog = Arc::new(handles.state().discovered.add_to(&read.catalog, None).unwrap_or(read.catalog));
    let mut shown = json!(difference_to_current(&handles, caller.as_deref(), &desired));
    shown["warnings"] = format_warnings(&handles, &catalog, &read.warnings).into();
    Ok(Json(shown).into_response())
}

/// Formats the warnings about a catalog: those from reading it, and those that need the settings of this peer.
fn format_warnings(handles: &Handles, catalog: &Arc<Catalog>, of_reading: &[Warning]) -> Vec<String> {
    let of_reading = of_reading.iter().filter(|warning| !is_about_filled_pool(warning, catalog));
    of_reading.chain(&handles.catalog_warnings(catalog)).map(ToString::to_string).collect()
}

/// Compares a catalog with the current one. The difference has no changes of passwords if the caller may not see them:
/// it would tell whether a guess is right.
fn difference_to_current(handles: &Handles, caller: Option<&Caller>, desired: &JsonObject) -> CatalogDiff {
    let applied = handles.catalog.applied();
    let (now, desired) = (visible_catalog(caller, applied.desired()), visible_catalog(caller, desired));
    compare_documents(&now, &desired, applied.managed().unwrap_or(&ManagedState::default()))
}

/// Parses a request body with a catalog, and returns its field `desired`.
fn parse_desired(body: &Bytes) -> Result<JsonObject, ApiError> {
    let mut whole = parse_object(body)?;
    let Some(Value::Object(desired)) = whole.remove("desired") else {
        return Err(ApiError::bad_body("The body has no object `desired`, such as {\"desired\": {\"pool\": [...]}}"));
    };
    match whole.keys().find(|key| !SHOWN.contains(&key.as_str())) {
        Some(key) => {
            Err(ApiError::bad_body(format!("Unexpected key {key:?} outside of `desired`. Move it into `desired`.")))
        }
        None => Ok(desired),
    }
}

/// `GET /api/v1/catalog/history`: the latest changes, newest first.
pub(crate) async fn history(
    State(handles): State<Handles>,
    uri: Uri,
    caller: Option<Extension<Caller>>,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let catalog = &handles.catalog;
    let history = catalog.history();
    let items: Vec<Value> = if Caller::can_see_secrets(caller.as_deref()) {
        history.iter().rev().map(|record| history_entry(record, Some(record.etag))).collect()
    } else {
        let visible = catalog.etags_without_secrets(history.iter().map(|record| record.etag).collect()).await;
        history.iter().rev().map(|record| history_entry(record, visible.get(&record.etag).copied())).collect()
    };
    Ok(Json(json!({
        "items": items,
        "next": null,
        "as_of": rfc3339(sys::wall_now()),
        "missing_peers": super::peers::dead_peers(&handles),
    }))
    .into_response())
}

/// `GET /api/v1/catalog/history/{revision}`: one revision with its desired state, its difference from the revision
/// before (`null` if that one is no longer stored), and the changes that a rollback to it would make.
pub(crate) async fn get_revision(
    State(handles): State<Handles>,
    Path(revision): Path<String>,
    uri: Uri,
    caller: Option<Extension<Caller>>,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let (record, desired) = desired_at(&handles, revision.parse().ok(), &revision).await?;
    let catalog = &handles.catalog;
    let before = catalog.history().into_iter().take_while(|earlier| earlier.revision < record.revision).last();
    let before = match before {
        Some(before) => catalog.fetch_desired(before.etag).await,
        None => None,
    };
    let caller = caller.as_deref();
    let shown = visible_catalog(caller, &desired);
    let changed =
        before.map(|before| compare_documents(&visible_catalog(caller, &before), &shown, &ManagedState::default()));
    let mut answer = history_entry(&record, Some(Etag::of(&shown)));
    answer["difference"] = serde_json::to_value(changed).unwrap_or_default();
    answer["rollback_difference"] =
        serde_json::to_value(difference_to_current(&handles, caller, &desired)).unwrap_or_default();
    answer["desired"] = Value::Object(shown.into_owned());
    Ok(Json(answer).into_response())
}

/// The new catalog. The other keys in the response of `GET` are allowed, and ignored.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
#[schemars(rename = "Desired")]
pub(crate) struct CatalogRequest {
    /// Pools, regions, servers, routes and policies, with the same keys as in a settings file.
    #[expect(dead_code, reason = "it only says what `desired` reads")]
    desired: serde_json::Map<String, Value>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Rollback")]
pub(crate) struct RollbackRequest {
    revision: u64,
}

/// `POST /api/v1/catalog/rollback`: restores an earlier revision of the catalog.
pub(crate) async fn rollback(
    State(handles): State<Handles>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let RollbackRequest { revision } = parse_body(&bytes)?;
    let (_, desired) = desired_at(&handles, Some(revision), &revision.to_string()).await?;
    let change = CatalogChange::Rollback { revision, desired };
    Ok(write_response(headers.write(&handles, change).await?))
}

async fn desired_at(
    handles: &Handles,
    revision: Option<u64>,
    requested: &str,
) -> Result<(CatalogHistoryEntry, JsonObject), ApiError> {
    let history = handles.catalog.history();
    let record = history.iter().find(|record| Some(record.change_number()) == revision).cloned();
    let record = record.ok_or_else(|| {
        let revisions: Vec<String> = history.iter().map(|record| record.change_number().to_string()).collect();
        ApiError::unknown_revision(requested, &revisions)
    })?;
    let desired = handles.catalog.fetch_desired(record.etag).await;
    let desired = desired.ok_or_else(|| ApiError::revision_not_stored(record.change_number()))?;
    Ok((record, desired))
}

/// Returns an entry of the history. `etag` is the ETag of the catalog that the caller may know; `None`: this peer does
/// not have the catalog of this revision.
fn history_entry(record: &CatalogHistoryEntry, etag: Option<Etag>) -> Value {
    json!({
        "revision": record.change_number(),
        "at": rfc3339_from_ms(record.at_ms),
        "by": record.by,
        "via": record.via,
        "what": record.what,
        "etag": etag,
    })
}
