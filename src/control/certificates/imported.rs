//! Certificates that users give to the cluster, in place of orders.
//!
//! Each has two entries in the shared table. One has a line with its description, followed by the chain and the key.
//! The other is public and has only that line, so that a peer without listeners can list it and raise its alert.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use evenkeel_cluster::shared_entries::{Delivery, EntryChange, EntryScope, EntryTable, SharedEntries};
use evenkeel_core::model::SiteName;
use evenkeel_core::sys;
use evenkeel_core::tls::{Certificate, CertificateError, CertificateUse, ValidityPeriod, read_certificates};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::store::{self, IMPORT_PREFIX, IMPORT_STATUS_PREFIX, KEPT_FOR_MS};
use crate::problems::{Problem, ProblemCode};

const IMPORTS_MAX: usize = 250;
/// Maximum size of a chain with its key. With its description, it fits into an entry of the shared table.
const PEM_BYTES_MAX: usize = 32 * 1024;

/// The description of an imported certificate. Times are milliseconds since 1970.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct ImportedCertificate {
    /// Its host names, wildcards and addresses.
    pub names: Vec<String>,
    /// Common name of its issuer.
    pub issuer: Option<String>,
    begins_ms: u64,
    expires_ms: u64,
    /// The time of the import. If several certificates have the same name, the latest import serves it.
    imported_ms: u64,
}

impl ImportedCertificate {
    /// Reads the description in an entry of the shared table; `None`: the entry is of another kind, or was removed.
    pub fn from_entry(name: &str, value: &str) -> Option<Self> {
        if !name.starts_with(IMPORT_PREFIX) && !name.starts_with(IMPORT_STATUS_PREFIX) {
            return None;
        }
        serde_json::from_str(value.lines().next()?).ok()
    }

    /// Returns true if the later imports among `others` serve all names of this certificate.
    pub fn is_replaced_by(&self, others: &[Self]) -> bool {
        let later = || others.iter().filter(|other| other.imported_ms > self.imported_ms);
        self.names
            .iter()
            .all(|name| later().any(|other| other.names.contains(name)))
    }

    /// Returns the period in which the certificate is valid.
    pub fn validity(&self) -> ValidityPeriod {
        let time = |ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
        ValidityPeriod::new(time(self.begins_ms), time(self.expires_ms))
    }

    fn id(&self) -> String {
        store::id_of_names(self.names.iter().map(String::as_str).collect())
    }

    /// Returns the name of the entry with the chain and the key.
    pub(super) fn entry(&self) -> String {
        format!("{IMPORT_PREFIX}{}", self.id())
    }

    fn status_entry(&self) -> String {
        format!("{IMPORT_STATUS_PREFIX}{}", self.id())
    }

    fn removals(&self, table: &EntryTable) -> Vec<EntryChange> {
        let entries = [self.entry(), self.status_entry()];
        entries
            .iter()
            .filter_map(|name| Some(store::removal(name, table.get(name)?)))
            .collect()
    }
}

/// All imported certificates.
#[derive(Debug)]
pub struct Imports {
    /// The latest import is the first.
    certificates: Vec<ImportedCertificate>,
    /// The position of the certificate that serves each name.
    by_name: BTreeMap<String, usize>,
}

impl Imports {
    /// Reads the descriptions of the imported certificates. `keeps_secrets` is false at a peer that gets no keys.
    pub(super) fn read(table: &EntryTable, keeps_secrets: bool) -> Self {
        // A description is stored twice: as the first line of the entry with the key, and in a public status entry.
        // A peer with keys ignores status entries, because a witness may still have the status after the key is lost.
        // Such a status must not prevent an order, or hide the expiry of the previous certificate.
        let prefix = if keeps_secrets {
            IMPORT_PREFIX
        } else {
            IMPORT_STATUS_PREFIX
        };
        let descriptions = table
            .with_prefix(prefix)
            .filter_map(|(_, secret)| secret.value.lines().next());
        let mut certificates: Vec<ImportedCertificate> = descriptions
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect();
        certificates.sort_by_key(|certificate| Reverse(certificate.imported_ms));

        let mut by_name = BTreeMap::new();
        for (position, certificate) in certificates.iter().enumerate() {
            for name in &certificate.names {
                by_name.entry(name.clone()).or_insert(position);
            }
        }
        Self { certificates, by_name }
    }

