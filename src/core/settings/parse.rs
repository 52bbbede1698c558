//! Parses a settings file in TOML, and explains its syntax errors.

use std::ops::Range;
use std::sync::Arc;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::document::{DocumentTable, DocumentValue, ValueContent};
use super::error::{DocumentError, DocumentFault, is_false_space, shorten};
use super::origin::ValueOrigin;
use super::other_programs::{JSON, detect_format, detect_traefik, find_advice};

/// Parses a settings file in TOML 1.1. `path` is its name in messages.
///
/// Single values that are not valid TOML, such as a text without quotes, are no errors here: their keys can say what
/// is allowed. After any other error the structure of the file is uncertain, so only the first one is returned.
pub fn parse_toml(path: &Arc<str>, text: &str) -> Result<DocumentTable, DocumentError> {
    let (root, errors) = DeTable::parse_recoverable(text);
    let mut errors: Vec<(usize, &str)> = errors
        .iter()
        .map(|error| (error.span().map_or(0, |span| span.start), error.message()))
        .collect();
    errors.sort_by_key(|(offset, _)| *offset);

    let line_starts = std::iter::once(0)
        .chain(text.match_indices('\n').map(|(offset, _)| offset + 1))
        .collect();
    let mut file = TomlFile {
        path,
        text,
        line_starts,
        has_errors: !errors.is_empty(),
        invalid_values: Vec::new(),
    };
    let root = file.convert_table(root.get_ref());
    file.invalid_values.sort_by_key(|span| span.start);

    let first_error = errors.iter().find(|(offset, _)| !file.is_in_invalid_value(*offset));
    let other_format = if first_error.is_some() {
        detect_format(text)
    } else {
        detect_traefik(&root)
    };
    let fault = match (other_format, first_error) {
        (Some(format), _) => explain_other_format(file.origin(0), format),
        (None, Some(&(offset, message))) => file.explain(offset, message),
        (None, None) => return Ok(root),
    };
    Err(DocumentError {
        shape_only: true,
        ..fault.into()
    })
}

/// Returns the error for a file that has another format than the settings.
fn explain_other_format(origin: ValueOrigin, format: &str) -> DocumentFault {
    let why = format!("the file is {format}, but Evenkeel needs its own settings, in TOML");
    let hint = if format == JSON {
        "send an exported catalog with `evenkeel api /api/v1/catalog --method PUT --body - < FILE`; for \
         other settings see docs/manual/README.md"
    } else if format.ends_with("nginx") || format.ends_with("HAProxy") {
        "translate it with `evenkeel import FILE`; see docs/manual/README.md"
    } else {
        "see docs/manual/README.md for the equivalent settings; the Debian package installs it in \
         /usr/share/doc/evenkeel"
    };
    DocumentFault::new(origin, "", why).with_hint(hint)
}

/// The text of a settings file, while the tree of the parser is converted.
struct TomlFile<'t> {
    path: &'t Arc<str>,
    text: &'t str,
    /// Byte offsets at which the lines begin.
    line_starts: Vec<usize>,
    has_errors: bool,
    /// Byte ranges of the single values that are not valid TOML.
    invalid_values: Vec<Range<usize>>,
}

