//! Regions, as users write them.

use std::collections::HashSet;
use std::num::NonZeroU32;

use super::bounds::{REGION_CLIENTS_MAX, REGIONS_MAX};
use super::cidr::Cidr;
use super::drill::ScheduledDrill;
use super::geography::{Continent, Country};
use crate::model::RegionName;
use crate::settings::{
    Bool, Decimal, ListOf, SectionReader, SettingType, Text, ValueError, defaults, optional_table, section,
};

/// The capacity of a region while all of its nodes are usable, in requests per second: 1 to 4,294,967,295.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Capacity(pub NonZeroU32);

/// Rates of the requests that a peer receives, in requests per second.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestRates {
    /// Rate by the region that is a request's first choice.
    pub by_region: Vec<(RegionName, f64)>,
    /// Rate of requests that the peer needs to send to another region than their first choice.
    pub guests: f64,
}

impl RequestRates {
    /// Returns whether the peer receives no requests.
    pub fn is_none(&self) -> bool {
        self.by_region.is_empty() && self.guests <= 0.0
    }
}

/// The share of traffic of a region relative to the other regions: above 0, at most 1000.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct RegionWeight(f64);

impl RegionWeight {
    /// Maximum weight of a region.
    pub const MAX: f64 = 1_000.0;

    /// Creates the weight of a region; `None` if it is not above 0, greater than [`RegionWeight::MAX`], or not a
    /// number.
    pub fn new(weight: f64) -> Option<Self> {
        (weight > 0.0 && weight <= Self::MAX).then_some(Self(weight))
    }

    /// Returns the weight of the region as a number.
    pub fn get(self) -> f64 {
        self.0
    }
}

impl Default for RegionWeight {
    fn default() -> Self {
        Self(1.0)
    }
}

/// The strategy that selects a region for a request, before a node in it is selected.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub enum RegionStrategy {
    /// The nearest region: that of the client, then those that it prefers, then that of the peer, then the others by
    /// their distance. If the client's region prefers none, those that the peer's region prefers come before these.
    #[default]
    Nearest,
    /// Each region in turn.
    RoundRobin,
    /// The region whose nodes have the lowest latency in health checks.
    LeastLatency,
    /// A random region, in proportion to the weights.
    Weighted,
    /// No region is selected: the strategy of the pool selects among all nodes.
    Any,
}

impl RegionStrategy {
    /// All strategies that select a region, with their names in settings.
    pub const ALL: [(&'static str, Self); 5] = [
        ("nearest", Self::Nearest),
        ("round_robin", Self::RoundRobin),
        ("least_latency", Self::LeastLatency),
        ("weighted", Self::Weighted),
        ("any", Self::Any),
    ];

    /// Returns the name of the region strategy in settings.
    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|(_, strategy)| *strategy == self)
            .map_or("", |(name, _)| name)
    }
}

const CAPACITY: Text<Capacity> = Text::new(
    "1 to 4294967295 requests per second: \"1000/s\"",
    |text| {
        let number = text
            .strip_suffix("/s")
            .map(str::trim_end)
            .filter(|number| !number.starts_with('+'));
        let capacity = number.and_then(|number| number.parse().ok()).map(Capacity);
        capacity.ok_or_else(|| ValueError::new("it is not a whole number in this range, followed by /s"))
    },
    |capacity| format!("\"{}/s\"", capacity.0),
);
const COUNTRY: Text<Country> = Text::parsed("country codes of two letters: \"DE\", \"US\"");
const CONTINENT: Text<Continent> = Text::parsed("AF, AN, AS, EU, NA, OC, SA");
const WEIGHT: Decimal<RegionWeight> = Decimal {
    allowed: "a number above 0, at most 1000",
    read: RegionWeight::new,
    show: |weight| format!("{:?}", weight.get()),
};

section! {
    /// Settings of a region. A region without settings has the defaults.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Region {
        /// Name of the region, as in `region` of peers and nodes.
        name: RegionName = RegionName::SETTING.required("eu-west").unique(),
        /// Only the peers of this region connect to its nodes and check them. Other peers send their connections
        /// through these peers, encrypted, which need `carry_to` in `[peer]`. A region that `evenkeel join` has made
        /// private stays so until you write `false`.
        private: bool = Bool.default(false),
        /// Regions that get the traffic that this region cannot take, the preferred ones first. They need neither a
        /// `[[region]]` nor nodes.
        prefer: Vec<RegionName> = ListOf(RegionName::SETTING, REGIONS_MAX).default_empty(),
        /// Requests that the region can handle while all of its nodes are usable. Requests above that, or above what is
        /// left when nodes fail, go to other regions, as long as these stay below 90 % of their own capacity. The rest
        /// get 503 with `Retry-After`.
        capacity: Option<Capacity> = CAPACITY.optional("unlimited"),
        /// Share of traffic relative to the other regions, for `region_strategy = "weighted"`.
        weight: RegionWeight = WEIGHT.default_value(RegionWeight::default()),
        /// Clients in this region, by address. If ranges overlap, the most specific one counts.
        clients: Vec<Cidr> = ListOf(Cidr::SETTING, REGION_CLIENTS_MAX).default_empty(),
        /// Countries whose clients belong to this region, according to the GeoIP file of the peer. `clients` takes
        /// precedence.
        countries: Vec<Country> = ListOf(COUNTRY, 300).default_empty(),
        /// Continents whose clients belong to this region, unless a region lists their country.
        continents: Vec<Continent> = ListOf(CONTINENT, 7).default_empty(),
        /// Regular failover drills: for a short time, a small part of the region's traffic goes to other regions, to
        /// test whether they can take it. A drill stops at once if they have more errors, or if anything else fails.
        /// Without this section, drills are only started by operators.
        drill: Option<ScheduledDrill> = optional_table(ScheduledDrill::read),
    }
    check: Self::check
}

impl Region {
    /// Creates a region with default settings.
    pub fn new(name: RegionName) -> Self {
        Self {
            name,
            ..defaults(Self::read)
        }
    }

    fn check(&self, s: &mut SectionReader<'_>) {
        let mut seen_regions = HashSet::from([&self.name]);
        for region in &self.prefer {
            let is_repeated = !seen_regions.insert(region);
            if is_repeated {
                let why = if *region == self.name {
                    "it contains the region itself"
                } else {
                    "it contains a region twice"
                };
                s.error("prefer", why, "list each other region once, the preferred ones first");
                break;
            }
        }

        if let Some(scheduled) = &self.drill
            && scheduled.drill.to.as_ref() == Some(&self.name)
        {
            s.error(
                "drill.to",
                "it is the region itself",
                "write another region, or remove the key",
            );
        }

        if self.countries.iter().any(|country| country.to_string() == "UK") {
            s.warn(
                "countries",
                "no client matches UK, because the code of the United Kingdom is GB; write \"GB\"",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weight_is_positive_and_at_most_1000() {
        for weight in [1.0, 0.001, 1_000.0] {
            assert_eq!(RegionWeight::new(weight).map(RegionWeight::get), Some(weight));
        }
        for weight in [0.0, -1.0, 1_000.1, f64::NAN, f64::INFINITY] {
            assert_eq!(RegionWeight::new(weight), None, "{weight}");
        }
    }
}
