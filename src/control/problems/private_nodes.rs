//! Advice for nodes that are probably in a private region, although the catalog does not say so.

use std::net::IpAddr;

use evenkeel_core::model::{Health, Member, NodeScope};
use evenkeel_core::view::{NodeView, View};

/// Returns true if an address is valid only in a local network (RFC 1918, RFC 6598, RFC 4193).
pub(crate) fn is_private_address(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_private() || matches!(ip.octets(), [100, 64..=127, ..]),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

/// Returns the settings that a node lacks if it is in the network of another peer; `None` if nothing suggests that.
pub fn advise_private_region(view: &View, node: &NodeView) -> Option<String> {
    let settings = node.settings();
    let was_never_reached = node.is_out_of_reach() && !node.observation.reached_before;
    // A name of a local network does not resolve elsewhere, so the node has no address here.
    let may_be_private = node
        .addresses
        .iter()
        .all(|address| is_private_address(address.ip()) || address.ip().is_loopback());
    if !was_never_reached || !may_be_private || settings.is_carried || settings.is_local() {
        return None;
    }

    let Member { id, region } = find_peer_near(view, node)?;
    if let Some(named) = &settings.region
        && named != region
    {
        return Some(format!(
            "No running peer is in region {named}. If {} is in the network of peer {id}, set `region = \"{region}\"` \
             in its site or node.",
            settings.address
        ));
    }

    let mut steps = Vec::new();
    if settings.region.is_none() {
        steps.push(format!("`region = \"{region}\"` in its site or node"));
    }
    if settings.scope == NodeScope::Cluster {
        steps.push(format!("`private = true` in [[region]] {region}"));
    }
    Some(format!(
        "If {} is in the network of peer {id}, set {}. That peer needs the address in `carry_to`.",
        settings.address,
        steps.join(", and ")
    ))
}

/// Returns a peer of another region that reaches the node, or else one that only opens its network to the cluster.
fn find_peer_near<'v>(view: &'v View, node: &NodeView) -> Option<&'v Member> {
    let members = view.members();
    let settings = node.settings();
    let is_loopback = node.addresses.iter().any(|address| address.ip().is_loopback());
    let may_be_near = |peer: &Member| match &settings.region {
        Some(region) if members.iter().any(|member| member.region == *region) => *region == peer.region,
        // A region without any peer may be mistyped.
        Some(_) => members.is_guarded(&peer.id),
        None => true,
    };
    let candidates = || {
        members
            .others()
            .filter(|peer| peer.region != members.own().region)
            .filter(|peer| may_be_near(peer) && (!is_loopback || members.is_guarded(&peer.id)))
    };

    for opinion in view.opinions(&settings.id).into_iter().flatten() {
        if matches!(opinion.heard.vote, Some(Health::Up | Health::Degraded))
            && let Some(peer) = candidates().find(|peer| peer.id == opinion.peer)
        {
            return Some(peer);
        }
    }

    // Without any address, a mistyped name is more likely. At a loopback address, a stopped program is.
    if node.addresses.is_empty() || is_loopback {
        return None;
    }
    candidates().find(|peer| members.is_guarded(&peer.id))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::{Catalog, Members, Node, NodeId, NodeKey, Observation, Pool};
    use evenkeel_core::view::{Event, ViewChanges, first_view};

    use super::super::now::Now;
    use super::*;

    /// Returns the advice of peer `vps` for a node that fails its checks. The peer `attic` carries for region `home`.
    fn advice(address: &str, region: Option<&str>, reached_before: bool) -> Option<String> {
        let member = |id: &str, region: &str| Member {
            id: id.parse().unwrap(),
            region: region.parse().unwrap(),
        };
        let members = Members::new(member("vps", "eu"), [member("attic", "home")])
            .with_guarded(["attic".parse().unwrap()].into());

        let id: NodeId = "nas".parse().unwrap();
        let mut node = Node::new(id.clone(), address.parse().unwrap());
        node.region = region.map(|name| name.parse().unwrap());
        let event = Event::Observed {
            node: NodeKey::of(&id, &node.address),
            observation: Observation {
                vote: Some(Health::Down),
                reached_before,
                ..Observation::default()
            },
        };
        let mut pool = Pool::new("web".parse().unwrap());
        pool.nodes.push(node);

        let now = Now::read().at;
        let view = first_view(&Catalog::new(vec![pool]).unwrap(), Arc::new(members), now);
        let mut changes = ViewChanges::default();
        changes.add(&view, event);
        let view = view.with_changes(changes, now);
        advise_private_region(&view, view.node(&id).unwrap().1)
    }

    #[test]
    fn a_private_address_that_was_never_reached_gets_the_missing_settings() {
        assert_eq!(
            advice("192.168.1.20:80", None, false).unwrap(),
            "If 192.168.1.20:80 is in the network of peer attic, set `region = \"home\"` in its site or node, and \
             `private = true` in [[region]] home. That peer needs the address in `carry_to`."
        );
        let with_region = advice("192.168.1.20:80", Some("home"), false).unwrap();
        assert!(
            with_region.contains("set `private = true` in [[region]] home."),
            "{with_region}"
        );
    }

    #[test]
    fn a_region_without_peers_may_be_mistyped() {
        assert_eq!(
            advice("192.168.1.20:80", Some("hom"), false).unwrap(),
            "No running peer is in region hom. If 192.168.1.20:80 is in the network of peer attic, set \
             `region = \"home\"` in its site or node."
        );
    }

    #[test]
    fn other_failed_nodes_get_no_advice() {
        assert_eq!(advice("127.0.0.1:8000", None, false), None);
        assert_eq!(advice("192.168.1.20:80", None, true), None);
        assert_eq!(advice("192.168.1.20:80", Some("eu"), false), None);
        assert_eq!(advice("203.0.113.7:80", None, false), None);
    }
}
