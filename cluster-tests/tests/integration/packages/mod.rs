//! Tests of the Debian package, the container image, and the files for Docker Compose and Kubernetes.

use std::path::Path;
use std::process::{Command, Stdio};

use cluster_tests::binary;
use cluster_tests::docker::Engine;
use serde_json::Value;

mod change_key;
mod compose;
mod debian;
mod django;
mod kubernetes;
mod three_machines;

/// The root of the source code.
const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs `deploy/package` with the program that the tests use, and returns the name of the package or image.
#[track_caller]
fn package(arguments: &[&str]) -> String {
    let mut command = Command::new(Path::new(SOURCE).join("deploy/package"));
    command.arg("--binary").arg(binary::evenkeel()).args(arguments);
    // The program is large without optimization, and the package is soon deleted.
    command
        .env("DPKG_DEB_COMPRESSOR_TYPE", "gzip")
        .env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
    let output = command.stdin(Stdio::null()).output().expect("the script runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Removes the containers, images and networks of a test when the test ends.
struct Cleanup<'e> {
    engine: &'e Engine,
    containers: Vec<String>,
    images: Vec<String>,
    networks: Vec<String>,
}

impl<'e> Cleanup<'e> {
    fn new(engine: &'e Engine) -> Self {
        Self {
            engine,
            containers: Vec::new(),
            images: Vec::new(),
            networks: Vec::new(),
        }
    }

    /// Starts a container with these arguments of `docker run --detach`.
    #[track_caller]
    fn start(&mut self, name: &str, arguments: &[&str]) {
        self.containers.push(name.to_owned());
        self.engine
            .run([&["run", "--detach", "--name", name], arguments].concat());
    }
}

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        for name in &self.containers {
            self.engine.try_run(["rm", "--force", "--volumes", name]);
        }
        for name in &self.images {
            self.engine.try_run(["rmi", "--force", name]);
        }
        for name in &self.networks {
            self.engine.try_run(["network", "rm", name]);
        }
    }
}

/// Returns a name that no other test process uses.
fn own_name(name: &str) -> String {
    format!("evenkeel-{name}-{}", std::process::id())
}

/// Reads the ids and states of peers from the output of `evenkeel peers --json`.
fn peer_states(output: &str) -> Vec<(String, String)> {
    let output: Value = serde_json::from_str(output).unwrap_or_default();
    let peers = output["items"].as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut peers: Vec<_> = peers
        .iter()
        .map(|peer| (text(&peer["id"]), text(&peer["state"])))
        .collect();
    peers.sort();
    peers
}
