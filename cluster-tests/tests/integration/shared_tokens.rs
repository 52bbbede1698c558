//! `evenkeel tokens`, and tokens in contexts. `site_api` sends requests with such tokens.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::wait::wait_until;
use serde_json::{Value, json};

const SETTINGS: &str = r"
    [api]
    listen = '127.0.0.1:0'

    [[listener]]
    name = 'web'
    listen = '127.0.0.1:0'

    [[route]]
    name = 'hello'
    then.answer.body = 'hello'
    ";

/// Runs a command, whose words have no spaces, at a peer.
fn run(peer: &Peer, line: &str) -> CommandOutput {
    evenkeel(
        &Vec::from_iter(line.split(' ')),
        &[("EVENKEEL_API", &peer.api().to_string())],
    )
}

/// Returns the output of a command that has to succeed.
#[track_caller]
fn success(output: CommandOutput) -> String {
    assert!(output.status.success(), "{}{}", output.out, output.err);
    output.out
}

/// Returns the name, role and state of each token at a peer.
fn listed(peer: &Peer) -> Value {
    let list = peer.json("/api/v1/tokens");
    let tokens = list["items"].as_array().expect("a list").iter();
    tokens
        .map(|token| json!([token["name"], token["role"], token["state"]]))
        .collect()
}

/// Returns true if a file in this folder or below it contains the text.
fn is_on_disk(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| is_on_disk(&entry.path(), text)),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(text),
    }
}

#[test]
fn a_token_is_shared_as_a_hash_and_its_revocation_needs_no_leader_and_outlasts_restarts() {
    let cluster = Loopback::new(2);
    let program = binary::evenkeel();
    let mut peers = cluster.start(&[program.as_path(); 2], SETTINGS);
    for peer in &peers {
        peer.wait_for_first_commit();
    }
    wait_until("two living peers", || {
        let list = peers[0].json("/api/v1/peers");
        list["items"][0]["state"] == "alive" && list["items"][1]["state"] == "alive"
    });

    let created = run(&peers[0], "tokens create ci --role admin");
    assert!(
        created.err.contains("warning: No site accepts tokens"),
        "{}",
        created.err
    );
    assert_eq!(listed(&peers[1]), json!([["ci", "admin", "valid"]]));
    let (id, random) = created
        .out
        .trim_end()
        .strip_prefix("evk_")
        .unwrap()
        .split_once('_')
        .unwrap();
    assert_eq!((id.len(), random.len()), (16, 43));

    for (number, peer) in peers.iter().enumerate() {
        let folder = cluster.data_folder(number);
        assert!(is_on_disk(&folder, id) && !is_on_disk(&folder, random));
        assert_eq!(success(run(peer, "tokens list")), success(run(peer, "tokens")));
        let shown = success(run(peer, "tokens")) + &success(run(peer, "tokens --json"));
        assert!(shown.contains(id) && !shown.contains(random) && !peer.log().contains(random));
    }

    peers[1].process().kill();
    assert_eq!(
        success(run(&peers[0], "tokens revoke ci")),
        "Revoked token ci\nThese peers have not confirmed, and may accept the token until they reconnect: p2\n"
    );

    peers[0].process().kill();
    for peer in &cluster.start(&[program.as_path(); 2], SETTINGS) {
        wait_until("the revocation", || listed(peer) == json!([["ci", "admin", "revoked"]]));
    }
}

#[test]
fn a_backup_has_no_token_and_neither_a_restore_nor_a_reused_name_revives_one() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    let settings = format!("peer.data_dir = '{path}/data'\ncatalog.follow_file = false\n{SETTINGS}");
    let peer = Peer::start_file(&settings, &[("RUNTIME_DIRECTORY", path)]);
    peer.wait_for_first_commit();
    let socket = format!("unix:{path}/commands.sock");
    let sudo = |line: &str| evenkeel(&Vec::from_iter(line.split(' ')), &[("EVENKEEL_API", &socket)]);

    success(sudo("tokens create ci --role admin"));
    for (line, error) in [
        ("tokens create ci --role viewer", "Token \"ci\" already exists"),
        ("tokens create a/b --role viewer", "is not allowed in a name"),
        ("tokens create long --role viewer --expires 731d", "730 days"),
        ("tokens create app --role register", "viewer, operator, admin or purge"),
        ("tokens revoke cd", "Token \"cd\" does not exist"),
    ] {
        let output = sudo(line);
        assert!(
            !output.status.success() && output.err.contains(error),
            "{line}: {}",
            output.err
        );
    }

    success(sudo(&format!("backup {path}/backup")));
    let backup = fs::read_to_string(folder.path().join("backup")).unwrap();
    assert!(backup.contains(r#""secrets":[]"#), "{backup}");

    assert_eq!(success(sudo("tokens revoke ci")), "Revoked token ci\n");
    success(sudo(&format!("restore {path}/backup --yes")));
    success(sudo("tokens create ci --role viewer --expires 1s"));
    wait_until("the end of the new token", || {
        listed(&peer) == json!([["ci", "admin", "revoked"], ["ci", "viewer", "expired"]])
    });
}

#[test]
fn a_context_keeps_its_token_in_a_private_file_until_it_is_replaced_or_removed() {
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path().to_str().unwrap();
    let command = |line: &str| success(evenkeel(&Vec::from_iter(line.split(' ')), &[("XDG_CONFIG_HOME", home)]));
    let own_file = format!("{home}/own.token");
    let user = command(&format!("token ci {own_file}"));
    let peer = Peer::start_file(&format!("{SETTINGS}\n{user}"), &[]);

    let set_from = |input: &str| {
        let output = Command::new(binary::evenkeel())
            .args(["context", "set", "prod", "--token-stdin", "--api"])
            .arg(peer.api().to_string())
            .env_clear()
            .env("XDG_CONFIG_HOME", home)
            .stdin(File::open(input).unwrap())
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let saved_files = || -> Vec<PathBuf> {
        let entries = fs::read_dir(folder.path().join("evenkeel/context-tokens")).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    };

    assert_eq!(set_from(&own_file), "Context prod saved\n");
    assert_eq!(
        set_from(&own_file),
        "Context prod saved; the new login replaces its saved token\n"
    );
    assert_eq!(
        command("context set prod --ca-file ca.pem"),
        "Context prod saved; it keeps its address and its token\n"
    );
    for (line, error) in [
        (format!("context set prod --api unix:{home}/other"), "another address"),
        (
            format!("peers --context prod --api unix:{home}/other"),
            "another address",
        ),
        ("context set prod --user ada".to_owned(), "has no address"),
    ] {
        let output = evenkeel(&Vec::from_iter(line.split(' ')), &[("XDG_CONFIG_HOME", home)]);
        assert!(!output.status.success() && output.err.contains(error), "{output:?}");
    }
    assert_eq!(set_from("/dev/null"), "");
    command("peers");

    let files = saved_files();
    assert_eq!(files.len(), 1);
    assert_eq!(fs::metadata(&files[0]).unwrap().permissions().mode() & 0o777, 0o600);
    let contexts: Value = serde_json::from_str(&command("context --json")).unwrap();
    assert_eq!(contexts["context"]["prod"]["token_file"], json!(files[0]));
    assert!(!is_on_disk(&folder.path().join("evenkeel/contexts.toml"), "evk_"));

    command(&format!("context set own --token-file {own_file}"));
    assert_eq!(command("context set own"), "Context own saved\n");
    assert!(!command("context --json").contains(&own_file));
    command("context remove own");
    command("context remove prod");
    assert!(saved_files().is_empty() && Path::new(&own_file).exists());
}
