//! Runs the health checks that [`HealthMonitor`] schedules, and gives the results back to it.
//!
//! A node to which this peer does not connect by itself is checked only while traffic suspects it, and at a peer that
//! reaches it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::link::{Channel, Link, MessageTarget, ReceivedMessage};
use evenkeel_cluster::part::{Inbox, Part, Step, catch_panic, follow};
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_cluster::wire::{FailureHint, SilenceHint};
use evenkeel_core::model::bounds::ADDRESSES_PER_NODE_MAX;
use evenkeel_core::model::{Catalog, Check, Health, Members, NodeId, NodeKey, TrafficFailure, Verdict};
use evenkeel_core::sys::{self, NameError, NameResolver, ResolvedName, Rng};
use evenkeel_core::view::{NodeView, View, ViewCell};
use evenkeel_driver::AddressProblem;
use tokio::sync::{mpsc, watch};

use super::check_addresses::{CheckBackend, CheckResult, try_addresses_in_order};
use super::dns::NameQuery;
use super::hints::Hint;
use super::manual::{ManualCheckResult, NodeFilter};
use super::monitor::{HealthMonitor, SavedNodeState};
use super::saved_names::SavedHostAddresses;
use super::vote::{CheckFailure, Finding, SuspicionCause, SuspicionChange};

/// Capacity of the queue that carries signs of failed nodes from the workers.
const SUSPECTS_MAX: usize = 1_024;
/// Longest pause between two steps while a check is in progress. Each step checks whether this peer runs late.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Shortest pause if nothing is due. Checks that become due within it begin together: with thousands of
/// nodes, a wakeup for each check would cost more than the check.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Interval at which other peers are told that this peer keeps time, and at which the view is searched for suspicions
/// that did not arrive here: the channel may have been full.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Value of [`SWEEP_EVERY`] during the first [`YOUNG`] after a start. Other peers ignore the reports of a peer until
/// its first sweep, so peers that start together know nothing before that.
const SWEEP_EVERY_YOUNG: Duration = Duration::from_millis(250);
const YOUNG: Duration = Duration::from_secs(5);
/// Time without a vote on one of several machines behind a host name, after which this peer checks it although others
/// are its observers.
const UNOBSERVED_MAX: Duration = Duration::from_secs(3);

/// Creates the health checks of a peer: the queue for signs of failed nodes, which are then checked at once, and the
/// child. `hints` are those of other peers.
pub fn health_child(
    context: &PeerContext,
    setup: HealthSetup,
    hints: mpsc::Receiver<ReceivedMessage>,
) -> (mpsc::Sender<TrafficFailure>, ChildSpec) {
    let inbox = Inbox::default().with(hints, Event::Hint);
    (
        inbox.add_queue(SUSPECTS_MAX, Event::Traffic),
        ChildSpec::part::<HealthChecks>(context, setup, inbox).critical(),
    )
}

struct HealthChecks {
    context: PeerContext,
    setup: HealthSetup,
    monitor: HealthMonitor,
    members: Arc<Members>,
    catalog: Arc<Catalog>,
    /// Changes with the catalog of the view, which may get a node earlier or later than this part.
    view_catalog: watch::Receiver<()>,
    /// Changes when the replication role of a database changes.
    roles: watch::Receiver<()>,
    names: NameResolver,
    /// True if a name has other addresses than those that were saved.
    names_changed: bool,
    started: Instant,
    swept: Instant,
    /// The time at which this part should go on: the deadline of the last step, or the last time within this one.
    scheduled: Instant,
}

/// An event of health checks. An error is the message of a panic, which affects no other check.
enum Event {
    Traffic(TrafficFailure),
    Hint(ReceivedMessage),
    Checked(usize, Result<CheckResult, String>),
    Resolved(usize, NameQuery, Result<Result<ResolvedName, NameError>, String>),
}

impl Part for HealthChecks {
    const NAME: &'static str = "health";
    type Setup = HealthSetup;
    type Event = Event;

