//! Serves static files. A route names a folder, and the settings define its path. tower-http implements ranges,
//! conditional requests and precompressed files (`app.js.br`). `folder.rs` decides which files may be opened.

mod folder;

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use hyper::body::{Body, Bytes};
use hyper::http;
use tokio::io::{AsyncRead, ReadBuf};
use tower_http::services::ServeDir;
use tower_http::services::fs::ServeFileSystemResponseBody as FileBody;

use super::body::Decoder;
use super::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use super::exchange::Exchange;
use super::head_writer::capitalize;
use super::message::{Length, Method, RequestHead};
use super::reply::record_disconnect;
use super::response_head::start_response;
use super::status_reply::StatusReply;
use crate::StaticFolder;
use crate::access_log::ExchangeEnd;
use crate::client_disconnect::ClientPresence;
use crate::copy::PumpError;
use crate::listener_counters::increment;
use crate::model::StaticFiles;
use crate::route::path;
use crate::stream::{BufferedStream, Framed};
use crate::sys;
use crate::worker::Worker;
use folder::FolderBackend;

/// The response with a static file.
pub(crate) struct FoundFile {
    response: http::Response<FileBody>,
    /// Value of `Cache-Control`, if the route sets one.
    cache_control: Option<String>,
}

impl FoundFile {
    /// Returns the status of the response.
    pub(super) fn status(&self) -> u16 {
        self.response.status().as_u16()
    }
}

/// Finds the file for a request. Returns the reply for the client if there is no file to send.
pub(super) async fn find_file(
    context: &ConnectionContext<'_>,
    exchange: &Exchange,
    files: &StaticFiles,
) -> Result<FoundFile, StatusReply> {
    let ConnectionContext { worker, settings, .. } = context;
    let Exchange { request, routed, .. } = exchange;
    let Some(folder) = settings.folders.iter().find(|folder| folder.name == files.folder) else {
        if let Some(times) = worker.folders_missing.count_and_take_if_due(sys::now()) {
            tracing::warn!(folder = %files.folder, times,
                "Cannot serve static files, because the settings of this peer do not define their folder. Clients get \
                 404. Add the folder as [[files]], or change the route.");
        }
        return Err(StatusReply::NO_FILE);
    };
    if !supports_method(&request.method) {
        return Err(StatusReply::NOT_OF_FILES);
    }
    let target = routed.target_for_node(request);
    let asks_for_part =
        request.method == Method::Get && request.fields.first_value(b"range").is_some_and(is_single_range);
    let mut found = call_file_service(worker, request, folder, target, asks_for_part).await;
    if let Some(response) = &found
        && !(matches_if_range(request, response) && has_correct_status(request, response))
    {
        found = call_file_service(worker, request, folder, target, false).await;
    }
    let mut is_fallback = false;
    if found.as_ref().is_none_or(|response| response.status() == http::StatusCode::NOT_FOUND)
        && let Some(fallback) = &files.fallback
    {
        is_fallback = true;
        // A client that requests a range has the rest of another file.
        found = call_file_service(worker, request, folder, fallback.as_bytes(), false).await;
    }
    let response = found.ok_or(StatusReply::NO_FILE)?;
    match response.status().as_u16() {
        404 => Err(StatusReply::NO_FILE),
        500 => Err(StatusReply::FILE_BROKEN),
        _ => Ok(FoundFile { response, cache_control: cache_control(files, is_fallback) }),
    }
}

/// Returns true if static files support this HTTP method.
pub(crate) fn supports_method(method: &Method) -> bool {
    matches!(method, Method::Get | Method::Head)
}

