//! The request rates of a peer as text, in requests per second: `eu=230,us=7.4,*=40`. The names are its busiest
//! regions, by the first choice of the requests. `*` is the rate of requests that need to go to another region.

use evenkeel_core::model::bounds::{DEMANDS_PER_PEER_MAX, GOSSIP_VALUE_BYTES_MAX, ID_BYTES_MAX};
use evenkeel_core::model::{RegionName, RequestRates};

/// Maximum length of a rate as text: rates are rounded to three significant digits, up to a billion.
const RATE_BYTES_MAX: usize = 12;
/// Maximum rate. A higher rate is clamped when written and rejected when read.
const RATE_MAX: f64 = 1e9;
/// The key for requests that need to go to another region. No region can have this name.
const GUESTS: &str = "*";

const _: () = assert!((DEMANDS_PER_PEER_MAX + 1) * (ID_BYTES_MAX + RATE_BYTES_MAX + 2) <= GOSSIP_VALUE_BYTES_MAX);

/// Returns the text; `None` if the peer receives no requests.
pub(super) fn encode(demand: RequestRates) -> Option<String> {
    let RequestRates { mut by_region, guests } = demand;
    by_region.sort_by(|(name, rate), (other, other_rate)| other_rate.total_cmp(rate).then_with(|| name.cmp(other)));
    by_region.truncate(DEMANDS_PER_PEER_MAX);
    by_region.sort_by(|(name, _), (other, _)| name.cmp(other));

    let entry = |name: &str, rate: f64| format!("{name}={}", rate.min(RATE_MAX));
    let mut entries: Vec<String> = by_region
        .iter()
        .map(|(name, rate)| entry(name.as_str(), *rate))
        .collect();
    if guests > 0.0 {
        entries.push(entry(GUESTS, guests));
    }
    (!entries.is_empty()).then(|| entries.join(","))
}

/// Parses the text; `None` if it is invalid.
pub(super) fn decode(text: &str) -> Option<RequestRates> {
    if text.len() > GOSSIP_VALUE_BYTES_MAX {
        return None;
    }

    let mut demand = RequestRates::default();
    for entry in text.split(',') {
        let (name, rate) = entry.split_once('=')?;
        let rate = rate
            .parse::<f64>()
            .ok()
            .filter(|rate| (0.0..=RATE_MAX).contains(rate))?;
        match name {
            GUESTS => demand.guests = rate,
            name => demand.by_region.push((name.parse::<RegionName>().ok()?, rate)),
        }
    }
    (demand.by_region.len() <= DEMANDS_PER_PEER_MAX).then_some(demand)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(text: &str) -> RegionName {
        text.parse().unwrap()
    }

    fn rates(by_region: Vec<(RegionName, f64)>, guests: f64) -> RequestRates {
        RequestRates { by_region, guests }
    }

    #[test]
    fn rates_survive_a_round_trip_and_the_highest_are_kept() {
        let of = |guests| rates(vec![(name("us"), 7.4), (name("eu"), 230.0)], guests);
        assert_eq!(encode(of(0.0)).as_deref(), Some("eu=230,us=7.4"));
        assert_eq!(encode(of(40.5)).as_deref(), Some("eu=230,us=7.4,*=40.5"));
        assert_eq!(
            decode("eu=230,us=7.4,*=40.5"),
            Some(rates(vec![(name("eu"), 230.0), (name("us"), 7.4)], 40.5))
        );
        assert_eq!(encode(RequestRates::default()), None);
        assert_eq!(encode(rates(Vec::new(), 1.0)).as_deref(), Some("*=1"));
        let many = (0..200).map(|at| (name(&format!("r{at}")), f64::from(at))).collect();
        let decoded = decode(&encode(rates(many, 7.0)).unwrap()).unwrap();
        assert_eq!((decoded.by_region.len(), decoded.guests), (DEMANDS_PER_PEER_MAX, 7.0));
        assert!(decoded.by_region.iter().all(|(_, rate)| *rate >= 136.0));
    }

    #[test]
    fn invalid_rates_are_rejected() {
        for text in [
            "", "eu", "eu=", "eu=x", "eu=-1", "eu=NaN", "eu=inf", "eu=1e10", "EU=1", "eu=1,", "*=-1", "*",
        ] {
            assert_eq!(decode(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".{0,200}") {
            let _ = decode(&text);
        }
    }
}
