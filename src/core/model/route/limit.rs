//! Rate limits and connection limits of routes.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use crate::model::FieldName;
use crate::model::bounds::{BURST_REFILL_MAX, CONNECTION_LIMIT_MAX, RATE_MAX};
use crate::settings::{
    CatalogLevel, Choice, SectionReader, SettingType, Text, ValueError, duration, inline, integer, parse_text, quote,
    section,
};

/// The part of a request by which a rate limit or connection limit counts. Each value of this part, such as each client
/// address, has a limit of its own.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum LimitKeySource {
    /// The address of the client.
    Client(Ipv6Prefix),
    /// The value of this header. Requests without the header, or with more than one, are counted by client address.
    Header(FieldName, Ipv6Prefix),
    /// The whole route, with one limit for all of its requests.
    Route,
}

impl LimitKeySource {
    /// Returns the name in settings: `client_ip`, `header:<name>` or `route`.
    pub fn word(&self) -> String {
        match self {
            Self::Client(_) => "client_ip".to_owned(),
            Self::Header(name, _) => format!("header:{}", name.as_str()),
            Self::Route => "route".to_owned(),
        }
    }
}

/// The number of leading bits that identify a client with an IPv6 address: 32 to 128. IPv4 addresses are always
/// compared as a whole.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Ipv6Prefix(u8);

impl Ipv6Prefix {
    /// The default number of bits that identify a client. Networks of one internet connection usually have 64 bits (RFC
    /// 6177 section 2), and their owner can send from any address in them.
    pub const DEFAULT: Self = Self(64);
    /// Minimum number of bits that identify a client, which is the network of a whole provider.
    pub const MIN: u8 = 32;
    /// Maximum number of bits that identify a client, which is a whole address.
    pub const MAX: u8 = 128;

    /// Creates a prefix with this number of bits; `None` outside of 32 to 128.
    pub fn new(bits: u8) -> Option<Self> {
        (Self::MIN..=Self::MAX).contains(&bits).then_some(Self(bits))
    }

    /// Returns the number of leading bits that identify a client with an IPv6 address.
    pub fn get(self) -> u8 {
        self.0
    }
}

/// The reason why a rate limit is not valid.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LimitError {
    /// The text does not have the form `10/s`.
    #[error("it is not a rate")]
    Rate,
    /// The number is 0, or more than [`RATE_MAX`].
    #[error("the number of a rate must be from 1 to {RATE_MAX}")]
    Count,
    /// The burst takes longer than [`BURST_REFILL_MAX`] to refill.
    #[error("at this rate, a burst of this size takes more than a day to refill")]
    Refill,
}

/// The period of a rate limit: a second, a minute or an hour.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum RatePeriod {
    /// A second, `s`.
    Second,
    /// A minute, `m`.
    Minute,
    /// An hour, `h`.
    Hour,
}

impl RatePeriod {
    /// All periods of a rate, with their letters in settings.
    pub const ALL: [(char, Self); 3] = [('s', Self::Second), ('m', Self::Minute), ('h', Self::Hour)];

    fn duration(self) -> Duration {
        Duration::from_secs(match self {
            Self::Second => 1,
            Self::Minute => 60,
            Self::Hour => 3_600,
        })
    }
}

/// A rate: a number of requests in a period, such as `10/s`, `300/m` or `1000/h`.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Rate {
    count: NonZeroU32,
    period: RatePeriod,
}

impl Rate {
    /// Setting type for a rate.
    pub const SETTING: Text<Self> =
        Text::parsed("1 to 1000000 per second, minute or hour: \"10/s\", \"300/m\", \"1000/h\"");

    /// Creates a rate of 1 to [`RATE_MAX`] requests in this period.
    pub fn new(count: u32, period: RatePeriod) -> Result<Self, LimitError> {
        let count = NonZeroU32::new(count)
            .filter(|count| count.get() <= RATE_MAX)
            .ok_or(LimitError::Count)?;
        Ok(Self { count, period })
    }

    /// Returns the time between two requests that arrive evenly. It is rounded down to a nanosecond, which changes the
    /// rate by at most a thousandth.
    pub fn interval(self) -> Duration {
        self.period.duration() / self.count.get()
    }

    /// Returns the default burst of a limit with this rate: the requests of one second, at least one.
    pub fn burst(self) -> NonZeroU32 {
        let a_second = u64::from(self.count.get()) / self.period.duration().as_secs();
        u32::try_from(a_second)
            .ok()
            .and_then(NonZeroU32::new)
            .unwrap_or(NonZeroU32::MIN)
    }

    /// Returns the least burst with which several peers can count together: the requests of half a second. Peers learn
    /// of each other's requests in batches, which would exceed a smaller one.
    pub fn shared_burst_min(self) -> u32 {
        self.burst().get() / 2
    }

