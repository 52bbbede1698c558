//! All metrics of a peer, with their names, types and descriptions. Each scrape reads the values from the counters of
//! the peer, so no value is counted twice.

/// The type of a metric.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Kind {
    /// A value that only increases while the peer runs. The name of the metric ends in `_total`.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// Counts of values up to certain bounds.
    Histogram,
}

/// The unit of a metric.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Unit {
    /// Bytes.
    Bytes,
    /// Seconds.
    Seconds,
}

/// The description of a metric.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Metric {
    /// The name of the metric.
    pub name: &'static str,
    /// The help text: one sentence.
    pub help: &'static str,
    /// The type of the metric.
    pub kind: Kind,
    /// The names of its labels, in order.
    pub labels: &'static [&'static str],
}

impl Metric {
    /// Returns the name of the metric without the suffixes of OpenMetrics, and the unit. A name ends in its unit, and
    /// that of a counter in `_total` after it.
    pub fn name_and_unit(&self) -> (&'static str, Option<Unit>) {
        let name = self.name.strip_suffix("_total").unwrap_or(self.name);
        for (suffix, unit) in [("_bytes", Unit::Bytes), ("_seconds", Unit::Seconds)] {
            if let Some(stem) = name.strip_suffix(suffix) {
                return (stem, Some(unit));
            }
        }
        (name, None)
    }
}

macro_rules! metrics {
    ($($constant:ident = $kind:ident $name:literal [$($label:literal),*] $help:literal;)*) => {
        $(
            #[doc = $help]
            pub const $constant: Metric =
                Metric { name: $name, help: $help, kind: Kind::$kind, labels: &[$($label),*] };
        )*

        /// All metrics, in the order in which a scrape shows them.
        pub const ALL: &[Metric] = &[$($constant),*];
    };
}

