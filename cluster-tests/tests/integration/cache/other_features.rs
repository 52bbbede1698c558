//! The cache beside a peer at home, peers in programs, and the dashboard.

use cluster_tests::form_browser::FormBrowser;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, ports};

use super::origin::Origin;
use super::{HOST, ONE_MINUTE, begin, finish, get, output_of, run, settings, start_peer, summary};

#[test]
fn a_site_at_home_outlives_its_peer() {
    let origin = Origin::start(|call| match call.head.target() {
        "/old" => call.respond(200, &format!("{ONE_MINUTE} | Age: 60"), "old"),
        _ => call.respond(200, ONE_MINUTE, call.number.to_string()),
    });
    let traffic_port = || format!("traffic_port = {}\n", ports::free().port());
    let sections = settings(&origin, "cache.stale = '1h'\n[[region]]\nname = 'home'\nprivate = true");
    let sections = sections.replace("nodes =", "nodes.home =");

    let cluster = Loopback::new(2).with_members(&[("vps", "eu"), ("attic", "home")]);
    let cluster = cluster.with_seeds(1);
    let public = Peer::await_ready_of(cluster.spawn(0, &binary::evenkeel(), &(traffic_port() + &sections)));
    let cluster = cluster.with_peer_lines(format!("carry_to = ['{}']\n", origin.address()).leak());
    let mut home = cluster.spawn(
        1,
        &binary::evenkeel(),
        &(traffic_port() + "[api]\nlisten = '127.0.0.1:0'"),
    );

    // The peer at home has no listener, so no purge waits for it.
    let is_purged_alone = || {
        run(&public, "cache purge --all")
            .out
            .starts_with("Purged at 1 of 1 peer\n")
    };
    wait_until("the path to the node", || get(&public, "/first", "").status == 200);
    wait_until("the peer at home", || {
        let peers = output_of(&public, "peers");
        peers
            .lines()
            .any(|line| line.starts_with("attic") && line.contains("alive"))
    });
    wait_until("the summary of the peer at home", is_purged_alone);

    assert_eq!(get(&public, "/old", "").text(), "old");
    let page = get(&public, "/", "").text();
    assert_eq!(summary(&get(&public, "/", "")), format!("hit: {page}"));

    // Until the first checks arrive from home, the peer reports an outage too.
    wait_until("a healthy peer", || run(&public, "health").status.success());
    home.kill();
    wait_until("the report of the outage", || {
        run(&public, "health").out.contains("still get the pages")
    });

    // Requests may wait for the silent path.
    let get_patiently = |request: &str| {
        let client = begin(&public, request, "");
        client.set_timeout(WAIT_TIMEOUT);
        finish(client)
    };
    assert_eq!(summary(&get_patiently("GET /old")), "stale: old");
    assert_eq!(get_patiently("GET /unknown").status, 503);

    assert!(is_purged_alone());
    assert_eq!(get(&public, "/old", "").status, 503);
}

#[test]
fn a_purge_reaches_the_listener_of_a_program_and_ignores_programs_without_one() {
    let origin = Origin::numbering(ONE_MINUTE);
    let cluster = Loopback::new(1);
    let peers = cluster.start(&[&binary::evenkeel()], &settings(&origin, "cache = true"));
    peers[0].wait_for_first_commit();

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let start_program = |id: &str, more: &str| {
        let builder = evenkeel::Peer::builder(id).settings(cluster.settings_of_transient_peer() + more);
        runtime.block_on(builder.start()).unwrap()
    };
    let listen = ports::free();
    let _gateway = start_program("gateway", &format!("[[listener]]\nname = 'web'\nlisten = '{listen}'"));
    let _caller = start_program("caller", "");

    let get_at_program = || {
        let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        summary(&RawClient::connect(listen).request(request).unwrap())
    };
    wait_until("the site at the program", || get_at_program() == "hit: 1");
    wait_until("a purge at both listeners", || {
        output_of(&peers[0], "cache purge --all").starts_with("Purged at 2 of 2 peers\n")
    });
    assert_eq!(get_at_program(), "miss: 2");
}

#[test]
fn the_button_of_the_dashboard_purges_a_page_or_its_site() {
    const PASSWORD: &str = "correct horse battery";
    let origin = Origin::numbering(ONE_MINUTE);
    let peer = start_peer(
        &origin,
        "cache = true

        [[site]]
        host = 'lb.test'
        https = true
        login.users = '*'
        dashboard.operators = 'otto'",
    );
    assert!(peer.users(&["set", "otto"], PASSWORD).status.success());
    let otto = FormBrowser::behind_proxy(peer.listener("web"), "lb.test", "otto", PASSWORD);

    let purge = |url: &str| {
        let form = otto.get("/ui/actions/purge-cache?site=shop.test");
        let started = otto.submit(&form, &[("url", url)]);
        wait_until("the result", || {
            otto.follow(&started).text().contains("purged at 1 of 1 peer")
        });
    };
    let get_both = || ["/a", "/b"].map(|target| summary(&get(&peer, target, "")));

    assert_eq!(get_both(), ["miss: 1", "miss: 2"]);
    purge("https://shop.test/a");
    assert_eq!(get_both(), ["miss: 3", "hit: 2"]);
    purge("");
    assert_eq!(get_both(), ["miss: 4", "miss: 5"]);
}
