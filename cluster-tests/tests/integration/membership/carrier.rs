//! Tests of `join --carry-to`, with which a machine at home joins.

use std::fs;
use std::net::{SocketAddr, UdpSocket};

use cluster_tests::certificates::Authority;
use cluster_tests::node::TestNode;
use cluster_tests::ports;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;

use super::APPLIED;
use super::machine::Machine;
use super::shared_settings::{ACCEPTING, saved_secrets};

/// Gives the next start a traffic port, because the default one may belong to another test.
fn set_traffic_port(machine: &Machine) -> SocketAddr {
    let port = ports::free().port();
    let settings = format!("{}[cluster]\ntraffic_port = {port}\n", machine.settings());
    fs::write(machine.path("evenkeel.toml"), settings).expect("can write the settings");
    SocketAddr::new(machine.address.ip(), port)
}

/// Removes the listener, which is not that of the package.
fn remove_listener(machine: &Machine) {
    let listener = format!("[[listener]]\nname = \"web\"\nlisten = \"{}\"", machine.web);
    let settings = machine.settings().replace(&listener, "");
    fs::write(machine.path("evenkeel.toml"), settings).expect("can write the settings");
}

#[test]
fn two_machines_at_home_publish_a_site_without_a_vote_or_a_private_key() {
    let node = TestNode::start("app");
    let target = node.address().to_string();
    let server = Machine::install(1, APPLIED);
    let certificate = Authority::new().issue_for_days(&["b.test"], 90);
    fs::write(server.path("site.pem"), certificate).unwrap();
    server.run(&["certificates", "import", "site.pem"], "").unwrap();
    set_traffic_port(&server);
    let invitation = server.invite();
    assert!(invitation.contains("join --region home --carry-to"), "{invitation}");

    // The second machine tests a traffic port that is in use.
    let homes = [2, 3].map(|number| Machine::install(number, ACCEPTING));
    for home in &homes {
        remove_listener(home);
        set_traffic_port(home);
        let joined = home
            .join(&invitation, &["--region", "home", "--carry-to", &target])
            .unwrap();
        assert!(joined.contains("in the private region home"), "{joined}");
        assert!(home.settings().contains("\naccept_shared = false"));

        server.apply(&format!(
            "[[site]]\nhost = 'a.test'\nregion = 'home'\nnodes = ['{target}']\n"
        ));
        wait_until("the site", || {
            let response = RawClient::connect(server.web).request("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n");
            response.unwrap().status == 200
        });
        let path = format!("Traffic through {}", home.id);
        wait_until("the path", || {
            server.run(&["peers"], "").is_ok_and(|text| text.contains(&path))
        });
        wait_until("the status of the certificate", || {
            saved_secrets(home).contains("b.test")
        });
        assert!(!saved_secrets(home).contains("PRIVATE KEY"));
    }
    assert_eq!(server.electors(), ["lb-1"]);

    homes[0].run(&["leave", "--yes"], "").unwrap();
    let left = homes[0].settings();
    assert!(left.contains("\naccept_shared = true"), "{left}");
    assert!(!left.contains("carry_to") && !left.contains("region ="), "{left}");

    // The server has the only copy of the private key.
    let refused = server.run(&["leave", "--yes"], "").unwrap_err();
    assert!(refused.contains("then keeps its catalog and users"), "{refused}");
    server.run(&["leave", "--yes", "--force"], "").unwrap();
    assert!(saved_secrets(&server).contains("PRIVATE KEY"));

    wait_until("the loss of the server", || {
        let peers = homes[1].run(&["peers"], "");
        peers.is_ok_and(|text| {
            !text
                .lines()
                .any(|line| line.starts_with("lb-1") && line.contains("alive"))
        })
    });
    homes[1].run(&["leave", "--yes", "--force"], "").unwrap();
    assert!(homes[1].settings().contains("\naccept_shared = true"));
}

#[test]
fn an_own_listener_a_closed_port_and_a_public_region_leave_the_machine_unchanged() {
    let [server, home] = [1, 2].map(|number| Machine::install(number, APPLIED));
    let node = TestNode::start("app");
    let target = node.address();
    server.apply(&format!(
        "[[region]]\nname = 'eu'\n[[site]]\nhost = 'a.test'\nregion = 'us'\nnodes = ['{target}']\n"
    ));
    let traffic = set_traffic_port(&server);
    let invitation = server.invite();
    let assert_refused = |region: &str, reason: &str| {
        let before = home.settings();
        let error = home
            .join(&invitation, &["--region", region, "--carry-to", "127.0.0.1"])
            .unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert_eq!(home.settings(), before);
        assert!(!home.path("cluster.key").exists());
    };

    assert_refused("home", "a listener of your own");
    remove_listener(&home);

    let silent = UdpSocket::bind(traffic).unwrap();
    assert_refused("home", &format!("open UDP port {}", traffic.port()));
    drop(silent);

    assert_refused("eu", "is not private. To make it private");
    assert_refused("us", "a site or pool has nodes in it");
}

#[test]
fn a_region_that_a_file_has_made_private_stays_so_after_a_join() {
    let [server, home] = [1, 2].map(|number| Machine::install(number, APPLIED));
    let site = format!(
        "[[site]]\nhost = 'a.test'\nregion = 'home'\nnodes = ['{}']\n",
        ports::free()
    );
    server.apply(&format!("{site}[[region]]\nname = 'home'\nprivate = true\n"));

    remove_listener(&home);
    set_traffic_port(&home);
    set_traffic_port(&server);
    home.join(&server.invite(), &["--region", "home", "--carry-to", "127.0.0.1"])
        .unwrap();

    server.apply(&site);
    let explained = server.run(&["explain", "http://a.test/"], "").unwrap();
    assert!(explained.contains(&format!("through peer {}", home.id)), "{explained}");
}

#[test]
fn the_host_name_of_an_invitation_becomes_a_seed() {
    let [first, second] = [1, 2].map(|number| Machine::install(number, APPLIED));
    let port = first.address.port();
    let listen = format!("127.0.0.1:{port}");
    let invitation = first
        .run(&["invite", "--listen", &listen, "--advertise", "localhost"], "")
        .unwrap();
    assert!(invitation.contains("They connect to localhost"), "{invitation}");

    second.join(&invitation, &[]).unwrap();
    assert!(second.settings().contains(&format!("\"localhost:{port}\"")));
}
