//! A request gets the protections of what is served in the end.

use std::fs;

use cluster_tests::form_browser::basic_authorization;
use cluster_tests::node::{Behavior, TestNode, Then};

use super::{get, start};

#[test]
fn other_capitals_and_a_last_slash_get_the_protection_of_a_path() {
    let (web, api, auth) = (TestNode::start("web"), TestNode::start("api"), TestNode::start("auth"));
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("Plans"), "open").unwrap();
    let peer = start(&format!(
        r"
        [[files]]
        name = 'www'
        root = {root:?}

        [[pool]]
        name = 'auth'
        nodes = ['{auth}']

        [[route]]
        name = 'expression'
        when = {{ host = 'shop.test', path_regex = '^/Billing/[a-z]+$' }}
        then.refuse = 403

        [[route]]
        name = 'folders'
        when = {{ host = 'shop.test', path_regex = '^/dl/.*/$' }}
        then.refuse = 403

        [[route]]
        name = 'office'
        when = {{ host = 'shop.test', path = '/ops/*', client = '10.0.0.0/8' }}
        then = {{ pool = 'shop.test' }}

        [[route]]
        name = 'others'
        when = {{ host = 'shop.test', path = '/ops/*' }}
        then.refuse = 403

        [[site]]
        host = 'shop.test'
        https = true
        nodes = ['{web}']
        path = [
            {{ path = '/team', login.users = 'ada' }},
            {{ path = '/team/join', login = false }},
            {{ path = '/intern', clients = ['10.0.0.0/8'] }},
            {{ path = '= /stats', refuse = 410 }},
            {{ path = '/mail', check = {{ pool = 'auth', path = '/' }} }},
            {{ path = '/wiki', login.users = 'ada', exact_paths = true }},
            {{ path = '/api', nodes = ['{api}'] }},
        ]

        [[site]]
        host = 'files.test'
        files = 'www'
        path = [{{ path = '/plans', refuse = 403 }}]
        ",
        root = root.path(),
        auth = auth.address(),
        web = web.address(),
        api = api.address(),
    ));

    for (path, status) in [
        ("/TEAM/list", 401),
        ("/%54eam", 401),
        ("/team/join", 200),
        ("/team/Join", 401),
        ("/Team/join", 401),
        ("/Teams", 200),
        ("/Team/a;b", 401),
        ("/Team;b/a", 400),
        ("/Intern/a", 403),
        ("/stats/", 410),
        ("/STATS/", 410),
        ("/stats/a", 200),
        ("/billing/OPEN/", 403),
        ("/dl/a/", 403),
        ("/dl/a", 200),
        ("/ops", 403),
        ("/wiki", 401),
        ("/Wiki", 200),
    ] {
        assert_eq!(get(&peer, "shop.test", path, "").status, status, "{path}");
    }
    for path in ["/Intern/a", "/ops", "/Ops/a"] {
        let from_office = "X-Forwarded-For: 10.1.2.3\r\n";
        assert_eq!(get(&peer, "shop.test", path, from_office).status, 200, "{path}");
    }
    assert_eq!(get(&peer, "files.test", "/Plans", "").text(), "open");

    // The destination stays exact, and the node gets the path as it was written.
    assert_eq!(get(&peer, "shop.test", "/API/a", "").status, 200);
    assert_eq!(web.seen().requests.pop_back().unwrap().line, "GET /API/a HTTP/1.1");

    // The rules of an authorization server know only the usual spelling.
    assert_eq!(get(&peer, "shop.test", "/Mail/Inbox?a=1", "").status, 200);
    let asked = auth.seen().requests.pop_back().unwrap().fields;
    assert!(asked.iter().any(|field| field.1 == "/mail/Inbox?a=1"), "{asked:?}");

    let explanation = peer.explain("http://shop.test/Team --header X-Forwarded-Proto:https");
    assert!(explanation.contains("requires a login first"), "{explanation}");
}

