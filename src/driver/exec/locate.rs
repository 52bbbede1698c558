//! The addresses of the nodes that a command runs. The driver calls the command with `{"action": "locate"}` at a fixed
//! interval, because nothing else reports when nodes get other addresses, as after a restart of their machine.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::LOCATED_CONTAINERS_MAX;
use evenkeel_core::model::{NodeAddress, NodeId, sanitize_line};
use evenkeel_core::sys;
use evenkeel_core::sys::command::{CommandResult, Program};
use serde::Deserialize;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{describe_failure, describe_reported_error};
use crate::effect::{EffectError, NodeUsage};
use crate::fence::remove_secrets;
use crate::location::{ContainerAddresses, ContainerLocation};

/// Time between two runs of the command.
const INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between two runs, even if nodes may have moved.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum run time of the command. If the timeout of the driver is shorter, that one applies.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// Time for which a former address of a node is remembered. Another node usually gets it next.
const FORMER_ADDRESS_LIFETIME: Duration = Duration::from_secs(60);
/// The standard input of the command.
const INPUT: &[u8] = b"{\"action\":\"locate\"}";

type NodeAddresses = BTreeMap<NodeId, SocketAddr>;

/// Locates the nodes of a command.
#[derive(Debug, Default)]
pub(super) struct Locator {
    /// The last result; `None` until the first run has ended.
    latest: Mutex<Option<Result<NodeAddresses, String>>>,
    /// Notified when addresses may have changed.
    changed: Notify,
}

/// The output of the command. Unknown fields are rejected, because a misspelled `nodes` would stop requests to all
/// nodes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with nodes or error")]
struct LocateOutput {
    nodes: Option<BTreeMap<NodeId, String>>,
    error: Option<String>,
}

/// The nodes of a command, with their current and recent addresses.
#[derive(Debug, Default)]
struct LocatedNodes(BTreeMap<NodeId, LocatedNode>);

#[derive(Debug, Default)]
struct LocatedNode {
    /// Current address; `None` if the command no longer lists the node.
    address: Option<SocketAddr>,
    /// Former addresses, each with the time at which the node was first missing there.
    former_addresses: Vec<(SocketAddr, Instant)>,
}

impl Locator {
    /// Locates the nodes soon, because their addresses may have changed.
    pub(super) fn locate_soon(&self) {
        self.changed.notify_one();
    }

    /// Publishes the locations of nodes while the future is polled.
    pub(super) async fn watch_nodes(
        &self,
        program: &Program,
        publish: &(dyn Fn(Vec<ContainerLocation>) + Send + Sync),
    ) {
        let program = Program {
            timeout: program.timeout.min(TIMEOUT_MAX),
            ..program.clone()
        };
        let mut located = LocatedNodes::default();
        let mut last_success_at = None;
        let mut has_previous_run_failed = false;

        loop {
            let run_began_at = sys::now();
            let outcome = run_locate_command(&program)
                .await
                .map_err(|why| describe_locate_error(&program, &why));

            match &outcome {
                Ok(nodes) => {
                    located.apply_addresses(nodes, sys::now());
                    last_success_at = Some(run_began_at);
                }
                Err(error) if !has_previous_run_failed => {
                    tracing::warn!(%error, "Cannot locate the nodes of a driver; until then, it moves and starts none");
                }
                Err(error) => tracing::debug!(%error, "Still cannot locate the nodes of a driver"),
            }

            has_previous_run_failed = outcome.is_err();
            publish(located.list_locations(outcome.is_ok(), last_success_at));
            *sys::lock(&self.latest) = Some(outcome);

            // Both a notification and the end of the interval start the next run.
            sleep(PAUSE_MIN).await;
            let _ = timeout(INTERVAL - PAUSE_MIN, self.changed.notified()).await;
        }
    }

    /// Returns the nodes that were located last.
    pub(super) fn latest_nodes(&self) -> Result<Vec<NodeUsage>, EffectError> {
        let latest = sys::lock(&self.latest);
        let nodes = match &*latest {
            None => return Ok(Vec::new()),
            Some(Err(why)) => return Err(EffectError::new(why.clone())),
            Some(Ok(nodes)) => nodes,
        };
        let usage = nodes.iter().map(|(node, address)| NodeUsage {
            node: node.clone(),
            cpu_percent: None,
            memory_mb: None,
            is_healthy: None,
            location: Some(addresses_with_only(*address)),
        });
        Ok(usage.collect())
    }
}

