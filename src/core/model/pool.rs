//! Pools and their nodes, as users write them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use super::alert_policy::AlertPolicy;
use super::check::Checks;
use super::check_kind::{CheckKind, TcpCheck};
use super::exit::ExitSettings;
use super::failover::FailoverPolicy;
use super::node::{Node, RunState};
use super::proxy_protocol::ProxyVersion;
use super::region::RegionStrategy;
use super::retry_cause::RetryCause;
use super::route::{HostPattern, site_key};
use super::scaling::Scaling;
use super::speed_testing::SpeedTestSettings;
use super::sticky::{Sticky, StickySettings};
use super::strategy::{HashKey, Strategy};
use crate::model::{PoolName, RegionName, TlsName};
use crate::settings::{
    BYTES, Bool, CatalogLevel, Choice, Field, ListOf, SectionReader, SettingType, ValueContent, defaults, duration,
    integer, long_list, optional_table, section,
};

/// The source of the `Host` header in requests to nodes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum HostHeaderSource {
    /// The host that the client sent.
    #[default]
    Client,
    /// The host of the node's address.
    Node,
}

/// The behavior of a pool without usable nodes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum PanicMode {
    /// Nodes with problems are tried, and finally those that are down, because one may still respond.
    #[default]
    Open,
    /// Only usable nodes and backup nodes are tried. Without any, the response is 503.
    Closed,
}

/// The setting for the peers that check a node: a few or all.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum ObserverPolicy {
    /// A few peers, so that more peers do not cause more checks.
    #[default]
    Divided,
    /// Every peer, for networks in which peers reach nodes on different paths. This causes peers × nodes checks in each
    /// interval.
    Everywhere,
}

const HOST_SENT: Choice<HostHeaderSource> =
    Choice::new(&[("client", HostHeaderSource::Client), ("node", HostHeaderSource::Node)]);
const OBSERVE: Choice<ObserverPolicy> = Choice::new(&[
    ("divided", ObserverPolicy::Divided),
    ("everywhere", ObserverPolicy::Everywhere),
]);
const PANIC: Choice<PanicMode> = Choice::new(&[("open", PanicMode::Open), ("closed", PanicMode::Closed)]);

