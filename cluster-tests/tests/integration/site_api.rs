//! The API at the address of the dashboard, for machines that have only this address and a shared token.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::certificates::Authority;
use cluster_tests::environment::is_soak;
use cluster_tests::head::Framing;
use cluster_tests::http2::{Http2, send_request};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use cluster_tests::{binary, need, network};
use evenkeel_core::sys;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

const HOST: &str = "127.0.0.1";
/// Another host of the same site, which a test can give several addresses.
const HOST_NAME: &str = "lb.test";
const ANY_PORT: &str = "127.0.0.1:0";
const PASSWORD: &str = "correct horse battery";

fn catalog(node: &TestNode, weight: usize) -> String {
    format!(
        r"
        [[pool]]
        name = 'shop'
        node = [{{ id = 'shop-1', address = '{}', weight = {weight} }}]

        [[site]]
        host = ['{HOST}', '{HOST_NAME}']
        https = true
        login.users = '*'
        dashboard = {{ admins = 'ada', api = true }}

        [[site]]
        host = 'pages.test'
        https = true
        login.users = '*'
        dashboard.admins = 'ada'

        [[route]]
        name = 'without-redirect'
        when.host = 'plain.test'
        then.login.users = '*'
        then.dashboard = {{ admins = 'ada', api = true }}

        [[route]]
        name = 'block'
        when.client = '203.0.113.7'
        then.refuse = 451

        [[route]]
        name = 'api-of-shop'
        when.path = '/api/v1/pools'
        then.pool = 'shop'
        ",
        node.address()
    )
}

/// Peers whose own APIs have no users by default. For their listener `web`, the test is a trusted proxy.
struct TeamCluster {
    peers: Vec<Peer>,
    loopback: Loopback,
    /// The settings of each peer.
    sections: Vec<String>,
    node: TestNode,
    authority: Authority,
    folder: TempDir,
}

impl TeamCluster {
    fn start(count: usize) -> Self {
        Self::start_with(&vec![ANY_PORT; count], "")
    }

    /// Starts a peer for each address of a TLS listener.
    fn start_with(addresses: &[&str], api_users: &str) -> Self {
        let node = TestNode::start("shop");
        let folder = tempfile::tempdir().expect("a temporary folder");
        let authority = Authority::new();

        // A client that sends no name gets the certificate for the address of the listener.
        let mut names = vec![HOST, HOST_NAME];
        names.extend(addresses.iter().filter_map(|address| address.strip_suffix(":443")));
        let certificate = authority.issue_in_one(folder.path(), &names);

        let sections_with = |address: &&str| {
            format!(
                r"
                [api]
                listen = '{ANY_PORT}'
                {api_users}

                [[listener]]
                name = 'web'
                listen = '{ANY_PORT}'
                pool = 'shop'
                trusted_proxies = ['127.0.0.1']

                [[listener]]
                name = 'https'
                listen = '{address}'
                pool = 'shop'
                tls.certificates.certificate_file = {certificate:?}
                {}",
                catalog(&node, 1)
            )
        };
        let sections: Vec<String> = addresses.iter().map(sections_with).collect();

        let loopback = Loopback::new(addresses.len());
        let mut processes = Vec::new();
        for (index, sections) in sections.iter().enumerate() {
            processes.push(loopback.spawn(index, &binary::evenkeel(), sections));
        }
        let peers: Vec<Peer> = processes.into_iter().map(Peer::await_ready_of).collect();
        for peer in &peers {
            peer.wait_for_first_commit();
        }
        Self {
            peers,
            loopback,
            sections,
            node,
            authority,
            folder,
        }
    }

    /// Creates a token that is named after its role, and waits until all peers accept it.
    fn create_token(&self, role: &str) -> String {
        let api = self.peers[0].api().to_string();
        let created = evenkeel(&["tokens", "create", role, "--role", role], &[("EVENKEEL_API", &api)]);
        let token = output_of(created).trim().to_owned();
        wait_until("the token at all peers", || self.all_respond_with(200, &token));
        token
    }

    fn all_respond_with(&self, status: u16, token: &str) -> bool {
        (0..self.peers.len()).all(|peer| self.send(peer, "GET /api/v1/nodes", &bearer(token)).status == status)
    }

    fn connect(&self, peer: usize) -> RawClient {
        RawClient::connect_tls(self.peers[peer].listener("https"), &self.authority.client(HOST)).with_time_for_login()
    }

