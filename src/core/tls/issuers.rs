//! The authorities that may have signed a certificate.
//!
//! webpki verifies the validity period of every certificate in a chain, except that of the trusted authority at its
//! end. OpenSSL, and so nginx, verifies that one too. Therefore an authority is only used during its own validity
//! period.
//!
//! Connections between peers still accept an expired authority, so that its expiry does not split the cluster.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};

use super::x509;

/// A validity period in seconds since 1970.
type ValidityPeriod = Range<u64>;

/// Trusted authorities, each with its validity period.
pub(super) struct IssuerStore {
    issuers: Vec<Issuer>,
    /// The authorities that were valid at the last verification.
    valid: ArcSwap<ValidIssuers>,
}

struct Issuer {
    anchor: TrustAnchor<'static>,
    period: ValidityPeriod,
}

struct ValidIssuers {
    roots: Arc<RootCertStore>,
    /// The time during which exactly these authorities are valid.
    period: ValidityPeriod,
}

impl IssuerStore {
    /// Creates a store of these certificates. Returns an error for each one that webpki cannot read.
    pub(super) fn new(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> (Self, Vec<Error>) {
        let mut issuers = Vec::new();
        let mut errors = Vec::new();
        for certificate in certificates {
            let period = validity_period(&certificate);
            let mut store = RootCertStore::empty();
            if let Err(error) = store.add(certificate) {
                errors.push(error);
            }
            issuers.extend(store.roots.into_iter().map(|anchor| Issuer {
                anchor,
                period: period.clone(),
            }));
        }
        (Self::with_issuers(issuers), errors)
    }

    /// Creates a store of trust anchors, whose validity periods are unknown.
    pub(super) fn from_anchors(anchors: impl IntoIterator<Item = TrustAnchor<'static>>) -> Self {
        Self::with_issuers(
            anchors
                .into_iter()
                .map(|anchor| Issuer {
                    anchor,
                    period: 0..u64::MAX,
                })
                .collect(),
        )
    }

    fn with_issuers(issuers: Vec<Issuer>) -> Self {
        Self {
            issuers,
            valid: ArcSwap::from_pointee(ValidIssuers {
                roots: RootCertStore::empty().into(),
                period: 0..0,
            }),
        }
    }

    /// Returns the number of authorities.
    pub(super) fn len(&self) -> usize {
        self.issuers.len()
    }

    /// Returns the names of all authorities.
    pub(super) fn subjects(&self) -> Vec<DistinguishedName> {
        self.issuers
            .iter()
            .map(|issuer| DistinguishedName::in_sequence(&issuer.anchor.subject))
            .collect()
    }

    /// Verifies a certificate by calling `verify_with` with the authorities that are valid at `now`. If an authority
    /// that has expired or is not valid yet has signed the certificate, the error says so.
    pub(super) fn verify(
        &self,
        now: UnixTime,
        verify_with: impl Fn(&Arc<RootCertStore>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Err(error) = verify_with(&self.valid_at(now)) else {
            return Ok(());
        };

        for issuer in self
            .issuers
            .iter()
            .filter(|issuer| !issuer.period.contains(&now.as_secs()))
        {
            let only_issuer: RootCertStore = [issuer.anchor.clone()].into_iter().collect();
            if verify_with(&Arc::new(only_issuer)).is_ok() {
                return Err(period_error(&issuer.period, now).into());
            }
        }
        Err(error)
    }

    /// Returns the authorities that are valid at `now`, and caches them.
    fn valid_at(&self, now: UnixTime) -> Arc<RootCertStore> {
        let seconds = now.as_secs();
        let cached = self.valid.load();
        if cached.period.contains(&seconds) {
            return Arc::clone(&cached.roots);
        }

        // The result is the same until the next validity period begins or ends.
        let boundaries = || {
            self.issuers
                .iter()
                .flat_map(|issuer| [issuer.period.start, issuer.period.end])
        };
        let start = boundaries().filter(|boundary| *boundary <= seconds).max().unwrap_or(0);
        let end = boundaries()
            .filter(|boundary| *boundary > seconds)
            .min()
            .unwrap_or(u64::MAX);

        let valid = self.issuers.iter().filter(|issuer| issuer.period.contains(&seconds));
        let roots: Arc<RootCertStore> = Arc::new(valid.map(|issuer| issuer.anchor.clone()).collect());
        self.valid.store(Arc::new(ValidIssuers {
            roots: Arc::clone(&roots),
            period: start..end,
        }));
        roots
    }
}

/// Returns the validity period of a certificate, without limits if it cannot be parsed.
fn validity_period(certificate: &CertificateDer<'_>) -> ValidityPeriod {
    let seconds = |time: SystemTime| {
        time.duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs()
    };
    // The last second belongs to the period (RFC 5280 section 4.1.2.5).
    x509::parse_certificate(certificate).map_or(0..u64::MAX, |fields| {
        seconds(fields.not_before)..seconds(fields.not_after).saturating_add(1)
    })
}

fn period_error(period: &ValidityPeriod, now: UnixTime) -> CertificateError {
    let time = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
    if now.as_secs() < period.start {
        CertificateError::NotValidYetContext {
            time: now,
            not_before: time(period.start),
        }
    } else {
        CertificateError::ExpiredContext {
            time: now,
            not_after: time(period.end.saturating_sub(1)),
        }
    }
}
