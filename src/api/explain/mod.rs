//! `GET /api/v1/explain`: how a request would be routed, and why.

pub(crate) mod command;
pub(crate) mod page;
pub(crate) mod text;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use evenkeel_core::balance::score::HealthRating;
use evenkeel_core::model::{
    ListenerName, ListenerRole, NodeId, PeerId, PoolName, ProxyVersion, RegionName, Scheme, parse_server_name,
};
use evenkeel_core::sys::Rng;
use evenkeel_core::view::{NodeRank, RankReason, RankedNode, UnavailableError};
use evenkeel_proxy::explain::{ExplainError, ExplainRequest, ExplainedAction, Explanation, NoRetryReason};
use evenkeel_proxy::request_limits::{LimitUsage, RouteLimitStatus};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::operation::error::ApiError;
use super::operation::list::QueryParams;
use crate::peer::Handles;

/// Maximum number of headers of the request to explain.
const FIELDS_MAX: usize = 64;

/// `GET /api/v1/explain?url=&method=&from=&header=Name:Value&listener=&server_name=&proxy=`: explains how a request
/// would be routed.
pub(crate) async fn explain(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let names = ["url", "method", "from", "header", "listener", "server_name", "proxy"];
    let params = QueryParams::from_uri_with_repeated(&uri, &names, &["header"])?;
    let (proxy, server_name) = (params.parse_client_ip("proxy")?, requested_server_name(&params)?);
    let from = params.parse_client_ip("from")?.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let listener: Option<ListenerName> = match params.get("listener") {
        None => None,
        Some(text) => Some(text.parse().map_err(|error| {
            ApiError::bad_query(
                format!("Invalid value {text:?} for \"listener\": {error}"),
                "`evenkeel status` or GET /api/health/detailed lists all listeners.",
            )
        })?),
    };
    let head = match params.get("url") {
        Some(url) => Some(build_request_head(url, params.get("method").unwrap_or("GET"), &params.get_all("header"))?),
        None if listener.is_some() || server_name.is_some() => None,
        None => {
            return Err(ApiError::bad_query(
                "Query parameter \"url\" is missing",
                "Set it to a full URL, such as http://shop.example/cart. For a TCP connection, set listener instead.",
            ));
        }
    };
    let scheme = params.get("url").map(url_scheme);
    let question = ExplainRequest { listener, scheme, head, from, proxy, server_name };
    let answer = handles.explainer.explain(&question, &mut Rng::new());
    let answer = answer.map_err(|why| match &why {
        ExplainError::NoListener(name) => ApiError::unknown(
            "listener",
            name.as_str(),
            handles.listeners.now().iter().map(|listener| listener.name.as_str()),
        ),
        ExplainError::OtherProtocol(..) => ApiError::rejected(
            StatusCode::BAD_REQUEST,
            "other_protocol",
            why.to_string(),
            "For an HTTP listener, add the URL of the request. For a TCP listener, leave the URL out.",
        ),
        ExplainError::NoProxyProtocol(_) => ApiError::rejected(
            StatusCode::BAD_REQUEST,
            "other_protocol",
            why.to_string(),
            "Leave the proxy out, or set proxy_protocol = true in the listener.",
        ),
        ExplainError::NoneTakes(_) => ApiError::rejected(
            StatusCode::NOT_FOUND,
            "no_listener",
            why.to_string(),
            "Use a peer that has such a listener.",
        ),
    })?;
    let warnings = Vec::from_iter(describe_missing_certificate(&handles, params.get("url"), &question, &answer));
    Ok(Json(ExplainResponse { warnings, ..ExplainResponse::from_explanation(&answer, &handles.id) }).into_response())
}

