//! Users of sites, who log in with a password.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use cluster_tests::chromium::{Chromium, Key};
use cluster_tests::raw::RawClient;
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{pause, pause_until, wait_until};
use cluster_tests::{network, report};
use evenkeel::sys;

use super::{PAGE, PASSWORD, Site, basic, send};

const ROUTE: &str = r"
    [[route]]
    name = 'wiki'
    when.path = '/private/*'
    then.login.users = ['ada', 'bob']

    [[route]]
    name = 'forged'
    when.header.name = 'remote-user'
    then.refuse = 418
    ";

#[test]
#[ignore = "system: needs chromium"]
fn a_browser_stays_logged_in_at_all_peers_over_a_restart_and_without_a_leader() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let mut site = Site::start(3, ROUTE);
        site.set_password("ada", PASSWORD);
        let tab = browser.open(&site.url(0, "/private/page?a=b%20c#/part"));
        for (password, expected) in [("wrong", "Wrong user name or password"), (PASSWORD, "the wiki")] {
            tab.click("[name=user]");
            tab.type_text("ada");
            tab.press(Key::Tab);
            tab.type_text(password);
            tab.press(Key::Enter);
            tab.wait_for_text(expected);
        }
        assert_eq!(tab.address(), site.url(0, "/private/page?a=b%20c#/part"));
        let expect_login = |site: &Site, peer: usize, path: &str| {
            tab.go_to(&site.url(peer, path));
            tab.wait_for_script("the page", &format!("location.pathname == '{path}'"));
            let seen = site.seen(path);
            assert_eq!(
                (seen.field("remote-user"), seen.field("cookie")),
                (Some("ada"), None),
                "{path}"
            );
        };
        expect_login(&site, 1, "/private/other-peer");
        site.restart(1);
        [0, 2].into_iter().for_each(|peer| site.peers[peer].process().kill());
        wait_until("no leader", || site.peers[1].json("/api/v1/leader")["leader"].is_null());
        expect_login(&site, 1, "/private/restarted-and-alone");
        tab.go_to(&site.url(1, "/.evenkeel/logout"));
        tab.wait_for_text("You are logged out");
        tab.go_to(&site.url(1, "/private/again"));
        tab.wait_for_text("User name");
    });
}

