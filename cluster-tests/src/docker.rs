//! Runs containers in a real Docker engine, from images that contain our own `test-node`, and removes them when the
//! test process ends.
//!
//! Nothing is downloaded. An image contains `test-node`, the programs that a speed test inside a container needs (a
//! shell, `head` and curl) and their libraries. Images have a label with the ID of the test process, which their
//! containers inherit and by which both are removed. If a test process was killed, the next one removes what it left.

use std::ffi::OsStr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use evenkeel::sys;
use serde_json::Value;

use crate::{binary, need};

/// The usual socket of the engine.
pub const SOCKET: &str = "/var/run/docker.sock";
/// The port on which the node of an image listens by default.
pub const PORT: u16 = 8_000;
/// The label of everything that tests create; its value is the ID of the test process.
const TEST_LABEL: &str = "evenkeel-test";
/// The file that the health check of [`Engine::image_with_health`] verifies: the check fails if it is not a program.
const HEALTH_FILE: &str = "/well";
/// Programs that a speed test runs inside a container.
const SPEED_TEST_PROGRAMS: [&str; 3] = ["sh", "head", "curl"];
/// Time limit of a command. Importing a whole Debian on a busy machine takes a fraction of it.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// Locked while the images are created or removed. Removal goes by the label of the process, so it would also take
/// images that another test creates in the meantime.
static SHARED_IMAGES: Mutex<SharedImages> = Mutex::new(SharedImages { images: None, users: 0 });

/// A working Docker engine, with the images of this process.
#[derive(Debug)]
pub struct Engine {
    images: Images,
}

/// The images exist as long as a test has an [`Engine`].
struct SharedImages {
    images: Option<Images>,
    users: usize,
}

/// The images of this process.
#[derive(Clone, Debug)]
struct Images {
    docker: PathBuf,
    plain: String,
    with_health: String,
}

/// A container, as the engine lists it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Container {
    /// The ID.
    pub id: String,
    /// The name.
    pub name: String,
    /// `created`, `running`, `exited` and the like.
    pub state: String,
    /// The value of the label `evenkeel.intent`; empty if the label is missing.
    pub plan_id: String,
}

impl Engine {
    /// Connects to the engine of this machine.
    #[track_caller]
    pub fn here() -> Self {
        let docker = need::program("docker");
        let (tar, ldd) = (need::program("tar"), need::program("ldd"));
        assert!(
            UnixStream::connect(SOCKET).is_ok(),
            "no Docker engine listens at {SOCKET}"
        );
        stdout_of(&run(&docker, ["version"]));

        let mut shared = SHARED_IMAGES.lock().unwrap_or_else(PoisonError::into_inner);
        let images = shared
            .images
            .get_or_insert_with(|| Images::make(docker, &tar, &ldd))
            .clone();
        shared.users += 1;
        Self { images }
    }

    /// Returns the image of a node that listens on [`PORT`]. The container's command is passed to `test-node` as
    /// arguments.
    pub fn image(&self) -> &str {
        &self.images.plain
    }

    /// Returns the same image with a health check every 500 ms, which fails after three failed attempts. It succeeds
    /// until [`Self::make_unhealthy`] is called.
    pub fn image_with_health(&self) -> &str {
        &self.images.with_health
    }

    /// Returns the containers of a node, the newest first.
    pub fn containers(&self, node: &str) -> Vec<Container> {
        let label = format!("label=evenkeel.node={node}");
        let format = r#"{{.ID}} {{.Names}} {{.State}} {{.Label "evenkeel.intent"}}"#;
        let output = self.run(["ps", "--all", "--no-trunc", "--filter", &label, "--format", format]);
        let containers = output.lines().map(|line| {
            let mut columns = line.split(' ').map(str::to_owned);
            let mut column = || columns.next().unwrap_or_default();
            Container {
                id: column(),
                name: column(),
                state: column(),
                plan_id: column(),
            }
        });
        containers.collect()
    }

