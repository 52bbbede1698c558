//! Commands take a site by any of its hosts, and a node by its address.

use serde_json::{Value, json};

use super::{output, run, start_one_peer};

const SITES: &str = r"
    [[site]]
    host = ['blog.test', 'www.blog.test', '*.blog.test']
    nodes = ['127.0.0.1:9', '127.0.0.2:9']

    [[site.path]]
    path = '/feed'
    nodes = ['127.0.0.2:9', 'unix:/nowhere/feed.sock']

    [[site]]
    host = 'blogs.test'
    redirect = 'https://blog.test/'
    ";

#[test]
fn a_site_is_found_by_any_of_its_hosts() {
    let peer = start_one_peer(SITES);

    for (name, pool) in [
        ("www.blog.test", "blog.test"),
        ("https://WWW.blog.test/", "blog.test"),
        ("*.blog.test", "blog.test"),
        ("www.blog.test/feed", "blog.test_feed"),
    ] {
        for (command, field) in [
            ("nodes", "/items/0/pool"),
            ("pools", "/items/0/name"),
            ("status", "/pools/0/name"),
        ] {
            let listed: Value =
                serde_json::from_str(&output(&peer, &format!("{command} --json --pool {name}"))).unwrap();
            assert_eq!(listed.pointer(field), Some(&json!(pool)), "{command} {name}");
        }
    }

    let page = peer.get("/ui/pools/www.blog.test").text();
    assert!(page.contains("Pool blog.test") && page.contains("/ui/nodes/"), "{page}");

    let without_nodes = run(&peer, "deploy blogs.test -- /bin/true").err;
    assert!(
        without_nodes.contains("Site blogs.test has no pool") && !without_nodes.contains("mean"),
        "{without_nodes}"
    );
    assert!(
        run(&peer, "deploy typo.blog.test -- /bin/true")
            .err
            .contains("Unknown pool")
    );
}

#[test]
fn a_node_is_found_by_its_address_unless_several_have_it() {
    let peer = start_one_peer(SITES);
    let state = |id: &str| peer.json(&format!("/api/v1/nodes/{id}"))["state"]["admin"].clone();

    for (address, id) in [
        ("127.0.0.1:9", "blog.test-127.0.0.1-9"),
        ("unix:/nowhere/feed.sock", "blog.test_feed-nowhere-feed.sock"),
    ] {
        output(&peer, &format!("drain {address}"));
        assert_eq!(state(id), "draining");
        output(&peer, &format!("undrain {address}"));
        assert_eq!(state(id), "enabled");
    }

    let shared = run(&peer, "drain 127.0.0.2:9").err;
    assert!(
        shared.contains("blog.test-127.0.0.2-9 (") && shared.contains("blog.test_feed-127.0.0.2-9 ("),
        "{shared}"
    );
    let in_pool = run(&peer, "deploy www.blog.test --force --node 127.0.0.2:9 -- /bin/false").err;
    assert!(
        in_pool.contains("The command has failed for node blog.test-127.0.0.2-9"),
        "{in_pool}"
    );
}

#[test]
fn equal_addresses_in_two_private_regions_are_two_machines() {
    let peer = start_one_peer(
        r"
        [[region]]
        name = 'home'
        private = true

        [[region]]
        name = 'office'
        private = true

        [[site]]
        host = 'a.test'
        nodes.home = ['127.0.0.1:9']

        [[site]]
        host = 'b.test'
        nodes.office = ['127.0.0.1:9']

        [[site]]
        host = 'c.test'
        nodes.home = ['127.0.0.1:9']
        ",
    );

    let failed: Value = serde_json::from_str(&run(&peer, "deploy a.test --force --json -- /bin/false").out).unwrap();

    assert_eq!(
        failed["drained"],
        json!(["a.test-home-127.0.0.1-9", "c.test-home-127.0.0.1-9"])
    );
}
