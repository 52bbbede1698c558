//! `evenkeel demo`: three regions in one process, to show gossip, elections, speed tests and failover.
//!
//! `cluster.rs` kills and starts the peers (`peer.rs`) and servers (`server.rs`) of the regions (`region.rs`), while
//! `clients.rs` sends requests. All lines about the cluster come from the state of its peers: `snapshot.rs` reads it,
//! `outcome.rs` recognizes the end of a reaction, and `narrator.rs` times it. `traffic.rs` sums up the requests.

mod changes;
mod clients;
mod cluster;
mod folder;
mod keys;
mod leader;
mod narrator;
mod outcome;
mod peer;
mod region;
mod server;
mod snapshot;
mod traffic;
mod welcome;

use std::io::{self, Write};
use std::time::{Duration, Instant};

use clap::Args;
use evenkeel_core::model::{Health, PeerId, Term, Verdict};
use evenkeel_core::sys;
use evenkeel_core::telemetry::log::{self, LogSettings};
use tokio::runtime;
use tokio::time::MissedTickBehavior;

use self::changes::ChangeReporter;
use self::clients::DemoClients;
use self::cluster::{DemoCluster, KeyEffect};
use self::folder::TemporaryFolder;
use self::keys::{KEYS, KeyAction, KeyPresses};
use self::leader::LeaderReporter;
use self::narrator::Narrator;
use self::outcome::Disturbance;
use self::peer::DemoPeer;
use self::traffic::TrafficReporter;
use self::welcome::welcome;
use crate::api::client::error::CliError;
use crate::signals::StopSignals;

#[derive(Clone, Debug, Args)]
#[command(after_help = format!("\
Ports on 127.0.0.1: 8000 to 8002 for traffic and 8080 to 8082 for the APIs, or free ports if these are in use.

{KEYS}"))]
pub(super) struct DemoArgs {
    /// Do not read keys, for scripts; stop the demo with SIGTERM or Ctrl-C
    #[arg(long)]
    no_input: bool,
}

/// Number of peers, and of regions.
const PEERS: u16 = 3;
/// Interval at which the views of the peers are checked for changes, and at which requests are sent.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time for which keys wait until the cluster has formed.
const FORMING_MAX: Duration = Duration::from_secs(10);

/// Runs `evenkeel demo`. `program` is the name by which this program was called, for the commands that the user can
/// copy.
pub(super) fn demo(args: &DemoArgs, program: &str) -> Result<(), CliError> {
    log::init(&log_settings()).map_err(|error| CliError::new(error, "This is a bug in Evenkeel. Please report it."))?;
    // The peers have their own runtimes; this one is for the sample servers, the clients and the output.
    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let runtime =
        runtime.map_err(|error| CliError::new(error, "The system may be out of memory or file descriptors."))?;
    runtime.block_on(run_demo(args, program))
}

/// Returns log settings without warnings. The demo itself prints that a node has stopped, and warnings about it would
/// break up the output.
fn log_settings() -> LogSettings {
    LogSettings {
        level: log::LogLevel::Error,
        ..LogSettings::default()
    }
}

async fn run_demo(args: &DemoArgs, program: &str) -> Result<(), CliError> {
    // In an overload, each waiting request has four sockets in this process.
    sys::raise_descriptor_limit();
    let mut signals = StopSignals::install()?;

    // The folder is created before the peers, so that it is dropped after them.
    let folder = TemporaryFolder::new().map_err(|error| start_error(&error))?;
    let began = sys::now();
    let mut cluster = DemoCluster::start_new(folder.path()).await?;

    let mut keys = if args.no_input {
        KeyPresses::none()
    } else {
        KeyPresses::listen()
    };
    print_now(&welcome(&cluster, program, keys.is_enabled()))?;

    let watched = watch(&mut cluster, began, &mut keys, &mut signals).await;
    drop(keys);

    let stop_peers = async {
        for peer in &mut cluster.peers {
            peer.stop().await;
        }
    };
    let stopped = tokio::select! {
        () = stop_peers => Ok(()),
        () = signals.next_deliberate() => {
            Err(CliError::new("Stopped immediately after a second signal", "The demo keeps no data."))
        }
    };
    watched.and(stopped)
}

fn start_error(error: &dyn std::fmt::Display) -> CliError {
    CliError::new(
        format_args!("Cannot start the demo: {error}"),
        "Check that the loopback interface is up, and that the folder for temporary files is writable.",
    )
}

