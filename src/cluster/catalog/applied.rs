//! The catalog that a peer currently applies.

use std::sync::Arc;

use evenkeel_core::model::{AlertSubject, Catalog, NodeId, RegionName, Revision};
use evenkeel_core::settings::Warning;

use super::json::{Etag, JsonObject};
use super::managed::ManagedState;
use super::replicated_value::CatalogBody;
use super::resource::{delete_resource, put_resource};
use super::schema::ParsedCatalog;
use super::secret::reject_hidden_secrets;
use super::text::CatalogText;
use super::write::{CatalogChange, CatalogWriteError};
use crate::election::{ElectionStatus, Leadership};

/// The catalog that a peer currently applies, with its source.
#[derive(Clone, Debug)]
pub struct AppliedCatalog {
    /// Source of the applied catalog: the settings file of this peer, or the cluster.
    pub source: CatalogSource,
    /// The catalog for routing and health checks, including changes by operators and the cluster.
    pub catalog: Arc<Catalog>,
    /// Warnings about the applied catalog.
    pub warnings: Arc<[Warning]>,
    /// A newer committed catalog that this peer cannot apply. It keeps this one instead.
    pub behind: Option<RejectedCatalog>,
}

/// Source of a catalog.
#[derive(Clone, Debug)]
pub enum CatalogSource {
    /// This peer's own settings file. The cluster has not committed a catalog yet.
    File {
        /// Desired state in the settings file.
        desired: Arc<JsonObject>,
    },
    /// A catalog that the cluster has committed.
    Committed {
        /// Revision in which the cluster committed the catalog.
        revision: Revision,
        /// The complete committed document.
        body: Arc<CatalogBody>,
        /// ETag of the desired state in the committed document.
        etag: Etag,
    },
}

/// A committed catalog that this peer cannot apply.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RejectedCatalog {
    /// Revision of the catalog that cannot be applied.
    pub revision: Revision,
    /// Reason why it cannot be applied.
    pub why: String,
}

impl Default for AppliedCatalog {
    /// Returns the catalog of a settings file without pools.
    fn default() -> Self {
        Self::from_file(Arc::default(), Arc::default())
    }
}

impl AppliedCatalog {
    /// Creates the catalog of a peer that applies its settings file.
    pub fn from_file(desired: Arc<JsonObject>, catalog: Arc<Catalog>) -> Self {
        Self {
            source: CatalogSource::File { desired },
            catalog,
            warnings: Arc::default(),
            behind: None,
        }
    }

    /// Returns the revision of the catalog, or `None` if the cluster has not committed one yet.
    pub fn revision(&self) -> Option<Revision> {
        match &self.source {
            CatalogSource::File { .. } => None,
            CatalogSource::Committed { revision, .. } => Some(*revision),
        }
    }

    /// Returns true if a peer with this election status knows of no newer catalog: it has a leader, and applies all
    /// that the leader has announced.
    pub fn is_current(&self, status: &ElectionStatus) -> bool {
        let knows_newest = match status.leadership {
            Leadership::Nobody => false,
            Leadership::Other { .. } => true,
            // A new leader commits the last accepted catalog first, if there is one.
            Leadership::Own { first, .. } => first || status.takes_changes,
        };
        // Waiting would not help this peer to apply a catalog that it has rejected.
        let newest = self.revision().max(self.behind.as_ref().map(|behind| behind.revision));
        knows_newest && newest >= status.committed.max(status.announced)
    }

    /// Returns the number of the last change by a user, which `catalog history` shows and a rollback takes. `None` if
    /// the cluster has not committed a catalog yet.
    pub fn last_change_number(&self) -> Option<Revision> {
        self.revision().map(|revision| self.change_number_at(revision))
    }

    /// Returns the number of the last change by a user. `None` if there is none, or if it was written by a release that
    /// does not number changes.
    pub fn recorded_change_number(&self) -> Option<u64> {
        let CatalogSource::Committed { body, .. } = &self.source else {
            return None;
        };
        body.history.last()?.number
    }

    /// Returns the number of the last change that a user made up to and including `revision`.
    pub fn change_number_at(&self, revision: Revision) -> Revision {
        let CatalogSource::Committed { body, .. } = &self.source else {
            return revision;
        };
        Revision::new(body.change_number_at(revision.get())).unwrap_or(revision)
    }

    /// Returns the desired state that an author asks for with a change. Returns `None` if the change fails, leaves the
    /// desired state as it is, or returns to an earlier one.
    pub fn newly_written(&self, change: &CatalogChange) -> Option<JsonObject> {
        let mut desired = self.desired().clone();
        match change {
            CatalogChange::Apply { desired: new } => desired.clone_from(new),
            CatalogChange::Put {
                name,
                pool,
                content,
                mode,
            } => put_resource(&mut desired, name, pool.as_deref(), content.clone(), *mode).ok()?,
            CatalogChange::Delete { name } => delete_resource(&mut desired, name).ok()?,
            _ => return None,
        }
        (desired != *self.desired()).then_some(desired)
    }

