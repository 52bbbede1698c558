//! Writes the rules of a host as a `[[site]]`, if a site can say the same.

use evenkeel_core::model::bounds::{PATHS_PER_SITE_MAX, ROUTE_VALUES_MAX};
use evenkeel_core::model::parse_typed_host;

use super::headers::{HEADER_KEYS, HeaderChanges};
use super::rule::{DESTINATION_KEYS, Rule};
use super::table::{TomlTable, Value};
use crate::findings::{ImportReport, Note};
use crate::source::SourceLine;

/// The default of `https_status`.
const DEFAULT_HTTPS_STATUS: u64 = 308;

/// A site with its paths.
pub(crate) struct ImportedSite {
    pub(super) place: SourceLine,
    pub(super) keys: TomlTable,
    pub(super) paths: Vec<TomlTable>,
    /// The rules for all paths below a folder such as `/api/`, which now get `/api` too. Each has that path.
    widened: Vec<(Rule, String)>,
}

/// A final rule, with the clients that may reach it as its key `clients`.
struct PathRule {
    /// The pattern of its paths: `/api/*`, `/api*` or `/api`. It is `*` for all.
    pattern: String,
    rule: Rule,
}

impl PathRule {
    fn includes(&self, other: &Self) -> bool {
        match self.pattern.strip_suffix('*') {
            Some(prefix) => other.pattern.starts_with(prefix),
            None => self.pattern == other.pattern,
        }
    }

    /// Returns true if a site passes the keys of this path on to the other one. There, `/api/*` includes `/api` too.
    fn passes_keys_to(&self, other: &Self) -> bool {
        self.includes(other) || self.pattern.strip_suffix("/*") == Some(&other.pattern)
    }
}

impl ImportedSite {
    /// Returns the site for these hosts and rules; `None` if they need routes.
    pub(crate) fn new(place: &SourceLine, hosts: &[String], is_https: bool, rules: &[Rule]) -> Option<Self> {
        let are_hosts_valid = hosts.iter().all(|host| parse_typed_host(host).is_ok());
        let has_login = rules.iter().any(|rule| rule.then.has("login"));
        if !are_hosts_valid || hosts.len() > ROUTE_VALUES_MAX || (has_login && !is_https) {
            return None;
        }

        let mut by_path = collect_paths(rules)?;
        // A path follows those that it is a part of.
        by_path.sort_by(|one, other| sort_key(&one.pattern).cmp(&sort_key(&other.pattern)));
        if by_path.first()?.pattern != "*" || by_path.len() > PATHS_PER_SITE_MAX {
            return None;
        }

        let mut tables: Vec<TomlTable> = Vec::new();
        let mut inherited: Vec<TomlTable> = Vec::new();
        for (position, path) in by_path.iter().enumerate() {
            let parent = by_path[..position].iter().rposition(|outer| outer.passes_keys_to(path));
            let mut settings = parent.map(|parent| inherited[parent].clone()).unwrap_or_default();

            let mut table = destination_keys(&path.rule.then)?;
            add_changed_settings(&mut table, &mut settings, &path.rule)?;
            tables.push(table);
            inherited.push(settings);
        }

        let host = Value::one_or_more(hosts.iter().cloned().map(Value::from).collect());
        let mut site = Self {
            place: place.clone(),
            keys: TomlTable::with_key("host", host).with("https", is_https),
            paths: Vec::new(),
            widened: Vec::new(),
        };
        for (path, table) in by_path.iter().zip(tables) {
            site.add_path(path, table, &by_path)?;
        }
        Some(site)
    }

    fn add_path(&mut self, path: &PathRule, table: TomlTable, all: &[PathRule]) -> Option<()> {
        let has_pattern = |pattern: &str| all.iter().any(|other| other.pattern == pattern);

        let written = if path.pattern == "*" {
            self.keys.extend(table);
            return Some(());
        } else if let Some(folder) = path.pattern.strip_suffix("/*") {
            // Beside a single path, the site would not add the slash that the rewrite needs.
            if table.has("rewrite") && has_pattern(&format!("{folder}/")) && !has_pattern(folder) {
                return None;
            }
            if !has_pattern(folder) {
                let includes_folder = |other: &&PathRule| {
                    other
                        .pattern
                        .strip_suffix('*')
                        .is_some_and(|prefix| folder.starts_with(prefix))
                };
                let owner = all.iter().rfind(includes_folder)?;
                if owner.rule.is_guard()
                    && ["refuse", "clients", "login", "check"]
                        .iter()
                        .any(|key| owner.rule.then.get(key) != path.rule.then.get(key))
                {
                    return None;
                }
                self.widened.push((path.rule.clone(), folder.to_owned()));
            }
            folder.to_owned()
        } else if path.pattern.ends_with('*') {
            path.pattern.clone()
        } else {
            format!("= {}", path.pattern)
        };

        let mut keys = TomlTable::with_key("path", written);
        keys.extend(table);
        self.paths.push(keys);
        Some(())
    }

    /// Sets the status with which the original redirects to HTTPS, if it does so.
    pub(crate) fn keep_redirect_status(&mut self, status: Option<u64>) {
        if let Some(status) = status
            && status != DEFAULT_HTTPS_STATUS
        {
            let after_https = 2;
            self.keys
                .0
                .insert(after_https, ("https_status".to_owned(), Value::Number(status)));
        }
    }

