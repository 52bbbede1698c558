use evenkeel_core::model::ClusterId;
use evenkeel_core::model::bounds::DIAL_ADDRESSES_MAX;
use evenkeel_core::sys;

use super::super::events::LinkEvent;
use super::dialing::{BACKOFF_MOST, COUNTED_DIAL_TIME, OWN_ADDRESS_TIME};
use super::*;
use crate::wire::{AdvertisedAddress, SoftwareVersion};

/// A link machine with its own clock.
struct TestMachine {
    machine: LinkMachine,
    start: Instant,
    now: Instant,
}

fn hello(id: &str, incarnation: u64) -> Hello {
    // Each peer has its own address.
    let number = id.bytes().fold(0_u8, u8::wrapping_add);
    Hello {
        cluster: "prod".parse().unwrap(),
        id: id.parse().unwrap(),
        region: "eu-west".parse().unwrap(),
        incarnation,
        advertised: AdvertisedAddress::new(SocketAddr::from(([10, 0, 0, number], 7940))).unwrap(),
        cluster_id: None,
        software: SoftwareVersion::own(),
    }
}

fn address(id: &str) -> SocketAddr {
    hello(id, 1).advertised.get()
}

fn message() -> Bytes {
    Bytes::from_static(b"message")
}

impl TestMachine {
    fn new(id: &str) -> Self {
        let now = sys::now();
        Self {
            machine: LinkMachine::new(hello(id, 1), Rng::from_seed(1)),
            start: now,
            now,
        }
    }

    fn pass(&mut self, pause: Duration) {
        self.now += pause;
        self.machine.on_deadline(self.now);
    }

    fn receive_hello(&mut self, token: ConnectionToken, side: ConnectionSide, hello: Hello) {
        let remote = hello.advertised.get();
        self.machine.on_hello(
            NewConnection {
                token,
                side,
                remote,
                hello,
                is_named: true,
            },
            self.now,
        );
    }

    /// Adds a connection from a peer that dialed this one.
    fn accept(&mut self, id: &str, incarnation: u64) -> ConnectionToken {
        let token = self.machine.new_token();
        self.receive_hello(token, ConnectionSide::Accepted, hello(id, incarnation));
        token
    }

    fn send(&mut self, to: &MessageTarget) -> Option<ConnectionToken> {
        self.machine.send(to, Channel::Gossip, message(), self.now)
    }

    /// Sends a message to an unconnected address, and returns the token of the new dial.
    fn dial(&mut self, to: SocketAddr) -> ConnectionToken {
        assert_eq!(self.send(&MessageTarget::Address(to)), None);
        match self.outputs().as_slice() {
            [Output::Dial { token, address }] if *address == to => *token,
            outputs => panic!("{to} should be dialed: {outputs:?}"),
        }
    }

    fn outputs(&mut self) -> Vec<Output> {
        std::iter::from_fn(|| self.machine.poll_output()).collect()
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.machine
            .next_deadline(self.now)
            .map(|deadline| deadline.duration_since(self.start))
    }
}

fn up_event(id: &str, incarnation: u64) -> Output {
    let Hello {
        id: peer,
        region,
        advertised,
        ..
    } = hello(id, incarnation);
    Output::Notify(LinkEvent::Up {
        peer,
        incarnation,
        region,
        address: advertised.get(),
    })
}

fn lost_event(id: &str, incarnation: u64, said_goodbye: bool) -> Output {
    Output::Notify(LinkEvent::Lost {
        peer: id.parse().unwrap(),
        incarnation,
        said_goodbye,
    })
}

fn rejected_event(reason: RejectReason, address: SocketAddr, by_other: bool) -> Output {
    Output::Notify(LinkEvent::Refused {
        reason,
        address,
        by_other,
    })
}

#[test]
fn a_message_to_an_unknown_address_dials_it() {
    let mut test = TestMachine::new("ams");
    let seed: SocketAddr = "192.168.0.1:7940".parse().unwrap();
    let token = test.dial(seed);
    test.receive_hello(token, ConnectionSide::Dialed, hello("waw", 1));
    assert_eq!(test.outputs(), [Output::Accept { token }, up_event("waw", 1)]);
    assert_eq!(test.machine.next_message(token, Channel::Gossip), Ok(Some(message())));
    assert_eq!(test.machine.next_message(token, Channel::Gossip), Ok(None));
    // The address of the seed, the advertised address and the id use the same connection.
    for to in [
        MessageTarget::Address(seed),
        MessageTarget::Address(address("waw")),
        MessageTarget::Peer("waw".parse().unwrap()),
    ] {
        assert_eq!(test.send(&to), Some(token), "{to:?}");
    }
    assert_eq!(test.outputs(), []);
}

