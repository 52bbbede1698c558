//! Tests that every implementation of a link must pass. Each one provides a [`TestNetwork`] that starts and kills
//! peers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::model::bounds::{PATIENT_QUESTIONS_PER_PEER_MAX, QUESTIONS_PER_PEER_MAX};
use evenkeel_core::model::{ClusterId, PeerId};
use evenkeel_core::sys;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Channel, Inboxes, Link, LinkEvent, LinkEvents, LinkState, MessageTarget, PeerRequestError};
use crate::wire::RejectReason;

/// Timeout for every step, which only a failure reaches.
const PATIENCE: Duration = Duration::from_secs(20);

/// A peer under test.
pub(super) struct Peer {
    pub(super) id: PeerId,
    pub(super) link: Arc<dyn Link>,
    pub(super) inboxes: Inboxes,
    pub(super) address: SocketAddr,
    pub(super) events: LinkEvents,
}

/// Starts and kills peers of one implementation.
pub(super) trait TestNetwork {
    /// Starts a peer at the given address or at a free one.
    fn start(&self, id: &str, incarnation: u64, address: Option<SocketAddr>) -> Peer;

    /// Kills a peer without closing its links.
    fn kill(&self, peer: Peer) -> SocketAddr;

    /// Returns the maximum time until a killed peer is lost: the idle timeout and one keep-alive. It is `None`
    /// if the test runs in real time on a machine that may be busy.
    fn loss_limit(&self) -> Option<Duration>;
}

impl Peer {
    pub(super) fn new(id: &str, address: SocketAddr, link: Arc<dyn Link>, inboxes: Inboxes) -> Self {
        let events = link.events();
        Self {
            id: id.parse().unwrap(),
            link,
            inboxes,
            address,
            events,
        }
    }

    /// Sends a message to the address of another peer, which dials it.
    pub(super) fn send_greeting(&self, other: &Self) {
        self.link.send(
            MessageTarget::Address(other.address),
            Channel::Gossip,
            Bytes::from_static(b"greeting"),
        );
    }

    pub(super) async fn next(&mut self) -> LinkEvent {
        let links = || self.link.known();
        match timeout(PATIENCE, self.events.next()).await {
            Ok(event) => event,
            Err(_) => panic!("{} received no event in time: {:#?}", self.id, links()),
        }
    }

    /// Checks that the next event is the link to this peer, and returns its incarnation.
    pub(super) async fn expect_up(&mut self, id: &str) -> u64 {
        match self.next().await {
            LinkEvent::Up { peer, incarnation, .. } if peer.as_str() == id => incarnation,
            event => panic!("{} expected a link to {id}, but received {event:?}", self.id),
        }
    }

    /// Checks that the next event is the loss of this peer. Returns its incarnation, and whether it closed the link.
    pub(super) async fn expect_lost(&mut self, id: &str) -> (u64, bool) {
        match self.next().await {
            LinkEvent::Lost {
                peer,
                incarnation,
                said_goodbye,
            } if peer.as_str() == id => (incarnation, said_goodbye),
            event => panic!("{} expected to lose {id}, but received {event:?}", self.id),
        }
    }

    /// Waits for the next message on a one-way channel.
    pub(super) async fn next_message(&mut self, channel: Channel) -> super::ReceivedMessage {
        let inbox = match channel {
            Channel::Gossip => &mut self.inboxes.gossip,
            Channel::Hint => &mut self.inboxes.hint,
            Channel::Election => &mut self.inboxes.election,
            Channel::Catalog => &mut self.inboxes.catalog,
            Channel::Speed => &mut self.inboxes.speed,
            Channel::Pace => &mut self.inboxes.pace,
            Channel::Query => panic!("requests have their own inbox"),
        };
        let received = timeout(PATIENCE, inbox.recv()).await;
        received
            .unwrap_or_else(|_| panic!("no message on {channel:?} in time: {:#?}", self.link.known()))
            .unwrap()
    }
}

