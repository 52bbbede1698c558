//! The pages of sites, changes and listeners, without a browser.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::binary;
use cluster_tests::environment::is_soak;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};

const PASSWORD: &str = "correct horse battery";
const PORTS: &str = "
[api]
listen = '127.0.0.1:0'

[[listener]]
name = 'web'
listen = '127.0.0.1:0'
trusted_proxies = ['127.0.0.1']
";
const DASHBOARD: &str = "
[[site]]
host = 'lb.test'
# first note
https = true
login.users = '*'
dashboard = { admins = 'ada', operators = 'otto' }
";

fn start_peers(count: usize, catalog: &str) -> (Loopback, Vec<Peer>) {
    let loopback = Loopback::new(count);
    let program = binary::evenkeel();
    let peers = loopback.start(&vec![program.as_path(); count], &format!("{PORTS}{catalog}"));
    for peer in &peers {
        peer.wait_for_first_commit();
    }
    (loopback, peers)
}

/// Returns a page as soon as it has a text.
#[track_caller]
fn wait_for_page(peer: &Peer, path: &str, text: &str) -> String {
    let (page, _) = wait_for(text, WAIT_TIMEOUT, || {
        let page = peer.get(path).text();
        page.contains(text).then_some(page)
    });
    page
}

/// Returns the keys of the rows of a page.
fn row_keys(page: &str) -> Vec<&str> {
    let rows = page.split("<tr data-key=\"").skip(1);
    rows.filter_map(|row| row.split('"').next()).collect()
}

/// Applies a catalog, and returns the revision that is then in use.
#[track_caller]
fn apply(peer: &Peer, catalog: &str) -> u64 {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = write_settings(folder.path(), catalog);
    let api = peer.api().to_string();
    let output = evenkeel(&["apply", &file.to_string_lossy(), "--yes", "--api", &api], &[]);
    assert!(output.status.success(), "{}{}", output.out, output.err);
    peer.json("/api/v1/catalog")["revision"].as_u64().expect("a revision")
}

/// Sends a request of a user to the dashboard's site.
fn send_as(peer: &Peer, user: &str, line: &str, form: &str) -> Response {
    let credentials = STANDARD.encode(format!("{user}:{PASSWORD}"));
    let request = format!(
        "{line} HTTP/1.1\r\nHost: lb.test\r\nX-Forwarded-Proto: https\r\nAuthorization: Basic {credentials}\r\n\
         Origin: https://lb.test\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Content-Length: {}\r\n\r\n{form}",
        form.len()
    );
    RawClient::connect(peer.listener("web"))
        .request(request)
        .expect("the peer responds")
}

/// Submits the form on the page of a revision, and waits for a result with this text.
#[track_caller]
fn roll_back(peer: &Peer, page: &str, result: &str) {
    let fields = ["page_token", "id", "revision", "etag"].map(|name| {
        let (_, rest) = page
            .split_once(&format!("name=\"{name}\" value=\""))
            .expect("the page has the form");
        format!("{name}={}", rest.split('"').next().unwrap_or_default())
    });
    let started = send_as(peer, "ada", "POST /ui/actions/rollback", &fields.join("&"));
    let run = format!("GET {}", started.field("location").expect("the action has started"));
    wait_until(result, || send_as(peer, "ada", &run, "").text().contains(result));
}

#[test]
fn many_sites_are_listed_in_pages_and_searched() {
    let pages = if is_soak() { 10 } else { 2 };
    let count = pages * 100;
    let node = TestNode::start("shop");
    let address = node.address().to_string();
    let mut catalog = format!("[[site]]\nhost = ['shop.test', 'store.test']\nnodes = ['{address}']\n");
    for number in 1..count {
        catalog.push_str(&format!(
            "[[site]]\nhost = 'site-{number:03}.test'\nredirect = 'http://shop.test/'\n"
        ));
    }
    let (_loopback, peers) = start_peers(1, &catalog);
    let peer = &peers[0];

    let first = wait_for_page(peer, "/ui/sites?state=up", &format!(">{count} sites<"));
    assert_eq!(row_keys(&first).len(), 100);
    assert!(
        first.contains(&format!("page 1 of {pages}")) && first.len() < 60_000,
        "{first}"
    );
    assert_eq!(
        row_keys(&peer.get(&format!("/ui/sites?page={pages}")).text())[99],
        format!("site-{}.test", count - 1)
    );
    assert!(peer.get("/ui/").text().contains(&format!("All {count} sites")));

    for (query, expected) in [
        ("q=SITE-142", &["site-142.test"][..]),
        ("q=store", &["shop.test"]),
        ("q=https%3A%2F%2Fstore.test%2Fcart", &["shop.test"]),
        (format!("q={address}").as_str(), &["shop.test"]),
        ("q=%22%3E%3Cimg%3E", &[]),
        ("state=maintenance", &[]),
        ("state=%3Cimg%3E", &[]),
        ("page=11", &[]),
    ] {
        let page = peer.get(&format!("/ui/sites?{query}")).text();
        assert_eq!(row_keys(&page), expected, "{query}");
        assert!(page.contains(">Sites</h1>") && !page.contains("<img"), "{page}");
    }
}