impl TomlFile<'_> {
    /// Returns the number of the line at a byte offset, counted from 1.
    fn line_number(&self, at: usize) -> usize {
        self.line_starts.partition_point(|start| *start <= at)
    }

    fn origin(&self, offset: usize) -> ValueOrigin {
        ValueOrigin::File {
            path: Arc::clone(self.path),
            line: u32::try_from(self.line_number(offset)).unwrap_or(u32::MAX),
        }
    }

    fn convert_table(&mut self, table: &DeTable<'_>) -> DocumentTable {
        let mut entries: Vec<_> = table.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        let convert = |(key, value): (&Spanned<toml::de::DeString<'_>>, _)| {
            (key.get_ref().to_string(), self.convert_value(value, key.span().start))
        };
        DocumentTable(entries.into_iter().map(convert).collect())
    }

    /// Converts a value whose key, or else the value itself, is at this byte offset.
    fn convert_value(&mut self, value: &Spanned<DeValue<'_>>, offset: usize) -> DocumentValue {
        let written = self.text.get(value.span()).unwrap_or_default();
        let content = match value.get_ref() {
            DeValue::Array(list) => {
                let elements = list
                    .iter()
                    .map(|element| self.convert_value(element, element.span().start));
                ValueContent::List(elements.collect())
            }
            DeValue::Table(table) => ValueContent::Table(self.convert_table(table)),
            _ if self.has_errors && self.is_invalid_value(&value.span()) => {
                self.invalid_values.push(value.span());
                ValueContent::Invalid(written.trim_end().to_owned())
            }
            DeValue::String(text) => ValueContent::Text(text.to_string()),
            // A number with more digits than fit is above every range.
            DeValue::Integer(number) => {
                ValueContent::Integer(i128::from_str_radix(number.as_str(), number.radix()).unwrap_or(i128::MAX))
            }
            DeValue::Float(number) => ValueContent::Float(number.as_str().parse().unwrap_or(f64::NAN)),
            DeValue::Boolean(value) => ValueContent::Boolean(*value),
            DeValue::Datetime(_) => ValueContent::Invalid(written.to_owned()),
        };

        content.at(&self.origin(offset))
    }

    /// Returns true if a single value is in its right place, and has an error that affects nothing else.
    fn is_invalid_value(&self, span: &Range<usize>) -> bool {
        let Some(before) = self.text.get(..span.start) else {
            return false;
        };
        let Some(written) = self.text.get(span.clone()) else {
            return false;
        };

        before.trim_end_matches([' ', '\t']).ends_with('=')
            && !written.contains(|character| character == '\n' || name_lookalike(character).is_some())
            && DeValue::parse(written).is_err()
    }

    fn is_in_invalid_value(&self, at: usize) -> bool {
        let next = self.invalid_values.partition_point(|span| span.start <= at);
        self.invalid_values[..next].last().is_some_and(|span| at <= span.end)
    }

    /// Explains the syntax error at a byte offset, for which the parser has this message.
    fn explain(&self, offset: usize, message: &str) -> DocumentFault {
        let lines: Vec<&str> = self.text.split('\n').take(self.line_number(offset)).collect();
        let line = InvalidLine::from_last(&lines);
        let (why, hint) = line.explain(message);

        // Inside a multi-line string, even a line that looks like `key = ...` is part of a value, which may be secret.
        let may_be_in_multiline_string = lines.iter().any(|text| text.contains("\"\"\"") || text.contains("'''"));
        let excerpt = if may_be_in_multiline_string {
            None
        } else {
            line.excerpt()
        };

        let column = format!("an error in column {}", self.column_number(offset));
        let found = match excerpt {
            Some(excerpt) => format!("{excerpt}, with {column}"),
            None => column,
        };
        DocumentFault::new(self.origin(offset), "", why)
            .with_found(found)
            .with_hint(hint)
    }

    /// Returns the column of a byte offset, in characters and counted from 1.
    fn column_number(&self, offset: usize) -> usize {
        let before = self.text.get(..offset).unwrap_or_default();
        let line_start = before.rsplit('\n').next().unwrap_or_default();
        line_start.chars().count() + 1
    }
}

/// A line with a syntax error.
struct InvalidLine<'t> {
    /// Name of the section that contains the line.
    section: &'t str,
    text: &'t str,
    first_word: &'t str,
    /// True if `=` follows the first word.
    is_assignment: bool,
}

