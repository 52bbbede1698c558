//! Access to the API over TLS and over a Unix socket, and the protection of secrets.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use base64::prelude::{BASE64_STANDARD, Engine};
use cluster_tests::api::{Api, Request};
use cluster_tests::certificates::{Authority, self_signed};
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::process::Spawn;
use cluster_tests::raw::{End, RawClient};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, need};
use rcgen::KeyPair;
use rustix::process::Signal;
use serde_json::{Value, json};

const PASSWORD: &str = "correct horse battery";

/// Runs `evenkeel` with this standard input and returns what it prints.
fn run_with_input(arguments: &[&str], input: &str) -> String {
    let mut child = Command::new(binary::evenkeel())
        .args(arguments)
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("evenkeel runs");
    child
        .stdin
        .take()
        .expect("stdin is piped")
        .write_all(input.as_bytes())
        .expect("evenkeel reads stdin");
    let output = child.wait_with_output().expect("evenkeel exits");
    assert!(output.status.success());
    String::from_utf8(output.stdout).expect("the output is UTF-8")
}

fn combined_output(printed: &CommandOutput) -> String {
    format!("{}{}", printed.out, printed.err)
}

#[test]
fn roles_are_enforced_over_tls_and_no_secret_leaks() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = |name: &str| folder.path().join(name).display().to_string();
    let ada = run_with_input(&["passwd", "ada", "--role", "viewer"], &format!("{PASSWORD}\n"));
    let token_file = file("ci.token");
    let ci = evenkeel(&["token", "ci", &token_file, "--role", "admin"], &[]);
    assert!(ci.status.success(), "{}", combined_output(&ci));
    let token = fs::read_to_string(&token_file).expect("the token").trim().to_owned();
    let authority = Authority::new();
    let (certificate, key) = authority.issue(&["127.0.0.1"]);
    fs::write(file("api.pem"), certificate + &key).expect("the file is written");
    fs::write(file("ca.pem"), authority.pem()).expect("the file is written");
    fs::write(file("ada.password"), PASSWORD).expect("the file is written");

    let toml = Settings::default()
        .serve("http", Pool::new("web").unchecked().node("127.0.0.1:1", &[]))
        .evenkeel_toml();
    let tls = format!(
        "[api.tls]\ncertificates = {{ certificate_file = {:?} }}\n",
        file("api.pem")
    );
    let runtime = [("RUNTIME_DIRECTORY", folder.path().to_str().expect("the path is UTF-8"))];
    let mut peer = Peer::start_file(&format!("{toml}\n{tls}\n{ada}\n{}", ci.out), &runtime);
    let api = format!("https://{}", peer.api());
    let ca = file("ca.pem");
    let run = |arguments: &[&str], variables: &[(&str, &str)]| {
        evenkeel(&[arguments, &["--api", &api, "--ca-file", &ca]].concat(), variables)
    };

    let password_file = file("ada.password");
    let nodes = run(&["nodes", "--user", "ada", "--password-file", &password_file], &[]);
    assert!(
        nodes.status.success() && nodes.out.contains("web-1"),
        "{}",
        combined_output(&nodes)
    );
    let drain = ["drain", "web-1", "--no-wait"];
    let rejected = run(
        &[&drain[..], &["--user", "ada"]].concat(),
        &[("EVENKEEL_PASSWORD", PASSWORD)],
    );
    assert!(
        !rejected.status.success()
            && rejected
                .err
                .contains("has the role viewer; this request requires operator"),
        "{}",
        combined_output(&rejected)
    );
    let drained = run(&drain, &[("EVENKEEL_TOKEN_FILE", &token_file)]);
    assert!(drained.status.success(), "{}", combined_output(&drained));
    let anonymous = run(&["nodes"], &[]);
    assert!(
        !anonymous.status.success() && anonymous.err.contains("Authentication required"),
        "{}",
        combined_output(&anonymous)
    );
    let history = run(&["catalog", "history"], &[("EVENKEEL_TOKEN", &token)]);
    assert!(
        history.out.contains("ci"),
        "the history names the user who made the change: {}",
        combined_output(&history)
    );

    let socket = folder.path().join("commands.sock");
    let mode = fs::metadata(&socket)
        .expect("the peer has a socket for commands")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600, "other users must not connect");
    let local = evenkeel(&["undrain", "web-1"], &runtime);
    assert!(
        local.status.success(),
        "a command on the machine needs no login: {}",
        combined_output(&local)
    );

    let get_as = |authorization: &str, path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {authorization}\r\n\r\n");
        RawClient::connect_tls(peer.api(), &authority.client("127.0.0.1"))
            .request(request)
            .expect("a response")
            .text()
    };
    let get = |path: &str| get_as(&format!("Bearer {token}"), path);
    // A secret that is sent as the user name by mistake must not appear in the log.
    for user in [&token, PASSWORD] {
        let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:x")));
        assert!(get_as(&basic, "/api/v1/nodes").contains("Wrong user name or password"));
    }
    wait_until("the log line", || {
        peer.log().contains("API login failed: wrong password or token")
    });
    let command_line = fs::read(format!("/proc/{}/cmdline", peer.pid())).expect("the command line of the peer");
    let outputs = [
        ("the log", peer.log()),
        ("/metrics", get("/metrics")),
        ("/api/config", get("/api/config")),
        ("an error message", combined_output(&rejected)),
        ("the command line", String::from_utf8_lossy(&command_line).into_owned()),
    ];
    assert!(outputs[2].1.contains("api.listen"), "{}", outputs[2].1);
    for (place, text) in outputs {
        for secret in [PASSWORD, &token, "$argon2id$", token_hash(&ci.out)] {
            assert!(!text.contains(secret), "{place} shows a secret");
        }
    }
    assert!(peer.process().terminate().success());
    assert!(!socket.exists());
}

