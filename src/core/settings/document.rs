//! A document as a tree of values, each with its origin, and its conversion from and to JSON.

use std::fmt;

use serde_json::{Map, Value};

use super::error::{DocumentError, DocumentFault};
use super::origin::ValueOrigin;

/// A value in a document, with its origin.
#[derive(Clone, Debug)]
pub struct DocumentValue {
    /// The value itself.
    pub content: ValueContent,
    /// Place of the value, such as a line of the settings file.
    pub origin: ValueOrigin,
}

/// The content of a value in a document.
#[derive(Clone, Debug)]
pub enum ValueContent {
    /// A text in quotes.
    Text(String),
    /// A whole number.
    Integer(i128),
    /// A number with a fraction.
    Float(f64),
    /// `true` or `false`.
    Boolean(bool),
    /// The `null` of JSON.
    Null,
    /// A list.
    List(Vec<DocumentValue>),
    /// A table.
    Table(DocumentTable),
    /// The value of an environment variable or a flag, which has no type of its own. The key decides how to parse it.
    Word(String),
    /// A text without quotes, or a date, as it is written. No setting accepts it.
    Invalid(String),
}

/// A table in a document: keys and their values, in the order of the file. A key is there twice if an environment
/// variable or a flag overrides it. Both values must be valid, and the last one counts.
#[derive(Clone, Debug, Default)]
pub struct DocumentTable(pub Vec<(String, DocumentValue)>);

impl ValueContent {
    /// Returns the value with an origin.
    pub fn at(self, origin: &ValueOrigin) -> DocumentValue {
        DocumentValue {
            content: self,
            origin: origin.clone(),
        }
    }

    /// Returns the name of this type of value, for messages.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Text(_) | Self::Word(_) => "a string",
            Self::Integer(_) => "a whole number",
            Self::Float(_) => "a number with a fraction",
            Self::Boolean(_) => "a boolean",
            Self::Null => "null",
            Self::List(_) => "a list",
            Self::Table(_) => "a table",
            Self::Invalid(_) => "a string without quotes",
        }
    }

    /// Returns the value if it is a text, with or without quotes.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Word(text) | Self::Invalid(text) => Some(text),
            _ => None,
        }
    }

    /// Converts a JSON value. All of its parts get the same origin.
    pub fn from_json(value: &Value, origin: &ValueOrigin) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Boolean(*value),
            Value::Number(number) => number
                .as_i128()
                .map_or_else(|| Self::Float(number.as_f64().unwrap_or(f64::NAN)), Self::Integer),
            Value::String(text) => Self::Text(text.clone()),
            Value::Array(list) => Self::List(
                list.iter()
                    .map(|element| Self::from_json(element, origin).at(origin))
                    .collect(),
            ),
            Value::Object(object) => Self::Table(DocumentTable::from_json(object, origin)),
        }
    }
}

/// Formats a value for messages. The keys of a table are left out, because one of them may be a secret.
impl fmt::Display for ValueContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Number of elements of a list that are shown. Messages have no room for more.
        const SHOWN_MAX: usize = 30;

        match self {
            Self::Text(text) => write!(f, "\"{text}\""),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Float(number) => write!(f, "{number:?}"),
            Self::Boolean(value) => write!(f, "{value}"),
            Self::Null => f.write_str("null"),
            Self::List(list) => {
                let shown: Vec<String> = list
                    .iter()
                    .take(SHOWN_MAX)
                    .map(|element| element.content.to_string())
                    .collect();
                write!(f, "[{}]", shown.join(", "))
            }
            Self::Table(_) => f.write_str("{ ... }"),
            Self::Word(text) | Self::Invalid(text) => f.write_str(text),
        }
    }
}

impl DocumentValue {
    /// Converts the value to JSON. Fails if a part of it is not valid TOML.
    pub fn to_json(&self) -> Result<Value, DocumentError> {
        Ok(match &self.content {
            ValueContent::Text(text) => text.as_str().into(),
            ValueContent::Word(word) => word_to_json(word),
            ValueContent::Integer(number) => serde_json::Number::from_i128(*number).map_or(Value::Null, Value::Number),
            ValueContent::Float(number) => (*number).into(),
            ValueContent::Boolean(value) => (*value).into(),
            ValueContent::Null => Value::Null,
            ValueContent::List(list) => list.iter().map(Self::to_json).collect::<Result<_, _>>()?,
            ValueContent::Table(table) => {
                let entries = table.0.iter().map(|(key, value)| Ok((key.clone(), value.to_json()?)));
                Value::Object(entries.collect::<Result<_, DocumentError>>()?)
            }
            ValueContent::Invalid(_) => {
                let fault = DocumentFault::new(self.origin.clone(), "", "a value in this line is not valid TOML");
                return Err(fault.with_hint("write texts and durations in quotes: \"5s\"").into());
            }
        })
    }

