//! The start of a connection, from a dial or a first packet until it is accepted or rejected.
//!
//! The peer that dials sends its hello on the first bidirectional stream, on which the response returns. Nothing else
//! is read before. In TLS 1.3, the connection is established for the dialing side before the other side has verified
//! its certificate, so a dial has succeeded only with the welcome.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::bounds::{HANDSHAKES_MAX, HELLO_BYTES_MAX};
use evenkeel_core::model::{ClusterId, PeerId};
use evenkeel_core::sys;
use quinn::{Connecting, Connection, ConnectionError, Endpoint, Incoming, RecvStream, SendStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::super::machine::{ConnectionToken, DialRefusal, NewConnection};
use super::super::tie_break::ConnectionSide;
use super::super::timing::{ROUND_TRIP_MAX, slow_line_allowance};
use super::round_trips::MEASURING_TIME;
use super::state::{ConnectionVerdict, QuicState};
use super::{close, guests, transfer};
use crate::wire::{Hello, HelloResponse, RejectReason};

/// Minimum timeout for the hello and its response. The timeout is three times the idle timeout if that is longer.
const GREETING_LIMIT: Duration = Duration::from_secs(2);
/// Time for the request of an invited machine, which may include a write to the catalog.
const GUEST_LIMIT: Duration = Duration::from_secs(10);
/// Number of active handshakes above which a new peer must first prove its address.
const HANDSHAKES_UNPROVEN_MAX: usize = 32;
/// Time for a rejected peer to read the reason.
const REFUSAL_LIMIT: Duration = Duration::from_millis(500);
/// Maximum length of a message during the start. The response is longer than the hello by its kind and variant.
const MESSAGE_BYTES_MAX: usize = HELLO_BYTES_MAX + 3;

impl QuicState {
    fn handshake_timeout(&self) -> Duration {
        GREETING_LIMIT.max(3 * self.timing.idle)
    }

    /// Runs the exchange of hellos on a connection, with a timeout that grows with its round trip.
    async fn limit_greeting<T>(
        &self,
        connection: &Connection,
        greeting: impl Future<Output = Result<T, GreetingError>>,
    ) -> Result<T, GreetingError> {
        let limit = self.handshake_timeout() + slow_line_allowance(connection.rtt());
        timeout(limit, greeting).await.unwrap_or(Err(GreetingError::Silent))
    }

    /// Passes a hello to the link machine and returns its decision; `None` if the link is closed.
    async fn request_verdict(self: &Arc<Self>, newcomer: NewConnection) -> Option<ConnectionVerdict> {
        let (verdict, decided) = oneshot::channel();
        self.update(|core| {
            let token = newcomer.token;
            core.verdicts.insert(token, verdict);
            core.machine.on_hello(newcomer, sys::now());
            if core.machine.is_closed() {
                core.verdicts.remove(&token);
            }
        });
        decided.await.ok()
    }

    fn certificate_matches(&self, connection: &Connection, hello: &Hello) -> bool {
        self.client.load().trust.is_connected_to(connection, &hello.id)
    }
}

/// The reason why a hello or its response was not received.
enum ExchangeError {
    ConnectionEnded,
    /// The message is too long, incomplete or cannot be decoded.
    Malformed,
}

/// The reason why the start of a connection failed.
enum GreetingError {
    /// One side rejected the other.
    Refused(DialRefusal),
    /// There was no response in time.
    Silent,
}

impl From<ConnectionError> for GreetingError {
    fn from(error: ConnectionError) -> Self {
        close::refusal_from_error(&error).map_or(Self::Silent, |(reason, by_other)| {
            Self::Refused(DialRefusal {
                reason,
                by_other,
                peer: None,
            })
        })
    }
}

/// The reason for a dial.
#[derive(Clone, Copy, Eq, PartialEq)]
enum DialPurpose {
    Link,
    /// Only a welcome names the cluster of the other peer, and only a hello without a cluster id gets one.
    ReadClusterId,
}

/// Returns the cluster id of the peer at `address`. The connection never becomes a link of this peer.
pub(super) async fn read_cluster_id(shared: &Arc<QuicState>, address: SocketAddr) -> Option<ClusterId> {
    let (connection, hello) = connect(shared, address, DialPurpose::ReadClusterId).await.ok()?;
    let is_named = shared.certificate_matches(&connection, &hello);
    connection.close(close::GOODBYE, b"");
    if is_named { hello.cluster_id } else { None }
}

/// Dials a peer, and transfers messages if the connection is accepted.
pub(super) async fn dial_and_transfer_messages(shared: Arc<QuicState>, token: ConnectionToken, address: SocketAddr) {
    let (connection, hello) = match connect(&shared, address, DialPurpose::Link).await {
        Ok(greeted) => greeted,
        Err(failed) => {
            let refused = match failed {
                GreetingError::Refused(refused) => Some(refused),
                GreetingError::Silent => None,
            };
            shared.update(|core| core.machine.on_connect_failed(token, refused, sys::now()));
            return;
        }
    };

    let peer_connection = shared.register(token, &connection);
    let is_named = shared.certificate_matches(&connection, &hello);
    let newcomer = NewConnection {
        token,
        side: ConnectionSide::Dialed,
        remote: address,
        hello,
        is_named,
    };

    match shared.request_verdict(newcomer).await {
        Some(ConnectionVerdict::Accept) => transfer::transfer_messages(&shared, token, &peer_connection).await,
        Some(ConnectionVerdict::Reject(reason)) => {
            connection.close(close::close_code(reason), reason.name().as_bytes());
        }
        None => connection.close(close::GOODBYE, b""),
    }
    shared.unregister(token);
}

/// Connects to the peer at `address` and returns the connection with the peer's hello.
async fn connect(
    shared: &Arc<QuicState>,
    address: SocketAddr,
    purpose: DialPurpose,
) -> Result<(Connection, Hello), GreetingError> {
    let client = shared.client.load_full();
    let mut connecting = shared
        .endpoint
        .connect_with(client.config.clone(), address, &client.trust.cluster_name.to_str())
        .map_err(|_| GreetingError::Silent)?;

    let round_trip = shared.lock().round_trips.get(address, sys::now());
    let Ok(connected) = timeout(shared.timing.idle + 3 * round_trip, &mut connecting).await else {
        if shared.lock().round_trips.begin_measuring(address, sys::now()) {
            sys::spawn(measure_round_trip(Arc::clone(shared), address, connecting));
        }
        return Err(GreetingError::Silent);
    };
    let connection = connected?;

    let greeting = greet(shared, connection.clone(), purpose);
    shared.limit_greeting(&connection, greeting).await
}

/// Lets an overdue handshake go on, and records its round trip for the next dial.
async fn measure_round_trip(shared: Arc<QuicState>, address: SocketAddr, connecting: Connecting) {
    let round_trip = match timeout(MEASURING_TIME, connecting).await {
        Ok(Ok(connection)) => connection.rtt().min(ROUND_TRIP_MAX),
        // The next dial has to wait for this refusal, to report it.
        Ok(Err(error)) if close::refusal_from_error(&error).is_some() => ROUND_TRIP_MAX,
        Ok(Err(_)) | Err(_) => return,
    };
    shared.lock().round_trips.record(address, round_trip, sys::now());
}

/// Exchanges the hellos on a connection that this peer has dialed.
async fn greet(
    shared: &QuicState,
    connection: Connection,
    purpose: DialPurpose,
) -> Result<(Connection, Hello), GreetingError> {
    let mut own_hello = shared.lock().machine.own_hello().clone();
    if purpose == DialPurpose::ReadClusterId {
        own_hello.cluster_id = None;
    }
    let own_hello = own_hello
        .encode()
        .expect("the bounds of ids and software leave room: model::limits asserts it");

    match exchange_hello(&connection, &own_hello).await {
        Ok(HelloResponse::Welcome(hello)) => Ok((connection, hello)),
        Ok(HelloResponse::Refused { reason, by }) => {
            connection.close(close::GOODBYE, b"refused");
            Err(GreetingError::Refused(DialRefusal {
                reason,
                by_other: true,
                peer: Some(by),
            }))
        }
        Err(ExchangeError::Malformed) => {
            connection.close(close::close_code(RejectReason::Malformed), b"answer");
            Err(GreetingError::Refused(DialRefusal {
                reason: RejectReason::Malformed,
                by_other: false,
                peer: None,
            }))
        }
        // The close reason shows whether the other side rejected the certificate.
        Err(ExchangeError::ConnectionEnded) => Err(connection.closed().await.into()),
    }
}

/// Returns true if `peer` completes a TLS handshake at `address`. No hello follows, so that peer records nothing.
pub(super) async fn can_dial(shared: &QuicState, own_ip: IpAddr, peer: &PeerId, address: SocketAddr) -> bool {
    // NAT and firewalls would take packets from the port of the links for responses, and let them pass.
    let Ok(endpoint) = Endpoint::client(SocketAddr::new(own_ip, 0)) else {
        return false;
    };

    let client = shared.client.load_full();
    let server_name = client.trust.cluster_name.to_str();
    let Ok(connecting) = endpoint.connect_with(client.config.clone(), address, &server_name) else {
        return false;
    };
    let Ok(Ok(connection)) = timeout(shared.handshake_timeout(), connecting).await else {
        return false;
    };

    let is_expected_peer = client.trust.is_connected_to(&connection, peer);
    connection.close(close::GOODBYE, b"");
    is_expected_peer
}

/// Sends the hello and returns the response.
async fn exchange_hello(connection: &Connection, own: &[u8]) -> Result<HelloResponse, ExchangeError> {
    let (mut to, mut from) = connection.open_bi().await.map_err(|_| ExchangeError::ConnectionEnded)?;
    to.write_all(own).await.map_err(|_| ExchangeError::ConnectionEnded)?;
    to.finish().map_err(|_| ExchangeError::ConnectionEnded)?;

    let message = read_message(&mut from).await?;
    HelloResponse::decode(&message).map_err(|_| ExchangeError::Malformed)
}

/// Reads a stream to its end.
async fn read_message(from: &mut RecvStream) -> Result<Vec<u8>, ExchangeError> {
    from.read_to_end(MESSAGE_BYTES_MAX).await.map_err(|error| match error {
        quinn::ReadToEndError::Read(quinn::ReadError::ConnectionLost(_)) => ExchangeError::ConnectionEnded,
        quinn::ReadToEndError::TooLong | quinn::ReadToEndError::Read(_) => ExchangeError::Malformed,
    })
}

/// Accepts connections until the endpoint is closed.
pub(super) async fn accept_connections(shared: Arc<QuicState>) {
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    while let Some(incoming) = shared.endpoint.accept().await {
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            incoming.refuse();
            continue;
        };

        let in_progress = HANDSHAKES_MAX - permits.available_permits();
        if in_progress > HANDSHAKES_UNPROVEN_MAX && incoming.may_retry() {
            // The source address may be forged. A QUIC Retry makes the sender prove its address, and costs this peer
            // one small packet and no memory.
            let _ = incoming.retry();
            continue;
        }

        sys::spawn(serve_incoming(Arc::clone(&shared), incoming, permit));
    }
}

