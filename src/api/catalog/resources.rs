//! Operations on single resources of the catalog: create, get, change and delete.

use std::borrow::Cow;
use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::{
    AppliedCatalog, CatalogChange, Etag, JsonObject, PutMode, ResourceKind, ResourceName, WriteReceipt, find_resource,
    hide_pool_secrets, list_resources,
};
use evenkeel_core::model::Server;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::api::access::Caller;
use crate::api::failover::{forget_node, managed};
use crate::api::operation::error::ApiError;
use crate::api::operation::list::{PageRequest, QueryParams};
use crate::api::operation::write::{WriteHeaders, parse_object, with_etag};
use crate::peer::Handles;

/// Reads the query parameter `pool` of a write to a resource. Only nodes support it.
fn parse_pool(kind: ResourceKind, uri: &Uri) -> Result<Option<String>, ApiError> {
    let params = QueryParams::from_uri(uri, if kind == ResourceKind::Node { &["pool"] } else { &[] })?;
    Ok(params.get("pool").map(str::to_owned))
}

/// Handles a request that creates a resource of the catalog.
pub(crate) async fn create_resource(
    kind: ResourceKind,
    State(handles): State<Handles>,
    uri: Uri,
    headers: WriteHeaders,
    body: Bytes,
) -> Result<Response, ApiError> {
    create(kind, &handles, parse_pool(kind, &uri)?, headers, &body).await
}

/// Handles a request that replaces a resource of the catalog, or creates it.
pub(crate) async fn put(
    kind: ResourceKind,
    State(handles): State<Handles>,
    id: String,
    uri: Uri,
    headers: WriteHeaders,
    body: Bytes,
) -> Result<Response, ApiError> {
    let pool = parse_pool(kind, &uri)?;
    let (mode, content) = (headers.mode, parse_object(&body)?);
    let name = ResourceName { kind, id };
    let before = handles.catalog.applied();
    let change = CatalogChange::Put { name: name.clone(), pool, content, mode };
    let written = headers.write(&handles, change).await?;
    // If the write had to be repeated at a second leader, the result does not say whether the resource is new.
    let created = written.created || (written.etag.is_none() && find_resource(before.desired(), &name).is_none());
    Ok(put_response(&name, WriteReceipt { created, ..written }))
}

/// Handles a request that deletes a resource of the catalog.
pub(crate) async fn delete(
    kind: ResourceKind,
    State(handles): State<Handles>,
    id: String,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    if kind == ResourceKind::Node && must_forget_instead_of_delete(&handles, &id)? {
        return forget_node(&handles, headers, &id).await;
    }
    let change = CatalogChange::Delete { name: ResourceName { kind, id } };
    Ok(Json(headers.write(&handles, change).await?).into_response())
}

/// Returns true if a node can only be removed from the catalog, because scaling started it, and the peer that runs it
/// is unreachable. Rejects the deletion of other started nodes: they are listed like the nodes that users write, but
/// have to be stopped.
fn must_forget_instead_of_delete(handles: &Handles, id: &str) -> Result<bool, ApiError> {
    let applied = handles.catalog.applied();
    let Some(managed) = managed(&applied) else { return Ok(false) };
    let Some((node, started)) = managed.started.get_key_value(id) else { return Ok(false) };
    let (_, executor) = managed.locate_started_node(node, started);
    if !handles.view.load().members().contains(executor) {
        return Ok(true);
    }
    let (pool, region) = (&started.pool, &started.region);
    Err(ApiError::rejected(
        StatusCode::CONFLICT,
        "refused",
        format!("Node \"{id}\" cannot be deleted, because the scaling of pool \"{pool}\" started it"),
        format!(
            "To stop the newest of these nodes, use POST /api/v1/pools/{pool}/scale with {{\"region\": \"{region}\", \
             \"direction\": \"down\"}}."
        ),
    ))
}

/// `POST /api/v1/pools/{pool}/nodes`: adds a node to a pool.
pub(crate) async fn add_node(
    State(handles): State<Handles>,
    Path(pool): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    body: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    create(ResourceKind::Node, &handles, Some(pool), headers, &body).await
}

