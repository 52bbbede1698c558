//! Tests that clients that follow a released OpenAPI document, or are generated from it, still work.

use std::collections::BTreeSet;

use cluster_tests::peer::Peer;
use cluster_tests::released;
use cluster_tests::settings::Settings;
use serde_json::{Map, Value};

/// Keys that hold text for people.
const TEXTS: [&str; 5] = ["description", "summary", "title", "examples", "example"];

/// Limits of values that a client sends: the key, and whether a smaller number allows more.
const BOUNDS: [(&str, bool); 8] = [
    ("minimum", true),
    ("exclusiveMinimum", true),
    ("minLength", true),
    ("minItems", true),
    ("maximum", false),
    ("exclusiveMaximum", false),
    ("maxLength", false),
    ("maxItems", false),
];

#[test]
fn clients_of_released_openapi_documents_still_work() {
    let peer = Peer::start(&Settings::one("web", "http", []));
    let mut now = without_texts(&peer.json("/api/openapi.json"));
    now.as_object_mut().expect("the document is an object").remove("info");
    released::compare("openapi.json", &now, |released, now| {
        let mut comparison = Comparison {
            released,
            now,
            compared: BTreeSet::new(),
            broken: Vec::new(),
        };
        comparison.compare_operations();
        comparison.compare_names();
        comparison.broken
    });
}

/// Removes descriptive texts from the document. Fields of responses may have the same names and are kept.
fn without_texts(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let kept = map.iter().filter(|(name, _)| !TEXTS.contains(&name.as_str()));
            let cleaned = kept.map(|(name, value)| match (name.as_str(), value) {
                ("properties" | "schemas", Value::Object(named)) => (
                    name.clone(),
                    named
                        .iter()
                        .map(|(name, value)| (name.clone(), without_texts(value)))
                        .collect(),
                ),
                _ => (name.clone(), without_texts(value)),
            });
            Value::Object(cleaned.collect())
        }
        Value::Array(items) => items.iter().map(without_texts).collect(),
        other => other.clone(),
    }
}

/// Side that sends the described value.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Sender {
    /// A client: everything that it may send must stay allowed.
    Client,
    /// The peer: everything that a client reads must stay present.
    Peer,
}

/// Compares a released document with that of the program under test.
struct Comparison<'d> {
    released: &'d Value,
    now: &'d Value,
    /// Schemas that were already compared, because some contain themselves.
    compared: BTreeSet<(String, Sender)>,
    broken: Vec<String>,
}

impl<'d> Comparison<'d> {
    fn report(&mut self, at: &str, what: &str) {
        self.broken.push(format!("{at}: {what}"));
    }

    fn compare_operations(&mut self) {
        for (path, methods) in members(&self.released["paths"]) {
            for (method, released) in members(methods) {
                let at = format!("{} {path}", method.to_uppercase());
                match &self.now["paths"][path][method] {
                    Value::Null => self.report(&at, "is gone"),
                    now => self.compare_operation(&at, released, now),
                }
            }
        }
    }

    /// Compares the names from which client generators make types and functions.
    fn compare_names(&mut self) {
        for group in ["schemas", "responses", "securitySchemes"] {
            for (name, _) in members(&self.released["components"][group]) {
                if self.now["components"][group][name].is_null() {
                    self.report(&format!("components.{group}.{name}"), "is gone");
                }
            }
        }
    }

    fn compare_operation(&mut self, at: &str, released: &'d Value, now: &'d Value) {
        for key in ["operationId", "tags", "security", "x-role"] {
            if released[key] != now[key] {
                self.report(at, &format!("{key} was {} and is {}", released[key], now[key]));
            }
        }
        let find = |among: &'d Value, parameter: &Value| {
            items(among)
                .iter()
                .find(|other| other["name"] == parameter["name"] && other["in"] == parameter["in"])
        };
        for parameter in items(&released["parameters"]) {
            let name = format!("{at} parameter {}", text(&parameter["name"]));
            let Some(other) = find(&now["parameters"], parameter) else {
                self.report(&name, "is gone");
                continue;
            };
            if other["required"] == true && parameter["required"] != true {
                self.report(&name, "is now required");
            }
            self.compare_schema(&name, &parameter["schema"], &other["schema"], Sender::Client);
        }
        for parameter in items(&now["parameters"]) {
            if parameter["required"] == true && find(&released["parameters"], parameter).is_none() {
                self.report(
                    &format!("{at} parameter {}", text(&parameter["name"])),
                    "is new and required",
                );
            }
        }

