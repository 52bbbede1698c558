//! Malformed traffic at the cluster port: random datagrams, mutated QUIC packets, peers with a wrong key, and trusted
//! peers that violate the protocol. The cluster keeps working: no peer restarts, and memory and log stay small.
//!
//! By default the tests send 20,000 datagrams and 2,000 streams, with `EVENKEEL_SOAK=1` a million in total.

#![expect(clippy::unwrap_used, reason = "in a test, where it cannot go on it is to stop")]

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cluster_tests::certificates::Authority;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape, certificate_names};
use cluster_tests::stability::StabilityCheck;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, pause_async, wait_until_async};
use cluster_tests::{network, report};
use evenkeel_cluster::link::{
    AuthorityFiles, Channel, Inboxes, Link, LinkSettings, LinkTiming, MessageTarget, PeerIdentity, Protocols, QuicLink,
    TrustSource,
};
use evenkeel_cluster::wire::FailureHint;
use evenkeel_core::keys::{ClusterKey, KeyRing};
use fastrand::Rng;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const SEED: u64 = 0x1dea;
/// Pause between two bursts of messages, so that the link sends them instead of dropping them from its outbox.
const PAUSE_BETWEEN_BURSTS: Duration = Duration::from_millis(5);
/// Maximum growth of a peer's memory during a test: about what `model/bounds.rs` permits for work in progress.
const GROWTH_BYTES_MAX: u64 = 64 << 20;

fn datagram_count() -> usize {
    if cluster_tests::environment::is_soak() {
        900_000
    } else {
        20_000
    }
}

fn stream_count() -> usize {
    if cluster_tests::environment::is_soak() {
        100_000
    } else {
        2_000
    }
}

/// Starts two peers and one node. The malformed traffic comes from the host of clients.
fn start_two_peers(special: ClusterOptions) -> Cluster {
    let shape = Shape {
        peers: 2,
        nodes: 1,
        preset: "lan",
        health: None,
    };
    let cluster = Cluster::start_with_options(shape, special);
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    cluster
}

/// Runs `send_traffic` on the host of clients while the cluster is checked, and returns its result.
fn check_cluster_during<T: Send>(cluster: &mut Cluster, send_traffic: impl FnOnce([SocketAddr; 2]) -> T + Send) -> T {
    let mut stability = StabilityCheck::start(cluster);
    let targets = [0, 1].map(|peer| cluster.cluster_address(peer));
    let (namespace, is_over) = (cluster.client().namespace(), AtomicBool::new(false));
    let result = std::thread::scope(|scope| {
        let sender = scope.spawn(|| {
            network::enter(&namespace);
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| send_traffic(targets)));
            is_over.store(true, Relaxed);
            result
        });
        stability.check_until(cluster, || is_over.load(Relaxed));
        sender
            .join()
            .expect("the sending thread catches its panics")
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    stability.finish(cluster, GROWTH_BYTES_MAX);
    result
}

/// Counts the connections that the peers refused for this reason.
fn count_refusals(cluster: &Cluster, reason: &str) -> u64 {
    let count = |peer: usize| -> u64 {
        let list = cluster.json(peer, "/api/v1/peers");
        let rows = list["items"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|row| row["refused"]["reason"] == reason);
        rows.filter_map(|row| row["refused"]["count"].as_u64()).sum()
    };
    count(0) + count(1)
}

fn link_settings(id: &str, trust: TrustSource) -> LinkSettings {
    LinkSettings {
        own: PeerIdentity {
            cluster: "evenkeel".parse().unwrap(),
            id: id.parse().unwrap(),
            region: "nowhere".parse().unwrap(),
            incarnation: 1,
        },
        listen: "0.0.0.0:0".parse().unwrap(),
        advertise: Some("10.77.0.4:1".parse().unwrap()),
        trust,
        timing: LinkTiming::LAN,
        protocols: Protocols::OWN,
    }
}

fn wrong_key() -> TrustSource {
    TrustSource::Keys(KeyRing::of(ClusterKey::generate().unwrap()))
}

