//! An API without users. With the release, every account of the machine changes it, and so does every client of a site
//! that has the API as its node.

use std::os::unix::process::CommandExt;
use std::process::Command;

use cluster_tests::need;

use super::{Case, Cluster, Machine};

const NOBODY: u32 = 65_534;
/// Index of the machine whose API is a node.
const PUBLISHED: usize = 2;

pub(super) struct OpenApi;

/// Sends a request to the API from another account, and returns the status.
fn status_for_nobody(machine: &Machine, method: &str, path: &str) -> String {
    need::root();
    let mut curl = Command::new(need::program("curl"));
    curl.args(["--silent", "--output", "/dev/null", "--write-out", "%{http_code}"]);
    curl.args(["--max-time", "20", "--request", method]);
    curl.arg(format!("http://{}{path}", machine.api));

    let output = curl.env_clear().uid(NOBODY).gid(NOBODY).output();
    String::from_utf8_lossy(&output.expect("curl runs").stdout).into_owned()
}

fn undrain_as_nobody(machine: &Machine) -> String {
    status_for_nobody(machine, "POST", "/api/v1/nodes/own-api/undrain")
}

impl Case for OpenApi {
    fn catalog(&self, machines: &[Machine]) -> String {
        format!(
            "
            [[pool]]
            name = 'status'
            health.type = 'none'
            node = [{{ id = 'own-api', address = '{}' }}]

            [[site]]
            host = 'localhost'
            pool = 'status'
            ",
            machines[PUBLISHED].api
        )
    }

    fn prepare(&self, cluster: &Cluster) {
        let machine = &cluster.machines[PUBLISHED];
        let published = machine.get("localhost/api/v1/nodes", "", 200);
        published.expect("the release has the fault");
        assert_eq!(undrain_as_nobody(machine), "200", "the release has the fault");
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        if machine.index == PUBLISHED {
            machine.get("localhost/metrics?short=true", "", 200)?;
        }
        Ok(())
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        let published = cluster.machines[PUBLISHED].get("localhost/api/v1/nodes", "", 403);
        published.expect("a refusal");
        for machine in &cluster.machines {
            assert_eq!(status_for_nobody(machine, "GET", "/api/v1/nodes"), "200");
            assert_eq!(undrain_as_nobody(machine), "403");
        }
    }
}
