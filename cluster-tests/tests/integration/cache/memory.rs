//! The memory of the cache, as the operating system counts it.

use cluster_tests::http2::Http2;
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::{need, procfs};

use super::origin::Origin;
use super::settings;

const LIMIT: u64 = 64 << 20;
const SLOW_BODY_BYTES: usize = 2_000_000;

/// Requests objects of many sizes, ten times as many as fit, and leaves some large ones unread. Returns the most
/// memory that the peer has had meanwhile, without its program.
fn peak_memory(site_lines: &str) -> u64 {
    let origin = Origin::start(|call| {
        let length = call.head.target().split('/').nth(1).unwrap_or_default();
        let length: usize = length.parse().expect("the path begins with a length");
        call.respond(200, "Cache-Control: max-age=600", Pattern::shared().body(length))
    });
    let settings = format!("[peer]\ncache_memory = {LIMIT}\n{}", settings(&origin, site_lines));
    let peer = Peer::start_file(&settings, &[]);
    peer.wait_for_first_commit();
    procfs::forget_peak(peer.pid());

    let mut rng = fastrand::Rng::with_seed(1);
    let mut client = RawClient::connect(peer.listener("web"));
    let slow_client = Http2::connect(peer.listener("web"));
    let mut unread = Vec::new();
    let mut total = 0;
    while total < 10 * LIMIT {
        let length = rng.usize(500..1_000) << rng.u32(0..11);
        let request = format!("GET /{length}/{total} HTTP/1.1\r\nHost: shop.test\r\n\r\n");
        assert!(client.request(request).expect("a response").body == Pattern::shared().body(length));
        total += length as u64;

        // Together, the unread bodies exceed the limit. With HTTP/1.1, the kernel would hold them for the peer.
        if total / (LIMIT / 5) > unread.len() as u64 {
            let request = http::Request::get(format!("http://shop.test/{SLOW_BODY_BYTES}/{total}"));
            let head = slow_client.run(async {
                let mut sender = slow_client.sender().ready().await?;
                sender.send_request(request.body(()).expect("a request"), true)?.0.await
            });
            unread.push(head.expect("a response"));
        }
    }

    assert!(unread.iter().all(|response| response.status() == 200));
    procfs::peak_resident_bytes(peer.pid()) - procfs::resident_file_bytes(peer.pid())
}

#[test]
#[ignore = "system: transfers a gigabyte"]
fn many_objects_and_slow_clients_stay_within_the_limit() {
    need::system_tier("transfers a gigabyte");
    let taken = peak_memory("cache = true").saturating_sub(peak_memory(""));

    println!("the cache took {:.2} times its limit", taken as f64 / LIMIT as f64);
    assert!((LIMIT / 2..=LIMIT + LIMIT / 4).contains(&taken), "{taken} bytes");
}
