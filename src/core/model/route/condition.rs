//! Conditions of routes.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::mistaken_regex::error_if_regex;
use super::path_regex::PathRegex;
use super::share::{ShareBasis, TrafficShare};
use super::text_matchers::{NamedMatcher, PLAIN_NAME, USER_AGENT};
use crate::model::bounds::{CONDITIONS_DEPTH_MAX, ROUTE_VALUES_MAX};
use crate::model::{Cidr, FieldName, HostPattern, ListName, ListenerName, Method, PathPattern, RegionName, TimeWindow};
use crate::settings::{
    Choice, Field, OneOrMore, SectionReader, SettingType, Text, integer, one_or_more, optional_table, parse_text,
    quote, section,
};

const HOST: Text<HostPattern> = Text::parsed(
    "host names or addresses without a port; * matches any characters: \"shop.example\", \"*.example.com\"",
);
const SERVER_NAME: Text<HostPattern> = Text::new(
    "host names; * matches any characters: \"mail.example.com\", \"*.example.com\", \"*\"",
    HostPattern::parse_or_any,
    quote,
);
const PATH: Text<PathPattern> = Text::new(
    "paths that begin with /; * matches any characters: \"/health\", \"/api/*\", \"/*/status\"",
    |text| parse_text(text).map_err(|error| error_if_regex(text).unwrap_or(error)),
    quote,
);
const DOMAIN: Text<DomainPattern> =
    Text::parsed("host names or lists; * matches any characters: \"example.com\", \"*.example.com\", \"@direct\"");
const METHOD: Text<Method> = Text::parsed("methods in upper case, \"GET\"");
const SCHEME: Choice<Scheme> = Choice::new(&[("http", Scheme::Http), ("https", Scheme::Https)]);

section! {
    /// The conditions of a route. For each list that is not empty, the request must match one of its entries. It must
    /// also match one of `any`, if there are any, and none of `not`. For connections that are not HTTP, only the
    /// listener, TLS, the server name, the client and the time are known.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct Conditions(depth: usize) {
        /// Listeners that received the request.
        listeners: Vec<ListenerName> = any_of(ListenerName::SETTING).refers_to(&["listener"]).named("listener"),
        /// Matches clients with TLS (`https`) or without it (`http`). Behind `trusted_proxies`, it is the scheme that
        /// the proxy reports.
        scheme: Option<Scheme> = SCHEME.optional("any"),
        /// Name that a TLS client requests (SNI), which is known before anything is decrypted. For a request over TLS,
        /// it is the host, because browsers use one connection for several names.
        server_names: Vec<HostPattern> = any_of(SERVER_NAME).named("server_name"),
        /// Host of the request, without the port and regardless of upper and lower case.
        hosts: Vec<HostPattern> = any_of(HOST).named("host"),
        /// Path of the request without the query. It is decoded, and empty and dot segments are removed, before it is
        /// compared: `//a/../%61dmin` is `/admin`.
        paths: Vec<PathPattern> = any_of(PATH).named("path"),
        /// Regular expression that must match somewhere in that path; `^` and `$` are its beginning and its end. With
        /// `(?i)` at the start, upper and lower case are the same. `redirect` can use its groups as `{1}` to `{9}`.
        path_regex: Option<PathRegex> = PathRegex::key("path_regex", "any"),
        /// Method of the request.
        methods: Vec<Method> = any_of(METHOD).named("method"),
        /// Header of the request.
        headers: Vec<NamedMatcher<FieldName>> =
            one_or_more(ROUTE_VALUES_MAX, |s| NamedMatcher::read(s, FieldName::SETTING)).named("header"),
        /// Cookie of the request.
        cookies: Vec<NamedMatcher<Arc<str>>> =
            one_or_more(ROUTE_VALUES_MAX, |s| NamedMatcher::read(s, PLAIN_NAME)).named("cookie"),
        /// Query parameter of the request, decoded.
        queries: Vec<NamedMatcher<Arc<str>>> =
            one_or_more(ROUTE_VALUES_MAX, |s| NamedMatcher::read(s, PLAIN_NAME)).named("query"),
        /// Claim of the bearer token, if a `[[jwt]]` of the peer accepts that. A dot selects a nested claim. Of a list,
        /// and of the words in `scope`, one must match.
        claims: Vec<NamedMatcher<Arc<str>>> = one_or_more(ROUTE_VALUES_MAX, |s| NamedMatcher::read(s, PLAIN_NAME))
            .named("claim"),
        /// Text that `User-Agent` contains.
        user_agents: Vec<Arc<str>> = any_of(USER_AGENT).named("user_agent"),
        /// Address of the client, or `"@name"` for those in a `[[list]]`. Behind `trusted_proxies`, it is the address
        /// that the proxy reports.
        clients: Vec<ClientPattern> = any_of(ClientPattern::SETTING).named("client"),
        /// Region of the client.
        regions: Vec<RegionName> = any_of(RegionName::SETTING).named("region"),
        /// Host that the client of a proxy listener wants to reach, as it names it, or `"@name"` for those in a
        /// `[[list]]`.
        domains: Vec<DomainPattern> = any_of(DOMAIN).named("domain"),
        /// Port that the client of a proxy listener wants to reach.
        ports: Vec<u16> =
            OneOrMore(integer(1, 65_535), ROUTE_VALUES_MAX).optional("any")
                .map(Option::unwrap_or_default).named("port"),
        /// Region that the client of a proxy listener asks for in its user name.
        exit_regions: Vec<RegionName> = any_of(RegionName::SETTING).named("exit_region"),
        /// Time of the request.
        times: Vec<TimeWindow> = one_or_more(ROUTE_VALUES_MAX, TimeWindow::read).named("time"),
        /// A percentage of all clients or requests.
        share: Option<TrafficShare> = optional_table(TrafficShare::read),
        /// At least one of these must match. Keys as in `when`.
        any: Vec<Self> = nested_conditions(depth + 1),
        /// None of these may match. Keys as in `when`.
        not: Vec<Self> = nested_conditions(depth + 1),
    }
}

