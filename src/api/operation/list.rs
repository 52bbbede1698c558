//! Lists: the query parameters of a request, paging, and the format of the response.

use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;

use axum::Json;
use axum::extract::Query;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use evenkeel_core::model::PeerId;
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::Serialize;

use super::error::ApiError;
use super::values::rfc3339;
use crate::peer::Handles;

/// Maximum and default number of items on a page.
const LIMIT_MAX: usize = 1_000;

/// Query parameters of a request. The requested path supports all of them.
#[derive(Debug)]
pub(crate) struct QueryParams(Vec<(String, String)>);

impl QueryParams {
    /// Parses the query of `uri`. Rejects parameters that are not `allowed`, repeated, or empty: a script with an unset
    /// variable must get an error, and not an unfiltered list.
    pub(crate) fn from_uri(uri: &Uri, allowed: &[&str]) -> Result<Self, ApiError> {
        Self::from_uri_with_repeated(uri, allowed, &[])
    }

    /// Parses the query like [`QueryParams::from_uri`], but allows the parameters in `repeated` several times.
    pub(crate) fn from_uri_with_repeated(uri: &Uri, allowed: &[&str], repeated: &[&str]) -> Result<Self, ApiError> {
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri)
            .map_err(|_| ApiError::bad_query("Invalid query string", "Use the form ?name=value&name=value."))?;
        for (at, (name, value)) in pairs.iter().enumerate() {
            if !allowed.contains(&name.as_str()) {
                return Err(ApiError::unknown_parameter(name, allowed));
            }
            if !repeated.contains(&name.as_str()) && pairs[..at].iter().any(|(other, _)| other == name) {
                return Err(ApiError::bad_query(format!("Query parameter \"{name}\" is repeated"), "Send it once."));
            }
            if value.is_empty() {
                return Err(ApiError::bad_query(
                    format!("Query parameter \"{name}\" has no value"),
                    "Set a value, or omit the parameter.",
                ));
            }
        }
        Ok(Self(pairs))
    }

    /// Returns the value of a query parameter; `None` if the request does not have it.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// Parses the value of a query parameter as a name or id. The item with this name may have been deleted.
    pub(crate) fn parse_name<T: FromStr<Err = impl Display>>(&self, key: &str) -> Result<Option<T>, ApiError> {
        let read = |text: &str| {
            let refused =
                |error| ApiError::bad_query(format!("Invalid value {text:?} for \"{key}\""), format!("{error}"));
            text.parse().map_err(refused)
        };
        self.get(key).map(read).transpose()
    }

    /// Parses the value of a query parameter as the IP address of a client.
    pub(crate) fn parse_client_ip(&self, key: &str) -> Result<Option<IpAddr>, ApiError> {
        let read = |text: &str| {
            text.parse::<IpAddr>().map_err(|_| {
                ApiError::bad_query(
                    format!("Invalid value {text:?} for \"{key}\""),
                    "Use an IP address without a port, such as 203.0.113.7.",
                )
            })
        };
        self.get(key).map(read).transpose()
    }

    /// Returns all values of a repeated query parameter.
    pub(crate) fn get_all(&self, name: &str) -> Vec<&str> {
        self.0.iter().filter(|(other, _)| other == name).map(|(_, value)| value.as_str()).collect()
    }
}

/// The requested part of a list: at most `limit` items, after the key `after`.
#[derive(Debug)]
pub(crate) struct PageRequest {
    limit: usize,
    after: Option<String>,
}

impl PageRequest {
    /// Query parameters that every list supports.
    pub(crate) const PARAMS: [&str; 2] = ["limit", "after"];

    /// Reads the requested page of a list from the query.
    pub(crate) fn from_params(params: &QueryParams) -> Result<Self, ApiError> {
        let limit = match params.get("limit") {
            None => LIMIT_MAX,
            Some(text) => text.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit)).ok_or_else(|| {
                ApiError::bad_query(format!("Invalid value {text:?} for \"limit\""), format!("Use 1 to {LIMIT_MAX}."))
            })?,
        };
        Ok(Self { limit, after: params.get("after").map(ToOwned::to_owned) })
    }

    /// Returns the maximum number of items on the page.
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the key of the item after which the page begins.
    pub(crate) fn after(&self) -> Option<&str> {
        self.after.as_deref()
    }

    /// Creates the response with the requested page of the list `all`, sorted by key. The field `next` is the value of
    /// `after` for the next page. Pages begin after a key and not at an offset, so they stay correct while items are
    /// added and removed.
    pub(crate) fn paginate<T, S: Serialize>(
        self,
        all: Vec<T>,
        key: impl Fn(&T) -> &str,
        show: impl Fn(&T) -> S,
        handles: &Handles,
    ) -> Response {
        self.paginate_with_missing(all, key, show, crate::api::peers::dead_peers(handles))
    }

    /// Creates the response like [`PageRequest::paginate`], with a given list of the peers whose data is missing.
    pub(crate) fn paginate_with_missing<T, S: Serialize>(
        self,
        mut all: Vec<T>,
        key: impl Fn(&T) -> &str,
        show: impl Fn(&T) -> S,
        missing_peers: Vec<PeerId>,
    ) -> Response {
        all.sort_by(|a, b| key(a).cmp(key(b)));
        let begin = self.after.map_or(0, |after| all.partition_point(|item| key(item) <= after.as_str()));
        let page = &all[begin..all.len().min(begin + self.limit)];
        let more = begin + page.len() < all.len();
        list_response(page.iter().map(show).collect(), page.last().filter(|_| more).map(key), missing_peers)
    }
}

/// Creates the response with a complete page of a list. `next` is the value of `after` for the next page.
pub(crate) fn list_response<S: Serialize>(items: Vec<S>, next: Option<&str>, missing_peers: Vec<PeerId>) -> Response {
    Json(ListResponse { items, next, as_of: rfc3339(sys::wall_now()), missing_peers }).into_response()
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "ListOf{S}")]
pub(crate) struct ListResponse<'a, S> {
    items: Vec<S>,
    next: Option<&'a str>,
    as_of: String,
    /// Peers that did not respond. Their data is missing here.
    missing_peers: Vec<PeerId>,
}
