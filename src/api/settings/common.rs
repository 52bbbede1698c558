//! Finds what the files of all machines with listeners have in common, and writes it as shared settings. Pure.

use std::path::Path;

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_core::model::SharedKind;
use serde::Serialize;
use serde_json::{Value, json};

use super::{PeerReports, items_of, name_of};

/// The result of comparing the files of machines.
#[derive(Default, Serialize)]
pub(super) struct CommonSettings {
    /// The peers that were compared.
    pub(super) peers: Vec<String>,
    missing_peers: Vec<String>,
    /// The common items, as the part `shared` of a catalog. The secrets of webhooks are hidden.
    shared: JsonObject,
    /// A line for each item or key that is not the same at all peers.
    differences: Vec<String>,
    /// The keys of common items that only the file of a machine can have.
    local_keys: Vec<String>,
    /// The values for `[catalog]` that the common items need.
    file_folders: Vec<String>,
    log_folders: Vec<String>,
}

impl CommonSettings {
    /// Compares the own items of the peers that have listeners.
    pub(super) fn from_reports(reports: &PeerReports) -> Self {
        let mut common = Self {
            missing_peers: reports.silent_peers(),
            ..Self::default()
        };

        let mut files = Vec::new();
        for answer in &reports.peers {
            if let Some(report) = &answer.report
                && report.has_listeners
            {
                common.peers.push(answer.peer.clone());
                files.push(&report.own_items);
            }
        }

        for kind in SharedKind::ALL {
            common.compare_lists(kind, &files);
        }
        common
    }

    fn compare_lists(&mut self, kind: SharedKind, files: &[&JsonObject]) {
        let mut names = Vec::new();
        for file in files {
            for item in items_of(file, kind) {
                push_once(&mut names, name_of(item, kind));
            }
        }

        let mut items = Vec::new();
        for name in &names {
            if let Some(item) = self.compare_item(kind, name, files) {
                self.add_folders(&item);
                items.push(item);
            }
        }
        self.shared.insert(kind.section().to_owned(), items.into());
    }

    /// Returns the common form of an item; `None` if it cannot be shared.
    fn compare_item(&mut self, kind: SharedKind, name: &str, files: &[&JsonObject]) -> Option<Value> {
        let label = format!("{} \"{name}\"", kind.section());

        let mut forms = Vec::new();
        let mut owners = Vec::new();
        for (peer, file) in self.peers.iter().zip(files) {
            if let Some(form) = items_of(file, kind).iter().find(|item| name_of(item, kind) == name) {
                forms.push(form.clone());
                owners.push(peer.clone());
            }
        }
        if owners.len() < files.len() {
            self.differences.push(format!("{label}: only at {}", owners.join(", ")));
            return None;
        }

        // A new machine would hold an address that is not routed to it. It would also admit all clients, unless the
        // catalog has `client_certificates = {}`, which is common only if all peers check their clients.
        let checks_clients = |form: &Value| !form["tls"]["client_certificates"].is_null();
        let has_mixed_checks = forms.iter().any(checks_clients) && !forms.iter().all(checks_clients);
        let is_only_for_owners = has_mixed_checks || forms.iter().any(|form| !form["command"].is_null());

        for form in &mut forms {
            for key in kind.local_keys() {
                if remove_key(form, key).is_none() {
                    continue;
                }
                // A machine cannot add keys to a shared webhook.
                if kind == SharedKind::Webhook {
                    self.local_keys
                        .push(format!("{label} {key}, and with it the whole webhook"));
                    return None;
                }
                push_once(&mut self.local_keys, format!("{label} {key}"));
            }
        }

        let mut keys = self.compare_tables(&format!("{label} "), &forms);
        let can_be_shared = match kind {
            // A name alone adds nothing.
            SharedKind::Listener => keys.len() > 1,
            // The lengths of the prefixes may differ.
            SharedKind::Address => keys.contains_key(kind.name_key()),
            // A machine cannot add keys to these.
            SharedKind::Files | SharedKind::Webhook => forms.iter().all(|form| *form == forms[0]),
        };
        if is_only_for_owners {
            keys.insert("peers".to_owned(), owners.into());
        }
        can_be_shared.then_some(Value::Object(keys))
    }

    /// Returns the keys that are the same in the tables of all peers, and adds the other keys to the differences.
    fn compare_tables(&mut self, prefix: &str, tables: &[Value]) -> JsonObject {
        let mut keys = Vec::new();
        for table in tables.iter().filter_map(Value::as_object) {
            for key in table.keys() {
                push_once(&mut keys, key.clone());
            }
        }

        let mut common = JsonObject::new();
        for key in keys {
            let values: Vec<Value> = tables.iter().map(|table| table[&key].clone()).collect();
            if values.iter().all(Value::is_object) {
                let inner = self.compare_tables(&format!("{prefix}{key}."), &values);
                common.insert(key, inner.into());
            } else if values.iter().all(|value| *value == values[0]) {
                common.insert(key, values[0].clone());
            } else {
                let by_peer = self.describe_values(&values);
                self.differences.push(format!("{prefix}{key}: {by_peer}"));
            }
        }
        common
    }

