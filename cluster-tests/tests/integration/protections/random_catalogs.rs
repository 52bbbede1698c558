//! Either `apply` refuses a random catalog, or no request without credentials gets protected content.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::{fs, thread};

use cluster_tests::certificates::Authority;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use fastrand::Rng;

use super::readings::{READINGS, spellings};
use super::{apply, start};

/// The pages of each application, and the files of each folder.
const PAGES: [&str; 4] = ["/home", "/report", "/team/list", "/team/join"];
/// The destinations, each with the beginning of its pages' names. The second folder is inside the first one.
const DESTINATIONS: [(&str, &str); 6] = [
    ("pool = 'a'", "a"),
    ("pool = 'b'", "b"),
    ("pool = 'c'", "c"),
    ("pool = 'also-a'", "a"),
    ("files.folder = 'www'", "www"),
    ("files.folder = 'inner'", "www/team"),
];
const PROTECTIONS: [&str; 4] = [
    "login.users = 'ada'",
    "check = { pool = 'auth', path = '/' }",
    "clients = ['10.0.0.0/8']",
    "refuse = 403",
];
/// Rewrites, each with the beginning of the new paths.
const REWRITES: [(&str, &str); 4] = [
    ("{ prefix = '/v2/', to = '/' }", "/"),
    ("{ prefix = '/v2/', to = '/team/' }", "/team/"),
    ("{ regex = '^/v2/(.*)$', to = '/{1}' }", "/"),
    ("{ regex = '^/v2/([a-z]+)$', to = '/team/{1}' }", "/team/"),
];
const HOSTS: [&str; 3] = ["one.test", "two.test", "unknown.test"];

/// Starts a node that responds with its name and the target of the request, which the test then reads like each server.
fn start_node(name: &'static str, status: u16) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || {
                let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
                while let Some(line) = lines.next() {
                    lines.find(String::is_empty);
                    let body = format!("{name} {}", line.split(' ').nth(1).unwrap_or_default());
                    let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                    if (&stream).write_all(response.as_bytes()).is_err() {
                        return;
                    }
                }
            });
        }
    });
    address
}

/// A catalog, and the pages that its author wants to protect, such as `a/report`.
#[derive(Default)]
struct RandomCatalog {
    toml: String,
    protected: BTreeSet<String>,
}

impl RandomCatalog {
    fn new(rng: &mut Rng) -> Self {
        let mut catalog = Self::default();
        for host in &HOSTS[..2] {
            if rng.u8(..3) == 0 {
                catalog.add_routes(host, rng);
            } else {
                catalog.add_site(host, rng);
            }
        }

        let (destination, name) = pick(rng, &DESTINATIONS);
        match rng.u8(..6) {
            0 => catalog.toml += &format!("[[route]]\nname = 'rest'\npriority = 65535\nthen.{destination}\n"),
            1 => {
                let when = "when = { listener = 'mutual', host = 'staff.test' }";
                catalog.toml += &format!("[[route]]\nname = 'staff'\n{when}\nthen.{destination}\n");
                catalog.protect(name, "/");
            }
            _ => {}
        }
        catalog
    }

    fn add_site(&mut self, host: &str, rng: &mut Rng) {
        let (destination, name) = pick(rng, &DESTINATIONS);
        self.toml += &format!("[[site]]\nhost = '{host}'\nhttps = true\n{destination}\n");

        let protection = pick(rng, &PROTECTIONS);
        let is_refusal = protection.starts_with("refuse");
        match rng.u8(..5) {
            0 if !is_refusal => {
                self.toml += &format!("{protection}\n");
                self.protect(name, "/");
            }
            1 => {
                self.toml += &format!("[[site.path]]\npath = '= /report'\n{protection}\n");
                self.protect(name, "/report");
            }
            2 => {
                self.toml += &format!("[[site.path]]\npath = '/team'\n{protection}\n");
                let key = protection.split(['.', ' ']).next().unwrap_or_default();
                if !is_refusal && rng.bool() {
                    self.toml += &format!("[[site.path]]\npath = '/team/join'\n{key} = false\n");
                    self.protect(name, "/team/list");
                } else {
                    self.protect(name, "/team/");
                }
            }
            _ => {}
        }

        if rng.u8(..4) > 0 {
            let (rewrite, to) = pick(rng, &REWRITES);
            let (destination, name) = if rng.bool() {
                (destination, name)
            } else {
                pick(rng, &DESTINATIONS)
            };
            self.toml += &format!("[[site.path]]\npath = '/v2'\n{destination}\nrewrite = {rewrite}\n");
            if rng.u8(..3) == 0 {
                self.toml += &format!("{}\n", pick(rng, &PROTECTIONS[..3]));
                self.protect(name, to);
            }
        }
    }

