//! A preset that does not suit the distance between the peers, or that differs between them.

use std::time::Duration;

use evenkeel_cluster::gossip::PeerRow;
use evenkeel_core::model::{PeerId, PeerState, Preset};

use super::names::join_names;
use super::problem::{Problem, ProblemCode};

/// The longest round trip for presets other than `wan`. With `lan`, a heartbeat that has to be sent again over a longer
/// one takes most of the election timeout.
pub const LAN_ROUND_TRIP_MAX: Duration = Duration::from_millis(50);

/// Returns a problem if the timing preset of this peer is too fast for the network, or differs from that of another
/// peer. Peers toward which the timers of `wan` apply anyway do not count.
pub fn unsuitable_preset<'a>(
    local_preset: Preset,
    peers: &[PeerRow],
    round_trips: impl IntoIterator<Item = (Duration, &'a PeerId)>,
) -> Option<Problem> {
    let uses_preset = |row: &&PeerRow| row.state != PeerState::Dead && !row.has_wan_timers;
    let counts = |peer: &PeerId| peers.iter().filter(uses_preset).any(|row| row.id == *peer);
    let farthest = round_trips.into_iter().filter(|(_, peer)| counts(peer)).max();

    let name = local_preset.name();
    if local_preset != Preset::Wan
        && let Some((round_trip, peer)) = farthest
        && round_trip > LAN_ROUND_TRIP_MAX
    {
        let message = format!(
            "Peer {peer} is {} ms away, too far for the preset `{name}`: a lost packet can cause an election.",
            round_trip.as_millis()
        );
        let advice = "Set `preset = \"wan\"` in `[cluster]` on all peers, and restart them.";
        return Some(Problem::new(ProblemCode::PresetUnsuitable, message, advice));
    }

    let mut mismatches = Vec::new();
    for row in peers.iter().filter(uses_preset) {
        if let Some(setup) = row.setup
            && setup.preset != local_preset
        {
            mismatches.push(format!("{} has `{}`", row.id, setup.preset.name()));
        }
    }
    if mismatches.is_empty() {
        return None;
    }

    let message = format!(
        "This peer has the preset `{name}`, but {}, so peers may take each other for dead.",
        join_names(&mismatches, mismatches.len())
    );
    let advice = "Set the same `preset` in `[cluster]` on all peers.";
    Some(Problem::new(ProblemCode::PresetUnsuitable, message, advice))
}

#[cfg(test)]
mod tests {
    use evenkeel_cluster::gossip::PeerSetup;
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn a_preset_has_to_suit_the_distance_and_the_other_peers() {
        let id: PeerId = "sin".parse().unwrap();
        for (own, other, round_trip_ms, expected) in [
            (Preset::Lan, Some(Preset::Lan), 12, None),
            (Preset::Wan, None, 170, None),
            (
                Preset::Lan,
                Some(Preset::Lan),
                170,
                Some("Peer sin is 170 ms away, too far for the preset `lan`"),
            ),
            (
                Preset::Wan,
                Some(Preset::Lan),
                170,
                Some("This peer has the preset `wan`, but sin has `lan`"),
            ),
        ] {
            let setup = other.map(|preset| PeerSetup {
                preset,
                has_pools: true,
                ..PeerSetup::default()
            });
            let row = PeerRow {
                setup,
                ..PeerRow::new(id.clone(), ([192, 0, 2, 9], 7_940).into(), sys::now())
            };
            let found = unsuitable_preset(own, &[row], Some((Duration::from_millis(round_trip_ms), &id)));
            assert_eq!(
                found
                    .as_ref()
                    .map(|problem| &problem.message[..expected.map_or(0, str::len)]),
                expected
            );
        }
    }
}
