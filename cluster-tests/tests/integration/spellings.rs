//! Other spellings of a path, a host or the name of a header do not skip a login, a check or a refusal.

use std::net::SocketAddr;

use cluster_tests::http2::{Http2, send_request};
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use fastrand::Rng;

/// The test is a trusted proxy that has ended TLS.
const HTTPS: (&str, &str) = ("X-Forwarded-Proto", "https");

/// Starts a peer with these routes, and a listener and a pool for each node.
fn start(routes: &[&str], nodes: &[(&str, SocketAddr)]) -> Peer {
    let routes = routes.iter().enumerate().map(|(at, keys)| format!("{{ name = 'r{at}', {keys} }},\n"));
    let mut toml = format!("route = [{}]\n[api]\nlisten = '127.0.0.1:0'\n", routes.collect::<String>());
    for (name, address) in nodes {
        toml += &format!(
            "[[listener]]\nname = '{name}'\nlisten = '127.0.0.1:0'\npool = '{name}'\ntrusted_proxies = ['127.0.0.1']\n\
             [[pool]]\nname = '{name}'\nnodes = ['{address}']\n"
        );
    }
    Peer::start_file(&toml, &[])
}

/// Returns the status and the body of the response to a request over HTTP/1.1.
fn get(to: SocketAddr, host: &str, target: &str, fields: &[(&str, &str)]) -> (u16, String) {
    let fields: String = fields.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let response = RawClient::connect(to).request(format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n"));
    let response = response.unwrap_or_else(|error| panic!("{host} {target}: {error:?}"));
    (response.status, response.text())
}

/// A client of one listener.
struct Client(SocketAddr, Http2);

impl Client {
    fn new(to: SocketAddr) -> Self {
        Self(to, Http2::connect(to))
    }

    /// Returns the responses to a request with a path, with an absolute target, and over HTTP/2, if its client library
    /// accepts the host.
    fn get(&self, host: &str, path: &str, fields: &[(&str, &str)]) -> Vec<(u16, String)> {
        let (url, fields) = (format!("http://{host}{path}"), [fields, &[HTTPS]].concat());
        let mut responses = vec![get(self.0, host, path, &fields), get(self.0, "other.test", &url, &fields)];
        let request =
            fields.iter().fold(http::Request::get(url), |request, (name, value)| request.header(*name, *value));
        match request.body(()) {
            Ok(request) => {
                let response = self.1.run(send_request(self.1.sender(), request, &[])).expect("a response");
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

/// Returns a path that some server may read as one below `/admin`, or below `/app/admin`.
fn spell_path(rng: &mut Rng) -> String {
    let slash = |rng: &mut Rng| pick(rng, &["/", "/", "/", "/", "/", "/", "\\", "\\", "//", "%2f", "%5C", "/;x/"]);
    let mut path = pick(rng, &["", "", "", "/app"]).to_owned();
    path += pick(rng, &["/", "/", "/", "/", "/", "//", "//x/", "///x/", "/\\x/", "//x\\y/", "/%2Fx/", "/..;/"]);
    for _ in 0..rng.usize(..3) {
        let name = pick(rng, &["pub", "pub", "pub;x", "a%2fb", "", ";"]);
        let dots = pick(rng, &["..", "..", "..;", "..;x", "%2e%2E", ".%2e;", "..%3b", ".;", "%252e%252e"]);
        path += &[name, slash(rng), dots, slash(rng)].concat();
    }
    path += pick(rng, &["admin", "admin", "admin", "%61dmin", "admin;x", "admin;", "admin%3Bx", "admin;%2f"]);
    path += slash(rng);
    path + pick(rng, &["users", "users", "users;x", "users?a=/../b", "..;/pub", "..\\pub", "/..\\pub"])
}

#[test]
fn without_protecting_routes_every_path_reaches_the_node_unchanged() {
    let (web, mut rng) = (TestNode::start("web"), Rng::with_seed(8));
    for routes in [&[][..], &["when.path = '/admin/*', then.request_headers.set.X-Area = 'admin'"]] {
        let peer = start(routes, &[("web", web.address())]);
        let client = Client::new(peer.listener("web"));
        for _ in 0..200 {
            let path = spell_path(&mut rng);
            web.forget();
            client.get("shop.test", &path, &[]);
            let lines: Vec<String> = web.seen().requests.into_iter().map(|request| request.line).collect();
            assert_eq!(lines.len(), 3, "{path}");
            // With any route, the peer resolves dot segments.
            let decoded = path.to_lowercase().replace("%2e", ".").replace("%2f", "/");
            if routes.is_empty() || !decoded.split('?').take(1).any(|path| path.contains("/../")) {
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
        "when.host = ['shop.test', 'docs.test'], then.pool = 'web'",
        "then.refuse = 404",
    ];
    let peer = start(&routes, &[("web", web.address()), ("auth", auth.address())]);
    let client = Client::new(peer.listener("web"));
    for (host, path, expected) in [
        ("shop.test", "/cart;jsessionid=1", Ok("/cart;jsessionid=1")),
        ("shop.test", "//img/a%5Cb.png?c=;/../metrics", Ok("//img/a%5Cb.png?c=;/../metrics")),
        ("shop.test", "/staff/a;b", Ok("/staff/a;b")),
        ("shop.test", "/team/..;/staff/a", Ok("/team/..;/staff/a")),
        ("shop.test", "/staff/..;/root/a", Err(400)),
        ("shop.test", "/staff;/a", Err(400)),
        ("shop.test", "/x/../staff%3B/a", Err(400)),
        ("shop.test", "/metrics;a", Err(400)),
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
        ("docs.test", "/plans;.css", Err(400)),
    ] {
        web.forget();
        let statuses: Vec<u16> = client.get(host, path, &[]).iter().map(|response| response.0).collect();
        assert_eq!(statuses, [expected.err().unwrap_or(200); 3], "{path}");
        let line = web.seen().requests.pop_back().map(|request| request.line);
        assert_eq!(line, expected.ok().map(|target| format!("GET {target} HTTP/1.1")), "{path}");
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
        ("/", &[], ["shop.test", "http", "for=127.0.0.1;host=\"shop.test\";proto=http"]),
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
