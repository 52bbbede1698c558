//! Requests of a pool: timeouts, retries, bodies, the queue, and connections that are closed.

use std::time::Duration;

use crate::document::{BYTES, Bool, DurationRange, SectionReader, integer};
use crate::model::Pool;

const MS_10: Duration = Duration::from_millis(10);
const MINUTES_5: Duration = Duration::from_secs(300);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Reads a pool's settings for its requests: their timeouts, retries and bodies, and the nodes that they avoid.
pub(super) fn read_request_handling(s: &mut SectionReader<'_, '_, '_>, pool: Pool) -> Pool {
    Pool {
        slow_start: s.read_key(
            "slow_start",
            &DurationRange(Duration::ZERO, HOUR),
            pool.slow_start,
            "How long a node that is up again takes to get from a tenth of its weight to its full weight. `\"0s\"` \
             disables the slow start.",
        ),
        retries: s.read_key(
            "retries",
            &integer(0, 10),
            pool.retries,
            "How often a request is retried, each time on another node. For up to ten seconds, failed connections do \
             not count while another healthy node is left.",
        ),
        connect_timeout: s.read_key(
            "connect_timeout",
            &DurationRange(MS_10, MINUTES_5),
            pool.connect_timeout,
            "Timeout for connections to nodes.",
        ),
        response_timeout: s.read_key(
            "response_timeout",
            &DurationRange(MS_10, DAY),
            pool.response_timeout,
            "How long a node may take from the end of the request to the response headers.",
        ),
        avoid_silent_nodes: s.read_key(
            "avoid_silent_nodes",
            &Bool,
            pool.avoid_silent_nodes,
            "Retries an idempotent request (GET, HEAD, OPTIONS, PUT, DELETE), and any request whose client waits for \
             `100 Continue` from the node, on another node if its node has stopped responding: the request has waited \
             for eight times the usual response time of the node, at least 400 ms, and the node responds neither to \
             other requests nor to its health check. Also avoids a node that passes its health check and still \
             responds to no request. Needs `retries` above 0.",
        ),
        avoid_failing_nodes: s.read_key(
            "avoid_failing_nodes",
            &Bool,
            pool.avoid_failing_nodes,
            "Sends fewer requests to a node that fails more of them than the other nodes of its pool (5xx except 501, \
             timeouts, broken connections) or is far slower, and none for 30 s or longer to a node that fails most of \
             them. See docs/operating/errors.md.",
        ),
        http2: s.read_key(
            "http2",
            &Bool,
            pool.http2,
            "Sends requests and HTTP checks to the nodes over HTTP/2, as gRPC servers need it: negotiated by ALPN over \
             TLS, otherwise in clear text. Requests share connections. WebSockets always use HTTP/1.1.",
        ),
        accept_invalid_responses: s.read_key(
            "accept_invalid_responses",
            &Bool,
            pool.accept_invalid_responses,
            "Accepts ambiguous HTTP/1 responses, and reads them as nginx 1.22 does: with both `Content-Length` and \
             `Transfer-Encoding`, with `Transfer-Encoding` in HTTP/1.0 or more than once, with a `Content-Length` that \
             is not a number, with LF at the end of some lines, with a status above 599 or another malformed status \
             line, or with malformed headers, most of which are dropped. For servers that cannot be corrected.",
        ),
        max_body: s.read_optional(
            "max_body",
            &BYTES,
            "unlimited",
            "Maximum size of a request body. Requests with a larger one get 413, and their nodes get nothing of what \
             exceeds the limit.",
        ),
        buffer: s.read_key(
            "buffer",
            &BYTES,
            pool.buffer,
            "Maximum size of a request body that is received completely before a node is selected, so that slow \
             clients occupy no node. Larger bodies, and those without `Content-Length` that take more than 50 ms, are \
             forwarded as they arrive. With 0, all are.",
        ),
        ..pool
    }
}

/// Reads a pool's settings for requests that wait for a node, and for connections that stay at one.
pub(super) fn read_queue_and_connections(s: &mut SectionReader<'_, '_, '_>, pool: Pool) -> Pool {
    Pool {
        queue: s.read_key(
            "queue",
            &integer(0, 1_000_000),
            pool.queue,
            "Maximum number of requests that wait while every node has `max_connections`. Further requests get 503. \
             With 0, no request waits.",
        ),
        queue_timeout: s.read_key(
            "queue_timeout",
            &DurationRange(MS_10, HOUR),
            pool.queue_timeout,
            "How long a request may wait in the queue. A connection for writes to PostgreSQL may wait as long for a \
             primary.",
        ),
        cut_lagging_after: s.read_optional(
            "cut_lagging_after",
            &DurationRange(MS_10, DAY),
            "never",
            "For pools with a `postgres` check: how long connections of a listener with `role = \"reader\"` may stay \
             on a replica that lags behind by more than `max_lag` of the check, while another node does not. Then they \
             are closed.",
        ),
        cut_when_down: s.read_key(
            "cut_when_down",
            &Bool,
            pool.cut_when_down,
            "Closes TCP connections and WebSockets to a node as soon as it is down, so that their clients connect to \
             another one. Otherwise, they are closed when the machine of the node has not responded for 30 s.",
        ),
        ..pool
    }
}
