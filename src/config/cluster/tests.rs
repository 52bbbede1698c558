//! Tests of `[cluster]`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use evenkeel_cluster::link::TrustSource;
use evenkeel_core::keys::{ClusterKey, KeyRing};

use super::*;
use crate::config::{LoadedSettings, SettingsError, SettingsFlags, SettingsSources, read_text};

/// A valid pool, which settings need besides the cluster.
const POOL: &str = r#"[[pool]]
name = "web"
node = [{ id = "web-1", address = "127.0.0.1:3000" }]
"#;

fn load(cluster: &str, sources: &SettingsSources) -> Result<LoadedSettings, SettingsError> {
    read_text(
        crate::config::FileKind::Settings,
        "evenkeel.toml",
        &format!("{POOL}{cluster}"),
        None,
        sources,
    )
}

fn settings(cluster: &str, sources: &SettingsSources) -> ClusterSettings {
    let loaded = load(cluster, sources).unwrap_or_else(|error| panic!("{error}"));
    loaded.settings.peer.cluster.expect("a cluster")
}

/// Returns the errors as text, the first without the name of the file.
fn faults(cluster: &str) -> String {
    let faults = load(cluster, &SettingsSources::default())
        .expect_err("the settings are invalid")
        .faults
        .to_string();
    faults.trim_start_matches("evenkeel.toml ").to_owned()
}

