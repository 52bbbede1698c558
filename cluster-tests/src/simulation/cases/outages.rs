//! Each peer and the receiver of alerts learn of each outage that clients notice, and of no other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use super::installation::{Installation, ReceivedNotification, http_listener, webhook};
use super::pages::Page;
use super::{Case, CaseContext, SECOND};
use crate::receiver::open_alerts;
use crate::simulation::nodes::{self, NodeCondition};
use crate::simulation::setup::{Setup, peer_id};

pub(in crate::simulation) const CASES: &[Case] = &[
    ("a folder is missing at some peers", |context| {
        let lucky = context.rng.below(PEERS.len());
        let peers = PEERS.into_iter().filter(|peer| *peer != lucky).collect();
        check_outage(context, &Outage::of_site(FILES, set_web_root).only_at(peers));
    }),
    ("a folder is missing at all peers", |context| {
        check_outage(context, &Outage::of_site(FILES, set_web_root));
    }),
    ("all nodes die", |context| {
        check_outage(
            context,
            &Outage::of_site(SHOP, set_shop_dead).warns_of(&["errors", "node_down"]),
        );
    }),
    ("all nodes respond with 500", |context| {
        check_outage(context, &Outage::of_site(SHOP, set_shop_failing).warns_of(&["errors"]));
    }),
    ("a region responds with 500", |context| {
        let mut outage = Outage::of_site(WORLD, set_region_failing).only_at(Vec::new());
        // With few requests, their move to another region takes so long that it is an outage.
        outage.rate = 20.0;
        check_outage(context, &outage);
    }),
    ("a firewall blocks the trunks", |context| {
        check_outage(context, &Outage::of_site(NAS, set_trunks_blocked).only_at(vec![0, 1]));
    }),
    ("the peer of a private region stops", |context| {
        check_outage(context, &Outage::of_site(NAS, set_home_stopped).only_at(vec![0, 1]));
    }),
    ("a server dies", |context| {
        let mut outage = Outage::of_site(MOVING, set_server_dead).only_at(Vec::new());
        outage.name = "host-a";
        check_outage(context, &outage.warns_of(&["errors"]));
    }),
    (
        "a maintenance",
        a_maintenance_during_which_a_folder_and_an_app_are_replaced_notifies_nobody,
    ),
];

/// Time after the first failed request within which all peers and the receiver have to know of an outage.
pub(super) const REPORTED_WITHIN: Duration = Duration::from_secs(30);
/// Time within which they have to know of a fault that clients do not notice.
const WARNED_WITHIN: Duration = Duration::from_secs(90);
/// Time after a repair within which the condition of its alert has to end.
const RECOVERED_WITHIN: Duration = Duration::from_secs(90);
/// Time after which a lasting problem of a site has caused its notification.
pub(super) const NOTIFIED_AFTER: Duration = Duration::from_secs(19);

pub(super) const PEERS: [usize; 3] = [0, 1, 2];
/// The only peer of the private region.
const HOME_PEER: usize = 2;

const FILES: &str = "files.test";
const SHOP: &str = "shop.test";
const WORLD: &str = "world.test";
const NAS: &str = "nas.test";
const MOVING: &str = "moving.test";
const SITES: [&str; 5] = [FILES, SHOP, WORLD, NAS, MOVING];

const SHOP_NODES: [usize; 2] = [0, 1];
/// The nodes in the region of the first two peers.
const WORLD_NODES: [usize; 2] = [2, 3];
const DISTANT_NODE: usize = 4;
const NAS_NODE: usize = 5;
const SERVER: usize = 6;
const SPARE_SERVER: usize = 7;

/// A function that causes a fault at some peers if its last argument is true, and otherwise repairs it.
type SetFault = fn(&mut Installation<'_>, &[usize], bool);

struct Outage {
    site: &'static str,
    set_fault: SetFault,
    /// The peers at which the site fails until the repair.
    peers: Vec<usize>,
    /// The name that an operator has to learn.
    name: &'static str,
    /// The requests that each peer gets for the site in a second.
    rate: f64,
    /// The conditions that may warn of it too, by their own rules.
    warnings: &'static [&'static str],
}

