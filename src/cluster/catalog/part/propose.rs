//! Turns a write into the next value of the catalog, and proposes it to the elector.

use std::sync::Arc;

use evenkeel_core::model::{Electors, PeerId, Revision, ValueHash};
use evenkeel_core::settings::Warning;
use evenkeel_core::sys::{self, spawn_blocking};
use tokio::sync::{mpsc, oneshot};

use super::super::discovered::Discovered;
use super::super::json::{Etag, JsonObject};
use super::super::limit_counts;
use super::super::outdated_peers::Readers;
use super::super::read::{CatalogContent, CommittedCatalog};
use super::super::replicated_value::{CatalogBody, WriteEffect};
use super::super::text::CatalogText;
use super::super::write::{CatalogWriteError, KeyedWrite, WriteReceipt};
use crate::election::{
    ClusterValue, CompletedWrite, ElectionRequest, ElectionRequestError, IdempotencyId, LeaderLease, ProposalError,
};

/// A new version of the catalog that was proposed to the elector.
pub(in crate::catalog) struct ProposedValue {
    pub(super) hash: ValueHash,
    /// The write that the value was created for. `None` for the first catalog of a cluster.
    pub(super) write: Option<Arc<KeyedWrite>>,
    /// True if the write creates a resource.
    pub(super) created: bool,
    /// ETag of the resource that the write puts.
    pub(super) resource_etag: Option<Etag>,
    /// Warnings about the catalog that the write creates.
    pub(super) warnings: Vec<Warning>,
}

impl ProposedValue {
    /// Returns the result of `write`, for which the value was created, once the value is committed as `newest`. `None`
    /// if the committed value cannot be read.
    pub(super) fn committed_receipt(&self, write: &KeyedWrite, newest: &CommittedCatalog) -> Option<WriteReceipt> {
        let etag = newest.content.as_ref().ok()?.etag;
        let revision = match newest.value.outcomes.get(write.key()) {
            Some(CompletedWrite::Done(revision)) => revision,
            _ => newest.slot.revision,
        };
        let warnings = format_warnings(&self.warnings);
        let written = new_receipt(newest, revision, Some(etag), write.key().id.clone());
        Some(WriteReceipt {
            created: self.created,
            resource_etag: self.resource_etag,
            warnings,
            ..written
        })
    }
}

/// Result of creating and proposing a new version of the catalog.
pub(in crate::catalog) enum ProposalOutcome {
    Proposed(ProposedValue),
    /// The write is done, now or earlier, or changes nothing.
    Done(WriteReceipt),
    Refused(CatalogWriteError),
    Again,
    NotLeading,
}

/// Creates the next version of the catalog from a write, and proposes it to the elector.
pub(super) async fn propose_write(
    newest: CommittedCatalog,
    write: Arc<KeyedWrite>,
    discovered: Arc<Discovered>,
    readers: Readers,
    elector: mpsc::Sender<ElectionRequest>,
) -> ProposalOutcome {
    let CatalogContent { body, etag } = match newest.content() {
        Ok(content) => content,
        Err(error) => return ProposalOutcome::Refused(error),
    };

    let id = write.key().id.clone();
    match newest.value.outcomes.get(write.key()) {
        // The write was proposed before, but its result never arrived.
        Some(CompletedWrite::Done(revision)) => return ProposalOutcome::Done(new_receipt(&newest, revision, None, id)),
        Some(CompletedWrite::Other) => return ProposalOutcome::Refused(CatalogWriteError::OtherWrite { id }),
        None => {}
    }

    let base_revision = newest.slot.revision;
    let Some(revision) = base_revision.next() else {
        return unavailable("the maximum revision number is reached".to_owned());
    };

    let effect = compute_effect(Arc::clone(&body), Arc::clone(&write), revision, discovered, readers).await;

    // Only a write that changes the catalog is proposed.
    match effect {
        Ok(WriteEffect::Changed {
            bytes,
            created,
            resource: resource_etag,
            warnings,
            ..
        }) => {
            let mut outcomes = newest.value.outcomes.clone();
            outcomes.push(write.key().clone(), revision);
            let value = ClusterValue { outcomes, body: bytes };

            let describe_proposal = |hash| ProposedValue {
                hash,
                write: Some(write),
                created,
                resource_etag,
                warnings,
            };
            propose_value(&elector, base_revision, value, describe_proposal).await
        }
        Ok(WriteEffect::Same {
            resource: resource_etag,
            warnings,
        }) => {
            let warnings = format_warnings(&warnings);
            let receipt = WriteReceipt {
                changed: false,
                resource_etag,
                warnings,
                ..new_receipt(&newest, base_revision, Some(etag), id)
            };
            confirm_outcome(&elector, base_revision, ProposalOutcome::Done(receipt)).await
        }
        Err(error) => confirm_outcome(&elector, base_revision, ProposalOutcome::Refused(error)).await,
    }
}

/// Returns `outcome`, which was decided without a proposal, if this peer is the leader and `base_revision` is still
/// the latest revision.
async fn confirm_outcome(
    elector: &mpsc::Sender<ElectionRequest>,
    base_revision: Revision,
    outcome: ProposalOutcome,
) -> ProposalOutcome {
    match query_leader_lease(elector).await {
        Some(lease) if lease.accepted == base_revision => outcome,
        // A new leader may have accepted a later revision that it has not read yet.
        Some(_) => ProposalOutcome::Again,
        None => ProposalOutcome::NotLeading,
    }
}

