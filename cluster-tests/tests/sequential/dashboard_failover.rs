//! The pages "Failover" and "Speed" in Chromium, with a server that dies and returns.

use cluster_tests::chromium::{Chromium, Tab};
use cluster_tests::loopback::Loopback;
use cluster_tests::network;
use cluster_tests::node::NodeProcess;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for};

use super::dashboard::log_in;
use super::dashboard_pages::{accessibility_checker, page_findings};
use super::dashboard_setup::{self, DashboardCluster};

/// Starts a cluster with node `app-1` on `host-a`, the spare `host-b`, and these additional sections.
fn start_cluster(sections: &str) -> DashboardCluster {
    let servers = vec![NodeProcess::start("host-a"), NodeProcess::start("host-b")];
    let first = servers[0].address();
    let spare = servers[1].address();
    let settings = format!(
        r#"
        [history]
        interval = "5s"

        [[server]]
        id = "host-a"
        region = "default"
        address = "{first}"

        [[server]]
        id = "host-b"
        region = "default"
        address = "{spare}"

        [[pool]]
        name = "app"
        failover = {{ driver = "static" }}
        health = {{ type = "http", path = "/health", interval = "250ms", timeout = "5s", rise = 1, fall = 2 }}
        node = [{{ id = "app-1", address = "{first}", region = "default", server = "host-a" }}]
        {sections}
        "#
    );
    DashboardCluster::start_peers(Loopback::new(3), servers, settings)
}

fn open_form(tab: &Tab<'_>, action: &str) {
    tab.click(&format!("a[href^='/ui/actions/{action}']"));
    tab.wait_for_text("Cancel");
}

/// Confirms the open form, waits for this result, and follows the link "Continue".
fn confirm(tab: &Tab<'_>, result: &str) {
    tab.click("form.action button");
    tab.wait_for_text(result);
    tab.click("main a.button");
}

#[test]
#[ignore = "system: needs chromium"]
fn a_dead_server_is_shown_until_it_works_and_its_node_can_be_moved_back() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let mut cluster = start_cluster("");
        let follower = (cluster.leader() + 1) % 3;
        let page = cluster.page(follower, "/ui/failover");
        let tab = browser.open(&page);
        tab.wait_for_text("2 servers: 1 in use, 1 spare");
        let is_keyed = "document.querySelector('[data-key=app-1] .button')?.search === '?node=app-1'";
        tab.wait_for_script("a button that stays with its node in a refresh", is_keyed);

        cluster.nodes[0].kill();
        tab.wait_for_text("Node app-1 was moved from server host-a to host-b.");
        tab.wait_for_text("2 servers: 1 down, 1 in use");
        tab.wait_for_text("No spare server is left for pool app");

        cluster.nodes[0].restart();
        tab.go_to(&cluster.page(follower, "/ui/speed"));
        open_form(&tab, "measure-links");
        confirm(&tab, "Done: measured");
        tab.wait_for_text("Mbit/s");

        tab.go_to(&cluster.page(follower, "/ui/nodes/app-1"));
        let has_score = "document.querySelector('[aria-label^=\"Health score\"]')?.parentNode.dataset.points";
        tab.wait_for_script("a score in its plot", has_score);

        tab.go_to(&page);
        // The first probe comes 20 s after the move.
        wait_for("the recovery", 3 * WAIT_TIMEOUT, || {
            tab.text().contains("1 in use, 1 spare").then_some(())
        });
        open_form(&tab, "move");
        confirm(&tab, "Not done");
        open_form(&tab, "move");
        tab.evaluate("document.querySelector('#field-limits').value = 'ignore'");
        confirm(&tab, "on server host-a");
        tab.wait_for_text("Node app-1 was moved from server host-b to host-a, because an operator requested it");

        tab.go_to(&page);
        assert_eq!(page_findings(&tab, &accessibility_checker()), [""; 0]);
    });
}

#[test]
#[ignore = "system: needs chromium"]
fn many_servers_are_paged_and_only_operators_have_buttons() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let mut sections = dashboard_setup::users();
        for port in 1..=248 {
            sections += &format!("\n[[server]]\nid = 'far-{port}'\nregion = 'far'\naddress = '127.0.0.1:{port}'\n");
        }
        let cluster = start_cluster(&sections);
        let tab = browser.open(&cluster.page(0, "/ui/login"));
        let count = |selector: &str| tab.evaluate(&format!("document.querySelectorAll('{selector}').length"));

        log_in(&tab, &cluster, "vera");
        for (query, rows) in [("", 100), ("page=3", 50), ("q=app-1", 1), ("q=nothing", 0)] {
            tab.go_to(&cluster.page(0, &format!("/ui/failover?{query}")));
            assert_eq!(count("tbody tr"), rows, "{query}");
            assert_eq!(count(".actions"), 0, "{query}");
        }
        tab.click("header form button");
        tab.wait_for_text("Log in to Evenkeel");

        log_in(&tab, &cluster, "otto");
        tab.go_to(&cluster.page(0, "/ui/failover"));
        open_form(&tab, "blacklist?server=host-b");
        tab.click("#field-reason");
        tab.type_text("<b>slow</b>");
        confirm(&tab, "Done");
        tab.wait_for_text("Blacklisted by otto: <b>slow</b>");
        tab.wait_for_text("There is no spare server for pool app");

        open_form(&tab, "allow?server=host-b");
        confirm(&tab, "Done");
        tab.wait_for_text("250 servers: 1 in use, 249 spare");
    });
}
