//! The result of routing a request. It is computed once, before a node is picked, and used again when heads are
//! written.

mod ambiguity;
mod cookie_flags;
mod field_edits;
mod locations;

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::geo::GeoCell;
use evenkeel_core::login::Claims;
use evenkeel_core::model::{Actions, ListName, ListenerName, NodeId, PoolName, RegionName, Scheme, SecurityHeaders};
use evenkeel_core::rate_limit::ConcurrencyPermit;
use evenkeel_core::route::protections::{ListenerRequest, Pools, Protection, RoutedRequest, lacks_protection};
use evenkeel_core::route::rewrites::{resolve_dot_segments, rewrite_target};
use evenkeel_core::route::{
    CacheOutcome, CaptureError, RequestFacts, RequestTarget, RouteDecision, RouteEntry, host_of, path,
};
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::tls::SharedTls;
use evenkeel_core::view::{PickedNode, View};
use jiff::Timestamp;

use self::ambiguity::Readings;
use super::fields::eq_ignore_case_and_separator;
use super::message::{Length, RequestHead};
use super::origin::RequestOrigin;
use crate::listen::OpenListener;
use crate::login_grant::LoginGrant;
use crate::settings::{HttpSettings, Protocol};
use crate::tcp::routing::{find_address_region, find_passthrough};
pub(crate) use field_edits::FieldEdits;

/// The result of matching a request against the routes. Without routes it is empty and costs nothing.
#[derive(Debug)]
pub(crate) struct RoutingResult {
    /// The matching routes.
    pub(crate) decision: RouteDecision,
    /// Address of the client that sent the request.
    pub(crate) client: IpAddr,
    /// The scheme that this client uses. `None` until the request is routed.
    client_scheme: Option<Scheme>,
    /// Path and query for the node, if they differ from those of the client.
    target: Option<Vec<u8>>,
    edits_request: bool,
    edits_response: bool,
    /// True if a route compares a claim, and the token of the request has not been verified yet.
    pub(crate) lacks_claims: bool,
    /// True if any route of the catalog has a login.
    pub(crate) has_logins: bool,
    /// True if a route requires a login or external authorization.
    pub(crate) requires_authorization: bool,
    /// The reasons why the request has passed its logins.
    pub(crate) grants: Vec<LoginGrant>,
    /// The routes that protect the `fallback` file, but not the path of the request. They apply if that file is sent.
    pub(crate) fallback_protections: Vec<Protection>,
    /// The logins and checks in `decision` that the request has only because of the page or file that it gets.
    added_protections: Vec<Protection>,
    /// True if a node may read another path or host in the request, which has a protection that these routes lack.
    pub(crate) is_ambiguous: bool,
    /// True if a CORS preflight request has passed a login without a user.
    pub(crate) is_preflight: bool,
    /// True if a route sends copies of the request to another pool.
    pub(crate) is_mirrored: bool,
    /// True once the request has passed all steps before the nodes of its pool.
    pub(crate) is_forwarded: bool,
    /// The result of the cache; `None`: it is off, or has not decided yet.
    pub(crate) cache_outcome: Option<CacheOutcome>,
    /// Maximum size of the request body in bytes, of the routes or the pool; `None`: any size.
    pub(crate) max_body: Option<u64>,
    /// Value of the `Set-Cookie` field that tells the client the node of its session.
    pub(crate) cookie: Option<Vec<u8>>,
    /// Values of the `Set-Cookie` fields of the authorization servers that have accepted the request.
    pub(crate) authorization_cookies: Vec<Vec<u8>>,
    /// Region of the client, determined on first use. `None` if it is unknown.
    region: OnceCell<Option<RegionName>>,
    /// Concurrency permits, which are held while the request is active.
    pub(crate) permits: Vec<ConcurrencyPermit>,
    pub(crate) values: TemplateValues,
}

/// The values for placeholders that are not in the head of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct TemplateValues {
    /// Random bits; 0 if no route matches.
    pub(crate) request_id: [u64; 2],
    pub(crate) port: u16,
    pub(crate) client_certificate: Option<Arc<[u8]>>,
}