section! {
    /// A pool: a named group of nodes that serve the same thing.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Pool {
        /// Name of the pool, unique in the catalog.
        name: PoolName = PoolName::SETTING.required("web").unique(),
        /// First host of the `[[site]]` that this pool was made for. It is only a label.
        site: Option<HostPattern> = site_key(),
        /// Strategy that selects a node. `health_score` chooses by the measured speed and the load of the nodes, and
        /// lets HTTP requests wait for the first free worker.
        /// `consistent_hash` sends the same client or resource to the same node. `fastest` prefers nodes by the download
        /// speed that `speed_test` measures, and needs version 0.3 at all peers.
        strategy: Strategy = Strategy::SETTING
            .default_value(Strategy::default()),
        /// Other strategies for some regions, by name of the region.
        strategies: BTreeMap<RegionName, Strategy> = Strategy::BY_REGION
            .default_empty(),
        /// Strategy that selects a region, if the pool has nodes in several. `nearest`: the region of the client, then
        /// those in its `prefer`, then that of the peer, then the others by their distance. Regions without a node that
        /// can take the request are skipped.
        region_strategy: RegionStrategy = Choice::new(&RegionStrategy::ALL).default("nearest"),
        /// Key that `consistent_hash` uses to select a node.
        hash: HashKey = HashKey::SETTING.default("client_ip"),
        /// With `health_score`: selects the node with the best score, whatever its speed is. Several peers with the
        /// same scores then select the same node at the same time.
        exact: bool = Bool.default(false),
        /// Sends all traffic for backup nodes to the first usable one, in the order in which they are written. If that
        /// node is full, requests wait for it. With `false`, the strategy selects among all backups.
        ordered_backups: bool = Bool.default(false),
        /// Session persistence: keeps a session on its node. Without this section, the strategy selects a node for each
        /// request.
        sticky: Option<StickySettings> = optional_table(|s| StickySettings::read(s, name.as_ref())),
        /// Health checks for the nodes of a pool. Can also be written as `health = { type = "http", ... }`, or as
        /// `[[pool.health]]` for up to 8 checks, of which the worst result counts. Without this section, a TCP
        /// connection is opened every 5 s.
        checks: Checks = Field::new(Checks::read).named("health"),
        /// Peers of a cluster that check the nodes. `divided`: the peers share the checks, those in the region of a
        /// node first, so that more peers do not cause more checks. `everywhere`: every peer checks every node, for
        /// networks in which not every peer can reach the same nodes.
        observe: ObserverPolicy = OBSERVE.default("divided"),
        /// The `Host` header of requests to nodes: as sent by the client, or the host of the node. Nodes in networks of
        /// other providers usually need the latter.
        host_sent: HostHeaderSource = HOST_SENT.default("client").named("host"),
        /// The TLS profile for connections to the nodes: the name of a `[[tls]]` in the file of each peer. A peer
        /// without this profile does not use the nodes. If not set, nodes with https:// in their address use TLS with
        /// the CA certificates of the system.
        tls: Option<TlsName> = TlsName::SETTING.optional("none").refers_to(&["tls"]),
        /// Begins each connection to a node with a PROXY header of this version, which names the client. Health checks
        /// at the port for requests send one too. Version 2 also has the server name of a TLS client. Clients share no
        /// connections to such nodes.
        proxy_protocol: Option<ProxyVersion> = ProxyVersion::SETTING.optional("none"),
        /// Behavior if no node is usable: `open` tries nodes that are down, because one may still respond; `closed`
        /// responds with 503.
        panic: PanicMode = PANIC.derived_default(
            if checks.as_ref().is_some_and(Checks::identify_nodes) { PanicMode::Closed } else { PanicMode::Open },
            "`open`; `closed` if a health check contains `{node}`",
        ),
        /// Percentage of usable nodes below which nodes that fail their health checks get requests too, as long as they
        /// accept connections. For checks that fail for a shared reason, which would leave the last nodes with all the
        /// load. Backup nodes do not count.
        panic_below: u8 = integer(0, 100).default(0).since(CatalogLevel::V0_4),
        /// Time that a node that is up again takes to get from a tenth of its weight to its full weight. `"0s"`
        /// disables the slow start.
        slow_start: Duration = duration("0s", "1h").default("30s"),
        /// Maximum number of retries of a request, each on another node. For up to ten seconds, failed connections do
        /// not count while another healthy node is left.
        retries: u8 = integer(0, 10).default(2),
        /// Failures after which a request that can be repeated goes to another node: statuses, `"timeout"`, and
        /// `"broken"` for lost connections and malformed responses. After 500, only a GET, HEAD or OPTIONS request is
        /// repeated, only once, and only if its node fails more requests than the others. A timeout is repeated once.
        /// Requests that no node has received are always repeated.
        retry_on: Vec<RetryCause> = ListOf(RetryCause::SETTING, 16)
            .default(ValueContent::from(["500", "502", "503", "timeout", "broken"]))
            .since(CatalogLevel::V0_4),
        /// Timeout for connections to nodes.
        connect_timeout: Duration = duration("10ms", "5m").default("3s"),
        /// Time that a node may take from the end of the request to the response headers.
        response_timeout: Duration = duration("10ms", "24h").default("1m"),
        /// Retries a GET, HEAD or OPTIONS request on another node if its node has stopped responding: the request has
        /// waited for eight times the usual response time of the node, at least 400 ms, and the node responds neither
        /// to other requests nor to its health check. Also avoids a node that passes its health check and still
        /// responds to no request. Needs `retries` above 0.
        avoid_silent_nodes: bool = Bool.default(true),
        /// Sends fewer requests to a node that fails more of them than the other nodes of its pool (5xx except 501,
        /// timeouts, broken connections) or is far slower, and none for 30 s or longer to a node that fails most of
        /// them. See docs/manual/nodes.md.
        avoid_failing_nodes: bool = Bool.default(true),
        /// Moves the requests of a region to other regions or to backup nodes while its nodes fail nearly all of them, and samples of the
        /// same requests succeed elsewhere. See docs/reference/regions.md.
        avoid_failing_regions: bool = Bool
            .derived_default(avoid_failing_nodes != Some(false), "the value of `avoid_failing_nodes`"),
        /// Sends requests and HTTP checks to the nodes over HTTP/2, as gRPC servers need it: negotiated by ALPN over
        /// TLS, otherwise in clear text. Requests share connections. WebSockets always use HTTP/1.1.
        http2: bool = Bool.default(false),
        /// Accepts ambiguous HTTP/1 responses, and reads them as nginx 1.22 does: with both `Content-Length` and
        /// `Transfer-Encoding`, with `Transfer-Encoding` in HTTP/1.0 or more than once, with a `Content-Length` that is
        /// not a number, with LF at the end of some lines, with a status above 599 or another malformed status line, or
        /// with malformed headers, most of which are dropped. For servers that cannot be corrected.
        accept_invalid_responses: bool = Bool.default(false),
        /// Maximum size of a request body. Requests with a larger one get 413, and their nodes get nothing of what
        /// exceeds the limit.
        max_body: Option<u64> = BYTES.optional("unlimited"),
        /// Size up to which a request body waits in memory until it is complete, so that slow clients occupy no node.
        /// Larger bodies of slow clients, and those without a length, wait on the disk. With 0, all bodies are
        /// forwarded as they arrive. See docs/reference/nodes.md.
        buffer: u64 = BYTES.default("1MB"),
        /// Time that a request body without `Content-Length` may take to arrive, so that the node is told its length.
        /// Slower bodies are forwarded in chunks. With `"0s"` or `http2 = true`, the time is 50 ms, and does not apply
        /// to requests with `Expect`.
        buffer_wait: Duration = duration("0s", "1h").default("1m"),
        /// Maximum number of idle HTTP/1.1 connections to a node from each worker. 0 keeps none.
        idle_connections: Option<u32> = integer(0, 65_536).optional("`idle_connections` of `[upstream]`"),
        /// Maximum number of requests that wait while every node has `max_connections` or its learned limit. Further
        /// requests exceed a learned limit, or else get 503. With 0, no request waits.
        queue: u32 = integer(0, 1_000_000).default(16_384),
        /// Time for which a request may wait in the queue. A connection for writes to PostgreSQL may wait as long for a
        /// primary.
        queue_timeout: Duration = duration("10ms", "1h").default("5s"),
        /// For pools with a `postgres` check: how long connections of a listener with `role = "reader"` may stay on a
        /// replica that lags behind by more than `max_lag` of the check, while another node does not. Then they are
        /// closed.
        cut_lagging_after: Option<Duration> = duration("10ms", "24h").optional("never"),
        /// Closes TCP connections and WebSockets to a node as soon as it is down, so that their clients connect to
        /// another one. Connections that reach it while no node is up are closed as soon as another node is up. Without
        /// this key, connections are closed when the machine of the node has not responded for 30 s.
        cut_when_down: bool = Bool.default(false),
        /// The nodes as exits, for listeners with `protocol = "proxy"`. Without this section, they are HTTP proxies
        /// without a login.
        exit: ExitSettings = optional_table(ExitSettings::read).map(Option::unwrap_or_default),
        /// Moves nodes to other servers. Without this section, no node is moved automatically.
        failover: Option<FailoverPolicy> = optional_table(FailoverPolicy::read),
        /// Starts and stops nodes, in each region separately. Without this section, no node is started or stopped.
        scaling: Option<Scaling> = optional_table(Scaling::read),
        /// Regular speed tests of the nodes. Without this section, nodes are only tested on request, and only the time
        /// to connect is measured.
        speed_test: Option<SpeedTestSettings> = optional_table(SpeedTestSettings::read),
        /// Alert settings for this pool, if they differ from `[alerts]`.
        alerts: Option<Arc<AlertPolicy>> = optional_table(|s| AlertPolicy::read_for_pool(s).map(Arc::new)),
        /// A node of the pool. Requests are sent to it.
        nodes: Vec<Node> = long_list(Node::read).named("node"),
    }
    check: Self::check
}

