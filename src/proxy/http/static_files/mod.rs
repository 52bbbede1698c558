//! Serves static files. A route names a folder, and the settings define its path.
//!
//! `folder.rs` decides which files may be opened, `root.rs` opens them, `cache.rs` keeps them for a moment, and
//! `reader.rs` reads the bytes. The worker itself uses only calls that fail where they would wait for data from a disk.
//! `batch.rs` gives the others to other threads.
//!
//! `names.rs` has the files that a path stands for, `multipart.rs` frames several ranges, and `missing.rs` has the
//! causes of a 404, which the log and `explain.rs` report.

mod batch;
mod cache;
#[cfg(test)]
mod confinement_tests;
pub(crate) mod explain;
mod file;
mod folder;
mod missing;
mod multipart;
pub(crate) mod names;
mod reader;
mod root;

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use evenkeel_core::model::StaticFiles;
use evenkeel_core::route::path;
use evenkeel_core::sys;
use tokio::sync::Semaphore;

use self::file::StaticFile;
use self::folder::{FolderEntry, WantedFiles};
use self::missing::MissingFile;
use self::multipart::Multipart;
use self::names::{ENDINGS, find_entry};
use self::reader::FileReader;
use super::body::Decoder;
use super::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use super::compress::negotiate_named_algorithm;
use super::exchange::Exchange;
use super::fields::Fields;
use super::local_body::{end_local_body, write_from_reader};
use super::message::{HttpVersion, Length, Method, RequestHead, ResponseHead};
use super::response_head::start_response;
use super::selection::{Selection, content_range};
use super::status_reply::{StatusReply, reason_phrase};
use crate::StaticFolder;
use crate::listener_counters::increment;

pub(crate) use cache::FileCache;

/// The response with a static file.
pub(crate) struct FoundFile {
    /// The file, and the part of it that the client gets; `None`: a redirect to the path of a folder.
    selected: Option<(Arc<StaticFile>, Selection)>,
    /// The body, if the client gets several parts.
    multipart: Option<Multipart>,
    /// Value of `Cache-Control`, if the response has one.
    cache_control: Option<String>,
    /// True if the file is the page for missing files.
    is_not_found_page: bool,
    /// Status of the redirect to the path of a folder.
    slash_status: u16,
    threads: Arc<Semaphore>,
}

impl FoundFile {
    /// Returns the status of the response.
    pub(super) fn status(&self) -> u16 {
        if self.is_not_found_page {
            return 404;
        }
        self.selected
            .as_ref()
            .map_or(self.slash_status, |(_, selection)| selection.status())
    }

    /// Returns the length of the body that a GET request receives.
    fn body_length(&self) -> u64 {
        if let Some(multipart) = &self.multipart {
            return multipart.length();
        }
        let Some((_, selection)) = &self.selected else { return 0 };
        let bytes = selection.bytes();
        bytes.end - bytes.start
    }
}

