//! The catalog as the cluster agrees on it: the desired state that users write, the changes that operators and the
//! cluster made on top of it, and the history.
//!
//! Pure code: a body and a write result in the next body, or in an error.

mod request;
mod stored_text;

use evenkeel_core::model::bounds::{HISTORY_MAX, VALUE_BODY_BYTES_MAX};
use evenkeel_core::model::{Catalog, PeerId};
use evenkeel_core::settings::{DocumentError, ValueOrigin, Warning};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::stored_text::ignore_damage;
use super::discovered::Discovered;
use super::json::{self, Etag, JsonError, JsonObject};
use super::managed::ManagedState;
use super::private_regions::check_region_count;
use super::resource::{self, ResourceName};
use super::schema::{self, ParsedCatalog, UnknownKeys};
use super::secret::reject_hidden_secrets;
use super::text::{CatalogText, TextHash};
use super::write::{Author, CatalogChange, CatalogWrite, CatalogWriteError};

/// Size of a catalog from which on users are warned, in bytes. Drains, plans and alerts need the rest.
const NEARLY_FULL_BYTES: usize = VALUE_BODY_BYTES_MAX / 8 * 7;

/// Number of the latest changes that the history keeps in any case.
const LATEST_CHANGES_KEPT: usize = 10;

/// The catalog of a cluster at one revision. Keys that a later version wrote are kept.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct CatalogBody {
    /// Desired state that users write, with the keys of a settings file.
    #[serde(default)]
    pub desired: JsonObject,
    /// The text that people wrote. Writes of programs change the desired state without it.
    #[serde(default, deserialize_with = "ignore_damage", skip_serializing_if = "Option::is_none")]
    pub text: Option<CatalogText>,
    /// Changes that operators and the cluster made on top of the desired state.
    #[serde(default)]
    pub managed: ManagedState,
    /// The last changes of the catalog, the newest last.
    #[serde(default)]
    pub history: Vec<CatalogHistoryEntry>,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

/// An entry in the history of the catalog: one change.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct CatalogHistoryEntry {
    /// Revision that the change created.
    pub revision: u64,
    /// Number of the change. Changes are numbered without gaps, while alerts and plans of the leader take revisions
    /// too. Peers of release 712bda5 write no number; then the revision is the number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// Time of the change, in milliseconds since 1970, by the clock of the peer that received the request.
    pub at_ms: u64,
    /// Author of the change, as given in the request. Not verified.
    pub by: Author,
    /// User who ran the command with `sudo`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sudo_user: Option<Author>,
    /// Peer that received the request for the change.
    pub via: PeerId,
    /// Short description of the change.
    pub what: String,
    /// ETag of the desired state after the change.
    pub etag: Etag,
    /// Hash of the stored text after the change. Only admins may see it.
    #[serde(default, deserialize_with = "ignore_damage", skip_serializing_if = "Option::is_none")]
    pub text: Option<TextHash>,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

/// Effect of a write on the catalog.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteEffect {
    /// Nothing changes: the catalog is already as requested.
    Same {
        /// ETag of the resource that the write puts.
        resource: Option<Etag>,
        /// Warnings about the unchanged catalog.
        warnings: Vec<Warning>,
    },
    /// The write changes the catalog.
    Changed {
        /// The next version of the catalog.
        body: Box<CatalogBody>,
        /// The next version of the catalog, encoded.
        bytes: Vec<u8>,
        /// True if the write creates a resource.
        created: bool,
        /// ETag of the resource that the write puts.
        resource: Option<Etag>,
        /// Warnings about the next version of the catalog.
        warnings: Vec<Warning>,
    },
}

/// The catalog with all changes by operators and the cluster, for a peer that applies it.
#[derive(Clone, Debug)]
pub struct ResolvedCatalog {
    /// The catalog, including changes by operators and the cluster.
    pub catalog: Catalog,
    /// Warnings about the catalog.
    pub warnings: Vec<Warning>,
}

impl CatalogHistoryEntry {
    /// Returns the number of the change, as users see it.
    pub fn change_number(&self) -> u64 {
        self.number.unwrap_or(self.revision)
    }

    fn has_same_content(&self, other: &Self) -> bool {
        self.etag == other.etag && self.text == other.text
    }
}

impl CatalogBody {
    /// Creates the first catalog of a cluster from the settings file of its first leader.
    pub fn first(desired: JsonObject, own: &PeerId, at_ms: u64) -> Self {
        let first = CatalogHistoryEntry {
            revision: 1,
            number: Some(1),
            at_ms,
            by: Author::new("settings file"),
            sudo_user: None,
            via: own.clone(),
            what: "first catalog".to_owned(),
            etag: Etag::of(&desired),
            text: None,
            other: JsonObject::new(),
        };

        Self {
            desired,
            history: vec![first],
            ..Self::default()
        }
    }