/// Calls the file service of tower-http for a request target. Its response has status 404 if there is no such file.
/// Returns `None` if no file can have this target, or if the call fails.
async fn call_file_service(
    worker: &Worker,
    client_request: &RequestHead,
    folder: &StaticFolder,
    target: &[u8],
    with_range: bool,
) -> Option<http::Response<FileBody>> {
    let method = if client_request.method == Method::Head { http::Method::HEAD } else { http::Method::GET };
    let mut request = http::Request::builder().method(method).uri(target).body(()).ok()?;
    for field in client_request.fields.iter().filter(|field| is_file_request_field(field.name, with_range)) {
        if let (Ok(name), Ok(value)) =
            (http::HeaderName::from_bytes(field.name), http::HeaderValue::from_bytes(field.value))
        {
            request.headers_mut().append(name, value);
        }
    }
    let backend = FolderBackend::new(&folder.root);
    let forbidden = Arc::clone(&backend.forbidden);
    let mut folder =
        ServeDir::with_backend(&folder.root, backend).precompressed_br().precompressed_gzip().precompressed_zstd();
    let response = folder.try_call(request).await;
    if let Some(file) = forbidden.get()
        && let Some(times) = worker.files_forbidden.count_and_take_if_due(sys::now())
    {
        tracing::warn!(%file, times,
            "Cannot read a static file: permission denied. Clients get 404. Change its owner or mode.");
    }
    match response {
        Ok(response) => Some(response),
        Err(error) => {
            tracing::debug!(%error, "Cannot serve a static file.");
            None
        }
    }
}

/// Returns true if `Range` requests a single range. Several ranges may be ignored, and invalid ones must be (RFC 9110
/// section 14.2). The response is the whole file then.
fn is_single_range(value: &[u8]) -> bool {
    let number = |text: &[u8]| {
        let text = std::str::from_utf8(text).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()))?;
        text.parse::<u64>().ok()
    };
    let Some((unit, range)) = value.split_at_checked(6).filter(|(unit, _)| unit.eq_ignore_ascii_case(b"bytes=")) else {
        return false;
    };
    debug_assert_eq!(unit.len(), 6);
    let range = range.trim_ascii();
    let Some(dash) = memchr::memchr(b'-', range) else { return false };
    match (&range[..dash], &range[dash + 1..]) {
        (b"", last) => number(last).is_some(),
        (first, b"") => number(first).is_some(),
        (first, last) => number(first).zip(number(last)).is_some_and(|(first, last)| first <= last),
    }
}

fn is_file_request_field(name: &[u8], with_range: bool) -> bool {
    const NAMES: [&[u8]; 5] =
        [b"if-match", b"if-none-match", b"if-modified-since", b"if-unmodified-since", b"accept-encoding"];
    NAMES.iter().any(|field| name.eq_ignore_ascii_case(field)) || (with_range && name.eq_ignore_ascii_case(b"range"))
}

/// Returns false for a range of a file that has changed: `If-Range` must name the file of which the client has the rest
/// (RFC 9110 section 13.1.5).
fn matches_if_range(request: &RequestHead, response: &http::Response<FileBody>) -> bool {
    let Some(condition) = request.fields.first_value(b"if-range") else { return true };
    if response.status() != http::StatusCode::PARTIAL_CONTENT
        && response.status() != http::StatusCode::RANGE_NOT_SATISFIABLE
    {
        return true;
    }
    let is = |name: http::HeaderName| response.headers().get(name).is_some_and(|value| value.as_bytes() == condition);
    !condition.starts_with(b"W/") && (is(http::header::ETAG) || is(http::header::LAST_MODIFIED))
}

/// Returns true if the status of the response is correct for a file of this length. If the client requests more bytes
/// from the end than the file has, it gets the whole file (RFC 9110 section 14.1.2). An empty file has no ranges.
fn has_correct_status(request: &RequestHead, response: &http::Response<FileBody>) -> bool {
    let is_empty = || response.headers().get(http::header::CONTENT_LENGTH).is_some_and(|length| length == "0");
    let is_end = || {
        let range = request.fields.first_value(b"range");
        let end = range.and_then(|range| range.get(6..)?.trim_ascii().strip_prefix(b"-"));
        end.is_some_and(|end| end.iter().any(|&digit| digit != b'0'))
    };
    match response.status() {
        http::StatusCode::PARTIAL_CONTENT => !is_empty(),
        http::StatusCode::RANGE_NOT_SATISFIABLE => !is_end(),
        _ => true,
    }
}