/// Returns the message for a failed run, without the values of the command's environment, which may be secrets.
fn describe_locate_error(program: &Program, why: &str) -> String {
    let path = program.command.first().map_or("", String::as_str);
    let message = format!("command {path}, called to locate nodes: {why}");
    let secrets: Vec<String> = program.environment.values().cloned().collect();
    sanitize_line(&remove_secrets(&message, &secrets))
}

/// Runs the command once.
async fn run_locate_command(program: &Program) -> Result<NodeAddresses, String> {
    parse_nodes(&program.run_with(INPUT.to_vec(), &[]).await?)
}

/// Returns the address of each node from the output of the locate command, or the reason why the output is unusable.
fn parse_nodes(ended: &CommandResult) -> Result<NodeAddresses, String> {
    let output = serde_json::from_slice::<LocateOutput>(ended.stdout.trim_ascii());
    if !ended.status.success() {
        return Err(describe_failure(ended, output.ok().and_then(|output| output.error)));
    }

    let LocateOutput { nodes, error } =
        output.map_err(|error| format!("it succeeded, but its output is not the expected JSON: {error}"))?;
    if let Some(error) = error {
        return Err(describe_reported_error(error));
    }

    let nodes = nodes.ok_or("it succeeded, but its output has no `nodes`")?;
    if nodes.len() > LOCATED_CONTAINERS_MAX {
        return Err(format!(
            "it printed {} nodes; the maximum is {LOCATED_CONTAINERS_MAX}",
            nodes.len()
        ));
    }

    // The address is the key, to detect two nodes at the same address.
    let mut by_address: BTreeMap<SocketAddr, NodeId> = BTreeMap::new();
    for (node, text) in nodes {
        let address = parse_node_address(&node, &text)?;
        if let Some(other) = by_address.insert(address, node.clone()) {
            return Err(format!("it printed the address {address} for both {other} and {node}"));
        }
    }
    Ok(by_address.into_iter().map(|(address, node)| (node, address)).collect())
}

/// Parses the address that the command printed for `node`. It must be a specific IP address with a port.
fn parse_node_address(node: &NodeId, text: &str) -> Result<SocketAddr, String> {
    let address: NodeAddress = text
        .parse()
        .map_err(|error| format!("it printed an invalid address for node {node}: {error}"))?;
    // Host names are rejected: DNS may still return the node's old address, or the address of another node.
    let address = address.literal().ok_or_else(|| {
        format!("it printed the host name {text:?} for node {node}; it must print the current IP address")
    })?;
    if address.ip().is_unspecified() || address.port() == 0 {
        return Err(format!(
            "it printed {address} for node {node}, at which nobody can reach the node"
        ));
    }
    Ok(address)
}

/// Returns the location of a node that is reachable at a single address.
fn addresses_with_only(address: SocketAddr) -> ContainerAddresses {
    ContainerAddresses {
        networks: Vec::new(),
        published: vec![address],
    }
}

impl LocatedNodes {
    /// Sets each node to the address that the command printed, or to none. An address that a node has left is
    /// remembered for [`FORMER_ADDRESS_LIFETIME`]. A node without current or former addresses is forgotten.
    fn apply_addresses(&mut self, printed: &NodeAddresses, now: Instant) {
        for node in printed.keys() {
            self.0.entry(node.clone()).or_default();
        }

        for (id, node) in &mut self.0 {
            let address = printed.get(id).copied();
            if let Some(former) = node.address
                && node.address != address
            {
                node.former_addresses.push((former, now));
            }
            node.address = address;
            node.former_addresses.retain(|(former, left_at)| {
                address != Some(*former) && now.saturating_duration_since(*left_at) < FORMER_ADDRESS_LIFETIME
            });
        }

        self.0
            .retain(|_, node| node.address.is_some() || !node.former_addresses.is_empty());
    }

