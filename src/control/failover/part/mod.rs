//! Runs the failover machine. On the leader, this part passes the current facts to the machine and carries out its
//! decisions. On every peer, it records events for the changes between two catalogs.

mod peer_reports;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{AppliedCatalog, ManagedState};
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::part::{Part, Step, follow};
use evenkeel_cluster::state::State;
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::model::{Event, ExitSettings, Node, Pool, SpeedTestPath, Term};
use evenkeel_core::sys;
use evenkeel_core::view::{PoolView, View};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use self::peer_reports::{FailoverReports, ReportResponse};
use super::effect_runner::EffectRunner;
use super::events::events_between;
use super::facts::Facts;
use super::handle::FailoverHandle;
use super::machine::Machine;
use super::operation::{ManualOperation, OperationAction, OperationError, OperationResponse};
use super::output::{Input, Output};
use super::report::{container_locations, executor_facts, node_facts, region_facts};

/// Interval at which the leader evaluates the cluster.
const EVALUATION_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which the other peers evaluate it, to keep their timers up to date.
const FOLLOWER_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of the steps while failover has nothing to watch.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the leader requests the failover report of every peer.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Value of [`REPORT_INTERVAL`] while nothing can be moved or scaled, and no peer is known to have containers.
const REPORT_SELDOM: Duration = Duration::from_secs(6);
/// Value of [`REPORT_INTERVAL`] while traffic returns to a region: errors must be known before the shortest step ends.
const REPORT_RETURNING: Duration = Duration::from_millis(500);
/// Interval at which the other electors request the reports, if a pool has failover or scaling.
const REPORT_FOLLOWING: Duration = Duration::from_secs(3);
/// Maximum number of operators that wait for a response at the same time.
const TICKETS_MAX: usize = 64;

pub(super) struct Failover {
    context: PeerContext,
    runner: EffectRunner,
    /// The catalog as of the last recorded events.
    applied: Arc<AppliedCatalog>,
    /// State machine that makes the decisions on the leader. On other peers it only keeps the timers.
    machine: Machine,
    /// Time at which a peer that is not the leader evaluates the cluster next.
    follow_at: Instant,
    /// Reports of all peers, on the leader and the other electors.
    reports: FailoverReports,
    leading: Option<LeaderContext>,
    /// True if the catalog has anything that failover must watch.
    is_concerned: bool,
    tickets_given: u64,
    rejections_recorded: u64,
}

/// State of failover that exists only while this peer is the leader.
struct LeaderContext {
    term: Term,
    since: Instant,
    tickets: BTreeMap<u64, oneshot::Sender<OperationResponse>>,
    /// Requests of operators that wait for the reports of a new leader or a new peer. Without them, a request would be
    /// refused because no peer seems to have the driver.
    waiting: Vec<(u64, ManualOperation)>,
    evaluate_at: Instant,
}

pub(super) enum FailoverEvent {
    /// A request of an operator. A peer that is not the leader responds with [`OperationError::NotLeading`] at once.
    Operate((ManualOperation, oneshot::Sender<OperationResponse>)),
    /// The result of an output of the machine.
    Done(Input),
    Reported(ReportResponse),
}

type FailoverStep = Step<FailoverEvent>;

impl Part for Failover {
    const NAME: &'static str = "failover";
    type Setup = EffectRunner;
    type Event = FailoverEvent;

    async fn start(context: PeerContext, runner: EffectRunner) -> Result<Self, String> {
        let applied = Arc::clone(&context.state.load().applied);
        let now = sys::now();
        Ok(Self {
            context,
            runner,
            is_concerned: needs_leader(&applied),
            applied,
            machine: Machine::default(),
            follow_at: now,
            reports: FailoverReports::new(now),
            leading: None,
            tickets_given: 0,
            rejections_recorded: 0,
        })
    }

    fn on_wake(&mut self, step: &mut FailoverStep) {
        self.update_leadership(step.state.election.leads(), step.now);
        let before = Arc::clone(&self.applied);
        if follow(&mut self.applied, &step.state.applied) {
            self.on_catalog_applied(&before, step.now);
        }
    }

