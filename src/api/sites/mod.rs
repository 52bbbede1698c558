//! The sites of the catalog, each put together from the routes that were made for it.

#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "dashboard")]
pub(crate) mod form;
#[cfg(feature = "dashboard")]
pub(crate) mod list_page;
mod outages;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
#[cfg(feature = "dashboard")]
mod state_sections;

use std::collections::{BTreeMap, BTreeSet};

use evenkeel_core::model::{FinalAction, HostPattern, PeerId, PoolName, Route, SharedItem, SharedKind};
use evenkeel_core::settings::Switch;
use evenkeel_core::view::View;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::outages::{SiteOutage, add_outages};
use super::certificates::{CertificateResponse, all_certificates};
use super::maintenance::MaintenanceResponse;
use super::nodes::counts::VerdictCounts;
use super::operation::{ApiError, ApiRoute, Call, Endpoint, ListResponse, Operation, endpoints_of};
use super::problems::finder::Problems;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListSites]
}

/// A `[[site]]` of the catalog.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Site")]
pub(crate) struct SiteResponse {
    /// The first host.
    pub(crate) name: String,
    pub(crate) hosts: BTreeSet<String>,
    /// The kinds of destination of the site: `nodes`, `files`, `redirect` or `dashboard`.
    pub(crate) serves: BTreeSet<String>,
    /// The paths of the shared folders that the site serves.
    #[serde(default)]
    pub(crate) folders: BTreeSet<String>,
    pub(crate) pools: BTreeSet<PoolName>,
    /// The nodes of these pools.
    pub(crate) nodes: VerdictCounts,
    /// True if the site or one of its paths has a login.
    pub(crate) login: bool,
    /// True if the site or one of its paths has a cache.
    #[serde(default)]
    pub(crate) cache: bool,
    /// The certificate for its first host, which is ordered or in a file of the peer that responds.
    pub(crate) certificate: Option<CertificateResponse>,
    pub(crate) maintenance: Option<MaintenanceResponse>,
    /// The peers that cannot serve the site or one of its paths, each with the cause.
    #[serde(default)]
    pub(crate) outages: Vec<SiteOutage>,
    /// The peers that have too many unserved sites to name them all. Their own list is complete.
    #[serde(default)]
    pub(crate) unknown_at: Vec<PeerId>,
}

impl SiteResponse {
    /// Describes a site by its routes, without certificate and maintenance.
    fn from_routes(name: &HostPattern, routes: &[&Route], view: &View, roots: &BTreeMap<&str, &str>) -> Self {
        let serves = routes.iter().copied().flat_map(Self::destination_kinds);
        let named_hosts = routes.iter().flat_map(|route| &route.when.hosts);
        let is_default = routes.iter().any(|route| route.when.hosts.is_empty());

        let pools = routes.iter().filter_map(|route| route.then.destination_pool().cloned());
        let pools: BTreeSet<PoolName> = pools.collect();
        let nodes = pools
            .iter()
            .filter_map(|pool| view.pool(pool))
            .flat_map(|pool| &pool.nodes);
        let verdict_counts = VerdictCounts::from_nodes(nodes);

        let mut folders = BTreeSet::new();
        for route in routes {
            if let Some(FinalAction::Files(files)) = &route.then.end
                && let Some(&root) = roots.get(files.folder.as_str())
            {
                folders.insert(root.to_owned());
            }
        }

        Self {
            name: name.to_string(),
            hosts: named_hosts
                .map(ToString::to_string)
                .chain(is_default.then(|| "*".to_owned()))
                .collect(),
            serves: serves.map(str::to_owned).collect(),
            folders,
            nodes: verdict_counts,
            pools,
            login: routes.iter().any(|route| route.then.login.is_some()),
            cache: routes
                .iter()
                .any(|route| matches!(route.then.cache, Some(Switch::On(_)))),
            certificate: None,
            maintenance: None,
            outages: Vec::new(),
            unknown_at: Vec::new(),
        }
    }

