//! Tables of malformed, hostile and incomplete responses of nodes, and of unusual valid ones, with what the client
//! gets.
//!
//! After each row, the same client connection (if it stays open) and another one must get correct responses: a bad
//! response never affects the next request. Each character of a row is one byte. rustfmt skips the tables to keep one
//! row per line.
//!
//! `CLUSTER_TESTS_FRONT=nginx` (or `haproxy`) runs the same rows against that proxy and prints the differences.

use std::time::Duration;

use cluster_tests::front::Front;
use cluster_tests::http2::{self, Http2};
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::raw::{End, RawClient, ResponseError};
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::WAIT_TIMEOUT;

use Expected::{Forwarded, Incomplete, LocalReply};
use Then::{Close, Hang, Keep, Reset};

/// Time in which a connection must close after an error.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A second response after the first one. No client may get it.
const EXTRA_RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nhidden";

/// The result that the client must get.
#[derive(Clone, Debug)]
enum Expected {
    /// A response of the peer itself with this status.
    LocalReply(u16),
    /// The response of the node with this status and body.
    Forwarded(u16, String),
    /// The beginning of the response and then a closed connection, or 502 if the peer had not forwarded anything yet.
    Incomplete,
}

struct Row {
    name: &'static str,
    method: &'static str,
    response: String,
    then: Then,
    expected: Expected,
    reason: &'static str,
    /// Whether the peer must reuse the connection to the node.
    reused: bool,
}

fn row(name: &'static str, response: impl Into<String>, then: Then, expected: Expected, reason: &'static str) -> Row {
    Row {
        name,
        method: "GET",
        response: response.into(),
        then,
        expected,
        reason,
        reused: false,
    }
}

impl Row {
    fn to(mut self, method: &'static str) -> Self {
        self.method = method;
        self
    }

    fn reused(mut self) -> Self {
        self.reused = true;
        self
    }
}

/// Returns a response with this field line and a body with `Content-Length`.
fn ok(line: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n{line}\r\n\r\nhello")
}

/// Returns a response with these field lines and this body.
fn with_fields(fields: &str, body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\n{fields}\r\n\r\n{body}")
}

/// Returns a response with this number of fields.
fn with_field_count(count: usize) -> String {
    let more: String = (1..count).map(|number| format!("X-{number}: y\r\n")).collect();
    with_fields(&format!("{more}Content-Length: 5"), "hello")
}

/// Returns a chunked response. The body is sent as it is, with its chunk sizes.
fn chunks(body: &str) -> String {
    with_fields("Transfer-Encoding: chunked", body)
}

fn forwarded(body: &str) -> Expected {
    Forwarded(200, body.to_owned())
}

