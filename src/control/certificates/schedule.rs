//! Decides which peer orders, and when a certificate is ordered, renewed or tried again. Pure. Times are milliseconds
//! since 1970, because other peers continue with them.

use std::ops::Range;

use evenkeel_core::model::{ChallengeKind, PeerId};
use evenkeel_core::sys::Rng;
use serde::{Deserialize, Serialize};

const SECOND_MS: u64 = 1_000;
const HOUR_MS: u64 = 3_600 * SECOND_MS;
/// Waiting time after the first failure. Each further one multiplies it by [`RETRY_FACTOR`], which makes five attempts
/// in the first quarter of an hour: as many failed validations as Let's Encrypt allows at once.
const RETRY_FIRST_MS: u64 = 10 * SECOND_MS;
const RETRY_FACTOR: u64 = 4;
const RETRY_MAX_MS: u64 = 6 * HOUR_MS;
/// Longest wait that an authority can ask for. Limits of Let's Encrypt last for a week.
const RETRY_AFTER_MAX_MS: u64 = 7 * 24 * HOUR_MS;
/// Limits of the time between two requests for renewal information (RFC 9773 section 4.3.2).
const ASK_AGAIN_MS: Range<u64> = 60 * SECOND_MS..24 * HOUR_MS;
/// Time after which an authority without renewal information is asked again.
const ASK_AGAIN_DEFAULT_MS: u64 = 6 * HOUR_MS;
/// Difference between the clocks of two peers that needs no correction.
const CLOCK_ERROR_MAX_MS: u64 = 30 * SECOND_MS;
/// Number of failures after which a renewal is late. Single ones are normal.
const LATE_AFTER_FAILURES: u32 = 3;

/// The state of a certificate, without secrets.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct CertificateStatus {
    /// The certificate in use.
    pub issued: Option<IssuedCertificate>,
    /// The last attempt, if it has failed.
    pub failure: Option<OrderFailure>,
}

/// A certificate that an authority has issued.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct IssuedCertificate {
    /// Directory of the authority; `None`: the certificate comes from the file of a listener.
    pub directory: Option<String>,
    /// Common name of its issuer.
    pub issuer: Option<String>,
    /// Time at which the cluster got it.
    pub at_ms: u64,
    /// The end of its validity.
    pub expires_ms: u64,
    /// Time of its renewal.
    pub renew_ms: u64,
    /// Time at which the authority is asked when to renew it.
    pub ask_ms: u64,
}

/// A failed order.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct OrderFailure {
    /// Number of failures in a row.
    pub count: u32,
    /// Time of the first of them.
    pub since_ms: u64,
    /// Time of the last of them.
    pub at_ms: u64,
    /// The directory of the authority that was asked.
    pub directory: String,
    /// The error, as the authority has described it.
    pub error: String,
    /// The likely cause, and what to do.
    pub advice: String,
    /// Time of the next attempt.
    pub retry_ms: u64,
    /// Time before which the authority wants no further attempt.
    pub not_before_ms: u64,
    /// The names that the authority has refused, while it has accepted others. Those get a certificate of their own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

/// The next thing that happens to a certificate.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NextStep {
    /// It is ordered for the first time.
    Order,
    /// The authority is asked when to renew it.
    Ask,
    /// It is renewed.
    Renew,
    /// A failed order is repeated.
    Retry,
}

impl CertificateStatus {
    /// Returns the next order with its time, if the catalog has this authority.
    pub fn next_order(&self, directory: &str) -> (NextStep, u64) {
        match (self.failure_at(directory), &self.issued) {
            (Some(failure), _) => (NextStep::Retry, failure.retry_ms.max(failure.not_before_ms)),
            (None, Some(issued)) if issued.directory.as_ref().is_none_or(|source| source == directory) => {
                (NextStep::Renew, issued.renew_ms)
            }
            (None, _) => (NextStep::Order, 0),
        }
    }

