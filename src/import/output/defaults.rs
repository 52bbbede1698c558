//! The ways in which Evenkeel behaves differently from both programs without any setting.

use crate::findings::{ImportReport, Note};

/// Reports them for a configuration with HTTP listeners.
pub(crate) fn report_shared_defaults(report: &mut ImportReport) {
    let message = "Nodes always get Via, X-Forwarded-For, -Proto and -Host. A client's X-Forwarded-*, Forwarded and \
                   X-Real-IP are dropped, unless it is in trusted_proxies.";
    let mut note = Note::of_default(message);
    for name in [
        "via",
        "forwarded",
        "x-forwarded-for",
        "x-forwarded-proto",
        "x-forwarded-host",
    ] {
        note = note.change(&format!("request_header:{name}"), "", "*");
    }
    report.add(note.change("response_header:via", "", "*"));
    for name in ["x-forwarded-*", "forwarded", "x-real-ip"] {
        report.add(Note::of_default(message).for_header(name).request_header(name));
    }

    let note =
        Note::of_default("Nodes get paths without dot segments. A URL with unencoded special characters gets 400.");
    report.add(
        note.for_targets(r"(?i)(/|%2f)(\.|%2e){1,2}([/?;]|%2f|$)|[^!-~]")
            .any_change("*"),
    );

    let message = "A path that begins with // or has ; or \\ gets 400 if a node may read it as one with other rules.";
    let note = Note::of_default(message).for_targets(r"(?i)^/(/|%2f)|^[^?]*(;|\\|%3b|%5c)");
    report.add(note.change("status", "*", 400));

    let note = Note::of_default("Errors and redirects have Evenkeel's own pages.");
    let statuses: Vec<u16> = (301..=308)
        .chain(400..=405)
        .chain([410, 413, 429])
        .chain(500..=504)
        .collect();
    let headers = [
        "content-type",
        "cache-control",
        "allow",
        "vary",
        "x-content-type-options",
        "evenkeel-request-id",
    ];
    report.add(
        headers
            .into_iter()
            .fold(note.for_statuses(&statuses).any_change("body"), Note::response_header),
    );

    let note = Note::of_default("WebSockets work for all paths.");
    report.add(note.for_header("upgrade").any_change("*"));
}
