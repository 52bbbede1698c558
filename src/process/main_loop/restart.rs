//! Replaces the process of a peer by a new one, without a pause for clients. `handover.rs` lists the steps.

use std::future::ready;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use evenkeel_core::sys::{self, SharedSockets};
use tokio::time::{sleep, timeout, timeout_at};

use super::{PeerProcess, wait_stopped};
use crate::api::client::error::CliError;
use crate::api::{NewProcess, RestartError, RestartRequest};
use crate::config::Setting;
use crate::peer::{Handles, ReleasedPeer};
use crate::process::earlier_peers::{EarlierPeers, finish_with_reports};
use crate::process::successor::{Successor, report_active_requests};
use crate::start::{BoundSockets, FolderRelease, Peer, start_on};

/// Time after which this process tries again to restart, or to start its peer.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time for which a restart by a signal waits for other peers.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// Time in which this process has to stop writing to its data folder. `evenkeel restart` waits longer than this and the
/// start of the new process together.
const RELEASE_MAX: Duration = Duration::from_secs(30);

/// What follows a restart: this process goes on with a running peer, or ends.
type AfterRestart = ControlFlow<Result<(), CliError>, Peer>;

/// Saves the shared state, unless the new process can get it from another peer.
async fn save_unreplicated_state(handles: &Handles) -> Result<(), String> {
    let shared_entries = &handles.shared_entries;
    if shared_entries
        .keepers()
        .is_some_and(|keepers| keepers.iter().any(|peer| *peer != handles.id))
    {
        return Ok(());
    }
    shared_entries.save().await?;
    handles.limits.save().await
}

/// Fails if another peer is restarting. Otherwise saves the state that a restart would lose.
async fn prepare_safe_restart(running: &Peer) -> Result<(), RestartError> {
    let restarting_peers = running.peer().restarting_peers();
    if !restarting_peers.is_empty() {
        return Err(RestartError::OtherPeers(restarting_peers));
    }
    if let Err(error) = save_unreplicated_state(running.handles()).await {
        let reason = format!("changes of users, certificates or bans would be lost, unless they are saved: {error}");
        return Err(RestartError::Failed(reason));
    }
    Ok(())
}

impl PeerProcess {
    /// Restarts the peer in a new process, if possible. `request`: the request of the API; `None`: a signal asked for
    /// it.
    pub(crate) async fn restart(&mut self, running: Peer, request: Option<RestartRequest>) -> AfterRestart {
        let is_client_gone = request.as_ref().is_some_and(|request| request.reply.is_closed());
        if is_client_gone {
            return ControlFlow::Continue(running);
        }

        self.set_restart_status(true, None);
        let force = request.as_ref().is_some_and(|request| request.force);
        let mut must_stop = false;
        let (successor, sockets) = match self.prepare_successor(&running, force, &mut must_stop).await {
            Ok(prepared) => prepared,
            Err(error) => {
                self.report_restart_error(error, request);
                if must_stop {
                    return ControlFlow::Break(self.shut_down(running).await);
                }
                return ControlFlow::Continue(running);
            }
        };

        self.restart_due_since = None;
        if let Some(request) = request {
            let new_api = successor
                .api()
                .filter(|api| *api != running.api().url())
                .map(str::to_owned);
            // The client may have gone. The restart goes on.
            let _ = request.reply.send(Ok(NewProcess {
                id: successor.id(),
                new_api,
            }));
        }
        self.hand_over(running, successor, sockets).await
    }

    /// Marks the restart as ended, and sends the error to the client of the API. A restart that a signal asked for has
    /// no `request`; it is retried later, or its error is logged.
    fn report_restart_error(&mut self, error: RestartError, request: Option<RestartRequest>) {
        self.set_restart_status(false, None);
        match request {
            Some(request) => {
                // Rejections need no log: `evenkeel restart` retries while other peers restart, and prints the rest.
                if matches!(error, RestartError::Failed(_)) {
                    log_failure(&error);
                }
                let _ = request.reply.send(Err(error));
            }
            None => self.retry_later_or_log_failure(&error),
        }
    }

