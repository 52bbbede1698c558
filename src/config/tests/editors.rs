//! Settings files as editors save them.

use super::*;
use evenkeel_testing::{damaged_forms, saved_forms};

fn load_bytes(bytes: &[u8]) -> Result<LoadedSettings, SettingsError> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("evenkeel.toml");
    std::fs::write(&path, bytes).unwrap();
    load(&SettingsSources {
        file: Some(path),
        ..SettingsSources::default()
    })
}

#[test]
fn a_settings_file_may_have_any_common_encoding() {
    let text = format!("# größe\n{GOOD}");
    let expected = of_text(&text).unwrap().settings.peer;
    let folder = tempfile::tempdir().unwrap();
    for (form, bytes) in saved_forms(&text) {
        let loaded = load_bytes(&bytes).unwrap_or_else(|error| panic!("{form}: {error}"));
        assert_eq!(loaded.settings.peer.catalog.pools(), expected.catalog.pools(), "{form}");

        let path = folder.path().join("catalog.toml");
        std::fs::write(&path, &bytes).unwrap();
        let desired = read_catalog_sections(&path)
            .unwrap_or_else(|faults| panic!("{form}: {faults}"))
            .desired;
        assert_eq!(desired["pool"][0]["node"][0]["address"], "127.0.0.1:3000", "{form}");
    }
}

#[test]
fn errors_about_other_encodings_name_the_cause() {
    let without_mark: Vec<u8> = GOOD.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let error = load_bytes(&without_mark).unwrap_err().to_string();
    assert!(
        error.contains("UTF-16 without a byte order mark") && error.contains("in UTF-8"),
        "{error}"
    );
    let windows = [&b"# gr\xf6\xdfe\n"[..], GOOD.as_bytes()].concat();
    let error = load_bytes(&windows).unwrap_err().to_string();
    assert!(error.contains("line 1") && error.contains("not valid UTF-8"), "{error}");
}

/// Returns the errors about a file with these bytes, each in one line.
fn messages(bytes: &[u8]) -> Vec<String> {
    let faults = faults(load_bytes(bytes)).faults;
    faults
        .iter()
        .map(|fault| format!("{} {}", fault.wrong, fault.hint.as_deref().unwrap_or_default()))
        .collect()
}

#[test]
fn a_mistake_in_every_line_gives_one_message() {
    let damaged = damaged_forms(GOOD)
        .into_iter()
        .map(|(form, bytes)| (bytes, if form.contains("CSV") { "CSV" } else { "" }));
    let edited = [
        (
            GOOD.replace(" = \"", " = \u{201c}").replace("\"\n", "\u{201d}\n"),
            "a curly quote (U+201C)",
        ),
        (GOOD.replace(" =", "\u{a0}="), "a non-breaking space (U+00A0)"),
        (GOOD.replace('\n', "\r"), "the lines end as on old Macs"),
    ];
    for (bytes, cause) in damaged.chain(edited.map(|(text, cause)| (text.into_bytes(), cause))) {
        let found = messages(&bytes);
        assert!(
            found.len() == 1 && found[0].contains(cause),
            "{}: {found:#?}",
            String::from_utf8_lossy(&bytes)
        );
    }
}

#[test]
fn errors_name_characters_that_look_like_spaces_or_quotes() {
    for (name, from, to, line, named) in [
        ("before =", "name = \"web\"", "name\u{a0}= \"web\"", 3, "U+00A0"),
        ("after =", "name = \"web\"", "name =\u{a0}\"web\"", 3, "U+00A0"),
        (
            "indentation",
            "name = \"web\"",
            "\u{a0}\u{a0}name = \"web\"",
            3,
            "U+00A0",
        ),
        ("after a value", "name = \"web\"", "name = \"web\"\u{a0}", 3, "U+00A0"),
        ("on a blank line", "\n\n[[pool]]", "\n\u{a0}\n[[pool]]", 6, "U+00A0"),
        (
            "a zero-width space",
            "name = \"web\"",
            "name = \"web\"\u{200b}",
            3,
            "U+200B",
        ),
        ("in a value", "id = \"web-1\"", "id = \"web-1\u{a0}\"", 11, "U+00A0"),
        (
            "curly quotes",
            "name = \"web\"",
            "name = \u{201c}web\u{201d}",
            3,
            "straight quotes",
        ),
        (
            "one curly quote",
            "name = \"web\"",
            "name = \"web\u{201d}",
            3,
            "straight quotes",
        ),
    ] {
        let text = GOOD.replacen(from, to, 1);
        let errors = faults(of_text(&text)).to_string();
        let block = errors
            .split("\n\n")
            .find(|block| block.starts_with(&format!("evenkeel.toml line {line}")));
        assert!(block.is_some_and(|block| block.contains(named)), "{name}: {errors}");
    }
    // These characters are allowed in quoted text and in comments.
    let text = format!("# \u{201c}a\u{a0}b\u{201d}\n{GOOD}").replace(
        "[[pool.node]]\n",
        "[[pool.node]]\nlabels = { title = \"\u{201c}a\u{a0}b\u{201d}\" }\n",
    );
    assert!(of_text(&text).is_ok(), "{}", faults(of_text(&text)));
}
