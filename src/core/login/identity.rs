//! The identity of a user, and the claims from which it is read. Pure.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::settings::SharedProviderKeys;
use crate::model::{Login, TextPattern};
use crate::route::matches_pattern;

/// The claims of a verified token.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Claims(pub(super) Map<String, Value>);

impl Claims {
    /// Returns the values of a claim as text: the elements of a list, the words of a scope, or the single value.
    pub fn values(&self, name: &str) -> Vec<Cow<'_, str>> {
        let nested = || {
            let (first, rest) = name.split_once('.')?;
            rest.split('.').try_fold(self.0.get(first)?, |value, key| value.get(key))
        };
        match self.0.get(name).or_else(nested) {
            Some(Value::Array(values)) => values.iter().filter_map(as_text).collect(),
            Some(Value::String(words)) if matches!(name, "scope" | "scp") => words.split(' ').map(Cow::from).collect(),
            value => value.and_then(as_text).into_iter().collect(),
        }
    }

    /// Returns the user that the claims describe. Values that cannot stand in a header as they are do not count.
    pub(super) fn to_identity(&self, keys: &SharedProviderKeys) -> Identity {
        let is_unverified = self.values("email_verified") == ["false"];
        let texts = |name: &str| {
            let values = if name == "email" && is_unverified { Vec::new() } else { self.values(name) };
            let is_safe = |text: &Cow<'_, str>| text.trim() == text && !text.contains(char::is_control);
            values.into_iter().filter(is_safe).map(Cow::into_owned)
        };
        Identity {
            name: texts(&keys.user_claim).chain(texts("sub")).find(|name| !name.is_empty()).unwrap_or_default(),
            email: texts("email").next().unwrap_or_default(),
            groups: texts(&keys.groups_claim).collect(),
        }
    }
}

fn as_text(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(text.into()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string().into()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// A user who has logged in. What is unknown is empty.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Identity {
    /// The name of the user.
    pub name: String,
    /// The email address of the user.
    pub email: String,
    /// The groups of the user.
    pub groups: Vec<String>,
}

impl Identity {
    /// Returns true if the user may pass a login.
    pub fn may_pass(&self, login: &Login) -> bool {
        (login.users.is_empty() && login.groups.is_empty())
            || is_named_in(&self.name, &login.users)
            || self.groups.iter().any(|group| is_named_in(group, &login.groups))
    }

    /// Removes the groups that none of these logins names.
    pub fn keep_named_groups(&mut self, logins: &[&Login]) {
        self.groups.retain(|group| logins.iter().any(|login| is_named_in(group, &login.groups)));
    }
}

/// Returns true if one of the patterns matches the name of a user or a group.
pub fn is_named_in(name: &str, patterns: &[TextPattern]) -> bool {
    patterns.iter().any(|pattern| matches_pattern(pattern.as_str().as_bytes(), name.as_bytes(), false))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    #[test]
    fn an_identity_has_only_safe_and_verified_values() {
        let keys = SharedProviderKeys {
            user_claim: "email".into(),
            groups_claim: "realm.roles".into(),
            timeout: Duration::MAX,
        };
        for (claims, name, email, groups) in [
            (json!({ "sub": "7", "email": "a@b", "realm": { "roles": ["x", 1, []] } }), "a@b", "a@b", &["x", "1"][..]),
            (json!({ "sub": "7", "email": "a@b", "email_verified": false, "realm.roles": "x y" }), "7", "", &["x y"]),
            (json!({ "sub": "7", "email": "a@b\r\nX: y", "realm": { "roles": [" admin", "a\n"] } }), "7", "", &[]),
        ] {
            let found = serde_json::from_value::<Claims>(claims.clone()).unwrap().to_identity(&keys);
            assert!(found.name == name && found.email == email && found.groups == groups, "{claims}: {found:?}");
        }
    }
}
