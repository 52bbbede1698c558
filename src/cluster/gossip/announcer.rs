//! Selects what gossip tells other peers: the changes of this peer's report and of its view since the last time.
//!
//! The announcer compares views and does not follow each observation, because gossip sends once per interval, and then
//! only the last value matters.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{AdminState, NodeHealthReport, NodeKey, NodeSpeed, PeerSummary};
use evenkeel_core::sys::next_tick;
use evenkeel_core::view::{NodeView, PoolView, View, ViewCell};
use rustc_hash::FxHashMap;

use super::publisher::Publisher;
use super::reported_containers::ContainerReport;
use crate::state::{OwnReport, State};

/// Interval at which all nodes are compared with the values that gossip published, even if the view has not changed:
/// this peer's traffic can eject a node without a new view.
const FULL_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which the number of active requests at each node is published.
const LOAD_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which the demand for regions is published. Other peers need it to compute their share of a region's
/// capacity.
const DEMAND_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of times per gossip interval that new views are compared. A change waits for at most half an interval
/// before it is published.
const CHECKS_PER_INTERVAL: u32 = 2;

/// A changed report about a node; `None`: this peer no longer observes it.
type ChangedReport = (NodeKey, Option<NodeHealthReport>);

/// The result of [`Announcer::announce`].
pub(super) struct Announced {
    /// True if the publisher has something new to write.
    pub(super) has_changes: bool,
    /// True if the view has another catalog, or other machines behind host names.
    pub(super) is_node_set_changed: bool,
}

/// Finds the changes of the view that gossip has to publish. Keeps the values that were published last.
#[derive(Debug)]
pub(super) struct Announcer {
    speeds: Arc<BTreeMap<NodeKey, NodeSpeed>>,
    containers: Arc<ContainerReport>,
    summary: Option<Arc<PeerSummary>>,
    gossip_interval: Duration,
    checked_at: Instant,
    check_at: Instant,
    previous_view: Option<Arc<View>>,
    /// Last published health report on each node; `None`: the report was withdrawn, because the node is disabled. At
    /// most two entries for each node: a host name with a single address has one for the address.
    announced: FxHashMap<NodeKey, Option<NodeHealthReport>>,
    announced_checks_ran_at: Option<Instant>,
    full_check_at: Instant,
    load_at: Instant,
    demand_at: Instant,
}

impl Announcer {
    /// Creates an announcer for changes of the view, which has published nothing yet.
    pub(super) fn new(gossip_interval: Duration, now: Instant) -> Self {
        Self {
            speeds: Arc::default(),
            containers: Arc::default(),
            summary: None,
            gossip_interval,
            checked_at: now,
            check_at: now,
            previous_view: None,
            announced: FxHashMap::default(),
            announced_checks_ran_at: None,
            full_check_at: now,
            load_at: now,
            demand_at: now,
        }
    }

    /// Returns the time at which the view is compared next.
    pub(super) fn next_due(&self) -> Instant {
        self.check_at
    }

    /// Moves the next comparison forward, because there is a new view.
    pub(super) fn record_new_view(&mut self) {
        let earliest = next_tick(self.checked_at, self.gossip_interval / CHECKS_PER_INTERVAL);
        self.check_at = self.check_at.min(earliest);
    }

    /// Passes changes to the publisher: those of this peer's own report on every call, and those of the view (node
    /// health, load and demand) at intervals.
    pub(super) fn announce(
        &mut self,
        state: &State,
        view: &ViewCell,
        publisher: &mut Publisher,
        now: Instant,
    ) -> Announced {
        let mut has_changes = self.announce_report(state, publisher);
        if now < self.check_at {
            return Announced {
                has_changes,
                is_node_set_changed: false,
            };
        }
        self.checked_at = now;
        self.check_at = next_tick(now, self.gossip_interval.min(LOAD_INTERVAL));

        let view = view.load();
        let (reports, is_node_set_changed) = self.changed_reports(&view, now);
        has_changes |= is_node_set_changed || !reports.is_empty();
        for (node, report) in &reports {
            publisher.set_report(*node, report.as_ref());
        }

        // A sweep only keeps the reports on nodes fresh.
        let has_reports = !self.announced.is_empty();
        if has_reports && view.own_checks_ran_at() != self.announced_checks_ran_at {
            self.announced_checks_ran_at = view.own_checks_ran_at();
            has_changes = true;
            publisher.record_checks_on_schedule();
        }
        if self.load_at <= now {
            self.load_at = next_tick(now, LOAD_INTERVAL);
            has_changes = true;
            publisher.set_load(active_requests(&view));
        }
        if self.demand_at <= now {
            self.demand_at = next_tick(now, DEMAND_INTERVAL);
            has_changes |= publisher.set_demand(view.demand());
        }

        Announced {
            has_changes,
            is_node_set_changed,
        }
    }

