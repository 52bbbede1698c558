//! All pages at three sizes, in six states of one cluster, from its installation to the loss of its leader. With
//! `EVENKEEL_SCREENSHOTS_OF_STATES=FOLDER`, the test also saves an image of each.

use std::fs;
use std::path::Path;

use cluster_tests::certificates::Authority;
use cluster_tests::chromium::{Chromium, Tab};
use cluster_tests::environment::variable;
use cluster_tests::load::{Load, Plan};
use cluster_tests::loopback::Loopback;
use cluster_tests::network;
use cluster_tests::node::NodeProcess;
use cluster_tests::peer::evenkeel;
use cluster_tests::turns::run_beside_others;
use serde_json::json;

use super::dashboard_pages::PAGES;
use super::dashboard_setup::DashboardCluster;

const WIDTHS: [u32; 3] = [390, 1_024, 1_920];

/// What the dashboard must show in a state.
struct Expected {
    state: &'static str,
    /// The class and the key of each card on the overview.
    cards: &'static [&'static str],
    /// Pages, each with a part of its text.
    texts: &'static [(&'static str, &'static str)],
    /// Pages, each with all of its buttons.
    buttons: &'static [(&'static str, &'static [&'static str])],
}

const EMPTY: Expected = Expected {
    state: "empty",
    cards: &[],
    texts: &[
        ("/ui/", "No servers yet"),
        ("/ui/", "[[pool]]\nname = \"web\"\nnodes = ["),
        ("/ui/", "evenkeel apply catalog.toml"),
        ("/ui/listeners", "web is not in the catalog"),
    ],
    buttons: &[],
};
const HEALTHY: Expected = Expected {
    state: "healthy",
    cards: &[],
    texts: &[
        ("/ui/", "web\t3 of 3\t"),
        ("/ui/", "\u{a0}/s\t0\u{a0}%\t"),
        ("/ui/nodes", "up\tweb\t127."),
        ("/ui/routes", "host = \"wiki.example.com\"\n\t\npool = \"web\""),
        ("/ui/listeners", "\thttps\tweb\t"),
        ("/ui/certificates", "shop.example.com\nwiki.example.com"),
    ],
    buttons: &[
        (
            "/ui/nodes/web-1",
            &["Drain", "Check now", "Speed test", "Change weight"],
        ),
        ("/ui/regions/us-east", &["Shift traffic away", "Run a drill"]),
    ],
};
const NODE_DOWN: Expected = Expected {
    state: "node-down",
    cards: &["warning nodes_missing:web:us-east"],
    texts: &[("/ui/", "! 2 of 3")],
    // The other region has no usable node.
    buttons: &[("/ui/regions/eu-west", &[])],
};
const POOL_DOWN: Expected = Expected {
    state: "pool-down",
    cards: &["critical pool_without_usable_nodes:web"],
    texts: &[
        ("/ui/", "2 of 2 nodes of pool web in eu-west are down"),
        ("/ui/", "0 of 3"),
    ],
    buttons: &[],
};
const PEER_LOST: Expected = Expected {
    state: "peer-lost",
    cards: &["warning peers_missing"],
    texts: &[],
    buttons: &[],
};
const NO_LEADER: Expected = Expected {
    state: "no-leader",
    cards: &["critical nobody_leads"],
    texts: &[("/ui/", "2 peers have stopped or are unreachable")],
    buttons: &[
        ("/ui/nodes/web-1", &["Check now", "Speed test"]),
        ("/ui/regions/us-east", &[]),
    ],
};

/// Returns the settings of each peer, which have no catalog.
fn settings(folder: &Path) -> String {
    let certificate = Authority::new().issue_in_one(folder, &["shop.example.com", "wiki.example.com"]);
    let listener = |name: &str| {
        format!(
            r#"
            [[listener]]
            name = {name:?}
            listen = "127.0.0.1:0"
            pool = "web"
            "#
        )
    };
    format!(
        r#"
        [history]
        interval = "1s"
        {}
        {}
        tls.certificates = {{ certificate_file = {certificate:?}, key_file = {certificate:?} }}
        "#,
        listener("web"),
        listener("https")
    )
}

