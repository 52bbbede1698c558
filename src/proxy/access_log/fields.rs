//! The fields of access log lines, and how a line for a request or a connection is formatted.
//!
//! Data of clients is escaped. The result is valid UTF-8 of limited length, without line breaks, quotes, control
//! characters or characters that change the direction of text in a terminal.

use std::borrow::Cow;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use evenkeel_core::model::bounds::LOG_FIELD_BYTES_MAX;
use evenkeel_core::model::{ListenerName, RouteName};
use evenkeel_core::route::CacheOutcome;
use evenkeel_core::route::path::without_secrets;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::format::{AccessLogFormat, AccessLogFormatError, LogTemplatePart};
use super::record::ExchangeNote;
use crate::http::fields::Fields;

/// Header fields with credentials, which are never logged.
const SECRET: [&str; 5] = [
    "authorization",
    "proxy-authorization",
    "cookie",
    "set-cookie",
    "authentication-info",
];

/// The status that is logged for a client that disconnected before it got a response, as in nginx.
const CLIENT_GONE: u64 = 499;

/// The data of a request or connection that an access log line can contain.
pub(crate) struct AccessLogRecord<'a> {
    /// Start time of the request or connection.
    pub(crate) began: Timestamp,
    pub(crate) duration: Duration,
    /// The address of the client, as reported by trusted proxies.
    pub(crate) client: IpAddr,
    /// The address of the sender: the client or a proxy.
    pub(crate) sender: SocketAddr,
    pub(crate) listener: &'a ListenerName,
    pub(crate) route: Option<&'a RouteName>,
    /// The scheme: `http`, `https`, `tcp` or `tls`.
    pub(crate) scheme: &'static str,
    /// The request. `None`: a connection that is not HTTP, or a request whose head could not be parsed.
    pub(crate) request: Option<LoggedRequest<'a>>,
    /// Header fields of the response.
    pub(crate) response: Option<&'a Fields>,
    pub(crate) tls: Option<TlsVersionName>,
    pub(crate) note: &'a ExchangeNote,
}

/// The HTTP request in an access log record.
pub(crate) struct LoggedRequest<'a> {
    pub(crate) method: &'a [u8],
    pub(crate) authority: &'a [u8],
    pub(crate) target: &'a [u8],
    pub(crate) fields: &'a Fields,
    /// The protocol version of the request, such as `HTTP/1.1`.
    pub(crate) protocol: &'static str,
}

/// The TLS version of a client connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TlsVersionName(pub(crate) &'static str);

macro_rules! fields {
    ($($name:literal $field:ident,)*) => {
        /// A value that an access log line can contain, with a placeholder for it.
        #[derive(Clone, Debug, Eq, PartialEq)]
        pub(super) enum Field {
            $($field,)*
            /// A header field of the request.
            Header(String),
            /// A header field of the response.
            AnswerHeader(String),
        }

        const FIELDS: &[(&str, Field)] = &[$(($name, Field::$field),)*];
    };
}

fields! {
    "time" Time,
    "time_common" TimeCommon,
    "time_ms" TimeMs,
    "client" Client,
    "sender" Sender,
    "sender_port" SenderPort,
    "listener" Listener,
    "route" Route,
    "pool" Pool,
    "node" Node,
    "through" Through,
    "scheme" Scheme,
    "method" Method,
    "host" Host,
    "path" Path,
    "query" Query,
    "target" Target,
    "protocol" Protocol,
    "request" Request,
    "status" Status,
    "grpc_status" GrpcStatus,
    "cache" Cache,
    "bytes_in" BytesIn,
    "bytes_out" BytesOut,
    "duration_ms" DurationMs,
    "node_ms" NodeMs,
    "retries" Retries,
    "user_agent" UserAgent,
    "referer" Referer,
    "request_id" RequestId,
    "trace_id" TraceId,
    "tls" TlsVersion,
    "own" Own,
    "end" End,
}

