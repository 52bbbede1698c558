//! The model of TCP has to behave like the kernel, so each story runs with both.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::pin::pin;

use evenkeel::sys::simulation::SimulatedTcp;
use evenkeel::sys::{StreamAcceptor, StreamListener, StreamSocket};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::*;
use crate::pattern::Pattern;
use crate::wait::{WAIT_TIMEOUT, wait_until_async};

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2)), 80);

/// Runs a story while packets move.
async fn with_moving_packets(sockets: &Sockets, story: impl Future<Output = ()>) {
    let moving = async {
        for ms in 0.. {
            sockets.advance(Duration::from_millis(ms));
            yield_now().await;
        }
    };
    tokio::select! {
        ended = timeout(WAIT_TIMEOUT, story) => ended.expect("the story ends"),
        () = moving => {}
    }
}

/// Returns the client and the server of a connection in memory.
async fn connect_in_memory(sockets: &Sockets) -> (StreamSocket, StreamSocket) {
    let acceptor = StreamAcceptor::Memory(sockets.on(SERVER.ip()).listen(SERVER));
    let client = sockets.on(CLIENT).connect(SERVER).await.unwrap();
    (StreamSocket::Memory(client), acceptor.accept().await.unwrap().0)
}

async fn with_kernel_and_model(story: impl AsyncFn(StreamSocket, StreamSocket)) {
    let listener = StreamListener::open((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (server, _) = listener.into_acceptor().unwrap().accept().await.unwrap();
    story(StreamSocket::Kernel(client), server).await;

    let sockets = Sockets::new(Rng::from_seed(1));
    with_moving_packets(&sockets, async {
        let (client, server) = connect_in_memory(&sockets).await;
        story(client, server).await;
    })
    .await;
}

async fn read_all(socket: &mut StreamSocket) -> Result<Vec<u8>, ErrorKind> {
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).await.map_err(|error| error.kind())?;
    Ok(bytes)
}

#[tokio::test]
async fn a_half_closed_connection_carries_more_than_its_buffers_hold() {
    with_kernel_and_model(async |mut client, mut server| {
        client.shutdown().await.unwrap();
        assert_eq!(read_all(&mut server).await, Ok(Vec::new()));
        // A read can find the end before the runtime has got its event.
        wait_until_async("the end", || server.known_readiness().unwrap().is_read_closed()).await;
        assert!(!server.known_readiness().unwrap().is_write_closed());

        let body = Pattern::shared().body(5 * connection::BUFFER_BYTES);
        let sending = async {
            server.write_all(&body).await.unwrap();
            drop(server);
        };
        let (received, ()) = tokio::join!(read_all(&mut client), sending);
        assert!(received == Ok(body));
    })
    .await;
}

#[tokio::test]
async fn a_reset_is_reported_once_and_after_the_bytes_that_came_before() {
    with_kernel_and_model(async |mut client, mut server| {
        server.write_all(b"a").await.unwrap();
        server.abort_on_close();
        drop(server);

        wait_until_async("the reset", || client.known_readiness().unwrap().is_write_closed()).await;
        assert_eq!(client.read_u8().await.unwrap(), b'a');
        assert_eq!(read_all(&mut client).await, Err(ErrorKind::ConnectionReset));
        assert_eq!(read_all(&mut client).await, Ok(Vec::new()));
        assert_eq!(client.write(b"c").await.unwrap_err().kind(), ErrorKind::BrokenPipe);
    })
    .await;
}

#[tokio::test]
async fn closing_with_unread_bytes_resets_the_connection() {
    with_kernel_and_model(async |mut client, mut server| {
        client.write_all(b"ab").await.unwrap();
        server.read_u8().await.unwrap();
        drop(server);
        assert_eq!(read_all(&mut client).await, Err(ErrorKind::ConnectionReset));
    })
    .await;
}

#[tokio::test]
async fn a_machine_that_lost_power_resets_its_old_connections_and_refuses_new_ones() {
    let sockets = Sockets::new(Rng::from_seed(1));
    with_moving_packets(&sockets, async {
        let (mut client, server) = connect_in_memory(&sockets).await;
        sockets.cut_power(SERVER.ip());
        drop(server);
        client.write_all(b"a").await.unwrap();

        let mut reading = pin!(read_all(&mut client));
        assert!(timeout(Duration::from_millis(20), &mut reading).await.is_err());
        sockets.restore_power(SERVER.ip());
        assert_eq!(reading.await, Err(ErrorKind::ConnectionReset));

        let refusal = sockets.on(CLIENT).connect(SERVER).await.unwrap_err();
        assert_eq!(refusal.kind(), ErrorKind::ConnectionRefused);
    })
    .await;
}
