//! Names of the elements of lists, such as pools, and the keys that refer to them.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::document::DocumentValue;
use super::error::{DocumentFault, FAULTS_MAX};
use super::nearest::find_nearest;
use super::origin::ValueOrigin;
use super::reader::DocumentReader;
use super::section_reader::SectionReader;

/// Maximum number of names that an error lists.
const NAMES_SHOWN_MAX: usize = 20;

/// The names in a document.
#[derive(Default)]
pub(super) struct Names {
    /// Names with their origins, by the section that has them.
    defined: BTreeMap<String, BTreeMap<String, ValueOrigin>>,
    references: Vec<Reference>,
    /// Sections in which an error may hide a name, so that no reference to them is known to be wrong. The sections
    /// inside them count too. An empty name is the top level.
    pub(super) incomplete: BTreeSet<String>,
}

impl Names {
    fn may_have(&self, section: &str, name: &str) -> bool {
        let outer = section.rsplit_once('.').map_or("", |(outer, _)| outer);
        [section, outer, ""]
            .iter()
            .any(|section| self.incomplete.contains(*section))
            || self.defined.get(section).is_some_and(|names| names.contains_key(name))
    }
}

/// A key whose value is the name of an element in a list.
#[derive(Clone)]
pub struct Reference {
    /// The name.
    pub name: String,
    /// The lists in which the element may be, such as `pool.node`.
    pub targets: &'static [&'static str],
    /// The section that has the key, such as `route.then`.
    pub section: String,
    /// Full name of the key.
    pub key: String,
    /// Place of the key.
    pub origin: ValueOrigin,
}

impl SectionReader<'_> {
    /// Registers the name of this list element, such as a `[[pool]]`, and reports an error if the name is taken. `name`
    /// is the value of the key `key`, or `None` if that value is invalid.
    pub(super) fn define_name(&mut self, key: &str, name: Option<String>) {
        let Some(name) = name else {
            self.reader.names.incomplete.insert(self.name.clone());
            return;
        };
        if !self.is_checking() {
            return;
        }

        // Later messages identify the element by its name: their prefix `pool 1 ` becomes `pool "web" `.
        let list = self.prefix.trim_end_matches(|c: char| c == ' ' || c.is_ascii_digit());
        self.prefix = format!("{list} \"{name}\" ");
        let origin = self.key_origin(key);
        self.reader.add_place(self.prefix.trim_end(), &origin);

        let names = self.reader.names.defined.entry(self.name.clone()).or_default();
        if let Some(earlier_origin) = names.insert(name.clone(), origin) {
            let kind = self.name.rsplit('.').next().unwrap_or_default();
            let hint = format!("this name is already used at {earlier_origin}; rename or remove one of them");
            self.error(key, format!("{kind} {name} is defined twice"), &hint);
        }
    }

    /// Records that the value of `key` names elements of the lists `targets`.
    pub(super) fn add_references(&mut self, key: &str, targets: &'static [&'static str]) {
        if !self.is_checking() {
            return;
        }

        let values = self.get(key).map(DocumentValue::elements).unwrap_or_default();
        for name in values.iter().filter_map(|value| value.content.as_text()) {
            let reference = Reference {
                name: name.to_owned(),
                targets,
                section: self.name.clone(),
                key: self.key_path(key),
                origin: self.key_origin(key),
            };
            self.reader.names.references.push(reference);
        }
    }
}

impl DocumentReader {
    /// Returns the names of the elements in these lists, including invalid elements.
    pub fn names_in(&self, sections: &[&str]) -> Vec<&str> {
        let names = sections.iter().filter_map(|section| self.names.defined.get(*section));
        names.flat_map(BTreeMap::keys).map(String::as_str).collect()
    }

    /// Returns the names in a list to which a key refers.
    pub fn referenced_in(&self, section: &str) -> HashSet<String> {
        let references = self
            .names
            .references
            .iter()
            .filter(|reference| reference.targets.contains(&section));
        references.map(|reference| reference.name.clone()).collect()
    }

    /// Returns the references to names that do not exist.
    pub fn broken_references(&self) -> Vec<Reference> {
        let exists = |reference: &Reference| {
            reference
                .targets
                .iter()
                .any(|target| self.names.may_have(target, &reference.name))
        };
        self.names
            .references
            .iter()
            .filter(|reference| !exists(reference))
            .cloned()
            .collect()
    }

    /// Returns the existing name that a broken reference is probably a misspelling of.
    pub fn suggest_name(&self, reference: &Reference) -> Option<String> {
        /// Number of messages after which none gets a suggestion, since each is compared with up to ten thousand names.
        const SUGGESTIONS_MAX: usize = 20;
        if self.faults.count() + self.warnings.len() >= SUGGESTIONS_MAX {
            return None;
        }

        let names = self.names_in(reference.targets);
        find_nearest(&reference.name, names).map(|meant| format!("did you mean \"{meant}\"?"))
    }

    /// Reports a broken reference as an error.
    pub fn report_reference(&mut self, reference: &Reference) {
        let Reference {
            name,
            targets,
            key,
            origin,
            ..
        } = reference;

        let section = targets[0];
        let kind = section.rsplit('.').next().unwrap_or_default();
        let mut fault = DocumentFault::new(origin.clone(), key, format!("there is no such {kind}"));
        if self.faults.count() < FAULTS_MAX {
            let names = self.names_in(targets);
            fault.allowed = Some(match names.len() {
                0 => format!("the name of a [[{section}]]; there is none"),
                1..=NAMES_SHOWN_MAX => names.join(", "),
                many => format!("one of the {many} {kind}s"),
            });
            let otherwise = || format!("correct the name, or add a [[{section}]] with this name");
            fault.hint = Some(self.suggest_name(reference).unwrap_or_else(otherwise));
        }

        self.faults.push(fault.with_found(format!("\"{name}\"")));
    }
}
