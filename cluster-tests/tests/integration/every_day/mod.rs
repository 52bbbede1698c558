//! The commands of `docs/manual/every-day.md`.

mod backup;
mod certificates;
mod deploy;
mod maintenance;
mod requests;

use std::net::SocketAddr;

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::raw::{RawClient, Response};

/// The API, and a listener for which the test is a trusted proxy.
const PORTS: &str = r"
    [api]
    listen = '127.0.0.1:0'

    [[listener]]
    name = 'web'
    listen = '127.0.0.1:0'
    trusted_proxies = ['127.0.0.1']
    ";

fn start_three_peers(catalog: &str) -> (Loopback, Vec<Peer>) {
    let (loopback, program) = (Loopback::new(3), binary::evenkeel());
    let peers = loopback.start(&[program.as_path(); 3], &format!("{PORTS}{catalog}"));
    peers.iter().for_each(Peer::wait_for_first_commit);
    (loopback, peers)
}

/// Runs a command, whose words have no spaces, at a peer.
fn run(peer: &Peer, line: &str) -> CommandOutput {
    evenkeel(
        &Vec::from_iter(line.split(' ')),
        &[("EVENKEEL_API", &peer.api().to_string())],
    )
}

/// Returns the output of a command that has to succeed.
#[track_caller]
fn output(peer: &Peer, line: &str) -> String {
    let CommandOutput { status, out, err } = run(peer, line);
    assert!(status.success(), "{line}: {out}{err}");
    out
}

/// Sends a request that has arrived over HTTPS, for a host and a path such as `shop.test/cart`.
fn get(to: SocketAddr, place: &str, fields: &str) -> Response {
    let (host, path) = place.split_once('/').unwrap_or((place, ""));
    let request = format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-Proto: https\r\n{fields}\r\n");
    RawClient::connect(to).request(request).expect("the peer responds")
}