impl<'t> InvalidLine<'t> {
    /// Describes the last of `lines`, which begin at the top of the file.
    fn from_last(lines: &[&'t str]) -> Self {
        let text = lines
            .last()
            .copied()
            .unwrap_or_default()
            .trim_matches([' ', '\t', '\r']);
        let first_word = text.split([' ', '\t', '=', ':', ';']).next().unwrap_or_default();
        Self {
            section: last_section_name(lines),
            text,
            first_word,
            is_assignment: text[first_word.len()..].trim_start().starts_with('='),
        }
    }

    /// Returns the message for users and the hint.
    fn explain(&self, parser_message: &str) -> (String, String) {
        let code = self.text.split('#').next().unwrap_or_default();
        if let Some((why, hint)) = code.chars().find_map(name_lookalike) {
            return (why, hint.to_owned());
        }
        if !self.is_assignment
            && let Some(advice) = find_advice(self.section, self.first_word)
        {
            // The line is a directive of another program, such as nginx.
            return ("this line is not TOML, which has key = value".to_owned(), advice);
        }

        let (why, hint) = explain_message(parser_message, self.text);
        (why.to_owned(), hint.to_owned())
    }

    /// Returns the part that a message may show: only the name of a section, key or directive, because any value may be
    /// a secret.
    fn excerpt(&self) -> Option<String> {
        let is_name = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "[]._- ".contains(c));
        if self.text.starts_with('[') && is_name(self.text) {
            Some(shorten(self.text))
        } else if is_name(self.first_word) && self.is_assignment {
            Some(format!("{} = ...", shorten(self.first_word)))
        } else if find_advice(self.section, self.first_word).is_some() {
            Some(format!("{} ...", self.first_word))
        } else {
            None
        }
    }
}

/// Returns the message and the hint for a character that editors put in place of a space or a quote.
fn name_lookalike(character: char) -> Option<(String, &'static str)> {
    let (name, hint) = match character {
        '\u{2018}'..='\u{201e}' => ("a curly quote", "type straight quotes (\") in place of all curly ones"),
        '\u{a0}' | '\u{202f}' => ("a non-breaking space", "type normal spaces in place of all of these"),
        _ if is_false_space(character) || character == '\0' => ("an invisible character", "delete it"),
        _ => return None,
    };
    Some((
        format!("the line contains {name} (U+{:04X})", u32::from(character)),
        hint,
    ))
}

/// Returns the name in the last section header of these lines, or an empty text if there is no header.
fn last_section_name<'t>(lines: &[&'t str]) -> &'t str {
    lines
        .iter()
        .filter_map(|&line| line.trim_start().strip_prefix('['))
        .filter_map(|header| header.split(']').next())
        .map(|name| name.trim_matches(['[', ' ', '"', '\'']))
        .rfind(|name| name.starts_with(char::is_alphabetic))
        .unwrap_or_default()
}

/// Returns the message for users and the hint, for an error of the parser in this line.
fn explain_message<'m>(message: &'m str, line: &str) -> (&'m str, &'static str) {
    let has = |parts: &[&str]| parts.iter().any(|part| message.contains(part));

    if has(&["carriage return"]) {
        (
            "the lines end as on old Macs, with a carriage return",
            "save the file with Unix line ends (LF)",
        )
    } else if has(&["duplicate key", "cannot extend"]) && line.starts_with('[') {
        (
            "this section is in the file twice",
            "write it once; each element of a list begins with [[name]], in two brackets, above the sections inside it",
        )
    } else if has(&["duplicate key", "cannot extend"]) {
        (
            "this key is set twice in its section",
            "remove one of the two lines, or begin another element with its [[name]]",
        )
    } else if line.starts_with([';', '/']) || line.contains(" //") {
        ("a comment begins with #", "write # in place of the other sign")
    } else if has(&["must be quoted", "opening quote", "invalid float", "invalid integer"]) && !line.starts_with('[') {
        ("text must be in quotes", "write each text in quotes: [\"a\", \"b\"]")
    } else if has(&["inline table", "between key-value"]) {
        (
            message,
            "a table is written { a = 1, b = 2 }; look for a missing comma or }, here or above",
        )
    } else if has(&["array"]) && !has(&["array table"]) {
        (
            message,
            "a list is written [\"a\", \"b\"]; check its quotes, commas and ], here or above",
        )
    } else if has(&["string"]) {
        (
            message,
            "end the text with the quotes with which it begins; write \\\\ for a backslash",
        )
    } else if line.starts_with('[') {
        (
            "this is not the header of a section",
            "write [name], or [[name]] for an element of a list, and its keys below it",
        )
    } else if has(&["unexpected key or value"]) && line.contains('=') {
        (
            "there is something after the value",
            "end the line after the value; several values are written [\"a\", \"b\"]",
        )
    } else {
        (
            "it is neither a [section] nor a setting",
            "write key = value, put # before a comment, or remove the line",
        )
    }
}
