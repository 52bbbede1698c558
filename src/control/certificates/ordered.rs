//! The certificates that the cluster orders, with their states and problems.
//!
//! If the authority refuses some names of a certificate, the other names form a *reduced* certificate. It has its own
//! entries and its own schedule. So a retry of the whole certificate never issues the same names again, and the
//! reduced certificate stays in use if the user removes the refused names from the catalog.

use std::sync::Arc;

use evenkeel_cluster::shared_entries::EntryTable;
use evenkeel_core::model::{Catalog, WantedCertificate};

use super::imported::Imports;
use super::schedule::{CertificateStatus, NextStep, OrderFailure};
use super::store;
use crate::problems::{HealthStatus, Problem, ProblemCode, Severity, join_names};

/// A certificate of the catalog, with its state.
#[derive(Clone, Debug)]
pub struct OrderedCertificate {
    /// The certificate in the catalog, without the names that imported certificates cover.
    pub wanted: WantedCertificate,
    /// Its state.
    pub status: CertificateStatus,
    /// The directory of the authority from which it is ordered next.
    pub directory: Arc<str>,
    /// The certificate for the other names, while the authority refuses some.
    pub(super) reduced: Option<Box<Self>>,
}

/// The reason why a certificate is late, and what users can do about it.
struct Delay<'a> {
    error: &'a str,
    advice: &'a str,
    since_ms: u64,
}

/// Lists the certificates of the catalog that have to be ordered.
pub(super) fn list(catalog: &Catalog, table: &EntryTable, imports: &Imports) -> Vec<OrderedCertificate> {
    let Some(acme) = catalog.acme() else { return Vec::new() };

    let not_imported = catalog
        .certificates()
        .iter()
        .filter_map(|wanted| wanted.without(|name| imports.covers(name)));
    not_imported
        .map(|wanted| OrderedCertificate::read(wanted, table, &acme.directory))
        .collect()
}

impl OrderedCertificate {
    /// Reads the status of a certificate. If the authority has refused some of its names, also reads the reduced
    /// certificate, which has the remaining names.
    fn read(wanted: WantedCertificate, table: &EntryTable, directory: &Arc<str>) -> Self {
        // A witness stores no certificates, only their statuses.
        let entry = store::certificate_name(&wanted);
        let status = match table.get(&entry) {
            Some(_) => store::status_of_entry(table, &entry),
            None => store::read_status(table, &entry),
        };

        let mut reduced = None;
        if let Some(failure) = status.failure_at(directory)
            && let Some(rest) = wanted.without(|name| failure.left_out.iter().any(|other| other == name.as_str()))
            && rest.names.len() < wanted.names.len()
        {
            reduced = Some(Box::new(Self::read(rest, table, directory)));
        }

        Self {
            wanted,
            status,
            directory: Arc::clone(directory),
            reduced,
        }
    }

    /// Returns this certificate, and then the reduced ones, each with fewer names than the one before.
    pub(super) fn with_reduced(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |certificate| certificate.reduced.as_deref())
    }

    /// Returns the state of the certificate that serves the names which are not left out.
    pub fn status_in_use(&self) -> &CertificateStatus {
        let statuses = self.with_reduced().map(|certificate| &certificate.status);
        statuses
            .max_by_key(|status| status.issued.as_ref().map(|issued| issued.expires_ms))
            .unwrap_or(&self.status)
    }

    /// Returns the names that the authority refuses while it accepts others.
    pub fn left_out(&self) -> Vec<String> {
        self.with_reduced()
            .filter_map(Self::failure)
            .flat_map(|failure| failure.left_out.clone())
            .collect()
    }

    /// Returns the next order, with its time in milliseconds since 1970.
    pub fn next_order(&self) -> (NextStep, u64) {
        self.status.next_order(&self.directory)
    }

    /// Returns the last attempt, if it has failed.
    pub fn failure(&self) -> Option<&OrderFailure> {
        self.status.failure_at(&self.directory)
    }

    /// Describes this certificate and the reduced ones, if they are late.
    pub(super) fn problems(&self, now_ms: u64) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut is_served = false;

        for certificate in self.with_reduced() {
            // A valid certificate also serves the names of those that follow it.
            is_served |= certificate.status.is_valid(now_ms);
            problems.extend(certificate.problem(is_served, now_ms));
        }
        problems
    }

    /// Returns a problem if the orders of this certificate fail, or if its renewal is overdue. `is_served`: clients
    /// still get a valid certificate for its names.
    fn problem(&self, is_served: bool, now_ms: u64) -> Option<Problem> {
        let Delay {
            error,
            advice,
            since_ms,
        } = self.find_delay(now_ms)?;

        let affected = match self.failure() {
            Some(failure) if !failure.left_out.is_empty() => failure.left_out.clone(),
            _ => vec![self.wanted.name().to_owned()],
        };
        let name = affected.first()?.clone();
        let names = join_names(&affected, affected.len());

        let (severity, message) = if is_served {
            let message = format!("The certificate for {names} cannot be renewed: {error}.");
            (Severity::Warning, message)
        } else {
            let message = format!("There is no valid certificate for {names}: {error}.");
            (Severity::Critical, message)
        };

        let advice = format!("{advice} To try again at once, run `evenkeel certificates renew '{name}'`.");
        Some(Problem {
            severity,
            health: (severity == Severity::Critical).then_some(HealthStatus::Degraded),
            name,
            since_ms: Some(since_ms),
            ..Problem::new(ProblemCode::CertificateLate, message, advice)
        })
    }

    /// Returns why this certificate is late; `None` if it has no serious failure and its renewal is not overdue.
    fn find_delay(&self, now_ms: u64) -> Option<Delay<'_>> {
        let overdue_since = self.status.overdue_since(now_ms);
        let has_serious_failure = self.status.late(&self.directory, now_ms).is_some();

        match self.failure() {
            Some(failure) if has_serious_failure || overdue_since.is_some() => Some(Delay {
                error: failure.error.as_str(),
                advice: failure.advice.as_str(),
                since_ms: failure.since_ms,
            }),
            Some(_) => None,
            None => overdue_since.map(|since_ms| Delay {
                error: "no peer has ordered it",
                advice: "Check the peers with listeners, and their clocks.",
                since_ms,
            }),
        }
    }
}
