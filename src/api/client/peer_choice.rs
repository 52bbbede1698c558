//! Connects to one of the peers behind a host name. A command stays with a peer for as long as that peer works.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evenkeel_core::http_client::BoxedStream;
use evenkeel_core::model::{Host, NodeAddress};
use evenkeel_core::sys;
use evenkeel_core::tls::{ClientHandshakeError, server_name};
use evenkeel_proxy::REVISION_FIELD;
use hyper::HeaderMap;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::transport::ApiRequestError;

/// Time without a connection after which the next address is tried too. It includes the TLS handshake, because the
/// kernel still accepts connections for a peer that hangs.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(500);

/// The results of a command's earlier requests, which guide its next one.
#[derive(Debug, Default)]
pub(super) struct PeerChoice(Mutex<EarlierAttempts>);

#[derive(Debug, Default)]
struct EarlierAttempts {
    last_address: Option<SocketAddr>,
    has_last_failed: bool,
    site_revision: Option<u64>,
}

impl PeerChoice {
    /// Returns the highest revision that a peer has named; `None`: the address is not known to be that of a site.
    pub(super) fn site_revision(&self) -> Option<u64> {
        sys::lock(&self.0).site_revision
    }

    pub(super) fn record_response(&self, headers: &HeaderMap) {
        let revision = headers
            .get(REVISION_FIELD)
            .and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        let mut earlier = sys::lock(&self.0);
        earlier.site_revision = earlier.site_revision.max(revision);
    }

    /// Makes the next connection try all other addresses before the latest one.
    pub(super) fn prefer_another(&self) {
        sys::lock(&self.0).has_last_failed = true;
    }

    /// Connects to the first address of a host that completes its handshake.
    pub(super) async fn connect(
        &self,
        address: &NodeAddress,
        tls: Option<&Arc<ClientConfig>>,
    ) -> Result<BoxedStream, ApiRequestError> {
        let mut addresses = resolve(address).await.map_err(ApiRequestError::Connect)?;
        self.put_in_order(&mut addresses);
        let (connected, stream) = connect_to_first(addresses, &address.host, tls).await?;

        let mut earlier = sys::lock(&self.0);
        earlier.last_address = Some(connected);
        earlier.has_last_failed = false;
        Ok(stream)
    }

    fn put_in_order(&self, addresses: &mut [SocketAddr]) {
        let earlier = sys::lock(&self.0);
        if let Some(last) = addresses
            .iter()
            .position(|address| Some(*address) == earlier.last_address)
        {
            let first = if earlier.has_last_failed { last + 1 } else { last };
            addresses.rotate_left(first);
        }
    }
}

/// Asks the resolver of the system, so that a name means the same as in a browser on this machine.
async fn resolve(address: &NodeAddress) -> io::Result<Vec<SocketAddr>> {
    let port = address.port;
    let name = match &address.host {
        Host::Ip(ip) => return Ok(vec![SocketAddr::new(*ip, port)]),
        Host::Name(name) => name.to_string(),
    };
    let found = sys::spawn_blocking(move || (name, port).to_socket_addrs()).await??;
    Ok(found.collect())
}

async fn connect_to_first(
    addresses: Vec<SocketAddr>,
    host: &Host,
    tls: Option<&Arc<ClientConfig>>,
) -> Result<(SocketAddr, BoxedStream), ApiRequestError> {
    let mut failure = ApiRequestError::Connect(io::Error::other("the host name has no IP address"));
    let mut untried = addresses.into_iter();
    let mut connecting = JoinSet::new();

    loop {
        if let Some(address) = untried.next() {
            connecting.spawn(connect_to_one(address, host.clone(), tls.cloned()));
        }

        match timeout(NEXT_ADDRESS_AFTER, connecting.join_next()).await {
            Ok(None) => return Err(failure),
            Ok(Some(Ok(Ok(connection)))) => return Ok(connection),
            // A wrong certificate tells the user more than a peer that is down.
            Ok(Some(Ok(Err(error)))) if !matches!(failure, ApiRequestError::Tls(_)) => failure = error,
            // Slow attempts go on while the next address is tried.
            _ => {}
        }
    }
}

async fn connect_to_one(
    address: SocketAddr,
    host: Host,
    tls: Option<Arc<ClientConfig>>,
) -> Result<(SocketAddr, BoxedStream), ApiRequestError> {
    let tcp = TcpStream::connect(address).await.map_err(ApiRequestError::Connect)?;
    let stream: BoxedStream = match tls {
        None => Box::new(tcp),
        Some(tls) => begin_tls(Box::new(tcp), &host, tls).await?,
    };
    Ok((address, stream))
}

async fn begin_tls(stream: BoxedStream, host: &Host, tls: Arc<ClientConfig>) -> Result<BoxedStream, ApiRequestError> {
    let name = server_name(host).map_err(|error| ApiRequestError::Connect(io::Error::other(error)))?;
    let stream = TlsConnector::from(tls).connect(name.clone(), stream).await;
    let stream = stream.map_err(|error| ApiRequestError::Tls(ClientHandshakeError::new(error, name)))?;
    Ok(Box::new(stream))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[test]
    fn a_command_stays_with_its_peer_until_that_fails() {
        let address = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let choice = PeerChoice::default();
        let order = || {
            let mut addresses = [1, 2, 3].map(address);
            choice.put_in_order(&mut addresses);
            addresses.map(|address| address.port())
        };

        assert_eq!(order(), [1, 2, 3]);
        sys::lock(&choice.0).last_address = Some(address(2));
        assert_eq!(order(), [2, 3, 1]);
        choice.prefer_another();
        assert_eq!(order(), [3, 1, 2]);
    }

    #[tokio::test]
    async fn addresses_that_refuse_or_drop_connections_are_passed_over() {
        let bind = || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
            socket
        };
        let refusing = bind();
        // The kernel drops the packets for a listener whose backlog is full.
        let dropping = bind().listen(0).unwrap();
        let _waiting = TcpStream::connect(dropping.local_addr().unwrap()).await.unwrap();
        let working = TcpListener::bind("127.0.0.1:0").await.unwrap();

        let addresses = [dropping.local_addr(), refusing.local_addr(), working.local_addr()].map(Result::unwrap);
        let host = Host::Ip(addresses[2].ip());
        let (connected, _) = connect_to_first(addresses.to_vec(), &host, None).await.unwrap();
        assert_eq!(connected, addresses[2]);
    }
}
