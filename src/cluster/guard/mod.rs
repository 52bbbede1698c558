//! The guard before the connections that the catalog makes a peer open by itself: health checks, probes of failover,
//! and speed tests. Without it, whoever writes the catalog could send bytes to any machine in the peer's network.

mod rule;

use std::net::SocketAddr;
use std::sync::Arc;

use evenkeel_core::model::{Host, NodeScope, PeerId};
use evenkeel_core::sys;
pub use rule::CarryRule;

use crate::catalog::Discovered;

/// The addresses that the owner of a peer has opened to the cluster.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct CarryPolicy {
    /// The entries of `carry_to`.
    pub rules: Vec<CarryRule>,
    /// True if the rules also limit the peer's own checks.
    pub guards_checks: bool,
}

/// The error of a connection that `carry_to` does not permit.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{address} is not in carry_to of peer {peer}")]
pub struct NotPermittedError {
    address: String,
    peer: PeerId,
}

/// Decides about connections by the state of a peer at one moment.
#[derive(Clone, Debug)]
pub struct ConnectionGuard {
    pub(crate) own: PeerId,
    pub(crate) policy: Arc<CarryPolicy>,
    pub(crate) discovered: Arc<Discovered>,
}

impl ConnectionGuard {
    /// Returns true if `carry_to` limits the checks of this peer.
    pub fn is_active(&self) -> bool {
        self.policy.guards_checks
    }

    /// Checks that this peer may connect to a host at this address.
    pub fn check(&self, host: &Host, address: SocketAddr) -> Result<(), NotPermittedError> {
        let has_rule = || self.policy.rules.iter().any(|rule| rule.permits(host, address));
        if !self.is_active() || has_rule() || self.is_own_node(host, address) {
            return Ok(());
        }

        let address = match host.socket_path() {
            Some(path) => format!("unix:{}", path.display()),
            None => address.to_string(),
        };
        Err(NotPermittedError {
            address,
            peer: self.own.clone(),
        })
    }

    /// Returns true for the containers that this peer offers with `through_peer`, and for the services of its program.
    fn is_own_node(&self, host: &Host, address: SocketAddr) -> bool {
        for (_, node) in &self.discovered.nodes {
            if node.address.host != *host {
                continue;
            }

            let is_container = matches!(&node.scope, NodeScope::Peer(peer) if *peer == self.own);
            if !is_container && !self.discovered.own_services.contains(&node.id) {
                continue;
            }

            // A container may have another port for checks. Other ports of this machine belong to other programs.
            if node.address.port == address.port() || (is_container && !sys::is_local_address(address.ip())) {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::Node;

    use super::*;

    #[test]
    fn only_the_rules_and_the_own_containers_are_permitted() {
        let container = |id: &str, address: &str, peer: &str| {
            let mut node = Node::new(id.parse().unwrap(), address.parse().unwrap());
            node.scope = NodeScope::Peer(peer.parse().unwrap());
            ("web".parse().unwrap(), node)
        };
        let nodes = vec![
            container("own", "198.51.100.2:80", "attic"),
            container("published", "127.0.0.1:3000", "attic"),
            container("foreign", "198.51.100.3:80", "cellar"),
        ];
        let rules = vec![CarryRule::Ports("10.0.0.0/24".parse().unwrap(), 80..=81)];
        let guard = ConnectionGuard {
            own: "attic".parse().unwrap(),
            policy: Arc::new(CarryPolicy {
                rules,
                guards_checks: true,
            }),
            discovered: Arc::new(Discovered {
                nodes,
                ..Discovered::default()
            }),
        };

        for (address, is_permitted) in [
            ("10.0.0.9:81", true),
            ("10.0.0.9:22", false),
            ("10.0.1.9:80", false),
            ("198.51.100.2:80", true),
            ("198.51.100.2:9000", true),
            ("198.51.100.3:80", false),
            ("127.0.0.1:3000", true),
            ("127.0.0.1:6379", false),
        ] {
            let address: SocketAddr = address.parse().unwrap();
            assert_eq!(
                guard.check(&Host::Ip(address.ip()), address).is_ok(),
                is_permitted,
                "{address}"
            );
        }
    }
}
