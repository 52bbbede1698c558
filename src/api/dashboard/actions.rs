//! The actions that the dashboard offers: the role that each needs, the fields of its form, and its request to the API.
//! Pure.

use axum::http::Method;
use evenkeel_core::model::RegionName;
use evenkeel_core::view::View;
use serde_json::{Map, Value, json};

use super::api_request::ApiRequest;
use super::query::{link, percent_encode};
use crate::api::access::UserRole;

/// A kind of thing that actions are about.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SubjectKind {
    Node,
    Region,
    Pool,
    Certificate,
    /// A revision of the catalog.
    Revision,
}

impl SubjectKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Region => "region",
            Self::Pool => "pool",
            Self::Certificate => "certificate",
            Self::Revision => "revision",
        }
    }

    /// Returns the path of the page about a subject.
    pub(crate) fn page_path(self, subject: &str) -> String {
        let folder = match self {
            Self::Node => "nodes",
            Self::Region => "regions",
            Self::Pool => "pools",
            Self::Certificate => return "/ui/certificates".to_owned(),
            Self::Revision => "changes",
        };
        format!("/ui/{folder}/{}", percent_encode(subject))
    }

    /// Returns the regions that the form for this subject offers. For a pool, these are the regions in which it is
    /// scaled, even those without a node. For a region, these are the others.
    pub(crate) fn selectable_regions<'v>(self, subject: &str, view: &'v View) -> Vec<&'v str> {
        let pool = view.pools().find(|pool| self == Self::Pool && pool.pool.name.as_str() == subject);
        let scaled = pool.and_then(|pool| pool.pool.scaling.as_ref()?.regions.as_ref());
        let mut regions: Vec<&str> = match scaled {
            Some(regions) => regions.iter().map(RegionName::as_str).collect(),
            None => {
                let pools = view.pools().filter(|other| pool.is_none_or(|pool| pool.pool.name == other.pool.name));
                let regions = pools.flat_map(|pool| &pool.nodes).map(|node| view.region_of(&node.node).as_str());
                regions.filter(|region| self != Self::Region || *region != subject).collect()
            }
        };
        regions.sort_unstable();
        regions.dedup();
        regions
    }
}

/// The input of a field.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FieldKind {
    Text,
    /// A duration such as `30s`.
    Duration,
    /// A whole number with its limits.
    Number(u32, u32),
    /// A region of the cluster.
    Region,
}

/// A field in the form of an action.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ActionField {
    /// Name of the field, also in the request to the API.
    pub(crate) name: &'static str,
    pub(crate) label: &'static str,
    pub(crate) kind: FieldKind,
    /// The value that counts if the field is empty; `None`: it must not be.
    pub(crate) if_empty: Option<&'static str>,
}

/// An action that users can start with a form, such as draining a node.
#[derive(Debug)]
pub(crate) struct Action {
    /// Name of the action in URLs.
    pub(crate) name: &'static str,
    /// Title for a button. The form and the result add the subject.
    pub(crate) title: &'static str,
    pub(crate) role: UserRole,
    pub(crate) subject: SubjectKind,
    /// The effect of the action, for the confirmation.
    pub(crate) effect: &'static str,
    pub(crate) fields: &'static [ActionField],
    /// Method and path of the request; `{}` stands for the subject.
    method: Method,
    path: &'static str,
    /// Part of the request body that is the same each time, as a name and a value.
    constant: Option<(&'static str, &'static str)>,
}

const TO: ActionField = ActionField {
    name: "to",
    label: "Preferred region for the traffic",
    kind: FieldKind::Region,
    if_empty: Some("the regions that take over when this one is down"),
};

const fn duration_field(if_empty: &'static str) -> ActionField {
    ActionField { name: "duration", label: "Duration", kind: FieldKind::Duration, if_empty: Some(if_empty) }
}

