//! The settings that a program gives to the builder of its peer, and how they become one document.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;

use evenkeel_core::keys::{KeyFileError, KeyRing};
use evenkeel_core::settings::{
    DocumentError, DocumentFault, DocumentTable, DocumentValue, ValueContent, ValueOrigin, parse_toml,
};

use super::catalog_part::FileKind;
use super::cluster::ClusterOverrides;
use super::loaded::{LoadedSettings, SettingsError};
use super::overrides::set_key;
use super::read_document;
use super::sources::{Environment, MachineDefaults, SettingsSources, StateFolder};

/// Default of `peer.drain`. The whole shutdown has to fit into the 30 seconds that Kubernetes allows.
const DRAIN: &str = "20s";
/// The keys that identify a section in a list. The first one that it has counts.
const IDENTIFYING_KEYS: [&str; 4] = ["name", "id", "host", "address"];

/// The settings that a program has given to the builder of its peer.
#[derive(Clone, Default)]
pub(crate) struct ProgramSettings {
    /// Texts in TOML. A later one overrides an earlier one.
    pub(crate) texts: Vec<String>,
    /// Single values, each after its section and its key. They override the texts.
    pub(crate) values: Vec<(&'static str, &'static str, String)>,
    /// The cluster keys from memory. They override a key file.
    pub(crate) keys: Option<Result<KeyRing, KeyFileError>>,
}

/// The merged settings of a program, which are not validated yet.
pub(crate) struct ProgramDocument {
    root: DocumentTable,
    keys: Option<KeyRing>,
}

/// The input of a program that a document cannot hold.
#[derive(Default)]
pub(super) struct ProgramInput {
    pub(super) cluster: ClusterOverrides,
    /// Names of the drivers that the program implements.
    pub(super) drivers: Vec<String>,
}

impl ProgramSettings {
    /// Merges the defaults of a builder, these texts, and the single values.
    pub(crate) fn to_document(&self, texts: &[String]) -> Result<ProgramDocument, SettingsError> {
        let mut root = DocumentTable::default();
        set_key(&mut root, "peer", "drain", DRAIN, &ValueOrigin::Default);
        for (index, text) in texts.iter().enumerate() {
            let name = match texts.len() {
                1 => "settings".to_owned(),
                _ => format!("settings text {}", index + 1),
            };
            merge_tables(&mut root, parse_toml(&name.into(), text)?);
        }

        let origin = builder_origin();
        // With this section, the peer needs neither a listener nor a pool.
        root.tables_at(&["catalog"], &origin);
        for (section, key, text) in &self.values {
            set_key(&mut root, section, key, text, &origin);
        }

        let keys = self.keys.clone().transpose().map_err(key_error)?;
        if keys.is_some() {
            for cluster in root.tables_at(&["cluster"], &origin) {
                cluster.0.retain(|(key, _)| key != "key_file");
            }
        }
        Ok(ProgramDocument { root, keys })
    }
}

impl ProgramDocument {
    /// Returns the address in `cluster.listen`, if it is valid.
    pub(crate) fn listen(&self) -> Option<SocketAddr> {
        self.root.get("cluster")?.as_table()?.text("listen")?.parse().ok()
    }

    /// Validates the settings. Without a value for `peer.data_dir`, the peer has no data folder. `bound` is the address
    /// of the cluster's socket, if there is one already, and `drivers` are the names of the program's drivers.
    pub(crate) fn load(self, bound: Option<SocketAddr>, drivers: Vec<String>) -> Result<LoadedSettings, SettingsError> {
        let machine = MachineDefaults {
            state: StateFolder::Own(PathBuf::new()),
            ..MachineDefaults::of_process(&Environment::default())
        };
        let sources = SettingsSources {
            machine,
            ..Default::default()
        };

        let cluster = ClusterOverrides {
            is_from_builder: true,
            keys: self.keys,
            bound,
        };
        let input = ProgramInput { cluster, drivers };
        read_document(
            FileKind::Settings,
            "settings".into(),
            self.root,
            None,
            &sources,
            Some(input),
        )
    }
}

/// Returns the origin of the values that methods of the builder set.
pub(crate) fn builder_origin() -> ValueOrigin {
    ValueOrigin::File {
        path: "Peer::builder".into(),
        line: 0,
    }
}

/// Returns the error for an invalid argument of a method of the builder.
pub(crate) fn builder_error(method: &str, why: String) -> SettingsError {
    DocumentError::from(DocumentFault::new(builder_origin(), method, why)).into()
}

