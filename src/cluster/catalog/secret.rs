//! Secrets in a catalog, and how they are hidden from users who may not change it.

use evenkeel_core::model::{SharedKind, is_credential_name};
use evenkeel_core::settings::{DocumentFault, NOT_SHOWN, ValueOrigin};
use serde_json::Value;

use super::json::JsonObject;
use super::resource::{ResourceKind, SharedKeyPath, list_resources, list_shared_items};
use super::write::CatalogWriteError;

/// Keys of a pool that may contain a secret, each with the name of its table. The table may also be a list of tables.
/// If the key has a table, each of its values is a secret.
const SECRET: [(&str, &str); 5] = [
    ("exit", "password"),
    ("health", "send"),
    ("health", "password"),
    ("health", "request_headers"),
    ("speed_test", "password"),
];

/// The kinds of resources that may contain secrets.
pub const KINDS_WITH_SECRETS: [ResourceKind; 2] = [ResourceKind::Pool, ResourceKind::Route];

/// Returns true if a key of a pool or shared item may contain a secret. The key has the form that differences use:
/// `health.password`, `health[2].request_headers.Authorization`.
pub(super) fn is_secret(key: &str) -> bool {
    if let Some(path) = SharedKeyPath::parse(key) {
        let outer_key = path.key.split('.').next().unwrap_or_default();
        return path.kind.secret_keys().contains(&outer_key);
    }

    let mut names = key.split('.');
    let table = names.next().and_then(|numbered| numbered.split('[').next());

    table.zip(names.next()).is_some_and(|found| SECRET.contains(&found))
}

/// Returns the desired state of a catalog with its secrets hidden.
pub fn hide_secrets(desired: &JsonObject) -> JsonObject {
    let mut shown = desired.clone();
    for kind in KINDS_WITH_SECRETS {
        for resource in list_tables(shown.get_mut(kind.key())).filter_map(Value::as_object_mut) {
            hide_resource_secrets(kind, resource);
        }
    }

    if let Some(shared) = shown.get_mut("shared") {
        for kind in SharedKind::ALL {
            for key in kind.secret_keys() {
                hide_in_tables(shared.get_mut(kind.section()), key);
            }
        }
    }
    shown
}

/// Hides the secrets in the settings of a resource.
pub fn hide_resource_secrets(kind: ResourceKind, resource: &mut JsonObject) {
    if kind == ResourceKind::Pool {
        for (table, key) in SECRET {
            hide_in_tables(resource.get_mut(table), key);
        }
    } else if kind == ResourceKind::Route {
        visit_route_secrets(resource, &mut hide);
    }
}

/// Calls `visit` for the values of the headers that a route sends to nodes, and for the credentials that it compares.
fn visit_route_secrets(route: &mut JsonObject, visit: &mut dyn FnMut(&mut Value)) {
    if let Some(then) = route.get_mut("then") {
        for path in ["/request_headers/set", "/request_headers/add"] {
            if let Some(headers) = then.pointer_mut(path) {
                visit(headers);
            }
        }
    }
    visit_compared_credentials(route.get_mut("when"), visit);
}

/// Calls `visit` for the value in conditions such as `header = { name = "X-Deploy-Token", value = "..." }`.
fn visit_compared_credentials(conditions: Option<&mut Value>, visit: &mut dyn FnMut(&mut Value)) {
    for when in list_tables(conditions) {
        for key in ["header", "cookie", "query"] {
            for matcher in list_tables(when.get_mut(key)) {
                let name = matcher["name"].as_str().unwrap_or_default();
                if is_credential_name(name.as_bytes())
                    && let Some(value) = matcher.get_mut("value")
                {
                    visit(value);
                }
            }
        }
        for key in ["any", "not"] {
            visit_compared_credentials(when.get_mut(key), visit);
        }
    }
}

/// Returns a table, or the tables of a list.
fn list_tables(tables: Option<&mut Value>) -> impl Iterator<Item = &mut Value> {
    let tables = match tables {
        Some(Value::Array(tables)) => tables.iter_mut().collect(),
        table => Vec::from_iter(table),
    };
    tables.into_iter()
}

/// Hides the value of a key in a table, or in each table of a list.
fn hide_in_tables(tables: Option<&mut Value>, key: &str) {
    for secret in list_tables(tables).filter_map(|table| table.get_mut(key)) {
        hide(secret);
    }
}

