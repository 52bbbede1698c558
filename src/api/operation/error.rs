//! The error format of the API, and the conversion of all errors into it.
//!
//! The codes of errors that the client did not cause. Clients branch on them, so none is removed or gets another
//! status.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use evenkeel_cluster::catalog::InvalidSetting;
use evenkeel_core::model::bounds::API_BODY_BYTES_MAX;
use evenkeel_core::model::{PeerId, ServerCandidate};
use evenkeel_core::settings::shorten;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::access::UserRole;

/// An error response: the request was wrong, or the peer cannot handle it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ApiError {
    status: StatusCode,
    /// Code for programs. It never changes.
    code: &'static str,
    /// Description of the problem, for people.
    message: String,
    /// Hint with the next step, for people.
    hint: String,
    /// Another field of the error response, with details for programs.
    more: Option<Box<(&'static str, Value)>>,
    /// Value of the `Retry-After` header, in seconds.
    retry_after_s: Option<u8>,
}

impl ApiError {
    /// Creates the error of a request that is rejected, or that asks for something that does not exist.
    pub(crate) fn new(
        status: StatusCode,
        code: &'static str,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self {
            status,
            code,
            message: message.into(),
            hint: hint.into(),
            more: None,
            retry_after_s: None,
        }
    }

    /// Creates an error for something that is temporarily unavailable. The client may retry after a second.
    pub(crate) fn unavailable(code: ServerErrorCode, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(code.status(), code.as_str(), message, hint).with_retry_after(1)
    }

    /// Returns an error if some peers could not save a change. `unsaved` has each with the error of its disk.
    pub(crate) fn unless_saved(unsaved: &BTreeMap<PeerId, String>) -> Result<(), Self> {
        if unsaved.is_empty() {
            return Ok(());
        }
        let disks: Vec<String> = unsaved
            .iter()
            .map(|(peer, error)| format!("{peer} ({error})"))
            .collect();
        let message = format!(
            "The change is in effect, but not saved on the disk of {}",
            disks.join(", ")
        );
        let hint =
            "Free some space there, or correct the permissions. Until it is saved, restarts may undo the change.";
        let code = ServerErrorCode::NotSaved;
        Err(Self::new(code.status(), code.as_str(), message, hint).with_detail("unsaved", json!(unsaved)))
    }

    /// Creates the error of a request that needs a leader while there is none.
    pub(crate) fn no_leader(message: impl Into<String>) -> Self {
        Self::unavailable(
            ServerErrorCode::NoLeader,
            message,
            "Nothing was changed. An election takes a few seconds; try again once `evenkeel leader` shows a leader.",
        )
    }

    /// Returns true if a write failed only because the catalog had changed meanwhile.
    pub(crate) fn is_catalog_changed(&self) -> bool {
        self.code == "changed"
    }

    /// Returns true if the request had no valid credentials.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        self.status == StatusCode::UNAUTHORIZED
    }

    /// Returns the status, the message and the hint, for a page.
    pub(crate) fn into_status_message_and_hint(self) -> (StatusCode, String, String) {
        (self.status, self.message, self.hint)
    }

    /// Adapts the error to a change of a part of the catalog. Such a request has no idempotency key, so the hint must
    /// not say that it can be sent again safely.
    pub(crate) fn without_idempotency_key(self) -> Self {
        if self.code != ServerErrorCode::WriteOutcomeUnknown.as_str() {
            return self;
        }
        Self {
            hint: "Check whether the change was made before you send the request again.".to_owned(),
            more: None,
            ..self
        }
    }

    /// Adds a field with details for programs to the error response.
    pub(crate) fn with_detail(mut self, key: &'static str, value: Value) -> Self {
        self.more = Some(Box::new((key, value)));
        self
    }

    /// Sets the `Retry-After` header, in seconds.
    pub(crate) fn with_retry_after(mut self, seconds: u8) -> Self {
        self.retry_after_s = Some(seconds);
        self
    }

    /// Creates the error of an invalid request body.
    pub(crate) fn bad_body(message: impl Into<String>) -> Self {
        Self::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "bad_body",
            message,
            "Nothing was changed. Correct the value, and try again. For API requests, see /api/openapi.json.",
        )
    }

    /// Creates the error of an invalid field in a request body.
    pub(crate) fn bad_field(name: &str, why: impl std::fmt::Display) -> Self {
        Self::bad_body(format!("Invalid value for \"{name}\": {why}"))
    }

    /// Creates the error of an invalid value of a query parameter.
    pub(crate) fn bad_parameter(name: &str, text: &str, hint: impl Into<String>) -> Self {
        Self::bad_query(format!("Invalid value {text:?} for \"{name}\""), hint)
    }

    /// Creates the error of an invalid request header.
    pub(crate) fn bad_header(field: &str, message: impl std::fmt::Display, hint: impl Into<String>) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "bad_field",
            format!("Invalid header {field}: {message}"),
            hint,
        )
    }

    /// Creates the error of a request without valid credentials. `has_credentials`: the request had a password or a
    /// token.
    pub(crate) fn unauthenticated(message: impl Into<String>, has_credentials: bool) -> Self {
        let hint = if has_credentials {
            "Check the user name, password or token. `evenkeel passwd` and `evenkeel token` create users for \
                [[api.user]] in the settings of the peer."
        } else {
            "Log in with --user or --token-file of `evenkeel`, with curl -u NAME, or with the header \
             Authorization: Bearer TOKEN."
        };
        Self::new(StatusCode::UNAUTHORIZED, "unknown_caller", message, hint)
    }

    /// Creates the error of a user whose role does not allow the request.
    pub(crate) fn forbidden(user: &str, role: UserRole, needed: UserRole) -> Self {
        let message = format!("User \"{user}\" has the role {role}; this request requires {needed}.");
        Self::new(
            StatusCode::FORBIDDEN,
            "forbidden",
            message,
            "Nothing was changed. Log in as another user.",
        )
    }

    /// Creates the error of a client with more than `max_per_minute` failed logins per minute; `counted` names what was
    /// counted. The next attempt is allowed after `wait`.
    pub(crate) fn too_many_failed_logins(counted: &str, max_per_minute: u32, wait: Duration) -> Self {
        let seconds = u8::try_from(wait.as_secs() + 1).unwrap_or(u8::MAX);
        Self::new(
            StatusCode::TOO_MANY_REQUESTS,
            "too_many_attempts",
            format!("Too many {counted}: the limit is {max_per_minute} per minute"),
            format!("Check the password or token, and try again in {seconds} s."),
        )
        .with_retry_after(seconds)
    }

    /// Creates the error of a request that a browser sent for a page of another site.
    pub(crate) fn foreign_origin(origin: &str) -> Self {
        let message = format!("Requests from web pages of {origin:?} are not allowed");
        Self::new(
            StatusCode::FORBIDDEN,
            "foreign_origin",
            message,
            "Use a program, or a page with the same host and port as the API.",
        )
    }

    /// Creates the error of a revision that is not in the history.
    pub(crate) fn unknown_revision(named: &str, revisions: &[String]) -> Self {
        let hint = match revisions {
            [] => "The cluster has not committed a catalog yet.".to_owned(),
            revisions => format!("Available revisions: {}.", revisions.join(", ")),
        };
        Self::new(
            StatusCode::NOT_FOUND,
            "unknown_revision",
            format!("Revision {named:?} is not in the history"),
            hint,
        )
    }

    /// Creates the error of a revision whose content is not stored on any reachable peer.
    pub(crate) fn revision_not_stored(revision: u64) -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "revision_not_kept",
            format!("No reachable peer has a copy of revision {revision}"),
            "Start the missing peers, or choose another revision.",
        )
    }

    /// Creates the error of an unknown path, and suggests a similar one.
    pub(crate) fn unknown_path(path: &str, paths: &[&str]) -> Self {
        let hint = match find_most_similar(path, paths.iter().copied()) {
            Some(near) => format!("Did you mean {near}?"),
            None => "/api/openapi.json lists all paths.".to_owned(),
        };
        Self::new(
            StatusCode::NOT_FOUND,
            "no_path",
            format!("Path {path} does not exist"),
            hint,
        )
    }

    /// Creates the error of an unknown resource. `kind` is its kind, such as `pool`, `node` or `peer`.
    pub(crate) fn unknown<'a>(kind: &'static str, name: &str, names: impl Iterator<Item = &'a str>) -> Self {
        let code = match kind {
            "pool" => "unknown_pool",
            "peer" => "unknown_peer",
            "region" => "unknown_region",
            "server" => "unknown_server",
            "route" => "unknown_route",
            "listener" => "unknown_listener",
            "plan" => "unknown_plan",
            "receiver" => "unknown_receiver",
            "certificate" => "unknown_certificate",
            "address" => "unknown_address",
            "site" => "unknown_site",
            _ => "unknown_node",
        };

        let hint = match (find_most_similar(name, names), kind) {
            (Some(near), _) => &format!("Did you mean {near}?"),
            (_, "listener") => "`evenkeel status` or GET /api/health/detailed lists all listeners.",
            (_, "region") => "`evenkeel nodes` or GET /api/v1/nodes shows the region of each node.",
            (_, "address") => "`evenkeel addresses` or GET /api/v1/addresses lists all floating addresses.",
            (_, "user") => "`evenkeel users` lists those of sites, and with --proxy those of proxies.",
            (_, "plan") => "`evenkeel failover` or GET /api/v1/failover lists all plans.",
            (_, "receiver") => "Use the name of a [[webhook]] or [[command]] from the settings of a running peer.",
            (_, "pool" | "node" | "peer" | "certificate" | "site") => {
                &format!("`evenkeel {kind}s` or GET /api/v1/{kind}s lists all {kind}s.")
            }
            _ => &format!("`evenkeel api /api/v1/{kind}s` lists all {kind}s."),
        };

        Self::new(
            StatusCode::NOT_FOUND,
            code,
            format!("Unknown {kind} {:?}", shorten(name)),
            hint,
        )
    }

    /// Creates the error of a query parameter that this path does not have.
    pub(crate) fn unknown_parameter(name: &str, parameters: &[&str]) -> Self {
        let hint = match (find_most_similar(name, parameters.iter().copied()), parameters) {
            (Some(near), _) => format!("Did you mean {near}?"),
            (None, []) => "Query parameters of this path: none".to_owned(),
            (None, parameters) => format!("Query parameters of this path: {}", parameters.join(", ")),
        };
        Self::new(
            StatusCode::BAD_REQUEST,
            "unknown_query",
            format!("Unknown query parameter {name:?}"),
            hint,
        )
    }

    /// Creates the error of a query, or a value in it, that is invalid.
    pub(crate) fn bad_query(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_query", message, hint)
    }

    /// Creates the error of a request whose `Host` is not this machine. A browser may have been led here under another
    /// name (DNS rebinding).
    pub(crate) fn foreign_host(host: Option<&str>) -> Self {
        let (status, code) = match host {
            Some(_) => (StatusCode::FORBIDDEN, "foreign_host"),
            None => (StatusCode::BAD_REQUEST, "no_host"),
        };
        let message = match host {
            Some(host) => format!("Host {host:?} is not allowed"),
            None => "The request has no Host header, or more than one".to_owned(),
        };
        Self::new(
            status,
            code,
            message,
            "Send exactly one Host header, with localhost or a loopback address. To allow other names, define an \
                [[api.user]].",
        )
    }

    /// Creates the error of a method that the path does not support. `allow` is the value of the `Allow` header.
    fn method_not_allowed(method: &Method, path: &str, allow: Option<&str>) -> Self {
        let allowed: Vec<&str> = allow
            .unwrap_or_default()
            .split(',')
            .map(str::trim)
            .filter(|method| !method.is_empty())
            .collect();
        let hint = match allowed.split_last() {
            None => "This path supports no method.".to_owned(),
            Some((only, [])) => format!("Use {only}."),
            Some((last, other_methods)) => format!("Use {} or {last}.", other_methods.join(", ")),
        };
        let message = format!("Method {method} is not allowed for {path}");
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message, hint)
    }

    /// Creates the error for a status that the HTTP framework returned, not a handler.
    pub(crate) fn from_status(method: &Method, status: StatusCode) -> Self {
        match status {
            StatusCode::REQUEST_TIMEOUT => Self::new(
                status,
                "body_timeout",
                "The request body did not arrive in time",
                "Nothing was changed. Send the request again.",
            ),
            StatusCode::PAYLOAD_TOO_LARGE => Self::new(
                status,
                "body_too_large",
                "The request body is too large",
                format!("The limit is {API_BODY_BYTES_MAX} bytes."),
            ),
            StatusCode::SERVICE_UNAVAILABLE if method.is_safe() => Self::new(
                status,
                ServerErrorCode::TooSlow.as_str(),
                "The response took too long",
                "Try again. For a list, request fewer items with ?limit=.",
            ),
            StatusCode::SERVICE_UNAVAILABLE => Self::new(
                status,
                ServerErrorCode::TooSlow.as_str(),
                "The response took too long; the change may still be made.",
                "Check with GET whether the change was made. With an Idempotency-Key, the same request can be sent \
                    again.",
            ),
            status if status.is_server_error() => Self::new(
                status,
                ServerErrorCode::Internal.as_str(),
                "Internal error of the peer",
                "See the log of the peer.",
            ),
            status => Self::new(
                status,
                "bad_request",
                "Invalid request",
                "Check the method, the path and the headers.",
            ),
        }
    }
}

