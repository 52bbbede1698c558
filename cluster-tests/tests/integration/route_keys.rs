//! The keys of routes and sites for which people otherwise keep nginx or HAProxy.

use std::fs;

use cluster_tests::loopback::Loopback;
use cluster_tests::node::{Behavior, SeenRequest, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::wait_until;
use cluster_tests::{binary, ports};

/// A peer whose listener has the pool `web`, and trusts the test as a proxy.
struct Fixture {
    peer: Peer,
    web: TestNode,
}

impl Fixture {
    /// `NODE` in the catalog is the address of the node.
    fn start(catalog: &str) -> Self {
        let web = TestNode::start("web");
        let settings = format!(
            "{catalog}\n[api]\nlisten = '127.0.0.1:0'\n\
             [[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\npool = 'web'\ntrusted_proxies = ['127.0.0.1']\n\
             [[pool]]\nname = 'web'\nnodes = ['NODE']"
        );
        let peer = Peer::start_file(&settings.replace("NODE", &web.address().to_string()), &[]);
        Self { peer, web }
    }

    /// Sends a request such as `GET shop.test/a`, with further lines of headers.
    fn send(&self, request: &str, headers: &str) -> Response {
        self.web.forget();
        let (method, url) = request.split_once(' ').expect("a method");
        let (host, target) = url.split_at(url.find('/').expect("a path"));
        let head = format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
        RawClient::connect(self.peer.listener("web"))
            .request(head)
            .expect("a response")
    }

    fn get(&self, target: &str) -> Response {
        self.send(&format!("GET shop.test{target}"), "")
    }

    fn seen(&self) -> Option<SeenRequest> {
        self.web.seen().requests.pop_back()
    }

    fn respond(&self, target: &str, head: &str) {
        self.web.set_behavior(
            target,
            Behavior::raw(format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n"), Then::Keep),
        );
    }
}

#[test]
fn groups_rewrite_and_redirect_but_never_leave_their_place() {
    let fixture = Fixture::start(
        r"route = [
          { name = 'a', when.path_regex = '^/img', then.rewrite = { regex = '^/img(.*)-(\d+)$', to = '/sizes/{2}/{1}' } },
          { name = 'b', when.path_regex = '^/go(.*)', then.redirect.to = '/{1}{query}' },
          { name = 'c', when.path_regex = '^/bare/(.*)', then.redirect.to = '{1}' },
          { name = 'd', when.path_regex = '(?i)^/docs(.*)', then.redirect.to = 'https://docs.test{1}' },
          { name = 'e', when.path = '/*folder', then.redirect.to = '{path}/' },
        ]",
    );

    for (target, expected) in [
        ("/img/a%20b-64?q=%2f", "/sizes/64/a%20b?q=%2f"),
        ("/img/a%3Fb-1", "/sizes/1/a%3Fb"),
        ("/imgs", "/imgs"),
    ] {
        assert_eq!(fixture.get(target).status, 200);
        assert_eq!(fixture.seen().unwrap().line, format!("GET {expected} HTTP/1.1"));
    }
    for target in ["/img..-1", "/img%2e%2e/a-1", "/img/a/..-1"] {
        assert_eq!(
            (fixture.get(target).status, fixture.seen().is_none()),
            (400, true),
            "{target}"
        );
    }

    assert_eq!(fixture.get("/go/a?q=1").head.field("location"), Some("/a?q=1"));
    for target in ["//evil.test/folder", "/\\evil.test/folder"] {
        assert_eq!(fixture.get(target).head.field("location"), Some("/evil.test/folder/"));
    }
    assert_eq!(
        fixture.get("/DOCS/a").head.field("location"),
        Some("https://docs.test/a")
    );
    for rest in [
        "/evil.test",
        "//evil.test",
        "%5Cevil.test",
        ".evil.test",
        "@evil.test",
        ":1",
        "http:evil.test",
        "%0d%0aA:b",
        "%09/evil.test",
    ] {
        for (prefix, origin) in [("/go", ""), ("/bare/", ""), ("/docs", "https://docs.test")] {
            let response = fixture.get(&format!("{prefix}{rest}"));
            let location = response.head.field("location").unwrap_or_default();
            let path = location.strip_prefix(origin).unwrap_or_default();
            let stays = path.starts_with('/') && !path[1..].starts_with(['/', '\\', '\t']);
            assert!(
                stays || response.status == 400,
                "{prefix}{rest}: {} {location}",
                response.status
            );
        }
    }
}

#[test]
fn an_empty_placeholder_still_removes_the_header_of_the_client() {
    let fixture = Fixture::start(
        "[[route]]
         name = 'a'
         then.request_headers.remove = ['x-b3-*']
         then.request_headers.set = { X-Forwarded-For = '{client}', X-Id = '{request_id}', Client-Cert = '{client_certificate}', X-Copy = '{header:x-none}' }
         then.answer_headers.set = { X-Id = '{request_id}' }",
    );
    let forged = "X-B3-Span: 1\r\nX-B4: 1\r\nClient-Cert: a\r\nClient_Cert: a\r\nX-Copy: a\r\nX-Id: a\r\nX-Forwarded-For: 192.0.2.9, 192.0.2.1\r\n";
    let response = fixture.send("GET shop.test/", forged);

    let seen = fixture.seen().unwrap();
    let values = [
        "x-b3-span",
        "client-cert",
        "client_cert",
        "x-copy",
        "x-b4",
        "x-forwarded-for",
    ]
    .map(|name| seen.field(name));
    assert_eq!(values, [None, None, None, None, Some("1"), Some("192.0.2.1")]);
    assert_eq!(seen.field("x-id").map(str::len), Some(32));
    assert_eq!(seen.field("x-id"), response.head.field("x-id"));
    assert_ne!(fixture.get("/").head.field("x-id"), response.head.field("x-id"));
}

#[test]
fn responses_get_flags_for_cookies_headers_for_successes_and_a_public_location() {
    let fixture = Fixture::start(
        "route = [
          { name = 'a', then.success_headers.set.Cache-Control = 'max-age=60', then.cookies = { name = 's*', secure = true, same_site = 'lax' } },
          { name = 'b', when.path = '/app/*', then.rewrite = { prefix = '/app/', to = '/' } },
          { name = 'c', when.path = '/moved', then.map_location = false },
        ]",
    );
    for (status, expected) in [
        (200, Some("max-age=60")),
        (304, Some("max-age=60")),
        (404, None),
        (500, None),
    ] {
        assert_eq!(
            fixture.get(&format!("/status/{status}")).head.field("cache-control"),
            expected,
            "{status}"
        );
    }

    fixture.respond(
        "/login",
        "200 OK\r\nSet-Cookie: sid=1; SameSite=None\r\nSet-Cookie: theme=secure",
    );
    let response = fixture.get("/login");
    assert_eq!(
        response.head.all("set-cookie").collect::<Vec<_>>(),
        ["sid=1; Secure; SameSite=Lax", "theme=secure"]
    );

    let own = format!("http://{}/here?a", fixture.web.address());
    fixture.respond("/moved", &format!("302 Found\r\nLocation: {own}"));
    fixture.respond("/away", "302 Found\r\nLocation: http://other.test/here");
    for (target, expected) in [
        ("/app/moved", "http://shop.test/app/here?a"),
        ("/moved", &own),
        ("/app/away", "http://other.test/here"),
    ] {
        assert_eq!(fixture.get(target).head.field("location"), Some(expected));
    }
}

