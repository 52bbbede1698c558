//! Runs a server that receives webhook messages, as chat and paging services do.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde_json::Value;

use crate::wait::{WAIT_TIMEOUT, wait_for};

/// Time limit for a client that sends nothing.
const SILENT_MAX: Duration = Duration::from_secs(10);

/// A running webhook server. It runs until the process exits.
#[derive(Clone, Debug)]
pub struct WebhookServer {
    address: SocketAddr,
    shared: Arc<Mutex<ServerState>>,
}

#[derive(Debug)]
struct ServerState {
    response: (u16, String),
    messages: Vec<PostedMessage>,
}

/// A message that was posted.
#[derive(Clone, Debug)]
pub struct PostedMessage {
    /// The target of the request.
    pub target: String,
    /// The JSON body.
    pub body: Value,
}

impl WebhookServer {
    /// Starts a server on a free port of loopback that responds to every message with 200 and `ok`.
    pub fn start() -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST.into())
    }

    /// Starts it on another address.
    pub fn start_at(ip: IpAddr) -> Self {
        let listener = TcpListener::bind((ip, 0)).expect("this machine has the address");
        let address = listener.local_addr().expect("a bound port has an address");
        let shared = Arc::new(Mutex::new(ServerState {
            response: (200, "ok".to_owned()),
            messages: Vec::new(),
        }));
        let receiver = Self { address, shared };
        let server = receiver.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = server.clone();
                std::thread::spawn(move || server.serve(&stream));
            }
        });
        receiver
    }

    /// Returns the URL for a request target.
    pub fn url(&self, target: &str) -> String {
        format!("http://{}{target}", self.address)
    }

    /// Sets the response. Messages that get an error status are not recorded.
    pub fn set_response(&self, status: u16, text: &str) {
        self.lock().response = (status, text.to_owned());
    }

    /// Returns the messages received so far.
    pub fn messages(&self) -> Vec<PostedMessage> {
        self.lock().messages.clone()
    }

    /// Returns the bodies of the messages. As receivers should, it ignores one that has the id of an earlier one.
    pub fn notifications(&self) -> Vec<Value> {
        let mut notifications: Vec<Value> = Vec::new();
        for message in self.messages() {
            if notifications.iter().all(|known| known["id"] != message.body["id"]) {
                notifications.push(message.body);
            }
        }
        notifications
    }

    /// Waits for a message for which `fits` returns true.
    #[track_caller]
    pub fn wait(&self, what: &str, fits: impl Fn(&PostedMessage) -> bool) -> PostedMessage {
        wait_for(what, 3 * WAIT_TIMEOUT, || {
            self.messages().into_iter().find(|message| fits(message))
        })
        .0
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, ServerState> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves one request. Incomplete requests are ignored.
    fn serve(&self, stream: &TcpStream) {
        let Some((target, body)) = read(stream) else { return };
        let (status, text) = {
            let mut shared = self.lock();
            if shared.response.0 < 300 {
                shared.messages.push(PostedMessage { target, body });
            }
            shared.response.clone()
        };
        let head = format!(
            "HTTP/1.1 {status} Status\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
            text.len()
        );
        // The client may have disconnected.
        let _ = (&*stream).write_all((head + &text).as_bytes());
    }
}

/// Returns the last notification of each alert that has not ended.
pub fn open_alerts(notifications: &[Value]) -> Vec<&Value> {
    let mut last_by_subject = BTreeMap::new();
    for notification in notifications {
        let subject = ["condition", "pool", "region"].map(|key| notification[key].to_string());
        last_by_subject.insert(subject, notification);
    }
    let last = last_by_subject.into_values();
    last.filter(|notification| notification["state"] != "cleared").collect()
}

fn read(stream: &TcpStream) -> Option<(String, Value)> {
    stream.set_read_timeout(Some(SILENT_MAX)).ok()?;
    let mut reader = BufReader::new(stream);
    let (mut line, mut length) = (String::new(), 0);
    reader.read_line(&mut line).ok()?;
    let target = line.split(' ').nth(1)?.to_owned();
    while line.trim_end() != "" {
        if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("content-length")
        {
            length = value.trim().parse().ok()?;
        }
        line.clear();
        reader.read_line(&mut line).ok()?;
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some((target, serde_json::from_slice(&body).ok()?))
}
