//! The source of a setting's value: a default, a line of the settings file, the catalog, an environment variable or a
//! flag.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;

/// Source of a setting's value, from the weakest to the strongest: a later variant overrides an earlier one.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(tag = "from", rename_all = "snake_case")]
pub enum ValueOrigin {
    /// The default value that is built into the program.
    Default,
    /// A default taken from this machine, such as its host name or number of cores.
    Machine,
    /// The settings file.
    File {
        /// Path of the settings file, as the user wrote it.
        path: Arc<str>,
        /// Line number of the value, counted from 1. 0 means the file as a whole.
        line: u32,
    },
    /// The cluster's catalog, or a proposed change to it.
    Catalog,
    /// An environment variable.
    Environment {
        /// Name of the environment variable.
        name: String,
    },
    /// A command-line flag.
    Flag {
        /// Name of the flag, with its dashes.
        name: &'static str,
    },
}

impl ValueOrigin {
    /// Returns true if the value is written in a settings file or a catalog.
    pub fn is_document(&self) -> bool {
        matches!(self, Self::File { .. } | Self::Catalog)
    }
}

impl fmt::Display for ValueOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Machine => f.write_str("this machine"),
            Self::File { path, line: 0 } => f.write_str(path),
            Self::File { path, line } => write!(f, "{path} line {line}"),
            Self::Catalog => f.write_str("the catalog"),
            Self::Environment { name } => write!(f, "environment {name}"),
            Self::Flag { name } => write!(f, "flag {name}"),
        }
    }
}
