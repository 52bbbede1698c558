//! The catalog as people wrote it, with its comments and short forms.
//!
//! `statements.rs` splits a text into headers, keys and comments, and `outline.rs` groups them into items. Neither
//! loses a byte, so the functions that extract, merge and edit leave all other lines as they are. Nothing here does
//! I/O, but the work grows with the text, so peers call it on a blocking thread.

#[cfg(feature = "dashboard")]
mod brackets;
mod extraction;
mod formatting;
mod implied_pools;
mod merging;
mod order;
mod outline;
#[cfg(feature = "dashboard")]
mod site_edit;
mod statements;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use evenkeel_core::settings::{DocumentError, DocumentFault, ValueOrigin, parse_toml};

pub(crate) use self::extraction::extract;
pub(crate) use self::formatting::{changed_lines, long_form};
pub(crate) use self::implied_pools::add_implied_pools;
pub(crate) use self::merging::{TextConflict, TextPlace, lines_at, merge};
#[cfg(feature = "dashboard")]
pub(crate) use self::site_edit::{KeyEdit, SiteEdit, edit_site, site_keys};
#[cfg(feature = "cli")]
pub(crate) use self::statements::with_complete_lines;
use super::catalog_part::{CATALOG, CatalogSections, LongFormCheck, expand_document};

/// Expands a text to its catalog, which may be empty. Anything that [`extract`] would leave out is an error. `name`
/// stands for the text in messages.
pub(crate) fn read(name: &str, text: &str) -> Result<CatalogSections, DocumentError> {
    read_with(name, text, LongFormCheck::Run)
}

/// Expands a text like [`read`], with or without the check of its pools and routes.
pub(crate) fn read_with(name: &str, text: &str, check: LongFormCheck) -> Result<CatalogSections, DocumentError> {
    let path: Arc<str> = Arc::from(name);
    let sections = expand_document(parse_toml(&path, text)?, text, check)?;

    if let Some((line, section)) = extraction::find_foreign_section(text) {
        let origin = ValueOrigin::File { path, line };
        let fault = DocumentFault::new(origin, section, "this section is not part of the catalog");
        let hint = format!("move it to evenkeel.toml of each peer, even if it is commented out; {CATALOG}");
        return Err(fault.with_hint(hint).into());
    }

    Ok(sections)
}
