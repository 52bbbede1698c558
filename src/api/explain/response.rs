//! The explanation of a routing decision, as the API sends it.

use std::net::IpAddr;

use evenkeel_core::balance::score::HealthRating;
use evenkeel_core::model::{ListenerName, NodeId, PeerId, PoolName, RegionName};
use evenkeel_core::view::{NodeRank, RankReason, RankedNode, UnavailableError};
use evenkeel_proxy::explain::{ExplainedAction, Explanation, NoRetryReason};
use evenkeel_proxy::request_limits::{LimitUsage, RouteLimitStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::nodes::pace::PaceResponse;
use crate::api::operation::{Open, join_values, to_ms};

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Explanation")]
pub(crate) struct ExplainResponse {
    /// The peer whose state was used.
    pub(crate) peer: PeerId,
    pub(crate) listener: ListenerName,
    pub(crate) client: IpAddr,
    pub(crate) client_region: RegionName,
    /// The routes that apply, in order.
    pub(crate) routes: Vec<MatchedRouteResponse>,
    /// The route that decides what happens to the request: the one whose limit rejects it, or else the last one. `null`
    /// if the listener decides.
    pub(crate) ended_by: Option<String>,
    /// The limits of these routes, in the order in which they are checked. This request does not count toward them.
    pub(crate) limits: Vec<LimitResponse>,
    /// Result of routing the request. If a limit rejects the request, `action` is `refuse` with the `status` of the
    /// limit, or `reset` if it is not HTTP, and `node` is `null`. The other fields show where it would go otherwise.
    pub(crate) end: ExplainedEnd,
    /// The version of the PROXY header that the node gets, `v1` or `v2`; `null` if it gets none.
    pub(crate) proxy_protocol: Option<String>,
    /// The nodes of the pool; empty if the request is not forwarded to a node.
    pub(crate) candidates: Vec<CandidateResponse>,
    /// The reasons why the client fails although the routes are right, such as a missing certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "RouteTaken")]
pub(crate) struct MatchedRouteResponse {
    pub(crate) name: String,
    pub(crate) priority: u16,
    /// True if the user has to log in first. No login was checked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) login: bool,
    /// The pool and path that must authorize the request first. No request was sent there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) check: Option<AuthorizationCheck>,
    /// The pool that gets a copy of the request. No copy was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mirror: Option<PoolName>,
    /// True if the cache of this route may answer in place of a node. It was not searched.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cache: bool,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Candidate")]
pub(crate) struct CandidateResponse {
    pub(crate) id: NodeId,
    pub(crate) region: RegionName,
    pub(crate) rank: Open<NodeRank>,
    pub(crate) picked: bool,
    pub(crate) health_score: f64,
    pub(crate) band: Open<HealthRating>,
    pub(crate) weight: u16,
    pub(crate) effective_weight: f64,
    pub(crate) latency_ms: Option<f64>,
    /// Its speed and workers; `null` before it has responded to HTTP requests.
    #[serde(default)]
    pub(crate) pace: Option<PaceResponse>,
    pub(crate) in_flight: u32,
    pub(crate) max_connections: u32,
    /// The peer through which the next connection to the node would lead; `null` if there is none in between.
    pub(crate) through: Option<PeerId>,
    /// The reasons why the node is not a first choice; empty if there are none.
    pub(crate) excluded: Vec<NodeIssue>,
}

impl ExplainResponse {
    pub(super) fn from_explanation(answer: &Explanation, peer: &PeerId) -> Self {
        // A route whose limit is reached rejects the request, whatever the result of routing was.
        let (rejecting_route, end) = match answer.rejection() {
            Some((route, action)) => (Some(route), ExplainedEnd::new(&answer.end).rejected(&action)),
            None => (None, ExplainedEnd::new(&answer.end)),
        };

        let (pool, role) = match &answer.end {
            ExplainedAction::Forward { pool, role, .. } => (answer.view.pool(pool), *role),
            _ => (None, None),
        };
        let picked = match &answer.end {
            ExplainedAction::Forward { pick, .. } if rejecting_route.is_none() => pick.as_ref().ok(),
            _ => None,
        };
        let ranked_nodes = pool.map(|pool| answer.view.rank_nodes(pool, role)).unwrap_or_default();

        Self {
            peer: peer.clone(),
            listener: answer.listener.clone(),
            client: answer.client,
            client_region: answer.client_region.clone(),
            routes: describe_routes(answer),
            ended_by: rejecting_route
                .or_else(|| answer.ending_route())
                .map(ToString::to_string),
            limits: answer.limits.iter().map(LimitResponse::new).collect(),
            end,
            proxy_protocol: pool
                .and_then(|pool| pool.settings().proxy_protocol)
                .map(|version| version.name().to_owned()),
            candidates: ranked_nodes
                .into_iter()
                .map(|ranked| CandidateResponse::from_candidate(ranked, picked))
                .collect(),
            warnings: Vec::new(),
        }
    }
}

fn describe_routes(answer: &Explanation) -> Vec<MatchedRouteResponse> {
    let mut routes: Vec<_> = answer.routes.iter().map(|entry| describe_route(&entry.route)).collect();

    // A token replaces the login of the dashboard.
    if matches!(answer.end, ExplainedAction::Api)
        && let Some(index) = answer
            .routes
            .iter()
            .position(|entry| entry.route.then.dashboard.is_some())
    {
        routes[index].login = false;
    }

    // The last route with the key decides.
    if matches!(answer.end, ExplainedAction::Forward { .. })
        && let Some(index) = answer.routes.iter().rposition(|entry| entry.route.then.cache.is_some())
    {
        routes[index].cache = answer.routes[index].cache_counts.is_some();
    }
    routes
}

fn describe_route(route: &evenkeel_core::model::Route) -> MatchedRouteResponse {
    MatchedRouteResponse {
        name: route.name.to_string(),
        priority: route.priority,
        login: route.then.login.is_some(),
        check: route.then.check.as_ref().map(|check| AuthorizationCheck {
            pool: check.pool.clone(),
            path: check.path.to_string(),
        }),
        mirror: route.then.mirror.as_ref().map(|mirror| mirror.pool.clone()),
        cache: false,
    }
}

impl CandidateResponse {
    fn from_candidate(ranked: RankedNode<'_>, picked: Option<&NodeId>) -> Self {
        let node = ranked.node;
        Self {
            id: node.settings().id.clone(),
            region: ranked.region.clone(),
            rank: ranked.rank.into(),
            picked: picked == Some(&node.settings().id),
            health_score: node.health_score(),
            band: node.band().into(),
            weight: node.settings().weight.get(),
            effective_weight: node.effective_weight,
            latency_ms: node.latency.map(to_ms),
            pace: PaceResponse::from_view(node),
            in_flight: node.live.in_flight_everywhere(),
            max_connections: node.settings().max_connections.get(),
            through: node.live.best_trunk().map(|trunk| trunk.peer().clone()),
            excluded: ranked.against.into_iter().map(NodeIssue::from).collect(),
        }
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(inline)]
pub(crate) struct AuthorizationCheck {
    pub(crate) pool: PoolName,
    pub(crate) path: String,
}

/// A reason why a node is not a first choice.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct NodeIssue {
    pub(crate) reason: String,
    /// The peers that have reported it.
    pub(crate) by: Vec<PeerId>,
}

impl From<RankReason> for NodeIssue {
    fn from(RankReason { reason, by }: RankReason) -> Self {
        Self {
            reason: reason.to_owned(),
            by,
        }
    }
}

/// Describes the reasons why a node is not a first choice; `None` if there are none.
pub(crate) fn describe_issues(issues: &[NodeIssue]) -> Option<String> {
    let describe = |NodeIssue { reason, by }: &NodeIssue| match (reason.replace('_', " "), join_values(by)) {
        (reason, by) if by.is_empty() => reason,
        (reason, by) => format!("{reason} (reported by {by})"),
    };
    issues.iter().map(describe).reduce(|all, next| format!("{all}; {next}"))
}

/// A limit of a route, and how much of it the client has left.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "RouteLimit")]
pub(crate) struct LimitResponse {
    /// `rate` or `connections`.
    pub(crate) limit: String,
    pub(crate) route: String,
    pub(crate) per: String,
    #[serde(flatten)]
    pub(crate) rate: Option<RateUsage>,
    #[serde(flatten)]
    pub(crate) connections: Option<ConnectionUsage>,
    /// The status with which the limit rejects the request; `null` if it does not.
    pub(crate) refuses: Option<u16>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct RateUsage {
    pub(crate) rate: String,
    pub(crate) burst: u32,
    pub(crate) left: u64,
    pub(crate) wait_ms: f64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct ConnectionUsage {
    pub(crate) max: u32,
    pub(crate) in_flight: u64,
}

impl LimitResponse {
    fn new(status: &RouteLimitStatus) -> Self {
        let (limit, rate, connections) = match status.limit {
            LimitUsage::Rate {
                rate,
                burst,
                left,
                wait,
            } => {
                let usage = RateUsage {
                    rate: rate.to_string(),
                    burst: burst.get(),
                    left,
                    wait_ms: to_ms(wait),
                };
                ("rate", Some(usage), None)
            }
            LimitUsage::Connections { max, in_flight } => {
                let usage = ConnectionUsage {
                    max: max.get(),
                    in_flight,
                };
                ("connections", None, Some(usage))
            }
        };

        Self {
            limit: limit.to_owned(),
            route: status.route.to_string(),
            per: status.per.clone(),
            rate,
            connections,
            refuses: status.refuses,
        }
    }
}

/// The result of routing a request. Each action has only the fields that it needs.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
pub(crate) struct ExplainedEnd {
    /// Such as `forward`, `redirect`, `answer`, `refuse` or `file`.
    pub(crate) action: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) location: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) folder: Option<String>,
    /// The path on the disk of the file that is sent. `reason` says why that is not the requested file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) file: Option<String>,
    #[serde(flatten)]
    pub(crate) forward: Option<Forwarding>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct Forwarding {
    pub(crate) pool: PoolName,
    pub(crate) role: Option<String>,
    #[serde(default)]
    pub(crate) passthrough: bool,
    pub(crate) target: Option<String>,
    pub(crate) node: Option<NodeId>,
    /// The reason why no node gets the request: `no_node`, `full`, `over_capacity` or `no_primary`.
    #[schemars(with = "Option<String>")]
    pub(crate) none_because: Option<Open<UnavailableError>>,
    /// The regions that are tried, in order.
    pub(crate) regions: Vec<RegionName>,
    /// The node of the session.
    pub(crate) home: Option<NodeId>,
    pub(crate) fallback: Option<PoolName>,
    pub(crate) retry_node: Option<NodeId>,
    #[schemars(with = "Option<String>")]
    pub(crate) no_retry_because: Option<Open<NoRetryReason>>,
}

impl ExplainedEnd {
    fn new(end: &ExplainedAction) -> Self {
        let with_action = |action: &str, status: Option<u16>| Self {
            action: action.to_owned(),
            status,
            ..Self::default()
        };

        match end {
            ExplainedAction::Malformed(status, reason) => Self {
                reason: Some((*reason).to_owned()),
                ..with_action("malformed", Some(*status))
            },
            ExplainedAction::Redirect(status, to) => Self {
                location: Some(to.clone()),
                ..with_action("redirect", Some(*status))
            },
            ExplainedAction::Answer(status) => with_action("answer", Some(*status)),
            ExplainedAction::Health => with_action("health", None),
            ExplainedAction::Refuse(status) => with_action("refuse", Some(*status)),
            ExplainedAction::Protected(status, reason) => Self {
                reason: Some((*reason).to_owned()),
                ..with_action("refuse", Some(*status))
            },
            ExplainedAction::Reset => with_action("reset", None),
            ExplainedAction::Close(error) => Self {
                reason: Some(error.to_string()),
                ..with_action("close", None)
            },
            ExplainedAction::Banned => with_action("banned", None),
            ExplainedAction::Maintenance => with_action("maintenance", Some(503)),
            ExplainedAction::Dashboard => with_action("dashboard", None),
            ExplainedAction::Api => with_action("api", None),
            ExplainedAction::Direct => with_action("direct", None),
            ExplainedAction::Decrypt => with_action("decrypt", None),
            ExplainedAction::File(request) => Self {
                folder: Some(request.files.folder.to_string()),
                ..with_action("file", None)
            },
            ExplainedAction::Forward {
                pool,
                role,
                is_passthrough,
                target,
                pick,
                regions,
                home,
                fallback,
                retry,
            } => {
                let forward = Forwarding {
                    pool: pool.clone(),
                    role: role.map(|role| role.name().to_owned()),
                    passthrough: *is_passthrough,
                    target: target.clone(),
                    node: pick.clone().ok(),
                    none_because: pick.clone().err().map(Open::from),
                    regions: regions.clone(),
                    home: home.clone(),
                    fallback: fallback.clone(),
                    retry_node: retry.clone().and_then(Result::ok),
                    no_retry_because: retry.clone().and_then(Result::err).map(Open::from),
                };
                Self {
                    forward: Some(forward),
                    ..with_action("forward", None)
                }
            }
        }
    }

    /// Returns the result for a request that a limit rejects. It keeps the fields of the result that the request would
    /// have otherwise, so that programs find them in both cases, but no node gets the request.
    fn rejected(self, rejection: &ExplainedAction) -> Self {
        let Self { action, status, .. } = Self::new(rejection);
        let forward = self.forward.map(|forward| Forwarding {
            node: None,
            retry_node: None,
            no_retry_because: None,
            ..forward
        });
        Self {
            action,
            status: status.or(self.status),
            forward,
            ..self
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

    use serde_json::{Value, json};
    use std::net::Ipv4Addr;

    /// Returns the explanation of a request to `target`, or of a connection, to a pool with one node. `refuses` is the
    /// status with which the limit of the route rejects it.
    fn explain_json(target: Option<&str>, refuses: Option<u16>) -> Value {
        let mut pool = Pool::new("web".parse().unwrap());
        pool.nodes = vec![Node::new("web-1".parse().unwrap(), "192.0.2.1:80".parse().unwrap())];
        let own = Member {
            id: "ams-1".parse().unwrap(),
            region: RegionName::default(),
        };
        let catalog = Catalog::new(vec![pool]).unwrap();
        let limit = LimitUsage::Connections {
            max: NonZeroU32::MIN,
            in_flight: 1,
        };
        let explanation = Explanation {
            view: Arc::new(first_view(&catalog, Arc::new(Members::alone(own.clone())), sys::now())),
            listener: "front".parse().unwrap(),
            client: IpAddr::V4(Ipv4Addr::LOCALHOST),
            client_region: RegionName::default(),
            routes: Vec::new(),
            limits: vec![RouteLimitStatus {
                route: "api".parse().unwrap(),
                per: "route".to_owned(),
                limit,
                refuses,
            }],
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
        assert_eq!(
            (&connection["end"]["action"], &connection["end"]["node"]),
            (&json!("reset"), &Value::Null)
        );
    }
}
