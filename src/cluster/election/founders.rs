//! The first electors of a new cluster: a list that each peer must determine itself, before it knows all others.
//!
//! A seed stands for the peer that answers there. The founders are the peers at the seeds of this peer, the peers at
//! their seeds, and so on. Each peer publishes what it has found at its own seeds in a [`SeedReport`].
//!
//! The reports of others only add founders, so a peer need not wait for them: a cluster is founded only when all peers
//! on a list have the same list, and each of them has then found all its own seeds on it.
//!
//! The functions are pure. Two peers with different lists never agree on anything, which is safe. But lists that lack
//! the peers that were late would create two clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU8;

use evenkeel_core::model::{Electors, ElectorsError, PeerId, sanitize_line};
use serde::{Deserialize, Serialize};

/// Maximum number of addresses in a report, so that it fits into a value of gossip.
const REPORTED_ADDRESSES_MAX: usize = 48;

/// The setting that defines the first electors.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Founders {
    /// The peers to which the seeds lead. Without seeds, this peer is the only elector.
    Seeds,
    /// The listed peers.
    Named(Electors),
    /// All known peers, including this one, once there are exactly this many.
    Expect(NonZeroU8),
    /// The cluster exists already, and this peer never takes part in creating one.
    Nobody,
}

/// The peers that one peer has found at its seeds.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct SeedReport {
    /// The addresses of the seeds at which a peer with a data folder has answered.
    found: BTreeMap<SocketAddr, PeerId>,
    /// A seed that leads to no peer yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    silent: Option<String>,
}

/// A seed, and what answers at each of its addresses.
#[derive(Clone, Debug)]
pub(super) struct SeedAnswers {
    /// The seed as the settings have it.
    pub(super) seed: String,
    pub(super) answers: Vec<(SocketAddr, SeedAnswer)>,
}

/// The result of dialing one address of a seed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum SeedAnswer {
    Silent,
    /// A peer without a data folder, which cannot be an elector.
    Transient,
    Peer(PeerId),
    /// This peer, at an address of another device, such as a router or a load balancer.
    ItselfFromOutside,
}

/// The other living peers with a data folder, each with its report if it has published one.
pub(super) type OtherPeers<'p> = BTreeMap<&'p PeerId, Option<&'p SeedReport>>;

/// The reason why the list is not known yet, or cannot be determined.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum FoundersError {
    /// The host name of a seed does not resolve yet.
    #[error("seed {0} has no address yet; check that its name resolves on this machine")]
    Unresolved(String),
    /// No peer is known at the address of a seed yet.
    #[error(
        "no peer has responded at seed {0} yet; check that it is running, and see `evenkeel peers` for refused \
            connections"
    )]
    Unmet(String),
    /// Another founder has a seed that leads to no peer.
    #[error("no peer has responded to {peer} at its seed {seed} yet; start that peer, or correct the seeds of {peer}")]
    UnmetElsewhere {
        /// The founder that waits.
        peer: PeerId,
        /// The seed for which it waits.
        seed: String,
    },
    /// The only seed may be a load balancer, behind which several peers would each found a cluster.
    #[error(
        "seed {0} leads to this peer, but is no address of its machine. If it is forwarded to this peer alone, start \
         another peer with the same seed, or set `cluster.advertise` to it. If it is a load balancer, set \
         `cluster.expect` to the number of peers"
    )]
    OnlyItself(SocketAddr),
    /// Two lists of seeds have no peer in common, so that they would found two clusters.
    #[error(
        "the seeds disagree: those of {} lead only to {}, and those of {} only to {}. Write the same `cluster.seeds` \
         on all of these machines, such as {suggestion}, and restart them",
        .one.0, .one.1, .other.0, .other.1
    )]
    Disagreement {
        /// A peer, and the founders to which its seeds lead.
        one: (PeerId, Electors),
        /// Another peer, and its founders.
        other: (PeerId, Electors),
        /// A list of seeds that names both groups.
        suggestion: String,
    },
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
    #[error("{0}; name the peers that vote with `cluster.electors`")]
    Electors(#[from] ElectorsError),
}

impl SeedAnswers {
    /// Returns true if all addresses of one family have answered. A machine with addresses of both families may
    /// listen at only one.
    fn is_met(&self) -> bool {
        [true, false].into_iter().any(|is_ipv4| {
            let mut of_family = self
                .answers
                .iter()
                .filter(|(address, _)| address.is_ipv4() == is_ipv4)
                .peekable();
            of_family.peek().is_some() && of_family.all(|(_, answer)| *answer != SeedAnswer::Silent)
        })
    }

