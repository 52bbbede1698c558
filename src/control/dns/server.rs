//! The DNS server of a peer, on a thread of its own: neither clients of the proxy nor the cluster wait for it.

use std::future::pending;
use std::hash::RandomState;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use evenkeel_core::geo::GeoCell;
use evenkeel_core::model::bounds::DNS_CONNECTIONS_MAX;
use evenkeel_core::sys::{self, Rng};
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::counters::DnsCounters;
use super::directory::Directory;
use super::handle::DnsHandle;
use super::peers::SilenceDetector;
use super::responder::{ReceivedQuery, Responder};
use super::response::DnsTransport;
use super::sockets::DnsSockets;
use super::updater::{DirectoryUpdater, DnsSources};

/// Interval at which the server looks for changes of nodes and peers.
pub(super) const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// Number of buffers that the kernel fills at once. It may put several messages of one sender into the same buffer.
const BUFFERS: usize = 8;
const BUFFER_BYTES: usize = 64 * 1024;
/// Maximum length of a query over TCP. Ordinary ones have less than 100 bytes.
const TCP_QUERY_BYTES_MAX: usize = 4 * 1024;
/// Time that a TCP client has for each query, and to accept its response. Clients keep idle connections for a few
/// seconds (RFC 7766 section 6.2.3).
const TCP_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after an error of a socket. An immediate retry would probably fail again.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// The DNS server of a peer. Each clone can run after another one has failed.
#[derive(Clone, Debug)]
pub struct DnsServer {
    sockets: Arc<DnsSockets>,
    sources: DnsSources,
    directory: Arc<ArcSwap<Directory>>,
    geo: GeoCell,
    counters: Arc<DnsCounters>,
}

impl DnsServer {
    /// Creates a server for these sockets.
    pub fn new(sockets: DnsSockets, sources: DnsSources, geo: GeoCell) -> Self {
        let directory = sources.build_directory(&mut SilenceDetector::default(), sys::now());
        let directory = Arc::new(ArcSwap::from_pointee(directory));
        Self {
            sockets: Arc::new(sockets),
            sources,
            directory,
            geo,
            counters: Arc::default(),
        }
    }

    /// Returns the sockets of the server.
    pub fn sockets(&self) -> Arc<DnsSockets> {
        Arc::clone(&self.sockets)
    }

    /// Returns the handle to the server.
    pub fn handle(&self) -> DnsHandle {
        DnsHandle {
            addresses: self.sockets.addresses().collect(),
            directory: Arc::clone(&self.directory),
            geo: self.geo.clone(),
            counters: Arc::clone(&self.counters),
        }
    }

    /// Answers queries on a dedicated thread until a part of the server fails. Dropping the future stops the server.
    pub async fn run(self) {
        // Dropping this future drops `stop_on_drop`, which completes `stopped`.
        let (stop_on_drop, stopped) = oneshot::channel::<()>();
        let (failure_sender, failure) = oneshot::channel();
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let started = runtime.and_then(|runtime| {
            sys::spawn_thread("dns", move || {
                let error = runtime.block_on(self.serve_until(stopped));
                let _ = failure_sender.send(error);
            })
        });

        let error = match started {
            Ok(_) => failure.await.ok().flatten(),
            Err(error) => Some(error),
        };
        if let Some(error) = error {
            tracing::error!(%error, "The DNS server failed");
        }
        drop(stop_on_drop);
    }

    /// Answers queries until `stopped` completes. Returns the error if the server fails before that.
    async fn serve_until(self, stopped: oneshot::Receiver<()>) -> Option<io::Error> {
        tokio::select! {
            _ = stopped => None,
            error = self.serve() => Some(error),
        }
    }

