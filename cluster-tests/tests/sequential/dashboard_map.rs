//! The picture of the cluster on the overview. With `EVENKEEL_SCREENSHOTS=FOLDER`, the test also saves it.

use std::path::Path;

use cluster_tests::chromium::Chromium;
use cluster_tests::environment::{is_soak, variable};
use cluster_tests::load::{Load, Plan};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::turns::run_alone;
use cluster_tests::{binary, network};

use super::dashboard_pages::{accessibility_checker, page_findings};

const REGIONS: [&str; 4] = ["us-east", "eu-west", "eu-central", "ap-south"];

#[test]
#[ignore = "system: needs chromium"]
fn the_overview_shows_one_three_and_many_peers_with_the_traffic_between_their_regions() {
    run_alone(|| {
        let _isolation = network::isolate();
        let (browser, axe, node, program) = (
            Chromium::start(),
            accessibility_checker(),
            TestNode::start("shop"),
            binary::evenkeel(),
        );
        let sections = format!(
            r"
            [api]
            listen = '127.0.0.1:0'

            [[listener]]
            name = 'web'
            listen = '127.0.0.1:0'

            [[site]]
            host = 'shop.test'
            nodes = {{ eu-west = ['{}'] }}
            ",
            node.address()
        );
        let many = if is_soak() { 20 } else { 8 };
        for count in [1, 3, many] {
            let ids = Vec::from_iter((1..=count).map(|peer| format!("lb-{peer}")));
            let members = Vec::from_iter(ids.iter().map(String::as_str).zip(REGIONS.into_iter().cycle()));
            let cluster = Loopback::new(count)
                .with_peer_lines("workers = 1\n")
                .with_members(&members)
                .with_seeds(3);
            let peers = cluster.start(&vec![program.as_path(); count], &sections);
            let request = "GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n".to_owned();
            let load = Load::start(&Plan {
                request,
                ..Plan::get(peers[0].listener("web"), 10)
            });
            let tab = browser.open(&format!("http://{}/ui/", peers[count - 1].api()));
            tab.wait_for_script(
                "all peers",
                &format!("document.querySelectorAll('.peers .ok').length == {count}"),
            );
            tab.wait_for_script(
                "the leader",
                "document.querySelector('.peers .badge')?.textContent == 'leader'",
            );
            let rate = |selector: &str| {
                format!("Math.abs(parseFloat(document.querySelector('{selector}')?.textContent) - 10) < 2")
            };
            tab.wait_for_script("the arrow", &rate(".arrows text"));
            tab.wait_for_script("the rate of the site", &rate("[aria-labelledby=sites] td.number"));
            tab.wait_for_text("/s to eu-west");
            assert_eq!(page_findings(&tab, &axe), [""; 0], "{count} peers");
            for (folder, width) in variable("EVENKEEL_SCREENSHOTS")
                .iter()
                .flat_map(|of| [390, 1_024, 1_920].map(|width| (of, width)))
            {
                for (scheme, is_dark) in [("light", false), ("dark", true)] {
                    tab.resize(width, is_dark);
                    tab.save_screenshot(&Path::new(folder).join(format!("{count}-peers-{width}-{scheme}.png")));
                }
            }
            load.stop();
        }
    });
}