/// Declares a condition with values of which one must match.
fn any_of<T: 'static>(setting_type: Text<T>) -> Field<'static, Vec<T>> {
    OneOrMore(setting_type, ROUTE_VALUES_MAX)
        .optional("any")
        .map(Option::unwrap_or_default)
}

/// Declares the conditions in `any` or `not`, at a nesting level of `depth`.
fn nested_conditions(depth: usize) -> Field<'static, Vec<Conditions>> {
    let read = move |s: &mut SectionReader<'_>| match (s.is_describing(), s.is_empty()) {
        (true, _) => None,
        (_, true) => s.reject(
            "",
            "it is empty, so it would always match",
            "add a condition, or remove it",
        ),
        _ => Conditions::read(s, depth),
    };
    one_or_more(ROUTE_VALUES_MAX, read).only_with("fewer levels of `any` and `not`", Some(depth < CONDITIONS_DEPTH_MAX))
}

impl Conditions {
    /// Returns the hosts and server names of which a request must have one.
    pub fn named_hosts(&self) -> Vec<&HostPattern> {
        self.hosts
            .iter()
            .chain(&self.server_names)
            .chain(self.any.iter().flat_map(Self::named_hosts))
            .collect()
    }

    /// Returns whether only HTTP requests can match, because something is compared that other connections do not have.
    pub fn needs_http(&self) -> bool {
        !(self.hosts.is_empty()
            && self.paths.is_empty()
            && self.path_regex.is_none()
            && self.methods.is_empty()
            && self.headers.is_empty()
            && self.cookies.is_empty()
            && self.queries.is_empty()
            && self.claims.is_empty()
            && self.user_agents.is_empty())
            || self.any.iter().chain(&self.not).any(Self::needs_http)
    }

    /// Returns whether the server name is compared, so that the first bytes of a connection have to be read.
    pub fn needs_server_name(&self) -> bool {
        !self.server_names.is_empty() || self.any.iter().chain(&self.not).any(Self::needs_server_name)
    }

    /// Returns whether the conditions name hosts or server names that match, and not only such that do not.
    pub fn names_hosts(&self) -> bool {
        !(self.hosts.is_empty() && self.server_names.is_empty()) || self.any.iter().any(Self::names_hosts)
    }

    /// Returns whether the conditions name paths that match, and not only such that do not.
    pub fn names_paths(&self) -> bool {
        let has_patterns = !self.paths.is_empty() && self.paths.iter().all(|path| path.as_str() != "/*");
        has_patterns || self.path_regex.is_some() || self.any.iter().any(Self::names_paths)
    }

    /// Returns the clients that the conditions leave out, and that a refusal therefore permits.
    pub fn permitted_clients(&self) -> Vec<&ClientPattern> {
        let own = self.not.iter().flat_map(|when| &when.clients);
        own.chain(self.any.iter().flat_map(Self::permitted_clients)).collect()
    }

