//! The changes of `join --carry-to` to the settings file, and their reversal by `leave`. Comments in the file record
//! the previous values, so one atomic write saves both.

use evenkeel_cluster::guard::CarryRule;
use evenkeel_core::model::RegionName;
use toml_edit::{Array, DocumentMut, Item, Table, Value, value};

use super::carrier::parse_rule;
use super::settings_file::SettingsFile;
use crate::api::client::CliError;

/// The beginning of each line of the record.
const RECORD_PREFIX: &str = "# `evenkeel leave` restores: ";
/// The keys that are changed, each with its section.
const CHANGED_KEYS: [(&str, &str); 3] = [("peer", "region"), ("peer", "carry_to"), ("catalog", "accept_shared")];
const PACKAGE_LISTENERS: [PackageListener; 2] = [
    PackageListener {
        name: "web",
        port: 80,
        has_tls: false,
    },
    PackageListener {
        name: "https",
        port: 443,
        has_tls: true,
    },
];

const BUFFERS_KEY: &str = "buffer_responses";

/// A listener in `deploy/debian/evenkeel.toml`.
struct PackageListener {
    name: &'static str,
    port: u16,
    has_tls: bool,
}

impl PackageListener {
    fn address(&self) -> String {
        format!("0.0.0.0:{}", self.port)
    }

    fn matches(&self, table: &Table) -> bool {
        let has = |key: &str, text: &str| table.get(key).and_then(Item::as_str) == Some(text);
        let tls = table.get("tls").and_then(Item::as_table_like);
        let has_default_tls = matches!(tls, Some(tls) if tls.is_empty());

        has("name", self.name)
            && has("listen", &self.address())
            && has_default_tls == self.has_tls
            && table.len() == 2 + usize::from(self.has_tls) + usize::from(buffers_responses(table))
    }

    fn to_toml(&self, has_buffers: bool) -> String {
        let buffers = if has_buffers { "buffer_responses = true\n" } else { "" };
        let tls = if self.has_tls { "tls = {}\n" } else { "" };
        format!(
            "\n[[listener]]\nname = \"{}\"\nlisten = \"{}\"\n{buffers}{tls}",
            self.name,
            self.address()
        )
    }
}

/// Returns true if a listener has `buffer_responses = true`, which only new installations get from the package.
fn buffers_responses(listener: &Table) -> bool {
    listener.get(BUFFERS_KEY).and_then(Item::as_bool) == Some(true)
}

/// Makes `file` that of a carrier, without saving it. Fails if it has a listener that the user has written or changed.
pub(super) fn write(file: &mut SettingsFile, region: &RegionName, rules: &[CarryRule]) -> Result<(), CliError> {
    let listeners = package_listener_names(file).ok_or_else(|| {
        CliError::new(
            "With --carry-to, a peer serves no clients, but the settings have a listener of your own",
            "Nothing was changed. Remove that [[listener]], and join again. To keep it, set `carry_to` in [peer] and \
             join without --carry-to; this machine then gets the private keys of all sites.",
        )
    })?;

    // A second run keeps the record of the first.
    let mut record = file.take_comments(RECORD_PREFIX)?;
    if record.is_empty() {
        let mut previous = DocumentMut::new();
        previous.insert("listeners", value(listeners));
        let tables = file.item("listener").and_then(Item::as_array_of_tables);
        if tables.is_some_and(|tables| tables.iter().any(buffers_responses)) {
            previous.insert(BUFFERS_KEY, value(true));
        }
        for (section, key) in CHANGED_KEYS {
            if let Some(old) = file.value(section, key) {
                previous.insert(key, value(old.clone().decorated(" ", "")));
            }
        }
        record = previous.to_string();
    }

    // Sites may depend on the addresses that the file has already.
    let written = file.value("peer", "carry_to").and_then(Value::as_array);
    let mut carry_to = written.cloned().unwrap_or_default();
    for rule in rules {
        if !parse_rules(&carry_to).contains(rule) {
            carry_to.push(rule.to_string());
        }
    }

    file.comment_out("listener");
    file.set("peer", "region", region.as_str());
    file.set("peer", "carry_to", carry_to);
    file.set("catalog", "accept_shared", false);
    file.add_comments(RECORD_PREFIX, &record);
    Ok(())
}

/// Returns the entries of `carry_to` in the file.
pub(super) fn written_rules(file: &SettingsFile) -> Vec<CarryRule> {
    let written = file.value("peer", "carry_to").and_then(Value::as_array);
    written.map(parse_rules).unwrap_or_default()
}

