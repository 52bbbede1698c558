//! Finds the servers that may have a PostgreSQL session.
//!
//! When the host name of a node leads to other servers, the sessions at the earlier ones continue, but the view has
//! only the new addresses. So each node has a list of the servers to which this peer has open connections.

use std::net::SocketAddr;
use std::sync::Arc;

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::model::Verdict;
use evenkeel_core::view::{NodeView, PoolView};

/// Keeps a server in the list of its node while a connection to it is open.
pub(crate) struct ServerConnection {
    live: Arc<NodeActivity>,
    server: SocketAddr,
}

impl ServerConnection {
    /// Adds an open connection to this server of a node. Returns `None` for a node with a literal address, which always
    /// is the same server.
    pub(crate) fn open(node: &NodeView, server: SocketAddr) -> Option<Self> {
        if node.settings().address.literal().is_some() {
            return None;
        }
        let live = Arc::clone(&node.live);
        *live.connected_servers().entry(server).or_default() += 1;
        Some(Self { live, server })
    }
}

impl Drop for ServerConnection {
    fn drop(&mut self) {
        let mut servers = self.live.connected_servers();
        if let Some(count) = servers.get_mut(&self.server) {
            *count -= 1;
            if *count == 0 {
                servers.remove(&self.server);
            }
        }
    }
}

/// Returns all servers of a pool that may have a session: the current ones, and earlier ones to which this peer still
/// has connections.
pub(super) fn find_session_servers(pool: &PoolView) -> Vec<Arc<NodeView>> {
    let is_current = |address: &SocketAddr| pool.instances.iter().any(|machine| machine.addresses.contains(address));
    let mut servers: Vec<Arc<NodeView>> = pool
        .instances
        .iter()
        .filter(|machine| !machine.addresses.is_empty())
        .map(Arc::clone)
        .collect();

    for node in pool.instances.with_nodes() {
        let connected: Vec<SocketAddr> = node.live.connected_servers().keys().copied().collect();
        for address in connected.into_iter().filter(|address| !is_current(address)) {
            let mut former_server = NodeView::clone(node);
            former_server.addresses = vec![address];
            // Health checks of this server have ended.
            former_server.state.verdict = Verdict::Unknown;
            servers.push(Arc::new(former_server));
        }
    }
    servers
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use evenkeel_core::model::{Catalog, Instance, Member, Members, Node, NodeKey, Pool, RegionName};
    use evenkeel_core::sys;
    use evenkeel_core::view::{Event, View, ViewChanges, first_view};

    use super::*;

    fn server(last: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, last], 5432))
    }

    /// Returns the view after the host name of the node `db` has begun to lead to these servers.
    fn after_dns_change(view: &View, servers: &[u8]) -> View {
        let node = NodeKey::of(&"db".parse().unwrap(), &"db.internal:5432".parse().unwrap());
        let event = match *servers {
            [single] => Event::Resolved {
                node,
                addresses: vec![server(single)],
            },
            _ => {
                let instance = |last: &u8| Instance {
                    addresses: vec![server(*last)],
                    rank: None,
                };
                Event::Instances {
                    node,
                    instances: servers.iter().map(instance).collect(),
                }
            }
        };
        let mut changes = ViewChanges::default();
        changes.add(view, event);
        view.with_changes(changes, sys::now())
    }

    /// Returns the last bytes of the addresses of all servers that get a cancel request.
    fn found(view: &View) -> Vec<u8> {
        let servers = find_session_servers(view.pools().next().unwrap());
        let last = |address: &SocketAddr| match address.ip() {
            IpAddr::V4(ip) => ip.octets()[3],
            IpAddr::V6(_) => 0,
        };
        let mut found: Vec<u8> = servers
            .iter()
            .flat_map(|server| server.addresses.iter().map(last))
            .collect();
        found.sort_unstable();
        found
    }

    #[test]
    fn a_server_that_has_left_dns_is_found_while_it_has_connections() {
        let mut pool = Pool::new("db".parse().unwrap());
        pool.nodes = vec![Node::new("db".parse().unwrap(), "db.internal:5432".parse().unwrap())];
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let start = first_view(
            &Catalog::new(vec![pool]).unwrap(),
            Arc::new(Members::alone(own)),
            sys::now(),
        );
        for (before, after) in [
            (&[1][..], &[2][..]),
            (&[1], &[2, 3]),
            (&[1, 2], &[2, 3]),
            (&[1, 2], &[2]),
        ] {
            let view = after_dns_change(&start, before);
            assert_eq!(found(&view), before);
            let pool = view.pools().next().unwrap();
            let node = pool
                .instances
                .iter()
                .find(|machine| machine.addresses == [server(1)])
                .unwrap();
            let connections = [(); 2].map(|()| ServerConnection::open(node, server(1)).unwrap());
            assert_eq!(found(&view), before, "the server is current");

            let view = after_dns_change(&view, after);
            assert_eq!(found(&view), [&[1][..], after].concat(), "{before:?} {after:?}");
            let [first, second] = connections;
            drop(first);
            assert_eq!(found(&view), [&[1][..], after].concat(), "{before:?} {after:?}");
            drop(second);
            assert_eq!(found(&view), after, "{before:?} {after:?}");
        }
    }

    #[test]
    fn connections_to_literal_addresses_are_not_listed() {
        let mut pool = Pool::new("db".parse().unwrap());
        pool.nodes = vec![Node::new("db".parse().unwrap(), "192.0.2.1:5432".parse().unwrap())];
        let own = Member {
            id: "own".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = first_view(
            &Catalog::new(vec![pool]).unwrap(),
            Arc::new(Members::alone(own)),
            sys::now(),
        );
        assert!(ServerConnection::open(&view.pools().next().unwrap().nodes[0], server(1)).is_none());
        assert_eq!(found(&view), [1]);
    }
}
