//! What large providers send and what browsers do. The provider is a test node with a private authority.

use cluster_tests::certificates::Authority;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::evenkeel;
use cluster_tests::raw::Response;
use cluster_tests::wait::wait_until;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::tokens::SigningKey;
use super::{PAGE, PASSWORD, Site, basic, send};

/// The fields of a page load that a service worker passes on.
const THROUGH_WORKER: &str = "Accept: text/html,*/*\r\nSec-Fetch-Mode: same-origin\r\nSec-Fetch-Site: same-origin\r\n";
const PREFLIGHT: &str = "Origin: https://shop.test\r\nAccess-Control-Request-Method: PUT\r\n";

struct Provider {
    node: TestNode,
    key: SigningKey,
    url: String,
    folder: TempDir,
}

impl Provider {
    fn start() -> Self {
        let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("a temporary folder"));
        std::fs::write(folder.path().join("ca.pem"), authority.pem()).expect("can write the certificate");
        let node = TestNode::start_tls("provider", &authority.server(&["127.0.0.1"]));
        let provider = Self {
            url: format!("https://{}", node.address()),
            node,
            key: SigningKey::new("1"),
            folder,
        };
        provider.publish();
        provider
    }

    fn publish(&self) {
        let at = |path: &str| format!("{}/{path}", self.url);
        let metadata = json!({
            "issuer": self.url, "authorization_endpoint": at("authorize"), "token_endpoint": at("token"),
            "jwks_uri": at("keys"), "userinfo_endpoint": at("userinfo"),
        });
        self.set("/.well-known/openid-configuration", &metadata);
        self.set("/keys", &json!({ "keys": [self.key.public()] }));
        self.set("/userinfo", &json!({ "sub": "ada" }));
    }

    fn set(&self, path: &str, document: &Value) {
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{document}",
            document.to_string().len()
        );
        self.node.set_behavior(path, Behavior::raw(response, Then::Close));
    }

    /// Starts a site with the provider as `[[oidc]]` and `[[jwt]]`, each with further keys, and with these routes.
    fn site(&self, keys: (&str, &str), routes: &str) -> Site {
        self.site_with_peers(1, keys, routes)
    }

    fn site_with_peers(&self, peers: usize, (oidc, jwt): (&str, &str), routes: &str) -> Site {
        let (url, ca) = (&self.url, self.folder.path().join("ca.pem"));
        let sections = format!(
            r"
            [[tls]]
            name = 'own'
            ca_file = {ca:?}

            [[oidc]]
            name = 'id'
            issuer = '{url}'
            client_id = 'api'
            secret_file = 'FOLDER/secret'
            tls = 'own'
            {oidc}

            [[jwt]]
            name = 'api'
            keys_url = '{url}/keys'
            issuer = 'https://id.test'
            audience = 'api'
            tls = 'own'
            {jwt}
            {routes}
            "
        );
        Site::start(peers, &sections)
    }

    fn bearer(&self, claims: &Value) -> String {
        format!("Authorization: Bearer {}\r\n", self.key.sign(&json!({}), claims))
    }

    /// Begins a login as a user with these claims. Returns the target of the callback without a code, and the cookie.
    fn begin(&self, site: &Site, claims: &Value) -> (String, String) {
        let response = site.get(0, "/page", THROUGH_WORKER);
        let location = response.field("location").expect("a redirect to the provider");
        let parameter = |name: &str| {
            location
                .split('&')
                .find_map(|of| of.strip_prefix(name))
                .expect("a parameter")
        };
        let mut claims = claims.clone();
        (claims["iss"], claims["nonce"]) = (json!(self.url), json!(parameter("nonce=")));
        self.set(
            "/token",
            &json!({ "access_token": "a", "id_token": self.key.sign(&json!({}), &claims) }),
        );
        (
            format!("/.evenkeel/callback?state={}", parameter("state=")),
            cookie_of(&response),
        )
    }

    /// Returns the status with which a peer finishes the login of an account with this name.
    fn status_at(&self, site: &Site, peer: usize, sub: &str, name: &str) -> u16 {
        self.set("/userinfo", &json!({ "sub": sub }));
        let (callback, pending) = self.begin(site, &json!({ "sub": sub, "preferred_username": name }));
        site.get(peer, &format!("{callback}&code=c"), &pending).status
    }

    /// Logs in, and returns the cookie of the session.
    fn log_in(&self, site: &Site, claims: &Value) -> String {
        let (callback, pending) = self.begin(site, claims);
        cookie_of(&site.get(0, &format!("{callback}&code=c"), &pending))
    }
}

