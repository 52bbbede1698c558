use std::fs;
use std::net::TcpListener;
use std::path::Path;

use evenkeel_core::model::{Catalog, SharedKind};
use evenkeel_proxy::{ListenerSettings, Protocol};
use proptest::prelude::*;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::config::{SettingsSources, descriptions::descriptions, load_text, read_shared_items};
use crate::peer::{ObstacleCause, SharedItemState};

const WEB: &str = "[[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\n";
const SECRET: &str = "http://secret.example/";

/// A machine that permits the folders `www` and `logs`, and has a secret in `private`.
struct BoundedMachine {
    folder: TempDir,
    layer: SharedLayer,
}

impl BoundedMachine {
    fn new(sections: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for name in ["www", "logs", "private"] {
            fs::create_dir(root.join(name)).unwrap();
            std::os::unix::fs::symlink(root.join("private"), root.join(name).join("out")).unwrap();
        }
        fs::write(root.join("www/page.html"), "public").unwrap();
        fs::write(root.join("private/page.html"), SECRET).unwrap();

        let text = format!(
            "[peer]\ndata_dir = '{0}'\n[catalog]\nfollow_file = false\naccept_shared = true\n\
             file_folders = ['{0}/www']\nlog_folders = ['{0}/logs']\n{sections}",
            root.display()
        );
        let loaded = load_text(&text, &SettingsSources::default()).unwrap();
        let layer = SharedLayer::restore(&loaded.settings, &loaded.values, &[]);
        Self { folder, layer }
    }

    fn take(&mut self, shared: &Value, cause: SelectionCause) -> Settings {
        let layer = &mut self.layer;
        layer.wanted = read_shared_items(shared.as_object().unwrap()).unwrap_or_default();
        layer.set_selection(layer.select(layer.own(), &layer.wanted, &[], cause));
        layer.selection.merge_with(layer.own())
    }

    fn states(&self) -> Vec<SharedItemState> {
        self.layer.selection.items.iter().map(|item| item.state).collect()
    }
}

fn error_page(listener: &ListenerSettings) -> Option<&[u8]> {
    let Protocol::Http(http) = &listener.protocol else {
        return None;
    };
    Some(&http.error_pages.pages.first()?.body)
}

#[test]
fn own_keys_win_also_in_inner_tables_and_in_a_listener_without_an_address() {
    let addition = "[[listener]]\nname = 'more'\nmax_connections = 7\n";
    let mut machine = BoundedMachine::new(&format!("{WEB}tls = {{ handshake_timeout = '3s' }}\n{addition}"));
    assert_eq!(machine.layer.problems().len(), 1, "the addition has no effect yet");

    let shared = json!({ "listener": [
        { "name": "web", "tls": { "handshake_timeout": "4s", "min_version": "1.3" } },
        { "name": "more", "listen": "127.0.0.1:0", "max_connections": 9 },
    ] });
    let listeners = machine.take(&shared, SelectionCause::Update).peer.proxy.listeners;

    assert_eq!(listeners[0].tls.as_ref().unwrap().handshake_timeout.as_secs(), 3);
    assert_eq!(listeners[1].connections_max, 7);
    let values = machine.layer.item_values();
    let version = values.iter().find(|value| value.key.ends_with("tls.min_version"));
    assert_eq!(version.unwrap().value, "\"1.3\"");
    assert_eq!(machine.layer.problems(), []);
}

#[test]
fn an_own_webhook_never_gets_the_url_of_the_catalog() {
    let mut machine = BoundedMachine::new(&format!("[[webhook]]\nname = 'ops'\nurl = '{SECRET}'"));
    let shared = json!({ "webhook": [{ "name": "ops", "url": "http://other.example/" }] });

    let settings = machine.take(&shared, SelectionCause::Update);

    assert_eq!(settings.peer.receivers, machine.layer.own().peer.receivers);
    assert_eq!(machine.states(), [SharedItemState::Replaced]);
    assert!(
        !json!(machine.layer.visible_own_items())
            .to_string()
            .contains("secret.example")
    );
}

