//! Addresses of APIs, as users write them.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::str::FromStr;
use std::{fmt, io};

use evenkeel_core::model::{AddressError, Host, NodeAddress};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::config::{COMMAND_SOCKET, Environment, MachineDefaults};

/// Address of a peer's API.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum ApiAddress {
    /// A TCP address, with or without TLS.
    Net(NodeAddress),
    /// A Unix socket on this machine.
    Unix(PathBuf),
}

impl ApiAddress {
    /// Returns the address of the peer on this machine: its socket for commands, if this user may connect, or else
    /// 127.0.0.1:8080.
    pub(crate) fn on_this_machine() -> Self {
        // If another service runs the command, the environment names the folder of that service.
        let environment = Environment::of_process();
        let of_package = PathBuf::from("/run/evenkeel/commands.sock");
        let machine = MachineDefaults::of_process(&environment);
        let in_data_folder = machine.state.of(&machine.peer_id).join(COMMAND_SOCKET);

        Self::of_sockets(
            environment
                .command_socket()
                .into_iter()
                .chain([of_package, in_data_folder]),
        )
    }

    /// Returns the first of these sockets to which this user may connect, or else 127.0.0.1:8080.
    fn of_sockets(sockets: impl IntoIterator<Item = PathBuf>) -> Self {
        let open = sockets.into_iter().find(|socket| UnixStream::connect(socket).is_ok());
        open.map_or_else(
            || Self::Net(SocketAddr::from((Ipv4Addr::LOCALHOST, 8080)).into()),
            Self::Unix,
        )
    }

    /// Returns true if the peer on this machine has a socket for commands to which this user may not connect.
    pub(crate) fn needs_other_user() -> bool {
        let connected = UnixStream::connect("/run/evenkeel/commands.sock");
        connected.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Returns true for the socket at which a peer accepts the commands of its machine.
    pub(super) fn is_command_socket(&self) -> bool {
        matches!(self, Self::Unix(path) if path.ends_with(COMMAND_SOCKET))
    }

    /// Returns true if the address uses TLS.
    pub(crate) fn is_tls(&self) -> bool {
        matches!(self, Self::Net(address) if address.tls)
    }

    /// Returns true if others could read the traffic: the address is on the network, without TLS.
    pub(crate) fn is_unencrypted_remote(&self) -> bool {
        !self.is_tls() && !self.is_local()
    }

    /// Returns true if the address is on this machine.
    pub(super) fn is_local(&self) -> bool {
        match self {
            Self::Unix(_) => true,
            Self::Net(address) => match &address.host {
                Host::Ip(ip) => ip.to_canonical().is_loopback(),
                Host::Name(name) => name.eq_ignore_ascii_case("localhost"),
            },
        }
    }

    /// Returns the address at which a client of this one reaches the API once it listens on `new`.
    pub(crate) fn after_move(&self, new: Self) -> Self {
        match (self, new) {
            // A peer may know its machine by another address than its clients do.
            (Self::Net(old), Self::Net(new)) if !self.is_local() => Self::Net(NodeAddress {
                host: old.host.clone(),
                ..new
            }),
            (_, new) => new,
        }
    }

    /// Returns the value of the `Host` header for requests to this address.
    pub(crate) fn authority(&self) -> String {
        match self {
            Self::Net(address) => address.authority(),
            Self::Unix(_) => "localhost".to_owned(),
        }
    }
}

impl FromStr for ApiAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORMS: &str = "Use host:port, such as 127.0.0.1:8080, https://host:port or unix:/path. A peer prints \
            the address of its API when it starts. For a site with the API, use https://host.";

        if let Some(path) = text.strip_prefix("unix:") {
            return Ok(Self::Unix(PathBuf::from(path)));
        }

        let address: NodeAddress = text.parse().map_err(|error| {
            let message = match error {
                // The rest of the message is about nodes.
                AddressError::PortMissing => "the port is missing".to_owned(),
                AddressError::Scheme(scheme) => format!("the API uses http or https, not {scheme}"),
                error => error.to_string(),
            };

            // The text may be only a port, or only a host.
            let guesses = [format!("127.0.0.1:{text}"), format!("{text}:8080")];
            match guesses.iter().find(|guess| guess.parse::<NodeAddress>().is_ok()) {
                Some(guess) if *guess == guesses[1] => {
                    format!("{message}; did you mean https://{text} or {guess}?\n  {FORMS}")
                }
                Some(guess) => format!("{message}; did you mean {guess}?\n  {FORMS}"),
                None => format!("{message}\n  {FORMS}"),
            }
        })?;
        Ok(Self::Net(address))
    }
}

impl fmt::Display for ApiAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Net(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

impl Serialize for ApiAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ApiAddress {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_addresses_may_have_a_scheme() {
        for (text, authority) in [
            ("127.0.0.1:8080", "127.0.0.1:8080"),
            ("http://127.0.0.1:8080/", "127.0.0.1:8080"),
            ("localhost:80", "localhost"),
            ("[::1]:8080", "[::1]:8080"),
            ("https://10.0.0.1:8080", "10.0.0.1:8080"),
            ("https://lb.example.com", "lb.example.com"),
            ("https://lb.example.com:443/", "lb.example.com"),
            ("unix:/run/evenkeel/api.sock", "localhost"),
        ] {
            assert_eq!(text.parse::<ApiAddress>().unwrap().authority(), authority);
        }
        for invalid in ["", "8080", "http://127.0.0.1:8080/api"] {
            assert!(invalid.parse::<ApiAddress>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn commands_use_the_first_socket_that_accepts_connections() {
        let folder = tempfile::tempdir().unwrap();
        let [missing, open] = ["missing.sock", "open.sock"].map(|name| folder.path().join(name));
        let _listener = std::os::unix::net::UnixListener::bind(&open).unwrap();
        assert_eq!(
            ApiAddress::of_sockets([missing.clone(), open.clone()]),
            ApiAddress::Unix(open)
        );
        assert_eq!(ApiAddress::of_sockets([missing]).to_string(), "127.0.0.1:8080");
    }

    #[test]
    fn clients_on_other_machines_reach_a_moved_api_at_the_same_host() {
        for (old, new, expected) in [
            ("127.0.0.1:8080", "http://127.0.0.1:9090", "127.0.0.1:9090"),
            (
                "unix:/run/evenkeel/api.sock",
                "https://0.0.0.0:9090",
                "https://0.0.0.0:9090",
            ),
            (
                "localhost:8080",
                "unix:/run/evenkeel/api.sock",
                "unix:/run/evenkeel/api.sock",
            ),
            (
                "https://lb.example:8080",
                "https://10.0.0.1:9090",
                "https://lb.example:9090",
            ),
        ] {
            let [old, new] = [old, new].map(|text| text.parse::<ApiAddress>().unwrap());
            assert_eq!(old.after_move(new).to_string(), expected);
        }
    }

    #[test]
    fn invalid_api_addresses_get_a_hint_with_a_valid_one() {
        for (text, hint) in [
            (
                "lb.example.com",
                "did you mean https://lb.example.com or lb.example.com:8080?",
            ),
            ("8080", "did you mean 127.0.0.1:8080?"),
            ("ftp://foo", "such as 127.0.0.1:8080"),
        ] {
            let error = text.parse::<ApiAddress>().unwrap_err();
            assert!(error.contains(hint), "{text}: {error}");
            assert!(error.contains("Use host:port"), "{text}: {error}");
            assert!(!error.contains("443"), "443 is not the port of the API: {error}");
        }
    }
}