    /// Passes changes of this peer's status, containers and speed test results to the publisher. Returns true if there
    /// are any.
    fn announce_report(&mut self, state: &State, publisher: &mut Publisher) -> bool {
        let OwnReport { speeds, containers, .. } = &state.report;
        let mut has_changes = publisher.set_status(state.applied.revision(), &state.report);

        if self.summary != state.report.summary {
            self.summary.clone_from(&state.report.summary);
            has_changes |= publisher.set_summary(self.summary.as_deref());
        }

        let previous_containers = std::mem::replace(&mut self.containers, Arc::clone(containers));
        if !Arc::ptr_eq(&previous_containers, containers) {
            has_changes = true;
            publisher.set_containers(containers);
        }

        let previous_speeds = std::mem::replace(&mut self.speeds, Arc::clone(speeds));
        if !Arc::ptr_eq(&previous_speeds, speeds) {
            has_changes = true;
            for node in previous_speeds.keys().chain(speeds.keys()) {
                if previous_speeds.get(node) != speeds.get(node) {
                    publisher.set_speed(*node, speeds.get(node).copied());
                }
            }
        }

        has_changes
    }

    /// Records `view` as announced. Returns the health reports that have changed since the previous call, and whether
    /// the set of nodes has changed (a new catalog, or new addresses behind host names).
    fn changed_reports(&mut self, view: &Arc<View>, now: Instant) -> (Vec<ChangedReport>, bool) {
        let is_full_check_due = self.full_check_at <= now;
        if is_full_check_due {
            self.full_check_at = next_tick(now, FULL_CHECK_INTERVAL);
        }

        let mut reports = Vec::new();
        let previous_view = self.previous_view.replace(Arc::clone(view));
        let is_node_set_changed = previous_view
            .as_ref()
            .is_some_and(|previous_view| !view.has_same_catalog_and_instances_as(previous_view));
        if is_node_set_changed {
            self.withdraw_removed_nodes(view, &mut reports);
        }

        let checks_all_nodes = is_full_check_due || is_node_set_changed;
        let baseline = if checks_all_nodes {
            None
        } else {
            previous_view.as_deref()
        };
        self.record_reports(view, baseline, &mut reports);

        (reports, is_node_set_changed)
    }

    /// Records the reports on the nodes of `view`, and adds the changed reports to `changes`. Skips the pools and nodes
    /// that `view` shares with `baseline`, an earlier view that lists the same pools and nodes in the same order.
    fn record_reports(&mut self, view: &View, baseline: Option<&View>, changes: &mut Vec<ChangedReport>) {
        if baseline.is_some_and(|baseline| std::ptr::eq(baseline, view)) {
            return;
        }

        let mut previous_pools = baseline.into_iter().flat_map(View::pools);
        for pool in view.pools() {
            let previous_pool = previous_pools.next();
            if previous_pool.is_some_and(|previous_pool| Arc::ptr_eq(pool, previous_pool)) {
                continue;
            }
            for node in changed_nodes(pool, previous_pool) {
                self.record_report(node, changes);
            }
        }
    }

    /// Records this peer's report about `node` as announced, and adds the report to `changes` if it has changed.
    fn record_report(&mut self, node: &NodeView, changes: &mut Vec<ChangedReport>) {
        let is_observed = node.settings().admin != AdminState::Disabled;
        let report = is_observed.then(|| node.own_report());
        for key in node.keys() {
            let previous = self.announced.insert(key, report);
            if previous != Some(report) {
                changes.push((key, report));
            }
        }
    }

