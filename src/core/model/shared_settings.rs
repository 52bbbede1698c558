//! `[shared]`: settings of machines that the catalog holds once for all of them.
//!
//! The catalog knows only the name of each item, and which peers it is for. Each peer reads the other keys together
//! with its own file, in `config/shared/`.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::bounds::{FLOATING_ADDRESSES_MAX, FOLDERS_MAX, LISTENERS_MAX, RECEIVERS_MAX};
use crate::model::{Cidr, FolderName, ListenerName, Member, PeerId, PoolName, ReceiverName, RegionName};
use crate::settings::{DocumentValue, Field, OneOrMore, SectionReader, SettingType, inline, list, section};

/// Maximum number of regions or peers that one item names.
const SELECTED_MAX: usize = 256;

/// The sections of a settings file that the catalog can hold.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SharedKind {
    /// `[[listener]]`.
    Listener,
    /// `[[address]]`.
    Address,
    /// `[[files]]`.
    Files,
    /// `[[webhook]]`.
    Webhook,
}

impl SharedKind {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Listener, Self::Address, Self::Files, Self::Webhook];

    /// Returns the name of the section, both in a settings file and inside `[shared]`.
    pub fn section(self) -> &'static str {
        match self {
            Self::Listener => "listener",
            Self::Address => "address",
            Self::Files => "files",
            Self::Webhook => "webhook",
        }
    }

    /// Returns the maximum number of items of this kind, both in the catalog and at one peer.
    pub fn count_max(self) -> usize {
        match self {
            Self::Listener => LISTENERS_MAX,
            Self::Address => FLOATING_ADDRESSES_MAX,
            Self::Files => FOLDERS_MAX,
            Self::Webhook => RECEIVERS_MAX,
        }
    }

    /// Returns the key that tells the items of this kind apart.
    pub fn name_key(self) -> &'static str {
        if self == Self::Address { "address" } else { "name" }
    }

    /// Returns the name of an item, from the value of [`Self::name_key`]. An address loses its prefix length.
    pub fn item_name(self, written: &str) -> String {
        match written.parse::<Cidr>() {
            Ok(range) if self == Self::Address => range.address().to_string(),
            _ => written.to_owned(),
        }
    }

    /// Returns the keys that only a machine's own file may have, because they name a program, or lead to its secrets
    /// or to whom it trusts. A dot separates an inner section from its key.
    pub fn local_keys(self) -> &'static [&'static str] {
        match self {
            Self::Listener => &[
                "tls.certificates",
                "tls.client_certificates.ca_file",
                "tls.client_certificates.required",
            ],
            Self::Address => &["command"],
            Self::Files => &[],
            Self::Webhook => &["url_file", "routing_key_file", "template_file", "tls"],
        }
    }

    /// Returns the keys whose values may be secrets. Of a table, each value is one.
    pub fn secret_keys(self) -> &'static [&'static str] {
        match self {
            Self::Listener | Self::Address | Self::Files => &[],
            Self::Webhook => &["url", "routing_key", "template", "headers"],
        }
    }

    fn advice_for_local_key(self) -> &'static str {
        match self {
            Self::Listener => {
                "write it in a [[listener]] of the same name in evenkeel.toml of each machine; here, tls = {} uses the \
                 certificates of the cluster, and tls.client_certificates = {} makes each machine name its ca_file"
            }
            Self::Webhook => "write the value itself, or write the whole webhook in evenkeel.toml of each machine",
            Self::Address | Self::Files => "write it in the same section in evenkeel.toml of each machine",
        }
    }
}

/// One listener, address, folder or webhook of the catalog.
#[derive(Clone, Deserialize, PartialEq, Serialize)]
pub struct SharedItem {
    /// The section that it belongs to.
    pub kind: SharedKind,
    /// Its name, unique in its kind.
    pub name: String,
    /// The regions whose peers take it.
    pub regions: Vec<RegionName>,
    /// Further peers that take it. If both lists are empty, all do.
    pub peers: Vec<PeerId>,
    /// Its keys, as a settings file would have them.
    pub keys: Map<String, Value>,
}

/// Leaves out the keys, which may be secrets.
impl fmt::Debug for SharedItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label())
    }
}

section! {
    /// The keys of an item that the catalog itself reads.
    struct ItemKeys(kind: SharedKind) {
        /// Identifies the item. The file of a machine can have one with the same value.
        name: String = name_field(kind),
        /// Only the peers in these regions take the item, and those in `peers`.
        regions: Option<Vec<RegionName>> = OneOrMore(RegionName::SETTING, SELECTED_MAX).optional("all"),
        /// Only these peers take the item, and those in `regions`.
        peers: Option<Vec<PeerId>> = OneOrMore(PeerId::SETTING, SELECTED_MAX).optional("all"),
    }
}