fn runtime() -> tokio::runtime::Runtime {
    // The runtime uses only the current thread, because that thread is in the network namespace of the test.
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

/// Captures the first packets of real connections, at sockets that never respond.
fn capture_initial_packets() -> Vec<Vec<u8>> {
    const LINKS: usize = 8;
    let sockets: Vec<UdpSocket> = (0..LINKS)
        .map(|_| {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_nonblocking(true).unwrap();
            socket
        })
        .collect();
    runtime().block_on(async {
        let links: Vec<(QuicLink, Inboxes)> = (0..LINKS)
            .map(|index| QuicLink::start(&link_settings(&format!("noise-{index}"), wrong_key())).unwrap())
            .collect();
        let mut packets: BTreeMap<usize, Vec<u8>> = BTreeMap::new();
        for ((link, _), socket) in links.iter().zip(&sockets) {
            link.send(
                MessageTarget::Address(socket.local_addr().unwrap()),
                Channel::Gossip,
                b"hello"[..].into(),
            );
        }
        wait_until_async("a packet at every socket", || {
            for (index, socket) in sockets.iter().enumerate() {
                let mut packet = [0; 2_048];
                if let Ok(length) = socket.recv(&mut packet) {
                    packets.entry(index).or_insert_with(|| packet[..length].to_vec());
                }
            }
            packets.len() == LINKS
        })
        .await;
        packets.into_values().collect()
    })
}

fn random_bytes(rng: &mut Rng, length: usize) -> Vec<u8> {
    std::iter::repeat_with(|| rng.u8(..)).take(length).collect()
}

/// Mutates an initial packet: flips bits, truncates or extends it, changes its version or connection ids, repeats a
/// part of it, or leaves it unchanged.
fn mutate_packet(rng: &mut Rng, packet: &[u8]) -> Vec<u8> {
    let mut bytes = packet.to_vec();
    match rng.u8(..7) {
        0 => {}
        1 => bytes.truncate(rng.usize(1..bytes.len())),
        2 => bytes.extend(random_bytes(rng, 200)),
        3 => bytes[1..5].fill_with(|| rng.u8(..)),
        // The connection ids and their lengths.
        4 => bytes[5..30].fill_with(|| rng.u8(..)),
        5 => bytes.copy_within(0..200, 600),
        _ => {
            for _ in 0..rng.usize(1..20) {
                let index = rng.usize(..bytes.len());
                bytes[index] ^= 1 << rng.u8(..8);
            }
        }
    }
    bytes
}

#[test]
#[ignore = "system: needs root"]
fn malformed_datagrams_do_not_disturb_the_cluster() {
    run_beside_others(|| {
        let mut cluster = start_two_peers(ClusterOptions::default());
        let sent = check_cluster_during(&mut cluster, |targets| {
            let packets = capture_initial_packets();
            let mut rng = Rng::with_seed(SEED);
            // Many source ports, as from many peers.
            let sockets: Vec<UdpSocket> = (0..64).map(|_| UdpSocket::bind("0.0.0.0:0").unwrap()).collect();
            let mut sent = 0;
            for number in 0..datagram_count() {
                let datagram = match rng.u8(..4) {
                    0 => {
                        let length = rng.usize(1..1_500);
                        random_bytes(&mut rng, length)
                    }
                    1 => {
                        let length = rng.usize(20..1_400);
                        let mut bytes = random_bytes(&mut rng, length);
                        // Half have the header of a QUIC 1 initial packet, half that of an established connection.
                        if rng.bool() {
                            bytes[..5].copy_from_slice(&[0xc0 | rng.u8(..16), 0, 0, 0, 1]);
                        } else {
                            bytes[0] = 0x40 | rng.u8(..64);
                        }
                        bytes
                    }
                    _ => {
                        let index = rng.usize(..packets.len());
                        mutate_packet(&mut rng, &packets[index])
                    }
                };
                let socket = &sockets[rng.usize(..sockets.len())];
                sent += usize::from(socket.send_to(&datagram, targets[number % 2]).is_ok());
                if number % 50 == 0 {
                    // About 25,000 datagrams a second: more would overflow the buffer of the socket and be dropped
                    // there.
                    pause(Duration::from_millis(2));
                }
            }
            sent
        });
        report::figure("random datagrams", sent);
        assert!(sent >= datagram_count() * 9 / 10, "only {sent} datagrams were sent");
    });
}

#[test]
#[ignore = "system: needs root"]
fn peers_with_a_wrong_key_are_refused_and_rarely_logged() {
    run_beside_others(|| {
        const PEERS: usize = 8;
        let connections = if cluster_tests::environment::is_soak() {
            2_000
        } else {
            100
        };
        let mut cluster = start_two_peers(ClusterOptions::default());
        check_cluster_during(&mut cluster, |targets| {
            runtime().block_on(async {
                for round in 0..connections / PEERS {
                    let links: Vec<(QuicLink, Inboxes)> = (0..PEERS)
                        // One of them claims the id of a running peer.
                        .map(|index| {
                            if index == 0 {
                                "p1".to_owned()
                            } else {
                                format!("stranger-{round}-{index}")
                            }
                        })
                        .map(|id| QuicLink::start(&link_settings(&id, wrong_key())).unwrap())
                        .collect();
                    for (index, (link, _)) in links.iter().enumerate() {
                        link.send(
                            MessageTarget::Address(targets[index % 2]),
                            Channel::Gossip,
                            b"hello"[..].into(),
                        );
                    }
                    let all_refused = || links.iter().all(|(link, _)| !link.known().refusals.is_empty());
                    wait_until_async("every peer with a wrong key to learn that it is refused", all_refused).await;
                }
            });
        });
        let refusals = count_refusals(&cluster, "wrong_key");
        report::figure("rejections counted", refusals);
        assert!(
            refusals >= (connections / PEERS * PEERS) as u64,
            "{refusals} refusals were counted for {connections} connections"
        );
        for peer in 0..2 {
            let lines = cluster
                .log(peer)
                .lines()
                .filter(|line| line.contains("wrong_key"))
                .count();
            assert!((1..=3).contains(&lines), "{lines} log lines about a wrong key");
        }
    });
}

/// Issues a certificate of the cluster's own authority to a peer.
fn issue_certificate(authority: &Authority, id: &str) -> TrustSource {
    let (certificate, key) = authority.issue(&certificate_names(id).each_ref().map(String::as_str));
    TrustSource::Authority(AuthorityFiles {
        authorities: authority.pem().into_bytes(),
        certificate: certificate.into_bytes(),
        key: key.into_bytes().into(),
    })
}

/// Encodes a hello: kind 1, followed by the fields.
fn encode_hello(id: &str) -> Vec<u8> {
    let mut bytes = vec![0, 1];
    for text in ["evenkeel", id, "nowhere"] {
        bytes.push(u8::try_from(text.len()).unwrap());
        bytes.extend_from_slice(text.as_bytes());
    }
    // Incarnation 1, address 10.77.0.4, port 1, no cluster id, no software version.
    bytes.extend_from_slice(&[1, 0, 10, 77, 0, 4, 1, 0, 0]);
    bytes
}

#[test]
#[ignore = "system: needs root"]
fn random_messages_from_a_trusted_peer_do_not_disturb_the_cluster() {
    run_beside_others(|| {
        let special = ClusterOptions {
            authority: Some(Authority::new()),
            ..ClusterOptions::default()
        };
        let mut cluster = start_two_peers(special);
        let trust = issue_certificate(cluster.authority(), "noise");
        check_cluster_during(&mut cluster, |targets| {
            runtime().block_on(async {
                let (link, _inboxes) = QuicLink::start(&link_settings("noise", trust)).unwrap();
                let mut rng = Rng::with_seed(SEED);
                let hint = FailureHint::new(vec!["web-1".parse().unwrap(); 3])
                    .unwrap()
                    .encode()
                    .unwrap();
                for number in 0..stream_count() {
                    let channel = Channel::ALL[number % Channel::ALL.len()];
                    let length = rng.usize(..channel.bytes_max().min(2_000));
                    let bytes = match rng.u8(..4) {
                        // Known and unknown kinds of messages.
                        0 => [&[0, rng.u8(..8)], &random_bytes(&mut rng, length)[..]].concat(),
                        1 => mutate_header(&mut rng, &hint),
                        // The header of a gossip message, so that the decoder continues with the random rest.
                        2 => [&[0x53, 0xb0, 0, rng.u8(..5)], &random_bytes(&mut rng, length)[..]].concat(),
                        _ => random_bytes(&mut rng, length),
                    };
                    let target = rng.usize(..2);
                    if channel == Channel::Query {
                        let id = ["p1", "p2"][target].parse().unwrap();
                        let _ = link.ask(id, bytes.into(), Duration::from_millis(20)).await;
                    } else {
                        link.send(MessageTarget::Address(targets[target]), channel, bytes.into());
                    }
                    if number % 20 == 0 {
                        pause_async(PAUSE_BETWEEN_BURSTS).await;
                    }
                }
                let sent: u64 = Channel::ALL
                    .iter()
                    .map(|channel| link.known().counts.of(*channel).sent)
                    .sum();
                report::figure("random messages that were delivered", sent);
                assert!(
                    sent >= stream_count() as u64 / 2,
                    "only {sent} of {} messages were sent",
                    stream_count()
                );
                assert_eq!(link.known().counts.losses, 0, "random messages must not close the link");
                link.close().await;
            });
        });
        let unreadable = |peer: usize| cluster.json(peer, "/api/v1/cluster")["gossip"]["unreadable_total"].clone();
        for peer in 0..2 {
            let count = unreadable(peer).as_u64().unwrap();
            report::figure("gossip messages that could not be decoded", count);
            assert!(count > 0);
        }
    });
}

fn mutate_header(rng: &mut Rng, message: &[u8]) -> Vec<u8> {
    let mut bytes = message.to_vec();
    // Changes only the header. The node names stay as they are, so that no valid hint about another node results.
    bytes[..3].fill_with(|| rng.u8(..));
    bytes
}

#[test]
#[ignore = "system: needs root"]
fn protocol_violations_by_a_trusted_peer_do_not_disturb_the_cluster() {
    run_beside_others(|| {
        let special = ClusterOptions {
            authority: Some(Authority::new()),
            ..ClusterOptions::default()
        };
        let mut cluster = start_two_peers(special);
        let issued = cluster
            .authority()
            .issue(&certificate_names("rogue").each_ref().map(String::as_str));
        let pem = cluster.authority().pem();
        let malformed_hellos = check_cluster_during(&mut cluster, |targets| {
            runtime().block_on(async {
                let mut rng = Rng::with_seed(SEED);
                let endpoint = create_endpoint(&pem, &issued);
                let malformed_hellos = send_malformed_hellos(&endpoint, &mut rng, targets).await;
                let mut remaining = stream_count();
                while remaining > 0 {
                    let target = targets[rng.usize(..2)];
                    let connection = connect(&endpoint, target).await;
                    send_hello(&connection, &encode_hello("rogue")).await;
                    let count = remaining.min(200);
                    send_malformed_streams(&connection, &mut rng, count).await;
                    remaining -= count;
                    // Closes half of the connections explicitly and drops the others.
                    if rng.bool() {
                        connection.close(0_u32.into(), b"");
                    }
                }
                endpoint.wait_idle().await;
                malformed_hellos
            })
        });
        let counted = count_refusals(&cluster, "malformed");
        report::figure(
            "malformed hellos, and number of those that were counted",
            format!("{malformed_hellos}, {counted}"),
        );
        assert!(
            counted >= malformed_hellos as u64 / 2,
            "only {counted} of {malformed_hellos} malformed hellos were counted"
        );
    });
}

/// Creates a QUIC endpoint that has a certificate of the cluster's own authority, but does not implement the cluster
/// protocol.
fn create_endpoint(authority: &str, (certificate, key): &(String, String)) -> quinn::Endpoint {
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap())
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
        )
        .unwrap();
    tls.alpn_protocols = vec![b"evenkeel/1".to_vec()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
    let mut endpoint = quinn::Endpoint::client("0.0.0.0:0".parse().unwrap()).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(crypto)));
    endpoint
}

