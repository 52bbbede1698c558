//! Turns snapshots into lines: moves, shifts and speeds, and the timed result of each key. No I/O.

use std::time::{Duration, Instant};

use evenkeel_core::model::ServerId;

use super::PEERS;
use super::clients::RequestTally;
use super::outcome::Disturbance;
use super::snapshot::{DemoSnapshot, RegionSnapshot};

/// Time after which the demo stops waiting for a reaction of the cluster.
const REACTION_MAX: Duration = Duration::from_secs(45);

/// Reports what the cluster does.
#[derive(Default)]
pub(super) struct Narrator {
    /// At most one for each node, peer and region, and one for all starts.
    reactions: Vec<AwaitedReaction>,
    regions: [ReportedRegion; PEERS as usize],
}

/// A reaction of the cluster that is not finished.
struct AwaitedReaction {
    cause: Disturbance,
    since: Instant,
    requests_before: RequestTally,
}

/// The facts about a region that the user knows.
#[derive(Default)]
struct ReportedRegion {
    server: Option<ServerId>,
    has_speed: bool,
    has_down_server: bool,
    traffic_percent: Option<u8>,
}

impl Narrator {
    /// Begins to time the reaction to a change. `cluster` is the state directly after the change.
    pub(super) fn await_reaction(
        &mut self,
        cause: Disturbance,
        cluster: &DemoSnapshot,
        requests_before: RequestTally,
        since: Instant,
    ) {
        self.reactions
            .retain(|earlier| !earlier.cause.is_replaced_by(cause, cluster));
        self.reactions.push(AwaitedReaction {
            cause,
            since,
            requests_before,
        });
    }

    /// Returns the lines for all that has happened since the last call.
    pub(super) fn take_lines(&mut self, cluster: &DemoSnapshot, requests: RequestTally, now: Instant) -> Vec<String> {
        let mut lines = Vec::new();
        for (reported, region) in self.regions.iter_mut().zip(&cluster.regions) {
            reported.report_node(region, &mut lines);
            reported.report_spare(region, &mut lines);
            reported.report_shift(region, &mut lines);
        }

        for reaction in std::mem::take(&mut self.reactions) {
            match reaction.result_line(cluster, requests, now) {
                Some(line) => lines.push(line),
                None => self.reactions.push(reaction),
            }
        }
        lines
    }
}

impl AwaitedReaction {
    fn result_line(&self, cluster: &DemoSnapshot, requests: RequestTally, now: Instant) -> Option<String> {
        let took = now.saturating_duration_since(self.since);
        let outcome = match self.cause.outcome(cluster) {
            Some(outcome) => outcome,
            None if took < REACTION_MAX => return None,
            None => format!("{} (see `evenkeel events`)", self.cause.missing_outcome(cluster)),
        };
        let mut line = format!("=> After {:.1} s, {outcome}.", took.as_secs_f64());

        let failed = requests.failed - self.requests_before.failed;
        let total = requests.answered - self.requests_before.answered + failed;
        if total > 0 {
            line += &format!(" Failed requests: {failed} of {total}.");
        }
        Some(line)
    }
}

impl ReportedRegion {
    /// Reports a move of the node, and its first speed on a server. Later speed tests would fill the screen.
    fn report_node(&mut self, region: &RegionSnapshot, lines: &mut Vec<String>) {
        let Some(placement) = &region.placement else { return };
        let node = region.node;
        let server = &placement.server;

        if let Some(before) = self.server.replace(server.clone())
            && before != *server
        {
            lines.push(format!("{node}  moved from server {before} to {server}"));
            self.has_speed = false;
        }
        if !self.has_speed
            && let Some(mbps) = region.download_mbps
        {
            lines.push(format!("{node}  speed test on server {server}: {mbps:.0} Mbit/s"));
            self.has_speed = true;
        }
    }

    fn report_spare(&mut self, region: &RegionSnapshot, lines: &mut Vec<String>) {
        let Some(has_down_server) = region.has_down_server else {
            return;
        };
        if self.has_down_server && !has_down_server {
            lines.push(format!("region {}  has a working spare server again", region.name));
        }
        self.has_down_server = has_down_server;
    }

