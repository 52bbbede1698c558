//! The cluster stores the catalog's sections of a file with their comments, and nothing else of that file.

use std::fs;
use std::path::Path;

use cluster_tests::api::{Api, Request};
use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use evenkeel_cluster::catalog::{CatalogText, TEXT_BYTES_MAX, TEXT_NOT_STORED};
use serde_json::{Value, json};

const PORTS: &str = "[api]\nlisten = '127.0.0.1:0'\n[[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\n";
/// The beginning of each secret.
const SECRET: &str = "hush-hush";
/// All sections that do not belong to the catalog.
const OWN_SECTIONS: &str = "[peer] [api] [log] [traces] [upstream] [cluster] [[address]] [catalog] [[discover]] \
    [[list]] [[oidc]] [[jwt]] [[files]] [[listener]] [[tls]] [geoip] [dns] [[driver]] [[webhook]] [[command]] \
    [history] [speed_test]";

fn pool(comment: &str) -> String {
    format!("[[pool]]\n# {comment}\nname = 'app'\n")
}

fn start(loopback: &Loopback, index: usize, sections: &str) -> Peer {
    Peer::await_ready_of(loopback.spawn_with_command_socket(index, &binary::evenkeel(), sections))
}

/// Runs a command at the command socket of a peer, and returns all that it prints.
#[track_caller]
fn sudo(peer: &mut Peer, arguments: &[&str]) -> String {
    let socket = format!("unix:{}/commands.sock", peer.process().folder().display());
    let output = evenkeel(arguments, &[("EVENKEEL_API", &socket)]);
    assert!(output.status.success(), "{output:?}");
    output.out + &output.err
}

/// Runs `apply` or `restore` with a file that has this content.
#[track_caller]
fn send_file(peer: &mut Peer, command: &str, content: &str) -> String {
    let file = peer.process().folder().join("sent");
    fs::write(&file, content).expect("a temporary folder takes a file");
    sudo(peer, &[command, "--yes", &file.to_string_lossy()])
}

fn make_backup(peer: &mut Peer) -> String {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("backup");
    sudo(peer, &["backup", &file.to_string_lossy()]);
    fs::read_to_string(file).expect("the backup is text")
}

fn stored_text(peer: &Peer) -> Option<String> {
    let response = peer.json("/api/v1/catalog/source");
    let text = response["source"].as_str()?;
    (response["is_stored"] == true).then(|| text.to_owned())
}

#[track_caller]
fn wait_for_text(peer: &Peer, text: &str) {
    wait_until("the stored text", || stored_text(peer).as_deref() == Some(text));
}

fn revision(peer: &Peer) -> Value {
    peer.json("/api/v1/catalog")["revision"].clone()
}

/// Returns the content of all files below a folder, with the saved texts decompressed.
fn read_folder(folder: &Path) -> String {
    let mut content = String::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            content += &read_folder(&path);
        } else if let Ok(bytes) = fs::read(path) {
            match serde_json::from_slice::<CatalogText>(&bytes) {
                Ok(text) => content += &text.read().expect("the text is intact"),
                Err(_) => content += &String::from_utf8_lossy(&bytes),
            }
        }
    }
    content
}

/// Returns sections with secrets with which a peer can run. `[[address]]` and `[dns]` would need privileges.
fn followed_sections(folder: &Path, server: &TestNode) -> String {
    let file = folder.join("value");
    fs::write(&file, "192.0.2.1\n").expect("a temporary folder takes a file");
    let url = format!("http://{}", server.address());

    let sections = format!(
        r#"{PORTS}[catalog]
follow_file = true
[log]
[traces]
[upstream]
[geoip]
[[discover]]
from = 'exec'
command = 'servers'
servers = true
[[list]]
name = 'clients'
file = {file:?}
[[oidc]]
name = 'people'
issuer = '{url}'
client_id = '{SECRET}-oidc'
secret_file = {file:?}
[[jwt]]
name = 'programs'
keys_url = '{url}/keys'
issuer = '{url}'
audience = '{SECRET}-jwt'
[[files]]
name = 'pages'
root = {folder:?}
[[tls]]
name = 'nodes'
server_name = '{SECRET}-tls.test'
[[driver]]
name = 'machines'
type = 'exec'
command = ['/bin/true']
environment.TOKEN = '{SECRET}-driver'
[[webhook]]
name = 'chat'
url = '{url}'
headers.Authorization = '{SECRET}-webhook'
[[command]]
name = 'servers'
command = ['/bin/echo', '[]']
environment.TOKEN = '{SECRET}-command'
[history]
enabled = false
[speed_test]
hosts = ['{SECRET}-speed.test']
"#
    );

    let mut commented = String::new();
    for (number, line) in sections.lines().enumerate() {
        commented += &format!("# {SECRET}-above-{number}\n{line} # {SECRET}-beside-{number}\n");
    }
    commented
}

