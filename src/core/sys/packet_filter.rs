//! Filters with which the kernel drops packets before they reach a socket (classic BPF).

use std::io;
use std::net::IpAddr;

use socket2::{SockFilter, Socket};

/// Loads 32 bits of the packet.
const LOAD_WORD: u16 = 0x20;
const AND: u16 = 0x54;
const JUMP_IF_EQUAL: u16 = 0x15;
/// Ends the program with the number of bytes to keep.
const RETURN: u16 = 0x06;
const KEEP: u32 = u32::MAX;
const DROP: u32 = 0;
/// The offset at which the filter of a TCP socket finds the IP header. The TCP header is at 0.
const IP_HEADER: u32 = 0xfff0_0000;

/// A condition on 32 bits of a packet: those in `mask` have this value.
#[derive(Clone, Copy, Debug)]
pub struct PacketWord {
    /// The position of the first byte.
    pub offset: u32,
    /// The bits to compare.
    pub mask: u32,
    /// The expected value of these bits.
    pub value: u32,
}

impl PacketWord {
    /// Returns the conditions for an IP address at this position.
    pub fn for_address(offset: u32, address: IpAddr) -> Vec<Self> {
        let words = match address {
            IpAddr::V4(address) => vec![address.to_bits()],
            IpAddr::V6(address) => address
                .octets()
                .as_chunks()
                .0
                .iter()
                .map(|word| u32::from_be_bytes(*word))
                .collect(),
        };

        (offset..)
            .step_by(4)
            .zip(words)
            .map(|(offset, value)| Self {
                offset,
                mask: u32::MAX,
                value,
            })
            .collect()
    }
}

/// Lets only those packets reach a socket that meet all conditions.
pub fn keep_packets(socket: &Socket, conditions: Vec<PacketWord>) -> io::Result<()> {
    socket.attach_filter(&compile(&[conditions], KEEP, DROP))
}

/// Lets a listening socket ignore attempts to connect to these addresses, and accept all others. Clients get no error,
/// and try again after a second. Open connections go on.
pub fn pause_connections(listener: &Socket, addresses: &[IpAddr]) -> io::Result<()> {
    if addresses.is_empty() {
        return listener.detach_filter().or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        });
    }

    let rules: Vec<_> = addresses.iter().copied().map(connection_attempt_rule).collect();
    listener.attach_filter(&compile(&rules, DROP, KEEP))
}

/// Returns the conditions for the first packet of a TCP connection to this address.
fn connection_attempt_rule(address: IpAddr) -> Vec<PacketWord> {
    let (version, destination_offset) = if address.is_ipv4() { (4, 16) } else { (6, 24) };
    let syn_without_ack = PacketWord {
        offset: 12,
        mask: 0x12 << 16,
        value: 0x02 << 16,
    };
    let version = PacketWord {
        offset: IP_HEADER,
        mask: 0xf << 28,
        value: version << 28,
    };

    let mut rule = vec![syn_without_ack, version];
    rule.extend(PacketWord::for_address(IP_HEADER + destination_offset, address));
    rule
}

/// Returns a program that ends with `on_match` if all conditions of one rule are met.
fn compile(rules: &[Vec<PacketWord>], on_match: u32, otherwise: u32) -> Vec<SockFilter> {
    let mut program = Vec::new();
    for rule in rules {
        for (index, word) in rule.iter().enumerate() {
            let to_next_rule = u8::try_from(3 * (rule.len() - index - 1) + 1).expect("a rule has few conditions");
            program.extend([
                SockFilter::new(LOAD_WORD, 0, 0, word.offset),
                SockFilter::new(AND, 0, 0, word.mask),
                SockFilter::new(JUMP_IF_EQUAL, 0, to_next_rule, word.value),
            ]);
        }
        program.push(SockFilter::new(RETURN, 0, 0, on_match));
    }
    program.push(SockFilter::new(RETURN, 0, 0, otherwise));
    program
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use socket2::SockRef;

    use super::*;

    #[test]
    #[ignore = "system: some kernels let only privileged processes filter a TCP socket"]
    fn a_pause_delays_only_new_connections_to_its_addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(200));
        let (mut client, (mut server, _)) = (connect().unwrap(), listener.accept().unwrap());
        for (paused, expected) in [
            (
                &["2001:db8::1", "127.0.0.2", "127.0.0.1"][..],
                Err(io::ErrorKind::TimedOut),
            ),
            (&["2001:db8::1", "127.0.0.2"], Ok(())),
            (&["127.0.0.1"], Err(io::ErrorKind::TimedOut)),
            (&[], Ok(())),
            (&[], Ok(())),
        ] {
            let paused: Vec<IpAddr> = paused.iter().map(|address| address.parse().unwrap()).collect();
            pause_connections(&SockRef::from(&listener), &paused).unwrap();
            assert_eq!(
                connect().map(drop).map_err(|error| error.kind()),
                expected,
                "{paused:?}"
            );
            client.write_all(b"x").unwrap();
            server.read_exact(&mut [0]).unwrap();
        }
    }
}
