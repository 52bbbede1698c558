//! The open connections of users who lose their access.

use std::io::{BufRead, BufReader, Write};
use std::time::Duration;

use cluster_tests::node::{Behavior, Then};
use cluster_tests::raw::{End, RawClient};
use cluster_tests::tcp_server;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};

use super::{PASSWORD, Site, basic};

const SWITCHED: &str = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
const ENDLESS: &str = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n";

/// Sends a request, and reads only the head of its response.
fn open(site: &Site, listener: &str, request: &str) -> RawClient {
    let mut client = RawClient::connect(site.peers[1].listener(listener)).with_time_for_login();
    client.send(format!("{request}\r\n")).expect("the peer reads");
    let head = client.head().expect("the peer responds");
    assert!(matches!(head.status(), Ok(101 | 200)), "{head:?}");
    client
}

/// Opens a WebSocket, a stream of events and a tunnel.
fn open_all(site: &Site, user: &str) -> [RawClient; 3] {
    let login = basic(user, PASSWORD);
    let fields = format!("Host: wiki.test\r\nX-Forwarded-Proto: https\r\n{login}");
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n";
    [
        open(site, "web", &format!("GET /socket HTTP/1.1\r\n{upgrade}{fields}")),
        open(site, "web", &format!("GET /events HTTP/1.1\r\n{fields}")),
        open(site, "exits", &format!("CONNECT a.test:443 HTTP/1.1\r\nProxy-{login}")),
    ]
}

#[test]
fn websockets_streams_and_tunnels_end_with_their_user() {
    let exit = tcp_server::start(|stream| {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
        stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        stream.read_line(&mut head).map(drop)
    });
    let sections = format!(
        r"
        [catalog]
        follow_file = false

        [[listener]]
        name = 'exits'
        listen = '127.0.0.1:0'
        protocol = 'proxy'
        pool = 'exits'
        users = '*'

        [[pool]]
        name = 'exits'
        nodes = ['{exit}']

        [[route]]
        name = 'wiki'
        then.login.users = ['cy', 'di']
        "
    );
    let site = Site::start(2, &sections);
    site.app.set_behavior("/socket", Behavior::raw(SWITCHED, Then::Hang));
    site.app.set_behavior("/events", Behavior::raw(ENDLESS, Then::Hang));
    let change = |arguments: &[&str]| assert!(site.peers[0].users(arguments, PASSWORD).status.success());
    for user in ["cy", "di"] {
        change(&["set", user]);
        change(&["set", user, "--proxy"]);
    }
    wait_until("the users", || site.get(1, "/", &basic("di", PASSWORD)).status == 200);
    let [of_cy, mut of_di] = ["cy", "di"].map(|user| open_all(&site, user));

    change(&["remove", "cy"]);
    change(&["remove", "cy", "--proxy"]);
    assert_eq!(
        of_cy.map(|mut client| client.end(WAIT_TIMEOUT)),
        [const { End::Reset }; 3]
    );
    for client in &mut of_di {
        assert_eq!(client.end(Duration::from_millis(300)), End::Open);
    }

    let body = r#"{"then":{"login":{"users":"cy"}}}"#;
    let request = format!(
        "PUT /api/v1/routes/wiki HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    assert_eq!(
        RawClient::connect(site.peers[0].api()).request(request).unwrap().status,
        200
    );
    let [mut socket, mut events, mut tunnel] = of_di;
    assert_eq!(
        [socket.end(WAIT_TIMEOUT), events.end(WAIT_TIMEOUT), tunnel.state()],
        [End::Reset, End::Reset, End::Open]
    );
}
