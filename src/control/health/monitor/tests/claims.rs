use super::*;

const SECOND: Duration = Duration::from_secs(1);

impl Fixture {
    /// Resolves the names that are due to the addresses in this list. For other names, no name server responds.
    fn names(&mut self, answers: &[(&str, &[&str])], ttl_s: u64) {
        while let Some((number, name)) = self.monitor.take_due_name(self.now) {
            let found = answers.iter().find(|(found, _)| **found == *name.name);
            let answer = match found {
                Some((_, ips)) => Ok(ResolvedName {
                    addresses: ips.iter().map(|ip| ip.parse().unwrap()).collect(),
                    valid_for: Duration::from_secs(ttl_s),
                    ..ResolvedName::default()
                }),
                None => Err(NameError::TimedOut {
                    name: name.name.to_string(),
                }),
            };
            self.monitor.on_name_resolved(number, answer, self.now);
        }
        self.drain_outputs();
    }

    fn check_all(&mut self) {
        for _ in 0..8 {
            while let Some(request) = self.monitor.take_due_check(self.now) {
                self.finish_check(&request, self.now, Ok(Health::Up), 0);
            }
            self.now += Duration::from_millis(100);
        }
        self.drain_outputs();
    }
}

/// Creates two healthy nodes whose names have a TTL of one minute. Also returns the time when it expires.
fn two_nodes() -> (Fixture, Instant) {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("fr", "fr.test:80"), ("de", "de.test:80")]));
    fixture.names(&[("fr.test", &["10.0.0.1"]), ("de.test", &["10.0.0.2"])], 60);
    let end = fixture.now + 60 * SECOND;
    fixture.check_all();
    assert_eq!(
        (fixture.vote("fr"), fixture.vote("de")),
        (Some(Health::Up), Some(Health::Up))
    );
    (fixture, end)
}

/// Resolves the name of node `de` early, as with a shorter TTL.
fn resolve_de_early(fixture: &mut Fixture, to: &str) {
    let number = fixture.monitor.nodes[fixture.monitor.numbers[&id("de")]].name.unwrap();
    let answer = ResolvedName {
        addresses: vec![to.parse().unwrap()],
        valid_for: 60 * SECOND,
        ..ResolvedName::default()
    };
    fixture.monitor.on_name_resolved(number, Ok(answer), fixture.now);
    fixture.drain_outputs();
}

#[test]
fn a_node_loses_its_address_when_another_name_resolves_to_it() {
    let (mut fixture, _) = two_nodes();
    fixture.now += 20 * SECOND;
    resolve_de_early(&mut fixture, "10.0.0.1");
    assert_eq!(fixture.resolved[&id("fr")], []);
    assert_eq!(fixture.resolved[&id("de")], sockets(&["10.0.0.1:80"]));
    assert_eq!(fixture.vote("fr"), Some(Health::Down));
    assert!(
        fixture
            .last_result("fr")
            .contains("10.0.0.1:80 is now that of node \"de\""),
        "{}",
        fixture.last_result("fr")
    );

    // The nodes have swapped their addresses. The next lookup does not wait for the end of the TTL.
    fixture.names(&[("fr.test", &["10.0.0.2"])], 60);
    assert_eq!(fixture.resolved[&id("fr")], sockets(&["10.0.0.2:80"]));
    assert_eq!(fixture.resolved[&id("de")], sockets(&["10.0.0.1:80"]));
    fixture.check_all();
    assert_eq!(
        (fixture.vote("fr"), fixture.vote("de")),
        (Some(Health::Up), Some(Health::Up))
    );
}

