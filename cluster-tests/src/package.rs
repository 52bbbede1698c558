//! Builds packages and images, and removes the containers in which tests have tried them.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use crate::binary;
use crate::docker::Engine;

/// The root of the source code.
pub const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs `deploy/package` with the program that the tests use, and returns the name of the package or image.
#[track_caller]
pub fn package(arguments: &[&str]) -> String {
    package_from(Path::new(SOURCE), &binary::evenkeel(), arguments)
}

/// Does the same with the source code and the program of any version.
#[track_caller]
pub fn package_from(source: &Path, program: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(source.join("deploy/package"));
    command.arg("--binary").arg(program).args(arguments);
    // The program is large without optimization, and the package is soon deleted.
    command
        .env("DPKG_DEB_COMPRESSOR_TYPE", "gzip")
        .env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
    let output = command.stdin(Stdio::null()).output().expect("the script runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Returns the file of the Debian package, which the first test that needs it makes.
pub fn debian_package() -> &'static str {
    static PACKAGE: OnceLock<String> = OnceLock::new();
    PACKAGE.get_or_init(|| package(&["deb"]))
}

/// Removes the containers, images and networks of a test when the test ends.
#[derive(Debug)]
pub struct Cleanup<'e> {
    /// The engine that has them.
    pub engine: &'e Engine,
    /// The names of the containers.
    pub containers: Vec<String>,
    /// The names of the images.
    pub images: Vec<String>,
    /// The names of the networks.
    pub networks: Vec<String>,
}

impl<'e> Cleanup<'e> {
    /// Returns one that has nothing to remove yet.
    pub fn new(engine: &'e Engine) -> Self {
        Self {
            engine,
            containers: Vec::new(),
            images: Vec::new(),
            networks: Vec::new(),
        }
    }

    /// Starts a container with these arguments of `docker run --detach`.
    #[track_caller]
    pub fn start(&mut self, name: &str, arguments: &[&str]) {
        self.containers.push(name.to_owned());
        self.engine
            .run([&["run", "--detach", "--name", name], arguments].concat());
    }

    /// Creates a network, and returns its name. In the default network, another test could get a floating address, or
    /// the address of a machine that reboots.
    #[track_caller]
    pub fn create_network(&mut self, name: &str) -> String {
        let network = own_name(name);
        self.networks.push(network.clone());
        self.engine.run(["network", "create", &network]);
        network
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
pub fn own_name(name: &str) -> String {
    format!("evenkeel-{name}-{}", std::process::id())
}
