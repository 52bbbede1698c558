//! The transfer of messages on a link: from the outbox to one stream each, and from streams to the inboxes.
//!
//! A stream begins with one byte: the number of a channel, or 0 for a ping. Each channel writes one message at a time,
//! so that a large message delays only its own channel. A message that is not written in time is reset and not
//! finished, so that the receiver does not mistake a part for the whole.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::model::bounds::{PATIENT_QUESTIONS_PER_PEER_MAX, QUESTIONS_PER_PEER_MAX};
use evenkeel_core::sys;
use quinn::{Connection, ReadError, ReadExactError, ReadToEndError, RecvStream, SendStream, WriteError};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::super::machine::{ConnectionRetiredError, ConnectionToken};
use super::super::timing::slow_line_allowance;
use super::super::{Channel, PeerRequestError, ReceivedMessage};
use super::close;
use super::endpoint::priority;
use super::keep_alive::keep_alive_until_silent;
use super::state::QuicState;

/// The first byte of a stream for a ping, and also its response.
const PING: u8 = 0;
/// Time for which a replaced connection is read before it is closed.
const RETIRED_FOR: Duration = Duration::from_secs(1);
/// Messages longer than this are read one at a time from each peer.
const LARGE_BYTES: usize = 256 * 1024;
/// Maximum number of speed test messages with decreasing priorities. After it, the priorities begin again.
const PRIORITY_DROP_MAX: i32 = 1 << 30;

/// An active connection, for the tasks that send on it.
pub(super) struct QuicConnection {
    pub(super) connection: Connection,
    wakers: [Notify; Channel::ALL.len()],
    retired: Notify,
    /// Limits the requests, so that a stream remains for a ping.
    requests: Semaphore,
    /// Limits the requests that may wait for other events, so that streams remain for immediate ones.
    slow_requests: Semaphore,
}

/// The time when a request can be answered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ResponseTiming {
    /// The response is available immediately.
    AtOnce,
    /// The response may depend on other events.
    Later,
}

impl QuicConnection {
    pub(super) fn new(connection: Connection) -> Self {
        Self {
            connection,
            wakers: std::array::from_fn(|_| Notify::new()),
            retired: Notify::new(),
            requests: Semaphore::new(QUESTIONS_PER_PEER_MAX),
            slow_requests: Semaphore::new(PATIENT_QUESTIONS_PER_PEER_MAX),
        }
    }

    /// Notifies the writer that a message is queued.
    pub(super) fn wake_writer(&self, channel: Channel) {
        self.wakers[channel as usize].notify_one();
    }

    /// Stops writing, because another connection has replaced this one.
    pub(super) fn retire(&self) {
        self.retired.notify_one();
        // Wake the writers, so that they see that there is nothing more to write.
        for waker in &self.wakers {
            waker.notify_one();
        }
    }

    /// Sends a ping, and returns whether the other peer responds. The caller must set a timeout.
    pub(super) async fn ping(&self) -> bool {
        let Ok((mut to, mut from)) = self.connection.open_bi().await else {
            return false;
        };
        if to.write_all(&[PING]).await.is_err() || to.finish().is_err() {
            return false;
        }
        from.read_to_end(1).await.is_ok_and(|response| response == [PING])
    }

    /// Sends a request and returns the response. The caller must set a timeout.
    pub(super) async fn send_request(
        &self,
        shared: &Arc<QuicState>,
        request: Bytes,
        timing: ResponseTiming,
    ) -> Result<Bytes, PeerRequestError> {
        let length = request.len();
        if length > Channel::Query.bytes_max() {
            shared.update_counts(Channel::Query, |counts| counts.oversized += 1);
            return Err(PeerRequestError::TooLong);
        }

        // A slow request takes its extra permit first. Otherwise, it would hold a general permit while it waits, and
        // block immediate requests.
        let _slow_permit = match timing {
            ResponseTiming::AtOnce => None,
            ResponseTiming::Later => Some(self.slow_requests.acquire().await.map_err(|_| PeerRequestError::Lost)?),
        };
        let _permit = self.requests.acquire().await.map_err(|_| PeerRequestError::Lost)?;

        let (mut request_stream, mut response_stream) =
            self.connection.open_bi().await.map_err(|_| PeerRequestError::Lost)?;
        let priority_drop = 0;
        write_message(&mut request_stream, Channel::Query, priority_drop, request)
            .await
            .map_err(|error| match error {
                WriteError::Stopped(_) => PeerRequestError::NotTaken,
                _ => PeerRequestError::Lost,
            })?;
        shared.update_counts(Channel::Query, |counts| {
            counts.sent += 1;
            counts.bytes_sent += length as u64;
        });

        match response_stream.read_to_end(Channel::Query.bytes_max()).await {
            Ok(response) => Ok(Bytes::from(response)),
            Err(ReadToEndError::TooLong) => Err(PeerRequestError::TooLong),
            Err(ReadToEndError::Read(ReadError::Reset(_))) => Err(PeerRequestError::NotTaken),
            Err(ReadToEndError::Read(_)) => Err(PeerRequestError::Lost),
        }
    }
}