/// Describes a missing certificate for the host of a request that uses HTTPS at this peer, or is redirected there.
fn describe_missing_certificate(
    handles: &Handles,
    url: Option<&str>,
    question: &ExplainRequest,
    answer: &Explanation,
) -> Option<String> {
    let status = handles.settings.load_full()?;
    let listener = status.settings.proxy.listeners.iter().find(|listener| listener.name == answer.listener)?;
    let host_of = |url: &str| Some(encode_url(url).parse::<Uri>().ok()?.host()?.to_ascii_lowercase());
    let host = match &answer.end {
        _ if listener.tls.is_some() => question.server_name.as_deref()?.to_owned(),
        ExplainedAction::Redirect(_, to) if url_scheme(to).is_secure() && listener.trusted_proxies.is_empty() => {
            host_of(to).filter(|host| url.and_then(host_of).as_ref() == Some(host))?
        }
        _ => return None,
    };
    let reason = status.settings.describe_missing_certificate(&handles.catalog.applied().catalog, &host)?;
    Some(format!("HTTPS fails, because {reason}"))
}

/// Returns the name that the client requests in its TLS handshake: the given one, or else the host of an HTTPS URL.
fn requested_server_name(params: &QueryParams) -> Result<Option<Arc<str>>, ApiError> {
    let Some(name) = params.get("server_name") else {
        let url = params.get("url").filter(|url| url_scheme(url).is_secure());
        return Ok(url.and_then(|url| parse_server_name(encode_url(url).parse::<Uri>().ok()?.host()?.as_bytes())));
    };
    let error = || ApiError::bad_query(format!("Invalid server name {name:?}"), "Use a name such as mail.example.com.");
    parse_server_name(name.as_bytes()).map(Some).ok_or_else(error)
}

/// Returns the URL as a client would send it: an empty path becomes `/`, and other characters than printable ASCII are
/// percent-encoded (RFC 3986 section 2.1).
fn encode_url(url: &str) -> String {
    let mut sent = String::with_capacity(url.len());
    for byte in url.bytes() {
        match byte {
            b'!'..=b'~' => sent.push(char::from(byte)),
            _ => sent.push_str(&format!("%{byte:02X}")),
        }
    }
    let authority = sent.find("://").map_or(0, |at| at + 3);
    if let Some(question) = sent[authority..].find(['/', '?']).filter(|at| sent[authority + at..].starts_with('?')) {
        sent.insert(authority + question, '/');
    }
    sent
}

/// Returns the scheme of a URL. Its case does not matter (RFC 3986 section 3.1).
fn url_scheme(url: &str) -> Scheme {
    let is_https = url.get(..6).is_some_and(|begin| begin.eq_ignore_ascii_case("https:"));
    if is_https { Scheme::Https } else { Scheme::Http }
}