/// Starts and links two peers, whose inboxes are empty.
pub(super) async fn pair(network: &impl TestNetwork) -> (Peer, Peer) {
    let (mut ams, mut waw) = (network.start("ams", 1, None), network.start("waw", 1, None));
    link(&mut ams, &mut waw).await;
    (ams, waw)
}

/// Links two peers. The first one dials.
pub(super) async fn link(dials: &mut Peer, accepts: &mut Peer) {
    dials.send_greeting(accepts);
    let (dialing_id, other_id) = (dials.id.to_string(), accepts.id.to_string());
    dials.expect_up(&other_id).await;
    accepts.expect_up(&dialing_id).await;
    assert_eq!(accepts.next_message(Channel::Gossip).await.from, dials.id);
}

pub(super) async fn a_message_arrives_once_with_its_channel_and_sender(network: &impl TestNetwork) {
    let (mut ams, mut waw) = pair(network).await;
    for round in 0..20_u8 {
        for channel in Channel::ONE_WAY {
            let bytes = Bytes::from(vec![round; 1 + usize::from(round) * 100]);
            ams.link
                .send(MessageTarget::Peer(waw.id.clone()), channel, bytes.clone());
            let received_message = waw.next_message(channel).await;
            assert_eq!(
                (
                    &received_message.from,
                    received_message.address,
                    received_message.channel
                ),
                (&ams.id, ams.address, channel)
            );
            assert_eq!(received_message.bytes, bytes);
        }
        // The same link carries messages in the other direction.
        waw.link.send(
            MessageTarget::Address(ams.address),
            Channel::Gossip,
            Bytes::from(vec![round]),
        );
        assert_eq!(ams.next_message(Channel::Gossip).await.bytes, [round][..]);
    }
    for channel in Channel::ONE_WAY {
        let (sent, received) = (
            *ams.link.known().counts.of(channel),
            *waw.link.known().counts.of(channel),
        );
        let greeting = u64::from(channel == Channel::Gossip);
        assert_eq!(
            (sent.sent, received.received, received.untaken),
            (20 + greeting, 20 + greeting, 0),
            "{channel:?}"
        );
        assert_eq!(sent.bytes_sent, received.bytes_received);
    }
    assert!(waw.inboxes.gossip.try_recv().is_err(), "no message arrives twice");
}

pub(super) async fn a_burst_of_messages_arrives_without_duplicates(network: &impl TestNetwork) {
    let (ams, mut waw) = pair(network).await;
    let mut received = BTreeMap::new();
    for at in 0..16_u8 {
        ams.link.send(
            MessageTarget::Peer(waw.id.clone()),
            Channel::Election,
            Bytes::from(vec![at; 2_000]),
        );
    }
    for _ in 0..16 {
        *received
            .entry(waw.next_message(Channel::Election).await.bytes[0])
            .or_insert(0) += 1;
    }
    assert_eq!(received, (0..16).map(|at| (at, 1)).collect());
}

pub(super) async fn oversized_messages_are_dropped_and_counted(network: &impl TestNetwork) {
    let (ams, mut waw) = pair(network).await;
    for channel in Channel::ONE_WAY {
        let longest = Bytes::from(vec![7; channel.bytes_max()]);
        let longer = Bytes::from(vec![7; channel.bytes_max() + 1]);
        ams.link.send(MessageTarget::Peer(waw.id.clone()), channel, longer);
        ams.link
            .send(MessageTarget::Peer(waw.id.clone()), channel, longest.clone());
        assert_eq!(
            waw.next_message(channel).await.bytes.len(),
            longest.len(),
            "{channel:?}"
        );
        assert_eq!(ams.link.known().counts.of(channel).oversized, 1);
    }
    let request = Bytes::from(vec![7; Channel::Query.bytes_max() + 1]);
    assert_eq!(
        ams.link.ask(waw.id.clone(), request, PATIENCE).await,
        Err(PeerRequestError::TooLong)
    );
}

