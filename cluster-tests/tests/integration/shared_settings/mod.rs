//! Listeners, folders and webhooks in the catalog. All peers are on one machine, so each shared port is for one peer.

mod bounds;
mod client_certificates;
mod obstacles;
mod restarts;
mod sources;
mod under_load;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel, write_settings};
use cluster_tests::raw::{RawClient, get_once};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

/// A listener of a machine's own file. Without one, a peer takes only webhooks.
const WEB: &str = "[[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\npool = 'app'\n";

/// Peers that accept shared settings, with the pool `app`. The first one is the only elector, and gets all commands.
struct SharingPeers {
    peers: Vec<Peer>,
    /// The file of each peer, without `[peer]` and `[cluster]`.
    files: Vec<String>,
    loopback: Loopback,
    node: TestNode,
    /// Has the permitted folders `www` and `logs`.
    folder: TempDir,
}

impl SharingPeers {
    /// Starts one peer for each text, which has the sections that only this peer has.
    fn start(own_sections: &[&str]) -> Self {
        let mut cluster = Self::prepare(own_sections);
        cluster.start_all();
        cluster
    }

    fn prepare(own_sections: &[&str]) -> Self {
        let mut cluster = Self {
            peers: Vec::new(),
            files: Vec::new(),
            loopback: Loopback::new(own_sections.len()).with_seeds(1),
            node: TestNode::start("node"),
            folder: tempfile::tempdir().expect("a temporary folder"),
        };

        let www = cluster.path("www");
        let logs = cluster.path("logs");
        fs::create_dir_all(www.join("docs")).expect("can create a folder");
        fs::create_dir(&logs).expect("can create a folder");
        fs::write(www.join("docs/index.html"), "file\n").expect("can write a file");

        let pool = cluster.pool("app");
        for sections in own_sections {
            cluster.files.push(format!(
                r"
                [api]
                listen = '127.0.0.1:0'

                [catalog]
                accept_shared = true
                file_folders = [{www:?}]
                log_folders = [{logs:?}]

                {pool}
                {sections}
                "
            ));
        }
        cluster
    }

    fn start_all(&mut self) {
        self.peers = (0..self.files.len()).map(|peer| self.start_peer(peer)).collect();
        for peer in &self.peers {
            peer.wait_for_first_commit();
        }

        wait_until("the first peer to know all others", || {
            list(&self.peers[0].json("/api/v1/shared-settings")["peers"]).len() == self.peers.len()
        });
    }

    fn start_peer(&self, peer: usize) -> Peer {
        Peer::await_ready_of(self.loopback.spawn(peer, &binary::evenkeel(), &self.files[peer]))
    }

    /// Kills a peer and starts it again.
    fn reboot(&mut self, peer: usize) {
        self.peers[peer].process().kill();
        self.peers[peer] = self.start_peer(peer);
    }

    /// Writes the file of a peer, and requests a reload.
    fn reload(&mut self, peer: usize) {
        let text = self.loopback.toml(peer, &self.files[peer]);
        let process = self.peers[peer].process();
        write_settings(process.folder(), &text);
        process.signal(Signal::HUP);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns the keys with which a pool or a site uses the node.
    fn nodes(&self) -> String {
        format!("nodes = ['{}']\nhealth.type = 'none'\n", self.node.address())
    }

    fn pool(&self, name: &str) -> String {
        format!("[[pool]]\nname = '{name}'\n{}", self.nodes())
    }

    fn run(&self, arguments: &[&str]) -> CommandOutput {
        evenkeel(arguments, &[("EVENKEEL_API", &self.peers[0].api().to_string())])
    }

    /// Returns the output of a command that has to succeed.
    #[track_caller]
    fn output(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        output.out
    }

    /// Writes a catalog with the pool `app` and these sections, and returns its path.
    fn write_catalog(&self, sections: &str) -> String {
        let file = self.path("catalog.toml");
        fs::write(&file, self.pool("app") + sections).expect("can write the catalog");
        file.display().to_string()
    }

    #[track_caller]
    fn apply(&self, sections: &str) -> Value {
        let output = self.output(&["apply", "--yes", "--json", &self.write_catalog(sections)]);
        serde_json::from_str(&output).expect("the output is JSON")
    }

    /// Applies settings that no peer can use.
    #[track_caller]
    fn force(&self, sections: &str) -> Value {
        let output = self.output(&["apply", "--yes", "--force", "--json", &self.write_catalog(sections)]);
        serde_json::from_str(&output).expect("the output is JSON")
    }

    /// Returns to the revision that this result of [`Self::apply`] names.
    #[track_caller]
    fn roll_back_to(&self, applied: &Value) {
        self.output(&[
            "catalog",
            "rollback",
            "--yes",
            &applied["written"]["revision"].to_string(),
        ]);
    }

    /// Waits until a peer reports a shared item in this state, and returns the item.
    #[track_caller]
    fn wait_for_state(&self, peer: usize, name: &str, state: &str) -> Value {
        let id = self.loopback.id(peer);
        let poll = || {
            let answers = self.peers[peer].json(&format!("/api/v1/settings?peer={id}"));
            let item = item(&answers, &id, name);
            (item["state"] == state).then(|| item.clone())
        };
        wait_for(&format!("{name} to be {state} at {id}"), WAIT_TIMEOUT, poll).0
    }

    /// Returns true if the first peer lists a problem with this code.
    fn has_problem(&self, code: &str) -> bool {
        find(&self.peers[0].json("/api/v1/problems")["items"], "code", code).is_object()
    }
}

/// Returns a shared listener for one peer, with the pool `app`.
fn shared_port(name: &str, address: SocketAddr, peer: &str) -> String {
    format!("[[shared.listener]]\nname = '{name}'\nlisten = '{address}'\npool = 'app'\npeers = ['{peer}']\n")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Returns the row of a list that has this value, or `null`.
fn find<'v>(rows: &'v Value, key: &str, value: &str) -> &'v Value {
    list(rows).iter().find(|row| row[key] == value).unwrap_or(&Value::Null)
}

fn report<'v>(answers: &'v Value, peer: &str) -> &'v Value {
    &find(&answers["peers"], "peer", peer)["report"]
}

fn item<'v>(answers: &'v Value, peer: &str, name: &str) -> &'v Value {
    find(&report(answers, peer)["items"], "name", name)
}

fn is_served(address: SocketAddr) -> bool {
    get_once(address, "/").is_some_and(|response| response.text() == "node\n")
}

fn is_closed(address: SocketAddr) -> bool {
    RawClient::try_connect(address).is_err()
}

/// Returns the algorithm with which a listener compresses the response of the node.
fn encoding(address: SocketAddr) -> Option<String> {
    let request = "GET / HTTP/1.1\r\nHost: test\r\nAccept-Encoding: gzip, br\r\n\r\n";
    let response = RawClient::connect(address).request(request).expect("the peer responds");
    response.field("content-encoding").map(str::to_owned)
}
