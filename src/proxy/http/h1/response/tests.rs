use super::*;
use crate::http::message::{Length, Method};

use ProtocolError::{
    Coding, CodingInHttp10, EmptyLine, FieldName, FieldValue, HeadTooLong, LengthAndCoding, LineFeeds, MixedLineEnds,
    NotHttp, RepeatedLength, StatusCode, StatusLine, UnsupportedCoding, Version,
};
use Tolerance::{Lenient, Unambiguous};

/// Reads a head that arrives in pieces of `piece` bytes and is followed by another response.
fn read_in_pieces(
    method: Method,
    text: &str,
    tolerance: Tolerance,
    piece: usize,
) -> Result<(ResponseHead, Option<ProtocolError>), ProtocolError> {
    let bytes = [text.as_bytes(), b"HTTP/1.1 200 OK\r\n\r\n"].concat();
    let request = RequestHead {
        method,
        ..RequestHead::default()
    };
    let mut reader = ResponseReader::new(tolerance);
    let mut head = ResponseHead::default();
    let mut end = 0;
    loop {
        end = (end + piece).min(bytes.len());
        if let Some(length) = reader.read_head(&bytes[..end], &request, &mut head)? {
            assert_eq!(length, text.len(), "{text:?}");
            return Ok((head, reader.tolerated_error()));
        }
        assert!(end < bytes.len(), "{text:?} is incomplete");
    }
}

/// Reads a head after replacing each LF in `text` with CR LF.
fn read(method: Method, text: &str) -> Result<ResponseHead, ProtocolError> {
    read_in_pieces(method, &text.replace('\n', "\r\n"), Unambiguous, 4_096).map(|(head, _)| head)
}

