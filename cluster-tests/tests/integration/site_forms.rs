//! The forms for sites and users, sent over HTTP as a browser sends them.

use cluster_tests::api::{Api, Request};
use cluster_tests::binary;
use cluster_tests::form_browser::{FormBrowser, form_fields, unescape};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::Response;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use evenkeel_core::sys;
use serde_json::json;

const PASSWORD: &str = "correct horse battery";
const NEW_SITE: &str = "/ui/site-form";
const SHOP: &str = "/ui/site-form?site=shop.test";
const REMOVE_SHOP: &str = "/ui/site-form/remove?site=shop.test";

/// The test is a trusted proxy, so it can say that its requests came over HTTPS.
const MACHINE: &str = r"
[api]
listen = '127.0.0.1:0'

[[listener]]
name = 'web'
listen = '127.0.0.1:0'
trusted_proxies = ['127.0.0.1']
";
const CATALOG: &str = r#"
[[site]]
host = 'lb.test'
https = true
login.users = '*'
dashboard = { admins = ['ada', 'bob'], operators = 'otto', viewers = 'vera', edit = true }

[[site]]
host = 'shop.test'
nodes = ['NODE']
https = true
max_body   = '20MB' # private remark
rate_limit = { rate = "50/s", burst = 99 }
"#;

struct EditedCluster {
    peers: Vec<Peer>,
    node: TestNode,
    _loopback: Loopback,
}

impl EditedCluster {
    /// Starts a peer for each value of `catalog.follow_file`.
    fn start(follows_file: &[bool], users: &[&str]) -> Self {
        let node = TestNode::start("app");
        let catalog = CATALOG.replace("NODE", &node.address().to_string());
        let loopback = Loopback::new(follows_file.len()).with_seeds(1);

        let mut peers = Vec::new();
        for (index, follows) in follows_file.iter().enumerate() {
            let sections = format!("[catalog]\nfollow_file = {follows}\n{MACHINE}{catalog}");
            let peer = Peer::await_ready_of(loopback.spawn(index, &binary::evenkeel(), &sections));
            peer.wait_for_first_commit();
            peers.push(peer);
        }

        let cluster = Self {
            peers,
            node,
            _loopback: loopback,
        };
        for user in users {
            assert!(cluster.peers[0].users(&["set", user], PASSWORD).status.success());
        }
        for peer in &cluster.peers {
            wait_until("all users", || {
                peer.json("/api/v1/site-users")["items"].as_array().map(Vec::len) == Some(users.len())
            });
            wait_until("the versions of all peers", || {
                peer.json("/api/v1/catalog/source")["can_store"] == true
            });
        }
        cluster
    }

    #[track_caller]
    fn apply(&self, text: &str) {
        let file = tempfile::NamedTempFile::with_suffix(".toml").expect("a temporary file");
        std::fs::write(file.path(), text).expect("the file is writable");

        let api = self.peers[0].api().to_string();
        let applied = evenkeel(&["apply", &file.path().to_string_lossy(), "--yes", "--api", &api], &[]);
        assert!(applied.status.success(), "{}", applied.err);
    }

    /// Changes the catalog as a program does.
    #[track_caller]
    fn write(&self, request: &Request<'_>) {
        let api = Api {
            address: self.peers[0].api(),
            namespace: None,
        };
        let response = api.request(request, WAIT_TIMEOUT).expect("the API responds");
        assert!([200, 201].contains(&response.status), "{response:?}");
    }

    fn browser(&self, peer: usize, user: &str) -> FormBrowser {
        FormBrowser::behind_proxy(self.peers[peer].listener("web"), "lb.test", user, PASSWORD)
    }

    /// Returns the stored text, once all peers have the same one.
    fn text(&self) -> String {
        let text_at = |peer: &Peer| peer.json("/api/v1/catalog/source")["source"].clone();
        wait_until("the same text", || {
            self.peers[1..]
                .iter()
                .all(|peer| text_at(peer) == text_at(&self.peers[0]))
        });
        text_at(&self.peers[0]).as_str().expect("a text").to_owned()
    }
}

#[track_caller]
fn assert_page(page: &Response, status: u16, text: &str) {
    let html = page.text();
    assert!(
        page.status == status && unescape(&html).contains(text),
        "{}: {html}",
        page.status
    );
}

