//! Addresses of nodes, as users write them.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::settings::{Text, ValueError, parse_text, quote};

/// The host in the address of a node or server: an IP address or a name.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Host {
    /// A literal IP address, which needs no DNS lookup.
    Ip(IpAddr),
    /// A name in lower case, which is resolved again when its TTL expires, or the absolute path of a Unix socket.
    Name(Arc<str>),
}

impl Host {
    /// Returns the path if this is a Unix socket.
    pub fn socket_path(&self) -> Option<&Path> {
        match self {
            Self::Name(name) if name.starts_with('/') => Some(Path::new(&**name)),
            _ => None,
        }
    }

    /// Returns one spelling for the hosts that may be the same server, as far as that is known without a lookup.
    fn to_canonical(&self) -> Self {
        const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

        match self {
            Self::Ip(ip) => {
                let ip = ip.to_canonical();
                // A server usually listens at both loopback addresses, and a connection to 0.0.0.0 arrives there too.
                let is_local = ip.is_unspecified() || ip == IpAddr::V6(Ipv6Addr::LOCALHOST);
                Self::Ip(if is_local { LOCAL } else { ip })
            }
            // `/run//./app.sock` becomes `/run/app.sock`.
            Self::Name(path) if self.socket_path().is_some() => {
                let path: PathBuf = Path::new(&**path).components().collect();
                Self::Name(Arc::from(&*path.to_string_lossy()))
            }
            Self::Name(name) => match name.strip_suffix('.').unwrap_or(name) {
                "localhost" => Self::Ip(LOCAL),
                name => Self::Name(Arc::from(name)),
            },
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(IpAddr::V6(ip)) => write!(f, "[{ip}]"),
            Self::Ip(ip) => write!(f, "{ip}"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// A node's address: `10.0.1.10:8000`, `web.internal:80`, `http://host[:port]`, `https://host[:port]`, the path of a
/// Unix socket: `unix:/run/app.sock`, or the name of a service with SRV records: `_http._tcp.web.internal`.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct NodeAddress {
    /// Uses TLS for connections to the node.
    pub tls: bool,
    /// Host name or literal address. With TLS, the certificate must be valid for it.
    pub host: Host,
    /// TCP port; 0 for Unix sockets, and if the SRV records of the host name have the ports.
    pub port: u16,
}

/// The reason why a text is not a node address.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum AddressError {
    /// The scheme is neither `http` nor `https`.
    #[error("unknown scheme {0:?}; use host:port, http://host or https://host")]
    Scheme(String),
    /// The port is missing, and no scheme implies one.
    #[error("the port is missing; write host:port, or https://host for port 443")]
    PortMissing,
    /// The port is not a number from 1 to 65535.
    #[error("port {0:?} is not a number from 1 to 65535")]
    Port(String),
    /// The host is empty, too long, or has characters that are not allowed in a host name.
    #[error("{0:?} is not a valid host name or IP address (write IPv6 addresses in brackets)")]
    Host(String),
    /// An IPv6 address is written without brackets. The text is the address with brackets.
    #[error("an IPv6 address is written in brackets: {0:?}")]
    BracketsMissing(String),
    /// The port is followed by more text.
    #[error("nothing may follow the port of an address; remove {0:?}")]
    Trailing(String),
}

impl NodeAddress {
    /// Setting type for the address of a node.
    pub const SETTING: Text<Self> = Text::new(
        "\"host:port\", \"http://host\", \"https://host\", \"unix:/path\", or \"_http._tcp.domain\" for a service with \
         SRV records",
        |text| match Self::from_text_without_port(text) {
            Some(address) => Ok(address),
            None if text.starts_with('/') || text.starts_with("unix/") => {
                Err(ValueError::new("it is the path of a socket").with_hint("write it like \"unix:/run/app.sock\""))
            }
            None if text.trim().contains(' ') => Err(ValueError::new("it contains a space")
                .with_hint("write only the address; settings such as weight are keys of a [[pool.node]]")),
            None if ends_with_path(text) => {
                let hint = "to add a path to requests, write rewrite = { prefix = \"/\", to = \"/app/\" } in the site \
                            or route";
                parse_text(text).map_err(|error| error.with_hint(hint))
            }
            None => parse_text(text),
        },
        quote,
    );

    /// Reads an address without a port, which only nodes can have: the name of a service, or the path of a Unix socket.
    /// `None` for any other text.
    pub fn from_text_without_port(text: &str) -> Option<Self> {
        let path = text
            .strip_prefix("unix:")
            .map(|path| path.strip_prefix("//").unwrap_or(path));
        let is_path = |path: &&str| path.starts_with('/') && !path.ends_with('/') && !path.contains(char::is_control);
        let socket = path.filter(is_path).map(|path| Self {
            tls: false,
            host: Host::Name(path.into()),
            port: 0,
        });
        socket.or_else(|| Self::from_service_name(text))
    }

    /// Reads the name of a service: a host name without a port that begins with `_<service>._tcp.` (RFC 2782). `None`
    /// for any other text.
    pub fn from_service_name(text: &str) -> Option<Self> {
        let is_service = is_host_name(text) && !service_domain(text)?.is_empty();
        is_service.then(|| Self {
            tls: false,
            host: Host::Name(Arc::from(text.to_ascii_lowercase())),
            port: 0,
        })
    }

    /// Returns the domain of a service with SRV records: `web.internal` for `_http._tcp.web.internal`. `None` if the
    /// address has a port of its own.
    pub fn service_domain(&self) -> Option<&str> {
        match &self.host {
            Host::Name(name) if self.port == 0 => service_domain(name),
            _ => None,
        }
    }

    /// Returns the host and the port in a form that is equal for all spellings of one server: `localhost:80`,
    /// `127.0.0.1:80` and `[::1]:80`, or `web.internal:80` and `web.internal.:80`.
    pub fn server(&self) -> (Host, u16) {
        (self.host.to_canonical(), self.port)
    }

    /// Returns the value of a `Host` header for this node. The port is left out if the scheme implies it.
    pub fn authority(&self) -> String {
        if self.host.socket_path().is_some() {
            return "localhost".to_owned();
        }
        let implied = if self.tls { 443 } else { 80 };
        if self.port == implied {
            self.host.to_string()
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Returns the node's IP address and port, or `None` if the host is a name. A Unix socket has an address that
    /// leads nowhere, and only distinguishes the sockets.
    pub fn literal(&self) -> Option<SocketAddr> {
        match &self.host {
            Host::Ip(ip) => Some(SocketAddr::new(*ip, self.port)),
            Host::Name(name) => self.host.socket_path().map(|_| placeholder_address(name)),
        }
    }
}

/// Returns true for an address with the path of a URL, such as `10.0.1.10:8000/app`.
fn ends_with_path(text: &str) -> bool {
    matches!(text.parse::<NodeAddress>(), Err(AddressError::Trailing(rest)) if rest.starts_with('/') && rest != "/")
}

/// Returns the address in `100::/64` that stands for a name. It leads nowhere (RFC 6666).
pub(super) fn placeholder_address(name: &str) -> SocketAddr {
    const DISCARD_PREFIX: u128 = 0x100 << 112;
    let hash = xxhash_rust::xxh3::xxh3_64(name.as_bytes());
    SocketAddr::new(Ipv6Addr::from(DISCARD_PREFIX | u128::from(hash)).into(), 0)
}

impl From<SocketAddr> for NodeAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            tls: false,
            host: Host::Ip(address.ip()),
            port: address.port(),
        }
    }
}

/// Adds the brackets to an IPv6 address without them: `fd00::1:8000` becomes `[fd00::1]:8000`, and `fd00::1` becomes
/// `[fd00::1]`. Returns `None` for any other text.
fn add_ipv6_brackets(text: &str) -> Option<String> {
    /// Minimum number that is read as a port. A lower one is more likely the last group of the IPv6 address.
    const PORT_MIN: u16 = 80;
    let with_port = text.rsplit_once(':').filter(|(host, port)| {
        host.parse::<Ipv6Addr>().is_ok() && port.parse::<u16>().is_ok_and(|port| port >= PORT_MIN)
    });
    match with_port {
        Some((host, port)) => Some(format!("[{host}]:{port}")),
        None => text.parse::<Ipv6Addr>().is_ok().then(|| format!("[{text}]")),
    }
}

/// Returns the part of a service name after `_<service>._tcp.`.
fn service_domain(name: &str) -> Option<&str> {
    let (service, rest) = name.split_once('.')?;
    let (protocol, domain) = rest.split_once('.')?;
    (service.len() > 1 && service.starts_with('_') && protocol.eq_ignore_ascii_case("_tcp")).then_some(domain)
}

/// Returns whether `name` is a host name: labels of letters, digits, `-` and `_`, at most 253 bytes (RFC 1123 section
/// 2.1; `_` is common in internal networks).
fn is_host_name(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    !name.is_empty()
        && name.len() <= 253
        && name.split('.').all(|label| {
            !label.is_empty()
                && label.len() <= 63
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        })
        // The last label of a name is not a number. Otherwise "1.2.3.400" would be a name.
        && !name.rsplit('.').next().is_some_and(|last| last.bytes().all(|b| b.is_ascii_digit()))
}

impl FromStr for NodeAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (tls, implied_port, rest) = match text.split_once("://") {
            Some(("http", rest)) => (false, Some(80), rest),
            Some(("https", rest)) => (true, Some(443), rest),
            Some((scheme, _)) => return Err(AddressError::Scheme(scheme.to_owned())),
            // The path of a socket, as in nginx and HAProxy.
            None if text.starts_with("unix:/") => return Err(AddressError::Scheme("unix".to_owned())),
            None => (false, None, text),
        };

