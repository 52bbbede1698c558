//! Sends requests to cancel a PostgreSQL query to every server of a pool.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::{ConnectionInfo, ListenerRole, PoolName, Verdict};
use evenkeel_core::view::NodeView;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;

use super::session_servers::find_session_servers;
use crate::access_log::ExchangeEnd;
use crate::connect::{ConnectError, UpstreamTls, begin_connection, confirm};
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::pick_source::PickSource as _;
use crate::tls_stream::ScratchBuffer;
use crate::worker::Worker;

/// Maximum number of servers that get one cancel request at the same time. The others follow.
const SERVERS_AT_ONCE: usize = 32;
/// Maximum time for a server to take a cancel request and close the connection.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for a server that is not known to be up to take a cancel request and close the connection. It may still
/// have sessions, but a dead one must not keep the client waiting for long.
const UNSURE_SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a request to cancel a query to every server of the pools to which the session may have gone, and waits until
/// each of them has looked for the session: the client takes the end of its connection for the end of the query. The
/// request needs no slot at a node, so it also reaches servers that are full.
pub(crate) async fn cancel_query(
    worker: &Worker,
    listener: &OpenListener,
    pools: &[PoolName],
    info: &ConnectionInfo,
    role: Option<ListenerRole>,
    request: &[u8],
) -> ExchangeEnd {
    let request: Arc<[u8]> = request.into();
    let mut tasks = JoinSet::new();
    let mut has_reached_any_server = false;

    for pool in pools.iter().filter_map(|name| worker.current_pool(name)) {
        for node in find_session_servers(&pool) {
            if tasks.len() == SERVERS_AT_ONCE {
                // Waits for one server, to make room for the next.
                let finished = tasks.join_next().await;
                has_reached_any_server |= finished.as_ref().is_some_and(has_reached_server);
            }

            let tls = UpstreamTls::for_relay(worker, pool.settings(), node.settings(), role);
            let proxy_header = pool.settings().proxy_protocol.map(|version| version.header(Some(info)));
            let connect_timeout = pool.settings().connect_timeout;
            let scratch = worker.scratch.clone();

            // Many clients may cancel at once. The semaphore is never closed, so a permit always comes.
            let permit = Arc::clone(&worker.cancels).acquire_owned().await;
            let sending = send_cancel_request(node, connect_timeout, tls, proxy_header, scratch, Arc::clone(&request));
            tasks.spawn_local(async move {
                let _permit = permit;
                sending.await
            });
        }
    }

    while let Some(finished) = tasks.join_next().await {
        has_reached_any_server |= has_reached_server(&finished);
    }
    if has_reached_any_server {
        ExchangeEnd::Whole
    } else {
        increment(&listener.failures.no_node);
        ExchangeEnd::NoNode
    }
}

/// Sends a cancel request to one server. Returns true if the server took it.
async fn send_cancel_request(
    node: Arc<NodeView>,
    connect_timeout: Duration,
    tls: Result<Option<UpstreamTls>, ConnectError>,
    proxy_header: Option<Vec<u8>>,
    scratch: ScratchBuffer,
    request: Arc<[u8]>,
) -> bool {
    let is_up = matches!(node.state.verdict, Verdict::Up | Verdict::Degraded);
    let limit = if is_up { SERVER_TIMEOUT } else { UNSURE_SERVER_TIMEOUT };

    let sending = async {
        let tls = tls?;
        increment(&node.live.counts.connections);
        let server = begin_connection(&node, connect_timeout, tls.as_ref(), proxy_header.as_deref(), &scratch).await?;
        let mut server = confirm(&node, server, connect_timeout).await?.stream;
        server.write_all(&request).await.map_err(ConnectError::Failed)?;
        server.flush().await.map_err(ConnectError::Failed)?;

        // A server sends no response. It closes the connection once it has looked for the session.
        let _ = server.read(&mut [0]).await;
        Ok::<_, ConnectError>(())
    };

    let id = &node.settings().id;
    match timeout(limit, sending).await {
        Ok(Ok(())) => return true,
        Ok(Err(error)) => tracing::debug!(node = %id, %error, "a cancel request did not reach a server"),
        Err(_) => tracing::debug!(node = %id, ?limit, "a server did not handle a cancel request in time"),
    }
    false
}

/// Returns true if a task that ran [`send_cancel_request`] has delivered its request.
fn has_reached_server(finished: &Result<bool, JoinError>) -> bool {
    matches!(finished, Ok(true))
}
