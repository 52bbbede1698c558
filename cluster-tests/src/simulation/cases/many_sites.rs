//! One cause that breaks many sites sends one message, and one more at its end.

use std::time::Duration;

use super::installation::Installation;
use super::outages::{NOTIFIED_AFTER, PEERS, REPORTED_WITHIN, set_dead, set_web_root, setup_with_sites, url};
use super::{Case, CaseContext, SECOND};
use crate::simulation::nodes;

pub(in crate::simulation) const CASES: &[Case] = &[
    ("a folder is missing", |context| {
        check_one_message(context, "files = 'public'", |cluster, is_broken| {
            set_web_root(cluster, &PEERS, is_broken);
        });
    }),
    ("a server dies", |context| {
        let destination = format!("nodes = ['{}']", nodes::address(0));
        check_one_message(context, &destination, |cluster, is_broken| {
            set_dead(cluster, &[0], is_broken);
        });
    }),
];

fn host(number: usize) -> String {
    format!("site-{number:03}.test")
}

/// Asserts that each peer serves a sample of the sites.
#[track_caller]
fn assert_served(cluster: &mut Installation<'_>, sites: usize) {
    let since = cluster.now();
    for number in (0..sites).step_by(37) {
        PEERS
            .into_iter()
            .for_each(|peer| cluster.visit(peer, &url(&host(number))));
    }
    cluster.finish_visits(SECOND);
    cluster.visitors.assert_all_served_since(since);
}

fn check_one_message(context: &mut CaseContext<'_>, destination: &str, set_fault: fn(&mut Installation<'_>, bool)) {
    let sites = context.plan.nodes;
    let site = |number| format!("[[site]]\nhost = '{}'\n{destination}\n", host(number));
    let catalog: String = (0..sites).map(site).collect();
    let cluster = &mut Installation::start(setup_with_sites(&catalog, Duration::from_secs(1)), context);
    assert_served(cluster, sites);

    set_fault(cluster, true);
    let raised = cluster.wait_for("a notification", REPORTED_WITHIN, |cluster| {
        cluster.notifications().pop()
    });
    cluster.record(&raised.json["text"].to_string());
    assert!(
        raised.json["level"] == "critical" && raised.json.to_string().len() < 4_000,
        "{}",
        raised.json
    );
    cluster.run_for(NOTIFIED_AFTER);
    assert!(
        cluster.notifications().len() == 1 && cluster.do_all_report(&host(0)),
        "{}",
        cluster.describe()
    );

    set_fault(cluster, false);
    cluster.wait_until("the end of the alert", REPORTED_WITHIN, |cluster| {
        cluster.notifications().len() > 1
    });
    assert_served(cluster, sites);
    cluster.wait_until("healthy peers", REPORTED_WITHIN, Installation::is_healthy);
    let notifications = cluster.notifications();
    let states: Vec<_> = notifications.iter().map(|received| &received.json["state"]).collect();
    assert_eq!(states, ["raised", "cleared"], "{}", cluster.describe());
}
