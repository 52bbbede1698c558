//! Errors in the fields of a request body. Each names the field, and what it must be according to the schema of the
//! body in the OpenAPI document.

use evenkeel_core::settings::{find_nearest, shorten};
use serde_json::{Map, Value};
use serde_path_to_error::Segment;

/// Describes an error in a request body. `reason` is the message of the JSON parser.
pub(crate) fn describe_body_error(body: &Value, schema: Option<&Value>, path: &[&Segment], reason: &str) -> String {
    // Follow the path to the place of the error, in the body and in its schema.
    let mut value = Some(body);
    let mut schema = schema;
    let mut parent_schema = None;
    for segment in path {
        parent_schema = schema;
        match segment {
            Segment::Map { key } => {
                value = value.and_then(|object| object.get(key));
                schema = schema.and_then(|object| field_schemas(object)?.get(key));
            }
            Segment::Seq { index } => {
                value = value.and_then(|list| list.get(index));
                schema = schema.and_then(|list| list.get("items"));
            }
            Segment::Enum { .. } | Segment::Unknown => {
                value = None;
                schema = None;
            }
        }
    }

    let path = format_path(path);
    // The parser puts the name in backticks: "missing field `port`".
    let field_name = reason.split('`').nth(1).unwrap_or_default();

    if reason.starts_with("missing field") {
        describe_missing_field(field_name, &path, schema)
    } else if reason.starts_with("unknown field") {
        describe_unknown_field(field_name, &path, parent_schema)
    } else {
        describe_invalid_value(value, &path, schema, reason)
    }
}

/// Formats a path in a JSON value, such as `nodes[0].port`.
fn format_path(path: &[&Segment]) -> String {
    path.iter().fold(String::new(), |text, segment| match segment {
        Segment::Map { key } if !text.is_empty() => format!("{text}.{key}"),
        _ => format!("{text}{segment}"),
    })
}

fn describe_missing_field(name: &str, path: &str, schema: Option<&Value>) -> String {
    let place = if path.is_empty() {
        String::new()
    } else {
        format!(" in \"{path}\"")
    };
    let expected = schema
        .and_then(|schema| field_schemas(schema)?.get(name))
        .and_then(describe_type);
    let expected = expected.map_or_else(String::new, |expected| format!(" It must be {expected}."));

    format!("The field \"{name}\" is missing{place}.{expected}")
}

fn describe_invalid_value(value: Option<&Value>, path: &str, schema: Option<&Value>, reason: &str) -> String {
    let found = value.map_or_else(String::new, |value| format!(" {}", shorten(&value.to_string())));
    let is_type_error = ["invalid type", "invalid value", "unknown variant"]
        .iter()
        .any(|start| reason.starts_with(start));

    match schema.and_then(describe_type) {
        Some(expected) if is_type_error => {
            let description = schema.and_then(|schema| schema["description"].as_str());
            let description = description.map_or_else(String::new, |text| format!(" {}", text.replace('\n', " ")));
            format!("Invalid value{found} for \"{path}\". It must be {expected}.{description}")
        }
        _ => format!("Invalid value{found} for \"{path}\": {reason}"),
    }
}

/// Describes a field that the object with the schema `parent` does not have. `path` leads to it from the body.
pub(crate) fn describe_unknown_field(name: &str, path: &str, parent: Option<&Value>) -> String {
    let names: Vec<&str> = parent
        .and_then(field_schemas)
        .into_iter()
        .flatten()
        .map(|(name, _)| name.as_str())
        .collect();
    let advice = match find_nearest(name, names.iter().copied()) {
        Some(meant) => format!("Did you mean \"{meant}\"?"),
        None => format!("The fields are: {}.", names.join(", ")),
    };
    format!("Unknown field \"{}\". {advice}", shorten(path))
}

/// Returns the schemas of the fields of an object. If the object is optional, it is one of two alternatives.
fn field_schemas(schema: &Value) -> Option<&Map<String, Value>> {
    let alternatives = schema["anyOf"].as_array().into_iter().flatten();
    std::iter::once(schema)
        .chain(alternatives)
        .find_map(|schema| schema["properties"].as_object())
}

/// Returns the type of a field in words, such as `a whole number`.
fn describe_type(schema: &Value) -> Option<String> {
    if let Some(alternatives) = schema["anyOf"].as_array() {
        return alternatives.iter().find_map(describe_type);
    }

    let choices = quoted_choices(schema);
    if !choices.is_empty() {
        return Some(choices.join(" or "));
    }

    let json_type = match &schema["type"] {
        // An optional field has a list of types, such as `["string", "null"]`.
        Value::Array(types) => types.iter().find_map(Value::as_str)?,
        single_type => single_type.as_str()?,
    };
    let name = match json_type {
        "string" => "a string",
        "integer" => "a whole number",
        "number" => "a number",
        "boolean" => "true or false",
        "array" => match schema["items"]["type"].as_str() {
            Some("string") => "a list of strings",
            _ => "a list",
        },
        "object" => "an object",
        _ => return None,
    };
    Some(name.to_owned())
}