    /// Withdraws the published reports on nodes that the catalog no longer has.
    fn withdraw_removed_nodes(&mut self, view: &View, reports: &mut Vec<ChangedReport>) {
        let nodes = view.pools().flat_map(|pool| pool.instances.with_nodes());
        let stay: HashSet<NodeKey> = nodes.flat_map(|node| node.keys()).collect();
        let mut gone: Vec<NodeKey> = self
            .announced
            .keys()
            .filter(|node| !stay.contains(node))
            .copied()
            .collect();

        // The order may depend only on the views. Otherwise simulations would not be repeatable.
        gone.sort_unstable();
        for node in gone {
            self.announced.remove(&node);
            reports.push((node, None));
        }
    }
}

/// Returns the nodes of a pool that have changed since `before`, an earlier state of the pool.
fn changed_nodes<'a>(pool: &'a PoolView, before: Option<&'a Arc<PoolView>>) -> impl Iterator<Item = &'a Arc<NodeView>> {
    let before = before.into_iter().flat_map(|before| before.instances.with_nodes());
    let pairs = pool
        .instances
        .with_nodes()
        .iter()
        .zip(before.map(Some).chain(std::iter::repeat(None)));
    pairs
        .filter(|(node, before)| before.is_none_or(|before| !Arc::ptr_eq(node, before)))
        .map(|(node, _)| node)
}

