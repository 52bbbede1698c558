//! Keeps requests away from addresses at which the container of another node may answer.
//!
//! A peer gets the locations of containers from its own drivers, and from other peers by gossip. The leader writes new
//! addresses into the catalog, and records which nodes run in containers (`failover/container_addresses.rs`). After a
//! start, and after a restart of a container while its driver does not respond, such a node has no address until a
//! driver has located its container.

mod evaluation;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::NodeContainer;
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::gossip::ContainerReport;
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::model::{NodeId, NodeKey, PeerId};
use evenkeel_core::sys;
use evenkeel_driver::{AddressProblem, ContainerLocations, Executor, LocatedContainers, RestartWatch};
use tokio::sync::watch;

use self::evaluation::{AddressFindings, KnownContainers, merge_reports};

/// Time for which the reports of a peer that a container is gone stay valid after the peer is gone: it may be
/// restarting, as for an upgrade. For containers that the catalog has recorded, there is no limit.
const REPORT_LIFETIME: Duration = Duration::from_secs(60);
/// Interval at which the addresses of nodes and containers are compared while nothing changes. A failure of a node that
/// lasts longer is noticed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after a start in which a node is not down because no driver has located its container yet.
const START_TIME: Duration = Duration::from_secs(10);

type AddressProblems = Arc<BTreeMap<NodeKey, AddressProblem>>;

/// The parts of the peer that are needed to compare the addresses of nodes with those of their containers.
#[derive(Clone)]
struct AddressSources {
    executor: Executor,
    context: PeerContext,
    /// The containers of nodes that were recorded before this peer started. They count until it applies a committed
    /// catalog.
    saved: Arc<BTreeMap<NodeId, NodeContainer>>,
    /// The containers that drivers have located, kept if the child restarts.
    memory: Arc<Mutex<LocatedContainers>>,
    started: Instant,
}

/// Returns a channel with the nodes to whose addresses no requests may go, and the child that finds them. `saved`: the
/// containers that were recorded before this peer started.
pub fn address_problems_child(
    context: &PeerContext,
    executor: Executor,
    saved: Arc<BTreeMap<NodeId, NodeContainer>>,
) -> (watch::Receiver<AddressProblems>, ChildSpec) {
    let sources = AddressSources {
        executor,
        context: context.clone(),
        saved,
        memory: Arc::default(),
        started: sys::now(),
    };

    // No request and no check may use an address before the first comparison.
    let first = sources.mark_address_problems(
        &ContainerLocations::default(),
        ContainerReport::default(),
        &RestartWatch::default(),
        &BTreeMap::new(),
    );
    let (problems, problems_seen) = watch::channel(Arc::new(first.problems));

    let child = ChildSpec::task(
        "container-addresses",
        (sources, problems),
        |(sources, problems)| async move {
            let (containers, locations) = watch::channel(Arc::default());
            tokio::select! {
                () = sources.executor.watch_containers(&containers) => {}
                () = watch_address_problems(&sources, locations, &problems) => {}
            }
        },
    );
    (problems_seen, child)
}

impl AddressSources {
    /// Finds the nodes to whose addresses no requests may go now, and marks them in the view.
    fn mark_address_problems(
        &self,
        own: &ContainerLocations,
        reported: ContainerReport,
        connections: &RestartWatch,
        already_marked: &BTreeMap<NodeKey, AddressProblem>,
    ) -> AddressFindings {
        let view = self.context.view.load();
        let now = sys::now();
        let state = self.context.state.load();
        let containers = KnownContainers {
            own,
            reported,
            recorded: state
                .applied
                .managed()
                .map_or(&*self.saved, |managed| &managed.containers),
            connections,
            is_starting: now.saturating_duration_since(self.started) < START_TIME,
        };
        let findings = {
            let mut memory = sys::lock(&self.memory);
            containers.find_address_problems(&view, &mut memory, now)
        };

        if findings.problems.is_empty() && already_marked.is_empty() {
            return findings;
        }

        // New connections check this flag. It is set long before a new view removes the addresses of these nodes.
        for node in view.pools().flat_map(|pool| &pool.nodes) {
            let problem = findings.problems.get(&node.key);
            node.live.set_address_stale(problem.is_some());
            node.live
                .set_address_unconfirmed(problem.is_some_and(|problem| *problem != AddressProblem::ContainerGone));
        }
        findings
    }
}

/// Checks the addresses of nodes again whenever containers, the catalog or the state of peers change. Publishes the
/// result in `problems`, and in the report for other peers. Never returns.
async fn watch_address_problems(
    sources: &AddressSources,
    mut containers: watch::Receiver<Arc<ContainerLocations>>,
    problems: &watch::Sender<AddressProblems>,
) {
    let PeerContext {
        view,
        state: shared_state,
        ..
    } = &sources.context;
    let mut states = shared_state.subscribe();
    let mut catalogs_in_view = view.catalogs();
    let mut connections = RestartWatch::default();
    let mut recently_alive: BTreeMap<PeerId, Instant> = BTreeMap::new();
    loop {
        catalogs_in_view.borrow_and_update();
        let state = Arc::clone(&states.borrow_and_update());

        // A peer that has just left may only be restarting, so its reports of gone containers count a little longer.
        let now = sys::now();
        let living = &state.members;
        recently_alive.extend(living.iter().map(|member| (member.id.clone(), now)));
        recently_alive.retain(|_, alive_at| now.saturating_duration_since(*alive_at) < REPORT_LIFETIME);
        let reports = merge_reports(
            state.containers.reports_of(|peer| living.contains(peer)),
            state.containers.reports_of(|peer| recently_alive.contains_key(peer)),
        );

        let own_containers = Arc::clone(&containers.borrow_and_update());
        let old_problems = Arc::clone(&problems.borrow());
        let findings = sources.mark_address_problems(&own_containers, reports, &connections, &old_problems);

        connections.set_nodes(&findings.watched);
        if findings.is_location_outdated {
            sources.executor.locate_nodes_soon();
        }
        if findings.problems != *old_problems {
            problems.send_replace(Arc::new(findings.problems));
            shared_state.wake_parts();
        }
        if findings.report != *state.report.containers {
            shared_state.update(|state| state.report.containers = Arc::new(findings.report));
        }

        tokio::select! {
            () = next_change(&mut containers) => {}
            () = next_change(&mut catalogs_in_view) => {}
            () = next_change(&mut states) => {}
            () = connections.wait_for_possible_restart() => {}
            () = sys::sleep_until_tick(CHECK_INTERVAL) => {}
        }
    }
}