fn parse_rules(list: &Array) -> Vec<CarryRule> {
    list.iter()
        .filter_map(|entry| parse_rule(entry.as_str()?).ok())
        .collect()
}

/// Returns the names of the listeners in the file; `None` unless all are as in the package.
fn package_listener_names(file: &SettingsFile) -> Option<Array> {
    let mut names = Array::new();
    let Some(listeners) = file.item("listener") else {
        return Some(names);
    };

    for table in listeners.as_array_of_tables()? {
        names.push(PACKAGE_LISTENERS.iter().find(|known| known.matches(table))?.name);
    }
    Some(names)
}

/// Reverses [`write()`] if the file has its record. Returns warnings about listeners whose port another program has
/// taken, with which the peer would not start.
pub(super) fn restore(file: &mut SettingsFile, is_port_taken: impl Fn(u16) -> bool) -> Result<Vec<String>, CliError> {
    let mut warnings = Vec::new();
    let record: DocumentMut = file.take_comments(RECORD_PREFIX)?.parse().unwrap_or_default();
    let Some(names) = record.get("listeners").and_then(Item::as_array) else {
        return Ok(warnings);
    };

    for (section, key) in CHANGED_KEYS {
        match record.get(key).and_then(Item::as_value) {
            Some(old) => file.set(section, key, old.clone()),
            None => file.remove(section, key),
        }
    }

    // The user has chosen other listeners since.
    if file.has_section("listener") {
        return Ok(warnings);
    }
    for listener in &PACKAGE_LISTENERS {
        if !names.iter().any(|name| name.as_str() == Some(listener.name)) {
            continue;
        }
        if is_port_taken(listener.port) {
            warnings.push(format!(
                "the listener \"{}\" stays off, because another program uses port {}",
                listener.name, listener.port
            ));
        } else {
            file.append(&listener.to_toml(record.contains_key(BUFFERS_KEY)))?;
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::settings_file::tests::changed;
    use super::*;

    fn package() -> String {
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/debian/evenkeel.toml")).unwrap()
    }

    fn join(file: &mut SettingsFile) -> Result<(), CliError> {
        write(
            file,
            &"home".parse().unwrap(),
            &[parse_rule("192.168.1.0/24:8000").unwrap()],
        )
    }

    #[test]
    fn leaving_restores_the_settings_of_the_package_even_after_two_joins() {
        let joined = changed(&package(), |file| {
            join(file).unwrap();
            file.set("cluster", "existing", true);
        });
        let joined = changed(&joined, |file| join(file).unwrap());

        let left = changed(&joined, |file| {
            assert!(!file.has_section("listener"));
            assert_eq!(file.text("peer", "region"), Some("home"));
            assert!(joined.contains(r#"carry_to = ["192.168.1.0/24:8000"]"#), "{joined}");
            assert!(joined.contains("\naccept_shared = false"), "{joined}");

            assert_eq!(restore(file, |_| false).unwrap(), [""; 0]);
            file.comment_out("cluster");
        });

        changed(&left, |file| {
            assert_eq!(package_listener_names(file).unwrap().len(), 2);
            assert_eq!(file.text("peer", "region"), None);
        });
        assert!(left.contains("\naccept_shared = true"), "{left}");
        assert!(!left.contains("carry_to") && !left.contains(RECORD_PREFIX), "{left}");
    }

    #[test]
    fn a_second_join_adds_its_addresses() {
        let rules = ["192.168.1.0/24:8000", "127.0.0.1:9000"].map(|text| parse_rule(text).unwrap());
        changed(&package(), |file| {
            join(file).unwrap();
            write(file, &"home".parse().unwrap(), &rules[1..]).unwrap();
            assert_eq!(written_rules(file), rules);
        });
    }

    #[test]
    fn a_listener_whose_port_is_taken_stays_off() {
        let left = changed(&package(), |file| {
            join(file).unwrap();
            let warnings = restore(file, |port| port == 80).unwrap();
            assert_eq!(
                warnings,
                ["the listener \"web\" stays off, because another program uses port 80"]
            );
        });
        assert!(
            left.contains("\nname = \"https\"") && !left.contains("\nname = \"web\""),
            "{left}"
        );
    }

    #[test]
    fn a_changed_listener_is_never_removed() {
        for (old, new) in [
            (":80", ":81"),
            ("name = \"web\"", "name = \"web\"\npool = \"app\""),
            ("tls = {}", "tls = { certificate = \"a.pem\" }"),
            ("tls = {}", ""),
        ] {
            let before = package().replace(old, new);
            assert_eq!(changed(&before, |file| assert!(join(file).is_err())), before);
        }
    }
}