/// Performs the handshake of an incoming connection, and then serves the connection until it ends.
async fn serve_incoming(shared: Arc<QuicState>, incoming: Incoming, handshake_permit: OwnedSemaphorePermit) {
    let remote = canonical(incoming.remote_address());
    let accepted = accept_and_read_hello(&shared, incoming).await;
    drop(handshake_permit);

    match accepted {
        Ok((connection, response_stream, hello)) => {
            respond_and_transfer_messages(&shared, connection, response_stream, hello).await;
        }
        Err(GreetingError::Refused(DialRefusal { reason, by_other, .. })) => {
            shared.update(|core| core.machine.record_refusal(reason, remote, by_other, sys::now()));
        }
        // Invalid packets, or a peer that went away before its hello, leave no trace.
        Err(GreetingError::Silent) => {}
    }
}

/// Accepts a connection and returns it with the stream for the response and the peer's hello. A guest, which presents
/// an invitation instead of a hello, is served here and results in `GreetingError::Silent`.
async fn accept_and_read_hello(
    shared: &QuicState,
    incoming: Incoming,
) -> Result<(Connection, SendStream, Hello), GreetingError> {
    let Ok(connected) = timeout(shared.handshake_timeout().max(ROUND_TRIP_MAX), incoming.accept()?).await else {
        return Err(GreetingError::Silent);
    };
    let connection = connected?;

    if guests::is_guest(&connection) {
        let serving = guests::serve_guest(&connection, |request, from| shared.lock_guests().admit(request, from));
        let _ = timeout(GUEST_LIMIT + slow_line_allowance(connection.rtt()), serving).await;
        return Err(GreetingError::Silent);
    }

    let greeting = read_hello(connection.clone());
    shared.limit_greeting(&connection, greeting).await
}