#[rustfmt::skip]
fn heads() -> Vec<Row> {
    vec![
        row("no HTTP at all", "220 mail.example ESMTP\r\n\r\n", Close, LocalReply(502), "RFC 9112 4"),
        row("random bytes", "\x16\x03\x01\0\u{ff}\u{fe}\r\n\r\n", Close, LocalReply(502), "RFC 9112 4"),
        row("closed without a response", "", Close, LocalReply(502), "RFC 9112 9.5: closed before the response"),
        row("reset without a response", "", Reset, LocalReply(502), "RFC 9112 9.5"),
        row("no response and an open connection", "", Hang, LocalReply(504), "RFC 9110 15.6.5: response timeout"),
        row("half a head, then silence", "HTTP/1.1 200 OK\r\nX: ", Hang, LocalReply(504), "RFC 9110 15.6.5"),
        row("half a status line", "HTTP/1.1 20", Close, LocalReply(502), "RFC 9112 8: cut within the head"),
        row("half a head", "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n", Close, LocalReply(502), "RFC 9112 8"),
        row("half a head, then a reset", "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n", Reset, LocalReply(502), "RFC 9112 8"),
        row("HTTP/0.9", "hello", Close, LocalReply(502), "RFC 9112 4: no status line"),
        row("version HTTP/2.0", "HTTP/2.0 200 OK\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 2.3"),
        row("version in lower case", "http/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 2.3"),
        row("another protocol", "ICY 200 OK\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 2.3"),
        row("status of two digits", "HTTP/1.1 99 Low\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 4: 3DIGIT"),
        row("status of four digits", "HTTP/1.1 1000 High\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 4"),
        row("status 000", "HTTP/1.1 000 None\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9110 15: 100 to 599"),
        row("status 600", "HTTP/1.1 600 High\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9110 15: 100 to 599"),
        row("status of letters", "HTTP/1.1 OK 200\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 4"),
        row("negative status", "HTTP/1.1 -20 OK\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 4"),
        row("two spaces before the status", "HTTP/1.1  200 OK\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 4"),
        row("NUL in the reason", "HTTP/1.1 200 O\0K\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 4"),
        row("CR in the reason", "HTTP/1.1 200 O\rK\r\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 2.2"),
        row("LF ends the status line", "HTTP/1.1 200 OK\nContent-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 2.2"),
        row("LF ends all lines but the last", "HTTP/1.1 200 OK\nContent-Length: 5\n\r\nhello", Keep, LocalReply(502), "RFC 9112 2.2"),
        row("white space before the first field", "HTTP/1.1 200 OK\r\n Content-Length: 5\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 2.2"),
        row("a folded value", ok("X: y\r\n z"), Keep, LocalReply(502), "RFC 9112 5.2: obs-fold"),
        row("a folded length", with_fields("Content-Length:\r\n 5", "hello"), Keep, LocalReply(502), "RFC 9112 5.2"),
        row("space before the colon", ok("X : y"), Keep, LocalReply(502), "RFC 9112 5.1: remove or reject"),
        row("no colon", ok("X"), Keep, LocalReply(502), "RFC 9112 5"),
        row("no name", ok(": y"), Keep, LocalReply(502), "RFC 9110 5.1"),
        row("NUL in a value", ok("X: y\0z"), Keep, LocalReply(502), "RFC 9110 5.5"),
        row("control byte in a value", ok("X: y\x01z"), Keep, LocalReply(502), "RFC 9110 5.5"),
        row("a field smuggled in by CR", ok("X: y\rSet-Cookie: a=b"), Keep, LocalReply(502), "RFC 9112 2.2"),
        row("a field smuggled in by LF", ok("X: y\nSet-Cookie: a=b"), Keep, LocalReply(502), "RFC 9112 2.2"),
        row("a response smuggled in by CR", ok("X: y\r\rHTTP/1.1 200 OK"), Keep, LocalReply(502), "RFC 9112 2.2"),
        row("a name with a byte above ASCII", ok("X\u{e9}: y"), Keep, LocalReply(502), "RFC 9110 5.6.2"),
        row("257 fields", with_field_count(257), Keep, LocalReply(502), "bounded"),
        row("a head over 32 KiB", ok(&format!("X: {}", "y".repeat(33 * 1024))), Keep, LocalReply(502), "bounded"),
        row("an endless head", format!("HTTP/1.1 200 OK\r\nX: {}", "y".repeat(200 * 1024)), Hang, LocalReply(502), "bounded"),
        row("101 without an upgrade request", "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n", Keep, LocalReply(502), "RFC 9110 7.8: MUST NOT"),
        row("100 interim responses", format!("{}{}", "HTTP/1.1 103 Early Hints\r\n\r\n".repeat(100), ok("X: y")), Keep, LocalReply(502), "RFC 9110 15.2: bounded"),
    ]
}

