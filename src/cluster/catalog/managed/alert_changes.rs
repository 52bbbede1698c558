//! Applies changes of alerts and silences to the managed state.

use evenkeel_core::model::bounds::{ALERTS_MAX, SILENCES_MAX};
use evenkeel_core::model::{Alert, AlertSubject, ReceiverName, Remedy};

use super::{AlertChange, ManagedAlert, ManagedSilence, ManagedState, SilenceChange};
use crate::catalog::json::JsonObject;
use crate::catalog::write::{CatalogWrite, CatalogWriteError};

impl ManagedState {
    pub(in super::super) fn apply_alert_changes(
        &mut self,
        changes: &[AlertChange],
        revision: u64,
        write: &CatalogWrite,
    ) -> Result<(), CatalogWriteError> {
        for change in changes {
            self.apply_alert_change(change, revision, write)?;
        }

        self.alerts.retain(|_, alert| !alert.is_over_and_notified());
        Ok(())
    }

    /// Applies one change. A change of an alert that is gone or was replaced is ignored.
    fn apply_alert_change(
        &mut self,
        change: &AlertChange,
        revision: u64,
        write: &CatalogWrite,
    ) -> Result<(), CatalogWriteError> {
        match change {
            AlertChange::Raise {
                alert,
                notify,
                remedy,
                strategy,
            } => {
                self.raise_alert(alert, notify, *remedy, strategy.as_deref(), revision, write.at_ms)?;
            }
            AlertChange::Change {
                name,
                begun,
                alert: changed,
                notify,
            } => {
                if let Some(alert) = self.alert_of_revision(name, *begun)
                    && alert.cleared_ms.is_none()
                {
                    alert.alert.clone_from(changed);
                    if !notify.is_empty() {
                        alert.updates += 1;
                        alert.queue_notifications(notify);
                    }
                }
            }
            AlertChange::Clear { name, begun, notify } => {
                self.clear_alert(name, *begun, notify, write.at_ms);
            }
            AlertChange::Told {
                name,
                begun,
                cleared,
                told_of,
                updates,
                receivers,
            } => {
                // If the alert has changed since the notification, the receivers need another one.
                if let Some(alert) = self.alert_of_revision(name, *begun)
                    && alert.cleared_ms.is_some() == *cleared
                    && alert.told_of == *told_of
                    && alert.updates == *updates
                {
                    alert.record_notified(receivers);
                }
            }
            AlertChange::Remedied { name, begun } => {
                if let Some(alert) = self.alert_of_revision(name, *begun) {
                    alert.remedy = None;
                }
            }
        }

        Ok(())
    }

    /// Begins an alert in `revision`, replacing any previous alert with the same subject. Fails at [`ALERTS_MAX`].
    fn raise_alert(
        &mut self,
        alert: &Alert,
        notify: &[ReceiverName],
        remedy: Option<Remedy>,
        strategy: Option<&str>,
        revision: u64,
        at_ms: u64,
    ) -> Result<(), CatalogWriteError> {
        let name = alert.subject.to_string();
        if self.alerts.len() >= ALERTS_MAX && !self.alerts.contains_key(&name) {
            let message = format!("the limit of {ALERTS_MAX} active alerts is reached");
            return Err(CatalogWriteError::Conflict { message });
        }

        let previous = self.alerts.remove(&name);
        let mut raised = ManagedAlert {
            // Receivers that do not know yet that the previous alert is over count as notified of this one.
            told: previous.map(|previous| previous.told).unwrap_or_default(),
            told_of: 0,
            updates: 0,
            named: Vec::new(),
            alert: alert.clone(),
            begun: revision,
            at_ms,
            cleared_ms: None,
            untold: Vec::new(),
            remedy,
            strategy: strategy.map(str::to_owned),
            other: JsonObject::new(),
        };
        raised.queue_notifications(notify);

        if strategy.is_some() {
            self.count_repeated_strategy_switch(&name, at_ms);
        }
        self.alerts.insert(name, raised);
        Ok(())
    }

    /// Ends the alert that began in the revision `begun`, together with its remedy and its switch of the strategy.
    fn clear_alert(&mut self, name: &str, begun: u64, notify: &[ReceiverName], at_ms: u64) {
        let is_silenced = self
            .alerts
            .get(name)
            .is_some_and(|alert| self.active_silence_for(&alert.alert.subject, at_ms).is_some());
        if let Some(alert) = self.alert_of_revision(name, begun) {
            alert.end(at_ms, notify, is_silenced);
            alert.remedy = None;
            if alert.strategy.is_some() {
                self.record_strategy_switch_end(name, at_ms);
            }
        }
    }

    /// Returns the alert with this name that began in the revision `begun`. `None` if another one has replaced it.
    fn alert_of_revision(&mut self, name: &str, begun: u64) -> Option<&mut ManagedAlert> {
        self.alerts.get_mut(name).filter(|alert| alert.begun == begun)
    }

    /// Returns the active silence for an alert, with its ID. If there are several, returns the one that ends last.
    pub fn active_silence_for(&self, subject: &AlertSubject, wall_now_ms: u64) -> Option<(&str, &ManagedSilence)> {
        let matching = self
            .silences
            .iter()
            .filter(|(_, silence)| silence.is_active(wall_now_ms) && silence.matches(subject));
        matching
            .max_by_key(|(_, silence)| silence.until_ms)
            .map(|(id, silence)| (id.as_str(), silence))
    }

    pub(in super::super) fn apply_silence_change(
        &mut self,
        silencing: &SilenceChange,
        revision: u64,
        write: &CatalogWrite,
    ) -> Result<(), CatalogWriteError> {
        self.silences.retain(|_, silence| silence.is_active(write.at_ms));

        match silencing {
            SilenceChange::Begin {
                pool,
                region,
                condition,
                duration_ms,
                reason,
            } => {
                if self.silences.len() >= SILENCES_MAX {
                    let message = format!("the limit of {SILENCES_MAX} silences is reached; end one of them first");
                    return Err(CatalogWriteError::Conflict { message });
                }

                let silence = ManagedSilence {
                    pool: pool.clone(),
                    region: region.clone(),
                    condition: condition.clone(),
                    until_ms: write.at_ms.saturating_add(*duration_ms),
                    reason: reason.clone(),
                    at_ms: write.at_ms,
                    by: write.by.as_str().to_owned(),
                    other: JsonObject::new(),
                };
                self.silences.insert(SilenceChange::silence_id(revision), silence);
            }
            SilenceChange::End { id } => {
                if self.silences.remove(id).is_none() {
                    return Err(CatalogWriteError::NotFound {
                        message: format!("there is no silence {id:?}"),
                    });
                }
            }
        }
        Ok(())
    }
}
