//! Checks an edit of the text against the catalog in use, and writes the result.

use std::collections::HashSet;
use std::sync::Arc;

use axum::http::StatusCode;
use evenkeel_cluster::catalog::{
    AppliedCatalog, CatalogChange, CatalogDiff, CatalogSource, CatalogText, CatalogWriteError, Etag, JsonObject,
    WriteReceipt, common_level,
};
use evenkeel_core::settings::{DocumentError, DocumentFault, ValueOrigin};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::EditConflict;
use super::conflict::{conflict_error, name_authors};
use super::plan::{EditPlan, StoredCatalog};
use super::store::PreparedText;
use crate::api::access::Caller;
use crate::api::catalog::{replace_catalog, review_catalog};
use crate::api::operation::write::{RETRY_TIME_MAX, WriteHeaders, describe_followed_file, write_error};
use crate::api::operation::{Admin, ApiError, ApiRoute, Call, Operation, run_blocking};
use crate::config::catalog_text;
use crate::peer::Handles;

/// An edit of the text. It changes only what differs between `base` and `source`.
#[derive(Clone, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CatalogEdit")]
pub(crate) struct EditText {
    /// The text before the edit, from `GET /api/v1/catalog/source`.
    pub(crate) base: String,
    /// The text after the edit.
    pub(crate) source: String,
    /// Return the result and the conflicts, and change nothing.
    #[serde(default)]
    pub(crate) dry_run: bool,
    /// The ids of the conflicts in which the edit wins.
    #[serde(default)]
    pub(crate) overwrite: Vec<String>,
}

/// The result of an edit, in which it wins all conflicts.
#[derive(Clone, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CatalogEditResult")]
pub(crate) struct EditResponse {
    pub(crate) difference: CatalogDiff,
    /// The changed lines of the text, as a unified diff.
    pub(crate) lines: String,
    pub(crate) warnings: Vec<String>,
    /// All conflicts of a dry run, including those in `overwrite`.
    pub(crate) conflicts: Vec<EditConflict>,
    /// The catalog after the edit.
    pub(crate) desired: JsonObject,
    /// `null` for a dry run.
    pub(crate) written: Option<WriteReceipt>,
}

/// An edit that results in a valid catalog.
struct CheckedEdit {
    plan: EditPlan,
    difference: CatalogDiff,
    text: PreparedText,
}

impl Operation for EditText {
    // A repeated edit finds its changes made, so it needs no record of its idempotency key.
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/catalog/source/edit",
        Admin,
        "Edit the text of the catalog; the changes of others are kept",
    )
    .idempotent();
    type Response = EditResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        // `base` takes the place of `If-Match`.
        call.write_headers()?.into_unconditional_author()?;
        let edit = Arc::new(self);
        let deadline = sys::now() + RETRY_TIME_MAX;

        loop {
            let applied = call.handles.catalog.applied();
            match edit.attempt(call, &applied).await {
                Err(error) if error.is_catalog_changed() => {
                    WriteHeaders::wait_for_newer_catalog(&call.handles, &applied, deadline).await?;
                }
                result => return result,
            }
        }
    }
}

impl EditText {
    /// Edits the `applied` catalog. Fails with the code `changed` if the leader has another one.
    async fn attempt(
        self: &Arc<Self>,
        call: &mut Call,
        applied: &Arc<AppliedCatalog>,
    ) -> Result<EditResponse, ApiError> {
        let edit = Arc::clone(self);
        let handles = call.handles.clone();
        let caller = call.caller.clone();
        let current = Arc::clone(applied);
        let check = move || edit.check(&handles, caller.as_ref(), &current);
        let CheckedEdit { plan, difference, text } = run_blocking(check).await??;

        let overruled: HashSet<&String> = self.overwrite.iter().collect();
        let is_blocked = plan.conflicts.iter().any(|conflict| !overruled.contains(&conflict.id));
        let seems_done = plan.lines.is_empty() && difference.is_empty() && self.base != self.source;
        if is_blocked || (self.dry_run && seems_done) {
            confirm_newest(call, applied).await?;
        }

        let mut conflicts = Vec::new();
        let mut written = None;
        if self.dry_run {
            conflicts = name_authors(call, applied, plan.conflicts).await?;
        } else if is_blocked {
            return Err(conflict_error(&name_authors(call, applied, plan.conflicts).await?));
        } else {
            let headers = headers_to_replace(call, applied)?;
            let change = CatalogChange::Apply {
                desired: plan.desired.clone(),
            };
            let mut receipt = replace_catalog(call, headers, change, text).await?;
            for warning in &mut receipt.warnings {
                *warning = plan.sites.reword(warning);
            }
            written = Some(receipt);
        }

        Ok(EditResponse {
            difference,
            lines: plan.lines,
            warnings: plan.warnings,
            conflicts,
            desired: plan.desired,
            written,
        })
    }

