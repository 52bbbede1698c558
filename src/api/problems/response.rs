//! A problem in responses of the API.

use evenkeel_control::problems::{Problem, ProblemCode, Severity};
use evenkeel_core::model::bounds::ALERT_NAMES_MAX;
use evenkeel_core::model::{PoolName, RegionName};
use schemars::JsonSchema;
use serde::Serialize;

use crate::api::operation::values::rfc3339_from_ms;

/// Something that is wrong, or that an operator should know about.
#[derive(Debug, JsonSchema, Serialize)]
#[schemars(rename = "Reason")]
pub(crate) struct ProblemResponse {
    code: ProblemCode,
    severity: Severity,
    /// Description of the problem and its cause.
    message: String,
    /// Advice on how to solve the problem.
    advice: String,
    /// The time since which the peer that responds has seen the problem.
    since: String,
    /// The time at which the problem ends by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    until: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pool: Option<PoolName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<RegionName>,
    /// The first of the affected nodes or peers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    of: Vec<String>,
    /// The name of the active alert that reports the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    alert: Option<String>,
    /// The time at which that alert was raised.
    #[serde(skip_serializing_if = "Option::is_none")]
    alert_raised_at: Option<String>,
}

impl ProblemResponse {
    pub(crate) fn new(problem: &Problem) -> Self {
        Self {
            code: problem.code,
            severity: problem.severity,
            message: problem.message.clone(),
            advice: problem.advice.clone(),
            since: rfc3339_from_ms(problem.since_ms.unwrap_or_default()),
            until: problem.until_ms.map(rfc3339_from_ms),
            pool: problem.pool.clone(),
            region: problem.region.clone(),
            of: problem.of.iter().take(ALERT_NAMES_MAX).cloned().collect(),
            alert: problem.alert.as_ref().map(|alert| alert.name.clone()),
            alert_raised_at: problem.alert.as_ref().map(|alert| rfc3339_from_ms(alert.at_ms)),
        }
    }
}
