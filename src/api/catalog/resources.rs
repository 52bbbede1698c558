//! Operations on single resources of the catalog: create, get, change and delete. They exist for each kind of resource.

use std::borrow::Cow;
use std::collections::BTreeMap;

use axum::http::{HeaderValue, StatusCode, header};
use evenkeel_cluster::catalog::{
    AppliedCatalog, CatalogChange, Etag, JsonObject, PutMode, ResourceKind, ResourceName, WriteReceipt, common_level,
    find_resource, hide_resource_secrets, limit_counts, list_resources,
};
use evenkeel_control::failover::OperationAction;
use evenkeel_core::model::Server;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::failover::plans::{PlanResponse, request_plan};
use crate::api::operation::{
    Admin, ApiError, ApiRoute, Call, Endpoint, ListResponse, NameText, Operation, endpoints_of, parse_node_id,
};
use crate::config::descriptions::descriptions;
use crate::peer::Handles;

/// The paths of the list and of one resource, for each kind except nodes.
const PATHS: [(ResourceKind, &str, &str); 4] = [
    (ResourceKind::Pool, "/api/v1/pools", "/api/v1/pools/{pool}"),
    (ResourceKind::Region, "/api/v1/regions", "/api/v1/regions/{region}"),
    (ResourceKind::Server, "/api/v1/servers", "/api/v1/servers/{server}"),
    (ResourceKind::Route, "/api/v1/routes", "/api/v1/routes/{route}"),
];

pub(super) fn endpoints() -> Vec<Endpoint> {
    let mut all = endpoints_of![CreateNode, AddNode, PutNode, DeleteNode];
    for (kind, list_path, item_path) in PATHS {
        all.extend(write_endpoints(kind, list_path, item_path));

        // Another module serves reads of pools, because its responses include their live state.
        if kind != ResourceKind::Pool {
            all.extend(read_endpoints(kind, list_path, item_path));
        }
    }
    all
}

/// Returns the endpoints that create, replace and delete resources of this kind.
fn write_endpoints(kind: ResourceKind, list_path: &'static str, item_path: &'static str) -> [Endpoint; 3] {
    // The const parameter selects the schema of the body: whether `id` or `name` identifies the new resource.
    let summary = format!("Create a {kind}");
    let create = match kind.id_key() {
        "id" => Endpoint::variant(list_path, summary, move |request| CreateResource::<true> {
            kind,
            ..request
        }),
        _ => Endpoint::variant(list_path, summary, move |request| CreateResource::<false> {
            kind,
            ..request
        }),
    };

    let summary = format!("Create or replace a {kind}");
    let put = Endpoint::variant(item_path, summary, move |request| PutResource { kind, ..request });

    let summary = format!("Delete a {kind}");
    let delete = Endpoint::variant(item_path, summary, move |request| DeleteResource { kind, ..request });
    [create, put, delete]
}

/// Returns the endpoints that list and get resources of this kind.
fn read_endpoints(kind: ResourceKind, list_path: &'static str, item_path: &'static str) -> [Endpoint; 2] {
    let summary = format!("List {kind}s, as defined in the catalog");
    let list = Endpoint::variant(list_path, summary, move |_| ListResources { kind });

    let summary = format!("Get a {kind}, as defined in the catalog");
    let get = Endpoint::variant(item_path, summary, move |request| GetResource { kind, ..request });
    [list, get]
}

/// The kind of resource in the routes of the operations. Other paths replace it.
fn region_kind() -> ResourceKind {
    ResourceKind::Region
}

/// Returns the schema of a new resource, which has an id or else a name.
fn new_resource_schema<const HAS_ID: bool>(_: &mut SchemaGenerator) -> Schema {
    let key = if HAS_ID { "id" } else { "name" };
    json_schema!({ "type": "object", "required": [key], "properties": { key: { "type": "string" } } })
}

#[derive(Deserialize, JsonSchema)]
struct CreateResource<const HAS_ID: bool> {
    #[schemars(schema_with = "new_resource_schema::<HAS_ID>")]
    body: JsonObject,
    #[serde(skip, default = "region_kind")]
    kind: ResourceKind,
}

