//! A new process serves the shared settings of the process before it.

use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::peer::Peer;
use cluster_tests::ports;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{SharingPeers, WEB, is_served, shared_port};

/// Kills the process that has replaced the one of this peer, because it would outlive the test.
struct SuccessorGuard<'p>(&'p Peer);

impl SuccessorGuard<'_> {
    fn process(&self) -> Option<Pid> {
        let response = self.0.try_send("/api/v1/restart").ok()?;
        let process = serde_json::from_slice::<Value>(&response.body).ok()?["process"].as_i64()?;
        if process == i64::from(self.0.pid()) {
            return None;
        }
        Pid::from_raw(process.try_into().ok()?)
    }
}

impl Drop for SuccessorGuard<'_> {
    fn drop(&mut self) {
        if let Some(process) = self.process() {
            // It may have ended.
            let _ = kill_process(process, Signal::KILL);
        }
    }
}

#[test]
fn a_peer_that_starts_without_a_leader_serves_shared_ports_and_folders() {
    let mut cluster = SharingPeers::start(&[WEB, WEB]);
    let docs = ports::free();
    let site = format!("[[site]]\nhost = 'test'\nfiles = {:?}", cluster.path("www/docs"));
    cluster.apply(&(shared_port("docs", docs, "p2") + &site));
    cluster.wait_for_state(1, "docs", "used");

    cluster.peers[0].process().kill();
    cluster.peers[1].process().terminate();
    cluster.peers[1] = cluster.start_peer(1);

    assert_eq!(RawClient::connect(docs).get("/").text(), "file\n");
    assert!(cluster.peers[1].json("/api/v1/leader")["leader"].is_null());
}

#[test]
fn a_restart_refuses_no_connection_to_a_shared_port() {
    let cluster = SharingPeers::start(&[WEB]);
    let shop = ports::free();
    cluster.apply(&shared_port("shop", shop, "p1"));
    wait_until("the port", || is_served(shop));

    let load = Load::start(&Plan {
        request: "GET / HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n".to_owned(),
        ..Plan::get(shop, 200)
    });
    let successor = SuccessorGuard(&cluster.peers[0]);
    cluster.output(&["restart"]);
    wait_until("the new process", || successor.process().is_some());
    cluster.wait_for_state(0, "shop", "used");

    let before = load.count();
    wait_until("requests to the new process", || load.count() > before + 20);
    let failed = failures(&load.stop(), 5);
    assert!(failed.is_empty(), "{failed:?}");
}