/// The fields of an error in a response, in the order in which people read them.
#[derive(Serialize)]
struct ErrorFields {
    code: &'static str,
    message: String,
    hint: String,
    #[serde(flatten)]
    more: BTreeMap<&'static str, Value>,
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let Self {
            status,
            code,
            message,
            hint,
            more,
            retry_after_s,
        } = self;

        let error = ErrorFields {
            code,
            message,
            hint,
            more: BTreeMap::from_iter(more.map(|more| *more)),
        };
        let mut response = (status, Json(BTreeMap::from([("error", error)]))).into_response();

        if status == StatusCode::UNAUTHORIZED {
            for scheme in [
                r#"Basic realm="evenkeel", charset="UTF-8""#,
                r#"Bearer realm="evenkeel""#,
            ] {
                response
                    .headers_mut()
                    .append(header::WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
            }
        }
        if let Some(seconds) = retry_after_s {
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from(u16::from(seconds)));
        }
        response
    }
}

/// An error as clients read it.
#[derive(Debug, Deserialize)]
pub(crate) struct ErrorResponse {
    pub(crate) code: String,
    pub(crate) message: String,
    pub(crate) hint: String,
    /// The errors in a catalog.
    #[serde(default)]
    pub(crate) faults: Vec<InvalidSetting>,
    pub(crate) against: Option<PlanRejection>,
}

