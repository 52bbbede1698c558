//! Finds the headers that an application trusts because a `check` sets them at some paths of its site.

use super::super::glob::matches_pattern;
use super::{RouteDecision, Table};
use crate::model::{ExternalAuth, FieldName, HostPattern, Route};

/// The headers that applications verify themselves, and that clients need at paths without the check.
const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// Returns the headers that the check of a route sets, and whose values an application cannot verify.
pub(super) fn checked_fields(route: &Route) -> impl Iterator<Item = &FieldName> {
    let copied = route.then.check.iter().flat_map(ExternalAuth::copied_fields);
    copied
        .map(|(name, _)| name)
        .filter(|name| !CREDENTIALS.contains(&name.as_str()))
}

impl Table {
    /// Returns the headers that a check sets at other paths of the request's site. The client must not send them.
    pub fn find_unchecked_fields(&self, decision: &RouteDecision, host: &[u8]) -> Vec<&FieldName> {
        if self.checked_fields.is_empty() {
            return Vec::new();
        }

        let site = decision.site().map(|(site, _)| site);
        let is_of_site = |route: &&Route| {
            let is_host = |pattern: &HostPattern| matches_pattern(pattern.as_str().as_bytes(), host, true);
            // A wildcard and the default site match the hosts of other sites too.
            let is_of_other_site = route.site.as_ref().zip(site).is_some_and(|(one, other)| one != other);
            !is_of_other_site && (route.when.hosts.is_empty() || route.when.hosts.iter().any(is_host))
        };

        let mut names: Vec<&FieldName> = if decision.is_second_way() {
            // It leads to the application of another site, which may be any.
            self.checked_fields.iter().collect()
        } else {
            let routes = self.with_checked_fields.find(self, host);
            routes.filter(is_of_site).flat_map(checked_fields).collect()
        };
        // A check of the request itself may read the client's value, and then replaces it.
        names.retain(|name| decision.routes().flat_map(checked_fields).all(|own| own != *name));
        names
    }
}
