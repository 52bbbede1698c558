//! Carries out the next step for a certificate, and shares its result.

use std::ops::Range;
use std::time::Duration;

use evenkeel_cluster::shared_entries::{EntryTable, SharedEntries};
use evenkeel_core::model::{AcmeAuthority, WantedCertificate};
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::tls::Certificate;
use instant_acme::{Account, CertificateIdentifier, Error, Identifier, NewOrder, Order, OrderStatus};
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use super::authority::AuthorityClient;
use super::authorization::{Authorizer, POLLING};
use super::challenges::PublishedAnswers;
use super::failure::OrderError;
use super::handle::CertificateHandle;
use super::schedule::{CertificateStatus, IssuedCertificate, NextStep, OrderFailure};
use super::store::{self, parse_certificate};

/// Maximum time for a whole order, including commands for DNS records.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Pauses between the attempts to download a certificate.
const DOWNLOAD_PAUSES: [Duration; 3] = [Duration::from_secs(2), Duration::from_secs(10), Duration::from_secs(60)];
/// Shortest wait after a certificate that was issued and cannot be used. Let's Encrypt issues five of them a week.
const AFTER_UNUSABLE_MS: u64 = 6 * 3_600 * 1_000;
/// Longest lifetime of a file that is used in place of a first order. Others were not made by certbot and the like.
const FILE_LIFETIME_MAX_MS: u64 = 100 * 24 * 3_600 * 1_000;

/// Returns a certificate from the files of the listeners that can serve for `wanted` until its renewal is due: in place
/// of a first order, or of an older certificate whose renewal has failed.
pub(super) fn find_file<'f>(
    table: &EntryTable,
    wanted: &WantedCertificate,
    files: &'f [Certificate],
    now_ms: u64,
) -> Option<&'f Certificate> {
    let current_end_ms = store::certificate_end_ms(table, wanted);
    if files.is_empty() {
        return None;
    }
    let needs_certificate = current_end_ms.is_none() || store::current_status(table, wanted).failure.is_some();
    if !needs_certificate {
        return None;
    }

    files.iter().find(|file| {
        let has_all_names = wanted.ordered_names().all(|name| file.lists_name(name.as_str()));
        let outlasts_current = current_end_ms.is_none_or(|end_ms| end_ms < file.validity().end_ms());
        has_all_names && outlasts_current && is_adoptable(file, now_ms)
    })
}

/// Returns true if a certificate looks like one from an ACME client, is not yet due for renewal, and can be shared.
fn is_adoptable(file: &Certificate, now_ms: u64) -> bool {
    let begin_ms = file.validity().begin_ms();
    let end_ms = file.validity().end_ms();
    let lifetime_ms = end_ms.saturating_sub(begin_ms);
    let renew_ms = end_ms - lifetime_ms / 3;
    if lifetime_ms > FILE_LIFETIME_MAX_MS || !(begin_ms..renew_ms).contains(&now_ms) {
        return false;
    }

    let is_from_authority = file.issuer_key_and_serial().is_some();
    is_from_authority
        && file
            .to_secret_pem()
            .is_some_and(|pem| pem.len() < 32 * 1024 && parse_certificate(pem).is_ok())
}

/// Shares the certificate of a file as if it had been ordered.
pub(super) async fn adopt_file(shared_entries: &SharedEntries, wanted: &WantedCertificate, file: &Certificate) {
    let period = file.validity().begin_ms()..file.validity().end_ms();
    let issued = Some(IssuedCertificate::new(
        None,
        file.issuer_name(),
        period,
        &mut Rng::new(),
    ));
    let status = CertificateStatus { issued, failure: None };
    store::write_certificate(
        shared_entries,
        wanted,
        file.to_secret_pem().unwrap_or_default(),
        &status,
    )
    .await;
    tracing::info!(
        certificate = wanted.name(),
        "The certificate in the file of a listener is used until its renewal"
    );
}

