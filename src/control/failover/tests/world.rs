//! Simulates the leader of a cluster, its catalog, an executor that records its actions, and nodes that tests can stop.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{Author, CatalogBody, CatalogChange, CatalogWrite, JsonObject, WriteEffect};
use evenkeel_cluster::election::IdempotencyId;
use evenkeel_core::model::{
    AdminState, Catalog, DrainProgress, DriverName, Event, EventKind, NodeId, PeerId, PlanId, RegionName, ServerId,
    Term, Verdict,
};
use evenkeel_core::report::Traffic;
use evenkeel_core::sys::{self, Rng};
use evenkeel_driver::{ContainerAddresses, DriverAction, Effect, EffectResult, ExecutorResponse};
use serde_json::Value;

use crate::failover::facts::{ExecutorFacts, Facts, NodeFacts, RegionFacts, RequestCounts};
use crate::failover::machine::Machine;
use crate::failover::operation::{ManualOperation, OperationAction, OperationResponse};
use crate::failover::output::{FailoverWrite, FailoverWriteError, Input, Output, ProbeMethod};

/// The time between two ticks of the leader.
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(250);
const START_MS: u64 = 1_700_000_000_000;

/// A simulated executor.
#[derive(Debug, Default)]
pub(super) struct Hand {
    pub(super) highest: u64,
    pub(super) did: BTreeMap<(PlanId, DriverAction), Result<EffectResult, String>>,
    pub(super) starts: BTreeMap<(PlanId, DriverAction), u32>,
    pub(super) refused: u32,
    /// Actions that fail.
    pub(super) failing: BTreeSet<DriverAction>,
    /// Every effect that it accepted, in order.
    pub(super) effects: Vec<Effect>,
    /// True if the executor sends no responses.
    pub(super) is_silent: bool,
    /// True if the executor has failed, and the leader does not know it before its next request.
    pub(super) is_dying: bool,
    /// True if there is another executor with the same driver, `fra-1`, which always responds.
    pub(super) has_sibling: bool,
    /// True if the executor lost its fence. It gets a new one with the next term.
    pub(super) has_no_fence: bool,
    /// The number of requests that it answers with `Running` before an action is done.
    pub(super) slow: u32,
    /// The scheme of the addresses that it returns for moved nodes, such as `http://`; empty: none.
    pub(super) scheme: &'static str,
}

pub(super) struct World {
    pub(super) body: CatalogBody,
    /// The catalog that `body` describes.
    pub(super) catalog: Rc<Catalog>,
    pub(super) revision: u64,
    pub(super) term: u64,
    /// True if the leader can write no plans, because the leadership is changing.
    pub(super) is_deposed: bool,
    pub(super) now: Instant,
    pub(super) wall_ms: u64,
    pub(super) machine: Machine,
    /// The machine of a follower.
    follower: Machine,
    /// True if all peers have just started, so that no node has been checked yet.
    pub(super) is_restarting: bool,
    /// Addresses of containers of the executor, by node.
    pub(super) containers: BTreeMap<String, ContainerAddresses>,
    /// Addresses of containers of the other executor, `fra-1`, by node.
    pub(super) sibling_containers: BTreeMap<String, ContainerAddresses>,
    /// True if the drivers list the nodes of these containers.
    pub(super) lists_nodes: bool,
    /// Orders to stop copies of nodes, each with the peer that got it.
    pub(super) stopped_copies: Vec<(PeerId, Effect)>,
    pub(super) hand: Hand,
    /// Addresses that refuse connections.
    pub(super) dead: BTreeSet<String>,
    /// Addresses that accept connections and never respond.
    pub(super) deaf: BTreeSet<String>,
    /// Addresses whose probes take so long that the leader does not wait for them once another server responded.
    pub(super) slow: BTreeSet<String>,
    /// A change of the catalog that a user makes while the next servers are probed.
    pub(super) change_during_probe: Option<CatalogChange>,
    /// Addresses where the container of the node has exited.
    pub(super) ended: BTreeSet<String>,
    /// Active connections by node.
    pub(super) connections: BTreeMap<String, u32>,
    pub(super) cpu: BTreeMap<String, f64>,
    /// Memory usage by node, in MB.
    pub(super) memory: BTreeMap<String, f64>,
    /// Requests by pool and region.
    pub(super) requests: RequestCounts,
    /// The region of the leader.
    pub(super) own_region: RegionName,
    /// The region of the peers that have the driver.
    pub(super) executor_region: RegionName,
    pub(super) executor_region_healthy: Option<std::ops::Range<Instant>>,
    /// True if the driver starts nodes of all regions on the machine of its peer.
    pub(super) ignores_regions: bool,
    /// Responses and errors by region.
    pub(super) traffic: BTreeMap<String, (u64, u64)>,
    /// `traffic` at the time when this leader was elected.
    traffic_at_election: BTreeMap<String, (u64, u64)>,
    pub(super) happened: Vec<EventKind>,
    pub(super) replies: Vec<OperationResponse>,
    /// The events of all committed changes.
    pub(super) events: Vec<Event>,
    /// The number of outputs that were performed.
    pub(super) performed: u32,
    /// The output at which the leader fails: before it (`false`), or after it and before its result arrives (`true`).
    pub(super) dies: Option<(u32, bool)>,
    pub(super) deaths: u32,
    /// The number of probes of servers that count as down.
    pub(super) recovery_probes: u32,
}

