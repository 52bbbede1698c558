//! The listeners and folders that a peer has with a catalog. The catalog may be a new one, so the shared settings that
//! the peer uses now do not count, and no file is read.

use std::collections::{BTreeSet, HashMap};

use evenkeel_core::model::{FolderName, PoolName, Scheme, SharedItem, SharedKind};
use evenkeel_core::route::second_ways::Entrance;
use evenkeel_core::settings::DocumentValue;
use evenkeel_proxy::{ListenerSettings, Protocol};
use serde_json::Value;

use crate::peer::PeerSettings;

/// Returns the listeners of this peer and the shared ones of all peers, each with each of its schemes.
pub(in crate::config) fn find_entrances(peer: &PeerSettings) -> Vec<Entrance> {
    let mut shared: Vec<&SharedItem> = shared_items(peer, SharedKind::Listener).collect();
    let mut entrances = Vec::new();

    if peer.shared.is_accepted {
        let own_sections = peer.shared.own_items.get("listener").map(DocumentValue::elements);
        for own in own_sections
            .unwrap_or_default()
            .iter()
            .filter_map(|own| own.to_json().ok())
        {
            let name = own["name"].as_str().unwrap_or_default();
            let item = shared.extract_if(.., |item| item.name == name).next();
            // Without an address, the section only adds keys to a shared listener.
            if item.is_some() || own.get("listen").is_some() {
                entrances.extend(read_sections(name, &own, item));
            }
        }
    } else {
        entrances.extend(peer.proxy.listeners.iter().flat_map(from_listener));
        // Without an address, the item only adds keys to a listener that this peer may not know.
        shared.retain(|item| item.keys.contains_key("listen") || peer.proxy.listeners.is_empty());
    }

    for item in shared {
        entrances.extend(read_sections(&item.name, &Value::Null, Some(item)));
    }
    if peer.proxy.listeners.is_empty() {
        entrances.extend(usual_listeners(&entrances));
    }

    for entrance in entrances.iter_mut().filter(|entrance| entrance.has_tls) {
        entrance.certified_names = find_certified_names(peer, entrance);
    }
    entrances
}

/// Returns the names in the certificates of a listener. Only those of its files are known that this peer has read.
fn find_certified_names(peer: &PeerSettings, entrance: &Entrance) -> BTreeSet<String> {
    let mut listeners = peer.proxy.listeners.iter();
    let running = listeners.find(|listener| listener.name == entrance.listener);
    let server = running.and_then(|listener| Some(&listener.tls.as_ref()?.server));

    let mut names = BTreeSet::new();
    for file in server.into_iter().flat_map(|server| server.certificates()) {
        names.extend(file.names().iter().map(ToString::to_string));
    }
    if server.is_none_or(|server| server.uses_cluster_certificates()) {
        for ordered in peer.catalog.certificates() {
            names.extend(ordered.names.iter().map(|name| name.as_str().to_owned()));
        }
    }
    names
}

/// Returns listeners for a peer or a file that has none, because sites are at the listeners of other peers.
fn usual_listeners(known: &[Entrance]) -> Vec<Entrance> {
    let usual = [("web", Value::Null), ("https", serde_json::json!({ "tls": {} }))];
    let mut entrances: Vec<Entrance> = usual
        .iter()
        .flat_map(|(name, keys)| read_sections(name, keys, None))
        .collect();
    entrances.retain(|usual| !known.iter().any(|other| other.is_http && other.scheme == usual.scheme));
    entrances
}

fn from_listener(listener: &ListenerSettings) -> Vec<Entrance> {
    if matches!(listener.protocol, Protocol::Proxy(_)) {
        return Vec::new();
    }

    let tls = listener.tls.as_ref();
    let entrance = Entrance {
        listener: listener.name.clone(),
        scheme: listener.scheme(),
        pool: listener.pool.clone(),
        is_http: matches!(listener.protocol, Protocol::Http(_)),
        has_tls: tls.is_some(),
        requires_certificate: tls.is_some_and(|tls| tls.server.requires_client_certificates()),
        certified_names: BTreeSet::new(),
        machines: Vec::new(),
    };
    with_schemes(entrance, !listener.trusted_proxies.is_empty())
}

/// Reads a listener from the machine's own section and the shared one. The machine's keys win.
fn read_sections(name: &str, own: &Value, shared: Option<&SharedItem>) -> Vec<Entrance> {
    let machines = shared.map(list_machines).unwrap_or_default();
    let shared = shared.map_or(Value::Null, |item| Value::Object(item.keys.clone()));
    let key = |pointer: &str| own.pointer(pointer).or_else(|| shared.pointer(pointer));
    let text = |pointer: &str| key(pointer).and_then(Value::as_str);

    let protocol = text("/protocol").unwrap_or("http");
    let (Ok(listener), "http" | "tcp") = (name.parse(), protocol) else {
        return Vec::new();
    };

    let has_tls = key("/tls").is_some();
    let is_optional = key("/tls/client_certificates/required") == Some(&Value::Bool(false));
    let entrance = Entrance {
        listener,
        scheme: if has_tls { Scheme::Https } else { Scheme::Http },
        pool: text("/pool")
            .and_then(|pool| pool.parse().ok())
            .unwrap_or_else(PoolName::none),
        is_http: protocol == "http",
        has_tls,
        requires_certificate: key("/tls/client_certificates").is_some() && !is_optional,
        certified_names: BTreeSet::new(),
        machines,
    };
    let proxies = key("/trusted_proxies").and_then(Value::as_array);
    with_schemes(entrance, proxies.is_some_and(|proxies| !proxies.is_empty()))
}

fn list_machines(item: &SharedItem) -> Vec<String> {
    let regions = item.regions.iter().map(|region| format!("region {region}"));
    regions.chain(item.peers.iter().map(ToString::to_string)).collect()
}

/// Trusted proxies can have clients with both schemes.
fn with_schemes(entrance: Entrance, has_proxies: bool) -> Vec<Entrance> {
    if !has_proxies || !entrance.is_http {
        return vec![entrance];
    }
    let with_scheme = |scheme| Entrance {
        scheme,
        ..entrance.clone()
    };
    vec![with_scheme(Scheme::Https), with_scheme(Scheme::Http)]
}

/// Returns the absolute path of each folder. A machine's own folder replaces a shared one.
pub(super) fn find_roots(peer: &PeerSettings) -> HashMap<FolderName, String> {
    let shared = shared_items(peer, SharedKind::Files)
        .filter_map(|item| Some((item.name.parse().ok()?, item.text("root")?.to_owned())));
    let own = peer.shared.own_folders.iter();
    let own = own.map(|folder| (folder.name.clone(), folder.root.as_written().display().to_string()));
    shared.chain(own).collect()
}

fn shared_items(peer: &PeerSettings, kind: SharedKind) -> impl Iterator<Item = &SharedItem> {
    peer.catalog.shared().iter().filter(move |item| item.kind == kind)
}