    /// Checks a document that would replace the current desired state, and returns it with its warnings. Blocks.
    pub fn check(&self, desired: &JsonObject) -> Result<ParsedCatalog, CatalogWriteError> {
        reject_hidden_secrets(desired)?;
        match &self.source {
            CatalogSource::File { desired: now } => CatalogBody {
                desired: (**now).clone(),
                ..CatalogBody::default()
            }
            .check(desired),
            CatalogSource::Committed { body, .. } => {
                let mut parsed = body.check(desired)?;
                let mut managed = body.managed.clone();
                managed.forget_public_regions(&body.desired, desired);
                managed.apply_private_regions(desired, &mut parsed.catalog);
                Ok(parsed)
            }
        }
    }

    /// Returns the changes that operators and the cluster made, or `None` if the cluster has not committed a catalog
    /// yet.
    pub fn managed(&self) -> Option<&ManagedState> {
        match &self.source {
            CatalogSource::File { .. } => None,
            CatalogSource::Committed { body, .. } => Some(&body.managed),
        }
    }

    /// Returns the regions that `evenkeel join` has made private, and that still are.
    pub fn regions_made_private(&self) -> Vec<RegionName> {
        let recorded = self.managed().into_iter().flat_map(|managed| &managed.private_regions);
        recorded
            .filter(|region| self.catalog.is_private(region))
            .cloned()
            .collect()
    }

    /// Returns true if scaling has started the node, so that it is not among those that users have written.
    pub fn is_started(&self, node: &NodeId) -> bool {
        self.managed().is_some_and(|managed| managed.started.contains_key(node))
    }

    /// Returns true if alerts for this subject are silenced at this time.
    pub fn is_silenced(&self, subject: &AlertSubject, wall_now_ms: u64) -> bool {
        self.managed()
            .is_some_and(|managed| managed.active_silence_for(subject, wall_now_ms).is_some())
    }

    /// Returns the text that people wrote, if the cluster has committed one. Only admins may see it.
    pub fn text(&self) -> Option<&CatalogText> {
        match &self.source {
            CatalogSource::File { .. } => None,
            CatalogSource::Committed { body, .. } => body.text.as_ref(),
        }
    }

    /// Returns the desired state, as users wrote it.
    pub fn desired(&self) -> &JsonObject {
        match &self.source {
            CatalogSource::File { desired } => desired,
            CatalogSource::Committed { body, .. } => &body.desired,
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::Term;

    use super::*;

    #[test]
    fn a_catalog_is_current_once_it_is_the_newest_that_the_leader_has_announced() {
        let status = ElectionStatus::new(evenkeel_core::sys::now());
        let unknown = status.clone();
        let desired = Arc::new(JsonObject::new());
        let applied = |number: Option<u64>| AppliedCatalog {
            source: match number.and_then(Revision::new) {
                Some(revision) => CatalogSource::Committed {
                    revision,
                    body: Arc::default(),
                    etag: Etag::of(&desired),
                },
                None => CatalogSource::File {
                    desired: Arc::clone(&desired),
                },
            },
            catalog: Arc::default(),
            warnings: Arc::default(),
            behind: None,
        };
        let follower = |announced: Option<u64>| ElectionStatus {
            leadership: Leadership::Other {
                leader: "fra-1".parse().unwrap(),
                term: Term::ZERO,
            },
            announced: announced.and_then(Revision::new),
            ..unknown.clone()
        };
        let leader = |first: bool, takes_changes: bool| ElectionStatus {
            leadership: Leadership::Own {
                term: Term::ZERO,
                first,
            },
            takes_changes,
            ..unknown.clone()
        };
        for (number, status, expected) in [
            // Without a leader, there may be a newer catalog.
            (Some(7), unknown.clone(), false),
            (Some(7), follower(Some(7)), true),
            (Some(6), follower(Some(7)), false),
            (None, follower(Some(1)), false),
            // A new cluster has no catalog yet.
            (None, follower(None), true),
            (None, leader(true, false), true),
            (Some(7), leader(false, false), false),
            (Some(7), leader(false, true), true),
        ] {
            assert_eq!(applied(number).is_current(&status), expected, "{number:?} {status:?}");
        }
        let behind = RejectedCatalog {
            revision: Revision::new(8).unwrap(),
            why: "unknown strategy".to_owned(),
        };
        let rejected = AppliedCatalog {
            behind: Some(behind),
            ..applied(Some(7))
        };
        assert!(
            rejected.is_current(&follower(Some(8))),
            "this peer cannot apply the newest catalog"
        );
    }
}
