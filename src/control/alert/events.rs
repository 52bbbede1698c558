//! Events about the changes of alerts between two catalogs. All peers read the same catalogs, so each can record them,
//! whoever leads.

use evenkeel_cluster::catalog::{ManagedAlert, ManagedAlerts};
use evenkeel_core::model::{Alert, Event, EventKind, PeerId};

use super::summary::summarize_end;

/// Returns the event for the end of an alert. Its summary begins with "resolved", because programs may show the summary
/// alone.
fn resolved_event(alert: &Alert) -> EventKind {
    EventKind::AlertCleared(Alert { summary: format!("resolved: {}", summarize_end(alert)), ..alert.clone() })
}

/// Returns the events for the changes of alerts between two catalogs. Their ids are the same on every peer.
pub(super) fn events_between(before: &ManagedAlerts, after: &ManagedAlerts, own: &PeerId, now_ms: u64) -> Vec<Event> {
    let event = |name: &str, alert: &ManagedAlert, turn: &str, at_ms, happened| Event {
        id: format!("alert-{}-{name}-{turn}", alert.begun),
        at_ms,
        peer: own.clone(),
        happened,
    };
    let mut events = Vec::new();
    for (name, alert) in after {
        let previous = before.get(name).filter(|previous| previous.begun == alert.begun);
        if previous.is_none() {
            events.push(event(name, alert, "raised", alert.at_ms, EventKind::AlertRaised(alert.alert.clone())));
        }
        if let Some(cleared_ms) = alert.cleared_ms
            && previous.is_none_or(|previous| previous.cleared_ms.is_none())
        {
            events.push(event(name, alert, "cleared", cleared_ms, resolved_event(&alert.alert)));
        }
    }
    // An alert without notifications disappears from the catalog as soon as it ends.
    for (name, alert) in before.iter().filter(|(_, alert)| alert.cleared_ms.is_none()) {
        if after.get(name).is_none_or(|now| now.begun != alert.begun) {
            events.push(event(name, alert, "cleared", now_ms, resolved_event(&alert.alert)));
        }
    }
    events
}
