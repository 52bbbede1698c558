//! Settings for the speed tests of a pool's nodes.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::address::{AddressError, Host, NodeAddress};
use super::bounds::{SPEED_ENDPOINTS_MAX, SPEED_TARGET_BYTES_MAX};
use super::exit::{ProxyLogin, read_login};
use super::speed_test::{SpeedTestPath, SpeedTestSize};
use crate::settings::{
    Choice, DurationRange, ListOf, Never, SectionReader, SettingType, Text, ValueError, defaults, duration, inline,
    parse_text, quote, section,
};

/// The target of a speed test: a URL, or a path on the node itself.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct SpeedTarget {
    /// Address of the server; `None`: the node itself.
    pub address: Option<NodeAddress>,
    /// Path and query. `{bytes}` is replaced by the number of bytes to transfer.
    path: Arc<str>,
}

/// The reason why a text is not a valid target of a speed test.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SpeedTargetError {
    /// The text begins with neither `http://`, `https://` nor `/`.
    #[error("write a URL that begins with http:// or https://, or a path that begins with /")]
    Scheme,
    /// The part before the path is not a valid address.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The host is a name that some programs read as an address: `0x7f.1` is 127.0.0.1.
    #[error("some programs read {0:?} as an IP address; write the address as a.b.c.d, or use a name")]
    Number(String),
    /// The text has a character that is not allowed in a request.
    #[error("{0:?} is not allowed in this URL; write it percent-encoded")]
    Character(char),
    /// The text is longer than [`SPEED_TARGET_BYTES_MAX`].
    #[error("it is longer than {SPEED_TARGET_BYTES_MAX} bytes")]
    TooLong,
}

impl SpeedTarget {
    /// The placeholder in a speed test's path for the number of bytes to transfer.
    pub const BYTES: &'static str = "{bytes}";

    /// Returns path and query of a request that transfers this number of bytes.
    pub fn path(&self, bytes: u64) -> String {
        self.path.replace(Self::BYTES, &bytes.to_string())
    }

    /// Returns the host that the speed test uses; `None` if it is the node itself.
    pub fn host(&self) -> Option<&Host> {
        self.address.as_ref().map(|address| &address.host)
    }
}

/// Returns whether some programs read the host name as an IPv4 address: its last part is a decimal or hexadecimal
/// number (WHATWG URL, "ends in a number").
fn ends_in_a_number(name: &str) -> bool {
    let last = name
        .strip_suffix('.')
        .unwrap_or(name)
        .rsplit('.')
        .next()
        .unwrap_or_default();
    let hex = last.strip_prefix("0x").or_else(|| last.strip_prefix("0X"));
    (!last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit()))
        || hex.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

impl FromStr for SpeedTarget {
    type Err = SpeedTargetError;

    fn from_str(text: &str) -> Result<Self, SpeedTargetError> {
        if text.len() > SPEED_TARGET_BYTES_MAX {
            return Err(SpeedTargetError::TooLong);
        }
        if let Some(character) = text
            .chars()
            .find(|c| !c.is_ascii_graphic() || matches!(c, '#' | '\\' | '"' | '<' | '>'))
        {
            return Err(SpeedTargetError::Character(character));
        }

        if text.starts_with('/') && !text.starts_with("//") {
            return Ok(Self {
                address: None,
                path: text.into(),
            });
        }

        let (scheme, rest) = text.split_once("://").ok_or(SpeedTargetError::Scheme)?;
        if !matches!(scheme, "http" | "https") {
            return Err(SpeedTargetError::Scheme);
        }
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let address: NodeAddress = format!("{scheme}://{authority}").parse()?;
        if let Host::Name(name) = &address.host
            && ends_in_a_number(name)
        {
            return Err(SpeedTargetError::Number(name.to_string()));
        }

        let path = if path.starts_with('/') {
            path.to_owned()
        } else {
            format!("/{path}")
        };
        Ok(Self {
            address: Some(address),
            path: path.into(),
        })
    }
}

impl fmt::Display for SpeedTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(address) = &self.address {
            write!(
                f,
                "{}://{}",
                if address.tls { "https" } else { "http" },
                address.authority()
            )?;
        }
        f.write_str(&self.path)
    }
}

/// The setting for the peers that test a node: one or every one.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum SpeedTestPeers {
    /// One peer, if possible in the region of the node.
    #[default]
    One,
    /// Every peer, one after the other, because paths differ between peers.
    Every,
}

const WAY: Choice<SpeedTestPath> = Choice::new(&[
    ("direct", SpeedTestPath::Direct),
    ("http_proxy", SpeedTestPath::HttpProxy),
    ("socks5", SpeedTestPath::Socks5),
    ("container", SpeedTestPath::Container),
]);
const FROM: Choice<SpeedTestPeers> = Choice::new(&[("one", SpeedTestPeers::One), ("every", SpeedTestPeers::Every)]);
const TARGET: Text<SpeedTarget> =
    Text::parsed("a URL that begins with http:// or https://, or a path on the node that begins with /");
/// Condition of the keys for tests through a node.
const NOT_DIRECT: &str = "a `way` other than \"direct\"";

const ENDPOINT: Text<SpeedTarget> = Text::new(
    "URLs that begin with http:// or https://",
    |text| match parse_text::<SpeedTarget>(text)? {
        SpeedTarget { address: None, .. } => Err(ValueError::new(
            "it is only a path, but a test through a node needs a URL",
        )
        .with_hint("write a URL: \"https://www.example.com\"")),
        endpoint => Ok(endpoint),
    },
    quote,
);

