//! Explains how a request would be handled, with the same code that handles real requests: its head is parsed, it is
//! routed and a node is picked, but nothing is sent.

mod request;

use std::net::IpAddr;
use std::sync::Arc;

use evenkeel_core::geo::GeoCell;
use evenkeel_core::model::{
    ListenerName, ListenerRole, NodeId, PoolName, ProxyHeaderError, RegionName, RouteName, Scheme,
};
use evenkeel_core::rate_limit::Limiter;
use evenkeel_core::route::{Destination, RouteEntry};
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::tls::SharedTls;
use evenkeel_core::view::{PickContext, PickRequest, UnavailableError, View, ViewCell};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::request::explain_request;
use super::attempts::is_healthy;
use super::listen::Listeners;
use super::request_limits::RouteLimitStatus;
use super::settings::Protocol;
use super::sticky::CookieKeysCell;
use super::tcp::routing::find_passthrough;
use super::upstream_target::UpstreamTarget;
use crate::forward_proxy::parse_destination;
use crate::http::h1::head::parse_request;
use crate::http::message::RequestHead;
use crate::listen::OpenListener;
use crate::request_limits;
use crate::tcp::pick_inputs::TcpPickInputs;
use crate::tcp::routing::{client_region, match_proxy_routes, match_routes};
use crate::upstream_target::RouteAction;

pub use crate::http::static_files::explain::{FileFinding, FileRequest};

/// A request or connection to explain.
#[derive(Clone, Debug)]
pub struct ExplainRequest {
    /// The listener that receives the request. `None`: the first listener that accepts it, preferably one with this
    /// scheme.
    pub listener: Option<ListenerName>,
    /// The scheme of the request's URL.
    pub scheme: Option<Scheme>,
    /// The request head: request line, `Host` and other fields, each ended by CR LF, and an empty line. `None`: a
    /// connection that is not HTTP.
    pub head: Option<Vec<u8>>,
    /// The address of the sender, or of the client that `proxy` names.
    pub from: IpAddr,
    /// The proxy that opens the connection with a PROXY header.
    pub proxy: Option<IpAddr>,
    /// The name that the client requests in its TLS handshake.
    pub server_name: Option<Arc<str>>,
}

/// The explanation of how a request would be handled.
#[derive(Debug)]
pub struct Explanation {
    /// The view of the nodes on which the explanation is based.
    pub view: Arc<View>,
    /// The listener that receives the request.
    pub listener: ListenerName,
    /// The address of the client: the sender, or the address that a trusted proxy reports.
    pub client: IpAddr,
    /// The region that the client belongs to.
    pub client_region: RegionName,
    /// The routes that apply to the request, in order.
    pub routes: Vec<Arc<RouteEntry>>,
    /// The state of the limits of these routes for the client, in the order in which they are checked. The request did
    /// not count against them.
    pub limits: Vec<RouteLimitStatus>,
    /// The final action, unless a limit rejects the request; see [`Self::rejection`].
    pub end: ExplainedAction,
}