impl QuicState {
    fn update_counts(self: &Arc<Self>, channel: Channel, update: impl FnOnce(&mut super::super::ChannelCounts)) {
        update(&mut self.lock().machine.counts_mut().channels[channel as usize]);
    }
}

/// Transfers messages in both directions until the connection ends.
pub(super) async fn transfer_messages(
    shared: &Arc<QuicState>,
    token: ConnectionToken,
    peer_connection: &Arc<QuicConnection>,
) {
    let mut tasks = JoinSet::new();
    for channel in Channel::ONE_WAY {
        tasks.spawn(write_messages(
            Arc::clone(shared),
            token,
            Arc::clone(peer_connection),
            channel,
        ));
    }
    tasks.spawn(read_messages(Arc::clone(shared), token, Arc::clone(peer_connection)));
    tasks.spawn(read_requests(Arc::clone(shared), token, Arc::clone(peer_connection)));

    let connection = &peer_connection.connection;
    let why = tokio::select! {
        biased;
        why = connection.closed() => why,
        () = wait_for_retirement_grace_period(peer_connection) => {
            connection.close(close::RETIRED, b"retired");
            connection.closed().await
        }
        () = keep_alive_until_silent(shared, token, connection) => {
            connection.close(close::DROPPED, b"silent");
            connection.closed().await
        }
    };

    let cause = close::close_cause(&why);
    shared.update(|core| core.machine.on_connection_closed(token, cause, sys::now()));
}

/// Waits until the connection is retired, and then for data that is still in transit.
async fn wait_for_retirement_grace_period(peer_connection: &QuicConnection) {
    peer_connection.retired.notified().await;
    sleep(RETIRED_FOR).await;
}

/// Writes the queued messages of one channel, each on its own stream, until the connection is retired.
async fn write_messages(
    shared: Arc<QuicState>,
    token: ConnectionToken,
    peer_connection: Arc<QuicConnection>,
    channel: Channel,
) {
    let mut priority_drop = 0;
    loop {
        let woken = peer_connection.wakers[channel as usize].notified();
        let next_message = shared.lock().machine.next_message(token, channel);
        let queued = match next_message {
            Ok(queued) => queued,
            Err(ConnectionRetiredError) => return,
        };
        let Some(bytes) = queued else {
            woken.await;
            continue;
        };

        write_on_new_stream(&shared, &peer_connection.connection, channel, priority_drop, bytes).await;
        if channel == Channel::Speed {
            // Each speed test message gets a lower priority than the previous one, so that QUIC sends them in order. In
            // parallel, all would arrive at the end, and the link would be idle until they are acknowledged.
            priority_drop = (priority_drop + 1) % PRIORITY_DROP_MAX;
        }
    }
}

/// Writes one message within the timeout of its channel, and counts it as sent, dropped or late.
async fn write_on_new_stream(
    shared: &Arc<QuicState>,
    connection: &Connection,
    channel: Channel,
    priority_drop: i32,
    bytes: Bytes,
) {
    let length = bytes.len() as u64;
    let write = async {
        let stream = connection.open_uni().await?;
        let mut stream = MessageStream::new(stream);
        stream.write_message(channel, priority_drop, bytes).await
    };
    let written = timeout(channel.timeout() + slow_line_allowance(connection.rtt()), write).await;

    shared.update_counts(channel, |counts| match written {
        Ok(Ok(())) => {
            counts.sent += 1;
            counts.bytes_sent += length;
        }
        Ok(Err(_write_error)) => counts.dropped += 1,
        Err(_timed_out) => counts.late += 1,
    });
}

/// A stream that is reset on drop unless its message was written completely. Otherwise, quinn would finish it.
struct MessageStream {
    stream: SendStream,
    is_whole: bool,
}

impl MessageStream {
    fn new(stream: SendStream) -> Self {
        Self {
            stream,
            is_whole: false,
        }
    }

