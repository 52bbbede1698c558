//! Tests of TCP listeners: real brokers and databases, half close, resets, backpressure and timeouts.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cluster_tests::front::Front;
use cluster_tests::mosquitto::{self, Mosquitto};
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::postgres::Postgres;
use cluster_tests::raw::{End, RawClient, ResponseError, SILENCE_MAX};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use cluster_tests::{ports, procfs, report};
use evenkeel::sys;

const MIB: usize = 1 << 20;

/// Starts a peer that relays TCP connections to these nodes.
fn start_relay(nodes: impl IntoIterator<Item = SocketAddr>) -> Front {
    Front::start(&Settings::one("relay", "tcp", nodes))
}

/// Starts a server that runs `serve` for each connection, in a separate thread.
fn start_server(
    connections: usize,
    serve: impl Fn(TcpStream) + Clone + Send + 'static,
) -> (SocketAddr, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    let thread = thread::spawn(move || {
        let serving: Vec<_> = (0..connections)
            .map(|_| {
                let (stream, _) = listener.accept().expect("a connection");
                stream
                    .set_read_timeout(Some(SILENCE_MAX))
                    .expect("a timeout above zero");
                let serve = serve.clone();
                thread::spawn(move || serve(stream))
            })
            .collect();
        for thread in serving {
            thread.join().expect("the connection thread does not panic");
        }
    });
    (address, thread)
}

fn assert_pattern(got: &[u8], length: usize) {
    assert_eq!((got.len(), Pattern::shared().difference(0, got)), (length, None));
}

fn read_all(mut stream: &TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream
        .read_to_end(&mut bytes)
        .expect("the connection ends without an error");
    bytes
}

#[test]
#[ignore = "system: needs mosquitto"]
fn mqtt_messages_pass_through_the_relay() {
    let mut broker = Mosquitto::start();
    let front = start_relay([broker.address()]);
    let listener = front.listener("relay");
    let payload = Pattern::shared().body(MIB);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("payload");
    std::fs::write(&file, &payload).unwrap();

    // The messages are retained, so the subscriber may connect later.
    for topic in ["large", "small"] {
        let mut publish = mosquitto::client("mosquitto_pub", listener);
        publish.args(["-t", topic, "-r"]);
        let publish = if topic == "large" {
            publish.arg("-f").arg(&file)
        } else {
            publish.args(["-m", "hello"])
        };
        assert!(publish.status().unwrap().success());
    }
    for (topic, expected) in [("large", payload.as_slice()), ("small", b"hello")] {
        let received = mosquitto::client("mosquitto_sub", listener)
            .args(["-t", topic, "-C", "1", "-N", "-W", "10"])
            .output()
            .unwrap();
        assert!(
            received.status.success(),
            "{}",
            String::from_utf8_lossy(&received.stderr)
        );
        assert!(
            received.stdout == expected,
            "{} bytes of {topic} arrived",
            received.stdout.len()
        );
    }

    let mut subscribe = mosquitto::client("mosquitto_sub", listener);
    subscribe
        .args(["-t", "live/#", "-C", "100", "-W", "20", "-i", "live"])
        .stdout(Stdio::piped());
    let subscriber = subscribe.spawn().unwrap();
    broker.process().wait_log("the subscription", WAIT_TIMEOUT, |log| {
        log.contains("Sending SUBACK to live").then_some(())
    });
    let lines: String = (1..=100).map(|number| format!("message {number}\n")).collect();
    let mut publisher = mosquitto::client("mosquitto_pub", listener)
        .args(["-t", "live/a", "-l"])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    publisher.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    assert!(publisher.wait().unwrap().success());
    let output = subscriber.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let received = String::from_utf8(output.stdout).unwrap();
    let received: Vec<&str> = received.lines().collect();
    assert_eq!(
        received,
        lines.lines().collect::<Vec<_>>(),
        "each message arrives once and in order"
    );
}

