//! The actions of the dashboard that shift the traffic of regions and scale pools.

use evenkeel_core::view::PoolView;
use maud::Markup;

use super::plans::{ScaleDirection, ScalePool};
use super::regions::{DrillRegion, RestoreRegion, ShiftRegion};
use crate::api::dashboard::{
    Action, ActionField, ActionInput, ActionOutcome, FieldKind, PageContext, PageError, SubjectKind,
};
use crate::api::operation::Operation;

pub(crate) const ALL: [Action; 5] = [SHIFT, RETURN, DRILL, SCALE_UP, SCALE_DOWN];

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
        ActionField {
            name: "reason",
            label: "Reason",
            kind: FieldKind::Text,
            if_empty: Some("none"),
        },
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
        format!("{plan}. The events show its progress."),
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