impl<const HAS_ID: bool> Operation for CreateResource<HAS_ID> {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/regions", Admin, "Create a region").with_statuses(&[201]);
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        create(call, self.kind, None, self.body).await
    }
}

#[derive(Deserialize, JsonSchema)]
struct CreateNode {
    /// The pool of the node. Required.
    pool: Option<NameText>,
    #[schemars(schema_with = "new_resource_schema::<true>")]
    body: JsonObject,
}

impl Operation for CreateNode {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/nodes", Admin, "Create a node")
        .with_query(&["pool"])
        .with_statuses(&[201]);
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        create(call, ResourceKind::Node, self.pool.map(|pool| pool.0), self.body).await
    }
}

#[derive(Deserialize, JsonSchema)]
struct AddNode {
    pool: String,
    #[schemars(schema_with = "new_resource_schema::<true>")]
    body: JsonObject,
}

impl Operation for AddNode {
    const ROUTE: ApiRoute =
        ApiRoute::post("/api/v1/pools/{pool}/nodes", Admin, "Add a node to a pool").with_statuses(&[201]);
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        create(call, ResourceKind::Node, Some(self.pool), self.body).await
    }
}

async fn create(
    call: &mut Call,
    kind: ResourceKind,
    pool: Option<String>,
    content: JsonObject,
) -> Result<WriteReceipt, ApiError> {
    let Some(Value::String(id)) = content.get(kind.id_key()).cloned() else {
        return Err(ApiError::bad_body(format!(
            "A new {kind} needs `{}`, a string",
            kind.id_key()
        )));
    };

    let name = ResourceName { kind, id };
    let change = CatalogChange::Put {
        name: name.clone(),
        pool,
        content: complete_limits(&call.handles, &name, content),
        mode: PutMode::Create,
    };
    let mut written = call.write(change).await?;

    // A repeated request gets the same status as the first one.
    written.created = true;
    Ok(with_resource_headers(call, &name, written))
}

#[derive(Deserialize, JsonSchema)]
struct PutResource {
    id: String,
    body: JsonObject,
    #[serde(skip, default = "region_kind")]
    kind: ResourceKind,
}

impl Operation for PutResource {
    const ROUTE: ApiRoute =
        ApiRoute::put("/api/v1/regions/{region}", Admin, "Create or replace a region").with_statuses(&[200, 201]);
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        put(
            call,
            ResourceName {
                kind: self.kind,
                id: self.id,
            },
            None,
            self.body,
        )
        .await
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct PutNode {
    pub(crate) node: String,
    /// The pool of the node. Required for a new one.
    pub(crate) pool: Option<NameText>,
    pub(crate) body: JsonObject,
}

impl Operation for PutNode {
    const ROUTE: ApiRoute = ApiRoute::put("/api/v1/nodes/{node}", Admin, "Create or replace a node")
        .with_query(&["pool"])
        .with_statuses(&[200, 201]);
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        put(
            call,
            ResourceName {
                kind: ResourceKind::Node,
                id: self.node,
            },
            self.pool.map(|pool| pool.0),
            self.body,
        )
        .await
    }
}

/// Creates or replaces a resource. The receipt says which of the two happened.
async fn put(
    call: &mut Call,
    name: ResourceName,
    pool: Option<String>,
    content: JsonObject,
) -> Result<WriteReceipt, ApiError> {
    let old_catalog = call.handles.catalog.applied();
    let mode = call.write_headers()?.mode;
    let change = CatalogChange::Put {
        name: name.clone(),
        pool,
        content: complete_limits(&call.handles, &name, content),
        mode,
    };
    let written = call.write(change).await?;

    // A write that was repeated at a second leader has no ETag, and does not say whether the resource is new.
    let was_repeated = written.etag.is_none();
    let created = written.created || (was_repeated && find_resource(old_catalog.desired(), &name).is_none());
    Ok(with_resource_headers(call, &name, WriteReceipt { created, ..written }))
}

