//! The status of a gRPC call.

const NAMES: [&str; GrpcStatus::COUNT] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The status with which a gRPC call ends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct GrpcStatus(u8);

impl GrpcStatus {
    /// Number of statuses. Their codes begin with 0.
    pub const COUNT: usize = 17;
    /// The client has canceled the call.
    pub const CANCELLED: Self = Self(1);
    /// The call has failed for a reason that has no other status.
    pub const UNKNOWN: Self = Self(2);
    /// The call has not ended before its deadline.
    pub const DEADLINE_EXCEEDED: Self = Self(4);
    const PERMISSION_DENIED: Self = Self(7);
    /// The call exceeds a limit.
    pub const RESOURCE_EXHAUSTED: Self = Self(8);
    const UNIMPLEMENTED: Self = Self(12);
    const INTERNAL: Self = Self(13);
    /// No server can take the call at present.
    pub const UNAVAILABLE: Self = Self(14);
    const DATA_LOSS: Self = Self(15);
    /// The client has not shown who it is.
    pub const UNAUTHENTICATED: Self = Self(16);

    /// Parses the value of `grpc-status`. Clients take any other text for `UNKNOWN`.
    pub fn parse(text: &[u8]) -> Self {
        let code = std::str::from_utf8(text).ok().and_then(|text| text.parse::<u8>().ok());
        code.filter(|code| usize::from(*code) < Self::COUNT)
            .map_or(Self::UNKNOWN, Self)
    }

    /// Returns the status for which clients take an HTTP response without `grpc-status`.
    pub fn from_http(status: u16) -> Self {
        match status {
            400 => Self::INTERNAL,
            401 => Self::UNAUTHENTICATED,
            403 => Self::PERMISSION_DENIED,
            404 => Self::UNIMPLEMENTED,
            429 | 502..=504 => Self::UNAVAILABLE,
            _ => Self::UNKNOWN,
        }
    }

    /// Returns the HTTP status of the same meaning if the server has failed; `None`: it is a success, or an answer
    /// about the call itself, such as `NOT_FOUND`.
    pub fn server_error(self) -> Option<u16> {
        match self {
            Self::UNKNOWN | Self::INTERNAL | Self::DATA_LOSS => Some(500),
            Self::UNIMPLEMENTED => Some(501),
            Self::UNAVAILABLE => Some(503),
            Self::DEADLINE_EXCEEDED => Some(504),
            _ => None,
        }
    }

    /// Returns the number of the status.
    pub fn code(self) -> u8 {
        self.0
    }

    /// Returns the name of the status with this code, such as `UNAVAILABLE`.
    pub fn name_of(code: usize) -> Option<&'static str> {
        NAMES.get(code).copied()
    }
}