pub(super) async fn a_closed_link_is_reported_at_once(network: &impl TestNetwork) {
    let (mut ams, mut waw) = pair(network).await;
    let before = sys::now();
    waw.link.close().await;
    assert_eq!(ams.expect_lost("waw").await, (1, true));
    let elapsed = sys::now() - before;
    assert!(
        network.loss_limit().is_none_or(|limit| elapsed < limit / 2),
        "{elapsed:?}"
    );
    assert_eq!(ams.link.known().peers[0].state, LinkState::Lost);
    assert_eq!(ams.link.known().counts.losses, 0);
    waw.send_greeting(&ams);
    assert_eq!(waw.events.try_next(), None);
    assert_eq!(waw.link.known().counts.dials, 0);
}

pub(super) async fn a_killed_peer_is_lost_within_the_idle_timeout(network: &impl TestNetwork) {
    let (mut ams, waw) = pair(network).await;
    let before = sys::now();
    network.kill(waw);
    assert_eq!(ams.expect_lost("waw").await, (1, false));
    let elapsed = sys::now() - before;
    assert!(
        network
            .loss_limit()
            .is_none_or(|limit| elapsed < limit + Duration::from_millis(500)),
        "{elapsed:?}"
    );
    assert_eq!(
        ams.next().await,
        LinkEvent::RedialFailed {
            peer: "waw".parse().unwrap(),
            incarnation: 1
        }
    );
    assert_eq!(ams.link.known().counts.losses, 1);
}

pub(super) async fn a_restarted_peer_is_linked_with_its_new_incarnation(network: &impl TestNetwork) {
    let (mut ams, waw) = pair(network).await;
    let address = network.kill(waw);
    let mut waw = network.start("waw", 2, Some(address));
    assert_eq!(ams.expect_lost("waw").await, (1, false));
    // The first dial after the loss may fail because the port is still closed.
    let incarnation = loop {
        match ams.next().await {
            LinkEvent::Up { incarnation, .. } => break incarnation,
            LinkEvent::RedialFailed { .. } => {}
            event => panic!("{event:?}"),
        }
    };
    assert_eq!(incarnation, 2);
    waw.expect_up("ams").await;
    ams.link.send(
        MessageTarget::Peer(waw.id.clone()),
        Channel::Hint,
        Bytes::from_static(b"again"),
    );
    assert_eq!(waw.next_message(Channel::Hint).await.bytes, "again");
}

pub(super) async fn an_address_is_dialed_until_a_peer_responds(network: &impl TestNetwork) {
    let mut ams = network.start("ams", 1, None);
    let waw = network.start("waw", 1, None);
    let address = network.kill(waw);
    ams.link.send(
        MessageTarget::Address(address),
        Channel::Gossip,
        Bytes::from_static(b"anybody?"),
    );
    let failed = async {
        while ams.link.known().counts.dials_failed == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, failed)
        .await
        .expect("the dial of a closed port fails in time");
    assert_eq!(ams.link.known().counts.of(Channel::Gossip).dropped, 1);
    let mut waw = network.start("waw", 2, Some(address));
    assert_eq!(ams.expect_up("waw").await, 2);
    assert_eq!(waw.expect_up("ams").await, 1);
}

pub(super) async fn a_second_peer_with_the_same_id_is_rejected(network: &impl TestNetwork) {
    let (mut ams, mut waw) = pair(network).await;
    let mut duplicate = network.start("waw", 2, None);
    duplicate.send_greeting(&ams);
    let rejected = |address, by_other| LinkEvent::Refused {
        reason: RejectReason::IdTaken,
        address,
        by_other,
    };
    assert_eq!(duplicate.next().await, rejected(ams.address, true));
    assert!(matches!(
        ams.next().await,
        LinkEvent::Refused {
            reason: RejectReason::IdTaken,
            by_other: false,
            ..
        }
    ));
    let links = ams.link.known();
    assert_eq!(
        (links.peers.len(), links.peers[0].state, links.peers[0].incarnation),
        (1, LinkState::Up, 1)
    );
    assert!(links.counts.refused(RejectReason::IdTaken) >= 1);
    assert!(duplicate.link.known().counts.refused(RejectReason::IdTaken) >= 1);
    ams.link.send(
        MessageTarget::Peer(waw.id.clone()),
        Channel::Hint,
        Bytes::from_static(b"for the first"),
    );
    assert_eq!(waw.next_message(Channel::Hint).await.bytes, "for the first");
}

