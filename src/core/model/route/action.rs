//! Actions of routes.

use std::sync::Arc;
use std::time::Duration;

use super::cache::CachePolicy;
use super::cookie_flags::CookieFlags;
use super::dashboard::DashboardRoles;
use super::destination::{FinalAction, Forward, ForwardTarget};
use super::field_changes::FieldChanges;
use super::limit::{ConnectionLimit, LimitPolicy, RateLimit};
use super::local_response::FixedResponse;
use super::login::Login;
use super::rewrite::Rewrite;
use super::subrequest::{ExternalAuth, Mirror};
use crate::model::bounds::ROUTE_VALUES_MAX;
use crate::model::http_check::parse_target;
use crate::model::pool::warn_of_zero_max_body;
use crate::model::{NodeId, PoolName, SecurityHeaders};
use crate::settings::{
    BYTES, Bool, CatalogLevel, SectionReader, SettingType, Switch, Text, duration, inline, one_or_more, optional_table,
    quote, section, switched_table,
};

/// Setting type for the path of a request, without its query.
pub(super) const REQUEST_PATH: Text<Arc<str>> = Text::new(
    "a path with special characters percent-encoded, \"/api/\"",
    |text| parse_target(text, &['#', '?']),
    quote,
);

section! {
    /// The actions of a route. A route without a final action only adds settings, and the next routes are evaluated
    /// too.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct Actions {
        /// Final action, which decides where the request goes.
        end: Option<FinalAction> = inline(FinalAction::read),
        /// Changes headers of the request before a node gets it.
        request_fields: FieldChanges =
            optional_table(FieldChanges::read).map(Option::unwrap_or_default).named("request_headers"),
        /// Changes headers of the response before the client gets it, also if the peer itself responds.
        answer_fields: FieldChanges =
            optional_table(FieldChanges::read).map(Option::unwrap_or_default).named("answer_headers"),
        /// Changes headers like `answer_headers`, and after them, but only in responses with a status below 400. Use it
        /// for `Cache-Control`, so that errors are not cached.
        success_fields: FieldChanges = optional_table(FieldChanges::read)
            .map(Option::unwrap_or_default)
            .named("success_headers"),
        /// Adds flags to the cookies that nodes set. Can also be a list, for cookies with different flags.
        cookies: Vec<CookieFlags> = one_or_more(ROUTE_VALUES_MAX, CookieFlags::read),
        /// Corrects a `Location` header that names the address of the node: it gets the scheme and the host that the
        /// client has used, and a `rewrite` with `prefix` is reversed.
        map_location: Option<bool> = Bool
            .optional("as in the routes before, or true for nodes with a loopback address"),
        /// Changes the path before a node gets the request.
        rewrite: Option<Rewrite> = optional_table(Rewrite::read),
        /// Limits the number of requests in a period.
        rate_limit: Option<RateLimit> = optional_table(RateLimit::read),
        /// Limits the number of concurrent requests, upgraded connections and connections that are not HTTP.
        connection_limit: Option<ConnectionLimit> = optional_table(ConnectionLimit::read),
        /// Maximum size of a request body, see `max_body` of a pool.
        max_body: Option<u64> = BYTES.optional("as in the routes before, or of the pool"),
        /// Time that a node may take from the end of the request to the response headers.
        response_timeout: Option<Duration> =
            duration("10ms", "24h").optional("as in the routes before, or of the pool"),
        /// Reads responses ahead of slow clients, see `buffer_responses` of a listener.
        buffer_responses: Option<bool> =
            Bool.optional("as in the routes before, or of the listener"),
        /// Stores the responses of nodes in the memory of each peer. `true` is short for a section without keys, and
        /// `false` switches off the cache of an earlier route. See docs/manual/cache.md.
        cache: Option<Switch<CachePolicy>> = switched_table(CachePolicy::read),
        /// Lets only users pass who have logged in: with a password, at an OpenID provider, or with a JSON Web Token.
        /// If several matching routes have a login, each applies. See docs/manual/login.md.
        login: Option<Login> = optional_table(Login::read),
        /// Shows the dashboard to the users of `login`, by their roles. Others get 403. Later routes with a priority
        /// below 65534 can still refuse or redirect these requests, but no route can serve them.
        dashboard: Option<DashboardRoles> = optional_table(DashboardRoles::read),
        /// External authorization, like `auth_request` of nginx: asks a pool before the request goes on. With a 2xx
        /// response, the request goes on. 3xx and 4xx responses are sent to the client. Any other status, or a timeout,
        /// leads to 503. The pool gets a GET request with the headers of the original request and without its body.
        /// `X-Original-Method`, `X-Original-URI`, `X-Original-URL`, `X-Forwarded-Method` and `X-Forwarded-Uri` describe
        /// the original request. `request_headers` and `rewrite` do not apply to it.
        check: Option<ExternalAuth> = optional_table(ExternalAuth::read),
        /// Lets `login`, `check`, `refuse`, limits and an `answer` with an error apply only to the paths in `when` as they
        /// are written. Otherwise those of `/admin` also apply to `/Admin` and `/admin/`, where nodes may serve the same
        /// page.
        exact_paths: bool = Bool.default(false).since(CatalogLevel::V0_4),
        /// Says that these requests are meant to reach their nodes or files without the protections that another host,
        /// path or listener has for them. See docs/manual/login.md.
        second_way: Option<bool> = Bool.optional("as in the routes before, or `false`").since(CatalogLevel::V0_4),
        /// Sends a copy of each request to another pool, after the original request was answered and as its node got
        /// it. Responses to the copies are ignored, and no client waits for them. Requests with a body of more than 64
        /// KiB, and upgraded connections (WebSockets), are not copied.
        mirror: Option<Mirror> = optional_table(Mirror::read),
        /// Logs requests, if the listener has an access log.
        access_log: Option<bool> = Bool.optional("as in the routes before, or `true`"),
        /// Compresses responses, if the listener has `compression`. Use `false` for responses that contain both a
        /// secret and a text that others can choose (BREACH attack).
        compression: Option<bool> = Bool.optional("as in the routes before, or `true`"),
        /// Compresses responses with the default settings if the listener has no `compression`.
        default_compression: Option<bool> = Bool.optional("as in the routes before, or `false`"),
        /// Security headers of responses, see `security_headers` of a listener.
        security_headers: Option<SecurityHeaders> =
            SecurityHeaders::SETTING.optional("as in the routes before, or of the listener"),
    }
    check: Self::check
}