/// Gets the form for a path at the first peer, sends it to the last one, and returns the cookie and the location.
fn log_in(site: &Site, path: &str, fields: &str) -> Result<(String, String), u16> {
    let page = site.get(0, path, PAGE).text();
    let state = page
        .split("value=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("the page has a form");
    let form = format!("state={state}&user=ada&password={}", PASSWORD.replace(' ', "+"));
    let response = send(
        site.peers[site.peers.len() - 1].listener("web"),
        "POST /.evenkeel/login",
        fields,
        &form,
    );
    let cookie = response
        .field("set-cookie")
        .and_then(|cookie| cookie.split(';').next())
        .ok_or(response.status)?;
    Ok((
        cookie.to_owned(),
        response.field("location").unwrap_or_default().to_owned(),
    ))
}

#[test]
fn only_the_right_users_pass_and_no_secret_reaches_the_node() {
    let site = Site::start(2, ROUTE);
    site.set_password("ada", PASSWORD);
    // Made with `openssl passwd -apr1`.
    let (file, hash) = (
        site.folder.path().join("htpasswd"),
        "$apr1$Xk3/a.9z$R2qgTpOjAvKnyOknwjnrf1",
    );
    let import = |text: &str| {
        std::fs::write(&file, text).expect("can write the file");
        site.peers[1].users(&["import", &file.to_string_lossy()], "")
    };
    assert!(
        import(&format!("bob:{hash}\neve:plain\n"))
            .err
            .contains("line 2: the hash is not a complete")
    );
    assert_eq!(
        import(&format!("\u{feff}# team\r\nbob:{hash}\r\neve:{hash}\r\n")).out,
        "Imported 2 users\n"
    );
    assert!(
        site.peers[0]
            .users(&["set", "bob", "--proxy"], PASSWORD)
            .status
            .success()
    );

    let (cookie, location) = log_in(&site, "//private/evil.test", "").expect("a login");
    assert_eq!(
        location, "https://wiki.test//private/evil.test",
        "the browser stays at the host"
    );
    for fields in [
        "Sec-Fetch-Site: cross-site\r\n",
        "Origin: https://evil.test\r\n",
        "Host: other.test\r\n",
    ] {
        assert_eq!(log_in(&site, "/private/", fields), Err(400), "{fields}");
    }
    let session = format!("Cookie: a=1; {cookie}; b=2\r\n");
    for (fields, status, user) in [
        (String::new(), 401, None),
        (basic("ada", PASSWORD), 200, Some("ada")),
        (basic("bob", "secret"), 200, Some("bob")),
        (basic("bob", PASSWORD), 401, None),
        (basic("eve", "secret"), 403, None),
        (basic("ada", PASSWORD) + "X-Forwarded-Proto: http\r\n", 403, None),
        (format!("{PAGE}X-Forwarded-Proto: http\r\n"), 303, None),
        (session.clone() + &basic("bob", "secret"), 200, Some("ada")),
        (session.clone() + "Host: other.test\r\n", 401, None),
        (session.replace("=ey", "=eY"), 401, None),
    ] {
        site.app.forget();
        let forged = "Remote-User: root\r\nremote_groups: admin\r\nConnection: remote-user\r\n";
        assert_eq!(
            site.get(1, "/private/a", &format!("{fields}{forged}")).status,
            status,
            "{fields}"
        );
        let seen = site.app.seen().requests;
        assert_eq!(
            seen.front().map(|request| request.field("remote-user")),
            user.map(Some),
            "{fields}"
        );
        let text = format!("{seen:?}");
        assert!(
            ["evenkeel-login", "Basic", "root", "admin"]
                .iter()
                .all(|word| !text.contains(word)),
            "{text}"
        );
    }
    assert_eq!(
        site.get(0, "/private/a", "").field("www-authenticate"),
        Some("Basic realm=\"login\", charset=\"UTF-8\"")
    );
    site.get(0, "/public", &format!("{session}Remote-User: root\r\n"));
    let seen = site.seen("/public");
    assert_eq!(
        (seen.field("cookie"), seen.field("remote-user")),
        (Some("a=1; b=2"), None)
    );
    for path in ["/api/v1/catalog", "/api/v1/site-users", "/api/v1/config"] {
        assert!(!site.peers[0].get(path).text().contains("$a"), "{path} has no hash");
    }
    assert!(!site.loopback.gossip_state(0).contains("$a"));

    site.set_password("ada", PASSWORD);
    wait_until("the end of the session", || {
        site.get(1, "/private/a", &session).status == 401
    });
    let session = format!("Cookie: {}\r\n", log_in(&site, "/private/", "").expect("a login").0);
    assert_eq!(site.peers[0].users(&["remove", "ada"], "").out, "Removed ada\n");
    wait_until("the removal", || site.get(1, "/private/a", &session).status == 401);
    assert_eq!(site.get(1, "/private/a", &basic("ada", PASSWORD)).status, 401);
}

/// Returns the median and the 99th percentile of requests without a login, during three seconds.
fn measure_latency(site: &Site) -> [Duration; 2] {
    let (mut connection, mut times) = (RawClient::connect(site.peers[0].listener("web")), Vec::new());
    let end = sys::now() + Duration::from_secs(3);
    while sys::now() < end {
        let began = sys::now();
        assert_eq!(connection.get("/public").status, 200);
        times.push(began.elapsed());
        pause(Duration::from_millis(2));
    }
    times.sort_unstable();
    [50, 99].map(|percent| times[times.len() * percent / 100])
}

#[test]
#[ignore = "system: creates load"]
fn timed_guessing_is_blocked_at_all_peers_and_delays_nobody_else() {
    run_alone(|| {
        let site = Site::start(2, ROUTE);
        site.set_password("ada", PASSWORD);
        site.set_password("bob", PASSWORD);
        let from = |client: &str, user: &str, password: &str| {
            format!("X-Forwarded-For: {client}\r\n{}", basic(user, password))
        };
        let statuses = [(); 7].map(|()| site.get(0, "/private/a", &from("203.0.113.1", "ada", "guess")).status);
        assert_eq!(statuses, [401, 401, 401, 401, 401, 429, 429]);
        pause(Duration::from_secs(3));
        // The first failure of a client is not reported.
        let statuses =
            ["guess", PASSWORD].map(|guess| site.get(1, "/private/a", &from("203.0.113.1", "ada", guess)).status);
        assert_eq!(statuses[1], 429, "{statuses:?}");
        assert_eq!(
            site.get(1, "/private/a", &from("203.0.113.2", "ada", PASSWORD)).status,
            200
        );

        let (quiet, is_done, web) = (
            measure_latency(&site),
            AtomicBool::new(false),
            site.peers[0].listener("web"),
        );
        let flooded = thread::scope(|scope| {
            scope.spawn(|| {
                let (began, mut waiting) = (sys::now(), std::collections::VecDeque::new());
                for guess in (0..12_000).take_while(|_| !is_done.load(Relaxed)) {
                    pause_until(began + Duration::from_millis(5) * guess);
                    let fields = from(&format!("198.51.100.{}", guess % 200), &format!("user{guess}"), "guess");
                    let mut connection = RawClient::connect(web);
                    let request =
                        format!("GET /private/a HTTP/1.1\r\nHost: a\r\nX-Forwarded-Proto: https\r\n{fields}\r\n");
                    connection.send(request).expect("the peer reads");
                    waiting.push_back(connection);
                    waiting.drain(..waiting.len().saturating_sub(700));
                }
            });
            let flooded = measure_latency(&site);
            // Once each address has failed, others come first. That takes 200 hashes.
            let responses = std::iter::repeat_with(|| site.get(0, "/private/a", &from("203.0.113.3", "bob", PASSWORD)));
            let status = responses
                .take(15)
                .map(|response| response.status)
                .find(|status| *status != 503);
            is_done.store(true, Relaxed);
            assert_eq!(status, Some(200), "a login during the flood");
            flooded
        });
        report::line(&format!(
            "median and 99th percentile: {quiet:?}, with 200 wrong passwords a second {flooded:?}"
        ));
        // No request waits for a hash.
        let delay = flooded[1].saturating_sub(quiet[1]);
        assert_in_time("growth of the 99th percentile", delay, Duration::from_millis(15));
    });
}
