//! Setting types for texts, paths and tables of texts, and the checks that many texts share.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use serde_json::{Value, json};

use super::document::ValueContent;
use super::error::{NOT_SHOWN, ValueError};
use super::key::SettingType;
use super::value::{format_entries, parse_entries};

/// Setting type for texts. The function `parse` decides which ones are allowed.
pub struct Text<T> {
    /// Values that the setting allows, as text for users.
    pub allowed: &'static str,
    /// Parses the text of a setting.
    pub parse: fn(&str) -> Result<T, ValueError>,
    /// Formats a value for people.
    pub show: fn(&T) -> String,
    /// Returns true if a text must not be shown.
    is_secret: fn(&str) -> bool,
    accepts_numbers: bool,
    is_file: bool,
}

impl<T> Text<T> {
    /// Creates a setting type for texts.
    pub const fn new(allowed: &'static str, parse: fn(&str) -> Result<T, ValueError>, show: fn(&T) -> String) -> Self {
        Self {
            allowed,
            parse,
            show,
            is_secret: |_| false,
            accepts_numbers: false,
            is_file: false,
        }
    }

    /// Creates a setting type for a Rust type that parses and prints itself.
    pub const fn parsed(allowed: &'static str) -> Self
    where
        T: FromStr<Err: Display> + Display,
    {
        Self::new(allowed, parse_text, quote)
    }

    /// Creates a setting type for secrets, which are never shown.
    pub const fn secret(allowed: &'static str, parse: fn(&str) -> Result<T, ValueError>) -> Self {
        Self::new(allowed, parse, |_| NOT_SHOWN.to_owned()).hiding(|_| true)
    }

    /// Keeps the texts for which `is_secret` is true out of messages. Users may write a secret where none is expected.
    pub const fn hiding(mut self, is_secret: fn(&str) -> bool) -> Self {
        self.is_secret = is_secret;
        self
    }

    /// Accepts a whole number without quotes as a text too.
    pub const fn or_number(mut self) -> Self {
        self.accepts_numbers = true;
        self
    }
}

impl<T: 'static> SettingType for Text<T> {
    type Out = T;

    fn json_schema(&self) -> Value {
        json!({ "type": if self.accepts_numbers { json!(["string", "integer"]) } else { json!("string") } })
    }

    fn allowed(&self) -> String {
        self.allowed.to_owned()
    }

    fn parse_value(&self, content: &ValueContent) -> Result<T, ValueError> {
        match content {
            ValueContent::Text(text) | ValueContent::Word(text) => (self.parse)(text),
            ValueContent::Integer(number) if self.accepts_numbers => (self.parse)(&number.to_string()),
            ValueContent::Integer(number) => {
                let in_quotes = (self.parse)(&number.to_string());
                let hint = in_quotes.map_or_else(|error| error.hint, |_| Some("write it in quotes".to_owned()));
                Err(ValueError {
                    hint,
                    ..ValueError::wrong_type(content, "a string")
                })
            }
            other => Err(ValueError::wrong_type(other, "a string")),
        }
    }

    fn format_value(&self, value: &T) -> String {
        (self.show)(value)
    }

    fn is_secret(&self, content: &ValueContent) -> bool {
        match content {
            ValueContent::List(list) => list.iter().any(|element| self.is_secret(&element.content)),
            content => (self.is_secret)(content.as_text().unwrap_or_default()),
        }
    }

    fn is_file(&self) -> bool {
        self.is_file
    }
}

/// Parses a text with the `FromStr` of its Rust type, and passes on the error message.
pub fn parse_text<T: FromStr<Err: Display>>(text: &str) -> Result<T, ValueError> {
    text.parse().map_err(|error: T::Err| ValueError::new(error.to_string()))
}

/// Formats a value in quotes.
pub fn quote(value: &impl Display) -> String {
    format!("\"{value}\"")
}

/// Returns the text if it has from `min` to `max` bytes. `min` is 0 or 1.
pub fn check_length(text: &str, min: usize, max: usize) -> Result<&str, ValueError> {
    match text.len() {
        length if length < min => Err(ValueError::new("it is empty")),
        length if length > max => Err(ValueError::new(format!("it is longer than {max} bytes"))),
        _ => Ok(text),
    }
}

