//! Compares the messages about floating addresses with those of released versions.

use evenkeel_testing::{Rewrite, check, rewrite};

use super::{AddressRequest, AddressResponse, MoveCause};

#[test]
fn released_messages_about_addresses_keep_their_keys() {
    let json: [(&str, Rewrite); 3] = [
        ("request", rewrite::<AddressRequest>),
        ("response", rewrite::<AddressResponse>),
        ("causes", rewrite::<Vec<MoveCause>>),
    ];
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/addresses/released"), &[], &json);
}
