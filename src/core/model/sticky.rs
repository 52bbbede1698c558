//! Session persistence: settings that keep sessions on their nodes.

use std::sync::Arc;
use std::time::Duration;

use super::bounds::{COOKIE_DOMAIN_BYTES_MAX, COOKIE_NAME_BYTES_MAX, COOKIE_PATH_BYTES_MAX};
use super::strategy::{HashKey, is_http_token};
use crate::model::PoolName;
use crate::settings::{
    Choice, OneOrMore, SectionReader, SettingType, Text, ValueError, duration, inline, quote, section,
};

/// The method that keeps the requests of a session on the same node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Sticky {
    /// A signed cookie that the peer sets. It contains the node.
    Cookie(StickyCookie),
    /// A hash of something that requests already have. It leads to the same node on every peer, without any stored
    /// state.
    Key(HashKey),
}

impl Sticky {
    /// Returns the name of the method for session persistence in JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Cookie(_) => "cookie",
            Self::Key(_) => "key",
        }
    }
}

/// Setting type for what identifies a session: `None` is a cookie that the peer sets.
const BY: Text<Option<HashKey>> = Text::new(
    "\"cookie\", \"client_ip\", \"header:<name>\", \"cookie:<name>\", \"query:<name>\", \"session:<name>\", \
     \"mqtt_client_id\"",
    |text| match text {
        "cookie" => Ok(None),
        "uri" => Err(ValueError::new("it identifies a resource, not a session").with_hint(
            "to keep a resource on its node, write strategy = \"consistent_hash\" and hash = \"uri\" in the pool",
        )),
        text => HashKey::parse(text).map(Some),
    },
    |by| by.as_ref().map_or_else(|| quote(&"cookie"), HashKey::show),
);

const FALLBACK: Text<HashKey> = Text::new(
    "\"header:<name>\", \"cookie:<name>\", \"query:<name>\", \"session:<name>\"",
    |text| match HashKey::parse(text)? {
        HashKey::ClientIp | HashKey::Uri | HashKey::MqttClientId => {
            Err(ValueError::new("it is not one of the allowed values"))
        }
        key => Ok(key),
    },
    HashKey::show,
);

const COOKIE_NAME: Text<Arc<str>> = Text::new(
    "the name of a cookie: at most 64 letters, digits and !#$%&'*+-.^_`|~",
    |text| {
        if !is_http_token(text) || text.len() > COOKIE_NAME_BYTES_MAX {
            return Err(ValueError::new("it is not a valid cookie name"));
        }
        // Browsers accept these names only under conditions that a load balancer cannot check (RFC 6265bis section
        // 4.1.3).
        if text.starts_with("__Host-") || text.starts_with("__Secure-") {
            return Err(ValueError::new(
                "browsers accept a cookie with this name only over TLS, and not for every domain and path",
            ));
        }
        Ok(text.into())
    },
    quote,
);

/// Returns true if the text contains no character that ends an attribute of a cookie (RFC 6265 section 4.1.1).
fn is_cookie_attribute_value(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_graphic() && byte != b';' && byte != b',')
}

const PATH: Text<Arc<str>> = Text::new(
    "a path, \"/\" or \"/shop\", at most 255 bytes",
    |text| {
        let is_path = text.starts_with('/') && is_cookie_attribute_value(text) && text.len() <= COOKIE_PATH_BYTES_MAX;
        if is_path {
            Ok(text.into())
        } else {
            Err(ValueError::new("it is not a valid cookie path"))
        }
    },
    quote,
);

const DOMAIN: Text<Arc<str>> = Text::new(
    "a domain, \"example.com\", at most 253 bytes",
    |text| {
        let is_host = !text.is_empty()
            && text.len() <= COOKIE_DOMAIN_BYTES_MAX
            && text.split('.').all(|label| {
                !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            });
        if is_host {
            Ok(text.to_ascii_lowercase().into())
        } else {
            Err(ValueError::new("it is not a valid domain"))
        }
    },
    quote,
);

section! {
    /// The keys of `[pool.sticky]`.
    struct StickyKeys(pool: Option<&PoolName>) {
        /// Value that identifies a session. `cookie`: a signed cookie that the peer sets. The other values use
        /// something that requests already have; its hash leads to the same node on every peer. Requests without it are
        /// assigned by client address.
        by: Option<HashKey> = BY.required("cookie"),
        /// Other places for the id of a session, for requests without the cookie, header or parameter in `by`. The
        /// first one that the request has is used. For clients that do not keep cookies. The hash leads to the same
        /// node on every peer, and the response sets no cookie.
        fallback: Option<Vec<HashKey>> = OneOrMore(FALLBACK, 8)
            .optional("none")
            .only_with("a cookie, header, query or session in `by`", by.as_ref().map(may_be_missing)),
        cookie: StickyCookie =
            inline(|s| StickyCookie::read(s, pool)).only_with("by = \"cookie\"", by.as_ref().map(Option::is_none)),
    }
}

