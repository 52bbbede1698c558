//! The two files of the Debian package, and the peers that run with them.
//!
//! The peers are in a network that reaches no other. The paths of an installation lead into a temporary folder, in
//! which the files exist that examples name.

use std::fs;
use std::io::{Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_tests::binary;
use cluster_tests::certificates::Authority;
use cluster_tests::network::Network;
use cluster_tests::peer::Peer;
use cluster_tests::process::Process;
use cluster_tests::wait::wait_until;
use evenkeel_core::keys::ClusterKey;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::SOURCE;
use super::settings_file::SettingsFile;

/// The folders of a machine that examples use.
const FOLDERS: [&str; 4] = ["/etc/", "/var/", "/usr/", "/run/"];
const CATALOG: &str = "/etc/evenkeel/catalog.toml";
const SETTINGS: &str = "/etc/evenkeel/evenkeel.toml";

/// An installation on as many machines as its settings have seeds.
pub(super) struct Installation<'n> {
    network: &'n Network,
    peers: Vec<Peer>,
    settings: SettingsFile,
    catalog: SettingsFile,
    is_applied: bool,
    root: TempDir,
}

impl<'n> Installation<'n> {
    pub(super) fn new(network: &'n Network) -> Self {
        let [settings, catalog] = ["evenkeel.toml", "catalog.toml"].map(|name| {
            let mut file = SettingsFile::default();
            file.add(&fs::read_to_string(Path::new(SOURCE).join("deploy/debian").join(name)).expect("a package file"));
            file
        });
        let root = tempfile::tempdir().expect("a temporary folder");
        for folder in ["etc/evenkeel", "var/log/evenkeel", "run/apps"] {
            fs::create_dir_all(root.path().join(folder)).expect("can create a folder");
        }
        // The certificate that the reader of https.md has bought.
        create_file(&root.path().join("blog.pem"));

        Self {
            network,
            peers: Vec::new(),
            settings,
            catalog,
            is_applied: false,
            root,
        }
    }

    /// Adds an example to the file that its first line names.
    pub(super) fn add(&mut self, example: &str) {
        if example.starts_with("# catalog.toml") {
            self.catalog.add(example);
        } else {
            self.settings.add(example);
            self.peers.clear();
        }
        self.is_applied = false;
    }

    /// Starts the peers and applies the catalog, unless they already use both files.
    pub(super) fn activate(&mut self) -> Result<(), String> {
        if self.peers.is_empty() {
            self.start()?;
        }
        if !std::mem::replace(&mut self.is_applied, true) {
            fs::write(self.path(CATALOG), self.localized_catalog()).expect("can write the catalog");
            self.run(&format!("evenkeel apply {CATALOG} --yes"))?;

            // `apply` also succeeds if only some peers can use a shared item.
            let answers = self.run("evenkeel api /api/v1/shared-settings")?;
            if answers.contains("\"unused\"") || answers.contains("\"partial\"") || answers.contains("\"last_good\"") {
                return Err(answers);
            }
        }
        Ok(())
    }

    fn localized_catalog(&self) -> String {
        self.localize(&self.catalog.text())
            .replace("\"eth0\"", "\"wire\"")
            .replace("https://hooks.example.com", "http://127.0.0.1:8000")
    }

    /// Waits until each node has been checked, as it is by the time that a reader has typed a command.
    pub(super) fn wait_for_checks(&mut self) {
        wait_until("the first checks", || {
            let [nodes, problems] = ["nodes", "problems"].map(|list| {
                let text = self
                    .run(&format!("evenkeel api /api/v1/{list}"))
                    .expect("the API responds");
                serde_json::from_str::<Value>(&text).expect("JSON")["items"]
                    .as_array()
                    .expect("a list")
                    .clone()
            });
            // No peer checks the nodes of a private region that has none.
            let missing = problems.iter().filter(|problem| problem["code"] == "path_missing");
            let unreached: Vec<&Value> = missing.flat_map(|problem| problem["of"].as_array()).flatten().collect();
            nodes
                .iter()
                .all(|node| node["state"]["verdict"] != "unknown" || unreached.contains(&&node["id"]))
        });
    }

