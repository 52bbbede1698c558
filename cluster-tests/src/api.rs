//! A client for the API of a peer, which may be on another host of a test network.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use crate::network;
use crate::raw::{RawClient, ResponseError};

/// The location of an API.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Api {
    /// The address.
    pub address: SocketAddr,
    /// The network namespace of its host; `None` for the namespace of the test.
    pub namespace: Option<PathBuf>,
}

/// A request to the API.
#[derive(Clone, Debug)]
pub struct Request<'r> {
    /// The method.
    pub method: &'r str,
    /// The path with its query.
    pub path: &'r str,
    /// Header lines without line ends.
    pub fields: Vec<String>,
    /// The JSON body, if any.
    pub body: Option<Value>,
}

/// A response of the API.
#[derive(Clone, Debug)]
pub struct ApiResponse {
    /// The status code.
    pub status: u16,
    /// The body; `null` if it is not JSON.
    pub json: Value,
    /// The `ETag` with its quotes.
    pub etag: Option<String>,
}

impl<'r> Request<'r> {
    /// Creates a `GET` request.
    pub fn get(path: &'r str) -> Self {
        Self {
            method: "GET",
            path,
            fields: Vec::new(),
            body: None,
        }
    }

    /// Creates a request with a body.
    pub fn write(method: &'r str, path: &'r str, body: Value) -> Self {
        Self {
            method,
            path,
            fields: Vec::new(),
            body: Some(body),
        }
    }

    /// Adds a header field.
    #[must_use]
    pub fn field(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.fields.push(format!("{name}: {value}"));
        self
    }

    fn text(&self) -> String {
        let Self {
            method,
            path,
            fields,
            body,
        } = self;
        let fields: String = fields.iter().map(|field| format!("{field}\r\n")).collect();
        let body = body.as_ref().map(Value::to_string).unwrap_or_default();
        format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{fields}Content-Length: \
                {}\r\n\r\n{body}",
            body.len()
        )
    }
}

impl Api {
    /// Sends a request and waits for the response for up to `timeout`.
    pub fn request(&self, request: &Request<'_>, timeout: Duration) -> Result<ApiResponse, ResponseError> {
        let send = || {
            let mut raw = RawClient::try_connect(self.address).map_err(|_| ResponseError::Closed)?;
            raw.set_timeout(timeout);
            let response = raw.request(request.text())?;
            Ok(ApiResponse {
                status: response.status,
                json: serde_json::from_slice(&response.body).unwrap_or_default(),
                etag: response.field("etag").map(str::to_owned),
            })
        };
        match &self.namespace {
            None => send(),
            Some(namespace) => std::thread::scope(|scope| {
                let thread = scope.spawn(|| {
                    network::enter(namespace);
                    send()
                });
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            }),
        }
    }
}
