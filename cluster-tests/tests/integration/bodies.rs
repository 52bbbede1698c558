//! Bodies of every size, in both directions, with `Content-Length` and chunked, fast and slow. Every byte is compared,
//! and the memory of the peer must not grow with the body.

use std::io::Write;
use std::time::Duration;

use cluster_tests::front::Front;
use cluster_tests::head::Framing;
use cluster_tests::node::{Behavior, BodyRead, TestNode};
use cluster_tests::pattern::Pattern;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::Settings;
use cluster_tests::wait::pause;
use cluster_tests::{environment, procfs, report};
use evenkeel::sys;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const SIZES: [u64; 7] = [0, 1, 2, 64 * KIB - 1, 64 * KIB, MIB + 1, 16 * MIB];

/// Limit for the growth of the memory of a peer, for bodies of any size.
const GROWTH_BYTES_MAX: u64 = 64 * MIB;
/// Bytes of one write.
const WRITE_BYTES: usize = 256 * 1024;

/// A node, a proxy in front of it, and the memory that the proxy used before the first body.
struct Setup {
    node: TestNode,
    front: Front,
    resident_before: u64,
}

impl Setup {
    fn start() -> Self {
        Self::start_with(|settings| settings)
    }

    fn start_with(change: impl FnOnce(Settings) -> Settings) -> Self {
        let node = TestNode::start("a");
        node.set_behavior("/count", Behavior::of_target("/digest"));
        let mut front = Front::start(&change(Settings::one("web", "http", [node.address()])));
        assert_eq!(RawClient::connect(front.listener("web")).get("/").status, 200);
        let resident_before = procfs::forget_peak(front.pid());
        Self {
            node,
            front,
            resident_before,
        }
    }

    fn connect(&self) -> RawClient {
        RawClient::connect(self.front.listener("web"))
    }

    /// Fails if the peak memory of the proxy has grown by more than its buffers can explain.
    fn assert_memory_is_flat(&mut self, during: &str) {
        let growth = procfs::peak_resident_bytes(self.front.pid()).saturating_sub(self.resident_before);
        report::line(&format!("memory grown by at most {} KiB during {during}", growth / KIB));
        assert!(
            growth < GROWTH_BYTES_MAX,
            "memory grew by {growth} bytes during {during}"
        );
        procfs::forget_peak(self.front.pid());
    }
}

