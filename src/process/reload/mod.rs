//! Reloads the settings on request or after a change of their files. Listeners with their certificates, cluster keys
//! and other settings that need no restart are applied, and also the catalog in the file if `catalog.follow_file`
//! is enabled. The log names the changed sections that need a restart.
//!
//! If the settings have an error, or a listener cannot be bound, nothing is applied: the log has all errors, and the
//! peer keeps its current settings.

mod shared;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{panic, thread};

use evenkeel_cluster::catalog::{JsonObject, encode_canonical, limit_counts};
use evenkeel_control::addresses::check_permissions;
use evenkeel_control::problems::{Problem, ProblemCode};
use evenkeel_core::model::{ListenerName, PoolName, SharedKind};
use evenkeel_core::sys::{FileStamp, FileWatcher};
use evenkeel_proxy::{ListenerSettings, Listeners, ListenersError, OpenListener};

use super::restart_settings::{cluster_keys, keeps_old_value, sections_needing_restart};
use super::shared_settings::{SelectionCause, SharedLayer};
use crate::api::reload::ReloadResult;
use crate::config::{self, DocumentFault, LoadedSettings, Settings, SettingsError, SettingsSources};
use crate::peer::PeerSettings;
use crate::start::Peer;

pub(crate) use self::shared::SharedSettingsEvents;

/// Loads the settings on a thread of its own, if one can be started, and waits for it. The allocator releases the
/// temporary memory of the parser when that thread ends; the main thread would keep it, because it is mostly idle.
pub(crate) fn load_settings(sources: &SettingsSources) -> Result<LoadedSettings, SettingsError> {
    let load = || config::load(sources);
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("settings".to_owned());
        match builder.spawn_scoped(scope, load) {
            Ok(loader) => loader.join().unwrap_or_else(|payload| panic::resume_unwind(payload)),
            Err(_) => load(),
        }
    })
}

/// Returns the settings file, and then the files that it names.
fn all_files<'f>(sources: &'f SettingsSources, named: &'f BTreeSet<PathBuf>) -> impl Iterator<Item = &'f Path> {
    sources.file().into_iter().chain(named.iter().map(PathBuf::as_path))
}

/// Current settings of a running peer, and the files to watch.
pub(crate) struct SettingsReloader {
    sources: SettingsSources,
    /// Settings in effect: those that need no restart are as last applied, the others as at the start. The catalog is
    /// as last read. They include the shared settings.
    settings: Settings,
    shared: SharedLayer,
    watch: FileWatcher,
    /// The other files that the settings in effect name.
    files: BTreeSet<PathBuf>,
    /// The sections that needed a restart after the last reload that was applied.
    restart_sections: Vec<&'static str>,
    /// The other files that the settings file named when it was read last, even if it was rejected.
    last_named_files: BTreeSet<PathBuf>,
    /// The reason why the last reload was rejected.
    rejection: Option<String>,
    /// The reason why the last change of the shared settings was not applied at all.
    shared_bind_error: Option<String>,
}

/// Reason why the settings are read again.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ReloadCause {
    /// The process received SIGHUP, or a request of the API.
    Request,
    /// The settings file, or a file that it names, has changed.
    Files,
}

impl SettingsReloader {
    /// Starts to watch the settings file and the `files` that it refers to.
    ///
    /// `stamp` is the version of the settings file just before it was read, so an edit since then causes a reload. If
    /// `stamp` is `None`, only edits from now on do.
    pub(crate) fn new(
        sources: SettingsSources,
        settings: Settings,
        shared: SharedLayer,
        files: &BTreeSet<PathBuf>,
        stamp: FileStamp,
    ) -> Self {
        let mut watch = FileWatcher::new();
        if stamp.is_some()
            && let Some(file) = sources.file()
        {
            watch.store_stamp(file, stamp);
        }
        watch.watch_files(all_files(&sources, files));

        Self {
            sources,
            settings,
            shared,
            watch,
            files: files.clone(),
            restart_sections: Vec::new(),
            last_named_files: files.clone(),
            rejection: None,
            shared_bind_error: None,
        }
    }

    /// Returns the settings in effect.
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Tells a peer its settings file and the files that it names, which a backup lists.
    pub(crate) fn publish_files(&self, running: &Peer) {
        let of_shared = self.shared.selection.files().filter(|file| !self.files.contains(*file));
        let files = all_files(&self.sources, &self.files)
            .chain(of_shared)
            .flat_map(std::path::absolute);
        running.handles().settings_files.store(Arc::new(files.collect()));
    }

