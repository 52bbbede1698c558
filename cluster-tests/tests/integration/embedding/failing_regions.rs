//! A region that passes its checks and fails its requests loses them, at a listener and at an embedded peer alike.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response};
use cluster_tests::peer::Peer;
use evenkeel::PoolService;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::{serve, wait_for_nodes};

const GRPC: &str = "application/grpc";
const TEXT: &str = "text/plain";

/// The state that the nodes of a region share.
#[derive(Default)]
struct RegionNodes {
    is_broken: AtomicBool,
    requests: AtomicUsize,
}

impl RegionNodes {
    async fn start_node(self: &Arc<Self>) -> SocketAddr {
        let region = Arc::clone(self);
        serve(Router::new().fallback(move |request: Request<Body>| std::future::ready(region.respond(&request)))).await
    }

    fn respond(&self, request: &Request<Body>) -> Response<Body> {
        self.requests.fetch_add(1, SeqCst);
        let fails = self.is_broken.load(SeqCst) || request.uri().path() == "/bad";
        let response = if request.headers()["content-type"] == GRPC {
            Response::builder()
                .header("content-type", GRPC)
                .header("grpc-status", if fails { "14" } else { "0" })
        } else {
            Response::builder().status(if fails { 500 } else { 200 })
        };
        response.body(Body::empty()).expect("the response is valid")
    }
}

enum PeerUnderTest {
    Listener(Box<Peer>, SendRequest<Body>),
    Embedded {
        _peer: Box<evenkeel::Peer>,
        service: PoolService,
    },
}

/// A peer in `eu` with two nodes there and four in `us`, and its client.
struct TwoRegions {
    eu: Arc<RegionNodes>,
    us: Arc<RegionNodes>,
    peer: PeerUnderTest,
    content_type: &'static str,
}

impl TwoRegions {
    async fn start(is_embedded: bool, content_type: &'static str, lines: &str) -> Self {
        let eu = Arc::<RegionNodes>::default();
        let us = Arc::<RegionNodes>::default();
        let mut addresses = Vec::new();
        for region in [&eu, &eu, &us, &us, &us, &us] {
            addresses.push(region.start_node().await.to_string());
        }
        let (in_eu, in_us) = addresses.split_at(2);
        let is_grpc = content_type == GRPC;
        let pool = format!(
            r"
            [[pool]]
            name = 'web'
            http2 = {is_grpc}
            avoid_silent_nodes = false
            nodes = {{ eu = {in_eu:?}, us = {in_us:?} }}
            {lines}
            "
        );

        let peer = if is_embedded {
            // The start of a peer is a large future, and each test joins several of them.
            Box::pin(start_embedded(&pool)).await
        } else {
            Box::pin(start_listener(&pool)).await
        };
        Self {
            eu,
            us,
            peer,
            content_type,
        }
    }

    /// Sends up to 20 requests a second to these paths in turn. Returns how many succeed, and how many stay in `eu`.
    async fn send(&mut self, count: usize, paths: &[&str]) -> (usize, usize) {
        let mut succeeded = 0;
        for path in paths.iter().cycle().take(count) {
            let request = Request::post(format!("http://test{path}")).header("content-type", self.content_type);
            let request = request.body(Body::empty()).expect("the request is valid");
            let response = match &mut self.peer {
                PeerUnderTest::Listener(_, sender) => {
                    sender.send_request(request).await.expect("a response").map(Body::new)
                }
                PeerUnderTest::Embedded { service, .. } => Box::pin(service.send(request))
                    .await
                    .expect("a response")
                    .map(Body::new),
            };

            let (head, body) = response.into_parts();
            to_bytes(body, usize::MAX).await.expect("the body arrives");
            let is_call_ok = head.headers.get("grpc-status").is_none_or(|status| status == "0");
            succeeded += usize::from(head.status.is_success() && is_call_ok);
            sleep(Duration::from_millis(50)).await;
        }

        let at_home = self.eu.requests.swap(0, SeqCst);
        assert_eq!(
            at_home + self.us.requests.swap(0, SeqCst),
            count,
            "each request is sent once"
        );
        (succeeded, at_home)
    }

    /// Checks the problems of a peer with a listener.
    #[track_caller]
    fn assert_problem(&self, expected: Option<&str>) {
        let PeerUnderTest::Listener(peer, _) = &self.peer else {
            return;
        };
        let health = peer.json("/api/health")["reasons"].to_string();
        for code in ["region_failing", "requests_failing", "nodes_excluded"] {
            assert_eq!(health.contains(code), expected == Some(code), "{code}: {health}");
        }
    }
}

