//! The members and the leader of a cluster, and the nodes of a pool, as a program reads them.

use std::collections::BTreeMap;

use axum::Router;
use cluster_tests::ports;
use cluster_tests::wait::WAIT_TIMEOUT;
use evenkeel::{ClusterSnapshot, Peer, Preset};
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt};

use super::{builder, serve, wait_for_nodes};

async fn wait_for_snapshot(
    changes: impl Stream<Item = ClusterSnapshot> + Unpin,
    holds: impl FnMut(&ClusterSnapshot) -> bool,
) -> ClusterSnapshot {
    let found = timeout(WAIT_TIMEOUT, changes.filter(holds).next()).await;
    found.expect("the cluster changes").expect("the peer runs")
}

async fn read_to_end(changes: impl Stream<Item = ClusterSnapshot>) -> Vec<ClusterSnapshot> {
    let snapshots = changes.collect::<Vec<_>>();
    timeout(WAIT_TIMEOUT, snapshots).await.expect("the stream ends")
}

#[tokio::test(flavor = "multi_thread")]
async fn all_peers_name_the_same_members_and_leader() {
    let folder = tempfile::tempdir().unwrap();
    let address = ports::free();
    let elector = Peer::builder("oslo-1")
        .region("north")
        .listen(address)
        .preset(Preset::Wan);
    let elector = elector
        .data_dir(folder.path())
        .settings("cluster.electors = ['oslo-1']");
    let elector = elector.start().await.unwrap();
    assert_eq!(elector.id().as_str(), "oslo-1");
    assert_eq!(elector.region().as_str(), "north");
    assert_eq!(elector.address(), Some(address));

    let mut changes = elector.cluster_changes();
    let founded = wait_for_snapshot(&mut changes, |cluster| cluster.leader.is_some()).await;
    assert_eq!(founded.leader.as_ref(), Some(elector.id()));
    assert!(founded.has_joined);

    let replica = builder("lima-1", &[&elector]).region("south").preset(Preset::Wan);
    let replica = replica.start().await.unwrap();
    let is_complete = |cluster: &ClusterSnapshot| {
        cluster.leader.is_some() && cluster.members.len() == 2 && cluster.members[0].is_transient
    };
    let joined = wait_for_snapshot(&mut changes, is_complete).await;
    let members: Vec<_> = joined
        .members
        .iter()
        .map(|member| {
            (
                member.id.as_str(),
                member.region.as_str(),
                member.address,
                member.is_transient,
            )
        })
        .collect();
    assert_eq!(
        members,
        [
            ("lima-1", "south", replica.address(), true),
            ("oslo-1", "north", Some(address), false)
        ]
    );
    assert_eq!(wait_for_snapshot(replica.cluster_changes(), is_complete).await, joined);

    replica.stop().await;
    let left = wait_for_snapshot(&mut changes, |cluster| {
        cluster.members.len() == 1 && cluster.leader.is_some()
    })
    .await;
    assert_eq!(left, founded);
    assert_eq!(elector.cluster(), founded);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transient_peer_has_joined_while_it_knows_another_peer() {
    let first = builder("first", &[]).preset(Preset::Wan).start().await.unwrap();
    let mut changes = first.cluster_changes();
    let alone = changes.next().await.unwrap();
    assert!(!alone.has_joined);

    // The state changes many times meanwhile, but the next snapshot is the first that differs.
    let second = builder("second", &[&first]).preset(Preset::Wan).start().await.unwrap();
    let joined = wait_for_snapshot(&mut changes, |_| true).await;
    assert_eq!(
        (joined.has_joined, joined.members.len(), joined.leader),
        (true, 2, None)
    );

    second.stop().await;
    assert_eq!(
        wait_for_snapshot(&mut changes, |cluster| !cluster.has_joined).await,
        alone
    );

    first.stop().await;
    assert!(read_to_end(changes).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_a_cluster_is_its_only_member_and_its_stream_ends_when_it_is_dropped() {
    let peer = Peer::builder("single").start().await.unwrap();
    assert_eq!(peer.address(), None);

    let changes = peer.cluster_changes();
    drop(peer);
    let snapshots = read_to_end(changes).await;
    let members = &snapshots[0].members;
    assert_eq!(
        (members.len(), members[0].id.as_str(), members[0].address),
        (1, "single", None)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_of_a_pool_have_their_weights_and_labels() {
    let large = serve(Router::new()).await;
    let plain = serve(Router::new()).await;
    let settings = format!(
        r#"
        [[pool]]
        name = "cache"
        health = {{ type = "none" }}
        node = [
            {{ id = "large", address = "{large}", weight = 7, labels = {{ rack = "b4" }} }},
            {{ id = "plain", address = "{plain}" }},
        ]
        "#
    );
    let peer = Peer::builder("reader").settings(settings).start().await.unwrap();

    let nodes = wait_for_nodes(&peer.pool("cache"), 2, 0).await;
    assert_eq!((nodes[0].weight, nodes[1].weight), (7, 1));
    assert_eq!(nodes[0].labels, BTreeMap::from([("rack".to_owned(), "b4".to_owned())]));
    assert!(nodes[1].labels.is_empty());
}
