//! Nodes to which nothing leads from this peer.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_cluster::link::PeerLink;
use evenkeel_core::model::{Member, NodeScope, PeerId, RegionName, Verdict};
use evenkeel_core::peer_trunk::{TrunkObstacle, TrunkStatus};
use evenkeel_core::view::{NodeView, View};

use super::names::join_names;
use super::nodes::is_enabled;
use super::problem::{Problem, ProblemCode};

/// Round-trip time from which a slow line explains a timeout better than a closed port does.
const SLOW_ROUND_TRIP: Duration = Duration::from_secs(1);

/// Finds the nodes that the clients of this peer cannot use, although they may work. `obstacle` returns why there is no
/// trunk to a peer. A trunk is a connection to another peer that forwards traffic to the nodes behind that peer.
pub fn trunk_problems(
    view: &View,
    trunks: &[TrunkStatus],
    links: &[PeerLink],
    obstacle: impl Fn(&PeerId) -> Option<TrunkObstacle>,
) -> Vec<Problem> {
    let mut by_region_and_owner: BTreeMap<_, Vec<&NodeView>> = BTreeMap::new();
    let unreachable_nodes = view
        .pools()
        .flat_map(|pool| pool.instances.iter())
        .filter(|node| node.live.lacks_trunk() && is_enabled(node) && node.state.verdict != Verdict::Down);
    for node in unreachable_nodes {
        // The owner of a node is the only peer that connects to it directly.
        let owner = if let NodeScope::Peer(peer) = &node.settings().scope {
            Some(peer)
        } else {
            None
        };
        by_region_and_owner
            .entry((view.region_of(node.settings()), owner))
            .or_default()
            .push(node);
    }

    by_region_and_owner
        .into_iter()
        .filter_map(|((region, owner), nodes)| {
            describe_missing_trunk(view, region, owner, &nodes, trunks, links, &obstacle)
        })
        .collect()
}

/// Describes nodes of one region to which this peer has no trunk. `owner`: the peer in their scope, if it names one.
/// Returns `None` while the first attempt to open the trunk is still running.
fn describe_missing_trunk(
    view: &View,
    region: &RegionName,
    owner: Option<&PeerId>,
    nodes: &[&NodeView],
    trunks: &[TrunkStatus],
    links: &[PeerLink],
    obstacle: &impl Fn(&PeerId) -> Option<TrunkObstacle>,
) -> Option<Problem> {
    // The first node stands for the whole group.
    let first = *nodes.first()?;
    let (code, reason, advice) = if first.settings().is_carried {
        let (reason, advice) = explain_unreachable_carried_node(view, first, owner, trunks, links, obstacle)?;
        (ProblemCode::PathMissing, reason, advice)
    } else {
        let reason = "only the peers there get a connection".to_owned();
        let advice = format!(
            "The region cannot take over for this one. Set `private = true` in [[region]] {region}, and \
             `carry_to` in [peer] of its peers."
        );
        (ProblemCode::RegionUnreachable, reason, advice)
    };

    let of: Vec<String> = nodes.iter().map(|node| node.settings().id.to_string()).collect();
    let message = format!(
        "This peer cannot reach {} in region {region}: {reason}.",
        join_names(&of, of.len())
    );
    let name = owner.map(PeerId::to_string).unwrap_or_default();
    Some(Problem {
        region: Some(region.clone()),
        name,
        of,
        ..Problem::new(code, message, advice)
    })
}

