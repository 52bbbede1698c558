//! Assigns the fields of an operation to the path, the query and the body of a request, in both directions.

use std::fmt::Display;
use std::net::IpAddr;
use std::ops::{Deref, RangeInclusive};
use std::str::FromStr;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Query;
use axum::http::Uri;
use evenkeel_cluster::catalog::JsonObject;
use evenkeel_core::http_client::percent_encode;
use evenkeel_core::model::bounds::REASON_BYTES_MAX;
use evenkeel_core::settings::parse_duration;
use hyper::Method;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, json_schema};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::body_error::{describe_body_error, describe_unknown_field};
use super::endpoint::SchemaBuilder;
use super::error::ApiError;
use super::list::PageRequest;
use super::write::parse_object;
use super::{ApiRoute, Operation};

/// Name of a field that is the whole body of the request.
const BODY: &str = "body";
/// Pattern of the names that users choose.
const NAME: &str = "^[a-z0-9][a-z0-9._-]{0,62}$";

/// The place of each field of an operation in a request.
///
/// If the path has a parameter, it is the first required field. The other fields of a `GET` or `DELETE` are query
/// parameters. Those of a `POST` or `PUT` are the body, except for [`ApiRoute::query`]. A field with the name `body` is
/// all of it.
#[derive(Debug)]
pub(crate) struct InputLayout {
    path: Option<String>,
    /// The schema of each query parameter.
    pub(crate) query: JsonObject,
    /// The schema of the body; `None`: a body is ignored.
    pub(crate) body: Option<Value>,
    /// True if one field is the whole body.
    pub(crate) is_whole_body: bool,
    pub(crate) needs_body: bool,
    is_paged: bool,
}

impl InputLayout {
    /// Creates the layout of an operation with this route and schema. Its schemas refer to no others.
    pub(crate) fn new(route: &ApiRoute, schema: SchemaBuilder) -> Self {
        let settings = SchemaSettings::draft2020_12()
            .for_deserialize()
            .with(|settings| settings.inline_subschemas = true);
        Self::from_schema(route, schema(&mut settings.into_generator()).to_value())
    }

    /// Creates the layout by assigning each field in the schema of an operation to the path, the query or the body.
    pub(crate) fn from_schema(route: &ApiRoute, schema: Value) -> Self {
        let mut fields = schema["properties"].as_object().cloned().unwrap_or_default();

        // Only `required` lists fields in the order of their declaration, because it is an array.
        let path = if route.path.contains('{') {
            schema["required"][0].as_str().map(str::to_owned)
        } else {
            None
        };
        if let Some(name) = &path {
            fields.remove(name);
        }

        let may_have_body = [Method::POST, Method::PUT].contains(&route.method);
        let (body_fields, query_fields): (JsonObject, JsonObject) = fields
            .into_iter()
            .partition(|(name, _)| may_have_body && !route.query.contains(&name.as_str()));
        let query = Self::query_schemas(route, query_fields, &body_fields);

        let mut required_in_body = schema["required"].as_array().cloned().unwrap_or_default();
        required_in_body.retain(|name| name.as_str().is_some_and(|name| body_fields.contains_key(name)));
        let needs_body = !required_in_body.is_empty();
        let is_whole_body = body_fields.contains_key(BODY);
        let body = Self::body_schema(schema, body_fields, required_in_body);

        Self {
            path,
            query,
            body,
            is_whole_body,
            needs_body,
            is_paged: route.is_paged,
        }
    }

    /// Returns the schema of the body: that of the field `BODY` if there is one, or else the schema of the operation,
    /// reduced to `body_fields`. `None`: the operation has no body.
    fn body_schema(mut operation_schema: Value, body_fields: JsonObject, required: Vec<Value>) -> Option<Value> {
        if body_fields.is_empty() {
            return None;
        }
        if let Some(mut field_schema) = body_fields.get(BODY).cloned() {
            if let Some(keywords) = field_schema.as_object_mut() {
                keywords.remove("default");
            }
            return Some(field_schema);
        }

        operation_schema["properties"] = body_fields.into();
        operation_schema["required"] = required.into();
        Some(operation_schema)
    }

