use proptest::prelude::*;
use serde_json::{Value, json};

use super::{any_text, deployed_files};
use crate::config::catalog_text::{extract, long_form, read};

#[test]
fn an_empty_catalog_is_valid() {
    let sections = read("text", "# Nothing yet\r\n").unwrap();
    assert!(sections.desired.is_empty());
    assert_eq!(sections.text, "# Nothing yet\n");
}

#[test]
fn other_sections_are_errors_with_their_lines() {
    for text in [
        "[acme]\n\n[api]\nlisten = 'SECRET'",
        "[acme]\n\n# [api]\n",
        "\n\napi.listen = 'SECRET'",
    ] {
        let error = read("text", text).unwrap_err().to_string();
        assert!(error.contains("line 3: api") && !error.contains("SECRET"), "{error}");
    }
}

#[test]
fn the_keys_of_a_dashboard_reach_its_route() {
    let text = "[[site]]\nhost = 'lb.example'\nhttps = true\nlogin = { users = '*' }\n\
        dashboard = { admins = ['ada'], edit = true, api = true }";
    let desired = read("text", text).unwrap().desired;
    assert_eq!(
        desired["route"][1]["then"]["dashboard"],
        json!({ "admins": ["ada"], "edit": true, "api": true })
    );
}

#[test]
fn the_long_form_has_a_section_for_each_item() {
    let pool = json!({ "node": [{ "id": "n" }], "health": { "type": "tcp" }, "name": "web", "sticky": null });
    let desired = json!({ "acme": {}, "pool": [pool], "route": [] });
    assert_eq!(
        long_form(desired.as_object().unwrap()).unwrap(),
        "route = []\n\n[[pool]]\nname = \"web\"\nhealth = { type = \"tcp\" }\n\n[[pool.node]]\nid = \"n\"\n\n[acme]\n"
    );
}

#[test]
fn deployed_catalogs_equal_their_long_forms() {
    for file in deployed_files() {
        let desired = read("text", &extract(&file)).unwrap().desired;
        assert_eq!(read("text", &long_form(&desired).unwrap()).unwrap().desired, desired);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn the_long_form_keeps_any_value(key in any_text(), text in any_text(), whole: u64, fraction in -1e30..1e30_f64) {
        let desired = json!({ "server": [{ "labels": { key: [text, whole, fraction, 1.0, {}] } }] });
        let text = long_form(desired.as_object().unwrap()).unwrap();
        prop_assert_eq!(Value::Object(read("text", &text).unwrap().desired), desired);
    }
}
