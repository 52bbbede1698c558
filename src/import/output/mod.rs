//! The result of a translation: the sections of a catalog, and those of a machine.
//!
//! Both translators make [`Rule`]s, which are routes without names. `site.rs` writes the rules of a host as a site if
//! that is possible.

mod addresses;
mod default_certificate;
mod defaults;
mod exact_paths;
mod headers;
mod loops;
mod retries;
mod rule;
mod site;
mod table;
mod when;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

pub(crate) use addresses::{
    PRIVATE_RANGES, PRIVATE_RANGES_MESSAGE, is_hidden_by, is_loopback_node, is_standard_listener, joined_address,
    node_address, parse_listen_address,
};
pub(crate) use default_certificate::set_default_certificate;
pub(crate) use defaults::report_shared_defaults;
pub(crate) use headers::{HeaderChanges, is_plain_path, is_redirect_template, literal_template};
use loops::LoopbackNode;
pub(crate) use retries::set_retry_causes;
pub(crate) use rule::{Rule, remove_unreachable, share_settings};
pub(crate) use site::ImportedSite;
use table::write_comment;
pub(crate) use table::{TomlTable, Value};
pub(crate) use when::When;

use crate::findings::{ImportReport, Note};
use crate::source::{Directive, SourceLine};

/// The longest values of timeouts: for connecting, for responses, and for idle connections.
pub(crate) const CONNECT_TIME_MAX: Duration = Duration::from_secs(5 * 60);
pub(crate) const RESPONSE_TIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);
pub(crate) const IDLE_TIME_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Maximum length of a name before the number that makes it unique.
const NAME_LENGTH_MAX: usize = 52;
/// The keys of a pool that a site can have beside `nodes`.
const POOL_KEYS_OF_SITES: [&str; 6] = ["nodes", "strategy", "sticky", "http2", "connect_timeout", "tls"];

/// The names of one kind that are taken.
#[derive(Default)]
struct UniqueNames {
    taken: BTreeSet<String>,
    /// The last number that was added to each name.
    numbers: BTreeMap<String, usize>,
}

impl UniqueNames {
    /// Returns a valid name that resembles a text, and that was not returned before.
    fn take(&mut self, text: &str) -> String {
        let lower = text.to_ascii_lowercase();
        let words = lower.split(|character: char| !character.is_ascii_alphanumeric() && !"._".contains(character));
        let joined = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
        let trimmed = joined.trim_start_matches(['.', '_', '-']);
        let base = trimmed[..trimmed.len().min(NAME_LENGTH_MAX)].trim_end_matches(['.', '-']);
        let base = if base.is_empty() { "default" } else { base };

        let number = self.numbers.entry(base.to_owned()).or_insert(1);
        let mut name = base.to_owned();
        while !self.taken.insert(name.clone()) {
            *number += 1;
            name = format!("{base}-{number}");
        }
        name
    }
}

/// Sections of one kind, of which equal ones exist once.
#[derive(Default)]
struct NamedSections {
    names: UniqueNames,
    /// The name of each section, by its wanted name and its text.
    known: BTreeMap<(String, String), String>,
    sections: Vec<(String, TomlTable)>,
}

impl NamedSections {
    fn add(&mut self, wanted_name: &str, table: TomlTable) -> String {
        let key = (wanted_name.to_owned(), Value::from(table.clone()).to_string());
        if let Some(name) = self.known.get(&key) {
            return name.clone();
        }

        let name = self.names.take(wanted_name);
        self.known.insert(key, name.clone());
        self.sections.push((name.clone(), table));
        name
    }

    fn write(&self, header: &str, out: &mut String) {
        for (name, keys) in &self.sections {
            let mut table = TomlTable::with_key("name", name.as_str());
            table.extend(keys.clone());
            table.write_section(header, out);
        }
    }
}

/// All sections so far.
#[derive(Default)]
pub(crate) struct ImportOutput {
    listener_names: UniqueNames,
    listeners: Vec<TomlTable>,
    folders: NamedSections,
    tls_profiles: NamedSections,
    pools: NamedSections,
    loopback_nodes: Vec<LoopbackNode>,
    sites: Vec<ImportedSite>,
    route_names: UniqueNames,
    routes: Vec<(SourceLine, TomlTable)>,
}

impl ImportOutput {
    /// Returns the name for a listener. Those for the ports 80 and 443 are the ones that the package uses. One that
    /// checks client certificates has another name, so that its routes never apply at a listener that does not.
    pub(crate) fn name_listener(&mut self, address: SocketAddr, checks_clients: bool) -> String {
        self.listener_names.take(&match address.port() {
            port if checks_clients => format!("port-{port}-client-certificates"),
            80 if address.ip().is_unspecified() => "web".to_owned(),
            443 if address.ip().is_unspecified() => "https".to_owned(),
            port => format!("port-{port}"),
        })
    }

