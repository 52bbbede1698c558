//! The two steps after the keys of a cluster were stolen: replace the account and all ordered certificates, and then
//! revoke the replaced certificates.
//!
//! A renewal overwrites a certificate, so the first step keeps a copy of each for the second.

use std::collections::BTreeSet;
use std::time::Duration;

use evenkeel_cluster::shared_entries::{Delivery, EntryChange, EntryScope, EntryTable};
use evenkeel_core::model::{AcmeAuthority, PeerId};
use evenkeel_core::sys;
use instant_acme::AccountCredentials;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::authority::AuthorityClient;
use super::failure::OrderError;
use super::handle::CertificateHandle;
use super::revocation::revoke;
use super::store::{self, CERTIFICATE_PREFIX, COMPROMISED_PREFIX, IMPORT_PREFIX};
use crate::problems::join_names;

/// Time after which a call begins no further revocation, so that it ends within the time limit of the API.
const BATCH_TIME: Duration = Duration::from_secs(3);

/// A certificate that waits for its revocation.
#[derive(Deserialize, Serialize)]
struct CompromisedCertificate {
    /// The name of the entry from which it was copied.
    entry: String,
    /// The directory of the authority that has issued it.
    directory: String,
    /// The chain and the key.
    pem: Zeroizing<String>,
}

/// The reason why the account is not replaced, or why certificates are not revoked.
#[derive(Debug, thiserror::Error)]
pub enum CompromiseError {
    /// The cluster orders no certificates.
    #[error("the catalog has no [acme]")]
    NoAuthority,
    /// A request to the authority has failed.
    #[error("{0}")]
    Authority(String),
    /// No certificate waits for its revocation.
    #[error("no certificate of a replaced account is left")]
    NothingToRevoke,
    /// Clients still get a compromised certificate for these names.
    #[error("there is no new certificate for {} yet", join_names(.0, .0.len()))]
    NotReplaced(Vec<String>),
    /// These peers may lack the new certificates.
    #[error("the new certificates are not confirmed by {}", join_names(.0, .0.len()))]
    NotConfirmed(BTreeSet<PeerId>),
}

/// The result of [`replace_account`].
#[derive(Debug)]
pub struct AccountReplacement {
    /// The peers that have the change.
    pub delivery: Delivery,
    /// The stolen keys that the user has to take care of.
    pub warnings: Vec<String>,
}

/// The result of [`revoke_replaced`].
#[derive(Debug)]
pub struct RevocationProgress {
    /// Number of certificates that this call has revoked.
    pub revoked: usize,
    /// Number of certificates that are left for the next call.
    pub remaining: usize,
}

/// Closes the account and makes all orders due. The first order creates the next account.
pub async fn replace_account(handle: &CertificateHandle) -> Result<AccountReplacement, CompromiseError> {
    let shared_entries = &handle.shared_entries;
    let acme = current_authority(handle)?;
    let account = store::account_name(&acme.directory);
    let mut warnings = Vec::new();
    shared_entries.exchange_with_all().await;

    // An open account would let the thief order certificates for the names that it has proved.
    if let Some(credentials) = store::read::<AccountCredentials>(&shared_entries.table(), &account) {
        let closed = AuthorityClient::new(handle, &acme).deactivate(credentials).await;
        match closed.map_err(OrderError::from) {
            Ok(()) => {}
            Err(error) if error.is_refusal() => warnings.push(format!(
                "The old account could not be closed: {error}. Unless it is closed already, tell the authority."
            )),
            Err(error) => return Err(CompromiseError::Authority(error.to_string())),
        }
    }

    let mut changes = retire_certificates(&shared_entries.table(), &acme.directory, sys::wall_now_ms());
    let clear_account = EntryChange::new(account, "null".to_owned(), EntryScope::Saved, u64::MAX);
    changes.push(clear_account);
    let delivery = shared_entries.share(changes).await;

    if !shared_entries.table().has_room() {
        warnings.push("The peers keep too many certificates, so some of the old ones may not be revoked.".to_owned());
    }
    if !handle.imports().all().is_empty() || !(handle.listeners)().certificates.is_empty() {
        warnings.push("Ask the issuers of imported certificates and of files to replace and revoke them.".to_owned());
    }
    Ok(AccountReplacement { delivery, warnings })
}

/// Returns the changes that make all ordered certificates due for renewal. They also save a copy of each unexpired
/// certificate from the authority at `directory`, for revoking it later. Certificates that have left the catalog are
/// included: the thief has their keys too.
fn retire_certificates(table: &EntryTable, directory: &str, now_ms: u64) -> Vec<EntryChange> {
    let mut changes = Vec::new();

    for (entry, secret) in table.with_prefix(CERTIFICATE_PREFIX) {
        if entry.starts_with(IMPORT_PREFIX) {
            continue;
        }

        let mut status = store::status_of_entry(table, entry);
        status.hurry(now_ms);
        changes.push(store::status_change(entry, &status));

        let Some(issued) = status.issued else { continue };
        if issued.directory.as_deref() != Some(directory) || issued.expires_ms <= now_ms {
            continue;
        }

        let pem = Zeroizing::clone(&secret.value);
        let name = compromised_name(&pem);
        let copy = CompromisedCertificate {
            entry: entry.to_owned(),
            directory: directory.to_owned(),
            pem,
        };
        let value = serde_json::to_string(&copy).unwrap_or_default();
        changes.push(EntryChange::new(name, value, EntryScope::Saved, issued.expires_ms));
    }
    changes
}