#[test]
fn a_lost_peer_is_redialed_and_one_failure_reported() {
    let mut test = TestMachine::new("ams");
    let token = test.accept("waw", 1);
    test.outputs();
    test.machine.on_connection_closed(token, CloseCause::Lost, test.now);
    let outputs = test.outputs();
    let [
        event,
        Output::Dial {
            token: first,
            address: dialed,
        },
    ] = outputs.as_slice()
    else {
        panic!("{outputs:?}")
    };
    assert_eq!((event, *dialed), (&lost_event("waw", 1, false), address("waw")));
    test.machine.on_connect_failed(*first, None, test.now);
    let failed = LinkEvent::RedialFailed {
        peer: "waw".parse().unwrap(),
        incarnation: 1,
    };
    assert_eq!(test.outputs(), [Output::Notify(failed)]);
    // Dialing continues with exponential backoff and no further events.
    let mut pauses = Vec::new();
    for _ in 0..12 {
        let pause = test.machine.next_deadline(test.now).unwrap() - test.now;
        pauses.push(pause);
        test.pass(pause);
        let outputs = test.outputs();
        let [Output::Dial { token, .. }] = outputs.as_slice() else {
            panic!("{outputs:?}")
        };
        test.machine.on_connect_failed(*token, None, test.now);
        assert_eq!(test.outputs(), []);
    }
    assert!(
        pauses[0] >= BACKOFF_FIRST / 2 && pauses[0] <= 2 * BACKOFF_FIRST,
        "{pauses:?}"
    );
    assert!(
        pauses[11] >= BACKOFF_MOST / 2 && pauses.iter().all(|pause| *pause <= BACKOFF_MOST),
        "{pauses:?}"
    );
    // Without new messages, dialing ends after a while.
    test.now += DIAL_TIME_AFTER_LOSS;
    assert_eq!(test.next_deadline(), None);
    assert_eq!(test.send(&MessageTarget::Peer("waw".parse().unwrap())), None);
    assert!(
        matches!(test.outputs().as_slice(), [Output::Dial { .. }]),
        "a new message dials the peer again"
    );
}

#[test]
fn a_peer_that_closed_its_link_is_dialed_after_a_pause() {
    let mut test = TestMachine::new("ams");
    let token = test.accept("waw", 1);
    test.send(&MessageTarget::Peer("waw".parse().unwrap()));
    test.outputs();
    test.machine.on_connection_closed(token, CloseCause::Goodbye, test.now);
    assert_eq!(test.outputs(), [lost_event("waw", 1, true)]);
    assert_eq!(test.machine.counts_mut().of(Channel::Gossip).dropped, 1);
    assert_eq!(test.next_deadline(), Some(PAUSE_AFTER_GOODBYE));
    test.pass(PAUSE_AFTER_GOODBYE);
    let outputs = test.outputs();
    let [Output::Dial { token, .. }] = outputs.as_slice() else {
        panic!("{outputs:?}")
    };
    test.machine.on_connect_failed(*token, None, test.now);
    assert_eq!(test.outputs(), [], "after a goodbye, a failed dial is not reported");
}

#[test]
fn at_most_four_addresses_are_dialed_at_once() {
    let mut test = TestMachine::new("ams");
    let seeds: Vec<SocketAddr> = (1..=6).map(|at| SocketAddr::from(([192, 168, 0, at], 7940))).collect();
    let mut tokens: Vec<ConnectionToken> = seeds[..4].iter().map(|seed| test.dial(*seed)).collect();
    for seed in &seeds[4..] {
        test.send(&MessageTarget::Address(*seed));
        assert_eq!(test.outputs(), []);
    }
    assert_eq!(
        test.next_deadline(),
        Some(COUNTED_DIAL_TIME),
        "the next dial starts when one ends, or after a second"
    );
    test.machine.on_connect_failed(tokens.remove(0), None, test.now);
    assert!(matches!(test.outputs().as_slice(), [Output::Dial { address, .. }] if *address == seeds[4]));
    test.receive_hello(tokens[0], ConnectionSide::Dialed, hello("waw", 1));
    assert!(matches!(test.outputs().last(), Some(Output::Dial { address, .. }) if *address == seeds[5]));
}

