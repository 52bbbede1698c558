//! Routing rules in the format of the systems that Evenkeel replaces. They are stored as routes.

use std::collections::BTreeMap;

use evenkeel_cluster::catalog::{
    CatalogChange, Etag, JsonObject, PutMode, ResourceKind, ResourceName, WriteReceipt, list_resources,
};
use evenkeel_core::model::bounds::ID_BYTES_MAX;
use evenkeel_core::view::View;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{CompatObject, pool_of_region};
use crate::api::catalog::visible::visible_catalog;
use crate::api::operation::{Admin, ApiError, ApiRoute, Call, Operation};
use crate::peer::BoundListener;

/// Name of each condition in a rule, and its names in `when` of a route: for proxy listeners, and for all others.
const CONDITIONS: [(&str, [&str; 2]); 4] = [
    ("source_device", ["user_agent", "user_agent"]),
    ("domain", ["domain", "host"]),
    ("country", ["exit_region", "region"]),
    ("client_ip_range", ["client", "client"]),
];

#[derive(Clone, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Rule")]
pub(crate) struct RoutingRule {
    name: String,
    #[serde(default)]
    condition: RuleCondition,
    action: RuleAction,
    #[serde(default = "default_priority")]
    priority: u16,
    #[serde(default = "default_enabled")]
    enabled: bool,
}

fn default_priority() -> u16 {
    100
}

fn default_enabled() -> bool {
    true
}

#[derive(Clone, Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Condition")]
struct RuleCondition {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    source_device: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    domain: Option<String>,
    /// A time of day in UTC, such as `09:00-17:00`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    time_range: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    country: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    client_ip_range: Option<String>,
    /// The names of listeners. Required for listeners with `protocol = "tcp"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    listener: Option<Vec<String>>,
}

fn is_http(listener: &&BoundListener) -> bool {
    matches!(listener.protocol, "http" | "https")
}

fn is_proxy(listener: &&BoundListener) -> bool {
    listener.protocol == "proxy"
}

impl RuleCondition {
    /// Returns the listeners of a peer that the rule names, or all if it names none.
    fn select_listeners<'l>(&self, listeners: &'l [BoundListener]) -> Vec<&'l BoundListener> {
        let is_meant = |listener: &&BoundListener| {
            self.listener
                .as_ref()
                .is_none_or(|names| names.iter().any(|name| name == listener.name.as_str()))
        };
        listeners.iter().filter(is_meant).collect()
    }

    /// Adds the proxy listeners to a rule that names no listeners, because their routes have to name them: those with
    /// the pool of the action, or else all, if there is no HTTP listener for which the rule could be.
    fn name_proxy_listeners(&mut self, listeners: &[BoundListener], pool: Option<&str>) {
        let mut proxies: Vec<&BoundListener> = listeners.iter().filter(is_proxy).collect();
        let has_pool = |listener: &&BoundListener| pool == Some(listener.pool.as_str());
        let has_http = listeners.iter().any(|listener| is_http(&listener));
        if proxies.iter().any(has_pool) || has_http {
            proxies.retain(has_pool);
        }
        // Only HTTP requests name their device.
        let is_for_http = has_http && self.source_device.is_some();
        if self.listener.is_none() && !proxies.is_empty() && !is_for_http {
            self.listener = Some(proxies.iter().map(|listener| listener.name.to_string()).collect());
        }
    }

    /// Returns whether the rule has a condition that only an HTTP request can meet.
    fn needs_http_request(&self, listeners: &[BoundListener]) -> bool {
        // Proxy listeners know the domain without an HTTP request; other listeners read it from `Host`.
        let domain_needs_http = self.domain.is_some() && !self.is_for_proxies(listeners);
        self.source_device.is_some() || domain_needs_http
    }

    /// Returns whether all listeners of the rule at this peer are proxy listeners.
    fn is_for_proxies(&self, listeners: &[BoundListener]) -> bool {
        let meant = self.select_listeners(listeners);
        !meant.is_empty() && meant.iter().all(is_proxy)
    }

    /// Returns a warning if the rule has no effect at listeners of this peer because of their protocol.
    ///
    /// Every rule works at HTTP listeners. At TCP and proxy listeners, a rule works only if it names the listener and
    /// has no condition that needs an HTTP request.
    fn protocol_warning(&self, listeners: &[BoundListener]) -> Option<String> {
        let selected = self.select_listeners(listeners);
        // If the rule selects no listener here, it is meant for listeners of other peers.
        let example_listener = selected.first()?;

        let names_listeners = self.listener.is_some();
        let needs_http = self.needs_http_request(listeners);
        let no_effect_at_proxy = "The rule has no effect at listeners with protocol = \"proxy\".";
        let no_effect_at_tcp = "The rule has no effect at this peer: its listeners have protocol = \"tcp\".";
        match (names_listeners, needs_http) {
            // Such a rule works with every protocol. All other rules work only at HTTP listeners.
            (true, false) => None,
            (true, true) if selected.iter().any(is_proxy) => {
                let hint = "Create a rule that names only proxy listeners, and has no \"source_device\".";
                Some(format!("{no_effect_at_proxy} {hint}"))
            }
            _ if selected.iter().any(is_http) => None,
            (_, true) => {
                let hint = "Conditions with \"source_device\" or \"domain\" work only for HTTP requests.";
                Some(format!("{no_effect_at_tcp} {hint}"))
            }
            (false, false) => {
                let name = &example_listener.name;
                let hint = format!(
                    "Create it again with the names of listeners in \"condition\": \"listener\": [\"{name}\"]."
                );
                Some(format!("{no_effect_at_tcp} {hint}"))
            }
        }
    }
}