impl Pool {
    /// Returns true if the pool has no running node, and a request starts one.
    pub fn is_asleep(&self) -> bool {
        self.scaling.as_ref().is_some_and(Scaling::sleeps)
            && self.nodes.iter().all(|node| node.run != RunState::Running)
    }

    /// Returns true if request bodies without a length get `buffer_wait` to end, so that nodes are told their length.
    pub fn waits_for_body_length(&self) -> bool {
        !self.http2 && self.buffer > 0 && !self.buffer_wait.is_zero()
    }

    /// Returns what identifies a session, if the pool keeps sessions on their nodes.
    pub fn sticky_by(&self) -> Option<&Sticky> {
        self.sticky.as_ref().map(|sticky| &sticky.by)
    }

    /// Returns the other places for the id of a session, for requests that lack the one of [`Self::sticky_by`].
    pub fn sticky_fallback(&self) -> &[HashKey] {
        self.sticky.as_ref().map_or(&[], |sticky| &sticky.fallback)
    }
}

impl Pool {
    /// Creates a pool with default settings and without nodes.
    pub fn new(name: PoolName) -> Self {
        Self {
            name,
            ..defaults(Self::read)
        }
    }
}

impl Pool {
    /// Returns the strategy for selecting a node in this region.
    pub fn strategy_in(&self, region: &RegionName) -> Strategy {
        self.strategies.get(region).copied().unwrap_or(self.strategy)
    }

