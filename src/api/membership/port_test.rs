//! Tests whether a UDP port of another peer can be reached. A QUIC server responds to an unknown version with its own
//! versions (RFC 9000 section 6), so the test needs no key and leaves no trace.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use evenkeel_core::sys;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::machine::wildcard_ip;

/// A long header with a reserved version, a destination id of 8 bytes, and no source id.
const HEADER: &[u8] = b"\xc0\x1a\x2a\x3a\x4a\x08evenkeel\x00";
/// Servers ignore shorter packets.
const PACKET_BYTES: usize = 1_200;
const RESEND_INTERVAL: Duration = Duration::from_millis(250);

/// Returns true if a QUIC server at `address` responds within `limit`.
pub(super) async fn is_port_open(address: SocketAddr, limit: Duration) -> io::Result<bool> {
    let socket = UdpSocket::bind(SocketAddr::new(wildcard_ip(address.ip()), 0)).await?;
    let mut packet = HEADER.to_vec();
    packet.resize(PACKET_BYTES, 0);

    let deadline = sys::now() + limit;
    while sys::now() < deadline {
        socket.send_to(&packet, address).await?;
        if let Ok(received) = timeout(RESEND_INTERVAL, receive_versions(&socket, address)).await {
            return received.map(|()| true);
        }
    }
    Ok(false)
}

async fn receive_versions(socket: &UdpSocket, server: SocketAddr) -> io::Result<()> {
    let mut packet = [0_u8; 128];
    loop {
        let (length, from) = socket.recv_from(&mut packet).await?;
        // Version 0 marks the list of versions.
        if from == server && length > HEADER.len() && packet[1..5] == [0; 4] {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_cluster::link::QuicLink;
    use socket2::Type;

    use super::*;

    #[tokio::test]
    async fn only_a_quic_server_counts_as_an_open_port() {
        let any_port = "127.0.0.1:0".parse().unwrap();
        let silent = sys::bind_socket(any_port, Type::DGRAM, |socket| socket.set_reuse_address(true)).unwrap();
        let address = silent.local_addr().unwrap().as_socket().unwrap();
        assert!(!is_port_open(address, RESEND_INTERVAL).await.unwrap());

        // This also shows that a later socket takes a shared port, as that of the trunks does.
        let limit = Duration::from_secs(30);
        let _open = QuicLink::open_test_port(address, limit).unwrap();
        assert!(is_port_open(address, limit).await.unwrap());
    }
}
