//! Errors in HTTP messages. Some of them are tolerated in responses of nodes.

use std::fmt;

use evenkeel_core::model::Pool;

use crate::http::message::RequestError;

/// The errors that are tolerated in an HTTP message. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Tolerance {
    /// No error, for requests of clients. If two programs read a request differently, it can contain a hidden second
    /// one.
    #[default]
    Strict,
    /// Errors with a single possible meaning, for responses of nodes.
    Unambiguous,
    /// Errors that nginx 1.22 also tolerates, for responses in a pool with `accept_invalid_responses`.
    Lenient,
}

impl Tolerance {
    /// Returns the tolerance for responses of this pool's nodes.
    pub(crate) fn for_pool(pool: &Pool) -> Self {
        if pool.accept_invalid_responses {
            Self::Lenient
        } else {
            Self::Unambiguous
        }
    }
}

/// A violation of the HTTP standard in a message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ProtocolError {
    NotHttp,
    /// An empty line before the response, which some servers send after a body.
    EmptyLine,
    /// A later version than HTTP/1 in a status line.
    Version,
    StatusLine,
    /// A status code above 599.
    StatusCode,
    Head,
    HeadTooLong,
    TooManyFields,
    FieldName,
    FieldValue,
    TooManyConnectionOptions,
    /// Every line of the head ends with LF. This has a single possible meaning.
    LineFeeds,
    MixedLineEnds,
    RepeatedLength,
    Length,
    LengthAndCoding,
    CodingInHttp10,
    Coding,
    TooManyInterimResponses,
    UnexpectedUpgrade,
    Chunk,
    PaddedChunkSize,
    ChunkLineFeed,
    ExtensionTooLong,
    Trailer,
    TrailerTooLong,
    Incomplete,
    /// The other side has reset the HTTP/2 stream.
    Reset,
    /// A frame of HTTP/2 that is not allowed at this point of its stream.
    Frames,
    /// A request body that exceeds `max_body`.
    BodyTooLarge,
    /// A transfer coding other than `chunked`, which this proxy does not decode.
    UnsupportedCoding,
}

/// Number of bits for rejected messages in a set of protocol errors. There are as many again for tolerated messages.
const BITS: u32 = 32;
const _: () = assert!((ProtocolError::UnsupportedCoding as u32) < BITS);

impl ProtocolError {
    /// Returns a description of the protocol error.
    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::NotHttp => "not a response of HTTP/1",
            Self::EmptyLine => "an empty line before the status line",
            Self::Version => "the status line has a later version than HTTP/1",
            Self::StatusLine => "malformed status line",
            Self::StatusCode => "the status code is above 599",
            Self::Head => "malformed head",
            Self::HeadTooLong => "the head is too long",
            Self::TooManyFields => "too many fields",
            Self::FieldName => "malformed field name",
            Self::FieldValue => "malformed field value",
            Self::TooManyConnectionOptions => "Connection lists too many options",
            Self::LineFeeds => "lines of the head end with LF instead of CR LF",
            Self::MixedLineEnds => "some lines of the head end with LF, others with CR LF",
            Self::RepeatedLength => "more than one Content-Length",
            Self::Length => "malformed Content-Length",
            Self::LengthAndCoding => "both Transfer-Encoding and Content-Length",
            Self::CodingInHttp10 => "Transfer-Encoding in HTTP/1.0",
            Self::Coding => "malformed Transfer-Encoding",
            Self::TooManyInterimResponses => "too many interim responses",
            Self::UnexpectedUpgrade => "a change of protocol that was not requested",
            Self::Chunk => "malformed chunk",
            Self::PaddedChunkSize => "white space behind a chunk size",
            Self::ChunkLineFeed => "a line between chunks ends with LF instead of CR LF",
            Self::ExtensionTooLong => "chunk extension is too long",
            Self::Trailer => "malformed trailer section",
            Self::TrailerTooLong => "trailer section is too long",
            Self::Incomplete => "the connection ended before the end of the message",
            Self::Reset => "the HTTP/2 stream was reset before the end of the message",
            Self::Frames => "an HTTP/2 frame is not allowed at this point of the stream",
            Self::BodyTooLarge => "the body is too large",
            Self::UnsupportedCoding => "Transfer-Encoding contains another coding than chunked",
        }
    }

    /// Returns true if [`Tolerance::Lenient`] accepts all or most responses with this error.
    pub(crate) const fn may_be_tolerated(self) -> bool {
        matches!(
            self,
            Self::Version
                | Self::StatusLine
                | Self::StatusCode
                | Self::FieldName
                | Self::FieldValue
                | Self::MixedLineEnds
                | Self::Length
                | Self::LengthAndCoding
                | Self::CodingInHttp10
                | Self::Coding
                | Self::ChunkLineFeed
        )
    }

    /// Returns the bit of the error in a set of protocol errors. An error has one bit for rejected messages and another
    /// one for tolerated messages.
    pub(crate) const fn bit(self, is_tolerated: bool) -> u64 {
        let bit = self as u32;
        1_u64 << if is_tolerated { bit + BITS } else { bit }
    }
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason())
    }
}

impl std::error::Error for ProtocolError {}

/// Converts a protocol error in a request to a rejection with status 400.
impl From<ProtocolError> for RequestError {
    fn from(error: ProtocolError) -> Self {
        Self::bad_request(error.reason())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_setting_is_recommended_for_codings_that_are_never_accepted() {
        assert!(ProtocolError::Coding.may_be_tolerated());
        assert!(!ProtocolError::UnsupportedCoding.may_be_tolerated());
    }
}
