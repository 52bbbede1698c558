//! The PROXY protocol of HAProxy, versions 1 and 2: a header before all other bytes of a connection, which names the
//! client of a proxy. Sections refer to its specification, `proxy-protocol.txt`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::bounds::{HOST_BYTES_MAX, PROXY_HEADER_BYTES_MAX};
use crate::settings::Choice;

const V1_SIGNATURE: &[u8] = b"PROXY ";
/// Maximum length of a header of version 1, with the end of its line (section 2.1).
const V1_BYTES_MAX: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Length of the signature, the command, the family and the length field of version 2.
const V2_FIXED_BYTES: usize = 16;
// The commands of version 2, with the version in the upper four bits.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
// The address families and transport protocols of version 2.
const UNSPECIFIED: u8 = 0x00;
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;
/// Type of the extra field with the server name (`PP2_TYPE_AUTHORITY`, section 2.2.2).
const AUTHORITY: u8 = 0x02;

/// The connection that a client has opened, to this peer or to a proxy in front of it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ConnectionInfo {
    /// Address of the client.
    pub client: SocketAddr,
    /// Address to which the client has connected.
    pub destination: SocketAddr,
    /// Name that the client has requested in its TLS handshake (SNI), if it is known.
    pub server_name: Option<Arc<str>>,
    /// The certificate with which the client has proved its identity to this peer, as DER.
    pub client_certificate: Option<Arc<[u8]>>,
}

impl ConnectionInfo {
    /// Creates the description of a connection without a server name.
    pub fn new(client: SocketAddr, destination: SocketAddr) -> Self {
        let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        Self {
            client: canonical(client),
            destination: canonical(destination),
            server_name: None,
            client_certificate: None,
        }
    }
}

/// Returns a server name in lower case and without a final dot; `None` if these bytes are no host name.
pub fn parse_server_name(bytes: &[u8]) -> Option<Arc<str>> {
    let name = str::from_utf8(bytes.strip_suffix(b".").unwrap_or(bytes)).ok()?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    let is_name = (1..=HOST_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed);
    is_name.then(|| name.to_ascii_lowercase().into())
}

/// A version of the PROXY protocol.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ProxyVersion {
    /// A line of text.
    V1,
    /// A binary header, which also has the server name.
    V2,
}

impl ProxyVersion {
    /// Setting type for the version that nodes get.
    pub const SETTING: Choice<Self> = Choice::new(&[("v1", Self::V1), ("v2", Self::V2)]);

    /// Returns the name of the version in settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V2 => "v2",
        }
    }

    /// Returns the version of the header with which a connection begins, or `Some(None)` if it has no header. `None`:
    /// more bytes are needed.
    pub fn detect(bytes: &[u8]) -> Option<Option<Self>> {
        for (version, signature) in [(Self::V1, V1_SIGNATURE), (Self::V2, V2_SIGNATURE)] {
            if bytes.starts_with(signature) {
                return Some(Some(version));
            }
            if signature.starts_with(bytes) {
                return None;
            }
        }
        Some(None)
    }

    /// Returns the header for a connection, or a header without addresses if `connection` is `None`.
    pub fn header(self, connection: Option<&ConnectionInfo>) -> Vec<u8> {
        match (self, connection) {
            (Self::V1, Some(connection)) => v1_header_with_addresses(connection),
            (Self::V1, None) => b"PROXY UNKNOWN\r\n".to_vec(),
            (Self::V2, Some(connection)) => v2_header_with_addresses(connection),
            (Self::V2, None) => v2_header(LOCAL, UNSPECIFIED, &[]),
        }
    }
}

fn v1_header_with_addresses(connection: &ConnectionInfo) -> Vec<u8> {
    let [from_ip, to_ip] = ips_in_same_family(connection);
    let family = if from_ip.is_ipv4() { "TCP4" } else { "TCP6" };
    let from = v1_address(from_ip);
    let to = v1_address(to_ip);
    let from_port = connection.client.port();
    let to_port = connection.destination.port();
    format!("PROXY {family} {from} {to} {from_port} {to_port}\r\n").into_bytes()
}