/// Prints what the cluster does, and handles key presses, until the user ends the demo.
async fn watch(
    cluster: &mut DemoCluster,
    began: Instant,
    keys: &mut KeyPresses,
    signals: &mut StopSignals,
) -> Result<(), CliError> {
    let mut watcher = ClusterWatcher::default();
    watcher.await_reaction(Disturbance::Started, cluster, began);
    let mut look = tokio::time::interval(LOOK_INTERVAL);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        // The first election needs all peers, so keys wait for it.
        let takes_keys = watcher.has_formed || sys::now() > began + FORMING_MAX;
        let key = tokio::select! {
            _ = look.tick() => {
                for line in watcher.look(cluster) {
                    print_now(&with_time(&line, began))?;
                }
                continue;
            }
            key = keys.next(), if takes_keys => key,
            () = signals.next() => return Ok(()),
        };

        let pressed_at = sys::now();
        let effect = match key {
            KeyAction::Node(index) => cluster.toggle_node(index).await,
            KeyAction::Peer(index) => cluster.toggle_peer(index).await,
            KeyAction::KillLeader => cluster.kill_leader(),
            KeyAction::KillRegion => cluster.kill_region().await,
            KeyAction::StartAll => cluster.start_all().await,
            KeyAction::SlowNode => watcher.report_traffic_after(cluster.toggle_slowness()),
            KeyAction::DoubleLoad => {
                let line = watcher.clients.double_load();
                watcher.report_traffic_after(line)
            }
            KeyAction::Help => {
                print_now(&format!("\n{KEYS}\n\n"))?;
                continue;
            }
            KeyAction::Quit => return Ok(()),
        };

        print_now(&format!("\n{}", with_time(&effect.line, began)))?;
        if let Some(disturbance) = effect.disturbance {
            watcher.await_reaction(disturbance, cluster, pressed_at);
        }
    }
}

/// Returns a line of output, with the time since the start of the demo.
fn with_time(line: &str, began: Instant) -> String {
    let seconds = sys::now().saturating_duration_since(began).as_secs_f64();
    format!("{seconds:>7.1}s  {line}\n")
}

/// The clients of the cluster, and the sources of the lines about it.
#[derive(Default)]
struct ClusterWatcher {
    clients: DemoClients,
    changes: ChangeReporter,
    leader: LeaderReporter,
    narrator: Narrator,
    traffic: TrafficReporter,
    /// True once the peers have found each other, their nodes and a leader.
    has_formed: bool,
}

impl ClusterWatcher {
    fn await_reaction(&mut self, cause: Disturbance, cluster: &DemoCluster, since: Instant) {
        self.narrator
            .await_reaction(cause, &cluster.snapshot(), self.clients.tally(), since);
    }

    fn report_traffic_after(&mut self, line: String) -> KeyEffect {
        self.traffic.begin(sys::now());
        KeyEffect {
            line,
            disturbance: None,
        }
    }

    /// Sends requests, and returns the lines for all changes since the last call.
    fn look(&mut self, cluster: &DemoCluster) -> Vec<String> {
        let snapshot = cluster.snapshot();
        record_changes(&cluster.peers, &mut self.changes);
        let mut lines = self.changes.take_lines();
        if snapshot.running_peers() > 0 {
            lines.extend(self.leader.message_if_changed(known_leader(&cluster.peers)));
        }

        if self.has_formed {
            self.clients.send_requests(&cluster.listeners());
            lines.extend(self.traffic.add(self.clients.take_outcomes(), sys::now()));
        } else {
            // The steps of the start would push the list of keys off the screen.
            lines.clear();
            if Disturbance::Started.outcome(&snapshot).is_some() {
                self.has_formed = true;
                cluster.request_speed_tests();
            }
        }

        lines.extend(self.narrator.take_lines(&snapshot, self.clients.tally(), sys::now()));
        lines
    }
}

/// Records the state of all nodes and peers, as seen by each running peer.
fn record_changes(peers: &[DemoPeer], changes: &mut ChangeReporter) {
    for peer in peers {
        let Some(running) = peer.running() else {
            changes.forget(peer.id());
            continue;
        };
        let handles = running.handles();
        let view = handles.view.load();

        for node in view.pools().flat_map(|pool| &pool.nodes) {
            if node.state.verdict == Verdict::Unknown {
                continue;
            }

            // A peer that learned the state of a node from others may only have an old result of its own.
            let why = if node.state.verdict == Verdict::Up || node.observation.vote == Some(Health::Up) {
                ""
            } else {
                node.observation.last_result.as_str()
            };
            changes.record(peer.id(), node.settings().id.as_str(), node.state.verdict.name(), why);
        }

        for row in handles.state().peers.iter() {
            changes.record(peer.id(), row.id.as_str(), row.state.name(), "");
        }
    }
}

/// Returns the leader with the highest term that any running peer knows.
fn known_leader(peers: &[DemoPeer]) -> Option<(Term, PeerId)> {
    let leaders = peers.iter().filter_map(DemoPeer::running).filter_map(|running| {
        let handles = running.handles();
        let status = handles.election_status();
        Some((status.term, status.leader(&handles.id)?.clone()))
    });
    leaders.max()
}

/// Prints text without buffering, so that the reader of a pipe gets it immediately.
fn print_now(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}
