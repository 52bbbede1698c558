//! Other spellings of a path, a host or the name of a header do not skip a login, a check or a refusal.

use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::app_servers::AppServer;
use cluster_tests::http2::{Http2, send_request};
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use fastrand::Rng;

const PASSWORD: &str = "correct horse battery";
/// The test is a trusted proxy that has ended TLS.
const HTTPS: (&str, &str) = ("X-Forwarded-Proto", "https");

/// Starts a peer with these routes, and a listener and a pool for each node.
fn start(routes: &[&str], nodes: &[(&str, SocketAddr)]) -> Peer {
    let routes = routes
        .iter()
        .enumerate()
        .map(|(at, keys)| format!("{{ name = 'r{at}', {keys} }},\n"));
    let mut toml = format!(
        "route = [{}]\n[api]\nlisten = '127.0.0.1:0'\n",
        routes.collect::<String>()
    );
    for (name, address) in nodes {
        toml += &format!(
            r"
            [[listener]]
            name = '{name}'
            listen = '127.0.0.1:0'
            pool = '{name}'
            trusted_proxies = ['127.0.0.1']

            [[pool]]
            name = '{name}'
            nodes = ['{address}']
            "
        );
    }
    Peer::start_file(&toml, &[])
}

/// Returns the status and the body of the response to a request over HTTP/1.1.
fn get(to: SocketAddr, host: &str, target: &str, fields: &[(&str, &str)]) -> (u16, String) {
    let fields: String = fields
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let response = RawClient::connect(to).request(format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n"));
    let response = response.unwrap_or_else(|error| panic!("{host} {target}: {error:?}"));
    (response.status, response.text())
}

/// A client of one listener.
struct Client(SocketAddr);

impl Client {
    /// Returns the responses to a request with a path, with an absolute target, and over HTTP/2, if its client library
    /// accepts the host.
    fn get(&self, host: &str, path: &str, fields: &[(&str, &str)]) -> Vec<(u16, String)> {
        let (url, fields) = (format!("http://{host}{path}"), [fields, &[HTTPS]].concat());
        let mut responses = vec![
            get(self.0, host, path, &fields),
            get(self.0, "other.test", &url, &fields),
        ];
        let request = fields.iter().fold(http::Request::get(url), |request, (name, value)| {
            request.header(*name, *value)
        });
        match request.body(()) {
            Ok(request) => {
                let client = Http2::connect(self.0);
                let response = client
                    .run(send_request(client.sender(), request, &[]))
                    .expect("a response");
                responses.push((response.status, response.text()));
            }
            Err(error) => assert!(host.contains('%'), "{host} {path}: {error}"),
        }
        responses
    }
}

fn pick<'t>(rng: &mut Rng, texts: &[&'t str]) -> &'t str {
    texts[rng.usize(..texts.len())]
}

fn mix_case(rng: &mut Rng, text: &str) -> String {
    text.chars()
        .map(|letter| {
            if rng.bool() {
                letter.to_ascii_uppercase()
            } else {
                letter
            }
        })
        .collect()
}

/// Returns a path that some server may read as `/report`, as one below `/admin`, or as these below `/app`.
fn spell_path(rng: &mut Rng) -> String {
    let slash = |rng: &mut Rng| {
        pick(
            rng,
            &["/", "/", "/", "/", "/", "/", "\\", "\\", "//", "%2f", "%5C", "/;x/"],
        )
    };
    let mut path = pick(rng, &["", "", "", "/app"]).to_owned();
    path += pick(
        rng,
        &[
            "/", "/", "/", "/", "/", "//", "//x/", "///x/", "/\\x/", "//x\\y/", "/%2Fx/", "/..;/",
        ],
    );
    for _ in 0..rng.usize(..3) {
        let name = pick(rng, &["pub", "pub", "pub;x", "a%2fb", "", ";"]);
        let dots = pick(
            rng,
            &[
                "..",
                "..",
                "..;",
                "..;x",
                "%2e%2E",
                ".%2e;",
                "..%3b",
                ".;",
                "%252e%252e",
            ],
        );
        path += &[name, slash(rng), dots, slash(rng)].concat();
    }
    if rng.u8(..4) == 0 {
        let ends = [
            "",
            ";x",
            "/.",
            "/.;",
            "/%2e;x",
            "/x/..",
            "/x/..;",
            "/x/y/..;/..;",
            "\\x\\..",
            "/;",
            "//.;",
        ];
        return path + pick(rng, &["report", "report;x", "%72eport"]) + pick(rng, &ends);
    }
    path += pick(
        rng,
        &[
            "admin",
            "admin",
            "admin",
            "%61dmin",
            "admin;x",
            "admin;",
            "admin%3Bx",
            "admin;%2f",
        ],
    );
    path += slash(rng);
    path + pick(
        rng,
        &[
            "users",
            "users",
            "users;x",
            "users?a=/../b",
            "..;/pub",
            "..\\pub",
            "/..\\pub",
        ],
    )
}

