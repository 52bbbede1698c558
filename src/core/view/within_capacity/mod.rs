//! Picks a node when regions have a configured capacity: in the request's own region while that has capacity left, else
//! in the next region that accepts guests, else nowhere.
//!
//! Sticky sessions, and requests that a route sends to one node, stay in a full region and use up its capacity. A
//! session that a hash places is a guest elsewhere if the region of its client has no usable node. Capacities do not
//! apply to pools with `region_strategy = "any"`.

use std::sync::Arc;
use std::time::Instant;

use super::node_view::NodeView;
use super::pick::{AttemptedNodes, PickContext, PickRequest, PickedNode, UnavailableError};
use super::regions::Regions;
use super::snapshot::{PoolView, View};
use super::tiers::{NodeRank, RegionTiers, node_rank};
use crate::balance::NodeActivity;
use crate::model::{RegionName, RegionStrategy};
use crate::sys::Rng;

/// Result of a pick within the capacity of regions.
struct RegionPick<'a> {
    /// Region that the request tried first.
    home: Option<&'a RegionName>,
    /// True if the request also tried another region, as a guest.
    was_guest: bool,
    /// Picked node, or the reason why there is none.
    picked: Result<PickedNode, UnavailableError>,
}

impl View {
    /// Calls [`View::pick_node`] with the current time: the request may have waited since it arrived, or may have been
    /// sent elsewhere first. Reads the clock only if a region has a capacity, which is a rate.
    pub fn pick_node_with_clock(
        &self,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
        clock: impl FnOnce() -> Instant,
    ) -> Result<PickedNode, UnavailableError> {
        if !self.limits_regions() {
            return self.pick_node(request, attempted, rng);
        }
        self.pick_node(
            &PickRequest {
                ask: PickContext {
                    now: clock(),
                    ..request.ask
                },
                ..*request
            },
            attempted,
            rng,
        )
    }
}

impl PoolView {
    /// Picks a node region by region, within the capacity of each region.
    pub(super) fn pick_within_capacity(
        self: &Arc<Self>,
        regions: &Regions,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Result<PickedNode, UnavailableError> {
        let RegionPick {
            home,
            was_guest,
            picked,
        } = match &self.tiers.regions {
            Some(by_region) => self.pick_in_region_order(by_region, regions, request, attempted, rng),
            None => self.pick_in_only_region(regions, request, attempted, rng),
        };
        // Counts the request once, when the pick is final, and not each time that it leaves the queue to try again.
        if !matches!(picked, Err(UnavailableError::Full)) {
            if was_guest {
                Self::count_guest_request(home, regions, !attempted.is_empty());
            } else {
                count_region_request(home, regions, !attempted.is_empty());
            }
        }
        picked
    }

    fn pick_in_only_region<'a>(
        self: &'a Arc<Self>,
        regions: &Regions,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> RegionPick<'a> {
        let none = RegionPick {
            home: None,
            was_guest: false,
            picked: Err(UnavailableError::NoNode),
        };
        let Some(home) = &self.tiers.only_region else {
            return none;
        };
        if request
            .regions
            .is_some_and(|choice| choice.strict && !choice.prefer.contains(home))
        {
            return none;
        }
        let admits = |picked: &PickedNode| {
            // Capacity does not apply to backup nodes and other replacements: without usable nodes it would be zero.
            node_rank(picked.node()) != NodeRank::Usable
                || regions
                    .counters()
                    .get(home)
                    .is_none_or(|live| live.try_admit(false, request.ask.now))
        };
        let picked = self.pick_node(&request.ask, attempted, rng);
        let picked = picked.and_then(|picked| {
            if admits(&picked) {
                return Ok(picked);
            }
            picked.release_unused();
            Err(UnavailableError::OverCapacity)
        });
        RegionPick {
            home: Some(home),
            was_guest: false,
            picked,
        }
    }

    fn pick_in_region_order<'a>(
        self: &'a Arc<Self>,
        by_region: &'a RegionTiers,
        regions: &'a Regions,
        request: &PickRequest<'a>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> RegionPick<'a> {
        let preferred = request.regions.map(|choice| &choice.prefer[..]).unwrap_or_default();
        let strict = request.regions.filter(|choice| choice.strict);
        let is_nearest = self.pool.region_strategy == RegionStrategy::Nearest;
        let near = is_nearest.then(|| by_region.nearest_first(regions, request.client_region));
        // A region without a usable node is chosen all the same: the region that replaces it gets the request as a
        // guest.
        let chosen = if is_nearest {
            [None; 2]
        } else {
            by_region.choose_region_and_substitute(rng)
        };
        let other_regions = near
            .into_iter()
            .flatten()
            .chain(chosen.into_iter().flatten())
            .chain(&by_region.names);
        let names = preferred.iter().chain(other_regions.filter(|_| strict.is_none()));

        let hash = self.strategy_hash(&request.ask);
        let may = |key: u64, live: &NodeActivity| !live.is_avoided() && !attempted.contains(key);
        let (mut home, mut was_guest, mut is_full, mut is_over) = (None, false, false, false);
        for name in names {
            let Some(tier) = by_region.tiers.get(name) else {
                continue;
            };
            let is_guest = *home.get_or_insert(name) != name;
            match self.pick_in_tier(tier, hash, rng, may) {
                None => {}
                Some(Ok(picked)) => {
                    was_guest |= is_guest;
                    if regions
                        .counters()
                        .get(name)
                        .is_none_or(|live| live.try_admit(is_guest, request.ask.now))
                    {
                        return RegionPick {
                            home,
                            was_guest,
                            picked: Ok(picked),
                        };
                    }
                    picked.release_unused();
                    is_over = true;
                }
                Some(Err(_)) => is_full = true,
            }
        }
        let picked = match (is_full, is_over, strict) {
            (true, ..) => Err(UnavailableError::Full),
            (false, true, _) => Err(UnavailableError::OverCapacity),
            (false, false, Some(choice)) => self.pick_fallback_in_regions(choice, hash, attempted, rng),
            (false, false, None) => self.pick_node(&request.ask, attempted, rng),
        };
        RegionPick {
            home,
            was_guest,
            picked,
        }
    }

    /// Counts a request that only this node can serve. It uses up capacity of the node's region, which leaves less for
    /// the region's other requests.
    pub(super) fn charge_region(
        node: &NodeView,
        regions: &Regions,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
    ) {
        let region = node.node.region.as_ref().unwrap_or(regions.own());
        count_region_request(Some(region), regions, !attempted.is_empty());
        if let Some(live) = regions.counters().get(region) {
            live.charge(request.ask.now);
        }
    }

    /// Counts a request that could not stay in the region that it tried first. A retry counts again, because it needs
    /// capacity again.
    pub(super) fn count_guest_request(home: Option<&RegionName>, regions: &Regions, is_retry: bool) {
        count_region_request(home, regions, is_retry);
        regions.guest_meter().count_request();
    }
}

/// Counts a request for the region that it tried first. Retries are not counted again.
fn count_region_request(home: Option<&RegionName>, regions: &Regions, is_retry: bool) {
    if !is_retry && let Some(live) = home.and_then(|home| regions.counters().get(home)) {
        live.count_request();
    }
}

#[cfg(test)]
mod tests;