        let is_url = implied_port.is_some();
        let rest = if is_url {
            rest.strip_suffix('/').unwrap_or(rest)
        } else {
            rest
        };
        if let Some(start) = rest.find(['/', '?', '#']) {
            return Err(AddressError::Trailing(rest[start..].to_owned()));
        }
        if let Some(address) = add_ipv6_brackets(rest) {
            return Err(AddressError::BracketsMissing(address));
        }

        let (host, port) = split_host_and_port(rest)?;
        let port = match (port, implied_port) {
            (Some(port), _) => parse_port(port)?,
            (None, Some(implied_port)) => implied_port,
            (None, None) => return Err(AddressError::PortMissing),
        };
        Ok(Self { tls, host, port })
    }
}

/// Parses the host in `host:port` or `[host]:port`, and returns it with the text of the port, if there is one.
fn split_host_and_port(text: &str) -> Result<(Host, Option<&str>), AddressError> {
    if let Some(bracketed) = text.strip_prefix('[') {
        let (host, after) = bracketed
            .split_once(']')
            .ok_or_else(|| AddressError::Host(text.to_owned()))?;
        let ip = host.parse().map_err(|_| AddressError::Host(host.to_owned()))?;
        let port = match after.strip_prefix(':') {
            Some(port) => Some(port),
            None if after.is_empty() => None,
            None => return Err(AddressError::Trailing(after.to_owned())),
        };
        return Ok((Host::Ip(IpAddr::V6(ip)), port));
    }

    let (host, port) = match text.split_once(':') {
        Some((host, port)) => (host, Some(port)),
        None => (text, None),
    };
    let host = match host.parse::<IpAddr>() {
        Ok(ip) => Host::Ip(ip),
        Err(_) if is_host_name(host) => Host::Name(Arc::from(host.to_ascii_lowercase())),
        Err(_) => return Err(AddressError::Host(host.to_owned())),
    };
    Ok((host, port))
}

