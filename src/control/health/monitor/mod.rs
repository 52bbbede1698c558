//! Coordinates the checks of all nodes: when each one runs, how results change the state of nodes, and what other
//! parts of the peer and other peers are told. The caller passes in events and the time, and takes out checks and
//! [`Output`]s.

mod address_problems;
mod addresses;
mod change;
mod claims;
mod failure_reports;
mod families;
mod instances;
mod moves;
mod node_check;
mod output;
mod roles;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::CHECKS_IN_FLIGHT_MAX;
use evenkeel_core::model::{
    Catalog, CheckTarget, Instance, Members, NodeAddress, NodeId, NodeKey, Observation, PoolName,
};
use evenkeel_core::sys::Rng;
use evenkeel_core::view::observers::ObservedNode;
use evenkeel_driver::AddressProblem;

use self::claims::AddressClaim;
use self::instances::HostExpansion;
use self::node_check::{DatabaseStatus, FirstRoundStatus, NodeCheck, PAUSE_MIN};
use super::check_addresses::{CheckRequest, CheckResult};
use super::dns::NameSchedule;
use super::hints::HintQueue;
use super::outage::Outage;
use super::replication_lag::PrimaryLog;
use super::schedule::{LatenessDetector, Schedule};
use super::vote::{CheckFailure, Finding, SuspicionChange};

/// Checks with an interval of at least [`BATCHED_FROM`] begin only at multiples of this time. With thousands of nodes,
/// a check needs a third less CPU time if it runs right after others.
const BATCH_STEP: Duration = Duration::from_millis(40);
const BATCHED_FROM: Duration = Duration::from_secs(4);
/// Time without a change after which the set of live peers counts as known. Peers that start together find each other
/// one by one.
const MEMBERS_SETTLE: Duration = Duration::from_millis(100);

/// State of a node from before a restart.
#[derive(Clone, Debug, Default)]
pub(super) struct SavedNodeState {
    pub(super) observation: Observation,
    pub(super) addresses: Vec<SocketAddr>,
    /// The machines behind its host name, if there are several.
    pub(super) machines: Vec<(Instance, Observation)>,
}

/// The state of all nodes and their checks.
#[derive(Debug)]
pub(super) struct HealthMonitor {
    /// Nodes by number.
    nodes: Vec<MonitoredNode>,
    /// Numbers of the nodes that are in the catalog and not disabled.
    numbers: HashMap<NodeId, usize>,
    /// Numbers of these nodes, and of the machines behind their host names.
    keys: HashMap<NodeKey, usize>,
    /// Number of machines behind host names that stand for several.
    machine_count: usize,
    /// Numbers that can be reused for other nodes.
    free: Vec<usize>,
    /// Checks by number. A removed check keeps its number while it is in progress.
    checks: Vec<NodeCheck>,
    /// Numbers that can be reused for other checks.
    free_checks: Vec<usize>,
    /// Nodes that are not checked because an operator disabled them.
    disabled: HashMap<NodeKey, NodeId>,
    /// Log positions of the primaries of PostgreSQL pools.
    written: HashMap<PoolName, PrimaryLog>,
    /// Nodes to whose addresses no requests may go.
    address_problems: Arc<BTreeMap<NodeKey, AddressProblem>>,
    /// Times at which the checks are due.
    schedule: Schedule,
    names: NameSchedule,
    /// Nodes that share each name, by the number of the name.
    named: Vec<Vec<usize>>,
    punctuality: LatenessDetector,
    outage: Outage,
    rng: Rng,
    /// The live peers. They determine who observes each node.
    members: Arc<Members>,
    /// Time before which no node is checked.
    begin: Instant,
    /// Latest possible value of `begin`.
    start_by: Instant,
    hints: HintQueue,
    /// Nodes with changes that have not been sent, each once.
    unsent: VecDeque<usize>,
    /// Disabled nodes whose state has not been sent yet.
    unsent_disabled: BTreeSet<NodeKey>,
    /// Time of a sweep that has not been sent yet.
    swept: Option<Instant>,
    /// Number of checks in the first round without a result that was sent.
    round_left: usize,
}

