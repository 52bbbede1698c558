//! The default of `cluster.advertise`: the address of this machine in the network of its seeds.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use evenkeel_cluster::gossip::Seed;
use evenkeel_cluster::wire::AdvertisedAddress;
use evenkeel_core::settings::SectionReader;
use evenkeel_core::sys;

/// Time for the names of all seeds to resolve. A peer must start while its DNS server is down.
const LOOKUP_LIMIT: Duration = Duration::from_secs(1);

/// Returns the default of `advertise` on this machine. Warns if its network routes show no address.
pub(super) fn detect_advertise(
    s: &mut SectionReader<'_>,
    listen: SocketAddr,
    seeds: &[Seed],
) -> Option<AdvertisedAddress> {
    let own_address = |family| choose_own_address(sys::outgoing_address(family), &sources_towards(family, seeds));
    let advertise = default_advertise(listen, own_address);

    if advertise.is_none() && listen.ip().is_unspecified() && listen.port() != 0 {
        // The network may come up later: until then the peer does not start, and its service manager starts it
        // again.
        let message = format!(
            "other peers cannot connect to {listen}, and this machine has no network route yet that shows its own \
             address; write advertise = \"10.0.0.1:{}\", with the address of this machine",
            listen.port()
        );
        s.warn("advertise", message);
    }

    advertise
}

/// Chooses among the address of the default route and those from which this machine reaches its seeds.
fn choose_own_address(outgoing: Option<IpAddr>, towards_seeds: &[IpAddr]) -> Option<IpAddr> {
    // A seed behind the default route may be in another region, and would not reach a private address.
    let has_far_seed = outgoing.is_some_and(|outgoing| towards_seeds.contains(&outgoing));
    if has_far_seed {
        outgoing
    } else {
        towards_seeds.first().copied().or(outgoing)
    }
}

/// Returns the source address for each seed of this family to which this machine has a route.
fn sources_towards(family: IpAddr, seeds: &[Seed]) -> Vec<IpAddr> {
    let of_family = resolve(seeds)
        .into_iter()
        .filter(|seed| seed.is_ipv4() == family.is_ipv4());
    of_family.filter_map(|seed| sys::source_address(seed.ip())).collect()
}

/// Returns the addresses of the seeds in their order, without those that take too long to look up.
fn resolve(seeds: &[Seed]) -> Vec<SocketAddr> {
    let mut lookups = Vec::new();
    for seed in seeds.iter().cloned() {
        let (sender, lookup) = sync_channel(1);
        lookups.push(lookup);
        match seed {
            Seed::Address(address) => drop(sender.send(vec![address])),
            // Without a thread, the sender is dropped, as after a failed lookup.
            Seed::Name(name, port) => drop(sys::spawn_thread("seed-lookup", move || {
                let _ = sender.send((name, port).to_socket_addrs().into_iter().flatten().collect());
            })),
        }
    }

    let deadline = sys::now() + LOOKUP_LIMIT;
    let time_left = || deadline.saturating_duration_since(sys::now());
    let resolved = lookups
        .iter()
        .filter_map(|lookup| lookup.recv_timeout(time_left()).ok());
    resolved.flatten().collect()
}

/// Returns the address to which other peers connect if the settings have none; `None` if it is known only after the
/// start, or not at all.
pub(super) fn default_advertise(
    listen: SocketAddr,
    outgoing_address: impl Fn(IpAddr) -> Option<IpAddr>,
) -> Option<AdvertisedAddress> {
    if listen.port() == 0 {
        return None;
    }

    let address = if listen.ip().is_unspecified() {
        // A socket for all IPv6 addresses accepts IPv4, too.
        outgoing_address(listen.ip()).or_else(|| outgoing_address(Ipv4Addr::UNSPECIFIED.into()))?
    } else {
        listen.ip()
    };
    AdvertisedAddress::new(SocketAddr::new(address, listen.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_follows_the_route_to_the_seeds() {
        let public = IpAddr::from([203, 0, 113, 1]);
        let private = IpAddr::from([10, 0, 0, 1]);

        assert_eq!(choose_own_address(Some(public), &[private, private]), Some(private));
        assert_eq!(choose_own_address(Some(public), &[private, public]), Some(public));
        assert_eq!(choose_own_address(Some(public), &[]), Some(public));
        assert_eq!(choose_own_address(None, &[private]), Some(private));
    }
}