#[rustfmt::skip]
fn bodies() -> Vec<Row> {
    vec![
        row("length and coding", with_fields("Content-Length: 5\r\nTransfer-Encoding: chunked", "0\r\n\r\n"), Keep, LocalReply(502), "RFC 9112 6.3: response splitting"),
        row("coding and length", with_fields("Transfer-Encoding: chunked\r\nContent-Length: 5", "0\r\n\r\n"), Keep, LocalReply(502), "RFC 9112 6.3"),
        row("two lengths", with_fields("Content-Length: 5\r\nContent-Length: 6", "hello!"), Keep, LocalReply(502), "RFC 9112 6.3: MUST 502"),
        row("a list of two lengths", with_fields("Content-Length: 5, 6", "hello!"), Keep, LocalReply(502), "RFC 9112 6.3"),
        row("length with a plus", with_fields("Content-Length: +5", "hello"), Keep, LocalReply(502), "RFC 9110 8.6"),
        row("negative length", with_fields("Content-Length: -5", "hello"), Keep, LocalReply(502), "RFC 9110 8.6"),
        row("empty length", with_fields("Content-Length:", "hello"), Keep, LocalReply(502), "RFC 9110 8.6"),
        row("hexadecimal length", with_fields("Content-Length: 0x5", "hello"), Keep, LocalReply(502), "RFC 9110 8.6"),
        row("length of 2^64 + 5", with_fields("Content-Length: 18446744073709551621", "hello"), Keep, LocalReply(502), "RFC 9110 8.6: overflow"),
        row("an unknown coding", with_fields("Transfer-Encoding: gzip", "hello"), Close, LocalReply(502), "RFC 9112 6.1: the peer requested none"),
        row("gzip before chunked", with_fields("Transfer-Encoding: gzip, chunked", "0\r\n\r\n"), Keep, LocalReply(502), "RFC 9112 6.1"),
        row("chunked twice", with_fields("Transfer-Encoding: chunked, chunked", "0\r\n\r\n"), Keep, LocalReply(502), "RFC 9112 6.1"),
        row("chunked of HTTP/1.0", chunks("5\r\nhello\r\n0\r\n\r\n").replace("HTTP/1.1", "HTTP/1.0"), Close, LocalReply(502), "RFC 9112 6.1: faulty framing"),
        row("length on 204 and a body", "HTTP/1.1 204 No Content\r\n\r\nhidden", Keep, Forwarded(204, String::new()), "RFC 9110 15.3.5: the rest is discarded"),
        row("a response after 204", format!("HTTP/1.1 204 No Content\r\n\r\n{EXTRA_RESPONSE}"), Keep, Forwarded(204, String::new()), "RFC 9112 6.3"),
        row("a response after 304", format!("HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n{EXTRA_RESPONSE}"), Keep, Forwarded(304, String::new()), "RFC 9112 6.3"),
        row("a response after a counted body", format!("{}{EXTRA_RESPONSE}", ok("X: y")), Keep, forwarded("hello"), "RFC 9112 9.2: it has no request"),
        row("extra bytes after a counted body", format!("{}\r\n\r\nhidden", ok("X: y")), Keep, forwarded("hello"), "RFC 9112 9.2"),
        row("a response after the last chunk", format!("{}{EXTRA_RESPONSE}", chunks("5\r\nhello\r\n0\r\n\r\n")), Keep, forwarded("hello"), "RFC 9112 9.2"),
        row("a body to HEAD", ok("X: y"), Keep, forwarded(""), "RFC 9110 9.3.2: MUST NOT; the rest is discarded").to("HEAD"),
        row("a counted body cut", with_fields("Content-Length: 10", "hello"), Close, Incomplete, "RFC 9112 8: incomplete"),
        row("a counted body reset", with_fields("Content-Length: 10", "hello"), Reset, Incomplete, "RFC 9112 8"),
        row("chunks cut between two", chunks("5\r\nhello\r\n"), Close, Incomplete, "RFC 9112 8: no last chunk"),
        row("chunks cut within one", chunks("a\r\nhello"), Close, Incomplete, "RFC 9112 8"),
        row("chunks cut before the empty line", chunks("5\r\nhello\r\n0\r\n"), Close, Incomplete, "RFC 9112 8"),
        row("chunk size of a letter", chunks("5\r\nhello\r\ng\r\n"), Close, Incomplete, "RFC 9112 7.1"),
        row("negative chunk size", chunks("5\r\nhello\r\n-1\r\n"), Close, Incomplete, "RFC 9112 7.1"),
        row("chunk size of 2^64 + 5", chunks("5\r\nhello\r\n10000000000000005\r\nhello\r\n0\r\n\r\n"), Close, Incomplete, "RFC 9112 7.1: overflow"),
        row("LF after a chunk size", chunks("5\r\nhello\r\n5\nhello\r\n0\r\n\r\n"), Close, Incomplete, "RFC 9112 7.1"),
        row("a chunk longer than its size", chunks("5\r\nhello\r\n4\r\nhello\r\n0\r\n\r\n"), Close, Incomplete, "RFC 9112 7.1"),
        row("an extension over 256 bytes", chunks(&format!("5\r\nhello\r\n5;{}\r\nhello\r\n0\r\n\r\n", "a".repeat(300))), Close, Incomplete, "RFC 9112 7.1.1: bounded"),
        row("trailer without a colon", chunks("5\r\nhello\r\n0\r\nX\r\n\r\n"), Close, Incomplete, "RFC 9112 7.1.2"),
        row("length as a trailer", chunks("5\r\nhello\r\n0\r\nContent-Length: 5\r\n\r\n"), Close, Incomplete, "RFC 9110 6.5.1"),
        row("trailers over 8 KiB", chunks(&format!("5\r\nhello\r\n0\r\nX: {}\r\n\r\n", "y".repeat(9 * 1024))), Close, Incomplete, "RFC 9112 7.1.2: bounded"),
    ]
}