/// All actions. `rollback` has a page of its own, with the differences.
pub(crate) static ACTIONS: [Action; 13] = [
    Action {
        name: "drain",
        title: "Drain",
        role: UserRole::Operator,
        subject: SubjectKind::Node,
        effect: "No peer sends new requests to the node, and active ones can finish. This lasts until you undrain it.",
        fields: &[ActionField {
            name: "timeout",
            label: "Time for active requests",
            kind: FieldKind::Duration,
            if_empty: Some("no limit"),
        }],
        method: Method::POST,
        path: "/api/v1/nodes/{}/drain",
        constant: None,
    },
    Action {
        name: "undrain",
        title: "Undrain",
        role: UserRole::Operator,
        subject: SubjectKind::Node,
        effect: "The node gets requests again.",
        fields: &[],
        method: Method::POST,
        path: "/api/v1/nodes/{}/undrain",
        constant: None,
    },
    Action {
        name: "check",
        title: "Check now",
        role: UserRole::Operator,
        subject: SubjectKind::Node,
        effect: "Each peer that monitors the node checks it once. The results do not change the state of the node.",
        fields: &[],
        method: Method::POST,
        path: "/api/v1/lb/health/check?from=every&node={}",
        constant: None,
    },
    Action {
        name: "speed-test",
        title: "Speed test",
        role: UserRole::Operator,
        subject: SubjectKind::Node,
        effect: "A peer measures the latency and the speed of the node. This transfers some megabytes.",
        fields: &[],
        method: Method::POST,
        path: "/api/v1/speed-tests",
        constant: Some(("nodes", "{}")),
    },
    Action {
        name: "weight",
        title: "Change weight",
        role: UserRole::Admin,
        subject: SubjectKind::Node,
        effect: "The node gets requests in proportion to its weight. This changes the catalog.",
        fields: &[ActionField { name: "weight", label: "Weight", kind: FieldKind::Number(1, 1_000), if_empty: None }],
        method: Method::PUT,
        path: "/api/v1/nodes/{}",
        constant: None,
    },
    Action {
        name: "shift",
        title: "Shift traffic away",
        role: UserRole::Operator,
        subject: SubjectKind::Region,
        effect: "Other regions get the traffic of this one, for a limited time.",
        fields: &[
            TO,
            ActionField {
                name: "percent",
                label: "Percentage of the traffic",
                kind: FieldKind::Number(1, 100),
                if_empty: Some("100"),
            },
            duration_field("the time in failover.manual of the catalog"),
            ActionField { name: "reason", label: "Reason", kind: FieldKind::Text, if_empty: Some("none") },
        ],
        method: Method::POST,
        path: "/api/v1/regions/{}/shift",
        constant: None,
    },
    Action {
        name: "return",
        title: "Return traffic",
        role: UserRole::Operator,
        subject: SubjectKind::Region,
        effect: "The region gets all of its traffic again. This also ends a drill.",
        fields: &[],
        method: Method::DELETE,
        path: "/api/v1/regions/{}/shift",
        constant: None,
    },
    Action {
        name: "drill",
        title: "Run a drill",
        role: UserRole::Operator,
        subject: SubjectKind::Region,
        effect: "For a short time, other regions get a small part of the traffic, to test whether they can take it. \
            The drill stops at once if there are more errors.",
        fields: &[
            TO,
            ActionField {
                name: "percent",
                label: "Percentage of the traffic",
                kind: FieldKind::Number(1, 50),
                if_empty: Some("the percentage of the scheduled drill, or 10"),
            },
            duration_field("the time of the scheduled drill, or 5 minutes"),
        ],
        method: Method::POST,
        path: "/api/v1/regions/{}/drill",
        constant: None,
    },
    Action {
        name: "scale-up",
        title: "Start a node",
        role: UserRole::Operator,
        subject: SubjectKind::Pool,
        effect: "The driver of the pool starts one more node in the region.",
        fields: &[ActionField { name: "region", label: "Region", kind: FieldKind::Region, if_empty: None }],
        method: Method::POST,
        path: "/api/v1/pools/{}/scale",
        constant: Some(("direction", "up")),
    },
    Action {
        name: "scale-down",
        title: "Stop a node",
        role: UserRole::Operator,
        subject: SubjectKind::Pool,
        effect: "A node that was started by scaling is drained and stopped. Nodes in the catalog are never stopped.",
        fields: &[ActionField { name: "region", label: "Region", kind: FieldKind::Region, if_empty: None }],
        method: Method::POST,
        path: "/api/v1/pools/{}/scale",
        constant: Some(("direction", "down")),
    },
    Action {
        name: "add-certificate",
        title: "Add",
        role: UserRole::Admin,
        subject: SubjectKind::Certificate,
        effect: "The cluster orders a certificate for this name, which has to lead to the peers. Add it to your \
            catalog.toml too, or the next apply removes it.",
        fields: &[],
        method: Method::PUT,
        path: "/api/v1/certificates/{}",
        constant: None,
    },
    Action {
        name: "renew-certificate",
        title: "Try again",
        role: UserRole::Operator,
        subject: SubjectKind::Certificate,
        effect: "The certificate is ordered now, unless the authority has asked to wait.",
        fields: &[],
        method: Method::POST,
        path: "/api/v1/certificates/{}/renew",
        constant: None,
    },
    Action {
        name: "rollback",
        title: "Roll back",
        role: UserRole::Admin,
        subject: SubjectKind::Revision,
        effect: "The catalog gets the content of this revision again. Drains and other runtime state are kept.",
        fields: &[],
        method: Method::POST,
        path: "/api/v1/catalog/rollback",
        constant: Some(("revision", "{}")),
    },
];