fn v2_header_with_addresses(connection: &ConnectionInfo) -> Vec<u8> {
    let [from_ip, to_ip] = ips_in_same_family(connection);
    let family = if from_ip.is_ipv4() { TCP4 } else { TCP6 };

    let mut content = Vec::new();
    for ip in [from_ip, to_ip] {
        match ip {
            IpAddr::V4(ip) => content.extend(ip.octets()),
            IpAddr::V6(ip) => content.extend(ip.octets()),
        }
    }
    content.extend(connection.client.port().to_be_bytes());
    content.extend(connection.destination.port().to_be_bytes());
    if let Some(name) = &connection.server_name {
        content.push(AUTHORITY);
        push_with_length(&mut content, name.as_bytes());
    }
    v2_header(PROXY, family, &content)
}

/// Returns the IP addresses of the client and the destination. A header has one family for both, so an IPv4 address
/// beside an IPv6 address is mapped to IPv6.
fn ips_in_same_family(connection: &ConnectionInfo) -> [IpAddr; 2] {
    let ips = [connection.client.ip(), connection.destination.ip()];
    let has_ipv6 = ips.iter().any(IpAddr::is_ipv6);
    ips.map(|ip| match ip {
        IpAddr::V4(ip) if has_ipv6 => IpAddr::V6(ip.to_ipv6_mapped()),
        ip => ip,
    })
}

/// Formats an address for version 1, in which an IPv6 address has no dots.
fn v1_address(ip: IpAddr) -> String {
    match ip {
        IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some() => {
            let [.., high, low] = ip.segments();
            format!("::ffff:{high:x}:{low:x}")
        }
        ip => ip.to_string(),
    }
}

fn v2_header(command: u8, family: u8, content: &[u8]) -> Vec<u8> {
    let mut header = [V2_SIGNATURE, &[command, family]].concat();
    push_with_length(&mut header, content);
    header
}

fn push_with_length(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend(
        u16::try_from(bytes.len())
            .expect("addresses and names are short")
            .to_be_bytes(),
    );
    out.extend_from_slice(bytes);
}

/// A PROXY header that was received.
#[derive(Debug, Eq, PartialEq)]
pub struct ProxyHeader {
    /// Length of the header in bytes.
    pub length: usize,
    /// The connection of the client. `None`: the proxy names no client with an IP address, as in its health checks.
    pub connection: Option<ConnectionInfo>,
}

/// The reason why the PROXY header of a connection is not accepted.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ProxyHeaderError {
    /// A trusted proxy has sent no header.
    #[error("the sender is in trusted_proxies, but sends no PROXY header")]
    Missing,
    /// A sender that is no trusted proxy has sent a header.
    #[error("the sender is not in trusted_proxies, but sends a PROXY header")]
    Untrusted,
    /// The header is malformed, incomplete or too long.
    #[error("the PROXY header is malformed, incomplete or too long")]
    Malformed,
}

