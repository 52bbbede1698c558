//! Tests of nodes whose host name stands for several machines.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

impl Fixture {
    /// Runs the checks that are due. Those of the addresses in `dead` are refused.
    fn check_machines(&mut self, dead: &[&str]) {
        while let Some(request) = self.monitor.take_due_check(self.now) {
            let responds = |target: &CheckTarget| !dead.contains(&&*target.address.to_string());
            let responding = request.targets.iter().position(responds);
            let result = responding.map(|_| Health::Up).ok_or(CheckFailure::Hard);
            self.finish_check(&request, self.now, result, responding.unwrap_or_default());
        }
        self.drain_outputs();
    }

    /// Runs checks, sweeps and the lookup of the only name for this time.
    fn run(&mut self, time: Duration, answer: &[&str], dead: &[&str]) {
        let end = self.now + time;
        while self.now < end {
            if self.monitor.names.next_due().is_some_and(|due| due <= self.now) {
                self.name(answer);
            }
            self.monitor.run_periodic_tasks(self.now);
            self.check_machines(dead);
            self.now += 250 * MS;
        }
    }

    /// Returns the first address of each machine of the node `web`, as the view knows them.
    fn machines(&mut self) -> Vec<String> {
        self.drain_outputs();
        let machines = self.machines.get(&id("web")).into_iter().flatten();
        machines.map(|machine| machine.addresses[0].to_string()).collect()
    }
}

fn fixture() -> Fixture {
    Fixture::new(&catalog(tcp(), &[("web", "web.test:80")]))
}