    /// Starts a new process, and waits until it has checked its settings and no other peer restarts. Returns it with
    /// the sockets that it shares with this one. Sets `must_stop` if a signal to stop arrived.
    async fn prepare_successor(
        &mut self,
        running: &Peer,
        force: bool,
        must_stop: &mut bool,
    ) -> Result<(Successor, SharedSockets), RestartError> {
        if let Some(obstacle) = self.obstacle {
            return Err(RestartError::Unsupported(obstacle));
        }
        if running.handles().readiness.check().is_err() {
            return Err(RestartError::Busy);
        }

        let peer = running.peer();
        if !force {
            prepare_safe_restart(running).await?;
            if let Some(error) = self.reloader.unsaved_shared_error() {
                let reason = format!("shared listeners would close, unless their settings are saved: {error}");
                return Err(RestartError::Failed(reason));
            }
        }

        let sockets = running
            .copy_sockets()
            .map_err(|error| RestartError::Failed(format!("cannot copy its sockets: {error}")))?;
        let mut successor = Successor::start().await.map_err(RestartError::Failed)?;

        // Yields the peers that restart before this one.
        let taking_turn = async {
            if force {
                peer.announce_restart(true);
                return Vec::new();
            }
            peer.take_restart_turn().await
        };
        let prepared = async { tokio::join!(taking_turn, successor.check_settings(&sockets)) };
        let outcome = tokio::select! {
            (peers_ahead, settings_check) = prepared => {
                if peers_ahead.is_empty() {
                    settings_check.map_err(RestartError::Failed)
                } else {
                    Err(RestartError::OtherPeers(peers_ahead))
                }
            }
            () = self.stops.next() => {
                *must_stop = true;
                Err(RestartError::Busy)
            }
        };

        if let Err(error) = outcome {
            peer.announce_restart(false);
            successor.kill().await;
            return Err(error);
        }
        Ok((successor, sockets))
    }

    /// Lets the new process take the place of this one. If it fails before it accepts connections, this one goes on.
    async fn hand_over(&mut self, running: Peer, successor: Successor, sockets: SharedSockets) -> AfterRestart {
        tracing::info!(process = successor.id(), "A new process takes the place of this one");
        // The API stops as soon as it has answered the waiting requests.
        while let Ok(request) = self.requests.try_recv() {
            let _ = request.reply.send(Err(RestartError::Busy));
        }
        while self.reloads.try_recv().is_ok() {}

        let shown_settings = running.api().shown_settings().load().to_vec();
        let (released, mut folder_release) = running.stop_except_workers();
        let takeover = async {
            if timeout(RELEASE_MAX, folder_release.wait()).await.is_err() {
                return Err(format!(
                    "the disk is too slow to release the data folder within {RELEASE_MAX:?}"
                ));
            }
            successor.start_peer().await
        };
        let reason = tokio::select! {
            result = takeover => match result {
                Ok(()) => {
                    // Otherwise clients could connect to a listener that the new settings do not have, and wait.
                    drop(sockets);
                    return ControlFlow::Break(self.finish_requests(released, successor).await);
                }
                Err(reason) => reason,
            },
            () = self.stops.next() => {
                successor.kill().await;
                return ControlFlow::Break(self.stop_released(released, folder_release).await);
            }
        };

        successor.kill().await;
        tracing::error!(reason, "The restart failed. This process goes on.");
        self.resume_after_failure(released, folder_release, &sockets, shown_settings, reason)
            .await
    }

    /// Lets the new process accept connections, and finishes the active requests of this one.
    async fn finish_requests(&mut self, released: ReleasedPeer, successor: Successor) -> Result<(), CliError> {
        let process = successor.id();
        if let Some(manager) = &self.manager
            && let Err(error) = manager.set_main_process(process)
        {
            tracing::error!(%error, "Cannot report the new main process to systemd");
        }

        // Pass on a reload signal that arrived during the restart: the new process may have read the old settings.
        let has_pending_reload = timeout(Duration::ZERO, self.signals.reloads.next()).await.is_ok();
        if has_pending_reload {
            successor.reload_settings();
        }

        let channel = successor.report_replaced().await;
        tracing::info!(
            process,
            "The new process accepts connections. This one finishes its requests."
        );

        let until = self.drain_deadline_from_now();
        let Self { stops, earlier, .. } = self;
        let interrupted = async {
            // The first signal changes nothing: this process ends as soon as it can.
            stops.next().await;
            stops.next_deliberate().await;
        };

        let view = released.view().clone();
        let finished = finish_all(released.finish(), earlier, until);
        let reports = report_active_requests(&channel, &view);
        wait_stopped(finish_with_reports(finished, reports), interrupted).await
    }

