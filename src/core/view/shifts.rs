//! Traffic shifts: requests that would go to a shifted region are redirected to another one, except for the configured
//! part that stays.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::node_view::{LocalStatus, NodeView};
use super::pick::{Affinity, AttemptedNodes, PickRequest, PickedNode};
use super::snapshot::{PoolView, View};
use crate::model::{RegionChoice, RegionName, RetainedShare, Shift};
use crate::sys::Rng;

impl View {
    /// Replaces the picked node by one in another region, if traffic is shifted away from its region and this request
    /// belongs to the part that moves. Keeps the node if no other region can serve the request: serving it in a shifted
    /// region is better than not serving it.
    ///
    /// `unshifted`: the pool without the nodes of shifted regions.
    pub(super) fn redirect_if_shifted(
        &self,
        picked: PickedNode,
        unshifted: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> PickedNode {
        let Some(shift) = self.shift_of_request(picked.node(), request, rng) else {
            return picked;
        };

        // The request already counts as demand for its first region. With an attempted node, the second pick looks like
        // a retry, which is not counted again.
        let mut attempted_with_picked = attempted.clone();
        attempted_with_picked.add(&picked);
        let elsewhere = self.pick_elsewhere(shift, unshifted, request, &attempted_with_picked, rng);
        elsewhere
            .filter(|elsewhere| is_worth_leaving_for(elsewhere.node(), attempted))
            .unwrap_or(picked)
    }

    /// Picks a node in another region for a session whose node is full, if traffic is shifted away from the region of
    /// that node and this session belongs to the part that moves. Returns `None` if the request has to wait.
    pub(super) fn redirect_from_full_node(
        &self,
        pool: &PoolView,
        unshifted: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Option<PickedNode> {
        let node = &pool.instances[self.find_session_node(pool, request, attempted)?];
        let shift = self.shift_of_request(node, request, rng)?;
        let elsewhere = self.pick_elsewhere(shift, unshifted, request, attempted, rng);
        elsewhere.filter(|elsewhere| is_worth_leaving_for(elsewhere.node(), attempted))
    }

    /// Returns whether [`Self::redirect_from_full_node`] may pick another node for a session whose node is full.
    pub(super) fn may_leave_full_node(&self, pool: &PoolView, node: &NodeView, request: &PickRequest<'_>) -> bool {
        // The random number matters only for requests without a session.
        pool.away.is_some() && self.shift_of_request(node, request, &mut Rng::from_seed(0)).is_some()
    }

    /// Returns the shift that moves this request away from the region of a node; `None` if the request stays there.
    fn shift_of_request(&self, node: &NodeView, request: &PickRequest<'_>, rng: &mut Rng) -> Option<&Shift> {
        let region = self.region_for_picks(node);
        let shift = self.regions.shifts().iter().find(|shift| shift.region == *region)?;
        let is_bound = request.regions.is_some_and(|choice| choice.strict);
        let stays = is_bound || stays_in_region(shift.stays, request.ask.stick, rng);
        (!stays).then_some(shift)
    }

    /// Picks a node in a region that traffic is not shifted away from.
    fn pick_elsewhere(
        &self,
        shift: &Shift,
        unshifted: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Option<PickedNode> {
        let choice = shift_target(shift, request);
        let request = PickRequest {
            node: None,
            regions: choice.as_ref().or(request.regions),
            ..*request
        };
        self.pick_as_guest(&shift.region, unshifted, &request, attempted, rng)
    }

    /// Picks a node for a request that leaves the region `home`, which `pool` or `attempted` must rule out.
    pub(super) fn pick_as_guest(
        &self,
        home: &RegionName,
        pool: &Arc<PoolView>,
        request: &PickRequest<'_>,
        attempted: &AttemptedNodes,
        rng: &mut Rng,
    ) -> Option<PickedNode> {
        // Without a node elsewhere the request would stay, and a short queue there is no reason for that.
        let request = &PickRequest {
            ask: request.ask.never_held(),
            ..*request
        };
        // A session by hash gets the same node each time.
        if let Affinity::Key(hash) = request.ask.stick
            && let Some(settled) = pool.pick_by_session_hash(hash, &self.regions, request, attempted, Some(home))
        {
            return settled.ok();
        }
        pool.pick_by_region(&self.regions, request, attempted, rng).ok()
    }

    /// Returns whether all traffic is shifted away from the region of a node, so that its sessions move to other
    /// regions.
    pub(super) fn is_fully_shifted(&self, pool: &PoolView, node: &NodeView) -> bool {
        let region = self.region_for_picks(node);
        let is_whole = |shift: &Shift| shift.region == *region && shift.stays == RetainedShare::NONE;
        pool.away.is_some() && self.regions.shifts().iter().any(is_whole)
    }
}

/// Returns whether a request leaves its region for this node. The verdict of the cluster does not tell whether
/// this peer can reach the node. So after a failed attempt, a request leaves only for one that it has reached before.
pub(super) fn is_worth_leaving_for(node: &NodeView, attempted: &AttemptedNodes) -> bool {
    let has_responded = || node.live.last_response().is_some() || node.live.counts.bytes_received.load(Relaxed) > 0;
    let was_reached = || node.observation.reached_before || has_responded();
    node.is_usable() && node.local() == LocalStatus::Admitted && (attempted.is_empty() || was_reached())
}

/// Returns whether a request stays in a region that traffic is shifted away from. The result must be the same for all
/// requests of a session: a session by hash always belongs to the same part, and a session that is bound to a node
/// stays unless everything moves.
fn stays_in_region(stays: RetainedShare, stick: Affinity, rng: &mut Rng) -> bool {
    match stick {
        Affinity::Node(_) => stays > RetainedShare::NONE,
        Affinity::Key(hash) => hash as f64 / u64::MAX as f64 * 100.0 < f64::from(stays.percent()),
        Affinity::Free => rng.fraction() < stays.part(),
    }
}

/// Returns the configured target region of the shift, unless the route names regions itself. The shifted region, which
/// has no nodes to pick from, stays the first choice: so the request is a guest in the target region.
fn shift_target(shift: &Shift, request: &PickRequest<'_>) -> Option<RegionChoice> {
    if request.regions.is_some() {
        return None;
    }

    let to = shift.to.clone()?;
    Some(RegionChoice {
        prefer: vec![shift.region.clone(), to],
        strict: false,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;
    use crate::model::{Catalog, Check, Health, Member, Members, Node, NodeKey, Observation, Pool, RegionStrategy};
    use crate::sys;
    use crate::view::tests::pace::{context_of_write, overload};
    use crate::view::{Event, PickContext, UnavailableError, ViewChanges, first_view};

    fn name(text: &str) -> RegionName {
        text.parse().unwrap()
    }

    /// Returns a view with one node in each of three regions. This peer is in `us`, whose traffic is
    /// shifted away.
    fn view(strategy: RegionStrategy, stays: u8, to: Option<&str>, down: &[&str]) -> View {
        let mut pool = Pool::new("web".parse().unwrap());
        pool.checks = Check::default().into();
        pool.region_strategy = strategy;
        for region in ["us", "eu", "ap"] {
            let mut node = Node::new(format!("{region}-1").parse().unwrap(), "192.0.2.1:80".parse().unwrap());
            node.region = Some(name(region));
            pool.nodes.push(node);
        }
        let mut catalog = Catalog::new(vec![pool]).unwrap();
        catalog.set_shifts(vec![Shift {
            region: name("us"),
            stays: RetainedShare::new(stays).unwrap(),
            to: to.map(name),
        }]);
        let own = Member {
            id: "own".parse().unwrap(),
            region: name("us"),
        };
        let view = first_view(&catalog, Arc::new(Members::alone(own)), sys::now());
        let mut changes = ViewChanges::default();
        for region in ["us", "eu", "ap"] {
            let vote = Some(if down.contains(&region) {
                Health::Down
            } else {
                Health::Up
            });
            let observation = Observation {
                vote,
                reached_before: true,
                ..Observation::default()
            };
            let id = format!("{region}-1").parse().unwrap();
            let node = NodeKey::of(&id, &"192.0.2.1:80".parse().unwrap());
            changes.add(&view, Event::Observed { node, observation });
        }
        view.with_changes(changes, sys::now())
    }

    /// Returns the percentage of 1,000 requests that each region gets.
    fn shares(view: &View, stick: impl Fn(u64) -> Affinity) -> BTreeMap<String, u64> {
        let mut rng = Rng::from_seed(7);
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        let pool = "web".parse().unwrap();
        for number in 0..1_000_u64 {
            let context = PickContext {
                stick: stick(number),
                ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now())
            };
            let picked = view
                .pick_node(
                    &PickRequest::one_of(&pool, context),
                    &AttemptedNodes::default(),
                    &mut rng,
                )
                .unwrap();
            *counts
                .entry(picked.node().settings().region.clone().unwrap().to_string())
                .or_default() += 1;
        }
        counts
            .into_iter()
            .map(|(region, count)| (region, (count + 5) / 10))
            .collect()
    }

    #[test]
    fn a_shift_moves_the_configured_share_of_requests() {
        let free = |_| Affinity::Free;
        for strategy in [RegionStrategy::Nearest, RegionStrategy::RoundRobin, RegionStrategy::Any] {
            let none = shares(&view(strategy, 0, None, &[]), free);
            assert_eq!(none.get("us"), None, "{strategy:?}: {none:?}");
        }
        let quarter = shares(&view(RegionStrategy::Nearest, 25, Some("ap"), &[]), free);
        assert!(
            quarter["us"].abs_diff(25) <= 4 && quarter["ap"].abs_diff(75) <= 4,
            "{quarter:?}"
        );
        let target = shares(&view(RegionStrategy::Any, 0, Some("ap"), &[]), free);
        assert!(
            target["eu"].abs_diff(33) <= 6 && target["ap"].abs_diff(67) <= 6,
            "{target:?}"
        );
        let all = shares(&view(RegionStrategy::Nearest, 100, None, &[]), free);
        assert_eq!(all["us"], 100, "{all:?}");
    }

    #[test]
    fn a_shift_moves_its_share_of_the_writes_that_would_wait_for_a_worker() {
        let view = view(RegionStrategy::Nearest, 50, Some("ap"), &[]);
        let pool = "web".parse().unwrap();
        let mut rng = Rng::from_seed(7);
        let now = sys::now();
        let write = PickRequest::one_of(&pool, context_of_write(now));
        let mut pick = || view.pick_node_with_clock(&write, &AttemptedNodes::default(), &mut rng, || now);

        let mut active = Vec::new();
        overload(&view.pools[0], now);
        let mut is_at_limit = false;
        let mut moved = 0;
        for _ in 0..200 {
            match pick() {
                Ok(picked) if picked.node().settings().id.as_str() == "us-1" => active.push(picked),
                Ok(_) => moved += 1,
                Err(error) => is_at_limit = error == UnavailableError::Busy,
            }
        }
        assert!(is_at_limit && active.len() < 10, "{} at the node", active.len());
        assert!((80..120).contains(&moved), "{moved}");
    }

    #[test]
    fn the_other_regions_take_equal_turns_during_a_shift() {
        let moved = shares(&view(RegionStrategy::RoundRobin, 0, None, &[]), |_| Affinity::Free);
        assert!(
            moved["eu"].abs_diff(50) <= 1 && moved["ap"].abs_diff(50) <= 1,
            "{moved:?}"
        );
    }

    #[test]
    fn a_shifted_region_serves_requests_if_no_other_region_can() {
        let home = shares(&view(RegionStrategy::Nearest, 0, Some("eu"), &["eu", "ap"]), |_| {
            Affinity::Free
        });
        assert_eq!(home["us"], 100, "{home:?}");
        let elsewhere = shares(&view(RegionStrategy::Nearest, 0, Some("eu"), &["eu"]), |_| {
            Affinity::Free
        });
        assert_eq!(elsewhere["ap"], 100, "{elsewhere:?}");
    }

    #[test]
    fn a_session_does_not_wait_for_a_full_node_in_a_region_without_traffic() {
        let view = view(RegionStrategy::Nearest, 0, None, &[]);
        let key = NodeKey::of(&"us-1".parse().unwrap(), &"192.0.2.1:80".parse().unwrap());
        let (pool, node) = view.node_by_key(key).unwrap();
        for _ in 0..node.settings().max_connections.get() {
            assert!(
                pool.live
                    .try_take_slot(&node.live, node.settings().max_connections.get())
            );
        }
        assert_eq!(shares(&view, |_| Affinity::Node(key)).get("us"), None);
    }

    #[test]
    fn a_queued_session_accepts_slots_of_other_nodes_if_all_traffic_of_its_region_is_shifted() {
        let key = NodeKey::of(&"us-1".parse().unwrap(), &"192.0.2.1:80".parse().unwrap());
        for (stays, expected) in [(0, None), (10, Some(key))] {
            let view = view(RegionStrategy::Nearest, stays, None, &[]);
            let (pool, node) = view.node_by_key(key).unwrap();
            while pool
                .live
                .try_take_slot(&node.live, node.settings().max_connections.get())
            {}
            let name = "web".parse().unwrap();
            let client = PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), sys::now());
            let request = PickRequest::one_of(
                &name,
                PickContext {
                    stick: Affinity::Node(key),
                    ..client
                },
            );
            let waits_for = view
                .full_session_node(&request, &AttemptedNodes::default())
                .map(|node| node.key);
            assert_eq!(waits_for, expected, "{stays} % of the traffic stays");
        }
    }

    #[test]
    fn sessions_leave_a_region_only_if_all_traffic_is_shifted() {
        let key = NodeKey::of(&"us-1".parse().unwrap(), &"192.0.2.1:80".parse().unwrap());
        let bound = |_| Affinity::Node(key);
        let all_shifted = view(RegionStrategy::Nearest, 0, None, &[]);
        assert_eq!(shares(&all_shifted, bound).get("us"), None);
        assert!(
            !all_shifted.keeps_session_at(&"web".parse().unwrap(), key),
            "it gets a cookie for its new node"
        );
        let some_stay = view(RegionStrategy::Nearest, 10, None, &[]);
        assert_eq!(shares(&some_stay, bound)["us"], 100);
        assert!(some_stay.keeps_session_at(&"web".parse().unwrap(), key));
    }
}
