//! `then.cache`: the settings with which a route stores the responses of nodes.

use std::time::Duration;

use crate::model::TextPattern;
use crate::model::bounds::ROUTE_VALUES_MAX;
use crate::settings::{OneOrMore, SettingType, Text, ValueError, duration, parse_text, quote, section};

const COOKIE_NAME: Text<TextPattern> = Text::new(
    "names of cookies; * matches any characters: \"_ga*\"",
    parse_cookie_name,
    quote,
);

fn parse_cookie_name(text: &str) -> Result<TextPattern, ValueError> {
    if text.contains([' ', ',', ';', '=']) {
        return Err(ValueError::new(
            "it is not the name of one cookie; write several names as a list",
        ));
    }
    parse_text(text)
}

section! {
    /// The rules of a route for the cache. They never override what a node forbids.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct CachePolicy {
        /// Time for which a response is fresh if the node names none. It never applies to personal requests: those with
        /// a cookie, a login, a `check`, a client certificate, or a header such as `Authorization` or `X-Api-Key`.
        default_lifetime: Option<Duration> =
            duration("0s", "30d").optional("such responses are not stored").named("default"),
        /// Time after its end for which a response is still served when no node can answer.
        stale: Duration = duration("0s", "30d").default("0s"),
        /// Cookies that are removed from requests, so that nodes do not see them and they make no request personal.
        remove_cookies: Vec<TextPattern> =
            OneOrMore(COOKIE_NAME, ROUTE_VALUES_MAX).optional("none").map(Option::unwrap_or_default),
    }
}
