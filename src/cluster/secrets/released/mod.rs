//! Compares the exchange of shared secrets with that of released versions.

use evenkeel_testing::{Rewrite, check, rewrite};

use super::exchange::{SecretsRequest, SecretsResponse};

#[test]
fn released_messages_about_secrets_keep_their_keys() {
    let json: [(&str, Rewrite); 2] = [
        ("request", rewrite::<SecretsRequest>),
        ("response", rewrite::<SecretsResponse>),
    ];
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/secrets/released"), &[], &json);
}
