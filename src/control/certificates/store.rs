//! The entries of the shared table that belong to certificates, with their names and formats.

use std::collections::BTreeSet;

use evenkeel_cluster::shared_entries::{Delivery, EntryChange, EntryScope, EntryTable, SharedEntries, SharedEntry};
use evenkeel_core::model::{SiteName, ValueHash, WantedCertificate};
use evenkeel_core::sys;
use evenkeel_core::tls::Certificate;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::schedule::CertificateStatus;

/// The beginning of the names of certificates: the chain and the key, in PEM. A removed one is empty.
pub const CERTIFICATE_PREFIX: &str = "certificate-";
/// The beginning of the names of challenges: a list in JSON, which an order or a check has published.
pub(super) const CHALLENGES_PREFIX: &str = "challenges-";
/// The beginning of the names of the statuses of certificates.
const STATUS_PREFIX: &str = "status-";
/// The beginning of the names of imported certificates, which are among those with [`CERTIFICATE_PREFIX`].
pub(super) const IMPORT_PREFIX: &str = "certificate-import-";
/// The beginning of the names of their public descriptions.
pub(super) const IMPORT_STATUS_PREFIX: &str = "status-import-";
/// The beginning of the names of certificates that wait for their revocation.
pub(super) const COMPROMISED_PREFIX: &str = "compromised-";
/// The beginning of the names of accounts, and of their binding.
const ACCOUNT_PREFIX: &str = "account-";
/// The name of the [`AccountBinding`].
pub(super) const BINDING: &str = "account-binding";
/// Longest time for which a certificate and its status are kept after it has expired, or after the last attempt.
pub(super) const KEPT_FOR_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// The key with which an authority binds a new ACME account to a customer (RFC 8555 section 7.3.4).
#[derive(Deserialize, Serialize)]
pub struct AccountBinding {
    /// The id of the key, as the authority has named it.
    pub key_id: String,
    /// The key.
    pub key: Zeroizing<Vec<u8>>,
}

/// Returns true if the entry with this name is a certificate, its status or an account: what a new cluster needs so
/// that it orders nothing.
pub fn is_lasting_entry(name: &str) -> bool {
    [CERTIFICATE_PREFIX, STATUS_PREFIX, ACCOUNT_PREFIX, COMPROMISED_PREFIX]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

fn id_of(wanted: &WantedCertificate) -> String {
    id_of_names(wanted.names.iter().map(SiteName::as_str).collect())
}

/// Returns an id that stays the same while a certificate has the same names, in any order.
pub(super) fn id_of_names(mut names: Vec<&str>) -> String {
    names.sort_unstable();
    short_hash(&names.join(" "))
}

pub(super) fn short_hash(text: &str) -> String {
    ValueHash::of(text.as_bytes()).to_string().chars().take(32).collect()
}

/// Returns the name of the account at an authority: the credentials of `instant_acme`, in JSON.
pub(super) fn account_name(directory: &str) -> String {
    format!("{ACCOUNT_PREFIX}{}", short_hash(directory))
}

pub(super) fn certificate_name(wanted: &WantedCertificate) -> String {
    format!("{CERTIFICATE_PREFIX}{}", id_of(wanted))
}

/// Returns the name of the status of the certificate with this name.
pub(super) fn status_name(certificate_name: &str) -> String {
    certificate_name.replacen(CERTIFICATE_PREFIX, STATUS_PREFIX, 1)
}

/// Returns the names of all ordered certificates, also of those that have only a status.
pub(super) fn ordered_entries(table: &EntryTable) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for prefix in [CERTIFICATE_PREFIX, STATUS_PREFIX] {
        for (name, entry) in table.with_prefix(prefix) {
            let name = name.replacen(prefix, CERTIFICATE_PREFIX, 1);
            if !entry.value.is_empty() && !name.starts_with(IMPORT_PREFIX) {
                names.insert(name);
            }
        }
    }
    names
}

/// Reads a chain with its key.
pub(super) fn parse_certificate(pem: &str) -> Result<Certificate, String> {
    let certificates =
        Certificate::from_server_pem(pem.as_bytes(), pem.as_bytes()).map_err(|error| error.to_string())?;
    certificates
        .into_iter()
        .next()
        .ok_or_else(|| "there is no certificate".to_owned())
}

/// Returns an entry, unless it was removed.
pub(super) fn get<'t>(table: &'t EntryTable, name: &str) -> Option<&'t SharedEntry> {
    table.get(name).filter(|secret| !secret.value.is_empty())
}

/// Returns the change that removes an entry. An empty value takes its place, so that neither a returning peer nor a
/// backup brings it back.
pub(super) fn removal(name: &str, secret: &SharedEntry) -> EntryChange {
    let change = EntryChange::new(name.to_owned(), String::new(), secret.scope, secret.expires_ms);
    EntryChange {
        precedence: secret.precedence(),
        ..change
    }
}

