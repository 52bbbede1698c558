use std::net::{IpAddr, Ipv4Addr};

use evenkeel_core::model::{Catalog, FinalAction, Forward, ForwardTarget, ListenerName, RegionName, Scheme};
use evenkeel_core::route::{RequestFacts, RequestTarget, RouteDecision, Table};
use evenkeel_core::sys::Rng;
use jiff::Timestamp;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use serde_json::json;

use crate::config::{FileKind, LoadedSettings, SettingsError, SettingsSources, read_catalog_sections, read_text};

const ACME: &str = "[acme]\n";
const SHOP: &str = "[[site]]\nhost = 'shop.example.com'\nnodes = ['10.0.1.10:8000']\n";

fn load(text: &str) -> Result<LoadedSettings, SettingsError> {
    read_text(
        FileKind::Catalog,
        "catalog.toml",
        text,
        None,
        &SettingsSources::default(),
    )
}

fn catalog(text: &str) -> Catalog {
    load(text)
        .unwrap_or_else(|error| panic!("{error}\n{text}"))
        .settings
        .peer
        .catalog
}

struct Request<'r> {
    listener: ListenerName,
    scheme: Scheme,
    host: &'r str,
    path: &'r str,
}

impl RequestFacts for Request<'_> {
    fn listener(&self) -> &ListenerName {
        &self.listener
    }

    fn scheme(&self) -> Scheme {
        self.scheme
    }

    fn client(&self) -> IpAddr {
        Ipv4Addr::LOCALHOST.into()
    }

    fn region(&self) -> Option<&RegionName> {
        None
    }

    fn now(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH
    }

    fn head(&self) -> Option<RequestTarget<'_>> {
        let path = self.path.as_bytes();
        Some(RequestTarget {
            method: b"GET",
            authority: self.host.as_bytes(),
            target: path,
            path,
        })
    }

    fn has_field(&self, _: &str, _: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        false
    }
}

fn decide(table: &Table, scheme: Scheme, host: &str, path: &str) -> RouteDecision {
    table
        .find(
            &Request {
                listener: "web".parse().unwrap(),
                scheme,
                host,
                path,
            },
            &mut Rng::from_seed(1),
        )
        .decision()
}

fn route_names(catalog: &Catalog, host: &str, path: &str) -> Vec<String> {
    let decision = decide(&Table::of(catalog.routes()), Scheme::Https, host, path);
    decision.routes().map(|route| route.name.to_string()).collect()
}

#[test]
fn a_site_becomes_a_pool_routes_and_a_certificate() {
    let loaded = load(&format!("{ACME}{SHOP}http2 = true\nlogin = {{ users = ['ada'] }}\n")).unwrap();
    let (site, hosts) = ("shop.example.com", json!(["shop.example.com"]));
    let node = json!({ "id": "shop.example.com-10.0.1.10-8000", "address": "10.0.1.10:8000" });
    let expected = json!({
        "acme": {},
        "pool": [{ "name": site, "site": site, "http2": true, "node": [node] }],
        "route": [
            {
                "name": "shop.example.com__https", "site": site, "priority": 0,
                "when": { "host": hosts, "scheme": "http" },
                "then": { "redirect": { "to": "https://{host}{target}", "status": 308 } },
            },
            {
                "name": "shop.example.com__login", "site": site, "priority": 0,
                "when": { "host": hosts }, "then": { "login": { "users": ["ada"] } },
            },
            { "name": site, "site": site, "priority": 65_534, "when": { "host": hosts }, "then": { "pool": site } },
        ],
        "certificate": [{ "names": hosts, "site": site }],
    });
    assert_eq!(
        (json!(*loaded.settings.peer.desired), loaded.warnings),
        (expected, Vec::new())
    );
}

#[test]
fn only_hosts_with_https_and_without_a_written_certificate_get_one() {
    let names = |text: &str| Vec::from_iter(catalog(text).certificates().iter().map(|of| of.name().to_owned()));
    assert_eq!(names(&format!("{ACME}{SHOP}https = false")), [""; 0]);
    assert_eq!(names(&format!("{SHOP}https = true")), [""; 0]);
    assert_eq!(
        names(&format!("{ACME}{SHOP}[[certificate]]\nnames = ['*.example.com']")),
        ["*.example.com"]
    );
    assert_eq!(catalog(&format!("{ACME}{SHOP}https = false")).routes().len(), 1);
}

