//! The actions of the dashboard that move nodes, exclude servers, shift the traffic of regions and scale pools.

use axum::http::StatusCode;
use evenkeel_cluster::catalog::ServerUsers;
use evenkeel_core::model::NodeAddress;
use evenkeel_core::view::PoolView;
use maud::Markup;

use super::plans::{MoveNode, ResolvePlan, ScaleDirection, ScalePool};
use super::regions::{DrillRegion, RestoreRegion, ShiftRegion};
use super::servers::{AllowServer, BlacklistServer};
use crate::api::dashboard::{
    Action, ActionField, ActionInput, ActionOutcome, FieldKind, PageContext, PageError, SubjectKind,
};
use crate::api::operation::Operation;

pub(crate) const ALL: [Action; 9] = [
    MOVE, RESOLVE, BLACKLIST, ALLOW, SHIFT, RETURN, DRILL, SCALE_UP, SCALE_DOWN,
];

/// Maximum number of servers that the form of a move offers.
const TARGETS_MAX: usize = 500;

const TO: ActionField = ActionField {
    name: "to",
    label: "Preferred region for the traffic",
    kind: FieldKind::Region,
    if_empty: Some("the regions that take over when this one is down"),
};

const fn duration_field(if_empty: &'static str) -> ActionField {
    ActionField {
        name: "duration",
        label: "Duration",
        kind: FieldKind::Duration,
        if_empty: Some(if_empty),
    }
}

const REASON: ActionField = ActionField {
    name: "reason",
    label: "Reason",
    kind: FieldKind::Text,
    if_empty: Some("none"),
};

pub(crate) const MOVE: Action = Action {
    name: "move",
    title: "Move",
    subject: SubjectKind::Node,
    effect: "The node is moved to another server of its region. If it is not up there in time, it is moved back.",
    fields: &[
        ActionField {
            name: "to",
            label: "New server",
            kind: FieldKind::Choice(target_servers),
            if_empty: Some("the best server that responds"),
        },
        ActionField {
            name: "limits",
            label: "Limits for frequent moves",
            kind: FieldKind::Choice(|_, _| vec!["ignore".to_owned()]),
            if_empty: Some("cooldown and moves_per_hour of the pool apply"),
        },
    ],
    route: &MoveNode::ROUTE,
    perform: |input| Box::pin(move_node(input)),
};

/// Returns the servers to which a node may be moved.
fn target_servers(page: &PageContext, id: &str) -> Vec<String> {
    let state = page.dashboard.handles.state();
    let catalog = &state.applied.catalog;
    let Some(managed) = state.applied.managed() else {
        return Vec::new();
    };
    let Some((pool, node)) = catalog.nodes().find(|(_, node)| node.id.as_str() == id) else {
        return Vec::new();
    };
    let Some(failover) = &pool.failover else {
        return Vec::new();
    };

    let region = node.target_region().unwrap_or(state.members.default_node_region());
    let node_at = |address: &NodeAddress| pool.nodes.iter().find(|other| other.address == *address);
    let users = ServerUsers::new(catalog);
    let allowed = catalog.servers().iter().filter(|server| {
        managed
            .server_obstacle(server, &pool.name, region, page.now_ms)
            .is_none()
            && managed
                .move_obstacle(server, node, &pool.name, &failover.by, &users, &node_at)
                .is_none()
    });
    allowed.take(TARGETS_MAX).map(|server| server.id.to_string()).collect()
}

async fn move_node(input: &ActionInput) -> Result<ActionOutcome, PageError> {
    let request = MoveNode {
        node: input.subject(),
        to: input.text("to"),
        mode: None,
        ignore_limits: input.text("limits").as_deref() == Some("ignore"),
    };
    match input.call(request).await {
        Ok(plan) => Ok(ActionOutcome::done(
            format!("{plan}. The page Failover shows its progress."),
            Vec::new(),
        )),
        // The hints of the API are about its JSON.
        Err(error) if error.status == StatusCode::CONFLICT => Err(PageError {
            hint: "The page Failover shows the spare servers and the recent moves.".to_owned(),
            ..error
        }),
        Err(error) => Err(error),
    }
}

pub(super) const RESOLVE: Action = Action {
    name: "resolve",
    title: "Give up",
    subject: SubjectKind::Plan,
    effect: "The node stays as it is, and can be moved again. First check where it runs: the plan may be incomplete.",
    fields: &[],
    route: &ResolvePlan::ROUTE,
    perform: |input| {
        Box::pin(async {
            let closed = input.call(ResolvePlan { plan: input.subject() }).await?;
            Ok(ActionOutcome::done(format!("{closed}."), Vec::new()))
        })
    },
};