metrics! {
    BUILD_INFO = Gauge "evenkeel_build_info" ["version"]
        "Always 1. The label has the version of the program.";
    START_TIME = Gauge "evenkeel_start_time_seconds" []
        "Time at which the peer started, in seconds since 1970.";
    READY = Gauge "evenkeel_ready" []
        "1 if the peer is ready for traffic, otherwise 0.";
    PROCESS_CPU = Counter "evenkeel_process_cpu_seconds_total" []
        "CPU time used by the process.";
    PROCESS_MEMORY = Gauge "evenkeel_process_memory_bytes" []
        "Resident memory of the process.";
    PROCESS_DESCRIPTORS = Gauge "evenkeel_process_open_descriptors" []
        "Open file descriptors of the process, including sockets.";
    CHILD_RESTARTS = Counter "evenkeel_child_restarts_total" ["child"]
        "Restarts of a component of the peer after a failure.";
    CHILD_GIVEN_UP = Gauge "evenkeel_child_given_up" ["child"]
        "1 if a component of the peer failed too often and is not restarted anymore. Restart the peer.";
    CHILD_EVENTS = Counter "evenkeel_child_events_total" ["child"]
        "Events that a part of the control plane has handled.";
    CHILD_QUEUE = Gauge "evenkeel_child_queued_events" ["child"]
        "Events that wait for a part of the control plane.";
    CHILD_LONGEST_STEP = Gauge "evenkeel_child_longest_step_seconds" ["child"]
        "Longest time for which a component has occupied the thread of the control plane at once, since the start.";
    CERTIFICATE_EXPIRY = Gauge "evenkeel_certificate_expiry_time_seconds" ["certificate"]
        "Time at which a certificate that the peer uses expires, in seconds since 1970.";
    CERTIFICATE_NEXT_ORDER = Gauge "evenkeel_certificate_next_order_time_seconds" ["certificate"]
        "Time at which a certificate of the catalog is ordered or renewed, in seconds since 1970; 0 before its first \
        order.";
    CERTIFICATE_FAILURES = Gauge "evenkeel_certificate_order_failures" ["certificate"]
        "Orders of a certificate of the catalog that have failed in a row.";
    ADDRESS_HELD = Gauge "evenkeel_address_held" ["address"]
        "1 if this peer holds a floating address of its settings, otherwise 0. The sum over all peers should be 1.";

    PROBLEMS = Gauge "evenkeel_problems" ["code", "severity", "peer"]
        "Problems of all peers. `peer` is empty for problems of the whole cluster.";
    UNSERVED = Gauge "evenkeel_unserved" ["site", "peer", "code"]
        "1 for each site, listener or route that a peer cannot serve, with the code of the cause.";
    ALERTS = Gauge "evenkeel_alerts" ["condition", "level", "pool", "region"]
        "1 for each active alert.";
    ALERTS_SILENCED = Gauge "evenkeel_alerts_silenced" ["condition", "level", "pool", "region"]
        "1 for each active alert whose notifications are silenced, 0 for each other active alert.";

    PLANS = Counter "evenkeel_plans_total" ["plan", "outcome"]
        "Plans to move, start or stop a node that have ended. Every peer counts all of them.";
    SHIFTS = Counter "evenkeel_shifts_total" ["cause"]
        "Shifts of traffic away from a region that have begun. Every peer counts all of them.";
    RECOVERIES = Counter "evenkeel_recoveries_total" []
        "Times that a node which was down came up again or was moved.";
    RECOVERY_TIME = Counter "evenkeel_recovery_seconds_total" []
        "Time for which these nodes were down. Divide it by the recoveries to get the mean time to recover.";

    PEERS = Gauge "evenkeel_peers" ["state"]
        "Peers of the cluster by state, as seen by this peer and including it.";
    GOSSIP_SENT = Counter "evenkeel_gossip_sent_messages_total" []
        "Gossip messages sent.";
    GOSSIP_SENT_BYTES = Counter "evenkeel_gossip_sent_bytes_total" []
        "Bytes of gossip messages sent.";
    GOSSIP_RECEIVED = Counter "evenkeel_gossip_received_messages_total" []
        "Gossip messages received.";
    GOSSIP_RECEIVED_BYTES = Counter "evenkeel_gossip_received_bytes_total" []
        "Bytes of gossip messages received.";
    GOSSIP_OVER_BUDGET = Counter "evenkeel_gossip_rounds_over_budget_total" []
        "Gossip rounds skipped because they would have exceeded the bandwidth limit.";
    GOSSIP_UNREADABLE = Counter "evenkeel_gossip_unreadable_total" ["what"]
        "Gossip messages, and values in them, that could not be decoded.";
    GOSSIP_REFUSED = Counter "evenkeel_gossip_refused_total" ["what"]
        "Gossip messages rejected because they exceed a limit, and entries ignored because there were too many.";
    GOSSIP_PEERS_REFUSED = Counter "evenkeel_gossip_peers_refused_total" []
        "New peers ignored because the maximum number of peers is known already.";
    LINK_REFUSED = Counter "evenkeel_link_refused_total" ["reason"]
        "Connections between peers that were rejected, by this peer or by the other one.";
    LINK_DIALS = Counter "evenkeel_link_dials_total" []
        "Attempts to connect to another peer.";
    LINK_DIALS_FAILED = Counter "evenkeel_link_dials_failed_total" []
        "Failed attempts to connect to another peer.";
    LINK_LOST = Counter "evenkeel_link_lost_total" []
        "Connections between peers that broke without being closed properly.";
    LINK_SENT = Counter "evenkeel_link_sent_messages_total" ["channel"]
        "Messages sent to other peers.";
    PATHS = Gauge "evenkeel_paths" ["peer", "direction"]
        "Paths on which another peer carries connections to nodes for this one (`out`), or this one for it (`in`).";
    PATH_CONNECTIONS = Gauge "evenkeel_path_connections" ["peer", "direction"]
        "Open connections to nodes on these paths.";
    PATH_SENT_BYTES = Counter "evenkeel_path_sent_bytes_total" ["peer", "direction"]
        "Bytes sent on these paths since they were opened, including overhead.";
    PATH_RECEIVED_BYTES = Counter "evenkeel_path_received_bytes_total" ["peer", "direction"]
        "Bytes received on these paths since they were opened, including overhead.";
    LINK_SENT_BYTES = Counter "evenkeel_link_sent_bytes_total" ["channel"]
        "Bytes of messages sent to other peers.";
    LINK_RECEIVED = Counter "evenkeel_link_received_messages_total" ["channel"]
        "Messages received completely from other peers.";
    LINK_RECEIVED_BYTES = Counter "evenkeel_link_received_bytes_total" ["channel"]
        "Bytes of messages received completely from other peers.";
    LINK_DROPPED = Counter "evenkeel_link_dropped_messages_total" ["channel", "why"]
        "Messages between peers that were dropped: unsent (send queue full or peer disconnected), late (timeout), \
            oversized, untaken (received but not processed).";
    HEARD_DROPPED = Counter "evenkeel_heard_dropped_total" []
        "Health check results of other peers that were dropped, because this peer does not know the node or because \
            there were too many.";

    ELECTION_TERM = Gauge "evenkeel_election_term" []
        "Latest election term that this peer knows. Each election increases it by 1.";
    ELECTION_LEADING = Gauge "evenkeel_election_leading" []
        "1 if this peer is the leader, otherwise 0.";
    ELECTION_LEADER_KNOWN = Gauge "evenkeel_election_leader_known" []
        "1 if this peer knows a leader, otherwise 0.";
    ELECTORS = Gauge "evenkeel_electors" []
        "Number of electors, the peers that vote for a leader. 0 if unknown.";
    CATALOG_REVISION = Gauge "evenkeel_catalog_revision" []
        "Revision of the catalog that this peer applies. 0 if it applies its own settings file.";
    CATALOG_BEHIND = Gauge "evenkeel_catalog_behind" []
        "1 if the cluster has a newer revision of the catalog that this peer cannot apply, otherwise 0.";

    HISTORY_RECORDS = Counter "evenkeel_history_records_total" []
        "Records written to the history.";
    HISTORY_DROPPED = Counter "evenkeel_history_dropped_total" []
        "History records lost because the write queue was full: the disk is too slow, or writing fails.";
    HISTORY_DAMAGED = Counter "evenkeel_history_damaged_total" []
        "Damaged parts of the history that could not be read.";
    HISTORY_SIZE = Gauge "evenkeel_history_size_bytes" []
        "Size of the history on disk.";
    HISTORY_FAILING = Gauge "evenkeel_history_failing" []
        "1 if the history cannot be written to disk, otherwise 0.";

    POOL_NODES = Gauge "evenkeel_pool_nodes" ["pool", "verdict"]
        "Nodes of a pool by health status.";
    POOL_IN_FLIGHT = Gauge "evenkeel_pool_in_flight" ["pool"]
        "Active requests and connections of a pool.";
    POOL_WAITING = Gauge "evenkeel_pool_queue_waiting" ["pool"]
        "Requests in the queue because every node has its maximum number of connections, and connections that wait \
            for a PostgreSQL primary.";
    POOL_RESPONSE = Histogram "evenkeel_pool_response_seconds" ["pool"]
        "Time until the response headers of nodes.";
    POOL_TURNED_AWAY = Counter "evenkeel_pool_turned_away_total" ["pool"]
        "Requests and connections rejected because every node had its maximum number of connections, or every region \
            was at its capacity.";
    POOL_RETRIES = Counter "evenkeel_pool_retries_total" ["pool"]
        "Requests retried on another node.";
    POOL_RETRIES_REFUSED = Counter "evenkeel_pool_retries_refused_total" ["pool"]
        "Retries not made because the retry budget was used up.";
    POOL_SESSIONS_KEPT = Counter "evenkeel_pool_sessions_kept_total" ["pool"]
        "Requests with a session cookie that were sent to the node of the session.";
    POOL_SESSIONS_MOVED = Counter "evenkeel_pool_sessions_moved_total" ["pool"]
        "Requests with a session cookie that were sent to another node, because the node of the session was removed, \
            down, drained or full.";

    NODE_UP = Gauge "evenkeel_node_up" ["pool", "node"]
        "1 if the node is up or degraded, otherwise 0.";
    NODE_IN_FLIGHT = Gauge "evenkeel_node_in_flight" ["pool", "node"]
        "Active requests and connections of a node.";
    NODE_WEIGHT = Gauge "evenkeel_node_weight" ["pool", "node"]
        "Configured weight.";
    NODE_EFFECTIVE_WEIGHT = Gauge "evenkeel_node_effective_weight" ["pool", "node"]
        "Weight in use, after reductions by slow start, degraded health and failed requests.";
    NODE_HEALTH_SCORE = Gauge "evenkeel_node_health_score" ["pool", "node"]
        "Health score, 50 to 100.";
    NODE_LATENCY = Gauge "evenkeel_node_latency_seconds" ["pool", "node"]
        "Time to connect in health checks (moving average), or the latency through the node if speed tests measure it. \
         Absent until measured.";
    NODE_DOWNLOAD_SPEED = Gauge "evenkeel_node_download_bytes_per_second" ["pool", "node"]
        "Download speed in the latest speed test by any peer. Absent if that test did not measure it.";
    NODE_UPLOAD_SPEED = Gauge "evenkeel_node_upload_bytes_per_second" ["pool", "node"]
        "Upload speed in the latest speed test by any peer. Absent if that test did not measure it.";
    NODE_SPEED_TEST_TIME = Gauge "evenkeel_node_speed_test_time_seconds" ["pool", "node"]
        "Time of the latest speed test by any peer, in seconds since 1970. Absent until tested.";
    NODE_EJECTED = Gauge "evenkeel_node_ejected" ["pool", "node"]
        "1 if this peer has excluded the node from load balancing because its requests failed, regardless of health \
            checks.";
    NODE_RESPONSE = Gauge "evenkeel_node_response_seconds" ["pool", "node"]
        "Moving average of the time until the response headers. Absent until measured.";
    NODE_SLOWNESS = Gauge "evenkeel_node_slowness_ratio" ["pool", "node"]
        "Response time without a queue, relative to what is usual in the pool. Absent until measured.";
    NODE_LEARNED_LIMIT = Gauge "evenkeel_node_learned_limit" ["pool", "node"]
        "Requests that the node works on at a time, as its response times show. Absent if it has shown no limit.";
    NODE_REQUESTS = Counter "evenkeel_node_requests_total" ["pool", "node"]
        "Requests sent and TCP connections proxied.";
    NODE_ANSWERS = Counter "evenkeel_node_answers_total" ["pool", "node", "class"]
        "Responses by status class.";
    NODE_CONNECTIONS = Counter "evenkeel_node_connections_total" ["pool", "node"]
        "Connections opened to a node.";
    NODE_CONNECT_FAILURES = Counter "evenkeel_node_connect_failures_total" ["pool", "node"]
        "Failed attempts to connect to a node.";
    NODE_EXCHANGE_FAILURES = Counter "evenkeel_node_exchange_failures_total" ["pool", "node"]
        "Requests that failed after they were sent to a node.";
    NODE_TIMEOUTS = Counter "evenkeel_node_timeouts_total" ["pool", "node"]
        "Requests that exceeded a timeout for the node.";
    NODE_BYTES_SENT = Counter "evenkeel_node_sent_bytes_total" ["pool", "node"]
        "Bytes sent to a node: request bodies and the data of proxied connections.";
    NODE_BYTES_RECEIVED = Counter "evenkeel_node_received_bytes_total" ["pool", "node"]
        "Bytes received from a node: response bodies and the data of proxied connections.";
    NODE_CHECKS = Counter "evenkeel_node_checks_total" ["pool", "node"]
        "Health checks of a node by this peer.";
    NODE_FAILED_CHECKS = Counter "evenkeel_node_failed_checks_total" ["pool", "node"]
        "Health checks of a node by this peer that have failed.";
    NODE_PRIMARY = Gauge "evenkeel_node_primary" ["pool", "node"]
        "1 if a PostgreSQL server is a primary, 0 if it is a replica.";
    NODE_REPLICATION_LAG = Gauge "evenkeel_node_replication_lag_seconds" ["pool", "node"]
        "Replication lag of a PostgreSQL replica. Absent if unknown.";

    ACCESS_LOG_LINES = Counter "evenkeel_access_log_lines_total" ["to"]
        "Lines written to access logs.";
    ACCESS_LOG_DROPPED = Counter "evenkeel_access_log_dropped_lines_total" ["to", "why"]
        "Lines of access logs that were lost: full (queue full), unwritable (write error).";

    TRACES_SPANS = Counter "evenkeel_traces_spans_total" []
        "Trace spans sent to the collector.";
    TRACES_DROPPED = Counter "evenkeel_traces_dropped_spans_total" ["why"]
        "Trace spans that were lost: full (queue full), refused (not accepted by the collector).";

    LISTENER_CONNECTIONS_OPEN = Gauge "evenkeel_listener_connections_open" ["listener"]
        "Open client connections.";
    LISTENER_CONNECTIONS = Counter "evenkeel_listener_connections_total" ["listener"]
        "Client connections accepted.";
    LISTENER_CONNECTIONS_REFUSED = Counter "evenkeel_listener_connections_refused_total" ["listener"]
        "Client connections rejected by a route, or by a limit of a route, the listener, one client or the process.";
    LISTENER_REQUESTS = Counter "evenkeel_listener_requests_total" ["listener"]
        "Requests received, counted when their headers are complete.";
    LISTENER_REQUESTS_REFUSED = Counter "evenkeel_listener_requests_refused_total" ["listener"]
        "Requests rejected because they were malformed, not allowed or over a limit.";
    LISTENER_ANSWERS_OWN = Counter "evenkeel_listener_answers_own_total" ["listener"]
        "Responses generated by the peer instead of a node, such as 502, 503, 504 and rejections.";
    LISTENER_BYTES_RECEIVED = Counter "evenkeel_listener_received_bytes_total" ["listener"]
        "Bytes received from clients: request bodies and the data of proxied connections.";
    LISTENER_BYTES_SENT = Counter "evenkeel_listener_sent_bytes_total" ["listener"]
        "Bytes sent to clients: response bodies and the data of proxied connections.";
    LISTENER_UPGRADES_OPEN = Gauge "evenkeel_listener_upgrades_open" ["listener"]
        "Open upgraded connections (WebSockets).";
    LISTENER_UPGRADES = Counter "evenkeel_listener_upgrades_total" ["listener"]
        "Connections upgraded (WebSockets).";
    LISTENER_REQUESTS_CHUNKED = Counter "evenkeel_listener_requests_chunked_total" ["listener"]
        "Requests whose body went to an HTTP/1.1 pool in chunks, without a length: it took too long, did not fit \
            on the disk, or the pool does not buffer.";
    LISTENER_MIRRORS = Counter "evenkeel_listener_mirrors_total" ["listener"]
        "Copies of requests sent to other pools (mirroring).";
    LISTENER_RESPONSES_BUFFERED = Counter "evenkeel_listener_responses_buffered_total" ["listener"]
        "Responses that were read ahead, because their client was slower than their node.";
    LISTENER_GRPC_CALLS = Counter "evenkeel_listener_grpc_calls_total" ["listener", "status"]
        "gRPC calls that have ended, by their status, such as OK or UNAVAILABLE. Only for listeners that had a call.";
    LISTENER_HTTP2_CONNECTIONS = Counter "evenkeel_listener_http2_connections_total" ["listener"]
        "Client connections that use HTTP/2.";
    LISTENER_HANDSHAKES = Counter "evenkeel_listener_tls_handshakes_total" ["listener"]
        "Completed TLS handshakes with clients.";
    LISTENER_HANDSHAKES_RESUMED = Counter "evenkeel_listener_tls_handshakes_resumed_total" ["listener"]
        "Completed TLS handshakes with clients that resumed an earlier TLS session.";

    REQUESTS_LIMITED = Counter "evenkeel_requests_limited_total" ["route", "limit"]
        "Requests and non-HTTP connections rejected by a limit of a route: rate limit or connection limit.";
    LIMIT_MEMORY = Gauge "evenkeel_limit_memory_bytes" []
        "Memory for the counters of rate limits and connection limits.";
    LIMIT_FORGOTTEN = Counter "evenkeel_limit_keys_forgotten_total" []
        "Counters of rate limits that were removed too early, because the memory for them was full. Their clients may \
            exceed the limit.";
    LIMIT_UNCOUNTED = Counter "evenkeel_limit_uncounted_total" []
        "Requests and connections accepted without being counted by a connection limit, because the memory for its \
            counters was full.";

    CACHE_REQUESTS = Counter "evenkeel_cache_requests_total" ["route", "site", "result"]
        "Requests of a route with a cache, by what the cache has done: hit, miss, or the reason why it stored nothing.";
    CACHE_SAVED_BYTES = Counter "evenkeel_cache_saved_bytes_total" ["route", "site"]
        "Bytes of the bodies that clients got from the cache, and no node had to send for them.";
    CACHE_MEMORY = Gauge "evenkeel_cache_memory_bytes" []
        "Memory that the cache takes, with its running fetches.";
    CACHE_MEMORY_LIMIT = Gauge "evenkeel_cache_memory_limit_bytes" []
        "Memory that the cache may take.";
    DNS_QUERIES = Counter "evenkeel_dns_queries_total" ["result"]
        "DNS queries by result: answered, no_data (no such record), unknown_name, refused (name not listed, or zone \
            transfer), malformed.";
    DNS_LIMITED = Counter "evenkeel_dns_limited_total" []
        "DNS queries over the rate limit, which got no response or a truncated one.";

    TIMEOUTS = Counter "evenkeel_timeouts_total" ["listener", "timeout"]
        "Exceeded timeouts, by the name of their setting.";
    FAILURES = Counter "evenkeel_failures_total" ["listener", "kind"]
        "Other failures between clients and nodes, by kind.";
}