    /// Answers queries on all sockets. Returns the error that ended a part of the server.
    async fn serve(self) -> io::Error {
        let tls = self.sources.context.tls.clone();
        let mut updater = DirectoryUpdater::new(self.sources, sys::now());
        // Nodes and peers may have changed since the server was created.
        update_directory(&mut updater, &self.directory);

        let responder = Responder::new(
            Arc::clone(&self.directory),
            self.geo.clone(),
            tls,
            Arc::clone(&self.counters),
            RandomState::new(),
            sys::now(),
        );
        let responder = Arc::new(responder);
        let connection_slots = Arc::new(Semaphore::new(DNS_CONNECTIONS_MAX));

        let mut tasks = JoinSet::new();
        for bound in &self.sockets.0 {
            let (udp, tcp) = match (bound.udp.try_clone(), bound.tcp.try_clone()) {
                (Ok(udp), Ok(tcp)) => (udp, tcp),
                (Err(error), _) | (_, Err(error)) => return error,
            };
            tasks.spawn(serve_udp(udp, Arc::clone(&responder)));
            tasks.spawn(serve_tcp(tcp, Arc::clone(&responder), Arc::clone(&connection_slots)));
        }

        let mut ticks = interval(UPDATE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => update_directory(&mut updater, &self.directory),
                Some(ended) = tasks.join_next() => match ended {
                    Ok(error) => return error,
                    Err(error) => return io::Error::other(error),
                },
            }
        }
    }
}

/// Replaces the directory if its sources have changed.
fn update_directory(updater: &mut DirectoryUpdater, directory: &ArcSwap<Directory>) {
    let current = directory.load_full();
    if let Some(rebuilt) = updater.rebuild_if_changed(&current, sys::now()) {
        directory.store(Arc::new(rebuilt));
    }
}

/// Answers queries over UDP. Each response leaves from the address to which its query was sent, also on a machine with
/// several.
async fn serve_udp(socket: std::net::UdpSocket, responder: Arc<Responder>) -> io::Error {
    let opened = UdpSocketState::new((&socket).into()).and_then(|state| Ok((state, UdpSocket::from_std(socket)?)));
    let (state, socket) = match opened {
        Ok(opened) => opened,
        Err(error) => return error,
    };

    let mut rng = Rng::new();
    let mut response = Vec::new();
    let mut buffers = vec![vec![0; BUFFER_BYTES]; BUFFERS];
    let mut metadata = [RecvMeta::default(); BUFFERS];
    loop {
        let mut slices: Vec<IoSliceMut<'_>> = buffers.iter_mut().map(|buffer| IoSliceMut::new(buffer)).collect();
        let receive = || state.recv((&socket).into(), &mut slices, &mut metadata);
        let count = match socket.async_io(Interest::READABLE, receive).await {
            Ok(count) => count,
            Err(error) => {
                tracing::debug!(%error, "Cannot receive DNS queries");
                sleep(ERROR_PAUSE).await;
                continue;
            }
        };

        let now = sys::now();
        for (received, buffer) in metadata.iter().zip(&buffers).take(count) {
            for message in split_datagrams(received, buffer) {
                let has_response = responder.respond(message, now, &mut rng, &mut response);
                if has_response {
                    send_udp_response(&state, &socket, received, &response);
                }
            }
        }
    }
}

/// Returns the queries in a receive buffer. The kernel may put several datagrams of one sender into a buffer, each
/// `stride` bytes long.
fn split_datagrams<'b>(received: &RecvMeta, buffer: &'b [u8]) -> impl Iterator<Item = ReceivedQuery<'b>> {
    let from = received.addr.ip().to_canonical();
    let datagrams = buffer[..received.len].chunks(received.stride.max(1));
    datagrams.map(move |bytes| ReceivedQuery {
        bytes,
        from,
        transport: DnsTransport::Udp,
    })
}

fn send_udp_response(state: &UdpSocketState, socket: &UdpSocket, received: &RecvMeta, response: &[u8]) {
    let transmit = Transmit {
        destination: received.addr,
        ecn: None,
        contents: response,
        segment_size: None,
        src_ip: received.dst_ip,
    };
    // If the response is lost, the resolver asks again.
    let _ = state.try_send(socket.into(), &transmit);
}

/// Accepts TCP connections and answers their queries. `connection_slots` limits the connections of all clients.
async fn serve_tcp(
    listener: std::net::TcpListener,
    responder: Arc<Responder>,
    connection_slots: Arc<Semaphore>,
) -> io::Error {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return error,
    };

    loop {
        let Ok(slot) = Arc::clone(&connection_slots).acquire_owned().await else {
            // Only a closed semaphore fails, and nothing closes this semaphore.
            return pending().await;
        };

        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "Cannot accept a TCP connection for DNS");
                sleep(ERROR_PAUSE).await;
                continue;
            }
        };

        let Some(client_permit) = responder.limits.admit_connection(from.ip()) else {
            continue;
        };
        let responder = Arc::clone(&responder);
        tokio::spawn(async move {
            let _held_until_closed = (slot, client_permit);
            // An error only means that the client has closed the connection, was too slow, or sent no query.
            let _ = serve_connection(stream, from, &responder).await;
        });
    }
}

