use evenkeel_core::model::bounds::HEAD_FIELDS_MAX;

use super::*;

/// The data, the trailers, and the number of consumed bytes.
type Decoded = (Vec<u8>, Vec<u8>, usize);

fn to_lines(fields: &Fields) -> Vec<u8> {
    fields
        .iter()
        .flat_map(|field| [field.name, b": ", field.value, b"\r\n"].concat())
        .collect()
}

/// Decodes a request body that arrives in pieces of `piece` bytes.
fn decode(length: Length, input: &[u8], piece: usize) -> Result<Decoded, ProtocolError> {
    decode_with(&mut Decoder::new(length), input, piece)
}

fn decode_with(decoder: &mut Decoder, input: &[u8], piece: usize) -> Result<Decoded, ProtocolError> {
    let mut buffer: Vec<u8> = Vec::new();
    let (mut data, mut trailers, mut used) = (Vec::new(), Fields::default(), 0);
    let mut pieces = input.chunks(piece);
    loop {
        let (skip, take, end) = match decoder.decode_next(&buffer, &mut trailers)? {
            DecodeStep::Data { skip, len } => (skip, len, false),
            DecodeStep::More { skip } => {
                buffer.drain(..skip);
                used += skip;
                match pieces.next() {
                    Some(piece) => buffer.extend_from_slice(piece),
                    None => return decoder.end_input().map(|()| (data, to_lines(&trailers), used)),
                }
                continue;
            }
            DecodeStep::End { skip } => (skip, 0, true),
        };
        data.extend_from_slice(&buffer[skip..skip + take]);
        buffer.drain(..skip + take);
        used += skip + take;
        if end {
            return Ok((data, to_lines(&trailers), used));
        }
    }
}

#[test]
fn a_chunked_body_may_arrive_in_pieces_of_any_size() {
    let input = b"5\r\nhello\r\n6;name=\"value\"\r\n world\r\n0\r\nX-Sum: 1\r\n\r\nNEXT";
    for piece in 1..input.len() {
        let (data, trailers, used) = decode(Length::Chunked, input, piece).unwrap();
        assert_eq!(data, b"hello world");
        assert_eq!(trailers, b"X-Sum: 1\r\n");
        assert_eq!(&input[used..], b"NEXT");
    }
}

#[test]
fn a_chunked_body_ends_with_an_error_before_the_chunk_that_exceeds_its_limit() {
    let input = b"5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n";
    for (max_body, expected) in [
        (None, Ok(11)),
        (Some(11), Ok(11)),
        (Some(10), Err(ProtocolError::BodyTooLarge)),
    ] {
        let request = RequestHead {
            length: Length::Chunked,
            ..RequestHead::default()
        };
        let mut decoder = Decoder::for_request(&request, max_body);
        assert_eq!(
            decode_with(&mut decoder, input, 4).map(|(data, ..)| data.len()),
            expected,
            "{max_body:?}"
        );
    }
}

#[test]
fn a_chunk_size_may_have_leading_zeros() {
    for zeros in [1, 15, 16, 31, 200] {
        let zeros = "0".repeat(zeros);
        let input = format!("{zeros}b\r\nhello world\r\n{zeros}\r\n\r\n");
        for piece in [1, 7, 4_096] {
            let (data, _, used) = decode(Length::Chunked, input.as_bytes(), piece).unwrap();
            assert_eq!(
                (&*data, used),
                (&b"hello world"[..], input.len()),
                "{input:?} in pieces of {piece}"
            );
        }
    }
    let too_large = b"0001000000000000000\r\nhello\r\n";
    assert_eq!(decode(Length::Chunked, too_large, 4_096), Err(ProtocolError::Chunk));
}

#[test]
fn harmless_header_fields_in_trailers_are_dropped() {
    for name in [
        "Set-Cookie",
        "date",
        "Content-Type",
        "Cache-Control",
        "X-Forwarded-For",
        "Connection",
        "Content_Length",
    ] {
        let input = format!("5\r\nhello\r\n0\r\nX-A: 1\r\n{name}: x\r\nX-B: 2\r\n\r\n");
        let (data, trailers, used) = decode(Length::Chunked, input.as_bytes(), 4_096).unwrap();
        assert_eq!((data, used), (b"hello".to_vec(), input.len()), "{name}");
        assert_eq!(trailers, b"X-A: 1\r\nX-B: 2\r\n", "{name}");
    }
}

