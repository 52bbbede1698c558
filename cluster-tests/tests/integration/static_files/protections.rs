//! A protected file reaches nobody else: not under another path, and not through a shared cache.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::certificates::Authority;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, Response};
use fastrand::Rng;
use tempfile::TempDir;

const PASSWORD: &str = "correct horse battery";
/// Each file and its compressed copies have its path as their content.
const FILES: [&str; 6] = [
    "/index.html",
    "/pay.txt",
    "/a/index.html",
    "/a/pay.txt",
    "/a/b/index.html",
    "/ab/pay.txt",
];
const FOLDERS: [&str; 3] = ["/a", "/a/b", "/ab"];
const ENDINGS: [&str; 4] = ["", ".gz", ".br", ".zst"];

/// A peer with the folder `www` and the user `ada`. The test is a trusted proxy that has ended TLS.
struct FileServer {
    peer: Peer,
    client: RawClient,
    _root: TempDir,
}

impl FileServer {
    fn start(sections: &str) -> Self {
        let root = tempfile::tempdir().expect("a temporary folder");
        let path = root.path().display();
        for folder in FOLDERS {
            fs::create_dir(format!("{path}{folder}")).expect("the folder can be created");
        }
        for file in FILES {
            for ending in ENDINGS {
                fs::write(format!("{path}{file}{ending}"), file).expect("the folder takes a file");
            }
        }

        let settings = format!(
            r"
            {sections}

            [api]
            listen = '127.0.0.1:0'

            [[files]]
            name = 'www'
            root = '{path}'

            [[listener]]
            name = 'web'
            listen = '127.0.0.1:0'
            trusted_proxies = ['127.0.0.1']
            "
        );
        let peer = Peer::start_file(&settings, &[]);
        assert!(peer.users(&["set", "ada"], PASSWORD).status.success());

        let client = RawClient::connect(peer.listener("web"));
        Self {
            peer,
            client,
            _root: root,
        }
    }

    fn get(&mut self, host: &str, path: &str, fields: &str) -> Response {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-Proto: https\r\n{fields}\r\n");
        let response = self.client.request(request).expect("the peer responds");
        if response.field("connection") == Some("close") {
            self.client = RawClient::connect(self.peer.listener("web"));
        }
        response
    }

    fn get_as_user(&mut self, host: &str, path: &str) -> Response {
        let credentials = STANDARD.encode(format!("ada:{PASSWORD}"));
        self.get(host, path, &format!("Authorization: Basic {credentials}\r\n"))
    }
}

/// A site with files, and with logins on some of its paths.
#[derive(Debug)]
struct RandomSite {
    host: String,
    /// The beginning of all paths, which a rewrite removes.
    prefix: &'static str,
    fallback: Option<&'static str>,
    /// Paths that switch the login on or off. The first one is empty, and stands for the whole site.
    logins: Vec<(&'static str, bool)>,
}

impl RandomSite {
    fn new(number: usize, rng: &mut Rng) -> Self {
        let mut logins = vec![("", rng.bool())];
        for path in FILES.into_iter().chain(FOLDERS) {
            if rng.u8(..3) == 0 {
                logins.push((path, rng.bool()));
            }
        }

        let prefix = if rng.bool() { "/v2" } else { "" };
        let fallback = if rng.u8(..4) == 0 { None } else { rng.choice(FILES) };
        Self {
            host: format!("s{number}.test"),
            prefix,
            fallback,
            logins,
        }
    }

    fn toml(&self) -> String {
        let Self { host, prefix, .. } = self;
        let mut toml = format!(
            r"
            [[site]]
            host = '{host}'
            https = true
            files.folder = 'www'
            files.cache = '1h'
            "
        );
        if let Some(fallback) = self.fallback {
            toml += &format!("files.fallback = '{fallback}'\n");
        }
        if !prefix.is_empty() {
            toml += &format!("rewrite = {{ prefix = '{prefix}/', to = '/' }}\n");
        }

        for &(path, has_login) in &self.logins {
            if !path.is_empty() {
                toml += &format!("[[site.path]]\npath = '{prefix}{path}'\n");
            }
            toml += if has_login {
                "login.users = 'ada'\n"
            } else {
                "login = false\n"
            };
        }
        toml
    }

