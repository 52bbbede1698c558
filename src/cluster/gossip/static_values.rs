//! What a peer publishes about itself from its start.

use evenkeel_core::settings::CatalogLevel;

use super::settings::Settings;
use super::{keys, public_addresses};

/// Returns the keys and values that are published from the start and never change.
pub(super) fn static_values(settings: &Settings) -> Vec<(String, String)> {
    let level = format!("{} {}", CatalogLevel::OWN, settings.setup);
    let texts = [
        (keys::REGION, settings.region.as_str()),
        (keys::API, settings.api.as_str()),
        // Keys arrive in this order, so a peer that knows the software can tell whether this one is missing.
        (keys::LEVEL, level.as_str()),
        (keys::SOFTWARE, concat!("evenkeel ", env!("CARGO_PKG_VERSION"))),
    ];
    let texts = texts.into_iter().map(|(key, value)| (key, value.to_owned()));
    let public = public_addresses::to_key_value(&settings.public_addresses);
    texts.chain(public).map(|(key, value)| (key.to_owned(), value)).collect()
}
