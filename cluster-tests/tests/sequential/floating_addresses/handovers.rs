//! The holder of an address restarts, shuts down, or hands it to a better peer.

use std::net::IpAddr;
use std::time::Duration;

use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, Outcome, Plan, failures};
use cluster_tests::node::{Behavior, NodeResponse};
use cluster_tests::raw::{End, RawClient};
use cluster_tests::report;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_until};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::{Value, json};

use super::{IPV4, IPV4_SETTINGS, IPV6, IPV6_SETTINGS, Site, listener_at};

/// Runs `change` while clients send requests: on kept connections, on new ones, and some that are slow. Asserts that
/// none fails, and returns the time of the slowest of the short ones.
#[track_caller]
pub(super) fn assert_no_request_fails(site: &mut Site, address: IpAddr, change: impl FnOnce(&mut Site)) -> Duration {
    // A handover ends requests that take over a second, and other tests on the same cores add to their time.
    let delay_ms = if is_soak() { 800 } else { 500 };
    site.set_node_behavior(0, "/slow", Behavior::delayed(delay_ms));
    let plan = |rate: u32, head: &str| Plan {
        request: format!("{head}\r\nHost: test\r\n\r\n"),
        ..Plan::get(listener_at(address), rate)
    };
    let plans = [
        plan(20, "GET /slow HTTP/1.1"),
        plan(50, "GET / HTTP/1.1"),
        plan(30, "GET / HTTP/1.1\r\nConnection: close"),
    ];
    let loads = site.client().within(|| plans.each_ref().map(Load::start));
    wait_until("responses", || loads[0].count() > 0);
    change(site);
    pause(Duration::from_millis(1_200));
    let outcomes = loads.map(Load::stop);
    assert_eq!(failures(&outcomes.concat(), 10), [""; 0]);
    outcomes[1..]
        .iter()
        .flatten()
        .map(Outcome::took)
        .max()
        .unwrap_or_default()
}

/// The process that has replaced the first one of a peer. It is killed when this is dropped.
struct NewProcess(Pid);

impl Drop for NewProcess {
    fn drop(&mut self) {
        // It may have ended.
        let _ = kill_process(self.0, Signal::KILL);
    }
}

/// Replaces the process of a peer, as an upgrade does.
#[track_caller]
fn restart(site: &Site, peer: usize) -> NewProcess {
    let output = site.command(peer, &["restart", "--json"]);
    let begun: Value = serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"));

    let id = begun["new_process"].as_i64().and_then(|id| id.try_into().ok());
    NewProcess(id.and_then(Pid::from_raw).expect("the id of the new process"))
}