    /// Waits until the settings file, or a file that it names, has changed since it was last read.
    pub(crate) async fn files_changed(&mut self) {
        self.watch.next_change().await;
    }

    /// Reads the settings again, and applies those that need no restart.
    pub(crate) fn reload(&mut self, cause: ReloadCause, running: &Peer) -> ReloadResult {
        running.peer().reopen_logs();

        // Later writes to the files count as another change.
        self.watch.store_stamps();
        let loaded = load_settings(&self.sources);
        let files = match &loaded {
            Ok(loaded) => &loaded.files,
            Err(refused) => &refused.files,
        };
        self.last_named_files.clone_from(files);
        self.watch_files();

        self.rejection = match loaded {
            Ok(loaded) => self.apply_loaded(loaded, cause, running),
            Err(refused) => {
                log_settings_errors(&refused);
                refused.faults.faults.first().map(config::describe_fault)
            }
        };

        self.publish_status(running);

        match self.rejection.clone() {
            Some(reason) => Err(reason),
            None => Ok(self.restart_sections.clone()),
        }
    }

    fn watch_files(&mut self) {
        let own_files = all_files(&self.sources, &self.last_named_files);
        self.watch.watch_files(own_files.chain(self.shared.selection.files()));
    }

    /// Tells the peer which settings are in effect, and why they differ from its file or from the catalog.
    fn publish_status(&self, running: &Peer) {
        let handles = running.handles();
        handles.set_settings(&self.settings.peer, self.find_problems(), config::find_catalog_warnings);
    }

    fn find_problems(&self) -> Vec<Problem> {
        let mut problems = describe_old_settings(self.rejection.as_deref(), &self.restart_sections);
        problems.extend(self.shared.problems());
        if let Some(error) = &self.shared_bind_error {
            let message = format!("This peer keeps its previous shared settings: {error}.");
            let advice = "Correct it on that machine, or run `evenkeel catalog rollback`.";
            problems.push(Problem::new(ProblemCode::SharedSettingUnused, message, advice));
        }
        problems
    }

    /// Applies valid settings, and shows them in the API. Returns the reason if all or some of them were rejected.
    fn apply_loaded(&mut self, loaded: LoadedSettings, cause: ReloadCause, running: &Peer) -> Option<String> {
        let LoadedSettings {
            settings: own,
            warnings,
            values,
            files,
        } = loaded;
        self.files = files;
        for warning in &warnings {
            tracing::warn!("{warning}");
        }

        // For a peer that follows its file, a requested reload is what `evenkeel apply` is for others.
        let is_apply = self.settings.peer.follow_file && cause == ReloadCause::Request;
        let selection_cause = if is_apply {
            SelectionCause::Retry
        } else {
            SelectionCause::Reload
        };
        let wanted = self.shared.wanted_after_edit(&own.peer);
        let selection = self
            .shared
            .select(&own, &wanted, &self.listening_addresses(), selection_cause);
        if let Some(reason) = self.shared.describe_broken_listener(&own.peer, &selection) {
            tracing::error!(
                reason,
                "Reload failed: it would break a shared listener. The peer keeps its current settings."
            );
            return Some(reason);
        }
        let settings = selection.merge_with(&own);

        match self.apply(&settings, cause, running) {
            Ok(restart_sections) => {
                self.shared.wanted = wanted;
                self.shared.set_own(&own, &values);
                let values = selection.merge_values(values);
                self.shared.set_selection(selection);
                self.watch_files();

                // `self.settings` now has the values in effect, and `settings` those in the file.
                let is_unapplied = |key: &str| keeps_old_value(key, &restart_sections, &self.settings, &settings);
                running.api().update_shown_settings(values, is_unapplied);
                self.restart_sections = restart_sections;
                describe_rejected_part(&self.settings.peer, &settings.peer)
            }
            Err(error) => {
                log_listener_errors(&error);
                let ListenersError(bind_errors) = error;
                bind_errors.first().map(ToString::to_string)
            }
        }
    }

