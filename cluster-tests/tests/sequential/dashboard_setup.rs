//! A cluster of three peers with three nodes, for the tests of the dashboard.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cluster_tests::binary;
use cluster_tests::certificates::Authority;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::NodeProcess;
use cluster_tests::peer::Peer;
use cluster_tests::ports;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for};
use serde_json::Value;

/// The users of the API, each with a role.
pub(super) const USERS: [(&str, &str); 3] = [("vera", "viewer"), ("otto", "operator"), ("ada", "admin")];

/// A running cluster.
pub(super) struct DashboardCluster {
    shared: Loopback,
    peers: Vec<Option<Peer>>,
    pub(super) nodes: Vec<NodeProcess>,
    /// Address of the API of each peer, which stays the same after a restart.
    apis: Vec<String>,
    sections: String,
}

impl DashboardCluster {
    /// Starts a cluster with these additional sections of the settings, such as users.
    pub(super) fn start(sections: &str) -> Self {
        Self::start_with_labels(sections, "")
    }

    /// Starts a cluster whose first node has these labels, in TOML.
    pub(super) fn start_with_labels(sections: &str, labels: &str) -> Self {
        let nodes: Vec<NodeProcess> = (1..=3).map(|node| NodeProcess::start(&format!("web-{node}"))).collect();
        let written = nodes.iter().enumerate().map(|(at, node)| {
            let labels = if at == 0 { labels } else { "" };
            let region = if at == 2 { "us-east" } else { "eu-west" };
            format!(
                r#"
                [[pool.node]]
                id = "web-{}"
                address = "{}"
                region = {region:?}
                {labels}
                "#,
                at + 1,
                node.address()
            )
        });
        let catalog = format!(
            r#"
            [history]
            interval = "5s"

            [[listener]]
            name = "web"
            listen = "127.0.0.1:0"
            protocol = "http"
            pool = "web"

            [[pool]]
            name = "web"
            health = {{ type = "http", path = "/health", interval = "250ms", timeout = "1s", rise = 1, fall = 2 }}
            {}
            "#,
            written.collect::<String>()
        );
        Self::start_peers(Loopback::new(3), nodes, format!("{sections}\n{catalog}"))
    }

    /// Starts three peers with these settings, which name the nodes.
    pub(super) fn start_peers(shared: Loopback, nodes: Vec<NodeProcess>, sections: String) -> Self {
        let apis = (0..3).map(|_| ports::free().to_string()).collect();
        let mut cluster = Self {
            shared,
            peers: Vec::new(),
            nodes,
            apis,
            sections,
        };
        // A peer is ready only when it knows the others.
        let spawned: Vec<_> = (0..3).map(|peer| cluster.spawn(peer)).collect();
        cluster.peers = spawned
            .into_iter()
            .map(|process| Some(Peer::await_ready_of(process)))
            .collect();
        cluster.peers.iter().flatten().for_each(Peer::wait_for_first_commit);
        cluster
    }

    fn spawn(&self, peer: usize) -> cluster_tests::process::Process {
        let api = format!("[api]\nlisten = {:?}\n", self.apis[peer]);
        self.shared
            .spawn(peer, &binary::evenkeel(), &format!("{api}{}", self.sections))
    }

    /// Returns the address of a page at a peer.
    pub(super) fn page(&self, peer: usize, path: &str) -> String {
        format!("http://{}{path}", self.apis[peer])
    }

    /// Returns a running peer.
    pub(super) fn peer(&self, peer: usize) -> &Peer {
        self.peers[peer].as_ref().expect("the peer is running")
    }

    /// Waits until all peers agree on a leader, and returns it. The API must have no users.
    pub(super) fn leader(&self) -> usize {
        let (leader, _) = wait_for("a leader", WAIT_TIMEOUT, || {
            let known = |peer: &Peer| peer.json("/api/v1/leader")["leader"]["id"].as_str().map(str::to_owned);
            let first = known(self.peer(0))?;
            let is_same = self
                .peers
                .iter()
                .flatten()
                .all(|peer| known(peer).as_ref() == Some(&first));
            (0..3).find(|peer| is_same && self.shared.id(*peer) == first)
        });
        leader
    }

    /// Kills a peer immediately.
    pub(super) fn kill_peer(&mut self, peer: usize) {
        if let Some(mut running) = self.peers[peer].take() {
            running.process().kill();
        }
    }

    /// Starts a killed peer again, and waits until it is ready.
    pub(super) fn start_peer(&mut self, peer: usize) {
        self.peers[peer] = Some(Peer::await_ready_of(self.spawn(peer)));
    }

    /// Sends a change to the API of the first peer, which must have no users.
    pub(super) fn change(&self, path: &str, author: &str, body: &Value) {
        let output = Command::new("curl")
            .args([
                "-s",
                "--fail-with-body",
                "-H",
                &format!("Evenkeel-User: {author}"),
                "-d",
                &body.to_string(),
            ])
            .arg(self.page(0, path))
            .output()
            .expect("curl runs");
        assert!(
            output.status.success(),
            "{path}: {}",
            String::from_utf8_lossy(&output.stdout)
        );
    }
}

/// Returns the settings of the users, whose passwords are `password of NAME`.
pub(super) fn users() -> String {
    let section = |(name, role): (&str, &str)| {
        let mut command = Command::new(binary::evenkeel());
        let mut process = command
            .args(["passwd", name, "--role", role])
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("evenkeel runs");
        let password = format!("password of {name}\n");
        process
            .stdin
            .take()
            .expect("stdin is piped")
            .write_all(password.as_bytes())
            .expect("evenkeel reads stdin");
        String::from_utf8(process.wait_with_output().expect("evenkeel exits").stdout).expect("the output is UTF-8")
    };
    USERS.map(section).join("\n")
}

/// Writes a certificate for the API with its key, and the certificate of its authority. Returns both paths.
pub(super) fn write_certificate(folder: &Path) -> (PathBuf, PathBuf) {
    let authority = Authority::new();
    let (certificate, key) = authority.issue(&["127.0.0.1"]);
    let (own, ca) = (folder.join("api.pem"), folder.join("ca.pem"));
    std::fs::write(&own, certificate + &key).expect("the file is written");
    std::fs::write(&ca, authority.pem()).expect("the file is written");
    (own, ca)
}
