//! Filters of queries for the history: the period, and the node, pool or region.

use std::io::{self, Write};

use clap::Args;
use serde_json::Value;

use crate::api::client::RequestArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, missing_peers_text};
use crate::api::client::transport::percent_encode;

/// Period of a query for the history
#[derive(Clone, Debug, Args)]
pub(crate) struct PeriodArgs {
    /// Start time, such as -2h or 2026-11-21T03:00:00Z; default: -24h
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) since: Option<String>,
    /// End time; default: now
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) until: Option<String>,
}

/// Node, pool and region to which a query for the history is limited
#[derive(Clone, Debug, Args)]
pub(crate) struct FilterArgs {
    /// Only this node
    #[arg(long)]
    pub(crate) node: Option<String>,
    /// Only this pool
    #[arg(long)]
    pub(crate) pool: Option<String>,
    /// Only this region
    #[arg(long)]
    pub(crate) region: Option<String>,
}

/// A filter of a query for the history: the name of its flag, which is also the name of the parameter in the API, and
/// its value.
type SetFilter<'a> = (&'static str, &'a str);

/// Returns the filters that the user has set for a query. `more` are the filters that only one command has.
pub(crate) fn given_filters<'a, const N: usize>(
    period: &'a PeriodArgs,
    filter: &'a FilterArgs,
    more: [(&'static str, &'a Option<String>); N],
) -> Vec<SetFilter<'a>> {
    let filters = [
        ("since", &period.since),
        ("until", &period.until),
        ("node", &filter.node),
        ("pool", &filter.pool),
        ("region", &filter.region),
    ];
    filters.into_iter().chain(more).filter_map(|(name, value)| Some((name, value.as_deref()?))).collect()
}

/// Converts filters to the query of a URL.
pub(crate) fn build_query(filters: &[SetFilter<'_>]) -> String {
    filters.iter().map(|(name, value)| format!("{name}={}&", percent_encode(value))).collect()
}

/// Prints a list from the history. If it is empty, a message on standard error replaces the table. `items` is the name
/// of its items, and `default_period` the period that the API searches by default.
pub(crate) fn print_matches(
    request: &RequestArgs,
    body: &Value,
    (items, default_period): (&str, &str),
    filters: &[SetFilter<'_>],
    text: impl FnOnce() -> String,
) -> Result<(), CliError> {
    if request.json || !as_rows(&body["items"]).is_empty() {
        return print_result(request, body, text);
    }
    // There is no other place to report an error of standard error.
    let _ = writeln!(io::stderr(), "{}", no_match_text(items, default_period, filters));
    print_result(request, body, || missing_peers_text(body).trim_start().to_owned())
}

fn no_match_text(items: &str, default_period: &str, filters: &[SetFilter<'_>]) -> String {
    let has_period = filters.iter().any(|(name, _)| ["since", "until"].contains(name));
    let period = if has_period { String::new() } else { format!(" in the last {default_period}") };
    let filters: String = filters.iter().map(|(name, value)| format!(" --{name} {value}")).collect();
    if filters.is_empty() { format!("No {items}{period}") } else { format!("No {items}{period} match{filters}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_list_names_the_filters_that_are_set() {
        let mut period = PeriodArgs { since: None, until: None };
        let mut filter = FilterArgs { node: None, pool: None, region: None };
        let kind = Some("plan_ended".to_owned());
        let text = |filters: &[SetFilter<'_>]| no_match_text("events", "24 hours", filters);
        assert_eq!(text(&given_filters(&period, &filter, [("kind", &None)])), "No events in the last 24 hours");
        filter.node = Some("web-9".to_owned());
        let filters = given_filters(&period, &filter, [("kind", &kind)]);
        assert_eq!(text(&filters), "No events in the last 24 hours match --node web-9 --kind plan_ended");
        assert_eq!(build_query(&filters), "node=web-9&kind=plan_ended&");
        period.since = Some("-2h".to_owned());
        assert_eq!(text(&given_filters(&period, &filter, [])), "No events match --since -2h --node web-9");
    }
}