/// Finds the file for a request. Returns the reply for the client if there is no file to send.
pub(super) async fn find_file(
    context: &ConnectionContext<'_>,
    exchange: &Exchange,
    files: &StaticFiles,
) -> Result<FoundFile, StatusReply> {
    let ConnectionContext { worker, listener, .. } = context;
    let Exchange { request, routed, .. } = exchange;
    let Some(folder) = listener.current_folder(&files.folder) else {
        log_undefined_folder(context, files);
        return Err(StatusReply::NO_FILE);
    };
    if !supports_method(&request.method) {
        return Err(StatusReply::NOT_OF_FILES);
    }

    let target = routed.target_for_node(request);
    let with_copies = accepts_copies(request);
    let mut entry = look_up_requested(context, folder, files, target, with_copies).await;

    // The fallback file may need a login that the requested file does not. Access control checks and clears
    // `fallback_protections` only if it finds the requested file missing. If that file was deleted just afterwards,
    // the protections are still unchecked, so the client must not get the fallback file.
    let may_fall_back = routed.fallback_protections.is_empty();
    let mut is_fallback = false;
    if may_fall_back
        && let FolderEntry::Missing(missing) = &*entry
        && let Some(fallback) = files.substitute()
    {
        if missing.cause.is_fault_of_folder() {
            log_missing(context, missing);
        }
        entry = look_up(context, folder, fallback.as_bytes(), with_copies).await;
        is_fallback = true;
    }

    let is_not_found_page = is_fallback && files.not_found.is_some();
    // `Range` is ignored for the fallback file: the client would join its bytes with those of the missing file.
    let allows_ranges = request.method == Method::Get && !is_fallback;
    let selected = match &*entry {
        // Conditions apply only to successful responses (RFC 9110 section 13.2.1).
        FolderEntry::Files { plain, .. } if is_not_found_page => {
            Some((Arc::clone(plain), Selection::Whole(plain.length)))
        }
        FolderEntry::Files { plain, compressed } => Some(select(request, allows_ranges, plain, compressed)),
        FolderEntry::Folder if is_not_found_page => return Err(StatusReply::NO_FILE),
        FolderEntry::Folder => None,
        FolderEntry::Missing(missing) => {
            if files.pool_after(404).is_none() || missing.cause.is_fault_of_folder() {
                log_missing(context, missing);
            }
            return Err(StatusReply::NO_FILE);
        }
        FolderEntry::Broken(error) => {
            log_unreadable(context, folder, error);
            return Err(StatusReply::FILE_BROKEN);
        }
    };
    let multipart = match &selected {
        Some((file, Selection::Parts(ranges))) => Some(Multipart::new(file, ranges, worker.rng.borrow_mut().bits())),
        _ => None,
    };

    let is_start_page = is_fallback || names_fallback(files, target);
    let cache_control = cache_control(files, is_start_page, is_private(context, exchange));
    Ok(FoundFile {
        selected,
        multipart,
        cache_control,
        is_not_found_page,
        slash_status: files.slash_status,
        threads: worker.files.threads(folder),
    })
}

/// Returns true if a request asks for a static file that is not there.
pub(super) async fn is_missing(context: &ConnectionContext<'_>, exchange: &Exchange) -> bool {
    let Exchange { request, routed, .. } = exchange;
    let Some(files) = routed.decision.files() else {
        return false;
    };
    let Some(folder) = context.listener.current_folder(&files.folder) else {
        return false;
    };

    let target = routed.target_for_node(request);
    let entry = look_up_requested(context, folder, files, target, accepts_copies(request)).await;
    matches!(*entry, FolderEntry::Missing(_))
}

/// Returns true if static files support this HTTP method.
pub(crate) fn supports_method(method: &Method) -> bool {
    matches!(method, Method::Get | Method::Head)
}

/// Returns true if the client accepts the encoding of any compressed copy.
fn accepts_copies(request: &RequestHead) -> bool {
    negotiate_named_algorithm(&ENDINGS.map(|(_, encoding)| encoding), &request.fields).is_some()
}

/// Returns what a route has for a request target: the content at its path, or else a better one.
async fn look_up_requested(
    context: &ConnectionContext<'_>,
    folder: &StaticFolder,
    files: &StaticFiles,
    target: &[u8],
    with_copies: bool,
) -> Rc<FolderEntry> {
    if files.extension.is_none() && files.otherwise.is_none() {
        return look_up(context, folder, target, with_copies).await;
    }

    let look_up_path = |path: Vec<u8>| async move { look_up(context, folder, &path, with_copies).await };
    let (_, entry) = Box::pin(find_entry(files, path::without_query(target), look_up_path)).await;
    entry
}

/// Returns the content of a folder for a request target.
async fn look_up(
    context: &ConnectionContext<'_>,
    folder: &StaticFolder,
    target: &[u8],
    with_copies: bool,
) -> Rc<FolderEntry> {
    let wanted = WantedFiles {
        path: path::without_query(target),
        with_copies,
    };
    let time_max = context.settings.stream_idle_timeout;
    context.worker.files.look_up(folder, wanted, time_max).await
}

