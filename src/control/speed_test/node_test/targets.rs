//! Addresses of the targets of a speed test: resolves their host names, and selects those to which the test may
//! connect.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use evenkeel_core::model::{Host, NodeAddress};
use evenkeel_core::sys::NameResolver;
use tokio::task::JoinSet;

use super::context::NodeTestContext;
use crate::speed_test::address::AddressOrigin;

/// Resolved addresses of the targets of a speed test. Each name is resolved once, and all connections of the test use
/// the addresses found then.
pub(super) struct ResolvedTargets<'m> {
    pub(super) context: &'m NodeTestContext,
    pub(super) names: NameResolver,
    pub(super) addresses: HashMap<Host, Result<Vec<IpAddr>, String>>,
}

impl ResolvedTargets<'_> {
    /// Resolves the names of all hosts concurrently, and stores the addresses or the error of each host.
    pub(super) async fn resolve_hosts(&mut self, hosts: impl Iterator<Item = Host>) {
        let mut resolving = JoinSet::new();
        for host in hosts {
            if self.addresses.contains_key(&host) {
                continue;
            }

            let name = match host.clone() {
                Host::Name(name) => name,
                Host::Ip(ip) => {
                    self.addresses.insert(host, Ok(vec![ip]));
                    continue;
                }
            };

            // A name keeps this error until the result of its lookup replaces it below.
            let unresolved = Err("its host name was not resolved".to_owned());
            self.addresses.insert(host, unresolved);
            let names = self.names.clone();
            resolving.spawn(async move {
                let resolved = names.resolve(&name).await;
                let addresses = resolved
                    .map(|answer| answer.addresses)
                    .map_err(|error| error.to_string());
                (Host::Name(name), addresses)
            });
        }

        while let Some(Ok((host, resolved))) = resolving.join_next().await {
            self.addresses.insert(host, resolved);
        }
    }

    /// Returns the first address of a target to which the speed test may connect.
    pub(super) fn allowed_address(&self, target: &NodeAddress) -> Result<SocketAddr, String> {
        let purpose = AddressOrigin::from_host(&target.host);
        let mut refused = "its host name was not resolved".to_owned();
        let Some(resolved) = self.addresses.get(&target.host) else {
            return Err(refused);
        };

        for ip in resolved.as_ref().map_err(String::clone)? {
            let address = SocketAddr::new(*ip, target.port);
            match self.context.check_address(address, purpose) {
                Ok(()) => return Ok(address),
                Err(why) => refused = why,
            }
        }
        Err(refused)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use evenkeel_cluster::catalog::AppliedCatalog;
    use evenkeel_cluster::state::StateCell;
    use evenkeel_core::model::Member;
    use evenkeel_core::tls::{ClientConfigs, NodeTls};
    use evenkeel_testing::start_name_server;

    use super::*;
    use crate::speed_test::address::AllowedTargets;
    use crate::speed_test::node_test::ContainerMeasurer;

    fn test_context(allowed: AllowedTargets) -> NodeTestContext {
        let tls = NodeTls::from(ClientConfigs::trusting([]).unwrap());
        let inside: Arc<ContainerMeasurer> =
            Arc::new(|_, _| Box::pin(async { Err("there is no container".to_owned()) }));
        let own = Member {
            id: "ams-1".parse().unwrap(),
            region: "eu".parse().unwrap(),
        };
        let guard = StateCell::new(own, AppliedCatalog::default()).load().connection_guard();
        NodeTestContext {
            tls: Arc::new(tls),
            guard,
            allowed: Arc::new(allowed),
            own: Vec::new(),
            inside,
        }
    }

    #[tokio::test]
    async fn a_resolved_name_keeps_the_address_that_was_checked() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let addresses = Arc::new(Mutex::new(vec![ip("203.0.113.7")]));
        let context = test_context(AllowedTargets::default());
        let names = NameResolver::with_name_servers(&[start_name_server(Arc::clone(&addresses), 0).await]);
        let target: NodeAddress = "http://speed.example".parse().unwrap();
        let mut targets = ResolvedTargets {
            context: &context,
            names: names.clone(),
            addresses: HashMap::new(),
        };
        targets.resolve_hosts([target.host.clone()].into_iter()).await;
        assert_eq!(targets.allowed_address(&target), Ok("203.0.113.7:80".parse().unwrap()));
        *addresses.lock().unwrap() = vec![ip("127.0.0.1")];
        targets.resolve_hosts([target.host.clone()].into_iter()).await;
        assert_eq!(
            targets.allowed_address(&target),
            Ok("203.0.113.7:80".parse().unwrap()),
            "a resolved name is not resolved again"
        );

        for (address, reason) in [
            ("127.0.0.1", "loopback"),
            ("10.0.0.1", "with a public name"),
            ("fd00:ec2::254", "cloud"),
        ] {
            *addresses.lock().unwrap() = vec![ip(address)];
            let mut targets = ResolvedTargets {
                context: &context,
                names: names.clone(),
                addresses: HashMap::new(),
            };
            targets.resolve_hosts([target.host.clone()].into_iter()).await;
            let error = targets.allowed_address(&target).unwrap_err();
            assert!(error.contains(reason), "{address}: {error}");
        }
        // The first allowed address of a name is used.
        *addresses.lock().unwrap() = vec![ip("127.0.0.1"), ip("203.0.113.9")];
        let mut targets = ResolvedTargets {
            context: &context,
            names,
            addresses: HashMap::new(),
        };
        targets.resolve_hosts([target.host.clone()].into_iter()).await;
        assert_eq!(targets.allowed_address(&target), Ok("203.0.113.9:80".parse().unwrap()));
    }
}