#[test]
fn a_busy_port_stays_untried_even_after_a_rollback() {
    let mut machine = BoundedMachine::new(WEB);
    let owner = TcpListener::bind("127.0.0.77:0").unwrap();
    let shared = json!({ "listener": [{ "name": "db", "listen": owner.local_addr().unwrap() }] });
    machine.take(&shared, SelectionCause::Update);
    drop(owner);

    machine.take(&json!({}), SelectionCause::Update);
    machine.take(&shared, SelectionCause::Reload);

    let obstacle = machine.layer.selection.items[0].obstacle.as_ref().unwrap();
    assert_eq!(obstacle.cause, ObstacleCause::PortBusy);
}

#[test]
fn a_new_listener_cannot_take_the_port_of_one_that_works() {
    let mut machine = BoundedMachine::new(WEB);
    let old = json!({ "name": "old", "listen": "127.0.0.78:9071" });
    let new = json!({ "name": "new", "listen": "127.0.0.78:9071" });
    machine.take(&json!({ "listener": [old] }), SelectionCause::Update);

    machine.take(&json!({ "listener": [new, old] }), SelectionCause::Update);

    assert_eq!(machine.states(), [SharedItemState::Unused, SharedItemState::Used]);
}

#[test]
fn a_listener_that_cannot_move_keeps_its_port_from_another_one() {
    let mut machine = BoundedMachine::new(WEB);
    let owner = TcpListener::bind("127.0.0.79:0").unwrap();
    let busy = owner.local_addr().unwrap().to_string();
    let at = |a: &str, b: &str| json!({ "listener": [{ "name": "a", "listen": a }, { "name": "b", "listen": b }] });
    let before = machine.take(&at("127.0.0.79:9071", "127.0.0.79:9072"), SelectionCause::Update);

    let after = machine.take(&at("127.0.0.79:9072", &busy), SelectionCause::Update);

    assert_eq!(machine.states(), [SharedItemState::LastGood; 2]);
    assert_eq!(after.peer.proxy.listeners, before.peer.proxy.listeners);
}

#[test]
fn a_missing_error_page_does_not_take_tls_from_a_listener() {
    let mut machine = BoundedMachine::new(WEB);
    let page = json!({ "status": "404", "file": machine.folder.path().join("www/missing.html") });
    let shared = json!({ "listener": [{ "name": "web", "tls": {}, "error_pages": { "page": page } }] });

    for cause in [SelectionCause::Update, SelectionCause::Reload] {
        assert!(machine.take(&shared, cause).peer.proxy.listeners[0].tls.is_some());
        assert_eq!(machine.states(), [SharedItemState::Partial]);
    }
}

#[test]
fn a_port_for_clients_with_certificates_stays_closed_without_an_authority() {
    let mut machine = BoundedMachine::new(WEB);
    let listener = json!({ "name": "partners", "listen": "127.0.0.1:0", "tls": { "client_certificates": {} } });

    machine.take(&json!({ "listener": [listener] }), SelectionCause::Update);

    assert_eq!(machine.states(), [SharedItemState::Unused]);
    assert!(machine.layer.problems()[0].message.contains("ca_file"));
}

#[test]
fn an_own_key_that_breaks_a_shared_listener_is_rejected() {
    let mut machine = BoundedMachine::new(WEB);
    machine.take(
        &json!({ "listener": [{ "name": "db", "listen": "127.0.0.1:0" }] }),
        SelectionCause::Update,
    );
    let edited = BoundedMachine::new(&format!("{WEB}[[listener]]\nname = 'db'\nproxy_protocol = true"));

    let layer = &machine.layer;
    let selection = layer.select(edited.layer.own(), &layer.wanted, &[], SelectionCause::Reload);

    let reason = layer
        .describe_broken_listener(&edited.layer.own().peer, &selection)
        .unwrap();
    assert!(reason.starts_with("listener \"db\": proxy_protocol"), "{reason}");
}

#[test]
fn a_listener_keeps_its_error_page_while_the_file_is_missing() {
    let mut machine = BoundedMachine::new(WEB);
    let file = machine.folder.path().join("www/page.html");
    let page = json!({ "status": "500-599", "file": file });
    let shared = json!({ "listener": [{ "name": "web", "error_pages": { "page": page } }] });
    machine.take(&shared, SelectionCause::Update);

    fs::remove_file(&file).unwrap();
    let settings = machine.take(&shared, SelectionCause::Reload);
    assert_eq!(error_page(&settings.peer.proxy.listeners[0]).unwrap(), b"public");
    assert!(machine.layer.selection.needs_another_attempt());

    fs::write(&file, "newer").unwrap();
    let settings = machine.take(&shared, SelectionCause::Update);
    assert_eq!(error_page(&settings.peer.proxy.listeners[0]).unwrap(), b"newer");
}