#[test]
fn forms_move_between_peers_and_two_admins_lose_nothing() {
    let cluster = EditedCluster::start(&[false, false], &["ada", "bob"]);
    let ada = cluster.browser(0, "ada");
    let ada_elsewhere = cluster.browser(1, "ada");
    let bob = cluster.browser(1, "bob");
    let original = cluster.text();

    let form = ada.get(NEW_SITE);
    assert_page(&form, 200, "No certificate is ordered");
    assert!(!form.text().contains("data-refresh"));
    let wiki = TestNode::start("wiki");
    let node = wiki.address().to_string();
    let new_site = ada.submit(
        &form,
        &[
            ("host", "wiki.test"),
            ("nodes", &node),
            ("https", "on"),
            ("login", "bob, cy"),
        ],
    );
    assert_page(&new_site, 200, "Password of the new user cy");
    assert!(!new_site.text().contains("new user bob"));
    assert_eq!(new_site.field("cache-control"), Some("no-store"));

    let mine = ada.submit(&ada.get(SHOP), &[("rate_limit", "60/s")]);
    let theirs = bob.submit(&bob.get(SHOP), &[("rate_limit", "70/s")]);
    assert_page(&bob.follow(&bob.save(&theirs)), 200, "Undo");
    assert_eq!(cluster.text(), original.replace("50/s", "70/s"));
    let undo = "/ui/changes/1?undo=1";
    wait_until("the warning for Ada", || {
        ada.get(undo)
            .text()
            .contains("This undoes the work of bob in revision 2")
    });
    assert!(!bob.get(undo).text().contains("This undoes the work"));

    let conflict = ada.save(&mine);
    assert_page(&conflict, 409, "Overwrite the other change");
    let html = conflict.text();
    let explanation = html
        .split("pre tabindex")
        .nth(1)
        .unwrap()
        .split("</pre>")
        .next()
        .unwrap();
    for part in ["Yours (ada", "Theirs (bob", "60/s", "70/s"] {
        assert!(explanation.contains(part), "{explanation}");
    }
    assert_page(&ada.follow(&ada_elsewhere.save(&conflict)), 200, "Undo");
    let changed = cluster.text();
    assert_eq!(changed, original.replace("50/s", "60/s"));

    let too_short = ada.submit(&new_site, &[("step", "save"), ("password_0", "qwzx")]);
    assert_page(&too_short, 400, "The password of cy needs 8");
    assert!(!too_short.text().contains("qwzx"));
    for password in [" first password ", "second password"] {
        let saved = ada_elsewhere.submit(&new_site, &[("step", "save"), ("password_0", password)]);
        assert_page(&ada.follow(&saved), 200, "wiki.test");
    }
    assert_eq!(cluster.text().matches("wiki.test").count(), 1);
    assert!(!cluster.text().contains("password"));
    let cy = FormBrowser::behind_proxy(cluster.peers[1].listener("web"), "wiki.test", "cy", " first password ");
    wait_until("the new site", || cy.get("/").status == 200);

    // The same state remains if the first attempt fails between the site and its users.
    assert!(cluster.peers[1].users(&["remove", "cy"], "").status.success());
    assert_page(&ada_elsewhere.save(&new_site), 409, "these users do not exist yet: cy");

    let opened = ada_elsewhere.submit(&ada_elsewhere.get("/ui/site-form?site=wiki.test"), &[("login", "")]);
    assert_page(&opened, 200, "the site is open to everybody");

    let removal = ada.get("/ui/site-form/remove?site=wiki.test");
    assert_page(&ada.follow(&ada.save(&removal)), 200, "Undo");
    assert_eq!(cluster.text().trim(), changed.trim());
}

#[test]
fn input_stays_text_and_users_are_set_and_removed() {
    let cluster = EditedCluster::start(&[false], &["ada"]);
    let ada = cluster.browser(0, "ada");
    let original = cluster.text();

    let typed = "\"]}'''</textarea><script>:\n[[site]]\nhost=\"x.test\"#\\";
    let form = ada.get(SHOP);
    for field in ["host", "nodes", "health", "login", "rate_limit"] {
        let page = ada.submit(&form, &[(field, typed)]);
        assert!(matches!(page.status, 400 | 422), "{field}: {}", page.text());
        assert!(!page.text().contains("<script>"), "{field}");
        assert_eq!(form_fields(&page.text())[field], typed);
    }
    assert_page(&ada.submit(&form, &[("host", "x.test:8443")]), 422, "<strong>Hosts: ");
    let refusal = ada.get("/ui/site-form/remove?site=lb.test");
    assert_page(&refusal, 400, "lock you out");
    assert_page(&refusal, 400, "<code>evenkeel edit</code>");
    assert_eq!(cluster.text(), original);

    let list = ada.get("/ui/users");
    let name = "\"><script>";
    for (step, user, status, text) in [
        ("add", name, 200, "Set the password of"),
        ("add", "ada", 400, "already exists"),
        ("add", "a:b", 400, "Invalid name"),
        ("set", name, 200, "Set the password of"),
        ("remove", "ada", 400, "your own user"),
        ("remove", name, 200, "Removed"),
        ("set", name, 404, "There is no user"),
    ] {
        let page = ada.submit(&list, &[("step", step), ("user", user), ("password", "another secret")]);
        assert_page(&page, status, text);
        assert!(!page.text().contains("<script>") && !page.text().contains("another secret"));
    }

    let without_text = json!({ "desired": cluster.peers[0].json("/api/v1/catalog")["desired"], "source_text": "" });
    cluster.write(&Request::write("PUT", "/api/v1/catalog", without_text));
    for path in [SHOP, REMOVE_SHOP] {
        assert_page(&ada.get(path), 400, "only in the long form");
    }
}

