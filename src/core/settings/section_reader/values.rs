//! Reading of one key: its value, its default, or its description.

use std::borrow::Cow;
use std::path::Path;

use super::SectionReader;
use crate::settings::document::{DocumentValue, ValueContent};
use crate::settings::error::{DocumentFault, FAULTS_MAX, ValueError, is_false_space, shorten};
use crate::settings::key::{Absent, Declaration, SettingType};
use crate::settings::level::CatalogLevel;
use crate::settings::origin::ValueOrigin;
use crate::settings::other_programs::find_value_advice;
use crate::settings::reader::{KeyDescription, Pass, Setting};

impl SectionReader<'_> {
    /// Reads a key. Returns `None` if it is invalid, which is reported, and `Some(None)` if an optional key is not set.
    pub(in crate::settings) fn read_key<S: SettingType>(
        &mut self,
        key: Declaration,
        setting_type: &S,
        absent: Absent<S::Out>,
    ) -> Option<Option<S::Out>> {
        let name = key.name;
        let parse_declared = |content: &ValueContent| setting_type.parse_value(content).expect("defaults are valid");
        if self.is_describing() {
            let default = match absent {
                Absent::Written(content) => setting_type.format_value(&parse_declared(&content)),
                Absent::Value(value, _, None) => setting_type.format_value(&value),
                Absent::Value(.., Some(text)) | Absent::Optional(text) => text.to_owned(),
                Absent::Required(_) => "required".to_owned(),
            };
            self.describe_key(key, setting_type, default);
            return None;
        }

        self.known_keys.push(name);
        let written = self
            .table
            .into_iter()
            .flat_map(|table| &table.0)
            .filter(|(key, _)| key == name);
        if written.clone().any(|(_, value)| setting_type.is_secret(&value.content)) {
            self.secret_keys.push(name);
        }

        // A key may be set several times. Every value is checked, and the last one counts.
        let has_effect = !self.report_if_unmet(name);
        let mut last_written = None;
        if has_effect {
            for (_, value) in written {
                let parsed = self.parse_or_report(name, setting_type, value);
                last_written = Some((parsed, value.origin.clone()));
            }
        }

        if matches!(self.reader.pass, Pass::Keys) {
            return None;
        }

        let inherited = self.inherited.and_then(|(table, _)| table?.get(name));
        let (value, origin) = match (last_written, inherited, absent) {
            (Some((parsed, origin)), ..) => (parsed?, origin),
            // The other section reports an invalid value.
            (None, Some(inherited), _) => (setting_type.parse_value(&inherited.content).ok()?, ValueOrigin::Default),
            (None, None, Absent::Optional(_)) => return Some(None),
            (None, None, Absent::Value(value, origin, _)) => (value, origin),
            (None, None, Absent::Required(example)) if self.is_checking() => {
                let fault = self.fault(name, "it is missing").with_allowed(setting_type.allowed());
                self.report(fault.with_hint(format!("add it, such as {name} = {example}")));
                return None;
            }
            (None, None, Absent::Written(content) | Absent::Required(content)) => {
                (parse_declared(&content), ValueOrigin::Default)
            }
        };

        let is_listed = has_effect && (self.lists_defaults || origin != ValueOrigin::Default);
        if is_listed && matches!(self.reader.pass, Pass::File(_)) {
            self.list_setting(name, setting_type.format_value(&value), origin);
        }
        Some(Some(value))
    }

    fn describe_key(&mut self, Declaration { name, doc }: Declaration, setting: &impl SettingType, default: String) {
        let Pass::Describe(sections) = &mut self.reader.pass else {
            return;
        };

        let default = self.inherited.map_or(default, |(_, text)| text.to_owned());
        let only_with = self.condition.map(|condition| condition.text);
        if let Some(section) = sections.iter_mut().find(|section| section.name == self.name) {
            section.keys.push(KeyDescription {
                name,
                allowed: setting.allowed(),
                json_schema: setting.json_schema(),
                default,
                only_with,
                level: None,
                doc: doc.trim(),
            });
        }
    }

    /// Adds the level to the description of a key, or of all keys in the section with this name.
    pub(in crate::settings) fn describe_level(&mut self, name: &str, level: CatalogLevel) {
        let inner = self.inner_name(name);
        let Pass::Describe(sections) = &mut self.reader.pass else {
            return;
        };
        for section in sections {
            for key in &mut section.keys {
                if section.name == inner || (section.name == self.name && key.name == name) {
                    key.level = key.level.max(Some(level));
                }
            }
        }
    }

    fn list_setting(&mut self, name: &str, value: String, origin: ValueOrigin) {
        let key = self.key_path(name);
        if self.is_set(name) {
            self.reader.add_place(&key, &origin);
        }
        self.reader.settings.push(Setting { key, value, origin });
    }

    /// Parses the value of the key `name`. If the value is invalid, reports the error and returns `None`.
    fn parse_or_report<S: SettingType>(
        &mut self,
        name: &str,
        setting_type: &S,
        value: &DocumentValue,
    ) -> Option<S::Out> {
        let is_secret = self.secret_keys.contains(&name);
        let parsed = match &value.content {
            ValueContent::Invalid(written) => {
                // The value is not valid TOML, as in `timeout = 5m`. The hint depends on whether quotes would fix it.
                let in_quotes = setting_type.parse_value(&written.as_str().into()).map(drop);
                Err(explain_invalid(written, in_quotes, is_secret))
            }
            _ if setting_type.is_file() && !is_secret => setting_type.parse_value(&self.resolve_path(value)),
            content => setting_type.parse_value(content),
        };

        match &parsed {
            Ok(_) if is_secret && has_variable(value) => {
                self.warn(
                    name,
                    "variables are not replaced, so it is used as it is; write the value itself",
                );
            }
            Ok(_) => {}
            Err(error) => self.report_value(name, value, error, setting_type.allowed()),
        }
        parsed.ok()
    }

    /// Returns the path that a value stands for. A relative path in the settings file is in the working directory if
    /// the file is there, and otherwise in the folder of the settings file.
    fn resolve_path<'v>(&self, value: &'v DocumentValue) -> Cow<'v, ValueContent> {
        if value.origin == ValueOrigin::Catalog {
            return Cow::Borrowed(&value.content);
        }

        match (&self.reader.pass, &value.content) {
            (Pass::File(Some(folder)), ValueContent::Text(path))
                if !path.is_empty() && !path.starts_with('~') && !Path::new(path).exists() =>
            {
                Cow::Owned(ValueContent::Text(folder.join(path).to_string_lossy().into_owned()))
            }
            _ => Cow::Borrowed(&value.content),
        }
    }

    fn report_value(&mut self, name: &str, value: &DocumentValue, error: &ValueError, allowed: String) {
        /// Maximum length of the reason, which may repeat a value as long as the file.
        const WHY_CHARS_MAX: usize = 400;
        if self.reader.faults.count() >= FAULTS_MAX {
            self.reader.faults.unlisted += 1;
            return;
        }

        let text = value.content.as_text().unwrap_or_default();
        let hint = match text.chars().find(|character| is_false_space(*character)) {
            Some(space) => Some(format!("delete the invisible character U+{:04X}", u32::from(space))),
            None if has_variable(value) => Some("write the value itself, because variables are not replaced".into()),
            None => error.hint.clone().or_else(|| find_value_advice(&self.name, name)),
        };

        let why: String = error.why.chars().take(WHY_CHARS_MAX).collect();
        let fault =
            DocumentFault::new(value.origin.clone(), self.key_path(name), why).with_found(self.show(name, value));
        self.reader.faults.push(DocumentFault {
            hint,
            ..fault.with_allowed(allowed)
        });
    }
}

