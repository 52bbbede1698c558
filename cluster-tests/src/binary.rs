//! Finds or builds the programs under test: `evenkeel`, built once per test process with the profile of the tests, and
//! `test-node`.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

use serde_json::Value;

/// Environment variable with the path of a binary to test instead of building one.
const OVERRIDE: &str = "EVENKEEL_TEST_BINARY";
/// The same for `test-service`.
const SERVICE_OVERRIDE: &str = "EVENKEEL_TEST_SERVICE";

/// The features of released packages.
const DIST_FEATURES: &str = "cli,dashboard,docker,mimalloc,otlp,top";

/// Returns the path of `evenkeel`, which is built at the first call.
pub fn evenkeel() -> PathBuf {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    let prepare = || {
        // All tests of a program share the limit of open files, and every test with a peer comes here.
        evenkeel::sys::raise_descriptor_limit();
        crate::environment::variable(OVERRIDE).map_or_else(|| build(Build::LikeTests), PathBuf::from)
    };
    BINARY.get_or_init(prepare).clone()
}

/// Returns the path of `test-node`, which cargo built together with the tests.
pub fn test_node() -> PathBuf {
    built_with_tests("test-node")
}

/// Returns the path of `test-service`, which cargo built together with the tests.
pub fn test_service() -> PathBuf {
    crate::environment::variable(SERVICE_OVERRIDE).map_or_else(|| built_with_tests("test-service"), PathBuf::from)
}

fn built_with_tests(name: &str) -> PathBuf {
    let own = std::env::current_exe().expect("can get the path of this program");
    let near = own
        .ancestors()
        .skip(1)
        .take(2)
        .map(|folder| folder.join(name))
        .find(|file| file.is_file());
    near.expect("cargo builds the programs of a package before its tests")
}

/// The profile of a build of `evenkeel`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Build {
    /// The profile of the tests. The dependencies are built already, because tests use the same features.
    LikeTests,
    /// The profile of packages.
    Dist,
}

/// Builds `evenkeel` and returns the path that cargo reports.
pub fn build(how: Build) -> PathBuf {
    build_target("--bin", "evenkeel", how)
}

/// Builds a program of `examples/` with the profile of the tests, and asks cargo where it is.
pub fn build_example(name: &str) -> PathBuf {
    build_target("--example", name, Build::LikeTests)
}

/// Builds a program of the package `evenkeel`. `kind` is the flag of cargo for programs of its kind.
fn build_target(kind: &str, name: &str, how: Build) -> PathBuf {
    let cargo = crate::environment::variable("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.current_dir(env!("CARGO_MANIFEST_DIR")).args([
        "build",
        "--quiet",
        "--package",
        "evenkeel",
        kind,
        name,
        "--message-format=json",
    ]);
    match how {
        Build::LikeTests if cfg!(debug_assertions) => _ = command.arg("--features=shared-build"),
        Build::LikeTests => _ = command.args(["--features=shared-build", "--release"]),
        Build::Dist => {
            _ = command.args([
                "--profile",
                "dist",
                "--no-default-features",
                "--features",
                DIST_FEATURES,
            ]);
        }
    }
    let output = command.output().expect("cargo runs");
    assert!(
        output.status.success(),
        "{name} does not build:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let lines = String::from_utf8_lossy(&output.stdout);
    let executable = lines
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| message["reason"] == "compiler-artifact" && message["target"]["name"] == name)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from));
    executable.expect("cargo names the executable it built")
}
