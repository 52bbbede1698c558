//! Checks the keys of shared settings without a machine: their names, types and ranges. No file is touched.

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_core::model::{SharedItem, SharedKind, SharedSettings};
use evenkeel_core::settings::{
    DocumentError, DocumentReader, DocumentTable, DocumentValue, UnknownKeys, ValueContent, ValueOrigin, shorten,
};
use serde_json::Value;

use super::item::read_section;
use crate::config::descriptions::descriptions;

/// Checks the keys of the shared settings in the desired state of a catalog.
pub(crate) fn check_shared_keys(desired: &JsonObject) -> Result<(), DocumentError> {
    let mut faults = DocumentError::default();
    if let Some(shared) = desired.get("shared").and_then(Value::as_object) {
        check_items(&mut faults, &DocumentTable::from_json(shared, &ValueOrigin::Catalog));
    }
    if faults.count() > 0 { Err(faults) } else { Ok(()) }
}

/// Reads the content of `[shared]` as the catalog would; `None`: the catalog would reject it.
pub(crate) fn read_shared_items(shared: &JsonObject) -> Option<Vec<SharedItem>> {
    let mut reader = DocumentReader::for_catalog(UnknownKeys::Kept, &[]);
    let table = DocumentTable::from_json(shared, &ValueOrigin::Catalog);
    let settings = reader.read(&table, ValueOrigin::Catalog, SharedSettings::read)?;
    Some(settings.items)
}

/// Reports the invalid keys of the shared settings in a file.
pub(in crate::config) fn report_invalid_keys(reader: &mut DocumentReader, root: &DocumentTable) {
    if let Some(shared) = root.get("shared").and_then(DocumentValue::as_table) {
        check_items(&mut reader.faults, shared);
    }
}

fn check_items(faults: &mut DocumentError, shared: &DocumentTable) {
    for kind in SharedKind::ALL {
        let Some(items) = shared.get(kind.section()) else {
            continue;
        };

        // The catalog reports a list that is too long, or that has the wrong form.
        for item in items.elements().iter().take(kind.count_max()) {
            let mut item = item.clone();
            if let ValueContent::Table(keys) = &mut item.content {
                keys.0.retain(|(key, _)| !SharedItem::SELECTORS.contains(&key.as_str()));
                check_section(faults, kind, item, "shared.");
            }
        }
    }
}

/// Adds the errors in the keys of a section that may be incomplete. Their names begin with `prefix`.
pub(super) fn check_section(faults: &mut DocumentError, kind: SharedKind, section: DocumentValue, prefix: &str) {
    let Some(keys) = section.as_table() else { return };
    let name = shorten(&kind.item_name(keys.text(kind.name_key()).unwrap_or_default()));

    // A webhook is complete, and the same on every machine unless it names a file.
    let has_local_key = kind.local_keys().iter().any(|key| keys.get(key).is_some());
    let mut reader = if kind == SharedKind::Webhook && !has_local_key {
        DocumentReader::for_file(None, descriptions())
    } else {
        DocumentReader::for_keys(descriptions())
    };
    read_section(&mut reader, kind, section);

    let numbered = format!("{} 1", kind.section());
    for mut fault in reader.faults.faults {
        fault.key = match fault.key.strip_prefix(&numbered) {
            Some(rest) => format!("{prefix}{} \"{name}\"{rest}", kind.section()),
            None => format!("{prefix}{}", fault.key),
        };

        if let Some(hint) = &mut fault.hint {
            *hint = hint.replace("[listener", &format!("[{prefix}listener"));
        }

        // The catalog reads some of the keys too.
        let is_reported = faults.faults.iter().any(|earlier| {
            let has_same_place = earlier.origin == fault.origin && fault.origin != ValueOrigin::Catalog;
            has_same_place && earlier.wrong == fault.wrong && earlier.found == fault.found
        });
        if !is_reported {
            faults.push(fault);
        }
    }
}
