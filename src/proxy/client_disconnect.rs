//! Detects clients that disconnect while their request is in progress, so that they do not occupy a slot at a node or a
//! position in a queue.
//!
//! A reset is reported immediately. A client that has only closed its sending side may still read, but most likely it
//! is gone: it is served for [`HALF_CLOSED_TIMEOUT`] without progress. In a queue, it is sent an interim response, to
//! which the machine of a client that is gone responds with a reset. The kernel reports both only after the bytes
//! that the client sent ahead, so these are read, up to a limit. Where they must not be read, the readiness that the
//! runtime has already received is used.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::RELAY_BUFFER_BYTES;
use evenkeel_core::sys;

use super::buffer::BufferPool;
use super::deadline_timer::DeadlineTimer;
use super::stream::{BufferedStream, Stream};

/// Maximum time without progress for a client that has closed its sending side and has no data to read.
pub(crate) const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of checks on a client whose bytes are not read because the node accepts none.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Time after its request within which a client closes its sending side if it means to read the response. Some of these
/// are simple scripts, which would not expect an interim response.
const HALF_CLOSE_DELAY_MAX: Duration = Duration::from_millis(100);
/// Interval at which the reset of a client is looked for, after its interim response.
const RESET_LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// The interim response, which every client of HTTP/1.1 has to accept (RFC 9110 section 15.2).
const ARE_YOU_THERE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The state of a client: still connected, sending no more, or disconnected.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ClientPresence {
    Here,
    /// The client sends no more, and may still read.
    Ended,
    /// The client has reset the connection.
    Gone,
}

impl BufferedStream<Stream> {
    /// Reads what the client sends ahead, to find out whether it is still connected. The task is woken when the client
    /// disconnects.
    pub(crate) fn poll_presence_by_reading(&mut self, cx: &mut Context<'_>, buffers: &BufferPool) -> ClientPresence {
        if matches!(self.io, Stream::Http2(_)) {
            // The end of an HTTP/2 stream is the end of the request, and no sign that the client disconnects.
            return if self.io.poll_http2_reset(cx).is_ready() {
                ClientPresence::Gone
            } else {
                ClientPresence::Here
            };
        }

        while self.input.len() < RELAY_BUFFER_BYTES {
            match self.poll_fill(cx, buffers) {
                Poll::Ready(Ok(0)) => return ClientPresence::Ended,
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(_)) => return ClientPresence::Gone,
                Poll::Pending => return ClientPresence::Here,
            }
        }
        self.last_known_presence()
    }

    /// Returns the state of the client as [`Self::poll_presence_by_reading`] does, but without reading and without a
    /// system call. It wakes no task: repeat the call after [`LOOK_INTERVAL`].
    pub(crate) fn last_known_presence(&self) -> ClientPresence {
        let Some(socket) = self.io.socket() else {
            return ClientPresence::Here;
        };
        match socket.known_readiness() {
            Err(_) => ClientPresence::Gone,
            Ok(ready) if ready.is_write_closed() => ClientPresence::Gone,
            Ok(ready) if ready.is_read_closed() => ClientPresence::Ended,
            Ok(_) => ClientPresence::Here,
        }
    }
}

/// Runs `work` and returns its result, or `None` if the client disconnects first. A client that has closed only its
/// sending side counts as disconnected after [`HALF_CLOSED_TIMEOUT`]; `timer` is used for nothing else.
///
/// The caller pins `work` to save memory: an async function that takes a future by value reserves room for it twice.
pub(crate) async fn run_until_disconnect<T>(
    client: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    buffers: &BufferPool,
    work: Pin<&mut impl Future<Output = T>>,
) -> Option<T> {
    wait_unless_gone(client, timer, buffers, None, work).await
}

