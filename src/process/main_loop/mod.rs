//! The process of `evenkeel run`: its peer, and the signals and requests to which it responds.

pub(crate) mod restart;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::sys::{self, ServiceManager, SharedSockets};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use self::restart::RETRY_INTERVAL;
use super::earlier_peers::EarlierPeers;
use super::predecessor::Predecessor;
use super::print_now;
use super::reload::{ReloadCause, SettingsReloader, SharedSettingsEvents};
use crate::api::client::error::CliError;
use crate::api::reload::{ReloadRequest, ReloadResult};
use crate::api::{BoundApi, CommandSocket, RestartControl, RestartRequest, RestartStatus};
use crate::config::{Environment, Setting, Settings};
use crate::peer::EarlierRequests;
use crate::signals::{RequestSignals, StopSignals};
use crate::start::{BoundSockets, Peer, StartError};

/// Time for systemd to close stored sockets.
const REMOVAL_MAX: Duration = Duration::from_secs(2);
/// Interval at which this process tries to bind their addresses.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The process of a peer.
pub(crate) struct PeerProcess {
    stops: StopSignals,
    signals: RequestSignals,
    reloader: SettingsReloader,
    /// The systemd service of this process, if it belongs to one.
    manager: Option<ServiceManager>,
    /// The reason why no other process can replace this one, if there is one.
    obstacle: Option<&'static str>,
    /// Path of the socket for commands on this machine; `None`: it is in the data folder.
    command_socket: Option<PathBuf>,
    /// Receives restart requests from the API.
    requests: mpsc::Receiver<RestartRequest>,
    /// Receives reload requests from the API.
    reloads: mpsc::Receiver<ReloadRequest>,
    control: RestartControl,
    status: watch::Sender<RestartStatus>,
    /// The time of a signal for a restart that waits until other peers have restarted.
    restart_due_since: Option<Instant>,
    earlier: EarlierPeers,
}

impl PeerProcess {
    /// Prepares this process. From now on, no signal to stop is lost. `inherited` has the sockets that systemd or the
    /// previous process has passed to this one, and `obstacle` the reason why no other process can replace this one, if
    /// there is one.
    pub(crate) fn new(
        environment: &Environment,
        signals: RequestSignals,
        reloader: SettingsReloader,
        inherited: &SharedSockets,
        obstacle: Option<&'static str>,
    ) -> Result<Self, CliError> {
        let manager = environment.notify_socket().and_then(|address| {
            let manager = ServiceManager::new(address, inherited);
            manager
                .inspect_err(|error| tracing::warn!(%error, "Cannot use the address in NOTIFY_SOCKET"))
                .ok()
        });

        // The API sends one request at a time.
        let (sender, requests) = mpsc::channel(1);
        let (reload_sender, reloads) = mpsc::channel(1);
        let status = watch::Sender::new(RestartStatus {
            process: process::id(),
            restarting: true,
            error: None,
        });

        Ok(Self {
            stops: StopSignals::install()?,
            signals,
            reloader,
            manager,
            obstacle,
            command_socket: environment.command_socket(),
            requests,
            reloads,
            control: RestartControl {
                requests: sender,
                reloads: reload_sender,
                status: status.subscribe(),
            },
            status,
            restart_due_since: None,
            earlier: EarlierPeers::default(),
        })
    }

    /// Prepares the API of a peer that is about to start: it shows `shown_settings`, and can restart this process.
    pub(crate) fn set_up_api(&self, api: &BoundApi, shown_settings: Vec<Setting>) {
        api.set_shown_settings(shown_settings);
        api.allow_restarts(self.control.clone());

        let bound = match self.command_socket.clone() {
            Some(path) => CommandSocket::bind(path),
            None => CommandSocket::bind_in_data_folder(&self.settings().peer.data_dir),
        };
        match bound {
            Ok(socket) => api.set_command_socket(socket),
            Err(error) => tracing::info!(
                %error,
                "Cannot create the socket for commands on this machine. They use the address of the API instead."
            ),
        }
    }

    /// Returns the settings in effect, or those with which the peer is about to start.
    pub(crate) fn settings(&self) -> &Settings {
        self.reloader.settings()
    }