#[test]
fn a_rewrite_leads_around_no_protection() {
    let (web, other) = (TestNode::start("web"), TestNode::start("other"));
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("pdf")).unwrap();
    for name in ["12.pdf", "terms.pdf"] {
        fs::write(root.path().join("pdf").join(name), name).unwrap();
    }
    let peer = start(&format!(
        r"
        [[files]]
        name = 'www'
        root = {root:?}

        [[site]]
        host = 'shop.test'
        https = true
        nodes = ['{web}']
        path = [
            {{ path = '/team', login.users = 'ada' }},
            {{ path = '= /stats', refuse = 410 }},
            {{ path = '/old', rewrite = {{ prefix = '/old/', to = '/' }} }},
            {{ path = '/de', rewrite = {{ regex = '^/de/(.*)$', to = '/{{1}}' }} }},
            {{ path = '/crew', rewrite = {{ prefix = '/crew/', to = '/team/' }} }},
            {{ path = '/twin', nodes = ['{web}'], rewrite = {{ prefix = '/twin/', to = '/' }} }},
            {{ path = '/blog', nodes = ['{other}'], rewrite = {{ prefix = '/blog/', to = '/' }} }},
            {{ path = '/bills', clients = ['10.0.0.0/8'], rewrite = {{ prefix = '/bills/', to = '/invoices/' }} }},
            {{ path = '/faces', second_way = true, rewrite = {{ prefix = '/faces/', to = '/team/faces/' }} }},
        ]

        [[site]]
        host = 'files.test'
        https = true
        files = 'www'
        path = [{{ path = '/bill', login.users = 'ada', rewrite = {{ regex = '^/bill/(\d+)$', to = '/pdf/{{1}}.pdf' }} }}]
        ",
        root = root.path(),
        web = web.address(),
        other = other.address(),
    ));

    for (host, path, status) in [
        ("shop.test", "/old/cart", 200),
        ("shop.test", "/old/team/list", 401),
        ("shop.test", "/old/Team", 401),
        ("shop.test", "/old/team;a/list", 400),
        ("shop.test", "/old/stats/", 410),
        ("shop.test", "/de/team/list", 401),
        ("shop.test", "/crew/list", 401),
        ("shop.test", "/twin/team/list", 401),
        ("shop.test", "/blog/team/list", 200),
        ("shop.test", "/invoices/3", 403),
        ("shop.test", "/old/Invoices/3", 403),
        ("shop.test", "/faces/ada.png", 200),
        ("files.test", "/pdf/12.pdf", 401),
        ("files.test", "/pdf/terms.pdf", 200),
    ] {
        assert_eq!(get(&peer, host, path, "").status, status, "{host}{path}");
    }

    let explanation = peer.explain("http://shop.test/old/team --header X-Forwarded-Proto:https");
    assert!(
        explanation.contains("shop.test_team__login requires a login"),
        "{explanation}"
    );
}

#[test]
fn the_login_of_a_site_does_not_replace_the_stricter_one_of_a_path() {
    let web = TestNode::start("web");
    let peer = start(&format!(
        r"
        [[site]]
        host = 'shop.test'
        https = true
        nodes = ['{web}']
        login.users = ['ada', 'bob']
        path = [
            {{ path = '/team', login.users = 'ada' }},
            {{ path = '/old', rewrite = {{ prefix = '/old/', to = '/' }} }},
        ]
        ",
        web = web.address(),
    ));
    for user in ["ada", "bob"] {
        let output = peer.users(&["set", user], "correct horse\n");
        assert!(output.status.success(), "{}", output.err);
    }
    let is_served = |user, path| {
        let credentials = basic_authorization(user, "correct horse") + "\r\n";
        get(&peer, "shop.test", path, &credentials).status == 200
    };

    assert!(is_served("bob", "/cart") && is_served("bob", "/old/cart"));
    for path in ["/team/list", "/TEAM/list", "/old/team/list"] {
        assert_eq!(
            (is_served("ada", path), is_served("bob", path)),
            (true, false),
            "{path}"
        );
    }
}