async fn connect(endpoint: &quinn::Endpoint, address: SocketAddr) -> quinn::Connection {
    let connecting = endpoint.connect(address, "evenkeel.cluster.evenkeel").unwrap();
    tokio::time::timeout(WAIT_TIMEOUT, connecting)
        .await
        .expect("the peer accepts connections")
        .expect("the peer accepts the certificate")
}

/// Sends a hello and returns the response, which is empty if the peer closes the connection.
async fn send_hello(connection: &quinn::Connection, message: &[u8]) -> Vec<u8> {
    let Ok((mut sender, mut receiver)) = connection.open_bi().await else {
        return Vec::new();
    };
    let _ = sender.write_all(message).await;
    let _ = sender.finish();
    let response = tokio::time::timeout(WAIT_TIMEOUT, receiver.read_to_end(4_096)).await;
    response
        .expect("the peer responds to a hello or closes the connection")
        .unwrap_or_default()
}

/// Sends malformed hellos and returns their number.
async fn send_malformed_hellos(endpoint: &quinn::Endpoint, rng: &mut Rng, targets: [SocketAddr; 2]) -> usize {
    let count = stream_count() / 40;
    for index in 0..count {
        let connection = connect(endpoint, targets[index % 2]).await;
        let valid = encode_hello("rogue");
        let bytes = match index % 5 {
            0 => random_bytes(rng, 300),
            1 => random_bytes(rng, 20_000),
            2 => valid[..rng.usize(..valid.len())].to_vec(),
            3 => [&valid[..], b"and more"].concat(),
            // A text with a declared length of 2^63 bytes.
            _ => [&[0, 1, 0xfd, 0, 0, 0, 0, 0, 0, 0, 0x80], &valid[2..]].concat(),
        };
        let response = send_hello(&connection, &bytes).await;
        assert_eq!(response, b"", "the peer must not respond to {bytes:x?}");
    }
    count
}