    /// Returns the next order, or the next request for renewal information if that comes first.
    pub(super) fn next_step(&self, directory: &str) -> (NextStep, u64) {
        match (self.next_order(directory), &self.issued) {
            ((NextStep::Renew, at_ms), Some(issued)) if issued.ask_ms < at_ms => (NextStep::Ask, issued.ask_ms),
            (next, _) => next,
        }
    }

    /// Returns the last failure, unless it was one of another authority.
    pub fn failure_at(&self, directory: &str) -> Option<&OrderFailure> {
        self.failure.as_ref().filter(|failure| failure.directory == directory)
    }

    /// Returns true if clients get a valid certificate.
    pub fn is_valid(&self, now_ms: u64) -> bool {
        self.issued.as_ref().is_some_and(|issued| now_ms < issued.expires_ms)
    }

    /// Returns the failure if somebody has to look at it.
    pub fn late(&self, directory: &str, now_ms: u64) -> Option<&OrderFailure> {
        self.failure_at(directory)
            .filter(|failure| failure.count >= LATE_AFTER_FAILURES || !self.is_valid(now_ms))
    }

    /// Returns the time of the renewal if a quarter of the time from it to the expiry has passed, for whatever reason.
    pub fn overdue_since(&self, now_ms: u64) -> Option<u64> {
        let IssuedCertificate {
            renew_ms, expires_ms, ..
        } = *self.issued.as_ref()?;
        (now_ms > renew_ms + expires_ms.saturating_sub(renew_ms) / 4).then_some(renew_ms)
    }

    /// Records a failed order, counts it, and plans the next attempt, no earlier than `failure.retry_ms`. The wait
    /// grows with each failure, but leaves room for more attempts before the certificate expires.
    pub(super) fn fail(&mut self, mut failure: OrderFailure, now_ms: u64, rng: &mut Rng) {
        let previous = self.failure_at(&failure.directory);
        let (count, since_ms) = previous.map_or((0, now_ms), |previous| (previous.count, previous.since_ms));

        // An error that concerns the whole order says nothing new about single names.
        if let Some(previous) = previous
            && failure.left_out.is_empty()
        {
            failure.left_out.clone_from(&previous.left_out);
        }

        let longest_wait_ms = self.longest_retry_wait_ms(&failure, now_ms);
        let wait_ms = RETRY_FIRST_MS
            .saturating_mul(RETRY_FACTOR.saturating_pow(count))
            .min(longest_wait_ms);
        let jittered_wait_ms = random_time(wait_ms..wait_ms + wait_ms / 4, rng);

        self.failure = Some(OrderFailure {
            count: count.saturating_add(1),
            since_ms,
            at_ms: now_ms,
            retry_ms: failure.retry_ms.max(now_ms + jittered_wait_ms),
            not_before_ms: failure.not_before_ms.min(now_ms + RETRY_AFTER_MAX_MS),
            ..failure
        });
    }

    /// Returns the limit for the wait after a failure. The limit shrinks as the current certificate nears its expiry.
    fn longest_retry_wait_ms(&self, failure: &OrderFailure, now_ms: u64) -> u64 {
        let has_refused_names = !failure.left_out.is_empty();
        if has_refused_names {
            // More attempts for a refused name would only exceed the authority's limit for failed validations.
            return RETRY_MAX_MS;
        }

        let valid_for_ms = self
            .issued
            .as_ref()
            .and_then(|issued| issued.expires_ms.checked_sub(now_ms));
        match valid_for_ms {
            Some(valid_for_ms) => (valid_for_ms / 4).clamp(RETRY_FIRST_MS, RETRY_MAX_MS),
            None => RETRY_MAX_MS,
        }
    }

