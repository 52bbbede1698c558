//! Bodies of webhook messages, one format for each service.

mod alertmanager;
mod common;
mod pagerduty;
mod slack;
mod teams;
mod template;

pub(super) use common::MessageContext;
pub use template::{BodyTemplate, BodyTemplateError};

use super::notification::Notice;
use super::secret::Secret;

/// The service behind a webhook, which determines the format of the message body.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum MessageFormat {
    /// The notice itself as JSON.
    #[default]
    Json,
    /// An incoming webhook of Slack.
    Slack,
    /// A Workflows webhook of Microsoft Teams.
    Teams,
    /// The Events API v2 of PagerDuty.
    PagerDuty {
        /// The integration key of a service or of an event orchestration.
        routing_key: Secret,
    },
    /// The API v2 of Prometheus Alertmanager.
    Alertmanager,
    /// JSON that a user wrote, with placeholders.
    Template(BodyTemplate),
}

impl MessageFormat {
    /// Returns the body of a message.
    pub(super) fn body(&self, notice: &Notice, context: MessageContext<'_>) -> Result<Vec<u8>, serde_json::Error> {
        let body = match self {
            Self::Json => return serde_json::to_vec(notice),
            Self::Template(template) => return Ok(template.render(notice, context).into_bytes()),
            Self::Slack => slack::format_message(notice),
            Self::Teams => teams::format_message(notice),
            Self::PagerDuty { routing_key } => pagerduty::format_event(notice, routing_key, context),
            Self::Alertmanager => alertmanager::format_alerts(std::slice::from_ref(notice), context),
        };
        serde_json::to_vec(&body)
    }

    /// Returns the body of one message with several notices, for a service that resolves alerts that are not sent
    /// again. `None`: the service remembers alerts until they are resolved.
    pub(super) fn body_of_repeated_alerts(&self, notices: &[Notice], context: MessageContext<'_>) -> Option<Vec<u8>> {
        self.needs_repeated_alerts()
            .then(|| alertmanager::format_alerts(notices, context).to_string().into_bytes())
    }

    /// Returns whether the service resolves alerts that are not sent again, so that active alerts must be repeated.
    pub(super) fn needs_repeated_alerts(&self) -> bool {
        matches!(self, Self::Alertmanager)
    }

    /// Returns whether a test message opens an incident that somebody would have to close.
    pub(super) fn test_opens_incident(&self) -> bool {
        matches!(self, Self::PagerDuty { .. })
    }

    /// Returns whether a response with a success status reports an error. Teams rejects messages over its rate limit in
    /// this way.
    pub(super) fn is_error_text(&self, answer: &str) -> bool {
        matches!(self, Self::Teams) && answer.contains("endpoint returned HTTP error")
    }

    /// Returns the texts that must never be shown.
    pub(super) fn secrets(&self) -> Vec<&str> {
        match self {
            Self::PagerDuty { routing_key } => vec![routing_key.expose()],
            Self::Template(template) => template.possible_secrets().collect(),
            Self::Json | Self::Slack | Self::Teams | Self::Alertmanager => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;