#[rustfmt::skip]
fn unusual_but_valid() -> Vec<Row> {
    vec![
        row("HTTP/1.0 to its close", "HTTP/1.0 200 OK\r\n\r\nhello", Close, forwarded("hello"), "RFC 9112 6.3: until the connection ends"),
        row("HTTP/1.0 with a length", "HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello", Close, forwarded("hello"), "RFC 9112 9.3"),
        row("HTTP/1.1 to its close", "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhello", Close, forwarded("hello"), "RFC 9112 6.3"),
        row("to its close and empty", "HTTP/1.1 200 OK\r\n\r\n", Close, forwarded(""), "RFC 9112 6.3"),
        row("version HTTP/1.2", "HTTP/1.2 200 OK\r\nContent-Length: 5\r\n\r\nhello", Keep, forwarded("hello"), "RFC 9110 2.5").reused(),
        row("256 fields", with_field_count(256), Keep, forwarded("hello"), "the bound itself; nginx has none").reused(),
        row("no reason and no space", "HTTP/1.1 200\r\nContent-Length: 5\r\n\r\nhello", Keep, forwarded("hello"), "RFC 9112 4: many leave the space out").reused(),
        row("no reason", "HTTP/1.1 200 \r\nContent-Length: 5\r\n\r\nhello", Keep, forwarded("hello"), "RFC 9112 4: optional").reused(),
        row("a reason above ASCII", "HTTP/1.1 200 Tr\u{e8}s bien\r\nContent-Length: 5\r\n\r\nhello", Keep, forwarded("hello"), "RFC 9112 4: obs-text").reused(),
        row("an unknown status", "HTTP/1.1 299 Fine\r\nContent-Length: 5\r\n\r\nhello", Keep, Forwarded(299, "hello".into()), "RFC 9110 15: by its class").reused(),
        row("an error of the node's own", "HTTP/1.1 500 Oops\r\nContent-Length: 5\r\n\r\nhello", Keep, Forwarded(500, "hello".into()), "RFC 9110 15.6: forwarded unchanged").reused(),
        row("no white space before a value", "HTTP/1.1 200 OK\r\nContent-Length:5\r\n\r\nhello", Keep, forwarded("hello"), "RFC 9112 5").reused(),
        row("much white space around a value", with_fields("Content-Length: \t 5 \t ", "hello"), Keep, forwarded("hello"), "RFC 9112 5.1").reused(),
        row("bytes above ASCII in a value", ok("X: \u{e9}"), Keep, forwarded("hello"), "RFC 9110 5.5: obs-text").reused(),
        row("coding in upper case", with_fields("TRANSFER-ENCODING: Chunked", "5\r\nhello\r\n0\r\n\r\n"), Keep, forwarded("hello"), "RFC 9112 7").reused(),
        row("chunk sizes of 16 digits", chunks("0000000000000005\r\nhello\r\n0000000000000000\r\n\r\n"), Keep, forwarded("hello"), "RFC 9112 7.1: any number of digits").reused(),
        row("extensions and a trailer", chunks("5;a=\"b;c\"\r\nhello\r\n0\r\nX: y\r\n\r\n"), Keep, forwarded("hello"), "RFC 9112 7.1").reused(),
        row("trailers that come too late to have an effect", chunks("5\r\nhello\r\n0\r\nSet-Cookie: a=b\r\nDate: x\r\nContent-Type: y\r\nCache-Control: z\r\n\r\n"), Keep, forwarded("hello"), "RFC 9110 6.5.1: dropped, the body is whole").reused(),
        row("a length without a body to HEAD", with_fields("Content-Length: 5", ""), Keep, forwarded(""), "RFC 9110 9.3.2; a body may follow by mistake").to("HEAD"),
        row("chunked without a body to HEAD", with_fields("Transfer-Encoding: chunked", ""), Keep, forwarded(""), "RFC 9110 9.3.2").to("HEAD"),
        row("204", "HTTP/1.1 204 No Content\r\n\r\n", Keep, Forwarded(204, String::new()), "RFC 9110 15.3.5").reused(),
        row("204 with an empty body", "HTTP/1.1 204 No Content\r\nContent-Length: 0\r\n\r\n", Keep, Forwarded(204, String::new()), "RFC 9110 8.6: MUST NOT, and has one meaning").reused(),
        row("a length without a body on 204", "HTTP/1.1 204 No Content\r\nContent-Length: 5\r\n\r\n", Keep, Forwarded(204, String::new()), "RFC 9110 8.6: MUST NOT; a body may follow by mistake"),
        row("chunked without a body on 204", "HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n", Keep, Forwarded(204, String::new()), "RFC 9112 6.1: MUST NOT; a body may follow by mistake"),
        row("chunked without a body on 304", "HTTP/1.1 304 Not Modified\r\nTransfer-Encoding: chunked\r\n\r\n", Keep, Forwarded(304, String::new()), "RFC 9112 6.1; a body may follow by mistake"),
        row("one interim response", format!("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n{}", ok("X: y")), Keep, forwarded("hello"), "RFC 9110 15.2").reused(),
        row("two interim responses", format!("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 102 Processing\r\n\r\n{}", ok("X: y")), Keep, forwarded("hello"), "RFC 9110 15.2.1: a 100 without Expect is dropped").reused(),
        row("LF ends every line", "HTTP/1.1 200 OK\nContent-Length: 5\n\nhello", Keep, forwarded("hello"), "RFC 9112 2.2: may be recognized"),
        row("LF ends every line of an interim response", format!("HTTP/1.1 103 Early Hints\nLink: </a>\n\n{}", ok("X: y")), Keep, forwarded("hello"), "RFC 9112 2.2"),
        row("the same length twice", with_fields("Content-Length: 5\r\nContent-Length: 5", "hello"), Keep, forwarded("hello"), "RFC 9112 6.3: one value"),
        row("a list of one length", with_fields("Content-Length: 5, 5, 5", "hello"), Keep, forwarded("hello"), "RFC 9112 6.3: one value"),
        row("the same length twice to HEAD", with_fields("Content-Length: 5\r\nContent-Length: 5", ""), Keep, forwarded(""), "RFC 9112 6.3").to("HEAD"),
        row("chunk sizes padded to four characters", chunks("5   \r\nhello\r\n0   \r\n\r\n"), Keep, forwarded("hello"), "RFC 9112 7.1: not allowed, and has one meaning"),
        row("a tab after the last chunk size", chunks("5\r\nhello\r\n0\t\r\n\r\n"), Keep, forwarded("hello"), "RFC 9112 7.1"),
        row("a field of 16 KiB", ok(&format!("X: {}", "y".repeat(16 * 1024))), Keep, forwarded("hello"), "within the bound").reused(),
    ]
}