/// The reason why the leader makes no plan.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct PlanRejection {
    pub(crate) constraint: String,
    pub(crate) candidates: Vec<ServerCandidate>,
}

impl ErrorResponse {
    /// Reads the body of a response; `None`: it is no error of the API.
    pub(crate) fn from_json(body: &Value) -> Option<Self> {
        Deserialize::deserialize(&body["error"]).ok()
    }
}

/// Converts error responses of the framework or of a layer to the error format of the API, and keeps their `Allow`
/// header. `method` and `path` are those of the request.
pub(crate) fn unify_error_format(mut response: Response, method: &Method, path: &str) -> Response {
    let status = response.status();
    let is_error = status.is_client_error() || status.is_server_error();
    let is_page = |kind: &HeaderValue| kind.as_bytes().starts_with(b"text/html");
    let content_type = response.headers().get(header::CONTENT_TYPE);
    let is_formatted = content_type.is_some_and(|kind| kind == "application/json" || is_page(kind));
    if !is_error || is_formatted {
        return response;
    }

    let allow = response.headers_mut().remove(header::ALLOW);
    let error = if status == StatusCode::METHOD_NOT_ALLOWED {
        ApiError::method_not_allowed(method, path, allow.as_ref().and_then(|allow| allow.to_str().ok()))
    } else {
        ApiError::from_status(method, status)
    };

    let mut unified = error.into_response();
    if let Some(allow) = allow {
        unified.headers_mut().insert(header::ALLOW, allow);
    }
    unified
}

