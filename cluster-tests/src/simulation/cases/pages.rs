//! The application of the nodes in a case. It serves the pages that the case sets, and records all requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel::sys;
use http::{Request, Response};

use crate::simulation::bodies::{silent_body, whole_body};
use crate::simulation::lock;
use crate::simulation::node_server::{Application, Performed};

/// The header in which a node names its number.
pub(super) const NODE_HEADER: &str = "node";
/// A time that is longer than any case.
const FOREVER: Duration = Duration::from_secs(24 * 3_600);

/// How a node responds at a path.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Page {
    #[default]
    Good,
    Status(u16),
    /// The node needs this time for a response with this status.
    Slow(Duration, u16),
    Json(&'static str),
    /// The node never responds.
    Hanging,
    /// The node sends the head of a response, and then nothing.
    SilentStream,
}

/// A request that a node has carried out.
#[derive(Clone, Debug)]
pub(super) struct NodeRequest {
    pub(super) at: Duration,
    pub(super) body: Bytes,
}

#[derive(Debug)]
pub(super) struct Pages {
    began: Instant,
    pages: Mutex<BTreeMap<(usize, String), Page>>,
    requests: Mutex<BTreeMap<usize, Vec<NodeRequest>>>,
}

impl Pages {
    pub(super) fn new(began: Instant) -> Self {
        Self {
            began,
            pages: Mutex::default(),
            requests: Mutex::default(),
        }
    }

    pub(super) fn set(&self, node: usize, path: &str, page: Page) {
        lock(&self.pages).insert((node, path.to_owned()), page);
    }

    /// Returns the requests that a node has carried out at this time or later, without the usual health checks.
    pub(super) fn requests_since(&self, node: usize, since: Duration) -> Vec<NodeRequest> {
        let requests = lock(&self.requests);
        let all = requests.get(&node).map_or(&[][..], Vec::as_slice);
        all[all.partition_point(|request| request.at < since)..].to_vec()
    }
}

impl Application for Pages {
    fn perform(&self, node: usize, _: SocketAddr, request: &Request<Bytes>) -> Performed {
        lock(&self.requests).entry(node).or_default().push(NodeRequest {
            at: sys::now() - self.began,
            body: request.body().clone(),
        });

        let key = (node, request.uri().path().to_owned());
        let page = lock(&self.pages).get(&key).copied().unwrap_or_default();
        let head = Response::builder().header(NODE_HEADER, node);
        let empty = whole_body(Bytes::new());
        let (response, time) = match page {
            Page::Good => (head.body(empty), None),
            Page::Status(status) => (head.status(status).body(empty), None),
            Page::Slow(time, status) => (head.status(status).body(empty), Some(time)),
            Page::Json(text) => {
                let head = head.header("content-type", "application/json");
                (head.body(whole_body(text.into())), None)
            }
            Page::Hanging => (head.body(empty), Some(FOREVER)),
            Page::SilentStream => (head.body(silent_body()), None),
        };
        Performed {
            response: response.expect("the response is valid"),
            time,
        }
    }
}
