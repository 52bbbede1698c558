//! Decides which text and which catalog result from an edit. Pure.

use evenkeel_cluster::catalog::items::{CatalogItems, ItemPlace};
use evenkeel_cluster::catalog::merge::CatalogMerge;
use evenkeel_cluster::catalog::{
    CatalogDiff, Etag, JsonObject, ManagedState, compare_documents, hide_secrets, limit_counts, site_checks,
};
use evenkeel_core::settings::{CatalogLevel, DocumentError, DocumentFault, ValueOrigin};
use serde_json::{Value, json};

use crate::config::catalog_text::{self, TextConflict, TextPlace};
use crate::config::{LongFormCheck, SitePlaces};

/// The catalog in use, with its text.
pub(super) struct StoredCatalog<'c> {
    pub(super) desired: &'c JsonObject,
    pub(super) text: Option<&'c str>,
    /// The level that all peers understand.
    pub(super) level: CatalogLevel,
}

/// The result of an edit whose conflicts are all overruled.
pub(super) struct EditPlan {
    pub(super) text: String,
    /// The changed lines of the text.
    pub(super) lines: String,
    pub(super) desired: JsonObject,
    pub(super) conflicts: Vec<PlannedConflict>,
    pub(super) warnings: Vec<String>,
    pub(super) sites: SitePlaces,
}

/// A conflict whose authors are not known yet.
pub(super) struct PlannedConflict {
    pub(super) id: String,
    pub(super) key: String,
    pub(super) yours: Option<String>,
    pub(super) theirs: Option<String>,
    pub(super) cause: ConflictCause,
}

/// The change of somebody else that an edit conflicts with.
pub(super) enum ConflictCause {
    Text(TextPlace),
    Item(ItemPlace),
    /// The earlier text cannot be read, so the edit cannot be told from changes through the API.
    UnreadableText,
}

/// The catalogs before and after the edit of a text that others have replaced meanwhile.
struct OutdatedEdit {
    seen: CatalogItems,
    wanted: CatalogItems,
}

