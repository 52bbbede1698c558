//! `evenkeel maintenance` at three peers.

use cluster_tests::binary;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::wait::wait_until;

use super::{PORTS, get, output, run, start_three_peers};

#[test]
fn maintenance_applies_at_all_peers_outlasts_apply_and_a_restart_and_ends() {
    let (node, folder) = (TestNode::start("app"), tempfile::tempdir().unwrap());
    let site = |hosts: &str| {
        format!(
            r"
            [[site]]
            host = {hosts}
            nodes = ['{}']
            ",
            node.address()
        )
    };
    let rest = site("'*.test'")
        + r"
            [[route]]
            name = 'api'
            when.path = '/api'
            then.answer.body = 'api'
            ";
    let catalog = site("['shop.test', 'www.shop.test']") + &rest;
    let (cluster, mut peers) = start_three_peers(&catalog);
    let statuses =
        |peers: &[Peer], host: &str| Vec::from_iter(peers.iter().map(|of| get(of.listener("web"), host, "").status));

    assert!(
        run(&peers[0], "maintenance shop.tset --for 10m")
            .err
            .contains("Did you mean shop.test?")
    );
    assert_eq!(run(&peers[0], "maintenance shop.test").status.code(), Some(64));
    let begun = output(&peers[0], "maintenance WWW.shop.test --for 10m --allow 10.0.0.0/8");
    assert!(
        begun.starts_with("shop.test is in maintenance until ") && !begun.contains("warning"),
        "{begun}"
    );
    wait_until("503 at all peers", || statuses(&peers, "shop.test") == [503; 3]);
    let page = get(peers[1].listener("web"), "www.shop.test./cart", "Accept: text/html\r\n");
    let retry_after: u32 = page.field("retry-after").unwrap().parse().unwrap();
    assert!(
        (540..=600).contains(&retry_after) && page.text().contains("<h1>Down for maintenance"),
        "{}",
        page.text()
    );
    assert_eq!(
        get(peers[2].listener("web"), "shop.test", "X-Forwarded-For: 10.1.2.3\r\n").status,
        200
    );
    assert_eq!(
        [statuses(&peers, "wiki.test"), statuses(&peers, "www.shop.test/api")],
        [[200; 3], [503; 3]]
    );
    assert!(output(&peers[2], "explain http://shop.test/").contains("in maintenance"));
    let problems = peers[2].json("/api/v1/problems")["items"].clone();
    assert!(
        problems
            .as_array()
            .unwrap()
            .iter()
            .any(|of| of["code"] == "maintenance" && of["severity"] == "notice")
    );

    let file = folder.path().join("catalog.toml");
    std::fs::write(&file, site("['www.shop.test', 'shop.test']") + &rest).unwrap();
    output(&peers[1], &format!("apply --yes {}", file.display()));
    // The long form of the sites is the same catalog.
    std::fs::write(&file, output(&peers[1], "catalog show --toml")).unwrap();
    assert!(output(&peers[1], &format!("apply {}", file.display())).contains("No changes"));
    peers[2].process().kill();
    peers[2] = Peer::await_ready_of(cluster.spawn(2, &binary::evenkeel(), &format!("{PORTS}{catalog}")));
    assert_eq!(
        [statuses(&peers, "shop.test"), statuses(&peers, "www.shop.test")],
        [[503; 3]; 2]
    );
    let sites = output(&peers[2], "sites");
    assert!(
        sites
            .lines()
            .any(|line| line.starts_with("www.shop.test ") && line.contains("Z ")),
        "{sites}"
    );

    let extended = output(&peers[1], "maintenance shop.test --for 20m");
    assert!(
        extended.contains("10.0.0.0/8 is no longer in the list of allowed clients"),
        "{extended}"
    );
    output(&peers[1], "maintenance shop.test --end");
    wait_until("the end at all peers", || statuses(&peers, "shop.test") == [200; 3]);
    assert!(
        run(&peers[1], "maintenance shop.test --end")
            .err
            .contains("is not in maintenance")
    );
    output(&peers[0], "maintenance *.test --for 1h");
    assert_eq!(
        [statuses(&peers[..1], "wiki.test"), statuses(&peers[..1], "shop.test")],
        [[503], [200]]
    );
    output(&peers[0], "maintenance *.test --for 1s");
    wait_until("the end of the time", || statuses(&peers, "wiki.test") == [200; 3]);
    wait_until("an empty list", || {
        output(&peers[2], "maintenance") == "No host is in maintenance\n"
    });
}