        let (body, new_body) = (&released["requestBody"], &now["requestBody"]);
        if new_body["required"] == true && body["required"] != true {
            self.report(at, "a body is now required");
        }
        self.compare_content(&format!("{at} body"), body, new_body, Sender::Client);
        for (status, response) in members(&released["responses"]) {
            let name = format!("{at} response {status}");
            match &now["responses"][status] {
                Value::Null => self.report(&name, "is gone"),
                other => {
                    let (response, other) = (resolve(self.released, response), resolve(self.now, other));
                    self.compare_content(&name, response, other, Sender::Peer);
                }
            }
        }
    }

    fn compare_content(&mut self, at: &str, released: &'d Value, now: &'d Value, sender: Sender) {
        for (kind, content) in members(&released["content"]) {
            match &now["content"][kind] {
                Value::Null => self.report(at, &format!("{kind} is gone")),
                other => self.compare_schema(at, &content["schema"], &other["schema"], sender),
            }
        }
    }

    fn compare_schema(&mut self, at: &str, released: &'d Value, now: &'d Value, sender: Sender) {
        // A name may be empty for settings that the release did not accept: the pool of a listener.
        let is_newly_empty = now["anyOf"][1]["const"] == "" && released["anyOf"].is_null();
        let now = if sender == Sender::Peer && is_newly_empty {
            &now["anyOf"][0]
        } else {
            now
        };
        if let Some(name) = released["$ref"].as_str() {
            if now["$ref"] != name {
                self.report(at, &format!("was {} and is {now}", schema_name(name)));
            } else if self.compared.insert((name.to_owned(), sender)) {
                let (released, now) = (resolve(self.released, released), resolve(self.now, now));
                self.compare_schema(schema_name(name), released, now, sender);
            }
            return;
        }
        // A schema may have received a name since the release.
        let now = resolve(self.now, now);
        if let Some(released_values) = possible_values(released) {
            self.compare_possible_values(at, &released_values, possible_values(now).as_ref(), sender);
            return;
        }
        if has_alternatives(released) || has_alternatives(now) {
            self.compare_alternatives(at, released, now, sender);
            return;
        }
        self.compare_types(at, released, now, sender);
        self.compare_members(at, released, now, sender);
        if released["items"].is_object() {
            self.compare_schema(&format!("{at}[]"), &released["items"], &now["items"], sender);
        }
        if sender == Sender::Client {
            self.compare_bounds(at, released, now);
        }
    }

    fn compare_possible_values(
        &mut self,
        at: &str,
        released: &BTreeSet<String>,
        now: Option<&BTreeSet<String>>,
        sender: Sender,
    ) {
        match now {
            Some(now) => {
                for word in released.difference(now) {
                    self.report(at, &format!("{word} is gone"));
                }
            }
            // A client may now send any value, including the released ones.
            None if sender == Sender::Client => {}
            None => self.report(at, "no longer lists the possible values"),
        }
    }

    fn compare_alternatives(&mut self, at: &str, released: &'d Value, now: &'d Value, sender: Sender) {
        let (before, after) = (alternatives(released), alternatives(now));
        for &alternative in &before {
            // Objects without a tag differ only in their fields.
            let of_kind = after.iter().filter(|other| kind(other) == kind(alternative));
            let required = names(&alternative["required"]);
            match of_kind.min_by_key(|other| required.difference(&names(&other["required"])).count()) {
                Some(other) => self.compare_schema(at, alternative, other, sender),
                // A value that is no longer null does not break clients.
                None if sender == Sender::Peer && kind(alternative) == "null" => {}
                None => self.report(at, &format!("{} is gone", kind(alternative))),
            }
        }
        let may_be_null = |all: &[&Value]| all.iter().any(|schema| types(schema).contains("null"));
        if sender == Sender::Peer && may_be_null(&after) && !may_be_null(&before) {
            self.report(at, "may now be null");
        }
    }

    fn compare_types(&mut self, at: &str, released: &Value, now: &Value, sender: Sender) {
        let (before, after) = (types(released), types(now));
        let is_kept = match sender {
            Sender::Client => after.is_empty() || (!before.is_empty() && before.is_subset(&after)),
            Sender::Peer => before.is_empty() || (!after.is_empty() && after.is_subset(&before)),
        };
        if !is_kept {
            self.report(at, &format!("was {before:?} and is {after:?}"));
        }
    }

    fn compare_members(&mut self, at: &str, released: &'d Value, now: &'d Value, sender: Sender) {
        for (name, schema) in members(&released["properties"]) {
            let field = format!("{at}.{name}");
            match &now["properties"][name] {
                Value::Null => self.report(&field, "is gone"),
                other => self.compare_schema(&field, schema, other, sender),
            }
        }
        let (before, after) = (names(&released["required"]), names(&now["required"]));
        match sender {
            Sender::Client => {
                for name in after.difference(&before) {
                    self.report(&format!("{at}.{name}"), "is now required");
                }
                if now["additionalProperties"] == false && released["additionalProperties"] != false {
                    self.report(at, "no longer accepts additional fields");
                }
            }
            Sender::Peer => {
                for name in before.difference(&after) {
                    self.report(&format!("{at}.{name}"), "may now be missing");
                }
            }
        }
        if released["additionalProperties"].is_object() {
            let (schema, other) = (&released["additionalProperties"], &now["additionalProperties"]);
            self.compare_schema(&format!("{at}.*"), schema, other, sender);
        }
    }

    fn compare_bounds(&mut self, at: &str, released: &Value, now: &Value) {
        for (key, smaller_allows_more) in BOUNDS {
            let is_kept = match (released[key].as_f64(), now[key].as_f64()) {
                (_, None) => true,
                (None, Some(_)) => false,
                (Some(before), Some(after)) if smaller_allows_more => after <= before,
                (Some(before), Some(after)) => after >= before,
            };
            if !is_kept {
                self.report(at, &format!("{key} was {} and is {}", released[key], now[key]));
            }
        }
        if !released["default"].is_null() && now["default"] != released["default"] {
            self.report(
                at,
                &format!("the default was {} and is {}", released["default"], now["default"]),
            );
        }
        for key in ["pattern", "format"] {
            if !now[key].is_null() && now[key] != released[key] {
                self.report(at, &format!("{key} was {} and is {}", released[key], now[key]));
            }
        }
    }
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flat_map(Map::iter)
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn names(list: &Value) -> BTreeSet<&str> {
    items(list).iter().map(text).collect()
}

