//! Finds the problems of a peer, and notes when each has begun.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use evenkeel_cluster::catalog::ManagedState;
use evenkeel_control::alert::ActiveAlert;
use evenkeel_control::problems::{self, ClusterProblems, Now, PeerSetups, Problem, ProblemCode, Severity, StartTimes};
use evenkeel_core::model::{AlertCondition, AlertSubject, NodeId};
use evenkeel_core::sys;
use evenkeel_core::view::{PoolView, View};
use tokio::time::sleep;

use super::folders::ClosedFolders;
use super::own::{self, is_serving};
use super::{earlier_outages, providers, serving, setup};
use crate::peer::Handles;

/// Time after the start at which the history is read, for outages that are older than this peer. By then the other
/// peers are connected.
const HISTORY_AFTER: Duration = Duration::from_secs(20);

/// Finds the problems of a peer, and remembers since when it has seen them.
#[derive(Clone, Debug)]
pub(crate) struct Problems {
    handles: Handles,
    times: Arc<Mutex<StartTimes>>,
    pub(super) closed_folders: Arc<ArcSwap<ClosedFolders>>,
}

/// The result of one search for problems.
pub(super) struct FoundProblems {
    /// The problems that this peer finds itself.
    pub(super) own: Vec<Problem>,
    /// The same together with those of other peers and of alerts, the most important first.
    shown: Vec<Problem>,
    alerts: Vec<ActiveAlert>,
}

impl Problems {
    pub(crate) fn new(handles: Handles) -> Self {
        Self {
            handles,
            times: Arc::default(),
            closed_folders: Arc::default(),
        }
    }

    pub(crate) fn handles(&self) -> &Handles {
        &self.handles
    }

    /// Returns all current problems, the most important first.
    pub(crate) fn current(&self) -> Vec<Problem> {
        self.current_with_alerts().0
    }

    /// Also returns the alerts that the problems are made from. A second reading might have other values.
    pub(crate) fn current_with_alerts(&self) -> (Vec<Problem>, Vec<ActiveAlert>) {
        let found = self.search();
        (found.shown, found.alerts)
    }

    /// Returns the problems of all peers, each peer's separately.
    pub(crate) fn by_peer(&self) -> Vec<Problem> {
        ClusterProblems::new(self.find_own(Now::read()), &self.handles.state()).current
    }

    /// Finds all problems, and notes the beginning of the new ones.
    pub(super) fn search(&self) -> FoundProblems {
        // With the lock, a search that began earlier cannot end problems that a later one has found.
        let mut times = self.times();
        let now = Now::read();
        let handles = &self.handles;
        let alerts = handles.alerts.raised();

        let own = self.find_own(now);
        let mut shown = ClusterProblems::new(own.clone(), &handles.state()).merged();
        merge_alerts(&mut shown, &alerts, &handles.view.load(), now.ms_at(handles.started));
        times.update(&mut shown, now.ms);
        // A region that is down explains most of the others.
        shown.sort_by_key(|problem| (problem.severity, problem.code != ProblemCode::RegionDown));
        FoundProblems { own, shown, alerts }
    }

    fn find_own(&self, now: Now) -> Vec<Problem> {
        find_problems(&self.handles, &self.closed_folders.load_full(), now)
    }

    /// Returns the time since which a node is down.
    pub(crate) fn down_since_ms(&self, node: &NodeId) -> Option<u64> {
        self.times().down_since_ms(node.as_str())
    }

    /// Takes the beginning of the outages that are older than this peer from the history.
    pub(crate) async fn backdate_outages(self) {
        sleep(HISTORY_AFTER).await;
        if self
            .current()
            .iter()
            .all(|problem| problem.code != ProblemCode::NodesMissing)
        {
            return;
        }

        let started_ms = Now::read().ms_at(self.handles.started);
        for (node, at_ms) in earlier_outages::down_times(&self.handles).await {
            if at_ms < started_ms {
                self.times().backdate_outage(node.as_str(), at_ms);
            }
        }
    }

    fn times(&self) -> MutexGuard<'_, StartTimes> {
        sys::lock(&self.times)
    }
}

