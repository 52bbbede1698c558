//! Reads the health and the usage that a node reports in JSON.

use serde_json::Value;

use super::ProbeSuccess;
use super::error::{ProbeError, sanitize_message};
use crate::model::{JsonField, ResourceUsage, UsageFields};

/// Maximum CPU usage that a node can report, in percent: more than all cores of the largest machines.
const CPU_PERCENT_MAX: f64 = 100_000.0;
/// Maximum memory usage that a node can report, in MB: a thousand terabytes.
const MEMORY_MB_MAX: f64 = 1e9;

/// Words with which a node reports that it is healthy, from draft-inadarei-api-health-check (`pass`), Spring Boot
/// (`UP`) and other common formats.
const WELL: [&str; 8] = ["healthy", "ok", "up", "pass", "passing", "alive", "green", "true"];
const DEGRADED: [&str; 5] = ["degraded", "warn", "warning", "impaired", "yellow"];

/// Returns the health of a node that the word in this field of its JSON stands for.
pub(super) fn read_health(json: &Value, field: &JsonField) -> Result<ProbeSuccess, ProbeError> {
    let value = field
        .of(json)
        .ok_or_else(|| ProbeError::Silent(format!("its JSON has no field {field}")))?;
    let word = match value {
        Value::String(word) => sanitize_message(word),
        Value::Bool(is_well) => is_well.to_string(),
        other => {
            return Err(ProbeError::Silent(format!(
                "field {field} is {}, not a word",
                sanitize_message(other)
            )));
        }
    };

    let is_reported = |synonym: &&str| word.eq_ignore_ascii_case(synonym);
    if WELL.iter().any(is_reported) {
        Ok(ProbeSuccess::Well(word))
    } else if DEGRADED.iter().any(is_reported) {
        Ok(ProbeSuccess::Degraded(word))
    } else {
        Err(ProbeError::Unwell(word))
    }
}

/// Returns the usage that a node reports. Ignores impossible numbers, and returns a message about them.
pub(super) fn read_usage(json: &Value, fields: &UsageFields) -> (ResourceUsage, Option<String>) {
    let mut refused = None;
    let mut figure = |field: &JsonField, most: f64| {
        let value = field.of(json).filter(|value| !value.is_null())?;
        let number = value.as_f64().filter(|number| (0.0..=most).contains(number));
        if number.is_none() {
            refused = Some(format!(
                "field {field} is {}, not a number from 0 to {most}",
                sanitize_message(value)
            ));
        }
        number
    };

    // Some programs count each core as 100.
    let cpu_percent = figure(&fields.cpu_percent, CPU_PERCENT_MAX).map(|percent| percent.min(100.0));
    let memory_mb = figure(&fields.memory_mb, MEMORY_MB_MAX);
    (ResourceUsage { cpu_percent, memory_mb }, refused)
}
