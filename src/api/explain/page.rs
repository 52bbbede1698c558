//! "Where would this request go?": a form for a request, and the route, the limits, the regions and the node that it
//! would get, as `evenkeel explain` shows them.

use axum::response::Response;
use evenkeel_core::http_client::percent_encode;
use maud::{Markup, html};

use super::Explain;
use super::response::{CandidateResponse, ExplainResponse, describe_issues};
use super::text::{describe_explanation, is_rejected_by_limit};
use crate::api::dashboard::{Column, PageContext, PageError, PageQuery, format_measurement, table_head};
use crate::api::operation::{IpText, NameText};

/// Maximum number of nodes in the explanation.
const NODES_SHOWN: usize = 100;
const COLUMNS: [Column; 6] = [
    ("Node", None),
    ("Rank", None),
    ("Region", None),
    ("Score", Some("number")),
    ("Weight", Some("number")),
    ("Against it", None),
];
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// `GET /ui/explain?url=&method=&from=&headers=&listener=`: the form, and the explanation if there is a URL or a
/// listener.
pub(crate) async fn show(page: PageContext) -> Response {
    let PageContext {
        dashboard,
        visitor,
        query,
        ..
    } = &page;
    let listeners = dashboard.handles.listeners.now();
    let listeners: Vec<&str> = listeners.iter().map(|listener| listener.name.as_str()).collect();
    let explained = match read_form(query) {
        None => None,
        Some(operation) => Some(dashboard.call(visitor, operation, None).await),
    };

    let content = html! {
        h1 { "Where would this request go?" }
        p { "This peer decides as for a real request, but sends nothing to a node." }
        (form(query, &listeners))
        @match &explained {
            None => {}
            Some(Ok(explanation)) => { (result_section(explanation)) }
            Some(Err(PageError { message, hint, .. })) => { p.error role="alert" { strong { (message) } " " (hint) } }
        }
    };
    page.respond_with_static_page("Test a request", &content)
}

/// Returns the operation for the values of the form; `None` if it is empty.
fn read_form(query: &PageQuery) -> Option<Explain> {
    let url = query.get("url").map(|url| {
        if has_scheme(url) {
            url.to_owned()
        } else {
            format!("http://{url}")
        }
    });
    if url.is_none() && query.get("listener").is_none() {
        return None;
    }

    let field = |name: &str| query.get(name).map(str::to_owned);
    let mut method = None;
    let mut header = Vec::new();
    if url.is_some() {
        method = field("method");
        let lines = query.get("headers").unwrap_or_default().lines().map(str::trim);
        header = lines.filter(|line| !line.is_empty()).map(str::to_owned).collect();
    }

    Some(Explain {
        url,
        method,
        header,
        from: field("from").map(IpText),
        listener: field("listener").map(NameText),
        ..Explain::default()
    })
}

/// Returns true if a URL begins with a scheme. There may be another URL in its query.
fn has_scheme(url: &str) -> bool {
    url.split_once("://")
        .is_some_and(|(scheme, _)| !scheme.contains(['/', '?', '#']))
}

fn form(query: &PageQuery, listeners: &[&str]) -> Markup {
    let value = |name: &str| query.get(name).unwrap_or_default().to_owned();
    html! {
        form.action {
            div.field {
                label for="url" { "URL" }
                input #url name="url" value=(value("url")) placeholder="https://shop.example/cart" autocomplete="off"
                    spellcheck="false";
            }
            div.field {
                label for="method" { "Method" }
                select #method name="method" {
                    @for method in METHODS { option selected[query.get("method") == Some(method)] { (method) } }
                }
            }
            div.field {
                label for="from" { "Client address" }
                input #from name="from" value=(value("from")) placeholder="203.0.113.7" autocomplete="off";
            }
            div.field {
                label for="headers" { "Headers, one in each line" }
                textarea #headers name="headers" rows="3" placeholder="Cookie: beta=1" spellcheck="false" {
                    (value("headers"))
                }
            }
            div.field {
                label for="listener" { "Listener" }
                select #listener name="listener" {
                    option value="" { "the one for the URL" }
                    @for name in listeners { option selected[query.get("listener") == Some(name)] { (name) } }
                }
            }
            p.buttons { button { "Show" } }
        }
    }
}

fn result_section(explanation: &ExplainResponse) -> Markup {
    let mut lines = describe_explanation(explanation);
    // The last line states the result, and becomes the heading.
    let answer = lines.pop().unwrap_or_default();
    let mut candidates: Vec<&CandidateResponse> = explanation.candidates.iter().collect();
    candidates.sort_by_key(|node| !node.picked);

    html! {
        section #result aria-labelledby="answer" {
            h2 #answer { (answer) }
            ul { @for line in &lines { li { (line) } } }
            @if !candidates.is_empty() && !is_rejected_by_limit(explanation) {
                div.table {
                    table aria-label="Nodes that could get the request" {
                        (table_head(&COLUMNS))
                        tbody { @for node in candidates.iter().take(NODES_SHOWN) { (candidate_row(node)) } }
                    }
                }
                @if candidates.len() > NODES_SHOWN { p.quiet { "And " (candidates.len() - NODES_SHOWN) " more." } }
            }
        }
    }
}

fn candidate_row(node: &CandidateResponse) -> Markup {
    let id = node.id.to_string();
    html! {
        tr.picked[node.picked] {
            th scope="row" {
                a href=(format!("/ui/nodes/{}", percent_encode(&id))) { (id) }
                @if node.picked { " " strong { "\u{2190} picked" } }
            }
            td { (node.rank.words()) }
            td { (node.region) }
            td.number { (format_measurement(Some(node.health_score), "")) }
            td.number { (format_measurement(Some(node.effective_weight), "")) }
            td { (describe_issues(&node.excluded).as_deref().unwrap_or("\u{2013}")) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::operation::input::InputLayout;

    #[test]
    fn the_form_becomes_a_request_to_the_api() {
        for (query, path) in [
            ("", None),
            ("method=GET&from=10.0.0.1", None),
            ("url=shop.example/cart", Some("url=http%3A%2F%2Fshop.example%2Fcart")),
            (
                "url=shop.example/?to=https://a",
                Some("url=http%3A%2F%2Fshop.example%2F%3Fto%3Dhttps%3A%2F%2Fa"),
            ),
            (
                "url=https://a&method=POST&from=::1&headers=Cookie:%20a%3Db%0D%0A%0D%0AX:1",
                Some("from=%3A%3A1&header=Cookie%3A%20a%3Db&header=X%3A1&method=POST&url=https%3A%2F%2Fa"),
            ),
            ("listener=mqtt&method=GET&headers=a:b", Some("listener=mqtt")),
        ] {
            let query = PageQuery::from_uri(&format!("/ui/explain?{query}").parse().unwrap());
            let target = read_form(&query).map(|operation| InputLayout::write_operation(&operation).0);
            assert_eq!(target, path.map(|path| format!("/api/v1/explain?{path}")));
        }
    }
}
