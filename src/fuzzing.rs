//! Decoders of untrusted bytes, for the fuzz targets in `fuzz/`. Compiled only for tests and with `--cfg fuzzing`.

use evenkeel_testing::Target;

use crate::config;

/// The decoders of this crate.
pub const TARGETS: [Target; 1] = [Target {
    name: "settings",
    run: config::fuzzing::fuzz_settings,
    samples: config::fuzzing::seed_settings_files,
}];

/// Runs the target with this name, of this crate or of those below it.
///
/// # Panics
///
/// Panics if there is no such target, or if the decoder is wrong.
#[cfg(fuzzing)]
pub fn run(name: &str, bytes: &[u8]) {
    let mut targets = TARGETS
        .iter()
        .chain(&evenkeel_proxy::fuzzing::TARGETS)
        .chain(&evenkeel_control::fuzzing::TARGETS)
        .chain(&evenkeel_cluster::fuzzing::TARGETS)
        .chain(&evenkeel_driver::fuzzing::TARGETS)
        .chain(&evenkeel_import::fuzzing::TARGETS);
    let target = targets
        .find(|target| target.name == name)
        .expect("fuzz/fuzz_targets names what stands in TARGETS");
    (target.run)(bytes);
}

#[cfg(test)]
#[test]
fn decoders_accept_any_bytes_without_a_panic() {
    evenkeel_testing::check_decoders(&TARGETS);
}