#[test]
fn a_check_redirects_to_its_sign_in_page_and_renames_headers() {
    let fixture = Fixture::start(
        "route = [
          { name = 'a', when.path = '/out', then.check = { pool = 'web', path = '/status/401', sign_in = '/login?rd={url}' } },
          { name = 'b', when.path = '/denied', then.check = { pool = 'web', path = '/status/403', sign_in = '/login' } },
          { name = 'c', when.path = '/in', then.check = { pool = 'web', path = '/verify', copy_as = { X-User = 'X-Auth-User', X-Mail = 'X-None' } } },
        ]",
    );
    let response = fixture.get("/out?a=1&b=2");
    assert_eq!(
        (response.status, response.head.field("location")),
        (302, Some("/login?rd=http%3A%2F%2Fshop.test%2Fout%3Fa%3D1%26b%3D2"))
    );
    assert_eq!(fixture.get("/denied").status, 403);

    fixture.respond("/verify", "200 OK\r\nX-Auth-User: ada");
    assert_eq!(
        fixture
            .send("GET shop.test/in", "X-User: eve\r\nX-Mail: eve\r\n")
            .status,
        200
    );
    let seen = fixture.seen().unwrap();
    assert_eq!([seen.field("x-user"), seen.field("x-mail")], [Some("ada"), None]);
}

