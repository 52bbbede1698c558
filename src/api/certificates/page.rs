//! The page of the certificates: those that the cluster orders or has imported, and those in the files of this peer.

use axum::response::Response;
use maud::{Markup, html};

use super::{CertificateResponse, PutCertificate, RenewCertificate, all_certificates};
use crate::api::dashboard::{
    Action, ActionOutcome, PageContext, SubjectKind, TimeStyle, capitalized, table_head, time_element, with_code,
};
use crate::api::operation::{Operation, parse_time};

/// `GET /ui/certificates`: the certificates.
pub(crate) async fn show(page: PageContext) -> Response {
    let all = all_certificates(&page.dashboard.handles);
    let (files, shared): (Vec<_>, Vec<_>) = all.iter().partition(|certificate| certificate.file_of.is_some());
    let (imported, ordered): (Vec<_>, Vec<_>) = shared.into_iter().partition(|certificate| certificate.imported);

    let has_authority = page.dashboard.handles.catalog.applied().catalog.acme().is_some();
    let can_add = has_authority && page.can_change() && page.visitor.may(ADD.route);

    let content = html! {
        h1 { "Certificates" }
        h2 #ordered { "Ordered for all peers" }
        @if !ordered.is_empty() { (table(&page, "ordered", "Next step", &ordered)) }
        @if !has_authority {
            p { "For certificates from Let's Encrypt, add this to the catalog. It accepts their terms of service." }
            pre tabindex="0" {
                "[acme]\nemail = \"ops@example.com\"\n\n[[certificate]]\nnames = [\"shop.example.com\"]"
            }
        }
        @if can_add {
            form.filter action=(format!("/ui/actions/{}", ADD.name)) {
                label {
                    "Host name "
                    input type="search" name=(ADD.subject.name()) placeholder="shop.example.com" required;
                }
                button { (ADD.title) }
            }
        }
        @if !imported.is_empty() {
            h2 #imported { "Imported for all peers" }
            (table(&page, "imported", "Next step", &imported))
        }
        h2 #files { "From files" }
        (page.own_settings_notice())
        @if files.is_empty() { p { "This peer uses no certificate files." } } @else {
            (table(&page, "files", "Used by", &files))
            p.quiet { "To renew such a certificate, replace its files. The peer loads them within seconds." }
        }
    };
    page.respond_with_live_page("Certificates", &content)
}

/// Shows certificates in a table, labeled by the heading with this `id`. `last_column` is the title of the last column.
fn table(page: &PageContext, id: &str, last_column: &'static str, certificates: &[&CertificateResponse]) -> Markup {
    let columns = [
        ("Names", None),
        ("State", None),
        ("Authority", Some("wide")),
        ("Expires", Some("wide")),
        (last_column, None),
    ];

    html! {
        div.table {
            table aria-labelledby=(id) tabindex="0" {
                (table_head(&columns))
                tbody {
                    @for certificate in certificates {
                        (certificate_row(page, certificate))
                    }
                }
            }
        }
    }
}

/// Shows the names, state, authority and expiry of a certificate, then what uses its file or how it is renewed.
fn certificate_row(page: &PageContext, certificate: &CertificateResponse) -> Markup {
    let time = |text: &Option<String>| {
        let at_ms = parse_time(text.as_ref()?, page.now_ms).ok()?;
        Some(time_element(at_ms, TimeStyle::Full))
    };

    html! {
        tr {
            th scope="row" {
                @for name in &certificate.names {
                    div {
                        (name)
                        @if certificate.left_out.contains(name) { " " span.warning { "(left out)" } }
                    }
                }
                @if certificate.names.is_empty() { "CA or client certificate" }
            }
            td.one-line { (state_mark(&certificate.state)) }
            td.wide { (certificate.authority.as_deref().unwrap_or("\u{2013}")) }
            td.wide { (time(&certificate.expires).unwrap_or_else(|| html! { "\u{2013}" })) }
            td {
                @if let Some(used_by) = &certificate.file_of { (used_by) }
                @if certificate.imported { "import the next one before it expires" }
                @if let Some(step) = &certificate.next_step {
                    (step) " " (time(&certificate.next_step_at).unwrap_or_else(|| html! { "now" }))
                    @if let Some(error) = &certificate.error {
                        p.warning { (with_code(&capitalized(error))) }
                    }
                    @for record in &certificate.dns_records { p.quiet { "Needs " code { (record) } } }
                    @let name = certificate.names.first().map_or("", String::as_str);
                    (page.action_buttons(&[(RENEW, certificate.error.is_some())], name))
                }
            }
        }
    }
}

/// Shows the state of a certificate.
pub(crate) fn state_mark(state: &str) -> Markup {
    let (class, symbol) = match state {
        "valid" => ("ok", "\u{2713}"),
        "expiring" => ("warning", "!"),
        _ => ("critical", "\u{2715}"),
    };
    html! { span.(class) { span aria-hidden="true" { (symbol) } " " (state) } }
}

pub(crate) const ACTIONS: [Action; 2] = [ADD, RENEW];

const ADD: Action = Action {
    name: "add-certificate",
    title: "Add",
    subject: SubjectKind::Certificate,
    effect: "The cluster orders a certificate for this name, which has to lead to the peers. Add it to your \
            catalog.toml too, or the next apply removes it.",
    fields: &[],
    route: &PutCertificate::ROUTE,
    perform: |input| {
        Box::pin(input.write(PutCertificate {
            name: input.subject(),
            other_names: None,
        }))
    },
};

const RENEW: Action = Action {
    name: "renew-certificate",
    title: "Try again",
    subject: SubjectKind::Certificate,
    effect: "The certificate is ordered now, unless the authority has asked to wait.",
    fields: &[],
    route: &RenewCertificate::ROUTE,
    perform: |input| {
        Box::pin(async {
            input.call(RenewCertificate { name: input.subject() }).await?;
            Ok(ActionOutcome::done(
                "the page of the certificates shows the result of the order.",
                Vec::new(),
            ))
        })
    },
};