fn token_hash(section: &str) -> &str {
    section
        .split("token_sha256 = \"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("the section has a token hash")
}

#[test]
fn etags_for_viewers_do_not_depend_on_passwords() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [(viewer, viewer_token), (admin, admin_token)] = ["viewer", "admin"].map(|role| {
        let file = folder.path().join(role).display().to_string();
        let section = evenkeel(&["token", role, &file, "--role", role], &[]).out;
        (section, fs::read_to_string(&file).expect("the token").trim().to_owned())
    });
    let toml = Settings::default()
        .serve("http", Pool::new("web").unchecked())
        .evenkeel_toml();
    let peer = Peer::start_file(
        &format!("{toml}\n{viewer}\n{admin}\n[catalog]\nfollow_file = false\n"),
        &[],
    );
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let send = |token: &str, request: Request<'_>| {
        let request = request.field("Authorization", format!("Bearer {token}"));
        let response = api.request(&request, WAIT_TIMEOUT).expect("a response");
        assert!(response.status < 300, "{}: {}", response.status, response.json);
        response.json
    };
    let set_password = |password: &str| {
        let body = json!({ "health": { "type": "mqtt", "user": "probe", "password": password } });
        send(&admin_token, Request::write("PUT", "/api/v1/pools/broker", body));
    };
    // The ETag of the catalog, and those of its latest two revisions.
    let read_etags = |token: &str| -> [Value; 3] {
        let history = send(token, Request::get("/api/v1/catalog/history"))["items"].clone();
        let catalog = send(token, Request::get("/api/v1/catalog"));
        [
            catalog["etag"].clone(),
            history[0]["etag"].clone(),
            history[1]["etag"].clone(),
        ]
    };
    wait_until("the first catalog", || {
        send(&admin_token, Request::get("/api/v1/catalog"))["revision"] == 1
    });
    set_password("first");
    set_password("second");
    let [current, latest, previous] = read_etags(&viewer_token);
    assert!(current.is_string(), "{current}");
    assert_eq!((&latest, &previous), (&current, &current));
    let [actual, latest, previous] = read_etags(&admin_token);
    assert_eq!(latest, actual);
    assert!(previous != actual && current != actual);
}

