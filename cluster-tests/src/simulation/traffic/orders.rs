//! The ledger of all requests, in which clients and nodes record what they see. These rules hold whatever fails:
//!
//! - A complete response with the status 200 has the right body, and so has a request that a node carries out.
//! - No POST request is carried out twice.
//! - No write is carried out after its client got a 200, because it could overwrite a later one.
//! - Only the peer of a private region connects to the nodes there.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel::sys::{self, Rng};
use http::{Method, Request, Response, StatusCode};

use super::HOME_NODES;
use crate::pattern::Pattern;
use crate::simulation::bodies::{MessageBody, chunked_body, whole_body};
use crate::simulation::clients::{ClientOutcome, ConnectionUse, NoResponse};
use crate::simulation::lock;
use crate::simulation::node_server::{Application, Performed};

/// The pool for which a request is meant.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum TargetPool {
    Web,
    Home,
    Single,
}

impl TargetPool {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Web => "web",
            Self::Home => "home",
            Self::Single => "single",
        }
    }

    pub(super) fn host(self) -> String {
        format!("{}.test", self.name())
    }
}

/// A request, with the response that it asks for.
#[derive(Clone, Debug)]
pub(super) struct Order {
    pub(super) pool: TargetPool,
    pub(super) method: Method,
    pub(super) connection: ConnectionUse,
    /// True if it goes to the TCP listener.
    pub(super) is_relayed: bool,
    pub(super) request: BodyShape,
    pub(super) response: BodyShape,
    /// The time that its node needs; `None`: the usual one.
    pub(super) time: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BodyShape {
    bytes: usize,
    is_chunked: bool,
}

impl BodyShape {
    fn random(bytes_max: usize, rng: &mut Rng) -> Self {
        Self {
            bytes: 1 + rng.below(bytes_max),
            is_chunked: rng.below(3) == 0,
        }
    }

    /// Returns the bytes of a body. Each `label` gives other ones.
    fn content(self, label: u64) -> Bytes {
        Bytes::from_static(Pattern::shared().at(label * 7_919, self.bytes))
    }

    fn body(self, label: u64) -> MessageBody {
        if self.is_chunked {
            chunked_body(&self.content(label))
        } else {
            whole_body(self.content(label))
        }
    }
}

impl Order {
    /// Returns a POST request that takes this time, and has a connection of its own.
    pub(super) fn post(pool: TargetPool, time: Duration) -> Self {
        let small = BodyShape {
            bytes: 100,
            is_chunked: false,
        };
        Self {
            pool,
            method: Method::POST,
            connection: ConnectionUse::Once,
            is_relayed: false,
            request: small,
            response: small,
            time: Some(time),
        }
    }

    /// Returns a random request to the HTTP listener, whose bodies have up to this size.
    pub(super) fn random(pool: TargetPool, bytes_max: usize, rng: &mut Rng) -> Self {
        let method = match rng.below(10) {
            0..2 => Method::POST,
            2 => Method::PUT,
            _ => Method::GET,
        };
        let connection = match rng.below(5) {
            0 => ConnectionUse::Once,
            1 => ConnectionUse::Http2,
            _ => ConnectionUse::KeepAlive,
        };
        let request = if method == Method::GET {
            BodyShape::default()
        } else {
            BodyShape::random(bytes_max, rng)
        };
        Self {
            pool,
            method,
            connection,
            is_relayed: false,
            request,
            response: BodyShape::random(bytes_max, rng),
            time: None,
        }
    }
}

/// The moment at which a node has carried out a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeVisit {
    pub(super) node: usize,
    pub(super) at: Duration,
}

/// A request that was sent.
#[derive(Clone, Debug)]
pub(super) struct SentOrder {
    pub(super) number: usize,
    pub(super) order: Order,
    pub(super) peer: usize,
    pub(super) began: Duration,
    pub(super) visits: Vec<NodeVisit>,
    is_confirmed: bool,
}

impl SentOrder {
    fn request_label(&self) -> u64 {
        2 * self.number as u64
    }

    fn response_label(&self) -> u64 {
        2 * self.number as u64 + 1
    }
}

impl fmt::Display for SentOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Order {
            method,
            pool,
            connection,
            is_relayed,
            ..
        } = &self.order;
        let listener = if *is_relayed { "tcp" } else { "http" };
        write!(
            f,
            "{method} {}/{} at p{:02} ({listener}, {connection:?}), sent at {} ms",
            pool.host(),
            self.number,
            self.peer,
            self.began.as_millis()
        )?;
        self.visits
            .iter()
            .try_for_each(|visit| write!(f, ", at n{:03} at {} ms", visit.node, visit.at.as_millis()))
    }
}