    fn send(&self, peer: usize, line: &str, fields: &str) -> Response {
        self.connect(peer).request(head(line, fields)).expect("a response")
    }

    /// Returns the outcome of a request for the API that the trusted proxy passes to the first peer.
    fn forward(&self, host: &str, scheme: &str, client: &str, fields: &str) -> String {
        let fields = format!("Host: {host}\r\nX-Forwarded-Proto: {scheme}\r\nX-Forwarded-For: {client}\r\n{fields}");
        let mut proxy = RawClient::connect(self.peers[0].listener("web"));
        let response = proxy.request(format!("GET /api/v1/nodes HTTP/1.1\r\n{fields}\r\n"));
        outcome(&response.expect("a response"))
    }

    /// Runs a command as on a machine without a peer, whose system trusts the authority.
    fn run(&self, url: &str, token: &str, arguments: &[&str]) -> CommandOutput {
        let roots = self.authority.write(self.folder.path()).display().to_string();
        evenkeel(
            arguments,
            &[
                ("EVENKEEL_API", url),
                ("EVENKEEL_TOKEN", token),
                ("SSL_CERT_FILE", &roots),
            ],
        )
    }

    fn write_catalog(&self, text: &str) -> String {
        let file = self.folder.path().join("catalog.toml");
        std::fs::write(&file, text).expect("can write the catalog");
        file.display().to_string()
    }

    /// Starts a dead peer again, and waits until the cluster is complete.
    fn restart(&mut self, peer: usize, token: &str) {
        let process = self.loopback.spawn(peer, &binary::evenkeel(), &self.sections[peer]);
        self.peers[peer] = Peer::await_ready_of(process);
        self.wait_for_leader();
        wait_until("the token after a restart", || self.all_respond_with(200, token));
    }

    /// Waits until all peers name the same leader, and returns it.
    fn wait_for_leader(&self) -> usize {
        let is_leader = |candidate: &usize| {
            let id = self.loopback.id(*candidate);
            self.peers
                .iter()
                .all(|peer| peer.json("/api/v1/leader")["leader"]["id"] == id)
        };
        wait_for("a leader", WAIT_TIMEOUT, || (0..self.peers.len()).find(is_leader)).0
    }
}

/// One address for several peers. Each connection goes to the next peer.
struct RotatingAddress {
    url: String,
    targets: Arc<Mutex<Vec<SocketAddr>>>,
    _runtime: Runtime,
}

impl RotatingAddress {
    fn start() -> Self {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("an address"));
        let targets = Arc::default();
        runtime.spawn(Self::relay(listener, Arc::clone(&targets)));
        Self {
            url,
            targets,
            _runtime: runtime,
        }
    }

    async fn relay(listener: TcpListener, targets: Arc<Mutex<Vec<SocketAddr>>>) {
        while let Ok((mut client, _)) = listener.accept().await {
            sys::lock(&targets).rotate_left(1);
            let target = sys::lock(&targets)[0];
            tokio::spawn(async move {
                let mut peer = TcpStream::connect(target).await?;
                tokio::io::copy_bidirectional(&mut client, &mut peer).await
            });
        }
    }
}