impl Outage {
    fn of_site(site: &'static str, set_fault: SetFault) -> Self {
        Self {
            site,
            set_fault,
            peers: PEERS.to_vec(),
            name: site,
            rate: 2.0,
            warnings: &[],
        }
    }

    fn only_at(self, peers: Vec<usize>) -> Self {
        Self { peers, ..self }
    }

    fn warns_of(self, warnings: &'static [&'static str]) -> Self {
        Self { warnings, ..self }
    }

    /// Returns the notifications about it, without the further warnings.
    fn notifications(&self, cluster: &Installation<'_>) -> Vec<ReceivedNotification> {
        let mut notifications = cluster.notifications();
        notifications.retain(|received| {
            self.warnings
                .iter()
                .all(|warning| received.json["condition"] != *warning)
        });
        notifications
    }
}

pub(super) fn set_web_root(cluster: &mut Installation<'_>, peers: &[usize], is_broken: bool) {
    for peer in peers {
        if is_broken {
            cluster.remove_web_root(*peer);
        } else {
            cluster.create_web_root(*peer);
        }
    }
}

fn set_shop_dead(cluster: &mut Installation<'_>, _: &[usize], is_broken: bool) {
    set_dead(cluster, &SHOP_NODES, is_broken);
}

fn set_shop_failing(cluster: &mut Installation<'_>, _: &[usize], is_broken: bool) {
    set_failing(cluster, SHOP_NODES, is_broken);
}

fn set_region_failing(cluster: &mut Installation<'_>, _: &[usize], is_broken: bool) {
    set_failing(cluster, WORLD_NODES, is_broken);
}

fn set_server_dead(cluster: &mut Installation<'_>, _: &[usize], is_broken: bool) {
    set_dead(cluster, &[SERVER], is_broken);
}

fn set_trunks_blocked(cluster: &mut Installation<'_>, peers: &[usize], is_broken: bool) {
    for peer in peers {
        cluster.peers.set_trunk_cut(*peer, HOME_PEER, is_broken);
    }
}

fn set_home_stopped(cluster: &mut Installation<'_>, _: &[usize], is_broken: bool) {
    if is_broken {
        cluster.peers.leave(HOME_PEER);
    } else {
        cluster.peers.start(HOME_PEER);
    }
}

pub(super) fn set_dead(cluster: &Installation<'_>, nodes: &[usize], is_broken: bool) {
    let condition = if is_broken {
        NodeCondition::Refuses
    } else {
        NodeCondition::Up
    };
    nodes.iter().for_each(|node| cluster.set_node(*node, condition));
}

/// Lets nodes fail their requests, although they pass their checks.
fn set_failing(cluster: &Installation<'_>, nodes: [usize; 2], is_broken: bool) {
    let page = if is_broken { Page::Status(500) } else { Page::Good };
    nodes.into_iter().for_each(|node| cluster.pages.set(node, "/", page));
}

pub(super) fn url(site: &str) -> String {
    format!("http://{site}/")
}

/// Returns the setup of three peers with this catalog, the folder `public` and the webhook.
pub(super) fn setup_with_sites(catalog: &str, clear_after: Duration) -> Setup {
    let own = webhook() + "[[files]]\nname = 'public'\nroot = WEB_ROOT\n";
    let clear_after = clear_after.as_millis();
    Setup {
        peers: PEERS.len(),
        common: format!("{catalog}\n[alerts]\nnotify = ['ops']\nclear_after = '{clear_after}ms'\n"),
        serving: http_listener(),
        own: PEERS.map(|peer| (peer, own.clone())).into(),
        is_wan: true,
        has_cluster_key: true,
        ..Setup::default()
    }
}

