//! The text that people wrote for the catalog.
//!
//! `show.rs` returns it, and `edit.rs` changes it. `plan.rs` decides what an edit results in, with the
//! changes that were made through the API, and `conflict.rs` names the authors of conflicts. `store.rs` prepares the
//! text of a write.

mod conflict;
mod edit;
mod plan;
#[cfg(test)]
mod renaming_tests;
#[cfg(test)]
#[cfg(feature = "dashboard")]
mod series_tests;
mod show;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use self::conflict::EditConflict;
pub(crate) use self::edit::{EditResponse, EditText};
pub(crate) use self::show::{GetText, TextResponse};
pub(super) use self::store::PreparedText;
