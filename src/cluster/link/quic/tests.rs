use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::sync::mpsc;
use std::thread;

use evenkeel_core::keys::{ClusterKey, KeyRing};
use evenkeel_core::model::bounds::HELLO_BYTES_MAX;
use evenkeel_core::sys::Rng;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, VarInt};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio::sync::oneshot;

use super::super::test_suite::{self, Peer, TestNetwork, pair, tests_of};
use super::super::{AuthorityFiles, LinkEvent, LinkState, LinkTiming, PeerIdentity, Protocols};
use super::*;
use crate::wire::{Hello, RejectReason, SoftwareVersion};

/// Runs each peer on its own thread and runtime, so that a killed peer sends no more packets.
struct Machine {
    cluster: &'static str,
    trust: TrustSource,
    timing: LinkTiming,
    measures_time: bool,
    running: Mutex<BTreeMap<SocketAddr, Process>>,
}

struct Process {
    stop: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
}

const TIMING: LinkTiming = LinkTiming::WAN;

impl Machine {
    fn new() -> Self {
        Self::with_ring("prod", KeyRing::of(ClusterKey::generate().unwrap()))
    }

    fn with_ring(cluster: &'static str, ring: KeyRing) -> Self {
        Self {
            cluster,
            trust: TrustSource::Keys(ring),
            timing: TIMING,
            measures_time: false,
            running: Mutex::default(),
        }
    }

    fn start_link(&self, id: &str, incarnation: u64, address: Option<SocketAddr>) -> (Arc<QuicLink>, Inboxes) {
        let settings = LinkSettings {
            own: PeerIdentity {
                cluster: self.cluster.parse().unwrap(),
                id: id.parse().unwrap(),
                region: "eu-west".parse().unwrap(),
                incarnation,
            },
            listen: address.unwrap_or("127.0.0.1:0".parse().unwrap()),
            advertise: None,
            trust: self.trust.clone(),
            timing: self.timing,
            protocols: Protocols::OWN,
        };
        let (stop, is_stopped) = oneshot::channel();
        let (started, has_started) = mpsc::sync_channel(1);
        let thread = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async {
                let (link, inboxes) = QuicLink::start(&settings).unwrap();
                let _ = started.send((Arc::new(link), inboxes));
                let _ = is_stopped.await;
            });
        });
        let (link, inboxes) = has_started.recv().unwrap();
        self.running
            .lock()
            .unwrap()
            .insert(link.address(), Process { stop, thread });
        (link, inboxes)
    }
}

impl TestNetwork for Machine {
    fn start(&self, id: &str, incarnation: u64, address: Option<SocketAddr>) -> Peer {
        let (link, inboxes) = self.start_link(id, incarnation, address);
        let address = link.address();
        Peer::new(id, address, link, inboxes)
    }

    fn kill(&self, peer: Peer) -> SocketAddr {
        let Process { stop, thread } = self.running.lock().unwrap().remove(&peer.address).unwrap();
        drop(stop);
        thread.join().unwrap();
        peer.address
    }

    fn loss_limit(&self) -> Option<Duration> {
        self.measures_time.then(|| self.timing.idle + self.timing.keep_alive)
    }
}

tests_of! { tokio::test, Machine::new() }

#[tokio::test]
#[ignore = "system: measures time"]
async fn closed_links_and_killed_peers_are_noticed_in_time() {
    let machine = Machine {
        measures_time: true,
        ..Machine::new()
    };
    test_suite::a_closed_link_is_reported_at_once(&machine).await;
    test_suite::a_killed_peer_is_lost_within_the_idle_timeout(&machine).await;
}

#[tokio::test]
async fn a_restart_is_detected_before_the_idle_timeout() {
    // The test would have failed long before this timeout ends.
    let machine = Machine {
        timing: LinkTiming {
            idle: Duration::from_secs(120),
            ..TIMING
        },
        ..Machine::new()
    };
    let (mut ams, waw) = pair(&machine).await;
    let address = machine.kill(waw);
    let _waw = machine.start("waw", 2, Some(address));
    // The restarted peer responds to packets of the old connection with a reset.
    ams.link.send(
        MessageTarget::Peer("waw".parse().unwrap()),
        Channel::Hint,
        Bytes::from_static(b"still there?"),
    );
    assert_eq!(ams.expect_lost("waw").await, (1, false));
}

