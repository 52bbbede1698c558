//! A real engine of its own, Docker or Podman, on a host of a test network, so that each peer can have one. It shares
//! neither sockets nor storage with the engines of the machine.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rustix::process::Signal;

use crate::docker::copy_files;
use crate::need;
use crate::network::Host;
use crate::process::{Process, Spawn};
use crate::wait::wait_until;

/// The image of `test-node`, which gets the command of a container as its arguments. It also has a shell.
pub const IMAGE: &str = "test-node";
/// Hides the folders in which engines keep locks and networks, whatever their flags say, and keeps the namespace alive.
const PRIVATE_FOLDERS: &str = "for folder in /run /var/lib /dev/shm; do mount -t tmpfs tmpfs $folder || exit; done; echo ready; exec sleep infinity";
/// Lets Podman work without systemd, and without raising the limits of this process.
const PODMAN_SETTINGS: &str = r#"
    [containers]
    default_ulimits = []

    [engine]
    cgroup_manager = "cgroupfs"
    events_logger = "file"
    "#;

/// The program of an engine.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EngineKind {
    /// Docker.
    Docker,
    /// Podman, as a service.
    Podman,
}

/// A running engine with [`IMAGE`]. Its containers are removed with it.
#[derive(Debug)]
pub struct HostEngine {
    /// The program of the engine.
    pub kind: EngineKind,
    daemon: Option<Process>,
    /// The process that holds the namespaces of the engine.
    holder: Process,
    /// The daemon and the client.
    programs: [PathBuf; 2],
    folder: PathBuf,
}

impl HostEngine {
    /// Returns the socket of the engine whose files are in this folder.
    pub fn socket(folder: &Path) -> String {
        format!("unix://{}", folder.join("engine.sock").display())
    }

    /// Starts an engine with its files in a new folder, and imports the image.
    #[track_caller]
    pub fn start(kind: EngineKind, host: &Host, folder: PathBuf) -> Self {
        let (names, settings) = match kind {
            EngineKind::Docker => (["dockerd", "docker"], "{}"),
            EngineKind::Podman => (["podman"; 2], PODMAN_SETTINGS),
        };
        let (programs, ldd) = ([need::program(names[0]), need::program(names[1])], need::program("ldd"));
        let (root, image) = (folder.join("image"), folder.join("image.tar").display().to_string());
        fs::create_dir_all(&root).expect("can create the folder of the engine");
        fs::write(folder.join("settings"), settings).expect("can write to the folder of the engine");
        let holder = host.spawn("namespaces", &need::program("unshare"), Signal::KILL);
        let holder = holder
            .args(["--mount", "sh", "-c", PRIVATE_FOLDERS])
            .start(temporary_folder());
        wait_until("the namespaces", || holder.log().contains("ready"));
        let mut engine = Self {
            kind,
            daemon: None,
            holder,
            programs,
            folder,
        };
        engine.restart();
        copy_files(&root, &ldd);
        let packed = Command::new("tar")
            .args(["--create", "--file", &image, "."])
            .current_dir(root)
            .status();
        assert!(
            packed.expect("tar runs").success(),
            "tar failed to pack the files of the image"
        );
        engine.run(&[
            "import",
            r#"--change=ENTRYPOINT ["/test-node"]"#,
            "--change=EXPOSE 8000",
            &image,
            IMAGE,
        ]);
        engine
    }

    /// Shuts the engine down if it runs, and starts it again. Docker stops its containers meanwhile.
    #[track_caller]
    pub fn restart(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.terminate();
        }
        let enter = [
            "nsenter",
            "--mount",
            "--net",
            "--target",
            &self.holder.pid().to_string(),
            "--",
        ]
        .map(OsString::from);
        let flag = |(flag, name): (&str, &str)| format!("--{flag}={}", self.folder.join(name).display());
        let spawn = Spawn::through(format!("{:?}", self.kind), &enter, &self.programs[0], Signal::TERM)
            .env("PATH", evenkeel::sys::command::PATH)
            .arg("--storage-driver=vfs");
        let spawn = match self.kind {
            EngineKind::Docker => spawn
                .args(
                    [
                        ("config-file", "settings"),
                        ("data-root", "data"),
                        ("exec-root", "run"),
                        ("pidfile", "pid"),
                    ]
                    .map(flag),
                )
                .arg("--host"),
            EngineKind::Podman => spawn
                .env("CONTAINERS_CONF", self.folder.join("settings"))
                .args([("root", "data"), ("network-config-dir", "networks")].map(flag))
                .args(["system", "service", "--time=0"]),
        };
        self.daemon = Some(spawn.arg(Self::socket(&self.folder)).start(temporary_folder()));
        wait_until("the engine", || self.try_run(&["ps"]).status.success());
    }

    /// Runs the client with these arguments and returns its standard output; panics if it fails.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> String {
        let output = self.try_run(arguments);
        assert!(
            output.status.success(),
            "{arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn try_run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&self.programs[1]);
        command.env_clear();
        match self.kind {
            EngineKind::Docker => command.arg("--host"),
            EngineKind::Podman => command
                .env("CONTAINERS_CONF", self.folder.join("settings"))
                .args(["--remote", "--url"]),
        };
        command
            .arg(Self::socket(&self.folder))
            .args(arguments)
            .output()
            .expect("the client runs")
    }
}

impl Drop for HostEngine {
    fn drop(&mut self) {
        let containers = String::from_utf8_lossy(&self.try_run(&["ps", "--all", "--quiet"]).stdout).into_owned();
        let remove: &[&str] = match self.kind {
            EngineKind::Docker => &["rm", "--force"],
            EngineKind::Podman => &["rm", "--force", "--depend", "--time=0"],
        };
        // One command would remove them at the same time, at which Docker 20.10 can deadlock.
        for container in containers.lines() {
            self.try_run(&[remove, &[container]].concat());
        }
    }
}

fn temporary_folder() -> tempfile::TempDir {
    tempfile::tempdir().expect("can create a temporary folder")
}
