//! Filters of queries for the history: the period, and the node, pool or region.

use evenkeel_control::history::{HistoryFilter, HistoryKind, HistoryPage, HistoryQuery};
use evenkeel_core::model::PeerId;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::operation::{
    ApiError, Call, ListResponse, NameText, TimeText, parse_name, parse_node_filter, parse_pool_filter, parse_time,
    rfc3339_from_ms,
};

/// Time by which the clocks of other peers may be ahead.
const AHEAD_MS: u64 = 60_000;

#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub(crate) struct HistoryScope {
    /// Start time: RFC 3339, milliseconds since 1970, or relative to now, such as -2h; default: -24h.
    #[cfg_attr(feature = "cli", arg(long, value_name = "TIME", allow_hyphen_values = true))]
    pub(crate) since: Option<TimeText>,
    /// End time (exclusive), in the same formats; default: now.
    #[cfg_attr(feature = "cli", arg(long, value_name = "TIME", allow_hyphen_values = true))]
    pub(crate) until: Option<TimeText>,
    /// Only this node.
    #[cfg_attr(feature = "cli", arg(long))]
    pub(crate) node: Option<NameText>,
    /// Only this pool.
    #[cfg_attr(feature = "cli", arg(long))]
    pub(crate) pool: Option<NameText>,
    /// Only this region.
    #[cfg_attr(feature = "cli", arg(long))]
    pub(crate) region: Option<NameText>,
}

impl HistoryScope {
    /// Creates the query for a page. Without `since`, the period is the last `default_period_ms`.
    pub(crate) fn to_query(
        &self,
        call: &Call,
        kind: HistoryKind,
        default_period_ms: u64,
    ) -> Result<HistoryQuery, ApiError> {
        let now_ms = sys::wall_now_ms();
        let until_ms = match self.until.as_deref() {
            Some(text) => parse_time_parameter("until", text, now_ms)?,
            None => now_ms + AHEAD_MS,
        };
        let from_ms = match self.since.as_deref() {
            Some(text) => parse_time_parameter("since", text, now_ms)?,
            None => until_ms.min(now_ms).saturating_sub(default_period_ms),
        };
        if from_ms >= until_ms {
            let message = format!(
                "The start time {} is not before the end time {}",
                rfc3339_from_ms(from_ms),
                rfc3339_from_ms(until_ms)
            );
            return Err(ApiError::bad_query(
                message,
                "Use an earlier start (since), or a later end (until).",
            ));
        }

        let only = HistoryFilter {
            kind: None,
            node: parse_node_filter(&call.handles, self.node.as_deref())?,
            pool: parse_pool_filter(&call.handles, self.pool.as_deref())?,
            region: parse_name("region", self.region.as_deref())?,
        };

        let parse_cursor = |text: &str| {
            let hint = "Use the value of `next` from the previous page.";
            text.parse().map_err(|_| ApiError::bad_parameter("after", text, hint))
        };
        let after = call.page.after.as_deref().map(parse_cursor).transpose()?;

        Ok(HistoryQuery {
            what: kind,
            from_ms,
            until_ms,
            after,
            limit: call.page.limit(),
            only,
        })
    }

    /// Returns the text for an empty list, such as `No events in the last day match --pool web`. `default_period` is
    /// the period that the API searches by default. `extra_filter` is the name and value of a command's own option.
    pub(crate) fn no_match_text(
        &self,
        items: &str,
        default_period: &str,
        extra_filter: Option<(&str, &str)>,
    ) -> String {
        let Self {
            since,
            until,
            node,
            pool,
            region,
        } = self;
        let period = if since.is_some() || until.is_some() {
            String::new()
        } else {
            format!(" in the last {default_period}")
        };

        let options = [
            ("since", since.as_deref()),
            ("until", until.as_deref()),
            ("node", node.as_deref()),
            ("pool", pool.as_deref()),
            ("region", region.as_deref()),
        ];
        let given = options
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .chain(extra_filter);
        let filters: String = given.map(|(name, value)| format!(" --{name} {value}")).collect();

        if filters.is_empty() {
            format!("No {items}{period}")
        } else {
            format!("No {items}{period} match{filters}")
        }
    }
}

fn parse_time_parameter(name: &str, text: &str, now_ms: u64) -> Result<u64, ApiError> {
    let hint = "Use a time such as 2026-11-21T03:00:00Z, milliseconds since 1970, or -2h for two hours ago.";
    parse_time(text, now_ms)
        .map_err(|why| ApiError::bad_query(format!("Invalid value {text:?} for \"{name}\": {why}"), hint))
}

/// Creates the response with a page of the history.
pub(crate) fn page_response<T, S>(
    page: HistoryPage<T>,
    show: impl Fn(T) -> S,
    missing: Vec<PeerId>,
) -> ListResponse<S> {
    ListResponse::new(
        page.items.into_iter().map(show).collect(),
        page.next.map(|next| next.to_string()),
        missing,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_list_names_the_filters_that_are_set() {
        let (mut scope, kind) = (HistoryScope::default(), "plan_ended".to_owned());
        let text = |scope: &HistoryScope, more| scope.no_match_text("events", "24 hours", more);
        assert_eq!(text(&scope, None), "No events in the last 24 hours");
        scope.node = Some("web-9".to_owned().into());
        assert_eq!(
            text(&scope, Some(("kind", &kind))),
            "No events in the last 24 hours match --node web-9 --kind plan_ended"
        );
        scope.since = Some("-2h".to_owned().into());
        assert_eq!(text(&scope, None), "No events match --since -2h --node web-9");
    }
}