    /// Lists the kinds of destination, with the paths of the folders: `files (/var/www/docs), nodes`.
    #[cfg(any(feature = "cli", feature = "dashboard"))]
    fn describe_destinations(&self) -> String {
        use super::operation::join_values;

        let mut destinations = Vec::new();
        for kind in &self.serves {
            if kind == "files" && !self.folders.is_empty() {
                destinations.push(format!("files ({})", join_values(&self.folders)));
            } else {
                destinations.push(kind.clone());
            }
        }
        destinations.join(", ")
    }

    /// Returns the words for what a route serves; none if the route is no destination of its site.
    fn destination_kinds(route: &Route) -> Vec<&'static str> {
        let only_leads_to_https = route.is_redirect_to_https() && route.when.scheme.is_some();
        match &route.then.end {
            Some(FinalAction::Forward(_)) => vec!["nodes"],
            Some(FinalAction::Files(files)) if files.otherwise.is_some() => vec!["files", "nodes"],
            Some(FinalAction::Files(_)) => vec!["files"],
            Some(FinalAction::Redirect(_)) if !only_leads_to_https => vec!["redirect"],
            Some(FinalAction::Answer(_)) => vec!["answer"],
            _ if route.then.dashboard.is_some() => vec!["dashboard"],
            _ => Vec::new(),
        }
    }
}

/// Returns the path of each shared folder, by its name.
fn shared_roots(shared: &[SharedItem]) -> BTreeMap<&str, &str> {
    let mut roots = BTreeMap::new();
    for item in shared {
        if item.kind == SharedKind::Files
            && let Some(root) = item.text("root")
        {
            roots.insert(item.name.as_str(), root);
        }
    }
    roots
}

/// Returns all sites, sorted by name.
pub(crate) fn all_sites(problems: &Problems) -> Vec<SiteResponse> {
    let handles = problems.handles();
    let view = handles.view.load();
    let applied = handles.catalog.applied();
    let certificates = all_certificates(handles);
    let maintenance_periods = handles.maintenance.active();

    let mut routes_by_site: BTreeMap<&HostPattern, Vec<&Route>> = BTreeMap::new();
    for route in view.routes().entries().iter().map(|entry| &entry.route) {
        if let Some(site) = &route.site {
            routes_by_site.entry(site).or_default().push(route);
        }
    }

    let certificates_by_name = index_by_name(&certificates);
    let roots = shared_roots(applied.catalog.shared());
    let mut sites = Vec::with_capacity(routes_by_site.len());
    for (name, routes) in routes_by_site {
        let site = SiteResponse::from_routes(name, &routes, &view, &roots);
        let period = maintenance_periods.iter().find(|period| period.is_for_any(&site.hosts));
        sites.push(SiteResponse {
            certificate: find_certificate(&certificates_by_name, name.as_str()).cloned(),
            maintenance: period.cloned().map(Into::into),
            ..site
        });
    }

    add_outages(&mut sites, &problems.by_peer());
    sites
}

/// Returns the certificate for each name. Of several certificates with the same name, the first one counts.
fn index_by_name(certificates: &[CertificateResponse]) -> BTreeMap<&str, &CertificateResponse> {
    let mut by_name = BTreeMap::new();
    for certificate in certificates {
        for name in &certificate.names {
            by_name.entry(name.as_str()).or_insert(certificate);
        }
    }
    by_name
}

/// Returns the certificate with exactly this host name, or else the wildcard certificate that covers the host.
fn find_certificate<'c>(
    by_name: &BTreeMap<&str, &'c CertificateResponse>,
    host: &str,
) -> Option<&'c CertificateResponse> {
    if let Some(exact_match) = by_name.get(host) {
        return Some(*exact_match);
    }
    let (_, parent_domain) = host.split_once('.')?;
    let wildcard = format!("*.{parent_domain}");
    by_name.get(wildcard.as_str()).copied()
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListSites {}

impl Operation for ListSites {
    const ROUTE: ApiRoute = ApiRoute::list(
        "/api/v1/sites",
        "List sites with their nodes, certificate and maintenance",
    );
    type Response = ListResponse<SiteResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(call.paginate(all_sites(&call.api.problems), |site| site.name.clone(), |site| site))
    }
}