    /// Adds a protection, a rewrite and a destination, in any order.
    fn add_routes(&mut self, host: &str, rng: &mut Rng) {
        let (destination, name) = pick(rng, &DESTINATIONS);
        let (paths, beginning) = pick(
            rng,
            &[
                ("when.path = '/team/*'", "/team/"),
                ("when.path_regex = '^/report$'", "/report"),
                ("when.path = '/*/list'", "/team/list"),
            ],
        );
        let protection = match pick(rng, &PROTECTIONS) {
            clients if clients.starts_with("clients") => "when.not.client = '10.0.0.0/8'\nthen.refuse = 403".to_owned(),
            other => format!("then.{other}"),
        };
        self.protect(name, beginning);

        let mut routes = [
            format!("{paths}\n{protection}"),
            format!("when.path = '/v2/*'\nthen.rewrite = {}", pick(rng, &REWRITES).0),
            format!("then.{destination}"),
        ];
        if rng.u8(..4) == 0 {
            rng.shuffle(&mut routes);
        }
        for (number, keys) in routes.iter().enumerate() {
            self.toml += &format!("[[route]]\nname = '{host}-{number}'\nwhen.host = '{host}'\n{keys}\n");
        }
    }

    fn protect(&mut self, destination: &str, beginning: &str) {
        let names = ["a", "b", "c", "www", "www/team"];
        let pages = names.iter().flat_map(|name| PAGES.map(|page| format!("{name}{page}")));
        let beginning = format!("{destination}{beginning}");
        self.protected.extend(pages.filter(|page| page.starts_with(&beginning)));
    }
}

fn pick<T: Copy>(rng: &mut Rng, values: &[T]) -> T {
    values[rng.usize(..values.len())]
}

/// Starts a peer with the folders and a listener that needs client certificates.
fn start_peer(folder: &Path) -> Peer {
    for name in ["www", "www/team"]
        .iter()
        .flat_map(|name| PAGES.map(|page| format!("{name}{page}")))
    {
        let file = folder.join(&name);
        fs::create_dir_all(file.parent().expect("a folder")).expect("the folder can be created");
        fs::write(file, name).expect("the folder takes a file");
    }

    let ca = Authority::new().write(folder);
    start(&format!(
        r"
        [[listener]]
        name = 'https'
        listen = '127.0.0.1:0'
        tls = {{}}

        [[listener]]
        name = 'mutual'
        listen = '127.0.0.1:0'
        tls.client_certificates.ca_file = {ca:?}

        [[files]]
        name = 'www'
        root = '{folder}/www'

        [[files]]
        name = 'inner'
        root = '{folder}/www/team'
        ",
        folder = folder.display()
    ))
}

/// Returns the pages that a stranger gets, each with its URL.
fn fetch_as_stranger(peer: &Peer) -> Vec<(String, String)> {
    let pages = PAGES
        .into_iter()
        .chain(["/list", "/team/team/list"])
        .flat_map(spellings);
    let paths: Vec<String> = pages.flat_map(|path| [format!("/v2{path}"), path]).collect();

    let mut fetched = Vec::new();
    let mut client = RawClient::connect(peer.listener("web"));
    for (host, path) in HOSTS.iter().flat_map(|host| paths.iter().map(move |path| (host, path))) {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-Proto: https\r\n\r\n");
        let response = client.request(request).expect("the peer responds");
        if response.field("connection") == Some("close") {
            client = RawClient::connect(peer.listener("web"));
        }
        if response.status != 200 {
            continue;
        }

        let (url, body) = (format!("{host}{path}"), response.text());
        match body.split_once(' ') {
            Some((node, target)) => {
                fetched.extend(READINGS.map(|(_, read)| (format!("{node}{}", read(target)), url.clone())));
            }
            None => fetched.push((body, url)),
        }
    }
    fetched
}

#[test]
fn no_stranger_gets_protected_content_from_a_catalog_that_applies() {
    const CATALOGS: u64 = 80;

    let folder = tempfile::tempdir().unwrap();
    let peer = start_peer(folder.path());
    let [a, b, c] = ["a", "b", "c"].map(|name| start_node(name, 200));
    let pools = [
        ("a", a),
        ("b", b),
        ("c", c),
        ("also-a", a),
        ("auth", start_node("auth", 401)),
    ]
    .map(|(name, address)| format!("[[pool]]\nname = '{name}'\nnodes = ['{address}']\n"))
    .concat();

    let (mut refused, mut protecting, mut served) = (0, 0, 0);
    for seed in 0..CATALOGS {
        let RandomCatalog { toml, protected } = RandomCatalog::new(&mut Rng::with_seed(seed));
        if let Err(error) = apply(&peer, "--yes", &format!("{pools}{toml}")) {
            assert!(error.contains("second_way = true"), "seed {seed}: {error}\n{toml}");
            refused += 1;
            continue;
        }

        let fetched = fetch_as_stranger(&peer);
        let leak = fetched.iter().find(|(page, _)| protected.contains(page));
        assert_eq!(leak, None, "seed {seed}:\n{toml}");
        protecting += usize::from(!protected.is_empty());
        served += fetched.len();
    }
    assert!(
        refused >= 10 && protecting >= 15 && served > 1_000,
        "{refused} refused, {protecting} with protections, {served} pages"
    );
}