fn key_file(folder: &Path, name: &str, keys: &[&ClusterKey]) -> String {
    let path = folder.join(name);
    let text: String = keys
        .iter()
        .map(|key| format!("{}\n", key.to_text().trim_end()))
        .collect();
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[test]
fn the_cluster_section_is_optional_and_loopback_needs_no_key() {
    assert_eq!(
        load("", &SettingsSources::default()).unwrap().settings.peer.cluster,
        None
    );
    let cluster = settings(
        r#"[cluster]
listen = "127.0.0.1:0""#,
        &SettingsSources::default(),
    );
    assert_eq!(
        (cluster.name.as_str(), cluster.preset, cluster.advertise),
        ("evenkeel", Preset::default(), None)
    );
    assert_eq!(cluster.trust, TrustSource::Keys(KeyRing::of_loopback(&cluster.name)));
    let with_port = settings(
        r#"[cluster]
listen = "[::1]:7940""#,
        &SettingsSources::default(),
    );
    assert_eq!(
        with_port.advertise.map(AdvertisedAddress::get),
        Some("[::1]:7940".parse().unwrap())
    );
    for (advertise, expected) in [
        ("::1", "[::1]:7945"),
        ("127.0.0.2", "127.0.0.2:7945"),
        ("[::1]:7941", "[::1]:7941"),
    ] {
        let text = format!(
            r#"[cluster]
listen = "[::1]:7945"
advertise = "{advertise}""#
        );
        let advertised = settings(&text, &SettingsSources::default())
            .advertise
            .map(AdvertisedAddress::get);
        assert_eq!(advertised, Some(expected.parse().unwrap()), "{advertise}");
    }
}

#[test]
fn every_key_is_applied() {
    let folder = tempfile::tempdir().unwrap();
    let (first, second) = (ClusterKey::generate().unwrap(), ClusterKey::generate().unwrap());
    let file = key_file(folder.path(), "cluster.key", &[&first, &second]);
    let text = format!(
        r#"
        [cluster]
        name = "prod"
        listen = "0.0.0.0:7940"
        advertise = "10.0.0.1:7940"
        preset = "wan"
        seeds = ["10.0.0.1", "[fd00::1]:7940", "peers.internal:7941", "lb-2"]
        key_file = {file:?}
        "#
    );
    let cluster = settings(&text, &SettingsSources::default());
    assert_eq!((cluster.name.as_str(), cluster.preset), ("prod", Preset::Wan));
    assert_eq!(cluster.listen, "0.0.0.0:7940".parse().unwrap());
    assert_eq!(
        cluster.advertise.map(AdvertisedAddress::get),
        Some("10.0.0.1:7940".parse().unwrap())
    );
    let seeds = [
        Seed::Address("10.0.0.1:7940".parse().unwrap()),
        Seed::Address("[fd00::1]:7940".parse().unwrap()),
        Seed::Name("peers.internal".into(), 7_941),
        Seed::Name("lb-2".into(), 7_940),
    ];
    assert_eq!(cluster.seeds, seeds);
    let TrustSource::Keys(ring) = &cluster.trust else {
        panic!("keys")
    };
    assert_eq!(
        ring.issuing().fingerprint(),
        first.fingerprint(),
        "the first key is the issuing one"
    );
    assert_eq!(ring.trusted().count(), 2);
}

#[test]
fn errors_about_the_cluster_show_a_hint() {
    for (text, expected) in [
        (
            "[cluster]\nlisten = \"10.0.0.1:7940\"",
            r#"line 5: cluster.listen
    found:   "10.0.0.1:7940"
    wrong:   connections to peers on other machines need a cluster key
    hint:    create it with `evenkeel keygen /etc/evenkeel/cluster.key`, copy it to every peer, and write key_file = "/etc/evenkeel/cluster.key"

1 error"#,
        ),
        (
            "[cluster]\nname = \"prod\"",
            r#"line 4: cluster.listen
    wrong:   it is missing
    hint:    write listen = "10.0.0.1:7940" in section [cluster], with the address of this machine

1 error"#,
        ),
        (
            r#"[cluster]
listen = "127.0.0.1:0"
advertise = "0.0.0.0:7940""#,
            r#"line 6: cluster.advertise
    found:   "0.0.0.0:7940"
    wrong:   other peers cannot connect to it; write one address of this machine
    allowed: an IP address to which other peers can connect, "10.0.0.1:7940"; without a port, it has that of `listen`

1 error"#,
        ),
        (
            r#"[cluster]
listen = "127.0.0.1:0"
advertise = "10.0.0.1""#,
            r#"line 6: cluster.advertise
    found:   "10.0.0.1"
    wrong:   it needs a port, because `listen` has none
    hint:    write "10.0.0.1:7940"

1 error"#,
        ),
    ] {
        assert_eq!(faults(text), expected, "{text}");
    }
}

#[test]
fn invalid_seeds_are_rejected_with_the_reason() {
    for (seed, reason) in [
        ("fd00::1", "neither an address nor a host name"),
        ("pe ers", "neither an address nor a host name"),
        ("peers.internal:0", "has no port from 1 to 65535"),
        ("peers.internal:99999", "has no port from 1 to 65535"),
        ("0.0.0.0:7940", "peers cannot connect to"),
        ("10.0.0.1:0", "peers cannot connect to"),
        ("pe ers:7940", "neither an address nor a host name"),
        ("a..b:7940", "neither an address nor a host name"),
        ("http://a:7940", "neither an address nor a host name"),
    ] {
        let text = format!(
            r#"[cluster]
listen = "127.0.0.1:0"
seeds = ["a:1", "{seed}"]"#
        );
        let error = load(&text, &SettingsSources::default()).expect_err(seed);
        let fault = &error.faults.faults[0];
        assert_eq!(
            (error.faults.count(), fault.key.as_str()),
            (1, "cluster.seeds"),
            "{error}"
        );
        assert!(fault.wrong.contains(reason), "{error}");
    }
}

#[test]
fn advertising_a_non_loopback_address_requires_a_key() {
    let errors = faults(
        r#"[cluster]
listen = "127.0.0.1:7940"
advertise = "10.0.0.1:7940""#,
    );
    assert!(
        errors.contains("cluster.advertise") && errors.contains("need a cluster key"),
        "{errors}"
    );
}

#[test]
fn errors_about_key_files_name_the_setting() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    std::fs::write(path("garbage"), "no key").unwrap();
    std::fs::write(path("bytes"), [0xc0, 0xaf]).unwrap();
    std::fs::write(path("empty"), "").unwrap();
    let key = key_file(folder.path(), "cluster.key", &[&ClusterKey::generate().unwrap()]);
    for (lines, key, reason, hint) in [
        (
            format!("key_file = {:?}", path("missing")),
            "key_file",
            "there is no such file",
            "keygen",
        ),
        (format!("key_file = {:?}", path("garbage")), "key_file", "", "keygen"),
        (format!("key_file = {:?}", path("empty")), "key_file", "", "keygen"),
        (
            format!("key_file = {:?}", path("bytes")),
            "key_file",
            "it is not a text",
            "keygen",
        ),
        (
            format!("key_file = {key:?}\nauthority_file = {key:?}"),
            "key_file",
            "cannot be combined",
            "remove key_file",
        ),
        (
            format!("authority_file = {key:?}"),
            "certificate_file",
            "it is missing",
            "three files",
        ),
    ] {
        let text = format!(
            r#"[cluster]
listen = "127.0.0.1:0"
{lines}"#
        );
        let error = load(&text, &SettingsSources::default()).expect_err(&text);
        let fault = &error.faults.faults[0];
        assert_eq!(
            (error.faults.count(), fault.key.clone()),
            (1, format!("cluster.{key}")),
            "{error}"
        );
        assert!(fault.wrong.contains(reason), "{error}");
        // Some causes already say what to do.
        assert!(format!("{} {:?}", fault.wrong, fault.hint).contains(hint), "{error}");
    }
}

