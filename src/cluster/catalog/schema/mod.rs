//! Reading of a catalog as a whole. Its sections are declared in `model/`, and are the same in the settings file.

#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::BTreeSet;
use std::sync::LazyLock;

use evenkeel_core::model::{Actions, Catalog, CatalogError, CatalogParts, FinalAction, Route};
use evenkeel_core::settings::{
    DocumentError, DocumentReader, DocumentTable, Reference, SectionDescription, ValueOrigin, Warning, describe,
};
use serde_json::{Map, Value};

pub use evenkeel_core::settings::UnknownKeys;
pub use warnings::{is_about_empty_pool, is_about_filled_pool, warn_of_missing_nodes, warn_of_shared_values};

/// Top-level keys of a catalog document. They are also the sections of the settings file that belong to the catalog.
pub const PARTS: [&str; 9] = [
    "pool",
    "region",
    "server",
    "route",
    "failover",
    "alerts",
    "acme",
    "certificate",
    "shared",
];

/// A catalog that was read from a document, with warnings.
#[derive(Clone, Debug, PartialEq)]
pub struct ParsedCatalog {
    /// The catalog that the document describes.
    pub catalog: Catalog,
    /// Keys that this version does not know and that were kept.
    pub unknown: BTreeSet<String>,
    /// Warnings about settings that are probably mistakes.
    pub warnings: Vec<Warning>,
}

static SECTIONS: LazyLock<Vec<SectionDescription>> = LazyLock::new(|| describe(CatalogParts::read));

/// Reads the desired state of a catalog, which has the same keys as the settings file: `{"pool": [{"name": "web",
/// "node": [...]}]}`.
pub fn read_catalog(desired: &Map<String, Value>, unknown: UnknownKeys) -> Result<ParsedCatalog, DocumentError> {
    let mut reader = DocumentReader::for_catalog(unknown, &SECTIONS);
    let root = DocumentTable::from_json(desired, &ValueOrigin::Catalog);
    let parts = reader.read(&root, ValueOrigin::Catalog, CatalogParts::read);

    // Other references are to sections in the files of peers.
    let is_within_catalog = |reference: &&Reference| matches!(reference.targets, ["pool" | "pool.node" | "server"]);
    for reference in reader.broken_references().iter().filter(is_within_catalog) {
        reader.report_reference(reference);
    }

    let catalog = parts.and_then(|mut parts| {
        warn_of_shared_values(&mut reader, &parts);
        warn_of_missing_nodes(&mut reader, &parts, &[], |table, _| table.covers_every_request());
        for route in &mut parts.routes {
            disable_if_incomplete(&mut reader, route);
        }
        build_catalog(&mut reader, parts)
    });

    match catalog {
        Some(catalog) => Ok(ParsedCatalog {
            catalog,
            warnings: reader.take_warnings(),
            unknown: reader.kept_keys,
        }),
        None => Err(reader.faults),
    }
}

/// Builds the catalog, unless the document has errors. Its references must be checked before.
pub fn build_catalog(reader: &mut DocumentReader, parts: CatalogParts) -> Option<Catalog> {
    if reader.faults.count() > 0 {
        return None;
    }
    let report = |error: CatalogError| {
        let part = match error {
            CatalogError::RegionsTooMany(_) => "region",
            CatalogError::ServersTooMany(_) => "server",
            CatalogError::RoutesTooMany(_) => "route",
            _ => "pool",
        };
        reader.error(part, error.to_string(), "remove some, or use several clusters");
    };
    Catalog::of(parts).map_err(report).ok()
}

/// Disables a route that contains keys of a newer version. Without one of its conditions, the route could match
/// requests that it must not match. A protection refuses its requests instead, because they would pass without it.
fn disable_if_incomplete(reader: &mut DocumentReader, route: &mut Route) {
    let place = format!("route \"{}\" ", route.name);
    if !reader.kept_keys.iter().any(|key| key.starts_with(&place)) {
        return;
    }

    let consequence = if route.enabled && route.is_protection() {
        route.then = Actions {
            end: Some(FinalAction::Refuse(503)),
            ..Actions::default()
        };
        "its requests get 503"
    } else {
        route.enabled = false;
        "the route is ignored"
    };
    let message = format!("{consequence}, because this version does not support all of its settings");
    reader.warn(place.trim_end(), message);
}
