//! Connections to the API: many ones, slow ones, and those during a shutdown.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Sends one request on a new connection and returns the response.
async fn exchange(address: std::net::SocketAddr, head: &str) -> std::io::Result<String> {
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    stream.write_all(head.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

#[tokio::test]
async fn the_api_responds_again_after_it_was_killed_but_not_after_a_stop() {
    const READY: &str = "GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let settings = crate::api::ApiSettings::of_loopback(0);
    let bound = crate::api::bind_inherited(&settings, &mut sys::SharedSockets::default()).unwrap();
    let address = bound.address().unwrap();
    let service = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let handles = Handles {
        children: ChildStatusBoard::default(),
        ..handles()
    };
    let supervisor = Supervisor::start(handles.children.clone(), Rng::from_seed(1))
        .await
        .unwrap();
    supervisor
        .add(crate::api::child(
            Problems::new(handles),
            bound,
            service.handle().clone(),
        ))
        .await
        .unwrap();
    assert!(exchange(address, READY).await.unwrap().starts_with("HTTP/1.1 200"));

    assert!(supervisor.kill("api").await);
    // Active requests are cut off. New connections wait in the backlog, because the socket stays bound.
    let mut tries = 0;
    while !exchange(address, READY)
        .await
        .is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
    {
        tries += 1;
        assert!(tries < 1_000, "the API did not respond again");
    }

    supervisor.stop().await;
    assert!(exchange(address, READY).await.is_err());
    service.shutdown_background();
}

#[tokio::test(start_paused = true)]
async fn a_change_with_an_incomplete_body_gets_408() {
    let (out, parts) = crate::api::operation::streaming::stream_channel();
    let incomplete = crate::api::operation::streaming::streaming_response("application/json", parts, async move {
        out.send("{\"name\":".into()).await.unwrap();
        std::future::pending::<()>().await;
    });
    let request = Request::post("/api/v1/pools")
        .header(header::HOST, "localhost")
        .body(incomplete.into_body())
        .unwrap();
    let response = ask(&handles(), request).await;
    assert_eq!(response.status(), StatusCode::REQUEST_TIMEOUT);
    assert!(body(response).await.contains("\"body_timeout\""));
}

/// Connects clients that request more than the buffers hold, and read nothing.
async fn connect_stalled_clients(address: std::net::SocketAddr, count: usize) -> Vec<tokio::net::TcpStream> {
    // A long response that is cheap for the server soon fills the buffers.
    let requests = "GET /api/openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(1_000);
    let mut clients = Vec::new();
    for number in 0..count {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        // One address may not have all connections.
        let host = 2 + u8::try_from(number / API_CONNECTIONS_OF_ONE_MAX.get() as usize).unwrap();
        socket
            .bind((std::net::Ipv4Addr::new(127, 0, 0, host), 0).into())
            .unwrap();
        socket.set_recv_buffer_size(4_096).unwrap();
        let client = socket.connect(address).await.unwrap();
        client.writable().await.unwrap();
        client.try_write(requests.as_bytes()).unwrap();
        clients.push(client);
    }
    clients
}

#[tokio::test]
async fn stalled_clients_block_neither_new_clients_nor_a_shutdown() {
    const TIMEOUT: Duration = Duration::from_secs(30);
    const READY: &str = "GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let bound = crate::api::bind_inherited(
        &crate::api::ApiSettings::of_loopback(0),
        &mut sys::SharedSockets::default(),
    )
    .unwrap();
    let address = bound.address().unwrap();
    let (stop, stopped) = watch::channel(());
    let serving = tokio::spawn(crate::api::server::serve(
        bound.to_listener().unwrap(),
        router(handles(), gate(UserList::default())),
        Arc::new(Limiter::new(std::hash::RandomState::new(), sys::now())),
        stopped,
    ));
    let _clients = connect_stalled_clients(address, API_CONNECTIONS_MAX).await;
    let response = tokio::time::timeout(TIMEOUT, exchange(address, READY))
        .await
        .expect("a response, once a stalled client is disconnected");
    assert!(response.unwrap().starts_with("HTTP/1.1 200"));

    let _clients = connect_stalled_clients(address, 3).await;
    // This response shows that the API is handling the stalled clients too.
    assert!(exchange(address, READY).await.unwrap().starts_with("HTTP/1.1 200"));
    tokio::time::pause();
    stop.send(()).unwrap();
    let stop_requested = sys::now();
    tokio::time::timeout(TIMEOUT, serving)
        .await
        .expect("the API stops")
        .unwrap();
    assert!(
        sys::now() - stop_requested < Duration::from_secs(3),
        "the API stops before the supervisor would kill it"
    );
}

#[tokio::test]
async fn a_weak_etag_is_rejected_with_the_cause_and_the_cure() {
    let request = Request::put("/api/v1/pools/web")
        .header(header::HOST, "localhost")
        .header(header::IF_MATCH, "W/\"8e34e1ac7a2263ff793a4852d71cbf58\"");
    let response = ask(&handles(), request.body(Body::from("{}")).unwrap()).await;
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);
    let error: Value = serde_json::from_str(&body(response).await).unwrap();
    let text = |key: &str| error["error"][key].as_str().unwrap().to_owned();
    assert_eq!(text("code"), "bad_field");
    assert!(
        text("message").contains("compresses responses") && text("hint").contains("without W/"),
        "{error}"
    );
}