impl Default for RoutingResult {
    fn default() -> Self {
        Self {
            decision: RouteDecision::default(),
            client: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            client_scheme: None,
            target: None,
            edits_request: false,
            edits_response: false,
            lacks_claims: false,
            has_logins: false,
            requires_authorization: false,
            grants: Vec::new(),
            fallback_protections: Vec::new(),
            added_protections: Vec::new(),
            is_ambiguous: false,
            is_preflight: false,
            is_mirrored: false,
            is_forwarded: false,
            cache_outcome: None,
            max_body: None,
            cookie: None,
            authorization_cookies: Vec::new(),
            region: OnceCell::new(),
            permits: Vec::new(),
            values: TemplateValues::default(),
        }
    }
}

impl RoutingResult {
    /// Returns the part of the result that is needed to send the request to a node.
    pub(crate) fn copy_for_fetch(&self) -> Self {
        Self {
            decision: self.decision.clone(),
            client: self.client,
            client_scheme: self.client_scheme,
            target: self.target.clone(),
            edits_request: self.edits_request,
            region: self.region.clone(),
            values: self.values.clone(),
            ..Self::default()
        }
    }

    /// Returns the maximum size of the request body at a pool: that of the routes, or else that of the pool.
    pub(crate) fn max_body_at(&self, view: &View, pool: &PoolName) -> Option<u64> {
        self.max_body.or_else(|| view.pool(pool)?.settings().max_body)
    }

    /// Returns the value of a setting in the last matching route that has it.
    pub(crate) fn last_setting<T>(&self, setting: impl Fn(&Actions) -> Option<T>) -> Option<T> {
        let mut last_first = self.decision.entries().rev();
        last_first.find_map(|entry| setting(&entry.route.then))
    }

    /// Returns the time that a node may take for the head of its response.
    pub(crate) fn response_timeout(&self, picked: &PickedNode) -> Duration {
        let route_setting = self.last_setting(|then| then.response_timeout);
        route_setting.unwrap_or(picked.pool().settings().response_timeout)
    }

    /// Matches a request, with the claims of its token if they are known, against the routes of a view.
    pub(crate) fn match_routes(
        context: RoutingContext<'_>,
        listener: &OpenListener,
        request: &RequestHead,
        claims: Option<&Claims>,
        rng: &mut Rng,
    ) -> Self {
        let RoutingContext { view, origin, geo, .. } = context;
        let (client, scheme) = origin.find_client(&request.fields, &listener.settings().trusted_proxies);
        let client_scheme = Some(scheme);
        if view.routes().is_empty() {
            return Self {
                client,
                client_scheme,
                ..Self::default()
            };
        }

        let server_name = origin.has_server_name.then(|| host_of(&request.authority));
        let mut facts = HttpRequestFacts {
            context: Some(context),
            server_name: server_name.map(Cow::Borrowed),
            claims,
            ..HttpRequestFacts::new(listener, request, client, scheme)
        };

        // A TLS passthrough route for the host of the request takes precedence. Otherwise a client could bypass that
        // route by connecting with another server name.
        let passed_through = find_passthrough(view, listener, origin.client.ip(), server_name, geo, rng);
        // The searches for protections below route the request again, and need the same random numbers.
        let rng_before = rng.clone();
        let decision = passed_through.unwrap_or_else(|| view.routes().find(&facts, rng).decision());

        let target = find_changed_target(&decision, &request.target);
        let leaves_folder = target.is_err();
        let target = target.unwrap_or_default();
        let sent_target = target.as_deref().unwrap_or(&request.target);
        let mut routed = Self {
            client,
            client_scheme,
            has_logins: !view.routes().identity_fields().is_empty(),
            is_ambiguous: leaves_folder,
            ..Self::from_decision(decision)
        };
        if view.routes().has_protections() || view.routes().has_limited_paths() {
            routed.complete_protections(view, &mut facts, sent_target, &rng_before);
        }

        routed.target = target;
        routed.lacks_claims = facts.lacks_claims.get();
        routed.region = facts.region;
        routed
    }

