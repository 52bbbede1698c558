//! Trunks between processes on loopback, with real nodes. `distance.rs` has those over long distances.

mod distance;
mod line;
mod sharing;
mod stalls;

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{
    Catalog, CatalogParts, Host, Member, Members, Node, NodeAddress, NodeKey, NodeScope, Pool, Region,
};
use evenkeel_core::peer_trunk::{CarriedStream, Carrier, CarryError, PeerTrunk};
use evenkeel_core::sys;
use evenkeel_core::view::first_view;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::targets::{Target, Targets, find_targets};
use super::trunk::Trunk;
use super::*;
use crate::catalog::Discovered;
use crate::guard::CarryRule;
use crate::link::TrustSource;
use crate::wire::TrunkEnd;

const LIMIT: Duration = Duration::from_secs(20);

fn end(id: &str, incarnation: u64) -> TrunkEnd {
    TrunkEnd {
        id: id.parse().unwrap(),
        incarnation,
    }
}

fn trust(cluster: &str) -> TrustSource {
    TrustSource::Keys(KeyRing::of_loopback(&cluster.parse().unwrap()))
}

fn process(own: TrunkEnd, port: u16, trust: TrustSource) -> Trunks {
    let listen = (Ipv4Addr::LOCALHOST, port).into();
    Trunks::new(
        TrunkSettings {
            cluster: "prod".parse().unwrap(),
            own,
            listen,
            threads: 1,
        },
        trust,
    )
}

fn key() -> NodeKey {
    NodeKey::of_name(&"web-1".parse().unwrap())
}

fn targets(address: SocketAddr) -> Targets {
    let (host, live) = (Host::Ip(address.ip()), Arc::default());
    Targets::from([(
        key(),
        Target {
            host,
            addresses: vec![address],
            takes_turns: false,
            works: true,
            is_own: true,
            live,
        },
    )])
}

/// Waits for a trunk on which the entry has an offer of this incarnation of its carrier.
async fn trunk_of(entry: &Trunks, incarnation: u64) -> Arc<Trunk> {
    let is_it = |trunk: &&Arc<Trunk>| trunk.other.incarnation == incarnation && trunk.offer.load().is_some();
    let mut list = entry.shared.list.subscribe();
    let found = timeout(LIMIT, list.wait_for(|trunks| trunks.iter().any(|trunk| is_it(&trunk))))
        .await
        .unwrap()
        .unwrap();
    found.iter().find(is_it).cloned().unwrap()
}

/// Starts an entry, and a carrier for this node.
async fn connect(node: SocketAddr) -> (Trunks, Trunks, Arc<Trunk>) {
    let (entry, carrier) = (
        process(end("eu", 1), 0, trust("prod")),
        process(end("ap", 1), 0, trust("prod")),
    );
    carrier.set_targets(targets(node));
    entry.dial(
        (Ipv4Addr::LOCALHOST, carrier.listen().unwrap()).into(),
        end("ap", 1),
        true,
    );
    let trunk = trunk_of(&entry, 1).await;
    (entry, carrier, trunk)
}

fn open(trunk: &Arc<Trunk>, node: NodeKey) -> (Arc<Carrier>, Box<dyn CarriedStream>) {
    Carrier::open(Some(Arc::<Trunk>::clone(trunk)), node, LIMIT).unwrap()
}

/// Starts a node that returns all bytes.
async fn echo_node() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut from, mut to) = stream.split();
                tokio::io::copy(&mut from, &mut to).await
            });
        }
    });
    address
}

async fn assert_echo(stream: &mut Box<dyn CarriedStream>) {
    stream.write_all(b"hello").await.unwrap();
    let mut echo = [0; 5];
    timeout(LIMIT, stream.read_exact(&mut echo)).await.unwrap().unwrap();
    assert_eq!(&echo, b"hello");
}

