//! Fields of a section that are sections themselves: tables, and lists of them. Each takes the function that reads one.

use super::document::{DocumentValue, ValueContent};
use super::error::{DocumentFault, FAULTS_MAX};
use super::key::{Declaration, Field};
use super::origin::ValueOrigin;
use super::other_programs::find_advice;
use super::reader::{Pass, SectionDescription};
use super::section_reader::SectionReader;

/// The forms in which sections under one key can be written.
#[derive(Clone, Copy)]
enum Shape {
    /// One table. If it is missing, its keys have their defaults.
    Table,
    OptionalTable,
    /// An optional table, for which `true` and `false` may stand.
    SwitchedTable,
    List,
    /// A list that may have ten thousand elements, whose defaults are left out of the list of settings.
    LongList,
    /// One table, or a list of 1 to `max`. The reference shows it as a list if `is_list`.
    OneOrMore {
        max: usize,
        is_list: bool,
    },
}

impl Shape {
    /// Returns true if messages and the reference show the section as a `[[list]]`.
    fn is_list(self) -> bool {
        matches!(
            self,
            Self::List | Self::LongList | Self::OneOrMore { is_list: true, .. }
        )
    }
}

/// The value of a section that can be switched off.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Switch<T> {
    /// The key is `false`.
    Off,
    /// The key is `true`, or a table.
    On(T),
}

/// A section to read: the prefix of its keys in messages, such as `upstream.`, and its table if the document has one.
type PrefixedSection<'a> = (String, Option<&'a DocumentValue>);

/// Declares keys that are a struct of their own, but not a section of their own.
pub fn inline<'f, T: 'f>(read: impl FnOnce(&mut SectionReader<'_>) -> Option<T> + 'f) -> Field<'f, T> {
    Field::new(|s, _| read(s))
}

/// Declares a `[section]`. If it is missing, its keys have their defaults.
pub fn table<'f, T: 'f>(read: impl Fn(&mut SectionReader<'_>) -> Option<T> + 'f) -> Field<'f, T> {
    sections(Shape::Table, read).then(|mut read, _| read.pop())
}

/// Declares a `[section]` that may be missing.
pub fn optional_table<'f, T: 'f>(read: impl Fn(&mut SectionReader<'_>) -> Option<T> + 'f) -> Field<'f, Option<T>> {
    sections(Shape::OptionalTable, read).map(|mut read| read.pop())
}

/// Declares a `[section]` that may be missing. In its place, `true` gives all keys their defaults.
pub fn switched_table<'f, T: 'f>(
    read: impl Fn(&mut SectionReader<'_>) -> Option<T> + 'f,
) -> Field<'f, Option<Switch<T>>> {
    Field::new(move |s, key| {
        let section = sections(Shape::SwitchedTable, read).read(s, key)?.pop();
        let switch = section.map_or(Switch::Off, Switch::On);
        Some(s.is_set(key.name).then_some(switch))
    })
}

/// Declares a `[[list]]` of sections.
pub fn list<'f, T: 'f>(read: impl Fn(&mut SectionReader<'_>) -> Option<T> + 'f) -> Field<'f, Vec<T>> {
    sections(Shape::List, read)
}

/// Declares a `[[list]]` that may be very long. The list of settings has only the keys that are set in its elements.
pub fn long_list<'f, T: 'f>(read: impl Fn(&mut SectionReader<'_>) -> Option<T> + 'f) -> Field<'f, Vec<T>> {
    sections(Shape::LongList, read)
}

/// Declares a `[[list]]` of up to `max` sections. A single one may also be written as a table.
pub fn list_or_one<'f, T: 'f>(
    max: usize,
    read: impl Fn(&mut SectionReader<'_>) -> Option<T> + 'f,
) -> Field<'f, Vec<T>> {
    sections(Shape::OneOrMore { max, is_list: true }, read)
}

/// Declares a `[section]` that may be missing, or a list of up to `max`.
pub fn one_or_more<'f, T: 'f>(
    max: usize,
    read: impl Fn(&mut SectionReader<'_>) -> Option<T> + 'f,
) -> Field<'f, Vec<T>> {
    sections(Shape::OneOrMore { max, is_list: false }, read)
}

fn sections<'f, T: 'f>(shape: Shape, read: impl Fn(&mut SectionReader<'_>) -> Option<T> + 'f) -> Field<'f, Vec<T>> {
    Field::new(move |s, key| {
        let found = s.find_sections(key, shape)?;
        // The sections after an invalid one are read too, for their errors.
        let read_one = |(prefix, value)| s.enter(key.name, shape, prefix, value).read_with(&read);
        let read: Vec<Option<T>> = found.into_iter().map(read_one).collect();
        read.into_iter().collect()
    })
}