/// The members of an access log line in JSON, in this order. `query`, `trace_id`, `grpc_status`, `cache` and `through`
/// are left out if queries are not logged, there are no traces, the request is no gRPC call, its routes have no cache,
/// or it passed no other peer.
const OF_JSON: [(&str, Field); 29] = [
    ("time", Field::Time),
    ("client", Field::Client),
    ("sender", Field::Sender),
    ("listener", Field::Listener),
    ("route", Field::Route),
    ("pool", Field::Pool),
    ("node", Field::Node),
    ("through", Field::Through),
    ("scheme", Field::Scheme),
    ("method", Field::Method),
    ("host", Field::Host),
    ("path", Field::Path),
    ("query", Field::Query),
    ("protocol", Field::Protocol),
    ("status", Field::Status),
    ("grpc_status", Field::GrpcStatus),
    ("cache", Field::Cache),
    ("bytes_in", Field::BytesIn),
    ("bytes_out", Field::BytesOut),
    ("duration_ms", Field::DurationMs),
    ("node_ms", Field::NodeMs),
    ("retries", Field::Retries),
    ("user_agent", Field::UserAgent),
    ("referer", Field::Referer),
    ("request_id", Field::RequestId),
    ("trace_id", Field::TraceId),
    ("tls", Field::TlsVersion),
    ("own", Field::Own),
    ("end", Field::End),
];

impl Field {
    /// Parses a placeholder of a log template, without its braces.
    pub(super) fn from_placeholder(word: &str) -> Result<Self, AccessLogFormatError> {
        if let Some((_, field)) = FIELDS.iter().find(|(name, _)| *name == word) {
            return Ok(field.clone());
        }

        let named = |prefix: &str| {
            word.strip_prefix(prefix)
                .filter(|name| crate::http::fields::is_token(name.as_bytes()))
        };
        let (name, field) = if let Some(name) = named("header:") {
            (name, Self::Header(name.to_owned()))
        } else if let Some(name) = named("answer_header:") {
            (name, Self::AnswerHeader(name.to_owned()))
        } else {
            return Err(AccessLogFormatError::Word(word.chars().take(60).collect()));
        };

        if SECRET.iter().any(|secret| name.eq_ignore_ascii_case(secret)) {
            return Err(AccessLogFormatError::Secret(word.to_owned()));
        }
        Ok(field)
    }

    /// Returns the names of all placeholders for log templates.
    pub(super) fn placeholder_names() -> String {
        let names = FIELDS
            .iter()
            .map(|(name, _)| *name)
            .chain(["header:<name>", "answer_header:<name>"]);
        names.collect::<Vec<_>>().join(", ")
    }
}

/// The value of a field in one access log line.
enum LogFieldValue<'a> {
    Nothing,
    Number(u64),
    Duration(Duration),
    /// Text that needs no escaping, because no client can choose it.
    Plain(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
}

impl<'a> LogFieldValue<'a> {
    fn from_text(text: Option<&'a str>) -> Self {
        text.map_or(Self::Nothing, |text| Self::Plain(text.into()))
    }

    fn from_bytes(bytes: Option<&'a [u8]>) -> Self {
        bytes
            .filter(|bytes| !bytes.is_empty())
            .map_or(Self::Nothing, |bytes| Self::Bytes(bytes.into()))
    }

    /// Writes the value to a log line, or a hyphen if there is none.
    fn write(&self, style: EscapeStyle, out: &mut Vec<u8>) {
        let written = match self {
            Self::Nothing => out.write_all(b"-"),
            Self::Number(number) => write!(out, "{number}"),
            Self::Duration(duration) => write!(out, "{:.3}", duration.as_secs_f64() * 1_000.0),
            Self::Plain(text) => out.write_all(text.as_bytes()),
            Self::Bytes(bytes) => {
                write_escaped_and_truncated(bytes, style, out);
                Ok(())
            }
        };
        debug_assert!(written.is_ok(), "a Vec takes everything");
    }
}