    async fn start(context: PeerContext, mut setup: HealthSetup) -> Result<Self, String> {
        let state = context.state.load();
        let now = sys::now();
        let members = Arc::clone(&state.members);
        let catalog = Arc::clone(&state.applied.catalog);

        // These channels are marked as changed, so that the first `on_wake` reads them. They may have changed while
        // this part was down, for example because a container returned to its address.
        let mut view_catalog = context.view.catalogs();
        let mut roles = context.view.roles();
        view_catalog.mark_changed();
        roles.mark_changed();
        setup.address_problems.mark_changed();

        let saved = saved_node_states(&context.view);
        let mut monitor = HealthMonitor::new(
            &catalog,
            saved,
            Arc::clone(&members),
            setup.start_by,
            setup.rng.clone(),
            now,
        );
        monitor.set_saved_names(Arc::clone(&setup.saved_names.borrow()));

        Ok(Self {
            context,
            setup,
            monitor,
            members,
            catalog,
            view_catalog,
            roles,
            names: NameResolver::from_system_files(),
            names_changed: false,
            started: now,
            swept: now,
            // Reads the clock again, because creating the monitor takes a while with thousands of nodes.
            scheduled: sys::now() + PAUSE_MAX,
        })
    }

    fn on_wake(&mut self, step: &mut Step<Event>) {
        self.note_lateness(step.now);
        let cell = &self.context.view;
        let now = step.now;

        if follow(&mut self.members, &step.state.members) {
            let view = cell.load();
            self.monitor
                .set_members(Arc::clone(&self.members), |id| has_verdict(&view, id), now);
        }
        if follow(&mut self.catalog, &step.state.applied.catalog) {
            let view = cell.load();
            self.monitor
                .apply_catalog(&self.catalog, |id| has_verdict(&view, id), now);
        }

        if let Some(problems) = take_change(&mut self.setup.address_problems) {
            self.monitor.set_address_problems(problems, now);
        }
        if take_change(&mut self.view_catalog).is_some() {
            self.monitor.resend_outdated_states(&saved_node_states(cell));
        }
        if take_change(&mut self.roles).is_some() {
            let view = cell.load();
            self.monitor
                .expedite_database_checks(|id| view.node(id).and_then(|(pool, _)| pool.headless_since()), now);
        }
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        self.note_lateness(step.now);
        let monitor = &mut self.monitor;
        let now = step.now;

        match event {
            Event::Traffic(TrafficFailure::Hard(node)) => monitor.on_suspicion(node, SuspicionCause::Gone, now),
            Event::Traffic(TrafficFailure::Silent(node)) => monitor.on_suspicion(node, SuspicionCause::Silent, now),
            Event::Traffic(TrafficFailure::Soft(node)) => monitor.on_broken_exchange(node, now),
            Event::Hint(message) => {
                let (nodes, are_silent) = read_hint(&message);
                for node in &nodes {
                    if are_silent {
                        monitor.on_silence_hint(node, now);
                    } else {
                        monitor.on_hint(node, now);
                    }
                }
            }
            Event::Checked(index, Ok(mut result)) => {
                if let Some(key) = monitor.node_of_main_check(index) {
                    self.context
                        .view
                        .read(|view| apply_refusals(view, key, &mut result.finding));
                }
                if let Some((node, suspicion)) = monitor.on_check_result(index, result, now) {
                    self.apply_suspicion(node, suspicion, now);
                }
            }
            Event::Resolved(number, query, Ok(lookup)) => {
                let left_out = lookup.as_ref().map_or(0, |resolved| resolved.left_out);
                let has_changed = monitor.on_name_resolved(number, lookup, now);
                self.names_changed |= has_changed;
                if has_changed && left_out > 0 {
                    tracing::warn!(
                        name = %query.name, left_out,
                        "A host name has more than {ADDRESSES_PER_NODE_MAX} addresses; the others are not used"
                    );
                }
            }
            Event::Checked(index, Err(error)) => {
                tracing::error!(error, "A health check ended without a result");
                monitor.on_check_aborted(index, now);
            }
            Event::Resolved(number, _, Err(error)) => {
                tracing::error!(error, "The lookup of a host name ended without a result");
                monitor.on_lookup_aborted(number, now);
            }
        }
    }