pub(super) const BLACKLIST: Action = Action {
    name: "blacklist",
    title: "Blacklist",
    subject: SubjectKind::Server,
    effect: "No node is moved to the server or started on it. Nodes that are already there stay.",
    fields: &[duration_field("until somebody allows the server again"), REASON],
    route: &BlacklistServer::ROUTE,
    perform: |input| {
        Box::pin(input.write(BlacklistServer {
            server: input.subject(),
            duration: input.text("duration"),
            reason: input.text("reason"),
        }))
    },
};

pub(super) const ALLOW: Action = Action {
    name: "allow",
    title: "Allow",
    subject: SubjectKind::Server,
    effect: "The server leaves the blacklist, so nodes can be moved to it and started on it.",
    fields: &[],
    route: &AllowServer::ROUTE,
    perform: |input| {
        Box::pin(input.write(AllowServer {
            server: input.subject(),
        }))
    },
};

const SHIFT: Action = Action {
    name: "shift",
    title: "Shift traffic away",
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
        REASON,
    ],
    route: &ShiftRegion::ROUTE,
    perform: |input| {
        Box::pin(async {
            let shift = ShiftRegion {
                region: input.subject(),
                to: input.text("to"),
                percent: input.number("percent")?,
                duration: input.text("duration"),
                reason: input.text("reason"),
            };
            input.write(shift).await
        })
    },
};

const RETURN: Action = Action {
    name: "return",
    title: "Return traffic",
    subject: SubjectKind::Region,
    effect: "The region gets all of its traffic again. This also ends a drill.",
    fields: &[],
    route: &RestoreRegion::ROUTE,
    perform: |input| {
        Box::pin(input.write(RestoreRegion {
            region: input.subject(),
        }))
    },
};

const DRILL: Action = Action {
    name: "drill",
    title: "Run a drill",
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
    route: &DrillRegion::ROUTE,
    perform: |input| {
        Box::pin(async {
            let drill = DrillRegion {
                region: input.subject(),
                to: input.text("to"),
                percent: input.number("percent")?,
                duration: input.text("duration"),
            };
            input.write(drill).await
        })
    },
};

const SCALE_UP: Action = Action {
    name: "scale-up",
    title: "Start a node",
    subject: SubjectKind::Pool,
    effect: "The driver of the pool starts one more node in the region.",
    fields: &[ActionField {
        name: "region",
        label: "Region",
        kind: FieldKind::Region,
        if_empty: None,
    }],
    route: &ScalePool::ROUTE,
    perform: |input| Box::pin(scale(input, ScaleDirection::Up)),
};

const SCALE_DOWN: Action = Action {
    name: "scale-down",
    title: "Stop a node",
    subject: SubjectKind::Pool,
    effect: "A node that was started by scaling is drained and stopped. Nodes in the catalog are never stopped.",
    fields: &[ActionField {
        name: "region",
        label: "Region",
        kind: FieldKind::Region,
        if_empty: None,
    }],
    route: &ScalePool::ROUTE,
    perform: |input| Box::pin(scale(input, ScaleDirection::Down)),
};

async fn scale(input: &ActionInput, direction: ScaleDirection) -> Result<ActionOutcome, PageError> {
    let region = input.text("region").unwrap_or_default();
    let plan = input
        .call(ScalePool {
            pool: input.subject(),
            region,
            direction,
        })
        .await?;
    Ok(ActionOutcome::done(
        format!("{plan}. The page Failover shows its progress."),
        Vec::new(),
    ))
}

/// Returns the buttons for a region. `can_shift`: other regions have usable nodes.
pub(crate) fn region_action_buttons(page: &PageContext, region: &str, is_shifted: bool, can_shift: bool) -> Markup {
    let can_shift = page.can_change() && !is_shifted && can_shift;
    page.action_buttons(
        &[
            (RETURN, page.can_change() && is_shifted),
            (SHIFT, can_shift),
            (DRILL, can_shift),
        ],
        region,
    )
}

/// Returns the buttons for a pool.
pub(crate) fn pool_action_buttons(page: &PageContext, pool: &PoolView) -> Markup {
    let can_scale = page.can_change() && pool.settings().scaling.is_some();
    let applied = page.dashboard.handles.catalog.applied();
    let has_started = pool.nodes.iter().any(|node| applied.is_started(&node.settings().id));
    page.action_buttons(
        &[(SCALE_UP, can_scale), (SCALE_DOWN, can_scale && has_started)],
        pool.settings().name.as_str(),
    )
}
