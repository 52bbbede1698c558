//! The handshake messages of a connection: the identity of each peer, and the reason if one rejects the other.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use evenkeel_core::model::bounds::{HELLO_BYTES_MAX, SOFTWARE_BYTES_MAX};
use evenkeel_core::model::{ClusterId, ClusterName, PeerId, RegionName};
use serde::{Deserialize, Deserializer, Serialize, de};

use super::codec::{WireError, decode, encode};
use super::frame::Kind;

/// The identity of a peer. The id and the cluster are accepted only if the peer's certificate confirms them.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Hello {
    /// The name of the peer's cluster.
    pub cluster: ClusterName,
    /// The id of the peer.
    pub id: PeerId,
    /// The region of the peer.
    pub region: RegionName,
    /// A number that increases with every start of the peer, so that two processes never share both id and incarnation.
    pub incarnation: u64,
    /// The address at which other peers can connect.
    pub advertised: AdvertisedAddress,
    /// The id of the cluster, which its first commit creates; `None` if the peer does not know it yet.
    pub cluster_id: Option<ClusterId>,
    /// The name and the version of the software.
    pub software: SoftwareVersion,
}

impl Hello {
    /// Encodes the hello, the first message of a connection between peers.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::Hello.encode_message(&encode::<HELLO_BYTES_MAX>(self)?))
    }

    /// Decodes a hello, the first message of a connection between peers.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, HELLO_BYTES_MAX>(Kind::Hello.expect_body(message)?)
    }
}

/// The response of the accepting peer to a [`Hello`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum HelloResponse {
    /// The connection is accepted. Contains the identity of the accepting peer.
    Welcome(Hello),
    /// The connection is rejected.
    Refused {
        /// The reason for the rejection.
        reason: RejectReason,
        /// The id of the rejecting peer. With it, the dialing peer notices that an address belongs to a peer to which
        /// it is already connected.
        by: PeerId,
    },
}

impl HelloResponse {
    /// Encodes the response to a hello.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        Ok(Kind::HelloAnswer.encode_message(&encode::<{ HELLO_BYTES_MAX + 1 }>(self)?))
    }

    /// Decodes the response to a hello.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        decode::<Self, { HELLO_BYTES_MAX + 1 }>(Kind::HelloAnswer.expect_body(message)?)
    }
}

/// The reason why a peer rejects a connection. The order of the variants is part of the protocol: add new ones at the
/// end.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub enum RejectReason {
    /// The certificate of one peer is not signed by an authority that the other one trusts.
    WrongKey,
    /// The names of their clusters are different.
    WrongCluster,
    /// The certificate does not contain the id or the cluster that its owner claims.
    WrongId,
    /// Another live peer has the same id.
    IdTaken,
    /// A peer has connected to its own address.
    Itself,
    /// The clusters have the same name, but were started independently: each has committed a first catalog.
    OtherCluster,
    /// The versions of the peers are too far apart, or have no protocol in common.
    Version,
    /// The maximum number of peers is reached.
    Full,
    /// The message was unreadable, or came too late.
    Malformed,
    /// Both peers have connected to each other, and the other connection is kept.
    Duplicate,
}

impl RejectReason {
    /// All reasons for rejecting a connection, in the order of their numbers.
    pub const ALL: [Self; 10] = [
        Self::WrongKey,
        Self::WrongCluster,
        Self::WrongId,
        Self::IdTaken,
        Self::Itself,
        Self::OtherCluster,
        Self::Version,
        Self::Full,
        Self::Malformed,
        Self::Duplicate,
    ];

