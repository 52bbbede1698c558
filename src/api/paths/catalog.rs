//! Operations for the whole catalog.

use evenkeel_cluster::catalog::{CatalogDiff, WriteReceipt};

use crate::api::access::UserRole::{Admin, Viewer};
use crate::api::catalog;
use crate::api::operation::{ApiOperation, get_operation, post_operation, put_operation};

/// Returns the operations for the catalog.
pub(crate) fn operations() -> Vec<ApiOperation> {
    vec![
        get_operation("/api/v1/catalog", "Get the catalog, and runtime state such as drains", catalog::get),
        put_operation(
            "/api/v1/catalog",
            Admin,
            "Replace the catalog; drains and other runtime state are kept",
            catalog::put,
        )
        .with_body::<catalog::CatalogRequest>()
        .with_response::<WriteReceipt>(),
        post_operation("/api/v1/catalog/diff", Viewer, "Show what replacing the catalog would change", catalog::diff)
            .with_body::<catalog::CatalogRequest>()
            .with_response::<CatalogDiff>(),
        get_operation("/api/v1/catalog/history", "List recent changes of the catalog, newest first", catalog::history),
        get_operation(
            "/api/v1/catalog/history/{revision}",
            "Get a change of the catalog, and what a rollback to it would change",
            catalog::get_revision,
        ),
        post_operation(
            "/api/v1/catalog/rollback",
            Admin,
            "Roll back the catalog to an earlier revision",
            catalog::rollback,
        )
        .with_body::<catalog::RollbackRequest>()
        .with_response::<WriteReceipt>(),
    ]
}