/// A request that has ended for its client.
#[derive(Debug)]
pub(super) struct EndedOrder {
    pub(super) sent: SentOrder,
    pub(super) took: Duration,
    pub(super) status: Result<StatusCode, NoResponse>,
}

impl EndedOrder {
    pub(super) fn has_status(&self, status: StatusCode) -> bool {
        self.status.as_ref().is_ok_and(|got| *got == status)
    }

    pub(super) fn is_served(&self) -> bool {
        self.has_status(StatusCode::OK)
    }
}

impl fmt::Display for EndedOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, after {} ms: ", self.sent, self.took.as_millis())?;
        match &self.status {
            Ok(status) => status.fmt(f),
            Err(NoResponse::Broken(error)) => f.write_str(error),
            Err(NoResponse::GaveUp) => f.write_str("the client gave up"),
        }
    }
}

/// All requests of a run. It is also the application of the nodes.
#[derive(Debug)]
pub(super) struct OrderLedger {
    home_peer: IpAddr,
    began: Instant,
    /// The requests by number. Those that have ended stay, because a node may still get them.
    orders: Mutex<Vec<SentOrder>>,
    first_flaw: Mutex<Option<String>>,
}

impl OrderLedger {
    pub(super) fn new(home_peer: IpAddr, began: Instant) -> Self {
        Self {
            home_peer,
            began,
            orders: Mutex::default(),
            first_flaw: Mutex::default(),
        }
    }

    /// Records a new request, and returns it with its number.
    pub(super) fn open(&self, order: Order, peer: usize, now: Duration) -> (usize, Request<MessageBody>) {
        let mut orders = lock(&self.orders);
        let number = orders.len();
        let sent = SentOrder {
            number,
            order,
            peer,
            began: now,
            visits: Vec::new(),
            is_confirmed: false,
        };

        let request = Request::builder()
            .method(&sent.order.method)
            .uri(format!("http://{}/{number}", sent.order.pool.host()))
            .body(sent.order.request.body(sent.request_label()));
        orders.push(sent);
        (number, request.expect("the request is valid"))
    }

    /// Records the end of a request, and checks its response.
    pub(super) fn close(&self, number: usize, outcome: ClientOutcome) -> EndedOrder {
        let sent = &mut lock(&self.orders)[number];
        if let Ok(response) = &outcome.response
            && response.status() == StatusCode::OK
        {
            sent.is_confirmed = true;
            if *response.body() != sent.order.response.content(sent.response_label()) {
                self.record_flaw(sent, &format!("the client got {} wrong bytes", response.body().len()));
            }
        }
        EndedOrder {
            sent: sent.clone(),
            took: outcome.took,
            status: outcome.response.map(|response| response.status()),
        }
    }

    /// Returns a request, with what has happened to it so far.
    pub(super) fn sent(&self, number: usize) -> SentOrder {
        lock(&self.orders)[number].clone()
    }

    /// Returns the first violation of a rule.
    pub(super) fn take_flaw(&self) -> Option<String> {
        lock(&self.first_flaw).take()
    }

    fn record_flaw(&self, sent: &SentOrder, flaw: &str) {
        lock(&self.first_flaw).get_or_insert_with(|| format!("{flaw}: {sent}"));
    }

    /// Returns the rule that a node breaks if it carries out a request.
    fn find_broken_rule(
        &self,
        sent: &SentOrder,
        node: usize,
        sender: IpAddr,
        request: &Request<Bytes>,
    ) -> Option<&'static str> {
        let Order { method, pool, .. } = &sent.order;
        if request.method() != method || *request.body() != sent.order.request.content(sent.request_label()) {
            Some("a node got a wrong method or body")
        } else if *method == Method::POST && !sent.visits.is_empty() {
            Some("a POST request was carried out twice")
        } else if *method != Method::GET && sent.is_confirmed {
            Some("a write was carried out again after its confirmation")
        } else if HOME_NODES.contains(&node) != (*pool == TargetPool::Home) {
            Some("a node of another pool got the request")
        } else if HOME_NODES.contains(&node) && sender != self.home_peer {
            Some("a peer has connected to a node of another, private region")
        } else {
            None
        }
    }
}

impl Application for OrderLedger {
    fn perform(&self, node: usize, sender: SocketAddr, request: &Request<Bytes>) -> Performed {
        let number: usize = request.uri().path()[1..]
            .parse()
            .expect("the path is the number of a request");
        let sent = &mut lock(&self.orders)[number];

        let broken_rule = self.find_broken_rule(sent, node, sender.ip(), request);
        sent.visits.push(NodeVisit {
            node,
            at: sys::now() - self.began,
        });
        if let Some(rule) = broken_rule {
            self.record_flaw(sent, rule);
        }
        Performed {
            response: Response::new(sent.order.response.body(sent.response_label())),
            time: sent.order.time,
        }
    }
}
