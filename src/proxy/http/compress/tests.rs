use std::io::Read;

use proptest::prelude::*;

use super::codec::CodecLimiter;
use super::*;

fn choose(accept_encoding: &str) -> Option<CompressionAlgorithm> {
    choose_algorithm([accept_encoding.as_bytes()].into_iter(), &CompressionAlgorithm::ALL)
}

#[test]
fn the_client_preference_decides_and_the_listener_order_breaks_ties() {
    use CompressionAlgorithm::{Brotli, Gzip, Zstd};
    for (accept_encoding, expected) in [
        ("gzip, deflate, br, zstd", Some(Zstd)),
        ("gzip, deflate, br", Some(Brotli)),
        ("gzip", Some(Gzip)),
        ("x-gzip", Some(Gzip)),
        ("GZIP;Q=0.5", Some(Gzip)),
        ("gzip;q=1.0, br;q=0.9, zstd;q=0.001", Some(Gzip)),
        ("zstd;q=0, *", Some(Brotli)),
        ("*;q=0.5, gzip;q=0.6", Some(Gzip)),
        ("*", Some(Zstd)),
        ("*;q=0", None),
        ("gzip;q=0", None),
        ("gzip;q=0.000", None),
        ("identity", None),
        ("identity;q=1, gzip;q=0.5", None),
        ("identity;q=0.5, gzip;q=0.5", Some(Gzip)),
        ("identity;q=0, gzip;q=0.1", Some(Gzip)),
        ("deflate, compress", None),
        ("", None),
        ("gzip;q=2", None),
        ("gzip;q=1.001", None),
        ("gzip;q=0.1234", None),
        ("gzip;q=", None),
        ("gzip;level=9;q=0.5", Some(Gzip)),
        (",, gzip ,", Some(Gzip)),
    ] {
        assert_eq!(choose(accept_encoding), expected, "{accept_encoding:?}");
    }
    let repeated = [b"br;q=0.1".as_slice(), b"gzip;q=0.2"];
    assert_eq!(
        choose_algorithm(repeated.into_iter(), &CompressionAlgorithm::ALL),
        Some(Gzip),
        "Accept-Encoding may have several field lines"
    );
    assert_eq!(choose_algorithm(repeated.into_iter(), &[Brotli]), Some(Brotli));
}

fn request(method: Method, fields: &[(&str, &str)]) -> RequestHead {
    let mut head = RequestHead {
        method,
        ..RequestHead::default()
    };
    fields
        .iter()
        .for_each(|(name, value)| head.fields.push(name.as_bytes(), value.as_bytes()));
    head
}

fn response(status: u16, length: Length, fields: &[(&str, &str)]) -> ResponseHead {
    let mut head = ResponseHead {
        status,
        length,
        ..ResponseHead::default()
    };
    fields
        .iter()
        .for_each(|(name, value)| head.fields.push(name.as_bytes(), value.as_bytes()));
    head
}

#[test]
fn a_chunked_response_to_head_gets_the_encoding_but_no_body() {
    let request = request(Method::Head, &[("Accept-Encoding", "gzip")]);
    let fields = [("Content-Type", "text/html"), ("Transfer-Encoding", "chunked")];
    let mut response = response(200, Length::None, &fields);

    let codecs = CodecLimiter::default();
    let codec = start_compression(&Compression::default(), &codecs, &request, &mut response);

    assert!(codec.is_none());
    assert_eq!(response.length, Length::None);
    assert_eq!(
        response.fields.first_value(b"content-encoding"),
        Some(b"gzip".as_slice())
    );
}