/// The target of the requests: a country, a node or a pool. A country can be combined with a pool.
#[derive(Clone, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Action")]
struct RuleAction {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    country: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pool: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct CreateRule {
    body: RoutingRule,
}

impl Operation for CreateRule {
    const ROUTE: ApiRoute = ApiRoute::post("/api/load-balancer/rules", Admin, "Create a rule").with_statuses(&[201]);
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let mut rule = self.body;
        let view = call.handles.view.load();
        let then = route_action(&rule.action, &view)?;

        let target_pool = pool_of_target_node(&rule.action, &view).or(then["pool"].as_str());
        let listeners = call.handles.listeners.now();
        rule.condition.name_proxy_listeners(&listeners, target_pool);
        drop(view);

        let content = route_content(&rule, then, &listeners)?;

        let applied = call.handles.catalog.applied();
        let routes = routes_by_name(applied.desired());
        let id = choose_route_name(&rule.name, &content, &routes).ok_or_else(|| {
            ApiError::bad_body(format!(
                "Invalid value {:?} for \"name\": it has no letter or digit",
                rule.name
            ))
        })?;

        let existing = routes.get(id.as_str()).copied();
        let mut written = put_route(call, &id, content, existing).await?;
        if let Some(warning) = rule.condition.protocol_warning(&listeners) {
            written.warnings.push(warning);
        }

        let mut shown = serde_json::to_value(&rule).unwrap_or_default();
        shown["id"] = id.into();
        Ok(CompatObject(json!({
            "status": "rule_created",
            "rule": shown,
            "revision": written.revision,
            "warnings": written.warnings,
        })))
    }
}

/// Returns the pool of the node that an action names; `None` if it names no existing node.
fn pool_of_target_node<'v>(action: &RuleAction, view: &'v View) -> Option<&'v str> {
    let node_id = action.node.as_ref()?.parse().ok()?;
    let (pool, _) = view.node(&node_id)?;
    Some(pool.settings().name.as_str())
}

fn routes_by_name(desired: &JsonObject) -> BTreeMap<&str, &JsonObject> {
    let routes = list_resources(desired, ResourceKind::Route);
    routes.into_iter().map(|(name, _, route)| (name, route)).collect()
}

/// Returns the settings of the route for a rule, without a name. `then` is the translated action of the rule.
fn route_content(rule: &RoutingRule, then: Value, listeners: &[BoundListener]) -> Result<JsonObject, ApiError> {
    let when = route_conditions(&rule.condition, listeners)?;
    let mut content = Map::new();
    content.insert("priority".to_owned(), json!(rule.priority));
    content.insert("enabled".to_owned(), json!(rule.enabled));
    content.insert("when".to_owned(), Value::Object(when));
    content.insert("then".to_owned(), then);
    Ok(content)
}

/// Creates a route in the catalog, or replaces the `existing` route if nobody has changed it in the meantime.
async fn put_route(
    call: &Call,
    id: &str,
    content: JsonObject,
    existing: Option<&JsonObject>,
) -> Result<WriteReceipt, ApiError> {
    // The name depends on the existing routes, so the write cannot be made idempotent.
    let headers = call.write_headers()?.reject_conditions_and_key()?;
    let (mode, headers) = match existing {
        Some(existing) => (PutMode::Replace, headers.with_if_match(Etag::of(existing))),
        None => (PutMode::Create, headers),
    };
    let change = CatalogChange::Put {
        name: ResourceName {
            kind: ResourceKind::Route,
            id: id.to_owned(),
        },
        pool: None,
        content,
        mode,
    };

    headers
        .write(&call.handles, change)
        .await
        .map_err(ApiError::without_idempotency_key)
}

