//! Checks what a system test needs from the machine. If something is missing, the test fails and says how to get it.

use std::path::{Path, PathBuf};

use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};

/// Folders of system programs, which may be missing in the `PATH` of an ordinary user.
const SYSTEM_FOLDERS: [&str; 4] = ["/usr/sbin", "/usr/local/sbin", "/sbin", "/usr/bin"];
/// The file with the packages of Debian that tests use, each with its programs. `cargo package` does not include it.
const PACKAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/packages");

/// Fails if the test runs with a plain `cargo test`, also on a machine that has everything. So that command never comes
/// to depend on the machine.
#[track_caller]
pub fn system_tier(reason: &str) {
    // The benchmark starts the same servers.
    let is_test = std::env::current_exe().is_ok_and(|own| own.parent().is_some_and(|folder| folder.ends_with("deps")));
    let runs_ignored = std::env::args().any(|argument| argument == "--ignored" || argument == "--include-ignored");
    assert!(
        !is_test || runs_ignored,
        "give this test #[ignore = \"system: {reason}\"], and run it with --include-ignored"
    );
}

/// Returns the path of a program.
#[track_caller]
pub fn program(name: &str) -> PathBuf {
    system_tier(&format!("needs {name}"));
    find(name).unwrap_or_else(|| {
        panic!(
            "{name} is missing; install Debian's package {}, or use `.ci/run system`",
            package_of(name)
        )
    })
}

fn package_of(program: &str) -> String {
    let packages = std::fs::read_to_string(PACKAGES).expect("can read the list of packages");
    let line = packages
        .lines()
        .find(|line| !line.starts_with('#') && line.split(' ').any(|word| word == program));
    line.and_then(|line| line.split(' ').next())
        .unwrap_or(program)
        .to_owned()
}

/// Finds a program on `PATH` or in the folders of system programs.
pub fn find(name: &str) -> Option<PathBuf> {
    let path = crate::environment::variable("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(SYSTEM_FOLDERS.iter().map(PathBuf::from))
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}

/// Returns the path of a file or folder that `.ci/install` puts below `target`.
#[track_caller]
pub fn installed(name: &str) -> PathBuf {
    system_tier(&format!("needs target/{name}"));
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target").join(name);
    assert!(path.exists(), "target/{name} is missing; `.ci/run system` installs it");
    path
}

/// Fails unless the test runs as root.
#[track_caller]
pub fn root() {
    system_tier("needs root");
    assert!(geteuid().is_root(), "this test needs root");
}

/// Raises the limit of open files to at least `count`.
#[track_caller]
pub fn open_files(count: u64) {
    system_tier("needs thousands of open files");
    let maximum = getrlimit(Resource::Nofile).maximum;
    assert!(
        maximum.is_none_or(|maximum| maximum >= count),
        "this test needs `ulimit -Hn {count}`"
    );
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .expect("a process can raise its soft limit");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_has_its_package() {
        assert_eq!(
            ["kdig", "nft", "curl"].map(package_of),
            ["knot-dnsutils", "nftables", "curl"]
        );
    }

    #[test]
    #[ignore = "system: looks for a program"]
    #[should_panic(expected = "install Debian's package no-such-program")]
    fn a_missing_program_fails_a_test() {
        program("no-such-program");
    }
}
