//! The fields of the form, and the keys of a `[[site]]` that they stand for.

use toml::{Table, Value};

use crate::config::catalog_text::KeyEdit;

/// Maximum size of a field. The form carries each field twice, and must fit into the limit for forms.
pub(super) const FIELD_BYTES_MAX: usize = 6_000;
/// The value that browsers send for a checked box.
pub(super) const CHECKED: &str = "on";

/// A field of the form.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum SiteField {
    Hosts,
    Nodes,
    Https,
    Check,
    Users,
    Limit,
}

impl SiteField {
    pub(super) const ALL: [Self; 6] = [
        Self::Hosts,
        Self::Nodes,
        Self::Https,
        Self::Check,
        Self::Users,
        Self::Limit,
    ];

    /// Returns the key in the site, which is also the name of the field.
    pub(super) fn key(self) -> &'static str {
        match self {
            Self::Hosts => "host",
            Self::Nodes => "nodes",
            Self::Https => "https",
            Self::Check => "health",
            Self::Users => "login",
            Self::Limit => "rate_limit",
        }
    }

    /// Returns the name of the hidden field with the value that the user saw first.
    pub(super) fn original_name(self) -> String {
        format!("original_{}", self.key())
    }

    /// Returns typed text in the form in which values are compared. A list has one element in each line.
    pub(super) fn normalize(self, typed: &str) -> String {
        match self {
            Self::Hosts | Self::Nodes | Self::Users => {
                let words: Vec<&str> = typed.split(is_separator).filter(|word| !word.is_empty()).collect();
                words.join("\n")
            }
            Self::Https | Self::Check | Self::Limit => typed.trim().to_owned(),
        }
    }

    /// Returns the value that the keys of a site give this field; `None` if the form cannot show it. A new site has no
    /// keys.
    pub(super) fn read(self, keys: &Table, has_acme: bool) -> Option<String> {
        let has_other_destination = !keys.is_empty() && !keys.contains_key("nodes");
        match (self, keys.get(self.key())) {
            (Self::Https, value) => {
                let is_on = value.map_or(Some(has_acme), Value::as_bool)?;
                Some(if is_on { CHECKED.to_owned() } else { String::new() })
            }
            (Self::Nodes | Self::Check, None) if has_other_destination => None,
            (_, None) => Some(String::new()),
            (Self::Hosts | Self::Nodes, Some(list)) => read_list(list),
            (Self::Check, Some(check)) => read_check(check.as_table()?).map(str::to_owned),
            (Self::Users, Some(login)) if login.get("oidc").is_some() || login.get("jwt").is_some() => None,
            (Self::Users, Some(login)) => read_list(login.get("users")?),
            (Self::Limit, Some(limit)) => limit.get("rate")?.as_str().map(str::to_owned),
        }
    }

    /// Returns the changes that give this field a value, in a site with these keys.
    pub(super) fn edits(self, value: &str, keys: &Table) -> Vec<KeyEdit> {
        let key = self.key();
        let written = keys.get(key);
        let list = || Value::Array(value.lines().map(Value::from).collect());

        match self {
            Self::Https => vec![set(&[key], Value::Boolean(!value.is_empty()))],
            // Keys such as `interval` also apply to the TCP check that remains.
            Self::Check if value.is_empty() && written.is_some_and(has_further_check_keys) => {
                vec![remove(&[key, "type"]), remove(&[key, "path"])]
            }
            _ if value.is_empty() => vec![remove(&[key])],
            Self::Hosts if !value.contains('\n') && !written.is_some_and(Value::is_array) => {
                vec![set(&[key], value.into())]
            }
            Self::Hosts | Self::Nodes => vec![set(&[key], list())],
            Self::Check if written.and_then(|check| check.get("type")?.as_str()) == Some("http") => {
                vec![set(&[key, "path"], value.into())]
            }
            Self::Check => vec![set(&[key, "type"], "http".into()), set(&[key, "path"], value.into())],
            Self::Users => vec![set(&[key, "users"], list())],
            Self::Limit => vec![set(&[key, "rate"], value.into())],
        }
    }
}

fn set(path: &[&'static str], value: Value) -> KeyEdit {
    KeyEdit {
        path: path.to_vec(),
        value: Some(value),
    }
}

fn remove(path: &[&'static str]) -> KeyEdit {
    KeyEdit {
        path: path.to_vec(),
        value: None,
    }
}

fn is_separator(character: char) -> bool {
    character == ',' || character.is_whitespace()
}

/// Returns one string or a list of strings as lines; `None` if they would not come back from the form unchanged.
fn read_list(value: &Value) -> Option<String> {
    let elements = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let mut words = Vec::new();
    for element in elements {
        words.push(element.as_str().filter(|word| !word.contains(is_separator))?);
    }

    let lines = words.join("\n");
    (lines.len() <= FIELD_BYTES_MAX).then_some(lines)
}

/// Returns the path of an HTTP check, or an empty text for a check that only connects.
fn read_check(check: &Table) -> Option<&str> {
    match check.get("type").and_then(Value::as_str) {
        Some("http") => check.get("path").map_or(Some("/"), Value::as_str),
        Some("tcp") | None if !check.contains_key("send") && !check.contains_key("expect") => Some(""),
        _ => None,
    }
}

fn has_further_check_keys(check: &Value) -> bool {
    check
        .as_table()
        .is_some_and(|check| check.keys().any(|key| key != "type" && key != "path"))
}
