//! The description of the API (OpenAPI 3.1), generated from the types of its operations.

use std::env;
use std::sync::LazyLock;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::JsonObject;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::access::RequiredAccess;
use super::operation::endpoint::{Endpoint, endpoints_of};
use super::operation::error::ApiError;
use super::operation::input::InputLayout;
use super::operation::{ApiRoute, Call, Operation};
use super::subjects::public_endpoints;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![GetOpenApi]
}

#[derive(Deserialize, JsonSchema)]
struct GetOpenApi {}

impl Operation for GetOpenApi {
    const ROUTE: ApiRoute =
        ApiRoute::get("/api/openapi.json", "Get this OpenAPI document").with_access(RequiredAccess::Nothing);
    type Response = JsonObject;

    async fn run(self, _: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(serde_json::from_value(document()).unwrap_or_default())
    }

    /// The document is long, and anyone may ask for it. So all responses share one text.
    async fn respond(self, _: Call) -> Result<Response, ApiError> {
        static TEXT: LazyLock<String> = LazyLock::new(|| document().to_string());
        Ok(([(header::CONTENT_TYPE, "application/json")], TEXT.as_str()).into_response())
    }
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
    for endpoint in public_endpoints() {
        let ApiRoute { method, path, .. } = &endpoint.route;
        let operations = paths.entry(*path).or_insert_with(|| json!({}));
        operations[method.as_str().to_lowercase()] = describe(&endpoint, &mut request_schemas, &mut response_schemas);
    }

    let mut schemas = response_schemas.take_definitions(true);
    schemas.extend(request_schemas.take_definitions(true));
    schemas.insert("Refusal".to_owned(), error_schema());
    let responses: Map<String, Value> = REFUSALS
        .iter()
        .map(|(status, description)| {
            let content = json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Refusal" } } });
            (
                status.to_string(),
                json!({ "description": description, "content": content }),
            )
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

/// Describes one operation, and adds the schemas that it refers to.
fn describe(endpoint: &Endpoint, requests: &mut SchemaGenerator, responses: &mut SchemaGenerator) -> Value {
    let route @ ApiRoute { method, path, .. } = &endpoint.route;
    let mut operation = json!({
        "summary": endpoint.summary,
        "operationId": format!("{} {path}", method.as_str().to_lowercase()),
        "tags": [tag(path)],
        "parameters": describe_parameters(endpoint),
        "responses": describe_responses(endpoint, responses),
    });

    if let Some(body) = describe_request_body(endpoint, requests) {
        operation["requestBody"] = body;
    }

    match route.access {
        RequiredAccess::Role(role) => operation["x-role"] = role.name().into(),
        RequiredAccess::Nothing | RequiredAccess::CommandSocket => operation["security"] = json!([]),
    }
    operation
}

/// Describes the parameters in the path, such as `{node}`, and then those in the query.
fn describe_parameters(endpoint: &Endpoint) -> Vec<Value> {
    let path = endpoint.route.path;
    let in_path = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')).map(
        |name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string", "minLength": 1 } }),
    );
    let in_query = endpoint.layout().query.clone().into_iter().map(|(name, mut schema)| {
        // OpenAPI has the description beside the schema, not in it.
        let description = schema.as_object_mut().and_then(|schema| schema.remove("description"));
        let description = description.unwrap_or_else(|| "".into());
        json!({ "name": name, "in": "query", "description": description, "schema": schema })
    });

    in_path.chain(in_query).collect()
}

/// Describes the response for each status code, and adds the schemas that they refer to.
fn describe_responses(endpoint: &Endpoint, responses: &mut SchemaGenerator) -> JsonObject {
    let route = &endpoint.route;
    let mut content = json!({ route.media_type: { "schema": (endpoint.response_schema)(responses) } });
    if let Some(stream_type) = route.stream_type {
        content[stream_type] = json!({ "schema": { "type": "string" } });
    }

    let result = json!({ "description": "The result of the request.", "content": content });
    let mut statuses: JsonObject = route
        .statuses
        .iter()
        .map(|status| (status.to_string(), result.clone()))
        .collect();
    for status in error_statuses(route) {
        statuses
            .entry(status.to_string())
            .or_insert(json!({ "$ref": format!("#/components/responses/{status}") }));
    }

    statuses
}

/// Describes the request body if the operation has one, and adds the schemas that it refers to.
fn describe_request_body(endpoint: &Endpoint, requests: &mut SchemaGenerator) -> Option<Value> {
    let layout = InputLayout::from_schema(&endpoint.route, (endpoint.input_schema)(requests).to_value());
    let body_schema = layout.body?;

    let schema = if layout.is_whole_body {
        body_schema
    } else {
        // The body is an object of input fields, which becomes a schema with the name of the input type.
        requests
            .definitions_mut()
            .insert(endpoint.input_name.to_string(), body_schema);
        json!({ "$ref": format!("#/components/schemas/{}", endpoint.input_name) })
    };
    Some(json!({ "required": layout.needs_body, "content": { "application/json": { "schema": schema } } }))
}

/// Description of each HTTP error status in the OpenAPI document.
const REFUSALS: [(u16, &str); 13] = [
    (400, "The path, the query or a header of the request is invalid."),
    (401, "Authentication with a password or token is required."),
    (
        403,
        "The role of the user is not sufficient, or the host or origin of the request is not allowed.",
    ),
    (404, "The path or the resource does not exist."),
    (405, "The path does not support this method."),
    (408, "The request body did not arrive in time. Nothing was changed."),
    (409, "The request conflicts with the current state."),
    (412, "The condition in `If-Match` or `If-None-Match` is not met."),
    (413, "The request body is too large."),
    (422, "The request body is invalid. Nothing was changed."),
    (
        429,
        "Too many failed logins; the message names the limit, and `Retry-After` the seconds to wait.",
    ),
    (500, "Internal error; see the log of the peer."),
    (
        503,
        "Temporarily unavailable: there is no leader, or the peer is overloaded.",
    ),
];

/// Returns the error statuses that an operation can have.
fn error_statuses(route: &ApiRoute) -> impl Iterator<Item = u16> + use<> {
    let is_open = route.access == RequiredAccess::Nothing;
    let is_read = route.method.is_safe();
    let is_possible = move |status: u16| match status {
        400 | 403 | 503 => true,
        401 | 429 => !is_open,
        404 => !is_open,
        408 | 409 | 412 | 413 | 422 => !is_read,
        _ => false,
    };
    REFUSALS
        .into_iter()
        .map(|(status, _)| status)
        .filter(move |status| is_possible(*status))
}

/// Returns the tag of an API path, which groups the operations in the OpenAPI document.
fn tag(path: &str) -> &str {
    let rest = path
        .strip_prefix("/api/v1/")
        .or_else(|| path.strip_prefix("/api/"))
        .unwrap_or(path);
    rest.trim_start_matches('/').split('/').next().unwrap_or_default()
}

/// Returns the schema of an error response.
fn error_schema() -> Value {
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
                        let pointer = reference
                            .strip_prefix('#')
                            .expect("the reference is within this document");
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
            (
                "/api/v1/routes/{route}",
                "get",
                "Get a route, as defined in the catalog",
            ),
        ] {
            assert_eq!(document["paths"][path][method]["summary"], summary, "{method} {path}");
        }
    }

