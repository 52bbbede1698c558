//! A pool of PostgreSQL servers, in which the former primary still runs. The release has saved no timelines.

use std::net::SocketAddr;

use cluster_tests::ports;
use cluster_tests::postgres::Postgres;
use cluster_tests::wait::wait_until;

use super::cluster::PEERS;
use super::{Case, Cluster, Machine};

pub(super) struct Databases {
    former: Postgres,
    promoted: Postgres,
    ports: [SocketAddr; PEERS],
}

impl Databases {
    pub(super) fn start() -> Self {
        let former = Postgres::start();
        former.query(&["CREATE TABLE orders (peer int)"]);
        let promoted = former.replica();
        promoted.promote();
        Self {
            former,
            promoted,
            ports: [(); PEERS].map(|()| ports::free()),
        }
    }
}

impl Case for Databases {
    fn settings(&self, machine: &Machine) -> String {
        let listen = self.ports[machine.index];
        format!("[[listener]]\nname = 'db'\nlisten = '{listen}'\nprotocol = 'tcp'\npool = 'db'\nrole = 'writer'\n")
    }

    fn catalog(&self, _: &[Machine]) -> String {
        let [former, promoted] = [&self.former, &self.promoted].map(Postgres::address);
        format!(
            "
            [[pool]]
            name = 'db'
            health = {{ type = 'postgres', user = 'postgres' }}
            node = [{{ id = 'former', address = '{former}' }}, {{ id = 'promoted', address = '{promoted}' }}]
            "
        )
    }

    fn prepare(&self, cluster: &Cluster) {
        for peer in &cluster.peers {
            wait_until("the newer timeline", || {
                peer.json("/api/v1/nodes/promoted")["timeline"] == 2
            });
        }
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        let mut psql = self.former.client("psql", self.ports[machine.index]);
        let statement = format!("INSERT INTO orders VALUES ({})", machine.index);
        let output = psql.args(["--no-psqlrc", "--command", &statement]).output();

        let output = output.expect("psql runs");
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(())
    }

    fn expect_afterwards(&self, _: &mut Cluster) {
        let writers =
            [&self.former, &self.promoted].map(|server| server.query(&["SELECT count(DISTINCT peer) FROM orders"]));
        assert_eq!(writers, ["0".to_owned(), PEERS.to_string()]);
    }
}
