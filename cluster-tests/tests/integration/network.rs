//! The network of namespaces that other tests use: its hosts reach each other, and each fault has the intended effect.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use cluster_tests::binary;
use cluster_tests::network::{Host, Network};
use cluster_tests::raw::get_once;
use cluster_tests::report;
use cluster_tests::wait::wait_until;
use rustix::process::Signal;

/// The time after which a packet between two hosts counts as lost.
const PACKET_TIMEOUT: Duration = Duration::from_millis(500);

/// Opens a UDP socket in the network namespace of a host.
fn open_socket(host: &Host) -> UdpSocket {
    let socket = host
        .within(|| UdpSocket::bind((host.address(), 0)))
        .expect("the socket binds to the address of the host");
    socket
        .set_read_timeout(Some(PACKET_TIMEOUT))
        .expect("the timeout is set");
    socket
}

/// Sends `count` datagrams and returns how many arrive.
fn count_arrivals(from: &UdpSocket, to: &UdpSocket, count: usize) -> usize {
    /// A number of datagrams that fits into every socket buffer.
    const BURST_MAX: usize = 200;
    let address = to.local_addr().expect("a bound socket has an address");
    let (mut sent, mut arrived) = (0, 0);
    while sent < count {
        let burst = BURST_MAX.min(count - sent);
        for _ in 0..burst {
            from.send_to(b"ping", address).expect("the datagram is sent");
        }
        sent += burst;
        // Stop when the whole burst arrived, or when a read times out.
        arrived += (0..burst).take_while(|_| to.recv(&mut [0; 8]).is_ok()).count();
    }
    arrived
}

/// Returns whether datagrams arrive in each direction.
fn reachability(one: &UdpSocket, other: &UdpSocket) -> (bool, bool) {
    (count_arrivals(one, other, 1) == 1, count_arrivals(other, one, 1) == 1)
}

#[test]
#[ignore = "system: needs root"]
fn hosts_reach_each_other_and_have_separate_loopbacks() {
    let network = Network::of(3);
    let address: SocketAddr = (network.host(1).address(), 80).into();
    let mut node = network
        .host(1)
        .spawn("test-node", &binary::test_node(), Signal::TERM)
        .args(["--name", "remote", "--listen", &address.to_string()])
        .start(tempfile::tempdir().unwrap());
    for client in [0, 2, 1] {
        wait_until("a response from the node", || {
            network
                .host(client)
                .within(|| get_once(address, "/"))
                .is_some_and(|response| response.text() == "remote\n")
        });
    }
    assert!(node.exited().is_none());
    let listeners: Vec<TcpListener> = (0..3)
        .map(|host| network.host(host).within(|| TcpListener::bind("127.0.0.1:80")).unwrap())
        .collect();
    assert_eq!(listeners.len(), 3, "each host can bind the same loopback port");
}

#[test]
#[ignore = "system: needs root"]
fn a_cut_blocks_all_traffic_between_two_hosts_until_it_is_healed() {
    let network = Network::of(3);
    let sockets: Vec<UdpSocket> = (0..3).map(|host| open_socket(network.host(host))).collect();
    let listener = network
        .host(1)
        .within(|| TcpListener::bind((network.host(1).address(), 0)))
        .unwrap();
    let address = listener.local_addr().unwrap();
    let connect = |host: usize| {
        network
            .host(host)
            .within(|| TcpStream::connect_timeout(&address, PACKET_TIMEOUT))
    };
    assert_eq!(reachability(&sockets[0], &sockets[1]), (true, true));
    assert!(connect(0).is_ok());

    network.cut(0, 1);
    assert_eq!(reachability(&sockets[0], &sockets[1]), (false, false));
    assert_eq!(
        reachability(&sockets[0], &sockets[2]),
        (true, true),
        "other hosts are not affected"
    );
    assert_eq!(connect(0).unwrap_err().kind(), ErrorKind::TimedOut);
    assert!(connect(2).is_ok());

    network.heal();
    assert_eq!(reachability(&sockets[0], &sockets[1]), (true, true));
    assert!(connect(0).is_ok());
}

#[test]
#[ignore = "system: needs root"]
fn a_one_way_cut_keeps_the_opposite_direction() {
    let network = Network::of(2);
    let (one, other) = (open_socket(network.host(0)), open_socket(network.host(1)));
    network.cut_one_way(0, 1);
    assert_eq!(reachability(&one, &other), (false, true));
    network.heal();
    network.cut_one_way(1, 0);
    assert_eq!(reachability(&one, &other), (true, false));
}

#[test]
#[ignore = "system: needs root"]
fn packet_loss_matches_the_configured_percentage() {
    const SENT: usize = 1_000;
    let network = Network::of(2);
    let (one, other) = (open_socket(network.host(0)), open_socket(network.host(1)));
    network.lose(0, 1, 30);
    for (from, to) in [(&one, &other), (&other, &one)] {
        let arrived = count_arrivals(from, to, SENT);
        report::figure("of 1,000 packets with 30 % loss arrived", arrived);
        // The expected 700, plus or minus five standard deviations of 14.5.
        assert!((628..=772).contains(&arrived), "{arrived}");
    }
    network.heal();
    assert_eq!(count_arrivals(&one, &other, SENT), SENT);
}

#[test]
#[ignore = "system: needs root"]
fn dropping_a_network_stops_all_its_processes() {
    let count_processes = |links: &[std::path::PathBuf]| {
        let processes = std::fs::read_dir("/proc").unwrap();
        let used = processes.filter_map(|process| std::fs::read_link(process.ok()?.path().join("ns/net")).ok());
        used.filter(|used| links.contains(used)).count()
    };
    let network = Network::of(2);
    let links: Vec<_> = (0..2)
        .map(|host| std::fs::read_link(network.host(host).namespace()).unwrap())
        .collect();
    // Open files keep the kernel from reusing the namespace numbers for the network of another test.
    let open_files = [0, 1].map(|host| std::fs::File::open(network.host(host).namespace()).unwrap());
    let node = network.host(0).spawn("test-node", &binary::test_node(), Signal::TERM);
    let node = node.start(tempfile::tempdir().unwrap());
    let node_namespace = format!("/proc/{}/ns/net", node.pid());
    wait_until("the process to enter the namespace of its host", || {
        std::fs::read_link(&node_namespace).ok().as_ref() == Some(&links[0])
    });
    assert_eq!(
        count_processes(&links),
        3,
        "one process that holds each namespace, and the node"
    );
    drop((node, network));
    assert_eq!(count_processes(&links), 0);
    drop(open_files);
}