    /// Adds the protections and limits of what the request gets in the end, and notes whether its node may read another
    /// path. `target` is the one after the rewrites.
    fn complete_protections(&mut self, view: &View, facts: &mut HttpRequestFacts<'_>, target: &[u8], rng: &Rng) {
        let pools = ViewPools {
            view,
            listener: facts.listener,
        };
        let request = RoutedRequest {
            table: view.routes(),
            decision: &self.decision,
            facts: &*facts,
            target,
            pools: &pools,
            rng,
        };
        let limits = if view.routes().has_limited_paths() {
            request.find_missing_limits()
        } else {
            Vec::new()
        };
        // A limit alone is no reason to reject an ambiguous path.
        if !view.routes().has_protections() {
            return self.decision.before.extend(limits);
        }
        let missing = request.find_missing_protections();

        let readings = Readings {
            table: view.routes(),
            decision: &self.decision,
            added: &missing.of_request,
            pools: &pools,
            rng,
        };
        self.is_ambiguous = self.is_ambiguous || readings.is_ambiguous(facts, target);

        self.fallback_protections = missing.of_fallback;
        for protection in missing.of_request {
            self.add_protection(protection);
        }
        self.decision.before.extend(limits);
    }

    /// Creates a result with the fields that follow from the actions of the matching routes alone.
    #[inline]
    fn from_decision(decision: RouteDecision) -> Self {
        let any_route = |has_action: fn(&Actions) -> bool| decision.routes().any(|route| has_action(&route.then));
        Self {
            edits_request: any_route(|then| !then.request_fields.is_empty()),
            edits_response: any_route(|then| !then.answer_fields.is_empty() || !then.success_fields.is_empty()),
            requires_authorization: any_route(|then| then.check.is_some() || then.login.is_some()),
            is_mirrored: any_route(|then| then.mirror.is_some()),
            max_body: find_max_body(&decision),
            decision,
            ..Self::default()
        }
    }

    /// Returns true if the request would get around the client certificates of another listener.
    #[inline]
    pub(crate) fn lacks_client_certificate(
        &self,
        listener: &OpenListener,
        request: &RequestHead,
        shared_tls: &SharedTls,
    ) -> bool {
        let settings = listener.settings();
        let Protocol::Http(HttpSettings {
            certificate_guard: Some(guard),
            ..
        }) = &settings.protocol
        else {
            return false;
        };

        let facts = self.facts(listener, request);
        let Some(head) = facts.head() else { return true };
        let request = ListenerRequest {
            decision: &self.decision,
            head,
            listener_pool: &settings.pool,
            has_tls: settings.tls.is_some(),
        };
        guard.refuses(request, shared_tls)
    }

    /// Makes the request pass the protections of the `fallback` file too.
    pub(crate) fn protect_fallback(&mut self) {
        for protection in std::mem::take(&mut self.fallback_protections) {
            self.add_protection(protection);
        }
    }

    /// Adds a route that protects the page or the file which the request gets.
    fn add_protection(&mut self, protection: Protection) {
        let then = &protection.entry.route.then;
        if then.rejects() {
            self.decision.end = Some(protection.entry);
            // The refusal is the answer for every reading of the path.
            self.is_ambiguous = false;
        } else if lacks_protection(&self.decision, then) {
            self.requires_authorization = true;
            self.decision.before.push(Arc::new(protection.entry.to_protection()));
            self.added_protections.push(protection);
        }
    }

    /// Returns the target about which the authorization server of a route is asked: the one that the route protects.
    pub(crate) fn protected_target<'a>(&'a self, entry: &RouteEntry, request: &'a RequestHead) -> &'a [u8] {
        let added = self
            .added_protections
            .iter()
            .find(|protection| protection.entry.route.name == entry.route.name);
        added.map_or(&request.target, |protection| &protection.target)
    }