#[track_caller]
fn cookie_of(response: &Response) -> String {
    format!(
        "Cookie: {}\r\n",
        response
            .field("set-cookie")
            .and_then(|of| of.split(';').next())
            .expect("a cookie")
    )
}

#[test]
fn with_a_provider_the_roles_of_the_dashboard_name_groups() {
    let provider = Provider::start();
    let site = r"
        [[site]]
        host = 'wiki.test'
        https = true
        login.oidc = 'id'
        dashboard = { admins = 'ops', viewers = ['staff', 'ada'] }
        ";
    let site = provider.site(("", ""), site);
    let many = (0..600)
        .map(|number| format!("group-{number}"))
        .chain(["ops".to_owned()])
        .collect();
    for (groups, expected) in [
        (json!(["staff"]), "(viewer)"),
        (many, "(admin)"),
        (json!(["guests"]), "has no role"),
    ] {
        let session = provider.log_in(&site, &json!({ "sub": "ada", "groups": groups }));
        let page = site.get(0, "/ui/peers", &(session + PAGE)).text();
        assert!(page.contains(expected), "{expected}: {page}");
    }
}

#[test]
fn an_unverified_address_reaches_no_application_and_matches_no_user() {
    let provider = Provider::start();
    let route =
        "[[route]]\nname = 'wiki'\nthen.login = { oidc = 'id', jwt = 'api', users = '*@corp.test', groups = 'staff' }";
    let site = provider.site(("", "user_claim = 'email'"), route);

    for (user, in_token, in_userinfo, expected) in [
        ("a", json!(true), Value::Null, ("a@corp.test", Some("a@corp.test"))),
        ("b", Value::Null, Value::Null, ("b@corp.test", Some("b@corp.test"))),
        ("c", json!(false), Value::Null, ("c", None)),
        ("d", Value::Null, json!(false), ("d", None)),
    ] {
        let email = format!("{user}@corp.test");
        let userinfo = json!({ "sub": user, "email": email, "email_verified": in_userinfo });
        provider.set("/userinfo", &userinfo);

        for (group, may_pass) in [("staff", true), ("guests", expected.1.is_some())] {
            let claims = json!({
                "sub": user, "preferred_username": email, "email": email, "email_verified": in_token, "groups": [group],
            });
            let page = site.get(0, "/page", &provider.log_in(&site, &claims));
            assert_eq!(page.status, if may_pass { 200 } else { 403 }, "{claims}");
        }
        let seen = site.seen("/page");
        assert_eq!(
            (seen.field("remote-user"), seen.field("remote-email")),
            (Some(expected.0), expected.1)
        );
    }

    let token = provider.bearer(&json!({ "sub": "saml|e@corp.test", "email": "e@corp.test", "email_verified": false }));
    assert_eq!(site.get(0, "/", &token).status, 403);
}