/// The final action for a request.
#[derive(Debug)]
pub enum ExplainedAction {
    /// The listener rejects the head: the status and the reason.
    Malformed(u16, &'static str),
    /// The client is redirected: the status and the location.
    Redirect(u16, String),
    /// The peer responds with this status.
    Answer(u16),
    /// The peer reports its own health, at `health_path` of the listener.
    Health,
    /// The peer rejects the request with this status.
    Refuse(u16),
    /// The listener rejects a request that another listener protects: the status and the reason.
    Protected(u16, &'static str),
    /// The peer resets the connection, which is not HTTP.
    Reset,
    /// The listener closes the connection because of its PROXY header.
    Close(ProxyHeaderError),
    /// The peer rejects the request or connection, because its client is banned.
    Banned,
    /// The peer responds with 503, because the host is in maintenance.
    Maintenance,
    /// The peer shows its dashboard.
    Dashboard,
    /// The API of the peer responds, and checks a token in place of the login of the dashboard.
    Api,
    /// The listener decrypts the connection, and routes each of its requests.
    Decrypt,
    /// The peer connects the client of a proxy listener to its destination, without an exit.
    Direct,
    /// The peer serves a file from a folder, or responds that there is none.
    File(FileRequest),
    /// The request is forwarded to a node of this pool.
    Forward {
        /// The pool whose node gets the request.
        pool: PoolName,
        /// The PostgreSQL role of the listener.
        role: Option<ListenerRole>,
        /// True if the connection is forwarded without being decrypted.
        is_passthrough: bool,
        /// The path and query that the node gets; `None`: the connection is not HTTP.
        target: Option<String>,
        /// The node that was picked this time, or the reason why there is none.
        pick: Result<NodeId, UnavailableError>,
        /// The regions that were tried, in order; empty if regions make no difference.
        regions: Vec<RegionName>,
        /// The node of the client's session; `None`: the request has no session.
        home: Option<NodeId>,
        /// The pool that gets the request if this one fails.
        fallback: Option<PoolName>,
        /// The node to which the request is sent if the picked node does not respond, or the reason why it stays there.
        /// `None`: no node was picked, or the connection is not HTTP.
        retry: Option<Result<NodeId, NoRetryReason>>,
    },
}

/// The reason why a request is not sent to another node if its node does not respond.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NoRetryReason {
    /// The pool has `avoid_silent_nodes = false`.
    Disabled,
    /// The pool has `retries = 0`.
    NoRetries,
    /// The method is not GET, HEAD or OPTIONS, and the node may still carry out the request.
    Method,
    /// The body is too long to be kept for a retry.
    Body,
    /// Every other node is at its connection limit. The request is sent to the first one that has a free slot.
    Full,
    /// No other node is available.
    NoOtherNode,
}

/// The reason why a request cannot be explained.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ExplainError {
    /// No listener of this peer has the requested name.
    #[error("there is no listener {0}")]
    NoListener(ListenerName),
    /// The requested listener has another protocol.
    #[error("listener {0} accepts only {1}")]
    OtherProtocol(ListenerName, &'static str),
    /// The listener would take a PROXY header for data of the client.
    #[error("listener {0} reads no PROXY header")]
    NoProxyProtocol(ListenerName),
    /// No listener of this peer accepts the protocol.
    #[error("no listener of this peer accepts {0}")]
    NoneTakes(&'static str),
}

/// Explains requests to the listeners of a peer.
#[derive(Clone, Debug)]
pub struct Explainer {
    listeners: watch::Receiver<Listeners>,
    view: ViewCell,
    beside: ExplainContext,
}

/// The data that is needed to explain a request, apart from the listeners and the view.
#[derive(Clone, Debug)]
pub struct ExplainContext {
    /// The keys of session cookies.
    pub cookie_keys: CookieKeysCell,
    /// The locations of IP addresses.
    pub geo: GeoCell,
    /// The counters of rate limits and concurrency limits.
    pub limiter: Arc<Limiter>,
    /// The hosts that are in maintenance.
    pub maintenance: evenkeel_core::route::MaintenanceCell,
    /// The certificates of the cluster.
    pub shared_tls: SharedTls,
}

impl Explainer {
    /// Creates an explainer that reads the current listeners and view.
    pub fn new(listeners: watch::Receiver<Listeners>, view: ViewCell, beside: ExplainContext) -> Self {
        Self {
            listeners,
            view,
            beside,
        }
    }

    /// Explains how this request would be handled now. The picked node is one of several possible ones: it depends on
    /// chance and rotation, as for real requests.
    pub fn explain(&self, question: &ExplainRequest, rng: &mut Rng) -> Result<Explanation, ExplainError> {
        use ExplainedAction::{Banned, Close, Health, Malformed};
        let explanation = self.explain_without_bans(question, rng)?;
        let is_banned = explanation.view.client_lists().banned.contains(explanation.client);
        if is_banned && !matches!(explanation.end, Close(_) | Health | Malformed(..)) {
            return Ok(Explanation {
                routes: Vec::new(),
                limits: Vec::new(),
                end: Banned,
                ..explanation
            });
        }
        Ok(explanation)
    }

    /// Explains how a listener would handle the request or connection in `question` if its client is not banned.
    fn explain_without_bans(&self, question: &ExplainRequest, rng: &mut Rng) -> Result<Explanation, ExplainError> {
        let listener = &self.choose_listener(question)?;
        let settings = listener.settings();
        if question.proxy.is_some() && !settings.proxy_protocol {
            return Err(ExplainError::NoProxyProtocol(settings.name.clone()));
        }

        let view = self.view.load();
        let client = question.from.to_canonical();
        let server_name = question.server_name.as_deref().map(str::as_bytes);
        let is_passed_through = find_passthrough(&view, listener, client, server_name, &self.beside.geo, rng).is_some();

        if let Some(end) = find_end_before_routes(listener, question, is_passed_through) {
            let client_region = self.region_of(client).unwrap_or_else(|| view.regions().own().clone());
            return Ok(Explanation {
                view,
                listener: settings.name.clone(),
                client,
                client_region,
                routes: Vec::new(),
                limits: Vec::new(),
                end,
            });
        }

        let is_decrypted = !is_passed_through;
        let explanation = match (&settings.protocol, &question.head) {
            (Protocol::Http(http), Some(head)) if is_decrypted => {
                explain_request(listener, http, view, &self.beside, head, question.from, rng)
            }
            _ => explain_connection(listener, is_decrypted, view, &self.beside, question, rng),
        };
        Ok(explanation)
    }

    /// Returns the region of a client address, if the catalog or the GeoIP file has one.
    pub fn region_of(&self, client: IpAddr) -> Option<RegionName> {
        client_region(&self.view.load(), &self.beside.geo, client)
    }

    /// Returns the listener that the question names. Without a name, chooses among the listeners for the protocol, in
    /// this order: one that routes a TLS handshake by its server name, one with the same scheme, or the first one.
    fn choose_listener(&self, question: &ExplainRequest) -> Result<Arc<OpenListener>, ExplainError> {
        let listeners = self.listeners.borrow();
        let protocol = if question.head.is_some() { "http" } else { "tcp" };

        // A server name without a request describes a TLS handshake, which every listener with TLS accepts.
        let is_handshake = question.head.is_none() && question.server_name.is_some();
        let accepts = |listener: &OpenListener| {
            protocol_name(listener) == protocol || (is_handshake && listener.settings().tls.is_some())
        };

        if let Some(name) = &question.listener {
            let Some(named) = listeners.iter().find(|listener| listener.settings().name == *name) else {
                return Err(ExplainError::NoListener(name.clone()));
            };
            if !accepts(named) && protocol_name(named) != "proxy" {
                return Err(ExplainError::OtherProtocol(name.clone(), protocol_name(named)));
            }
            return Ok(Arc::clone(named));
        }

        let candidates = || listeners.iter().filter(|listener| accepts(listener));
        if is_handshake {
            let view = self.view.load();
            let routes_by_name =
                candidates().find(|listener| view.routes().needs_server_name(&listener.settings().name));
            if let Some(listener) = routes_by_name {
                return Ok(Arc::clone(listener));
            }
        }

        let default_scheme = is_handshake.then_some(Scheme::Https);
        if let Some(scheme) = question.scheme.or(default_scheme)
            && let Some(listener) = candidates().find(|listener| listener.settings().scheme() == scheme)
        {
            return Ok(Arc::clone(listener));
        }

        let first = candidates().next();
        first.map(Arc::clone).ok_or(ExplainError::NoneTakes(protocol))
    }
}

/// Returns the action for traffic whose explanation ends before the routes; `None`: the routes decide.
fn find_end_before_routes(
    listener: &OpenListener,
    question: &ExplainRequest,
    is_passed_through: bool,
) -> Option<ExplainedAction> {
    let settings = listener.settings();
    let sender = question.proxy.unwrap_or(question.from);
    let expects_proxy_header = settings.proxy_protocol && settings.trusts(sender);
    let has_proxy_header = question.proxy.is_some();
    if expects_proxy_header && !has_proxy_header {
        return Some(ExplainedAction::Close(ProxyHeaderError::Missing));
    }
    if has_proxy_header && !expects_proxy_header {
        return Some(ExplainedAction::Close(ProxyHeaderError::Untrusted));
    }
    if settings.proxy_protocol_required && !has_proxy_header {
        return Some(ExplainedAction::Reset);
    }

    match &settings.protocol {
        // The question is only about a TLS handshake, so there is no request to route.
        Protocol::Http(_) if question.head.is_none() && !is_passed_through => Some(ExplainedAction::Decrypt),
        Protocol::Proxy(proxy) if !proxy.admits(question.from.to_canonical()) => Some(ExplainedAction::Reset),
        _ => None,
    }
}

fn protocol_name(listener: &OpenListener) -> &'static str {
    match listener.settings().protocol {
        Protocol::Http(_) => "http",
        Protocol::Tcp(_) => "tcp",
        Protocol::Proxy(_) => "proxy",
    }
}

/// The request or connection for which forwarding is explained.
enum ExplainedTraffic {
    /// A request with this path and query, and the reason why it always stays at its node.
    Request(String, Option<NoRetryReason>),
    /// A connection from a listener with this role.
    Connection(Option<ListenerRole>),
}

/// Explains which node of the pool would get the traffic, and for an HTTP request, which node would get its retry.
fn explain_forward(
    view: &View,
    upstream: &UpstreamTarget<'_>,
    ask: PickContext,
    region: Option<&RegionName>,
    traffic: ExplainedTraffic,
    rng: &mut Rng,
) -> ExplainedAction {
    let (role, target, no_retry_reason) = match traffic {
        ExplainedTraffic::Request(target, no_retry_reason) => (None, Some(target), no_retry_reason),
        ExplainedTraffic::Connection(role) => (role, None, None),
    };

    let pick_request = PickRequest {
        role,
        ..upstream.pick_request(ask, region)
    };
    let is_http = target.is_some();
    let (pick, retry) = match view.rehearse_with_retry(&pick_request, is_healthy, rng) {
        Ok((node, second_pick)) if is_http => {
            let retry = match no_retry_reason {
                Some(reason) => Err(reason),
                None => second_pick.map_err(|error| match error {
                    UnavailableError::Full => NoRetryReason::Full,
                    _ => NoRetryReason::NoOtherNode,
                }),
            };
            (Ok(node), Some(retry))
        }
        // A connection that is not HTTP stays at its node.
        Ok((node, _)) => (Ok(node), None),
        Err(error) => (Err(error), None),
    };

    ExplainedAction::Forward {
        pool: upstream.pool.clone().into_owned(),
        role,
        is_passthrough: upstream.is_passthrough,
        target,
        pick,
        home: view.home_of_session(&pick_request).cloned(),
        regions: view.region_order(&pick_request).into_iter().cloned().collect(),
        fallback: upstream.fallback.map(|fallback| fallback.pool.clone()),
        retry,
    }
}

impl Explanation {
    /// Returns the name of the route that determined the final action; `None`: the listener did.
    pub fn ending_route(&self) -> Option<&RouteName> {
        if matches!(self.end, ExplainedAction::Protected(..)) {
            return None;
        }
        self.routes
            .last()
            .map(|entry| &entry.route)
            .filter(|route| route.then.end.is_some())
            .map(|route| &route.name)
    }

