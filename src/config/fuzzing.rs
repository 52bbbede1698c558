//! Fuzz target that reads settings files, for `crate::fuzzing`.

use super::sources::SettingsSources;

/// Reads `bytes` as a settings file. Panics if the file is rejected without an error message.
pub(crate) fn fuzz_settings(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Err(refused) = super::read_text(
        crate::config::FileKind::Settings,
        "evenkeel.toml",
        text,
        None,
        &SettingsSources::default(),
    ) {
        assert!(refused.faults.count() > 0, "who is refused is told why");
    }
}

pub(crate) fn seed_settings_files() -> Vec<Vec<u8>> {
    let file = r#"[peer]
id = "ams-1"
[api]
listen = "127.0.0.1:7946"
[[listener]]
name = "web"
listen = "127.0.0.1:8000"
protocol = "http"
pool = "web"
[[pool]]
name = "web"
health = { type = "http", path = "/health", interval = "2s" }
[[pool.node]]
id = "web-1"
address = "127.0.0.1:9001"
weight = 3
"#;
    vec![
        file.as_bytes().to_vec(),
        b"pool = [{ name = \"a\", node = [{ address = \"[::1]:1\" }] }]".to_vec(),
    ]
}
