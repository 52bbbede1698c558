//! Runs the floating addresses of a peer: exchanges reports with the other peers, and lets the kernel and commands
//! carry out the decisions of the machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::{PeerContext, living_peers};
use evenkeel_cluster::part::{Part, Step, follow};
use evenkeel_cluster::readiness::NotReadyError;
use evenkeel_core::model::{self, CommandName, EventKind, PeerId};
use evenkeel_core::sys::command::Commands;
use serde_json::json;
use tokio::sync::oneshot;

use super::claim::{AddressReport, Claim, Holding, MoveCause};
use super::handle::{AddressHandle, AddressRequest, AddressResponse, Status};
use super::kernel::{KernelObservation, KernelOperation};
use super::machine::{Effects, PeerMachine, PeerPhase, PeerStart, REPORT_INTERVAL, Service, Vacating};
use super::obstacle::{HoldError, MoveError};
use super::settings::FloatingAddress;
use crate::problems::{Now, Problem};

/// Interval at which the machine gets the frames that have arrived, and decides.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which the interfaces are checked.
const INSPECTION_INTERVAL: Duration = Duration::from_millis(500);
/// Interval of the reports to a peer that has none of the addresses. If it gets one, it sends its own report.
const IDLE_REPORT_INTERVAL: Duration = Duration::from_secs(60);
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// The listeners of a peer, as far as floating addresses depend on them.
pub trait ListenerAccess: Send + Sync {
    /// Describes the service that the peer gives to clients at this address.
    fn service(&self, address: IpAddr) -> Service;
    /// Lets connections end before addresses move, or go on as usual.
    fn vacate(&self, vacating: &Vacating);
    /// Names the addresses that the peer may hold: those in its settings, and those that it still has to hand over.
    fn set_addresses(&self, addresses: Vec<IpAddr>);
}

pub(super) enum Event {
    /// The handle has new settings.
    SettingsChanged,
    /// Another peer has sent its report.
    Report(PeerId, AddressReport),
    /// An operator moves an address, to the best other peer unless one is named.
    Move(IpAddr, Option<PeerId>, oneshot::Sender<Result<PeerId, MoveError>>),
    /// A report was sent to a peer. `true`: that peer has none of the addresses.
    Sent(PeerId, bool),
    Observed(Vec<(IpAddr, KernelObservation)>),
    Routed(IpAddr, Result<(), String>),
}

/// The part for floating addresses. Without any, it has no timer and no socket.
pub(super) struct AddressPart {
    context: PeerContext,
    handle: AddressHandle,
    traffic: Arc<dyn ListenerAccess>,
    /// The settings that the machine got last.
    settings: Arc<[FloatingAddress]>,
    machine: PeerMachine,
    /// True until the kernel and the listeners know that the last address is gone.
    needs_cleanup: bool,
    vacating: Vacating,
    /// The time of the next call to the kernel; `None`: one is in progress.
    polls_at: Option<Instant>,
    inspects_at: Instant,
    /// The last report to each peer.
    sent: BTreeMap<PeerId, SentReport>,
}

struct SentReport {
    report: AddressReport,
    at: Instant,
    /// True until the peer has responded. With one report at a time, they arrive in order.
    is_in_flight: bool,
    /// True if the peer has none of the addresses.
    is_ignored: bool,
}

impl SentReport {
    /// Returns whether the peer that got this report should get `current` now.
    fn is_next_due(&self, current: &AddressReport, now: Instant) -> bool {
        if self.is_in_flight {
            return false;
        }
        if self.is_ignored {
            let is_known = |claim: &Claim| self.report.claim(claim.address).is_some();
            let has_same_addresses =
                current.claims.len() == self.report.claims.len() && current.claims.iter().all(is_known);
            return !has_same_addresses || now >= self.at + IDLE_REPORT_INTERVAL;
        }

        let is_late_at_next_poll = now + POLL_INTERVAL >= self.at + REPORT_INTERVAL;
        is_late_at_next_poll || self.report != *current
    }
}

impl Part for AddressPart {
    const NAME: &'static str = "addresses";
    type Setup = (AddressHandle, Arc<dyn ListenerAccess>);
    type Event = Event;

