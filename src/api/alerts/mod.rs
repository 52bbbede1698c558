//! Active alerts, and test messages to the receivers of notifications.

pub(crate) mod command;
pub(crate) mod silences;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use evenkeel_control::alert::{ActiveAlert, ReceiverReply, ReceiverTest};
use evenkeel_control::problems::Problem;
use evenkeel_core::model::{Alert, PeerId, PoolName, ReceiverName, RegionName};
use schemars::JsonSchema;
use serde::Serialize;

use self::silences::SilenceResponse;
use super::operation::error::ApiError;
use super::operation::list::{PageRequest, QueryParams};
use super::operation::values::rfc3339_from_ms;
use super::problems::Problems;
use crate::peer::Handles;

/// `GET /api/v1/alerts?pool=&region=`: lists the active alerts.
pub(crate) async fn list(State(problems): State<Problems>, uri: Uri) -> Result<Response, ApiError> {
    let params = QueryParams::from_uri(&uri, &[&["pool", "region"], &PageRequest::PARAMS[..]].concat())?;
    let (pool, region) = (params.parse_name::<PoolName>("pool")?, params.parse_name::<RegionName>("region")?);
    let handles = problems.handles();
    let (problems, mut raised) = problems.current_with_alerts();
    raised.retain(|raised| {
        let subject = &raised.alert.alert.subject;
        (pool.is_none() || subject.pool == pool) && (region.is_none() || subject.region == region)
    });
    let show = |raised: &ActiveAlert| AlertResponse::new(raised, &problems);
    Ok(PageRequest::from_params(&params)?.paginate(raised, |raised| &raised.name, show, handles))
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "AlertRaised")]
pub(crate) struct AlertResponse {
    /// Identifier, such as `node_down:web:eu-west`.
    name: String,
    #[serde(flatten)]
    alert: Alert,
    /// The time at which the alert was raised.
    raised_at: String,
    /// The time since which the peer that responds has seen the problem.
    since: String,
    /// The strategy to which the pool was switched while the alert is active.
    strategy: Option<String>,
    /// The silence that stops notifications of this alert.
    silence: Option<SilenceResponse>,
}

impl AlertResponse {
    /// Shows an alert with the words and the beginning of the problems that it reports.
    fn new(ActiveAlert { name, alert, silence }: &ActiveAlert, problems: &[Problem]) -> Self {
        let reported = || problems.iter().filter(|problem| problem.alert.as_ref().is_some_and(|of| of.name == *name));
        // A problem may have more nodes or peers than its alert, such as an elector that was shut down.
        let named: usize = reported().map(|problem| problem.of.len()).sum();
        let is_same = named == 0 || named == alert.alert.count as usize;
        let summary =
            reported().filter(|_| is_same).map(Problem::summary).reduce(|first, next| format!("{first} {next}"));
        Self {
            name: name.clone(),
            alert: Alert { summary: summary.unwrap_or_else(|| alert.alert.summary.clone()), ..alert.alert.clone() },
            since: rfc3339_from_ms(reported().filter_map(|problem| problem.since_ms).min().unwrap_or(alert.at_ms)),
            raised_at: rfc3339_from_ms(alert.at_ms),
            strategy: alert.strategy.clone(),
            silence: silence.as_ref().map(|(id, silence)| SilenceResponse::from_managed(id, silence)),
        }
    }
}

/// The response of a receiver to a test message.
#[derive(JsonSchema, Serialize)]
#[schemars(rename = "ReceiverTested")]
pub(crate) struct ReceiverTestResponse {
    receiver: ReceiverName,
    /// The peer that sent the message.
    peer: PeerId,
    /// True if the receiver accepted the message.
    delivered: bool,
    /// The HTTP status; `null` if there was no HTTP response.
    status: Option<u16>,
    /// The response as text, or the reason why there is none.
    answer: String,
    /// The next step if the message was not delivered.
    hint: Option<&'static str>,
}

/// `POST /api/v1/alerts/receivers/{receiver}/test`: sends a test message to a webhook or command.
pub(crate) async fn test_receiver(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let applied = handles.catalog.applied();
    let policies = applied.catalog.pools().iter().map(|pool| applied.catalog.alerts_of(pool));
    let named = || policies.chain([applied.catalog.alerts(None)]).flat_map(|policy| &policy.notify);
    let unknown = || ApiError::unknown("receiver", &name, named().map(ReceiverName::as_str));
    let Ok(receiver) = name.parse::<ReceiverName>() else { return Err(unknown()) };
    let Ok(ReceiverTest { peer, reply }) = handles.alerts.test_receiver(&receiver).await else {
        return Err(unknown());
    };
    let hint = hint_for_reply(&reply);
    let ReceiverReply { is_taken, status, text } = reply;
    Ok(Json(ReceiverTestResponse { receiver, peer, delivered: is_taken, status, answer: text, hint }).into_response())
}

fn hint_for_reply(reply: &ReceiverReply) -> Option<&'static str> {
    if reply.is_taken {
        return None;
    }
    Some(match reply.status {
        None => {
            "Check the url, timeout and tls of the receiver, or its command, in the settings of the peer, and whether \
                the peer can connect."
        }
        Some(401 | 403) => "Check the headers or the routing_key of the receiver in the settings of the peer.",
        Some(404 | 405 | 410) => {
            "Check the url of the receiver in the settings of the peer: the service does not know this URL."
        }
        Some(400 | 413 | 415 | 422) => {
            "Check the format of the receiver in the settings of the peer: the service expects another body."
        }
        Some(429) => "Wait a minute: the service has a rate limit.",
        Some(300..=399) => "Set the url of the receiver to the URL to which the service redirects.",
        Some(_) => "The service has an error. Try again later.",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_of_a_receiver_has_its_own_hint() {
        let hint = |is_taken, status| hint_for_reply(&ReceiverReply { is_taken, status, text: String::new() });
        assert_eq!(hint(true, Some(200)), None);
        let hints = [None, Some(302), Some(400), Some(403), Some(404), Some(429), Some(500)];
        let hints: std::collections::BTreeSet<_> = hints.map(|status| hint(false, status).unwrap()).into();
        assert_eq!(hints.len(), 7);
    }
}
