//! Access to the ordered certificates for the API, for alerts, and for the start of a peer.

use std::sync::Arc;

use evenkeel_cluster::secrets::{Delivery, SecretScope, Secrets};
use evenkeel_core::model::WantedCertificate;
use evenkeel_core::sys;
use evenkeel_core::sys::command::Commands;
use evenkeel_core::tls::{Certificate, NodeTlsCell};

use super::install::Installer;
use super::schedule::{CertificateStatus, NextStep, OrderFailure};
use super::store::{self, AccountBinding};
use crate::problems::{HealthStatus, Problem, ProblemCode, Severity};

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

/// Access to the certificates that the cluster orders.
#[derive(Clone)]
pub struct CertificateHandle {
    /// The shared secrets, which have the certificates.
    pub secrets: Secrets,
    /// TLS for connections to the authority.
    pub(super) tls: NodeTlsCell,
    /// The commands of this peer, one of which may write DNS records.
    pub(super) commands: Commands,
    pub(super) listeners: Arc<dyn Fn() -> ListenerFacts + Send + Sync>,
    pub(super) installer: Installer,
}

impl std::fmt::Debug for CertificateHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertificateHandle").field("secrets", &self.secrets).finish_non_exhaustive()
    }
}

/// A certificate of the catalog, with its state.
#[derive(Clone, Debug)]
pub struct OrderedCertificate {
    /// The certificate in the catalog.
    pub wanted: WantedCertificate,
    /// Its state.
    pub status: CertificateStatus,
    /// The directory of the authority from which it is ordered next.
    pub directory: Arc<str>,
}

impl OrderedCertificate {
    /// Returns the next order, with its time in milliseconds since 1970.
    pub fn next_order(&self) -> (NextStep, u64) {
        self.status.next_order(&self.directory)
    }

    /// Returns the last attempt, if it has failed.
    pub fn failure(&self) -> Option<&OrderFailure> {
        self.status.failure_at(&self.directory)
    }

    /// Describes the certificate if it is late.
    pub fn problem(&self, now_ms: u64) -> Option<Problem> {
        let overdue_since = self.status.overdue_since(now_ms);
        let failure = self.status.late(&self.directory, now_ms).or(overdue_since.and(self.failure()));
        let (error, advice, since_ms) = match failure {
            Some(failure) => (failure.error.as_str(), failure.advice.as_str(), failure.since_ms),
            None => ("no peer has ordered it", "Check the peers with listeners, and their clocks.", overdue_since?),
        };
        let name = self.wanted.name().to_owned();
        let (severity, message) = match self.status.is_valid(now_ms) {
            true => (Severity::Warning, format!("The certificate for {name} cannot be renewed: {error}.")),
            false => (Severity::Critical, format!("There is no valid certificate for {name}: {error}.")),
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
}

impl CertificateHandle {
    /// Creates the handle. The function `listeners` describes the current listeners of this peer.
    pub fn new(
        secrets: Secrets,
        tls: NodeTlsCell,
        commands: Commands,
        listeners: Arc<dyn Fn() -> ListenerFacts + Send + Sync>,
    ) -> Self {
        Self { secrets, tls, commands, listeners, installer: Installer::default() }
    }

    /// Lists the certificates of the catalog.
    pub fn list(&self) -> Vec<OrderedCertificate> {
        let (state, table) = (self.secrets.context().state.load(), self.secrets.table());
        let Some(acme) = state.applied.catalog.acme() else { return Vec::new() };
        let with_status = |wanted: &WantedCertificate| OrderedCertificate {
            wanted: wanted.clone(),
            status: match store::certificate_end_ms(&table, wanted) {
                Some(_) => store::current_status(&table, wanted),
                None => store::read_status(&table, wanted),
            },
            directory: Arc::clone(&acme.directory),
        };
        state.applied.catalog.certificates().iter().map(with_status).collect()
    }

    /// Describes the certificates that are late.
    pub fn problems(&self, now_ms: u64) -> Vec<Problem> {
        let no_room = (!self.secrets.table().has_room()).then(|| {
            let message = "No certificates for new names are ordered, because the peers keep too many earlier ones.";
            let advice =
                "Use earlier lists of names again, or wait: certificates are removed 30 days after they expire.";
            Problem::new(ProblemCode::CertificateLate, message.to_owned(), advice.to_owned())
        });
        self.list().iter().filter_map(|certificate| certificate.problem(now_ms)).chain(no_room).collect()
    }

    /// Orders a certificate as soon as the authority allows it.
    pub async fn hurry(&self, certificate: &mut OrderedCertificate) {
        certificate.status.hurry(sys::wall_now_ms());
        store::write_status(&self.secrets, &certificate.wanted, &certificate.status).await;
    }

    /// Shares the key for new accounts, and repeats the orders that have failed.
    pub async fn bind_account(&self, binding: &AccountBinding) -> Delivery {
        let delivery = store::write(&self.secrets, store::BINDING, binding, (SecretScope::Saved, u64::MAX)).await;
        for mut certificate in self.list().into_iter().filter(|certificate| certificate.failure().is_some()) {
            self.hurry(&mut certificate).await;
        }
        delivery
    }

    /// Returns true if a listener has TLS, but neither files nor the catalog of this peer name a certificate.
    pub fn lacks_certificates(&self) -> bool {
        let listeners = (self.listeners)();
        listeners.has_tls && listeners.certificates.is_empty() && self.list().is_empty()
    }

    /// Gives the listeners of a starting peer their certificates: the saved ones, and the newer ones of other peers.
    pub async fn prepare_listeners(&self) {
        let context = self.secrets.context();
        if context.state.load().applied.catalog.certificates().is_empty() {
            return;
        }
        self.installer.install(&self.secrets).await;
        // The leader can be known before gossip has made it a member.
        context.state.wait_for(|state| state.leader().is_none_or(|leader| state.members.contains(leader))).await;
        self.secrets.exchange_with_all().await;
        self.installer.install(&self.secrets).await;
    }
}
