//! The identity of a user, and the claims from which it is read. Pure.

use std::borrow::Cow;
use std::ops::Not;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::settings::SharedProviderKeys;
use crate::model::{Login, TextPattern};
use crate::route::matches_pattern;

/// The claims that say whether an email address is verified.
const EMAIL_VERIFICATION: [&str; 2] = ["email_verified", "xms_edov"];

/// The claims of a verified token.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Claims(pub(super) Map<String, Value>);

impl Claims {
    /// Returns the values of a claim as text: the elements of a list, the words of a scope, or the single value.
    pub fn values(&self, name: &str) -> Vec<Cow<'_, str>> {
        let nested = || {
            let (first, rest) = name.split_once('.')?;
            rest.split('.')
                .try_fold(self.0.get(first)?, |value, key| value.get(key))
        };
        match self.0.get(name).or_else(nested) {
            Some(Value::Array(values)) => values.iter().filter_map(as_text).collect(),
            Some(Value::String(words)) if matches!(name, "scope" | "scp") => words.split(' ').map(Cow::from).collect(),
            value => value.and_then(as_text).into_iter().collect(),
        }
    }

    /// Returns whether the provider has verified the email address; `None`: it does not say. Microsoft Entra ID says it
    /// in `xms_edov`, for some accounts as text.
    pub(super) fn is_email_verified(&self) -> Option<bool> {
        let said = EMAIL_VERIFICATION.into_iter().flat_map(|name| self.values(name));
        said.map(|value| value == "1" || value.eq_ignore_ascii_case("true"))
            .min()
    }

    pub(super) fn remove_email_verification(&mut self) {
        self.0.retain(|name, _| !EMAIL_VERIFICATION.contains(&name.as_str()));
    }

    /// Returns the user that the claims describe. Ignores values that are not safe in an HTTP header.
    pub(super) fn to_identity(&self, keys: &SharedProviderKeys) -> Identity {
        let email_verified_claim = self.is_email_verified();
        let email = self.header_safe_values("email").next();
        let name_in = |claim: &str| self.header_safe_values(claim).find(|name| !name.is_empty());
        let wanted_name = name_in(&keys.user_claim);

        // An unverified email address must not become the name of the user.
        let lacks_verified_email = if &*keys.user_claim == "email" {
            !email_verified_claim.unwrap_or(keys.trust_email)
        } else {
            // Keycloak can send the address as `preferred_username` too.
            let is_address =
                matches!((&wanted_name, &email), (Some(name), Some(email)) if name.eq_ignore_ascii_case(email));
            is_address && email_verified_claim == Some(false) && !keys.trust_email
        };
        let name = if lacks_verified_email {
            name_in("sub")
        } else {
            wanted_name.or_else(|| name_in("sub"))
        };

        // Microsoft Entra ID usually says nothing about an address, so only an explicit denial counts.
        let email = if email_verified_claim == Some(false) {
            None
        } else {
            email
        };
        let groups: Vec<String> = self.header_safe_values(&keys.groups_claim).collect();

        Identity {
            name: name.unwrap_or_default(),
            email: email.unwrap_or_default(),
            lacks_groups: groups.is_empty() && self.are_groups_omitted(keys),
            groups,
            lacks_verified_email,
        }
    }

    /// Returns the values of a claim that have no control characters and no whitespace at either end.
    fn header_safe_values(&self, name: &str) -> impl Iterator<Item = String> {
        let is_safe = |text: &Cow<'_, str>| text.trim() == text && !text.contains(char::is_control);
        self.values(name).into_iter().filter(is_safe).map(Cow::into_owned)
    }

    /// Returns whether the provider says that the user has groups that these claims do not list.
    fn are_groups_omitted(&self, keys: &SharedProviderKeys) -> bool {
        // A distributed claim only names a URL with its values (OpenID Connect Core 1.0 section 5.6.2).
        let are_groups_distributed = self
            .0
            .get("_claim_names")
            .is_some_and(|names| names.get(&*keys.groups_claim).is_some());
        // Microsoft Entra ID sends `hasgroups` in place of a list that is too long.
        are_groups_distributed || self.0.contains_key("hasgroups")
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
    /// True if the name would be the email address, had the provider verified one.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub lacks_verified_email: bool,
    /// True if the provider has left out the groups, because there are too many.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub lacks_groups: bool,
}

impl Identity {
    /// Returns the reason why the user may not pass a login; `None`: the user may pass.
    pub fn find_refusal(&self, login: &Login) -> Option<&'static str> {
        // Only email addresses from a provider ignore case: "Ada" and "ada" may be different users.
        let ignores_case = self.name.contains('@') && (login.oidc.is_some() || login.jwt.is_some());
        let matches_name = |user: &TextPattern| {
            // The name is then `sub`, into which some providers write the unverified address.
            let is_excluded = self.lacks_verified_email && user.as_str().contains('@');
            !is_excluded && matches_pattern(user.as_str().as_bytes(), self.name.as_bytes(), ignores_case)
        };
        let allows_every_user = login.users.is_empty() && login.groups.is_empty();
        if allows_every_user
            || login.users.iter().any(matches_name)
            || self.groups.iter().any(|group| is_named_in(group, &login.groups))
        {
            return None;
        }

        Some(if self.lacks_groups && !login.groups.is_empty() {
            "this user has no access: the provider has left out the groups, because there are too many; let it send \
             only the groups that are assigned to the application"
        } else if self.lacks_verified_email && !login.users.is_empty() {
            "this user has no access: the provider has not verified the email address; if it never sends \
             `email_verified` or `xms_edov`, and users cannot choose their address, set `trust_email = true`"
        } else {
            "this user has no access: the route names neither the user nor a group of the user"
        })
    }

    /// Removes the groups that match none of these patterns.
    pub fn keep_named_groups(&mut self, named: &[TextPattern]) {
        self.groups.retain(|group| is_named_in(group, named));
    }
}

/// Returns true if one of the patterns matches the name of a user or a group.
pub fn is_named_in(name: &str, patterns: &[TextPattern]) -> bool {
    patterns
        .iter()
        .any(|pattern| matches_pattern(pattern.as_str().as_bytes(), name.as_bytes(), false))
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
            trust_email: true,
            tls: None,
            timeout: Duration::MAX,
        };
        for (claims, name, email, groups) in [
            (
                json!({ "sub": "7", "email": "a@b", "realm": { "roles": ["x", 1, []] } }),
                "a@b",
                "a@b",
                &["x", "1"][..],
            ),
            (
                json!({ "sub": "7", "email": "a@b", "email_verified": false, "realm.roles": "x y" }),
                "7",
                "",
                &["x y"],
            ),
            (
                json!({ "sub": "7", "email": "a@b\r\nX: y", "realm": { "roles": [" admin", "a\n"] } }),
                "7",
                "",
                &[],
            ),
        ] {
            let found = serde_json::from_value::<Claims>(claims.clone())
                .unwrap()
                .to_identity(&keys);
            assert!(
                found.name == name && found.email == email && found.groups == groups,
                "{claims}: {found:?}"
            );
        }
    }
}
