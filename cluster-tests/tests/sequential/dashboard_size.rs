//! Measures how fast the dashboard is: all pages with thousands of nodes and their history, the filter of a list, and
//! the first view in a browser.

use std::time::Duration;

use cluster_tests::chromium::Chromium;
use cluster_tests::environment::is_soak;
use cluster_tests::past_traffic::{PastNode, write_last_hour};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::{assert_in_time, is_exact};
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::{network, report};
use evenkeel::sys;

/// Longest time for a page.
const PAGE_MAX: Duration = Duration::from_millis(300);
/// Longest time from a key press to the filtered list.
const FILTER_MAX: Duration = Duration::from_millis(200);
/// Longest time from the request for the overview until the browser has loaded it.
const FIRST_VIEW_MAX: Duration = Duration::from_millis(100);
/// Greatest size of the overview with all its files.
const FIRST_VIEW_BYTES_MAX: f64 = 200_000.0;
/// Number of requests for each page.
const TRIES: usize = 5;

const PAGES: [&str; 13] = [
    "/ui/",
    "/ui/nodes",
    "/ui/nodes?q=web-4&sort=connections&page=2",
    "/ui/nodes/web-999",
    "/ui/nodes/web-999?range=month",
    "/ui/pools/web",
    "/ui/pools/web?range=day",
    "/ui/regions/eu-west",
    "/ui/peers",
    "/ui/events",
    "/ui/changes",
    "/ui/explain?url=http://shop.example/",
    "/ui/actions/drain?node=web-999",
];

/// An expression that types a filter, and returns the milliseconds until the list shows its result.
const FILTER: &str = "new Promise(resolve => {
    const field = document.querySelector('input[name=q]');
    const began = performance.now();
    const status = document.querySelector('main [role=status]');
    new MutationObserver(() => {
        if (status.innerText === '1 node') resolve(performance.now() - began);
    }).observe(status, { characterData: true, childList: true, subtree: true });
    field.value = 'web-999';
    field.dispatchEvent(new InputEvent('input', { bubbles: true }));
})";

/// An expression with the milliseconds until the page was loaded, and the bytes of the page and all its files.
const FIRST_VIEW: &str = "(() => {
    const [page] = performance.getEntriesByType('navigation');
    const loaded = [page, ...performance.getEntriesByType('resource')];
    return [page.loadEventEnd, loaded.reduce((sum, file) => sum + file.transferSize, 0)];
})()";

#[test]
#[ignore = "system: needs chromium"]
fn timed_pages_are_fast_with_thousands_of_nodes() {
    run_beside_others(|| {
        let _isolation = network::isolate();
        let has_full_size = is_soak() || is_exact();
        let nodes: u16 = if has_full_size { 5_000 } else { 1_000 };
        let mut pool = Pool::new("web").unchecked();
        for _ in 0..nodes {
            pool = pool.node("127.0.0.1:1", &["region = \"eu-west\""]);
        }
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let past_node = |node: u16| PastNode {
            id: format!("web-{node}"),
            pool: "web",
            region: "eu-west",
            per_second: 1.0,
        };
        // Without an optimized build, reading the history of all nodes takes longer than the rest of the test.
        let with_history = if has_full_size { nodes } else { nodes / 20 };
        let past: Vec<PastNode> = (1..=with_history).map(past_node).collect();
        write_last_hour(&folder.path().join("state"), "p1", &past);
        let settings = Settings::default()
            .peer_line("id = \"p1\"")
            .with_data_folder(folder.path());
        let peer = Peer::start(&settings.serve("http", pool));
        for page in PAGES {
            let times = (0..TRIES).map(|_| {
                let began = sys::now();
                let response = RawClient::connect(peer.api()).request(format!(
                    "GET {page} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
                ));
                assert_eq!(response.expect("a page").status, 200, "{page}");
                began.elapsed()
            });
            let mut times: Vec<Duration> = times.collect();
            times.sort_unstable();
            let (fastest, slowest) = (times[0], times[TRIES - 1]);
            report::figure(
                &format!("{page} with {nodes} nodes"),
                format!("{fastest:.1?} to {slowest:.1?}"),
            );
            // Unless limits are exact, other tests run at the same time.
            let counted = if is_exact() { slowest } else { fastest };
            assert_in_time(page, counted, PAGE_MAX);
        }
        let browser = Chromium::start();
        let tab = browser.open(&format!("http://{}/ui/nodes", peer.api()));
        tab.wait_for_text(&format!("{nodes} nodes"));
        let took = Duration::from_secs_f64(tab.evaluate(FILTER).as_f64().expect("a time") / 1_000.0);
        report::figure("from a key press to the filtered list", format!("{took:.1?}"));
        assert_in_time("filtering", took, FILTER_MAX);
    });
}

#[test]
#[ignore = "system: needs chromium"]
fn timed_the_first_view_is_small_and_fast() {
    run_alone(|| {
        let _isolation = network::isolate();
        let browser = Chromium::start();
        let peer = Peer::start(&Settings::one(
            "web",
            "http",
            ["127.0.0.1:1".parse().expect("an address")],
        ));
        let views = (0..TRIES).map(|_| {
            let tab = browser.open(&format!("http://{}/ui/", peer.api()));
            tab.wait_for_script(
                "the end of loading",
                "performance.getEntriesByType('navigation')[0].loadEventEnd > 0",
            );
            let view = tab.evaluate(FIRST_VIEW);
            let [ms, bytes] = [0_usize, 1].map(|at| view[at].as_f64().expect("a number"));
            assert!(bytes > 10_000.0 && bytes <= FIRST_VIEW_BYTES_MAX, "{bytes} bytes");
            (Duration::from_secs_f64(ms / 1_000.0), bytes)
        });
        let (fastest, bytes) = views.min_by_key(|(took, _)| *took).expect("at least one view");
        report::figure("first view of the overview", format!("{fastest:.1?}, {bytes} bytes"));
        assert_in_time("the first view", fastest, FIRST_VIEW_MAX);
    });
}