/// Starts a cluster with a site of each kind. Each site has a few visitors at each peer.
fn start<'t>(context: &'t mut CaseContext<'_>) -> Installation<'t> {
    let list = |numbers: &[usize]| json!(numbers.iter().copied().map(nodes::address).collect::<Vec<_>>());
    let (shop, world, distant, nas) = (
        list(&SHOP_NODES),
        list(&WORLD_NODES),
        list(&[DISTANT_NODE]),
        list(&[NAS_NODE]),
    );
    let [server, spare] = [SERVER, SPARE_SERVER].map(nodes::address);
    let catalog = format!(
        r"
        [[region]]
        name = 'eu'

        [[region]]
        name = 'us'

        [[region]]
        name = 'home'
        private = true
        prefer = ['eu']

        [[server]]
        id = 'host-a'
        region = 'eu'
        address = '{server}'

        [[server]]
        id = 'host-b'
        region = 'eu'
        address = '{spare}'

        [[site]]
        host = '{FILES}'
        files = 'public'

        [[site]]
        host = '{SHOP}'
        health = {{ type = 'http', path = '/health' }}
        nodes.eu = {shop}

        [[site]]
        host = '{WORLD}'
        nodes = {{ eu = {world}, us = {distant} }}

        [[site]]
        host = '{NAS}'
        nodes.home = {nas}

        [[site]]
        host = '{MOVING}'
        pool = 'moving'

        [[pool]]
        name = 'moving'
        failover = {{ driver = 'static' }}
        node = [{{ id = 'moving-1', address = '{server}', region = 'eu', server = 'host-a' }}]
        "
    );
    let setup = Setup {
        peer: format!("carry_to = {nas}"),
        regions: vec!["eu", "eu", "home"],
        ..setup_with_sites(&catalog, context.plan.duration)
    };

    let mut cluster = Installation::start(setup, context);
    cluster.wait_until("healthy peers", REPORTED_WITHIN, Installation::is_healthy);
    for peer in PEERS {
        SITES.iter().for_each(|site| cluster.add_visitor(peer, &url(site), 0.2));
    }
    cluster
}

/// Returns the URLs and running peers whose last visit has failed.
fn failing_visits(cluster: &Installation<'_>) -> BTreeSet<(String, usize)> {
    let visits = cluster.visitors.since(Duration::ZERO);
    let last: BTreeMap<_, _> = visits.map(|visit| ((&visit.url, visit.peer), visit)).collect();
    last.into_values()
        .filter(|visit| !visit.is_served() && cluster.peers.is_running(visit.peer))
        .map(|visit| (visit.url.clone(), visit.peer))
        .collect()
}

fn check_outage(context: &mut CaseContext<'_>, outage: &Outage) {
    let hold = context.plan.duration;
    let cluster = &mut start(context);
    for peer in PEERS {
        cluster.add_visitor(peer, &url(outage.site), outage.rate);
    }
    cluster.run_for(SECOND);
    cluster.visitors.assert_all_served_since(Duration::ZERO);

    (outage.set_fault)(cluster, &outage.peers, true);
    wait_for_reports(cluster, outage);
    cluster.run_for(hold);
    check_reports(cluster, outage);

    let raised = cluster.notifications().len();
    (outage.set_fault)(cluster, &outage.peers, false);
    cluster.wait_until("the end of the alert", RECOVERED_WITHIN + hold, |cluster| {
        outage.notifications(cluster).len() > 1
    });
    assert_eq!(
        failing_visits(cluster),
        BTreeSet::new(),
        "the alert has ended too early"
    );
    cluster.wait_until("the end of all alerts", RECOVERED_WITHIN + hold, |cluster| {
        let all: Vec<Value> = cluster
            .notifications()
            .into_iter()
            .map(|received| received.json)
            .collect();
        open_alerts(&all).is_empty() && cluster.is_healthy()
    });
    let are_all_ends = cluster.notifications()[raised..]
        .iter()
        .all(|received| received.json["state"] == "cleared");
    assert!(
        are_all_ends,
        "an alert was raised after the repair\n{}",
        cluster.describe()
    );
}

fn assert_that_a_balancer_in_front_keeps_all_peers(cluster: &mut Installation<'_>) {
    for (peer, _) in cluster.health_reports() {
        let (status, _) = cluster.call(peer, "GET", "/health", &Value::Null);
        assert_eq!(status, 200, "the health check of peer {peer}");
    }
}