async fn start_embedded(pool: &str) -> PeerUnderTest {
    let peer = evenkeel::Peer::builder("client")
        .region("eu")
        .settings(pool)
        .start()
        .await
        .expect("the settings are valid");
    wait_for_nodes(&peer.pool("web"), 6, 0).await;
    PeerUnderTest::Embedded {
        service: peer.pool("web").session("user").http(),
        _peer: Box::new(peer),
    }
}

async fn start_listener(pool: &str) -> PeerUnderTest {
    let settings = format!(
        r"
        peer.region = 'eu'
        api.listen = '127.0.0.1:0'
        [[listener]]
        name = 'web'
        listen = '127.0.0.1:0'
        pool = 'web'
        head_timeout = '5m'    # the connection is unused while the peers of the other cases start
        [[route]]
        name = 'strict'
        when = {{ path = '/strict' }}
        then = {{ pool = 'web', region = 'eu', strict = true }}
        {pool}
        "
    );
    let peer = block_in_place(|| Peer::start_file(&settings, &[]));

    let stream = TcpStream::connect(peer.listener("web"))
        .await
        .expect("the peer listens");
    stream.set_nodelay(true).expect("the socket is open");
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (sender, connection) = handshake.await.expect("the peer speaks HTTP/2");
    tokio::spawn(connection);
    PeerUnderTest::Listener(Box::new(peer), sender)
}

async fn fail_and_repair(mut regions: TwoRegions) {
    assert_eq!(regions.send(20, &["/"]).await.0, 20);
    regions.eu.is_broken.store(true, SeqCst);
    regions.send(100, &["/"]).await;
    let (succeeded, _) = regions.send(80, &["/"]).await;
    assert!(succeeded >= 76, "{succeeded} of 80");

    regions.assert_problem(Some("region_failing"));
    if let PeerUnderTest::Listener(peer, _) = &regions.peer {
        let explained = block_in_place(|| peer.explain("http://test/ --listener web"));
        assert!(explained.contains("region failing"), "{explained}");
        assert_eq!(regions.send(5, &["/strict"]).await, (0, 5));
    }

    regions.eu.is_broken.store(false, SeqCst);
    for _ in 0..20 {
        if regions.send(10, &["/"]).await == (10, 10) {
            regions.assert_problem(None);
            return;
        }
    }
    panic!("the requests have not returned");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_and_grpc_calls_leave_a_failing_region_within_five_seconds_and_return() {
    let case = async |is_embedded, content_type| {
        fail_and_repair(TwoRegions::start(is_embedded, content_type, "").await).await;
    };
    tokio::join!(case(false, TEXT), case(false, GRPC), case(true, TEXT), case(true, GRPC));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_fail_everywhere_stay_at_home() {
    let bad_client = async |is_embedded: bool, paths: &[&str]| {
        let mut regions = TwoRegions::start(is_embedded, TEXT, "").await;
        let (_, at_home) = regions.send(160, paths).await;
        assert!(at_home >= 144, "{paths:?}: {at_home} of 160");
    };
    let broken_release = async |is_embedded: bool| {
        let mut regions = TwoRegions::start(is_embedded, GRPC, "").await;
        regions.eu.is_broken.store(true, SeqCst);
        regions.us.is_broken.store(true, SeqCst);
        let (_, at_home) = regions.send(220, &["/"]).await;
        assert!(at_home >= 198, "{at_home} of 220");
        regions.assert_problem(Some("requests_failing"));
    };

    let mostly_bad = ["/bad", "/bad", "/bad", "/bad", "/"];
    tokio::join!(
        bad_client(false, &mostly_bad),
        bad_client(true, &mostly_bad),
        bad_client(false, &["/bad"]),
        broken_release(false),
        broken_release(true),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_can_keep_its_requests_in_a_failing_region_and_reports_the_failures() {
    let case = async |lines: &str| {
        let mut regions = TwoRegions::start(false, TEXT, lines).await;
        regions.eu.is_broken.store(true, SeqCst);
        assert_eq!(regions.send(220, &["/"]).await, (0, 220));
        regions.assert_problem(Some("requests_failing"));

        regions.eu.is_broken.store(false, SeqCst);
        regions.send(40, &["/"]).await;
        regions.assert_problem(None);
    };
    tokio::join!(
        case("avoid_failing_regions = false\nstrategy = 'round_robin'"),
        case("avoid_failing_nodes = false")
    );
}