#[test]
fn the_longest_path_wins_and_inherits_what_it_does_not_replace() {
    let text = "[[site]]\nhost = 'a.test'\nfiles = 'site'\nrate_limit.rate = '9/s'\nanswer_headers.set.A = 'b'\n\
        [[site.path]]\npath = '/api/'\nnodes = ['10.0.0.1:80']\nmax_body = '1MB'\n\
        [[site.path]]\npath = '/api/bulk'\nrate_limit = false\n\
        [[site.path]]\npath = '/v1'\nrewrite = { prefix = '/v1/', to = '/' }\n\
        [[site.path]]\npath = '/Old/*'\nredirect = 'https://b.test/'\n";
    let (catalog, warnings) = (catalog(text), load(text).unwrap().warnings);
    assert_eq!(warnings, []);
    let (limit, headers) = ("a.test__rate_limit", "a.test__headers");
    assert_eq!(route_names(&catalog, "a.test", "/apis"), [limit, headers, "a.test"]);
    assert_eq!(
        route_names(&catalog, "a.test", "/api"),
        [limit, headers, "a.test_api__max_body", "a.test_api"]
    );
    assert_eq!(
        route_names(&catalog, "a.test", "/api/bulk/1"),
        [headers, "a.test_api__max_body", "a.test_api"]
    );
    assert_eq!(
        route_names(&catalog, "a.test", "/v1/x"),
        [limit, headers, "a.test_v1", "a.test"]
    );
    assert!(route_names(&catalog, "a.test", "/Old/x")[2].starts_with("a.test_old-"));
}

#[test]
fn names_stay_valid_and_distinct_for_similar_and_long_places() {
    let long = format!("{}.{}.test", "a".repeat(60), "b".repeat(60));
    let paths = ["/a/b", "/a_b", "/A/b", "/a-b", "/\u{e4}"]
        .map(|path| format!("[[site.path]]\npath = '{path}'\nnodes = ['n:1']\n"));
    let hosts = ["*.test", "any.test", &long, "[::1]", "10.0.0.1"];
    let sites = hosts.map(|host| format!("[[site]]\nhost = '{host}'\nnodes = ['n:1']\n{}", paths.concat()));
    assert_eq!(catalog(&sites.concat()).pools().len(), 30);
}

#[test]
fn errors_name_the_site_and_its_line_also_for_apply() {
    let folder = tempfile::tempdir().unwrap();
    for (more, line, key, wrong) in [
        (
            "login = { users = ['ada'] }",
            4,
            "site \"shop.example.com\" login",
            "need HTTPS",
        ),
        (
            "[[site.path]]\npath = '/a'\nlogin.users = '*'",
            1,
            "site \"shop.example.com\" login",
            "need HTTPS",
        ),
        ("helth = {}", 4, "site \"shop.example.com\" helth", "no such key"),
        (
            "health = { type = 'htp' }",
            4,
            "site \"shop.example.com\" health.type",
            "not one of",
        ),
        (
            "pool = 'web'",
            4,
            "site \"shop.example.com\" pool",
            "cannot be combined",
        ),
        (
            "[[site.path]]\npath = '/a'\npool = 'x'",
            6,
            "site \"shop.example.com\" path \"/a\" pool",
            "no such pool",
        ),
        (
            "[[site.path]]\npath = '/a'\n[[site.path]]\npath = '/a/'",
            6,
            "site \"shop.example.com\" path",
            "twice",
        ),
        (
            "[[site]]\nhost = ['b.test', 'SHOP.example.com']\nfiles = 'f'",
            5,
            "site \"b.test\" host",
            "line 1",
        ),
        (
            "[[site.path]]\npath = '/a'\nfiles = { folder = '/var/www', cache = true }",
            6,
            "site \"shop.example.com\" path \"/a\" files.cache",
            "it is",
        ),
        (
            "[[site]]\nhost = 'b.test'",
            4,
            "site \"b.test\"",
            "where its requests go",
        ),
        (
            "[[site]]\nhost = '10.0.0.1'\nfiles = 'f'\n[acme]",
            5,
            "site \"10.0.0.1\" host",
            "no certificate",
        ),
    ] {
        let (text, file) = (format!("{SHOP}{more}\n"), folder.path().join("catalog.toml"));
        std::fs::write(&file, &text).unwrap();
        for errors in [
            load(&text).unwrap_err().faults,
            read_catalog_sections(&file).unwrap_err(),
        ] {
            let [fault] = &errors.faults[..] else {
                panic!("{errors}")
            };
            let is_right = fault.origin.to_string().ends_with(&format!("line {line}")) && fault.wrong.contains(wrong);
            assert!(is_right && fault.key == key, "{more}: {fault}");
        }
    }
}

