//! The programs that commands start get the environment of the user, but not the credentials for the API.

use std::fs;

use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::wait::wait_until;

#[test]
fn scripts_apps_and_editors_get_no_token_and_no_password() {
    let (node, folder) = (TestNode::start("web"), tempfile::tempdir().unwrap());
    let token_file = folder.path().join("ci.token").display().to_string();
    let user = evenkeel(&["token", "ci", &token_file, "--role", "admin"], &[]).out;
    let token = fs::read_to_string(&token_file).unwrap();
    let settings = format!(
        r"
        [api]
        listen = '127.0.0.1:0'

        [catalog]
        follow_file = false

        [[listener]]
        name = 'web'
        listen = '127.0.0.1:0'
        pool = 'web'

        [[pool]]
        name = 'web'
        nodes = ['{}']

        {user}
        ",
        node.address()
    );
    let peer = Peer::start_file(&settings, &[]);

    let (api, seen) = (peer.api().to_string(), folder.path().join("environment"));
    // The failure ends each command at once.
    let script = format!("export -p >{}; exit 1", seen.display());
    let editor = format!("{script};");
    let variables = [
        ("EVENKEEL_API", api.as_str()),
        ("EVENKEEL_TOKEN", token.trim()),
        ("EVENKEEL_PASSWORD", "correct horse"),
        ("EDITOR", &editor),
        ("RELEASE", "seven"),
    ];
    wait_until("the leader", || evenkeel(&["health"], &variables).status.success());

    for line in [
        &["edit"][..],
        &[
            "register", "--pool", "web", "--port", "9", "--", "/bin/sh", "-c", &script,
        ],
        &["deploy", "web", "--force", "--", "/bin/sh", "-c", &script],
    ] {
        let output = evenkeel(line, &variables);
        let environment = fs::read_to_string(&seen).unwrap_or_else(|_| panic!("{line:?}: {output:?}"));
        fs::remove_file(&seen).unwrap();

        assert!(environment.contains("seven"), "{line:?}: {environment}");
        for secret in [token.trim(), "correct horse"] {
            assert!(!environment.contains(secret), "{line:?}: {environment}");
        }
    }
}
