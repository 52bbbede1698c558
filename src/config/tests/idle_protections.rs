//! Protections that let everybody pass.

use evenkeel_core::model::ProblemCode;

use super::*;

const DATABASE: &str = r#"
[[listener]]
name = "db"
listen = "127.0.0.1:5432"
protocol = "tcp"
pool = "db"

[[pool]]
name = "db"
node = [{ id = "db-1", address = "127.0.0.1:6432" }]
"#;

const OFFICE_ONLY: &str = "when.not.client = \"192.0.2.0/24\"\nthen.refuse = 403";

/// Returns the places and descriptions of the idle protections in a settings file, which has to be valid.
fn idle_protections(text: &str) -> Vec<String> {
    let peer = of_text(text).unwrap().settings.peer;
    let mut hazards = find_hazards(&peer);
    hazards.retain(|hazard| hazard.code == ProblemCode::IdleProtection);
    hazards
        .iter()
        .map(|hazard| format!("{}: {}", hazard.key, hazard.wrong))
        .collect()
}

fn with_route(listeners: &str, route: &str) -> Vec<String> {
    idle_protections(&format!("{listeners}\n[[route]]\nname = \"guard\"\n{route}\n"))
}

#[test]
fn a_regular_expression_in_place_of_a_protected_path_is_a_hazard() {
    for (route, count) in [
        ("when.path = \"/admin/.*\"\nthen.login.users = \"ada\"", 1),
        ("when.path = \"/.*\"\nthen.login.users = \"ada\"", 1),
        ("when.any = { path = \"/(admin|staff)/*\" }\nthen.refuse = 403", 1),
        ("when.path = \"/admin/*\"\nthen.login.users = \"ada\"", 0),
        ("when.path_regex = \"^/admin/.*\"\nthen.login.users = \"ada\"", 0),
        // Hidden files.
        ("when.path = [\"/.*\", \"/*/.*\"]\nthen.refuse = 404", 0),
        // An exception that matches nothing opens nothing.
        ("when.not.path = \"/public/.*\"\nthen.login.users = \"ada\"", 0),
        ("when.path = \"/api/.*\"\nthen.pool = \"web\"", 0),
    ] {
        assert_eq!(with_route(GOOD, route).len(), count, "{route}");
    }
}

#[test]
fn the_hazard_of_a_site_names_the_site_and_the_path() {
    let site = r#"
[[site]]
host = "shop.example.com"
https = false
pool = "web"
path = [{ path = "/(admin|staff)", refuse = 403 }]
"#;
    assert_eq!(
        idle_protections(&format!("{GOOD}{site}")),
        [
            "site \"shop.example.com\": its protection has no effect: \"/(admin|staff)\" looks like a regular \
             expression, but is compared as a text"
        ]
    );
}

#[test]
fn a_protection_that_reaches_no_listener_is_a_hazard() {
    let both = format!("{GOOD}{DATABASE}");
    for (listeners, route, count) in [
        (DATABASE, OFFICE_ONLY.to_owned(), 1),
        (DATABASE, format!("when.listener = \"db\"\n{OFFICE_ONLY}"), 0),
        (&both, OFFICE_ONLY.to_owned(), 0),
        (
            &both,
            "when.listener = \"db\"\nthen.login.users = \"ada\"".to_owned(),
            1,
        ),
        (
            &both,
            format!("when.listener = \"db\"\nwhen.host = \"db.example.com\"\n{OFFICE_ONLY}"),
            1,
        ),
        (
            &both,
            "when.listener = \"later\"\nthen.login.users = \"ada\"".to_owned(),
            0,
        ),
    ] {
        assert_eq!(with_route(listeners, &route).len(), count, "{route}");
    }
}
