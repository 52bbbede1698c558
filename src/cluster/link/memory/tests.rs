use super::super::test_suite::{Peer, TestNetwork, pair, tests_of};
use super::super::{CallError, LinkEvent, LinkState, PeerCall, PeerRequest};
use super::*;
use crate::wire::{Kind, Query, QueryResponse, WireError};

struct Simulation(SimulatedNetwork);

impl Simulation {
    fn new() -> Self {
        Self(SimulatedNetwork::new(7))
    }
}

impl TestNetwork for Simulation {
    fn start(&self, id: &str, incarnation: u64, address: Option<SocketAddr>) -> Peer {
        let own = PeerIdentity {
            cluster: "prod".parse().unwrap(),
            id: id.parse().unwrap(),
            region: "eu-west".parse().unwrap(),
            incarnation,
        };
        let (link, inboxes) = self.0.start_peer(&own, LinkTiming::LAN, address);
        let address = link.address();
        Peer::new(id, address, Arc::new(link), inboxes)
    }

    fn kill(&self, peer: Peer) -> SocketAddr {
        self.0.kill(peer.address);
        peer.address
    }

    fn loss_limit(&self) -> Option<Duration> {
        Some(LinkTiming::LAN.idle + LinkTiming::LAN.keep_alive)
    }
}

tests_of! { tokio::test(start_paused = true), Simulation::new() }

struct TextRequest;

impl PeerCall for TextRequest {
    type Response = String;

    fn query(&self) -> serde_json::Result<Query> {
        Ok(Query::Report)
    }
}

#[tokio::test(start_paused = true)]
async fn a_typed_request_returns_the_response_or_the_cause() {
    let (ams, mut waw) = pair(&Simulation::new()).await;
    let limit = Duration::from_secs(1);
    let text = |length| "x".repeat(length);
    let json = |length| QueryResponse::Outcome(serde_json::to_vec(&text(length)).unwrap());
    let unexpected = CallError::Response(WireError::KindUnexpected(Kind::QueryAnswer));
    for (response, result) in [
        (json(5), Ok(text(5))),
        (json(100_000), Ok(text(100_000))),
        (QueryResponse::Bytes(None), Err(unexpected)),
    ] {
        let (called, ()) = tokio::join!(ams.link.call(&waw.id, &TextRequest, limit), async {
            let PeerRequest { bytes, reply, .. } = waw.inboxes.query.recv().await.unwrap();
            assert_eq!(Query::decode(&bytes), Ok(Query::Report));
            reply.send(response.encode().unwrap().into());
        });
        assert_eq!(called, result);
    }
    let unlinked = ams
        .link
        .call(&"lon".parse().unwrap(), &TextRequest, limit)
        .await
        .unwrap_err();
    assert!(unlinked.had_no_effect(), "{unlinked:?}");
}

/// Runs a scenario with lost packets and a paused peer. Returns the trace of the network and all events.
async fn run_scenario(seed: u64) -> (u64, Vec<LinkEvent>) {
    let simulation = Simulation(SimulatedNetwork::new(seed));
    simulation.0.set_default_path(NetworkPath {
        delay: Duration::from_millis(3),
        loss: 0.2,
    });
    let mut peers: Vec<Peer> = ["ams", "fra", "waw", "lon"]
        .into_iter()
        .map(|id| simulation.start(id, 1, None))
        .collect();
    for from in &peers {
        for to in &peers {
            from.send_greeting(to);
        }
    }
    for round in 0..200_u8 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let (from, to) = (&peers[usize::from(round) % 4], &peers[usize::from(round / 4) % 4]);
        from.link.send(
            MessageTarget::Address(to.address),
            Channel::Gossip,
            Bytes::from(vec![round; 100]),
        );
        match round {
            60 => simulation.0.pause(peers[1].address),
            150 => simulation.0.resume(peers[1].address),
            _ => {}
        }
    }
    let mut events = Vec::new();
    for peer in &mut peers {
        while let Some(event) = peer.events.try_next() {
            events.push(event);
        }
    }
    (simulation.0.trace_hash(), events)
}

#[tokio::test(start_paused = true)]
async fn a_simulation_is_reproducible_from_its_seed() {
    let first = run_scenario(1).await;
    assert!(
        first.1.iter().any(|event| matches!(event, LinkEvent::Lost { .. })),
        "{:?}",
        first.1
    );
    assert_eq!(run_scenario(1).await, first);
    assert_ne!(run_scenario(2).await.0, first.0);
}

