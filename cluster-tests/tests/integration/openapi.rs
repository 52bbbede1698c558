//! The API matches its OpenAPI document: schemathesis sends valid and invalid requests, without a user and with each
//! role. A client that is generated from the document works.

use std::fs;
use std::process::Command;

use cluster_tests::environment::is_soak;
use cluster_tests::need;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::settings::Settings;

#[test]
#[ignore = "system: needs schemathesis"]
fn responses_match_the_openapi_document_for_every_role() {
    let program = need::installed("python/bin/schemathesis");
    // A short run always sends the same requests; a soak run sends random ones.
    let is_soak = is_soak();
    let (examples, seed) = if is_soak { ("200", None) } else { ("2", Some("1")) };
    let folder = tempfile::tempdir().expect("a temporary folder");
    let roles = ["viewer", "operator", "admin"];
    let file = |role: &str| folder.path().join(role).display().to_string();
    let users: String = roles
        .map(|role| evenkeel(&["token", role, &file(role), "--role", role], &[]).out)
        .concat();
    // Each run takes a minute, so only a soak run tests the roles between no user and admin.
    let other_roles: &[Option<&str>] = if is_soak {
        &[Some("viewer"), Some("operator")]
    } else {
        &[]
    };
    for role in [None, Some("admin")].iter().chain(other_roles).copied() {
        // Each run needs a new peer, because an admin may delete everything.
        let node = TestNode::start("web-1");
        let toml = Settings::one("web", "http", [node.address()]).evenkeel_toml();
        let peer = Peer::start_file(&format!("{toml}\n{users}"), &[]);
        let mut command = Command::new(&program);
        command.args([
            "--config-file",
            concat!(env!("CARGO_MANIFEST_DIR"), "/schemathesis.toml"),
            "run",
        ]);
        command.arg(format!("http://{}/api/openapi.json", peer.api()));
        // Without a user, nearly all responses are 401, so the examples suffice.
        let phases = if role.is_some() || is_soak {
            "examples,coverage,fuzzing"
        } else {
            "examples"
        };
        command.args(["--phases", phases, "--max-examples", examples]);
        // The new process would not end with the test.
        command.args(["--exclude-path", "/api/v1/restart"]);
        // A reload would undo the changes of other requests.
        command.args(["--exclude-path", "/api/v1/reload"]);
        command.args([
            "--workers",
            "1",
            "--request-timeout",
            "20",
            "--no-color",
            "--generation-database",
            "none",
        ]);
        command.current_dir(folder.path());
        if let Some(seed) = seed {
            command.args(["--seed", seed]);
        }
        if let Some(role) = role {
            let token = fs::read_to_string(file(role)).expect("the token");
            command
                .arg("--header")
                .arg(format!("Authorization: Bearer {}", token.trim()));
        }
        let output = command.output().expect("schemathesis runs");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success(),
            "as {role:?}: {printed}{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

/// Lists the nodes, drains the first one, and reads a route.
const CLIENT_PROGRAM: &str = "
import sys
from evenkeel_client import Client
from evenkeel_client.api.nodes import get_apiv1nodes, get_apiv1nodesnode, post_apiv1nodesnodedrain
from evenkeel_client.api.routes import get_apiv1routes
from evenkeel_client.models import Drain

client = Client(sys.argv[1])
nodes = get_apiv1nodes.sync(client=client).items
written = post_apiv1nodesnodedrain.sync(nodes[0].id, client=client, body=Drain(timeout='30s'))
node = get_apiv1nodesnode.sync(nodes[0].id, client=client)
print(len(nodes), nodes[0].state.admin, written.changed, node.state.admin, node.drain.timeout_ms)
route = get_apiv1routes.sync(client=client).items[0]
print(route.when.host, route.when.header.name, route.then.rate_limit.burst)
";

#[test]
#[ignore = "system: needs openapi-python-client"]
fn a_generated_client_lists_nodes_and_drains_one() {
    let programs = need::installed("python-client/bin");
    let nodes = [TestNode::start("web-1"), TestNode::start("web-2")];
    let route = r#"
        [[route]]
        name = "api"
        when = { host = ["a.test"], header = { name = "beta" } }
        then = { rate_limit = { rate = "1/s", burst = 5 } }
        "#;
    let peer = Peer::start(&Settings::one("web", "http", nodes.iter().map(TestNode::address)).pool_line(route));
    let (folder, api) = (
        tempfile::tempdir().expect("a temporary folder"),
        format!("http://{}", peer.api()),
    );
    let run = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(programs.join(program));
        let output = command
            .args(arguments)
            .env("PATH", &programs)
            .current_dir(folder.path())
            .output();
        let output = output.expect("the program runs");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "{printed}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        printed
    };
    fs::write(
        folder.path().join("openapi.json"),
        peer.json("/api/openapi.json").to_string(),
    )
    .expect("a file");
    run(
        "openapi-python-client",
        &["generate", "--path", "openapi.json", "--meta", "none"],
    );
    assert_eq!(
        run("python", &["-c", CLIENT_PROGRAM, &api]),
        "2 enabled True draining 30000\n['a.test'] beta 5\n"
    );
}
