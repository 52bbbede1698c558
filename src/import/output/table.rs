//! Tables of settings, and their text in TOML.

use std::fmt::{self, Write};
use std::time::Duration;

/// Length from which on a value is spread over several lines.
const LINE_LENGTH_MAX: usize = 120;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Text(String),
    Number(u64),
    Bool(bool),
    List(Vec<Value>),
    Table(TomlTable),
}

/// Keys with their values, in the order in which they are written.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct TomlTable(pub(crate) Vec<(String, Value)>);

impl Value {
    /// Returns a single value as it is, and several as a list.
    pub(crate) fn one_or_more(mut values: Vec<Self>) -> Self {
        if values.len() == 1 {
            values.remove(0)
        } else {
            Self::List(values)
        }
    }

    /// Returns a size in the largest unit that needs no fraction.
    pub(crate) fn size(bytes: u64) -> Self {
        let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
        match units.iter().find(|(_, size)| bytes > 0 && bytes.is_multiple_of(*size)) {
            Some((unit, size)) => Self::Text(format!("{}{unit}", bytes / size)),
            None => Self::Number(bytes),
        }
    }

    /// Returns a time in the largest unit that needs no fraction, at least 10 ms and at most `max`.
    pub(crate) fn time(time: Duration, max: Duration) -> Self {
        let ms = time.clamp(Duration::from_millis(10), max).as_millis();
        let units = [("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
        let (unit, size) = units
            .into_iter()
            .find(|(_, size)| ms.is_multiple_of(*size))
            .unwrap_or(("ms", 1));
        Self::Text(format!("{}{unit}", ms / size))
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_table(&self) -> Option<&TomlTable> {
        if let Self::Table(table) = self {
            Some(table)
        } else {
            None
        }
    }

    pub(crate) fn as_list(&self) -> &[Self] {
        if let Self::List(list) = self {
            list
        } else {
            std::slice::from_ref(self)
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<u16> for Value {
    fn from(number: u16) -> Self {
        Self::Number(number.into())
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<TomlTable> for Value {
    fn from(table: TomlTable) -> Self {
        Self::Table(table)
    }
}

impl<T: Into<Self>> From<Vec<T>> for Value {
    fn from(list: Vec<T>) -> Self {
        Self::List(list.into_iter().map(Into::into).collect())
    }
}

impl TomlTable {
    /// Creates a table with one key.
    pub(crate) fn with_key(key: &str, value: impl Into<Value>) -> Self {
        Self::default().with(key, value)
    }

    pub(crate) fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.set(key, value);
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        self.0.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_text()
    }

    pub(crate) fn table(&self, key: &str) -> Option<&Self> {
        self.get(key)?.as_table()
    }

    pub(crate) fn set(&mut self, key: &str, value: impl Into<Value>) {
        match self.0.iter_mut().find(|(name, _)| name == key) {
            Some((_, known)) => *known = value.into(),
            None => self.0.push((key.to_owned(), value.into())),
        }
    }

    /// Sets all keys of another table.
    pub(crate) fn extend(&mut self, other: Self) {
        for (key, value) in other.0 {
            self.set(&key, value);
        }
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<Value> {
        let position = self.0.iter().position(|(name, _)| name == key)?;
        Some(self.0.remove(position).1)
    }

    /// Appends the table as a section with this header.
    pub(crate) fn write_section(&self, header: &str, out: &mut String) {
        *out += &format!("{header}\n");
        for (key, value) in &self.0 {
            write_line(&format_key(key), value, out);
        }
        out.push('\n');
    }
}

/// Appends `key = value`, in several lines if that is easier to read.
fn write_line(key: &str, value: &Value, out: &mut String) {
    let line = format!("{key} = {value}\n");
    let is_long = line.len() > LINE_LENGTH_MAX;

    match value {
        Value::Table(table) if !table.is_empty() && (is_long || matches!(key, "when" | "then")) => {
            for (inner_key, inner_value) in &table.0 {
                write_line(&format!("{key}.{}", format_key(inner_key)), inner_value, out);
            }
        }
        Value::List(list) if is_long => {
            *out += &format!("{key} = [\n");
            for element in list {
                *out += &format!("  {element},\n");
            }
            *out += "]\n";
        }
        _ => *out += &line,
    }
}

fn format_key(key: &str) -> String {
    let is_bare = !key.is_empty()
        && key
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_bare {
        key.to_owned()
    } else {
        Value::from(key).to_string()
    }
}

/// Appends a comment. Control characters in the text cannot end it.
pub(crate) fn write_comment(text: &str, out: &mut String) {
    *out += &format!("# {}\n", text.replace(char::is_control, " "));
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => write_text(text, f),
            Self::Number(number) => number.fmt(f),
            Self::Bool(value) => value.fmt(f),
            Self::List(list) => {
                let elements: Vec<String> = list.iter().map(ToString::to_string).collect();
                write!(f, "[{}]", elements.join(", "))
            }
            Self::Table(table) if table.is_empty() => f.write_str("{}"),
            Self::Table(table) => {
                let entries = table
                    .0
                    .iter()
                    .map(|(key, value)| format!("{} = {value}", format_key(key)));
                write!(f, "{{ {} }}", entries.collect::<Vec<_>>().join(", "))
            }
        }
    }
}

fn write_text(text: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let needs_escapes = text.contains(['\\', '"']);
    if needs_escapes && !text.contains(|character: char| character == '\'' || character.is_control()) {
        return write!(f, "'{text}'");
    }

    f.write_char('"')?;
    for character in text.chars() {
        match character {
            '"' | '\\' => write!(f, "\\{character}")?,
            '\n' => f.write_str("\\n")?,
            '\r' => f.write_str("\\r")?,
            _ if character.is_control() => write!(f, "\\u{:04X}", u32::from(character))?,
            _ => f.write_char(character)?,
        }
    }
    f.write_char('"')
}