    /// Returns the greatest burst that refills within [`BURST_REFILL_MAX`] at this rate.
    pub fn burst_max(self) -> u32 {
        let most = BURST_REFILL_MAX.as_nanos() / self.interval().as_nanos().max(1);
        u32::try_from(most).unwrap_or(u32::MAX).clamp(1, RATE_MAX)
    }
}

impl FromStr for Rate {
    type Err = LimitError;

    fn from_str(text: &str) -> Result<Self, LimitError> {
        let (count, period) = text.split_once('/').ok_or(LimitError::Rate)?;
        let letter: char = period.parse().map_err(|_| LimitError::Rate)?;
        let period = RatePeriod::ALL
            .iter()
            .find(|(sign, _)| *sign == letter)
            .map(|(_, period)| *period);
        if count.is_empty() || !count.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(LimitError::Rate);
        }
        Self::new(count.parse().unwrap_or(u32::MAX), period.ok_or(LimitError::Rate)?)
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = RatePeriod::ALL
            .iter()
            .find(|(_, period)| *period == self.period)
            .map_or('s', |(sign, _)| *sign);
        write!(f, "{}/{sign}", self.count)
    }
}

section! {
    /// A limit for the rate of requests, or of connections that are not HTTP.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct RateLimit {
        /// The part of a request by which the limit counts.
        per: LimitKeySource = inline(LimitKeySource::read),
        /// Number of requests allowed in a period.
        rate: Rate = Rate::SETTING.required("10/s"),
        /// Number of requests that may come at once after a pause. With 1, the rate is never exceeded, not even for a
        /// moment. The rate must allow this number within a day. Peers that count together allow at least the requests
        /// of half a second.
        burst: NonZeroU32 = integer(1, RATE_MAX.into())
            .optional("the requests of one second, at least 1")
            .then(|burst, _| burst.or(rate.map(Rate::burst))),
        /// Status of responses to requests over the limit. They also have `Retry-After`. Connections that are not HTTP
        /// are reset.
        status: u16 = integer(400, 599).default_value(LIMITED_STATUS_DEFAULT),
        /// The peers that count together, and the ban of clients.
        policy: LimitPolicy = inline(|s| {
            let has_small_burst = rate.zip(burst).is_some_and(|(rate, burst)| burst.get() < rate.shared_burst_min());
            LimitPolicy::read(s, per.as_ref(), has_small_burst)
        }),
    }
    check: Self::check
}

impl RateLimit {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.burst.get() > self.rate.burst_max() {
            let hint = format!("write at most {} at {}", self.rate.burst_max(), self.rate);
            s.error("burst", LimitError::Refill.to_string(), &hint);
        }
    }

    /// Creates a rate limit. `burst`: number of requests that may arrive at once after a pause; with 1, there are no
    /// bursts. `status`: status of responses to requests over the limit.
    pub fn new(per: LimitKeySource, rate: Rate, burst: NonZeroU32, status: u16) -> Result<Self, LimitError> {
        if burst.get() > rate.burst_max() {
            return Err(LimitError::Refill);
        }
        Ok(Self {
            per,
            rate,
            burst,
            status,
            policy: LimitPolicy::default(),
        })
    }

    /// Returns the part of a request by which the rate limit counts.
    pub fn per(&self) -> &LimitKeySource {
        &self.per
    }

    /// Returns the allowed rate of requests.
    pub fn rate(&self) -> Rate {
        self.rate
    }

    /// Returns the number of requests that may arrive at once after a pause.
    pub fn burst(&self) -> NonZeroU32 {
        self.burst
    }

    /// Returns the status of responses to requests over the limit.
    pub fn status(&self) -> u16 {
        self.status
    }
}

section! {
    /// A limit for the number of concurrent requests, upgraded connections, and connections that are not HTTP.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct ConnectionLimit {
        /// Part of a request by which the limit counts.
        per: LimitKeySource = inline(LimitKeySource::read),
        /// Maximum number at the same time.
        max: NonZeroU32 = integer(1, CONNECTION_LIMIT_MAX.into()).required(100),
        /// Status of responses to requests over the limit. They also have `Retry-After`. Connections that are not HTTP
        /// are reset.
        status: u16 = integer(400, 599).default_value(LIMITED_STATUS_DEFAULT),
        /// The peers that count together, and the ban of clients.
        policy: LimitPolicy = inline(|s| LimitPolicy::read(s, per.as_ref(), false)),
    }
}

const COUNT: Choice<bool> = Choice::new(&[("peer", false), ("cluster", true)]);

section! {
    /// The keys that both kinds of limits have for a cluster.
    #[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
    pub struct LimitPolicy(per: Option<&LimitKeySource>, has_small_burst: bool) {
        /// `peer`: each peer counts only its own requests. `cluster`: the limit applies to all peers together, which
        /// tell each other their counts five times a second. See docs/manual/limits.md.
        is_shared: bool = COUNT
            .derived_default(false, "\"cluster\", which is added when the limit is written")
            .since_if(CatalogLevel::V0_4, if has_small_burst { |is_shared| *is_shared } else { |_| false })
            .named("count"),
        /// Bans a client that exceeds the limit for this time: all peers reject all its requests and connections.
        /// Peers, nodes, loopback addresses and `trusted_proxies` are never banned.
        ban: Option<Duration> = duration("1s", "30d")
            .optional("none")
            .only_with("per = \"client_ip\"", per.map(|per| matches!(per, LimitKeySource::Client(_)))),
    }
}