impl World {
    pub(super) fn new(desired: &Value) -> Self {
        let desired: JsonObject = desired.as_object().cloned().expect("an object");
        let body = CatalogBody::first(desired, &"ams-1".parse().expect("an id"), START_MS);
        let catalog = Rc::new(body.resolve().expect("a catalog").catalog);
        Self {
            body,
            catalog,
            revision: 1,
            term: 1,
            is_deposed: false,
            now: sys::now() + Duration::from_secs(7_200),
            wall_ms: START_MS,
            machine: Machine::default(),
            follower: Machine::default(),
            is_restarting: false,
            containers: BTreeMap::new(),
            sibling_containers: BTreeMap::new(),
            lists_nodes: false,
            stopped_copies: Vec::new(),
            hand: Hand::default(),
            dead: BTreeSet::new(),
            deaf: BTreeSet::new(),
            slow: BTreeSet::new(),
            change_during_probe: None,
            ended: BTreeSet::new(),
            connections: BTreeMap::new(),
            cpu: BTreeMap::new(),
            memory: BTreeMap::new(),
            requests: RequestCounts::new(),
            own_region: RegionName::default(),
            executor_region: "us".parse().expect("a name"),
            executor_region_healthy: None,
            ignores_regions: true,
            traffic: BTreeMap::new(),
            traffic_at_election: BTreeMap::new(),
            happened: Vec::new(),
            replies: Vec::new(),
            events: Vec::new(),
            performed: 0,
            dies: None,
            deaths: 0,
            recovery_probes: 0,
        }
    }

    fn is_serving(&self, address: &str) -> bool {
        !self.dead.contains(address) && !self.deaf.contains(address) && !self.ended.contains(address)
    }