section! {
    /// Settings for the speed tests of a pool's nodes.
    #[derive(Clone, Debug, PartialEq)]
    pub struct SpeedTestSettings {
        /// Time between two tests of a node, ± 10 %. Nodes are tested one after the other. Nodes that use more than 70
        /// % of their `max_connections` are skipped.
        every: Option<Duration> = Never(duration("1m", "30d")).default("1h"),
        /// Maximum amount of data in each direction.
        size: SpeedTestSize = Choice::new(&SpeedTestSize::ALL).default_value(SpeedTestSize::default()),
        /// Path that is tested. `direct`: the node itself. `http_proxy`, `socks5`: connections through the node, which
        /// is a proxy. `container`: connections from inside the container of the node, by `curl`, which the docker
        /// driver of the node runs.
        way: SpeedTestPath = WAY.default("direct"),
        /// URLs of servers to which latency is measured through the node. If the node reaches none of them, but one is
        /// reachable without it, `failover` moves the node.
        endpoints: Vec<SpeedTarget> = ListOf(ENDPOINT, SPEED_ENDPOINTS_MAX)
            .default_empty()
            .only_with(NOT_DIRECT, way.map(|way| way != SpeedTestPath::Direct)),
        /// Login for a node that is a proxy.
        login: Option<ProxyLogin> =
            inline(read_login).only_with(NOT_DIRECT, way.map(|way| way != SpeedTestPath::Direct)),
        /// File to download: a path on the node for `direct`, otherwise a URL. `{bytes}` is replaced by the size. No
        /// more than the size is read.
        download: Option<SpeedTarget> = TARGET.optional("none"),
        /// Target for an upload of the same amount, by POST, written like `download`. The server must accept the data
        /// and respond with 2xx.
        upload: Option<SpeedTarget> = TARGET.optional("none"),
        /// Peers that test a node: `one` peer, if possible in the region of the node, or `every` peer, one after the
        /// other.
        from: SpeedTestPeers = FROM.default("one"),
        /// Timeout of one test. What was measured until then counts.
        timeout: Duration = DurationRange(Duration::from_secs(1), Self::TIMEOUT_MAX).default_value(Self::TIMEOUT_MAX),
    }
    check: Self::check
}

impl Default for SpeedTestSettings {
    fn default() -> Self {
        defaults(Self::read)
    }
}

impl SpeedTestSettings {
    fn check(&self, s: &mut SectionReader<'_>) {
        let is_direct = self.way == SpeedTestPath::Direct;
        for (key, target) in [("download", &self.download), ("upload", &self.upload)] {
            let Some(target) = target else { continue };
            let has_host = target.address.is_some();
            if is_direct && has_host {
                s.error(
                    key,
                    "way = \"direct\" tests only the node itself",
                    "write the path without the host",
                );
            } else if !is_direct && !has_host {
                s.error(
                    key,
                    "it is only a path, but a test through a node needs a URL",
                    "write the whole URL",
                );
            }
        }

        if !is_direct && self.download.is_none() && self.upload.is_none() && !s.is_set("endpoints") {
            s.error(
                "",
                "there is nothing to test through the node",
                "write endpoints = [\"https://www.example.com\"]",
            );
        }
        if self.way == SpeedTestPath::Container && self.login.is_some() {
            s.error(
                "user",
                "way = \"container\" uses no proxy, so there is no login",
                "remove it",
            );
        }
    }
}

impl SpeedTestSettings {
    /// Maximum timeout of a test. It is also the maximum time for which a node is reserved if a peer does not release
    /// it.
    pub const TIMEOUT_MAX: Duration = Duration::from_secs(60);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_url_or_a_path_on_the_node() {
        for (text, shown) in [
            (
                "https://speed.example/down?bytes={bytes}",
                "https://speed.example/down?bytes={bytes}",
            ),
            ("http://speed.example:8080", "http://speed.example:8080/"),
            ("https://speed.example?x=1", "https://speed.example/?x=1"),
            ("https://[2001:db8::1]/a", "https://[2001:db8::1]/a"),
            ("/10MB.bin", "/10MB.bin"),
        ] {
            let target: SpeedTarget = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(target.to_string(), shown);
        }
        let target: SpeedTarget = "https://a.example/{bytes}".parse().unwrap();
        assert_eq!(target.path(1_000_000), "/1000000");
    }

    #[test]
    fn other_schemes_and_numeric_hosts_are_rejected() {
        for scheme in [
            "ftp://a.example/",
            "file:///etc/passwd",
            "gopher://a.example/",
            "a.example",
            "//a.example/",
            "",
        ] {
            assert_eq!(scheme.parse::<SpeedTarget>(), Err(SpeedTargetError::Scheme), "{scheme}");
        }
        for number in [
            "http://2130706433/",
            "http://0177.0.0.1/",
            "http://017700000001/",
            "http://127.1/",
            "http://0x7f000001/",
            "http://0x7f.0.0.1/",
            "http://0x7F.0x1/",
            "http://127.0.0.1.0x/",
            "http://user@127.0.0.1/",
            "http://127.0.0.1%2f.example/",
            "http://a.example:80:81/",
        ] {
            assert!(number.parse::<SpeedTarget>().is_err(), "{number}");
        }
        for odd in [
            "http://a.example/\r\nHost: b",
            "http://a.example\\@b/",
            "http://a.example/#b",
            "http://１２７.0.0.1/",
        ] {
            assert!(
                matches!(odd.parse::<SpeedTarget>(), Err(SpeedTargetError::Character(_))),
                "{odd}"
            );
        }
        assert_eq!("/".repeat(2_000).parse::<SpeedTarget>(), Err(SpeedTargetError::TooLong));
    }

    #[test]
    fn debug_output_does_not_contain_the_password() {
        let login = ProxyLogin {
            user: "probe".into(),
            password: b"s3cr3t".as_slice().into(),
        };
        assert!(!format!("{login:?}").contains("s3cr3t"));
    }
}
