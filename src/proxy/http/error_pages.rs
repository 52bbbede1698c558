//! Error pages of a listener, and error responses in JSON for clients that are programs.

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use evenkeel_core::model::bounds::{ERROR_PAGE_BYTES_MAX, ERROR_PAGES_MAX, ROUTE_VALUES_MAX};
use evenkeel_core::model::{FixedResponse, StatusRange};
use evenkeel_core::settings::{Bool, FILE, OneOrMore, SectionReader, SettingType, one_or_more, section};
use evenkeel_core::sys::NamedFile;

use super::fields::{self, Fields};
use super::message::{Method, RequestHead, ResponseHead};
use super::status_reply::StatusReply;

/// Content types of error pages, by the extension of the file.
const TYPES: [(&str, &str); 6] = [
    ("html", "text/html; charset=utf-8"),
    ("htm", "text/html; charset=utf-8"),
    ("txt", "text/plain; charset=utf-8"),
    ("json", "application/json"),
    ("xml", "application/xml"),
    ("svg", "image/svg+xml"),
];

section! {
    /// The error pages of a listener. By default there are none.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct ErrorPages {
        /// Makes these pages also replace the error responses of nodes, except 401 and 407.
        intercept: bool = Bool.default(false),
        /// A page, or a list of pages. The first one for a status is used.
        pages: Vec<ErrorPage> = one_or_more(ERROR_PAGES_MAX, ErrorPage::read).named("page"),
    }
    check: Self::check
}

impl ErrorPages {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.pages.is_empty() {
            s.error(
                "page",
                "it is missing",
                "write page = { status = \"500-599\", file = \"50x.html\" }",
            );
        }
    }
}

section! {
    /// The keys from which an [`ErrorPage`] is made.
    struct PageKeys {
        /// Statuses for which the page is used, from 400 to 599.
        status: Vec<StatusRange> = OneOrMore(StatusRange::SETTING, ROUTE_VALUES_MAX).required("500-599"),
        /// File with the page, at most 256 KiB.
        file: PathBuf = FILE.required("/etc/evenkeel/50x.html"),
        /// Content type of the page.
        content_type: Option<Arc<str>> = FixedResponse::CONTENT_TYPE.optional("by the extension of the file"),
    }
}

impl ErrorPage {
    fn read(s: &mut SectionReader<'_>) -> Option<Self> {
        let PageKeys {
            status: statuses,
            file,
            content_type,
        } = PageKeys::read(s)?;

        let errors = StatusRange::new(400, 599)?;
        if !statuses.iter().all(|range| range.is_within(errors)) {
            return s.reject(
                "status",
                "error pages are only possible for statuses from 400 to 599",
                "remove the others",
            );
        }

        let extension = file.extension().unwrap_or_default().to_ascii_lowercase();
        let by_extension = TYPES
            .iter()
            .find(|(end, _)| extension == *end)
            .map(|(_, kind)| Arc::from(*kind));
        let Some(content_type) = content_type.or(by_extension) else {
            let hint = "add content_type = \"text/html; charset=utf-8\"";
            return s.reject("file", "the extension of the file does not tell its content type", hint);
        };

        let body = NamedFile::new("file", &file).read(s, ERROR_PAGE_BYTES_MAX)?;
        Some(Self {
            statuses,
            body: body.into(),
            content_type,
        })
    }
}

/// An error page for one or more statuses.
#[derive(Clone, Debug, PartialEq)]
pub struct ErrorPage {
    /// Statuses from 400 to 599 for which the page is sent.
    pub statuses: Vec<StatusRange>,
    /// Body of the error page.
    pub body: Arc<[u8]>,
    /// Media type of the error page.
    pub content_type: Arc<str>,
}

impl ErrorPages {
    /// Returns the error page for a status.
    pub(crate) fn find_page(&self, status: u16) -> Option<&ErrorPage> {
        self.pages
            .iter()
            .find(|page| page.statuses.iter().any(|range| range.contains(status)))
    }
}

