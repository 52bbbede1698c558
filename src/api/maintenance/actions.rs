//! The switch for the maintenance of a site in the dashboard.

use super::{BeginMaintenance, EndMaintenance};
use crate::api::dashboard::{Action, ActionField, ActionInput, ActionOutcome, FieldKind, PageError, SubjectKind};
use crate::api::operation::{ApiError, Operation};

const DURATION_DEFAULT: &str = "1h";

pub(crate) const ALL: [Action; 2] = [BEGIN, END];

pub(crate) const BEGIN: Action = Action {
    name: "begin-maintenance",
    title: "Begin maintenance",
    subject: SubjectKind::Site,
    effect: "All peers respond to the hosts of this site with 503 and a page that says so, until the time is over.",
    fields: &[
        ActionField {
            name: "for",
            label: "Duration",
            kind: FieldKind::Duration,
            if_empty: Some(DURATION_DEFAULT),
        },
        ActionField {
            name: "allow",
            label: "Clients that may pass, such as 10.0.0.0/8, 203.0.113.7",
            kind: FieldKind::Text,
            if_empty: Some("none"),
        },
    ],
    route: &BeginMaintenance::ROUTE,
    perform: |input| Box::pin(begin(input)),
};

pub(crate) const END: Action = Action {
    name: "end-maintenance",
    title: "End maintenance",
    subject: SubjectKind::Site,
    effect: "All clients reach this site again.",
    fields: &[],
    route: &EndMaintenance::ROUTE,
    perform: |input| {
        Box::pin(async {
            let change = input.call(EndMaintenance { host: input.subject() }).await?;
            Ok(ActionOutcome::done("the maintenance has ended.", change.warnings))
        })
    },
};

async fn begin(input: &ActionInput) -> Result<ActionOutcome, PageError> {
    let text = input.text("allow").unwrap_or_default();
    let ranges = text.split([',', ' ']).filter(|range| !range.is_empty()).map(str::parse);
    let allow = ranges
        .collect::<Result<_, _>>()
        .map_err(|error| ApiError::bad_field("allow", error))?;
    let duration = input.text("for").unwrap_or_else(|| DURATION_DEFAULT.to_owned());

    let change = input
        .call(BeginMaintenance {
            host: input.subject(),
            duration,
            allow,
        })
        .await?;
    Ok(ActionOutcome::done("the maintenance has begun.", change.warnings))
}
