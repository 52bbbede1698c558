//! Compares the shared entries of certificates with those of released versions.

use evenkeel_core::tls::Challenge;
use evenkeel_testing::{Rewrite, check, rewrite};

use super::{AccountBinding, CertificateStatus};

#[test]
fn released_entries_of_certificates_keep_their_keys() {
    let json: [(&str, Rewrite); 3] = [
        ("status", rewrite::<CertificateStatus>),
        ("binding", rewrite::<AccountBinding>),
        ("challenges", rewrite::<Vec<Challenge>>),
    ];
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/certificates/released"),
        &[],
        &json,
    );
}
