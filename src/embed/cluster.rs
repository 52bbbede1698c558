//! The cluster, as a program sees and watches it.

use std::net::SocketAddr;

use evenkeel_cluster::state::State;
use evenkeel_core::model::{PeerId, RegionName};
use tokio::sync::watch;
use tokio_stream::Stream;
use tokio_stream::wrappers::WatchStream;

use crate::start::Peer;

/// The members and the leader of a cluster, as one peer knows them at one moment.
///
/// [`Peer::cluster`] returns the current snapshot, and [`Peer::cluster_changes`] returns a stream of snapshots.
///
/// # Examples
///
/// ```no_run
/// # fn example(peer: &evenkeel::Peer) {
/// let cluster = peer.cluster();
/// match &cluster.leader {
///     Some(leader) => println!("{leader} leads {} peers", cluster.members.len()),
///     None if cluster.has_joined => println!("The cluster has no leader"),
///     None => println!("{} is alone", peer.id()),
/// }
/// # }
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ClusterSnapshot {
    /// The living peers, including this one, sorted by id.
    pub members: Vec<ClusterMember>,
    /// The leader. It is `None` during an election, without a quorum, and in a cluster of only transient peers.
    ///
    /// Do not use it as a lock: after a network failure, two peers can name themselves for a few seconds.
    pub leader: Option<PeerId>,
    /// True while this peer knows another living peer, or a leader. It is false before a seed has responded, and again
    /// when the peer has lost its cluster.
    pub has_joined: bool,
}

/// A living peer in a [`ClusterSnapshot`].
///
/// # Examples
///
/// ```no_run
/// # fn example(peer: &evenkeel::Peer) {
/// for member in peer.cluster().members {
///     if member.region != *peer.region() {
///         println!("{} is in {}", member.id, member.region);
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ClusterMember {
    /// Id of the peer.
    pub id: PeerId,
    /// Region of the peer.
    pub region: RegionName,
    /// UDP address at which other peers reach the peer. It is `None` only for this peer, if it does not
    /// [listen](crate::PeerBuilder::listen).
    pub address: Option<SocketAddr>,
    /// True if the peer has no data folder. Such a peer never votes and never leads.
    pub is_transient: bool,
}

impl Peer {
    /// Returns the id of this peer.
    pub fn id(&self) -> &PeerId {
        &self.handles().id
    }

    /// Returns the region of this peer.
    pub fn region(&self) -> &RegionName {
        &self.handles().region
    }

    /// Returns the UDP address at which other peers reach this peer; `None` if it does not
    /// [listen](crate::PeerBuilder::listen). If the program has asked for port 0, the address has the selected port.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), evenkeel::JoinError> {
    /// use evenkeel::Peer;
    ///
    /// let first = Peer::builder("first").listen("127.0.0.1:0").start().await?;
    /// let second = Peer::builder("second").listen("127.0.0.1:0").seeds(first.address()).start().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn address(&self) -> Option<SocketAddr> {
        self.handles().cluster.as_ref().map(|cluster| cluster.advertise)
    }

    /// Returns the members and the leader, as this peer knows them now. This method asks no other peer.
    pub fn cluster(&self) -> ClusterSnapshot {
        take_snapshot(&self.handles().state(), &self.own_member())
    }

    /// Returns a stream with the current [`ClusterSnapshot`], and with a new one after each change.
    ///
    /// A slow reader skips to the newest snapshot. The stream ends when the peer is stopped or dropped.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(peer: &evenkeel::Peer) {
    /// use tokio_stream::StreamExt;
    ///
    /// let mut changes = peer.cluster_changes();
    /// while let Some(cluster) = changes.next().await {
    ///     println!("{} members, leader: {:?}", cluster.members.len(), cluster.leader);
    /// }
    /// # }
    /// ```
    pub fn cluster_changes(&self) -> impl Stream<Item = ClusterSnapshot> + Send + Unpin + use<> {
        let own = self.own_member();
        // It subscribes before the first snapshot, so that no change falls between the two.
        let mut states = self.handles().context().state.subscribe();
        let (snapshots, receiver) = watch::channel(self.cluster());

        // The runtime ends with the peer. That drops the sender, which ends the stream.
        self.peer().runtime().spawn(async move {
            loop {
                tokio::select! {
                    Ok(()) = states.changed() => {}
                    () = snapshots.closed() => return,
                }

                let snapshot = take_snapshot(&states.borrow_and_update(), &own);
                let has_changed = *snapshots.borrow() != snapshot;
                if has_changed {
                    snapshots.send_replace(snapshot);
                }
            }
        });

        WatchStream::new(receiver)
    }

    fn own_member(&self) -> ClusterMember {
        ClusterMember {
            id: self.id().clone(),
            region: self.region().clone(),
            address: self.address(),
            is_transient: self.handles().data_folder.is_none(),
        }
    }
}

fn take_snapshot(state: &State, own: &ClusterMember) -> ClusterSnapshot {
    let mut members = vec![own.clone()];
    for row in state.peers.iter() {
        if row.id != own.id
            && state.members.contains(&row.id)
            && let Some(region) = &row.region
        {
            members.push(ClusterMember {
                id: row.id.clone(),
                region: region.clone(),
                address: Some(row.address),
                is_transient: row.is_transient,
            });
        }
    }
    members.sort_unstable_by(|a, b| a.id.cmp(&b.id));

    // A new cluster is founded only when its first leader has committed a catalog.
    let leader = if state.election.committed.is_some() {
        state.leader().cloned()
    } else {
        None
    };

    ClusterSnapshot {
        has_joined: members.len() > 1 || leader.is_some(),
        members,
        leader,
    }
}
