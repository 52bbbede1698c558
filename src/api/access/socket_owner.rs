//! Finds the account that owns the other end of a TCP connection on this machine.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::net::{IpAddr, SocketAddr};

use evenkeel_core::sys::spawn_blocking;
use socket2::{Domain, Protocol, Socket, Type};

// The constants of sock_diag(7).
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u8 = 10;
const REQUEST_BYTES: u32 = 72;

/// The kernel lists sockets page by page, and may skip one if others close meanwhile.
const LIST_ATTEMPTS: usize = 2;

/// A socket as the kernel describes it.
#[derive(Debug, Eq, PartialEq)]
struct SocketEntry {
    user: u32,
    inode: u32,
}

/// Returns true if root or the account of this process has connected from `client` to `server`.
pub(crate) async fn is_own_account(client: SocketAddr, server: SocketAddr) -> bool {
    let [client, server] = [client, server].map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));

    // The list takes milliseconds, and much longer at a busy peer. But the unit of the service forbids netlink.
    let mut entry = ask_netlink(client, server);
    if entry.is_none() {
        let search = move || (0..LIST_ATTEMPTS).find_map(|_| search_lists(client, server));
        entry = spawn_blocking(search).await.ok().flatten();
    }

    // A socket that its process has closed has no inode, and is listed as one of root.
    entry.is_some_and(|entry| entry.inode != 0 && [0, rustix::process::geteuid().as_raw()].contains(&entry.user))
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

/// Asks the kernel for one socket, with a `nlmsghdr` and an `inet_diag_req_v2`.
fn ask_netlink(client: SocketAddr, server: SocketAddr) -> Option<SocketEntry> {
    let family = if client.is_ipv4() { AF_INET } else { AF_INET6 };
    let padded = |address: SocketAddr| octets(address.ip()).into_iter().chain([0; 12]).take(16);

    let mut request = Vec::from(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0; 8]); // sequence number and sender
    request.extend([family, IPPROTO_TCP, 0, 0]);
    request.extend([0xff; 4]); // all states
    request.extend(client.port().to_be_bytes());
    request.extend(server.port().to_be_bytes());
    request.extend(padded(client).chain(padded(server)));
    request.extend([0; 4]); // any interface
    request.extend([0xff; 8]); // no cookie

    // The kernel has responded when `send` returns.
    let protocol = Protocol::from(NETLINK_SOCK_DIAG);
    let mut socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM.nonblocking(), Some(protocol)).ok()?;
    socket.send(&request).ok()?;
    let mut buffer = [0; 1_024];
    let length = socket.read(&mut buffer).ok()?;
    let response = buffer.get(..length)?;

    // The offsets are those of an `inet_diag_msg` after its `nlmsghdr`. If the connection is gone, the kernel describes
    // a listener at the client's port in its place.
    if response.get(4..6)? != SOCK_DIAG_BY_FAMILY.to_ne_bytes() || *response.get(17)? == TCP_LISTEN {
        return None;
    }
    let number_at = |offset: usize| Some(u32::from_ne_bytes(*response.get(offset..)?.first_chunk()?));
    Some(SocketEntry {
        user: number_at(80)?,
        inode: number_at(84)?,
    })
}

/// Searches the lists of all TCP sockets. That for IPv6 also has the sockets that reach IPv4 by a mapped address.
/// Blocks.
fn search_lists(client: SocketAddr, server: SocketAddr) -> Option<SocketEntry> {
    let as_ipv6 = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => SocketAddr::from((ip.to_ipv6_mapped(), address.port())),
        IpAddr::V6(_) => address,
    };

    let of_ipv4 = client.is_ipv4().then(|| search_list("tcp", client, server));
    of_ipv4
        .flatten()
        .or_else(|| search_list("tcp6", as_ipv6(client), as_ipv6(server)))
}

fn search_list(name: &str, client: SocketAddr, server: SocketAddr) -> Option<SocketEntry> {
    let wanted = format!(": {} {} ", as_listed(client), as_listed(server));
    // The threads of a program may be in different network namespaces.
    let list = BufReader::new(File::open(format!("/proc/thread-self/net/{name}")).ok()?);
    let line = list.lines().map_while(Result::ok).find(|line| line.contains(&wanted))?;

    let column = |index: usize| line.split_whitespace().nth(index)?.parse().ok();
    Some(SocketEntry {
        user: column(7)?,
        inode: column(9)?,
    })
}

/// Formats an address as the lists do: 127.0.0.1:8080 is `0100007F:1F90` on a little-endian machine.
fn as_listed(address: SocketAddr) -> String {
    let mut text = String::new();
    for word in octets(address.ip()).as_chunks().0 {
        text += &format!("{:08X}", u32::from_ne_bytes(*word));
    }
    format!("{text}:{:04X}", address.port())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_connection_has_an_owner_until_its_client_closes_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();

        assert!(is_own_account(client, server).await);
        if let Some(listed) = search_lists(client, server) {
            assert_eq!(listed.user, rustix::process::geteuid().as_raw());
            assert!(ask_netlink(client, server).is_none_or(|asked| asked == listed));
        }

        // A process that another test is starting may have a copy of the socket for a moment.
        let closed = async {
            while is_own_account(client, server).await {
                tokio::task::yield_now().await;
            }
        };
        drop(stream);
        tokio::time::timeout(Duration::from_secs(10), closed).await.unwrap();
    }
}
