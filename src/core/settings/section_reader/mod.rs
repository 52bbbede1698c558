//! The reader of one section: its keys, and the errors and warnings of its checks.

mod values;

use super::document::{DocumentTable, DocumentValue, ValueContent};
use super::error::{DocumentFault, FAULTS_MAX, NOT_SHOWN, shorten};
use super::nearest::find_nearest;
use super::origin::ValueOrigin;
use super::other_programs::find_advice;
use super::reader::{DocumentReader, Pass, SectionDescription};

/// Another setting without which keys have no effect.
#[derive(Clone, Copy)]
pub(super) struct Condition {
    pub(super) text: &'static str,
    /// `None` if the other setting is invalid.
    pub(super) is_met: Option<bool>,
}

/// Reader for one section of a document.
pub struct SectionReader<'a> {
    /// The reader of the whole document.
    pub reader: &'a mut DocumentReader,
    pub(super) root: &'a DocumentTable,
    /// `None` if the document does not have the section.
    pub(super) table: Option<&'a DocumentTable>,
    pub(super) origin: ValueOrigin,
    /// Name of the section in the reference: `pool.node`.
    pub(super) name: String,
    /// Beginning of the full names of its keys: `upstream.`, `pool "web" `.
    pub(super) prefix: String,
    /// Condition of the keys that are being read.
    pub(super) condition: Option<Condition>,
    /// The section that has the values of keys which are not set here, with its description for the reference.
    pub(super) inherited: Option<(Option<&'a DocumentTable>, &'static str)>,
    /// False if the list of settings leaves out the defaults of this section.
    pub(super) lists_defaults: bool,
    /// The keys that were read.
    pub(super) known_keys: Vec<&'static str>,
    /// True if other code checks the keys that are not read.
    accepts_all_keys: bool,
    /// Keys whose values messages must not show.
    secret_keys: Vec<&'static str>,
    /// Conditions that were reported as not met. Each is reported once.
    unmet: Vec<&'static str>,
    /// Errors that count only if the section has no unknown key, because a misspelled key is probably their cause.
    deferred: Vec<DocumentFault>,
}

impl<'a> SectionReader<'a> {
    /// Creates the reader for the top level of a document.
    pub(super) fn new(reader: &'a mut DocumentReader, root: &'a DocumentTable, origin: ValueOrigin) -> Self {
        Self {
            reader,
            root,
            table: Some(root),
            origin,
            name: String::new(),
            prefix: String::new(),
            condition: None,
            inherited: None,
            lists_defaults: true,
            known_keys: Vec::new(),
            accepts_all_keys: false,
            secret_keys: Vec::new(),
            unmet: Vec::new(),
            deferred: Vec::new(),
        }
    }

    /// Reads the section with the function `read`, and reports its unknown keys. Returns `None` if it has errors.
    pub(super) fn read_with<T>(mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let faults_before = self.reader.faults.count();
        let section = read(&mut self);

        let has_unknown_keys = !self.accepts_all_keys && self.report_unknown_keys();
        if !has_unknown_keys {
            for fault in self.deferred {
                self.reader.faults.push(fault);
            }
        }

        let is_valid = self.reader.faults.count() == faults_before;
        if is_valid { section } else { None }
    }

    /// Takes the values of keys that are not set from a section at the top level, as `text` describes.
    pub fn inherit(&mut self, section: &str, text: &'static str) {
        self.inherited = Some((self.root.get(section).and_then(DocumentValue::as_table), text));
    }

