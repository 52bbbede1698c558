//! Access to the certificates of the cluster for the API, for alerts, and for the start of a peer.

use std::collections::BTreeSet;
use std::sync::Arc;

use evenkeel_cluster::shared_entries::{Delivery, EntryScope, SharedEntries};
use evenkeel_core::sys;
use evenkeel_core::sys::command::Commands;
use evenkeel_core::tls::{Certificate, NodeTlsCell};
use tokio::sync::Mutex;

use super::imported::Imports;
use super::install::Installer;
use super::ordered::{self, OrderedCertificate};
use super::store::{self, AccountBinding};
use crate::problems::{Problem, ProblemCode, join_names};

/// The properties of a peer's listeners that matter for orders.
#[derive(Debug, Default)]
pub struct ListenerFacts {
    /// True if a listener speaks HTTP without TLS.
    pub has_http: bool,
    /// True if a listener has TLS.
    pub has_tls: bool,
    /// The certificates in the files of the listeners.
    pub certificates: Vec<Certificate>,
}

/// Access to the certificates that the cluster orders or has imported.
#[derive(Clone)]
pub struct CertificateHandle {
    /// The shared entries, which have the certificates.
    pub shared_entries: SharedEntries,
    /// TLS for connections to the authority.
    pub(super) tls: NodeTlsCell,
    /// The commands of this peer, one of which may write DNS records.
    pub(super) commands: Commands,
    pub(super) listeners: Arc<dyn Fn() -> ListenerFacts + Send + Sync>,
    pub(super) installer: Installer,
    /// Held while the account is created or forgotten, so that concurrent orders share one account.
    pub(super) account_lock: Arc<Mutex<()>>,
}

impl std::fmt::Debug for CertificateHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertificateHandle")
            .field("shared_entries", &self.shared_entries)
            .finish_non_exhaustive()
    }
}

impl CertificateHandle {
    /// Creates the handle. The function `listeners` describes the current listeners of this peer.
    pub fn new(
        shared_entries: SharedEntries,
        tls: NodeTlsCell,
        commands: Commands,
        listeners: Arc<dyn Fn() -> ListenerFacts + Send + Sync>,
    ) -> Self {
        Self {
            shared_entries,
            tls,
            commands,
            listeners,
            installer: Installer::default(),
            account_lock: Arc::default(),
        }
    }

    /// Lists the certificates of the catalog, except those that imported ones replace.
    pub fn list(&self) -> Vec<OrderedCertificate> {
        let state = self.shared_entries.context().state.load();
        ordered::list(&state.applied.catalog, &self.shared_entries.table(), &self.imports())
    }

    /// Returns the imported certificates.
    pub fn imports(&self) -> Imports {
        Imports::read(&self.shared_entries.table(), self.shared_entries.is_kept_here())
    }

    /// Describes the certificates that are late or have expired.
    pub fn problems(&self, now_ms: u64) -> Vec<Problem> {
        let mut problems = Vec::new();
        for ordered in self.list() {
            problems.extend(ordered.problems(now_ms));
        }

        if !self.shared_entries.table().has_room() {
            let message = "No certificates for new names are ordered, because the peers keep too many earlier ones.";
            let advice = "Use earlier lists of names again, or wait: unused certificates are removed after an hour, \
                and removed imports 30 days after they expire.";
            problems.push(Problem::new(
                ProblemCode::CertificateLate,
                message.to_owned(),
                advice.to_owned(),
            ));
        }

        problems.extend(self.imports().problems(now_ms));
        problems.extend(self.expired_files(now_ms));
        problems
    }

    /// Describes the expired certificates that clients get from the files of this peer.
    fn expired_files(&self, now_ms: u64) -> Option<Problem> {
        let files = (self.listeners)().certificates;
        let has_expired = |certificate: &Certificate| certificate.validity().end_ms() < now_ms;
        let expired = files.iter().filter(|file| has_expired(file));

        // Clients get the first certificate with a name, and those of the cluster come before the files.
        let of_cluster = self.shared_entries.context().tls.certificates();
        let mut names = BTreeSet::new();
        for name in expired.flat_map(Certificate::names) {
            let served = of_cluster
                .iter()
                .chain(&files)
                .find(|certificate| certificate.names().contains(name));
            if served.is_some_and(has_expired) {
                names.insert(name.to_string());
            }
        }
        if names.is_empty() {
            return None;
        }

        let names = join_names(&names, names.len());
        let message = format!("The certificate file for {names} has expired, so clients reject it.");
        Some(Problem::new(
            ProblemCode::CertificateExpired,
            message,
            "Replace the file, or remove it from the listener.",
        ))
    }

    /// Orders a certificate as soon as the authority allows it.
    pub async fn hurry(&self, certificate: &mut OrderedCertificate) {
        let mut next = Some(certificate);
        while let Some(certificate) = next {
            certificate.status.hurry(sys::wall_now_ms());
            store::write_status(&self.shared_entries, &certificate.wanted, &certificate.status).await;

            // Another attempt for a refused name must not issue the other names again.
            next = certificate
                .reduced
                .as_deref_mut()
                .filter(|reduced| reduced.failure().is_some());
        }
    }

    /// Shares the key for new accounts, and repeats the orders that have failed.
    pub async fn bind_account(&self, binding: &AccountBinding) -> Delivery {
        let delivery = store::write(
            &self.shared_entries,
            store::BINDING,
            binding,
            EntryScope::Saved,
            u64::MAX,
        )
        .await;
        for mut certificate in self.list() {
            if certificate.failure().is_some() {
                self.hurry(&mut certificate).await;
            }
        }
        delivery
    }

    /// Returns true if a listener has TLS, but this peer knows of no certificate for it.
    pub fn lacks_certificates(&self) -> bool {
        let listeners = (self.listeners)();
        listeners.has_tls
            && listeners.certificates.is_empty()
            && self.list().is_empty()
            && self.imports().all().is_empty()
    }

    /// Gives the listeners of a starting peer their certificates: the saved ones, and the newer ones of other peers.
    pub async fn prepare_listeners(&self) {
        let context = self.shared_entries.context();
        // The catalog does not tell whether there are imported certificates.
        if context.state.load().applied.catalog.certificates().is_empty() && !(self.listeners)().has_tls {
            return;
        }
        self.installer.install(&self.shared_entries).await;
        // The leader can be known before gossip has made it a member.
        context
            .state
            .wait_for(|state| state.leader().is_none_or(|leader| state.members.contains(leader)))
            .await;
        self.shared_entries.exchange_with_all().await;
        self.installer.install(&self.shared_entries).await;
    }
}
