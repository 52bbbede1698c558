use evenkeel_driver::ContainerDriver;

use super::*;

fn all_with(problem: &AddressProblem, nodes: &[NodeKey]) -> Arc<BTreeMap<NodeKey, AddressProblem>> {
    Arc::new(nodes.iter().map(|node| (*node, problem.clone())).collect())
}

#[test]
fn a_node_has_no_address_while_its_container_has_moved() {
    let nodes = catalog(tcp(), &[("fr", "10.0.0.1:80"), ("de", "10.0.0.2:80")]);
    let mut fixture = Fixture::new(&nodes);
    fixture.check(Ok(Health::Up));
    fixture.check(Ok(Health::Up));
    assert_eq!(
        (fixture.vote("fr"), fixture.vote("de")),
        (Some(Health::Up), Some(Health::Up))
    );

    let fr = key("fr", "10.0.0.1:80");
    let gone = all_with(&AddressProblem::ContainerGone, &[fr, key("fr", "10.0.0.9:80")]);
    fixture.monitor.set_address_problems(gone, fixture.now);
    assert_eq!(
        (fixture.vote("fr"), fixture.vote("de")),
        (Some(Health::Up), Some(Health::Up)),
        "the vote does not change at once"
    );
    assert_eq!(fixture.resolved, HashMap::from([(id("fr"), Vec::new())]));
    for _ in 0..5 {
        let request = fixture.next_check();
        assert_eq!(
            request.targets[0].address,
            sockets(&["10.0.0.2:80"])[0],
            "the old address of the container is not checked"
        );
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
    }

    assert_eq!(
        (fixture.vote("fr"), fixture.vote("de")),
        (Some(Health::Down), Some(Health::Up))
    );
    assert!(fixture.last_result("fr").contains("its container"));

    // The container has its address again.
    fixture.monitor.set_address_problems(Arc::default(), fixture.now);
    fixture.drain_outputs();
    assert_eq!(fixture.resolved[&id("fr")], sockets(&["10.0.0.1:80"]));
    for _ in 0..5 {
        let request = fixture.next_check();
        fixture.finish_check(&request, fixture.now, Ok(Health::Up), 0);
    }
    assert_eq!(fixture.vote("fr"), Some(Health::Up));
}

#[test]
fn a_node_is_not_down_while_its_driver_may_still_respond_after_a_start() {
    let nodes = catalog(tcp(), &[("fr", "10.0.0.1:80")]);
    let fr = key("fr", "10.0.0.1:80");
    let driver = ContainerDriver {
        executor: "ams-1".parse().unwrap(),
        driver: "exits".parse().unwrap(),
    };
    let (awaited, unconfirmed) = (
        AddressProblem::Awaited(driver.clone()),
        AddressProblem::Unconfirmed(driver),
    );
    let mut fixture = Fixture::new(&nodes);
    fixture
        .monitor
        .set_address_problems(all_with(&awaited, &[fr]), fixture.now);
    for _ in 0..3 {
        assert!(
            fixture.monitor.take_due_check(fixture.now).is_none(),
            "the address is not checked"
        );
        assert_eq!(fixture.vote("fr"), None);
        fixture.skip();
    }
    assert!(
        fixture
            .last_result("fr")
            .contains("waiting for driver exits of peer ams-1")
    );
    assert!(!fixture.monitor.is_first_round_done() && fixture.resolved[&id("fr")].is_empty());

    // The first good check brings the node up.
    fixture.monitor.set_address_problems(Arc::default(), fixture.now);
    fixture.check(Ok(Health::Up));
    assert_eq!(
        (fixture.vote("fr"), &fixture.resolved[&id("fr")]),
        (Some(Health::Up), &sockets(&["10.0.0.1:80"]))
    );

    let mut fixture = Fixture::new(&nodes);
    fixture
        .monitor
        .set_address_problems(all_with(&awaited, &[fr]), fixture.now);
    assert!(fixture.monitor.take_due_check(fixture.now).is_none());
    fixture
        .monitor
        .set_address_problems(all_with(&unconfirmed, &[fr]), fixture.now);
    assert!(fixture.monitor.take_due_check(fixture.now).is_none());
    assert_eq!(
        fixture.vote("fr"),
        Some(Health::Down),
        "the driver did not respond in time"
    );
}
