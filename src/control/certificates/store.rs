//! The entries of the shared secrets that belong to certificates, with their names and formats.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::schedule::CertificateStatus;
use crate::model::{PeerId, SiteName, ValueHash, WantedCertificate};
use crate::secrets::{Secret, SecretScope, SecretTable, Secrets};
use crate::sys;

/// The beginning of the names of certificates: the chain and the key, in PEM.
pub(super) const CERTIFICATE_PREFIX: &str = "certificate-";
/// The beginning of the names of challenges: a list in JSON, which an order or a check has published.
pub(super) const CHALLENGES_PREFIX: &str = "challenges-";
/// The name of the [`AccountBinding`].
pub(super) const BINDING: &str = "account-binding";
/// Time for which a certificate and its status are kept after it has expired, or after the last attempt.
const KEPT_FOR_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// The key with which an authority binds a new ACME account to a customer (RFC 8555 section 7.3.4).
#[derive(Deserialize, Serialize)]
pub struct AccountBinding {
    /// The id of the key, as the authority has named it.
    pub key_id: String,
    /// The key.
    pub key: Zeroizing<Vec<u8>>,
}

/// Returns an id that stays the same while a certificate has the same names, in any order.
fn id_of(wanted: &WantedCertificate) -> String {
    let mut names: Vec<&str> = wanted.names.iter().map(SiteName::as_str).collect();
    names.sort_unstable();
    short_hash(&names.join(" "))
}

fn short_hash(text: &str) -> String {
    ValueHash::of(text.as_bytes()).to_string().chars().take(32).collect()
}

/// Returns the name of the account at an authority: the credentials of `instant_acme`, in JSON.
pub(super) fn account_name(directory: &str) -> String {
    format!("account-{}", short_hash(directory))
}

pub(super) fn certificate_name(wanted: &WantedCertificate) -> String {
    format!("{CERTIFICATE_PREFIX}{}", id_of(wanted))
}

fn status_name(wanted: &WantedCertificate) -> String {
    format!("status-{}", id_of(wanted))
}

/// Reads an entry that is JSON.
pub(super) fn read<T: DeserializeOwned>(table: &SecretTable, name: &str) -> Option<T> {
    serde_json::from_str(&table.get(name)?.value).ok()
}

pub(super) fn read_status(table: &SecretTable, wanted: &WantedCertificate) -> CertificateStatus {
    read(table, &status_name(wanted)).unwrap_or_default()
}

/// Returns the end of the validity of the certificate that this peer has.
pub(super) fn certificate_end_ms(table: &SecretTable, wanted: &WantedCertificate) -> Option<u64> {
    table.get(&certificate_name(wanted)).map(|secret| secret.expires_ms.saturating_sub(KEPT_FOR_MS))
}

/// Returns the status for a peer that keeps secrets. If it lacks the certificate that the status describes, none is
/// issued: the only peer that had it may be gone, and a witness may have passed on its status.
pub(super) fn current_status(table: &SecretTable, wanted: &WantedCertificate) -> CertificateStatus {
    let (status, end_ms) = (read_status(table, wanted), certificate_end_ms(table, wanted));
    CertificateStatus { issued: status.issued.filter(|issued| end_ms == Some(issued.expires_ms)), ..status }
}

/// Replaces an entry on all peers. Returns those that did not respond.
async fn write_text(
    secrets: &Secrets,
    name: &str,
    text: String,
    (scope, expires_ms): (SecretScope, u64),
) -> Vec<PeerId> {
    let version = secrets.table().next_version(name, sys::wall_now_ms());
    secrets.share(name, Secret { version, expires_ms, scope, value: Arc::new(text.into()) }).await
}

/// Replaces an entry by a value in JSON, with this scope and expiry. Returns the peers that did not respond.
pub(super) async fn write(
    secrets: &Secrets,
    name: &str,
    value: &impl Serialize,
    until: (SecretScope, u64),
) -> Vec<PeerId> {
    write_text(secrets, name, serde_json::to_string(value).unwrap_or_default(), until).await
}

pub(super) async fn write_status(secrets: &Secrets, wanted: &WantedCertificate, status: &CertificateStatus) {
    let last_ms = status.issued.as_ref().map_or(0, |issued| issued.expires_ms).max(sys::wall_now_ms());
    write(secrets, &status_name(wanted), status, (SecretScope::Public, last_ms + KEPT_FOR_MS)).await;
}

/// Shares a certificate with its key, and then its status: a peer that stops in between causes another order, and not
/// a status without a certificate.
pub(super) async fn write_certificate(
    secrets: &Secrets,
    wanted: &WantedCertificate,
    pem: &str,
    status: &CertificateStatus,
) {
    let expires_ms = status.issued.as_ref().map_or(0, |issued| issued.expires_ms) + KEPT_FOR_MS;
    write_text(secrets, &certificate_name(wanted), pem.to_owned(), (SecretScope::Saved, expires_ms)).await;
    write_status(secrets, wanted, status).await;
}