    fn describe_values(&self, values: &[Value]) -> String {
        let mut parts = Vec::new();
        for (peer, value) in self.peers.iter().zip(values) {
            if value.is_null() {
                parts.push(format!("not set at {peer}"));
            } else {
                parts.push(format!("{} at {peer}", format_value(value)));
            }
        }
        parts.join(", ")
    }

    /// Adds the folders that a machine must permit for an item.
    fn add_folders(&mut self, item: &Value) {
        if let Some(root) = item["root"].as_str() {
            push_once(&mut self.file_folders, root.to_owned());
        }

        let pages = match &item["error_pages"]["page"] {
            Value::Array(pages) => pages.as_slice(),
            page => std::slice::from_ref(page),
        };
        for page in pages {
            if let Some(folder) = page["file"].as_str().and_then(folder_of) {
                push_once(&mut self.file_folders, folder);
            }
        }

        let destination = item["access_log"]["to"].as_str().unwrap_or_default();
        if let Some(folder) = destination.strip_prefix("file:").and_then(folder_of) {
            push_once(&mut self.log_folders, folder);
        }
    }

    /// Returns the common items as a part of a catalog file, and everything else as comments.
    pub(super) fn to_toml(&self) -> String {
        let mut text = comment(&format!(
            "The settings that these peers have in common: {}",
            self.peers.join(", ")
        ));
        if !self.missing_peers.is_empty() {
            let missing = self.missing_peers.join(", ");
            text += &comment(&format!("Incomplete: no data from {missing}"));
        }

        for kind in SharedKind::ALL {
            for item in items_of(&self.shared, kind).iter().filter_map(Value::as_object) {
                text += &format_item(kind, item);
            }
        }

        text += &comment_list("These differ, so keep them in evenkeel.toml:", &self.differences);
        text += &comment_list(
            "The catalog cannot have these keys. Keep them in evenkeel.toml, and add them on each new machine:",
            &self.local_keys,
        );
        text + &self.next_steps()
    }

    fn next_steps(&self) -> String {
        let mut text = "\n# Next steps:\n\
            # 1. On each machine, add these keys to evenkeel.toml, and run `sudo evenkeel reload`:\n\
            #      [catalog]\n\
            #      accept_shared = true\n"
            .to_owned();
        for (key, folders) in [("file_folders", &self.file_folders), ("log_folders", &self.log_folders)] {
            if !folders.is_empty() {
                text += &comment(&format!("     {}", format_key(key, &json!(folders))));
            }
        }
        if !self.file_folders.is_empty() || !self.log_folders.is_empty() {
            text += "#    Keep the folders that are already listed there: other sites and logs need them.\n";
        }
        if !self.file_folders.is_empty() {
            text += "#    The catalog can then publish every file in file_folders, so they must have no secrets.\n";
        }

        text + "# 2. Add the sections above to your catalog.toml, and run `sudo evenkeel apply catalog.toml`.\n\
            #    If it already has a shared item of the same name, merge the keys into that one.\n\
            # 3. Remove the shared keys from each evenkeel.toml, where they would win, and reload again.\n\
            #    Keep one complete [[listener]] with `listen`: a peer without one takes only webhooks.\n"
    }
}

fn push_once(list: &mut Vec<String>, text: String) {
    if !list.contains(&text) {
        list.push(text);
    }
}

/// Removes a key such as `command` or `tls.client_certificates.ca_file`, and returns its value. Its table stays.
fn remove_key(table: &mut Value, key: &str) -> Option<Value> {
    match key.split_once('.') {
        Some((section, inner)) => remove_key(table.get_mut(section)?, inner),
        None => table.as_object_mut()?.remove(key),
    }
}

fn folder_of(file: &str) -> Option<String> {
    let folder = Path::new(file).parent().filter(|folder| folder.is_absolute())?;
    Some(folder.display().to_string())
}

/// Formats a comment, which stays one line whatever a peer has sent.
fn comment(line: &str) -> String {
    format!("# {}\n", line.replace(char::is_control, " "))
}

fn comment_list(heading: &str, lines: &[String]) -> String {
    if lines.is_empty() {
        return String::new();
    }

    let mut text = format!("\n# {heading}\n");
    for line in lines {
        text += &comment(&format!("  {line}"));
    }
    text
}

fn format_item(kind: SharedKind, item: &JsonObject) -> String {
    let mut lines = vec![format!("[[shared.{}]]", kind.section())];
    let mut entries = Vec::from_iter(item);
    entries.sort_by_key(|&(key, _)| (key != kind.name_key(), key));
    for (key, value) in entries {
        lines.push(format_key(key, value));
    }

    if kind == SharedKind::Webhook {
        let heading = "Secrets are hidden, and were not compared. Fill them in, and remove the # signs:";
        return comment_list(heading, &lines);
    }
    format!("\n{}\n", lines.join("\n"))
}

fn format_key(key: &str, value: &Value) -> String {
    let is_bare = !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    let key = if is_bare { key.to_owned() } else { quote(key) };
    format!("{key} = {}", format_value(value))
}

