//! Writes to the catalog, their results and their errors. Peers exchange them as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_core::model::bounds::{AUTHOR_BYTES_MAX, VALUE_BODY_BYTES_MAX};
use evenkeel_core::model::{Electors, NodeId, PeerId, PlanId, RegionName, ServerId};
use evenkeel_core::settings::DocumentError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::json::{Etag, JsonObject};
use super::managed::{
    AlertChange, ContainerAddressChange, DrillChange, NodeContainer, PlanChange, SavedRuntimeState, ShiftChange,
    SilenceChange,
};
use super::resource::{PutMode, ResourceKind, ResourceName};
use super::text::{EditCondition, TextChange};
use crate::election::{IdempotencyId, WriteFingerprint, WriteKey};
use crate::link::PeerCall;
use crate::wire::{ElectorsChange, Query};

/// A change to the catalog.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogChange {
    /// Replaces the desired state. Changes by operators and the cluster on top of it are kept.
    Apply {
        /// The new desired state.
        desired: JsonObject,
    },
    /// Puts a resource.
    Put {
        /// Kind and name of the resource.
        name: ResourceName,
        /// Pool of the node, if the node is new or moves to another pool.
        #[serde(default)]
        pool: Option<String>,
        /// New content of the resource, as JSON.
        content: JsonObject,
        /// Behavior if the resource exists or does not exist.
        mode: PutMode,
    },
    /// Deletes a resource. A pool is deleted with its nodes.
    Delete {
        /// Kind and name of the resource.
        name: ResourceName,
    },
    /// Drains a node: it gets no new requests and finishes the active ones.
    Drain {
        /// ID of the node to drain.
        node: NodeId,
        /// Timeout for active requests, in milliseconds. `None`: no timeout.
        #[serde(default)]
        timeout_ms: Option<u64>,
    },
    /// Ends the drain of a node.
    Undrain {
        /// ID of the node whose drain ends.
        node: NodeId,
    },
    /// Puts a server on the blacklist, so that no node is moved to it.
    Blacklist {
        /// ID of the server to which no node may move.
        server: ServerId,
        /// Duration in milliseconds. `None`: until the server is taken off the blacklist.
        #[serde(default)]
        duration_ms: Option<u64>,
        /// Reason for the blacklisting, as given by the operator.
        #[serde(default)]
        reason: String,
    },
    /// Takes a server off the blacklist.
    Unblacklist {
        /// ID of the server to which nodes may move again.
        server: ServerId,
    },
    /// Shifts the traffic of a region, or lets it return.
    Shift(ShiftChange),
    /// Begins, ends or skips a drill of a region.
    Drill(DrillChange),
    /// Records the progress of a plan. Only the leader writes this.
    Plan(PlanChange),
    /// Updates the addresses of containers. Only the leader writes this.
    Relocate(Vec<ContainerAddressChange>),
    /// Records changes of alerts. Only the leader writes this.
    Alert(Vec<AlertChange>),
    /// Records a change of electors in the history. The change itself has already been made.
    Electors {
        /// The elector that was added or removed.
        change: ElectorsChange,
    },
    /// Restores the desired state of an earlier revision.
    Rollback {
        /// Number of the revision that is restored.
        revision: u64,
        /// Desired state in the restored revision.
        desired: JsonObject,
    },
    /// Begins or ends a silence of alerts. Leaders of the first release cannot read this and respond with an error.
    Silence(SilenceChange),
    /// Records the containers of nodes, or that a node no longer has one (`None`). Only the leader writes this.
    Containers(BTreeMap<NodeId, Option<NodeContainer>>),
    /// Sets the electors that the leader establishes by itself. Only the leader writes this.
    TargetElectors(Option<Electors>),
    /// Forgets the move of a failed node, so that its old server no longer counts as down. Only the leader writes this.
    EndEvacuation(PlanId),
    /// Makes a new region private until the desired state has `private = false`.
    PrivateRegion(RegionName),
}

impl CatalogChange {
    /// Computes a fingerprint of the change, by which it is distinguished from others. Blocks.
    fn fingerprint(&self) -> WriteFingerprint {
        // Serialization cannot fail, because all maps in a change have strings as keys.
        let mut value = serde_json::to_value(self).unwrap_or_default();
        value.sort_all_objects();
        WriteFingerprint::of(value.to_string().as_bytes())
    }

    /// Returns true if the change affects the desired state, and false if it affects the changes by operators and the
    /// cluster on top of it.
    pub fn is_of_desired(&self) -> bool {
        matches!(
            self,
            Self::Apply { .. } | Self::Put { .. } | Self::Delete { .. } | Self::Rollback { .. }
        )
    }

