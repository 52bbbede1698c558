//! Operations that create, change and delete single resources of the catalog.

use axum::extract::Path;
use evenkeel_cluster::catalog::{ResourceKind, WriteReceipt};

use crate::api::access::UserRole::Admin;
use crate::api::catalog::resources::{create_resource, delete, get_resource, list, put};
use crate::api::operation::parameters::OF_POOL;
use crate::api::operation::{ApiOperation, delete_operation, get_operation, post_operation, put_operation};

/// Returns the operations for single resources of each kind.
pub(crate) fn operations() -> Vec<ApiOperation> {
    RESOURCES.iter().flat_map(ResourceEndpoints::operations).collect()
}

/// A kind of resource with operations to create, change and delete single resources.
struct ResourceEndpoints {
    kind: ResourceKind,
    list: &'static str,
    item: &'static str,
    /// True if the resource has a state, so that separate operations show it. Otherwise the API shows only its
    /// definition in the catalog.
    has_view: bool,
}

const RESOURCES: [ResourceEndpoints; 5] = [
    ResourceEndpoints { kind: ResourceKind::Pool, list: "/api/v1/pools", item: "/api/v1/pools/{pool}", has_view: true },
    ResourceEndpoints { kind: ResourceKind::Node, list: "/api/v1/nodes", item: "/api/v1/nodes/{node}", has_view: true },
    ResourceEndpoints {
        kind: ResourceKind::Region,
        list: "/api/v1/regions",
        item: "/api/v1/regions/{region}",
        has_view: false,
    },
    ResourceEndpoints {
        kind: ResourceKind::Server,
        list: "/api/v1/servers",
        item: "/api/v1/servers/{server}",
        has_view: false,
    },
    ResourceEndpoints {
        kind: ResourceKind::Route,
        list: "/api/v1/routes",
        item: "/api/v1/routes/{route}",
        has_view: false,
    },
];

impl ResourceEndpoints {
    fn operations(&self) -> Vec<ApiOperation> {
        let Self { kind, list: all, item: single, has_view } = *self;
        let making = post_operation(all, Admin, format!("Create a {kind}"), move |handles, uri, headers, body| {
            create_resource(kind, handles, uri, headers, body)
        });
        let putting = put_operation(
            single,
            Admin,
            format!("Create or replace a {kind}"),
            move |handles, Path(id): Path<String>, uri, headers, body| put(kind, handles, id, uri, headers, body),
        );
        let deleting = delete_operation(
            single,
            Admin,
            format!("Delete a {kind}"),
            move |handles, Path(id): Path<String>, uri, headers| delete(kind, handles, id, uri, headers),
        );
        let mut operations = vec![
            making.with_resource_body(kind).with_response::<WriteReceipt>().with_statuses(&[201]),
            // The name is in the path.
            putting
                .with_body::<serde_json::Map<String, serde_json::Value>>()
                .with_response::<WriteReceipt>()
                .with_statuses(&[200, 201]),
            deleting.with_response::<WriteReceipt>(),
        ];
        if kind == ResourceKind::Node {
            operations[..2].iter_mut().for_each(|operation| operation.about.query.push(OF_POOL));
            // A node that scaling started is removed by a plan.
            operations[2].about.statuses = &[200, 202];
        }
        if !has_view {
            let listing =
                get_operation(all, format!("List {kind}s, as defined in the catalog"), move |handles, uri| {
                    list(kind, handles, uri)
                });
            operations.push(listing.with_list_response::<serde_json::Map<String, serde_json::Value>>());
            operations.push(get_operation(
                single,
                format!("Get a {kind}, as defined in the catalog"),
                move |handles, Path(id): Path<String>, uri| get_resource(kind, handles, id, uri),
            ));
        }
        operations
    }
}
