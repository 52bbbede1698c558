//! Nodes and servers that a command lists.

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, ClusterOptions};
use cluster_tests::load::failures;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::wait_until;
use serde_json::json;

use super::{file, items, start_cluster, start_load, wait_for_nodes, write_file};

/// The host of the client and the spare nodes in a cluster of two peers.
const SPARES: &str = "10.77.0.3";

fn set_command(script: &str) {
    write_file("list", &format!("#!/bin/sh\n{script}\n"));
}

/// Returns the settings of the first peer with a source that has this further key. The second one has no source.
fn source(peer: usize, key: &str) -> String {
    let list = write_file("list", "#!/bin/sh\necho '[]'\n");
    let command = format!(
        r#"
        [[command]]
        name = "list"
        command = [{list:?}]
        timeout = "1s"
        "#
    );
    let source = format!(
        r#"
        [[discover]]
        from = "exec"
        command = "list"
        interval = "1s"
        {key}
        "#
    );
    if peer == 0 && !file("without-source").exists() {
        command + &source
    } else {
        String::new()
    }
}

fn has_alert(cluster: &Cluster) -> bool {
    items(cluster, 1, "/api/v1/alerts")
        .iter()
        .any(|alert| alert["condition"] == "discovery_failing")
}

#[test]
#[ignore = "system: needs root"]
fn the_last_list_stays_while_a_command_fails() {
    run_beside_others(|| {
        let sections = Some((|peer| source(peer, "pool = \"web\"")) as fn(usize) -> String);
        let options = ClusterOptions {
            sections,
            spares: 2,
            ..ClusterOptions::default()
        };
        let mut cluster = start_cluster(2, options);
        set_command(&format!(
            "echo '[\"{SPARES}:9100\", {{\"id\": \"b\", \"address\": \"{SPARES}:9101\"}}]'"
        ));
        wait_for_nodes(&cluster, &[0, 1], 2);
        let load = start_load(&cluster, 1, "test");
        for (script, expected) in [
            ("echo '[]'; echo 'no login' >&2; exit 3", "no login"),
            ("exec sleep 60", "did not finish within 1 s"),
            ("true", "EOF while parsing a value"),
            (
                &format!("printf '[\"{SPARES}:9100\", {{\"id\": \"b'"),
                "EOF while parsing a string",
            ),
            ("echo '[]'", "an empty list"),
        ] {
            set_command(script);
            wait_until(expected, || {
                cluster
                    .send(0, &Request::get("/api/v1/problems"))
                    .json
                    .to_string()
                    .contains(expected)
            });
            assert_eq!(
                [0, 1].map(|peer| items(&cluster, peer, "/api/v1/nodes").len()),
                [2, 2],
                "{script}"
            );
        }
        wait_until("the alert", || has_alert(&cluster));
        set_command(&format!("echo '[\"{SPARES}:9100\"]'"));
        wait_for_nodes(&cluster, &[0, 1], 1);
        assert_eq!(failures(&load.stop(), 5), [""; 0]);

        // The peer forgets that it has reported a node, which still passes the checks of the other one.
        cluster.kill_peer(0);
        std::fs::remove_file(cluster.memory(0).join("discovered.json")).unwrap();
        write_file("without-source", "");
        cluster.restart_peer(0);
        wait_for_nodes(&cluster, &[0, 1], 0);
    });
}

#[test]
#[ignore = "system: needs root"]
fn nodes_move_only_to_servers_of_the_current_list() {
    run_beside_others(|| {
        let sections = Some((|peer| source(peer, "servers = true")) as fn(usize) -> String);
        let catalog = r#"
            [[pool]]
            name = "exits"
            failover = { driver = "static", cooldown = "0s" }
            health = { type = "tcp", interval = "250ms", rise = 1 }

            [[pool.node]]
            id = "exit"
            address = "10.77.0.3:9100"
            "#;
        let options = ClusterOptions {
            sections,
            catalog,
            spares: 3,
            ..ClusterOptions::default()
        };
        let mut cluster = start_cluster(2, options);
        let list = |cluster: &Cluster, spare: u16| {
            let (id, address) = (format!("s-{spare}"), format!("{SPARES}:910{spare}"));
            set_command(&format!(
                "echo '{}'",
                json!([{ "id": id, "region": "default", "address": address }])
            ));
            let has_it = |peer| {
                items(cluster, peer, "/api/v1/servers")
                    .iter()
                    .map(|of| &of["id"])
                    .eq([&json!(id)])
            };
            wait_until("the server", || has_it(0) && has_it(1));
        };
        let wait_for_move = |cluster: &Cluster, server: &str| {
            wait_until(server, || cluster.json(1, "/api/v1/nodes/exit")["server"] == server);
            wait_until("the end of the plan", || {
                cluster.json(1, "/api/v1/failover")["plans"] == json!([])
            });
            wait_for_nodes(cluster, &[0, 1], 1);
        };
        list(&cluster, 1);
        cluster.kill_spare(0);
        wait_for_move(&cluster, "s-1");
        // The node stays on a server that has left the list, also after further writes.
        list(&cluster, 2);
        let blacklist = |method, server| {
            let path = format!("/api/v1/servers/{server}/blacklist");
            let response = cluster.send(1, &Request::write(method, &path, json!({})));
            assert_eq!(response.status, 200, "{}", response.json);
            response.json
        };
        blacklist("POST", "s-2");
        list(&cluster, 0);
        blacklist("POST", "s-0");
        list(&cluster, 2);
        assert_eq!(
            blacklist("GET", "s-2")["blacklisted"],
            true,
            "although the server was missing at a write"
        );
        blacklist("DELETE", "s-2");
        let to_vanished = Request::write("POST", "/api/v1/nodes/exit/move", json!({ "to": "s-1" }));
        assert!((400..500).contains(&cluster.send(1, &to_vanished).status));
        wait_for_move(&cluster, "s-1");
        cluster.kill_spare(1);
        wait_for_move(&cluster, "s-2");
    });
}
