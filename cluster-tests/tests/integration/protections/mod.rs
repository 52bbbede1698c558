//! What protects a page: other spellings and rewrites do not avoid it, and second ways are refused.

mod client_certificates;
mod random_catalogs;
mod readings;
mod requests;
mod second_ways;

use std::fs;

use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::raw::{RawClient, Response};

/// The test is a trusted proxy that has ended TLS. Further keys of the listener can follow.
const SETTINGS: &str = r"
    [api]
    listen = '127.0.0.1:0'

    [[listener]]
    name = 'web'
    listen = '127.0.0.1:0'
    trusted_proxies = ['127.0.0.1']
    ";

/// Starts a peer whose catalog is changed with `evenkeel apply`. `sections` may have its first catalog.
fn start(sections: &str) -> Peer {
    start_with(sections, &[])
}

fn start_with(sections: &str, variables: &[(&str, &str)]) -> Peer {
    let catalog = "[catalog]\nfollow_file = false\naccept_shared = true\nfile_folders = ['/srv']\n";
    let peer = Peer::start_file(&format!("{catalog}{SETTINGS}{sections}"), variables);
    peer.wait_for_first_commit();
    peer
}

/// Runs a command at a peer. Returns its output, as an error if it has failed.
fn run(peer: &Peer, arguments: &[&str]) -> Result<String, String> {
    let CommandOutput { status, out, err } = evenkeel(arguments, &[("EVENKEEL_API", &peer.api().to_string())]);
    if status.success() {
        Ok(out + &err)
    } else {
        Err(out + &err)
    }
}

fn apply(peer: &Peer, flag: &str, catalog: &str) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, catalog).expect("the file is writable");
    // The folders of the sites do not exist.
    run(
        peer,
        &["apply", "--force", flag, file.path().to_str().expect("a path in UTF-8")],
    )
}

/// Sends a request over HTTPS. Each of `fields` ends with a line break.
fn get(peer: &Peer, host: &str, path: &str, fields: &str) -> Response {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-Proto: https\r\n{fields}\r\n");
    let response = RawClient::connect(peer.listener("web")).request(request);
    response.expect("the peer responds")
}
