//! The statuses with which this peer itself responds, and their texts.

use evenkeel_core::login::PasswordError;

use super::h1::error::ProtocolError;
use super::message::RequestError;

const MAINTENANCE: &str = "this site is down for maintenance";

/// A local reply with a text of this program.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct StatusReply {
    pub(crate) status: u16,
    pub(crate) reason: &'static str,
    /// Number of seconds after which the client should retry.
    pub(crate) retry_after_s: Option<u32>,
}

impl StatusReply {
    /// Reply to an OPTIONS request that must not be forwarded any further (RFC 9110 section 7.6.2).
    pub(crate) const OPTIONS: Self = Self {
        status: 200,
        reason: "Max-Forwards is 0, so the request was not forwarded",
        retry_after_s: None,
    };
    pub(crate) const NO_HOST: Self = Self {
        status: 400,
        reason: "the Host header is missing",
        retry_after_s: None,
    };
    pub(crate) const AMBIGUOUS: Self = Self {
        status: 400,
        reason: "servers may read this path or host as a protected one",
        retry_after_s: None,
    };
    /// Reply to a request for a host whose connections are passed through. Browsers send it again on a new connection.
    pub(crate) const MISDIRECTED: Self = Self {
        status: 421,
        reason: "this host needs a connection of its own",
        retry_after_s: None,
    };
    pub(crate) const BANNED: Self = Self {
        status: 403,
        reason: "this address is banned",
        retry_after_s: None,
    };
    pub(crate) const NO_CLIENT_CERTIFICATE: Self = Self {
        status: 403,
        reason: "this site is served only to clients with certificates, at another port",
        retry_after_s: None,
    };
    pub(crate) const NO_SITE: Self = Self {
        status: 404,
        reason: "no site has this address",
        retry_after_s: None,
    };
    pub(crate) const NO_NODE: Self = Self {
        status: 503,
        reason: "no upstream server is available",
        retry_after_s: Some(1),
    };
    pub(crate) const WAKING: Self = Self {
        status: 503,
        reason: "the service is starting; this page reloads itself",
        retry_after_s: Some(2),
    };
    pub(crate) const LOOP: Self = Self {
        status: 508,
        reason: "the request has returned to this load balancer too often",
        retry_after_s: None,
    };
    pub(crate) const FULL: Self = Self {
        status: 503,
        reason: "all upstream servers are busy",
        retry_after_s: Some(1),
    };
    pub(crate) const OVER_CAPACITY: Self = Self {
        status: 503,
        reason: "all regions are at capacity",
        retry_after_s: Some(1),
    };
    pub(crate) const NOT_REACHED: Self = Self {
        status: 502,
        reason: "cannot connect to the upstream server",
        retry_after_s: None,
    };
    pub(crate) const BROKEN: Self = Self {
        status: 502,
        reason: "the connection to the upstream server was lost",
        retry_after_s: None,
    };
    pub(crate) const RESET: Self = Self {
        status: 502,
        reason: "the upstream server reset the stream",
        retry_after_s: None,
    };
    pub(crate) const UNPROCESSED: Self = Self {
        status: 502,
        reason: "the upstream server did not accept the request",
        retry_after_s: None,
    };
    pub(crate) const MALFORMED: Self = Self {
        status: 502,
        reason: "the upstream server sent an invalid response",
        retry_after_s: None,
    };
    pub(crate) const BODY_IGNORED: Self = Self {
        status: 502,
        reason: "the upstream server did not read the request body",
        retry_after_s: None,
    };
    pub(crate) const TIMEOUT: Self = Self {
        status: 504,
        reason: "the upstream server did not respond in time",
        retry_after_s: None,
    };
    pub(crate) const SILENT: Self = Self {
        status: 504,
        reason: "the upstream server does not respond to any request",
        retry_after_s: None,
    };
    pub(crate) const CONNECT_TIMEOUT: Self = Self {
        status: 504,
        reason: "connecting to the upstream server timed out",
        retry_after_s: None,
    };
    pub(crate) const DRAINED: Self = Self {
        status: 504,
        reason: "the upstream server was taken out of service before it responded",
        retry_after_s: None,
    };
    pub(crate) const IDLE: Self = Self {
        status: 504,
        reason: "no data was sent for too long",
        retry_after_s: None,
    };
    pub(crate) const NOT_WEBSOCKET: Self = Self {
        status: 502,
        reason: "the response is not a WebSocket handshake",
        retry_after_s: None,
    };
    pub(crate) const HEAD_TIMEOUT: Self = Self {
        status: 408,
        reason: "the request did not arrive in time",
        retry_after_s: None,
    };
    pub(crate) const ACCESS_ENDED: Self = Self {
        status: 403,
        reason: "the user has lost access during the request",
        retry_after_s: None,
    };
    pub(crate) const BODY_TIMEOUT: Self = Self {
        status: 408,
        reason: "the request body did not arrive in time",
        retry_after_s: None,
    };
    pub(crate) const BODY_MALFORMED: Self = Self {
        status: 400,
        reason: "malformed request body",
        retry_after_s: None,
    };
    pub(crate) const BODY_TOO_LARGE: Self = Self {
        status: 413,
        reason: "the request body is too large",
        retry_after_s: None,
    };

