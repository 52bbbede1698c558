//! A peer of version 0.2 obeys the keys of a site that it can express, and gets none that it would misread.

use std::fs;

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::released_program::released_program;
use cluster_tests::wait::wait_until;

const VERSION_0_2: &str = "e8904392";
const SECTIONS: &str = r"
    [api]
    listen = '127.0.0.1:0'

    [[listener]]
    name = 'web'
    listen = '127.0.0.1:0'
    trusted_proxies = ['127.0.0.1']

    [[pool]]
    name = 'app'

    [[route]]
    name = 'first'
    then.pool = 'app'
    ";

/// Lines of a site that need version 0.3.
const NEW_KEYS: [&str; 17] = [
    "cache = true",
    "files = '/srv/www'",
    "path = [{ path = '/a', files = { folder = '/srv/www', extension = '.html' } }]",
    "path = [{ path = '/a', files = { folder = '/srv/www', slash_status = 301 } }]",
    "path = [{ path = '/a', files = { folder = '/srv/www', not_found = '/404.html' } }]",
    "response_timeout = '10m'",
    "buffer_responses = true",
    "compression = true",
    "map_location = true",
    "cookies = { secure = true }",
    "success_headers.set = { X-Fine = 'yes' }",
    "request_headers.remove = ['x-b3-*']",
    "request_headers.set = { X-Request-Id = '{request_id}' }",
    "request_headers.set = { X-Forwarded-For = '{client}' }",
    "rewrite = { regex = '^/a/(.*)', to = '/{1}' }",
    "check = { pool = 'app', path = '/auth', sign_in = '/sign-in' }",
    "check = { pool = 'app', path = '/auth', copy_as = { X-User = 'X-Auth-User' } }",
];

/// Applies a catalog with one site that has these further lines.
fn apply_site(peer: &Peer, node: &TestNode, lines: &str) -> CommandOutput {
    let catalog = format!(
        "[[pool]]\nname = 'app'\n[[site]]\nhost = 'shop.test'\nnodes = ['{}']\n{lines}\n",
        node.address()
    );
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("catalog.toml");
    fs::write(&file, catalog).expect("can write the catalog");

    let file = file.to_str().expect("a path in UTF-8");
    evenkeel(&["apply", "--yes", file, "--api", &peer.api().to_string()], &[])
}

fn get(peer: &Peer, scheme: &str, path: &str) -> Response {
    let request = format!("GET {path} HTTP/1.1\r\nHost: shop.test\r\nX-Forwarded-Proto: {scheme}\r\n\r\n");
    RawClient::connect(peer.listener("web"))
        .request(request)
        .expect("a response")
}

#[test]
#[ignore = "soak: builds the releases"]
fn soak_new_keys_of_a_site_work_at_a_peer_of_the_release_or_are_refused() {
    let node = TestNode::start("shop");
    let current = binary::evenkeel();
    let released = released_program(VERSION_0_2);
    let loopback = Loopback::new(2).with_seeds(1);
    let peers = loopback.start(&[current.as_path(), released.as_path()], SECTIONS);
    let new = &peers[0];
    let old = &peers[1];
    old.wait_for_first_commit();
    wait_until("the version of the release", || {
        new.get("/api/v1/peers").text().contains("0.2.0")
    });

    let reason = format!("would misread it: {}", loopback.id(1));
    for line in NEW_KEYS {
        let refused = apply_site(new, &node, line);
        assert!(
            !refused.status.success() && refused.err.contains(&reason),
            "{line}: {refused:?}"
        );
    }

    let short_forms = r"
        https = true
        https_status = 301
        path = [
          { path = '= /metrics', refuse = 404 },
          { path = '/ping*', answer = { status = 202 } },
          { path = '/admin', clients = ['10.0.0.0/8'] },
        ]";
    let applied = apply_site(new, &node, short_forms);
    assert!(applied.status.success(), "{applied:?}");

    for peer in &peers {
        wait_until("the site", || get(peer, "https", "/").status == 200);
        assert_eq!(get(peer, "http", "/").status, 301);
        for (path, status) in [
            ("/metrics", 404),
            ("/metrics/a", 200),
            ("/pings", 202),
            ("/admin/a", 403),
        ] {
            assert_eq!(get(peer, "https", path).status, status, "{path}");
        }
    }
}