    /// Returns the name of the reason in metrics and in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::WrongKey => "wrong_key",
            Self::WrongCluster => "wrong_cluster",
            Self::WrongId => "wrong_id",
            Self::IdTaken => "id_taken",
            Self::Itself => "itself",
            Self::OtherCluster => "other_cluster",
            Self::Version => "version",
            Self::Full => "full",
            Self::Malformed => "malformed",
            Self::Duplicate => "duplicate",
        }
    }

    /// Returns the cause and a remedy, for operators.
    pub fn hint(self) -> &'static str {
        match self {
            Self::WrongKey => {
                "the peers have different cluster keys or certificate authorities, or a certificate has expired or is \
                    not valid yet; give both the same key file (`key_file`), issue new certificates, or correct the \
                    clock that is wrong"
            }
            Self::WrongCluster => {
                "the peers have different cluster names; set the same `cluster.name`, or remove the address from \
                    `seeds`"
            }
            Self::WrongId => {
                "the certificate does not contain the peer's id; issue one that contains `<peer.id>.peer.evenkeel` \
                    and `<cluster.name>.cluster.evenkeel`"
            }
            Self::IdTaken => {
                "two running peers have the same id; give each its own `peer.id`, as `evenkeel rename` does"
            }
            Self::Itself => "one of the `seeds` is the peer's own address, which is harmless",
            Self::OtherCluster => {
                "two clusters with the same name were created separately; run `evenkeel invite` in the one that is \
                    to stay, and `evenkeel join --discard` on the other machine"
            }
            Self::Version => {
                "the versions of the peers do not work together; upgrade the older one. A cluster of 0.1 or 0.2 needs \
                    version 0.3 on all its peers before any of them gets a later one"
            }
            Self::Full => "the cluster has the maximum number of peers; stop a peer that is not needed",
            Self::Malformed => {
                "the first message of the other side is invalid or late; check that it is an Evenkeel peer of a \
                    compatible version"
            }
            Self::Duplicate => "both peers connected at the same time; the other connection stays open",
        }
    }

    /// Returns false for reasons that occur between healthy peers. These are neither counted nor logged.
    pub fn is_fault(self) -> bool {
        !matches!(self, Self::Itself | Self::Duplicate)
    }
}

impl fmt::Display for RejectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An address to which peers can connect: neither a wildcard nor a multicast address, and not port 0.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct AdvertisedAddress(SocketAddr);

impl AdvertisedAddress {
    /// Checks the address at which a peer can be reached; `None` if nobody can connect to it.
    pub fn new(address: SocketAddr) -> Option<Self> {
        let ip = address.ip();
        let dialable = !ip.is_unspecified() && !ip.is_multicast() && address.port() != 0;
        dialable.then_some(Self(address))
    }

    /// Returns the socket address.
    pub fn get(self) -> SocketAddr {
        self.0
    }
}

impl<'de> Deserialize<'de> for AdvertisedAddress {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let address = SocketAddr::deserialize(deserializer)?;
        Self::new(address)
            .ok_or_else(|| de::Error::custom(format_args!("{address} is not an address that a peer can connect to")))
    }
}

/// The name and the version of a peer's software: printable ASCII, at most [`SOFTWARE_BYTES_MAX`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct SoftwareVersion(Box<str>);

impl SoftwareVersion {
    /// Returns the name and the version of this software.
    pub fn own() -> Self {
        Self(Box::from(concat!("evenkeel ", env!("CARGO_PKG_VERSION"))))
    }

    /// Returns true for the versions whose peers would misread the catalog and the messages of this one.
    pub fn is_too_old(&self) -> bool {
        ["evenkeel 0.1.", "evenkeel 0.2."]
            .iter()
            .any(|start| self.0.starts_with(start))
    }

    /// Returns true if the text of a version names 0.3, whose peers know fewer messages.
    pub fn is_previous_release(text: &str) -> bool {
        text.starts_with("evenkeel 0.3.")
    }

    /// Returns the name and the version of the software as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The error for the name and version of a software that are too long, or have other characters than printable ASCII.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the software name must have at most {SOFTWARE_BYTES_MAX} characters, all printable ASCII")]
pub struct SoftwareVersionError;

impl FromStr for SoftwareVersion {
    type Err = SoftwareVersionError;

