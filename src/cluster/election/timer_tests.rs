//! Tests the timers, the messages and the lease of idle clusters with the preset `lan`, in simulated time.

use std::collections::BTreeSet;
use std::time::Duration;

use evenkeel_core::model::{Electors, PeerId};

use crate::election::event::{ElectorsChange, Event, Leadership, ProposalError};
use crate::election::machine::Election;
use crate::election::test_cluster::{TestCluster, id};
use crate::wire::{BallotMemory, Message};

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns a cluster that has committed a value, and its leader.
fn start_cluster(names: &[&str]) -> (TestCluster, PeerId) {
    let mut cluster = TestCluster::new(1);
    let electors = Electors::new(names.iter().copied().map(id)).unwrap();
    for peer in electors.iter() {
        cluster.add_peer(peer.clone(), Some(electors.clone()));
        cluster.start_peer(peer);
    }
    cluster.run(ms(2_000));

    let leader = id(&cluster.leader().unwrap());
    cluster.propose_value(&leader, "first");
    cluster.run(ms(1_000));
    (cluster, leader)
}

fn join(cluster: &mut TestCluster, name: &str) -> PeerId {
    let peer = id(name);
    cluster.add_peer(peer.clone(), None);
    cluster.start_peer(&peer);
    peer
}

fn join_with_wan_timers(cluster: &mut TestCluster) -> PeerId {
    let others = cluster.running();
    let home = join(cluster, "home");
    for other in &others {
        cluster.handle_event_at(other, Event::WanPeers(BTreeSet::from([home.clone()])));
    }
    cluster.handle_event_at(&home, Event::WanPeers(others.into_iter().collect()));
    home
}

fn machine<'a>(cluster: &'a TestCluster, peer: &PeerId) -> &'a Election {
    cluster.peers[peer].machine.as_ref().unwrap()
}

fn committed_revision(cluster: &TestCluster, peer: &PeerId) -> u64 {
    machine(cluster, peer).committed().unwrap().revision.get()
}

#[test]
fn a_peer_alone_has_no_timer_and_keeps_its_lease() {
    let (mut cluster, leader) = start_cluster(&["a"]);
    cluster.run(ms(3_600_000));

    let now = cluster.now(&leader);
    let alone = machine(&cluster, &leader);
    assert_eq!(alone.next_deadline(), None);
    assert_eq!(alone.next_pause_check(now.at), None);
    assert_eq!(alone.catch_up_interval(), None);
    assert_eq!(alone.leader_lease(now).unwrap().until.from_now(now), ms(270));
    assert_eq!(alone.withholds_votes_for_ms(now), Some(300));
}

#[test]
fn the_leader_lease_also_expires_during_system_sleep() {
    let (mut cluster, leader) = start_cluster(&["a", "b", "c"]);
    // The heartbeat with the proposal leaves after 2 ms, and the responses take 2 ms more.
    cluster.propose_value(&leader, "second");
    cluster.run(ms(4));

    let mut now = cluster.now(&leader);
    let leading = machine(&cluster, &leader);
    let lease = leading.leader_lease(now).unwrap();
    assert_eq!(lease.term, leading.term());
    assert_eq!(lease.until.from_now(now), ms(268));
    now.asleep += ms(267);
    assert!(leading.leader_lease(now).is_some());
    now.asleep += ms(1);
    assert!(leading.leader_lease(now).is_none());
}

#[test]
fn a_sole_elector_wakes_only_for_announcements() {
    let (mut cluster, leader) = start_cluster(&["a"]);
    let near = join(&mut cluster, "near");
    cluster.run(ms(20));
    assert_ne!(machine(&cluster, &near).leadership(), Leadership::Nobody);

    let now = cluster.now(&leader).at;
    let announce_at = machine(&cluster, &leader).next_deadline().unwrap();
    assert_eq!((announce_at - now).as_millis(), 780);

    cluster.run(ms(800));
    let now = cluster.now(&near).at;
    assert!(machine(&cluster, &near).next_pause_check(now) > machine(&cluster, &leader).next_deadline());

    cluster.crash(&near);
    cluster.run(ms(1_000));
    assert_eq!(machine(&cluster, &leader).next_deadline(), None);
}

#[test]
fn a_peer_with_wan_timers_gets_rare_announcements_and_commits_at_once() {
    for electors in [&["a"][..], &["a", "b", "c"]] {
        let (mut cluster, leader) = start_cluster(electors);
        let near = join(&mut cluster, "near");
        let home = join_with_wan_timers(&mut cluster);
        cluster.run(ms(1_000));

        cluster.received.clear();
        cluster.log.clear();
        cluster.run(ms(40_000));
        assert_eq!(cluster.received[&home].0, 10);
        assert_eq!(cluster.received[&near].0, 50);
        assert!(cluster.log.is_empty(), "{:?}", cluster.log);

        cluster.propose_value(&leader, "second");
        cluster.run(ms(20));
        assert_eq!(committed_revision(&cluster, &home), 2);
        assert_eq!(committed_revision(&cluster, &near), 2);
    }
}