/// Default status of responses to requests over a rate limit or connection limit: Too Many Requests (RFC 6585 section
/// 4).
pub const LIMITED_STATUS_DEFAULT: u16 = 429;

const _: () = assert!(RATE_MAX == 1_000_000, "the setting type of a rate names this maximum");

/// Setting type for what a limit counts by. The length of the prefix has a key of its own.
const PER: Text<LimitKeySource> = Text::new(
    "\"client_ip\", \"header:<name>\", \"route\"",
    |text| match text.split_once(':') {
        None if text == "client_ip" => Ok(LimitKeySource::Client(Ipv6Prefix::DEFAULT)),
        None if text == "route" => Ok(LimitKeySource::Route),
        Some(("header", name)) => Ok(LimitKeySource::Header(parse_text(name)?, Ipv6Prefix::DEFAULT)),
        _ => Err(ValueError::new("it is not one of the allowed values")),
    },
    |per| quote(&per.word()),
);

section! {
    /// The keys that say what a limit counts by.
    struct SourceKeys {
        /// Key by which requests are counted: the address of the client, the value of a header, or the whole route.
        /// Requests without the header, or with more than one, are counted by client address. Behind `trusted_proxies`
        /// of the listener, the client address is the one that the proxy reports.
        per: LimitKeySource = PER.default("client_ip"),
        /// Number of leading bits that identify a client with an IPv6 address. An internet connection usually has a /64
        /// of addresses or more.
        ipv6_prefix: u8 = integer(Ipv6Prefix::MIN.into(), Ipv6Prefix::MAX.into())
            .default_value(Ipv6Prefix::DEFAULT.0)
            .only_with(BY_ADDRESS, per.as_ref().map(|per| *per != LimitKeySource::Route)),
    }
}

const BY_ADDRESS: &str = "per = \"client_ip\" or per = \"header:...\"";

impl LimitKeySource {
    fn read(s: &mut SectionReader<'_>) -> Option<Self> {
        let SourceKeys { mut per, ipv6_prefix } = SourceKeys::read(s)?;
        if let Self::Client(prefix) | Self::Header(_, prefix) = &mut per {
            *prefix = Ipv6Prefix(ipv6_prefix);
        }
        Some(per)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_a_number_per_second_minute_or_hour() {
        for (text, interval_ns, burst) in [
            ("10/s", 100_000_000, 10),
            ("300/m", 200_000_000, 5),
            ("1000/h", 3_600_000_000, 1),
            ("1/h", 3_600_000_000_000, 1),
            ("1000000/s", 1_000, 1_000_000),
        ] {
            let rate: Rate = text.parse().unwrap();
            assert_eq!(
                (rate.to_string().as_str(), rate.interval().as_nanos()),
                (text, interval_ns)
            );
            assert_eq!(rate.burst().get(), burst, "{text}");
        }
        for (text, error) in [
            ("", LimitError::Rate),
            ("10", LimitError::Rate),
            ("10/", LimitError::Rate),
            ("10/sec", LimitError::Rate),
            ("10/d", LimitError::Rate),
            ("/s", LimitError::Rate),
            ("-1/s", LimitError::Rate),
            ("+1/s", LimitError::Rate),
            ("1.5/s", LimitError::Rate),
            ("10 /s", LimitError::Rate),
            ("0/s", LimitError::Count),
            ("1000001/s", LimitError::Count),
            ("99999999999999999999/s", LimitError::Count),
        ] {
            assert_eq!(text.parse::<Rate>(), Err(error), "{text}");
        }
    }

    #[test]
    fn a_burst_must_recover_within_a_day() {
        let limit = |rate: &str, burst| {
            let burst = NonZeroU32::new(burst).unwrap();
            RateLimit::new(
                LimitKeySource::Route,
                rate.parse().unwrap(),
                burst,
                LIMITED_STATUS_DEFAULT,
            )
            .map(|_| ())
        };
        assert_eq!(limit("1/h", 24), Ok(()));
        assert_eq!(limit("1/h", 25), Err(LimitError::Refill));
        assert_eq!(limit("1000000/s", 1_000_000), Ok(()));
        assert_eq!(limit("1000000/s", 1_000_001), Err(LimitError::Refill));
    }

    #[test]
    fn an_ipv6_prefix_has_32_to_128_bits() {
        let valid: Vec<u8> = (0..=u8::MAX).filter(|&bits| Ipv6Prefix::new(bits).is_some()).collect();
        assert_eq!(valid, (32..=128).collect::<Vec<u8>>());
    }
}
