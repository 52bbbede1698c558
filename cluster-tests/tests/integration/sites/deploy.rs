//! `evenkeel deploy` with unsafe values, misleading checks, and signals.

use std::fs;
use std::process::Command;

use cluster_tests::binary;
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::Peer;
use cluster_tests::wait::wait_until;

use super::{output, run, start_one_peer};

fn start_site(node: &TestNode) -> Peer {
    let health = "health = { type = 'http', path = '/ready' }";
    let peer = start_one_peer(&format!(
        r"
        [[site]]
        host = 'a.test'
        nodes = ['{}']
        {health}
        ",
        node.address()
    ));
    wait_until("the node", || {
        peer.json("/api/v1/nodes")["items"][0]["state"]["verdict"] == "up"
    });
    peer
}

/// Deploys with a script, and returns the errors. `hangup` is an option of `env` that sets the action of SIGHUP.
fn deploy_with_script(peer: &Peer, hangup: &str, script: &str) -> String {
    let mut command = Command::new("env");
    command.arg(hangup).arg(binary::evenkeel());
    command.args([
        "deploy",
        "a.test",
        "--force",
        "--api",
        &peer.api().to_string(),
        "--",
        "sh",
        "-c",
        script,
    ]);

    String::from_utf8_lossy(&command.output().expect("the command runs").stderr).into_owned()
}

#[test]
fn an_address_that_is_no_plain_word_stops_a_deployment_before_its_first_node() {
    let peer = start_one_peer(
        r"
        [[site]]
        host = 'a.test'
        nodes = ['127.0.0.1:9', 'unix:/nowhere/my app.sock']
        ",
    );

    let refused = run(&peer, "deploy a.test --force -- /bin/echo started");

    assert!(
        refused
            .err
            .contains("EVENKEEL_HOST would be \"unix:/nowhere/my app.sock\""),
        "{refused:?}"
    );
    assert_eq!((refused.status.code(), refused.out.as_str()), (Some(1), ""));
    assert!(!output(&peer, "nodes").contains("draining"));
}

#[test]
fn a_check_that_gets_a_redirect_causes_a_warning_if_there_is_no_start_page() {
    let node = TestNode::start("app");
    node.set_behavior("/ready", Behavior::status(307));
    node.set_behavior("/", Behavior::status(503));

    let said = run(&start_site(&node), "deploy a.test -- /bin/true").err;

    assert!(
        said.starts_with("warning: ") && said.contains("gets a redirect (307)"),
        "{said}"
    );
}

#[test]
fn a_signal_ends_the_command_with_its_children_and_does_not_block_the_next_deployment() {
    let node = TestNode::start("app");
    let peer = start_site(&node);
    let file = tempfile::NamedTempFile::new().unwrap();

    for signal in ["HUP", "TERM"] {
        let script = format!(
            "exec >{} 2>&-; sleep 600 & echo $!; kill -{signal} $PPID; wait",
            file.path().display()
        );
        let said = deploy_with_script(&peer, "--default-signal=HUP", &script);
        assert!(said.contains("The deployment was interrupted"), "{signal}: {said}");

        // A process that has ended has no command line, even while nobody has read its status.
        let child = fs::read_to_string(&file).unwrap();
        assert_eq!(
            fs::read_to_string(format!("/proc/{}/cmdline", child.trim())).unwrap_or_default(),
            "",
            "{signal}"
        );
    }

    let under_nohup = deploy_with_script(&peer, "--ignore-signal=HUP", "kill -HUP $PPID");
    assert!(under_nohup.contains("back in service"), "{under_nohup}");
}
