//! Reading of committed values: the catalog that this peer applies, and the data for the next write.

use std::sync::Arc;

use evenkeel_core::model::EntryHeader;

use super::applied::{AppliedCatalog, CatalogSource, RejectedCatalog};
use super::file_edit::FileEdit;
use super::json::Etag;
use super::replicated_value::CatalogBody;
use super::write::CatalogWriteError;
use crate::election::{ClusterValue, CommittedValue};

/// The newest catalog that the cluster has committed.
#[derive(Clone)]
pub(super) struct CommittedCatalog {
    pub(super) slot: EntryHeader,
    pub(super) value: Arc<ClusterValue>,
    /// Content of the catalog, or the reason why it cannot be read.
    pub(super) content: Result<CatalogContent, Arc<str>>,
}

/// Document of a committed catalog, with the ETag of its desired state.
#[derive(Clone)]
pub(super) struct CatalogContent {
    pub(super) body: Arc<CatalogBody>,
    /// ETag of the desired state.
    pub(super) etag: Etag,
}

/// Result of reading a catalog that the cluster has committed.
pub(super) struct LoadedCatalog {
    pub(super) content: CatalogContent,
    pub(super) applied: AppliedCatalog,
    /// True if the desired state has the changes of the settings file passed to [`read_committed`].
    pub(super) is_of_file: bool,
}

/// Parses a committed catalog, and compares it with `file`, the changes in the settings file. Blocks the thread.
///
/// Fails only if the value cannot be parsed. Invalid settings result in an empty catalog, with the errors in
/// [`AppliedCatalog::behind`].
pub(super) fn read_committed(
    slot: &EntryHeader,
    value: &ClusterValue,
    file: Option<&FileEdit>,
) -> Result<LoadedCatalog, String> {
    let body = Arc::new(CatalogBody::parse(&value.body).map_err(|error| error.to_string())?);
    let etag = body.etag();
    let source = CatalogSource::Committed {
        revision: slot.revision,
        etag,
        body: Arc::clone(&body),
    };

    let applied = match body.resolve() {
        Ok(resolved) => AppliedCatalog {
            source,
            catalog: Arc::new(resolved.catalog),
            warnings: resolved.warnings.into(),
            behind: None,
        },
        Err(faults) => {
            let behind = Some(RejectedCatalog {
                revision: slot.revision,
                why: faults.to_string(),
            });
            AppliedCatalog {
                source,
                catalog: Arc::default(),
                warnings: Arc::default(),
                behind,
            }
        }
    };

    let is_of_file = file.is_some_and(|file| Etag::of(&file.apply_to(&body.desired)) == etag);
    Ok(LoadedCatalog {
        content: CatalogContent { body, etag },
        applied,
        is_of_file,
    })
}

impl CommittedCatalog {
    pub(super) fn content(&self) -> Result<CatalogContent, CatalogWriteError> {
        self.content.clone().map_err(|why| CatalogWriteError::Unavailable {
            message: format!("the catalog was written by a newer version and this peer cannot change it: {why}"),
        })
    }
}

/// Returns the catalog for a peer that starts with its settings file: the committed one, with the changes in the file.
/// Blocks.
pub fn load_with_file(committed: CatalogBody, file: &FileEdit) -> Result<AppliedCatalog, String> {
    let body = CatalogBody {
        desired: file.apply_to(&committed.desired),
        ..committed
    };
    let resolved = body.resolve().map_err(|faults| faults.to_string())?;

    let source = CatalogSource::File {
        desired: Arc::new(body.desired),
    };
    Ok(AppliedCatalog {
        source,
        catalog: Arc::new(resolved.catalog),
        warnings: resolved.warnings.into(),
        behind: None,
    })
}

/// Returns the catalog for a peer that starts with the committed value on its disk. Blocks.
pub fn load_committed(committed: &CommittedValue) -> Result<AppliedCatalog, String> {
    let LoadedCatalog { applied, .. } = read_committed(&committed.entry, &committed.value, None)?;
    match applied.behind {
        None => Ok(applied),
        Some(behind) => Err(behind.why),
    }
}
