//! A container that the Docker driver of the release has started in the default network of the engine.

use std::sync::OnceLock;
use std::time::Duration;

use cluster_tests::docker::Engine;
use cluster_tests::wait::wait_for;

use super::{Case, Cluster, Machine};

/// A busy machine starts containers slowly.
const PLAN_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Containers {
    engine: Engine,
    /// The names of nodes begin with that of their pool, and other tests use the same engine.
    pool: String,
    /// The id of the node, and that of its container.
    first: OnceLock<(String, String)>,
}

impl Containers {
    pub(super) fn start() -> Self {
        Self {
            engine: Engine::here(),
            pool: format!("apps{}", std::process::id()),
            first: OnceLock::new(),
        }
    }

    /// Returns the node of the pool and its running container, once no plan is under way.
    fn find_running(&self, cluster: &Cluster) -> Option<(String, String)> {
        let peer = &cluster.peers[0];
        let nodes = peer.json(&format!("/api/v1/nodes?pool={}", self.pool));
        let node = nodes["items"][0]["id"].as_str()?;
        let mut containers = self.engine.containers(node).into_iter();
        let running = containers.find(|container| container.state == "running")?;

        let is_settled = peer.json("/api/v1/failover")["plans"].as_array()?.is_empty();
        is_settled.then(|| (node.to_owned(), running.id))
    }

    fn network_of(&self, container: &str) -> String {
        let details = self.engine.inspect(container);
        let networks = details["NetworkSettings"]["Networks"].as_object().expect("networks");
        networks.keys().cloned().collect()
    }
}

impl Case for Containers {
    fn settings(&self, _: &Machine) -> String {
        format!(
            "
            [[driver]]
            name = 'apps'
            type = 'docker'
            image = {:?}
            port = 8000
            stop_timeout = '1s'
            command = ['--name', '{{node}}', '--listen', '0.0.0.0:8000']
            ",
            self.engine.image()
        )
    }

    fn catalog(&self, _: &[Machine]) -> String {
        let pool = &self.pool;
        format!(
            "
            [[server]]
            id = 'host-a'
            region = 'default'
            address = '127.0.0.1'

            [[server]]
            id = 'host-b'
            region = 'default'
            address = '127.0.0.2'

            [[pool]]
            name = '{pool}'
            health = {{ type = 'http', path = '/health', interval = '1s', timeout = '5s' }}
            failover = {{ driver = 'apps', down_for = '1s', cooldown = '0s' }}
            scaling = {{ driver = 'apps', regions = ['default'], max_nodes = 1 }}

            [[site]]
            host = 'apps.test'
            pool = '{pool}'
            "
        )
    }

    fn prepare(&self, cluster: &Cluster) {
        let (first, _) = wait_for("a container", PLAN_TIMEOUT, || self.find_running(cluster));
        assert_eq!(self.network_of(&first.1), "bridge");
        self.first.set(first).expect("there is one upgrade");
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        machine.get("apps.test/", "", 200).map(drop)
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        let first = self.first.get().expect("the case is prepared");
        assert_eq!(self.find_running(cluster).as_ref(), Some(first), "the container stays");

        self.engine.kill(&first.1);
        let ((_, next), _) = wait_for("the next container", PLAN_TIMEOUT, || self.find_running(cluster));
        let network = self.network_of(&next);
        assert!(network.starts_with(&format!("evenkeel.{}.", self.pool)), "{network}");
        for machine in &cluster.machines {
            wait_for("the new address", PLAN_TIMEOUT, || self.send_permitted(machine).ok());
        }
    }
}
