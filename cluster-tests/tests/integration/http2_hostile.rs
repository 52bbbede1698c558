//! Invalid HTTP/2 frames and floods of frames end a stream or its connection. Ordinary clients are not mistaken for
//! attackers.

use std::time::Duration;

use cluster_tests::frames::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, ENHANCE_YOUR_CALM, Frame, Frames, GOAWAY, HEADERS, PING, PRIORITY,
    PROTOCOL_ERROR, RST_STREAM, SETTINGS, WINDOW_UPDATE, fields,
};
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::Peer;
use cluster_tests::procfs;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{pause, wait_until};

const GET: [(&str, &str); 4] = [
    (":method", "GET"),
    (":scheme", "http"),
    (":path", "/"),
    (":authority", "x.test"),
];

/// Reads a counter of the peer or of its listener.
fn counter(peer: &Peer, kind: &str) -> u64 {
    let health = peer.json("/api/health/detailed");
    let value = health["counts"][kind]
        .as_u64()
        .or_else(|| health["listeners"][0]["counts"][kind].as_u64());
    value.unwrap_or_else(|| panic!("no counter {kind}: {health}"))
}

fn start_node_and_peer() -> (TestNode, Peer) {
    let node = TestNode::start("a");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]));
    (node, peer)
}

/// The first event that a client sees on a stream.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Outcome {
    Reset(u32),
    /// The first byte of the response headers, which is an index of the static table for common statuses.
    Head(u8),
    GoAway(u32),
    Closed,
}

/// `:status: 400` in the static table of HPACK.
const STATUS_400: u8 = 0x8c;
/// `:status: 200` in the static table of HPACK.
const STATUS_200: u8 = 0x88;

fn outcome(frames: &mut Frames, stream: u32) -> Outcome {
    let event =
        frames.find(|frame| frame.kind == GOAWAY || (frame.stream == stream && frame.kind != DATA && frame.kind != 8));
    match event {
        None => Outcome::Closed,
        Some(frame) => match frame.kind {
            RST_STREAM => Outcome::Reset(frame.error().expect("the frame has an error code")),
            GOAWAY => Outcome::GoAway(frame.error().expect("the frame has an error code")),
            _ => Outcome::Head(frame.payload[0]),
        },
    }
}

#[test]
fn malformed_requests_are_rejected_and_never_reach_a_node() {
    let (node, peer) = start_node_and_peer();
    let with = |more: &[(&'static str, &'static str)]| [&GET[..], more].concat();
    let without = |name: &str| GET.into_iter().filter(|field| field.0 != name).collect::<Vec<_>>();
    let with_value = |name: &str, value: &'static str| {
        GET.into_iter()
            .map(|field| if field.0 == name { (field.0, value) } else { field })
            .collect::<Vec<_>>()
    };
    let only_reset = [Outcome::Reset(PROTOCOL_ERROR)];
    let rejected = [Outcome::Head(STATUS_400), Outcome::Reset(PROTOCOL_ERROR)];
    for (fields, outcomes) in [
        (without(":method"), &only_reset[..]),
        (without(":scheme"), &only_reset),
        (without(":path"), &only_reset),
        (without(":authority"), &rejected),
        (with_value(":path", ""), &only_reset),
        (with_value(":path", "a"), &rejected),
        (with_value(":path", "*"), &rejected),
        (with_value(":path", "/a b"), &rejected),
        (with_value(":path", "http://x.test/"), &rejected),
        (with_value(":authority", "u@x.test"), &rejected),
        (with_value(":authority", "x.test:99999"), &rejected),
        (with_value(":scheme", "ftp"), &rejected),
        (with(&[(":path", "/")]), &only_reset),
        (with(&[("x-a", "1"), (":path", "/")]), &only_reset),
        (with(&[(":status", "200")]), &only_reset),
        (with(&[("connection", "close")]), &only_reset),
        (with(&[("keep-alive", "1")]), &only_reset),
        (with(&[("proxy-connection", "1")]), &only_reset),
        (with(&[("transfer-encoding", "chunked")]), &only_reset),
        (with(&[("upgrade", "websocket")]), &only_reset),
        (with(&[("te", "gzip")]), &only_reset),
        (with(&[("host", "y.test")]), &rejected),
        (with(&[("content-length", "5")]), &rejected),
        (with(&[("content-length", "0"), ("content-length", "0")]), &rejected),
        (with(&[("content-length", "x")]), &rejected),
        (with(&[("x-a", " 1")]), &rejected),
    ] {
        let mut frames = Frames::connect(peer.listener("web"));
        assert!(frames.head(1, true, &fields));
        let event = outcome(&mut frames, 1);
        assert!(outcomes.contains(&event), "{fields:?}: {event:?}");
        assert!(frames.head(3, true, &GET));
        assert_eq!(
            outcome(&mut frames, 3),
            Outcome::Head(STATUS_200),
            "{fields:?}: the next request succeeds"
        );
    }
    // Fields that HPACK cannot decode may end the connection, because its tables are undefined afterwards.
    for fields in [
        with(&[("X-Upper", "1")]),
        with(&[("x a", "1")]),
        with(&[("x-a", "1\n2")]),
        with(&[(":new", "1")]),
    ] {
        let mut frames = Frames::connect(peer.listener("web"));
        assert!(frames.head(1, true, &fields));
        let event = outcome(&mut frames, 1);
        assert!(
            matches!(event, Outcome::Reset(_) | Outcome::GoAway(_)),
            "{fields:?}: {event:?}"
        );
    }
    let seen = node.seen();
    assert_eq!(
        (
            seen.faults.len(),
            seen.requests
                .iter()
                .filter(|seen| seen.line != "GET / HTTP/1.1")
                .count()
        ),
        (0, 0)
    );
    assert!(counter(&peer, "requests_refused") > 0);
}