#[test]
fn a_peer_with_wan_timers_forgets_a_silent_leader_after_nine_seconds() {
    let (mut cluster, leader) = start_cluster(&["a"]);
    let near = join(&mut cluster, "near");
    let home = join_with_wan_timers(&mut cluster);
    cluster.run(ms(100));
    cluster.crash(&leader);

    cluster.run(ms(1_750));
    assert_eq!(machine(&cluster, &near).catch_up_interval(), Some(ms(500)));
    cluster.run(ms(7_100));
    assert_ne!(machine(&cluster, &home).leadership(), Leadership::Nobody);
    cluster.run(ms(100));
    assert_eq!(machine(&cluster, &home).catch_up_interval(), Some(ms(4_000)));
}

#[test]
fn a_peer_with_wan_timers_keeps_its_leader_while_it_recovers() {
    let (mut cluster, leader) = start_cluster(&["a", "b", "c"]);
    let follower = machine(&cluster, &leader).other_electors().remove(0);
    cluster.crash(&follower);
    let home = join_with_wan_timers(&mut cluster);
    cluster.run(ms(1_000));

    cluster.log.clear();
    cluster.run(ms(20_000));
    assert_eq!(machine(&cluster, &home).memory(), BallotMemory::Lost);
    assert!(cluster.log.is_empty(), "{:?}", cluster.log);
}

#[test]
fn a_peer_keeps_its_leader_when_it_returns_to_its_own_timers() {
    let (mut cluster, leader) = start_cluster(&["a"]);
    let home = join_with_wan_timers(&mut cluster);
    cluster.run(ms(2_500));

    cluster.log.clear();
    cluster.handle_event_at(&home, Event::WanPeers(BTreeSet::new()));
    cluster.run(ms(1_000));
    cluster.received.clear();
    cluster.handle_event_at(&leader, Event::WanPeers(BTreeSet::new()));
    cluster.run(ms(7_900));
    assert_eq!(cluster.received[&home].0, 10);
    assert!(cluster.log.is_empty(), "{:?}", cluster.log);
}

#[test]
fn a_peer_with_wan_timers_follows_at_a_round_trip_of_two_seconds() {
    let (mut cluster, leader) = start_cluster(&["a"]);
    cluster.faults.delay_ms = (1_000, 1_000);
    let home = join_with_wan_timers(&mut cluster);
    cluster.run(ms(5_000));

    cluster.log.clear();
    cluster.propose_value(&leader, "second");
    cluster.run(ms(20_000));
    assert_eq!(committed_revision(&cluster, &home), 2);
    assert_eq!(cluster.log.len(), 2, "only the commits: {:?}", cluster.log);
}

#[test]
fn a_peer_with_wan_timers_becomes_the_second_elector_only_if_it_still_runs() {
    for is_running in [true, false] {
        let (mut cluster, leader) = start_cluster(&["a"]);
        let term = machine(&cluster, &leader).term();
        cluster.faults.delay_ms = (60, 60);
        let home = join_with_wan_timers(&mut cluster);
        cluster.run(ms(3_000));
        if !is_running {
            cluster.crash(&home);
        }

        let add = Event::Change(ElectorsChange::Add(home));
        cluster.log.clear();
        cluster.handle_event_at(&leader, add.clone());
        assert_eq!(cluster.log, [format!("a declines: {}", ProposalError::NotReady)]);
        cluster.run(ms(500));
        cluster.handle_event_at(&leader, add);
        cluster.run(ms(5_000));

        let leading = machine(&cluster, &leader);
        assert_eq!(leading.committed().unwrap().electors.len(), 1 + usize::from(is_running));
        assert_eq!(leading.leader_lease(cluster.now(&leader)).unwrap().term, term);
    }
}

#[test]
fn a_heartbeat_moves_to_an_earlier_tick_but_not_to_a_later_one() {
    let (cluster, leader) = start_cluster(&["a", "b", "c"]);
    let mut leading = machine(&cluster, &leader).clone();
    let planned = leading.next_deadline().unwrap();

    leading.align_heartbeats(|interval| planned + interval);
    assert_eq!(leading.next_deadline(), Some(planned));
    leading.align_heartbeats(|interval| planned - interval / 100);
    assert_eq!(leading.next_deadline(), Some(planned - ms(1)));
}

#[test]
fn a_follower_that_missed_a_proposal_accepts_it_from_a_short_heartbeat() {
    let (mut cluster, leader) = start_cluster(&["a", "b", "c"]);
    let follower = machine(&cluster, &leader).other_electors().remove(0);
    cluster.crash(&follower);
    cluster.propose_value(&leader, "second");
    cluster.run(ms(100));
    cluster.start_peer(&follower);
    cluster.run(ms(200));

    let heartbeat = &cluster.received[&follower].1;
    assert!(matches!(heartbeat.content, Message::Heartbeat { proposed: None, .. }));
    assert_eq!(heartbeat.electors, None);
    let accepted = machine(&cluster, &follower).ballots.durable().accepted_entry_id();
    assert_eq!(accepted.revision.get(), 2);
}