/// Downloads a body of `length` bytes and compares every byte.
fn download(client: &mut RawClient, path: &str, length: u64, mut after_read: impl FnMut()) {
    client
        .send(format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n"))
        .expect("the request is sent");
    let (_, head) = client.read_final_head().expect("a response head");
    assert_eq!(head.status(), Ok(200));
    let framing = head.response_framing("GET").expect("a valid body length");
    let (mut received, mut difference) = (0, None);
    let body = client.body(framing, &mut |part| {
        difference = difference.or_else(|| Pattern::shared().difference(received, part));
        received += part.len() as u64;
        after_read();
    });
    assert_eq!(
        (body, difference, received),
        (Ok(Vec::new()), None, length),
        "{path} as {framing:?}"
    );
}

/// Uploads a body of `length` bytes and compares the digest that the node computes.
fn upload(client: &mut RawClient, chunked: bool, length: u64, write_bytes: usize, mut after_write: impl FnMut()) {
    let framing = if chunked {
        "Transfer-Encoding: chunked".to_owned()
    } else {
        format!("Content-Length: {length}")
    };
    client
        .send(format!("POST /count HTTP/1.1\r\nHost: test\r\n{framing}\r\n\r\n"))
        .expect("the head is sent");
    let mut sent = 0;
    while sent < length {
        let remaining = usize::try_from(length - sent).unwrap_or(usize::MAX);
        let part = Pattern::shared().at(sent, remaining.min(write_bytes));
        if chunked {
            client.send(format!("{:x}\r\n", part.len())).expect("the chunk is sent");
        }
        client.send(part).expect("the body is sent");
        if chunked {
            client.send("\r\n").expect("the chunk is sent");
        }
        sent += part.len() as u64;
        after_write();
    }
    if chunked {
        client.send("0\r\n\r\n").expect("the last chunk is sent");
    }
    let response = client.read_response("POST").expect("a response");
    let expected = format!("{length} {:016x}\n", Pattern::shared().digest(length));
    assert_eq!(
        (response.status, response.text()),
        (200, expected),
        "chunked: {chunked}"
    );
}

#[test]
fn bodies_of_every_size_pass_in_both_directions() {
    let mut setup = Setup::start();
    let mut client = setup.connect();
    for length in SIZES {
        for chunked in [false, true] {
            let path = format!("/{}/{length}", if chunked { "chunked" } else { "bytes" });
            download(&mut client, &path, length, || ());
            upload(&mut client, chunked, length, WRITE_BYTES, || ());
        }
    }
    setup.assert_memory_is_flat("bodies up to 16 MiB");
}

#[test]
#[ignore = "system: creates load"]
fn large_bodies_do_not_increase_memory() {
    let mut setup = Setup::start();
    let size = if environment::is_soak() { 4 * GIB } else { GIB / 4 };
    let mib = size / MIB;
    for chunked in [false, true] {
        // Without optimization, the digest of an upload can take longer than the peer keeps an idle connection.
        let mut client = setup.connect();
        // The node gets a stored upload only after its end, and digests all of it while the client waits.
        client.set_timeout(Duration::from_secs(120));
        let framing = if chunked { "chunked" } else { "bytes" };
        let began = sys::now();
        download(&mut client, &format!("/{framing}/{size}"), size, || ());
        report::line(&format!("{mib} MiB down, {framing}: {:?}", began.elapsed()));
        setup.assert_memory_is_flat("a large body down");
        let began = sys::now();
        upload(&mut client, chunked, size, WRITE_BYTES, || ());
        report::line(&format!("{mib} MiB up, {framing}: {:?}", began.elapsed()));
        setup.assert_memory_is_flat("a large body up");
    }
}

#[test]
fn requests_sent_byte_by_byte_are_served() {
    let setup = Setup::start();
    let mut client = setup.connect();
    for chunked in [false, true] {
        upload(&mut client, chunked, 2_000, 1, || ());
    }
    let request = "POST /digest HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n";
    for byte in request.as_bytes() {
        client.send([*byte]).unwrap();
    }
    assert_eq!(client.read_response("POST").unwrap().status, 200);
}

#[test]
fn a_slow_client_causes_backpressure_and_no_buffering() {
    let mut setup = Setup::start();
    let mut readers: Vec<RawClient> = (0..16).map(|_| setup.connect()).collect();
    for reader in &mut readers {
        reader
            .send(format!("GET /bytes/{} HTTP/1.1\r\nHost: test\r\n\r\n", 64 * MIB))
            .unwrap();
        assert_eq!(reader.read_final_head().unwrap().1.status(), Ok(200));
    }
    // The clients requested 1 GiB and read nothing, so all buffers fill up.
    pause(Duration::from_secs(1));
    setup.assert_memory_is_flat("1 s with 16 readers that do not read");
    for reader in &mut readers {
        let (mut received, mut difference) = (0, None);
        let body = reader.body(Framing::Counted(64 * MIB), &mut |part| {
            difference = difference.or_else(|| Pattern::shared().difference(received, part));
            received += part.len() as u64;
        });
        assert_eq!((body, difference, received), (Ok(Vec::new()), None, 64 * MIB));
    }
    let mut slow = setup.connect();
    download(&mut slow, &format!("/chunked/{}", 4 * MIB), 4 * MIB, || {
        pause(Duration::from_millis(2));
    });
}

#[test]
fn slow_bodies_pass_in_both_directions() {
    let mut setup = Setup::start();
    let mut client = setup.connect();
    for chunked in [false, true] {
        upload(&mut client, chunked, 256 * KIB, 4_096, || {
            pause(Duration::from_millis(5));
        });
    }
    download(&mut client, &format!("/slow/{MIB}"), MIB, || ());
    setup.assert_memory_is_flat("slow writers");
}

#[test]
fn a_node_that_does_not_read_causes_backpressure() {
    let mut setup = Setup::start_with(|settings| settings.pool_line("buffer = 0"));
    setup.node.set_behavior(
        "/stuck",
        Behavior {
            body_read: BodyRead::Last,
            ..Behavior::delayed(60_000)
        },
    );
    let client = setup.connect();
    let mut stream = client.stream();
    stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    stream
        .write_all(format!("POST /stuck HTTP/1.1\r\nHost: test\r\nContent-Length: {GIB}\r\n\r\n").as_bytes())
        .unwrap();
    let mut sent = 0;
    // A write fails after the write timeout.
    while sent < GIB
        && let Ok(count) = stream.write(Pattern::shared().at(sent, WRITE_BYTES))
    {
        sent += count as u64;
    }
    report::figure("MiB accepted from a client whose node does not read", sent / MIB);
    assert!(sent < GROWTH_BYTES_MAX, "the client could send {sent} bytes");
    setup.assert_memory_is_flat("a node that does not read");
}