/// The metric for each counter of a listener, by its name in the API.
pub const OF_LISTENER: &[(&str, Metric)] = &[
    ("connections_open", LISTENER_CONNECTIONS_OPEN),
    ("connections_total", LISTENER_CONNECTIONS),
    ("connections_refused", LISTENER_CONNECTIONS_REFUSED),
    ("handshakes_total", LISTENER_HANDSHAKES),
    ("handshakes_resumed", LISTENER_HANDSHAKES_RESUMED),
    ("http2_connections_total", LISTENER_HTTP2_CONNECTIONS),
    ("requests_total", LISTENER_REQUESTS),
    ("requests_refused", LISTENER_REQUESTS_REFUSED),
    ("requests_chunked", LISTENER_REQUESTS_CHUNKED),
    ("answers_own", LISTENER_ANSWERS_OWN),
    ("bytes_received", LISTENER_BYTES_RECEIVED),
    ("bytes_sent", LISTENER_BYTES_SENT),
    ("upgrades_open", LISTENER_UPGRADES_OPEN),
    ("upgrades_total", LISTENER_UPGRADES),
    ("mirrors_total", LISTENER_MIRRORS),
    ("responses_buffered", LISTENER_RESPONSES_BUFFERED),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the reference page of all metrics, in Markdown.
    fn render_reference() -> String {
        let mut page = String::from(
            "# Metrics\n\nEvery peer serves these metrics at `/metrics`, in the OpenMetrics format. Counters start at 0 \
                when the process starts. Series of removed nodes, pools and listeners disappear. Generated from \
                `src/core/telemetry/metrics.rs`.\n\n| metric | type | labels | description |\n| --- | --- | --- | --- |\n",
        );
        for Metric {
            name,
            help,
            kind,
            labels,
        } in ALL
        {
            let kind = format!("{kind:?}").to_lowercase();
            page.push_str(&format!("| `{name}` | {kind} | {} | {help} |\n", labels.join(", ")));
        }
        page
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "writes the page instead of comparing it, on request"
    )]
    fn the_metrics_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md");
        if std::env::var("EVENKEEL_TEST_WRITE_DOCS").is_ok() {
            std::fs::write(path, render_reference()).unwrap();
        }
        let page = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            page == render_reference(),
            "{path} is outdated; run EVENKEEL_TEST_WRITE_DOCS=1 cargo test --workspace --lib metrics"
        );
    }

    #[test]
    fn metric_names_follow_the_prometheus_conventions() {
        for (at, metric) in ALL.iter().enumerate() {
            assert!(metric.name.starts_with("evenkeel_"), "{}", metric.name);
            assert_eq!(
                metric.name.ends_with("_total"),
                metric.kind == Kind::Counter,
                "{}",
                metric.name
            );
            let (stem, _) = metric.name_and_unit();
            let stem = stem.trim_end_matches("_bytes_per_second");
            for unit in ["bytes", "seconds"] {
                assert!(
                    !stem.contains(unit),
                    "{}: the unit must be at the end, before _total",
                    metric.name
                );
            }
            assert!(metric.help.ends_with('.'), "{}", metric.name);
            assert!(
                ALL[..at].iter().all(|other| other.name != metric.name),
                "{} is not unique",
                metric.name
            );
        }
    }
}