pub(super) async fn a_message_to_an_unknown_peer_is_dropped_and_counted(network: &impl TestNetwork) {
    let ams = network.start("ams", 1, None);
    ams.link.send(
        MessageTarget::Peer("nobody".parse().unwrap()),
        Channel::Hint,
        Bytes::from_static(b"hello?"),
    );
    assert_eq!(ams.link.known().counts.of(Channel::Hint).dropped, 1);
    assert_eq!(ams.link.known().counts.dials, 0);
}

pub(super) async fn a_request_returns_a_response_or_an_error(network: &impl TestNetwork) {
    let (ams, mut waw) = pair(network).await;
    let ask = |limit_ms| {
        ams.link.ask(
            waw.id.clone(),
            Bytes::from_static(b"how"),
            Duration::from_millis(limit_ms),
        )
    };

    let (response, ()) = tokio::join!(ask(10_000), async {
        let request = waw.inboxes.query.recv().await.unwrap();
        assert_eq!((request.from.as_str(), &request.bytes[..]), ("ams", &b"how"[..]));
        request.reply.send(Bytes::from_static(b"so"));
    });
    assert_eq!(response, Ok(Bytes::from_static(b"so")));

    assert_eq!(ask(50).await, Err(PeerRequestError::TimedOut));
    let expired = waw.inboxes.query.recv().await.unwrap();
    expired.reply.send(Bytes::from_static(b"too late"));

    let (response, ()) = tokio::join!(ask(10_000), async {
        drop(waw.inboxes.query.recv().await.unwrap());
    });
    assert_eq!(
        response,
        Err(PeerRequestError::NotTaken),
        "the sender is notified of a dropped request"
    );

    waw.inboxes.query.close();
    assert_eq!(ask(10_000).await, Err(PeerRequestError::NotTaken));
    assert_eq!(waw.link.known().counts.of(Channel::Query).untaken, 1);

    let unknown_peer = ams.link.ask("nobody".parse().unwrap(), Bytes::new(), PATIENCE).await;
    assert_eq!(unknown_peer, Err(PeerRequestError::NotLinked));
}

pub(super) async fn immediate_requests_do_not_wait_for_slow_ones(network: &impl TestNetwork) {
    let (ams, mut waw) = pair(network).await;
    let mut waiting = JoinSet::new();
    for _ in 0..2 * QUESTIONS_PER_PEER_MAX {
        let (link, to) = (Arc::clone(&ams.link), waw.id.clone());
        waiting.spawn(async move { link.ask(to, Bytes::from_static(b"once all agree"), PATIENCE).await });
    }
    let mut pending = Vec::new();
    while pending.len() < PATIENT_QUESTIONS_PER_PEER_MAX {
        pending.push(waw.inboxes.query.recv().await.unwrap());
    }
    let immediate = ams
        .link
        .ask_at_once(waw.id.clone(), Bytes::from_static(b"what all agree on"), PATIENCE);
    let (response, ()) = tokio::join!(immediate, async {
        loop {
            let request = waw.inboxes.query.recv().await.unwrap();
            if request.bytes == "what all agree on" {
                return request.reply.send(Bytes::from_static(b"this"));
            }
            pending.push(request);
        }
    });
    assert_eq!(response, Ok(Bytes::from_static(b"this")));
    // The waiting requests get their responses one after the other.
    let respond_to_all = async {
        for request in pending.drain(..) {
            request.reply.send(Bytes::from_static(b"done"));
        }
        while let Some(request) = waw.inboxes.query.recv().await {
            request.reply.send(Bytes::from_static(b"done"));
        }
    };
    let all_responses = async {
        while let Some(response) = waiting.join_next().await {
            assert_eq!(response.unwrap(), Ok(Bytes::from_static(b"done")));
        }
    };
    tokio::select! {
        () = all_responses => {}
        () = respond_to_all => panic!("the link was lost"),
    }
}

