//! What `evenkeel check` says about sites as people write them.

use std::fs;

use cluster_tests::certificates::Authority;
use cluster_tests::peer::{evenkeel, write_settings};

use super::start_one_peer;

const NODES: &str = "nodes = ['127.0.0.1:9']";

/// Returns whether settings are valid, and all that is said about them.
fn check(settings: &str) -> (bool, String) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = write_settings(folder.path(), settings);
    let output = evenkeel(&["check", &file.to_string_lossy()], &[]);

    (output.status.success(), output.out + &output.err)
}

fn site(host: &str, keys: &str) -> String {
    format!("[[site]]\nhost = '{host}'\n{keys}\n")
}

#[test]
fn hosts_with_one_meaning_are_taken() {
    let hosts = ["HTTPS://Blog.Test/", "München.test", "*.straße.test", "[::1]"];
    let peer = start_one_peer(&hosts.map(|host| site(host, NODES)).concat());

    let sites = peer.json("/api/v1/sites");
    let names: Vec<_> = sites["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|site| site["name"].clone())
        .collect();

    assert_eq!(
        names,
        ["*.xn--strae-oqa.test", "[::1]", "blog.test", "xn--mnchen-3ya.test"]
    );
}

#[test]
fn rejected_sites_get_advice() {
    let many: String = (0..1_001)
        .map(|number| site(&format!("s{number}.test"), NODES))
        .collect();

    for (settings, advice) in [
        (
            site("http://Blog.test", NODES),
            "write \"blog.test\"; for a site without HTTPS, add https = false",
        ),
        (site("blog.test:9443", NODES), "https_port = 9443"),
        (site("https://blog.test/news", NODES), "[[site.path]]"),
        (site("a.test, b.test", NODES), "as a list"),
        (site(".blog.test", NODES), "[\"blog.test\", \"*.blog.test\"]"),
        (site("blog.test", "files = 'srv/blog'"), "[[files]]"),
        (site("blog.test", "nodes = ['http://127.0.0.1:9/blog']"), "rewrite = "),
        (site("blog.test", &format!("{NODES}\ntls = true")), "[[pool]]"),
        (
            format!("[acme]\n{many}"),
            "1001 sites need 1001 certificates, but the catalog has room for 1000",
        ),
    ] {
        let (is_valid, said) = check(&settings);
        assert!(!is_valid && said.contains(advice), "{advice}: {said}");
    }
}

#[test]
fn valid_sites_that_cannot_work_get_a_warning() {
    let redirect = |url: &str| site("blog.test", &format!("redirect = '{url}'"));
    let private = site("printer.lan", NODES);

    for (settings, warning) in [
        (redirect("news.test/blog"), Some("write \"https://news.test/blog\"")),
        (redirect("https://{host}{target}"), Some("redirects to itself")),
        (redirect("https://blog.test/start"), Some("redirects to itself")),
        (redirect("/start") + "[[site.path]]\npath = '/start'\n" + NODES, None),
        (redirect("https://blog.test.example{target}"), None),
        (redirect("https://blog.test:9443{target}"), None),
        (
            format!("[acme]\n{private}"),
            Some("no certificate for the private name printer.lan"),
        ),
        (format!("[acme]\ndirectory = 'https://ca.lan/acme'\n{private}"), None),
    ] {
        let (is_valid, said) = check(&settings);
        assert!(
            is_valid && said.contains(warning.unwrap_or_default()),
            "{settings}: {said}"
        );
        assert_eq!(said.contains("warning"), warning.is_some(), "{settings}: {said}");
    }
}

#[test]
fn a_redirect_to_a_port_without_https_gets_a_warning() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (certificate, key) = Authority::new().issue(&["blog.test"]);
    fs::write(&file, format!("{certificate}\n{key}")).unwrap();
    let pem = file.path().display();

    for (port, keys, warns) in [(9443, "", true), (443, "", false), (9443, "https_port = 443", false)] {
        let listeners = format!(
            r"
            [[listener]]
            name = 'plain'
            listen = '127.0.0.1:9080'

            [[listener]]
            name = 'tls'
            listen = '127.0.0.1:{port}'
            tls.certificates = {{ certificate_file = '{pem}', key_file = '{pem}' }}
            "
        );
        let (is_valid, said) = check(&(listeners + &site("blog.test", &format!("{NODES}\nhttps = true\n{keys}"))));

        assert!(is_valid, "{said}");
        assert_eq!(said.contains(&format!("write https_port = {port}")), warns, "{said}");
    }
}
