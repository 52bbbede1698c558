//! Tests that settings files and environment variables of a release keep their meaning.
//!
//! `settings.json` has every key of the settings file with valid values, its default, and the variables that set it.
//! Words in braces are replaced by files that the test creates.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use cluster_tests::certificates::Authority;
use cluster_tests::cluster::certificate_names;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::released::{self, Recorded};
use cluster_tests::settings::Settings;
use evenkeel::config::{self, Environment, LoadedSettings, SettingsError, SettingsSources, ValueOrigin};
use evenkeel_core::model::CatalogParts;
use evenkeel_core::settings::{CatalogLevel, describe};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::TempDir;

const FILE: &str = "settings.json";
/// Reference of all settings of the current source. A unit test keeps it equal to the code.
const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/settings.md");

/// Table of the settings file.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Table {
    /// Header, such as `[peer]` or `[[pool]]`.
    table: String,
    /// Lines before the header.
    before: Vec<String>,
    keys: serde_json::Map<String, Value>,
}

/// Key of a table.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Key {
    /// Other lines of the table that the key needs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    beside: Vec<String>,
    /// Valid values, as written in the file.
    values: Vec<String>,
    /// Default, as `evenkeel check --values` prints it. `None` if there is no default or it depends on the machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    default: Option<String>,
    /// Environment variables that set the key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    variables: Vec<String>,
}

/// Key with its table and its name.
struct Setting<'t> {
    table: &'t Table,
    name: &'t str,
    key: Key,
}

#[test]
fn released_settings_keep_their_values_defaults_and_variables() {
    let fixture = Fixture::new();
    let all = released::recorded(FILE);
    if let Some(release) = released::recording() {
        let own = all.iter().find(|recorded| recorded.release == release);
        let own = tables(
            &own.expect("settings.json is written by hand first, as docs/internals/released.md says")
                .data,
        );
        assert_eq!(
            missing_keys(&own),
            [""; 0],
            "{FILE} of {release} has no values for these keys"
        );
        released::record(
            FILE,
            &json!(
                own.iter()
                    .map(|table| fixture.with_current_defaults(table))
                    .collect::<Vec<_>>()
            ),
        );
    }
    // Most settings are the same in several releases.
    let mut checked = HashSet::new();
    let broken = all.iter().map(|Recorded { release, data }| {
        let tables = tables(data);
        let mut unchecked: Vec<Setting<'_>> = tables.iter().flat_map(settings).collect();
        unchecked.retain(|of| checked.insert(json!([of.table.before, of.table.table, of.name, of.key]).to_string()));
        (release.clone(), fixture.differences(&unchecked))
    });
    released::assert_kept(FILE, broken);
}

#[test]
fn each_new_key_of_the_catalog_declares_its_level() {
    let released: Vec<Table> = released::recorded(FILE)
        .iter()
        .flat_map(|of| tables(&of.data))
        .collect();
    let sections = describe(CatalogParts::read);
    let keys = sections
        .iter()
        .flat_map(|of| of.keys.iter().map(|key| (format!("{}.{}", of.name, key.name), key)));
    let new = missing_keys(&released);
    let undeclared = keys.filter(|(name, key)| new.contains(name) && key.level <= Some(CatalogLevel::V0_3));
    assert_eq!(
        undeclared.map(|(name, _)| name).collect::<Vec<_>>(),
        [""; 0],
        "these keys need `Field::since`"
    );
}

fn tables(data: &Value) -> Vec<Table> {
    serde_json::from_value(data.clone()).expect("tables of settings")
}

fn settings(table: &Table) -> Vec<Setting<'_>> {
    let key = |value: &Value| serde_json::from_value(value.clone()).expect("a key of the settings");
    table
        .keys
        .iter()
        .map(|(name, value)| Setting {
            table,
            name,
            key: key(value),
        })
        .collect()
}

/// Returns the keys of the reference, each with its table and its documented default, which is a value or a
/// description.
fn reference() -> Vec<(String, String, String)> {
    let page = fs::read_to_string(REFERENCE).expect("the reference of all settings");
    let (mut head, mut keys) = (String::new(), Vec::new());
    for line in page.lines() {
        if let Some(title) = line.strip_prefix("## ") {
            head = without_brackets(title);
        }
        let cells: Vec<&str> = line.split(" | ").collect();
        // The table of variables of other systems has only two columns.
        if let [key, _, default, _, ..] = cells[..]
            && let Some(key) = key.strip_prefix("| `")
        {
            keys.push((
                head.clone(),
                key.trim_end_matches('`').to_owned(),
                default.replace('`', ""),
            ));
        }
    }
    keys
}

/// Returns the name of a table without brackets.
fn without_brackets(table: &str) -> String {
    table.trim_matches(['`', '[', ']']).to_owned()
}

