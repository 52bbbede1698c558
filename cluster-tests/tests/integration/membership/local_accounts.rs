//! Tests of what the accounts of a machine may do without `sudo`, while the API has no users.

use std::fs;

use cluster_tests::peer::evenkeel;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;
use rustix::process::{Signal, kill_process};

use super::machine::Machine;
use super::{APPLIED, site};

const VIEWER: &str = "[api.without_users]\nrole = 'viewer'\n";

/// Sends a request without a login to the TCP address of the API, and returns its status.
fn status(machine: &Machine, method: &str, path: &str) -> u16 {
    let request = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n");
    RawClient::connect(machine.api)
        .request(request)
        .expect("a response")
        .status
}

#[test]
fn with_the_role_viewer_only_the_command_socket_takes_changes() {
    let machine = Machine::install(1, &format!("{APPLIED}{VIEWER}"));
    machine.apply(&site("/by-root"));

    for path in ["/health", "/metrics", "/api/v1/catalog", "/ui/peers"] {
        assert_eq!(status(&machine, "GET", path), 200, "{path}");
    }
    for (method, path) in [
        ("PUT", "/api/v1/catalog"),
        ("POST", "/api/v1/restart"),
        ("PUT", "/api/v1/maintenance/a.test"),
        ("GET", "/api/v1/requests"),
        ("GET", "/ui/requests"),
    ] {
        assert_eq!(status(&machine, method, path), 403, "{method} {path}");
    }

    let refused = evenkeel(&["bans", "add", "192.0.2.9", "--api", &machine.api.to_string()], &[]);
    assert!(
        refused.err.contains("the role viewer") && refused.err.contains("with sudo"),
        "{refused:?}"
    );
}

#[test]
fn settings_without_the_role_give_full_access_until_a_reload_adds_it() {
    let machine = Machine::install(1, APPLIED);
    assert_eq!(status(&machine, "GET", "/api/v1/requests"), 200);

    fs::write(machine.path("evenkeel.toml"), machine.settings() + VIEWER).unwrap();
    kill_process(machine.wait_started().unwrap(), Signal::HUP).unwrap();

    wait_until("the new role", || status(&machine, "GET", "/api/v1/requests") == 403);
}
