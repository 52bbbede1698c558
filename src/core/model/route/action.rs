//! Actions of routes.

use std::sync::Arc;

use super::dashboard::DashboardRoles;
use super::destination::{FinalAction, Forward, ForwardTarget};
use super::field_changes::FieldChanges;
use super::limit::{ConnectionLimit, LimitPolicy, RateLimit};
use super::local_response::FixedResponse;
use super::login::Login;
use super::subrequest::{ExternalAuth, Mirror};
use crate::model::http_check::parse_target;
use crate::model::pool::warn_of_zero_max_body;
use crate::model::{NodeId, PoolName, SecurityHeaders};
use crate::settings::{
    BYTES, Bool, CatalogLevel, SectionReader, SettingType, Text, ValueError, inline, optional_table, quote, section,
};

/// Setting type for the path of a request, without its query.
pub(super) const REQUEST_PATH: Text<Arc<str>> = Text::new(
    "a path with special characters percent-encoded, \"/api/\"",
    |text| parse_target(text, &['#', '?']),
    quote,
);

/// Setting type for the beginning of a path, which is not a pattern.
const PREFIX: Text<Arc<str>> = Text::new(
    REQUEST_PATH.allowed,
    |text| {
        if text.starts_with('^') {
            Err(ValueError::new("it is a regular expression")
                .with_hint("write the beginning of the path as plain text"))
        } else {
            (REQUEST_PATH.parse)(text)
        }
    },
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
        /// Changes the path before a node gets the request.
        rewrite: Option<Rewrite> = optional_table(Rewrite::read),
        /// Limits the number of requests in a period.
        rate_limit: Option<RateLimit> = optional_table(RateLimit::read),
        /// Limits the number of concurrent requests, upgraded connections and connections that are not HTTP.
        connection_limit: Option<ConnectionLimit> = optional_table(ConnectionLimit::read),
        /// Maximum size of a request body, see `max_body` of a pool.
        max_body: Option<u64> = BYTES.optional("as in the routes before, or of the pool"),
        /// Lets only users pass who have logged in: with a password, at an OpenID provider, or with a JSON Web Token.
        /// If several matching routes have a login, each applies. See docs/manual/login.md.
        login: Option<Login> = optional_table(Login::read).since(CatalogLevel::LOGINS),
        /// Shows the dashboard to the users of `login`, by their roles. Others get 403. Later routes with a priority
        /// below 65534 can still refuse or redirect these requests, but no route can serve them.
        dashboard: Option<DashboardRoles> = optional_table(DashboardRoles::read).since(CatalogLevel::V0_2),
        /// External authorization, like `auth_request` of nginx: asks a pool before the request goes on. With a 2xx
        /// response, the request goes on. 3xx and 4xx responses are sent to the client. Any other status, or a timeout,
        /// leads to 503. The pool gets a GET request with the headers of the original request and without its body.
        /// `X-Original-Method`, `X-Original-URI`, `X-Original-URL`, `X-Forwarded-Method` and `X-Forwarded-Uri` describe
        /// the original request. `request_headers` and `rewrite` do not apply to it.
        check: Option<ExternalAuth> = optional_table(ExternalAuth::read),
        /// Sends a copy of each request to another pool, after the original request was answered and as its node got
        /// it. Responses to the copies are ignored, and no client waits for them. Requests with a body of more than 64
        /// KiB, and upgraded connections (WebSockets), are not copied.
        mirror: Option<Mirror> = optional_table(Mirror::read),
        /// Logs requests, if the listener has an access log.
        access_log: Option<bool> = Bool.optional("as in the routes before, or `true`"),
        /// Compresses responses, if the listener has `compression`. Use `false` for responses that contain both a
        /// secret and a text that others can choose (BREACH attack).
        compression: Option<bool> = Bool.optional("as in the routes before, or `true`"),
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

    /// Returns all pools in the action: those that get the request, and those for external authorization and mirroring.
    pub fn pools(&self) -> impl Iterator<Item = &PoolName> {
        let forward = match &self.end {
            Some(FinalAction::Forward(forward)) => Some(forward),
            _ => None,
        };
        let pool = forward.and_then(|forward| match &forward.to {
            ForwardTarget::Pool(pool) => Some(pool),
            ForwardTarget::Node { .. } => None,
        });
        let fallback = forward
            .and_then(|forward| forward.fallback.as_ref())
            .map(|fallback| &fallback.pool);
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
            ("then.rewrite", self.rewrite.is_some()),
            ("then.max_body", self.max_body.is_some()),
            ("then.login", self.login.is_some()),
            ("then.check", self.check.is_some()),
            ("then.mirror", self.mirror.is_some()),
            ("then.compression", self.compression.is_some()),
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

section! {
    /// A change of the path before the request is sent to a node: it replaces the beginning of the path. Paths with
    /// another beginning are not changed.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct Rewrite {
        /// Beginning of the path to replace. Other paths stay unchanged.
        prefix: Arc<str> = PREFIX.required("/api/"),
        /// New beginning of the path. If it ends with a slash, slashes at the beginning of the rest are removed.
        to: Arc<str> = REQUEST_PATH.required("/"),
    }
    check: Self::check
}

impl Rewrite {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.prefix.ends_with(['*', '$']) || self.prefix.ends_with("(.*)") {
            let cure = "write only the beginning of the path; the rest is kept";
            s.warn(
                "prefix",
                format!("it is not a pattern, so only paths that begin with exactly this match; {cure}"),
            );
        }
    }
}
