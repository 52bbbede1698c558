//! Differences between the catalog and a file or an earlier revision, and changes that depend on them.

use std::path::Path;

use evenkeel_cluster::catalog::{CatalogDiff, JsonObject};
use evenkeel_core::model::bounds::API_BODY_BYTES_MAX;
use hyper::Method;
use serde_json::{Value, json};

use super::client::{ApiResponse, RequestContent, send};
use super::connection::ApiConnection;
use super::format::as_rows;
use super::outcome::CliError;
use super::write::{describe_revision, with_warnings, write_error};
use crate::config;

/// Reads the catalog sections of a settings file.
pub(super) fn read_catalog_file(file: &Path) -> Result<JsonObject, CliError> {
    config::read_catalog_sections(file).map_err(|error| CliError::Settings(error.to_string()))
}

/// Returns the changes that would turn the current catalog into `desired`, and the warnings about that.
pub(super) async fn fetch_difference(
    api: &ApiConnection,
    desired: &JsonObject,
) -> Result<(CatalogDiff, Vec<Value>), CliError> {
    let content = RequestContent::from_json(&json!({ "desired": desired }));
    // The peer would close the connection during the upload, and the error message would not tell why.
    if content.body_length() > API_BODY_BYTES_MAX {
        let message =
            format_args!("The catalog has {} bytes; the maximum is {API_BODY_BYTES_MAX}", content.body_length());
        return Err(CliError::new(message, "Nothing was changed. Make the catalog smaller."));
    }
    let ApiResponse { status, body } = send(api, Method::POST, "/api/v1/catalog/diff", &content).await?;
    if !status.is_success() {
        return Err(write_error(&body, "/api/v1/catalog"));
    }
    let warnings = as_rows(&body["warnings"]).to_vec();
    serde_json::from_value(body)
        .map(|difference| (difference, warnings))
        .map_err(|error| CliError::new(error, "The peer may run another version of Evenkeel. Update the older one."))
}

/// Returns the `If-Match` header that makes a write fail if the catalog has changed since the response `catalog`.
pub(super) fn if_match_header(catalog: &Value) -> Option<(&'static str, String)> {
    catalog["etag"].as_str().map(|etag| ("if-match", format!("\"{etag}\"")))
}

/// Returns the question with which a command asks for confirmation before it changes the catalog.
pub(super) fn confirmation_prompt(difference: &CatalogDiff) -> String {
    let (add, change, remove) = difference.count_added_changed_removed();
    format!("{add} to add, {change} to change, {remove} to remove. Apply?")
}

/// Formats the result of a change to the catalog.
pub(super) fn written_text(written: &Value) -> String {
    let revision = describe_revision(written);
    let line = match written["changed"] == true {
        true => format!("Saved as catalog {revision}"),
        false => format!("No changes: the catalog stays at {revision}"),
    };
    with_warnings(written, &line)
}