/// Translates the action of a rule into the `then` of a route.
fn route_action(action: &RuleAction, view: &View) -> Result<Value, ApiError> {
    match (&action.node, &action.country, &action.pool) {
        (Some(node), None, None) => Ok(json!({ "node": node })),
        (None, Some(country), pool) => {
            let pool = pool_of_region(view, country, pool.as_deref())?;
            Ok(json!({ "pool": pool, "region": country }))
        }
        (None, None, Some(pool)) => Ok(json!({ "pool": pool })),
        _ => Err(ApiError::bad_body(
            "Invalid \"action\". Set a country, a node or a pool.",
        )),
    }
}

/// Translates the condition of a rule into the `when` of a route.
fn route_conditions(condition: &RuleCondition, listeners: &[BoundListener]) -> Result<JsonObject, ApiError> {
    let mut when = match serde_json::to_value(condition) {
        Ok(Value::Object(condition)) => condition,
        _ => Map::new(),
    };

    let is_for_proxies = condition.is_for_proxies(listeners);
    for (rule_key, [proxy_key, other_key]) in CONDITIONS {
        if let Some(value) = when.remove(rule_key) {
            let route_key = if is_for_proxies { proxy_key } else { other_key };
            when.insert(route_key.to_owned(), value);
        }
    }

    if let Some(Value::String(range)) = when.remove("time_range") {
        let (from, to) = range.split_once('-').ok_or_else(|| {
            ApiError::bad_body(format!(
                "Invalid value {range:?} for \"condition.time_range\". Use a range such as \"09:00-17:00\"."
            ))
        })?;
        when.insert("time".to_owned(), json!({ "from": from.trim(), "to": to.trim() }));
    }
    Ok(when)
}

/// Derives the name of a route from the name of a rule; `None` if that has no letter or digit. A rule that is created
/// again, as after a timeout, keeps its route.
fn choose_route_name(name: &str, content: &JsonObject, routes: &BTreeMap<&str, &JsonObject>) -> Option<String> {
    let mut names = possible_route_names(name)?;
    // The stored route has its name, too.
    let is_same = |route: &JsonObject| {
        route.len() == content.len() + 1 && content.iter().all(|(key, value)| route.get(key) == Some(value))
    };
    names.find(|id| routes.get(id.as_str()).is_none_or(|route| is_same(route)))
}

/// Returns the possible names of a route for a rule with this name, in order; `None` if it has no letter or digit.
fn possible_route_names(name: &str) -> Option<impl Iterator<Item = String>> {
    let plain = name
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit(), "-");
    let words: Vec<&str> = plain.split('-').filter(|word| !word.is_empty()).collect();
    // Leaves space for the number that makes the name unique.
    let id: String = words.join("-").chars().take(ID_BYTES_MAX - 8).collect();
    let id = id.trim_end_matches('-').to_owned();
    let is_valid = !id.is_empty();
    is_valid.then(|| std::iter::once(id.clone()).chain((2..).map(move |number| format!("{id}-{number}"))))
}

/// The rules are in the order in which they are evaluated.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ListRules {}

impl Operation for ListRules {
    const ROUTE: ApiRoute = ApiRoute::get("/api/load-balancer/rules", "List routes as rules");
    type Response = Vec<CompatObject>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let desired = visible_catalog(call.caller.as_ref(), applied.desired());
        let mut rules: Vec<Value> = list_resources(&desired, ResourceKind::Route)
            .into_iter()
            .map(|(id, _, route)| rule_from_route(id, route))
            .collect();
        rules.sort_by_key(|rule| rule["priority"].as_u64());
        Ok(rules.into_iter().map(CompatObject).collect())
    }
}

/// Converts a route to a rule. Conditions that rules do not have keep their names in the route.
fn rule_from_route(id: &str, route: &Map<String, Value>) -> Value {
    let mut condition = route
        .get("when")
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default();
    for (rule_key, [proxy_key, other_key]) in CONDITIONS {
        if let Some(value) = condition.remove(proxy_key).or_else(|| condition.remove(other_key)) {
            condition.insert(rule_key.to_owned(), value);
        }
    }

    if let Some(range) = condition.get("time").and_then(to_time_range) {
        condition.remove("time");
        condition.insert("time_range".to_owned(), range.into());
    }

    let mut action = route
        .get("then")
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default();
    if let Some(region) = action.remove("region") {
        action.insert("country".to_owned(), region);
    }

    json!({
        "id": id,
        "name": id,
        "condition": condition,
        "action": action,
        "priority": route.get("priority").and_then(Value::as_u64).unwrap_or(default_priority().into()),
        "enabled": route.get("enabled").and_then(Value::as_bool).unwrap_or(true),
    })
}