#[test]
fn a_wrong_content_length_resets_the_stream() {
    let (node, peer) = start_node_and_peer();
    for (length, sent) in [("5", &b"hell"[..]), ("5", b"hello!"), ("0", b"x")] {
        let mut frames = Frames::connect(peer.listener("web"));
        let fields = [("content-length", length), (":method", "POST"), (":path", "/digest")];
        let fields = [&[fields[1], GET[1], fields[2], GET[3]][..], &fields[..1]].concat();
        assert!(frames.head(1, false, &fields));
        assert!(frames.send(&[Frame::new(DATA, END_STREAM, 1, sent)]));
        assert_eq!(outcome(&mut frames, 1), Outcome::Reset(PROTOCOL_ERROR), "{length}");
    }
    wait_until("the node to have no active requests", || node.seen().in_flight == 0);
    assert!(
        node.seen()
            .requests
            .iter()
            .all(|seen| !seen.whole || seen.body_bytes == 0)
    );
}

#[test]
fn the_101st_concurrent_stream_is_refused() {
    let (node, peer) = start_node_and_peer();
    node.set_behavior(
        "/stuck",
        Behavior {
            delay_ms: 2_000,
            ..Behavior::default()
        },
    );
    let mut frames = Frames::connect(peer.listener("web"));
    // The limit applies once the client acknowledged the settings of the peer.
    frames
        .find(|frame| frame.kind == SETTINGS && frame.flags == 0)
        .expect("a SETTINGS frame");
    assert!(frames.send(&[Frame::new(SETTINGS, 1, 0, [])]));
    let stuck = [GET[0], GET[1], (":path", "/stuck"), GET[3]];
    for number in 0..101 {
        assert!(frames.head(1 + 2 * number, true, &stuck));
    }
    const REFUSED_STREAM: u32 = 7;
    assert_eq!(outcome(&mut frames, 201), Outcome::Reset(REFUSED_STREAM));
    assert_eq!(outcome(&mut frames, 1), Outcome::Head(STATUS_200));
}

/// Sends up to 2,000 batches of frames until the connection ends, and returns the error code of the GOAWAY frame.
fn flood(peer: &Peer, batch: impl Fn(u32) -> Vec<Frame>) -> Option<u32> {
    let mut frames = Frames::connect(peer.listener("web"));
    for number in 0..2_000 {
        if !frames.send(&batch(number)) {
            break;
        }
    }
    // A reset of the connection may discard the GOAWAY frame before it is read.
    frames
        .find(|frame| frame.kind == GOAWAY)
        .and_then(|frame| frame.error())
}

