//! Measures what an embedded peer costs its program: threads, memory and CPU time while it is idle, and the CPU time
//! of a call beside that of hyper's own client. A second process has an ordinary peer and the servers.
//!
//! ```console
//! $ cargo bench --bench call
//! ```

#![expect(clippy::print_stdout, reason = "the figures are for a terminal")]

use std::convert::Infallible;
use std::error::Error;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use evenkeel::Peer;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Body;
use hyper::service::service_fn;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustix::time::{ClockId, clock_gettime};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tower::{Service, ServiceExt};

const ROUNDS: usize = 20;
const CALLERS: u32 = 8;
const CALLS_PER_CALLER: u32 = 1_000;
/// Longer than the ten seconds for which tokio keeps a blocking thread.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const IDLE_TIME: Duration = Duration::from_secs(20);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    match std::env::args().nth(1).as_deref() {
        Some("serve") => serve().await,
        Some("--bench") => measure().await,
        // `cargo test --all-targets` runs it without that flag.
        _ => Ok(()),
    }
}

/// Runs the other process, until its standard input is closed.
async fn serve() -> Result<(), Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let peer = Peer::builder("server")
        .listen("127.0.0.1:0")
        .data_dir(folder.path())
        .start()
        .await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let _registration = peer.register("web", address.port()).await?;
    println!(
        "{} {address}",
        peer.handles().cluster.as_ref().ok_or("no cluster")?.advertise
    );
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            evenkeel::sys::tune_connection(&stream);
            let respond = service_fn(async |_| Ok::<_, Infallible>(Response::new(Full::new(Bytes::from("hello")))));
            let server = auto::Builder::new(TokioExecutor::new());
            tokio::spawn(async move { server.serve_connection(TokioIo::new(stream), respond).await });
        }
    });
    let _ = tokio::fs::File::open("/dev/stdin").await?.read_u8().await;
    Ok(())
}

async fn measure() -> Result<(), Box<dyn Error>> {
    let mut server = Command::new(std::env::current_exe()?);
    let mut server = server
        .arg("serve")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let line = BufReader::new(server.stdout.take().ok_or("no output")?)
        .lines()
        .next()
        .ok_or("no addresses")??;
    let (seed, address) = line.split_once(' ').ok_or("no addresses")?;

    println!("before the start: {}", resources()?);
    let peer = Peer::builder("client")
        .listen("127.0.0.1:0")
        .seeds([seed])
        .start()
        .await?;
    sleep(SETTLE_TIME).await;
    let before = cpu_time();
    sleep(IDLE_TIME).await;
    let share = (cpu_time() - before).div_duration_f64(IDLE_TIME);
    println!("idle: {}, {:.2} % of a core", resources()?, 100.0 * share);

    for (version, service) in [
        ("HTTP/1.1", peer.pool("web").http()),
        ("HTTP/2", peer.pool("web").grpc()),
    ] {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let client = Client::builder(TokioExecutor::new())
            .http2_only(version == "HTTP/2")
            .build(connector);
        let uri: http::Uri = format!("http://{address}/").parse()?;
        let mut rounds = Vec::new();
        for round in 0..ROUNDS {
            let (own, of_hyper) = (time_of_call(&service, &uri), time_of_call(&client, &uri));
            rounds.push(if round % 2 == 0 {
                (own.await, of_hyper.await)
            } else {
                swap(of_hyper.await, own.await)
            });
        }
        rounds.sort_by(|a, b| a.0.div_duration_f64(a.1).total_cmp(&b.0.div_duration_f64(b.1)));
        let (own, of_hyper) = rounds[ROUNDS / 2];
        println!(
            "{version}: {own:.1?} a call, {:.2} times that of hyper's client",
            own.div_duration_f64(of_hyper)
        );
    }

    peer.stop().await;
    sleep(Duration::from_millis(100)).await;
    println!("after stop: {}", resources()?);
    server.wait()?;
    Ok(())
}

fn swap(of_hyper: Duration, own: Duration) -> (Duration, Duration) {
    (own, of_hyper)
}

/// Returns the CPU time of this process for one call.
async fn time_of_call<S, B>(service: &S, uri: &http::Uri) -> Duration
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error: Error, Future: Send> + Clone + Send + 'static,
    B: Body<Data: Send, Error: Error> + Send,
{
    let before = cpu_time();
    let call_often = |(mut service, uri): (S, http::Uri)| async move {
        for _ in 0..CALLS_PER_CALLER {
            let request = Request::get(uri.clone())
                .body(Full::default())
                .expect("the request is valid");
            let sent = service.ready().await.expect("the service is ready").call(request);
            let response = sent.await.expect("the server responds");
            assert!(response.status().is_success());
            response.into_body().collect().await.expect("the body arrives");
        }
    };
    (0..CALLERS)
        .map(|_| call_often((service.clone(), uri.clone())))
        .collect::<JoinSet<()>>()
        .join_all()
        .await;
    (cpu_time() - before) / (CALLERS * CALLS_PER_CALLER)
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// Describes the threads, the sockets and the resident memory of this process.
fn resources() -> Result<String, Box<dyn Error>> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let number = |name: &str| {
        status
            .lines()
            .find_map(|of| of.strip_prefix(name)?.split_whitespace().next())
    };
    let files = std::fs::read_dir("/proc/self/fd")?.filter_map(|file| file.ok()?.path().read_link().ok());
    let sockets = files
        .filter(|target| target.to_string_lossy().starts_with("socket:"))
        .count();
    let threads = number("Threads:").ok_or("no status")?;
    let mib = |name| Some(number(name)?.parse::<f64>().ok()? / 1_024.0);
    let (own, of_files) = mib("RssAnon:").zip(mib("RssFile:")).ok_or("no status")?;
    Ok(format!(
        "{threads} threads, {sockets} sockets, {own:.1} MiB of its own and {of_files:.1} MiB of program files"
    ))
}