    async fn write_message(&mut self, channel: Channel, priority_drop: i32, bytes: Bytes) -> Result<(), WriteError> {
        write_message(&mut self.stream, channel, priority_drop, bytes).await?;
        self.is_whole = true;
        Ok(())
    }
}

impl Drop for MessageStream {
    fn drop(&mut self) {
        if !self.is_whole {
            // This fails if the stream is already closed.
            let _ = self.stream.reset(close::DROPPED);
        }
    }
}

/// Writes a message. `priority_drop` lowers its priority within the channel.
async fn write_message(
    stream: &mut SendStream,
    channel: Channel,
    priority_drop: i32,
    bytes: Bytes,
) -> Result<(), WriteError> {
    // This fails if the stream is closed, which the write reports too.
    let _ = stream.set_priority(priority(channel) - priority_drop);
    let number = Bytes::copy_from_slice(&[channel.number()]);
    stream.write_all_chunks(&mut [number, bytes]).await?;
    stream.finish().map_err(|_| WriteError::ClosedStream)
}

/// Reads messages, in parallel up to the maximum number of streams.
async fn read_messages(shared: Arc<QuicState>, token: ConnectionToken, peer_connection: Arc<QuicConnection>) {
    let mut reading = JoinSet::new();
    let large = Arc::new(Semaphore::new(1));
    while let Ok(stream) = peer_connection.connection.accept_uni().await {
        while reading.try_join_next().is_some() {}
        let allowance = slow_line_allowance(peer_connection.connection.rtt());
        reading.spawn(read_message(
            Arc::clone(&shared),
            token,
            stream,
            Arc::clone(&large),
            allowance,
        ));
    }
}

/// Reads the one-way message on a stream, and delivers it to the inbox of its channel. `allowance` is added to its
/// timeouts.
async fn read_message(
    shared: Arc<QuicState>,
    token: ConnectionToken,
    mut stream: RecvStream,
    large_read_permits: Arc<Semaphore>,
    allowance: Duration,
) {
    let Some(channel) = read_channel_number(&mut stream, allowance)
        .await
        .and_then(Channel::from_number)
    else {
        // This is a keep-alive, or the channel is of a later version.
        let _ = stream.stop(close::DROPPED);
        return;
    };
    if !Channel::ONE_WAY.contains(&channel) {
        let _ = stream.stop(close::DROPPED);
        return;
    }

    // Large messages of a peer are read one at a time, to limit memory.
    let permits = (channel.bytes_max() > LARGE_BYTES).then_some(&*large_read_permits);
    match read_body(
        &shared,
        &mut stream,
        channel,
        2 * (channel.timeout() + allowance),
        permits,
    )
    .await
    {
        Ok(bytes) => deliver_message(&shared, token, channel, bytes),
        Err(ReadBodyError::TooLong | ReadBodyError::TimedOut) => {
            let _ = stream.stop(close::DROPPED);
        }
        // The sender counts this message.
        Err(ReadBodyError::Aborted) => {}
    }
}

/// The reason why a message or a request was not read to its end.
enum ReadBodyError {
    TooLong,
    TimedOut,
    /// The sender has reset the stream, or the connection has ended.
    Aborted,
}

/// Reads the rest of a stream, and counts it if it is oversized or late. With `permits`, first waits for a permit,
/// which counts toward `time_limit`.
async fn read_body(
    shared: &Arc<QuicState>,
    stream: &mut RecvStream,
    channel: Channel,
    time_limit: Duration,
    permits: Option<&Semaphore>,
) -> Result<Bytes, ReadBodyError> {
    let read = async {
        let _permit = match permits {
            // `acquire` cannot fail, because the semaphore is never closed.
            Some(permits) => permits.acquire().await.ok(),
            None => None,
        };
        stream.read_to_end(channel.bytes_max()).await
    };
    let Ok(result) = timeout(time_limit, read).await else {
        shared.update_counts(channel, |counts| counts.late += 1);
        return Err(ReadBodyError::TimedOut);
    };

    match result {
        Ok(bytes) => Ok(Bytes::from(bytes)),
        Err(ReadToEndError::TooLong) => {
            shared.update_counts(channel, |counts| counts.oversized += 1);
            Err(ReadBodyError::TooLong)
        }
        Err(ReadToEndError::Read(_)) => Err(ReadBodyError::Aborted),
    }
}

