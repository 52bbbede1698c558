//! Random lists of seeds, as people write them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use evenkeel::sys::Rng;

use crate::simulation::setup::peer_address;

/// The lists of seeds of the first peers.
pub(super) struct SeedLists {
    pub(super) by_peer: BTreeMap<usize, Vec<SocketAddr>>,
    /// The peers to which all lists lead; `None`: they lead to different ones.
    pub(super) founders: Option<Vec<usize>>,
}

/// Returns the address of a peer in the second network.
pub(super) fn alias_of(peer: usize) -> SocketAddr {
    let number = u8::try_from(peer + 1).expect("there are few peers");
    SocketAddr::from(([192, 168, 0, number], peer_address(peer).port()))
}

/// Returns an address for each of these peers, in either network.
pub(super) fn addresses_of(peers: &[usize], rng: &mut Rng) -> Vec<SocketAddr> {
    let address = |peer: &usize| [peer_address, alias_of][rng.below(2)](*peer);
    peers.iter().map(address).collect()
}

impl SeedLists {
    pub(super) fn choose(count: usize, rng: &mut Rng) -> Self {
        // Mostly the lists make sense. The others must only do no harm.
        let founder_count = (rng.below(8) > 0).then(|| [1, 2, 3, 3, 3, count][rng.below(6)]);

        let mut by_peer = BTreeMap::new();
        for peer in 0..count {
            let listable = founder_count.unwrap_or(count);
            // Each founder names the next one, so every list leads to all of them.
            let required = if founder_count.is_some() && peer < listable {
                (peer + 1) % listable
            } else {
                rng.below(listable)
            };
            let odds = if founder_count.is_some() { 2 } else { 6 };
            let listed: Vec<usize> = (0..listable)
                .filter(|other| *other == required || rng.below(odds) == 0)
                .collect();
            by_peer.insert(peer, addresses_of(&listed, rng));
        }
        Self {
            by_peer,
            founders: founder_count.map(|count| (0..count).collect()),
        }
    }
}