    /// Returns the certificates, the latest import first.
    pub fn all(&self) -> &[ImportedCertificate] {
        &self.certificates
    }

    /// Returns the latest certificate that lists exactly this name.
    pub fn find(&self, name: &str) -> Option<&ImportedCertificate> {
        self.certificates.get(*self.by_name.get(name)?)
    }

    /// Returns true if a certificate has this name, or a wildcard for it.
    pub fn covers(&self, name: &SiteName) -> bool {
        let is_listed = |name: &SiteName| self.by_name.contains_key(name.as_str());
        is_listed(name) || name.covering_wildcard().as_ref().is_some_and(is_listed)
    }

    /// Returns the host names and wildcards of all certificates.
    pub fn site_names(&self) -> Vec<SiteName> {
        self.by_name.keys().filter_map(|name| name.parse().ok()).collect()
    }

    /// Returns the validity of each certificate, with the first name that it serves.
    pub fn periods(&self) -> impl Iterator<Item = (&str, ValidityPeriod)> {
        self.certificates
            .iter()
            .enumerate()
            .filter_map(|(position, certificate)| {
                let name = certificate
                    .names
                    .iter()
                    .find(|name| self.by_name.get(*name) == Some(&position))?;
                Some((name.as_str(), certificate.validity()))
            })
    }

    /// Describes the certificates for the alert about their expiry.
    pub(super) fn uses(&self) -> Vec<CertificateUse> {
        self.periods()
            .map(|(name, period)| CertificateUse::without_names(format!("imported for {name}"), period))
            .collect()
    }

    /// Describes the certificates that have expired.
    pub(super) fn problems(&self, now_ms: u64) -> Vec<Problem> {
        let describe = |(name, period): (&str, ValidityPeriod)| {
            let message = format!("The imported certificate for {name} has expired, so clients reject it.");
            let advice = format!(
                "Run `evenkeel certificates import` with a new one, or `evenkeel certificates remove-import '{name}'`."
            );
            let problem = Problem::new(ProblemCode::CertificateExpired, message, advice);
            Problem {
                name: name.to_owned(),
                since_ms: Some(period.end_ms()),
                ..problem
            }
        };
        self.periods()
            .filter(|(_, period)| period.end_ms() < now_ms)
            .map(describe)
            .collect()
    }

    /// Returns the certificates that serve no name any more once `new` is imported.
    fn replaced_by(&self, new: &ImportedCertificate) -> Vec<&ImportedCertificate> {
        let mut served: BTreeSet<&String> = new.names.iter().collect();
        let mut replaced = Vec::new();

        for certificate in &self.certificates {
            if certificate.names.iter().all(|name| served.contains(name)) {
                replaced.push(certificate);
            }
            served.extend(&certificate.names);
        }
        replaced
    }
}

/// The reason why a certificate is not imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The chain or the key cannot be used.
    #[error("the file with the {} cannot be used: {}", if .0.is_of_key() { "key" } else { "certificate" }, .0)]
    Invalid(#[from] CertificateError),
    /// The certificate has expired, or is not valid yet.
    #[error("{0}")]
    OutOfTime(&'static str),
    /// The intermediate certificates belong to another authority than the one with this name.
    #[error("none of the intermediate certificates is that of its issuer {0:?}")]
    ForeignChain(String),
    /// There is more than one certificate with a key.
    #[error("the files have several certificates with keys")]
    Several,
    /// The text does not fit into the shared entries.
    #[error("the chain and the key have more than {PEM_BYTES_MAX} bytes")]
    TooLarge,
    /// The cluster has too many certificates.
    #[error("the cluster has no room for it, and keeps at most {IMPORTS_MAX} imported certificates")]
    NoRoom,
}

impl ImportError {
    /// Returns what to do.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Invalid(CertificateError::KeyEncrypted) => "Remove the password: `openssl pkey -in FILE -out NEW`.",
            Self::Invalid(CertificateError::KeyMismatch) => "Put your own certificate first, and name its key.",
            Self::Invalid(_) => "Name two PEM files: the certificate followed by its chain, and the private key.",
            Self::OutOfTime(_) => "Use a certificate that is valid now, and check the clock of the peer.",
            Self::ForeignChain(_) => "Append the intermediate certificates that came with this certificate.",
            Self::Several | Self::TooLarge => "Import one certificate at a time, with only its own chain and key.",
            Self::NoRoom => "Remove certificates that you no longer need, or use files in the listeners.",
        }
    }
}

