//! Decides whether a difference is one that `evenkeel import --json` has announced.

use evenkeel_core::route::{matches_pattern, path};
use regex::bytes::RegexBuilder;
use serde_json::Value;

use super::judge::Probe;

/// A part of an exchange, with its two values.
#[derive(Debug)]
pub(super) struct Difference {
    pub(super) part: String,
    pub(super) original: String,
    pub(super) evenkeel: String,
}

fn matches(pattern: &Value, text: &str) -> bool {
    matches_pattern(pattern.as_str().expect("a pattern").as_bytes(), text.as_bytes(), false)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns true if a finding names the request and both values. `status` is Evenkeel's.
pub(super) fn is_announced(report: &Value, probe: &Probe, status: u16, difference: &Difference) -> bool {
    let is_same_change = |change: &Value| {
        matches(&change["part"], &difference.part)
            && matches(&change["original"], &difference.original)
            && matches(&change["evenkeel"], &difference.evenkeel)
    };
    list(&report["findings"]).iter().any(|finding| {
        list(&finding["changes"]).iter().any(is_same_change)
            && list(&finding["requests"])
                .iter()
                .any(|group| is_in_group(group, probe, status))
    })
}

fn is_in_group(group: &Value, probe: &Probe, status: u16) -> bool {
    let normalized = path::normalize(path::without_query(probe.target.as_bytes()));
    let path = &String::from_utf8_lossy(&normalized);
    let host = probe.host.to_ascii_lowercase();
    let has_match = |patterns: &Value, text: &str| list(patterns).iter().any(|pattern| matches(pattern, text));
    let is_found = |regex: &Value, text: &str| {
        RegexBuilder::new(regex.as_str().expect("a text"))
            .unicode(false)
            .build()
            .expect("a regex")
            .is_match(text.as_bytes())
    };

    group
        .as_object()
        .expect("a group")
        .iter()
        .all(|(key, value)| match key.as_str() {
            "ports" => list(value).contains(&probe.port.into()),
            "statuses" => list(value).contains(&status.into()),
            "hosts" => has_match(value, &host),
            "other_than_hosts" => !has_match(value, &host),
            "host_regex" => is_found(value, &probe.host),
            "paths" => has_match(value, path),
            "path_regex" => is_found(value, path),
            "target_regex" => is_found(value, &probe.target),
            "header" => probe
                .headers
                .iter()
                .any(|(name, _)| matches(value, &name.to_ascii_lowercase())),
            other => panic!("a group has the unknown key {other}"),
        })
}