/// Runs `work` like [`run_until_disconnect`]. If the client can get an interim response, `request_at` is the time of its
/// request, and a client that closes its sending side long after it is asked whether it still reads.
pub(crate) async fn wait_unless_gone<T>(
    client: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    buffers: &BufferPool,
    request_at: Option<Instant>,
    mut work: Pin<&mut impl Future<Output = T>>,
) -> Option<T> {
    let mut gives_up_at = None;
    let mut unsent: &[u8] = &[];
    let mut is_asked = false;
    poll_fn(|cx| {
        if is_asked && client.last_known_presence() == ClientPresence::Gone {
            return Poll::Ready(None);
        }
        // No response can follow a part of the interim one.
        if unsent.is_empty()
            && let Poll::Ready(done) = work.as_mut().poll(cx)
        {
            return Poll::Ready(Some(done));
        }

        let gives_up_at = match gives_up_at {
            Some(at) => at,
            None => match client.poll_presence_by_reading(cx, buffers) {
                ClientPresence::Here => return Poll::Pending,
                ClientPresence::Gone => return Poll::Ready(None),
                ClientPresence::Ended => {
                    let now = sys::now();
                    is_asked = request_at.is_some_and(|at| now > at + HALF_CLOSE_DELAY_MAX);
                    unsent = if is_asked { ARE_YOU_THERE } else { &[] };
                    timer.set_deadline(now);
                    *gives_up_at.insert(now + HALF_CLOSED_TIMEOUT)
                }
            },
        };

        while !unsent.is_empty()
            && let Poll::Ready(written) = client.io.poll_write_head(cx, unsent)
        {
            let Ok(count) = written else { return Poll::Ready(None) };
            unsent = &unsent[count..];
            cx.waker().wake_by_ref();
        }
        while timer.poll(cx).is_ready() {
            let now = sys::now();
            if now >= gives_up_at {
                return Poll::Ready(None);
            }
            timer.set_deadline(if is_asked {
                now + RESET_LOOK_INTERVAL
            } else {
                gives_up_at
            });
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener};

    use evenkeel_core::sys::StreamSocket;
    use socket2::SockRef;
    use tokio::net::TcpStream;

    use super::*;

    /// Returns a client and the server side of its connection.
    fn connected() -> (std::net::TcpStream, BufferedStream<Stream>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        (
            client,
            BufferedStream::new(Stream::Plain(StreamSocket::Kernel(
                TcpStream::from_std(stream).unwrap(),
            ))),
        )
    }

    /// Calls `poll` until the client is no longer present, and returns the new state.
    async fn wait_for_change(mut poll: impl FnMut(&mut Context<'_>) -> ClientPresence) -> ClientPresence {
        let mut presence = ClientPresence::Here;
        while presence == ClientPresence::Here {
            // The runtime receives socket events while this task yields.
            tokio::task::yield_now().await;
            presence = poll_fn(|cx| Poll::Ready(poll(cx))).await;
        }
        presence
    }

    fn reset(client: std::net::TcpStream) {
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
    }

    #[tokio::test]
    async fn a_disconnect_after_pipelined_data_is_detected() {
        let pool = BufferPool::default();
        let (mut client, mut stream) = connected();
        client.write_all(b"GET /next").unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(
            wait_for_change(|cx| stream.poll_presence_by_reading(cx, &pool)).await,
            ClientPresence::Ended
        );
        assert_eq!(
            stream.input.filled(),
            b"GET /next",
            "data sent before the disconnect must be kept"
        );
        reset(client);
        // After the end of the stream was read, only the runtime still reports a reset.
        assert_eq!(
            wait_for_change(|_| if stream.last_known_presence() == ClientPresence::Gone {
                ClientPresence::Gone
            } else {
                ClientPresence::Here
            })
            .await,
            ClientPresence::Gone
        );
    }

    #[tokio::test]
    async fn a_client_that_has_left_holds_no_buffer() {
        for (leave, presence) in [(drop as fn(_), ClientPresence::Ended), (reset, ClientPresence::Gone)] {
            let (pool, (client, mut stream)) = (BufferPool::default(), connected());
            leave(client);
            assert_eq!(
                wait_for_change(|cx| stream.poll_presence_by_reading(cx, &pool)).await,
                presence
            );
            assert_eq!(stream.input.capacity(), 0);
        }
    }

    #[tokio::test]
    async fn a_disconnect_is_detected_without_reading_data() {
        for (leave, presence) in [
            (
                (|client| client.shutdown(Shutdown::Write).unwrap()) as fn(&std::net::TcpStream),
                ClientPresence::Ended,
            ),
            (
                |client| SockRef::from(client).set_linger(Some(Duration::ZERO)).unwrap(),
                ClientPresence::Gone,
            ),
        ] {
            let (mut client, stream) = connected();
            client.write_all(b"more than anybody reads").unwrap();
            assert_eq!(stream.last_known_presence(), ClientPresence::Here);
            leave(&client);
            let second_handle = (presence == ClientPresence::Ended).then(|| client.try_clone().unwrap());
            drop(client);
            assert_eq!(wait_for_change(|_| stream.last_known_presence()).await, presence);
            drop(second_handle);
        }
    }

    #[tokio::test]
    async fn at_most_one_buffer_is_read_ahead() {
        let pool = BufferPool::default();
        let (mut client, mut stream) = connected();
        let sender = std::thread::spawn(move || {
            client.write_all(&vec![b'x'; 4 * RELAY_BUFFER_BYTES]).unwrap();
            // The other side may have closed the connection already.
            let _ = client.shutdown(Shutdown::Write);
            let _ = client.read(&mut [0; 1]);
        });
        while stream.input.len() < RELAY_BUFFER_BYTES {
            assert_eq!(
                wait_for_change(|cx| {
                    let presence = stream.poll_presence_by_reading(cx, &pool);
                    if stream.input.len() == RELAY_BUFFER_BYTES {
                        ClientPresence::Ended
                    } else {
                        presence
                    }
                })
                .await,
                ClientPresence::Ended
            );
        }
        assert_eq!(stream.input.len(), RELAY_BUFFER_BYTES);
        drop(stream);
        sender.join().unwrap();
    }
}