/// Returns the request head for a URL.
fn build_request_head(url: &str, method: &str, fields: &[&str]) -> Result<Vec<u8>, ApiError> {
    const HINT: &str = "Use a full URL, such as http://shop.example/cart.";
    let parsed: Uri =
        encode_url(url).parse().map_err(|error| ApiError::bad_query(format!("Invalid URL {url:?}: {error}"), HINT))?;
    let Some(authority) = parsed.authority() else {
        return Err(ApiError::bad_query(format!("URL {url:?} has no host"), HINT));
    };
    if !matches!(parsed.scheme_str(), Some("http" | "https")) {
        return Err(ApiError::bad_query(format!("URL {url:?} does not begin with http:// or https://"), HINT));
    }
    if fields.len() > FIELDS_MAX {
        return Err(ApiError::bad_query(format!("More than {FIELDS_MAX} headers"), "Use fewer headers."));
    }
    let target = parsed.path_and_query().map_or("/", |target| target.as_str());
    let mut head = format!("{method} {target} HTTP/1.1\r\nHost: {authority}\r\n");
    for field in fields {
        let Some((name, value)) = field.split_once(':').filter(|_| !field.contains(char::is_control)) else {
            return Err(ApiError::bad_query(
                format!("Invalid header {field:?}"),
                "Use Name:Value, such as Accept:text/html.",
            ));
        };
        head.push_str(&format!("{}: {}\r\n", name.trim(), value.trim()));
    }
    head.push_str("\r\n");
    if method.is_empty() || method.contains(|c: char| !c.is_ascii_graphic()) {
        return Err(ApiError::bad_query(format!("Invalid method {method:?}"), "Use a method such as GET."));
    }
    Ok(head.into_bytes())
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Explanation")]
pub(crate) struct ExplainResponse<'a> {
    /// The peer whose state was used.
    peer: &'a PeerId,
    listener: &'a ListenerName,
    client: IpAddr,
    client_region: &'a RegionName,
    /// The routes that apply, in order.
    routes: Vec<MatchedRouteResponse<'a>>,
    /// The route that decides what happens to the request: the one whose limit rejects it, or else the last one. `null`
    /// if the listener decides.
    ended_by: Option<&'a str>,
    /// The limits of these routes, in the order in which they are checked. This request does not count toward them.
    limits: Vec<Value>,
    /// Result of routing the request. If a limit rejects the request, `action` is `refuse` with the `status` of the
    /// limit, or `reset` if it is not HTTP, and `node` is `null`. The other fields show where it would go otherwise.
    end: Value,
    /// The version of the PROXY header that the node gets, `v1` or `v2`; `null` if it gets none.
    proxy_protocol: Option<&'static str>,
    /// The nodes of the pool; empty if the request is not forwarded to a node.
    candidates: Vec<CandidateResponse<'a>>,
    /// The reasons why the client fails although the routes are right, such as a missing certificate.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "RouteTaken")]
struct MatchedRouteResponse<'a> {
    name: &'a str,
    priority: u16,
    /// True if the user has to log in first. No login was checked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    login: bool,
    /// The pool and path that must authorize the request first. No request was sent there.
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<Value>,
    /// The pool that gets a copy of the request. No copy was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<&'a PoolName>,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Candidate")]
struct CandidateResponse<'a> {
    id: &'a NodeId,
    region: &'a RegionName,
    rank: NodeRank,
    picked: bool,
    health_score: f64,
    band: HealthRating,
    weight: u16,
    effective_weight: f64,
    latency_ms: Option<f64>,
    in_flight: u32,
    max_connections: u32,
    /// The peer through which the next connection to the node would lead; `null` if there is none in between.
    through: Option<PeerId>,
    /// The reasons why the node is not a first choice; empty if there are none.
    excluded: Vec<Value>,
}

impl<'a> ExplainResponse<'a> {
    fn from_explanation(answer: &'a Explanation, peer: &'a PeerId) -> Self {
        let (pool, picked, role) = match &answer.end {
            ExplainedAction::Forward { pool, pick, role, .. } => (answer.view.pool(pool), pick.as_ref().ok(), *role),
            _ => (None, None, None),
        };
        let (limited_by, end) = match answer.rejection() {
            Some((route, action)) => (Some(route), rejected_result_json(&answer.end, &action)),
            None => (None, result_json(&answer.end)),
        };
        let picked = picked.filter(|_| limited_by.is_none());
        let chances = pool.map(|pool| answer.view.rank_nodes(pool, role)).unwrap_or_default();
        let route = |route: &'a evenkeel_core::model::Route| MatchedRouteResponse {
            name: route.name.as_str(),
            priority: route.priority,
            login: route.then.login.is_some(),
            check: route.then.check.as_ref().map(|check| json!({ "pool": check.pool, "path": check.path })),
            mirror: route.then.mirror.as_ref().map(|mirror| &mirror.pool),
        };
        Self {
            peer,
            listener: &answer.listener,
            client: answer.client,
            client_region: &answer.client_region,
            routes: answer.routes.iter().map(|entry| route(&entry.route)).collect(),
            ended_by: limited_by.or_else(|| answer.ending_route()).map(evenkeel_core::model::RouteName::as_str),
            limits: answer.limits.iter().map(limit_json).collect(),
            end,
            proxy_protocol: pool.and_then(|pool| pool.pool.proxy_protocol).map(ProxyVersion::name),
            candidates: chances.into_iter().map(|chance| CandidateResponse::from_candidate(chance, picked)).collect(),
            warnings: Vec::new(),
        }
    }
}

