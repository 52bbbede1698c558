//! Says what the stored text loses when a file takes its place.

use std::collections::{BTreeMap, BTreeSet};

use evenkeel_cluster::catalog::JsonObject;
use serde_json::Value;
use tokio::time::timeout;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use super::authors::{SEARCH_TIME_MAX, SETTINGS_FILE, is_anonymous};
use super::command::fetch_text;
use super::{ChangeResponse, ListRevisions};
use crate::api::client::ApiConnection;
use crate::config::{LongFormCheck, SitePlaces, catalog_text};

/// The comments of a text. Equal comments are numbered, so that each of them counts.
type NumberedComments = BTreeSet<(String, usize)>;

/// Returns a clause about the sites that the stored text has as `[[site]]`, and a file only as pools and routes.
pub(super) fn describe_expanded_sites(stored: &str, desired: &JsonObject, written: &SitePlaces) -> Option<String> {
    let routes = desired.get("route").and_then(Value::as_array)?;
    let mut expanded: BTreeSet<&str> = routes.iter().filter_map(|route| route["site"].as_str()).collect();
    expanded.retain(|site| written.origin(site).is_none());
    if expanded.is_empty() {
        return None;
    }

    let stored = catalog_text::read_with("text", stored, LongFormCheck::Skip).ok()?;
    expanded.retain(|site| stored.sites.origin(site).is_some());
    let first = expanded.first()?;
    let sites = match expanded.len() {
        1 => format!("site {first:?}"),
        count => format!("{count} sites, such as {first:?},"),
    };
    Some(format!("the file has {sites} only as pools and routes"))
}

/// Returns a sentence about the stored comments that a file lacks, if several people change the catalog.
pub(super) async fn describe_dropped_comments(api: &ApiConnection, stored: &str, file: &str) -> Option<String> {
    let mut dropped = &find_comments(stored) - &find_comments(file);
    let count = match dropped.len() {
        0 => return None,
        1 => "1 comment".to_owned(),
        count => format!("{count} comments"),
    };

    let history = api.list_or_nothing(&ListRevisions {}).await;
    if !has_several_authors(&history) {
        return None;
    }

    let mut origins = Vec::new();
    let search = async {
        for (position, change) in history.iter().enumerate() {
            let earlier = match history.get(position + 1) {
                Some(earlier) => fetch_comments(api, earlier.revision).await,
                None if change.revision == 1 => Some(NumberedComments::new()),
                None => None,
            };
            let Some(earlier) = earlier else { break };

            let added = dropped.difference(&earlier).count();
            if added > 0 {
                origins.push(format!(
                    "{added} by {} in revision {} ({})",
                    change.author(),
                    change.revision,
                    change.at
                ));
            }
            dropped.retain(|comment| earlier.contains(comment));
            if dropped.is_empty() {
                break;
            }
        }
    };
    let _ = timeout(SEARCH_TIME_MAX, search).await;

    if !dropped.is_empty() {
        origins.push(format!("{} whose author is unknown", dropped.len()));
    }
    Some(format!(
        "This removes {count} of the stored text: {}.",
        origins.join(", ")
    ))
}

/// Returns true if several people or programs have made these changes. Settings files do not count.
fn has_several_authors(history: &[ChangeResponse]) -> bool {
    let mut authors = BTreeSet::new();
    for change in history.iter().filter(|change| change.by != SETTINGS_FILE) {
        let person = change.sudo_user.as_ref().unwrap_or(&change.by);
        authors.insert((person, is_anonymous(person).then_some(&change.via)));
    }
    authors.len() > 1
}

/// Returns the comments of a revision; `None` if this user cannot get its text.
async fn fetch_comments(api: &ApiConnection, revision: u64) -> Option<NumberedComments> {
    let text = fetch_text(api, Some(revision)).await.ok()?.read_verbatim().ok()?;
    Some(find_comments(text.stored_source().unwrap_or_default()))
}

fn find_comments(text: &str) -> NumberedComments {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut comments = NumberedComments::new();
    for token in Source::new(text)
        .lex()
        .filter(|token| token.kind() == TokenKind::Comment)
    {
        let span = token.span();
        let words = text[span.start()..span.end()].trim_start_matches('#').trim();
        if !words.is_empty() {
            let count = counts.entry(words).or_default();
            *count += 1;
            comments.insert((words.to_owned(), *count));
        }
    }
    comments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_comments_count_and_strings_do_not() {
        let expected = NumberedComments::from([("keep".to_owned(), 1), ("keep".to_owned(), 2)]);
        assert_eq!(find_comments("# keep\n#\na = '# text' #keep \n"), expected);
    }
}
