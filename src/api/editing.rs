//! Changes to a part of the catalog's desired state, which are written as a change of the whole.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::catalog::{CatalogChange, CatalogSource, Etag, JsonObject, ResourceKind, WriteReceipt};
use evenkeel_core::sys;
use serde_json::Value;
use tokio::time::sleep;

use super::error::ApiError;
use super::server_error_code::ServerErrorCode;
use super::write::WriteHeaders;
use crate::peer::Handles;

/// Time for which a change to the catalog is retried while other writes change the catalog first.
const RETRY_TIME_MAX: Duration = Duration::from_secs(5);
/// Interval at which a retry checks whether this peer has applied the writes of others.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl WriteHeaders {
    /// Applies the function `change` to the current desired state of the catalog, and writes the result. Returns the
    /// outcome of the write, and the value that `change` returned.
    pub(super) async fn edit_catalog<T>(
        self,
        handles: &Handles,
        change: impl Fn(&mut JsonObject) -> Result<T, ApiError>,
    ) -> Result<(WriteReceipt, T), ApiError> {
        let whole = self.reject_conditions_and_key()?;
        let until = sys::now() + RETRY_TIME_MAX;
        loop {
            let applied = handles.catalog.applied();
            let mut desired = applied.desired().clone();
            let result = change(&mut desired)?;
            let etag = match &applied.source {
                // The first committed catalog has the same content, and so the same etag.
                CatalogSource::File { desired } => Etag::of(desired),
                CatalogSource::Committed { etag, .. } => *etag,
            };
            match whole.with_if_match(etag).write(handles, CatalogChange::Apply { desired }).await {
                Err(error) if error.is_catalog_changed() => {
                    while Arc::ptr_eq(&applied, &handles.catalog.applied()) && sys::now() < until {
                        sleep(CHECK_INTERVAL).await;
                    }
                    if sys::now() >= until {
                        let message = "The catalog kept changing during the request";
                        return Err(ApiError::unavailable(
                            ServerErrorCode::ChangedByOthers,
                            message,
                            "Nothing was changed. Send the request again in a second.",
                        ));
                    }
                }
                Err(error) => return Err(error.without_idempotency_key()),
                Ok(written) => return Ok((written, result)),
            }
        }
    }
}

/// Returns the list of all resources of a kind in `desired`, the desired state of the catalog. It does not work for
/// nodes, which are stored in their pools.
pub(super) fn resource_list_mut(desired: &mut JsonObject, kind: ResourceKind) -> Result<&mut Vec<Value>, ApiError> {
    let list = desired.entry(kind.key()).or_insert_with(|| Value::Array(Vec::new()));
    list.as_array_mut().ok_or_else(|| ApiError::bad_body(format!("`{}` in the catalog is not a list", kind.key())))
}

/// Returns the resource with this kind and id in `desired`, the desired state of the catalog.
pub(super) fn find_resource_mut<'d>(
    desired: &'d mut JsonObject,
    kind: ResourceKind,
    id: &str,
) -> Result<&'d mut JsonObject, ApiError> {
    let of_it = resource_list_mut(desired, kind)?.iter_mut().filter_map(Value::as_object_mut);
    let found = of_it.into_iter().find(|resource| resource.get(kind.id_key()).and_then(Value::as_str) == Some(id));
    // The caller has already found it, so this fails only if it was deleted meanwhile.
    found.ok_or_else(|| ApiError::unknown(kind.key(), id, std::iter::empty()))
}
