//! A proxy in front of an ACME server. It records requests, disturbs them, and adds renewal information (RFC 9773).

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use super::authority::SERVER;
use crate::certificates::Authority;
use crate::raw::{RawClient, TlsClient};
use crate::wait::{WAIT_TIMEOUT, pause};

pub(super) const PROXY_PORT: u16 = 14_443;

/// What the proxy does with requests whose path contains a text.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Interference {
    /// It closes the connection.
    Close,
    /// It delays the request.
    Delay(Duration),
    /// It forwards the next request and never responds to it. Further ones pass.
    SwallowOnce,
    /// It responds that a rate limit lasts for this many seconds.
    RateLimit(u32),
    /// It responds to the orders for this domain that a rate limit lasts for an hour.
    DomainLimit(&'static str),
    /// It refuses orders with `replaces`, as Let's Encrypt does if the certificate is that of another account.
    RefuseReplacement,
    /// It removes the challenges of this type from the response.
    Withhold(&'static str),
}

#[derive(Default)]
struct ProxyState {
    /// The path of each request, with the payload that the client has signed.
    requests: Vec<(String, Value)>,
    interference: Option<(&'static str, Interference)>,
    /// The window for the next request for renewal information; `None`: the directory offers none.
    renewal_window: Option<[jiff::Timestamp; 2]>,
}

/// A running proxy.
pub struct AuthorityProxy(Arc<Mutex<ProxyState>>);

impl AuthorityProxy {
    pub(super) fn start(authority: &Authority) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, PROXY_PORT)).expect("the port is free");
        let (state, server, client) = (
            Arc::default(),
            authority.server(&["localhost"]),
            authority.client("localhost"),
        );
        let weak = Arc::downgrade(&state);
        thread::spawn(move || {
            for (stream, state) in listener
                .incoming()
                .flatten()
                .map_while(|stream| Some((stream, Weak::upgrade(&weak)?)))
            {
                let (proxy, server, client) = (Self(state), Arc::clone(&server), client.clone());
                // The peer sees the error too.
                thread::spawn(move || drop(proxy.serve(stream, server, &client)));
            }
        });
        Self(state)
    }

    fn state(&self) -> MutexGuard<'_, ProxyState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Disturbs requests whose path contains a text; `None`: no more.
    pub fn interfere(&self, interference: Option<(&'static str, Interference)>) {
        self.state().interference = interference;
    }

    /// Returns true until a request was swallowed.
    pub fn is_interfering(&self) -> bool {
        self.state().interference.is_some()
    }

    /// Suggests this window for the next renewal, and one that is far away for later ones.
    pub fn suggest_renewal(&self, window: [jiff::Timestamp; 2]) {
        self.state().renewal_window = Some(window);
    }

    /// Returns the payloads of the requests whose path contains a text.
    pub fn requests(&self, part: &str) -> Vec<Value> {
        self.state()
            .requests
            .iter()
            .filter(|(path, _)| path.contains(part))
            .map(|(_, payload)| payload.clone())
            .collect()
    }

    fn serve(&self, stream: TcpStream, server: Arc<ServerConfig>, client: &TlsClient) -> io::Result<()> {
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let mut stream = BufReader::new(StreamOwned::new(
            ServerConnection::new(server).map_err(io::Error::other)?,
            stream,
        ));
        let (head, body) = read_request(&mut stream)?;
        let (path, payload) = (
            head.split(' ').nth(1).unwrap_or_default(),
            signed_payload(&body).unwrap_or_default(),
        );
        let interference = {
            let mut state = self.state();
            state.requests.push((path.to_owned(), payload.clone()));
            let interference = state
                .interference
                .filter(|(part, _)| path.contains(part))
                .map(|(_, what)| what);
            state
                .interference
                .take_if(|_| interference == Some(Interference::SwallowOnce));
            interference
        };
        let (status, fields, body) = match interference {
            Some(Interference::Close) => return Ok(()),
            Some(Interference::RateLimit(seconds)) => rate_limited(seconds),
            Some(Interference::DomainLimit(domain)) if payload.to_string().contains(domain) => rate_limited(3_600),
            Some(Interference::RefuseReplacement) if payload["replaces"].is_string() => {
                let problem = json!({ "type": "urn:ietf:params:acme:error:unauthorized", "detail": "another account" });
                (403, String::new(), problem.to_string().into_bytes())
            }
            Some(Interference::Withhold(kind)) => {
                let (status, fields, body) = self.forward(&head, &body, &payload, client)?;
                let mut body: Value = serde_json::from_slice(&body)?;
                if let Some(Value::Array(challenges)) = body.get_mut("challenges") {
                    challenges.retain(|challenge| challenge["type"] != kind);
                }
                (status, fields, body.to_string().into_bytes())
            }
            _ if path.starts_with("/renewal/") => (200, "Retry-After: 3600\r\n".to_owned(), self.renewal_information()),
            Some(Interference::Delay(delay)) => {
                pause(delay);
                self.forward(&head, &body, &payload, client)?
            }
            Some(Interference::SwallowOnce | Interference::RefuseReplacement | Interference::DomainLimit(_)) | None => {
                self.forward(&head, &body, &payload, client)?
            }
        };
        if interference == Some(Interference::SwallowOnce) {
            return stream.read_to_end(&mut Vec::new()).map(drop);
        }
        let head = format!(
            "HTTP/1.1 {status} ACME\r\n{fields}Content-Length: {}\r\n\r\n",
            body.len()
        );
        stream.get_mut().write_all(&[head.as_bytes(), &body].concat())?;
        stream.get_mut().flush()
    }

    /// Returns the status, the header fields and the body of the server's response.
    fn forward(
        &self,
        head: &str,
        body: &[u8],
        payload: &Value,
        client: &TlsClient,
    ) -> io::Result<(u16, String, Vec<u8>)> {
        let response = RawClient::try_connect_tls(SERVER, client)?.request([head.as_bytes(), body].concat());
        let mut response = response.map_err(|error| io::Error::other(format!("{error:?}")))?;
        if let Ok(Value::Object(mut object)) = serde_json::from_slice(&response.body) {
            if object.contains_key("newOrder") {
                object.entry("meta").or_insert_with(|| json!({}))["caaIdentities"] = json!(["authority.example"]);
                let url = json!(format!("https://localhost:{PROXY_PORT}/renewal"));
                object.extend(self.state().renewal_window.map(|_| ("renewalInfo".to_owned(), url)));
            }
            object.extend(payload.get("replaces").map(|id| ("replaces".to_owned(), id.clone())));
            response.body = Value::Object(object).to_string().into_bytes();
        }
        let line = |name: &str| Some(format!("{name}: {}\r\n", response.field(name)?));
        let fields = ["replay-nonce", "location", "content-type"]
            .into_iter()
            .filter_map(line)
            .collect();
        Ok((response.status, fields, response.body))
    }

    fn renewal_information(&self) -> Vec<u8> {
        let later = [1, 2].map(|seconds| jiff::Timestamp::from_second(4_000_000_000 + seconds).expect("a valid time"));
        let [start, end] = self
            .state()
            .renewal_window
            .replace(later)
            .unwrap_or(later)
            .map(|at| at.to_string());
        json!({ "suggestedWindow": { "start": start, "end": end } })
            .to_string()
            .into_bytes()
    }
}

impl Drop for AuthorityProxy {
    fn drop(&mut self) {
        // After the last handle, a connection ends the thread that accepts them.
        if Arc::strong_count(&std::mem::take(&mut self.0)) == 1 {
            drop(TcpStream::connect((Ipv4Addr::LOCALHOST, PROXY_PORT)));
        }
    }
}

fn rate_limited(seconds: u32) -> (u16, String, Vec<u8>) {
    let problem = json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders" });
    (
        429,
        format!("Retry-After: {seconds}\r\n"),
        problem.to_string().into_bytes(),
    )
}

fn read_request(stream: &mut impl BufRead) -> io::Result<(String, Vec<u8>)> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let mut body = vec![
        0;
        head.lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())
            .unwrap_or(0)
    ];
    stream.read_exact(&mut body)?;
    Ok((head, body))
}

fn signed_payload(body: &[u8]) -> Option<Value> {
    let signed: Value = serde_json::from_slice(body).ok()?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(signed["payload"].as_str()?).ok()?).ok()
}