impl Action {
    /// Returns the action with this name in URLs.
    pub(crate) fn find(name: &str) -> Option<&'static Self> {
        ACTIONS.iter().find(|action| action.name == name)
    }

    /// Returns the title with the subject: `Drain: node web-1`.
    pub(crate) fn title_of(&self, subject: &str) -> String {
        format!("{}: {} {subject}", self.title, self.subject.name())
    }

    /// Returns the address of the form that asks for confirmation.
    pub(crate) fn form_path(&self, subject: &str) -> String {
        link(&format!("/ui/actions/{}", self.name), &[(self.subject.name(), subject)])
    }

    /// Returns the request to the API. The function `field` returns the value of a field of the form, if it has one.
    pub(crate) fn build_request<'f>(&self, subject: &str, field: impl Fn(&str) -> Option<&'f str>) -> ApiRequest {
        let mut body = Map::new();
        if let Some((name, value)) = self.constant {
            body.insert(name.to_owned(), constant_value(name, value, subject));
        }
        for ActionField { name, kind, .. } in self.fields {
            let Some(text) = field(name) else { continue };
            let number = text.parse::<u32>().ok().filter(|_| matches!(kind, FieldKind::Number(..)));
            body.insert((*name).to_owned(), number.map_or_else(|| json!(text), |number| json!(number)));
        }
        let body = (self.method != Method::DELETE && !body.is_empty()).then_some(Value::Object(body));
        let path = self.path.replace("{}", &percent_encode(subject));
        ApiRequest { method: self.method.clone(), path, body, if_match: field("etag").map(str::to_owned) }
    }
}

/// Returns a value of the request body that does not come from a field.
fn constant_value(name: &str, value: &str, subject: &str) -> Value {
    match (name, value) {
        ("nodes", _) => json!([subject]),
        // An invalid number is sent as text, and the API says what is wrong.
        (_, "{}") => subject.parse::<u64>().map_or_else(|_| json!(subject), |number| json!(number)),
        _ => json!(value),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::{Catalog, Member, Members, Pool, Scaling};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;
    use crate::api::access::RequiredAccess;
    use crate::api::paths::operations;
    use crate::api::tests::handles;

    #[test]
    fn each_action_needs_the_same_role_as_its_request() {
        let operations = operations();
        for action in &ACTIONS {
            let path = action.path.split('?').next().unwrap();
            let is_same = |template: &str| {
                let parts = template.split('/').map(|part| if part.starts_with('{') { "{}" } else { part });
                parts.eq(path.split('/'))
            };
            let operation = operations.iter().find(|of| of.method == action.method && is_same(of.path));
            let operation = operation.unwrap_or_else(|| panic!("{}: no such operation", action.name));
            assert_eq!(operation.needs, RequiredAccess::Role(action.role), "{}", action.name);
        }
    }

    #[test]
    fn a_form_becomes_a_request_with_the_fields_that_are_filled_in() {
        let fields = [("percent", "20"), ("reason", "<b>disk</b>"), ("to", "eu-west"), ("other", "x")];
        let field = |name: &str| fields.iter().find(|(other, _)| *other == name).map(|(_, value)| *value);
        let request = |name: &str, subject: &str| Action::find(name).unwrap().build_request(subject, field);
        let shift = request("shift", "us-east");
        assert_eq!((shift.method, shift.path.as_str()), (Method::POST, "/api/v1/regions/us-east/shift"));
        assert_eq!(shift.body, Some(json!({ "to": "eu-west", "percent": 20, "reason": "<b>disk</b>" })));
        assert_eq!(request("return", "us-east").body, None);
        assert_eq!(request("speed-test", "web-1").body, Some(json!({ "nodes": ["web-1"] })));
        assert_eq!(request("rollback", "4").body, Some(json!({ "revision": 4 })));
        assert_eq!(request("scale-up", "web").body, Some(json!({ "direction": "up" })));
        assert_eq!(request("check", "a&b/c").path, "/api/v1/lb/health/check?from=every&node=a%26b%2Fc");
    }

    #[tokio::test]
    async fn a_form_offers_only_regions_that_the_action_accepts() {
        // Pool `web` has nodes in both regions, and pool `api` in one.
        let view = handles().view.load();
        for (kind, subject, expected) in [
            (SubjectKind::Region, "eu-west", &["default"][..]),
            (SubjectKind::Region, "default", &["eu-west"]),
            (SubjectKind::Pool, "web", &["default", "eu-west"]),
            (SubjectKind::Pool, "api", &["default"]),
        ] {
            assert_eq!(kind.selectable_regions(subject, &view), expected, "{subject}");
        }
        let scaling = Scaling::new("vpn".parse().unwrap());
        let scaling = Some(Scaling { regions: Some(vec!["no".parse().unwrap()]), min_nodes: 0, ..scaling });
        let catalog = Catalog::new(vec![Pool { scaling, ..Pool::new("exits".parse().unwrap()) }]).unwrap();
        let own = Member { id: "ams-1".parse().unwrap(), region: RegionName::default() };
        let view = first_view(&catalog, Arc::new(Members::alone(own)), sys::now());
        let regions = SubjectKind::Pool.selectable_regions("exits", &view);
        assert_eq!(regions, ["no"], "an operator can start the first node");
    }
}
