//! Manual shifts of traffic away from regions and back, and failover drills.

use axum::http::StatusCode;
use evenkeel_cluster::catalog::{CatalogChange, DrillChange, ManagedState, ShiftChange, WriteReceipt};
use evenkeel_control::failover::can_shift;
use evenkeel_core::model::{Drill, RegionName, ShiftKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DAYS_30, find_region};
use crate::api::operation::{
    ApiError, ApiRoute, Call, Operation, Operator, check_reason, parse_duration_field, whole_ms,
};
use crate::peer::Handles;

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ShiftAsked")]
pub(crate) struct ShiftRegion {
    /// The region to shift traffic away from.
    #[cfg_attr(feature = "cli", arg(long = "from"))]
    pub(crate) region: String,
    /// Preferred target region; default: the regions that take over when the shifted one is down.
    #[cfg_attr(feature = "cli", arg(long, value_name = "REGION"))]
    pub(crate) to: Option<String>,
    /// Percentage of the traffic to shift, 1 to 100; default: 100.
    #[cfg_attr(feature = "cli", arg(long))]
    pub(crate) percent: Option<u8>,
    /// Duration, such as 30m or 2h; default: `failover.manual` in the catalog.
    #[cfg_attr(feature = "cli", arg(long = "for", value_name = "TIME"))]
    pub(crate) duration: Option<String>,
    /// Reason, shown to other operators.
    #[cfg_attr(feature = "cli", arg(long, value_name = "TEXT"))]
    pub(crate) reason: Option<String>,
}

impl Operation for ShiftRegion {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/regions/{region}/shift",
        Operator,
        "Shift traffic away from a region",
    )
    .idempotent();
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        let percent = check_percent(self.percent.unwrap_or(100), 100)?;
        let default = handles.catalog.applied().catalog.region_failover_policy().manual;
        let duration = parse_duration_field("duration", self.duration.as_deref(), DAYS_30)?.unwrap_or(default);

        let shift = ShiftChange::Begin {
            to: self.to.map(|to| find_region(handles, &to)).transpose()?,
            region: require_nodes_elsewhere(handles, find_region(handles, &self.region)?)?,
            kind: ShiftKind::Operator,
            stays_percent: 100 - percent,
            duration_ms: Some(whole_ms(duration)),
            why: check_reason(self.reason)?,
        };
        call.write(CatalogChange::Shift(shift)).await
    }
}

/// Returns the region, or an error if none of its traffic could go to another one.
fn require_nodes_elsewhere(handles: &Handles, region: RegionName) -> Result<RegionName, ApiError> {
    let applied = handles.catalog.applied();
    let view = handles.view.load();
    let peer_regions = view.members().iter().map(|member| &member.region).collect();
    if can_shift(&region, applied.catalog.pools(), &peer_regions) {
        return Ok(region);
    }

    Err(ApiError::new(
        StatusCode::CONFLICT,
        "refused",
        format!("Traffic of region \"{region}\" cannot be shifted: no pool has nodes both there and in another region"),
        "Nothing was changed. Add nodes in another region first. `evenkeel nodes` shows the region of each node.",
    ))
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "DrillAsked")]
pub(super) struct DrillRegion {
    /// The region to shift traffic away from.
    pub(super) region: String,
    /// Preferred target region; default: `drill.to` of the region, or the regions that take over when it is down.
    #[cfg_attr(feature = "cli", arg(long, value_name = "REGION"))]
    pub(super) to: Option<String>,
    /// Percentage of the traffic to shift, 1 to 50; default: `drill.percent` of the region, or 10.
    #[cfg_attr(feature = "cli", arg(long))]
    pub(super) percent: Option<u8>,
    /// Duration, 10s to 1h; default: `drill.for` of the region, or 5m.
    #[cfg_attr(feature = "cli", arg(long = "for", value_name = "TIME"))]
    pub(super) duration: Option<String>,
}

impl Operation for DrillRegion {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/regions/{region}/drill",
        Operator,
        "Test failover: shift a small part of the traffic away from a region for a short time",
    )
    .idempotent();
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let handles = &call.handles;
        let applied = handles.catalog.applied();
        let region = find_region(handles, &self.region)?;
        let settings = applied
            .catalog
            .regions()
            .iter()
            .find(|settings| settings.name == region);
        // Values that the request omits come from the region's scheduled drill, if it has one.
        let defaults = settings
            .and_then(|settings| Some(settings.drill.as_ref()?.drill.clone()))
            .unwrap_or_default();

        let percent = check_percent(self.percent.unwrap_or(defaults.percent), Drill::PERCENT_MAX)?;
        let duration = parse_duration_field(
            "duration",
            self.duration.as_deref(),
            Drill::LASTS_MIN..=Drill::LASTS_MAX,
        )?;

        let region = require_nodes_elsewhere(handles, region)?;
        let to = match self.to {
            Some(name) => Some(find_region(handles, &name)?),
            None => defaults.to,
        };

        let drill = DrillChange::Begin {
            region,
            to,
            percent,
            duration_ms: whole_ms(duration.unwrap_or(defaults.lasts)),
            scheduled_ms: None,
        };
        call.write(CatalogChange::Drill(drill)).await
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(super) struct RestoreRegion {
    /// The region that gets its traffic back.
    pub(super) region: String,
}

impl Operation for RestoreRegion {
    const ROUTE: ApiRoute = ApiRoute::delete(
        "/api/v1/regions/{region}/shift",
        Operator,
        "End a shift or drill, and return all traffic to the region",
    )
    .idempotent();
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let shifted = applied
            .managed()
            .and_then(|managed| find_shifted_region(managed, &self.region));
        let region = shifted.map_or_else(|| find_region(&call.handles, &self.region), Ok)?;
        let change = CatalogChange::Shift(ShiftChange::End { region, begun: None });
        call.write(change).await
    }
}

/// Returns the region with this name if it is shifted. The region may have lost its last node since the shift began.
fn find_shifted_region(managed: &ManagedState, name: &str) -> Option<RegionName> {
    managed.shifts.keys().find(|region| region.as_str() == name).cloned()
}

fn check_percent(percent: u8, max: u8) -> Result<u8, ApiError> {
    let invalid = || ApiError::bad_body(format!("Invalid value {percent} for \"percent\". Use 1 to {max}."));
    (1..=max).contains(&percent).then_some(percent).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_shift_of_a_region_without_nodes_can_end() {
        let shift = json!({ "kind": "operator", "begun": 4, "at_ms": 1, "step_ms": 1 });
        let managed: ManagedState = serde_json::from_value(json!({ "shifts": { "us": shift } })).unwrap();
        assert_eq!(find_shifted_region(&managed, "us"), Some("us".parse().unwrap()));
        assert_eq!(find_shifted_region(&managed, "eu"), None);
    }
}