    /// Returns the names and states of a node's containers, sorted by name: `us-1.i1 exited, us-1.i2 running`.
    pub fn states(&self, node: &str) -> String {
        let mut containers = self.containers(node);
        containers.sort_by(|a, b| a.name.cmp(&b.name));
        let states: Vec<String> = containers
            .iter()
            .map(|found| format!("{} {}", found.name, found.state))
            .collect();
        states.join(", ")
    }

    /// Counts the containers of a node whose label `evenkeel.intent` has this value.
    pub fn count_made_by(&self, node: &str, plan_id: &str) -> usize {
        self.containers(node)
            .iter()
            .filter(|found| found.plan_id == plan_id)
            .count()
    }

    /// Starts a container for this node as an operator would without the driver, and returns its ID.
    pub fn run_first(&self, node: &str, image: &str, more: &[&str]) -> String {
        let label = format!("evenkeel.node={node}");
        let name = format!("{node}-first");
        let mut arguments = vec!["run", "--detach", "--name", &name, "--label", &label];
        arguments.extend_from_slice(more);
        arguments.push(image);
        self.run(arguments).trim().to_owned()
    }

    /// Kills a container immediately, as if its server had failed.
    pub fn kill(&self, container: &str) {
        self.run(["kill", container]);
    }

    /// Returns all that the engine knows about a container.
    pub fn inspect(&self, container: &str) -> Value {
        let output = self.run(["inspect", "--type", "container", container]);
        let mut all: Vec<Value> = serde_json::from_str(&output).expect("the engine prints JSON");
        all.swap_remove(0)
    }

    /// Creates a network that is removed with the test process.
    pub fn make_network(&self, name: &str) {
        let label = format!("{TEST_LABEL}={}", std::process::id());
        self.run(["network", "create", "--label", &label, name]);
    }

    /// Returns the health status of a container: `starting`, `healthy` or `unhealthy`.
    pub fn health(&self, container: &str) -> String {
        self.inspect(container)["State"]["Health"]["Status"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    /// Makes the health check of this container fail.
    pub fn make_unhealthy(&self, container: &str) {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let file = folder.path().join("well");
        std::fs::write(&file, "no program").expect("can write to the temporary folder");
        self.run([
            OsStr::new("cp"),
            file.as_os_str(),
            OsStr::new(&format!("{container}:{HEALTH_FILE}")),
        ]);
    }

    /// Runs `docker` with these arguments and returns its standard output; panics if it fails.
    #[track_caller]
    pub fn run<W: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = W>) -> String {
        stdout_of(&run(&self.images.docker, arguments))
    }

    /// Runs `docker` with these arguments and returns its standard output, even if it fails.
    pub fn try_run<W: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = W>) -> String {
        String::from_utf8_lossy(&run(&self.images.docker, arguments).stdout).into_owned()
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let mut shared = SHARED_IMAGES.lock().unwrap_or_else(PoisonError::into_inner);
        shared.users -= 1;
        if shared.users == 0 {
            shared.images = None;
            remove_created_by(&self.images.docker, &std::process::id().to_string());
        }
    }
}