/// Applies a catalog with a route, and a pool of the cluster's nodes.
fn apply_catalog(cluster: &DashboardCluster, folder: &Path) {
    let mut catalog = r#"
        [[route]]
        name = "wiki"
        when.host = "wiki.example.com"
        then.pool = "web"

        [[pool]]
        name = "web"
        health = { type = "http", path = "/health", interval = "250ms", timeout = "1s" }
        "#
    .to_owned();
    for ((number, region), node) in (1..).zip(["eu-west", "eu-west", "us-east"]).zip(&cluster.nodes) {
        catalog += &format!(
            r#"
            [[pool.node]]
            id = "web-{number}"
            address = "{}"
            region = {region:?}
            "#,
            node.address()
        );
    }
    let file = folder.join("catalog.toml");
    fs::write(&file, catalog).expect("a file in a temporary folder");
    let applied = evenkeel(
        &["apply", "--yes", file.to_str().expect("a file in a temporary folder")],
        &[("EVENKEEL_API", &cluster.page(0, ""))],
    );
    assert!(applied.status.success(), "{applied:?}");
}

/// Waits until the dashboard shows a state, and asserts that every page fits each width.
#[track_caller]
fn expect_state(
    tab: &Tab<'_>,
    cluster: &DashboardCluster,
    Expected {
        state,
        cards,
        texts,
        buttons,
    }: &Expected,
) {
    let wait_for_list = |page: &str, selector: &str, text: &str, expected: &[&str]| {
        tab.go_to(&cluster.page(0, page));
        let list = format!("[...document.querySelectorAll({selector:?})].map(item => {text}).join()");
        tab.wait_for_script(
            &format!("{expected:?} on {page}"),
            &format!("{list} === {}", json!(expected.join(","))),
        );
    };
    tab.resize(1_920, false);
    // Notices, such as the shift of a lost region, depend on the time that has passed.
    wait_for_list(
        "/ui/",
        ".problems > li:not(.notice)",
        "item.className + ' ' + item.dataset.key",
        cards,
    );
    for (page, text) in *texts {
        tab.go_to(&cluster.page(0, page));
        tab.wait_for_text(text);
    }
    for (page, expected) in *buttons {
        wait_for_list(page, ".actions a", "item.textContent", expected);
    }
    for (number, page) in PAGES.into_iter().enumerate() {
        tab.go_to(&cluster.page(0, page));
        for width in WIDTHS {
            tab.resize(width, false);
            let too_wide = tab.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth");
            assert_eq!(
                too_wide, 0,
                "{page} is too wide for {width} pixels in the state {state}"
            );
            if let Some(folder) = variable("EVENKEEL_SCREENSHOTS_OF_STATES") {
                tab.save_screenshot(&Path::new(&folder).join(format!("{state}-{number}-{width}.png")));
            }
        }
    }
}

#[test]
#[ignore = "system: needs chromium"]
fn every_page_shows_every_state_at_three_sizes() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let folder = tempfile::tempdir().unwrap();
        let start_nodes = || Vec::from(["web-1", "web-2", "web-3"].map(NodeProcess::start));
        let mut cluster = DashboardCluster::start_peers(
            Loopback::new(3).with_short_timers(),
            start_nodes(),
            settings(folder.path()),
        );
        cluster.leader();
        let tab = browser.open(&cluster.page(0, "/ui/"));
        expect_state(&tab, &cluster, &EMPTY);
        apply_catalog(&cluster, folder.path());
        let load = Load::start(&Plan::get(cluster.peer(0).listener("web"), 20));
        expect_state(&tab, &cluster, &HEALTHY);
        load.stop();
        cluster.nodes[2].kill();
        expect_state(&tab, &cluster, &NODE_DOWN);
        cluster.nodes.iter_mut().take(2).for_each(NodeProcess::kill);
        expect_state(&tab, &cluster, &POOL_DOWN);
        cluster.nodes = start_nodes();
        apply_catalog(&cluster, folder.path());
        cluster.kill_peer(2);
        expect_state(&tab, &cluster, &PEER_LOST);
        cluster.kill_peer(1);
        expect_state(&tab, &cluster, &NO_LEADER);
    });
}