    /// Returns the route whose limit rejects the request, and what the peer does then; `None`: no limit is reached.
    pub fn rejection(&self) -> Option<(&RouteName, ExplainedAction)> {
        let (route, status) = self
            .limits
            .iter()
            .find_map(|limit| Some((&limit.route, limit.refuses?)))?;

        // TCP has no message for a rejection.
        let is_tcp = matches!(
            self.end,
            ExplainedAction::Reset | ExplainedAction::Forward { target: None, .. }
        );
        let action = if is_tcp {
            ExplainedAction::Reset
        } else {
            ExplainedAction::Refuse(status)
        };
        Some((route, action))
    }
}

/// Explains how a listener would handle a connection that is not HTTP.
fn explain_connection(
    listener: &OpenListener,
    is_decrypted: bool,
    view: Arc<View>,
    ExplainContext { geo, limiter, .. }: &ExplainContext,
    question: &ExplainRequest,
    rng: &mut Rng,
) -> Explanation {
    let client = question.from.to_canonical();
    let server_name = question.server_name.as_deref().map(str::as_bytes);
    let destination = match listener.settings().protocol {
        Protocol::Proxy(_) => find_destination(question),
        Protocol::Http(_) | Protocol::Tcp(_) => None,
    };

    let role = listener.settings().role();
    let client_region = client_region(&view, geo, client);
    // An explained connection has no MQTT client id.
    let inputs = TcpPickInputs {
        client,
        client_id: None,
        role,
    };

    let decision = match &destination {
        Some(destination) => match_proxy_routes(&view, listener, client, destination, geo, rng),
        None => match_routes(&view, listener, is_decrypted, client, server_name, geo, rng),
    };
    let end = decision.end.as_ref().and_then(|entry| entry.route.then.end.as_ref());
    let action = match RouteAction::from_route_end(end, &listener.settings().pool, &view) {
        Some(RouteAction::Forward(target)) => explain_forward(
            &view,
            &target,
            inputs.pick_context(&target.pool, &view),
            client_region.as_ref(),
            ExplainedTraffic::Connection(role),
            rng,
        ),
        Some(RouteAction::Direct(_)) if destination.is_some() => ExplainedAction::Direct,
        Some(RouteAction::Refuse(status)) if destination.is_some() => ExplainedAction::Refuse(status),
        _ => ExplainedAction::Reset,
    };

    let routes = decision.before.iter().chain(&decision.end).map(Arc::clone).collect();
    let limits = request_limits::limit_statuses(limiter, &decision, client, |_| None, sys::now());
    let client_region = client_region.unwrap_or_else(|| view.regions().own().clone());
    Explanation {
        listener: listener.settings().name.clone(),
        client,
        client_region,
        routes,
        limits,
        end: action,
        view,
    }
}

/// Returns the destination that a client of a proxy listener has for the URL in a question.
fn find_destination(question: &ExplainRequest) -> Option<Destination> {
    let mut request = RequestHead::default();
    parse_request(question.head.as_ref()?, false, &mut request).ok()?;
    let url = format!(
        "{}://{}",
        question.scheme?.as_str(),
        String::from_utf8_lossy(&request.authority)
    );
    Some(Destination {
        address: parse_destination(&url)?,
        exit_region: None,
    })
}
