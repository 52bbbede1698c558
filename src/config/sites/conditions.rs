//! The conditions of the routes that are made for a site.

use evenkeel_core::model::HostPattern;
use evenkeel_core::model::bounds::ROUTE_VALUES_MAX;
use evenkeel_core::settings::{DocumentValue, ValueOrigin};

use super::keys::Site;
use super::paths::{PathExtent, PathScope};
use super::table_builder::DocumentTableBuilder;

/// The `when` of a route of a site.
pub(super) struct SiteConditions<'s> {
    pub(super) hosts: &'s SiteHosts,
    pub(super) path: &'s PathScope,
    /// Leaves out the requests over HTTPS.
    pub(super) only_http: bool,
    pub(super) excluded_paths: Vec<&'s PathScope>,
    /// The value of `clients`, if those are left out.
    pub(super) excluded_clients: Option<DocumentValue>,
}

/// The hosts for which a site gets one set of routes.
pub(super) enum SiteHosts {
    Named(Vec<SiteHost>),
    /// All hosts whose requests no other route takes, except these.
    Others {
        excluded: Vec<String>,
    },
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
        let mut when = DocumentTableBuilder::new(origin);
        let mut exclusions = Vec::new();

        match self.hosts {
            SiteHosts::Named(hosts) => {
                let patterns: Vec<String> = hosts.iter().map(|host| host.pattern.clone()).collect();
                when = when.texts("host", &patterns);
                if hosts.iter().any(|host| !host.excluded.is_empty()) {
                    when = when.list("any", hosts.iter().map(|host| host.to_document(origin)).collect());
                }
            }
            SiteHosts::Others { excluded } => exclusions = split_into_conditions("host", excluded, origin),
        }

        if self.path.extent == PathExtent::Exact {
            when = when.text("path", &self.path.text);
        } else if !self.path.is_whole_site() {
            when = when.texts("path", &self.path.patterns());
        }

        if self.only_http {
            when = when.text("scheme", "http");
        }

        let excluded_paths: Vec<String> = self.excluded_paths.iter().flat_map(|path| path.patterns()).collect();
        exclusions.extend(split_into_conditions("path", &excluded_paths, origin));
        if let Some(clients) = &self.excluded_clients {
            exclusions.push(
                DocumentTableBuilder::new(origin)
                    .value("client", clients.clone())
                    .build(),
            );
        }
        if !exclusions.is_empty() {
            when = when.list("not", exclusions);
        }

        when.build()
    }
}

impl SiteHosts {
    /// Returns the named hosts of a site, if it has any, and then all others, if it is the default site.
    pub(super) fn of_site(site: &Site, all_sites: &[Site]) -> Vec<Self> {
        let mut groups = Vec::new();

        let named: Vec<SiteHost> = site
            .named_hosts()
            .map(|host| SiteHost::new(host, site, all_sites))
            .collect();
        if !named.is_empty() {
            groups.push(Self::Named(named));
        }

        if site.is_default() {
            // A site with the dashboard has no final route, so its requests pass all routes.
            let dashboards = all_sites.iter().filter(|other| other.dashboard.is_some());
            let excluded = dashboards.flat_map(Site::named_hosts).map(HostPattern::to_string);
            groups.push(Self::Others {
                excluded: excluded.collect(),
            });
        }
        groups
    }
}

impl SiteHost {
    fn new(host: &HostPattern, site: &Site, all_sites: &[Site]) -> Self {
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
        let mut when = DocumentTableBuilder::new(origin).text("host", &self.pattern);
        if !self.excluded.is_empty() {
            when = when.list("not", split_into_conditions("host", &self.excluded, origin));
        }
        when.build()
    }
}

/// Returns as many conditions as these hosts or paths need, because each may have only [`ROUTE_VALUES_MAX`] values.
fn split_into_conditions(key: &str, values: &[String], origin: &ValueOrigin) -> Vec<DocumentValue> {
    values
        .chunks(ROUTE_VALUES_MAX)
        .map(|chunk| DocumentTableBuilder::new(origin).texts(key, chunk).build())
        .collect()
}