/// Sends the file that was found, like the response of a node.
pub(super) async fn send_file(connection: &mut ClientConnection<'_>, found: FoundFile) -> ConnectionAction {
    let ClientConnection { context, exchange, .. } = &mut *connection;
    let has_body = exchange.request.length != Length::None;
    let may_persist = exchange.request.persistent && context.keeps_connection() && !has_body;
    let (head, body) = found.response.into_parts();
    set_response_head(exchange, &head, found.cache_control);
    let decoder = Decoder::new(exchange.response.length);
    let plan = start_response(context, exchange, decoder, may_persist, sys::now());
    increment(&context.listener.counts.answers_own);
    let status = exchange.response.status;
    exchange.record(|note| note.record_response(status));
    let sent = write_body(connection, BodyReader::new(body)).await;
    let bytes_sent = connection.exchange.download.body_bytes_sent();
    connection.context.listener.counts.bytes_sent.fetch_add(bytes_sent, Relaxed);
    let end = match sent {
        FileSendResult::Whole if plan.persistent => return ConnectionAction::Request,
        FileSendResult::Whole => return ConnectionAction::Close,
        FileSendResult::Cut => ExchangeEnd::NodeCut,
        FileSendResult::Idle => {
            increment(&connection.context.listener.failures.timeouts_stream_idle);
            ExchangeEnd::Idle
        }
        FileSendResult::ClientGone => return record_disconnect(connection),
    };
    connection.exchange.record(|note| note.end = end);
    ConnectionAction::Abort
}

/// Returns the target of the redirect to a folder, with a slash at the end of its path. The normalized path begins with
/// a single slash, so that no client takes its first segment for a host.
fn folder_redirect_target(target: &[u8]) -> Vec<u8> {
    let (path, query) = target.split_at(path::without_query(target).len());
    let mut out = Vec::with_capacity(target.len() + 1);
    path::encode(&path::normalize(path), &mut out);
    if out.last() != Some(&b'/') {
        out.push(b'/');
    }
    out.extend_from_slice(query);
    out
}

/// Converts the response head of tower-http to that of `exchange`.
fn set_response_head(exchange: &mut Exchange, head: &http::response::Parts, cache_control: Option<String>) {
    let Exchange { request, response, .. } = exchange;
    response.fields.clear();
    response.status = head.status.as_u16();
    response.reason.clear();
    response.reason.extend_from_slice(head.status.canonical_reason().unwrap_or_default().as_bytes());
    (response.persistent, response.is_http2) = (true, false);
    let mut length = None;
    for (name, value) in &head.headers {
        match *name {
            http::header::CONTENT_LENGTH => {
                length = value.to_str().ok().and_then(|value| value.parse().ok());
                response.fields.push(b"Content-Length", value.as_bytes());
            }
            // tower-http derives it from the rewritten path. The client knows only the path that it requested.
            http::header::LOCATION => {
                response.fields.push(b"Location", &folder_redirect_target(&request.target));
            }
            http::header::CONTENT_TYPE
                if value.as_bytes().starts_with(b"text/") && !value.as_bytes().contains(&b';') =>
            {
                response.fields.push(b"Content-Type", &[value.as_bytes(), b"; charset=utf-8"].concat());
            }
            _ => response.fields.push(&canonical_field_name(name.as_str()), value.as_bytes()),
        }
    }
    if matches!(response.status, 200 | 206 | 304)
        && let Some(value) = cache_control
    {
        response.fields.push(b"Cache-Control", value.as_bytes());
    }
    let has_body = request.method != Method::Head && !matches!(response.status, 204 | 304);
    if length.is_none() && has_body {
        response.fields.push(b"Content-Length", b"0");
    }
    let declared_length = length.or(has_body.then_some(0));
    response.length = if has_body { Length::Counted(length.unwrap_or(0)) } else { Length::None };
    response.declared_length = declared_length;
}

/// Returns the value of `Cache-Control`. Clients must revalidate the fallback page each time, because it names the
/// files that are cached for long.
fn cache_control(files: &StaticFiles, is_fallback: bool) -> Option<String> {
    let cache = files.cache?;
    if is_fallback {
        return Some("no-cache".to_owned());
    }
    let immutable = if files.immutable { ", immutable" } else { "" };
    Some(format!("public, max-age={}{immutable}", cache.as_secs()))
}

