//! The errors of proxy listeners, as clients of both protocols get them.

use evenkeel_core::http_client::tunnel::socks;
use evenkeel_core::login::PasswordError;

use crate::access_log::ExchangeEnd;
use crate::http::message::RequestError;
use crate::http::status_reply::StatusReply;
use crate::pick::NoNodeError;

/// A message of a client with its length, or an error; `None`: it is incomplete.
pub(super) type Parsed<T> = Option<Result<(usize, T), ProxyError>>;

/// The reason why a client does not get to its destination.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct ProxyError {
    pub(super) status: u16,
    /// The reply for a SOCKS5 client.
    pub(super) code: u8,
    pub(super) reason: &'static str,
}

impl ProxyError {
    /// The client has disconnected or is silent, so it gets no response.
    pub(super) const GONE: Self = Self {
        status: 0,
        code: socks::FAILURE,
        reason: "",
    };
    pub(super) const NO_LOGIN: Self = Self::forbidden(407, "a login is required");
    pub(super) const NO_ACCESS: Self = Self::forbidden(403, "this user may not use this proxy");
    pub(super) const BAD_USER_NAME: Self =
        Self::forbidden(400, "the user name must have the form USER-region-REGION-session-TEXT");
    pub(super) const BAD_DESTINATION: Self = Self::malformed(socks::HOST_UNREACHABLE, "invalid host or port");
    pub(super) const NO_EXIT: Self = Self::failed(socks::NETWORK_UNREACHABLE, "no exit is available in the region");
    pub(super) const FULL: Self = Self::failed(socks::FAILURE, "all exits are full");
    pub(super) const EXIT_DOWN: Self = Self::failed(socks::NETWORK_UNREACHABLE, "the exit is down or broken");
    pub(super) const NOT_ALLOWED: Self = Self::failed(socks::NOT_ALLOWED, "the exit does not allow this connection");
    pub(super) const UNREACHABLE: Self = Self::failed(socks::HOST_UNREACHABLE, "the destination cannot be reached");
    pub(super) const REFUSED: Self = Self::failed(socks::REFUSED, "the destination refuses the connection");
    pub(super) const TIMEOUT: Self = Self::failed(socks::TIMED_OUT, "the destination was not reached in time");
    pub(super) const NO_RESPONSE: Self = Self::failed(socks::FAILURE, "the destination sent no valid response");

    pub(super) const fn forbidden(status: u16, reason: &'static str) -> Self {
        Self {
            status,
            code: socks::NOT_ALLOWED,
            reason,
        }
    }

    pub(super) const fn malformed(code: u8, reason: &'static str) -> Self {
        Self {
            status: 400,
            code,
            reason,
        }
    }

    const fn failed(code: u8, reason: &'static str) -> Self {
        Self {
            status: 502,
            code,
            reason,
        }
    }

    /// Returns the end of the connection for the access log.
    pub(super) fn exchange_end(self) -> ExchangeEnd {
        match self.status {
            0 => ExchangeEnd::ClientGone,
            502 => ExchangeEnd::NoNode,
            _ => ExchangeEnd::Refused,
        }
    }
}

impl From<RequestError> for ProxyError {
    fn from(RequestError { status, reason }: RequestError) -> Self {
        Self {
            status,
            code: socks::FAILURE,
            reason,
        }
    }
}

impl From<PasswordError> for ProxyError {
    fn from(error: PasswordError) -> Self {
        let StatusReply { status, reason, .. } = StatusReply::for_password(error);
        Self::forbidden(if status == 401 { 407 } else { status }, reason)
    }
}

impl From<NoNodeError> for ProxyError {
    fn from(error: NoNodeError) -> Self {
        match error {
            NoNodeError::QueueFull | NoNodeError::QueueTimeout | NoNodeError::Overload | NoNodeError::OverCapacity => {
                Self::FULL
            }
            NoNodeError::Unusable | NoNodeError::NoPrimary | NoNodeError::Waking => Self::NO_EXIT,
        }
    }
}