async fn read_hello(connection: Connection) -> Result<(Connection, SendStream, Hello), GreetingError> {
    // While an invitation is open, TLS lets clients without a certificate come this far.
    if connection.peer_identity().is_none() {
        connection.close(close::close_code(RejectReason::WrongKey), b"certificate");
        return Err(GreetingError::Silent);
    }

    let (response_stream, mut from) = connection.accept_bi().await?;
    let message = read_message(&mut from).await;
    let hello = message.and_then(|message| Hello::decode(&message).map_err(|_| ExchangeError::Malformed));
    match hello {
        Ok(hello) => Ok((connection, response_stream, hello)),
        Err(ExchangeError::ConnectionEnded) => Err(connection.closed().await.into()),
        Err(ExchangeError::Malformed) => {
            connection.close(close::close_code(RejectReason::Malformed), b"hello");
            Err(GreetingError::Refused(DialRefusal {
                reason: RejectReason::Malformed,
                by_other: false,
                peer: None,
            }))
        }
    }
}

/// Responds to a hello, and transfers messages if the connection is accepted.
async fn respond_and_transfer_messages(
    shared: &Arc<QuicState>,
    connection: Connection,
    mut response_stream: SendStream,
    hello: Hello,
) {
    let token = shared.update(|core| core.machine.new_token());
    let peer_connection = shared.register(token, &connection);
    let is_named = shared.certificate_matches(&connection, &hello);
    let remote = canonical(connection.remote_address());
    let newcomer = NewConnection {
        token,
        side: ConnectionSide::Accepted,
        remote,
        hello,
        is_named,
    };

    match shared.request_verdict(newcomer).await {
        Some(ConnectionVerdict::Accept) => {
            let welcome = HelloResponse::Welcome(shared.lock().machine.own_hello().clone());
            // If this fails, the connection has ended, which the transfer detects first.
            let _ = send_hello_response(&mut response_stream, &welcome).await;
            transfer::transfer_messages(shared, token, &peer_connection).await;
        }
        Some(ConnectionVerdict::Reject(reason)) => {
            let by = shared.lock().machine.own_hello().id.clone();
            // The rejected peer closes the connection once it has read the reason.
            let rejection = async {
                let response = HelloResponse::Refused { reason, by };
                if send_hello_response(&mut response_stream, &response).await.is_ok() {
                    connection.closed().await;
                }
            };
            let _ = timeout(REFUSAL_LIMIT + slow_line_allowance(connection.rtt()), rejection).await;
            connection.close(close::close_code(reason), reason.name().as_bytes());
        }
        None => connection.close(close::GOODBYE, b""),
    }
    shared.unregister(token);
}

async fn send_hello_response(to: &mut SendStream, response: &HelloResponse) -> Result<(), quinn::WriteError> {
    let message = response
        .encode()
        .expect("the bounds of ids and software leave room: model::limits asserts it");
    to.write_all(&message).await?;
    // This cannot fail, because the stream was not finished before.
    let _ = to.finish();
    Ok(())
}

/// Converts IPv4 addresses from the IPv6 form, which a socket for both families reports.
pub(super) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