#[test]
fn frame_floods_close_the_connection_and_are_counted() {
    let (node, peer) = start_node_and_peer();
    node.set_behavior("/stuck", Behavior::freeze());
    let pid = peer.pid();
    let resident_before = procfs::forget_peak(pid);
    let stuck = fields(&[GET[0], GET[1], (":path", "/stuck"), GET[3]]);
    let head = |number: u32| Frame::new(HEADERS, END_HEADERS | END_STREAM, number, stuck.clone());
    type Batch<'b> = Box<dyn Fn(u32) -> Vec<Frame> + 'b>;
    let floods: [(&str, Batch<'_>); 7] = [
        ("pings", Box::new(|_| vec![Frame::new(PING, 0, 0, [0; 8]); 100])),
        (
            "settings",
            Box::new(|_| vec![Frame::new(SETTINGS, 0, 0, [0, 3, 0, 0, 0, 9]); 100]),
        ),
        ("unknown frames", Box::new(|_| vec![Frame::new(77, 0, 0, [0; 8]); 100])),
        (
            "priorities",
            Box::new(|_| vec![Frame::new(2, 0, 1, [0, 0, 0, 3, 9]); 100]),
        ),
        (
            "rapid resets",
            Box::new(|number| {
                let ids = (0..50).map(|offset| 1 + 2 * (50 * number + offset));
                ids.flat_map(|id| [head(id), Frame::new(RST_STREAM, 0, id, [0, 0, 0, 8])])
                    .collect()
            }),
        ),
        (
            "empty data",
            Box::new(|number| {
                let first = (number == 0).then(|| Frame::new(HEADERS, END_HEADERS, 1, stuck.clone()));
                first.into_iter().chain(vec![Frame::new(DATA, 0, 1, []); 100]).collect()
            }),
        ),
        (
            "continuations",
            Box::new(|number| {
                let first = (number == 0).then(|| Frame::new(HEADERS, 0, 1, stuck.clone()));
                first
                    .into_iter()
                    .chain(vec![Frame::new(CONTINUATION, 0, 1, fields(&[("x-a", "1")])); 10])
                    .collect()
            }),
        ),
    ];
    for (index, (name, batch)) in floods.iter().enumerate() {
        let error = flood(&peer, batch);
        assert!(
            error.is_none_or(|code| code == ENHANCE_YOUR_CALM || code == PROTOCOL_ERROR),
            "{name}: {error:?}"
        );
        wait_until(name, || {
            counter(&peer, "http2_floods") + counter(&peer, "http2_faults") == index as u64 + 1
        });
    }
    assert!(
        counter(&peer, "http2_floods") >= 5,
        "{}",
        counter(&peer, "http2_floods")
    );
    let growth = procfs::peak_resident_bytes(pid).saturating_sub(resident_before);
    assert!(growth < 64 * 1024 * 1024, "{growth} bytes");
    wait_until("the node to have no active requests", || node.seen().in_flight == 0);
    let mut frames = Frames::connect(peer.listener("web"));
    assert!(frames.head(1, true, &GET));
    assert_eq!(
        outcome(&mut frames, 1),
        Outcome::Head(STATUS_200),
        "the peer still serves requests"
    );
}

#[test]
fn pings_during_a_download_are_not_a_flood() {
    const BYTES: usize = 20_000_000;
    let (_node, peer) = start_node_and_peer();
    let mut frames = Frames::connect(peer.listener("web"));
    let path = format!("/bytes/{BYTES}");
    assert!(frames.head(1, true, &[GET[0], GET[1], (":path", path.as_str()), GET[3]]));
    let (mut received, mut pings) = (0, 0);
    while received < BYTES {
        let frame = frames
            .find(|frame| matches!(frame.kind, DATA | RST_STREAM | GOAWAY))
            .expect("an open connection");
        assert_eq!(frame.kind, DATA, "after {pings} PINGs: {:?}", frame.error());
        received += frame.payload.len();
        // gRPC clients measure the connection in this way to choose their window sizes.
        let more = u32::try_from(frame.payload.len())
            .expect("the length fits")
            .to_be_bytes();
        let [for_connection, for_stream] = [0, 1].map(|stream| Frame::new(WINDOW_UPDATE, 0, stream, more));
        let ping = Frame::new(PING, 0, 0, [7; 8]);
        assert!(
            frames.send(&[for_connection, for_stream, ping.clone(), ping]),
            "after {pings} PINGs"
        );
        pings += 2;
    }
    assert!(pings > 2_000, "{pings} PINGs are fewer than every client may send");
    assert_eq!(counter(&peer, "http2_floods"), 0);
}

#[test]
fn oversized_request_headers_are_rejected() {
    let (node, peer) = start_node_and_peer();
    let large = "x".repeat(10_000);
    let mut frames = Frames::connect(peer.listener("web"));
    let block = fields(
        &[
            &GET[..],
            &[("x-a", &large), ("x-b", &large), ("x-c", &large), ("x-d", &large)],
        ]
        .concat(),
    );
    let (first, rest) = block.split_at(16_000);
    let mut frames_sent = vec![Frame::new(HEADERS, END_STREAM, 1, first)];
    let fragments: Vec<&[u8]> = rest.chunks(16_000).collect();
    for (index, fragment) in fragments.iter().enumerate() {
        frames_sent.push(Frame::new(
            CONTINUATION,
            if index + 1 == fragments.len() { END_HEADERS } else { 0 },
            1,
            *fragment,
        ));
    }
    assert!(frames.send(&frames_sent));
    let event = outcome(&mut frames, 1);
    assert!(
        matches!(event, Outcome::Head(first) if first != STATUS_200) || matches!(event, Outcome::Reset(_)),
        "{event:?}"
    );
    let many: Vec<(String, String)> = (0..300).map(|number| (format!("x-{number}"), "1".to_owned())).collect();
    let many: Vec<(&str, &str)> = GET
        .into_iter()
        .chain(many.iter().map(|(name, value)| (&name[..], &value[..])))
        .collect();
    assert!(frames.head(3, true, &many));
    let event = outcome(&mut frames, 3);
    assert!(
        matches!(event, Outcome::Head(first) if first != STATUS_200),
        "{event:?}"
    );
    assert_eq!(node.seen().requests_total, 0);
}

#[test]
fn an_invalid_preface_or_frame_closes_the_connection() {
    let (_node, peer) = start_node_and_peer();
    let mut raw = cluster_tests::raw::RawClient::connect(peer.listener("web"));
    raw.send("PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n").unwrap();
    assert!(!matches!(
        raw.end(Duration::from_secs(5)),
        cluster_tests::raw::End::Open
    ));
    let mut frames = Frames::connect(peer.listener("web"));
    assert!(frames.send(&[Frame::new(DATA, 0, 0, *b"x")]));
    assert_eq!(outcome(&mut frames, 1), Outcome::GoAway(PROTOCOL_ERROR));
    wait_until("two faults to be counted", || counter(&peer, "http2_faults") == 2);
}

fn cancel(stream: u32) -> Frame {
    Frame::new(RST_STREAM, 0, stream, [0, 0, 0, 8])
}

/// Sends a PING, and returns the first frame that is its response or ends a stream or the connection.
fn ping(frames: &mut Frames) -> Frame {
    assert!(frames.send(&[Frame::new(PING, 0, 0, [3; 8])]));
    frames
        .find(|frame| matches!(frame.kind, PING | RST_STREAM | GOAWAY))
        .expect("an open connection")
}

#[test]
fn the_listener_sets_the_number_of_streams_and_requests_that_have_waited_may_be_canceled() {
    const STREAMS: u32 = 1_700;
    let node = TestNode::start("a");
    let pool = Pool::new("web").unchecked().line("queue_timeout = \"1m\"");
    let pool = pool.node(&node.address().to_string(), &["max_connections = 1"]);
    let peer = Peer::start(
        &Settings::default()
            .serve("http", pool)
            .listener_line("http2_max_streams = 1700"),
    );
    let mut frames = Frames::connect(peer.listener("web"));
    let settings = frames.find(|frame| frame.kind == SETTINGS).expect("a SETTINGS frame");
    assert!(
        settings
            .payload
            .chunks(6)
            .any(|setting| setting == [0, 3, 0, 0, 0x06, 0xa4]),
        "{settings:?}"
    );
    let ids = (0..STREAMS).map(|number| 1 + 2 * number);
    let frozen = [GET[0], GET[1], (":path", "/freeze"), GET[3]];
    assert!(
        ids.clone()
            .chain([2 * STREAMS + 1])
            .all(|id| frames.head(id, true, &frozen))
    );
    let refused = frames
        .find(|frame| frame.kind == RST_STREAM)
        .expect("an open connection");
    assert_eq!((refused.stream, refused.error()), (2 * STREAMS + 1, Some(7)));
    pause(Duration::from_millis(50));
    assert!(frames.send(&ids.skip(1).map(cancel).collect::<Vec<_>>()));
    assert_eq!(ping(&mut frames).kind, PING);
}

#[test]
fn open_streams_finish_after_too_many_cancellations() {
    let (_node, peer) = start_node_and_peer();
    let mut frames = Frames::connect(peer.listener("web"));
    assert!(frames.head(
        1,
        false,
        &[(":method", "POST"), GET[1], GET[2], GET[3], ("content-length", "2")]
    ));
    let request = |id| {
        [
            Frame::new(HEADERS, END_HEADERS | END_STREAM, id, fields(&GET)),
            cancel(id),
        ]
    };
    // After each 49 cancellations, one request is finished, so that the client stays within the limit of streams.
    let is_ended_in = |round: &u32| {
        let mut ids = (1..=50).map(|number| 1 + 2 * (50 * round + number));
        let mut sent: Vec<Frame> = ids.by_ref().take(49).flat_map(request).collect();
        let last = ids.next().expect("one id is left");
        sent.push(Frame::new(HEADERS, END_HEADERS | END_STREAM, last, fields(&GET)));
        assert!(frames.send(&sent));
        let outcome = outcome(&mut frames, last);
        assert!(
            [Outcome::Head(STATUS_200), Outcome::GoAway(0)].contains(&outcome),
            "{outcome:?}"
        );
        outcome == Outcome::GoAway(0)
    };
    let round = (0..150).find(is_ended_in);
    assert!(round >= Some(20), "{round:?}");
    assert!(frames.send(&[Frame::new(DATA, END_STREAM, 1, *b"hi")]));
    assert_eq!(outcome(&mut frames, 1), Outcome::Head(STATUS_200));
}

#[test]
fn frames_on_closed_streams_get_the_errors_of_rfc_9113() {
    const STREAM_CLOSED: u32 = 5;
    const FRAME_SIZE_ERROR: u32 = 6;
    let (_node, peer) = start_node_and_peer();
    let frozen = fields(&[GET[0], GET[1], (":path", "/freeze"), GET[3]]);
    let head = |id| Frame::new(HEADERS, END_HEADERS | END_STREAM, id, frozen.clone());
    let data = |id| Frame::new(DATA, END_STREAM, id, *b"late");
    let malformed = Frame::new(HEADERS, END_HEADERS, 5, fields(&GET[..2]));
    for (name, sent, expected) in [
        (
            "HEADERS after the end",
            vec![head(5), head(5)],
            (RST_STREAM, STREAM_CLOSED),
        ),
        (
            "DATA after the end",
            vec![head(5), data(5)],
            (RST_STREAM, STREAM_CLOSED),
        ),
        (
            "DATA after a reset",
            vec![head(5), cancel(5), data(5)],
            (RST_STREAM, STREAM_CLOSED),
        ),
        (
            "HEADERS after a reset",
            vec![head(5), cancel(5), head(5)],
            (GOAWAY, PROTOCOL_ERROR),
        ),
        ("a lower id", vec![head(9), head(7)], (GOAWAY, PROTOCOL_ERROR)),
        (
            "a short PRIORITY",
            vec![head(5), Frame::new(PRIORITY, 0, 5, [0; 3])],
            (GOAWAY, FRAME_SIZE_ERROR),
        ),
    ] {
        let mut frames = Frames::connect(peer.listener("web"));
        assert!(frames.send(&sent));
        let found = frames
            .find(|frame| frame.error().is_some())
            .map(|frame| (frame.kind, frame.error()));
        assert_eq!(found, Some((expected.0, Some(expected.1))), "{name}");
    }
    // Frames that cross a reset of the peer are no error.
    let mut frames = Frames::connect(peer.listener("web"));
    let trailers = Frame::new(HEADERS, END_HEADERS | END_STREAM, 5, fields(&[("x-sum", "1")]));
    assert!(frames.send(&[malformed, Frame::new(DATA, 0, 5, *b"late"), trailers]));
    assert_eq!(outcome(&mut frames, 5), Outcome::Reset(PROTOCOL_ERROR));
    assert_eq!(ping(&mut frames).kind, PING);
}