impl ProxyHeader {
    /// Parses the header at the start of a connection. `None`: more bytes are needed.
    pub fn parse(bytes: &[u8]) -> Option<Result<Self, ProxyHeaderError>> {
        let header = match ProxyVersion::detect(bytes)? {
            None => return Some(Err(ProxyHeaderError::Missing)),
            Some(ProxyVersion::V1) => match bytes.iter().take(V1_BYTES_MAX).position(|byte| *byte == b'\n') {
                Some(end) => Self::from_v1(&bytes[..=end]),
                None if bytes.len() < V1_BYTES_MAX => return None,
                None => None,
            },
            Some(ProxyVersion::V2) => {
                let &[.., command, family, high, low] = bytes.first_chunk::<V2_FIXED_BYTES>()?;
                let length = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low]));
                if length > PROXY_HEADER_BYTES_MAX {
                    return Some(Err(ProxyHeaderError::Malformed));
                }
                Self::from_v2(command, family, bytes.get(V2_FIXED_BYTES..length)?)
            }
        };
        Some(header.ok_or(ProxyHeaderError::Malformed))
    }

    /// Parses a header of version 1, such as `PROXY TCP4 192.0.2.1 192.0.2.2 56324 443`. Returns `None` if it is
    /// invalid. `PROXY UNKNOWN` is a valid header without addresses.
    fn from_v1(line: &[u8]) -> Option<Self> {
        let words: Vec<&str> = str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' ').collect();
        let connection = match words[..] {
            [_, "UNKNOWN", ..] => None,
            [_, family @ ("TCP4" | "TCP6"), from, to, from_port, to_port] => {
                let address = |ip: &str, port: &str| {
                    let ip: IpAddr = ip.parse().ok()?;
                    let has_wrong_family = ip.is_ipv4() != (family == "TCP4");
                    // `parse` would accept a port such as "+80".
                    if has_wrong_family || port.starts_with('+') {
                        return None;
                    }
                    Some(SocketAddr::new(ip, port.parse().ok()?))
                };
                Some(ConnectionInfo::new(address(from, from_port)?, address(to, to_port)?))
            }
            _ => return None,
        };

        Some(Self {
            length: line.len(),
            connection,
        })
    }

    fn from_v2(command: u8, family: u8, content: &[u8]) -> Option<Self> {
        let connection = match (command, family) {
            (PROXY, TCP4) => Some(parse_v2_connection::<4>(content)?),
            (PROXY, TCP6) => Some(parse_v2_connection::<16>(content)?),
            // UDP and Unix sockets count as unspecified (section 2.2).
            (LOCAL, _) | (PROXY, UNSPECIFIED | 0x12 | 0x22 | 0x31 | 0x32) => None,
            _ => return None,
        };
        Some(Self {
            length: V2_FIXED_BYTES + content.len(),
            connection,
        })
    }
}