/// Parses a port from 1 to 65535. Only digits are allowed, although `u16` also accepts a leading `+`.
fn parse_port(text: &str) -> Result<u16, AddressError> {
    match text.parse::<u16>() {
        Ok(port) if port != 0 && text.bytes().all(|byte| byte.is_ascii_digit()) => Ok(port),
        _ => Err(AddressError::Port(text.to_owned())),
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.tls {
            f.write_str("https://")?;
        }
        match self.port {
            0 if self.host.socket_path().is_some() => write!(f, "unix:{}", self.host),
            0 => write!(f, "{}", self.host),
            port => write!(f, "{}:{port}", self.host),
        }
    }
}

impl Serialize for NodeAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for NodeAddress {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::from_text_without_port(&text).map_or_else(|| text.parse().map_err(D::Error::custom), Ok)
    }
}

/// Returns the port at the end of an invalid address, or a valid port, so that a hint can be copied as it is.
pub fn port_for_hint(address: &str) -> u16 {
    address
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok())
        .unwrap_or(8000)
}

/// Setting type for an address to listen on.
pub const LISTEN_ADDRESS: Text<SocketAddr> = Text::new(
    "an IP address and a port, \"127.0.0.1:8000\" or \"[::1]:8000\"; port 0 is any free port",
    |text| {
        text.parse().map_err(|_| {
            let port = port_for_hint(text);
            let hint = format!(
                "write \"127.0.0.1:{port}\" for this machine only, or \"0.0.0.0:{port}\" for all of its IPv4 addresses"
            );
            ValueError::new("it is not an IP address with a port from 0 to 65535").with_hint(hint)
        })
    },
    quote,
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_and_normalized() {
        for (text, shown, authority) in [
            ("10.0.1.10:8000", "10.0.1.10:8000", "10.0.1.10:8000"),
            ("Web.Internal:80", "web.internal:80", "web.internal"),
            ("[::1]:9000", "[::1]:9000", "[::1]:9000"),
            ("https://eu.example.com", "https://eu.example.com:443", "eu.example.com"),
            (
                "https://eu.example.com/",
                "https://eu.example.com:443",
                "eu.example.com",
            ),
            ("https://[::1]:8443", "https://[::1]:8443", "[::1]:8443"),
            ("http://a_b.example", "a_b.example:80", "a_b.example"),
        ] {
            let address: NodeAddress = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(address.to_string(), shown);
            assert_eq!(address.authority(), authority);
        }
    }

    #[test]
    fn a_service_name_has_no_port_and_a_domain() {
        let service = NodeAddress::from_service_name("_HTTP._tcp.Web.Internal").unwrap();
        assert_eq!(
            (service.to_string().as_str(), service.port),
            ("_http._tcp.web.internal", 0)
        );
        assert_eq!(service.service_domain(), Some("web.internal"));
        let json = serde_json::to_string(&service).unwrap();
        assert_eq!(serde_json::from_str::<NodeAddress>(&json).unwrap(), service);
        for text in [
            "web.internal",
            "_http._tcp",
            "_http._udp.web",
            "_._tcp.web",
            "_http._tcp.web:80",
            "_http._tcp.",
        ] {
            assert_eq!(NodeAddress::from_service_name(text), None, "{text}");
        }
        // With a port, it is a host name like any other.
        let host: NodeAddress = "_http._tcp.web.internal:80".parse().unwrap();
        assert_eq!(host.service_domain(), None);
        assert_eq!(
            "_http._tcp.web.internal".parse::<NodeAddress>(),
            Err(AddressError::PortMissing)
        );
    }

    #[test]
    fn a_unix_socket_has_a_path_and_an_address_of_its_own() {
        let read = NodeAddress::from_text_without_port;
        let socket = read("unix:/run/App.sock").unwrap();
        assert_eq!(socket, read("unix:///run/App.sock").unwrap());
        assert_eq!(
            (socket.to_string(), socket.authority()),
            ("unix:/run/App.sock".into(), "localhost".into())
        );
        assert_eq!(socket.host.socket_path(), Some(Path::new("/run/App.sock")));
        assert_eq!(
            serde_json::from_str::<NodeAddress>("\"unix:/run/App.sock\"").unwrap(),
            socket
        );
        assert!(socket.literal().unwrap().to_string().starts_with("[100::"));
        assert_ne!(socket.literal(), read("unix:/run/app.sock").unwrap().literal());
        for text in [
            "unix:",
            "unix:app.sock",
            "unix:/run/",
            "unix://app.sock",
            "unix:/run/a\nb",
            "/run/app.sock",
        ] {
            assert_eq!(read(text), None, "{text:?}");
        }
    }

    #[test]
    fn an_invalid_address_is_an_error_with_its_cause() {
        for (text, why) in [
            ("", AddressError::Host(String::new())),
            ("web", AddressError::PortMissing),
            ("web:0", AddressError::Port("0".into())),
            ("web:+80", AddressError::Port("+80".into())),
            ("web:65536", AddressError::Port("65536".into())),
            ("1.2.3.400:80", AddressError::Host("1.2.3.400".into())),
            ("ftp://web:21", AddressError::Scheme("ftp".into())),
            ("unix:/run/app.sock", AddressError::Scheme("unix".into())),
            ("http://web/path", AddressError::Trailing("/path".into())),
            ("::1:80", AddressError::BracketsMissing("[::1]:80".into())),
            ("fd00::1:8000", AddressError::BracketsMissing("[fd00::1]:8000".into())),
            ("fd00::1", AddressError::BracketsMissing("[fd00::1]".into())),
            (
                "https://fd00::1:8443",
                AddressError::BracketsMissing("[fd00::1]:8443".into()),
            ),
            ("[::1", AddressError::Host("[::1".into())),
            ("user@web:80", AddressError::Host("user@web".into())),
        ] {
            assert_eq!(text.parse::<NodeAddress>(), Err(why), "{text:?}");
        }
    }
}