#[test]
fn no_secret_of_a_followed_or_applied_settings_file_leaves_its_machine() {
    let folder = tempfile::tempdir().unwrap();
    let server = TestNode::start("provider");
    let sections = followed_sections(folder.path(), &server);
    let loopback = Loopback::new(2)
        .with_seeds(1)
        .with_peer_lines("workers = 2 # hush-hush-peer\n");
    let mut author = start(&loopback, 0, &format!("{sections}{}", pool("first")));
    let mut other = start(&loopback, 1, PORTS);
    wait_for_text(&other, &pool("first"));
    assert_eq!(revision(&other), 1);

    let edited = loopback.toml(0, &format!("{sections}{}", pool("followed")));
    write_settings(author.process().folder(), &edited);
    wait_for_text(&other, &pool("followed"));
    assert_eq!(revision(&other), 2);
    assert!(!author.log().contains("need a restart"), "{}", author.log());
    assert!(!make_backup(&mut other).contains(SECRET));

    // `apply` does not check the keys of sections that it skips.
    let mut file = String::new();
    for (number, header) in OWN_SECTIONS.split(' ').enumerate() {
        file += &format!("# {SECRET}-above-{number}\n{header}\nkey = '{SECRET}-{number}' # {SECRET}-beside-{number}\n");
    }
    send_file(&mut author, "apply", &format!("{file}{}", pool("applied")));
    wait_for_text(&other, &pool("applied"));

    let backup = make_backup(&mut other);
    assert!(backup.contains("# applied") && !backup.contains(SECRET));
    wait_until("the three texts on disk", || {
        let saved = read_folder(&loopback.data_folder(1));
        assert!(!saved.contains(SECRET));
        ["first", "followed", "applied"]
            .iter()
            .all(|comment| saved.contains(&pool(comment)))
    });
}

#[test]
fn a_comment_in_the_catalog_of_a_followed_file_undoes_no_write_of_the_api() {
    let mut peer = Peer::start_file(&format!("{PORTS}{}", pool("first")), &[]);
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let add_pool = |name: &str| {
        let request = Request::write("POST", "/api/v1/pools", json!({ "name": name }));
        assert_eq!(api.request(&request, WAIT_TIMEOUT).unwrap().status, 201);
    };
    peer.wait_for_first_commit();
    add_pool("before");

    write_settings(peer.process().folder(), &format!("{PORTS}{}", pool("second")));
    wait_until("the reload", || peer.log().contains("Settings reloaded"));
    // A write waits until the leader has decided on the file.
    add_pool("after");

    assert_eq!(peer.get("/api/v1/pools/before").status, 200);
    assert_eq!(stored_text(&peer), Some(pool("first")));
}

#[test]
fn history_restart_rollback_and_backup_keep_the_text() {
    let loopback = Loopback::new(2).with_seeds(1);
    let mut first = start(&loopback, 0, PORTS);
    first.wait_for_first_commit();
    let empty_backup = make_backup(&mut first);
    send_file(&mut first, "apply", &pool("two"));
    send_file(&mut first, "apply", &pool("three"));
    wait_until("the earlier text on disk", || {
        read_folder(&loopback.data_folder(0)).contains(&pool("two"))
    });

    first.process().terminate();
    let first = start(&loopback, 0, PORTS);
    wait_for_text(&first, &pool("three"));

    // This peer has never seen revision 2, so it gets that text from the disk of the other one.
    let mut late = start(&loopback, 1, PORTS);
    wait_for_text(&late, &pool("three"));
    assert_eq!(late.json("/api/v1/catalog/source?revision=2")["source"], pool("two"));
    sudo(&mut late, &["catalog", "rollback", "2", "--yes"]);
    wait_for_text(&late, &pool("two"));
    assert_eq!(revision(&late), 4);

    sudo(&mut late, &["tokens", "create", "pipeline", "--role", "admin"]);
    let backup = make_backup(&mut late);
    assert!(!backup.contains("pipeline") && !backup.contains("\"token."));

    send_file(&mut late, "apply", &pool("five"));
    wait_for_text(&late, &pool("five"));
    send_file(&mut late, "restore", &backup);
    wait_for_text(&late, &pool("two"));
    assert!(send_file(&mut late, "restore", &backup).contains("No changes"));

    send_file(&mut late, "restore", &empty_backup);
    wait_until("the removal of the text", || stored_text(&late).is_none());
    send_file(&mut late, "restore", &backup);
    wait_for_text(&late, &pool("two"));

    let too_large = pool(&"x".repeat(TEXT_BYTES_MAX)) + "retries = 0\n";
    let output = send_file(&mut late, "apply", &too_large);
    assert!(output.contains(TEXT_NOT_STORED), "{output}");
    wait_until("the removal of the text", || stored_text(&late).is_none());
    assert_eq!(late.json("/api/v1/catalog")["desired"]["pool"][0]["retries"], 0);
}
