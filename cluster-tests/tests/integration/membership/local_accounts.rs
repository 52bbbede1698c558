//! Tests of what the accounts of a machine may do without `sudo`, while the API has no users.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;

use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;
use cluster_tests::{need, ports};
use rustix::process::{Signal, kill_process};

use super::machine::Machine;
use super::{APPLIED, site};

const VIEWER: &str = "[api.without_users]\nrole = 'viewer'\n";

/// Sends a request without a login to the TCP address of the API, and returns its status.
fn status(machine: &Machine, method: &str, path: &str) -> u16 {
    status_at(machine.api, method, path)
}

fn status_at(address: SocketAddr, method: &str, path: &str) -> u16 {
    let request = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n");
    RawClient::connect(address).request(request).expect("a response").status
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
fn settings_without_the_role_give_the_own_account_full_access_until_a_reload_adds_it() {
    let machine = Machine::install(1, APPLIED);
    assert_eq!(status(&machine, "GET", "/api/v1/requests"), 200);

    fs::write(machine.path("evenkeel.toml"), machine.settings() + VIEWER).unwrap();
    kill_process(machine.wait_started().unwrap(), Signal::HUP).unwrap();

    wait_until("the new role", || status(&machine, "GET", "/api/v1/requests") == 403);
}

#[test]
#[ignore = "system: needs root and curl"]
fn by_default_another_account_only_reads() {
    need::root();
    let machine = Machine::install(1, APPLIED);
    let status_of_other = |method: &str, path: &str| {
        let mut curl = Command::new(need::program("curl"));
        curl.args(["-s", "-m", "10", "-o", "/dev/null", "-w", "%{http_code}", "-X", method])
            .arg(format!("http://{}{path}", machine.api));
        let output = curl.env_clear().current_dir("/").uid(4_711).gid(4_711).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };

    assert_eq!(status_of_other("GET", "/api/v1/catalog"), "200");
    assert_eq!(status_of_other("GET", "/api/v1/requests"), "403");
    assert_eq!(status_of_other("POST", "/api/v1/reload"), "403");
    assert_eq!(status(&machine, "POST", "/api/v1/reload"), 200);
}

#[test]
fn clients_of_a_listener_whose_node_is_the_api_get_only_health_and_metrics() {
    let tcp = ports::free();
    let listener = format!("[[listener]]\nname = 'raw'\nlisten = '{tcp}'\nprotocol = 'tcp'\npool = 'api'\n");
    let everybody = "[api.without_users]\nrole = 'admin'\n";
    let machine = Machine::install(1, &format!("{APPLIED}{everybody}{listener}[[pool]]\nname = 'api'\n"));
    machine.apply(&format!(
        "[[pool]]\nname = 'api'\nnodes = ['{}']\n[[site]]\nhost = 'localhost'\npool = 'api'\n",
        machine.api
    ));
    wait_until("the node", || status_at(machine.web, "GET", "/health") == 200);

    for address in [machine.web, tcp] {
        assert_eq!(status_at(address, "GET", "/metrics"), 200);
        for (method, path) in [
            ("GET", "/api/v1/catalog"),
            ("GET", "/api/openapi.json"),
            ("GET", "/ui/peers"),
            ("POST", "/api/v1/reload"),
        ] {
            assert_eq!(status_at(address, method, path), 403, "{method} {path} at {address}");
        }
    }
}

#[test]
fn without_a_runtime_folder_the_data_folder_has_the_command_socket() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let settings = format!("[peer]\ndata_dir = {data:?}\n[api]\nlisten = '127.0.0.1:0'\n{APPLIED}{VIEWER}");
    let _peer = Peer::start_file(&settings, &[]);

    // A second process fails, and leaves the socket alone.
    let file = folder.path().join("evenkeel.toml");
    fs::write(&file, settings).unwrap();
    let second = evenkeel(&["run", "--config", file.to_str().unwrap()], &[]);
    assert!(second.err.contains("in use by another process"), "{second:?}");

    let socket = format!("unix:{}/commands.sock", data.display());
    let machine = evenkeel(&["api", "/api/v1/machine", "--api", &socket], &[]);
    assert!(machine.status.success(), "{machine:?}");
}