#[test]
fn absolute_paths_become_shared_folders() {
    let text = "[[shared.files]]\nname = 'written'\nroot = '/srv'\n\
        [[site]]\nhost = 'a.test'\nfiles = '/var/www/a'\n\
        [[site.path]]\npath = '/app'\nfiles = { folder = '/var/www/app', fallback = '/app/index.html' }\n\
        [[site.path]]\npath = '/b'\nfiles = '/var/www/a/'\n\
        [[site]]\nhost = 'b.test'\nfiles = 'written'\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    let sections = read_catalog_sections(file.path()).unwrap();

    let folders = json!([
        { "name": "written", "root": "/srv" },
        { "name": "a.test_app", "root": "/var/www/app" },
        { "name": "a.test", "root": "/var/www/a" },
    ]);
    assert_eq!(sections.desired["shared"]["files"], folders);
    let files = json!({ "folder": "a.test_app", "fallback": "/app/index.html" });
    assert_eq!(sections.desired["route"][0]["then"]["files"], files);
    assert_eq!(sections.desired["route"][1]["then"]["files"]["folder"], "a.test");
    assert_eq!(
        sections.sites.reword("shared.files \"a.test_app\" root"),
        "site \"a.test\" path \"/app\" files"
    );

    // `catalog show --toml` prints this form.
    std::fs::write(file.path(), toml::to_string(&sections.desired).unwrap()).unwrap();
    assert_eq!(read_catalog_sections(file.path()).unwrap().desired, sections.desired);
}

const HOSTS: [&str; 6] = ["a.test", "b.test", "x.a.test", "*.test", "*.a.test", "*.x.a.test"];
const PATHS: [&str; 5] = ["/a", "/a/b", "/a/b/c", "/ab", "/b"];

/// The keys of a site, or of one of its paths.
#[derive(Clone, Debug)]
struct Part {
    path: &'static str,
    /// `Some(false)` switches the login off.
    login: Option<bool>,
    has_nodes: bool,
}

#[derive(Clone, Debug)]
struct RandomSite {
    hosts: Vec<&'static str>,
    /// The whole site is the first part.
    parts: Vec<Part>,
}

impl RandomSite {
    /// Returns the only user of a part, which is also the address of its node.
    fn label(&self, part: &Part) -> String {
        format!("u{}{}", self.hosts[0], part.path)
            .replace(['*', '/'], "-")
            .replace("-.", "any.")
    }

    fn text(&self, is_reversed: bool) -> String {
        let keys = |part: &Part| {
            let login = match part.login {
                Some(true) => format!("login.users = '{}'\n", self.label(part)),
                Some(false) => "login = false\n".to_owned(),
                None => String::new(),
            };
            if part.has_nodes {
                format!("{login}nodes = ['{}:80']\n", self.label(part))
            } else {
                login
            }
        };
        let mut paths = Vec::from_iter(
            self.parts[1..]
                .iter()
                .map(|of| format!("[[site.path]]\npath = '{}'\n{}", of.path, keys(of))),
        );
        if is_reversed {
            paths.reverse();
        }
        format!(
            "[[site]]\nhost = {:?}\n{}{}",
            self.hosts,
            keys(&self.parts[0]),
            paths.concat()
        )
    }

    /// Returns the part with the longest path for a request, of those for which `counts` returns true.
    fn longest(&self, path: &str, counts: fn(&Part) -> bool) -> Option<&Part> {
        let matches = |part: &&Part| format!("{path}/").starts_with(&format!("{}/", part.path)) && counts(part);
        self.parts.iter().filter(matches).max_by_key(|part| part.path.len())
    }
}

fn random_sites() -> impl Strategy<Value = Vec<RandomSite>> {
    let parts = (
        subsequence(&PATHS, 0..=5).prop_shuffle(),
        any::<[(Option<bool>, bool); 6]>(),
    );
    let parts = parts.prop_map(|(paths, keys)| {
        let part = |(path, (login, has_nodes))| Part {
            path,
            login,
            has_nodes: has_nodes || str::is_empty(path),
        };
        Vec::from_iter([""].into_iter().chain(paths).zip(keys).map(part))
    });
    (
        subsequence(&HOSTS, 1..=6).prop_shuffle(),
        1..=3_usize,
        prop::collection::vec(parts, 6),
    )
        .prop_map(|(hosts, size, parts)| {
            hosts
                .chunks(size)
                .zip(parts)
                .map(|(hosts, parts)| RandomSite {
                    hosts: hosts.to_vec(),
                    parts,
                })
                .collect()
        })
}

