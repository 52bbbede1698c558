//! Reaches the destination of a client from this peer itself. Clients choose names and what they resolve to, so each
//! address is checked, and the connection goes to one of the checked ones.

use std::net::IpAddr;

use evenkeel_core::http_client::{connect_to_any, resolve};
use evenkeel_core::model::{AddressKind, Cidr, NodeAddress, unwrap_embedded_ipv4};
use evenkeel_core::sys::is_local_address;

use super::error::ProxyError;
use super::outbound::Outbound;
use crate::stream::Stream;
use crate::worker::Worker;

const FORBIDDEN: ProxyError = ProxyError::forbidden(403, "the address is not public, or belongs to a peer");

/// Connects to a public address of the destination, or to one in `allowed`.
pub(super) async fn connect(worker: &Worker, to: &NodeAddress, allowed: &[Cidr]) -> Result<Outbound, ProxyError> {
    let mut addresses = resolve(&to.host, &worker.names).await.map_err(|_| ProxyError::UNREACHABLE)?;
    addresses.retain(|ip| may_reach(*ip, allowed, |ip| (worker.shared.is_peer)(ip) || is_local_address(ip)));
    if addresses.is_empty() {
        return Err(FORBIDDEN);
    }
    let stream = connect_to_any(addresses, to.port).await.map_err(|_| ProxyError::UNREACHABLE)?;
    let _ = stream.set_nodelay(true);
    Ok(Outbound::new(Stream::Plain(stream)))
}

fn may_reach(ip: IpAddr, allowed: &[Cidr], is_peer: impl Fn(IpAddr) -> bool) -> bool {
    allowed.iter().any(|range| range.contains(ip))
        || (AddressKind::from_ip(ip) == AddressKind::Public && !is_peer(unwrap_embedded_ipv4(ip)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_and_allowed_addresses_are_reached() {
        let (allowed, peer) = (["10.1.0.0/16".parse().unwrap()], IpAddr::from([203, 0, 113, 9]));
        let reached = ["203.0.113.7", "2001:db8::1", "10.1.0.1", "64:ff9b::203.0.113.7"];
        let others = "127.0.0.1 0.0.0.0 ::1 :: 169.254.0.1 fe80::1 10.2.0.1 172.16.0.1 192.168.0.1 100.64.0.1 fd00::1 \
            224.0.0.1 255.255.255.255 ::ffff:127.0.0.1 64:ff9b::10.2.0.1 2002:7f00:1:: 203.0.113.9 64:ff9b::203.0.113.9";
        for ip in others.split(' ').chain(reached) {
            assert_eq!(may_reach(ip.parse().unwrap(), &allowed, |ip| ip == peer), reached.contains(&ip), "{ip}");
        }
    }
}
