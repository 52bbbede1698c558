//! Secrets in a catalog, and how they are hidden from users who may not change it.

use evenkeel_core::settings::NOT_SHOWN;
use serde_json::Value;

use super::json::JsonObject;
use super::resource::ResourceKind;

/// Keys of a pool that may contain a secret, each with the name of its table. The table may also be a list of tables.
/// If the key has a table, each of its values is a secret.
const SECRET: [(&str, &str); 5] = [
    ("exit", "password"),
    ("health", "send"),
    ("health", "password"),
    ("health", "request_headers"),
    ("speed_test", "password"),
];

/// Returns true if a key of a pool may contain a secret. The key has the form that differences use:
/// `health.password`, `health[2].request_headers.Authorization`.
pub(super) fn is_secret(key: &str) -> bool {
    let mut names = key.split('.');
    let table = names.next().and_then(|numbered| numbered.split('[').next());

    table.zip(names.next()).is_some_and(|found| SECRET.contains(&found))
}

/// Returns the desired state of a catalog with its secrets hidden.
pub fn hide_secrets(desired: &JsonObject) -> JsonObject {
    let mut shown = desired.clone();
    if let Some(Value::Array(pools)) = shown.get_mut(ResourceKind::Pool.key()) {
        for pool in pools.iter_mut().filter_map(Value::as_object_mut) {
            hide_pool_secrets(pool);
        }
    }
    shown
}

/// Hides the secrets in the settings of a pool.
pub fn hide_pool_secrets(pool: &mut JsonObject) {
    for (table, key) in SECRET {
        let tables = match pool.get_mut(table) {
            Some(Value::Array(tables)) => tables.iter_mut().collect(),
            table => Vec::from_iter(table),
        };
        for secret in tables.into_iter().filter_map(|table| table.get_mut(key)) {
            hide(secret);
        }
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
}
