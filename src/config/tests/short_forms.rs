//! Short forms in a settings file give the same settings and the same catalog as their long forms.

use super::*;

fn with_pool(lines: &str) -> String {
    format!(
        r#"[[listener]]
name = "web"
listen = "127.0.0.1:8000"
pool = "web"
[[pool]]
name = "web"
{lines}
"#
    )
}

/// Asserts that a peer and `evenkeel apply` read the short form as the long one.
fn assert_same(short: &str, long: &str) {
    let expected = of_text(long).unwrap().settings;
    let mut settings = of_text(short).unwrap_or_else(|error| panic!("{error}")).settings;
    settings.peer.text.clone_from(&expected.peer.text);
    assert_eq!(settings, expected, "{short}");

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, short).unwrap();
    assert_eq!(
        read_catalog_sections(file.path()).unwrap().desired,
        *expected.peer.desired,
        "{short}"
    );
}

#[test]
fn the_id_of_a_node_is_made_of_its_pool_and_its_address() {
    let long_name = "shop-0.shop-headless.production-europe-west.svc.cluster.local";
    for (address, id) in [
        ("10.0.1.10:8000", "web-10.0.1.10-8000"),
        ("http://10.0.1.10", "web-10.0.1.10-80"),
        ("https://App.Example", "web-app.example-443"),
        ("[2001:db8:0::1]:80", "web-2001-db8--1-80"),
        ("unix:/run/app.sock", "web-run-app.sock"),
        ("_http._tcp.example", "web-_http._tcp.example"),
        (
            &format!("{long_name}:80"),
            "web-shop-0.shop-headless.production-europe-west.svc.cl-de881561",
        ),
        (
            &format!("{long_name}:81"),
            "web-shop-0.shop-headless.production-europe-west.svc.cl-50a9b36f",
        ),
    ] {
        let long = with_pool(&format!("node = [{{ id = \"{id}\", address = \"{address}\" }}]"));
        assert_same(&with_pool(&format!("nodes = [\"{address}\"]")), &long);
    }
    let heavy = "{ id = \"heavy\", address = \"c:80\", weight = 3 }";
    assert_same(
        &with_pool(&format!("node = [{heavy}]\nnodes = [\"b:80\", \"a:80\"]")),
        &with_pool(&format!(
            "node = [{{ id = 'web-b-80', address = 'b:80' }}, {{ id = 'web-a-80', address = 'a:80' }}, {heavy}]"
        )),
    );
}

#[test]
fn a_route_with_only_regions_uses_the_pool_of_its_listeners() {
    for (protocol, when, pool) in [
        ("http", "when.listener = 'other'", Some("other")),
        ("http", "when.listener = ['web']", Some("web")),
        ("tcp", "when.listener = 'other'", Some("other")),
        ("tcp", "", Some("web")),
        ("http", "", None),
        ("http", "when.listener = ['web', 'other']", None),
        ("http", "when.listener = 'of-another-peer'", None),
    ] {
        let other =
            format!("[[listener]]\nname = 'other'\nlisten = '127.0.0.1:1'\npool = 'other'\nprotocol = '{protocol}'");
        let text = with_pool(&format!(
            "[[pool]]\nname = 'other'\n{other}\n[[route]]\nname = 'r'\n{when}\nthen.region = ['eu']"
        ));
        match pool {
            Some(pool) => assert_same(&text, &format!("{text}then.pool = '{pool}'")),
            None => assert!(faults(of_text(&text)).to_string().contains("add pool = "), "{text}"),
        }
    }
}

#[test]
fn a_relative_path_is_in_the_working_directory_or_else_beside_the_settings_file() {
    let folder = tempfile::tempdir().unwrap();
    let sources = SettingsSources {
        file: Some(folder.path().join("evenkeel.toml")),
        ..SettingsSources::default()
    };
    // Tests run in the folder of the package, which has a README.
    for (name, expected) in [
        ("page.html", folder.path().join("page.html")),
        ("README.md", "README.md".into()),
    ] {
        std::fs::write(folder.path().join(name), "beside").unwrap();
        let page =
            format!("error_pages.page = {{ status = 404, file = '{name}', content_type = 'text/plain' }}\n[[pool]]");
        let text = format!("peer.data_dir = 'data'\n{}", GOOD.replacen("[[pool]]", &page, 1));
        std::fs::write(folder.path().join("evenkeel.toml"), text).unwrap();
        let loaded = load(&sources).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(loaded.files, [expected].into());
        assert_eq!(loaded.settings.peer.data_dir, Path::new("data"));
    }
}

#[test]
fn regions_may_have_the_same_address_if_both_are_private() {
    let short = with_pool("nodes = { eu = ['10.0.0.1:80'], us = ['10.0.0.1:80'] }");
    let node = |region| format!("{{ id = 'web-{region}-10.0.0.1-80', address = '10.0.0.1:80', region = '{region}' }}");
    assert_same(&short, &with_pool(&format!("node = [{}, {}]", node("eu"), node("us"))));
    for (private, is_warned) in [(&[][..], true), (&["eu"], true), (&["eu", "us"], false)] {
        let regions: String = private
            .iter()
            .map(|name| format!("\n[[region]]\nname = '{name}'\nprivate = true"))
            .collect();
        let warnings = of_text(&(short.clone() + &regions)).unwrap().warnings;
        let found: Vec<String> = warnings
            .iter()
            .map(ToString::to_string)
            .filter(|of| of.contains("same address"))
            .collect();
        assert_eq!(found.len(), usize::from(is_warned), "{found:?}");
        assert!(found.iter().all(|warning| warning.contains("private = true")));
    }
}