    fn protects(&self, path: &str) -> bool {
        let matching = self
            .logins
            .iter()
            .filter(|(part, _)| format!("{path}/").starts_with(&format!("{part}/")));
        matching
            .max_by_key(|(part, _)| part.len())
            .is_some_and(|(_, has_login)| *has_login)
    }
}

#[test]
fn no_protected_file_of_a_random_site_is_served_without_its_login() {
    let mut rng = Rng::with_seed(3);
    let sites: Vec<RandomSite> = (0..24).map(|number| RandomSite::new(number, &mut rng)).collect();
    let mut server = FileServer::start(&sites.iter().map(RandomSite::toml).collect::<String>());

    let mut paths = vec!["/".to_owned(), "/none".to_owned()];
    for name in FILES.into_iter().chain(FOLDERS) {
        for ending in ENDINGS.into_iter().chain(["/", "/none", "/.hidden", "%2f", ".%67z"]) {
            paths.push(format!("{name}{ending}"));
        }
    }

    let mut protected_only_by_file = 0;
    for site in &sites {
        for path in &paths {
            let target = format!("{}{path}", site.prefix);
            let accepted = rng.choice(["identity", "gzip", "br, zstd"]).unwrap();
            let of_guest = server.get(&site.host, &target, &format!("Accept-Encoding: {accepted}\r\n"));
            let of_user = server.get_as_user(&site.host, &target);

            if of_user.status != 200 {
                let is_expected = match of_user.status {
                    307 => FOLDERS.contains(&path.as_str()),
                    400 => path.contains("%2f"),
                    404 => site.fallback.is_none(),
                    _ => false,
                };
                assert!(
                    is_expected && of_guest.status != 200,
                    "{} for {path} of {site:?}",
                    of_user.status
                );
                continue;
            }

            let protects_path = site.protects(&path.replace("%2f", "/"));
            // The name of a copy needs the login even if there is no such file, so that guests cannot probe for it.
            let original = [".gz", ".%67z", ".br", ".zst"]
                .iter()
                .find_map(|ending| path.strip_suffix(ending));
            let protects_original = original.is_some_and(|original| site.protects(original));
            let is_protected = protects_path || protects_original || site.protects(&of_user.text());
            assert_eq!(
                of_guest.status,
                if is_protected { 401 } else { 200 },
                "{path} of {site:?}"
            );

            let is_private = of_user.field("cache-control").unwrap().starts_with("private");
            assert_eq!(is_private, is_protected, "{path} of {site:?}");
            protected_only_by_file += usize::from(is_protected && !protects_path);

            // A path without the prefix passes the rewrite unchanged, and leads to the same file.
            if !site.prefix.is_empty() && site.protects(&of_user.text()) {
                let status = server.get(&site.host, path, "").status;
                assert!(
                    matches!(status, 400 | 401),
                    "{status} for {path} without the prefix of {site:?}"
                );
            }
        }
    }
    assert!(
        protected_only_by_file > 100,
        "only {protected_only_by_file} requests have tested the rule"
    );
}

#[test]
fn a_file_keeps_its_refusal_but_gets_no_protection_of_other_content() {
    let mut server = FileServer::start(
        r"
        [[route]]
        name = 'closed'
        when = { host = 'refused.test', path = '/pay.txt' }
        then.refuse = 403

        [[site]]
        host = 'refused.test'
        files = { folder = 'www', fallback = '/pay.txt' }

        [[site]]
        host = 'paths.test'

        [[site.path]]
        path = '/a'
        files = { folder = 'www', fallback = '/index.html' }

        [[site]]
        host = 'other.test'
        https = true
        login.users = 'ada'
        redirect = 'https://paths.test/'

        [[site.path]]
        path = '/a'
        login = false
        files = { folder = 'www', fallback = '/index.html' }

        [[site]]
        host = 'download.test'
        https = true
        login.users = 'ada'
        files = 'www'

        [[site.path]]
        path = '/pay.txt.gz'
        login = false
        ",
    );

    for (host, path, status) in [
        ("refused.test", "/pay.txt.zst", 403),
        ("refused.test", "/pay.txt%2f", 403),
        ("refused.test", "/none", 403),
        ("refused.test", "/a/", 200),
        ("paths.test", "/a/none", 200),
        ("other.test", "/a/none", 200),
        ("download.test", "/pay.txt.gz", 200),
        ("download.test", "/pay.txt.br", 401),
    ] {
        assert_eq!(server.get(host, path, "").status, status, "{host}{path}");
    }
    assert!(
        server
            .peer
            .explain("http://refused.test/none")
            .contains("Route closed protects the fallback file")
    );
}

#[test]
fn a_rewrite_opens_no_protected_file_unless_that_is_its_only_purpose() {
    let mut server = FileServer::start(
        r"
        [[site]]
        host = 'app.test'
        https = true
        path = [
            { path = '/app', login.users = 'ada', files = 'www', rewrite = { prefix = '/app', to = '/' } },
            { path = '/a', files = { folder = 'www', fallback = '/index.html' } },
        ]

        [[site]]
        host = '*.parts.test'
        https = true
        files = 'www'
        path = [
            { path = '/staff', login.users = 'ada', files = 'www', rewrite = { prefix = '/staff/', to = '/a/' } },
            { path = '/pay.txt', login.users = 'ada' },
            { path = '/old', files = 'www', rewrite = { prefix = '/old/', to = '/' } },
            { path = '/shared', files = 'www', rewrite = { prefix = '/shared/', to = '/a/b/' } },
        ]
        ",
    );

    for (host, path, status) in [
        ("app.test", "/a/none", 401),
        ("app.test", "/a/pay.txt", 200),
        ("app.test", "/a/", 200),
        ("www.parts.test", "/a/pay.txt", 401),
        ("www.parts.test", "/old/a/", 401),
        ("www.parts.test", "/old/pay.txt.gz", 401),
        ("www.parts.test", "/old/ab/pay.txt", 200),
        ("www.parts.test", "/shared/", 200),
    ] {
        assert_eq!(server.get(host, path, "").status, status, "{host}{path}");
        assert_eq!(server.get_as_user(host, path).status, 200, "{host}{path}");
    }
}

#[test]
fn the_check_of_a_file_is_asked_about_the_path_of_that_file() {
    let auth = FileServer::start(
        r"
        [[route]]
        name = 'denied'
        when.header = { name = 'x-forwarded-uri', value = '/pay.txt' }
        then.refuse = 403

        [[route]]
        name = 'allowed'
        then.answer.status = 200
        ",
    );
    let mut server = FileServer::start(&format!(
        r"
        [[pool]]
        name = 'auth'
        nodes = ['{}']

        [[route]]
        name = 'checked'
        when.path = ['/pay.txt', '/a/pay.txt']
        then.check = {{ pool = 'auth', path = '/' }}

        [[site]]
        host = 'open.test'
        files = {{ folder = 'www', fallback = '/pay.txt' }}
        ",
        auth.peer.listener("web")
    ));

    for (path, status) in [("/pay.txt.gz", 403), ("/none", 403), ("/a/pay.txt.gz", 200)] {
        assert_eq!(server.get("open.test", path, "").status, status, "{path}");
    }
}

#[test]
fn files_are_private_behind_a_login_a_check_or_client_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let ca = authority.write(folder.path());
    let certificate = authority.issue_in_one(folder.path(), &["open.test"]);
    let auth = TestNode::start("auth");
    let mut server = FileServer::start(&format!(
        r"
        [[listener]]
        name = 'mutual'
        listen = '127.0.0.1:0'
        tls.certificates.certificate_file = {certificate:?}
        tls.client_certificates = {{ ca_file = {ca:?}, required = false }}

        [[pool]]
        name = 'auth'
        nodes = ['{}']

        [[route]]
        name = 'checked'
        when.path = '/a/pay.txt'
        then.check = {{ pool = 'auth', path = '/' }}

        [[site]]
        host = 'open.test'
        files = {{ folder = 'www', cache = '2m', immutable = true }}

        [[site]]
        host = 'staff.test'
        https = true
        login.users = 'ada'
        files = {{ folder = 'www', fallback = '/index.html' }}
        ",
        auth.address()
    ));

    for (host, path, expected) in [
        ("open.test", "/pay.txt", "public, max-age=120, immutable"),
        ("open.test", "/a/pay.txt", "private, max-age=120, immutable"),
        ("open.test", "/a/pay.txt.br", "private, max-age=120, immutable"),
        ("staff.test", "/pay.txt", "private"),
        ("staff.test", "/", "private, no-cache"),
    ] {
        assert_eq!(
            server.get_as_user(host, path).field("cache-control"),
            Some(expected),
            "{host}{path}"
        );
    }

    let mut client = RawClient::connect_tls(server.peer.listener("mutual"), &authority.client("open.test"));
    let response = client
        .request("GET /pay.txt HTTP/1.1\r\nHost: open.test\r\n\r\n")
        .unwrap();
    assert_eq!(response.field("cache-control"), Some("private, max-age=120, immutable"));
}
