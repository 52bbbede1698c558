//! Conflicts of an edit as users see them, with both authors.

use std::fmt;

use axum::http::StatusCode;
use evenkeel_cluster::catalog::AppliedCatalog;
use evenkeel_core::settings::shorten;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::plan::{ConflictCause, PlannedConflict};
use crate::api::catalog::authors::{AuthorSearch, ChangeAuthor, LastChange, SEARCH_TIME_MAX, history_of};
use crate::api::operation::{ApiError, Call, rfc3339_from_ms};

/// Number of conflicts in the message of an error. Its details have all.
const CONFLICTS_SHOWN_MAX: usize = 10;
/// Number of characters of a value in a message.
const VALUE_CHARS_MAX: usize = 400;

/// A key that both the edit and somebody else have changed.
#[derive(Clone, Deserialize, JsonSchema, Serialize)]
pub(crate) struct EditConflict {
    /// In `overwrite`, it lets the edit win. It changes with the other's value.
    pub(crate) id: String,
    pub(crate) key: String,
    /// The lines or the value after the edit; `null` if it removes the key.
    pub(crate) yours: Option<String>,
    /// The lines or the value in use; `null` if the key was removed.
    pub(crate) theirs: Option<String>,
    /// The author of the edit.
    pub(crate) by: String,
    /// The author of the other change; `null` if the history does not tell.
    pub(crate) other_by: Option<String>,
    /// The time of the other change.
    pub(crate) other_at: Option<String>,
}

impl fmt::Display for EditConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by = format_value(Some(&self.by));
        let other_by = format_value(Some(self.other_by.as_deref().unwrap_or("somebody else")));
        write!(
            f,
            "{}: changed by {by}, and by {other_by}",
            format_value(Some(&self.key))
        )?;
        if let Some(at) = &self.other_at {
            write!(f, " ({})", shorten(at))?;
        }

        write!(f, "\n  {by}: {}", format_value(self.yours.as_deref()))?;
        write!(f, "\n  {other_by}: {}", format_value(self.theirs.as_deref()))
    }
}

/// Shortens and indents a value, and escapes the characters that would control a terminal.
fn format_value(value: Option<&str>) -> String {
    let mut characters = value.unwrap_or("(removed)").trim().chars();
    let mut shown = String::new();
    for character in characters.by_ref().take(VALUE_CHARS_MAX) {
        match character {
            '\n' => shown += "\n    ",
            _ if character.is_control() => shown.extend(character.escape_default()),
            _ => shown.push(character),
        }
    }

    if characters.next().is_some() {
        shown += " ...";
    }
    shown
}

/// Adds the authors to the conflicts of an edit of the `applied` catalog.
pub(super) async fn name_authors(
    call: &Call,
    applied: &AppliedCatalog,
    planned: Vec<PlannedConflict>,
) -> Result<Vec<EditConflict>, ApiError> {
    let mut text_places = Vec::new();
    let mut places = Vec::new();
    for conflict in &planned {
        match &conflict.cause {
            ConflictCause::Text(place) => text_places.push(place.clone()),
            ConflictCause::Item(place) => places.push(place.clone()),
            ConflictCause::UnreadableText => {}
        }
    }

    let history = history_of(applied);
    let deadline = sys::now() + SEARCH_TIME_MAX;
    let text_search = AuthorSearch::Text(text_places);
    let item_search = AuthorSearch::Items {
        places,
        sees_secrets: true,
    };
    let mut text_changes = text_search.run(&call.handles, history, deadline).await.into_iter();
    let mut item_changes = item_search.run(&call.handles, history, deadline).await.into_iter();

    let by = ChangeAuthor::from_call(call)?.name();
    let mut conflicts = Vec::new();
    for conflict in planned {
        let change = match conflict.cause {
            ConflictCause::Text(_) => text_changes.next(),
            ConflictCause::Item(_) => item_changes.next(),
            ConflictCause::UnreadableText => None,
        };
        let entry = match change {
            Some(LastChange::At(position)) => history.get(position),
            _ => None,
        };

        conflicts.push(EditConflict {
            id: conflict.id,
            key: conflict.key,
            yours: conflict.yours,
            theirs: conflict.theirs,
            by: by.clone(),
            other_by: entry.map(|entry| ChangeAuthor::from_entry(entry).name()),
            other_at: entry.map(|entry| rfc3339_from_ms(entry.at_ms)),
        });
    }
    Ok(conflicts)
}

/// Creates the error of an edit whose conflicts are not all overruled.
pub(super) fn conflict_error(conflicts: &[EditConflict]) -> ApiError {
    let mut message = "The edit conflicts with other changes. Nothing was changed.".to_owned();
    for conflict in conflicts.iter().take(CONFLICTS_SHOWN_MAX) {
        message += &format!("\n{conflict}");
    }
    if conflicts.len() > CONFLICTS_SHOWN_MAX {
        message += &format!("\nand {} more", conflicts.len() - CONFLICTS_SHOWN_MAX);
    }

    let hint = "Edit again, and take the other values or overrule them. In the API, `overwrite` takes the ids of \
        `conflicts`.";
    ApiError::new(StatusCode::CONFLICT, "edit_conflict", message, hint).with_detail("conflicts", json!(conflicts))
}