/// Reads an entry that is JSON.
pub(super) fn read<T: DeserializeOwned>(table: &EntryTable, name: &str) -> Option<T> {
    serde_json::from_str(&table.get(name)?.value).ok()
}

pub(super) fn read_status(table: &EntryTable, certificate_name: &str) -> CertificateStatus {
    let mut status: CertificateStatus = read(table, &status_name(certificate_name)).unwrap_or_default();
    status.distrust_future_failure(sys::wall_now_ms());
    status
}

/// Returns the end of the validity of the certificate that this peer has.
pub(super) fn certificate_end_ms(table: &EntryTable, wanted: &WantedCertificate) -> Option<u64> {
    get(table, &certificate_name(wanted)).map(end_ms)
}

fn end_ms(certificate: &SharedEntry) -> u64 {
    certificate.expires_ms.saturating_sub(KEPT_FOR_MS)
}

/// Returns the status for a peer that keeps secrets. The shared one may describe another certificate than this peer
/// has: the only peer that had it may be gone, and a witness may have passed on its status.
pub(super) fn current_status(table: &EntryTable, wanted: &WantedCertificate) -> CertificateStatus {
    status_of_entry(table, &certificate_name(wanted))
}

/// Returns [`current_status`] for the name of an entry, whose certificate need not be in the catalog.
pub(super) fn status_of_entry(table: &EntryTable, certificate_name: &str) -> CertificateStatus {
    let period = get(table, certificate_name).map(|secret| secret.changed_ms()..end_ms(secret));
    read_status(table, certificate_name).for_certificate(period)
}

/// Replaces an entry by a value in JSON, with this scope and expiry.
pub(super) async fn write(
    shared_entries: &SharedEntries,
    name: &str,
    value: &impl Serialize,
    scope: EntryScope,
    expires_ms: u64,
) -> Delivery {
    shared_entries
        .share(vec![EntryChange::new(
            name.to_owned(),
            serde_json::to_string(value).unwrap_or_default(),
            scope,
            expires_ms,
        )])
        .await
}

/// Returns the change of a certificate or of its status. Of changes that did not see each other, the one for the
/// certificate that lasts longest wins. So a failure on one side of a partition never hides a success on the other.
fn change_for(status: &CertificateStatus, name: String, text: String, scope: EntryScope) -> EntryChange {
    let precedence = status.issued.as_ref().map_or(0, |issued| issued.expires_ms);
    // The end of a certificate is read from that of its entry.
    let last_ms = if scope == EntryScope::Public {
        precedence.max(sys::wall_now_ms())
    } else {
        precedence
    };
    EntryChange {
        precedence,
        ..EntryChange::new(name, text, scope, last_ms + KEPT_FOR_MS)
    }
}

pub(super) fn status_change(certificate_name: &str, status: &CertificateStatus) -> EntryChange {
    change_for(
        status,
        status_name(certificate_name),
        serde_json::to_string(status).unwrap_or_default(),
        EntryScope::Public,
    )
}

pub(super) async fn write_status(
    shared_entries: &SharedEntries,
    wanted: &WantedCertificate,
    status: &CertificateStatus,
) {
    shared_entries
        .share(vec![status_change(&certificate_name(wanted), status)])
        .await;
}

/// Shares a certificate with its key and its status in one step. A peer that had only one of them would order again.
pub(super) async fn write_certificate(
    shared_entries: &SharedEntries,
    wanted: &WantedCertificate,
    pem: &str,
    status: &CertificateStatus,
) {
    let certificate = change_for(status, certificate_name(wanted), pem.to_owned(), EntryScope::Saved);
    shared_entries
        .share(vec![certificate, status_change(&certificate_name(wanted), status)])
        .await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Context, Waker};

    use evenkeel_cluster::catalog::AppliedCatalog;
    use evenkeel_cluster::context::PeerContext;
    use evenkeel_cluster::shared_entries::load_entries;
    use evenkeel_core::model::{Member, RegionName};

    use super::super::schedule::IssuedCertificate;
    use super::*;

    #[tokio::test]
    async fn a_new_certificate_is_never_without_its_status() {
        let own = Member {
            id: "lb-1".parse().unwrap(),
            region: RegionName::default(),
        };
        let (context, _) = PeerContext::new(own, AppliedCatalog::default());
        let folder = tempfile::tempdir().unwrap();
        let saved = load_entries(&sys::DataFolder::open_and_lock(folder.path()).unwrap());
        let shared_entries = SharedEntries::new(&context, saved, Arc::new(|| true));
        let wanted = WantedCertificate {
            names: vec!["shop.example.com".parse().unwrap()],
            challenge: None,
            site: None,
        };
        let issued = Some(IssuedCertificate {
            expires_ms: sys::wall_now_ms() + 60_000,
            ..Default::default()
        });
        let status = CertificateStatus { issued, failure: None };
        // The write runs only until it has to wait for the disk.
        let mut write = Box::pin(write_certificate(&shared_entries, &wanted, "chain and key", &status));
        let _ = write.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(current_status(&shared_entries.table(), &wanted), status);
    }
}