/// Lists invalid responses and their results in a pool with `accept_invalid_responses`, which reads them as nginx does.
#[rustfmt::skip]
fn invalid_and_accepted() -> Vec<Row> {
    let chunked = "Transfer-Encoding: chunked";
    vec![
        row("version HTTP/2.0", ok("X: y").replace("HTTP/1.1", "HTTP/2.0"), Keep, forwarded("hello"), "RFC 9112 2.3"),
        row("status 999", ok("X: y").replace("200 OK", "999 Request denied"), Keep, Forwarded(999, "hello".into()), "RFC 9110 15: 100 to 599"),
        row("a status of two parts", ok("X: y").replace("200 OK", "404.7 Denied"), Keep, Forwarded(404, "hello".into()), "RFC 9112 4"),
        row("status 000", ok("X: y").replace("200 OK", "000 None"), Keep, LocalReply(502), "RFC 9110 15"),
        row("length and coding", with_fields(&format!("Content-Length: 9\r\n{chunked}"), "5\r\nhello\r\n0\r\n\r\n"), Keep, forwarded("hello"), "RFC 9112 6.3: the coding overrides"),
        row("coding and length to HEAD", with_fields(&format!("{chunked}\r\nContent-Length: 9"), ""), Keep, forwarded(""), "RFC 9112 6.3").to("HEAD"),
        row("two lines of chunked", with_fields(&format!("{chunked}\r\n{chunked}"), "5\r\nhello\r\n0\r\n\r\n"), Keep, forwarded("hello"), "RFC 9112 6.1"),
        row("identity and length", with_fields("Transfer-Encoding: identity\r\nContent-Length: 5", "hello"), Keep, forwarded("hello"), "RFC 9112 7: withdrawn"),
        row("chunked of HTTP/1.0", chunks("5\r\nhello\r\n0\r\n\r\n").replace("HTTP/1.1", "HTTP/1.0"), Keep, forwarded("hello"), "RFC 9112 6.1: close after it"),
        row("negative length", with_fields("Content-Length: -1", "hello"), Close, forwarded("hello"), "RFC 9110 8.6: until the connection ends"),
        row("empty length", with_fields("Content-Length:", "hello"), Close, forwarded("hello"), "RFC 9110 8.6"),
        row("LF ends one line", "HTTP/1.1 200 OK\r\nX: y\nContent-Length: 5\r\n\r\nhello", Keep, forwarded("hello"), "RFC 9112 2.2"),
        row("LF ends the lines between chunks", chunks("5\nhello\n0\n\n"), Keep, forwarded("hello"), "RFC 9112 7.1"),
        row("two status lines", ok("HTTP/1.1 200 OK"), Keep, forwarded("hello"), "RFC 9112 5"),
        row("a name above ASCII", ok("X\u{e9}: y"), Keep, forwarded("hello"), "RFC 9110 5.1"),
        row("a line that is not a field", ok("Servlet"), Keep, forwarded("hello"), "RFC 9112 5"),
        row("a control byte in a value", ok("Y: a\x01b"), Keep, forwarded("hello"), "RFC 9110 5.5"),
        row("two lengths", with_fields("Content-Length: 5\r\nContent-Length: 6", "hello!"), Keep, LocalReply(502), "RFC 9112 6.3: MUST 502"),
        row("an unsupported coding", with_fields("Transfer-Encoding: gzip, chunked", "0\r\n\r\n"), Keep, LocalReply(502), "RFC 9112 6.1"),
        row("a folded value", ok("X: y\r\n z"), Keep, LocalReply(502), "RFC 9112 5.2: obs-fold"),
        row("a length without a colon", "HTTP/1.1 200 OK\r\nContent-Length\r\n\r\nhello", Keep, LocalReply(502), "RFC 9112 5"),
        row("NUL in a value", ok("X: y\0z"), Keep, LocalReply(502), "RFC 9110 5.5"),
        row("a field smuggled in by CR", ok("X: y\rSet-Cookie: a=b"), Keep, LocalReply(502), "RFC 9112 2.2"),
        row("a chunk size with a form feed", chunks("5\r\nhello\r\n5\x0c\r\nhello\r\n0\r\n\r\n"), Close, Incomplete, "RFC 9112 7.1"),
    ]
}