    fn start(&mut self) -> Result<(), String> {
        let mut text = self.localize(&self.settings.text()).replace("\"eth0\"", "\"wire\"");
        // No example may use the Docker engine of this machine.
        for kind in ["type", "from"].map(|key| format!("{key} = \"docker\"")) {
            let engine = format!("engine = \"unix://{}\"\n", self.path("/run/docker.sock").display());
            text = text.replace(&kind, &format!("{engine}{kind}"));
        }
        let seed = |machine: usize| format!("10.0.0.{}:7940", machine + 1);
        let machines = (0..3).filter(|machine| text.contains(&seed(*machine))).count().max(1);
        for machine in 0..machines {
            text = text.replace(
                &seed(machine),
                &format!("{}:7940", self.network.host(machine).address()),
            );
        }
        fs::write(self.path(SETTINGS), text).expect("can write the settings");
        self.run(&format!("evenkeel check {SETTINGS}"))?;
        let started: Vec<Process> = (0..machines).map(|machine| self.spawn(machine)).collect();
        self.peers = started.into_iter().map(Peer::await_ready_of).collect();
        wait_until("a leader", || {
            self.run("evenkeel api /api/v1/leader")
                .is_ok_and(|out| serde_json::from_str::<Value>(&out).is_ok_and(|leader| leader["leader"].is_object()))
        });
        Ok(())
    }

    fn spawn(&self, machine: usize) -> Process {
        let (id, folder) = (
            format!("lb-{}", machine + 1),
            tempfile::tempdir().expect("a temporary folder"),
        );
        let spawn = self.network.host(machine).spawn(&id, &binary::evenkeel(), Signal::KILL);
        let spawn = spawn
            .env("EVENKEEL_PEER_ID", &id)
            .env("RUNTIME_DIRECTORY", folder.path());
        spawn.arg("run").arg("--config").arg(self.path(SETTINGS)).start(folder)
    }

    /// Runs a line of the shell on the first machine, with the rights that `sudo` gives, and returns its output.
    /// Standard input is a password.
    pub(super) fn run(&mut self, line: &str) -> Result<String, String> {
        let mut input = tempfile::tempfile().expect("a temporary file");
        input
            .write_all(b"correct horse battery\n")
            .and_then(|()| input.rewind())
            .expect("can write the password");
        let mut shell = Command::new("/bin/sh");
        shell
            .arg("-c")
            .arg(self.localize(line))
            .current_dir(self.root.path())
            .stdin(input)
            .env_clear();
        shell
            .env("PATH", binary::evenkeel().parent().expect("a folder"))
            .env("HOME", self.root.path());
        if let Some(peer) = self.peers.first_mut() {
            shell.env(
                "EVENKEEL_API",
                format!("unix:{}", peer.process().folder().join("commands.sock").display()),
            );
        }
        let output = self.network.host(0).within(|| shell.output()).expect("the shell runs");
        let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        if output.status.success() {
            Ok(out)
        } else {
            Err(format!("`{line}`: {}\n{out}{err}", output.status))
        }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }

    /// Moves the paths in a text into the temporary folder, and creates the files that they name.
    fn localize(&self, text: &str) -> String {
        let is_separator = |c: char| c.is_whitespace() || "\":".contains(c);
        let localize = |word: &str| {
            if FOLDERS.iter().any(|folder| word.starts_with(folder)) {
                create_file(&self.path(word.trim_end_matches(is_separator)));
                format!("{}{word}", self.root.path().display())
            } else {
                word.to_owned()
            }
        };
        text.split_inclusive(is_separator).map(localize).collect()
    }
}

/// Creates a file that the reader of an example has, with the content that its name stands for.
fn create_file(path: &Path) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let write = |path: &Path, text: &[u8]| {
        fs::create_dir_all(path.parent().expect("a folder")).expect("can create a folder");
        fs::write(path, text).expect("can write a file");
        fs::set_permissions(path, fs::Permissions::from_mode(0o700)).expect("can set the mode of a file");
    };
    match name.rsplit_once('.') {
        _ if path.exists() => {}
        Some(("cluster", "key")) => write(path, ClusterKey::generate().expect("a key").to_text().as_bytes()),
        Some((site, "pem" | "crt")) => {
            let (certificate, key) = Authority::new().issue(&[&format!("{site}.example.com")]);
            write(path, certificate.as_bytes());
            write(&path.with_extension("key"), key.as_bytes());
        }
        Some((_, "mmdb")) => {
            write(
                path,
                &fs::read(Path::new(SOURCE).join("src/core/geo/fixture.mmdb")).expect("a GeoIP file"),
            );
        }
        Some((_, "htpasswd")) => write(path, b"bob:$apr1$Xk3/a.9z$R2qgTpOjAvKnyOknwjnrf1\n"),
        Some((_, "url")) => write(path, b"http://127.0.0.1:8000/hook\n"),
        Some((_, "secret" | "html" | "txt")) => write(path, b"# text\n"),
        None if path.parent().is_some_and(|folder| folder.ends_with("bin")) => write(path, b"#!/bin/sh\n"),
        None => fs::create_dir_all(path).expect("can create a folder"),
        Some(_) => {}
    }
}