#[tokio::test(start_paused = true)]
async fn lost_packets_are_retransmitted() {
    let simulation = Simulation::new();
    let (ams, mut waw) = pair(&simulation).await;
    simulation.0.set_default_path(NetworkPath {
        delay: Duration::from_millis(1),
        loss: 0.3,
    });
    for at in 0..100_u8 {
        ams.link.send(
            MessageTarget::Peer(waw.id.clone()),
            Channel::Election,
            Bytes::from(vec![at]),
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let counts = || *ams.link.known().counts.of(Channel::Election);
    // Wait in virtual time until each message was sent or has expired.
    while counts().sent + counts().late < 100 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // A message counts as sent before its packet, which may be lost and sent again, has arrived.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut received: Vec<u8> = std::iter::from_fn(|| waw.inboxes.election.try_recv().ok())
        .map(|m| m.bytes[0])
        .collect();
    received.sort_unstable();
    let counts = counts();
    assert_eq!(counts.sent, received.len() as u64);
    assert_eq!(counts.sent + counts.late, 100);
    assert!(
        received.len() > 90,
        "the timeout of the channel allows five attempts: {}",
        received.len()
    );
    received.dedup();
    assert_eq!(received.len() as u64, counts.sent, "no message arrives twice");
}

#[tokio::test(start_paused = true)]
async fn only_an_outage_beyond_the_idle_timeout_loses_the_link() {
    let simulation = Simulation::new();
    let (mut ams, mut waw) = pair(&simulation).await;
    let cut = |is_cut: bool| {
        for (from, to) in [(ams.address, waw.address), (waw.address, ams.address)] {
            if is_cut {
                simulation.0.cut(from, to);
            } else {
                simulation.0.heal(from, to);
            }
        }
    };
    cut(true);
    tokio::time::sleep(LinkTiming::LAN.idle / 3).await;
    cut(false);
    tokio::time::sleep(LinkTiming::LAN.idle * 2).await;
    assert_eq!((ams.events.try_next(), waw.events.try_next()), (None, None));
    cut(true);
    let before = sys::now();
    assert_eq!(ams.expect_lost("waw").await, (1, false));
    assert_eq!(waw.expect_lost("ams").await, (1, false));
    assert!(sys::now() - before <= simulation.loss_limit().unwrap());
    // The dial fails because the network is still cut.
    assert!(matches!(ams.next().await, LinkEvent::RedialFailed { .. }));
    for (from, to) in [(ams.address, waw.address), (waw.address, ams.address)] {
        simulation.0.heal(from, to);
    }
    while !matches!(ams.next().await, LinkEvent::Up { .. }) {}
}

#[tokio::test(start_paused = true)]
async fn an_outage_in_one_direction_loses_the_link_on_both_sides() {
    let simulation = Simulation::new();
    let (mut ams, mut waw) = pair(&simulation).await;
    simulation.0.cut(ams.address, waw.address);
    assert_eq!(waw.expect_lost("ams").await, (1, false));
    assert_eq!(ams.expect_lost("waw").await, (1, false));
    assert_eq!(ams.link.known().peers[0].state, LinkState::Dialing);
}

#[tokio::test(start_paused = true)]
async fn a_paused_peer_is_lost_and_reconnects() {
    let simulation = Simulation::new();
    let (mut ams, mut waw) = pair(&simulation).await;
    simulation.0.pause(waw.address);
    assert_eq!(ams.expect_lost("waw").await, (1, false));
    assert_eq!(waw.events.try_next(), None, "the paused peer has not noticed the loss");
    simulation.0.resume(waw.address);
    while !matches!(ams.next().await, LinkEvent::Up { .. }) {}
    // A new connection replaced the old one before the resumed peer noticed the loss.
    ams.link.send(
        MessageTarget::Peer(waw.id.clone()),
        Channel::Hint,
        Bytes::from_static(b"back"),
    );
    assert_eq!(waw.next_message(Channel::Hint).await.bytes, "back");
    assert_eq!(waw.events.try_next(), None);
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_dead_peer_are_not_counted_for_its_successor() {
    let simulation = Simulation::new();
    let (sender, receiver) = pair(&simulation).await;
    simulation.0.set_default_path(NetworkPath {
        loss: 1.0,
        ..NetworkPath::default()
    });
    sender.link.send(
        MessageTarget::Address(receiver.address),
        Channel::Gossip,
        Bytes::from_static(b"lost"),
    );
    tokio::time::sleep(Duration::from_millis(50)).await;
    let address = simulation.kill(sender);
    let successor = simulation.start("ams", 2, Some(address));
    tokio::time::sleep(Channel::Gossip.timeout() * 2).await;
    let gossip = successor.link.known().counts.channels[Channel::Gossip as usize];
    assert_eq!((gossip.sent, gossip.late), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn the_timers_of_a_dead_peer_close_no_link_of_its_successor() {
    let simulation = Simulation::new();
    let dial = |from: &Peer, to: &Peer| {
        from.link
            .send(MessageTarget::Address(to.address), Channel::Hint, Bytes::new());
    };
    let (ams, waw) = (simulation.start("ams", 1, None), simulation.start("waw", 1, None));
    // One of the two connections is retired, and closed a second later.
    dial(&ams, &waw);
    dial(&waw, &ams);
    tokio::time::sleep(Duration::from_millis(100)).await;
    let mut successor = simulation.start("waw", 2, Some(simulation.kill(waw)));
    dial(&ams, &successor);
    assert!(matches!(successor.next().await, LinkEvent::Up { .. }));
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(successor.events.try_next(), None);
}