/// Returns the file in the best encoding that the client accepts, and the part of it that the client gets.
fn select(
    request: &RequestHead,
    allows_ranges: bool,
    plain: &Arc<StaticFile>,
    compressed: &[Arc<StaticFile>],
) -> (Arc<StaticFile>, Selection) {
    let select_from = |file: &StaticFile| Selection::new(&request.fields, allows_ranges, file.length, file.version());

    let algorithms: Vec<_> = compressed.iter().filter_map(|file| file.encoding).collect();
    let accepted_encoding = if algorithms.is_empty() {
        None
    } else {
        negotiate_named_algorithm(&algorithms, &request.fields)
    };
    if let Some(copy) = compressed.iter().find(|file| file.encoding == accepted_encoding) {
        let selection = select_from(copy);
        // Several ranges come from the plain file, because clients would apply `Content-Encoding` to the whole
        // multipart body.
        if !matches!(selection, Selection::Parts(_)) {
            return (Arc::clone(copy), selection);
        }
    }

    (Arc::clone(plain), select_from(plain))
}

/// Logs why a file is not served. Faults of the folder have their own limit, so that scanners cannot hide them.
fn log_missing(context: &ConnectionContext<'_>, MissingFile { path, cause }: &MissingFile) {
    if cause.is_fault_of_folder() {
        if let Some(times) = context.worker.files_unreadable.count_and_take_if_due(sys::now()) {
            tracing::warn!(file = %path, times, "Cannot read a static file: {}.", cause.describe());
        }
    } else if let Some(times) = context.worker.files.not_found.count_and_take_if_due(sys::now()) {
        tracing::info!(file = %path, times, "A static file gets 404: {}.", cause.describe());
    }
}

/// Logs at a limited rate that a route names a folder that the settings do not define.
fn log_undefined_folder(context: &ConnectionContext<'_>, files: &StaticFiles) {
    if let Some(times) = context.worker.folders_missing.count_and_take_if_due(sys::now()) {
        tracing::warn!(folder = %files.folder, times,
            "Cannot serve static files, because the settings of this peer do not define their folder. Clients get \
             404. Add the folder as [[files]], or change the route.");
    }
}

/// Logs at a limited rate that a file of `folder` cannot be read.
fn log_unreadable(context: &ConnectionContext<'_>, folder: &StaticFolder, error: &io::Error) {
    if let Some(times) = context.worker.files_unreadable.count_and_take_if_due(sys::now()) {
        tracing::warn!(folder = %folder.name, %error, times,
            "Cannot read a static file. Clients get 500. Check the disk of its folder, and LimitNOFILE.");
    }
}

