//! Tests of access log lines, formats and destinations.

use std::net::SocketAddr;
use std::time::Duration;

use evenkeel_core::model::bounds::LOG_FIELD_BYTES_MAX;
use proptest::prelude::*;

use super::fields::LoggedRequest;
use super::*;
use crate::http::fields::Fields;

fn line(format: &str, target: &[u8], fields: &Fields, note: &ExchangeNote) -> Vec<u8> {
    let (listener, sender) = ("web".parse().unwrap(), SocketAddr::from(([192, 0, 2, 1], 4_711)));
    let record = AccessLogRecord {
        began: "2026-03-01T12:34:56.789Z".parse().unwrap(),
        duration: Duration::from_micros(1_500),
        client: "203.0.113.7".parse().unwrap(),
        sender,
        listener: &listener,
        route: None,
        scheme: "https",
        request: Some(LoggedRequest {
            method: b"GET",
            authority: b"shop.example",
            target,
            fields,
            protocol: "HTTP/1.1",
        }),
        response: None,
        tls: Some(TlsVersionName("TLSv1.3")),
        note,
    };
    let mut out = Vec::new();
    format
        .parse::<AccessLogFormat>()
        .unwrap()
        .write(&record, false, &mut out);
    out
}

fn note() -> ExchangeNote {
    ExchangeNote {
        status: Some(200),
        bytes_out: 12,
        pool: Some("web".parse().unwrap()),
        ..ExchangeNote::default()
    }
}

fn fields(pairs: &[(&str, &[u8])]) -> Fields {
    let mut fields = Fields::default();
    pairs
        .iter()
        .for_each(|(name, value)| fields.push(name.as_bytes(), value));
    fields
}

fn text(line: Vec<u8>) -> String {
    String::from_utf8(line).unwrap()
}

#[test]
fn named_formats_have_the_standard_layout_and_omit_the_query() {
    let headers = fields(&[
        ("Referer", b"https://a.example/b?token=1"),
        ("User-Agent", b"curl/8"),
        ("X-Request-Id", b"r-1"),
    ]);
    let common = "203.0.113.7 - - [01/Mar/2026:12:34:56 +0000] \"GET /cart HTTP/1.1\" 200 12";
    assert_eq!(text(line("common", b"/cart?token=2", &headers, &note())), common);
    let combined = format!("{common} \"https://a.example/b\" \"curl/8\"");
    assert_eq!(text(line("combined", b"/cart?token=2", &headers, &note())), combined);
    let json: serde_json::Value = serde_json::from_slice(&line("json", b"/cart?token=2", &headers, &note())).unwrap();
    let expected = serde_json::json!({
        "time": "2026-03-01T12:34:56.789Z", "client": "203.0.113.7", "sender": "192.0.2.1", "listener": "web",
        "route": null, "pool": "web", "node": null, "scheme": "https", "method": "GET", "host": "shop.example",
        "path": "/cart", "protocol": "HTTP/1.1", "status": 200, "bytes_in": 0, "bytes_out": 12, "duration_ms": 1.5,
        "node_ms": null, "retries": 0, "user_agent": "curl/8", "referer": "https://a.example/b", "request_id": "r-1",
        "tls": "TLSv1.3", "own": null, "end": "whole",
    });
    assert_eq!(json, expected);
}

#[test]
fn a_custom_format_fills_in_its_placeholders() {
    let headers = fields(&[("X-Tier", b"gold \"x\"")]);
    let format = "{{{time_ms}}} {client}:{sender_port} {path}?{query} {header:x-tier} {header:none} {status} \
        {duration_ms} {tls}";
    let expected = "{1772368496789} 203.0.113.7:4711 /a?b=1 gold \\x22x\\x22 - 200 1.500 TLSv1.3";
    assert_eq!(text(line(format, b"/a?b=1", &headers, &note())), expected);
}

