//! The keys of a shared listener that keep clients out. A machine that cannot use them keeps the port closed, because
//! any other form of the listener would let these clients in.

use evenkeel_core::model::{SharedItem, SharedKind};
use evenkeel_core::settings::DocumentValue;
use serde_json::Value;

use crate::peer::PeerSettings;

/// The keys, each with the section that it is in.
const RESTRICTIONS: [&[&str]; 3] = [&["tls", "client_certificates"], &["clients"], &["users"]];

fn value_of<'i>(item: &'i SharedItem, path: &[&str]) -> Option<&'i Value> {
    let (first, rest) = path.split_first()?;
    rest.iter()
        .try_fold(item.keys.get(*first)?, |value, key| value.get(key))
}

fn restrictions_of(item: &SharedItem) -> impl Iterator<Item = &'static [&'static str]> {
    let is_set = move |path: &&[&str]| item.kind == SharedKind::Listener && value_of(item, path).is_some();
    RESTRICTIONS.into_iter().filter(is_set)
}

pub(super) fn has_restrictions(item: &SharedItem) -> bool {
    restrictions_of(item).next().is_some()
}

/// Returns true if `form` has all restrictions of `wanted`.
pub(super) fn keeps_restrictions(form: &SharedItem, wanted: &SharedItem) -> bool {
    restrictions_of(wanted).all(|path| value_of(form, path) == value_of(wanted, path))
}

/// Returns true if the machine's own file has the listener of `wanted`, without one of its restrictions.
pub(super) fn own_listener_lacks_restrictions(wanted: &SharedItem, own: &PeerSettings) -> bool {
    let Some(keys) = own.shared.own_item(wanted.kind, &wanted.name) else {
        return false;
    };
    let find = |path: &[&str]| {
        let (first, rest) = path.split_first()?;
        rest.iter().try_fold(keys.get(first)?, |value: &DocumentValue, key| {
            value.as_table()?.get(key)
        })
    };
    restrictions_of(wanted).any(|path| find(path).is_none())
}
