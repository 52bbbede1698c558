//! The part of recorded data folders that peers share beside the catalog: users, certificates, bans and registered
//! instances. `data_folder.rs` records and opens the folders.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::acme::{AcmeWorld, ServerKind};
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, Response, TlsClient};
use cluster_tests::wait::wait_until;
use serde_json::{Value, json};

/// The listener that serves the ordered certificate.
pub(super) const LISTENER: &str = r#"[[listener]]
name = "https"
listen = "127.0.0.1:0"
pool = "web"
tls = {}
"#;
const HOST: &str = "wiki.p1.example.com";
pub(super) const PASSWORD: &str = "released password";
/// The hash of [`PASSWORD`], made with `openssl passwd -apr1`.
pub(super) const HASH: &str = "$apr1$/NYLdZ9z$GYOv0JyMkn4cgMYab8/eD.";

/// Lets a peer order a certificate from Pebble, and gives its secrets to these data folders. Returns the sections of a
/// catalog with the certificate and a login, and the root certificate of Pebble in PEM.
pub(super) fn order_certificate(data_folders: &[PathBuf]) -> (String, String) {
    let certificate = format!("[[certificate]]\nnames = [\"{HOST}\"]\n");
    let mut ordered = None;
    // The certificate is valid for 136 years, so that it is not due for renewal at the recorded time.
    AcmeWorld::run(ServerKind::Pebble(u32::MAX), 1, |mut world| {
        world.apply(&certificate);
        world.wait_for_certificate(HOST);
        let secrets = world.shared.data_folder(0).join("secrets");
        let files = || fs::read_dir(&secrets).into_iter().flatten().flatten();
        wait_until("the saved status", || {
            let texts = files().filter_map(|file| fs::read_to_string(file.path()).ok());
            texts.into_iter().any(|text| text.contains("renew_ms"))
        });
        world.kill_peer(0);
        for folder in data_folders.iter().map(|folder| folder.join("secrets")) {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&folder)
                .expect("can create a data folder");
            for file in files() {
                fs::copy(file.path(), folder.join(file.file_name())).expect("can copy a secret");
            }
        }
        let catalog = format!(
            r#"[acme]
directory = {:?}
{certificate}[[route]]
name = "wiki"
when.host = "{HOST}"
then = {{ login.users = "*", answer.body = "the wiki" }}
"#,
            world.server.directory()
        );
        ordered = Some((catalog, world.server.root.clone()));
    });
    ordered.expect("Pebble runs here")
}

/// Creates users, bans and a registered instance through the function `write`, and removes some again. Returns the
/// cookie of a user who has logged in.
pub(super) fn create(peer: &Peer, root: &str, write: impl Fn(&str, &str, Value)) -> String {
    write(
        "POST",
        "/api/v1/site-users",
        json!({ "users": [format!("ada:{HASH}"), format!("bob:{HASH}")] }),
    );
    write("DELETE", "/api/v1/site-users/bob", json!({}));
    write(
        "POST",
        "/api/v1/proxy-users",
        json!({ "users": [format!("scraper:{HASH}")] }),
    );
    for client in ["198.51.100.0/24", "2001:db8::7", "203.0.113.7"] {
        write(
            "POST",
            "/api/v1/bans",
            json!({ "client": client, "duration": "30d", "reason": "scans" }),
        );
    }
    write("DELETE", "/api/v1/bans?client=203.0.113.7", json!({}));
    let instance = json!({ "address": "127.1.0.9", "port": 10, "weight": 3, "ttl": "1h" });
    write("PUT", "/api/v1/pools/gone/nodes/self", instance);

    let page = send(peer, root, "GET /", "Accept: text/html\r\n", "").text();
    let state = page
        .split("value=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("the page has a form");
    let form = format!("state={state}&user=ada&password={}", PASSWORD.replace(' ', "+"));
    let response = send(peer, root, "POST /.evenkeel/login", "", &form);
    response
        .field("set-cookie")
        .and_then(|cookie| cookie.split(';').next())
        .expect("a cookie")
        .to_owned()
}

/// Returns the data with which [`expect_kept`] compares a later version.
pub(super) fn record(peer: &Peer, root: &str, cookie: &str) -> Value {
    json!({ "lists": lists(peer), "root": root, "cookie": cookie })
}

/// Checks that a peer lists what was recorded, serves the certificate, and accepts the password and the cookie.
pub(super) fn expect_kept(peer: &Peer, recorded: &Value) {
    wait_until("the registered instance", || lists(peer)["instances"] != json!([]));
    assert_eq!(lists(peer), recorded["lists"]);
    let [root, cookie] = ["root", "cookie"].map(|key| recorded[key].as_str().expect("a text"));
    let basic = |user: &str| {
        format!(
            "Authorization: Basic {}\r\n",
            STANDARD.encode(format!("{user}:{PASSWORD}"))
        )
    };
    for (fields, status) in [
        (basic("ada"), 200),
        (format!("Cookie: {cookie}\r\n"), 200),
        (basic("bob"), 401),
    ] {
        assert_eq!(send(peer, root, "GET /", &fields, "").status, status, "{fields}");
    }
}

/// Returns the lasting fields of the users, bans, certificates and registered instances of a peer.
fn lists(peer: &Peer) -> Value {
    let items = |path: &str, keys: &[&str]| -> Vec<Value> {
        let list = peer.json(&format!("/api/v1/{path}"));
        let select = |item: &Value| keys.iter().map(|key| ((*key).to_owned(), item[key].clone())).collect();
        let items = list["items"]
            .as_array()
            .unwrap_or_else(|| panic!("{path}: {list}"))
            .iter();
        items
            .filter(|item| item["source"]["kind"] != "catalog")
            .map(|item| Value::Object(select(item)))
            .collect()
    };
    json!({
        "site_users": items("site-users", &["name", "changed"]),
        "proxy_users": items("proxy-users", &["name", "changed"]),
        "bans": items("bans", &["client", "since", "until", "reason"]),
        "certificates": items("certificates", &["names", "authority", "state", "expires"]),
        "instances": items("nodes", &["id", "pool", "address", "weight"]),
    })
}

/// Sends a request over HTTPS, as a client that trusts only `root`.
pub(super) fn send(peer: &Peer, root: &str, line: &str, fields: &str, body: &str) -> Response {
    let request = format!(
        "{line} HTTP/1.1\r\nHost: {HOST}\r\n{fields}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut client = RawClient::connect_tls(peer.listener("https"), &TlsClient::trusting(root, HOST));
    client.request(request).expect("the peer responds")
}