#[derive(Debug)]
struct MonitoredNode {
    id: NodeId,
    pool: PoolName,
    /// True if the node was removed from the catalog.
    is_gone: bool,
    /// Key by which the view and other peers know the node.
    key: NodeKey,
    /// Determines the observers of the node.
    observed: ObservedNode,
    /// Number of the host name; `None`: the address is literal.
    name: Option<usize>,
    address: NodeAddress,
    /// Known addresses of the node. The list is empty if the name does not resolve or has not been resolved yet, or
    /// if other nodes have taken over all addresses.
    addresses: Vec<SocketAddr>,
    /// Those of them to which the host name of the node no longer leads.
    former: Option<FormerAddresses>,
    /// Addresses of this node that other nodes have got since.
    claims: Vec<AddressClaim>,
    /// Numbers of the machines behind the host name, if it stands for several. They have the addresses then.
    machines: Vec<usize>,
    /// State of these machines, and of the choice among their addresses.
    expansion: HostExpansion,
    /// Numbers of the node's checks; never empty. The first check connects to the port for requests, so it is also
    /// the one that investigates suspicions of traffic.
    checks: Vec<usize>,
    /// The reason why no requests may go to the address of the node.
    address_problem: Option<AddressProblem>,
    addresses_changed: bool,
    observation_changed: bool,
}

/// Addresses to which the host name of a node no longer leads, and which the node still uses.
#[derive(Clone, Debug)]
struct FormerAddresses {
    addresses: Vec<SocketAddr>,
    since: Instant,
}

impl HealthMonitor {
    /// Creates a monitor for all nodes that are not disabled. Checks begin at once if another peer is alive. A peer
    /// that is alone waits for others until `start_by`, so that it does not check nodes that they will observe.
    pub(super) fn new(
        catalog: &Catalog,
        saved: HashMap<NodeKey, SavedNodeState>,
        members: Arc<Members>,
        start_by: Instant,
        rng: Rng,
        now: Instant,
    ) -> Self {
        let node_count = catalog.nodes().count();
        let mut monitor = Self {
            nodes: Vec::with_capacity(node_count),
            numbers: HashMap::new(),
            keys: HashMap::new(),
            machine_count: 0,
            free: Vec::new(),
            checks: Vec::with_capacity(node_count),
            free_checks: Vec::new(),
            disabled: HashMap::new(),
            written: HashMap::new(),
            address_problems: Arc::default(),
            schedule: Schedule::new(0, CHECKS_IN_FLIGHT_MAX),
            names: NameSchedule::new(),
            named: Vec::new(),
            punctuality: LatenessDetector::default(),
            outage: Outage::default(),
            rng,
            begin: if members.is_alone() { start_by.max(now) } else { now },
            start_by,
            members,
            hints: HintQueue::default(),
            unsent: VecDeque::new(),
            unsent_disabled: BTreeSet::new(),
            swept: None,
            round_left: 0,
        };
        monitor.add_first_catalog(catalog, saved, now);
        monitor
    }

    /// Compares the time for which a timer was set with the current time. Call this before the events that arrived in
    /// the meantime. Returns whether this peer is late.
    pub(super) fn record_wakeup(&mut self, scheduled: Instant, now: Instant) -> bool {
        self.punctuality.record_wakeup(scheduled, now)
    }

    /// Returns whether any check is in progress.
    pub(super) fn is_checking(&self) -> bool {
        self.schedule.is_any_in_progress()
    }