/// Sends the response of one row, and returns an error if the client or the next requests get a wrong result.
fn try_row(row: &Row, front: &Front, node: &TestNode, other_client: &mut RawClient) -> Result<(), String> {
    node.forget();
    node.set_behavior("/row", Behavior::raw(row.response.clone(), row.then));
    let mut client = RawClient::connect(front.listener("web"));
    client.set_timeout(CLOSE_TIMEOUT);
    let response = client.request(format!("{} /row HTTP/1.1\r\nHost: test\r\n\r\n", row.method));
    let row_connection = node.inspect(|seen| seen.requests.back().map(|request| request.connection));
    match (&row.expected, &response) {
        (LocalReply(status), Ok(response)) if response.status == *status => {
            if response.text().contains("hello") || response.field("x").is_some() {
                return Err(format!("the response contains data of the node: {:?}", response.text()));
            }
        }
        (Forwarded(status, body), Ok(response)) if response.status == *status && response.text() == *body => {}
        (Incomplete, Err(ResponseError::Cut | ResponseError::Reset)) => {}
        (Incomplete, Ok(response)) if response.status == 502 => {}
        (_, Ok(response)) => return Err(format!("got {} {:?}", response.status, response.text())),
        (_, Err(error)) => return Err(format!("got {error:?}")),
    }
    if response.is_ok_and(|response| response.head.keeps_alive()) {
        check_next_request(&mut client, "on the same connection")?;
    } else if !matches!(client.end(CLOSE_TIMEOUT), End::Closed | End::Reset) {
        return Err("the connection did not close".into());
    }
    for _ in 0..2 {
        check_next_request(other_client, "on another connection")?;
    }
    let next_connection = node.inspect(|seen| {
        seen.requests
            .iter()
            .find(|request| request.line.contains("/after"))
            .map(|seen| seen.connection)
    });
    if row.reused != (next_connection == row_connection) {
        return Err(format!(
            "connection {row_connection:?} to the node served the row, {next_connection:?} the next request"
        ));
    }
    if front.is_peer() {
        try_row_over_http2(row, front)
    } else {
        Ok(())
    }
}