fn hand_over_under_load(peers: u8, address: IpAddr) {
    let mut site = Site::with_address(peers, address);
    let first = site.wait_for_holder(address);
    let second = (first + 1) % site.peers;
    site.set_node_behavior(0, "/tunnel", NodeResponse::Upgrade);
    let mut tunnel = site.client().within(|| RawClient::connect(listener_at(address)));
    tunnel
        .send("GET /tunnel HTTP/1.1\r\nHost: test\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
        .expect("it is open");
    assert_eq!(tunnel.read_response("GET").expect("a response").status, 101);

    let slowest = assert_no_request_fails(&mut site, address, |site| {
        let output = site.command(second, &["addresses", "move", &address.to_string(), &site.id(second)]);
        assert_eq!(
            output.out,
            format!("{} holds {address}\n", site.id(second)),
            "{output:?}"
        );
    });
    report::figure(
        &format!("slowest request while {address} is moved"),
        format_args!("{slowest:.2?}"),
    );
    assert_eq!(
        (site.wait_for_holder(address), &site.describe(first, address)["cause"]),
        (second, &"operator".into())
    );
    assert!(
        matches!(tunnel.state(), End::Reset),
        "a client that only listens learns that its connection has ended"
    );

    let mut new_process = None;
    assert_no_request_fails(&mut site, address, |site| {
        new_process = Some(restart(site, second));
        // The address would have expired by then.
        pause(Duration::from_secs(2));
    });
    assert_eq!(
        (site.wait_for_holder(address), &site.describe(first, address)["cause"]),
        (second, &"restart".into())
    );
    assert_eq!(
        site.log(first).matches("Took a floating address").count(),
        1,
        "a restart moves nothing"
    );
    // Each holder has recorded its own move, and any peer lists both.
    let expected = [(first, "start"), (second, "operator")].map(|(peer, cause)| json!([address, site.id(peer), cause]));
    wait_until("the events of the moves", || {
        let events = site.json(first, "/api/v1/events?kind=address_moved");
        // Peers that get their interfaces at the same moment may both take the address, until they hear of each other.
        let has_yielded = |of: &&Value| of["cause"] == "start" && of["holder"] != site.id(first);
        let events = events["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|of| !has_yielded(of));
        events
            .map(|of| json!([of["address"], of["holder"], of["cause"]]))
            .eq(expected.clone())
    });

    let new_process = new_process.expect("the peer has restarted");
    let slowest = assert_no_request_fails(&mut site, address, |site| {
        kill_process(new_process.0, Signal::TERM).expect("the process runs");
        wait_until("the end of the peer", || {
            site.log(second).matches("Peer stopped").count() == 2 || test_kill_process(new_process.0).is_err()
        });
    });
    report::figure(
        &format!("slowest request while the holder of {address} shuts down"),
        format_args!("{slowest:.2?}"),
    );
    site.kill_peer(second);
    site.wait_for_holder(address);
    assert_eq!(site.describe(first, address)["cause"], "shutdown");

    site.running()
        .into_iter()
        .for_each(|peer| site.peer(peer).process().signal(Signal::TERM));
    site.running()
        .into_iter()
        .for_each(|peer| assert!(site.peer(peer).process().wait(Duration::from_secs(20)).success()));
    assert_eq!(site.hosts_with(address), [0; 0], "the last peer removes the address");
}

#[test]
#[ignore = "system: needs root"]
fn no_short_request_to_an_ipv4_address_fails_in_a_move_a_restart_or_a_shutdown() {
    run_beside_others(|| {
        hand_over_under_load(2, IPV4);
    });
}

#[test]
#[ignore = "system: needs root"]
fn no_short_request_to_an_ipv6_address_fails_in_a_move_a_restart_or_a_shutdown() {
    run_beside_others(|| {
        hand_over_under_load(3, IPV6);
    });
}

#[test]
#[ignore = "system: needs root"]
fn addresses_spread_leave_a_peer_without_nodes_and_return_only_if_preferred() {
    run_beside_others(|| {
        let sections = |peer: usize| format!("{IPV4_SETTINGS}prefer = {}\n{IPV6_SETTINGS}", peer == 1);
        let site = Site::start(2, sections);
        let wait_for_holders = |expected: [usize; 2]| {
            wait_until("the expected holders", || {
                [IPV4, IPV6].map(|address| site.hosts_with(address)) == expected.map(|peer| [peer])
            });
            for address in [IPV4, IPV6] {
                site.wait_for_response(address);
            }
        };
        wait_for_holders([1, 0]);
        let listed = site.command(0, &["addresses"]).out;
        assert!(listed.contains("p1 (standby), p2 (holding, preferred)"), "{listed}");
        let metrics = site.command(1, &["api", "/metrics"]).out;
        for line in [
            "evenkeel_address_held{address=\"10.77.0.250\"} 1",
            "evenkeel_address_held{address=\"fd77::250\"} 0",
        ] {
            assert!(metrics.contains(line), "{line}");
        }
        let rejected = site.command(0, &["addresses", "move", "10.77.0.250/24"]);
        assert!(
            !rejected.status.success() && rejected.err.contains("it would return to p2"),
            "{rejected:?}"
        );

        site.network().cut(1, site.node_host(0));
        wait_for_holders([0, 0]);
        assert_eq!(site.describe(0, IPV4)["cause"], "nodes");
        site.network().heal();
        wait_for_holders([1, 0]);
        // The machine uses its own addresses for its connections.
        let sources = [
            site.host(1).ip("route get 10.77.0.1"),
            site.host(0).ip("route get fd77::251"),
        ];
        assert!(
            sources[0].contains("src 10.77.0.2 ") && sources[1].contains("src fd77::1 "),
            "{sources:?}"
        );
        site.end(IPV4);
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_command_moves_the_address_where_arp_does_not() {
    run_beside_others(|| {
        // The command stands in for the API of a cloud.
        let sections = |_| {
            let script = "echo $EVENKEEL_PEER $EVENKEEL_ADDRESS >> $0";
            let file = routes_file();
            format!(
                r#"
                [[address]]
                address = "198.51.100.7"
                interface = "wire"
                command = "route"

                [[command]]
                name = "route"
                command = ["/bin/sh", "-c", {script:?}, {file:?}]
                "#
            )
        };
        let routes = tempfile::TempPath::try_from_path(routes_file()).unwrap();
        let (address, mut site) = (IpAddr::from([198, 51, 100, 7]), Site::start(2, sections));
        let first = site.wait_for_holder(address);
        assert!(
            site.command(first, &["addresses", "move", "198.51.100.7"])
                .status
                .success()
        );
        assert_eq!(site.wait_for_holder(address), 1 - first);
        site.kill_peer(1 - first);
        assert_eq!(site.wait_for_holder(address), first);
        let expected = [first, 1 - first, first].map(|peer| format!("{} {address}\n", site.id(peer)));
        assert_eq!(std::fs::read_to_string(&routes).unwrap(), expected.concat());

        // The other peer tells the new process of the earlier moves, which are no reason to run the command.
        site.restart_peer(1 - first);
        assert_eq!(site.wait_for_holder(address), first);
        let new_process = restart(&site, first);
        wait_until("the new process", || {
            site.describe(1 - first, address)["cause"] == "restart"
        });
        pause(Duration::from_secs(3));
        assert_eq!(site.wait_for_holder(address), first);
        assert_eq!(std::fs::read_to_string(&routes).unwrap(), expected.concat());

        drop(new_process);
        site.end(address);
    });
}

/// Returns the file in which the command of an address records its calls.
fn routes_file() -> std::path::PathBuf {
    std::env::temp_dir().join(format!("evenkeel-routes-{}", std::process::id()))
}
