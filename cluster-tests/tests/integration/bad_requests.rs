//! Tables of malformed, ambiguous and hostile requests, and of unusual but valid ones, with the result of each.
//!
//! After each row, the same connection (if it stays open) and another one must get correct responses. The record of the
//! node must show that no part of a rejected request reached it, and no request smuggled in another one.
//! [`EXTRA_REQUEST`] follows every rejected row: a proxy that takes the row for a complete request would serve it too.
//! Each character of a row is one byte. rustfmt skips the tables to keep one row per line.
//!
//! `CLUSTER_TESTS_FRONT=nginx` (or `haproxy`) runs the same rows against that proxy and prints the differences.

use std::time::Duration;

use cluster_tests::front::Front;
use cluster_tests::head::bytes;
use cluster_tests::node::{SeenRequest, TestNode};
use cluster_tests::raw::{End, RawClient, ResponseError};
use cluster_tests::report;
use cluster_tests::settings::Settings;

use Expected::{Declined, Rejected, RejectedBody, Served};

/// A request after the one of the row. No node may get it.
const EXTRA_REQUEST: &str = "GET /hidden HTTP/1.1\r\nHost: test\r\n\r\n";
/// Time in which a connection must close after an error.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result that a request must get. The RFC allows each of the listed statuses.
#[derive(Clone, Debug)]
enum Expected {
    /// One of these statuses and a closed connection. The node gets nothing.
    Rejected(&'static [u16]),
    /// One of these statuses. The connection may stay open, and must then work. The node gets nothing.
    Declined(&'static [u16]),
    /// Like `Rejected`, but the error is in the body: the node may get the beginning, but never a complete request.
    RejectedBody(&'static [u16]),
    /// Status 200 for each request. The node gets these request lines.
    Served(Vec<String>),
}

struct Row {
    name: &'static str,
    request: String,
    expected: Expected,
    reason: &'static str,
    /// Fields of the first request at the node. A field with the value `None` must be absent.
    fields: Vec<(&'static str, Option<&'static str>)>,
    /// Length of the body of the first request at the node.
    body_bytes: u64,
    /// Whether the peer closes the connection after the response, as the client requested.
    closes: bool,
}

fn row(name: &'static str, request: impl Into<String>, expected: Expected, reason: &'static str) -> Row {
    Row {
        name,
        request: request.into(),
        expected,
        reason,
        fields: Vec::new(),
        body_bytes: 0,
        closes: false,
    }
}

impl Row {
    fn with(mut self, name: &'static str, value: &'static str) -> Self {
        self.fields.push((name, Some(value)));
        self
    }

    fn without(mut self, name: &'static str) -> Self {
        self.fields.push((name, None));
        self
    }

    fn body(mut self, bytes: u64) -> Self {
        self.body_bytes = bytes;
        self
    }

    fn closes(mut self) -> Self {
        self.closes = true;
        self
    }
}

/// Returns a GET request with this field line.
fn get(line: &str) -> String {
    format!("GET /row HTTP/1.1\r\nHost: test\r\n{line}\r\n\r\n")
}

/// Returns a POST request with these field lines and this body.
fn post(fields: &str, body: &str) -> String {
    format!("POST /row HTTP/1.1\r\nHost: test\r\n{fields}\r\n\r\n{body}")
}

/// Returns a chunked POST request. The body is sent as it is, with its chunk sizes.
fn chunks(body: &str) -> String {
    post("Transfer-Encoding: chunked", body)
}

fn served(line: &str) -> Expected {
    Served(vec![line.to_owned()])
}

#[rustfmt::skip]
fn start_lines() -> Vec<Row> {
    vec![
        row("LF ends the request line", "GET /row HTTP/1.1\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.2: parsers disagree about a bare LF"),
        row("LF ends every line", "GET /row HTTP/1.1\nHost: test\n\n", Rejected(&[400]), "RFC 9112 2.2"),
        row("LF ends the head", "GET /row HTTP/1.1\r\nHost: test\r\n\n", Rejected(&[400]), "RFC 9112 2.2"),
        row("CR ends the request line", "GET /row HTTP/1.1\rHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.2: a bare CR is invalid"),
        row("CR CR LF ends the request line", "GET /row HTTP/1.1\r\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.2"),
        row("LF before the request line", "\nGET /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.2: only CRLF may be skipped"),
        row("space before the method", " GET /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3"),
        row("space before the first field", "GET /row HTTP/1.1\r\n Host: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.2: white space between start line and first field"),
        row("tab before the first field", "GET /row HTTP/1.1\r\n\tX: y\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.2"),
        row("a line of white space before the fields", "GET /row HTTP/1.1\r\n \r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.2"),
        row("no method", " /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.1"),
        row("method with a separator", "GE(T /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9110 5.6.2: a token"),
        row("method with @", "G@T /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9110 5.6.2"),
        row("method with a control byte", "G\x01T /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9110 5.6.2"),
        row("method with NUL", "GET\0 /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9110 5.6.2"),
        row("method with a byte above ASCII", "G\u{c9}T /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9110 5.6.2"),
        row("tab between method and target", "GET\t/row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3: one SP"),
        row("two spaces between method and target", "GET  /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3"),
        row("two spaces before the version", "GET /row  HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3"),
        row("space after the version", "GET /row HTTP/1.1 \r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3"),
        row("no target", "GET HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3"),
        row("no version (HTTP/0.9)", "GET /row\r\n\r\n", Rejected(&[400, 505]), "RFC 9112 3"),
        row("only a method", "GET\r\n\r\n", Rejected(&[400]), "RFC 9112 3"),
        row("version HTTP/2.0", "GET /row HTTP/2.0\r\nHost: test\r\n\r\n", Rejected(&[505]), "RFC 9110 15.6.6"),
        row("version HTTP/3.0", "GET /row HTTP/3.0\r\nHost: test\r\n\r\n", Rejected(&[505]), "RFC 9110 15.6.6"),
        row("version HTTP/0.9", "GET /row HTTP/0.9\r\nHost: test\r\n\r\n", Rejected(&[400, 505]), "RFC 9110 15.6.6"),
        row("version in lower case", "GET /row http/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.3: the name is case-sensitive"),
        row("version without minor", "GET /row HTTP/1\r\nHost: test\r\n\r\n", Rejected(&[400, 505]), "RFC 9112 2.3"),
        row("version with two-digit minor", "GET /row HTTP/1.10\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.3: one digit each"),
        row("version with two-digit major", "GET /row HTTP/11.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.3"),
        row("version of letters", "GET /row HTTP/x.y\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.3"),
        row("another protocol", "GET /row ICAP/1.0\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.3"),
        row("a TLS handshake", "\x16\x03\x01\x02\0\x01\0\x01\u{fc}\x03\x03\r\n\r\n", Rejected(&[400]), "RFC 9112 3: no request"),
        row("an SMTP command", "EHLO mail.example\r\n\r\n", Rejected(&[400]), "RFC 9112 3: two words"),
    ]
}

#[rustfmt::skip]
fn targets() -> Vec<Row> {
    vec![
        row("target without /", "GET row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2: none of the four forms"),
        row("authority-form for GET", "GET test:80 HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2.3: for CONNECT alone"),
        row("asterisk-form for GET", "GET * HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2.4: for OPTIONS alone"),
        row("asterisk with more", "OPTIONS *x HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2.4"),
        row("fragment", "GET /row#top HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2: a target has none"),
        row("space within", "GET /ro w HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2: no white space"),
        row("tab within", "GET /ro\tw HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2"),
        row("NUL within", "GET /ro\0w HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 3986 2"),
        row("control byte within", "GET /ro\x1fw HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 3986 2"),
        row("DEL within", "GET /ro\x7fw HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 3986 2"),
        row("byte above ASCII within", "GET /r\u{f6}w HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 3986 2: must be percent-encoded"),
        row("CR within", "GET /ro\rw HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 2.2"),
        row("absolute-form of another scheme", "GET ftp://test/row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9110 4.2: not supported"),
        row("absolute-form without a host", "GET http:///row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9110 4.2.1: an empty host is invalid"),
        row("absolute-form with user and password", "GET http://a:b@test/row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9110 4.2.4: userinfo is an error"),
        row("absolute-form with a bad port", "GET http://test:99999/row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9110 4.2.1"),
        row("absolute-form with a fragment", "GET http://test/row#top HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2.2: absolute-URI has none"),
        row("absolute-form does not replace a missing Host", "GET http://test/row HTTP/1.1\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2.2: Host is still required"),
        row("CONNECT", "CONNECT test:443 HTTP/1.1\r\nHost: test:443\r\n\r\n", Rejected(&[405]), "RFC 9110 9.3.6: tunnels are not supported"),
        row("CONNECT to a path", "CONNECT /row HTTP/1.1\r\nHost: test\r\n\r\n", Rejected(&[400, 405]), "RFC 9112 3.2.3"),
        row("CONNECT with a length", "CONNECT test:443 HTTP/1.1\r\nHost: test\r\nContent-Length: 5\r\n\r\nhello", Rejected(&[405]), "RFC 9110 9.3.6"),
        row("TRACE", "TRACE /row HTTP/1.1\r\nHost: test\r\n\r\n", Declined(&[405]), "RFC 9110 9.3.8: would show fields that the peer added"),
        row("target over 8 KiB", format!("GET /{} HTTP/1.1\r\nHost: test\r\n\r\n", "a".repeat(8 * 1024)), Rejected(&[414]), "RFC 9110 15.5.15"),
        row("query over 8 KiB", format!("GET /?{} HTTP/1.1\r\nHost: test\r\n\r\n", "a=b&".repeat(3 * 1024)), Rejected(&[414]), "RFC 9110 15.5.15"),
        row("an endless target", format!("GET /{}", "a".repeat(64 * 1024)), Rejected(&[400, 414, 431]), "RFC 9112 3: bounded"),
        row("an endless method", "G".repeat(64 * 1024), Rejected(&[400, 414, 431, 501]), "RFC 9112 3: bounded"),
    ]
}

#[rustfmt::skip]
fn hosts() -> Vec<Row> {
    let host = |value: &str| format!("GET /row HTTP/1.1\r\nHost: {value}\r\n\r\n");
    vec![
        row("no Host", "GET /row HTTP/1.1\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2: MUST 400"),
        row("two Hosts", "GET /row HTTP/1.1\r\nHost: test\r\nHost: other\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2: MUST 400"),
        row("the same Host twice", "GET /row HTTP/1.1\r\nHost: test\r\nX: y\r\nhost: test\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2: MUST 400"),
        row("two Hosts of HTTP/1.0", "GET /row HTTP/1.0\r\nHost: test\r\nHost: other\r\n\r\n", Rejected(&[400]), "RFC 9112 3.2"),
        row("an empty Host", "GET /row HTTP/1.1\r\nHost:\r\n\r\n", Rejected(&[400]), "RFC 9110 4.2.1: an http URI has a host"),
        row("Host with a user", host("user@test"), Rejected(&[400]), "RFC 9110 7.2: uri-host and port only"),
        row("Host with a space", host("te st"), Rejected(&[400]), "RFC 9110 7.2"),
        row("two names in Host", host("test other"), Rejected(&[400]), "RFC 9110 7.2"),
        row("Host with a path", host("test/row"), Rejected(&[400]), "RFC 9110 7.2"),
        row("Host with a query", host("test?a"), Rejected(&[400]), "RFC 9110 7.2"),
        row("Host with a fragment", host("test#a"), Rejected(&[400]), "RFC 9110 7.2"),
        row("Host with a scheme", host("http://test"), Rejected(&[400]), "RFC 9110 7.2"),
        row("Host with a name for a port", host("test:http"), Rejected(&[400]), "RFC 9110 7.2"),
        row("Host with a port too high", host("test:65536"), Rejected(&[400]), "RFC 9110 7.2"),
        row("Host with two ports", host("test:80:80"), Rejected(&[400]), "RFC 9110 7.2"),
        row("Host with an open bracket", host("[::1"), Rejected(&[400]), "RFC 3986 3.2.2"),
        row("Host with letters in brackets", host("[test]"), Rejected(&[400]), "RFC 3986 3.2.2"),
        row("Host with bare IPv6", host("fe80::1"), Rejected(&[400]), "RFC 3986 3.2.2"),
        row("Host with a byte above ASCII", host("t\u{eb}st"), Rejected(&[400]), "RFC 3986 3.2.2"),
        row("Host with a backslash", host("test\\other"), Rejected(&[400]), "RFC 3986 3.2.2"),
    ]
}

#[rustfmt::skip]
fn fields() -> Vec<Row> {
    let many: String = (0..256).map(|number| format!("X-{number}: y\r\n")).collect();
    vec![
        row("space before the colon", get("X : y"), Rejected(&[400]), "RFC 9112 5.1: MUST 400"),
        row("tab before the colon", get("X\t: y"), Rejected(&[400]), "RFC 9112 5.1: MUST 400"),
        row("no name", get(": y"), Rejected(&[400]), "RFC 9110 5.1"),
        row("no colon", get("X"), Rejected(&[400]), "RFC 9112 5"),
        row("space within a name", get("X Y: z"), Rejected(&[400]), "RFC 9110 5.6.2"),
        row("separator within a name", get("X(Y): z"), Rejected(&[400]), "RFC 9110 5.6.2"),
        row("slash within a name", get("X/Y: z"), Rejected(&[400]), "RFC 9110 5.6.2"),
        row("NUL within a name", get("X\0Y: z"), Rejected(&[400]), "RFC 9110 5.6.2"),
        row("byte above ASCII within a name", get("X\u{e9}: z"), Rejected(&[400]), "RFC 9110 5.6.2"),
        row("DEL within a name", get("X\x7f: z"), Rejected(&[400]), "RFC 9110 5.6.2"),
        row("NUL within a value", get("X: y\0z"), Rejected(&[400]), "RFC 9110 5.5: dangerous, MUST reject or replace"),
        row("control byte within a value", get("X: y\x01z"), Rejected(&[400]), "RFC 9110 5.5"),
        row("escape within a value", get("X: y\x1bz"), Rejected(&[400]), "RFC 9110 5.5"),
        row("vertical tab within a value", get("X: y\x0bz"), Rejected(&[400]), "RFC 9110 5.5"),
        row("form feed within a value", get("X: y\x0cz"), Rejected(&[400]), "RFC 9110 5.5"),
        row("DEL within a value", get("X: y\x7fz"), Rejected(&[400]), "RFC 9110 5.5"),
        row("CR within a value", get("X: y\rZ: z"), Rejected(&[400]), "RFC 9112 2.2, RFC 9110 5.5"),
        row("LF within a value", get("X: y\nZ: z"), Rejected(&[400]), "RFC 9112 2.2, RFC 9110 5.5"),
        row("CR CR LF after a value", get("X: y\r"), Rejected(&[400]), "RFC 9112 2.2"),
        row("a value folded with a space", get("X: y\r\n z"), Rejected(&[400]), "RFC 9112 5.2: obs-fold"),
        row("a value folded with a tab", get("X: y\r\n\tz"), Rejected(&[400]), "RFC 9112 5.2: obs-fold"),
        row("a folded line without text", get("X: y\r\n "), Rejected(&[400]), "RFC 9112 5.2: obs-fold"),
        row("a folded Host", "GET /row HTTP/1.1\r\nHost:\r\n test\r\n\r\n", Rejected(&[400]), "RFC 9112 5.2: obs-fold"),
        row("a folded length", post("Content-Length:\r\n 5", "hello"), Rejected(&[400]), "RFC 9112 5.2: obs-fold"),
        row("a folded coding", chunks("0\r\n\r\n").replace(": chunked", ":\r\n chunked"), Rejected(&[400]), "RFC 9112 5.2: obs-fold"),
        row("257 fields", format!("GET /row HTTP/1.1\r\nHost: test\r\n{many}\r\n"), Rejected(&[431]), "RFC 6585 5"),
        row("a head over 32 KiB", get(&format!("X: {}", "y".repeat(33 * 1024))), Rejected(&[431]), "RFC 6585 5"),
        row("a name over 32 KiB", get(&format!("{}: y", "X".repeat(33 * 1024))), Rejected(&[400, 431]), "RFC 6585 5"),
        row("an endless field", format!("GET /row HTTP/1.1\r\nHost: test\r\nX: {}", "y".repeat(80 * 1024)), Rejected(&[431]), "RFC 6585 5: bounded"),
    ]
}

#[rustfmt::skip]
fn lengths() -> Vec<Row> {
    let length = |value: &str| post(&format!("Content-Length: {value}"), "hello");
    vec![
        row("length and coding", post("Content-Length: 6\r\nTransfer-Encoding: chunked", "0\r\n\r\nG"), Rejected(&[400]), "RFC 9112 6.3: the classic case of request smuggling"),
        row("coding and length", post("Transfer-Encoding: chunked\r\nContent-Length: 6", "0\r\n\r\nG"), Rejected(&[400]), "RFC 9112 6.3"),
        row("length 0 and coding", post("Content-Length: 0\r\nTransfer-Encoding: chunked", "0\r\n\r\n"), Rejected(&[400]), "RFC 9112 6.3"),
        row("two lengths", post("Content-Length: 5\r\nContent-Length: 6", "hello"), Rejected(&[400]), "RFC 9112 6.3: unrecoverable"),
        row("the same length twice", post("Content-Length: 5\r\nContent-Length: 5", "hello"), Rejected(&[400]), "RFC 9112 6.3: may be rejected, and no honest client sends it"),
        row("a list of one length twice", length("5, 5"), Rejected(&[400]), "RFC 9112 6.3"),
        row("a list of two lengths", length("5, 6"), Rejected(&[400]), "RFC 9112 6.3"),
        row("length with a comma", length("5,"), Rejected(&[400]), "RFC 9110 8.6: 1*DIGIT"),
        row("length with a plus", length("+5"), Rejected(&[400]), "RFC 9110 8.6"),
        row("negative length", length("-1"), Rejected(&[400]), "RFC 9110 8.6"),
        row("negative zero length", length("-0"), Rejected(&[400]), "RFC 9110 8.6"),
        row("hexadecimal length", length("0x5"), Rejected(&[400]), "RFC 9110 8.6"),
        row("empty length", length(""), Rejected(&[400]), "RFC 9110 8.6"),
        row("length with a fraction", length("5.0"), Rejected(&[400]), "RFC 9110 8.6"),
        row("length with an exponent", length("5e0"), Rejected(&[400]), "RFC 9110 8.6"),
        row("length with a space within", length("5 5"), Rejected(&[400]), "RFC 9110 8.6"),
        row("length with an underscore", length("5_0"), Rejected(&[400]), "RFC 9110 8.6"),
        row("length in quotes", length("\"5\""), Rejected(&[400]), "RFC 9110 8.6"),
        row("length of letters", length("five"), Rejected(&[400]), "RFC 9110 8.6"),
        row("length with a control byte", length("5\x0b"), Rejected(&[400]), "RFC 9110 5.5"),
        row("length of 2^64", length("18446744073709551616"), Rejected(&[400, 413]), "RFC 9110 8.6: overflow"),
        row("length of 2^64 + 5", length("18446744073709551621"), Rejected(&[400, 413]), "RFC 9110 8.6: overflow that wraps to 5"),
        row("length of 30 digits", length(&"9".repeat(30)), Rejected(&[400, 413]), "RFC 9110 8.6: overflow"),
        row("space before the colon of the length", post("Content-Length : 5", "hello"), Rejected(&[400]), "RFC 9112 5.1"),
        row("length of 5 on GET with a second length", get("Content-Length: 5\r\ncontent-length: 0"), Rejected(&[400]), "RFC 9112 6.3"),
    ]
}

#[rustfmt::skip]
fn codings() -> Vec<Row> {
    let coding = |value: &str| post(&format!("Transfer-Encoding: {value}"), "0\r\n\r\n");
    vec![
        row("gzip before chunked", coding("gzip, chunked"), Rejected(&[501]), "RFC 9112 6.1: not understood"),
        row("gzip alone", coding("gzip"), Rejected(&[400, 501]), "RFC 9112 6.3: the length is unknown"),
        row("identity", coding("identity"), Rejected(&[400, 501]), "RFC 9112 7: withdrawn"),
        row("identity before chunked", coding("identity, chunked"), Rejected(&[400, 501]), "RFC 9112 7: withdrawn"),
        row("chunked before gzip", coding("chunked, gzip"), Rejected(&[400, 501]), "RFC 9112 6.3: chunked is not last"),
        row("chunked before identity", coding("chunked, identity"), Rejected(&[400, 501]), "RFC 9112 6.3"),
        row("chunked twice", coding("chunked, chunked"), Rejected(&[400]), "RFC 9112 6.1: MUST NOT"),
        row("two lines of chunked", post("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked", "0\r\n\r\n"), Rejected(&[400]), "RFC 9112 6.1"),
        row("two lines, the second identity", post("Transfer-Encoding: chunked\r\nTransfer-Encoding: identity", "0\r\n\r\n"), Rejected(&[400, 501]), "RFC 9112 6.3"),
        row("an unknown coding", coding("xchunked"), Rejected(&[400, 501]), "RFC 9112 6.3: the length is unknown"),
        row("chunked with a parameter", coding("chunked;q=1"), Rejected(&[400, 501]), "RFC 9112 7: chunked has none"),
        row("chunked in quotes", coding("\"chunked\""), Rejected(&[400, 501]), "RFC 9112 7: a token"),
        row("chunked with a space within", coding("chunk ed"), Rejected(&[400, 501]), "RFC 9112 7"),
        row("chunked after a vertical tab", coding("\x0bchunked"), Rejected(&[400]), "RFC 9110 5.5"),
        row("chunked before a vertical tab", coding("chunked\x0b"), Rejected(&[400]), "RFC 9110 5.5"),
        row("chunked after a comma", coding(", chunked"), Rejected(&[400, 501]), "RFC 9110 5.6.1: not needed, and parsers disagree"),
        row("chunked before a comma", coding("chunked,"), Rejected(&[400, 501]), "RFC 9110 5.6.1"),
        row("an empty coding", coding(""), Rejected(&[400, 501]), "RFC 9112 6.1"),
        row("an empty coding and a length", post("Transfer-Encoding:\r\nContent-Length: 5", "hello"), Rejected(&[400]), "RFC 9112 6.3"),
        row("an unknown coding and a length", post("Transfer-Encoding: x\r\nContent-Length: 5", "hello"), Rejected(&[400, 501]), "RFC 9112 6.3"),
        row("space before the colon of the coding", post("Transfer-Encoding : chunked\r\nContent-Length: 5", "0\r\n\r\n"), Rejected(&[400]), "RFC 9112 5.1"),
        row("chunked of HTTP/1.0", coding("chunked").replace("HTTP/1.1", "HTTP/1.0"), Rejected(&[400]), "RFC 9112 6.1: faulty framing"),
        row("chunked and length of HTTP/1.0", post("Content-Length: 5\r\nTransfer-Encoding: chunked", "0\r\n\r\n").replace("HTTP/1.1", "HTTP/1.0"), Rejected(&[400]), "RFC 9112 6.1"),
    ]
}

#[rustfmt::skip]
fn bodies() -> Vec<Row> {
    let trailers = |lines: &str| chunks(&format!("5\r\nhello\r\n0\r\n{lines}\r\n\r\n"));
    vec![
        row("chunk size of a letter", chunks("g\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("an empty chunk size", chunks("\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("chunk size with 0x", chunks("0x5\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1: HEXDIG"),
        row("chunk size with a plus", chunks("+5\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("negative chunk size", chunks("-5\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("space before the chunk size", chunks(" 5\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("space after the chunk size", chunks("5 \r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1.1: white space is only allowed before a semicolon"),
        row("underscore in the chunk size", chunks("0_5\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("chunk size of 2^64 + 5", chunks("10000000000000005\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400, 413]), "RFC 9112 7.1: overflow"),
        row("chunk size of 16 f", chunks("ffffffffffffffff\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400, 413]), "RFC 9112 7.1: 2^64 - 1 with its end overflows"),
        row("chunk size of 300 digits", chunks(&format!("{}5\r\nhello\r\n0\r\n\r\n", "0".repeat(300))), RejectedBody(&[400, 413]), "RFC 9112 7.1: bounded"),
        row("LF after the chunk size", chunks("5\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1: CRLF"),
        row("CR after the chunk size", chunks("5\rhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("CR CR LF after the chunk size", chunks("5\r\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("no line end after the chunk", chunks("5\r\nhello0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1: CRLF"),
        row("LF after the chunk", chunks("5\r\nhello\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("CR after the chunk", chunks("5\r\nhello\r0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("a chunk longer than its size", chunks("4\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("two bytes that are not CRLF after the chunk", chunks("5\r\nhelloXX0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("LF in an extension", chunks("5;a\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1.1: parsers disagree"),
        row("CR in an extension", chunks("5;a\rb\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1.1"),
        row("NUL in an extension", chunks("5;a\0\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1.1"),
        row("an extension over 256 bytes", chunks(&format!("5;a={}\r\nhello\r\n0\r\n\r\n", "b".repeat(300))), RejectedBody(&[400, 413]), "RFC 9112 7.1.1: bounded"),
        row("form feed before an extension", chunks("5\x0c;a=b\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1.1: spaces and tabs alone"),
        row("vertical tab before an extension", chunks("5\x0b;a=b\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1.1"),
        row("CR before an extension", chunks("5\r;a=b\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1.1"),
        row("form feed after the last chunk size", chunks("5\r\nhello\r\n0\x0c;a\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1.1"),
        row("an extension without a semicolon", chunks("5 a=b\r\nhello\r\n0\r\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1.1"),
        row("LF ends the body", chunks("5\r\nhello\r\n0\r\n\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("LF after the last chunk", chunks("5\r\nhello\r\n0\n\r\n"), RejectedBody(&[400]), "RFC 9112 7.1"),
        row("trailer without a colon", trailers("X"), RejectedBody(&[400]), "RFC 9112 7.1.2"),
        row("space before the colon of a trailer", trailers("X : y"), RejectedBody(&[400]), "RFC 9112 5.1"),
        row("trailer without a name", trailers(": y"), RejectedBody(&[400]), "RFC 9112 5.1"),
        row("NUL within a trailer", trailers("X: y\0"), RejectedBody(&[400]), "RFC 9110 5.5"),
        row("LF within a trailer", trailers("X: y\nZ: z"), RejectedBody(&[400]), "RFC 9112 2.2"),
        row("a folded trailer", trailers("X: y\r\n z"), RejectedBody(&[400]), "RFC 9112 5.2"),
        row("length as a trailer", trailers("Content-Length: 5"), RejectedBody(&[400]), "RFC 9110 6.5.1: MUST NOT"),
        row("coding as a trailer", trailers("Transfer-Encoding: chunked"), RejectedBody(&[400]), "RFC 9110 6.5.1: MUST NOT"),
        row("Host as a trailer", trailers("Host: other"), RejectedBody(&[400]), "RFC 9110 6.5.1: MUST NOT"),
        row("trailers over 8 KiB", trailers(&format!("X: {}", "y".repeat(9 * 1024))), RejectedBody(&[400, 431]), "RFC 9112 7.1.2: bounded"),
        row("300 trailers", trailers(&vec!["X: y"; 300].join("\r\n")), RejectedBody(&[400, 431]), "RFC 9112 7.1.2: bounded"),
    ]
}

#[rustfmt::skip]
fn unusual_but_valid() -> Vec<Row> {
    let line = |target: &str| served(&format!("GET {target} HTTP/1.1"));
    let here = || line("/row");
    let posted = || served("POST /row HTTP/1.1");
    let long = format!("/{}", "a".repeat(8 * 1024 - 1));
    let many: String = (0..255).map(|number| format!("X-{number}: y\r\n")).collect();
    vec![
        row("CRLF before the request line", format!("\r\n{}", get("X: y")), here(), "RFC 9112 2.2: at least one SHOULD be skipped"),
        row("three CRLF before the request line", format!("\r\n\r\n\r\n{}", get("X: y")), here(), "RFC 9112 2.2"),
        row("no white space before a value", get("X:y"), here(), "RFC 9112 5: optional").with("x", "y"),
        row("much white space around a value", get("X: \t y z \t "), here(), "RFC 9112 5.1: not part of it").with("x", "y z"),
        row("an empty value", get("X:"), here(), "RFC 9110 5.5").with("x", ""),
        row("bytes above ASCII in a value", get("X: \u{e9}\u{ff}"), here(), "RFC 9110 5.5: obs-text passes as it is").with("x", "\u{e9}\u{ff}"),
        row("every token character in a name", get("X!#$%&'*+-.^_`|~9: y"), here(), "RFC 9110 5.6.2").with("x!#$%&'*+-.^_`|~9", "y"),
        row("an unknown method", "BREW /row HTTP/1.1\r\nHost: test\r\n\r\n", served("BREW /row HTTP/1.1"), "RFC 9110 9.1: methods are open"),
        row("a method in lower case", "get /row HTTP/1.1\r\nHost: test\r\n\r\n", served("get /row HTTP/1.1"), "RFC 9110 9.1: another method"),
        row("OPTIONS for the server", "OPTIONS * HTTP/1.1\r\nHost: test\r\n\r\n", served("OPTIONS * HTTP/1.1"), "RFC 9112 3.2.4"),
        row("OPTIONS for the server, absolute", "OPTIONS http://shop.example HTTP/1.1\r\nHost: test\r\n\r\n", served("OPTIONS * HTTP/1.1"), "RFC 9112 3.2.4").with("host", "shop.example"),
        row("absolute-form", "GET http://shop.example/row?a=b HTTP/1.1\r\nHost: test\r\n\r\n", line("/row?a=b"), "RFC 9112 3.2.2: the target wins, Host is replaced").with("host", "shop.example"),
        row("absolute-form without a path", "GET http://shop.example?a=b HTTP/1.1\r\nHost: test\r\n\r\n", line("/?a=b"), "RFC 9112 3.2.1: / then").with("host", "shop.example"),
        row("absolute-form in upper case", "GET HTTP://shop.example:8080/row HTTP/1.1\r\nHost: test\r\n\r\n", here(), "RFC 3986 3.1").with("host", "shop.example:8080"),
        row("a colon and a double slash in the path", "GET //a:b//c HTTP/1.1\r\nHost: test\r\n\r\n", line("//a:b//c"), "RFC 3986 3.3: the node interprets the path"),
        row("dots and percent in the path", "GET /a/../%2e%2E/b%00?%zz HTTP/1.1\r\nHost: test\r\n\r\n", line("/a/../%2e%2E/b%00?%zz"), "RFC 9112 3.2: passed on as it is"),
        row("target of 8 KiB", format!("GET {long} HTTP/1.1\r\nHost: test\r\n\r\n"), line(&long), "RFC 9112 3: 8000 bytes at least"),
        row("256 fields", format!("GET /row HTTP/1.1\r\nHost: test\r\n{many}\r\n"), here(), "the bound itself").with("x-254", "y"),
        row("a field of 16 KiB", get(&format!("X: {}", "y".repeat(16 * 1024))), here(), "within the bound"),
        row("Host with a port", "GET /row HTTP/1.1\r\nHost: test:8080\r\n\r\n", here(), "RFC 9110 7.2").with("host", "test:8080"),
        row("Host of IPv6", "GET /row HTTP/1.1\r\nHost: [2001:db8::1]:80\r\n\r\n", here(), "RFC 9110 7.2").with("host", "[2001:db8::1]:80"),
        row("version HTTP/1.2", "GET /row HTTP/1.2\r\nHost: test\r\n\r\n", here(), "RFC 9110 2.5: read as the latest minor version that is known"),
        row("HTTP/1.0 without Host", "GET /row HTTP/1.0\r\n\r\n", here(), "RFC 9112 3.2: only HTTP/1.1 requires it").closes(),
        row("Connection: close", get("Connection: close"), here(), "RFC 9112 9.6").without("x").closes(),
        row("Connection: close in a list", get("Connection: foo, CLOSE"), here(), "RFC 9110 7.6.1").closes(),
        row("POST without a length", post("X: y", ""), posted(), "RFC 9112 6.3: no body then"),
        row("a body on GET", "GET /row HTTP/1.1\r\nHost: test\r\nContent-Length: 5\r\n\r\nhello", here(), "RFC 9110 9.3.1: no meaning, but framed").body(5),
        row("length with zeros in front", post("Content-Length: 0005", "hello"), posted(), "RFC 9110 8.6: 1*DIGIT").body(5),
        row("coding in upper case", post("TRANSFER-ENCODING: CHUNKED", "5\r\nhello\r\n0\r\n\r\n"), posted(), "RFC 9112 7: case-insensitive").body(5),
        row("chunk size in upper case with zeros", chunks("000A\r\n0123456789\r\n0\r\n\r\n"), posted(), "RFC 9112 7.1").body(10),
        row("white space before extensions", chunks("5 \t;a=b\r\nhello\r\n0\t;last\r\n\r\n"), posted(), "RFC 9112 7.1.1: BWS").body(5),
        row("extensions", chunks("5;a=b;c=\"d;e\"\r\nhello\r\n0;last\r\n\r\n"), posted(), "RFC 9112 7.1.1: read and dropped").body(5),
        row("a trailer", chunks("5\r\nhello\r\n0\r\nX-Checksum: 1\r\n\r\n"), posted(), "RFC 9112 7.1.2").body(5),
        row("chunks of one byte", chunks("1\r\nh\r\n1\r\ni\r\n0\r\n\r\n"), posted(), "RFC 9112 7.1").body(2),
        row("two requests at once", format!("{}{}", post("Content-Length: 5", "hello"), get("X: y")), Served(vec!["POST /row HTTP/1.1".into(), "GET /row HTTP/1.1".into()]), "RFC 9112 9.3.2").body(5),
        row("CRLF between two requests", format!("{}\r\n{}", post("Content-Length: 5", "hello"), get("X: y")), Served(vec!["POST /row HTTP/1.1".into(), "GET /row HTTP/1.1".into()]), "RFC 9112 2.2").body(5),
        row("h2c offered", get("Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAoAAAAAIAAAAA"), here(), "RFC 9110 7.8: an offer may be ignored; the node does not get it").without("upgrade").without("http2-settings"),
        row("h2c offered in a list", get("Connection: Upgrade, HTTP2-Settings\r\nUpgrade: H2C, foo\r\nHTTP2-Settings: AAMAAABk"), here(), "RFC 9110 7.8").without("http2-settings"),
        row("Upgrade without Connection", get("Upgrade: websocket"), here(), "RFC 9110 7.8: not meant for this hop").without("upgrade"),
        row("Upgrade of HTTP/1.0", "GET /row HTTP/1.0\r\nHost: test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n", here(), "RFC 9110 7.8: MUST ignore").without("upgrade").closes(),
        row("Connection names Host", get("Connection: Host"), here(), "RFC 9110 7.6.1: not for end-to-end fields").with("host", "test"),
        row("Connection names the length", post("Connection: Content-Length\r\nContent-Length: 5", "hello"), posted(), "RFC 9110 7.6.1").body(5),
        row("Connection names a field that the peer adds", get("Connection: X-Forwarded-For"), here(), "RFC 9110 7.6.1: the client cannot drop a field that this hop adds").with("x-forwarded-for", "127.0.0.1"),
        row("Expect: 100-continue without a body", get("Expect: 100-continue"), here(), "RFC 9110 10.1.1"),
        row("Expect of HTTP/1.0", "GET /row HTTP/1.0\r\nHost: test\r\nExpect: 100-continue\r\n\r\n", here(), "RFC 9110 10.1.1: MUST ignore").closes(),
        row("another Expect", get("Expect: tea"), Declined(&[417]), "RFC 9110 10.1.1"),
        row("another Expect beside a body", post("Expect: tea\r\nContent-Length: 5", "hello"), Declined(&[417]), "RFC 9110 10.1.1"),
    ]
}

/// Sends the request of one row, and returns an error if its result or one of the next responses is wrong.
fn try_row(row: &Row, front: &Front, node: &TestNode, other_client: &mut RawClient) -> Result<(), String> {
    node.forget();
    let mut client = RawClient::connect(front.listener("web"));
    client.set_timeout(CLOSE_TIMEOUT);
    let mut request = bytes(&row.request);
    if matches!(row.expected, Rejected(_) | RejectedBody(_)) {
        request.extend_from_slice(EXTRA_REQUEST.as_bytes());
    }
    // The peer may reject the request and close the connection before everything is sent.
    let _ = client.send(&request);
    let response_count = if let Served(lines) = &row.expected {
        lines.len()
    } else {
        1
    };
    let mut stays_open = true;
    for _ in 0..response_count {
        let response = match client.read_response("GET") {
            Ok(response) => response,
            Err(error) => return Err(format!("got no response: {error:?}")),
        };
        let allowed = match &row.expected {
            Rejected(statuses) | Declined(statuses) | RejectedBody(statuses) => statuses,
            Served(_) => &[200][..],
        };
        if !allowed.contains(&response.status) {
            return Err(format!("got {}", response.status));
        }
        stays_open = response.head.keeps_alive();
    }
    let closes = row.closes || matches!(row.expected, Rejected(_) | RejectedBody(_));
    if closes || !stays_open {
        match client.end(CLOSE_TIMEOUT) {
            End::Closed | End::Reset => {}
            end => return Err(format!("the connection did not close: {end:?}")),
        }
        if matches!(row.expected, Served(_)) && !closes {
            return Err("the connection closed".into());
        }
    } else {
        check_next_request(&mut client, "on the same connection")?;
    }
    check_next_request(other_client, "on another connection")?;
    node.inspect(|seen| {
        let requests: Vec<&SeenRequest> = seen
            .requests
            .iter()
            .filter(|seen| !seen.line.contains("/after"))
            .collect();
        check_node_record(row, &requests)?;
        if seen.faults.is_empty() {
            Ok(())
        } else {
            Err(format!("the node got {:?}", seen.faults))
        }
    })
}

fn check_next_request(client: &mut RawClient, connection: &str) -> Result<(), String> {
    match client.request("GET /after HTTP/1.1\r\nHost: test\r\n\r\n") {
        Ok(response) if response.status == 200 && response.text() == "a\n" => Ok(()),
        Ok(response) => Err(format!(
            "the next request {connection} got {} {:?}",
            response.status,
            response.text()
        )),
        Err(error) => Err(format!("the next request {connection} got {error:?}")),
    }
}

fn check_node_record(row: &Row, requests: &[&SeenRequest]) -> Result<(), String> {
    let lines: Vec<&str> = requests.iter().map(|request| request.line.as_str()).collect();
    match &row.expected {
        Rejected(_) | Declined(_) if !lines.is_empty() => return Err(format!("the node saw {lines:?}")),
        RejectedBody(_) if lines.len() > 1 || requests.iter().any(|request| request.whole) => {
            return Err(format!("the node got a complete request: {lines:?}"));
        }
        Served(expected) if lines != *expected => return Err(format!("the node saw {lines:?}")),
        Rejected(_) | Declined(_) | RejectedBody(_) => return Ok(()),
        Served(_) => {}
    }
    let first = requests[0];
    for &(name, expected) in &row.fields {
        if first.field(name) != expected {
            return Err(format!("the node saw {name}: {:?}", first.field(name)));
        }
    }
    if first.body_bytes != row.body_bytes {
        return Err(format!("the node saw a body of {} bytes", first.body_bytes));
    }
    Ok(())
}

#[test]
fn invalid_requests_are_rejected_and_unusual_ones_served() {
    let node = TestNode::start("a");
    let front = Front::start(&Settings::one("web", "http", [node.address()]));
    let mut other_client = RawClient::connect(front.listener("web"));
    let rows: Vec<Row> = [
        start_lines(),
        targets(),
        hosts(),
        fields(),
        lengths(),
        codings(),
        bodies(),
        unusual_but_valid(),
    ]
    .into_iter()
    .flatten()
    .collect();
    let invalid = rows.iter().filter(|row| !matches!(row.expected, Served(_))).count();
    assert!(invalid >= 80, "only {invalid} rows of invalid requests");

    let mut failures = Vec::new();
    for row in &rows {
        if let Err(failure) = try_row(row, &front, &node, &mut other_client) {
            let start: String = row.request.escape_debug().take(160).collect();
            failures.push(format!(
                "{}: {failure}; expected {:?} ({})\n    {start}",
                row.name, row.expected, row.reason
            ));
            other_client = RawClient::connect(front.listener("web"));
        }
    }
    report::line(&format!(
        "{invalid} invalid and {} unusual requests, {} with an unexpected result",
        rows.len() - invalid,
        failures.len()
    ));
    let failures = failures.join("\n");
    if front.is_peer() {
        assert!(failures.is_empty(), "{failures}");
    } else {
        report::line(&failures);
    }
}

#[test]
fn an_incomplete_request_is_never_treated_as_complete() {
    let node = TestNode::start("a");
    let front = Front::start(&Settings::one("web", "http", [node.address()]));
    for request in [
        "GET /row HT",
        "GET /row HTTP/1.1\r\nHost: test\r\n",
        "POST /row HTTP/1.1\r\nHost: test\r\nContent-Length: 10\r\n\r\nhello",
        "POST /row HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n",
        "POST /row HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n",
    ] {
        node.forget();
        let mut client = RawClient::connect(front.listener("web"));
        client.send(request).unwrap();
        client.shutdown_write();
        match client.read_response("GET") {
            Ok(response) => assert!(
                (400..=499).contains(&response.status),
                "{request:?}: {}",
                response.head.start
            ),
            Err(error) => {
                assert!(
                    matches!(error, ResponseError::Closed | ResponseError::Reset),
                    "{request:?}: {error:?}"
                );
            }
        }
        assert_eq!(RawClient::connect(front.listener("web")).get("/after").text(), "a\n");
        assert!(
            !node
                .seen()
                .requests
                .iter()
                .any(|seen| seen.line.contains("/row") && seen.whole),
            "{request:?}"
        );
    }
}
