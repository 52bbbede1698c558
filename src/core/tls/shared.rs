//! The TLS state that the cluster gives to the listeners of a peer: ordered certificates, answers to challenges, and
//! keys for session tickets. The control plane writes them, and workers read them without a lock.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

use super::certificate::Certificate;
use super::challenge::{CHALLENGE_PATH, ChallengeAnswers};
use super::tickets::TicketKeys;
use super::validity::CertificateList;

/// The TLS state that all peers share. All clones share it too.
#[derive(Clone, Debug, Default)]
pub struct SharedTls {
    pub(super) certificates: Arc<ArcSwap<Vec<Certificate>>>,
    challenges: Arc<ArcSwap<ChallengeAnswers>>,
    /// The periods of the imported certificates, for alerts. A peer without listeners knows them too.
    pub imported: CertificateList,
    /// The keys for session tickets.
    pub tickets: TicketKeys,
}

impl SharedTls {
    /// Replaces the ordered and imported certificates. Of several for the same name, clients get the first.
    pub fn set_certificates(&self, certificates: Vec<Certificate>) {
        let current = self.certificates.load();
        let has_same_keys = current
            .iter()
            .map(Certificate::digest)
            .eq(certificates.iter().map(Certificate::digest));
        let has_same_names = current
            .iter()
            .map(Certificate::names)
            .eq(certificates.iter().map(Certificate::names));

        // Listeners rebuild their configurations after each change.
        if !has_same_keys || !has_same_names {
            self.certificates.store(Arc::new(certificates));
        }
    }

    /// Returns the ordered and imported certificates.
    pub fn certificates(&self) -> Arc<Vec<Certificate>> {
        self.certificates.load_full()
    }

    /// Replaces the answers to challenges.
    pub fn set_challenges(&self, answers: ChallengeAnswers) {
        self.challenges.store(Arc::new(answers));
    }

    /// Returns the body of the response if `target` is the path of a challenge of a running order.
    pub fn answer_to_request(&self, target: &[u8]) -> Option<String> {
        let token = target.strip_prefix(CHALLENGE_PATH.as_bytes())?;
        self.challenges().for_http(token).map(str::to_owned)
    }

    /// Returns the answers to the challenges of running orders.
    pub fn challenges(&self) -> Guard<Arc<ChallengeAnswers>> {
        self.challenges.load()
    }
}
