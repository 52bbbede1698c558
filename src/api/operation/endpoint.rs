//! An operation without its type, as the router and the OpenAPI document list it.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::OnceLock;

use axum::body::to_bytes;
use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::response::Response;
use schemars::{Schema, SchemaGenerator};
use serde_json::Value;

use super::error::ApiError;
use super::input::InputLayout;
use super::{ApiRoute, ApiState, Call, Operation};
use crate::api::access::gate::ApiClient;

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response, ApiError>> + Send>>;
type Responder = dyn Fn(&InputLayout, Value, Call) -> Result<ResponseFuture, ApiError> + Send + Sync;

/// A function that returns a JSON schema.
pub(crate) type SchemaBuilder = fn(&mut SchemaGenerator) -> Schema;

/// One method of one path.
pub(crate) struct Endpoint {
    pub(crate) route: ApiRoute,
    pub(crate) summary: String,
    pub(crate) input_name: Cow<'static, str>,
    pub(crate) input_schema: SchemaBuilder,
    pub(crate) response_schema: SchemaBuilder,
    /// It is computed at the first request.
    layout: OnceLock<InputLayout>,
    responder: Box<Responder>,
}

impl Endpoint {
    /// Creates the endpoint of an operation.
    pub(crate) fn of<O: Operation>() -> Self {
        Self::variant(O::ROUTE.path, O::ROUTE.summary, |operation: O| operation)
    }

    /// Creates an endpoint for an operation at another path. The function `preset` sets what this path implies.
    pub(crate) fn variant<O: Operation>(
        path: &'static str,
        summary: impl Into<String>,
        preset: impl Fn(O) -> O + Send + Sync + 'static,
    ) -> Self {
        Self {
            route: ApiRoute { path, ..O::ROUTE },
            summary: summary.into(),
            input_name: O::schema_name(),
            input_schema: O::json_schema,
            response_schema: SchemaGenerator::subschema_for::<O::Response>,
            layout: OnceLock::new(),
            responder: Box::new(move |layout, fields, call| {
                Ok(Box::pin(preset(layout.convert(&fields)?).respond(call)))
            }),
        }
    }

    pub(crate) fn layout(&self) -> &InputLayout {
        self.layout
            .get_or_init(|| InputLayout::new(&self.route, self.input_schema))
    }

    /// Responds to a request that is authorized, and whose body has arrived.
    pub(crate) async fn serve(
        &self,
        api: ApiState,
        path: Path<Vec<String>>,
        request: Request,
    ) -> Result<Response, ApiError> {
        let (head, body) = request.into_parts();
        let layout = self.layout();
        let body = if layout.body.is_some() {
            to_bytes(body, usize::MAX).await.ok()
        } else {
            None
        };

        let caller = head.extensions.get().cloned();
        let client = ApiClient::from_extensions(&head.extensions);
        let default_status = StatusCode::from_u16(self.route.statuses[0]).unwrap_or_default();
        let call = Call {
            status: default_status,
            ..Call::new(api, caller, client, head.headers)
        };
        call.check_token_again()?;

        // If a write fails and also has invalid headers, the client gets the error about the headers.
        let header_error = match call.write_headers() {
            Err(error) if !head.method.is_safe() => Some(error),
            _ => None,
        };
        let responding = async {
            let path_parameter = path.0.into_iter().next();
            let (fields, page) = layout.read(path_parameter, &head.uri, &body.unwrap_or_default())?;
            (self.responder)(layout, fields, Call { page, ..call })?.await
        };
        responding.await.map_err(|error| header_error.unwrap_or(error))
    }
}

/// Returns the endpoints of the operations with these types.
macro_rules! endpoints_of {
    ($($operation:ty),* $(,)?) => {
        vec![$(Endpoint::of::<$operation>()),*]
    };
}

pub(crate) use endpoints_of;
