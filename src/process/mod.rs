//! The process of `evenkeel run`: starts a peer, reloads its settings, and hands it over to a new process.
//!
//! `main_loop/` waits for signals and requests. `reload/` applies changed files, except for the
//! settings that `restart_settings.rs` lists. In a restart, `launcher.rs` starts the new process, and `handover.rs` has
//! the messages between `predecessor.rs` and `successor.rs`. `shared_settings/` adds what the catalog has for all
//! machines.

pub(crate) mod earlier_peers;
pub(crate) mod handover;
pub(crate) mod launcher;
pub(crate) mod main_loop;
pub(crate) mod predecessor;
pub(crate) mod reload;
mod restart_settings;
mod shared_settings;
pub(crate) mod successor;
pub(crate) mod supervisor;

use std::io::{self, Write};
use std::path::{self, Path};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use evenkeel_control::history;
use evenkeel_core::sys::{self, SharedSockets, file_stamp};
use evenkeel_core::telemetry::log;
use tokio::runtime;

use self::main_loop::PeerProcess;
use self::predecessor::Predecessor;
use self::reload::{SettingsReloader, load_settings};
use self::shared_settings::SharedLayer;
use crate::api::access::UserRole;
use crate::api::client::error::CliError;
use crate::config::{LoadedSettings, Settings, SettingsSources};
use crate::peer::Handles;
use crate::signals::RequestSignals;
use crate::start::{BoundSockets, Peer, StartError, start_on};

pub(crate) use launcher::{is_launcher, run_launcher};

/// Maximum time to wait until a text is printed.
const PRINT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a peer with the settings from these sources, until a signal stops it.
pub(crate) fn run(sources: SettingsSources) -> Result<(), CliError> {
    // This comes first, because the process must not have other threads yet.
    let stored = supervisor::take_stored_sockets();
    history::allocate_database_statics();
    sys::allow_raised_priority();

    // The peer has its own runtimes; this one waits for signals.
    let signal_runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::new(error, "The system may be out of memory or file descriptors."))?;
    let result = signal_runtime.block_on(async {
        sys::spawn(sys::reap_adopted_processes());
        let predecessor = Predecessor::find(&sources.environment).map_err(|error| handover_error(&error))?;
        let started = start(sources, stored, predecessor.as_ref()).await;
        match started {
            Ok((process, running)) => process.run(running, predecessor).await,
            Err(error) => {
                if let Some(predecessor) = predecessor {
                    predecessor.report_failure(&error.to_string()).await;
                }
                Err(error)
            }
        }
    });

    // A disk that does not respond must not keep the process from ending.
    signal_runtime.shutdown_background();
    result
}

/// Starts the peer. `stored`: the listening sockets that systemd has stored. `predecessor`: the process that this one
/// replaces, which has sockets too, and still uses the data folder.
async fn start(
    sources: SettingsSources,
    stored: SharedSockets,
    predecessor: Option<&Predecessor>,
) -> Result<(PeerProcess, Peer), CliError> {
    // Install the handlers before the settings load, which can take a while. Without a handler, SIGHUP ends the
    // process, and systemd does not start it again after that signal.
    let signals = RequestSignals::install()?;

    let mut inherited = match predecessor {
        Some(predecessor) => predecessor
            .receive_sockets()
            .await
            .map_err(|error| handover_error(&error))?,
        None => stored,
    };

    // Note the version of the settings file before reading it, so that the reloader sees every later edit. A pipe is
    // skipped, because reading it would look like an edit.
    let stamp = sources.file().filter(|file| file.is_file()).and_then(file_stamp);
    let LoadedSettings {
        settings: own,
        files,
        values,
        warnings,
    } = load_settings(&sources).map_err(|refused| CliError::Settings(refused.to_string()))?;
    log::init(&own.log).map_err(|error| CliError::new(error, "This is a bug in Evenkeel. Please report it."))?;
    raise_descriptor_limit(&own);
    for warning in &warnings {
        tracing::warn!("{warning}");
    }

    let shared = SharedLayer::restore(&own, &values, &inherited.tcp_addresses());
    let settings = shared.selection.merge_with(&own);
    let values = shared.selection.merge_values(values);
    drop(own);

    let environment = sources.environment.clone();
    let reloader = SettingsReloader::new(sources, settings, shared, &files, stamp);
    let obstacle = supervisor::find_restart_obstacle(&environment, predecessor.is_some());
    let mut process = PeerProcess::new(&environment, signals, reloader, &inherited, obstacle)?;

    let sockets = match predecessor {
        Some(_) => BoundSockets::bind(process.settings(), &mut inherited),
        None => process.bind(std::mem::take(&mut inherited)).await,
    };
    let sockets = sockets.map_err(|error| start_error(&error))?;
    // Close the inherited sockets whose addresses are no longer in the settings.
    drop(inherited);

    // The predecessor releases the data folder only when it knows that the settings and the addresses work.
    if let Some(predecessor) = predecessor {
        predecessor
            .report_checked_and_wait(sockets.api().url())
            .await
            .map_err(|error| handover_error(&error))?;
    }

    let settings = process.settings().clone();
    let data_dir = &settings.peer.data_dir;
    let data_dir = path::absolute(data_dir).unwrap_or_else(|_| data_dir.clone());

    process.set_up_api(sockets.api(), values);
    let running = match start_on(settings, sockets, wait_for_turn_to_accept(predecessor.cloned())).await {
        Ok(running) => running,
        Err(error) => {
            if predecessor.is_none() {
                process.close_stored_sockets();
            }
            return Err(start_error(&error));
        }
    };

    report_start(&running, &data_dir);
    Ok((process, running))
}