    /// Returns true if only the leader makes such a change. It fails if another peer has become the leader, and it
    /// does not appear in the history that users see.
    pub fn is_of_leader(&self) -> bool {
        match self {
            Self::Plan(_)
            | Self::Relocate(_)
            | Self::Containers(_)
            | Self::EndEvacuation(_)
            | Self::TargetElectors(_)
            | Self::Alert(_)
            | Self::Shift(ShiftChange::Turn { .. }) => true,
            Self::Drill(drilling) => !drilling.is_by_hand(),
            _ => false,
        }
    }

    /// Returns the resource whose ETag a write of the change can require; `None`: it is the ETag of the whole catalog.
    pub fn resource(&self) -> Option<ResourceName> {
        match self {
            Self::Put { name, .. } | Self::Delete { name } => Some(name.clone()),
            Self::Drain { node, .. } | Self::Undrain { node } => Some(ResourceName {
                kind: ResourceKind::Node,
                id: node.to_string(),
            }),
            Self::Blacklist { server, .. } | Self::Unblacklist { server } => Some(ResourceName {
                kind: ResourceKind::Server,
                id: server.to_string(),
            }),
            Self::Apply { .. }
            | Self::Rollback { .. }
            | Self::Electors { .. }
            | Self::Shift(_)
            | Self::Drill(_)
            | Self::Plan(_)
            | Self::Relocate(_)
            | Self::Containers(_)
            | Self::EndEvacuation(_)
            | Self::TargetElectors(_)
            | Self::Alert(_)
            | Self::PrivateRegion(_)
            | Self::Silence(_) => None,
        }
    }

    /// Returns a short description of the change, for the history of the catalog.
    pub fn summary(&self) -> String {
        match self {
            Self::Apply { .. } => "apply".to_owned(),
            Self::Put {
                name,
                mode: PutMode::Create,
                ..
            } => format!("create {name}"),
            Self::Put { name, .. } => format!("put {name}"),
            Self::Delete { name } => format!("delete {name}"),
            Self::Drain { node, timeout_ms: None } => format!("drain node \"{node}\""),
            Self::Drain {
                node,
                timeout_ms: Some(ms),
            } => {
                format!(
                    "drain node \"{node}\" within {} s",
                    Duration::from_millis(*ms).as_secs_f64()
                )
            }
            Self::Undrain { node } => format!("undrain node \"{node}\""),
            Self::Blacklist { server, .. } => format!("blacklist server \"{server}\""),
            Self::Unblacklist { server } => format!("take server \"{server}\" off the blacklist"),
            Self::Shift(shifting) => shifting.summary(),
            Self::Drill(drilling) => drilling.summary(),
            Self::Plan(progress) => progress.summary(),
            Self::Relocate(_) => "addresses of containers".to_owned(),
            Self::EndEvacuation(_) => "recovery of a server".to_owned(),
            Self::Containers(_) => "containers of nodes".to_owned(),
            Self::TargetElectors(_) => "electors to establish".to_owned(),
            Self::Alert(_) => "alerts".to_owned(),
            Self::Electors {
                change: ElectorsChange::Add(peer),
            } => format!("add elector \"{peer}\""),
            Self::Electors {
                change: ElectorsChange::Remove(peer),
            } => format!("remove elector \"{peer}\""),
            Self::Rollback { revision, .. } => format!("rollback to revision {revision}"),
            Self::Silence(silencing) => silencing.summary(),
            Self::PrivateRegion(region) => format!("make region \"{region}\" private"),
        }
    }
}

/// A write to the catalog.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct CatalogWrite {
    /// The change to the catalog.
    pub change: CatalogChange,
    /// The change to the stored text. It is no part of the fingerprint, whose format is released.
    #[serde(default, skip_serializing_if = "TextChange::is_keep")]
    pub text: TextChange,
    /// Set if the write is an edit of the stored text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edit: Option<EditCondition>,
    /// Moves and drains from a backup. They are committed together with the change, so that no request goes to an
    /// outdated address in between.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Box<SavedRuntimeState>>,
    /// Expected ETag of the catalog, or of the single resource that the change is about. The write fails if it is
    /// different.
    #[serde(default)]
    pub if_match: Option<Etag>,
    /// Idempotency ID, by which a write that is sent again is recognized.
    pub id: IdempotencyId,
    /// Author of the write, as given in the request. Not verified.
    pub by: Author,
    /// User who ran the command with `sudo`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sudo_user: Option<Author>,
    /// Peer that received the request for the write.
    pub via: PeerId,
    /// Time of the request, in milliseconds since 1970, by the clock of that peer.
    pub at_ms: u64,
}

impl PeerCall for CatalogWrite {
    type Response = WriteOutcome;