fn limit_json(RouteLimitStatus { route, per, limit, refuses }: &RouteLimitStatus) -> Value {
    match limit {
        LimitUsage::Rate { rate, burst, left, wait } => json!({
            "limit": "rate",
            "route": route,
            "per": per,
            "rate": rate.to_string(),
            "burst": burst,
            "left": left,
            "wait_ms": (wait.as_secs_f64() * 1e6).round() / 1e3,
            "refuses": refuses,
        }),
        LimitUsage::Connections { max, in_flight } => json!({
            "limit": "connections",
            "route": route,
            "per": per,
            "max": max,
            "in_flight": in_flight,
            "refuses": refuses,
        }),
    }
}

fn result_json(end: &ExplainedAction) -> Value {
    match end {
        ExplainedAction::Malformed(status, reason) => {
            json!({"action": "malformed", "status": status, "reason": reason})
        }
        ExplainedAction::Redirect(status, location) => {
            json!({"action": "redirect", "status": status, "location": location})
        }
        ExplainedAction::Answer(status) => json!({"action": "answer", "status": status}),
        ExplainedAction::Health => json!({"action": "health"}),
        ExplainedAction::Refuse(status) => json!({"action": "refuse", "status": status}),
        ExplainedAction::Reset => json!({"action": "reset"}),
        ExplainedAction::Close(error) => json!({"action": "close", "reason": error.to_string()}),
        ExplainedAction::Banned => json!({"action": "banned"}),
        ExplainedAction::Direct => json!({"action": "direct"}),
        ExplainedAction::Decrypt => json!({"action": "decrypt"}),
        ExplainedAction::File(folder) => json!({"action": "file", "folder": folder}),
        ExplainedAction::Forward { pool, role, is_passthrough, target, pick, regions, home, fallback, retry } => {
            json!({
                "action": "forward",
                "pool": pool,
                "role": role.map(ListenerRole::name),
                "passthrough": is_passthrough,
                "target": target,
                "node": pick.as_ref().ok(),
                "none_because": pick.as_ref().err().map(|none| match none {
                    UnavailableError::NoNode => "no_node",
                    UnavailableError::Full => "full",
                    UnavailableError::OverCapacity => "over_capacity",
                    UnavailableError::NoPrimary => "no_primary",
                }),
                "regions": regions,
                "home": home,
                "fallback": fallback,
                "retry_node": retry.as_ref().and_then(|retry| retry.as_ref().ok()),
                "no_retry_because": retry.as_ref().and_then(|retry| retry.as_ref().err()).map(|reason| match reason {
                    NoRetryReason::Disabled => "disabled",
                    NoRetryReason::NoRetries => "no_retries",
                    NoRetryReason::Method => "method",
                    NoRetryReason::Body => "body",
                    NoRetryReason::Full => "full",
                    NoRetryReason::NoOtherNode => "no_other_node",
                }),
            })
        }
    }
}

/// Returns the result for a request that a limit rejects. It keeps the fields of the result that the request would have
/// otherwise, so that programs find them in both cases, but no node gets the request.
fn rejected_result_json(otherwise: &ExplainedAction, rejection: &ExplainedAction) -> Value {
    let mut end = result_json(otherwise);
    for key in ["node", "retry_node", "no_retry_because"] {
        if let Some(value) = end.get_mut(key) {
            *value = Value::Null;
        }
    }
    if let (Value::Object(end), Value::Object(rejection)) = (&mut end, result_json(rejection)) {
        end.extend(rejection);
    }
    end
}