/// Returns the keys of the reference that are missing in the tables.
fn missing_keys(tables: &[Table]) -> Vec<String> {
    let has = |head: &str, key: &str| {
        tables
            .iter()
            .any(|table| without_brackets(&table.table) == head && table.keys.contains_key(key))
    };
    let missing_keys = reference().into_iter().filter(|(head, key, _)| !has(head, key));
    missing_keys.map(|(head, key, _)| format!("{head}.{key}")).collect()
}

impl Setting<'_> {
    /// Returns a settings file with this value, and the number of its line. Without a value the key is left out.
    fn file(&self, value: Option<&str>) -> (String, usize) {
        let Self { table, name, key } = self;
        let line = value.map(|value| format!("{name} = {value}"));
        let lines: Vec<&str> = table
            .before
            .iter()
            .chain([&table.table])
            .chain(&key.beside)
            .chain(&line)
            .map(String::as_str)
            .collect();
        (lines.join("\n"), lines.len())
    }

    fn shown(&self) -> String {
        format!("{} {}", self.table.table, self.name)
    }
}

/// Returns the value in the format of an environment variable.
fn as_variable(value: &str) -> String {
    let listed = value.trim_matches(['[', ']']);
    listed
        .split(',')
        .map(|item| item.trim().trim_matches('"'))
        .collect::<Vec<_>>()
        .join(",")
}

/// Files that settings refer to, and documented defaults.
struct Fixture {
    documented: Vec<(String, String, String)>,
    folder: TempDir,
    password_hash: String,
    token_sha256: String,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = |name: &str| folder.path().join(name);
        let authority = Authority::new();
        authority.issue_to(folder.path(), "server", &["localhost"]);
        authority.issue_to(
            folder.path(),
            "peer",
            &certificate_names("ams-1").each_ref().map(String::as_str),
        );
        let both = authority.issue_in_one(folder.path(), &["localhost"]);
        assert_eq!(both, path("both.pem"));
        let geo_file = concat!(env!("CARGO_MANIFEST_DIR"), "/../src/core/geo/fixture.mmdb");
        fs::copy(geo_file, path("geo.mmdb")).expect("a file with addresses");
        assert_eq!(
            evenkeel(&["keygen", &path("cluster.key").display().to_string()], &[])
                .status
                .code(),
            Some(0)
        );
        let token = evenkeel(&["token", "ci", &path("token").display().to_string()], &[]).out;
        let fixture = Self {
            password_hash: quoted(
                &released::user_with_password("ada", "correct horse battery"),
                "password_hash",
            ),
            token_sha256: quoted(&token, "token_sha256"),
            documented: reference(),
            folder,
        };
        for (name, text) in [
            ("ca.pem", authority.pem()),
            ("page.html", "<p>later</p>".to_owned()),
            ("url", "http://127.0.0.1:9/".to_owned()),
            ("hash", fixture.password_hash.clone()),
            ("sha256", fixture.token_sha256.clone()),
            ("list", "192.0.2.0/24\n".to_owned()),
            ("registry", "{\"auths\": {}}".to_owned()),
            ("routing.key", "0123456789abcdef0123456789abcdef".to_owned()),
            ("template.json", "{\"text\": \"{{summary}}\"}".to_owned()),
        ] {
            fs::write(fixture.folder.path().join(name), text).expect("a temporary folder takes a file");
        }
        fixture
    }

    /// Loads a settings file with environment variables. It starts no process, because the test loads about a thousand
    /// files.
    fn load(&self, toml: &str, variables: &[(&str, &str)]) -> Result<LoadedSettings, SettingsError> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let file = write_settings(folder.path(), &self.fill_in(toml));
        let environment = variables.iter().copied().collect::<Environment>();
        config::load(&SettingsSources {
            file: Some(file),
            environment,
            ..SettingsSources::default()
        })
    }

    fn fill_in(&self, text: &str) -> String {
        let folder = self.folder.path().display().to_string();
        let words = [
            ("{folder}", &folder),
            ("{hash}", &self.password_hash),
            ("{token}", &self.token_sha256),
        ];
        words
            .iter()
            .fold(text.to_owned(), |text, (word, value)| text.replace(word, value))
    }

    /// Returns the differences from a release. Uses one thread per core.
    fn differences(&self, settings: &[Setting<'_>]) -> Vec<String> {
        let (next, broken) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
        std::thread::scope(|scope| {
            for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
                scope.spawn(|| {
                    while let Some(setting) = settings.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let found = self.setting_differences(setting);
                        broken.lock().expect("no thread panics with it").extend(found);
                    }
                });
            }
        });
        broken.into_inner().expect("no thread panics with it")
    }

    fn setting_differences(&self, setting: &Setting<'_>) -> Vec<String> {
        let mut broken = Vec::new();
        for value in &setting.key.values {
            if let Err(refused) = self.load(&setting.file(Some(value)).0, &[]) {
                broken.push(format!(
                    "{} = {value} is rejected: {}",
                    setting.shown(),
                    shown(&refused)
                ));
            }
        }
        let default = self.default_of(setting);
        if setting.key.default.is_some() && default != setting.key.default {
            broken.push(format!(
                "{}: the default was {:?} and is {default:?}",
                setting.shown(),
                setting.key.default
            ));
        }
        for variable in &setting.key.variables {
            let value = self.fill_in(&as_variable(&setting.key.values[0]));
            match self.load(&setting.file(None).0, &[(variable, &value)]) {
                Ok(loaded) if is_set_by(&loaded, variable) => {}
                Ok(_) => broken.push(format!("{}: {variable} does not set it", setting.shown())),
                Err(refused) => broken.push(format!("{variable}={value} is rejected: {}", shown(&refused))),
            }
        }
        broken
    }

    /// Returns the default of a key.
    fn default_of(&self, setting: &Setting<'_>) -> Option<String> {
        let is_value = |text: &&str| {
            matches!(*text, "true" | "false")
                || text.starts_with(|first: char| first.is_ascii_digit() || "\"[{".contains(first))
        };
        self.loaded_default_of(setting).or_else(|| {
            let head = without_brackets(&setting.table.table);
            let documented = self
                .documented
                .iter()
                .find(|(table, key, _)| *table == head && key == setting.name);
            documented
                .map(|(_, _, default)| default.as_str())
                .filter(is_value)
                .map(str::to_owned)
        })
    }

    /// Returns the default that loading reports. The key in the loaded values is found by the line on which it was set.
    fn loaded_default_of(&self, setting: &Setting<'_>) -> Option<String> {
        let (toml, at) = setting.file(setting.key.values.first().map(String::as_str));
        let set = self.load(&toml, &[]).ok()?;
        let is_here =
            |origin: &ValueOrigin| matches!(origin, ValueOrigin::File { line, .. } if usize::try_from(*line) == Ok(at));
        let here = set.values.into_iter().find(|value| is_here(&value.origin))?;
        let unset = self.load(&setting.file(None).0, &[]).ok()?;
        let found = unset.values.into_iter().find(|value| value.key == here.key)?;
        (found.origin == ValueOrigin::Default).then_some(found.value)
    }

    /// Returns the table with the current defaults of its keys.
    fn with_current_defaults(&self, table: &Table) -> Table {
        let with_default = |setting: Setting<'_>| {
            let default = self.default_of(&setting);
            (setting.name.to_owned(), json!(Key { default, ..setting.key }))
        };
        Table {
            keys: settings(table).into_iter().map(with_default).collect(),
            ..table.clone()
        }
    }
}

