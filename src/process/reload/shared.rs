//! Applies the shared settings of the catalog to a running peer, in the same way as those of its file.

use std::future::pending;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::UpcomingCatalog;
use evenkeel_cluster::catalog::schema::PARTS;
use evenkeel_cluster::supervise::next_change;
use evenkeel_core::model::SharedItem;
use evenkeel_core::sys;
use tokio::sync::mpsc;
use tokio::time::{sleep_until, timeout};

use super::SettingsReloader;
use crate::config::read_shared_items;
use crate::peer::{SettingsQuery, SettingsReport, SettingsRequest, ValueReport};
use crate::process::shared_settings::{SelectionCause, is_item_key};
use crate::start::Peer;

/// Time after which an item that has failed is tried again.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of questions that wait for an answer.
const REQUESTS_MAX: usize = 16;

/// A reason to look at the shared settings.
pub(crate) enum SharedSettingsEvent {
    /// The peer serves a catalog with other shared settings, or it is time for another attempt.
    Due,
    Upcoming(UpcomingCatalog),
    Request(SettingsRequest),
}

/// The sources of [`SharedSettingsEvent`]s in one peer.
pub(crate) struct SharedSettingsEvents {
    upcoming: mpsc::Receiver<UpcomingCatalog>,
    requests: mpsc::Receiver<SettingsRequest>,
    /// The shared settings of the catalog that was handled last.
    followed: Vec<SharedItem>,
    next_attempt: Option<Instant>,
}

impl SharedSettingsEvents {
    /// Connects to a peer that has just started; `None`: that has been done already.
    pub(crate) fn connect(running: &Peer) -> Option<Self> {
        let handles = running.handles();
        let (upcoming_sender, upcoming) = mpsc::channel(1);
        let (request_sender, requests) = mpsc::channel(REQUESTS_MAX);
        handles.context().upcoming_catalogs.set(upcoming_sender).ok()?;
        handles.settings_requests.set(request_sender).ok()?;

        Some(Self {
            upcoming,
            requests,
            followed: Vec::new(),
            next_attempt: Some(sys::now()),
        })
    }

    /// Waits for the next event. Nothing is lost if this is canceled.
    pub(crate) async fn next(&mut self, running: &Peer) -> SharedSettingsEvent {
        let context = running.handles().context();
        let catalog_changed = async {
            let mut revisions = context.applied_revisions.subscribe();
            while context.state.load().applied.catalog.shared() == self.followed {
                next_change(&mut revisions).await;
            }
        };
        let attempt_due = async {
            match self.next_attempt {
                Some(due) => sleep_until(due.into()).await,
                None => pending().await,
            }
        };

        // The catalog comes first, because the other events build on it.
        tokio::select! {
            biased;
            () = catalog_changed => SharedSettingsEvent::Due,
            () = attempt_due => SharedSettingsEvent::Due,
            Some(upcoming) = self.upcoming.recv() => SharedSettingsEvent::Upcoming(upcoming),
            Some(request) = self.requests.recv() => SharedSettingsEvent::Request(request),
        }
    }
}

impl SettingsReloader {
    pub(crate) async fn handle_shared_event(
        &mut self,
        event: SharedSettingsEvent,
        events: &mut SharedSettingsEvents,
        running: &Peer,
    ) {
        match event {
            SharedSettingsEvent::Due => {
                events.followed = running.handles().state().applied.catalog.shared().to_vec();
                // A new port must not open before the routes that protect it.
                let routes = running.handles().context().wait_until_view_has_catalog();
                if events.followed != self.shared.wanted && timeout(ATTEMPT_INTERVAL, routes).await.is_err() {
                    events.next_attempt = Some(sys::now() + ATTEMPT_INTERVAL);
                    return;
                }

                events.next_attempt = None;
                self.shared.wanted.clone_from(&events.followed);
                self.apply_shared(SelectionCause::Update, running);
                self.save_shared(events).await;
            }
            SharedSettingsEvent::Upcoming(upcoming) => {
                self.shared.prepare_for(&upcoming.catalog);
                self.apply_shared(SelectionCause::Update, running);
                // If that catalog is never applied, the attempt returns to the items of the served one.
                events.next_attempt = Some(sys::now() + ATTEMPT_INTERVAL);
            }
            SharedSettingsEvent::Request(SettingsRequest { query, reply }) => {
                if !reply.is_closed()
                    && let Some(report) = self.answer(query, running)
                {
                    // What the operator is told must also hold after a crash.
                    self.save_shared(events).await;
                    let _ = reply.send(report);
                }
            }
        }
    }

