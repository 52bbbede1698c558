//! Silences: while one is active, no notifications are sent for the alerts that it matches.

use evenkeel_core::model::{AlertSubject, PoolName, RegionName};
use serde::{Deserialize, Serialize};

use super::super::json::JsonObject;

/// A silence: while it is active, no notifications are sent for the alerts with the same pool, region and condition. A
/// field that is not set matches all alerts.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ManagedSilence {
    /// Pool whose alerts are silenced; `None`: all pools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolName>,
    /// Region whose alerts are silenced; `None`: all regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<RegionName>,
    /// Name of the condition. Stored as text, because later versions may have more conditions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// Time when the silence ends, in milliseconds since 1970.
    pub until_ms: u64,
    /// Reason for the silence, as given by the operator.
    #[serde(default)]
    pub reason: String,
    /// Time when the silence began, in milliseconds since 1970, by the clock of the peer that received the request.
    pub at_ms: u64,
    /// User who requested the silence.
    pub by: String,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

/// A change of the catalog that begins or ends a silence of alerts.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SilenceChange {
    /// Begins a silence.
    Begin {
        /// Pool of the alerts. `None`: all pools.
        #[serde(default)]
        pool: Option<PoolName>,
        /// Region of the alerts. `None`: all regions.
        #[serde(default)]
        region: Option<RegionName>,
        /// Name of the condition. `None`: all conditions.
        #[serde(default)]
        condition: Option<String>,
        /// Duration of the silence, in milliseconds.
        duration_ms: u64,
        /// Reason for the silence, as given by the operator.
        #[serde(default)]
        reason: String,
    },
    /// Ends a silence early.
    End {
        /// ID of the silence that ends.
        id: String,
    },
}

impl SilenceChange {
    /// Returns the ID of a silence that begins in this revision of the catalog.
    pub fn silence_id(revision: u64) -> String {
        format!("s{revision}")
    }

    /// Returns a short description of the change, for the history of the catalog.
    pub(in super::super) fn summary(&self) -> String {
        match self {
            Self::Begin {
                pool,
                region,
                condition,
                ..
            } => {
                let filters = [
                    condition.as_ref().map(|condition| format!(" {condition}")),
                    pool.as_ref().map(|pool| format!(" of pool \"{pool}\"")),
                    region.as_ref().map(|region| format!(" in region \"{region}\"")),
                ];
                format!("silence alerts{}", filters.into_iter().flatten().collect::<String>())
            }
            Self::End { id } => format!("end silence \"{id}\""),
        }
    }
}

impl ManagedSilence {
    /// Returns true if the silence has not ended at the time `wall_now_ms`.
    pub fn is_active(&self, wall_now_ms: u64) -> bool {
        wall_now_ms < self.until_ms
    }