#[test]
fn each_address_is_checked_on_its_own() {
    let mut fixture = fixture();
    fixture.name(&["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
    assert_eq!(fixture.machines(), ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"]);
    assert!(!fixture.monitor.is_first_round_done(), "no machine was checked");
    fixture.check_machines(&["10.0.0.2:80"]);
    assert!(fixture.monitor.is_first_round_done());
    assert_eq!(fixture.vote("web"), Some(Health::Degraded));
    assert_eq!(
        fixture.last_result("web"),
        "2 of 3 addresses respond: Err(Hard) from 10.0.0.2:80"
    );
    let key = |fixture: &Fixture, at: usize| fixture.monitor.nodes[fixture.monitor.nodes[0].machines[at]].key;
    let (first, third) = (key(&fixture, 0), key(&fixture, 2));
    fixture.now += SECOND;
    fixture.monitor.on_suspicion(first, SuspicionCause::Gone, fixture.now);
    assert!(fixture.monitor.is_suspected(first) && !fixture.monitor.is_suspected(third));
    fixture.check_machines(&["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"]);
    assert_eq!(
        fixture.vote("web"),
        Some(Health::Degraded),
        "only the suspected machine was checked"
    );
    // A hint of another peer names only the node.
    fixture.now += SECOND;
    fixture.monitor.on_hint(&id("web"), fixture.now);
    fixture.check_machines(&["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"]);
    assert_eq!(fixture.vote("web"), Some(Health::Down));
}

#[test]
fn a_missing_address_is_used_until_another_one_is_up() {
    let mut fixture = fixture();
    fixture.run(SECOND, &["10.0.0.1", "10.0.0.2"], &[]);
    fixture.name(&["10.0.0.8", "10.0.0.9"]);
    assert_eq!(
        fixture.machines(),
        ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.8:80", "10.0.0.9:80"]
    );
    fixture.check_machines(&[]);
    assert_eq!(fixture.machines(), ["10.0.0.8:80", "10.0.0.9:80"]);
    assert_eq!((fixture.monitor.machine_count, fixture.monitor.keys.len()), (2, 3));
    // The new machines never respond.
    let dead = ["10.0.0.5:80", "10.0.0.6:80"];
    fixture.run(29 * SECOND, &["10.0.0.5", "10.0.0.6"], &dead);
    assert_eq!(fixture.machines().len(), 4);
    fixture.run(3 * SECOND, &["10.0.0.5", "10.0.0.6"], &dead);
    assert_eq!(fixture.machines(), ["10.0.0.5:80", "10.0.0.6:80"]);
}

#[test]
fn a_resolver_that_fails_for_ten_minutes_changes_nothing() {
    let mut fixture = fixture();
    fixture.run(SECOND, &["10.0.0.1", "10.0.0.2"], &[]);
    fixture.machines.clear();
    fixture.run(600 * SECOND, &[], &[]);
    assert_eq!(
        (fixture.vote("web"), fixture.machines().len()),
        (Some(Health::Up), 0),
        "no change was sent"
    );
    assert_eq!(fixture.monitor.nodes[0].machines.len(), 2);
}

#[test]
fn a_service_that_shrinks_to_one_machine_keeps_its_vote() {
    let mut fixture = fixture();
    fixture.run(SECOND, &["10.0.0.1"], &[]);
    assert_eq!((fixture.machines().len(), fixture.vote("web")), (0, Some(Health::Up)));
    fixture.name(&["10.0.0.1", "10.0.0.2"]);
    assert_eq!(
        fixture.vote("web"),
        Some(Health::Up),
        "the known machine keeps its vote"
    );
    let checks = [fixture.take_check(), fixture.take_check()];
    assert_eq!(
        checks.each_ref().map(|check| check.targets[0].address)[..],
        sockets(&["10.0.0.1:80", "10.0.0.2:80"])
    );
    fixture.now += SECOND;
    fixture.name(&["10.0.0.2", "::1"]);
    assert_eq!(
        fixture.machines(),
        ["10.0.0.1:80", "10.0.0.2:80"],
        "the other machine has no result yet"
    );
    fixture.finish_check(&checks[1], fixture.now, Ok(Health::Up), 0);
    assert_eq!(
        (fixture.vote("web"), fixture.monitor.machine_count),
        (Some(Health::Up), 0)
    );
    assert_eq!(fixture.resolved[&id("web")], sockets(&["10.0.0.2:80", "[::1]:80"]));
}

#[test]
fn former_addresses_serve_until_the_only_new_one_does() {
    let (name, address) = (["10.0.0.9"], ["10.0.0.9:80"]);
    for former in [&["10.0.0.1"][..], &["10.0.0.1", "10.0.0.2"]] {
        let moving_for = |time: Duration| {
            let mut fixture = fixture();
            fixture.run(SECOND, former, &[]);
            fixture.run(time, &name, &address);
            fixture
        };
        let mut late = moving_for(29 * SECOND);
        assert!(
            matches!(late.vote("web"), Some(Health::Up | Health::Degraded)),
            "{former:?}"
        );
        if former.len() == 1 {
            assert_eq!(late.resolved[&id("web")], sockets(&["10.0.0.1:80", "10.0.0.9:80"]));
        }
        late.run(3 * SECOND, &name, &address);
        assert_eq!(late.resolved[&id("web")], sockets(&address));

        let mut ready = moving_for(5 * SECOND);
        ready.run(2 * SECOND, &name, &[]);
        assert_eq!(
            (ready.vote("web"), ready.monitor.machine_count),
            (Some(Health::Up), 0),
            "{former:?}"
        );
        assert_eq!(ready.resolved[&id("web")], sockets(&address));
    }
    // An address that is dead as well is not kept.
    let mut dead = fixture();
    dead.run(5 * SECOND, &["10.0.0.1"], &["10.0.0.1:80"]);
    dead.run(SECOND, &name, &["10.0.0.1:80", "10.0.0.9:80"]);
    assert_eq!(dead.resolved[&id("web")], sockets(&address));
}

#[test]
fn ipv6_is_used_only_if_no_ipv4_address_responds() {
    let mut fixture = fixture();
    let (all, ipv4) = (
        ["10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"],
        ["10.0.0.1:80", "10.0.0.2:80"],
    );
    fixture.run(SECOND, &all, &[]);
    assert_eq!(fixture.machines(), ipv4);
    // IPv4 responded before, so this is more likely a short failure.
    fixture.run(12 * SECOND, &all, &ipv4);
    assert_eq!(
        (fixture.machines(), fixture.vote("web")),
        (ipv4.map(str::to_owned).into(), Some(Health::Down))
    );
    fixture.run(10 * SECOND, &all, &ipv4);
    assert_eq!(fixture.machines(), ["[fd00::1]:80", "[fd00::2]:80"]);
    assert_eq!(fixture.vote("web"), Some(Health::Up));

    let mut fixture = self::fixture();
    fixture.run(SECOND, &all, &ipv4);
    assert_eq!(
        fixture.machines(),
        ["[fd00::1]:80", "[fd00::2]:80"],
        "IPv4 has never responded"
    );
}

#[test]
fn ipv4_is_used_again_when_it_responds() {
    let all = ["10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"];
    let (ipv4, ipv6) = (["10.0.0.1:80", "10.0.0.2:80"], ["[fd00::1]:80", "[fd00::2]:80"]);
    let mut fixture = fixture();
    fixture.run(5 * SECOND, &all, &[ipv4, ipv6].concat());
    assert_eq!(
        (fixture.machines(), fixture.vote("web")),
        (ipv4.map(str::to_owned).into(), Some(Health::Down))
    );
    fixture.run(2 * SECOND, &all, &ipv6);
    assert_eq!(
        fixture.vote("web"),
        Some(Health::Up),
        "IPv4 is checked while IPv6 is tried"
    );

    fixture.run(25 * SECOND, &all, &ipv4);
    assert_eq!(fixture.machines(), ipv6);
    fixture.run(12 * SECOND, &all, &[]);
    assert_eq!(
        (fixture.machines(), fixture.vote("web")),
        (ipv4.map(str::to_owned).into(), Some(Health::Up))
    );

    // IPv4 fails again soon, so it is not reliable.
    fixture.run(11 * SECOND, &all, &ipv4);
    assert_eq!(fixture.machines(), ipv6);
    fixture.run(60 * SECOND, &all, &[]);
    assert_eq!(fixture.machines(), ipv6);
    fixture.run(300 * SECOND, &all, &[]);
    assert_eq!(fixture.machines(), ipv4);
    assert_eq!(
        (fixture.monitor.machine_count, fixture.monitor.keys.len()),
        (2, 3),
        "no other machine is left"
    );
}

#[test]
fn ipv4_machines_stay_in_use_when_the_name_gets_its_ipv6_addresses_back() {
    let all = ["10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"];
    let ipv4 = ["10.0.0.1:80", "10.0.0.2:80"];
    let mut fixture = fixture();
    fixture.run(SECOND, &all, &ipv4);
    assert_eq!(fixture.machines(), ["[fd00::1]:80", "[fd00::2]:80"]);
    // The first response without a family does not count.
    fixture.run(9 * SECOND, &all[..2], &[]);
    assert_eq!(fixture.machines(), ipv4);
    for _ in 0..8 {
        fixture.run(250 * MS, &all, &[]);
        assert_eq!(fixture.machines(), ipv4);
    }
}

#[test]
fn a_node_that_responds_only_over_ipv6_stays_up_when_its_name_gets_another_address() {
    let dead = ["10.0.0.1:80", "10.0.0.2:80"];
    for other in ["10.0.0.2", "fd00::2"] {
        let mut fixture = fixture();
        fixture.run(SECOND, &["10.0.0.1", "fd00::1"], &dead);
        for _ in 0..60 {
            assert_eq!(fixture.vote("web"), Some(Health::Up), "{other}");
            fixture.run(250 * MS, &["10.0.0.1", "fd00::1", other], &dead);
        }
    }
}

#[test]
fn a_restart_keeps_the_machines() {
    let up = |last: u8| {
        let observation = Observation {
            vote: Some(Health::Up),
            checks_total: 9,
            ..Observation::default()
        };
        (
            Instance {
                addresses: vec![SocketAddr::from(([10, 0, 0, last], 80))],
                rank: None,
            },
            observation,
        )
    };
    let saved = SavedNodeState {
        observation: Observation {
            vote: Some(Health::Up),
            ..Observation::default()
        },
        addresses: sockets(&["10.0.0.1:80", "10.0.0.2:80"]),
        machines: vec![up(1), up(2)],
    };
    let nodes = catalog(tcp(), &[("web", "web.test:80")]);
    let mut fixture = Fixture::resumed(&nodes, HashMap::from([(key("web", "web.test:80"), saved)]));
    assert_eq!(fixture.vote("web"), Some(Health::Up));
    fixture.name(&["10.0.0.1", "10.0.0.2"]);
    assert_eq!(fixture.monitor.machine_count, 2);

    // Changed checks apply to each machine, and a removed node removes them.
    let slower = catalog(
        Check {
            interval: 90 * SECOND,
            ..tcp()
        },
        &[("web", "web.test:80")],
    );
    fixture.monitor.apply_catalog(&slower, |_| true, fixture.now);
    assert!(
        fixture
            .monitor
            .checks
            .iter()
            .all(|checked| checked.check.interval == 90 * SECOND)
    );
    fixture
        .monitor
        .apply_catalog(&catalog(tcp(), &[("other", "10.0.0.9:80")]), |_| true, fixture.now);
    assert_eq!((fixture.monitor.machine_count, fixture.monitor.keys.len()), (0, 1));
}

#[test]
fn a_new_process_uses_saved_addresses_while_no_name_server_responds() {
    for answer in [&["10.0.0.1"][..], &["10.0.0.1", "10.0.0.2"]] {
        let mut before = fixture();
        before.run(SECOND, answer, &[]);
        let mut fixture = fixture();
        fixture
            .monitor
            .set_saved_names(Arc::new(before.monitor.names_to_save()));
        fixture
            .monitor
            .take_due_name(fixture.now)
            .expect("a query that gets no response");
        fixture.run(SECOND, &[], &[]);
        assert!(!fixture.monitor.is_first_round_done(), "a response may still arrive");
        fixture.run(2 * SECOND, &[], &[]);
        assert!(fixture.monitor.is_first_round_done());
        assert_eq!(fixture.vote("web"), Some(Health::Up), "{answer:?}");
    }
}

#[test]
fn a_machine_without_votes_is_checked_by_everyone_who_knows_it() {
    let (_, elsewhere) = here_and_elsewhere();
    // The observers of a node depend on its id and address.
    let name = (0..50).map(|number| format!("{elsewhere}-{number}")).find(|name| {
        let node = Node::new(id(name), "web.test:80".parse().unwrap());
        !ObservedNode::new(&node, evenkeel_core::model::ObserverPolicy::Divided).is_observed_here(&members(&MANY))
    });
    let nodes = catalog(tcp(), &[(&name.unwrap(), "web.test:80")]);
    let mut fixture = Fixture::with_peers(&nodes, HashMap::new(), &MANY);
    fixture.name(&["10.0.0.1", "10.0.0.2"]);
    assert!(
        fixture.monitor.take_due_check(fixture.now).is_none(),
        "other peers observe the node"
    );
    let machine = fixture.monitor.nodes[0].machines[1];
    fixture
        .monitor
        .observe_machine(fixture.monitor.nodes[machine].key, fixture.now);
    assert_eq!(fixture.take_check().targets[0].address, "10.0.0.2:80".parse().unwrap());
}
