//! One pass over a document, and its results: errors, warnings, and the value of each setting with its origin.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::document::DocumentTable;
use super::error::{DocumentError, DocumentFault, FAULTS_MAX, Warning, escape};
use super::level::{CatalogLevel, KeyLevels};
use super::names::Names;
use super::origin::ValueOrigin;
use super::section_reader::SectionReader;
use super::value::one_or_list_schema;

/// A setting and its value, formatted as a user would write it. Secrets are not shown, only that they are set.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Setting {
    /// Full name of the key: `upstream.idle_timeout`, `pool "web" node "web-1" weight`.
    pub key: String,
    /// Formatted value of the setting.
    pub value: String,
    /// Source of the value, such as a line of the settings file or an environment variable.
    pub origin: ValueOrigin,
}

/// Description of a section, for the reference and for hints.
#[derive(Clone, Debug)]
pub struct SectionDescription {
    /// Full name of the section: `pool.node`.
    pub name: String,
    /// Header of the section as a user writes it: `[[pool.node]]`.
    pub header: String,
    /// Explanation of the section for users.
    pub doc: &'static str,
    /// True if several sections may be written as a list.
    pub may_be_list: bool,
    /// True if `true` or `false` may stand for the section.
    pub may_be_boolean: bool,
    /// Keys of the section.
    pub keys: Vec<KeyDescription>,
}

impl SectionDescription {
    /// Returns the JSON schemas of the keys, and of those among all sections that are inside this one.
    pub fn json_properties(&self, all: &[Self]) -> Map<String, Value> {
        let inner = all.iter().filter_map(|section| {
            let (_, key) = section.name.rsplit_once('.').filter(|(outer, _)| *outer == self.name)?;
            let table = json!({ "type": "object", "properties": section.json_properties(all) });
            let schema = if section.may_be_list {
                one_or_list_schema(&table)
            } else if section.may_be_boolean {
                json!({ "anyOf": [table, { "type": "boolean" }] })
            } else {
                table
            };
            Some((key.to_owned(), schema))
        });

        self.keys
            .iter()
            .map(|key| (key.name.to_owned(), key.json_schema.clone()))
            .chain(inner)
            .collect()
    }
}

/// Description of a key, for the reference.
#[derive(Clone, Debug)]
pub struct KeyDescription {
    /// Name of the key in its section.
    pub name: &'static str,
    /// Values that the key allows.
    pub allowed: String,
    /// Type of the values in the catalog.
    pub json_schema: Value,
    /// Default of the key, or what happens without it.
    pub default: String,
    /// The other setting without which this key has no effect.
    pub only_with: Option<&'static str>,
    /// The level that peers need for the key; `None`: all of them understand it.
    pub level: Option<CatalogLevel>,
    /// Explanation of the key for users.
    pub doc: &'static str,
}

/// Treatment of keys in a catalog that this version does not know.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum UnknownKeys {
    /// Reports each unknown key as an error. For documents that a user writes, where the key is probably misspelled.
    Refused,
    /// Keeps unknown keys and names them in one warning. For catalogs that the cluster has agreed on, perhaps written
    /// by a newer peer.
    Kept,
    /// Keeps these keys and reports all others as errors. For a user's change to a catalog that the cluster has
    /// agreed on.
    KeptOf(BTreeSet<String>),
}

/// The folders of a machine in which shared settings may name files.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct PermittedFolders {
    /// The folders whose files may be served.
    pub files: Vec<PathBuf>,
    /// The folders in which access logs may be written.
    pub logs: Vec<PathBuf>,
}

/// The purpose of a pass.
#[derive(Default)]
pub(super) enum Pass {
    /// Reads a settings file, which is in this folder unless it is a text in a program.
    File(Option<PathBuf>),
    /// Reads a catalog.
    Catalog(UnknownKeys),
    /// Checks each key of a document by itself. No section is built, so keys may be missing, and no file is read.
    Keys,
    /// Reads no document, and collects the descriptions of all keys.
    Describe(Vec<SectionDescription>),
    /// Reads no document, and gives each key its default.
    #[default]
    Defaults,
}

/// Reads a document in one pass, and collects the results.
#[derive(Default)]
pub struct DocumentReader {
    pub(super) pass: Pass,
    /// All sections that exist, for hints.
    pub(super) sections: &'static [SectionDescription],
    pub(super) names: Names,
    /// Origins of the keys and sections that a settings file sets, by their full names.
    places: HashMap<String, ValueOrigin>,
    pub(super) warnings: Vec<Warning>,
    warnings_unlisted: usize,
    /// Errors found so far.
    pub faults: DocumentError,
    /// Values of the settings that were read so far. A catalog has none.
    pub settings: Vec<Setting>,
    /// Files that the settings name, such as certificates.
    pub files: BTreeSet<PathBuf>,
    /// Full names of the unknown keys that are no errors.
    pub kept_keys: BTreeSet<String>,
    /// The keys that were read so far and that not every version understands.
    pub levels: KeyLevels,
    /// Number of the regular expressions that were read so far.
    pub regexes: usize,
    /// The bounds for paths that come from the catalog.
    pub permitted_folders: PermittedFolders,
}

