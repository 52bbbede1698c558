//! Questions about the settings of a peer, which its process answers: which shared settings it uses or could use, and
//! the source of each value.

use std::time::Duration;

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::Revision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::handles::Handles;

/// Time after which a peer counts as silent.
pub(crate) const SETTINGS_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A question about the settings of a peer. It has no `Debug`, because shared settings have secrets.
#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SettingsQuery {
    /// Asks which items of this `[shared]` the peer would use if it also tried busy ports again. Changes nothing.
    Check { shared: JsonObject },
    /// Asks which items the peer uses, once it has the catalog of at least this revision.
    Status { revision: u64 },
    /// The same, after it has tried the ports again that were busy.
    Retry { revision: u64 },
    /// The status now, with `values` and `own_items`.
    Values,
}

impl PeerCall for SettingsQuery {
    type Response = SettingsReport;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Settings)
    }
}

/// A question for the process of this peer, with the channel for its answer.
pub(crate) struct SettingsRequest {
    pub(crate) query: SettingsQuery,
    pub(crate) reply: oneshot::Sender<SettingsReport>,
}

/// The settings of one peer.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
pub(crate) struct SettingsReport {
    /// True if the peer's file has `catalog.accept_shared = true`.
    pub(crate) accepts_shared: bool,
    /// True if the peer runs inside another program. The rest of its report is empty then.
    pub(crate) is_embedded: bool,
    /// True if the peer's own file has a listener. Without one, it takes only webhooks.
    pub(crate) has_listeners: bool,
    /// The shared items that are meant for the peer.
    pub(crate) items: Vec<SharedItemReport>,
    /// The settings in effect, except for the catalog. Secrets are hidden.
    pub(crate) values: Vec<ValueReport>,
    /// The lists `listener`, `address`, `files` and `webhook` of the peer's own file. Secrets are hidden.
    pub(crate) own_items: JsonObject,
}

/// The use of one shared item at one peer.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub(crate) struct SharedItemReport {
    /// `listener`, `address`, `files` or `webhook`.
    pub(crate) kind: String,
    /// The name of the item, or the IP address.
    pub(crate) name: String,
    pub(crate) state: SharedItemState,
    /// The reason why the item does not work as the catalog has it. A folder that is in use may have one too.
    pub(crate) obstacle: Option<SharedItemObstacle>,
    /// Something that the operator may not expect, such as keys for which the peer's own file has other values.
    pub(crate) note: Option<String>,
}

/// The form in which a peer uses a shared item.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SharedItemState {
    /// As the catalog has it.
    Used,
    /// In the last form that worked.
    LastGood,
    /// Without its error pages or its access log.
    Partial,
    /// Not at all.
    Unused,
    /// The peer's own file has a folder, webhook or command of this name.
    Replaced,
}

/// The reason why a peer cannot use a shared item.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub(crate) struct SharedItemObstacle {
    pub(crate) cause: ObstacleCause,
    /// The description of the obstacle, as a part of a sentence.
    pub(crate) message: String,
    /// The remedy, as a part of a sentence.
    pub(crate) hint: String,
}

/// The kind of an obstacle, for programs.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ObstacleCause {
    PortBusy,
    FolderMissing,
    CapabilityMissing,
    #[serde(other)]
    Other,
}

/// A setting in effect.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct ValueReport {
    /// Full name of the key: `listener "db" listen`.
    pub(crate) key: String,
    /// The value as a user would write it.
    pub(crate) value: String,
    /// `default`, `this machine`, `the catalog`, a file with its line, a variable or a flag.
    pub(crate) source: String,
}

impl Handles {
    /// Answers a question about the settings of this peer; `None`: its process does not respond in time.
    pub(crate) async fn answer_settings_query(&self, query: SettingsQuery) -> Option<SettingsReport> {
        let Some(requests) = self.settings_requests.get() else {
            // A process connects its queue before its peer is ready.
            self.readiness.check().ok()?;
            return Some(SettingsReport {
                is_embedded: true,
                ..SettingsReport::default()
            });
        };

        let answer = async {
            if let SettingsQuery::Status { revision } | SettingsQuery::Retry { revision } = query {
                let state = &self.context().state;
                state
                    .wait_for(|state| state.applied.revision().map_or(0, Revision::get) >= revision)
                    .await;
                self.context().wait_until_view_has_catalog().await;
            }

            let (reply, report) = oneshot::channel();
            requests.send(SettingsRequest { query, reply }).await.ok()?;
            report.await.ok()
        };
        timeout(SETTINGS_QUERY_TIMEOUT, answer).await.ok()?
    }
}