    async fn start(context: PeerContext, (handle, traffic): Self::Setup) -> Result<Self, String> {
        let now = evenkeel_core::sys::now();
        let settings = handle.settings();
        let start = PeerStart {
            is_alone: context.link.is_none(),
            is_planned_restart: context.state.load().report.is_restarting,
        };
        let machine = PeerMachine::new(context.own.id.clone(), &settings, start, now);
        // A part that has failed may have left addresses behind.
        let needs_cleanup = handle.is_in_use();

        Ok(Self {
            context,
            handle,
            traffic,
            settings,
            machine,
            needs_cleanup,
            vacating: Vacating::default(),
            polls_at: Some(now),
            inspects_at: now,
            sent: BTreeMap::new(),
        })
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        match event {
            // `advance` reads them.
            Event::SettingsChanged => {}
            Event::Report(peer, report) => {
                if let Some(sent) = self.sent.get_mut(&peer) {
                    sent.is_ignored = false;
                }
                let has_changed = self.machine.on_report(peer, report, step.now);
                if has_changed && self.polls_at.is_some() {
                    self.polls_at = Some(step.now);
                }
            }
            Event::Move(address, to, reply) => {
                let result = self.machine.begin_move(address, to.as_ref(), step.now);
                // The operator sees the handover in the next report.
                self.publish(step.now);
                let _ = reply.send(result);
            }
            Event::Sent(peer, is_ignored) => {
                if let Some(sent) = self.sent.get_mut(&peer) {
                    sent.is_in_flight = false;
                    sent.is_ignored = is_ignored;
                }
                // A peer that has lost its last address sends no more reports, and must not count as failed.
                if is_ignored {
                    self.machine.on_report(peer, AddressReport::default(), step.now);
                }
            }
            Event::Observed(observations) => self.decide(observations, step),
            Event::Routed(address, result) => self.machine.on_routed(address, result, step.now),
        }
    }

    fn advance(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        self.follow_settings(step.now);
        if self.machine.is_empty() && !self.needs_cleanup {
            return None;
        }

        if self.polls_at.is_some_and(|at| at <= step.now) {
            self.call_kernel(Vec::new(), step);
        }
        self.send_reports(step);
        Some(self.polls_at.unwrap_or(step.now + POLL_INTERVAL))
    }
}

impl AddressPart {
    /// Gives changed settings to the machine. That waits for a call to the kernel to end, so that the next decision
    /// rests on an inspection with the new settings.
    fn follow_settings(&mut self, now: Instant) {
        if self.polls_at.is_some() && follow(&mut self.settings, &self.handle.settings()) {
            self.machine.set_addresses(&self.settings, now);
            self.polls_at = Some(now);
            self.inspects_at = now;
        }
    }

    /// Lets the machine decide. It does so only after a call to the kernel, so that it knows the latest frames.
    fn decide(&mut self, observations: Vec<(IpAddr, KernelObservation)>, step: &mut Step<Event>) {
        let now = Now {
            at: step.now,
            ..Now::read()
        };
        for (address, mut observation) in observations {
            // Probes would not protect the address of a peer while its machine reboots.
            if matches!(observation, KernelObservation::Interface { .. })
                && let Some(owner) = step
                    .state
                    .peers
                    .iter()
                    .find(|peer| peer.address.ip().to_canonical() == address)
            {
                observation = KernelObservation::NoInterface(HoldError::OfPeer(owner.id.clone()));
            }
            self.machine.on_observation(address, observation, now);
        }

        let phase = match self.context.readiness.check() {
            Err(NotReadyError::Starting) => PeerPhase::Starting,
            Ok(()) if step.state.report.is_restarting => PeerPhase::Restarting,
            _ => PeerPhase::Running,
        };
        let Effects { operations, commands } = self.machine.advance(phase, |ip| self.traffic.service(ip), now);

        self.polls_at = Some(step.now + POLL_INTERVAL);
        if !operations.is_empty() {
            self.call_kernel(operations, step);
        }
        for (address, name) in commands {
            let routed = route(self.handle.commands.clone(), name, address, self.context.own.id.clone());
            step.spawn(async move { Event::Routed(address, routed.await) });
        }

        let vacating = self.machine.vacating(step.now);
        if vacating != self.vacating {
            self.traffic.vacate(&vacating);
            self.vacating = vacating;
        }
        self.publish(step.now);
    }

    /// Calls the kernel on another thread, because it may wait for changes of other interfaces.
    fn call_kernel(&mut self, operations: Vec<(IpAddr, KernelOperation)>, step: &mut Step<Event>) {
        let mut to_inspect = None;
        if operations.is_empty() && self.inspects_at <= step.now {
            let addresses = self.machine.settings();
            self.traffic
                .set_addresses(addresses.iter().map(FloatingAddress::ip).collect());
            self.needs_cleanup = !addresses.is_empty();
            self.inspects_at = step.now + INSPECTION_INTERVAL;
            to_inspect = Some(addresses);
        }

        self.polls_at = None;
        let handle = self.handle.clone();
        step.write(move || {
            let mut kernel = handle.lock_kernel();
            let interfaces = match to_inspect {
                Some(addresses) => kernel.inspect(addresses),
                None => Vec::new(),
            };
            Event::Observed([interfaces, kernel.apply(&operations)].concat())
        });
    }