#[tokio::test]
#[ignore = "system: measures time"]
async fn peers_connect_within_200_ms() {
    let machine = Machine::new();
    let mut ams = machine.start("ams", 1, None);
    let peers: Vec<Peer> = (0..20)
        .map(|at| machine.start(&format!("peer-{at}"), 1, None))
        .collect();
    let mut durations = Vec::new();
    for peer in &peers {
        let before = sys::now();
        ams.send_greeting(peer);
        ams.expect_up(peer.id.as_str()).await;
        durations.push(sys::now() - before);
    }
    durations.sort();
    println!("time to connect: median {:?}, worst {:?}", durations[10], durations[19]);
    assert!(durations[10] < Duration::from_millis(200), "{durations:?}");
}

/// Starts a path with a delay between two peers. Returns the address at which each of them reaches the other.
async fn start_slow_path(peers: [SocketAddr; 2], delay: Duration) -> [SocketAddr; 2] {
    let mut sockets = Vec::new();
    for _ in peers {
        sockets.push(Arc::new(tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap()));
    }
    for (from, to) in [(0, 1), (1, 0)] {
        let (input, output, peer) = (Arc::clone(&sockets[from]), Arc::clone(&sockets[to]), peers[to]);
        let (sender, mut delayed) = tokio::sync::mpsc::channel(10_000);
        tokio::spawn(async move {
            let mut datagram = vec![0; 65_535];
            while let Ok((length, _)) = input.recv_from(&mut datagram).await {
                let _ = sender.try_send((sys::now() + delay, datagram[..length].to_vec()));
            }
        });
        tokio::spawn(async move {
            while let Some((due, datagram)) = delayed.recv().await {
                sleep_until(due.into()).await;
                let _ = output.send_to(&datagram, peer).await;
            }
        });
    }
    [0, 1].map(|at| sockets[at].local_addr().unwrap())
}

/// Each peer decides which of the two connections stays. The other one is closed a second later.
#[tokio::test]
async fn distant_peers_that_dial_each_other_keep_one_connection() {
    let machine = Machine {
        timing: LinkTiming::WAN,
        ..Machine::new()
    };
    let (mut ams, mut syd) = (machine.start("ams", 1, None), machine.start("syd", 1, None));
    let [to_syd, to_ams] = start_slow_path([ams.address, syd.address], Duration::from_millis(200)).await;
    for (peer, other) in [(&ams, to_syd), (&syd, to_ams)] {
        peer.link.send(
            MessageTarget::Address(other),
            Channel::Gossip,
            Bytes::from_static(b"greeting"),
        );
    }
    ams.expect_up("syd").await;
    syd.expect_up("ams").await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!((ams.events.try_next(), syd.events.try_next()), (None, None));
}

#[tokio::test]
async fn a_peer_with_another_key_is_rejected_and_both_report_it() {
    let (machine, other_machine) = (Machine::new(), Machine::new());
    let (mut ams, mut waw) = (machine.start("ams", 1, None), other_machine.start("waw", 1, None));
    ams.send_greeting(&waw);
    for peer in [&mut ams, &mut waw] {
        assert!(matches!(
            peer.next().await,
            LinkEvent::Refused {
                reason: RejectReason::WrongKey,
                ..
            }
        ));
        assert!(peer.link.known().counts.refused(RejectReason::WrongKey) >= 1);
        assert!(peer.link.known().peers.is_empty());
    }
}