/// Returns a field name in its usual spelling, such as `Last-Modified` for `last-modified`.
fn canonical_field_name(name: &str) -> Vec<u8> {
    let mut name = Vec::from(if name == "etag" { "ETag" } else { name });
    capitalize(&mut name);
    name
}

enum FileSendResult {
    Whole,
    /// The file could not be read to its end.
    Cut,
    Idle,
    ClientGone,
}

/// Writes a response with a static file. The file is read only as fast as the client receives it.
async fn write_body(connection: &mut ClientConnection<'_>, body: BodyReader) -> FileSendResult {
    let mut from = BufferedStream::new(body);
    let mut progress = 0;
    let ClientConnection { context, client, timer, exchange } = connection;
    let (download, buffers) = (&mut exchange.download, &context.worker.buffers);
    let idle = context.settings.stream_idle_timeout;
    timer.set_deadline(sys::now() + idle);
    let sent = poll_fn(|cx| {
        match download.poll(cx, &mut from, &mut client.io, buffers, 0) {
            Poll::Ready(Ok(())) => return Poll::Ready(FileSendResult::Whole),
            Poll::Ready(Err(PumpError::Write(_))) => return Poll::Ready(FileSendResult::ClientGone),
            Poll::Ready(Err(_)) => return Poll::Ready(FileSendResult::Cut),
            Poll::Pending => {}
        }
        if matches!(client.poll_presence_by_reading(cx, buffers), ClientPresence::Gone) {
            return Poll::Ready(FileSendResult::ClientGone);
        }
        loop {
            if download.progress() != progress {
                progress = download.progress();
                timer.set_deadline(sys::now() + idle);
            }
            if timer.poll(cx).is_pending() {
                return Poll::Pending;
            }
            if download.progress() == progress {
                return Poll::Ready(FileSendResult::Idle);
            }
        }
    })
    .await;
    from.input.release_if_empty(buffers);
    sent
}

/// A reader for the response body of tower-http.
struct BodyReader {
    body: Pin<Box<FileBody>>,
    chunk: Bytes,
}

impl BodyReader {
    fn new(body: FileBody) -> Self {
        Self { body: Box::pin(body), chunk: Bytes::new() }
    }
}

impl Framed for BodyReader {}

impl AsyncRead for BodyReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.chunk.is_empty() {
            match ready!(self.body.as_mut().poll_frame(cx)) {
                None => return Poll::Ready(Ok(())),
                Some(Err(error)) => return Poll::Ready(Err(error)),
                Some(Ok(frame)) => self.chunk = frame.into_data().unwrap_or_default(),
            }
        }
        let count = self.chunk.len().min(buf.remaining());
        let piece = self.chunk.split_to(count);
        buf.put_slice(&piece);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_valid_range_is_recognized() {
        for range in ["bytes=0-5", "bytes=5-", "bytes=-5", "Bytes=0-0", "bytes= 1-2 "] {
            assert!(is_single_range(range.as_bytes()), "{range}");
        }
        for range in [
            "items=0-5",
            "bytes=abc",
            "bytes=5-2",
            "bytes=0-1,3-4",
            "bytes=-",
            "bytes=",
            "0-5",
            "bytes=+1-2",
            "bytes=1-99999999999999999999",
            "",
        ] {
            assert!(!is_single_range(range.as_bytes()), "{range}");
        }
    }

    #[test]
    fn a_folder_redirect_never_leads_to_another_host() {
        for (target, location) in [
            ("/docs", "/docs/"),
            ("/docs?a=//b", "/docs/?a=//b"),
            ("//evil.example/%2e%2e%2fcss", "/css/"),
            ("//css", "/css/"),
            ("/a%20b/c", "/a%20b/c/"),
        ] {
            assert_eq!(folder_redirect_target(target.as_bytes()), location.as_bytes(), "{target}");
        }
    }
}