pub(super) async fn a_request_fails_when_the_link_is_lost(network: &impl TestNetwork) {
    let (ams, waw) = pair(network).await;
    let pending = ams.link.ask(waw.id.clone(), Bytes::from_static(b"how"), PATIENCE);
    let (response, _) = tokio::join!(pending, async {
        let mut waw = waw;
        let request = waw.inboxes.query.recv().await.unwrap();
        (network.kill(waw), request)
    });
    assert_eq!(response, Err(PeerRequestError::Lost));
}

pub(super) async fn simultaneous_dials_result_in_one_link(network: &impl TestNetwork) {
    // Several pairs are used because the order of events varies.
    let mut pairs: Vec<(Peer, Peer)> = (0..5)
        .map(|_| (network.start("ams", 1, None), network.start("waw", 1, None)))
        .collect();
    for (ams, waw) in &pairs {
        ams.send_greeting(waw);
        waw.send_greeting(ams);
    }
    for (ams, waw) in &mut pairs {
        ams.expect_up("waw").await;
        waw.expect_up("ams").await;
        assert_eq!(waw.next_message(Channel::Gossip).await.from, ams.id);
        assert_eq!(ams.next_message(Channel::Gossip).await.from, waw.id);
    }
    // Wait until the redundant connections are closed, which must cause no events.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    for (ams, waw) in &mut pairs {
        ams.link.send(
            MessageTarget::Peer(waw.id.clone()),
            Channel::Hint,
            Bytes::from_static(b"still there"),
        );
        assert_eq!(waw.next_message(Channel::Hint).await.bytes, "still there");
        for peer in [ams, waw] {
            assert_eq!(peer.events.try_next(), None, "the link was never lost");
            assert_eq!(peer.link.known().counts.losses, 0);
            assert_eq!(peer.link.known().counts.refusals, [0; RejectReason::ALL.len()]);
        }
    }
}

pub(super) async fn a_peer_may_be_one_of_its_own_seeds(network: &impl TestNetwork) {
    let (mut ams, waw) = (network.start("ams", 1, None), network.start("waw", 1, None));
    ams.link.send(
        MessageTarget::Address(ams.address),
        Channel::Gossip,
        Bytes::from_static(b"me"),
    );
    ams.send_greeting(&waw);
    ams.expect_up("waw").await;
    let links = ams.link.known();
    assert_eq!(links.counts.of(Channel::Gossip).dropped, 0);
    assert_eq!(links.peers.len(), 1);
    assert!(links.refusals.is_empty(), "{:?}", links.refusals);
}

pub(super) async fn a_forgotten_peer_is_unknown_until_it_reconnects(network: &impl TestNetwork) {
    let (mut ams, mut waw) = pair(network).await;
    ams.link.forget(&waw.id);
    assert!(ams.link.known().peers.is_empty());
    assert_eq!(
        ams.next().await,
        LinkEvent::Closed {
            peer: waw.id.clone(),
            incarnation: 1
        }
    );
    assert_eq!(waw.expect_lost("ams").await, (1, true));
    waw.send_greeting(&ams);
    waw.expect_up("ams").await;
    assert_eq!(ams.expect_up("waw").await, 1);
}