#[test]
fn a_cached_dns_response_does_not_give_an_address_back() {
    let (mut fixture, end) = two_nodes();
    fixture.now += 20 * SECOND;
    resolve_de_early(&mut fixture, "10.0.0.1");
    while fixture.now < end {
        let left = (end - fixture.now).as_secs();
        fixture.names(&[("fr.test", &["10.0.0.1"]), ("de.test", &["10.0.0.1"])], left);
        assert_eq!(fixture.resolved[&id("fr")], []);
        fixture.now += 5 * SECOND;
    }
    // A failed lookup does not confirm the address.
    fixture.names(&[], 60);
    assert_eq!(fixture.resolved[&id("fr")], []);
    // All cached responses have expired, so the nodes really share an address.
    fixture.now += 10 * SECOND;
    fixture.names(&[("fr.test", &["10.0.0.1"]), ("de.test", &["10.0.0.1"])], 60);
    assert_eq!(fixture.resolved[&id("fr")], sockets(&["10.0.0.1:80"]));
    assert_eq!(fixture.resolved[&id("de")], sockets(&["10.0.0.1:80"]));
    fixture.check_all();
    assert_eq!(
        (fixture.vote("fr"), fixture.vote("de")),
        (Some(Health::Up), Some(Health::Up))
    );
}

#[test]
fn a_node_keeps_its_other_addresses_when_it_loses_one() {
    let mut fixture = Fixture::new(&catalog(tcp(), &[("fr", "fr.test:80"), ("de", "de.test:80")]));
    fixture.names(&[("fr.test", &["10.0.0.1", "fd00::3"]), ("de.test", &["10.0.0.2"])], 60);
    fixture.check_all();
    resolve_de_early(&mut fixture, "10.0.0.1");
    assert_eq!(fixture.resolved[&id("fr")], sockets(&["[fd00::3]:80"]));
    assert_eq!(fixture.vote("fr"), Some(Health::Up));
}

/// A catalog with two pools of one node each.
fn two_pools(web: &str, api: &str) -> Catalog {
    let pool = |name: &str, address: &str| {
        let mut pool = Pool::new(name.parse().unwrap());
        pool.checks = tcp().into();
        pool.nodes
            .push(Node::new(id(&format!("{name}-1")), address.parse().unwrap()));
        pool
    };
    Catalog::new(vec![pool("web", web), pool("api", api)]).unwrap()
}

#[test]
fn a_server_of_two_pools_moves_without_losing_its_address() {
    let mut fixture = Fixture::new(&two_pools("web.test:80", "api.test:80"));
    for ip in ["10.0.0.1", "10.0.0.2", "10.0.0.1"] {
        fixture.names(&[("web.test", &[ip]), ("api.test", &[ip])], 60);
        fixture.check_all();
        for node in ["web-1", "api-1"] {
            assert_eq!(fixture.resolved[&id(node)], sockets(&[&format!("{ip}:80")]));
            assert_eq!(fixture.vote(node), Some(Health::Up));
        }
        fixture.now += 60 * SECOND;
    }
}

#[test]
fn a_new_node_takes_over_an_expired_address_but_not_a_current_one() {
    for is_expired in [false, true] {
        let mut fixture = Fixture::new(&two_pools("web.test:80", "10.0.0.9:80"));
        fixture.names(&[("web.test", &["10.0.0.1"])], 60);
        fixture.check_all();
        fixture.now += if is_expired { 60 } else { 30 } * SECOND;
        fixture.names(&[], 60);
        fixture.now += 11 * SECOND;
        fixture.names(&[], 60);
        assert_eq!(
            fixture.resolved[&id("web-1")],
            sockets(&["10.0.0.1:80"]),
            "no other node has the address"
        );

        fixture
            .monitor
            .apply_catalog(&two_pools("web.test:80", "10.0.0.1:80"), |_| true, fixture.now);
        fixture.drain_outputs();
        assert_eq!(fixture.resolved[&id("web-1")].is_empty(), is_expired);
        fixture.now += 6 * SECOND;
        fixture.names(&[("web.test", &["10.0.0.2"])], 60);
        assert_eq!(fixture.resolved[&id("web-1")], sockets(&["10.0.0.2:80"]));
    }
}
