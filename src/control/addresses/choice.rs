//! Chooses the peer that should hold an address. All peers that hear each other come to the same result. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use evenkeel_core::model::PeerId;

use super::claim::{AddressReport, Claim, MoveCause};
use super::obstacle::MoveError;

/// The reports of this peer and of the other living ones.
pub(super) struct LivingPeers<'a> {
    pub(super) own: &'a PeerId,
    pub(super) reports: BTreeMap<&'a PeerId, &'a AddressReport>,
}

impl<'a> LivingPeers<'a> {
    /// Returns the claims of the other peers to an address.
    pub(super) fn other_claims(&self, address: IpAddr) -> impl Iterator<Item = (&'a PeerId, &'a Claim)> {
        self.claims(address).filter(|(peer, _)| *peer != self.own)
    }

    /// Returns the other peers that could take an address now.
    pub(super) fn successors(&self, address: IpAddr) -> impl Iterator<Item = (&'a PeerId, &'a Claim)> {
        self.candidates(address).filter(|(peer, _)| *peer != self.own)
    }

    /// Returns the peer that takes an address which nobody holds. Several such addresses go to different peers.
    pub(super) fn choose_taker(&self, address: IpAddr) -> Option<&'a PeerId> {
        let mut counts = self.count_addresses();
        let mut earlier: Vec<IpAddr> = self.all_claims().map(|(_, claim)| claim.address).collect();
        earlier.retain(|other| *other < address && self.claims(*other).all(|(_, claim)| claim.holding.is_none()));
        earlier.sort_unstable();
        earlier.dedup();

        for other in earlier {
            if let Some((peer, _)) = best(self.candidates(other), &counts) {
                *counts.entry(peer).or_default() += 1;
            }
        }

        best(self.candidates(address), &counts).map(|(peer, _)| peer)
    }

    /// Returns the peer that should get an address which this one holds, with the reason.
    pub(super) fn choose_successor(&self, own: &Claim) -> Option<(&'a PeerId, MoveCause)> {
        let counts = self.count_addresses();
        let (peer, claim) = best(self.successors(own.address), &counts)?;
        let count = |peer: &PeerId| counts.get(peer).copied().unwrap_or(0);

        let cause = match own.usable_pools {
            None => MoveCause::Shutdown,
            pools if claim.usable_pools > pools => MoveCause::Nodes,
            pools if claim.usable_pools < pools || own.is_preferred => return None,
            _ if claim.is_preferred => MoveCause::Prefer,
            _ if count(self.own) > count(peer) + 1 && self.is_undisturbed() => MoveCause::Spread,
            _ => return None,
        };
        Some((peer, cause))
    }

    /// Returns the peer to which an operator can move an address that this one holds. `wanted`: the operator's choice.
    pub(super) fn check_move(&self, own: &Claim, wanted: Option<&PeerId>) -> Result<&'a PeerId, MoveError> {
        let fit = self
            .successors(own.address)
            .filter(|(_, claim)| claim.usable_pools >= own.usable_pools);
        let chosen = best(
            fit.filter(|(peer, _)| wanted.is_none_or(|to| to == *peer)),
            &self.count_addresses(),
        );
        let (peer, chosen) = chosen.ok_or_else(|| wanted.cloned().map_or(MoveError::NoSuccessor, MoveError::Unfit))?;

        let takes_back = |claim: &Claim| claim.is_preferred && claim.usable_pools >= chosen.usable_pools;
        match self
            .candidates(own.address)
            .find(|(_, claim)| !chosen.is_preferred && takes_back(claim))
        {
            Some((preferred, _)) => Err(MoveError::Preferred(preferred.clone())),
            None => Ok(peer),
        }
    }

    fn all_claims(&self) -> impl Iterator<Item = (&'a PeerId, &'a Claim)> {
        self.reports
            .iter()
            .flat_map(|(peer, report)| report.claims.iter().map(|claim| (*peer, claim)))
    }

    fn claims(&self, address: IpAddr) -> impl Iterator<Item = (&'a PeerId, &'a Claim)> {
        self.all_claims().filter(move |(_, claim)| claim.address == address)
    }

    fn candidates(&self, address: IpAddr) -> impl Iterator<Item = (&'a PeerId, &'a Claim)> {
        self.claims(address)
            .filter(|(peer, claim)| claim.usable_pools.is_some() && !self.reports[peer].is_restarting)
    }

    /// Counts the addresses that each peer holds when all handovers have ended.
    fn count_addresses(&self) -> BTreeMap<&'a PeerId, usize> {
        let holders = self.all_claims().filter_map(|(peer, claim)| {
            let handover = &claim.holding.as_ref()?.handover;
            Some((claim.address, handover.as_ref().map_or(peer, |handover| &handover.to)))
        });

        let mut counts = BTreeMap::new();
        for peer in holders.collect::<BTreeMap<_, _>>().into_values() {
            *counts.entry(peer).or_default() += 1;
        }
        counts
    }

    /// Returns true if the peers have only started so far. Later, addresses stay where they are, because each move ends
    /// connections.
    fn is_undisturbed(&self) -> bool {
        let mut holdings = self.all_claims().filter_map(|(_, claim)| claim.holding.as_ref());
        holdings.all(|holding| {
            let mut causes = [holding.cause]
                .into_iter()
                .chain(holding.handover.as_ref().map(|handover| handover.cause));
            causes.all(|cause| matches!(cause, MoveCause::Start | MoveCause::Spread | MoveCause::Prefer))
        })
    }
}

/// Returns the best holder: by usable pools, then `prefer`, then the fewest addresses, then the smallest id.
fn best<'a>(
    candidates: impl Iterator<Item = (&'a PeerId, &'a Claim)>,
    counts: &BTreeMap<&PeerId, usize>,
) -> Option<(&'a PeerId, &'a Claim)> {
    candidates.max_by_key(|(peer, claim)| {
        (
            claim.usable_pools,
            claim.is_preferred,
            Reverse(counts.get(peer).copied().unwrap_or(0)),
            Reverse(*peer),
        )
    })
}