    /// Returns the section as it is written, and reports none of its keys as unknown.
    pub fn accept_all_keys(&mut self) -> Option<&'a DocumentTable> {
        self.accepts_all_keys = true;
        self.table
    }

    /// Returns true if the pass only collects descriptions.
    pub fn is_describing(&self) -> bool {
        matches!(self.reader.pass, Pass::Describe(_))
    }

    /// Returns true if the keys that are being read are from a document, and have an effect.
    pub fn is_checking(&self) -> bool {
        let has_effect = self.condition.is_none_or(|condition| condition.is_met == Some(true));
        has_effect && matches!(self.reader.pass, Pass::File(_) | Pass::Catalog(_))
    }

    /// Returns the value of a key as it is written.
    pub fn get(&self, key: &str) -> Option<&'a DocumentValue> {
        self.table?.get(key)
    }

    /// Returns true if the key is set.
    pub fn is_set(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Returns true if no key of this section is set.
    pub fn is_empty(&self) -> bool {
        self.table.is_none_or(|table| table.0.is_empty())
    }

    /// Returns the full name of a key, such as `upstream.idle_timeout`. An empty key stands for the section, here and
    /// in the methods below.
    pub fn key_path(&self, key: &str) -> String {
        format!("{}{key}", self.prefix).trim_end_matches([' ', '.']).to_owned()
    }

    /// Returns the origin of a key, or of the section if the key is not set.
    pub fn key_origin(&self, key: &str) -> ValueOrigin {
        let inner = key.split_once('.').map_or(key, |(inner, _)| inner);
        self.get(inner).map_or(&self.origin, |value| &value.origin).clone()
    }

    /// Creates an error in a key, which shows its value.
    pub fn fault(&self, key: &str, why: impl Into<String>) -> DocumentFault {
        let value = self
            .get(key)
            .filter(|value| value.elements().iter().all(|element| element.as_table().is_none()));
        let found = value.map(|value| self.show(key, value));
        DocumentFault {
            found,
            ..DocumentFault::new(self.key_origin(key), self.key_path(key), why)
        }
    }

    /// Formats the value of a key for a message, unless it may be a secret.
    fn show(&self, key: &str, value: &DocumentValue) -> String {
        if self.secret_keys.contains(&key) {
            NOT_SHOWN.to_owned()
        } else {
            shorten(&value.content.to_string())
        }
    }

    /// Reports an error of this section.
    pub fn report(&mut self, fault: DocumentFault) {
        self.deferred.push(fault);
    }

    /// Reports an error in a key.
    pub fn error(&mut self, key: &str, why: impl Into<String>, hint: &str) {
        self.report(self.fault(key, why).with_hint(hint));
    }

    /// Reports an error in a key, and returns `None`.
    pub fn reject<T>(&mut self, key: &str, why: impl Into<String>, hint: &str) -> Option<T> {
        self.error(key, why, hint);
        None
    }

    /// Warns of a key.
    pub fn warn(&mut self, key: &str, message: impl Into<String>) {
        let origin = self.key_origin(key);
        let path = self.key_path(key);
        self.reader.warn_at(origin, &path, message);
    }

    /// Warns if a key is set although `is_unused`.
    pub fn warn_if_unused(&mut self, key: &str, is_unused: bool, reason: &str) {
        if is_unused && self.is_set(key) {
            self.warn(key, format!("it has no effect, because {reason}"));
        }
    }

    /// Returns true if the key has no effect, because the condition on another setting is not met. If the document sets
    /// the key anyway, reports an error, once for each condition.
    pub(super) fn report_if_unmet(&mut self, key: &'static str) -> bool {
        let Some(Condition {
            text,
            is_met: Some(false),
        }) = self.condition
        else {
            return false;
        };

        // A key from an environment variable is no error: peers with different files may share the same variables.
        let is_in_document = |(name, value): &(String, DocumentValue)| name == key && value.origin.is_document();
        let is_set = self.table.is_some_and(|table| table.0.iter().any(is_in_document));
        let is_reported = self.unmet.contains(&text);
        if is_set && !is_reported {
            self.unmet.push(text);
            let advice = if self.will_show_next_error() {
                find_advice(&self.name, key)
            } else {
                None
            };
            let hint = advice.unwrap_or_else(|| format!("set {text}, or remove this key"));
            self.error(key, format!("it has an effect only with {text}"), &hint);
        }
        true
    }

    /// Returns whether users will see the next error. Errors over the limit are only counted, so they need no hint.
    fn will_show_next_error(&self) -> bool {
        self.reader.faults.count() < FAULTS_MAX
    }
}

/// Maximum number of sections that a hint lists for a key that is in the wrong one.
const LISTED_SECTIONS_MAX: usize = 3;