/// Dials of dead peers that are far away fail only after 5 s.
#[test]
fn silent_addresses_delay_other_dials_by_a_second() {
    let mut test = TestMachine::new("ams");
    let silent: Vec<SocketAddr> = (1..=8).map(|at| SocketAddr::from(([192, 168, 0, at], 7940))).collect();
    silent
        .iter()
        .for_each(|address| _ = test.send(&MessageTarget::Address(*address)));
    assert_eq!(test.outputs().len(), 4);
    test.pass(COUNTED_DIAL_TIME - Duration::from_millis(1));
    assert_eq!(test.outputs(), []);
    test.pass(Duration::from_millis(1));
    assert_eq!(test.outputs().len(), 4);
    test.pass(COUNTED_DIAL_TIME);
    assert_eq!(
        (test.outputs(), test.next_deadline()),
        (vec![], None),
        "every address is being dialed"
    );
    let token = test.dial(address("waw"));
    test.receive_hello(token, ConnectionSide::Dialed, hello("waw", 1));
    assert_eq!(test.outputs(), [Output::Accept { token }, up_event("waw", 1)]);
}

#[test]
fn an_invalid_hello_is_rejected_with_a_reason() {
    let changed_hello = |change: fn(&mut Hello)| {
        let mut hello = hello("waw", 1);
        change(&mut hello);
        hello
    };
    for (hello, is_named, reason) in [
        (
            changed_hello(|hello| hello.cluster = "test".parse().unwrap()),
            true,
            RejectReason::WrongCluster,
        ),
        (changed_hello(|_| {}), false, RejectReason::WrongId),
        (
            changed_hello(|hello| hello.cluster_id = Some(ClusterId([2; 16]))),
            true,
            RejectReason::OtherCluster,
        ),
        (hello("ams", 2), true, RejectReason::IdTaken),
        (hello("ams", 1), true, RejectReason::Itself),
        (hello("ams", 0), true, RejectReason::Duplicate),
    ] {
        let mut test = TestMachine::new("ams");
        test.machine.set_cluster_id(Some(ClusterId([1; 16])), test.now);
        let token = test.machine.new_token();
        let remote = hello.advertised.get();
        test.machine.on_hello(
            NewConnection {
                token,
                side: ConnectionSide::Accepted,
                remote,
                hello,
                is_named,
            },
            test.now,
        );
        let mut expected = vec![Output::Reject { token, reason }];
        // A peer that dials itself is not reported, nor is an older process with its id.
        let is_reported = !matches!(reason, RejectReason::Itself | RejectReason::Duplicate);
        expected.extend(is_reported.then(|| rejected_event(reason, remote, false)));
        assert_eq!(test.outputs(), expected);
        assert_eq!(
            test.machine.snapshot(test.now, |_, _| {}).counts.refused(reason),
            u64::from(is_reported)
        );
    }
}

#[test]
fn a_new_cluster_id_closes_the_links_to_other_clusters() {
    let mut test = TestMachine::new("ams");
    let mut accept = |id: &str, incarnation, cluster_id| {
        let token = test.machine.new_token();
        test.receive_hello(
            token,
            ConnectionSide::Accepted,
            Hello {
                cluster_id,
                ..hello(id, incarnation)
            },
        );
        token
    };
    let [own, other_cluster] = [1, 2].map(|byte| Some(ClusterId([byte; 16])));
    let (fra, new, waw) = (
        accept("fra", 1, own),
        accept("new", 1, None),
        accept("waw", 1, other_cluster),
    );
    // A second process with the id "fra" waits for the ping of the first.
    let second_fra = accept("fra", 2, other_cluster);
    test.outputs();
    test.machine.set_cluster_id(Some(ClusterId([1; 16])), test.now);
    let reason = RejectReason::OtherCluster;
    let closed = LinkEvent::Closed {
        peer: "waw".parse().unwrap(),
        incarnation: 1,
    };
    assert_eq!(
        test.outputs(),
        [
            Output::Close {
                token: waw,
                reason: Some(reason)
            },
            Output::Notify(closed),
            rejected_event(reason, address("waw"), false)
        ]
    );
    let linked = ["fra", "new", "waw"].map(|id| test.machine.connection_to(&id.parse().unwrap()));
    assert_eq!(linked, [Some(fra), Some(new), None]);
    test.machine.on_connection_closed(waw, CloseCause::Lost, test.now);
    assert_eq!(
        (test.outputs(), test.next_deadline()),
        (vec![], None),
        "the other cluster is not dialed"
    );
    test.machine.on_ping_result(fra, second_fra, false, test.now);
    assert_eq!(
        test.outputs()[0],
        Output::Reject {
            token: second_fra,
            reason
        }
    );
}

