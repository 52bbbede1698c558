//! Compares the exchange of shared entries with that of released versions.

use evenkeel_testing::{Rewrite, check, rewrite};

use super::exchange::{EntriesRequest, EntriesResponse};

#[test]
fn released_messages_about_secrets_keep_their_keys() {
    let json: [(&str, Rewrite); 2] = [
        ("request", rewrite::<EntriesRequest>),
        ("response", rewrite::<EntriesResponse>),
    ];
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/shared_entries/released"),
        &[],
        &json,
    );
}