/// Returns a host and a path that some server may read as a request for `wiki.test`.
fn spell_host(rng: &mut Rng) -> (String, String) {
    let name = pick(
        rng,
        &[
            "wiki.test",
            "wiki.test",
            "wiki.test",
            "wiki%2etest",
            "%77iki.test",
            "wi%c2%adki.test",
        ],
    );
    let host = mix_case(rng, name) + pick(rng, &["", "."]) + pick(rng, &["", ":", ":80", ":443", ":08080"]);
    match pick(rng, &["", "", "", "//", "///", "/\\", "//ada@"]) {
        "" => (host, "/start".to_owned()),
        before => (
            "shop.test".to_owned(),
            format!("{before}{host}{}", pick(rng, &["", "/start", "\\start"])),
        ),
    }
}

/// Returns the name of a header with other signs for its hyphens.
fn spell_name(rng: &mut Rng, name: &str) -> String {
    let signs = ["-", "-", "_", "_", ".", ".", ".", "~", "+", "!", "*", "|"];
    let words = name.split('-').enumerate();
    words
        .map(|(at, word)| if at == 0 { "" } else { pick(rng, &signs) }.to_owned() + &mix_case(rng, word))
        .collect()
}

fn line(response: &(u16, String), number: usize) -> &str {
    response
        .1
        .lines()
        .nth(number)
        .filter(|_| response.0 == 200)
        .unwrap_or_default()
}

#[test]
#[ignore = "system: needs php"]
fn no_spelling_skips_a_login_in_front_of_tomcat_php_or_node() {
    let servers = AppServer::start_all();
    let with_wildcards = [
        "when.path = '/app/*', then.rewrite = { prefix = '/app/', to = '/' }",
        "when.path = ['/admin', '/admin/*', '/app/admin', '/app/admin/*'], then.login.users = 'ada'",
        "when.path = ['/report', '/app/report'], then.login.users = 'ada'",
        "when.host = 'wiki.test', then.login.users = 'ada'",
    ];
    check_spellings(&servers, &with_wildcards, true);

    let with_expressions = [
        "when.path_regex = '^/app/', then.rewrite = { regex = '^/app/(.*)', to = '/{1}' }",
        "when.path_regex = '^(/app)?/(admin(/|$)|report$)', then.login.users = 'ada'",
        "when.host = 'wiki.test', then.login.users = 'ada'",
    ];
    check_spellings(&servers, &with_expressions, false);
}

