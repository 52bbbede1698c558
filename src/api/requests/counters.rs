//! The numbers of requests at each peer, and the rates that follow from two readings.

use std::collections::BTreeMap;

use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::{ApiError, ApiRoute, Call, ListResponse, Operation};
use crate::peer::Handles;
use crate::peer::requests::{CounterSelection, RequestCounters};

/// The counters of one peer.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct PeerCounters {
    pub(crate) peer: PeerId,
    #[serde(flatten)]
    pub(crate) counters: RequestCounters,
}

impl PeerCounters {
    /// Returns true if these are earlier counters of the same peer, and it has not restarted since.
    pub(crate) fn is_earlier_in_run_of(&self, later: &Self) -> bool {
        self.peer == later.peer && self.counters.uptime_s < later.counters.uptime_s
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct ListCounters {}

impl Operation for ListCounters {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/requests/counters",
        "List the numbers of requests at each peer, by site, region and node",
    );
    type Response = ListResponse<PeerCounters>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        Ok(read_counters(&call.handles, CounterSelection { nodes: true }).await)
    }
}

/// Reads the counters of all peers.
pub(crate) async fn read_counters(handles: &Handles, selection: CounterSelection) -> ListResponse<PeerCounters> {
    let (found, missing) = handles.request_counters(selection).await;
    ListResponse::new(
        found
            .into_iter()
            .map(|(peer, counters)| PeerCounters { peer, counters })
            .collect(),
        None,
        missing,
    )
}

/// Returns the requests per second between two readings, for each key that the function `select` returns, over all
/// peers. A peer counts only if it has run without a restart from one reading to the other.
pub(crate) fn rates<K: Ord>(
    [earlier, later]: [&[PeerCounters]; 2],
    select: impl Fn(&RequestCounters) -> BTreeMap<K, u64>,
) -> BTreeMap<K, f64> {
    let mut rates = BTreeMap::new();
    for latest in later {
        let Some(previous) = earlier.iter().find(|reading| reading.is_earlier_in_run_of(latest)) else {
            continue;
        };

        let counters = &latest.counters;
        let elapsed_s = counters.uptime_s - previous.counters.uptime_s;
        let previous_counts = select(&previous.counters);
        for (key, count) in select(counters) {
            let increase = count.saturating_sub(previous_counts.get(&key).copied().unwrap_or_default());
            *rates.entry(key).or_default() += increase as f64 / elapsed_s;
        }
    }
    rates
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

    #[test]
    fn rates_add_up_the_peers_that_have_not_restarted() {
        let reading = |peers: &[(&str, f64, u64)]| -> Vec<PeerCounters> {
            let of = |(peer, uptime_s, count): &(&str, f64, u64)| {
                complete(&json!({ "peer": peer, "region": "eu", "uptime_s": uptime_s, "sites": { "shop": count } }))
            };
            peers.iter().map(of).collect()
        };
        let earlier = reading(&[("a", 10.0, 100), ("b", 50.0, 0), ("restarted", 900.0, 5)]);
        let later = reading(&[
            ("a", 12.0, 120),
            ("b", 54.0, 20),
            ("restarted", 1.0, 70),
            ("new", 9.0, 1_000),
        ]);
        assert_eq!(rates([&earlier, &later], |of| of.sites.clone())["shop"], 15.0);
    }
}