    pub(crate) fn add_listener(&mut self, name: &str, address: SocketAddr, keys: TomlTable) {
        let mut table = TomlTable::with_key("name", name).with("listen", address.to_string());
        table.extend(keys);

        // A TCP listener needs a pool, also if routes take or refuse all its connections.
        if table.text("protocol") == Some("tcp") && !table.has("pool") {
            table.set("pool", self.pools.add("no-nodes", TomlTable::default()));
        }
        self.listeners.push(table);
    }

    pub(crate) fn has_port(&self, port: u16) -> bool {
        let mut addresses = self.listeners.iter().filter_map(|listener| listener.text("listen"));
        addresses.any(|address| address.ends_with(&format!(":{port}")))
    }

    /// Returns the name of the `[[files]]` for a folder.
    pub(crate) fn folder(&mut self, root: &str) -> String {
        let root = Some(root.trim_end_matches('/'))
            .filter(|root| !root.is_empty())
            .unwrap_or("/");
        let name = root.trim_start_matches("/var/www/").trim_start_matches("/usr/share/");
        self.folders.add(name, TomlTable::with_key("root", root))
    }

    /// Returns the name of the `[[tls]]` with these keys.
    pub(crate) fn tls_profile(&mut self, wanted_name: &str, keys: TomlTable) -> String {
        self.tls_profiles.add(wanted_name, keys)
    }

    /// Returns the name of the pool with these nodes and keys. The `id` of a node is optional, and follows that name.
    pub(crate) fn pool(
        &mut self,
        origin: &Directive,
        wanted_name: &str,
        nodes: Vec<TomlTable>,
        keys: TomlTable,
    ) -> String {
        for node in &nodes {
            self.loopback_nodes.extend(LoopbackNode::new(node, &keys, origin));
        }
        let addresses: BTreeSet<&str> = nodes.iter().filter_map(|node| node.text("address")).collect();
        let has_only_addresses = nodes.iter().all(|node| node.0.len() == 1) && addresses.len() == nodes.len();

        let mut table = keys;
        if has_only_addresses && !nodes.is_empty() {
            table.set(
                "nodes",
                nodes
                    .into_iter()
                    .flat_map(|node| node.0)
                    .map(|(_, address)| address)
                    .collect::<Vec<_>>(),
            );
        } else if !nodes.is_empty() {
            table.set("node", nodes);
        }
        self.pools.add(wanted_name, table)
    }

    /// Reports the nodes that are listeners too.
    pub(crate) fn report_loops(&self, report: &mut ImportReport) {
        loops::report_loops(&self.loopback_nodes, &self.listeners, report);
    }

    pub(crate) fn add_site(&mut self, site: ImportedSite) {
        self.sites.push(site);
    }

    /// Adds routes for the requests in `when`, whose names begin with `prefix`. With `is_last`, they come after all
    /// sites and other routes. If a route cannot have the conditions of a rule, its requests and all later ones are refused.
    pub(crate) fn add_routes(
        &mut self,
        prefix: &str,
        rules: Vec<Rule>,
        when: &When,
        is_last: bool,
        report: &mut ImportReport,
    ) {
        if is_last && rules.iter().any(Rule::is_final) {
            report.add(Note::of_default(
                "The routes for unknown hosts come before a site with the host \"*\", if you have one.",
            ));
        }

        for rule in rules
            .into_iter()
            .map(|rule| rule.only(when))
            .filter(|rule| !rule.when.is_never())
        {
            if rule.when.fits_route() {
                self.add_route(prefix, rule, is_last);
                continue;
            }

            let directive = Directive::new(vec![rule.directive], rule.place);
            report.set_paths(&When::default());
            let closed = report.close(
                &directive,
                "Its conditions are nested too deeply for a route, or are too many.",
            );
            let mut refusal = Rule::closed(&directive, closed).only(when);
            if !refusal.when.fits_route() {
                refusal.when = When::one_of("listener", when.texts("listener"));
            }
            return self.add_route(prefix, refusal, is_last);
        }
    }

    fn add_route(&mut self, prefix: &str, rule: Rule, is_last: bool) {
        let path = rule
            .when
            .texts("path")
            .into_iter()
            .chain(rule.when.texts("path_regex"))
            .next();
        let path = path.unwrap_or_default().replace("(?i)", "").replace('.', "-");
        let purpose = match () {
            () if !rule.is_final() => "settings",
            () if rule.then.has("refuse") => "refuse",
            () if rule.then.has("redirect") => "redirect",
            () => "",
        };

        let mut table = TomlTable::with_key("name", self.route_names.take(&format!("{prefix} {path} {purpose}")));
        if is_last {
            table.set("priority", u16::MAX);
        }
        if !rule.when.is_always() {
            table.set("when", rule.when.to_table());
        }
        self.routes.push((
            rule.place,
            table.with("then", exact_paths::mark_route(&rule.when, rule.then)),
        ));
    }