/// Returns the problems that this peer finds itself.
fn find_problems(handles: &Handles, closed_folders: &ClosedFolders, now: Now) -> Vec<Problem> {
    let view = handles.view.load();
    let state = handles.state();
    let empty_state = ManagedState::default();
    let managed = state.applied.managed().unwrap_or(&empty_state);
    let has_listeners = !handles.listeners.now().is_empty();

    let mut found = Vec::from_iter(own::not_ready(handles));
    found.extend(own::pool_outages(handles, &view, managed));
    for pool in view.pools() {
        found.extend(pool_problems(&view, pool, managed, has_listeners, now));
    }
    found.extend(own::listener_problems(handles, &view, now));
    found.extend(providers::provider_problems(handles));

    found.extend(problems::peer_problems(&state, handles.started, now));
    if let Some(cluster) = &handles.cluster {
        if state.leader().is_none() {
            found.push(problems::no_leader(&state, now));
        }
        let links = cluster.link.known().peers;
        let round_trips = links.iter().filter_map(|link| Some((link.min_rtt?, &link.id)));
        found.extend(problems::unsuitable_preset(cluster.preset, &state.peers, round_trips));
    }

    if has_listeners {
        let obstacle_to = |peer: &_| {
            let cluster = handles.cluster.as_ref()?;
            cluster.trunks.obstacle(&*cluster.link, peer)
        };
        let links: Vec<_> = handles
            .cluster
            .iter()
            .flat_map(|cluster| cluster.link.known().peers)
            .collect();
        found.extend(problems::trunk_problems(
            &view,
            &handles.trunk_statuses(),
            &links,
            obstacle_to,
        ));
    }

    found.extend(handles.disk_error().map(|error| problems::disk_failing(&error)));
    found.extend(handles.children.children().iter().filter_map(own::failed_child));
    found.extend(handles.certificates.problems(now.ms));
    found.extend(handles.addresses.problems());
    found.extend(handles.discovery.problems());
    found.extend(handles.limits.problems());
    found.extend(handles.maintenance.problems());
    found.extend(setup::setup_problems(handles, &view));
    found.extend(problems::dead_regions(&view, &state, now));
    found.extend(problems::region_problems(&view, managed, now.at));
    let home = view.members().default_node_region();
    found.extend(problems::server_problems(&state.applied.catalog, managed, home, now.ms));

    let setups = PeerSetups::from_state(&state);
    found.extend(setups.sites_without_listener(state.applied.catalog.routes()));
    found.extend(setups.differences());

    excuse_maintenance(&mut found, handles, &view);
    serving::mark_unserved(&mut found, handles, &view, closed_folders, now.ms);
    found
}

/// Makes notices of the problems of the pools whose site is in maintenance: their nodes may be stopped on purpose.
fn excuse_maintenance(problems: &mut [Problem], handles: &Handles, view: &View) {
    let periods = handles.maintenance.active();
    for problem in problems {
        let site = problem
            .pool
            .as_ref()
            .and_then(|pool| view.pool(pool)?.settings().site.as_ref());
        if site.is_some_and(|site| periods.iter().any(|period| period.host == site.as_str())) {
            problem.severity = Severity::Notice;
        }
    }
}

/// Returns the problems of the nodes in a pool, and one more if the pool is full.
fn pool_problems(view: &View, pool: &PoolView, managed: &ManagedState, has_listeners: bool, now: Now) -> Vec<Problem> {
    let is_pool_down = !own::may_be_serving(view, pool, has_listeners);
    let mut pool_problems = problems::node_problems(view, pool, managed, has_listeners, now);
    if is_pool_down {
        // The outage of the pool determines the health status, so its nodes must not count as further reasons.
        for problem in &mut pool_problems {
            problem.health = None;
        }
    }
    pool_problems.extend(problems::pool_full(pool, now));
    pool_problems.extend(problems::failing_requests(pool));
    pool_problems
}

/// Attaches each alert to the problems that it reports. An alert that matches no problem becomes a new problem, unless
/// this peer can tell that its condition has ended. `started_ms` is the start time of this peer.
fn merge_alerts(problems: &mut Vec<Problem>, alerts: &[ActiveAlert], view: &View, started_ms: u64) {
    for alert in alerts {
        let matches_problem = alert.mark_reported(problems);
        if matches_problem || is_known_here(&alert.alert.alert.subject, &alert.alert.alert.of, view) {
            continue;
        }
        problems.extend(alert.to_problem(started_ms));
    }
}

/// Returns true if this peer knows the condition of an alert itself, and sees its end before the alert does.
fn is_known_here(subject: &AlertSubject, affected: &[String], view: &View) -> bool {
    let pool = subject.pool.as_ref().and_then(|name| view.pool(name));
    match subject.condition {
        AlertCondition::NodeDown => pool.is_none_or(|pool| !problems::has_nodes_left_to_others(view, pool)),
        // This peer is running, and finds the other missing peers itself.
        AlertCondition::PeerLost => affected.iter().any(|id| id == view.members().own().id.as_str()),
        AlertCondition::NoLeader | AlertCondition::CertificateLate | AlertCondition::Problem(_) => true,
        AlertCondition::PoolDown => pool.is_none_or(|pool| is_serving(pool)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Catalog, Member, Members};
    use evenkeel_core::view::first_view;

    use super::*;

    #[test]
    fn a_peer_does_not_repeat_an_alert_that_it_is_lost() {
        let members = Members::alone(Member {
            id: "attic".parse().unwrap(),
            region: "home".parse().unwrap(),
        });
        let view = first_view(&Catalog::default(), Arc::new(members), Now::read().at);
        let subject = AlertSubject {
            condition: AlertCondition::PeerLost,
            pool: None,
            region: None,
        };

        assert!(is_known_here(&subject, &["attic".to_owned()], &view));
        assert!(!is_known_here(&subject, &["cellar".to_owned()], &view));
    }
}
