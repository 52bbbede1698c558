//! Lists: the requested page, and the format of the response.

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::values::now_rfc3339;

/// Maximum and default number of items on a page.
const LIMIT_MAX: usize = 1_000;

/// The requested part of a list: at most `limit` items, after the key `after`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct PageRequest {
    limit: Option<usize>,
    pub(crate) after: Option<String>,
}

impl PageRequest {
    /// Returns the schemas of the query parameters that every list supports.
    pub(crate) fn parameters() -> [(String, Value); 2] {
        let limit = "Maximum number of items. Default: 1000.";
        let after = "Return the items after this one. Use the value of `next` from the previous page.";

        [
            (
                "limit".into(),
                json!({ "description": limit, "type": "integer", "minimum": 1, "maximum": LIMIT_MAX }),
            ),
            (
                "after".into(),
                json!({ "description": after, "type": "string", "minLength": 1 }),
            ),
        ]
    }

    /// Removes these parameters from the others.
    pub(crate) fn take_from(parameters: &mut JsonObject) -> Self {
        let limit = parameters
            .remove("limit")
            .and_then(|limit| limit.as_u64()?.try_into().ok());
        Self {
            limit,
            after: parameters
                .remove("after")
                .and_then(|after| after.as_str().map(str::to_owned)),
        }
    }

    /// Returns the maximum number of items on the page.
    pub(crate) fn limit(&self) -> usize {
        self.limit.unwrap_or(LIMIT_MAX)
    }

    /// Returns the requested page of the list `all`, sorted by key. Pages begin after a key and not at an offset, so
    /// they stay correct while items are added and removed.
    pub(crate) fn select<T, S>(
        &self,
        all: impl IntoIterator<Item = T>,
        key: impl Fn(&T) -> String,
        show: impl Fn(T) -> S,
        missing_peers: Vec<PeerId>,
    ) -> ListResponse<S> {
        let keyed = all.into_iter().map(|item| (key(&item), item));
        let mut rest: Vec<_> = keyed
            .filter(|(key, _)| self.after.as_ref().is_none_or(|after| key > after))
            .collect();
        rest.sort_by(|(a, _), (b, _)| a.cmp(b));

        let limit = self.limit();
        let next = (rest.len() > limit).then(|| rest[limit - 1].0.clone());
        let items = rest.into_iter().take(limit).map(|(_, item)| show(item)).collect();
        ListResponse::new(items, next, missing_peers)
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "ListOf{S}")]
pub(crate) struct ListResponse<S> {
    pub(crate) items: Vec<S>,
    /// The value of `after` for the next page; `null` on the last one.
    pub(crate) next: Option<String>,
    as_of: String,
    /// Peers that did not respond. Their data is missing here.
    pub(crate) missing_peers: Vec<PeerId>,
}

impl<S> ListResponse<S> {
    pub(crate) fn new(items: Vec<S>, next: Option<String>, missing_peers: Vec<PeerId>) -> Self {
        Self {
            items,
            next,
            as_of: now_rfc3339(),
            missing_peers,
        }
    }
}
