//! The facts about the process, the settings and the catalog of a peer that `join` and `leave` need.

use evenkeel_core::model::{Catalog, CheckKind, SharedKind, Transport};
use evenkeel_core::settings::ValueOrigin;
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
    /// True if it does not use the latest catalog of its cluster yet.
    pub(super) awaits_catalog: bool,
    /// True if the catalog has shared settings for this peer.
    pub(super) has_shared_items: bool,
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

        let mut setup = Self {
            process: Some(std::process::id()),
            is_ready: handles.ready().is_ok(),
            has_listener_outside_file: has_listener_outside_file(call),
            awaits_catalog: !state.applied.is_current(&state.election),
            needed_sections: find_needed_sections(catalog),
            ..Self::default()
        };
        let Some(status) = handles.settings.load_full() else {
            return setup;
        };

        let settings = &status.settings;
        setup.has_dns = settings.dns.is_some();
        for item in catalog.shared() {
            let is_usable = item.kind == SharedKind::Webhook || !settings.proxy.listeners.is_empty();
            if is_usable && item.is_for(&handles.context().own) {
                setup.has_shared_items = true;
                setup.takes_shared_address |= item.kind == SharedKind::Address && settings.shared.is_accepted;
            }
        }
        setup
    }
}

fn has_listener_outside_file(call: &Call) -> bool {
    call.api.settings.load().iter().any(|setting| {
        // A pool that is made from a variable brings its listener along.
        let adds_listener = setting.key.starts_with("listener ") || setting.key.starts_with("pool ");
        adds_listener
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