    fn on_event(&mut self, event: FailoverEvent, step: &mut FailoverStep) {
        match event {
            FailoverEvent::Operate((operation, reply)) => self.on_operation(operation, reply),
            FailoverEvent::Done(input) => {
                if let Input::Probed { found: Err(silent), .. } = &input {
                    // It cannot carry out plans until its next report.
                    self.reports.latest.remove(silent);
                }
                self.run_machine(Some(input), step);
            }
            FailoverEvent::Reported(response) => self.reports.add_response(response, step.now),
        }
    }

    /// Requests reports from the peers. The leader also runs queued operations and the periodic evaluation, while a
    /// follower only updates its timers. Returns the time of the next call.
    fn advance(&mut self, step: &mut FailoverStep) -> Option<Instant> {
        let state = Arc::clone(&step.state);
        let now = step.now;
        let interval = self.report_interval(&state);
        for request in self.reports.refresh(interval, &state.members, &self.runner.handle, now) {
            step.spawn(async { FailoverEvent::Reported(request.await) });
        }

        if !self.has_work() {
            self.run_waiting_operations(&state, step);
            self.reports.request_no_later_than(sys::next_tick(now, REPORT_SELDOM));
            return Some(sys::next_tick(now, IDLE_INTERVAL));
        }

        let Some(leading) = &mut self.leading else {
            self.update_timers(&state, now);
            return Some(self.follow_at);
        };
        let is_evaluation_due = leading.evaluate_at <= now;
        if is_evaluation_due {
            leading.evaluate_at = now + EVALUATION_INTERVAL;
        }

        self.run_waiting_operations(&state, step);
        // An evaluation needs an up-to-date catalog.
        if is_evaluation_due && !state.lags() {
            self.run_machine(None, step);
        }
        self.leading.as_ref().map(|leading| leading.evaluate_at)
    }
}

impl Failover {
    /// Begins or ends the work of a leader. `term` is the one in which this peer leads.
    fn update_leadership(&mut self, term: Option<Term>, now: Instant) {
        if self.leading.as_ref().map(|leading| leading.term) == term {
            return;
        }

        // Effects that have begun may go on; the next leader finds out. Operators that wait here get a response.
        if let Some(leading) = self.leading.take() {
            for (_, reply) in leading.tickets {
                let _ = reply.send(OperationResponse::Refused(OperationError::OutcomeUnknown));
            }
        }

        self.machine = std::mem::take(&mut self.machine).keep_only_timers();
        self.leading = term.map(|term| LeaderContext {
            term,
            since: now,
            tickets: BTreeMap::new(),
            waiting: Vec::new(),
            evaluate_at: now,
        });
        self.reports.request_now(now);
    }

    /// Applies a new catalog, and records events for its changes, whoever the leader was.
    fn on_catalog_applied(&mut self, before: &AppliedCatalog, now: Instant) {
        self.is_concerned = needs_leader(&self.applied);
        let nothing = ManagedState::default();
        let before = before.managed().unwrap_or(&nothing);
        let after = self.applied.managed().unwrap_or(&nothing);
        for event in events_between(before, after, &self.context.own.id, sys::wall_now_ms()) {
            self.context.events.push(event);
        }
        if let Some(leading) = &mut self.leading {
            leading.evaluate_at = now;
            if is_traffic_returning(&self.applied) {
                self.reports.request_no_later_than(now + REPORT_RETURNING);
            }
        }
    }

    fn on_operation(&mut self, operation: ManualOperation, reply: oneshot::Sender<OperationResponse>) {
        let Some(leading) = &mut self.leading else {
            let _ = reply.send(OperationResponse::Refused(OperationError::NotLeading));
            return;
        };
        leading.tickets.retain(|_, reply| !reply.is_closed());
        if leading.tickets.len() >= TICKETS_MAX {
            let message = "too many failover requests are waiting; try again in a moment".to_owned();
            let _ = reply.send(OperationResponse::Refused(OperationError::Unavailable { message }));
            return;
        }
        self.tickets_given += 1;
        leading.tickets.insert(self.tickets_given, reply);
        leading.waiting.push((self.tickets_given, operation));
    }

