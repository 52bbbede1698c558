//! Divides `max_connections_total` of a node among the peers. Pure.
//!
//! A peer claims further places in one report, and uses them at the next, if no other peer has claimed them meanwhile.
//! So two peers do not take the same places when their demand rises at the same time.

use serde::{Deserialize, Serialize};

/// The use of a node's places at one peer.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(super) struct PlaceUse {
    in_use: u32,
    /// The places that the peer would use, with its waiting requests. It follows a rise at once, and a fall slowly.
    demand: u32,
    /// The places that the peer may use.
    pub(super) granted: u32,
    /// The places that the peer wants to use from its next report on.
    claimed: u32,
}

impl PlaceUse {
    /// Returns this use with the current numbers of active and waiting requests.
    pub(super) fn with_load(self, in_use: u32, waiting: u32) -> Self {
        Self { in_use, demand: in_use.saturating_add(waiting).max(self.demand - self.demand.div_ceil(4)), ..self }
    }
}

/// Returns the next use of peer number `own`. Each peer has one place, and the rest is divided by demand. All peers
/// list `uses` in the same order, so that their roundings add up.
pub(super) fn divide(total: u32, uses: &[PlaceUse], own: usize) -> PlaceUse {
    let spare = u64::from(total).saturating_sub(uses.len() as u64);
    let weight = |uses: &[PlaceUse]| uses.iter().map(|of| u128::from(of.demand) + 1).sum::<u128>();
    let all = weight(uses);
    let of_first = |count: usize| (u128::from(spare) * weight(&uses[..count]) + all / 2) / all;
    let share = u32::try_from(1 + of_first(own + 1) - of_first(own)).unwrap_or(total);
    let others = uses.iter().enumerate().filter(|(at, _)| *at != own);
    let free = others.fold(total, |free, (_, of)| free.saturating_sub(of.in_use.max(of.claimed).max(1)));
    let here = uses[own];
    let claimed = share.min(free.max(here.granted)).max(1);
    PlaceUse { granted: claimed.min(here.claimed).max(1), claimed, ..here }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets three peers report ten times, each before it hears the others. `load` returns the active and the waiting
    /// requests of a peer with this use. Returns their places.
    fn settle(total: u32, uses: &mut [PlaceUse; 3], load: impl Fn(usize, PlaceUse) -> (u32, u32)) -> [u32; 3] {
        for _ in 0..10 {
            let heard = *uses;
            for own in 0..3 {
                let (mut known, (in_use, waiting)) = (heard, load(own, heard[own]));
                known[own] = heard[own].with_load(in_use, waiting);
                uses[own] = divide(total, &known, own);
            }
            let taken: u32 = uses.iter().map(|of| of.in_use.max(of.granted)).sum();
            assert!(taken <= total.max(3), "{uses:?}");
        }
        uses.map(|of| of.granted)
    }

    #[test]
    fn places_follow_the_demand_and_never_exceed_the_total() {
        for (total, demands, expected) in [
            (30, [0, 0, 0], [10, 10, 10]),
            (30, [500, 0, 0], [28, 1, 1]),
            (30, [199, 99, 0], [19, 10, 1]),
            (20, [500, 500, 500], [7, 6, 7]),
            (4, [0, 9, 0], [1, 2, 1]),
            (2, [50, 0, 0], [1, 1, 1]),
        ] {
            let mut uses = [PlaceUse::default(); 3];
            settle(total, &mut uses, |_, _| (0, 0));
            let load = |peer: usize, of: PlaceUse| {
                let in_use = of.granted.min(demands[peer]);
                (in_use, demands[peer] - in_use)
            };
            assert_eq!(settle(total, &mut uses, load), expected, "{total} {demands:?}");
        }
    }

    #[test]
    fn a_peer_waits_until_the_connections_of_another_have_ended() {
        let mut uses = [PlaceUse::default(); 3];
        settle(30, &mut uses, |peer, of| if peer == 0 { (of.granted, 500) } else { (0, 0) });
        assert_eq!(settle(30, &mut uses, |peer, _| [(28, 0), (1, 500), (0, 0)][peer])[1], 1);
        assert_eq!(settle(30, &mut uses, |peer, _| [(0, 0), (1, 500), (0, 0)][peer]), [1, 28, 1]);
    }
}