    /// Saves the shared settings for the next start, and plans another attempt if anything has failed.
    pub(crate) async fn save_shared(&mut self, events: &mut SharedSettingsEvents) {
        let shared = &mut self.shared;
        shared.file.save(&shared.selection).await;

        let has_error = self.shared_bind_error.is_some() || shared.file.error().is_some();
        if has_error || shared.selection.needs_another_attempt() {
            events.next_attempt.get_or_insert(sys::now() + ATTEMPT_INTERVAL);
        }
    }

    /// Leaves the shared settings out of those with which the peer starts. They are tried again once it runs. Returns
    /// false if there are none.
    pub(crate) fn postpone_shared(&mut self) -> bool {
        let own = &self.shared.own().peer;
        self.settings.peer.proxy.listeners = self.shared.selection.listeners_without_items(own);
        self.settings.peer.addresses.clone_from(&own.addresses);
        self.shared.selection.forget_forms_in_use()
    }

    /// Returns the reason why a new process would not find the shared settings in use.
    pub(crate) fn unsaved_shared_error(&self) -> Option<&str> {
        self.shared.file.error()
    }

    /// Chooses the forms of the wanted items, and applies those that have changed.
    fn apply_shared(&mut self, cause: SelectionCause, running: &Peer) {
        let own = self.shared.own();
        let selection = self
            .shared
            .select(own, &self.shared.wanted, &self.listening_addresses(), cause);
        let new_settings = selection.merge_with(own);

        // Each listener was checked, so this fails only if the machine has changed since, or lacks file descriptors.
        let bound_listeners = match self.bind_if_changed(&new_settings, running) {
            Ok(bound_listeners) => bound_listeners,
            Err(error) => {
                self.shared_bind_error = Some(error.to_string());
                return self.publish_status(running);
            }
        };

        let has_new_receivers = self.apply_receivers(&new_settings, running);
        if let Some(listeners) = &bound_listeners {
            let waits_for_catalog = self.settings.peer.follow_file && running.peer().file_under_way().is_some();
            self.open_listeners(listeners, waits_for_catalog, running);
        }
        let has_new_addresses = self.apply_addresses(&new_settings, running);
        self.shared.set_selection(selection);
        self.shared_bind_error = None;

        if self.shared.own().peer.shared.is_accepted {
            let values = self.shared.item_values();
            running.api().update_shown_settings(values, |key| !is_item_key(key));
            self.watch_files();
        }

        // A new status makes the peer check its whole catalog again, which a failed attempt must not.
        let has_changed = bound_listeners.is_some() || has_new_receivers || has_new_addresses;
        let status = running.handles().settings.load_full();
        if has_changed || status.is_none_or(|status| status.problems != self.find_problems()) {
            self.publish_status(running);
        }
    }

    pub(super) fn listening_addresses(&self) -> Vec<SocketAddr> {
        let listeners = &self.settings.peer.proxy.listeners;
        listeners.iter().map(|listener| listener.address).collect()
    }

    /// Answers a question; `None`: it has invalid settings.
    fn answer(&mut self, query: SettingsQuery, running: &Peer) -> Option<SettingsReport> {
        match query {
            SettingsQuery::Check { shared } => Some(self.predict(&read_shared_items(&shared)?)),
            SettingsQuery::Status { .. } => Some(self.refresh_and_report(SelectionCause::Update, running)),
            SettingsQuery::Retry { .. } => Some(self.refresh_and_report(SelectionCause::Retry, running)),
            SettingsQuery::Values => {
                let mut report = self.refresh_and_report(SelectionCause::Update, running);
                report.values = values_in_effect(running);
                report.own_items = self.shared.visible_own_items();
                Some(report)
            }
        }
    }

    fn predict(&self, items: &[SharedItem]) -> SettingsReport {
        let shared = &self.shared;
        shared.report(&shared.select(shared.own(), items, &self.listening_addresses(), SelectionCause::Check))
    }

    fn refresh_and_report(&mut self, cause: SelectionCause, running: &Peer) -> SettingsReport {
        self.apply_shared(cause, running);
        self.shared.report(&self.shared.selection)
    }
}

/// Returns the settings of this peer, without the catalog in its file, which need not be that of the cluster.
fn values_in_effect(running: &Peer) -> Vec<ValueReport> {
    let mut values = Vec::new();
    for setting in running.api().shown_settings().load().iter() {
        let section = setting.key.split([' ', '.']).next().unwrap_or_default();
        if section != "site" && !PARTS.contains(&section) {
            values.push(ValueReport {
                key: setting.key.clone(),
                value: setting.value.clone(),
                source: setting.origin.to_string(),
            });
        }
    }
    values
}