fn active_requests(view: &View) -> Vec<(NodeKey, u32)> {
    let nodes = view.pools().flat_map(|pool| pool.instances.with_nodes());
    nodes
        .map(|node| (node.key, node.live.in_flight()))
        .filter(|(_, in_flight)| *in_flight > 0)
        .collect()
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Catalog, Health, Member, Members, Node, Observation, Pool, RegionName};
    use evenkeel_core::sys;
    use evenkeel_core::view::{self, Event, ViewChanges};

    use super::*;
    use crate::catalog::AppliedCatalog;
    use crate::gossip::keys;
    use crate::state::StateCell;

    fn catalog() -> Catalog {
        let pools = ["p", "q"].map(|name| {
            let mut pool = Pool::new(name.parse().unwrap());
            for number in 0..3 {
                let id = format!("{name}{number}").parse().unwrap();
                pool.nodes.push(Node::new(id, "192.0.2.1:80".parse().unwrap()));
            }
            pool
        });
        Catalog::new(pools.into()).unwrap()
    }

    fn observed_votes((reports, _): &(Vec<ChangedReport>, bool)) -> Vec<Option<Health>> {
        reports
            .iter()
            .filter_map(|(_, report)| Some(report.as_ref()?.vote))
            .collect()
    }

    #[test]
    fn the_first_nodes_are_published_with_a_sweep_and_within_half_an_interval() {
        let interval = Duration::from_millis(100);
        let start = next_tick(sys::now(), interval);
        let own = Member {
            id: "me".parse().unwrap(),
            region: RegionName::default(),
        };
        let state = StateCell::new(own, AppliedCatalog::default()).load();
        let view_of = |catalog: &Catalog| view::first_view(catalog, Arc::clone(&state.members), start);
        let has_sweep = |publisher: &Publisher| publisher.texts().any(|(key, _)| key == keys::SWEEP);

        let view = ViewCell::new(view_of(&Catalog::default()));
        let mut publisher = Publisher::default();
        let mut announcer = Announcer::new(interval, start);
        announcer.announce(&state, &view, &mut publisher, start);
        assert!(!has_sweep(&publisher));
        assert_eq!(announcer.next_due(), start + interval);

        view.store(Arc::new(view_of(&catalog())));
        announcer.record_new_view();
        assert_eq!(announcer.next_due(), start + interval / 2);
        announcer.announce(&state, &view, &mut publisher, start + interval / 2);
        assert!(has_sweep(&publisher));
    }

    #[test]
    fn everything_is_sent_once_and_then_only_changes() {
        let start = sys::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let own = Member {
            id: "me".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = Arc::new(view::first_view(&catalog(), Arc::new(Members::alone(own)), start));
        let mut announcer = Announcer::new(Duration::ZERO, start);
        assert_eq!(observed_votes(&announcer.changed_reports(&view, at(0))).len(), 6);
        assert_eq!(observed_votes(&announcer.changed_reports(&view, at(25))), []);

        let observation = Observation {
            vote: Some(Health::Up),
            ..Observation::default()
        };
        let mut changes = ViewChanges::default();
        changes.add(
            &view,
            Event::Observed {
                node: view.node(&"q1".parse().unwrap()).unwrap().1.key,
                observation,
            },
        );
        let view = Arc::new(view.with_changes(changes, at(50)));
        assert_eq!(
            observed_votes(&announcer.changed_reports(&view, at(50))),
            [Some(Health::Up)]
        );
        assert_eq!(observed_votes(&announcer.changed_reports(&view, at(75))), []);
    }

    #[test]
    fn a_new_catalog_sends_only_changed_nodes_and_requests_peer_observations() {
        let start = sys::now();
        let own = Member {
            id: "me".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = Arc::new(view::first_view(&catalog(), Arc::new(Members::alone(own)), start));
        let mut announcer = Announcer::new(Duration::ZERO, start);
        announcer.changed_reports(&view, start);
        let mut pools = catalog().pools().to_vec();
        let removed = pools[0].nodes.remove(0);
        pools[1]
            .nodes
            .push(Node::new("q9".parse().unwrap(), "192.0.2.9:80".parse().unwrap()));
        pools.reverse();
        let mut changes = ViewChanges::default();
        changes.add(&view, Event::Catalog(Arc::new(Catalog::new(pools).unwrap())));
        let view = Arc::new(view.with_changes(changes, start));
        let reports = announcer.changed_reports(&view, start + Duration::from_millis(25));
        let removed_key = NodeKey::of(&removed.id, &removed.address);
        let added = view.node(&"q9".parse().unwrap()).unwrap().1.key;
        let nodes: Vec<_> = reports
            .0
            .iter()
            .map(|(node, report)| (*node, report.is_some()))
            .collect();
        assert_eq!(
            nodes,
            [(removed_key, false), (added, true)],
            "unchanged nodes are not sent again"
        );
        assert!(reports.1, "the reports of other peers are read again");
        let reports = announcer.changed_reports(&view, start + Duration::from_millis(50));
        assert_eq!(reports, (Vec::new(), false));
    }

    #[test]
    fn the_only_address_of_a_host_name_has_a_report_of_its_own() {
        let now = sys::now();
        let mut pool = Pool::new("p".parse().unwrap());
        pool.nodes
            .push(Node::new("web".parse().unwrap(), "web.internal:80".parse().unwrap()));
        let own = Member {
            id: "me".parse().unwrap(),
            region: RegionName::default(),
        };
        let mut view = Arc::new(view::first_view(
            &Catalog::new(vec![pool]).unwrap(),
            Arc::new(Members::alone(own)),
            now,
        ));
        let mut announcer = Announcer::new(Duration::ZERO, now);
        let (node, mut announced) = (view.node(&"web".parse().unwrap()).unwrap().1.key, Vec::new());
        for last in [1_u8, 2] {
            let mut changes = ViewChanges::default();
            changes.add(
                &view,
                Event::Resolved {
                    node,
                    addresses: vec![([192, 0, 2, last], 80).into()],
                },
            );
            view = Arc::new(view.with_changes(changes, now));
            let address = view.node(&"web".parse().unwrap()).unwrap().1.keys().nth(1).unwrap();
            let reports = announcer
                .changed_reports(&view, now)
                .0
                .into_iter()
                .map(|(node, report)| (node, report.is_some()));
            announced.push((address, reports.collect::<Vec<_>>()));
        }
        let [(first, at_first), (second, at_second)] = &announced[..] else {
            panic!("{announced:?}")
        };
        assert_eq!(*at_first, [(node, true), (*first, true)]);
        assert_eq!(*at_second, [(*first, false), (*second, true)]);
    }

    #[test]
    fn suspicions_from_traffic_are_sent_with_the_next_full_scan() {
        let start = sys::now();
        let own = Member {
            id: "me".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = Arc::new(view::first_view(&catalog(), Arc::new(Members::alone(own)), start));
        let mut announcer = Announcer::new(Duration::ZERO, start);
        announcer.changed_reports(&view, start);
        view.node(&"p0".parse().unwrap()).unwrap().1.live.suspect();
        let reports = announcer.changed_reports(&view, start + FULL_CHECK_INTERVAL);
        let ejected = |(_, report): &&ChangedReport| report.is_some_and(|report| report.ejected);
        assert_eq!(observed_votes(&reports), [None], "other nodes are not sent again");
        assert_eq!(reports.0.iter().filter(ejected).count(), 1);
    }
}