    /// Returns the time at which something is due; `None`: only an event can change that.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let next_check = self.schedule.next_due().map(|next| next.max(self.begin));
        [next_check, self.names.next_due(), self.hints.next_due()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Applies a change of the live peers. Nodes that this peer observes from now on are due at once if their state
    /// is unknown (`is_known`), and otherwise at a random time within their first interval. Nodes that it no longer
    /// observes are left to other peers.
    pub(super) fn set_members(&mut self, members: Arc<Members>, is_known: impl Fn(&NodeId) -> bool, now: Instant) {
        self.members = members;
        if now < self.begin {
            self.begin = self.start_by.min(now + MEMBERS_SETTLE);
        }
        for index in 0..self.nodes.len() {
            if !self.nodes[index].is_gone {
                self.update_observing(index, &is_known, now);
            }
        }
    }

    /// Starts or stops observing a node, according to the live peers and the settings.
    fn update_observing(&mut self, index: usize, is_known: impl Fn(&NodeId) -> bool, now: Instant) {
        let node = &self.nodes[index];
        let observing = node.observed.is_observed_here(&self.members);

        let mut has_any_changed = false;
        for number in node.checks.clone() {
            let has_changed = self.checks[number].machine.set_observing(observing);
            if !has_changed {
                continue;
            }
            has_any_changed = true;
            if observing {
                self.on_observing_started(number, &is_known, now);
            } else {
                self.on_observing_stopped(number);
            }
        }

        if has_any_changed {
            self.queue_observation(index);
        }
    }

    /// Schedules a check of a node that this peer has begun to observe.
    fn on_observing_started(&mut self, number: usize, is_known: &dyn Fn(&NodeId) -> bool, now: Instant) {
        let checked = &self.checks[number];
        if !checked.machine.needs_checks(now) {
            return;
        }

        // Check at once if no peer knows the state of the node. Otherwise spread the checks over the interval.
        let node = &self.nodes[checked.node];
        let spread = if is_known(&node.id) { self.rng.fraction() } else { 0.0 };
        let due = now + checked.check.interval.mul_f64(spread);
        if !node.addresses.is_empty() {
            self.schedule.bring_forward(number, due);
        }
    }

    /// Cancels a check of a node that this peer no longer observes, unless the check has another reason to run.
    fn on_observing_stopped(&mut self, number: usize) {
        let checked = &mut self.checks[number];
        let has_address = !self.nodes[checked.node].addresses.is_empty();
        // The first round of checks must not wait for a check that this peer no longer runs.
        if checked.round != FirstRoundStatus::Done && has_address {
            checked.round = FirstRoundStatus::Done;
            self.round_left -= 1;
        }
        if !checked.has_reason_to_run() {
            self.schedule.clear_due_time(number);
        }
    }

    /// Updates addresses and machines that change only with time. Announces that this peer keeps time, unless it was
    /// late just now.
    pub(super) fn run_periodic_tasks(&mut self, now: Instant) {
        self.restore_unresolved_names(now);
        self.review_machines(now);
        if !self.punctuality.was_late_since(now) {
            self.swept = Some(now);
        }
    }

    /// Returns a check to run now. It is in progress until [`HealthMonitor::on_check_result`] or
    /// [`HealthMonitor::on_check_aborted`].
    pub(super) fn take_due_check(&mut self, now: Instant) -> Option<CheckRequest> {
        if now < self.begin {
            return None;
        }

        while let Some(number) = self.schedule.take_due(now) {
            let checked = &mut self.checks[number];
            let node = &self.nodes[checked.node];
            checked.begin(node.addresses_to_check());
            match node.address_problem.clone() {
                Some(problem) => self.finish_without_connecting(number, &problem, now),
                None => return Some(self.prepare_check_request(number)),
            }
        }
        None
    }

    /// Chooses the settings of a check that has just begun, and returns the request with a target for each address.
    fn prepare_check_request(&mut self, number: usize) -> CheckRequest {
        let checked = &mut self.checks[number];
        // If the node accepts connections but does not respond, a check that only connects would prove nothing.
        let is_silent = checked.machine.is_silent() || checked.is_for_silence;
        checked.is_for_response = is_silent && !checked.check.needs_response();
        let check = checked.effective_check();

        let node = &self.nodes[checked.node];
        let target = |address: &SocketAddr| CheckTarget {
            node: node.id.clone(),
            address: check.target_address(*address),
            transport: checked.transport.clone(),
            proxy_protocol: check.proxy_protocol,
            host: node.address.host.clone(),
            authority: Arc::clone(&checked.authority),
        };
        let targets = checked.checked_addresses.iter().map(target).collect();
        CheckRequest {
            index: number,
            targets,
            check,
        }
    }

    /// Returns the node of a check, if that is the check which connects to its port for requests.
    pub(super) fn node_of_main_check(&self, number: usize) -> Option<NodeKey> {
        let checked = self.checks.get(number).filter(|checked| !checked.is_gone)?;
        let node = &self.nodes[checked.node];
        (node.checks.first() == Some(&number)).then_some(node.key)
    }

    /// Ends a check, and applies its result unless that is outdated. Returns the node if its suspicion changes.
    pub(super) fn on_check_result(
        &mut self,
        number: usize,
        mut check_result: CheckResult,
        now: Instant,
    ) -> Option<(NodeKey, SuspicionChange)> {
        let finding = &mut check_result.finding;
        if finding.result.is_err() && self.punctuality.was_late_since(check_result.began) {
            finding.result = Err(CheckFailure::Ours);
            finding.text = format!("not counted, because this peer itself was delayed: {}", finding.text);
        }

        self.schedule.finish(number);
        let checked = &mut self.checks[number];
        if checked.is_gone {
            self.free_checks.push(number);
            return None;
        }

        let node = &self.nodes[checked.node];
        node.correct_finding(finding);
        checked.finished = Some(now);
        let is_current = checked
            .checked_addresses
            .iter()
            .any(|address| node.addresses.contains(address));
        if !is_current {
            // The node has moved, or the check has changed. The new check runs as soon as there is an address.
            return None;
        }

        self.apply_current_result(number, check_result, now)
    }

    /// Updates the vote and the addresses of a node from a result, and schedules the next run of the check. Returns the
    /// change of the node's suspicion, for which only its main check counts.
    fn apply_current_result(
        &mut self,
        number: usize,
        check_result: CheckResult,
        now: Instant,
    ) -> Option<(NodeKey, SuspicionChange)> {
        let CheckResult {
            began,
            mut finding,
            responding,
        } = check_result;
        let checked = &self.checks[number];
        let index = checked.node;
        let node = &self.nodes[index];
        let key = node.key;
        let is_main_check = node.checks[0] == number;
        // Another peer reported that the node does not respond, and the quick check that followed has failed too.
        let failed_quick_check = checked.is_for_silence && finding.result == Err(CheckFailure::Soft);
        let status_before = DatabaseStatus::from_check_state(&checked.machine);

        self.correct_replication_lag(index, &mut finding, now);
        let suspicion = if failed_quick_check {
            self.record_failed_quick_check(number, finding, now)
        } else {
            self.record_finding(number, finding, now)
        };
        if is_main_check && let Some(responding) = responding {
            self.prefer_responding_address(number, responding);
        }
        self.handle_status_change(number, status_before, now);
        self.schedule_next_check(number, began, failed_quick_check, now);

        self.queue_observation(index);
        match &self.nodes[index].expansion.machine {
            Some(machine) => self.remove_missing_machines(machine.of, now),
            None => self.review_former_addresses(index, now),
        }

        if !is_main_check {
            return None;
        }
        suspicion.map(|change| (key, change))
    }

    /// Compares the log position of a database with those of its primary, and corrects the lag that it reports.
    fn correct_replication_lag(&mut self, index: usize, finding: &mut Finding, now: Instant) {
        if let Some(replication) = &mut finding.replication
            && let Some(position) = finding.log_position
        {
            let primary_log = self.written.entry(self.nodes[index].pool.clone()).or_default();
            *replication = primary_log.raise_reported_lag(*replication, position, now);
        }
    }

    /// Records that a node has failed the check with a short timeout that follows another peer's report of silence.
    /// Such a failure raises a suspicion, but does not confirm it. Returns how the suspicion changes.
    fn record_failed_quick_check(&mut self, number: usize, finding: Finding, now: Instant) -> Option<SuspicionChange> {
        let checked = &mut self.checks[number];
        checked.record_failure_of_stricter_check(finding, now);
        checked.machine.note_silence();
        checked.is_evidence_of_silence().then_some(SuspicionChange::Silent)
    }

    /// Applies a finding to the vote of a check, and gives other peers a hint if it is news to them. Returns how the
    /// suspicion of the node changes.
    fn record_finding(&mut self, number: usize, finding: Finding, now: Instant) -> Option<SuspicionChange> {
        let is_soft_failure = finding.result == Err(CheckFailure::Soft);
        let checked = &mut self.checks[number];
        if is_soft_failure && checked.is_for_response {
            // This check waited for a response, which the configured check does not require.
            checked.record_failure_of_stricter_check(finding, now);
            return checked.is_evidence_of_silence().then_some(SuspicionChange::Confirmed);
        }

        let is_news = self.would_finding_be_news(number, &finding);
        let checked = &mut self.checks[number];
        let reason = checked.reason();
        let suspicion = checked.machine.apply_finding(&finding, reason, now);
        if finding.result != Err(CheckFailure::Ours) {
            checked.record_first_result();
        }
        if is_news || suspicion == Some(SuspicionChange::Raised) {
            self.hint_other_peers(number, now);
        }

        // A soft failure never raises or ends a suspicion, but it can confirm that the node is silent.
        if is_soft_failure && self.checks[number].is_evidence_of_silence() {
            return Some(SuspicionChange::Confirmed);
        }
        suspicion
    }

    /// Returns whether a finding that is not applied yet is an early sign that the node fails or recovers.
    fn would_finding_be_news(&self, number: usize, finding: &Finding) -> bool {
        let checked = &self.checks[number];
        match finding.result {
            // A recovery needs a hint only in a large outage. Otherwise all peers check the failed nodes often anyway.
            Ok(_) => checked.machine.would_success_be_news() && self.outage.is_limiting(),
            Err(CheckFailure::Ours | CheckFailure::Forbidden) => false,
            Err(_) => checked.machine.would_failure_be_news() && checked.check.critical,
        }
    }

    /// Queues a hint that asks other peers to check the node of this check too.
    fn hint_other_peers(&mut self, number: usize, now: Instant) {
        let checked = &self.checks[number];
        // If a hint caused this check, the sender of that hint has told the other peers already.
        if checked.reason().hint || self.members.is_alone() {
            return;
        }
        let is_silent = false;
        self.hints.add_hint(checked.node, is_silent, now);
    }

    /// Makes the address that passed a check the first of its node. `responding`: its index among the checked ones.
    fn prefer_responding_address(&mut self, number: usize, responding: usize) {
        let checked = &self.checks[number];
        let node = &mut self.nodes[checked.node];
        if let Some(passed) = checked.checked_addresses.get(responding)
            && let Some(position) = node.addresses.iter().position(|address| address == passed)
            && position > 0
        {
            node.addresses[..=position].rotate_right(1);
            node.addresses_changed = true;
        }
    }

    /// Schedules the next run of a check that has just ended.
    fn schedule_next_check(&mut self, number: usize, began: Instant, failed_quick_check: bool, now: Instant) {
        let checked = &mut self.checks[number];
        let state = &mut checked.machine;
        if state.is_suspected() && checked.suspected_meanwhile {
            self.schedule_check(number, now);
        } else if let Some(interval) = state.next_check_interval(&mut self.outage, now, &mut self.rng) {
            let earliest = now + interval.min(PAUSE_MIN);
            let mut due = (began + interval).max(earliest);
            if interval >= BATCHED_FROM {
                due = self.batch_before(due);
            }
            self.schedule_check(number, due);
        }

        let checked = &self.checks[number];
        let was_failure_reported_meanwhile = checked.hinted || checked.exchange_broke;
        if was_failure_reported_meanwhile || failed_quick_check {
            // The result is not conclusive: the check began before the reported failure, or had a short timeout.
            self.schedule.bring_forward(number, checked.earliest_start(now));
        }
    }

    /// Handles a check that ended without a result, which says nothing about the node.
    pub(super) fn on_check_aborted(&mut self, number: usize, now: Instant) {
        let text = "not checked: internal error in the check of this peer; please report it".to_owned();
        let finding = Finding::new(Err(CheckFailure::Ours), text);
        self.on_check_result(
            number,
            CheckResult {
                began: now,
                finding,
                responding: None,
            },
            now,
        );
    }

    /// Returns whether every node that this peer has to check was checked, and all results were taken out.
    pub(super) fn is_first_round_done(&self) -> bool {
        self.round_left == 0
    }

    /// Returns the last time up to `at` at which a batch of checks begins.
    fn batch_before(&self, at: Instant) -> Instant {
        let into_batch = at.saturating_duration_since(self.start_by).as_nanos() % BATCH_STEP.as_nanos();
        at - Duration::from_nanos(u64::try_from(into_batch).unwrap_or(0))
    }

    /// Schedules a check for `at`, if the node has an address.
    fn schedule_check(&mut self, number: usize, at: Instant) {
        if !self.nodes[self.checks[number].node].addresses.is_empty() {
            self.schedule.set_due_time(number, at);
        }
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod cluster;
