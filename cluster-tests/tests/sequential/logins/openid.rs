//! Logins at Canaille, a real OpenID provider.

use std::time::Duration;

use cluster_tests::chromium::{Chromium, Key, Tab};
use cluster_tests::process::Process;
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_until};
use cluster_tests::{network, ports, python};

use super::{PAGE, PASSWORD, Site};

/// Starts Canaille at this port of localhost, with a new key and without sessions.
pub(super) fn start_provider(port: u16, redirect_uris: &[String]) -> Process {
    python::start("openid_provider.py", [&[port.to_string()], redirect_uris].concat())
}

/// Fills in the two pages of Canaille's login.
pub(super) fn log_in(tab: &Tab<'_>, user: &str) {
    for (field, text) in [("#login", user), ("#password", PASSWORD)] {
        tab.wait_for_script(
            field,
            &format!("document.readyState == 'complete' && document.querySelector('{field}')"),
        );
        tab.click(field);
        tab.type_text(text);
        tab.press(Key::Enter);
    }
}

fn fetch_status(tab: &Tab<'_>, path: &str) -> serde_json::Value {
    tab.evaluate(&format!("fetch('{path}').then(response => response.status)"))
}

#[test]
#[ignore = "system: needs chromium"]
fn a_browser_logs_in_at_a_provider_that_fails_and_changes_its_keys() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let address = ports::free();
        let sections = format!(
            r"
            [[oidc]]
            name = 'company'
            issuer = 'http://localhost:{}'
            client_id = 'evenkeel'
            secret_file = 'FOLDER/secret'
            timeout = '3s'

            [[route]]
            name = 'short'
            when.path = '/short'
            then.login = {{ oidc = 'company', users = '*', session = '2s' }}

            [[route]]
            name = 'wiki'
            then.login = {{ oidc = 'company', groups = 'staff', headers.user = 'X-User' }}
            ",
            address.port()
        );
        let mut site = Site::start(2, &sections);
        assert_eq!(site.get(0, "/", PAGE).status, 503, "the provider has never been up");
        assert_eq!(site.get(0, "/.evenkeel/callback?state=a&code=b", PAGE).status, 400);

        // The browser sees one address, and the second peer serves it once the first is gone.
        let front = cluster_tests::peer::Peer::start_file(
            &format!(
                "api.listen = '127.0.0.1:0'\nlistener = [{{ name = 'f', listen = '127.0.0.1:0', pool = 'p', protocol = 'tcp' }}]\n\
                 pool = [{{ name = 'p', node = [{{ id = 'a', address = '{}' }}, {{ id = 'b', address = '{}', backup = true }}] }}]",
                site.peers[0].listener("https"),
                site.peers[1].listener("https")
            ),
            &[],
        );
        let url = |path: &str| format!("https://{}{path}", front.listener("f"));
        let start = || start_provider(address.port(), &[url("/.evenkeel/callback")]);
        let mut provider = start();
        wait_until("the provider", || site.get(0, "/", PAGE).status == 303);
        let tab = browser.open(&url("/page?a=b"));
        site.peers[0].process().kill();
        log_in(&tab, "ada");
        tab.wait_for_text("the wiki");
        assert_eq!(tab.address(), url("/page?a=b"));
        let seen = site.seen("/page?a=b");
        let identity = ["x-user", "remote-email", "remote-groups", "cookie"].map(|name| seen.field(name));
        assert_eq!(identity, [Some("ada"), Some("ada@example.com"), Some("staff"), None]);

        pause(Duration::from_secs(2));
        assert_eq!(fetch_status(&tab, "/short"), 401, "the session is over for this route");
        tab.go_to(&url("/short"));
        tab.wait_for_script("a login without a question", "location.pathname == '/short'");
        tab.wait_for_text("the wiki");

        pause(Duration::from_secs(2));
        RawClient::connect(address).get("/slow");
        tab.go_to(&url("/short"));
        tab.wait_for_text("The login has failed");
        assert!(site.peers[1].log().contains("token endpoint: no response within 3s"));

        provider.kill();
        let _provider = start();
        tab.go_to(&url("/new-keys"));
        log_in(&tab, "eve");
        tab.wait_for_text("No access");
        tab.click("a");
        tab.wait_for_script("the logout at the provider", "location.hostname == 'localhost'");
        let other = Chromium::start();
        let tab = other.open(&url("/new-keys"));
        log_in(&tab, "ada");
        tab.wait_for_text("the wiki");
        drop(_provider);
        assert_eq!(fetch_status(&tab, "/provider-down"), 200, "sessions need no provider");
    });
}
