//! Runs a PostgreSQL server with its own database for one test, and replicas that can be promoted.

use std::fs::{DirBuilder, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::certificates::Authority;
use crate::process::{Process, Spawn};
use crate::wait::wait_until;
use crate::{need, ports};

/// The folder where Debian installs the programs of each version.
const VERSIONS: &str = "/usr/lib/postgresql";
/// The account that runs the server, which refuses to run as root.
const ACCOUNT: &str = "postgres";
/// Time limit for a server to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A running server. Everyone on loopback may connect as `postgres`.
#[derive(Debug)]
pub struct Postgres {
    address: SocketAddr,
    data: PathBuf,
    host: Host,
    process: Process,
    /// Earlier processes of this server. One of them owns the data folder.
    before: Vec<Process>,
}

/// The PostgreSQL installation of the machine.
#[derive(Clone, Debug)]
struct Host {
    programs: PathBuf,
    /// User and group that run the server; `None` for the user of the test.
    account: Option<(u32, u32)>,
}

impl Postgres {
    /// Starts a server.
    pub fn start() -> Self {
        let host = Host::find();
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let data = host.data_folder(&folder);
        let mut initdb = host.command("initdb");
        initdb
            .arg("--pgdata")
            .arg(&data)
            .args(["--auth", "trust", "--username", "postgres", "--no-sync"]);
        run(initdb.args(["--encoding", "UTF8", "--locale", "C"]));
        Self::serve(host, folder, data, "ready to accept connections")
    }

    /// Starts a replica of this server and waits until it streams changes.
    pub fn replica(&self) -> Self {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let data = self.host.data_folder(&folder);
        let mut copy = self.host.command("pg_basebackup");
        copy.args(at(self.address)).arg("--pgdata").arg(&data);
        run(copy.args(["--write-recovery-conf", "--checkpoint", "fast", "--no-sync"]));
        Self::serve(self.host.clone(), folder, data, "started streaming WAL from primary")
    }

    fn serve(host: Host, folder: TempDir, data: PathBuf, ready: &str) -> Self {
        Self::serve_at(ports::free(), host, folder, data, ready)
    }

    fn serve_at(address: SocketAddr, host: Host, folder: TempDir, data: PathBuf, ready: &str) -> Self {
        let mut spawn = Spawn::new("postgres", Path::new("/usr/bin/setpriv"), Signal::INT);
        for argument in host.identity() {
            spawn = spawn.arg(argument);
        }
        let mut process = spawn
            .args(["--pdeathsig", "INT"])
            .arg(host.programs.join("postgres"))
            .arg("-D")
            .arg(&data)
            .args([
                "-h",
                &address.ip().to_string(),
                "-p",
                &address.port().to_string(),
                "-k",
                "",
            ])
            // Keep row versions that clients of a replica still read, so that their queries are not canceled.
            .args([
                "-c",
                "fsync=off",
                "-c",
                "shared_buffers=32MB",
                "-c",
                "hot_standby_feedback=on",
            ])
            .start(folder);
        process.wait_log("readiness", START_TIMEOUT, |log| log.contains(ready).then_some(()));
        Self {
            address,
            data,
            host,
            process,
            before: Vec::new(),
        }
    }

    /// Restarts the server with its data after a kill.
    pub fn start_again(&mut self) {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let again = Self::serve_at(
            self.address,
            self.host.clone(),
            folder,
            self.data.clone(),
            "ready to accept connections",
        );
        self.before.push(std::mem::replace(&mut self.process, again.process));
    }

    /// Returns the address of the server.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the process. If it is killed, its child processes notice and exit immediately.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Prepares a client program, such as `psql` or `pgbench`, that connects to `server`.
    pub fn client(&self, program: &str, server: SocketAddr) -> Command {
        let mut command = Command::new(self.host.programs.join(program));
        command
            .args(at(server))
            .env("PGSSLMODE", "disable")
            .env("PGCONNECT_TIMEOUT", "10");
        command
    }

    /// Runs each statement separately and returns the output, with `|` between columns.
    #[track_caller]
    pub fn query(&self, statements: &[&str]) -> String {
        let mut psql = self.client("psql", self.address);
        psql.args([
            "--no-psqlrc",
            "--quiet",
            "--tuples-only",
            "--no-align",
            "--set",
            "ON_ERROR_STOP=1",
        ]);
        for statement in statements {
            psql.args(["--command", statement]);
        }
        String::from_utf8_lossy(&run(&mut psql).stdout).trim_end().to_owned()
    }

    /// Promotes this replica and waits until it accepts writes. Other replicas of the same primary do not follow it.
    #[track_caller]
    pub fn promote(&self) {
        // Do not wait within the session: it could block the replay that has to finish first.
        assert_eq!(
            self.query(&["SELECT pg_promote(false)"]),
            "t",
            "the promotion must start"
        );
        wait_until("the replica to accept writes", || {
            self.query(&["SELECT pg_is_in_recovery()"]) == "f"
        });
    }

    /// Creates a user who must log in with a password (SCRAM) and has the default privileges.
    #[track_caller]
    pub fn create_user(&self, user: &str, password: &str) {
        let file = self.data.join("pg_hba.conf");
        let rules = std::fs::read_to_string(&file).expect("can read the rules of the server");
        // The first matching rule applies.
        std::fs::write(&file, format!("host all {user} 127.0.0.1/32 scram-sha-256\n{rules}"))
            .expect("can write the rules of the server");
        self.query(&[
            &format!("CREATE ROLE {user} LOGIN PASSWORD '{password}'"),
            "SELECT pg_reload_conf()",
        ]);
    }

    /// Enables TLS with a certificate of this authority, for clients that ask for it.
    #[track_caller]
    pub fn enable_tls(&self, authority: &Authority, names: &[&str]) {
        let (certificate, key) = authority.issue_to(&self.data, "server", names);
        self.host.give(&certificate);
        self.host.give(&key);
        let set = format!("ALTER SYSTEM SET ssl_cert_file = '{}'", certificate.display());
        self.query(&[&set, "ALTER SYSTEM SET ssl = on", "SELECT pg_reload_conf()"]);
    }
}

impl Host {
    fn find() -> Self {
        need::system_tier("needs postgresql");
        let programs = programs().expect("Debian's package postgresql is installed");
        // root may not run the server.
        let account = rustix::process::geteuid()
            .is_root()
            .then(|| account(ACCOUNT).expect("the account postgres exists"));
        Self { programs, account }
    }

    /// Prepares a program that runs as the account.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("setpriv");
        command
            .current_dir("/")
            .args(self.identity())
            .arg(self.programs.join(program));
        command
    }

    /// Returns the `setpriv` arguments that select the account.
    fn identity(&self) -> Vec<String> {
        let Some((user, group)) = self.account else {
            return Vec::new();
        };
        vec![
            format!("--reuid={user}"),
            format!("--regid={group}"),
            "--clear-groups".to_owned(),
        ]
    }

    fn data_folder(&self, folder: &TempDir) -> PathBuf {
        let data = folder.path().join("data");
        DirBuilder::new()
            .mode(0o700)
            .create(&data)
            .expect("can create a folder in the temporary folder");
        if self.account.is_some() {
            self.give(&data);
            std::fs::set_permissions(folder.path(), Permissions::from_mode(0o755))
                .expect("can set the mode of the folder");
        }
        data
    }

    /// Makes the account the owner of a file or folder.
    fn give(&self, path: &Path) {
        if let Some((user, group)) = self.account {
            chown(path, Some(user), Some(group)).expect("root can change the owner");
        }
    }
}

/// Returns the connection arguments of client programs.
fn at(server: SocketAddr) -> [String; 3] {
    [
        format!("--host={}", server.ip()),
        format!("--port={}", server.port()),
        "--username=postgres".to_owned(),
    ]
}

#[track_caller]
fn run(command: &mut Command) -> Output {
    let output = command.output().expect("can run the program");
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output
}

/// Returns the folder with the programs of the newest version.
fn programs() -> Option<PathBuf> {
    let versions = std::fs::read_dir(VERSIONS).ok()?;
    let mut folders: Vec<PathBuf> = versions
        .filter_map(|version| Some(version.ok()?.path().join("bin")))
        .filter(|folder| folder.join("initdb").is_file())
        .collect();
    folders.sort();
    folders.pop()
}

/// Returns the user ID and group ID of an account.
fn account(name: &str) -> Option<(u32, u32)> {
    let accounts = std::fs::read_to_string("/etc/passwd").ok()?;
    let line = accounts.lines().find(|line| line.split(':').next() == Some(name))?;
    let mut words = line.split(':').skip(2);
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}
