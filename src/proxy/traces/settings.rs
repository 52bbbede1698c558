//! The settings of traces.

use evenkeel_core::model::NodeAddress;
use evenkeel_core::settings::{Choice, SettingType, Text, ValueError, parse_text, quote, section};

use crate::access_log::SamplingRate;

const COLLECTOR: Text<NodeAddress> = Text::new(
    "\"http://host:port\" or \"https://host[:port]\"",
    parse_collector,
    quote,
);

const FOLLOW: Choice<SamplingAuthority> = Choice::new(&[
    ("proxies", SamplingAuthority::Proxies),
    ("everybody", SamplingAuthority::Everybody),
]);

fn parse_collector(text: &str) -> Result<NodeAddress, ValueError> {
    if !cfg!(feature = "otlp") {
        return Err(ValueError::new("this build of evenkeel does not support traces")
            .with_hint("build it with the Cargo feature `otlp`"));
    }
    parse_text(text)
}

section! {
    /// Trace settings.
    #[derive(Clone, Debug, PartialEq)]
    pub struct TraceSettings {
        /// Address of the collector, usually with port 4317. If the collector is not available, requests are not
        /// affected; the spans are dropped and counted.
        to: NodeAddress = COLLECTOR.optional("no traces").then(|to, _| to),
        /// Share of requests that are recorded, chosen at random. It does not apply to requests for which a
        /// `traceparent` header decides, see `follow`.
        sample: SamplingRate = SamplingRate::SETTING.default(1).only_with_keys("`to`", &["to"]),
        /// Clients whose `traceparent` header decides whether a request is recorded: the `trusted_proxies` of the
        /// listener, or everybody.
        follow: SamplingAuthority = FOLLOW.default_value(SamplingAuthority::default()).only_with_keys("`to`", &["to"]),
    }
}

/// The senders of requests that may decide whether their requests are recorded in traces.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum SamplingAuthority {
    /// Only trusted proxies may decide.
    #[default]
    Proxies,
    /// All senders may decide: any client can have all of its requests recorded.
    Everybody,
}