    fn query(&self) -> serde_json::Result<Query> {
        let bytes = serde_json::to_vec(self)?;
        if bytes.len() <= VALUE_BODY_BYTES_MAX || !matches!(self.text, TextChange::Set(_)) {
            return Ok(Query::Write(bytes));
        }

        // The leader would have no room for the text, and the query might be too long with it.
        let without_text = Self {
            text: TextChange::Remove,
            ..self.clone()
        };
        serde_json::to_vec(&without_text).map(Query::Write)
    }
}

/// A write to the catalog, with the key under which its outcome is remembered.
#[derive(Clone, Debug)]
pub struct KeyedWrite {
    write: CatalogWrite,
    key: WriteKey,
}

impl KeyedWrite {
    /// Computes the key under which the outcome of a write is remembered, from its ID and its change. Blocks.
    pub fn new(write: CatalogWrite) -> Self {
        let key = WriteKey {
            id: write.id.clone(),
            fingerprint: write.change.fingerprint(),
        };
        Self { write, key }
    }

    /// Returns the write.
    pub fn write(&self) -> &CatalogWrite {
        &self.write
    }

    /// Returns the key under which the outcome of the write is remembered.
    pub fn key(&self) -> &WriteKey {
        &self.key
    }
}

/// Author of a write, as given in the request: at most [`AUTHOR_BYTES_MAX`] bytes, on one line.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Author(String);

impl Author {
    /// Creates an author from a name. Long names are cut, and control characters are replaced.
    pub fn new(name: &str) -> Self {
        let mut shown = String::new();
        for c in name.trim().chars().map(|c| if c.is_control() { '?' } else { c }) {
            if shown.len() + c.len_utf8() > AUTHOR_BYTES_MAX {
                break;
            }
            shown.push(c);
        }
        Self(shown)
    }

    /// Returns the name of the author.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for Author {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::new(&String::deserialize(deserializer)?))
    }
}

/// Result of a successful write to the catalog.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
#[schemars(rename = "Written")]
pub struct WriteReceipt {
    /// Revision that contains the change.
    pub revision: u64,
    /// Number of that revision for users. `None` if the leader runs an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub change_number: Option<u64>,
    /// ETag of the desired state in that revision. `None` if the write was sent again.
    pub etag: Option<Etag>,
    /// True if the write changed anything. If it did not, `revision` is the one that existed before.
    pub changed: bool,
    /// True if the write created a resource. Always false if the write was sent again.
    #[serde(default)]
    pub created: bool,
    /// ETag of the resource that was put, in that revision. `None` if the write was sent again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource_etag: Option<Etag>,
    /// True if the peer that received the request already applies the revision.
    #[serde(default)]
    pub applied: bool,
    /// Idempotency ID of the write.
    #[schemars(with = "String")]
    pub id: IdempotencyId,
    /// Warnings about the catalog after the write.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Reason why a write to the catalog was not done.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case", tag = "refused")]
pub enum CatalogWriteError {
    /// The resource that the change is about does not exist.
    #[error("{message}")]
    NotFound {
        /// Description of the missing resource.
        message: String,
    },
    /// The resource to replace does not exist, and the change may not create it.
    #[error("{message}")]
    Missing {
        /// Description of the missing resource.
        message: String,
    },
    /// The change conflicts with the current catalog. For example, the resource to create exists already.
    #[error("{message}")]
    Conflict {
        /// Description of the conflict.
        message: String,
    },
    /// The catalog or the resource has changed since the author read it.
    #[error("it has changed: {}", if etag.is_empty() { "it does not exist".to_owned() } else { format!("its ETag is \
        now \"{etag}\"") })]
    Changed {
        /// Current ETag. Empty if the resource does not exist.
        etag: String,
    },
    /// The idempotency ID belongs to another write, which was done or is in progress. Nothing was changed.
    #[error("the idempotency id {id} was already used for another change")]
    OtherWrite {
        /// The idempotency ID that both writes have.
        id: IdempotencyId,
    },
    /// The new catalog would be invalid.
    #[error("the new catalog is invalid; number of errors: {}", faults.len())]
    Invalid {
        /// All errors in the new catalog.
        faults: Vec<InvalidSetting>,
    },
    /// The new catalog would be too large.
    #[error("the catalog would be too large: {length} bytes")]
    TooLarge {
        /// Size of the new catalog, in bytes.
        length: usize,
    },
    /// Too many writes are waiting. Nothing was changed.
    #[error("too many changes are waiting; try again later")]
    Busy,
    /// There is no leader, or the leader cannot write. Nothing was changed.
    #[error("{message}")]
    Unavailable {
        /// Reason why there is no leader, or why it cannot write.
        message: String,
    },
    /// No majority confirmed the write in time. It may still take effect. It is safe to send it again under the same
    /// ID.
    #[error("no majority of electors confirmed the change in time; it may still take effect")]
    OutcomeUnknown {
        /// The idempotency ID to send the write again with.
        id: IdempotencyId,
    },
    /// This peer is not the leader. Only used between peers.
    #[error("this peer is not the leader")]
    NotLeading,
}

