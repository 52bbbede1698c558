//! `then.redirect`, `then.answer` and `then.files`: responses that come from the peer itself.

use std::sync::Arc;
use std::time::Duration;

use super::action::REQUEST_PATH;
use super::template::{Template, TemplateSegment};
use crate::model::FolderName;
use crate::model::bounds::FIXED_ANSWER_BYTES_MAX;
use crate::settings::{
    Bool, SectionReader, SettingType, Text, ValueError, check_length, duration, integer, quote, section,
};

section! {
    /// A redirect of the client to another URL.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct Redirect {
        /// URL to redirect to. `https://{host}{target}` is the same URL over TLS.
        to: Template = Template::SETTING.required("https://{host}{target}"),
        /// Status of the redirect. Clients remember 301 and 308, but not 302, 303 and 307. 307 and 308 keep the method.
        status: u16 = integer(301, 308).default(302),
    }
    check: Self::check
}

impl Redirect {
    fn check(&self, s: &mut SectionReader<'_>) {
        if (304..=306).contains(&self.status) {
            s.error(
                "status",
                "it is not the status of a redirect",
                "write 301, 302, 303, 307 or 308",
            );
        }

        let is_allowed_in_url = |piece: &TemplateSegment| match piece {
            TemplateSegment::Text(text) => text
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"\"<>\\".contains(&byte)),
            TemplateSegment::Variable(_) => true,
        };
        if self.to.pieces().is_empty() {
            s.error("to", "it is empty", "write to = \"https://{host}{target}\"");
        } else if !self.to.pieces().iter().all(is_allowed_in_url) {
            let hint = "write it percent-encoded: %20 for a space";
            s.error("to", "it contains a character that is not allowed in a URL", hint);
        }
        self.to.warn_of_foreign_variable(s, "to");
    }

    /// Returns whether a target URL can be created for a request with this host and port. The target may contain the
    /// host, which HTTP/1.0 requests can lack.
    pub fn can_build_location(&self, authority: &[u8]) -> bool {
        !authority.is_empty() || !self.to.names_host()
    }
}

const BODY: Text<Arc<str>> = Text::new(
    "a string of at most 64 KiB",
    |text| Ok(check_length(text, 0, FIXED_ANSWER_BYTES_MAX)?.into()),
    |text| format!("{text:?}"),
);

section! {
    /// A fixed response that the peer sends itself.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct FixedResponse {
        /// Status of the response.
        status: u16 = integer(200, 599).default(200),
        /// Body of the response.
        body: Arc<str> = BODY.default_empty(),
        /// Content type of the body.
        content_type: Arc<str> = Self::CONTENT_TYPE.default(Self::CONTENT_TYPE_DEFAULT),
    }
    check: Self::check
}

impl FixedResponse {
    /// Setting type for the media type of a fixed response.
    pub const CONTENT_TYPE: Text<Arc<str>> = Text::new(
        "a media type, \"text/plain; charset=utf-8\"",
        |text| {
            let is_one =
                text.len() <= 256 && text.contains('/') && text.chars().all(|c| c.is_ascii() && !c.is_ascii_control());
            if is_one {
                Ok(Arc::from(text))
            } else {
                Err(ValueError::new("it is not a media type"))
            }
        },
        quote,
    );

    fn check(&self, s: &mut SectionReader<'_>) {
        if !Self::may_have_body(self.status) && !self.body.is_empty() {
            s.error(
                "body",
                format!("a response with status {} has no body", self.status),
                "remove it",
            );
        }
    }

    /// Default media type of a fixed response.
    pub const CONTENT_TYPE_DEFAULT: &'static str = "text/plain; charset=utf-8";

    /// Returns whether a response with this status can have a body (RFC 9110 section 6.4.1).
    pub fn may_have_body(status: u16) -> bool {
        !matches!(status, 204 | 304)
    }
}

section! {
    /// Settings for responses with files of the peer that receives the request.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct StaticFiles {
        /// Name of the folder, a `[[files]]` in the file of each peer. A peer without it responds with 404. The file is
        /// selected by the path of the request, after `rewrite`; for a folder, it is `index.html`.
        folder: FolderName = FolderName::SETTING.required("site").refers_to(&["files"]),
        /// Time for which clients may use a file without asking again (`Cache-Control: public, max-age`). Behind a
        /// login, a `check` or client certificates, files are always `private`.
        cache: Option<Duration> = duration("0s", "3650d").optional("no `Cache-Control`"),
        /// Tells clients that a file never changes under the same name, for example because its name contains a hash.
        immutable: bool = Bool.default(false).only_with_keys("`cache`", &["cache"]),
        /// File to send if the requested one does not exist, such as `/index.html` for a single-page application. It
        /// has `Cache-Control: no-cache`, and keeps the login of its own path.
        fallback: Option<Arc<str>> = REQUEST_PATH.optional("404"),
    }
}