#[tokio::test]
async fn a_connection_outlives_its_node_in_the_catalog_but_not_its_permission() {
    let node = echo_node().await;
    let (_entry, carrier, trunk) = connect(node).await;
    let mut by_rule = targets(node);
    by_rule.get_mut(&key()).unwrap().is_own = false;
    carrier.set_rules(&[CarryRule::Range(node.ip().into())]);
    carrier.set_targets(by_rule);
    let (status, mut stream) = open(&trunk, key());
    assert_echo(&mut stream).await;

    carrier.set_targets(Targets::new());
    carrier.set_rules(&[CarryRule::Ports(node.ip().into(), node.port()..=node.port())]);
    assert_echo(&mut stream).await;

    carrier.set_rules(&[]);
    assert!(timeout(LIMIT, stream.read_u8()).await.unwrap().is_err());
    assert_eq!(
        status.refusal.get(),
        None,
        "after a refusal, the entry would send a request again"
    );
}

#[tokio::test]
async fn each_direction_ends_by_itself() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_entry, _carrier, trunk) = connect(listener.local_addr().unwrap()).await;
    let long: Vec<u8> = (0..=250).cycle().take(3_000_000).collect();
    for is_client_first in [true, false] {
        let (_, mut client) = open(&trunk, key());
        let (mut node, _) = listener.accept().await.unwrap();
        let (mut at_node, mut at_client) = (Vec::new(), Vec::new());
        for is_up in [is_client_first, !is_client_first] {
            if is_up {
                let send = async { client.write_all(&long).await.and(client.shutdown().await) };
                tokio::try_join!(send, node.read_to_end(&mut at_node)).unwrap();
            } else {
                let send = async { node.write_all(&long).await.and(node.shutdown().await) };
                tokio::try_join!(send, client.read_to_end(&mut at_client)).unwrap();
            }
        }
        assert!(at_node == long && at_client == long);
    }
}

#[tokio::test]
async fn a_reset_reaches_the_other_side_after_the_response_of_the_node() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_entry, _carrier, trunk) = connect(listener.local_addr().unwrap()).await;
    let (carrier, mut client) = open(&trunk, key());
    let (mut node, _) = listener.accept().await.unwrap();
    poll_fn(|cx| client.poll_connected(cx)).await.unwrap();
    node.write_all(b"too large").await.unwrap();
    node.set_zero_linger().unwrap();
    drop(node);
    sleep(Duration::from_millis(100)).await;
    let mut response = Vec::new();
    assert_eq!(
        client.read_to_end(&mut response).await.unwrap_err().kind(),
        std::io::ErrorKind::ConnectionReset
    );
    assert_eq!((&response[..], carrier.error()), (&b"too large"[..], None));
    // The upload does not wait for credit forever.
    assert!(
        timeout(LIMIT, client.write_all(&vec![0; 20_000_000]))
            .await
            .unwrap()
            .is_err()
    );

    let (_, mut client) = open(&trunk, key());
    let (mut node, _) = listener.accept().await.unwrap();
    poll_fn(|cx| client.poll_connected(cx)).await.unwrap();
    client.abort_on_close();
    drop(client);
    assert_eq!(
        node.read_u8().await.unwrap_err().kind(),
        std::io::ErrorKind::ConnectionReset
    );
}

#[tokio::test]
async fn a_reset_is_no_normal_end_if_a_write_to_the_node_notices_it() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_entry, _carrier, trunk) = connect(listener.local_addr().unwrap()).await;
    let (_, mut client) = open(&trunk, key());
    let (mut node, _) = listener.accept().await.unwrap();
    // The carrier stops reading, because the client does.
    let _ = timeout(Duration::from_millis(500), node.write_all(&vec![0; 50_000_000]))
        .await
        .unwrap_err();
    node.set_zero_linger().unwrap();
    drop(node);
    client.write_all(b"ping").await.unwrap();
    sleep(Duration::from_millis(200)).await;
    assert_eq!(
        client.read_to_end(&mut Vec::new()).await.unwrap_err().kind(),
        std::io::ErrorKind::ConnectionReset
    );
}