#[test]
fn ca_file_accepts_a_self_signed_certificate() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = |name: &str| folder.path().join(name).display().to_string();
    let key = KeyPair::generate().expect("a key");
    let certificate = self_signed(&["127.0.0.1"], &key);
    let other = self_signed(&["127.0.0.1"], &KeyPair::generate().expect("a key"));
    let files = [
        ("api.pem", format!("{certificate}{}", key.serialize_pem())),
        ("ca.pem", certificate),
        ("other.pem", other),
        ("empty.pem", String::new()),
    ];
    for (name, text) in files {
        fs::write(file(name), text).expect("the file is written");
    }
    let toml = Settings::default()
        .serve("http", Pool::new("web").unchecked())
        .evenkeel_toml();
    let tls = format!(
        "[api.tls]\ncertificates = {{ certificate_file = {:?} }}\n",
        file("api.pem")
    );
    let peer = Peer::start_file(&format!("{toml}\n{tls}"), &[]);
    let run = |host: &str, ca: &str| {
        let api = format!("https://{host}:{}", peer.api().port());
        evenkeel(&["pools", "--api", &api, "--ca-file", &file(ca)], &[])
    };
    let accepted = run("127.0.0.1", "ca.pem");
    assert!(
        accepted.status.success() && accepted.out.contains("web"),
        "{}",
        combined_output(&accepted)
    );
    for (host, ca, expected) in [
        ("127.0.0.1", "other.pem", "UnknownIssuer"),
        ("127.0.0.1", "empty.pem", "there is no certificate in it"),
        ("localhost", "ca.pem", "'subjectAltName=DNS:localhost'"),
    ] {
        let rejected = run(host, ca);
        assert!(
            !rejected.status.success() && rejected.err.contains(expected),
            "{host}, {ca}: {}",
            combined_output(&rejected)
        );
    }
}

#[test]
fn a_reload_revokes_the_tokens_of_removed_users() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let token_file = folder.path().join("ci.token");
    let ci = evenkeel(&["token", "ci", &token_file.display().to_string()], &[]).out;
    let other = evenkeel(
        &[
            "token",
            "other",
            &folder.path().join("other.token").display().to_string(),
        ],
        &[],
    )
    .out;
    let toml = Settings::default()
        .serve("http", Pool::new("web").unchecked())
        .evenkeel_toml();
    let mut peer = Peer::start_file(&format!("{toml}\n{ci}"), &[]);
    let file = peer.process().folder().join("evenkeel.toml");
    let is_accepted = || {
        let variables = [("EVENKEEL_TOKEN_FILE", token_file.to_str().expect("a plain path"))];
        evenkeel(&["pools", "--api", &peer.api().to_string()], &variables)
            .status
            .success()
    };
    assert!(is_accepted());
    // The user also has an open event stream.
    let token = fs::read_to_string(&token_file).expect("the token");
    let mut event_stream = RawClient::connect(peer.api());
    let fields = format!(
        "Host: localhost\r\nAccept: text/event-stream\r\nAuthorization: Bearer {}\r\n",
        token.trim()
    );
    event_stream
        .send(format!("GET /api/v1/events HTTP/1.0\r\n{fields}\r\n"))
        .expect("the request is sent");
    event_stream.head().expect("a response");
    assert_eq!(event_stream.bytes(6).expect("the event stream sends data"), b"retry:");
    fs::write(&file, format!("{toml}\n{other}")).expect("the file is written");
    wait_until("the token to be rejected", || !is_accepted());
    let has_ended = || match event_stream.state() {
        End::Bytes(events) => event_stream.bytes(events.len()).is_err(),
        state => state != End::Open,
    };
    wait_until("the event stream to end", has_ended);

    // The reload also revokes the token if the file changes the address of the API, which requires a restart.
    fs::write(&file, format!("{toml}\n{ci}")).expect("the file is written");
    wait_until("the token to be accepted again", is_accepted);
    let with_other_address = toml.replace("[api]\nlisten = \"127.0.0.1:0\"", "[api]\nlisten = \"127.0.0.1:9\"");
    assert_ne!(with_other_address, toml);
    fs::write(&file, format!("{with_other_address}\n{other}")).expect("the file is written");
    wait_until("the token to be rejected", || !is_accepted());
}

