//! Active alerts, and test messages to the receivers of notifications.

#[cfg(feature = "cli")]
pub(crate) mod command;
pub(crate) mod silences;

use evenkeel_control::alert::{ActiveAlert, ReceiverReply, ReceiverTest};
use evenkeel_control::problems::{Problem, describe_unserved};
use evenkeel_core::model::{Alert, AlertCondition, AlertSubject, PeerId, PoolName, ReceiverName, RegionName};
use evenkeel_core::telemetry::metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::silences::SilenceResponse;
use super::metrics::writer::{EncodeResult, MetricsWriter};
use super::operation::{
    ApiError, ApiRoute, Call, Endpoint, ListResponse, NameText, Operation, Operator, endpoints_of, parse_name,
    parse_pool_filter, rfc3339_from_ms,
};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![
        ListAlerts,
        TestReceiver,
        silences::ListSilences,
        silences::BeginSilence,
        silences::EndSilence
    ]
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListAlerts {
    /// Only this pool.
    pub(crate) pool: Option<NameText>,
    /// Only this region.
    pub(crate) region: Option<NameText>,
}

impl Operation for ListAlerts {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/alerts", "List active alerts");
    type Response = ListResponse<AlertResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let pool = parse_pool_filter(&call.handles, self.pool.as_deref())?;
        let region = parse_name::<RegionName>("region", self.region.as_deref())?;

        let (problems, mut raised) = call.api.problems.current_with_alerts();
        raised.retain(|raised| {
            let subject = &raised.alert.alert.subject;
            (pool.is_none() || subject.pool == pool) && (region.is_none() || subject.region == region)
        });

        Ok(call.paginate(
            raised,
            |raised| raised.name.clone(),
            |raised| AlertResponse::new(&raised, &problems),
        ))
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "AlertRaised")]
pub(crate) struct AlertResponse {
    /// Identifier, such as `node_down:web:eu-west`.
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) alert: Alert,
    /// The time at which the alert was raised.
    pub(crate) raised_at: String,
    /// The time since which the peer that responds has seen the problem.
    #[serde(default)]
    pub(crate) since: String,
    /// The strategy to which the pool was switched while the alert is active.
    pub(crate) strategy: Option<String>,
    /// The silence that stops notifications of this alert.
    pub(crate) silence: Option<SilenceResponse>,
}

impl AlertResponse {
    /// Describes an active alert. Its summary and start time come from the problems that it reports, where possible.
    fn new(active: &ActiveAlert, problems: &[Problem]) -> Self {
        let ActiveAlert {
            name,
            alert: raised,
            silence,
        } = active;
        let reported_problems: Vec<&Problem> = problems
            .iter()
            .filter(|problem| problem.alert.as_ref().is_some_and(|alert| alert.name == *name))
            .collect();

        // The problems may name more subjects (nodes or peers) than the alert counts, such as an elector that was shut
        // down. Their summaries would then contradict the alert.
        let subject_count: usize = reported_problems.iter().map(|problem| problem.of.len()).sum();
        let has_same_subjects = subject_count == 0 || subject_count == raised.alert.count as usize;

        let is_remote = reported_problems.iter().any(|problem| problem.is_remote);

        let mut alert = raised.alert.clone();
        if let AlertCondition::Problem(_) = alert.subject.condition {
            // Of several problems, the leader's summary is shorter.
            if let [problem] = reported_problems[..] {
                let unserved = describe_unserved(&problem.peers, &problem.unserved, problem.unserved_count());
                alert.summary = format!("{} {unserved}", problem.summary()).trim_end().to_owned();
            }
        } else if has_same_subjects && !is_remote && !reported_problems.is_empty() {
            let summaries: Vec<String> = reported_problems.iter().copied().map(Problem::summary).collect();
            alert.summary = summaries.join(" ");
        }
        let since_ms = reported_problems.iter().filter_map(|problem| problem.since_ms).min();

        Self {
            name: name.clone(),
            alert,
            since: rfc3339_from_ms(since_ms.unwrap_or(raised.at_ms)),
            raised_at: rfc3339_from_ms(raised.at_ms),
            strategy: raised.strategy.clone(),
            silence: silence
                .as_ref()
                .map(|(id, silence)| SilenceResponse::from_managed(id, silence)),
        }
    }
}

/// The response of a receiver to a test message.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "ReceiverTested")]
pub(crate) struct ReceiverTestResponse {
    pub(crate) receiver: ReceiverName,
    /// The peer that sent the message.
    pub(crate) peer: PeerId,
    /// True if the receiver accepted the message.
    pub(crate) delivered: bool,
    /// The HTTP status; `null` if there was no HTTP response.
    pub(crate) status: Option<u16>,
    /// The response as text, or the reason why there is none.
    pub(crate) answer: String,
    /// The next step if the message was not delivered.
    pub(crate) hint: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
struct TestReceiver {
    /// Name of a `[[webhook]]` or `[[command]]` in the settings of any running peer.
    receiver: String,
}

impl Operation for TestReceiver {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/alerts/receivers/{receiver}/test",
        Operator,
        "Send a receiver a test message",
    );
    type Response = ReceiverTestResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let unknown_receiver = || {
            let catalog = &applied.catalog;
            let pool_policies = catalog.pools().iter().map(|pool| catalog.alerts_of(pool));
            let all_policies = pool_policies.chain([catalog.alerts(None)]);
            let receivers = all_policies.flat_map(|policy| &policy.notify);
            ApiError::unknown("receiver", &self.receiver, receivers.map(ReceiverName::as_str))
        };

        let Ok(receiver) = self.receiver.parse::<ReceiverName>() else {
            return Err(unknown_receiver());
        };
        let Ok(ReceiverTest { peer, reply }) = call.handles.alerts.test_receiver(&receiver).await else {
            return Err(unknown_receiver());
        };

        let hint = hint_for_reply(&reply).map(str::to_owned);
        let ReceiverReply { is_taken, status, text } = reply;
        Ok(ReceiverTestResponse {
            receiver,
            peer,
            delivered: is_taken,
            status,
            answer: text,
            hint,
        })
    }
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

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let raised = handles.alerts.raised();
    page.write_metric(
        metrics::ALERTS,
        raised.iter().map(|raised| (alert_labels(&raised.alert.alert), true)),
    )?;
    let silenced = raised
        .iter()
        .map(|raised| (alert_labels(&raised.alert.alert), raised.silence.is_some()));
    page.write_metric(metrics::ALERTS_SILENCED, silenced)
}

fn alert_labels(Alert { subject, level, .. }: &Alert) -> [&str; 4] {
    let AlertSubject {
        condition,
        pool,
        region,
    } = subject;
    let pool = pool.as_ref().map_or("", PoolName::as_str);
    let region = region.as_ref().map_or("", RegionName::as_str);
    [condition.name(), level.name(), pool, region]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_of_a_receiver_has_its_own_hint() {
        let hint = |is_taken, status| {
            hint_for_reply(&ReceiverReply {
                is_taken,
                status,
                text: String::new(),
            })
        };
        assert_eq!(hint(true, Some(200)), None);
        let hints = [None, Some(302), Some(400), Some(403), Some(404), Some(429), Some(500)];
        let hints: std::collections::BTreeSet<_> = hints.map(|status| hint(false, status).unwrap()).into();
        assert_eq!(hints.len(), 7);
    }
}