#[test]
fn a_second_process_with_the_same_id_waits_for_a_ping_of_the_first() {
    for answered in [true, false] {
        let mut test = TestMachine::new("ams");
        let old = test.accept("waw", 1);
        test.outputs();
        let newcomer = test.accept("waw", 2);
        assert_eq!(test.outputs(), [Output::Ping { old, newcomer }]);
        test.machine.on_ping_result(old, newcomer, answered, test.now);
        let expected = if answered {
            let reason = RejectReason::IdTaken;
            vec![
                Output::Reject {
                    token: newcomer,
                    reason,
                },
                rejected_event(reason, address("waw"), false),
            ]
        } else {
            let lost_event = lost_event("waw", 1, false);
            vec![
                Output::Retire { token: old },
                lost_event,
                Output::Accept { token: newcomer },
                up_event("waw", 2),
            ]
        };
        assert_eq!(test.outputs(), expected);
        assert_eq!(
            test.machine.connection_to(&"waw".parse().unwrap()),
            Some(if answered { old } else { newcomer })
        );
    }
}

#[test]
fn a_waiting_connection_is_accepted_when_the_old_one_is_lost() {
    let mut test = TestMachine::new("ams");
    let old = test.accept("waw", 1);
    let newcomer = test.accept("waw", 2);
    test.outputs();
    test.machine.on_connection_closed(old, CloseCause::Lost, test.now);
    assert!(matches!(
        test.outputs().as_slice(),
        [Output::Notify(LinkEvent::Lost { .. }), Output::Dial { .. }]
    ));
    test.machine.on_ping_result(old, newcomer, false, test.now);
    assert_eq!(test.outputs(), [Output::Accept { token: newcomer }, up_event("waw", 2)]);
}

#[test]
fn a_new_connection_of_the_same_process_replaces_the_old_one() {
    let mut test = TestMachine::new("waw");
    let old = test.accept("ams", 1);
    test.outputs();
    let new = test.accept("ams", 1);
    assert_eq!(
        test.outputs(),
        [Output::Retire { token: old }, Output::Accept { token: new }]
    );
    assert_eq!(
        test.machine.next_message(old, Channel::Gossip),
        Err(ConnectionRetiredError)
    );
    assert!(
        test.machine.peer_of_connection(old).is_some(),
        "messages in transit on the old connection are still received"
    );
    test.machine.on_connection_closed(old, CloseCause::Lost, test.now);
    assert_eq!(test.outputs(), [], "the end of a replaced connection is not reported");
}

#[test]
fn a_redundant_dial_is_accepted_and_then_retired() {
    let mut test = TestMachine::new("waw");
    let dialed = test.dial(address("ams"));
    let accepted = test.accept("ams", 1);
    assert_eq!(test.outputs(), [Output::Accept { token: accepted }, up_event("ams", 1)]);
    test.receive_hello(dialed, ConnectionSide::Dialed, hello("ams", 1));
    assert_eq!(
        test.outputs(),
        [Output::Ping {
            old: accepted,
            newcomer: dialed
        }]
    );
    test.machine.on_ping_result(accepted, dialed, true, test.now);
    assert_eq!(
        test.outputs(),
        [Output::Accept { token: dialed }, Output::Retire { token: dialed }]
    );
    assert_eq!(
        test.machine.next_message(dialed, Channel::Gossip),
        Err(ConnectionRetiredError)
    );
    assert_eq!(
        test.machine.next_message(accepted, Channel::Gossip),
        Ok(Some(message()))
    );
    assert_eq!(test.next_deadline(), None, "no dial is pending");
}