#[test]
fn a_site_says_what_a_server_block_says_and_its_logins_hold() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["app.js", "about.html", "secret.html", "404.html"] {
        fs::write(folder.path().join(name), name).unwrap();
    }
    for name in ["big.css", "big.js"] {
        fs::write(folder.path().join(name), "a".repeat(2_000)).unwrap();
    }
    let fixture = Fixture::start(&format!(
        "files = [{{ name = 'www', root = {:?} }}]
         [[site]]
         host = 'shop.test'
         https = true
         files = 'www'
         nodes = ['NODE']
         path = [
           {{ path = '= /metrics', refuse = 404 }},
           {{ path = '/ping*', answer = {{ body = 'pong' }} }},
           {{ path = '/admin', clients = ['10.0.0.0/8'] }},
           {{ path = '/delay', response_timeout = '50ms' }},
           {{ path = '/big.css', compression = true }},
           {{ path = '/private', login.users = '*' }},
           {{ path = '/staff', check = {{ pool = 'web', path = '/status/403' }} }},
           {{ path = '/staff/sign-in', check = false }},
         ]
         [[site]]
         host = '*'
         https = true
         files = {{ folder = 'www', extension = '.html', not_found = '/404.html' }}
         path = [{{ path = '= /secret.html', login.users = '*' }}]",
        folder.path()
    ));

    for (path, encoding) in [("/big.css", Some("gzip")), ("/big.js", None)] {
        let response = fixture.send(
            &format!("GET shop.test{path}"),
            "Accept-Encoding: gzip\r\nX-Forwarded-Proto: https\r\n",
        );
        assert_eq!(response.head.field("content-encoding"), encoding, "{path}");
    }

    for (request, client, status, body) in [
        ("GET shop.test/app.js", "192.0.2.1", 200, "app.js"),
        ("GET shop.test/cart", "192.0.2.1", 200, "web"),
        ("DELETE shop.test/app.js", "192.0.2.1", 200, "web"),
        ("GET shop.test/metrics", "192.0.2.1", 404, ""),
        ("GET shop.test/metrics/a", "192.0.2.1", 200, "web"),
        ("GET shop.test/pings", "192.0.2.1", 200, "pong"),
        ("GET shop.test/admin/a", "192.0.2.1", 403, ""),
        ("GET shop.test/admin/a", "10.0.0.1", 200, "web"),
        ("GET shop.test/delay/5000", "192.0.2.1", 504, ""),
        ("GET shop.test/private/missing", "192.0.2.1", 401, ""),
        ("GET shop.test/staff/a", "192.0.2.1", 403, ""),
        ("GET shop.test/staff/sign-in", "192.0.2.1", 200, "web"),
        ("GET other.test/about", "192.0.2.1", 200, "about.html"),
        ("GET other.test/missing", "192.0.2.1", 404, "404.html"),
        ("GET other.test/secret.html", "192.0.2.1", 401, ""),
        ("GET other.test/secret", "192.0.2.1", 401, ""),
    ] {
        let response = fixture.send(
            request,
            &format!("X-Forwarded-For: {client}\r\nX-Forwarded-Proto: https\r\n"),
        );
        assert!(
            response.status == status && response.text().contains(body),
            "{request}: {response:?}"
        );
    }
}

