//! The end of a stream at the carrier: connects to the node, and copies bytes in both directions.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, ready};
use std::time::Duration;

use evenkeel_core::model::bounds::RELAY_BUFFER_BYTES;
use evenkeel_core::peer_trunk::CarryError;
use evenkeel_core::probe::ProbeError;
use evenkeel_core::sys::{self, Rng, StreamSocket};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::watch;
use tokio::time::timeout;

use super::stream::{CONNECTED, StreamReader, StreamWriter};
use super::targets::{Target, Targets};
use crate::guard::CarryRule;

/// Time for the first bytes of a stream, which the entry writes when it opens it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time in which the node has to take the remaining data after the entry has stopped reading.
const LINGER: Duration = Duration::from_secs(10);

/// The side on which a copy has failed.
enum Failed {
    Source,
    Sink,
}

/// Serves one stream of the entry, the peer that has the client: connects to the requested node, and relays the data.
pub(super) async fn carry(
    mut from_entry: StreamReader,
    mut to_entry: StreamWriter,
    targets: watch::Receiver<Arc<Targets>>,
    rules: watch::Receiver<Vec<CarryRule>>,
) {
    let Ok(Ok((node_key, connect_limit))) = timeout(REQUEST_TIMEOUT, from_entry.read_request()).await else {
        return;
    };
    let target = targets.borrow().get(&node_key).cloned();
    let Some(target) = target else {
        return to_entry.refuse(from_entry, CarryError::NotCarried);
    };

    let connected = tokio::select! {
        connected = connect(&target, connect_limit) => connected,
        () = to_entry.stopped() => return,
    };
    let (mut node_connection, address) = match connected {
        Ok(connected) => connected,
        Err(error) => return to_entry.refuse(from_entry, error),
    };

    let relay = async {
        to_entry.write_all(&CONNECTED).await.map_err(|_| Failed::Sink)?;
        copy_both_ways(&mut node_connection, &mut from_entry, &mut to_entry).await
    };
    let has_failed = tokio::select! {
        ended = relay => ended.is_err(),
        () = wait_until_withdrawn(rules, &target, address) => {
            to_entry.abort();
            true
        }
    };

    if has_failed {
        node_connection.abort_on_close();
    }
}

/// Waits until no rule permits a connection any more. A node that only leaves the catalog keeps its connections.
async fn wait_until_withdrawn(mut rules: watch::Receiver<Vec<CarryRule>>, target: &Target, address: SocketAddr) {
    let forbids = |rules: &Vec<CarryRule>| !rules.iter().any(|rule| rule.permits(&target.host, address));
    let is_withdrawn = !target.is_own && rules.wait_for(forbids).await.is_ok();
    if !is_withdrawn {
        std::future::pending::<()>().await;
    }
}