    /// Binds the addresses with which the peer starts. Shared settings never keep it from starting.
    pub(crate) async fn bind(&mut self, stored: SharedSockets) -> Result<BoundSockets, StartError> {
        let mut bound = self.bind_current(stored).await;
        if bound.is_err() && self.reloader.postpone_shared() {
            // The first attempt has asked systemd to close the stored sockets.
            sleep(REMOVAL_CHECK_INTERVAL).await;
            bound = BoundSockets::bind(self.settings(), &mut SharedSockets::default());
        }
        bound
    }

    /// Binds the addresses in the settings, and reuses the sockets that systemd has `stored`.
    ///
    /// An obsolete stored socket can block a new address: 127.0.0.1:80 blocks 0.0.0.0:80. So after a failure, this asks
    /// systemd to close the obsolete sockets, and retries for up to [`REMOVAL_MAX`].
    async fn bind_current(&mut self, mut stored: SharedSockets) -> Result<BoundSockets, StartError> {
        let settings = self.reloader.settings();
        // Binding takes the sockets, so further attempts need copies.
        let mut configured_sockets = stored.try_clone().unwrap_or_default();
        let obsolete_sockets = configured_sockets.take_except(&BoundSockets::configured_addresses(settings));
        let first_attempt = BoundSockets::bind(settings, &mut stored);
        drop(stored);
        let mut last_error = match first_attempt {
            Ok(sockets) => return Ok(sockets),
            Err(error) => error,
        };

        let Some(manager) = &mut self.manager else {
            return Err(last_error);
        };
        if obsolete_sockets.is_empty() {
            self.close_stored_sockets();
            return Err(last_error);
        }

        // If systemd does not respond, the address stays in use, which is reported below.
        let _ = manager.remove_sockets(&obsolete_sockets);
        drop(obsolete_sockets);

        let deadline = sys::now() + REMOVAL_MAX;
        while sys::now() < deadline {
            sleep(REMOVAL_CHECK_INTERVAL).await;
            let mut copies = configured_sockets.try_clone().unwrap_or_default();
            match BoundSockets::bind(settings, &mut copies) {
                Ok(sockets) => return Ok(sockets),
                Err(error) => last_error = error,
            }
        }

        self.close_stored_sockets();
        Err(last_error)
    }

    /// Lets systemd close the stored sockets, because this process cannot start, and ends. Clients should notice that,
    /// instead of waiting for one that can start.
    pub(crate) fn close_stored_sockets(&mut self) {
        if let Some(manager) = &mut self.manager {
            let _ = manager.store_sockets(&SharedSockets::default());
        }
    }

    /// Responds to signals and requests until the process ends. `predecessor`: the process that this one replaces.
    pub(crate) async fn run(mut self, mut running: Peer, mut predecessor: Option<Predecessor>) -> Result<(), CliError> {
        let mut is_settled = false;
        let mut shared_events = SharedSettingsEvents::connect(&running).expect("the peer has just started");
        loop {
            self.reloader.publish_files(&running);
            // The branches that yield a value ask for a restart; `None`: not through the API.
            let restart_request = tokio::select! {
                () = running.handles().readiness.settled(), if !is_settled => {
                    is_settled = true;
                    self.finish_start(&running, predecessor.take());
                    continue;
                }
                () = self.signals.reloads.next() => {
                    // Nobody waits for the result, which is in the log and in the problems of the peer.
                    let _ = self.reload(ReloadCause::Request, &running, &mut shared_events).await;
                    continue;
                }
                Some(request) = self.reloads.recv() => {
                    let _ = request.send(self.reload(ReloadCause::Request, &running, &mut shared_events).await);
                    continue;
                }
                () = self.reloader.files_changed() => {
                    let _ = self.reload(ReloadCause::Files, &running, &mut shared_events).await;
                    continue;
                }
                event = shared_events.next(&running) => {
                    let listeners = running.handles().listeners.now();
                    self.reloader.handle_shared_event(event, &mut shared_events, &running).await;
                    if is_settled && !Arc::ptr_eq(&listeners, &running.handles().listeners.now()) {
                        self.store_sockets(&running);
                    }
                    continue;
                }
                () = self.signals.reopens.next() => {
                    running.peer().reopen_logs();
                    continue;
                }
                () = self.stops.next() => {
                    // Otherwise catalogs and questions would wait for this process.
                    drop(shared_events);
                    return self.shut_down(running).await;
                }
                Some(restart_request) = self.requests.recv() => Some(restart_request),
                // While the peer starts, the restart would be rejected, and the signal lost.
                () = self.signals.restarts.next(), if is_settled => None,
                () = sleep(RETRY_INTERVAL), if self.restart_due_since.is_some() => None,
            };

            match self.restart(running, restart_request).await {
                ControlFlow::Continue(still_running) => running = still_running,
                ControlFlow::Break(ended) => return ended,
            }
            // After a failed restart, this process may have a new peer.
            if let Some(events) = SharedSettingsEvents::connect(&running) {
                shared_events = events;
            }
        }
    }

