//! Tests of the files that `deploy/package` makes for a release: archive, line numbers, SBOM, licenses and checksums.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use cluster_tests::docker::Engine;
use cluster_tests::{binary, need};
use serde_json::Value;
use tempfile::TempDir;

/// The root of the source code.
const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Stands in for `evenkeel`, whose debug build has no line numbers and takes long to compress.
const PROGRAM: &str = r#"fn main() {
    match std::env::args().skip(1).collect::<Vec<_>>().as_slice() {
        [] => panic!("prints a backtrace"),
        [command, folder] if command == "man" => std::fs::write(format!("{folder}/evenkeel.1"), "").unwrap(),
        [flag] if flag == "--version" => println!("evenkeel {}", env!("VERSION")),
        [command, ..] if command == "run" => serve(),
        _ => {}
    }
}

fn serve() {
    use std::io::{Read, Write};
    for mut client in std::net::TcpListener::bind("0.0.0.0:8000").unwrap().incoming().flatten() {
        let _ = client.read(&mut [0; 1024]);
        let _ = client.write_all(b"HTTP/1.1 204 No Content\r\n\r\n");
    }
}"#;

/// A temporary folder with the program, which is also the target folder of `deploy/package`.
struct Workspace {
    folder: TempDir,
}

impl Workspace {
    fn new() -> Self {
        for program in ["python3", "objcopy", "dpkg-deb"] {
            need::program(program);
        }
        let workspace = Self {
            folder: tempfile::tempdir().expect("a temporary folder"),
        };
        fs::write(workspace.path("program.rs"), PROGRAM).expect("a temporary folder takes a file");
        workspace.sh(
            r#"VERSION=$(grep -m 1 '^version' "$SOURCE/Cargo.toml" | cut -d '"' -f 2) \
            rustc --edition 2021 -C debuginfo=line-tables-only program.rs"#,
        );
        workspace
    }

    fn path(&self, file: impl AsRef<Path>) -> PathBuf {
        self.folder.path().join(file)
    }

