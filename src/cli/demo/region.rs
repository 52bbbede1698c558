//! The regions of the demo, and the catalog that describes them.

use std::io;

use serde_json::{Value, json};

use super::server::{SampleServer, ServerProfile};

/// A region with one node and two servers. A node never leaves its region, so each region needs its own spare.
pub(super) struct DemoRegion {
    pub(super) name: &'static str,
    pub(super) node: &'static str,
    /// The first server of the node, and the spare.
    pub(super) servers: Vec<SampleServer>,
}

impl DemoRegion {
    pub(super) fn has_killed_server(&self) -> bool {
        !self.servers.iter().all(SampleServer::is_running)
    }

    pub(super) fn has_running_server(&self) -> bool {
        self.servers.iter().any(SampleServer::is_running)
    }
}

/// Starts the servers of all regions.
pub(super) async fn start_regions() -> io::Result<Vec<DemoRegion>> {
    // All speeds are well above 10 Mbit/s, below which the alert `speed` begins.
    let layout = [
        ("eu", "web-1", [("eu-1", 100), ("eu-2", 80)]),
        ("us", "web-2", [("us-1", 50), ("us-2", 60)]),
        ("asia", "web-3", [("asia-1", 20), ("asia-2", 30)]),
    ];

    let mut regions = Vec::new();
    for (name, node, speeds) in layout {
        let mut servers = Vec::new();
        for (name, mbps) in speeds {
            servers.push(SampleServer::start_new(ServerProfile { name, node, mbps }).await?);
        }
        regions.push(DemoRegion { name, node, servers });
    }
    Ok(regions)
}

/// Returns the first catalog: one pool with the nodes of all regions. Its timers are short, so that changes are visible
/// within seconds.
pub(super) fn first_catalog(regions: &[DemoRegion]) -> Value {
    let mut servers = Vec::new();
    let mut nodes = Vec::new();
    for region in regions {
        for (position, server) in region.servers.iter().enumerate() {
            let address = server.address().to_string();
            servers.push(json!({"id": server.name(), "region": region.name, "address": address}));
            if position == 0 {
                nodes.push(
                    json!({"id": region.node, "region": region.name, "address": address, "server": server.name()}),
                );
            }
        }
    }

    json!({
        "failover": {"after": "3s", "stable": "2s", "step": "1s"},
        "server": servers,
        "pool": [{
            "name": "web",
            "region_strategy": "any",
            "slow_start": "5s",
            "health": {"type": "http", "path": "/health", "interval": "1s", "timeout": "1s", "rise": 1, "fall": 2},
            "failover": {"driver": "static", "cooldown": "0s", "moves_per_hour": 60, "verify_timeout": "10s"},
            "speed_test": {"every": "1m", "download": "/download/{bytes}"},
            "node": nodes,
        }],
    })
}
