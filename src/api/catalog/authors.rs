//! Searches the history for the change that has last set a key of the catalog, or lines of its text.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::items::{CatalogItems, ItemPlace};
use evenkeel_cluster::catalog::{AppliedCatalog, Author, CatalogHistoryEntry, CatalogSource, hide_secrets};
use evenkeel_core::model::PeerId;
use evenkeel_core::sys;
use serde_json::Value;
use tokio::time::timeout;

use crate::api::operation::{ApiError, Call};
use crate::config::catalog_text::{self, TextPlace};
use crate::peer::Handles;

/// Time limit of a search. In a diff, it includes the check, so that a large catalog takes no longer for it.
pub(super) const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);

/// The author of the first catalog, and of those that a peer with `follow_file` applies.
pub(super) const SETTINGS_FILE: &str = "settings file";

/// The person or program behind a change.
pub(super) struct ChangeAuthor {
    pub(super) by: Author,
    pub(super) sudo_user: Option<Author>,
    pub(super) via: PeerId,
}

impl ChangeAuthor {
    pub(super) fn from_call(call: &Call) -> Result<Self, ApiError> {
        let headers = call.write_headers()?;
        Ok(Self {
            by: headers.by,
            sudo_user: headers.sudo_user,
            via: call.handles.id.clone(),
        })
    }

    pub(super) fn from_entry(entry: &CatalogHistoryEntry) -> Self {
        Self {
            by: entry.by.clone(),
            sudo_user: entry.sudo_user.clone(),
            via: entry.via.clone(),
        }
    }

    /// Returns true if a change is this author's own work.
    pub(super) fn has_made(&self, entry: &CatalogHistoryEntry) -> bool {
        let other = Self::from_entry(entry);
        if is_anonymous(other.person()) && other.via != self.via {
            return false;
        }
        other.person() == self.person()
    }

    /// Returns true if a change came from the settings file of the peer that this author uses.
    pub(super) fn is_at_file_of(&self, entry: &CatalogHistoryEntry) -> bool {
        entry.by.as_str().starts_with(SETTINGS_FILE) && entry.via == self.via
    }

    /// Returns the name for messages: `ada (as root)`, `root at ams-1`.
    pub(super) fn name(&self) -> String {
        if is_anonymous(self.person()) {
            return format!("{} at {}", self.person(), self.via);
        }
        format_author(self.by.as_str(), self.sudo_user.as_ref().map(Author::as_str))
    }

    fn person(&self) -> &str {
        self.sudo_user.as_ref().unwrap_or(&self.by).as_str()
    }
}

/// Returns true if the name stands for somebody else at each machine.
pub(super) fn is_anonymous(person: &str) -> bool {
    ["root", "unix", SETTINGS_FILE].contains(&person) || person.parse::<IpAddr>().is_ok()
}

/// Formats the author of a change together with the user behind `sudo`.
pub(super) fn format_author(by: &str, sudo_user: Option<&str>) -> String {
    match sudo_user {
        Some(user) if user != by => format!("{user} (as {by})"),
        _ => by.to_owned(),
    }
}

/// The result of the search for one place.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum LastChange {
    /// The change at this position in the history has set or removed the value.
    At(usize),
    /// The value is the same in all revisions that the history has.
    BeforeHistory,
    /// A revision was not available in time.
    Unknown,
}

/// The places whose authors are searched.
pub(super) enum AuthorSearch {
    Items { places: Vec<ItemPlace>, sees_secrets: bool },
    Text(Vec<TextPlace>),
}

/// Returns the changes that have led to a catalog, the oldest one first.
pub(super) fn history_of(applied: &AppliedCatalog) -> &[CatalogHistoryEntry] {
    match &applied.source {
        CatalogSource::File { .. } => &[],
        CatalogSource::Committed { body, .. } => &body.history,
    }
}

impl AuthorSearch {
    /// Returns the last change of each place, as far as it is found before the deadline.
    pub(super) async fn run(
        self,
        handles: &Handles,
        history: &[CatalogHistoryEntry],
        deadline: Instant,
    ) -> Vec<LastChange> {
        let count = match &self {
            Self::Items { places, .. } => places.len(),
            Self::Text(places) => places.len(),
        };
        let mut found = vec![LastChange::Unknown; count];

        let time_left = deadline.saturating_duration_since(sys::now());
        if count > 0 && !time_left.is_zero() {
            let _ = timeout(time_left, Arc::new(self).walk(handles, history, &mut found)).await;
        }
        found
    }

    /// Reads older and older revisions until each place has had another value. Returns `None` if one is not available.
    async fn walk(
        self: Arc<Self>,
        handles: &Handles,
        history: &[CatalogHistoryEntry],
        found: &mut [LastChange],
    ) -> Option<()> {
        let current = Arc::clone(&self).read_values(handles, history.last()?).await?;

        for (position, pair) in history.windows(2).enumerate().rev() {
            let is_unchanged = match *self {
                Self::Items { .. } => pair[0].etag == pair[1].etag,
                Self::Text(_) => pair[0].text == pair[1].text,
            };
            if is_unchanged {
                continue;
            }

            let earlier = Arc::clone(&self).read_values(handles, &pair[0]).await?;
            for (index, change) in found.iter_mut().enumerate() {
                if *change == LastChange::Unknown && earlier.get(index) != current.get(index) {
                    *change = LastChange::At(position + 1);
                }
            }
            if !found.contains(&LastChange::Unknown) {
                return Some(());
            }
        }

        let is_complete = history.first()?.change_number() == 1;
        for (change, value) in found.iter_mut().zip(&current) {
            if *change == LastChange::Unknown {
                let is_of_first_catalog = is_complete && value.is_some();
                *change = if is_of_first_catalog {
                    LastChange::At(0)
                } else {
                    LastChange::BeforeHistory
                };
            }
        }
        Some(())
    }

    /// Returns the value of each place in one revision.
    async fn read_values(
        self: Arc<Self>,
        handles: &Handles,
        entry: &CatalogHistoryEntry,
    ) -> Option<Vec<Option<Value>>> {
        let mut text = None;
        let mut desired = None;
        match (&*self, entry.text) {
            (Self::Text(_), Some(hash)) => text = handles.catalog.fetch_text(hash).await,
            _ => desired = handles.catalog.fetch_desired(entry.etag).await,
        }

        let read = move || -> Option<Vec<Option<Value>>> {
            match &*self {
                Self::Items { places, sees_secrets } => {
                    let desired = desired?;
                    let items = CatalogItems::new(if *sees_secrets { desired } else { hide_secrets(&desired) });
                    Some(places.iter().map(|place| items.value_at(place)).collect())
                }
                Self::Text(places) => {
                    let source = match text {
                        Some(text) => text.read()?,
                        None => catalog_text::long_form(&desired?).ok()?,
                    };
                    let lines = catalog_text::lines_at(&source, places);
                    Some(lines.into_iter().map(|lines| lines.map(Value::String)).collect())
                }
            }
        };
        sys::spawn_blocking(read).await.ok()?
    }
}