/// Returns the known word that is most similar to `word`, if one is similar enough.
fn find_most_similar<'a>(word: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // The cost of a comparison is the product of both lengths, and every known word needs one.
    const WORD_BYTES_MAX: usize = 128;
    const LIKENESS_MIN: f64 = 0.6;
    if word.len() > WORD_BYTES_MAX {
        return None;
    }
    candidates
        .map(|name| (strsim::normalized_damerau_levenshtein(word, name), name))
        .filter(|(likeness, _)| *likeness >= LIKENESS_MIN)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, name)| name)
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = ($code:literal, $status:ident),)*) => {
        /// The code of an error that the client did not cause.
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub(crate) enum ServerErrorCode {
            $($(#[$doc])* $name,)*
        }

        impl ServerErrorCode {
            /// Returns the error code as clients get it.
            pub(crate) fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $code,)*
                }
            }

            /// Returns the HTTP status that goes with the error code.
            pub(crate) fn status(self) -> StatusCode {
                match self {
                    $(Self::$name => StatusCode::$status,)*
                }
            }
        }

        /// The codes of all errors that the client did not cause, with their statuses.
        // It names no variant, so the compiler warns of one that the API does not return any more.
        pub const SERVER_ERROR_CODES: &[(&str, u16)] = &[$(($code, StatusCode::$status.as_u16()),)*];
    };
}

