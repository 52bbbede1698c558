//! The events that change a view.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::regions::Distances;
use crate::model::{
    Catalog, Instance, Members, NodeHealthReport, NodeKey, Observation, PeerId, RequestRates, Revision,
};

/// An event that changes the view. Times are of this peer's own monotonic clock.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A new catalog applies. Reports about nodes that it does not have are dropped. Reports about its new nodes that
    /// arrived before the view had them were dropped too, and must be sent again once [`super::ViewCell::catalogs`]
    /// changes.
    Catalog(Arc<Catalog>),
    /// This peer's checks have a new result for a node.
    Observed {
        /// The node, at the address that was checked.
        node: NodeKey,
        /// Complete current observation of the node.
        observation: Observation,
    },
    /// The name of a node was resolved, and stands for a single instance.
    Resolved {
        /// The node whose name was resolved.
        node: NodeKey,
        /// All addresses; empty if the name does not resolve.
        addresses: Vec<SocketAddr>,
    },
    /// The name of a node was resolved, and stands for several instances.
    Instances {
        /// The node whose name was resolved.
        node: NodeKey,
        /// The instances behind the name.
        instances: Vec<Instance>,
    },
    /// Outlier detection changed the fraction of its weight that a node keeps.
    Share {
        /// The node whose share has changed.
        node: NodeKey,
        /// Fraction of the weight; 1 is all of it.
        share: f64,
    },
    /// Speed tests measured the latency through a node, which is a proxy or has a container.
    LatencyThrough {
        /// The tested node.
        node: NodeKey,
        /// The latency; `None` if there is no result for the node on its current server.
        latency: Option<Duration>,
    },
    /// A speed test of any peer measured the download speed of a node, or the last measurement no longer counts.
    DownloadSpeed {
        /// The tested node.
        node: NodeKey,
        /// The speed in Mbit/s; `None` if there is no recent result for the node on its current server.
        mbps: Option<f64>,
    },
    /// This peer's own health part runs on schedule.
    OwnSwept {
        /// Time of the health part's report.
        at: Instant,
    },
    /// The set of live members changed. From this moment on, reports of peers that are not in it do not count.
    Members(Arc<Members>),
    /// One page of another peer's observations arrived. It replaces the previous content of that page; an empty page
    /// deletes it.
    Heard {
        /// The peer that made the observations.
        observer: PeerId,
        /// Number of the page among those of the peer.
        page: u16,
        /// Observations on the page.
        nodes: Vec<(NodeKey, NodeHealthReport)>,
    },
    /// The sweep counter of another peer has risen: its checks still run. The first counter that arrives counts too, so
    /// that a peer that has just started knows verdicts at once. If the other peer had stopped its checks long before,
    /// its reports are wrongly believed for as long as reports stay fresh.
    Swept {
        /// The peer whose checks still run.
        observer: PeerId,
        /// Time at which the rise was noticed.
        at: Instant,
    },
    /// Another peer reported its requests in flight. The report replaces the previous one, and fades from the time at
    /// which it arrived or at which the peer's sweep counter rose last.
    Load {
        /// The peer that has the requests in flight.
        observer: PeerId,
        /// Time at which the report arrived.
        at: Instant,
        /// Number of requests and connections at each node that has enough of them to be reported.
        in_flight: Vec<(NodeKey, u32)>,
    },
    /// Another peer reported the demand for regions. The report replaces the previous one. It expires like a load
    /// report.
    Demand {
        /// The peer that reported the demand.
        observer: PeerId,
        /// Time at which the report arrived.
        at: Instant,
        /// Rates of the requests that the peer receives.
        demand: RequestRates,
    },
    /// Another peer has known of a node's drain for longer than this peer, which may have been restarted since.
    DrainKnown {
        /// The node that is being drained.
        node: NodeKey,
        /// Revision that began the drain.
        begun: Revision,
        /// Time since which the drain has been known, by the clock of this peer.
        since: Instant,
    },
    /// The distances from this peer to other regions have changed.
    Distances(Distances),
    /// Bans or lists of clients have changed.
    ClientLists(Arc<crate::route::ClientLists>),
    /// Another peer was restarted, or has left for good. None of its earlier reports count.
    Forgotten {
        /// The peer that was restarted or has left.
        observer: PeerId,
    },
}
