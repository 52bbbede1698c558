//! `GET /api/openapi.json`: the description of the API (OpenAPI 3.1), generated from the table of paths.

use std::sync::LazyLock;

use axum::http::{HeaderValue, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::access::RequiredAccess;
use super::operation::ApiOperation;
use super::operation::error::ApiError;
use super::operation::list::QueryParams;
use super::paths::operations;

/// `GET /api/openapi.json`: returns the OpenAPI document.
pub(crate) async fn get(uri: Uri) -> Result<Response, ApiError> {
    static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| serde_json::to_vec(&document()).unwrap_or_default().into());
    QueryParams::from_uri(&uri, &[])?;
    let mut response = DOCUMENT.clone().into_response();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

/// Generates the OpenAPI document.
pub(crate) fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().for_serialize().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut response_schemas = settings.clone().into_generator();
    let mut request_schemas = settings.for_deserialize().into_generator();
    let mut paths = Map::new();
    for operation in operations() {
        let ApiOperation { method, path, needs, about, .. } = &operation;
        let in_path = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')).map(|name| {
            json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string", "minLength": 1 } })
        });
        let in_query = about.query.iter().map(|parameter| {
            let (name, says) = (parameter.name, parameter.says);
            json!({ "name": name, "in": "query", "description": says, "schema": (parameter.form)() })
        });
        let mut answers = Map::new();
        let of_kind = |schema: Value| {
            let mut kinds = json!({ about.kind: { "schema": schema } });
            if let Some(ongoing) = about.ongoing {
                kinds[ongoing] = json!({ "schema": { "type": "string" } });
            }
            kinds
        };
        let schema = (about.answer)(&mut response_schemas).to_value();
        for status in about.statuses {
            answers.insert(
                status.to_string(),
                json!({ "description": "The result of the request.", "content": of_kind(schema.clone()) }),
            );
        }
        for status in error_statuses(&operation) {
            let of_it = json!({ "$ref": format!("#/components/responses/{status}") });
            answers.entry(status.to_string()).or_insert(of_it);
        }
        let mut shown = json!({
            "summary": about.says,
            "operationId": format!("{} {path}", method.as_str().to_lowercase()),
            "tags": [tag(path)],
            "parameters": in_path.chain(in_query).collect::<Vec<_>>(),
            "responses": answers,
        });
        if let Some((body, required)) = about.body {
            let schema = body(&mut request_schemas).to_value();
            shown["requestBody"] =
                json!({ "required": required, "content": { "application/json": { "schema": schema } } });
        }
        match needs {
            RequiredAccess::Nothing => shown["security"] = json!([]),
            RequiredAccess::Role(role) => shown["x-role"] = role.name().into(),
        }
        let of_path = paths.entry(*path).or_insert_with(|| json!({}));
        of_path[method.as_str().to_lowercase()] = shown;
    }
    let mut schemas = response_schemas.take_definitions(true);
    schemas.extend(request_schemas.take_definitions(true));
    schemas.insert("Refusal".to_owned(), error_schema());
    let responses: Map<String, Value> = REFUSALS
        .iter()
        .map(|(status, says)| {
            let content = json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Refusal" } } });
            (status.to_string(), json!({ "description": says, "content": content }))
        })
        .collect();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Evenkeel",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Every peer provides this API for the whole cluster. Authentication is required only if an \
                [[api.user]] is defined.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "/" }],
        "security": [{ "password": [] }, { "token": [] }, {}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": responses,
            "securitySchemes": {
                "password": { "type": "http", "scheme": "basic" },
                "token": { "type": "http", "scheme": "bearer" },
            },
        },
    })
}

/// Description of each HTTP error status in the OpenAPI document.
const REFUSALS: [(u16, &str); 13] = [
    (400, "The path, the query or a header of the request is invalid."),
    (401, "Authentication with a password or token is required."),
    (403, "The role of the user is not sufficient, or the host or origin of the request is not allowed."),
    (404, "The path or the resource does not exist."),
    (405, "The path does not support this method."),
    (408, "The request body did not arrive in time. Nothing was changed."),
    (409, "The request conflicts with the current state."),
    (412, "The condition in `If-Match` or `If-None-Match` is not met."),
    (413, "The request body is too large."),
    (422, "The request body is invalid. Nothing was changed."),
    (429, "Too many failed logins; the message names the limit, and `Retry-After` the seconds to wait."),
    (500, "Internal error; see the log of the peer."),
    (503, "Temporarily unavailable: there is no leader, or the peer is overloaded."),
];