#[test]
fn a_second_address_of_a_peer_uses_its_existing_connection() {
    let mut test = TestMachine::new("waw");
    let link = test.accept("ams", 1);
    test.outputs();
    let alias: SocketAddr = "192.168.0.1:7940".parse().unwrap();
    let dialed = test.dial(alias);
    let duplicate = DialRefusal {
        reason: RejectReason::Duplicate,
        by_other: true,
        peer: Some("ams".parse().unwrap()),
    };
    test.machine.on_connect_failed(dialed, Some(duplicate), test.now);
    assert_eq!(test.outputs(), []);
    assert_eq!(
        test.machine.next_message(link, Channel::Gossip),
        Ok(Some(message())),
        "the waiting message uses the existing connection"
    );
    assert_eq!(test.send(&MessageTarget::Address(alias)), Some(link));
}

#[test]
fn a_peer_does_not_dial_its_own_address_again_soon() {
    let mut test = TestMachine::new("ams");
    assert_eq!(test.send(&MessageTarget::Address(address("ams"))), None);
    assert_eq!(test.outputs(), [], "a peer does not dial its advertised address");
    let alias: SocketAddr = "127.0.0.1:7940".parse().unwrap();
    let dialed = test.dial(alias);
    let itself = DialRefusal {
        reason: RejectReason::Itself,
        by_other: true,
        peer: Some("ams".parse().unwrap()),
    };
    test.machine.on_connect_failed(dialed, Some(itself), test.now);
    test.pass(Duration::from_secs(10));
    assert_eq!(test.send(&MessageTarget::Address(alias)), None);
    assert_eq!(test.outputs(), []);
    assert_eq!(
        *test.machine.counts_mut(),
        LinkCounts {
            dials: 1,
            ..LinkCounts::default()
        }
    );
}

/// The address of a load balancer, or one that moves between machines, is a valid seed.
#[test]
fn an_address_that_led_to_this_peer_itself_can_lead_to_another_one_later() {
    let mut test = TestMachine::new("ams");
    let shared: SocketAddr = "192.168.0.1:7940".parse().unwrap();
    let dialed = test.dial(shared);
    let itself = DialRefusal {
        reason: RejectReason::Itself,
        by_other: true,
        peer: Some("ams".parse().unwrap()),
    };
    test.machine.on_connect_failed(dialed, Some(itself), test.now);
    test.pass(OWN_ADDRESS_TIME - Duration::from_millis(1));
    assert_eq!(
        (test.send(&MessageTarget::Address(shared)), test.outputs()),
        (None, vec![])
    );
    test.pass(Duration::from_millis(1));
    let dialed = test.dial(shared);
    test.receive_hello(dialed, ConnectionSide::Dialed, hello("waw", 1));
    assert_eq!(test.send(&MessageTarget::Address(shared)), Some(dialed));
    test.pass(OWN_ADDRESS_TIME);
    assert_eq!(test.send(&MessageTarget::Address(address("ams"))), None);
    assert_eq!(
        test.machine.counts_mut().dials,
        2,
        "a peer never dials its advertised address"
    );
}

#[test]
fn a_full_table_evicts_the_peer_that_was_lost_first() {
    let mut test = TestMachine::new("ams");
    let tokens: Vec<ConnectionToken> = (0..PEERS_MAX).map(|at| test.accept(&format!("peer-{at}"), 1)).collect();
    test.outputs();
    let token = test.accept("late", 1);
    assert_eq!(
        test.outputs()[0],
        Output::Reject {
            token,
            reason: RejectReason::Full
        }
    );
    for at in [7, 3] {
        test.now += Duration::from_secs(1);
        test.machine
            .on_connection_closed(tokens[at], CloseCause::Goodbye, test.now);
    }
    test.outputs();
    let token = test.accept("late", 1);
    assert!(test.outputs().contains(&Output::Accept { token }));
    let links = test.machine.snapshot(test.now, |_, _| {});
    assert_eq!(links.peers.len(), PEERS_MAX);
    assert!(links.peers.iter().all(|peer| peer.id.as_str() != "peer-7"));
    assert!(links.peers.iter().any(|peer| peer.id.as_str() == "peer-3"));
}

