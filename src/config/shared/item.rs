//! Reads one shared item together with the keys that a machine's own file has for it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use evenkeel_control::addresses::FloatingAddress;
use evenkeel_control::alert::Webhook;
use evenkeel_core::model::{ReceiverName, SharedItem, SharedKind};
use evenkeel_core::settings::{
    Declaration, DocumentError, DocumentReader, DocumentTable, DocumentValue, SectionReader, Setting, ValueContent,
    ValueOrigin, list,
};
use evenkeel_proxy::{ListenerSettings, StaticFolder};

use crate::config::descriptions::descriptions;
use crate::config::receiver::read_webhook;
use crate::peer::SharedSettingsBase;

/// The settings that one item results in.
#[derive(Clone, PartialEq)]
pub(crate) enum ItemSettings {
    Listener(Box<ListenerSettings>),
    Address(FloatingAddress),
    Folder(StaticFolder),
    Webhook(ReceiverName, Box<Webhook>),
}

/// A shared item as one machine reads it.
pub(crate) struct MergedItem {
    pub(crate) settings: ItemSettings,
    /// The value of each key, with its source.
    pub(crate) values: Vec<Setting>,
    /// The files that were read, such as error pages.
    pub(crate) files: BTreeSet<PathBuf>,
    /// The keys for which the machine has other values than the catalog.
    pub(crate) overridden_keys: Vec<String>,
}

/// Reads a shared item below the machine's own section of the same name. Reads the files that it names.
pub(crate) fn read_merged_item(item: &SharedItem, base: &SharedSettingsBase) -> Result<MergedItem, DocumentError> {
    let mut table = DocumentTable::from_json(&item.keys, &ValueOrigin::Catalog);
    let mut overridden_keys = Vec::new();
    // A webhook is never merged: the catalog could send the machine's own headers to another URL.
    if matches!(item.kind, SharedKind::Listener | SharedKind::Address)
        && let Some(own) = base.own_item(item.kind, &item.name)
    {
        overlay(&mut table, own, "", &mut overridden_keys);
    }

    let mut reader = DocumentReader::for_file(base.settings_folder.as_deref(), descriptions());
    reader.permitted_folders = base.permitted_folders.clone();
    let mut values = describe_empty_tables(&table, &format!("{} ", item.label()));
    let section = ValueContent::Table(table).at(&ValueOrigin::Catalog);
    let Some(settings) = read_section(&mut reader, item.kind, section) else {
        return Err(reader.faults);
    };

    // The name is read before the keys are named after it, and would be listed as that of the first section.
    let label = item.label();
    values.extend(
        reader
            .settings
            .into_iter()
            .filter(|value| value.key.starts_with(&label)),
    );

    Ok(MergedItem {
        settings,
        values,
        files: reader.files,
        overridden_keys,
    })
}

/// Lists sections such as `compression = {}`, which have an effect although all of their keys are defaults.
fn describe_empty_tables(table: &DocumentTable, prefix: &str) -> Vec<Setting> {
    let mut values = Vec::new();
    for (key, value) in &table.0 {
        if value.as_table().is_some_and(|inner| inner.0.is_empty()) {
            values.push(Setting {
                key: format!("{prefix}{key}"),
                value: "{}".to_owned(),
                origin: value.origin.clone(),
            });
        }
    }
    values
}

/// Writes the keys of `own` over those of `shared`, also in inner tables. Notes the keys whose values differ.
fn overlay(shared: &mut DocumentTable, own: &DocumentTable, prefix: &str, overridden_keys: &mut Vec<String>) {
    for (key, own_value) in &own.0 {
        let Some(shared_value) = shared.get_mut(key) else {
            shared.set(key, own_value.clone());
            continue;
        };

        if let ValueContent::Table(inner_shared) = &mut shared_value.content
            && let Some(inner_own) = own_value.as_table()
        {
            overlay(inner_shared, inner_own, &format!("{prefix}{key}."), overridden_keys);
            shared_value.origin = own_value.origin.clone();
            continue;
        }

        if shared_value.origin == ValueOrigin::Catalog && shared_value.to_json() != own_value.to_json() {
            overridden_keys.push(format!("{prefix}{key}"));
        }
        *shared_value = own_value.clone();
    }
}

/// Reads a section of this kind as if it were the only one of a settings file.
pub(super) fn read_section(
    reader: &mut DocumentReader,
    kind: SharedKind,
    section: DocumentValue,
) -> Option<ItemSettings> {
    let origin = section.origin.clone();
    let mut root = DocumentTable::default();
    root.set(kind.section(), ValueContent::List(vec![section]).at(&origin));

    let key = Declaration {
        name: kind.section(),
        doc: "",
    };
    reader.read(&root, origin, |s| list(|s| read_keys(s, kind)).read(s, key)?.pop())
}

fn read_keys(s: &mut SectionReader<'_>, kind: SharedKind) -> Option<ItemSettings> {
    match kind {
        SharedKind::Listener => ListenerSettings::read(s).map(Box::new).map(ItemSettings::Listener),
        SharedKind::Address => FloatingAddress::read(s).map(ItemSettings::Address),
        SharedKind::Files => StaticFolder::read(s).map(ItemSettings::Folder),
        SharedKind::Webhook => read_webhook(s).map(|(name, webhook)| ItemSettings::Webhook(name, Box::new(webhook))),
    }
}