/// Returns a request target without its query.
fn without_query(target: &[u8]) -> &[u8] {
    memchr::memchr2(b'?', b'#', target).map_or(target, |end| &target[..end])
}

/// Returns a target or a URL for the log. Parameters of its path are left out together with the query.
fn url_value(url: Option<&[u8]>, with_query: bool) -> LogFieldValue<'_> {
    match url {
        Some(url) if !with_query => match without_secrets(url) {
            Cow::Borrowed(url) => LogFieldValue::from_bytes(Some(url)),
            changed => LogFieldValue::Bytes(changed),
        },
        _ => LogFieldValue::from_bytes(url),
    }
}

impl<'a> AccessLogRecord<'a> {
    /// Returns the value of one field of the log line. Without `with_query`, URLs lose the parts that may be secret.
    fn field_value(&self, field: &Field, with_query: bool) -> LogFieldValue<'a> {
        let note = self.note;
        let request = self.request.as_ref();
        let target = request.map(|request| request.target);
        let header =
            |name: &str| request.and_then(|request| request.fields.first_value_including_dropped(name.as_bytes()));

        match field {
            Field::Time => LogFieldValue::Plain(format!("{:.3}", self.began).into()),
            Field::TimeCommon => {
                let began = self.began.to_zoned(TimeZone::UTC);
                LogFieldValue::Plain(began.strftime("%d/%b/%Y:%H:%M:%S %z").to_string().into())
            }
            Field::TimeMs => LogFieldValue::Number(u64::try_from(self.began.as_millisecond()).unwrap_or(0)),
            Field::Client => LogFieldValue::Plain(self.client.to_string().into()),
            Field::Sender => LogFieldValue::Plain(self.sender.ip().to_string().into()),
            Field::SenderPort => LogFieldValue::Number(self.sender.port().into()),
            Field::Listener => LogFieldValue::from_text(Some(self.listener.as_str())),
            Field::Route => LogFieldValue::from_text(self.route.map(RouteName::as_str)),
            Field::Pool => LogFieldValue::from_text(note.pool.as_ref().map(evenkeel_core::model::PoolName::as_str)),
            Field::Node => LogFieldValue::from_text(note.node.as_ref().map(evenkeel_core::model::NodeId::as_str)),
            Field::Through => LogFieldValue::from_text(note.through.as_ref().map(evenkeel_core::model::PeerId::as_str)),
            Field::Scheme => LogFieldValue::from_text(Some(self.scheme)),
            Field::Method => LogFieldValue::from_bytes(request.map(|request| request.method)),
            Field::Host => LogFieldValue::from_bytes(request.map(|request| request.authority)),
            Field::Path => url_value(target.map(without_query), with_query),
            Field::Query => {
                let query = target.and_then(|target| {
                    let question_mark_at = without_query(target).len();
                    target.get(question_mark_at + 1..)
                });
                LogFieldValue::from_bytes(query)
            }
            Field::Target => LogFieldValue::from_bytes(target),
            Field::Protocol => LogFieldValue::from_text(request.map(|request| request.protocol)),
            Field::Request => match request {
                Some(request) => {
                    let target = if with_query {
                        request.target.into()
                    } else {
                        without_secrets(request.target)
                    };
                    let line = [request.method, b" ", &target, b" ", request.protocol.as_bytes()].concat();
                    LogFieldValue::Bytes(line.into())
                }
                None => LogFieldValue::Nothing,
            },
            Field::Status => match (note.status, note.end) {
                (Some(status), _) => LogFieldValue::Number(status.into()),
                (None, super::ExchangeEnd::ClientGone) if request.is_some() => LogFieldValue::Number(CLIENT_GONE),
                (None, _) => LogFieldValue::Nothing,
            },
            Field::GrpcStatus => note.grpc_status.map_or(LogFieldValue::Nothing, |status| {
                LogFieldValue::Number(status.code().into())
            }),
            Field::Cache => LogFieldValue::from_text(note.cache.map(CacheOutcome::name)),
            Field::BytesIn => LogFieldValue::Number(note.bytes_in),
            Field::BytesOut => LogFieldValue::Number(note.bytes_out),
            Field::DurationMs => LogFieldValue::Duration(self.duration),
            Field::NodeMs => note.node_time.map_or(LogFieldValue::Nothing, LogFieldValue::Duration),
            Field::Retries => LogFieldValue::Number(note.retries.into()),
            Field::UserAgent => LogFieldValue::from_bytes(header("user-agent")),
            Field::Referer => url_value(header("referer"), with_query),
            Field::RequestId => LogFieldValue::from_bytes(header("x-request-id")),
            Field::TraceId => note
                .trace
                .as_ref()
                .map_or(LogFieldValue::Nothing, |trace| LogFieldValue::Plain(trace.id().into())),
            Field::TlsVersion => LogFieldValue::from_text(self.tls.map(|version_name| version_name.0)),
            Field::Own => LogFieldValue::from_bytes(note.own.map(str::as_bytes)),
            Field::End => LogFieldValue::from_text(Some(note.end.name())),
            Field::Header(name) => LogFieldValue::from_bytes(header(name)),
            Field::AnswerHeader(name) => {
                LogFieldValue::from_bytes(self.response.and_then(|response| response.first_value(name.as_bytes())))
            }
        }
    }
}

