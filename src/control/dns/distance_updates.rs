//! Collects the round-trip times between regions for DNS answers.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::context::{PeerContext, living_peers};
use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::model::{Member, PeerId, RegionName};
use evenkeel_core::sys::spawn_blocking;
use tokio::sync::watch;
use tokio::time::sleep;

use super::region_distances::RegionDistances;
use crate::speed_test::SpeedHandle;

/// Time after the start until the first results are read: the peer has to connect to the others first.
const START_DELAY: Duration = Duration::from_secs(30);
/// Interval at which the results are read. By default, each link is measured once an hour.
const READ_INTERVAL: Duration = Duration::from_secs(600);

/// Returns the channel with the distances between regions, and the child that updates them; `None`: a cluster of one.
pub fn region_distances_child(
    context: &PeerContext,
    speed: SpeedHandle,
) -> (watch::Receiver<Arc<RegionDistances>>, Option<ChildSpec>) {
    let (distances, distances_seen) = watch::channel(Arc::new(RegionDistances::default()));
    if context.link.is_none() {
        return (distances_seen, None);
    }

    let setup = (context.clone(), speed, distances);
    let child = ChildSpec::task("region-distances", setup, |(context, speed, distances)| {
        keep_updating(context, speed, distances)
    });
    (distances_seen, Some(child))
}

/// Reads the speed measurements of peers at an interval, and publishes the resulting distances between regions.
async fn keep_updating(context: PeerContext, speed: SpeedHandle, distances: watch::Sender<Arc<RegionDistances>>) {
    sleep(START_DELAY).await;
    loop {
        let peers = select_peers(&context.own, &context.state.load().peers);
        let mut latest = Arc::clone(&distances.borrow());
        for peer in &peers {
            let Some(results) = speed.results_of(peer).await else {
                continue;
            };

            let mut updated = RegionDistances::clone(&latest);
            // `results` may include thousands of measurements of nodes. Freeing them on this thread would delay its
            // timers.
            let updating = spawn_blocking(move || {
                updated.update(&results);
                updated
            });
            if let Ok(updated) = updating.await {
                latest = Arc::new(updated);
            }
        }

        distances.send_replace(latest);
        sleep(READ_INTERVAL).await;
    }
}

/// Returns the first living peer of each region. Every peer selects the same ones, and so gets the same results.
fn select_peers(own: &Member, rows: &[PeerRow]) -> Vec<PeerId> {
    let region_of = |peer: &PeerId| {
        rows.iter()
            .find(|row| row.id == *peer)
            .and_then(|row| row.region.as_ref())
    };
    let others = living_peers(rows).filter(|peer| **peer != own.id);
    let others = others.filter_map(|peer| Some((region_of(peer)?, peer)));
    let mut peers: Vec<(&RegionName, &PeerId)> = others.chain([(&own.region, &own.id)]).collect();
    peers.sort_unstable();
    peers.dedup_by_key(|(region, _)| *region);
    peers.into_iter().map(|(_, peer)| peer.clone()).collect()
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::PeerState;
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn one_living_peer_of_each_region_is_asked() {
        let row = |id: &str, region: Option<&str>, state| PeerRow {
            region: region.map(|region| region.parse().unwrap()),
            state,
            ..PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now())
        };
        let rows = [
            row("waw-2", Some("eu"), PeerState::Alive),
            row("ams-1", Some("eu"), PeerState::Dead),
            row("fra-1", Some("eu"), PeerState::Alive),
            row("nyc-1", Some("us"), PeerState::Alive),
            row("syd-1", Some("ap"), PeerState::Dead),
            row("new-1", None, PeerState::Alive),
        ];
        let asked = |id: &str, region: &str| -> Vec<String> {
            let own = Member {
                id: id.parse().unwrap(),
                region: region.parse().unwrap(),
            };
            select_peers(&own, &rows).iter().map(ToString::to_string).collect()
        };
        assert_eq!(asked("waw-2", "eu"), ["fra-1", "nyc-1"]);
        assert_eq!(asked("bos-1", "us"), ["fra-1", "bos-1"]);
        assert_eq!(asked("cpt-1", "af"), ["cpt-1", "fra-1", "nyc-1"]);
    }
}