/// Returns the text if it has from `min` to `max` bytes, and no control character.
pub fn check_printable(text: &str, min: usize, max: usize) -> Result<&str, ValueError> {
    if text.contains(char::is_control) {
        return Err(ValueError::new("it contains a control character"));
    }
    check_length(text, min, max)
}

/// Parses a secret in the catalog, of `min` to `max` bytes. Rejects the placeholder for a hidden one, because users who
/// write back a catalog that they have read would lose the secret.
pub fn parse_secret(text: &str, min: usize, max: usize) -> Result<Arc<[u8]>, ValueError> {
    if text == NOT_SHOWN {
        return Err(ValueError::new("this is the placeholder for a hidden secret")
            .with_hint("write the secret itself, or read the catalog as an admin"));
    }
    Ok(check_length(text, min, max)?.as_bytes().into())
}

/// Setting type for the path of a folder.
pub const FOLDER: Text<PathBuf> = Text::new("the path of a folder", parse_path, |path| quote(&path.display()));

/// Setting type for the absolute path of a folder.
pub const ABSOLUTE_FOLDER: Text<PathBuf> = Text::new(
    "the absolute path of a folder",
    |text| {
        if text.starts_with('/') {
            parse_path(text)
        } else {
            Err(ValueError::new("it does not begin with /"))
        }
    },
    FOLDER.show,
);

/// Setting type for the path of a file to read.
pub const FILE: Text<PathBuf> = Text {
    allowed: "the path of a file",
    parse: |text| match parse_path(text)? {
        path if path.starts_with("~") && !path.exists() => {
            Err(ValueError::new("only a shell replaces ~ by the home folder").with_hint("write the whole path"))
        }
        path => Ok(path),
    },
    is_file: true,
    ..FOLDER
};

fn parse_path(text: &str) -> Result<PathBuf, ValueError> {
    /// Maximum length of a path in Linux, in bytes (`PATH_MAX` without the final NUL).
    const PATH_BYTES_MAX: usize = 4_095;
    if text.contains('\0') {
        return Err(ValueError::new("it contains a NUL character"));
    }
    Ok(check_length(text, 1, PATH_BYTES_MAX)?.into())
}

/// Setting type for a table of texts under names that the user chooses. `T` is the type of names and texts.
pub struct TextTable<T> {
    example: &'static str,
    texts_max: usize,
    bytes_max: usize,
    is_secret: bool,
    text_type: PhantomData<T>,
}

impl<T> TextTable<T> {
    /// Creates the type for up to `texts_max` entries like `example`, with names and texts of up to `bytes_max` bytes.
    pub const fn new(example: &'static str, texts_max: usize, bytes_max: usize) -> Self {
        Self {
            example,
            texts_max,
            bytes_max,
            is_secret: false,
            text_type: PhantomData,
        }
    }

    /// Shows only the names, because the texts may be secrets.
    pub const fn secret(mut self) -> Self {
        self.is_secret = true;
        self
    }
}

impl<T: for<'t> From<&'t str> + AsRef<str> + Ord + 'static> SettingType for TextTable<T> {
    type Out = BTreeMap<T, T>;

    fn json_schema(&self) -> Value {
        json!({ "type": "object", "additionalProperties": { "type": "string" } })
    }

    fn allowed(&self) -> String {
        let Self {
            example,
            texts_max,
            bytes_max,
            ..
        } = self;
        format!(
            "a table of at most {texts_max} strings, {example}, each name and each string of at most {bytes_max} bytes"
        )
    }

    fn parse_value(&self, content: &ValueContent) -> Result<Self::Out, ValueError> {
        parse_entries(content, self.texts_max, |name, value| match value {
            ValueContent::Text(text) => Ok((
                check_printable(name, 1, self.bytes_max)?.into(),
                check_printable(text, 0, self.bytes_max)?.into(),
            )),
            other => Err(ValueError::wrong_type(other, "a string").with_hint("write it in quotes")),
        })
    }

    fn format_value(&self, texts: &Self::Out) -> String {
        format_entries(texts.iter().map(|(name, text)| {
            if self.is_secret {
                format!("{:?} = {NOT_SHOWN}", name.as_ref())
            } else {
                format!("{:?} = {:?}", name.as_ref(), text.as_ref())
            }
        }))
    }

    fn is_secret(&self, _: &ValueContent) -> bool {
        self.is_secret
    }
}