    /// Returns the schemas of all query parameters: the fields in `query`, and the parameters that the route adds.
    fn query_schemas(route: &ApiRoute, mut query: JsonObject, body_fields: &JsonObject) -> JsonObject {
        if route.has_body_in_query {
            // The body fields of such a route all hold names.
            let to_name_schema =
                |field: &Value| json!({ "description": field["description"], "type": "string", "pattern": NAME });
            query.extend(
                body_fields
                    .iter()
                    .map(|(name, field)| (name.clone(), to_name_schema(field))),
            );
        }
        for parameter in query.values_mut() {
            simplify_parameter(parameter);
        }
        if route.is_paged {
            query.extend(PageRequest::parameters());
        }
        query
    }

    /// Returns the fields in a request as one JSON object, and the requested page.
    pub(crate) fn read(&self, path: Option<String>, uri: &Uri, body: &Bytes) -> Result<(Value, PageRequest), ApiError> {
        let mut fields = self.read_query(uri)?;
        let page = if self.is_paged {
            PageRequest::take_from(&mut fields)
        } else {
            PageRequest::default()
        };

        // An empty body is skipped, unless the body is one required field: then parsing reports the error.
        let reads_body = !body.is_empty() || (self.is_whole_body && self.needs_body);
        if reads_body && let Some(schema) = &self.body {
            self.add_body_fields(&mut fields, parse_object(body)?, schema)?;
        }

        if let Some(name) = &self.path
            && let Some(value) = path
        {
            fields.insert(name.clone(), value.into());
        }
        Ok((fields.into(), page))
    }

    /// Adds the body of a request to `fields`. Returns an error for a field that `schema` does not have.
    fn add_body_fields(&self, fields: &mut JsonObject, body: JsonObject, schema: &Value) -> Result<(), ApiError> {
        if self.is_whole_body {
            fields.insert(BODY.to_owned(), body.into());
            return Ok(());
        }
        if let Some(name) = body.keys().find(|name| schema["properties"].get(name).is_none()) {
            return Err(ApiError::bad_body(describe_unknown_field(name, name, Some(schema))));
        }

        for (name, value) in body {
            // A `null` in the body does not replace the query parameter of the same name.
            let keeps_query_value = value.is_null() && self.query.contains_key(&name);
            if !keeps_query_value {
                fields.insert(name, value);
            }
        }
        Ok(())
    }

    /// Rejects parameters that are unknown, repeated or empty: a script with an unset variable must get an error, and
    /// not an unfiltered list.
    fn read_query(&self, uri: &Uri) -> Result<JsonObject, ApiError> {
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri)
            .map_err(|_| ApiError::bad_query("Invalid query string", "Use the form ?name=value&name=value."))?;