    /// Returns true if the silence matches alerts with this subject.
    pub fn matches(&self, subject: &AlertSubject) -> bool {
        (self.pool.is_none() || self.pool == subject.pool)
            && (self.region.is_none() || self.region == subject.region)
            && self
                .condition
                .as_ref()
                .is_none_or(|condition| condition == subject.condition.name())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::super::replicated_value::CatalogBody;
    use super::super::super::write::{Author, CatalogChange};
    use super::*;
    use crate::catalog::write::CatalogWrite;
    use crate::catalog::write::CatalogWriteError;
    use crate::catalog::{AlertChange, WriteEffect, parse_object};

    fn apply_change(
        body: &CatalogBody,
        revision: u64,
        at_ms: u64,
        change: CatalogChange,
    ) -> Result<CatalogBody, CatalogWriteError> {
        let (id, by, via) = ("id-1".parse().unwrap(), Author::new("ada"), "ams".parse().unwrap());
        match body.apply_write(
            &CatalogWrite {
                change,
                text: Default::default(),
                edit: None,
                restored: None,
                sudo_user: None,
                if_match: None,
                id,
                by,
                via,
                at_ms,
            },
            revision,
        )? {
            WriteEffect::Changed { body, bytes, .. } => {
                assert_eq!(
                    CatalogBody::parse(&bytes).unwrap(),
                    *body,
                    "the encoded body is read unchanged"
                );
                Ok(*body)
            }
            WriteEffect::Same { .. } => Ok(body.clone()),
        }
    }

    fn sample_body() -> CatalogBody {
        let desired =
            parse_object(br#"{"pool":[{"name":"web","node":[{"id":"web-1","address":"10.0.0.1:80"}]}]}"#).unwrap();
        CatalogBody::first(desired, &"ams".parse().unwrap(), 0)
    }

    fn begin_silence(duration_ms: u64) -> CatalogChange {
        let pool = Some("web".parse().unwrap());
        let reason = "new disks".to_owned();
        CatalogChange::Silence(SilenceChange::Begin {
            pool,
            region: None,
            condition: None,
            duration_ms,
            reason,
        })
    }

    fn subject(value: serde_json::Value) -> AlertSubject {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_silence_ends_when_it_expires_or_is_ended() {
        let silenced = apply_change(&sample_body(), 2, 1_000, begin_silence(500)).unwrap();
        assert_eq!(silenced.history.last().unwrap().what, "silence alerts of pool \"web\"");
        let down = subject(json!({ "condition": "node_down", "pool": "web", "region": "eu" }));
        let silence_at = |body: &CatalogBody, subject: &AlertSubject, at_ms| {
            body.managed
                .active_silence_for(subject, at_ms)
                .map(|(id, silence)| (id.to_owned(), silence.by.clone()))
        };
        assert_eq!(
            silence_at(&silenced, &down, 1_499),
            Some(("s2".to_owned(), "ada".to_owned()))
        );
        assert_eq!(silence_at(&silenced, &down, 1_500), None);
        assert_eq!(
            silence_at(&silenced, &subject(json!({ "condition": "no_leader" })), 1_499),
            None
        );

        let end_silence = |id: &str| CatalogChange::Silence(SilenceChange::End { id: id.to_owned() });
        let ended = apply_change(&silenced, 3, 1_100, end_silence("s2")).unwrap();
        assert_eq!(silence_at(&ended, &down, 1_499), None);
        assert!(matches!(
            apply_change(&ended, 4, 1_200, end_silence("s2")),
            Err(CatalogWriteError::NotFound { .. })
        ));
        let another = apply_change(&silenced, 3, 2_000, begin_silence(500)).unwrap();
        assert_eq!(
            another.managed.silences.keys().collect::<Vec<_>>(),
            ["s3"],
            "expired silences are removed"
        );
    }

    #[test]
    fn a_silence_matches_by_pool_region_and_condition() {
        let silence = |keys: serde_json::Value| {
            let mut silence = json!({ "until_ms": 9, "at_ms": 1, "by": "ada" });
            silence
                .as_object_mut()
                .unwrap()
                .extend(keys.as_object().unwrap().clone());
            serde_json::from_value::<ManagedSilence>(silence).unwrap()
        };
        let down = subject(json!({ "condition": "node_down", "pool": "web", "region": "eu" }));
        for (keys, matches) in [
            (json!({}), true),
            (json!({ "region": "eu", "condition": "node_down" }), true),
            (json!({ "region": "us" }), false),
            (json!({ "pool": "web", "condition": "cpu" }), false),
            (json!({ "condition": "of_a_later_version" }), false),
        ] {
            assert_eq!(silence(keys.clone()).matches(&down), matches, "{keys}");
        }
    }

    /// If an alert ends during a silence, only receivers that were notified of the alert are notified of its end.
    #[test]
    fn the_end_of_a_silenced_alert_is_sent_only_to_receivers_that_know_the_alert() {
        let name = "node_down:web".to_owned();
        let alert =
            json!({ "condition": "node_down", "pool": "web", "level": "warning", "count": 1, "summary": "down" });
        let receivers = || vec!["chat".parse().unwrap(), "pager".parse().unwrap()];
        let raise = AlertChange::Raise {
            alert: serde_json::from_value(alert).unwrap(),
            notify: receivers(),
            remedy: None,
            strategy: None,
        };
        let notified = |cleared, receiver: &str| AlertChange::Told {
            name: name.clone(),
            begun: 2,
            cleared,
            told_of: 1,
            updates: 0,
            receivers: vec![receiver.parse().unwrap()],
        };
        let clear = AlertChange::Clear {
            name: name.clone(),
            begun: 2,
            notify: receivers(),
        };
        let alert = |change| CatalogChange::Alert(vec![change]);
        let pending = |body: &CatalogBody| {
            body.managed
                .alerts
                .get(&name)
                .map(|alert| alert.untold.clone())
                .unwrap_or_default()
        };

        let raised = apply_change(&sample_body(), 2, 1_000, alert(raise.clone())).unwrap();
        let silenced = apply_change(&raised, 3, 1_000, begin_silence(500)).unwrap();
        assert_eq!(
            pending(&silenced),
            receivers(),
            "receivers are notified when the silence ends"
        );
        let cleared = apply_change(&silenced, 4, 1_100, alert(clear.clone())).unwrap();
        assert!(
            cleared.managed.alerts.is_empty(),
            "no receiver was notified of the alert"
        );

        let partly_notified = apply_change(&raised, 3, 1_000, alert(notified(false, "pager"))).unwrap();
        let silenced = apply_change(&partly_notified, 4, 1_000, begin_silence(500)).unwrap();
        let cleared = apply_change(&silenced, 5, 1_100, alert(clear.clone())).unwrap();
        assert_eq!(pending(&cleared), ["pager".parse().unwrap()]);
        // The alert is raised and cleared again during the silence. For the pager, it is still active.
        let again = apply_change(&cleared, 6, 1_200, alert(raise)).unwrap();
        let clear = AlertChange::Clear {
            name: name.clone(),
            begun: 6,
            notify: receivers(),
        };
        let cleared = apply_change(&again, 7, 1_300, alert(clear)).unwrap();
        assert_eq!(pending(&cleared), ["pager".parse().unwrap()]);

        let cleared_later = apply_change(
            &silenced,
            5,
            1_600,
            alert(AlertChange::Clear {
                name: name.clone(),
                begun: 2,
                notify: receivers(),
            }),
        );
        assert_eq!(
            pending(&cleared_later.unwrap()),
            receivers(),
            "without a silence, all receivers are notified of the end"
        );
    }
}
