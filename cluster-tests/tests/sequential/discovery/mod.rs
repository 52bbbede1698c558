//! Nodes that nobody writes into the catalog: containers, registered instances, lists of commands, and the first node
//! of a pool that is asleep.

mod commands;
mod container_networks;
mod containers;
mod registered;
mod sleep;

use std::cell::RefCell;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::load::{Load, Plan};
use cluster_tests::peer::evenkeel;
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::wait_until;
use serde_json::Value;
use tempfile::TempDir;

const HEALTH: &str = "{ type = \"tcp\", interval = \"250ms\", timeout = \"250ms\", rise = 1, fall = 2 }";

thread_local! {
    /// The folder of the test on this thread. The functions that return settings cannot capture it.
    static FOLDER: RefCell<Option<TempDir>> = const { RefCell::new(None) };
}

/// Returns the path of a file in the folder of this test.
fn file(name: &str) -> PathBuf {
    FOLDER.with_borrow(|folder| {
        folder
            .as_ref()
            .expect("the test has started its cluster")
            .path()
            .join(name)
    })
}

/// Replaces a file in the folder of this test by an executable one, and returns its path.
fn write_file(name: &str, text: &str) -> PathBuf {
    let draft = file("draft");
    std::fs::write(&draft, text).expect("can write to the temporary folder");
    std::fs::set_permissions(&draft, PermissionsExt::from_mode(0o755)).expect("can change the mode of a file");
    std::fs::rename(draft, file(name)).expect("can rename a file");
    file(name)
}

/// Starts peers whose pool `web` has no nodes.
fn start_cluster(peers: u8, options: ClusterOptions) -> Cluster {
    FOLDER.set(Some(tempfile::tempdir().expect("can create a temporary folder")));
    let cluster = Cluster::start_with_options(
        Shape {
            peers,
            nodes: 0,
            preset: "lan",
            health: Some(HEALTH),
        },
        options,
    );
    cluster.wait_for_leader(&cluster.running());
    cluster
}

fn items(cluster: &Cluster, peer: usize, path: &str) -> Vec<Value> {
    cluster.json(peer, path)["items"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

/// Waits until each of these peers has `count` nodes, all of which are up.
#[track_caller]
fn wait_for_nodes(cluster: &Cluster, peers: &[usize], count: usize) -> std::time::Duration {
    wait_until(&format!("{count} nodes that are up"), || {
        let lists = peers.iter().map(|peer| items(cluster, *peer, "/api/v1/nodes"));
        lists
            .into_iter()
            .all(|nodes| nodes.len() == count && nodes.iter().all(|of| of["state"]["verdict"] == "up"))
    })
}

/// Sends requests that take a while, and that no peer may repeat.
fn start_load(cluster: &Cluster, peer: usize, host: &str) -> Load {
    let request = format!("POST /delay/20 HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\n\r\n");
    cluster.client().within(|| {
        Load::start(&Plan {
            request,
            ..Plan::get(cluster.traffic(peer), 50)
        })
    })
}

/// Sends `GET` with this target and these header lines.
fn get(cluster: &Cluster, peer: usize, target: &str, fields: &str) -> Response {
    let (to, request) = (
        cluster.traffic(peer),
        format!("GET {target} HTTP/1.1\r\n{fields}\r\n\r\n"),
    );
    cluster
        .client()
        .within(|| RawClient::connect(to).request(request))
        .expect("the peer responds")
}

/// Returns the output of `evenkeel nodes` at a peer.
fn nodes_text(cluster: &Cluster, peer: usize) -> String {
    let api = cluster.api(peer).address.to_string();
    cluster
        .network()
        .host(peer)
        .within(|| evenkeel(&["nodes", "--api", &api], &[]))
        .out
}