impl SectionReader<'_> {
    /// Reports an error for each key that was not read, unless the document may keep that unknown key. Returns true if
    /// an error was reported.
    fn report_unknown_keys(&mut self) -> bool {
        let faults_before = self.reader.faults.count();
        for (key, value) in self.table.into_iter().flat_map(|table| &table.0) {
            if self.known_keys.contains(&key.as_str()) {
                continue;
            }
            let path = format!("{}{}", self.prefix, shorten(key));
            let is_kept = self.reader.keep_if_allowed(&path);
            if !is_kept {
                self.reject_unknown_key(key, path, value);
            }
        }

        self.reader.faults.count() > faults_before
    }

    /// Reports the error for an unknown key, whose full name is `path`.
    fn reject_unknown_key(&mut self, key: &str, path: String, value: &DocumentValue) {
        let is_section = matches!(value.content, ValueContent::Table(_) | ValueContent::List(_));
        if is_section {
            // A misspelled section may define names. Marking the intended section as incomplete prevents further
            // errors about references to those names.
            let meant = find_nearest(key, self.known_keys.iter().copied());
            let section = meant.map_or_else(|| self.name.clone(), |meant| self.inner_name(meant));
            self.reader.names.incomplete.insert(section);
        }

        let why = if is_section && self.name.is_empty() {
            "there is no such section"
        } else {
            "there is no such key"
        };
        // The value is not shown, because it may be a secret under a misspelled name.
        let mut fault = DocumentFault::new(value.origin.clone(), path, why).with_found(shorten(key));
        if self.will_show_next_error() {
            self.known_keys.sort_unstable();
            fault.allowed = Some(self.known_keys.join(", "));
            fault.hint = find_advice(&self.name, key).or_else(|| self.suggest_key(key));
        }
        self.reader.faults.push(fault);
    }

    /// Returns the hint for an unknown key. The best guess is that the key belongs to an enclosing section, then to a
    /// section under the same top-level section, then that it is a typo, then that it belongs to any other section.
    fn suggest_key(&self, key: &str) -> Option<String> {
        let all_sections = self.reader.sections.iter();
        let top_section = self.name.split('.').next();
        let related_sections = all_sections
            .clone()
            .filter(|section| section.name.split('.').next() == top_section);

        self.suggest_enclosing_section(key)
            .or_else(|| suggest_sections(key, related_sections))
            .or_else(|| self.suggest_spelling(key))
            .or_else(|| suggest_sections(key, all_sections))
    }

    /// Returns a hint if a section around this section has the key. In TOML, all lines below `[[pool.node]]` belong to
    /// the node, even those that are meant for the pool.
    fn suggest_enclosing_section(&self, key: &str) -> Option<String> {
        let is_inside = |outer: &str| self.name.strip_prefix(outer).is_some_and(|rest| rest.starts_with('.'));
        let mut sections = self.reader.sections.iter();
        let outer = sections.rfind(|section| has_key(section, key) && is_inside(&section.name))?;
        Some(format!(
            "{key} is a key of {}: write it there, above the sections inside it",
            outer.header
        ))
    }

    fn suggest_spelling(&self, key: &str) -> Option<String> {
        let meant = find_nearest(key, self.known_keys.iter().copied())?;
        Some(format!("did you mean {meant}?"))
    }
}

/// Returns a hint that lists the `sections` that have this key, or that are named like it, as `pool.node` for `node`.
fn suggest_sections<'s>(key: &str, sections: impl Iterator<Item = &'s SectionDescription>) -> Option<String> {
    let headers: Vec<&str> = sections
        .filter(|section| has_key(section, key) || section.name.rsplit('.').next() == Some(key))
        .take(LISTED_SECTIONS_MAX)
        .map(|section| section.header.as_str())
        .collect();
    if headers.is_empty() {
        return None;
    }
    Some(format!(
        "{key} is not in this section, but in {}",
        headers.join(" and ")
    ))
}

fn has_key(section: &SectionDescription, key: &str) -> bool {
    section.keys.iter().any(|described| described.name == key)
}