/// Revokes some of the certificates that [`replace_account`] has replaced, if no peer needs any of them.
pub async fn revoke_replaced(handle: &CertificateHandle) -> Result<RevocationProgress, CompromiseError> {
    let shared_entries = &handle.shared_entries;
    let client = AuthorityClient::new(handle, &current_authority(handle)?);
    let deadline = sys::now() + BATCH_TIME;
    shared_entries.exchange_with_all().await;

    let table = shared_entries.table();
    let waiting = waiting_certificates(&table);
    if waiting.is_empty() {
        return Err(CompromiseError::NothingToRevoke);
    }
    confirm_replacements(handle, &table).await?;

    let mut revoked = 0;
    let mut refusal = None;
    for certificate in &waiting {
        match revoke(&client, &certificate.directory, &certificate.pem).await {
            Ok(()) => {
                shared_entries
                    .share(removals(&shared_entries.table(), certificate))
                    .await;
                revoked += 1;
            }
            // One certificate that the authority does not know must not keep the others valid.
            Err(error) if error.is_refusal() => refusal = Some(error),
            Err(error) => return Err(CompromiseError::Authority(error.to_string())),
        }

        if revoked > 0 && sys::now() >= deadline {
            break;
        }
    }

    match refusal {
        Some(error) if revoked == 0 => Err(CompromiseError::Authority(error.to_string())),
        _ => Ok(RevocationProgress {
            revoked,
            remaining: waiting.len() - revoked,
        }),
    }
}

fn waiting_certificates(table: &EntryTable) -> Vec<CompromisedCertificate> {
    table
        .with_prefix(COMPROMISED_PREFIX)
        .filter_map(|(name, _)| store::read(table, name))
        .collect()
}

/// Checks that no compromised certificate serves a name, and that all peers have saved the certificates that do.
async fn confirm_replacements(handle: &CertificateHandle, table: &EntryTable) -> Result<(), CompromiseError> {
    let shared_entries = &handle.shared_entries;
    let Some(in_use) = handle.installer.install(shared_entries).await else {
        // The installation has failed, so this peer itself may still serve a compromised certificate.
        let own_id = shared_entries.context().own.id.clone();
        return Err(CompromiseError::NotConfirmed([own_id].into()));
    };

    let mut entries_to_confirm = Vec::new();
    let mut not_replaced = Vec::new();
    for (entry, certificate) in in_use {
        if awaits_revocation(table, &entry) {
            not_replaced.extend(certificate.names().iter().map(ToString::to_string));
        }
        entries_to_confirm.push(entry);
    }
    if !not_replaced.is_empty() {
        return Err(CompromiseError::NotReplaced(not_replaced));
    }

    // An imported certificate may be the replacement.
    entries_to_confirm.extend(table.with_prefix(IMPORT_PREFIX).map(|(entry, _)| entry.to_owned()));
    let delivery = shared_entries.confirm(entries_to_confirm).await;

    let mut unconfirmed = delivery.unreached;
    unconfirmed.extend(delivery.unsaved.into_keys());
    if unconfirmed.is_empty() {
        Ok(())
    } else {
        Err(CompromiseError::NotConfirmed(unconfirmed))
    }
}

/// Returns true if [`retire_certificates`] has saved a copy of the certificate in `entry`, for revoking it.
fn awaits_revocation(table: &EntryTable, entry: &str) -> bool {
    let Some(secret) = table.get(entry) else { return false };
    table.get(&compromised_name(&secret.value)).is_some()
}

/// Returns the changes that remove a revoked certificate.
fn removals(table: &EntryTable, revoked: &CompromisedCertificate) -> Vec<EntryChange> {
    let mut changes = Vec::new();

    let name = compromised_name(&revoked.pem);
    if let Some(copy) = table.get(&name) {
        changes.push(store::removal(&name, copy));
    }

    // A certificate that has left the catalog was not renewed, and would be used again if its names came back.
    if let Some(original) = table.get(&revoked.entry)
        && *original.value == revoked.pem
    {
        changes.push(store::removal(&revoked.entry, original));
    }
    changes
}

fn compromised_name(pem: &str) -> String {
    format!("{COMPROMISED_PREFIX}{}", store::short_hash(pem))
}

fn current_authority(handle: &CertificateHandle) -> Result<AcmeAuthority, CompromiseError> {
    let state = handle.shared_entries.context().state.load();
    state
        .applied
        .catalog
        .acme()
        .cloned()
        .ok_or(CompromiseError::NoAuthority)
}