    /// Starts everything that is due, and sends as many results to the view as its queue has room for.
    fn advance(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        let now = step.now;
        self.note_lateness(now);
        let is_young = now.saturating_duration_since(self.started) < YOUNG;
        let sweep_interval = if is_young { SWEEP_EVERY_YOUNG } else { SWEEP_EVERY };
        if sys::next_tick(self.swept, sweep_interval) <= now {
            self.swept = now;
            self.run_periodic_tasks(now);
        }

        for hint in self.monitor.take_due_hints(now) {
            if let Some(link) = &self.context.link {
                send_hint(&**link, &hint);
            }
        }
        self.start_due_checks(step);
        self.start_due_lookups(step);

        while self.monitor.has_output()
            && let Ok(place) = self.context.view_events.try_reserve()
            && let Some(output) = self.monitor.take_output()
        {
            place.send(output);
        }

        if !step.state.is_checked && self.monitor.is_first_round_done() {
            self.context.state.update(|state| state.is_checked = true);
        }

        let next = if self.monitor.has_output() {
            Some(now)
        } else {
            self.monitor.next_due()
        };

        // A stall of this peer can spoil only the checks that are in progress.
        let period = if self.monitor.is_checking() {
            PAUSE_MAX
        } else {
            sweep_interval
        };
        let tick = sys::next_tick(now, period);
        self.scheduled = next.map_or(tick, |next| next.max(now + PAUSE_MIN).min(tick));
        Some(self.scheduled)
    }
}

/// Records that a service has refused a check, and fails its later checks until its peer reports it again. The vote
/// then also protects the peers that did not try to connect while the port was closed.
fn apply_refusals(view: &View, key: NodeKey, finding: &mut Finding) {
    let Some((_, node)) = view.node_by_key(key) else { return };

    if finding.result == Err(CheckFailure::Hard) {
        node.live.record_refusal();
    } else if finding.result.is_ok() && node.live.awaits_report() {
        let text = "the port accepts connections again, but the peer of the service has not confirmed it";
        *finding = Finding::new(Err(CheckFailure::Hard), text.to_owned());
    }
}

fn has_verdict(view: &View, id: &NodeId) -> bool {
    view.node(id)
        .is_some_and(|(_, node)| node.state.verdict != Verdict::Unknown)
}

/// Returns the value of a channel if it has changed since the last call.
fn take_change<T: Clone>(channel: &mut watch::Receiver<T>) -> Option<T> {
    let value = channel.borrow_and_update();
    value.has_changed().then(|| value.clone())
}

impl HealthChecks {
    /// Spawns a task for each check that is due. If this peer reaches a node only through another peer (the node is
    /// "carried"), that peer runs the check.
    fn start_due_checks(&mut self, step: &mut Step<Event>) {
        let mut cached_view = None;
        while let Some(due) = self.monitor.take_due_check(step.now) {
            let view = cached_view.get_or_insert_with(|| self.context.view.load());
            let pool_and_node = due.targets.first().and_then(|target| view.node(&target.node));
            if let Some((_, node)) = pool_and_node
                && node.settings().is_carried
            {
                let context = self.context.clone();
                let node = Arc::clone(node);
                step.spawn(async move {
                    Event::Checked(due.index, Ok(check_at_carrier(&context, &node, &due.check).await))
                });
                continue;
            }

            let backend = self.setup.backend.clone();
            step.spawn(async { Event::Checked(due.index, catch_panic(try_addresses_in_order(due, backend)).await) });
        }
    }

    fn start_due_lookups(&mut self, step: &mut Step<Event>) {
        while let Some((number, query)) = self.monitor.take_due_name(step.now) {
            let names = self.names.clone();
            step.spawn(async move {
                let lookup = catch_panic(resolve_name(&names, &query)).await;
                Event::Resolved(number, query, lookup)
            });
        }
    }

    /// Notes if this peer has stalled, so that checks which timed out meanwhile do not count against their nodes.
    fn note_lateness(&mut self, now: Instant) {
        let scheduled = std::mem::replace(&mut self.scheduled, now);
        if self.monitor.record_wakeup(scheduled, now) {
            let late_ms = (now - scheduled).as_millis();
            tracing::warn!(
                late_ms,
                "this peer was late itself; failed checks of this round are not counted"
            );
        }
    }

