//! Alerts about conditions that last too long. The leader sends the notifications.
//!
//! Every elector evaluates the conditions (`conditions/`) and keeps their timers (`machine.rs`), so that a new leader
//! does not begin to wait again. Both are pure. The leader also knows the traffic of all peers, which it requests from
//! them (`traffic.rs`).
//!
//! Only the leader acts (`notifier/`). It commits an alert to the catalog before it notifies anybody
//! ([`evenkeel_cluster::catalog::ManagedAlert`]), and commits which receivers were notified. So the next leader
//! continues there. If a leader is lost after it has sent a notification and before it has committed that, the next one
//! sends it again. All peers read the same catalog, so each shows the same alerts and records the same events. Only the
//! measured values are newer than the catalog (`current.rs`). A missing leader is an alert too: one of the remaining
//! peers sends it by itself.
//!
//! `summary/` has the texts for people.
//!
//! `receiver.rs` sends notifications to webhooks (`webhook.rs`) and commands, in the format of each service
//! (`format/`). If the leader cannot deliver one, other peers try (`notifier/senders.rs`). `secret.rs` removes
//! secrets from all messages about webhooks. `resend.rs` sends active alerts again to services that need that; each
//! peer does this by itself. Silences are in the catalog (`catalog/managed/silence.rs`).
//! `notifier/leader_tasks.rs` starts the remedies.

mod changes;
mod conditions;
mod current;
mod format;
mod handle;
mod machine;
mod notification;
mod notifier;
mod receiver;
#[cfg(test)]
mod released;
mod reply;
mod resend;
mod secret;
mod summary;
mod test_message;
mod traffic;
mod webhook;

use std::time::Duration;

use evenkeel_cluster::part::Inbox;
use evenkeel_cluster::saved::SavedFile;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::sys::DataFolder;

pub use format::{BodyTemplate, BodyTemplateError, MessageFormat};
pub use handle::{ActiveAlert, AlertHandle};
pub use notification::{Notice, NoticeState};
pub use receiver::{Notifier, Receivers};
pub use reply::ReceiverReply;
pub use secret::Secret;
pub use test_message::{ReceiverTest, UnknownReceiverError};
pub use webhook::Webhook;

/// The file with the alerts that this peer has raised itself, because there was no leader. After a restart, it can
/// still tell their receivers that they are over.
pub const OWN_ALERTS: SavedFile = SavedFile {
    name: "alerts.json",
    bytes_max: 64 * 1024,
    pause: Duration::ZERO,
    if_lost: "Receivers may not learn that an alert about a missing leader is over.",
};

/// Returns the children that run the alerts of a peer.
pub fn alert_children(handle: &AlertHandle, folder: &DataFolder) -> [ChildSpec; 3] {
    [
        OWN_ALERTS.child("own-alerts", folder, handle.own.subscribe()),
        ChildSpec::part::<notifier::AlertRunner>(handle.context(), handle.clone(), Inbox::default()),
        ChildSpec::task("alert-repeats", handle.clone(), resend::repeat_alerts),
    ]
}
