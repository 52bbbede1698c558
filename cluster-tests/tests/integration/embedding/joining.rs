//! The start of an embedded peer, and its part in the cluster.

use std::error::Error;
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use axum::Router;
use cluster_tests::api::{Api, ApiResponse, Request};
use cluster_tests::peer::evenkeel;
use cluster_tests::ports;
use cluster_tests::wait::WAIT_TIMEOUT;
use evenkeel::{CallError, JoinError, NoUsersError, Peer};
use evenkeel_core::keys::ClusterKey;
use evenkeel_core::model::{EventKind, Preset};
use rustix::process::{Pid, getpriority_process};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::task::block_in_place;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::{address_of, builder, get, offer, serve, wait_for_nodes, wait_until};

const WAN: &str = "cluster.preset = \"wan\"\n";

pub(super) fn call_api(peer: &Peer, request: &Request<'_>) -> ApiResponse {
    let api = Api {
        address: peer.api_address().expect("the peer has an API"),
        namespace: None,
    };
    block_in_place(|| api.request(request, WAIT_TIMEOUT)).expect("the API responds")
}

pub(super) async fn wait_for_catalog(peer: &Peer) {
    wait_until("a catalog", || peer.handles().catalog.applied().revision().is_some()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_without_data_folders_call_each_other_and_say_that_they_have_no_leader() {
    let first = builder("first", &[]).start().await.unwrap();
    let second = builder("second", &[&first]).start().await.unwrap();
    for peer in [&first, &second] {
        let warnings: Vec<String> = peer.warnings().iter().map(ToString::to_string).collect();
        assert!(
            matches!(&warnings[..], [only] if only.contains("no leader and no catalog")),
            "{warnings:?}"
        );
        assert_eq!(
            (peer.api_address(), peer.api_router().err()),
            (None, Some(NoUsersError))
        );
    }
    let _registration = offer(&first, "stock", "first").await;
    assert_eq!(get(&second.pool("stock").http(), "/").await, "first");
    assert_eq!(first.handles().election_status().electors, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transient_peer_does_not_count_for_expect_never_votes_and_takes_the_preset_of_its_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let ordinary = |id: &str, seeds: &[&Peer]| {
        let settings = format!("{WAN}cluster.expect = 2\npeer.announce = \"0s\"");
        builder(id, seeds)
            .data_dir(folder.path().join(id))
            .api("127.0.0.1:0")
            .settings(settings)
            .start()
    };
    let first = ordinary("first", &[]).await.unwrap();
    let replica = builder("a-replica", &[&first]).start().await.unwrap();
    assert_eq!(
        (replica.handles().cluster.as_ref().unwrap().preset, replica.warnings()),
        (Preset::Wan, &[][..])
    );
    let _second = ordinary("second", &[&first]).await.unwrap();
    wait_for_catalog(&replica).await;
    assert_eq!(
        replica
            .handles()
            .election_status()
            .electors
            .as_ref()
            .unwrap()
            .to_string(),
        "first,second"
    );

    wait_for_catalog(&first).await;
    let api = first.api_address().unwrap().to_string();
    let added = block_in_place(|| evenkeel(&["electors", "add", "a-replica", "--api", &api], &[]));
    assert!(
        !added.status.success() && added.err.contains("has no data folder"),
        "{added:?}"
    );
    let shown = call_api(&first, &Request::get("/api/v1/peers/a-replica")).json;
    assert_eq!((&shown["transient"], &shown["api"]), (&json!(true), &json!(null)));

    // The ordinary peers of its region check its service, and it does not.
    let registration = offer(&replica, "stock", "replica").await;
    wait_for_nodes(&replica.pool("stock"), 1, 0).await;
    let view = replica.handles().view.load();
    assert_eq!(view.node(registration.id()).unwrap().1.observation.checks_total, 0);

    assert!(replica.stop().await);
    wait_until("the goodbye", || {
        call_api(&first, &Request::get("/api/v1/peers/a-replica")).status == 404
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_the_start_say_what_to_do() {
    let folder = tempfile::tempdir().unwrap();
    let key_file = folder.path().join("cluster.key");
    std::fs::write(&key_file, ClusterKey::generate().unwrap().to_text().as_bytes()).unwrap();
    let seed = builder("seed", &[]).start().await.unwrap();
    let cases = [
        (
            builder("other", &[&seed]).key_file(&key_file),
            "give both the same key file",
        ),
        (builder("seed", &[&seed]), "give each its own `peer.id`"),
        (Peer::builder("other").listen("0.0.0.0:0"), "`.key_file(path)`"),
        (Peer::builder("other").seeds([address_of(&seed)]), "`.listen("),
        (builder("other", &[]).seeds(["10.0.0.1:http"]), "has no port"),
        (Peer::builder("Not an id"), "Peer::builder: peer.id"),
        (
            Peer::builder("other").settings("[peer]\nregoin = \"eu\""),
            "settings line 2",
        ),
        (Peer::builder("other").api("0.0.0.0:0"), "no API user"),
    ];
    for (at, (builder, advice)) in cases.into_iter().enumerate() {
        let error = builder.start().await.unwrap_err();
        let has_type = if at < 2 {
            matches!(error, JoinError::Refused { .. })
        } else {
            matches!(error, JoinError::Settings(_))
        };
        assert!(has_type && error.to_string().contains(advice), "{error}");
    }
    let alone = builder("other", &[]).seeds([ports::free()]).start().await.unwrap();
    assert!(
        alone.warnings()[0].message.starts_with("no seed has responded"),
        "{:?}",
        alone.warnings()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_and_calls_end_with_the_peer() {
    let peer = Peer::builder("alone").start().await.unwrap();
    let (pool, events) = (peer.pool("stock"), peer.events());
    let mut unread = pool.nodes();
    // Each round changes the list at least twice.
    for _ in 0..9 {
        let registration = offer(&peer, "stock", "stock").await;
        wait_for_nodes(&pool, 1, 0).await;
        drop(registration);
        wait_for_nodes(&pool, 0, 0).await;
    }
    assert!(peer.stop().await);
    assert!(unread.next().await.unwrap().unwrap_err().0 >= 2);
    let rest: Vec<_> = timeout(WAIT_TIMEOUT, unread.collect()).await.unwrap();
    assert_eq!((rest.len(), rest.last()), (16, Some(&Ok(Vec::new()))));
    let events: Vec<_> = timeout(WAIT_TIMEOUT, events.collect()).await.unwrap();
    assert!(
        matches!(
            events.last().unwrap().as_ref().unwrap().happened,
            EventKind::PeerStopped(_)
        ),
        "{events:?}"
    );
    assert!(pool.nodes().next().await.is_none());
    assert!(matches!(pool.pick().await, Err(CallError::Stopped)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_serves_the_api_below_a_path_and_only_to_its_users() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    let section = block_in_place(|| evenkeel(&["token", "ada", file.to_str().unwrap()], &[])).out;
    let peer = Peer::builder("alone").settings(section).start().await.unwrap();
    let api = Api {
        address: serve(Router::new().nest_service("/lb", peer.api_router().unwrap())).await,
        namespace: None,
    };
    let send = |request: &Request<'_>| block_in_place(|| api.request(request, WAIT_TIMEOUT)).unwrap();
    assert_eq!(send(&Request::get("/lb/api/v1/peers")).status, 401);
    let token = format!("Bearer {}", std::fs::read_to_string(file).unwrap().trim());
    assert_eq!(
        send(&Request::get("/lb/api/v1/peers").field("Authorization", token)).json["items"][0]["id"],
        "alone"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_listeners_is_sent_no_secrets() {
    let folder = tempfile::tempdir().unwrap();
    let listener = r#"
        [[listener]]
        name = "web"
        listen = "127.0.0.1:0"
        pool = "web"
        "#;
    let start = |id: &str, seeds: &[&Peer], sections: &str| {
        builder(id, seeds)
            .data_dir(folder.path().join(id))
            .api("127.0.0.1:0")
            .settings(format!("{WAN}{sections}"))
            .start()
    };
    let first = start("first", &[], listener).await.unwrap();
    let _peers = [
        start("serving", &[&first], listener).await.unwrap(),
        start("calling", &[&first], "").await.unwrap(),
    ];
    let line = "ada:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/";
    let added = call_api(
        &first,
        &Request::write("POST", "/api/v1/site-users", json!({ "users": [line] })),
    );
    assert!(added.status < 300, "{added:?}");
    // Both peers save the entries that they get, and learn that the user has changed.
    let saved = |id: &str| {
        let files = std::fs::read_dir(folder.path().join(id).join("secrets"))
            .into_iter()
            .flatten()
            .flatten();
        let of_user = files.filter(|file| file.file_name().to_string_lossy().starts_with("user"));
        of_user
            .filter_map(|file| std::fs::read_to_string(file.path()).ok())
            .collect::<String>()
    };
    wait_until("the entries", || {
        !saved("serving").is_empty() && !saved("calling").is_empty()
    })
    .await;
    assert_eq!(
        ["serving", "calling"].map(|id| saved(id).contains("$apr1$")),
        [true, false]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transient_peer_that_is_dropped_is_not_missed() {
    let folder = tempfile::tempdir().unwrap();
    let seed = builder("seed", &[])
        .data_dir(folder.path())
        .api("127.0.0.1:0")
        .start()
        .await
        .unwrap();
    let replica = builder("replica", &[&seed]).start().await.unwrap();
    let shown = || call_api(&seed, &Request::get("/api/v1/peers/replica")).json;
    wait_until("the replica", || shown()["transient"] == true).await;
    drop(replica);
    wait_until("its end", || shown()["state"] == "dead").await;
    assert_eq!(shown()["leaving"], true);
}

#[tokio::test]
async fn an_error_that_ends_main_is_printed_as_its_text() {
    let error = Peer::builder("Upper").start().await.unwrap_err();
    assert!(
        format!("{error:?}").contains("peer.id") && format!("{error:?}") == error.to_string(),
        "{error:?}"
    );
}

#[tokio::test]
async fn errors_of_the_start_lead_to_their_causes() {
    let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    for settings in [
        Peer::builder("late").api(tcp.local_addr().unwrap()),
        Peer::builder("late").listen(udp.local_addr().unwrap()),
    ] {
        let error = settings.start().await.unwrap_err();
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        let cause = causes.find_map(|cause| cause.downcast_ref::<io::Error>());
        assert_eq!(cause.map(io::Error::kind), Some(io::ErrorKind::AddrInUse), "{error}");
    }

    let error = Peer::builder("Upper").start().await.unwrap_err();
    assert!(
        error
            .source()
            .unwrap()
            .source()
            .unwrap()
            .is::<evenkeel::config::DocumentError>()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_calls_stay_in_the_region() {
    let start = |id: &str, region: &str, seeds: &[&Peer]| builder(id, seeds).region(region).preset(Preset::Wan).start();
    let far = start("far", "jp", &[]).await.unwrap();
    let _far_service = offer(&far, "prices", "far").await;
    let near = start("near", "br", &[&far]).await.unwrap();
    let _near_service = offer(&near, "prices", "near").await;
    wait_for_nodes(&far.pool("prices"), 2, 0).await;

    let client = start("client", "br", &[&far]).await.unwrap();
    assert_eq!(get(&client.pool("prices").http(), "/").await, "near");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_that_differs_from_the_catalog_of_the_cluster_causes_a_warning() {
    const SHARED: &str = "[[pool]]\nname = 'prices'";
    let folder = tempfile::tempdir().unwrap();
    let unused = |peer: &Peer| -> Vec<String> {
        let warnings = peer
            .warnings()
            .iter()
            .filter(|warning| warning.message.contains("uses the catalog of its cluster"));
        warnings.map(|warning| warning.key.clone()).collect()
    };
    let seed = builder("seed", &[])
        .settings(WAN)
        .settings(SHARED)
        .data_dir(folder.path())
        .start()
        .await
        .unwrap();
    wait_for_catalog(&seed).await;
    assert!(unused(&seed).is_empty());

    // It also restarts with the preset of the seed, on the port that it has advertised.
    let replica = builder("replica", &[&seed])
        .advertise("127.0.0.1")
        .settings("[[pool]]\nname = 'carts'")
        .start()
        .await
        .unwrap();
    assert_eq!(unused(&replica), ["pool \"carts\""]);
    let taken = UdpSocket::bind(address_of(&replica)).unwrap_err();
    assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
}

#[tokio::test]
async fn of_two_texts_that_contradict_each_other_the_last_one_counts() {
    let peer = builder("alone", &[])
        .settings("cluster.expect = 3")
        .settings("cluster.existing = true")
        .start()
        .await
        .unwrap();
    let warnings = peer.warnings();
    assert!(
        warnings
            .iter()
            .any(|warning| warning.message.contains("only the last text")),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn an_embedded_peer_keeps_the_priority_of_its_program() {
    let _peer = Peer::builder("alone").start().await.unwrap();
    let usual = getpriority_process(None).unwrap();
    for thread in std::fs::read_dir("/proc/self/task").unwrap().flatten() {
        let id = Pid::from_raw(thread.file_name().to_string_lossy().parse().unwrap());
        // The thread of another test may have ended.
        assert!(getpriority_process(id).unwrap_or(usual) >= usual);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak: waits for the whole default drain"]
async fn soak_a_peer_with_open_streams_stops_within_30_seconds() {
    let listener = "catalog.follow_file = false\n\
        listener = [{ name = 'feed', listen = '127.0.0.1:0', protocol = 'tcp', pool = 'feed' }]";
    let peer = Peer::builder("alone").settings(listener).start().await.unwrap();
    let _registration = offer(&peer, "feed", "feed").await;
    wait_for_nodes(&peer.pool("feed"), 1, 0).await;
    let _node = peer.pool("feed").pick().await.unwrap();
    let address = peer.handles().listeners.now()[0].address;
    let client = TcpStream::connect(address).await.unwrap();
    client.writable().await.unwrap();
    client.try_write(b"GET / HTTP/1.1\r\nHost: feed\r\n\r\n").unwrap();
    client.readable().await.unwrap();

    assert_eq!(timeout(Duration::from_secs(30), peer.stop()).await, Ok(false));
}
