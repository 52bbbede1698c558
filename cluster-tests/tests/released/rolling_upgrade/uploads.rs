//! Large uploads without a length, which the release passes on without one.

use cluster_tests::node::TestNode;

use super::cluster::send;
use super::{Case, Cluster, Machine};

/// More than a peer buffers in memory.
const BYTES: usize = 1_500_000;

pub(super) struct Uploads(TestNode);

impl Uploads {
    pub(super) fn start() -> Self {
        Self(TestNode::start("drive"))
    }

    /// Returns the `Content-Length` with which the node gets an upload. Nobody else may send requests meanwhile.
    fn length_at_node(&self, machine: &Machine) -> Option<usize> {
        self.send_permitted(machine).expect("an upload");
        let request = self.0.seen().requests.pop_back().expect("a request");
        request.field("content-length")?.parse().ok()
    }
}

impl Case for Uploads {
    fn catalog(&self, _: &[Machine]) -> String {
        format!("[[site]]\nhost = 'drive.test'\nnodes = ['{}']\n", self.0.address())
    }

    fn prepare(&self, cluster: &Cluster) {
        let length = self.length_at_node(&cluster.machines[0]);
        assert_eq!(length, None, "the release has the fault");
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        let head = "PUT /digest HTTP/1.1\r\nHost: drive.test\r\nTransfer-Encoding: chunked\r\n";
        let request = format!("{head}\r\n{BYTES:x}\r\n{}\r\n0\r\n\r\n", "u".repeat(BYTES));
        let digest = send(machine.web, &request, 200)?.text();
        if !digest.starts_with(&format!("{BYTES} ")) {
            return Err(format!("an upload has arrived as {digest}"));
        }
        Ok(())
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        for machine in &cluster.machines {
            assert_eq!(self.length_at_node(machine), Some(BYTES));
        }
    }
}