fn head(line: &str, fields: &str) -> String {
    format!("{line} HTTP/1.1\r\nHost: {HOST}\r\n{fields}\r\n")
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

#[track_caller]
fn output_of(command: CommandOutput) -> String {
    assert!(command.status.success(), "{}{}", command.out, command.err);
    command.out
}

/// Returns the status, and the code if the response is an error of the API.
fn outcome(response: &Response) -> String {
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    match body["error"]["code"].as_str() {
        Some(code) => format!("{} {code}", response.status),
        None => response.status.to_string(),
    }
}

/// Logs in with the form, and returns the header with the session.
fn log_in(cluster: &TeamCluster) -> String {
    let form = cluster.send(0, "GET /ui/", "Accept: text/html\r\n").text();
    assert!(form.contains(&format!("<h1>Log in to {HOST}</h1>")), "{form}");
    let (_, rest) = form.split_once("name=\"state\" value=\"").expect("a state");
    let (state, _) = rest.split_once('"').expect("the end of the state");

    let body = format!("state={state}&user=ada&password={}", PASSWORD.replace(' ', "+"));
    let request = head("POST /.evenkeel/login", &format!("Content-Length: {}\r\n", body.len())) + &body;
    let response = cluster.connect(0).request(request).expect("a response");
    let cookie = response.field("set-cookie").and_then(|value| value.split(';').next());
    format!("Cookie: {}\r\n", cookie.expect("a session"))
}

#[test]
fn only_https_and_a_shared_token_open_the_api_and_they_open_nothing_else() {
    let cluster = TeamCluster::start(1);
    let admin = bearer(&cluster.create_token("admin"));
    output_of(cluster.peers[0].users(&["set", "ada"], PASSWORD));
    let password = format!(
        "Authorization: Basic {}\r\n",
        STANDARD.encode(format!("ada:{PASSWORD}"))
    );
    let session = log_in(&cluster);

    for (line, fields, expected) in [
        ("GET /api/v1/pools", admin.clone(), "200"),
        ("GET /metrics", admin.clone(), "200"),
        ("GET /ui/", session.clone(), "200"),
        ("GET /ui/", admin.clone(), "401"),
        ("GET /api/v1/pools", String::new(), "401 unknown_caller"),
        ("GET /api/v1/pools", session, "401 unknown_caller"),
        ("GET /api/v1/pools", password, "401 unknown_caller"),
        ("GET /api/v1/pools", bearer("guess"), "401 unknown_caller"),
        ("GET /api/openapi.json", String::new(), "401 unknown_caller"),
        ("GET /health", String::new(), "401 unknown_caller"),
        ("GET /api/../ui/", admin.clone(), "404 no_path"),
        ("POST /api/v1/invitations", admin.clone(), "404 no_path"),
        ("POST /api/v1/reload", admin.clone(), "409 needs_one_peer"),
        ("POST /api/v1/restart", admin.clone(), "409 needs_one_peer"),
    ] {
        assert_eq!(outcome(&cluster.send(0, line, &fields)), expected, "{line}");
    }

    for (host, scheme, client, expected) in [
        (HOST, "https", "203.0.113.8", "200"),
        (HOST, "https", "203.0.113.7", "451"),
        (HOST, "http", "203.0.113.8", "308"),
        ("plain.test", "http", "203.0.113.8", "403 https_required"),
        ("pages.test", "https", "203.0.113.8", "401"),
    ] {
        assert_eq!(
            cluster.forward(host, scheme, client, &admin),
            expected,
            "{scheme}://{host} from {client}"
        );
    }
    assert!(cluster.node.seen().requests.is_empty());

    let explained = cluster.peers[0].explain(&format!("https://{HOST}/api/v1/pools --listener https"));
    assert!(
        explained.contains("serves its API") && !explained.contains("requires a login"),
        "{explained}"
    );
}

#[test]
fn a_site_refuses_local_and_expired_tokens_and_banned_clients_but_ignores_maintenance() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("local.token").display().to_string();
    let user = output_of(evenkeel(&["token", "local", &file, "--role", "admin"], &[]));
    let local = std::fs::read_to_string(&file).unwrap();
    let cluster = TeamCluster::start_with(&[ANY_PORT], &user);

    let api = cluster.peers[0].api().to_string();
    let run = |line: &str| output_of(cluster.run(&api, local.trim(), &Vec::from_iter(line.split(' '))));
    let brief = run("tokens create brief --role admin --expires 1s");
    let shared = run("tokens create ci --role admin");
    wait_until("the shared token", || cluster.all_respond_with(200, shared.trim()));
    assert!(cluster.all_respond_with(401, local.trim()));
    let error = cluster.run(&api, shared.trim(), &["nodes"]).err;
    assert!(error.contains("Invalid token"), "{error}");

    let forward = |host: &str, client: &str| cluster.forward(host, "https", client, &bearer(shared.trim()));
    run("bans add 203.0.113.9");
    wait_until("the ban", || forward(HOST, "203.0.113.9") == "403");
    assert_eq!(forward(HOST, "203.0.113.8"), "200");

    run("maintenance *.test --for 10m");
    wait_until("the maintenance", || forward("shop.test", "203.0.113.8") == "503");
    assert_eq!(forward("plain.test", "203.0.113.8"), "200");

    wait_until("the end of the token", || cluster.all_respond_with(401, brief.trim()));
    let refusal = cluster.send(0, "GET /api/v1/nodes", &bearer(brief.trim())).text();
    assert!(refusal.contains("The token has expired"), "{refusal}");
}

