//! Adds the flags of `then.cookies` to the cookies that a node sets.

use evenkeel_core::model::CookieFlags;
use evenkeel_core::route::matches_pattern;

use super::RoutingResult;
use crate::http::fields::Fields;

const SET_COOKIE: &[u8] = b"Set-Cookie";

impl RoutingResult {
    /// Changes the `Set-Cookie` fields of a response of a node.
    pub(crate) fn add_cookie_flags(&self, fields: &mut Fields) {
        let all_flags = || self.decision.routes().flat_map(|route| &route.then.cookies);
        if all_flags().next().is_none() {
            return;
        }

        let mut cookies = Vec::new();
        for field in fields.iter() {
            if !field.dropped && field.name.eq_ignore_ascii_case(SET_COOKIE) {
                cookies.push(all_flags().fold(field.value.to_vec(), with_flags));
            }
        }

        fields.drop_field(SET_COOKIE);
        for cookie in cookies {
            fields.push(SET_COOKIE, &cookie);
        }
    }
}

/// Returns the value of a `Set-Cookie` field with these flags, if they are for its cookie.
fn with_flags(cookie: Vec<u8>, flags: &CookieFlags) -> Vec<u8> {
    let mut parts = cookie.split(|&byte| byte == b';');
    let pair = parts.next().unwrap_or_default();
    let mut names = flags.names.iter().map(|name| name.as_str().as_bytes());
    if !flags.names.is_empty() && !names.any(|pattern| matches_pattern(pattern, name_of(pair), false)) {
        return cookie;
    }

    let mut added = Vec::new();
    if flags.secure {
        added.push("Secure".to_owned());
    }
    if flags.http_only {
        added.push("HttpOnly".to_owned());
    }
    if let Some(same_site) = flags.same_site {
        added.push(format!("SameSite={}", same_site.as_attribute()));
    }

    let is_replaced = |part: &[u8]| {
        let mut added_names = added.iter().map(|attribute| name_of(attribute.as_bytes()));
        added_names.any(|name| name.eq_ignore_ascii_case(name_of(part)))
    };
    let kept = parts
        .map(<[u8]>::trim_ascii)
        .filter(|part| !part.is_empty() && !is_replaced(part));
    let all: Vec<&[u8]> = [pair]
        .into_iter()
        .chain(kept)
        .chain(added.iter().map(String::as_bytes))
        .collect();
    all.join(&b"; "[..])
}

/// Returns the text before the `=` of a cookie or an attribute.
fn name_of(part: &[u8]) -> &[u8] {
    part.split(|&byte| byte == b'=').next().unwrap_or_default().trim_ascii()
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::SameSite;

    use super::*;

    #[test]
    fn flags_replace_those_of_the_node_and_only_in_the_named_cookies() {
        let flags = CookieFlags {
            names: vec!["app_*".parse().unwrap()],
            secure: true,
            http_only: false,
            same_site: Some(SameSite::Strict),
        };
        for (sent, expected) in [
            ("app_id=secure", "app_id=secure; Secure; SameSite=Strict"),
            (
                "app_id=1;samesite=None; SECURE; HttpOnly; Path=/;",
                "app_id=1; HttpOnly; Path=/; Secure; SameSite=Strict",
            ),
            ("other=app_id;Path=/", "other=app_id;Path=/"),
        ] {
            assert_eq!(with_flags(sent.into(), &flags), expected.as_bytes());
        }
    }
}
