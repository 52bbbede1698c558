//! Describes the use of shared settings at this peer: for commands, for `health`, and in the log.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use evenkeel_cluster::catalog::{JsonObject, hide_secrets};
use evenkeel_control::problems::{Problem, ProblemCode};
use evenkeel_core::model::SharedKind;
use evenkeel_core::settings::{DocumentValue, ValueContent, ValueOrigin};
use evenkeel_proxy::{ListenerSettings, Protocol};
use serde_json::Value;

use super::SharedLayer;
use super::restrictions::has_restrictions;
use super::selection::{ItemSelection, SelectedItem, is_meant_for};
use crate::config::ItemSettings;
use crate::peer::{PeerSettings, SettingsReport, SharedItemReport, SharedItemState};

impl SharedLayer {
    /// Describes a selection, which is the one in use or the result of a check.
    pub(crate) fn report(&self, selection: &ItemSelection) -> SettingsReport {
        let describe = |item: &SelectedItem| SharedItemReport {
            kind: item.wanted.kind.section().to_owned(),
            name: item.wanted.name.clone(),
            state: item.state,
            obstacle: item.obstacle.clone(),
            note: self.find_note(item, selection),
        };

        SettingsReport {
            accepts_shared: self.own.peer.shared.is_accepted,
            has_listeners: !self.own.peer.proxy.listeners.is_empty(),
            items: selection.items.iter().map(describe).collect(),
            ..SettingsReport::default()
        }
    }

    fn find_note(&self, item: &SelectedItem, selection: &ItemSelection) -> Option<String> {
        let merged = item.merged.as_deref()?;
        let mut notes = Vec::new();
        if let ItemSettings::Listener(listener) = &merged.settings {
            notes = self.find_listener_notes(listener, selection);
        }

        if !merged.overridden_keys.is_empty() {
            let keys = merged.overridden_keys.join(", ");
            notes.push(format!("the machine's own file overrides {keys}"));
        }
        (!notes.is_empty()).then(|| notes.join("; "))
    }

    /// Describes what may be a mistake in a listener that can be opened.
    fn find_listener_notes(&self, listener: &ListenerSettings, selection: &ItemSelection) -> Vec<String> {
        let address = listener.address;
        let mut notes = Vec::new();
        if self.selection.busy_ports.contains(&address) {
            notes.push(format!("it takes {address}, which another program has used before"));
        }

        let ip = address.ip().to_canonical();
        let mut own_listeners = self.own.peer.proxy.listeners.iter();
        if let Some(own) = own_listeners.find(|own| own.name == listener.name) {
            let before = protocol_name(&own.protocol);
            let after = protocol_name(&listener.protocol);
            if before != after {
                notes.push(format!(
                    "it changes the protocol of the machine's own listener from {before} to {after}"
                ));
            }
        } else if !self.is_floating(ip, selection) && is_foreign(address) {
            notes.push(format!(
                "it listens on {ip}, which is neither on this machine nor one of its floating addresses"
            ));
        }
        notes
    }

    fn is_floating(&self, ip: IpAddr, selection: &ItemSelection) -> bool {
        let is_shared = selection
            .in_use()
            .any(|merged| matches!(&merged.settings, ItemSettings::Address(shared) if shared.ip() == ip));
        is_shared || self.own.peer.addresses.iter().any(|own| own.ip() == ip)
    }

    /// Returns the machine's own listeners, addresses, folders and webhooks as they are written, without secrets.
    pub(crate) fn visible_own_items(&self) -> JsonObject {
        let mut items = JsonObject::new();
        for (section, list) in &self.own.peer.shared.own_items.0 {
            items.insert(section.clone(), list.to_json().unwrap_or_default());
        }

        let mut as_catalog = JsonObject::new();
        as_catalog.insert("shared".to_owned(), Value::Object(items));
        match hide_secrets(&as_catalog).remove("shared") {
            Some(Value::Object(visible)) => visible,
            _ => JsonObject::new(),
        }
    }

    /// Returns the problems with the shared settings.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let mut problems: Vec<Problem> = self.selection.items.iter().filter_map(describe_failure).collect();
        problems.extend(self.find_unused_additions());