section! {
    /// The key by which a listener depends on the rest of the catalog.
    struct PoolKey {
        /// Pool that gets the traffic, unless a site or a route decides otherwise.
        pool: Option<PoolName> = PoolName::SETTING.optional("none").refers_to(&["pool"]),
    }
}

fn name_field<'f>(kind: SharedKind) -> Field<'f, String> {
    let name = match kind {
        SharedKind::Listener => ListenerName::SETTING.required("web").map(|name| name.to_string()),
        SharedKind::Address => Cidr::SETTING
            .required("192.0.2.10/24")
            .map(|range| range.address().to_string()),
        SharedKind::Files => FolderName::SETTING.required("site").map(|name| name.to_string()),
        SharedKind::Webhook => ReceiverName::SETTING.required("ops").map(|name| name.to_string()),
    };
    name.unique().named(kind.name_key())
}

impl SharedItem {
    /// The keys that select peers, and that a settings file does not have.
    pub const SELECTORS: [&str; 2] = ["regions", "peers"];

    fn read(s: &mut SectionReader<'_>, kind: SharedKind) -> Option<Self> {
        let written = s.accept_all_keys();
        let known = ItemKeys::read(s, kind);
        if kind == SharedKind::Listener {
            let PoolKey { pool: _pool } = PoolKey::read(s)?;
        }

        for key in kind.local_keys() {
            if find_key(s, key).is_some() {
                // The value is left out, because some users write a secret in place of its file.
                let mut fault = s.fault(key, "only the file of a machine can have this key");
                fault.found = None;
                s.report(fault.with_hint(kind.advice_for_local_key()));
            }
        }

        let mut keys = Map::new();
        for (key, value) in &written?.0 {
            if Self::SELECTORS.contains(&key.as_str()) {
                continue;
            }
            // `config/shared/` reports a value that is not valid TOML.
            keys.insert(key.clone(), value.to_json().unwrap_or_default());
        }

        let known = known?;
        Some(Self {
            kind,
            name: known.name,
            regions: known.regions.unwrap_or_default(),
            peers: known.peers.unwrap_or_default(),
            keys,
        })
    }

    /// Returns the item as messages name it, and as the full names of its keys begin: `listener "db"`.
    pub fn label(&self) -> String {
        format!("{} \"{}\"", self.kind.section(), self.name)
    }

    /// Returns true if both are forms of the same item.
    pub fn is_same_item(&self, other: &Self) -> bool {
        self.kind == other.kind && self.name == other.name
    }

    /// Returns true if `regions` and `peers` select this peer.
    pub fn is_for(&self, peer: &Member) -> bool {
        let is_for_all = self.regions.is_empty() && self.peers.is_empty();
        is_for_all || self.regions.contains(&peer.region) || self.peers.contains(&peer.id)
    }

    /// Returns the value of a key if it is a text.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.keys.get(key)?.as_str()
    }
}

/// Returns the value of a key such as `command` or `tls.certificates`.
fn find_key<'a>(s: &SectionReader<'a>, key: &str) -> Option<&'a DocumentValue> {
    let mut names = key.split('.');
    let mut value = s.get(names.next()?)?;
    for name in names {
        value = value.as_table()?.get(name)?;
    }
    Some(value)
}

section! {
    /// The lists of `[shared]`.
    struct SharedLists {
        /// A listener of all machines. It also has the keys of `[[listener]]`, except `tls.certificates` and those
        /// inside `tls.client_certificates`. If a machine has a listener of this name, these keys are added to its own.
        listener: Vec<SharedItem> = items_of(SharedKind::Listener),
        /// A floating address of all machines. It also has the keys of `[[address]]`, except `command`. If a machine
        /// has this address in its file, these keys are added to its own.
        address: Vec<SharedItem> = items_of(SharedKind::Address),
        /// A folder on all machines. It also has the keys of `[[files]]`, and must be inside `catalog.file_folders`.
        /// A machine's own folder of this name replaces it.
        files: Vec<SharedItem> = items_of(SharedKind::Files),
        /// A webhook of all machines. It also has the keys of `[[webhook]]`, except `tls` and those that name a file.
        /// A machine's own webhook or command of this name replaces it.
        webhook: Vec<SharedItem> = items_of(SharedKind::Webhook),
    }
}

fn items_of<'f>(kind: SharedKind) -> Field<'f, Vec<SharedItem>> {
    list(move |s| SharedItem::read(s, kind)).at_most(kind.count_max())
}

section! {
    /// The settings of machines that the catalog holds.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct SharedSettings {
        /// All items, in the order of their kinds.
        items: Vec<SharedItem> = inline(SharedLists::read)
            .map(|lists| [lists.listener, lists.address, lists.files, lists.webhook].concat()),
    }
}