#[test]
fn only_eligible_responses_are_compressed() {
    let settings = Compression::default();
    let json = ("Content-Type", "application/json; charset=utf-8");
    let is_compressed = |request_fields: &[(&str, &str)], response: &ResponseHead| {
        let request_fields = [&[("Accept-Encoding", "gzip")], request_fields].concat();
        matches!(
            decide_compression(&settings, &request(Method::Get, &request_fields), response),
            CompressionDecision::By(_)
        )
    };
    let long = Length::Counted(2_000);
    assert!(is_compressed(&[], &response(200, long, &[json])));
    assert!(is_compressed(&[], &response(404, Length::Chunked, &[json])));
    assert!(is_compressed(
        &[],
        &response(200, Length::UntilClose, &[json, ("Content-Encoding", "identity")])
    ));
    assert!(!is_compressed(
        &[("Cache-Control", "max-age=0, no-transform")],
        &response(200, long, &[json])
    ));
    for (status, length, field) in [
        (206, long, ("Content-Range", "bytes 0-1999/4000")),
        (200, long, ("Content-Range", "bytes 0-1999/4000")),
        (204, Length::None, ("Server", "a")),
        (304, Length::None, ("Server", "a")),
        (200, Length::Counted(1_023), ("Server", "a")),
        (200, long, ("Content-Encoding", "br")),
        (200, long, ("Cache-Control", "public, No-Transform")),
        (200, long, ("Content-Digest", "sha-256=:AAAA:")),
    ] {
        assert!(
            !is_compressed(&[], &response(status, length, &[json, field])),
            "{status} {length:?} {field:?}"
        );
    }
    for content_type in [
        "image/png",
        "application/octet-stream",
        "video/mp4",
        "application/zip",
        "json",
        "",
    ] {
        assert!(
            !is_compressed(&[], &response(200, long, &[("Content-Type", content_type)])),
            "{content_type}"
        );
    }
    assert!(!is_compressed(&[], &response(200, long, &[])), "no Content-Type");
    for content_type in [
        "text/html",
        "TEXT/CSS",
        "application/ld+json",
        "image/svg+xml;charset=utf-8",
        "text/event-stream",
    ] {
        assert!(
            is_compressed(&[], &response(200, long, &[("Content-Type", content_type)])),
            "{content_type}"
        );
    }
    let http10_request = RequestHead {
        is_http10: true,
        ..request(Method::Get, &[("Accept-Encoding", "gzip")])
    };
    assert!(matches!(
        decide_compression(&settings, &http10_request, &response(200, long, &[json])),
        CompressionDecision::AsItIs
    ));
}

#[test]
fn compression_updates_the_response_fields() {
    let fields = [
        ("Content-Length", "2000"),
        ("ETag", "\"abc\""),
        ("Accept-Ranges", "bytes"),
        ("Vary", "Origin"),
    ];
    let mut head = response(200, Length::Counted(2_000), &fields);
    head.declared_length = Some(2_000);
    add_vary(&mut head.fields);
    set_encoding_fields(CompressionAlgorithm::Brotli, &mut head);
    let remaining: Vec<(&[u8], &[u8])> = head
        .fields
        .iter()
        .filter(|field| !field.dropped)
        .map(|field| (field.name, field.value))
        .collect();
    let expected: [(&[u8], &[u8]); 5] = [
        (b"Content-Length", b"2000"),
        (b"Vary", b"Origin"),
        (b"Vary", b"Accept-Encoding"),
        (b"ETag", b"W/\"abc\""),
        (b"Content-Encoding", b"br"),
    ];
    assert_eq!(remaining, expected);
    assert_eq!(
        (head.length, head.declared_length),
        (Length::Chunked, None),
        "the original length is dropped"
    );

    let mut with_vary = response(
        200,
        Length::Chunked,
        &[("Vary", "accept-encoding"), ("ETag", "W/\"x\"")],
    );
    add_vary(&mut with_vary.fields);
    set_encoding_fields(CompressionAlgorithm::Gzip, &mut with_vary);
    assert_eq!(with_vary.fields.iter().filter(|field| field.name == b"Vary").count(), 1);
    assert_eq!(with_vary.fields.first_value(b"etag"), Some(b"W/\"x\"".as_slice()));
}