#[test]
fn only_admins_on_pages_of_a_site_with_edit_read_or_change_the_text() {
    let cluster = EditedCluster::start(&[false], &["ada", "otto", "vera"]);
    let ada = cluster.browser(0, "ada");
    let original = cluster.text();
    let removal = ada.get(REMOVE_SHOP);
    assert_page(&removal, 200, "private remark");
    let users = ada.get("/ui/users");

    let assert_refused = |browser: &FormBrowser, token: &str| {
        let mut pages = Vec::from([NEW_SITE, SHOP, REMOVE_SHOP, "/ui/users?user=vera"].map(|path| browser.get(path)));
        pages.push(browser.submit(&removal, &[("page_token", token), ("step", "save")]));
        pages.push(browser.submit(&users, &[("page_token", token), ("step", "remove"), ("user", "vera")]));
        for page in pages {
            assert!(
                page.status == 403 && !page.text().contains("private remark"),
                "{}",
                page.text()
            );
        }
    };
    let token_in = |page: &Response| form_fields(&page.text())["page_token"].clone();

    let otto = cluster.browser(0, "otto");
    let token_of_otto = token_in(&otto.get("/ui/actions/begin-maintenance?site=shop.test"));
    assert_refused(&otto, &token_of_otto);
    assert_refused(&cluster.browser(0, "vera"), &token_in(&removal));
    assert_eq!(
        ada.submit(&removal, &[("page_token", &token_of_otto), ("step", "save")])
            .status,
        403
    );
    assert_page(&cluster.peers[0].get(SHOP), 403, "own address");

    let from_sibling = |header: &str| ada.clone().with_header(header);
    assert_refused(&from_sibling("Origin: https://wiki.lb.test"), &token_in(&removal));
    assert_eq!(from_sibling("Sec-Fetch-Site: same-site").save(&removal).status, 403);
    assert_eq!(cluster.text(), original);

    let without_editing = original.replace(", edit = true", "");
    cluster.apply(&without_editing);
    wait_until("the end of editing", || ada.get(SHOP).status == 403);
    assert_refused(&ada, &token_in(&removal));

    let rollback = ada.submit(&ada.get("/ui/actions/rollback?revision=1"), &[]);
    wait_until("the refusal", || {
        ada.follow(&rollback).text().contains("would switch on")
    });
    assert_eq!(cluster.text(), without_editing);
}

#[test]
fn one_peer_that_follows_its_file_switches_editing_off_at_all_peers() {
    let cluster = EditedCluster::start(&[true, false], &["ada"]);
    for peer in 0..2 {
        let ada = cluster.browser(peer, "ada");
        wait_until("the refusal", || ada.get(SHOP).status == 403);
        assert_page(&ada.get(NEW_SITE), 403, "peer p1 follows its settings file");
        assert!(!ada.get("/ui/users").text().contains("Add the user"));
    }
}

#[test]
fn a_form_cannot_bring_back_the_api_that_a_program_has_removed() {
    let cluster = EditedCluster::start(&[false], &["ada"]);
    let site =
        "[[site]]\nhost = 'ci.test'\nhttps = true\nlogin.users = '*'\ndashboard = { admins = 'ada', api = true }\n";
    let text = cluster.text() + site;
    cluster.apply(&text);

    cluster.write(&Request {
        method: "DELETE",
        ..Request::get("/api/v1/routes/ci.test__login")
    });

    let ada = cluster.browser(0, "ada");
    let form = ada.get("/ui/site-form?site=ci.test");
    for step in ["preview", "save"] {
        let page = ada.submit(&form, &[("host", "jobs.test"), ("step", step)]);
        assert_page(&page, 403, "would switch on");
    }
    assert_eq!(cluster.text(), text);
}

#[test]
fn a_preview_names_the_node_that_a_program_has_added() {
    let cluster = EditedCluster::start(&[false], &["ada"]);
    let node = json!({ "id": "extra", "address": "127.0.0.1:9" });
    cluster.write(&Request::write("PUT", "/api/v1/nodes/extra?pool=shop.test", node));

    let ada = cluster.browser(0, "ada");
    let preview = ada.submit(&ada.get(SHOP), &[("nodes", "127.0.0.1:10")]);
    assert_page(&preview, 200, "changed through the API: node \"extra\".");
}

#[test]
#[ignore = "soak: needs an optimized program"]
fn soak_a_form_changes_one_of_a_thousand_sites() {
    let cluster = EditedCluster::start(&[false], &["ada"]);
    let mut text = cluster.text();
    for number in 2..1000 {
        let node = cluster.node.address();
        text += &format!("\n[[site]]\nhost = 'site-{number}.test'\nnodes = ['{node}']\nhttps = false\n");
    }
    cluster.apply(&text);

    let ada = cluster.browser(0, "ada");
    let form = ada.get(SHOP);
    let began = sys::now();
    let preview = ada.submit(&form, &[("rate_limit", "70/s"), ("step", "preview")]);
    let previewed_after = began.elapsed();
    let saved = ada.save(&preview);
    println!(
        "The preview comes after {previewed_after:?}, and the confirmation after {:?}",
        began.elapsed()
    );

    assert_page(&ada.follow(&saved), 200, "Saved as revision");
    assert_eq!(cluster.text(), text.replace("50/s", "70/s"));
}
