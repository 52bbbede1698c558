//! A container that runs Debian with systemd, for tests of the package.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;

use crate::certificates::Authority;
use crate::docker::Engine;
use crate::need;
use crate::package::{Cleanup, debian_package, own_name};
use crate::wait::wait_until;

/// An image of Debian with systemd, which `.ci/run` makes.
const DEBIAN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/debian.tar");

/// A running container.
#[derive(Debug)]
pub struct Machine<'e> {
    engine: &'e Engine,
    name: String,
}

impl<'e> Machine<'e> {
    /// Starts one with these options of `docker run`, and copies the package to `/root/evenkeel.deb`.
    #[track_caller]
    pub fn start(cleanup: &mut Cleanup<'e>, name: &str, options: &[&str]) -> Self {
        need::installed("debian.tar");
        let engine = cleanup.engine;
        let (image, name) = (own_name(&format!("{name}-image")), own_name(name));
        cleanup.images.push(image.clone());
        engine.run(["import", "--change", r#"CMD ["/sbin/init"]"#, DEBIAN, &image]);
        let systemd = [
            "--cap-add",
            "SYS_ADMIN",
            "--security-opt",
            "seccomp=unconfined",
            "--cgroupns",
            "host",
        ];
        let folders = [
            "--volume",
            "/sys/fs/cgroup:/sys/fs/cgroup",
            "--tmpfs",
            "/run",
            "--tmpfs",
            "/tmp",
        ];
        cleanup.start(&name, &[&systemd[..], &folders, options, &[&image]].concat());

        let machine = Self { engine, name };
        machine.wait_booted();
        machine.copy(Path::new(debian_package()), "/root/evenkeel.deb");
        machine
    }

    /// Ends all processes without warning, and starts the machine again.
    #[track_caller]
    pub fn reboot(&self) {
        self.engine.run(["restart", "-t", "0", &self.name]);
        self.wait_booted();
    }

    #[track_caller]
    fn wait_booted(&self) {
        wait_until("systemd", || {
            self.engine
                .try_run(["exec", &self.name, "systemctl", "is-system-running"])
                .contains("running")
        });
    }

    /// Returns its own IPv4 address.
    pub fn address(&self) -> String {
        self.sh("hostname -i").trim().to_owned()
    }

    /// Writes a text and a line break to a file, and creates the folder if necessary.
    #[track_caller]
    pub fn write(&self, file: &str, text: &str) {
        self.sh(&format!("mkdir -p $(dirname {file}); cat >{file} <<'END'\n{text}\nEND"));
    }

    /// Returns true if a program listens on this port.
    pub fn listens_on(&self, port: u16) -> bool {
        let find_socket = format!("ss --no-header --tcp --udp --listening --numeric 'sport = :{port}'");
        !self.sh(&find_socket).is_empty()
    }

    /// Runs a script as root, and returns its output. Its standard input is empty, so a question fails the test.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.engine.run(["exec", &self.name, "sh", "-ec", script])
    }

    /// Starts another server with these options of `systemd-socket-activate`, and waits until it has its port.
    #[track_caller]
    pub fn start_other_server(&self, options: &str, port: u16) {
        self.sh(&format!(
            "systemd-run --quiet --unit=other systemd-socket-activate {options} /bin/true"
        ));
        wait_until("the port of the other server", || self.listens_on(port));
    }

    /// Runs a script as root while `curl` sends requests with these arguments all the time, and asserts that each of them
    /// gets a page. Returns the output of the script.
    #[track_caller]
    pub fn sh_under_requests_to(&self, request: &str, script: &str) -> String {
        let client = format!("curl --silent --show-error --fail {request} >/dev/null 2>>/root/errors");
        self.sh(&format!(
            ": >/root/errors; : >/root/requests; systemd-run --quiet --collect --unit=clients \
                sh -c 'while :; do {client}; echo >>/root/requests; done'"
        ));
        let requests = || {
            self.sh("wc -l </root/requests")
                .trim()
                .parse::<usize>()
                .expect("a number")
        };
        wait_until("a request before the script", || requests() > 0);
        let output = self.sh(script);
        let until_now = requests();
        wait_until("a request after the script", || requests() > until_now);
        self.sh("systemctl stop clients");
        assert_eq!(self.sh("cat /root/errors"), "", "{script}");
        output
    }

    /// Runs a script like [`Self::sh`], and returns its output also if it fails.
    pub fn try_sh(&self, script: &str) -> String {
        self.engine.try_run(["exec", &self.name, "sh", "-ec", script])
    }

    /// Copies a file of the test's machine to this one.
    #[track_caller]
    pub fn copy(&self, file: &Path, to: &str) {
        let file = file.to_str().expect("the path is UTF-8");
        self.engine.run(["cp", file, &format!("{}:{to}", self.name)]);
    }

    /// Returns its network namespace, for [`crate::network::enter`]. A reboot makes a new one.
    #[track_caller]
    pub fn namespace(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.engine.inspect(&self.name)["State"]["Pid"]).into()
    }

    /// Kills the peer, and deletes all that a new machine would not have.
    #[track_caller]
    pub fn erase(&self) {
        self.sh("systemctl kill --signal=KILL evenkeel; dpkg --purge evenkeel; rm -r /var/www");
        self.sh(
            "test ! -e /etc/evenkeel; test ! -e /var/lib/evenkeel; test ! -e /etc/systemd/system/evenkeel.service.d",
        );
    }

    /// Starts Pebble as `https://pebble.test:14000/dir`, with a certificate of `authority`. It looks names up in
    /// `/etc/hosts`, and issues certificates with this validity, or else with its default one.
    #[track_caller]
    pub fn start_pebble(&self, authority: &Authority, validity: Option<Duration>) {
        let settings = json!({ "pebble": {
            "listenAddress": "0.0.0.0:14000", "managementListenAddress": "0.0.0.0:15000",
            "certificate": "/root/api.pem", "privateKey": "/root/api.pem", "httpPort": 80, "tlsPort": 443,
            "certificateValidityPeriod": validity.unwrap_or_default().as_secs(),
        }});
        let (certificate, key) = authority.issue(&["pebble.test"]);

        self.copy(&need::program("pebble"), "/root/pebble");
        self.write("/root/api.pem", &format!("{certificate}\n{key}"));
        self.write("/root/pebble.json", &settings.to_string());
        self.sh("systemd-run --quiet --setenv PEBBLE_VA_NOSLEEP=1 /root/pebble -config /root/pebble.json");
    }
}

/// Returns the command with which a machine accepts an invitation.
pub fn join_command(options: &str, invitation: &str) -> String {
    format!("evenkeel join {options} <<'END'\n{invitation}END")
}