#[tokio::test]
async fn only_a_refusal_says_that_nothing_was_sent() {
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let (entry, far, trunk) = connect(closed.local_addr().unwrap()).await;
    let unknown = NodeKey::of_name(&"other".parse().unwrap());
    for (node, expected) in [(key(), CarryError::Refused), (unknown, CarryError::NotCarried)] {
        let (carrier, mut stream) = open(&trunk, node);
        let _ = stream.write_all(b"POST").await;
        assert!(stream.read_u8().await.is_err());
        assert_eq!(carrier.error(), Some(expected));
    }
    far.set_targets(targets(echo_node().await));
    let (carrier, mut stream) = open(&trunk, key());
    assert_echo(&mut stream).await;
    far.finish(sys::now()).await;
    assert!(timeout(LIMIT, stream.read_u8()).await.unwrap().is_err());
    assert_eq!(carrier.error(), Some(CarryError::Lost));

    let mut list = entry.shared.list.subscribe();
    timeout(LIMIT, list.wait_for(Vec::is_empty)).await.unwrap().unwrap();
    let events = sys::lock(&entry.shared.events).all();
    assert_eq!(
        events[0].happened.to_string(),
        "the path for traffic through peer ap ended: the other peer closed it"
    );
}

#[tokio::test]
async fn a_trunk_ends_only_at_the_process_that_was_meant() {
    let carrier = process(end("ap", 2), 0, trust("prod"));
    carrier.set_targets(targets(echo_node().await));
    let address = (Ipv4Addr::LOCALHOST, carrier.listen().unwrap()).into();
    let (stranger, entry) = (
        process(end("eu", 1), 0, trust("test")),
        process(end("eu", 1), 0, trust("prod")),
    );
    stranger.dial(address, end("ap", 2), true);
    entry.dial(address, end("us", 2), true);
    entry.dial(address, end("ap", 1), true);
    sleep(Duration::from_millis(500)).await;
    assert!(carrier.statuses().is_empty());
    entry.dial(address, end("ap", 2), true);
    trunk_of(&entry, 2).await;
    assert_eq!((carrier.statuses().len(), stranger.statuses().len()), (1, 0));
}

#[tokio::test]
async fn three_processes_keep_their_trunks_at_one_port() {
    let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let (node, entry) = (echo_node().await, process(end("eu", 1), 0, trust("prod")));
    let (mut carriers, mut streams) = (Vec::new(), Vec::new());
    for incarnation in 1..=3 {
        let carrier = process(end("ap", incarnation), port, trust("prod"));
        carrier.set_targets(targets(node));
        // The previous process closes its socket in the background.
        let deadline = sys::now() + LIMIT;
        while let Err(error) = carrier.listen() {
            assert!(sys::now() < deadline, "{error}");
            sleep(Duration::from_millis(10)).await;
        }
        assert!(
            process(end("other", 1), port, trust("prod"))
                .listen()
                .unwrap_err()
                .contains("in use")
        );
        entry.dial((Ipv4Addr::LOCALHOST, port).into(), end("ap", incarnation), true);
        let trunk = trunk_of(&entry, incarnation).await;
        streams.push((open(&trunk, key()).1, trunk));
        for (stream, trunk) in &mut streams {
            assert_echo(stream).await;
            assert_echo(&mut open(trunk, key()).1).await;
        }
        carrier.hand_over();
        carriers.push(carrier);
    }
    // A retired trunk ends with its last stream, and so lets its process end.
    let (mut stream, trunk) = streams.remove(0);
    trunk.retire();
    assert_echo(&mut stream).await;
    drop(stream);
    assert!(carriers[0].finish(sys::now() + LIMIT).await && trunk.is_lost());
    assert!(!carriers[1].finish(sys::now()).await, "a connection was cut");
}

