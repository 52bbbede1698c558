//! Responses for slow clients are read ahead, with default settings.

use std::io::{Read, Write};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use cluster_tests::node::TestNode;
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::tcp_server;
use cluster_tests::wait::wait_until;

const MIB: usize = 1024 * 1024;

#[test]
fn a_slow_download_frees_its_node() {
    let node = TestNode::start("a");
    let pool = Pool::new("web").unchecked().line("queue_timeout = '1m'");
    let pool = pool.node(&node.address().to_string(), &["max_connections = 1"]);
    let peer = Peer::start(&Settings::default().serve("http", pool));

    let mut slow = RawClient::connect(peer.listener("web"));
    slow.send("GET /bytes/24000000 HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
    assert_eq!(slow.head().unwrap().status(), Ok(200));

    assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200);
    assert_eq!(Pattern::shared().difference(0, &slow.bytes(24_000_000).unwrap()), None);
}

#[test]
fn a_full_buffer_reads_from_its_node_as_fast_as_the_client_reads() {
    static SENT: AtomicU64 = AtomicU64::new(0);
    let node = tcp_server::start(|mut stream| {
        let _request_bytes = stream.read(&mut [0; 1_024])?;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        loop {
            let part = Pattern::shared().at(SENT.load(SeqCst), 50_000);
            stream.write_all(part)?;
            SENT.fetch_add(part.len() as u64, SeqCst);
        }
    });
    let peer = Peer::start(&Settings::one("web", "http", [node]));
    let mut client = RawClient::connect(peer.listener("web"));
    client.send("GET / HTTP/1.0\r\nHost: test\r\n\r\n").unwrap();
    assert_eq!(client.head().unwrap().status(), Ok(200));
    wait_until("a full buffer", || peer.failures("buffers_full") == 1);

    let mut received = 0;
    let mut read_mib = |count: usize| {
        for _ in 0..count {
            assert_eq!(
                Pattern::shared().difference(received, &client.bytes(MIB).unwrap()),
                None
            );
            received += MIB as u64;
        }
    };

    let sent_before = SENT.load(SeqCst);
    read_mib(40);
    // That is more than the buffers of sockets take.
    wait_until("the node to go on", || {
        SENT.load(SeqCst) > sent_before + 24 * MIB as u64
    });
    // Some of these bytes were at places of the file that have been used before.
    read_mib(50);
}
