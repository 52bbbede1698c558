//! A machine at one end of the line, with its peer and its commands.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::acme::{spawn_with_resolver, write_resolver_file};
use crate::api::{Api, Request};
use crate::binary;
use crate::network::{Isolation, Namespace};
use crate::peer::{Peer, write_settings};
use crate::regions::{WEB, ip};
use crate::wait::{WAIT_TIMEOUT, wait_until};

const PACKAGE_SETTINGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/debian/evenkeel.toml");
const API: Api = Api {
    address: SocketAddr::new(WEB.ip(), 8_080),
    namespace: None,
};

/// A host whose interface is `wire`. Its peer has the default ports.
#[derive(Debug)]
pub struct LineMachine {
    /// The id of its peer.
    pub id: String,
    program: PathBuf,
    peer: Option<Peer>,
    pub(super) namespace: Namespace,
    folder: TempDir,
}

impl LineMachine {
    /// Creates a host at the bridge of a router, with the address `<network>.<number>`.
    pub(super) fn new(id: &str, router: &Namespace, network: &str, number: u8) -> Self {
        let namespace = Namespace::new().expect("can create a network namespace");
        ip(
            router,
            &format!("link add name {id} type veth peer name wire netns {}", namespace.pid()),
        );
        ip(router, &format!("link set {id} master lan up"));
        // Otherwise, queues and counters would take a batch of packets for one packet.
        ip(&namespace, "link set lo up\nlink set wire gso_max_segs 1 up");
        ip(
            &namespace,
            &format!("address add {network}.{number}/24 dev wire\nroute add default via {network}.254"),
        );

        // Use memory instead of a disk if possible, so that slow disks do not affect measured times.
        let folder = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .expect("can create a temporary folder");
        write_resolver_file(folder.path());

        Self {
            id: id.to_owned(),
            program: binary::evenkeel(),
            peer: None,
            namespace,
            folder,
        }
    }

    /// Starts a peer with the settings of the Debian package and these further sections.
    pub fn install(&mut self, sections: &str) {
        let package = fs::read_to_string(PACKAGE_SETTINGS).expect("can read the settings of the package");
        self.start_with(&binary::evenkeel(), &format!("{package}{sections}"));
        self.wait_for_first_commit();
    }

    /// Starts a peer of this program. `settings` has further lines of `[peer]`, and the sections that follow.
    pub fn start_with(&mut self, program: &Path, settings: &str) {
        let data = self.path("data");
        let peer = format!("[peer]\nid = '{}'\nworkers = 2\ndata_dir = {data:?}\n", self.id);
        write_settings(self.folder.path(), &format!("{peer}{settings}"));

        self.program = program.to_owned();
        self.start();
    }

    /// Starts the peer with the settings and the data that the machine has.
    pub fn start(&mut self) {
        let _there = self.visit();
        let process = spawn_with_resolver(&self.id, &self.program, self.folder.path())
            .env("RUNTIME_DIRECTORY", self.folder.path())
            .args(["run", "--config"])
            .arg(self.path("evenkeel.toml"))
            .start(tempfile::tempdir().expect("can create a temporary folder"));
        self.peer = Some(Peer::await_ready_of(process));
    }

    /// Waits until the peer uses a committed catalog.
    #[track_caller]
    pub fn wait_for_first_commit(&self) {
        wait_until("the first catalog", || {
            self.json("/api/v1/leader")["committed_revision"].is_number()
        });
    }

    /// Returns the id of the running process, which `invite` and `join` replace.
    pub fn pid(&self) -> Option<u32> {
        let output = self.run("api /api/v1/restart", "").ok()?;
        let status: Value = serde_json::from_str(&output).ok()?;
        status["process"].as_u64()?.try_into().ok()
    }

    /// Kills the peer.
    pub fn kill(&mut self) {
        let Some(first) = self.peer.take() else { return };
        if let Some(current) = self.pid().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // It may just have ended.
            let _ = kill_process(current, Signal::KILL);
        }
        drop(first);

        if !std::thread::panicking() {
            wait_until("the end of the peer", || !self.listens_on(API.address.port()));
        }
    }

    /// Returns true if a TCP port of this machine accepts connections.
    pub fn listens_on(&self, port: u16) -> bool {
        let _there = self.visit();
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    }

    /// Moves the calling thread to this machine, until the result is dropped.
    pub fn visit(&self) -> Isolation {
        self.namespace.visit()
    }

    /// Returns the path of a file of this machine, such as `evenkeel.toml` or `data`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns the log of the peer, with that of its successors.
    pub fn log(&self) -> String {
        self.peer.as_ref().expect("the peer runs").log()
    }

    /// Returns a response of the API; `null` if there is none.
    pub fn json(&self, path: &str) -> Value {
        let _there = self.visit();
        let response = API.request(&Request::get(path), WAIT_TIMEOUT);
        response.map_or(Value::Null, |response| response.json)
    }

    /// Returns the number of peers that this peer calls alive, including itself.
    pub fn living_peers(&self) -> usize {
        let peers = self.json("/api/v1/peers");
        let rows = peers["items"].as_array().into_iter().flatten();
        rows.filter(|row| row["state"] == "alive").count()
    }

    /// Runs a command as with `sudo`, and returns all that it has printed.
    pub fn run(&self, arguments: &str, input: &str) -> Result<String, String> {
        fs::write(self.path("input"), input).expect("can write to the temporary folder");
        let _there = self.visit();
        let output = Command::new(&self.program)
            .args(arguments.split(' '))
            .env_clear()
            .env("EVENKEEL_API", format!("unix:{}", self.path("commands.sock").display()))
            .env("EVENKEEL_CONFIG", self.path("evenkeel.toml"))
            .current_dir(self.folder.path())
            .stdin(File::open(self.path("input")).expect("can read the input"))
            .output()
            .expect("evenkeel runs");

        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() {
            Ok(printed)
        } else {
            Err(printed)
        }
    }

    /// Returns the output of `evenkeel invite`.
    #[track_caller]
    pub fn invite(&self) -> String {
        self.run("invite", "").expect("the peer invites")
    }

    /// Applies a catalog.
    #[track_caller]
    pub fn apply(&self, catalog: &str) {
        fs::write(self.path("catalog.toml"), catalog).expect("can write to the temporary folder");
        self.run("apply --yes catalog.toml", "")
            .expect("the catalog is applied");
    }
}

impl Drop for LineMachine {
    fn drop(&mut self) {
        self.kill();
    }
}