/// Waits until all peers and the receiver know of an outage that has just begun.
fn wait_for_reports(cluster: &mut Installation<'_>, outage: &Outage) {
    let began = cluster.now();
    let limit = if outage.peers.is_empty() {
        WARNED_WITHIN
    } else {
        REPORTED_WITHIN
    };
    let named_within = if outage.site == FILES { 10 * SECOND } else { limit };
    cluster.wait_until("all peers to name it", named_within, |cluster| {
        assert_that_a_balancer_in_front_keeps_all_peers(cluster);
        cluster.do_all_report(outage.name)
    });

    let left = (began + limit).saturating_sub(cluster.now());
    let notified = cluster.wait_for("the notification", left, |cluster| {
        assert_that_a_balancer_in_front_keeps_all_peers(cluster);
        outage.notifications(cluster).pop()
    });
    cluster.record(&format!(
        "{} ms after the fault: {}",
        (notified.at - began).as_millis(),
        notified.json["text"]
    ));
}

/// Compares what clients get with what the peers and the receiver know.
fn check_reports(cluster: &mut Installation<'_>, outage: &Outage) {
    let known = cluster.describe();
    let expected = outage.peers.iter().map(|peer| (url(outage.site), *peer)).collect();
    assert_eq!(failing_visits(cluster), expected, "{known}");
    assert!(cluster.do_all_report(outage.name), "{known}");
    assert_that_a_balancer_in_front_keeps_all_peers(cluster);

    let is_served_nowhere = cluster.peers.running().all(|peer| outage.peers.contains(&peer));
    for (peer, report) in cluster.health_reports() {
        if !outage.peers.contains(&peer) {
            let is_named = |affected: &usize| report.to_string().contains(peer_id(*affected).as_str());
            assert!(
                report["status"] == "degraded" && outage.peers.iter().all(is_named),
                "{known}"
            );
        }
    }

    let [ReceivedNotification { json, .. }] = &outage.notifications(cluster)[..] else {
        panic!("one cause has to give one notification\n{known}");
    };
    let level = if is_served_nowhere { "critical" } else { "warning" };
    assert_eq!([&json["state"], &json["level"]], ["raised", level], "{known}");
    assert!(json["text"].to_string().contains(outage.name), "{known}");
}

fn a_maintenance_during_which_a_folder_and_an_app_are_replaced_notifies_nobody(context: &mut CaseContext<'_>) {
    let cluster = &mut start(context);
    let paths = [FILES, SHOP].map(|site| format!("/api/v1/maintenance/{site}"));
    for path in &paths {
        cluster.succeed(2, "PUT", path, &json!({ "duration": "10m" }));
    }
    cluster.run_for(SECOND);
    let began = cluster.now();

    set_web_root(cluster, &PEERS, true);
    cluster.run_for(NOTIFIED_AFTER);
    for site in [FILES, SHOP] {
        let visits = cluster.visitors.since(began).filter(|visit| visit.url == url(site));
        let statuses: BTreeSet<_> = visits.map(|visit| visit.status).collect();
        assert_eq!(statuses, [Some(503)].into(), "{site}");
    }
    assert!(cluster.is_healthy(), "{}", cluster.describe());
    set_dead(cluster, &SHOP_NODES, true);
    cluster.wait_until("the stopped app", REPORTED_WITHIN, |cluster| !cluster.is_healthy());
    cluster.run_for(NOTIFIED_AFTER);

    set_dead(cluster, &SHOP_NODES, false);
    set_web_root(cluster, &PEERS, false);
    cluster.wait_until("the new app", REPORTED_WITHIN, Installation::is_healthy);
    for path in &paths {
        cluster.succeed(2, "DELETE", path, &Value::Null);
    }
    cluster.run_for(SECOND);
    let ended = cluster.now();
    cluster.run_for(NOTIFIED_AFTER);
    cluster.visitors.assert_all_served_since(ended);
    assert!(
        cluster.notifications().is_empty() && cluster.is_healthy(),
        "{}",
        cluster.describe()
    );

    // The same fault is an outage now.
    set_web_root(cluster, &PEERS, true);
    let first = cluster.wait_for("a notification", REPORTED_WITHIN, |cluster| {
        cluster.notifications().pop()
    });
    assert_eq!(
        [&first.json["condition"], &first.json["level"]],
        ["folder_missing", "critical"]
    );
}