    /// Runs a script in the folder. Its function `package` runs `deploy/package` with the program.
    fn try_sh(&self, script: &str) -> Output {
        let script = format!(r#"package() {{ "$SOURCE/deploy/package" --binary program "$@"; }}; {script}"#);
        let mut command = Command::new("sh");
        command
            .args(["-ec", &script])
            .current_dir(self.folder.path())
            .stdin(Stdio::null());
        command
            .env("SOURCE", SOURCE)
            .env("CARGO_TARGET_DIR", self.folder.path())
            .env("CARGO_NET_OFFLINE", "true");
        command
            .env("DPKG_DEB_COMPRESSOR_TYPE", "gzip")
            .output()
            .expect("sh runs")
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let output = self.try_sh(script);
        assert!(
            output.status.success(),
            "{script}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    #[track_caller]
    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
    }
}

#[test]
#[ignore = "system: needs python3"]
fn a_release_has_all_its_files() {
    let workspace = Workspace::new();
    let printed = workspace.sh("package deb archive");
    workspace.sh("mkdir archive; tar --extract --file package/*-linux.tar.gz --directory archive --strip-components 1");
    workspace.sh("dpkg-deb --extract package/*.deb deb; cmp archive/evenkeel deb/usr/bin/evenkeel");

    check_names_and_checksums(&workspace, &printed);
    check_archive(&workspace);
    check_line_numbers(&workspace);
    let sbom: Value = serde_json::from_str(&workspace.sh("cat package/*.cdx.json")).expect("JSON");
    check_sbom(&sbom);
    check_licenses(&workspace, &sbom);
}

#[test]
#[ignore = "system: needs python3"]
fn the_package_of_a_release_candidate_comes_before_its_release() {
    let workspace = Workspace::new();
    // A copy of the script reads the version from another file.
    workspace.sh(
        r#"echo 'version = "7.1.0-rc.2"' >version.toml
        sed -e "s|^cd .*dirname.*|cd $SOURCE|" -e "/^version=/s|Cargo.toml|$PWD/version.toml|" "$SOURCE/deploy/package" >copy
        bash copy --binary program deb"#,
    );

    let version = workspace.sh("dpkg-deb --field package/evenkeel_7.1.0-rc.2_*.deb Version");
    assert_eq!(version, "7.1.0~rc.2");
    workspace.sh(&format!("dpkg --compare-versions '{version}' lt 7.1.0"));
}

fn check_names_and_checksums(workspace: &Workspace, printed: &str) {
    let version = workspace
        .sh("dpkg-deb --field package/*.deb Version")
        .replacen('~', "-", 1);
    let name = format!("evenkeel-{version}-{}", std::env::consts::ARCH);
    let deb = format!("evenkeel_{version}_{}.deb", workspace.sh("dpkg --print-architecture"));
    let files = [
        deb,
        format!("{name}-linux.tar.gz"),
        format!("{name}.cdx.json"),
        format!("{name}.debug.gz"),
    ];

    let printed: Vec<_> = printed.lines().filter_map(|path| path.rsplit('/').next()).collect();
    assert_eq!(printed, files[..2]);
    assert_eq!(
        workspace.sh("cd package; LC_ALL=C sha256sum --check SHA256SUMS"),
        files.map(|file| file + ": OK").join("\n")
    );
    assert_eq!(workspace.sh("ls package | wc -l"), "5");
    assert_eq!(
        workspace.sh("tar --list --file package/*-linux.tar.gz | cut -d / -f 1 | uniq"),
        name + "-linux"
    );
}

fn check_archive(workspace: &Workspace) {
    let files = [
        ("LICENSE", "LICENSE"),
        ("evenkeel-change-key", "deploy/evenkeel-change-key"),
        ("evenkeel.toml", "deploy/debian/evenkeel.toml"),
        ("systemd/evenkeel.service", "deploy/systemd/evenkeel.service"),
        ("systemd/evenkeel.sysusers", "deploy/systemd/evenkeel.sysusers"),
        ("deploy/evenkeel.toml", "deploy/evenkeel.toml"),
        ("docs/reference/settings.md", "docs/reference/settings.md"),
    ];
    for (in_archive, in_source) in files {
        workspace.sh(&format!(r#"cmp archive/{in_archive} "$SOURCE/{in_source}""#));
    }
    assert!(
        !workspace.path("archive/docs/internals").exists(),
        "pages for developers are left out"
    );
}

fn check_line_numbers(workspace: &Workspace) {
    let backtrace = || workspace.sh("RUST_BACKTRACE=1 archive/evenkeel 2>&1 | sed -n '/^stack backtrace/,$p'");
    let without = backtrace();
    assert!(
        without.contains("stack backtrace") && !without.contains("program.rs:3"),
        "{without}"
    );
    workspace.sh("cp package/*.debug.gz archive; gunzip archive/*.debug.gz");
    let with = backtrace();
    assert!(with.contains(": main\n") && with.contains("program.rs:3"), "{with}");
}

fn check_sbom(sbom: &Value) {
    assert_eq!(sbom["bomFormat"], "CycloneDX");
    assert_eq!(sbom["metadata"]["component"]["name"], "evenkeel");
    let components = sbom["components"].as_array().expect("a list");
    let crates = [
        ("tokio", true, "a direct dependency"),
        ("aws-lc-sys", true, "an indirect dependency"),
        ("evenkeel-proxy", true, "a crate of the workspace"),
        ("mimalloc", true, "a feature of packages"),
        ("opentelemetry", true, "a feature of packages"),
        ("proptest", false, "only for tests"),
        ("evenkeel-testing", false, "only for tests"),
        ("cc", false, "only for build scripts"),
        ("serde_derive", false, "a macro"),
        ("syn", false, "only for macros"),
        ("windows-sys", false, "for another system"),
    ];
    for (name, is_linked, reason) in crates {
        assert_eq!(
            components.iter().any(|component| component["name"] == name),
            is_linked,
            "{name}: {reason}"
        );
    }

    let dependencies = sbom["dependencies"].as_array().expect("a list");
    let used = dependencies
        .iter()
        .flat_map(|entry| entry["dependsOn"].as_array().expect("a list"));
    let listed: BTreeSet<_> = components
        .iter()
        .map(|component| component["bom-ref"].as_str())
        .collect();
    assert_eq!(used.map(Value::as_str).collect::<BTreeSet<_>>(), listed);
}

fn check_licenses(workspace: &Workspace, sbom: &Value) {
    workspace.sh("diff --recursive archive/licenses deb/usr/share/doc/evenkeel/licenses");
    let crates = workspace.read("archive/licenses/crates.txt");
    let components = sbom["components"].as_array().expect("a list");
    for component in components.iter().filter(|component| component["purl"].is_string()) {
        let [name, version] = ["name", "version"].map(|key| component[key].as_str().expect("a text"));
        assert!(
            crates.contains(&format!("\n--- {name} {version}: ")),
            "{name} has no license text"
        );
    }
    let texts = [
        ("crates.txt", "Copyright (c) Tokio Contributors"),
        ("crates.txt", ": aws-lc/LICENSE\n"),
        ("crates.txt", ": zstd/LICENSE\n"),
        ("crates.txt", "Microsoft Corporation, Daan Leijen"),
        ("crates.txt", ": standard text of MIT\n"),
        ("rust-standard-library.txt", "Permission is hereby granted"),
    ];
    for (file, text) in texts {
        assert!(
            workspace.read(&format!("archive/licenses/{file}")).contains(text),
            "{file} lacks {text:?}"
        );
    }
}

#[test]
#[ignore = "system: needs docker"]
fn the_image_has_the_licenses_of_its_libraries() {
    let (_engine, workspace) = (Engine::here(), Workspace::new());
    let name = format!("evenkeel-licenses-{}", std::process::id());
    let files = workspace.sh(&format!(
        "trap 'docker rm --volumes {name} >&2 || true; docker rmi {name} >&2' EXIT
         package --tag {name} image; docker create --name {name} {name}; docker export {name} | tar --list"
    ));
    let licenses = [
        "doc/evenkeel/LICENSE",
        "doc/evenkeel/licenses/crates.txt",
        "doc/evenkeel/licenses/rust-standard-library.txt",
        "doc/evenkeel/licenses/system.txt",
        "doc/libc6/copyright",
        "doc/libgcc-s1/copyright",
        "doc/ca-certificates/copyright",
        "common-licenses/LGPL-2.1",
    ];
    for file in licenses {
        assert!(
            files.lines().any(|line| line == format!("usr/share/{file}")),
            "{file} is missing in:\n{files}"
        );
    }
}

#[test]
#[ignore = "system: needs python3"]
fn a_release_rejects_a_program_that_needs_a_new_glibc() {
    let workspace = Workspace::new();
    // Each program that is linked with glibc 2.34 or later needs at least that version.
    let needs_new_glibc = workspace
        .try_sh("readelf --version-info program | grep -q GLIBC_2.34")
        .status
        .success();
    let output = workspace.try_sh("package --release archive");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(
        errors.contains("a release must run with 2.31"),
        needs_new_glibc,
        "{errors}"
    );
    assert_eq!(output.status.success(), !needs_new_glibc, "{errors}");
}

#[test]
#[ignore = "system: needs docker"]
fn the_steps_of_a_release_check_and_collect_its_files() {
    let _engine = Engine::here();
    let workspace = Workspace::new();
    let image = format!("evenkeel-release-{}", std::process::id());

    workspace.sh(&format!(
        r#"trap 'docker rmi {image} >&2' EXIT
        export RELEASE_GLIBC=2.99
        package --release deb archive >&2
        "$SOURCE/deploy/release" image . package --tag {image} >&2
        "$SOURCE/deploy/check-release" package >&2"#
    ));

    workspace.sh("mkdir -p artifacts/arm; mv package artifacts");
    workspace.sh("cd artifacts/arm; echo other >evenkeel_arm64.deb; sha256sum evenkeel* >SHA256SUMS");
    let checked = workspace.sh(r#"LC_ALL=C "$SOURCE/deploy/release" collect artifacts release"#);
    assert_eq!(checked.matches(": OK").count(), 6, "{checked}");
}

/// The training fails unless each of its requests gets the expected status.
#[test]
#[ignore = "system: needs python3"]
fn the_program_serves_all_traffic_of_its_training() {
    for program in ["python3", "curl", "openssl"] {
        need::program(program);
    }

    let output = Command::new("python3")
        .args(["-B", &format!("{SOURCE}/deploy/pgo/train.py"), "--quick"])
        .arg(binary::evenkeel())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "system: needs python3"]
fn an_existing_program_is_not_packaged_as_a_trained_one() {
    let errors = Workspace::new().sh("! package --pgo archive 2>&1");
    assert!(errors.contains("leave out either --pgo or --binary"), "{errors}");
}

#[test]
fn only_a_final_version_with_its_own_tag_is_published_as_the_latest() {
    let workspace = Workspace {
        folder: tempfile::tempdir().unwrap(),
    };
    // These stand-ins print their arguments, so nothing leaves the machine.
    workspace.sh(
        r#"mkdir bin deploy files; touch files/SHA256SUMS; cp "$SOURCE/deploy/release" deploy
        printf '#!/bin/sh\necho "$*"\n' >bin/docker; chmod +x bin/docker; cp bin/docker bin/gh"#,
    );

    for (version, is_final) in [("4.5.6", true), ("4.5.6-rc.2", false)] {
        fs::write(workspace.path("Cargo.toml"), format!("version = \"{version}\"\n")).unwrap();
        workspace.sh(&format!(
            "deploy/release check-tag v{version}; ! deploy/release check-tag v4.5.7"
        ));

        let calls = workspace.sh(
            r#"export PATH="$PWD/bin:$PATH" GITHUB_REPOSITORY=Ada/Keel GITHUB_ACTOR=ada GH_TOKEN=secret
            deploy/release push files; deploy/release create files"#,
        );

        let image = format!("ghcr.io/ada/keel:{version}");
        assert!(calls.contains(&format!(" {image}-x86_64 {image}-aarch64\n")), "{calls}");
        assert!(calls.contains(&format!("release create v{version} ")) && calls.ends_with(" files/SHA256SUMS"));
        assert_eq!(calls.contains(":latest"), is_final, "{calls}");
        assert_eq!(calls.contains("--prerelease"), !is_final, "{calls}");
        assert!(!calls.contains("secret"), "{calls}");
    }
}

#[test]
fn the_profile_release_strips_the_program_and_dist_keeps_its_line_numbers() {
    let workspace = Workspace {
        folder: tempfile::tempdir().unwrap(),
    };
    let manifest = include_str!("../../../Cargo.toml");
    let profiles = &manifest[manifest.find("[profile.release]").unwrap()..];
    let package = r"
        [workspace]

        [package]
        name = 'evenkeel'
        edition = '2024'
        ";
    fs::write(workspace.path("Cargo.toml"), format!("{package}{profiles}")).unwrap();
    workspace.sh("mkdir src; echo 'fn main() {}' >src/main.rs");

    let compiler_call = |profile: &str| {
        workspace.sh(&format!(
            "RUSTC_WORKSPACE_WRAPPER= cargo check --verbose --profile {profile} 2>&1"
        ))
    };

    let release = compiler_call("release");
    assert!(release.contains("strip=symbols"), "{release}");
    let dist = compiler_call("dist");
    assert!(
        dist.contains("debuginfo=line-tables-only") && !dist.contains("strip="),
        "{dist}"
    );
}