    /// Passes the queued requests of operators to the machine.
    fn run_waiting_operations(&mut self, state: &State, step: &mut FailoverStep) {
        let Some(leading) = &mut self.leading else { return };
        // An operation is dropped if its operator no longer waits for the response.
        leading
            .waiting
            .retain(|(ticket, _)| leading.tickets.get(ticket).is_some_and(|reply| !reply.is_closed()));

        // Operations wait until every peer was asked for its report, because drivers may be unknown before that.
        if self.reports.has_asked(&state.members) {
            for (ticket, operation) in std::mem::take(&mut leading.waiting) {
                self.run_machine(Some(Input::Operate { ticket, operation }), step);
            }
        }
    }

    /// Returns the interval at which this peer requests the reports of all peers; `None`: it does not need them.
    fn report_interval(&self, state: &State) -> Option<Duration> {
        if self.leading.is_some() {
            let interval = if is_traffic_returning(&self.applied) {
                REPORT_RETURNING
            } else if self.has_work() {
                REPORT_INTERVAL
            } else {
                REPORT_SELDOM
            };
            return Some(interval);
        }

        let is_elector = state
            .election
            .electors
            .as_ref()
            .is_some_and(|electors| electors.contains(&self.context.own.id));
        let has_timers = self
            .applied
            .catalog
            .pools()
            .iter()
            .any(|pool| pool.failover.is_some() || pool.scaling.is_some());
        (is_elector && has_timers).then_some(REPORT_FOLLOWING)
    }

    /// Returns whether failover has anything to watch: in the catalog, or containers of a driver.
    fn has_work(&self) -> bool {
        self.is_concerned || self.runner.handle.executor.has_drivers() || self.reports.has_drivers()
    }

    /// Keeps the timers of the machine while another peer is the leader.
    fn update_timers(&mut self, state: &State, now: Instant) {
        if now < self.follow_at {
            return;
        }
        self.follow_at = now + FOLLOWER_INTERVAL;

        if state
            .election
            .is_cut_off(&self.context.own.id, |peer| state.members.contains(peer), now)
        {
            // Without contact to the others, this peer has a different view of nodes and regions.
            self.machine = Machine::default();
        } else if let Some(facts) = self.facts(state, &self.context.view.load()) {
            self.machine.update_timers(&facts, now);
        }
    }

    /// Returns the facts that any peer has, without those about executors; `None`: no catalog is committed yet.
    fn facts<'a>(&self, state: &'a State, view: &'a View) -> Option<Facts<'a>> {
        let managed = state.applied.managed()?;
        let reaches = |node: &Node| state.speed_of(node).and_then(|(_, speed)| speed.reaches_endpoints);
        Some(Facts {
            home: view.members().default_node_region(),
            peer_regions: view.members().iter().map(|member| &member.region).collect(),
            term: Term::default(),
            revision: state.applied.revision()?.get(),
            catalog: &state.applied.catalog,
            managed,
            nodes: node_facts(view, managed, &self.reports.latest, &reaches, &|pool| {
                has_exits(pool, state)
            }),
            regions: region_facts(view, managed, &self.reports.tally),
            requests: self.reports.tally.requests.clone(),
            executors: BTreeMap::new(),
            locations: BTreeMap::new(),
            is_checked: false,
            wall_now_ms: sys::wall_now_ms(),
        })
    }

    /// Lets the machine handle `input`, if any, and evaluate the current facts. Then carries out its outputs.
    fn run_machine(&mut self, input: Option<Input>, step: &mut FailoverStep) {
        let state = Arc::clone(&step.state);
        let now = step.now;
        let view = self.context.view.load();
        let Some(common_facts) = self.facts(&state, &view) else {
            return;
        };
        let Some(leading) = &self.leading else { return };
        let facts = Facts {
            term: leading.term,
            executors: executor_facts(&self.reports.latest, &state),
            locations: container_locations(&self.reports.latest),
            is_checked: view.is_settled(now.saturating_duration_since(leading.since)),
            ..common_facts
        };

        let mut outputs = Vec::new();
        if let Some(input) = input {
            outputs.extend(self.machine.on_input(input, &facts, now));
        }
        outputs.extend(self.machine.tick(&facts, now));

        for output in outputs {
            self.carry_out(output, &facts, step);
        }
    }

