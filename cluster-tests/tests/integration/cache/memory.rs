//! The memory of the cache, as the operating system counts it.

use std::thread;

use cluster_tests::http2::Http2;
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::{need, procfs};
use h2::RecvStream;

use super::origin::Origin;
use super::{ONE_MINUTE, settings};

const LIMIT: u64 = 64 << 20;
const CLIENTS: u64 = 4;
const SLOW_BODY_BYTES: usize = 2_000_000;

/// Requests objects of many sizes, ten times as many as fit, and leaves some large ones unread. Returns the most
/// memory that the peer has had meanwhile, without its program.
fn peak_memory(site_lines: &str) -> u64 {
    let origin = Origin::start(|call| {
        let length = call.head.target().split('/').nth(1).unwrap_or_default();
        let length: usize = length.parse().expect("the path begins with a length");
        let body = Pattern::shared().body(length);
        if length.is_multiple_of(2) {
            return call.respond(200, ONE_MINUTE, body);
        }
        call.respond_in_chunks(ONE_MINUTE, &body)
    });
    let settings = format!("[peer]\ncache_memory = {LIMIT}\n{}", settings(&origin, site_lines));
    let peer = Peer::start_file(&settings, &[]);
    peer.wait_for_first_commit();
    procfs::forget_peak(peer.pid());

    thread::scope(|scope| {
        let clients = Vec::from_iter((0..CLIENTS).map(|number| {
            let peer = &peer;
            scope.spawn(move || request_objects(peer, number))
        }));
        let _connections = Vec::from_iter(clients.into_iter().map(|client| client.join().expect("no failure")));
        procfs::peak_resident_bytes(peer.pid()) - procfs::resident_file_bytes(peer.pid())
    })
}

/// Requests the share of one client. Returns its connection with the responses that it has left unread.
fn request_objects(peer: &Peer, number: u64) -> (Http2, Vec<http::Response<RecvStream>>) {
    let mut rng = fastrand::Rng::with_seed(number);
    let mut client = RawClient::connect(peer.listener("web"));
    let slow_client = Http2::connect(peer.listener("web"));
    let mut unread = Vec::new();

    let mut total = 0;
    while total < 10 * LIMIT / CLIENTS {
        let length = (rng.usize(500..1_000) << rng.u32(0..11)) + rng.usize(..2);
        let request = format!("GET /{length}/{number}-{total} HTTP/1.1\r\nHost: shop.test\r\n\r\n");
        assert!(client.request(request).expect("a response").body == Pattern::shared().body(length));
        total += length as u64;

        // Together, the unread bodies exceed the limit. With HTTP/1.1, the kernel would hold them for the peer.
        if total / (LIMIT / 5) > unread.len() as u64 {
            let request = http::Request::get(format!("http://shop.test/{SLOW_BODY_BYTES}/{number}-{total}"));
            let head = slow_client.run(async {
                let mut sender = slow_client.sender().ready().await?;
                sender.send_request(request.body(()).expect("a request"), true)?.0.await
            });
            unread.push(head.expect("a response"));
        }
    }
    (slow_client, unread)
}

#[test]
#[ignore = "system: transfers a gigabyte"]
fn many_objects_and_slow_clients_stay_within_the_limit() {
    need::system_tier("transfers a gigabyte");
    let taken = peak_memory("cache = true").saturating_sub(peak_memory(""));

    println!("the cache took {:.2} times its limit", taken as f64 / LIMIT as f64);
    assert!((LIMIT / 2..=LIMIT + LIMIT / 4).contains(&taken), "{taken} bytes");
}
