//! The cache for responses. No test measures time: a node holds its responses back until all clients have arrived.

mod fetches;
mod memory;
mod origin;
mod other_features;
mod privacy;
mod purges;
mod responses;
mod stale;

use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::wait_until;

use self::origin::Origin;

const HOST: &str = "shop.test";
const ONE_MINUTE: &str = "Cache-Control: max-age=60";

/// Returns the settings for the site `shop.test` with these further lines. `NODE` is the address of its node.
fn settings(origin: &Origin, site_lines: &str) -> String {
    let settings = format!(
        r"
        [api]
        listen = '127.0.0.1:0'

        [[listener]]
        name = 'web'
        listen = '127.0.0.1:0'
        trusted_proxies = ['127.0.0.1']

        [[site]]
        host = '{HOST}'
        nodes = ['NODE']
        {site_lines}
        "
    );
    settings.replace("NODE", &origin.address().to_string())
}

fn start_peer(origin: &Origin, site_lines: &str) -> Peer {
    let peer = Peer::start_file(&settings(origin, site_lines), &[]);
    peer.wait_for_first_commit();
    peer
}

/// Converts headers that are separated by `|` to the lines of a head.
fn header_lines(headers: &str) -> String {
    let lines = headers.split('|').map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\r\n"]).collect()
}

/// Sends a request such as `GET /a` on a new connection, and leaves its response unread.
fn begin(peer: &Peer, request: &str, headers: &str) -> RawClient {
    let mut client = RawClient::connect(peer.listener("web"));
    let head = format!("{request} HTTP/1.1\r\nHost: {HOST}\r\n{}\r\n", header_lines(headers));
    client.send(head).expect("can send the request");
    client
}

#[track_caller]
fn finish(mut client: RawClient) -> Response {
    client.read_response("GET").expect("a response")
}

#[track_caller]
fn get(peer: &Peer, target: &str, headers: &str) -> Response {
    finish(begin(peer, &format!("GET {target}"), headers))
}

/// Returns what the cache has done with a request, by its `Cache-Status`.
fn outcome(response: &Response) -> &str {
    let status = response.field("cache-status").unwrap_or_default();
    status.split_once("detail=").map_or("", |(_, detail)| detail)
}

/// Returns the outcome and the body of a response: `hit: text`. It does not tell whether a hit came just before the
/// fetch had ended.
fn summary(response: &Response) -> String {
    format!("{}: {}", outcome(response).replace("collapsed", "hit"), response.text())
}

/// Begins requests for one target, and waits until the peer has read them all.
fn begin_many(peer: &Peer, target: &str, count: u64) -> Vec<RawClient> {
    let received = || {
        let counters = peer.json("/api/v1/requests/counters");
        let of_peers = counters["items"].as_array().expect("the counters of each peer").iter();
        of_peers
            .filter_map(|of_peer| of_peer["sites"][HOST].as_u64())
            .sum::<u64>()
    };

    let expected = received() + count;
    let clients = (0..count).map(|_| begin(peer, &format!("GET {target}"), "")).collect();
    wait_until("all requests at the peer", || received() == expected);
    clients
}

/// Runs a command, whose words have no spaces, at a peer.
fn run(peer: &Peer, line: &str) -> CommandOutput {
    let arguments: Vec<&str> = line.split(' ').collect();
    evenkeel(&arguments, &[("EVENKEEL_API", &peer.api().to_string())])
}

/// Runs a command that has to succeed, and returns its output.
#[track_caller]
fn output_of(peer: &Peer, line: &str) -> String {
    let output = run(peer, line);
    assert!(output.status.success(), "{line}: {}{}", output.out, output.err);
    output.out
}
