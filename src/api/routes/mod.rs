//! Routes: their page.

pub(crate) mod page;