    /// Returns true if the pool uses this strategy, as its own or in some region.
    pub fn uses_strategy(&self, strategy: Strategy) -> bool {
        self.strategy == strategy || self.strategies.values().any(|of_region| *of_region == strategy)
    }

    /// Returns true if the [pace](crate::balance::pace) of its nodes decides where and when requests go.
    pub fn balances_by_pace(&self) -> bool {
        self.uses_strategy(Strategy::HealthScore) && !self.exact
    }
}

/// Warns of `max_body = 0`, because the same value means "no limit" in nginx.
pub(super) fn warn_of_zero_max_body(max_body: Option<u64>, s: &mut SectionReader<'_>) {
    if max_body == Some(0) {
        let message = "with 0, every request with a body gets 413; for no limit, remove the key, or write \
            max_body = false in a path of a site";
        s.warn("max_body", message);
    }
}

const MYSQL_PORT: u16 = 3306;

impl Pool {
    /// Warns of keys that have no effect, and of addresses that are probably a mistake.
    fn check(&self, s: &mut SectionReader<'_>) {
        let has_scores = self.uses_strategy(Strategy::HealthScore);
        s.warn_if_unused(
            "hash",
            self.strategy != Strategy::ConsistentHash,
            "only consistent_hash uses it",
        );
        s.warn_if_unused("exact", !has_scores, "only health_score uses it");
        s.warn_if_unused("retry_on", self.retries == 0, "no request is repeated with retries = 0");
        s.warn_if_unused(
            "panic_below",
            self.panic == PanicMode::Closed,
            "with panic = \"closed\", nodes that are down get no requests",
        );
        s.warn_if_unused("queue_timeout", self.queue == 0, "no request waits with queue = 0");
        warn_of_zero_max_body(self.max_body, s);

        let reason = "only a check of type \"postgres\" measures how far a replica lags behind";
        s.warn_if_unused("cut_lagging_after", self.checks.postgres().is_none(), reason);
        if self.proxy_protocol.is_some() && self.speed_test.is_some() {
            s.warn(
                "speed_test",
                "speed tests send no PROXY header, so those that connect to a node will fail",
            );
        }

        self.warn_of_nodes(s);
    }

    /// Warns of nodes that share an address, or that do not fit the health checks of the pool.
    fn warn_of_nodes(&self, s: &mut SectionReader<'_>) {
        let first_check = &self.checks.first().kind;
        let mut addresses = HashMap::new();
        for node in &self.nodes {
            let earlier_id = addresses.insert((&node.address, &node.region), &node.id);
            if let Some(earlier_id) = earlier_id {
                let consequence = "so this server gets the traffic of both; correct the address, or remove a node";
                self.warn_of_node_key(
                    s,
                    node,
                    "address",
                    format!("node \"{earlier_id}\" has the same address, {consequence}"),
                );
            }
            if node.check_port.is_some() && !first_check.uses_port() {
                let reason = format!("the first health check of the pool has type \"{}\"", first_check.name());
                self.warn_of_node_key(s, node, "check_port", format!("it has no effect, because {reason}"));
            }
        }

        if self.connects_without_mysql_login()
            && let Some(node) = self.nodes.iter().find(|node| node.address.port == MYSQL_PORT)
        {
            let message = "the health check connects without a login, and after 100 such connections MySQL and MariaDB \
                refuse all clients of this peer; add health = { type = \"mysql\" } to the pool";
            self.warn_of_node_key(s, node, "address", message.to_owned());
        }
    }

    /// Returns whether a TCP check exchanges data at the port of each node, and no check speaks the MySQL protocol.
    fn connects_without_mysql_login(&self) -> bool {
        let has_tcp_check = self.checks.iter().any(|check| {
            check.port.is_none() && matches!(&check.kind, CheckKind::Tcp(tcp) if *tcp != TcpCheck::default())
        });
        let has_mysql_check = self
            .checks
            .iter()
            .any(|check| matches!(check.kind, CheckKind::Mysql(_)));
        has_tcp_check && !has_mysql_check
    }

    fn warn_of_node_key(&self, s: &mut SectionReader<'_>, node: &Node, key: &str, message: String) {
        let full_key = format!("pool \"{}\" node \"{}\" {key}", self.name, node.id);
        s.reader.warn(&full_key, message);
    }
}