#[test]
fn only_verified_addresses_are_names_and_refusals_say_why() {
    let provider = Provider::start();
    let keys = ("user_claim = 'email'", "user_claim = 'email'\ntrust_email = true");
    let route = r"
        [[route]]
        name = 'wiki'
        then.login = { oidc = 'id', jwt = 'api', users = ['*@corp.test', 'root'], groups = 'staff' }
        ";
    let site = provider.site(keys, route);
    for (claims, expected) in [
        (
            json!({ "email": "Bo@CORP.test", "email_verified": true }),
            Ok("Bo@CORP.test"),
        ),
        (json!({ "email": "cy@corp.test", "xms_edov": "1" }), Ok("cy@corp.test")),
        (
            json!({ "sub": "ada", "email": "di@corp.test" }),
            Err(("ada", "trust_email = true")),
        ),
        (
            json!({ "email": "ed@corp.test", "email_verified": false, "xms_edov": true }),
            Err(("ada", "verified")),
        ),
        (
            json!({ "email": "Root", "email_verified": true }),
            Err(("Root", "names neither the user")),
        ),
        (
            json!({ "email": "<b>@x.test", "email_verified": "true" }),
            Err(("<b>@x.test", "names neither")),
        ),
        (
            json!({ "email": "fy@x.test", "xms_edov": true, "_claim_names": { "groups": "src1" } }),
            Err(("fy@x.test", "left out the groups")),
        ),
    ] {
        let page = site.get(0, "/page", &(provider.log_in(&site, &claims) + PAGE));
        match expected {
            Ok(user) => assert_eq!(
                (page.status, site.seen("/page").field("remote-user")),
                (200, Some(user))
            ),
            Err((user, reason)) => {
                let (text, shown) = (page.text(), format!("logged in as {}", user.replace('<', "&lt;")));
                assert!(
                    page.status == 403 && text.contains(&shown) && text.contains(reason),
                    "{claims}: {text}"
                );
                let is_logged = |line: &str| line.contains(user) && line.contains(reason);
                wait_until("the line in the log", || site.peers[0].log().lines().any(is_logged));
            }
        }
    }
    // Okta says only at the userinfo endpoint that an address is verified.
    provider.set(
        "/userinfo",
        &json!({ "sub": "ada", "email": "gu@corp.test", "email_verified": true }),
    );
    for (email, status) in [("gu@corp.test", 200), ("boss@corp.test", 403)] {
        let session = provider.log_in(&site, &json!({ "email": email, "groups": ["guests"] }));
        assert_eq!(site.get(0, "/", &session).status, status, "{email}");
    }
    for (is_verified, status) in [(Value::Null, 200), (json!(false), 403)] {
        let token = provider.bearer(&json!({ "email": "hu@corp.test", "email_verified": is_verified }));
        assert_eq!(
            site.get(0, "/", &token).status,
            status,
            "with trust_email: {is_verified}"
        );
    }
}