#[test]
fn only_folders_renamed_pools_and_closed_ports_precede_their_catalog() {
    let catalog = |pool: &str, more: &str| -> Catalog {
        let text = format!("[[pool]]\nname = '{pool}'\n[[shared.listener]]\nname = 'db'\npool = '{pool}'\n{more}");
        load_text(&text, &SettingsSources::default())
            .unwrap()
            .settings
            .peer
            .catalog
    };
    let folder = "[[shared.files]]\nname = 'docs'\nroot = '/var/www'\n";
    let next = catalog(
        "new",
        &format!("via = false\n[[shared.listener]]\nname = 'admin'\n{folder}"),
    );

    let mut layer = BoundedMachine::new(WEB).layer;
    let removed = "[[shared.listener]]\nname = 'removed'\nlisten = '127.0.0.1:0'";
    layer.wanted = catalog("old", removed).shared().to_vec();

    layer.prepare_for(&next);

    assert_eq!(layer.wanted, catalog("new", folder).shared());
}

/// Whoever adds such a key has to decide whether the catalog may set it.
#[test]
fn each_key_that_names_a_file_or_a_program_is_local_or_confined() {
    let mut shareable = Vec::new();
    for kind in SharedKind::ALL {
        for section in descriptions() {
            for key in &section.keys {
                let full_name = format!("{}.{}", section.name, key.name);
                let Some(name) = full_name.strip_prefix(&format!("{}.", kind.section())) else {
                    continue;
                };
                let words = format!("{} {}", key.name, key.allowed);
                let names_local_thing = ["file", "folder", "command", "program"]
                    .iter()
                    .any(|word| words.contains(word));
                if names_local_thing && !kind.local_keys().iter().any(|local| name.starts_with(local)) {
                    shareable.push(full_name);
                }
            }
        }
    }
    assert_eq!(
        shareable,
        ["listener.error_pages.page.file", "listener.access_log.to", "files.root"]
    );
}

/// Returns shared settings for each key that can name this path, or the machine's command.
fn settings_that_name(path: &Path) -> [Value; 7] {
    let page = path.join("page.html");
    let listener = |key: &str, value: Value| json!({ "listener": [{ "name": "web", key: value }] });
    [
        listener("error_pages", json!({ "page": { "status": "404", "file": page } })),
        listener(
            "access_log",
            json!({ "to": format!("file:{}/new.log", path.display()) }),
        ),
        json!({ "files": [{ "name": "docs", "root": path }] }),
        listener("tls", json!({ "certificates": { "certificate_file": page } })),
        json!({ "webhook": [{ "name": "ops", "url_file": page }] }),
        json!({ "address": [{ "address": "192.0.2.10/24", "command": "own" }] }),
        json!({ "command": [{ "name": "new", "run": [page] }] }),
    ]
}

proptest! {
    #[test]
    fn shared_settings_stay_in_their_folders_and_name_no_program(
        names in prop::collection::vec(prop::sample::select(vec!["www", "logs", "private", "out", "..", "."]), 0..4),
    ) {
        let mut machine = BoundedMachine::new(WEB);
        let root = machine.folder.path().canonicalize().unwrap();
        // The first name keeps `..` inside the temporary folder in most cases; the others are skipped.
        let path = names.iter().fold(root.join("www"), |path, name| path.join(name));
        let target = path.canonicalize().ok();
        prop_assume!(target.as_ref().is_none_or(|target| target.starts_with(&root)));

        for shared in settings_that_name(&path) {
            let peer = machine.take(&shared, SelectionCause::Update).peer;

            prop_assert!(error_page(&peer.proxy.listeners[0]).is_none_or(|page| page == b"public"));
            prop_assert!(peer.addresses.is_empty() && peer.proxy.listeners[0].tls.is_none());
            prop_assert!(peer.receivers.webhooks.is_empty() && peer.receivers.commands.is_empty());
            if shared.get("files").is_some() && machine.states() == [SharedItemState::Used] {
                prop_assert!(target.as_ref().is_none_or(|target| target.starts_with(root.join("www"))));
            }
        }
        for folder in ["", "www", "private"] {
            prop_assert!(!root.join(folder).join("new.log").exists());
        }
    }
}
