//! Tests that commands keep their released exit codes, because scripts depend on them.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_until};
use cluster_tests::{binary, ports, released};
use rustix::process::Signal;
use serde_json::{Map, Value};

/// Settings that let speed tests reach nodes on loopback.
const LOOPBACK_TESTS: &str = "[speed_test]\nnetworks = [\"127.0.0.0/8\"]\n";

#[test]
fn released_exit_codes_do_not_change() {
    let mut codes = Codes::default();
    let folder = tempfile::tempdir().expect("a temporary folder");
    codes.record_usage_errors();
    codes.record_settings_errors(folder.path());
    codes.record_commands_at_a_peer(folder.path());
    codes.record_health();
    codes.record_silent_servers();
    codes.record_run();
    released::compare("exit_codes.json", &codes.0.into(), released::changed_entries);
}

/// Exit code of each situation, by the name of the situation.
#[derive(Default)]
struct Codes(Map<String, Value>);

impl Codes {
    fn record(&mut self, situation: &str, code: Option<i32>) {
        let other = self.0.insert(situation.to_owned(), code.into());
        assert_eq!(other, None, "{situation} is recorded once");
    }

    fn run(&mut self, situation: &str, arguments: &[&str], variables: &[(&str, &str)]) {
        self.record(situation, evenkeel(arguments, variables).status.code());
    }

    fn record_usage_errors(&mut self) {
        self.run("help", &["--help"], &[]);
        self.run("version", &["--version"], &[]);
        self.run("no command", &[], &[]);
        self.run("unknown command", &["fly"], &[]);
        self.run("unknown flag", &["status", "--loud"], &[]);
        self.run("missing argument", &["drain"], &[]);
        self.run("wrong value of a flag", &["status", "--api", "ftp://127.0.0.1"], &[]);
        self.run(
            "--watch for a command that changes something",
            &["drain", "web-1", "--watch"],
            &[],
        );
        self.run("unknown context", &["status", "--context", "none"], &[]);
    }

    fn record_settings_errors(&mut self, folder: &Path) {
        let good = Settings::one("web", "http", []).evenkeel_toml();
        for (name, toml) in [
            ("good", good.as_str()),
            ("faulty", "[peer]\nid = 7\n"),
            ("broken", "[peer"),
        ] {
            let own = folder.join(name);
            std::fs::create_dir(&own).expect("a temporary folder takes a folder");
            let file = write_settings(&own, toml).display().to_string();
            self.run(&format!("check: {name} settings"), &["check", &file], &[]);
            self.run(
                &format!("check --json: {name} settings"),
                &["check", &file, "--json"],
                &[],
            );
            if name != "good" {
                self.run(&format!("run: {name} settings"), &["run", "--config", &file], &[]);
                self.run(&format!("apply: {name} settings"), &["apply", &file], &[]);
            }
        }
        let none = folder.join("none.toml").display().to_string();
        self.run("check: no such file", &["check", &none], &[]);
        self.run("run: no such file", &["run", "--config", &none], &[]);
        let key = folder.join("cluster.key").display().to_string();
        self.run("keygen: new file", &["keygen", &key], &[]);
        self.run("keygen: the file exists", &["keygen", &key], &[]);
    }