    pub(crate) const NOT_CHECKED: Self = Self {
        status: 503,
        reason: "the authorization server is unavailable",
        retry_after_s: Some(1),
    };
    pub(crate) const NO_FILE: Self = Self {
        status: 404,
        reason: "there is no such file",
        retry_after_s: None,
    };
    pub(crate) const FILE_BROKEN: Self = Self {
        status: 500,
        reason: "the file cannot be read",
        retry_after_s: None,
    };
    pub(crate) const NOT_OF_FILES: Self = Self {
        status: 405,
        reason: "files support GET and HEAD",
        retry_after_s: None,
    };

    /// Returns the reply for a password that is not accepted.
    pub(crate) fn for_password(error: PasswordError) -> Self {
        let (status, reason, retry_after_s) = match error {
            PasswordError::Wrong => (401, "wrong user name or password", None),
            PasswordError::Blocked(limit) => (
                429,
                "too many failed logins",
                u32::try_from(limit.wait.as_secs() + 1).ok(),
            ),
            PasswordError::Busy => (503, "too many logins at the same time", Some(1)),
        };
        Self {
            status,
            reason,
            retry_after_s,
        }
    }

    /// Returns the reply for a host whose maintenance ends in this number of milliseconds.
    pub(crate) fn for_maintenance(left_ms: u64) -> Self {
        Self {
            status: 503,
            reason: MAINTENANCE,
            retry_after_s: u32::try_from(left_ms.div_ceil(1_000)).ok(),
        }
    }

    pub(crate) fn is_maintenance(self) -> bool {
        self.reason == MAINTENANCE
    }

    /// Returns the reply for a route that rejects requests with this status.
    pub(crate) const fn for_blocked_request(status: u16) -> Self {
        Self {
            status,
            reason: "blocked by a routing rule",
            retry_after_s: None,
        }
    }

    /// Returns the reply for a response of a node that ends or is rejected because of this error.
    pub(crate) fn for_response_error(error: ProtocolError) -> Self {
        match error {
            ProtocolError::Incomplete => Self::BROKEN,
            ProtocolError::Reset => Self::RESET,
            _ => Self::MALFORMED,
        }
    }

    /// Returns true if the reply reports a failure, and not a mistake of the client or something that operators want.
    pub(crate) fn is_failure(self) -> bool {
        let is_intended =
            self == Self::WAKING || self.is_maintenance() || self == Self::for_blocked_request(self.status);
        matches!(self.status, 500 | 502..=504 | 508) && !is_intended
    }
}

impl From<RequestError> for StatusReply {
    fn from(refusal: RequestError) -> Self {
        Self {
            status: refusal.status,
            reason: refusal.reason,
            retry_after_s: None,
        }
    }
}

/// Returns the reason phrase of a status: from RFC 9110 section 15, from RFC 6585 for 428, 429, 431 and 511, and from
/// RFC 8297, 8470, 7725, 7540 and 5842 for other common statuses. Returns an empty phrase for all others, which RFC
/// 9112 section 4 allows.
pub(crate) fn reason_phrase(status: u16) -> &'static str {
    match status {
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        203 => "Non-Authoritative Information",
        204 => "No Content",
        205 => "Reset Content",
        206 => "Partial Content",
        300 => "Multiple Choices",
        301 => "Moved Permanently",
        302 => "Found",
        303 => "See Other",
        304 => "Not Modified",
        307 => "Temporary Redirect",
        308 => "Permanent Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        402 => "Payment Required",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        406 => "Not Acceptable",
        408 => "Request Timeout",
        409 => "Conflict",
        410 => "Gone",
        411 => "Length Required",
        412 => "Precondition Failed",
        413 => "Content Too Large",
        414 => "URI Too Long",
        415 => "Unsupported Media Type",
        416 => "Range Not Satisfiable",
        417 => "Expectation Failed",
        421 => "Misdirected Request",
        422 => "Unprocessable Content",
        425 => "Too Early",
        426 => "Upgrade Required",
        428 => "Precondition Required",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        451 => "Unavailable For Legal Reasons",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        507 => "Insufficient Storage",
        508 => "Loop Detected",
        511 => "Network Authentication Required",
        _ => "",
    }
}
