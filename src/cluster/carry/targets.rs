//! Decides to which nodes and addresses this peer carries the connections of others. Only its own settings file
//! permits any, so that whoever writes the catalog opens no network. Pure.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Component, PathBuf};
use std::sync::Arc;

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::model::{Cidr, Host, Node, NodeKey, NodeScope};
use evenkeel_core::settings::{Text, ValueError, quote};
use evenkeel_core::view::{NodeView, PoolView, View};

use crate::catalog::Discovered;

/// Ranges that lead to this machine or to the metadata service of its cloud, each with its prefix length.
const SPECIAL: [(IpAddr, u8); 6] = [
    (IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 8),
    (IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 8),
    (IpAddr::V4(std::net::Ipv4Addr::new(169, 254, 0, 0)), 16),
    (IpAddr::V6(std::net::Ipv6Addr::LOCALHOST), 128),
    (IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED), 128),
    (IpAddr::V6(std::net::Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
];

/// An entry of `carry_to`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum CarryRule {
    /// A range of addresses.
    Range(Cidr),
    /// A Unix socket, or a folder with sockets.
    Socket(PathBuf),
}

impl CarryRule {
    /// Setting type for an entry of `carry_to`.
    pub const SETTING: Text<Self> = Text::new(
        "IP addresses, ranges such as \"10.3.0.0/16\", or sockets and their folders: \"unix:/run/apps\"",
        |text| match text.strip_prefix("unix:").filter(|path| path.starts_with('/')) {
            Some(path) => Ok(Self::Socket(path.into())),
            None => text.parse().map(Self::Range).map_err(|_| {
                let hint = "write the range that has the addresses of the nodes, without a host name or a port";
                ValueError::new("it is neither an IP address, nor a range, nor a socket").with_hint(hint)
            }),
        },
        |rule| match rule {
            Self::Range(range) => quote(range),
            Self::Socket(path) => quote(&format!("unix:{}", path.display())),
        },
    );

    /// Returns whether the rule permits a connection to a host at this address. A range includes special addresses only
    /// if it has no others.
    pub(super) fn permits(&self, host: &Host, ip: IpAddr) -> bool {
        match (self, host.socket_path()) {
            (Self::Socket(permitted), Some(path)) => {
                path.starts_with(permitted) && !path.components().any(|part| part == Component::ParentDir)
            }
            (Self::Range(range), None) => {
                let special = SPECIAL.iter().filter_map(|(network, bits)| Cidr::new(*network, *bits));
                let mut wider_than = special.filter(|special| range.prefix_bits() < special.prefix_bits());
                range.contains(ip) && !wider_than.any(|special| special.contains(ip))
            }
            _ => false,
        }
    }
}

/// A node to which this peer carries connections.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) host: Host,
    /// The permitted addresses, in the order in which they are tried.
    pub(super) addresses: Vec<SocketAddr>,
    /// True if the addresses are several machines, which take turns.
    pub(super) takes_turns: bool,
    /// False if the checks of this peer do not reach the node, so that other carriers are better.
    pub(super) works: bool,
    pub(super) live: Arc<NodeActivity>,
}

/// The nodes to which this peer carries connections.
pub(super) type Targets = HashMap<NodeKey, Target>;

/// Returns the nodes of the own private region that `rules` permit, the own discovered nodes that ask for it, and the
/// services of the own program.
pub(super) fn find_targets(view: &View, rules: &[CarryRule], discovered: &Discovered) -> Targets {
    // A move in the catalog could give a discovered node another address.
    let own = NodeScope::Peer(view.members().own().id.clone());
    let is_on_duty = view.members().is_on_duty(&view.members().own().id);
    let is_offered = |node: &Node| node.scope == own || (is_on_duty && discovered.own_services.contains(&node.id));
    let listed = discovered.nodes.iter().filter(|(_, node)| is_offered(node));
    let listed: HashMap<_, _> = listed.map(|(_, node)| (&node.id, &node.address)).collect();
    let permits = |node: &Node, address: &SocketAddr| {
        let has_rule = || rules.iter().any(|rule| rule.permits(&node.address.host, address.ip()));
        listed.get(&node.id) == Some(&&node.address) || (node.scope != own && is_on_duty && has_rule())
    };
    let is_reached_here_alone =
        |node: &Node| node.scope == own || node.scope == NodeScope::Region && node.region.is_some();
    let mut targets = Targets::new();
    for pool in view.pools() {
        for node in pool.nodes.iter().filter(|node| !node.node.is_carried && is_reached_here_alone(&node.node)) {
            let machines = best_machines(pool, node);
            let addresses = machines.iter().flat_map(|machine| &machine.addresses);
            let target = Target {
                host: node.node.address.host.clone(),
                addresses: addresses.filter(|address| permits(&node.node, address)).copied().collect(),
                takes_turns: machines.len() > 1,
                works: node.may_work(),
                live: Arc::clone(&node.live),
            };
            targets.extend((!target.addresses.is_empty()).then_some((node.key, target)));
        }
    }
    targets
}

/// Returns the machines of a node that get its connections. The entry does not know those behind a host name, so a
/// PostgreSQL primary among them gets all.
fn best_machines<'v>(pool: &'v PoolView, node: &'v NodeView) -> Vec<&'v NodeView> {
    let is_primary = |machine: &NodeView| pool.primary().is_some_and(|primary| primary.key == machine.key);
    let order = |machine: &NodeView| (!is_primary(machine), machine.rank());
    let best = pool.instances.of(node).map(order).min();
    pool.instances.of(node).filter(|machine| Some(order(machine)) == best).collect()
}