        let mut fields = JsonObject::new();
        for (name, text) in pairs {
            let Some(schema) = self.query.get(&name) else {
                return Err(ApiError::unknown_parameter(
                    &name,
                    &Vec::from_iter(self.query.keys().map(String::as_str)),
                ));
            };
            if text.is_empty() {
                let message = format!("Query parameter \"{name}\" has no value");
                return Err(ApiError::bad_query(message, "Set a value, or omit the parameter."));
            }

            let value = convert_parameter(&name, text, schema)?;
            match (fields.get_mut(&name), value) {
                (None, value) => {
                    fields.insert(name, value);
                }
                (Some(Value::Array(earlier)), Value::Array(more)) => earlier.extend(more),
                _ => {
                    return Err(ApiError::bad_query(
                        format!("Query parameter \"{name}\" is repeated"),
                        "Send it once.",
                    ));
                }
            }
        }
        Ok(fields)
    }

    /// Converts the fields of a request to its operation. The error names one that is invalid or missing.
    pub(crate) fn convert<O: DeserializeOwned>(&self, fields: &Value) -> Result<O, ApiError> {
        serde_path_to_error::deserialize(fields).map_err(|error| self.describe_error(fields, &error))
    }

    fn is_in_body(&self, name: &str) -> bool {
        !self.is_whole_body
            && self
                .body
                .as_ref()
                .is_some_and(|body| body["properties"].get(name).is_some())
    }

    /// Converts an error from deserializing `fields` to an API error about a query parameter or about the body.
    fn describe_error(&self, fields: &Value, error: &serde_path_to_error::Error<serde_json::Error>) -> ApiError {
        let error_path = Vec::from_iter(error.path());
        let reason = error.inner().to_string();
        let name = match error_path.first() {
            Some(field) => field.to_string(),
            // For a missing field, the path is empty, and serde names the field in its message: "missing field `pool`".
            None => reason.split('`').nth(1).unwrap_or_default().to_owned(),
        };

        if let Some(schema) = self.query.get(&name)
            && !self.is_in_body(&name)
        {
            let hint = schema["description"].as_str().unwrap_or(&reason);
            return match fields[&name].as_str() {
                Some(text) => ApiError::bad_parameter(&name, text, hint),
                None => ApiError::bad_query(format!("Query parameter \"{name}\" is missing"), hint),
            };
        }

        let (body, path_in_body) = if self.is_whole_body {
            // The first segment is the field `BODY`, which the client did not write.
            (&fields[BODY], error_path.get(1..).unwrap_or_default())
        } else {
            (fields, error_path.as_slice())
        };
        ApiError::bad_body(describe_body_error(body, self.body.as_ref(), path_in_body, &reason))
    }

    /// Returns the target and the body of the request for an operation.
    pub(crate) fn write_operation<O: Operation + Serialize>(operation: &O) -> (String, Option<Value>) {
        Self::new(&O::ROUTE, O::json_schema).write(operation.path(), json!(operation))
    }

    /// Returns the target (path and query) and the body of the request for an operation. `path` may have one
    /// placeholder, as in `/api/v1/pools/{pool}`.
    fn write(&self, path: &str, operation: Value) -> (String, Option<Value>) {
        let mut fields = match operation {
            Value::Object(fields) => fields,
            _ => JsonObject::new(),
        };
        fields.retain(|_, value| !value.is_null());

        // The path and the query take their fields out of `fields`. The remaining fields are the body.
        let mut target = self.take_path(path, &mut fields);
        let parameters = self.take_query_parameters(&mut fields);
        if !parameters.is_empty() {
            target.push('?');
            target.push_str(&parameters.join("&"));
        }

        let body = if self.body.is_none() {
            None
        } else if self.is_whole_body {
            fields.remove(BODY)
        } else {
            Some(fields.into())
        };
        (target, body)
    }

    /// Removes the path parameter from `fields`, and returns `template` with that value in place of its placeholder.
    fn take_path(&self, template: &str, fields: &mut JsonObject) -> String {
        let Some(name) = &self.path else {
            return template.to_owned();
        };
        let value = fields.remove(name);
        if let Some(value) = value
            && let Some((prefix, _)) = template.split_once('{')
            && let Some((_, suffix)) = template.split_once('}')
        {
            return format!("{prefix}{}{suffix}", Self::encode_for_url(&value));
        }
        template.to_owned()
    }

    /// Removes the query parameters from `fields`, and returns each as `name=value`.
    fn take_query_parameters(&self, fields: &mut JsonObject) -> Vec<String> {
        let mut parameters = Vec::new();
        for name in self.query.keys().filter(|name| !self.is_in_body(name)) {
            let values = match fields.remove(name) {
                // An array repeats its parameter: `name=a&name=b`.
                Some(Value::Array(items)) => items,
                Some(value) => vec![value],
                None => continue,
            };
            parameters.extend(
                values
                    .iter()
                    .map(|value| format!("{name}={}", Self::encode_for_url(value))),
            );
        }
        parameters
    }

    /// Percent-encodes a value. A string is written without its JSON quotes.
    fn encode_for_url(value: &Value) -> String {
        match value {
            Value::String(text) => percent_encode(text),
            _ => percent_encode(&value.to_string()),
        }
    }
}

/// Removes from the schema of a field what does not apply in a query: `null`, and the size of a number in Rust.
fn simplify_parameter(schema: &mut Value) {
    let Some(schema) = schema.as_object_mut() else { return };
    let alternatives = schema
        .get("anyOf")
        .and_then(Value::as_array)
        .filter(|all| all.last() == Some(&json!({ "type": "null" })));
    if let Some(Value::Object(not_null)) = alternatives.map(|all| all[0].clone()) {
        schema.remove("anyOf");
        schema.extend(not_null);
    }

    if let Some(kind) = schema.get_mut("type").filter(|kind| kind.is_array()) {
        *kind = kind[0].take();
    }

    let is_number = schema.get("type").is_some_and(|kind| kind == "integer");
    schema.retain(|key, _| key != "default" && !(is_number && key == "format"));
}