    /// Records the exit codes of commands at a healthy peer: success, rejected, not found, not allowed.
    fn record_commands_at_a_peer(&mut self, folder: &Path) {
        let nodes = TestNode::start_many(2);
        let pool = Pool::new("web")
            .checked_fast()
            .nodes(nodes.iter().map(TestNode::address));
        let pool = pool.node(&ports::free().to_string(), &[]);
        let settings = Settings::default()
            .serve("http", pool)
            .peer_line("id = \"ams-1\"")
            .peer_line("announce = \"0s\"");
        let toml = format!(
            "{}\n[catalog]\nfollow_file = false\n{LOOPBACK_TESTS}",
            settings.evenkeel_toml()
        );
        let peer = Peer::start_file(&toml, &[]);
        wait_until("the first catalog", || peer.json("/api/v1/catalog")["revision"] == 1);
        let api = peer.api().to_string();
        let api_variable = [("EVENKEEL_API", api.as_str())];
        for (situation, arguments) in [
            ("answered", &["status"][..]),
            ("answered, as JSON", &["status", "--json"]),
            ("unknown pool", &["nodes", "--pool", "none"]),
            ("unknown node", &["drain", "none"]),
            ("unknown path", &["api", "/none"]),
            ("unknown revision", &["catalog", "rollback", "99", "--yes"]),
            ("refused by the cluster", &["electors", "remove", "ams-1"]),
            ("refused by the leader", &["failover", "move", "web-1"]),
            ("check-node: up", &["check-node", "web-1"]),
            ("check-node: down", &["check-node", "web-3"]),
            ("speed-test: done", &["speed-test", "run", "web-1"]),
            ("speed-test: the node does not answer", &["speed-test", "run", "web-3"]),
            ("drained", &["drain", "web-1"]),
            ("no longer drained", &["undrain", "web-1"]),
        ] {
            self.run(situation, arguments, &api_variable);
        }

        let changed_folder = folder.join("wanted");
        std::fs::create_dir(&changed_folder).expect("a temporary folder takes a folder");
        let file = write_settings(&changed_folder, &toml.replace("[[pool]]", "[[pool]]\nretries = 1"))
            .display()
            .to_string();
        self.run("apply: only shown", &["apply", &file, "--dry-run"], &api_variable);
        self.run("apply: nobody to say yes", &["apply", &file], &api_variable);
        self.run("apply: done", &["apply", &file, "--yes"], &api_variable);
        self.run("apply: nothing to change", &["apply", &file], &api_variable);

        let mut command = Command::new(binary::evenkeel());
        command
            .args(["status", "--api", &api])
            .env_clear()
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut command = command.spawn().expect("evenkeel runs");
        drop(command.stdout.take());
        self.record(
            "standard output is closed",
            command.wait().expect("the command ends").code(),
        );

        let token_file = folder.join("token").display().to_string();
        let user = evenkeel(&["token", "ci", &token_file, "--role", "viewer"], &[]);
        self.record("token: new file", user.status.code());
        self.run("token: the file exists", &["token", "ci", &token_file], &[]);
        let guarded = Peer::start_file(&format!("{}\n{}", settings.evenkeel_toml(), user.out), &[]);
        let api = guarded.api().to_string();
        self.run("not logged in", &["status"], &[("EVENKEEL_API", &api)]);
        let viewer = [("EVENKEEL_API", api.as_str()), ("EVENKEEL_TOKEN_FILE", &token_file)];
        self.run("logged in", &["status"], &viewer);
        self.run("the role is too low", &["drain", "web-1"], &viewer);
    }

    fn record_health(&mut self) {
        let node = TestNode::start("web-1");
        let up = || Pool::new("up").checked_fast().nodes([node.address()]);
        let down = || Pool::new("down").checked_fast().nodes([ports::free()]);
        for (status, pools) in [
            ("healthy", vec![up()]),
            ("degraded", vec![up(), down()]),
            ("unhealthy", vec![down()]),
        ] {
            let settings = pools
                .into_iter()
                .fold(Settings::default(), |settings, pool| settings.serve("http", pool));
            let peer = Peer::start(&settings);
            wait_until(status, || peer.json("/api/health")["status"] == status);
            self.run(
                &format!("health: {status}"),
                &["health", "--api", &peer.api().to_string()],
                &[],
            );
        }
    }

    /// Records the exit codes of commands without a server, and with one that never responds.
    fn record_silent_servers(&mut self) {
        let unused_address = ports::free().to_string();
        self.run("no connection", &["status", "--api", &unused_address], &[]);
        self.run("health: no connection", &["health", "--api", &unused_address], &[]);
        // The system accepts connections, and no program responds to them.
        let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = silent.local_addr().expect("its address").to_string();
        let run_command = |command: &'static str| {
            let address = address.clone();
            std::thread::spawn(move || evenkeel(&[command, "--api", &address], &[]).status.code())
        };
        let (status, health) = (run_command("status"), run_command("health"));
        self.record("no answer in time", status.join().expect("the command ends"));
        self.record("health: no answer in time", health.join().expect("the command ends"));
    }

    fn record_run(&mut self) {
        let node = TestNode::start("web-1");
        let settings = Settings::one("web", "http", [node.address()])
            .with_fixed_ports()
            .peer_line("announce = \"0s\"");
        let mut peer = Peer::start(&settings);
        let folder = tempfile::tempdir().expect("a temporary folder");
        let file = write_settings(folder.path(), &settings.evenkeel_toml())
            .display()
            .to_string();
        let state = folder.path().join("state").display().to_string();
        self.run(
            "run: the address is taken",
            &["run", "--config", &file],
            &[("STATE_DIRECTORY", &state)],
        );
        self.record("run: SIGTERM", peer.process().terminate().code());

        let mut peer = Peer::start(&settings);
        let mut client = RawClient::connect(peer.listener("web"));
        client
            .send("GET /slow/50000000 HTTP/1.1\r\nHost: test\r\n\r\n")
            .expect("the peer accepts a request");
        client.read_final_head().expect("the response begins");
        peer.process().signal(Signal::TERM);
        wait_until("the peer to handle the first signal", || peer.is_shutting_down());
        // A second signal within a second of the first is ignored.
        pause(Duration::from_millis(1_200));
        peer.process().signal(Signal::TERM);
        self.record("run: a second SIGTERM", peer.process().wait(WAIT_TIMEOUT).code());
    }
}