impl<'a> CandidateResponse<'a> {
    fn from_candidate(RankedNode { node, region, rank, against }: RankedNode<'a>, picked: Option<&NodeId>) -> Self {
        let excluded = against.into_iter().map(|RankReason { reason, by }| json!({"reason": reason, "by": by}));
        Self {
            id: &node.node.id,
            region,
            rank,
            picked: picked == Some(&node.node.id),
            health_score: node.health_score(),
            band: node.band(),
            weight: node.node.weight.get(),
            effective_weight: node.effective_weight,
            latency_ms: node.latency.map(|latency| (latency.as_secs_f64() * 1e6).round() / 1e3),
            in_flight: node.live.in_flight_everywhere(),
            max_connections: node.node.max_connections.get(),
            through: node.live.best_path().map(|path| path.peer().clone()),
            excluded: excluded.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;
    use std::sync::Arc;

    use evenkeel_core::model::{Catalog, Member, Members, Node, Pool};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;

    /// Returns the explanation of a request to `target`, or of a connection, to a pool with one node. `refuses` is the
    /// status with which the limit of the route rejects it.
    fn explain_json(target: Option<&str>, refuses: Option<u16>) -> Value {
        let mut pool = Pool::new("web".parse().unwrap());
        pool.nodes = vec![Node::new("web-1".parse().unwrap(), "192.0.2.1:80".parse().unwrap())];
        let own = Member { id: "ams-1".parse().unwrap(), region: RegionName::default() };
        let catalog = Catalog::new(vec![pool]).unwrap();
        let limit = LimitUsage::Connections { max: NonZeroU32::MIN, in_flight: 1 };
        let explanation = Explanation {
            view: Arc::new(first_view(&catalog, Arc::new(Members::alone(own.clone())), sys::now())),
            listener: "front".parse().unwrap(),
            client: IpAddr::V4(Ipv4Addr::LOCALHOST),
            client_region: RegionName::default(),
            routes: Vec::new(),
            limits: vec![RouteLimitStatus { route: "api".parse().unwrap(), per: "route".to_owned(), limit, refuses }],
            end: ExplainedAction::Forward {
                pool: "web".parse().unwrap(),
                role: None,
                is_passthrough: false,
                target: target.map(str::to_owned),
                pick: Ok("web-1".parse().unwrap()),
                regions: Vec::new(),
                home: None,
                fallback: None,
                retry: Some(Ok("web-2".parse().unwrap())),
            },
        };
        serde_json::to_value(ExplainResponse::from_explanation(&explanation, &own.id)).unwrap()
    }

    #[test]
    fn a_request_over_a_limit_is_rejected_and_goes_to_no_node() {
        let forwarded = explain_json(Some("/"), None);
        let expected = json!({
            "action": "forward", "pool": "web", "role": null, "target": "/", "node": "web-1", "none_because": null,
            "regions": [], "home": null, "fallback": null, "retry_node": "web-2", "no_retry_because": null,
            "passthrough": false,
        });
        assert_eq!((&forwarded["end"], &forwarded["ended_by"]), (&expected, &Value::Null));
        assert_eq!(forwarded["candidates"][0]["picked"], true);

        let limited = explain_json(Some("/"), Some(429));
        let mut expected = expected;
        (expected["action"], expected["status"]) = (json!("refuse"), json!(429));
        (expected["node"], expected["retry_node"]) = (Value::Null, Value::Null);
        assert_eq!((&limited["end"], &limited["ended_by"]), (&expected, &json!("api")));
        assert_eq!(limited["candidates"][0]["picked"], false);

        let connection = explain_json(None, Some(429));
        assert_eq!((&connection["end"]["action"], &connection["end"]["node"]), (&json!("reset"), &Value::Null));
    }

    #[test]
    fn the_scheme_of_a_url_has_any_case() {
        for (url, scheme) in [("https://a/", Scheme::Https), ("HTTPS://a/", Scheme::Https), ("HTTP://a/", Scheme::Http)]
        {
            assert_eq!(url_scheme(url), scheme, "{url}");
            assert!(build_request_head(url, "GET", &[]).is_ok(), "{url}");
        }
    }

    #[test]
    fn urls_are_encoded_as_clients_send_them() {
        for (url, encoded) in [
            ("http://a/b?c=1", "http://a/b?c=1"),
            ("http://a?x=1", "http://a/?x=1"),
            ("http://a:80?x=/", "http://a:80/?x=/"),
            ("http://a", "http://a"),
            ("http://a/\u{fc} x", "http://a/%C3%BC%20x"),
            ("http://a/%2f", "http://a/%2f"),
        ] {
            assert_eq!(encode_url(url), encoded, "{url}");
        }
    }
}
