//! The conditions of the routes that are made for a site.

use evenkeel_core::model::HostPattern;
use evenkeel_core::model::bounds::ROUTE_VALUES_MAX;
use evenkeel_core::settings::{DocumentValue, ValueOrigin};

use super::keys::Site;
use super::table_builder::TableBuilder;

/// The `when` of a route of a site.
pub(super) struct SiteConditions<'s> {
    pub(super) hosts: &'s [SiteHost],
    pub(super) path: PathCondition<'s>,
    /// Leaves out the requests over HTTPS.
    pub(super) only_http: bool,
    /// Paths that are left out, each with everything below it.
    pub(super) excluded_paths: Vec<&'s str>,
}

/// The paths that a route of a site matches.
#[derive(Clone, Copy)]
pub(super) enum PathCondition<'s> {
    Any,
    Exact(&'s str),
    /// A path with everything below it.
    Subtree(&'s str),
}

/// A host of a site.
pub(super) struct SiteHost {
    pattern: String,
    /// The hosts of other sites that this one would match as a wildcard.
    excluded: Vec<String>,
}

impl SiteConditions<'_> {
    /// Returns the conditions as they would be written in a file.
    pub(super) fn to_document(&self, origin: &ValueOrigin) -> DocumentValue {
        let patterns: Vec<String> = self.hosts.iter().map(|host| host.pattern.clone()).collect();
        let mut when = TableBuilder::new(origin).texts("host", &patterns);
        if self.hosts.iter().any(|host| !host.excluded.is_empty()) {
            let alternatives = self.hosts.iter().map(|host| host.to_document(origin)).collect();
            when = when.list("any", alternatives);
        }

        when = match self.path {
            PathCondition::Any => when,
            PathCondition::Exact(path) => when.text("path", path),
            PathCondition::Subtree(path) => when.texts("path", &subtree_patterns(path)),
        };

        if self.only_http {
            when = when.text("scheme", "http");
        }

        if !self.excluded_paths.is_empty() {
            let excluded: Vec<String> = self.excluded_paths.iter().copied().flat_map(subtree_patterns).collect();
            when = when.list("not", split_into_conditions("path", &excluded, origin));
        }

        when.build()
    }
}

impl SiteHost {
    pub(super) fn new(host: &HostPattern, site: &Site, all_sites: &[Site]) -> Self {
        let excluded = match host.as_str().strip_prefix('*') {
            Some(ending) => all_sites
                .iter()
                .flat_map(|other| &other.hosts)
                .filter(|other_host| other_host.as_str().ends_with(ending) && !site.hosts.contains(other_host))
                .map(HostPattern::to_string)
                .collect(),
            None => Vec::new(),
        };

        Self {
            pattern: host.as_str().to_owned(),
            excluded,
        }
    }

    fn to_document(&self, origin: &ValueOrigin) -> DocumentValue {
        let mut when = TableBuilder::new(origin).text("host", &self.pattern);
        if !self.excluded.is_empty() {
            when = when.list("not", split_into_conditions("host", &self.excluded, origin));
        }
        when.build()
    }
}

fn subtree_patterns(path: &str) -> [String; 2] {
    [path.to_owned(), format!("{path}/*")]
}

/// Returns as many conditions as these hosts or paths need, because each may have only [`ROUTE_VALUES_MAX`] values.
fn split_into_conditions(key: &str, values: &[String], origin: &ValueOrigin) -> Vec<DocumentValue> {
    values
        .chunks(ROUTE_VALUES_MAX)
        .map(|chunk| TableBuilder::new(origin).texts(key, chunk).build())
        .collect()
}
