//! A server for HTTP/1.1 and HTTP/2 that fails on command, as a process does, but on the runtime of the test.

use std::net::{Shutdown, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use axum::Router;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::ports;

/// A server that can freeze, die, or end its connections gracefully. It dies when dropped.
#[derive(Debug)]
pub struct FaultyServer {
    address: SocketAddr,
    fault: watch::Sender<Option<ConnectionFault>>,
    acceptor: JoinSet<()>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ConnectionFault {
    Freeze,
    StopAccepting,
    GoAway,
    Close,
    Reset,
}

/// Stops listening when dropped, even if a starting child process has a copy of the socket.
struct ClosingListener(TcpListener);

impl Drop for ClosingListener {
    fn drop(&mut self) {
        let _ = SockRef::from(&self.0).shutdown(Shutdown::Both);
    }
}

impl FaultyServer {
    /// Serves `app` on loopback, at a port that no other test gets after the server has died.
    pub async fn start(app: Router) -> Self {
        Self::start_at(ports::free(), app).await
    }

    /// Serves `app` at this address.
    pub async fn start_at(address: SocketAddr, app: Router) -> Self {
        let listener = ClosingListener(TcpListener::bind(address).await.expect("the address is free"));
        let (fault, faults) = watch::channel(None);

        let mut acceptor = JoinSet::new();
        acceptor.spawn(async move {
            while let Ok((stream, _)) = listener.0.accept().await {
                let mut faults = faults.clone();
                if *faults.borrow() == Some(ConnectionFault::StopAccepting) {
                    // Further connections stay in the queue of the port.
                    std::future::pending::<()>().await;
                }
                // GOAWAY is only for the connections that were open at its time.
                if *faults.borrow() == Some(ConnectionFault::GoAway) {
                    faults.mark_unchanged();
                }
                tokio::spawn(serve_connection(stream, app.clone(), faults));
            }
        });
        Self {
            address,
            fault,
            acceptor,
        }
    }

    /// Returns the address of the server.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops reading and writing, as after SIGSTOP. Connections are still accepted, so a TCP check passes.
    pub fn freeze(&self) {
        self.fault.send_replace(Some(ConnectionFault::Freeze));
    }

    /// Serves only the connections that it has, but keeps its port open, as at a limit of connections.
    pub fn stop_accepting(&self) {
        self.fault.send_replace(Some(ConnectionFault::StopAccepting));
    }

    /// Sends GOAWAY on all connections. Active requests finish, and new connections are served.
    pub fn go_away(&self) {
        self.fault.send_replace(Some(ConnectionFault::GoAway));
    }

    /// Closes the port and all connections, as after SIGKILL.
    pub async fn kill(&mut self) {
        self.acceptor.shutdown().await;
        self.fault.send_replace(Some(ConnectionFault::Close));
    }

    /// Closes the port, and resets all connections.
    pub async fn reset(&mut self) {
        self.acceptor.shutdown().await;
        self.fault.send_replace(Some(ConnectionFault::Reset));
    }
}

async fn serve_connection(stream: TcpStream, app: Router, mut faults: watch::Receiver<Option<ConnectionFault>>) {
    // A health check may have closed the connection already.
    let _ = stream.set_nodelay(true);
    let socket = SockRef::from(&stream).try_clone().expect("a free file descriptor");
    let server = auto::Builder::new(TokioExecutor::new());
    let mut connection = pin!(server.serve_connection(TokioIo::new(stream), TowerToHyperService::new(app)));

    let mut is_frozen = false;
    loop {
        let has_ended = tokio::select! {
            biased;
            changed = faults.changed() => changed.is_err(),
            _ = connection.as_mut(), if !is_frozen => true,
        };
        if has_ended {
            return;
        }

        let fault = *faults.borrow_and_update();
        match fault {
            None | Some(ConnectionFault::StopAccepting) => {}
            Some(ConnectionFault::Freeze) => is_frozen = true,
            Some(ConnectionFault::GoAway) => connection.as_mut().graceful_shutdown(),
            Some(ConnectionFault::Close) => return,
            Some(ConnectionFault::Reset) => {
                socket.set_linger(Some(Duration::ZERO)).expect("the socket is open");
                return;
            }
        }
    }
}