/// Returns the strings that a schema lists as its allowed values, each in quotes.
fn quoted_choices(schema: &Value) -> Vec<String> {
    let mut choices: Vec<&Value> = Vec::new();
    if let Some(values) = schema["enum"].as_array() {
        choices.extend(values);
    }
    if let Some(variants) = schema["oneOf"].as_array() {
        choices.extend(variants.iter().map(|variant| &variant["const"]));
    }
    choices
        .into_iter()
        .filter(|choice| choice.is_string())
        .map(Value::to_string)
        .collect()
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{FailoverMode, PeerId};
    use serde::Deserialize;
    use serde_json::json;

    use crate::api::access::UserRole;
    use crate::api::operation::ApiRoute;
    use crate::api::operation::error::ApiError;
    use crate::api::operation::input::InputLayout;
    use schemars::JsonSchema;
    use serde_json::Value;

    #[derive(Debug, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "only the errors matter")]
    struct Request {
        id: PeerId,
        /// Percentage of the traffic, 1 to 100.
        #[serde(default)]
        percent: Option<u8>,
        #[serde(default)]
        mode: Option<FailoverMode>,
        #[serde(default)]
        nodes: Vec<String>,
        #[serde(default)]
        action: Option<Action>,
    }

    #[derive(Debug, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "only the errors matter")]
    struct Action {
        pool: String,
        #[serde(default)]
        strict: bool,
    }

    fn read(body: &Value) -> Result<Request, ApiError> {
        let layout = InputLayout::new(&ApiRoute::post("/", UserRole::Admin, ""), Request::json_schema);
        layout.convert(&layout.read(None, &Default::default(), &body.to_string().into())?.0)
    }

    #[test]
    fn errors_name_the_field_and_the_expected_type() {
        let percent = "It must be a whole number. Percentage of the traffic, 1 to 100.";
        let fields = "The fields are: action, id, mode, nodes, percent.";
        for (body, expected) in [
            (
                json!({}),
                "The field \"id\" is missing. It must be a string.".to_owned(),
            ),
            (
                json!({"id": 5}),
                "Invalid value 5 for \"id\". It must be a string.".to_owned(),
            ),
            (
                json!({"id": "a", "percent": "5"}),
                format!("Invalid value \"5\" for \"percent\". {percent}"),
            ),
            (
                json!({"id": "a", "percent": 300}),
                format!("Invalid value 300 for \"percent\". {percent}"),
            ),
            (
                json!({"id": "a", "percnt": 5}),
                "Unknown field \"percnt\". Did you mean \"percent\"?".to_owned(),
            ),
            (
                json!({"id": "a", "color": 5}),
                format!("Unknown field \"color\". {fields}"),
            ),
            (
                json!({"id": "a", "nodes": "web-1"}),
                "Invalid value \"web-1\" for \"nodes\". It must be a list of strings.".to_owned(),
            ),
            (
                json!({"id": "a", "nodes": ["b", 1]}),
                "Invalid value 1 for \"nodes[1]\". It must be a string.".to_owned(),
            ),
            (
                json!({"id": "a", "action": {}}),
                "The field \"pool\" is missing in \"action\". It must be a string.".to_owned(),
            ),
            (
                json!({"id": "a", "action": {"pool": "b", "strict": 1}}),
                "Invalid value 1 for \"action.strict\". It must be true or false.".to_owned(),
            ),
            (
                json!({"id": "a", "action": {"pol": "b"}}),
                "Unknown field \"action.pol\". Did you mean \"pool\"?".to_owned(),
            ),
        ] {
            let (_, message, _) = read(&body).unwrap_err().into_status_message_and_hint();
            assert_eq!(message, expected, "{body}");
        }
        for (body, start) in [
            (
                json!({"id": "A"}),
                "Invalid value \"A\" for \"id\": 'A' is not allowed in a name",
            ),
            (
                json!({"id": "a", "mode": "fast"}),
                "Invalid value \"fast\" for \"mode\". It must be \"",
            ),
        ] {
            let (_, message, _) = read(&body).unwrap_err().into_status_message_and_hint();
            assert!(message.starts_with(start), "{message}");
        }
    }
}
