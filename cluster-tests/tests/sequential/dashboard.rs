//! The dashboard in a real Chromium, which readers use with mouse and keyboard, against clusters with dead nodes and
//! peers.

use std::process::Command;

use cluster_tests::chromium::{Chromium, Key, Tab};
use cluster_tests::network;
use cluster_tests::node::TestNode;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::wait_until;
use serde_json::json;

use super::dashboard_setup::{self, DashboardCluster, USERS};

/// A function that sends the fields of a form to another origin in the background.
const FETCH: &str = "(target, fields) => fetch(target, {
    method: 'POST', mode: 'no-cors', credentials: 'include', body: new URLSearchParams(fields),
}).then(() => 'sent')";

/// A function that sends them with a form.
const SUBMIT: &str = "(target, fields) => {
    const form = document.createElement('form');
    Object.assign(form, { method: 'post', action: target });
    for (const [name, value] of new URLSearchParams(fields)) {
        const field = document.createElement('input');
        Object.assign(field, { name, value });
        form.append(field);
    }
    document.body.append(form);
    form.submit();
}";

/// Logs in with the form.
#[track_caller]
pub(super) fn log_in(tab: &Tab<'_>, cluster: &DashboardCluster, user: &str) {
    log_in_at(tab, cluster, 0, user);
}

/// Logs in at a peer.
#[track_caller]
fn log_in_at(tab: &Tab<'_>, cluster: &DashboardCluster, peer: usize, user: &str) {
    tab.go_to(&cluster.page(peer, "/ui/"));
    tab.wait_for_text("Log in to Evenkeel");
    tab.wait_for_script(
        "the focus on the field for the name",
        "document.activeElement.name === 'user'",
    );
    tab.type_text(user);
    tab.press(Key::Tab);
    tab.type_text(&format!("password of {user}"));
    tab.press(Key::Enter);
    tab.wait_for_text(&format!("{user} ("));
}

#[test]
#[ignore = "system: needs chromium"]
fn an_open_page_shows_dead_nodes_peers_and_leaders() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let mut cluster = DashboardCluster::start("");
        let leader = cluster.leader();
        let others: Vec<usize> = (0..3).filter(|peer| *peer != leader).collect();
        let tab = browser.open(&cluster.page(others[0], "/ui/"));
        tab.wait_for_text("Healthy. All nodes and peers are up.");

        cluster.nodes[1].kill();
        tab.wait_for_text("is down: web-2 (connect: refused).");
        tab.wait_for_text("Degraded");
        tab.click(".problems a[href='/ui/nodes/web-2']");
        tab.wait_for_text("Health checks by peer");
        tab.wait_for_text("Last result: connect: refused");
        cluster.nodes[1].restart();
        tab.wait_for_script(
            "the node to be up",
            "document.querySelector('h1').innerText.endsWith('up')",
        );

        tab.go_to(&cluster.page(others[0], "/ui/"));
        cluster.kill_peer(leader);
        tab.wait_for_text(&format!("Peer p{} has stopped or is unreachable.", leader + 1));
        tab.wait_for_script(
            "another leader",
            "!document.body.innerText.includes('No leader is known')",
        );
        cluster.kill_peer(others[1]);
        tab.wait_for_text("No leader is known.");

        cluster.start_peer(leader);
        tab.wait_for_script("a link to a peer that runs", "document.querySelector('#other-peers a')");
        let path = "/ui/nodes?pool=web";
        tab.go_to(&cluster.page(others[0], path));
        cluster.kill_peer(others[0]);
        tab.wait_for_text(&format!("Lost contact with peer p{}.", others[0] + 1));
        assert!(
            tab.text().contains("web-3"),
            "the last known state stays visible: {}",
            tab.text()
        );
        tab.click(&format!("#other-peers a[href='{}']", cluster.page(leader, path)));
        tab.wait_for_text(&format!("peer p{}", leader + 1));
    });
}

