//! The programs of the releases, for tests with peers of different versions.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::environment::variable;
use crate::package::{SOURCE, package_from};
use crate::report;

/// Commits of the releases whose peers work together with those of this version.
const RELEASES: [&str; 1] = ["37a7f42d"];
const LATEST: &str = RELEASES[RELEASES.len() - 1];
/// Variable that names an existing program of a release.
pub const BINARY: &str = "EVENKEEL_RELEASED_BINARY";

/// Returns the program of each release with its commit: the one that the variable names, or those built from the
/// history of this repository.
pub fn released_programs() -> Vec<(String, PathBuf)> {
    if let Some(named) = variable(BINARY) {
        return vec![(named.to_string_lossy().into_owned(), named.into())];
    }
    RELEASES
        .iter()
        .map(|release| ((*release).to_owned(), build(release)))
        .collect()
}

/// Returns the program of the latest release, or the one that the variable names.
pub fn latest_released_program() -> PathBuf {
    released_program(LATEST)
}

/// Returns the program of the release with this commit, or the one that the variable names.
pub fn released_program(release: &str) -> PathBuf {
    variable(BINARY).map_or_else(|| build(release), PathBuf::from)
}

/// Builds the Debian package of the latest release with that release's own script, and returns its file.
pub fn latest_released_package() -> PathBuf {
    package_from(&unpack(LATEST), &latest_released_program(), &["deb"]).into()
}

/// Builds the program of a release.
fn build(release: &str) -> PathBuf {
    let source = unpack(release);
    let target = source.with_file_name("target");
    report::print_notice(&format!(
        "builds evenkeel of {release} in {}: that takes some minutes once",
        target.display()
    ));

    let mut build = Command::new(variable("CARGO").unwrap_or_else(|| "cargo".into()));
    build.args([
        "build",
        "--quiet",
        "--locked",
        "--package",
        "evenkeel",
        "--bin",
        "evenkeel",
    ]);
    build.arg("--target-dir").arg(&target).current_dir(&source);
    assert!(build.status().expect("cargo runs").success(), "{release} builds");
    target.join("debug/evenkeel")
}

/// Unpacks the source code of a release below the target folder, and returns its folder.
fn unpack(release: &str) -> PathBuf {
    let git = |arguments: &[&str]| {
        let mut git = Command::new("git");
        git.arg("-C").arg(SOURCE).args(arguments);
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

    // A test is the file `PROFILE/deps/NAME` of the target folder.
    let own = std::env::current_exe().expect("can get the path of this program");
    let target = own.ancestors().nth(3).expect("the target folder");
    let source = target.join("tmp/released").join(release).join("source");
    std::fs::create_dir_all(&source).expect("a folder below the target folder");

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
    source
}