    /// Reports in which way the site differs from its rules.
    pub(crate) fn report_differences(&self, report: &mut ImportReport) {
        for (rule, path) in &self.widened {
            let message = format!("It also gets the requests for {path}, without the last slash.");
            let note = Note::different_at(&rule.directive, &rule.place, message);
            report.add(note.for_paths(&[path]).any_change("*"));
        }
    }

    /// Returns the keys of the site and of each path.
    pub(super) fn tables_mut(&mut self) -> impl Iterator<Item = &mut TomlTable> {
        std::iter::once(&mut self.keys).chain(&mut self.paths)
    }
}

/// Returns a key by which a pattern comes before all that get its keys in a site.
fn sort_key(pattern: &str) -> (&str, u8) {
    if let Some(folder) = pattern.strip_suffix("/*") {
        (folder, 1)
    } else if let Some(prefix) = pattern.strip_suffix('*') {
        (prefix, 0)
    } else {
        (pattern, 2)
    }
}

/// Returns the rule for each path; `None` if there are other conditions, or if the longest path does not always win.
fn collect_paths(rules: &[Rule]) -> Option<Vec<PathRule>> {
    let mut by_path: Vec<PathRule> = Vec::new();
    let mut guard: Option<(Vec<String>, Vec<String>)> = None;

    // A path of a site includes its folder without the last slash.
    let all_patterns: Vec<String> = rules.iter().flat_map(|rule| rule.when.texts("path")).collect();
    let is_folder = |rule: &Rule| {
        rule.when
            .texts("path")
            .iter()
            .all(|path| all_patterns.contains(&format!("{path}/*")))
    };

    for rule in rules.iter().filter(|rule| !rule.adds_slash || !is_folder(rule)) {
        let mut rule = rule.clone();
        let mut patterns = rule.when.take("path");
        if patterns.is_empty() {
            patterns.push("*".to_owned());
        }

        if let Some(clients) = rule.when.excluded_clients() {
            let is_guard = guard.is_none() && rule.then.get("refuse") == Some(&Value::Number(403));
            guard = Some(is_guard.then_some((patterns, clients))?);
            continue;
        }
        if !rule.when.is_always() || !rule.is_final() {
            return None;
        }
        if let Some((guarded_patterns, clients)) = guard.take() {
            rule.then
                .set("clients", (guarded_patterns == patterns).then_some(clients)?);
        }

        for pattern in patterns {
            let path = PathRule {
                pattern,
                rule: rule.clone(),
            };
            let has_inner_wildcard = path.pattern.trim_end_matches('*').contains('*') || path.pattern == "/*";
            if has_inner_wildcard || by_path.iter().any(|earlier| earlier.includes(&path)) {
                return None;
            }
            by_path.push(path);
        }
    }
    Some(by_path)
}

/// Returns the destination of a route as a site writes it; `None` if a site cannot have it.
fn destination_keys(then: &TomlTable) -> Option<TomlTable> {
    let mut table = TomlTable::default();
    for (key, value) in then
        .0
        .iter()
        .filter(|(key, _)| DESTINATION_KEYS.contains(&key.as_str()))
    {
        match (key.as_str(), value.as_table().map(|inner| &inner.0[..])) {
            ("files", Some([(_, folder)])) => table.set("files", folder.clone()),
            ("fallback", Some([(_, pool)])) if then.has("files") => table.set("pool", pool.clone()),
            ("fallback", _) => return None,
            _ => table.set(key, value.clone()),
        }
    }
    Some(table)
}

/// Adds the keys by which a rule differs from the settings that it inherits, and updates those. Returns `None` if a
/// path cannot switch off one of them.
fn add_changed_settings(table: &mut TomlTable, inherited: &mut TomlTable, rule: &Rule) -> Option<()> {
    let own_keys = rule.then.0.iter().chain(&inherited.0).map(|(key, _)| key.clone());
    let mut keys: Vec<String> = Vec::new();
    for key in own_keys {
        if !DESTINATION_KEYS.contains(&key.as_str()) && rule.is_affected_by(&key) && !keys.contains(&key) {
            keys.push(key);
        }
    }

    for key in &keys {
        let own = rule.then.get(key);
        if own == inherited.get(key) {
            continue;
        }

        if HEADER_KEYS.contains(&key.as_str()) {
            let further = HeaderChanges::from_key(&rule.then, key).after(&HeaderChanges::from_key(inherited, key))?;
            // The headers for successes come after the others, but before those of a longer path.
            let earlier_successes = HeaderChanges::from_key(inherited, "success_headers");
            let has_name = |name: &str| earlier_successes.names().any(|other| other.eq_ignore_ascii_case(name));
            if key == "answer_headers" && further.names().any(has_name) {
                return None;
            }
            further.write_key(table, key);
        } else {
            let site_key = if key == "default_compression" {
                "compression"
            } else {
                key
            };
            table.set(site_key, changed_value(key, own, inherited.has(key))?);
        }

        match own {
            Some(value) => inherited.set(key, value.clone()),
            None => drop(inherited.remove(key)),
        }
    }
    Some(())
}

/// Returns the value of a key in a site or a path. `own` is its value in a route.
fn changed_value(key: &str, own: Option<&Value>, is_inherited: bool) -> Option<Value> {
    match (key, own) {
        ("cookies", _) if is_inherited => None,
        (_, Some(value)) => Some(value.clone()),
        ("response_timeout", None) => Some("1m".into()),
        ("buffer_responses" | "access_log", None) => Some(true.into()),
        ("map_location", None) => None,
        (_, None) => Some(false.into()),
    }
}
