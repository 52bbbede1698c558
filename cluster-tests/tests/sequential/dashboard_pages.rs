//! All pages at the width of a phone, a tablet and a wide screen, in light and dark, checked for accessibility.

use std::fs;

use cluster_tests::chromium::{Chromium, Tab};
use cluster_tests::environment::is_soak;
use cluster_tests::node::Behavior;
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_beside_others;
use cluster_tests::{network, python};
use serde_json::{Value, json};

use super::dashboard::log_in;
use super::dashboard_setup::{self, DashboardCluster};

/// Text that would be markup or code if a page did not escape it.
const MARKUP: &str = "\"><script>window.hacked=1</script><img src=x onerror=window.hacked=1>";

pub(super) const PAGES: [&str; 24] = [
    "/ui/",
    "/ui/requests",
    "/ui/sites",
    "/ui/sites/shop.example",
    "/ui/site-form",
    "/ui/users",
    "/ui/routes",
    "/ui/listeners",
    "/ui/certificates",
    "/ui/nodes",
    "/ui/nodes/web-1",
    "/ui/nodes/web-2?range=day",
    "/ui/pools/web",
    "/ui/regions/us-east",
    "/ui/peers",
    "/ui/failover",
    "/ui/speed",
    "/ui/events",
    "/ui/changes",
    "/ui/changes/1",
    "/ui/explain?url=http://shop.example/cart",
    "/ui/actions/drain?node=web-1",
    "/ui/actions/shift?region=eu-west",
    "/ui/nothing",
];

/// Returns a cluster with a dead node, a shifted region, and texts of users that look like markup.
fn troubled_cluster() -> DashboardCluster {
    let labels = format!("labels = {{ team = {} }}", json!(MARKUP));
    let mut cluster = DashboardCluster::start_with_labels(
        r"
        [[site]]
        host = 'shop.example'
        pool = 'web'
        rate_limit.rate = '1000/s'
        ",
        &labels,
    );
    cluster.leader();
    cluster
        .nodes
        .iter()
        .for_each(|node| node.set_behavior("/<img/src=x>", Behavior::status(500)));
    let failing = "GET /<img/src=x> HTTP/1.1\r\nHost: shop.example\r\n\r\n";
    assert_eq!(
        RawClient::connect(cluster.peer(1).listener("web"))
            .request(failing)
            .map(|of| of.status)
            .ok(),
        Some(500)
    );
    cluster.nodes[1].kill();
    let shift = json!({ "reason": MARKUP, "percent": 50, "duration": "1h" });
    cluster.change(
        "/api/v1/regions/us-east/shift",
        "<img/src=x/onerror=window.hacked=1>",
        &shift,
    );
    cluster
}

/// Returns the serious findings of the accessibility checker.
fn serious_findings(tab: &Tab<'_>) -> Vec<String> {
    let found = tab.evaluate("axe.run(document, { resultTypes: ['violations'] })");
    let violations = found["violations"].as_array().expect("the checker returns a list");
    let is_serious = |finding: &&Value| matches!(finding["impact"].as_str(), Some("serious" | "critical"));
    let describe = |finding: &Value| format!("{}: {} {}", finding["id"], finding["help"], finding["nodes"][0]["html"]);
    violations.iter().filter(is_serious).map(describe).collect()
}

/// Returns the accessibility checker.
pub(super) fn accessibility_checker() -> String {
    let axe = python::package_file("axe_playwright_python/axe.min.js");
    // The script must not become the result of its evaluation, which would be sent back.
    format!("{};0", fs::read_to_string(axe).expect("the checker is text"))
}

/// Returns what is wrong with an open page on a phone, a tablet and a wide screen, in light and dark.
pub(super) fn page_findings(tab: &Tab<'_>, axe: &str) -> Vec<String> {
    tab.evaluate(axe);

    let page = tab.address();
    let mut findings = Vec::new();
    for (width, is_dark) in [
        (360, false),
        (390, true),
        (1_024, false),
        (1_024, true),
        (1_920, true),
        (1_920, false),
    ] {
        tab.resize(width, is_dark);
        let too_wide = tab.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth");
        if too_wide != 0 {
            findings.push(format!("{page} at {width}: {too_wide} pixels too wide"));
        }

        // The checker takes seconds for each page.
        if !is_soak() && !matches!((width, is_dark), (390, true) | (1_920, false)) {
            continue;
        }
        let serious = serious_findings(tab).into_iter();
        findings.extend(serious.map(|finding| format!("{page} at {width}, dark: {is_dark}: {finding}")));
    }
    findings
}