    /// Returns whether the conditions leave out some clients.
    pub fn permits_clients(&self) -> bool {
        self.not.iter().any(|when| !when.clients.is_empty()) || self.any.iter().any(Self::permits_clients)
    }

    /// Returns whether the outermost conditions match only some of those who ask for the same page.
    pub fn selects_visitors(&self) -> bool {
        !(self.headers.is_empty()
            && self.cookies.is_empty()
            && self.queries.is_empty()
            && self.claims.is_empty()
            && self.user_agents.is_empty()
            && self.clients.is_empty()
            && self.regions.is_empty()
            && self.times.is_empty()
            && self.share.is_none())
    }

    /// Returns whether the outermost conditions compare something that only the clients of proxy listeners have.
    pub fn needs_destination(&self) -> bool {
        !(self.domains.is_empty() && self.ports.is_empty() && self.exit_regions.is_empty())
    }

    /// Returns whether a claim of a token is compared.
    pub fn needs_claims(&self) -> bool {
        !self.claims.is_empty() || self.any.iter().chain(&self.not).any(Self::needs_claims)
    }

    /// Returns the paths in the conditions, including those in `any` and `not`.
    pub fn all_paths(&self) -> Vec<&str> {
        let nested = self.any.iter().chain(&self.not).flat_map(Self::all_paths);
        self.paths.iter().map(PathPattern::as_str).chain(nested).collect()
    }

    /// Returns the names of the lists in the conditions.
    pub fn lists(&self) -> Vec<&ListName> {
        let own = self.clients.iter().filter_map(|client| match client {
            ClientPattern::List(name) => Some(name),
            ClientPattern::Range(_) => None,
        });
        let of_domains = self.domains.iter().filter_map(|domain| match domain {
            DomainPattern::List(name) => Some(name),
            DomainPattern::Name(_) => None,
        });
        own.chain(of_domains)
            .chain(self.any.iter().chain(&self.not).flat_map(Self::lists))
            .collect()
    }

    /// Returns whether chance decides, so that the same client may match now and not a moment later.
    pub fn is_random(&self) -> bool {
        self.share.is_some_and(|share| share.of == ShareBasis::Requests)
            || self.any.iter().chain(&self.not).any(Self::is_random)
    }
}

/// The clients that a condition matches.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum ClientPattern {
    /// The clients in a range of addresses.
    Range(Cidr),
    /// The clients in a list, which changes without the catalog.
    List(ListName),
}

impl ClientPattern {
    /// Setting type for an address, a range or a list.
    pub const SETTING: Text<Self> = Text::parsed("IP addresses, ranges or lists: \"10.0.0.0/8\", \"@banned\"");
}

impl FromStr for ClientPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix('@') {
            Some(name) => name.parse().map(Self::List).map_err(|error| error.to_string()),
            None => text.parse().map(Self::Range).map_err(|error| error.to_string()),
        }
    }
}

impl fmt::Display for ClientPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Range(range) => range.fmt(f),
            Self::List(name) => write!(f, "@{name}"),
        }
    }
}

/// The destinations that a condition matches.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum DomainPattern {
    /// The hosts that match a pattern.
    Name(HostPattern),
    /// The domains and addresses in a list, which changes without the catalog.
    List(ListName),
}

impl FromStr for DomainPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix('@') {
            Some(name) => name.parse().map(Self::List).map_err(|error| error.to_string()),
            None => text.parse().map(Self::Name).map_err(|error| error.to_string()),
        }
    }
}

impl fmt::Display for DomainPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(pattern) => pattern.fmt(f),
            Self::List(name) => write!(f, "@{name}"),
        }
    }
}

/// The scheme of a request: with or without TLS.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Scheme {
    /// The client is connected without TLS.
    Http,
    /// The client is connected over TLS.
    Https,
}

impl Scheme {
    /// Returns the scheme as in a URL: `http` or `https`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }

    /// Returns true if the client is connected over TLS.
    pub fn is_secure(self) -> bool {
        self == Self::Https
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_conditions_can_require_http() {
        let path = Conditions {
            paths: vec!["/a".parse().unwrap()],
            ..Conditions::default()
        };
        assert!(path.needs_http());
        let nested = Conditions {
            not: vec![path],
            ..Conditions::default()
        };
        assert!(nested.needs_http());
        let client = Conditions {
            clients: vec!["10.0.0.0/8".parse().unwrap()],
            ..Conditions::default()
        };
        assert!(
            !Conditions {
                any: vec![client],
                ..Conditions::default()
            }
            .needs_http()
        );
    }
}