/// Orders a certificate, or asks when to renew it, unless another peer has done that meanwhile. Steps that run at
/// the same time have different numbers in `slot`.
pub(super) async fn perform_step(
    handle: &CertificateHandle,
    acme: &AcmeAuthority,
    wanted: &WantedCertificate,
    slot: usize,
) {
    let shared_entries = &handle.shared_entries;
    shared_entries.exchange_with_all().await;
    let table = shared_entries.table();
    let status = store::current_status(&table, wanted);
    let (step, due_ms) = status.next_step(&acme.directory);
    if due_ms > sys::wall_now_ms() {
        return;
    }

    let current = table
        .get(&store::certificate_name(wanted))
        .and_then(|secret| parse_certificate(&secret.value).ok());
    let key_and_serial = current.and_then(|current| current.issuer_key_and_serial());
    let current_id =
        key_and_serial.map(|[key, serial]| CertificateIdentifier::new(key.to_vec().into(), serial.to_vec().into()));
    let mut task = CertificateTask {
        handle,
        acme,
        wanted,
        client: AuthorityClient::new(handle, acme),
        status,
        current_id,
        slot,
    };

    match step {
        NextStep::Ask => task.ask_for_renewal_time().await,
        NextStep::Renew => task.order().await,
        // An authority may refuse to replace a certificate, so only the first attempt names it.
        NextStep::Order | NextStep::Retry => {
            task.current_id = None;
            task.order().await;
        }
    }
}

struct CertificateTask<'t> {
    handle: &'t CertificateHandle,
    acme: &'t AcmeAuthority,
    wanted: &'t WantedCertificate,
    client: AuthorityClient,
    status: CertificateStatus,
    /// The current certificate, as the authority knows it.
    current_id: Option<CertificateIdentifier<'static>>,
    slot: usize,
}

