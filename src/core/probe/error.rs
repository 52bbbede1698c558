//! Errors of health checks: the phase in which a check failed, and whether the node is the cause.

use std::error::Error;
use std::fmt;
use std::io;

use crate::tls::ClientHandshakeError;

/// Maximum length of a text from a node or library in the error of a health check, in characters. A certificate may
/// contain thousands of names.
const REASON_CHARS_MAX: usize = 160;

/// Phase of a health check.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ProbePhase {
    /// Opening the TCP connection.
    Connect,
    /// The TLS handshake.
    Tls,
    /// Time from the first byte sent to the end of the response.
    Answer,
}

impl fmt::Display for ProbePhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connect => "connect",
            Self::Tls => "tls",
            Self::Answer => "response",
        })
    }
}

/// Reason why a health check failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ProbeError {
    /// The connection was refused: no process listens at this address.
    #[error("connect: refused")]
    Refused,
    /// The address is unreachable.
    #[error("connect: unreachable ({0})")]
    Unreachable(String),
    /// The connection could not be opened for another reason, which the operating system reports.
    #[error("connect: {0}")]
    Connect(String),
    /// The check timed out.
    #[error("{0}: timed out")]
    TimedOut(ProbePhase),
    /// The TLS handshake failed, for example because of the certificate, its name, or the protocol version.
    #[error("tls: {0}")]
    Tls(String),
    /// The node closed the connection before its response was complete.
    #[error("{0}: closed by the node")]
    Closed(ProbePhase),
    /// The node reset the connection.
    #[error("{0}: reset by the node")]
    Reset(ProbePhase),
    /// The response violates the protocol.
    #[error("response: malformed ({0})")]
    Malformed(String),
    /// The response has a status outside the check's range.
    #[error("status {0}")]
    Status(u16),
    /// The response does not contain the expected bytes.
    #[error("response: the expected text is not in the {received} bytes received")]
    ExpectedMissing {
        /// Number of bytes received.
        received: usize,
    },
    /// The response lacks the id of the node, which the check expects: another server has the address of the node.
    #[error("another server responds at this address: its response does not contain {expected:?}")]
    OtherServer {
        /// The expected text, with the id of the node.
        expected: String,
    },
    /// The node rejected the request or the login.
    #[error("response: {0}")]
    Declined(String),
    /// The node responds but reports that it is not healthy, with this word.
    #[error("says {0:?}")]
    Unwell(String),
    /// The response lacks the header or JSON value that the check requires.
    #[error("response: {0}")]
    Silent(String),
    /// This peer could not run the check: it has no free files, ports or memory, or the check's configuration cannot be
    /// used. This says nothing about the node.
    #[error("not checked: {0}")]
    Own(String),
    /// The settings of this peer do not permit the address. This says nothing about the node.
    #[error("not checked: {0}")]
    Forbidden(String),
}

impl ProbeError {
    /// Returns whether the error proves that no process can respond, so that no second attempt is needed.
    pub fn is_hard(&self) -> bool {
        matches!(self, Self::Refused | Self::Unreachable(_))
    }

    /// Returns whether another server than the node responded.
    pub fn is_other_server(&self) -> bool {
        matches!(self, Self::OtherServer { .. })
    }

    /// Returns whether this peer is the cause of the failed check, and not the node.
    pub fn is_own(&self) -> bool {
        matches!(self, Self::Own(_) | Self::Forbidden(_))
    }

    /// Converts the error of a connection that could not be opened, without regard to its address.
    pub fn of_connect(error: &io::Error) -> Self {
        use io::ErrorKind as Kind;
        use rustix::io::Errno;

        // This peer has run out of files, memory or ports, which says nothing about the node.
        let local_shortages = [
            Errno::MFILE,
            Errno::NFILE,
            Errno::NOBUFS,
            Errno::NOMEM,
            Errno::ADDRNOTAVAIL,
        ];
        if error
            .raw_os_error()
            .is_some_and(|raw| local_shortages.iter().any(|errno| errno.raw_os_error() == raw))
        {
            return Self::Own(sanitize_message(error));
        }

        match error.kind() {
            Kind::ConnectionRefused => Self::Refused,
            Kind::NetworkUnreachable | Kind::HostUnreachable | Kind::NetworkDown => {
                Self::Unreachable(sanitize_message(error))
            }
            Kind::ConnectionReset | Kind::ConnectionAborted => Self::Reset(ProbePhase::Connect),
            // The timeout of the kernel ended before that of the check.
            Kind::TimedOut => Self::TimedOut(ProbePhase::Connect),
            _ => Self::Connect(sanitize_message(error)),
        }
    }

    /// Converts the error of a TLS handshake.
    pub(super) fn from_handshake(error: &ClientHandshakeError) -> Self {
        match (Self::from_io(error.error(), ProbePhase::Tls), error.advice()) {
            (Self::Tls(why), Some(advice)) => Self::Tls(format!("{why}; {advice}")),
            (error, _) => error,
        }
    }

    /// Converts the error of a health check whose open connection failed in `phase`.
    pub(super) fn from_io(error: &io::Error, phase: ProbePhase) -> Self {
        use io::ErrorKind as Kind;
        match error.kind() {
            Kind::ConnectionReset | Kind::ConnectionAborted | Kind::BrokenPipe => Self::Reset(phase),
            Kind::UnexpectedEof => Self::Closed(phase),
            // The kernel's keepalive or its retransmissions timed out.
            Kind::TimedOut => Self::TimedOut(phase),
            // Errors of rustls arrive as invalid data.
            _ if is_tls(error) => Self::Tls(sanitize_message(error)),
            _ => match phase {
                ProbePhase::Connect => Self::Connect(sanitize_message(error)),
                ProbePhase::Tls => Self::Tls(sanitize_message(error)),
                ProbePhase::Answer => Self::Malformed(sanitize_message(error)),
            },
        }
    }

    /// Converts the error of an HTTP health check.
    pub(super) fn from_hyper(error: &hyper::Error) -> Self {
        if error.is_parse_too_large() {
            return Self::Malformed("its header section is too large".to_owned());
        }
        if error.is_parse() {
            return Self::Malformed(error.source().map_or_else(|| sanitize_message(error), sanitize_message));
        }
        if let Some(io) = error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
            return Self::from_io(io, ProbePhase::Answer);
        }
        if error.is_incomplete_message() || error.is_closed() || error.is_canceled() {
            return Self::Closed(ProbePhase::Answer);
        }
        Self::Malformed(sanitize_message(error))
    }
}

fn is_tls(error: &io::Error) -> bool {
    error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>())
        .is_some()
}

/// Returns a message that may come from a node in one line, shortened to a length that can be displayed.
pub(super) fn sanitize_message(error: impl fmt::Display) -> String {
    let mut text = error.to_string().replace(char::is_control, " ");
    if let Some((end, _)) = text.char_indices().nth(REASON_CHARS_MAX) {
        text.truncate(end);
        text.push('…');
    }
    text
}