    fn describe_silence(&self) -> FoundersError {
        match self.answers.iter().find(|(_, answer)| *answer == SeedAnswer::Silent) {
            None => FoundersError::Unresolved(self.seed.clone()),
            Some((address, _)) if address.to_string() == self.seed => FoundersError::Unmet(self.seed.clone()),
            Some((address, _)) => FoundersError::Unmet(format!("{} ({address})", self.seed)),
        }
    }
}

/// Returns the peers with a data folder at these seeds, each with the address at which it has answered.
fn peers_at<'s>(own: &'s PeerId, seeds: &'s [SeedAnswers]) -> impl Iterator<Item = (SocketAddr, &'s PeerId)> {
    let answers = seeds.iter().flat_map(|seed| &seed.answers);
    answers.filter_map(move |(address, answer)| match answer {
        SeedAnswer::Peer(peer) => Some((*address, peer)),
        SeedAnswer::ItselfFromOutside => Some((*address, own)),
        SeedAnswer::Silent | SeedAnswer::Transient => None,
    })
}

impl SeedReport {
    /// Creates the report of the peer `own`.
    pub(super) fn new(own: &PeerId, seeds: &[SeedAnswers]) -> Self {
        let found = peers_at(own, seeds).take(REPORTED_ADDRESSES_MAX);
        Self {
            found: found.map(|(address, peer)| (address, peer.clone())).collect(),
            silent: seeds.iter().find(|seed| !seed.is_met()).map(|seed| seed.seed.clone()),
        }
    }

    /// Returns true if the reporting peer has found `peer` at this address.
    pub(super) fn has_found(&self, peer: &PeerId, address: SocketAddr) -> bool {
        self.found.get(&address) == Some(peer)
    }
}

impl Founders {
    /// Returns the first electors, as far as the peer `own` knows them.
    pub(super) fn electors(
        &self,
        own: &PeerId,
        seeds: &[SeedAnswers],
        others: &OtherPeers<'_>,
    ) -> Result<Electors, FoundersError> {
        match self {
            Self::Named(electors) => Ok(electors.clone()),
            Self::Nobody => Err(FoundersError::Existing),
            Self::Seeds => electors_at_seeds(own, seeds, others),
            Self::Expect(expected) => {
                let known = others.len() + 1;
                let expected = usize::from(expected.get());

                match known.cmp(&expected) {
                    std::cmp::Ordering::Less => Err(FoundersError::Fewer { known, expected }),
                    std::cmp::Ordering::Greater => Err(FoundersError::More { known, expected }),
                    std::cmp::Ordering::Equal => Ok(Electors::new(others.keys().copied().chain([own]).cloned())?),
                }
            }
        }
    }
}

/// Returns the peers to which the seeds lead, directly or by the seeds of other peers.
fn electors_at_seeds(own: &PeerId, seeds: &[SeedAnswers], others: &OtherPeers<'_>) -> Result<Electors, FoundersError> {
    if let Some(silent) = seeds.iter().find(|seed| !seed.is_met()) {
        return Err(silent.describe_silence());
    }

    let own_report = SeedReport::new(own, seeds);
    let mut reports = others.clone();
    reports.insert(own, Some(&own_report));

    let at_own_seeds = peers_at(own, seeds).map(|(_, peer)| peer);
    let founders = follow_seeds(at_own_seeds.collect(), &reports);
    if founders.is_empty() {
        return Err(FoundersError::Transient);
    }
    if founders.iter().eq([&own]) {
        check_that_seed_is_own(own, seeds, others)?;
    }
    check_agreement(&reports)?;

    Ok(Electors::new(founders.into_iter().cloned())?)
}

/// Adds the peers at the seeds of `peers`, the peers at their seeds, and so on.
fn follow_seeds<'p>(mut peers: BTreeSet<&'p PeerId>, reports: &OtherPeers<'p>) -> BTreeSet<&'p PeerId> {
    let mut unvisited: Vec<&PeerId> = peers.iter().copied().collect();
    while let Some(peer) = unvisited.pop() {
        let Some(Some(report)) = reports.get(peer) else {
            continue;
        };
        for next in report.found.values() {
            if peers.insert(next) {
                unvisited.push(next);
            }
        }
    }
    peers
}

