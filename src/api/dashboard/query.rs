//! Query parameters of pages, and links to pages.
//!
//! Unlike the API, pages ignore unknown and empty parameters: a browser sends the empty fields of a form, and a shared
//! link must work after an update. A filter with an invalid value matches nothing, and the page says so.
//! Other invalid parameters count as missing.

use axum::extract::Query;
use axum::http::Uri;
use evenkeel_core::http_client::percent_encode;
use maud::{Markup, html};

/// The query parameters of a page. Empty ones are left out.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct PageQuery(Vec<(String, String)>);

impl PageQuery {
    /// Parses the query of a request.
    pub(crate) fn from_uri(uri: &Uri) -> Self {
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(uri).map(|Query(pairs)| pairs);
        Self(
            pairs
                .unwrap_or_default()
                .into_iter()
                .filter(|(_, value)| !value.trim().is_empty())
                .collect(),
        )
    }

    /// Returns the value of a parameter.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(other, _)| other == name)
            .map(|(_, value)| value.trim())
    }

    /// Returns a link to `path` with these parameters, in which the ones in `changes` are replaced. An empty value
    /// removes a parameter.
    pub(crate) fn link(&self, path: &str, changes: &[(&str, &str)]) -> String {
        let is_kept = |(name, _): &&(String, String)| changes.iter().all(|(changed, _)| changed != name);
        let kept = self
            .0
            .iter()
            .filter(is_kept)
            .map(|(name, value)| (name.as_str(), value.as_str()));
        link(path, &kept.chain(changes.iter().copied()).collect::<Vec<_>>())
    }
}

/// Returns a link to `path` with these query parameters. Empty ones are left out.
pub(crate) fn link(path: &str, query: &[(&str, &str)]) -> String {
    let mut text = path.to_owned();
    let pairs = query.iter().filter(|(_, value)| !value.is_empty());
    for (at, (name, value)) in pairs.enumerate() {
        text.push(if at == 0 { '?' } else { '&' });
        text.push_str(&format!("{name}={}", percent_encode(value)));
    }
    text
}

/// A filter with an invalid or unknown value.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct FilterProblem {
    /// Name of the query parameter.
    pub(crate) name: &'static str,
    /// Sentence with the value and what is wrong with it.
    pub(crate) text: String,
}

/// Shows what is wrong with the filters, each with a link that removes the filter. It belongs below the form: if it
/// disappears, the script replaces the elements after it, and the reader would lose the focus there.
pub(crate) fn describe_filter_problems(problems: &[FilterProblem], query: &PageQuery, path: &str) -> Markup {
    html! {
        @for problem in problems {
            p.warning {
                "! " (problem.text) " "
                a href=(query.link(path, &[(problem.name, ""), ("page", "")])) data-part { "Remove this filter" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_keep_the_other_parameters() {
        let query = PageQuery::from_uri(&"/ui/nodes?q=a%20%26b&state=&pool=web&page=3".parse().unwrap());
        assert_eq!(
            (query.get("q"), query.get("state"), query.get("pool")),
            (Some("a &b"), None, Some("web"))
        );
        assert_eq!(
            query.link("/ui/nodes", &[("page", ""), ("sort", "score")]),
            "/ui/nodes?q=a%20%26b&pool=web&sort=score"
        );
        assert_eq!(
            link("/ui/nodes", &[("q", "\"><script>")]),
            "/ui/nodes?q=%22%3E%3Cscript%3E"
        );
        assert_eq!(link("/ui/nodes", &[("q", "")]), "/ui/nodes");
    }
}