/// Returns the local reply that replaces the error response of a node, with the fields to keep. Returns `None` if the
/// response is forwarded. Requests for authentication (401, 407) always are.
pub(super) fn replacement_reply(pages: &ErrorPages, response: &ResponseHead) -> Option<(StatusReply, Fields)> {
    /// Fields that tell the client how and when to retry. An error page does not contain this information.
    const KEPT: [&[u8]; 2] = [b"allow", b"retry-after"];

    if !pages.intercept || matches!(response.status, 401 | 407) || response.status < 400 {
        return None;
    }
    pages.find_page(response.status)?;

    let mut kept_fields = Fields::default();
    for field in response.fields.iter().filter(|field| !field.dropped) {
        if KEPT.iter().any(|name| field.name.eq_ignore_ascii_case(name)) {
            kept_fields.push(field.name, field.value);
        }
    }

    let reply = StatusReply {
        status: response.status,
        reason: "the upstream server responded with an error",
        retry_after_s: None,
    };
    Some((reply, kept_fields))
}

/// Returns true if the client accepts JSON but neither text nor HTML, as programs do.
pub(super) fn wants_json(request: &Fields) -> bool {
    let accepted = request
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case(b"accept"))
        .map(|field| field.value);

    let mut takes_json = false;
    for range in fields::list_elements(accepted) {
        let without_parameters = range.split(|&byte| byte == b';').next().unwrap_or_default();
        let kind = without_parameters.trim_ascii().to_ascii_lowercase();
        if kind == b"*/*" || kind.starts_with(b"text/") || kind == b"application/xhtml+xml" {
            return false;
        }
        takes_json |= kind == b"application/json" || kind.ends_with(b"+json");
    }
    takes_json
}

impl RequestHead {
    /// Returns true if a browser loads a page with this request, and can repeat it without harm.
    pub(super) fn wants_page(&self) -> bool {
        let accepted = self
            .fields
            .iter()
            .filter(|field| field.name.eq_ignore_ascii_case(b"accept"));
        let mut ranges = fields::list_elements(accepted.map(|field| field.value));
        self.method == Method::Get && ranges.any(|range| range.starts_with(b"text/html"))
    }
}

/// Formats a local reply as problem details in JSON (RFC 9457).
pub(super) fn problem_details(reply: &StatusReply, phrase: &str, id: Option<&str>) -> Vec<u8> {
    let id = id.map(|id| format!(",\"request_id\":\"{id}\"")).unwrap_or_default();
    let mut body = Vec::with_capacity(128);
    // These texts come from this program, and contain no quotes.
    let written = writeln!(
        body,
        "{{\"status\":{},\"title\":\"{phrase}\",\"detail\":\"{}\"{id}}}",
        reply.status, reply.reason
    );
    debug_assert!(written.is_ok(), "a Vec takes everything");
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_that_ask_for_nothing_but_json_get_json() {
        for (accept, expected) in [
            ("application/json", true),
            ("Application/JSON;q=0.9, application/problem+json", true),
            ("application/json, text/plain, */*", false),
            ("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", false),
            ("*/*", false),
            ("image/png", false),
            ("", false),
        ] {
            let mut request = Fields::default();
            request.push(b"Accept", accept.as_bytes());
            assert_eq!(wants_json(&request), expected, "{accept}");
        }
        assert!(!wants_json(&Fields::default()));
        let problem = problem_details(&StatusReply::NO_NODE, "Service Unavailable", Some("3f9a"));
        let parsed: serde_json::Value = serde_json::from_slice(&problem).unwrap();
        assert_eq!(parsed["detail"], "no upstream server is available");
        assert_eq!(parsed["request_id"], "3f9a");
    }

    #[test]
    fn local_replies_are_valid_json() {
        for reply in [
            StatusReply::OPTIONS,
            StatusReply::NO_NODE,
            StatusReply::MALFORMED,
            StatusReply::HEAD_TIMEOUT,
            StatusReply::DRAINED,
        ] {
            assert!(
                serde_json::from_slice::<serde_json::Value>(&problem_details(&reply, "x", None)).is_ok(),
                "{reply:?}"
            );
        }
    }
}