/// A certificate that was checked, and can be imported. It has no `Debug`, because it has the private key.
pub struct NewImport {
    /// Its description.
    pub certificate: ImportedCertificate,
    /// True if an authority has issued it, but no certificate of that authority follows it.
    pub lacks_chain: bool,
    pem: Zeroizing<String>,
}

impl NewImport {
    /// Checks a chain and its key, which may be in the same text.
    pub fn parse(chain: &str, key: Option<&str>, now: SystemTime) -> Result<Self, ImportError> {
        let pem = Zeroizing::new([chain, key.unwrap_or_default()].join("\n"));
        if pem.len() > PEM_BYTES_MAX {
            return Err(ImportError::TooLarge);
        }

        // Parse the texts separately, so that an error names the right file. Then parse them joined, as all peers will.
        Certificate::from_server_pem(chain.as_bytes(), key.unwrap_or(chain).as_bytes())?;
        let all = Certificate::from_server_pem(pem.as_bytes(), pem.as_bytes())?;
        let [parsed] = &all[..] else {
            return Err(ImportError::Several);
        };
        if let Some(reason) = parsed.out_of_time(now) {
            return Err(ImportError::OutOfTime(reason));
        }
        if parsed.has_foreign_chain() {
            return Err(ImportError::ForeignChain(parsed.issuer_name().unwrap_or_default()));
        }

        let certificate = ImportedCertificate {
            names: parsed.names().iter().map(ToString::to_string).collect(),
            issuer: parsed.issuer_name(),
            begins_ms: parsed.validity().begin_ms(),
            expires_ms: parsed.validity().end_ms(),
            imported_ms: 0,
        };
        let is_from_authority = parsed.issuer_key_and_serial().is_some();
        let lacks_chain = is_from_authority && read_certificates(pem.as_bytes())?.len() == 1;
        Ok(Self {
            certificate,
            lacks_chain,
            pem,
        })
    }

    /// Gives the certificate to all peers, and removes the imported ones that it replaces.
    pub async fn share(&self, shared_entries: &SharedEntries) -> Result<Delivery, ImportError> {
        let table = shared_entries.table();
        let imports = Imports::read(&table, true);
        let replaced = imports.replaced_by(&self.certificate);

        let existing_entry = table.get(&self.certificate.entry());
        let is_table_full = existing_entry.is_none() && !table.has_room();
        if is_table_full || imports.all().len() - replaced.len() >= IMPORTS_MAX {
            return Err(ImportError::NoRoom);
        }

        // The clock of this peer may be behind that of the last import.
        let after_latest_ms = imports.all().first().map_or(0, |latest| latest.imported_ms + 1);
        let imported_ms = sys::wall_now_ms().max(after_latest_ms);
        let certificate = ImportedCertificate {
            imported_ms,
            ..self.certificate.clone()
        };
        let description = serde_json::to_string(&certificate).unwrap_or_default();

        // The new entries must last as long as the entries that they overwrite. Otherwise a peer that was offline could
        // bring the old certificate back.
        let until_ms = (certificate.expires_ms + KEPT_FOR_MS).max(existing_entry.map_or(0, |secret| secret.expires_ms));
        let change = |name, value, scope| EntryChange {
            precedence: imported_ms,
            ..EntryChange::new(name, value, scope, until_ms)
        };

        let mut changes: Vec<EntryChange> = replaced.iter().flat_map(|earlier| earlier.removals(&table)).collect();
        changes.push(change(
            certificate.entry(),
            [&description, "\n", &self.pem].concat(),
            EntryScope::Saved,
        ));
        changes.push(change(certificate.status_entry(), description, EntryScope::Public));
        Ok(shared_entries.share(changes).await)
    }
}

/// Removes an imported certificate and its key from all peers.
pub async fn remove_import(shared_entries: &SharedEntries, certificate: &ImportedCertificate) -> Delivery {
    shared_entries
        .share(certificate.removals(&shared_entries.table()))
        .await
}
