//! Defines the workloads and the upstream nodes that serve them.

use std::path::PathBuf;

use cluster_tests::certificates::Authority;
use cluster_tests::nghttpd::Nghttpd;
use cluster_tests::nginx::{Nginx, Shape};
use cluster_tests::raw::{RawClient, TlsClient};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::{ports, wait};
use tempfile::TempDir;

/// Number of nodes behind each proxy.
const NODES: usize = 2;

/// A workload.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum Work {
    /// Responses of 128 bytes over kept HTTP/1.1 connections.
    Http,
    /// The requests of `http`, each of which a rate limit counts. Only for Evenkeel.
    Limit,
    /// Responses of 1 MiB over kept HTTP/1.1 connections.
    #[value(name = "http-1m")]
    Http1m,
    /// The requests of `http` over kept TLS connections.
    Https,
    /// The requests of `http-1m` over kept TLS connections.
    #[value(name = "https-1m")]
    Https1m,
    /// The requests of `http` over HTTP/2 with TLS.
    Http2,
    /// The requests of `http-1m` over HTTP/2 with TLS.
    #[value(name = "http2-1m")]
    Http21m,
    /// The requests of `http2`, which nodes get over HTTP/2 too.
    #[value(name = "http2-nodes")]
    Http2Nodes,
    /// Unary gRPC calls with 128 bytes in each direction, over TLS.
    Grpc,
    /// A new connection with a full TLS handshake for every request of `http`.
    Handshake,
    /// A new connection with a resumed TLS session for every request of `http`.
    Resume,
    /// The requests of `http` through a TCP relay.
    Tcp,
    /// The requests of `http-1m` through a TCP relay.
    #[value(name = "tcp-1m")]
    Tcp1m,
    /// The requests of `http` through two proxies in a row, with encryption between them.
    Pair,
    /// The requests of `http-1m` through the same two.
    #[value(name = "pair-1m")]
    Pair1m,
}

impl Work {
    /// Returns the path that the client requests.
    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::Http
            | Self::Limit
            | Self::Https
            | Self::Http2
            | Self::Http2Nodes
            | Self::Handshake
            | Self::Resume
            | Self::Tcp
            | Self::Pair => "/small",
            Self::Grpc => "/call.grpc",
            Self::Http1m | Self::Https1m | Self::Http21m | Self::Tcp1m | Self::Pair1m => "/1m",
        }
    }

    /// Returns the settings of the proxies: one listener, and the nodes with health checks.
    pub(crate) fn settings(self, origin: &Origin, core: usize) -> Settings {
        let (protocol, check) = match self {
            Self::Tcp | Self::Tcp1m => ("tcp", "{ type = \"tcp\" }"),
            _ => ("http", "{ type = \"http\", path = \"/health\" }"),
        };
        let pool = Pool::new("bench").checked(check).line("strategy = \"round_robin\"");
        let pool = match self {
            Self::Http2Nodes => pool.line("http2 = true").nodes(origin.http2_nodes.iter().map(Nghttpd::address)),
            Self::Grpc => pool.line("http2 = true").nodes(origin.grpc_nodes.iter().map(Nghttpd::address)),
            _ => pool.nodes(origin.nodes.iter().map(Nginx::address)),
        };
        let settings = Settings::default().peer_line("workers = 1").serve(protocol, pool);
        let settings = if self.is_over_tls() { settings.over_tls(&origin.certificate) } else { settings };
        let limit = "[[route]]\nname = \"limit\"\nthen.rate_limit.rate = \"1000000/s\"";
        let settings = if self == Self::Limit { settings.listener_line(limit) } else { settings };
        Settings { core: Some(core), ..settings }
    }

    /// Returns whether clients use TLS.
    pub(crate) fn is_over_tls(self) -> bool {
        matches!(self, Self::Https | Self::Https1m | Self::Handshake | Self::Resume) || self.is_http2()
    }

    /// Returns whether clients use HTTP/2.
    pub(crate) fn is_http2(self) -> bool {
        matches!(self, Self::Http2 | Self::Http21m | Self::Http2Nodes | Self::Grpc)
    }

    /// Returns an additional header field for the requests of wrk.
    pub(crate) fn field(self) -> Option<&'static str> {
        (self == Self::Resume).then_some("Connection: close")
    }
}

/// The upstream nodes: nginx with one worker, and nghttpd for HTTP/2, on the core of the load generator.
pub(crate) struct Origin {
    nodes: Vec<Nginx>,
    http2_nodes: Vec<Nghttpd>,
    grpc_nodes: Vec<Nghttpd>,
    authority: Authority,
    /// The certificate and private key of the proxies.
    pub(crate) certificate: PathBuf,
    _folder: TempDir,
}

impl Origin {
    /// Starts the nodes.
    pub(crate) fn start(core: usize) -> Self {
        let nodes: Vec<Nginx> = (0..NODES)
            .map(|number| Nginx::start_node_at(&format!("node-{number}"), ports::free(), Shape::Worker, Some(core)))
            .collect();
        let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("can create a temporary folder"));
        let certificate = authority.issue_in_one(folder.path(), &["bench.test", "127.0.0.1"]);
        let start = |arguments| (0..NODES).map(|_| Nghttpd::start(arguments, None, Some(core))).collect();
        let (http2_nodes, grpc_nodes) = (start(&[]), start(&["--no-content-length", "--trailer=grpc-status: 0"]));
        Self { nodes, http2_nodes, grpc_nodes, authority, certificate, _folder: folder }
    }

    /// Returns the TLS settings for clients of the proxies.
    pub(crate) fn client(&self) -> TlsClient {
        self.authority.client("bench.test")
    }
}

/// Waits until a proxy serves requests, which may require a first health check.
pub(crate) fn await_service(address: std::net::SocketAddr, client: Option<&TlsClient>) {
    let request = "GET /small HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n";
    wait::wait_until("a successful response through the proxy", || {
        let connected = client
            .map_or_else(|| RawClient::try_connect(address), |client| RawClient::try_connect_tls(address, client));
        connected.is_ok_and(|mut raw| raw.request(request).is_ok_and(|response| response.status == 200))
    });
}
