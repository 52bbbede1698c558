//! The first electors of a new cluster: a list that each peer must determine itself, before it knows all others.
//!
//! The functions are pure: the known peers and the addresses of the seeds are arguments, and the result is the list, or
//! the reason why it is incomplete. Nothing is guessed. Two peers with different lists never agree on anything, which
//! is safe. But lists that lack the peers that were late would create two clusters.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU8;

use evenkeel_core::model::{Electors, ElectorsError, PeerId};

/// The setting that defines the first electors.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Founders {
    /// The peers at the seed addresses. Without seeds, this peer is the only elector.
    Seeds,
    /// The listed peers.
    Named(Electors),
    /// All known peers, including this one, once there are exactly this many.
    Expect(NonZeroU8),
    /// The cluster exists already, and this peer never takes part in creating one.
    Nobody,
}

/// A peer and the address on which others connect to it.
pub type PeerAddress<'a> = (&'a PeerId, SocketAddr);

/// The reason why the list is not known yet, or cannot be determined.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum FoundersError {
    /// The host name of a seed does not resolve yet.
    #[error("seed {0} has no address yet; check that its name resolves on this machine")]
    Unresolved(usize),
    /// A seed resolves to several peers, so the electors are ambiguous.
    #[error(
        "seed {0} resolves to several addresses; name the peers that vote with \
         `cluster.electors`, or say how many peers there are with `cluster.expect`"
    )]
    Several(usize),
    /// No peer is known at the address of a seed yet.
    #[error(
        "no peer has responded at seed {0} yet; check that it is running, and see `evenkeel peers` for refused \
            connections"
    )]
    Unmet(SocketAddr),
    /// Fewer peers are known than expected.
    #[error("{known} of {expected} expected peers are known; start the others")]
    Fewer {
        /// Number of known peers, including this one.
        known: usize,
        /// Number of peers according to the settings.
        expected: usize,
    },
    /// More peers are known than expected, so the electors are ambiguous.
    #[error("{known} peers are known, but only {expected} are expected; set the same number on every peer")]
    More {
        /// Number of known peers, including this one.
        known: usize,
        /// Number of peers according to the settings.
        expected: usize,
    },
    /// The peer only joins a cluster that exists.
    #[error(
        "this peer has `cluster.existing`, and has not met its cluster yet; start the other peers, and see \
         `evenkeel peers` for refused connections. If addresses have changed, run `sudo evenkeel invite` on a \
         machine of the cluster, and `sudo evenkeel join` here. If all its machines are lost, run \
         `sudo evenkeel invite --new-cluster` on one new machine"
    )]
    Existing,
    /// No seed can be an elector.
    #[error("no seed has a data folder; add the address of a peer that has one to the seeds, such as this one")]
    Transient,
    /// The peers cannot be electors, for example because there are too many.
    #[error(transparent)]
    Electors(#[from] ElectorsError),
}

impl Founders {
    /// Returns the first electors. `seeds` has the current addresses of each seed, in the order of the settings, and
    /// `other_peers` all other living peers.
    pub fn electors(
        &self,
        own: PeerAddress<'_>,
        seeds: &[Vec<SocketAddr>],
        other_peers: &[PeerAddress<'_>],
    ) -> Result<Electors, FoundersError> {
        match self {
            Self::Named(electors) => Ok(electors.clone()),
            Self::Nobody => Err(FoundersError::Existing),
            Self::Seeds if seeds.is_empty() => Ok(Electors::alone(own.0.clone())),
            Self::Seeds => electors_at_seeds(own, seeds, other_peers),
            Self::Expect(expected) => {
                let all: BTreeSet<&PeerId> = std::iter::once(&own)
                    .chain(other_peers)
                    .map(|(peer, _)| *peer)
                    .collect();
                let known = all.len();
                let expected = usize::from(expected.get());

                match known.cmp(&expected) {
                    std::cmp::Ordering::Less => Err(FoundersError::Fewer { known, expected }),
                    std::cmp::Ordering::Greater => Err(FoundersError::More { known, expected }),
                    std::cmp::Ordering::Equal => Ok(Electors::new(all.into_iter().cloned())?),
                }
            }
        }
    }
}

/// Returns the peers at the addresses of the seeds. Each seed must have exactly one address.
fn electors_at_seeds(
    own: PeerAddress<'_>,
    seeds: &[Vec<SocketAddr>],
    other_peers: &[PeerAddress<'_>],
) -> Result<Electors, FoundersError> {
    let (_, own_address) = own;
    let mut electors = BTreeSet::new();

    for (index, addresses) in seeds.iter().enumerate() {
        let mut addresses: Vec<SocketAddr> = addresses
            .iter()
            .map(|address| advertised_address(*address, own_address))
            .collect();
        addresses.dedup();
        let seed_address = match addresses[..] {
            [address] => address,
            [] => return Err(FoundersError::Unresolved(index + 1)),
            _ => return Err(FoundersError::Several(index + 1)),
        };

        let (peer, _) = std::iter::once(&own)
            .chain(other_peers)
            .find(|(_, address)| *address == seed_address)
            .ok_or(FoundersError::Unmet(seed_address))?;
        // Two seeds may be names of the same peer.
        electors.insert((*peer).clone());
    }

    Ok(Electors::new(electors)?)
}

/// Returns the address on which other peers connect to this seed. On Debian, the name of a machine has a loopback
/// address in its own hosts file, which only this machine can use. `own`: the address of this peer for the others.
fn advertised_address(seed: SocketAddr, own: SocketAddr) -> SocketAddr {
    let is_only_local = seed.ip().is_loopback() && !own.ip().is_loopback();
    if is_only_local {
        SocketAddr::new(own.ip(), seed.port())
    } else {
        seed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> PeerId {
        text.parse().unwrap()
    }

    fn at(host: u8) -> SocketAddr {
        at_port(host, 7940)
    }

    fn at_port(host: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], port))
    }