/// Tells the predecessor, if there is one, that this process is ready, and waits until it may accept connections.
async fn wait_for_turn_to_accept(predecessor: Option<Predecessor>) {
    if let Some(predecessor) = predecessor {
        predecessor.report_ready_and_wait().await;
    }
}

/// Prints the addresses of a peer that has started, and logs it if anyone on this machine may change everything.
fn report_start(running: &Peer, data_dir: &Path) {
    let handles = running.handles();
    print_now(addresses_text(handles, &running.api().url()));
    tracing::info!(peer = %handles.id, region = %handles.region, data_dir = %data_dir.display(), "Peer started");

    let role_without_users = running.api().settings().load().role_without_users();
    if running.api().is_open() && role_without_users == Some(UserRole::Admin) {
        tracing::info!(
            "The API has no users: anyone on this machine can read and change everything. To require a login, add \
                [[api.user]]. To require sudo for changes, remove `role` from [api.without_users]."
        );
    }
}

fn start_error(error: &StartError) -> CliError {
    CliError::new(
        format_args!("Cannot start the peer: {error}"),
        "`evenkeel check FILE --values` shows every setting and where it is set.",
    )
}

fn handover_error(error: &io::Error) -> CliError {
    CliError::new(
        format_args!("Cannot take the place of the old process: {error}"),
        "See the log of the old process. To start a peer that replaces none, unset EVENKEEL_PREDECESSOR.",
    )
}

/// Raises the limit on open files as far as possible, and warns if it is too low for the listeners.
fn raise_descriptor_limit(settings: &Settings) {
    let descriptors_max = sys::raise_descriptor_limit();
    let proxy = &settings.peer.proxy;
    let of_listeners: u64 = proxy
        .listeners
        .iter()
        .map(|listener| u64::from(listener.connections_max))
        .sum();
    let connections_max = proxy
        .connections_max
        .map_or(of_listeners, |max| of_listeners.min(max.get().into()));

    // Each client connection may need another one to a node.
    if let Some(max) = descriptors_max.filter(|&max| max < 2 * connections_max) {
        tracing::warn!(
            descriptors_max = max,
            connections_max,
            "The limit on open files is too low for max_connections of the listeners, because each client \
             connection may need two file descriptors. Raise LimitNOFILE or ulimit -n, or lower max_connections."
        );
    }
}

/// Formats the addresses of this peer, one per line, for users and for scripts that set port 0.
fn addresses_text(handles: &Handles, api: &str) -> String {
    let listeners = handles.listeners.now();
    let lines = listeners.iter().map(|listener| {
        format!(
            "listening {} {}://{}\n",
            listener.name, listener.protocol, listener.address
        )
    });
    let dns = handles
        .dns
        .iter()
        .flat_map(|dns| dns.addresses.iter())
        .map(|address| format!("dns {address}\n"));
    lines.chain(dns).chain([format!("api {api}\n")]).collect()
}

/// Prints a text to standard output. An error is only logged, because the peer must keep running when the reader closes
/// the pipe, as `| head -1` does. If nobody reads the pipe, this waits only for a moment.
fn print_now(text: String) {
    let (printing, printed) = mpsc::sync_channel::<()>(0);
    thread::spawn(move || {
        let mut out = io::stdout().lock();
        if let Err(error) = out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            tracing::warn!(%error, "Cannot write to standard output. The peer keeps running; use its API to get the \
                status and addresses.");
        }
        drop(printing);
    });
    let _ = printed.recv_timeout(PRINT_TIMEOUT);
}