#[test]
fn a_site_begins_with_its_state_and_pages_cover_all_peers() {
    let node = TestNode::start("shop");
    node.set_behavior("/cart", Behavior::status(500));
    let address = node.address().to_string();
    let catalog = format!(
        "
        [[site]]
        host = 'shop.test'
        nodes = ['{address}']
        rate_limit.rate = '100/s'

        [[site.path]]
        path = '/old'
        redirect = 'http://shop.test/new'
        rate_limit = false
        "
    );
    let (loopback, peers) = start_peers(2, &catalog);
    for peer in &peers {
        wait_for_page(peer, "/ui/sites?state=up", ">1 site<");
        let request = "GET /cart HTTP/1.1\r\nHost: shop.test\r\n\r\n";
        assert_eq!(
            RawClient::connect(peer.listener("web"))
                .request(request)
                .unwrap()
                .status,
            500
        );
    }

    let page = wait_for_page(&peers[0], "/ui/sites/shop.test", ">2 times<");
    let mut rest = page.as_str();
    for part in [
        "<dt>Requests</dt>",
        ">Nodes</h2>",
        address.as_str(),
        ">Paths</h2>",
        "Redirect to http://shop.test/new",
        "/ except /old",
        "Requests: 100/s per client, over all peers",
        ">Certificate</h2>",
        ">Maintenance</h2>",
        "GET /cart",
    ] {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("{part} in {rest}")).1;
    }

    assert_eq!(
        row_keys(&wait_for_page(&peers[0], "/ui/requests", ">2 times<")).len(),
        1
    );
    assert_eq!(peers[0].json("/api/v1/requests")["items"].as_array().unwrap().len(), 2);

    let row_of_other_peer = format!(">{}</th><td>web</td><td>127.0.0.1:", loopback.id(1));
    wait_for_page(&peers[0], "/ui/listeners", &row_of_other_peer);
}

#[test]
fn only_admins_see_a_changed_comment_and_can_undo_it() {
    let (_loopback, peers) = start_peers(1, DASHBOARD);
    let peer = &peers[0];
    for user in ["ada", "otto"] {
        assert!(peer.users(&["set", user], PASSWORD).status.success());
    }
    let get = |user: &str, path: &str| send_as(peer, user, &format!("GET {path}"), "").text();

    let first = format!("/ui/changes/{}", apply(peer, DASHBOARD));
    let commented = DASHBOARD.replace("first note", "<second> note");
    let second = format!("/ui/changes/{}", apply(peer, &commented));
    for path in ["/ui/changes", first.as_str(), second.as_str()] {
        wait_until(path, || get("ada", path).contains("# &lt;second&gt; note"));
        let page = get("otto", path);
        assert!(page.contains("otto (operator)"), "{page}");
        assert!(!page.contains(" note") && !page.contains("/ui/users"), "{page}");
    }

    let undo = get("ada", &format!("{first}?undo=1"));
    assert!(
        undo.contains("<h1>Undo ") && !undo.contains("What it changed"),
        "{undo}"
    );
    roll_back(peer, &undo, "this is revision");
    let text = peer.get("/api/v1/catalog/source").text();
    assert!(text.contains("# first note"), "{text}");
    assert!(!get("ada", &first).contains("/ui/actions/rollback"));

    let outdated = get("ada", &second);
    let without_editing = get("ada", "/ui/sites");
    assert!(without_editing.contains("edit = true") && !without_editing.contains("Add a site"));
    apply(peer, &DASHBOARD.replace("admins", "edit = true, admins"));
    roll_back(peer, &outdated, "has changed since you opened the page");

    for path in ["/ui/", "/ui/sites", "/ui/sites/lb.test"] {
        wait_until(path, || get("ada", path).contains("href=\"/ui/site-form"));
        assert!(!get("otto", path).contains("/ui/site-form"), "{path}");
    }
}