fn hide(secret: &mut Value) {
    if let Value::Object(table) = secret {
        for value in table.values_mut() {
            hide(value);
        }
    } else if *secret != "" {
        *secret = NOT_SHOWN.into();
    }
}

/// Rejects routes and shared items with the placeholder for a hidden secret. Users who write back a catalog that they
/// have read would lose the secret.
pub(super) fn reject_hidden_secrets(desired: &JsonObject) -> Result<(), CatalogWriteError> {
    let reject = |key: String, why: &str| {
        let fault = DocumentFault::new(ValueOrigin::Catalog, key, why)
            .with_hint("write the secret itself, or read the catalog as an admin");
        Err(CatalogWriteError::invalid(fault.into()))
    };

    for kind in SharedKind::ALL {
        for (label, item) in list_shared_items(desired, kind) {
            if let Some(key) = kind.secret_keys().iter().find(|key| is_hidden(&item[**key])) {
                return reject(format!("{label} {key}"), "this is the placeholder for a hidden secret");
            }
        }
    }

    for (name, _, route) in list_resources(desired, ResourceKind::Route) {
        let mut has_placeholder = false;
        visit_route_secrets(&mut route.clone(), &mut |secret| has_placeholder |= is_hidden(secret));
        if has_placeholder {
            return reject(
                format!("route {name:?}"),
                &format!("it has {NOT_SHOWN:?}, the placeholder for a hidden secret"),
            );
        }
    }
    Ok(())
}

fn is_hidden(secret: &Value) -> bool {
    match secret {
        Value::Object(table) => table.values().any(is_hidden),
        _ => *secret == NOT_SHOWN,
    }
}

#[cfg(test)]
mod tests {
    use super::super::json::parse_object;
    use super::*;

    #[test]
    fn only_secrets_of_health_checks_and_speed_tests_are_hidden() {
        let text = |password: &str| {
            format!(
                r#"{{"pool":[{{"name":"a","health":{{"type":"tcp","send":"{password}"}}}},
                {{"name":"b","health":[{{"type":"tcp","send":""}},{{"type":"mqtt","user":"u","password":"{password}"}}],
                  "speed_test":{{"user":"u","password":"{password}"}}}},{{"name":"c"}},
                {{"name":"d","health":{{"type":"http","request_headers":{{"X-Key":"{password}"}}}}}}]}}"#
            )
        };
        let object = |password: &str| parse_object(text(password).as_bytes()).unwrap();
        assert_eq!(hide_secrets(&object("secret")), object(NOT_SHOWN));
        for (key, expected) in [
            ("health.password", true),
            ("health[2].password", true),
            ("speed_test.password", true),
            ("exit.password", true),
            ("health[2].request_headers.X.Key", true),
            ("health.user", false),
            ("healthy.password", false),
            ("strategy", false),
        ] {
            assert_eq!(is_secret(key), expected, "{key}");
        }
    }

    #[test]
    fn secrets_of_shared_webhooks_are_hidden_and_cannot_be_written_back() {
        for (key, value) in [
            ("url", r#""KEY""#),
            ("routing_key", r#""KEY""#),
            ("template", r#""KEY""#),
            ("headers", r#"{"X-Token":"KEY"}"#),
        ] {
            let text = format!(r#"{{"shared":{{"webhook":[{{"name":"ops","timeout":"1s","{key}":{value}}}]}}}}"#);
            let written = parse_object(text.as_bytes()).unwrap();
            let hidden = parse_object(text.replace("KEY", NOT_SHOWN).as_bytes()).unwrap();
            assert_eq!(hide_secrets(&written), hidden);

            assert_eq!(reject_hidden_secrets(&written), Ok(()));
            let Err(CatalogWriteError::Invalid { faults }) = reject_hidden_secrets(&hidden) else {
                panic!("{key} is accepted")
            };
            assert_eq!(faults[0].key, format!("shared.webhook \"ops\" {key}"));
        }
    }

    #[test]
    fn credentials_in_nested_conditions_are_hidden() {
        let token = |value: &str| serde_json::json!({ "header": { "name": "X-Deploy-Token", "value": value } });
        let mut route = serde_json::json!({ "when": { "any": [token("first"), { "not": token("second") }] } });
        visit_route_secrets(route.as_object_mut().unwrap(), &mut hide);

        let shown = route.to_string();
        assert!(!shown.contains("first") && !shown.contains("second"), "{shown}");
    }
}