    #[test]
    fn the_limit_of_a_node_is_not_compared_with_the_connections_of_all_peers() {
        let document = document();
        let description = |field: &str| &document["components"]["schemas"]["Node"]["properties"][field]["description"];
        assert_eq!(
            description("connections"),
            "Active requests and connections of all peers."
        );
        assert_eq!(
            description("max_connections"),
            "Maximum number of active requests and connections of each peer."
        );
    }

    #[tokio::test]
    async fn the_document_has_exactly_the_query_parameters_of_each_path() {
        let document = document();
        for endpoint in public_endpoints().filter(|endpoint| endpoint.route.method == Method::GET) {
            let path = endpoint.route.path.replace(['{', '}'], "");
            let request = Request::get(format!("{path}?zzzzz=1")).header(header::HOST, "localhost");
            let request = request.body(axum::body::Body::empty()).unwrap();
            let response = router(handles(), gate(UserList::default()))
                .oneshot(request)
                .await
                .unwrap();
            let body = response.into_body().collect().await.unwrap().to_bytes();
            let error: Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(error["error"]["code"], "unknown_query", "{path}: {error}");
            let hint = error["error"]["hint"].as_str().unwrap();
            let accepted = hint
                .strip_prefix("Query parameters of this path: ")
                .filter(|names| *names != "none");
            let accepted: BTreeSet<&str> = accepted.map(|names| names.split(", ").collect()).unwrap_or_default();
            let parameters = document["paths"][endpoint.route.path]["get"]["parameters"]
                .as_array()
                .unwrap()
                .iter();
            let documented = parameters
                .filter(|of| of["in"] == "query")
                .map(|of| of["name"].as_str().unwrap());
            let documented: BTreeSet<&str> = documented.collect();
            assert_eq!(documented, accepted, "{path}");
        }
    }

    #[test]
    fn every_operation_of_version_1_outside_compat_has_a_typed_response() {
        let document = document();
        let of_compat: Vec<_> = crate::api::compat::endpoints()
            .iter()
            .map(|endpoint| endpoint.route.path)
            .collect();
        let mut count = 0;
        for route in public_endpoints().map(|endpoint| endpoint.route) {
            if !route.path.starts_with("/api/v1/") || of_compat.contains(&route.path) {
                continue;
            }
            let responses = &document["paths"][route.path][route.method.as_str().to_lowercase()]["responses"];
            let reference = &responses[route.statuses[0].to_string()]["content"]["application/json"]["schema"]["$ref"];
            let schema = reference
                .as_str()
                .and_then(|reference| document.pointer(&reference[1..]));
            let is_typed = |schema: &Value| {
                schema["anyOf"].is_array() || schema["properties"].as_object().is_some_and(|of| !of.is_empty())
            };
            assert!(schema.is_some_and(is_typed), "{} {}", route.method, route.path);
            count += 1;
        }
        assert!(count > 80, "{count}");
    }

    #[test]
    fn no_schema_gets_a_number_because_another_one_has_its_name() {
        let schemas = document()["components"]["schemas"].take();
        let numbered = schemas
            .as_object()
            .unwrap()
            .keys()
            .filter(|name| name.ends_with(|c: char| c.is_ascii_digit()));
        assert_eq!(Vec::from_iter(numbered), Vec::<&String>::new());
    }
}
