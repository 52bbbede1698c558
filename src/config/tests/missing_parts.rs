//! Warnings about valid settings that need another setting which is missing.

use super::*;

/// Lines of a file: in its listener, in its pool, in the node of the pool, and after them.
type Lines = [&'static str; 4];

fn file([listener, pool, node, sections]: Lines) -> String {
    format!(
        r#"[[listener]]
name = "web"
listen = "127.0.0.1:8000"
pool = "web"
{listener}
[[pool]]
name = "web"
{pool}
[[pool.node]]
id = "web-1"
address = "127.0.0.1:3000"
{node}
{sections}
"#
    )
}

fn warnings(text: &str) -> Vec<String> {
    let loaded = of_text(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    loaded.warnings.iter().map(ToString::to_string).collect()
}

/// Checks that each file has one warning, which begins with the text, and that the second file has none.
#[track_caller]
fn assert_corrected(cases: &[(Lines, &str, Lines)]) {
    for (lines, expected, corrected) in cases {
        let (text, expected) = (file(*lines), format!("evenkeel.toml line {expected}"));
        let found = warnings(&text);
        assert!(
            found.len() == 1 && found[0].starts_with(&expected),
            "{expected}: {found:#?}\n{text}"
        );
        assert_eq!(warnings(&file(*corrected)), [""; 0], "{expected}");
    }
}

const REGION: &str = r#"[[region]]
name = "eu""#;

#[test]
fn a_route_for_a_region_without_clients_never_matches() {
    const ROUTE: &str = r#"[[route]]
name = "eu"
when.region = "eu"
then.pool = "web"
"#;
    let text = |sections: &str| file(["", "", "", ""]) + ROUTE + sections;
    let reason = "evenkeel.toml line 16: route \"eu\" when.region: no client is in region \"eu\", because no setting \
                  assigns clients to it;";
    let clients = "clients = [\"192.0.2.0/24\"]";
    assert_eq!(
        warnings(&text("")),
        [format!(
            "{reason} add a [[region]] with name = \"eu\" and {clients}, with the addresses of the clients"
        )]
    );
    assert_eq!(
        warnings(&text(REGION)),
        [format!(
            "{reason} write {clients} in its [[region]], with the addresses of the clients"
        )]
    );
    for sections in [format!("{REGION}\n{clients}").as_str(), "[peer]\nregion = \"eu\""] {
        assert_eq!(warnings(&text(sections)), [""; 0], "{sections}");
    }
    // Other peers, or a proxy, may have clients there.
    let cluster = warnings(&text(
        r#"[cluster]
listen = "127.0.0.1:0""#,
    ));
    assert!(
        !cluster.iter().any(|warning| warning.contains("no client")),
        "{cluster:?}"
    );
    let proxy = "region_header = \"x-region\"\ntrusted_proxies = [\"10.0.0.0/8\"]";
    assert_eq!(warnings(&(file([proxy, "", "", ""]) + ROUTE)), [""; 0]);
}

#[test]
fn countries_need_a_geoip_file() {
    const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/core/geo/fixture.mmdb");
    let text = |lines: &str| format!("{}{REGION}\n{lines}", file(["", "", "", ""]));
    for (key, value) in [("countries", "DE"), ("continents", "EU")] {
        let located = format!("{key} = [\"{value}\"]\n");
        let found = warnings(&text(&located));
        let expected = format!(
            "evenkeel.toml line 16: region \"eu\" {key}: this peer cannot tell in which country a client is, because \
             this file has no [geoip]; "
        );
        assert!(found.len() == 1 && found[0].starts_with(&expected), "{found:?}");
        assert!(found[0].ends_with("/GeoIP/GeoLite2-Country.mmdb\""), "{found:?}");
        assert_eq!(
            warnings(&text(&format!("{located}[geoip]\nfile = {FIXTURE:?}\n"))),
            [""; 0]
        );
    }
    // The peers that answer DNS queries locate the clients.
    let answers = r#"[dns]
listen = []
public_addresses = "203.0.113.10"
[cluster]
listen = "127.0.0.1:0"
"#;
    let found = warnings(&text(&format!("countries = [\"DE\"]\n{answers}")));
    assert!(!found.iter().any(|warning| warning.contains("[geoip]")), "{found:?}");
}

#[test]
fn settings_for_regions_need_nodes_or_proxies_there() {
    let preferred = r#"[[route]]
name = "eu"
then = { pool = "web", region = "eu" }"#;
    let strict = r#"[[route]]
name = "eu"
then = { pool = "web", region = "eu", strict = true }"#;
    let in_eu = "region = \"eu\"";
    assert_corrected(&[
        (
            ["region_header = \"x-region\"", "", "", ""],
            "5: listener \"web\" region_header: it has no effect, because only trusted proxies may send it; write \
             trusted_proxies = [\"10.0.0.0/8\"]",
            [
                "region_header = \"x-region\"\ntrusted_proxies = [\"10.0.0.0/8\"]",
                "",
                "",
                "",
            ],
        ),
        (
            ["", "", "", preferred],
            "15: route \"eu\" then.region: pool \"web\" has no node in region \"eu\", so the region is ignored; write \
             region = \"eu\" in a [[pool.node]]",
            ["", "", in_eu, preferred],
        ),
        (
            ["", "", "", strict],
            "15: route \"eu\" then.region: pool \"web\" has no node in region \"eu\", so these requests get 503;",
            ["", "", in_eu, strict],
        ),
        (
            ["", "strategies = { eu = \"p2c\" }", "", ""],
            "8: pool \"web\" strategies: the strategy for region \"eu\" is not used, because the pool has no node",
            ["", "strategies = { eu = \"p2c\" }", in_eu, ""],
        ),
        (
            [
                "",
                "",
                "",
                r#"[[region]]
name = "eu"
weight = 2"#,
            ],
            "15: region \"eu\" weight: it has no effect, because no pool uses it; write region_strategy = \"weighted\"",
            [
                "",
                "region_strategy = \"weighted\"",
                "",
                r#"[[region]]
name = "eu"
weight = 2"#,
            ],
        ),
    ]);
}

#[test]
fn settings_that_need_another_section_get_warnings() {
    let scale = "[alerts]\nremedies = { cpu = \"scale\" }";
    let compressed = r#"[[route]]
name = "zip"
then = { compression = true }"#;
    let rewritten = r#"[[route]]
name = "api"
when.listener = "web"
then.rewrite = { prefix = "/a/", to = "/" }"#;
    let answered = r#"[[route]]
name = "api"
when.listener = "web"
then.answer = { status = 200 }"#;
    let logged = r#"[[route]]
name = "log"
then = { access_log = true }"#;
    assert_corrected(&[
        (
            ["", "strategy = \"random\"", "weight = 5", ""],
            "8: pool \"web\" strategy: random ignores the weights of the nodes; write strategy = \"weighted\"",
            ["", "strategy = \"weighted\"", "weight = 5", ""],
        ),
        (
            ["", "failover = {}", "", ""],
            "8: pool \"web\" failover: no node can be moved, because there is no [[server]]; add one",
            [
                "",
                "failover = {}",
                "",
                r#"[[server]]
id = "s"
region = "eu"
address = "10.0.0.1""#,
            ],
        ),
        (
            ["", "", "", scale],
            "14: alerts.remedies: \"scale\" has no effect, because no pool has `scaling`; add [pool.scaling] to one",
            ["", "", "", "[alerts]\nremedies = { cpu = \"switch_strategy\" }"],
        ),
        (
            ["", "", "", "[alerts]\nspeed_mbps = 50"],
            "14: alerts.speed_mbps: it has no effect, because no pool has `speed_test`;",
            ["", "speed_test = {}", "", "[alerts]\nspeed_mbps = 50"],
        ),
        (
            ["", "strategy = \"fastest\"\nspeed_test = {}", "", ""],
            "8: pool \"web\" strategy: fastest treats all nodes as equally fast,",
            [
                "",
                "strategy = \"fastest\"\nspeed_test = { download = \"/file\" }",
                "",
                "",
            ],
        ),
        (
            ["", "queue = 0\nqueue_timeout = \"3s\"", "", ""],
            "9: pool \"web\" queue_timeout: it has no effect, because no request waits with queue = 0",
            ["", "queue = 9\nqueue_timeout = \"3s\"", "", ""],
        ),
        (
            ["", "health = { type = \"none\" }", "check_port = 9000", ""],
            "12: pool \"web\" node \"web-1\" check_port: it has no effect, because the first health check of the pool has type \
             \"none\"",
            ["", "", "check_port = 9000", ""],
        ),
        (
            ["", "health = { type = \"tls\", tls = false }", "", ""],
            "8: pool \"web\" health.tls: it has no effect, because a check of type \"tls\" always uses TLS",
            ["", "health = { type = \"tls\" }", "", ""],
        ),
        (
            ["", "", "", compressed],
            "15: route \"zip\" then.compression: it has no effect, because no listener has `compression`;",
            ["compression = {}", "", "", compressed],
        ),
        (
            ["", "", "", logged],
            "15: route \"log\" then.access_log: it has no effect, because no listener has an access log;",
            ["access_log = {}", "", "", logged],
        ),
        (
            ["protocol = \"tcp\"", "", "", rewritten],
            "16: route \"api\" then.rewrite: it has no effect: it applies to HTTP requests,",
            ["", "", "", rewritten],
        ),
        (
            ["protocol = \"tcp\"", "", "", answered],
            "16: route \"api\" then.answer: a tcp listener sends no responses, so connections are closed; write \
             then.refuse = 403",
            ["", "", "", answered],
        ),
        (
            ["", "health = { type = \"http\", tls = \"inner\" }", "", ""],
            "8: pool \"web\" health.tls: this file has no [[tls]] with the name \"inner\", so this peer cannot check \
             the nodes",
            [
                "",
                "health = { type = \"http\", tls = \"inner\" }",
                "",
                "[[tls]]\nname = \"inner\"",
            ],
        ),
    ]);
}

#[test]
fn names_of_missing_sections_get_warnings_with_their_lines() {
    let check = "health = { type = \"exec\", command = \"ask\" }";
    let notified = "[alerts]\nnotify = [\"ops\"]";
    let webhook = r#"[[webhook]]
name = "ops"
url = "https://hooks.example/"
[alerts]
notify = ["ops"]"#;
    assert_corrected(&[
        (
            ["", check, "", ""],
            "8: pool \"web\" health.command: this file has no [[command]] with the name \"ask\"",
            [
                "",
                check,
                "",
                r#"[[command]]
name = "ask"
command = ["/bin/true"]"#,
            ],
        ),
        (
            ["", "failover.driver = \"vpn\"", "", ""],
            "8: pool \"web\" failover.driver: this file has no [[driver]] with the name \"vpn\"",
            [
                "",
                "failover.driver = \"vpn\"",
                "",
                r#"[[driver]]
name = "vpn"
type = "exec"
command = ["/bin/true"]"#,
            ],
        ),
        (
            ["", "", "", notified],
            "14: alerts.notify: this file has no [[webhook]] or [[command]] with the name \"ops\"",
            ["", "", "", webhook],
        ),
    ]);
    let misspelled = warnings(&file(["", "", "", webhook]).replace("[\"ops\"]", "[\"opps\"]"));
    assert!(
        misspelled
            .iter()
            .any(|warning| warning.ends_with("; did you mean \"ops\"?")),
        "{misspelled:?}"
    );
}

#[test]
fn weights_also_count_for_sessions_without_cookies_and_in_dns_answers() {
    let random = |pool, sections| file(["", pool, "weight = 5", sections]);
    let dns = r#"[dns]
listen = "127.0.0.1:5353"
public_addresses = "203.0.113.10"
[[dns.name]]
name = "www.example.com"
pool = "web""#;
    for text in [
        random("strategy = \"random\"\nsticky = { by = \"client_ip\" }", ""),
        random("strategy = \"random\"", dns),
    ] {
        assert_eq!(warnings(&text), [""; 0], "{text}");
    }
}

#[test]
fn sections_that_nothing_uses_get_warnings() {
    let webhook = r#"[[webhook]]
name = "ops"
url = "https://hooks.example/""#;
    let notified = r#"[[webhook]]
name = "ops"
url = "https://hooks.example/"
[alerts]
notify = ["ops"]"#;
    let command = r#"[[command]]
name = "ask"
command = ["/bin/true"]"#;
    let driver = r#"[[driver]]
name = "vpn"
type = "exec"
command = ["/bin/true"]"#;
    let folder = r#"[[files]]
name = "site"
root = "/""#;
    let served = r#"[[files]]
name = "site"
root = "/"
[[route]]
name = "site"
when.path = "/site/*"
then.files.folder = "site""#;
    assert_corrected(&[
        (
            ["", "", "", webhook],
            "14: webhook \"ops\": no alert is sent to it",
            ["", "", "", notified],
        ),
        (
            ["", "", "", command],
            "14: command \"ask\": nothing runs it",
            ["", "health = { type = \"exec\", command = \"ask\" }", "", command],
        ),
        (
            ["", "", "", driver],
            "14: driver \"vpn\": no pool uses it",
            ["", "failover.driver = \"vpn\"", "", driver],
        ),
        (
            ["", "", "", "[[tls]]\nname = \"inner\""],
            "14: tls \"inner\": no pool uses it",
            ["", "tls = \"inner\"", "", "[[tls]]\nname = \"inner\""],
        ),
        (
            ["", "", "", folder],
            "14: files \"site\": its files are not served",
            ["", "", "", served],
        ),
    ]);
    // The driver writes new addresses of its nodes to the catalog, whoever has started them.
    assert_eq!(warnings(&(file(["", "", "", driver]) + "locates = true\n")), [""; 0]);
    // Changes of the catalog through the API may use the section.
    let text = file(["", "", "", webhook]);
    assert_eq!(warnings(&format!("{text}[catalog]\nfollow_file = false\n")), [""; 0]);
}

#[test]
fn a_missing_file_for_other_files_and_a_health_path_without_nodes_get_warnings() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().display();
    let text = format!(
        r#"{}[[files]]
name = "site"
root = "{root}"
[[route]]
name = "site"
when.path = "/app/*"
then.files = {{ folder = "site", fallback = "/index.html" }}
"#,
        file(["", "", "", ""])
    );
    let expected = format!(
        "evenkeel.toml line 20: route \"site\" then.files.fallback: there is no file {root}/index.html, so requests \
         for missing files get 404; create it"
    );
    assert_eq!(warnings(&text), [expected]);
    std::fs::write(folder.path().join("index.html"), "").unwrap();
    assert_eq!(warnings(&text), [""; 0]);

    let without_nodes = r#"[[listener]]
name = "web"
listen = "127.0.0.1:1"
pool = "web"
health_path = "/up"
[[pool]]
name = "web"
[[route]]
name = "all"
then.refuse = 404
"#;
    let expected = "evenkeel.toml line 5: listener \"web\" health_path: it always responds with 503, because pool \
                    \"web\" has no nodes; remove it, and add a [[route]] with name = \"health\", when.path = \"/up\" \
                    and then.answer.status = 200, before the other routes";
    assert_eq!(warnings(without_nodes), [expected]);
    // The catalog of the cluster may have nodes.
    assert_eq!(
        warnings(&format!("{without_nodes}[catalog]\nfollow_file = false\n")),
        [""; 0]
    );
}