    fn report_shift(&mut self, region: &RegionSnapshot, lines: &mut Vec<String>) {
        let Some(percent) = region.traffic_percent else { return };
        let before = self.traffic_percent.replace(percent);
        if before.is_some_and(|before| before != percent) {
            lines.push(format!("region {}  gets {percent} % of its traffic", region.name));
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::Verdict;
    use evenkeel_core::sys;

    use super::*;
    use crate::cli::demo::snapshot::NodePlacement;

    /// A narrator with a cluster that the test changes. All keys are pressed at `began`.
    struct NarratedCluster {
        narrator: Narrator,
        cluster: DemoSnapshot,
        requests: RequestTally,
        began: Instant,
    }

    fn placement(server: &str, is_server_running: bool, verdict: Verdict) -> Option<NodePlacement> {
        Some(NodePlacement {
            server: server.parse().ok()?,
            is_server_running,
            verdict,
            is_enabled: true,
        })
    }

    impl NarratedCluster {
        fn new() -> Self {
            let names = [("eu", "a", "web-1"), ("us", "b", "web-2"), ("asia", "c", "web-3")];
            let regions = names.map(|(name, peer, node)| RegionSnapshot {
                name,
                peer: peer.parse().unwrap(),
                is_peer_running: true,
                is_peer_alive: Some(true),
                has_running_server: true,
                has_killed_server: false,
                has_down_server: Some(false),
                node,
                placement: placement("first", true, Verdict::Up),
                download_mbps: None,
                traffic_percent: Some(100),
            });
            Self {
                narrator: Narrator::default(),
                cluster: DemoSnapshot {
                    leader: "a".parse().ok(),
                    regions: regions.into(),
                },
                requests: RequestTally {
                    answered: 100,
                    failed: 7,
                },
                began: sys::now(),
            }
        }

        fn disturb(&mut self, cause: Disturbance) {
            self.narrator
                .await_reaction(cause, &self.cluster, self.requests, self.began);
        }

        fn kill_node(&mut self, verdict: Verdict) {
            self.cluster.regions[0].has_killed_server = true;
            self.cluster.regions[0].placement = placement("first", false, verdict);
            self.disturb(Disturbance::NodeKilled(0));
        }

        fn lines_after(&mut self, seconds: u64) -> Vec<String> {
            self.narrator
                .take_lines(&self.cluster, self.requests, self.began + Duration::from_secs(seconds))
        }
    }

    #[test]
    fn a_move_is_timed_until_the_node_is_up_on_the_spare() {
        let mut demo = NarratedCluster::new();
        demo.kill_node(Verdict::Up);
        assert!(demo.lines_after(1).is_empty(), "the peers have not noticed yet");

        demo.cluster.regions[0].placement = placement("second", true, Verdict::Unknown);
        assert_eq!(demo.lines_after(2), ["web-1  moved from server first to second"]);

        demo.cluster.regions[0].placement = placement("second", true, Verdict::Up);
        demo.requests = RequestTally {
            answered: 128,
            failed: 9,
        };
        assert_eq!(
            demo.lines_after(3),
            [
                "=> After 3.0 s, the leader moved web-1 to the spare server second, where it is up. \
              Failed requests: 2 of 30."
            ]
        );
        assert!(demo.lines_after(60).is_empty());
    }

    #[test]
    fn a_move_that_does_not_happen_is_not_claimed() {
        let mut demo = NarratedCluster::new();
        demo.kill_node(Verdict::Down);
        assert!(demo.lines_after(44).is_empty());
        assert_eq!(
            demo.lines_after(45),
            ["=> After 45.0 s, web-1 was not moved (see `evenkeel events`)."]
        );
    }

    #[test]
    fn a_server_that_starts_before_the_move_ends_the_wait_for_it() {
        let mut demo = NarratedCluster::new();
        demo.kill_node(Verdict::Up);
        demo.cluster = NarratedCluster::new().cluster;
        demo.disturb(Disturbance::Started);
        assert_eq!(
            demo.lines_after(1),
            ["=> After 1.0 s, 3 of 3 peers and 3 of 3 nodes are up; a is the leader."]
        );
    }

    #[test]
    fn a_lost_quorum_is_reported_when_the_leader_has_stepped_down() {
        let mut demo = NarratedCluster::new();
        demo.cluster.regions[1].is_peer_running = false;
        demo.cluster.regions[2].is_peer_running = false;
        demo.kill_node(Verdict::Down);
        assert!(demo.lines_after(1).is_empty());

        demo.cluster.leader = None;
        assert_eq!(
            demo.lines_after(2),
            ["=> After 2.0 s, web-1 is down, and is not moved: one peer alone cannot elect a leader (press s)."]
        );
    }
}
