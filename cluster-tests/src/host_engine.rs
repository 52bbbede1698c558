//! A real Docker engine of its own on a host of a test network, so that each peer can have one.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rustix::process::Signal;

use crate::docker::Engine;
use crate::need;
use crate::network::Host;
use crate::process::Process;
use crate::wait::wait_until;

/// A running engine with the image of `test-node`. Its containers are removed with it.
#[derive(Debug)]
pub struct HostEngine {
    daemon: Option<Process>,
    programs: [PathBuf; 2],
    folder: PathBuf,
}

impl HostEngine {
    /// Returns the socket of the engine whose files are in this folder.
    pub fn socket(folder: &Path) -> String {
        format!("unix://{}", folder.join("docker.sock").display())
    }

    /// Starts an engine with its files in a new folder, and imports the image of `main`.
    #[track_caller]
    pub fn start(host: &Host, folder: PathBuf, main: &Engine) -> Option<Self> {
        std::fs::create_dir_all(&folder).expect("can create the folder of the engine");
        std::fs::write(folder.join("daemon.json"), "{}").expect("can write to the folder of the engine");
        let mut engine = Self { daemon: None, programs: [need::program("dockerd")?, need::program("docker")?], folder };
        engine.restart(host);
        let image = engine.folder.join("image.tar").display().to_string();
        main.run(["save", "--output", &image, main.image()]);
        engine.run(&["load", "--input", &image]);
        Some(engine)
    }

    /// Shuts the engine down if it runs, which stops its containers, and starts it again.
    #[track_caller]
    pub fn restart(&mut self, host: &Host) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.terminate();
        }
        let files = [("config-file", "daemon.json"), ("data-root", "data"), ("exec-root", "run"), ("pidfile", "pid")];
        let spawn = (host.spawn("dockerd", &self.programs[0], Signal::TERM))
            .env("PATH", evenkeel::sys::command::PATH)
            .args(files.map(|(flag, name)| format!("--{flag}={}", self.folder.join(name).display())))
            .args(["--storage-driver=vfs", "--host", &Self::socket(&self.folder)])
            // If the machine runs containerd as a service, all engines share it.
            .arg(format!("--containerd-namespace=test-{}-{}", std::process::id(), host.address()));
        self.daemon = Some(spawn.start(tempfile::tempdir().expect("can create a temporary folder")));
        wait_until("the engine", || self.try_run(&["ps"]).status.success());
    }

    /// Runs `docker` with these arguments and returns its standard output; panics if it fails.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> String {
        let output = self.try_run(arguments);
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn try_run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&self.programs[1]);
        command.env_clear().args(["--host", &Self::socket(&self.folder)]).args(arguments);
        command.output().expect("docker runs")
    }
}

impl Drop for HostEngine {
    fn drop(&mut self) {
        let containers = String::from_utf8_lossy(&self.try_run(&["ps", "--all", "--quiet"]).stdout).into_owned();
        self.try_run(&["rm", "--force"].into_iter().chain(containers.lines()).collect::<Vec<_>>());
    }
}