/// Returns false for what every request or connection has: the address of its client, or its MQTT client ID.
fn may_be_missing(by: &Option<HashKey>) -> bool {
    !matches!(by, Some(HashKey::ClientIp | HashKey::MqttClientId))
}

/// Session persistence of a pool.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StickySettings {
    /// The identification of a session.
    pub by: Sticky,
    /// Other places for the id of a session, for requests that lack the one of `by`.
    pub fallback: Vec<HashKey>,
}

impl StickySettings {
    pub(super) fn read(s: &mut SectionReader<'_>, pool: Option<&PoolName>) -> Option<Self> {
        let StickyKeys { by, fallback, cookie } = StickyKeys::read(s, pool)?;
        Some(Self {
            by: by.map_or(Sticky::Cookie(cookie), Sticky::Key),
            fallback: fallback.unwrap_or_default(),
        })
    }
}

impl From<Sticky> for StickySettings {
    fn from(by: Sticky) -> Self {
        Self {
            by,
            fallback: Vec::new(),
        }
    }
}

section! {
    /// Settings of a session cookie.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct StickyCookie(pool: Option<&PoolName>) {
        /// Name of the cookie. Two pools of one site need different names.
        name: Arc<str> = COOKIE_NAME
            .optional("`EVENKEEL-` and the pool's name")
            .map(|name| name.unwrap_or_else(|| Self::default_name(pool.map_or("", PoolName::as_str)))),
        /// Lifetime of a session after its last request.
        ttl: Duration = duration("1m", "365d").default("1h"),
        /// Path for which browsers send the cookie.
        path: Arc<str> = PATH.default("/"),
        /// Domain for which browsers send the cookie, including its subdomains.
        domain: Option<Arc<str>> = DOMAIN.optional("the host of the request"),
        /// Controls whether browsers send the cookie with requests that come from other sites: `lax` only for links,
        /// `strict` never, `none` always, but only over TLS.
        same_site: SameSite = Choice::new(&SameSite::ALL).default("lax"),
    }
}

impl StickyCookie {
    /// Returns the default name of a pool's cookie. It contains the name of the pool, because two pools of a site would
    /// otherwise overwrite each other's cookies.
    pub fn default_name(pool: &str) -> Arc<str> {
        format!("EVENKEEL-{pool}").into()
    }

    /// Returns the age after which a session cookie is renewed when it is used.
    pub fn renewed_after(&self) -> Duration {
        self.ttl / 8
    }

    /// Returns the time for which a new session cookie is valid. It is longer than [`StickyCookie::ttl`], because a
    /// cookie is not renewed before [`StickyCookie::renewed_after`]. So a session lasts at least `ttl` after its last
    /// request.
    pub fn max_age(&self) -> Duration {
        self.ttl + self.renewed_after()
    }
}

/// The `SameSite` attribute of a cookie (RFC 6265bis section 4.1.2.7).
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum SameSite {
    /// Clients send the cookie with links from other sites, but not with other requests from there.
    #[default]
    Lax,
    /// Clients never send the cookie with requests from other sites.
    Strict,
    /// Clients always send the cookie. Browsers accept this only over TLS.
    None,
}

impl SameSite {
    /// All values of the `SameSite` attribute, with their names in settings.
    pub const ALL: [(&'static str, Self); 3] = [("lax", Self::Lax), ("strict", Self::Strict), ("none", Self::None)];

    /// Returns the value as written in the `Set-Cookie` header.
    pub fn as_attribute(self) -> &'static str {
        match self {
            Self::Lax => "Lax",
            Self::Strict => "Strict",
            Self::None => "None",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_is_valid_for_its_ttl_after_each_response() {
        let cookie = StickyCookie {
            name: StickyCookie::default_name("web"),
            ttl: Duration::from_secs(3_600),
            path: "/".into(),
            domain: None,
            same_site: SameSite::Lax,
        };
        assert_eq!(&*cookie.name, "EVENKEEL-web");
        // A cookie that was just not renewed must remain valid for the whole TTL.
        assert_eq!(cookie.renewed_after() + cookie.ttl, cookie.max_age());
    }
}