#[test]
fn only_admins_see_passwords_in_the_catalog() {
    const SECRET: &str = "pw-of-a-check";
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = |role: &str| folder.path().join(role).display().to_string();
    let roles = ["viewer", "operator", "admin"];
    let users: String = roles
        .map(|role| evenkeel(&["token", role, &file(role), "--role", role], &[]).out)
        .concat();
    let check = format!("{{ type = \"mqtt\", user = \"u\", password = \"{SECRET}\" }}");
    let toml = Settings::default().serve("tcp", Pool::new("web").checked(&check).node("127.0.0.1:1", &[]));
    let peer = Peer::start_file(&format!("{}\n{users}", toml.evenkeel_toml()), &[]);
    let api = peer.api().to_string();
    let get = |role: &str, path: &str| evenkeel(&["api", path, "--api", &api], &[("EVENKEEL_TOKEN_FILE", &file(role))]);
    wait_until("the first revision", || {
        get("admin", "/api/v1/catalog/history/1").status.success()
    });
    for role in roles {
        for path in ["/api/v1/catalog", "/api/v1/catalog/history/1", "/api/v1/pools/web"] {
            let response = get(role, path);
            assert!(
                response.status.success() && response.out.contains("\"mqtt\""),
                "{}",
                combined_output(&response)
            );
            assert_eq!(
                response.out.contains(SECRET),
                role == "admin",
                "{role} at {path}: {}",
                response.out
            );
        }
    }
    let metrics = get("viewer", "/metrics");
    assert!(
        metrics.status.success() && metrics.out.contains("evenkeel_node_up"),
        "responses that are not JSON are printed too"
    );
    assert!(!get("viewer", "/api/v1/nodes/nobody").status.success());
}

#[test]
fn a_change_is_logged_after_its_client_disconnects() {
    let node = TestNode::start("a");
    let pool = Pool::new("web").checked("{ type = \"http\", path = \"/slow\", interval = \"60s\", timeout = \"30s\" }");
    node.set_behavior("/slow", Behavior::freeze());
    let peer = Peer::start(&Settings::default().serve("http", pool.nodes([node.address()])));
    let request_count = || node.inspect(|seen| seen.requests_total);
    wait_until("the regular health check", || request_count() == 1);
    let mut client = TcpStream::connect(peer.api()).expect("the API listens");
    let request = "POST /api/v1/lb/health/check HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{}";
    client.write_all(request.as_bytes()).expect("the request is sent");
    wait_until("the node to get the requested health check", || request_count() == 2);
    let line = "path=\"/api/v1/lb/health/check\"";
    assert!(!peer.log().contains(line), "the request is still pending");
    drop(client);
    wait_until("the change to be logged", || peer.log().contains(line));
}

#[test]
fn relative_paths_in_a_context_work_from_every_folder() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let token = evenkeel(
        &["token", "ci", &folder.path().join("ci.token").display().to_string()],
        &[],
    )
    .out;
    let toml = Settings::default()
        .serve("http", Pool::new("web").unchecked())
        .evenkeel_toml();
    let peer = Peer::start_file(&format!("{toml}\n{token}"), &[]);
    let run = |current_folder: &Path, arguments: &[&str]| {
        let mut command = Command::new(binary::evenkeel());
        command
            .args(arguments)
            .current_dir(current_folder)
            .env_clear()
            .env("XDG_CONFIG_HOME", folder.path());
        command.output().expect("evenkeel runs")
    };
    let api = peer.api().to_string();
    let set = run(
        folder.path(),
        &["context", "set", "here", "--api", &api, "--token-file", "ci.token"],
    );
    assert!(set.status.success(), "{}", String::from_utf8_lossy(&set.stderr));
    let pools = run(Path::new("/"), &["pools"]);
    assert!(pools.status.success(), "{}", String::from_utf8_lossy(&pools.stderr));
}

