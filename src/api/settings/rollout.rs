//! Asks the peers about shared settings before and after a command changes the catalog. A silent peer never stops it.

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_core::model::SharedKind;
use serde_json::Value;

use super::answers::{format_answers, format_changed_answers};
use super::{CheckSharedSettings, GetSharedSettings, PeerReports, RetrySharedSettings, items_of, name_of};
use crate::api::client::{ApiConnection, CliError, Reply, format_warnings};
use crate::peer::{SharedItemReport, SharedItemState};

/// Returns the part `shared` of a catalog; `None` if it has no items.
fn shared_part(desired: &JsonObject) -> Option<&JsonObject> {
    let shared = desired.get("shared")?.as_object()?;
    let has_items = SharedKind::ALL.iter().any(|kind| !items_of(shared, *kind).is_empty());
    has_items.then_some(shared)
}

/// The answers to one question to all peers. The default stands for a question that was not needed.
#[derive(Default)]
pub(crate) struct PeerSurvey {
    reports: PeerReports,
    /// The list of peers as the API has sent it.
    json: Option<Value>,
    text: String,
    warnings: Vec<String>,
}

impl PeerSurvey {
    /// Asks whether the peers could use the shared settings of a catalog.
    pub(crate) async fn check(api: &ApiConnection, desired: &JsonObject) -> Self {
        let Some(shared) = shared_part(desired) else {
            return Self::default();
        };

        let reply = api.call(&CheckSharedSettings { shared: shared.clone() }).await;
        let mut survey = Self::from_reply(reply, "ask the peers about the shared settings");
        if survey.json.is_some() {
            survey.text = format!("Shared settings with this file:\n{}", format_answers(&survey.reports));
            survey.warnings = describe_untaken_items(shared, &survey.reports);
        }
        survey
    }

    /// Fails if no peer could use a shared item that `desired` adds to the catalog `current`, or changes in it.
    pub(crate) fn require_usable(&self, desired: &JsonObject, current: &JsonObject) -> Result<(), CliError> {
        let Some(shared) = shared_part(desired).filter(|_| self.json.is_some()) else {
            return Ok(());
        };

        let mut unusable = Vec::new();
        for kind in SharedKind::ALL {
            // An item that is stored already must not block other changes.
            let stored = shared_part(current)
                .map(|stored| items_of(stored, kind))
                .unwrap_or_default();
            for item in items_of(shared, kind).iter().filter(|item| !stored.contains(item)) {
                let name = name_of(item, kind);
                if let Some(reason) = explain_unusable(&self.reports, kind, &name) {
                    unusable.push(format!("{} \"{name}\" ({reason})", kind.section()));
                }
            }
        }

        if unusable.is_empty() {
            return Ok(());
        }
        Err(CliError::new(
            format_args!(
                "Nothing was changed, because no peer can use the shared {}",
                unusable.join(", ")
            ),
            "Correct the catalog or the machines. If a machine becomes ready for it later, add --force.",
        ))
    }

    /// Makes the peers try busy ports again. Its text has only what differs from this survey. `is_applied` is false if
    /// the contacted peer lacks the new catalog.
    pub(crate) async fn retry(&self, api: &ApiConnection, is_applied: bool) -> Self {
        let silent_peers = self.reports.silent_peers();
        let has_failed = self.json.is_none() && !self.warnings.is_empty();
        if !has_failed && silent_peers.is_empty() && accepted_items(&self.reports).next().is_none() {
            return Self::default();
        }
        if !is_applied {
            return Self::not_applied();
        }

        let reply = api.call(&RetrySharedSettings { silent_peers }).await;
        let mut survey = Self::from_reply(reply, "make the peers try busy ports again");
        let changes = format_changed_answers(&without_notes(&self.reports), &without_notes(&survey.reports));
        if !changes.is_empty() {
            survey.text = format!("Shared settings that differ from the preview:\n{changes}");
        }
        survey
    }

    /// Asks what the peers use of the shared settings of a catalog that is saved.
    pub(crate) async fn status(api: &ApiConnection, desired: &JsonObject, is_applied: bool) -> Self {
        if shared_part(desired).is_none() {
            return Self::default();
        }
        if !is_applied {
            return Self::not_applied();
        }

        let reply = api.call(&GetSharedSettings {}).await;
        let mut survey = Self::from_reply(reply, "ask the peers about the shared settings");
        if survey.json.is_some() {
            survey.text = format!("Shared settings:\n{}", format_answers(&survey.reports));
        }
        survey
    }