#[test]
fn unused_addresses_are_replaced_by_new_ones() {
    let mut test = TestMachine::new("ams");
    for at in 0..2 * DIAL_ADDRESSES_MAX {
        let [high, low] = u16::try_from(at).unwrap().to_be_bytes();
        test.send(&MessageTarget::Address(SocketAddr::from(([172, 16, high, low], 7940))));
    }
    assert_eq!(test.machine.targets.len(), DIAL_ADDRESSES_MAX);
    assert_eq!(
        test.machine.counts_mut().of(Channel::Gossip).dropped,
        DIAL_ADDRESSES_MAX as u64
    );
    test.outputs();
    test.now += DIAL_TIME_AFTER_MESSAGE;
    test.send(&MessageTarget::Address("172.31.0.1:7940".parse().unwrap()));
    assert_eq!(test.machine.targets.len(), DIAL_ADDRESSES_MAX);
    assert!(test.machine.targets.contains_key(&"172.31.0.1:7940".parse().unwrap()));
}

#[test]
fn a_late_rejection_is_reported_and_redialed_after_a_pause() {
    let mut test = TestMachine::new("ams");
    let token = test.accept("waw", 1);
    test.outputs();
    test.machine
        .on_connection_closed(token, CloseCause::Refused(RejectReason::IdTaken), test.now);
    assert_eq!(
        test.outputs(),
        [
            lost_event("waw", 1, false),
            rejected_event(RejectReason::IdTaken, address("waw"), true)
        ]
    );
    assert_eq!(test.next_deadline(), Some(BACKOFF_FIRST));
}

#[test]
fn the_snapshot_has_the_last_packet_and_the_refusal_of_the_last_dial() {
    let mut test = TestMachine::new("ams");
    let shown = |test: &TestMachine| {
        let link = test.machine.snapshot(test.now, |_, _| ()).peers.remove(0);
        (link.heard_at, link.dial_refusal)
    };
    let token = test.accept("fra", 1);
    test.pass(Duration::from_secs(3));
    assert_eq!(shown(&test), (Some(test.start), None));
    test.machine.record_heard(token, test.now);
    assert_eq!(shown(&test), (Some(test.now), None));

    test.machine.on_connection_closed(token, CloseCause::Lost, test.now);
    let Some(Output::Dial { token, .. }) = test.outputs().pop() else {
        panic!("a lost peer is dialed")
    };
    let refusal = DialRefusal {
        reason: RejectReason::WrongKey,
        by_other: true,
        peer: None,
    };
    test.machine.on_connect_failed(token, Some(refusal), test.now);
    assert_eq!(shown(&test), (None, Some(RejectReason::WrongKey)));
}

#[test]
fn the_gate_keeps_out_possible_founders_or_all_peers() {
    let mut test = TestMachine::new("ams");
    let is_linked = |test: &TestMachine, id: &str| test.machine.connection_to(&id.parse().unwrap()).is_some();
    let gate = LinkGate::NeedsClusterId {
        peers: ["fra".parse().unwrap()].into(),
        addresses: [address("waw")].into(),
    };
    test.machine.set_gate(gate, test.now);
    for (id, is_admitted) in [("fra", false), ("waw", false), ("replica", true)] {
        test.accept(id, 1);
        assert_eq!(is_linked(&test, id), is_admitted, "{id}");
    }

    let token = test.machine.new_token();
    let with_cluster = Hello {
        cluster_id: Some(ClusterId([4; 16])),
        ..hello("fra", 1)
    };
    test.receive_hello(token, ConnectionSide::Accepted, with_cluster);
    assert!(is_linked(&test, "fra"));

    test.machine.set_gate(LinkGate::Closed, test.now);
    test.accept("replica", 2);
    let links = test.machine.snapshot(test.now, |_, _| ());
    assert!(links.peers.is_empty() && links.refusals.is_empty(), "{links:?}");
}

#[test]
fn peers_before_version_0_3_are_rejected() {
    for (version, is_rejected) in [("0.1.0", true), ("0.2.0", true), ("0.3.0", false), ("0.10.0", false)] {
        let mut test = TestMachine::new("ams-1");
        let token = test.machine.new_token();
        let hello = Hello {
            software: format!("evenkeel {version}").parse().unwrap(),
            ..hello("waw-1", 1)
        };

        test.receive_hello(token, ConnectionSide::Accepted, hello);

        let reason = RejectReason::Version;
        let expected = if is_rejected {
            Output::Reject { token, reason }
        } else {
            Output::Accept { token }
        };
        assert_eq!(test.outputs()[0], expected, "{version}");
    }
}