/// Sends the file that was found, like the response of a node.
pub(super) async fn send_file(connection: &mut ClientConnection<'_>, found: FoundFile) -> ConnectionAction {
    let ClientConnection { context, exchange, .. } = &mut *connection;
    let has_body = exchange.request.length != Length::None;
    let may_persist = exchange.request.persistent && context.keeps_connection() && !has_body;
    set_response_head(&exchange.request, &found, &mut exchange.response);

    let body = match found.selected {
        Some((file, selection)) if exchange.response.length != Length::None => Some((file, selection.bytes())),
        _ => None,
    };

    let decoder = Decoder::new(exchange.response.length);
    let plan = start_response(context, exchange, decoder, may_persist, sys::now());
    increment(&context.listener.counts.answers_own);
    let status = exchange.response.status;
    exchange.record(|note| note.record_response(status));

    let parts = found.multipart.map(|multipart| multipart.parts).unwrap_or_default();
    let sent = write_from_reader(connection, FileReader::new(body, parts, found.threads)).await;
    end_local_body(connection, sent, plan)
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

/// Sets the status and the header fields of the response with a file.
fn set_response_head(request: &RequestHead, found: &FoundFile, response: &mut ResponseHead) {
    response.status = found.status();
    response.reason.clear();
    response
        .reason
        .extend_from_slice(reason_phrase(response.status).as_bytes());
    response.persistent = true;
    response.node_version = HttpVersion::Http1;

    let fields = &mut response.fields;
    fields.clear();
    match &found.selected {
        Some((file, selection)) => add_file_fields(file, selection, fields),
        // The client knows only the path that it requested, not the one after a rewrite.
        None => fields.push(b"Location", &folder_redirect_target(&request.target)),
    }
    if let Some(multipart) = &found.multipart {
        fields.push(b"Content-Type", multipart.media_type.as_bytes());
    }

    response.declared_length = (response.status != 304).then_some(found.body_length());
    if let Some(length) = response.declared_length {
        fields.push(b"Content-Length", length.to_string().as_bytes());
    }
    if matches!(response.status, 200 | 206 | 304 | 404)
        && let Some(value) = &found.cache_control
    {
        fields.push(b"Cache-Control", value.as_bytes());
    }
    response.length = match response.declared_length {
        Some(length) if request.method != Method::Head => Length::Counted(length),
        _ => Length::None,
    };
}

/// Adds the header fields that describe a part of a file to a response.
fn add_file_fields(file: &StaticFile, selection: &Selection, fields: &mut Fields) {
    let mut add = |name: &str, value: &str| fields.push(name.as_bytes(), value.as_bytes());
    match selection {
        Selection::PreconditionFailed => return,
        Selection::Parts(_) | Selection::NotModified => {}
        Selection::Unsatisfiable => add("Content-Range", &format!("bytes */{}", file.length)),
        Selection::Whole(_) | Selection::Part(_) => {
            add("Content-Type", &file.media_type);
            if let Some(encoding) = file.encoding {
                add("Content-Encoding", encoding.name());
            }
        }
    }
    if let Selection::Part(range) = selection {
        add("Content-Range", &content_range(range, file.length));
    }

    add("Accept-Ranges", "bytes");
    add("Vary", "accept-encoding");
    if let Some(validators) = &file.validators {
        add("Last-Modified", &validators.modified_text);
        add("ETag", &validators.tag);
    }
}

/// Returns true if a target is the path of the fallback file, or of the folder whose index that file is.
fn names_fallback(files: &StaticFiles, target: &[u8]) -> bool {
    files
        .fallback
        .as_ref()
        .is_some_and(|fallback| path::file_path(fallback.as_bytes()) == path::file_path(target))
}

/// Returns true if the client may have proved who it is, so that a shared cache must not give the response to others.
fn is_private(context: &ConnectionContext<'_>, exchange: &Exchange) -> bool {
    let tls = context.listener.settings().tls.as_ref();
    exchange.routed.requires_authorization || tls.is_some_and(|tls| tls.server.asks_for_client_certificates())
}

/// Returns the value of `Cache-Control`.
fn cache_control(files: &StaticFiles, is_start_page: bool, is_private: bool) -> Option<String> {
    // Clients must revalidate the start page each time, because it names the files that are cached for long.
    if is_start_page {
        let value = if is_private { "private, no-cache" } else { "no-cache" };
        return Some(value.to_owned());
    }

    let Some(cache) = files.cache else {
        // Without the header, a shared cache chooses a lifetime itself (RFC 9111 section 4.2.2).
        return is_private.then(|| "private".to_owned());
    };

    let audience = if is_private { "private" } else { "public" };
    let immutable = if files.immutable { ", immutable" } else { "" };
    Some(format!("{audience}, max-age={}{immutable}", cache.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_redirect_never_leads_to_another_host() {
        for (target, location) in [
            ("/docs", "/docs/"),
            ("/docs?a=//b", "/docs/?a=//b"),
            ("//evil.example/%2e%2e%2fcss", "/css/"),
            ("//css", "/css/"),
            ("/a%20b/c", "/a%20b/c/"),
        ] {
            assert_eq!(
                folder_redirect_target(target.as_bytes()),
                location.as_bytes(),
                "{target}"
            );
        }
    }
}