    /// Returns this status, corrected to match the certificate that this peer really has. The two are shared
    /// separately, so the status may describe an older or a newer certificate. `period` is the validity of the stored
    /// certificate; `None`: this peer has no certificate.
    pub(super) fn for_certificate(self, period: Option<Range<u64>>) -> Self {
        let Some(period) = period else {
            return Self { issued: None, ..self };
        };
        let described = self.issued.clone().unwrap_or_default();
        if described.expires_ms == period.end {
            return self;
        }

        let is_status_newer = described.expires_ms > period.end || described.at_ms > period.start;
        // The fixed seed makes all peers plan the same renewal.
        let rng = &mut Rng::from_seed(period.end);
        let mut issued = IssuedCertificate::new(described.directory.as_deref(), described.issuer, period, rng);
        // Make the request for renewal information due: the peer that sends it then shares the corrected status.
        issued.ask_ms = issued.at_ms;
        if is_status_newer {
            // The newer certificate is lost, so the stored certificate has been due for renewal since it was replaced.
            issued.renew_ms = issued.renew_ms.min(described.at_ms);
        }

        Self {
            issued: Some(issued),
            failure: if is_status_newer { self.failure } else { None },
        }
    }

    /// Ends the wait after a failure that lies in the future, because the clock that has planned it was wrong.
    pub(super) fn distrust_future_failure(&mut self, now_ms: u64) {
        if let Some(failure) = &mut self.failure
            && failure.at_ms > now_ms + CLOCK_ERROR_MAX_MS
        {
            failure.retry_ms = now_ms;
            failure.not_before_ms = 0;
        }
    }

    /// Makes the next order due, unless the authority has asked to wait.
    pub(super) fn hurry(&mut self, now_ms: u64) {
        match (&mut self.failure, &mut self.issued) {
            (Some(failure), _) => failure.retry_ms = failure.retry_ms.min(now_ms),
            (None, Some(issued)) => issued.renew_ms = issued.renew_ms.min(now_ms),
            (None, None) => {}
        }
    }
}

impl IssuedCertificate {
    /// Plans the renewal of a certificate for this period, at a random time shortly before a third of it is left.
    pub(super) fn new(directory: Option<&str>, issuer: Option<String>, period: Range<u64>, rng: &mut Rng) -> Self {
        let lifetime_ms = period.end.saturating_sub(period.start);
        let last_ms = period.end - lifetime_ms / 3;
        Self {
            // The authority of a file may be another one.
            ask_ms: if directory.is_some() { period.start } else { u64::MAX },
            directory: directory.map(str::to_owned),
            issuer,
            at_ms: period.start,
            expires_ms: period.end,
            // Even a certificate that has expired at once is not ordered in a loop.
            renew_ms: random_time(last_ms - lifetime_ms / 30..last_ms, rng).max(period.start + RETRY_FIRST_MS),
        }
    }

    /// Records the window for the renewal that the authority suggests, and the time after which it wants to be asked
    /// again; `None`: it suggests none.
    pub(super) fn follow_suggestion(&mut self, suggestion: Option<(Range<u64>, u64)>, now_ms: u64, rng: &mut Rng) {
        let again_ms = suggestion
            .as_ref()
            .map_or(ASK_AGAIN_DEFAULT_MS, |(_, again_ms)| *again_ms);
        self.ask_ms = now_ms + again_ms.clamp(ASK_AGAIN_MS.start, ASK_AGAIN_MS.end);

        if let Some((window, _)) = suggestion
            && !window.is_empty()
            && !window.contains(&self.renew_ms)
        {
            // A wrong window must neither cause a loop of orders, nor let the certificate expire.
            let margin_ms = self.expires_ms.saturating_sub(self.at_ms) / 10;
            let first_ms = self.at_ms + margin_ms.min(HOUR_MS);
            let last_ms = self.expires_ms - margin_ms;
            self.renew_ms = random_time(window, rng).min(last_ms).max(first_ms);
        }
    }
}

fn random_time(range: Range<u64>, rng: &mut Rng) -> u64 {
    range.start + rng.bits() % range.end.saturating_sub(range.start).max(1)
}

/// Returns the peer that orders: the leader if it keeps secrets, and otherwise the first of the peers that do.
pub(super) fn choose_orderer<'p>(leader: Option<&'p PeerId>, keepers: &'p [PeerId]) -> Option<&'p PeerId> {
    leader
        .filter(|leader| keepers.contains(leader))
        .or_else(|| keepers.iter().min())
}