/// Returns the content of a resource with the default `count` in its new limits.
fn complete_limits(handles: &Handles, name: &ResourceName, mut content: JsonObject) -> JsonObject {
    if name.kind == ResourceKind::Route {
        let level = common_level(&handles.state());
        limit_counts::complete_route(&name.id, &mut content, handles.catalog.applied().desired(), level);
    }
    content
}

/// Sets the head of the response to a write. Its `ETag` is that of the resource, for `If-Match` in the next request.
fn with_resource_headers(
    call: &mut Call,
    ResourceName { kind, id }: &ResourceName,
    written: WriteReceipt,
) -> WriteReceipt {
    call.set_etag(written.resource_etag);
    if written.created {
        let location = HeaderValue::from_str(&format!("/api/v1/{kind}s/{id}"));
        call.status = StatusCode::CREATED;
        call.response_headers
            .extend(location.map(|location| (header::LOCATION, location)));
    }
    written
}

#[derive(Deserialize, JsonSchema)]
struct DeleteResource {
    id: String,
    #[serde(skip, default = "region_kind")]
    kind: ResourceKind,
}

impl Operation for DeleteResource {
    const ROUTE: ApiRoute = ApiRoute::delete("/api/v1/regions/{region}", Admin, "Delete a region");
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        call.write(CatalogChange::Delete {
            name: ResourceName {
                kind: self.kind,
                id: self.id,
            },
        })
        .await
    }
}

/// The write that has deleted a node, or the plan that removes one which scaling has started.
#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(untagged)]
// Generated clients expect this schema.
#[schemars(inline, schema_with = "SchemaGenerator::subschema_for::<WriteReceipt>")]
pub(crate) enum NodeDeletion {
    Written(WriteReceipt),
    Planned(PlanResponse),
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct DeleteNode {
    pub(crate) id: String,
}

impl Operation for DeleteNode {
    const ROUTE: ApiRoute = ApiRoute::delete("/api/v1/nodes/{node}", Admin, "Delete a node").with_statuses(&[200, 202]);
    type Response = NodeDeletion;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        if must_forget_instead_of_delete(&call.handles, &self.id)? {
            let node = parse_node_id(&call.handles, &self.id)?;
            return request_plan(call, OperationAction::Forget { node })
                .await
                .map(NodeDeletion::Planned);
        }
        DeleteResource {
            id: self.id,
            kind: ResourceKind::Node,
        }
        .run(call)
        .await
        .map(NodeDeletion::Written)
    }
}

#[derive(Deserialize, JsonSchema)]
struct ListResources {
    #[serde(skip, default = "region_kind")]
    kind: ResourceKind,
}

impl Operation for ListResources {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/regions", "List regions");
    type Response = ListResponse<Definition>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let written = list_resources(applied.desired(), self.kind).into_iter();
        let mut resources: BTreeMap<&str, Cow<'_, JsonObject>> =
            written.map(|(id, _, resource)| (id, Cow::Borrowed(resource))).collect();

        if self.kind == ResourceKind::Server {
            for server in applied.catalog.servers() {
                resources
                    .entry(server.id.as_str())
                    .or_insert_with(|| Cow::Owned(describe_discovered(server)));
            }
        }

        let sees_secrets = call.sees_secrets();
        Ok(call.paginate(
            resources,
            |(id, _)| (*id).to_owned(),
            |(_, resource)| Definition::new(self.kind, resource.into_owned(), sees_secrets),
        ))
    }
}

#[derive(Deserialize, JsonSchema)]
struct GetResource {
    id: String,
    #[serde(skip, default = "region_kind")]
    kind: ResourceKind,
}

impl Operation for GetResource {
    const ROUTE: ApiRoute = ApiRoute::get("/api/v1/regions/{region}", "Get a region");
    type Response = Definition;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let name = ResourceName {
            kind: self.kind,
            id: self.id,
        };
        let Some((_, resource)) = find_resource(applied.desired(), &name) else {
            let ids = list_resources(applied.desired(), name.kind)
                .into_iter()
                .map(|(id, ..)| id);
            return Err(ApiError::unknown(name.kind.key(), &name.id, ids));
        };
        let definition = Definition::new(name.kind, resource.clone(), call.sees_secrets());
        call.set_etag(Some(Etag::of(&definition.0)));
        Ok(definition)
    }
}