#[test]
fn a_malformed_chunked_body_is_rejected_at_any_piece_size() {
    use ProtocolError::{Chunk, ChunkLineFeed, ExtensionTooLong, Incomplete, PaddedChunkSize, Trailer, TrailerTooLong};
    let long_extension = format!("5;{}\r\nhello\r\n0\r\n\r\n", "x".repeat(300));
    let long_trailers = format!("0\r\n{}\r\n", "X-A: 1\r\n".repeat(2_000));
    let many_trailers = format!("0\r\n{}\r\n", "X: 1\r\n".repeat(HEAD_FIELDS_MAX + 1));
    let long_line = format!("0\r\nX-A: {}\r\n\r\n", "1".repeat(9_000));
    let rows: &[(&[u8], ProtocolError)] = &[
        (b"5\nhello\r\n0\r\n\r\n", ChunkLineFeed),
        (b"5\r\nhello\n0\r\n\r\n", ChunkLineFeed),
        (b"5\r\nhello\r\n0\r\nX: 1\n\r\n", ChunkLineFeed),
        (b"5\r\nhello!\r\n0\r\n\r\n", Chunk),
        (b"\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"0x5\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"-5\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"+5\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"5 \r\nhello\r\n0\r\n\r\n", PaddedChunkSize),
        (b"5\t\t\r\nhello\r\n0\r\n\r\n", PaddedChunkSize),
        (b"5\x0b;a\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"5 \x0c;a\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"5\x0c\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"5\r;a\r\nhello\r\n0\r\n\r\n", Chunk),
        (b" 5\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"5 x\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"5;a\x00b\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"1000000000000000\r\nhello\r\n", Chunk),
        (b"ffffffffffffffffff\r\nhello\r\n", Chunk),
        (b"5\rX\nhello\r\n0\r\n\r\n", ChunkLineFeed),
        (b"5\rX\r\nhello\r\n0\r\n\r\n", Chunk),
        (b"0\r\nContent-Length: 5\r\n\r\n", Trailer),
        (b"0\r\nHost: a\r\n\r\n", Trailer),
        (b"0\r\ntransfer-encoding: chunked\r\n\r\n", Trailer),
        (b"0\r\nno colon\r\n\r\n", Trailer),
        (b"0\r\nX : 1\r\n\r\n", Trailer),
        (b"0\r\n X: 1\r\n\r\n", Trailer),
        (long_extension.as_bytes(), ExtensionTooLong),
        (long_trailers.as_bytes(), TrailerTooLong),
        (many_trailers.as_bytes(), TrailerTooLong),
        (long_line.as_bytes(), TrailerTooLong),
        (b"5\r\nhel", Incomplete),
        (b"5\r\nhello\r\n0\r\n", Incomplete),
        (b"", Incomplete),
    ];
    for (input, error) in rows {
        for piece in [1, 2, 3, 7, 4_096] {
            let found = decode(Length::Chunked, input, piece).map(|_| ());
            let shown = String::from_utf8_lossy(&input[..input.len().min(40)]);
            assert_eq!(found, Err(*error), "{shown:?} in pieces of {piece}");
        }
    }
}

/// The tolerated error, or the error that rejects the body.
type Tolerated = Result<Option<ProtocolError>, ProtocolError>;

#[test]
fn harmless_chunk_errors_in_a_response_are_tolerated() {
    use ProtocolError::{Chunk, ChunkLineFeed, PaddedChunkSize};
    use Tolerance::{Lenient, Unambiguous};
    let rows: &[(&[u8], Tolerated, Option<ProtocolError>)] = &[
        (b"5\r\nhello\r\n0\r\n\r\n", Ok(None), None),
        (b"5  ;a=b\r\nhello\r\n0\r\n\r\n", Ok(None), None),
        (
            b"05 \t\r\nhello\r\n0\r\n\r\n",
            Ok(Some(PaddedChunkSize)),
            Some(PaddedChunkSize),
        ),
        (
            b"5\r\nhello\r\n000    \r\n\r\n",
            Ok(Some(PaddedChunkSize)),
            Some(PaddedChunkSize),
        ),
        (b"5\nhello\r\n0\r\n\r\n", Err(ChunkLineFeed), Some(ChunkLineFeed)),
        (b"5\r\nhello\n0\r\n\r\n", Err(ChunkLineFeed), Some(ChunkLineFeed)),
        (b"5\nhello\n0\n\n", Err(ChunkLineFeed), Some(ChunkLineFeed)),
    ];
    for (input, expected, lenient) in rows {
        for piece in [1, 2, 3, 5, 4_096] {
            let shown = String::from_utf8_lossy(input);
            let read = |tolerance| -> Tolerated {
                let mut decoder = Decoder::for_response(Length::Chunked, tolerance);
                let input = [*input, &b"NEXT"[..]].concat();
                let (data, _, used) = decode_with(&mut decoder, &input, piece)?;
                assert_eq!(
                    (&*data, &input[used..]),
                    (&b"hello"[..], &b"NEXT"[..]),
                    "{shown:?} in pieces of {piece}"
                );
                assert_eq!((decoder.remaining(), decoder.end_input()), (Some(0), Ok(())));
                Ok(decoder.tolerated_error())
            };
            assert_eq!(read(Unambiguous), *expected, "{shown:?} in pieces of {piece}");
            assert_eq!(read(Lenient), Ok(*lenient), "{shown:?} in pieces of {piece}");
        }
    }
    for size in ["5\x0c", " 5", "5 a", "5\r", "5\x0b;a", ""] {
        let input = format!("{size}\r\nhello\r\n0\r\n\r\n");
        let mut decoder = Decoder::for_response(Length::Chunked, Lenient);
        assert_eq!(
            decode_with(&mut decoder, input.as_bytes(), 4_096),
            Err(Chunk),
            "{size:?}"
        );
    }
}

#[test]
fn a_body_ends_where_its_length_says() {
    assert_eq!(
        decode(Length::Counted(5), b"helloNEXT", 3).unwrap(),
        (b"hello".to_vec(), vec![], 5)
    );
    assert_eq!(decode(Length::Counted(5), b"hell", 3), Err(ProtocolError::Incomplete));
    assert_eq!(decode(Length::UntilClose, b"hello", 2).unwrap().0, b"hello");
    assert_eq!(decode(Length::None, b"NEXT", 4).unwrap().2, 0);
}
