//! Silences of alerts, for maintenance windows.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::{CatalogChange, ManagedSilence, SilenceChange, WriteReceipt};
use evenkeel_core::model::{AlertCondition, Catalog, PoolName, RegionName};
use evenkeel_core::settings::find_nearest;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::failover::{check_reason, parse_duration};
use crate::api::operation::error::ApiError;
use crate::api::operation::list::{PageRequest, QueryParams};
use crate::api::operation::values::{rfc3339_from_ms, whole_ms};
use crate::api::operation::write::{WriteHeaders, parse_body};
use crate::peer::Handles;

const DURATIONS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3_600);

/// A silence, which stops notifications of some alerts.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Silence")]
pub(crate) struct SilenceResponse {
    id: String,
    /// `null` for alerts of all pools, and for alerts without a pool.
    pool: Option<PoolName>,
    region: Option<RegionName>,
    condition: Option<String>,
    since: String,
    until: String,
    reason: String,
    /// The user who created it.
    by: String,
}

impl SilenceResponse {
    pub(crate) fn from_managed(id: &str, silence: &ManagedSilence) -> Self {
        Self {
            id: id.to_owned(),
            pool: silence.pool.clone(),
            region: silence.region.clone(),
            condition: silence.condition.clone(),
            since: rfc3339_from_ms(silence.at_ms),
            until: rfc3339_from_ms(silence.until_ms),
            reason: silence.reason.clone(),
            by: silence.by.clone(),
        }
    }
}

/// `GET /api/v1/alerts/silences`: lists the active silences.
pub(crate) async fn list(State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let page = PageRequest::from_params(&QueryParams::from_uri(&uri, &PageRequest::PARAMS)?)?;
    let (applied, now_ms) = (handles.catalog.applied(), sys::wall_now_ms());
    let silences = applied.managed().into_iter().flat_map(|managed| &managed.silences);
    let active = silences.filter(|(_, silence)| silence.is_active(now_ms)).collect();
    Ok(page.paginate(
        active,
        |(id, _)| id.as_str(),
        |(id, silence)| SilenceResponse::from_managed(id, silence),
        &handles,
    ))
}

/// The alerts to silence. Set at least one of `pool`, `region` and `condition`, or only `all`.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "SilenceAsked")]
#[serde(deny_unknown_fields)]
pub(crate) struct SilenceRequest {
    #[serde(default)]
    pool: Option<String>,
    #[serde(default)]
    region: Option<String>,
    #[serde(default)]
    condition: Option<String>,
    /// Silence all alerts.
    #[serde(default)]
    all: bool,
    /// Duration, such as `2h`.
    duration: String,
    #[serde(default)]
    reason: Option<String>,
}

/// The new silence.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "SilenceBegun")]
pub(crate) struct NewSilenceResponse {
    /// The id of the silence; `id` is the id of the write.
    silence: String,
    #[serde(flatten)]
    written: WriteReceipt,
}

/// `POST /api/v1/alerts/silences`: creates a silence, which stops notifications of some alerts.
pub(crate) async fn begin(
    State(handles): State<Handles>,
    uri: Uri,
    headers: WriteHeaders,
    bytes: Bytes,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let SilenceRequest { pool, region, condition, all, duration, reason } = parse_body(&bytes)?;
    let is_limited = pool.is_some() || region.is_some() || condition.is_some();
    if is_limited == all {
        return Err(ApiError::bad_body("Set a pool, a region or a condition, or only \"all\": true."));
    }
    let applied = handles.catalog.applied();
    let pool = pool.map(|name| {
        let found = applied.catalog.pools().iter().find(|pool| pool.name.as_str() == name);
        let names = || applied.catalog.pools().iter().map(|pool| pool.name.as_str());
        found.map(|pool| pool.name.clone()).ok_or_else(|| ApiError::unknown("pool", &name, names()))
    });
    let region = region.map(|name| {
        name.parse::<RegionName>().map_err(|error| ApiError::bad_body(format!("Invalid value for \"region\": {error}")))
    });
    let duration = parse_duration(Some(duration), DURATIONS)?.unwrap_or_default();
    let (pool, region) = (pool.transpose()?, region.transpose()?);
    let warning = region.as_ref().and_then(|region| describe_unused_region(region, &applied.catalog));
    let silencing = SilenceChange::Begin {
        pool,
        region,
        condition: condition.map(|name| parse_condition(&name)).transpose()?,
        duration_ms: whole_ms(duration),
        reason: check_reason("reason", reason)?,
    };
    let (revision, mut written) = headers.write_with_log_revision(&handles, CatalogChange::Silence(silencing)).await?;
    written.warnings.extend(warning);
    let response = NewSilenceResponse { silence: SilenceChange::silence_id(revision), written };
    Ok((StatusCode::CREATED, Json(response)).into_response())
}

/// Returns a warning if no alert can have this region. Alerts have the region that their nodes have in the catalog.
fn describe_unused_region(region: &RegionName, catalog: &Catalog) -> Option<String> {
    let is_used = catalog.nodes().any(|(_, node)| node.region.as_ref() == Some(region));
    (!is_used).then(|| {
        format!(
            "No node in the catalog has region = \"{region}\", so this silence matches no alert. Select the alerts by \
                pool or condition."
        )
    })
}

fn parse_condition(name: &str) -> Result<String, ApiError> {
    let names = AlertCondition::ALL.map(AlertCondition::name);
    if names.contains(&name) {
        return Ok(name.to_owned());
    }
    let hint = match find_nearest(name, names) {
        Some(near) => format!("Did you mean {near}?"),
        None => format!("Use one of {}.", names.join(", ")),
    };
    Err(ApiError::bad_body(format!("Unknown condition {:?}. {hint}", evenkeel_core::settings::shorten(name))))
}

/// `DELETE /api/v1/alerts/silences/{silence}`: ends a silence.
pub(crate) async fn end(
    State(handles): State<Handles>,
    Path(id): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    Ok(Json(headers.write(&handles, CatalogChange::Silence(SilenceChange::End { id })).await?).into_response())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use evenkeel_core::model::{Node, NodeId, Pool};

    use super::*;

    #[test]
    fn a_region_that_no_node_names_has_a_warning() {
        let mut node = Node::new("web-1".parse::<NodeId>().unwrap(), SocketAddr::from(([10, 0, 0, 1], 80)).into());
        node.region = Some("eu".parse().unwrap());
        let mut pool = Pool::new("web".parse::<PoolName>().unwrap());
        pool.nodes = vec![node];
        let catalog = Catalog::new(vec![pool]).unwrap();
        for (region, is_unused) in [("eu", false), ("us", true)] {
            let warning = describe_unused_region(&region.parse().unwrap(), &catalog);
            assert_eq!(warning.is_some(), is_unused, "{region}: {warning:?}");
        }
    }
}