/// Formats a value as TOML in one line, so that it also fits into a comment.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => quote(text),
        Value::Array(values) => {
            let values: Vec<String> = values.iter().map(format_value).collect();
            format!("[{}]", values.join(", "))
        }
        Value::Object(table) if !table.is_empty() => {
            let keys: Vec<String> = table.iter().map(|(key, value)| format_key(key, value)).collect();
            format!("{{ {} }}", keys.join(", "))
        }
        same_as_json => same_as_json.to_string(),
    }
}

fn quote(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        match c {
            '"' | '\\' => escaped += &format!("\\{c}"),
            c if c.is_control() => escaped += &format!("\\u{:04X}", u32::from(c)),
            c => escaped.push(c),
        }
    }
    format!("\"{escaped}\"")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::settings::PeerSettingsAnswer;
    use crate::peer::SettingsReport;

    /// Compares the files of the peers `a`, `b` and so on. `null` stands for a silent peer.
    fn compare(files: &[Value]) -> CommonSettings {
        let mut peers = Vec::new();
        for (id, file) in ('a'..='z').zip(files) {
            let report = file.as_object().map(|items| SettingsReport {
                has_listeners: items.contains_key("listener"),
                own_items: items.clone(),
                ..SettingsReport::default()
            });
            peers.push(PeerSettingsAnswer {
                peer: id.to_string(),
                report,
            });
        }
        CommonSettings::from_reports(&PeerReports { peers })
    }

    fn parse_shared(common: &CommonSettings) -> Value {
        toml::from_str::<Value>(&common.to_toml()).unwrap()["shared"].take()
    }

    #[test]
    fn listeners_and_addresses_are_compared_key_by_key_without_local_keys() {
        let file = |level: u8| {
            let tls = json!({ "certificates": [{ "certificate_file": "/etc/a.pem" }] });
            json!({
                "listener": [{ "name": "web", "tls": tls, "compression": { "level": level, "min_size": 9 } }],
                "address": [{ "address": "192.0.2.10/24", "command": "route" }],
            })
        };
        let mut first = file(1);
        first["address"][0]["prefer"] = true.into();
        let witness = json!({});
        let common = compare(&[first, file(2), witness, Value::Null]);

        let expected = json!({
            "listener": [{ "name": "web", "tls": {}, "compression": { "min_size": 9 } }],
            "address": [{ "address": "192.0.2.10/24", "peers": ["a", "b"] }],
        });
        assert_eq!(parse_shared(&common), expected);
        assert_eq!(
            common.differences,
            [
                "listener \"web\" compression.level: 1 at a, 2 at b",
                "address \"192.0.2.10\" prefer: true at a, not set at b"
            ]
        );
        assert_eq!(
            common.local_keys,
            ["listener \"web\" tls.certificates", "address \"192.0.2.10\" command"]
        );
        assert!(common.to_toml().contains("no data from d\n"));
    }

    #[test]
    fn folders_are_shared_whole_and_webhooks_are_comments() {
        let log = json!({ "to": "file:/var/log/lb/web.log", "format": "\"{client}\"\t\\" });
        let listener = json!({ "name": "web", "access_log": log });
        let docs = json!({ "name": "docs", "root": "/var/www/docs" });
        let file = |own: &str| {
            json!({
                "listener": [listener, { "name": own, "via": false }],
                "files": [docs, { "name": "shop", "root": own }],
                "webhook": [{ "name": "ops", "url": "(not shown)" }],
            })
        };
        let common = compare(&[file("one"), file("two\n[[shared.files]]")]);

        assert_eq!(
            parse_shared(&common),
            json!({ "listener": [listener], "files": [docs] })
        );
        let text = common.to_toml();
        for line in [
            "Keep the folders that are already listed",
            "merge the keys into that one",
            "[[shared.listener]]\nname = \"web\"\naccess_log = ",
            "#   [[shared.webhook]]\n",
            "#   listener \"one\": only at a\n",
            " file_folders = [\"/var/www/docs\"]\n",
            " log_folders = [\"/var/log/lb\"]\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn a_new_machine_does_not_admit_clients_without_certificates() {
        let file = |tls: Value| json!({ "listener": [{ "name": "web", "tls": tls }] });
        let checking = file(json!({ "client_certificates": { "ca_file": "/etc/ca.pem", "required": true } }));

        let common = compare(&[checking.clone(), checking.clone()]);
        assert_eq!(parse_shared(&common), file(json!({ "client_certificates": {} })));

        let mixed = compare(&[checking, file(json!({}))]);
        assert_eq!(parse_shared(&mixed)["listener"][0]["peers"], json!(["a", "b"]));
    }

    #[test]
    fn a_webhook_with_a_file_stays_whole_on_the_machines() {
        let file = json!({ "listener": [], "webhook": [{ "name": "ops", "url_file": "/etc/url" }] });
        let text = compare(&[file.clone(), file]).to_toml();

        assert!(
            text.contains("\"ops\" url_file, and with it the whole webhook"),
            "{text}"
        );
        assert!(!text.contains("Fill them in"), "{text}");
    }
}
