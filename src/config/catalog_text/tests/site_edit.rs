use proptest::prelude::*;
use proptest::sample::select;

use super::{any_text, site, sites};
use crate::config::catalog_text::{KeyEdit, SiteEdit, edit_site, site_keys};

/// Returns the edit for a value in TOML. An empty one removes the key.
fn key(path: &'static str, value: &str) -> KeyEdit {
    KeyEdit {
        path: path.split('.').collect(),
        value: (!value.is_empty()).then(|| value.parse().unwrap()),
    }
}

/// Returns three sites, of which the second has these further lines.
fn text_with(lines: &str) -> String {
    format!("{}{lines}\n{}", sites("ab"), site("c"))
}

fn change(lines: &str, key: KeyEdit) -> Result<String, String> {
    let edit = SiteEdit::Change {
        site: "b.example".to_owned(),
        keys: vec![key],
    };
    edit_site(&text_with(lines), &edit)
}

fn remove(text: &str, host: &str) -> Result<String, String> {
    edit_site(text, &SiteEdit::Remove { site: host.to_owned() })
}

#[test]
fn a_key_is_set_in_the_form_that_is_written() {
    for (before, after) in [
        ("", "health = { port = 2 }\n"),
        ("health = false\n", "health = { port = 2 }\n"),
        ("health={port=0x2}\n", "health={port=0x2}\n"),
        (
            "health = { port = 1, x = [1, 2] } # c\n",
            "health = { port = 2, x = [1, 2] } # c\n",
        ),
        ("health = { x = 'y' }\n", "health = { x = 'y', port = 2 }\n"),
        (
            "health = {\n  x = 1 # c\n}\n",
            "health = {\n  x = 1, # c\n  port = 2\n}\n",
        ),
        ("health.'port'  = 1 # c\n", "health.'port'  = 2 # c\n"),
        ("health.x = 1\ny = 1\n", "health.x = 1\nhealth.port = 2\ny = 1\n"),
        ("  [site.health]\n  x = 1\n", "  [site.health]\n  x = 1\n  port = 2\n"),
        ("[acme]\n[site.health]\nport = 1\n", "[acme]\n[site.health]\nport = 2\n"),
        ("[site.health.x]\n", "health.port = 2\n[site.health.x]\n"),
        (
            "[[site.path]]\nhealth.port = 1\n",
            "health = { port = 2 }\n[[site.path]]\nhealth.port = 1\n",
        ),
    ] {
        assert_eq!(change(before, key("health.port", "2")), Ok(text_with(after)));
    }
}

#[test]
fn a_key_is_removed_in_any_form() {
    for (path, before, after) in [
        ("health", "health = { x = 1 }\ny = 1\n", "y = 1\n"),
        ("health", "health.x = 1\ny = 1\nhealth.z = 1\n", "y = 1\n"),
        ("health", "\n# Check\n[[site.health]]\nx = 1\n[[site.health]]\n", ""),
        ("health.x", "health = { x = 1, y = 2 }\n", "health = { y = 2 }\n"),
        ("health.x", "[site.health]\nx = 1\n", "[site.health]\n"),
        ("health.x", "", ""),
    ] {
        assert_eq!(change(before, key(path, "")), Ok(text_with(after)));
    }
}

#[test]
fn elements_of_a_list_keep_their_comments() {
    let before = "nodes = [ # all\n  'a', # one\n  # two\n  'b',\n  'c', # three\n  # 'x',\n] # end\n";
    let after = "nodes = [ # all\n  # two\n  'b',\n  'c', # three\n  \"d\",\n  # 'x',\n] # end\n";
    assert_eq!(change(before, key("nodes", "['b', 'c', 'd']")), Ok(text_with(after)));
}

#[test]
fn a_site_is_added_at_the_end() {
    let edit = SiteEdit::Add(vec![
        key("host", "['B.Example']"),
        key("health.x", "1"),
        key("health.y", "2"),
        key("login", ""),
    ]);
    let text = edit_site("# Head", &edit).unwrap();

    assert_eq!(
        text,
        "# Head\n\n[[site]]\nhost = [\"B.Example\"]\nhealth = { x = 1, y = 2 }\n"
    );
    assert_eq!(site_keys(&text, "b.example").unwrap().len(), 2);
    assert_eq!(remove(&text, "b.example").unwrap(), "# Head\n");
}

#[test]
fn a_site_is_removed_with_its_comments_and_sections() {
    let text = text_with("# x = 1\n\n# Paths\n\n[[site.path]]\npath = '/a'\n");
    assert_eq!(remove(&text, "b.example"), Ok(sites("ac")));
    assert_eq!(remove(&sites("ab"), "a.example"), Ok(sites("b")));

    let text = format!("# Head\n\n{}\n[acme]\n\n[site.health]\n\n# End\n", site("a"));
    assert_eq!(remove(&text, "a.example").unwrap(), "# Head\n\n[acme]\n\n# End\n");
}

#[test]
fn unusual_forms_are_errors() {
    let inline = "site = [{ host = 'a.example' }]\n";
    for result in [
        change("[[site.health]]\n", key("health.port", "2")),
        change("health = [{}]\n", key("health.port", "")),
        change("[", key("health", "")),
        remove(inline, "a.example"),
        edit_site(inline, &SiteEdit::Add(Vec::new())),
    ] {
        assert!(result.unwrap_err().contains("`evenkeel edit`"));
    }
    assert!(remove("", "a.example").unwrap_err().contains("no site \"a.example\""));
}

const CHECKS: &[&str] = &["health = {}\n", "health.path = ''\n", "[site.health]\npath = ['a']\n"];

proptest! {
    #[test]
    fn any_string_stays_one_value_in_one_line(string in any_text(), lines in select(CHECKS), is_list: bool) {
        let value = if is_list { toml::Value::from(vec![string]) } else { string.into() };
        let edit = KeyEdit { path: vec!["health", "path"], value: Some(value.clone()) };
        let text = change(lines, edit).unwrap();

        prop_assert_eq!(&site_keys(&text, "b.example").unwrap()["health"]["path"], &value);
        prop_assert_eq!(text.matches(char::is_control).count(), text_with(lines).lines().count());
    }
}