    /// Returns the electors that peer `ams` at host 1 finds. Hosts are numbers, and a seed is the list of hosts that it
    /// resolves to.
    fn electors(founders: &Founders, seeds: &[&[u8]], other_peers: &[(&str, u8)]) -> Result<String, FoundersError> {
        let seeds: Vec<Vec<SocketAddr>> = seeds
            .iter()
            .map(|hosts| hosts.iter().map(|host| at(*host)).collect())
            .collect();
        let other_peers: Vec<(PeerId, SocketAddr)> =
            other_peers.iter().map(|(name, host)| (id(name), at(*host))).collect();
        let other_peers: Vec<PeerAddress<'_>> = other_peers.iter().map(|(id, address)| (id, *address)).collect();
        let electors = founders.electors((&id("ams"), at(1)), &seeds, &other_peers)?;
        Ok(electors.iter().map(PeerId::as_str).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn the_first_electors_are_the_peers_at_the_seeds() {
        let seeds: &[&[u8]] = &[&[1], &[2], &[3]];
        let find_electors = |other_peers: &[(&str, u8)]| electors(&Founders::Seeds, seeds, other_peers);
        assert_eq!(find_electors(&[("waw", 3)]), Err(FoundersError::Unmet(at(2))));
        assert_eq!(find_electors(&[("waw", 3), ("fra", 2)]).unwrap(), "ams fra waw");
        assert_eq!(
            find_electors(&[("waw", 3), ("fra", 2), ("late", 9)]).unwrap(),
            "ams fra waw",
            "a peer that is no seed must not be an elector"
        );
    }

    #[test]
    fn a_peer_that_is_no_seed_finds_the_same_electors() {
        let found = electors(
            &Founders::Seeds,
            &[&[2], &[3], &[4]],
            &[("waw", 3), ("fra", 2), ("mad", 4)],
        );
        assert_eq!(found.unwrap(), "fra mad waw");
    }

    #[test]
    fn duplicate_seeds_are_one_elector_and_a_peer_without_seeds_is_alone() {
        assert_eq!(
            electors(&Founders::Seeds, &[&[1], &[1], &[2]], &[("fra", 2)]).unwrap(),
            "ams fra"
        );
        assert_eq!(electors(&Founders::Seeds, &[], &[("fra", 2)]).unwrap(), "ams");
    }

    #[test]
    fn a_machine_may_know_its_own_name_by_a_loopback_address() {
        let (ams, fra) = (id("ams"), id("fra"));
        let find_electors = |own: &str, first_seed: &[&str]| {
            let first_seed: Vec<SocketAddr> = first_seed.iter().map(|address| address.parse().unwrap()).collect();
            let own: PeerAddress<'_> = (&ams, own.parse().unwrap());
            Founders::Seeds.electors(own, &[first_seed, vec![at(2)]], &[(&fra, at(2))])
        };
        let both: Result<Electors, FoundersError> = Ok(Electors::new([ams.clone(), fra.clone()]).unwrap());
        assert_eq!(find_electors("10.0.0.1:7940", &["127.0.1.1:7940"]), both);
        assert_eq!(find_electors("10.0.0.1:7940", &["127.0.0.1:7940", "[::1]:7940"]), both);
        assert_eq!(
            find_electors("10.0.0.1:7940", &["127.0.1.1:7941"]),
            Err(FoundersError::Unmet(at_port(1, 7941)))
        );
        let other: SocketAddr = "127.0.0.2:7940".parse().unwrap();
        assert_eq!(
            find_electors("127.0.0.1:7940", &["127.0.0.2:7940"]),
            Err(FoundersError::Unmet(other))
        );
    }

    #[test]
    fn each_seed_must_lead_to_exactly_one_peer() {
        let nowhere = electors(&Founders::Seeds, &[&[1], &[]], &[]).unwrap_err();
        assert_eq!(nowhere, FoundersError::Unresolved(2));
        let several = electors(&Founders::Seeds, &[&[1, 2, 3]], &[("fra", 2), ("waw", 3)]).unwrap_err();
        assert!(several.to_string().contains("cluster.electors"), "{several}");
    }

    #[test]
    fn the_number_of_peers_must_match_the_expected_number() {
        let three = Founders::Expect(NonZeroU8::new(3).unwrap());
        let find_electors = |other_peers: &[(&str, u8)]| electors(&three, &[&[1]], other_peers);
        assert_eq!(
            find_electors(&[("fra", 2)]),
            Err(FoundersError::Fewer { known: 2, expected: 3 })
        );
        assert_eq!(find_electors(&[("fra", 2), ("waw", 3)]).unwrap(), "ams fra waw");
        let more = find_electors(&[("fra", 2), ("waw", 3), ("mad", 4)]);
        assert_eq!(more, Err(FoundersError::More { known: 4, expected: 3 }));
        let too_many = Founders::Expect(NonZeroU8::MAX);
        let names: Vec<String> = (1..255).map(|number| format!("p{number}")).collect();
        let other_peers: Vec<(&str, u8)> = names.iter().map(|name| (name.as_str(), 2)).collect();
        assert_eq!(
            electors(&too_many, &[], &other_peers),
            Err(FoundersError::Electors(ElectorsError::TooMany(255)))
        );
    }

    #[test]
    fn named_electors_are_used_even_before_they_are_known() {
        let named = Founders::Named(Electors::new([id("ek-0"), id("ek-1"), id("ek-2")]).unwrap());
        assert_eq!(electors(&named, &[&[1, 2, 3]], &[]).unwrap(), "ek-0 ek-1 ek-2");
    }
}