    /// Plans the edit, and checks its result like any new catalog. Blocks.
    fn check(
        &self,
        handles: &Handles,
        caller: Option<&Caller>,
        applied: &AppliedCatalog,
    ) -> Result<CheckedEdit, ApiError> {
        let stored_text = applied.text().and_then(CatalogText::read);
        let stored = StoredCatalog {
            desired: applied.desired(),
            text: stored_text.as_deref(),
            level: common_level(&handles.state()),
        };
        let mut plan = stored
            .plan_edit(&self.base, &self.source)
            .map_err(|errors| invalid_edit(&errors))?;

        let review = review_catalog(handles, caller, applied, &plan.desired, false)
            .map_err(|error| locate_errors(error, &plan, &self.source))?;
        for warning in &review.warnings {
            plan.warnings.push(plan.sites.reword(warning));
        }

        let text = if plan.lines.is_empty() {
            PreparedText::default()
        } else {
            PreparedText::from_sections(&plan.text)
        };
        plan.warnings.extend(text.warning.clone());
        plan.warnings.extend(describe_followed_file(handles));
        Ok(CheckedEdit {
            plan,
            difference: review.difference,
            text,
        })
    }
}

/// Returns the headers of a write that fails unless the leader has this catalog and its text.
fn headers_to_replace(call: &Call, applied: &AppliedCatalog) -> Result<WriteHeaders, ApiError> {
    let etag = match &applied.source {
        CatalogSource::File { desired } => Etag::of(desired),
        CatalogSource::Committed { etag, .. } => *etag,
    };
    let text = applied.text().map(CatalogText::hash);
    Ok(call.write_headers()?.with_if_match(etag).editing(text))
}

/// Asks the leader whether `applied` is the newest catalog, by a write that changes nothing. A peer that lags behind
/// the base of an edit would report false conflicts, or that there is nothing to do.
async fn confirm_newest(call: &Call, applied: &AppliedCatalog) -> Result<(), ApiError> {
    let change = CatalogChange::Apply {
        desired: applied.desired().clone(),
    };
    headers_to_replace(call, applied)?.write(&call.handles, change).await?;
    Ok(())
}

/// Converts the errors in a catalog to errors in the user's text, with its sites and lines. Blocks.
fn locate_errors(error: CatalogWriteError, plan: &EditPlan, source: &str) -> ApiError {
    let CatalogWriteError::Invalid { faults } = error else {
        return write_error(error);
    };

    // The catalog in use may resolve some of the errors that the text has on its own.
    let possible_faults = match catalog_text::read("text", source) {
        Ok(sections) => sections.other_faults,
        Err(errors) => return invalid_edit(&errors),
    };

    let mut errors = DocumentError::default();
    for fault in faults {
        let key = plan.sites.reword(&fault.key);
        let located = possible_faults.iter().find(|located| located.key == key);
        errors.push(DocumentFault {
            origin: located.map_or(ValueOrigin::Catalog, |located| located.origin.clone()),
            key,
            found: fault.found,
            wrong: fault.wrong,
            allowed: fault.allowed,
            hint: fault.hint,
        });
    }
    invalid_edit(&errors)
}

fn invalid_edit(errors: &DocumentError) -> ApiError {
    let hint = "Nothing was changed. Correct the errors, and try again.";
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", errors.to_string(), hint)
}