/// Computes on a blocking thread what `write` does to `body`. Rejects a change that one of the `readers`, the peers of
/// the cluster, would misread.
async fn compute_effect(
    body: Arc<CatalogBody>,
    write: Arc<KeyedWrite>,
    revision: Revision,
    discovered: Arc<Discovered>,
    readers: Readers,
) -> Result<WriteEffect, CatalogWriteError> {
    let task = spawn_blocking(move || {
        let effect = body.apply_write_with(write.write(), revision.get(), &discovered)?;
        if let WriteEffect::Changed { body: next, .. } = &effect {
            readers.check(&body, next)?;
        }
        Ok(effect)
    });

    match task.await {
        Ok(effect) => effect,
        Err(error) => {
            tracing::error!(%error, "Internal error while checking a change of the catalog");
            let message = "the change could not be checked because of an internal error; see the log of the leader";
            Err(CatalogWriteError::Unavailable {
                message: message.to_owned(),
            })
        }
    }
}

/// Creates the first catalog of a cluster from the settings file of its first leader, and proposes it to the elector.
/// `target_electors` is set if the cluster begins with one or two electors by default, and not by the choice of a user.
pub(super) async fn propose_first_catalog(
    desired: Arc<JsonObject>,
    text: Option<CatalogText>,
    own_id: PeerId,
    target_electors: Option<Electors>,
    elector: mpsc::Sender<ElectionRequest>,
) -> ProposalOutcome {
    let encode_body = move || {
        let now_ms = sys::wall_now_ms();
        let desired = limit_counts::complete_file(&desired, &JsonObject::new());
        let mut first = CatalogBody::first(desired, &own_id, now_ms);
        first.managed.founded_at_ms = target_electors.is_some().then_some(now_ms);
        first.managed.target_electors = target_electors;
        if let Some(text) = text {
            first.add_first_text(text);
        }
        first.encode()
    };
    let body = match spawn_blocking(encode_body).await {
        Ok(body) => body,
        Err(error) => return unavailable(error.to_string()),
    };

    let value = ClusterValue {
        body,
        ..ClusterValue::default()
    };
    let describe_proposal = |hash| ProposedValue {
        hash,
        write: None,
        created: false,
        resource_etag: None,
        warnings: Vec::new(),
    };
    propose_value(&elector, Revision::ZERO, value, describe_proposal).await
}

async fn query_leader_lease(elector: &mpsc::Sender<ElectionRequest>) -> Option<LeaderLease> {
    let (reply, lease) = oneshot::channel();
    elector.send(ElectionRequest::Authority(reply)).await.ok()?;
    lease.await.ok()?
}

/// Asks the elector to propose `value` as the successor of `base_revision`, without waiting for the commit. On success,
/// `describe_proposal` builds the result from the hash of the value.
async fn propose_value(
    elector: &mpsc::Sender<ElectionRequest>,
    base_revision: Revision,
    value: ClusterValue,
    describe_proposal: impl FnOnce(ValueHash) -> ProposedValue,
) -> ProposalOutcome {
    let encoded = spawn_blocking(move || value.encode()).await;
    let bytes = match encoded {
        Ok(Ok(bytes)) => bytes,
        Ok(Err(error)) => return unavailable(error.to_string()),
        Err(error) => return unavailable(error.to_string()),
    };

    let (reply, response) = oneshot::channel();
    let request = ElectionRequest::Propose {
        on: base_revision,
        bytes,
        reply,
    };
    if elector.send(request).await.is_err() {
        return ProposalOutcome::Again;
    }

    let Ok(result) = response.await else {
        return ProposalOutcome::Again;
    };
    match result {
        Ok(hash) => ProposalOutcome::Proposed(describe_proposal(hash)),
        Err(ElectionRequestError::Declined(ProposalError::NotLeading)) => ProposalOutcome::NotLeading,
        Err(ElectionRequestError::Disk(error)) => unavailable(format!("the leader cannot write to its disk: {error}")),
        Err(_) => ProposalOutcome::Again,
    }
}

fn unavailable(message: String) -> ProposalOutcome {
    ProposalOutcome::Refused(CatalogWriteError::Unavailable { message })
}

/// Creates the result of a write that changed the catalog, whose newest version is `newest`. The other fields have
/// default values.
pub(super) fn new_receipt(
    newest: &CommittedCatalog,
    revision: Revision,
    etag: Option<Etag>,
    id: IdempotencyId,
) -> WriteReceipt {
    let content = newest.content.as_ref().ok();
    let change_number = content.map(|content| content.body.change_number_at(revision.get()));

    WriteReceipt {
        revision: revision.get(),
        change_number,
        etag,
        changed: true,
        created: false,
        resource_etag: None,
        applied: false,
        id,
        warnings: Vec::new(),
    }
}

fn format_warnings(warnings: &[Warning]) -> Vec<String> {
    warnings.iter().map(ToString::to_string).collect()
}