fn random_routes() -> impl Strategy<Value = Vec<String>> {
    let when = select(&[
        "",
        "host = 'a.test'",
        "host = '*.test'",
        "path = '/a/*'",
        "scheme = 'http'",
        "path = '/b'",
    ]);
    let then = select(&[
        "pool = 'written'",
        "answer.body = 'open'",
        "files.folder = 'f'",
        "max_body = 1",
    ]);
    let route = (select(&[0, 1, 100, 65_534, 65_535]), when, then);
    prop::collection::vec(
        route.prop_map(|(priority, when, then)| format!("priority = {priority}\nwhen = {{ {when} }}\nthen.{then}\n")),
        0..4,
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn no_request_for_a_protected_host_and_path_is_served_without_its_login(
        sites in random_sites(),
        routes in random_routes(),
    ) {
        let routes = routes.iter().zip(1..).map(|(keys, number)| format!("[[route]]\nname = 'r{number}'\n{keys}"));
        let written = format!("{ACME}[[pool]]\nname = 'written'\n{}", routes.collect::<String>());
        let catalog = catalog(&(written.clone() + &String::from_iter(sites.iter().map(|site| site.text(false)))));
        let reordered = String::from_iter(sites.iter().rev().map(|site| site.text(true))) + &written;
        prop_assert_eq!(&catalog, &self::catalog(&reordered));

        let table = Table::of(catalog.routes());
        let hosts = ["a.test", "A.TEST.:443", "b.test", "c.test", "x.a.test", "y.a.test", "y.x.a.test"];
        let paths = ["/", "/a", "/a/", "/a/b", "/a/bc", "/a/b/c/d", "/ab", "/abc", "/b/a"];
        for (host, path) in hosts.iter().flat_map(|host| paths.map(|path| (*host, path))) {
            let name = host.to_lowercase().replace(".:443", "");
            let closeness = |pattern: &&str| match pattern.strip_prefix('*') {
                Some(ending) => name.ends_with(ending).then_some(ending.len()),
                None => (*pattern == name).then_some(usize::MAX),
            };
            let matching = sites.iter().filter_map(|site| Some((site.hosts.iter().filter_map(closeness).max()?, site)));
            let Some((_, site)) = matching.max_by_key(|(closeness, _)| *closeness) else { continue };

            let plain = decide(&table, Scheme::Http, host, path).end.and_then(|end| end.route.then.end.clone());
            prop_assert!(matches!(plain, Some(FinalAction::Redirect(_))), "{} {}", host, path);
            let decision = decide(&table, Scheme::Https, host, path);
            let logins = decision.routes().filter_map(|route| route.then.login.as_ref());
            let users: Vec<String> = logins.map(|login| login.users[0].to_string()).collect();
            let protected = site.longest(path, |part| part.login.is_some()).filter(|part| part.login == Some(true));
            prop_assert_eq!(users, Vec::from_iter(protected.map(|part| site.label(part))), "{} {}", host, path);

            let end = &decision.end.as_ref().unwrap().route;
            prop_assert!(end.priority < u16::MAX);
            if let (Some(_), Some(FinalAction::Forward(Forward { to: ForwardTarget::Pool(pool), .. }))) = (&end.site, &end.then.end) {
                let expected = site.label(site.longest(path, |part| part.has_nodes).unwrap());
                prop_assert_eq!(catalog.pool(pool).unwrap().nodes[0].address.host.to_string(), expected);
            }
        }
    }
}

#[test]
fn the_region_of_a_site_is_that_of_its_nodes_unless_they_name_one() {
    let site = |keys: &str, api_nodes: &str| {
        catalog(&format!(
            "[[site]]\nhost = 'a.test'\n{keys}\n[[site.path]]\npath = '/api'\nnodes = {api_nodes}\n\
             [[site.path]]\npath = '/eu'\nnodes = {{ eu = ['10.0.0.3:80'] }}\n"
        ))
    };
    let short = site("region = 'home'\nnodes = ['10.0.0.1:80']", "'10.0.0.2:80'");
    let long = site("nodes = { home = ['10.0.0.1:80'] }", "{ home = ['10.0.0.2:80'] }");
    assert_eq!(short, long);

    let Err(error) = load("[[site]]\nhost = 'a.test'\nregion = 'home'\nredirect = 'http://b.test/'\n") else {
        panic!("a region without nodes is accepted")
    };
    assert!(error.to_string().contains("the site has no `nodes`"), "{error}");
}