        let own = &self.own.peer;
        let is_addressed = self.wanted.iter().any(|item| is_meant_for(item, &self.member, own));
        if is_addressed && !own.shared.is_accepted && !own.proxy.listeners.is_empty() {
            problems.push(Problem::new(
                ProblemCode::SharedSettingsIgnored,
                "This peer ignores the shared settings of the catalog.",
                "Write `accept_shared = true` in [catalog] of its settings file, or leave it out with `peers`.",
            ));
        }
        problems
    }

    /// Finds the listeners in the machine's file that have no `listen`, and no shared listener to add their keys to.
    fn find_unused_additions(&self) -> Vec<Problem> {
        let own_listeners = self.own.peer.shared.own_items.get(SharedKind::Listener.section());
        let own_listeners = own_listeners.map(DocumentValue::elements).unwrap_or_default();

        let mut problems = Vec::new();
        for keys in own_listeners.iter().filter_map(DocumentValue::as_table) {
            let name = keys.text("name").unwrap_or_default();
            let mut shared = self.selection.items.iter().map(|item| &item.wanted);
            let is_shared = shared.any(|item| item.kind == SharedKind::Listener && item.name == name);
            if keys.get("listen").is_none() && !is_shared {
                let message = format!(
                    "Listener \"{name}\" in the file of this peer has no effect: it has no `listen`, and the peer has \
                     no shared listener of this name."
                );
                let advice = "Add `listen`, correct the name, or remove the section.";
                let problem = Problem::new(ProblemCode::SharedSettingUnused, message, advice);
                problems.push(problem.named(format!("listener {name}")));
            }
        }
        problems
    }

    /// Describes a working shared listener that an edit of the machine's file would break. `selection` was chosen with
    /// the edited settings `own`.
    pub(crate) fn describe_broken_listener(&self, own: &PeerSettings, selection: &ItemSelection) -> Option<String> {
        for item in &selection.items {
            let Some(obstacle) = &item.obstacle else { continue };
            let written_in = |peer: &PeerSettings| {
                let keys = peer.shared.own_item(item.wanted.kind, &item.wanted.name)?;
                ValueContent::Table(keys.clone())
                    .at(&ValueOrigin::Default)
                    .to_json()
                    .ok()
            };

            // A complete listener is valid by itself, and the catalog must not keep its owner from changing it.
            let written = written_in(own);
            let is_addition = written.as_ref().is_some_and(|keys| keys.get("listen").is_none());
            let mut previous_items = self.selection.items.iter();
            let has_worked =
                previous_items.any(|previous| previous.wanted == item.wanted && previous.obstacle.is_none());
            if item.wanted.kind == SharedKind::Listener
                && is_addition
                && has_worked
                && written != written_in(&self.own.peer)
            {
                return Some(format!("{}: {}", item.wanted.label(), obstacle.message));
            }
        }
        None
    }

    /// Replaces the selection after the peer has applied it, and logs the new failures.
    pub(crate) fn set_selection(&mut self, selection: ItemSelection) {
        for item in &selection.items {
            let mut previous_items = self.selection.items.iter();
            let is_known = previous_items
                .any(|previous| previous.wanted.is_same_item(&item.wanted) && previous.obstacle == item.obstacle);
            if !is_known && let Some(problem) = describe_failure(item) {
                tracing::warn!("{} {}", problem.message, problem.advice);
            }
        }
        self.selection = selection;
    }
}

/// Returns true if this machine lacks the IP address. Listing the interfaces would need AF_NETLINK, which a service
/// without floating addresses may not use.
fn is_foreign(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

fn protocol_name(protocol: &Protocol) -> &'static str {
    match protocol {
        Protocol::Http(_) => "http",
        Protocol::Tcp(_) => "tcp",
        Protocol::Proxy(_) => "proxy",
    }
}

fn describe_failure(item: &SelectedItem) -> Option<Problem> {
    let obstacle = item.obstacle.as_ref()?;
    let label = item.wanted.label();
    let consequence = match item.state {
        SharedItemState::LastGood => format!("This peer keeps the last good form of the shared {label}"),
        SharedItemState::Partial => format!("This peer runs the shared {label} without its error pages or access log"),
        SharedItemState::Unused if has_restrictions(&item.wanted) => {
            format!("This peer cannot use the shared {label}, and lets in no client that it would keep out")
        }
        SharedItemState::Unused => format!("This peer cannot use the shared {label}"),
        // A missing folder that is in use has a problem of its own, which names the sites.
        SharedItemState::Used | SharedItemState::Replaced => return None,
    };

    let message = format!("{consequence}: {}.", obstacle.message);
    let advice = format!("To repair it, {}.", obstacle.hint);
    let name = format!("{} {}", item.wanted.kind.section(), item.wanted.name);
    Some(Problem::new(ProblemCode::SharedSettingUnused, message, advice).named(name))
}