    /// Records an event or replies to an operator at once. Any other output runs in a task of its own.
    fn carry_out(&mut self, output: Output, facts: &Facts<'_>, step: &mut FailoverStep) {
        match output {
            Output::Tell(happened) => {
                self.rejections_recorded += 1;
                let own = self.context.own.id.clone();
                let id = format!("{own}-{}-{}", facts.term, self.rejections_recorded);
                self.context.events.push(Event {
                    id,
                    at_ms: facts.wall_now_ms,
                    peer: own,
                    happened,
                });
            }
            Output::Reply { ticket, answered } => {
                if let Some(leading) = &mut self.leading
                    && let Some(reply) = leading.tickets.remove(&ticket)
                {
                    // The operator may have disconnected.
                    let _ = reply.send(answered);
                }
            }
            output => {
                let performing = self.runner.clone().perform(output, facts.term);
                step.spawn_as_leader(async { performing.await.map(FailoverEvent::Done) });
            }
        }
    }
}

/// Returns whether the nodes of a pool are exits: a proxy listener of any peer uses the pool, or its own settings say so.
fn has_exits(pool: &Pool, state: &State) -> bool {
    let other_summaries = state.peers.iter().filter_map(|peer| peer.summary.as_ref());
    let summaries = state.report.summary.iter().chain(other_summaries);
    let mut setups = summaries.filter_map(|summary| summary.setup.as_ref());
    let is_tested_through = pool
        .speed_test
        .as_ref()
        .is_some_and(|test| test.way != SpeedTestPath::Direct);

    setups.any(|setup| setup.exit_pools.contains(&pool.name))
        || is_tested_through
        || pool.exit != ExitSettings::default()
}

/// Returns whether traffic is returning to a region after a shift.
fn is_traffic_returning(applied: &AppliedCatalog) -> bool {
    applied
        .managed()
        .is_some_and(|managed| managed.shifts.values().any(|shift| shift.is_returning))
}

/// Returns whether the catalog has anything that a leader must watch: pools with failover or scaling, several
/// regions, a drill, servers that are down, or plans and shifts in progress.
fn needs_leader(applied: &AppliedCatalog) -> bool {
    let catalog = &applied.catalog;
    let mut regions = catalog.nodes().map(|(_, node)| &node.region);
    let first = regions.next();
    applied.managed().is_some_and(|managed| {
        !managed.plans.is_empty() || !managed.shifts.is_empty() || !managed.evacuations.is_empty()
    }) || catalog
        .pools()
        .iter()
        .any(|pool| pool.failover.is_some() || pool.scaling.is_some())
        || catalog.regions().iter().any(|region| region.drill.is_some())
        || regions.any(|region| Some(region) != first)
}

/// Interval at which a peer looks for waiting requests while a pool is asleep.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the child that asks the leader to wake the pools for which requests wait at this peer.
pub fn wake_child(handle: &FailoverHandle) -> ChildSpec {
    ChildSpec::task("wake-pools", handle.clone(), |handle| async move {
        let view = &handle.context().view;
        let mut catalogs = view.catalogs();
        loop {
            let asleep: Vec<_> = view
                .load()
                .pools()
                .filter(|pool| pool.settings().is_asleep())
                .cloned()
                .collect();

            wake_wanted_pools(&handle, &asleep).await;

            if asleep.is_empty() {
                next_change(&mut catalogs).await;
            } else {
                sys::sleep_until_tick(WAKE_INTERVAL).await;
            }
        }
    })
}

/// Asks the leader to wake each sleeping pool for which a request has waited since the last call.
async fn wake_wanted_pools(handle: &FailoverHandle, asleep: &[Arc<PoolView>]) {
    let mut wake_calls = JoinSet::new();
    for pool in asleep {
        let was_wanted = pool.live.is_wanted.swap(false, Relaxed);
        if !was_wanted {
            continue;
        }
        let what = OperationAction::Wake {
            pool: pool.settings().name.clone(),
            region: handle.context().own.region.clone(),
        };
        let operation = ManualOperation {
            what,
            by: String::new(),
            evidence: None,
        };
        let handle = handle.clone();
        // A refusal needs no handling: client requests that still wait set `is_wanted` again.
        wake_calls.spawn(async move { handle.operate(operation).await });
    }
    wake_calls.join_all().await;
}