impl Images {
    #[track_caller]
    fn make(docker: PathBuf, tar: &Path, ldd: &Path) -> Self {
        let own = std::process::id();
        remove_leftovers(&docker);
        let [plain, with_health] = image_names(&own.to_string());
        let images = Self {
            docker,
            plain,
            with_health,
        };
        let root = tempfile::tempdir().expect("can create a temporary folder");
        let loader = copy_files(root.path(), ldd);
        let mut packed = Command::new(tar)
            .args(["--create", "--directory"])
            .arg(root.path())
            .arg(".")
            .stdout(Stdio::piped())
            .spawn()
            .expect("tar runs");
        let label = format!("LABEL {TEST_LABEL}={own}");
        let listen = format!(r#"CMD ["--listen", "0.0.0.0:{PORT}"]"#);
        let changes = [r#"ENTRYPOINT ["/test-node"]"#, &listen, &label].map(|change| ["--change", change]);
        let import = [&["import"], changes.as_flattened(), &["-", &images.plain]].concat();
        let archive = packed.stdout.take().expect("standard output is piped");
        stdout_of(&run_with_input(&images.docker, import, archive.into()));
        assert!(
            packed.wait().expect("can wait for tar").success(),
            "tar failed to pack the files of the image"
        );

        // The second image is the first one with a health check.
        let health = format!(
            r#"HEALTHCHECK --interval=500ms --timeout=30s --retries=3 CMD ["{}", "--verify", "{HEALTH_FILE}"]"#,
            loader.display()
        );
        let container = stdout_of(&run(&images.docker, ["create", &images.plain]));
        stdout_of(&run(
            &images.docker,
            ["commit", "--change", &health, container.trim(), &images.with_health],
        ));
        stdout_of(&run(&images.docker, ["rm", container.trim()]));
        images
    }
}

/// Returns the names of the two images of a test process: without a health check, and with one.
fn image_names(owner: &str) -> [String; 2] {
    ["", "-health"].map(|suffix| format!("evenkeel-test-node:{owner}{suffix}"))
}

/// Copies the files of an image to `root`, and returns the path of the dynamic loader.
pub(crate) fn copy_files(root: &Path, ldd: &Path) -> PathBuf {
    let node = binary::test_node();
    let copy = root.join("test-node");
    std::fs::copy(&node, &copy).expect("can copy the program");
    // Debug information is 90 % of the file. Without `strip` the image is just larger.
    if let Some(strip) = need::find("strip") {
        let _ = Command::new(strip).arg("--strip-debug").arg(&copy).status();
    }
    // The loader can verify any program, so a copy of the node is enough.
    std::fs::copy(&copy, root.join(HEALTH_FILE.trim_start_matches('/'))).expect("can copy the program");
    let mut loader = None;
    for library in libraries(ldd, &node) {
        copy_into(root, &library);
        if library
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with("ld-"))
        {
            loader = Some(library);
        }
    }
    for name in SPEED_TEST_PROGRAMS {
        let Some(program) = need::find(name) else { continue };
        for library in libraries(ldd, &program) {
            copy_into(root, &library);
        }
        let folder = root.join("bin");
        std::fs::create_dir_all(&folder).expect("can create a folder in the temporary folder");
        std::fs::copy(program, folder.join(name)).expect("can copy the program");
    }
    loader.expect("ldd lists the loader")
}

/// Returns the libraries of a program as `ldd` prints them: `libc.so.6 => /lib/libc.so.6 (0x7f)`, and for the loader
/// only the path: `/lib64/ld-linux.so.2 (0x7f)`.
fn libraries(ldd: &Path, program: &Path) -> Vec<PathBuf> {
    let output = stdout_of(&Command::new(ldd).arg(program).output().expect("ldd runs"));
    let needed = output
        .lines()
        .filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')));
    needed.map(PathBuf::from).collect()
}

fn copy_into(root: &Path, library: &Path) {
    let at = root.join(library.strip_prefix("/").expect("ldd prints absolute paths"));
    std::fs::create_dir_all(at.parent().expect("a library is in a folder"))
        .expect("can create a folder in the temporary folder");
    std::fs::copy(library, &at).expect("can copy the library");
}

/// Removes what test processes left that no longer run.
fn remove_leftovers(docker: &Path) {
    let filter = format!("label={TEST_LABEL}");
    let format = format!(r#"{{{{index .Config.Labels "{TEST_LABEL}"}}}}"#);
    let ids = stdout_of(&run(docker, ["images", "--quiet", "--filter", &filter]));
    for id in ids.lines() {
        let owner = run(docker, ["inspect", "--type", "image", "--format", &format, id]);
        let owner = String::from_utf8_lossy(&owner.stdout).trim().to_owned();
        // An image that was removed in the meantime has no owner.
        if !owner.is_empty() && !Path::new("/proc").join(&owner).exists() {
            remove_created_by(docker, &owner);
        }
    }
}

/// Removes everything that this test process created. Another process may do the same, so errors are ignored.
fn remove_created_by(docker: &Path, owner: &str) {
    let filter = format!("label={TEST_LABEL}={owner}");
    // The networks that the driver creates for pools name the image of their containers.
    let [plain, with_health] = image_names(owner).map(|image| format!("label=evenkeel.image={image}"));
    let networks: [&[&str]; 2] = [&["network", "ls"], &["network", "rm"]];
    let images: [&[&str]; 2] = [&["images"], &["rmi", "--force"]];
    // Images are removed in two passes: an image cannot be removed while another one is based on it.
    let kinds: [([&[&str]; 2], &str); 6] = [
        ([&["ps", "--all"], &["rm", "--force", "--volumes"]], &filter),
        (networks, &filter),
        (networks, &plain),
        (networks, &with_health),
        (images, &filter),
        (images, &filter),
    ];
    for ([list, remove], filter) in kinds {
        let output = run(
            docker,
            list.iter()
                .copied()
                .chain(["--quiet", "--no-trunc", "--filter", filter]),
        );
        // One command would remove them at the same time, at which Docker 20.10 can deadlock.
        for id in String::from_utf8_lossy(&output.stdout).lines() {
            run(docker, remove.iter().copied().chain([id]));
        }
    }
}

fn run<W: AsRef<OsStr>>(docker: &Path, arguments: impl IntoIterator<Item = W>) -> Output {
    run_with_input(docker, arguments, Stdio::null())
}

/// Runs a command with a time limit. An engine that has a deadlock does not recover, so once a command has missed the
/// limit, all later ones fail at once with its error.
fn run_with_input<W: AsRef<OsStr>>(docker: &Path, arguments: impl IntoIterator<Item = W>, input: Stdio) -> Output {
    static TIMED_OUT: OnceLock<Output> = OnceLock::new();
    if let Some(failure) = TIMED_OUT.get() {
        return failure.clone();
    }

    let mut command = Command::new(need::program("timeout"));
    command.args(["--foreground", "--signal=KILL", &COMMAND_TIMEOUT.as_secs().to_string()]);
    command.arg(docker).args(["--host", &format!("unix://{SOCKET}")]);
    command.args(arguments).stdin(input);
    // The environment is cleared so that `DOCKER_HOST` cannot select another engine than the driver uses.
    command.env_clear();

    let began = sys::now();
    let mut output = command.output().expect("docker runs");
    if output.status.success() || began.elapsed() < COMMAND_TIMEOUT {
        return output;
    }

    let error = format!("a command did not end in {COMMAND_TIMEOUT:?}; if the engine hangs, restart it: {command:?}");
    output.stderr = error.into_bytes();
    TIMED_OUT.get_or_init(|| output).clone()
}

#[track_caller]
fn stdout_of(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    #[ignore = "system: needs Docker"]
    fn a_test_that_begins_while_the_last_one_cleans_up_keeps_its_images() {
        // Removing these takes longer than creating the images.
        let ending = Engine::here();
        for number in 0..3 {
            let node = format!("cleanup-{}-{number}", std::process::id());
            ending.run_first(&node, ending.image(), &[]);
        }
        for _ in 0..40 {
            ending.run(["create", ending.image()]);
        }

        let cleanup = thread::spawn(move || drop(ending));
        crate::wait::pause(Duration::from_millis(50));
        let beginning = Engine::here();
        cleanup.join().unwrap();

        for image in [beginning.image(), beginning.image_with_health()] {
            assert_eq!(beginning.run(["images", "--quiet", image]).lines().count(), 1);
        }
    }
}
