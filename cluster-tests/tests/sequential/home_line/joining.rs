//! Tests the way from installed packages to a site at home.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::acme::LocalAuthority;
use cluster_tests::home_line::{
    HOST, HomeLine, JOIN_AT_HOME, LineMachine, SITE, SITE_CATALOG, request_head, status_of,
};
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_for, wait_until};
use evenkeel::sys;

/// Time in which a peer would get a key or a vote that is meant for it.
const SPREAD_WITHIN: Duration = Duration::from_secs(4);

fn has_private_key(machine: &LineMachine) -> bool {
    let mut files = fs::read_dir(machine.path("data/secrets"))
        .into_iter()
        .flatten()
        .flatten();
    files.any(|file| fs::read_to_string(file.path()).is_ok_and(|text| text.contains("PRIVATE KEY")))
}

#[test]
#[ignore = "system: needs root, network namespaces and pebble"]
fn invite_join_and_apply_publish_a_site_with_https_whose_key_stays_on_the_server() {
    run_beside_others(|| {
        let mut line = HomeLine::new(1);
        let authority = {
            let _there = line.servers[0].visit();
            LocalAuthority::start()
        };
        line.servers[0].install(&authority.settings_section());
        line.home.install("");
        assert!(line.home.listens_on(80) && line.home.listens_on(443));

        let server = &line.servers[0];
        line.home.run(JOIN_AT_HOME, &server.invite()).unwrap();
        let shared = "[[shared.listener]]\nname = 'more'\nlisten = '0.0.0.0:81'\n";
        server.apply(&format!("{}{SITE_CATALOG}{shared}", authority.catalog_section()));

        let _visitor = line.visit();
        let tls = authority.server.client(HOST);
        let fetch = || {
            let mut client = RawClient::try_connect_tls(SocketAddr::new(SITE.ip(), 443), &tls).ok()?;
            Some(client.request(request_head("GET /")).ok()?.text())
        };
        wait_until("the site with HTTPS", || fetch().as_deref() == Some("app\n"));
        wait_until("the key and the shared listener", || {
            has_private_key(server) && server.listens_on(81)
        });

        pause(SPREAD_WITHIN);
        assert!(!has_private_key(&line.home));
        for port in [80, 81, 443] {
            assert!(!line.home.listens_on(port), "port {port}");
        }
        for machine in [server, &line.home] {
            let health = machine.run("health", "").unwrap();
            assert!(!health.contains("preset"), "{health}");
        }
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn a_home_gets_no_vote_and_its_region_is_private_until_a_catalog_says_otherwise() {
    run_beside_others(|| {
        // A third server would make all three peers electors.
        let line = HomeLine::publish(2);
        let server = &line.servers[0];
        let _visitor = line.visit();

        // The servers have no route to the address of the app.
        server.apply(&format!("{SITE_CATALOG}[[pool]]\nname = 'tcp'\n"));
        pause(SPREAD_WITHIN);
        assert_eq!(status_of(SITE, "GET /"), Ok(200));
        let explained = server.run(&format!("explain http://{HOST}/"), "").unwrap();
        assert!(explained.contains("through peer home-1"), "{explained}");

        let electors = server.json("/api/v1/leader")["electors"].to_string();
        assert!(
            electors.contains("server-1") && !electors.contains("home-1"),
            "{electors}"
        );

        let public = "[[region]]\nname = 'home'\nprivate = false\n";
        server.apply(&format!("{public}{SITE_CATALOG}[[pool]]\nname = 'tcp'\n"));
        wait_until("direct connections, which fail", || {
            status_of(SITE, "GET /").is_ok_and(|status| status >= 502)
        });
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn a_home_cannot_join_a_public_region() {
    run_beside_others(|| {
        let mut line = HomeLine::new(1);
        line.servers[0].install("");
        line.home.install("");
        let server = &line.servers[0];
        server.apply(&format!("[[region]]\nname = 'home'\n{SITE_CATALOG}"));
        let settings = || fs::read_to_string(line.home.path("evenkeel.toml")).unwrap();
        let before = settings();

        let error = line.home.run(JOIN_AT_HOME, &server.invite()).unwrap_err();

        assert!(error.contains("private = true"), "{error}");
        assert_eq!(settings(), before);
        assert!(!line.home.path("cluster.key").exists());
        assert!(line.home.listens_on(80));
        assert_eq!(server.living_peers(), 1);
    });
}

#[test]
#[ignore = "soak: waits for dozens of slow round trips"]
fn soak_a_home_joins_and_serves_its_site_at_a_round_trip_of_2_seconds() {
    run_beside_others(|| {
        let round_trip = Duration::from_secs(2);
        let mut line = HomeLine::new(1);
        line.set_round_trip(round_trip);
        line.servers[0].install("");
        line.home.install("");
        let server = &line.servers[0];
        let invitation = server.invite();

        let began = sys::now();
        let joined = line.home.run(JOIN_AT_HOME, &invitation).unwrap();
        report::figure("join at a round trip of 2 s", format!("{:.1?}", began.elapsed()));
        assert!(!joined.contains("preset"), "{joined}");

        server.apply(SITE_CATALOG);
        let _visitor = line.visit();
        wait_for("the site", Duration::from_secs(90), || {
            (status_of(SITE, "GET /") == Ok(200)).then_some(())
        });

        // The peer cannot repeat this request, so it fails if the path does not last.
        let sent = sys::now();
        assert_eq!(status_of(SITE, "POST /"), Ok(200));
        assert!(sent.elapsed() >= round_trip);
    });
}
