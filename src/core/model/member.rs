//! Living peers of the cluster, as seen by one peer.

use std::collections::BTreeSet;

use super::bounds::PEERS_MAX;
use super::id::{PeerId, RegionName};
use super::{Node, NodeScope};

/// A living peer of the cluster, with its region.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Member {
    /// Id of the peer.
    pub id: PeerId,
    /// Region of the peer.
    pub region: RegionName,
}

/// This peer and all other living peers: at most [`PEERS_MAX`], sorted by id, without duplicates.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Members {
    sorted: Vec<Member>,
    own: usize,
    left_out: usize,
    /// The peers without a data folder.
    transient: BTreeSet<PeerId>,
    /// Those of them whose region has an ordinary peer.
    off_duty: BTreeSet<PeerId>,
    /// The peers that check only the addresses in their `carry_to`.
    guarded: BTreeSet<PeerId>,
}

impl Members {
    /// Creates the list of living peers for a cluster that consists only of this peer.
    pub fn alone(own: Member) -> Self {
        Self::new(own, [])
    }

    /// Creates the list of living peers from this peer and others. If two have the same id, the first one counts, and
    /// this peer takes precedence over others with its id. If there are too many, those with the greatest ids are left
    /// out, so that all peers leave out the same ones. This peer is never left out.
    pub fn new(own: Member, other_members: impl IntoIterator<Item = Member>) -> Self {
        let mut sorted: Vec<Member> = other_members.into_iter().filter(|member| member.id != own.id).collect();
        sorted.sort_by(|a, b| a.id.cmp(&b.id));
        sorted.dedup_by(|later, first| later.id == first.id);
        let left_out = sorted.len().saturating_sub(PEERS_MAX - 1);
        sorted.truncate(PEERS_MAX - 1);
        let at = sorted.partition_point(|member| member.id < own.id);
        sorted.insert(at, own);
        Self {
            sorted,
            own: at,
            left_out,
            transient: BTreeSet::new(),
            off_duty: BTreeSet::new(),
            guarded: BTreeSet::new(),
        }
    }

    /// Marks the peers that have no data folder.
    #[must_use]
    pub fn with_transient(mut self, transient: BTreeSet<PeerId>) -> Self {
        self.transient = transient;
        let served: BTreeSet<&RegionName> = self.ordinary().map(|member| &member.region).collect();
        let off_duty = self
            .iter()
            .filter(|member| self.transient.contains(&member.id) && served.contains(&member.region));
        self.off_duty = off_duty.map(|member| member.id.clone()).collect();
        self
    }

    /// Marks the peers that check only the addresses in their `carry_to`.
    #[must_use]
    pub fn with_guarded(self, guarded: BTreeSet<PeerId>) -> Self {
        Self { guarded, ..self }
    }

    /// Returns whether a peer may refuse to check a node. Other peers do not know which ones, so they never rely on it.
    pub fn is_guarded(&self, id: &PeerId) -> bool {
        self.guarded.contains(id)
    }

    /// Returns the living peers that have a data folder, sorted by id.
    pub fn ordinary(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| !self.transient.contains(&member.id))
    }

    /// Returns the peer for what only one may do without a leader: the first by id, and an ordinary one if there is
    /// any.
    pub fn first(&self) -> &Member {
        self.ordinary().next().unwrap_or(&self.sorted[0])
    }

    /// Returns whether a peer checks nodes and carries connections for others. A transient peer does so only while its
    /// region has no ordinary one.
    pub fn is_on_duty(&self, id: &PeerId) -> bool {
        !self.off_duty.contains(id)
    }

    /// Returns whether a peer is one of those that carry the connections of others to a node.
    pub fn may_carry(&self, peer: &Member, node: &Node) -> bool {
        node.is_reached_by(peer) && (self.is_on_duty(&peer.id) || matches!(node.scope, NodeScope::Peer(_)))
    }

    /// Returns this peer.
    pub fn own(&self) -> &Member {
        &self.sorted[self.own]
    }

    /// Returns the region of nodes without a region, for decisions of the whole cluster: the region of the first
    /// ordinary peer by id. A guarded peer, such as one at home, comes last, because such nodes are not behind it. When
    /// a peer selects a node for a request, such nodes are in its own region instead.
    pub fn default_node_region(&self) -> &RegionName {
        let unguarded = self.ordinary().find(|member| !self.is_guarded(&member.id));
        &unguarded.unwrap_or(self.first()).region
    }

    /// Returns all living peers, sorted by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.sorted.iter()
    }

    /// Returns all living peers except this one, sorted by id.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        self.sorted
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != self.own)
            .map(|(_, member)| member)
    }

    /// Returns the number of living peers, which is never 0.
    #[expect(clippy::len_without_is_empty, reason = "there is always this peer")]
    pub fn len(&self) -> usize {
        self.sorted.len()
    }

    /// Returns whether this peer is the only living one.
    pub fn is_alone(&self) -> bool {
        self.sorted.len() == 1
    }

    /// Returns whether the peer with this id is alive.
    pub fn contains(&self, id: &PeerId) -> bool {
        self.sorted.binary_search_by(|member| member.id.cmp(id)).is_ok()
    }

    /// Returns the number of living peers that were left out because there are more than [`PEERS_MAX`].
    pub fn left_out(&self) -> usize {
        self.left_out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str) -> Member {
        Member {
            id: id.parse().unwrap(),
            region: RegionName::default(),
        }
    }

    fn ids(members: &Members) -> Vec<&str> {
        members.iter().map(|member| member.id.as_str()).collect()
    }

    #[test]
    fn members_are_sorted_and_unique() {
        let members = Members::new(member("m"), ["z", "a", "z", "m"].map(member));
        assert_eq!(ids(&members), ["a", "m", "z"]);
        assert_eq!(members.own(), &member("m"));
        assert_eq!(
            members.others().map(|other| other.id.as_str()).collect::<Vec<_>>(),
            ["a", "z"]
        );
        assert!(members.contains(&"z".parse().unwrap()) && !members.contains(&"b".parse().unwrap()));
        assert_eq!(Members::new(member("m"), []), Members::alone(member("m")));
        assert!(Members::alone(member("m")).is_alone() && !members.is_alone());
    }

    #[test]
    fn nodes_without_a_region_are_not_in_that_of_a_peer_at_home() {
        let at_home = Member {
            region: "home".parse().unwrap(),
            ..member("attic")
        };
        let guarded = || BTreeSet::from([at_home.id.clone()]);

        let both = Members::new(member("vps"), [at_home.clone()]).with_guarded(guarded());
        assert_eq!(*both.default_node_region(), RegionName::default());

        let alone = Members::alone(at_home.clone()).with_guarded(guarded());
        assert_eq!(alone.default_node_region().as_str(), "home");
    }

    #[test]
    fn all_peers_truncate_too_many_members_alike() {
        let all = || (0..PEERS_MAX + 10).map(|number| member(&format!("p{number:03}")));
        let members = Members::new(member("zz"), all());
        assert_eq!((members.len(), members.left_out()), (PEERS_MAX, 11));
        assert_eq!(members.own().id.as_str(), "zz");
        let first = Members::new(member("p000"), all());
        assert_eq!((first.len(), first.left_out()), (PEERS_MAX, 10));
        assert_eq!(ids(&first)[..PEERS_MAX - 1], ids(&members)[..PEERS_MAX - 1]);
    }
}
