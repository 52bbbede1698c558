//! Publishes the answers to challenges: on all peers, or with a command at another DNS server.

use std::time::Duration;

use evenkeel_cluster::shared_entries::EntryScope;
use evenkeel_core::model::{ChallengeKind, CommandName};
use evenkeel_core::sys;
use evenkeel_core::tls::Challenge;
use serde_json::json;
use tokio::time::sleep;

use super::failure::OrderError;
use super::handle::CertificateHandle;
use super::store::{self, CHALLENGES_PREFIX};

/// Time after which peers forget answers that were not withdrawn, because the peer that ordered has stopped.
const ANSWERED_FOR_MS: u64 = 15 * 60 * 1_000;
/// Time that a peer takes at most to pass a received answer on to its listeners.
const INSTALLED_WITHIN: Duration = Duration::from_millis(250);
/// Time that a peer has to confirm an answer. Gossip finds a dead one earlier.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(10);

/// The answers that one order or check has published.
pub(super) struct PublishedAnswers<'h> {
    handle: &'h CertificateHandle,
    dns_command: Option<&'h CommandName>,
    /// Name of the entry in the shared table.
    name: String,
    challenges: Vec<Challenge>,
    /// The hosts whose records the command could not add.
    pub(super) failed_hosts: Vec<String>,
}

impl<'h> PublishedAnswers<'h> {
    /// Begins without answers. `purpose` tells them from those of other work of this peer.
    pub(super) fn new(handle: &'h CertificateHandle, dns_command: Option<&'h CommandName>, purpose: &str) -> Self {
        let name = format!(
            "{CHALLENGES_PREFIX}{purpose}-{}",
            handle.shared_entries.context().own.id
        );
        Self {
            handle,
            dns_command,
            name,
            challenges: Vec::new(),
            failed_hosts: Vec::new(),
        }
    }

    /// Shares the answers to these challenges, and repeats that until all living peers have confirmed them, because the
    /// authority may ask any peer. Fails if a peer is still silent at the deadline.
    pub(super) async fn publish(&mut self, challenges: Vec<Challenge>) -> Result<(), OrderError> {
        self.challenges = challenges;
        self.add_dns_records().await?;

        let expires_ms = sys::wall_now_ms() + ANSWERED_FOR_MS;
        let deadline = sys::now() + CONFIRMED_WITHIN;
        loop {
            let silent_peers = store::write(
                &self.handle.shared_entries,
                &self.name,
                &self.challenges,
                EntryScope::Memory,
                expires_ms,
            )
            .await
            .silent;
            sleep(INSTALLED_WITHIN).await;

            let state = self.handle.shared_entries.context().state.load();
            let Some(silent_member) = silent_peers.into_iter().find(|peer| state.members.contains(peer)) else {
                return Ok(());
            };
            if sys::now() >= deadline {
                return Err(OrderError::SilentPeer(silent_member));
            }
        }
    }

    /// Ends the answers.
    pub(super) async fn withdraw(self) {
        if self.challenges.is_empty() {
            return;
        }
        let expires_ms = sys::wall_now_ms() + ANSWERED_FOR_MS;
        store::write(
            &self.handle.shared_entries,
            &self.name,
            &[(); 0],
            EntryScope::Memory,
            expires_ms,
        )
        .await;
        for challenge in &self.challenges {
            if let Err(error) = self.run_dns_command("remove", challenge).await {
                tracing::warn!(%error, host = challenge.host, "Cannot remove the TXT record of a challenge");
            }
        }
    }

    /// Tries all records, because the provider may lack only some of the zones. Returns the first error.
    async fn add_dns_records(&mut self) -> Result<(), OrderError> {
        let mut first_error = None;

        for challenge in &self.challenges {
            if let Err(error) = self.run_dns_command("add", challenge).await {
                self.failed_hosts.push(challenge.host.clone());
                first_error.get_or_insert(error);
            }
        }
        first_error.map_or(Ok(()), Err)
    }

    async fn run_dns_command(&self, action: &str, challenge: &Challenge) -> Result<(), OrderError> {
        let Some(name) = self.dns_command else { return Ok(()) };
        if challenge.kind != ChallengeKind::Dns {
            return Ok(());
        }

        let failed = |why: String| OrderError::DnsCommand(name.clone(), why);
        let command = self
            .handle
            .commands
            .get(name.as_str())
            .ok_or_else(|| failed("this peer has none".to_owned()))?;

        let record = format!("_acme-challenge.{}", challenge.host);
        let value = challenge.dns_value();
        let input = json!({ "action": action, "name": record, "value": value }).to_string();
        let variables = [
            ("EVENKEEL_ACTION", action),
            ("EVENKEEL_NAME", &record),
            ("EVENKEEL_VALUE", &value),
        ];

        let result = command
            .run_with(input.into(), &variables)
            .await
            .map_err(|error| failed(error.to_string()))?;
        if !result.status.success() {
            // The output may contain secrets, and the error of an order goes to all users and to receivers of alerts.
            tracing::warn!(command = %name, output = result.last_stderr_line(), "The command for DNS records failed");
            return Err(failed(result.status.to_string()));
        }
        Ok(())
    }
}