#[test]
fn a_304_has_the_weak_etag_of_the_compressed_response() {
    let settings = Compression::default();
    let confirms = |request_fields: &[(&str, &str)], response_fields: &[(&str, &str)]| {
        revalidates_compressed_response(
            &settings,
            &request(Method::Get, request_fields),
            &response(304, Length::None, response_fields).fields,
        )
    };
    let (gzip, tag) = (("Accept-Encoding", "gzip"), ("ETag", "\"7,a\""));
    for (validators, expected) in [
        ("W/\"7,a\"", true),
        ("\"7,a\"", false),
        ("\"7,a\", W/\"7,a\"", true),
        ("\"6\", W/\"7,a\"", true),
        ("W/\"6\", \"7,a\"", false),
        ("*", true),
    ] {
        assert_eq!(
            confirms(&[gzip, ("If-None-Match", validators)], &[tag]),
            expected,
            "{validators}"
        );
        assert!(
            !confirms(&[("If-None-Match", validators)], &[tag]),
            "{validators} without an encoding"
        );
    }
    assert!(confirms(&[gzip, ("If-Modified-Since", "x")], &[tag]));
    assert!(confirms(&[gzip], &[]));
    let weak = ("If-None-Match", "W/\"7,a\"");
    for field in [
        ("Content-Type", "image/png"),
        ("Cache-Control", "no-transform"),
        ("Content-Encoding", "br"),
    ] {
        assert!(!confirms(&[gzip, weak], &[tag, field]), "{field:?}");
    }
    assert!(!confirms(&[gzip, weak, ("Cache-Control", "no-transform")], &[tag]));

    let mut not_modified = response(304, Length::None, &[tag, ("Accept-Ranges", "bytes")]);
    weaken_validators(&mut not_modified.fields);
    assert_eq!(not_modified.fields.first_value(b"etag"), Some(b"W/\"7,a\"".as_slice()));
    assert_eq!(not_modified.fields.first_value(b"accept-ranges"), None);
}

#[test]
fn the_number_of_concurrent_codecs_is_limited() {
    let codecs = CodecLimiter::default();
    let permits: Vec<_> = (0..3).map_while(|_| codecs.try_acquire(2)).collect();
    assert_eq!(permits.len(), 2);
    drop(permits);
    assert!(codecs.try_acquire(1).is_some());
}

fn decompress(algorithm: CompressionAlgorithm, compressed: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    match algorithm {
        CompressionAlgorithm::Gzip => flate2::read::GzDecoder::new(compressed).read_to_end(&mut out),
        CompressionAlgorithm::Brotli => brotli::Decompressor::new(compressed, 4_096).read_to_end(&mut out),
        CompressionAlgorithm::Zstd => {
            zstd::stream::read::Decoder::new(compressed).and_then(|mut decoder| decoder.read_to_end(&mut out))
        }
    }
    .unwrap();
    out
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn compressed_data_decompresses_to_the_original(
        pieces in proptest::collection::vec((proptest::collection::vec(0_u8..8, 0..3_000), any::<bool>()), 0..12),
        level in 1_u8..=9,
    ) {
        for algorithm in CompressionAlgorithm::ALL {
            let codecs = CodecLimiter::default();
            let mut codec = Codec::new(algorithm, level, codecs.try_acquire(1).unwrap());
            let mut compressed = Vec::new();
            let mut original = Vec::new();
            for (piece, is_flushed) in &pieces {
                codec.compress(piece, &mut compressed).unwrap();
                original.extend_from_slice(piece);
                if *is_flushed {
                    codec.flush(&mut compressed).unwrap();
                    prop_assert!(!codec.has_pending_output());
                }
            }
            codec.finish(&mut compressed).unwrap();
            prop_assert!(decompress(algorithm, &compressed) == original, "{:?} at {}", algorithm, level);
        }
    }
}
