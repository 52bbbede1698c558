//! The time until which certificates are valid, and when users are warned that it ends.

use std::cmp::min_by_key;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use rustls::pki_types::CertificateDer;

use super::x509::parse_certificate;

const DAY_S: u64 = 24 * 3_600;
/// Maximum time between the first warning and the end of a certificate.
const WARNING_TIME_MAX: Duration = Duration::from_secs(30 * DAY_S);
/// Divisor for the length of a validity period: users are warned once less than a quarter of it is left. Programs that
/// renew certificates automatically do it when a third is left.
const WARNING_DIVISOR: u32 = 4;

/// The period in which a certificate is valid.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ValidityPeriod {
    begin: SystemTime,
    end: SystemTime,
}

impl ValidityPeriod {
    /// Creates a period from its first and its last moment.
    pub const fn new(begin: SystemTime, end: SystemTime) -> Self {
        Self { begin, end }
    }

    /// Reads the period from a certificate in DER; `None` if it cannot be parsed.
    pub fn from_certificate(certificate: &[u8]) -> Option<Self> {
        parse_certificate(certificate).map(|fields| Self::new(fields.not_before, fields.not_after))
    }

    /// Reads the period of the certificate that expires last. The others may be from before a renewal.
    pub fn latest_of(certificates: &[CertificateDer<'_>]) -> Option<Self> {
        certificates
            .iter()
            .filter_map(|certificate| Self::from_certificate(certificate))
            .max_by_key(Self::end_ms)
    }

    /// Returns the end of the period, in milliseconds since 1970.
    pub fn end_ms(&self) -> u64 {
        let since_1970 = self.end.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the beginning of the period, in milliseconds since 1970.
    pub fn begin_ms(&self) -> u64 {
        Self::new(self.begin, self.begin).end_ms()
    }

    /// Describes the end of the period if users should know of it: `expires in 12 days`, `has expired`.
    pub fn warning(&self, now: SystemTime) -> Option<String> {
        let Ok(left) = self.end.duration_since(now) else {
            return Some("has expired".to_owned());
        };
        let length = self.end.duration_since(self.begin).unwrap_or_default();
        if left >= WARNING_TIME_MAX.min(length / WARNING_DIVISOR) {
            return None;
        }
        Some(match left.as_secs() / DAY_S {
            0 => "expires in less than a day".to_owned(),
            1 => "expires in 1 day".to_owned(),
            days => format!("expires in {days} days"),
        })
    }
}

/// A certificate that a peer uses.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CertificateUse {
    /// Purpose of the certificate, for people: `cluster certificate`, `listener web`.
    pub purpose: String,
    /// Names for which clients get the certificate. Empty if it is not that of a server, but of a CA or of the peer.
    pub names: Vec<String>,
    /// Name of the authority that has issued the certificate of a server.
    pub issuer: Option<String>,
    /// The period in which the certificate is valid.
    pub period: ValidityPeriod,
}

impl CertificateUse {
    /// Describes a certificate that is not that of a server.
    pub fn without_names(purpose: impl Into<String>, period: ValidityPeriod) -> Self {
        Self {
            purpose: purpose.into(),
            names: Vec::new(),
            issuer: None,
            period,
        }
    }
}

/// The certificates that a running peer uses.
#[derive(Clone, Debug, Default)]
pub struct CertificateList(Arc<ArcSwap<Vec<CertificateUse>>>);

impl CertificateList {
    /// Replaces the list, because the peer uses other certificates now.
    pub fn set(&self, certificates: Vec<CertificateUse>) {
        self.0.store(Arc::new(certificates));
    }

    /// Returns the certificates that the peer uses now.
    pub fn now(&self) -> Arc<Vec<CertificateUse>> {
        self.0.load_full()
    }

    /// Returns the period that ends first for each purpose.
    pub fn first_to_end(&self) -> BTreeMap<String, ValidityPeriod> {
        let mut periods = BTreeMap::new();
        for CertificateUse { purpose, period, .. } in self.now().iter() {
            let first = periods.entry(purpose.clone()).or_insert(*period);
            *first = min_by_key(*first, *period, ValidityPeriod::end_ms);
        }
        periods
    }

    /// Returns the purposes whose certificate has expired or expires soon, each with its end in milliseconds since
    /// 1970.
    pub fn expiring(&self, now: SystemTime) -> BTreeMap<String, u64> {
        let expiring = self
            .first_to_end()
            .into_iter()
            .filter(|(_, period)| period.warning(now).is_some());
        expiring.map(|(purpose, period)| (purpose, period.end_ms())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(DAY_S);

    #[test]
    fn users_are_warned_when_renewal_is_overdue() {
        let begin = SystemTime::UNIX_EPOCH;
        for (days, passed, expected) in [
            (365, 330, None),
            (365, 336, Some("expires in 29 days")),
            (365, 364, Some("expires in 1 day")),
            (365, 366, Some("has expired")),
            // Tools renew a certificate for 90 days after 60 days, and one for a week after five.
            (90, 65, None),
            (90, 70, Some("expires in 20 days")),
            (8, 5, None),
            (8, 7, Some("expires in 1 day")),
        ] {
            let period = ValidityPeriod::new(begin, begin + days * DAY);
            assert_eq!(
                period.warning(begin + passed * DAY).as_deref(),
                expected,
                "day {passed} of {days}"
            );
        }
    }

    #[test]
    fn the_list_names_only_expiring_certificates() {
        let list = CertificateList::default();
        let until = |day: u32| ValidityPeriod::new(SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH + day * DAY);
        let certificates = [
            ("API", 400),
            ("listener web", 500),
            ("listener web", 110),
            ("listener web", 120),
        ];
        list.set(
            certificates
                .map(|(purpose, day)| CertificateUse::without_names(purpose, until(day)))
                .into(),
        );
        let expiring = list.expiring(SystemTime::UNIX_EPOCH + 100 * DAY);
        assert_eq!(expiring, [("listener web".to_owned(), 110 * DAY_S * 1_000)].into());
    }
}
