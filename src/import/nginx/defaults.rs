//! The ways in which nginx behaves differently without any directive.

use crate::findings::{ImportReport, Note};
use crate::output::report_shared_defaults;

pub(super) fn report_for_http(report: &mut ImportReport) {
    report_shared_defaults(report);

    let note = Note::of_default("A host keeps the capital letters that a client sends, for nodes and in redirects.");
    report.add(
        note.for_hosts_as_sent("[A-Z]")
            .request_header("*")
            .response_header("location"),
    );

    let note = Note::of_default("Nodes get headers with an underscore in their name, which nginx drops.");
    report.add(note.for_header("*_*").request_header("*_*"));

    let note = Note::of_default("Responses keep the Server header of their node, and others have none.");
    report.add(note.response_header("server"));

    let note = Note::of_default("Nodes are checked every 5 seconds with a TCP connection. See health of a pool.");
    report.add(note);

    let note = Note::of_default(
        "X-Accel-Redirect is not followed. Switch it off in the application, or clients get the header.",
    );
    report.add(note.response_header("x-accel-*"));

    let note = Note::of_default("A body over the size limit gets 413 only on its way to a node.");
    report.add(note.change("status", 413, "*"));
}

pub(super) fn report_for_files(report: &mut ImportReport) {
    let note = Note::of_default("Files whose names begin with a dot are not served, except in /.well-known/.");
    report.add(
        note.for_targets(r"^[^?]*(/\.([^w]|w[^e]|we[^l])|%2[eE])")
            .any_change("*"),
    );

    let note = Note::of_default("A symbolic link is followed only if it is relative and stays inside its folder.");
    report.add(note);

    let note = Note::of_default("A folder without index.html counts as missing.");
    report.add(note.for_targets(r"^[^?]*/(\?|$)").change("status", 403, "*"));

    let note = Note::of_default("For files, other methods than GET and HEAD get 405, or go to the fallback pool.");
    report.add(note.change("status", "*", 405).change("status", 405, "*"));

    let note = Note::of_default("Files have another ETag, and their media type comes from a built-in table.");
    let headers = [
        "etag",
        "content-type",
        "accept-ranges",
        "last-modified",
        "vary",
        "x-content-type-options",
    ];
    report.add(headers.into_iter().fold(note, Note::response_header));
}
