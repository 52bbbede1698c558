//! The dashboard as a site, with passwords.

use cluster_tests::certificates::Authority;
use cluster_tests::chromium::{Chromium, Key};
use cluster_tests::network;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::evenkeel;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::wait_until;

use super::{PASSWORD, Site, basic, send};

const FORM: &str = "Content-Type: application/x-www-form-urlencoded\r\n";

/// Returns the sites of the dashboard and of a shop.
fn sites(host: &str) -> String {
    format!(
        r"
        [[site]]
        host = '{host}'
        https = true
        login.users = '*'
        dashboard = {{ admins = 'ada', operators = 'otto', viewers = 'v*' }}

        [[site]]
        host = 'shop.test'
        pool = 'wiki'
        "
    )
}

fn shop_status(site: &Site) -> u16 {
    site.get(0, "/", "Host: shop.test\r\n").status
}

#[test]
fn only_the_role_of_a_user_at_the_site_decides_what_the_user_can_do() {
    let routes = r"
        [[route]]
        name = 'api'
        when.path = '/api/*'
        then.pool = 'wiki'

        [[route]]
        name = 'block'
        when.client = '203.0.113.7'
        then.refuse = 451

        [[route]]
        name = 'rest'
        priority = 65535
        then.refuse = 410
        ";
    let site = Site::start(2, &(sites("wiki.test") + routes));
    let [ada, otto, vera, eve] = ["ada", "otto", "vera", "eve"].map(|user| {
        site.set_password(user, PASSWORD);
        basic(user, PASSWORD)
    });
    for (path, fields, status) in [
        ("/ui/", String::new(), 401),
        (
            "/ui/style.css",
            "Remote-User: ada\r\nEvenkeel-User: ada\r\n".to_owned(),
            401,
        ),
        ("/ui/", eve, 403),
        ("/", vera.clone(), 303),
        ("/ui/", vera.clone(), 200),
        ("/ui/", format!("{ada}X-Forwarded-Proto: http\r\n"), 308),
        ("/ui/", format!("{ada}X-Forwarded-For: 203.0.113.7\r\n"), 451),
        ("/ui/requests", vera.clone(), 403),
        ("/ui/requests", otto.clone(), 200),
        ("/ui/failover", vera.clone(), 200),
        ("/ui/speed", vera.clone(), 200),
        ("/ui/actions/blacklist?server=host-a", vera.clone(), 403),
        ("/ui/actions/blacklist?server=host-a", otto.clone(), 200),
        // Neither the API, nor its login, nor the nodes of another route are at this host.
        ("/api/v1/catalog", ada.clone(), 404),
        ("/ui/login", ada.clone(), 404),
    ] {
        assert_eq!(site.get(0, path, &fields).status, status, "{path} {fields}");
    }
    assert!(site.app.seen().requests.is_empty() && !site.peers[0].log().contains("second way"));
    assert!(
        !site
            .get(0, "/ui/sites/shop.test", &vera)
            .text()
            .contains("slow requests")
    );

    let form = site
        .get(0, "/ui/actions/begin-maintenance?site=shop.test", &otto)
        .text();
    let token = form
        .split("name=\"page_token\" value=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .unwrap();
    // The form of one peer is sent to the other one.
    let begin = |fields: &str, token: &str| {
        let body = format!("page_token={token}&id=1&site=shop.test");
        send(
            site.peers[1].listener("web"),
            "POST /ui/actions/begin-maintenance",
            &format!("{FORM}{fields}"),
            &body,
        )
        .status
    };
    let from = |field: &str| format!("{otto}{field}\r\n");
    for (fields, token) in [
        (vera.clone(), token),
        (ada.clone(), token),
        (otto.clone(), "guess"),
        (from("Origin: https://shop.test"), token),
        (from("Sec-Fetch-Site: same-site"), token),
    ] {
        assert_eq!(
            (begin(&fields, token), shop_status(&site)),
            (403, 200),
            "{fields} {token}"
        );
    }
    assert_eq!(begin(&from("Origin: https://wiki.test"), token), 303);
    wait_until("the maintenance", || shop_status(&site) == 503);
    assert_eq!(site.peers[0].json("/api/v1/maintenance")["items"][0]["by"], "otto");

    let api = site.peers[0].api().to_string();
    assert!(
        evenkeel(&["maintenance", "wiki.test", "--for", "1m", "--api", &api], &[])
            .err
            .contains("shows the dashboard")
    );
    assert!(site.peers[0].users(&["remove", "ada"], "").status.success());
    assert_eq!(site.get(0, "/ui/", &ada).status, 401);
}

#[test]
fn a_dashboard_without_a_login_or_https_or_with_paths_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("catalog.toml");
    for (keys, expected) in [
        ("https = true", "it needs a login"),
        ("login.users = '*'", "need HTTPS"),
        ("https = true\nlogin.oidc = 'id'", "could be anybody"),
        ("https = true\nlogin.jwt = 'id'", "cannot log in with a token"),
        (
            "https = true\nlogin.users = '*'\nnodes = ['10.0.0.1:80']",
            "it takes the whole host",
        ),
        (
            "https = true\nlogin.users = '*'\n[[site.path]]\npath = '/a'\nlogin = false",
            "it takes the whole host",
        ),
    ] {
        std::fs::write(
            &file,
            format!(
                r"
                [[site]]
                host = 'lb.test'
                dashboard.viewers = '*'
                {keys}
                "
            ),
        )
        .unwrap();
        let checked = evenkeel(&["check", file.to_str().unwrap()], &[]);
        assert!(
            !checked.status.success() && (checked.out + &checked.err).contains(expected),
            "{keys}"
        );
    }
}

#[test]
#[ignore = "system: needs chromium"]
fn another_page_in_the_same_browser_changes_nothing_and_a_removed_user_is_out_at_once() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let (browser, site) = (Chromium::start(), Site::start(1, &sites("localhost")));
        site.set_password("otto", PASSWORD);
        let origin = format!("https://localhost:{}", site.peers[0].listener("https").port());
        let tab = browser.open(&format!("{origin}/ui/actions/begin-maintenance?site=shop.test"));
        for (field, text) in [("input[name=user]", "otto"), ("input[name=password]", PASSWORD)] {
            tab.wait_for_script(field, &format!("document.querySelector('{field}')"));
            tab.click(field);
            tab.type_text(text);
        }
        tab.press(Key::Enter);
        tab.wait_for_text("otto (operator)");

        // Another port is the same site for cookies. This page even knows the token.
        let token = tab.evaluate("document.querySelector('[name=page_token]').value");
        let page = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n<form method=post action={origin}/ui/actions/begin-maintenance>\
             <input name=page_token value={token}><input name=id value=1><input name=site value=shop.test></form>\
             <script>document.forms[0].submit()</script>"
        );
        let other = TestNode::start_tls("other", &Authority::new().server(&["localhost"]));
        other.set_behavior("/", Behavior::raw(page, Then::Close));
        let attacker = browser.open(&format!("https://localhost:{}/", other.address().port()));
        attacker.wait_for_text("Go to the overview");
        assert_eq!(shop_status(&site), 200, "{}", attacker.text());

        tab.bring_to_front();
        tab.click("main form button");
        tab.wait_for_text("the maintenance has begun");
        assert_eq!(shop_status(&site), 503);
        tab.go_to(&format!("{origin}/ui/sites/shop.test"));
        tab.wait_for_text("End maintenance");
        assert!(site.peers[0].users(&["remove", "otto"], "").status.success());
        tab.wait_for_script(
            "the form of the login",
            "document.querySelector('input[name=password]')",
        );
    });
}
