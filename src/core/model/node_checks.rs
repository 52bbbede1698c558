//! The health checks of one node, which follow from those of its pool.

use std::sync::Arc;

use super::check::Check;
use super::check_kind::CheckKind;
use super::id::CheckName;
use super::node::Node;
use super::pool::Pool;

impl Pool {
    /// Returns the health checks of a node. The first one connects to the port to which requests are sent, and is used
    /// to verify the node after traffic has failed. If no critical check connects there, the list begins with an
    /// additional check that only connects, and only after such a failure.
    pub fn checks_of(&self, node: &Node) -> Vec<Arc<Check>> {
        let mut checks: Vec<Arc<Check>> = self.checks.iter().cloned().collect();
        if let Some(port) = node.check_port
            && let Some(first) = checks.first_mut()
        {
            *first = Arc::new(Check {
                port: Some(port),
                ..Check::clone(first)
            });
        }

        let uses_request_port = |check: &Check| check.port.is_none_or(|port| port.get() == node.address.port);
        let can_verify = |check: &Arc<Check>| check.critical && check.kind.connects() && uses_request_port(check);
        match checks.iter().position(can_verify) {
            Some(index) => {
                let verifying_check = checks.remove(index);
                checks.insert(0, verifying_check);
            }
            None => {
                let connection_check = Check {
                    name: connection_check_name(),
                    ..Check::of(CheckKind::None)
                };
                checks.insert(0, Arc::new(connection_check));
            }
        }

        // On the port for requests, the node expects the same protocols from a check as from a request.
        if self.http2 || self.proxy_protocol.is_some() {
            for check in checks.iter_mut().filter(|check| uses_request_port(check)) {
                let check = Arc::make_mut(check);
                check.http2 = self.http2;
                check.proxy_protocol = self.proxy_protocol;
            }
        }
        checks
    }
}

/// Returns the name of the additional health check in [`Pool::checks_of`].
fn connection_check_name() -> CheckName {
    "connection".parse().expect("a legal name")
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;
    use crate::model::Checks;

    #[test]
    fn the_first_check_connects_to_the_address_for_requests() {
        let check = |name: &str, port, critical| Check {
            name: name.parse().unwrap(),
            port: NonZeroU16::new(port),
            critical,
            ..Check::default()
        };
        let names = |checks: Vec<Check>, check_port| {
            let pool = Pool {
                checks: Checks::new(checks).unwrap(),
                ..Pool::new("web".parse().unwrap())
            };
            let node = Node::new("web-1".parse().unwrap(), "10.0.0.1:80".parse().unwrap());
            let checks = pool.checks_of(&Node {
                check_port: NonZeroU16::new(check_port),
                ..node
            });
            checks
                .iter()
                .map(|check| check.name.to_string())
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(names(vec![check("a", 0, true)], 0), "a");
        assert_eq!(
            names(
                vec![check("a", 9_000, true), check("b", 0, false), check("c", 80, true)],
                0
            ),
            "c a b"
        );
        assert_eq!(
            names(vec![check("a", 9_000, true), check("b", 0, false)], 0),
            "connection a b"
        );
        assert_eq!(names(vec![check("a", 0, true)], 9_000), "connection a");
        assert_eq!(names(vec![check("a", 9_000, true)], 80), "a");
    }
}
