//! The programs of the releases, for tests with peers of different versions.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cluster_tests::environment::variable;
use cluster_tests::report;

/// Commits of the releases.
const RELEASES: [&str; 4] = ["712bda5", "2723688d", "873e26b1", "e8904392"];
/// Variable that names an existing program of a release.
pub(super) const BINARY: &str = "EVENKEEL_RELEASED_BINARY";

/// Returns the program of each release with its commit: the one that the variable names, or those built from the
/// history of this repository.
pub(super) fn released_programs() -> Vec<(String, PathBuf)> {
    if let Some(named) = variable(BINARY) {
        return vec![(named.to_string_lossy().into_owned(), named.into())];
    }
    RELEASES
        .iter()
        .map(|release| ((*release).to_owned(), build(release)))
        .collect()
}

/// Returns the program of the latest release, or the one that the variable names.
pub(super) fn latest_released_program() -> PathBuf {
    released_program(RELEASES[RELEASES.len() - 1])
}

/// Returns the program of the release with this commit, or the one that the variable names.
pub(super) fn released_program(release: &str) -> PathBuf {
    variable(BINARY).map_or_else(|| build(release), PathBuf::from)
}

/// Builds the program of a release.
fn build(release: &str) -> PathBuf {
    let repository = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let git = |arguments: &[&str]| {
        let mut git = Command::new("git");
        git.arg("-C").arg(repository).args(arguments);
        git
    };
    let commit = format!("{release}^{{commit}}");
    let is_here = git(&["cat-file", "-e", &commit])
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success());
    assert!(
        is_here,
        "the history has no {release}; `git fetch --unshallow` gets it, or {BINARY} names its program"
    );
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("released").join(release);
    let source = folder.join("source");
    std::fs::create_dir_all(&source).expect("a folder below the target folder");
    report::print_notice(&format!(
        "builds evenkeel of {release} in {}: that takes some minutes once",
        folder.display()
    ));
    let mut archive = git(&["archive", release])
        .stdout(Stdio::piped())
        .spawn()
        .expect("git runs");
    let packed = archive.stdout.take().expect("its standard output");
    let unpacked = Command::new("tar")
        .arg("-x")
        .arg("-C")
        .arg(&source)
        .stdin(packed)
        .status()
        .expect("tar runs");
    assert!(
        unpacked.success() && archive.wait().expect("git ends").success(),
        "the source of {release} is unpacked"
    );
    let cargo = variable("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args([
        "build",
        "--quiet",
        "--locked",
        "--package",
        "evenkeel",
        "--bin",
        "evenkeel",
        "--target-dir",
    ]);
    let built = build
        .arg(folder.join("target"))
        .current_dir(&source)
        .status()
        .expect("cargo runs");
    assert!(built.success(), "{release} builds");
    folder.join("target/debug/evenkeel")
}
