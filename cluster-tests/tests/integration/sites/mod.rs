//! Sites at one peer: what they stand for, mistakes in them, and the commands that name them.

mod deploy;
mod deploy_responses;
mod long_form;
mod mistakes;
mod names;
mod speed_test;

use std::io::{Seek, Write};
use std::process::Command;

use cluster_tests::binary;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};

const SETTINGS: &str = r"
    [catalog]
    follow_file = false

    [api]
    listen = '127.0.0.1:0'

    [[listener]]
    name = 'web'
    listen = '127.0.0.1:0'
    ";

fn start_one_peer(catalog: &str) -> Peer {
    let peer = Peer::start_file(&format!("{SETTINGS}{catalog}"), &[]);
    peer.wait_for_first_commit();
    peer
}

/// Applies a catalog from the standard input. Returns all output, also that of a failure.
fn apply(peer: &Peer, catalog: &str) -> String {
    let mut input = tempfile::tempfile().expect("a temporary file");
    input
        .write_all(catalog.as_bytes())
        .and_then(|()| input.rewind())
        .expect("the file is writable");

    let mut command = Command::new(binary::evenkeel());
    command
        .args(["apply", "--yes", "-", "--api", &peer.api().to_string()])
        .env_clear()
        .stdin(input);
    let output = command.output().expect("the command runs");

    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// Runs a command, whose words have no spaces, at a peer.
fn run(peer: &Peer, line: &str) -> CommandOutput {
    evenkeel(
        &Vec::from_iter(line.split(' ')),
        &[("EVENKEEL_API", &peer.api().to_string())],
    )
}

/// Returns the output of a command that has to succeed.
#[track_caller]
fn output(peer: &Peer, line: &str) -> String {
    let CommandOutput { status, out, err } = run(peer, line);
    assert!(status.success(), "{line}: {out}{err}");
    out
}