async fn create(
    kind: ResourceKind,
    handles: &Handles,
    pool: Option<String>,
    headers: WriteHeaders,
    body: &Bytes,
) -> Result<Response, ApiError> {
    let content = parse_object(body)?;
    let Some(Value::String(id)) = content.get(kind.id_key()).cloned() else {
        return Err(ApiError::bad_body(format!("A new {kind} needs `{}`, a string", kind.id_key())));
    };
    let name = ResourceName { kind, id };
    let change = CatalogChange::Put { name: name.clone(), pool, content, mode: PutMode::Create };
    let written = headers.write(handles, change).await?;
    // A repeated request gets the same status as the first one.
    Ok(put_response(&name, WriteReceipt { created: true, ..written }))
}

/// Creates the response to a successful write of a resource. Its `ETag` is that of the resource, for `If-Match` in the
/// next request.
fn put_response(name: &ResourceName, written: WriteReceipt) -> Response {
    let etag = written.resource_etag;
    let created = written.created;
    let mut response = Json(written).into_response();
    if created {
        *response.status_mut() = StatusCode::CREATED;
        if let Ok(at) = HeaderValue::from_str(&resource_path(name)) {
            response.headers_mut().insert(header::LOCATION, at);
        }
    }
    with_etag(response, etag)
}

/// Returns the API path of a resource in the catalog.
fn resource_path(ResourceName { kind, id }: &ResourceName) -> String {
    format!("/api/v1/{kind}s/{id}")
}

/// Lists the resources of a kind that has no state, as defined in the catalog.
pub(crate) async fn list(kind: ResourceKind, State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &PageRequest::PARAMS)?;
    let page = PageRequest::from_params(&params)?;
    let applied = handles.catalog.applied();
    let written = list_resources(applied.desired(), kind).into_iter();
    let mut resources: BTreeMap<&str, Cow<'_, JsonObject>> =
        written.map(|(id, _, of)| (id, Cow::Borrowed(of))).collect();
    for server in applied.catalog.servers().iter().filter(|_| kind == ResourceKind::Server) {
        resources.entry(server.id.as_str()).or_insert_with(|| Cow::Owned(describe_discovered(server)));
    }
    Ok(page.paginate(resources.into_iter().collect(), |(id, _)| *id, |(_, resource)| json!(resource), &handles))
}

/// Describes a server from the list of a source with the keys of a written one.
fn describe_discovered(Server { id, region, address, labels }: &Server) -> JsonObject {
    let labels: BTreeMap<&str, &str> = labels.iter().map(|(name, text)| (&**name, &**text)).collect();
    let keys = ["id", "region", "address", "labels", "discovered"].map(str::to_owned);
    let values = [json!(id), json!(region), json!(address.to_string()), json!(labels), json!(true)];
    keys.into_iter().zip(values).collect()
}

/// Returns one resource of a kind that has no state, as defined in the catalog.
pub(crate) async fn get_resource(
    kind: ResourceKind,
    State(handles): State<Handles>,
    id: String,
    uri: Uri,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let applied = handles.catalog.applied();
    let name = ResourceName { kind, id };
    let Some((_, resource)) = find_resource(applied.desired(), &name) else {
        let ids = list_resources(applied.desired(), kind).into_iter().map(|(id, ..)| id);
        return Err(ApiError::unknown(kind.key(), &name.id, ids));
    };
    Ok(with_etag(Json(resource).into_response(), Some(Etag::of(resource))))
}

/// The state of a resource, and its definition in the catalog. The `ETag` of the response is for `If-Match`.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "{S}AsWritten")]
pub(crate) struct ResourceResponse<'a, S> {
    #[serde(flatten)]
    shown: S,
    /// The definition in the catalog. `null` for nodes that scaling started, and for a moment after a change of the
    /// catalog.
    desired: Option<Cow<'a, JsonObject>>,
}

/// Creates the response with the state of a pool or node and its definition in the catalog.
pub(crate) fn resource_response(
    (applied, caller): (Option<&AppliedCatalog>, Option<&Caller>),
    kind: ResourceKind,
    id: &str,
    shown: impl Serialize,
) -> Response {
    let name = ResourceName { kind, id: id.to_owned() };
    let written = applied.and_then(|applied| find_resource(applied.desired(), &name)).map(|(_, resource)| resource);
    let desired = written.map(|written| match kind {
        ResourceKind::Pool if !Caller::can_see_secrets(caller) => {
            let mut shown = written.clone();
            hide_pool_secrets(&mut shown);
            Cow::Owned(shown)
        }
        _ => Cow::Borrowed(written),
    });
    let etag = desired.as_deref().map(Etag::of);
    with_etag(Json(ResourceResponse { shown, desired }).into_response(), etag)
}