/// Returns the description of all sections that the function `read` reads.
pub fn describe<T>(read: impl FnOnce(&mut SectionReader<'_>) -> Option<T>) -> Vec<SectionDescription> {
    let mut reader = DocumentReader {
        pass: Pass::Describe(Vec::new()),
        ..DocumentReader::default()
    };
    reader.read(&DocumentTable::default(), ValueOrigin::Default, read);
    if let Pass::Describe(sections) = reader.pass {
        sections
    } else {
        Vec::new()
    }
}

/// Returns a section in which no key is set. Required keys have the value of their example.
pub fn defaults<T>(read: impl FnOnce(&mut SectionReader<'_>) -> Option<T>) -> T {
    let section = DocumentReader::default().read(&DocumentTable::default(), ValueOrigin::Default, read);
    section.expect("the defaults of a section are valid")
}

impl DocumentReader {
    /// Creates a reader for a settings file in `folder`.
    pub fn for_file(folder: Option<&Path>, sections: &'static [SectionDescription]) -> Self {
        Self {
            pass: Pass::File(folder.map(Path::to_owned)),
            sections,
            ..Self::default()
        }
    }

    /// Creates a reader for a catalog.
    pub fn for_catalog(unknown: UnknownKeys, sections: &'static [SectionDescription]) -> Self {
        Self {
            pass: Pass::Catalog(unknown),
            sections,
            ..Self::default()
        }
    }

    /// Creates a reader that only checks the names, types and ranges of keys.
    pub fn for_keys(sections: &'static [SectionDescription]) -> Self {
        Self {
            pass: Pass::Keys,
            sections,
            ..Self::default()
        }
    }

    /// Reads the top level of a document with the function `read`. Returns `None` if it has errors.
    pub fn read<T>(
        &mut self,
        root: &DocumentTable,
        origin: ValueOrigin,
        read: impl FnOnce(&mut SectionReader<'_>) -> Option<T>,
    ) -> Option<T> {
        SectionReader::new(self, root, origin).read_with(read)
    }

    /// Records the origin of a key or section that the document sets. All of a catalog have the same one.
    pub(super) fn add_place(&mut self, key: &str, origin: &ValueOrigin) {
        if matches!(self.pass, Pass::File(_)) {
            self.places.insert(key.to_owned(), origin.clone());
        }
    }

    /// Returns true if a settings file, the environment or a flag sets the key or section with this full name.
    pub fn is_written(&self, key: &str) -> bool {
        self.places.contains_key(key)
    }

    /// Returns the origin of the key with this full name. If it is not set, this is the origin of its section.
    pub fn origin(&self, key: &str) -> ValueOrigin {
        let mut names = std::iter::successors(Some(key), |name| Some(&name[..name.rfind([' ', '.'])?]));
        match self.pass {
            Pass::Catalog(_) => ValueOrigin::Catalog,
            _ => names
                .find_map(|name| self.places.get(name))
                .cloned()
                .unwrap_or(ValueOrigin::Default),
        }
    }

    /// Reports an error in the key with this full name, which depends on other sections.
    pub fn error(&mut self, key: &str, why: impl Into<String>, hint: &str) {
        let mut fault = DocumentFault::new(self.origin(key), key, why).with_hint(hint);
        if self.faults.count() < FAULTS_MAX {
            fault.found = self
                .settings
                .iter()
                .find(|setting| setting.key == key)
                .map(|setting| setting.value.clone());
        }
        self.faults.push(fault);
    }

    /// Warns of the key or section with this full name.
    pub fn warn(&mut self, key: &str, message: impl Into<String>) {
        self.warn_at(self.origin(key), key, message);
    }

    /// Warns of a key at this origin.
    pub fn warn_at(&mut self, origin: ValueOrigin, key: &str, message: impl Into<String>) {
        if self.warnings.len() < FAULTS_MAX {
            self.warnings.push(Warning {
                origin,
                key: key.to_owned(),
                message: escape(&message.into()),
            });
        } else {
            self.warnings_unlisted += 1;
        }
    }

    /// Returns all warnings, followed by one about kept keys and one with the number of those that are not listed.
    pub fn take_warnings(&mut self) -> Vec<Warning> {
        /// Number of unknown keys that the warning names. The others are only counted.
        const NAMED_MAX: usize = 5;

        let mut warnings = std::mem::take(&mut self.warnings);
        if !self.kept_keys.is_empty() {
            let first: Vec<&str> = self.kept_keys.iter().take(NAMED_MAX).map(String::as_str).collect();
            let more = self.kept_keys.len() - first.len();
            let more = if more > 0 {
                format!(" and {more} more")
            } else {
                String::new()
            };
            let message = format!(
                "this version does not know {}{more}; they are kept and have no effect here",
                first.join(", ")
            );
            warnings.push(Warning {
                origin: ValueOrigin::Catalog,
                key: String::new(),
                message,
            });
        }

        if self.warnings_unlisted > 0 {
            let message = format!("{} more warnings are not listed", self.warnings_unlisted);
            warnings.push(Warning {
                origin: ValueOrigin::Default,
                key: String::new(),
                message,
            });
        }
        warnings
    }

    /// Keeps an unknown key if [`UnknownKeys`] allows it. Returns false if the key is an error.
    pub(super) fn keep_if_allowed(&mut self, key: &str) -> bool {
        let is_kept = match &self.pass {
            Pass::Catalog(UnknownKeys::Kept) => true,
            Pass::Catalog(UnknownKeys::KeptOf(kept)) => kept.contains(key),
            _ => false,
        };
        if is_kept {
            self.kept_keys.insert(key.to_owned());
        }
        is_kept
    }
}