#[test]
fn invalid_formats_and_secret_headers_are_rejected() {
    for (format, reason) in [
        ("jsn", "neither the name of a format"),
        ("", "neither the name of a format"),
        ("{client", "unmatched brace"),
        ("client} {path}", "unmatched brace"),
        ("{clients}", "{clients} is not a placeholder"),
        ("{header:}", "is not a placeholder"),
        ("{header:a b}", "is not a placeholder"),
        ("{header:Authorization}", "contains a secret"),
        ("{header:cookie}", "contains a secret"),
        ("{answer_header:Set-Cookie}", "contains a secret"),
        ("{client}\n", "control character"),
    ] {
        let error = format.parse::<AccessLogFormat>().unwrap_err().to_string();
        assert!(error.contains(reason), "{format:?}: {error}");
    }
    assert!("{client}".repeat(100).parse::<AccessLogFormat>().is_err());
}

#[test]
fn valid_destinations_are_parsed_and_others_are_rejected() {
    for text in [
        "stdout",
        "file:/var/log/a.log",
        "syslog:unix:/run/log",
        "syslog:udp://192.0.2.1:514",
        "syslog:udp://[::1]:514",
    ] {
        assert_eq!(text.parse::<LogDestination>().unwrap().to_string(), text);
    }
    assert_eq!(
        "syslog".parse::<LogDestination>().unwrap().to_string(),
        "syslog:unix:/dev/log"
    );
    for text in [
        "",
        "stderr",
        "file:a.log",
        "file:",
        "file:/",
        "syslog:udp://host:514",
        "syslog:udp://1.2.3.4",
        "syslog:unix:x",
    ] {
        assert!(text.parse::<LogDestination>().is_err(), "{text}");
    }
}

#[test]
fn unsafe_characters_are_escaped_and_long_values_truncated() {
    let unsafe_value = "\r\n\0\"\\\t\u{85}\u{2028}\u{202e}\u{7f}é".as_bytes();
    let headers = fields(&[("User-Agent", unsafe_value)]);
    let logged = text(line("{user_agent}", b"/", &headers, &note()));
    assert_eq!(
        logged,
        "\\x0D\\x0A\\x00\\x22\\x5C\\x09\\xC2\\x85\\xE2\\x80\\xA8\\xE2\\x80\\xAE\\x7Fé"
    );
    let json: serde_json::Value = serde_json::from_slice(&line("json", b"/", &headers, &note())).unwrap();
    assert_eq!(
        json["user_agent"],
        std::str::from_utf8(unsafe_value).unwrap(),
        "a JSON parser restores the original value"
    );
    let long_headers = fields(&[("User-Agent", &[b'a'; 100_000])]);
    let logged = text(line("{user_agent}", b"/", &long_headers, &note()));
    assert_eq!(
        (logged.chars().count(), logged.ends_with('…')),
        (LOG_FIELD_BYTES_MAX + 1, true)
    );
}

proptest! {
    #[test]
    fn every_request_is_logged_on_one_line(
        target in proptest::collection::vec(any::<u8>(), 0..6_000),
        agent in proptest::collection::vec(any::<u8>(), 0..6_000),
    ) {
        let headers = fields(&[("User-Agent", &agent), ("Referer", &target)]);
        for format in ["json", "common", "combined", "a {target} \"{user_agent}\" {header:referer}"] {
            let line = text(line(format, &target, &headers, &note()));
            prop_assert!(!line.chars().any(|c| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}')), "{}", line);
            prop_assert!(line.len() < 4 * LOG_FIELD_BYTES_MAX);
            if format == "json" {
                prop_assert!(serde_json::from_str::<serde_json::Value>(&line).is_ok(), "{}", line);
            }
        }
    }
}

#[test]
fn a_sampling_rate_is_above_zero_and_at_most_one() {
    for (rate, is_valid) in [
        (0.0, false),
        (-1.0, false),
        (0.001, true),
        (1.0, true),
        (1.1, false),
        (f64::NAN, false),
    ] {
        assert_eq!(SamplingRate::new(rate).is_some(), is_valid, "{rate}");
    }
}