#[test]
#[ignore = "system: needs postgresql"]
fn postgresql_and_pgbench_work_through_the_relay() {
    let database = Postgres::start();
    let front = start_relay([database.address()]);
    let listener = front.listener("relay");

    // Reads 30 MB of rows, which must be the same as without the relay.
    let rows = "copy (select i, repeat(md5(i::text), 10) from generate_series(1, 90000) i) to stdout";
    let read_rows = |server| {
        database
            .client("psql", server)
            .args(["-At", "-c", rows])
            .output()
            .unwrap()
    };
    let (direct, relayed) = (read_rows(database.address()), read_rows(listener));
    assert!(relayed.status.success(), "{}", String::from_utf8_lossy(&relayed.stderr));
    assert!(
        direct.stdout.len() > 29_000_000 && relayed.stdout == direct.stdout,
        "{} bytes arrived",
        relayed.stdout.len()
    );

    // Writes the same rows through the relay.
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("rows");
    std::fs::write(&file, &direct.stdout).unwrap();
    let load = format!("create table t (i int, s text); \\copy t from '{}'", path(&file));
    for command in load.split("; ") {
        let result = database
            .client("psql", listener)
            .args(["-c", command])
            .output()
            .unwrap();
        assert!(
            result.status.success(),
            "{command}: {}",
            String::from_utf8_lossy(&result.stderr)
        );
    }
    let sum = "select count(*), md5(string_agg(s, ',' order by i)) from t";
    let expected =
        "select count(*), md5(string_agg(repeat(md5(i::text), 10), ',' order by i)) from generate_series(1, 90000) i";
    let output = |sql| {
        database
            .client("psql", listener)
            .args(["-At", "-c", sql])
            .output()
            .unwrap()
            .stdout
    };
    assert_eq!(output(sum), output(expected));

    let initialize = database
        .client("pgbench", listener)
        .args(["-i", "-q", "postgres"])
        .output()
        .unwrap();
    assert!(
        initialize.status.success(),
        "{}",
        String::from_utf8_lossy(&initialize.stderr)
    );
    let arguments = ["-c", "8", "-j", "2", "-t", "50", "postgres"];
    for connect_each in [false, true] {
        let mut bench = database.client("pgbench", listener);
        if connect_each {
            bench.arg("-C");
        }
        let result = bench.args(arguments).output().unwrap();
        let output = String::from_utf8_lossy(&result.stdout).into_owned();
        assert!(
            result.status.success() && output.contains("400/400"),
            "{output}{}",
            String::from_utf8_lossy(&result.stderr)
        );
        for line in output.lines().filter(|line| line.starts_with("tps")) {
            report::line(&format!("pgbench, a connection each: {connect_each}: {line}"));
        }
    }
}

fn path(file: &Path) -> &str {
    file.to_str().expect("a temporary path is UTF-8")
}

#[test]
fn either_side_may_half_close_first() {
    let (address, serving) = start_server(2, |mut stream| {
        let mut first = [0];
        stream.read_exact(&mut first).unwrap();
        if first == [b'c'] {
            // The client half-closes first, and the node sends its data after that.
            assert_pattern(&read_all(&stream), 8 * MIB);
            stream.write_all(&Pattern::shared().body(8 * MIB)).unwrap();
        } else {
            // The node half-closes first, and still reads after that.
            stream.write_all(&Pattern::shared().body(8 * MIB)).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            assert_pattern(&read_all(&stream), 8 * MIB);
        }
    });
    let front = start_relay([address]);

    let mut client = RawClient::connect(front.listener("relay"));
    client.send("c").unwrap();
    client.send(Pattern::shared().body(8 * MIB)).unwrap();
    client.shutdown_write();
    assert_pattern(&client.read_to_end().unwrap(), 8 * MIB);

    let mut client = RawClient::connect(front.listener("relay"));
    client.send("n").unwrap();
    assert_pattern(&client.read_to_end().unwrap(), 8 * MIB);
    client.send(Pattern::shared().body(8 * MIB)).unwrap();
    client.shutdown_write();
    serving.join().unwrap();
}

#[test]
fn a_reset_is_passed_on_to_the_other_side() {
    let (reports, results) = std::sync::mpsc::sync_channel(2);
    let (address, serving) = start_server(2, move |mut stream| {
        let mut first = [0];
        stream.read_exact(&mut first).unwrap();
        if first == [b'c'] {
            reports.send(Ok(1)).unwrap();
            reports
                .send(stream.read(&mut [0; 16]).map_err(|error| error.kind()))
                .unwrap();
        } else {
            stream.write_all(b"half").unwrap();
            stream.read_exact(&mut first).unwrap();
            socket2::SockRef::from(&stream)
                .set_linger(Some(Duration::ZERO))
                .unwrap();
        }
    });
    let front = start_relay([address]);

    let mut client = RawClient::connect(front.listener("relay"));
    client.send("c").unwrap();
    assert_eq!(
        results.recv_timeout(WAIT_TIMEOUT).unwrap(),
        Ok(1),
        "the node got the first byte before the reset"
    );
    client.reset();
    let result = results.recv_timeout(WAIT_TIMEOUT).unwrap();
    assert_eq!(
        result,
        Err(std::io::ErrorKind::ConnectionReset),
        "the node sees a reset, not an orderly close"
    );

    let mut client = RawClient::connect(front.listener("relay"));
    client.send("n").unwrap();
    assert_eq!(client.bytes(4).unwrap(), b"half");
    client.send("n").unwrap();
    assert_eq!(
        client.read_to_end(),
        Err(ResponseError::Reset),
        "the client sees a reset, not an orderly close"
    );
    serving.join().unwrap();
}