/// Checks routes of which the first one removes `/app`, and the others have the logins. `keeps_spelling` is false if
/// that rewrite encodes the path anew, so that the servers read fewer spellings as a protected page.
fn check_spellings(servers: &[AppServer], routes: &[&str], keeps_spelling: bool) {
    let auth = TestNode::start("auth");
    auth.set_behavior(
        "/verify",
        Behavior::raw("HTTP/1.1 204 No Content\r\nRemote-User: bob\r\n\r\n", Then::Keep),
    );
    let mut nodes: Vec<_> = servers.iter().map(|server| (server.name, server.address)).collect();
    nodes.push(("auth", auth.address()));
    let checked = ["then.check = { pool = 'auth', path = '/verify', copy = ['remote-user'] }"];
    let (open, guarded, checked) = (
        start(&routes[..1], &nodes),
        start(routes, &nodes),
        start(&checked, &nodes),
    );
    assert!(guarded.users(&["set", "ada"], PASSWORD).status.success());
    let basic = format!("Basic {}", STANDARD.encode(format!("ada:{PASSWORD}")));
    let login = ("Authorization", basic.as_str());

    for AppServer { name, address, .. } in servers {
        let mut rng = Rng::with_seed(7);
        let (open, guarded, checked) = (
            open.listener(name),
            Client(guarded.listener(name)),
            Client(checked.listener(name)),
        );
        let assert_stopped = |host: &str, path: &str, is_protected: &dyn Fn(&(u16, String)) -> bool| {
            let is_served = is_protected(&get(open, host, path, &[]));
            for response in guarded.get(host, path, &[]) {
                let is_stopped = if is_served {
                    matches!(response.0, 400 | 401)
                } else {
                    !is_protected(&response)
                };
                assert!(is_stopped, "{name}: {host} {path}: {response:?}");
            }
            is_served
        };

        let is_admin = |response: &(u16, String)| line(response, 0) == "admin";
        let own_spellings: &[&str] = match *name {
            "tomcat" => &[
                "/admin;v=1/keys",
                "/img/..;/admin/keys",
                "/app/img/..;/admin/keys",
                "/report/.;",
            ],
            "php" => &["//cdn/admin/keys"],
            _ => &[
                "/admin\\keys",
                "//cdn/admin/keys",
                "/img\\..\\admin/keys",
                "/app/\\cdn/admin/keys",
            ],
        };
        for path in own_spellings {
            let is_served = assert_stopped("shop.test", path, &is_admin);
            assert!(
                is_served || (!keeps_spelling && path.starts_with("/app")),
                "{name} does not serve {path}"
            );
        }
        let served = (0..400)
            .filter(|_| assert_stopped("shop.test", &spell_path(&mut rng), &is_admin))
            .count();
        assert!(served >= 20, "{name} serves the page for only {served} paths");

        let is_wiki = |response: &(u16, String)| {
            line(response, 1)
                .trim_end_matches('.')
                .eq_ignore_ascii_case("wiki.test")
        };
        let hosts = (0..100).map(|_| spell_host(&mut rng));
        let served = hosts
            .filter(|(host, path)| assert_stopped(host, path, &is_wiki))
            .count();
        assert!(served >= 10, "{name} serves the site for only {served} hosts");

        let mut forged_without_peer = 0;
        for _ in 0..40 {
            let (user, host) = (
                spell_name(&mut rng, "remote-user"),
                spell_name(&mut rng, "x-forwarded-host"),
            );
            // A trusted proxy may send the real header.
            let count = if host.eq_ignore_ascii_case("x-forwarded-host") {
                1
            } else {
                2
            };
            let forged = &[(user.as_str(), "forged"), (host.as_str(), "forged")][..count];
            forged_without_peer += usize::from(get(*address, "shop.test", "/", forged).1.contains("forged"));
            for (responses, user) in [
                (guarded.get("shop.test", "/", forged), ""),
                (
                    guarded.get("shop.test", "/admin/keys;v=1", &[forged, &[login]].concat()),
                    "ada",
                ),
                (checked.get("shop.test", "/", forged), "bob"),
            ] {
                for response in responses {
                    let seen = (line(&response, 2).trim_start_matches("null"), line(&response, 3));
                    assert_eq!(seen, (user, "shop.test"), "{name}: {forged:?}: {response:?}");
                }
            }
        }
        assert!(
            forged_without_peer >= if *name == "php" { 20 } else { 2 },
            "{name}: {forged_without_peer}"
        );
    }
}

#[test]
fn without_protecting_routes_every_path_reaches_the_node_unchanged() {
    let (web, mut rng) = (TestNode::start("web"), Rng::with_seed(8));
    for routes in [
        &[][..],
        &["when.path = '/admin/*', then.request_headers.set.X-Area = 'admin'"],
    ] {
        let peer = start(routes, &[("web", web.address())]);
        let client = Client(peer.listener("web"));
        for _ in 0..200 {
            let path = spell_path(&mut rng);
            web.forget();
            client.get("shop.test", &path, &[]);
            let lines: Vec<String> = web.seen().requests.into_iter().map(|request| request.line).collect();
            assert_eq!(lines.len(), 3, "{path}");
            // With any route, the peer resolves dot segments.
            let decoded = path.to_lowercase().replace("%2e", ".").replace("%2f", "/");
            let mut segments = decoded.split('?').take(1).flat_map(|path| path.split('/'));
            if routes.is_empty() || !segments.any(|segment| matches!(segment, "." | "..")) {
                assert_eq!(lines, [format!("GET {path} HTTP/1.1").as_str(); 3]);
            }
        }
    }
}

