//! `evenkeel demo`: three peers and three sample nodes in one process, to show how traffic avoids failed nodes and
//! peers.

mod changes;
mod folder;
mod keys;
mod leader;
mod node;
mod peer;

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use evenkeel_cluster::gossip::Seed;
use evenkeel_core::model::{PeerId, Term, Verdict};
use evenkeel_core::sys;
use evenkeel_core::telemetry::log::{self, LogSettings};
use tokio::runtime;
use tokio::time::MissedTickBehavior;

use self::changes::ChangeReporter;
use self::folder::TemporaryFolder;
use self::keys::{KeyAction, KeyPresses};
use self::leader::LeaderReporter;
use self::node::SampleNode;
use self::peer::DemoPeer;
use crate::api::client::error::CliError;
use crate::signals::StopSignals;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Ports on 127.0.0.1: 8000 to 8002 for traffic and 8080 to 8082 for the APIs, or free ports if these are in use.
Keys on a terminal: 1, 2 and 3 stop or start a node; a, b and c kill or start a peer; q quits.")]
pub(super) struct DemoArgs {
    /// Do not read keys, for scripts; stop the demo with SIGTERM or Ctrl-C
    #[arg(long)]
    no_input: bool,
}

const NODES: [&str; 3] = ["web-1", "web-2", "web-3"];
const PEERS: u16 = 3;
/// Interval at which the views of the peers are checked for changes.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `evenkeel demo`. `program` is the name by which this program was called, for the commands that the user can
/// copy.
pub(super) fn demo(args: &DemoArgs, program: &str) -> Result<(), CliError> {
    log::init(&log_settings()).map_err(|error| CliError::new(error, "This is a bug in Evenkeel. Please report it."))?;
    // The peers have their own runtimes; this one is for the sample nodes and the output.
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
    let mut signals = StopSignals::install()?;

    // The folder is created before the peers, so that it is dropped after them.
    let folder = TemporaryFolder::new().map_err(|error| start_error(&error))?;
    let mut nodes = Vec::new();
    for name in NODES {
        nodes.push(SampleNode::start_new(name).await.map_err(|error| start_error(&error))?);
    }
    let mut peers = start_peers(&nodes, folder.path()).await?;

    let mut keys = if args.no_input {
        KeyPresses::none()
    } else {
        KeyPresses::listen()
    };
    print_now(&welcome(&peers, &nodes, program, keys.is_enabled()))?;

    let watched = watch(&mut peers, &mut nodes, &mut keys, &mut signals).await;
    drop(keys);

    let stop_peers = async {
        for peer in &mut peers {
            peer.stop().await;
        }
    };
    let stopped = tokio::select! {
        () = stop_peers => Ok(()),
        () = signals.next() => {
            Err(CliError::new("Stopped immediately after a second signal", "The demo keeps no data."))
        }
    };
    watched.and(stopped)
}

/// Starts the peers one after another. For later starts, each one gets all of them as seeds.
async fn start_peers(nodes: &[SampleNode], folder: &Path) -> Result<Vec<DemoPeer>, CliError> {
    let mut peers: Vec<DemoPeer> = Vec::new();
    for number in 0..PEERS {
        let peer = DemoPeer::start_new(number, nodes, seeds(&peers), folder)
            .await
            .map_err(|error| start_error(&error))?;
        peers.push(peer);
    }

    let all_seeds = seeds(&peers);
    for peer in &mut peers {
        peer.set_seeds(&all_seeds);
    }
    Ok(peers)
}

fn start_error(error: &dyn std::fmt::Display) -> CliError {
    CliError::new(
        format_args!("Cannot start the demo: {error}"),
        "Check that the loopback interface is up, and that the folder for temporary files is writable.",
    )
}

/// Returns the cluster addresses of these peers, as seeds for others.
fn seeds(peers: &[DemoPeer]) -> Vec<Seed> {
    peers
        .iter()
        .filter_map(DemoPeer::cluster_address)
        .map(Seed::Address)
        .collect()
}

