//! Tests of PostgreSQL cancel requests, which must reach the server of the session through any peer.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Stdio};

use cluster_tests::certificates::Authority;
use cluster_tests::peer::Peer;
use cluster_tests::postgres::Postgres;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use rustix::process::{Pid, Signal, kill_process};

/// A query that ends only if it is canceled.
const QUERY: &str = "SELECT pg_sleep(600)";
/// Counts the sessions of a server that run [`QUERY`].
const COUNT_QUERY: &str =
    "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query = 'SELECT pg_sleep(600)'";

/// Returns the settings of a peer with a listener and a pool `db` of these servers, which limits the sessions of each
/// server.
fn settings(servers: &[&Postgres], sessions_max: usize) -> Settings {
    settings_with("{ type = \"postgres\", user = \"postgres\" }", servers, sessions_max)
}

/// Returns the same settings with this health check.
fn settings_with(check: &str, servers: &[&Postgres], sessions_max: usize) -> Settings {
    let db = Pool::new("db").checked(check);
    let line = format!("max_connections = {sessions_max}");
    let add = |db: Pool, server: &&Postgres| db.node(&server.address().to_string(), &[line.as_str()]);
    Settings::default().serve("tcp", servers.iter().fold(db, add))
}

#[track_caller]
fn wait_for_queries(server: &Postgres, count: usize) {
    wait_until(&format!("{count} queries at {}", server.address()), || {
        server.query(&[COUNT_QUERY]) == count.to_string()
    });
}

#[test]
#[ignore = "system: needs postgresql"]
fn interrupting_psql_cancels_its_query_on_every_replica() {
    let primary = Postgres::start();
    primary.enable_tls(&Authority::new(), &["127.0.0.1"]);
    let (one, other) = (primary.replica(), primary.replica());
    let peer = Peer::start(&settings(&[&primary, &one, &other], 3).listener_line("role = \"reader\""));
    for node in ["db-2", "db-3"] {
        wait_until(&format!("{node} to be an up replica"), || {
            let node = peer.json(&format!("/api/v1/nodes/{node}"));
            node["state"]["verdict"] == "up" && node["role"] == "replica"
        });
    }
    // TLS passes through the peer, which cannot read the keys of half of the sessions.
    let start_psql = |number: usize| {
        let mut psql = primary.client("psql", peer.listener("db"));
        psql.env(
            "PGSSLMODE",
            if number.is_multiple_of(2) { "require" } else { "disable" },
        );
        psql.args(["--no-psqlrc", "--command", QUERY])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        psql.spawn().expect("psql is there")
    };
    let mut clients: Vec<Child> = (0..6).map(start_psql).collect();
    wait_for_queries(&one, 3);
    wait_for_queries(&other, 3);

    for client in &clients {
        kill_process(Pid::from_child(client), Signal::INT).expect("psql runs");
    }
    wait_until("every client to exit", || {
        clients
            .iter_mut()
            .all(|client| client.try_wait().expect("a child process has a status").is_some())
    });
    for client in clients {
        let output = client.wait_with_output().expect("psql has ended");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains("canceling statement due to user request"), "{errors}");
    }
}

/// Starts this number of sessions through a peer, each of which runs [`QUERY`].
fn start_queries(peer: &Peer, count: usize) -> Vec<Session> {
    let mut sessions: Vec<Session> = (0..count).map(|_| Session::start(peer.listener("db"))).collect();
    sessions
        .iter_mut()
        .for_each(|session| session.send(b'Q', &[QUERY.as_bytes(), b"\0"].concat()));
    sessions
}

/// Cancels the queries of four sessions: two through their own peer and two through another one, with and without a
/// request for TLS.
#[track_caller]
fn cancel_through_both(sessions: Vec<Session>, peer: &Peer, other: &Peer) {
    let requests = [(peer, false), (peer, true), (other, false), (other, true)];
    for (mut session, (canceling_peer, begins_with_tls)) in sessions.into_iter().zip(requests) {
        session.cancel_query(canceling_peer.listener("db"), begins_with_tls);
    }
}

#[test]
#[ignore = "system: needs postgresql"]
fn a_cancel_request_reaches_the_session_through_any_peer() {
    let primary = Postgres::start();
    let replica = primary.replica();
    let servers = [&primary, &replica];
    let (peer, other) = (Peer::start(&settings(&servers, 2)), Peer::start(&settings(&servers, 2)));
    let sessions = start_queries(&peer, 4);
    servers.iter().for_each(|server| wait_for_queries(server, 2));

    // The first cancel request arrives while the peer has no free session at either server.
    cancel_through_both(sessions, &peer, &other);
}

#[test]
#[ignore = "system: needs postgresql"]
fn cancel_requests_work_with_tcp_health_checks() {
    let primary = Postgres::start();
    let replica = primary.replica();
    let servers = [&primary, &replica];
    // Two servers of three sessions each: neither has all four.
    let start = || Peer::start(&settings_with("{ type = \"tcp\" }", &servers, 3));
    let (peer, other) = (start(), start());
    let sessions = start_queries(&peer, 4);
    let count_queries = |server: &&Postgres| server.query(&[COUNT_QUERY]).parse::<usize>().expect("a number");
    wait_until("every query to run", || {
        servers.iter().map(count_queries).sum::<usize>() == 4
    });

    cancel_through_both(sessions, &peer, &other);
}

