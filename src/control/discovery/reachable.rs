//! Finds out at which of its addresses this peer reaches a container. The peer may be on only one of the container's
//! networks, and on none with a rootless engine.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use evenkeel_core::model::NodeAddress;
use evenkeel_core::sys::{self, spawn_blocking};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// Time for a connection to a container on the same machine.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time within which the proxy of a published port closes a connection that the container has refused.
const CLOSED_WITHIN: Duration = Duration::from_millis(250);
/// Pause between the attempts while a container responds nowhere.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The id of a container, and its addresses with the best first.
type Candidates = (String, Vec<SocketAddr>);

/// The addresses that this peer has chosen, and the searches for them.
pub(super) struct AddressChooser {
    /// The addresses that were in use before this process. They stay in use during a search.
    saved: Vec<NodeAddress>,
    /// The choices that were requested for the last listing, and for the next one.
    last: HashMap<Candidates, (SocketAddr, AbortHandle)>,
    next: HashMap<Candidates, (SocketAddr, AbortHandle)>,
    searches: JoinSet<(Candidates, SocketAddr)>,
}

impl AddressChooser {
    pub(super) fn new(saved: Vec<NodeAddress>) -> Self {
        Self {
            saved,
            last: HashMap::new(),
            next: HashMap::new(),
            searches: JoinSet::new(),
        }
    }

    /// Returns the address at which a container has responded, or the most likely one during the search.
    pub(super) fn choose(&mut self, id: &str, addresses: Vec<SocketAddr>) -> Option<SocketAddr> {
        let [first, _, ..] = addresses[..] else {
            return addresses.first().copied();
        };
        let candidates = (id.to_owned(), addresses);
        let (address, search) = self.last.remove(&candidates).unwrap_or_else(|| {
            let saved = candidates
                .1
                .iter()
                .copied()
                .find(|address| self.saved.contains(&(*address).into()));
            (saved.unwrap_or(first), self.searches.spawn(search(candidates.clone())))
        });
        self.next.insert(candidates, (address, search));
        Some(address)
    }

    /// Forgets the containers for which no address was chosen since the last call.
    pub(super) fn forget_unused(&mut self) {
        for (_, search) in self.last.values() {
            search.abort();
        }
        self.last = std::mem::take(&mut self.next);
    }

    /// Waits until a container has responded at another address than the chosen one. The future is cancel safe.
    pub(super) async fn wait_for_change(&mut self) {
        while let Some(result) = self.searches.join_next().await {
            if let Ok((candidates, found)) = result
                && let Some((address, _)) = self.last.get_mut(&candidates)
                && std::mem::replace(address, found) != found
            {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}

/// Waits until a container responds, and returns the best address at which it does.
async fn search(candidates: Candidates) -> (Candidates, SocketAddr) {
    let (_, addresses) = &candidates;
    loop {
        let mut best = None;
        // The best comes last, so that it also wins if the app starts meanwhile.
        for &address in addresses.iter().rev() {
            if responds(address).await {
                best = Some(address);
            }
        }

        if let Some(best) = best
            && (best == addresses[0] || is_other_process(best).await)
        {
            return (candidates, best);
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns true if this peer does not listen at an address itself. For a peer in a container, the number of a
/// published port may lead to its own listener or API.
async fn is_other_process(address: SocketAddr) -> bool {
    spawn_blocking(move || !sys::is_own_listener(address))
        .await
        .unwrap_or(false)
}

/// Returns true if a connection is accepted, and is not closed at once. [`sys::test_port`] cannot tell a container from
/// the proxy of its published port. The search ends with the first response, so a server sees few such connections.
async fn responds(address: SocketAddr) -> bool {
    let Ok(Ok(mut stream)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await else {
        return false;
    };
    !matches!(timeout(CLOSED_WITHIN, stream.read_u8()).await, Ok(Err(_)))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Returns a port that refuses connections until the socket listens.
    fn reserve_port() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn a_proxy_that_closes_the_connection_is_no_response() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert!(!tokio::join!(responds(address), async { drop(listener.accept().await) }).0);
        assert!(responds(address).await);
    }

    #[tokio::test]
    async fn a_saved_address_stays_until_the_container_responds_and_the_peer_itself_never_counts() {
        let [(app, inner), (_other, saved), (own, published)] = [(); 3].map(|()| reserve_port());
        let (_own, addresses) = (own.listen(8).unwrap(), vec![inner, saved, published]);
        let mut chooser = AddressChooser::new(vec![saved.into()]);
        assert_eq!(chooser.choose("a", addresses.clone()), Some(saved));
        chooser.forget_unused();
        assert!(timeout(CLOSED_WITHIN * 3, chooser.wait_for_change()).await.is_err());
        let _app = app.listen(8).unwrap();
        chooser.wait_for_change().await;
        assert_eq!(chooser.choose("a", addresses), Some(inner));
    }
}