impl StoredCatalog<'_> {
    /// Plans the edit that has turned `base` into `source`. The resulting catalog is not checked yet.
    pub(super) fn plan_edit(&self, base: &str, source: &str) -> Result<EditPlan, DocumentError> {
        // Without a stored text, all that has happened since `base` counts as changes through the API.
        let before = self.text.unwrap_or(base);
        let expanded = self.expand(before);
        let is_only_change = before == base && expanded.as_ref().is_ok_and(|expanded| expanded == self.desired);

        // The check of the resulting catalog covers the text, unless the changes of others can hide its errors.
        let check = if is_only_change {
            LongFormCheck::Skip
        } else {
            LongFormCheck::Run
        };
        let mut edited = catalog_text::read_with("text", source, check)?;

        let mut conflicts = Vec::new();
        let mut outdated = None;
        if before != base {
            let merged = catalog_text::merge(base, &edited.text, before);
            conflicts.extend(merged.conflicts.into_iter().map(PlannedConflict::from_text));
            limit_counts::complete_catalog(&mut edited.desired, self.desired, self.level);
            outdated = Some(OutdatedEdit {
                seen: CatalogItems::new(self.expand(base).unwrap_or_default()),
                wanted: CatalogItems::new(edited.desired),
            });
            edited = catalog_text::read("text with the changes of others", &merged.text)?;
        }

        reject_empty(&edited.desired)?;
        limit_counts::complete_catalog(&mut edited.desired, self.desired, self.level);
        let mut plan = EditPlan {
            lines: catalog_text::changed_lines(before, &edited.text),
            text: edited.text,
            desired: edited.desired,
            conflicts,
            warnings: Vec::new(),
            sites: edited.sites,
        };

        match expanded {
            Ok(_) if is_only_change => {}
            Ok(expanded) => self.keep_other_changes(&mut plan, expanded, outdated.as_ref()),
            Err(_) if plan.desired == *self.desired => {}
            Err(_) => plan.conflicts.push(PlannedConflict::from_unreadable_text(self.desired)),
        }

        reject_empty(&plan.desired)?;
        plan.warnings
            .extend(site_checks::describe_changed_checks(&plan.desired, self.desired));
        Ok(plan)
    }

    /// Adds the changes of the API to a plan: those from `expanded`, the catalog of the text, to the catalog in use.
    fn keep_other_changes(&self, plan: &mut EditPlan, expanded: JsonObject, outdated: Option<&OutdatedEdit>) {
        let changes_only_text = expanded == plan.desired;
        let mut merge = CatalogMerge::new(expanded, &plan.desired, self.desired);
        if let Some(OutdatedEdit { seen, wanted }) = outdated {
            merge.repeat_removals(seen, wanted);
        }

        if changes_only_text && merge.conflicts.is_empty() {
            plan.desired.clone_from(self.desired);
            return;
        }
        plan.desired = merge.finish(&plan.desired, self.desired);
        plan.conflicts.extend(self.describe_conflicts(&merge, &plan.desired));
    }

    /// Returns the stored text, or else the long form.
    pub(super) fn source(&self) -> Result<String, String> {
        match self.text {
            Some(text) => Ok(text.to_owned()),
            None => catalog_text::long_form(self.desired),
        }
    }

    /// Returns the changes that `evenkeel apply` would make with this text.
    pub(super) fn difference_to(&self, text: &str) -> Result<CatalogDiff, DocumentError> {
        Ok(compare_documents(
            self.desired,
            &self.expand(text)?,
            &ManagedState::default(),
        ))
    }

    /// Returns the catalog that an earlier text stands for in this cluster. It serves only for comparisons.
    fn expand(&self, text: &str) -> Result<JsonObject, DocumentError> {
        let mut desired = catalog_text::read_with("text", text, LongFormCheck::Skip)?.desired;
        limit_counts::complete_catalog(&mut desired, self.desired, self.level);
        Ok(desired)
    }

    /// Describes the conflicts of a merge that has resulted in `merged`, without secrets.
    fn describe_conflicts(&self, merge: &CatalogMerge, merged: &JsonObject) -> Vec<PlannedConflict> {
        if merge.conflicts.is_empty() {
            return Vec::new();
        }
        let yours = CatalogItems::new(hide_secrets(merged));
        let theirs = CatalogItems::new(hide_secrets(self.desired));

        let describe = |place: &ItemPlace| {
            let key = place.to_string();
            let result = match merge.new_label(place) {
                Some(label) => Some(format!("brings it back as {label}")),
                None => yours.value_at(place).map(|value| value.to_string()),
            };
            PlannedConflict {
                id: conflict_id(&key, json!([merge.current.value_at(place)])),
                key,
                yours: result,
                theirs: theirs.value_at(place).map(|value| value.to_string()),
                cause: ConflictCause::Item(merge.find_cause(place)),
            }
        };
        merge.conflicts.iter().map(describe).collect()
    }
}

impl PlannedConflict {
    fn from_text(conflict: TextConflict) -> Self {
        let key = conflict.place.to_string();
        Self {
            id: conflict_id(&key, json!(conflict.current)),
            key,
            yours: conflict.edited,
            theirs: conflict.current,
            cause: ConflictCause::Text(conflict.place),
        }
    }

    fn from_unreadable_text(current: &JsonObject) -> Self {
        Self {
            id: Etag::of(current).to_string(),
            key: "the whole catalog".to_owned(),
            yours: Some("replaces it, because the earlier text cannot be read".to_owned()),
            theirs: Some("may have changed it through the API; check the difference".to_owned()),
            cause: ConflictCause::UnreadableText,
        }
    }
}

/// Returns an id that changes with the other's value, so that users overrule only a value that they have seen.
fn conflict_id(key: &str, theirs: Value) -> String {
    Etag::of(&JsonObject::from_iter([(key.to_owned(), theirs)])).to_string()
}

fn reject_empty(desired: &JsonObject) -> Result<(), DocumentError> {
    if !desired.values().all(is_empty) {
        return Ok(());
    }
    let fault = DocumentFault::new(ValueOrigin::Catalog, "", "the edit would leave it empty");
    Err(fault.with_hint("keep at least one [[site]] or [[pool]]").into())
}

fn is_empty(section: &Value) -> bool {
    match section {
        Value::Array(items) => items.is_empty(),
        Value::Object(table) => table.values().all(is_empty),
        _ => false,
    }
}