impl Actions {
    fn check(&self, s: &mut SectionReader<'_>) {
        if s.is_empty() {
            let hint = "write what the route does, such as then = { pool = \"web\" }";
            s.error("", "it is missing or empty, so the route does nothing", hint);
        }
        warn_of_zero_max_body(self.max_body, s);
        if let Some(roles) = &self.dashboard {
            roles.check_with_login(self.login.as_ref(), s);
            if self.end.is_some() {
                s.error(
                    "dashboard",
                    "it cannot be combined with a destination",
                    "remove one of the two",
                );
            }
        }
    }

    /// Creates an action that only sends requests to this pool.
    pub fn to_pool(pool: PoolName) -> Self {
        let forward = Forward {
            to: ForwardTarget::Pool(pool),
            regions: None,
            fallback: None,
            passthrough: false,
        };
        Self {
            end: Some(FinalAction::Forward(forward)),
            ..Self::default()
        }
    }

    /// Returns the pool that gets the requests. With static files, it gets those for which there is no file.
    pub fn destination_pool(&self) -> Option<&PoolName> {
        match self.end.as_ref()? {
            FinalAction::Forward(Forward {
                to: ForwardTarget::Pool(pool),
                ..
            }) => Some(pool),
            FinalAction::Files(files) => Some(&files.otherwise.as_ref()?.pool),
            _ => None,
        }
    }

    /// Returns all pools in the action: those that get the request, and those for external authorization and mirroring.
    pub fn pools(&self) -> impl Iterator<Item = &PoolName> {
        let pool = self.destination_pool();
        let fallback = match &self.end {
            Some(FinalAction::Forward(forward)) => forward.fallback.as_ref().map(|fallback| &fallback.pool),
            _ => None,
        };
        let check = self.check.as_ref().map(|check| &check.pool);
        let mirror = self.mirror.as_ref().map(|mirror| &mirror.pool);
        pool.into_iter().chain(fallback).chain(check).chain(mirror)
    }

    /// Returns the policies of the rate limit and the connection limit.
    pub fn limit_policies(&self) -> impl Iterator<Item = LimitPolicy> {
        let of_rate = self.rate_limit.as_ref().map(|limit| limit.policy);
        of_rate
            .into_iter()
            .chain(self.connection_limit.as_ref().map(|limit| limit.policy))
    }

    /// Returns true if the action forwards TLS connections without decrypting them.
    pub fn is_passthrough(&self) -> bool {
        matches!(self.end, Some(FinalAction::Forward(Forward { passthrough: true, .. })))
    }

    /// Returns true if the action responds to all requests with an error.
    pub fn rejects(&self) -> bool {
        matches!(
            self.end,
            Some(FinalAction::Refuse(_) | FinalAction::Answer(FixedResponse { status: 400.., .. }))
        )
    }

    /// Returns true if the action keeps all clients from the nodes, or those who are not authorized.
    pub fn protects(&self) -> bool {
        self.rejects() || self.login.is_some() || self.check.is_some()
    }

    /// Returns the keys of the actions that only HTTP requests can have, apart from the final one.
    pub fn http_keys(&self) -> impl Iterator<Item = &'static str> {
        let keys = [
            ("then.request_headers", !self.request_fields.is_empty()),
            ("then.answer_headers", !self.answer_fields.is_empty()),
            ("then.success_headers", !self.success_fields.is_empty()),
            ("then.cookies", !self.cookies.is_empty()),
            ("then.map_location", self.map_location.is_some()),
            ("then.response_timeout", self.response_timeout.is_some()),
            ("then.buffer_responses", self.buffer_responses.is_some()),
            ("then.cache", self.cache.is_some()),
            ("then.rewrite", self.rewrite.is_some()),
            ("then.max_body", self.max_body.is_some()),
            ("then.login", self.login.is_some()),
            ("then.check", self.check.is_some()),
            ("then.mirror", self.mirror.is_some()),
            ("then.compression", self.compression.is_some()),
            ("then.default_compression", self.default_compression.is_some()),
            ("then.security_headers", self.security_headers.is_some()),
        ];
        keys.into_iter().filter_map(|(key, is_set)| is_set.then_some(key))
    }

    /// Returns the node to which requests are sent, if the action names one.
    pub fn node(&self) -> Option<&NodeId> {
        match &self.end {
            Some(FinalAction::Forward(Forward {
                to: ForwardTarget::Node { node, .. },
                ..
            })) => Some(node),
            _ => None,
        }
    }
}