/// Returns a machine for each of two peers, with certificates of an expired authority that are valid from this year.
fn certified_machines(valid_from: i32) -> [Machine; 2] {
    let mut parameters = CertificateParams::new(Vec::new()).unwrap();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let authority = CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap();
    ["ams", "waw"].map(|id| {
        let key = KeyPair::generate().unwrap();
        let names = [format!("{id}.peer.evenkeel"), "prod.cluster.evenkeel".to_owned()];
        let mut parameters = CertificateParams::new(names).unwrap();
        parameters.not_before = rcgen::date_time_ymd(valid_from, 1, 1);
        let certificate = parameters.signed_by(&key, &authority).unwrap();
        let files = AuthorityFiles {
            authorities: authority.pem().into_bytes(),
            certificate: certificate.pem().into_bytes(),
            key: key.serialize_pem().into_bytes().into(),
        };
        Machine {
            trust: TrustSource::Authority(files),
            ..Machine::new()
        }
    })
}

/// A cluster must not fall apart because nobody renewed its CA in time. Certificates of peers do expire.
#[tokio::test]
async fn an_expired_authority_does_not_separate_peers() {
    let machines = certified_machines(2020);
    let (mut ams, mut waw) = (machines[0].start("ams", 1, None), machines[1].start("waw", 1, None));
    test_suite::link(&mut ams, &mut waw).await;
}

/// A machine whose clock is years behind regards all certificates as not valid yet.
#[tokio::test]
async fn the_hint_for_a_certificate_that_is_not_valid_yet_names_the_clock() {
    let machines = certified_machines(2200);
    let (mut ams, mut waw) = (machines[0].start("ams", 1, None), machines[1].start("waw", 1, None));
    ams.send_greeting(&waw);
    for peer in [&mut ams, &mut waw] {
        let event = peer.next().await;
        let LinkEvent::Refused { reason, .. } = event else {
            panic!("{event:?}")
        };
        assert!(reason.hint().contains("clock"), "{reason}: {}", reason.hint());
    }
}

#[tokio::test]
async fn a_peer_with_another_cluster_name_is_rejected_and_both_report_it() {
    let ring = KeyRing::of(ClusterKey::generate().unwrap());
    let (machine, other_machine) = (
        Machine::with_ring("prod", ring.clone()),
        Machine::with_ring("test", ring),
    );
    let (mut ams, mut waw) = (machine.start("ams", 1, None), other_machine.start("waw", 1, None));
    ams.send_greeting(&waw);
    for peer in [&mut ams, &mut waw] {
        assert!(matches!(
            peer.next().await,
            LinkEvent::Refused {
                reason: RejectReason::WrongCluster,
                ..
            }
        ));
        assert!(peer.link.known().peers.is_empty());
    }
}

#[tokio::test]
async fn keys_can_be_rotated_without_losing_links() {
    let (old, new) = (ClusterKey::generate().unwrap(), ClusterKey::generate().unwrap());
    let ring = |keys: &[&ClusterKey]| {
        let text: Vec<String> = keys.iter().map(|key| key.to_text().to_string()).collect();
        TrustSource::Keys(KeyRing::parse(&text.join("\n")).unwrap())
    };
    // No link may be lost, even if this machine stalls for a second.
    let machine = Machine {
        timing: LinkTiming::WAN,
        ..Machine::with_ring("prod", KeyRing::of(old.clone()))
    };
    let mut peers: Vec<(Arc<QuicLink>, Peer)> = ["ams", "fra", "waw"]
        .map(|id| {
            let (link, inboxes) = machine.start_link(id, 1, None);
            (Arc::clone(&link), Peer::new(id, link.address(), link, inboxes))
        })
        .into();
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        let [(_, a), (_, b)] = peers.get_disjoint_mut([a, b]).unwrap();
        test_suite::link(a, b).await;
    }
    for (step, keys) in [[&old, &new].as_slice(), &[&new, &old], &[&new]]
        .into_iter()
        .enumerate()
    {
        for at in 0..3 {
            peers[at].0.set_trust(&ring(keys)).unwrap();
            // All peers accept a new peer, also those with the previous keys.
            let newcomers = Machine {
                trust: ring(keys),
                timing: LinkTiming::WAN,
                ..Machine::new()
            };
            let mut newcomer = newcomers.start(&format!("new-{step}-{at}"), 1, None);
            for (_, peer) in &mut peers {
                newcomer.send_greeting(peer);
                newcomer.expect_up(peer.id.as_str()).await;
                peer.expect_up(newcomer.id.as_str()).await;
            }
            newcomer.link.close().await;
            for (_, peer) in &mut peers {
                assert_eq!(peer.expect_lost(newcomer.id.as_str()).await, (1, true));
            }
        }
    }
    // After the last step, the old key is rejected.
    let outdated = Machine::with_ring("prod", KeyRing::of(old));
    let mut outdated = outdated.start("outdated", 1, None);
    outdated.send_greeting(&peers[0].1);
    assert!(matches!(
        outdated.next().await,
        LinkEvent::Refused {
            reason: RejectReason::WrongKey,
            ..
        }
    ));
    for (_, peer) in &mut peers {
        assert_eq!(peer.link.known().counts.losses, 0);
        assert_eq!(
            peer.link
                .known()
                .peers
                .iter()
                .filter(|peer| peer.state == LinkState::Up)
                .count(),
            2
        );
    }
}