/// Parses the addresses of `N` bytes, the ports and the extra fields of version 2. Unknown fields are skipped.
fn parse_v2_connection<const N: usize>(content: &[u8]) -> Option<ConnectionInfo>
where
    IpAddr: From<[u8; N]>,
{
    let (from, rest) = content.split_first_chunk::<N>()?;
    let (to, rest) = rest.split_first_chunk::<N>()?;
    let (from_port, rest) = rest.split_first_chunk()?;
    let (to_port, mut fields) = rest.split_first_chunk()?;
    let address = |ip: &[u8; N], port: &[u8; 2]| SocketAddr::new(IpAddr::from(*ip), u16::from_be_bytes(*port));
    let mut connection = ConnectionInfo::new(address(from, from_port), address(to, to_port));

    while !fields.is_empty() {
        let (&[kind, high, low], rest) = fields.split_first_chunk()?;
        let length = usize::from(u16::from_be_bytes([high, low]));
        let (value, rest) = rest.split_at_checked(length)?;
        if kind == AUTHORITY {
            connection.server_name = parse_server_name(value);
        }
        fields = rest;
    }
    Some(connection)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(client: &str, destination: &str, name: Option<&str>) -> Option<ConnectionInfo> {
        let addresses = ConnectionInfo::new(client.parse().unwrap(), destination.parse().unwrap());
        Some(ConnectionInfo {
            server_name: name.map(Arc::from),
            ..addresses
        })
    }

    const ADDRESSES: &[u8] = &[203, 0, 113, 7, 192, 0, 2, 1, 0x13, 0x88, 0x01, 0xbb];

    fn v2_with_fields(fields: &[u8]) -> Vec<u8> {
        v2_header(PROXY, TCP4, &[ADDRESSES, fields].concat())
    }

    #[test]
    fn a_header_is_read_only_when_it_is_complete() {
        let ipv4 = |name| connection("203.0.113.7:5000", "192.0.2.1:443", name);
        let longest = format!("PROXY UNKNOWN {0} {0} 65535 65535\r\n", ["ffff"; 8].join(":"));
        for (header, connection) in [
            (b"PROXY TCP4 203.0.113.7 192.0.2.1 5000 443\r\n".to_vec(), ipv4(None)),
            (
                b"PROXY TCP6 2001:db8::7 ::1 5000 443\r\n".to_vec(),
                connection("[2001:db8::7]:5000", "[::1]:443", None),
            ),
            (
                b"PROXY TCP6 ::ffff:203.0.113.7 ::ffff:192.0.2.1 5000 443\r\n".to_vec(),
                ipv4(None),
            ),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (longest.into_bytes(), None),
            (v2_with_fields(b""), ipv4(None)),
            (
                v2_with_fields(b"\xea\0\x02ab\x02\0\x07A.Test.\x04\0\0"),
                ipv4(Some("a.test")),
            ),
            (v2_with_fields(b"\x02\0\x03a\nb"), ipv4(None)),
            (v2_header(LOCAL, TCP4, ADDRESSES), None),
            (v2_header(LOCAL, TCP4, b""), None),
            (v2_header(PROXY, 0x31, &[0; 216]), None),
        ] {
            for end in 0..header.len() {
                assert_eq!(ProxyHeader::parse(&header[..end]), None, "{end} bytes of {header:?}");
            }
            let expected = ProxyHeader {
                length: header.len(),
                connection,
            };
            assert_eq!(
                ProxyHeader::parse(&[&header, &b"GET /\r\n"[..]].concat()),
                Some(Ok(expected)),
                "{header:?}"
            );
        }
    }

    #[test]
    fn other_first_bytes_are_rejected() {
        use ProxyHeaderError::{Malformed, Missing};
        for (bytes, error) in [
            (b"PO".to_vec(), Missing),
            (b"\r\nGET".to_vec(), Missing),
            (b"\x16".to_vec(), Missing),
            (b"PROXY TCP4 203.0.113.7 192.0.2.1 5000 443\n".to_vec(), Malformed),
            (b"PROXY TCP4 203.0.113.7 192.0.2.1 5000\r\n".to_vec(), Malformed),
            (b"PROXY TCP4 203.0.113.7 192.0.2.1 65536 443\r\n".to_vec(), Malformed),
            (b"PROXY TCP4 203.0.113.7 192.0.2.1 +1 443\r\n".to_vec(), Malformed),
            (b"PROXY TCP4 2001:db8::7 192.0.2.1 5000 443\r\n".to_vec(), Malformed),
            (b"PROXY UDP4 203.0.113.7 192.0.2.1 5000 443\r\n".to_vec(), Malformed),
            (format!("PROXY UNKNOWN {}\r\n", "x".repeat(92)).into_bytes(), Malformed),
            (v2_header(0x31, TCP4, ADDRESSES), Malformed),
            (v2_header(PROXY, 0x41, ADDRESSES), Malformed),
            (v2_header(PROXY, TCP6, ADDRESSES), Malformed),
            (v2_with_fields(b"\x02\0\x05a"), Malformed),
            (
                v2_with_fields(&[0; PROXY_HEADER_BYTES_MAX])[..V2_FIXED_BYTES].to_vec(),
                Malformed,
            ),
        ] {
            assert_eq!(ProxyHeader::parse(&bytes), Some(Err(error)), "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn headers_are_written_as_specified() {
        use ProxyVersion::{V1, V2};
        let named = connection("203.0.113.7:5000", "192.0.2.1:443", Some("a.test"));
        let mixed = connection("203.0.113.7:5000", "[2001:db8::1]:443", None);
        for (version, connection, expected) in [
            (V1, &named, &b"PROXY TCP4 203.0.113.7 192.0.2.1 5000 443\r\n"[..]),
            (V1, &mixed, b"PROXY TCP6 ::ffff:cb00:7107 2001:db8::1 5000 443\r\n"),
            (V1, &None, b"PROXY UNKNOWN\r\n"),
            (
                V2,
                &named,
                b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x15\xcb\0\x71\x07\xc0\0\x02\x01\x13\x88\x01\xbb\x02\0\x06a.test",
            ),
            (V2, &None, b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"),
        ] {
            assert_eq!(version.header(connection.as_ref()), expected);
        }
        assert_eq!(
            ProxyHeader::parse(&V2.header(mixed.as_ref()))
                .unwrap()
                .unwrap()
                .connection,
            mixed
        );
    }
}
