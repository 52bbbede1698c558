//! The codes of errors that the client did not cause. Clients branch on them, so none is removed or gets another
//! status.

use axum::http::StatusCode;

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = ($code:literal, $status:ident),)*) => {
        /// The code of an error that the client did not cause.
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub(super) enum ServerErrorCode {
            $($(#[$doc])* $name,)*
        }

        impl ServerErrorCode {
            /// Returns the error code as clients get it.
            pub(super) fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $code,)*
                }
            }

            /// Returns the HTTP status that goes with the error code.
            pub(super) fn status(self) -> StatusCode {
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
