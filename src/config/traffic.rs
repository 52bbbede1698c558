//! The sections that decide where traffic goes, and their checks against each other.

use std::sync::Arc;

use evenkeel_cluster::catalog::schema::{warn_of_missing_nodes, warn_of_shared_values};
use evenkeel_control::dns::DnsSettings;
use evenkeel_core::geo::GeoDatabase;
use evenkeel_core::model::bounds::{FOLDERS_MAX, LISTENERS_MAX, TLS_PROFILES_MAX};
use evenkeel_core::model::{CatalogParts, Pool, PoolName};
use evenkeel_core::route::Table;
use evenkeel_core::settings::{DocumentReader, SectionReader, inline, list, section, table};
use evenkeel_core::tls::TlsProfile;
use evenkeel_proxy::{CertificateGuard, ListenerSettings, Protocol, StaticFolder};

use super::api_settings::ApiSettings;
use super::geoip::read_geoip;
use super::optional_parts::OptionalParts;

use super::tls_profile::read_profile;
use super::{addresses, routes};

/// A minimal settings file, for hints.
pub(super) const MINIMAL_FILE: &str = "a minimal file for `evenkeel run --config FILE` is:\n
        [[listener]]
        name = \"web\"
        listen = \"127.0.0.1:8000\"
        pool = \"web\"

        [[pool]]
        name = \"web\"
        nodes = [\"127.0.0.1:3000\"]\n
    or set the environment variable REGIONAL_ENDPOINTS=us-east:https://us.example.com";

section! {
    /// The listeners, the catalog, and the sections that they use.
    pub(super) struct TrafficSections(parts: OptionalParts) {
        /// A folder on this machine. Routes with `files = { folder = "<name>" }` respond with its files.
        files: Vec<StaticFolder> = list(StaticFolder::read).at_most(FOLDERS_MAX),
        /// An address on which this peer accepts traffic from clients.
        listeners: Vec<ListenerSettings> = list(ListenerSettings::read).at_most(LISTENERS_MAX).named("listener"),
        /// A TLS profile for connections from this peer to nodes. Pools use it with `tls = "<name>"`.
        tls: Vec<TlsProfile> = list(read_profile).at_most(TLS_PROFILES_MAX),
        /// Locations of clients by country and continent, for `countries` and `continents` of regions. The file is read
        /// again when it changes.
        geoip: Option<Arc<GeoDatabase>> = table(|s| Some(read_geoip(s))),
        /// Authoritative DNS answers: each client gets the addresses of peers or nodes in its region. Without this
        /// section, the peer answers no queries, and no answer of other peers names it.
        dns: Option<DnsSettings> = table(DnsSettings::read).map(|dns| parts.has_dns.then_some(dns)),
        catalog: CatalogParts = inline(|s| {
            super::sites::describe(s);
            CatalogParts::read(s)
        }),
    }
}

impl TrafficSections {
    /// Reads the sections, and checks them against each other and against the address of the API.
    pub(super) fn read_and_check(
        s: &mut SectionReader<'_>,
        parts: OptionalParts,
        api: Option<&ApiSettings>,
        with_source: &[&PoolName],
    ) -> Option<Self> {
        let mut traffic = Self::read(s, parts)?;

        let folders: Arc<[StaticFolder]> = traffic.files.as_slice().into();
        for listener in &mut traffic.listeners {
            if let Protocol::Http(http) = &mut listener.protocol {
                http.folders = Arc::clone(&folders);
            }
        }
        CertificateGuard::install(&mut traffic.listeners, &[]);
        if let Some(dns) = &mut traffic.dns {
            super::dns::complete(s.reader, dns, &traffic.listeners);
        }

        let has_other_job = parts.has_cluster || parts.has_dns || parts.has_catalog;
        if traffic.listeners.is_empty() && traffic.catalog.pools.is_empty() && !has_other_job {
            s.error("", "the settings have neither a listener nor a pool", MINIMAL_FILE);
        }

        addresses::report_conflicts(s.reader, &traffic, api);
        traffic.report_roles_without_check(s.reader);
        warn_of_shared_values(s.reader, &traffic.catalog);
        warn_of_missing_nodes(s.reader, &traffic.catalog, with_source, |table, pool| {
            traffic.routes_cover_pool(table, pool)
        });

        Some(traffic)
    }

    fn pool(&self, name: &PoolName) -> Option<&Pool> {
        self.catalog.pools.iter().find(|pool| pool.name == *name)
    }

    /// Reports listeners with a PostgreSQL role whose pool has no check that can tell a primary from a replica.
    fn report_roles_without_check(&self, reader: &mut DocumentReader) {
        for listener in self.listeners.iter().filter(|listener| listener.role().is_some()) {
            let Some(pool) = self.pool(&listener.pool) else {
                continue;
            };
            if pool.checks.postgres().is_some() {
                continue;
            }

            let name = &pool.name;
            let kind = pool.checks.first().kind.name();
            reader.error(
                &format!("listener \"{}\" role", listener.name),
                format!("the check of pool \"{name}\" has type \"{kind}\", which cannot tell a primary from a replica"),
                "write health = { type = \"postgres\", user = \"evenkeel\", password = \"...\" } in that pool",
            );
        }
    }

    /// Returns true if the listeners of a pool need none of its nodes, because the routes in `table` handle everything
    /// that they accept. Without such a listener, or with a DNS name for the pool, the nodes are needed.
    fn routes_cover_pool(&self, table: &Table, pool: &PoolName) -> bool {
        let mut listeners = self
            .listeners
            .iter()
            .filter(|listener| listener.pool == *pool)
            .peekable();
        let mut names = self.dns.iter().flat_map(|dns| &dns.names);
        listeners.peek().is_some()
            && listeners.all(|listener| routes::cover_listener(table, listener))
            && names.all(|name| name.pool.as_ref() != Some(pool))
    }
}