    /// Runs the periodic tasks of the monitor, saves changed host names, and checks nodes that workers suspect although
    /// no message about them arrived here.
    fn run_periodic_tasks(&mut self, now: Instant) {
        self.monitor.run_periodic_tasks(now);
        if std::mem::take(&mut self.names_changed) {
            self.setup
                .saved_names
                .send_replace(Arc::new(self.monitor.names_to_save()));
        }

        let view = self.context.view.load();
        for node in view.pools().flat_map(|pool| pool.instances.iter()) {
            if node.live.is_suspect() && !self.monitor.is_suspected(node.key) {
                let cause = if node.live.is_silent() {
                    SuspicionCause::Silent
                } else {
                    SuspicionCause::Gone
                };
                self.monitor.on_suspicion(node.key, cause, now);
            }
            if node.is_unobserved_for(UNOBSERVED_MAX, now) {
                self.monitor.observe_machine(node.key, now);
            }
        }
    }
}

/// Resolves the host name of a node, or the instances of a service.
async fn resolve_name(names: &NameResolver, query: &NameQuery) -> Result<ResolvedName, NameError> {
    if query.is_service {
        names.resolve_service(&query.name).await
    } else {
        names.resolve_uncached(&query.name).await
    }
}

/// Time for the way to the other peer and back, in addition to the timeout of the check.
const CALL_TIME: Duration = Duration::from_secs(3);

/// Checks a node to which this peer does not connect itself, by asking the peer that would forward the next connection.
/// Without a result from that peer, the finding is `CheckFailure::Ours`, which says nothing about the node.
async fn check_at_carrier(context: &PeerContext, node: &NodeView, check: &Check) -> CheckResult {
    let began = sys::now();
    let mut rows: Vec<ManualCheckResult> = Vec::new();
    // A node that is down needs no request: the peers of its region check it often, and report when it returns.
    if let Some(trunk) = node.live.best_trunk()
        && node.state.verdict != Verdict::Down
    {
        let filter = NodeFilter {
            node: Some(node.settings().id.clone()),
            ..NodeFilter::default()
        };
        if let Some(report) = context.call(trunk.peer(), filter, check.timeout + CALL_TIME).await {
            rows = report.items;
        }
    }

    CheckResult {
        began,
        finding: finding_from_carrier_rows(rows, check),
        responding: None,
    }
}

/// Converts the results that another peer reports for `check` to a finding. The node is up if any address passed.
fn finding_from_carrier_rows(mut rows: Vec<ManualCheckResult>, check: &Check) -> Finding {
    rows.retain(|row| row.check == check.name && row.found.is_some());

    if let Some(passed) = rows.iter().find(|row| row.found != Some(Health::Down)) {
        return Finding {
            connect: Some(Duration::ZERO),
            ..Finding::new(Ok(Health::Up), passed.result.clone())
        };
    }
    match rows.into_iter().next() {
        Some(failed) if failed.connect_ms.is_some() => Finding::new(Err(CheckFailure::Soft), failed.result),
        Some(failed) => Finding::new(Err(CheckFailure::Hard), failed.result),
        None => Finding::new(Err(CheckFailure::Ours), "observed by other peers".to_owned()),
    }
}

/// Sends a hint to the one peer that it is for: the nodes that do not respond, and then all failed ones.
fn send_hint(link: &dyn Link, Hint { to, nodes, silent }: &Hint) {
    // It goes first: a peer that knows it asks for a response at once, and not whether the node takes connections.
    let silent = SilenceHint::new(silent.clone()).map(|hint| hint.encode());
    let all = FailureHint::new(nodes.clone()).map(|hint| hint.encode());
    for encoded in [silent, all].into_iter().flatten() {
        match encoded {
            Ok(bytes) => link.send(MessageTarget::Peer(to.clone()), Channel::Hint, bytes.into()),
            Err(error) => tracing::error!(%error, "Cannot encode a health check hint for another peer"),
        }
    }
}

