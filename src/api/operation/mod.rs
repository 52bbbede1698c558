//! One operation of the API: its handler, the access that it requires, and its description in the OpenAPI document.

pub(crate) mod body_error;
pub(crate) mod error;
pub(crate) mod list;
pub(crate) mod parameters;
pub(crate) mod state;
pub(crate) mod streaming;
pub(crate) mod values;
pub(crate) mod write;

use std::borrow::Cow;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use evenkeel_cluster::catalog::ResourceKind;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use self::list::ListResponse;
use self::parameters::{AFTER, LIMIT, QueryParameter};
use self::state::ApiState;
use super::access::UserRole::Viewer;
use super::access::{RequiredAccess, UserRole};

/// An operation of the API: one method of one path.
pub(crate) struct ApiOperation {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) needs: RequiredAccess,
    pub(crate) answer: MethodRouter<ApiState>,
    pub(crate) about: OperationDescription,
}

type ResponseFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

/// A handler of any type. The compiler examines the type of a handler again for each layer around it. Without this
/// type, which is the same for all handlers, it needs a quarter of its time for that.
#[derive(Clone)]
struct AnyHandler(Arc<dyn Fn(Request, ApiState) -> ResponseFuture + Send + Sync>);

impl AnyHandler {
    fn new<T: 'static>(handler: impl Handler<T, ApiState>) -> Self {
        Self(Arc::new(move |request, state| Box::pin(handler.clone().call(request, state))))
    }
}

impl fmt::Debug for AnyHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnyHandler").finish_non_exhaustive()
    }
}

impl Handler<(), ApiState> for AnyHandler {
    type Future = ResponseFuture;

    fn call(self, request: Request, state: ApiState) -> ResponseFuture {
        (self.0)(request, state)
    }
}

type SchemaBuilder = fn(&mut SchemaGenerator) -> Schema;

/// Description of an operation in the OpenAPI document.
pub(crate) struct OperationDescription {
    /// Summary in one line: a verb, and the kind of resource.
    pub(crate) says: Cow<'static, str>,
    pub(crate) query: Vec<QueryParameter>,
    /// Schema of the request body, and whether the body is required.
    pub(crate) body: Option<(SchemaBuilder, bool)>,
    /// Statuses of successful responses.
    pub(crate) statuses: &'static [u16],
    pub(crate) answer: SchemaBuilder,
    pub(crate) kind: &'static str,
    /// Media type of the streaming response, if there is one.
    pub(crate) ongoing: Option<&'static str>,
}

fn operation<H, T>(
    method: Method,
    path: &'static str,
    role: UserRole,
    summary: impl Into<Cow<'static, str>>,
    handler: H,
) -> ApiOperation
where
    H: Handler<T, ApiState>,
    T: 'static,
{
    let filter = MethodFilter::try_from(method.clone()).expect("a method of the table is a usual one");
    let about = OperationDescription {
        says: summary.into(),
        query: Vec::new(),
        body: None,
        statuses: &[200],
        answer: any_object,
        kind: "application/json",
        ongoing: None,
    };
    ApiOperation {
        answer: on(filter, AnyHandler::new(handler)),
        method,
        path,
        needs: RequiredAccess::Role(role),
        about,
    }
}

fn any_object(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object" })
}

fn bare_list(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "array", "items": { "type": "object" } })
}

fn schema_of<T: JsonSchema>(forms: &mut SchemaGenerator) -> Schema {
    forms.subschema_for::<T>()
}

/// Creates a `GET` operation, which every viewer may use.
pub(crate) fn get_operation<H: Handler<T, ApiState>, T: 'static>(
    path: &'static str,
    summary: impl Into<Cow<'static, str>>,
    handler: H,
) -> ApiOperation {
    operation(Method::GET, path, Viewer, summary, handler)
}

pub(crate) fn post_operation<H: Handler<T, ApiState>, T: 'static>(
    path: &'static str,
    role: UserRole,
    summary: impl Into<Cow<'static, str>>,
    handler: H,
) -> ApiOperation {
    operation(Method::POST, path, role, summary, handler)
}

pub(crate) fn put_operation<H: Handler<T, ApiState>, T: 'static>(
    path: &'static str,
    role: UserRole,
    summary: impl Into<Cow<'static, str>>,
    handler: H,
) -> ApiOperation {
    operation(Method::PUT, path, role, summary, handler)
}

pub(crate) fn delete_operation<H: Handler<T, ApiState>, T: 'static>(
    path: &'static str,
    role: UserRole,
    summary: impl Into<Cow<'static, str>>,
    handler: H,
) -> ApiOperation {
    operation(Method::DELETE, path, role, summary, handler)
}

impl ApiOperation {
    /// Allows the operation without authentication: health checks of other load balancers have no password.
    pub(crate) fn without_authentication(self) -> Self {
        Self { needs: RequiredAccess::Nothing, ..self }
    }

    pub(crate) fn with_query<const N: usize>(mut self, query: [QueryParameter; N]) -> Self {
        self.about.query.extend(query);
        self
    }

    pub(crate) fn with_response<T: JsonSchema>(mut self) -> Self {
        self.about.answer = schema_of::<T>;
        self
    }

    /// Sets the response of the operation to a page of a list.
    pub(crate) fn with_list_response<T: JsonSchema>(mut self) -> Self {
        self.about.answer = schema_of::<ListResponse<'static, T>>;
        self.with_query([LIMIT, AFTER])
    }

    /// Sets the response of the operation to a JSON array without an envelope.
    pub(crate) fn with_array_response(mut self) -> Self {
        self.about.answer = bare_list;
        self
    }

    pub(crate) fn with_body<T: JsonSchema>(mut self) -> Self {
        self.about.body = Some((schema_of::<T>, true));
        self
    }

    /// Sets the schema of the operation's optional request body. Without a body, all values have their defaults.
    pub(crate) fn with_optional_body<T: JsonSchema>(mut self) -> Self {
        self.about.body = Some((schema_of::<T>, false));
        self
    }

    /// Sets the request body of the operation to a resource of the catalog, with the same keys as in a settings file.
    pub(crate) fn with_resource_body(mut self, kind: ResourceKind) -> Self {
        let named: SchemaBuilder = match kind.id_key() {
            "id" => {
                |_| json_schema!({ "type": "object", "required": ["id"], "properties": { "id": { "type": "string" } } })
            }
            _ => |_| {
                let name = json_schema!({ "type": "string" });
                json_schema!({ "type": "object", "required": ["name"], "properties": { "name": name } })
            },
        };
        self.about.body = Some((named, true));
        self
    }

    pub(crate) fn with_streaming_type(mut self, kind: &'static str) -> Self {
        self.about.ongoing = Some(kind);
        self
    }

    pub(crate) fn with_statuses(mut self, statuses: &'static [u16]) -> Self {
        self.about.statuses = statuses;
        self
    }

    pub(crate) fn with_response_type(mut self, media_type: &'static str, schema: SchemaBuilder) -> Self {
        (self.about.kind, self.about.answer) = (media_type, schema);
        self
    }
}

pub(crate) fn text_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string" })
}