#[test]
fn keys_and_names_with_which_the_peer_cannot_start_are_errors() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let issued = rcgen::generate_simple_self_signed(["waw-2.peer.evenkeel".to_owned()]).unwrap();
    let (pem, private) = (
        write("a.pem", &issued.cert.pem()),
        write("a.key", &issued.signing_key.serialize_pem()),
    );
    let notes = write("notes.txt", "no certificate and no key");
    let cluster_key = key_file(folder.path(), "cluster.key", &[&ClusterKey::generate().unwrap()]);
    let files = |authority: &str, certificate: &str, key: &str| {
        format!(
            r#"authority_file = {authority:?}
certificate_file = {certificate:?}
certificate_key_file = {key:?}
[peer]
id = "waw-2""#
        )
    };
    let name = "must end with a letter or digit";
    for (lines, key, message) in [
        (
            format!(
                r#"key_file = {cluster_key:?}
[peer]
id = "waw-2.""#
            ),
            "peer.id",
            name,
        ),
        (
            format!("key_file = {cluster_key:?}\nname = \"shop.\""),
            "cluster.name",
            name,
        ),
        (files(&notes, &pem, &private), "cluster.authority_file", "PEM format"),
        (files(&pem, &notes, &private), "cluster.certificate_file", "PEM format"),
        (files(&pem, &pem, &notes), "cluster.certificate_key_file", "PEM format"),
        (
            files(&pem, &pem, &private),
            "cluster.certificate_file",
            "evenkeel.cluster.evenkeel",
        ),
    ] {
        let text = format!(
            r#"[cluster]
listen = "127.0.0.1:0"
{lines}"#
        );
        let error = load(&text, &SettingsSources::default()).expect_err(&text);
        let fault = &error.faults.faults[0];
        assert_eq!((error.faults.count(), fault.key.as_str()), (1, key), "{error}");
        assert!(fault.wrong.contains(message), "{error}");
    }
    let text = format!(
        r#"
        [cluster]
        listen = "127.0.0.1:0"
        key_file = {cluster_key:?}
        [peer]
        id = "waw-2"
        "#
    );
    assert_eq!(settings(&text, &SettingsSources::default()).name.as_str(), "evenkeel");
}

#[test]
fn expired_certificates_of_the_cluster_get_warnings() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let names = ["waw-2.peer.evenkeel", "evenkeel.cluster.evenkeel"].map(str::to_owned);
    let mut parameters = rcgen::CertificateParams::new(names).unwrap();
    parameters.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = write("a.pem", &parameters.self_signed(&key).unwrap().pem());
    let text = format!(
        r#"
        [cluster]
        listen = "127.0.0.1:0"
        authority_file = {certificate:?}
        certificate_file = {certificate:?}
        certificate_key_file = {:?}
        [peer]
        id = "waw-2"
        "#,
        write("a.key", &key.serialize_pem())
    );
    let loaded = load(&text, &SettingsSources::default()).unwrap_or_else(|error| panic!("{error}"));
    let expired = loaded
        .warnings
        .iter()
        .filter(|warning| warning.message.contains("the certificate has expired"));
    let keys: Vec<&str> = expired.map(|warning| warning.key.as_str()).collect();
    assert_eq!(
        keys,
        ["cluster.authority_file", "cluster.certificate_file"],
        "{:?}",
        loaded.warnings
    );
    let certificates: Vec<String> = loaded
        .settings
        .certificates()
        .into_iter()
        .map(|of| of.purpose)
        .collect();
    assert_eq!(certificates, ["cluster CA", "cluster certificate"]);
}