#[test]
#[ignore = "system: needs chromium"]
fn each_role_sees_its_actions_and_uses_them_by_mouse_and_keyboard() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let cluster = DashboardCluster::start(&dashboard_setup::users());
        let node = cluster.page(0, "/ui/nodes/web-1");
        let tab = browser.open(&cluster.page(0, "/ui/"));
        for (user, expected) in USERS.iter().zip([
            &[][..],
            &["Drain", "Check now"],
            &["Drain", "Check now", "Change weight"],
        ]) {
            log_in(&tab, &cluster, user.0);
            tab.go_to(&node);
            let shown = tab.text();
            for action in ["Drain", "Check now", "Change weight"] {
                assert_eq!(
                    shown.contains(action),
                    expected.contains(&action),
                    "{action} for {}: {shown}",
                    user.0
                );
            }
            tab.click("header form button");
            tab.wait_for_text("Log in to Evenkeel");
        }

        log_in(&tab, &cluster, "otto");
        tab.go_to(&node);
        tab.click("a[href='/ui/actions/drain?node=web-1']");
        tab.wait_for_text("Time for active requests");
        tab.click("main form button");
        tab.wait_for_text("Done: this is revision");
        tab.click("main a.button");
        tab.wait_for_text("The node is draining, started by otto.");
        tab.focus_by_keyboard("Undrain");
        tab.press(Key::Enter);
        tab.wait_for_text("The node gets requests again.");
        tab.wait_for_script(
            "the focus on the button",
            "document.activeElement.matches('main form button')",
        );
        tab.press(Key::Enter);
        tab.wait_for_text("Done: this is revision");
        tab.go_to(&node);
        tab.focus_by_keyboard("Drain");
        tab.press(Key::Enter);
        tab.wait_for_text("Time for active requests");
        let button = tab.evaluate("document.querySelector('main form button').innerText");
        tab.focus_by_keyboard(button.as_str().expect("the button has a text"));
        tab.press(Key::Enter);
        tab.wait_for_text("Done: this is revision");
        tab.click("header form button");
        tab.wait_for_text("Log in to Evenkeel");

        log_in(&tab, &cluster, "ada");
        tab.go_to(&cluster.page(0, "/ui/actions/weight?node=web-1"));
        tab.evaluate("document.querySelector('input[name=weight]').select()");
        tab.type_text("7");
        tab.click("main form button");
        tab.wait_for_text("Done: this is revision");
        tab.go_to(&cluster.page(0, "/ui/changes"));
        tab.wait_for_text("Drain node \"web-1\"");
        tab.click("a[href='/ui/changes/1']");
        tab.wait_for_text("weight: 7 -> (not set)");
        tab.click("main form button");
        tab.wait_for_text("Done: this is revision");
        tab.go_to(&node);
        assert!(!tab.text().contains("Weight\n7"), "{}", tab.text());

        tab.go_to(&cluster.page(0, "/ui/actions/check?node=web-1"));
        tab.click("main form button");
        tab.wait_for_text("Done: the results of each peer");
        // Every peer shows it. The user has no session at the other one.
        log_in_at(&tab, &cluster, 2, "ada");
        tab.go_to(&cluster.page(2, "/ui/changes"));
        tab.wait_for_text("Health check of node web-1");
    });
}

#[test]
#[ignore = "system: needs chromium"]
fn a_page_of_another_origin_with_a_valid_cookie_changes_nothing() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let cluster = DashboardCluster::start(&dashboard_setup::users());
        let tab = browser.open(&cluster.page(0, "/ui/"));
        log_in(&tab, &cluster, "otto");
        // Even with the page token, which another page cannot read.
        tab.go_to(&cluster.page(0, "/ui/actions/drain?node=web-1"));
        let fields = tab.evaluate("new URLSearchParams(new FormData(document.querySelector('main form'))).toString()");
        let other_site = TestNode::start("other");
        tab.go_to(&format!("http://{}/", other_site.address()));
        let target = cluster.page(0, "/ui/actions/drain");
        assert_eq!(tab.evaluate(&format!("({FETCH})({}, {fields})", json!(target))), "sent");
        tab.evaluate(&format!("({SUBMIT})({}, {fields})", json!(target)));
        tab.wait_for_text("are not allowed");
        tab.go_to(&cluster.page(0, "/ui/changes"));
        tab.wait_for_text("Who did what");
        assert!(!tab.text().contains("Drain node"), "{}", tab.text());

        // A link on another site leads to the page, although the browser leaves out the cookie at first.
        tab.go_to(&format!("http://localhost:{}/", other_site.address().port()));
        tab.evaluate(&format!(
            "void (location.href = {})",
            json!(cluster.page(0, "/ui/nodes/web-1"))
        ));
        tab.wait_for_text("Health checks by peer");
    });
}

#[test]
#[ignore = "system: needs chromium"]
fn ten_tabs_of_one_browser_stay_up_to_date() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let mut cluster = DashboardCluster::start("");
        let tabs: Vec<Tab<'_>> = (0..10).map(|_| browser.open(&cluster.page(0, "/ui/"))).collect();
        for tab in &tabs {
            // Browsers slow down the scripts of hidden tabs.
            tab.bring_to_front();
            tab.wait_for_text("Healthy");
        }
        cluster.nodes[0].kill();
        for tab in &tabs {
            tab.bring_to_front();
            tab.wait_for_text("is down: web-1");
        }
    });
}

#[test]
#[ignore = "system: needs curl"]
fn the_dashboard_works_over_tls_with_a_secure_cookie() {
    run_beside_others(|| {
        let curl = cluster_tests::need::program("curl");
        let folder = tempfile::tempdir().unwrap();
        let (certificate, ca) = dashboard_setup::write_certificate(folder.path());
        let cluster = DashboardCluster::start(&format!(
            "[api.tls]\ncertificates = {{ certificate_file = {certificate:?} }}\n{}",
            dashboard_setup::users()
        ));
        let address = cluster.page(0, "/ui/login").replace("http:", "https:");
        let send = || {
            let form = ["-d", "user=ada", "--data-urlencode", "password=password of ada"];
            let output = Command::new(&curl)
                .args(["-si", "--cacert"])
                .arg(&ca)
                .args(form)
                .arg(&address)
                .output()
                .unwrap();
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        wait_until("a session cookie for TLS alone", || {
            let response = send().to_lowercase();
            response.contains("evenkeel-session-p1=evk_") && response.contains("; secure")
        });
    });
}
