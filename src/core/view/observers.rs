//! Assigns observers to nodes: the peers whose checks of a node count. They are so few that the number of checks does
//! not grow with the cluster.
//!
//! Pure, and the result is the same at every peer that sees the same members, so no agreement is needed. While two
//! peers see different members, a node may have an additional or a previous observer for a moment, which does no harm.

use std::cmp::Reverse;

use crate::model::{Member, Members, Node, NodeKey, NodeScope, ObserverPolicy, PeerId, RegionName};

/// Maximum number of peers that all observe a node. A peer that is cut off is outvoted, and the cluster is small enough
/// for all of them to run checks.
pub const ALL_MAX: usize = 5;
/// Number of observers of a node if there are more than [`ALL_MAX`] peers: the smallest number that tolerates one wrong
/// vote.
const CHOSEN: usize = 3;

/// Properties of a node that determine its observers.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ObservedNode {
    /// Key of the node to observe.
    pub key: NodeKey,
    /// Region of the node; `None` stands for the region of the peer that evaluates this.
    pub region: Option<RegionName>,
    /// Setting of the pool: whether a few peers or all peers observe the node.
    pub observe: ObserverPolicy,
    /// True if other peers cannot reach the node, as with a Unix socket.
    pub is_local: bool,
    /// The peers that connect to the node. No others observe it.
    pub scope: NodeScope,
    /// True if this peer is not one of them.
    pub is_carried: bool,
}

impl ObservedNode {
    /// Creates the value for a node of a pool with the setting `observe`.
    pub fn new(node: &Node, observe: ObserverPolicy) -> Self {
        Self {
            key: NodeKey::of(&node.id, &node.address),
            region: node.region.clone(),
            observe,
            is_local: node.is_local(),
            scope: node.scope.clone(),
            is_carried: node.is_carried,
        }
    }

    /// Returns the observers of the node. Candidates are the peers in its region, or all in its scope if there is none.
    /// Up to [`ALL_MAX`] candidates all observe it. Of more, the three with the highest rendezvous hash do (Thaler and
    /// Ravishankar 1998): when one dies, one other replaces it, and the observers of all other nodes stay the same.
    /// Every peer observes its own Unix socket.
    ///
    /// A guarded peer may refuse to check a node, so other peers never rely on it. Guarded candidates always observe
    /// the node, in addition to the chosen ones.
    pub fn observers<'m>(&self, members: &'m Members) -> Vec<&'m Member> {
        if self.is_local || self.observe == ObserverPolicy::Everywhere {
            return self.peers_in_scope(members).collect();
        }

        let region = self.region.as_ref().unwrap_or(&members.own().region);
        let mut candidates: Vec<&Member> = self
            .peers_in_scope(members)
            .filter(|member| member.region == *region)
            .collect();
        let has_unguarded_in_region = candidates.iter().any(|member| !members.is_guarded(&member.id));
        if !has_unguarded_in_region {
            candidates = self.peers_in_scope(members).collect();
        }

        let guarded: Vec<&Member> = candidates
            .extract_if(.., |member| members.is_guarded(&member.id))
            .collect();
        if candidates.len() > ALL_MAX {
            let highest_hash_first =
                |member: &&Member| (Reverse(observer_rank(self.key, &member.id)), member.id.clone());
            candidates.select_nth_unstable_by_key(CHOSEN - 1, highest_hash_first);
            candidates.truncate(CHOSEN);
        }

        candidates.extend(guarded);
        candidates.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        candidates
    }

    /// Returns the one peer that performs tasks for this node that must be done only once: the highest-ranked peer in
    /// its region, or of all peers if none is alive there. Guarded peers come last. The result is the same at every
    /// peer.
    pub fn responsible_peer<'m>(&self, members: &'m Members) -> &'m Member {
        let region = self.region.as_ref().unwrap_or(members.default_node_region());
        let best = self.peers_in_scope(members).max_by_key(|member| {
            let is_unguarded = !members.is_guarded(&member.id);
            (
                is_unguarded,
                member.region == *region,
                observer_rank(self.key, &member.id),
                Reverse(&member.id),
            )
        });
        best.unwrap_or(members.own())
    }

    fn peers_in_scope<'m>(&self, members: &'m Members) -> impl Iterator<Item = &'m Member> {
        // No other peer can stand in for the one that reaches such a node.
        let is_exclusive = self.is_local || matches!(self.scope, NodeScope::Peer(_));
        let able = members
            .iter()
            .filter(move |member| is_exclusive || members.is_on_duty(&member.id));
        able.filter(|member| self.scope.includes(self.region.as_ref(), member))
    }

    /// Returns whether this peer is an observer of the node.
    pub fn is_observed_here(&self, members: &Members) -> bool {
        self.observers(members)
            .iter()
            .any(|member| member.id == members.own().id)
    }
}

