//! The shared settings of the catalog, which lie below the file of each machine.
//!
//! `keys.rs` checks them as far as that is possible without a machine. `item.rs` merges one of them with a machine's
//! own keys, and reads it like a section of its file. `own_items.rs` keeps those keys when the file is read.

mod item;
mod keys;
mod own_items;

pub(crate) use item::{ItemSettings, MergedItem, read_merged_item};
pub(super) use keys::report_invalid_keys;
pub(crate) use keys::{check_shared_keys, read_shared_items};
pub(super) use own_items::{take_own_items, warn_of_ignored_items};
