//! What a machine takes from the shared settings when it joins, and what `join` says about the rest.

use std::fs;
use std::net::{TcpListener, TcpStream};

use cluster_tests::certificates::Authority;
use cluster_tests::ports;
use cluster_tests::raw::RawClient;
use cluster_tests::receiver::WebhookServer;
use cluster_tests::wait::wait_until;

use super::APPLIED;
use super::machine::Machine;

pub(super) const ACCEPTING: &str = "[catalog]\nfollow_file = false\naccept_shared = true\n";

pub(super) fn saved_secrets(machine: &Machine) -> String {
    let files = fs::read_dir(machine.path("data/secrets"))
        .into_iter()
        .flatten()
        .flatten();
    files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect()
}

#[test]
fn a_witness_opens_no_port_and_gets_no_key_but_takes_the_webhook() {
    // The inviter takes nothing, so only the witness could open the port or send a message.
    let first = Machine::install(1, APPLIED);
    let webhook = WebhookServer::start();
    let shared_port = ports::free();
    first.apply(&format!(
        r#"[[shared.listener]]
name = "extra"
listen = "{shared_port}"
[[shared.webhook]]
name = "ops"
url = "{}"
"#,
        webhook.url("/ops")
    ));
    fs::write(first.path("site.pem"), Authority::new().issue_for_days(&["a.test"], 90)).unwrap();
    first.run(&["certificates", "import", "site.pem"], "").unwrap();
    let invitation = first.invite();

    let witness = Machine::install(2, ACCEPTING);
    let before = witness.settings();
    fs::write(witness.path("evenkeel.toml"), format!("{before}[dns]\n")).unwrap();
    let error = witness.join(&invitation, &["--witness"]).unwrap_err();
    assert!(error.contains("have [dns]"), "{error}");
    assert!(!witness.path("cluster.key").exists());
    fs::write(witness.path("evenkeel.toml"), before).unwrap();

    let joined = witness.join(&invitation, &["--witness"]).unwrap();
    assert!(
        joined.contains("is a witness") && !joined.contains("has the listener"),
        "{joined}"
    );
    wait_until("the webhook", || witness.run(&["alerts", "test", "ops"], "").is_ok());
    webhook.wait("the test message", |message| message.target == "/ops");
    wait_until("the closed port", || TcpStream::connect(witness.web).is_err());
    assert!(TcpStream::connect(shared_port).is_err());

    wait_until("the key", || saved_secrets(&first).contains("PRIVATE KEY"));
    wait_until("the status of the certificate", || {
        saved_secrets(&witness).contains("a.test")
    });
    assert!(!saved_secrets(&witness).contains("PRIVATE KEY"));

    let error = first.join(&invitation, &["--witness"]).unwrap_err();
    assert!(error.contains("may have private keys already"), "{error}");
    witness.run(&["leave", "--yes"], "").unwrap();
}

#[test]
fn a_forced_leave_beside_a_witness_keeps_the_only_copy_of_the_users() {
    let server = Machine::install(1, APPLIED);
    server
        .run(&["users", "set", "grace"], "correct horse battery\n")
        .unwrap();
    let witness = Machine::install(2, APPLIED);
    witness.join(&server.invite(), &["--witness"]).unwrap();
    wait_until("the witness", || {
        server.get("/api/v1/machine")["others"] == serde_json::json!(["lb-2"])
    });

    let left = server.run(&["leave", "--yes", "--force"], "").unwrap();

    assert!(left.contains("keeps its catalog and users"), "{left}");
    let users = server.run(&["users"], "").unwrap();
    assert!(users.contains("grace"), "{users}");
}

#[test]
fn a_joined_machine_serves_a_shared_port_and_is_told_what_it_lacks() {
    let command = |name: &str| format!("[[command]]\nname = '{name}'\ncommand = ['/bin/true']\n");
    let first = Machine::install(1, &format!("{APPLIED}{}{}", command("pager"), command("common")));
    let shared_port = ports::free();
    let other_program = TcpListener::bind("127.0.0.1:0").unwrap();
    first.apply(&format!(
        r#"[[shared.listener]]
name = "extra"
listen = "{shared_port}"
health_path = "/up"
[[shared.listener]]
name = "busy"
listen = "{}"
[[route]]
name = "staff"
when = {{ host = "a.test", client = "@offices" }}
then.login = {{ jwt = "company", users = "*" }}
"#,
        other_program.local_addr().unwrap()
    ));
    let invitation = first.invite();

    let second = Machine::install(2, &format!("{ACCEPTING}{}", command("common")));
    let joined = second.join(&invitation, &[]).unwrap();
    assert_eq!(RawClient::connect(shared_port).get("/up").status, 200);
    for expected in [
        r#"cannot use the shared listener "busy""#,
        r#"lacks [[jwt]] "company", which the catalog needs"#,
        r#"lacks [[list]] "offices", which the catalog needs"#,
        r#"lacks [[command]] "pager", which lb-1 has"#,
    ] {
        assert!(joined.contains(expected), "{expected}: {joined}");
    }
    assert_eq!(joined.matches("this machine lacks").count(), 3, "{joined}");

    let upgraded = Machine::install(3, APPLIED);
    let joined = upgraded.join(&invitation, &[]).unwrap();
    assert!(joined.contains("write accept_shared = true"), "{joined}");

    second.run(&["leave", "--yes"], "").unwrap();
    wait_until("the closed port", || TcpStream::connect(shared_port).is_err());
}