    /// Applies the new settings, or nothing if a listener cannot be bound. Returns the sections that need a restart.
    fn apply(
        &mut self,
        new_settings: &Settings,
        cause: ReloadCause,
        running: &Peer,
    ) -> Result<Vec<&'static str>, ListenersError> {
        let bound_listeners = self.bind_if_changed(new_settings, running)?;

        new_settings.peer.apply_node_socket_rules();
        let has_changed_sections = self.apply_reloadable_sections(new_settings, running);

        // The catalog of the last reload may not be committed yet.
        let pending_file = running.peer().file_under_way();
        let catalog_reload = self.reload_catalog(new_settings, cause, pending_file.as_deref(), running);

        if let Some(listeners) = &bound_listeners {
            // New listeners may need routes from the same file to restrict their traffic, so they open only after the
            // catalog is applied.
            let waits_for_catalog =
                self.settings.peer.follow_file && (pending_file.is_some() || catalog_reload != CatalogReload::Same);
            self.open_listeners(listeners, waits_for_catalog, running);
        }
        // An address brings clients, so it follows the listeners.
        let has_new_addresses = self.apply_addresses(new_settings, running);
        self.settings.peer.shared.clone_from(&new_settings.peer.shared);
        running.peer().set_certificate_validity(self.settings.certificates());