impl CertificateTask<'_> {
    /// Asks for renewal information (RFC 9773). Without any, the time of the renewal stays.
    async fn ask_for_renewal_time(self) {
        let suggestion = self.fetch_suggestion().await;
        // A user may have asked for a renewal meanwhile.
        let mut status = store::current_status(&self.handle.shared_entries.table(), self.wanted);
        let now_ms = sys::wall_now_ms();
        if let Some(issued) = &mut status.issued {
            let suggestion = if issued.renew_ms > now_ms { suggestion } else { None };
            issued.follow_suggestion(suggestion, now_ms, &mut Rng::new());
        }
        store::write_status(&self.handle.shared_entries, self.wanted, &status).await;
    }

    async fn fetch_suggestion(&self) -> Option<(Range<u64>, u64)> {
        let account = self.client.account(self.handle).await.ok()?;
        let (information, again) = account.renewal_info(self.current_id.as_ref()?).await.ok()?;
        let window = information.suggested_window;
        let [start, end] =
            [window.start, window.end].map(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok());
        Some((start?..end?, again.as_millis().try_into().ok()?))
    }

    async fn order(self) {
        let Self { acme, wanted, .. } = self;
        tracing::info!(
            certificate = wanted.name(),
            directory = &*acme.directory,
            "Ordering a certificate"
        );

        let failures = self
            .status
            .failure_at(&acme.directory)
            .map_or(0, |failure| failure.count);
        let mut authorizer = Authorizer::new(wanted, (self.handle.listeners)(), failures);
        let mut answers = PublishedAnswers::new(self.handle, acme.dns_command.as_ref(), &format!("order{}", self.slot));
        let obtaining = self.obtain(&mut authorizer, &mut answers);
        let result = timeout(ORDER_TIMEOUT, obtaining)
            .await
            .unwrap_or(Err(OrderError::TimedOut));

        match result {
            Ok((pem, certificate)) => self.record_success(&pem, &certificate).await,
            Err(error) => self.record_failure(error, &authorizer).await,
        }
        answers.withdraw().await;
    }

    async fn record_success(&self, pem: &str, certificate: &Certificate) {
        let period = sys::wall_now_ms()..certificate.validity().end_ms();
        let issuer = certificate.issuer_name();
        let issued = IssuedCertificate::new(Some(&self.acme.directory), issuer, period, &mut Rng::new());
        let status = CertificateStatus {
            issued: Some(issued),
            failure: None,
        };

        store::write_certificate(&self.handle.shared_entries, self.wanted, pem, &status).await;
        tracing::info!(
            certificate = self.wanted.name(),
            "The authority has issued a certificate"
        );
    }

    async fn record_failure(&self, error: OrderError, authorizer: &Authorizer<'_>) {
        let shared_entries = &self.handle.shared_entries;
        let now_ms = sys::wall_now_ms();
        let mut rng = Rng::new();

        let failure = OrderFailure {
            directory: self.acme.directory.to_string(),
            error: error.to_string(),
            advice: error.advice().to_owned(),
            retry_ms: if matches!(error, OrderError::Unusable(_)) {
                now_ms + AFTER_UNUSABLE_MS
            } else {
                0
            },
            not_before_ms: self.client.not_before_ms(),
            left_out: self.names_to_leave_out(authorizer, &error),
            ..OrderFailure::default()
        };
        let advice = &failure.advice;
        tracing::warn!(certificate = self.wanted.name(), %error, "The order of a certificate failed. {advice}");

        let mut status = store::current_status(&shared_entries.table(), self.wanted);
        // Another peer may have got the certificate meanwhile.
        let issued_at_ms = |status: &CertificateStatus| status.issued.as_ref().map(|issued| issued.at_ms);
        if issued_at_ms(&status) == issued_at_ms(&self.status) {
            status.fail(failure, now_ms, &mut rng);
            store::write_status(shared_entries, self.wanted, &status).await;
        }
    }

    /// Returns the names that have made the order fail; none if that leaves no name to order.
    fn names_to_leave_out(&self, authorizer: &Authorizer<'_>, error: &OrderError) -> Vec<String> {
        let names = self.wanted.ordered_names().map(ToString::to_string);
        let refused: Vec<String> = names
            .filter(|name| authorizer.has_failed(name) || error.rejects_name(name))
            .collect();
        if refused.len() < self.wanted.names.len() {
            refused
        } else {
            Vec::new()
        }
    }

    /// Returns a new certificate, and its chain and key in PEM.
    async fn obtain(
        &self,
        authorizer: &mut Authorizer<'_>,
        answers: &mut PublishedAnswers<'_>,
    ) -> Result<(Zeroizing<String>, Certificate), OrderError> {
        let account = self.client.account(self.handle).await?;
        let created = self.new_order(&account).await;
        if created.as_ref().is_err_and(OrderError::is_about_account) {
            self.client.forget_account(self.handle, &account).await;
        }

        let mut order = created?;
        if order.state().status != OrderStatus::Ready {
            authorizer.authorize(&mut order, answers).await?;
        }

        let key = Zeroizing::new(order.finalize().await?);
        let pem = Zeroizing::new(format!("{}\n{}", download(&mut order).await?, *key));
        let certificate = parse_certificate(&pem).map_err(OrderError::Unusable)?;

        for name in self.wanted.ordered_names() {
            if !certificate.lists_name(name.as_str()) {
                return Err(OrderError::Unusable(format!("it lacks the name {name}")));
            }
        }
        if certificate.validity().end_ms() <= sys::wall_now_ms() {
            let reason = "it has expired, or the clock of this peer is wrong";
            return Err(OrderError::Unusable(reason.to_owned()));
        }
        Ok((pem, certificate))
    }

    /// Creates an order that is marked as the replacement of the current certificate (RFC 9773). Falls back to a plain
    /// order if that certificate came from a file, or if the authority does not accept the replacement.
    async fn new_order(&self, account: &Account) -> Result<Order, OrderError> {
        let names: Vec<Identifier> = self
            .wanted
            .ordered_names()
            .map(|name| Identifier::Dns(name.to_string()))
            .collect();
        let was_current_ordered = self
            .status
            .issued
            .as_ref()
            .is_some_and(|issued| issued.directory.is_some());

        if was_current_ordered && let Some(id) = self.current_id.clone() {
            let replacement = account.new_order(&NewOrder::new(&names).replaces(id)).await;
            match replacement.map_err(OrderError::from) {
                Err(OrderError::Authority(Error::Unsupported(_))) => {}
                // The certificate may be that of an earlier account, or may be replaced already.
                Err(error) if error.is_refusal() => {}
                result => return result,
            }
        }

        Ok(account.new_order(&NewOrder::new(&names)).await?)
    }
}

/// Fetches the certificate of a finalized order. Another order would count against a limit of the authority.
async fn download(order: &mut Order) -> Result<String, OrderError> {
    for pause in DOWNLOAD_PAUSES {
        match order.poll_certificate(&POLLING).await {
            Ok(pem) => return Ok(pem),
            Err(_) => sleep(pause).await,
        }
    }
    order
        .poll_certificate(&POLLING)
        .await
        .map_err(|error| OrderError::Unusable(OrderError::from(error).to_string()))
}
