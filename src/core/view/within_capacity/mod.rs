//! Picks a node when regions have a configured capacity: in the request's own region while that has capacity left, else
//! in the next region that accepts guests, else nowhere.
//!
//! Sticky sessions, and requests that a route sends to one node, stay in a full region and use up its capacity. A
//! session that a hash places is a guest elsewhere if the region of its client has no usable node. Capacities do not
//! apply to pools with `region_strategy = "any"`.

use std::sync::Arc;
use std::time::Instant;

use super::node_view::NodeView;
use super::pick::{AttemptedNodes, PickRequest, PickedNode, UnavailableError};
use super::regions::Regions;
use super::snapshot::PoolView;
use super::tiers::{NodeRank, RegionTiers, node_rank};
use crate::balance::NodeActivity;
use crate::model::{RegionName, RegionStrategy};
use crate::sys::Rng;

/// Result of a pick within the capacity of regions.
struct RegionPick<'a> {
    /// Region that the request tried first.
    first_choice: Option<&'a RegionName>,
    /// True if the request also tried another region, as a guest.
    was_guest: bool,
    /// Picked node, or the reason why there is none.
    picked: Result<PickedNode, UnavailableError>,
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
            first_choice,
            was_guest,
            picked,
        } = match &self.tiers.regions {
            Some(by_region) => self.pick_in_region_order(by_region, regions, request, attempted, rng),
            None => self.pick_in_only_region(regions, request, attempted, rng),
        };

        // After `Full` and `Busy`, the request waits in the queue and picks again. Only its final pick counts as demand.
        let is_final = !matches!(picked, Err(UnavailableError::Full | UnavailableError::Busy));
        if is_final {
            let is_retry = !attempted.is_empty();
            if was_guest {
                Self::count_guest_request(first_choice, regions, is_retry);
            } else {
                count_region_request(first_choice, regions, is_retry);
            }
        }
        picked
    }

    /// Picks a node of a pool whose nodes are all in one region, within the capacity of that region.
    fn pick_in_only_region<'a>(
        self: &'a Arc<Self>,
        regions: &Regions,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> RegionPick<'a> {
        let no_node = RegionPick {
            first_choice: None,
            was_guest: false,
            picked: Err(UnavailableError::NoNode),
        };
        let Some(region) = &self.tiers.only_region else {
            return no_node;
        };
        let needs_other_region = request
            .regions
            .is_some_and(|choice| choice.strict && !choice.prefer.contains(region));
        if needs_other_region {
            return no_node;
        }

        let picked = self.pick_node(&request.ask, attempted, rng);
        RegionPick {
            first_choice: Some(region),
            was_guest: false,
            picked: picked.and_then(|picked| Self::admit_or_release(picked, region, regions, request.ask.now)),
        }
    }

    /// Takes capacity for `picked` from the pool's only region. If no capacity is left, releases the node and fails.
    fn admit_or_release(
        picked: PickedNode,
        region: &RegionName,
        regions: &Regions,
        now: Instant,
    ) -> Result<PickedNode, UnavailableError> {
        // A region without usable nodes has a capacity of zero, so backups and last resorts are exempt from it.
        if node_rank(picked.node()) != NodeRank::Usable {
            return Ok(picked);
        }

        let is_guest = false;
        let is_admitted = regions.try_admit(region, is_guest, now);
        if !is_admitted {
            picked.release_unused();
            return Err(UnavailableError::OverCapacity);
        }
        Ok(picked)
    }

    /// Returns the regions that a request tries: those that it names and, unless it is restricted to them, those of the
    /// region strategy and then all others.
    fn regions_to_try<'a>(
        &self,
        by_region: &'a RegionTiers,
        regions: &'a Regions,
        request: &PickRequest<'a>,
        rng: &mut Rng,
    ) -> impl Iterator<Item = &'a RegionName> + use<'a> {
        let by_strategy = if self.settings().region_strategy == RegionStrategy::Nearest {
            Either::Left(by_region.nearest_first(regions, request.client_region))
        } else {
            // The other strategies choose one region, even if it is down. In that case a substitute follows, which
            // admits the request only within its spare capacity.
            let [chosen, substitute] = by_region.choose_region_and_substitute(rng);
            Either::Right(chosen.into_iter().chain(substitute))
        };

        let preferred = request.regions.map(|choice| &choice.prefer[..]).unwrap_or_default();
        if request.regions.is_some_and(|choice| choice.strict) {
            Either::Left(preferred.iter())
        } else {
            let all_usable = &by_region.names;
            Either::Right(preferred.iter().chain(by_strategy).chain(all_usable))
        }
    }

    /// Picks a node in the first region that has both a free node and capacity left. In every region after its first
    /// choice, the request is a guest, which may use only spare capacity.
    fn pick_in_region_order<'a>(
        self: &'a Arc<Self>,
        by_region: &'a RegionTiers,
        regions: &'a Regions,
        request: &PickRequest<'a>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> RegionPick<'a> {
        let input = self.pick_input(&request.ask);
        let is_allowed = |key: u64, live: &NodeActivity| !live.is_avoided() && !attempted.contains(key);

        let mut first_choice = None;
        let mut was_guest = false;
        let mut lacking = None;
        let mut has_region_over_capacity = false;
        for name in self.regions_to_try(by_region, regions, request, rng) {
            let Some(tier) = by_region.tiers.get(name) else {
                continue;
            };
            if first_choice.is_none() {
                first_choice = Some(name);
            }

            let picked = match self.pick_in_tier(tier, input, rng, is_allowed) {
                Some(Ok(picked)) => picked,
                Some(Err(UnavailableError::Busy)) => {
                    lacking = Some(UnavailableError::Busy);
                    if self.may_spill(&request.ask) {
                        continue;
                    }
                    break;
                }
                Some(Err(all_nodes_full)) => {
                    lacking = lacking.or(Some(all_nodes_full));
                    continue;
                }
                // This region has no node that the request may use.
                None => continue,
            };

            let is_guest = first_choice != Some(name);
            was_guest |= is_guest;
            let is_admitted = regions.try_admit(name, is_guest, request.ask.now);
            if is_admitted {
                return RegionPick {
                    first_choice,
                    was_guest,
                    picked: Ok(picked),
                };
            }
            picked.release_unused();
            has_region_over_capacity = true;
        }

        // `Full` and `Busy` come first, because the request can then wait in the queue for a node.
        // Backup nodes and last resorts are tried only if no region has a usable node for this request.
        let picked = if let Some(error) = lacking {
            Err(error)
        } else if has_region_over_capacity {
            Err(UnavailableError::OverCapacity)
        } else if let Some(choice) = request.regions.filter(|choice| choice.strict) {
            self.pick_fallback_in_regions(choice, input, attempted, rng)
        } else {
            self.pick_node(&request.ask, attempted, rng)
        };
        RegionPick {
            first_choice,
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
        let region = node.settings().region.as_ref().unwrap_or(regions.own());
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

/// One of two iterators. Lets the branches of an `if` return different iterators without an allocation.
enum Either<L, R> {
    Left(L),
    Right(R),
}

impl<L: Iterator, R: Iterator<Item = L::Item>> Iterator for Either<L, R> {
    type Item = L::Item;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Left(left) => left.next(),
            Self::Right(right) => right.next(),
        }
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