/// Fails if this peer would found a cluster alone, only because an address of another device has led to it.
fn check_that_seed_is_own(own: &PeerId, seeds: &[SeedAnswers], others: &OtherPeers<'_>) -> Result<(), FoundersError> {
    // The seeds of another peer lead to this one too, at whichever address.
    let is_named = |report: &&SeedReport| report.found.values().any(|peer| peer == own);
    let is_confirmed = others.values().flatten().any(is_named);
    let mut doubtful = None;
    for (address, answer) in seeds.iter().flat_map(|seed| &seed.answers) {
        match answer {
            SeedAnswer::ItselfFromOutside if !is_confirmed => doubtful = Some(*address),
            SeedAnswer::ItselfFromOutside | SeedAnswer::Peer(_) => return Ok(()),
            SeedAnswer::Silent | SeedAnswer::Transient => {}
        }
    }
    doubtful.map_or(Ok(()), |address| Err(FoundersError::OnlyItself(address)))
}

/// Fails if two peers know all their founders, and these have no peer in common.
fn check_agreement(reports: &OtherPeers<'_>) -> Result<(), FoundersError> {
    let is_complete = |peer: &PeerId| matches!(reports.get(peer), Some(Some(report)) if report.silent.is_none());

    let mut groups: Vec<(&PeerId, BTreeSet<&PeerId>)> = Vec::new();
    for (peer, report) in reports {
        let Some(report) = report else { continue };
        let founders = follow_seeds(report.found.values().collect(), reports);
        if founders.contains(peer) && founders.iter().all(|founder| is_complete(founder)) {
            groups.push((peer, founders));
        }
    }

    for (index, (one, ones)) in groups.iter().enumerate() {
        let Some((other, others)) = groups[index..].iter().find(|(_, others)| others.is_disjoint(ones)) else {
            continue;
        };
        return Err(FoundersError::Disagreement {
            one: ((*one).clone(), Electors::new(ones.iter().copied().cloned())?),
            other: ((*other).clone(), Electors::new(others.iter().copied().cloned())?),
            suggestion: list_seeds(ones.union(others).copied(), reports),
        });
    }
    Ok(())
}

/// Returns a value for `cluster.seeds` that names these peers: `["10.0.0.1:7940", "10.0.0.2:7940"]`.
fn list_seeds<'p>(peers: impl Iterator<Item = &'p PeerId>, reports: &OtherPeers<'_>) -> String {
    let address_of = |peer: &PeerId| {
        let mut found = reports.values().flatten().flat_map(|report| &report.found);
        found
            .find(|(_, there)| *there == peer)
            .map(|(address, _)| format!("\"{address}\""))
    };
    format!("[{}]", peers.filter_map(address_of).collect::<Vec<_>>().join(", "))
}

