//! One fetch for many clients.

use cluster_tests::head::Framing;
use cluster_tests::loopback::Loopback;
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::{binary, need};

use super::origin::Origin;
use super::{ONE_MINUTE, begin, begin_many, finish, get, outcome, settings, start_peer, summary};

#[test]
fn clients_share_one_fetch_which_outlives_the_first_of_them() {
    let origin = Origin::numbering(ONE_MINUTE);
    let peer = start_peer(&origin, "cache = true");
    origin.hold_from(1);

    let first = begin(&peer, "GET /", "");
    origin.wait_for_requests(1);
    let others = begin_many(&peer, "/", 19);
    first.reset();
    origin.release();

    for client in others {
        assert_eq!(summary(&finish(client)), "hit: 1");
    }
    assert_eq!(summary(&get(&peer, "/", "")), "hit: 1");
    assert_eq!(origin.count(), 1);
}

#[test]
#[ignore = "system: needs thousands of open files"]
fn a_thousand_clients_cause_one_fetch_at_each_peer() {
    need::open_files(8_000);
    let origin = Origin::numbering(ONE_MINUTE);
    let cluster = Loopback::new(3);
    let program = binary::evenkeel();
    let peers = cluster.start(&[program.as_path(); 3], &settings(&origin, "cache = true"));
    super::purges::wait_for_members(&peers);
    origin.hold_from(1);

    let begin_at = |peer: &Peer| begin_many(peer, "/", 1_000);
    let clients: Vec<Vec<RawClient>> = peers.iter().map(begin_at).collect();
    origin.release();

    for (number, clients) in (1..).zip(clients) {
        for client in clients {
            let response = finish(client);
            assert_eq!(response.text(), format!("{number}"), "{:?}", response.head);
        }
    }
    assert_eq!(origin.count(), 3);
}

#[test]
fn requests_for_a_page_that_cannot_be_shared_never_wait_in_line() {
    for headers in [
        "Cache-Control: private",
        "Cache-Control: max-age=60 | Set-Cookie: a=1",
        "Cache-Control: no-cache | ETag: \"a\"",
    ] {
        let origin = Origin::numbering(headers);
        let peer = start_peer(&origin, "cache = true");

        // The first response shows that the page cannot be shared. Then all other requests are at the node at once.
        origin.hold_from(1);
        let mut clients = begin_many(&peer, "/", 20);
        origin.hold_from(2);
        origin.wait_for_requests(20);

        // Later requests do not even wait for one.
        clients.extend(begin_many(&peer, "/", 20));
        origin.wait_for_requests(40);
        origin.release();

        let mut numbers: Vec<usize> = clients
            .into_iter()
            .map(|client| finish(client).text().parse().unwrap())
            .collect();
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(1..=40), "{headers}");
    }
}

#[test]
fn the_long_poll_of_one_person_holds_up_nobody_else() {
    let origin = Origin::start(|call| {
        if call.number == 1 {
            call.wait();
        }
        call.send_head(204, "")
    });
    let peer = start_peer(&origin, "cache = true");
    origin.hold_from(1);

    let _polling = begin(&peer, "GET /poll", "Cookie: session=ada");
    origin.wait_for_requests(1);
    for headers in ["Cookie: session=bob", ""] {
        assert_eq!(get(&peer, "/poll", headers).status, 204);
    }
}

#[test]
fn a_client_that_waits_gets_only_its_own_variant() {
    let origin = Origin::start(|call| {
        let language = call.head.field("accept-language").unwrap_or_default().to_owned();
        call.respond(200, "Cache-Control: max-age=60 | Vary: Accept-Language", language)
    });
    let peer = start_peer(&origin, "cache = true");
    origin.hold_from(1);

    let languages = ["de", "fr", "de", "pl", "fr", "pl", "de", "fr"];
    let clients = languages.map(|language| begin(&peer, "GET /", &format!("Accept-Language: {language}")));
    origin.wait_for_requests(1);
    origin.release();

    assert_eq!(clients.map(|client| finish(client).text()), languages);
    assert_eq!(origin.count(), 3);
}

#[test]
fn a_body_is_sent_while_it_arrives_and_is_not_stored_if_it_is_cut() {
    for (framing, beginning) in [
        ("Content-Length: 10", "12345"),
        ("Transfer-Encoding: chunked", "5\r\n12345\r\n"),
    ] {
        let origin = Origin::start(move |call| {
            if call.number > 1 {
                return call.respond(200, ONE_MINUTE, "whole");
            }
            call.send_head(200, &format!("{ONE_MINUTE} | {framing}"))?;
            call.send(beginning)?;
            call.wait();
            call.close()
        });
        let peer = start_peer(&origin, "cache = true");
        origin.hold_from(1);

        let mut client = begin(&peer, "GET /", "");
        let framing = client.head().unwrap().response_framing("GET").unwrap();
        let mut received = Vec::new();
        let end = client.body(framing, &mut |bytes| {
            received.extend_from_slice(bytes);
            origin.release();
        });
        assert!(end.is_err() && framing != Framing::UntilClose, "{framing:?}: {end:?}");
        assert_eq!(received, b"12345");

        assert_eq!(summary(&get(&peer, "/", "")), "miss: whole");
    }
}

#[test]
fn a_body_that_is_too_large_reaches_every_client_whole() {
    const LENGTH: usize = 3_000_000;
    let origin = Origin::start(|call| {
        let body = Pattern::shared().body(LENGTH);
        if call.head.target() == "/counted" {
            return call.respond(200, ONE_MINUTE, body);
        }
        call.respond_in_chunks(ONE_MINUTE, &body)
    });
    let settings = format!("[peer]\ncache_memory = '4MiB'\n{}", settings(&origin, "cache = true"));
    let peer = Peer::start_file(&settings, &[]);
    peer.wait_for_first_commit();

    for target in ["/counted", "/chunked"] {
        origin.hold_from(0);
        let clients = begin_many(&peer, target, 4);
        origin.release();
        for client in clients {
            assert!(finish(client).body == Pattern::shared().body(LENGTH), "{target}");
        }
        assert_eq!(outcome(&get(&peer, target, "")), "too-large");
    }
}

#[test]
fn a_stream_of_events_is_passed_on_to_each_client_at_once() {
    let origin = Origin::start(|call| {
        call.send_head(200, "Content-Type: text/event-stream | Transfer-Encoding: chunked")?;
        call.send("1\r\na\r\n")?;
        call.wait();
        call.send("0\r\n\r\n")
    });
    let peer = start_peer(&origin, "cache.default = '1m'");
    origin.hold_from(1);

    for mut client in begin_many(&peer, "/events", 3) {
        assert!(
            client
                .head()
                .unwrap()
                .field("cache-status")
                .unwrap()
                .ends_with("stream")
        );
        assert_eq!(client.bytes(4).unwrap(), b"1\r\na");
    }
    assert_eq!(origin.count(), 3);
}