/// Returns the error for a key from memory that cannot be used.
pub(crate) fn key_error(why: impl Display) -> SettingsError {
    builder_error("key", why.to_string())
}

/// Adds the keys of a `later` table. Each value keeps its origin, so that an error names its text and its line.
fn merge_tables(table: &mut DocumentTable, later: DocumentTable) {
    for (key, value) in later.0 {
        let Some(earlier) = table.get_mut(&key) else {
            table.set(&key, value);
            continue;
        };

        earlier.origin = value.origin;
        match (&mut earlier.content, value.content) {
            (ValueContent::Table(inner), ValueContent::Table(added)) => merge_tables(inner, added),
            (ValueContent::List(sections), ValueContent::List(added)) if are_sections(&added) => {
                sections.retain(|old| !added.iter().any(|new| is_same_section(old, new)));
                sections.extend(added);
            }
            (content, replacement) => *content = replacement,
        }
    }
}

fn are_sections(list: &[DocumentValue]) -> bool {
    list.first().is_some_and(|first| first.as_table().is_some())
}

/// Returns true if two sections of a list have the same name, or have no name and the same content.
fn is_same_section(old: &DocumentValue, new: &DocumentValue) -> bool {
    let (Ok(old), Ok(new)) = (old.to_json(), new.to_json()) else {
        return false;
    };
    match IDENTIFYING_KEYS.into_iter().find(|key| new.get(*key).is_some()) {
        Some(key) => old.get(key) == new.get(key),
        None => old == new,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(texts: &[&str], bound: Option<SocketAddr>) -> Result<LoadedSettings, SettingsError> {
        let texts: Vec<String> = texts.iter().map(|text| (*text).to_owned()).collect();
        ProgramSettings::default()
            .to_document(&texts)?
            .load(bound, vec!["cloud".to_owned()])
    }

    #[test]
    fn a_later_text_overrides_keys_and_sections_with_the_same_name() {
        let first = "peer = { region = 'sa', workers = 3 }\npool = [{ name = 'a' }, { name = 'b', http2 = true }]";
        let second = "peer.workers = 5\npool = [{ name = 'b' }, { name = 'c' }]";
        let peer = load(&[first, second], None).unwrap().settings.peer;

        assert_eq!((peer.region.as_str(), peer.proxy.workers.get()), ("sa", 5));
        let pools = serde_json::json!([{ "name": "a" }, { "name": "b" }, { "name": "c" }]);
        assert_eq!(peer.desired["pool"], pools);
    }

    #[test]
    fn errors_name_their_text_and_their_line() {
        let texts = ["[peer]\nworkers = 0", "\n\n[peer]\nannounce = 'soon'"];
        let error = load(&texts, None).unwrap_err().to_string();
        assert!(error.contains("settings text 1 line 2: peer.workers"), "{error}");
        assert!(error.contains("settings text 2 line 4: peer.announce"), "{error}");
    }

    #[test]
    fn the_drain_is_shorter_unless_the_program_sets_it() {
        for (text, seconds, is_set) in [("", 20, false), ("peer.drain = '90s'", 90, true)] {
            let loaded = load(&[text], None).unwrap();
            let shown = loaded.values.iter().find(|value| value.key == "peer.drain").unwrap();
            assert_eq!(loaded.settings.peer.proxy.drain.as_secs(), seconds);
            assert_eq!(shown.origin.is_document(), is_set);
        }
    }

    #[test]
    fn a_bound_port_is_advertised_and_the_traffic_port_is_any_free_one() {
        let text = "cluster = { listen = '127.0.0.1:0', advertise = '127.0.0.7' }";
        let loaded = load(&[text], "127.0.0.1:41234".parse().ok()).unwrap();
        let cluster = loaded.settings.peer.cluster.unwrap();
        assert_eq!(cluster.advertise.unwrap().get().to_string(), "127.0.0.7:41234");
        assert_eq!(cluster.traffic_address().port(), 0);
    }

    #[test]
    fn a_pool_may_name_a_driver_of_the_program() {
        for (driver, is_missing) in [("cloud", false), ("other", true)] {
            let text = format!("[[pool]]\nname = 'a'\nfailover.driver = '{driver}'");
            let warnings = load(&[&text], None).unwrap().warnings;
            let warns = warnings.iter().any(|warning| warning.message.contains("no [[driver]]"));
            assert_eq!(warns, is_missing, "{warnings:?}");
        }
    }
}