/// Answers the queries of a TCP connection, each of which follows its length (RFC 1035 section 4.2.2).
async fn serve_connection(mut stream: TcpStream, from: SocketAddr, responder: &Responder) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut rng = Rng::new();
    let mut query = Vec::new();
    let mut response = Vec::new();
    let mut framed = Vec::new();

    loop {
        timeout(TCP_TIMEOUT, read_tcp_query(&mut stream, &mut query)).await??;

        let message = ReceivedQuery {
            bytes: &query,
            from: from.ip().to_canonical(),
            transport: DnsTransport::Tcp,
        };
        let has_response = responder.respond(message, sys::now(), &mut rng, &mut response);
        if !has_response {
            return Ok(());
        }

        framed.clear();
        framed.extend(u16::try_from(response.len()).map_err(io::Error::other)?.to_be_bytes());
        framed.extend_from_slice(&response);
        timeout(TCP_TIMEOUT, stream.write_all(&framed)).await??;
    }
}

/// Reads the length of the next query, and then replaces `query` with that many bytes.
async fn read_tcp_query(stream: &mut TcpStream, query: &mut Vec<u8>) -> io::Result<()> {
    let length = usize::from(stream.read_u16().await?);
    if length > TCP_QUERY_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }

    query.resize(length, 0);
    stream.read_exact(query).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use hickory_proto::op::Message;
    use hickory_proto::rr::RecordType;
    use tokio::sync::watch;

    use super::super::samples::{ip, listed, peer_context, query_bytes, region, settings};
    use super::*;

    /// Returns a server on a free port, which names its own address.
    fn server(listen: &str) -> DnsServer {
        let mut settings = settings(vec![listed("edge.example", None)]);
        settings.public_addresses = vec![ip("192.0.2.1")];
        let sources = DnsSources {
            settings: watch::channel(Arc::new(settings)).1,
            context: peer_context(region("ap")),
            distances: watch::channel(Arc::default()).1,
        };
        DnsServer::new(
            DnsSockets::bind(&[listen.parse().unwrap()]).unwrap(),
            sources,
            GeoCell::default(),
        )
    }

    async fn ask_udp(server: SocketAddr) -> (Message, IpAddr) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket
            .send_to(&query_bytes("edge.example", RecordType::A), server)
            .await
            .unwrap();
        let mut response = [0; 512];
        let (length, from) = timeout(TCP_TIMEOUT, socket.recv_from(&mut response))
            .await
            .unwrap()
            .unwrap();
        (Message::from_vec(&response[..length]).unwrap(), from.ip())
    }

    #[tokio::test]
    async fn queries_are_answered_over_udp_and_tcp_until_the_server_is_dropped() {
        let server = server("0.0.0.0:0");
        let address = server.handle().addresses[0];
        let running = tokio::spawn(server.run());
        // A query to the second address of a machine is answered from there.
        let second = SocketAddr::new(ip("127.0.0.2"), address.port());
        let (response, from) = ask_udp(second).await;
        assert_eq!((response.answers.len(), from), (1, second.ip()));

        let query = query_bytes("edge.example", RecordType::A);
        let mut stream = TcpStream::connect(SocketAddr::new(ip("127.0.0.1"), address.port()))
            .await
            .unwrap();
        for _ in 0..2 {
            stream.write_u16(u16::try_from(query.len()).unwrap()).await.unwrap();
            stream.write_all(&query).await.unwrap();
            let mut response = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut response).await.unwrap();
            assert_eq!(Message::from_vec(&response).unwrap().answers.len(), 1);
        }
        stream.write_u16(u16::MAX).await.unwrap();
        assert!(
            stream.read_u16().await.is_err(),
            "a query that is too long closes the connection"
        );
        running.abort();
        assert!(running.await.unwrap_err().is_cancelled());
    }
}