/// A client with the right key that can violate the protocol.
struct RogueClient {
    endpoint: Endpoint,
    client: ClientConfig,
    trust: PeerTlsConfig,
}

impl RogueClient {
    fn new(machine: &Machine, certified: &str) -> Self {
        let id: PeerId = certified.parse().unwrap();
        let trust = PeerTlsConfig::new(&machine.trust, Protocols::OWN, &machine.cluster.parse().unwrap(), &id).unwrap();
        let (client, server) = endpoint::quic_configs(&trust, TIMING).unwrap();
        let socket = endpoint::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let endpoint = endpoint::open(socket, &machine.trust.derive_reset_secret(&id), server).unwrap();
        Self {
            endpoint,
            client,
            trust,
        }
    }

    async fn connect(&self, to: &Peer) -> Connection {
        let name = self.trust.cluster_name.to_str();
        self.endpoint
            .connect_with(self.client.clone(), to.address, &name)
            .unwrap()
            .await
            .unwrap()
    }

    fn hello(&self, id: &str) -> Hello {
        Hello {
            cluster: "prod".parse().unwrap(),
            id: id.parse().unwrap(),
            region: "eu-west".parse().unwrap(),
            incarnation: 1,
            advertised: AdvertisedAddress::new(self.endpoint.local_addr().unwrap()).unwrap(),
            cluster_id: None,
            software: SoftwareVersion::own(),
        }
    }

    async fn send_and_receive(&self, connection: &Connection, message: &[u8]) -> Vec<u8> {
        let (mut to, mut from) = connection.open_bi().await.unwrap();
        to.write_all(message).await.unwrap();
        to.finish().unwrap();
        from.read_to_end(2 * HELLO_BYTES_MAX).await.unwrap_or_default()
    }
}

#[tokio::test]
async fn an_id_that_is_not_in_the_certificate_is_rejected() {
    let machine = Machine::new();
    let mut ams = machine.start("ams", 1, None);
    let rogue = RogueClient::new(&machine, "rogue");
    let connection = rogue.connect(&ams).await;
    let response = rogue
        .send_and_receive(&connection, &rogue.hello("waw").encode().unwrap())
        .await;
    let rejected = crate::wire::HelloResponse::Refused {
        reason: RejectReason::WrongId,
        by: ams.id.clone(),
    };
    assert_eq!(crate::wire::HelloResponse::decode(&response), Ok(rejected));
    let ConnectionError::ApplicationClosed(close) = connection.closed().await else {
        panic!("the peer must close the connection")
    };
    assert_eq!(close.error_code, close::close_code(RejectReason::WrongId));
    assert!(matches!(
        ams.next().await,
        LinkEvent::Refused {
            reason: RejectReason::WrongId,
            by_other: false,
            ..
        }
    ));
    assert!(ams.link.known().peers.is_empty());
}