        let restart_sections = sections_needing_restart(&self.settings, new_settings);
        if !restart_sections.is_empty() {
            tracing::warn!(
                sections = restart_sections.join(", "),
                "Some changed settings need a restart; until then, their old values stay in use"
            );
        }
        let has_changed = has_changed_sections
            || has_new_addresses
            || catalog_reload != CatalogReload::Same
            || bound_listeners.is_some();
        if !has_changed && restart_sections.is_empty() {
            tracing::info!("Settings reloaded: nothing changed");
        }
        Ok(restart_sections)
    }

    /// Binds the listeners of the new settings; `None`: they have not changed.
    fn bind_if_changed(&self, new_settings: &Settings, running: &Peer) -> Result<Option<Listeners>, ListenersError> {
        let new_listeners = &new_settings.peer.proxy.listeners;
        if self.settings.peer.proxy.listeners == *new_listeners {
            return Ok(None);
        }
        running.peer().bind(new_listeners).map(Some)
    }

    fn open_listeners(&mut self, listeners: &Listeners, waits_for_catalog: bool, running: &Peer) {
        running.peer().listen(listeners, waits_for_catalog);
        self.settings.peer.proxy.listeners = listeners.iter().map(|open| open.listener.clone()).collect();
        running.peer().set_certificate_validity(self.settings.certificates());
        log_listeners(listeners);
    }

    /// Applies the floating addresses, if the process has the capabilities for them. Returns true if they have changed.
    fn apply_addresses(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        let addresses = &new_settings.peer.addresses;
        if self.settings.peer.addresses == *addresses || check_permissions(addresses).is_err() {
            return false;
        }

        running.peer().set_addresses(addresses);
        self.settings.peer.addresses.clone_from(addresses);
        tracing::info!("Settings reloaded: floating addresses updated");
        true
    }

    /// Applies the sections that need no restart and no order. Returns true if any has changed.
    fn apply_reloadable_sections(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        let changed_sections = [
            self.apply_tls_profiles(new_settings, running),
            self.apply_carry_rules(new_settings, running),
            self.apply_geoip(new_settings, running),
            self.apply_drivers(new_settings, running),
            self.apply_receivers(new_settings, running),
            self.apply_providers(new_settings, running),
            self.apply_api(new_settings, running),
            self.apply_speed_test(new_settings, running),
            self.apply_dns(new_settings, running),
            self.apply_cluster_keys(new_settings, running),
        ];
        changed_sections.contains(&true)
    }

    /// Applies the TLS profiles for nodes. Returns true if they have changed.
    fn apply_tls_profiles(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        if self.settings.peer.tls == new_settings.peer.tls {
            return false;
        }

        match running.peer().set_profiles(&new_settings.peer.tls) {
            Ok(()) => {
                tracing::info!("Settings reloaded: TLS profiles for nodes updated");
                self.settings.peer.tls.clone_from(&new_settings.peer.tls);
            }
            Err(error) => tracing::error!(%error, "Cannot update TLS profiles for nodes; the old ones stay in use"),
        }
        true
    }

    /// Applies `carry_to` and `guard_checks`. Returns true if their effect has changed.
    fn apply_carry_rules(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        self.settings.peer.carry_to.clone_from(&new_settings.peer.carry_to);
        self.settings.peer.guard_checks = new_settings.peer.guard_checks;
        if !running.peer().set_carry_policy(new_settings.peer.carry_policy()) {
            return false;
        }

        tracing::info!("Settings reloaded: carry_to updated");
        true
    }

    /// Applies the GeoIP database. Returns true if it has changed.
    fn apply_geoip(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        if self.settings.peer.geo == new_settings.peer.geo {
            return false;
        }

        running.peer().set_geo(new_settings.peer.geo.clone());
        self.settings.peer.geo.clone_from(&new_settings.peer.geo);
        match new_settings.peer.geo.as_ref().map(|geo| geo.type_and_build_time()) {
            Some((kind, made_s)) => tracing::info!(kind, made_s, "Settings reloaded: GeoIP file updated"),
            None => tracing::info!("Settings reloaded: GeoIP file removed"),
        }
        true
    }

    /// Applies the drivers. Returns true if they have changed.
    fn apply_drivers(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        if self.settings.peer.drivers == new_settings.peer.drivers {
            return false;
        }

        running.peer().set_drivers(new_settings.peer.drivers.clone());
        self.settings.peer.drivers.clone_from(&new_settings.peer.drivers);
        let drivers: Vec<String> = new_settings.peer.drivers.keys().map(ToString::to_string).collect();
        tracing::info!(drivers = drivers.join(", "), "Settings reloaded: drivers updated");
        true
    }

    /// Applies the webhooks and commands. Returns true if they have changed.
    fn apply_receivers(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        if self.settings.peer.receivers == new_settings.peer.receivers {
            return false;
        }

        running.peer().set_receivers(new_settings.peer.receivers.clone());
        self.settings.peer.receivers.clone_from(&new_settings.peer.receivers);
        tracing::info!("Settings reloaded: webhooks and commands updated");
        true
    }

    /// Applies the OpenID providers and the issuers of tokens. Returns true if they have changed.
    fn apply_providers(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        if self.settings.peer.providers == new_settings.peer.providers {
            return false;
        }

        running
            .peer()
            .handles()
            .users
            .logins
            .set_providers(&new_settings.peer.providers);
        self.settings.peer.providers.clone_from(&new_settings.peer.providers);
        tracing::info!("Settings reloaded: providers for logins updated");
        true
    }

    /// Applies the users and certificates of the API. Returns true if the settings of the API have changed.
    fn apply_api(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        if self.settings.api == new_settings.api {
            return false;
        }

        match running.api().set_users_and_tls(&new_settings.api) {
            // Only the address has changed, which needs a restart.
            Ok(applied) if applied == self.settings.api => {}
            Ok(applied) => {
                self.settings.api = applied;
                let users = new_settings.api.access().users().len();
                tracing::info!(users, "Settings reloaded: users and certificates of the API updated");
            }
            Err(error) => {
                tracing::error!(%error, "The new API settings do not allow the current API address; the old ones stay \
                    in use until a restart");
            }
        }
        true
    }

    /// Applies the settings of speed tests. Returns true if they have changed.
    fn apply_speed_test(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        if self.settings.peer.speed == new_settings.peer.speed {
            return false;
        }

        running.peer().set_speed(new_settings.peer.speed.clone());
        self.settings.peer.speed.clone_from(&new_settings.peer.speed);
        tracing::info!("Settings reloaded: speed test settings updated");
        true
    }

    /// Applies the names for DNS answers. Returns true if they have changed.
    fn apply_dns(&mut self, read: &Settings, running: &Peer) -> bool {
        let (Some(old), Some(new)) = (&mut self.settings.peer.dns, &read.peer.dns) else {
            return false;
        };
        if old.rate_limit == new.rate_limit && old.names == new.names {
            return false;
        }

        old.rate_limit = new.rate_limit;
        old.names.clone_from(&new.names);
        running.peer().set_dns(old);
        tracing::info!(
            names = old.names.len(),
            "Settings reloaded: names for DNS answers updated"
        );
        true
    }

    /// Applies the cluster keys or certificates, and the keys of session cookies. Returns true if they have changed.
    fn apply_cluster_keys(&mut self, new_settings: &Settings, running: &Peer) -> bool {
        let (Some(old), Some(new)) = (&mut self.settings.peer.cluster, &new_settings.peer.cluster) else {
            return false;
        };
        if old.trust == new.trust && old.cookie_keys == new.cookie_keys {
            return false;
        }

        match running.peer().rekey(new) {
            Ok(()) => {
                old.trust = new.trust.clone();
                old.cookie_keys.clone_from(&new.cookie_keys);
            }
            Err(error) => {
                tracing::error!(%error, "Cannot update the cluster keys or certificates; the old ones stay in use");
            }
        }
        true
    }

    /// Records the catalog in the settings file, and applies it if this peer follows the file.
    fn reload_catalog(
        &mut self,
        new_settings: &Settings,
        cause: ReloadCause,
        pending_file: Option<&JsonObject>,
        running: &Peer,
    ) -> CatalogReload {
        let desired = &new_settings.peer.desired;
        let is_edited = self.settings.peer.desired != *desired;
        // A requested reload sends the same catalog again, because the leader may have rejected it.
        if self.settings.peer.follow_file && (is_edited || cause == ReloadCause::Request) {
            return self.apply_catalog(new_settings, pending_file, running);
        }

        let applies_catalog = false;
        running.peer().file_was_read(desired, applies_catalog);
        if !is_edited {
            self.follow_text(new_settings, running);
            return CatalogReload::Same;
        }

        self.settings.peer.desired = Arc::clone(desired);
        tracing::warn!(
            "The catalog in the settings file changed, but the cluster keeps its own catalog. To compare and apply \
             the file, run `evenkeel apply FILE`."
        );
        CatalogReload::LeftAlone
    }

    /// Sends the text of a followed file to the cluster, after an edit that changes only comments or formatting.
    fn follow_text(&mut self, new_settings: &Settings, running: &Peer) {
        let text = &new_settings.peer.text;
        if self.settings.peer.follow_file && self.settings.peer.text != *text {
            running.peer().handles().catalog_file.set_text(text.as_ref());
            self.settings.peer.text.clone_from(text);
        }
    }

    /// Sends the catalog in the settings file to the cluster, unless it lacks the pool of a listener. `pending_file`:
    /// the catalog of an earlier reload that is not committed yet.
    fn apply_catalog(
        &mut self,
        new_settings: &Settings,
        pending_file: Option<&JsonObject>,
        running: &Peer,
    ) -> CatalogReload {
        let desired = &new_settings.peer.desired;

        if let Some((listener, pool)) = find_listener_without_pool(&new_settings.peer) {
            // The settings in effect keep the old catalog, so this one is checked again after any file changes.
            running.peer().file_was_read(desired, false);
            tracing::warn!(
                %listener,
                %pool,
                "The catalog in the settings file was not applied: the pool of this listener is missing in the file"
            );
            return CatalogReload::LeftAlone;
        }

        let handles = running.peer().handles();
        let applied = handles.catalog.applied();
        let cluster_catalog = pending_file.unwrap_or(applied.desired());
        let is_applied = pending_file.is_none() && handles.catalog_file.is_applied(desired);
        let in_file = limit_counts::complete_file(desired, cluster_catalog);
        let is_same = is_applied || encode_canonical(cluster_catalog) == encode_canonical(&in_file);

        let applies_catalog = true;
        let text = new_settings.peer.text.as_ref();
        running
            .peer()
            .handles()
            .catalog_file
            .set_last_read(desired, text, applies_catalog);
        self.settings.peer.text = text.cloned();
        self.settings.peer.desired = Arc::clone(desired);
        if is_same {
            return CatalogReload::Same;
        }
        tracing::info!("Settings reloaded: applying the catalog in the settings file");
        CatalogReload::Applied
    }
}