    /// Returns the scheme that the client uses. Until the request is routed, it is that of the listener.
    pub(crate) fn scheme(&self, listener: &OpenListener) -> Scheme {
        self.client_scheme.unwrap_or_else(|| listener.settings().scheme())
    }

    /// Returns the properties of the request for the templates of routes.
    pub(crate) fn facts<'a>(&'a self, listener: &'a OpenListener, request: &'a RequestHead) -> HttpRequestFacts<'a> {
        HttpRequestFacts {
            values: Some(&self.values),
            ..HttpRequestFacts::new(listener, request, self.client, self.scheme(listener))
        }
    }

    /// Returns the region of the client. `None` means that it is unknown, and the client counts as being in the region
    /// of this peer.
    pub(crate) fn region(&self, context: RoutingContext<'_>, request: &RequestHead) -> Option<&RegionName> {
        self.region
            .get_or_init(|| context.find_region(request, self.client))
            .as_ref()
    }

    /// Returns true if a copy of the request body is kept while the body is sent, for another node or a mirror.
    pub(crate) fn keeps_body_copy(&self, request: &RequestHead) -> bool {
        request.length != Length::None && (request.method.is_idempotent() || self.is_mirrored)
    }

    /// Returns the path and query for the node.
    pub(crate) fn target_for_node<'a>(&'a self, request: &'a RequestHead) -> &'a [u8] {
        self.target.as_deref().unwrap_or(&request.target)
    }

    /// Returns the security headers for the response.
    pub(crate) fn security_headers(&self, settings: &HttpSettings) -> SecurityHeaders {
        let route_setting = self.last_setting(|then| then.security_headers);
        route_setting.unwrap_or(settings.security_headers)
    }
}

/// Returns the maximum size of a request body. The limit of a site counts, and else the last one.
fn find_max_body(decision: &RouteDecision) -> Option<u64> {
    let limits = decision
        .routes()
        .filter_map(|route| Some((route.site.is_some(), route.then.max_body?)));
    limits.max_by_key(|(is_of_site, _)| *is_of_site).map(|(_, bytes)| bytes)
}

/// Returns the path and query for the node, if rewrites or dot segments make them differ from those of the client.
fn find_changed_target(decision: &RouteDecision, client_target: &[u8]) -> Result<Option<Vec<u8>>, CaptureError> {
    let resolved = resolve_dot_segments(client_target);
    if let Some(rewritten) = rewrite_target(decision, &resolved)? {
        return Ok(Some(rewritten));
    }

    match resolved {
        Cow::Borrowed(_) => Ok(None),
        Cow::Owned(target) => Ok(Some(target)),
    }
}

/// The pools of a view, for the requests of one listener.
struct ViewPools<'a> {
    view: &'a View,
    listener: &'a OpenListener,
}

impl Pools for ViewPools<'_> {
    fn of_listener(&self) -> &PoolName {
        self.listener.current_pool_name(self.view)
    }

    fn of_node(&self, node: &NodeId) -> Option<&PoolName> {
        self.view.node(node).map(|(pool, _)| &pool.settings().name)
    }

    fn share_address(&self, one: &PoolName, other: &PoolName) -> bool {
        let addresses = |name| {
            let nodes = self.view.pool(name).into_iter().flat_map(|pool| &pool.settings().nodes);
            nodes.map(|node| node.address.server())
        };
        let of_other: HashSet<_> = addresses(other).collect();
        addresses(one).any(|address| of_other.contains(&address))
    }
}

/// The properties of an HTTP request that routes match.
pub(crate) struct HttpRequestFacts<'a> {
    listener: &'a OpenListener,
    request: &'a RequestHead,
    client: IpAddr,
    scheme: Scheme,
    server_name: Option<Cow<'a, [u8]>>,
    authority: Cow<'a, [u8]>,
    path: Cow<'a, [u8]>,
    claims: Option<&'a Claims>,
    /// Set when a route asks for a claim while `claims` is `None`.
    lacks_claims: Cell<bool>,
    /// Sources for the region of the client. Only set while routes are matched.
    context: Option<RoutingContext<'a>>,
    /// Only set after that.
    values: Option<&'a TemplateValues>,
    region: OnceCell<Option<RegionName>>,
}

