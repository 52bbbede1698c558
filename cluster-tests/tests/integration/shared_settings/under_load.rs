//! Changes of shared settings fail no request, and end no connection of an unchanged listener.

use std::fs;
use std::net::SocketAddr;

use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::ports;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;

use super::{SharingPeers, WEB, encoding, is_closed, is_served, shared_port};

/// Load on a listener, and connections to listeners that do not change.
struct WatchingClients {
    load: Load,
    kept: Vec<RawClient>,
}

impl WatchingClients {
    fn start(loaded: SocketAddr, unchanged: &[SocketAddr]) -> Self {
        let mut clients = Self {
            load: Load::start(&Plan::busy(loaded, 2)),
            kept: unchanged.iter().map(|address| RawClient::connect(*address)).collect(),
        };
        clients.assert_undisturbed();
        clients
    }

    #[track_caller]
    fn assert_undisturbed(&mut self) {
        let before = self.load.count();
        wait_until("further requests", || self.load.count() > before + 20);
        let failed = self.load.inspect(|outcomes| failures(outcomes, 5));
        assert!(failed.is_empty(), "{failed:?}");

        for connection in &mut self.kept {
            let response = connection.get("/");
            assert_eq!(response.status, 200);
            assert_ne!(response.field("connection"), Some("close"));
        }
    }
}

fn tcp_port(name: &str, address: SocketAddr) -> String {
    shared_port(name, address, "p2") + "protocol = 'tcp'\n"
}

#[test]
fn compression_a_log_and_a_port_are_added_changed_and_rolled_back() {
    let own = WEB.to_owned() + &WEB.replace("web", "unchanged");
    let cluster = SharingPeers::start(&[&own, &own]);
    let web = cluster.peers[1].listener("web");
    let db = ports::free();
    let queue = ports::free();

    let first = cluster.apply(&tcp_port("db", db));
    wait_until("the first port", || is_served(db));
    let mut clients = WatchingClients::start(web, &[db, cluster.peers[1].listener("unchanged")]);
    let all_use = |algorithm: Option<&str>| {
        cluster
            .peers
            .iter()
            .all(|peer| encoding(peer.listener("web")).as_deref() == algorithm)
    };

    let tcp_ports = tcp_port("db", db) + &tcp_port("queue", queue);
    for algorithm in ["gzip", "br"] {
        let log = cluster.path(&format!("logs/{algorithm}.log"));
        cluster.apply(&format!(
            r"{tcp_ports}
            [[shared.listener]]
            name = 'web'
            compression = {{ min_size = 0, algorithms = ['{algorithm}'] }}
            access_log = {{ to = 'file:{}', format = 'status {{status}}' }}
            ",
            log.display()
        ));

        wait_until("compression and the new port", || {
            all_use(Some(algorithm)) && is_served(queue)
        });
        wait_until("a line in the log", || {
            fs::read_to_string(&log).is_ok_and(|text| text.starts_with("status 200\n"))
        });
        clients.assert_undisturbed();
    }

    cluster.roll_back_to(&first);
    wait_until("the first settings", || all_use(None) && is_closed(queue));
    clients.assert_undisturbed();
}

#[test]
fn a_site_changes_from_nodes_to_files_and_back() {
    let cluster = SharingPeers::start(&[WEB, WEB]);
    let web = cluster.peers[1].listener("web");
    let db = ports::free();
    let site = tcp_port("db", db) + "[[site]]\nhost = 'test'\n";

    let first = cluster.apply(&format!("{site}{}", cluster.nodes()));
    wait_until("the port", || is_served(db));
    let mut clients = WatchingClients::start(web, &[db, web]);

    cluster.apply(&format!("{site}files = {:?}", cluster.path("www/docs")));
    for peer in &cluster.peers {
        wait_until("the file", || {
            RawClient::connect(peer.listener("web")).get("/").text() == "file\n"
        });
    }
    clients.assert_undisturbed();

    cluster.roll_back_to(&first);
    wait_until("the node", || is_served(web));
    clients.assert_undisturbed();
}

#[test]
fn a_pool_is_renamed_together_with_its_listener() {
    let cluster = SharingPeers::start(&[WEB, WEB]);
    let shop = ports::free();
    let catalog = |pool: &str| {
        cluster.pool(pool) + &shared_port("shop", shop, "p2").replace("app", pool) + "health_path = '/state'\n"
    };
    let uses = |pool: &str| {
        RawClient::connect(shop)
            .get("/state")
            .text()
            .contains(&format!(r#""pool":"{pool}""#))
    };

    let first = cluster.apply(&catalog("blue"));
    wait_until("the port", || is_served(shop));
    let mut clients = WatchingClients::start(shop, &[cluster.peers[1].listener("web")]);

    cluster.apply(&catalog("green"));
    wait_until("the new name", || uses("green"));
    clients.assert_undisturbed();

    cluster.roll_back_to(&first);
    wait_until("the old name", || uses("blue"));
    clients.assert_undisturbed();
}
