//! An HTTP/1.1 client that sends any bytes and parses responses strictly. Every wait has a timeout.

use std::io::{Error, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

use crate::head::{self, Body, Framing, Head};

/// Default timeout for reads and writes.
pub const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Timeout for reads after a password. Its check has a low priority, and so gets little of a busy machine.
const LOGIN_SILENCE_MAX: Duration = Duration::from_secs(60);

/// Size of the read buffer.
const READ_BYTES: usize = 128 * 1024;
/// Greatest length of a response head.
const HEAD_BYTES_MAX: usize = 256 * 1024;

/// A client connection.
#[derive(Debug)]
pub struct RawClient {
    stream: TcpStream,
    tls: Option<Box<ClientConnection>>,
    /// Read buffer. The bytes from `start` to `end` have not been consumed yet.
    buffer: Box<[u8]>,
    start: usize,
    end: usize,
}

/// The TLS settings of a client.
#[derive(Clone, Debug)]
pub struct TlsClient {
    /// The trusted authorities and the client certificate.
    pub config: Arc<ClientConfig>,
    /// The server name.
    pub name: ServerName<'static>,
}

/// A complete response.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Response {
    /// Status codes of the informational responses before it.
    pub interim: Vec<u16>,
    /// The status code.
    pub status: u16,
    /// The status line and header fields.
    pub head: Head,
    /// The body.
    pub body: Vec<u8>,
    /// The trailer lines.
    pub trailers: Vec<String>,
}

/// The reason why there is no complete response.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ResponseError {
    /// No connection was made, for this reason.
    NotConnected(String),
    /// The connection ended before the first byte.
    Closed,
    /// The connection ended within the head or the body.
    Cut,
    /// The connection was reset.
    Reset,
    /// The read timed out.
    Silent,
    /// The response is not valid HTTP/1.1.
    Malformed(String),
}

/// The state of a connection.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum End {
    /// The other side closed the connection.
    Closed,
    /// The other side reset the connection.
    Reset,
    /// The connection is open and has no unread data.
    Open,
    /// The other side sent more bytes.
    Bytes(Vec<u8>),
}

impl RawClient {
    /// Connects; panics on an error.
    #[track_caller]
    pub fn connect(to: SocketAddr) -> Self {
        Self::try_connect(to).unwrap_or_else(|error| panic!("cannot connect to {to}: {error}"))
    }

    /// Allows time for the check of a password. [`Self::send`] does so by itself for Basic authentication.
    pub fn with_time_for_login(self) -> Self {
        self.set_timeout(LOGIN_SILENCE_MAX);
        self
    }

    /// Connects.
    pub fn try_connect(to: SocketAddr) -> std::io::Result<Self> {
        let stream = TcpStream::connect_timeout(&to, SILENCE_MAX)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        stream.set_write_timeout(Some(SILENCE_MAX))?;
        Ok(Self {
            stream,
            tls: None,
            buffer: vec![0; READ_BYTES].into(),
            start: 0,
            end: 0,
        })
    }

    /// Connects and performs the TLS handshake.
    pub fn try_connect_tls(to: SocketAddr, client: &TlsClient) -> std::io::Result<Self> {
        let mut raw = Self::try_connect(to)?;
        let mut tls = ClientConnection::new(Arc::clone(&client.config), client.name.clone()).map_err(Error::other)?;
        while tls.is_handshaking() || tls.wants_write() {
            tls.complete_io(&mut raw.stream)?;
        }
        raw.tls = Some(Box::new(tls));
        Ok(raw)
    }

    /// Connects over TLS; panics on an error.
    #[track_caller]
    pub fn connect_tls(to: SocketAddr, client: &TlsClient) -> Self {
        Self::try_connect_tls(to, client).unwrap_or_else(|error| panic!("TLS handshake with {to} failed: {error}"))
    }

    /// Returns the TLS state, if any.
    pub fn tls(&self) -> Option<&ClientConnection> {
        self.tls.as_deref()
    }

