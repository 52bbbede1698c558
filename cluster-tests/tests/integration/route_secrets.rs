//! Tokens in routes, which only admins may read.

use std::fs;

use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::{RawClient, Response};
use serde_json::{Value, json};

/// Each secret begins with `sesame`.
const CATALOG: &str = "
    [[site]]
    host = 'crm.test'
    nodes = ['127.0.0.1:1']
    request_headers = { set.X-Upstream = 'sesame-1', add.X-Second = 'sesame-2' }

    [[route]]
    name = 'hooks'
    when.header = { name = 'X-Plan', value = 'gold' }
    when.not = [{ query = { name = 'hook_token', value = ['sesame-3'] } }]
    then.refuse = 403
    ";

fn send(peer: &Peer, token: &str, line: &str, body: &str) -> Response {
    let request = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    RawClient::connect(peer.api()).request(request).expect("a response")
}

#[test]
fn only_admins_read_the_tokens_of_routes() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let mut settings = "api.listen = '127.0.0.1:0'\ncatalog.follow_file = false\n".to_owned();
    settings += &format!("listener = [{{ name = 'web', listen = '127.0.0.1:0' }}]\n{CATALOG}\n");
    let [viewer, admin] = ["viewer", "admin"].map(|role| {
        settings += &evenkeel(&["token", role, &path(role), "--role", role], &[]).out;
        fs::read_to_string(path(role)).unwrap().trim().to_owned()
    });
    let peer = Peer::start_file(&settings, &[]);
    let get = |token: &str, path: &str| send(&peer, token, &format!("GET {path}"), "");
    cluster_tests::wait::wait_until("the first revision", || {
        get(&admin, "/api/v1/catalog/history/1").status == 200
    });

    let route = "/api/v1/routes/crm.test__headers";
    let etags = || [&viewer, &admin].map(|token| get(token, route).field("etag").unwrap().to_owned());
    let before = etags();
    fs::write(path("catalog.toml"), CATALOG.replace("sesame", "sesame-new")).unwrap();
    let variables = [("EVENKEEL_API", &*peer.api().to_string()), ("EVENKEEL_TOKEN", &admin)];
    let applied = evenkeel(&["apply", "--yes", &path("catalog.toml")], &variables);
    assert!(
        applied.out.contains("X-Upstream") && !applied.out.contains("sesame"),
        "{applied:?}"
    );
    let after = etags();
    assert!(
        before[0] == after[0] && before[1] != after[1],
        "an ETag must confirm no guess"
    );

    for path in [
        "/api/v1/catalog",
        "/api/v1/catalog/history/2",
        "/api/v1/routes",
        route,
        "/api/v1/routes/hooks",
        "/api/load-balancer/rules",
        "/api/v1/explain?url=http://crm.test/",
        "/api/v1/settings",
        "/api/v1/sites",
        "/api/v1/events",
        "/ui/routes",
        "/ui/changes",
        "/ui/sites/crm.test",
    ] {
        let page = get(&viewer, path);
        assert!(
            page.status == 200 && !page.text().contains("sesame"),
            "{path}: {} {}",
            page.status,
            page.text()
        );
    }
    assert!(get(&viewer, "/api/v1/routes/hooks").text().contains("gold"));
    assert!(get(&admin, route).text().contains("sesame-new-1"));

    // What a viewer has read must not replace the tokens.
    let catalog: Value = serde_json::from_slice(&get(&viewer, "/api/v1/catalog").body).unwrap();
    let whole = json!({ "desired": catalog["desired"] }).to_string();
    for (path, body) in [("/api/v1/catalog", whole), (route, get(&viewer, route).text())] {
        let refusal = send(&peer, &admin, &format!("PUT {path}"), &body).text();
        assert!(refusal.contains("placeholder for a hidden secret"), "{path}: {refusal}");
    }
}
