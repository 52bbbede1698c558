//! Errors and warnings about settings, and the texts that they show.

use std::fmt;

use serde::Serialize;

use super::document::ValueContent;
use super::origin::ValueOrigin;

/// Maximum number of errors that are listed, and of warnings. Further ones are only counted.
pub const FAULTS_MAX: usize = 1_000;
/// Text that is shown in place of a secret.
pub const NOT_SHOWN: &str = "(not shown)";

/// Reason why a value is rejected, with an optional hint.
#[derive(Debug)]
pub struct ValueError {
    /// Reason why the value is rejected.
    pub why: String,
    /// Hint that says how to correct the value.
    pub hint: Option<String>,
}

impl ValueError {
    /// Creates the error for an invalid value, without a hint.
    pub fn new(why: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            hint: None,
        }
    }

    /// Adds a hint to the error.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Creates the error for a value that has the wrong type: `found` instead of `expected`.
    pub fn wrong_type(found: &ValueContent, expected: &str) -> Self {
        let hint = match found {
            ValueContent::Null => Some("leave the key out"),
            ValueContent::List(list) if list.len() == 1 => Some("write it without brackets"),
            ValueContent::Invalid(_) if expected == "a string" => Some("write it in quotes"),
            _ => None,
        };
        Self {
            why: format!("it is {}, not {expected}", found.type_name()),
            hint: hint.map(str::to_owned),
        }
    }
}

/// An error in a document that a user wrote, such as the settings file.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct DocumentFault {
    /// Place of the error, such as a line of the settings file or an environment variable.
    pub origin: ValueOrigin,
    /// Full name of the faulty key: `upstream.idle_timeout`, `pool "web" node "web-1" weight`. Empty if the error
    /// concerns no key.
    pub key: String,
    /// The faulty text, shortened.
    pub found: Option<String>,
    /// Reason why the value is rejected.
    pub wrong: String,
    /// Values that the key allows, as text for users.
    pub allowed: Option<String>,
    /// Hint that says how to correct the error.
    pub hint: Option<String>,
}

impl DocumentFault {
    /// Creates an error in a document, with its reason and without a hint.
    pub fn new(origin: ValueOrigin, key: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            origin,
            key: key.into(),
            found: None,
            wrong: message.into(),
            allowed: None,
            hint: None,
        }
    }

    /// Adds the faulty text to the error.
    pub fn with_found(mut self, found: impl Into<String>) -> Self {
        self.found = Some(escape(&found.into()));
        self
    }

    /// Adds the description of the allowed values to the error.
    pub fn with_allowed(mut self, allowed: impl Into<String>) -> Self {
        self.allowed = Some(allowed.into());
        self
    }

    /// Adds a suggested correction to the error.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl fmt::Display for DocumentFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.origin)?;
        // Do not repeat the key if the origin is the variable of the same name.
        if !self.key.is_empty() && !matches!(&self.origin, ValueOrigin::Environment { name } if *name == self.key) {
            write!(f, ": {}", self.key)?;
        }

        let lines = [
            ("found:  ", self.found.as_deref()),
            ("wrong:  ", Some(self.wrong.as_str())),
            ("allowed:", self.allowed.as_deref()),
            ("hint:   ", self.hint.as_deref()),
        ];
        for (label, text) in lines {
            if let Some(text) = text {
                write!(f, "\n    {label} {text}")?;
            }
        }
        Ok(())
    }
}

/// All errors in a document, in the order of the file, followed by those in environment variables and in flags.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
pub struct DocumentError {
    /// The listed errors, at most [`FAULTS_MAX`].
    pub faults: Vec<DocumentFault>,
    /// Number of errors that are not listed.
    pub unlisted: usize,
    /// True if the syntax of the document is invalid, so that only the syntax was checked.
    pub shape_only: bool,
}

impl DocumentError {
    /// Adds an error in the document. Errors beyond [`FAULTS_MAX`] are only counted.
    pub fn push(&mut self, fault: DocumentFault) {
        if self.faults.len() < FAULTS_MAX {
            self.faults.push(fault);
        } else {
            self.unlisted += 1;
        }
    }

    /// Returns the number of errors, including those that are not listed.
    pub fn count(&self) -> usize {
        self.faults.len() + self.unlisted
    }

    /// Sorts the errors by their place in the file. Errors in environment variables and flags come last.
    pub fn sort_by_origin(mut self) -> Self {
        self.faults.sort_by_key(|fault| match &fault.origin {
            ValueOrigin::File { line, .. } => (0, *line),
            ValueOrigin::Default | ValueOrigin::Machine | ValueOrigin::Catalog => (1, 0),
            ValueOrigin::Environment { .. } => (2, 0),
            ValueOrigin::Flag { .. } => (3, 0),
        });
        self
    }
}

/// Prints each error in a document as a block of its own, followed by the total.
impl fmt::Display for DocumentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for fault in &self.faults {
            write!(f, "{fault}\n\n")?;
        }
        if self.unlisted > 0 {
            write!(f, "{} more are not listed.\n\n", self.unlisted)?;
        }

        match self.count() {
            1 => f.write_str("1 error")?,
            count => write!(f, "{count} errors")?,
        }
        if self.shape_only {
            f.write_str("; the rest of the file is checked once the syntax is correct")?;
        }
        Ok(())
    }
}

impl std::error::Error for DocumentError {}

impl From<DocumentFault> for DocumentError {
    fn from(fault: DocumentFault) -> Self {
        Self {
            faults: vec![fault],
            ..Self::default()
        }
    }
}

/// A setting that is allowed but probably a mistake.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Warning {
    /// Place of the setting, such as a line of the settings file or an environment variable.
    pub origin: ValueOrigin,
    /// Full name of the key. Empty if the warning concerns the settings as a whole.
    pub key: String,
    /// Description of the problem and its consequences.
    pub message: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.origin, self.key.is_empty()) {
            (ValueOrigin::Default | ValueOrigin::Machine, true) => f.write_str(&self.message),
            (ValueOrigin::Default | ValueOrigin::Machine, false) => write!(f, "{}: {}", self.key, self.message),
            (origin, true) => write!(f, "{origin}: {}", self.message),
            (origin, false) => write!(f, "{origin}: {}: {}", self.key, self.message),
        }
    }
}

/// Returns true for characters that look like a space or like nothing, and are not allowed between values.
pub(super) fn is_false_space(character: char) -> bool {
    let is_invisible = matches!(character, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
    is_invisible || (character.is_whitespace() && !character.is_ascii())
}

/// Shortens a text to a single line for a message. Characters that cannot be seen are escaped.
pub fn shorten(text: &str) -> String {
    const SHOWN_CHARS_MAX: usize = 60;
    let shown: String = text
        .chars()
        .take_while(|character| *character != '\n')
        .take(SHOWN_CHARS_MAX)
        .collect();
    escape(&shown.replace('\t', " ")) + if shown.len() < text.len() { " ..." } else { "" }
}

/// Escapes the characters of a text that cannot be seen, or that control a terminal.
pub(super) fn escape(text: &str) -> String {
    let is_hidden = |character: char| character.is_control() || is_false_space(character);
    text.chars()
        .map(|c| {
            if is_hidden(c) {
                c.escape_default().to_string()
            } else {
                c.to_string()
            }
        })
        .collect()
}
