//! The features of dependencies: the program shares its build with the tests, and the library leaves JSON as it is.

use std::collections::BTreeSet;
use std::process::Command;

use cluster_tests::environment::variable;

/// Returns the crates that cargo compiles for these arguments, each with its features.
fn crates_with_features(arguments: &str) -> BTreeSet<String> {
    let output = Command::new(variable("CARGO").unwrap_or_else(|| "cargo".into()))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["tree", "--offline", "--prefix=none", "--format={p} {f}"])
        .args(arguments.split(' '))
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn the_tests_add_no_feature_to_a_crate_of_the_program() {
    let of_program = crates_with_features("--package=evenkeel --features=shared-build --edges=normal,no-proc-macro");
    let of_tests = crates_with_features("--workspace --edges=normal,dev,no-proc-macro");
    assert!(of_program.iter().any(|line| line.starts_with("tokio ")));

    let compiled_twice: Vec<&String> = of_program.difference(&of_tests).collect();
    assert!(
        compiled_twice.is_empty(),
        "add the features that the tests need to `shared-build` in Cargo.toml: {compiled_twice:?}"
    );
}

/// Cargo would turn these features on for the whole program that embeds a peer. The tests must not have them either, or
/// they would hide code that relies on the order of keys.
#[test]
fn no_crate_changes_how_json_or_toml_is_read_and_written() {
    let crates = crates_with_features("--workspace --all-features --edges=normal,dev,no-proc-macro");
    assert!(crates.iter().any(|line| line.contains("float_roundtrip")));

    for feature in ["preserve_order", "arbitrary_precision"] {
        let with_feature = Vec::from_iter(crates.iter().filter(|line| line.contains(feature)));
        assert!(with_feature.is_empty(), "{with_feature:?}");
    }
}
