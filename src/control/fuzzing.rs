//! Decoders of untrusted bytes in this crate. Compiled only for tests and with `--cfg fuzzing`.

use evenkeel_testing::Target;

use crate::dns::fuzzing::{check_query, sample_queries};

/// All decoders under test.
pub const TARGETS: [Target; 1] = [Target {
    name: "dns_query",
    run: check_query,
    samples: sample_queries,
}];

#[cfg(test)]
#[test]
fn decoders_accept_any_bytes_without_a_panic() {
    evenkeel_testing::check_decoders(&TARGETS);
}