/// The surroundings of a request that determine its routes and the region of its client.
#[derive(Clone, Copy)]
pub(crate) struct RoutingContext<'a> {
    pub(crate) view: &'a View,
    pub(crate) settings: &'a HttpSettings,
    pub(crate) origin: RequestOrigin,
    pub(crate) geo: &'a GeoCell,
}

impl RoutingContext<'_> {
    /// Returns the region of a client: from its address, or else from the region header of a trusted proxy.
    fn find_region(&self, request: &RequestHead, client: IpAddr) -> Option<RegionName> {
        if let Some(region) = find_address_region(self.view.regions(), self.geo, client) {
            return Some(region.clone());
        }
        if !self.origin.trusted {
            return None;
        }

        let name = self.settings.region_header.as_ref()?;
        let value = request.fields.first_value(name.as_str().as_bytes())?;
        let text = std::str::from_utf8(value).ok()?;
        text.trim().to_ascii_lowercase().parse().ok()
    }
}

impl<'a> HttpRequestFacts<'a> {
    fn new(listener: &'a OpenListener, request: &'a RequestHead, client: IpAddr, scheme: Scheme) -> Self {
        Self {
            listener,
            request,
            client,
            scheme,
            server_name: None,
            authority: Cow::Borrowed(&request.authority),
            path: path::normalize(path::without_query(&request.target)),
            claims: None,
            lacks_claims: Cell::new(false),
            context: None,
            values: None,
            region: OnceCell::new(),
        }
    }
}

impl RequestFacts for HttpRequestFacts<'_> {
    fn listener(&self) -> &ListenerName {
        &self.listener.settings().name
    }

    fn scheme(&self) -> Scheme {
        self.scheme
    }

    fn server_name(&self) -> Option<&[u8]> {
        self.server_name.as_deref()
    }

    fn client(&self) -> IpAddr {
        self.client
    }

    fn is_listed(&self, list: &ListName) -> bool {
        self.context
            .is_some_and(|context| context.view.client_lists().contains(list, self.client))
    }

    fn has_claim(&self, name: &str, matches: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        self.lacks_claims.set(self.claims.is_none());
        self.claims
            .is_some_and(|claims| claims.values(name).iter().any(|value| matches(value.as_bytes())))
    }

    fn region(&self) -> Option<&RegionName> {
        let context = self.context?;
        let region = self
            .region
            .get_or_init(|| context.find_region(self.request, self.client));
        Some(region.as_ref().unwrap_or(context.view.regions().own()))
    }

    fn now(&self) -> Timestamp {
        sys::wall_timestamp()
    }

    fn head(&self) -> Option<RequestTarget<'_>> {
        let RequestHead { method, target, .. } = self.request;
        Some(RequestTarget {
            method: method.as_bytes(),
            authority: &self.authority,
            target,
            path: &self.path,
        })
    }

    fn field_value(&self, name: &str) -> Option<&[u8]> {
        self.request.fields.first_value(name.as_bytes())
    }

    fn port(&self) -> u16 {
        self.values.map_or(0, |values| values.port)
    }

    fn request_id(&self) -> u128 {
        let [high, low] = self.values.map_or([0; 2], |values| values.request_id);
        u128::from(high) << 64 | u128::from(low)
    }

    fn client_certificate(&self) -> Option<&[u8]> {
        self.values?.client_certificate.as_deref()
    }

    fn has_field(&self, name: &str, matches: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        let fields = self.request.fields.iter();
        // Programs that get fields as variables (CGI, WSGI) treat `x_tier` as `x-tier`. This must not bypass a
        // condition.
        fields
            .filter(|field| eq_ignore_case_and_separator(field.name, name.as_bytes()))
            .any(|field| matches(field.value))
    }
}