#[test]
fn the_headers_of_a_check_are_removed_at_all_paths_of_its_site() {
    let (web, auth) = (TestNode::start("web"), TestNode::start("auth"));
    let accepted = "HTTP/1.1 204 No Content\r\nX-Account: bob\r\n\r\n";
    auth.set_behavior("/verify", Behavior::raw(accepted, Then::Keep));
    let peer = start(&format!(
        r"
        [[pool]]
        name = 'auth'
        nodes = ['{auth}']

        [[site]]
        host = '*.mail.test'
        nodes = ['{web}']
        check = {{ pool = 'auth', path = '/verify', copy = ['x-account', 'authorization'] }}
        path = [{{ path = '/hooks', check = false }}]

        [[site]]
        host = 'own.mail.test'
        nodes = ['{web}']

        [[site]]
        host = 'staging.test'
        nodes = ['{web}']
        second_way = true
        ",
        auth = auth.address(),
        web = web.address(),
    ));

    let sent = "X-Account: eve\r\nX_Account: eve\r\nAuthorization: Bearer 1\r\n";
    for (host, path, expected) in [
        ("a.mail.test", "/inbox", &["bob"][..]),
        ("a.mail.test", "/hooks/new", &["Bearer 1"]),
        ("staging.test", "/inbox", &["Bearer 1"]),
    ] {
        assert_eq!(get(&peer, host, path, sent).status, 200);
        let fields = web.seen().requests.pop_back().unwrap().fields;
        let values = fields.iter().map(|field| field.1.as_str());
        let values: Vec<&str> = values
            .filter(|value| ["bob", "eve", "Bearer 1"].contains(value))
            .collect();
        assert_eq!(values, expected, "{host}{path}");
    }

    assert_eq!(get(&peer, "own.mail.test", "/", sent).status, 200);
    let fields = web.seen().requests.pop_back().unwrap().fields;
    assert!(fields.iter().any(|field| field.1 == "eve"), "another site keeps it");
}

#[test]
fn other_spellings_and_rewrites_count_for_the_limit_of_a_path() {
    let web = TestNode::start("web");
    let peer = start(&format!(
        r"
        [[site]]
        host = 'shop.test'
        https = true
        nodes = ['{web}']
        path = [
            {{ path = '= /signin', rate_limit = {{ rate = '1/h', burst = 5 }} }},
            {{ path = '/v1', rewrite = {{ prefix = '/v1/', to = '/' }} }},
            {{ path = '= /code', rate_limit = {{ rate = '1/h', burst = 1 }}, exact_paths = true }},
            {{ path = '/team', rate_limit = {{ rate = '1/h', burst = 1 }}, login.users = 'ada' }},
        ]
        ",
        web = web.address(),
    ));

    for (path, status) in [
        ("/signin", 200),
        ("/SignIn", 200),
        ("/signin/", 200),
        ("/v1/signin", 200),
        ("/v1/Signin", 200),
        ("/v1/signin", 429),
        ("/v1/cart", 200),
        ("/SIGNIN/", 429),
        ("/signin", 429),
        ("/signing", 200),
        ("/code", 200),
        ("/Code", 200),
        ("/code", 429),
        ("/Team", 401),
        ("/TEAM", 429),
    ] {
        assert_eq!(get(&peer, "shop.test", path, "").status, status, "{path}");
    }
}

#[test]
fn the_consent_of_a_site_or_a_listener_opens_no_protection_of_that_site() {
    let web = TestNode::start("web");
    let peer = start(&format!(
        r"
        [[route]]
        name = 'meant'
        when.listener = 'web'
        then.second_way = true

        [[site]]
        host = 'shop.test'
        nodes = ['{web}']
        second_way = true
        path = [
            {{ path = '/team', clients = ['10.0.0.0/8'] }},
            {{ path = '/v1', rewrite = {{ prefix = '/v1/', to = '/' }} }},
        ]
        ",
        web = web.address(),
    ));

    let statuses = ["/v1/cart", "/v1/team"].map(|path| get(&peer, "shop.test", path, "").status);
    assert_eq!(statuses, [200, 403]);
}