    fn from_str(text: &str) -> Result<Self, SoftwareVersionError> {
        let plain = text.bytes().all(|b| b == b' ' || b.is_ascii_graphic());
        if plain && text.len() <= SOFTWARE_BYTES_MAX {
            Ok(Self(Box::from(text)))
        } else {
            Err(SoftwareVersionError)
        }
    }
}

impl<'de> Deserialize<'de> for SoftwareVersion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn hello() -> Hello {
        Hello {
            cluster: "prod".parse().unwrap(),
            id: "ams-1".parse().unwrap(),
            region: "eu-west".parse().unwrap(),
            incarnation: u64::MAX,
            advertised: AdvertisedAddress::new("[2001:db8::1]:7940".parse().unwrap()).unwrap(),
            cluster_id: Some(ClusterId([7; 16])),
            software: SoftwareVersion::own(),
        }
    }

    #[test]
    fn hellos_and_responses_survive_a_round_trip() {
        let hello = hello();
        assert_eq!(Hello::decode(&hello.encode().unwrap()), Ok(hello.clone()));
        let rejected = |reason| HelloResponse::Refused {
            reason,
            by: "waw-1".parse().unwrap(),
        };
        for response in RejectReason::ALL
            .map(rejected)
            .into_iter()
            .chain([HelloResponse::Welcome(hello)])
        {
            assert_eq!(HelloResponse::decode(&response.encode().unwrap()), Ok(response));
        }
    }

    #[test]
    fn the_longest_hello_can_be_sent() {
        let long = "x".repeat(63);
        let hello = Hello {
            cluster: long.parse().unwrap(),
            id: long.parse().unwrap(),
            region: long.parse().unwrap(),
            software: "x".repeat(SOFTWARE_BYTES_MAX).parse().unwrap(),
            ..hello()
        };
        assert_eq!(Hello::decode(&hello.encode().unwrap()), Ok(hello));
    }

    #[test]
    fn numbers_of_rejection_reasons_never_change() {
        for (number, reason) in RejectReason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, number);
            let response = HelloResponse::Refused {
                reason,
                by: "a".parse().unwrap(),
            };
            assert_eq!(
                response.encode().unwrap(),
                [0, 2, 1, u8::try_from(number).unwrap(), 1, b'a']
            );
        }
    }

    #[test]
    fn an_invalid_advertised_address_is_rejected() {
        for invalid in ["0.0.0.0:7940", "[::]:7940", "10.0.0.1:0", "224.0.0.1:7940"] {
            assert_eq!(AdvertisedAddress::new(invalid.parse().unwrap()), None, "{invalid}");
        }
        let mut message = hello().encode().unwrap();
        // The port of the address, a varint of three bytes.
        let port = message.windows(3).position(|bytes| bytes == [251, 4, 31]).unwrap();
        message.splice(port..port + 3, [0]);
        let error = Hello::decode(&message).unwrap_err().to_string();
        assert!(
            error.contains("is not an address that a peer can connect to"),
            "{error}"
        );
    }

    #[test]
    fn an_invalid_id_is_rejected() {
        let mut message = hello().encode().unwrap();
        let id = message.windows(5).position(|bytes| bytes == b"ams-1").unwrap();
        message[id] = b'A';
        let error = Hello::decode(&message).unwrap_err().to_string();
        assert!(error.contains("'A' is not allowed in a name"), "{error}");
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = HelloResponse::decode(&Kind::HelloAnswer.encode_message(&bytes));
            if let Ok(hello) = Hello::decode(&Kind::Hello.encode_message(&bytes)) {
                prop_assert_eq!(Hello::decode(&hello.encode().unwrap()), Ok(hello));
            }
        }

        #[test]
        fn decoding_a_damaged_hello_does_not_panic(at in 0_usize..128, byte: u8, cut in 0_usize..128) {
            let mut message = hello().encode().unwrap();
            let end = message.len();
            message[at % end] = byte;
            message.truncate(end - cut % end);
            if let Ok(hello) = Hello::decode(&message) {
                prop_assert_eq!(Hello::decode(&hello.encode().unwrap()), Ok(hello));
            }
        }
    }
}