#[test]
fn a_session_counts_when_steps_are_repeated_and_beside_other_tokens() {
    let provider = Provider::start();
    let routes = r"
        [[route]]
        name = 'form'
        when.path = '/form'
        then.login.users = 'bo@corp.test'

        [[route]]
        name = 'wiki'
        when.path = '/page'
        then.login = { oidc = 'id', jwt = 'api', users = '*' }
        ";
    let site = provider.site(("", "audience_claim = 'client_id'"), routes);
    let (callback, pending) = provider.begin(&site, &json!({}));
    let declined = format!("{callback}&error=invalid_scope&error_description=Invalid+scopes%3A+roles");
    assert_eq!(site.get(0, &declined, &pending).status, 403);
    let is_logged = |line: &str| line.contains("Invalid scopes: roles") && line.contains("set `scopes`");
    wait_until("the reason", || site.peers[0].log().lines().any(is_logged));

    let callback = format!("{callback}&code=c");
    let session = cookie_of(&site.get(0, &callback, &pending));
    provider.node.set_behavior("/token", Behavior::status(400));
    site.set_password("bo@corp.test", PASSWORD);
    site.set_password("Bo@corp.test", PASSWORD);
    let form = site.get(0, "/form", THROUGH_WORKER).text();
    let state = form
        .split("value=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("a form");
    let (web, password) = (site.peers[0].listener("web"), PASSWORD.replace(' ', "+"));
    let form = format!("state={state}&user=bo@corp.test&password={password}");
    let by_form = cookie_of(&send(web, "POST /.evenkeel/login", "", &form));
    for (target, cookies, status, location) in [
        (callback.as_str(), session.clone(), 303, Some("https://wiki.test/")),
        (
            callback.as_str(),
            session.clone() + &pending,
            303,
            Some("https://wiki.test/page"),
        ),
        (callback.as_str(), session.replace("=ey", "=eY"), 400, None),
        (callback.as_str(), pending.clone(), 502, None),
        ("/.evenkeel/login", by_form, 303, Some("https://wiki.test/")),
        ("/.evenkeel/login", String::new(), 400, None),
    ] {
        let response = site.get(0, target, &cookies);
        assert_eq!(
            (response.status, response.field("location")),
            (status, location),
            "{target} {cookies}"
        );
    }
    for line in ["POST /page", "POST /form"] {
        let response = send(web, line, THROUGH_WORKER, "a=b");
        assert!(
            response.status == 401 && response.text().contains(">Log in</a>"),
            "{line}"
        );
    }

    let own_token = "Authorization: Bearer own\r\n";
    assert_eq!(site.get(0, "/page", &(session + own_token)).status, 200);
    let seen = site.seen("/page");
    assert_eq!(
        (seen.field("remote-user"), seen.field("authorization")),
        (Some("ada"), Some("Bearer own"))
    );
    for (path, fields, status) in [
        ("/page", own_token.to_owned(), 401),
        (
            "/page",
            provider.bearer(&json!({ "aud": null, "client_id": "api" })),
            200,
        ),
        ("/page", provider.bearer(&json!({ "client_id": "other" })), 401),
        ("/page", provider.bearer(&json!({})), 401),
        ("/form", basic("Bo@corp.test", PASSWORD), 403),
    ] {
        assert_eq!(site.get(0, path, &fields).status, status, "{fields}");
    }
}

#[test]
fn a_preflight_passes_without_a_user_and_gets_nothing_of_the_page() {
    let routes = r"
        [[route]]
        name = 'strict'
        when.path = '/strict'
        then.login = { jwt = 'api', users = '*' }

        [[route]]
        name = 'api'
        then.login = { jwt = 'api', users = '*', preflight = true }

        [[route]]
        name = 'fixed'
        when.path = '/fixed'
        then.answer = { status = 200, body = 'secret' }
        ";
    let provider = Provider::start();
    let site = provider.site(("", ""), routes);
    let page = "HTTP/1.1 103 Early Hints\r\nLink: </secret>\r\n\r\nHTTP/1.1 200 OK\r\nVary: Origin\r\n\
        Access-Control-Allow-Origin: *\r\nSet-Cookie: secret=1\r\nContent-Length: 6\r\n\r\nsecret";
    site.app.set_behavior("/page", Behavior::raw(page, Then::Close));
    let web = site.peers[0].listener("web");
    let response = send(web, "OPTIONS /page", &format!("{PREFLIGHT}Remote-User: root\r\n"), "");
    let fields = ["access-control-allow-origin", "vary"].map(|name| response.field(name));
    assert_eq!((response.status, fields), (200, [Some("*"), Some("Origin")]));
    assert_eq!(site.seen("/page").field("remote-user"), None);
    for response in [response, send(web, "OPTIONS /fixed", PREFLIGHT, "")] {
        assert!(response.status == 200 && response.text().is_empty(), "{response:?}");
        assert!(
            response.interim.is_empty() && response.field("set-cookie").is_none(),
            "{response:?}"
        );
    }
    for (line, fields, body) in [
        ("OPTIONS /strict", PREFLIGHT, ""),
        ("GET /page", PREFLIGHT, ""),
        ("OPTIONS /page", PREFLIGHT, "a"),
        ("OPTIONS /page", "Origin: https://shop.test\r\n", ""),
        ("OPTIONS /page", "Access-Control-Request-Method: PUT\r\n", ""),
    ] {
        assert_eq!(send(web, line, fields, body).status, 401, "{line} {fields} {body}");
    }
    assert_eq!(site.get(0, "/page", &provider.bearer(&json!({}))).text(), "secret");
}

#[test]
fn an_expired_secret_is_a_problem_and_a_wrong_code_is_none() {
    let provider = Provider::start();
    let site = provider.site(
        ("", ""),
        r"
        [[route]]
        name = 'wiki'
        then.login = { oidc = 'id', users = '*' }
        ",
    );
    let health = || site.peers[0].get("/api/health").text();
    for (status, code, is_problem) in [(400, "invalid_grant", false), (401, "invalid_client", true)] {
        let (callback, pending) = provider.begin(&site, &json!({}));
        let response = format!("HTTP/1.1 {status} No\r\n\r\n{}", json!({ "error": code }));
        provider
            .node
            .set_behavior("/token", Behavior::raw(response, Then::Close));
        assert_eq!(site.get(0, &format!("{callback}&code=c"), &pending).status, 502);
        wait_until(code, || health().contains(code) == is_problem);
    }
    provider.log_in(&site, &json!({}));
    wait_until("the end of the problem", || !health().contains("provider_failing"));
}

#[test]
fn a_provider_that_cannot_be_read_is_a_problem_until_it_is_back() {
    let provider = Provider::start();
    provider.node.reset_behavior();
    provider.node.set_behavior("*", Behavior::status(502));
    let site = provider.site(
        ("", ""),
        r"
        [[route]]
        name = 'wiki'
        then.login = { oidc = 'id', jwt = 'api', users = '*' }
        ",
    );
    let health = || site.peers[0].get("/api/health").text();
    let reasons = [
        "[[oidc]] id: the server responded with 502",
        "[[jwt]] api: keys_url: the server responded",
    ];
    wait_until("both problems, without a visitor", || {
        reasons.iter().all(|reason| health().contains(reason))
    });
    assert!(
        health().contains("\"degraded\"") && health().contains("provider_failing"),
        "{}",
        health()
    );
    provider.publish();
    wait_until("the end of the problems", || !health().contains("provider_failing"));
}

#[test]
fn a_user_with_many_groups_logs_in_and_a_large_bearer_token_gets_its_reason() {
    let provider = Provider::start();
    let route = r"
        [[route]]
        name = 'wiki'
        then.login = { oidc = 'id', jwt = 'api', groups = 'staff' }
        ";
    let site = provider.site(("", ""), route);
    let groups: Vec<String> = (0..450)
        .map(|number| format!("{number:036}"))
        .chain(["staff".into()])
        .collect();
    let claims = json!({ "groups": groups });
    assert_eq!(site.get(0, "/page", &provider.log_in(&site, &claims)).status, 200);
    assert_eq!(site.seen("/page").field("remote-groups"), Some("staff"));
    let refusal = site.get(0, "/page", &provider.bearer(&claims));
    assert!(
        refusal.status == 401 && refusal.text().contains("larger than 16 KiB"),
        "{}",
        refusal.text()
    );
}

#[test]
fn a_name_belongs_to_its_first_account_at_all_peers_until_it_is_released() {
    let provider = Provider::start();
    let route = "[[route]]\nname = 'wiki'\nthen.login = { oidc = 'id', users = ['cy', 'di@corp.test'] }";
    let mut site = provider.site_with_peers(2, ("", ""), route);
    let status_at = |site: &Site, peer: usize, sub: &str, name: &str| provider.status_at(site, peer, sub, name);

    assert_eq!(status_at(&site, 0, "1001", "cy"), 303);
    assert_eq!(status_at(&site, 0, "1002", "di@corp.test"), 303);
    assert_eq!(status_at(&site, 0, "1003", "DI@corp.test"), 403);
    assert_eq!(status_at(&site, 0, "1003", "Cy"), 403);
    // A login that comes before the binding has arrived loses against the earlier one.
    wait_until("the binding at the other peer", || {
        status_at(&site, 1, "1003", "cy") == 403
    });
    site.restart(1);
    wait_until("the binding after a restart", || {
        status_at(&site, 1, "1003", "cy") == 403
    });
    assert_eq!(status_at(&site, 1, "1001", "cy"), 303);

    // No login admits this user, so the name stays free.
    assert_eq!(status_at(&site, 0, "1004", "ed"), 303);
    assert!(!site.peers[0].users(&["release", "ed"], "").status.success());
    let released = site.peers[0].users(&["release", "cy"], "");
    assert!(released.out.starts_with("Released cy"), "{released:?}");
    assert_eq!(
        [status_at(&site, 0, "1003", "cy"), status_at(&site, 0, "1001", "cy")],
        [303, 403]
    );
}

#[test]
fn a_restore_binds_names_again_and_undoes_no_release() {
    let provider = Provider::start();
    let route = "[[route]]\nname = 'wiki'\nthen.login = { oidc = 'id', users = ['cy', 'di'] }";
    let [old, new] = [(); 2].map(|()| provider.site(("", ""), route));
    let sudo = |site: &Site, arguments: &[&str]| {
        let socket = format!("unix:{}/commands.sock", site.loopback.data_folder(0).display());
        let output = evenkeel(arguments, &[("EVENKEEL_API", &socket)]);
        assert!(output.status.success(), "{output:?}");
        output.out
    };
    let file = old.folder.path().join("backup").display().to_string();

    assert_eq!(provider.status_at(&old, 0, "1001", "cy"), 303);
    assert_eq!(provider.status_at(&old, 0, "1002", "di"), 303);
    sudo(&old, &["backup", &file]);

    let restored = sudo(&new, &["restore", &file, "--yes"]);
    assert!(restored.contains("+ bound names: 2\n"), "{restored}");
    assert_eq!(
        ["1003", "1001"].map(|sub| provider.status_at(&new, 0, sub, "cy")),
        [403, 303]
    );

    sudo(&new, &["users", "release", "di"]);
    assert!(sudo(&new, &["restore", &file, "--yes"]).contains("No changes"));
    assert_eq!(
        ["1003", "1002"].map(|sub| provider.status_at(&new, 0, sub, "di")),
        [303, 403]
    );
}