impl AccessLogFormat {
    /// Writes the access log line of a request or connection, without the line break.
    pub(super) fn write(&self, record: &AccessLogRecord<'_>, with_query: bool, out: &mut Vec<u8>) {
        match self {
            Self::Json => write_json(record, with_query, out),
            Self::Common => write_common_log_format(record, with_query, out),
            Self::Combined => {
                write_common_log_format(record, with_query, out);
                for field in [Field::Referer, Field::UserAgent] {
                    out.extend_from_slice(b" \"");
                    record.field_value(&field, with_query).write(EscapeStyle::Text, out);
                    out.push(b'"');
                }
            }
            Self::Own(own) => {
                for piece in &own.pieces {
                    match piece {
                        LogTemplatePart::Text(text) => out.extend_from_slice(text.as_bytes()),
                        // A field that the user has named is written completely.
                        LogTemplatePart::Field(field) => record.field_value(field, true).write(EscapeStyle::Text, out),
                    }
                }
            }
        }
    }
}

fn write_json(record: &AccessLogRecord<'_>, with_query: bool, out: &mut Vec<u8>) {
    let mut separator = b'{';
    for (name, field) in &OF_JSON {
        let is_left_out = match field {
            Field::Query => !with_query,
            Field::GrpcStatus => record.note.grpc_status.is_none(),
            Field::Cache => record.note.cache.is_none(),
            Field::Through => record.note.through.is_none(),
            Field::TraceId => record.note.trace.is_none(),
            _ => false,
        };
        if is_left_out {
            continue;
        }

        out.push(separator);
        separator = b',';
        out.push(b'"');
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b"\":");

        match record.field_value(field, with_query) {
            LogFieldValue::Nothing => out.extend_from_slice(b"null"),
            value @ (LogFieldValue::Number(_) | LogFieldValue::Duration(_)) => value.write(EscapeStyle::Json, out),
            value @ (LogFieldValue::Plain(_) | LogFieldValue::Bytes(_)) => {
                out.push(b'"');
                value.write(EscapeStyle::Json, out);
                out.push(b'"');
            }
        }
    }
    out.push(b'}');
}