/// Returns the reason why no peer carries connections from this peer to `node`, and the advice.
/// Returns `None` while the first attempt to open the trunk is still running.
fn explain_unreachable_carried_node(
    view: &View,
    node: &NodeView,
    owner: Option<&PeerId>,
    trunks: &[TrunkStatus],
    links: &[PeerLink],
    obstacle: &impl Fn(&PeerId) -> Option<TrunkObstacle>,
) -> Option<(String, String)> {
    let members = view.members();
    let carrier = members.iter().find(|member| members.may_carry(member, node.settings()));
    let Some(Member { id, .. }) = carrier else {
        let reason = match owner {
            Some(peer) => format!("peer {peer} is not alive, or its line is down"),
            None => "no peer of this private region is alive, or its line is down".to_owned(),
        };
        let advice = "Check the line. Start a peer there, or correct `region` in [peer] of the one that runs there.";
        return Some((reason, advice.to_owned()));
    };

    let to_carrier = || trunks.iter().filter(|trunk| trunk.is_outgoing && trunk.peer == *id);
    let is_silent = to_carrier().any(|trunk| trunk.silence.is_some());
    let responds = to_carrier().any(|trunk| trunk.silence.is_none());
    // If a trunk responds, the carrier does not offer the address of the node.
    let cause = obstacle(id).or(responds.then_some(TrunkObstacle::NoOffer));

    let round_trip = links.iter().find(|link| link.id == *id).and_then(|link| link.rtt);
    if let Some(texts) = describe_bad_line(id, cause.as_ref(), is_silent, round_trip) {
        return Some(texts);
    }
    Some(describe_obstacle(id, cause?, node))
}

/// Returns the reason and the advice if the line to a carrier is slow or has stalled. `is_silent` is about its trunk,
/// and `round_trip` about its link.
fn describe_bad_line(
    peer: &PeerId,
    cause: Option<&TrunkObstacle>,
    is_silent: bool,
    round_trip: Option<Duration>,
) -> Option<(String, String)> {
    let has_timed_out = matches!(cause, Some(TrunkObstacle::NoLink | TrunkObstacle::Blocked { .. }));
    if has_timed_out
        && let Some(time) = round_trip
        && time >= SLOW_ROUND_TRIP
    {
        return Some((
            format!(
                "the line to peer {peer} is slow, with a round trip of {:.1} s",
                time.as_secs_f64()
            ),
            "Look for an upload or download that fills the line. This peer keeps trying.".to_owned(),
        ));
    }

    // With any other cause, the carrier has responded on the link, so the line works.
    if is_silent && matches!(cause, None | Some(TrunkObstacle::NoLink)) {
        return Some((
            format!("the path to peer {peer} is silent"),
            "Check that peer and its line. Open connections continue if it responds within a minute.".to_owned(),
        ));
    }
    None
}

/// Returns the reason why a peer does not carry connections to a node, and the advice.
fn describe_obstacle(peer: &PeerId, obstacle: TrunkObstacle, node: &NodeView) -> (String, String) {
    match obstacle {
        TrunkObstacle::NoOffer => (
            format!("peer {peer} carries no connections to {}", node.settings().address),
            "Add the addresses of the nodes to `carry_to` in [peer] of that peer.".to_owned(),
        ),
        TrunkObstacle::NoLink => (
            format!("there is no link to peer {peer}"),
            "Check the line. One of the two peers needs an address at which the other one reaches it.".to_owned(),
        ),
        TrunkObstacle::Blocked { here, there } => (
            format!("no packets for traffic pass between this peer and {peer}"),
            format!("Open UDP port {here} at this peer, or {there} at {peer} if that one is not behind NAT."),
        ),
        TrunkObstacle::Port(error) => (
            error,
            "Set another `traffic_port` in [cluster] of that peer.".to_owned(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_blamed_only_if_the_line_works() {
        let peer: PeerId = "attic".parse().unwrap();
        let blocked = TrunkObstacle::Blocked {
            here: 7941,
            there: 7941,
        };
        let silent = Some("the path to peer attic is silent");
        let slow = Some("the line to peer attic is slow, with a round trip of 1.6 s");
        for (cause, is_silent, round_trip_ms, expected) in [
            (None, true, Some(30), silent),
            (Some(TrunkObstacle::NoLink), true, None, silent),
            (Some(blocked.clone()), false, Some(1_600), slow),
            (Some(blocked), true, Some(30), None),
            (Some(TrunkObstacle::NoOffer), false, Some(1_600), None),
            (None, false, Some(1_600), None),
        ] {
            let texts = describe_bad_line(
                &peer,
                cause.as_ref(),
                is_silent,
                round_trip_ms.map(Duration::from_millis),
            );
            assert_eq!(texts.map(|(reason, _)| reason).as_deref(), expected, "{cause:?}");
        }
    }
}
