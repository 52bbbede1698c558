//! DNS settings of a peer.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::time::Duration;

use evenkeel_core::model::bounds::{DNS_ADDRESSES_PER_ANSWER_MAX, DNS_NAMES_MAX, PUBLIC_ADDRESSES_MAX};
use evenkeel_core::model::{LISTEN_ADDRESS, PoolName, Rate};
use evenkeel_core::settings::{
    ListOf, SettingType, Text, ValueContent, ValueError, duration, integer, list, quote, section,
};

use super::name::DnsName;

/// Port for DNS queries. Resolvers use no other.
const PORT: u16 = 53;

const LISTEN: Text<SocketAddr> = Text::new(
    "an IP address, \"203.0.113.10\", or one with another port than 53, \"127.0.0.1:5353\"",
    |text| match text.parse::<IpAddr>() {
        Ok(address) => Ok(SocketAddr::new(address, PORT)),
        Err(_) => (LISTEN_ADDRESS.parse)(text),
    },
    |address| {
        if address.port() == PORT {
            quote(&address.ip())
        } else {
            quote(address)
        }
    },
);

const PUBLIC_ADDRESS: Text<IpAddr> = Text::new(
    "an IP address without a port, \"203.0.113.10\"",
    |text| match text.parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() || address.is_multicast() => {
            Err(ValueError::new("clients cannot connect to it"))
        }
        address => address.map_err(|_| ValueError::new("it is not an IP address without a port")),
    },
    quote,
);

const NAME: Text<DnsName> = Text::parsed("a domain name, \"www.example.com\"");

/// The type of settings that are one text or a list of them, which may be empty.
struct TextOrList<F>(ListOf<F>);

impl<F: SettingType> SettingType for TextOrList<F> {
    type Out = Vec<F::Out>;

    fn allowed(&self) -> String {
        format!(
            "one value, or a list of up to {} values: {}",
            self.0.1,
            self.0.0.allowed()
        )
    }

    fn parse_value(&self, content: &ValueContent) -> Result<Self::Out, ValueError> {
        match content {
            ValueContent::Text(_) => self.0.0.parse_value(content).map(|one| vec![one]),
            other => self.0.parse_value(other),
        }
    }

    fn format_value(&self, value: &Self::Out) -> String {
        self.0.format_value(value)
    }
}

section! {
    /// DNS settings of a peer.
    #[derive(Clone, Debug, PartialEq)]
    pub struct DnsSettings {
        /// Addresses on which the peer answers queries, over UDP and TCP. With `[]` it answers none, but the answers of
        /// other peers contain its `public_addresses`.
        listen: Vec<SocketAddr> = TextOrList(ListOf(LISTEN, 16))
            .optional("\"::\": all addresses of this machine")
            .map(|listen| listen.unwrap_or_else(|| vec![(Ipv6Addr::UNSPECIFIED, PORT).into()])),
        /// Addresses of this peer in answers. Needed behind NAT, and on most virtual machines of cloud providers. With
        /// `[]`, no answer contains an address of this peer.
        public_addresses: Vec<IpAddr> = TextOrList(ListOf(PUBLIC_ADDRESS, PUBLIC_ADDRESSES_MAX))
            .optional(
                "the addresses of the listeners; for 0.0.0.0 and [::], those with which this machine connects to \
                 others",
            )
            .map(Option::unwrap_or_default),
        /// Maximum rate of responses over UDP to one network: the first 24 bits of an IPv4 address, or 64 bits of an
        /// IPv6 address. Half of the further queries get no response, and half a short one that makes resolvers repeat
        /// them over TCP.
        rate_limit: Rate = Rate::SETTING.default("1000/s"),
        /// A name for which the peer answers. Use the same names on every peer that answers queries.
        names: Vec<NameSettings> = list(NameSettings::read).at_most(DNS_NAMES_MAX).named("name"),
    }
}

section! {
    /// A name for which a peer answers DNS queries.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct NameSettings {
        /// The name. Delegate it to the peers that answer queries.
        name: DnsName = NAME.required("www.example.com").unique(),
        /// Pool whose addresses the answers contain. Clients then connect to its nodes directly.
        pool: Option<PoolName> = PoolName::SETTING.optional("the peers themselves").refers_to(&["pool"]),
        /// Time for which resolvers may use an answer. After a failure, some clients try the old address for this time.
        ttl: Duration = duration("1s", "1h").default("20s"),
        /// Maximum number of addresses in an answer. All of them are in the same region. With several, clients can try
        /// another one at once if the first fails, but they ignore the weights of nodes.
        count: NonZeroUsize = integer(1, DNS_ADDRESSES_PER_ANSWER_MAX as u64)
            .derived_default(
                NonZeroUsize::MIN.saturating_add((pool == Some(None)).into()),
                "2 for peers, 1 with `pool`",
            ),
    }
}