    pub(super) fn with_facts<T>(&mut self, use_facts: impl FnOnce(&mut Machine, &Facts<'_>, Instant) -> T) -> T {
        let mut machine = std::mem::take(&mut self.machine);
        let result = self.facts_for(&mut machine, use_facts);
        self.machine = machine;
        result
    }

    fn facts_for<T>(&self, machine: &mut Machine, use_facts: impl FnOnce(&mut Machine, &Facts<'_>, Instant) -> T) -> T {
        let catalog = Rc::clone(&self.catalog);
        let own_region = self.own_region.clone();
        let mut nodes = BTreeMap::new();
        let mut regions: BTreeMap<RegionName, RegionFacts> = BTreeMap::new();
        for (pool, node) in catalog.nodes() {
            let verdict = match self.is_serving(&node.address.to_string()) {
                _ if self.is_restarting => Verdict::Unknown,
                true => Verdict::Up,
                false => Verdict::Down,
            };
            let is_usable = verdict == Verdict::Up && node.admin == AdminState::Enabled;
            let connections = self.connections.get(node.id.as_str()).copied().unwrap_or_default();
            let cpu_percent = self.cpu.get(node.id.as_str()).copied();
            let memory_mb = self.memory.get(node.id.as_str()).copied();
            let has_address = !self.ended.contains(&node.address.to_string());
            let facts = NodeFacts {
                verdict,
                is_usable,
                has_address,
                connections,
                cpu_percent,
                memory_mb,
                is_exit: pool.name.as_str() == "exits",
                ..NodeFacts::from_address(node.address.clone())
            };
            nodes.insert(node.id.clone(), facts);
            let region = regions
                .entry(node.region.clone().unwrap_or_else(|| own_region.clone()))
                .or_default();
            region.count_node(node, is_usable, &self.body.managed);
        }
        for (name, (answers, errors)) in &self.traffic {
            if let Some(region) = regions.get_mut(name.as_str()) {
                let (earlier_answers, earlier_errors) = self.traffic_at_election.get(name).copied().unwrap_or_default();
                region.traffic = Traffic {
                    tries: answers - earlier_answers,
                    errors: errors - earlier_errors,
                };
            }
        }
        let driver: DriverName = "vpn".parse().expect("a name");
        let executor = |containers: &BTreeMap<String, ContainerAddresses>| ExecutorFacts {
            region: self.executor_region.clone(),
            region_healthy: self.executor_region_healthy.clone(),
            drivers: [(
                driver.clone(),
                containers
                    .keys()
                    .filter(|_| self.lists_nodes)
                    .map(|id| node(id))
                    .collect(),
            )]
            .into(),
            ignoring_regions: self.ignores_regions.then(|| driver.clone()).into_iter().collect(),
            ..ExecutorFacts::default()
        };
        let (mut executors, mut locations) = (BTreeMap::new(), BTreeMap::<NodeId, Vec<_>>::new());
        for (peer, is_there, containers) in [
            (hand(), !self.hand.is_silent, &self.containers),
            (sibling(), self.hand.has_sibling, &self.sibling_containers),
        ] {
            if is_there {
                for (id, location) in containers {
                    locations
                        .entry(node(id))
                        .or_default()
                        .push((peer.clone(), location.clone()));
                }
                executors.insert(peer, executor(containers));
            }
        }
        let facts = Facts {
            home: &own_region,
            peer_regions: [&own_region].into(),
            term: Term::new(self.term).expect("a term"),
            revision: self.revision,
            catalog: &catalog,
            managed: &self.body.managed,
            nodes,
            regions,
            requests: self.requests.clone(),
            executors,
            locations,
            is_checked: !self.is_restarting,
            wall_now_ms: self.wall_ms,
        };
        use_facts(machine, &facts, self.now)
    }

    /// Runs one tick of the leader and performs all outputs.
    pub(super) fn look(&mut self) {
        let mut follower = std::mem::take(&mut self.follower);
        self.facts_for(&mut follower, Machine::update_timers);
        self.follower = follower;
        let outputs = self.with_facts(Machine::tick);
        self.perform(outputs);
        self.now += TICK_INTERVAL;
        self.wall_ms += u64::try_from(TICK_INTERVAL.as_millis()).expect("milliseconds");
    }

    /// Runs ticks for this time. In long runs, most ticks are left out while nothing happens, except in the soak tier.
    pub(super) fn run(&mut self, time: Duration) {
        const QUIET: Duration = Duration::from_secs(15);
        let (end, may_skip) = (self.now + time, time.as_secs() >= 1_800 && !evenkeel_testing::is_soak());
        let mut changed = (self.now, self.revision);
        while self.now < end {
            self.look();
            if self.revision != changed.1 {
                changed = (self.now, self.revision);
            } else if may_skip && self.now > changed.0 + QUIET && self.now + QUIET < end {
                self.pass(7 * TICK_INTERVAL);
            }
        }
    }

    /// Advances the clock without a tick.
    pub(super) fn pass(&mut self, time: Duration) {
        self.now += time;
        self.wall_ms += u64::try_from(time.as_millis()).expect("milliseconds");
    }

    /// Runs ticks until the condition holds.
    pub(super) fn until(&mut self, condition: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..40_000 {
            if holds(self) {
                return;
            }
            self.look();
        }
        panic!(
            "timed out waiting until {condition}; {:#?} {:#?}",
            self.body.managed, self.happened
        );
    }

    /// Elects the follower, which knows the committed state and has its own timers. The former leader keeps its timers.
    pub(super) fn elect(&mut self) {
        self.term += 1;
        std::mem::swap(&mut self.machine, &mut self.follower);
        for machine in [&mut self.machine, &mut self.follower] {
            *machine = std::mem::take(machine).keep_only_timers();
        }
        self.traffic_at_election.clone_from(&self.traffic);
        self.deaths += 1;
    }

    pub(super) fn operate(&mut self, action: OperationAction) -> OperationResponse {
        let operation = ManualOperation {
            what: action,
            by: "operator".to_owned(),
            evidence: None,
        };
        let before = self.replies.len();
        self.handle_input(Input::Operate { ticket: 1, operation });
        self.replies.get(before).cloned().expect("a response")
    }

    /// Sends an operation without waiting for its response.
    pub(super) fn ask_operation(&mut self, operation: ManualOperation) {
        self.handle_input(Input::Operate { ticket: 1, operation });
    }

    fn handle_input(&mut self, input: Input) {
        let outputs = self.with_facts(|machine, facts, now| {
            let mut outputs = machine.on_input(input, facts, now);
            outputs.extend(machine.tick(facts, now));
            outputs
        });
        self.perform(outputs);
    }

    fn perform(&mut self, outputs: Vec<Output>) {
        let mut queue = VecDeque::from(outputs);
        let term = self.term;
        while let Some(output) = queue.pop_front() {
            self.performed += 1;
            if self.dies.is_some_and(|(at, after)| at == self.performed && !after) {
                self.elect();
                return;
            }
            let input = self.perform_output(output, term);
            if self.dies.is_some_and(|(at, after)| at == self.performed && after) {
                self.elect();
                return;
            }
            if let Some(input) = input {
                self.handle_input(input);
                if self.term != term {
                    return;
                }
            }
        }
    }

    fn perform_output(&mut self, output: Output, term: u64) -> Option<Input> {
        match output {
            Output::ProbeRecovery { plan_id, probe } => {
                self.recovery_probes += 1;
                if self.dead.contains(&probed_addresses(&probe.by)[0]) {
                    return None;
                }
                self.perform_output(Output::Write(FailoverWrite::EndEvacuation(plan_id)), term)
            }
            Output::Write(FailoverWrite::EndEvacuation(plan_id)) => {
                self.write(CatalogChange::EndEvacuation(plan_id))
                    .expect("the recovery is written");
                None
            }
            Output::Probe { preparation, probe } => {
                let addresses = probed_addresses(&probe.by);
                let probed = probe
                    .servers
                    .iter()
                    .zip(addresses)
                    .filter(|(_, address)| !self.slow.contains(address));
                let found = probed.map(|(server, address)| {
                    let is_up = !self.dead.contains(&address);
                    (
                        server.id.clone(),
                        if is_up {
                            Ok("connected".to_owned())
                        } else {
                            Err("refused".to_owned())
                        },
                    )
                });
                let found = found.collect();
                if let Some(change) = self.change_during_probe.take() {
                    self.write(change).expect("a valid change");
                }
                let silent = match &probe.by {
                    ProbeMethod::Driver { executor, .. } if self.hand.is_dying && *executor == hand() => Some(hand()),
                    _ => None,
                };
                self.hand.is_silent |= silent.is_some();
                Some(Input::Probed {
                    preparation,
                    found: silent.map_or(Ok(found), Err),
                })
            }
            Output::Write(FailoverWrite::Plan { preparation, .. }) if self.is_deposed => Some(Input::Planned {
                preparation,
                written: Err(FailoverWriteError::Unavailable("no leader".to_owned())),
            }),
            Output::Write(FailoverWrite::Plan { preparation, progress }) => Some(Input::Planned {
                preparation,
                written: self
                    .write(CatalogChange::Plan(progress))
                    .map_err(FailoverWriteError::Refused),
            }),
            Output::Write(FailoverWrite::Resolve {
                ticket,
                plan_id,
                progress,
            }) => {
                let written = self
                    .write(CatalogChange::Plan(progress))
                    .map(drop)
                    .map_err(FailoverWriteError::Refused);
                Some(Input::Resolved {
                    ticket,
                    plan_id,
                    written,
                })
            }
            Output::Write(FailoverWrite::Progress { plan_id, progress }) => {
                let written = self.write(CatalogChange::Plan(progress)).map(drop);
                Some(Input::Progressed { plan_id, written })
            }
            Output::Write(FailoverWrite::Shift(shifting)) => Some(Input::Shifted {
                written: self.write(CatalogChange::Shift(shifting)).map(drop),
            }),
            Output::Write(FailoverWrite::Drill(drilling)) => Some(Input::Shifted {
                written: self.write(CatalogChange::Drill(drilling)).map(drop),
            }),
            Output::Write(FailoverWrite::Relocate(relocated)) => {
                self.write(CatalogChange::Relocate(relocated))
                    .expect("new addresses are written");
                None
            }
            Output::Write(FailoverWrite::Containers(containers)) => {
                self.write(CatalogChange::Containers(containers))
                    .expect("containers are written");
                None
            }
            Output::Ask { executor, effect, .. } => {
                let (plan_id, action) = (effect.plan_id, effect.action);
                let answer = if executor == hand() {
                    self.ask(&effect)
                } else {
                    self.carry_out(&effect)
                };
                Some(Input::Answered {
                    plan_id,
                    action,
                    answer,
                })
            }
            Output::StopCopy { executor, effect, .. } => {
                self.stopped_copies.push((executor, effect));
                None
            }
            Output::Fence { plan_id, action, .. } => {
                self.hand.has_no_fence = false;
                self.hand.highest = self.hand.highest.max(term);
                Some(Input::Answered {
                    plan_id,
                    action,
                    answer: Some(ExecutorResponse::Fenced),
                })
            }
            Output::CountDrain { plan_id, node } => {
                let in_flight = self.connections.get(node.as_str()).copied().unwrap_or_default();
                let left = vec![(
                    "ams-1".parse().expect("an id"),
                    Some(DrainProgress { in_flight, cut: 0 }),
                )];
                Some(Input::Drained { plan_id, left })
            }
            Output::Verify { plan_id, address, .. } => {
                let is_up = self.is_serving(&address.to_string());
                Some(Input::Verified {
                    plan_id,
                    found: if is_up {
                        Ok("ok".to_owned())
                    } else {
                        Err("refused".to_owned())
                    },
                })
            }
            Output::Tell(happened) => {
                assert!(EventKind::KINDS.contains(&happened.kind()) && !happened.to_string().is_empty());
                self.happened.push(happened);
                None
            }
            Output::Reply { answered, .. } => {
                self.replies.push(answered);
                None
            }
        }
    }

    /// Sends an effect to the executor and returns its response. Tests also use it for late effects of earlier leaders.
    pub(super) fn ask(&mut self, effect: &Effect) -> Option<ExecutorResponse> {
        if self.hand.is_silent {
            None
        } else {
            self.carry_out(effect)
        }
    }

    fn carry_out(&mut self, effect: &Effect) -> Option<ExecutorResponse> {
        let hand = &mut self.hand;
        if hand.has_no_fence {
            return Some(ExecutorResponse::NoFence { challenge: 7 });
        }
        if effect.term.get() < hand.highest {
            hand.refused += 1;
            return Some(ExecutorResponse::Stale {
                term: Term::new(hand.highest)?,
                plan_id: None,
            });
        }
        hand.highest = effect.term.get();
        let key = (effect.plan_id, effect.action);
        if hand.slow > 0 {
            hand.slow -= 1;
            return Some(ExecutorResponse::Running);
        }
        // A failed cleanup is reported once and then retried.
        let is_again = matches!(hand.did.get(&key), Some(Err(_)))
            && matches!(
                effect.action,
                DriverAction::Undo | DriverAction::Finish | DriverAction::Stop
            );
        if is_again {
            hand.did.remove(&key);
        }
        hand.effects.push(effect.clone());
        let did = hand.did.entry(key).or_insert_with(|| {
            *hand.starts.entry(key).or_default() += 1;
            if hand.failing.contains(&effect.action) {
                return Err("the driver failed".to_owned());
            }
            let address = match effect.action {
                DriverAction::Switch => effect.to.as_ref().map(|to| format!("{}{}", hand.scheme, to.address)),
                DriverAction::Start => Some(format!("198.51.100.{}:80", effect.plan_id.revision() % 250)),
                DriverAction::Undo => effect
                    .node
                    .address
                    .as_ref()
                    .map(|address| address.replace("https://", "")),
                _ => None,
            };
            Ok(EffectResult {
                address,
                note: String::new(),
            })
        });
        Some(match did {
            Ok(done) => ExecutorResponse::Done(done.clone()),
            Err(why) => ExecutorResponse::Failed { why: why.clone() },
        })
    }

    pub(super) fn write(&mut self, change: CatalogChange) -> Result<u64, String> {
        let write = CatalogWrite {
            change,
            text: Default::default(),
            edit: None,
            restored: None,
            sudo_user: None,
            if_match: None,
            id: IdempotencyId::random(&mut Rng::from_seed(self.revision)),
            by: Author::new(""),
            via: "ams-1".parse().expect("an id"),
            at_ms: self.wall_ms,
        };
        match self
            .body
            .apply_write(&write, self.revision + 1)
            .map_err(|error| error.to_string())?
        {
            WriteEffect::Changed { body, bytes, .. } => {
                // Another peer must read the same body.
                assert_eq!(CatalogBody::parse(&bytes).expect("a body"), *body);
                let own = "ams-1".parse().expect("an id");
                let events = crate::failover::events_between(&self.body.managed, &body.managed, &own, self.wall_ms);
                let is_known = |event: &Event| EventKind::KINDS.contains(&event.happened.kind());
                assert!(events.iter().all(is_known), "{events:?}");
                self.events.extend(events);
                self.body = *body;
                self.catalog = Rc::new(self.body.resolve().expect("a catalog").catalog);
                self.revision += 1;
            }
            WriteEffect::Same { .. } => {}
        }
        Ok(self.revision)
    }

    /// The address of a node in the catalog.
    pub(super) fn address(&self, node: &str) -> String {
        let address = self
            .catalog
            .nodes()
            .find(|(_, entry)| entry.id.as_str() == node)
            .map(|(_, node)| node.address.to_string());
        address.unwrap_or_default()
    }

    pub(super) fn server(&self, node: &str) -> Option<ServerId> {
        self.catalog
            .nodes()
            .find(|(_, entry)| entry.id.as_str() == node)
            .and_then(|(_, node)| node.server.clone())
    }

    pub(super) fn node_ids(&self) -> Vec<String> {
        self.catalog.nodes().map(|(_, node)| node.id.to_string()).collect()
    }

    /// The constraints that refused plans, with reasons, in the order of the reports.
    pub(super) fn refusals(&self) -> Vec<(String, String)> {
        let refused = self.happened.iter().filter_map(|happened| match happened {
            EventKind::PlanRefused { constraint, reason, .. } => Some((constraint.clone(), reason.clone())),
            _ => None,
        });
        refused.collect()
    }
}

fn probed_addresses(method: &ProbeMethod) -> Vec<String> {
    match method {
        ProbeMethod::Check(addresses) => addresses.iter().map(ToString::to_string).collect(),
        ProbeMethod::Driver { effects, .. } => effects
            .iter()
            .map(|effect| effect.to.as_ref().expect("a server").address.clone())
            .collect(),
    }
}

pub(super) fn hand() -> PeerId {
    "ams-1".parse().expect("an id")
}

pub(super) fn sibling() -> PeerId {
    "fra-1".parse().expect("an id")
}

pub(super) fn node(id: &str) -> NodeId {
    id.parse().expect("an id")
}
