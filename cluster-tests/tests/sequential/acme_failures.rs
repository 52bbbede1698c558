//! Orders that fail: the cluster waits, says why, and gets the certificate when the cause is gone.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use cluster_tests::acme::{AcmeWorld, BINDING_KEY, Interference, ServerKind};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};

use super::acme_orders::{NEW_ORDER, PEBBLE, certificate};

#[track_caller]
fn wait_for_error(world: &AcmeWorld, name: &str, part: &str) {
    let (error, _) = wait_for(name, WAIT_TIMEOUT, || {
        world.status(name)["error"].as_str().map(str::to_owned)
    });
    assert!(error.contains(part), "{name}: {error}");
}

#[test]
#[ignore = "system: needs pebble"]
fn a_failed_order_has_its_likely_cause_and_an_alert() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 3, |world| {
            let causes = [
                ("closed.example.com", "Port 80 is closed"),
                ("blocked.example.com", "issues no certificates for this name"),
                ("*.closed.example.com", "did not find the TXT record"),
            ];
            world.apply(&causes.map(|(name, _)| certificate(&[name])).concat());
            causes
                .into_iter()
                .for_each(|(name, cause)| wait_for_error(&world, name, cause));
            let (_, list) = world.command(&["certificates"]);
            assert!(
                list.contains("needs the DNS record: _acme-challenge.closed.example.com. NS peers.closed.example.com."),
                "{list}"
            );
            for (path, text) in [
                // After 10 s, the next attempt replaces this cause. The alert can take as long.
                ("/ui/certificates", "Port 80 is closed"),
                ("/api/v1/alerts", "certificate_late"),
                (
                    "/api/v1/problems",
                    "There is no valid certificate for closed.example.com",
                ),
                (
                    "/metrics",
                    "evenkeel_certificate_order_failures{certificate=\"blocked.example.com\"} ",
                ),
            ] {
                wait_until(text, || world.peer(1).get(path).text().contains(text));
            }
            let health = world.peer(1).json("/api/health");
            assert_eq!(health["status"], "degraded");
            assert!(health["reasons"].to_string().contains("certificate_late"), "{health}");
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn a_check_finds_the_cause_before_the_first_order() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 3, |world| {
            let _other_server = TcpListener::bind("127.0.0.98:80").unwrap();
            assert!(
                world
                    .command(&["certificates", "check", "shop.example.com"])
                    .1
                    .contains("no [acme]")
            );
            assert_eq!(
                world.proxy.requests("").len(),
                0,
                "no authority is contacted without [acme]"
            );
            world.apply("");
            for (name, is_ok, text) in [
                (
                    "shop.example.com",
                    true,
                    "leads to 127.0.0.13, where a peer of this cluster answers",
                ),
                (
                    "*.shop.example.com",
                    true,
                    "The peers answer DNS queries for _acme-challenge.shop.example.com",
                ),
                ("closed.example.com", false, "where port 80 is closed"),
                ("elsewhere.example.com", false, "where another server answers"),
                ("unknown.example.com", false, "Add A or AAAA records"),
                (
                    "forbidden.example.com",
                    false,
                    "do not allow the authority. Add one for \"authority.example\"",
                ),
                (
                    "*.closed.example.com",
                    false,
                    "`_acme-challenge.closed.example.com. NS peers.closed.example.com.`",
                ),
            ] {
                let (has_succeeded, output) = world.command(&["certificates", "check", name]);
                assert!(has_succeeded == is_ok && output.contains(text), "{name}: {output}");
            }
            assert_eq!(world.proxy.requests(NEW_ORDER).len(), 0);
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn the_cluster_waits_for_an_authority_that_is_down_limited_or_slow() {
    run_beside_others(|| {
        AcmeWorld::run(PEBBLE, 3, |mut world| {
            let (name, limited) = ("a.p1.example.com", "b.p1.example.com");
            world.proxy.interfere(Some(("", Interference::Close)));
            world.apply(&certificate(&[name]));
            wait_for_error(&world, name, "The authority may be down");
            // The next attempt comes by itself.
            world
                .proxy
                .interfere(Some(("", Interference::Delay(Duration::from_millis(500)))));
            wait_for("the next attempt", Duration::from_secs(60), || {
                (world.status(name)["state"] == "valid").then_some(())
            });
            world.wait_for_certificate(name);

            world.proxy.interfere(Some((NEW_ORDER, Interference::RateLimit(3_600))));
            assert!(world.command(&["certificates", "add", limited]).0);
            wait_for_error(&world, limited, "too many orders. A rate limit");
            let has_error = |peer: usize| {
                world
                    .peer(peer)
                    .get("/api/v1/certificates")
                    .text()
                    .contains("too many orders")
            };
            wait_until("the error at all peers", || (0..3).all(has_error));
            // Neither a user nor a new leader asks earlier.
            world.kill_peer(world.leader());
            world.leader();
            assert!(
                world
                    .command(&["certificates", "renew", limited])
                    .1
                    .contains("has asked to wait")
            );
            pause(Duration::from_secs(5));
            assert_eq!(world.proxy.requests(NEW_ORDER).len(), 2);
        });
    });
}

#[test]
#[ignore = "system: needs pebble"]
fn an_account_is_bound_with_a_key_and_a_command_writes_dns_records() {
    run_beside_others(|| {
        AcmeWorld::run(ServerKind::PebbleWithBinding, 1, |mut world| {
            let (name, folder) = ("a.p1.example.com", tempfile::tempdir().unwrap());
            let (key, calls) = (folder.path().join("key"), folder.path().join("calls"));
            let script = format!(
                "echo $EVENKEEL_ACTION $EVENKEEL_NAME ${{#EVENKEEL_VALUE}} >> {}",
                calls.display()
            );
            world.sections = format!(
                r#"
                [[command]]
                name = "dns"
                command = ["/bin/sh", "-c", {script:?}]
                "#
            );
            world.kill_peer(0);
            world.start_peer(0);
            world.apply(&format!("dns_command = \"dns\"\n{}", certificate(&[name])));
            wait_for_error(&world, name, "evenkeel certificates bind");
            fs::write(&key, format!("\u{feff}{}\r\n", BINDING_KEY[1])).unwrap();
            assert!(
                world
                    .command(&["certificates", "bind", BINDING_KEY[0], key.to_str().unwrap()])
                    .0
            );
            world.wait_for_certificate(name);

            assert!(world.command(&["certificates", "add", "*.closed.example.com"]).0);
            let expected = ["add", "remove"].map(|action| format!("{action} _acme-challenge.closed.example.com 43\n"));
            wait_until("two calls of the command", || {
                fs::read_to_string(&calls).is_ok_and(|calls| calls == expected.concat())
            });
        });
    });
}