#[tokio::test]
async fn an_invalid_hello_closes_the_connection() {
    let machine = Machine::new();
    let mut ams = machine.start("ams", 1, None);
    let rogue = RogueClient::new(&machine, "rogue");
    let connection = rogue.connect(&ams).await;
    let mut stream = connection.open_uni().await.unwrap();
    stream.write_all(b"\x01early").await.unwrap();
    stream.finish().unwrap();
    assert_eq!(
        rogue.send_and_receive(&connection, &[0xff; 4 * HELLO_BYTES_MAX]).await,
        b""
    );
    connection.closed().await;
    assert!(matches!(
        ams.next().await,
        LinkEvent::Refused {
            reason: RejectReason::Malformed,
            by_other: false,
            ..
        }
    ));
    assert!(ams.inboxes.gossip.try_recv().is_err());
}

#[tokio::test]
async fn invalid_packets_and_streams_do_not_affect_links() {
    let machine = Machine::new();
    let (mut ams, mut waw) = pair(&machine).await;
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut rng = Rng::from_seed(7);
    for _ in 0..10_000 {
        let mut datagram = vec![0; 1 + rng.below(1_400)];
        datagram.iter_mut().for_each(|byte| *byte = (rng.bits() & 0xff) as u8);
        // Half of the datagrams look like the first packet of a connection.
        datagram[0] |= if rng.below(2) == 0 { 0xc0 } else { 0x40 };
        let _ = socket.send_to(&datagram, ams.address);
    }

    let rogue = RogueClient::new(&machine, "rogue");
    let connection = rogue.connect(&ams).await;
    let response = rogue
        .send_and_receive(&connection, &rogue.hello("rogue").encode().unwrap())
        .await;
    assert!(matches!(
        crate::wire::HelloResponse::decode(&response),
        Ok(crate::wire::HelloResponse::Welcome(_))
    ));
    ams.expect_up("rogue").await;
    for at in 0..1_000_usize {
        // Send to unknown channels and to the request channel, send oversized messages, and reset streams.
        let mut stream = connection.open_uni().await.unwrap();
        let number = [0, 3, 9, 255, 2][at % 5];
        let length = if number == 2 {
            Channel::Hint.bytes_max() + 1
        } else {
            rng.below(2_000)
        };
        let _ = stream.write_all(&[number]).await;
        let _ = stream.write_all(&vec![(rng.bits() & 0xff) as u8; length]).await;
        let _ = if rng.below(3) == 0 {
            stream.reset(VarInt::from_u32(9))
        } else {
            stream.finish()
        };
    }

    // The existing link still works.
    waw.link.send(
        MessageTarget::Peer(ams.id.clone()),
        Channel::Hint,
        Bytes::from_static(b"well?"),
    );
    let received = loop {
        let received = ams.next_message(Channel::Hint).await;
        if received.from == waw.id {
            break received;
        }
    };
    assert_eq!(received.bytes, "well?");
    assert_eq!((ams.events.try_next(), waw.events.try_next()), (None, None));
    let counts = ams.link.known().counts;
    assert_eq!(counts.losses, 0);
    assert_eq!(
        counts.refusals,
        [0; RejectReason::ALL.len()],
        "invalid datagrams are not counted as rejections"
    );
    assert!(counts.of(Channel::Hint).oversized > 0);
    assert!(ams.inboxes.gossip.try_recv().is_err());
}

#[tokio::test]
async fn an_unavailable_port_or_invalid_address_is_an_error() {
    let machine = Machine::new();
    let ams = machine.start("ams", 1, None);
    let settings = |listen: SocketAddr| LinkSettings {
        own: PeerIdentity {
            cluster: "prod".parse().unwrap(),
            id: "waw".parse().unwrap(),
            region: "eu-west".parse().unwrap(),
            incarnation: 1,
        },
        listen,
        advertise: None,
        trust: machine.trust.clone(),
        timing: TIMING,
        protocols: Protocols::OWN,
    };
    assert!(matches!(
        QuicLink::start(&settings(ams.address)),
        Err(LinkStartError::Bind { .. })
    ));
    let error = QuicLink::start(&settings("0.0.0.0:0".parse().unwrap())).unwrap_err();
    assert!(
        matches!(error, LinkStartError::Advertise(_)) && error.to_string().contains("cluster.advertise"),
        "{error}"
    );
}