/// Returns the error statuses that an operation can have.
fn error_statuses(operation: &ApiOperation) -> impl Iterator<Item = u16> {
    let (is_open, is_read) = (operation.needs == RequiredAccess::Nothing, operation.method.is_safe());
    let may_be = move |status: u16| match status {
        400 | 403 | 503 => true,
        401 | 429 => !is_open,
        404 => !is_open,
        408 | 409 | 412 | 413 | 422 => !is_read,
        _ => false,
    };
    REFUSALS.into_iter().map(|(status, _)| status).filter(move |status| may_be(*status))
}

/// Returns the tag of an API path, which groups the operations in the OpenAPI document.
fn tag(path: &str) -> &str {
    let rest = path.strip_prefix("/api/v1/").or_else(|| path.strip_prefix("/api/")).unwrap_or(path);
    rest.trim_start_matches('/').split('/').next().unwrap_or_default()
}

/// Returns the schema of an error response.
pub(crate) fn error_schema() -> Value {
    json!({
        "type": "object",
        "required": ["error"],
        "properties": { "error": {
            "type": "object",
            "required": ["code", "message", "hint"],
            "properties": {
                "code": { "type": "string", "description": "Error code for programs; never changes." },
                "message": { "type": "string", "description": "What happened." },
                "hint": { "type": "string", "description": "What to do." },
            },
        } },
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use axum::http::{Method, Request, header};
    use http_body_util::BodyExt;
    use tower::ServiceExt;

    use super::*;
    use crate::api::access::UserList;
    use crate::api::server::router::router;
    use crate::api::tests::{gate, handles};

    #[test]
    fn every_reference_in_the_document_resolves() {
        fn follow(value: &Value, root: &Value, count: &mut usize) {
            match value {
                Value::Object(map) => {
                    if let Some(Value::String(reference)) = map.get("$ref") {
                        let pointer = reference.strip_prefix('#').expect("the reference is within this document");
                        assert!(root.pointer(pointer).is_some(), "{reference}");
                        *count += 1;
                    }
                    map.values().for_each(|value| follow(value, root, count));
                }
                Value::Array(list) => list.iter().for_each(|value| follow(value, root, count)),
                _ => {}
            }
        }
        let document = document();
        let mut count = 0;
        follow(&document, &document, &mut count);
        assert!(count > 500, "{count}");
    }

    #[test]
    fn summaries_name_the_type_of_the_resource() {
        let document = document();
        for (path, method, summary) in [
            ("/api/v1/pools", "post", "Create a pool"),
            ("/api/v1/nodes/{node}", "put", "Create or replace a node"),
            ("/api/v1/regions/{region}", "delete", "Delete a region"),
            ("/api/v1/servers", "get", "List servers, as defined in the catalog"),
            ("/api/v1/routes/{route}", "get", "Get a route, as defined in the catalog"),
        ] {
            assert_eq!(document["paths"][path][method]["summary"], summary, "{method} {path}");
        }
    }

    #[test]
    fn the_limit_of_a_node_is_not_compared_with_the_connections_of_all_peers() {
        let document = document();
        let description = |field: &str| &document["components"]["schemas"]["Node"]["properties"][field]["description"];
        assert_eq!(description("connections"), "Active requests and connections of all peers.");
        assert_eq!(description("max_connections"), "Maximum number of active requests and connections of each peer.");
    }

    #[tokio::test]
    async fn the_document_has_exactly_the_query_parameters_of_each_path() {
        for operation in operations().into_iter().filter(|operation| operation.method == Method::GET) {
            let path = operation.path.replace(['{', '}'], "");
            let request = Request::get(format!("{path}?zzzzz=1")).header(header::HOST, "localhost");
            let request = request.body(axum::body::Body::empty()).unwrap();
            let response =
                router(handles(), gate(UserList::default()), std::sync::Arc::default()).oneshot(request).await.unwrap();
            let body = response.into_body().collect().await.unwrap().to_bytes();
            let error: Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(error["error"]["code"], "unknown_query", "{path}: {error}");
            let hint = error["error"]["hint"].as_str().unwrap();
            let accepted = hint.strip_prefix("Query parameters of this path: ").filter(|names| *names != "none");
            let accepted: BTreeSet<&str> = accepted.map(|names| names.split(", ").collect()).unwrap_or_default();
            let documented: BTreeSet<&str> = operation.about.query.iter().map(|parameter| parameter.name).collect();
            assert_eq!(documented, accepted, "{path}");
        }
    }
}