#[test]
#[ignore = "system: needs chromium"]
fn the_login_and_results_of_actions_fit_every_screen_and_are_accessible() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let (browser, axe) = (Chromium::start(), accessibility_checker());
        let cluster = DashboardCluster::start(&dashboard_setup::users());
        let tab = browser.open(&cluster.page(0, "/ui/login"));
        tab.wait_for_text("Log in to Evenkeel");
        let mut findings = page_findings(&tab, &axe);
        log_in(&tab, &cluster, "otto");
        tab.go_to(&cluster.page(0, "/ui/actions/check?node=web-1"));
        tab.click("main form button");
        tab.wait_for_text("Started by otto");
        findings.extend(page_findings(&tab, &axe));
        assert!(findings.is_empty(), "{}", findings.join("\n"));
    });
}

#[test]
#[ignore = "system: needs chromium"]
fn pages_fit_every_screen_and_are_accessible() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let (browser, axe) = (Chromium::start(), accessibility_checker());
        let cluster = troubled_cluster();
        let tab = browser.open(&cluster.page(0, "/ui/"));
        tab.wait_for_text("is down: web-2");
        let mut findings = Vec::new();
        for page in PAGES {
            tab.go_to(&cluster.page(0, page));
            findings.extend(page_findings(&tab, &axe));
            assert_eq!(
                tab.evaluate("window.hacked || document.images.length"),
                0,
                "{page} runs text of users"
            );
        }
        assert!(findings.is_empty(), "{}", findings.join("\n"));
        for (page, text) in [
            ("/ui/nodes/web-1", MARKUP),
            ("/ui/", MARKUP),
            ("/ui/changes", "<img/src=x"),
            ("/ui/requests", "/<img/src=x>"),
        ] {
            tab.go_to(&cluster.page(0, page));
            tab.wait_for_text(text);
        }
    });
}

#[test]
#[ignore = "system: needs chromium"]
fn lists_are_filtered_and_sorted_in_the_address() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let cluster = troubled_cluster();
        let tab = browser.open(&cluster.page(0, "/ui/nodes"));
        tab.wait_for_text("3 nodes");
        tab.click("input[name=q]");
        tab.type_text("web-3");
        tab.wait_for_text("1 node\n");
        assert!(tab.address().ends_with("/ui/nodes?q=web-3"), "{}", tab.address());
        tab.click("thead a[href*='sort=name']");
        tab.wait_for_script(
            "the address to name the order",
            "location.search === '?q=web-3&sort=name'",
        );
        tab.evaluate("history.back()");
        tab.wait_for_script("the address before", "location.search === '?q=web-3'");
        tab.go_to(&cluster.page(0, "/ui/nodes?state=down"));
        tab.wait_for_text("1 node\n");
        assert!(tab.text().contains("web-2"));

        tab.go_to(&cluster.page(0, "/ui/sites"));
        tab.wait_for_text("1 site\n");
        tab.click("input[name=q]");
        tab.type_text("wiki");
        tab.wait_for_text("0 sites\n");

        // The browser of the tests is in this zone.
        let expected = "new Intl.DateTimeFormat('en-US', {
            dateStyle: 'medium', timeStyle: 'medium', timeZone: 'Europe/Berlin',
        }).format(new Date(document.querySelector('#as-of time').dateTime))";
        let shown = "document.querySelector('#as-of time').textContent";
        tab.wait_for_script("the time in the reader's zone", &format!("{shown} === {expected}"));
    });
}

#[test]
#[ignore = "system: needs chromium"]
fn a_plot_shows_the_value_under_the_pointer_and_a_change_says_what_it_changed() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let (browser, cluster) = (Chromium::start(), DashboardCluster::start(""));
        cluster.leader();
        let tab = browser.open(&cluster.page(0, "/ui/pools/web"));
        tab.wait_for_script("a value", "document.querySelector('.plot-area')?.dataset.points");
        tab.click(".plot-area");
        tab.wait_for_script(
            "the value",
            "document.querySelector('#cursor').innerText.startsWith('0 /s at ')",
        );
        tab.go_to(&cluster.page(0, "/ui/actions/weight?node=web-1"));
        tab.evaluate("document.querySelector('[name=weight]').value = 7");
        tab.click("main form button");
        tab.wait_for_text("Done");
        tab.go_to(&cluster.page(0, "/ui/changes"));
        tab.wait_for_text("changed weight of node web-1");
    });
}