fn shown(refused: &SettingsError) -> String {
    let faults = refused
        .faults
        .faults
        .iter()
        .map(|fault| format!("{}: {}", fault.key, fault.wrong));
    faults.collect::<Vec<_>>().join("; ")
}

fn is_set_by(loaded: &LoadedSettings, variable: &str) -> bool {
    loaded
        .values
        .iter()
        .any(|value| matches!(&value.origin, ValueOrigin::Environment { name } if name == variable))
}

/// Returns the text in quotes that belongs to a key.
fn quoted(toml: &str, key: &str) -> String {
    let line = toml
        .lines()
        .find(|line| line.starts_with(key))
        .unwrap_or_else(|| panic!("no {key} in {toml}"));
    line.split('"').nth(1).expect("a text in quotes").to_owned()
}

#[test]
fn released_variables_without_a_settings_key_still_work() {
    let fixture = Fixture::new();
    let endpoints = [(
        "REGIONAL_ENDPOINTS",
        "us-east:http://127.0.0.1:9,eu-west:https://eu.example.com",
    )];
    let loaded = fixture
        .load("", &endpoints)
        .expect("a variable alone configures a pool");
    assert!(is_set_by(&loaded, "REGIONAL_ENDPOINTS"));
    for (value, is_accepted) in [("true", true), ("false", false)] {
        let enabled = [endpoints[0], ("LOAD_BALANCER_ENABLED", value)];
        assert_eq!(fixture.load("", &enabled).is_ok(), is_accepted, "{value}");
    }

    let node = TestNode::start("web-1");
    let settings = Settings::one("web", "http", [node.address()]).peer_line("id = \"of-the-file\"");
    let file = write_settings(fixture.folder.path(), &settings.evenkeel_toml());
    let named = |file: &Path| file.display().to_string();
    let peer = Peer::start_bare(&[("EVENKEEL_CONFIG", &named(&file))]);
    assert_eq!(peer.json("/api/health/detailed")["peer"]["id"], "of-the-file");
}
