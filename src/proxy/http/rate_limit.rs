//! Applies the limits of the routes that match a request.

use std::sync::Arc;

use evenkeel_core::model::FieldName;
use evenkeel_core::rate_limit::Limiter;

use super::exchange::Exchange;
use super::fields::{Fields, eq_ignore_case_and_separator};
use super::status_reply::StatusReply;
use crate::request_limits;

/// Counts a request against the limits of its routes, and takes its concurrency permits. Returns the reply for the
/// client if a limit is exceeded.
pub(super) fn apply_limits(limiter: &Arc<Limiter>, exchange: &mut Exchange) -> Result<(), StatusReply> {
    let Exchange {
        request,
        routed,
        began,
        timeline,
        ..
    } = exchange;

    let field = |name: &FieldName| single_value(&request.fields, name);
    match request_limits::try_limits(limiter, &routed.decision, routed.client, field, *began) {
        Ok(permits) => {
            routed.permits = permits;
            Ok(())
        }
        Err(rejection) => {
            timeline.refused_by = Some(rejection.route.clone());
            Err(StatusReply::for_limit(rejection.count()))
        }
    }
}

/// Returns the value of a header field that occurs once and is not empty. If a field occurs twice, the node may use the
/// other value, so no limit may count by it. For some nodes, `X_Api_Key` is a second `X-Api-Key`.
pub(crate) fn single_value<'a>(fields: &'a Fields, name: &FieldName) -> Option<&'a [u8]> {
    let mut values = fields
        .iter()
        .filter(|field| eq_ignore_case_and_separator(field.name, name.as_str().as_bytes()));
    match (values.next(), values.next()) {
        (Some(only), None) => Some(only.value).filter(|value| !value.is_empty()),
        _ => None,
    }
}

impl StatusReply {
    /// Returns the reply to a request over the limit.
    pub(crate) const fn for_limit(
        request_limits::LimitExceededError { status, retry_after_s }: request_limits::LimitExceededError,
    ) -> Self {
        Self {
            status,
            reason: "too many requests",
            retry_after_s: Some(retry_after_s),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_nonempty_field_is_used() {
        for (fields, value) in [
            (&[("X-Api-Key", "gold")][..], Some("gold")),
            (&[("x-api-key", "")], None),
            (&[("X-Api-Key", "gold"), ("x-api-key", "other")], None),
            (&[("X-Api", "gold")], None),
        ] {
            let mut all = Fields::default();
            fields
                .iter()
                .for_each(|(name, value)| all.push(name.as_bytes(), value.as_bytes()));
            assert_eq!(
                single_value(&all, &"X-Api-Key".parse().unwrap()),
                value.map(str::as_bytes),
                "{fields:?}"
            );
        }
    }
}