/// Reason why a change of electors failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeElectorsError {
    /// The change is not possible in the current situation.
    #[error("{0}")]
    Declined(String),
    /// There is no leader. Nothing was changed.
    #[error("there is no leader, so electors cannot be changed; `evenkeel leader` shows the reason")]
    NoLeader,
    /// The outcome is unknown: the change may still take effect.
    #[error("the change may still take effect; check the list of electors")]
    OutcomeUnknown,
}

impl PeerCall for ElectorsChange {
    type Response = Result<Electors, ChangeElectorsError>;

    fn query(&self) -> serde_json::Result<Query> {
        Ok(Query::Electors(self.clone()))
    }
}

/// An invalid setting in a catalog that a user wants to write.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct InvalidSetting {
    /// Full name of the key: `pool "web" node "web-1" weight`.
    pub key: String,
    /// The faulty text. Secrets are not shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub found: Option<String>,
    /// Reason why the value is rejected.
    pub wrong: String,
    /// Values that the setting allows, as text for users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed: Option<String>,
    /// Hint that says how to correct the setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

impl CatalogWriteError {
    /// Creates the error for a cluster without a leader.
    pub fn no_leader() -> Self {
        let message = "there is no leader, so changes are unavailable; traffic needs no leader. `evenkeel leader` \
            shows the reason";
        Self::Unavailable {
            message: message.to_owned(),
        }
    }

    /// Creates the error for an invalid catalog.
    pub fn invalid(faults: DocumentError) -> Self {
        let to_invalid_setting = |fault: evenkeel_core::settings::DocumentFault| InvalidSetting {
            key: fault.key,
            found: fault.found,
            wrong: fault.wrong,
            allowed: fault.allowed,
            hint: fault.hint,
        };
        Self::Invalid {
            faults: faults.faults.into_iter().map(to_invalid_setting).collect(),
        }
    }

    /// Returns true if the same write may succeed when it is sent again.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Busy | Self::Unavailable { .. } | Self::OutcomeUnknown { .. } | Self::NotLeading
        )
    }
}

/// Response of a leader to a write that another peer forwarded.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteOutcome {
    /// The write was done.
    Written(WriteReceipt),
    /// The write was not done.
    Refused(CatalogWriteError),
}

impl WriteOutcome {
    /// Encodes the outcome of a write as JSON.
    pub fn encode(&self) -> Vec<u8> {
        // Serialization cannot fail, because all maps in an outcome have strings as keys.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

impl From<Result<WriteReceipt, CatalogWriteError>> for WriteOutcome {
    fn from(result: Result<WriteReceipt, CatalogWriteError>) -> Self {
        result.map_or_else(Self::Refused, Self::Written)
    }
}

impl From<WriteOutcome> for Result<WriteReceipt, CatalogWriteError> {
    fn from(outcome: WriteOutcome) -> Self {
        match outcome {
            WriteOutcome::Written(written) => Ok(written),
            WriteOutcome::Refused(refused) => Err(refused),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// These values must never change: while peers of two versions run, a retry through another peer must be recognized
    /// as the same write. For this, a new field of a change is not encoded if its value means the earlier behavior.
    #[test]
    fn fingerprints_are_unique_and_the_same_in_every_version() {
        let object = |value: serde_json::Value| value.as_object().cloned().unwrap();
        let desired = object(json!({ "pool": [{ "name": "web", "node": [] }] }));
        let reordered = object(json!({ "pool": [{ "node": [], "name": "web" }] }));
        let fingerprint = |change: &CatalogChange| format!("{:?}", change.fingerprint());
        let apply = CatalogChange::Apply { desired };
        assert_eq!(
            fingerprint(&apply),
            fingerprint(&CatalogChange::Apply { desired: reordered }),
            "the order of keys does not matter"
        );
        let node: NodeId = "web-1".parse().unwrap();
        let drain = CatalogChange::Drain {
            node: node.clone(),
            timeout_ms: Some(5),
        };
        let drain_without_timeout = CatalogChange::Drain {
            node: node.clone(),
            timeout_ms: None,
        };
        let fingerprints = [
            fingerprint(&apply),
            fingerprint(&drain),
            fingerprint(&drain_without_timeout),
            fingerprint(&CatalogChange::Undrain { node }),
        ];
        assert_eq!(
            fingerprints,
            [
                "WriteFingerprint(10069840239932301448)",
                "WriteFingerprint(18405031941351386584)",
                "WriteFingerprint(8979654832709674457)",
                "WriteFingerprint(3757603645280461219)"
            ]
        );
    }
}
