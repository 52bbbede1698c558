//! Finds the routes of one kind that a host has, whatever the path of a request is.

use std::sync::Arc;

use super::{HostIndex, HostIndexBuilder, RouteEntry, Table};
use crate::model::Route;

/// Some routes of a table, by their hosts alone.
#[derive(Debug, Default)]
pub(in crate::route) struct HostRoutes(HostIndex);

impl HostRoutes {
    pub(in crate::route) fn new(entries: &[Arc<RouteEntry>], is_wanted: impl Fn(&Route) -> bool) -> Self {
        let mut index = HostIndexBuilder::default();
        for entry in entries.iter().filter(|entry| is_wanted(&entry.route)) {
            index.add(&entry.route.when.hosts, &[], entry.position);
        }
        Self(index.build())
    }

    /// Returns the routes that may match requests for a host, in order. Their other conditions are not checked.
    pub(in crate::route) fn find<'t>(
        &'t self,
        table: &'t Table,
        host: &[u8],
    ) -> impl Iterator<Item = &'t Route> + use<'t> {
        self.find_positions(host).map(move |position| table.route_at(position))
    }

    pub(in crate::route) fn find_positions(&self, host: &[u8]) -> impl Iterator<Item = u32> + use<'_> {
        let mut lists = self.0.find_candidates(host, b"/");
        std::iter::from_fn(move || lists.next())
    }
}