#[test]
fn a_cluster_key_that_every_user_can_read_gets_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let file = key_file(folder.path(), "cluster.key", &[&ClusterKey::generate().unwrap()]);
    let text = format!(
        r#"[cluster]
listen = "127.0.0.1:0"
key_file = {file:?}"#
    );
    for (mode, is_readable) in [(0o644, true), (0o640, false), (0o600, false)] {
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
        let loaded = load(&text, &SettingsSources::default()).unwrap_or_else(|error| panic!("{error}"));
        let warning = loaded.warnings.iter().find(|warning| warning.key == "cluster.key_file");
        assert_eq!(
            warning.map(|warning| warning.message.contains("chmod 0600")),
            is_readable.then_some(true)
        );
    }
}

#[test]
fn the_first_electors_come_from_electors_expect_or_seeds() {
    let with = |lines: &str| {
        settings(
            &format!(
                r#"[cluster]
listen = "127.0.0.1:0"
{lines}"#
            ),
            &SettingsSources::default(),
        )
    };
    let ids = |names: &[&str]| Electors::new(names.iter().map(|name| name.parse().unwrap())).unwrap();
    assert_eq!(with("").founders, Founders::Seeds);
    assert_eq!(
        with("electors = [\"b\", \"a\", \"c\"]").founders,
        Founders::Named(ids(&["a", "b", "c"]))
    );
    assert_eq!(
        with("expect = 3").founders,
        Founders::Expect(NonZeroU8::new(3).unwrap())
    );
    let environment = [
        ("EVENKEEL_CLUSTER_LISTEN", "127.0.0.1:0"),
        ("EVENKEEL_CLUSTER_ELECTORS", "a, b,c"),
    ];
    let sources = SettingsSources {
        environment: environment.into_iter().collect(),
        ..SettingsSources::default()
    };
    assert_eq!(settings("", &sources).founders, Founders::Named(ids(&["a", "b", "c"])));

    let loaded = load(
        r#"[cluster]
listen = "127.0.0.1:0"
electors = ["a", "b"]"#,
        &SettingsSources::default(),
    )
    .unwrap();
    assert!(
        loaded
            .warnings
            .iter()
            .any(|warning| warning.message.starts_with("two electors")),
        "{:?}",
        loaded.warnings
    );
    for (lines, key, message) in [
        ("electors = []", "electors", "at least one elector"),
        ("electors = [\"a\", \"a\"]", "electors", "elector a is listed twice"),
        ("electors = [\"A\"]", "electors", "not allowed in a name"),
        ("expect = 0", "expect", "less than 1"),
        ("expect = 32", "expect", "more than 31"),
        ("electors = [\"a\"]\nexpect = 1", "expect", "cannot be combined"),
    ] {
        let error = load(
            &format!(
                r#"[cluster]
listen = "127.0.0.1:0"
{lines}"#
            ),
            &SettingsSources::default(),
        )
        .expect_err(lines);
        let fault = &error.faults.faults[0];
        assert_eq!(
            (error.faults.count(), fault.key.clone()),
            (1, format!("cluster.{key}")),
            "{error}"
        );
        assert!(fault.wrong.contains(message), "{error}");
    }
}