fn schema_name(reference: &str) -> &str {
    reference.rsplit('/').next().unwrap_or(reference)
}

/// Resolves a reference; any other schema is returned as it is.
fn resolve<'d>(document: &'d Value, value: &'d Value) -> &'d Value {
    let Some(reference) = value["$ref"].as_str() else {
        return value;
    };
    let found = document.pointer(reference.trim_start_matches('#'));
    found.unwrap_or_else(|| panic!("{reference} does not exist"))
}

/// Returns the types that a value may have. An empty set means any type.
fn types(schema: &Value) -> BTreeSet<&str> {
    match &schema["type"] {
        Value::String(name) => BTreeSet::from([name.as_str()]),
        Value::Array(_) => names(&schema["type"]),
        _ => BTreeSet::new(),
    }
}

fn has_alternatives(schema: &Value) -> bool {
    schema["anyOf"].is_array() || schema["oneOf"].is_array()
}

fn alternatives(schema: &Value) -> Vec<&Value> {
    let listed: Vec<&Value> = items(&schema["anyOf"]).iter().chain(items(&schema["oneOf"])).collect();
    if listed.is_empty() { vec![schema] } else { listed }
}

/// Identifies an alternative by the name of its schema, or by its type and constants.
fn kind(schema: &Value) -> String {
    match schema["$ref"].as_str() {
        Some(reference) => schema_name(reference).to_owned(),
        None => {
            let types: Vec<&str> = types(schema).into_iter().collect();
            let constants = members(&schema["properties"]).filter(|(_, field)| !field["const"].is_null());
            let constants: String = constants
                .map(|(name, field)| format!(" {name}={}", field["const"]))
                .collect();
            format!(
                "{}{}{constants}",
                types.join("|"),
                schema["format"].as_str().unwrap_or_default()
            )
        }
    }
}

/// Returns the possible values, however the schema lists them.
fn possible_values(schema: &Value) -> Option<BTreeSet<String>> {
    if let Some(listed) = schema["enum"].as_array() {
        return Some(listed.iter().map(Value::to_string).collect());
    }
    if !schema["const"].is_null() {
        return Some(BTreeSet::from([schema["const"].to_string()]));
    }
    let listed = items(&schema["oneOf"]);
    let words: Option<Vec<_>> = listed.iter().map(possible_values).collect();
    words
        .filter(|words| !words.is_empty())
        .map(|words| words.into_iter().flatten().collect())
}