/// Explains a value that is not valid TOML. `in_quotes` is the result that it would have in quotes.
fn explain_invalid(written: &str, in_quotes: Result<(), ValueError>, is_secret: bool) -> ValueError {
    let unquoted = ValueError::new("text must be in quotes");
    match in_quotes {
        _ if written.is_empty() => {
            ValueError::new("the value is missing").with_hint("write it after =, in the same line")
        }
        _ if written.len() > 1 && written.starts_with('"') && written.ends_with('"') => {
            ValueError::new("a backslash in double quotes begins an escape such as \\n")
                .with_hint("write \\\\ for a backslash, or use 'single quotes'")
        }
        _ if written.contains(['"', '\'']) => {
            ValueError::new("a quote is missing").with_hint("write one at each end of the text")
        }
        _ if written.ends_with(';') => ValueError::new("the line ends with a semicolon").with_hint("remove it"),
        _ if is_secret => unquoted.with_hint("write it in quotes"),
        Ok(()) if shorten(written) != written => unquoted.with_hint("write it in quotes"),
        Ok(()) => unquoted.with_hint(format!("write \"{written}\", in quotes")),
        Err(error) => ValueError {
            why: "it is not a valid value".to_owned(),
            ..error
        },
    }
}

/// Returns true if a value has an environment variable, as in `Bearer ${TOKEN}` or `$TOKEN`.
fn has_variable(value: &DocumentValue) -> bool {
    let is_name = |name: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
        name.starts_with(|first: char| first.is_ascii_uppercase()) && name.bytes().all(is_allowed)
    };
    let is_variable = |word: &str| {
        word.trim_start_matches('{')
            .strip_prefix('$')
            .is_some_and(|name| is_name(name.trim_matches(['{', '}'])))
    };

    match &value.content {
        ValueContent::Text(text) => text.split([' ', ':']).any(is_variable),
        ValueContent::Table(table) => table.0.iter().any(|(_, value)| has_variable(value)),
        _ => false,
    }
}
