//! Configurations of our own, with the requests of each location and their near misses.

use cluster_tests::node::{Behavior, Then};

use super::judge::{Judge, Probe};

const HOSTS: [&str; 5] = [
    "shop.test",
    "www.shop.test",
    "special.shop.test",
    "docs.test",
    "other.test",
];
const PATHS: &str = "/ /index.html /about /app.js /missing /.env /docs /docs/ /private/ /static/site.css /static/logo.PNG \
    /static/none.css /media/photo.png /media/none /api /api/ /api/users /api/a.png /api/open/a /api/cookie /api/moved \
    /admin /admin/users /admin/open /local/a /metrics /ping /old/a /old/a%20b /legacy /strip/a /strip/ /user/12/posts \
    /user/x/posts /go/a /hidden/a /mixed/a /denied/a /members/a /staff/a /verify /status/404/ /vue/a /metrics%0A";
const HEADERS: [(&str, &str); 7] = [
    ("X-Wanted", "silver"),
    ("X-Tier", "forged"),
    ("X-Secret", "forged"),
    ("X-User", "forged"),
    ("X-Forwarded-For", "192.0.2.1"),
    ("X_Under", "score"),
    ("X-Role", "user, admin"),
];

fn probes(ports: &[u16]) -> Vec<Probe> {
    let mut probes = Vec::new();
    for (&port, path) in ports
        .iter()
        .flat_map(|port| PATHS.split_whitespace().map(move |path| (port, path)))
    {
        probes.extend(HOSTS.map(|host| Probe::get(port, host, path)));

        let near_misses = [
            format!("{path}x"),
            format!("{path}?q=1"),
            path.to_uppercase(),
            format!("/x{path}"),
        ];
        probes.extend(near_misses.map(|target| Probe::get(port, HOSTS[0], &target)));

        let plain = Probe::get(port, HOSTS[0], path);
        probes.extend(["POST", "OPTIONS"].map(|method| Probe {
            method,
            ..plain.clone()
        }));
        let all_headers = [
            HEADERS.to_vec(),
            HEADERS[1..].to_vec(),
            vec![("User-Agent", "A BadBot")],
        ];
        probes.extend(all_headers.map(|headers| Probe {
            headers,
            ..plain.clone()
        }));
    }
    probes
}

/// Returns requests for the paths of the first host in other spellings.
fn unusual_spellings(port: u16) -> Vec<Probe> {
    let mut probes = Vec::new();
    for path in PATHS.split_whitespace() {
        probes.push(Probe::get(port, &HOSTS[0].to_uppercase(), path));
        probes.push(Probe::get(port, HOSTS[0], &format!("/{path}")));
        probes.push(Probe::get(port, HOSTS[0], &path.replacen("/a", "/%61", 1)));
    }
    probes
}

fn start(configuration: &str) -> Judge {
    let judge = Judge::start(configuration);
    let respond = |head: &str| Behavior::raw(format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n"), Then::Keep);

    let [first, _, checker] = &judge.nodes;
    first.set_behavior(
        "/api/cookie",
        respond("200 OK\r\nSet-Cookie: session=1\r\nSet-Cookie: theme=2\r\nX-Powered-By: PHP"),
    );
    first.set_behavior(
        "/api/moved",
        respond(&format!("302 Found\r\nLocation: http://{}/api/here", first.address())),
    );
    checker.set_behavior("/verify", respond("200 OK\r\nX-Auth-User: ada"));
    judge
}

#[test]
#[ignore = "system: needs nginx"]
fn servers_of_nginx_become_sites_that_do_the_same() {
    let judge = start(include_str!("files/sites.conf"));
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);
    assert_eq!(
        (
            judge.catalog.matches("[[site]]").count(),
            judge.catalog.matches("[[route]]").count()
        ),
        // The route refuses `/metrics%00`.
        (3, 1),
        "{}",
        judge.catalog
    );

    let tally = judge.compare(&probes(&[443]));
    assert!(tally.same > 400 && tally.forwarded > 200, "{tally:?}");
    judge.compare(&HOSTS.map(|host| Probe::get(80, host, "/about?q=1")));
    judge.compare(&unusual_spellings(443));
    assert_eq!(judge.status(&Probe::get(80, "shop.test", "/about")), "301");
}

#[test]
#[ignore = "system: needs nginx"]
fn expressions_conditions_and_checks_of_nginx_become_routes_that_do_the_same() {
    let judge = start(include_str!("files/routes.conf"));
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);

    let tally = judge.compare(&probes(&[80]));
    // One request in eleven is for an unknown host, which no longer reaches the first server.
    assert!(tally.same > 8 * tally.announced && tally.forwarded > 80, "{tally:?}");
    judge.compare(&HOSTS.map(|host| Probe::get(8_081, host, "/apis")));
    judge.compare(&unusual_spellings(80));
}

#[test]
#[ignore = "system: needs nginx"]
fn a_block_with_a_lost_access_rule_refuses_with_all_that_inherits_from_it() {
    let judge = start(include_str!("files/closed.conf"));
    assert_eq!(judge.report["ok"], false);
    judge.compare(&probes(&[80]));

    for (host, path, status) in [
        ("shop.test", "/about", "200"),
        ("shop.test", "/api/users", "403"),
        ("shop.test", "/api/open/a", "403"),
        ("shop.test", "/admin/users", "403"),
        ("shop.test", "/local/a", "403"),
        ("docs.test", "/about", "403"),
    ] {
        assert_eq!(judge.status(&Probe::get(80, host, path)), status, "{host}{path}");
    }
}

#[test]
#[ignore = "system: needs haproxy"]
fn a_frontend_of_haproxy_becomes_sites_that_do_the_same() {
    let judge = start(include_str!("files/sites.cfg"));
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);
    assert_eq!(
        (
            judge.catalog.matches("[[site]]").count(),
            judge.catalog.matches("[[route]]").count()
        ),
        (2, 0),
        "{}",
        judge.catalog
    );

    let tally = judge.compare(&probes(&[443]));
    assert!(tally.forwarded > 450, "{tally:?}");
    judge.compare(&HOSTS.map(|host| Probe::get(80, host, "/about?q=1")));
}

#[test]
#[ignore = "system: needs haproxy"]
fn the_acls_of_haproxy_become_routes_that_do_the_same() {
    let judge = start(include_str!("files/routes.cfg"));
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);

    let tally = judge.compare(&probes(&[80]));
    assert!(tally.same > 20 * tally.announced && tally.forwarded > 400, "{tally:?}");
    judge.compare(&unusual_spellings(80));
    assert_eq!(judge.compare(&[Probe::get(8_081, "shop.test", "/admin")]).forwarded, 1);
}

#[test]
#[ignore = "system: needs nginx"]
fn a_single_path_keeps_its_access_rule_beside_an_open_folder_of_its_name() {
    let judge = start(
        "events {} http { server {
           listen *:80; server_name shop.test; allow 192.0.2.1; deny all;
           location / { proxy_pass http://NODE_A; }
           location = /api { proxy_pass http://NODE_A; }
           location /api/ { allow all; proxy_pass http://NODE_B; }
         } }",
    );
    assert!(judge.catalog.contains("[[site]]"), "{}", judge.catalog);

    let probes = ["/api", "/api/users"].map(|path| Probe::get(80, "shop.test", path));
    judge.compare(&probes);
    assert_eq!(probes.map(|probe| judge.status(&probe)), ["403", "200"]);
}