/// Returns the nodes in the hint of another peer, and whether they accept requests but respond to none.
fn read_hint(ReceivedMessage { from, bytes, .. }: &ReceivedMessage) -> (Vec<NodeId>, bool) {
    if let Ok(hint) = SilenceHint::decode(bytes) {
        return (hint.nodes().to_vec(), true);
    }
    match FailureHint::decode(bytes) {
        Ok(hint) => (hint.nodes().to_vec(), false),
        Err(error) => {
            tracing::debug!(peer = %from, %error, "Cannot decode a health check hint from another peer");
            (Vec::new(), false)
        }
    }
}

/// Time that a starting peer waits to find other peers, with which it shares the health checks of nodes. It allows some
/// round trips, and takes little of the second within which the peer is to be ready.
const COMPANY_WAIT_MAX: Duration = Duration::from_millis(400);

/// Everything that health checks need beside the context of their peer.
#[derive(Clone, Debug)]
pub struct HealthSetup {
    /// Nodes whose containers are not at the node's address.
    pub address_problems: watch::Receiver<Arc<BTreeMap<NodeKey, AddressProblem>>>,
    /// Time from which nodes are checked even if no other peer is alive.
    pub start_by: Instant,
    /// Random number generator.
    pub rng: Rng,
    /// The last addresses of host names. The initial value is from before the start of this peer.
    pub saved_names: watch::Sender<Arc<SavedHostAddresses>>,
    /// Runs the checks, on real or on simulated nodes.
    pub backend: CheckBackend,
}

impl HealthSetup {
    /// Creates the setup of a peer that knows no containers and no addresses of host names yet.
    pub fn new(context: &PeerContext, backend: CheckBackend, rng: Rng) -> Self {
        let mut start_by = sys::now();
        if context.link.is_some() {
            start_by += COMPANY_WAIT_MAX;
        }

        let (_, address_problems) = watch::channel(Arc::default());
        Self {
            address_problems,
            start_by,
            rng,
            saved_names: watch::Sender::default(),
            backend,
        }
    }
}

/// Returns the observation and the addresses that the view has of each node.
fn saved_node_states(view: &ViewCell) -> HashMap<NodeKey, SavedNodeState> {
    let view = view.load();
    let mut states = HashMap::new();
    for pool in view.pools() {
        for node in pool.instances.with_nodes() {
            let machines = pool
                .instances
                .behind(node)
                .filter_map(|machine| Some((machine.to_instance()?, machine.observation.clone())))
                .collect();
            let state = SavedNodeState {
                observation: node.observation.clone(),
                addresses: node.addresses.clone(),
                machines,
            };
            states.insert(node.key, state);
        }
    }
    states
}

impl HealthChecks {
    /// Applies a change of suspicion to the live state of a node, by which the workers choose nodes for requests.
    fn apply_suspicion(&self, key: NodeKey, suspicion: SuspicionChange, now: Instant) {
        let view = self.context.view.load();
        // The view may still have the old address of the node, or already a newer one.
        let Some((pool, node)) = view.node_by_key(key) else {
            return;
        };

        let id = &node.settings().id;
        let name = &pool.settings().name;
        let address = node.instance_address().map(tracing::field::display);
        match suspicion {
            SuspicionChange::Disproved | SuspicionChange::Reconnected => {
                if node.live.is_unresponsive() {
                    tracing::info!(node = %id, address, pool = %name, "Node responds again");
                }
                node.live.end_silence(now, suspicion == SuspicionChange::Disproved);
                let was_suspected = node.live.clear_suspicion();
                if was_suspected {
                    // Requests that wait for a free place may use this node now.
                    pool.live.wake_all();
                }
            }
            SuspicionChange::Raised => {
                node.live.suspect();
            }
            SuspicionChange::Silent => {
                node.live.suspect_silent();
            }
            SuspicionChange::Confirmed => {
                let is_newly_confirmed = node.live.confirm_silence(now);
                if is_newly_confirmed {
                    tracing::warn!(
                        node = %id, address, pool = %name,
                        "Node does not respond to requests, and failed a check; other nodes get its new requests"
                    );
                    // Requests of its sessions that wait for a free slot there may use other nodes now.
                    pool.live.wake_all();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