/// Returns the challenge for a name that needs no DNS. After each failure, the next one of those for which the peer has
/// a listener gets its turn, because one of the ports may be closed. One that the authority does not offer is skipped.
pub(super) fn choose_challenge(
    has_http: bool,
    has_tls: bool,
    failures: u32,
    is_offered: impl Fn(ChallengeKind) -> bool,
) -> ChallengeKind {
    use ChallengeKind::{Http, TlsAlpn};
    let (first, second) = if has_tls && (!has_http || failures % 2 == 1) {
        (TlsAlpn, Http)
    } else {
        (Http, TlsAlpn)
    };
    if is_offered(first) { first } else { second }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * HOUR_MS;
    const AUTHORITY: &str = "https://a.example";

    fn issued(seed: u64) -> IssuedCertificate {
        IssuedCertificate::new(Some(AUTHORITY), None, 0..90 * DAY_MS, &mut Rng::from_seed(seed))
    }

    fn fail(status: &mut CertificateStatus, now_ms: u64, not_before_ms: u64) -> u64 {
        let failure = OrderFailure {
            directory: AUTHORITY.to_owned(),
            not_before_ms,
            ..OrderFailure::default()
        };
        status.fail(failure, now_ms, &mut Rng::from_seed(now_ms));
        status.next_order(AUTHORITY).1
    }

    #[test]
    fn renewals_spread_over_the_days_before_the_last_third() {
        let days: std::collections::BTreeSet<u64> = (0..100).map(|seed| issued(seed).renew_ms / DAY_MS).collect();
        assert_eq!(days, [57, 58, 59].into());
    }

    #[test]
    fn the_authority_chooses_the_time_of_a_renewal_within_limits() {
        for (window, expected) in [
            (10 * DAY_MS..11 * DAY_MS, 10 * DAY_MS..11 * DAY_MS),
            (0..1, HOUR_MS..HOUR_MS + 1),
            (100 * DAY_MS..101 * DAY_MS, 81 * DAY_MS..81 * DAY_MS + 1),
            (DAY_MS..89 * DAY_MS, issued(1).renew_ms..issued(1).renew_ms + 1),
        ] {
            let mut certificate = issued(1);
            certificate.follow_suggestion(Some((window.clone(), 0)), 5, &mut Rng::from_seed(2));
            assert!(expected.contains(&certificate.renew_ms), "{window:?}: {certificate:?}");
            assert_eq!(certificate.ask_ms, 60_005);
        }
    }

    #[test]
    fn the_wait_grows_and_respects_the_authority() {
        let (mut status, mut now_ms, mut attempts) = (CertificateStatus::default(), 0, 0);
        while now_ms < HOUR_MS {
            (now_ms, attempts) = (fail(&mut status, now_ms, 0), attempts + 1);
        }
        assert!((5..=6).contains(&attempts), "{attempts}");
        let waits_ms = [(); 99].map(|()| fail(&mut status, 0, 0));
        assert!((6 * HOUR_MS..8 * HOUR_MS).contains(&waits_ms[98]));
        assert_eq!(fail(&mut status, 0, 2 * DAY_MS), 2 * DAY_MS);
        status.hurry(1);
        assert_eq!(status.next_order(AUTHORITY), (NextStep::Retry, 2 * DAY_MS));
        assert_eq!(status.next_order("https://other.example"), (NextStep::Order, 0));
        status.issued = Some(issued(1));
        assert!(
            fail(&mut status, 90 * DAY_MS - HOUR_MS, 0) < 90 * DAY_MS - HOUR_MS / 2,
            "it expires soon"
        );
    }

    #[test]
    fn a_refused_name_stays_left_out_and_gets_no_extra_attempts_before_the_expiry() {
        let left_out = vec!["old.example".to_owned()];
        let failure = OrderFailure {
            directory: AUTHORITY.to_owned(),
            count: 9,
            left_out,
            ..OrderFailure::default()
        };
        let mut status = CertificateStatus {
            issued: Some(issued(1)),
            failure: Some(failure),
        };

        let now_ms = 90 * DAY_MS - HOUR_MS;
        assert!(fail(&mut status, now_ms, 0) >= now_ms + 6 * HOUR_MS);
        assert_eq!(status.failure.unwrap().left_out, ["old.example"]);
    }

    #[test]
    fn a_clock_that_was_ahead_postpones_no_order() {
        let mut status = CertificateStatus::default();
        let retry_ms = fail(&mut status, DAY_MS, 2 * DAY_MS);
        for (now_ms, expected) in [(DAY_MS - SECOND_MS, retry_ms), (HOUR_MS, HOUR_MS)] {
            status.distrust_future_failure(now_ms);
            assert_eq!(status.next_order(AUTHORITY), (NextStep::Retry, expected));
        }
    }

    #[test]
    fn a_renewal_is_late_after_three_failures_and_a_first_order_after_one() {
        for (issued, expected) in [(None, [true; 3]), (Some(issued(1)), [false, false, true])] {
            let mut status = CertificateStatus { issued, failure: None };
            let is_late = |()| (fail(&mut status, 0, 0), status.late(AUTHORITY, 0).is_some()).1;
            assert_eq!([(); 3].map(is_late), expected);
        }
    }

    #[test]
    fn a_renewal_that_nobody_tries_is_overdue_long_before_the_expiry() {
        let status = CertificateStatus {
            issued: Some(issued(1)),
            failure: None,
        };
        assert_eq!(
            [60, 68].map(|day| status.overdue_since(day * DAY_MS)),
            [None, Some(issued(1).renew_ms)]
        );
    }

    #[test]
    fn the_challenges_that_the_authority_offers_take_turns() {
        use ChallengeKind::{Dns, Http, TlsAlpn};
        for (offered, expected) in [
            ([Http, TlsAlpn], [Http, TlsAlpn, Http]),
            ([Http, Dns], [Http; 3]),
            ([TlsAlpn, Dns], [TlsAlpn; 3]),
        ] {
            let choose = |failures| choose_challenge(true, true, failures, |kind| offered.contains(&kind));
            assert_eq!([0, 1, 2].map(choose), expected, "{offered:?}");
        }
    }

    #[test]
    fn the_leader_orders_unless_it_keeps_no_secrets() {
        let [a, b, witness] = ["a", "b", "0"].map(|id| id.parse::<PeerId>().unwrap());
        for (leader, expected) in [(Some(&b), &b), (Some(&witness), &a), (None, &a)] {
            assert_eq!(choose_orderer(leader, &[b.clone(), a.clone()]), Some(expected));
        }
    }

    #[test]
    fn a_status_of_another_certificate_describes_the_one_that_the_peer_has() {
        const DAY_MS: u64 = 24 * HOUR_MS;
        let period = |day: u64| day * DAY_MS..(day + 90) * DAY_MS;
        let issued = Some(IssuedCertificate::new(
            Some("ca"),
            None,
            period(110),
            &mut Rng::from_seed(1),
        ));
        let status = CertificateStatus {
            issued,
            failure: Some(OrderFailure::default()),
        };
        assert_eq!(status.clone().for_certificate(Some(period(110))), status);
        assert_eq!(status.clone().for_certificate(None).issued, None);

        let older = status.clone().for_certificate(Some(period(100)));
        assert!(older.is_valid(190 * DAY_MS - 1) && !older.is_valid(190 * DAY_MS) && older.failure.is_some());
        assert_eq!(older.next_order("ca"), (NextStep::Renew, 110 * DAY_MS));

        let newer = status.for_certificate(Some(period(120)));
        let (step, at_ms) = newer.next_order("ca");
        assert!(
            step == NextStep::Renew && (177 * DAY_MS..=180 * DAY_MS).contains(&at_ms),
            "{step:?} at {at_ms}"
        );
        assert_eq!(newer.failure, None);

        let without_status = CertificateStatus::default().for_certificate(Some(period(120)));
        assert_eq!(without_status.next_step("ca"), (NextStep::Ask, 120 * DAY_MS));
    }
}
