//! A machine with a peer that was just installed, on an address of the loopback network.

use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::{fs, io};

use cluster_tests::process::{Process, Spawn};
use cluster_tests::wait::wait_until;
use cluster_tests::{binary, ports};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

pub(super) struct Machine {
    pub(super) id: String,
    pub(super) web: SocketAddr,
    pub(super) api: SocketAddr,
    /// The address for other peers.
    pub(super) address: SocketAddr,
    process: Option<Process>,
    folder: TempDir,
}

impl Machine {
    /// Starts the peer `lb-<number>`. Its settings end with `more`.
    pub(super) fn install(number: usize, more: &str) -> Self {
        let (id, web, folder) = (
            format!("lb-{number}"),
            ports::free(),
            tempfile::tempdir().expect("a folder"),
        );
        let mut machine = Self {
            id,
            web,
            api: ports::free(),
            address: ports::free(),
            process: None,
            folder,
        };
        let (id, data) = (&machine.id, machine.path("data"));
        let settings = format!(
            r#"# My peer
[peer]
id = "{id}"
workers = 1
announce = "0s"
data_dir = {data:?}
[api]
listen = "{}"
[[listener]]
name = "web"
listen = "{web}" # for clients
{more}"#,
            machine.api
        );
        fs::write(machine.path("evenkeel.toml"), settings).expect("can write the settings");
        machine.start();
        wait_until("the first catalog", || {
            machine.leader()["committed_revision"].is_number()
        });
        machine
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(super) fn settings(&self) -> String {
        fs::read_to_string(self.path("evenkeel.toml")).expect("the settings")
    }

    /// Kills the peer if it runs, and starts it.
    pub(super) fn start(&mut self) {
        self.kill();
        let spawn =
            Spawn::new(&self.id, &binary::evenkeel(), Signal::KILL).env("RUNTIME_DIRECTORY", self.folder.path());
        let spawn = spawn.arg("run").arg("--config").arg(self.path("evenkeel.toml"));
        self.process = Some(spawn.start(tempfile::tempdir().expect("a folder")));
        self.wait_started();
    }

    /// Waits until no restart is under way, and returns the id of the process.
    pub(super) fn wait_started(&self) -> Option<Pid> {
        let mut status = Value::Null;
        wait_until("the start of the peer", || {
            status = self.get("/api/v1/restart");
            status["restarting"] == false
        });
        Pid::from_raw(status["process"].as_i64()?.try_into().ok()?)
    }

    /// Kills the process that has replaced the first one too.
    pub(super) fn kill(&mut self) {
        let Some(first) = self.process.take() else { return };
        let current = self.get("/api/v1/restart")["process"]
            .as_i64()
            .and_then(|id| Pid::from_raw(id.try_into().ok()?));
        current.into_iter().for_each(|id| _ = kill_process(id, Signal::KILL));
        drop(first);
        if !std::thread::panicking() {
            let lock = || fs::File::open(self.path("data/lock")).expect("the lock file");
            let is_free = || rustix::fs::flock(lock(), rustix::fs::FlockOperation::NonBlockingLockExclusive).is_ok();
            wait_until("the end of the peer", || {
                is_free() && std::net::TcpStream::connect(self.web).is_err()
            });
        }
    }

    /// Starts a command that uses this socket, and gives it its input.
    pub(super) fn spawn(&self, socket: &Path, arguments: &[&str], input: &str) -> Child {
        let mut command = Command::new(binary::evenkeel());
        command
            .args(arguments)
            .env_clear()
            .env("EVENKEEL_API", format!("unix:{}", socket.display()));
        command
            .env("EVENKEEL_CONFIG", self.path("evenkeel.toml"))
            .current_dir(self.folder.path());
        let child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child = child.expect("evenkeel runs");
        // The command may have ended without reading.
        let _: io::Result<()> = child.stdin.take().expect("a pipe").write_all(input.as_bytes());
        child
    }

    /// Runs a command, and returns all that it has printed.
    pub(super) fn run(&self, arguments: &[&str], input: &str) -> Result<String, String> {
        let child = self.spawn(&self.path("commands.sock"), arguments, input);
        let Output { status, stdout, stderr } = child.wait_with_output().expect("evenkeel runs");
        let printed = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        if status.success() { Ok(printed) } else { Err(printed) }
    }

    /// Returns a response of the API; `null` if there is none.
    pub(super) fn get(&self, path: &str) -> Value {
        self.run(&["api", path], "")
            .ok()
            .and_then(|text| serde_json::from_str(&text).ok())
            .unwrap_or_default()
    }

    pub(super) fn leader(&self) -> Value {
        self.get("/api/v1/leader")
    }

    /// Returns the electors, if the peer knows a leader.
    pub(super) fn electors(&self) -> Vec<String> {
        let leader = self.leader();
        let electors = leader["electors"]
            .as_array()
            .filter(|_| leader["leader"].is_object())
            .into_iter()
            .flatten();
        electors
            .filter_map(|elector| Some(elector["id"].as_str()?.to_owned()))
            .collect()
    }

    /// Makes the peer a cluster, and returns the output of `evenkeel invite`.
    #[track_caller]
    pub(super) fn invite(&self) -> String {
        self.run(&["invite", "--listen", &self.address.to_string()], "")
            .expect("the command succeeds")
    }

    pub(super) fn join(&self, invitation: &str, options: &[&str]) -> Result<String, String> {
        self.run(
            &[&["join", "--listen", &self.address.to_string()], options].concat(),
            invitation,
        )
    }

    /// Applies a catalog, which may have shared settings for machines that join later.
    #[track_caller]
    pub(super) fn apply(&self, catalog: &str) -> String {
        let file = self.path("catalog.toml");
        fs::write(&file, catalog).expect("can write the catalog");
        self.run(
            &["apply", "--yes", "--force", file.to_str().expect("the path is UTF-8")],
            "",
        )
        .expect("the command succeeds")
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}