/// Result for the catalog in a settings file that was read again.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum CatalogReload {
    /// The catalog in the file changes nothing in that of the cluster.
    Same,
    /// The catalog in the file was sent to the cluster.
    Applied,
    /// The catalog in the file was not applied.
    LeftAlone,
}

/// Returns a listener whose pool is missing in the catalog of the same settings file, with the name of the pool.
fn find_listener_without_pool(new_settings: &PeerSettings) -> Option<(ListenerName, PoolName)> {
    let pools = new_settings.catalog.pools();
    // The pool of a shared listener changes together with the catalog.
    let has_own_pool = |listener: &&ListenerSettings| {
        let own = new_settings
            .shared
            .own_item(SharedKind::Listener, listener.name.as_str());
        own.is_some_and(|own| own.get("pool").is_some())
    };
    new_settings
        .proxy
        .listeners
        .iter()
        .filter(has_own_pool)
        .find(|listener| pools.iter().all(|pool| pool.name != listener.pool))
        .map(|listener| (listener.name.clone(), listener.pool.clone()))
}

/// Describes a part of valid settings that was not applied although it needs no restart.
fn describe_rejected_part(current: &PeerSettings, read: &PeerSettings) -> Option<String> {
    let clusters = current.cluster.as_ref().zip(read.cluster.as_ref());
    if current.tls != read.tls {
        Some("its [[tls]] profiles cannot be used".to_owned())
    } else if clusters.is_some_and(|(current, read)| cluster_keys(current) != cluster_keys(read)) {
        Some("its keys or certificates in [cluster] cannot be used".to_owned())
    } else if current.follow_file
        && let Some((listener, pool)) = find_listener_without_pool(read)
    {
        Some(format!("its catalog has no pool {pool} for listener {listener}"))
    } else {
        None
    }
}

