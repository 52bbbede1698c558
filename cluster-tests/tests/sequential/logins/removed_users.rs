//! The open connections of users who lose their access.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::node::{Behavior, Then};
use cluster_tests::peer::write_settings;
use cluster_tests::raw::{End, RawClient};
use cluster_tests::tcp_server;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use rustix::process::Signal;

use super::{PASSWORD, Site, basic};

const SWITCHED: &str = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
const ENDLESS: &str = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n";

/// Sends a request, and reads only the head of its response.
fn open(listener: SocketAddr, request: &str) -> RawClient {
    let mut client = RawClient::connect(listener).with_time_for_login();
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
    let [web, exits] = ["web", "exits"].map(|name| site.peers[1].listener(name));
    [
        open(web, &format!("GET /socket HTTP/1.1\r\n{upgrade}{fields}")),
        open(web, &format!("GET /events HTTP/1.1\r\n{fields}")),
        open(exits, &format!("CONNECT a.test:443 HTTP/1.1\r\nProxy-{login}")),
    ]
}

/// Starts an exit that confirms each tunnel, and then is silent.
fn start_exit() -> SocketAddr {
    tcp_server::start(|stream| {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
        stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        stream.read_line(&mut head).map(drop)
    })
}

fn sections(exit: SocketAddr) -> String {
    format!(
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
    )
}

#[test]
fn tunnels_end_when_their_listener_no_longer_names_the_user() {
    let mut site = Site::start(1, &sections(start_exit()));
    let [mut of_cy, mut of_di] = ["cy", "di"].map(|user| {
        assert!(
            site.peers[0]
                .users(&["set", user, "--proxy"], PASSWORD)
                .status
                .success()
        );
        let request = format!("CONNECT a.test:443 HTTP/1.1\r\nProxy-{}", basic(user, PASSWORD));
        open(site.peers[0].listener("exits"), &request)
    });

    let settings = site
        .loopback
        .toml(0, &site.sections.replace("users = '*'", "users = 'di'"));
    let process = site.peers[0].process();
    write_settings(process.folder(), &settings);
    process.signal(Signal::HUP);

    assert_eq!(of_cy.end(WAIT_TIMEOUT), End::Reset);
    // Each tunnel is checked every 2 seconds.
    assert_eq!(of_di.end(Duration::from_millis(2_500)), End::Open);
}

#[test]
fn websockets_streams_and_tunnels_end_with_their_user() {
    let site = Site::start(2, &sections(start_exit()));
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

#[test]
fn an_upload_ends_with_its_user() {
    let site = Site::start(1, "[[route]]\nname = 'camera'\nthen.login.users = 'cy'\n");
    let change = |arguments: &[&str]| assert!(site.peers[0].users(arguments, PASSWORD).status.success());
    change(&["set", "cy"]);
    let login = basic("cy", PASSWORD);
    wait_until("the user", || site.get(0, "/", &login).status == 200);

    // The node asks for the body, so the request has passed the login.
    let fields = "Host: camera.test\r\nX-Forwarded-Proto: https\r\nContent-Length: 900000000\r\nExpect: 100-continue";
    let mut client = RawClient::connect(site.peers[0].listener("web")).with_time_for_login();
    client
        .send(format!("PUT /digest HTTP/1.1\r\n{fields}\r\n{login}\r\n"))
        .unwrap();
    assert_eq!(client.head().unwrap().status().unwrap(), 100);
    client.send("frame").unwrap();

    change(&["remove", "cy"]);
    assert_eq!(client.read_response("PUT").unwrap().status, 403);
}