    /// Shuts the workers of a released peer down, because no process takes their place.
    async fn stop_released(&mut self, released: ReleasedPeer, mut folder: FolderRelease) -> Result<(), CliError> {
        tracing::info!("Shutting down: waiting for active requests");
        let until = self.drain_deadline_from_now();
        let Self { stops, earlier, .. } = self;
        let stopped = async {
            let written = timeout_at(until.into(), folder.wait());
            let (finished, _) = tokio::join!(finish_all(released.stop(), earlier, until), written);
            finished
        };
        wait_stopped(stopped, stops.next_deliberate()).await
    }

    /// Starts a new peer in this process, which replaces the released one after a failed restart. Until it accepts
    /// connections, the released one does.
    async fn resume_after_failure(
        &mut self,
        released: ReleasedPeer,
        mut folder: FolderRelease,
        sockets: &SharedSockets,
        values: Vec<Setting>,
        reason: String,
    ) -> AfterRestart {
        tokio::select! {
            () = folder.wait() => {}
            () = self.stops.next() => return ControlFlow::Break(self.stop_released(released, folder).await),
        }

        let running = loop {
            match self.start_again(sockets, &values).await {
                Ok(running) => break running,
                Err(error) => {
                    tracing::error!(
                        %error,
                        "Cannot start the peer again, retrying. Until then, this process serves its clients with the \
                            last state of the nodes that it knows."
                    );
                }
            }
            tokio::select! {
                () = sleep(RETRY_INTERVAL) => {}
                () = self.stops.next() => return ControlFlow::Break(self.stop_released(released, folder).await),
            }
        };

        running.api().set_socket_path_shared(false);
        running.handles().readiness.settled().await;
        self.earlier.add(released, running.handles().view.clone());
        self.store_sockets(&running);
        self.set_restart_status(false, Some(reason));
        running.peer().announce_restart(false);
        ControlFlow::Continue(running)
    }

    async fn start_again(&self, sockets: &SharedSockets, values: &[Setting]) -> Result<Peer, String> {
        let settings = self.reloader.settings().clone();
        let mut sockets = sockets.try_clone().map_err(|error| error.to_string())?;
        let sockets = BoundSockets::bind(&settings, &mut sockets).map_err(|error| error.to_string())?;
        self.set_up_api(sockets.api(), values.to_vec());
        start_on(settings, sockets, ready(()))
            .await
            .map_err(|error| error.to_string())
    }

    fn set_restart_status(&self, restarting: bool, error: Option<String>) {
        self.status.send_modify(|status| {
            status.restarting = restarting;
            status.error = error;
        });
    }

    /// Handles a restart by a signal that has not begun: tries again soon if other peers are restarting, and otherwise
    /// logs the reason.
    fn retry_later_or_log_failure(&mut self, error: &RestartError) {
        let now = sys::now();
        let since = *self.restart_due_since.get_or_insert(now);
        let waits = matches!(error, RestartError::OtherPeers(_)) && now.saturating_duration_since(since) < WAIT_MAX;
        if !waits {
            self.restart_due_since = None;
            log_failure(error);
        } else if since == now {
            tracing::info!("This peer will restart when other peers have restarted: {error}");
        }
    }
}

fn log_failure(error: &RestartError) {
    tracing::error!("Cannot restart this peer: {error}. It goes on.");
}

/// Waits until `peer` has stopped, and until the earlier peers have, for up to `until`. Returns true if all of their
/// connections finished.
async fn finish_all(peer: impl Future<Output = bool>, earlier: &mut EarlierPeers, until: Instant) -> bool {
    let (finished, have_finished) = tokio::join!(peer, earlier.finish(until));
    finished && have_finished
}
