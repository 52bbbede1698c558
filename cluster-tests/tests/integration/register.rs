//! Signals and messages of `evenkeel register`.

use std::net::{SocketAddr, TcpStream};

use cluster_tests::certificates::Authority;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::process::{Process, Spawn};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, ports};
use rustix::process::Signal;

/// Runs the command with a shell script, in which `"$@"` starts an app. Returns when the output has this text.
fn register(api: &str, script: &str, text: &str) -> (Process, SocketAddr) {
    let app = ports::free();
    let options = format!(
        "register --drain-timeout 5s --pool web --api {api} --address {} --port {} --",
        app.ip(),
        app.port()
    );
    let spawn = Spawn::new("register", &binary::evenkeel(), Signal::TERM).args(options.split(' '));
    // Under `nohup` the script would begin with SIGHUP ignored, and a shell cannot trap such a signal.
    let shell = ["env", "--default-signal=HUP", "sh", "-c", script, "sh"];
    let spawn = spawn
        .args(shell)
        .arg(binary::test_node())
        .args(["--listen", &app.to_string()]);
    let mut process = spawn.start(tempfile::tempdir().expect("a temporary folder"));
    process.wait_log(text, WAIT_TIMEOUT, |log| {
        TcpStream::connect(app).ok().filter(|_| log.contains(text))
    });
    (process, app)
}

fn start_peer() -> Peer {
    Peer::start_file(
        r"
        api.listen = '127.0.0.1:0'

        [[pool]]
        name = 'web'
        ",
        &[],
    )
}

#[test]
fn an_app_ends_with_the_script_that_has_started_it() {
    let peer = start_peer();
    let nodes = || peer.json("/api/v1/nodes")["items"].as_array().unwrap().len();
    let (mut command, app) = register(&peer.api().to_string(), "\"$@\"; true", "Registered");
    wait_until("the node", || nodes() == 1);
    assert!(command.terminate().success(), "{}", command.log());
    assert!(TcpStream::connect(app).is_err(), "the app still runs");
    wait_until("no node", || nodes() == 0);
}

#[test]
fn sighup_reaches_the_app() {
    let peer = start_peer();
    // The second signal ends the script.
    let script = "trap 'trap exit HUP; echo reloaded' HUP; \"$@\" & while sleep 0.05; do :; done";
    let (mut command, app) = register(&peer.api().to_string(), script, "Registered");
    command.signal(Signal::HUP);
    command.wait_log("the reload", WAIT_TIMEOUT, |log| log.contains("reloaded").then_some(()));
    assert!(TcpStream::connect(app).is_ok(), "the app has ended");
    command.signal(Signal::HUP);
    wait_until("the end of the app", || TcpStream::connect(app).is_err());
}

#[test]
fn an_api_with_an_unknown_authority_gets_a_hint() {
    let api = TestNode::start_tls("api", &Authority::new().server(&["127.0.0.1"]));
    let (command, _) = register(
        &format!("https://{}", api.address()),
        "exec \"$@\"",
        "Cannot renew the lease",
    );
    assert!(command.log().contains("--ca-file"), "{}", command.log());
}
