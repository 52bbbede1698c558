use std::time::Duration;

use evenkeel_core::sys::{self, Rng};

use super::*;
use crate::access_log::{ExchangeNote, SamplingRate, TlsVersionName};
use crate::http::fields::Fields;
use crate::traces::{SamplingAuthority, TraceSettings};

fn attribute<'s>(span: &'s Span, name: &str) -> Option<&'s AttributeValue> {
    span.attributes
        .iter()
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value)
}

/// Returns the spans of a request of 50 ms. Each element of `attempts` is the status and failure of one attempt, and
/// the attempts start 10 ms apart.
fn spans(
    method: &[u8],
    target: &[u8],
    note: &ExchangeNote,
    attempts: &[(Option<u16>, Option<&'static str>)],
) -> Vec<Span> {
    let settings = TraceSettings {
        to: "127.0.0.1:4317".parse().unwrap(),
        sample: SamplingRate::ALL,
        follow: SamplingAuthority::default(),
    };
    let mut fields = Fields::default();
    let mut trace = RequestTrace::begin(&settings, &mut fields, false, &mut Rng::from_seed(1));
    let began = sys::now();
    let at = |number: usize| began + Duration::from_millis(10) * u32::try_from(number).unwrap();
    trace.tries = attempts
        .iter()
        .enumerate()
        .map(|(number, (status, failure))| TracedAttempt {
            through: None,
            span: NonZeroU64::new(100 + number as u64).unwrap(),
            began: at(number),
            ended: (number + 1 < attempts.len()).then(|| at(number + 1)),
            pool: "web".parse().unwrap(),
            node: format!("web-{number}").parse().unwrap(),
            address: "10.0.0.1:80".parse().unwrap(),
            target: target.to_vec(),
            status: *status,
            failure: *failure,
        })
        .collect();
    let listener = "front".parse().unwrap();
    let record = AccessLogRecord {
        began: "2026-03-01T12:34:56.789Z".parse().unwrap(),
        duration: Duration::from_millis(50),
        client: "203.0.113.7".parse().unwrap(),
        sender: "192.0.2.1:4711".parse().unwrap(),
        listener: &listener,
        route: None,
        scheme: "https",
        request: Some(LoggedRequest {
            method,
            authority: b"[::1]:8443",
            target,
            fields: &fields,
            protocol: "HTTP/2.0",
        }),
        response: None,
        tls: Some(TlsVersionName("TLSv1.3")),
        note,
    };
    spans_of_exchange(&trace, &record, began)
}

#[test]
fn each_attempt_is_a_child_span_of_the_request() {
    let note = ExchangeNote {
        status: Some(200),
        ..ExchangeNote::default()
    };
    let found = spans(
        b"GET",
        b"/cart?token=secret#x",
        &note,
        &[(None, Some("the node broke off")), (Some(200), None)],
    );
    let [server_span, first, second] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!(
        (server_span.kind, server_span.parent, server_span.error.as_deref()),
        (Kind::Served, None, None)
    );
    assert_eq!(
        (first.parent, second.parent),
        (Some(server_span.id), Some(server_span.id))
    );
    assert_eq!(
        (first.error.as_deref(), second.error.as_deref()),
        (Some("the node broke off"), None)
    );
    let ms = |from: SystemTime, to: SystemTime| to.duration_since(from).unwrap().as_millis();
    assert_eq!(ms(server_span.began, server_span.ended), 50);
    assert_eq!(
        (ms(server_span.began, first.began), ms(first.began, first.ended)),
        (0, 10)
    );
    assert_eq!(
        (ms(server_span.began, second.began), ms(second.began, second.ended)),
        (10, 40)
    );
    assert_eq!(attribute(first, "http.request.resend_count"), None);
    assert_eq!(
        attribute(second, "http.request.resend_count"),
        Some(&AttributeValue::Number(1))
    );
    assert_eq!(attribute(second, "url.full"), Some(&"http://10.0.0.1/cart".into()));
    assert_eq!(
        attribute(server_span, "url.path"),
        Some(&"/cart".into()),
        "the query is omitted because it may contain secrets"
    );
    assert_eq!(attribute(server_span, "server.address"), Some(&"[::1]".into()));
    assert_eq!(attribute(server_span, "network.protocol.version"), Some(&"2".into()));
}

#[test]
fn only_failures_of_nodes_and_peers_mark_a_span_as_failed() {
    for (status, end, error) in [
        (Some(404), ExchangeEnd::Whole, None),
        (Some(503), ExchangeEnd::Whole, Some("503")),
        (Some(200), ExchangeEnd::NodeCut, Some("node_cut")),
        (None, ExchangeEnd::ClientGone, None),
        (None, ExchangeEnd::PeerEnded, Some("peer_ended")),
    ] {
        let note = ExchangeNote {
            status,
            end,
            ..ExchangeNote::default()
        };
        let found = spans(b"GET", b"/", &note, &[(status, None)]);
        assert_eq!(found[0].error.as_deref(), error, "{status:?} {end:?}");
        if end == ExchangeEnd::NodeCut {
            assert_eq!(
                found[1].error.as_deref(),
                error,
                "the span of the attempt has the same error"
            );
        }
    }
}

#[test]
fn a_client_cannot_choose_span_names_or_send_oversized_attributes() {
    let found = spans(b"BREW", &[b'/'; 9_000], &ExchangeNote::default(), &[]);
    assert_eq!(found[0].name, "HTTP");
    assert_eq!(attribute(&found[0], "http.request.method"), Some(&"_OTHER".into()));
    assert_eq!(
        attribute(&found[0], "http.request.method_original"),
        Some(&"BREW".into())
    );
    let Some(AttributeValue::Text(path)) = attribute(&found[0], "url.path") else {
        panic!("no url.path")
    };
    assert_eq!(path.len(), TEXT_BYTES_MAX);
}