pub(super) async fn a_peer_with_another_cluster_id_is_rejected(network: &impl TestNetwork) {
    let (mut ams, mut waw) = (network.start("ams", 1, None), network.start("waw", 1, None));
    ams.link.set_cluster_id(Some(ClusterId([1; 16])));
    waw.link.set_cluster_id(Some(ClusterId([2; 16])));
    ams.send_greeting(&waw);
    for peer in [&mut ams, &mut waw] {
        assert!(matches!(
            peer.next().await,
            LinkEvent::Refused {
                reason: RejectReason::OtherCluster,
                ..
            }
        ));
    }
    // Both accept a peer without a cluster id.
    let mut new = network.start("new", 1, None);
    new.send_greeting(&ams);
    new.expect_up("ams").await;
    new.send_greeting(&waw);
    new.expect_up("waw").await;
}

pub(super) async fn a_peer_that_learns_its_cluster_id_leaves_other_clusters(network: &impl TestNetwork) {
    let (mut ams, mut waw, mut new) = (
        network.start("ams", 1, None),
        network.start("waw", 1, None),
        network.start("new", 1, None),
    );
    ams.link.set_cluster_id(Some(ClusterId([1; 16])));
    waw.link.set_cluster_id(Some(ClusterId([2; 16])));
    link(&mut new, &mut ams).await;
    link(&mut new, &mut waw).await;
    new.link.set_cluster_id(Some(ClusterId([1; 16])));
    assert_eq!(
        new.next().await,
        LinkEvent::Closed {
            peer: waw.id.clone(),
            incarnation: 1
        }
    );
    assert!(matches!(
        new.next().await,
        LinkEvent::Refused {
            reason: RejectReason::OtherCluster,
            ..
        }
    ));
    assert_eq!(waw.expect_lost("new").await, (1, false));
    let linked: Vec<PeerId> = new.link.known().peers.into_iter().map(|peer| peer.id).collect();
    assert_eq!(linked, [ams.id.clone()]);
    assert_eq!(ams.events.try_next(), None, "the link within the cluster stays");
}

pub(super) async fn a_trial_dial_identifies_the_peer_and_affects_no_link(network: &impl TestNetwork) {
    let (mut ams, mut waw) = pair(network).await;
    assert!(ams.link.can_dial(waw.id.clone(), waw.address).await);
    assert!(!ams.link.can_dial("fra".parse().unwrap(), waw.address).await);

    ams.send_greeting(&waw);
    assert_eq!(waw.next_message(Channel::Gossip).await.from, ams.id);
    assert_eq!(ams.events.try_next(), None);
    assert_eq!(waw.events.try_next(), None);
}

/// Defines all tests of the suite, each with a new network from `$network`.
macro_rules! tests_of {
    ($attribute:meta, $network:expr; $($name:ident)*) => {
        $(
            #[$attribute]
            async fn $name() {
                $crate::link::test_suite::$name(&$network).await;
            }
        )*
    };
    ($attribute:meta, $network:expr) => {
        $crate::link::test_suite::tests_of! { $attribute, $network;
            a_message_arrives_once_with_its_channel_and_sender
            a_burst_of_messages_arrives_without_duplicates
            oversized_messages_are_dropped_and_counted
            a_closed_link_is_reported_at_once
            a_killed_peer_is_lost_within_the_idle_timeout
            a_restarted_peer_is_linked_with_its_new_incarnation
            an_address_is_dialed_until_a_peer_responds
            a_second_peer_with_the_same_id_is_rejected
            a_message_to_an_unknown_peer_is_dropped_and_counted
            a_request_returns_a_response_or_an_error
            immediate_requests_do_not_wait_for_slow_ones
            a_request_fails_when_the_link_is_lost
            simultaneous_dials_result_in_one_link
            a_peer_may_be_one_of_its_own_seeds
            a_trial_dial_identifies_the_peer_and_affects_no_link
            a_forgotten_peer_is_unknown_until_it_reconnects
            a_peer_with_another_cluster_id_is_rejected
            a_peer_that_learns_its_cluster_id_leaves_other_clusters
        }
    };
}

pub(super) use tests_of;
