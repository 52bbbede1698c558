//! Silences of alerts, for maintenance windows.

use std::ops::RangeInclusive;
use std::time::Duration;

use evenkeel_cluster::catalog::{CatalogChange, ManagedSilence, SilenceChange, WriteReceipt};
use evenkeel_core::model::{AlertCondition, Catalog, PoolName, RegionName};
use evenkeel_core::settings::find_nearest;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::{
    ApiError, ApiRoute, Call, ListResponse, Operation, Operator, check_reason, find_catalog_pool, parse_duration_field,
    rfc3339_from_ms, whole_ms,
};

const DURATIONS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3_600);

/// A silence, which stops notifications of some alerts.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Silence")]
pub(crate) struct SilenceResponse {
    pub(crate) id: String,
    /// `null` for alerts of all pools, and for alerts without a pool.
    pub(crate) pool: Option<PoolName>,
    pub(crate) region: Option<RegionName>,
    pub(crate) condition: Option<String>,
    pub(crate) since: String,
    pub(crate) until: String,
    pub(crate) reason: String,
    /// The user who created it.
    pub(crate) by: String,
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

#[derive(Deserialize, JsonSchema, Serialize)]
pub(super) struct ListSilences {}

impl Operation for ListSilences {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/alerts/silences", "List active silences");
    type Response = ListResponse<SilenceResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let now_ms = sys::wall_now_ms();
        let silences = applied.managed().into_iter().flat_map(|managed| &managed.silences);
        let active = silences.filter(|(_, silence)| silence.is_active(now_ms));
        Ok(call.paginate(
            active,
            |(id, _)| String::clone(id),
            |(id, silence)| SilenceResponse::from_managed(id, silence),
        ))
    }
}

/// The new silence.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "SilenceBegun")]
pub(crate) struct NewSilenceResponse {
    /// The id of the silence; `id` is the id of the write.
    pub(crate) silence: String,
    #[serde(flatten)]
    pub(crate) written: WriteReceipt,
}

/// The alerts to silence. Set at least one of `pool`, `region` and `condition`, or only `all`.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SilenceAsked")]
pub(super) struct BeginSilence {
    /// Alerts of this pool.
    #[cfg_attr(feature = "cli", arg(long))]
    pool: Option<String>,
    /// Alerts of this region.
    #[cfg_attr(feature = "cli", arg(long))]
    region: Option<String>,
    /// Alerts of this condition, such as node_down.
    #[cfg_attr(feature = "cli", arg(long))]
    condition: Option<String>,
    /// Every alert.
    #[cfg_attr(feature = "cli", arg(long, conflicts_with_all = ["pool", "region", "condition"]))]
    #[serde(default)]
    all: bool,
    /// Duration, such as 2h; at most 30d.
    #[cfg_attr(feature = "cli", arg(long = "for", value_name = "TIME"))]
    pub(super) duration: String,
    /// Reason, shown in the list of silences.
    #[cfg_attr(feature = "cli", arg(long, value_name = "TEXT"))]
    reason: Option<String>,
}

impl Operation for BeginSilence {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/alerts/silences", Operator, "Silence alerts for a limited time")
        .with_statuses(&[201])
        .idempotent();
    type Response = NewSilenceResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let Self {
            pool,
            region,
            condition,
            all,
            duration,
            reason,
        } = self;
        let has_filter = pool.is_some() || region.is_some() || condition.is_some();
        let has_valid_scope = if all { !has_filter } else { has_filter };
        if !has_valid_scope {
            return Err(ApiError::bad_body(
                "Set a pool, a region or a condition, or only \"all\": true.",
            ));
        }

        let duration = parse_duration_field("duration", Some(&duration), DURATIONS)?.unwrap_or_default();
        let pool = pool.map(|name| find_catalog_pool(&call.handles, &name)).transpose()?;
        let region = region
            .map(|name| name.parse().map_err(|why| ApiError::bad_field("region", why)))
            .transpose()?;

        let applied = call.handles.catalog.applied();
        let warning = region
            .as_ref()
            .and_then(|region| describe_unused_region(region, &applied.catalog));

        let silencing = SilenceChange::Begin {
            pool,
            region,
            condition: condition.map(|name| parse_condition(&name)).transpose()?,
            duration_ms: whole_ms(duration),
            reason: check_reason(reason)?,
        };
        let (revision, mut written) = call
            .write_headers()?
            .write_with_log_revision(&call.handles, CatalogChange::Silence(silencing))
            .await?;

        written.warnings.extend(warning);
        Ok(NewSilenceResponse {
            silence: SilenceChange::silence_id(revision),
            written,
        })
    }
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
    let names: Vec<&str> = AlertCondition::monitored().map(AlertCondition::name).collect();
    if names.contains(&name) {
        return Ok(name.to_owned());
    }
    let hint = match find_nearest(name, names.iter().copied()) {
        Some(near) => format!("Did you mean {near}?"),
        None => format!(
            "Use one of {}, or the code of a problem.",
            AlertCondition::ALL.map(AlertCondition::name).join(", ")
        ),
    };
    Err(ApiError::bad_body(format!(
        "Unknown condition {:?}. {hint}",
        evenkeel_core::settings::shorten(name)
    )))
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(super) struct EndSilence {
    /// Id of the silence, from `evenkeel alerts silences`.
    pub(super) silence: String,
}

impl Operation for EndSilence {
    const ROUTE: ApiRoute =
        ApiRoute::delete("/api/v1/alerts/silences/{silence}", Operator, "End a silence").idempotent();
    type Response = WriteReceipt;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        call.write(CatalogChange::Silence(SilenceChange::End { id: self.silence }))
            .await
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use evenkeel_core::model::{Node, NodeId, Pool};

    use super::*;

    #[test]
    fn a_region_that_no_node_names_has_a_warning() {
        let mut node = Node::new(
            "web-1".parse::<NodeId>().unwrap(),
            SocketAddr::from(([10, 0, 0, 1], 80)).into(),
        );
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