/// Converts the text of a query parameter to the type in its schema.
fn convert_parameter(name: &str, text: String, schema: &Value) -> Result<Value, ApiError> {
    let invalid = |hint: String| ApiError::bad_parameter(name, &text, hint);
    match schema["type"].as_str() {
        Some("boolean") => text
            .parse()
            .map(Value::Bool)
            .map_err(|_| invalid("Use true or false.".to_owned())),
        Some("integer") => {
            let min = schema["minimum"].as_u64().unwrap_or(0);
            let max = schema["maximum"].as_u64().unwrap_or(u64::MAX);
            let number = text.parse::<u64>().ok().filter(|number| (min..=max).contains(number));
            number
                .map(Value::from)
                .ok_or_else(|| invalid(format!("Use {min} to {max}.")))
        }
        Some("array") => Ok(json!([text])),
        _ => Ok(text.into()),
    }
}

/// Parses the value of a query parameter as a name or id. The item with this name may have been deleted.
pub(crate) fn parse_name<T: FromStr<Err: Display>>(name: &str, text: Option<&str>) -> Result<Option<T>, ApiError> {
    let parse = |text: &str| {
        text.parse()
            .map_err(|error| ApiError::bad_parameter(name, text, format!("{error}")))
    };
    text.map(parse).transpose()
}

/// Parses the value of a query parameter as the IP address of a client.
pub(crate) fn parse_client_ip(name: &str, text: Option<&str>) -> Result<Option<IpAddr>, ApiError> {
    let hint = "Use an IP address without a port, such as 203.0.113.7.";
    text.map(|text| text.parse().map_err(|_| ApiError::bad_parameter(name, text, hint)))
        .transpose()
}

/// Parses the value of a field in a request body as a duration in the range `within`.
pub(crate) fn parse_duration_field(
    name: &str,
    text: Option<&str>,
    within: RangeInclusive<Duration>,
) -> Result<Option<Duration>, ApiError> {
    let parse =
        |text| parse_duration(text, *within.start(), *within.end()).map_err(|why| ApiError::bad_field(name, why));
    text.map(parse).transpose()
}

/// Checks the reason that an operator has written against the limits of the catalog.
pub(crate) fn check_reason(reason: Option<String>) -> Result<String, ApiError> {
    let reason = reason.unwrap_or_default();
    if reason.len() > REASON_BYTES_MAX || reason.chars().any(char::is_control) {
        return Err(ApiError::bad_field(
            "reason",
            format!("use a single line of at most {REASON_BYTES_MAX} bytes"),
        ));
    }
    Ok(reason)
}

/// Declares types for query parameters. They are any text: the operation parses it, so that its error can say more.
macro_rules! text_parameters {
    ($($(#[doc = $doc:literal])* $name:ident = $schema:tt;)*) => {$(
        $(#[doc = $doc])*
        #[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
        #[schemars(inline, transform = |schema: &mut Schema| *schema = json_schema!($schema))]
        pub(crate) struct $name(pub(crate) String);

        impl From<String> for $name {
            fn from(text: String) -> Self {
                Self(text)
            }
        }

        impl Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }
    )*};
}

text_parameters! {
    /// A name that users choose.
    NameText = { "type": "string", "pattern": NAME };
    /// A time. The first alternative is the easiest to generate.
    TimeText = { "anyOf": [
        { "type": "string", "pattern": "^(-[1-9][0-9]{0,3}(ms|s|m|h|d)|[0-9]{1,14})$" },
        { "type": "string", "format": "date-time" },
    ], "examples": ["-2h"] };
    /// An IP address.
    IpText = { "anyOf": [{ "type": "string", "format": "ipv4" }, { "type": "string", "format": "ipv6" }] };
}

#[cfg(test)]
mod tests {
    use crate::api::subjects::public_endpoints;

    #[test]
    fn each_path_parameter_goes_to_the_field_for_it() {
        // The placeholders in paths whose field has another name, except `id` and `name`.
        let renamed = [("intent", "plan"), ("country", "region"), ("id", "peer")];

        let mut count = 0;
        for endpoint in public_endpoints() {
            let path = endpoint.route.path;
            let Some(placeholder) = path.split(['{', '}']).nth(1) else {
                continue;
            };

            let field = endpoint.layout().path.as_deref().expect(path);
            let fits = [placeholder, "id", "name"].contains(&field) || renamed.contains(&(placeholder, field));
            assert!(fits, "{path}: {field}");
            count += 1;
        }
        assert!(count > 50, "{count}");
    }
}