impl<'a> SectionReader<'a> {
    pub(super) fn inner_name(&self, key: &str) -> String {
        if self.name.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.name)
        }
    }

    /// Returns the sections to read under a key. If the value has the wrong form, reports that and returns `None`.
    fn find_sections(&mut self, key: Declaration, shape: Shape) -> Option<Vec<PrefixedSection<'a>>> {
        let name = self.inner_name(key.name);
        let path = self.key_path(key.name);
        let header = if shape.is_list() {
            format!("[[{name}]]")
        } else {
            format!("[{name}]")
        };

        // The pass that describes the settings visits each section once, without values.
        if let Pass::Describe(sections) = &mut self.reader.pass {
            let may_be_list = !matches!(shape, Shape::Table | Shape::OptionalTable | Shape::SwitchedTable);
            sections.push(SectionDescription {
                name,
                header,
                doc: key.doc.trim(),
                may_be_list,
                may_be_boolean: matches!(shape, Shape::SwitchedTable),
                keys: Vec::new(),
            });
            return Some(vec![single_section(&path, None)]);
        }

        self.known_keys.push(key.name);
        let has_effect = !self.report_if_unmet(key.name);
        let value = if has_effect { self.get(key.name) } else { None };
        let Some(value) = value else {
            return match shape {
                // A missing table is read anyway, so that its keys get their defaults.
                Shape::Table => Some(vec![single_section(&path, None)]),
                _ => Some(Vec::new()),
            };
        };
        self.reader.add_place(&path, &value.origin);

        match split_into_sections(&path, value, shape) {
            Ok(sections) => Some(sections),
            Err(why) => {
                self.report_wrong_form(key.name, value, why, &header);
                None
            }
        }
    }

    /// Reports that the value of `key` is not the section that `header` stands for, such as `[[pool]]`.
    fn report_wrong_form(&mut self, key: &str, value: &DocumentValue, why: String, header: &str) {
        // Errors over the limit are only counted, so they need no hint.
        let hint = if self.reader.faults.count() >= FAULTS_MAX {
            String::new()
        } else {
            self.wrong_form_hint(key, value, header)
        };
        let mut fault = DocumentFault::new(value.origin.clone(), self.key_path(key), why).with_hint(hint);

        let section = self.reader.sections.iter().find(|section| section.header == header);
        let keys: Vec<&str> = section
            .iter()
            .flat_map(|section| &section.keys)
            .map(|key| key.name)
            .collect();
        fault.allowed = (!keys.is_empty()).then(|| format!("a section with the keys {}", keys.join(", ")));

        // The section may define names, so references to unknown names must not cause further errors.
        self.reader.names.incomplete.insert(self.inner_name(key));
        self.reader.faults.push(fault.with_found(format!("{key} = ...")));
    }

    /// Returns advice on how to correct a `value` that stands in place of the section `header`.
    fn wrong_form_hint(&self, key: &str, value: &DocumentValue, header: &str) -> String {
        if matches!(value.content, ValueContent::Boolean(false) | ValueContent::Null) {
            return "remove it".to_owned();
        }
        if value.origin != ValueOrigin::Catalog {
            return find_advice(&self.name, key).unwrap_or_else(|| format!("write {header}, and its keys below it"));
        }

        let is_list = header.starts_with("[[");
        let json_form = if is_list { "[{ ... }]" } else { "{ ... }" };
        format!("write \"{key}\": {json_form}")
    }

    /// Returns the reader for a section inside this one.
    fn enter<'b>(
        &'b mut self,
        key: &str,
        shape: Shape,
        prefix: String,
        value: Option<&'b DocumentValue>,
    ) -> SectionReader<'b> {
        let name = self.inner_name(key);
        let origin = value.map_or(&self.origin, |value| &value.origin).clone();

        let mut inner = SectionReader::new(self.reader, self.root, origin);
        inner.name = name;
        inner.prefix = prefix;
        inner.table = value.and_then(DocumentValue::as_table);
        inner.lists_defaults = self.lists_defaults && !matches!(shape, Shape::LongList);
        if let Some((outer_defaults, description)) = self.inherited {
            // If this section inherits from `[a]`, its inner section `b` inherits from `[a.b]`.
            let inner_defaults = outer_defaults.and_then(|table| table.get(key)?.as_table());
            inner.inherited = Some((inner_defaults, description));
        }
        inner
    }
}

/// Returns the sections in the value at `path`, or the reason why the value does not have this shape.
fn split_into_sections<'a>(
    path: &str,
    value: &'a DocumentValue,
    shape: Shape,
) -> Result<Vec<PrefixedSection<'a>>, String> {
    match (&value.content, shape) {
        (ValueContent::Table(_), Shape::Table | Shape::OptionalTable | Shape::OneOrMore { .. }) => {
            Ok(vec![single_section(path, Some(value))])
        }
        (ValueContent::Table(_), Shape::SwitchedTable) => Ok(vec![single_section(path, Some(value))]),
        (ValueContent::Boolean(true), Shape::SwitchedTable) => Ok(vec![single_section(path, None)]),
        (ValueContent::Boolean(false), Shape::SwitchedTable) => Ok(Vec::new()),
        (content, Shape::SwitchedTable) => Err(format!("it is {}, not true, false or a table", content.type_name())),
        (ValueContent::List(list), Shape::OneOrMore { max, .. }) if list.is_empty() || list.len() > max => {
            Err(format!("it has {} elements, but 1 to {max} are allowed", list.len()))
        }
        (ValueContent::List(list), Shape::List | Shape::LongList | Shape::OneOrMore { .. }) => {
            if let Some(non_table) = list.iter().find(|element| element.as_table().is_none()) {
                return Err(format!("it contains {}, not a table", non_table.content.type_name()));
            }
            let numbered = list.iter().zip(1..);
            let sections = numbered.map(|(element, number)| (format!("{path} {number} "), Some(element)));
            Ok(sections.collect())
        }
        (content, _) => {
            let expected = if shape.is_list() { "a list" } else { "a table" };
            Err(format!("it is {}, not {expected}", content.type_name()))
        }
    }
}

fn single_section<'a>(path: &str, table: Option<&'a DocumentValue>) -> PrefixedSection<'a> {
    (format!("{path}."), table)
}