#[test]
fn method_and_head_decide_body_length_and_persistence() {
    for (method, text, length, persistent) in [
        (
            Method::Get,
            "HTTP/1.1 200 OK\nContent-Length: 5\n\n",
            Length::Counted(5),
            true,
        ),
        (
            Method::Get,
            "HTTP/1.1 200\nContent-Length: 5\n\n",
            Length::Counted(5),
            true,
        ),
        (
            Method::Get,
            "HTTP/1.2 200 OK\nContent-Length: 5\n\n",
            Length::Counted(5),
            true,
        ),
        (
            Method::Head,
            "HTTP/1.1 200 OK\nContent-Length: 5\n\n",
            Length::None,
            true,
        ),
        (
            Method::Head,
            "HTTP/1.1 200 OK\nTransfer-Encoding: chunked\n\n",
            Length::None,
            true,
        ),
        (
            Method::Get,
            "HTTP/1.1 304 Not Modified\nContent-Length: 5\n\n",
            Length::None,
            true,
        ),
        (Method::Get, "HTTP/1.1 204 No Content\n\n", Length::None, true),
        (
            Method::Get,
            "HTTP/1.1 200 OK\nTransfer-Encoding: chunked\n\n",
            Length::Chunked,
            true,
        ),
        (Method::Get, "HTTP/1.1 200 OK\n\n", Length::UntilClose, false),
        (
            Method::Get,
            "HTTP/1.0 200 OK\nContent-Length: 5\n\n",
            Length::Counted(5),
            false,
        ),
        (
            Method::Get,
            "HTTP/1.1 200 OK\nContent-Length: 5\nConnection: close\n\n",
            Length::Counted(5),
            false,
        ),
    ] {
        let head = read(method, text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
        assert_eq!((head.length, head.persistent), (length, persistent), "{text:?}");
    }
}

#[test]
fn a_connection_on_which_a_user_may_log_in_is_not_reused() {
    for (challenge, persistent) in [
        ("NTLM", false),
        ("negotiate", false),
        ("Basic realm=\"a\", NTLM TlRMTVNTUAACAAAA", false),
        ("Basic realm=\"a\"", true),
        ("Digest realm=\"ntlm\"", true),
    ] {
        let text = format!("HTTP/1.1 401 Unauthorized\nWWW-Authenticate: {challenge}\nContent-Length: 0\n\n");
        assert_eq!(read(Method::Get, &text).unwrap().persistent, persistent, "{challenge}");
    }
}

#[test]
fn content_length_is_ignored_in_204_and_interim_responses() {
    for (method, text, expected) in [
        (Method::Head, "HTTP/1.1 200 OK\nContent-Length: 5\n\n", Some(5)),
        (Method::Get, "HTTP/1.1 304 Not Modified\nContent-Length: 5\n\n", Some(5)),
        (Method::Get, "HTTP/1.1 204 No Content\nContent-Length: 5\n\n", None),
        (Method::Head, "HTTP/1.1 204 No Content\nContent-Length: 5\n\n", None),
        (Method::Head, "HTTP/1.1 103 Early Hints\nContent-Length: 5\n\n", None),
    ] {
        assert_eq!(read(method, text).unwrap().declared_length, expected, "{text:?}");
    }
}

#[test]
fn ambiguous_and_invalid_heads_are_rejected() {
    for text in [
        "HTTP/1.1 200 OK\nContent-Length: 5\nTransfer-Encoding: chunked\n\n",
        "HTTP/1.1 200 OK\nContent-Length: 5\nContent-Length: 6\n\n",
        "HTTP/1.1 200 OK\nContent-Length: 5, 6\n\n",
        "HTTP/1.1 200 OK\nContent-Length: 5,\n\n",
        "HTTP/1.1 200 OK\nContent-Length: +5, +5\n\n",
        "HTTP/1.1 200 OK\nTransfer-Encoding: gzip, chunked\n\n",
        "HTTP/1.0 200 OK\nTransfer-Encoding: chunked\n\n",
        "HTTP/1.1 200 OK\nX: a\n folded\n\n",
        "HTTP/1.1 200 OK\nX : a\n\n",
        "HTTP/1.1 99 Low\n\n",
        "HTTP/1.1 1000 High\n\n",
        "HTTP/1.1 600 High\n\n",
        "HTTP/2.0 200 OK\n\n",
        "HTP/1.1 200 OK\n\n",
    ] {
        assert!(read(Method::Get, text).is_err(), "{text:?}");
    }
}

/// The body length and the tolerated error, or the error that rejects the response.
type Outcome = Result<(Length, Option<ProtocolError>), ProtocolError>;

/// Reads each head with both tolerance levels.
#[track_caller]
fn check_outcomes(rows: &[(&str, Outcome, Outcome)]) {
    for (text, unambiguous, lenient) in rows {
        for piece in [1, 7, 100_000] {
            for (tolerance, expected) in [(Unambiguous, unambiguous), (Lenient, lenient)] {
                let found = read_in_pieces(Method::Get, text, tolerance, piece);
                let shown: String = text.chars().take(80).collect();
                if let Ok((head, tolerated)) = &found {
                    assert!(tolerated.is_none() || !head.persistent, "{shown:?}");
                }
                let found: Outcome = found.map(|(head, tolerated)| (head.length, tolerated));
                assert_eq!(found, *expected, "{shown:?} with {tolerance:?} in pieces of {piece}");
            }
        }
    }
}

#[test]
fn errors_within_the_tolerance_level_only_close_the_connection() {
    let long = format!("HTTP/1.1 200 OK\nX: {}\n\n", "y".repeat(40_000));
    let rows: &[(&str, Outcome, Outcome)] = &[
        (
            "HTTP/1.1 200 OK\r\nX: y\r\n\r\n",
            Ok((Length::UntilClose, None)),
            Ok((Length::UntilClose, None)),
        ),
        (
            "HTTP/1.1 200 OK\nContent-Length: 7\n\n",
            Ok((Length::Counted(7), Some(LineFeeds))),
            Ok((Length::Counted(7), Some(LineFeeds))),
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: 7\r\nCONTENT-LENGTH: 7, 07\r\n\r\n",
            Ok((Length::Counted(7), Some(RepeatedLength))),
            Ok((Length::Counted(7), Some(RepeatedLength))),
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: 7\r\nContent-Length: 8\r\n\r\n",
            Err(RepeatedLength),
            Err(RepeatedLength),
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
            Err(ProtocolError::Length),
            Ok((Length::UntilClose, Some(ProtocolError::Length))),
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length:\r\nTransfer-Encoding: chunked\r\n\r\n",
            Err(ProtocolError::Length),
            Ok((Length::Chunked, Some(ProtocolError::Length))),
        ),
        (
            "HTTP/1.1 200 OK\r\nX: y\nContent-Length: 7\r\n\r\n",
            Err(MixedLineEnds),
            Ok((Length::Counted(7), Some(MixedLineEnds))),
        ),
        (
            "HTTP/1.1 200 OK\nContent-Length: 7\r\n\r\n",
            Err(MixedLineEnds),
            Ok((Length::Counted(7), Some(MixedLineEnds))),
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 7\r\n\r\n",
            Err(LengthAndCoding),
            Ok((Length::Chunked, Some(LengthAndCoding))),
        ),
        (
            "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
            Err(CodingInHttp10),
            Ok((Length::Chunked, Some(CodingInHttp10))),
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n",
            Err(Coding),
            Ok((Length::Chunked, Some(Coding))),
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: identity\r\n\r\n",
            Err(Coding),
            Ok((Length::UntilClose, Some(Coding))),
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
            Err(UnsupportedCoding),
            Err(UnsupportedCoding),
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n",
            Err(UnsupportedCoding),
            Err(UnsupportedCoding),
        ),
        (
            "HTTP/1.1 200 OK\r\nHTTP/1.1 200 OK\r\nS\u{e9}rver: x\r\nnothing\r\nContent-Length: 7\r\n\r\n",
            Err(FieldName),
            Ok((Length::Counted(7), Some(FieldName))),
        ),
        (
            "HTTP/1.1 200 OK\r\nX: y\x01\r\nContent-Length: 7\r\n\r\n",
            Err(FieldValue),
            Ok((Length::Counted(7), Some(FieldValue))),
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length\r\n\r\n",
            Err(FieldName),
            Err(FieldName),
        ),
        (
            "HTTP/1.1 200 OK\r\nContent-Length: 7\x01\r\n\r\n",
            Err(FieldValue),
            Err(FieldValue),
        ),
        ("HTTP/1.1 200 OK\r\nX: y\r\n z\r\n\r\n", Err(FieldName), Err(FieldName)),
        ("HTTP/1.1 200 OK\r\nX : y\r\n\r\n", Err(FieldName), Err(FieldName)),
        ("HTTP/1.1 200 OK\r\nX: y\0\r\n\r\n", Err(FieldValue), Err(FieldValue)),
        (
            "HTTP/1.1 200 OK\r\nX: y\rZ: z\r\n\r\n",
            Err(FieldValue),
            Err(FieldValue),
        ),
        ("ICY 200 OK\r\n\r\n", Err(NotHttp), Err(NotHttp)),
        (&long, Err(HeadTooLong), Err(HeadTooLong)),
    ];
    check_outcomes(rows);
}

#[test]
fn unusual_status_lines_are_accepted_if_their_meaning_is_clear() {
    check_outcomes(&[
        (
            "\r\nHTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n",
            Ok((Length::Counted(7), Some(EmptyLine))),
            Ok((Length::Counted(7), Some(EmptyLine))),
        ),
        ("\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", Err(NotHttp), Err(NotHttp)),
        ("\rHTTP/1.1 200 OK\r\n\r\n", Err(NotHttp), Err(NotHttp)),
        (
            "HTTP/2.0 200 OK\r\nContent-Length: 7\r\n\r\n",
            Err(Version),
            Ok((Length::Counted(7), Some(Version))),
        ),
        (
            "HTTP/3.10 200\r\nS\u{e9}rver: x\r\nContent-Length: 7\r\n\r\n",
            Err(Version),
            Ok((Length::Counted(7), Some(Version))),
        ),
        ("HTTP/2 200 OK\r\n\r\n", Err(Version), Err(Version)),
        (
            "HTTP/1.1 999 Request denied\r\nContent-Length: 7\r\n\r\n",
            Err(StatusCode),
            Ok((Length::Counted(7), Some(StatusCode))),
        ),
        (
            "HTTP/1.1  404.7 Denied\r\nContent-Length: 7\r\n\r\n",
            Err(StatusLine),
            Ok((Length::Counted(7), Some(StatusLine))),
        ),
        (
            "HTTP/1.0 200 O\x01K\r\nContent-Length: 7\r\n\r\n",
            Err(StatusLine),
            Ok((Length::Counted(7), Some(StatusLine))),
        ),
        ("HTTP/1.1 099 Low\r\n\r\n", Err(StatusLine), Err(StatusLine)),
        ("HTTP/1.1 1000 High\r\n\r\n", Err(StatusLine), Err(StatusLine)),
        ("HTTP/1.1 OK 200\r\n\r\n", Err(StatusLine), Err(StatusLine)),
        ("HTTP/1.1 200 O\rK\r\n\r\n", Err(StatusLine), Err(StatusLine)),
    ]);
}

#[test]
fn a_corrected_status_line_keeps_its_code_and_reason() {
    for (line, status, reason) in [
        ("HTTP/2.0 204 No Content", 204, "No Content"),
        ("HTTP/1.1 600 High", 600, "High"),
        ("HTTP/1.1   403.14 Forbidden", 403, "Forbidden"),
        ("HTTP/1.1 403.14", 403, ""),
        ("HTTP/2.0 500 O\x07K", 500, ""),
    ] {
        let (head, _) = read_in_pieces(Method::Get, &format!("{line}\r\n\r\n"), Lenient, 4_096).unwrap();
        assert_eq!((head.status, &head.reason[..]), (status, reason.as_bytes()), "{line}");
    }
}

#[test]
fn repeated_equal_lengths_are_merged() {
    let text = "HTTP/1.1 200 OK\nX: y\nContent-Length: 012, 12\nContent-Length: 12\n\n";
    for method in [Method::Get, Method::Head] {
        let head = read(method, text).unwrap();
        let remaining: Vec<(&[u8], &[u8])> = head
            .fields
            .iter()
            .filter(|field| !field.dropped)
            .map(|field| (field.name, field.value))
            .collect();
        let expected: [(&[u8], &[u8]); 2] = [(b"X", b"y"), (b"Content-Length", b"12")];
        assert_eq!(remaining, expected);
        assert_eq!(head.declared_length, Some(12));
    }
}

#[test]
fn a_tolerated_error_in_an_interim_head_closes_the_connection() {
    let bytes = b"HTTP/1.1 103 Early Hints\n\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    let (mut reader, mut head) = (ResponseReader::new(Unambiguous), ResponseHead::default());
    let request = RequestHead::default();
    let interim = reader.read_head(bytes, &request, &mut head).unwrap().unwrap();
    assert_eq!((head.status, interim), (103, 26));
    assert!(
        reader
            .read_head(&bytes[interim..], &request, &mut head)
            .unwrap()
            .is_some()
    );
    assert_eq!(
        (head.status, head.persistent, reader.tolerated_error()),
        (200, false, Some(LineFeeds))
    );
}
