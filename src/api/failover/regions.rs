//! Manual shifts of traffic away from regions and back, and failover drills.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::{CatalogChange, DrillChange, ManagedState, ShiftChange};
use evenkeel_control::failover::can_shift;
use evenkeel_core::model::{Drill, RegionName, ShiftKind};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{DAYS_30, check_reason, find_region, parse_duration};
use crate::api::operation::error::ApiError;
use crate::api::operation::list::QueryParams;
use crate::api::operation::values::whole_ms;
use crate::api::operation::write::{WriteHeaders, parse_body, parse_optional_body};
use crate::peer::Handles;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Trigger")]
pub(crate) struct TriggerShiftRequest {
    from_region: String,
    #[serde(default)]
    to_region: Option<String>,
    #[serde(default)]
    duration: Option<String>,
    #[serde(default)]
    reason: Option<String>,
}

/// `POST /api/v1/lb/failover/trigger`: shifts traffic away from a region.
pub(crate) async fn trigger(
    State(handles): State<Handles>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let TriggerShiftRequest { from_region, to_region, duration, reason } = parse_body(&bytes)?;
    let request = ShiftRequest { to: to_region, percent: None, duration, reason };
    begin_shift(&handles, &from_region, headers, request).await
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ShiftAsked")]
pub(crate) struct ShiftRequest {
    /// Preferred target region. Default: the regions that take over when this one is down.
    #[serde(default)]
    to: Option<String>,
    /// Percentage of the traffic to shift, 1 to 100. Default: 100.
    #[serde(default)]
    percent: Option<u8>,
    /// Duration, such as `30m` or `2h`. Default: `failover.manual` in the catalog.
    #[serde(default)]
    duration: Option<String>,
    #[serde(default)]
    reason: Option<String>,
}

/// `POST /api/v1/regions/{region}/shift`: shifts traffic away from a region.
pub(crate) async fn shift(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    begin_shift(&handles, &name, headers, parse_optional_body(&bytes)?).await
}

async fn begin_shift(
    handles: &Handles,
    name: &str,
    headers: WriteHeaders,
    request: ShiftRequest,
) -> Result<Response, ApiError> {
    let ShiftRequest { to, percent, duration, reason } = request;
    let percent = percent.unwrap_or(100);
    if !(1..=100).contains(&percent) {
        return Err(ApiError::bad_body(format!("Invalid value {percent} for \"percent\". Use 1 to 100.")));
    }
    let default = handles.catalog.applied().catalog.region_failover_policy().manual;
    let duration = parse_duration(duration, DAYS_30)?.unwrap_or(default);
    let to = to.map(|to| find_region(handles, &to)).transpose()?;
    let region = find_region(handles, name)?;
    require_nodes_elsewhere(handles, &region)?;
    let shifting = ShiftChange::Begin {
        region,
        kind: ShiftKind::Operator,
        to,
        stays_percent: 100 - percent,
        duration_ms: Some(whole_ms(duration)),
        why: check_reason("reason", reason)?,
    };
    let written = headers.write(handles, CatalogChange::Shift(shifting)).await?;
    Ok(Json(written).into_response())
}

/// Returns an error if no traffic of a region could go to another one.
fn require_nodes_elsewhere(handles: &Handles, region: &RegionName) -> Result<(), ApiError> {
    let (applied, view) = (handles.catalog.applied(), handles.view.load());
    let peer_regions = view.members().iter().map(|member| &member.region).collect();
    if can_shift(region, applied.catalog.pools(), &peer_regions) {
        return Ok(());
    }
    Err(ApiError::rejected(
        StatusCode::CONFLICT,
        "refused",
        format!("Traffic of region \"{region}\" cannot be shifted: no pool has nodes both there and in another region"),
        "Nothing was changed. Add nodes in another region first. `evenkeel nodes` shows the region of each node.",
    ))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "DrillAsked")]
pub(crate) struct DrillRequest {
    /// Preferred target region. Default: `drill.to` of the region, or the regions that take over when this one is down.
    #[serde(default)]
    to: Option<String>,
    /// Percentage of the traffic to shift, 1 to 50. Default: `drill.percent` of the region, or 10.
    #[serde(default)]
    percent: Option<u8>,
    /// Duration, `10s` to `1h`. Default: `drill.for` of the region, or `5m`.
    #[serde(default)]
    duration: Option<String>,
}

/// `POST /api/v1/regions/{region}/drill`: starts a failover drill. Missing values come from the region's scheduled
/// drill, or else from the defaults.
pub(crate) async fn drill(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let DrillRequest { to, percent, duration } = parse_optional_body(&bytes)?;
    let from = find_region(&handles, &name)?;
    let applied = handles.catalog.applied();
    let written = applied.catalog.regions().iter().find(|written| written.name == from);
    let own = written.and_then(|written| Some(written.drill.as_ref()?.drill.clone())).unwrap_or_default();
    let percent = percent.unwrap_or(own.percent);
    if !(1..=Drill::PERCENT_MAX).contains(&percent) {
        let most = Drill::PERCENT_MAX;
        return Err(ApiError::bad_body(format!(
            "Invalid value {percent} for \"percent\" of a drill. Use 1 to {most}."
        )));
    }
    let lasts = parse_duration(duration, Drill::LASTS_MIN..=Drill::LASTS_MAX)?.unwrap_or(own.lasts);
    require_nodes_elsewhere(&handles, &from)?;
    let drilling = DrillChange::Begin {
        to: to.map(|to| find_region(&handles, &to)).transpose()?.or(own.to),
        region: from,
        percent,
        duration_ms: whole_ms(lasts),
        scheduled_ms: None,
    };
    let written = headers.write(&handles, CatalogChange::Drill(drilling)).await?;
    Ok(Json(written).into_response())
}

/// `DELETE /api/v1/regions/{region}/shift`: ends a traffic shift or a drill.
pub(crate) async fn unshift(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let applied = handles.catalog.applied();
    let shifted = applied.managed().and_then(|managed| find_shifted_region(managed, &name));
    let region = shifted.map_or_else(|| find_region(&handles, &name), Ok)?;
    let change = CatalogChange::Shift(ShiftChange::End { region, begun: None });
    Ok(Json(headers.write(&handles, change).await?).into_response())
}

/// Returns the region with this name if it is shifted. The region may have lost its last node since the shift began.
fn find_shifted_region(managed: &ManagedState, name: &str) -> Option<RegionName> {
    managed.shifts.keys().find(|region| region.as_str() == name).cloned()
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