/// Writes a line in the Common Log Format: `client - - [time] "request" status bytes`. The user is unknown, and never
/// logged.
fn write_common_log_format(record: &AccessLogRecord<'_>, with_query: bool, out: &mut Vec<u8>) {
    let mut put = |before: &[u8], field: &Field| {
        out.extend_from_slice(before);
        record.field_value(field, with_query).write(EscapeStyle::Text, out);
    };
    put(b"", &Field::Client);
    put(b" - - [", &Field::TimeCommon);
    put(b"] \"", &Field::Request);
    put(b"\" ", &Field::Status);
    put(b" ", &Field::BytesOut);
}

/// Marks the end of a truncated value in a log line.
const CUT: &str = "…";

/// The notation of characters that must not occur in a log line.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum EscapeStyle {
    /// JSON escapes (RFC 8259 section 7). Bytes that are not UTF-8 become U+FFFD.
    Json,
    /// `\xHH` for each byte, as in nginx and Apache.
    Text,
}

/// Writes a value from a client to a log line, escaped and truncated to [`LOG_FIELD_BYTES_MAX`] bytes.
fn write_escaped_and_truncated(value: &[u8], style: EscapeStyle, out: &mut Vec<u8>) {
    if value.len() <= LOG_FIELD_BYTES_MAX && is_plain_ascii(value) {
        out.extend_from_slice(value);
        return;
    }

    let out_len_max = out.len() + LOG_FIELD_BYTES_MAX;
    for chunk in value.utf8_chunks() {
        for character in chunk.valid().chars() {
            let character_start = out.len();
            write_escaped_character(character, style, out);
            if out.len() > out_len_max {
                out.truncate(character_start);
                out.extend_from_slice(CUT.as_bytes());
                return;
            }
        }

        for byte in chunk.invalid() {
            let character_start = out.len();
            match style {
                EscapeStyle::Json => out.extend_from_slice("\u{fffd}".as_bytes()),
                EscapeStyle::Text => write_hex_escape(*byte, out),
            }
            if out.len() > out_len_max {
                out.truncate(character_start);
                out.extend_from_slice(CUT.as_bytes());
                return;
            }
        }
    }
}

/// Returns true if `value` is printable ASCII without quotes and backslashes, so that nothing needs an escape.
fn is_plain_ascii(value: &[u8]) -> bool {
    // Unlike `all` and `&&`, `fold` and `&` have no early exit, so the compiler checks many bytes at once.
    let is_plain = |byte: u8| matches!(byte, b' '..=b'~') & (byte != b'"') & (byte != b'\\');
    value.iter().fold(true, |all_plain, &byte| all_plain & is_plain(byte))
}

fn write_escaped_character(character: char, style: EscapeStyle, out: &mut Vec<u8>) {
    let mut bytes = [0; 4];
    let encoded = character.encode_utf8(&mut bytes);
    if !needs_escape(character) {
        out.extend_from_slice(encoded.as_bytes());
        return;
    }

    match style {
        EscapeStyle::Json => match character {
            '"' => out.extend_from_slice(b"\\\""),
            '\\' => out.extend_from_slice(b"\\\\"),
            _ => {
                let written = write!(out, "\\u{:04x}", u32::from(character));
                debug_assert!(written.is_ok(), "a Vec takes everything");
            }
        },
        EscapeStyle::Text => {
            for byte in encoded.bytes() {
                write_hex_escape(byte, out);
            }
        }
    }
}

/// Returns true for characters that have to be escaped in a log line: control characters, line breaks of any kind,
/// characters that change the direction of text, quotes and backslashes. All are below U+10000, so that JSON needs one
/// escape for each.
fn needs_escape(character: char) -> bool {
    let is_line_break_or_direction = matches!(
        character,
        '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
    );
    is_line_break_or_direction || matches!(character, '"' | '\\') || character.is_control()
}

fn write_hex_escape(byte: u8, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    out.extend_from_slice(&[
        b'\\',
        b'x',
        DIGITS[usize::from(byte >> 4)],
        DIGITS[usize::from(byte & 15)],
    ]);
}
