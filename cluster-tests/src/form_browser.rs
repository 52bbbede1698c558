//! Loads pages of the dashboard and sends their forms over HTTP, as a browser does.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use evenkeel_core::http_client::percent_encode;

use crate::raw::{RawClient, Response, TlsClient};

/// A user at one site of one peer.
#[derive(Clone, Debug)]
pub struct FormBrowser {
    address: SocketAddr,
    tls: Option<TlsClient>,
    headers: String,
}

impl FormBrowser {
    /// Returns a browser for a listener without TLS that trusts this machine as a proxy, and so believes that the
    /// requests came over HTTPS.
    pub fn behind_proxy(address: SocketAddr, host: &str, user: &str, password: &str) -> Self {
        Self::new(address, None, host, user, password).with_header("X-Forwarded-Proto: https")
    }

    /// Returns a browser that uses TLS if it has settings for that.
    pub fn new(address: SocketAddr, tls: Option<TlsClient>, host: &str, user: &str, password: &str) -> Self {
        let headers = format!("Host: {host}\r\n{}\r\n", basic_authorization(user, password));
        Self { address, tls, headers }
    }

    /// Adds a line such as `Origin: https://a.test` to all requests.
    #[must_use]
    pub fn with_header(mut self, line: &str) -> Self {
        self.headers += &format!("{line}\r\n");
        self
    }

    #[track_caller]
    fn send(&self, request: &str) -> Response {
        let client = match &self.tls {
            Some(tls) => RawClient::connect_tls(self.address, tls),
            None => RawClient::connect(self.address),
        };
        let response = client.with_time_for_login().request(request);
        response.expect("the peer responds")
    }

    /// Loads a page.
    #[track_caller]
    pub fn get(&self, path: &str) -> Response {
        self.send(&format!("GET {path} HTTP/1.1\r\n{}\r\n", self.headers))
    }

    /// Sends the form of a page, with these values in place of its own.
    #[track_caller]
    pub fn submit(&self, page: &Response, values: &[(&str, &str)]) -> Response {
        let html = page.text();
        let Some((_, form)) = html.split_once("method=\"post\"") else {
            panic!("no form in {html}");
        };
        let mut fields = form_fields(form);
        for (name, value) in values {
            fields.insert((*name).to_owned(), (*value).to_owned());
        }

        let pairs = fields
            .iter()
            .map(|(name, value)| format!("{name}={}", percent_encode(value)));
        let body = pairs.collect::<Vec<_>>().join("&");
        self.send(&format!(
            "POST {} HTTP/1.1\r\n{}Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{body}",
            attribute(form, "action"),
            self.headers,
            body.len()
        ))
    }

    /// Confirms the preview of a change.
    #[track_caller]
    pub fn save(&self, preview: &Response) -> Response {
        self.submit(preview, &[("step", "save")])
    }

    /// Loads the page to which a form has redirected.
    #[track_caller]
    pub fn follow(&self, redirect: &Response) -> Response {
        assert_eq!(redirect.status, 303, "{}", redirect.text());
        self.get(redirect.field("location").expect("a location"))
    }
}

/// Returns the header line with which a user sends a password.
pub fn basic_authorization(user: &str, password: &str) -> String {
    format!("Authorization: Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

/// Converts HTML entities back to their characters.
pub fn unescape(html: &str) -> String {
    html.replace("&quot;", "\"")
        .replace("&lt;", "<")
        .replace("&gt;", ">")
        .replace("&amp;", "&")
}

fn attribute(tag: &str, name: &str) -> String {
    let (_, rest) = tag.split_once(&format!(" {name}=\"")).unwrap_or_default();
    unescape(rest.split('"').next().unwrap_or_default())
}

/// Returns the names and values that the forms of a page would send.
pub fn form_fields(html: &str) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    for (tag, text) in html.split('<').filter_map(|element| element.split_once('>')) {
        let is_unchecked = attribute(tag, "type") == "checkbox" && !tag.ends_with(" checked");
        if tag.starts_with("textarea") {
            fields.insert(attribute(tag, "name"), unescape(text));
        } else if tag.starts_with("input") && !is_unchecked {
            fields.insert(attribute(tag, "name"), attribute(tag, "value"));
        }
    }
    fields
}