    /// Returns the texts of the catalog and of the settings of a machine.
    pub(crate) fn into_texts(mut self, source: &str) -> (String, String) {
        self.remove_unused_pools();
        self.move_pools_into_sites();
        self.name_nodes();
        exact_paths::mark_sites(&mut self.sites);

        let mut catalog = String::new();
        write_comment(
            &format!("Sites, pools and routes, imported from {source}."),
            &mut catalog,
        );
        catalog.push('\n');
        for site in &self.sites {
            write_comment(&site.place.to_string(), &mut catalog);
            site.keys.write_section("[[site]]", &mut catalog);
            for path in &site.paths {
                path.write_section("[[site.path]]", &mut catalog);
            }
        }
        self.pools.write("[[pool]]", &mut catalog);
        for (place, route) in &self.routes {
            write_comment(&place.to_string(), &mut catalog);
            route.write_section("[[route]]", &mut catalog);
        }

        let mut settings = String::new();
        write_comment(
            &format!("Settings for evenkeel.toml of each machine, imported from {source}."),
            &mut settings,
        );
        settings.push('\n');
        for listener in &self.listeners {
            listener.write_section("[[listener]]", &mut settings);
        }
        self.folders.write("[[files]]", &mut settings);
        self.tls_profiles.write("[[tls]]", &mut settings);

        (
            format!("{}\n", catalog.trim_end()),
            format!("{}\n", settings.trim_end()),
        )
    }

    /// Returns how often each name occurs as the value of a key such as `pool`.
    fn count_references(&self, keys: &[&str]) -> BTreeMap<String, usize> {
        let of_sites = self.sites.iter().flat_map(|site| site.paths.iter().chain([&site.keys]));
        let of_routes = self.routes.iter().map(|(_, route)| route);
        let of_pools = self.pools.sections.iter().map(|(_, pool)| pool);
        let mut pending: Vec<&TomlTable> = of_sites
            .chain(of_routes)
            .chain(of_pools)
            .chain(&self.listeners)
            .collect();

        let mut counts = BTreeMap::new();
        while let Some(table) = pending.pop() {
            pending.extend(table.0.iter().filter_map(|(_, value)| value.as_table()));
            for name in keys.iter().filter_map(|key| table.text(key)) {
                *counts.entry(name.to_owned()).or_default() += 1;
            }
        }
        counts
    }

    /// Removes what only blocks needed that could not be translated in the end.
    fn remove_unused_pools(&mut self) {
        let pools = self.count_references(&["pool"]);
        self.pools.sections.retain(|(name, _)| pools.contains_key(name));

        let folders = self.count_references(&["folder", "files"]);
        self.folders.sections.retain(|(name, _)| folders.contains_key(name));

        let profiles = self.count_references(&["tls"]);
        self.tls_profiles
            .sections
            .retain(|(name, _)| profiles.contains_key(name));
    }

    /// Replaces `pool` of a site or path by `nodes`, if nothing else uses that pool.
    fn move_pools_into_sites(&mut self) {
        let counts = self.count_references(&["pool"]);
        let pools = &mut self.pools.sections;

        for table in self.sites.iter_mut().flat_map(ImportedSite::tables_mut) {
            let Some(position) = table.0.iter().position(|(key, _)| key == "pool") else {
                continue;
            };
            let is_movable = |(name, pool): &(String, TomlTable)| {
                let fits =
                    pool.has("nodes") && pool.0.iter().all(|(key, _)| POOL_KEYS_OF_SITES.contains(&key.as_str()));
                table.text("pool") == Some(name) && counts.get(name) == Some(&1) && fits
            };

            if let Some(found) = pools.iter().position(is_movable) {
                let (_, pool) = pools.remove(found);
                table.0.splice(position..=position, pool.0.into_iter().rev());
            }
        }
    }

    /// Gives each node an id that is unique in the catalog.
    fn name_nodes(&mut self) {
        let mut ids = UniqueNames::default();
        for (pool_name, pool) in &mut self.pools.sections {
            let Some(nodes) = pool.remove("node") else { continue };

            let mut named = Vec::new();
            for (number, node) in (1..).zip(nodes.as_list().iter().filter_map(Value::as_table)) {
                let own_name = node.text("id").map_or_else(|| format!("{number}"), str::to_owned);
                let id = ids.take(&format!("{pool_name}-{own_name}"));
                let mut table = TomlTable::with_key("id", id.as_str());
                table.extend(node.clone().with("id", id));
                named.push(table);
            }
            pool.set("node", named);
        }
    }
}