codes! {
    /// Too many passwords are being checked.
    Busy = ("busy", SERVICE_UNAVAILABLE),
    /// Other writes changed the catalog again and again.
    ChangedByOthers = ("changed_by_others", SERVICE_UNAVAILABLE),
    /// The peer has a bug.
    Internal = ("internal", INTERNAL_SERVER_ERROR),
    /// The cluster has no leader.
    NoLeader = ("no_leader", SERVICE_UNAVAILABLE),
    /// A change has taken effect, and a disk lacks it.
    NotSaved = ("not_saved", INSUFFICIENT_STORAGE),
    /// The leader was lost while it made a plan.
    OutcomeUnknown = ("outcome_unknown", SERVICE_UNAVAILABLE),
    /// The report has a bug.
    ReportFailed = ("report_failed", SERVICE_UNAVAILABLE),
    /// The peer runs too many speed tests.
    TooManyJobs = ("too_many_jobs", SERVICE_UNAVAILABLE),
    /// The peer serves too many event streams.
    TooManyStreams = ("too_many_streams", SERVICE_UNAVAILABLE),
    /// Too many writes wait for the leader.
    TooManyWrites = ("too_many_writes", SERVICE_UNAVAILABLE),
    /// The response took too long.
    TooSlow = ("too_slow", SERVICE_UNAVAILABLE),
    /// The leader was lost during a write, which may still be committed.
    WriteOutcomeUnknown = ("write_outcome_unknown", SERVICE_UNAVAILABLE),
}