/// Decides how to handle a request to delete a node:
///
/// - `false`: scaling did not start the node, so it is deleted like any other resource.
/// - `true`: scaling started the node, and the peer that could stop it is unreachable. The cluster can only forget it.
/// - An error: scaling started the node and can stop it, so the user has to scale down instead.
fn must_forget_instead_of_delete(handles: &Handles, id: &str) -> Result<bool, ApiError> {
    let applied = handles.catalog.applied();
    let Some(managed) = applied.managed() else {
        return Ok(false);
    };
    let Some((node, started)) = managed.started.get_key_value(id) else {
        return Ok(false);
    };

    let (_, executor) = managed.locate_started_node(node, started);
    let is_executor_reachable = handles.view.load().members().contains(executor);
    if !is_executor_reachable {
        return Ok(true);
    }

    let pool = &started.pool;
    let region = &started.region;
    Err(ApiError::new(
        StatusCode::CONFLICT,
        "refused",
        format!("Node \"{id}\" cannot be deleted, because the scaling of pool \"{pool}\" started it"),
        format!(
            "To stop the newest of these nodes, use POST /api/v1/pools/{pool}/scale with {{\"region\": \"{region}\", \
             \"direction\": \"down\"}}."
        ),
    ))
}

/// Describes a server from the list of a source with the keys of a written one.
fn describe_discovered(server: &Server) -> JsonObject {
    let labels: BTreeMap<&str, &str> = server.labels.iter().map(|(name, text)| (&**name, &**text)).collect();
    let fields = [
        ("id", json!(server.id)),
        ("region", json!(server.region)),
        ("address", json!(server.address.to_string())),
        ("labels", json!(labels)),
        ("discovered", json!(true)),
    ];
    fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// A region, a server or a route, as users have written it.
#[derive(Serialize)]
struct Definition(JsonObject);

impl Definition {
    fn new(kind: ResourceKind, mut resource: JsonObject, sees_secrets: bool) -> Self {
        if !sees_secrets {
            hide_resource_secrets(kind, &mut resource);
        }
        Self(resource)
    }
}

impl JsonSchema for Definition {
    /// Generated clients have a type for the list, whose name ends with this.
    fn schema_name() -> Cow<'static, str> {
        "Map_of_AnyValue".into()
    }

    fn schema_id() -> Cow<'static, str> {
        "Definition".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let kinds = descriptions()
            .iter()
            .filter(|section| ["region", "server", "route"].contains(&&*section.name));
        let keys = kinds.flat_map(|section| section.json_properties(descriptions()));
        let keys = JsonObject::from_iter(keys);
        let text = "A region, a server or a route, as in a settings file.";
        json_schema!({ "type": "object", "description": text, "properties": keys, "additionalProperties": true })
    }
}

/// The state of a resource, and its definition in the catalog. The `ETag` of the response is for `If-Match`.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "{S}AsWritten")]
pub(crate) struct ResourceResponse<S> {
    #[serde(flatten)]
    pub(crate) shown: S,
    /// The definition in the catalog. `null` for nodes that scaling started, and for a moment after a change of the
    /// catalog.
    pub(crate) desired: Option<JsonObject>,
}

impl<S> ResourceResponse<S> {
    /// Adds the definition to the state of a pool or node, and sets the `ETag` of the response.
    pub(crate) fn new(call: &mut Call, applied: Option<&AppliedCatalog>, name: &ResourceName, shown: S) -> Self {
        let mut desired = applied.and_then(|applied| Some(find_resource(applied.desired(), name)?.1.clone()));
        if let Some(resource) = &mut desired
            && !call.sees_secrets()
        {
            hide_resource_secrets(name.kind, resource);
        }

        call.set_etag(desired.as_ref().map(Etag::of));
        Self { shown, desired }
    }
}
