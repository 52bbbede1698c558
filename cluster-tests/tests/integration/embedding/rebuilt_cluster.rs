//! Tests transient peers whose seeds are in another cluster than they are.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::peer::Peer as OrdinaryPeer;
use cluster_tests::ports;
use cluster_tests::raw::get_once;
use cluster_tests::wait::wait_for;
use evenkeel::Peer;
use evenkeel_cluster::shared_entries::USER_PREFIX;
use evenkeel_cluster::wire::RejectReason;
use tempfile::TempDir;

use super::{address_of, get, offer, wait_for_nodes};

/// Time limit for a move, which follows the detection of a dead leader.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the only elector of a cluster, with a node in a pool of this name.
fn start_elector(id: &str, address: SocketAddr, folder: &TempDir, pool: &str) -> OrdinaryPeer {
    let data = folder.path();
    let node = ports::free();
    let settings = format!(
        r"
        [peer]
        id = '{id}'
        announce = '0s'
        workers = 1
        data_dir = {data:?}

        [cluster]
        listen = '{address}'
        preset = 'wan'

        [api]
        listen = '127.0.0.1:0'

        [[listener]]
        name = 'web'
        listen = '127.0.0.1:0'
        pool = 'billing'

        [[pool]]
        name = '{pool}'
        nodes = ['{node}']
        "
    );

    let is_first_start = data.read_dir().expect("the folder exists").next().is_none();
    let peer = OrdinaryPeer::start_file(&settings, &[]);
    wait_long("the election", || peer.log().contains("This peer is the leader"));
    if is_first_start {
        peer.wait_for_first_commit();
    }
    peer
}

async fn start_service(id: &str, seeds: &[SocketAddr]) -> Peer {
    let builder = Peer::builder(id).listen("127.0.0.1:0").seeds(seeds);
    builder
        .settings("cluster.preset = 'wan'")
        .start()
        .await
        .expect("the peer starts")
}

fn has_pool(peer: &Peer, name: &str) -> bool {
    peer.handles()
        .view
        .load()
        .pool(&name.parse().expect("a name"))
        .is_some()
}

#[track_caller]
fn wait_long(what: &str, holds: impl Fn() -> bool) {
    wait_for(what, MOVE_TIMEOUT, || holds().then_some(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn services_follow_their_seed_into_a_rebuilt_cluster_and_bring_only_their_registrations() {
    let address = ports::free();
    let [old_folder, new_folder] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    // A restart gives the old cluster a higher term than the new one will have.
    start_elector("hub", address, &old_folder, "earlier")
        .process()
        .terminate();
    let mut old = start_elector("hub", address, &old_folder, "earlier");
    let server = start_service("server", &[address]).await;
    let client = start_service("client", &[address, address_of(&server)]).await;
    let _registration = offer(&server, "billing", "invoice").await;
    let billing = client.pool("billing");
    wait_for_nodes(&billing, 1, 0).await;
    wait_long("the old catalog", || {
        has_pool(&server, "earlier") && has_pool(&client, "earlier")
    });

    assert!(old.users(&["set", "grace"], "a long enough password").status.success());
    let has_user = |folder: &TempDir| {
        let mut files = std::fs::read_dir(folder.path().join("secrets"))
            .into_iter()
            .flatten()
            .flatten();
        files.any(|file| file.file_name().to_string_lossy().starts_with(USER_PREFIX))
    };
    assert!(has_user(&old_folder));
    let old_cluster = server.handles().election_status().cluster;

    old.process().terminate();
    let new = start_elector("hub", address, &new_folder, "later");
    for peer in [&server, &client] {
        wait_long("the new catalog", || has_pool(peer, "later"));
        assert!(!has_pool(peer, "earlier"));
        assert_ne!(peer.handles().election_status().cluster, old_cluster);
    }
    wait_long("a response through the new cluster", || {
        get_once(new.listener("web"), "/").is_some_and(|response| response.text() == "invoice")
    });

    // Only a link in the new cluster can bring this registration.
    let _second = offer(&server, "billing", "invoice").await;
    wait_for_nodes(&billing, 2, 0).await;
    assert_eq!(get(&billing.http(), "/").await, "invoice");
    assert!(!has_user(&new_folder));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_service_waits_for_its_silent_elector_although_another_seed_has_a_cluster() {
    let seeds = [ports::free(), ports::free()];
    let [own_folder, other_folder] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    start_elector("stranger", seeds[1], &other_folder, "foreign")
        .process()
        .terminate();
    let mut own = start_elector("hub", seeds[0], &own_folder, "familiar");
    let service = start_service("server", &seeds).await;
    wait_long("the catalog", || has_pool(&service, "familiar"));
    let link = &service.handles().cluster.as_ref().unwrap().link;
    let cluster = link.known().cluster_id;
    let has_leader = || {
        service
            .handles()
            .election_status()
            .leader(&service.handles().id)
            .is_some()
    };

    own.process().terminate();
    wait_long("the loss of the leader", || !has_leader());
    let _other = start_elector("stranger", seeds[1], &other_folder, "foreign");
    wait_long("several looks at the other cluster", || {
        link.known().counts.refused(RejectReason::OtherCluster) >= 10
    });

    let _own = start_elector("hub", seeds[0], &own_folder, "familiar");
    wait_long("the return of the leader", has_leader);
    assert_eq!(link.known().cluster_id, cluster);
    assert!(has_pool(&service, "familiar") && !has_pool(&service, "foreign"));
}