/// Describes why the settings in effect differ from the file: a reload was rejected, or sections need a restart.
fn describe_old_settings(rejection: Option<&str>, restart_sections: &[&str]) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(reason) = rejection {
        let message = format!("This peer has rejected its changed settings file, and keeps old settings: {reason}.");
        let advice = "Correct the file before the next restart. The log and `evenkeel check FILE` have the details.";
        problems.push(Problem::new(ProblemCode::ReloadRejected, message, advice));
    }

    if !restart_sections.is_empty() {
        let message = format!(
            "Changed settings of this peer need a restart: {}.",
            restart_sections.join(", ")
        );
        let advice = if restart_sections.contains(&"[[address]]") {
            "Run `sudo evenkeel addresses allow`, which grants the capabilities and restarts the service."
        } else {
            "Run `evenkeel restart`."
        };
        problems.push(Problem::new(ProblemCode::RestartDue, message, advice));
    }
    problems
}

/// Logs why listeners cannot be started.
fn log_listener_errors(ListenersError(errors): &ListenersError) {
    for error in errors {
        tracing::error!("{error}");
    }

    let faults = errors.len();
    tracing::error!(
        faults,
        "Reload failed: not every listener can be started. The peer keeps its current settings."
    );
}

/// Logs the addresses of the listeners.
fn log_listeners(bound: &[Arc<OpenListener>]) {
    let describe = |open: &Arc<OpenListener>| {
        let listener = &open.listener;
        format!("{} {}://{}", listener.name, listener.protocol_shown(), open.address)
    };
    let listeners: Vec<String> = bound.iter().map(describe).collect();
    tracing::info!(listeners = listeners.join(", "), "Settings reloaded: listeners updated");
}

fn log_settings_errors(refused: &SettingsError) {
    let faults = &refused.faults;
    for fault in &faults.faults {
        let DocumentFault {
            origin,
            key,
            found,
            wrong,
            allowed,
            hint,
        } = fault;
        let place = if key.is_empty() {
            "the settings file"
        } else {
            key.as_str()
        };
        tracing::error!(%origin, key, found, allowed, hint, "Error in {place}: {wrong}");
    }

    tracing::error!(
        faults = faults.count(),
        "Reload failed: the settings have errors. The peer keeps its current settings. For details, run \
         `evenkeel check FILE`."
    );
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use evenkeel_core::sys::file_stamp;
    use tokio::time::timeout;

    use super::*;
    use crate::process::restart_settings::tests::settings;

    #[tokio::test]
    async fn a_change_during_the_start_causes_a_reload() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("evenkeel.toml");
        std::fs::write(&file, "old").unwrap();
        let stamp = file_stamp(&file);
        std::fs::write(&file, "newer").unwrap();
        let sources = SettingsSources {
            file: Some(file),
            ..SettingsSources::default()
        };
        let shared = SharedLayer::restore(&settings(&[]), &[], &[]);
        let mut reloader = SettingsReloader::new(sources, settings(&[]), shared, &BTreeSet::new(), stamp);
        timeout(Duration::from_secs(30), reloader.files_changed())
            .await
            .expect("the change is detected");
    }
}
