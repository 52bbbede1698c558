//! Error codes with which connections are closed, and their meaning at the other side.

use quinn::{ConnectionError, TransportErrorCode, VarInt};

use super::super::machine::CloseCause;
use crate::wire::RejectReason;

// 0 is the code of quinn for a connection that was dropped and not closed, so it does not mean a shutdown.

/// The peer shuts down, or closes this link.
pub(super) const GOODBYE: VarInt = VarInt::from_u32(1);
/// Another connection has replaced this one.
pub(super) const RETIRED: VarInt = VarInt::from_u32(2);
/// A stream was not written or read in time, or its content has no receiver; or a connection was silent.
pub(super) const DROPPED: VarInt = VarInt::from_u32(3);
/// The secret of an invitation is not known.
pub(super) const NOT_INVITED: VarInt = VarInt::from_u32(4);
/// Code of the first rejection reason.
const REFUSED: u32 = 16;

/// Codes of the TLS alerts (RFC 8446 section 6) with which one side rejects the other.
mod alert {
    pub(super) const BAD_CERTIFICATE: u64 = 42;
    pub(super) const CERTIFICATE_EXPIRED: u64 = 45;
    pub(super) const CERTIFICATE_UNKNOWN: u64 = 46;
    pub(super) const UNKNOWN_CA: u64 = 48;
    pub(super) const DECRYPT_ERROR: u64 = 51;
    pub(super) const PROTOCOL_VERSION: u64 = 70;
    pub(super) const CERTIFICATE_REQUIRED: u64 = 116;
    pub(super) const NO_APPLICATION_PROTOCOL: u64 = 120;
}

/// Returns the code of a rejection reason.
pub(super) fn close_code(reason: RejectReason) -> VarInt {
    VarInt::from_u32(REFUSED + reason as u32)
}

/// Returns the reason if the connection ended with a rejection, and true if the other side rejected this one.
pub(super) fn refusal_from_error(error: &ConnectionError) -> Option<(RejectReason, bool)> {
    match error {
        ConnectionError::TransportError(error) => refusal_from_alert(error.code).map(|reason| (reason, false)),
        ConnectionError::ConnectionClosed(close) => refusal_from_alert(close.error_code).map(|reason| (reason, true)),
        ConnectionError::ApplicationClosed(close) => refusal_from_code(close.error_code).map(|reason| (reason, true)),
        ConnectionError::VersionMismatch => Some((RejectReason::Version, false)),
        ConnectionError::Reset
        | ConnectionError::TimedOut
        | ConnectionError::LocallyClosed
        | ConnectionError::CidsExhausted => None,
    }
}

/// Returns the way in which an accepted connection ended.
pub(super) fn close_cause(error: &ConnectionError) -> CloseCause {
    match error {
        ConnectionError::ApplicationClosed(close) if close.error_code == GOODBYE => CloseCause::Goodbye,
        error => match refusal_from_error(error) {
            Some((reason, true)) => CloseCause::Refused(reason),
            _ => CloseCause::Lost,
        },
    }
}

fn refusal_from_code(code: VarInt) -> Option<RejectReason> {
    let position = code.into_inner().checked_sub(u64::from(REFUSED))?;
    RejectReason::ALL.get(usize::try_from(position).ok()?).copied()
}

/// Converts a TLS alert. In QUIC, it is the lower byte of a transport error from 0x100 (RFC 9001 section 4.8).
fn refusal_from_alert(code: TransportErrorCode) -> Option<RejectReason> {
    match u64::from(code).checked_sub(0x100)? {
        // The certificate is of a trusted authority, but lacks the dialed name.
        alert::BAD_CERTIFICATE => Some(RejectReason::WrongCluster),
        alert::UNKNOWN_CA
        | alert::DECRYPT_ERROR
        | alert::CERTIFICATE_UNKNOWN
        | alert::CERTIFICATE_EXPIRED
        | alert::CERTIFICATE_REQUIRED => Some(RejectReason::WrongKey),
        alert::NO_APPLICATION_PROTOCOL | alert::PROTOCOL_VERSION => Some(RejectReason::Version),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_close_code_identifies_the_reason_of_a_rejection() {
        for reason in RejectReason::ALL {
            assert_eq!(refusal_from_code(close_code(reason)), Some(reason));
        }
        for code in [GOODBYE, RETIRED, DROPPED, VarInt::from_u32(REFUSED + 10), VarInt::MAX] {
            assert_eq!(refusal_from_code(code), None);
        }
        assert_eq!(
            refusal_from_alert(TransportErrorCode::crypto(48)),
            Some(RejectReason::WrongKey)
        );
        assert_eq!(
            refusal_from_alert(TransportErrorCode::crypto(42)),
            Some(RejectReason::WrongCluster)
        );
        assert_eq!(refusal_from_alert(TransportErrorCode::INTERNAL_ERROR), None);
    }
}