    fn publish(&self, now: Instant) {
        let report = self.machine.report();
        let problems = self.machine.problems(now);
        let is_leaving = self.context.readiness.check() == Err(NotReadyError::Draining);
        let status = Status {
            report,
            problems,
            is_handed_over: is_leaving && !self.machine.can_hand_over(),
        };

        let before = self.handle.status.send_replace(status);
        log_changes(&self.context, &before, &self.handle.status.borrow());
    }

    /// Sends the report of this peer to the others, at an interval and when it has changed.
    fn send_reports(&mut self, step: &mut Step<Event>) {
        let report = self.handle.report();
        let state = Arc::clone(&step.state);
        let peers: BTreeSet<&PeerId> = living_peers(&state.peers).chain(self.machine.sharing_peers()).collect();
        self.sent.retain(|peer, _| peers.contains(peer));
        if report.claims.is_empty() {
            // All peers have to hear at once of an address that comes back.
            self.sent.clear();
            return;
        }

        for peer in peers {
            let is_due = self
                .sent
                .get(peer)
                .is_none_or(|sent| sent.is_next_due(&report, step.now));
            if is_due {
                let sent = SentReport {
                    report: report.clone(),
                    at: step.now,
                    is_in_flight: true,
                    is_ignored: false,
                };
                self.sent.insert(peer.clone(), sent);

                let response = self
                    .context
                    .call(peer, AddressRequest::Report(report.clone()), REPORT_TIMEOUT);
                let peer = peer.clone();
                step.spawn(async { Event::Sent(peer, response.await == Some(AddressResponse::Ignored)) });
            }
        }
    }
}

/// Listeners must not stay paused if the part fails or stops during a handover.
impl Drop for AddressPart {
    fn drop(&mut self) {
        if self.vacating != Vacating::default() {
            self.traffic.vacate(&Vacating::default());
        }
    }
}

/// Runs the command that routes an address to this machine.
async fn route(commands: Commands, name: CommandName, address: IpAddr, peer: PeerId) -> Result<(), String> {
    let program = commands
        .get(name.as_str())
        .ok_or_else(|| format!("the settings have no [[command]] {name}"))?;
    let variables = [
        ("EVENKEEL_ADDRESS", &*address.to_string()),
        ("EVENKEEL_PEER", peer.as_str()),
    ];
    let result = program.run_with(Vec::new(), &variables).await?;
    if result.status.success() {
        Ok(())
    } else {
        Err(format!("{}; {}", result.status, result.last_stderr_line()))
    }
}

/// Records that this peer has taken an address, unless it only continues after a restart.
fn record_move(context: &PeerContext, address: IpAddr, &Holding { since_ms, cause, .. }: &Holding) {
    if cause != MoveCause::Restart {
        let peer = context.own.id.clone();
        let cause = json!(cause).as_str().unwrap_or_default().to_owned();
        let happened = EventKind::AddressMoved {
            address,
            holder: peer.clone(),
            cause,
        };
        context.events.keep(model::Event {
            id: format!("address-{address}-{peer}-{since_ms}"),
            at_ms: since_ms,
            peer,
            happened,
        });
    }
}

fn log_changes(context: &PeerContext, before: &Status, after: &Status) {
    for claim in &after.report.claims {
        let address = claim.address;
        let held_before = before.report.claim(address).and_then(|claim| claim.holding.as_ref());
        match (held_before, &claim.holding) {
            (None, Some(holding)) => {
                tracing::info!(%address, cause = ?holding.cause, "Took a floating address");
                record_move(context, address, holding);
            }
            (Some(_), None) => tracing::info!(%address, "Released a floating address"),
            (Some(old), Some(new)) => match (&old.handover, &new.handover) {
                (None, Some(begun)) => {
                    tracing::info!(%address, to = %begun.to, cause = ?begun.cause, "Handing over a floating address");
                }
                (Some(canceled), None) => {
                    tracing::warn!(%address, to = %canceled.to, "The other peer did not take a floating address");
                }
                _ => {}
            },
            (None, None) => {}
        }
    }

    for problem in after
        .problems
        .iter()
        .filter(|problem| !before.problems.contains(problem))
    {
        tracing::warn!("{}", Problem::summary(problem));
    }
}