    /// Returns the elements of a list, or else the value itself.
    pub fn elements(&self) -> &[Self] {
        if let ValueContent::List(list) = &self.content {
            list
        } else {
            std::slice::from_ref(self)
        }
    }

    /// Returns the value if it is a table.
    pub fn as_table(&self) -> Option<&DocumentTable> {
        if let ValueContent::Table(table) = &self.content {
            Some(table)
        } else {
            None
        }
    }

    /// Returns the value if it is a table, or the tables in it if it is a list.
    fn tables_mut(&mut self) -> Vec<&mut DocumentTable> {
        match &mut self.content {
            ValueContent::Table(table) => vec![table],
            ValueContent::List(list) => list.iter_mut().flat_map(Self::tables_mut).collect(),
            _ => Vec::new(),
        }
    }
}

/// Converts a value without quotes to a boolean or a number if it is one, and otherwise to a string.
fn word_to_json(word: &str) -> Value {
    if let Ok(value @ (Value::Bool(_) | Value::Number(_))) = serde_json::from_str::<Value>(word) {
        return value;
    }

    // JSON does not allow numbers such as `+1`, `007` and `.5`.
    if let Ok(number) = word.parse::<u64>() {
        number.into()
    } else if let Ok(number) = word.parse::<f64>() {
        number.into()
    } else {
        word.into()
    }
}

impl DocumentTable {
    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> Option<&DocumentValue> {
        self.0
            .iter()
            .rev()
            .find(|(name, _)| name == key)
            .map(|(_, value)| value)
    }

    /// Returns the value of a key, to change it.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut DocumentValue> {
        self.0
            .iter_mut()
            .rev()
            .find(|(name, _)| name == key)
            .map(|(_, value)| value)
    }

    /// Returns the value of a key if it is a text.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.get(key)?.content.as_text()
    }

    /// Returns the table under a key, or the tables of the list under it.
    pub fn tables_mut(&mut self, key: &str) -> Vec<&mut Self> {
        self.get_mut(key).map(DocumentValue::tables_mut).unwrap_or_default()
    }

    /// Returns the tables at the end of a path of keys. Missing ones are created, with this origin.
    pub fn tables_at(&mut self, path: &[&str], origin: &ValueOrigin) -> Vec<&mut Self> {
        let Some((key, rest)) = path.split_first() else {
            return vec![self];
        };
        if self.get(key).is_none() {
            self.set(key, ValueContent::Table(Self::default()).at(origin));
        }
        self.tables_mut(key)
            .into_iter()
            .flat_map(|table| table.tables_at(rest, origin))
            .collect()
    }

    /// Adds a key, or overrides its value.
    pub fn set(&mut self, key: &str, value: DocumentValue) {
        self.0.push((key.to_owned(), value));
    }

    /// Converts a JSON object. The order in which its keys were written is not known.
    pub fn from_json(object: &Map<String, Value>, origin: &ValueOrigin) -> Self {
        let entries = object
            .iter()
            .map(|(key, value)| (key.clone(), ValueContent::from_json(value, origin).at(origin)));
        Self(entries.collect())
    }
}

impl<'k> FromIterator<(&'k str, DocumentValue)> for DocumentTable {
    fn from_iter<I: IntoIterator<Item = (&'k str, DocumentValue)>>(entries: I) -> Self {
        Self(
            entries
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value))
                .collect(),
        )
    }
}

impl From<&str> for ValueContent {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<i32> for ValueContent {
    fn from(number: i32) -> Self {
        Self::Integer(number.into())
    }
}

impl From<bool> for ValueContent {
    fn from(value: bool) -> Self {
        Self::Boolean(value)
    }
}

impl<T: Into<Self>, const N: usize> From<[T; N]> for ValueContent {
    fn from(list: [T; N]) -> Self {
        Self::List(list.map(|element| element.into().at(&ValueOrigin::Default)).into())
    }
}