/// Returns an error if a client with HTTP/2 gets another result for this row.
fn try_row_over_http2(row: &Row, front: &Front) -> Result<(), String> {
    let client = Http2::connect(front.listener("web"));
    match (
        &row.expected,
        client.run(http2::send_request(
            client.sender(),
            http2::request(row.method, "/row"),
            &[],
        )),
    ) {
        (LocalReply(status), Ok(response)) if response.status == *status => Ok(()),
        (Forwarded(status, body), Ok(response)) if response.status == *status && response.text() == *body => Ok(()),
        (Incomplete, Ok(response)) if response.status == 502 => Ok(()),
        (Incomplete, Err(error)) if error.is_reset() => Ok(()),
        (_, found) => Err(format!("got {found:?} over HTTP/2")),
    }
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

fn settings_for(node: &TestNode) -> Settings {
    Settings::default().serve(
        "http",
        Pool::new("web")
            .unchecked()
            .line("response_timeout = \"2s\"")
            .nodes([node.address()]),
    )
}

/// Runs every row and returns the failures.
fn try_rows(rows: &[Row], front: &Front, node: &TestNode) -> Vec<String> {
    let mut other_client = RawClient::connect(front.listener("web"));
    let mut failures = Vec::new();
    for row in rows {
        // Other proxies do not respond to these rows within the time that the test allows.
        if !front.is_peer() && row.then == Hang {
            continue;
        }
        if let Err(failure) = try_row(row, front, node, &mut other_client) {
            let start: String = row.response.escape_debug().take(160).collect();
            failures.push(format!(
                "{}: {failure}; expected {:?} ({})\n    {start}",
                row.name, row.expected, row.reason
            ));
            other_client = RawClient::connect(front.listener("web"));
        }
    }
    failures
}

#[test]
fn a_pool_can_accept_some_invalid_responses() {
    let node = TestNode::start("a");
    let settings = settings_for(&node).pool_line("accept_invalid_responses = true");
    let front = Front::start(&settings);
    let failures = try_rows(&invalid_and_accepted(), &front, &node).join("\n");
    if front.is_peer() {
        assert!(failures.is_empty(), "{failures}");
    } else {
        report::line(&failures);
    }
}

#[test]
fn each_kind_of_invalid_response_is_logged_once_per_node() {
    let both = with_fields(
        "Transfer-Encoding: chunked\r\nContent-Length: 4",
        "4\r\nbody\r\n0\r\n\r\n",
    );
    let padded = chunks("4 \r\nbody\r\n0\r\n\r\n");
    let nodes = [TestNode::start("a"), TestNode::start("b")];
    let mut settings = Settings::default();
    for (node, pool) in nodes.iter().zip(["shop", "blog"]) {
        node.set_behavior("/both", Behavior::raw(both.clone(), Keep));
        node.set_behavior("/padded", Behavior::raw(padded.clone(), Keep));
        settings = settings.serve("http", Pool::new(pool).unchecked().nodes([node.address()]));
    }
    let mut peer = Peer::start(&settings);
    for listener in ["shop", "blog"] {
        for _ in 0..5 {
            let mut client = RawClient::connect(peer.listener(listener));
            assert_eq!(client.get("/both").status, 502);
            assert_eq!(
                RawClient::connect(peer.listener(listener)).get("/padded").text(),
                "body"
            );
        }
    }
    for node in ["shop-1", "blog-1"] {
        for reason in [
            "both Transfer-Encoding and Content-Length",
            "white space behind a chunk size",
        ] {
            let count = |log: &str| {
                log.lines()
                    .filter(|line| line.contains(node) && line.contains(reason))
                    .count()
            };
            let logged = peer
                .process()
                .wait_log(reason, WAIT_TIMEOUT, |log| Some(count(log)).filter(|&count| count > 0));
            assert_eq!(logged, 1, "{node}: {reason}\n{}", peer.log());
        }
    }
}

#[test]
fn invalid_responses_fail_and_unusual_ones_pass() {
    let node = TestNode::start("a");
    let front = Front::start(&settings_for(&node));
    let rows: Vec<Row> = [heads(), bodies(), unusual_but_valid()].into_iter().flatten().collect();
    let invalid = rows.iter().filter(|row| !row.reused).count();
    assert!(invalid >= 30, "only {invalid} rows of invalid responses");

    let failures = try_rows(&rows, &front, &node);
    report::line(&format!(
        "{invalid} invalid and {} unusual responses, {} with an unexpected result",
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
fn an_invalid_response_to_an_idempotent_request_is_retried_on_another_node() {
    let (good, bad) = (TestNode::start("good"), TestNode::start("bad"));
    bad.set_behavior(
        "*",
        Behavior::raw(
            "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            Close,
        ),
    );
    let pool = Pool::new("web")
        .unchecked()
        .line("strategy = \"round_robin\"")
        .nodes([good.address(), bad.address()]);
    let peer = Peer::start(&Settings::default().serve("http", pool));
    let mut client = RawClient::connect(peer.listener("web"));
    for _ in 0..20 {
        assert_eq!(client.get("/").text(), "good\n");
    }
    assert!(bad.seen().requests_total > 0, "the bad node gets requests too");
}

#[test]
fn bytes_after_a_response_never_reach_another_client() {
    let node = TestNode::start("a");
    node.set_behavior("/row", Behavior::raw(format!("{}{EXTRA_RESPONSE}", ok("X: y")), Keep));
    let front = Front::start(&settings_for(&node));
    for round in 0..200 {
        let mut client = RawClient::connect(front.listener("web"));
        assert_eq!(client.get("/row").text(), "hello", "round {round}");
        assert_eq!(
            RawClient::connect(front.listener("web")).get("/other").text(),
            "a\n",
            "round {round}"
        );
    }
}