#[test]
#[ignore = "system: needs postgresql"]
fn cancel_requests_ignore_shares_and_limits_of_routes() {
    let primary = Postgres::start();
    let replica = primary.replica();
    let servers = [&primary, &replica];
    let pool = |name: &str, server: &Postgres| Pool::new(name).unchecked().nodes([server.address()]);
    let settings = Settings::default()
        .serve("tcp", pool("db", &primary))
        .serve("tcp", pool("canary", &replica));
    let routes = r#"
[[route]]
name = "few"
when = { listener = "db" }
then = { rate_limit = { rate = "1/h", burst = 7 }, connection_limit = { max = 6 } }
[[route]]
name = "canary"
when = { listener = "db", share = { percent = 50, of = "requests" } }
then = { pool = "canary" }
"#;
    let peer = Peer::start_file(&format!("{}{routes}", settings.evenkeel_toml()), &[]);
    let limit = |at: usize| peer.json("/api/v1/explain?listener=db&from=127.0.0.1")["limits"][at].clone();
    wait_until("the routes to apply", || limit(1)["in_flight"] == 0);
    let mut sessions = start_queries(&peer, 6);
    let count_queries = |server: &&Postgres| server.query(&[COUNT_QUERY]).parse::<usize>().expect("a number");
    wait_until("every query to run", || {
        servers.iter().map(count_queries).sum::<usize>() == 6
    });

    for (at, session) in sessions.iter_mut().enumerate() {
        session.cancel_query(peer.listener("db"), at.is_multiple_of(2));
    }
    drop(sessions);
    wait_until("every session to end", || limit(1)["in_flight"] == 0);

    // The rate limit has counted six sessions and no cancel request, so it allows another session.
    let mut last = start_queries(&peer, 1);
    wait_until("the last query to run", || {
        servers.iter().map(count_queries).sum::<usize>() == 1
    });
    last[0].cancel_query(peer.listener("db"), false);
}

/// A session in protocol 3.0.
struct Session {
    stream: TcpStream,
    /// The process id and the secret key.
    key: [u8; 8],
}

impl Session {
    /// Starts a session of a user who needs no password.
    fn start(listener: SocketAddr) -> Self {
        let mut stream = connect(listener);
        let parameters = b"user\0postgres\0\0";
        let length = u32::try_from(8 + parameters.len()).expect("a short message");
        let start = [&length.to_be_bytes()[..], &196_608_u32.to_be_bytes(), parameters].concat();
        stream.write_all(&start).expect("the peer reads from the connection");
        let mut session = Self { stream, key: [0; 8] };
        session.key = session
            .receive_until(b'K')
            .try_into()
            .expect("a key of protocol 3.0 has 4 bytes");
        session.receive_until(b'Z');
        session
    }

    fn send(&mut self, kind: u8, body: &[u8]) {
        let length = u32::try_from(4 + body.len()).expect("a short message");
        let message = [&[kind][..], &length.to_be_bytes(), body].concat();
        self.stream
            .write_all(&message)
            .expect("the peer reads from the connection");
    }

    /// Cancels the query of the session through this listener, and waits until it ends.
    #[track_caller]
    fn cancel_query(&mut self, listener: SocketAddr, begins_with_tls: bool) {
        cancel(listener, self.key, begins_with_tls);
        let error = self.receive_until(b'E');
        assert!(
            String::from_utf8_lossy(&error).contains("canceling statement due to user request"),
            "{error:?}"
        );
    }

    /// Waits for a message of this kind, and returns its body.
    #[track_caller]
    fn receive_until(&mut self, expected: u8) -> Vec<u8> {
        loop {
            let (mut kind, mut length) = ([0], [0; 4]);
            self.stream.read_exact(&mut kind).expect("the server sends a message");
            self.stream.read_exact(&mut length).expect("a message has a length");
            let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
            self.stream
                .read_exact(&mut body)
                .expect("a message has the announced length");
            if kind == [expected] {
                return body;
            }
        }
    }
}

fn connect(listener: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(listener).expect("the listener accepts connections");
    stream
        .set_read_timeout(Some(WAIT_TIMEOUT))
        .expect("a timeout above zero");
    stream
}

/// Cancels the query of a session like a driver, some of which request TLS first. Returns after the servers have
/// handled the request.
fn cancel(listener: SocketAddr, key: [u8; 8], begins_with_tls: bool) {
    let mut stream = connect(listener);
    if begins_with_tls {
        let request = [8_u32.to_be_bytes(), 80_877_103_u32.to_be_bytes()].concat();
        stream.write_all(&request).expect("the peer reads from the connection");
        let mut response = [0];
        stream.read_exact(&mut response).expect("the server responds");
        assert_eq!(response, *b"N", "the server does not support TLS");
    }
    let request = [&16_u32.to_be_bytes()[..], &80_877_102_u32.to_be_bytes(), &key].concat();
    stream.write_all(&request).expect("the peer reads from the connection");
    let length = stream
        .read_to_end(&mut Vec::new())
        .expect("the connection is closed without an error");
    assert_eq!(length, 0, "a cancel request gets no response");
}
