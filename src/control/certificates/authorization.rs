//! Proves the names of an order to the authority, and finds out which of them fail.

use std::time::{Duration, Instant};

use evenkeel_core::model::{ChallengeKind, WantedCertificate};
use evenkeel_core::sys;
use evenkeel_core::tls::Challenge;
use instant_acme::{
    AuthorizationHandle, AuthorizationState, AuthorizationStatus, ChallengeType, Error, Order, OrderStatus, RetryPolicy,
};
use tokio::time::sleep;

use super::challenges::PublishedAnswers;
use super::failure::OrderError;
use super::handle::ListenerFacts;
use super::schedule::choose_challenge;

/// Pauses between the requests for the state of an order.
pub(super) const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(3 * 60));
/// Time for the other validations of an order after one has failed, and the pause between two requests for a result.
const SETTLED_WITHIN: Duration = Duration::from_secs(15);
const SETTLE_PAUSE: Duration = Duration::from_secs(1);

/// Proves the names of one order.
pub(super) struct Authorizer<'a> {
    wanted: &'a WantedCertificate,
    listeners: ListenerFacts,
    /// Number of orders that have failed before this one.
    failures: u32,
    failed_names: Vec<String>,
    /// The error of the first of these names.
    first_error: Option<OrderError>,
}

impl<'a> Authorizer<'a> {
    pub(super) fn new(wanted: &'a WantedCertificate, listeners: ListenerFacts, failures: u32) -> Self {
        Self {
            wanted,
            listeners,
            failures,
            failed_names: Vec::new(),
            first_error: None,
        }
    }

    /// Returns true if this name could not be proved.
    pub(super) fn has_failed(&self, name: &str) -> bool {
        self.failed_names.iter().any(|failed| failed.eq_ignore_ascii_case(name))
    }

    /// Proves the names for which the authority has no valid proof yet.
    pub(super) async fn authorize(
        &mut self,
        order: &mut Order,
        answers: &mut PublishedAnswers<'_>,
    ) -> Result<(), OrderError> {
        let challenges = self.collect_challenges(order).await?;

        // A peer that does not confirm the answers must not prevent a renewal. But if a name fails later, that peer is
        // the likely cause, so its error is returned in place of the error of the name.
        let silent_peer_error = match answers.publish(challenges).await {
            Ok(()) => None,
            Err(error @ OrderError::SilentPeer(_)) => Some(error),
            Err(error) => {
                self.record_missing_records(&answers.failed_hosts);
                return Err(error);
            }
        };

        self.start_validations(order).await?;

        let Err(order_error) = self.wait_until_ready(order).await else {
            return Ok(());
        };

        // The order itself does not say which names have failed, and why.
        self.collect_failures(order).await?;
        match self.first_error.take() {
            Some(name_error) => Err(silent_peer_error.unwrap_or(name_error)),
            None => Err(order_error.into()),
        }
    }

    /// Waits until the authority has validated all names of the order. Fails at once if a name has already failed.
    async fn wait_until_ready(&self, order: &mut Order) -> Result<(), Error> {
        let invalid_order = || Error::Other("the order is invalid".into());
        if !self.failed_names.is_empty() {
            return Err(invalid_order());
        }

        match order.poll_ready(&POLLING).await? {
            OrderStatus::Ready => Ok(()),
            _ => Err(invalid_order()),
        }
    }

    /// Returns a challenge for each name whose authorization is pending. Fails if the authority asks about a name that
    /// was not ordered, or does not offer the chosen kind of challenge.
    async fn collect_challenges(&mut self, order: &mut Order) -> Result<Vec<Challenge>, OrderError> {
        let mut challenges = Vec::new();
        let mut authorizations = order.authorizations();

        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }

            let name = authorization.identifier().to_string();
            let host = name.trim_start_matches("*.").to_ascii_lowercase();
            if !self.wanted.names.iter().any(|wanted| wanted.host() == host) {
                return Err(OrderError::NotOffered(self.wanted.name().to_owned()));
            }