/// Converts the `time` condition of a route to a range such as `09:00-17:00`. Returns `None` if a rule cannot express
/// the condition: rules have no days, and their times are in UTC.
fn to_time_range(time: &Value) -> Option<String> {
    let time = time.as_object()?;
    if time.contains_key("days") || time.get("zone").is_some_and(|zone| zone != "UTC") {
        return None;
    }

    let from = time.get("from").and_then(Value::as_str).unwrap_or("00:00");
    let to = time.get("to").and_then(Value::as_str).unwrap_or("24:00");
    Some(format!("{from}-{to}"))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct DeleteRule {
    id: String,
}

impl Operation for DeleteRule {
    const ROUTE: ApiRoute = ApiRoute::delete("/api/load-balancer/rules/{id}", Admin, "Delete a rule");
    type Response = CompatObject;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let name = ResourceName {
            kind: ResourceKind::Route,
            id: self.id,
        };
        let written = call.write(CatalogChange::Delete { name: name.clone() }).await?;
        Ok(CompatObject(
            json!({ "status": "rule_deleted", "id": name.id, "revision": written.revision }),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: &Value) -> JsonObject {
        value.as_object().unwrap().clone()
    }

    #[test]
    fn rule_names_become_valid_and_unused_route_names() {
        let other = object(&json!({ "name": "x", "then": { "pool": "db" } }));
        let name = |name: &str, existing: &[&str]| {
            let routes = existing.iter().map(|existing| (*existing, &other)).collect();
            choose_route_name(name, &object(&json!({ "then": { "pool": "web" } })), &routes)
        };
        assert_eq!(
            name("Streaming on iPhones!", &[]).as_deref(),
            Some("streaming-on-iphones")
        );
        assert_eq!(name("a b", &["a-b", "a-b-2"]).as_deref(), Some("a-b-3"));
        assert_eq!(name("!?", &[]), None);
        let long = name(&"x".repeat(200), &[]).unwrap();
        assert!(long.parse::<evenkeel_core::model::RouteName>().is_ok(), "{long}");
    }

    #[test]
    fn only_times_of_every_day_in_utc_become_a_time_range() {
        let range = json!({ "time_range": "09:00-17:00" });
        for (more, expected) in [
            (json!({}), Some(&range)),
            (json!({ "zone": "UTC" }), Some(&range)),
            (json!({ "zone": "Europe/Warsaw" }), None),
            (json!({ "days": ["sat"] }), None),
        ] {
            let mut time = object(&json!({ "from": "09:00", "to": "17:00" }));
            time.extend(object(&more));
            let condition = json!({ "time": time });
            let rule = rule_from_route("a", &object(&json!({ "when": condition })));
            assert_eq!(&rule["condition"], expected.unwrap_or(&condition));
        }
    }

    #[tokio::test]
    async fn a_rule_for_tcp_listeners_has_to_name_them() {
        let mut listener = crate::api::tests::handles().listeners.now()[0].clone();
        let mut warning = |protocol: &'static str, condition: Value| {
            listener.protocol = protocol;
            let condition: RuleCondition = serde_json::from_value(condition).unwrap();
            condition.protocol_warning(std::slice::from_ref(&listener))
        };
        let office = json!({ "client_ip_range": "192.168.1.0/24" });
        assert_eq!(warning("https", office.clone()), None);
        assert!(warning("tcp", office).is_some_and(|text| text.ends_with("\"listener\": [\"front\"].")));
        assert_eq!(
            warning(
                "tcp",
                json!({ "client_ip_range": "192.168.1.0/24", "listener": ["front"] })
            ),
            None
        );
        assert_eq!(warning("tcp", json!({ "listener": ["of-another-peer"] })), None);
        let phones = json!({ "source_device": "iPhone", "listener": ["front"] });
        assert!(warning("tcp", phones).is_some_and(|text| text.contains("only for HTTP requests")));
        assert_eq!(
            warning("proxy", json!({ "domain": "a.example", "listener": ["front"] })),
            None
        );
        let phones = json!({ "source_device": "iPhone", "listener": ["front"] });
        assert!(warning("proxy", phones).is_some_and(|text| text.contains("protocol = \"proxy\"")));
    }

    #[test]
    fn a_rule_that_is_created_twice_has_one_route() {
        let content = object(&json!({ "priority": 100, "then": { "pool": "web" } }));
        let stored =
            |name: &str, pool: &str| object(&json!({ "name": name, "priority": 100, "then": { "pool": pool } }));
        let (other, same) = (stored("a", "db"), stored("a-2", "web"));
        let routes = [("a", &other), ("a-2", &same), ("b", &same)].into();
        assert_eq!(choose_route_name("a", &content, &routes).as_deref(), Some("a-2"));
        assert_eq!(choose_route_name("c", &content, &routes).as_deref(), Some("c"));
    }
}