/// Opens streams for known and unknown channels. Some are too long, some are reset, and some are never finished.
async fn send_malformed_streams(connection: &quinn::Connection, rng: &mut Rng, count: usize) {
    let limit = Duration::from_millis(500);
    let mut unfinished = Vec::new();
    for _ in 0..count {
        let channel = rng.u8(..12);
        let length = if rng.u8(..20) == 0 { 200_000 } else { rng.usize(..3_000) };
        let bytes = [&[channel], &random_bytes(rng, length)[..]].concat();
        // The peer may block the stream or close the connection.
        if rng.u8(..5) == 0 {
            let Ok(Ok((mut stream, _receiver))) = tokio::time::timeout(limit, connection.open_bi()).await else {
                continue;
            };
            let _ = tokio::time::timeout(limit, stream.write_all(&bytes)).await;
            let _ = stream.finish();
            continue;
        }
        let Ok(Ok(mut stream)) = tokio::time::timeout(limit, connection.open_uni()).await else {
            continue;
        };
        let _ = tokio::time::timeout(limit, stream.write_all(&bytes)).await;
        match rng.u8(..10) {
            0 => drop(stream.reset(9_u32.into())),
            1 => unfinished.push(stream),
            _ => drop(stream.finish()),
        }
        if unfinished.len() > 16 {
            unfinished.clear();
        }
    }
}

#[test]
fn captured_packets_are_quic_initial_packets() {
    let packets = capture_initial_packets();
    for packet in packets {
        assert!(
            packet.len() >= 1_200,
            "QUIC pads its initial packet to at least 1,200 bytes"
        );
        assert_eq!(packet[0] & 0xc0, 0xc0, "an initial packet has a long header");
        assert_eq!(packet[1..5], [0, 0, 0, 1], "the version is QUIC 1");
    }
}