#[test]
fn a_request_is_rejected_only_if_another_reading_has_another_protection() {
    let (web, auth) = (TestNode::start("web"), TestNode::start("auth"));
    let routes = [
        "when.path = ['/staff/*', '/v1/staff/*'], then.check = { pool = 'auth', path = '/?group=staff' }",
        "when.path = '/team/*', then.check = { pool = 'auth', path = '/?group=staff' }",
        "when.path = '/root/*', then.check = { pool = 'auth', path = '/?group=root' }",
        "when.path = '/metrics', then.refuse = 403",
        "when.path = '/old/*', then.answer = { status = 410, body = 'gone' }",
        "when.host = 'intern.test', then.refuse = 403",
        "when = { host = 'docs.test', not.path = ['/open/*', '/*.css'] }, then.login.users = '*'",
        "when.path = '/v1*', then.rewrite = { prefix = '/v1', to = '/' }",
        "when.path = '/a/b/*', then.rewrite = { prefix = '/a/b/', to = '/tenant/' }",
        "when.path = '/repo/*', then.rewrite = { prefix = '/repo/', to = '/team%2Fshop/' }",
        "when.host = ['shop.test', 'docs.test'], then.pool = 'web'",
        "then.refuse = 404",
    ];
    let peer = start(&routes, &[("web", web.address()), ("auth", auth.address())]);
    let client = Client(peer.listener("web"));
    for (host, path, expected) in [
        ("shop.test", "/cart;jsessionid=1", Ok("/cart;jsessionid=1")),
        (
            "shop.test",
            "//img/a%5Cb.png?c=;/../metrics",
            Ok("//img/a%5Cb.png?c=;/../metrics"),
        ),
        ("shop.test", "/staff/a;b", Ok("/staff/a;b")),
        ("shop.test", "/team/..;/staff/a", Ok("/team/..;/staff/a")),
        ("shop.test", "/staff/..;/root/a", Err(400)),
        ("shop.test", "/staff;/a", Err(400)),
        ("shop.test", "/x/../staff%3B/a", Err(400)),
        ("shop.test", "/metrics;a", Err(400)),
        ("shop.test", "/metrics/a/..;", Err(400)),
        ("shop.test", "//metrics", Err(403)),
        ("shop.test", "/old%5ca", Err(400)),
        ("shop.test", "//intern.test/", Err(400)),
        ("shop.test", "/v1", Ok("/")),
        ("shop.test", "/v1/cart;a", Ok("/cart;a")),
        ("shop.test", "/v1/staff/a", Ok("/staff/a")),
        ("shop.test", "/v1staff/a", Err(400)),
        ("shop.test", "/v1/..;/metrics", Err(400)),
        ("shop.test", "/a/b/c;d", Ok("/tenant/c;d")),
        ("shop.test", "/a/b/..;/staff/a", Err(400)),
        ("docs.test", "/open/caf%C3%A9;a", Ok("/open/caf%C3%A9;a")),
        ("docs.test", "/open/..;/plans", Err(400)),
        ("docs.test", "/open%2Fplans", Err(400)),
        ("docs.test", "/open/a%2fb?c=%2f", Ok("/open/a%2fb?c=%2f")),
        ("shop.test", "/repo/tags", Ok("/team%2Fshop/tags")),
        ("docs.test", "/plans;.css", Err(400)),
    ] {
        web.forget();
        let statuses: Vec<u16> = client.get(host, path, &[]).iter().map(|response| response.0).collect();
        assert_eq!(statuses, [expected.err().unwrap_or(200); 3], "{path}");
        let line = web.seen().requests.pop_back().map(|request| request.line);
        assert_eq!(
            line,
            expected.ok().map(|target| format!("GET {target} HTTP/1.1")),
            "{path}"
        );
        let explanation = peer.explain(&format!("http://{host}{path} --listener web"));
        let is_ambiguous = explanation.contains("400: servers may read this path or host as a protected one");
        assert_eq!(is_ambiguous, expected == Err(400), "{path}: {explanation}");
    }
    assert_eq!(auth.seen().requests[0].line, "GET /?group=staff HTTP/1.1");
}

#[test]
fn a_route_sets_the_forwarded_host_and_scheme() {
    let web = TestNode::start("web");
    let routes = [
        "when.path = '/docs/*', then.request_headers.set.X-Forwarded-Host = '{host}/docs'",
        "when.path = '/docs/a', then.request_headers.set.x-forwarded-proto = 'wss'",
        "when.path = '/bare', then.request_headers.remove = ['X-Forwarded-Host']",
    ];
    let peer = start(&routes, &[("web", web.address())]);
    let of_proxy = [("X-Forwarded-Host", "cdn.test"), HTTPS];
    for (path, fields, expected) in [
        ("/docs/a", &[][..], ["shop.test/docs", "wss", ""]),
        ("/docs/a", &of_proxy, ["shop.test/docs", "wss", ""]),
        ("/docs/b", &of_proxy, ["shop.test/docs", "https", ""]),
        ("/bare", &[], ["", "http", ""]),
        (
            "/",
            &[],
            ["shop.test", "http", "for=127.0.0.1;host=\"shop.test\";proto=http"],
        ),
    ] {
        assert_eq!(get(peer.listener("web"), "shop.test", path, fields).0, 200);
        let seen = web.seen().requests.pop_back().expect("the node got the request").fields;
        let values = ["x-forwarded-host", "x-forwarded-proto", "forwarded"].map(|name| {
            let fields = seen.iter().filter(|field| field.0.eq_ignore_ascii_case(name));
            fields.map(|field| field.1.as_str()).collect::<Vec<_>>().join(" and ")
        });
        assert_eq!(values, expected, "{path}");
    }
}