#[test]
fn credentials_of_a_context_are_not_sent_to_another_address() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let token_file = folder.path().join("ci.token").display().to_string();
    let variables = [("XDG_CONFIG_HOME", folder.path().to_str().expect("a plain path"))];
    evenkeel(&["token", "ci", &token_file], &[]);
    let options = ["--api", "https://10.0.0.1:8080", "--token-file", &token_file];
    let set = evenkeel(&[&["context", "set", "prod"], &options[..]].concat(), &variables);
    assert!(set.status.success(), "{}", combined_output(&set));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("the listener has an address").to_string();
    let server = thread::spawn(move || {
        let mut head = [0; 4_096];
        let (mut client, _) = listener.accept().expect("a client connects");
        let length = client.read(&mut head).expect("the client sends a request");
        String::from_utf8_lossy(&head[..length]).to_lowercase()
    });
    assert!(!evenkeel(&["nodes", "--api", &address], &variables).status.success());
    let request = server.join().expect("the server gets a request");
    assert!(
        request.starts_with("get ") && !request.contains("authorization"),
        "{request}"
    );
}

#[test]
fn the_api_listens_on_a_unix_socket_and_removes_it_on_shutdown() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let socket = format!("unix:{}", folder.path().join("api.sock").display());
    let toml = Settings::default()
        .serve("http", Pool::new("web").unchecked())
        .evenkeel_toml();
    let file = folder.path().join("evenkeel.toml");
    fs::write(
        &file,
        toml.replace("127.0.0.1:0\"\n[[listener]]", &format!("{socket}\"\n[[listener]]")),
    )
    .expect("the file is written");
    let start = || {
        let spawn = Spawn::new("evenkeel", &binary::evenkeel(), Signal::TERM);
        let mut process = spawn
            .arg("run")
            .arg("--config")
            .arg(&file)
            .start(tempfile::tempdir().expect("a temporary folder"));
        process.wait_log("the line `ready`", WAIT_TIMEOUT, |log| {
            log.contains("\nready").then_some(())
        });
        process
    };
    let mut killed = start();
    let pools = evenkeel(&["pools", "--api", &socket], &[]);
    assert!(
        pools.status.success() && pools.out.contains("web"),
        "{}",
        combined_output(&pools)
    );
    // The socket file of a killed process does not prevent the next start.
    killed.kill();
    let mut peer = start();
    assert!(evenkeel(&["pools", "--api", &socket], &[]).status.success());
    assert!(peer.terminate().success());
    assert!(!folder.path().join("api.sock").exists());
}

#[test]
#[ignore = "system: needs curl"]
fn the_api_of_dashboard_setup_responds_to_every_name() {
    let curl = need::program("curl");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = |name: &str| folder.path().join(name).display().to_string();
    let printed = evenkeel(&["dashboard-setup", &file(""), "--name", "lb-7.example.org"], &[]).out;
    let peer = Peer::start_file(
        &format!(
            "[[pool]]\nname = 'web'\n{}",
            printed.replace("0.0.0.0:8080", "127.0.0.1:0")
        ),
        &[],
    );
    let trusted = ["--cacert", &file("api.pem")];
    for (host, trust) in [
        ("lb-7.example.org", &trusted[..]),
        ("localhost", &trusted),
        ("127.0.0.1", &trusted),
        ("lb-8.example.org", &["--insecure"]),
        ("192.0.2.10", &["--insecure"]),
    ] {
        let mut request = Command::new(&curl);
        request.args([
            "--silent",
            "--show-error",
            "--noproxy",
            "*",
            "--output",
            "/dev/null",
            "--write-out",
            "%{http_code}",
        ]);
        request.args(["--connect-to", &format!("::{}", peer.api())]).args(trust);
        let output = request
            .arg(format!("https://{host}/api/openapi.json"))
            .output()
            .expect("curl runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "200", "{host}: {output:?}");
    }
}