#[test]
fn a_response_that_precedes_a_reset_reaches_the_client() {
    const ROUNDS: usize = 8;
    let (address, serving) = start_server(ROUNDS, |mut stream| {
        stream.read_exact(&mut [0]).unwrap();
        stream.write_all(b"too large").unwrap();
        // The kernel resets the connection, because the rest of the request was not read.
    });
    let front = start_relay([address]);
    let request = Pattern::shared().body(16 * MIB);
    for round in 0..ROUNDS {
        let mut client = RawClient::connect(front.listener("relay"));
        // This fails when the reset arrives.
        let _ = client.send(&request);
        assert_eq!(client.bytes(9).as_deref(), Ok(&b"too large"[..]), "round {round}");
    }
    serving.join().unwrap();
}

#[test]
fn the_node_may_send_first() {
    let (address, serving) = start_server(1, |mut stream| {
        stream.write_all(b"220 ready\r\n").unwrap();
        assert_eq!(read_all(&stream), b"quit\r\n");
    });
    let front = start_relay([address]);
    let mut client = RawClient::connect(front.listener("relay"));
    assert_eq!(client.bytes(11).unwrap(), b"220 ready\r\n");
    client.send("quit\r\n").unwrap();
    client.shutdown_write();
    serving.join().unwrap();
}

#[test]
fn a_slow_reader_slows_down_the_sender() {
    let (address, serving) = start_server(8, |mut stream| {
        stream.set_nonblocking(false).unwrap();
        for _ in 0..64 {
            stream.write_all(&Pattern::shared().body(MIB)).unwrap();
        }
    });
    let mut front = start_relay([address]);
    let before = procfs::forget_peak(front.pid());
    let mut clients: Vec<RawClient> = (0..8).map(|_| RawClient::connect(front.listener("relay"))).collect();
    pause(Duration::from_millis(500));
    let growth = procfs::peak_resident_bytes(front.pid()).saturating_sub(before);
    report::figure("memory growth with 8 clients that do not read, in KiB", growth / 1024);
    assert!(growth < 32 * MIB as u64, "{growth}");
    for client in &mut clients {
        assert_eq!(client.read_to_end().unwrap().len(), 64 * MIB);
    }
    serving.join().unwrap();
}

#[test]
fn a_client_that_leaves_the_queue_never_reaches_the_node() {
    let (address, serving) = start_server(2, |mut stream| while let Ok(1..) = stream.read(&mut [0; 16]) {});
    let pool = Pool::new("relay").unchecked().line("queue_timeout = \"30s\"");
    let pool = pool.node(&address.to_string(), &["max_connections = 1"]);
    let peer = Peer::start(&Settings::default().serve("tcp", pool));
    let wait_for_queue = |count: u64| {
        wait_until("the queue length", || {
            peer.json("/api/health/detailed")["pools"][0]["waiting"] == count
        });
    };
    let connect = || {
        let mut client = RawClient::connect(peer.listener("relay"));
        client.send("x").unwrap();
        client
    };
    let active = connect();
    wait_until("the only connection slot to be used", || {
        peer.json("/api/v1/nodes")["items"][0]["in_flight"] == 1
    });
    let (canceled, queued) = (connect(), connect());
    wait_for_queue(2);
    canceled.reset();
    wait_for_queue(1);
    drop(active);
    wait_for_queue(0);
    drop(queued);
    // The server accepts only two connections, so the canceled client did not get one.
    serving.join().unwrap();
}

#[test]
fn a_node_that_refuses_connections_is_skipped() {
    let (address, serving) = start_server(20, |mut stream| stream.write_all(b"here").unwrap());
    let settings = Settings::default().serve(
        "tcp",
        Pool::new("relay")
            .unchecked()
            .line("strategy = \"round_robin\"")
            .nodes([ports::free(), address]),
    );
    let front = Front::start(&settings);
    for _ in 0..20 {
        assert_eq!(
            RawClient::connect(front.listener("relay")).read_to_end().unwrap(),
            b"here"
        );
    }
    serving.join().unwrap();
}

#[test]
fn a_client_is_disconnected_when_all_nodes_refuse_connections() {
    let front = start_relay([ports::free()]);
    for _ in 0..3 {
        // The reset may come while the socket is still being set up.
        let end = RawClient::try_connect(front.listener("relay")).map(|mut client| client.end(Duration::from_secs(5)));
        assert!(matches!(end, Err(_) | Ok(End::Closed | End::Reset)), "{end:?}");
    }
}