/// Prints changes of nodes and peers, and handles key presses, until the user ends the demo.
async fn watch(
    peers: &mut [DemoPeer],
    nodes: &mut [SampleNode],
    keys: &mut KeyPresses,
    signals: &mut StopSignals,
) -> Result<(), CliError> {
    let begin = sys::now();
    let mut changes = ChangeReporter::default();
    let mut leader = LeaderReporter::default();
    let mut look = tokio::time::interval(LOOK_INTERVAL);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let lines = tokio::select! {
            _ = look.tick() => {
                record_changes(peers, &mut changes);
                let mut lines = changes.take_lines();
                lines.extend(leader.message_if_changed(known_leader(peers)));
                lines
            }
            key = keys.next() => match key {
                KeyAction::Quit => return Ok(()),
                KeyAction::Node(index) => match nodes.get_mut(index) {
                    Some(node) => vec![toggle_node(node).await],
                    None => continue,
                },
                KeyAction::Peer(index) => match peers.get_mut(index) {
                    Some(peer) => vec![toggle_peer(peer, &mut changes).await],
                    None => continue,
                },
            },
            () = signals.next() => return Ok(()),
        };

        let seconds = sys::now().saturating_duration_since(begin).as_secs_f64();
        for line in lines {
            print_now(&format!("{seconds:>7.1}s  {line}\n"))?;
        }
    }
}

/// Records the state of all nodes and peers, as seen by each running peer.
fn record_changes(peers: &[DemoPeer], changes: &mut ChangeReporter) {
    for peer in peers {
        let Some(running) = peer.running() else { continue };
        let handles = running.handles();
        let view = handles.view.load();

        for node in view.pools().flat_map(|pool| &pool.nodes) {
            // A peer that learned from others that a node is up may only have an old result of its own.
            let why = if node.state.verdict == Verdict::Up {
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

async fn toggle_node(node: &mut SampleNode) -> String {
    let name = node.name();
    if node.is_running() {
        node.stop().await;
        return format!("{name}  stopped: its socket and connections are closed");
    }
    match node.start().await {
        Ok(()) => format!("{name}  started"),
        Err(error) => format!("{name}  cannot start: {error}; try again"),
    }
}

async fn toggle_peer(peer: &mut DemoPeer, changes: &mut ChangeReporter) -> String {
    let id = peer.id().clone();
    if peer.crash() {
        changes.forget(&id);
        return format!("{id}  killed without a drain; other running peers still accept traffic");
    }
    match peer.start().await {
        Ok(()) => format!("{id}  started"),
        Err(error) => format!("{id}  cannot start: {error}; try again"),
    }
}

/// Prints text without buffering, so that the reader of a pipe gets it immediately.
fn print_now(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

fn welcome(peers: &[DemoPeer], nodes: &[SampleNode], program: &str, reads_keys: bool) -> String {
    let mut text = "Evenkeel demo: a cluster of three peers, and three sample nodes, in one process.\n\n".to_owned();
    for peer in peers {
        let traffic = traffic_address_text(peer);
        let api = peer.api_address();
        text += &format!("  {:<7}  traffic http://{traffic}/   API http://{api}/\n", peer.id());
    }
    for node in nodes {
        text += &format!("  {:<7}  http://{}/\n", node.name(), node.address());
    }

    if let Some(api) = peers.first().map(DemoPeer::api_address) {
        text += &format!("\nOpen http://{api}/ in a browser to see the dashboard.\n");
    }
    text += &commands_to_try(peers, nodes, program);
    text += if reads_keys {
        "Keys: 1, 2, 3 stop or start a node; a, b, c kill or start a peer; q quits.\n\n"
    } else {
        "To stop the demo, press Ctrl-C or send SIGTERM.\n\n"
    };
    text
}

fn traffic_address_text(peer: &DemoPeer) -> String {
    peer.traffic_address()
        .map(|address| address.to_string())
        .unwrap_or_default()
}

/// Returns sample commands, which use the peers in turn.
fn commands_to_try(peers: &[DemoPeer], nodes: &[SampleNode], program: &str) -> String {
    let traffic = |index: usize| peers.get(index).map(traffic_address_text).unwrap_or_default();
    let api = |index: usize| match peers.get(index) {
        Some(peer) => format!(" --api {}", peer.api_address()),
        None => String::new(),
    };
    let [traffic_1, traffic_2] = [0, 1].map(traffic);
    let [api_1, api_2, api_3] = [0, 1, 2].map(api);
    let drained = nodes.first().map_or("", SampleNode::name);

    format!(
        "\nCommands to try in another terminal:\n\n  \
         while sleep .2; do curl -s {traffic_1} || curl -s {traffic_2}; done\n  \
         {program} peers{api_1}\n  \
         {program} nodes{api_2}\n  \
         {program} status{api_3}\n  \
         {program} leader{api_1}\n  \
         {program} drain {drained}{api_2}\n  \
         {program} undrain {drained}{api_3}\n  \
         {program} catalog history{api_1}\n\n"
    )
}