    /// Returns the socket, to set options or to use it in a second thread.
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Returns the local address.
    pub fn local(&self) -> SocketAddr {
        self.stream.local_addr().expect("a connected socket has an address")
    }

    /// Sets the read timeout.
    pub fn set_timeout(&self, timeout: Duration) {
        self.stream
            .set_read_timeout(Some(timeout))
            .expect("the timeout is not zero");
    }

    /// Sends all bytes. An error does not always mean that the test failed: a server may close the connection before it
    /// has read a request that it rejects.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) -> std::io::Result<()> {
        if has_basic_login(bytes.as_ref()) {
            self.set_timeout(LOGIN_SILENCE_MAX);
        }

        match &mut self.tls {
            None => self.stream.write_all(bytes.as_ref()),
            Some(tls) => {
                let mut stream = rustls::Stream::new(&mut **tls, &mut self.stream);
                stream.write_all(bytes.as_ref())?;
                stream.flush()
            }
        }
    }

    /// Closes the sending direction.
    pub fn shutdown_write(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
            let _ = tls.write_tls(&mut self.stream);
        }
        // An error means that the connection is already closed.
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    /// Resets the connection.
    pub fn reset(self) {
        let _ = socket2::SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
    }

    /// Sends a request and reads the response.
    pub fn request(&mut self, request: impl AsRef<[u8]>) -> Result<Response, ResponseError> {
        let request = request.as_ref();
        let method = head::text(request.split(|&byte| byte == b' ').next().unwrap_or_default());
        let sent = self.send(request);
        let response = self.read_response(&method);
        match (sent, response) {
            (Err(error), Err(ResponseError::Closed)) if error.kind() == ErrorKind::ConnectionReset => {
                Err(ResponseError::Reset)
            }
            (_, response) => response,
        }
    }

    /// Sends a `GET` request; panics without a complete response.
    #[track_caller]
    pub fn get(&mut self, path: &str) -> Response {
        self.request(format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n"))
            .unwrap_or_else(|error| panic!("GET {path}: {error:?}"))
    }

    /// Reads the response to a request with this method, including informational responses.
    pub fn read_response(&mut self, method: &str) -> Result<Response, ResponseError> {
        let (interim, head) = self.read_final_head()?;
        let framing = head.response_framing(method).map_err(ResponseError::Malformed)?;
        let mut body = Vec::new();
        let trailers = self.body(framing, &mut |part| body.extend_from_slice(part))?;
        Ok(Response {
            interim,
            status: head.status().map_err(ResponseError::Malformed)?,
            head,
            body,
            trailers,
        })
    }

    /// Reads informational responses and the head of the final response.
    pub fn read_final_head(&mut self) -> Result<(Vec<u16>, Head), ResponseError> {
        let mut interim = Vec::new();
        loop {
            let head = self.head()?;
            match head.status().map_err(ResponseError::Malformed)? {
                status @ (100 | 102..=199) => interim.push(status),
                _ => return Ok((interim, head)),
            }
        }
    }

    /// Reads a response head.
    pub fn head(&mut self) -> Result<Head, ResponseError> {
        let mut bytes = Vec::new();
        loop {
            let seen = bytes.len();
            bytes.extend_from_slice(&self.buffer[self.start..self.end]);
            if let Some(length) = head::length(&bytes) {
                self.start += length - seen;
                return Head::parse(&bytes[..length]).map_err(ResponseError::Malformed);
            }
            if bytes.len() > HEAD_BYTES_MAX {
                return Err(ResponseError::Malformed("the head is too long".into()));
            }
            self.start = self.end;
            match self.fill() {
                Ok(true) => {}
                Ok(false) if bytes.is_empty() => return Err(ResponseError::Closed),
                Ok(false) => return Err(ResponseError::Cut),
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads a body and returns its trailer lines.
    pub fn body(&mut self, framing: Framing, sink: &mut dyn FnMut(&[u8])) -> Result<Vec<String>, ResponseError> {
        let mut body = Body::new(framing);
        loop {
            let taken = body
                .feed(&self.buffer[self.start..self.end], sink)
                .map_err(ResponseError::Malformed)?;
            self.start += taken;
            if body.is_done() {
                return Ok(body.trailers);
            }
            if !self.fill()? {
                return if body.may_end() {
                    Ok(body.trailers)
                } else {
                    Err(ResponseError::Cut)
                };
            }
        }
    }

    /// Reads exactly `length` bytes, as from a tunnel.
    pub fn bytes(&mut self, length: usize) -> Result<Vec<u8>, ResponseError> {
        let mut bytes = Vec::with_capacity(length);
        self.body(Framing::Counted(length as u64), &mut |part| {
            bytes.extend_from_slice(part);
        })?;
        Ok(bytes)
    }

    /// Reads until the connection is closed.
    pub fn read_to_end(&mut self) -> Result<Vec<u8>, ResponseError> {
        let mut bytes = Vec::new();
        self.body(Framing::UntilClose, &mut |part| bytes.extend_from_slice(part))?;
        Ok(bytes)
    }

    /// Waits up to `timeout` for data or the end of the connection.
    pub fn end(&mut self, timeout: Duration) -> End {
        if self.start < self.end {
            return End::Bytes(self.buffer[self.start..self.end].to_vec());
        }
        self.set_timeout(timeout);
        let end = self.fill_to_end();
        self.set_timeout(SILENCE_MAX);
        end
    }

    /// Returns the state of the connection without waiting.
    pub fn state(&mut self) -> End {
        if self.start < self.end {
            return End::Bytes(self.buffer[self.start..self.end].to_vec());
        }
        self.stream
            .set_nonblocking(true)
            .expect("can set the mode of the socket");
        let end = self.fill_to_end();
        self.stream
            .set_nonblocking(false)
            .expect("can set the mode of the socket");
        end
    }

    fn fill_to_end(&mut self) -> End {
        match self.fill() {
            Ok(true) => End::Bytes(self.buffer[self.start..self.end].to_vec()),
            Ok(false) | Err(ResponseError::Closed) => End::Closed,
            Err(ResponseError::Silent) => End::Open,
            Err(_) => End::Reset,
        }
    }

    /// Refills the empty buffer; returns `false` if the connection was closed.
    fn fill(&mut self) -> Result<bool, ResponseError> {
        debug_assert_eq!(self.start, self.end);
        loop {
            let read = match &mut self.tls {
                None => self.stream.read(&mut self.buffer),
                Some(tls) => rustls::Stream::new(&mut **tls, &mut self.stream).read(&mut self.buffer),
            };
            return match read {
                Ok(count) => {
                    (self.start, self.end) = (0, count);
                    Ok(count > 0)
                }
                Err(error) => match error.kind() {
                    ErrorKind::Interrupted => continue,
                    ErrorKind::WouldBlock | ErrorKind::TimedOut => Err(ResponseError::Silent),
                    ErrorKind::ConnectionReset => Err(ResponseError::Reset),
                    // The connection was closed without a TLS close_notify.
                    ErrorKind::UnexpectedEof => Err(ResponseError::Cut),
                    _ => Err(ResponseError::Malformed(format!("read failed: {error}"))),
                },
            };
        }
    }
}

/// Returns whether these bytes begin with a request that has a password for a site or a proxy.
fn has_basic_login(bytes: &[u8]) -> bool {
    let beginning = String::from_utf8_lossy(&bytes[..bytes.len().min(1024)]);
    beginning.contains("Authorization: Basic ")
}

impl Response {
    /// Returns the body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the value of a header field.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.head.field(name)
    }
}

/// Sends a `GET` request on a new connection; returns `None` without a complete response.
pub fn get_once(from: SocketAddr, path: &str) -> Option<Response> {
    let mut raw = RawClient::try_connect(from).ok()?;
    raw.request(format!(
        "GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n"
    ))
    .ok()
}