    /// Decodes a catalog that the cluster replicates.
    pub fn parse(bytes: &[u8]) -> Result<Self, JsonError> {
        let object = json::parse_object(bytes)?;
        let mut body: Self =
            serde_json::from_value(Value::Object(object)).map_err(|error| JsonError::Unreadable(error.to_string()))?;
        body.reconcile_text_with_history();
        Ok(body)
    }

    /// Returns the number of the last change that a user made up to and including `revision`.
    ///
    /// If the history no longer has that change, the number follows from its neighbors. It may then be off by the
    /// revisions that the leader has made in between.
    pub fn change_number_at(&self, revision: u64) -> u64 {
        let earlier_count = self.history.partition_point(|entry| entry.revision <= revision);
        let (earlier, later) = self.history.split_at(earlier_count);

        let number = match (earlier.last(), later.first()) {
            (Some(last), next) => last.number.map(|number| {
                let dropped = next
                    .and_then(|next| next.number?.checked_sub(number + 1))
                    .unwrap_or_default();
                number + dropped.min(revision - last.revision)
            }),
            (None, Some(first)) => first
                .number
                .map(|number| number.saturating_sub(first.revision - revision).max(1)),
            (None, None) => None,
        };
        number.filter(|number| *number > 0).unwrap_or(revision)
    }

    /// Encodes the catalog in canonical form.
    pub fn encode(&self) -> Vec<u8> {
        match serde_json::to_value(self) {
            Ok(Value::Object(object)) => json::encode_canonical(&object),
            // Cannot happen: a body is an object, and its keys are strings.
            _ => Vec::new(),
        }
    }

    /// Returns the ETag of the desired state.
    pub fn etag(&self) -> Etag {
        Etag::of(&self.desired)
    }

    /// Returns the catalog with all changes by operators and the cluster. Keys that this version does not know are not
    /// errors, because the cluster has already committed them.
    pub fn resolve(&self) -> Result<ResolvedCatalog, DocumentError> {
        let read = schema::read_catalog(&self.desired, UnknownKeys::Kept)?;
        let mut catalog = read.catalog;
        self.managed.apply_private_regions(&self.desired, &mut catalog);
        self.managed.apply_to(&mut catalog);
        Ok(ResolvedCatalog {
            catalog,
            warnings: read.warnings,
        })
    }

    /// Applies a write to the catalog and returns the result. `revision` is the revision that the next version will
    /// have.
    pub fn apply_write(&self, write: &CatalogWrite, revision: u64) -> Result<WriteEffect, CatalogWriteError> {
        self.apply_write_with(write, revision, &Discovered::default())
    }

    /// Applies a write after which the catalog has `text`.
    fn apply_write_and_text(
        &self,
        write: &CatalogWrite,
        text: Option<&CatalogText>,
        revision: u64,
        discovered: &Discovered,
    ) -> Result<WriteEffect, CatalogWriteError> {
        self.check_conditions(write)?;
        let (desired, mut managed) = self.apply_request(write, revision, discovered)?;
        if matches!(write.change, CatalogChange::Apply { .. } | CatalogChange::Put { .. }) {
            reject_hidden_secrets(&desired)?;
        }

        let ParsedCatalog {
            mut catalog,
            mut warnings,
            ..
        } = self.check(&desired)?;
        managed.apply_private_regions(&desired, &mut catalog);
        if write.change.is_of_desired() {
            check_region_count(catalog.regions().len())?;
            self.check_names_of_new_nodes(&managed, &catalog)?;
        }

        // The managed state, such as drains, also refers to nodes that were discovered or started by the cluster.
        let mut catalog = discovered.add_to(&catalog, None).unwrap_or(catalog);
        warnings.retain(|warning| !schema::is_about_filled_pool(warning, &catalog));
        managed.prune(&catalog);
        // Only now, because a move that the restored catalog has just ended must give way to that of the backup.
        if let Some(saved) = &write.restored {
            managed.restore(saved, revision, write);
            managed.prune(&catalog);
        }
        managed.add_started_nodes(&mut catalog);
        apply_managed_change(&mut managed, write, revision, &catalog)?;

        let put_name: Option<&ResourceName> = match &write.change {
            CatalogChange::Put { name, .. } => Some(name),
            _ => None,
        };
        let put_resource = put_name.and_then(|name| resource::find_resource(&desired, name));
        let resource_etag = put_resource.map(|(_, resource)| Etag::of(resource));
        if text == self.text.as_ref() && !self.needs_new_revision(&write.change, &desired, &managed) {
            return Ok(WriteEffect::Same {
                resource: resource_etag,
                warnings,
            });
        }

        let body = self.next_body(write, revision, desired, managed, text);
        let bytes = body.encode();
        if bytes.len() > VALUE_BODY_BYTES_MAX {
            return Err(CatalogWriteError::TooLarge { length: bytes.len() });
        }
        warnings.extend(warn_if_nearly_full(
            bytes.len() - text.map_or(0, CatalogText::stored_len),
        ));

        let created = put_name.is_some_and(|name| resource::find_resource(&self.desired, name).is_none());
        Ok(WriteEffect::Changed {
            body: Box::new(body),
            bytes,
            created,
            resource: resource_etag,
            warnings,
        })
    }