/// Returns the rank of a peer for a node: XXH3 (64 bits, seed 0) of the key's bytes and the peer's id. Peers of all
/// versions must agree on it.
fn observer_rank(key: NodeKey, peer: &PeerId) -> u64 {
    let mut bytes = Vec::with_capacity(NodeKey::BYTES + peer.as_str().len());
    bytes.extend_from_slice(&key.to_bytes());
    bytes.extend_from_slice(peer.as_str().as_bytes());
    crate::balance::hash::hash_bytes(&bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::model::NodeAddress;

    /// Parses peers like `ams-1@eu`; the first is this peer.
    fn members(texts: &[String]) -> Members {
        let member = |text: &String| {
            let (id, region) = text.split_once('@').unwrap_or((text, "eu"));
            Member {
                id: id.parse().unwrap(),
                region: region.parse().unwrap(),
            }
        };
        Members::new(member(&texts[0]), texts[1..].iter().map(member))
    }

    fn cluster(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("p{number:02}")).collect()
    }

    fn node(id: &str, region: Option<&str>) -> ObservedNode {
        let mut node = Node::new(id.parse().unwrap(), "10.0.0.1:80".parse().unwrap());
        node.region = region.map(|region| region.parse().unwrap());
        ObservedNode::new(&node, ObserverPolicy::Divided)
    }

    fn ids(members: &Members, node: &ObservedNode) -> Vec<String> {
        node.observers(members)
            .iter()
            .map(|member| member.id.to_string())
            .collect()
    }

    #[test]
    fn a_guarded_peer_takes_no_place_of_another_observer() {
        let at_home = node("nas", Some("home"));
        let guarded = || ["attic".parse().unwrap()].into();

        let two = members(&["attic@home".to_owned(), "vps@eu".to_owned()]).with_guarded(guarded());
        assert_eq!(ids(&two, &at_home), ["attic", "vps"]);
        assert_eq!(at_home.responsible_peer(&two).id.as_str(), "vps");
        let private = ObservedNode {
            scope: NodeScope::Region,
            ..at_home
        };
        assert_eq!(ids(&two, &private), ["attic"]);

        let many = members(&[vec!["attic".to_owned()], cluster(8)].concat()).with_guarded(guarded());
        for number in 0..20 {
            let node = node(&format!("web-{number}"), None);
            assert_eq!(ids(&many, &node)[1..], ids(&members(&cluster(8)), &node));
        }
    }

    #[test]
    fn observers_are_the_peers_of_the_region_of_the_node() {
        let texts = |texts: &[&str]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
        for (peers, region, expected) in [
            (&["a"][..], Some("eu"), &["a"][..]),
            (&["a"], Some("us"), &["a"]),
            (&["a@eu", "b@us", "c@us"], Some("us"), &["b", "c"]),
            (&["a@eu", "b@us", "c@us"], Some("eu"), &["a"]),
            // The region has no peers, so all peers observe the node.
            (&["a@eu", "b@us", "c@us"], Some("asia"), &["a", "b", "c"]),
            // A node without a region belongs to the region of this peer, here `a`.
            (&["a@eu", "b@us", "c@eu"], None, &["a", "c"]),
            (&["a", "b", "c", "d", "e"], Some("eu"), &["a", "b", "c", "d", "e"]),
        ] {
            let members = members(&texts(peers));
            assert_eq!(
                ids(&members, &node("web-1", region)),
                texts(expected),
                "{peers:?} {region:?}"
            );
        }
        let members = members(&cluster(20));
        let everywhere = ObservedNode {
            observe: ObserverPolicy::Everywhere,
            ..node("web-1", Some("eu"))
        };
        assert_eq!(everywhere.observers(&members).len(), 20);
        let address = NodeAddress::from_text_without_port("unix:/run/app.sock").unwrap();
        let socket = ObservedNode::new(&Node::new("app".parse().unwrap(), address), ObserverPolicy::Divided);
        assert_eq!(socket.observers(&members).len(), 20);
    }

    #[test]
    fn all_peers_choose_the_same_three_observers() {
        let mut peers = cluster(6);
        let seen: Vec<Vec<String>> = (0..6)
            .map(|_| {
                peers.rotate_left(1);
                ids(&members(&peers), &node("web-1", Some("eu")))
            })
            .collect();
        assert_eq!(seen, vec![["p00", "p02", "p04"]; 6]);
    }

    #[test]
    fn a_node_has_three_observers_and_checks_are_spread_over_peers() {
        for count in [6, 20, 128] {
            let members = members(&cluster(count));
            let mut checks = BTreeMap::<String, usize>::new();
            for number in 0..1_000 {
                let observers = ids(&members, &node(&format!("web-{number}"), Some("eu")));
                assert_eq!(observers.len(), 3);
                observers
                    .into_iter()
                    .for_each(|peer| *checks.entry(peer).or_default() += 1);
            }
            let mean = 3_000 / count;
            assert!(
                checks.len() == count && checks.values().all(|&of| of > mean / 3 && of < mean * 2),
                "{checks:?}"
            );
        }
    }

    #[test]
    fn only_nodes_of_a_dead_observer_get_a_new_one() {
        let before = members(&cluster(20));
        let after = members(&cluster(20).into_iter().filter(|peer| peer != "p07").collect::<Vec<_>>());
        let mut replaced = 0;
        for number in 0..200 {
            let node = node(&format!("web-{number}"), Some("eu"));
            let (observers_before, observers_after) = (ids(&before, &node), ids(&after, &node));
            let remaining: Vec<&String> = observers_before.iter().filter(|peer| *peer != "p07").collect();
            assert!(
                remaining.iter().all(|peer| observers_after.contains(peer)),
                "{observers_before:?} {observers_after:?}"
            );
            if observers_before.iter().any(|peer| peer == "p07") {
                replaced += 1;
            } else {
                assert_eq!(observers_before, observers_after);
            }
        }
        assert!(replaced > 10, "{replaced}");
    }

    #[test]
    fn all_peers_agree_on_the_responsible_peer_of_a_node() {
        let mut peers = cluster(6);
        let mut all_responsible = std::collections::BTreeSet::new();
        for number in 0..50 {
            let node = node(&format!("web-{number}"), Some("eu"));
            let of = |peers: &[String]| node.responsible_peer(&members(peers)).id.to_string();
            let responsible = of(&peers);
            assert!(ids(&members(&peers), &node).contains(&responsible));
            peers.rotate_left(1);
            assert_eq!(of(&peers), responsible);
            all_responsible.insert(responsible);
        }
        assert_eq!(all_responsible.len(), 6, "every peer is responsible for some nodes");
        let members = members(&["a@eu", "b@us"].map(str::to_owned));
        assert_eq!(node("web-1", Some("us")).responsible_peer(&members).id.as_str(), "b");
        assert_eq!(node("web-1", Some("asia")).responsible_peer(&members).id.as_str(), "a");
        let both_orders = [["a@eu", "b@us"], ["b@us", "a@eu"]].map(|peers| peers.map(str::to_owned));
        let of = |peers: &[String]| {
            node("web-1", None)
                .responsible_peer(&self::members(peers))
                .id
                .to_string()
        };
        assert_eq!(
            both_orders.each_ref().map(|peers| of(peers)),
            ["a", "a"],
            "all peers agree also on a node without a region"
        );
    }

    #[test]
    fn a_peer_knows_whether_it_observes_a_node() {
        let peers = cluster(20);
        let node = node("web-1", Some("eu"));
        let observers = ids(&members(&peers), &node);
        for own in 0..peers.len() {
            let mut rotated = peers.clone();
            rotated.rotate_left(own);
            assert_eq!(
                node.is_observed_here(&members(&rotated)),
                observers.contains(&peers[own])
            );
        }
    }

    #[test]
    fn transient_peers_observe_only_in_a_region_without_an_ordinary_peer() {
        let texts = ["a@eu", "lb@eu", "b@us", "c@us"].map(str::to_owned);
        let members = members(&texts).with_transient(["a", "b", "c"].map(|id| id.parse().unwrap()).into());
        assert_eq!(ids(&members, &node("web-1", Some("eu"))), ["lb"]);
        assert_eq!(ids(&members, &node("web-1", Some("us"))), ["b", "c"]);
        assert_eq!(ids(&members, &node("web-1", Some("ap"))), ["b", "c", "lb"]);
        assert_eq!(
            (members.first().id.as_str(), members.default_node_region().as_str()),
            ("lb", "eu")
        );
        let own = ObservedNode {
            scope: NodeScope::Peer("a".parse().unwrap()),
            ..node("web-1", Some("eu"))
        };
        assert_eq!(ids(&members, &own), ["a"]);
    }
}
