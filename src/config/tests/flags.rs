//! The flags for a listener and for the data folder.

use super::*;

fn with_listen(address: &str, text: &str, environment: &[(&str, &str)]) -> Result<LoadedSettings, SettingsError> {
    let mut sources = sources(environment);
    sources.flags.listen = Some(address.to_owned());
    load_text(text, &sources)
}

#[test]
fn listen_overrides_the_first_listener_or_adds_one() {
    let two = format!("{GOOD}[[listener]]\nname = 'other'\nlisten = '127.0.0.1:8001'");
    let endpoints = [("REGIONAL_ENDPOINTS", "us:https://us.example.com")];

    for (text, environment, expected) in [
        ("", &[][..], "web:9000"),
        (two.as_str(), &[][..], "web:9000 other:8001"),
        ("", &endpoints[..], "regions:9000"),
    ] {
        let peer = with_listen("127.0.0.1:9000", text, environment).unwrap().settings.peer;
        let listeners: Vec<String> = peer
            .proxy
            .listeners
            .iter()
            .map(|listener| format!("{}:{}", listener.name, listener.address.port()))
            .collect();
        assert_eq!(listeners.join(" "), expected);
    }
}

#[test]
fn an_invalid_address_is_reported_with_its_flag() {
    let error = with_listen("everywhere", GOOD, &[]).unwrap_err().to_string();
    assert!(error.contains("--listen") && error.contains("everywhere"), "{error}");
}

#[test]
fn data_dir_overrides_the_environment() {
    let mut sources = sources(&[("EVENKEEL_PEER_DATA_DIR", "of-variable")]);
    sources.flags.data_dir = Some("of-flag".to_owned());
    let peer = load_text(GOOD, &sources).unwrap().settings.peer;
    assert_eq!(peer.data_dir, Path::new("of-flag"));
}

#[test]
fn a_peer_with_flags_alone_keeps_the_applied_catalog() {
    let follows_file = |text: &str, environment: &[(&str, &str)]| {
        let loaded = with_listen("127.0.0.1:9000", text, environment).unwrap();
        loaded.settings.peer.follow_file
    };

    assert!(!follows_file("", &[]));
    assert!(follows_file(GOOD, &[]));
    assert!(follows_file("", &[("EVENKEEL_CATALOG_FOLLOW_FILE", "true")]));
    assert!(follows_file("", &[("REGIONAL_ENDPOINTS", "us:https://us.example.com")]));
}