#[test]
fn the_redirects_to_https_and_to_a_folder_have_the_status_that_the_site_names() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("docs")).unwrap();
    let fixture = Fixture::start(&format!(
        "files = [{{ name = 'www', root = {:?} }}]
         site = [
           {{ host = 'plain.test', https = true, files = 'www' }},
           {{ host = 'moved.test', https = true, https_status = 302, files = {{ folder = 'www', slash_status = 301 }} }},
         ]",
        folder.path()
    ));

    for (host, scheme, status, location) in [
        ("plain.test", "http", 308, "https://plain.test/docs?a"),
        ("moved.test", "http", 302, "https://moved.test/docs?a"),
        ("plain.test", "https", 307, "/docs/?a"),
        ("moved.test", "https", 301, "/docs/?a"),
    ] {
        let response = fixture.send(
            &format!("GET {host}/docs?a"),
            &format!("X-Forwarded-Proto: {scheme}\r\n"),
        );
        assert_eq!(response.status, status, "{scheme}://{host}");
        assert_eq!(response.head.field("location"), Some(location));
    }
}

#[test]
fn the_keys_apply_once_to_a_node_in_a_private_region() {
    let node = TestNode::start("app");
    let address = node.address();
    let moved =
        format!("HTTP/1.1 302 Found\r\nLocation: http://{address}/b\r\nSet-Cookie: id=1\r\nContent-Length: 0\r\n\r\n");
    node.set_behavior("/v1/a", Behavior::raw(moved, Then::Keep));

    let cluster = Loopback::new(2)
        .with_members(&[("vps", "eu"), ("attic", "home")])
        .with_peer_lines("carry_to = ['127.0.0.1']\n");
    let processes = [0, 1].map(|peer| {
        let sections = format!(
            "traffic_port = {}
             [api]
             listen = '127.0.0.1:0'
             [[listener]]
             name = 'web'
             listen = '127.0.0.1:0'
             buffer_responses = true
             [[region]]
             name = 'home'
             private = true
             [[site]]
             host = 'shop.test'
             nodes.home = ['{address}']
             rewrite = {{ regex = '^/(.*)', to = '/v1/{{1}}' }}
             cookies = {{ secure = true }}
             success_headers.add = {{ X-Fine = 'yes' }}",
            ports::free().port()
        );
        cluster.spawn(peer, &binary::evenkeel(), &sections)
    });
    let [public, _home] = processes.map(Peer::await_ready_of);

    let get = || {
        let request = "GET /a HTTP/1.1\r\nHost: shop.test\r\n\r\n";
        RawClient::connect(public.listener("web")).request(request).unwrap()
    };
    wait_until("the path to the node", || get().status == 302);

    let response = get();
    assert_eq!(response.head.field("location"), Some("http://shop.test/b"));
    assert_eq!(response.head.field("set-cookie"), Some("id=1; Secure"));
    let added = response.head.fields.iter().filter(|(name, _)| name == "X-Fine");
    assert_eq!(added.count(), 1);
}

#[test]
fn only_the_first_usable_backup_gets_requests() {
    let [first, second] = ["first", "second"].map(TestNode::start);
    let fixture = Fixture::start(&format!(
        "route = [{{ name = 'a', then.pool = 'db' }}]
         [[pool]]
         name = 'db'
         ordered_backups = true
         health = {{ type = 'http', path = '/up', interval = '100ms' }}
         node = [
           {{ id = 'main', address = 'NODE' }},
           {{ id = 'z-first', address = '{}', backup = true }},
           {{ id = 'a-second', address = '{}', backup = true }},
         ]",
        first.address(),
        second.address()
    ));

    for (failing, next) in [(&fixture.web, &first), (&first, &second)] {
        failing.set_behavior("/up", Behavior::status(500));
        wait_until("the next node", || fixture.get("/").text().contains(next.name()));
        for _ in 0..30 {
            assert!(fixture.get("/").text().contains(next.name()));
        }
    }
}
