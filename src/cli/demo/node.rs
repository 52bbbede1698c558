//! Sample node: a web server that responds with its name and a request counter, and that can be stopped.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::sys;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};

/// Pause after an error while accepting a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A sample node: a web server on loopback. Dropping it closes its socket and its connections.
pub(super) struct SampleNode {
    name: &'static str,
    address: SocketAddr,
    /// Number of requests since the first start of the node, without health checks.
    requests: Arc<AtomicU64>,
    serving: Option<ServerTask>,
}

/// Task of a running server, which is aborted on drop.
struct ServerTask(JoinHandle<()>);

impl Drop for ServerTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl SampleNode {
    /// Starts a sample node on a free port, which it keeps for later starts.
    pub(super) async fn start_new(name: &'static str) -> io::Result<Self> {
        let mut node = Self {
            name,
            address: (Ipv4Addr::LOCALHOST, 0).into(),
            requests: Arc::default(),
            serving: None,
        };
        node.start().await?;
        Ok(node)
    }

    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn is_running(&self) -> bool {
        self.serving.is_some()
    }

    /// Binds the socket and starts to serve requests.
    pub(super) async fn start(&mut self) -> io::Result<()> {
        let listener = TcpListener::bind(self.address).await?;
        self.address = listener.local_addr()?;
        self.serving = Some(ServerTask(sys::spawn(serve(
            listener,
            self.name,
            Arc::clone(&self.requests),
        ))));
        Ok(())
    }

    /// Closes the socket and all connections, and waits until this is done.
    pub(super) async fn stop(&mut self) {
        if let Some(mut serving) = self.serving.take() {
            serving.0.abort();
            // The result is always that the task was aborted.
            let _ = (&mut serving.0).await;
        }
    }
}

async fn serve(listener: TcpListener, name: &'static str, requests: Arc<AtomicU64>) {
    // Dropping this future also closes all connections.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((stream, _)) = accepted else {
                    // There are not enough file descriptors, so an immediate retry would fail again.
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                let requests = Arc::clone(&requests);
                let answer = service_fn(move |request| std::future::ready(respond(&request, name, &requests)));
                connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

fn respond(request: &Request<Incoming>, name: &str, requests: &AtomicU64) -> Result<Response<Full<Bytes>>, Infallible> {
    let text = if request.uri().path() == "/health" {
        "ok\n".to_owned()
    } else {
        format!(
            "{name} served its request {}\n",
            requests.fetch_add(1, Ordering::Relaxed) + 1
        )
    };
    Ok(Response::new(Full::new(Bytes::from(text))))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    use super::*;

    async fn send_request(stream: &mut TcpStream) -> String {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        let mut response = vec![0; 1_024];
        let length = stream.read(&mut response).await.unwrap();
        String::from_utf8_lossy(&response[..length]).into_owned()
    }

    #[tokio::test]
    async fn a_stopped_node_closes_its_sockets_and_restarts_at_the_same_address() {
        let mut node = SampleNode::start_new("web-1").await.unwrap();
        let address = node.address();
        let mut connection = TcpStream::connect(address).await.unwrap();
        assert!(
            send_request(&mut connection)
                .await
                .ends_with("web-1 served its request 1\n")
        );

        node.stop().await;
        assert!(!node.is_running());
        assert!(
            matches!(connection.read(&mut [0; 16]).await, Ok(0) | Err(_)),
            "the node has closed its connections"
        );
        // A process that another test starts has the listening socket for a moment, too.
        let end = async { while TcpStream::connect(address).await.is_ok() {} };
        timeout(Duration::from_secs(10), end)
            .await
            .expect("the node has closed its listening socket");

        node.start().await.unwrap();
        assert_eq!(node.address(), address);
        assert!(
            send_request(&mut TcpStream::connect(address).await.unwrap())
                .await
                .ends_with("web-1 served its request 2\n")
        );
    }
}