#[test]
fn a_body_is_read_only_after_the_token_and_its_role_are_checked() {
    let cluster = TeamCluster::start(1);
    let token = cluster.create_token("admin");
    let viewer = cluster.create_token("viewer");
    let line = "PUT /api/v1/catalog";
    let announce =
        |token: &str, bytes: usize| format!("{}Expect: 100-continue\r\nContent-Length: {bytes}\r\n", bearer(token));

    for (fields, expected) in [
        (announce("guess", 100), "401 unknown_caller"),
        (announce(&viewer, 100), "403 forbidden"),
        (announce(&token, 100_000_000), "413 body_too_large"),
    ] {
        let response = cluster.send(0, line, &fields);
        assert_eq!(outcome(&response), expected);
        assert!(response.interim.is_empty(), "{expected}");
    }

    let desired = cluster.peers[0].json("/api/v1/catalog")["desired"].take();
    let body = json!({ "desired": desired }).to_string() + &" ".repeat(1_000_000);
    let mut client = cluster.connect(0);
    client.send(head(line, &announce(&token, body.len()))).unwrap();
    assert_eq!(client.head().unwrap().status(), Ok(100));
    client.send(&body).unwrap();
    assert_eq!(outcome(&client.read_response("PUT").unwrap()), "200");

    let http2 = Http2::connect_tls(cluster.peers[0].listener("https"), &cluster.authority.client(HOST));
    let put = |token: &str| {
        let request = http::Request::put(format!("https://{HOST}/api/v1/catalog"));
        request
            .header("authorization", format!("Bearer {token}"))
            .body(())
            .unwrap()
    };
    let (refused, _unsent_body) = http2.begin(put(&viewer));
    assert_eq!(http2.run(refused).unwrap().status().as_u16(), 403);
    let accepted = http2.run(send_request(http2.sender(), put(&token), &[body.as_bytes()]));
    assert_eq!(accepted.unwrap().status, 200);

    // The connection is still usable, and a revocation also stops a request whose body is on its way.
    client.send(head(line, &announce(&token, body.len()))).unwrap();
    assert_eq!(client.head().unwrap().status(), Ok(100));
    assert_eq!(
        outcome(&cluster.send(0, "DELETE /api/v1/tokens/admin", &bearer(&token))),
        "200"
    );
    client.send(&body).unwrap();
    assert_eq!(outcome(&client.read_response("PUT").unwrap()), "401 unknown_caller");
}

#[test]
fn a_command_says_what_an_address_lacks() {
    let cluster = TeamCluster::start(1);
    let token = cluster.create_token("admin");
    let plain = format!("http://{}", cluster.peers[0].listener("web"));
    let error = cluster.run(&plain, &token, &["nodes"]).err;
    assert!(error.contains("use https://"), "{error}");

    let file = cluster.write_catalog(&catalog(&cluster.node, 1).replace(", api = true", ""));
    let api = cluster.peers[0].api().to_string();
    let editor = format!("cp {file}");
    let variables = [
        ("EVENKEEL_API", api.as_str()),
        ("EDITOR", editor.as_str()),
        ("PATH", "/usr/bin:/bin"),
        ("TMPDIR", cluster.folder.path().to_str().unwrap()),
    ];
    for line in [
        "edit --dry-run".to_owned(),
        format!("apply {file} --dry-run"),
        format!("apply {file} --yes"),
    ] {
        let output = output_of(evenkeel(&Vec::from_iter(line.split(' ')), &variables));
        assert_eq!(output.matches("locks out all shared tokens").count(), 1, "{output}");
    }

    wait_until("the end of the API", || cluster.all_respond_with(401, &token));
    let secure = format!("https://{}", cluster.peers[0].listener("https"));
    let error = cluster.run(&secure, &token, &["nodes"]).err;
    assert!(error.contains("Set api = true"), "{error}");

    output_of(evenkeel(&["catalog", "rollback", "1", "--yes"], &variables));
    let rollback = output_of(evenkeel(&["catalog", "rollback", "2", "--dry-run"], &variables));
    assert!(rollback.contains("locks out all shared tokens"), "{rollback}");
}