#[test]
fn by_default_only_a_peer_without_a_cluster_follows_its_file() {
    let follows = |text: &str, variables: &[(&str, &str)]| {
        let sources = SettingsSources {
            environment: variables.iter().copied().collect(),
            ..SettingsSources::default()
        };
        load(text, &sources)
            .unwrap_or_else(|error| panic!("{error}"))
            .settings
            .peer
            .follow_file
    };
    let cluster = r#"[cluster]
listen = "127.0.0.1:0"
"#;
    assert!(follows("", &[]) && !follows(cluster, &[]));
    assert!(!follows("", &[("EVENKEEL_CLUSTER_LISTEN", "127.0.0.1:0")]));
    assert!(follows(cluster, &[("EVENKEEL_CATALOG_FOLLOW_FILE", "true")]));
    assert!(!follows("[catalog]\nfollow_file = false\n", &[]));
}

#[test]
fn errors_about_a_key_file_do_not_contain_the_key() {
    let folder = tempfile::tempdir().unwrap();
    let key = ClusterKey::generate().unwrap();
    let text = key.to_text().trim_end().to_owned();
    let broken = folder.path().join("cluster.key");
    // The last character is missing.
    std::fs::write(&broken, &text[..text.len() - 1]).unwrap();
    let errors = faults(&format!(
        r#"[cluster]
listen = "127.0.0.1:0"
key_file = {:?}"#,
        broken.display().to_string()
    ));
    let (_, secret) = text.split_once(':').expect("a key begins with its format");
    assert!(!errors.contains(&secret[..8]), "{errors}");
}

#[test]
fn flags_and_environment_can_define_the_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let file = key_file(folder.path(), "cluster.key", &[&ClusterKey::generate().unwrap()]);
    let flags = SettingsFlags {
        cluster_listen: Some("10.0.0.1:7940".into()),
        seeds: Some("10.0.0.1:7940, peers.internal:7940".into()),
        key_file: Some(file),
        ..SettingsFlags::default()
    };
    let environment = [
        ("EVENKEEL_CLUSTER_SEEDS", "10.0.0.9:1"),
        ("EVENKEEL_CLUSTER_NAME", "prod"),
    ];
    let sources = SettingsSources {
        flags,
        environment: environment.into_iter().collect(),
        ..SettingsSources::default()
    };
    let cluster = settings("", &sources);
    assert_eq!(
        (cluster.name.as_str(), cluster.listen.to_string()),
        ("prod", "10.0.0.1:7940".to_owned())
    );
    let seeds = [
        Seed::Address("10.0.0.1:7940".parse().unwrap()),
        Seed::Name("peers.internal".into(), 7_940),
    ];
    assert_eq!(cluster.seeds, seeds, "flags override the environment");

    let environment = [
        ("EVENKEEL_CLUSTER_SEEDS", "10.0.0.9:1,a.b:2"),
        ("EVENKEEL_CLUSTER_LISTEN", "127.0.0.1:0"),
    ];
    let sources = SettingsSources {
        environment: environment.into_iter().collect(),
        ..SettingsSources::default()
    };
    assert_eq!(settings("", &sources).seeds.len(), 2);
    let alone = [("EVENKEEL_CLUSTER_SEEDS", "10.0.0.9:1")];
    let sources = SettingsSources {
        environment: alone.into_iter().collect(),
        ..SettingsSources::default()
    };
    let error = load("", &sources)
        .expect_err("the listen address is missing")
        .to_string();
    assert!(
        error.contains("cluster.listen") && error.contains("it is missing"),
        "{error}"
    );
}

#[test]
fn a_wildcard_listen_address_is_replaced_by_the_outgoing_address() {
    let own: IpAddr = "10.0.0.7".parse().unwrap();
    for (listen, own, advertised) in [
        ("0.0.0.0:7945", Some(own), Some("10.0.0.7:7945")),
        ("0.0.0.0:7945", None, None),
        ("[::]:7945", Some(own), Some("10.0.0.7:7945")),
        ("0.0.0.0:0", Some(own), None),
        ("10.0.0.1:7945", Some(own), Some("10.0.0.1:7945")),
    ] {
        let found = advertise::default_advertise(listen.parse().unwrap(), |family| own.filter(|_| family.is_ipv4()));
        let found = found.map(|address| address.get().to_string());
        assert_eq!(found.as_deref(), advertised, "{listen} {own:?}");
    }
}