    /// Ends the start of a peer that accepts connections now.
    fn finish_start(&mut self, running: &Peer, predecessor: Option<Predecessor>) {
        if let Some(predecessor) = predecessor {
            running.api().set_socket_path_shared(false);
            // The old process got the signals until now.
            running.peer().reopen_logs();
            let requests = EarlierRequests::new(running.handles().view.clone());
            let ended = sys::spawn(predecessor.track_active_requests(requests));
            if self.manager.is_some() {
                self.earlier.set_predecessor(ended);
            }
        }

        self.store_sockets(running);
        self.status.send_modify(|status| status.restarting = false);
        running.peer().announce_restart(false);
        print_now("ready\n".to_owned());
    }

    async fn reload(
        &mut self,
        cause: ReloadCause,
        running: &Peer,
        shared_events: &mut SharedSettingsEvents,
    ) -> ReloadResult {
        let result = self.reloader.reload(cause, running);
        self.reloader.save_shared(shared_events).await;
        self.store_sockets(running);
        result
    }

    /// Lets systemd keep the listening sockets open while the service restarts.
    fn store_sockets(&mut self, running: &Peer) {
        let Some(manager) = &mut self.manager else { return };
        let stored = running
            .copy_sockets()
            .and_then(|sockets| manager.store_sockets(&sockets));
        if let Err(error) = stored {
            tracing::warn!(
                %error,
                "Cannot store the listening sockets in systemd. New connections are refused while the service restarts."
            );
        }
    }

    async fn shut_down(&mut self, running: Peer) -> Result<(), CliError> {
        // Otherwise, the API would accept a restart, and its client would wait for a response in vain.
        self.requests.close();
        while self.requests.try_recv().is_ok() {}
        self.reloads.close();
        while self.reloads.try_recv().is_ok() {}

        tracing::info!(
            "Shutting down: waiting for active requests. Send the signal again after a second to exit immediately."
        );
        let until = self.drain_deadline_from_now();
        let Self {
            stops,
            earlier,
            manager,
            ..
        } = self;

        let stopped = async {
            let finished = running.stop_with(manager.is_some(), earlier.wait_ended()).await;
            earlier.finish(until).await && finished
        };
        wait_stopped(stopped, stops.next_deliberate()).await
    }

    /// Returns the time at which the last connections are closed if the peer begins to shut down now.
    fn drain_deadline_from_now(&self) -> Instant {
        let settings = &self.reloader.settings().peer.proxy;
        sys::now() + settings.announce + settings.drain
    }
}

/// Waits until a peer has stopped, or until `interrupted` completes because of a further signal.
async fn wait_stopped(
    stopped: impl Future<Output = bool>,
    interrupted: impl Future<Output = ()>,
) -> Result<(), CliError> {
    tokio::select! {
        finished = stopped => {
            if finished {
                tracing::info!("Peer stopped");
            } else {
                tracing::warn!("Peer stopped. Requests and connections that were still active after the drain timeout \
                    were closed.");
            }
            Ok(())
        }
        () = interrupted => Err(CliError::new(
            "Stopped immediately after a second signal",
            "Active requests, if any, were aborted.",
        )),
    }
}
