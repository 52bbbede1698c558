//! The page of the routes. `catalog/resources.rs` has the operations that change them.

use std::collections::BTreeMap;

use axum::response::Response;
use evenkeel_cluster::catalog::{JsonObject, ResourceKind, list_resources};
use evenkeel_core::model::Route;
use maud::{Markup, html};
use serde_json::Value;

use super::catalog::visible::visible_catalog;
use super::dashboard::{PageContext, table_head};
use super::overview::groups::pool_link;

/// Maximum number of routes on the page.
const ROUTES_SHOWN: usize = 500;
/// Maximum number of characters of a value, such as the body of a response.
const VALUE_CHARS_SHOWN: usize = 200;

/// `GET /ui/routes`: the routes.
pub(crate) async fn show(page: PageContext) -> Response {
    let applied = page.dashboard.handles.catalog.applied();
    let desired = visible_catalog(Some(&page.visitor.caller), applied.desired());
    let written = list_resources(&desired, ResourceKind::Route).into_iter();
    let written: BTreeMap<&str, &JsonObject> = written.map(|(name, _, route)| (name, route)).collect();
    let mut routes: Vec<&Route> = applied.catalog.routes().iter().collect();
    routes.sort_by_key(|route| route.priority);

    let content = html! {
        h1 #routes { "Routes" }
        p.quiet {
            "A request passes the routes from the top, until one forwards it or responds. If none does, it goes to the \
                pool of its " a href="/ui/listeners" { "listener" } ". " a href="/ui/explain" { "Test a request" } "."
        }
        @if routes.is_empty() {
            p { "The catalog has no " code { "[[route]]" } "." }
        } @else {
            div.table {
                table aria-labelledby="routes" tabindex="0" {
                    (table_head(&[("Route", None), ("When", None), ("Then", None)]))
                    tbody {
                        @for route in routes.iter().take(ROUTES_SHOWN) {
                            @let part = |key: &str| written.get(route.name.as_str())?.get(key)?.as_object();
                            tr data-key=(route.name) {
                                th scope="row" {
                                    (route.name)
                                    @if !route.enabled { div.notice { "\u{2013} disabled" } }
                                }
                                td { (keys(part("when"), "always")) }
                                td { (keys(part("then"), "nothing")) }
                            }
                        }
                    }
                }
            }
            @if routes.len() > ROUTES_SHOWN {
                p.quiet { "And " (routes.len() - ROUTES_SHOWN) " more: see " code { "/api/v1/routes" } "." }
            }
        }
    };
    page.respond_with_live_page("Routes", &content)
}

/// Shows each key of a table in a line of TOML, and the text `if_empty` if there is none.
fn keys(table: Option<&JsonObject>, if_empty: &str) -> Markup {
    html! {
        @for (key, value) in table.into_iter().flatten() {
            code.line {
                (key) " = "
                @match value.as_str() {
                    Some(pool) if key == "pool" => { "\"" (pool_link(pool)) "\"" }
                    _ => (toml_text(value)),
                }
            }
        }
        @if table.is_none_or(JsonObject::is_empty) { span.quiet { (if_empty) } }
    }
}

fn toml_text(value: &Value) -> String {
    let text = toml::Value::try_from(value).map_or_else(|_| value.to_string(), |value| value.to_string());
    match text.char_indices().nth(VALUE_CHARS_SHOWN) {
        Some((end, _)) => format!("{}\u{2026}", &text[..end]),
        None => text,
    }
}