#[test]
#[ignore = "system: measures time"]
fn only_idle_connections_time_out() {
    let (address, serving) = start_server(2, |mut stream| {
        let mut bytes = [0; 16];
        while let Ok(count @ 1..) = stream.read(&mut bytes) {
            stream.write_all(&bytes[..count]).unwrap();
        }
    });
    let settings = Settings::one("relay", "tcp", [address]).listener_line("idle_timeout = \"1500ms\"");
    let peer = Peer::start(&settings);
    let mut idle = RawClient::connect(peer.listener("relay"));
    let mut busy = RawClient::connect(peer.listener("relay"));
    for _ in 0..8 {
        busy.send("x").unwrap();
        assert_eq!(busy.bytes(1).unwrap(), b"x");
        pause(Duration::from_millis(250));
    }
    assert_eq!(idle.end(WAIT_TIMEOUT), End::Reset, "neither side closed the connection");
    drop(busy);
    drop(idle);
    serving.join().unwrap();
}

#[test]
#[ignore = "system: measures time"]
fn connections_are_closed_if_the_machine_of_their_node_is_dead() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = listener.local_addr().unwrap();
    let pool = |name: &str| {
        Pool::new(name)
            .unchecked()
            .line("connect_timeout = \"100ms\"")
            .nodes([node])
    };
    let settings = Settings::default().serve("tcp", pool("usual"));
    let peer = Peer::start(&settings.serve("tcp", pool("cut").line("cut_when_down = true")));
    let mut clients = ["usual", "cut"].map(|name| {
        let mut client = RawClient::connect(peer.listener(name));
        client.send("hello").unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.read_exact(&mut [0; 5]).unwrap();
        (client, server)
    });
    // The kernel does not respond to further connections to a listener that accepts none.
    let mut waiting = Vec::new();
    while let Ok(connection) = TcpStream::connect_timeout(&node, Duration::from_millis(500)) {
        waiting.push(connection);
    }
    let began = sys::now();
    for name in ["usual", "cut"] {
        wait_until("the node to be down", || {
            let _ = RawClient::connect(peer.listener(name)).end(Duration::from_millis(500));
            peer.json(&format!("/api/v1/nodes/{name}-1"))["state"]["verdict"] == "down"
        });
    }
    let [(usual, _), (cut, _)] = &mut clients;
    assert_eq!(cut.end(WAIT_TIMEOUT), End::Reset);
    assert_eq!(usual.state(), End::Open, "the node may only be slow");
    assert_eq!(usual.end(Duration::from_secs(60)), End::Reset);
    assert!(began.elapsed() >= Duration::from_secs(30), "{:?}", began.elapsed());
}

#[test]
fn connections_leave_a_node_that_is_down_once_another_is_up() {
    let nodes = [TestNode::start("replica"), TestNode::start("promoted")];
    for node in &nodes {
        node.set_behavior("/health", Behavior::status(503));
    }
    let pool = |name: &str| {
        Pool::new(name)
            .checked_fast()
            .nodes(nodes.iter().map(TestNode::address))
    };
    let settings = Settings::default().serve("tcp", pool("usual"));
    let peer = Peer::start(&settings.serve("tcp", pool("cut").line("cut_when_down = true")));
    for node in ["usual-1", "usual-2", "cut-1", "cut-2"] {
        wait_until("the node to be down", || {
            peer.json(&format!("/api/v1/nodes/{node}"))["state"]["verdict"] == "down"
        });
    }

    let connect_to_replica = |listener: &str| {
        let connect = || {
            let mut client = RawClient::connect(peer.listener(listener));
            let response = client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").ok()?;
            (response.text() == "replica\n").then_some(client)
        };
        wait_for("a connection to the replica", WAIT_TIMEOUT, connect).0
    };

    // The peer closes connections once when the node goes down. This one has to be from after that.
    let mut cut = connect_to_replica("cut");
    if cut.end(Duration::from_millis(1_200)) != End::Open {
        cut = connect_to_replica("cut");
    }
    let mut usual = connect_to_replica("usual");

    nodes[1].reset_behavior();
    assert_eq!(cut.end(WAIT_TIMEOUT), End::Reset);
    assert_eq!(usual.get("/").text(), "replica\n");
}

#[test]
fn a_node_that_sends_first_does_not_wait_for_the_end_of_the_handshake() {
    const CLIENTS: usize = 20;
    let (address, server) = start_server(CLIENTS, |mut stream| stream.write_all(b"220 ready").unwrap());
    let front = start_relay([address]);
    let wait_for_greeting = |_| {
        let began = sys::now();
        assert_eq!(
            RawClient::connect(front.listener("relay")).read_to_end().unwrap(),
            b"220 ready"
        );
        sys::now() - began
    };
    // By itself, the kernel sends a delayed acknowledgment after 200 ms.
    let shortest = (0..CLIENTS).map(wait_for_greeting).min().unwrap();
    assert!(shortest < Duration::from_millis(150), "{shortest:?}");
    server.join().unwrap();
}