    /// Adds the answers to the JSON of a command as `field`, and the warnings to its list. Returns both as text.
    pub(crate) fn add_to(&self, result: &mut Value, field: &str) -> String {
        if let Some(peers) = &self.json {
            result[field] = peers.clone();
        }
        if let Some(warnings) = result["warnings"].as_array_mut() {
            for warning in &self.warnings {
                warnings.push(warning.as_str().into());
            }
        }
        self.text.clone() + &format_warnings(&self.warnings)
    }

    fn from_reply(reply: Result<Reply<PeerReports>, CliError>, purpose: &str) -> Self {
        let survey = reply.and_then(|reply| {
            Ok(Self {
                reports: reply.read()?,
                json: Some(reply.json_of("peers")),
                ..Self::default()
            })
        });
        survey.unwrap_or_else(|error| {
            let reason = error.to_string();
            let reason = reason.trim_end_matches('.');
            Self::from_warning(format!(
                "Cannot {purpose}: {reason}. `evenkeel settings` shows what each peer uses."
            ))
        })
    }

    /// Replaces a question that the peers would answer for the previous catalog.
    fn not_applied() -> Self {
        let warning = "The contacted peer has not applied the shared settings yet. Run the command again to see \
                       what each peer uses.";
        Self::from_warning(warning.to_owned())
    }

    fn from_warning(warning: String) -> Self {
        Self {
            warnings: vec![warning],
            ..Self::default()
        }
    }
}

/// Copies answers for a comparison. Some notes announce a change, so they are gone once it is made.
fn without_notes(reports: &PeerReports) -> PeerReports {
    let mut copy = reports.clone();
    for report in copy.peers.iter_mut().filter_map(|answer| answer.report.as_mut()) {
        for item in &mut report.items {
            item.note = None;
        }
    }
    copy
}

/// Returns the items of all peers that accept shared settings.
fn accepted_items(reports: &PeerReports) -> impl Iterator<Item = &SharedItemReport> {
    let reports = reports.peers.iter().filter_map(|answer| answer.report.as_ref());
    reports
        .filter(|report| report.accepts_shared)
        .flat_map(|report| &report.items)
}

/// Returns the reason why no peer can use an item; `None`: one can, or it may be meant for a silent peer.
fn explain_unusable(reports: &PeerReports, kind: SharedKind, name: &str) -> Option<String> {
    let mut first_obstacle = None;
    for report in accepted_items(reports).filter(|report| report.kind == kind.section() && report.name == name) {
        // The report of a peer that can use the item has no obstacle.
        let obstacle = report.obstacle.as_ref()?;
        first_obstacle.get_or_insert(obstacle);
    }

    match first_obstacle {
        Some(obstacle) => Some(obstacle.message.replace(char::is_control, " ")),
        None if reports.silent_peers().is_empty() => Some("it is meant for no peer with `accept_shared`".to_owned()),
        None => None,
    }
}

/// Returns a warning for each item that no peer takes, such as one with a misspelled region.
fn describe_untaken_items(shared: &JsonObject, reports: &PeerReports) -> Vec<String> {
    let among = if reports.silent_peers().is_empty() {
        ""
    } else {
        " that has responded"
    };

    let mut warnings = Vec::new();
    for kind in SharedKind::ALL {
        let section = kind.section();
        for item in items_of(shared, kind) {
            let name = name_of(item, kind);
            // A peer with an obstacle takes the item once that is gone, and its answer has a better hint.
            let is_taken = accepted_items(reports)
                .filter(|report| report.kind == section && report.name == name)
                .any(|report| report.state != SharedItemState::Unused || report.obstacle.is_some());
            if !is_taken {
                warnings.push(format!(
                    "shared {section} \"{name}\": no peer{among} takes it. Check its `regions` and `peers`, and \
                     `catalog.accept_shared` of the machines."
                ));
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::peer::SettingsReport;

    #[test]
    fn only_an_item_that_no_peer_takes_gets_a_warning() {
        let shared = json!({ "listener": [{ "name": "db" }], "address": [{ "address": "192.0.2.10/24" }] });
        let mut report = json!(SettingsReport::default());
        report["accepts_shared"] = true.into();
        report["items"] = json!([{ "kind": "address", "name": "192.0.2.10", "state": "used" }]);
        let reports = serde_json::from_value(json!({ "peers": [{ "peer": "a", "report": report }] })).unwrap();

        let warnings = describe_untaken_items(shared.as_object().unwrap(), &reports);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("shared listener \"db\": no peer takes it."));
    }
}