#[test]
fn commands_work_after_the_death_of_a_peer_until_their_token_is_revoked() {
    let mut cluster = TeamCluster::start(3);
    let token = cluster.create_token("admin");
    let address = RotatingAddress::start();
    let first_leader = cluster.wait_for_leader();

    let rounds = if is_soak() { 3 } else { 1 };
    for round in 0..rounds {
        let dead = (first_leader + round) % 3;
        let living = [(dead + 1) % 3, (dead + 2) % 3];
        *sys::lock(&address.targets) = living.map(|peer| cluster.peers[peer].listener("https")).to_vec();
        cluster.peers[dead].process().kill();

        // The commands begin before any peer has noticed the death.
        let run = |arguments: &[&str]| output_of(cluster.run(&address.url, &token, arguments));
        let weight = round + 2;
        run(&[
            "apply",
            &cluster.write_catalog(&catalog(&cluster.node, weight)),
            "--yes",
        ]);
        assert_eq!(
            run(&["deploy", "shop", "--force", "--", "/bin/true"]),
            "Deployed 1 node of pool shop\n"
        );
        assert_eq!(cluster.peers[living[0]].json("/api/v1/nodes/shop-1")["weight"], weight);
        assert!(run(&["catalog", "history"]).contains("token admin"));

        let failed = cluster.send(living[0], "GET /ui/private", "");
        let id = failed.field("evenkeel-request-id").unwrap();
        wait_until("the record of the request", || {
            let listed = cluster.run(&address.url, &token, &["requests", id]);
            listed.out.contains("/ui/private")
        });

        cluster.restart(dead, &token);
    }

    let [refused_after, ended_after] = time_revocation(&cluster, &address.url, &token);
    println!("All peers refuse the token after {refused_after:?}, and end its streams after {ended_after:?}");
}

#[test]
#[ignore = "system: needs root"]
fn commands_pass_over_the_address_of_any_dead_peer() {
    let _isolation = network::isolate();
    let mut cluster = TeamCluster::start_with(&["127.0.0.11:443", "127.0.0.12:443", "127.0.0.13:443"], "");
    let token = cluster.create_token("admin");
    let roots = cluster.authority.write(cluster.folder.path());
    let hosts = cluster.folder.path().join("hosts");
    std::fs::write(
        &hosts,
        [11, 12, 13]
            .map(|last| format!("127.0.0.{last} {HOST_NAME}\n"))
            .concat(),
    )
    .unwrap();

    // Each command has its own /etc/hosts. Without RESOLV_MULTI, the resolver may return only the first address.
    let run = |arguments: &[&str]| {
        let output = Command::new(need::program("unshare"))
            .args(["--mount", "sh", "-c", "mount --bind \"$0\" /etc/hosts && exec \"$@\""])
            .args([&hosts, &binary::evenkeel()])
            .args(arguments)
            .env("RESOLV_MULTI", "on")
            .env("EVENKEEL_API", format!("https://{HOST_NAME}"))
            .env("EVENKEEL_TOKEN", &token)
            .env("SSL_CERT_FILE", &roots)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };

    for dead in 0..3 {
        cluster.peers[dead].process().kill();

        let weight = dead + 2;
        run(&[
            "apply",
            &cluster.write_catalog(&catalog(&cluster.node, weight)),
            "--yes",
        ]);
        run(&["deploy", "shop", "--force", "--", "/bin/true"]);
        run(&["requests"]);

        cluster.restart(dead, &token);
        wait_until("the weight at the restarted peer", || {
            cluster.peers[dead].json("/api/v1/nodes/shop-1")["weight"] == weight
        });
    }
}

/// Revokes a token, and returns the times until all peers refuse it, and until all have ended its streams.
fn time_revocation(cluster: &TeamCluster, url: &str, token: &str) -> [Duration; 2] {
    let request = head("GET /api/v1/events", &(bearer(token) + "Accept: text/event-stream\r\n"));
    let mut streams = [0, 1, 2].map(|peer| cluster.connect(peer));
    for stream in &mut streams {
        stream.send(&request).expect("can send");
        assert_eq!(stream.head().expect("a head").status(), Ok(200));
    }

    let began = sys::now();
    output_of(cluster.run(url, token, &["tokens", "revoke", "admin"]));
    wait_until("the revocation at all peers", || cluster.all_respond_with(401, token));
    let refused_after = began.elapsed();

    for stream in &mut streams {
        let mut received = Vec::new();
        let ended = stream.body(Framing::Chunked, &mut |part| received.extend_from_slice(part));
        assert_eq!(ended, Ok(Vec::new()));
        assert!(received.starts_with(b"retry: 1000\n"));
    }
    [refused_after, began.elapsed()]
}