/// Puts a message from the connection `token` into the inbox of its channel, and counts it.
fn deliver_message(shared: &QuicState, token: ConnectionToken, channel: Channel, bytes: Bytes) {
    let mut core = shared.lock();
    let Some((from, address)) = core.machine.peer_of_connection(token) else {
        return;
    };
    let length = bytes.len() as u64;
    let is_delivered = shared.inbox_senders.deliver_message(ReceivedMessage {
        from,
        address,
        channel,
        bytes,
    });

    let counts = &mut core.machine.counts_mut().channels[channel as usize];
    counts.received += 1;
    counts.bytes_received += length;
    counts.untaken += u64::from(!is_delivered);
}

async fn read_channel_number(stream: &mut RecvStream, allowance: Duration) -> Option<u8> {
    let mut number = [0];
    let read: Result<Result<(), ReadExactError>, _> =
        timeout(Channel::Gossip.timeout() + allowance, stream.read_exact(&mut number)).await;
    matches!(read, Ok(Ok(()))).then_some(number[0])
}

/// Responds to pings, and passes requests on.
async fn read_requests(shared: Arc<QuicState>, token: ConnectionToken, peer_connection: Arc<QuicConnection>) {
    let mut reading = JoinSet::new();
    let large = Arc::new(Semaphore::new(1));
    while let Ok((to, from)) = peer_connection.connection.accept_bi().await {
        while reading.try_join_next().is_some() {}
        let allowance = slow_line_allowance(peer_connection.connection.rtt());
        reading.spawn(read_request(
            Arc::clone(&shared),
            token,
            to,
            from,
            Arc::clone(&large),
            allowance,
        ));
    }
}

/// Serves one bidirectional stream: responds to a ping, or passes a request to the inbox and sends its response.
async fn read_request(
    shared: Arc<QuicState>,
    token: ConnectionToken,
    mut response_stream: SendStream,
    mut request_stream: RecvStream,
    large_read_permits: Arc<Semaphore>,
    allowance: Duration,
) {
    match read_channel_number(&mut request_stream, allowance).await {
        Some(PING) => {
            // If this write fails, the ping times out at its sender.
            let _ = response_stream.write_all(&[PING]).await;
            return;
        }
        Some(number) if Channel::from_number(number) == Some(Channel::Query) => {}
        _ => return refuse_request(&mut response_stream, &mut request_stream),
    }

    let time_limit = Channel::Query.timeout() + allowance;
    let permits = Some(&*large_read_permits);
    let bytes = match read_body(&shared, &mut request_stream, Channel::Query, time_limit, permits).await {
        Ok(bytes) => bytes,
        Err(ReadBodyError::TooLong | ReadBodyError::TimedOut) => {
            return refuse_request(&mut response_stream, &mut request_stream);
        }
        Err(ReadBodyError::Aborted) => return,
    };

    let length = bytes.len() as u64;
    let Some((sender, _)) = shared.lock().machine.peer_of_connection(token) else {
        return;
    };
    let pending_response = shared.inbox_senders.deliver_request(sender, bytes);
    shared.update_counts(Channel::Query, |counts| {
        counts.received += 1;
        counts.bytes_received += length;
        counts.untaken += u64::from(pending_response.is_none());
    });
    let Some(pending_response) = pending_response else {
        return refuse_request(&mut response_stream, &mut request_stream);
    };

    respond_when_ready(&shared, &mut response_stream, pending_response).await;
}

/// Waits for the response to a request, and writes it. Resets the stream if the response is too long, or if the handler
/// drops the request.
async fn respond_when_ready(
    shared: &Arc<QuicState>,
    response_stream: &mut SendStream,
    pending_response: oneshot::Receiver<Bytes>,
) {
    // A sender that no longer waits stops the stream, so the response is not needed.
    let canceled = response_stream.stopped();
    let response = tokio::select! {
        biased;
        response = pending_response => response.ok(),
        _ = canceled => return,
    };

    match response {
        Some(bytes) if bytes.len() <= Channel::Query.bytes_max() => {
            let written = response_stream.write_all_chunks(&mut [bytes]).await;
            if written.is_ok() {
                let _ = response_stream.finish();
            }
        }
        Some(_) => {
            shared.update_counts(Channel::Query, |counts| counts.oversized += 1);
            let _ = response_stream.reset(close::DROPPED);
        }
        None => {
            let _ = response_stream.reset(close::DROPPED);
        }
    }
}

fn refuse_request(to: &mut SendStream, from: &mut RecvStream) {
    let _ = to.reset(close::DROPPED);
    let _ = from.stop(close::DROPPED);
}