/// Returns what another one of the founders is waiting for.
pub(super) fn find_waiting_founder(founders: &Electors, others: &OtherPeers<'_>) -> Option<FoundersError> {
    founders.iter().find_map(|peer| {
        let seed = (*others.get(peer)?)?.silent.as_ref()?;
        Some(FoundersError::UnmetElsewhere {
            peer: peer.clone(),
            seed: sanitize_line(seed),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the id of a peer, which is one letter here.
    fn id(letter: char) -> PeerId {
        letter.to_string().parse().unwrap()
    }

    fn address(letter: char) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, letter.to_digit(36).unwrap_or(99).try_into().unwrap()], 7940))
    }

    /// Returns one seed for each letter, which leads to the peer with that letter. `?` is silent, `~` is transient, and
    /// `@` leads to the peer itself from outside.
    fn seeds(letters: &str) -> Vec<SeedAnswers> {
        let seed = |letter| {
            let answer = match letter {
                '?' => SeedAnswer::Silent,
                '~' => SeedAnswer::Transient,
                '@' => SeedAnswer::ItselfFromOutside,
                letter => SeedAnswer::Peer(id(letter)),
            };
            SeedAnswers {
                seed: address(letter).to_string(),
                answers: vec![(address(letter), answer)],
            }
        };
        letters.chars().map(seed).collect()
    }

    /// Returns the founders that peer `a` finds. `others` has the seeds of each other peer; `-`: it publishes none.
    fn find(founders: &Founders, own: &[SeedAnswers], others: &[(char, &str)]) -> Result<String, FoundersError> {
        let report = |peer, letters| (letters != "-").then(|| SeedReport::new(&id(peer), &seeds(letters)));
        let reports: Vec<_> = others
            .iter()
            .map(|&(peer, letters)| (id(peer), report(peer, letters)))
            .collect();
        let others = reports.iter().map(|(peer, report)| (peer, report.as_ref())).collect();

        let electors = founders.electors(&id('a'), own, &others)?;
        find_waiting_founder(&electors, &others).map_or(Ok(electors.to_string()), Err)
    }

    fn at_seeds(own: &str, others: &[(char, &str)]) -> Result<String, FoundersError> {
        find(&Founders::Seeds, &seeds(own), others)
    }

    #[test]
    fn the_founders_are_the_peers_to_which_the_lists_lead() {
        assert_eq!(
            at_seeds("abc", &[('b', "abc"), ('c', "abc"), ('d', "abc")]).unwrap(),
            "a,b,c"
        );
        assert_eq!(at_seeds("bc", &[('b', "ac"), ('c', "ab")]).unwrap(), "a,b,c");
        assert_eq!(at_seeds("b", &[('b', "c"), ('c', "a")]).unwrap(), "a,b,c");
        assert_eq!(at_seeds("b", &[('b', "bc"), ('c', "b")]).unwrap(), "b,c");
        assert_eq!(at_seeds("aab~", &[('b', "ab")]).unwrap(), "a,b");
        assert_eq!(at_seeds("abc", &[('b', "-"), ('c', "-")]).unwrap(), "a,b,c");
    }

    #[test]
    fn each_founder_must_have_met_all_its_seeds() {
        let silent = address('?').to_string();
        assert_eq!(
            at_seeds("ab?", &[('b', "ab")]),
            Err(FoundersError::Unmet(silent.clone()))
        );
        let elsewhere = FoundersError::UnmetElsewhere {
            peer: id('b'),
            seed: silent,
        };
        assert_eq!(at_seeds("ab", &[('b', "ab?")]), Err(elsewhere));
        assert_eq!(at_seeds("ab", &[('b', "ab"), ('c', "a?")]).unwrap(), "a,b");
        assert_eq!(at_seeds("~", &[]), Err(FoundersError::Transient));
    }

    #[test]
    fn a_name_needs_answers_at_all_its_addresses_of_one_family() {
        let name = |letters: &str, has_ipv6: bool| {
            let mut answers: Vec<_> = seeds(letters).into_iter().flat_map(|seed| seed.answers).collect();
            if has_ipv6 {
                answers.push(("[2001:db8::2]:7940".parse().unwrap(), SeedAnswer::Silent));
            }
            let seed = "peers:7940".to_owned();
            find(
                &Founders::Seeds,
                &[SeedAnswers { seed, answers }],
                &[('b', "-"), ('c', "-")],
            )
        };

        assert_eq!(name("b", true).unwrap(), "b");
        assert_eq!(name("abc", false).unwrap(), "a,b,c");
        let unmet = FoundersError::Unmet("peers:7940 (10.0.0.99:7940)".to_owned());
        assert_eq!(name("ab?", true), Err(unmet));
        assert_eq!(name("", false), Err(FoundersError::Unresolved("peers:7940".to_owned())));
    }

    #[test]
    fn lists_that_would_found_two_clusters_are_named_with_a_remedy() {
        let error = at_seeds("b", &[('b', "a"), ('c', "d"), ('d', "c"), ('e', "ac")]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the seeds disagree: those of a lead only to a,b, and those of c only to c,d. Write the same \
             `cluster.seeds` on all of these machines, such as [\"10.0.0.10:7940\", \"10.0.0.11:7940\", \
             \"10.0.0.12:7940\", \"10.0.0.13:7940\"], and restart them"
        );
        assert_eq!(at_seeds("a", &[('b', "ab"), ('c', "bc")]).unwrap(), "a");
    }

    #[test]
    fn a_peer_does_not_found_a_cluster_alone_behind_a_load_balancer() {
        assert_eq!(at_seeds("@", &[]), Err(FoundersError::OnlyItself(address('@'))));
        assert_eq!(at_seeds("@b", &[('b', "ab")]).unwrap(), "a,b");

        let mut forwarded = seeds("@");
        forwarded[0].answers[0].0 = address('a');
        assert_eq!(find(&Founders::Seeds, &forwarded, &[('b', "a")]).unwrap(), "a");
        assert_eq!(
            at_seeds("@", &[('b', "a")]).unwrap(),
            "a",
            "b knows it by another address"
        );
    }

    #[test]
    fn the_number_of_peers_must_match_the_expected_number() {
        let three = Founders::Expect(NonZeroU8::new(3).unwrap());
        let with = |letters: &str| {
            find(
                &three,
                &[],
                &letters.chars().map(|peer| (peer, "-")).collect::<Vec<_>>(),
            )
        };

        assert_eq!(with("b"), Err(FoundersError::Fewer { known: 2, expected: 3 }));
        assert_eq!(with("bc").unwrap(), "a,b,c");
        assert_eq!(with("bcd"), Err(FoundersError::More { known: 4, expected: 3 }));
    }

    #[test]
    fn named_electors_are_used_even_before_they_are_known() {
        let named = Founders::Named(Electors::new(['x', 'y', 'z'].map(id)).unwrap());
        assert_eq!(find(&named, &[], &[]).unwrap(), "x,y,z");
    }
}
