//! Sends notifications to the receivers in this peer's file: webhooks and commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use evenkeel_core::model::{CommandName, ReceiverName};
use evenkeel_core::sys::command::{Commands, Program};
use evenkeel_core::sys::{self, NameResolver};
use evenkeel_core::tls::NodeTlsCell;

use super::format::MessageContext;
use super::notification::Notice;
use super::reply::ReceiverReply;
use super::webhook::Webhook;

/// The notification receivers in a peer's file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Receivers {
    /// The webhooks, by name.
    pub webhooks: BTreeMap<ReceiverName, Webhook>,
    /// The commands, by name. Health checks use them too.
    pub commands: BTreeMap<CommandName, Program>,
}

/// Sends notifications to the receivers in this peer's file. All clones share the same receivers, which a reload
/// replaces.
#[derive(Clone)]
pub struct Notifier {
    webhooks: Arc<ArcSwap<BTreeMap<ReceiverName, Webhook>>>,
    /// The commands. Health checks use them too.
    pub commands: Commands,
    names: NameResolver,
    tls: NodeTlsCell,
    /// The name of the cluster in notifications.
    cluster: Arc<str>,
}

impl std::fmt::Debug for Notifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Notifier")
            .field("webhooks", &self.webhooks)
            .finish_non_exhaustive()
    }
}

impl Notifier {
    /// Creates a sender for these receivers.
    pub fn new(receivers: Receivers, tls: NodeTlsCell) -> Self {
        let notifier = Self {
            webhooks: Arc::default(),
            commands: Commands::default(),
            names: NameResolver::from_system_files(),
            tls,
            cluster: "evenkeel".into(),
        };
        notifier.set(receivers);
        notifier
    }

    /// Sets the name of the cluster in notifications. All peers of a cluster must use the same name.
    pub fn with_cluster_name(self, name: &str) -> Self {
        Self {
            cluster: name.into(),
            ..self
        }
    }

    /// Replaces the receivers.
    pub fn set(&self, receivers: Receivers) {
        self.webhooks.store(Arc::new(receivers.webhooks));
        self.commands.set(receivers.commands);
    }

    /// Returns whether this peer's file has a webhook or a command with this name.
    pub fn has(&self, receiver: &ReceiverName) -> bool {
        self.webhooks.load().contains_key(receiver) || self.commands.get(receiver.as_str()).is_some()
    }

    /// Sends a notice. An error means that the receiver did not accept it, and that it must be sent again.
    pub async fn notify(&self, receiver: &ReceiverName, notice: &Notice) -> Result<(), String> {
        self.send(receiver, notice).await.into_result()
    }

    /// Sends a notice to a webhook or a command in this peer's file.
    pub(super) async fn send(&self, receiver: &ReceiverName, notice: &Notice) -> ReceiverReply {
        let webhook = self.webhooks.load().get(receiver).cloned();
        if let Some(webhook) = webhook {
            return match webhook.format.body(notice, self.message_context()) {
                Ok(body) => self.post(&webhook, &notice.id, body).await,
                Err(error) => ReceiverReply::failed(error.to_string()),
            };
        }
        let Some(program) = self.commands.get(receiver.as_str()) else {
            return ReceiverReply::failed(format!(
                "the settings of this peer have no [[webhook]] or [[command]] named \"{receiver}\""
            ));
        };
        self.run_command(&program, notice)
            .await
            .unwrap_or_else(ReceiverReply::failed)
    }

    /// Returns the webhooks in this peer's file whose services resolve alerts that are not sent again.
    pub(super) fn receivers_that_need_repeats(&self) -> BTreeSet<ReceiverName> {
        let webhooks = self.webhooks.load();
        webhooks
            .iter()
            .filter(|(_, webhook)| webhook.format.needs_repeated_alerts())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Sends active alerts again to such a webhook, all in one message.
    pub(super) async fn send_active_alerts(&self, receiver: &ReceiverName, notices: &[Notice]) -> Result<(), String> {
        // A reload may have removed or replaced the webhook in the meantime.
        let Some(webhook) = self.webhooks.load().get(receiver).cloned() else {
            return Ok(());
        };
        let Some(body) = webhook.format.body_of_repeated_alerts(notices, self.message_context()) else {
            return Ok(());
        };

        let id = format!("repeated-{}", sys::wall_now_ms());
        self.post(&webhook, &id, body).await.into_result()
    }

    /// Returns whether a test message to the receiver opens an incident that somebody would have to close.
    pub(super) fn test_opens_incident(&self, receiver: &ReceiverName) -> bool {
        self.webhooks
            .load()
            .get(receiver)
            .is_some_and(|webhook| webhook.format.test_opens_incident())
    }

    fn message_context(&self) -> MessageContext<'_> {
        MessageContext {
            cluster: &self.cluster,
            now_ms: sys::wall_now_ms(),
        }
    }

    async fn post(&self, webhook: &Webhook, id: &str, body: Vec<u8>) -> ReceiverReply {
        webhook.post(id, Bytes::from(body), &self.names, &self.tls.load()).await
    }

    async fn run_command(&self, program: &Program, notice: &Notice) -> Result<ReceiverReply, String> {
        let json = serde_json::to_vec(notice).map_err(|error| error.to_string())?;
        let text = notice.shown_text();
        let variables = [
            ("EVENKEEL_ALERT", notice.alert.subject.condition.name()),
            ("EVENKEEL_ALERT_STATE", notice.state.name()),
            ("EVENKEEL_ALERT_LEVEL", notice.alert.level.name()),
            ("EVENKEEL_ALERT_TEXT", &text),
        ];

        let ended = program.run_with(json, &variables).await?;
        let is_taken = ended.status.success();
        let line = if is_taken {
            ended.first_stdout_line()
        } else {
            ended.last_stderr_line()
        };
        let text = if is_taken && line.is_empty() {
            ended.status.to_string()
        } else {
            format!("{}: {line}", ended.status)
        };
        Ok(ReceiverReply {
            is_taken,
            status: None,
            text,
        })
    }
}