/// Opens a connection to the first address of a node that accepts one, and returns it with that address.
async fn connect(target: &Target, limit: Duration) -> Result<(StreamSocket, SocketAddr), CarryError> {
    let mut addresses = target.addresses.clone();
    if target.takes_turns {
        let first = Rng::new().below(addresses.len());
        addresses.rotate_left(first);
    }

    let deadline = sys::now() + limit;
    let mut last_error = CarryError::NotCarried;
    while !addresses.is_empty() {
        // An unreachable address must not use up the time of the addresses after it.
        let addresses_left = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
        let attempt_limit = deadline.saturating_duration_since(sys::now()) / addresses_left;
        let address = addresses.remove(0);
        match connect_to_address(target, address, attempt_limit).await {
            Ok(stream) => return Ok((stream, address)),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Opens a connection to one address of a node within `limit`.
async fn connect_to_address(target: &Target, address: SocketAddr, limit: Duration) -> Result<StreamSocket, CarryError> {
    let Ok(connected) = timeout(limit, sys::connect_to_node(&target.host, address)).await else {
        return Err(CarryError::Unreachable);
    };
    let stream = connected.map_err(|error| match ProbeError::from_connect(&error, address) {
        ProbeError::Own(_) => CarryError::Busy,
        ProbeError::TimedOut(_) | ProbeError::Unreachable(_) => CarryError::Unreachable,
        _ => {
            target.live.record_refusal();
            CarryError::Refused
        }
    })?;

    // The address may have passed to another container.
    if target.live.is_address_stale() {
        return Err(CarryError::NotCarried);
    }
    stream.tune();
    Ok(stream)
}

/// Why the copy from the node to the entry has ended.
enum DownloadEnd {
    /// The node has ended its data normally.
    NodeFinished,
    /// The entry has stopped reading.
    EntryStopped,
}

/// Copies until both directions have ended. Returns an error if the entry has aborted the stream.
async fn copy_both_ways(
    node: &mut StreamSocket,
    from_entry: &mut StreamReader,
    to_entry: &mut StreamWriter,
) -> Result<(), Failed> {
    let (mut from_node, mut to_node) = split(node);
    // The kernel reports a reset by the node only once: if a write gets the error, the next read sees a normal end.
    // So the upload tells the download about a failed write.
    let has_write_failed = AtomicBool::new(false);

    let mut download = pin!(copy_to_entry(&mut from_node, to_entry, &has_write_failed));
    let mut upload = pin!(copy_to_node(from_entry, &mut to_node, &has_write_failed));

    // When one direction has ended, wait for the other.
    tokio::select! {
        biased;
        uploaded = &mut upload => {
            uploaded?;
            download.await;
            Ok(())
        }
        end = &mut download => match end {
            DownloadEnd::NodeFinished => upload.await,
            DownloadEnd::EntryStopped => timeout(LINGER, upload).await.unwrap_or(Err(Failed::Sink)),
        },
    }
}

/// Copies the data of the entry to the node. Fails only if reading fails; a failed write sets `has_write_failed`.
async fn copy_to_node(
    from_entry: &mut StreamReader,
    to_node: &mut (impl AsyncWrite + Unpin),
    has_write_failed: &AtomicBool,
) -> Result<(), Failed> {
    match copy(from_entry, to_node).await {
        Ok(()) => {
            if to_node.shutdown().await.is_err() {
                from_entry.stop();
            }
        }
        // The download goes on: the node may have responded before it closed its connection.
        Err(Failed::Sink) => {
            has_write_failed.store(true, Relaxed);
            from_entry.stop();
        }
        Err(Failed::Source) => return Err(Failed::Source),
    }
    Ok(())
}

/// Copies the data of the node to the entry, until the node ends it normally or the entry stops reading.
async fn copy_to_entry(
    from_node: &mut (impl AsyncRead + Unpin),
    to_entry: &mut StreamWriter,
    has_write_failed: &AtomicBool,
) -> DownloadEnd {
    let entry_stopped = to_entry.stopped();
    let node_finished = async {
        match copy(from_node, to_entry).await {
            Ok(()) if !has_write_failed.load(Relaxed) => {
                let _ = to_entry.shutdown().await;
                return;
            }
            Ok(()) | Err(Failed::Source) => to_entry.break_off(),
            Err(Failed::Sink) => {}
        }
        // After a failure, wait until the entry stops reading. The end of the stream would look like a normal one.
        std::future::pending::<()>().await;
    };

    tokio::select! {
        biased;
        () = node_finished => DownloadEnd::NodeFinished,
        () = entry_stopped => DownloadEnd::EntryStopped,
    }
}

/// Copies the bytes of a connection until its end. No buffer is kept while nothing arrives.
async fn copy(from: &mut (impl AsyncRead + Unpin), to: &mut (impl AsyncWrite + Unpin)) -> Result<(), Failed> {
    loop {
        let read = poll_fn(|cx| -> Poll<io::Result<Vec<u8>>> {
            let mut bytes = Vec::with_capacity(RELAY_BUFFER_BYTES / 2);
            ready!(pin!(from.read_buf(&mut bytes)).poll(cx))?;
            Poll::Ready(Ok(bytes))
        });
        let bytes = read.await.map_err(|_| Failed::Source)?;
        if bytes.is_empty() {
            return Ok(());
        }
        to.write_all(&bytes).await.map_err(|_| Failed::Sink)?;
    }
}
