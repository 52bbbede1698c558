//! A new site with a login, made in the browser.

use cluster_tests::chromium::{Chromium, Key, Tab};
use cluster_tests::network;
use cluster_tests::node::TestNode;
use cluster_tests::turns::run_beside_others;

use super::{PASSWORD, Site};
use crate::dashboard_pages::{accessibility_checker, page_findings};

const DASHBOARD: &str = r"
    [[site]]
    host = 'localhost'
    https = true
    login.users = 'ada'
    dashboard = { admins = 'ada', edit = true }
    ";
const NEW_PASSWORD: &str = "a \"new\" <password>";

/// Types into a field that has the focus without a click.
fn type_into_focused(tab: &Tab<'_>, name: &str, text: &str) {
    tab.wait_for_script(name, &format!("document.activeElement.name === '{name}'"));
    tab.type_text(text);
}

fn click_and_type(tab: &Tab<'_>, name: &str, text: &str) {
    tab.click(&format!("[name={name}]"));
    type_into_focused(tab, name, text);
}

#[test]
#[ignore = "system: needs chromium"]
fn ten_clicks_lead_from_the_login_to_a_site_with_https_and_a_password() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let axe = accessibility_checker();
        let mut site = Site::start(1, DASHBOARD);
        // The pool of the listeners would be a second way to their own node.
        let _of_listeners = std::mem::replace(&mut site.app, TestNode::start("the wiki"));
        site.set_password("ada", PASSWORD);

        // The keyboard only types text, so each other step counts.
        let origin = format!("https://localhost:{}", site.peers[0].listener("https").port());
        let tab = browser.open(&format!("{origin}/ui/"));
        type_into_focused(&tab, "user", "ada");
        click_and_type(&tab, "password", PASSWORD);
        tab.click("form button");
        tab.wait_for_text("ada (admin)");
        tab.click("nav a[href='/ui/sites']");
        tab.wait_for_script("the list of sites", "location.pathname === '/ui/sites'");
        tab.click("main a[href='/ui/site-form']");

        type_into_focused(&tab, "host", "127.0.0.1");
        click_and_type(&tab, "nodes", &site.app.address().to_string());
        tab.click("[name=https]");
        click_and_type(&tab, "login", "bob");
        let mut findings = page_findings(&tab, &axe);
        tab.click("button[value=preview]");

        type_into_focused(&tab, "password_0", NEW_PASSWORD);
        findings.extend(page_findings(&tab, &axe));
        tab.click("button[value=save]");
        tab.wait_for_text("Saved as revision");
        assert!(tab.clicks() <= 10, "{} clicks", tab.clicks());

        tab.click("nav a[href='/ui/users']");
        tab.wait_for_text("Add a user");
        findings.extend(page_findings(&tab, &axe));
        assert_eq!(findings, [""; 0]);

        let visitor = browser.open(&site.url(0, "/page"));
        type_into_focused(&visitor, "user", "bob");
        click_and_type(&visitor, "password", NEW_PASSWORD);
        visitor.press(Key::Enter);
        visitor.wait_for_text("the wiki");
        assert_eq!(site.seen("/page").field("remote-user"), Some("bob"));
    });
}
