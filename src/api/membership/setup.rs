//! The facts about the process, the settings and the catalog of a peer that `join` and `leave` need.

use std::path::PathBuf;

use evenkeel_cluster::catalog::elector_candidates;
use evenkeel_cluster::state::State;
use evenkeel_core::model::{Catalog, CheckKind, PeerId, SharedKind, Transport};
use evenkeel_core::settings::{Setting, ValueOrigin};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::Call;

/// The way in which a peer is set up, and what the catalog expects of it.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
pub(super) struct MachineSetup {
    /// The id of its process.
    pub(super) process: Option<u32>,
    pub(super) is_ready: bool,
    pub(super) has_dns: bool,
    /// True if flags or variables would give it a listener even if its file had none.
    pub(super) has_listener_outside_file: bool,
    /// True if a flag or a variable sets its region.
    pub(super) has_region_outside_file: bool,
    /// True if a flag or a variable sets its id.
    #[serde(default)]
    pub(super) has_id_outside_file: bool,
    /// True if flags or variables would keep it in its cluster even if its file had no `[cluster]`.
    #[serde(default)]
    pub(super) has_cluster_outside_file: bool,
    /// Its data folder, if the name of that is made of its id.
    #[serde(default)]
    pub(super) folder_named_after_id: Option<PathBuf>,
    /// True if the others refuse it, because a running peer has its id.
    #[serde(default)]
    pub(super) is_id_taken: bool,
    /// The running peers, including this one, that only carry traffic: they are in a private region, without listeners.
    pub(super) carriers: Vec<PeerId>,
    /// The running peers, including this one, that get no vote because their region is private.
    pub(super) private_non_voters: Vec<PeerId>,
    /// True if the leader has chosen three electors, and is adding them.
    pub(super) has_chosen_electors: bool,
    /// True if it does not use the latest catalog of its cluster yet.
    pub(super) awaits_catalog: bool,
    /// True if the catalog has shared settings for this peer.
    pub(super) has_shared_items: bool,
    /// True if the catalog has a floating address for any peer.
    pub(super) has_shared_address: bool,
    /// True if it accepts shared settings, and a floating address is among them.
    pub(super) takes_shared_address: bool,
    /// The sections of a settings file that the catalog names, such as `[[oidc]] "company"`.
    pub(super) needed_sections: Vec<String>,
}

impl MachineSetup {
    pub(super) fn from_call(call: &Call) -> Self {
        let handles = &call.handles;
        let state = handles.state();
        let catalog = &state.applied.catalog;
        let target_electors = state
            .applied
            .managed()
            .and_then(|managed| managed.target_electors.as_ref());

        let mut setup = Self {
            process: Some(std::process::id()),
            is_ready: handles.ready().is_ok(),
            has_listener_outside_file: has_listener_outside_file(call),
            has_region_outside_file: is_set_outside_file(call, |key| key == "peer.region"),
            has_id_outside_file: is_set_outside_file(call, |key| key == "peer.id"),
            has_cluster_outside_file: is_set_outside_file(call, |key| key.starts_with("cluster.")),
            folder_named_after_id: find_folder_named_after_id(call),
            is_id_taken: state.own_id_conflict().is_some(),
            private_non_voters: find_private_non_voters(&state),
            has_chosen_electors: target_electors.is_some_and(|electors| electors.len() >= 3),
            awaits_catalog: !state.applied.is_current(&state.election),
            needed_sections: find_needed_sections(catalog),
            ..Self::default()
        };
        for member in state.members.iter() {
            if catalog.is_private(&member.region) && handles.shared_entries.is_kept_by(&member.id) != Some(true) {
                setup.carriers.push(member.id.clone());
            }
        }

        let Some(status) = handles.settings.load_full() else {
            return setup;
        };

        let settings = &status.settings;
        setup.has_dns = settings.dns.is_some();
        for item in catalog.shared() {
            setup.has_shared_address |= item.kind == SharedKind::Address;
            let is_usable = item.kind == SharedKind::Webhook || !settings.proxy.listeners.is_empty();
            if is_usable && item.is_for(&handles.context().own) {
                setup.has_shared_items = true;
                setup.takes_shared_address |= item.kind == SharedKind::Address && settings.shared.is_accepted;
            }
        }
        setup
    }
}

fn find_private_non_voters(state: &State) -> Vec<PeerId> {
    let Some(electors) = &state.election.electors else {
        return Vec::new();
    };
    let candidates = elector_candidates(state);

    let mut non_voters = Vec::new();
    for member in state.members.iter() {
        let id = &member.id;
        // A peer may still become a candidate when its listeners are known.
        let has_summary = if *id == state.members.own().id {
            state.report.summary.is_some()
        } else {
            state.peers.iter().any(|row| row.id == *id && row.summary.is_some())
        };

        let may_vote = electors.contains(id) || candidates.contains(&id);
        if has_summary && !may_vote && state.applied.catalog.is_private(&member.region) {
            non_voters.push(id.clone());
        }
    }
    non_voters
}

fn find_folder_named_after_id(call: &Call) -> Option<PathBuf> {
    let is_written = |setting: &Setting| setting.key == "peer.data_dir" && setting.origin != ValueOrigin::Default;
    let folder = super::data_folder_path(&call.handles);
    let has_id = folder.to_string_lossy().ends_with(call.handles.id.as_str());
    (has_id && !call.api.settings.load().iter().any(is_written)).then_some(folder)
}

fn has_listener_outside_file(call: &Call) -> bool {
    // A pool that is made from a variable brings its listener along.
    is_set_outside_file(call, |key| key.starts_with("listener ") || key.starts_with("pool "))
}

fn is_set_outside_file(call: &Call, is_wanted: impl Fn(&str) -> bool) -> bool {
    call.api.settings.load().iter().any(|setting| {
        is_wanted(&setting.key)
            && matches!(
                setting.origin,
                ValueOrigin::Flag { .. } | ValueOrigin::Environment { .. }
            )
    })
}

fn find_needed_sections(catalog: &Catalog) -> Vec<String> {
    let mut sections = Vec::new();
    let mut add = |list: &str, name: &str| {
        let section = format!("[[{list}]] \"{name}\"");
        if !sections.contains(&section) {
            sections.push(section);
        }
    };

    for route in catalog.routes().iter().filter(|route| route.enabled) {
        for name in route.when.lists() {
            add("list", name.as_str());
        }

        let Some(login) = &route.then.login else { continue };
        if let Some(name) = &login.oidc {
            add("oidc", name.as_str());
        }
        if let Some(name) = &login.jwt {
            add("jwt", name.as_str());
        }
    }

    for pool in catalog.pools() {
        if let Some(name) = &pool.tls {
            add("tls", name.as_str());
        }
        for check in pool.checks.iter() {
            if let Some(Transport::Profile(name)) = &check.transport {
                add("tls", name.as_str());
            }
            if let CheckKind::Exec(name) = &check.kind {
                add("command", name.as_str());
            }
        }
    }

    if let Some(acme) = catalog.acme() {
        if let Some(name) = &acme.tls {
            add("tls", name.as_str());
        }
        if let Some(name) = &acme.dns_command {
            add("command", name.as_str());
        }
    }
    sections
}
