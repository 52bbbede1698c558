//! The application behind all sites, and the provider of logins.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, Weak};
use std::thread;

use cluster_tests::certificates::Authority;
use cluster_tests::head::{self, Head};
use evenkeel::sys;
use rustls::{ServerConnection, StreamOwned};
use serde_json::json;

use super::ledger::Ledger;
use super::page::{DOWNLOAD_PATH, EVERYBODY, PERSONAL_PATH, Page, person};
use super::sites::{PHOTOS, PROVIDER_PORT, STAFF, USERS, WIKI};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Mode {
    Works,
    /// It still passes its health check.
    Answers500,
    ExpectsTls,
    /// It closes the connection after it has taken an order, which tempts a peer to send that again.
    DropsOrders,
}

/// A server with a thread for each connection. When it is dropped, it closes its port and all connections.
pub(super) struct Server {
    listener: Arc<TcpListener>,
    connections: Arc<Mutex<Vec<Weak<TcpStream>>>>,
    mode: Arc<Mutex<Mode>>,
}

impl Server {
    fn start(
        address: SocketAddr,
        serve: impl Fn(&TcpStream, &Mutex<Mode>) -> io::Result<()> + Clone + Send + 'static,
    ) -> Self {
        let server = Self {
            listener: Arc::new(TcpListener::bind(address).expect("the port is free")),
            connections: Arc::default(),
            mode: Arc::new(Mutex::new(Mode::Works)),
        };

        let listener = Arc::clone(&server.listener);
        let connections = Arc::clone(&server.connections);
        let mode = Arc::clone(&server.mode);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok).map(Arc::new) {
                let mut connections = sys::lock(&connections);
                connections.retain(|connection| connection.strong_count() > 0);
                connections.push(Arc::downgrade(&stream));

                let (serve, mode) = (serve.clone(), Arc::clone(&mode));
                // A peer may close a connection at any time.
                thread::spawn(move || stream.set_nodelay(true).and_then(|()| serve(&stream, &mode)).ok());
            }
        });
        server
    }

    pub(super) fn start_node(address: SocketAddr, site: &'static str, ledger: &Arc<Ledger>) -> Self {
        let ledger = Arc::clone(ledger);
        Self::start(address, move |stream, mode| serve_site(stream, site, mode, &ledger))
    }

    /// Starts `https://id.test`, which responds to every request with its description.
    pub(super) fn start_provider(address: SocketAddr, authority: &Authority) -> Self {
        let url = provider_url();
        let description = json!({
            "issuer": url,
            "authorization_endpoint": format!("{url}/authorize"),
            "token_endpoint": format!("{url}/token"),
            "jwks_uri": format!("{url}/keys"),
        });

        let tls = authority.server(&["id.test"]);
        Self::start(address, move |stream, _| {
            let connection = ServerConnection::new(Arc::clone(&tls)).map_err(io::Error::other)?;
            let mut reader = BufReader::new(StreamOwned::new(connection, stream));
            loop {
                read_request(&mut reader)?;
                respond(reader.get_mut(), 200, "no-store", description.to_string().as_bytes())?;
            }
        })
    }

    pub(super) fn port(&self) -> u16 {
        self.listener.local_addr().expect("it has an address").port()
    }

    pub(super) fn set_mode(&self, mode: Mode) {
        *sys::lock(&self.mode) = mode;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This also ends the thread that accepts connections.
        let _ = socket2::SockRef::from(&*self.listener).shutdown(Shutdown::Both);
        for connection in sys::lock(&self.connections).iter().filter_map(Weak::upgrade) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

pub(super) fn provider_url() -> String {
    format!("https://id.test:{PROVIDER_PORT}")
}

fn serve_site(mut stream: &TcpStream, site: &str, mode: &Mutex<Mode>, ledger: &Ledger) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let (request, body) = read_request(&mut reader)?;
        let mode = *sys::lock(mode);
        if mode == Mode::ExpectsTls {
            return stream.write_all(b"\x15\x03\x03\x00\x02\x02\x32");
        }
        if request.target() == "/health" || request.method() == "OPTIONS" {
            respond(&mut stream, 200, "no-store", b"")?;
            continue;
        }

        record_request(site, &request, &body, ledger);
        if mode == Mode::DropsOrders && request.method() == "POST" {
            return Ok(());
        }
        if mode == Mode::Answers500 {
            respond(&mut stream, 500, "no-store", b"")?;
            continue;
        }

        let target = request.target();
        let (person, cache_control) = match target {
            // Like a careless application, it does not say that the page is private.
            PERSONAL_PATH => (
                person(request.field("cookie"), request.field("remote-user")),
                "max-age=3600",
            ),
            DOWNLOAD_PATH => (EVERYBODY.to_owned(), "no-store"),
            _ if site == PHOTOS => (EVERYBODY.to_owned(), "public, max-age=2"),
            _ => (EVERYBODY.to_owned(), "public, max-age=3600"),
        };
        let page = Page {
            site,
            target,
            person: &person,
        };
        let version = ledger.lock().version;
        respond(&mut stream, 200, cache_control, &page.body(version))?;
    }
}

fn record_request(site: &str, request: &Head, body: &[u8], ledger: &Ledger) {
    let target = request.target();
    if site == STAFF || (site == WIKI && !USERS.contains(&request.field("remote-user").unwrap_or_default())) {
        ledger
            .lock()
            .add_violation(format!("{site}{target} has reached its node without a login"));
    }
    if request.method() != "POST" {
        return;
    }

    let order = Page {
        site,
        target,
        person: EVERYBODY,
    };
    if let Err(wrong) = order.version_of(body) {
        ledger.lock().add_violation(format!("an upload is wrong: {wrong}"));
    }

    let mut records = ledger.lock();
    if !records.orders.insert(target.to_owned()) {
        records.add_violation(format!("POST {site}{target} has arrived twice"));
    }
}

fn read_request(reader: &mut BufReader<impl Read>) -> io::Result<(Head, Vec<u8>)> {
    let mut bytes = Vec::new();
    while head::length(&bytes).is_none() {
        if reader.read_until(b'\n', &mut bytes)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let request = Head::parse(&bytes).map_err(io::Error::other)?;

    let length = request.field("content-length").and_then(|length| length.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    Ok((request, body))
}

fn respond(stream: &mut impl Write, status: u16, cache_control: &str, body: &[u8]) -> io::Result<()> {
    let head = format!(
        "HTTP/1.1 {status} Status\r\nCache-Control: {cache_control}\r\nContent-Type: text/plain\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), body].concat())?;
    stream.flush()
}