    /// Returns whether `change`, which results in `desired` and `managed`, must be stored as a new revision.
    fn needs_new_revision(&self, change: &CatalogChange, desired: &JsonObject, managed: &ManagedState) -> bool {
        // The electors are stored outside the catalog, but their change still needs an entry in the history.
        matches!(change, CatalogChange::Electors { .. })
            || !managed.says_the_same(&self.managed)
            || json::encode_canonical(desired) != json::encode_canonical(&self.desired)
    }

    /// Returns the catalog with the results of a write. Changes by the leader itself get no entry in the history.
    fn next_body(
        &self,
        write: &CatalogWrite,
        revision: u64,
        desired: JsonObject,
        managed: ManagedState,
        text: Option<&CatalogText>,
    ) -> Self {
        let mut history = self.history.clone();
        if !write.change.is_of_leader() {
            let last_number = history.last().and_then(|last| last.number);
            let what = match write.edit {
                Some(_) => "edit".to_owned(),
                None => write.change.summary(),
            };
            history.push(CatalogHistoryEntry {
                revision,
                number: Some(last_number.map_or(revision, |number| number + 1)),
                at_ms: write.at_ms,
                by: write.by.clone(),
                sudo_user: write.sudo_user.clone(),
                via: write.via.clone(),
                what,
                etag: Etag::of(&desired),
                text: text.map(CatalogText::hash),
                other: JsonObject::new(),
            });
        }

        Self {
            desired,
            text: text.cloned(),
            managed,
            history: shorten_history(history),
            other: self.other.clone(),
        }
    }

    /// Checks a document that would replace the desired state. Unknown keys are errors, except those that the current
    /// desired state already has.
    pub fn check(&self, desired: &JsonObject) -> Result<ParsedCatalog, CatalogWriteError> {
        let read = match schema::read_catalog(desired, UnknownKeys::Refused) {
            Ok(read) => return Ok(read),
            Err(faults) => match schema::read_catalog(&self.desired, UnknownKeys::Kept) {
                Ok(before) if !before.unknown.is_empty() => {
                    schema::read_catalog(desired, UnknownKeys::KeptOf(before.unknown))
                }
                _ => Err(faults),
            },
        };
        read.map_err(CatalogWriteError::invalid)
    }
}

/// Applies the kinds of changes that come after the check of the desired state. `catalog` is the result of that check.
fn apply_managed_change(
    managed: &mut ManagedState,
    write: &CatalogWrite,
    revision: u64,
    catalog: &Catalog,
) -> Result<(), CatalogWriteError> {
    match &write.change {
        CatalogChange::Plan(change) => managed.apply_plan_change(change, revision, write, catalog)?,
        CatalogChange::Shift(change) => managed.apply_traffic_shift_change(change, revision, write, catalog)?,
        CatalogChange::Drill(change) => managed.apply_drill_change(change, revision, write, catalog)?,
        CatalogChange::Alert(changes) => managed.apply_alert_changes(changes, revision, write)?,
        CatalogChange::Relocate(changes) => managed.update_container_addresses(changes, revision, catalog),
        CatalogChange::Containers(containers) => managed.record_containers(containers, catalog),
        CatalogChange::Silence(change) => managed.apply_silence_change(change, revision, write)?,
        CatalogChange::PrivateRegion(region) => managed.add_private_region(region, catalog)?,
        _ => {}
    }
    Ok(())
}

/// Removes changes from a history that is too long. Drains and other changes that left the desired state and its text
/// as they were go first, so that the catalog can still be rolled back after the maintenance of many nodes.
fn shorten_history(mut history: Vec<CatalogHistoryEntry>) -> Vec<CatalogHistoryEntry> {
    while history.len() > HISTORY_MAX {
        let mut older = 1..history.len() - LATEST_CHANGES_KEPT;
        let unchanged = older.find(|&index| history[index].has_same_content(&history[index - 1]));
        history.remove(unchanged.unwrap_or(0));
    }
    history
}

/// Returns a warning if a catalog of this size, in bytes, leaves little room for later changes.
fn warn_if_nearly_full(length: usize) -> Option<Warning> {
    let percent = length * 100 / VALUE_BODY_BYTES_MAX;
    let message = format!(
        "it has {percent} % of its maximum size. When it is full, no node can be drained, moved or started, and no \
         alert is sent. Remove what you do not need"
    );
    (length > NEARLY_FULL_BYTES).then(|| Warning {
        origin: ValueOrigin::Catalog,
        key: String::new(),
        message,
    })
}

#[cfg(test)]
mod tests;
