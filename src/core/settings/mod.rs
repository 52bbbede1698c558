//! Declaration and reading of settings, for the settings file (TOML) and the catalog (JSON).
//!
//! A [`section!`] declares a struct together with its keys: for each one the field, its type and range, the default,
//! and the text of the reference. The sections are beside the code that uses them, such as `model/pool.rs`.
//!
//! A document is a tree of values, each with its origin. Environment variables, flags and short forms are edits of this
//! tree, so sections know nothing of them. One pass reads all keys, and collects the errors. The checks of a section
//! run only if all of its keys are valid, so that no error is the consequence of another.

mod document;
mod error;
mod key;
mod level;
mod names;
mod nearest;
mod origin;
mod other_programs;
mod parse;
mod quantity;
mod reader;
mod section_reader;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod value;

pub use document::{DocumentTable, DocumentValue, ValueContent};
pub use error::{DocumentError, DocumentFault, FAULTS_MAX, NOT_SHOWN, ValueError, Warning, shorten};
pub use key::{Declaration, Field, SettingType, is_one_of, section};
pub use level::{CatalogLevel, KeyLevels};
pub use names::Reference;
pub use nearest::find_nearest;
pub use origin::ValueOrigin;
pub use parse::parse_toml;
pub use quantity::{BYTES, DurationRange, duration, parse_duration};
pub use reader::{
    DocumentReader, KeyDescription, PermittedFolders, SectionDescription, Setting, UnknownKeys, defaults, describe,
};
pub use section_reader::SectionReader;
pub use table::{Switch, inline, list, list_or_one, long_list, one_or_more, optional_table, switched_table, table};
pub use text::{
    ABSOLUTE_FOLDER, FILE, FOLDER, Text, TextTable, check_length, check_printable, parse_secret, parse_text, quote,
};
pub use value::{
    Bool, Choice, Custom, Decimal, ListOf, Never, OneOf, OneOrMore, Positive, format_entries, integer, parse_entries,
};