    /// Returns the locations of all nodes. `is_current`: the last run of the command succeeded. `located_at`: the time
    /// at which the last successful run began.
    fn list_locations(&self, is_current: bool, located_at: Option<Instant>) -> Vec<ContainerLocation> {
        let locations = self.0.iter().map(|(id, node)| ContainerLocation {
            node: id.clone(),
            location: node.address.map(addresses_with_only).unwrap_or_default(),
            before: node
                .former_addresses
                .iter()
                .map(|(address, _)| addresses_with_only(*address))
                .collect(),
            shares_network: false,
            is_current,
            located_at,
        });
        locations.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;
    use crate::location::{ContainerLocations, ContainerPresence};

    fn addresses(nodes: &[(&str, &str)]) -> NodeAddresses {
        nodes
            .iter()
            .map(|(node, address)| (node.parse().unwrap(), address.parse().unwrap()))
            .collect()
    }

    fn parse(code: i32, stdout: &str) -> Result<NodeAddresses, String> {
        let status = ExitStatus::from_raw(code << 8);
        parse_nodes(&CommandResult {
            status,
            stdout: stdout.into(),
            stderr: b"no access\n".to_vec(),
        })
    }

    #[test]
    fn the_output_needs_one_ip_address_for_each_node() {
        let expected = addresses(&[("us-1", "10.0.1.10:3128"), ("us-2", "[fd00::2]:3128")]);
        let printed = r#"{"nodes": {"us-1": "10.0.1.10:3128", "us-2": "http://[fd00::2]:3128"}}"#;
        assert_eq!(parse(0, printed), Ok(expected));
        assert_eq!(parse(0, r#"{"nodes": {}}"#), Ok(NodeAddresses::new()));
        for (code, stdout, expected) in [
            (0, "", "not the expected JSON"),
            (0, "{}", "no `nodes`"),
            (0, r#"{"node": {}}"#, "unknown field"),
            (0, r#"{"nodes": {"us 1": "10.0.1.10:3128"}}"#, "not the expected JSON"),
            (
                0,
                r#"{"nodes": {"us-1": "10.0.1.10"}}"#,
                "invalid address for node us-1",
            ),
            (
                0,
                r#"{"nodes": {"us-1": "vpn.example:3128"}}"#,
                "must print the current IP address",
            ),
            (
                0,
                r#"{"nodes": {"a": "10.0.1.10:1", "b": "10.0.1.10:1"}}"#,
                "10.0.1.10:1 for both a and b",
            ),
            (
                0,
                r#"{"nodes": {"us-1": "0.0.0.0:3128"}}"#,
                "0.0.0.0:3128 for node us-1",
            ),
            (0, r#"{"error": "no VPN"}"#, "no VPN"),
            (3, r#"{"error": "no VPN"}"#, "exit status: 3: no VPN"),
            (3, r#"{"nodes": {}}"#, "exit status: 3: no access"),
        ] {
            let error = parse(code, stdout).unwrap_err();
            assert!(error.contains(expected), "{stdout}: {error}");
        }
        let many: Vec<String> = (0..=LOCATED_CONTAINERS_MAX)
            .map(|n| format!("\"n{n}\": \"10.0.0.1:80\""))
            .collect();
        let error = parse(0, &format!("{{\"nodes\": {{{}}}}}", many.join(","))).unwrap_err();
        assert!(error.contains("it printed 1001 nodes"), "{error}");
    }

    #[test]
    fn a_former_address_is_remembered_for_a_minute() {
        let (mut nodes, start) = (LocatedNodes::default(), sys::now());
        let presence = |nodes: &LocatedNodes, node: &str, address: &str| {
            let locations: ContainerLocations = nodes.list_locations(true, None).into_iter().collect();
            locations.node_presence(&node.parse().unwrap(), address.parse().unwrap())
        };
        let (here, gone) = (Some(ContainerPresence::Here), Some(ContainerPresence::Gone));
        nodes.apply_addresses(&addresses(&[("fr", "10.0.0.1:80"), ("de", "10.0.0.2:80")]), start);
        assert_eq!(
            (
                presence(&nodes, "fr", "10.0.0.1:80"),
                presence(&nodes, "fr", "10.0.0.2:80")
            ),
            (here, gone)
        );

        nodes.apply_addresses(&addresses(&[("fr", "10.0.0.2:80")]), start + INTERVAL);
        assert_eq!(
            (
                presence(&nodes, "fr", "10.0.0.1:80"),
                presence(&nodes, "fr", "10.0.0.2:80")
            ),
            (gone, here)
        );
        assert_eq!(presence(&nodes, "de", "10.0.0.2:80"), gone, "the node has stopped");
        assert!(
            nodes
                .list_locations(false, None)
                .iter()
                .all(|location| !location.is_current)
        );

        nodes.apply_addresses(
            &addresses(&[("fr", "10.0.0.2:80")]),
            start + INTERVAL + FORMER_ADDRESS_LIFETIME,
        );
        assert_eq!(presence(&nodes, "fr", "10.0.0.1:80"), None);
        assert_eq!(nodes.0.len(), 1, "a node that stopped long ago is forgotten");
    }
}