#[test]
fn special_addresses_and_sockets_have_to_be_named() {
    for (rule, address, expected) in [
        ("10.3.0.0/16", "10.3.0.7:80", true),
        ("10.3.0.0/16", "10.4.0.7:80", false),
        ("10.3.0.0/16", "[::ffff:10.3.0.7]:80", true),
        ("10.3.0.7:80", "10.3.0.7:80", true),
        ("10.3.0.7:80", "10.3.0.7:22", false),
        ("[fd00::/64]:80-90", "[fd00::7]:90", true),
        ("0.0.0.0/0:80", "127.0.0.1:80", false),
        ("0.0.0.0/0", "192.0.2.1:80", true),
        ("0.0.0.0/0", "127.0.0.1:80", false),
        ("0.0.0.0/0", "0.0.0.0:80", false),
        ("0.0.0.0/0", "169.254.169.254:80", false),
        ("0.0.0.0/0", "[::ffff:127.0.0.1]:80", false),
        ("::/0", "[::ffff:127.0.0.1]:80", false),
        ("::/0", "[::1]:80", false),
        ("::/0", "[::]:80", false),
        ("::/0", "[fe80::1]:80", false),
        ("::/0", "unix:/run/app.sock", false),
        ("127.0.0.1", "127.0.0.1:80", true),
        ("127.0.0.0/8", "127.0.0.2:80", true),
        ("169.254.7.0/24", "169.254.7.1:80", true),
        ("unix:/run/apps", "unix:/run/apps/a.sock", true),
        ("unix:/run/apps", "unix:/run/apps/../a.sock", false),
        ("unix:/run/apps", "unix:/run/apps.sock", false),
        ("unix:/", "127.0.0.1:80", false),
    ] {
        let (parsed, node) = (
            (CarryRule::SETTING.parse)(rule).unwrap(),
            (NodeAddress::SETTING.parse)(address).unwrap(),
        );
        assert_eq!(
            parsed.permits(&node.host, node.literal().unwrap()),
            expected,
            "{rule} {address}"
        );
    }
}

#[test]
fn a_peer_offers_only_what_its_own_settings_permit() {
    let own = Member {
        id: "ap-1".parse().unwrap(),
        region: "ap".parse().unwrap(),
    };
    let node = |id: &str, address: &str, region: &str, scope| Node {
        region: region.parse().ok(),
        scope,
        ..Node::new(id.parse().unwrap(), address.parse().unwrap())
    };
    let of_own = || NodeScope::Peer(own.id.clone());
    let mut pool = Pool::new("web".parse().unwrap());
    pool.nodes = vec![
        node("permitted", "10.3.0.1:80", "ap", NodeScope::Cluster),
        node("outside", "10.4.0.1:80", "ap", NodeScope::Cluster),
        node("public", "10.3.0.2:80", "us", NodeScope::Cluster),
        node("elsewhere", "10.3.0.3:80", "eu", NodeScope::Cluster),
        node("container", "172.17.0.2:80", "ap", of_own()),
        node("moved", "169.254.169.254:80", "ap", of_own()),
        node(
            "of-other",
            "10.3.0.4:80",
            "ap",
            NodeScope::Peer("ap-2".parse().unwrap()),
        ),
    ];
    let listed = [pool.nodes[4].clone(), node("moved", "172.17.0.3:80", "ap", of_own())];
    let discovered = Discovered {
        nodes: listed.map(|node| (pool.name.clone(), node)).into(),
        ..Discovered::default()
    };
    let regions = ["ap", "eu"]
        .map(|name| Region {
            private: true,
            ..Region::new(name.parse().unwrap())
        })
        .into();
    let catalog = Catalog::of(CatalogParts {
        pools: vec![pool],
        regions,
        ..CatalogParts::default()
    })
    .unwrap();
    let view = first_view(
        &catalog.for_peer(&own).unwrap(),
        Arc::new(Members::alone(own.clone())),
        sys::now(),
    );
    let offered = |rules: &[CarryRule]| {
        let targets = find_targets(&view, rules, &discovered);
        let nodes = view
            .pools()
            .flat_map(|pool| &pool.nodes)
            .filter(|node| targets.contains_key(&node.key));
        nodes.map(|node| node.settings().id.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(offered(&[]), ["container"]);
    assert_eq!(
        offered(&[CarryRule::Range("10.3.0.0/16".parse().unwrap())]),
        ["permitted", "container"]
    );
}