            let kind = self.kind_for(&authorization);
            match authorization.challenge(challenge_type(kind)) {
                Some(challenge) => {
                    let key_authorization = challenge.key_authorization().as_str().to_owned();
                    challenges.push(Challenge {
                        kind,
                        host,
                        key_authorization,
                    });
                }
                None => self.record_failure(name.clone(), OrderError::NotOffered(name)),
            }
        }

        match self.first_error.take() {
            Some(error) => Err(error),
            None => Ok(challenges),
        }
    }

    /// Tells the authority that all peers have the answers.
    async fn start_validations(&mut self, order: &mut Order) -> Result<(), OrderError> {
        let mut authorizations = order.authorizations();

        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }

            let name = authorization.identifier().to_string();
            let kind = self.kind_for(&authorization);
            let Some(mut challenge) = authorization.challenge(challenge_type(kind)) else {
                continue;
            };

            // Some authorities validate before they respond.
            let started = challenge.set_ready().await;
            match started.map_err(|error| challenge_error(kind, error)) {
                Ok(()) => {}
                Err(error) if error.is_refusal() => self.record_failure(name, error),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits for the result of each name, and records the names that fail. An order fails as soon as one name fails,
    /// while other names may still be pending. Finding all bad names now saves a failed order for each of them.
    async fn collect_failures(&mut self, order: &mut Order) -> Result<(), OrderError> {
        let deadline = sys::now() + SETTLED_WITHIN;
        let mut authorizations = order.authorizations();

        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            let name = authorization.identifier().to_string();
            if self.has_failed(&name) {
                continue;
            }

            if let Some(error) = self.poll_for_challenge_error(&mut authorization, deadline).await? {
                self.record_failure(name, error);
            }
        }
        Ok(())
    }

    /// Waits for the validation of one name, and returns the error of its challenge. Returns `None` if the validation
    /// ends without such an error, or is still pending at `deadline`. Fails if a request to the authority fails.
    async fn poll_for_challenge_error(
        &self,
        authorization: &mut AuthorizationHandle<'_>,
        deadline: Instant,
    ) -> Result<Option<OrderError>, Error> {
        loop {
            let state = authorization.refresh().await?;
            if state.status == AuthorizationStatus::Valid {
                return Ok(None);
            }
            if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.clone()) {
                return Ok(Some(OrderError::Challenge(self.kind_for(state), problem.into())));
            }
            if state.status != AuthorizationStatus::Pending || sys::now() >= deadline {
                return Ok(None);
            }
            sleep(SETTLE_PAUSE).await;
        }
    }

    fn record_missing_records(&mut self, hosts: &[String]) {
        for name in &self.wanted.names {
            if self.wanted.uses_dns(name) && hosts.iter().any(|host| host == name.host()) {
                self.failed_names.push(name.to_string());
            }
        }
    }

    fn record_failure(&mut self, name: String, error: OrderError) {
        self.failed_names.push(name);
        self.first_error.get_or_insert(error);
    }

    fn kind_for(&self, state: &AuthorizationState) -> ChallengeKind {
        if state.wildcard {
            return ChallengeKind::Dns;
        }

        let is_offered = |kind| {
            state
                .challenges
                .iter()
                .any(|offered| offered.r#type == challenge_type(kind))
        };
        let by_turn = choose_challenge(
            self.listeners.has_http,
            self.listeners.has_tls,
            self.failures,
            is_offered,
        );
        self.wanted.challenge.unwrap_or(by_turn)
    }
}

fn challenge_type(kind: ChallengeKind) -> ChallengeType {
    match kind {
        ChallengeKind::Http => ChallengeType::Http01,
        ChallengeKind::TlsAlpn => ChallengeType::TlsAlpn01,
        ChallengeKind::Dns => ChallengeType::Dns01,
    }
}

/// Classifies an error of the request that starts a validation.
fn challenge_error(kind: ChallengeKind, error: Error) -> OrderError {
    if matches!(error, Error::Api(_)) {
        OrderError::Challenge(kind, error)
    } else {
        error.into()
    }
}
