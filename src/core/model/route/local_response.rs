//! `then.redirect`, `then.answer` and `then.files`: responses that come from the peer itself.

use std::sync::Arc;
use std::time::Duration;

use super::action::REQUEST_PATH;
use super::destination::Fallback;
use super::template::Template;
use crate::model::bounds::FIXED_ANSWER_BYTES_MAX;
use crate::model::{FolderName, PoolName};
use crate::settings::{
    Bool, Field, SectionReader, SettingType, Text, ValueContent, ValueError, check_length, duration, integer, quote,
    section,
};

/// Setting type for the status of a redirect.
#[derive(Clone, Copy, Debug)]
pub struct RedirectStatus;

impl SettingType for RedirectStatus {
    type Out = u16;
    const JSON_TYPE: &'static str = "integer";

    fn allowed(&self) -> String {
        "301, 302, 303, 307 or 308".to_owned()
    }

    fn parse_value(&self, content: &ValueContent) -> Result<u16, ValueError> {
        let status = integer(301, 308).parse_value(content)?;
        if (304..=306).contains(&status) {
            return Err(ValueError::new("it is not the status of a redirect"));
        }
        Ok(status)
    }

    fn format_value(&self, status: &u16) -> String {
        status.to_string()
    }
}

section! {
    /// A redirect of the client to another URL.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct Redirect {
        /// URL to redirect to. `https://{host}{target}` is the same URL over TLS. After the host, `{1}` to `{9}` stand
        /// for the groups of `when.path_regex`.
        to: Template = Template::SETTING
            .required("https://{host}{target}"),
        /// Status of the redirect. Clients remember 301 and 308, but not 302, 303 and 307. 307 and 308 keep the method.
        status: u16 = RedirectStatus.default(302),
    }
    check: Self::check
}

impl Redirect {
    fn check(&self, s: &mut SectionReader<'_>) {
        self.to.check_as_url(s, "to");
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
        /// File to send with status 404 if the requested one does not exist, such as `/404.html`. It keeps the login of
        /// its own path.
        not_found: Option<Arc<str>> = REQUEST_PATH
            .optional("the error page of the listener")
            .only_with("no `fallback`", fallback.as_ref().map(Option::is_none)),
        /// Ending that is added to a path for which there is no file. With `".html"`, `/about` gets `about.html`, and
        /// the logins of both paths apply.
        extension: Option<Arc<str>> = EXTENSION.optional("none"),
        /// Status of the redirect from the path of a folder to the same path with a slash at its end. Clients and search
        /// engines remember 301 and 308.
        slash_status: u16 = RedirectStatus.default(307),
        /// The pool for requests without a file, which is `fallback` of the route.
        otherwise: Option<Fallback> = Field::fixed(None),
    }
}

const EXTENSION: Text<Arc<str>> = Text::new(
    "a dot and up to 16 letters and digits, \".html\"",
    |text| match text.strip_prefix('.') {
        Some(name) if (1..=16).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric()) => {
            Ok(text.into())
        }
        _ => Err(ValueError::new("it is not the ending of a file name").with_hint("write it like \".html\"")),
    },
    quote,
);

impl StaticFiles {
    /// Returns the pool that gets a request to which the folder would respond with this status.
    pub fn pool_after(&self, status: u16) -> Option<&PoolName> {
        let fallback = self.otherwise.as_ref()?;
        fallback.is_for(status).then_some(&fallback.pool)
    }

    /// Returns the path of the file that is sent in place of a missing one: `fallback` or `not_found`.
    pub fn substitute(&self) -> Option<&str> {
        self.fallback.as_deref().or(self.not_found.as_deref())
    }
}
